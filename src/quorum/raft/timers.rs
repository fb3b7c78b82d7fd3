//! Sends heartbeats, starts elections, and makes an isolated leader step down.
//!
//! openraft derives all of its timers and RPC deadlines from two values that cannot change at runtime. Short values
//! discard every vote on a slow disk, and long ones delay failover. We therefore configure long values, so that a late
//! reply still counts, and trigger heartbeats and elections from here with the adaptive values of `timeouts`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::Vote;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{info, warn};

use super::handle::{Quorum, RaftTuning};
use super::types::{RaftId, Types};
use crate::base::entropy::Entropy;
use crate::quorum::membership::raft_members::PeerVoter;

/// A leader steps down when no quorum has acknowledged it for this many minimum election timeouts, plus the slack.
const STEP_DOWN_TIMEOUTS: u32 = 4;

/// Runs the timers until Raft stops.
pub(crate) async fn run(quorum: Quorum, tuning: RaftTuning, entropy: Arc<dyn Entropy>) {
    let timers = Timers { quorum, tuning, entropy };
    loop {
        let current = timers.quorum.leader_term();
        let role = async { if current.is_leader { timers.lead(current.term).await } else { timers.follow().await } };
        tokio::select! {
            biased;
            is_running = timers.quorum.leader_term_changed(current) => if !is_running { return },
            () = role => {}
        }
    }
}

struct Timers {
    quorum: Quorum,
    tuning: RaftTuning,
    entropy: Arc<dyn Entropy>,
}

impl Timers {
    /// Sends heartbeats while a quorum acknowledges them, then steps down.
    async fn lead(&self, term: u64) {
        let (quorum, elected_at) = (&self.quorum, Instant::now());
        let mut ticks = interval(Duration::from_millis(self.tuning.heartbeat_ms));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.observe_disk();
            let timeout = STEP_DOWN_TIMEOUTS * Duration::from_millis(self.tuning.election_ms) + quorum.slack();
            let timeout = timeout + 3 * quorum.log.sync_latency();
            if elected_at.elapsed() > timeout && !quorum.confirmed_since(Instant::now() - timeout) {
                break;
            }
            quorum.connections.timeouts.lock().on_leader_contact(term, Instant::now());
            // This fails only when Raft has stopped, which `run` notices.
            let _ = quorum.raft.trigger().heartbeat().await;
        }
        warn!(event = "quorum.stepped_down", term, "the leader stepped down because it cannot reach a quorum");
        // openraft has no call for this. A vote for a greater id in the same term deposes the leader, and cannot
        // disrupt a successor, whose term is higher.
        let vote = Vote { leader_id: LeaderId { term, node_id: RaftId(quorum.me.0 + 1) }, committed: false };
        let last_log_id = quorum.log.vote_and_last_id().1;
        let _ = quorum.raft.vote(VoteRequest { vote, last_log_id, leadership_transfer: true }).await;
    }

    /// Waits for the election timeout, then requests pre-votes, and starts an election once a majority grants them.
    async fn follow(&self) {
        let quorum = &self.quorum;
        let jitter = (self.entropy.next_u64() % 1_000) as f64 / 1_000.0;
        let retry_interval = Duration::from_millis(self.tuning.election_ms / 2);
        let mut ticks = interval(Duration::from_millis(self.tuning.heartbeat_ms / 2));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Requests from earlier rounds stay here, so a late grant still counts until the term changes.
        let mut replies = FuturesUnordered::new();
        let mut granted = BTreeSet::new();
        let mut next_round = Instant::now();
        while !self.is_majority(&granted) {
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                Some((voter, is_granted)) = replies.next(), if !replies.is_empty() => {
                    if is_granted { granted.insert(voter) } else { granted.remove(&voter) };
                }
            }
            self.observe_disk();
            let now = Instant::now();
            let deadline = quorum.connections.timeouts.lock().election_deadline(quorum.log.sync_latency(), jitter, now);
            if now < deadline || !quorum.is_voter() {
                granted.clear();
            } else if now >= next_round {
                next_round = now + retry_interval;
                granted.insert(quorum.me);
                replies.extend(quorum.other_voters().into_iter().map(|voter| self.request_pre_vote(voter)));
            }
        }
        info!(event = "quorum.election_started", "started an election after the election timeout expired");
        quorum.campaign().await;
    }

    /// Extends the timeouts while a write is still running. Waiting for a slow write to finish would be too late.
    fn observe_disk(&self) {
        if let Some(elapsed) = self.quorum.log.pending_write() {
            self.quorum.connections.timeouts.lock().record_latency(elapsed, Instant::now());
        }
    }

    async fn request_pre_vote(&self, voter: PeerVoter) -> (RaftId, bool) {
        let (vote, last_log_id) = self.quorum.log.vote_and_last_id();
        let leader_id = LeaderId { term: vote.map_or(0, |vote| vote.leader_id.term) + 1, node_id: self.quorum.me };
        let vote = Vote { leader_id, committed: false };
        let request = VoteRequest::<Types> { vote, last_log_id, leadership_transfer: false };
        let reply = self.quorum.connections.pre_vote(voter.id, &voter.peer, &request).await;
        (voter.id, reply.is_ok_and(|reply| reply.vote_granted))
    }

    fn is_majority(&self, granted: &BTreeSet<RaftId>) -> bool {
        let has_majority = |voters: &BTreeSet<RaftId>| voters.intersection(granted).count() > voters.len() / 2;
        !granted.is_empty() && self.quorum.voter_sets().is_some_and(|voters| voters.sets.iter().all(has_majority))
    }
}
