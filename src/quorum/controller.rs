//! The public interface of a controller: submitting commands, the metadata feed, and broker sessions.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::Stream;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::Status;

use super::active::decision_loop::{
    CommittedReply, ControllerConfig, Decider, DecisionError, DecisionLoop, PendingCommand,
};
use super::feed::FeedSubscriber;
use super::history::HistoryStore;
use super::image::ImageReceiver;
use super::limits::MAX_VOTER_SILENCE;
use super::liveness::probes::{SuspectProber, SuspectsReceiver};
use super::liveness::sessions::{Session, SessionEvent, SessionId, SessionMonitor};
use super::liveness::stats::{ElectionTimes, FailoverStats, LastContacts};
use super::membership::raft_members::{MemberProgress, VoterSets};
use super::membership::reconciler::VoterReconciler;
use super::raft::counters::RaftCounts;
use super::raft::handle::{LeaderTerm, Quorum};
use super::raft::log::RaftLog;
use super::raft::types::{Member, RaftId};
use super::recent_commands::{CommandAttempt, RecentCommands};
use super::set_once::SetOnce;
use crate::base::World;
use crate::base::executor::{Task, Worker};
use crate::base::ids::{ClusterIdentity, MetadataIndex};
use crate::config::ResolvedConfig;
use crate::controller::liveness::FailureDetectorConfig;
use crate::controller::{Command, Priority};
use crate::grpc::controller as proto;
use crate::metadata::Image;
use crate::metadata::record::RecordOrigin;

/// Capacity of each of the active controller's two command queues. Senders wait while their queue is full.
const MAX_QUEUED_COMMANDS: usize = 1024;

/// Capacity of the controller's queue of broker session events. Each session reserves a slot for its close event.
const MAX_QUEUED_SESSION_EVENTS: usize = 16 * 1024;

/// A cloneable handle to this node's controller, which may be active or a standby.
#[derive(Clone)]
pub struct Controller {
    quorum: Quorum,
    log: RaftLog,
    image: ImageReceiver,
    detector_config: FailureDetectorConfig,
    cluster_commands: mpsc::Sender<PendingCommand>,
    user_commands: mpsc::Sender<PendingCommand>,
    /// The worker that encodes snapshots for the metadata feed.
    feed_worker: Arc<dyn Worker>,
    codec_worker: Arc<dyn Worker>,
    events: mpsc::Sender<SessionEvent>,
    suspects: SuspectsReceiver,
    reconciler: VoterReconciler,
    failovers: FailoverStats,
    elections: ElectionTimes,
    history: SetOnce<HistoryStore>,
    next_stream_id: Arc<AtomicU64>,
}

/// The background tasks of a controller. Dropping this value stops them.
#[must_use = "the controller stops when these tasks are dropped"]
pub struct ControllerTasks {
    _crash_election: Task,
    _sessions: Task,
    _active: Task,
}

impl Controller {
    /// Starts the controller's tasks on top of the quorum's log and metadata image.
    pub fn start(
        world: &World,
        quorum: &Quorum,
        log: RaftLog,
        image: ImageReceiver,
        recent_commands: RecentCommands,
        controller_config: ControllerConfig,
        detector_config: FailureDetectorConfig,
    ) -> (Self, ControllerTasks) {
        let (cluster_commands, cluster_command_rx) = mpsc::channel(MAX_QUEUED_COMMANDS);
        let (user_commands, user_command_rx) = mpsc::channel(MAX_QUEUED_COMMANDS);
        let (events, event_rx) = mpsc::channel(MAX_QUEUED_SESSION_EVENTS);
        let (suspects_tx, suspects) = watch::channel(Vec::new());
        let reconciler = VoterReconciler::new(quorum.clone(), image.clone(), controller_config.settings.clone());
        let controller = Self {
            quorum: quorum.clone(),
            log: log.clone(),
            image: image.clone(),
            detector_config,
            cluster_commands: cluster_commands.clone(),
            user_commands,
            feed_worker: world.executor.worker("controller"),
            codec_worker: world.executor.worker("controller"),
            events,
            suspects,
            reconciler: reconciler.clone(),
            failovers: FailoverStats::default(),
            elections: ElectionTimes::default(),
            history: SetOnce::default(),
            next_stream_id: Arc::default(),
        };
        let contacts = LastContacts::default();
        let decider = Decider {
            world: world.clone(),
            contacts: contacts.clone(),
            session_timeout: detector_config.session_timeout,
            recovery: quorum.cluster.recovery,
            recent_commands,
            controller_config,
        };
        let active = DecisionLoop {
            quorum: quorum.clone(),
            log,
            image: image.clone(),
            elections: controller.elections.clone(),
            reconciler,
            decider: Arc::new(decider),
            worker: world.executor.worker("controller"),
            cluster_commands: cluster_command_rx,
            user_commands: user_command_rx,
        };
        let sessions = SessionMonitor {
            network: Arc::clone(&world.network),
            quorum: quorum.clone(),
            image,
            contacts,
            commands: cluster_commands,
            events: event_rx,
            prober: SuspectProber::new(quorum.me().node(), Arc::clone(&world.network), suspects_tx),
            failovers: controller.failovers.clone(),
            detector_config,
        };
        let metadata = controller.image.clone();
        let is_stopping_or_fenced = move |id| metadata.borrow().nodes().get(id).is_some_and(|node| !node.is_active());
        let tasks = ControllerTasks {
            _crash_election: quorum.spawn_crash_watcher(world, is_stopping_or_fenced),
            _sessions: world.executor.spawn_essential("controller.sessions", Box::pin(sessions.run())),
            _active: world.executor.spawn_essential("controller.active", Box::pin(active.run())),
        };
        (controller, tasks)
    }

    /// Starts recording the metadata history under `data_dir`. Dropping the task stops the recording.
    pub(crate) fn start_history(&self, world: &World, data_dir: &Path, settings: &ResolvedConfig) -> Task {
        let source = (self.quorum.clone(), self.log.clone(), self.image.clone());
        let (store, task) = HistoryStore::start(world, (data_dir, settings), source);
        self.history.set(store);
        task
    }

    pub(crate) fn history(&self) -> Result<&HistoryStore, Status> {
        self.history.get()
    }

    /// Returns the worker that converts users' large commands and replies from and to their protobuf messages.
    pub(crate) fn codec_worker(&self) -> &Arc<dyn Worker> {
        &self.codec_worker
    }

    pub(crate) fn cluster(&self) -> ClusterIdentity {
        self.quorum.cluster
    }

    /// Returns the latest metadata image on this controller.
    pub fn image(&self) -> Arc<Image> {
        Arc::clone(&self.image.borrow())
    }

    /// Returns a receiver that is notified of each new metadata image.
    pub(crate) fn watch_image(&self) -> ImageReceiver {
        self.image.clone()
    }

    /// Returns whether the local metadata is recent enough to name the current Raft leader as the active controller.
    pub fn is_current(&self) -> bool {
        let active = self.image.borrow().cluster().controller.map(|controller| controller.node);
        active.is_some() && active == self.leader_term().leader.map(RaftId::node)
    }

    /// Returns whether the local metadata was recently confirmed to be up to date.
    pub(crate) fn is_fresh(&self) -> bool {
        self.quorum.is_fresh()
    }

    /// Returns whether this controller is the leader and a quorum has recently confirmed that.
    pub(crate) fn is_active(&self) -> bool {
        self.quorum.is_confirmed_leader()
    }

    /// Returns whether this controller is the active one or has had recent contact with the leader.
    pub(crate) fn is_participating(&self) -> bool {
        self.quorum.is_participating()
    }

    /// Returns a description, including the address, of each voter to which there is no connection.
    pub(crate) fn unreachable_voters(&self) -> Vec<String> {
        self.quorum.unreachable_voters()
    }

    /// Returns whether this controller is the Raft leader and has lost contact with at least one voter.
    pub(crate) fn has_silent_voter(&self) -> bool {
        let limit = MAX_VOTER_SILENCE;
        let is_silent = |it: &MemberProgress| it.is_voter && it.last_contact.is_none_or(|silence| silence > limit);
        self.leader_term().is_leader && self.quorum.progress().iter().any(is_silent)
    }

    /// Returns statistics on how long this controller took to move partition leadership off failed brokers.
    pub(crate) fn failovers(&self) -> &FailoverStats {
        &self.failovers
    }

    /// Waits until the metadata, the Raft term or the leader differs from `since`. Returns `false` on shutdown.
    pub async fn changed(&self, since: (MetadataIndex, LeaderTerm)) -> bool {
        let mut image = self.image.clone();
        tokio::select! {
            biased;
            newer = image.wait_for(|image| image.applied() > since.0) => newer.is_ok(),
            alive = self.quorum.leader_term_changed(since.1) => alive,
        }
    }

    pub(crate) fn leader_term(&self) -> LeaderTerm {
        self.quorum.leader_term()
    }

    /// Returns the member that this controller voted for, or accepted as the leader, in the current term.
    pub(crate) fn voted_for(&self) -> Option<RaftId> {
        self.log.vote_and_last_id().0.map(|vote| vote.leader_id.node_id)
    }

    /// Returns the index of the next entry of this controller's Raft log.
    pub(crate) fn raft_log_end(&self) -> MetadataIndex {
        self.log.end()
    }

    pub(crate) fn raft_counts(&self) -> RaftCounts {
        self.quorum.connections.counters.get()
    }

    /// Returns the current Raft leader, if it is known.
    pub(crate) fn leader(&self) -> Option<Member> {
        self.quorum.leader()
    }

    /// Submits a command, and waits until its records are committed and applied on this node.
    pub async fn submit(&self, command: Command, origin: RecordOrigin) -> Result<CommittedReply, DecisionError> {
        self.submit_attempt(command, origin, None).await
    }

    /// Like [`Self::submit`]. All attempts with the same id return the result of the one that was committed.
    pub async fn submit_attempt(
        &self,
        command: Command,
        origin: RecordOrigin,
        attempt: Option<CommandAttempt>,
    ) -> Result<CommittedReply, DecisionError> {
        let (responder, response) = oneshot::channel();
        let shutting_down = || DecisionError::NotActive { leader: None };
        let queue = if command.priority() == Priority::User { &self.user_commands } else { &self.cluster_commands };
        let pending = PendingCommand { command: Arc::new(command), origin, attempt, responder: Some(responder) };
        queue.send(pending).await.map_err(|_| shutting_down())?;
        response.await.unwrap_or_else(|_| Err(DecisionError::Unknown("the controller is shutting down".to_owned())))
    }

    /// Fails unless this controller is active. The error holds the active controller's address, if it is known.
    fn check_active(&self) -> Result<(), Option<String>> {
        if self.quorum.is_confirmed_leader() {
            return Ok(());
        }
        Err(self.leader().map(|leader| leader.address).filter(|_| !self.leader_term().is_leader))
    }

    /// Handles a node's request to join the quorum, and returns whether the quorum has room for the node as a voter. If
    /// this controller is not active, returns an error that holds the active controller's address.
    pub(crate) fn on_join(&self, member: Member, runs_raft: bool) -> Result<bool, Option<String>> {
        self.check_active()?;
        if self.image().nodes().directory_of(member.node).is_none() {
            let reserve = Command::ReserveNodeId { node: member.node, directory: member.directory };
            // Dropping the command on a full queue is harmless: the node requests to join again before it can vote.
            drop(self.cluster_commands.try_send(PendingCommand::internal(reserve, "ReserveNodeId")));
        }
        Ok(self.reconciler.on_join(member, runs_raft))
    }

    /// Returns the voters with their current addresses.
    pub fn voters(&self) -> Vec<Member> {
        self.quorum.voters()
    }

    /// Returns the current set of Raft voters, or both the old and the new set during a membership change.
    pub fn voter_sets(&self) -> Option<VoterSets> {
        self.quorum.voter_sets()
    }

    /// Returns this controller's Raft id.
    pub fn id(&self) -> RaftId {
        self.quorum.me()
    }

    /// Returns whether this controller is a voter rather than a learner.
    pub fn is_voter(&self) -> bool {
        self.quorum.is_voter()
    }

    /// Returns the state of the quorum. On a standby controller, returns an error with the active controller's address.
    pub fn describe(&self) -> Result<proto::QuorumState, Option<String>> {
        self.check_active()?;
        let leader_term = self.leader_term();
        let state = |MemberProgress { member, is_voter: _, last, last_contact }| proto::MemberState {
            max_feature_level: self.quorum.level_of(Member::raft_id(&member)).map(|level| level.0),
            member: Some(proto::Member {
                node_id: member.node.0,
                directory_id: member.directory.0.0.to_vec().into(),
                address: member.address,
            }),
            last_index: last.map(|index| index.0),
            last_contact_ms_ago: last_contact.map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        };
        let settled = self.quorum.committed_voters();
        let (voters, learners): (Vec<_>, Vec<_>) =
            self.quorum.progress().into_iter().partition(|it| settled.contains(&it.member.raft_id()));
        Ok(proto::QuorumState {
            leader: self.quorum.me().node().0,
            term: leader_term.term,
            committed: self.image.borrow().applied().0,
            is_reconfiguring: voters.iter().any(|it| !it.is_voter) || learners.iter().any(|it| it.is_voter),
            voters: voters.into_iter().map(state).collect(),
            learners: learners.into_iter().map(state).collect(),
            election_micros: self.elections.get(),
        })
    }

    /// Streams the metadata log, starting at index `next`.
    pub fn feed(&self, next: MetadataIndex) -> impl Stream<Item = io::Result<proto::FeedFrame>> + use<> {
        let worker = Arc::clone(&self.feed_worker);
        FeedSubscriber::new(self.quorum.clone(), self.log.clone(), self.image.clone(), worker, next).frames()
    }

    /// Serves a node's heartbeat stream: records each message and responds to it.
    pub fn session<S>(&self, requests: S) -> impl Stream<Item = Result<proto::SessionReply, Status>> + use<S>
    where
        S: Stream<Item = Result<proto::SessionRequest, Status>> + Unpin,
    {
        let session = Session {
            requests,
            quorum: self.quorum.clone(),
            events: self.events.clone(),
            suspects: self.suspects.clone(),
            stream: SessionId(self.next_stream_id.fetch_add(1, Ordering::Relaxed)),
            session_timeout: self.detector_config.session_timeout,
            cluster: self.quorum.cluster,
            open: None,
        };
        session.into_responses()
    }
}
