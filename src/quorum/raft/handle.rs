//! The handle to this node's Raft instance: proposes records, reports the leader, and handles Raft RPCs.

use std::future::ready;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{ClientWriteError, InitializeError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{AppendError, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{Config, Instant as _, ReadPolicy, ServerState, SnapshotPolicy, Vote};
use tokio::time::{Instant, sleep, timeout};

use super::log::RaftLog;
use super::network::{RaftConnections, check_recipient, invalid_request, receive_snapshot};
use super::state_machine::{FatalHints, StateMachine};
use super::timeouts::{SharedTimeouts, Timeouts};
use super::types::{EncodedRecords, Member, Raft, RaftId, Runtime, Types, members_by_id};
use super::{codec, timers};
use crate::base::World;
use crate::base::error::HintedError;
use crate::base::executor::Task;
use crate::base::ids::{ClusterIdentity, MetadataIndex};
use crate::base::limits::LEADER_TRANSFER_TIMEOUT;
use crate::base::mutants::Mutant;
use crate::base::sync::Mutex;
use crate::grpc::raft as proto;
use crate::metadata::record::FeatureLevel;
use crate::quorum::limits::MAX_VOTER_SILENCE;
use crate::quorum::membership::raft_members::{PeerVoter, transfer_target};

/// When the Raft leader dies, voters start elections one after another, this far apart (a few round trips).
const ELECTION_STAGGER: Duration = Duration::from_millis(25);

/// A Raft leader stops telling brokers that it is the leader if no quorum has responded for this long.
const MAX_QUORUM_ACK_AGE: Duration = Duration::from_secs(1);

/// A controller warns brokers that its metadata may be stale after this long without proof that it is current.
const MAX_STALENESS: Duration = Duration::from_secs(1);

/// A cloneable handle to this node's Raft instance.
#[derive(Clone)]
pub struct Quorum {
    pub(crate) cluster: ClusterIdentity,
    pub(crate) me: RaftId,
    /// This node's identity and current address. The Raft membership may still list a previous address.
    pub(crate) myself: Arc<Member>,
    pub(crate) raft: Raft,
    pub(crate) log: RaftLog,
    pub(crate) connections: RaftConnections,
    /// The highest feature level that this node advertises.
    pub(crate) max_level: FeatureLevel,
    freshness: Arc<Mutex<Freshness>>,
    fatal_hints: FatalHints,
    /// Stops the timer task when the last handle is dropped. `None` in that task's own handle, to avoid a cycle.
    _timers: Option<Arc<Task>>,
}

/// Raft's timeouts and log retention settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RaftTuning {
    pub heartbeat_ms: u64,
    /// The minimum time that a voter waits after its last contact with the leader before it starts an election.
    pub election_ms: u64,
    /// The minimum timeout of a request to another controller.
    pub request_ms: u64,
    /// A snapshot is taken once this many entries have been added since the previous snapshot.
    pub snapshot_after_entries: u64,
    /// How many entries to keep in the log after a snapshot covers them, so a briefly absent follower can catch up.
    pub kept_entries: u64,
}

impl Default for RaftTuning {
    /// Returns settings for one data centre. Timeouts can be long, as closed connections reveal a crashed leader.
    fn default() -> Self {
        Self {
            heartbeat_ms: 100,
            election_ms: 600,
            request_ms: 1_000,
            snapshot_after_entries: 10_000,
            kept_entries: 200_000,
        }
    }
}

/// The current Raft term and leader, as known to this node.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LeaderTerm {
    pub term: u64,
    pub leader: Option<RaftId>,
    /// Whether this node is the leader.
    pub is_leader: bool,
}

/// An error from starting or initializing Raft.
#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    #[error("failed to start Raft: {}", .cause.message)]
    Start { cause: HintedError },
    #[error("failed to bootstrap the quorum: {}", .cause.message)]
    Bootstrap { cause: HintedError },
}

/// The reason why a proposal failed or has an unknown outcome.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader, so the records were not committed.
    #[error("not the quorum leader{}", .leader.as_ref().map(|at| format!("; the leader is {at}")).unwrap_or_default())]
    NotLeader { leader: Option<String> },
    /// The records may or may not have been committed. The caller must check the log to find out.
    #[error("the outcome of the proposal is unknown: {0}")]
    Unknown(String),
}

impl Quorum {
    /// Starts Raft on this node, resuming from `log`.
    pub async fn start(
        world: &World,
        cluster: ClusterIdentity,
        myself: Member,
        log: RaftLog,
        machine: StateMachine,
        tuning: RaftTuning,
    ) -> Result<Self, QuorumError> {
        let config = raft_config(tuning).map_err(|error| QuorumError::Start { cause: error.to_string().into() })?;
        let [heartbeat, election, request] =
            [tuning.heartbeat_ms, tuning.election_ms, tuning.request_ms].map(Duration::from_millis);
        let timeouts = SharedTimeouts::new(Timeouts::new(heartbeat, election, request, Instant::now()));
        let sender = codec::RequestSender { cluster: cluster.encode(), address: myself.address.clone() };
        let connections = RaftConnections::new(world.into(), sender, timeouts);
        let me = myself.raft_id();
        let fatal_hints = machine.fatal_hints.clone();
        let raft = Raft::new(me, Arc::new(config), connections.clone(), log.clone(), machine);
        let raft = Runtime::scope(world.entropy.next_u64(), raft).await;
        let raft = raft.map_err(|error| QuorumError::Start { cause: fatal_hints.attach(error) })?;
        let myself = Arc::new(myself);
        let max_level = FeatureLevel::MAX;
        let freshness = Arc::default();
        let quorum =
            Self { cluster, me, myself, raft, log, connections, max_level, freshness, fatal_hints, _timers: None };
        let timers = timers::run(quorum.clone(), tuning, Arc::clone(&world.entropy));
        Ok(Self { _timers: Some(Arc::new(world.executor.spawn("quorum.timers", Box::pin(timers)))), ..quorum })
    }

    /// Limits the feature level that this node advertises.
    pub(crate) fn with_max_level(self, max_level: FeatureLevel) -> Self {
        Self { max_level, ..self }
    }

    /// Initializes Raft with `members` as the voters. Has no effect if Raft is already initialized on this node.
    pub async fn initialize(&self, members: impl IntoIterator<Item = Member>) -> Result<(), QuorumError> {
        self.connections.timeouts.lock().on_election(Instant::now());
        match self.raft.initialize(members_by_id(members)).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(QuorumError::Bootstrap { cause: self.fatal_hints.attach(error) }),
        }
    }

    /// Returns whether Raft has been initialized, which is the case once the log has an entry.
    pub async fn is_initialized(&self) -> Result<bool, QuorumError> {
        self.raft
            .is_initialized()
            .await
            .map_err(|error| QuorumError::Bootstrap { cause: self.fatal_hints.attach(error) })
    }

    /// Starts an election immediately if this node is the only voter.
    pub async fn campaign_if_alone(&self) {
        let alone = self.raft.voter_ids().eq([self.me]);
        if alone && !self.leader_term().is_leader {
            self.campaign().await;
        }
    }

    /// Starts an election without a pre-vote.
    pub(crate) async fn campaign(&self) {
        self.connections.timeouts.lock().on_election(Instant::now());
        // This fails only when Raft has stopped, which `stopped` reports.
        let _ = self.raft.trigger().elect(false).await;
    }

    /// Returns the extra time to add to timeouts to allow for recent disk and network latency.
    pub(crate) fn slack(&self) -> Duration {
        self.connections.timeouts.lock().slack(Instant::now())
    }

    /// Returns how long the leader waits for the quorum to confirm its term or a membership change.
    pub(crate) fn commit_timeout(&self) -> Duration {
        self.connections.timeouts.lock().request(Instant::now()) + 3 * self.log.sync_latency()
    }

    /// Proposes records, and waits until they are committed and applied on this node.
    ///
    /// Fails if `leader_term` has ended, even if this node leads again, because another leader may have written since.
    pub async fn propose(&self, leader_term: LeaderTerm, records: Bytes) -> Result<MetadataIndex, ProposeError> {
        let leader = self.leader_id(leader_term)?;
        // A leader that has lost its quorum fails fast, so that the caller tries another controller.
        if self.raft.as_leader().is_ok_and(|leader| leader.last_quorum_acked().is_some()) && !self.is_confirmed_leader()
        {
            return Err(self.not_leader());
        }
        let (responder, committed) = ProgressResponder::complete_only();
        let proposed_at = Instant::now();
        let unknown = |error: String| ProposeError::Unknown(error);
        self.raft
            .write(EncodedRecords(records.clone()))
            .with_leader(leader)
            .responder(responder)
            .await
            .map_err(|error| unknown(error.to_string()))?;
        match committed.await.map_err(|_| unknown("the controller is shutting down".to_owned()))? {
            Ok(committed) => {
                self.connections.counters.update(|counts| {
                    counts.committed_entries += 1;
                    counts.commit_time += proposed_at.elapsed();
                });
                Ok(MetadataIndex(committed.log_id.index()))
            }
            Err(_) if Mutant::StaleProposal.is_enabled() => {
                let next_term = self.next_term_as_leader(leader_term).await;
                self.catch_up(next_term).await?; // Raft rejects writes until a quorum has confirmed the term
                Box::pin(self.propose(next_term, records)).await
            }
            Err(ClientWriteError::ForwardToLeader(_)) => Err(self.not_leader()),
            Err(error) => Err(unknown(error.to_string())),
        }
    }

    /// Waits until this node is the leader in a term after `last`. Only used to inject a bug in tests.
    async fn next_term_as_leader(&self, last: LeaderTerm) -> LeaderTerm {
        let mut leader_term = self.leader_term();
        while !(leader_term.is_leader && leader_term.term > last.term) && self.leader_term_changed(leader_term).await {
            leader_term = self.leader_term();
        }
        leader_term
    }

    /// Waits until a quorum has confirmed this node's leadership and all earlier commits have been applied.
    pub(crate) async fn catch_up(&self, leader_term: LeaderTerm) -> Result<(), ProposeError> {
        let leader = self.leader_id(leader_term)?;
        let read = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
        let read = read.map_err(|_| self.not_leader())?;
        if *read.read_log_id().log_id().committed_leader_id() != leader {
            return Err(self.not_leader());
        }
        read.await_ready(&self.raft).await.map_err(|error| ProposeError::Unknown(error.to_string()))?;
        Ok(())
    }

    /// Returns openraft's leader id for `leader_term`, or an error if this node is not the leader in that term.
    fn leader_id(&self, leader_term: LeaderTerm) -> Result<LeaderId<u64, RaftId>, ProposeError> {
        match leader_term.leader {
            Some(leader) if leader_term.is_leader => Ok(LeaderId { term: leader_term.term, node_id: leader }),
            _ => Err(self.not_leader()),
        }
    }

    fn not_leader(&self) -> ProposeError {
        // A leader that has just lost its quorum may still list itself, and must not redirect callers to itself.
        let leader = self.leader().filter(|member| member.raft_id() != self.me);
        ProposeError::NotLeader { leader: leader.map(|member| member.address) }
    }

    /// Returns the leader with its current address.
    pub(crate) fn leader(&self) -> Option<Member> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        if leader == self.me {
            return Some(Member::clone(&self.myself));
        }
        metrics.membership_config.membership().get_node(&leader).map(|member| self.with_current_address(leader, member))
    }

    /// Returns a copy of `member` with its latest known address.
    pub(crate) fn with_current_address(&self, id: RaftId, member: &Member) -> Member {
        Member { address: self.connections.address(id, &member.address), ..member.clone() }
    }

    /// Returns whether a quorum has acknowledged this node as leader after `since`. Always true for a sole voter.
    pub(crate) fn confirmed_since(&self, since: Instant) -> bool {
        let is_alone = self.raft.voter_ids().eq([self.me]);
        let acked_at = self.raft.as_leader().ok().and_then(|leader| leader.last_quorum_acked());
        is_alone || acked_at.is_some_and(|acked_at| acked_at.elapsed() < since.elapsed())
    }

    /// Returns whether this node is the leader and a quorum has recently acknowledged that.
    pub(crate) fn is_confirmed_leader(&self) -> bool {
        let window = MAX_QUORUM_ACK_AGE + self.slack();
        let is_confirmed = || Instant::now().checked_sub(window).is_some_and(|since| self.confirmed_since(since));
        self.leader_term().is_leader && is_confirmed()
    }

    /// Returns whether this node recently heard from the leader or, if it is the leader, from a quorum. Merely knowing
    /// a leader id is not enough, because an isolated node remembers its last leader indefinitely.
    pub(crate) fn is_participating(&self) -> bool {
        let window = MAX_VOTER_SILENCE + self.slack();
        if self.leader_term().is_leader {
            self.is_confirmed_leader()
        } else {
            self.freshness().had_contact_within(window, Instant::now())
        }
    }

    /// Returns whether the local metadata was recently confirmed to be up to date. Turns `false` if the quorum is lost.
    pub(crate) fn is_fresh(&self) -> bool {
        let window = MAX_STALENESS + self.slack();
        if self.leader_term().is_leader {
            self.is_confirmed_leader()
        } else {
            self.freshness().is_fresh_within(window, Instant::now())
        }
    }

    fn freshness(&self) -> MutexGuard<'_, Freshness> {
        self.freshness.lock()
    }

    /// Returns this node's Raft id.
    pub(crate) fn me(&self) -> RaftId {
        self.me
    }

    pub(crate) fn myself(&self) -> &Member {
        &self.myself
    }

    /// Waits until Raft stops, and returns the reason, such as a store failure or an entry that cannot be applied.
    pub async fn stopped(&self) -> HintedError {
        let mut metrics = self.raft.metrics();
        loop {
            if let Err(fatal) = &metrics.borrow_watched().running_state {
                return self.fatal_hints.attach(fatal);
            }
            if metrics.changed().await.is_err() {
                return HintedError::new("Raft has stopped");
            }
        }
    }

    /// Returns the current term and leader.
    pub fn leader_term(&self) -> LeaderTerm {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let is_leader = metrics.state == ServerState::Leader;
        LeaderTerm { term: metrics.vote.leader_id.term, leader: metrics.current_leader, is_leader }
    }

    /// Waits until the term or the leader differs from `since`. Returns `false` if Raft has stopped.
    pub async fn leader_term_changed(&self, since: LeaderTerm) -> bool {
        let mut metrics = self.raft.server_metrics();
        while self.leader_term() == since {
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Checks that this node is the intended recipient of a request, and records the sender's address.
    fn accept_request(
        &self,
        cluster: &[u8],
        to: u64,
        vote: Option<&proto::Vote>,
        address: &str,
    ) -> Result<(), tonic::Status> {
        check_recipient(self.cluster, self.me, cluster, to)?;
        if let Some(sender) = vote.map(|vote| RaftId(vote.voted_for)) {
            self.connections.record_address(sender, address.to_owned());
        }
        Ok(())
    }

    /// Handles an AppendEntries request from the leader.
    pub(crate) async fn on_append(&self, request: proto::AppendRequest) -> Result<proto::AppendReply, tonic::Status> {
        self.accept_request(&request.cluster_id, request.to, request.vote.as_ref(), &request.sender_address)?;
        let committed = request.committed.as_ref().map_or(0, |committed| committed.index);
        let request = codec::decode_append(request).map_err(invalid_request)?;
        let term = request.vote.leader_id.term;
        // The contact is recorded before and after the append, because a slow disk can take longer than the timeout.
        if Some(request.vote) >= self.log.vote_and_last_id().0 {
            self.connections.timeouts.lock().on_leader_contact(term, Instant::now());
        }
        let entries = request.entries.len() as u64;
        let reply = self.raft.append_entries(request).await.map_err(unavailable)?;
        // openraft replies to a heartbeat without waiting for the disk. The leader needs that wait, because it adapts
        // its timeouts to the latency of heartbeats, and must not count a voter with a hung disk as responsive.
        if reply.is_ok() && entries == 0 {
            self.log.wait_for_writes().await;
        }
        if reply.is_ok() {
            self.connections.counters.update(|counts| counts.received_entries += entries);
        }
        if !matches!(reply, Err(AppendError::HigherVote(_))) {
            self.connections.timeouts.lock().on_leader_contact(term, Instant::now());
            let applied = self.raft.metrics().borrow_watched().last_applied.map_or(0, |last| last.index());
            self.freshness().on_leader_message(committed, applied, Instant::now());
        }
        Ok(codec::encode_append_reply(&reply, self.max_level))
    }

    /// Handles a vote request from a candidate.
    pub(crate) async fn on_vote(&self, request: proto::VoteRequest) -> Result<proto::VoteReply, tonic::Status> {
        self.accept_request(&request.cluster_id, request.to, request.vote.as_ref(), &request.sender_address)?;
        let ignores_lease = request.ignore_lease || !self.has_live_leader();
        let mut request = codec::decode_vote_request(request).map_err(invalid_request)?;
        let (vote, last) = self.log.vote_and_last_id();

        // openraft's leader lease is far too long. It bypasses the lease only for a transfer from the leader that this
        // node follows, so the request must name this node's own vote.
        request.leadership_transfer_from = vote.filter(|_| ignores_lease);

        // Restart the election timer before syncing the vote, so that this node does not compete with the candidate.
        if ignores_lease && request.last_log_id >= last && Some(request.vote) > vote {
            self.connections.timeouts.lock().on_election(Instant::now());
        }
        Ok(codec::encode_vote_reply(&self.raft.vote(request).await.map_err(unavailable)?))
    }

    /// Handles a pre-vote without waiting for the disk.
    ///
    /// The candidate's term is ignored. If it is too low, the candidate learns ours in the real election.
    pub(crate) fn on_pre_vote(&self, request: proto::VoteRequest) -> Result<proto::VoteReply, tonic::Status> {
        self.accept_request(&request.cluster_id, request.to, request.vote.as_ref(), &request.sender_address)?;
        let request = codec::decode_vote_request(request).map_err(invalid_request)?;
        let (vote, last) = self.log.vote_and_last_id();
        let is_granted = !self.has_live_leader() && request.last_log_id >= last;
        let vote = vote.unwrap_or_else(|| Vote::new(0, self.me));
        Ok(codec::encode_vote_reply(&VoteResponse::new(vote, last, is_granted)))
    }

    fn has_live_leader(&self) -> bool {
        match self.leader_term().is_leader {
            true => self.is_confirmed_leader(),
            false => self.connections.timeouts.lock().has_live_leader(Instant::now()),
        }
    }

    /// Installs a snapshot from the leader. The leader sends one when it has purged entries that this node needs.
    pub(crate) async fn on_install(
        &self,
        parts: impl Stream<Item = Result<proto::InstallPart, tonic::Status>> + Unpin,
    ) -> Result<proto::InstallReply, tonic::Status> {
        let (vote, snapshot) = receive_snapshot(self.cluster, self.me, parts).await?;
        let reply = self.raft.install_full_snapshot(vote, snapshot).await;
        let reply = reply.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        Ok(proto::InstallReply { vote: Some(codec::encode_vote(&reply.vote)) })
    }

    /// Handles a leadership transfer request from the outgoing leader.
    pub(crate) async fn on_transfer(
        &self,
        request: proto::TransferRequest,
    ) -> Result<proto::TransferReply, tonic::Status> {
        check_recipient(self.cluster, self.me, &request.cluster_id, request.to)?;
        if request.target == self.me.0 {
            self.connections.timeouts.lock().on_transfer(Instant::now());
        }
        let reply = self.raft.handle_transfer_leader(codec::decode_transfer(request).map_err(invalid_request)?).await;
        let reply = reply.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        Ok(codec::encode_transfer_reply(&reply))
    }

    /// Starts an election right after the leader `dead` has crashed, without waiting for the election timeout. Does
    /// nothing if another election has already begun.
    ///
    /// All voters detect the crash at the same time, so they start their elections in id order to avoid a split vote.
    pub(crate) async fn campaign_against(&self, dead: RaftId) {
        let LeaderTerm { term, leader: Some(leader), is_leader: false } = self.leader_term() else { return };
        if leader != dead || !self.is_voter() {
            return;
        }
        let rank = self.raft.voter_ids().filter(|voter| *voter != dead && *voter < self.me).count();
        sleep(ELECTION_STAGGER * u32::try_from(rank).unwrap_or(u32::MAX)).await;
        // On a slow disk, an earlier candidate is still syncing its vote. This node's higher id would defeat it.
        if self.leader_term().leader == Some(dead) && self.is_behind_an_earlier_candidate(dead).await {
            return;
        }
        let vote = Vote { leader_id: LeaderId { term, node_id: dead }, committed: true };
        if self.leader_term().leader == Some(dead) {
            self.connections.timeouts.lock().on_election(Instant::now());
        }
        // This fails if Raft has stopped or this node has no entries from that leader. The timers then take over.
        let _ = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, self.me, None)).await;
    }

    /// Returns whether an earlier candidate has entries that this node lacks, and would thus reject it.
    ///
    /// Waits for the replies about as long as a write takes, because a lost election costs several writes.
    async fn is_behind_an_earlier_candidate(&self, dead: RaftId) -> bool {
        let voters = self.other_voters();
        let own = self.log.vote_and_last_id().1;
        let earlier = voters.iter().filter(|voter| voter.id != dead && voter.id < self.me);
        let replies: FuturesUnordered<_> = earlier.map(|voter| self.request_pre_vote(voter)).collect();
        let is_shorter = replies.any(|reply| ready(reply.is_some_and(|reply| reply.last_log_id > own)));
        timeout(ELECTION_STAGGER + self.log.sync_latency(), is_shorter).await.unwrap_or(false)
    }

    /// Asks `voter` whether it would vote for this node. Neither node writes to its disk.
    pub(super) async fn request_pre_vote(&self, voter: &PeerVoter) -> Option<VoteResponse<Types>> {
        let (vote, last_log_id) = self.log.vote_and_last_id();
        let leader_id = LeaderId { term: vote.map_or(0, |vote| vote.leader_id.term) + 1, node_id: self.me };
        let vote = Vote { leader_id, committed: false };
        let request = VoteRequest::<Types> { vote, last_log_id, leadership_transfer_from: None };
        self.connections.pre_vote(voter.id, &voter.peer, &request).await.ok()
    }

    /// Transfers leadership to another voter, if this node is the leader. Waits at most as long as an election takes.
    pub async fn transfer_leadership(&self) {
        self.transfer_leadership_to(|_| true).await;
    }

    /// Transfers leadership to a voter for which `may_lead` returns true. Returns whether there was such a voter.
    pub(crate) async fn transfer_leadership_to(&self, may_lead: impl Fn(RaftId) -> bool) -> bool {
        let leader_term = self.leader_term();
        let mut members = self.progress();
        members.retain(|it| may_lead(it.member.raft_id()));
        let Some(target) = transfer_target(self.me, &members).filter(|_| leader_term.is_leader) else { return false };
        // This fails only if Raft has already stopped.
        let _ = self.raft.trigger().transfer_leader(target).await;
        let _ = timeout(LEADER_TRANSFER_TIMEOUT, self.leader_term_changed(leader_term)).await;
        true
    }

    /// Shuts down Raft. Everything that was acknowledged is already durable.
    pub async fn stop(&self) {
        // This fails only if Raft has panicked, which the panic hook has already reported.
        let _ = self.raft.shutdown().await;
    }
}

/// openraft's RPC deadline as a multiple of the configured timeout. It is large so timeouts can grow with latency.
const RPC_DEADLINE_FACTOR: u64 = 7;

/// The number of log entries to purge at a time. Purges are batched because each one costs a disk write.
const PURGE_BATCH_ENTRIES: u64 = 256;

fn raft_config(tuning: RaftTuning) -> Result<Config, openraft::ConfigError> {
    // openraft uses these values as RPC deadlines and as the leader lease. `timers` triggers heartbeats and elections.
    let deadline_ms = RPC_DEADLINE_FACTOR * tuning.request_ms.max(tuning.election_ms);
    Config {
        cluster_name: "dohle".to_owned(),
        heartbeat_interval: deadline_ms,
        election_timeout_min: deadline_ms + 1,
        election_timeout_max: 2 * deadline_ms,
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // A restarted leader must win a new election, because its state may be out of date. `RaftLog::save_vote`
        // relies on this too.
        enable_leader_restore: Some(false),
        // If a follower's disk was restored to an older state, the leader catches it up instead of stopping.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(tuning.snapshot_after_entries),
        max_in_snapshot_log_to_keep: tuning.kept_entries,
        purge_batch_size: PURGE_BATCH_ENTRIES.min(tuning.snapshot_after_entries),
        // Retry unreachable peers sooner than openraft's default of 200 ms steps, so that they rejoin quickly.
        backoff: Some("20ms 50ms 100ms 200ms 500ms".to_owned()),
        ..Config::default()
    }
    .validate()
}

fn unavailable(error: RaftError<Types>) -> tonic::Status {
    tonic::Status::unavailable(error.to_string())
}

/// The times at which a follower last had contact with the leader and was last up to date.
///
/// Each message from the leader carries the commit index. Once that index has been applied, the local metadata is as
/// fresh as the message. A follower becomes stale if it is disconnected or cannot apply entries fast enough.
#[derive(Default)]
pub(crate) struct Freshness {
    /// When the last message from the leader arrived, including heartbeats.
    contact_at: Option<Instant>,
    /// The last time at which the local metadata was known to be up to date.
    fresh_at: Option<Instant>,
    /// A commit index received from the leader but not yet applied locally, and the time at which it was received.
    awaited: Option<(Instant, u64)>,
}

impl Freshness {
    /// Records a message from the leader with commit index `committed`, given the local `applied` index.
    pub fn on_leader_message(&mut self, committed: u64, applied: u64, now: Instant) {
        self.contact_at = Some(now);
        if let Some((at, _)) = self.awaited.take_if(|(_, awaited)| *awaited <= applied) {
            self.fresh_at = Some(at);
        }
        if committed <= applied {
            self.fresh_at = Some(now);
        }
        self.awaited.get_or_insert((now, committed));
    }

    /// Returns whether the leader sent a message within `window`, regardless of how far behind this follower is.
    pub fn had_contact_within(&self, window: Duration, now: Instant) -> bool {
        self.contact_at.is_some_and(|at| now - at < window)
    }

    /// Returns whether this follower's metadata is at most `window` out of date.
    pub fn is_fresh_within(&self, window: Duration, now: Instant) -> bool {
        self.fresh_at.is_some_and(|at| now - at < window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_millis(1_000);

    #[test]
    fn a_follower_is_fresh_while_it_applies_recent_commits() {
        let (start, mut freshness) = (Instant::now(), Freshness::default());
        let at = |ms| start + Duration::from_millis(ms);
        let is_fresh = freshness.is_fresh_within(WINDOW, start);
        assert!(!is_fresh, "a follower should be stale before its first message from the leader");
        freshness.on_leader_message(5, 5, at(0));
        assert!(freshness.is_fresh_within(WINDOW, at(999)) && !freshness.is_fresh_within(WINDOW, at(1_000)));

        // Under load, the applied index always lags slightly.
        (1..50).for_each(|step| freshness.on_leader_message(5 + step, 4 + step, at(step * 100)));
        assert!(freshness.is_fresh_within(WINDOW, at(5_000)));

        // A follower that receives messages but applies nothing is stale.
        (50..100).for_each(|step| freshness.on_leader_message(5 + step, 54, at(step * 100)));
        assert!(!freshness.is_fresh_within(WINDOW, at(10_000)));
        assert!(freshness.had_contact_within(WINDOW, at(10_000)) && !freshness.had_contact_within(WINDOW, at(11_000)));
    }
}
