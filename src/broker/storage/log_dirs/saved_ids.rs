//! Saves the ids of all log directories in `log_dirs.toml`, in the data directory and in each log directory.
//!
//! A log directory stores its own id, which is unavailable if it fails to open. The saved ids let the broker tell
//! such a disk, whose logs are unreadable, from one that was removed or replaced, whose logs are missing.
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

/// The file that holds the ids. It has the same name in the data directory and in each log directory.
const FILE: &str = "log_dirs.toml";

/// The id of each log directory, by path.
pub(crate) type DirectoryIds = BTreeMap<PathBuf, DirectoryId>;

/// Reads the saved log directory ids, skipping unreadable entries. At worst, a disk is then reported as lost.
pub(crate) fn read(disk: &dyn Disk, data_dir: &Path) -> DirectoryIds {
    let bytes = disk.read(&data_dir.join(FILE)).ok().flatten().unwrap_or_default();
    let table = toml::from_slice::<BTreeMap<PathBuf, String>>(&bytes).unwrap_or_default();
    table.into_iter().filter_map(|(path, id)| Some((path, id.parse().ok()?))).collect()
}

/// Reads the saved ids from the data directory or, if it has none, from the log directories.
pub(crate) fn read_any(disk: &dyn Disk, data_dir: &Path, log_dirs: &[PathBuf]) -> DirectoryIds {
    let ids = read(disk, data_dir);
    if ids.is_empty() { log_dirs.iter().flat_map(|path| read(disk, path)).collect() } else { ids }
}

pub(crate) fn write(disk: &dyn Disk, data_dir: &Path, ids: &DirectoryIds) -> io::Result<()> {
    let table: BTreeMap<&Path, String> = ids.iter().map(|(path, id)| (path.as_path(), id.to_string())).collect();
    disk.replace(&data_dir.join(FILE), toml::to_string(&table).map_err(io::Error::other)?.as_bytes())
}

/// The error raised when one log directory is unformatted and a previously used log directory is missing.
#[derive(Debug, thiserror::Error)]
#[error(
    "the log directory {} has no meta.properties, and these previously used log directories are missing: {}",
    .unformatted.display(),
    Vec::from_iter(.missing.keys().map(|path| path.to_string_lossy())).join(", ")
)]
pub struct MissingLogDir {
    unformatted: PathBuf,
    missing: DirectoryIds,
    /// The ids of the directories that the operator has already confirmed as lost.
    lost_ids: Vec<String>,
}

impl MissingLogDir {
    /// Returns what the operator can do about the error.
    pub fn hint(&self) -> String {
        let missing_ids = self.missing.values().map(ToString::to_string);
        let ids: Vec<String> = self.lost_ids.iter().cloned().chain(missing_ids).collect();
        format!(
            "mount the volumes or correct log.dirs. If the disks are lost for good, use --set \
             dohle.lost.log.dir.ids={}",
            ids.join(",")
        )
    }
}

/// Checks that no unformatted directory in `paths` would replace a log directory that this node has used.
///
/// An empty mount point looks like a new disk. If it were formatted, its replicas would be copied onto the wrong file
/// system. The operator confirms a real loss by listing the old id in `lost_ids`.
pub fn check_for_missing_log_dirs(
    disk: &Arc<dyn Disk>,
    data_dir: &Path,
    paths: &[PathBuf],
    lost_ids: &[String],
) -> Result<(), MissingLogDir> {
    let mut missing = read_any(&**disk, data_dir, paths);
    missing.retain(|_, id| !lost_ids.contains(&id.to_string()));
    let mut unformatted = None;
    for path in paths {
        match LogDir::new(Arc::clone(disk), path).read_meta() {
            Ok(Some(meta)) => missing.retain(|_, id| *id != meta.directory),
            Ok(None) => unformatted = unformatted.or(Some(path)),
            // An unreadable log directory keeps its id, and its replicas stay offline.
            Err(_) => drop(missing.remove(path)),
        }
    }
    match unformatted.filter(|_| !missing.is_empty()).cloned() {
        Some(unformatted) => Err(MissingLogDir { unformatted, missing, lost_ids: lost_ids.to_vec() }),
        None => Ok(()),
    }
}
