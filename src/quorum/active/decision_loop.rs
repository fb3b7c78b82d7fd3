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
//! - A new leader applies all earlier entries first, and then writes a record that marks its activation.
//! - Records are proposed only in the term in which they were created.
//! - A response is sent once the command is committed. If the command changed nothing, the response is sent once a
//!   quorum has confirmed that this controller is still the leader.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};
use tracing::{info, warn};

use super::{dynamic_config, min_isr};
use crate::base::World;
use crate::base::ids::{ControllerEpoch, MetadataIndex, NodeId};
use crate::config::ResolvedConfig;
use crate::controller::{
    Command, CreateCluster, Defaults, Env, Rejection, RejectionCode, Reply, check_acl_version, decide,
};
use crate::metadata::record::{MetadataHeader, RecordOrigin};
use crate::metadata::{Image, MetadataBatch, MetadataRecord, StateHash, codec};
use crate::quorum::image::ImageReceiver;
use crate::quorum::limits::{MAX_COMMAND_BYTES, MAX_VOTER_SILENCE, VOTER_CHECK_INTERVAL};
use crate::quorum::liveness::stats::{ElectionTimes, LastContacts};
use crate::quorum::membership::reconciler::VoterReconciler;
use crate::quorum::raft::handle::{LeaderTerm, ProposeError, Quorum};
use crate::quorum::raft::log::RaftLog;

/// Maximum number of commands batched into one entry of the metadata log.
const MAX_COMMANDS_PER_ENTRY: usize = 512;

/// Once a metadata log entry has this size, no more commands are added to it. A single command may be larger.
const MAX_ENTRY_BYTES: usize = 1024 * 1024;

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
    pub command: Command,
    pub origin: RecordOrigin,
    pub responder: Option<oneshot::Sender<Result<CommittedReply, DecisionError>>>,
}

impl PendingCommand {
    /// Creates a command that the controller issues itself, so no caller waits for the response.
    pub fn internal(command: Command, api: &str) -> Self {
        Self { command, origin: internal_origin(api), responder: None }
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
    pub world: World,
    pub quorum: Quorum,
    pub log: RaftLog,
    pub image: ImageReceiver,
    pub contacts: LastContacts,
    pub elections: ElectionTimes,
    pub session_timeout: Duration,
    pub reconciler: VoterReconciler,
    pub controller_config: ControllerConfig,
    pub commands: mpsc::Receiver<PendingCommand>,
}

/// The commands and records of a Raft entry that has not been committed yet.
struct PendingEntry {
    /// The hash of the committed metadata before this entry's records are applied.
    state_hash: StateHash,
    /// The metadata that results from applying `records` to the committed metadata.
    image: Image,
    records: Vec<MetadataRecord>,
    origins: Vec<RecordOrigin>,
    replies: Vec<(PendingCommand, Result<Reply, Rejection>)>,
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
                pending = self.commands.recv() => match pending {
                    Some(pending) => pending.respond(Err(self.not_active())),
                    None => return false,
                },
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
                while let Ok(pending) = self.commands.try_recv() {
                    pending.respond(Err(self.not_active()));
                }
                sleep(ACTIVATION_RETRY).await;
                true
            }
        }
    }

    async fn run_term(&mut self, leader_term: LeaderTerm) -> Result<bool, ProposeError> {
        self.catch_up(leader_term).await?;
        let mut initial = VecDeque::from([self.activation()]);
        if self.image.borrow().cluster().id.is_none() {
            // An initial voter that has not reported its feature level in time is assumed to support only the first.
            drop(timeout(MAX_VOTER_SILENCE, self.quorum.wait_for_all_levels()).await);
            let create = Command::CreateCluster(self.controller_config.create_cluster.clone());
            initial.push_front(PendingCommand::internal(create, "CreateCluster"));
        }
        let first_entry = self.build_entry(&mut initial);
        let epoch = self.commit(leader_term, 0, first_entry).await?;
        info!(event = "controller.activated", term = leader_term.term, %epoch, "became the active controller");
        let mut waiting = VecDeque::new();
        self.reconciler.on_elected();
        let mut reviews = interval(VOTER_CHECK_INTERVAL);
        reviews.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for sequence in 1.. {
            if !self.collect_commands(leader_term, &mut waiting, &mut reviews).await {
                return Ok(!self.commands.is_closed());
            }
            let entry = self.build_entry(&mut waiting);
            if let Err(error) = self.commit(leader_term, sequence, entry).await {
                waiting.into_iter().for_each(|pending| pending.respond(Err(self.not_active())));
                return Err(error);
            }
        }
        Ok(true)
    }

    /// Returns the first command of a term. It has the times of the failover if this node replaces another controller.
    fn activation(&self) -> PendingCommand {
        let node = self.controller_config.node;
        let mut pending = PendingCommand::internal(Command::Activate { node }, "Activate");
        let times = self.quorum.connections.timeouts.lock().take_failover_times(Instant::now());
        let replaces_another = self.image.borrow().cluster().controller.is_some_and(|previous| previous.node != node);
        if let Some(times) = times.filter(|_| replaces_another) {
            [pending.origin.detection_ms, pending.origin.election_ms] = times.map(|it| it.as_millis().try_into().ok());
        }
        pending
    }

    /// Waits for a command, then moves the queued commands to `waiting`. Returns `false` if the term has ended or the
    /// queue is closed.
    ///
    /// Raft membership changes are made during this wait, so that they cannot take the log index that an in-flight
    /// metadata entry expects.
    async fn collect_commands(
        &mut self,
        leader_term: LeaderTerm,
        waiting: &mut VecDeque<PendingCommand>,
        reviews: &mut Interval,
    ) -> bool {
        while waiting.is_empty() {
            tokio::select! {
                biased;
                _ = self.quorum.leader_term_changed(leader_term) => return false,
                _ = reviews.tick() => self.reconciler.reconcile().await,
                pending = self.commands.recv() => match pending {
                    Some(pending) => waiting.push_back(pending),
                    None => return false,
                },
            }
        }
        while waiting.len() < MAX_COMMANDS_PER_ENTRY {
            let Ok(pending) = self.commands.try_recv() else { break };
            waiting.push_back(pending);
        }
        true
    }

    /// Builds a Raft entry from waiting commands until it is full. Each command sees the effects of earlier commands.
    fn build_entry(&self, waiting: &mut VecDeque<PendingCommand>) -> PendingEntry {
        let image = Image::clone(&self.image.borrow());
        let records = Vec::new();
        let origins = Vec::new();
        let replies = Vec::new();
        let state_hash = image.hash();
        let started_at = Instant::now();
        let mut entry = PendingEntry { state_hash, image, records, origins, replies, bytes: 0, started_at };
        let controllers = self.quorum.levels();
        while entry.bytes < MAX_ENTRY_BYTES
            && let Some(pending) = waiting.pop_front()
        {
            let mut seed = [0; 16];
            self.world.entropy.fill(&mut seed);
            let env = Env {
                index: self.log.end(),
                now: self.world.clock.now(),
                seed: u128::from_le_bytes(seed),
                defaults: self.controller_config.defaults,
                recovery: self.quorum.cluster.recovery,
                controllers: &controllers,
                is_connected: &|node| self.contacts.is_recent(node.id, node.epoch, self.session_timeout),
                check_config: &dynamic_config::validate,
                check_combined: &|scope, set| {
                    dynamic_config::validate_together(&self.controller_config.settings, scope, set)
                },
                list_default: &dynamic_config::list_default,
            };
            entry.add(pending, &env);
        }
        entry
    }

    /// Commits an entry through Raft, and responds to each of its commands.
    async fn commit(
        &self,
        leader_term: LeaderTerm,
        sequence: u64,
        entry: PendingEntry,
    ) -> Result<ControllerEpoch, ProposeError> {
        let PendingEntry { state_hash, image: draft, records, origins, replies, started_at, .. } = entry;
        let epoch = draft.cluster().controller.map(|controller| controller.epoch).unwrap_or_default();
        let topics = min_isr::affected_topics(&draft, &records);
        let is_failover = records
            .iter()
            .any(|it| matches!(it, MetadataRecord::NodeFenced { .. } | MetadataRecord::NodeShuttingDown { .. }));
        let committed = if records.is_empty() {
            self.catch_up(leader_term).await.map(|()| self.image.borrow().applied())
        } else {
            let feature_level = draft.cluster().feature_level;
            let wall = self.world.clock.now();
            let header = MetadataHeader { controller_epoch: epoch, sequence, wall, state_hash, feature_level, origins };
            self.quorum.propose(leader_term, codec::encode(&MetadataBatch { header, records })).await
        };
        if let Ok(index) = &committed {
            if is_failover {
                self.elections.record(*index, started_at.elapsed());
            }
            min_isr::warn_if_capped(&draft, &topics);
        }
        for (pending, reply) in replies {
            pending.respond(match &committed {
                Ok(index) => match reply {
                    Ok(reply) => Ok(CommittedReply { reply, index: *index }),
                    Err(rejection) => Err(DecisionError::Rejected { rejection, index: *index }),
                },
                Err(error) => Err(error.clone().into()),
            });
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

impl PendingEntry {
    fn add(&mut self, pending: PendingCommand, env: &Env<'_>) {
        if let Err(rejection) = check_acl_version(&self.image, pending.origin.acl_version) {
            return self.replies.push((pending, Err(rejection)));
        }
        let decision = decide(&self.image, &pending.command, env);
        let bytes = codec::encode_chunk(&decision.records).len();
        if bytes > MAX_COMMAND_BYTES {
            let message = format!("the change needs {bytes} bytes of metadata, but the limit is {MAX_COMMAND_BYTES}");
            return self.replies.push((pending, Err(Rejection { code: RejectionCode::PolicyViolation, message })));
        }
        if !decision.records.is_empty() {
            decision.records.iter().for_each(|record| self.image.apply(env.index, record));
            self.bytes += bytes;
            self.origins.push(RecordOrigin { record_count: decision.records.len() as u32, ..pending.origin.clone() });
            self.records.extend(decision.records);
        }
        self.replies.push((pending, decision.reply));
    }
}
