//! The active controller's main loop, which turns queued commands into metadata records and commits them.
//!
//! ```text
//!  commands ─► queue ─► draft = image + new records ─► one entry ─► Raft ─► committed and applied ─► responses
//!                │                                                   │
//!                └── not active: rejected immediately                └── failed: all commands in the draft fail
//! ```
//!
//! Only one Raft entry is in flight at a time, while commands queue up for the next one. A draft therefore always
//! starts from the committed image, and a batch of any size costs one Raft round trip.
//!
//! The cluster's own commands are decided on this task. Users' commands have a separate queue, and are decided
//! on a worker, because this task shares its thread with Raft. `backlog.rs` decides which commands go first.
//!
//! - An entry is proposed only if the log has not grown since its draft was started.
//! - A new leader applies all earlier entries first, and then writes a record that marks its activation. The cluster's
//!   commands that are waiting by then share that entry.
//! - Records are proposed only in the term in which they were created.
//! - A response is sent once the command is committed. If the command changed nothing, the response is sent once a
//!   quorum has confirmed that this controller is still the leader.
//! - A command with an id takes effect at most once. `recent_commands.rs` has the rules.

use std::collections::{BTreeSet, VecDeque};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, sleep_until, timeout};
use tracing::{info, warn};

use super::backlog::Backlog;
use super::turns::Turn;
use super::{dynamic_config, min_isr};
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::executor::Worker;
use crate::base::ids::{ControllerEpoch, MetadataIndex, NodeId, RecoveryId, TopicId};
use crate::config::ResolvedConfig;
use crate::controller::{
    Command, ControllerLevel, CreateCluster, Defaults, Env, Rejection, RejectionCode, Reply, check_acl_version, decide,
};
use crate::metadata::record::{MetadataHeader, RecordOrigin};
use crate::metadata::{Image, MetadataBatch, MetadataRecord, StateHash, codec};
use crate::quorum::image::ImageReceiver;
use crate::quorum::limits::{MAX_COMMAND_BYTES, MAX_VOTER_SILENCE, VOTER_CHECK_INTERVAL};
use crate::quorum::liveness::stats::{ElectionTimes, LastContacts};
use crate::quorum::membership::reconciler::VoterReconciler;
use crate::quorum::raft::handle::{LeaderTerm, ProposeError, Quorum};
use crate::quorum::raft::log::RaftLog;
use crate::quorum::recent_commands::{CommandAttempt, Lookup, RecentCommands, create_receipt, stored_reply};

/// Maximum number of commands batched into one entry of the metadata log.
const MAX_COMMANDS_PER_ENTRY: usize = 512;

/// Once a metadata log entry has this size, no more commands are added to it. A single command may be larger.
const MAX_ENTRY_BYTES: usize = 1024 * 1024;

/// Once commands have been decided for this long, no more are added to their entry. One principal's slow commands then
/// delay another's by little more than one command, and little work is lost if the entry is discarded.
const MAX_ENTRY_DECISION_TIME: Duration = Duration::from_millis(50);

/// Routine commands share the entry of a batch whose records have at most this size. Such an entry is encoded on Raft's
/// thread.
const MAX_SHARED_BATCH_BYTES: usize = 64 * 1024;

/// Backoff after a Raft leader fails to become the active controller, or fails to write an entry.
const ACTIVATION_RETRY: Duration = Duration::from_millis(20);

/// The reply to a command, and the index of the metadata version that the reply reflects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommittedReply {
    pub reply: Reply,
    pub index: MetadataIndex,
}

/// The reason why a command failed or has an unknown outcome.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecisionError {
    /// This controller is not the active one, so the command was not executed.
    #[error("this controller is not active{}", .leader.as_ref().map(|at| format!("; try {at}")).unwrap_or_default())]
    NotActive { leader: Option<String> },
    /// The command was rejected after validation against the metadata as of log index `index`.
    #[error("{rejection}")]
    Rejected { rejection: Rejection, index: MetadataIndex },
    /// The command may or may not have taken effect. The caller must check the metadata to find out.
    #[error("the outcome of the command is unknown: {0}")]
    Unknown(String),
    /// This controller was replaced while it proposed a command with an id. A resend to its successor gets the outcome.
    #[error("this controller was replaced while it proposed the command")]
    Interrupted { leader: Option<String> },
    /// The attempt was not decided, because an earlier one may be in an entry that this controller does not remember.
    #[error("the command is older than the replies that this controller remembers")]
    TooOld { applied: MetadataIndex },
}

impl From<ProposeError> for DecisionError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotActive { leader },
            ProposeError::Unknown(reason) => Self::Unknown(reason),
        }
    }
}

/// The configuration that the controller uses to validate and execute commands.
#[derive(Clone, Debug)]
pub struct ControllerConfig {
    pub node: NodeId,
    /// The command with which the first active controller creates the cluster.
    pub create_cluster: CreateCluster,
    /// The settings for new topics that do not specify their own.
    pub defaults: Defaults,
    /// The node's static configuration, which sets the bounds for dynamic configuration values.
    pub settings: ResolvedConfig,
}

/// A command that is waiting for the active controller to process it.
pub(crate) struct PendingCommand {
    pub command: Arc<Command>,
    pub origin: RecordOrigin,
    pub attempt: Option<CommandAttempt>,
    pub responder: Option<oneshot::Sender<Result<CommittedReply, DecisionError>>>,
}

impl PendingCommand {
    /// Creates a command that the controller issues itself, so no caller waits for the response.
    pub fn internal(command: Command, api: &str) -> Self {
        Self { command: Arc::new(command), origin: internal_origin(api), attempt: None, responder: None }
    }

    /// Returns `false` if the command had a caller, which is no longer waiting.
    pub(super) fn is_wanted(&self) -> bool {
        self.responder.as_ref().is_none_or(|responder| !responder.is_closed())
    }

    pub(super) fn without_responder(&self) -> Self {
        Self { command: Arc::clone(&self.command), origin: self.origin.clone(), attempt: self.attempt, responder: None }
    }

    fn respond(self, result: Result<CommittedReply, DecisionError>) {
        // The send fails only if the caller is no longer waiting.
        let _ = self.responder.map(|waiting| waiting.send(result));
    }
}

/// Returns the `RecordOrigin` for a command that the controller itself issues.
pub(crate) fn internal_origin(api: &str) -> RecordOrigin {
    let reason = match api {
        "CreateCluster" => "the cluster was bootstrapped",
        "Activate" => "the node was elected leader of the controller quorum",
        "ReserveNodeId" => "a controller requested to join the quorum",
        "RebalanceLeaders" => "the preferred replica was in sync again",
        "AutoRebalance" => "the set of brokers changed, and dohle.auto.rebalance.enable is true",
        "GrowInternalTopic" => "the topic had fewer replicas than configured",
        _ => "",
    };
    RecordOrigin { api: api.to_owned(), reason: reason.to_owned(), ..RecordOrigin::default() }
}

/// The task that turns commands into metadata records and commits them. On a standby, it rejects all commands.
pub(crate) struct DecisionLoop {
    pub quorum: Quorum,
    pub log: RaftLog,
    pub image: ImageReceiver,
    pub elections: ElectionTimes,
    pub reconciler: VoterReconciler,
    pub decider: Arc<Decider>,
    /// The worker that decides users' commands.
    pub worker: Arc<dyn Worker>,
    pub cluster_commands: mpsc::Receiver<PendingCommand>,
    pub user_commands: mpsc::Receiver<PendingCommand>,
}

/// Turns commands into entries, on any thread.
pub(crate) struct Decider {
    pub world: World,
    pub contacts: LastContacts,
    pub session_timeout: Duration,
    pub recovery: RecoveryId,
    pub recent_commands: RecentCommands,
    pub controller_config: ControllerConfig,
}

/// The committed state from which an entry is built.
struct EntryBase {
    image: Image,
    /// The index that the entry is expected to get.
    index: MetadataIndex,
    sequence: u64,
    controllers: Vec<ControllerLevel>,
}

/// Users' commands that were handed to the worker.
struct UserBatch {
    /// The places of the commands in the backlog. The entry may fill up before the last one.
    turns: Vec<Turn>,
    /// The end of the log when the batch was started.
    index: MetadataIndex,
    /// The time until which routine commands wait for the batch.
    deadline: Instant,
    receiver: oneshot::Receiver<(DecidedBatch, Duration)>,
    /// The worker's result, and the time that it took.
    decided: Option<(DecidedBatch, Duration)>,
}

/// The worker's result for a batch.
enum DecidedBatch {
    /// A small entry, to which routine commands can be added.
    Open(PendingEntry),
    /// A large entry, which the worker has also encoded.
    Closed(EncodedEntry),
}

/// The outcome of one command of an entry.
enum Outcome {
    /// The result of a decision, which holds only if the entry is committed.
    Decided(Result<Reply, Rejection>),
    /// A response that does not depend on the entry, because the command was not decided.
    Settled(Result<CommittedReply, DecisionError>),
}

impl Outcome {
    fn without_reply() -> Self {
        let reason = "an earlier attempt was decided, but its reply was too large to keep";
        Self::Settled(Err(DecisionError::Unknown(reason.to_owned())))
    }
}

fn committed_at(index: MetadataIndex, reply: Result<Reply, Rejection>) -> Result<CommittedReply, DecisionError> {
    match reply {
        Ok(reply) => Ok(CommittedReply { reply, index }),
        Err(rejection) => Err(DecisionError::Rejected { rejection, index }),
    }
}

/// An entry that is ready to be proposed.
struct EncodedEntry {
    /// The encoded records, or `None` if the commands have neither records nor receipts.
    payload: Option<Bytes>,
    /// The metadata that results from the entry.
    image: Image,
    epoch: ControllerEpoch,
    /// The topics whose `min.insync.replicas` may now exceed their replication factor.
    min_isr_topics: BTreeSet<TopicId>,
    is_failover: bool,
    replies: Vec<(PendingCommand, Outcome)>,
    started_at: Instant,
}

/// The commands and records of a Raft entry that is being built.
struct PendingEntry {
    /// The hash of the committed metadata before this entry's records are applied.
    state_hash: StateHash,
    /// The metadata that results from applying `records` to the committed metadata.
    image: Image,
    records: Vec<MetadataRecord>,
    origins: Vec<RecordOrigin>,
    replies: Vec<(PendingCommand, Outcome)>,
    bytes: usize,
    started_at: Instant,
}

impl DecisionLoop {
    /// Executes commands while this node is the Raft leader, and rejects them otherwise. Ends when the queue closes.
    pub async fn run(mut self) {
        loop {
            let leader_term = self.quorum.leader_term();
            let is_running = if leader_term.is_leader {
                self.lead(leader_term).await
            } else {
                self.reject_commands(leader_term).await
            };
            if !is_running {
                return;
            }
        }
    }

    /// Rejects commands with `NotActive` until the leader or term changes. Returns `false` on shutdown.
    async fn reject_commands(&mut self, leader_term: LeaderTerm) -> bool {
        loop {
            tokio::select! {
                biased;
                alive = self.quorum.leader_term_changed(leader_term) => return alive,
                pending = self.cluster_commands.recv() => match pending {
                    Some(pending) => pending.respond(Err(self.not_active())),
                    None => return false,
                },
                Some(pending) = self.user_commands.recv() => pending.respond(Err(self.not_active())),
            }
        }
    }

    /// Acts as the active controller for one term. A failure discards uncommitted changes. Returns `false` on shutdown.
    async fn lead(&mut self, leader_term: LeaderTerm) -> bool {
        match self.run_term(leader_term).await {
            Ok(is_running) => is_running,
            Err(error) => {
                warn!(
                    event = "controller.activation_failed",
                    term = leader_term.term,
                    %error,
                    "failed to act as the active controller, retrying"
                );
                while let Ok(pending) = self.cluster_commands.try_recv().or_else(|_| self.user_commands.try_recv()) {
                    pending.respond(Err(self.not_active()));
                }
                sleep(ACTIVATION_RETRY).await;
                true
            }
        }
    }

    async fn run_term(&mut self, leader_term: LeaderTerm) -> Result<bool, ProposeError> {
        self.catch_up(leader_term).await?;
        let mut backlog = Backlog::new();
        let result = match self.activate(leader_term, &mut backlog).await {
            Ok(()) => self.serve(leader_term, &mut backlog).await,
            Err(error) => Err(error),
        };
        // None of these commands has been proposed, so their callers can safely try another controller.
        backlog.into_commands().for_each(|pending| pending.respond(Err(self.not_active())));
        result.map(|()| !self.cluster_commands.is_closed())
    }

    /// Commits the first entry of this controller. Commands that do not fit in it are left in `backlog`.
    async fn activate(&mut self, leader_term: LeaderTerm, backlog: &mut Backlog) -> Result<(), ProposeError> {
        backlog.cluster.push_back(self.activation());
        if self.image.borrow().cluster().id.is_none() {
            // An initial voter that has not reported its feature level in time is assumed to support only the first.
            drop(timeout(MAX_VOTER_SILENCE, self.quorum.wait_for_all_levels()).await);
            let create = Command::CreateCluster(self.decider.controller_config.create_cluster.clone());
            backlog.cluster.push_front(PendingCommand::internal(create, "CreateCluster"));
        } else {
            // The command that fences the previous controller is usually waiting already, and an entry of its own would
            // cost another sync. Sharing is safe: all earlier entries have been applied, each command is decided after
            // the activation, and the entry is committed as a whole or not at all.
            while let Ok(pending) = self.cluster_commands.try_recv() {
                backlog.push(pending);
            }
        }

        let first_entry = self.decider.build_entry(self.entry_base(0), &mut backlog.cluster);
        let epoch = self.commit(leader_term, first_entry).await?;
        info!(event = "controller.activated", term = leader_term.term, %epoch, "became the active controller");
        self.reconciler.on_elected();
        Ok(())
    }

    /// Commits commands until the term ends or the queue closes. The rules are those of `backlog.rs`.
    async fn serve(&mut self, leader_term: LeaderTerm, backlog: &mut Backlog) -> Result<(), ProposeError> {
        let mut reviews = interval(VOTER_CHECK_INTERVAL);
        reviews.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut batch = None;
        let mut is_clusters_turn = false;
        for sequence in 1.. {
            if !self.wait_for_work(leader_term, backlog, &mut batch, &mut reviews).await {
                break;
            }

            // Rules 1 and 4: a decided batch is committed, unless a failover is waiting.
            if !backlog.has_failover()
                && let Some(decided) = batch.take_if(|batch| batch.decided.is_some())
                && let Some(entry) = self.accept_batch(decided, sequence, backlog)
            {
                // Rule 3: a stream of large batches must not starve the routine commands.
                is_clusters_turn = !backlog.cluster.is_empty();
                self.commit(leader_term, entry).await?;
                continue;
            }

            // The batch starts before the cluster's commands are decided, because it would never start under a steady
            // stream of them.
            if batch.is_none() && !is_clusters_turn {
                batch = self.start_batch(sequence, backlog).await;
            }
            is_clusters_turn = false;
            if backlog.is_cluster_due(self.batch_deadline(batch.as_ref())) {
                let entry = self.decider.build_entry(self.entry_base(sequence), &mut backlog.cluster);
                self.commit(leader_term, entry).await?;
            }
        }
        Ok(())
    }

    /// Returns the time until which routine commands wait for `batch`. They do not wait for one that will be discarded.
    fn batch_deadline(&self, batch: Option<&UserBatch>) -> Option<Instant> {
        batch.filter(|batch| batch.index == self.log.end()).map(|batch| batch.deadline)
    }

    /// Hands the next users' commands to the worker. Returns `None` if there are none.
    async fn start_batch(&self, sequence: u64, backlog: &mut Backlog) -> Option<UserBatch> {
        let (turns, mut commands) = backlog.next_batch(MAX_COMMANDS_PER_ENTRY);
        if turns.is_empty() {
            return None;
        }
        let base = self.entry_base(sequence);
        let index = base.index;
        let decider = Arc::clone(&self.decider);
        let (sender, receiver) = oneshot::channel();
        let job = move || {
            let started_at = Instant::now();
            let decided = decider.decide_batch(base, &mut commands);
            drop(sender.send((decided, started_at.elapsed()))); // the term may have ended
        };
        self.worker.submit(Box::new(job)).await;
        let deadline = Instant::now() + backlog.batch_wait();
        Some(UserBatch { turns, index, deadline, receiver, decided: None })
    }

    /// Returns the entry of a decided batch, and takes its commands from the backlog, along with the routine commands
    /// that fit. If another entry was written in the meantime, returns `None`, and the commands stay in the backlog to
    /// be decided again.
    fn accept_batch(&self, batch: UserBatch, sequence: u64, backlog: &mut Backlog) -> Option<EncodedEntry> {
        let (mut decided, decision_time) = batch.decided?;
        if batch.index != self.log.end() {
            backlog.discard_batch(decision_time);
            self.quorum.connections.counters.update(|counts| counts.discarded_entries += 1);
            return None;
        }
        let replies = match &mut decided {
            DecidedBatch::Open(entry) => &mut entry.replies,
            DecidedBatch::Closed(entry) => &mut entry.replies,
        };
        for ((pending, _), turn) in replies.iter_mut().zip(batch.turns) {
            *pending = backlog.finish(turn);
        }
        match decided {
            DecidedBatch::Open(mut entry) => {
                self.decider.fill(&mut entry, batch.index, &self.quorum.levels(), &mut backlog.cluster, None);
                Some(entry.encode(sequence, self.decider.world.clock.now()))
            }
            DecidedBatch::Closed(entry) => Some(entry),
        }
    }

    fn entry_base(&self, sequence: u64) -> EntryBase {
        let image = Image::clone(&self.image.borrow());
        EntryBase { image, index: self.log.end(), sequence, controllers: self.quorum.levels() }
    }

    /// Returns the first command of a term. It has the times of the failover if this node replaces another controller.
    fn activation(&self) -> PendingCommand {
        let node = self.decider.controller_config.node;
        let mut pending = PendingCommand::internal(Command::Activate { node }, "Activate");
        let times = self.quorum.connections.timeouts.lock().take_failover_times(Instant::now());
        let replaces_another = self.image.borrow().cluster().controller.is_some_and(|previous| previous.node != node);
        if let Some(times) = times.filter(|_| replaces_another) {
            [pending.origin.detection_ms, pending.origin.election_ms] = times.map(|it| it.as_millis().try_into().ok());
        }
        pending
    }

    /// Moves queued commands to the backlog, until there is an entry to build or to commit. Returns `false` if the term
    /// has ended or the queue is closed.
    ///
    /// Raft membership changes are made during this wait, so that they cannot take the log index that an in-flight
    /// metadata entry expects.
    async fn wait_for_work(
        &mut self,
        leader_term: LeaderTerm,
        backlog: &mut Backlog,
        batch: &mut Option<UserBatch>,
        reviews: &mut Interval,
    ) -> bool {
        loop {
            let are_users_due = batch.as_ref().map_or(backlog.has_user_commands(), |batch| batch.decided.is_some());
            let deadline = self.batch_deadline(batch.as_ref());
            let has_work = are_users_due || backlog.is_cluster_due(deadline);
            let wake_at = deadline.filter(|_| !backlog.cluster.is_empty());
            tokio::select! {
                biased;
                _ = self.quorum.leader_term_changed(leader_term) => return false,
                _ = reviews.tick() => self.reconciler.reconcile().await,
                () = receive_decision(batch.as_mut()) => {}
                () = ready(()), if has_work => break,
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
                pending = self.cluster_commands.recv() => match pending {
                    Some(pending) => backlog.push(pending),
                    None => return false,
                },
                Some(pending) = self.user_commands.recv(), if backlog.has_room_for_users() => backlog.push(pending),
            }
        }
        while let Ok(pending) = self.cluster_commands.try_recv() {
            backlog.push(pending);
        }
        while backlog.has_room_for_users()
            && let Ok(pending) = self.user_commands.try_recv()
        {
            backlog.push(pending);
        }
        true
    }

    /// Commits an entry through Raft, and responds to each of its commands.
    async fn commit(&self, leader_term: LeaderTerm, entry: EncodedEntry) -> Result<ControllerEpoch, ProposeError> {
        let EncodedEntry { payload, image: draft, epoch, min_isr_topics, is_failover, replies, started_at } = entry;
        let is_proposed = payload.is_some();
        let committed = match payload {
            Some(payload) => self.quorum.propose(leader_term, payload).await,
            None => self.catch_up(leader_term).await.map(|()| self.image.borrow().applied()),
        };
        if let Ok(index) = &committed {
            if is_failover {
                self.elections.record(*index, started_at.elapsed());
            }
            min_isr::warn_if_capped(&draft, &min_isr_topics);
        }
        for (pending, outcome) in replies {
            let response = match (outcome, &committed) {
                (Outcome::Settled(response), _) => response,
                (Outcome::Decided(reply), Ok(index)) => committed_at(*index, reply),
                // Another voter may have the entry, and commit it as the next leader.
                (Outcome::Decided(_), Err(ProposeError::NotLeader { leader }))
                    if is_proposed && pending.attempt.is_some() =>
                {
                    Err(DecisionError::Interrupted { leader: leader.clone() })
                }
                (Outcome::Decided(_), Err(error)) => Err(error.clone().into()),
            };
            pending.respond(response);
        }
        committed.map(|_| epoch)
    }

    async fn catch_up(&self, leader_term: LeaderTerm) -> Result<(), ProposeError> {
        let timed_out = |_| ProposeError::Unknown("timed out waiting for a quorum to confirm the leader".to_owned());
        timeout(self.quorum.commit_timeout(), self.quorum.catch_up(leader_term)).await.map_err(timed_out)?
    }

    fn not_active(&self) -> DecisionError {
        DecisionError::NotActive { leader: self.quorum.leader().map(|member| member.address) }
    }
}

/// Waits until the worker has decided `batch`, and stores the entry in it. Never returns if the worker has no batch.
async fn receive_decision(batch: Option<&mut UserBatch>) {
    let Some(batch) = batch.filter(|batch| batch.decided.is_none()) else { return std::future::pending().await };
    let entry = (&mut batch.receiver).await.expect("a worker should run every queued job before it exits");
    batch.decided = Some(entry);
}

impl Decider {
    /// Builds a Raft entry from the cluster's waiting commands.
    fn build_entry(&self, base: EntryBase, waiting: &mut VecDeque<PendingCommand>) -> EncodedEntry {
        let mut entry = PendingEntry::new(base.image);
        self.fill(&mut entry, base.index, &base.controllers, waiting, None);
        entry.encode(base.sequence, self.world.clock.now())
    }

    /// Decides users' commands. This runs on the worker.
    fn decide_batch(&self, base: EntryBase, waiting: &mut VecDeque<PendingCommand>) -> DecidedBatch {
        let mut entry = PendingEntry::new(base.image);
        self.fill(&mut entry, base.index, &base.controllers, waiting, Some(MAX_ENTRY_DECISION_TIME));
        if entry.bytes <= MAX_SHARED_BATCH_BYTES {
            return DecidedBatch::Open(entry);
        }
        DecidedBatch::Closed(entry.encode(base.sequence, self.world.clock.now()))
    }

    /// Adds waiting commands to an entry until it is full. Each command sees the effects of earlier commands.
    fn fill(
        &self,
        entry: &mut PendingEntry,
        index: MetadataIndex,
        controllers: &[ControllerLevel],
        waiting: &mut VecDeque<PendingCommand>,
        time_limit: Option<Duration>,
    ) {
        while entry.bytes < MAX_ENTRY_BYTES
            && entry.replies.len() < MAX_COMMANDS_PER_ENTRY
            && let Some(pending) = waiting.pop_front()
        {
            if let Some(outcome) = pending.attempt.and_then(|attempt| self.recall(entry, attempt)) {
                entry.replies.push((pending, outcome));
                continue;
            }

            let mut seed = [0; 16];
            self.world.entropy.fill(&mut seed);
            let env = Env {
                index,
                now: self.world.clock.now(),
                seed: u128::from_le_bytes(seed),
                caller: pending.origin.owner.clone(),
                defaults: self.controller_config.defaults,
                recovery: self.recovery,
                controllers,
                is_connected: &|node| self.contacts.is_recent(node.id, node.epoch, self.session_timeout),
                check_config: &dynamic_config::validate,
                check_combined: &|scope, set| {
                    dynamic_config::validate_together(&self.controller_config.settings, scope, set)
                },
                list_default: &dynamic_config::list_default,
            };
            entry.add(pending, &env);
            if time_limit.is_some_and(|limit| entry.started_at.elapsed() >= limit) {
                break;
            }
        }
    }

    /// Returns the outcome of an attempt that must not be decided, or `None` if its command is new.
    ///
    /// Only one entry is in flight, and a batch is discarded if the log grows while it is decided. An earlier attempt
    /// that can still be committed is therefore either in `entry` or in an entry that has been applied.
    fn recall(&self, entry: &PendingEntry, attempt: CommandAttempt) -> Option<Outcome> {
        let mut receipts = entry.origins.iter().filter_map(|origin| origin.receipt.as_deref());
        if let Some(receipt) = receipts.find(|receipt| receipt.command == attempt.id) {
            return Some(stored_reply(receipt.reply.clone()).map_or_else(Outcome::without_reply, Outcome::Decided));
        }
        match self.recent_commands.find(attempt) {
            Lookup::New => None,
            Lookup::Committed { index, reply } => {
                let repeat = |reply| Outcome::Settled(committed_at(index, reply));
                Some(stored_reply(reply).map_or_else(Outcome::without_reply, repeat))
            }
            Lookup::TooOld { applied } => Some(Outcome::Settled(Err(DecisionError::TooOld { applied }))),
        }
    }
}

impl PendingEntry {
    fn new(image: Image) -> Self {
        let state_hash = image.hash();
        let started_at = Instant::now();
        Self { state_hash, image, records: Vec::new(), origins: Vec::new(), replies: Vec::new(), bytes: 0, started_at }
    }

    fn encode(self, sequence: u64, wall: WallMillis) -> EncodedEntry {
        let Self { state_hash, image, records, origins, replies, started_at, .. } = self;
        let epoch = image.cluster().controller.map(|controller| controller.epoch).unwrap_or_default();
        let min_isr_topics = min_isr::affected_topics(&image, &records);
        let is_failover = records
            .iter()
            .any(|it| matches!(it, MetadataRecord::NodeFenced { .. } | MetadataRecord::NodeShuttingDown { .. }));
        let feature_level = image.cluster().feature_level;
        let is_empty = origins.is_empty();
        let header = MetadataHeader { controller_epoch: epoch, sequence, wall, state_hash, feature_level, origins };
        let payload = (!is_empty).then(|| codec::encode(&MetadataBatch { header, records }));
        EncodedEntry { payload, image, epoch, min_isr_topics, is_failover, replies, started_at }
    }

    fn add(&mut self, pending: PendingCommand, env: &Env<'_>) {
        let earlier_records = self.records.len();
        let reply = self.add_records(&pending, env);
        let record_count = (self.records.len() - earlier_records) as u32;

        // A resend needs a receipt even without records, unless the broker will try again with the same id.
        let is_transient = reply.as_ref().is_err_and(|rejection| rejection.code.is_transient());
        let is_last_resend = pending.attempt.is_some_and(|attempt| attempt.is_resend) && !is_transient;
        if record_count > 0 || is_last_resend {
            let receipt = pending.attempt.map(|attempt| Box::new(create_receipt(attempt.id, &reply)));
            let origin = RecordOrigin { record_count, receipt, ..pending.origin.clone() };
            // An origin can be much larger than its records, because it holds the reply and the client's id.
            self.bytes += codec::encode_origin(&origin).encoded_len();
            self.origins.push(origin);
        }
        self.replies.push((pending, Outcome::Decided(reply)));
    }

    /// Decides a command, adds its records to the entry, and returns its reply.
    fn add_records(&mut self, pending: &PendingCommand, env: &Env<'_>) -> Result<Reply, Rejection> {
        check_acl_version(&self.image, pending.origin.acl_version)?;
        let decision = decide(&self.image, &pending.command, env);
        let bytes = codec::encode_chunk(&decision.records).len();
        if bytes > MAX_COMMAND_BYTES {
            let message = format!("the change needs {bytes} bytes of metadata, but the limit is {MAX_COMMAND_BYTES}");
            return Err(Rejection { code: RejectionCode::PolicyViolation, message });
        }
        decision.records.iter().for_each(|record| self.image.apply(env.index, record));
        self.bytes += bytes;
        self.records.extend(decision.records);
        decision.reply
    }
}
