//! A controller as the API sees it: commands, the metadata feed, sessions.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::Stream;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::Status;

use super::active::{Active, Answer, ControllerConfig, PendingCommand, SubmitError};
use super::failovers::Failovers;
use super::feed::Subscriber;
use super::handle::{LeaderTerm, Quorum};
use super::image::Published;
use super::inquiries::{Inquiries, Silent};
use super::log::RaftLog;
use super::members::{Progress, VoterSets};
use super::presence::Presence;
use super::sessions::{Event, Session, Sessions, StreamId};
use super::types::{Member, RaftId};
use super::voters::Voters;
use crate::base::World;
use crate::base::executor::Task;
use crate::base::ids::{ClusterIdentity, MetadataIndex};
use crate::base::limits::{COMMANDS_QUEUE_MAX, SESSION_EVENTS_QUEUE_MAX, VOTER_SILENCE_MS_MAX};
use crate::controller::Command;
use crate::controller::liveness::FailureDetectorConfig;
use crate::metadata::Image;
use crate::metadata::record::Origin;
use crate::rpc::controller as proto;

/// One controller of the quorum, active or not. Clones are the same one.
#[derive(Clone)]
pub struct Controller {
    quorum: Quorum,
    log: RaftLog,
    image: Published,
    patience: FailureDetectorConfig,
    commands: mpsc::Sender<PendingCommand>,
    events: mpsc::Sender<Event>,
    silent: Silent,
    voters: Voters,
    failovers: Failovers,
    streams: Arc<AtomicU64>,
}

/// What runs for a controller; dropping it stops that.
#[must_use = "a controller decides nothing without its tasks"]
pub struct ControllerTasks {
    _haste: Task,
    _sessions: Task,
    _active: Task,
}

impl Controller {
    /// Starts deciding and listening, on the quorum's log and image.
    pub fn start(
        world: &World,
        quorum: &Quorum,
        log: RaftLog,
        image: Published,
        controller_config: ControllerConfig,
        patience: FailureDetectorConfig,
    ) -> (Self, ControllerTasks) {
        let (commands, asked) = mpsc::channel(COMMANDS_QUEUE_MAX);
        let (events, told) = mpsc::channel(SESSION_EVENTS_QUEUE_MAX);
        let (list, silent) = watch::channel(Vec::new());
        let voters = Voters::new(quorum.clone(), image.clone(), controller_config.settings.clone());
        let controller = Self {
            quorum: quorum.clone(),
            log: log.clone(),
            image: image.clone(),
            patience,
            commands: commands.clone(),
            events,
            silent,
            voters: voters.clone(),
            failovers: Failovers::default(),
            streams: Arc::default(),
        };
        let presence = Presence::default();
        let active = Active {
            world: world.clone(),
            quorum: quorum.clone(),
            log,
            image: image.clone(),
            presence: presence.clone(),
            session_timeout: patience.session_timeout,
            voters,
            controller_config,
            commands: asked,
        };
        let sessions = Sessions {
            network: Arc::clone(&world.network),
            quorum: quorum.clone(),
            image,
            presence,
            commands,
            events: told,
            inquiries: Inquiries::new(quorum.me().node(), Arc::clone(&world.network), list),
            failovers: controller.failovers.clone(),
            patience,
        };
        let tasks = ControllerTasks {
            _haste: quorum.hasten(world),
            _sessions: world.executor.spawn_essential("controller.sessions", Box::pin(sessions.run())),
            _active: world.executor.spawn_essential("controller.active", Box::pin(active.run())),
        };
        (controller, tasks)
    }

    pub fn cluster(&self) -> ClusterIdentity {
        self.quorum.cluster
    }

    /// The newest image that is applied here.
    pub fn image(&self) -> Arc<Image> {
        Arc::clone(&self.image.borrow())
    }

    /// Every image that is applied here, as it comes.
    pub fn images(&self) -> Published {
        self.image.clone()
    }

    /// Whether the image here reaches up to the present leader term: its active controller is the quorum's leader.
    pub fn is_current(&self) -> bool {
        let active = self.image.borrow().cluster().controller.map(|controller| controller.node);
        active.is_some() && active == self.leader_term().leader.map(RaftId::node)
    }

    /// Whether this controller leads, and a quorum has heard so a moment ago.
    pub fn rules(&self) -> bool {
        self.quorum.rules()
    }

    /// Whether this controller leads the quorum or is led, and not only remembers it.
    pub fn takes_part(&self) -> bool {
        self.quorum.takes_part()
    }

    /// The other controllers that are not reached, each with the address that is dialled.
    pub fn unreached(&self) -> Vec<String> {
        self.quorum.unreached()
    }

    /// Returns whether this controller leads and has lost contact with another voter.
    pub fn has_silent_voter(&self) -> bool {
        let limit = Duration::from_millis(VOTER_SILENCE_MS_MAX);
        let is_silent = |it: &Progress| it.is_voter && it.heard.is_none_or(|silence| silence > limit);
        self.leader_term().is_ours && self.quorum.progress().iter().any(is_silent)
    }

    /// How quickly dead nodes were replaced, as far as this controller had it done.
    pub fn failovers(&self) -> &Failovers {
        &self.failovers
    }

    /// Waits until the image or the leader term is another than `since`; false once neither will be.
    pub async fn changed(&self, since: (MetadataIndex, LeaderTerm)) -> bool {
        let mut image = self.image.clone();
        tokio::select! {
            biased;
            newer = image.wait_for(|image| image.applied() > since.0) => newer.is_ok(),
            alive = self.quorum.leader_term_changed(since.1) => alive,
        }
    }

    pub fn leader_term(&self) -> LeaderTerm {
        self.quorum.leader_term()
    }

    /// Who leads the quorum: whom to ask.
    pub fn leader(&self) -> Option<Member> {
        self.quorum.leader()
    }

    /// Has a command decided, and answers when what was decided is committed and applied here.
    pub async fn submit(&self, command: Command, origin: Origin) -> Result<Answer, SubmitError> {
        let (answer, answered) = oneshot::channel();
        let stops = || SubmitError::NotActive { leader: None };
        let asked = PendingCommand { command, origin, answer: Some(answer) };
        self.commands.send(asked).await.map_err(|_| stops())?;
        answered.await.unwrap_or_else(|_| Err(SubmitError::Unknown("this controller stops".to_owned())))
    }

    /// The address of the active controller, if this one is not.
    fn check_active(&self) -> Result<(), Option<String>> {
        if self.quorum.rules() {
            return Ok(());
        }
        Err(self.leader().map(|leader| leader.address).filter(|_| !self.leader_term().is_ours))
    }

    /// A node asks for a place among the controllers. Whether there is one, if this controller is the active one; the
    /// address of the one that is, if not.
    pub fn apply(&self, member: Member, runs_raft: bool) -> Result<bool, Option<String>> {
        self.check_active()?;
        if self.image().nodes().directory_of(member.node).is_none() {
            let reserve = Command::ReserveNodeId { node: member.node, directory: member.directory };
            // If there is no room for it now: a node asks more than once before it has a place.
            drop(self.commands.try_send(PendingCommand::own(reserve, "ReserveNodeId")));
        }
        Ok(self.voters.apply(member, runs_raft))
    }

    /// The controllers that vote, where they are found now.
    pub fn voters(&self) -> Vec<Member> {
        self.quorum.voters()
    }

    /// Whose votes count for this controller.
    pub fn voter_sets(&self) -> Option<VoterSets> {
        self.quorum.voter_sets()
    }

    /// Who this controller is to the others.
    pub fn id(&self) -> RaftId {
        self.quorum.me()
    }

    /// Whether this controller has a vote, and does not only hear what the others decide.
    pub fn votes(&self) -> bool {
        self.quorum.votes()
    }

    /// How the quorum stands, if this controller is the active one; the address of the one that is, if not.
    pub fn describe(&self) -> Result<proto::QuorumState, Option<String>> {
        self.check_active()?;
        let leader_term = self.leader_term();
        let state = |Progress { member, is_voter: _, last, heard }| proto::MemberState {
            feature_level_max: self.quorum.level_of(Member::raft_id(&member)).map(|level| level.0),
            member: Some(proto::Member {
                node_id: member.node.0,
                directory_id: member.directory.0.0.to_vec().into(),
                address: member.address,
            }),
            last: last.map(|index| index.0),
            heard_ms_ago: heard.map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        };
        let settled = self.quorum.settled_voters();
        let (voters, learners): (Vec<_>, Vec<_>) =
            self.quorum.progress().into_iter().partition(|it| settled.contains(&it.member.raft_id()));
        Ok(proto::QuorumState {
            leader: self.quorum.me().node().0,
            term: leader_term.term,
            committed: self.image.borrow().applied().0,
            is_changing: voters.iter().any(|it| !it.is_voter) || learners.iter().any(|it| it.is_voter),
            voters: voters.into_iter().map(state).collect(),
            learners: learners.into_iter().map(state).collect(),
        })
    }

    /// The metadata log from this entry on.
    pub fn feed(&self, next: MetadataIndex) -> impl Stream<Item = io::Result<proto::FeedFrame>> + use<> {
        Subscriber::new(self.quorum.clone(), self.log.clone(), self.image.clone(), next).frames()
    }

    /// Serves one node's stream: counts what it says, and answers each message.
    pub fn session<Up>(&self, up: Up) -> impl Stream<Item = Result<proto::SessionDown, Status>> + use<Up>
    where
        Up: Stream<Item = Result<proto::SessionUp, Status>> + Unpin,
    {
        let session = Session {
            up,
            quorum: self.quorum.clone(),
            events: self.events.clone(),
            silent: self.silent.clone(),
            stream: StreamId(self.streams.fetch_add(1, Ordering::Relaxed)),
            session_timeout: self.patience.session_timeout,
            cluster: self.quorum.cluster,
            open: None,
        };
        session.answers()
    }
}
