//! The folder of one partition: the names in it, and the small file that says whose it is.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::LogError;
use super::revocable::RevocableDisk;
use crate::base::disk::{Disk, File, Open};
use crate::base::ids::{Offset, TopicId, UUID_TEXT_LEN};

pub(super) const METADATA: &str = "partition.metadata";
/// What that file says before the id of the topic.
pub(super) const METADATA_HEAD: &str = "version: 0\ntopic_id: ";
pub(super) const EPOCHS: &str = "leader-epoch-checkpoint";

/// What a file of a segment holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Log,
    OffsetIndex,
    TimeIndex,
    /// The transaction index.
    Aborted,
    Snapshot,
}

impl Kind {
    pub(super) const ALL: [Self; 5] = [Self::Log, Self::OffsetIndex, Self::TimeIndex, Self::Aborted, Self::Snapshot];
    pub(super) const SEGMENT: [Self; 4] = [Self::Log, Self::OffsetIndex, Self::TimeIndex, Self::Aborted];

    fn suffix(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::OffsetIndex => "index",
            Self::TimeIndex => "timeindex",
            Self::Aborted => "txnindex",
            Self::Snapshot => "snapshot",
        }
    }
}

/// What the names of files end with that compaction is writing, and of those that are about to be a segment.
pub(super) const CLEANED: &str = ".cleaned";
pub(super) const SWAP: &str = ".swap";

/// A partition's folder on a disk.
#[derive(Clone)]
pub(super) struct Folder {
    pub disk: Arc<RevocableDisk>,
    pub path: Arc<Path>,
    /// What the names of segments' files end with here.
    suffix: &'static str,
}

/// The offsets that files in a folder are named by, in ascending order.
#[derive(Default)]
pub(super) struct Names {
    pub logs: Vec<Offset>,
    pub offset_indexes: Vec<Offset>,
    pub time_indexes: Vec<Offset>,
    pub aborted: Vec<Offset>,
    pub snapshots: Vec<Offset>,
}

impl Folder {
    pub(super) fn new(disk: Arc<dyn Disk>, path: &Path) -> Self {
        Self { disk: Arc::new(RevocableDisk::new(disk)), path: path.into(), suffix: "" }
    }

    /// Whether this is still the folder of the partition that it was opened for.
    pub(super) fn check(&self) -> Result<(), LogError> {
        if self.disk.is_revoked() { Err(LogError::Removed { folder: self.path.to_path_buf() }) } else { Ok(()) }
    }

    /// The same folder with other names in it.
    pub(super) fn with_suffix(&self, suffix: &'static str) -> Self {
        Self { suffix, ..self.clone() }
    }

    pub(super) fn file(&self, base: Offset, kind: Kind) -> PathBuf {
        self.path.join(format!("{:020}.{}{}", base.0, kind.suffix(), self.suffix))
    }

    /// A whole file; none if there is none.
    pub(super) fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, LogError> {
        let disk: &dyn Disk = &*self.disk;
        disk.read(path).map_err(LogError::io(path))
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> Result<(), LogError> {
        self.disk.rename(from, to).map_err(LogError::io(from))
    }

    /// The files of cleaned segments that are about to take their place.
    pub(super) fn staged(&self) -> Result<Vec<(Offset, Kind)>, LogError> {
        let mut staged = Vec::new();
        for entry in self.disk.list(&self.path).map_err(LogError::io(&self.path))? {
            let Some(name) = entry.name.to_str().and_then(|name| name.strip_suffix(SWAP)) else { continue };
            let Some((base, suffix)) = parse_name(name) else { continue };
            staged.extend(Kind::ALL.into_iter().find(|kind| kind.suffix() == suffix).map(|kind| (base, kind)));
        }
        Ok(staged)
    }

    pub(super) fn open(&self, base: Offset, kind: Kind, how: Open) -> Result<Arc<dyn File>, LogError> {
        let path = self.file(base, kind);
        self.disk.open(&path, how).map_err(LogError::io(path))
    }

    /// Removes a file that may be gone already.
    pub(super) fn remove(&self, base: Offset, kind: Kind) -> Result<(), LogError> {
        let path = self.file(base, kind);
        remove_if_there(&*self.disk, &path).map_err(LogError::io(path))
    }

    /// Renames the file to what `remove_leftovers` will remove; answers with its new name, if it was there.
    pub(super) fn retire(&self, base: Offset, kind: Kind) -> Result<Option<PathBuf>, LogError> {
        let path = self.file(base, kind);
        let mut retired = path.clone().into_os_string();
        retired.push(".deleted");
        let retired = PathBuf::from(retired);
        match self.disk.rename(&path, &retired) {
            Ok(()) => Ok(Some(retired)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(LogError::io(path)(error)),
        }
    }

    /// Makes names durable that were created, renamed or removed.
    pub(super) fn sync(&self) -> Result<(), LogError> {
        self.disk.sync_folder(&self.path).map_err(LogError::io(&self.path))
    }

    /// What is in the folder; leftovers of deletions and replacements that a crash cut short are removed.
    pub(super) fn names(&self) -> Result<Names, LogError> {
        let mut names = Names::default();
        for entry in self.disk.list(&self.path).map_err(LogError::io(&self.path))? {
            let Some(name) = entry.name.to_str() else { continue };
            if name.ends_with(".deleted") || name.ends_with(".tmp") || name.ends_with(CLEANED) {
                let path = self.path.join(name);
                remove_if_there(&*self.disk, &path).map_err(LogError::io(path))?;
                continue;
            }
            let Some((base, suffix)) = parse_name(name) else { continue };
            match Kind::ALL.into_iter().find(|kind| kind.suffix() == suffix) {
                Some(Kind::Log) => names.logs.push(base),
                Some(Kind::OffsetIndex) => names.offset_indexes.push(base),
                Some(Kind::TimeIndex) => names.time_indexes.push(base),
                Some(Kind::Aborted) => names.aborted.push(base),
                Some(Kind::Snapshot) => names.snapshots.push(base),
                None => {}
            }
        }
        let Names { logs, offset_indexes, time_indexes, aborted, snapshots } = &mut names;
        for list in [logs, offset_indexes, time_indexes, aborted, snapshots] {
            list.sort_unstable();
        }
        Ok(names)
    }

    /// Replaces a file in one step, for the process; sync the file and the folder to make that so for the machine.
    pub(super) fn replace(&self, path: &Path, bytes: &[u8]) -> Result<Arc<dyn File>, LogError> {
        let write = || {
            let fresh = path.with_extension("tmp");
            let file = self.disk.open(&fresh, Open::Create)?;
            file.set_len(0)?;
            file.write_at(&[IoSlice::new(bytes)], 0)?;
            self.disk.rename(&fresh, path)?;
            Ok(file)
        };
        write().map_err(LogError::io(path))
    }

    pub(super) fn epochs(&self) -> PathBuf {
        self.path.join(EPOCHS)
    }

    /// Makes the folder of a new partition; `root` makes it durable.
    ///
    /// Files in a folder without a topic id are left over, from a crash of the machine or from `disown`: they are
    /// removed, so that they cannot come back behind what is written next.
    pub(super) fn create(&self, topic: TopicId) -> Result<(), LogError> {
        let create = || {
            match self.disk.list(&self.path) {
                Ok(left) if !left.is_empty() => self.disk.remove_folder(&self.path)?,
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            self.disk.create_folder(&self.path)?;
            let file = self.disk.open(&self.path.join(METADATA), Open::CreateNew)?;
            file.write_at(&[IoSlice::new(format!("{METADATA_HEAD}{topic}\n").as_bytes())], 0)
        };
        create().map_err(LogError::io(&self.path))
    }

    /// Makes durable that there is this folder, and whose it is.
    pub(super) fn root(&self) -> Result<(), LogError> {
        let root = || {
            self.disk.open(&self.path.join(METADATA), Open::Write)?.sync_data()?;
            self.disk.sync_folder(&self.path)?;
            self.disk.sync_folder(self.path.parent().expect("a partition's folder lies in a log dir"))
        };
        root().map_err(LogError::io(&self.path))
    }
}

/// The topic that a partition's folder belongs to; none if that is not said there, or not whole because of a crash.
/// Kafka ends the file without a line break.
pub(super) fn topic_id(disk: &dyn Disk, folder: &Path) -> Result<Option<TopicId>, LogError> {
    let path = folder.join(METADATA);
    let Some(bytes) = disk.read(&path).map_err(LogError::io(&path))? else { return Ok(None) };
    // A crash may have come between its length and its bytes, or between those.
    let written = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let (head, written) = (METADATA_HEAD.as_bytes(), &bytes[..written]);
    let malformed = |line, what| Err(LogError::Malformed { path: path.clone(), line, what });
    let Some(id) = written.strip_prefix(head).map(<[u8]>::trim_ascii_end) else {
        let is_unfinished = head.starts_with(written);
        return if is_unfinished { Ok(None) } else { malformed(1, "expected version 0 and a topic_id") };
    };
    match std::str::from_utf8(id).ok().and_then(|id| id.parse().ok()) {
        Some(id) => Ok(Some(id)),
        None if id.len() < UUID_TEXT_LEN => Ok(None),
        None => malformed(2, "this is not a topic id"),
    }
}

/// Removes the topic id of a folder, durably: what is left in it is deleted when a partition is made there again.
pub(super) fn disown(disk: &dyn Disk, folder: &Path) -> Result<(), LogError> {
    let disowned = remove_if_there(disk, &folder.join(METADATA)).and_then(|()| disk.sync_folder(folder));
    disowned.map_err(LogError::io(folder))
}

fn parse_name(name: &str) -> Option<(Offset, &str)> {
    let (digits, suffix) = name.split_once('.')?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((Offset(digits.parse().ok()?), suffix))
}

fn remove_if_there(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
