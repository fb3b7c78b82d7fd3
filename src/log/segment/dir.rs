//! Manages the files in a partition directory, including its manifest.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::revocable_disk::RevocableDisk;
use crate::base::disk::{DirEntry, Disk, File, OpenMode};
use crate::base::ids::Offset;
use crate::log::LogError;
use crate::log::manifest::{MANIFEST_FILE, Manifest};

pub(crate) const EPOCHS_FILE: &str = "leader-epoch-checkpoint";

/// The name of a start file is this prefix and a log start offset (`start_check.rs`).
const START_FILE_PREFIX: &str = "log-start-";

/// The type of a segment file, which determines its extension.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum FileKind {
    Log,
    OffsetIndex,
    TimeIndex,
    TxnIndex,
    Snapshot,
}

impl FileKind {
    pub(crate) const ALL: [Self; 5] = [Self::Log, Self::OffsetIndex, Self::TimeIndex, Self::TxnIndex, Self::Snapshot];
    pub(crate) const SEGMENT: [Self; 4] = [Self::Log, Self::OffsetIndex, Self::TimeIndex, Self::TxnIndex];

    fn suffix(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::OffsetIndex => "index",
            Self::TimeIndex => "timeindex",
            Self::TxnIndex => "txnindex",
            Self::Snapshot => "snapshot",
        }
    }
}

/// Compaction writes `.cleaned` files, and renames them to `.swap` when they are ready to replace a segment.
pub(crate) const CLEANED: &str = ".cleaned";
pub(crate) const SWAP: &str = ".swap";

/// The directory that holds the segment files of one partition.
#[derive(Clone)]
pub(crate) struct SegmentDir {
    pub disk: Arc<RevocableDisk>,
    pub path: Arc<Path>,
    /// An extra suffix for segment file names: empty, `.cleaned` or `.swap`.
    suffix: &'static str,
}

/// The base offsets of the files in a partition directory, by file type and in ascending order.
#[derive(Default)]
pub(crate) struct DirListing {
    pub logs: Vec<Offset>,
    pub offset_indexes: Vec<Offset>,
    pub time_indexes: Vec<Offset>,
    pub txn_indexes: Vec<Offset>,
    pub snapshots: Vec<Offset>,
    /// The `.swap` files, which hold compacted segments that are about to replace the originals.
    pub swaps: Vec<(Offset, FileKind)>,
    pub has_epochs: bool,
    /// The offsets that the start files name, in any order.
    pub start_files: Vec<Offset>,
}

impl SegmentDir {
    pub(crate) fn new(disk: Arc<dyn Disk>, path: &Path) -> Self {
        Self { disk: Arc::new(RevocableDisk::new(disk)), path: path.into(), suffix: "" }
    }

    /// Returns an error if the partition was deleted, since the path may now belong to a new partition.
    pub(crate) fn check(&self) -> Result<(), LogError> {
        if self.disk.is_revoked() { Err(LogError::Removed { dir: self.path.to_path_buf() }) } else { Ok(()) }
    }

    /// Returns a handle to the same directory that appends `suffix` to segment file names.
    pub(crate) fn with_suffix(&self, suffix: &'static str) -> Self {
        Self { suffix, ..self.clone() }
    }

    pub(crate) fn file_path(&self, base: Offset, kind: FileKind) -> PathBuf {
        self.path.join(format!("{:020}.{}{}", base.0, kind.suffix(), self.suffix))
    }

    /// Reads a whole file. Returns `None` if the file does not exist.
    pub(crate) fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, LogError> {
        let disk: &dyn Disk = &*self.disk;
        disk.read(path).map_err(LogError::io(path))
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> Result<(), LogError> {
        self.disk.rename(from, to).map_err(LogError::io(from))
    }

    pub(crate) fn open(&self, base: Offset, kind: FileKind, mode: OpenMode) -> Result<Arc<dyn File>, LogError> {
        let path = self.file_path(base, kind);
        self.disk.open(&path, mode).map_err(LogError::io(path))
    }

    /// Deletes a segment file, if it exists.
    pub(crate) fn remove(&self, base: Offset, kind: FileKind) -> Result<(), LogError> {
        let path = self.file_path(base, kind);
        remove_if_exists(&*self.disk, &path).map_err(LogError::io(path))
    }

    /// Adds the `.deleted` suffix to a segment file. Returns the new path, or `None` if the file does not exist.
    pub(crate) fn mark_deleted(&self, base: Offset, kind: FileKind) -> Result<Option<PathBuf>, LogError> {
        let path = self.file_path(base, kind);
        let mut deleted = path.clone().into_os_string();
        deleted.push(".deleted");
        let deleted = PathBuf::from(deleted);
        match self.disk.rename(&path, &deleted) {
            Ok(()) => Ok(Some(deleted)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(LogError::io(path)(error)),
        }
    }

    /// Syncs the directory, which makes file creations, renames and deletions durable.
    pub(crate) fn sync(&self) -> Result<(), LogError> {
        self.disk.sync_dir(&self.path).map_err(LogError::io(&self.path))
    }

    /// Lists the segment files, and deletes temporary files left by interrupted deletions and replacements.
    pub(crate) fn list_files(&self) -> Result<DirListing, LogError> {
        let mut listing = DirListing::default();
        for entry in self.disk.list(&self.path).map_err(LogError::io(&self.path))? {
            let Some(name) = entry.name.to_str() else { continue };
            if name.ends_with(".deleted") || name.ends_with(".tmp") || name.ends_with(CLEANED) {
                let path = self.path.join(name);
                remove_if_exists(&*self.disk, &path).map_err(LogError::io(path))?;
                continue;
            }
            listing.has_epochs |= name == EPOCHS_FILE;
            listing.start_files.extend(parse_start_file(&entry));
            let Some((base, suffix)) = parse_name(name.strip_suffix(SWAP).unwrap_or(name)) else { continue };
            match FileKind::ALL.into_iter().find(|kind| kind.suffix() == suffix) {
                Some(kind) if name.ends_with(SWAP) => listing.swaps.push((base, kind)),
                Some(FileKind::Log) => listing.logs.push(base),
                Some(FileKind::OffsetIndex) => listing.offset_indexes.push(base),
                Some(FileKind::TimeIndex) => listing.time_indexes.push(base),
                Some(FileKind::TxnIndex) => listing.txn_indexes.push(base),
                Some(FileKind::Snapshot) => listing.snapshots.push(base),
                None => {}
            }
        }
        let DirListing { logs, offset_indexes, time_indexes, txn_indexes, snapshots, .. } = &mut listing;
        for list in [logs, offset_indexes, time_indexes, txn_indexes, snapshots] {
            list.sort_unstable();
        }
        Ok(listing)
    }

    /// Replaces a file atomically. Sync the file and the directory to make the change survive a power loss.
    pub(crate) fn replace(&self, path: &Path, bytes: &[u8]) -> Result<Arc<dyn File>, LogError> {
        let write = || {
            let temp = path.with_extension("tmp");
            let file = self.disk.open(&temp, OpenMode::Create)?;
            file.set_len(0)?;
            file.write_at(&[IoSlice::new(bytes)], 0)?;
            self.disk.rename(&temp, path)?;
            Ok(file)
        };
        write().map_err(LogError::io(path))
    }

    pub(crate) fn epochs_path(&self) -> PathBuf {
        self.path.join(EPOCHS_FILE)
    }

    /// Creates the empty file that names `start`. A sync of the directory makes it durable.
    pub(crate) fn create_start_file(&self, start: Offset) -> Result<(), LogError> {
        let path = self.start_file_path(start);
        self.disk.open(&path, OpenMode::Create).map(drop).map_err(LogError::io(path))
    }

    pub(crate) fn remove_start_file(&self, start: Offset) -> Result<(), LogError> {
        let path = self.start_file_path(start);
        remove_if_exists(&*self.disk, &path).map_err(LogError::io(path))
    }

    fn start_file_path(&self, start: Offset) -> PathBuf {
        self.path.join(format!("{START_FILE_PREFIX}{}", start.0))
    }

    /// Creates the directory of a new partition. Call `sync_creation` to make it durable.
    ///
    /// Existing files are deleted, so that stale data cannot reappear after new writes. The caller must have checked
    /// that they are not needed (`LogDir::occupant`).
    pub(crate) fn create(&self, manifest: &Manifest) -> Result<(), LogError> {
        let create = || {
            match self.disk.list(&self.path) {
                Ok(entries) if !entries.is_empty() => self.disk.remove_dir(&self.path)?,
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            self.disk.create_dir(&self.path)?;
            let file = self.disk.open(&self.path.join(MANIFEST_FILE), OpenMode::CreateNew)?;
            file.write_at(&[IoSlice::new(manifest.encode().as_bytes())], 0)
        };
        create().map_err(LogError::io(&self.path))
    }

    /// Makes the directory and its manifest durable by syncing that file, the directory and its parent.
    pub(crate) fn sync_creation(&self) -> Result<(), LogError> {
        let sync = || {
            self.disk.open(&self.path.join(MANIFEST_FILE), OpenMode::Write)?.sync_data()?;
            self.disk.sync_dir(&self.path)?;
            self.disk.sync_dir(self.path.parent().expect("a partition directory should have a parent"))
        };
        sync().map_err(LogError::io(&self.path))
    }
}

/// Returns whether a log can have written `entry` to its directory, if only as a temporary file.
pub(crate) fn is_log_file(entry: &DirEntry) -> bool {
    let is_version_of =
        |name: &str| entry.name == Path::new(name) || entry.name == Path::new(name).with_extension("tmp");
    // An operator's compressed or renamed segment has another extension, such as `.log.gz`.
    let is_known = |extension: &str| {
        let is_temporary = matches!(extension, "cleaned" | "swap" | "deleted" | "tmp");
        is_temporary || FileKind::ALL.into_iter().any(|kind| kind.suffix() == extension)
    };
    let parsed = entry.name.to_str().and_then(parse_name);
    let is_segment_file = parsed.is_some_and(|(_, suffix)| suffix.split('.').all(is_known));
    let is_start_file = parse_start_file(entry).is_some();
    !entry.is_dir && (is_segment_file || is_start_file || is_version_of(MANIFEST_FILE) || is_version_of(EPOCHS_FILE))
}

/// Returns the offset that `entry` names, if it is a start file.
pub(crate) fn parse_start_file(entry: &DirEntry) -> Option<Offset> {
    let digits = entry.name.to_str()?.strip_prefix(START_FILE_PREFIX)?;
    digits.parse().ok().map(Offset).filter(|_| !entry.is_dir)
}

/// Splits the name of a segment file into its base offset and everything after the first dot.
pub(crate) fn parse_name(name: &str) -> Option<(Offset, &str)> {
    let (digits, suffix) = name.split_once('.')?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((Offset(digits.parse().ok()?), suffix))
}

fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
