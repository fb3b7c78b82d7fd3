//! Reads and changes the Raft membership: the voters, the learners and their replication progress.
//!
//! The Raft membership is the source of truth for which nodes are controllers. The lists that nodes store on disk and
//! that brokers receive are copies of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, Instant as _};
use tokio::time::Instant;

use super::voter_policy::MemberStatus;
use crate::base::ids::MetadataIndex;
use crate::controller::ControllerLevel;
use crate::metadata::record::FeatureLevel;
use crate::peer_transport::Peer;
use crate::quorum::raft::handle::{ProposeError, Quorum};
use crate::quorum::raft::types::{Member, RaftId};

/// Leadership is not transferred to a voter that has not responded to the leader for this long.
const MAX_TRANSFER_TARGET_SILENCE: Duration = Duration::from_millis(500);

/// A learner may become a voter if it lags by at most this many Raft entries, which it can copy quickly.
const MAX_LEARNER_LAG: u64 = 1_000;

/// Another voter, and the connection to it.
pub(crate) struct PeerVoter {
    pub id: RaftId,
    pub address: String,
    pub peer: Arc<Peer>,
}

/// The replication progress of a quorum member, as tracked by the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MemberProgress {
    pub member: Member,
    /// False for a learner, which replicates the log but does not vote.
    pub is_voter: bool,
    /// The index of the last entry that the member is known to have.
    pub last: Option<MetadataIndex>,
    /// The time since the member last responded.
    pub last_contact: Option<Duration>,
}

/// The voters in one controller's current Raft membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoterSets {
    /// The term, leader and index of the log entry that set this membership.
    pub entry: (u64, RaftId, MetadataIndex),
    /// The voter sets. A quorum needs a majority of each set. There are two sets during a joint change, which Raft
    /// uses unless every old majority overlaps every new one.
    pub sets: Vec<BTreeSet<RaftId>>,
}

impl Quorum {
    /// Returns all voters except this node.
    pub(crate) fn other_voters(&self) -> Vec<PeerVoter> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let others = membership.voter_ids().filter(|voter| *voter != self.me);
        let to_peer = |id| {
            let address = self.connections.address(id, &membership.get_node(&id)?.address);
            Some(PeerVoter { id, peer: self.connections.peer(id, &address), address })
        };
        others.filter_map(to_peer).collect()
    }

    /// Returns all voters with their current addresses.
    pub(crate) fn voters(&self) -> Vec<Member> {
        self.progress().into_iter().filter(|member| member.is_voter).map(|voter| voter.member).collect()
    }

    /// Returns the current voter sets, or `None` if this node has not received a membership yet.
    pub(crate) fn voter_sets(&self) -> Option<VoterSets> {
        let metrics = self.raft.server_metrics();
        let stored = &metrics.borrow_watched().membership_config;
        let at = stored.log_id().as_ref()?;
        let entry = (at.committed_leader_id().term, at.committed_leader_id().node_id, MetadataIndex(at.index()));
        Some(VoterSets { entry, sets: stored.membership().get_joint_config().clone() })
    }

    /// Returns whether this node is a voter.
    pub(crate) fn is_voter(&self) -> bool {
        self.raft.voter_ids().any(|voter| voter == self.me)
    }

    /// Returns a description, including the address, of each voter to which there is no connection.
    pub(crate) fn unreachable_voters(&self) -> Vec<String> {
        let voters = self.other_voters().into_iter().filter(|voter| !voter.peer.is_connected());
        voters.map(|PeerVoter { id, address, .. }| format!("node {} at {address}", id.node())).collect()
    }

    /// Records member addresses that were learned outside of Raft.
    pub(crate) fn update_addresses(&self, members: &[Member]) {
        for member in members {
            self.connections.record_address(member.raft_id(), member.address.clone());
        }
    }

    /// Returns the replication progress of each member. Only the leader knows the progress of other nodes.
    pub(crate) fn progress(&self) -> Vec<MemberProgress> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        // During a joint change there are two voter sets, and the last one is the target.
        let is_voter = |id: &RaftId| membership.get_joint_config().last().is_some_and(|voters| voters.contains(id));
        let progress_of = |(id, member): (&RaftId, &Member)| {
            if *id == self.me {
                let last = metrics.last_log_index.map(MetadataIndex);
                let member = Member::clone(&self.myself);
                let last_contact = Some(Duration::ZERO);
                return MemberProgress { member, is_voter: is_voter(id), last, last_contact };
            }
            let matching = metrics.replication.as_ref().and_then(|all| all.get(id)?.as_ref());
            let last_contact = metrics.heartbeat.as_ref().and_then(|all| all.get(id).copied().flatten());
            MemberProgress {
                member: self.with_current_address(*id, member),
                is_voter: is_voter(id),
                last: matching.map(|last| MetadataIndex(last.index())),
                last_contact: last_contact.map(|at| at.elapsed()),
            }
        };
        membership.nodes().map(progress_of).collect()
    }

    /// Returns the status of each quorum member. If a member has never responded, its downtime is measured from when
    /// this node first saw it. `known_since` stores those times between calls.
    pub(crate) fn member_statuses(&self, known_since: &mut BTreeMap<RaftId, Instant>) -> Vec<MemberStatus> {
        let progress = self.progress();
        let since = |id| (id, known_since.get(&id).copied().unwrap_or_else(Instant::now));
        *known_since = progress.iter().map(|it| since(it.member.raft_id())).collect();
        let end = progress.iter().filter_map(|member| member.last).max().unwrap_or_default();
        let status = |member: MemberProgress| MemberStatus {
            id: member.member.raft_id(),
            is_voter: member.is_voter,
            is_caught_up: member.last.is_some_and(|last| last.0 + MAX_LEARNER_LAG >= end.0),
            silence: member.last_contact.unwrap_or_else(|| known_since[&member.member.raft_id()].elapsed()),
        };
        progress.into_iter().map(status).collect()
    }

    /// Returns the highest feature level that `member` supports, if it has reported one.
    pub(crate) fn level_of(&self, member: RaftId) -> Option<FeatureLevel> {
        if member == self.me { Some(self.max_level) } else { self.connections.levels.borrow().get(&member).copied() }
    }

    /// Returns the reported feature level of every member.
    pub(crate) fn levels(&self) -> Vec<ControllerLevel> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, _)| (id.node(), self.level_of(*id))).collect()
    }

    /// Waits until every member has reported its feature level.
    pub(crate) async fn wait_for_all_levels(&self) {
        let mut reports = self.connections.levels.subscribe();
        while self.levels().iter().any(|(_, level)| level.is_none()) && reports.changed().await.is_ok() {}
    }

    /// Returns the voters to show to operators. During a membership change these are the old voters, because Raft still
    /// needs a majority of them until the change is committed.
    pub(crate) fn committed_voters(&self) -> BTreeSet<RaftId> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let known = [&metrics.committed_membership_config, &metrics.membership_config];
        known.iter().find_map(|it| it.membership().get_joint_config().first()).cloned().unwrap_or_default()
    }

    /// Returns whether a joint change is in progress. Any other change is a single entry, so it needs no resuming.
    pub(crate) fn is_changing(&self) -> bool {
        self.voter_sets().is_some_and(|voters| voters.sets.len() > 1)
    }

    /// Adds a node as a learner, which replicates the log but does not vote.
    pub(crate) async fn add_learner(&self, member: Member) -> Result<(), ProposeError> {
        let added = self.raft.add_learner(member.raft_id(), member, false).await;
        added.map(drop).map_err(|error| ProposeError::Unknown(error.to_string()))
    }

    /// Replaces the voter set with `voters`, which must already be Raft members. Removed voters become learners, so
    /// that they still receive the log entry that removes them.
    pub(crate) async fn change_voters(&self, voters: BTreeSet<RaftId>) -> Result<(), ProposeError> {
        let changed = self.raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), true).await;
        changed.map(drop).map_err(|error| ProposeError::Unknown(error.to_string()))
    }

    /// Removes learners from the membership.
    pub(crate) async fn remove_learners(&self, learners: BTreeSet<RaftId>) -> Result<(), ProposeError> {
        let removed = self.raft.change_membership(ChangeMembers::RemoveNodes(learners), true).await;
        removed.map(drop).map_err(|error| ProposeError::Unknown(error.to_string()))
    }

    /// Waits until the other voters or their addresses differ from `since`. Returns `false` if Raft has stopped.
    pub(crate) async fn other_voters_changed(&self, since: &[PeerVoter]) -> bool {
        let mut metrics = self.raft.server_metrics();
        let mut moves = self.connections.watch_addresses();
        let is_same = |now: Vec<PeerVoter>| {
            now.len() == since.len() && now.iter().zip(since).all(|(a, b)| a.id == b.id && a.address == b.address)
        };
        while is_same(self.other_voters()) {
            let is_running = tokio::select! {
                biased;
                changed = metrics.changed() => changed.is_ok(),
                changed = moves.changed() => changed.is_ok(),
            };
            if !is_running {
                return false;
            }
        }
        true
    }
}

/// Chooses a successor for this leader. Picks the voter with the longest log among those that responded recently.
pub(crate) fn transfer_target(me: RaftId, members: &[MemberProgress]) -> Option<RaftId> {
    let is_responsive = |it: &MemberProgress| it.last_contact.is_some_and(|ago| ago < MAX_TRANSFER_TARGET_SILENCE);
    let candidates =
        members.iter().filter(|it| it.is_voter && is_responsive(it)).map(|it| (it.last, it.member.raft_id()));
    candidates.filter(|(_, id)| *id != me).max().map(|(_, id)| id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{DirectoryId, NodeId};

    #[test]
    fn transfer_target_is_the_responsive_voter_with_the_longest_log() {
        let member = |node, is_voter, last, contact_ms_ago| {
            let member = Member { node: NodeId(node), directory: DirectoryId::default(), address: String::new() };
            let last_contact = Some(Duration::from_millis(contact_ms_ago));
            MemberProgress { member, is_voter, last: Some(MetadataIndex(last)), last_contact }
        };
        let (leader, late, silent) = (member(1, true, 9, 0), member(2, true, 8, 1), member(3, true, 9, 60_000));
        let (learner, best) = (member(5, false, 9, 1), member(4, true, 9, 1));
        let target = |members: &[MemberProgress]| transfer_target(leader.member.raft_id(), members).map(RaftId::node);
        let others = [leader.clone(), late, silent, learner];
        assert_eq!(target(&others), Some(NodeId(2)));
        assert_eq!(target(&[&others[..], &[best]].concat()), Some(NodeId(4)));
        assert_eq!(target(&others[..1]), None);
    }
}
