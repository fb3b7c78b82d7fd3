//! Keeps the voters of the quorum what they should be, while this controller leads it.
//!
//! `membership` says what should be next. Nodes that may be controllers ask for a place (`apply`); what operators want
//! of one node is `dohle.quorum.member`. So whoever adds, removes or replaces a controller says what should be, and it
//! becomes so whichever controller leads meanwhile.
//!
//! Invariants: one change at a time, and never while facts are being committed: the active controller calls `review`
//! between two entries. A leader that is to vote no longer hands over first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::handle::{ProposeError, Quorum};
use super::image::Published;
use super::membership::{Standing, Vote, Wanted};
use super::types::{Member, RaftId};
use crate::base::ids::NodeId;
use crate::base::limits::{HEIR_AWAITED_MS, VOTER_SILENCE_MS_MAX};
use crate::config::Resolved;
use crate::metadata::configs::{ConfigScope, QUORUM_MEMBER, QUORUM_VOTERS};

const LOST_AFTER: &str = "dohle.quorum.lost.after.ms";

/// Clones share who has applied.
#[derive(Clone)]
pub(super) struct Voters {
    quorum: Quorum,
    image: Published,
    settings: Resolved,
    seen: Arc<Mutex<Seen>>,
}

/// What is known between two reviews.
#[derive(Default)]
struct Seen {
    /// When this controller first saw each member in its current term as leader.
    known_since: BTreeMap<RaftId, Instant>,
    /// Nodes that run Raft and ask to be let in.
    applicants: BTreeMap<RaftId, Member>,
    /// Since when there is a voter that is not to vote any more.
    unwanted_since: Option<Instant>,
}

impl Seen {
    fn note_unwanted(&mut self, has_unwanted: bool) {
        self.unwanted_since = has_unwanted.then(|| self.unwanted_since.unwrap_or_else(Instant::now));
    }
}

impl Voters {
    pub fn new(quorum: Quorum, image: Published, settings: Resolved) -> Self {
        Self { quorum, image, settings, seen: Arc::default() }
    }

    /// A node asks for a place. `runs_raft`: it can be let in, and is, at least as a learner, so that it knows where it
    /// stands. Whether there is a place for it to vote.
    pub fn apply(&self, member: Member, runs_raft: bool) -> bool {
        let node = member.node;
        self.quorum.locate(std::slice::from_ref(&member)); // it may have moved
        if runs_raft {
            self.seen().applicants.insert(member.raft_id(), member);
        }
        self.wanted(|wanted| wanted.has_place_for(node, &self.members()))
    }

    /// This controller begins to lead.
    pub fn begin(&self) {
        self.seen().known_since.clear();
    }

    fn members(&self) -> Vec<Standing> {
        self.quorum.standings(&mut self.seen().known_since)
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wanted<T>(&self, judge: impl FnOnce(Wanted<'_>) -> T) -> T {
        let image = self.image.borrow().clone();
        let configs = image.configs();
        let set = configs.value(&ConfigScope::Cluster, QUORUM_VOTERS).and_then(|count| count.trim().parse().ok());
        let configured = || usize::try_from(self.settings.number(QUORUM_VOTERS)).unwrap_or(1);
        let lost_after_ms = u64::try_from(self.settings.number(LOST_AFTER)).unwrap_or(u64::MAX);
        let is_removed = |node| image.nodes().get(node).is_none() && image.nodes().last_registration(node).is_some();
        let vote = |node: NodeId| match configs.value(&ConfigScope::Node(node), QUORUM_MEMBER) {
            Some("always") => Vote::Always,
            Some("never") => Vote::Never,
            // What was said of a node goes when it is removed, and for a moment it still counts as heard.
            _ if is_removed(node) && self.quorum.voters().iter().all(|voter| voter.node != node) => Vote::Never,
            _ => Vote::Auto,
        };
        let unwanted_for = self.seen().unwanted_since.map_or(Duration::ZERO, |since| since.elapsed());
        judge(Wanted {
            voters: set.unwrap_or_else(configured),
            lost_after: Duration::from_millis(lost_after_ms),
            awaits_heirs: unwanted_for < Duration::from_millis(HEIR_AWAITED_MS),
            missed_after: Duration::from_millis(VOTER_SILENCE_MS_MAX) + self.quorum.slack(),
            vote: &vote,
            rack: &|node| image.nodes().get(node)?.registration.rack.as_deref(),
        })
    }

    /// Makes the next change that is due, if there is one.
    pub async fn review(&self) {
        let members = self.members();
        let patience = self.quorum.commit_timeout();
        let late = || ProposeError::Unknown("the quorum has not agreed to it in time".to_owned());
        match timeout(patience, self.change(&members)).await.unwrap_or_else(|_| Err(late())) {
            Ok(()) => {}
            Err(error) => warn!(event = "quorum.not_changed", %error, "the members of the quorum stay as they are"),
        }
    }

    async fn change(&self, members: &[Standing]) -> Result<(), ProposeError> {
        let is_unwanted = |member: &Standing| self.wanted(|wanted| (wanted.vote)(member.id.node()) == Vote::Never);
        let has_unwanted = members.iter().any(|member| member.is_voter && is_unwanted(member));
        self.seen().note_unwanted(has_unwanted);
        let before: BTreeSet<RaftId> = members.iter().filter(|member| member.is_voter).map(|voter| voter.id).collect();
        if self.quorum.is_changing() {
            debug!(event = "quorum.change_resumed", voters = ?before, "a change that was interrupted is completed");
            return self.quorum.change_voters(before).await;
        }
        if let Some(member) = self.next_applicant(members) {
            info!(event = "quorum.learner_added", member = %member.raft_id(), "a controller gets the metadata log");
            return self.quorum.add_learner(member).await;
        }
        let (voters, gone) = self.wanted(|wanted| (wanted.voters(members), wanted.gone(members)));
        if voters != before {
            return self.step_towards(&before, voters).await;
        }
        if !gone.is_empty() {
            info!(event = "quorum.learners_removed", ?gone, "controllers that were not heard for long are forgotten");
            return self.quorum.remove_learners(gone).await;
        }
        Ok(())
    }

    /// A leader that is not to vote has one lead that is. If none of those votes yet, they are given votes beside it.
    async fn step_towards(&self, before: &BTreeSet<RaftId>, mut voters: BTreeSet<RaftId>) -> Result<(), ProposeError> {
        let me = self.quorum.me();
        if !voters.contains(&me) && self.quorum.hand_over_to(|heir| voters.contains(&heir)).await {
            return Ok(()); // whoever leads next goes on
        }
        voters.insert(me);
        if voters == *before {
            return Ok(());
        }
        info!(event = "quorum.changing", ?before, after = ?voters, "other controllers are to vote");
        self.quorum.change_voters(voters).await
    }

    /// Takes the next node that has applied and is no member yet.
    fn next_applicant(&self, members: &[Standing]) -> Option<Member> {
        let mut seen = self.seen();
        seen.applicants.retain(|id, _| members.iter().all(|member| member.id != *id));
        seen.applicants.pop_first().map(|(_, member)| member)
    }
}
