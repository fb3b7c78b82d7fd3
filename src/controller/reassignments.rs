//! Handles AlterPartitionReassignments, which moves a partition to other brokers while it stays online.
//!
//! ```text
//!   1,2,3            the client requests replicas 2,3,4
//!   2,3,4,1  +4 -1   4 copies the log and joins the ISR, while 1 keeps serving
//!   2,3,4            the ISR change that adds the last new replica also removes 1
//! ```
//!
//! New replicas are added before old ones are removed. ISR changes alone drive the reassignment, so there is no
//! separate plan that could be lost. A new request replaces the one in progress, and a request without replicas cancels
//! it.
//!
//! Removing a replica bumps the leader epoch. A removed replica deletes its log, but may be added back before it learns
//! of the removal. The new epoch ensures that its reports about the old log are ignored.
//!
//! A reassignment completes when all added replicas are in the ISR, and removing the old ones does not take the ISR
//! below min ISR. If the replication factor shrinks, all remaining replicas must be in the ISR, because the removed
//! ones may otherwise hold the only complete copies. In either case, nothing is removed until one of the remaining ISR
//! members is not impaired.

use super::draft::{Changes, Draft};
use super::elections::{ChangePlan, Election, Elector};
use super::{PartitionOutcome, Rejection, RejectionCode, placement};
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::base::mutants::Mutant;
use crate::metadata::partitions::{Partition, PartitionState, effective_min_isr};
use std::num::NonZeroU64;

/// A request to start, replace or cancel partition reassignments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlterReassignments {
    pub partitions: Vec<Reassignment>,
    /// Whether to reject reassignments that would change the replication factor.
    pub keeps_replication_factor: bool,
    /// The limit on each broker's bulk copies while these reassignments run, in bytes per second. Without one, a
    /// reassignment that replaces another keeps that one's limit.
    pub throttle: Option<NonZeroU64>,
}

/// The requested replicas for one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reassignment {
    pub topic: String,
    pub partition: PartitionIndex,
    /// The target replicas, with the preferred leader first. `None` cancels the reassignment in progress.
    pub replicas: Option<Vec<NodeId>>,
}

pub(super) fn alter(draft: &mut Draft<'_>, request: &AlterReassignments) -> Vec<PartitionOutcome> {
    let mut results = Vec::with_capacity(request.partitions.len());
    for change in &request.partitions {
        let outcome = reassign(draft, change, request);
        results.push(PartitionOutcome { topic: change.topic.clone(), partition: change.partition, outcome });
    }
    results
}

fn reassign(draft: &mut Draft<'_>, change: &Reassignment, request: &AlterReassignments) -> Result<(), Rejection> {
    let (topic, partition) = draft.find_partition(&change.topic, change.partition)?;
    // After a metadata recovery, any replica may hold the only copy of the records, even one that is being added.
    if partition.state.awaits_recovery {
        let reason = "the partition is waiting for its first leader after a metadata recovery: see docs/recovery.md";
        return Err(RejectionCode::InvalidReplicaAssignment.because(reason));
    }
    let original: Vec<NodeId> = partition.original_replicas().collect();
    let target = match &change.replicas {
        Some(replicas) => {
            placement::check_replicas(draft.image(), replicas, replicas.len())?;
            let added = replicas.iter().copied().filter(|node| partition.position(*node).is_none());
            placement::check_admitted(draft.image(), added)?;
            replicas.clone()
        }
        None if partition.is_reassigning() => original.clone(),
        None => {
            return Err(RejectionCode::NoReassignmentInProgress.because("No partition reassignment is in progress."));
        }
    };
    if request.keeps_replication_factor && target.len() != original.len() {
        let from = original.len();
        let to = target.len();
        let reason = format!("The replication factor is changed from {from} to {to}");
        return Err(RejectionCode::InvalidReplicationFactor.because(reason));
    }
    let before = partition.clone();
    let mut merged = merge_replicas(&before, &original, &target)?;
    let throttle = request.throttle.or(before.state.throttle);
    merged.state.throttle = throttle.filter(|_| merged.is_reassigning());
    check_safety(&before, &merged, draft.image().configs().min_insync_replicas(topic))?;
    let plan = ChangePlan::new(&merged, Election::Keep);
    let after = resolve(&Elector::new(draft, topic), change.partition, &before, &merged, plan);
    check_healthy_replica_remains(&before, &after)?;
    let mut changes = Changes::default();
    changes.replace(topic, change.partition, &before, after);
    draft.record_changes(changes);
    Ok(())
}

/// Returns the partition with both its old and target replicas, marking which are being added or removed.
fn merge_replicas(partition: &Partition, original: &[NodeId], target: &[NodeId]) -> Result<Partition, Rejection> {
    let leaving = || original.iter().copied().filter(|node| !target.contains(node));
    let replicas: Vec<NodeId> = target.iter().copied().chain(leaving()).collect();
    placement::check_factor(replicas.len())?;
    let mut merged = partition.with_replicas(&replicas);
    let set = |nodes: &mut dyn Iterator<Item = NodeId>| {
        merged.set_of(nodes).expect("the merged replica list should include all old and target replicas")
    };
    let adding = set(&mut target.iter().copied().filter(|node| !original.contains(node)));
    let removing = set(&mut leaving());
    (merged.state.adding, merged.state.removing) = (adding, removing);
    if Mutant::NewReplicaInSync.is_enabled() && merged.state.leader.is_some() {
        merged.state.isr = merged.state.isr.with(adding.without(merged.state.elr).without(merged.state.offline));
    }
    Ok(merged)
}

/// Checks that enough replicas with all committed records remain after the change. Replacing or cancelling a
/// reassignment can violate this, because it immediately drops the newly added replicas that are no longer wanted.
fn check_safety(before: &Partition, merged: &Partition, min_insync_replicas: Option<usize>) -> Result<(), Rejection> {
    let needed = before.state.isr.len().min(merged.effective_min_isr(min_insync_replicas));
    let in_sync = merged.state.isr.len();
    // In a leaderless partition, an ELR member or the last known leader may have the only complete log.
    let mut awaited = before.elr().filter(|_| before.state.isr.is_empty()).chain(before.state.last_known_leader);
    if let Some(node) = awaited.find(|node| before.position(*node).is_some() && merged.position(*node).is_none()) {
        return Err(RejectionCode::InvalidReplicaAssignment.because(format!(
            "Cannot remove the replica on node {node}, which may have the only complete log: wait until the node \
             is back"
        )));
    }
    if in_sync >= needed {
        return Ok(());
    }
    Err(RejectionCode::InvalidReplicaAssignment.because(format!(
        "Removing the replicas that were being added would leave {in_sync} in sync, but {needed} are required: wait \
         until more replicas are in sync"
    )))
}

/// Checks that a change which removes an ISR or ELR member keeps a healthy replica. An impaired replica can stay in the
/// ISR although its log is damaged, so the size of the ISR does not prove that the records survive.
fn check_healthy_replica_remains(before: &Partition, after: &Partition) -> Result<(), Rejection> {
    let has_healthy_replica = !after.state.isr.without(after.state.impaired).is_empty();
    match before.isr().chain(before.elr()).find(|node| after.position(*node).is_none()) {
        Some(node) if !has_healthy_replica => Err(RejectionCode::InvalidReplicaAssignment.because(format!(
            "Cannot remove the replica on node {node}, because the remaining ones are unavailable, damaged or on a \
             stalled disk"
        ))),
        _ => Ok(()),
    }
}

/// Applies the ISR and leader change in `plan`, and completes the partition's reassignment if enough target replicas
/// are now in sync. Always bumps the partition epoch (see [`Elector::resolve_and_bump`]).
pub(super) fn resolve(
    elector: &Elector<'_>,
    index: PartitionIndex,
    before: &Partition,
    merged: &Partition,
    plan: ChangePlan,
) -> Partition {
    let apply =
        |plan: &ChangePlan| Partition { state: elector.resolve_and_bump(index, merged, plan), ..merged.clone() };
    let mut after = if is_complete(merged, &plan, elector.min_insync_replicas) {
        let removing = merged.state.removing;
        apply(&ChangePlan { isr: plan.isr.without(removing), ..plan }).after_reassignment()
    } else {
        apply(&plan)
    };
    if after.lacks_replica_of(before) && after.state.leader_epoch == before.state.leader_epoch {
        after.state.leader_epoch = before.state.leader_epoch.next();
    }
    after
}

fn is_complete(partition: &Partition, plan: &ChangePlan, min_insync_replicas: Option<usize>) -> bool {
    let PartitionState { adding, removing, .. } = partition.state;
    let staying = partition.all().without(removing);
    let needed = if removing.len() > adding.len() { staying } else { adding };
    let min_isr = effective_min_isr(min_insync_replicas, staying.len()).min(plan.isr.len()).max(1);
    let in_sync = if Mutant::LeavingReplicaCounted.is_enabled() { plan.isr } else { plan.isr.and(staying) };
    let keeps_healthy_replica = removing.is_empty() || !in_sync.without(plan.impaired).is_empty();
    partition.is_reassigning() && needed.is_subset_of(plan.isr) && in_sync.len() >= min_isr && keeps_healthy_replica
}

/// Completes the reassignments of these partitions, if they are ready. Call this when an impaired replica has
/// recovered, because it may never have left the ISR, and so no ISR change follows.
pub(super) fn complete_ready(draft: &mut Draft<'_>, partitions: &[(TopicId, PartitionIndex)]) {
    let mut changes = Changes::default();
    for &(topic, index) in partitions {
        let Some(partition) = draft.image().topics().get(topic).and_then(|it| it.partition(index)) else { continue };
        let elector = Elector::new(draft, topic);
        let plan = ChangePlan::new(partition, Election::Keep);
        if is_complete(partition, &plan, elector.min_insync_replicas) {
            changes.replace(topic, index, partition, resolve(&elector, index, partition, partition, plan));
        }
    }
    draft.record_changes(changes);
}

/// Returns whether the reassignment in progress can be cancelled safely.
pub(super) fn can_cancel(partition: &Partition, min_insync_replicas: Option<usize>) -> bool {
    let original: Vec<NodeId> = partition.original_replicas().collect();
    let Ok(after) = merge_replicas(partition, &original, &original) else { return false };
    check_safety(partition, &after, min_insync_replicas).is_ok()
        && check_healthy_replica_remains(partition, &after).is_ok()
}
