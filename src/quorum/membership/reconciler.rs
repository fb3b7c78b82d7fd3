//! Runs on the Raft leader, and changes the membership step by step to the voters that `voter_policy.rs` chooses.
//!
//! The inputs are join requests from nodes and each node's `dohle.quorum.member` setting. Operators only declare the
//! desired state, so a change completes even if the leader changes in between.
//!
//! Changes are made one at a time, between two metadata entries, when the active controller calls `reconcile`. A leader
//! that is losing its vote transfers leadership first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::voter_policy::{MemberStatus, VoterMode, VoterPolicy};
use crate::base::ids::NodeId;
use crate::base::sync::Mutex;
use crate::config::{KeyName, ResolvedConfig, key};
use crate::metadata::configs::{ConfigScope, QUORUM_MEMBER, QUORUM_VOTERS};
use crate::quorum::image::ImageReceiver;
use crate::quorum::limits::{MAX_VOTER_SILENCE, VOTER_REPLACEMENT_WAIT};
use crate::quorum::raft::handle::{ProposeError, Quorum};
use crate::quorum::raft::types::{Member, RaftId};

const LOST_AFTER: KeyName<i64> = key!("dohle.quorum.lost.after.ms");

/// Promotes, demotes and removes Raft members to reach the desired voter set. Clones share pending join requests.
#[derive(Clone)]
pub(crate) struct VoterReconciler {
    quorum: Quorum,
    image: ImageReceiver,
    settings: ResolvedConfig,
    state: Arc<Mutex<ReconcilerState>>,
}

/// The state that the Raft leader keeps between changes to the quorum's membership.
#[derive(Default)]
struct ReconcilerState {
    /// When this controller first saw each member in its current term as leader.
    known_since: BTreeMap<RaftId, Instant>,
    /// The nodes that run Raft and have requested to join.
    join_requests: BTreeMap<RaftId, Member>,
    /// When this leader first noticed a voter that is marked for removal, or `None` if there is no such voter.
    unwanted_since: Option<Instant>,
}

impl ReconcilerState {
    fn update_unwanted(&mut self, has_unwanted: bool) {
        self.unwanted_since = has_unwanted.then(|| self.unwanted_since.unwrap_or_else(Instant::now));
    }
}

impl VoterReconciler {
    pub fn new(quorum: Quorum, image: ImageReceiver, settings: ResolvedConfig) -> Self {
        Self { quorum, image, settings, state: Arc::default() }
    }

    /// Handles a join request, and returns whether the quorum has room for another voter. A node that already runs Raft
    /// is added as a learner even if there is no room. It then receives the log and learns its current role from it.
    pub fn on_join(&self, member: Member, runs_raft: bool) -> bool {
        let node = member.node;
        self.quorum.update_addresses(std::slice::from_ref(&member)); // its address may have changed
        if runs_raft {
            self.state().join_requests.insert(member.raft_id(), member);
        }
        self.with_policy(|policy| policy.has_slot_for(node, &self.members()))
    }

    /// Restarts the timers that measure how long members have been unreachable. Called when this controller is elected.
    pub fn on_elected(&self) {
        self.state().known_since.clear();
    }

    fn members(&self) -> Vec<MemberStatus> {
        self.quorum.member_statuses(&mut self.state().known_since)
    }

    fn state(&self) -> MutexGuard<'_, ReconcilerState> {
        self.state.lock()
    }

    fn with_policy<T>(&self, f: impl FnOnce(VoterPolicy<'_>) -> T) -> T {
        let image = self.image.borrow().clone();
        let configs = image.configs();
        let set = configs.value(&ConfigScope::Cluster, QUORUM_VOTERS).and_then(|count| count.trim().parse().ok());
        let configured = || usize::try_from(self.settings.number(key!(QUORUM_VOTERS))).unwrap_or(1);
        let lost_after_ms = u64::try_from(self.settings.number(LOST_AFTER)).unwrap_or(u64::MAX);
        let is_removed = |node| image.nodes().get(node).is_none() && image.nodes().last_registration(node).is_some();
        let has_returned = |node| image.nodes().get(node).is_some_and(|it| it.awaits_readmission);
        let has_no_vote = |node: NodeId| self.quorum.voters().iter().all(|voter| voter.node != node);
        let mode = |node: NodeId| match configs.value(&ConfigScope::Node(node), QUORUM_MEMBER) {
            // A removed node that was never replaced as a voter keeps its vote, because the quorum may depend on it.
            _ if has_returned(node) && has_no_vote(node) => VoterMode::Never,
            Some("always") => VoterMode::Always,
            Some("never") => VoterMode::Never,
            // Never promote a removed node. Any `never` setting it had is gone, and it briefly still looks responsive.
            _ if is_removed(node) && has_no_vote(node) => VoterMode::Never,
            _ => VoterMode::Auto,
        };
        let unwanted_for = self.state().unwanted_since.map_or(Duration::ZERO, |since| since.elapsed());
        f(VoterPolicy {
            voter_count: set.unwrap_or_else(configured),
            lost_after: Duration::from_millis(lost_after_ms),
            awaits_replacement: unwanted_for < VOTER_REPLACEMENT_WAIT,
            unresponsive_after: MAX_VOTER_SILENCE + self.quorum.slack(),
            mode: &mode,
            rack: &|node| image.nodes().get(node)?.registration.rack.as_deref(),
        })
    }

    /// Makes the next membership change, if one is needed.
    pub async fn reconcile(&self) {
        let members = self.members();
        let max_wait = self.quorum.commit_timeout();
        let timed_out = || ProposeError::Unknown("timed out waiting for the quorum to commit the change".to_owned());
        match timeout(max_wait, self.change(&members)).await.unwrap_or_else(|_| Err(timed_out())) {
            Ok(()) => {}
            Err(error) => warn!(event = "quorum.change_failed", %error, "failed to change the quorum membership"),
        }
    }

    async fn change(&self, members: &[MemberStatus]) -> Result<(), ProposeError> {
        let is_unwanted =
            |member: &MemberStatus| self.with_policy(|policy| (policy.mode)(member.id.node()) == VoterMode::Never);
        let has_unwanted = members.iter().any(|member| member.is_voter && is_unwanted(member));
        self.state().update_unwanted(has_unwanted);
        let before: BTreeSet<RaftId> = members.iter().filter(|member| member.is_voter).map(|voter| voter.id).collect();
        if self.quorum.is_changing() {
            debug!(event = "quorum.change_resumed", voters = join(&before), "resumed an interrupted voter change");
            return self.quorum.change_voters(before).await;
        }
        if let Some(member) = self.next_join_request(members) {
            let id = member.raft_id();
            info!(event = "quorum.learner_added", member = %id, "started adding a controller as a learner");
            return self.quorum.add_learner(member).await;
        }
        let (voters, expired) =
            self.with_policy(|policy| (policy.next_voters(members), policy.expired_learners(members)));
        if voters != before {
            return self.step_towards(&before, voters).await;
        }
        if !expired.is_empty() {
            info!(
                event = "quorum.learners_removed",
                expired = join(&expired),
                "started removing unresponsive learners"
            );
            return self.quorum.remove_learners(expired).await;
        }
        Ok(())
    }

    /// Takes one step towards the voter set `voters`. If the set excludes this leader, transfers leadership to one of
    /// `voters`. If no such transfer is possible yet, switches to `voters` but keeps this leader as an extra voter.
    async fn step_towards(&self, before: &BTreeSet<RaftId>, mut voters: BTreeSet<RaftId>) -> Result<(), ProposeError> {
        let me = self.quorum.me();
        if !voters.contains(&me) && self.quorum.transfer_leadership_to(|target| voters.contains(&target)).await {
            return Ok(()); // the next leader continues the change
        }
        voters.insert(me);
        if voters == *before {
            return Ok(());
        }
        info!(
            event = "quorum.voters_changing",
            before = join(before),
            after = join(&voters),
            "started changing the voters"
        );
        self.quorum.change_voters(voters).await
    }

    /// Removes and returns the next join request from a node that is not a member yet.
    fn next_join_request(&self, members: &[MemberStatus]) -> Option<Member> {
        let mut state = self.state();
        state.join_requests.retain(|id, _| members.iter().all(|member| member.id != *id));
        state.join_requests.pop_first().map(|(_, member)| member)
    }
}

/// Formats Raft ids as a comma-separated list.
fn join<'a>(ids: impl IntoIterator<Item = &'a RaftId>) -> String {
    ids.into_iter().map(RaftId::to_string).collect::<Vec<_>>().join(",")
}
