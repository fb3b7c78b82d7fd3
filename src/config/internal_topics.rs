//! The internal topics in which coordinators store their state, and the keys that configure them.

use super::ResolvedConfig;

/// An internal topic and the names of the server keys that configure it.
pub struct InternalTopic {
    pub name: &'static str,
    pub partitions: &'static str,
    pub replicas: &'static str,
    pub segment_bytes: &'static str,
    /// The key for the topic's minimum ISR size. If `None`, the cluster's `min.insync.replicas` applies.
    pub min_isr: Option<&'static str>,
    /// Fixed topic configs that no server key changes.
    pub configs: &'static [(&'static str, &'static str)],
}

impl InternalTopic {
    /// Returns the topic's own minimum ISR size, capped at `replicas` because a larger value would block all writes.
    pub fn min_isr_with(&self, replicas: usize, settings: &ResolvedConfig) -> Option<usize> {
        let configured = settings.number(self.min_isr?);
        Some(usize::try_from(configured).unwrap_or(1).min(replicas))
    }
}

/// The topic that stores consumer groups and their committed offsets.
pub const CONSUMER_OFFSETS: InternalTopic = InternalTopic {
    name: "__consumer_offsets",
    partitions: "offsets.topic.num.partitions",
    replicas: "offsets.topic.replication.factor",
    segment_bytes: "offsets.topic.segment.bytes",
    min_isr: None,
    configs: &[("cleanup.policy", "compact"), ("compression.type", "producer")],
};

/// The topic that stores transactional ids and their transactions.
pub const TRANSACTION_STATE: InternalTopic = InternalTopic {
    name: "__transaction_state",
    partitions: "transaction.state.log.num.partitions",
    replicas: "transaction.state.log.replication.factor",
    segment_bytes: "transaction.state.log.segment.bytes",
    min_isr: Some("transaction.state.log.min.isr"),
    // After an unclean election, the leader might not know a transaction's outcome and commit it only partially.
    configs: &[
        ("cleanup.policy", "compact"),
        ("compression.type", "producer"),
        ("unclean.leader.election.enable", "false"),
    ],
};
