//! The internal topics in which coordinators store their state, and the keys that configure them.

use super::{KeyName, ResolvedConfig, key};

/// An internal topic and the names of the server keys that configure it.
pub struct InternalTopic {
    pub name: &'static str,
    /// The key for the number of partitions. If `None`, the topic has one partition.
    pub partitions: Option<KeyName<i64>>,
    pub replicas: KeyName<i64>,
    pub segment_bytes: KeyName<i64>,
    /// The key for the topic's minimum ISR size. If `None`, the cluster's `min.insync.replicas` applies.
    pub min_isr: Option<KeyName<i64>>,
    /// Fixed topic configs that no server key changes.
    pub configs: &'static [(&'static str, &'static str)],
}

impl InternalTopic {
    /// The topics that brokers create on first use.
    pub(crate) const ALL: [&Self; 4] = [&CONSUMER_OFFSETS, &TRANSACTION_STATE, &SHARE_GROUP_STATE, &SCHEMAS];

    /// Returns the topic's minimum ISR size, capped at `replicas` because a larger value would block all writes.
    pub(crate) fn min_isr_with(&self, replicas: usize, settings: &ResolvedConfig) -> Option<usize> {
        let configured = settings.number(self.min_isr?);
        Some(usize::try_from(configured).unwrap_or(1).min(replicas))
    }
}

/// The topic that stores consumer groups and their committed offsets.
pub const CONSUMER_OFFSETS: InternalTopic = InternalTopic {
    name: "__consumer_offsets",
    partitions: Some(key!("offsets.topic.num.partitions")),
    replicas: key!("offsets.topic.replication.factor"),
    segment_bytes: key!("offsets.topic.segment.bytes"),
    min_isr: None,
    configs: &[("cleanup.policy", "compact"), ("compression.type", "producer")],
};

/// The topic that stores transactional ids and their transactions.
pub const TRANSACTION_STATE: InternalTopic = InternalTopic {
    name: "__transaction_state",
    partitions: Some(key!("transaction.state.log.num.partitions")),
    replicas: key!("transaction.state.log.replication.factor"),
    segment_bytes: key!("transaction.state.log.segment.bytes"),
    min_isr: Some(key!("transaction.state.log.min.isr")),
    // Unclean elections are disabled: a stale leader could miss a transaction's outcome and commit only part of it.
    // A power loss must not undo an outcome either. A coordinator that forgot the end of a transaction could send a
    // commit marker for records that their producer has aborted, and no partition could notice.
    configs: &[
        ("cleanup.policy", "compact"),
        ("compression.type", "producer"),
        ("durability", "fsync"),
        ("unclean.leader.election.enable", "false"),
    ],
};

/// The topic that stores which records each share group has finished with.
pub const SHARE_GROUP_STATE: InternalTopic = InternalTopic {
    name: "__share_group_state",
    partitions: Some(key!("share.coordinator.state.topic.num.partitions")),
    replicas: key!("share.coordinator.state.topic.replication.factor"),
    segment_bytes: key!("share.coordinator.state.topic.segment.bytes"),
    min_isr: Some(key!("share.coordinator.state.topic.min.isr")),
    // After an unclean election, accepted records would be delivered again.
    configs: &[
        ("cleanup.policy", "compact"),
        ("compression.type", "producer"),
        ("unclean.leader.election.enable", "false"),
    ],
};

/// The topic that stores the built-in schema registry's state. It is internal only while that registry is enabled, and
/// is replicated like [`TRANSACTION_STATE`].
pub const SCHEMAS: InternalTopic = InternalTopic {
    name: "_schemas",
    partitions: None,
    // If an acknowledged registration were lost, its id would be given to another schema.
    configs: &[
        ("cleanup.policy", "compact"),
        ("compression.type", "producer"),
        ("durability", "fsync"),
        ("max.message.bytes", "2097152"),
        ("unclean.leader.election.enable", "false"),
    ],
    ..TRANSACTION_STATE
};
