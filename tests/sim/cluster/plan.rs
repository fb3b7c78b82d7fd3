//! The settings of a cluster simulation that vary by seed, other than the faults.

use std::collections::BTreeMap;

use super::MIN_INSYNC;
use super::transactions::{TxnVersions, VERSION_1, VERSION_2};
use crate::world::rng::SharedRng;

/// The work that the simulated clients do, in addition to producing and consuming records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Workload {
    pub processing: Processing,
    /// Whether topics are created, deleted and restored, and one topic allows unclean elections.
    pub has_topic_changes: bool,
    pub has_schema_registry: bool,
    pub protection: Protection,
    /// Whether the run also draws from all operator actions, and may end with a fault still present.
    pub is_mixed: bool,
    /// Whether the cluster refuses the older transaction protocol.
    pub requires_txn_version_2: bool,
    /// Whether the cluster also mirrors a second one.
    pub has_mirror: bool,
    /// Whether the cluster has an object store, and all topics that are not compacted or internal are tiered.
    pub is_tiered: bool,
    /// Whether the clients that process the main topic are the members of a streams group.
    pub has_streams: bool,
}

/// The clients that process the main topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Processing {
    None,
    /// A consumer group reads the records and commits its offsets.
    Group,
    /// Clients process the records in transactions, and read the results.
    Transactions,
    /// Like `Transactions`, with a share group, consumers on followers, and moves between log directories.
    Queues,
}

/// The security of the cluster. Unless it is open, clients attempt operations while ACLs and passwords change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protection {
    Open,
    Locked,
    /// The cluster starts open and is locked during the run.
    Conversion,
}

impl Workload {
    /// Returns a workload for an open cluster whose topics do not change.
    pub fn only(processing: Processing) -> Self {
        let protection = Protection::Open;
        Self {
            processing,
            has_topic_changes: false,
            has_schema_registry: false,
            protection,
            is_mixed: false,
            requires_txn_version_2: false,
            has_mirror: false,
            is_tiered: false,
            has_streams: false,
        }
    }

    pub fn records(has_schema_registry: bool) -> Self {
        Self { has_topic_changes: true, has_schema_registry, ..Self::only(Processing::Group) }
    }

    /// Returns the workload of an exactly-once Kafka Streams application.
    pub fn streams() -> Self {
        Self { has_streams: true, ..Self::only(Processing::Transactions) }
    }

    pub fn secured(protection: Protection) -> Self {
        Self { protection, ..Self::only(Processing::None) }
    }

    /// Draws each part independently, so that any two features meet in some seeds.
    pub fn mixed(rng: &SharedRng) -> Self {
        use Processing::{Group, Queues, Transactions};
        let processing = *rng.pick(&[Group, Transactions, Queues, Queues]);
        let secured = *rng.pick(&[Protection::Locked, Protection::Conversion]);
        let protection = if rng.chance(12) { secured } else { Protection::Open };
        // The registry's clients do not log in.
        let has_schema_registry = rng.chance(25) && protection == Protection::Open;
        let has_topic_changes = rng.chance(80);
        let requires_txn_version_2 = rng.chance(15);
        // The mirror's operator and clients do not log in.
        let has_mirror = rng.chance(20) && protection == Protection::Open;
        // This quarter has neither of the two seeds that `cargo test` runs.
        let is_tiered = rng.below(4) == 1;
        // The same holds for this fifth.
        let has_streams = rng.below(5) == 2;
        Self {
            processing,
            has_topic_changes,
            has_schema_registry,
            protection,
            is_mixed: true,
            requires_txn_version_2,
            has_mirror,
            is_tiered,
            has_streams,
        }
    }

    /// Like `mixed`, but always with tiered topics, of which one is restored and one has unclean elections. The mixed
    /// suite combines them with a streams group.
    pub fn tiered(rng: &SharedRng) -> Self {
        Self { is_tiered: true, has_topic_changes: true, has_streams: false, ..Self::mixed(rng) }
    }

    /// Draws a version of the transaction protocol that the cluster accepts.
    pub fn pick_txn_versions(self, rng: &SharedRng) -> TxnVersions {
        if self.requires_txn_version_2 { VERSION_2 } else { *rng.pick(&[VERSION_1, VERSION_2]) }
    }

    pub fn has_transactions(self) -> bool {
        matches!(self.processing, Processing::Transactions | Processing::Queues)
    }

    /// Returns whether any client uses transactions. In the mixed suite, the writer of the restored topic always does.
    pub fn may_end_transactions(self) -> bool {
        self.has_transactions() || self.is_mixed
    }

    pub fn has_queues(self) -> bool {
        self.processing == Processing::Queues
    }

    pub fn is_secured(self) -> bool {
        self.protection != Protection::Open
    }

    pub fn is_converted(self) -> bool {
        self.protection == Protection::Conversion
    }

    /// Returns whether disks are remounted, hang, stay failed, and are added or removed.
    pub fn has_disk_faults(self) -> bool {
        self.is_mixed || self.processing == Processing::Group
    }
}

/// The rebalance protocol that the group's members use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupProtocol {
    Classic,
    /// The KIP-848 consumer protocol.
    Consumer,
    /// Each member picks a protocol at random, so the group switches protocols as members join and leave.
    Mixed,
    /// The KIP-1071 streams protocol.
    Streams,
}

/// The randomly chosen settings of one simulation run.
#[derive(Debug)]
pub struct Plan {
    pub is_fsync: bool,
    pub max_padding: u64,
    segment_ms: u64,
    /// Whether closed segments are compacted continuously. All keys are unique, so compaction must not remove any
    /// record.
    pub is_compacted: bool,
    pub group_protocol: GroupProtocol,
    /// Whether the consume-transform-produce clients join a consumer group. If not, each has a fixed input partition.
    pub uses_group: bool,
    /// The number of metadata entries between two Raft snapshots.
    pub snapshot_entries: u64,
    /// How long deleted topics are kept. The short period lets some of them expire during a run.
    pub delete_grace_ms: u64,
    /// Whether an operator requests the unclean elections of the topic that may lose records, instead of its setting.
    pub requests_elections: bool,
    /// The settings that make a topic tiered. It is empty unless the workload is.
    pub tiering: Vec<(&'static str, &'static str)>,
}

impl Plan {
    pub fn random(rng: &SharedRng, workload: Workload) -> Self {
        let is_fsync = rng.chance(50);
        let max_padding = *rng.pick(&[20, 500, 4_000]);
        let delete_grace_ms = match (workload.is_mixed, max_padding) {
            (true, _) => *rng.pick(&[0, 3_000, 3_000, 1_000_000_000]),
            (false, 500) => 3_000,
            (false, _) => 0,
        };
        let segment_ms = *rng.pick(&[2_000, 6_000, 3_600_000]);
        let is_compacted = rng.chance(40) && !workload.is_tiered;
        let consumer_protocol = *rng.pick(&[GroupProtocol::Classic, GroupProtocol::Consumer, GroupProtocol::Mixed]);
        Self {
            is_fsync,
            max_padding,
            segment_ms,
            is_compacted,
            group_protocol: if workload.has_streams { GroupProtocol::Streams } else { consumer_protocol },
            uses_group: rng.chance(50) || workload.has_streams,
            snapshot_entries: *rng.pick(&[1, 3, 10_000]),
            delete_grace_ms,
            requests_elections: workload.is_mixed && rng.chance(50),
            tiering: if workload.is_tiered { Self::draw_tiering(rng) } else { Vec::new() },
        }
    }

    fn draw_tiering(rng: &SharedRng) -> Vec<(&'static str, &'static str)> {
        let local_limits =
            [("local.retention.bytes", "0"), ("local.retention.bytes", "2000"), ("local.retention.ms", "1000")];
        let roll_ms = *rng.pick(&["500", "1500"]);
        vec![("remote.storage.enable", "true"), ("dohle.remote.roll.ms", roll_ms), *rng.pick(&local_limits)]
    }

    fn with_tiering(&self, mut configs: BTreeMap<&'static str, String>) -> BTreeMap<&'static str, String> {
        configs.extend(self.tiering.iter().map(|(key, value)| (*key, (*value).to_owned())));
        configs
    }

    pub fn durability(&self) -> &'static str {
        if self.is_fsync { "fsync" } else { "replicated" }
    }

    pub fn unclean_configs(&self) -> BTreeMap<&'static str, String> {
        self.with_tiering(BTreeMap::from([
            ("min.insync.replicas", "1".to_owned()),
            ("durability", "fsync".to_owned()),
            ("unclean.leader.election.enable", (!self.requests_elections).to_string()),
        ]))
    }

    /// Returns settings for `_schemas` with which compaction removes deleted schemas and their tombstones during a run.
    pub fn schemas_configs() -> BTreeMap<&'static str, String> {
        BTreeMap::from([
            ("cleanup.policy", "compact".to_owned()),
            ("min.cleanable.dirty.ratio", "0".to_owned()),
            ("delete.retention.ms", "1000".to_owned()),
        ])
    }

    pub fn dead_letter_configs(&self) -> BTreeMap<&'static str, String> {
        let own = [("cleanup.policy", "delete"), ("errors.deadletterqueue.group.enable", "true")];
        self.topic_configs().into_iter().chain(own.map(|(key, value)| (key, value.to_owned()))).collect()
    }

    /// Returns whether snapshots take several frames. This is so in one of the cases that purge the Raft log early.
    pub fn has_large_metadata(&self) -> bool {
        self.snapshot_entries == 3
    }

    pub fn topic_configs(&self) -> BTreeMap<&'static str, String> {
        self.with_tiering(BTreeMap::from([
            ("min.insync.replicas", MIN_INSYNC.to_string()),
            ("durability", self.durability().to_owned()),
            ("segment.bytes", (1 << 20).to_string()),
            ("segment.ms", self.segment_ms.to_string()),
            ("cleanup.policy", if self.is_compacted { "compact" } else { "delete" }.to_owned()),
            ("min.cleanable.dirty.ratio", "0".to_owned()),
            ("file.delete.delay.ms", "500".to_owned()),
            // Clocks jump, so accept records with timestamps in the future.
            ("message.timestamp.after.max.ms", i64::MAX.to_string()),
        ]))
    }
}
