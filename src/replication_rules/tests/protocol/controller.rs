//! A mock controller that handles registration, fencing, elections from the ISR and ELR, and ISR changes.

use crate::base::ids::*;
use crate::replication_rules::Durability;
use crate::replication_rules::isr::{BrokerStatus, IsrPolicy, IsrProposal, ProposalOutcome, ReplicaInfo};
use crate::replication_rules::leader::LeaderAssignment;

/// The value of `min.insync.replicas` at the start of a test run.
const MIN_ISR: usize = 2;

/// One version of the metadata. Brokers apply versions in order, with a delay.
#[derive(Clone, Debug)]
pub(super) struct Metadata {
    pub(super) leader: Option<NodeId>,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) partition_epoch: PartitionEpoch,
    pub(super) isr: Vec<NodeId>,
    /// Eligible leader replicas (KIP-966): former ISR members that still have every committed record.
    pub(super) elr: Vec<NodeId>,
    pub(super) statuses: Vec<BrokerStatus>,
    pub(super) min_isr: usize,
    pub(super) durability: Durability,
    /// The replicas that have flushed every committed record, as reported by the leader in `fsync` mode.
    pub(super) flushed: Vec<NodeId>,
}

impl Metadata {
    pub(super) fn assignment(&self) -> LeaderAssignment {
        let replicas = self.statuses.iter().enumerate().map(|(id, status)| ReplicaInfo {
            id: NodeId(id as i32),
            in_isr: self.isr.contains(&NodeId(id as i32)),
            adding: false,
            status: *status,
        });
        LeaderAssignment {
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            unclean_epoch: None,
            replicas: replicas.collect(),
            awaits_flush: self.durability == Durability::Fsync && !self.isr.iter().all(|id| self.flushed.contains(id)),
        }
    }

    pub(super) fn policy(&self) -> IsrPolicy {
        IsrPolicy { min_insync_replicas: Some(self.min_isr), durability: self.durability, replica_lag_time_max_ms: 400 }
    }

    fn status(&self, id: NodeId) -> &BrokerStatus {
        &self.statuses[id.0 as usize]
    }
}

pub(super) struct Controller {
    pub(super) history: Vec<Metadata>,
    registrations: i64,
}

impl Controller {
    pub(super) fn new(brokers: usize, durability: Durability) -> Self {
        let ids: Vec<_> = (0..brokers).map(|id| NodeId(id as i32)).collect();
        let epochs = ids.iter().map(|id| BrokerEpoch(i64::from(id.0)));
        let statuses = epochs.map(|broker_epoch| BrokerStatus { broker_epoch, active: true, disk_full: false });
        let first = Metadata {
            leader: Some(NodeId(0)),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            statuses: statuses.collect(),
            flushed: if durability == Durability::Fsync { ids.clone() } else { Vec::new() },
            isr: ids,
            elr: Vec::new(),
            min_isr: MIN_ISR,
            durability,
        };
        Self { history: vec![first], registrations: brokers as i64 }
    }

    pub(super) fn latest(&self) -> &Metadata {
        self.history.last().unwrap()
    }

    /// Handles AlterPartition. Even an unchanged ISR bumps the partition epoch, to invalidate earlier attempts.
    pub(super) fn alter_partition(&mut self, from: NodeId, proposal: &IsrProposal) -> ProposalOutcome {
        let mut next = self.latest().clone();
        let epochs = (proposal.leader_epoch, proposal.partition_epoch);
        if next.leader != Some(from) || (next.leader_epoch, next.partition_epoch) != epochs {
            return ProposalOutcome::Outdated;
        }
        let is_eligible =
            |(id, epoch): &(NodeId, BrokerEpoch)| next.status(*id).active && next.status(*id).broker_epoch == *epoch;
        if !proposal.isr.iter().all(is_eligible) {
            return ProposalOutcome::Rejected;
        }
        let isr: Vec<_> = proposal.isr.iter().map(|(id, _)| *id).collect();
        let joining = |id: &NodeId| isr.contains(id) && !next.isr.contains(id);
        next.flushed.retain(|id| !joining(id));
        if proposal.flushed {
            next.flushed.extend(&isr);
        }
        set_isr(&mut next, isr.clone(), None);
        next.partition_epoch = next.partition_epoch.next();
        let partition_epoch = next.partition_epoch;
        self.history.push(next);
        ProposalOutcome::Accepted { partition_epoch, isr }
    }

    pub(super) fn fence(&mut self, id: NodeId) {
        let mut next = self.latest().clone();
        next.statuses[id.0 as usize].active = false;
        remove_from_isr(&mut next, id, None);
        self.history.push(next);
    }

    pub(super) fn unfence(&mut self, id: NodeId) {
        let mut next = self.latest().clone();
        next.statuses[id.0 as usize].active = true;
        elect_if_leaderless(&mut next);
        self.history.push(next);
    }

    /// Registers a new broker process and fences the old one. A broker that may have lost data also leaves the ELR.
    pub(super) fn register(&mut self, id: NodeId, lost_tail: bool) -> BrokerEpoch {
        let mut next = self.latest().clone();
        self.registrations += 1;
        let broker_epoch = BrokerEpoch(self.registrations);
        next.statuses[id.0 as usize] = BrokerStatus { broker_epoch, active: false, disk_full: false };
        remove_from_isr(&mut next, id, lost_tail.then_some(id));
        self.history.push(next);
        self.unfence(id);
        broker_epoch
    }

    /// Changes the topic's settings, as an operator would.
    pub(super) fn configure(&mut self, min_isr: usize, durability: Durability) {
        let mut next = self.latest().clone();
        let (isr, before) = (next.isr.clone(), (next.elr.clone(), next.flushed.clone()));
        let enables_fsync = durability == Durability::Fsync && next.durability != durability;
        (next.min_isr, next.durability) = (min_isr, durability);
        set_isr(&mut next, isr, None);
        if enables_fsync || before != (next.elr.clone(), next.flushed.clone()) {
            next.partition_epoch = next.partition_epoch.next();
        }
        self.history.push(next);
    }

    /// Moves leadership to an in-sync replica, as a drain or a preferred election does.
    pub(super) fn move_leader(&mut self, to: NodeId) {
        let mut next = self.latest().clone();
        if next.isr.contains(&to) && next.status(to).active && next.leader != Some(to) {
            set_leader(&mut next, Some(to));
            self.history.push(next);
        }
    }
}

fn remove_from_isr(next: &mut Metadata, id: NodeId, unclean: Option<NodeId>) {
    let before = (next.isr.clone(), next.elr.clone());
    let isr = next.isr.iter().copied().filter(|member| *member != id).collect();
    set_isr(next, isr, unclean);
    if next.leader == Some(id) {
        set_leader(next, None);
        elect_if_leaderless(next);
    } else if before != (next.isr.clone(), next.elr.clone()) {
        next.partition_epoch = next.partition_epoch.next();
    }
}

fn set_isr(next: &mut Metadata, isr: Vec<NodeId>, unclean: Option<NodeId>) {
    let up_to_date = next.elr.iter().chain(&next.isr).copied();
    next.elr = up_to_date.filter(|id| !isr.contains(id) && Some(*id) != unclean).collect();
    next.isr = isr;
    prune_elr_and_flushed(next);
}

/// Clears the ELR once the ISR is large enough. Only ELR members, and ISR members with `fsync`, stay marked as flushed.
fn prune_elr_and_flushed(next: &mut Metadata) {
    if next.isr.len() >= next.min_isr {
        next.elr.clear();
    }
    let flushes = next.durability == Durability::Fsync;
    next.flushed.retain(|id| flushes && next.isr.contains(id) || next.elr.contains(id));
}

fn elect_if_leaderless(next: &mut Metadata) {
    if next.leader.is_some() {
        return;
    }
    let active = |id: &&NodeId| next.status(**id).active;
    if let Some(id) = next.isr.iter().find(active).copied() {
        set_leader(next, Some(id));
    } else if let Some(id) = next.elr.iter().find(active).copied().filter(|_| next.isr.is_empty()) {
        next.isr.push(id);
        next.elr.retain(|eligible| *eligible != id);
        prune_elr_and_flushed(next);
        set_leader(next, Some(id));
    }
}

fn set_leader(next: &mut Metadata, leader: Option<NodeId>) {
    next.leader = leader;
    next.leader_epoch = next.leader_epoch.next();
    next.partition_epoch = next.partition_epoch.next();
}
