//! Maintains `<data-dir>/session.toml`, which tells a starting node how its previous process ended.
//!
//! The previous run is assumed to have ended in a machine crash unless there is proof of a clean shutdown or a mere
//! process crash. The consequences for replicas are handled in `controller/nodes.rs`.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::base::disk::{BootId, Disk, OpenMode};
use crate::base::ids::{BrokerEpoch, IncarnationId};
use crate::base::mutants::Mutant;
use crate::metadata::nodes::BootKind;

const FILE: &str = "session.toml";

/// The format of `session.toml`, which describes the last process that registered as this broker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct SessionFile {
    broker_epoch: i64,
    incarnation_id: String,
    /// The OS boot id, used to detect a reboot. Empty if writes may have been lost even without a reboot.
    boot_id: String,
    /// Whether all data was flushed and nothing was written afterwards.
    clean: bool,
}

/// The information that a starting node has about its previous process run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PreviousRun {
    pub boot: BootKind,
    pub epoch: Option<BrokerEpoch>,
    /// Whether the page cache may hold writes that the kernel failed to write to disk.
    pub may_have_failed_sync: bool,
}

impl PreviousRun {
    /// Reads `session.toml`. If it is missing, the broker never registered or wrote data, so reports a clean shutdown.
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<Self> {
        let unknown = |boot| Ok(Self { boot, epoch: None, may_have_failed_sync: boot != BootKind::Clean });
        let Some(bytes) = disk.read(&data_dir.join(FILE))? else { return unknown(BootKind::Clean) };
        let file = std::str::from_utf8(&bytes).ok().and_then(|text| toml::from_str::<SessionFile>(text).ok());
        let Some(file) = file else { return unknown(BootKind::MachineCrash) };
        let boot = if file.clean {
            BootKind::Clean
        } else if file.boot_id == disk.boot_id()?.0.to_string() || Mutant::MachineCrashUnnoticed.is_enabled() {
            BootKind::ProcessCrash
        } else {
            BootKind::MachineCrash
        };
        Ok(Self { boot, epoch: Some(BrokerEpoch(file.broker_epoch)), may_have_failed_sync: file.boot_id.is_empty() })
    }
}

/// Records that the broker registered with `epoch`. Call this before writing any data in that epoch. Until `mark_clean`
/// is called, a restart will assume that this process crashed.
pub(crate) fn mark_registered(
    disk: &dyn Disk,
    data_dir: &Path,
    epoch: BrokerEpoch,
    incarnation: IncarnationId,
) -> io::Result<()> {
    write_session(disk, data_dir, epoch, incarnation, Some(disk.boot_id()?), false)
}

/// Records that this run's writes may be lost even without a machine crash, for example after a disk failure.
pub(crate) fn mark_unreliable(
    disk: &dyn Disk,
    data_dir: &Path,
    epoch: BrokerEpoch,
    incarnation: IncarnationId,
) -> io::Result<()> {
    // The file may be on the disk that has failed. Emptying it needs no sync, and has the same meaning.
    write_session(disk, data_dir, epoch, incarnation, None, false)
        .or_else(|_| disk.open(&data_dir.join(FILE), OpenMode::Write)?.set_len(0))
}

/// Records a clean shutdown. All data must be flushed, and nothing may be written afterwards.
pub(crate) fn mark_clean(
    disk: &dyn Disk,
    data_dir: &Path,
    epoch: BrokerEpoch,
    incarnation: IncarnationId,
) -> io::Result<()> {
    write_session(disk, data_dir, epoch, incarnation, Some(disk.boot_id()?), true)
}

fn write_session(
    disk: &dyn Disk,
    data_dir: &Path,
    epoch: BrokerEpoch,
    incarnation: IncarnationId,
    boot: Option<BootId>,
    clean: bool,
) -> io::Result<()> {
    let boot_id = boot.map_or_else(String::new, |boot| boot.0.to_string());
    let incarnation_id = incarnation.to_string();
    let file = SessionFile { broker_epoch: epoch.0, incarnation_id, boot_id, clean };
    let text = toml::to_string(&file).map_err(io::Error::other)?;
    disk.replace(&data_dir.join(FILE), text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::tests::memory_disk::MemoryDisk;

    #[test]
    fn a_disk_failure_is_recorded_even_if_the_file_cannot_be_replaced() {
        let (disk, dir, epoch) = (MemoryDisk::default(), Path::new("/data"), BrokerEpoch(1));
        disk.create_dir(dir).unwrap();
        mark_registered(&disk, dir, epoch, IncarnationId::default()).unwrap();
        assert_eq!(PreviousRun::read(&disk, dir).unwrap().boot, BootKind::ProcessCrash);
        disk.set_free_bytes(Some(0));
        mark_unreliable(&disk, dir, epoch, IncarnationId::default()).unwrap();
        let run = PreviousRun::read(&disk, dir).unwrap();
        assert_eq!((run.boot, run.may_have_failed_sync), (BootKind::MachineCrash, true));
    }
}
