//! A node's part in the control plane: finds its cluster, and is a controller of it where it is one.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::select;
use tokio::time::sleep;
use tracing::{info, warn};

use super::error::StartError;
use super::identity::{Identity, Stage, of_empty_directory};
use super::{health, recovery};
use crate::base::World;
use crate::base::executor::Task;
use crate::base::ids::{DirectoryId, NodeId};
use crate::base::limits::{FOUNDER_TURN_MS, PLACE_ASKED_MS};
use crate::base::mutants::Mutant;
use crate::config::{NodeConfig, Seeds, agreed_settings};
use crate::controller::liveness::FailureDetectorConfig;
use crate::controller::{CreateCluster, Defaults};
use crate::metadata::record::FeatureLevel;
use crate::quorum::{
    Bootstrap, Confirmed, Controller, ControllerConfig, ControllerTasks, Discovery, HardState, Machine, Member,
    Metadata, Newcomer, Quorum, QuorumError, RaftLog, Roster, SetOnce, Standing, Tuning, allocate_node_id,
    ask_for_place, follow_controllers, housekeeping,
};
use crate::telemetry::{Condition, Health};

/// What the API of the peer port hands requests to, as far as it is there.
#[derive(Clone)]
pub(super) struct ControlServices {
    pub bootstrap: Bootstrap,
    pub quorum: SetOnce<Quorum>,
    pub controller: SetOnce<Controller>,
}

/// The running control plane of a controller; dropping it ends its tasks, but not its part in Raft.
pub(super) struct ControlPlane {
    quorum: Quorum,
    controller: Controller,
    _watching: [Task; 2],
    _housekeeping: Vec<Task>,
    _tasks: ControllerTasks,
}

/// Has a broker become a controller too, once the quorum has a place for it.
pub(super) async fn take_place(
    (world, config, health): (World, NodeConfig, Health),
    peer_address: String,
    mut identity: Identity,
    services: ControlServices,
) {
    let start = Start { world: &world, config: &config, health: &health, peer_address: &peer_address };
    start.until_there_is_a_place(&identity, &services).await;
    info!(event = "node.takes_place", node = %identity.node, "this node becomes a controller");
    match start.controller(&mut identity, &services).await {
        Ok(_running) => pending().await,
        Err(error) => world.executor.failure().tell(error.to_string()),
    }
}

/// What a start works on.
pub(super) struct Start<'a> {
    pub world: &'a World,
    pub config: &'a NodeConfig,
    pub health: &'a Health,
    /// Where others find this node.
    pub peer_address: &'a str,
}

impl Start<'_> {
    /// What the peer port's API needs, for a node that knows this about itself.
    pub fn control_services(&self, known: Option<&Identity>) -> Result<ControlServices, StartError> {
        let seeds = match &self.config.seeds {
            Seeds::Peers(seeds) => seeds.iter().map(ToString::to_string).collect(),
            Seeds::Alone => Vec::new(),
        };
        let directory = match known {
            Some(known) => known.directory,
            None => self.new_directory(&seeds)?,
        };
        let me = Newcomer {
            directory,
            run: self.world.entropy.number(),
            address: self.peer_address.to_owned(),
            node: self.config.node_id,
            cluster: self.config.cluster_id(),
            seeds,
            is_controller: self.config.roles.controller,
            level_max: FeatureLevel::max_with(&self.config.settings),
        };
        let standing = match known {
            None => Standing::Empty,
            Some(Identity { stage: Stage::Founding, roster, .. }) => {
                Standing::Founding { plan: roster.clone(), is_listening: false }
            }
            Some(Identity { stage: Stage::Formatted, roster, .. }) => {
                Standing::Member(roster.clone().at(directory, self.peer_address))
            }
        };
        let (disk, data_dir) = (Arc::clone(&self.world.disk), self.config.data_dir.clone());
        let keep = move |plan: &Roster| founding(plan, directory)?.write(&*disk, &data_dir);
        let bootstrap = Bootstrap::new(me, standing, Box::new(keep));
        Ok(ControlServices { bootstrap, quorum: SetOnce::default(), controller: SetOnce::default() })
    }

    /// An id for a directory that belongs to no cluster. Without seeds no other node is told it before there is a
    /// cluster.
    fn new_directory(&self, seeds: &[String]) -> Result<DirectoryId, StartError> {
        let draw = || DirectoryId(self.world.entropy.uuid());
        if seeds.is_empty() {
            return Ok(draw());
        }
        let kept = of_empty_directory(&*self.world.disk, &self.config.data_dir, seeds, draw);
        kept.map_err(|cause| self.unusable(cause))
    }

    fn unusable(&self, cause: io::Error) -> StartError {
        StartError::DataDirectory { path: self.config.data_dir.clone(), cause }
    }

    /// Has the node find its place in a cluster, and starts its controller if it has one there.
    pub async fn join(
        &self,
        known: Option<Identity>,
        services: &ControlServices,
    ) -> Result<(Identity, Option<ControlPlane>), StartError> {
        let mut identity = match known {
            Some(identity) => {
                let identity = recovery::rejoin(self.world, &self.config.data_dir, &services.bootstrap, identity);
                self.confirm(identity.await?, &services.bootstrap).await?
            }
            None => self.find_cluster(&services.bootstrap).await?,
        };
        check_roles(self.config, &identity)?;
        self.health.set(Condition::Cluster, true);
        self.health.set(Condition::Vote, !(self.config.roles.controller && identity.has_lost_its_vote()));
        let is_nothing_else = self.config.roles.controller && !self.config.roles.broker;
        if is_nothing_else && !self.runs_raft(&identity)? {
            self.until_there_is_a_place(&identity, services).await;
        }
        if is_nothing_else || self.runs_raft(&identity)? {
            let control = self.controller(&mut identity, services).await?;
            return Ok((identity, Some(control)));
        }
        self.health.set(Condition::Metadata, true); // the broker has it, where there is no controller
        Ok((identity, None))
    }

    /// Whether this node has been a controller on this disk: then it is one again, or learns from the others that it is
    /// none any more.
    fn runs_raft(&self, identity: &Identity) -> Result<bool, StartError> {
        let has_metadata = || identity.has_store(&*self.world.disk, &self.config.data_dir);
        let has_role = self.config.roles.controller;
        Ok(identity.is_controller() || has_role && has_metadata().map_err(|cause| self.unusable(cause))?)
    }

    /// Waits until the quorum wants another controller.
    async fn until_there_is_a_place(&self, identity: &Identity, services: &ControlServices) {
        let me = self.member(identity);
        loop {
            let roster = services.bootstrap.roster().unwrap_or_else(|| identity.roster.clone());
            let addresses = roster.controllers.iter().map(|member| member.address.clone()).collect();
            match ask_for_place(self.world, roster.cluster, addresses, &me, false).await {
                Some(true) => return,
                Some(false) => self.health.set(Condition::Vote, true), // others have taken the place that it had
                None => {}
            }
            sleep(Duration::from_millis(PLACE_ASKED_MS)).await;
        }
    }

    fn member(&self, identity: &Identity) -> Member {
        Member { node: identity.node, directory: identity.directory, address: self.peer_address.to_owned() }
    }

    /// Asks the seeds of a node that has a cluster whether it is theirs. A broker learns from them where the
    /// controllers are now.
    async fn confirm(&self, identity: Identity, bootstrap: &Bootstrap) -> Result<Identity, StartError> {
        let ours = identity.roster.cluster;
        let before = identity.roster.in_directory(identity.directory).map(|member| member.address.as_str());
        if let Some(address) = before.filter(|before| *before != self.peer_address)
            && bootstrap.has_twin_at(self.world, address).await
        {
            let (path, address) = (self.config.data_dir.clone(), address.to_owned());
            return Err(StartError::Copied { path, node: identity.node, address });
        }
        match bootstrap.confirm(self.world, &identity.roster).await {
            Confirmed::Others { seed, cluster } => {
                let path = self.config.data_dir.clone();
                Err(StartError::SeedsOfOthers { path, ours, seed, theirs: Box::new(cluster) })
            }
            Confirmed::Rebootstrapped { seed } => {
                warn!(
                    event = "bootstrap.seed_replaced",
                    seed,
                    "a controller lost its data directory and bootstrapped another cluster. This node keeps its data \
                     and waits for its own controllers. See docs/recovery.md"
                );
                Ok(identity)
            }
            Confirmed::Ours(roster) if !identity.is_controller() => Ok(Identity { roster, ..identity }),
            Confirmed::Ours(_) | Confirmed::Unanswered => Ok(identity),
        }
    }

    /// Finds the cluster of a node that has none. May take as long as it takes its seeds to be there.
    async fn find_cluster(&self, bootstrap: &Bootstrap) -> Result<Identity, StartError> {
        let directory = bootstrap.directory();
        let failed = |cause| self.unusable(cause);
        let found = match &self.config.seeds {
            Seeds::Alone if self.config.roles.controller => {
                let plan = self.alone(bootstrap);
                bootstrap.follow(&plan).map_err(failed)?;
                Discovery::Plan(plan)
            }
            Seeds::Alone => return Err(StartError::NoSeeds),
            Seeds::Peers(_) => bootstrap.find(self.world).await.map_err(failed)?,
        };
        match found {
            Discovery::Plan(plan) => {
                let (cluster, controllers) = (plan.cluster.id, plan.controllers.len());
                info!(event = "cluster.founding", %cluster, controllers, "a cluster is being founded");
                founding(&plan, directory).map_err(failed)
            }
            Discovery::Cluster { roster, node } => {
                let is_founder = roster.in_directory(directory).is_some();
                let node = match self.config.node_id.filter(|_| !is_founder).or(node) {
                    Some(node) => node,
                    None => allocate_node_id(self.world, &roster, directory).await,
                };
                let directory = match roster.controllers.iter().find(|known| known.node == node) {
                    Some(before) if Mutant::WipedVoterVotes.lives() => before.directory,
                    _ => directory,
                };
                info!(event = "cluster.joined", cluster = %roster.cluster.id, %node, "the node belongs to a cluster");
                let identity = Identity { stage: Stage::Formatted, node, directory, roster };
                identity.write(&*self.world.disk, &self.config.data_dir).map_err(failed)?;
                bootstrap.is_member(identity.roster.clone());
                Ok(identity)
            }
        }
    }

    /// The plan of a node that founds a cluster of one.
    fn alone(&self, bootstrap: &Bootstrap) -> Roster {
        let node = self.config.node_id.unwrap_or(NodeId(1));
        let me = Member { node, directory: bootstrap.directory(), address: self.peer_address.to_owned() };
        let cluster = bootstrap.new_identity(self.world, FeatureLevel::max_with(&self.config.settings));
        Roster { cluster, controllers: vec![me] }
    }

    /// Starts a controller, and waits until it knows the leader and has the metadata of its term.
    async fn controller(
        &self,
        identity: &mut Identity,
        services: &ControlServices,
    ) -> Result<ControlPlane, StartError> {
        let folder = identity.store_path(&self.config.data_dir);
        let failed = |cause| StartError::Metadata { path: folder.clone(), cause };
        let worker = self.world.executor.worker("raft-log");
        let (stores, disk, writer) = (self.world.stores.clone(), self.world.disk.clone(), Arc::clone(&worker));
        let (owner, data_dir) = (identity.clone(), self.config.data_dir.clone());
        // Opening waits for the disk, and a node that becomes a controller serves clients meanwhile.
        let open = move || {
            let path = owner.create_store_directory(&*disk, &data_dir)?;
            let store = stores.open(&path)?;
            let floor = HardState::open(&*disk, &path)?;
            let log = RaftLog::open(Arc::clone(&store), writer, floor)?;
            Ok((store, log))
        };
        let (store, log) = worker.call(open).await.map_err(failed)?;
        let (metadata, image) = Metadata::new();
        let machine = Machine::new(store, self.world.executor.worker("raft-state"), metadata);
        let (cluster, me) = (identity.roster.cluster, self.member(identity));
        let quorum = Quorum::start(self.world, cluster, me, log.clone(), machine, self.tuning()).await?;
        let quorum = quorum.held_to(FeatureLevel::max_with(&self.config.settings));
        quorum.locate(&identity.roster.controllers);
        let controller_config = self.controller_config(identity);
        let (controller, tasks) =
            Controller::start(self.world, &quorum, log, image, controller_config, self.patience());
        services.quorum.set(quorum.clone());
        services.controller.set(controller.clone());
        services.bootstrap.is_listening();
        let executor = &self.world.executor;
        let health = Box::pin(health::watch_quorum(controller.clone(), self.health.clone()));
        let moves = Box::pin(follow_controllers(self.world.clone(), services.bootstrap.clone(), quorum.clone()));
        let watching =
            [executor.spawn_essential("node.health", health), executor.spawn_essential("node.controllers", moves)];
        let _housekeeping = housekeeping(self.world, &controller, &self.config.settings);
        let plane = ControlPlane { quorum, controller, _housekeeping, _tasks: tasks, _watching: watching };
        self.begin(identity, services, &plane).await?;
        Ok(plane)
    }

    /// Founds Raft if that falls to this node: to the first founder or, if those before it are gone, to the next. Ends
    /// when Raft does, and says why.
    async fn run_raft(
        &self,
        identity: &Identity,
        services: &ControlServices,
        quorum: &Quorum,
    ) -> Result<String, QuorumError> {
        if identity.stage == Stage::Founding && !quorum.is_founded().await? {
            for _ in 0..identity.roster.turn_of(identity.directory) {
                sleep(Duration::from_millis(FOUNDER_TURN_MS)).await;
            }
            services.bootstrap.prepare(self.world, &identity.roster).await;
            quorum.found(identity.roster.controllers.clone()).await?;
        }
        quorum.stand_if_alone().await;
        Ok(quorum.ended().await)
    }

    /// Has Raft run, and waits until it has a leader.
    async fn begin(
        &self,
        identity: &mut Identity,
        services: &ControlServices,
        plane: &ControlPlane,
    ) -> Result<(), StartError> {
        let roster = &identity.roster;
        select! {
            biased;
            ended = self.run_raft(identity, services, &plane.quorum) => return Err(StartError::Ended { why: ended? }),
            () = current(&plane.controller) => {}
        }
        let ours = plane.controller.image().cluster().id;
        if ours != Some(roster.cluster.id) {
            return Err(StartError::OtherCluster { ours: roster.cluster.id, found: ours.unwrap_or_default() });
        }
        let in_force = plane.controller.image().cluster().feature_level;
        if in_force > FeatureLevel::max_with(&self.config.settings) {
            return Err(StartError::HeldBelow { in_force });
        }
        let roster = Roster { cluster: roster.cluster, controllers: plane.quorum.voters() };
        let settled = Identity { stage: Stage::Formatted, roster, ..identity.clone() };
        if settled != *identity {
            settled.write(&*self.world.disk, &self.config.data_dir).map_err(|cause| self.unusable(cause))?;
            *identity = settled;
        }
        services.bootstrap.is_member(identity.roster.clone());
        Ok(())
    }

    fn controller_config(&self, identity: &Identity) -> ControllerConfig {
        let settings = &self.config.settings;
        let roster = &identity.roster;
        let founders = roster.controllers.iter().map(|member| (member.node, member.directory)).collect();
        let whole = |key| usize::try_from(settings.number(key)).expect("the table says that it is at least 1");
        ControllerConfig {
            node: identity.node,
            founding: CreateCluster { cluster: roster.cluster, founders, configs: agreed_settings(settings) },
            defaults: Defaults {
                partitions: whole("num.partitions"),
                replication_factor: whole("default.replication.factor"),
            },
            settings: settings.clone(),
        }
    }

    fn tuning(&self) -> Tuning {
        let number = |key| self.config.settings.number(key).unsigned_abs();
        let snapshot_after_entries = number("dohle.quorum.snapshot.entries");
        Tuning {
            election_ms: number("dohle.quorum.election.timeout.ms"),
            request_ms: number("dohle.quorum.request.timeout.ms"),
            snapshot_after_entries,
            kept_entries: 20 * snapshot_after_entries,
            ..Tuning::default()
        }
    }

    fn patience(&self) -> FailureDetectorConfig {
        let session_ms = self.config.settings.number("broker.session.timeout.ms");
        let session_ms = u64::try_from(session_ms).expect("the table says that it is at least 1");
        FailureDetectorConfig { session_timeout: Duration::from_millis(session_ms), ..FailureDetectorConfig::default() }
    }
}

/// A founder as its plan makes it.
fn founding(plan: &Roster, directory: DirectoryId) -> io::Result<Identity> {
    let stranger = || io::Error::other("the plan has no place for this directory");
    let node = plan.in_directory(directory).ok_or_else(stranger)?.node;
    Ok(Identity { stage: Stage::Founding, node, directory, roster: plan.clone() })
}

/// Waits until a controller has the metadata of the present leader term.
async fn current(controller: &Controller) {
    loop {
        let seen = (controller.image().applied(), controller.leader_term());
        if controller.is_current() {
            return;
        }
        if !controller.changed(seen).await {
            return pending().await; // Raft has ended, which is told elsewhere
        }
    }
}

/// Whether the node does what its directory is for.
fn check_roles(config: &NodeConfig, identity: &Identity) -> Result<(), StartError> {
    match (identity.is_controller(), config.roles.controller) {
        (true, false) => Err(StartError::IsController),
        (false, true) if identity.has_lost_its_vote() => {
            warn!(
                event = "node.vote_lost",
                node = %identity.node,
                "this node had a vote in the quorum, but not on this disk: until it has got one again, the cluster can \
                 lose one controller fewer"
            );
            Ok(())
        }
        (false, true) => {
            info!(event = "node.spare", "this node becomes a controller when the quorum has a place for it");
            Ok(())
        }
        (true, true) | (false, false) => Ok(()),
    }
}
