//! Manages one log directory: its partition directories, and the metadata and checkpoint files that they share.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::LogError;
use super::checkpoint::{StartOffsets, parse_start_offsets};
use crate::base::data_format::{DATA_FORMAT, check_format};
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{BootstrapId, DirectoryId, NodeId, PartitionIndex, Uuid};

const META_FILE: &str = "meta.properties";
/// The data format that is reported for a valid `meta.properties` that names none.
const UNMARKED_FORMAT: u32 = 1;
/// The name suffix of a partition directory that is waiting to be deleted.
const DELETE_SUFFIX: &str = "-delete";
/// The maximum length of a file name on most file systems.
const MAX_NAME_BYTES: usize = 255;
const CHECKPOINT_FILE: &str = "checkpoint";
const KAFKA_STARTS_FILE: &str = "log-start-offset-checkpoint";
const SPARE_FILE: &str = ".spare";

/// The disk space reserved for writing checkpoints on a full disk, enough for 20,000 partitions.
const SPARE_BYTES: u64 = 2 << 20;

/// The part of that space that nothing but checkpoints may use.
const MIN_SPARE_BYTES: u64 = SPARE_BYTES / 2;

/// The smallest amount that is worth reserving, which is one block of most file systems.
const MIN_SPARE_STEP_BYTES: u64 = 4096;

/// The contents of `meta.properties`, which identify a log directory and the node that owns it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirMeta {
    /// The cluster id. Stored as text, because a cluster that was created elsewhere may use any string.
    pub cluster: String,
    pub node: NodeId,
    pub directory: DirectoryId,
    /// A unique id generated when the cluster was created. It tells which cluster this directory's partitions are from.
    pub bootstrap: BootstrapId,
}

/// A partition directory found in a log directory, with the topic and partition parsed from its name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionDirEntry {
    pub path: PathBuf,
    pub topic: String,
    pub partition: PartitionIndex,
}

/// One of the directories listed in `log.dirs`.
#[derive(Clone)]
pub(crate) struct LogDir {
    pub(super) disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl LogDir {
    /// Opens the log directory, creating it if it does not exist.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, LogError> {
        disk.create_dir(path).map_err(LogError::io(path))?;
        Ok(Self::new(disk, path))
    }

    /// Creates a handle for a log directory without checking that the directory exists.
    pub fn new(disk: Arc<dyn Disk>, path: &Path) -> Self {
        Self { disk, path: path.into() }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of a partition's directory.
    pub fn partition_path(&self, topic: &str, partition: PartitionIndex) -> PathBuf {
        self.path.join(format!("{topic}-{partition}"))
    }

    /// Lists the partition directories, except those that are waiting to be deleted.
    pub fn partitions(&self) -> Result<Vec<PartitionDirEntry>, LogError> {
        let entries = self.disk.list(&self.path).map_err(LogError::io(&self.path))?;
        let dirs = entries.iter().filter(|entry| entry.is_dir);
        Ok(dirs.filter_map(|entry| self.parse_dir_name(entry.name.to_str()?)).collect())
    }

    /// Renames a log's directory so that it can be deleted later. `tag` makes the new name unique.
    ///
    /// The rename is not synced, as a topic may have thousands of partitions. Sync both parents before deleting files.
    pub fn discard(&self, log: &PartitionDirEntry, tag: Uuid) -> Result<PathBuf, LogError> {
        let PartitionDirEntry { path: from, topic, partition } = log;
        let suffix = format!("-{partition}.{:032x}{DELETE_SUFFIX}", u128::from_be_bytes(tag.0));
        // Shorten a long topic name so that the suffix fits within the file name limit.
        let prefix = &topic[..topic.floor_char_boundary(MAX_NAME_BYTES - suffix.len())];
        let to = self.path.join(format!("{prefix}{suffix}"));
        self.move_log(from, &to).map(|()| to)
    }

    /// Lists the partition directories that are waiting to be deleted.
    pub fn list_discarded(&self) -> Result<Vec<PathBuf>, LogError> {
        let entries = self.disk.list(&self.path).map_err(LogError::io(&self.path))?;
        let names = entries.iter().filter(|entry| entry.is_dir).map(|entry| &entry.name);
        let names = names.filter(|name| name.to_str().is_some_and(is_discarded));
        Ok(names.map(|name| self.path.join(name)).collect())
    }

    fn parse_dir_name(&self, name: &str) -> Option<PartitionDirEntry> {
        let (topic, digits) = name.rsplit_once('-')?;
        let partition: u32 = digits.parse().ok()?;
        let partition = PartitionIndex(i32::try_from(partition).ok()?);
        let entry = PartitionDirEntry { path: self.partition_path(topic, partition), topic: topic.into(), partition };
        (!topic.is_empty() && entry.path == self.path.join(name)).then_some(entry)
    }

    /// Reserves disk space for checkpoint files. Freeing space on a full disk requires writing a checkpoint first,
    /// which would fail without this reserve. Returns the bytes reserved, which are fewer on a full disk.
    pub fn reserve_spare(&self) -> u64 {
        let Ok(spare) = self.disk.open(&self.path.join(SPARE_FILE), OpenMode::Create) else { return 0 };
        // A file system may grant all of a request or nothing, so take what is left in ever smaller steps.
        let mut reserved = 0;
        let mut step = SPARE_BYTES;
        while reserved < SPARE_BYTES && step >= MIN_SPARE_STEP_BYTES {
            if spare.reserve(reserved + step).is_ok() {
                reserved += step;
            }
            step /= 2;
        }
        reserved
    }

    /// Returns the free space that saving a log's tail needs. The truncation frees as much as the copy takes, but other
    /// logs and the checkpoint need some space in the meantime.
    pub(crate) fn space_for_tail(bytes: u64) -> u64 {
        bytes + bytes.max(MIN_SPARE_BYTES)
    }

    /// Frees the reserved disk space. Returns `false` if none was reserved.
    pub fn release_spare(&self) -> bool {
        self.disk.remove_file(&self.path.join(SPARE_FILE)).is_ok()
    }

    /// Syncs the log directory, making the creation and removal of partition directories durable.
    pub fn sync(&self) -> Result<(), LogError> {
        self.disk.sync_dir(&self.path).map_err(LogError::io(&self.path))
    }

    /// Reads `meta.properties`. Returns `None` if the log directory is new, and fails if it is in another data format.
    pub fn read_meta(&self) -> Result<Option<DirMeta>, LogError> {
        let path = self.path.join(META_FILE);
        let Some(bytes) = self.read(META_FILE)? else { return Ok(None) };
        let text = String::from_utf8_lossy(&bytes);
        let find = |key: &str| {
            let pairs = text.lines().filter(|line| !line.trim_start().starts_with('#'));
            pairs.filter_map(|line| line.split_once('=')).find(|(k, _)| k.trim() == key).map(|(_, value)| value.trim())
        };
        let malformed = |what| LogError::Malformed { path: path.clone(), line: 1, reason: what };
        // The format is checked first, because another format may have other properties.
        let format = find("dohle.format.version").map(str::parse).transpose();
        let format = format.map_err(|_| malformed("dohle.format.version is invalid"))?;
        if let Some(format) = format {
            check_format(format_args!("the log directory {}", self.path.display()), format)?;
        }
        if find("version") != Some("1") {
            return Err(malformed("the version property in meta.properties must be 1"));
        }
        let node =
            find("node.id").and_then(|id| id.parse().ok()).ok_or_else(|| malformed("node.id is missing or invalid"))?;
        let directory = find("directory.id")
            .and_then(|id| id.parse().ok())
            .ok_or_else(|| malformed("the directory.id property is missing or invalid"))?;
        let cluster = find("cluster.id").ok_or_else(|| malformed("cluster.id is missing"))?;
        // A missing format counts only in a file that is otherwise valid. A damaged file must fail just this directory,
        // while another format stops the whole node.
        if format.is_none() {
            let path = self.path.display();
            check_format(format_args!("the log directory {path} was written by Apache Kafka or"), UNMARKED_FORMAT)?;
        }
        let bootstrap = find("dohle.bootstrap.id").and_then(|id| id.parse().ok());
        let bootstrap = bootstrap.ok_or_else(|| malformed("dohle.bootstrap.id is missing or invalid"))?;
        Ok(Some(DirMeta { cluster: cluster.into(), node: NodeId(node), directory, bootstrap }))
    }

    pub fn write_meta(&self, meta: &DirMeta) -> Result<(), LogError> {
        let DirMeta { cluster, node, directory, bootstrap } = meta;
        let text = format!(
            "version=1\ncluster.id={cluster}\nnode.id={node}\ndirectory.id={directory}\n\
             dohle.format.version={DATA_FORMAT}\ndohle.bootstrap.id={bootstrap}\n"
        );
        self.write(META_FILE, &text)
    }

    /// Returns the path of the checkpoint, whose format the broker defines.
    pub fn checkpoint_path(&self) -> PathBuf {
        self.path.join(CHECKPOINT_FILE)
    }

    pub fn read_checkpoint(&self) -> Result<Option<Vec<u8>>, LogError> {
        self.read(CHECKPOINT_FILE)
    }

    /// Reads the start offsets of partitions that were copied from Kafka. Those that begin with their first segment are
    /// not listed. A malformed file lists nothing, which is safe because `confirm_start` checks each offset. Returns
    /// `None` if there is no such file.
    pub(crate) fn read_kafka_starts(&self) -> Result<Option<StartOffsets>, LogError> {
        let bytes = self.read(KAFKA_STARTS_FILE)?;
        Ok(bytes.map(|bytes| parse_start_offsets(&self.path.join(KAFKA_STARTS_FILE), &bytes).unwrap_or_default()))
    }

    /// Durably replaces the checkpoint. This also syncs the log directory.
    pub fn write_checkpoint(&self, text: &str) -> Result<(), LogError> {
        self.write(CHECKPOINT_FILE, text)
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, LogError> {
        let path = self.path.join(name);
        self.disk.read(&path).map_err(LogError::io(path))
    }

    fn write(&self, name: &str, text: &str) -> Result<(), LogError> {
        let path = self.path.join(name);
        self.disk.replace(&path, text.as_bytes()).map_err(LogError::io(path))
    }
}

/// Returns whether [`LogDir::discard`] can have given a directory its name. An operator's may end in the same way.
pub(super) fn is_discarded(name: &str) -> bool {
    let Some((_, tag)) = name.strip_suffix(DELETE_SUFFIX).and_then(|rest| rest.rsplit_once('.')) else { return false };
    tag.len() == 32 && tag.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::tests::memory_disk::MemoryDisk;

    fn dir() -> LogDir {
        LogDir::open(Arc::new(MemoryDisk::default()), Path::new("/log")).expect("open failed")
    }

    #[test]
    fn meta_properties_round_trip() {
        let dir = dir();
        assert_eq!(dir.read_meta().expect("read failed"), None);
        let (directory, bootstrap) = (DirectoryId(Uuid([5; 16])), BootstrapId(Uuid([6; 16])));
        let meta = DirMeta { cluster: "lab".into(), node: NodeId(3), directory, bootstrap };
        dir.write_meta(&meta).expect("write failed");
        assert_eq!(dir.read_meta().expect("read failed"), Some(meta));

        dir.write(META_FILE, "#made by another\nversion=2\n").expect("write failed");
        assert!(matches!(dir.read_meta(), Err(LogError::Malformed { .. })));
    }

    #[test]
    fn the_spare_file_takes_what_is_left_of_a_nearly_full_disk() {
        let disk = MemoryDisk::default();
        let dir = LogDir::open(Arc::new(disk.clone()), Path::new("/log")).expect("open failed");
        assert_eq!(dir.reserve_spare(), SPARE_BYTES);

        assert!(dir.release_spare());
        disk.set_free_bytes(Some(73 * 4096 + 100));
        assert_eq!(dir.reserve_spare(), 73 * 4096);
    }

    #[test]
    fn partitions_are_parsed_from_directory_names() {
        let dir = dir();
        for name in ["orders-0", "a-b-12", "orders-x", "orders-01", "-3", "plain"] {
            dir.disk.create_dir(&dir.path.join(name)).expect("mkdir failed");
        }
        let names = |dir: &LogDir| -> Vec<(String, i32)> {
            dir.partitions().expect("list failed").into_iter().map(|found| (found.topic, found.partition.0)).collect()
        };
        assert_eq!(names(&dir), [("a-b".into(), 12), ("orders".into(), 0)]);
    }

    #[test]
    fn discarded_partition_is_listed_only_for_deletion() {
        let dir = dir();
        dir.disk.create_dir(&dir.partition_path("orders", PartitionIndex(7))).expect("mkdir failed");
        let path = dir.discard(&dir.partitions().unwrap()[0], Uuid([0xab; 16])).expect("discard failed");
        assert_eq!(path, Path::new("/log/orders-7.abababababababababababababababab-delete"));
        assert_eq!(dir.partitions().expect("list failed"), []);
        assert_eq!(dir.list_discarded().expect("list failed"), [path]);

        let longest = "t".repeat(249);
        dir.disk.create_dir(&dir.partition_path(&longest, PartitionIndex(99_999))).expect("mkdir failed");
        let path = dir.discard(&dir.partitions().unwrap()[0], Uuid([0xab; 16])).expect("discard failed");
        assert_eq!(path.file_name().expect("no file name").len(), MAX_NAME_BYTES);
        assert_eq!(dir.partitions().expect("list failed"), []);
    }
}
