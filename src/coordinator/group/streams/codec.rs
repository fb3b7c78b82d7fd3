//! Converts between the changes to a streams group and its log records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::state::{Change, GroupMetadata};
use super::task::{AssignedTask, CurrentTasks, Role, group_by_subtopology};
use super::topology::Topology;
use crate::base::clock::WallMillis;
use crate::coordinator::group::reconcile::{AssignmentEpoch, GroupEpoch, MemberState};
use crate::kafka_wire::Text;
use crate::kafka_wire::internal_topics::consumer_offsets::{self, OffsetsRecord};
use consumer_offsets::streams_group_current_member_assignment::{
    StreamsGroupCurrentMemberAssignmentKey, StreamsGroupCurrentMemberAssignmentValue, TaskIds as HeldTasks,
};
use consumer_offsets::streams_group_member_metadata::StreamsGroupMemberMetadataKey;
use consumer_offsets::streams_group_metadata::{
    LastAssignmentConfig, StreamsGroupMetadataKey, StreamsGroupMetadataValue,
};
use consumer_offsets::streams_group_target_assignment_member::{
    StreamsGroupTargetAssignmentMemberKey, StreamsGroupTargetAssignmentMemberValue, TaskIds as TargetTasks,
};
use consumer_offsets::streams_group_target_assignment_metadata::{
    StreamsGroupTargetAssignmentMetadataKey, StreamsGroupTargetAssignmentMetadataValue,
};
use consumer_offsets::streams_group_topology::StreamsGroupTopologyKey;

/// The name under which Kafka stores the number of standbys.
const STANDBY_REPLICAS: &str = "num.standby.replicas";

impl Change {
    pub(super) fn to_record(&self, group: &Text) -> OffsetsRecord {
        let group_id = group.clone();
        match self {
            Self::Group(value) => {
                let key = StreamsGroupMetadataKey { group_id };
                OffsetsRecord::StreamsGroupMetadata(key, value.as_ref().map(encode_metadata))
            }
            Self::Topology(topology) => {
                let key = StreamsGroupTopologyKey { group_id };
                OffsetsRecord::StreamsGroupTopology(key, topology.as_ref().map(|topology| topology.value.clone()))
            }
            Self::Assignment(value) => {
                let key = StreamsGroupTargetAssignmentMetadataKey { group_id };
                OffsetsRecord::StreamsGroupTargetAssignmentMetadata(key, value.map(encode_assignment_epoch))
            }
            Self::Member(member, info) => {
                let key = StreamsGroupMemberMetadataKey { group_id, member_id: member.clone() };
                OffsetsRecord::StreamsGroupMemberMetadata(key, info.as_deref().cloned())
            }
            Self::Target(member, value) => {
                let key = StreamsGroupTargetAssignmentMemberKey { group_id, member_id: member.clone() };
                OffsetsRecord::StreamsGroupTargetAssignmentMember(key, value.as_ref().map(encode_target))
            }
            Self::Current(member, value) => {
                let key = StreamsGroupCurrentMemberAssignmentKey { group_id, member_id: member.clone() };
                OffsetsRecord::StreamsGroupCurrentMemberAssignment(key, value.as_ref().map(encode_current))
            }
        }
    }

    /// Converts a record to its group id and change. Returns `None` for all other record types.
    pub fn from_record(record: &OffsetsRecord) -> Option<(&Text, Self)> {
        Some(match record {
            OffsetsRecord::StreamsGroupMetadata(key, value) => {
                (&key.group_id, Self::Group(value.as_ref().map(decode_metadata)))
            }
            OffsetsRecord::StreamsGroupTopology(key, value) => {
                (&key.group_id, Self::Topology(value.clone().map(|value| Arc::new(Topology::new(value)))))
            }
            OffsetsRecord::StreamsGroupTargetAssignmentMetadata(key, value) => {
                (&key.group_id, Self::Assignment(value.as_ref().map(decode_assignment_epoch)))
            }
            OffsetsRecord::StreamsGroupMemberMetadata(key, value) => {
                (&key.group_id, Self::Member(key.member_id.detached(), value.clone().map(Box::new)))
            }
            OffsetsRecord::StreamsGroupTargetAssignmentMember(key, value) => {
                (&key.group_id, Self::Target(key.member_id.detached(), value.as_ref().map(decode_target)))
            }
            OffsetsRecord::StreamsGroupCurrentMemberAssignment(key, value) => {
                (&key.group_id, Self::Current(key.member_id.detached(), value.as_ref().map(decode_current)))
            }
            _ => return None,
        })
    }
}

fn encode_metadata(metadata: &GroupMetadata) -> StreamsGroupMetadataValue {
    let standbys = LastAssignmentConfig {
        key: Text::from_static(STANDBY_REPLICAS),
        value: metadata.standby_replicas.to_string().into(),
        ..Default::default()
    };
    StreamsGroupMetadataValue {
        epoch: metadata.group.epoch,
        metadata_hash: metadata.group.topics_hash,
        validated_topology_epoch: metadata.validated_epoch,
        last_assignment_configs: Some(vec![standbys]),
        shutdown_member_id: metadata.shutdown_by.clone().unwrap_or_default(),
        emptied_ms: metadata.emptied_at.0,
        ..Default::default()
    }
}

fn decode_metadata(value: &StreamsGroupMetadataValue) -> GroupMetadata {
    let standbys = value.last_assignment_configs.iter().flatten().find(|setting| setting.key == STANDBY_REPLICAS);
    GroupMetadata {
        group: GroupEpoch { epoch: value.epoch, topics_hash: value.metadata_hash },
        validated_epoch: value.validated_topology_epoch,
        standby_replicas: standbys.and_then(|setting| setting.value.parse().ok()).unwrap_or(0),
        shutdown_by: Some(&value.shutdown_member_id).filter(|id| !id.is_empty()).map(Text::detached),
        emptied_at: WallMillis(value.emptied_ms),
    }
}

fn encode_assignment_epoch(assignment: AssignmentEpoch) -> StreamsGroupTargetAssignmentMetadataValue {
    StreamsGroupTargetAssignmentMetadataValue {
        assignment_epoch: assignment.epoch,
        assignment_timestamp: assignment.timestamp.0,
        ..Default::default()
    }
}

fn decode_assignment_epoch(value: &StreamsGroupTargetAssignmentMetadataValue) -> AssignmentEpoch {
    AssignmentEpoch { epoch: value.assignment_epoch, timestamp: WallMillis(value.assignment_timestamp) }
}

fn encode_target(target: &BTreeSet<AssignedTask>) -> StreamsGroupTargetAssignmentMemberValue {
    let list = |role: Role| -> Vec<TargetTasks> {
        let groups = group_by_subtopology(target.iter(), role).into_iter();
        groups
            .map(|(subtopology_id, partitions)| TargetTasks { subtopology_id, partitions, ..Default::default() })
            .collect()
    };
    StreamsGroupTargetAssignmentMemberValue {
        active_tasks: list(Role::Active),
        standby_tasks: list(Role::Standby),
        ..Default::default()
    }
}

fn decode_target(value: &StreamsGroupTargetAssignmentMemberValue) -> BTreeSet<AssignedTask> {
    let mut target = BTreeSet::new();
    for (role, list) in [(Role::Active, &value.active_tasks), (Role::Standby, &value.standby_tasks)] {
        for tasks in list {
            let id = tasks.subtopology_id.detached();
            target.extend(tasks.partitions.iter().map(|partition| AssignedTask::new(&id, *partition, role)));
        }
    }
    target
}

fn encode_current(current: &CurrentTasks) -> StreamsGroupCurrentMemberAssignmentValue {
    StreamsGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        // The known states have the codes of a consumer group plus one, and the unknown one is 127 in both.
        state: current.state.code().saturating_add(1),
        active_tasks: encode_held(&current.assigned, Role::Active),
        standby_tasks: encode_held(&current.assigned, Role::Standby),
        active_tasks_pending_revocation: encode_held(&current.revoking, Role::Active),
        standby_tasks_pending_revocation: encode_held(&current.revoking, Role::Standby),
        ..Default::default()
    }
}

fn decode_current(value: &StreamsGroupCurrentMemberAssignmentValue) -> CurrentTasks {
    let epoch = value.member_epoch;
    CurrentTasks {
        epoch,
        previous_epoch: value.previous_member_epoch,
        state: MemberState::from_code(value.state.saturating_sub(1)),
        assigned: decode_held(&value.active_tasks, &value.standby_tasks, epoch),
        revoking: decode_held(&value.active_tasks_pending_revocation, &value.standby_tasks_pending_revocation, epoch),
    }
}

fn encode_held(held: &BTreeMap<AssignedTask, i32>, role: Role) -> Vec<HeldTasks> {
    let mut epochs = held.iter().filter(|(task, _)| task.role == role).map(|(_, epoch)| *epoch);
    let list = group_by_subtopology(held.keys(), role).into_iter().map(|(subtopology_id, partitions)| HeldTasks {
        subtopology_id,
        assignment_epochs: Some(epochs.by_ref().take(partitions.len()).collect()),
        partitions,
        ..Default::default()
    });
    list.collect()
}

/// Maps each task to the epoch in which it was assigned. Where Kafka has stored none, that is `member_epoch`.
fn decode_held(active: &[HeldTasks], standby: &[HeldTasks], member_epoch: i32) -> BTreeMap<AssignedTask, i32> {
    let mut held = BTreeMap::new();
    for (role, list) in [(Role::Active, active), (Role::Standby, standby)] {
        for tasks in list {
            let id = tasks.subtopology_id.detached();
            let epochs = tasks.assignment_epochs.as_deref().unwrap_or_default();
            for (index, partition) in tasks.partitions.iter().enumerate() {
                let epoch = epochs.get(index).copied().unwrap_or(member_epoch);
                held.insert(AssignedTask::new(&id, *partition, role), epoch);
            }
        }
    }
    held
}
