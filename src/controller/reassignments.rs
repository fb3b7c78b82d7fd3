//! Reassignments: partitions get other replicas while they are used (AlterPartitionReassignments).
//!
//! ```text
//!   1,2,3            2,3,4 is asked for
//!   2,3,4,1  +4 -1   4 copies what there is, and joins the ISR; 1 serves as before
//!   2,3,4            the change of the ISR that brings the last one in lets 1 go
//! ```
//!
//! So there are never fewer replicas than before, and a partition is moved by nothing but its own ISR: there is no
//! plan that could be lost. Asking for something else replaces what was asked for; asking for nothing calls it off.
//!
//! Who leaves deletes its log, and may be asked to come back before it has read that it was to leave. So the leader
//! epoch is another one without it: what it says of its old log belongs to an earlier one, and counts for nothing.
//!
//! It is complete when every replica that was to come is in the ISR, and that does not fall below min ISR without those
//! that leave. If there are to be fewer than before, all that are to stay must be in it: those that leave may be the
//! only ones to have everything.

use super::draft::{Changes, Draft};
use super::elections::{Election, Judge, Plan};
use super::placement;
use super::{PartitionOutcome, Refusal, Refused};
use crate::base::ids::{NodeId, PartitionIndex};
use crate::base::mutants::Mutant;
use crate::metadata::partitions::{Partition, PartitionState};

/// Other replicas for some partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlterReassignments {
    pub partitions: Vec<Reassignment>,
    /// Refuse what would change how many replicas a partition has.
    pub keeps_replication_factor: bool,
}

/// What becomes of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reassignment {
    pub topic: String,
    pub partition: PartitionIndex,
    /// The replicas that it is to have, the preferred leader first; none: the reassignment under way is called off.
    pub replicas: Option<Vec<NodeId>>,
}

pub(super) fn alter(draft: &mut Draft<'_>, request: &AlterReassignments) -> Vec<PartitionOutcome> {
    let mut results = Vec::with_capacity(request.partitions.len());
    for wish in &request.partitions {
        let outcome = reassign(draft, wish, request.keeps_replication_factor);
        results.push(PartitionOutcome { topic: wish.topic.clone(), partition: wish.partition, outcome });
    }
    results
}

fn reassign(draft: &mut Draft<'_>, wish: &Reassignment, keeps_replication_factor: bool) -> Result<(), Refused> {
    let (topic, partition) = draft.partition_named(&wish.topic, wish.partition)?;
    // The only copy of the records may be on any of the replicas, including one that is being added.
    if partition.awaits_recovery() {
        let why =
            "the partition is waiting for its first leader after a recovery of the metadata: see docs/recovery.md";
        return Err(Refusal::InvalidReplicaAssignment.because(why));
    }
    let settled: Vec<NodeId> = partition.settled().collect();
    let target = match &wish.replicas {
        Some(replicas) => {
            placement::check_replicas(draft.image(), replicas, replicas.len())?;
            replicas.clone()
        }
        None if partition.is_reassigned() => settled.clone(),
        None => return Err(Refusal::NoReassignmentInProgress.because("No partition reassignment is in progress.")),
    };
    if keeps_replication_factor && target.len() != settled.len() {
        let (from, to) = (settled.len(), target.len());
        let why = format!("The replication factor is changed from {from} to {to}");
        return Err(Refusal::InvalidReplicationFactor.because(why));
    }
    let before = partition.clone();
    let begun = begin(&before, &settled, &target)?;
    check_safety(&before, &begun, draft.image().configs().min_insync_replicas(topic))?;
    let now = settle(&Judge::of(draft, topic), wish.partition, &before, &begun, Plan::same(&begun, Election::Keep));
    let mut changes = Changes::default();
    changes.replace(topic, wish.partition, &before, now);
    draft.record_changes(changes);
    Ok(())
}

/// The partition with the replicas that are to come and those that are to go.
fn begin(partition: &Partition, settled: &[NodeId], target: &[NodeId]) -> Result<Partition, Refused> {
    let leaving = || settled.iter().copied().filter(|node| !target.contains(node));
    let replicas: Vec<NodeId> = target.iter().copied().chain(leaving()).collect();
    placement::check_width(replicas.len())?;
    let mut begun = partition.rearranged(&replicas);
    let set = |nodes: &mut dyn Iterator<Item = NodeId>| begun.set_of(nodes).expect("they are in the list");
    let adding = set(&mut target.iter().copied().filter(|node| !settled.contains(node)));
    let removing = set(&mut leaving());
    (begun.state.adding, begun.state.removing) = (adding, removing);
    if Mutant::NewReplicaInSync.lives() && begun.state.leader.is_some() {
        begun.state.isr = begun.state.isr.with(adding.without(begun.state.elr).without(begun.state.offline));
    }
    Ok(begun)
}

/// Replicas that were being added and are not wanted leave at once: not if too few others have what is committed.
fn check_safety(before: &Partition, begun: &Partition, min_insync_replicas: usize) -> Result<(), Refused> {
    let needed = before.state.isr.len().min(begun.effective_min_isr(min_insync_replicas));
    let in_sync = begun.state.isr.len();
    // Without a leader, those that are waited for may be the only ones to have everything.
    let mut awaited = before.elr().filter(|_| before.state.isr.is_empty()).chain(before.state.last_known_leader);
    if let Some(node) = awaited.find(|node| before.place(*node).is_some() && begun.place(*node).is_none()) {
        return Err(Refusal::InvalidReplicaAssignment.because(format!(
            "The replica on node {node} would leave, and may be the only one with every record: wait until it is back"
        )));
    }
    if in_sync >= needed {
        return Ok(());
    }
    Err(Refusal::InvalidReplicaAssignment.because(format!(
        "Replicas that were being added would leave, and of the others {in_sync} have every record, where {needed} are \
         needed: wait until more are in sync"
    )))
}

/// Settles a partition; if that brings the last replica that was to come into the ISR, those that were to go are gone.
/// There is always a new partition epoch, see [`Judge::settle_anew`].
pub(super) fn settle(
    judge: &Judge<'_>,
    index: PartitionIndex,
    before: &Partition,
    begun: &Partition,
    plan: Plan,
) -> Partition {
    let settled = |plan: &Plan| Partition { state: judge.settle_anew(index, begun, plan), ..begun.clone() };
    let mut now = if is_complete(begun, &plan, judge.min_insync_replicas) {
        let removing = begun.state.removing;
        settled(&Plan { isr: plan.isr.without(removing), lost: plan.lost.with(removing), ..plan }).reassigned()
    } else {
        settled(&plan)
    };
    if now.lacks_replica_of(before) && now.state.leader_epoch == before.state.leader_epoch {
        now.state.leader_epoch = before.state.leader_epoch.next();
    }
    now
}

fn is_complete(partition: &Partition, plan: &Plan, min_insync_replicas: usize) -> bool {
    let PartitionState { adding, removing, .. } = partition.state;
    let staying = partition.all().without(removing);
    let needed = if removing.len() > adding.len() { staying } else { adding };
    let enough = min_insync_replicas.min(staying.len()).min(plan.isr.len()).max(1);
    let in_sync = if Mutant::LeavingReplicaCounted.lives() { plan.isr } else { plan.isr.and(staying) };
    partition.is_reassigned() && needed.is_subset_of(plan.isr) && in_sync.len() >= enough
}

/// Whether the reassignment under way could be called off now.
pub(super) fn can_cancel(partition: &Partition, min_insync_replicas: usize) -> bool {
    let settled: Vec<NodeId> = partition.settled().collect();
    begin(partition, &settled, &settled).and_then(|it| check_safety(partition, &it, min_insync_replicas)).is_ok()
}
