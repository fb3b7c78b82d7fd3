//! Converts between a consumer group's in-memory state and the values of its log records.
//!
//! Strings read from the log are copied, so that they do not keep their whole record batch alive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::change::ResolvedRegex;
use super::member::{ClassicMetadata, CurrentAssignment, MemberInfo, Subscription};
use crate::base::clock::WallMillis;
use crate::base::ids::{PartitionIndex, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::reconcile::{AssignmentEpoch, GroupEpoch, MemberState};
use crate::kafka_wire::Text;
use crate::kafka_wire::internal_topics::consumer_offsets;
use consumer_offsets::consumer_group_current_member_assignment::{
    ConsumerGroupCurrentMemberAssignmentValue, TopicPartitions,
};
use consumer_offsets::consumer_group_member_metadata::{
    ClassicMemberMetadata, ClassicProtocol, ConsumerGroupMemberMetadataValue,
};
use consumer_offsets::consumer_group_metadata::ConsumerGroupMetadataValue;
use consumer_offsets::consumer_group_regular_expression::ConsumerGroupRegularExpressionValue;
use consumer_offsets::consumer_group_target_assignment_member::{
    ConsumerGroupTargetAssignmentMemberValue, TopicPartition as TopicWithPartitions,
};
use consumer_offsets::consumer_group_target_assignment_metadata::ConsumerGroupTargetAssignmentMetadataValue;

impl From<GroupEpoch> for ConsumerGroupMetadataValue {
    fn from(it: GroupEpoch) -> Self {
        Self { epoch: it.epoch, metadata_hash: it.topics_hash, ..Self::default() }
    }
}

impl From<&ConsumerGroupMetadataValue> for GroupEpoch {
    fn from(it: &ConsumerGroupMetadataValue) -> Self {
        Self { epoch: it.epoch, topics_hash: it.metadata_hash }
    }
}

impl From<AssignmentEpoch> for ConsumerGroupTargetAssignmentMetadataValue {
    fn from(it: AssignmentEpoch) -> Self {
        Self { assignment_epoch: it.epoch, assignment_timestamp: it.timestamp.0, ..Self::default() }
    }
}

impl From<&ConsumerGroupTargetAssignmentMetadataValue> for AssignmentEpoch {
    fn from(it: &ConsumerGroupTargetAssignmentMetadataValue) -> Self {
        Self { epoch: it.assignment_epoch, timestamp: WallMillis(it.assignment_timestamp) }
    }
}

impl From<&ResolvedRegex> for ConsumerGroupRegularExpressionValue {
    fn from(it: &ResolvedRegex) -> Self {
        let topics = it.topics.iter().cloned().collect();
        Self { topics, version: it.version, timestamp: it.timestamp.0, ..Self::default() }
    }
}

impl From<&ConsumerGroupRegularExpressionValue> for ResolvedRegex {
    fn from(it: &ConsumerGroupRegularExpressionValue) -> Self {
        let topics = it.topics.iter().map(Text::detached).collect();
        Self { topics, version: it.version, timestamp: WallMillis(it.timestamp) }
    }
}

impl From<&MemberInfo> for ConsumerGroupMemberMetadataValue {
    fn from(it: &MemberInfo) -> Self {
        Self {
            instance_id: it.instance_id.clone(),
            rack_id: it.rack_id.clone(),
            client_id: it.client_id.clone(),
            client_host: it.client_host.clone(),
            subscribed_topic_names: it.subscription.names.iter().cloned().collect(),
            subscribed_topic_regex: it.subscription.pattern.clone(),
            rebalance_timeout_ms: it.rebalance_timeout_ms,
            server_assignor: it.assignor.clone(),
            classic_member_metadata: it.classic.as_ref().map(Into::into),
            owner: it.owner.as_str().into(),
            ..Self::default()
        }
    }
}

impl From<&ConsumerGroupMemberMetadataValue> for MemberInfo {
    fn from(it: &ConsumerGroupMemberMetadataValue) -> Self {
        let detached = |text: &Option<Text>| text.as_ref().map(Text::detached);
        Self {
            instance_id: detached(&it.instance_id),
            rack_id: detached(&it.rack_id),
            client_id: it.client_id.detached(),
            client_host: it.client_host.detached(),
            subscription: Arc::new(Subscription::new(&it.subscribed_topic_names, it.subscribed_topic_regex.as_ref())),
            rebalance_timeout_ms: it.rebalance_timeout_ms,
            assignor: detached(&it.server_assignor),
            classic: it.classic_member_metadata.as_ref().map(Into::into),
            owner: Owner::new(&it.owner),
        }
    }
}

impl From<&ClassicMetadata> for ClassicMemberMetadata {
    fn from(it: &ClassicMetadata) -> Self {
        let protocol = |(name, metadata): &(Text, Bytes)| ClassicProtocol {
            name: name.clone(),
            metadata: metadata.clone(),
            ..ClassicProtocol::default()
        };
        let supported_protocols = it.protocols.iter().map(protocol).collect();
        Self { session_timeout_ms: it.session_timeout_ms, supported_protocols, ..Self::default() }
    }
}

impl From<&ClassicMemberMetadata> for ClassicMetadata {
    fn from(it: &ClassicMemberMetadata) -> Self {
        let protocols = it.supported_protocols.iter();
        let protocols = protocols.map(|it| (it.name.detached(), Bytes::copy_from_slice(&it.metadata)));
        Self { session_timeout_ms: it.session_timeout_ms, protocols: protocols.collect() }
    }
}

impl From<&CurrentAssignment> for ConsumerGroupCurrentMemberAssignmentValue {
    fn from(it: &CurrentAssignment) -> Self {
        Self {
            member_epoch: it.epoch,
            previous_member_epoch: it.previous_epoch,
            state: it.state.code(),
            assigned_partitions: encode_epochs(&it.assigned),
            partitions_pending_revocation: encode_epochs(&it.revoking),
            ..Self::default()
        }
    }
}

impl From<&ConsumerGroupCurrentMemberAssignmentValue> for CurrentAssignment {
    fn from(it: &ConsumerGroupCurrentMemberAssignmentValue) -> Self {
        Self {
            epoch: it.member_epoch,
            previous_epoch: it.previous_member_epoch,
            state: MemberState::from_code(it.state),
            assigned: decode_epochs(&it.assigned_partitions, it.member_epoch),
            revoking: decode_epochs(&it.partitions_pending_revocation, it.member_epoch),
        }
    }
}

fn encode_epochs(partitions: &BTreeMap<TopicIdPartition, i32>) -> Vec<TopicPartitions> {
    let mut epochs = partitions.values().copied();
    let topics = group_by_topic(partitions.keys()).into_iter().map(|(topic_id, partitions)| TopicPartitions {
        topic_id,
        assignment_epochs: Some(epochs.by_ref().take(partitions.len()).collect()),
        partitions,
        ..TopicPartitions::default()
    });
    topics.collect()
}

/// Maps each partition to the epoch in which it was assigned. Records from before Kafka 4.3 default to `member_epoch`.
fn decode_epochs(topics: &[TopicPartitions], member_epoch: i32) -> BTreeMap<TopicIdPartition, i32> {
    let partitions = topics.iter().flat_map(|topic| {
        let epochs = topic.assignment_epochs.as_deref().unwrap_or_default();
        let epoch = move |index: usize| epochs.get(index).copied().unwrap_or(member_epoch.max(0));
        let partitions = to_partitions(topic.topic_id, &topic.partitions);
        partitions.enumerate().map(move |(index, partition)| (partition, epoch(index)))
    });
    partitions.collect()
}

pub(crate) fn encode_target(partitions: &BTreeSet<TopicIdPartition>) -> ConsumerGroupTargetAssignmentMemberValue {
    let topic = |(topic_id, partitions)| TopicWithPartitions { topic_id, partitions, ..Default::default() };
    let topic_partitions = group_by_topic(partitions.iter()).into_iter().map(topic).collect();
    ConsumerGroupTargetAssignmentMemberValue { topic_partitions, ..Default::default() }
}

pub(crate) fn decode_target(value: &ConsumerGroupTargetAssignmentMemberValue) -> BTreeSet<TopicIdPartition> {
    value.topic_partitions.iter().flat_map(|topic| to_partitions(topic.topic_id, &topic.partitions)).collect()
}

/// Groups sorted partitions by topic, as the wire format requires.
pub(crate) fn group_by_topic<'a>(partitions: impl Iterator<Item = &'a TopicIdPartition>) -> Vec<(Uuid, Vec<i32>)> {
    let mut topics: Vec<(Uuid, Vec<i32>)> = Vec::new();
    for TopicIdPartition { topic, partition } in partitions {
        match topics.last_mut() {
            Some((id, partitions)) if *id == topic.0 => partitions.push(partition.0),
            _ => topics.push((topic.0, vec![partition.0])),
        }
    }
    topics
}

pub(crate) fn to_partitions(topic: Uuid, partitions: &[i32]) -> impl Iterator<Item = TopicIdPartition> {
    let topic = TopicId(topic);
    partitions.iter().map(move |partition| TopicIdPartition { topic, partition: PartitionIndex(*partition) })
}
