//! Reports from brokers about the logs on their disks, which the controller uses to compare replicas.
//!
//! A *stray* is a replica of a topic that the metadata does not know. The broker sets it aside until an operator adopts
//! or purges it. *Log ends* are reported for partitions without a leader.

use std::collections::BTreeMap;

use super::hash::Digest;
use crate::base::ids::{LeaderEpoch, LogEnd, PartitionIndex, TopicId};

/// The stray replicas on one broker, by topic.
pub type Strays = BTreeMap<TopicId, StrayTopic>;

/// The stray replicas of one topic.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StrayTopic {
    pub name: String,
    pub bytes: u64,
    pub partitions: BTreeMap<PartitionIndex, LogEnd>,
}

/// The log ends of one broker's leaderless partitions.
///
/// Each comes with the partition's leader epoch at the time of the report, and is valid only during that epoch.
pub type LogEnds = BTreeMap<(TopicId, PartitionIndex), (LeaderEpoch, LogEnd)>;

/// Adds both reports to a node's digest. Empty reports leave it unchanged, as older releases require.
pub(super) fn digest(mut digest: Digest, strays: &Strays, log_ends: &LogEnds) -> Digest {
    let with_end = |digest: Digest, index: &PartitionIndex, end: &LogEnd| {
        digest.pair(index.0 as u32, end.epoch.0 as u32).word(end.offset.0 as u64)
    };
    for (id, topic) in strays {
        digest = digest.bytes(&id.0.0).bytes(topic.name.as_bytes()).word(topic.bytes);
        digest = topic.partitions.iter().fold(digest, |digest, (index, end)| with_end(digest, index, end));
    }
    for ((id, index), (leader_epoch, end)) in log_ends {
        digest = with_end(digest.bytes(&id.0.0).word(leader_epoch.0 as u64), index, end);
    }
    digest
}
