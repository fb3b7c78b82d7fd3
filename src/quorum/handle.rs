//! The quorum as the rest of a node sees it: propose facts, see who leads, answer other controllers, stop.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{ClientWriteError, InitializeError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{AppendEntriesResponse, TransferLeaderRequest, VoteResponse};
use openraft::{Config, Instant as _, ReadPolicy, ServerState, SnapshotPolicy, Vote};
use tokio::time::{Instant, sleep, timeout};

use super::codec;
use super::freshness::Freshness;
use super::log::RaftLog;
use super::machine::Machine;
use super::members::heir;
use super::network::{Ways, check_recipient, garbled, gather};
use super::timeouts::{SharedTimeouts, Timeouts};
use super::timers;
use super::types::{Facts, Member, Raft, RaftId, Runtime, founders};
use crate::base::World;
use crate::base::executor::Task;
use crate::base::ids::{ClusterIdentity, MetadataIndex};
use crate::base::limits::{
    ELECTION_STAGGER_MS, FRESH_MS_MAX, HAND_OVER_MS_MAX, RULE_CONFIRMED_MS_MAX, VOTER_SILENCE_MS_MAX,
};
use crate::base::mutants::Mutant;
use crate::metadata::record::FeatureLevel;
use crate::rpc::raft as proto;

/// This node's part in the quorum. Clones are the same part.
#[derive(Clone)]
pub struct Quorum {
    pub(super) cluster: ClusterIdentity,
    pub(super) me: RaftId,
    /// Where it is found now; members may still know an older address.
    pub(super) myself: Arc<Member>,
    pub(super) raft: Raft,
    pub(super) log: RaftLog,
    pub(super) ways: Ways,
    /// The highest feature level that this node says it understands.
    pub(super) level_max: FeatureLevel,
    freshness: Arc<Mutex<Freshness>>,
    /// Stops the timers when the last clone is dropped. It is `None` in the clone that they use themselves.
    _timers: Option<Arc<Task>>,
}

/// How patient Raft is, and how much of its log it keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tuning {
    pub heartbeat_ms: u64,
    /// The minimum time without a leader after which a voter stands for election.
    pub election_ms: u64,
    /// The minimum timeout of a request to another controller.
    pub request_ms: u64,
    /// A snapshot is made each time this many entries have come since the last one.
    pub snapshot_after_entries: u64,
    /// Entries before the snapshot that stay in the log, so that who was away briefly needs no snapshot.
    pub kept_entries: u64,
}

impl Default for Tuning {
    /// For one data centre. Elections are hurried by evidence of a dead leader, not by tighter timers than these.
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

/// Who leads the quorum, as this node sees it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LeaderTerm {
    pub term: u64,
    pub leader: Option<RaftId>,
    /// This node leads.
    pub is_ours: bool,
}

/// Why the quorum cannot be started or founded.
#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    #[error("Raft does not start: {0}")]
    Start(String),
    #[error("the quorum cannot be founded: {0}")]
    Found(String),
}

/// Why facts were not, or perhaps not, committed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// Certainly not committed.
    #[error("this controller does not lead{}", .leader.as_ref().map(|at| format!(", {at} does")).unwrap_or_default())]
    NotLeader { leader: Option<String> },
    /// Perhaps committed, perhaps not; it can be seen later.
    #[error("it is unknown whether the facts were committed: {0}")]
    Unknown(String),
}

impl Quorum {
    /// Starts this node's part, from its log.
    pub async fn start(
        world: &World,
        cluster: ClusterIdentity,
        myself: Member,
        log: RaftLog,
        machine: Machine,
        tuning: Tuning,
    ) -> Result<Self, QuorumError> {
        let config = config(tuning).map_err(|error| QuorumError::Start(error.to_string()))?;
        let [heartbeat, election, request] =
            [tuning.heartbeat_ms, tuning.election_ms, tuning.request_ms].map(Duration::from_millis);
        let timeouts = SharedTimeouts::new(Timeouts::new(heartbeat, election, request, Instant::now()));
        let sender = codec::Sender { cluster: cluster.encode(), address: myself.address.clone() };
        let ways = Ways::new(Arc::clone(&world.network), sender, timeouts);
        let me = myself.raft_id();
        let raft = Raft::new(me, Arc::new(config), ways.clone(), log.clone(), machine);
        let raft = Runtime::scope(world.entropy.number(), raft).await;
        let raft = raft.map_err(|error| QuorumError::Start(error.to_string()))?;
        let (myself, level_max, freshness) = (Arc::new(myself), FeatureLevel::MAX, Arc::default());
        let quorum = Self { cluster, me, myself, raft, log, ways, level_max, freshness, _timers: None };
        let timers = timers::run(quorum.clone(), tuning, Arc::clone(&world.entropy));
        Ok(Self { _timers: Some(Arc::new(world.executor.spawn("quorum.timers", Box::pin(timers)))), ..quorum })
    }

    /// Has this node tell others that it understands no more than this.
    pub fn held_to(self, level_max: FeatureLevel) -> Self {
        Self { level_max, ..self }
    }

    /// Makes these members the quorum. Only one of them does it, once; doing it again on the same log changes nothing.
    pub async fn found(&self, members: impl IntoIterator<Item = Member>) -> Result<(), QuorumError> {
        self.ways.timeouts.lock().on_election(Instant::now());
        match self.raft.initialize(founders(members)).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(QuorumError::Found(error.to_string())),
        }
    }

    /// Whether the log of this node has a first entry: from then on founding it is over.
    pub async fn is_founded(&self) -> Result<bool, QuorumError> {
        self.raft.is_initialized().await.map_err(|error| QuorumError::Found(error.to_string()))
    }

    /// Stands for election at once if no other voter could be asked anyway.
    pub async fn stand_if_alone(&self) {
        let alone = self.raft.voter_ids().eq([self.me]);
        if alone && !self.leader_term().is_ours {
            self.stand().await;
        }
    }

    /// Stands for election without a pre-vote.
    pub(super) async fn stand(&self) {
        self.ways.timeouts.lock().on_election(Instant::now());
        // This fails only when Raft has stopped, which `ended` reports.
        let _ = self.raft.trigger().elect(false).await;
    }

    /// Returns the extra time that a deadline needs because of the observed latency.
    pub(super) fn slack(&self) -> Duration {
        self.ways.timeouts.lock().slack(Instant::now())
    }

    /// Returns how long the leader waits for the quorum to confirm its term or a membership change.
    pub(super) fn commit_timeout(&self) -> Duration {
        self.ways.timeouts.lock().request(Instant::now()) + 3 * self.log.sync_latency()
    }

    /// Has the facts committed, and answers when they are and this node has applied them. Facts were decided in a
    /// leader term: in a later one they are refused, even if it is ours again, because others may have decided in
    /// between.
    pub async fn propose(&self, leader_term: LeaderTerm, facts: Bytes) -> Result<MetadataIndex, ProposeError> {
        let leader = self.own(leader_term)?;
        // A leader that has lost its quorum fails fast, so that the caller tries another controller.
        if self.raft.as_leader().is_ok_and(|leader| leader.last_quorum_acked().is_some()) && !self.rules() {
            return Err(self.not_leader());
        }
        let (responder, committed) = ProgressResponder::complete_only();
        let unknown = |error: String| ProposeError::Unknown(error);
        self.raft
            .write(Facts(facts.clone()))
            .with_leader(leader)
            .responder(responder)
            .await
            .map_err(|error| unknown(error.to_string()))?;
        match committed.await.map_err(|_| unknown("this controller stops".to_owned()))? {
            Ok(committed) => Ok(MetadataIndex(committed.log_id.index())),
            Err(ClientWriteError::ForwardToLeader(_)) if Mutant::StaleProposal.lives() => {
                Box::pin(self.propose(self.next_own_term(leader_term).await, facts)).await
            }
            Err(ClientWriteError::ForwardToLeader(_)) => Err(self.not_leader()),
            Err(error) => Err(unknown(error.to_string())),
        }
    }

    /// The next term that this node leads, whoever leads before it; for a planted bug.
    async fn next_own_term(&self, last: LeaderTerm) -> LeaderTerm {
        let mut leader_term = self.leader_term();
        while !(leader_term.is_ours && leader_term.term > last.term) && self.leader_term_changed(leader_term).await {
            leader_term = self.leader_term();
        }
        leader_term
    }

    /// Answers when this node has applied all that was committed before the call, and a quorum has confirmed that it
    /// still leads in this term.
    pub async fn catch_up(&self, leader_term: LeaderTerm) -> Result<(), ProposeError> {
        let leader = self.own(leader_term)?;
        let read = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
        let read = read.map_err(|_| self.not_leader())?;
        if *read.read_log_id().log_id().committed_leader_id() != leader {
            return Err(self.not_leader());
        }
        read.await_ready(&self.raft).await.map_err(|error| ProposeError::Unknown(error.to_string()))?;
        Ok(())
    }

    /// How openraft names a term that this node leads.
    fn own(&self, leader_term: LeaderTerm) -> Result<LeaderId<u64, RaftId>, ProposeError> {
        match leader_term.leader {
            Some(leader) if leader_term.is_ours => Ok(LeaderId { term: leader_term.term, node_id: leader }),
            _ => Err(self.not_leader()),
        }
    }

    fn not_leader(&self) -> ProposeError {
        // A leader that has just lost its quorum may still take itself for the one to ask.
        let leader = self.leader().filter(|member| member.raft_id() != self.me);
        ProposeError::NotLeader { leader: leader.map(|member| member.address) }
    }

    /// Who leads the quorum, and where it is found.
    pub fn leader(&self) -> Option<Member> {
        let seen = self.raft.server_metrics();
        let seen = seen.borrow_watched();
        let leader = seen.current_leader?;
        if leader == self.me {
            return Some(Member::clone(&self.myself));
        }
        seen.membership_config.membership().get_node(&leader).map(|member| self.addressed(leader, member))
    }

    /// A member as it is found now.
    pub(super) fn addressed(&self, id: RaftId, member: &Member) -> Member {
        Member { address: self.ways.address(id, &member.address), ..member.clone() }
    }

    /// Whether a quorum has heard us as its leader since then. One that is alone need not be heard by anybody.
    pub fn confirmed_since(&self, moment: Instant) -> bool {
        let is_alone = self.raft.voter_ids().eq([self.me]);
        let heard = self.raft.as_leader().ok().and_then(|leader| leader.last_quorum_acked());
        is_alone || heard.is_some_and(|heard| heard.elapsed() < moment.elapsed())
    }

    /// Whether we lead, and a quorum has heard so a moment ago.
    pub fn rules(&self) -> bool {
        let moment = Duration::from_millis(RULE_CONFIRMED_MS_MAX) + self.slack();
        let is_confirmed = || Instant::now().checked_sub(moment).is_some_and(|since| self.confirmed_since(since));
        self.leader_term().is_ours && is_confirmed()
    }

    /// Whether this voter takes part: it leads, or its leader has said something to it a moment ago. One that others
    /// look for in vain may remember who led for as long as it likes.
    pub fn takes_part(&self) -> bool {
        let moment = Duration::from_millis(VOTER_SILENCE_MS_MAX) + self.slack();
        if self.leader_term().is_ours {
            self.rules()
        } else {
            self.freshness().was_heard_within(moment, Instant::now())
        }
    }

    /// Whether what is applied here is what was committed a moment ago; the opposite of having lost the quorum.
    pub(super) fn is_fresh(&self) -> bool {
        let moment = Duration::from_millis(FRESH_MS_MAX) + self.slack();
        if self.leader_term().is_ours { self.rules() } else { self.freshness().is_within(moment, Instant::now()) }
    }

    fn freshness(&self) -> MutexGuard<'_, Freshness> {
        self.freshness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Who this controller is to Raft.
    pub fn me(&self) -> RaftId {
        self.me
    }

    pub fn myself(&self) -> &Member {
        &self.myself
    }

    /// Waits until Raft has ended here, and says why. An entry that cannot be applied and a store that fails end it.
    pub async fn ended(&self) -> String {
        let mut seen = self.raft.metrics();
        loop {
            if let Err(fatal) = &seen.borrow_watched().running_state {
                return fatal.to_string();
            }
            if seen.changed().await.is_err() {
                return "Raft has stopped".to_owned();
            }
        }
    }

    /// The present leader term.
    pub fn leader_term(&self) -> LeaderTerm {
        let seen = self.raft.server_metrics();
        let seen = seen.borrow_watched();
        LeaderTerm {
            term: seen.vote.leader_id.term,
            leader: seen.current_leader,
            is_ours: seen.state == ServerState::Leader,
        }
    }

    /// Waits until the leader term is another than `since`; false once Raft has ended.
    pub async fn leader_term_changed(&self, since: LeaderTerm) -> bool {
        let mut seen = self.raft.server_metrics();
        while self.leader_term() == since {
            if seen.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Checks that a request is for this voter, and notes where its sender is found.
    fn hear(&self, cluster: &[u8], to: u64, vote: Option<&proto::Vote>, address: &str) -> Result<(), tonic::Status> {
        check_recipient(self.cluster, self.me, cluster, to)?;
        if let Some(sender) = vote.map(|vote| RaftId(vote.voted_for)) {
            self.ways.learn(sender, address.to_owned());
        }
        Ok(())
    }

    /// Answers a leader that appends.
    pub async fn on_append(&self, request: proto::AppendRequest) -> Result<proto::AppendReply, tonic::Status> {
        self.hear(&request.cluster, request.to, request.vote.as_ref(), &request.sender_address)?;
        let committed = request.committed.as_ref().map_or(0, |committed| committed.index);
        let request = codec::append_in(request).map_err(garbled)?;
        let term = request.vote.leader_id.term;
        // The contact is recorded before and after the append, because a slow disk can take longer than the timeout.
        if Some(request.vote) >= self.log.vote_and_last_id().0 {
            self.ways.timeouts.lock().on_leader_contact(term, Instant::now());
        }
        let reply = self.raft.append_entries(request).await.map_err(stopping)?;
        if !matches!(reply, AppendEntriesResponse::HigherVote(_)) {
            self.ways.timeouts.lock().on_leader_contact(term, Instant::now());
            let applied = self.raft.metrics().borrow_watched().last_applied.map_or(0, |last| last.index());
            self.freshness().on_word(committed, applied, Instant::now());
        }
        Ok(codec::append_reply_out(&reply, self.level_max))
    }

    /// Answers a candidate.
    pub async fn on_vote(&self, request: proto::VoteRequest) -> Result<proto::VoteReply, tonic::Status> {
        self.hear(&request.cluster, request.to, request.vote.as_ref(), &request.sender_address)?;
        let mut request = codec::vote_request_in(request).map_err(garbled)?;
        // This flag overrides openraft's leader lease, which is far longer than ours.
        request.leadership_transfer |= !self.has_live_leader();
        let (vote, last) = self.log.vote_and_last_id();
        // The timer restarts before the vote is synced, so that this node does not compete with the candidate.
        if request.leadership_transfer && request.last_log_id >= last && Some(request.vote) > vote {
            self.ways.timeouts.lock().on_election(Instant::now());
        }
        Ok(codec::vote_reply_out(&self.raft.vote(request).await.map_err(stopping)?))
    }

    /// Handles a pre-vote without waiting for the disk.
    ///
    /// The candidate's term is ignored. If it is too low, the candidate learns ours in the real election.
    pub fn on_pre_vote(&self, request: proto::VoteRequest) -> Result<proto::VoteReply, tonic::Status> {
        self.hear(&request.cluster, request.to, request.vote.as_ref(), &request.sender_address)?;
        let request = codec::vote_request_in(request).map_err(garbled)?;
        let (vote, last) = self.log.vote_and_last_id();
        let is_granted = !self.has_live_leader() && request.last_log_id >= last;
        Ok(codec::vote_reply_out(&VoteResponse::new(vote.unwrap_or_else(|| Vote::new(0, self.me)), last, is_granted)))
    }

    fn has_live_leader(&self) -> bool {
        match self.leader_term().is_ours {
            true => self.rules(),
            false => self.ways.timeouts.lock().has_live_leader(Instant::now()),
        }
    }

    /// Answers a leader whose log no longer reaches back to what this node lacks.
    pub async fn on_install(
        &self,
        parts: impl Stream<Item = Result<proto::InstallPart, tonic::Status>> + Unpin,
    ) -> Result<proto::InstallReply, tonic::Status> {
        let (vote, snapshot) = gather(self.cluster, self.me, parts).await?;
        let reply = self.raft.install_full_snapshot(vote, snapshot).await;
        let reply = reply.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        Ok(proto::InstallReply { vote: Some(codec::vote_out(&reply.vote)) })
    }

    /// Answers a leader that leaves.
    pub async fn on_transfer(&self, request: proto::TransferRequest) -> Result<proto::TransferReply, tonic::Status> {
        check_recipient(self.cluster, self.me, &request.cluster, request.to)?;
        if request.heir == self.me.0 {
            self.ways.timeouts.lock().on_election(Instant::now());
        }
        let reply = self.raft.handle_transfer_leader(codec::transfer_in(request).map_err(garbled)?).await;
        let reply = reply.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        Ok(codec::transfer_reply_out(&reply))
    }

    /// Stands for election against a leader that is known to be dead, whatever its lease says; after the voters before
    /// it, who have the same evidence, so that they do not split the vote. Does nothing once there is a later vote.
    pub(super) async fn stand_against(&self, dead: RaftId) {
        let LeaderTerm { term, leader: Some(leader), is_ours: false } = self.leader_term() else { return };
        if leader != dead || !self.votes() {
            return;
        }
        let rank = self.raft.voter_ids().filter(|voter| *voter != dead && *voter < self.me).count();
        sleep(Duration::from_millis(ELECTION_STAGGER_MS) * u32::try_from(rank).unwrap_or(u32::MAX)).await;
        let vote = Vote { leader_id: LeaderId { term, node_id: dead }, committed: true };
        if self.leader_term().leader == Some(dead) {
            self.ways.timeouts.lock().on_election(Instant::now());
        }
        // It fails if Raft has ended, and is refused if this node has nothing of that leader: time will tell then.
        let _ = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, self.me, None)).await;
    }

    /// Has another voter lead, if this one does and there is another: it is leaving. Takes no longer than an election.
    pub async fn hand_over(&self) {
        self.hand_over_to(|_| true).await;
    }

    /// Like `hand_over`, to one of some voters; whether there was one.
    pub(super) async fn hand_over_to(&self, may_lead: impl Fn(RaftId) -> bool) -> bool {
        let (leader_term, mut members) = (self.leader_term(), self.progress());
        members.retain(|it| may_lead(it.member.raft_id()));
        let Some(heir) = heir(self.me, &members).filter(|_| leader_term.is_ours) else { return false };
        // It fails only if Raft has ended already.
        let _ = self.raft.trigger().transfer_leader(heir).await;
        let _ = timeout(Duration::from_millis(HAND_OVER_MS_MAX), self.leader_term_changed(leader_term)).await;
        true
    }

    /// Ends this node's part. What was acknowledged is durable already.
    pub async fn stop(&self) {
        // It fails only if Raft has panicked, which has been reported by the panic hook.
        let _ = self.raft.shutdown().await;
    }
}

/// The adaptive timeout of a request can grow to this multiple of its configured minimum.
const RPC_DEADLINE_FACTOR: u64 = 7;

/// Each purge is a write: not one for every entry.
const PURGED_ENTRIES_AT_ONCE: u64 = 256;

fn config(tuning: Tuning) -> Result<Config, openraft::ConfigError> {
    // openraft uses these values as RPC deadlines and as the leader lease. `timers` triggers heartbeats and elections.
    let deadline_ms = RPC_DEADLINE_FACTOR * tuning.request_ms.max(tuning.election_ms);
    Config {
        cluster_name: "dohle".to_owned(),
        heartbeat_interval: deadline_ms,
        election_timeout_min: deadline_ms + 1,
        election_timeout_max: 2 * deadline_ms,
        enable_heartbeat: false,
        enable_pre_vote: Some(true),
        // A restarted leader stands for election like any other voter: what it remembers may be out of date.
        enable_leader_restore: Some(false),
        // A node whose disk was put back to an older state harms nobody but itself: the leader brings it up to date,
        // and does not end because of it.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(tuning.snapshot_after_entries),
        max_in_snapshot_log_to_keep: tuning.kept_entries,
        purge_batch_size: PURGED_ENTRIES_AT_ONCE.min(tuning.snapshot_after_entries),
        // A returning peer must not wait for the default's 200 ms steps.
        backoff: "20ms 50ms 100ms 200ms 500ms".to_owned(),
        ..Config::default()
    }
    .validate()
}

fn stopping(error: RaftError<super::Types>) -> tonic::Status {
    tonic::Status::unavailable(error.to_string())
}
