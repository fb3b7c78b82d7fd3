//! What differs from seed to seed besides the faults.

use std::collections::BTreeMap;

use super::MIN_INSYNC;
use crate::world::dice::Dice;

/// What clients do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Workload {
    /// They write records, read them, and share them in a group; topics come and go.
    Records,
    /// They write records, process them in transactions, and read the results.
    Transactions,
}

/// How the members of the group take part in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupProtocol {
    Classic,
    /// That of KIP-848.
    Consumer,
    /// Each as it likes: the group changes its protocol as they come and go.
    Mixed,
}

/// What differs from seed to seed besides the faults.
pub struct Plan {
    pub is_fsync: bool,
    pub padding_max: u64,
    segment_ms: u64,
    /// Closed segments are compacted all the time. No two records have the same key, so that nothing may go.
    pub is_compacted: bool,
    pub group_protocol: GroupProtocol,
    /// Whether the members of a group process the input, or somebody alone each partition.
    pub is_shared: bool,
    /// The number of metadata entries between two Raft snapshots.
    pub snapshot_entries: u64,
}

impl Plan {
    pub fn throw(dice: &Dice) -> Self {
        Self {
            is_fsync: dice.chance(50),
            padding_max: *dice.pick(&[20, 500, 4_000]),
            segment_ms: *dice.pick(&[2_000, 6_000, 3_600_000]),
            is_compacted: dice.chance(40),
            group_protocol: *dice.pick(&[GroupProtocol::Classic, GroupProtocol::Consumer, GroupProtocol::Mixed]),
            is_shared: dice.chance(50),
            snapshot_entries: *dice.pick(&[1, 3, 10_000]),
        }
    }

    pub fn durability(&self) -> &'static str {
        if self.is_fsync { "fsync" } else { "replicated" }
    }

    pub fn unclean_configs() -> BTreeMap<&'static str, String> {
        BTreeMap::from([
            ("min.insync.replicas", "1".to_owned()),
            ("durability", "fsync".to_owned()),
            ("unclean.leader.election.enable", "true".to_owned()),
        ])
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
            // Clocks jump; records that seem to come from the future are as good as others.
            ("message.timestamp.after.max.ms", i64::MAX.to_string()),
        ])
    }
}
