//! Assembles a node. Components start from the lowest layer up, and stop in reverse order.
//!
//! ```text
//!   lock the data ─► bind all ─► serve health ─► serve the ─► join the ─► start the  ─► start the
//!   directory        ports       probes          peer port    cluster     controller    broker
//! ```
//!
//! A component serves requests only after its dependencies are ready. Each component stops when it is dropped, so a
//! failed startup leaves nothing running. The data directory stays locked until the process exits.

mod address;
mod control;
mod data;
mod error;
mod health;
mod identity;
mod membership;
mod ports;
pub mod recovery;
mod security;
mod startup_topics;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::transport::server::Router;
use tracing::info;

use crate::admin::port::{AdminGate, AdminPort, NodeServices, QuorumQuery, StartingNode};
use crate::base::World;
use crate::base::error::HintedError;
use crate::base::executor::Task;
use crate::broker::{Broker, ControllerLink};
use crate::config::{NodeConfig, key};
use crate::quorum::{Controller, Quorum, SetOnce};
use crate::server::audit::AuditWriter;
use crate::server::peer_port::{PeerPort, PeerServices};
use crate::server::peer_services;
use crate::server::registry::{RegistryPort, SchemaRegistry};
use crate::server::security::NodeSecurity;
use crate::telemetry::{Condition, Health};
pub(crate) use address::with_loopback;
use control::{ControlPlane, ControlServices, Startup};
use data::{DataPlane, NodeHealth};
pub use error::{SecurityError, StartError};
pub use identity::IdentityError;
use identity::NodeIdentity;
pub use membership::Membership;
use membership::load_membership;
use ports::{Port, Ports, hold_clients, load_tls};
use security::SecurityManager;

/// How long a node tries to get the quorum status from the active controller. It is longer than an election.
const QUORUM_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

const LOCK_FILE: &str = ".lock";

/// How long to wait for the lock of the data directory. A process that was killed holds it until the kernel has freed
/// its memory, and a node that is started right after `kill -9` reaches the lock sooner than that.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// A running node. Fields are dropped in declaration order, from the top layer to the lowest.
pub struct RunningNode {
    health: Health,
    membership: Membership,
    world: World,
    _watchers: Vec<Task>,
    registry: Option<RegistryPort>,
    data: Option<DataPlane>,
    _admin: AdminPort,
    _peer: PeerPort,
    control: Option<ControlPlane>,
    services: ControlServices,
    audit: Option<AuditWriter>,
}

impl RunningNode {
    /// Starts a node, waiting indefinitely for unreachable seeds. Dropping the future stops any running components.
    pub async fn start(world: &World, config: &NodeConfig) -> Result<Self, StartError> {
        tokio::select! {
            biased;
            started = Self::assemble(world, config) => started,
            reason = world.executor.failure().wait() => Err(StartError::Failed { reason }),
        }
    }

    async fn assemble(world: &World, config: &NodeConfig) -> Result<Self, StartError> {
        let config = &resolve_config(world, config)?;
        let health = Health::default();
        open_data_directory(world, config).await?;
        health.set(Condition::DataDirectory, true);
        let Ports { admin, peer, mut kafka, mut registry } = Ports::bind(world, config).await?;
        let admin_address = admin.address;
        let peer_bound = peer.address;
        let known = NodeIdentity::read(&*world.disk, &config.data_dir, config.node_id)?;
        let manager = SecurityManager::load(world, config, known.as_ref())?;
        manager.check_exposure(config, admin_address, peer_bound)?;
        let security = manager.security().clone();
        let kafka_tls = load_tls(world, config, &security, &mut kafka)?;
        let admin_gate = AdminGate::new(world, config, security.clone(), &kafka_tls)?;
        admin_gate.save_token(&config.data_dir);
        let mut admin = AdminPort::open(world, admin.listener, health.clone(), admin_gate).await;
        admin.attach_settings(&config.settings);

        let peer_address = address::advertised_peer(world, config, known.as_ref(), peer_bound.port()).await;
        let world = &security.peers.secure_world(&with_loopback(world, &peer_address, peer_bound));
        let initial_stage = manager.initial_stage();
        let gate = manager.gate();
        let started = SetOnce::default();
        let startup = Startup { world, config, health: &health, peer_address: &peer_address, initial_stage };
        let plane = startup.control_services(known.as_ref())?;
        admin.attach_starting(StartingNode {
            world: world.clone(),
            bootstrap: plane.bootstrap.clone(),
            data_dir: config.data_dir.clone(),
            min_free_percent: config.settings.number(key!("dohle.findings.disk.min.free.percent")).unsigned_abs(),
        });
        let control = control_router(&plane, &admin);
        let leading = SetOnce::default();
        let broker = SetOnce::default();
        let mirrors = SetOnce::default();
        let reactors = if config.roles.broker { data::create_reactors(world) } else { Vec::new() };
        let services = PeerServices {
            control,
            leader: leading.clone(),
            broker: broker.clone(),
            mirrors: mirrors.clone(),
            reactors: reactors.clone(),
        };
        let peer = PeerPort::open(world, peer.listener, services, security.peers.clone());
        let security_task = manager.spawn(&peer_address, plane.controller.clone(), started.clone());

        let missed_recovery = recovery::watch(world.clone(), health.clone(), plane.clone());
        let missed_recovery = world.executor.spawn_essential("node.recovery", Box::pin(missed_recovery));
        let (identity, control) = tokio::select! {
            biased;
            joined = startup.join(known, &plane) => joined?,
            never = hold_clients(kafka.iter_mut().chain(&mut registry)) => match never {},
        };
        let membership = load_membership(world, config, identity.clone(), peer_address)?;
        let audit = security.audit.start(&config.data_dir, membership.node, health.clone());
        let data = if config.roles.broker {
            let admin_address = address::advertised_admin(config, &membership.peer_address, admin_address.port());
            let health = NodeHealth { health: &health, is_controller: control.is_some() };
            let ports = (&reactors[..], gate.guard(kafka), security.clone());
            let data = DataPlane::start(world, config, &membership, &admin_address, health, ports)?;
            leading.set(data.broker().leading());
            broker.set(data.peer_handler().clone());
            mirrors.set(data.mirrors().clone());
            Some(data)
        } else {
            health.set(Condition::Broker, true);
            None
        };
        let mut watchers = spawn_watchers((world, config, &health), &membership, identity, &plane, data.as_ref());
        watchers.extend([missed_recovery, security_task]);
        started.set(data.as_ref().map(|data| data.broker().clone()));
        if let Some(services) = node_services(world, &membership, data.as_ref(), &plane, security) {
            admin.attach(world, services);
        }
        let registry = gate.guard(Vec::from_iter(registry)).pop();
        let registry = open_registry_port(registry, data.as_ref(), &admin).await;
        health.set(Condition::Started, true);
        log_started(config, &membership, admin_address, peer_bound, data.as_ref().map_or("none", DataPlane::addresses));
        Ok(Self {
            health,
            membership,
            world: world.clone(),
            _watchers: watchers,
            registry,
            data,
            _admin: admin,
            _peer: peer,
            control,
            services: plane,
            audit,
        })
    }

    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns this node's controller, which is set once the node becomes a controller.
    pub fn controller(&self) -> &SetOnce<Controller> {
        &self.services.controller
    }

    /// Returns this node's broker, if it has the broker role.
    pub fn broker(&self) -> Option<&Broker> {
        self.data.as_ref().map(DataPlane::broker)
    }

    /// Waits until the node is ready to serve requests.
    pub async fn ready(&self) {
        self.health.ready().await;
    }

    /// Waits for a fatal error and returns its description. The fatal errors are unreadable metadata, a failure of the
    /// metadata store, the loss of the last working log directory, and the failure of any of the node's tasks.
    pub async fn failed(&self) -> HintedError {
        tokio::select! {
            biased;
            // Tasks that depend on the quorum fail when it stops, so prefer the quorum's own error.
            reason = async { self.services.quorum.wait().await.stopped().await } => reason,
            reason = self.world.executor.failure().wait() => reason,
        }
    }

    /// Stops the node from the top layer down. Leadership is transferred first, while the node can still direct clients
    /// and peers to the new leaders.
    pub async fn stop(self) {
        self.health.set(Condition::Started, false);
        if let Some(data) = &self.data {
            data.transfer_leadership().await;
        }
        let quorum = self.services.quorum.get().ok();
        if let Some(quorum) = quorum {
            quorum.transfer_leadership().await;
        }
        drop(self.registry);
        if let Some(data) = self.data {
            data.stop().await;
        }
        drop((self._watchers, self.control)); // stop the controller before stopping Raft
        if let Some(quorum) = quorum {
            quorum.stop().await;
        }
        if let Some(audit) = self.audit {
            audit.stop().await;
        }
        info!(event = "node.stopped", "the node has stopped");
    }
}

/// Spawns the tasks that track the controllers and make this node a controller when the quorum has a vacancy.
fn spawn_watchers(
    (world, config, health): (&World, &NodeConfig, &Health),
    membership: &Membership,
    identity: NodeIdentity,
    services: &ControlServices,
    data: Option<&DataPlane>,
) -> Vec<Task> {
    let ControlServices { bootstrap, quorum, .. } = services;
    let executor = &world.executor;
    let is_controller = quorum.get().is_ok();
    let roster = membership::persist_roster(world.clone(), config.clone(), bootstrap.clone(), identity.clone());
    let mut tasks = vec![executor.spawn_essential("node.roster", Box::pin(roster))];
    let second_cluster = membership::watch_second_cluster(world.clone(), bootstrap.clone(), config.data_dir.clone());
    tasks.push(executor.spawn_essential("node.second_cluster", Box::pin(second_cluster)));
    if let Some(data) = data {
        let broker = data.broker().clone();
        let follow = membership::follow_controllers(world.clone(), bootstrap.clone(), broker, quorum.clone());
        tasks.push(executor.spawn_essential("node.controllers", Box::pin(follow)));
    }
    if config.roles.controller && !is_controller {
        let startup = (world.clone(), config.clone(), health.clone());
        let promote =
            control::promote_to_controller(startup, membership.peer_address.clone(), identity, services.clone());
        tasks.push(executor.spawn_essential("node.controller", Box::pin(promote)));
    }
    tasks
}

/// Returns the peer port's services for control traffic.
fn control_router(plane: &ControlServices, admin: &AdminPort) -> Router {
    let control =
        peer_services::control_services(plane.bootstrap.clone(), plane.quorum.clone(), plane.controller.clone());
    control
        .add_service(admin.security_service())
        .add_service(admin.diagnostics_service())
        .add_service(admin.audit_service())
        .add_service(admin.debug_service())
}

async fn open_registry_port(port: Option<Port>, data: Option<&DataPlane>, admin: &AdminPort) -> Option<RegistryPort> {
    let Port { listener, address, .. } = port?;
    let data = data?;
    info!(event = "registry.port_opened", %address, "opened the schema registry's port");
    Some(RegistryPort::open(listener, data.schema_registry(), data.broker(), admin.gate()).await)
}

/// Returns the services of this node that the admin API uses.
fn node_services(
    world: &World,
    membership: &Membership,
    data: Option<&DataPlane>,
    control: &ControlServices,
    security: NodeSecurity,
) -> Option<NodeServices> {
    let broker = data.map(|data| data.broker().clone());
    let broker_images = broker.as_ref().map(Broker::images);
    let images = broker_images.or_else(|| control.controller.get().ok().map(Controller::watch_image))?;
    let timeout = QUORUM_STATUS_TIMEOUT;
    let quorum: QuorumQuery = match broker.clone() {
        Some(broker) => Box::new(move || {
            let broker = broker.clone();
            Box::pin(async move { broker.describe_quorum(timeout).await.ok() })
        }),
        None => {
            let controllers = membership.controllers.iter().map(|member| member.address.clone());
            let link = Arc::new(ControllerLink::new(world.clone(), membership.cluster, controllers.collect()));
            let own = control.quorum.clone();
            Box::new(move || {
                // The controllers that were known at startup may all have been replaced.
                if let Some(leader) = own.get().ok().and_then(Quorum::leader) {
                    link.add_address(leader.address);
                }
                let link = Arc::clone(&link);
                Box::pin(async move { link.describe_quorum(timeout).await.ok() })
            })
        }
    };
    let kafka = data.map(|data| data.metrics().clone());
    let remote = data.and_then(DataPlane::remote).cloned();
    let controller = control.controller.clone();
    let cluster = membership.cluster;
    let node = membership.node;
    let schema_registry = match data {
        Some(data) => data.schema_registry().clone(),
        None => SchemaRegistry::without_broker(world, cluster, images.clone()),
    };
    Some(NodeServices { cluster, node, images, broker, controller, kafka, remote, quorum, security, schema_registry })
}

fn log_started(config: &NodeConfig, membership: &Membership, admin: SocketAddr, peer: SocketAddr, kafka: &str) {
    info!(
        event = "node.started",
        node = %membership.node,
        cluster = %membership.cluster.id,
        data_dir = %config.data_dir.display(),
        kafka,
        peer = %peer,
        advertised_peer = %membership.peer_address,
        admin = %admin,
        "the node has started"
    );
    if config.settings.boolean(key!("dohle.console.enable")) {
        let host = if admin.ip().is_unspecified() { format!("localhost:{}", admin.port()) } else { admin.to_string() };
        let url = format!("http://{host}/");
        info!(event = "console.opened", %url, "opened the web console");
    }
}

/// Completes the configuration with what the node's directories contain, after checking that this build can read them.
fn resolve_config(world: &World, config: &NodeConfig) -> Result<NodeConfig, StartError> {
    let directories = [&config.data_dir].into_iter().chain(&config.log_dirs);
    identity::check_data_formats(world, directories.map(PathBuf::as_path))?;
    identity::resolve_node_id(world, config)
}

/// Locks the data directory, and checks that the node may run with it and its log directories.
async fn open_data_directory(world: &World, config: &NodeConfig) -> Result<(), StartError> {
    lock_data_directory(world, &config.data_dir).await?;
    membership::check_second_cluster_marker(world, &config.data_dir)?;
    if config.roles.broker {
        let lost_ids = config.settings.list(key!("dohle.lost.log.dir.ids"));
        crate::broker::check_for_missing_log_dirs(&world.disk, &config.data_dir, &config.log_dirs, lost_ids)?;
    }
    Ok(())
}

/// Locks the data directory until the process exits. Waits for up to [`LOCK_TIMEOUT`] if another process has the lock.
///
/// Stopping a node does not wait for all of its workers, because a disk call may hang. Only the end of the process
/// shows that none of them can still change a file.
async fn lock_data_directory(world: &World, path: &Path) -> Result<(), StartError> {
    let unusable = |cause| StartError::DataDirectory { path: path.to_owned(), cause };
    world.disk.create_dir(path).map_err(unusable)?;

    let deadline = Instant::now() + LOCK_TIMEOUT;
    let mut has_logged = false;
    loop {
        match world.disk.lock(&path.join(LOCK_FILE)) {
            Ok(lock) => {
                std::mem::forget(lock);
                return Ok(());
            }
            Err(cause) if cause.kind() == io::ErrorKind::WouldBlock => {}
            Err(cause) => return Err(unusable(cause)),
        }
        if Instant::now() >= deadline {
            return Err(StartError::InUse { path: path.to_owned() });
        }
        if !has_logged {
            let path = path.display();
            info!(event = "node.waiting_for_lock", %path, "waiting for another process to release the data directory");
            has_logged = true;
        }
        sleep(LOCK_RETRY).await;
    }
}
