//! The ids of the log dirs as this node has noted them, in `log_dirs.toml` in the data directory and in each log dir.
//!
//! A log dir has its id in itself, so one that cannot be opened does not say who it is. Without its id in the node's
//! registration its disk would count as gone, and all replicas of this node, also those on other disks, as lost.
//!
//! ```toml
//! "/var/lib/kafka/a" = "Zm9yIHRoZSBleGFtcGxlIQ"
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::disk::Disk;
use crate::base::ids::DirectoryId;
use crate::log::LogDir;

const FILE: &str = "log_dirs.toml";

/// The ids, by the paths of their dirs.
pub(super) type Ids = BTreeMap<PathBuf, DirectoryId>;

/// What was noted last. What cannot be read is not known: at worst a disk counts as gone that is not.
pub(super) fn read(disk: &dyn Disk, data_dir: &Path) -> Ids {
    let bytes = disk.read(&data_dir.join(FILE)).ok().flatten().unwrap_or_default();
    let table = toml::from_slice::<BTreeMap<PathBuf, String>>(&bytes).unwrap_or_default();
    table.into_iter().filter_map(|(path, id)| Some((path, id.parse().ok()?))).collect()
}

pub(super) fn write(disk: &dyn Disk, data_dir: &Path, ids: &Ids) -> io::Result<()> {
    let table: BTreeMap<&Path, String> = ids.iter().map(|(path, id)| (path.as_path(), id.to_string())).collect();
    disk.replace(&data_dir.join(FILE), toml::to_string(&table).map_err(io::Error::other)?.as_bytes())
}

/// An unformatted log dir that was found while a known one is missing.
#[derive(Debug, thiserror::Error)]
#[error(
    "the log dir {} has no meta.properties, and these log dirs of the last run are missing: {}\n\
     hint: mount the volumes or correct log.dirs. If the disks are lost for good, use --set dohle.lost.log.dir.ids={}",
    .unformatted.display(),
    Vec::from_iter(.missing.keys().map(|path| path.to_string_lossy())).join(", "),
    Vec::from_iter(.lost_ids.iter().cloned().chain(.missing.values().map(ToString::to_string))).join(",")
)]
pub struct MissingLogDir {
    unformatted: PathBuf,
    missing: Ids,
    /// The losses that the operator has already confirmed.
    lost_ids: Vec<String>,
}

/// Checks that no unformatted directory in `paths` would take the place of a log dir that this node has used.
///
/// An empty mount point looks like a new disk. If it were formatted, partitions without another replica would start
/// again from offset 0. The operator confirms a real loss by listing the old id in `lost_ids`.
pub fn check_for_missing_log_dirs(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    paths: &[PathBuf],
    lost_ids: &[String],
) -> Result<(), MissingLogDir> {
    let mut missing = read(&**disk, data_dir);
    if missing.is_empty() {
        missing.extend(paths.iter().flat_map(|path| read(&**disk, path)));
    }
    missing.retain(|_, id| !lost_ids.contains(&id.to_string()));
    let mut unformatted = None;
    for path in paths {
        match LogDir::at(Arc::clone(disk), path).meta() {
            Ok(Some(meta)) => missing.retain(|_, id| *id != meta.directory),
            Ok(None) => unformatted = unformatted.or(Some(path)),
            // An unreadable log dir keeps its id, and its replicas stay offline.
            Err(_) => drop(missing.remove(path)),
        }
    }
    match unformatted.filter(|_| !missing.is_empty()).cloned() {
        Some(unformatted) => Err(MissingLogDir { unformatted, missing, lost_ids: lost_ids.to_vec() }),
        None => Ok(()),
    }
}
