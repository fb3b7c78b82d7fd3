//! The input of an assignor: a group's members, their subscriptions and the topics' partition counts.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::ids::{PartitionIndex, TopicId};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TopicIdPartition {
    pub topic: TopicId,
    pub partition: PartitionIndex,
}

/// The members and subscribed topics of a group, as passed to an assignor.
pub struct GroupSpec<'a> {
    pub members: Vec<MemberSpec<'a>>,
    /// The topic ids of each distinct subscription.
    pub subscriptions: Vec<BTreeSet<TopicId>>,
    /// The partition count of each subscribed topic.
    pub partition_counts: BTreeMap<TopicId, usize>,
    /// Returns the racks in which a partition has replicas.
    pub racks_of: Box<dyn Fn(TopicIdPartition) -> Vec<&'a str> + 'a>,
}

/// A group member, as passed to an assignor.
pub struct MemberSpec<'a> {
    /// The index of the member's subscription in `GroupSpec::subscriptions`.
    pub subscription: usize,
    pub instance_id: Option<&'a str>,
    pub rack: Option<&'a str>,
    /// The member's previous target assignment.
    pub partitions: &'a BTreeSet<TopicIdPartition>,
}
