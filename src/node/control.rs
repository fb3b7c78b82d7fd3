//! Starts a node's control plane: joins or bootstraps the cluster, and runs a controller if the node is one.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::select;
use tokio::time::sleep;
use tracing::{info, warn};

use super::error::StartError;
use super::identity::{DirectoryStage, NodeIdentity, load_or_create_directory_id};
use super::{health, recovery};
use crate::base::World;
use crate::base::error::HintedError;
use crate::base::executor::Task;
use crate::base::ids::{DirectoryId, NodeId};
use crate::base::mutants::Mutant;
use crate::config::internal_topics::InternalTopic;
use crate::config::{NodeConfig, Origin, SeedConfig, cluster_settings, key};
use crate::controller::liveness::FailureDetectorConfig;
use crate::controller::{CreateCluster, Defaults, SetSecurityStage};
use crate::metadata::record::FeatureLevel;
use crate::quorum::{
    Bootstrap, BootstrapState, Controller, ControllerConfig, ControllerTasks, Discovery, HardState, ImageState,
    LocalNode, Member, Quorum, QuorumError, RaftLog, RaftTuning, Roster, SeedCheck, SetOnce, StateMachine,
    allocate_node_id, follow_controllers, request_join, spawn_maintenance,
};
use crate::telemetry::{Condition, Health};

/// How often a node with the controller role asks to join the quorum.
const QUORUM_JOIN_INTERVAL: Duration = Duration::from_secs(1);

/// Delay between successive voters' attempts to bootstrap the cluster, so that the attempts do not compete.
const BOOTSTRAP_STAGGER: Duration = Duration::from_secs(2);

/// The services that handle control-plane requests from other nodes. `quorum` and `controller` are set later.
#[derive(Clone)]
pub(super) struct ControlServices {
    pub bootstrap: Bootstrap,
    pub quorum: SetOnce<Quorum>,
    pub controller: SetOnce<Controller>,
}

/// A controller's running control plane. Dropping it stops its tasks, but does not stop Raft.
pub(super) struct ControlPlane {
    quorum: Quorum,
    controller: Controller,
    _watchers: [Task; 2],
    _housekeeping: Vec<Task>,
    _tasks: ControllerTasks,
}

/// Starts a controller on this running broker once the controller quorum has room for another voter.
pub(super) async fn promote_to_controller(
    (world, config, health): (World, NodeConfig, Health),
    peer_address: String,
    mut identity: NodeIdentity,
    services: ControlServices,
) {
    let startup =
        Startup { world: &world, config: &config, health: &health, peer_address: &peer_address, initial_stage: None };
    startup.wait_for_vacancy(&identity, &services).await;
    info!(
        event = "node.controller_starting",
        node = %identity.node,
        "the quorum needs another voter, so this node is becoming a controller"
    );
    match startup.start_controller(&mut identity, &services).await {
        Ok(_running) => pending().await,
        Err(error) => world.executor.failure().report(error),
    }
}

/// The shared inputs for starting the control plane.
pub(super) struct Startup<'a> {
    pub world: &'a World,
    pub config: &'a NodeConfig,
    pub health: &'a Health,
    /// The peer address that this node advertises.
    pub peer_address: &'a str,
    /// The security stage of a new cluster, if this node creates one that is not open.
    pub initial_stage: Option<SetSecurityStage>,
}

impl Startup<'_> {
    /// Creates the peer port's services. `known` is the node's stored identity, if it has one.
    pub fn control_services(&self, known: Option<&NodeIdentity>) -> Result<ControlServices, StartError> {
        let seeds = match &self.config.seeds {
            SeedConfig::Peers(seeds) => seeds.iter().map(ToString::to_string).collect(),
            SeedConfig::Alone => Vec::new(),
        };
        let directory = match known {
            Some(known) => known.directory,
            None => self.new_directory_id(&seeds)?,
        };
        let me = LocalNode {
            directory,
            incarnation: self.world.entropy.next_u64(),
            address: self.peer_address.to_owned(),
            node: self.config.node_id,
            cluster: self.config.cluster_id(),
            seeds,
            is_controller: self.config.roles.controller,
        };
        let status = match known {
            None => BootstrapState::Empty,
            Some(NodeIdentity { stage: DirectoryStage::Founding, roster, .. }) => {
                BootstrapState::Bootstrapping { plan: roster.clone(), is_listening: false }
            }
            Some(NodeIdentity { stage: DirectoryStage::Formatted, roster, .. }) => {
                BootstrapState::Member(roster.clone().with_address(directory, self.peer_address))
            }
        };
        let disk = Arc::clone(&self.world.disk);
        let data_dir = self.config.data_dir.clone();
        let persist = move |plan: &Roster| initial_voter_identity(plan, directory)?.write(&*disk, &data_dir);
        let bootstrap = Bootstrap::new(me, status, Box::new(persist));
        Ok(ControlServices { bootstrap, quorum: SetOnce::default(), controller: SetOnce::default() })
    }

    /// Returns the id of a data directory that has not joined a cluster yet. The id is written to disk only if seed
    /// nodes are configured, because otherwise no other node can learn it before the cluster exists.
    fn new_directory_id(&self, seeds: &[String]) -> Result<DirectoryId, StartError> {
        let generate_id = || DirectoryId(self.world.entropy.uuid());
        if seeds.is_empty() {
            return Ok(generate_id());
        }
        let stored = load_or_create_directory_id(&*self.world.disk, &self.config.data_dir, seeds, generate_id);
        stored.map_err(|cause| self.data_dir_error(cause))
    }

    fn data_dir_error(&self, cause: io::Error) -> StartError {
        StartError::DataDirectory { path: self.config.data_dir.clone(), cause }
    }

    /// Joins or bootstraps the cluster, and starts the controller if this node should run one.
    pub async fn join(
        &self,
        known: Option<NodeIdentity>,
        services: &ControlServices,
    ) -> Result<(NodeIdentity, Option<ControlPlane>), StartError> {
        let mut identity = match known {
            Some(identity) => {
                let identity = recovery::rejoin(self.world, &self.config.data_dir, &services.bootstrap, identity);
                self.confirm(identity.await?, &services.bootstrap).await?
            }
            None => self.find_cluster(&services.bootstrap).await?,
        };
        check_roles(self.config, &identity)?;
        self.health.set(Condition::Cluster, true);
        self.health.set(Condition::Vote, !(self.config.roles.controller && identity.has_lost_vote()));
        let is_controller_only = self.config.roles.controller && !self.config.roles.broker;
        if is_controller_only && !self.runs_raft(&identity)? {
            self.wait_for_vacancy(&identity, services).await;
        }
        if is_controller_only || self.runs_raft(&identity)? {
            let control = self.start_controller(&mut identity, services).await?;
            return Ok((identity, Some(control)));
        }
        self.health.set(Condition::Metadata, true); // without a local controller, the broker tracks the metadata
        Ok((identity, None))
    }

    /// Returns whether to start Raft, which is the case if a controller has used this data directory. This includes a
    /// node that was removed from the quorum while it was down, so that the voters can tell it of its removal.
    fn runs_raft(&self, identity: &NodeIdentity) -> Result<bool, StartError> {
        let has_metadata = || identity.has_store(&*self.world.disk, &self.config.data_dir);
        let has_role = self.config.roles.controller;
        Ok(identity.is_controller() || has_role && has_metadata().map_err(|cause| self.data_dir_error(cause))?)
    }

    /// Waits until the quorum has a vacancy for this node.
    async fn wait_for_vacancy(&self, identity: &NodeIdentity, services: &ControlServices) {
        let me = self.member(identity);
        loop {
            let roster = services.bootstrap.roster().unwrap_or_else(|| identity.roster.clone());
            let addresses = roster.controllers.iter().map(|member| member.address.clone()).collect();
            match request_join(self.world, roster.cluster, addresses, &me, false).await {
                Some(true) => return,
                // The quorum has no vacancy, so another node has replaced this one as a voter.
                Some(false) => self.health.set(Condition::Vote, true),
                None => {}
            }
            sleep(QUORUM_JOIN_INTERVAL).await;
        }
    }

    fn member(&self, identity: &NodeIdentity) -> Member {
        Member { node: identity.node, directory: identity.directory, address: self.peer_address.to_owned() }
    }

    /// Checks that the seed nodes belong to this node's cluster. On a broker, also updates the list of controllers.
    async fn confirm(&self, identity: NodeIdentity, bootstrap: &Bootstrap) -> Result<NodeIdentity, StartError> {
        let ours = identity.roster.cluster;
        let before = identity.roster.by_directory(identity.directory).map(|member| member.address.as_str());
        if let Some(address) = before.filter(|before| *before != self.peer_address)
            && bootstrap.has_duplicate_at(self.world, address).await
        {
            let path = self.config.data_dir.clone();
            let address = address.to_owned();
            return Err(StartError::CopiedDirectory { path, node: identity.node, address });
        }
        match bootstrap.check_seeds(self.world, &identity.roster).await {
            SeedCheck::OtherCluster { seed, cluster } => {
                let path = self.config.data_dir.clone();
                Err(StartError::ForeignSeed { path, ours, seed, theirs: Box::new(cluster) })
            }
            SeedCheck::Rebootstrapped { seed } => {
                warn!(
                    event = "bootstrap.seed_replaced",
                    seed,
                    "a controller lost its data directory and bootstrapped another cluster. This node keeps its data \
                     and waits for its own controllers. See docs/recovery.md"
                );
                Ok(identity)
            }
            SeedCheck::SameCluster(roster) if !identity.is_controller() => Ok(NodeIdentity { roster, ..identity }),
            SeedCheck::SameCluster(_) | SeedCheck::NoResponse => Ok(identity),
        }
    }

    /// Finds or bootstraps a cluster for an unformatted node. Waits indefinitely for the seeds to be reachable.
    async fn find_cluster(&self, bootstrap: &Bootstrap) -> Result<NodeIdentity, StartError> {
        let directory = bootstrap.directory();
        let failed = |cause| self.data_dir_error(cause);
        let found = match &self.config.seeds {
            SeedConfig::Alone if self.config.roles.controller => {
                let plan = self.single_node_plan(bootstrap);
                bootstrap.adopt_plan(&plan).map_err(failed)?;
                Discovery::Plan(plan)
            }
            SeedConfig::Alone => return Err(StartError::NoSeeds),
            SeedConfig::Peers(_) => bootstrap.discover(self.world).await.map_err(failed)?,
        };
        match found {
            Discovery::Plan(plan) => {
                let cluster = plan.cluster.id;
                let controllers = plan.controllers.len();
                info!(event = "cluster.bootstrapping", %cluster, controllers, "bootstrapping a new cluster");
                initial_voter_identity(&plan, directory).map_err(failed)
            }
            Discovery::Cluster { roster, node } => {
                let is_initial_voter = roster.by_directory(directory).is_some();
                let node = match self.config.node_id.filter(|_| !is_initial_voter).or(node) {
                    Some(node) => node,
                    None => allocate_node_id(self.world, &roster, directory).await,
                };
                let directory = match roster.controllers.iter().find(|known| known.node == node) {
                    Some(before) if Mutant::WipedVoterVotes.is_enabled() => before.directory,
                    _ => directory,
                };
                info!(event = "cluster.joined", cluster = %roster.cluster.id, %node, "joined the cluster");
                let identity = NodeIdentity { stage: DirectoryStage::Formatted, node, directory, roster };
                identity.write(&*self.world.disk, &self.config.data_dir).map_err(failed)?;
                bootstrap.mark_member(identity.roster.clone());
                Ok(identity)
            }
        }
    }

    /// Returns the bootstrap plan for a single-node cluster.
    fn single_node_plan(&self, bootstrap: &Bootstrap) -> Roster {
        let node = self.config.node_id.unwrap_or(NodeId(1));
        let me = Member { node, directory: bootstrap.directory(), address: self.peer_address.to_owned() };
        let cluster = bootstrap.new_identity(self.world);
        Roster { cluster, controllers: vec![me] }
    }

    /// Starts a controller, and waits until it knows the Raft leader and has applied the metadata of the current term.
    async fn start_controller(
        &self,
        identity: &mut NodeIdentity,
        services: &ControlServices,
    ) -> Result<ControlPlane, StartError> {
        let dir = identity.store_path(&self.config.data_dir);
        let failed = |cause: io::Error| StartError::Metadata { path: dir.clone(), cause: HintedError::from_io(&cause) };
        let worker = self.world.executor.worker("raft-log");
        let stores = self.world.stores.clone();
        let disk = self.world.disk.clone();
        let writer = Arc::clone(&worker);
        let owner = identity.clone();
        let data_dir = self.config.data_dir.clone();
        // Opening the store blocks on disk I/O, so use a worker: this node may already be serving clients.
        let open = move || {
            let path = owner.create_store_directory(&*disk, &data_dir)?;
            let store = stores.open(&path)?;
            let floor = HardState::open(&*disk, &path)?;
            let log = RaftLog::open(Arc::clone(&store), writer, floor)?;
            Ok((store, log))
        };
        let (store, log) = worker.call(open).await.map_err(failed)?;
        let (metadata, image) = ImageState::new();
        let recent_commands = metadata.recent_commands();
        let machine = StateMachine::new(store, self.world.executor.worker("raft-state"), metadata);
        let cluster = identity.roster.cluster;
        let me = self.member(identity);
        let quorum = Quorum::start(self.world, cluster, me, log.clone(), machine, self.tuning()).await?;
        let quorum = quorum.with_max_level(FeatureLevel::max_supported(&self.config.settings));
        quorum.update_addresses(&identity.roster.controllers);
        let controller_config = self.controller_config(identity);
        let (controller, tasks) = Controller::start(
            self.world,
            &quorum,
            log,
            image,
            recent_commands,
            controller_config,
            self.failure_detector_config(),
        );
        services.quorum.set(quorum.clone());
        services.controller.set(controller.clone());
        services.bootstrap.mark_listening();
        let executor = &self.world.executor;
        let health = Box::pin(health::watch_quorum(controller.clone(), self.health.clone()));
        let moves = Box::pin(follow_controllers(self.world.clone(), services.bootstrap.clone(), quorum.clone()));
        let watchers =
            [executor.spawn_essential("node.health", health), executor.spawn_essential("node.controllers", moves)];
        let mut periodic = spawn_maintenance(self.world, &controller, &self.config.settings);
        periodic.push(controller.start_history(self.world, &self.config.data_dir, &self.config.settings));
        let plane = ControlPlane { quorum, controller, _housekeeping: periodic, _tasks: tasks, _watchers: watchers };
        self.wait_for_leader(identity, services, &plane).await?;
        Ok(plane)
    }

    /// Runs Raft until it stops, and returns the reason. An initial voter of a new cluster first initialises the Raft
    /// group, unless a voter listed earlier in the bootstrap plan has already done so.
    async fn run_raft(
        &self,
        identity: &NodeIdentity,
        services: &ControlServices,
        quorum: &Quorum,
    ) -> Result<HintedError, QuorumError> {
        if identity.stage == DirectoryStage::Founding && !quorum.is_initialized().await? {
            for _ in 0..identity.roster.position_of(identity.directory) {
                sleep(BOOTSTRAP_STAGGER).await;
            }
            services.bootstrap.prepare(self.world, &identity.roster).await;
            quorum.initialize(identity.roster.controllers.clone()).await?;
        }
        quorum.campaign_if_alone().await;
        Ok(quorum.stopped().await)
    }

    /// Runs Raft until there is a leader, then validates the metadata and stores the current voters.
    async fn wait_for_leader(
        &self,
        identity: &mut NodeIdentity,
        services: &ControlServices,
        plane: &ControlPlane,
    ) -> Result<(), StartError> {
        let roster = &identity.roster;
        select! {
            biased;
            ended = self.run_raft(identity, services, &plane.quorum) => {
                return Err(StartError::ControllerStopped { cause: ended? });
            }
            () = wait_until_current(&plane.controller) => {}
        }
        let ours = plane.controller.image().cluster().id;
        if ours != Some(roster.cluster.id) {
            return Err(StartError::ClusterMismatch { ours: roster.cluster.id, found: ours.unwrap_or_default() });
        }
        let active_level = plane.controller.image().cluster().feature_level;
        if active_level > FeatureLevel::max_supported(&self.config.settings) {
            return Err(StartError::FeatureLevelTooHigh { level: active_level });
        }
        let roster = Roster { cluster: roster.cluster, controllers: plane.quorum.voters() };
        let updated = NodeIdentity { stage: DirectoryStage::Formatted, roster, ..identity.clone() };
        if updated != *identity {
            updated.write(&*self.world.disk, &self.config.data_dir).map_err(|cause| self.data_dir_error(cause))?;
            *identity = updated;
        }
        services.bootstrap.mark_member(identity.roster.clone());
        Ok(())
    }

    fn controller_config(&self, identity: &NodeIdentity) -> ControllerConfig {
        let settings = &self.config.settings;
        let roster = &identity.roster;
        let initial_voters = roster.controllers.iter().map(|member| (member.node, member.directory)).collect();
        let count =
            |key| usize::try_from(settings.number(key)).expect("a validated count setting should be at least 1");
        let configs = cluster_settings(settings);
        let create_cluster =
            CreateCluster { cluster: roster.cluster, initial_voters, configs, security: self.initial_stage.clone() };
        ControllerConfig {
            node: identity.node,
            create_cluster,
            defaults: Defaults {
                partitions: count(key!("num.partitions")),
                internal_partitions: InternalTopic::ALL.map(|topic| topic.partitions.map_or(1, count)),
                replication_factor: count(key!("default.replication.factor")),
                is_factor_capped: *settings.origin::<i64>(key!("default.replication.factor")) == Origin::Default,
                delete_grace_ms: settings.number(key!("dohle.topic.delete.grace.ms")),
                max_metadata_bytes: settings.number(key!("dohle.metadata.max.bytes")).try_into().unwrap_or(usize::MAX),
                max_tenant_partitions: settings.number(key!("dohle.tenant.max.partitions")).unsigned_abs(),
            },
            settings: settings.clone(),
        }
    }

    fn tuning(&self) -> RaftTuning {
        let number = |key| self.config.settings.number(key).unsigned_abs();
        let snapshot_after_entries = number(key!("dohle.quorum.snapshot.entries"));
        RaftTuning {
            election_ms: number(key!("dohle.quorum.election.timeout.ms")),
            request_ms: number(key!("dohle.quorum.request.timeout.ms")),
            snapshot_after_entries,
            kept_entries: 20 * snapshot_after_entries,
            ..RaftTuning::default()
        }
    }

    fn failure_detector_config(&self) -> FailureDetectorConfig {
        let session_ms = self.config.settings.number(key!("broker.session.timeout.ms"));
        let session_ms =
            u64::try_from(session_ms).expect("broker.session.timeout.ms should have been validated to be at least 1");
        FailureDetectorConfig::for_session_timeout(Duration::from_millis(session_ms))
    }
}

/// Returns the identity that the bootstrap plan assigns to the initial voter that owns `directory`.
fn initial_voter_identity(plan: &Roster, directory: DirectoryId) -> io::Result<NodeIdentity> {
    let not_in_plan = || io::Error::other("the bootstrap plan does not include this data directory");
    let node = plan.by_directory(directory).ok_or_else(not_in_plan)?.node;
    Ok(NodeIdentity { stage: DirectoryStage::Founding, node, directory, roster: plan.clone() })
}

/// Waits until the controller has applied the metadata of the current leader's term.
async fn wait_until_current(controller: &Controller) {
    loop {
        let last = (controller.image().applied(), controller.leader_term());
        if controller.is_current() {
            return;
        }
        if !controller.changed(last).await {
            return pending().await; // Raft has stopped, which `run_raft` reports
        }
    }
}

/// Checks that the configured roles match the node's role in the stored quorum.
fn check_roles(config: &NodeConfig, identity: &NodeIdentity) -> Result<(), StartError> {
    match (identity.is_controller(), config.roles.controller) {
        (true, false) => Err(StartError::MissingControllerRole),
        (false, true) if identity.has_lost_vote() => {
            warn!(
                event = "node.vote_lost",
                node = %identity.node,
                "this node was a voter, but with a different data directory. It can vote again only if a majority of \
                 the voters have kept their data. Run `dohle status` to see whether the quorum needs a recovery"
            );
            Ok(())
        }
        (false, true) => {
            info!(
                event = "node.controller_on_standby",
                "this node is a standby, and will become a controller when the quorum has a vacancy"
            );
            Ok(())
        }
        (true, true) | (false, false) => Ok(()),
    }
}
