//! Handles AlterPartition, with which a leader changes its ISR. A change is accepted only if the leader epoch and the
//! partition epoch in the request are still current.
//!
//! Per-partition errors, in the order in which they are checked:
//! - UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION: the topic or partition does not exist.
//! - NOT_CONTROLLER: the controller does not know the request's epoch yet.
//! - FENCED_LEADER_EPOCH: the leader has been replaced, and must not retry.
//! - INVALID_REQUEST: the sender is not the leader, or the proposed ISR is invalid.
//! - INVALID_UPDATE_VERSION: the partition epoch is stale. The leader retries once it has the new metadata.
//! - INELIGIBLE_REPLICA: a member is fenced, shutting down, offline or has a stale broker epoch (KIP-903), so the
//!   leader's view of its log may be outdated.
//! - NEW_LEADER_ELECTED: the change was applied, and leadership moved to another ISR member because the leader is
//!   shutting down, draining, impaired or out of disk space.

use std::collections::BTreeSet;

use super::draft::{Changes, Draft};
use super::elections::{ChangePlan, Election, Elector, update_hosted};
use super::{Rejection, RejectionCode, reassignments};
use crate::base::ids::{BrokerEpoch, LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, TopicId};
use crate::base::mutants::Mutant;
use crate::metadata::nodes::NodeState;
use crate::metadata::partitions::{LeaderRecovery, Partition, ReplicaSet};

/// The ISR changes that a leader proposes for some of its partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlterPartitions {
    pub leader: NodeId,
    pub epoch: BrokerEpoch,
    pub partitions: Vec<AlterPartition>,
}

/// The ISR that a leader proposes for one partition, with the epochs that the proposal is based on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlterPartition {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub isr: Vec<IsrMember>,
    pub recovery: LeaderRecovery,
    /// Whether every proposed member has flushed all committed records, and will flush new records before they commit.
    pub flushed: bool,
}

/// A proposed ISR member, with the broker epoch that it reported to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IsrMember {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
}

/// The result of one partition's ISR change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlteredPartition {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    pub outcome: Result<Partition, Rejection>,
}

pub(super) fn alter(draft: &mut Draft<'_>, request: &AlterPartitions) -> Result<Vec<AlteredPartition>, Rejection> {
    draft.node(request.leader, request.epoch)?;
    let mut results = Vec::with_capacity(request.partitions.len());
    for change in &request.partitions {
        let outcome = alter_one(draft, request.leader, change);
        results.push(AlteredPartition { topic: change.topic, partition: change.partition, outcome });
    }
    Ok(results)
}

fn alter_one(draft: &mut Draft<'_>, leader: NodeId, change: &AlterPartition) -> Result<Partition, Rejection> {
    let partition = find_partition(draft, change)?;
    let isr = validate(draft, leader, partition, change)?;
    let plan = plan_change(draft, partition, change, isr);
    // Bump the partition epoch even if the ISR is unchanged, to invalidate earlier attempts that got no response.
    let updated =
        reassignments::resolve(&Elector::new(draft, change.topic), change.partition, partition, partition, plan);
    let mut changes = Changes::default();
    changes.replace(change.topic, change.partition, partition, updated.clone());
    draft.record_changes(changes);
    match updated.state.leader {
        Some(elected) if elected != leader => {
            Err(RejectionCode::NewLeaderElected.because(format!("node {elected} is the new leader")))
        }
        _ => Ok(updated),
    }
}

fn find_partition<'d>(draft: &'d Draft<'_>, change: &AlterPartition) -> Result<&'d Partition, Rejection> {
    let Some(topic) = draft.image().topics().get(change.topic) else {
        return Err(RejectionCode::UnknownTopicId.because(format!("there is no topic with id {}", change.topic)));
    };
    let unknown = || format!("topic {name} has no partition {index}", name = topic.name, index = change.partition);
    topic.partition(change.partition).ok_or_else(|| RejectionCode::UnknownTopicOrPartition.because(unknown()))
}

/// Validates an ISR change and returns the proposed ISR.
fn validate(
    draft: &Draft<'_>,
    leader: NodeId,
    partition: &Partition,
    change: &AlterPartition,
) -> Result<ReplicaSet, Rejection> {
    let state = &partition.state;

    // An epoch from the future means that this controller is the outdated one. Any of the errors below could stop a
    // valid leader (KAFKA-14154).
    if change.leader_epoch > state.leader_epoch || change.partition_epoch > state.partition_epoch {
        return Err(RejectionCode::NotController.because("the controller does not know the request's epoch yet"));
    }

    // A replaced leader knows nothing about the records committed since. Its epoch is checked before its id, so that it
    // learns that it was fenced.
    if change.leader_epoch < state.leader_epoch {
        let reason = format!("the leader epoch is {}, not {}", state.leader_epoch, change.leader_epoch);
        return Err(RejectionCode::FencedLeaderEpoch.because(reason));
    }
    if state.leader != Some(leader) {
        return Err(RejectionCode::InvalidRequest.because(format!("node {leader} does not lead the partition")));
    }

    // The proposal replaces the whole ISR. If it were based on an older state, it could undo a change that the leader
    // has not seen, such as the removal of a fenced broker.
    if change.partition_epoch < state.partition_epoch {
        let reason = format!("the partition epoch is {}, not {}", state.partition_epoch, change.partition_epoch);
        return Err(RejectionCode::InvalidUpdateVersion.because(reason));
    }

    let not_replica =
        |node| RejectionCode::InvalidRequest.because(format!("node {node} is not a replica of the partition"));
    let isr = partition.set_of(change.isr.iter().map(|member| member.node)).map_err(not_replica)?;
    if !partition.only(leader).is_subset_of(isr) {
        return Err(RejectionCode::InvalidRequest.because("the proposed ISR does not contain the leader"));
    }
    if change.recovery == LeaderRecovery::Recovering && (state.recovery == LeaderRecovery::Recovered || isr.len() > 1) {
        return Err(RejectionCode::InvalidRequest.because("a recovering leader must be the only ISR member"));
    }

    // An ISR member can be elected without a look at its log. The leader's knowledge of that log is valid only for the
    // broker epoch in which it was acknowledged, because a restart can lose records (KIP-903).
    for member in &change.isr {
        check_member(draft, partition, *member)?;
    }
    Ok(isr)
}

/// Checks that a node may be in the proposed ISR. If it is shutting down or impaired, it may stay but not join.
fn check_member(draft: &Draft<'_>, partition: &Partition, member: IsrMember) -> Result<(), Rejection> {
    let IsrMember { node, epoch } = member;
    let is_new = !partition.only(node).is_subset_of(partition.state.isr);
    let reason = match draft.image().nodes().get(node) {
        None => format!("node {node} is not registered"),
        Some(known) if known.epoch != epoch && !Mutant::StaleBrokerEpoch.is_enabled() => {
            format!("node {node} is registered with epoch {}, not {epoch}", known.epoch)
        }
        Some(known) if known.is_fenced() => format!("node {node} is fenced"),
        Some(_) if partition.is_in(node, partition.state.offline) => format!("the replica on node {node} is offline"),
        Some(_) if is_new && partition.is_in(node, partition.state.impaired) => {
            format!("the replica on node {node} is damaged or on a stalled disk")
        }
        Some(known) if is_new && known.state == NodeState::ShuttingDown => format!("node {node} is shutting down"),
        Some(_) => return Ok(()),
    };
    Err(RejectionCode::IneligibleReplica.because(reason))
}

/// Plans an ISR change. Tries to replace a leader that is shutting down, being drained or out of disk space.
fn plan_change(draft: &Draft<'_>, partition: &Partition, change: &AlterPartition, isr: ReplicaSet) -> ChangePlan {
    // A replica in `flushed` counts as intact even after a power loss, so only the leader's confirmation adds one.
    // Without it, the current members keep their status, and a joining replica loses any that it had in the ELR.
    let known = partition.state.flushed;
    let flushed = if change.flushed { known.with(isr) } else { known.without(isr.without(partition.state.isr)) };
    let plan = ChangePlan { isr, recovery: change.recovery, flushed, ..ChangePlan::new(partition, Election::Keep) };

    // A leader that should have handed over may have had no successor so far. The new ISR may contain one.
    let Some(leader) = partition.state.leader.and_then(|leader| draft.image().nodes().get(leader)) else {
        return plan;
    };
    let has_active = partition.members(isr).any(|node| draft.image().nodes().is_active(node));
    match leader.state {
        NodeState::ShuttingDown if has_active => ChangePlan { isr: isr.without(partition.only(leader.id)), ..plan },
        _ if leader.draining || leader.is_full() => ChangePlan { election: Election::Move, ..plan },
        _ => plan,
    }
}

/// How well a node can serve one of its replicas.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ReplicaHealth {
    Online,
    /// The log is open, but its disk is stalled or it is damaged. See `PartitionState::impaired`.
    Impaired,
    /// The node cannot use the replica, or is about to replace its log. It cannot lead or be in the ISR.
    Offline,
}

impl ReplicaHealth {
    /// Returns the health that the metadata records for the replica on `node`.
    pub(crate) fn recorded(partition: &Partition, node: NodeId) -> Self {
        if partition.is_in(node, partition.state.offline) {
            Self::Offline
        } else if partition.is_in(node, partition.state.impaired) {
            Self::Impaired
        } else {
            Self::Online
        }
    }
}

/// A node's report that the health of some of its replicas has changed. All are online when the node registers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportHealth {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
    pub health: ReplicaHealth,
    pub replicas: Vec<(TopicId, PartitionIndex)>,
}

/// Records the health of the reported replicas. Ignores replicas that no longer exist.
pub(super) fn report_health(draft: &mut Draft<'_>, request: &ReportHealth) -> Result<(), Rejection> {
    let node = draft.node(request.node, request.epoch)?.id;
    let reported: BTreeSet<_> = request.replicas.iter().collect();
    let mut recovered_in_moves = Vec::new();
    for (topic, index, partition) in draft.image().topics().hosted_by(node) {
        let is_moving = partition.is_reassigning() && partition.state.leader.is_some();
        let recovers = request.health == ReplicaHealth::Online && partition.is_in(node, partition.state.impaired);
        if is_moving && recovers && reported.contains(&(topic.id, index)) {
            recovered_in_moves.push((topic.id, index));
        }
    }

    update_hosted(draft, node, |topic, index, partition| {
        let before = ReplicaHealth::recorded(partition, node);
        if before == request.health || !reported.contains(&(topic, index)) {
            return None;
        }
        let replica = partition.only(node);
        let mut plan = ChangePlan::new(partition, Election::Keep).with_online(replica);
        match request.health {
            ReplicaHealth::Online => {}
            ReplicaHealth::Impaired => plan.impaired = plan.impaired.with(replica),
            ReplicaHealth::Offline => {
                plan.offline = plan.offline.with(replica);
                plan.isr = plan.isr.without(replica);
            }
        }
        // The replica may have a new log. A new epoch makes the leader forget how far the old one had been replicated.
        plan.bumps_leader_epoch = before == ReplicaHealth::Offline && partition.state.leader.is_some();
        Some(plan)
    });
    reassignments::complete_ready(draft, &recovered_in_moves);
    Ok(())
}
