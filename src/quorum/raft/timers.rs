//! Sends heartbeats, starts elections after a timeout or a crash of the leader, and makes an isolated leader step down.
//!
//! openraft derives all of its timers and RPC deadlines from two values that cannot change at runtime. Short values
//! discard every vote on a slow disk, and long ones delay failover. We therefore configure long values, so that a late
//! reply still counts, and trigger heartbeats and elections from here with the adaptive values of `timeouts`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join_all, pending};
use futures_util::stream::FuturesUnordered;
use openraft::Vote;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::VoteRequest;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::{info, warn};

use super::handle::{Quorum, RaftTuning};
use super::types::RaftId;
use crate::base::World;
use crate::base::entropy::Entropy;
use crate::base::executor::Task;
use crate::base::ids::NodeId;
use crate::base::network::Network;
use crate::quorum::liveness::probes::{PortStatus, probe_port};
use crate::quorum::membership::raft_members::PeerVoter;

/// Backoff before reconnecting to another voter.
const VOTER_RECONNECT: Duration = Duration::from_millis(20);

/// Timeout for connecting to another voter.
const VOTER_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a leader keeps its role without hearing from a quorum, as a multiple of the minimum election timeout. An
/// allowance for recent disk and network latency is added to this time.
const STEP_DOWN_TIMEOUTS: u32 = 4;

/// Runs the heartbeat and election timers until Raft stops.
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
    /// Sends heartbeats as the leader, and steps down once a quorum stops acknowledging them.
    async fn lead(&self, term: u64) {
        let quorum = &self.quorum;
        let elected_at = Instant::now();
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
            // Triggering a heartbeat fails only when Raft has stopped, which `run` detects.
            let _ = quorum.raft.trigger().heartbeat().await;
        }
        warn!(event = "quorum.stepped_down", term, "the leader stepped down because it cannot reach a quorum");
        // openraft has no method for stepping down, so send it a vote request from a greater id in the same term. That
        // deposes this leader, but cannot disrupt a successor, whose term is higher.
        let vote = Vote { leader_id: LeaderId { term, node_id: RaftId(quorum.me.0 + 1) }, committed: false };
        let last_log_id = quorum.log.vote_and_last_id().1;
        let leadership_transfer_from = Some(Vote::new_committed(term, quorum.me));
        let _ = quorum.raft.vote(VoteRequest { vote, last_log_id, leadership_transfer_from }).await;
    }

    /// Waits for the election timeout, then requests pre-votes, and starts an election once a majority grants them.
    async fn follow(&self) {
        let quorum = &self.quorum;
        let jitter = (self.entropy.next_u64() % 1_000) as f64 / 1_000.0;
        let retry_interval = Duration::from_millis(self.tuning.election_ms / 2);
        let mut ticks = interval(Duration::from_millis(self.tuning.heartbeat_ms / 2));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Keep the pre-vote requests of earlier rounds, so that a late grant counts as long as the term is unchanged.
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

            // openraft's own election timer does not adapt, so on slow disks it would restart an election that is about
            // to be won. It is needed only by a voter whose removal is not committed yet. That node no longer counts as
            // a voter here, but may be the only one whose log is long enough to win.
            quorum.raft.runtime_config().elect(!quorum.is_voter());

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

    /// Reports an unfinished log write's duration as latency, so that a slow disk extends the timeouts right away.
    fn observe_disk(&self) {
        if let Some(elapsed) = self.quorum.log.pending_write() {
            self.quorum.connections.timeouts.lock().record_latency(elapsed, Instant::now());
        }
    }

    async fn request_pre_vote(&self, voter: PeerVoter) -> (RaftId, bool) {
        let reply = self.quorum.request_pre_vote(&voter).await;
        (voter.id, reply.is_some_and(|reply| reply.vote_granted))
    }

    fn is_majority(&self, granted: &BTreeSet<RaftId>) -> bool {
        let has_majority = |voters: &BTreeSet<RaftId>| voters.intersection(granted).count() > voters.len() / 2;
        !granted.is_empty() && self.quorum.voter_sets().is_some_and(|voters| voters.sets.iter().all(has_majority))
    }
}

impl Quorum {
    /// Spawns the task that keeps connections to the other voters and starts an election when the leader dies.
    ///
    /// `is_expected` returns whether a node is already known to be stopping or down. It only affects what is logged.
    pub fn spawn_crash_watcher(
        &self,
        world: &World,
        is_expected: impl Fn(NodeId) -> bool + Send + Sync + 'static,
    ) -> Task {
        let watcher = watch_voters(Arc::clone(&world.network), self.clone(), is_expected);
        world.executor.spawn_essential("quorum.crash_election", Box::pin(watcher))
    }
}

/// Watches the other voters to detect crashes. Runs for as long as this node is a controller.
///
/// Each voter keeps a connection open to every other voter, which elections also reuse. The operating system closes the
/// connection when the remote process dies. If the leader's port then refuses two connection attempts, an election
/// starts immediately. If the leader is only unreachable, the normal Raft timeout applies.
///
/// This only affects when an election starts. Raft still decides who wins and what is committed, so a false alarm costs
/// no more than an election. Because of these early elections, nothing may rely on a leader lease.
async fn watch_voters(network: Arc<dyn Network>, quorum: Quorum, is_expected: impl Fn(NodeId) -> bool) {
    loop {
        let voters = quorum.other_voters();
        let watching = async {
            join_all(voters.iter().map(|voter| watch_voter(&network, &quorum, voter, &is_expected))).await;
            pending::<()>().await
        };
        tokio::select! {
            biased;
            is_running = quorum.other_voters_changed(&voters) => if !is_running {
                return;
            },
            () = watching => {}
        }
    }
}

async fn watch_voter(
    network: &Arc<dyn Network>,
    quorum: &Quorum,
    voter: &PeerVoter,
    is_expected: &impl Fn(NodeId) -> bool,
) -> Infallible {
    let mut disconnected = false;
    loop {
        // Only the loss of an established connection suggests that the voter died. A failure to connect does not.
        disconnected |= voter.peer.wait_for_close(VOTER_CONNECT_TIMEOUT).await.is_ok();
        // A dying process may still accept connections briefly. In that case, the next iteration probes again.
        if disconnected && probe_port(Arc::clone(network), voter.address.clone()).await == PortStatus::Refused {
            if is_expected(voter.id.node()) {
                info!(event = "quorum.peer_stopped", voter = %voter.id, "another controller shut down as planned");
            } else {
                warn!(event = "quorum.peer_died", voter = %voter.id, "detected that another controller's process died");
            }
            quorum.campaign_against(voter.id).await;
            disconnected = false;
        }
        sleep(VOTER_RECONNECT).await;
    }
}
