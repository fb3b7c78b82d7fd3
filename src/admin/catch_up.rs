//! Decides whether a node has caught up since it started, for `/readyz?caught-up`.
//!
//! A node serves clients before it has copied what it missed. A rolling restart must wait longer than that, until the
//! cluster tolerates the stop of the next node.
//!
//! The result is latched. A node that falls behind later still serves clients, and must not lose their traffic.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::handle::NodeHandle;
use crate::base::ids::{IncarnationId, NodeId};
use crate::base::mutants::Mutant;
use crate::metadata::Image;
use crate::metadata::partitions::Partition;
use crate::quorum::Member;

/// The state that a node must still regain before it has caught up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Backlog {
    Registration,
    Vote,
    Replicas,
}

impl Backlog {
    /// Returns the name of the unmet condition, as shown by the probe.
    pub fn name(self) -> &'static str {
        match self {
            Self::Registration => "registration applied",
            Self::Vote => "votes in the quorum",
            Self::Replicas => "replicas in sync",
        }
    }

    /// Returns the clause that reports the condition as unmet.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Registration => "its metadata does not show it as active since it started",
            Self::Vote => "it has not regained its vote in the quorum",
            Self::Replicas => "some of its replicas have not caught up since it started",
        }
    }
}

/// Remembers that the node has caught up once. Clones share that state.
#[derive(Clone, Default)]
pub(super) struct Latch(Arc<AtomicBool>);

impl Latch {
    /// Returns the result of `backlog`, until that has been `None` once. From then on, `backlog` is not run.
    pub async fn check(&self, backlog: impl Future<Output = Option<Backlog>>) -> Option<Backlog> {
        if self.0.load(Ordering::Relaxed) || Mutant::CatchUpSkipped.is_enabled() {
            return None;
        }
        let backlog = backlog.await;
        self.0.fetch_or(backlog.is_none(), Ordering::Relaxed);
        backlog
    }
}

/// Returns what this node must still regain, or `None` if it is caught up at present.
pub(super) async fn find_own_backlog(node: &NodeHandle) -> Option<Backlog> {
    let Ok(joined) = node.state() else { return Some(Backlog::Registration) };
    let id = joined.services.node;
    let controller = joined.services.controller.get().ok();

    // During a joint change, the quorum needs a majority of the old set too, in which a lost disk cannot vote.
    if let Some(controller) = controller {
        let sets = controller.voter_sets().map(|voters| voters.sets).unwrap_or_default();
        if sets.iter().flatten().any(|voter| voter.node() == id && *voter != controller.id()) {
            return Some(Backlog::Vote);
        }
    }
    // A node without a broker has neither a registration nor replicas.
    let broker = joined.services.broker.as_ref()?;

    // Neither list is enough. A controller that is copying the log knows only old voters, and the others can report a
    // change of voters before this node has the entry that lets it win an election.
    let mut voters = controller.map(|controller| controller.voters()).unwrap_or_default();
    voters.extend(broker.controllers().iter().filter_map(Member::from_message));
    let incarnation = broker.incarnation();
    let image = broker.image();
    joined.worker.call(move || find_backlog(&image, id, incarnation, &voters)).await
}

/// Returns what the process `incarnation` of a broker must still regain, or `None` if it is caught up.
fn find_backlog(image: &Image, id: NodeId, incarnation: IncarnationId, voters: &[Member]) -> Option<Backlog> {
    // Older metadata shows the ISRs of the previous process, or lacks partitions. The registration removes the node
    // from all ISRs, so each later membership is one that this process has earned.
    let registered = image.nodes().get(id).filter(|node| node.registration.incarnation == incarnation);
    let Some(node) = registered.filter(|node| node.is_active()) else { return Some(Backlog::Registration) };

    // A lost disk remains a voter until this node or a standby replaces it. A standby has no vote to wait for.
    let is_lost_disk = |voter: &Member| voter.node == id && !node.registration.directories.contains(&voter.directory);
    if node.registration.roles.controller && (voters.is_empty() || voters.iter().any(is_lost_disk)) {
        return Some(Backlog::Vote);
    }
    image.topics().hosted_by(id).any(|(_, _, partition)| is_behind(partition, id)).then_some(Backlog::Replicas)
}

/// Returns whether the partition tolerates fewer failures than it should, until the replica on `node` has caught up.
fn is_behind(partition: &Partition, node: NodeId) -> bool {
    // Without a leader, there is nothing to copy from. A replica that is being added is a spare, and may be throttled.
    let state = &partition.state;
    state.leader.is_some() && !partition.is_in(node, state.isr.with(state.adding))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;
    use crate::admin::tests::{ORDERS, apply_records, healthy_image};
    use crate::base::ids::{BrokerEpoch, DirectoryId, LeaderEpoch, PartitionEpoch, PartitionIndex, Uuid};
    use crate::metadata::MetadataRecord;
    use crate::metadata::nodes::Registration;
    use crate::metadata::partitions::{PartitionState, ReplicaSet};
    use crate::metadata::record::PartitionChange;

    fn voter(node: i32, disk: u8) -> Member {
        Member { node: NodeId(node), directory: DirectoryId(Uuid([disk; 16])), address: String::new() }
    }

    /// Returns the backlog of node 1, which has the controller role.
    fn check(image: &Image, voters: &[Member]) -> Option<Backlog> {
        find_backlog(image, NodeId(1), Registration::example(1).incarnation, voters)
    }

    #[test]
    fn metadata_from_before_the_registration_does_not_count() {
        let voters = [voter(1, 1)];
        assert_eq!(check(&healthy_image(), &voters), None);
        assert_eq!(check(&Image::default(), &voters), Some(Backlog::Registration));
        let restarted = IncarnationId(Uuid([200; 16]));
        assert_eq!(find_backlog(&healthy_image(), NodeId(1), restarted, &voters), Some(Backlog::Registration));
        let fenced = MetadataRecord::NodeFenced { node: NodeId(1), epoch: BrokerEpoch(10) };
        assert_eq!(check(&apply_records(healthy_image(), vec![fenced]), &voters), Some(Backlog::Registration));
    }

    #[test]
    fn a_controller_waits_only_while_its_lost_disk_is_a_voter() {
        let image = healthy_image();
        assert_eq!(check(&image, &[]), Some(Backlog::Vote), "the voters are not known yet");
        assert_eq!(check(&image, &[voter(1, 9), voter(2, 2)]), Some(Backlog::Vote));
        assert_eq!(check(&image, &[voter(1, 9), voter(1, 1)]), Some(Backlog::Vote), "the change is not complete");
        assert_eq!(check(&image, &[voter(2, 2), voter(3, 3)]), None, "a standby has no vote to regain");
    }

    #[test]
    fn a_removed_node_waits_only_for_the_replicas_that_it_still_has() {
        let voters = [voter(2, 2)];
        let removed = MetadataRecord::NodeReadmission { node: NodeId(1), is_awaited: true };
        let image = apply_records(healthy_image(), vec![removed]);
        assert_eq!(check(&image, &voters), None);

        let state = PartitionState {
            isr: ReplicaSet(0b110),
            leader: Some(NodeId(2)),
            leader_epoch: LeaderEpoch(1),
            partition_epoch: PartitionEpoch(1),
            ..Default::default()
        };
        let changes = vec![PartitionChange { partition: PartitionIndex(0), state }];
        let behind = apply_records(image, vec![MetadataRecord::PartitionsChanged { topic: ORDERS, changes }]);
        assert_eq!(check(&behind, &voters), Some(Backlog::Replicas));
    }

    #[test]
    fn new_replicas_and_partitions_without_a_leader_are_not_awaited() {
        let is_awaited = |state: PartitionState| {
            let partition = Partition { replicas: [NodeId(1), NodeId(2)].into(), state };
            is_behind(&partition, NodeId(1))
        };
        let behind = PartitionState { isr: ReplicaSet::at(1), leader: Some(NodeId(2)), ..Default::default() };
        assert!(is_awaited(behind));
        assert!(is_awaited(PartitionState { removing: ReplicaSet::at(0), ..behind }));
        assert!(!is_awaited(PartitionState { isr: ReplicaSet::first(2), ..behind }));
        assert!(!is_awaited(PartitionState { adding: ReplicaSet::at(0), ..behind }));
        assert!(!is_awaited(PartitionState::default()));
    }

    #[tokio::test]
    async fn a_node_that_has_caught_up_once_stays_caught_up() {
        let latch = Latch::default();
        let behind = Some(Backlog::Replicas);
        for (backlog, expected) in [(behind, behind), (behind, behind), (None, None), (behind, None)] {
            assert_eq!(latch.check(ready(backlog)).await, expected);
        }
    }
}
