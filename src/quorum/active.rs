//! The active controller's decision loop: takes queued commands, decides each on a draft, has the facts committed,
//! answers.
//!
//! ```text
//!  commands ─► queue ─► draft = image + facts so far ─► one entry ─► Raft ─► committed and applied ─► answers
//!                │                                                │
//!                └── not active: refused at once                  └── failed: the draft is dropped, all hear of it
//! ```
//!
//! One entry is in flight at a time; meanwhile the next one gathers. So a draft always starts from the committed image,
//! and a batch costs one round of Raft whatever its size.
//!
//! Invariants: a leader term begins with everything committed before it applied, and its first fact says so; facts are
//! proposed only in the term they were decided in; an answer waits for its place in the log, and one that changed
//! nothing until a quorum has confirmed that this controller still leads.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};
use tracing::{info, warn};

use super::handle::{LeaderTerm, ProposeError, Quorum};
use super::image::Published;
use super::log::RaftLog;
use super::presence::Presence;
use super::settings;
use super::voters::Voters;
use crate::base::World;
use crate::base::ids::{ControllerEpoch, MetadataIndex, NodeId};
use crate::base::limits::{
    ACTIVATION_RETRY_MS, COMMAND_BYTES_MAX, COMMANDS_PER_ENTRY_MAX, ENTRY_BYTES_MAX, VOTER_SILENCE_MS_MAX,
    VOTERS_REVIEW_MS,
};
use crate::config::Resolved;
use crate::controller::{Command, CreateCluster, Defaults, Env, Refusal, Refused, Reply, decide};
use crate::metadata::record::{Header, Origin};
use crate::metadata::{Batch, Fact, Image, StateHash, codec};

/// What was decided, and where in the metadata log it is true.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    pub reply: Reply,
    pub index: MetadataIndex,
}

/// Why a command was not carried out, or perhaps not.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SubmitError {
    /// Certainly not done.
    #[error("this controller is not active{}", .leader.as_ref().map(|at| format!(", {at} is")).unwrap_or_default())]
    NotActive { leader: Option<String> },
    /// Decided, on what is so up to `index`: no.
    #[error("{refused}")]
    Refused { refused: Refused, index: MetadataIndex },
    /// Perhaps done, perhaps not; the metadata log will tell.
    #[error("it is unknown whether it was done: {0}")]
    Unknown(String),
}

impl From<ProposeError> for SubmitError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotActive { leader },
            ProposeError::Unknown(why) => Self::Unknown(why),
        }
    }
}

/// What a controller decides by, besides the image.
#[derive(Clone, Debug)]
pub struct ControllerConfig {
    pub node: NodeId,
    /// The first command of all, given by the first active controller.
    pub founding: CreateCluster,
    /// What a topic gets that does not ask for anything else.
    pub defaults: Defaults,
    /// Hold the bounds of what is set while the cluster runs.
    pub settings: Resolved,
}

/// A command on its way to a decision.
pub(super) struct PendingCommand {
    pub command: Command,
    pub origin: Origin,
    pub answer: Option<oneshot::Sender<Result<Answer, SubmitError>>>,
}

impl PendingCommand {
    /// A command that the controller gives itself: no caller waits for the answer.
    pub fn own(command: Command, api: &str) -> Self {
        Self { command, origin: own_origin(api), answer: None }
    }

    fn answer(self, answer: Result<Answer, SubmitError>) {
        // A caller that has gone away needs no answer.
        let _ = self.answer.map(|waiting| waiting.send(answer));
    }
}

/// The origin of the commands that the controller gives itself.
pub(super) fn own_origin(api: &str) -> Origin {
    Origin { api: api.to_owned(), ..Origin::default() }
}

/// The decision loop of one node. It also runs while another node leads: then it refuses every command.
pub(super) struct Active {
    pub world: World,
    pub quorum: Quorum,
    pub log: RaftLog,
    pub image: Published,
    pub presence: Presence,
    pub session_timeout: Duration,
    pub voters: Voters,
    pub controller_config: ControllerConfig,
    pub commands: mpsc::Receiver<PendingCommand>,
}

/// Decided, not yet committed.
struct Drafted {
    /// Of the committed image that it starts from.
    state_hash: StateHash,
    /// With all the facts so far.
    image: Image,
    facts: Vec<Fact>,
    origins: Vec<Origin>,
    parked: Vec<(PendingCommand, Result<Reply, Refused>)>,
    bytes: usize,
}

impl Active {
    /// Decides in the terms that this node leads and refuses commands in all others, until every sender is gone.
    pub async fn run(mut self) {
        loop {
            let leader_term = self.quorum.leader_term();
            let goes_on = if leader_term.is_ours {
                self.lead(leader_term).await
            } else {
                self.refuse_until_changed(leader_term).await
            };
            if !goes_on {
                return;
            }
        }
    }

    /// Refuses every command, naming the leader, until the term changes; false once every sender is gone.
    async fn refuse_until_changed(&mut self, leader_term: LeaderTerm) -> bool {
        loop {
            tokio::select! {
                biased;
                alive = self.quorum.leader_term_changed(leader_term) => return alive,
                asked = self.commands.recv() => match asked {
                    Some(asked) => asked.answer(Err(self.not_active())),
                    None => return false,
                },
            }
        }
    }

    /// Decides for one leader term. After a failure the draft is dropped, and it starts anew in this term or the next.
    async fn lead(&mut self, leader_term: LeaderTerm) -> bool {
        match self.rule(leader_term).await {
            Ok(goes_on) => goes_on,
            Err(error) => {
                warn!(event = "controller.stumbled", term = leader_term.term, %error, "a term did not go on");
                while let Ok(asked) = self.commands.try_recv() {
                    asked.answer(Err(self.not_active()));
                }
                sleep(Duration::from_millis(ACTIVATION_RETRY_MS)).await;
                true
            }
        }
    }

    async fn rule(&mut self, leader_term: LeaderTerm) -> Result<bool, ProposeError> {
        self.catch_up(leader_term).await?;
        let mut opening =
            VecDeque::from([PendingCommand::own(Command::Activate { node: self.controller_config.node }, "Activate")]);
        if self.image.borrow().cluster().id.is_none() {
            // A founder that stays silent counts as the oldest release that it could be.
            drop(timeout(Duration::from_millis(VOTER_SILENCE_MS_MAX), self.quorum.all_levels_told()).await);
            opening.push_front(PendingCommand::own(
                Command::CreateCluster(self.controller_config.founding.clone()),
                "Found",
            ));
        }
        let opened = self.decide(&mut opening);
        let epoch = self.commit(leader_term, 0, opened).await?;
        info!(event = "controller.activated", term = leader_term.term, %epoch, "this controller is active");
        let mut waiting = VecDeque::new();
        self.voters.begin();
        let mut reviews = interval(Duration::from_millis(VOTERS_REVIEW_MS));
        reviews.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for sequence in 1.. {
            if !self.gather(leader_term, &mut waiting, &mut reviews).await {
                return Ok(!self.commands.is_closed());
            }
            let drafted = self.decide(&mut waiting);
            if let Err(error) = self.commit(leader_term, sequence, drafted).await {
                waiting.into_iter().for_each(|asked| asked.answer(Err(self.not_active())));
                return Err(error);
            }
        }
        Ok(true)
    }

    /// Waits until there is something to decide, and takes all there is; false when there will be nothing. Meanwhile
    /// the members of the quorum may change: no entry is in flight, and none will get an index that another one was to
    /// have.
    async fn gather(
        &mut self,
        leader_term: LeaderTerm,
        waiting: &mut VecDeque<PendingCommand>,
        reviews: &mut Interval,
    ) -> bool {
        while waiting.is_empty() {
            tokio::select! {
                biased;
                _ = self.quorum.leader_term_changed(leader_term) => return false,
                _ = reviews.tick() => self.voters.review().await,
                asked = self.commands.recv() => match asked {
                    Some(asked) => waiting.push_back(asked),
                    None => return false,
                },
            }
        }
        while waiting.len() < COMMANDS_PER_ENTRY_MAX {
            let Ok(asked) = self.commands.try_recv() else { break };
            waiting.push_back(asked);
        }
        true
    }

    /// Decides the waiting commands, each on a draft that holds what was decided before it, until an entry is full.
    fn decide(&self, waiting: &mut VecDeque<PendingCommand>) -> Drafted {
        let image = Image::clone(&self.image.borrow());
        let (facts, origins, parked) = (Vec::new(), Vec::new(), Vec::new());
        let mut drafted = Drafted { state_hash: image.hash(), image, facts, origins, parked, bytes: 0 };
        let controllers = self.quorum.levels();
        while drafted.bytes < ENTRY_BYTES_MAX
            && let Some(asked) = waiting.pop_front()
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
                hears: &|node| self.presence.has(node.id, node.epoch, self.session_timeout),
                check_config: &settings::check,
                check_together: &|scope, set| settings::check_together(&self.controller_config.settings, scope, set),
                list_default: &settings::list_default,
            };
            drafted.take(asked, &env);
        }
        drafted
    }

    /// Has a draft committed, and answers all that is in it.
    async fn commit(
        &self,
        leader_term: LeaderTerm,
        sequence: u64,
        drafted: Drafted,
    ) -> Result<ControllerEpoch, ProposeError> {
        let Drafted { state_hash, image: draft, facts, origins, parked, .. } = drafted;
        let epoch = draft.cluster().controller.map(|controller| controller.epoch).unwrap_or_default();
        let placed = if facts.is_empty() {
            self.catch_up(leader_term).await.map(|()| self.image.borrow().applied())
        } else {
            let feature_level = draft.cluster().feature_level;
            let wall = self.world.clock.now();
            let header = Header { controller_epoch: epoch, sequence, wall, state_hash, feature_level, origins };
            self.quorum.propose(leader_term, codec::encode(&Batch { header, facts })).await
        };
        for (asked, reply) in parked {
            asked.answer(match &placed {
                Ok(index) => match reply {
                    Ok(reply) => Ok(Answer { reply, index: *index }),
                    Err(refused) => Err(SubmitError::Refused { refused, index: *index }),
                },
                Err(error) => Err(error.clone().into()),
            });
        }
        placed.map(|_| epoch)
    }

    async fn catch_up(&self, leader_term: LeaderTerm) -> Result<(), ProposeError> {
        let late = |_| ProposeError::Unknown("no quorum confirms the term".to_owned());
        timeout(self.quorum.commit_timeout(), self.quorum.catch_up(leader_term)).await.map_err(late)?
    }

    fn not_active(&self) -> SubmitError {
        SubmitError::NotActive { leader: self.quorum.leader().map(|member| member.address) }
    }
}

impl Drafted {
    fn take(&mut self, asked: PendingCommand, env: &Env<'_>) {
        let decision = decide(&self.image, &asked.command, env);
        let bytes = codec::encode_chunk(&decision.facts).len();
        if bytes > COMMAND_BYTES_MAX {
            let message =
                format!("this would take {bytes} bytes of metadata at once, {COMMAND_BYTES_MAX} is the limit");
            return self.parked.push((asked, Err(Refused { refusal: Refusal::PolicyViolation, message })));
        }
        if !decision.facts.is_empty() {
            decision.facts.iter().for_each(|fact| self.image.apply(env.index, fact));
            self.bytes += bytes;
            self.origins.push(Origin { facts: decision.facts.len() as u32, ..asked.origin.clone() });
            self.facts.extend(decision.facts);
        }
        self.parked.push((asked, decision.reply));
    }
}
