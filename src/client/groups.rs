//! Group descriptions, built from the responses that describe each type of group.

use std::collections::BTreeMap;

use super::TopicPartition;
use super::streams_groups::{StreamsMemberView, TopologyView};
use crate::base::ids::{Offset, PartitionIndex};
use crate::kafka_wire::Text;
use crate::kafka_wire::consumer_protocol::{ConsumerAssignment, PROTOCOL_TYPE};
use crate::kafka_wire::messages::describe_share_group_offsets::DescribeShareGroupOffsetsResponseGroup as ShareOffsets;
use crate::kafka_wire::messages::{
    consumer_group_describe as consumer, describe_groups as classic, share_group_describe as share,
};

/// A group with its members and offsets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupView {
    pub id: Text,
    /// The group type, as reported by ListGroups.
    pub group_type: &'static str,
    pub state: Text,
    /// The name of the partition assignor. Empty until the group has selected one.
    pub assignor: Text,
    /// The address of the group's coordinator.
    pub coordinator: String,
    pub members: Vec<MemberView>,
    /// The committed offset of each partition. For a share group, this is the offset of its oldest unfinished record.
    pub committed: BTreeMap<TopicPartition, Offset>,
    /// The number of unfinished records in each partition of a share group, where it is known.
    pub unfinished: BTreeMap<TopicPartition, i64>,
    /// The topics that the application of a streams group reads.
    pub topology: Option<TopologyView>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberView {
    pub id: Text,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<Text>,
    pub client_id: Text,
    pub host: Text,
    /// The partitions assigned to the member. In a streams group, these are the input of its active tasks.
    pub assigned: Vec<TopicPartition>,
    /// Whether `assigned` is empty only because the member's assignment is malformed or too large.
    pub has_unread_assignment: bool,
    /// The topics that a member of a KIP-848 group subscribes to by name. Empty for other groups.
    pub subscribed: Vec<Text>,
    /// Whether a member of a KIP-848 group subscribes to a regular expression.
    pub has_pattern: bool,
    /// The process and the tasks of a member of a streams group.
    pub streams: Option<StreamsMemberView>,
}

impl GroupView {
    pub(crate) fn is_share_group(&self) -> bool {
        self.group_type == "share"
    }

    /// Returns the entry in a list for a group whose description exceeds the coordinator's size limit.
    pub(super) fn too_large(id: Text, coordinator: &str) -> Self {
        Self {
            id,
            group_type: "unknown",
            state: Text::from_static("TooLargeToDescribe"),
            assignor: Text::default(),
            coordinator: coordinator.to_owned(),
            members: Vec::new(),
            committed: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            topology: None,
        }
    }

    /// Converts a DescribeGroups entry. Partitions are decoded only for groups of consumers, not for Kafka Connect.
    /// Members choose the bytes of an assignment, so one that is malformed, or exceeds what is left of the group's
    /// `budget_bytes`, is left unread.
    pub(super) fn from_classic(group: classic::DescribedGroup, mut budget_bytes: usize) -> Self {
        let are_consumers = group.protocol_type == PROTOCOL_TYPE;
        let member = |member: classic::DescribedGroupMember| {
            let decode = || ConsumerAssignment::decode_within(member.member_assignment, &mut budget_bytes).ok();
            let decoded = are_consumers.then(decode).flatten();
            let has_unread_assignment = are_consumers && decoded.is_none();
            let assigned = decoded.unwrap_or_default().partitions;
            MemberView {
                id: member.member_id,
                instance_id: member.group_instance_id,
                client_id: member.client_id,
                host: member.client_host,
                assigned: assigned.into_iter().flat_map(partitions).collect(),
                has_unread_assignment,
                subscribed: Vec::new(),
                has_pattern: false,
                streams: None,
            }
        };
        Self {
            id: group.group_id,
            group_type: "classic",
            state: group.group_state,
            assignor: group.protocol_data,
            members: group.members.into_iter().map(member).collect(),
            coordinator: String::new(),
            committed: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            topology: None,
        }
    }

    pub(super) fn from_consumer(group: consumer::DescribedGroup) -> Self {
        let assigned = |topic: consumer::TopicPartitions| partitions((topic.topic_name, topic.partitions));
        let member = |member: consumer::Member| MemberView {
            id: member.member_id,
            instance_id: member.instance_id,
            client_id: member.client_id,
            host: member.client_host,
            assigned: member.assignment.topic_partitions.into_iter().flat_map(assigned).collect(),
            has_unread_assignment: false,
            subscribed: member.subscribed_topic_names,
            has_pattern: member.subscribed_topic_regex.is_some_and(|pattern| !pattern.is_empty()),
            streams: None,
        };
        Self {
            id: group.group_id,
            group_type: "consumer",
            state: group.group_state,
            assignor: group.assignor_name,
            members: group.members.into_iter().map(member).collect(),
            coordinator: String::new(),
            committed: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            topology: None,
        }
    }

    pub(super) fn from_share(group: share::DescribedGroup, offsets: ShareOffsets, coordinator: &str) -> Self {
        let assigned = |topic: share::TopicPartitions| partitions((topic.topic_name, topic.partitions));
        let member = |member: share::Member| MemberView {
            id: member.member_id,
            instance_id: None,
            client_id: member.client_id,
            host: member.client_host,
            assigned: member.assignment.topic_partitions.into_iter().flat_map(assigned).collect(),
            has_unread_assignment: false,
            subscribed: Vec::new(),
            has_pattern: false,
            streams: None,
        };
        let mut committed = BTreeMap::new();
        let mut unfinished = BTreeMap::new();
        for topic in &offsets.topics {
            for entry in topic.partitions.iter().filter(|entry| !entry.error_code.is_error()) {
                let partition = TopicPartition::new(&topic.topic_name, PartitionIndex(entry.partition_index));

                // The response lists only the partitions in which the group has started. If one of them has no start
                // offset, it has never had a record. Its lag is therefore 0, although it is reported as -1.
                if entry.start_offset < 0 {
                    unfinished.insert(partition, 0);
                    continue;
                }
                if entry.lag >= 0 {
                    unfinished.insert(partition.clone(), entry.lag);
                }
                committed.insert(partition, Offset(entry.start_offset));
            }
        }
        Self {
            id: group.group_id,
            group_type: "share",
            state: group.group_state,
            assignor: group.assignor_name,
            members: group.members.into_iter().map(member).collect(),
            coordinator: coordinator.to_owned(),
            committed,
            unfinished,
            topology: None,
        }
    }
}

fn partitions((topic, indexes): (Text, Vec<i32>)) -> impl Iterator<Item = TopicPartition> {
    indexes.into_iter().map(move |index| TopicPartition::new(&topic, PartitionIndex(index)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::limits::MAX_DECODED_GROUP_BYTES;

    #[test]
    fn a_malformed_assignment_is_marked_as_unread() {
        let member = classic::DescribedGroupMember { member_assignment: vec![1].into(), ..Default::default() };
        let group = classic::DescribedGroup {
            protocol_type: PROTOCOL_TYPE.into(),
            members: vec![member],
            ..Default::default()
        };
        let view = GroupView::from_classic(group, MAX_DECODED_GROUP_BYTES);
        assert_eq!(view.members[0].assigned, []);
        assert!(view.members[0].has_unread_assignment);
    }

    #[test]
    fn the_assignments_of_a_group_share_one_budget() {
        let member = |count| {
            let assignment =
                ConsumerAssignment { partitions: vec![("t".into(), vec![0; count])], ..Default::default() };
            classic::DescribedGroupMember { member_assignment: assignment.encode(0), ..Default::default() }
        };
        let members = vec![member(150_000), member(150_000), member(3)];
        let group = classic::DescribedGroup { protocol_type: PROTOCOL_TYPE.into(), members, ..Default::default() };
        let counts = |budget| {
            let members = GroupView::from_classic(group.clone(), budget).members;
            members.iter().map(|member| member.assigned.len()).collect::<Vec<_>>()
        };
        assert_eq!((counts(MAX_DECODED_GROUP_BYTES), counts(0)), (vec![150_000, 0, 3], vec![0, 0, 0]));
    }
}
