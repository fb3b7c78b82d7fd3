//! The members of the quorum as this node sees them, and how its leader changes them.
//!
//! Raft's membership is the only truth about who is a controller. What nodes keep on their disks, and what brokers are
//! told, are copies of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::handle::{ProposeError, Quorum};
use super::membership::Standing;
use super::types::{Member, RaftId};
use crate::base::ids::MetadataIndex;
use crate::base::limits::{HEIR_SILENCE_MS_MAX, LEARNER_LAG_MAX};
use crate::controller::ControllerLevel;
use crate::metadata::record::FeatureLevel;
use crate::net::Peer;

/// Another voter, and the connection to it.
pub(super) struct Fellow {
    pub id: RaftId,
    pub address: String,
    pub peer: Arc<Peer>,
}

/// A member as its leader knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Progress {
    pub member: Member,
    /// Others are learners: they get the log and do not vote.
    pub is_voter: bool,
    /// The last entry that it is known to have.
    pub last: Option<MetadataIndex>,
    /// How long ago it was heard.
    pub heard: Option<Duration>,
}

/// Whose votes count, as one controller has it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoterSets {
    /// The entry of the log that says so: its term, who led in that, and its index.
    pub entry: (u64, RaftId, MetadataIndex),
    /// A majority of each is needed: there are two while the voters change.
    pub sets: Vec<BTreeSet<RaftId>>,
}

impl Quorum {
    /// The other voters.
    pub(super) fn fellows(&self) -> Vec<Fellow> {
        let seen = self.raft.server_metrics();
        let seen = seen.borrow_watched();
        let membership = seen.membership_config.membership();
        let others = membership.voter_ids().filter(|voter| *voter != self.me);
        let fellow = |id| {
            let address = self.ways.address(id, &membership.get_node(&id)?.address);
            Some(Fellow { id, peer: self.ways.peer(id, &address), address })
        };
        others.filter_map(fellow).collect()
    }

    /// All voters, where they are found now.
    pub fn voters(&self) -> Vec<Member> {
        self.progress().into_iter().filter(|member| member.is_voter).map(|voter| voter.member).collect()
    }

    /// Whose votes count; nothing before this node has heard of any.
    pub(super) fn voter_sets(&self) -> Option<VoterSets> {
        let seen = self.raft.server_metrics();
        let stored = &seen.borrow_watched().membership_config;
        let at = stored.log_id().as_ref()?;
        let entry = (at.committed_leader_id().term, at.committed_leader_id().node_id, MetadataIndex(at.index()));
        Some(VoterSets { entry, sets: stored.membership().get_joint_config().clone() })
    }

    /// Whether this node votes.
    pub fn votes(&self) -> bool {
        self.raft.voter_ids().any(|voter| voter == self.me)
    }

    /// The other voters to which there is no connection, each with the address that is dialled.
    pub fn unreached(&self) -> Vec<String> {
        let fellows = self.fellows().into_iter().filter(|fellow| !fellow.peer.is_connected());
        fellows.map(|Fellow { id, address, .. }| format!("node {} at {address}", id.node())).collect()
    }

    /// Takes it from elsewhere that members are found at these addresses.
    pub fn locate(&self, members: &[Member]) {
        for member in members {
            self.ways.learn(member.raft_id(), member.address.clone());
        }
    }

    /// How far every member's log reaches, as far as this node knows: of others only a leader does.
    pub(super) fn progress(&self) -> Vec<Progress> {
        let seen = self.raft.metrics();
        let seen = seen.borrow_watched();
        let membership = seen.membership_config.membership();
        // While the quorum changes there are two sets of voters, and the last is the one that will stay.
        let is_voter = |id: &RaftId| membership.get_joint_config().last().is_some_and(|voters| voters.contains(id));
        let of = |(id, member): (&RaftId, &Member)| {
            if *id == self.me {
                let last = seen.last_log_index.map(MetadataIndex);
                let (member, heard) = (Member::clone(&self.myself), Some(Duration::ZERO));
                return Progress { member, is_voter: is_voter(id), last, heard };
            }
            let matching = seen.replication.as_ref().and_then(|all| all.get(id)?.as_ref());
            let heard = seen.heartbeat.as_ref().and_then(|all| all.get(id).copied().flatten());
            Progress {
                member: self.addressed(*id, member),
                is_voter: is_voter(id),
                last: matching.map(|last| MetadataIndex(last.index())),
                heard: heard.map(|at| at.elapsed()),
            }
        };
        membership.nodes().map(of).collect()
    }

    /// Returns the state of each member. A member that has never responded counts as silent since its time in
    /// `known_since`, which this function keeps up to date.
    pub(super) fn standings(&self, known_since: &mut BTreeMap<RaftId, Instant>) -> Vec<Standing> {
        let progress = self.progress();
        let since = |id| (id, known_since.get(&id).copied().unwrap_or_else(Instant::now));
        *known_since = progress.iter().map(|it| since(it.member.raft_id())).collect();
        let end = progress.iter().filter_map(|member| member.last).max().unwrap_or_default();
        let standing = |member: Progress| Standing {
            id: member.member.raft_id(),
            is_voter: member.is_voter,
            is_caught_up: member.last.is_some_and(|last| last.0 + LEARNER_LAG_MAX >= end.0),
            silence: member.heard.unwrap_or_else(|| known_since[&member.member.raft_id()].elapsed()),
        };
        progress.into_iter().map(standing).collect()
    }

    /// The highest feature level that a member understands, if it has told this node.
    pub(super) fn level_of(&self, member: RaftId) -> Option<FeatureLevel> {
        if member == self.me { Some(self.level_max) } else { self.ways.levels.borrow().get(&member).copied() }
    }

    /// The same of all members.
    pub(super) fn levels(&self) -> Vec<ControllerLevel> {
        let seen = self.raft.server_metrics();
        let seen = seen.borrow_watched();
        seen.membership_config.membership().nodes().map(|(id, _)| (id.node(), self.level_of(*id))).collect()
    }

    /// Waits until every member has told its level.
    pub(super) async fn all_levels_told(&self) {
        let mut told = self.ways.levels.subscribe();
        while self.levels().iter().any(|(_, level)| level.is_none()) && told.changed().await.is_ok() {}
    }

    /// The voters as people are told of them: the old ones until a change is committed to its end, because until then
    /// the quorum may still need them.
    pub(super) fn settled_voters(&self) -> BTreeSet<RaftId> {
        let seen = self.raft.server_metrics();
        let seen = seen.borrow_watched();
        let known = [&seen.committed_membership_config, &seen.membership_config];
        known.iter().find_map(|it| it.membership().get_joint_config().first()).cloned().unwrap_or_default()
    }

    /// Whether a change of the voters has begun and not ended.
    pub(super) fn is_changing(&self) -> bool {
        self.voter_sets().is_some_and(|voters| voters.sets.len() > 1)
    }

    /// Lets a node in: it gets the log, and does not vote yet.
    pub(super) async fn add_learner(&self, member: Member) -> Result<(), ProposeError> {
        let added = self.raft.add_learner(member.raft_id(), member, false).await;
        added.map(drop).map_err(|error| ProposeError::Unknown(error.to_string()))
    }

    /// Has these vote, who are all members. Who does not vote any more stays as a learner, so that it hears of it.
    pub(super) async fn change_voters(&self, voters: BTreeSet<RaftId>) -> Result<(), ProposeError> {
        let changed = self.raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), true).await;
        changed.map(drop).map_err(|error| ProposeError::Unknown(error.to_string()))
    }

    /// Forgets learners.
    pub(super) async fn remove_learners(&self, learners: BTreeSet<RaftId>) -> Result<(), ProposeError> {
        let removed = self.raft.change_membership(ChangeMembers::RemoveNodes(learners), true).await;
        removed.map(drop).map_err(|error| ProposeError::Unknown(error.to_string()))
    }

    /// Waits until the voters may be others than these, or found elsewhere; false once Raft has ended.
    pub(super) async fn fellows_changed(&self, since: &[Fellow]) -> bool {
        let (mut seen, mut moves) = (self.raft.server_metrics(), self.ways.moves());
        let is_same = |now: Vec<Fellow>| {
            now.len() == since.len() && now.iter().zip(since).all(|(a, b)| a.id == b.id && a.address == b.address)
        };
        while is_same(self.fellows()) {
            let goes_on = tokio::select! {
                biased;
                changed = seen.changed() => changed.is_ok(),
                changed = moves.changed() => changed.is_ok(),
            };
            if !goes_on {
                return false;
            }
        }
        true
    }
}

/// Who is to lead next: of the other voters that were heard lately, the one that has most of the log. A learner would
/// never be elected.
pub(super) fn heir(me: RaftId, members: &[Progress]) -> Option<RaftId> {
    let was_heard = |it: &Progress| it.heard.is_some_and(|ago| ago < Duration::from_millis(HEIR_SILENCE_MS_MAX));
    let candidates = members.iter().filter(|it| it.is_voter && was_heard(it)).map(|it| (it.last, it.member.raft_id()));
    candidates.filter(|(_, id)| *id != me).max().map(|(_, id)| id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{DirectoryId, NodeId};

    #[test]
    fn the_next_leader_is_a_voter_that_is_there_and_has_most() {
        let member = |node, is_voter, last, heard_ms_ago| {
            let member = Member { node: NodeId(node), directory: DirectoryId::default(), address: String::new() };
            let heard = Some(Duration::from_millis(heard_ms_ago));
            Progress { member, is_voter, last: Some(MetadataIndex(last)), heard }
        };
        let (leader, late, silent) = (member(1, true, 9, 0), member(2, true, 8, 1), member(3, true, 9, 60_000));
        let (learner, best) = (member(5, false, 9, 1), member(4, true, 9, 1));
        let heir = |members: &[Progress]| heir(leader.member.raft_id(), members).map(RaftId::node);
        let others = [leader.clone(), late, silent, learner];
        assert_eq!(heir(&others), Some(NodeId(2)));
        assert_eq!(heir(&[&others[..], &[best]].concat()), Some(NodeId(4)));
        assert_eq!(heir(&others[..1]), None);
    }
}
