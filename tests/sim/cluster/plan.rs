//! The settings of a cluster simulation that vary by seed, other than the faults.

use std::collections::BTreeMap;

use super::MIN_INSYNC;
use crate::world::rng::SharedRng;

/// The work that the simulated clients do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Workload {
    /// Clients produce and consume records, run a consumer group, and create, delete and restore topics.
    Records,
    /// Clients produce records, process them in transactions, and read the results.
    Transactions,
    /// Like `Transactions`, with a share group, consumers on followers, and moves between log directories.
    Queues,
    /// The cluster is locked. Clients log in, and attempt operations while ACLs and passwords change.
    Locked,
    /// Like `Locked`, but the cluster starts open and is locked during the run.
    Conversion,
}

impl Workload {
    pub fn has_transactions(self) -> bool {
        matches!(self, Self::Transactions | Self::Queues)
    }

    pub fn is_secured(self) -> bool {
        matches!(self, Self::Locked | Self::Conversion)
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
}

/// The randomly chosen settings of one simulation run.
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
    pub has_schema_registry: bool,
}

impl Plan {
    pub fn random(rng: &SharedRng, has_schema_registry: bool) -> Self {
        Self {
            is_fsync: rng.chance(50),
            max_padding: *rng.pick(&[20, 500, 4_000]),
            segment_ms: *rng.pick(&[2_000, 6_000, 3_600_000]),
            is_compacted: rng.chance(40),
            group_protocol: *rng.pick(&[GroupProtocol::Classic, GroupProtocol::Consumer, GroupProtocol::Mixed]),
            uses_group: rng.chance(50),
            snapshot_entries: *rng.pick(&[1, 3, 10_000]),
            has_schema_registry,
        }
    }

    pub fn durability(&self) -> &'static str {
        if self.is_fsync { "fsync" } else { "replicated" }
    }

    /// Returns how long deleted topics are kept. A third of the plans keep them, briefly enough to purge some in a run.
    pub fn delete_grace_ms(&self) -> u64 {
        if self.max_padding == 500 { 3_000 } else { 0 }
    }

    pub fn unclean_configs() -> BTreeMap<&'static str, String> {
        BTreeMap::from([
            ("min.insync.replicas", "1".to_owned()),
            ("durability", "fsync".to_owned()),
            ("unclean.leader.election.enable", "true".to_owned()),
        ])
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

    pub fn topic_configs(&self) -> BTreeMap<&'static str, String> {
        BTreeMap::from([
            ("min.insync.replicas", MIN_INSYNC.to_string()),
            ("durability", self.durability().to_owned()),
            ("segment.bytes", (1 << 20).to_string()),
            ("segment.ms", self.segment_ms.to_string()),
            ("cleanup.policy", if self.is_compacted { "compact" } else { "delete" }.to_owned()),
            ("min.cleanable.dirty.ratio", "0".to_owned()),
            ("file.delete.delay.ms", "500".to_owned()),
            // Clocks jump, so accept records with timestamps in the future.
            ("message.timestamp.after.max.ms", i64::MAX.to_string()),
        ])
    }
}
