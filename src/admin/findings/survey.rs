//! Gathers the state of the cluster, which includes a report from every node.
//!
//! The image and the quorum's status are always current. The reports come from a *survey*, which all callers share:
//!
//! - A survey starts only when someone needs its result, so an idle cluster does no work.
//! - One survey runs at a time, and its responses are reused for a second unless the nodes change. The number of
//!   callers therefore does not determine the number of calls to other nodes.
//! - A frozen node delays a survey until the deadline. Callers that poll get the previous responses in the meantime.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::elections::RecentElections;
use super::finding::Finding;
use super::local::{LocalNode, REPORT_TIMEOUT, StartingNode, Target};
use super::state::{ClusterState, NodeResponse};
use super::{balance, diagnose, quorum};
use crate::admin::convert;
use crate::admin::handle::NodeHandle;
use crate::admin::mirror_status::{Observations, observe_all};
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::executor::Task;
use crate::base::ids::{ClusterIdentity, MetadataIndex, NodeId};
use crate::base::sync::Mutex;
use crate::controller::{self, Reassignment};
use crate::grpc::controller::{NodeReport, NodeReportRequest};
use crate::grpc::{join_hints, node_unavailable};
use crate::metadata::Image;
use crate::quorum::Member;
use crate::server::http_auth::AdminGate;
use crate::telemetry::{Condition, Health};

/// How long the responses of a survey are reused without starting another one.
const FRESH_AGE: Duration = Duration::from_secs(1);

/// How long they may stand in for a survey that is slow. This spans one survey that lasts until its deadline.
const MAX_AGE: Duration = Duration::from_secs(5);

/// How long after its start a survey is awaited if earlier responses can stand in. Responsive nodes need less.
const POLLING_WAIT: Duration = Duration::from_millis(100);

/// The least time between two rebalance plans, because tenants can change the metadata faster than it is planned.
const MIN_PLAN_INTERVAL_MS: u64 = 2_000;

/// Gathers the state of the cluster for all services of an admin port.
#[derive(Clone)]
pub(crate) struct Surveyor(Arc<Shared>);

struct Shared {
    local: LocalNode,
    health: Health,
    latest: watch::Sender<Option<Arc<Survey>>>,
    /// The start and the task of the last survey. A task of its own keeps it independent of the caller that started it.
    running: Mutex<Option<(Instant, Task)>>,
    plan: Mutex<Option<Plan>>,
}

struct Survey {
    finished_at: Instant,
    targets: Vec<Target>,
    /// The response of each target.
    responses: Vec<NodeResponse>,
    mirrors: Arc<Observations>,
}

struct Plan {
    made_at: WallMillis,
    index: MetadataIndex,
    steps: Arc<Vec<Reassignment>>,
}

impl Surveyor {
    pub fn new(node: NodeHandle, health: Health, gate: Arc<AdminGate>) -> Self {
        let local = LocalNode {
            node,
            starting: OnceLock::new(),
            gate,
            elections: RecentElections::default(),
            last_stall: Mutex::new(None),
            space_worker: OnceLock::new(),
        };
        let latest = watch::Sender::new(None);
        Self(Arc::new(Shared { local, health, latest, running: Mutex::new(None), plan: Mutex::new(None) }))
    }

    /// Lets the node send and request reports before it has joined its cluster.
    pub fn attach_starting(&self, starting: StartingNode) {
        self.0.local.starting.get_or_init(|| starting);
    }

    pub fn elections(&self) -> RecentElections {
        self.0.local.elections.clone()
    }

    /// Returns what keeps a node that has no cluster yet from forming or joining one. Contacts no other node.
    pub fn seed_obstacle(&self) -> Option<String> {
        self.0.local.starting.get()?.bootstrap.obstacle()
    }

    /// Handles another node's request for this node's report.
    pub async fn report(&self, request: NodeReportRequest) -> Result<NodeReport, Status> {
        Box::pin(self.0.local.respond(request)).await
    }

    /// Returns the state of the cluster within a few seconds, even if nodes are frozen or no controller is active.
    pub async fn gather(&self) -> Result<ClusterState, Status> {
        let handle = &self.0.local.node;
        let node = match handle.state() {
            Ok(node) => node,
            Err(error) => return Box::pin(self.gather_while_starting()).await.ok_or(error),
        };
        let known = Some(node.services.voters()).filter(|voters| !voters.is_empty());
        let voters = known.unwrap_or_else(|| self.stored_voters());
        let targets = list_targets(&*handle.image()?, &voters, Some(node.services.node));
        let survey = self.survey(&node.world, node.services.cluster, targets);
        let (quorum, responses) = join(Box::pin(handle.quorum_status()), Box::pin(survey)).await;

        let image = handle.image()?;
        let mut quorum = quorum?;
        if quorum.voters.is_empty() {
            // A broker that has never reached an active controller knows the voters only from its seeds.
            quorum = convert::leaderless_quorum(&image, voters, quorum.unreachable);
        }
        let now = node.world.clock.now();
        let mirrors = self.latest_mirrors();
        Ok(mark_wiped_voters(ClusterState { now, image, quorum, responses, mirrors, ..ClusterState::default() }))
    }

    fn latest_mirrors(&self) -> Arc<Observations> {
        let latest = self.0.latest.borrow();
        let usable = latest.as_ref().filter(|survey| survey.finished_at.elapsed() < MAX_AGE);
        usable.map(|survey| Arc::clone(&survey.mirrors)).unwrap_or_default()
    }

    /// Returns `None` if nothing is known to hold the node up.
    async fn gather_while_starting(&self) -> Option<ClusterState> {
        let StartingNode { world, bootstrap, .. } = self.0.local.starting.get()?;
        let now = world.clock.now();
        if let Some(obstacle) = bootstrap.obstacle() {
            return Some(ClusterState { now, seed_obstacle: Some(obstacle), ..ClusterState::default() });
        }
        let roster = bootstrap.roster().filter(|_| !self.0.health.is_met(Condition::QuorumLeader))?;
        let image = Arc::new(Image::default());
        let responses = self.survey(world, roster.cluster, list_targets(&image, &roster.controllers, None)).await;
        let silent = responses.iter().filter(|(_, response)| matches!(response, NodeResponse::Silence(_)));
        let unreachable = silent.map(|(node, _)| node.0).collect();
        let quorum = convert::leaderless_quorum(&image, roster.controllers, unreachable);
        Some(mark_wiped_voters(ClusterState { now, image, quorum, responses, ..ClusterState::default() }))
    }

    fn stored_voters(&self) -> Vec<Member> {
        let roster = self.0.local.starting.get().and_then(|starting| starting.bootstrap.roster());
        roster.map(|roster| roster.controllers).unwrap_or_default()
    }

    /// Fails with UNAVAILABLE, and with the finding that explains why, until the node has joined its cluster.
    pub async fn require_started(&self) -> Result<(), Status> {
        let Err(error) = self.0.local.node.state() else { return Ok(()) };
        let findings = Box::pin(self.gather_while_starting()).await.map(|state| diagnose(&state));
        let Some(finding) = findings.into_iter().flatten().next() else { return Err(error) };
        let message = format!("this node is still starting. {} [{}]", finding.sentence, finding.id.name());
        let command = finding.command.map(|command| format!("run `{command}`"));
        Err(node_unavailable(join_hints(message, finding.hint.into_iter().chain(command))))
    }

    /// Returns the responses of the `targets`. One that has changed since its query is left out until the next survey.
    async fn survey(
        &self,
        world: &World,
        cluster: ClusterIdentity,
        targets: Vec<Target>,
    ) -> BTreeMap<NodeId, NodeResponse> {
        let mut updates = self.0.latest.subscribe();
        let mut latest = updates.borrow_and_update().clone();
        let is_usable = |survey: &Arc<Survey>| survey.finished_at.elapsed() < MAX_AGE;
        let is_fresh = latest.as_ref().is_some_and(|it| it.finished_at.elapsed() < FRESH_AGE && it.targets == targets);
        if !is_fresh {
            let started_at = self.start_survey(world, cluster, &targets);
            let wait = if latest.as_ref().is_some_and(is_usable) { POLLING_WAIT } else { 2 * REPORT_TIMEOUT };
            let _ = timeout_at(started_at + wait, updates.changed()).await; // the earlier responses stand in
            latest = updates.borrow().clone();
        }

        let Some(survey) = latest.filter(is_usable) else {
            let silence = || NodeResponse::Silence("this node is too busy to collect the reports".to_owned());
            return targets.iter().map(|target| (target.id, silence())).collect();
        };
        let responses = survey.targets.iter().zip(&survey.responses);
        let current = responses.filter(|(target, _)| targets.contains(target));
        current.map(|(target, response)| (target.id, response.clone())).collect()
    }

    /// Starts a survey unless one is running, and returns the time at which the running one began.
    fn start_survey(&self, world: &World, cluster: ClusterIdentity, targets: &[Target]) -> Instant {
        let mut running = self.0.running.lock();
        if let Some((started_at, task)) = &*running
            && !task.is_finished()
        {
            return *started_at;
        }
        let shared = Arc::clone(&self.0);
        let own_world = world.clone();
        let targets = targets.to_vec();
        let survey = async move {
            let reports = Box::pin(shared.local.query_all(&own_world, cluster, &targets));
            let (responses, mirrors) = join(reports, Box::pin(observe_all(&shared.local.node))).await;
            let survey = Survey { finished_at: Instant::now(), targets, responses, mirrors: Arc::new(mirrors) };
            shared.latest.send_replace(Some(Arc::new(survey)));
        };
        let started_at = Instant::now();
        *running = Some((started_at, world.executor.spawn("admin.survey", Box::pin(survey))));
        started_at
    }

    /// Completes a gathered state with a rebalance plan, and returns its findings. Call this on a worker.
    pub fn diagnose(&self, state: &mut ClusterState) -> Vec<Finding> {
        if balance::needs_plan(&state.image) {
            state.plan = self.plan(state);
        }
        diagnose(state)
    }

    fn plan(&self, state: &ClusterState) -> Arc<Vec<Reassignment>> {
        let index = state.image.applied();
        let mut cached = self.0.plan.lock();
        if let Some(plan) = &*cached
            && (plan.index == index || state.now.0.abs_diff(plan.made_at.0) < MIN_PLAN_INTERVAL_MS)
        {
            return Arc::clone(&plan.steps);
        }
        let steps = Arc::new(controller::plan(&state.image, &Default::default()));
        *cached = Some(Plan { made_at: state.now, index, steps: Arc::clone(&steps) });
        steps
    }
}

/// Lists the brokers, the voters and this node, each once.
fn list_targets(image: &Image, voters: &[Member], own_id: Option<NodeId>) -> Vec<Target> {
    let unregistered = |id, address| (id, Target { id, address, active_epoch: None, is_broker: false });
    let mut targets = BTreeMap::new();
    targets.extend(own_id.map(|id| unregistered(id, String::new())));
    targets.extend(voters.iter().map(|voter| unregistered(voter.node, voter.address.clone())));
    for node in image.nodes().iter().filter(|node| node.is_broker()) {
        let address = node.registration.peer_address.clone();
        let active_epoch = node.is_active().then_some(node.epoch);
        targets.insert(node.id, Target { id: node.id, address, active_epoch, is_broker: true });
    }
    targets.into_values().collect()
}

/// Shows in the quorum's status which voters have lost their data. An active controller reports that by itself.
fn mark_wiped_voters(mut state: ClusterState) -> ClusterState {
    if state.quorum.leader.is_none() {
        let wiped: Vec<i32> = quorum::find_wiped_voters(&state).into_iter().map(|node| node.0).collect();
        for voter in state.quorum.voters.iter_mut().filter(|voter| wiped.contains(&voter.node_id)) {
            voter.problem = Some("the node has lost its data directory".to_owned());
        }
        state.quorum.wiped = wiped;
    }
    state
}
