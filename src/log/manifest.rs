//! The manifest, which records whose log a directory holds.
//!
//! It is stored in `partition.metadata`. Kafka's tools read the first two lines and ignore the others.
//!
//! ```text
//! version:  0
//! topic_id: Zm9yIHRoZSBleGFtcGxlIQ
//! partition: 3
//! generation: 41.7
//! created: node 2, leader epoch 5, intact
//! used by: dGhlIGJvb3RzdHJhcCBpZA
//! crc: 1c291ca3
//! ```
//!
//! Kafka writes a single space before the version. With two, a manifest that a crash has cut short cannot pass for
//! Kafka's file, which marks its directory as a copy from Kafka.
//!
//! A manifest is written when its copy is created, and again when its last user changes. It gets the further line
//! `tombstones: may be missing` before the copy first lacks an expired one. A copy from Kafka gets a manifest when a
//! start finds it, with the line `import: pending` until it is first opened.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use super::LogError;
use crate::base::disk::Disk;
use crate::base::ids::{BootstrapId, BrokerEpoch, LeaderEpoch, LogState, NodeId, PartitionIndex, TopicId};

pub(crate) const MANIFEST_FILE: &str = "partition.metadata";
const KAFKA_PREFIX: &str = "version: 0\ntopic_id: ";
const OWN_PREFIX: &str = "version:  0\ntopic_id: ";
const MAY_LACK_TOMBSTONES: &str = "tombstones: may be missing\n";
const IMPORT_PENDING: &str = "import: pending\n";

/// Identifies one copy of a replica's log among those that a broker has created. A later copy has a greater value. A
/// log keeps its generation when it moves to another disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Generation {
    /// The broker epoch of the process that created the copy. It orders copies even if a disk was unreadable then.
    pub run: BrokerEpoch,
    pub sequence: u64,
}

impl Generation {
    /// The generation of a copy whose manifest was lost.
    pub const UNKNOWN: Self = Self { run: BrokerEpoch(0), sequence: 0 };

    /// Returns the generation for a copy from Kafka. The random number distinguishes it from any other copy.
    pub(crate) fn foreign(random: u64) -> Self {
        Self { sequence: random, ..Self::UNKNOWN }
    }

    /// Returns whether the copy is not known to have been created by a Dohle broker.
    pub(crate) fn is_foreign(self) -> bool {
        self.run == Self::UNKNOWN.run
    }

    /// Returns the value by which to order copies. Nothing is known about the order of foreign ones.
    pub(crate) fn rank(self) -> Self {
        if self.is_foreign() { Self::UNKNOWN } else { self }
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.run, self.sequence)
    }
}

impl FromStr for Generation {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (run, sequence) = text.split_once('.').ok_or(())?;
        Ok(Self { run: BrokerEpoch(run.parse().map_err(drop)?), sequence: sequence.parse().map_err(drop)? })
    }
}

/// The identity of one copy of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Manifest {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    pub generation: Generation,
    /// The node that created the copy.
    pub node: NodeId,
    /// The partition's leader epoch when the copy was created.
    pub leader_epoch: LeaderEpoch,
    /// The state of the log when it was created. It matters only if a crash preceded the first checkpoint.
    pub state: LogState,
    /// The bootstrap of the cluster that last had the copy as a replica.
    pub last_user: Option<BootstrapId>,
    /// Whether the copy may lack tombstones or transaction markers that have expired (R16). The checkpoint has the
    /// offset. If it is lost, this shows that the log must be searched, which the topic's settings cannot do,
    /// because its compaction may have been switched off.
    pub may_lack_tombstones: bool,
    /// Whether the segments are still as Kafka has written them, and may therefore have gaps between them.
    pub is_import_pending: bool,
}

/// The contents of a directory's `partition.metadata`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FoundManifest {
    Valid(Manifest),
    /// Kafka has written the file, so it has only the topic id.
    TopicOnly(TopicId),
    /// The file is missing, damaged, or was left unfinished by a crash.
    Unreadable,
}

impl Manifest {
    /// Returns the manifest for a copy of which nothing is known but its partition.
    pub fn unknown(topic: TopicId, partition: PartitionIndex) -> Self {
        Self {
            topic,
            partition,
            generation: Generation::UNKNOWN,
            node: NodeId(-1),
            leader_epoch: LeaderEpoch(-1),
            state: LogState::Truncated,
            last_user: None,
            may_lack_tombstones: true,
            is_import_pending: false,
        }
    }

    /// Returns the last user, unless that is the cluster with the bootstrap `own`.
    pub(crate) fn other_user(&self, own: BootstrapId) -> Option<BootstrapId> {
        self.last_user.filter(|user| *user != own)
    }

    pub(super) fn encode(&self) -> String {
        let Self { topic, partition, generation, node, leader_epoch, state, .. } = self;
        let mut body = format!(
            "{OWN_PREFIX}{topic}\npartition: {partition}\ngeneration: {generation}\n\
             created: node {node}, leader epoch {leader_epoch}, {}\n",
            state.name()
        );
        body.extend(self.last_user.map(|bootstrap| format!("used by: {bootstrap}\n")));
        body.extend(self.may_lack_tombstones.then_some(MAY_LACK_TOMBSTONES));
        body.extend(self.is_import_pending.then_some(IMPORT_PENDING));
        format!("{body}crc: {:08x}\n", crc32c::crc32c(body.as_bytes()))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.strip_prefix(OWN_PREFIX)?.lines();
        let topic = lines.next()?.parse().ok()?;
        let partition = PartitionIndex(lines.next()?.strip_prefix("partition: ")?.parse().ok()?);
        let generation = lines.next()?.strip_prefix("generation: ")?.parse().ok()?;
        let mut created = lines.next()?.strip_prefix("created: ")?.split(", ");
        let node = NodeId(created.next()?.strip_prefix("node ")?.parse().ok()?);
        let leader_epoch = LeaderEpoch(created.next()?.strip_prefix("leader epoch ")?.parse().ok()?);
        let state = LogState::named(created.next()?)?;
        let last_user = lines.next()?.strip_prefix("used by: ").and_then(|bootstrap| bootstrap.parse().ok());
        let manifest = Self {
            topic,
            partition,
            generation,
            node,
            leader_epoch,
            state,
            last_user,
            may_lack_tombstones: text.contains(MAY_LACK_TOMBSTONES),
            is_import_pending: text.contains(IMPORT_PENDING),
        };
        // Encoding it again verifies the checksum.
        (manifest.encode() == text).then_some(manifest)
    }

    /// Reads the manifest of the log in `dir`.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<FoundManifest, LogError> {
        let path = dir.join(MANIFEST_FILE);
        let bytes = disk.read(&path).map_err(LogError::io(&path))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        if let Some(manifest) = Self::parse(&text) {
            return Ok(FoundManifest::Valid(manifest));
        }
        let topic = text.strip_prefix(KAFKA_PREFIX).and_then(|id| id.trim_end().parse().ok());
        Ok(topic.map_or(FoundManifest::Unreadable, FoundManifest::TopicOnly))
    }

    /// Durably writes the manifest into `dir`.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
        let path = dir.join(MANIFEST_FILE);
        disk.replace(&path, self.encode().as_bytes()).map_err(LogError::io(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;
    use crate::base::tests::memory_disk::MemoryDisk;

    #[test]
    fn only_an_unchanged_manifest_is_valid() {
        let (disk, dir): (&dyn Disk, _) = (&MemoryDisk::default(), Path::new("/t-3"));
        disk.create_dir(dir).unwrap();
        let read = |bytes: &[u8]| {
            disk.replace(&dir.join(MANIFEST_FILE), bytes).unwrap();
            Manifest::read(disk, dir).unwrap()
        };
        let topic = TopicId(Uuid([7; 16]));
        let generation = Generation { run: BrokerEpoch(41), sequence: 7 };
        let unknown = Manifest::unknown(topic, PartitionIndex(3));
        assert_eq!(read(unknown.encode().as_bytes()), FoundManifest::Valid(unknown));
        let last_user = Some(BootstrapId(Uuid([8; 16])));
        let complete = Manifest { may_lack_tombstones: false, ..unknown };
        assert_eq!(read(complete.encode().as_bytes()), FoundManifest::Valid(complete));
        let manifest = Manifest { generation, last_user, is_import_pending: true, ..unknown };
        let text = manifest.encode().into_bytes();
        assert_eq!(read(&text), FoundManifest::Valid(manifest));
        assert_eq!(read(format!("{KAFKA_PREFIX}{topic}").as_bytes()), FoundManifest::TopicOnly(topic));

        for position in 0..text.len() {
            let mut flipped = text.clone();
            flipped[position] ^= 1;
            assert_eq!(read(&flipped), FoundManifest::Unreadable, "byte {position} was changed");
            assert_eq!(read(&text[..position]), FoundManifest::Unreadable, "the file ends at byte {position}");
        }
    }
}
