//! A node, assembled: started from the lowest layer up, stopped in the reverse order.
//!
//! ```text
//!   data directory ─► all ports ─► admin port ─► peer port ─► who am I ─► controller ─► broker
//!     locked           taken        probes        others        found,      a leader,     clients
//!                                   answer        find us       kept        metadata
//! ```
//!
//! Invariants: nothing is served before what it needs is there; whatever was started is stopped, also when the start
//! fails half-way (every part stops when it is dropped).

mod address;
mod control;
mod data;
mod data_dir;
mod error;
mod health;
mod homeward;
mod identity;
mod place;
mod ports;
pub mod recovery;
mod relocation;
mod second_cluster;
pub mod session;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tracing::info;

use crate::base::World;
use crate::base::disk::Lock;
use crate::base::executor::Task;
use crate::base::limits::QUORUM_STATUS_MS_MAX;
use crate::broker::{Broker, ControllerLink};
use crate::config::NodeConfig;
use crate::quorum::{Controller, Quorum, SetOnce};
use crate::server::admin::{AdminPort, AskQuorum, NodeServices};
use crate::server::grpc;
use crate::server::peer::{PeerPort, PeerServices};
use crate::telemetry::{Condition, Health};
use control::{ControlPlane, ControlServices, Start};
use data::{DataPlane, NodeHealth};
pub use error::StartError;
use identity::Identity;
pub use identity::IdentityError;
pub use place::Membership;
use place::place;
use ports::{Ports, hold_clients};

const LOCK_FILE: &str = ".lock";

/// A running node. Fields are dropped in the order they stand: the top layer first, the lowest last.
pub struct Node {
    health: Health,
    place: Membership,
    admin_address: SocketAddr,
    config: NodeConfig,
    world: World,
    _watching: Vec<Task>,
    data: Option<DataPlane>,
    _admin: AdminPort,
    _peer: PeerPort,
    control: Option<ControlPlane>,
    services: ControlServices,
    _data_directory: Box<dyn Lock>,
}

impl Node {
    /// Starts a node. A seed that is not there is waited for, however long that takes; dropping the future stops what
    /// was started.
    pub async fn start(world: &World, config: &NodeConfig) -> Result<Self, StartError> {
        tokio::select! {
            biased;
            started = Self::assemble(world, config) => started,
            why = world.executor.failure().told() => Err(StartError::Failed { why }),
        }
    }

    async fn assemble(world: &World, config: &NodeConfig) -> Result<Self, StartError> {
        let config = &data_dir::settle(world, config)?;
        let health = Health::default();
        let data_directory = lock_data_directory(world, &config.data_dir)?;
        second_cluster::check_marker(world, &config.data_dir)?;
        if config.roles.broker {
            let lost_ids = config.settings.list("dohle.lost.log.dir.ids");
            crate::broker::check_for_missing_log_dirs(&world.disk, &config.data_dir, &config.log_dirs, lost_ids)?;
        }
        health.set(Condition::DataDirectory, true);
        let Ports { admin, peer, mut kafka } = Ports::take(world, config).await?;
        let (admin_address, peer_bound) = (admin.address, peer.address);
        let mut admin = AdminPort::open(world, admin.listener, health.clone());
        let known = Identity::read(&*world.disk, &config.data_dir, config.node_id)?;

        let peer_address = address::of_peer_port(world, config, known.as_ref(), peer_bound.port()).await;
        let world = &homeward::world(world, &peer_address, peer_bound);
        let start = Start { world, config, health: &health, peer_address: &peer_address };
        let plane = start.control_services(known.as_ref())?;
        let services = grpc::control(plane.bootstrap.clone(), plane.quorum.clone(), plane.controller.clone());
        let (leading, broker) = (SetOnce::default(), SetOnce::default());
        let reactors = if config.roles.broker { data::reactors(world) } else { Vec::new() };
        let services = PeerServices {
            control: services,
            leading: leading.clone(),
            broker: broker.clone(),
            reactors: reactors.clone(),
        };
        let peer = PeerPort::open(world, peer.listener, services);

        let missed_recovery = recovery::watch(world.clone(), health.clone(), plane.clone());
        let missed_recovery = world.executor.spawn_essential("node.recovery", Box::pin(missed_recovery));
        let (identity, control) = tokio::select! {
            biased;
            joined = start.join(known, &plane) => joined?,
            never = hold_clients(&mut kafka) => match never {},
        };
        let place = place(world, config, identity.clone(), peer_address)?;
        let data = if config.roles.broker {
            let admin_address = address::of_admin_port(config, &place.peer_address, admin_address.port());
            let health = NodeHealth { health: &health, is_controller: control.is_some() };
            let data = DataPlane::start(world, config, &place, &admin_address, health, (&reactors, kafka))?;
            leading.set(data.broker().leading());
            broker.set(data.peer_answerer().clone());
            Some(data)
        } else {
            health.set(Condition::Broker, true);
            None
        };
        let mut watching = watch_controllers((world, config, &health), &place, identity, &plane, data.as_ref());
        watching.push(missed_recovery);
        if let Some(services) = node_services(world, &place, data.as_ref(), &plane) {
            admin.attach(world, services);
        }
        health.set(Condition::Started, true);
        announce(config, &place, admin_address, peer_bound, data.as_ref().map_or("none", DataPlane::addresses));
        Ok(Self {
            health,
            place,
            admin_address,
            config: config.clone(),
            world: world.clone(),
            _watching: watching,
            data,
            _admin: admin,
            _peer: peer,
            control,
            services: plane,
            _data_directory: data_directory,
        })
    }

    /// Where the admin port really listens, when it was asked to take a free one.
    pub fn admin_address(&self) -> SocketAddr {
        self.admin_address
    }

    pub fn place(&self) -> &Membership {
        &self.place
    }

    /// The controller of this node, once it is one.
    pub fn controller(&self) -> &SetOnce<Controller> {
        &self.services.controller
    }

    /// The broker of this node, if it is one.
    pub fn broker(&self) -> Option<&Broker> {
        self.data.as_ref().map(DataPlane::broker)
    }

    /// Waits until the node can serve.
    pub async fn ready(&self) {
        self.health.ready().await;
    }

    /// Waits until the node cannot go on, and says why. Metadata that cannot be understood, a store that fails and the
    /// last log dir that fails end it: going on without them would mean to contradict the others. So does the death of
    /// any of its tasks.
    pub async fn failed(&self) -> String {
        tokio::select! {
            biased;
            // Tasks that work for the quorum end with it, so its own reason comes first.
            why = async { self.services.quorum.wait().await.ended().await } => why,
            why = self.world.executor.failure().told() => why,
        }
    }

    /// Stops everything, from the top layer down; but before that, others take over what this node leads, while it is
    /// still there to tell everybody who they are.
    pub async fn stop(self) {
        self.health.set(Condition::Started, false);
        if let Some(data) = &self.data {
            data.hand_over().await;
        }
        let quorum = self.services.quorum.get().ok();
        if let Some(quorum) = quorum {
            quorum.hand_over().await;
        }
        if let Some(data) = self.data {
            data.stop(&self.world, &self.config, self.place.incarnation).await;
        }
        drop((self._watching, self.control)); // it decides nothing more, and then leaves the quorum
        if let Some(quorum) = quorum {
            quorum.stop().await;
        }
        info!(event = "node.stopped", "the node has stopped");
    }
}

/// What keeps track of the controllers, and makes this node one when there is a place for it.
fn watch_controllers(
    (world, config, health): (&World, &NodeConfig, &Health),
    place: &Membership,
    identity: Identity,
    services: &ControlServices,
    data: Option<&DataPlane>,
) -> Vec<Task> {
    let ControlServices { bootstrap, quorum, .. } = services;
    let (executor, is_controller) = (&world.executor, quorum.get().is_ok());
    let roster = relocation::keep_roster(world.clone(), config.clone(), bootstrap.clone(), identity.clone());
    let mut tasks = vec![executor.spawn_essential("node.roster", Box::pin(roster))];
    let second_cluster = second_cluster::watch(world.clone(), bootstrap.clone(), config.data_dir.clone());
    tasks.push(executor.spawn_essential("node.second_cluster", Box::pin(second_cluster)));
    if let Some(data) = data {
        let broker = data.broker().clone();
        let follow = relocation::follow_controllers(world.clone(), bootstrap.clone(), broker, quorum.clone());
        tasks.push(executor.spawn_essential("node.controllers", Box::pin(follow)));
    }
    if config.roles.controller && !is_controller {
        let start = (world.clone(), config.clone(), health.clone());
        let take_place = control::take_place(start, place.peer_address.clone(), identity, services.clone());
        tasks.push(executor.spawn_essential("node.controller", Box::pin(take_place)));
    }
    tasks
}

/// The services that the admin API reports on, on this node.
fn node_services(
    world: &World,
    place: &Membership,
    data: Option<&DataPlane>,
    control: &ControlServices,
) -> Option<NodeServices> {
    let broker = data.map(|data| data.broker().clone());
    let of_broker = broker.as_ref().map(Broker::images);
    let images = of_broker.or_else(|| control.controller.get().ok().map(Controller::images))?;
    let patience = Duration::from_millis(QUORUM_STATUS_MS_MAX);
    let quorum: AskQuorum = match broker.clone() {
        Some(broker) => Box::new(move || {
            let broker = broker.clone();
            Box::pin(async move { broker.describe_quorum(patience).await.ok() })
        }),
        None => {
            let controllers = place.controllers.iter().map(|member| member.address.clone());
            let link = Arc::new(ControllerLink::new(world.clone(), place.cluster, controllers.collect()));
            let own = control.quorum.clone();
            Box::new(move || {
                // Those that it knew at its start may all be gone.
                if let Some(leader) = own.get().ok().and_then(Quorum::leader) {
                    link.add(leader.address);
                }
                let link = Arc::clone(&link);
                Box::pin(async move { link.describe_quorum(patience).await.ok() })
            })
        }
    };
    let kafka = data.map(|data| data.figures().clone());
    let controller = control.controller.clone();
    Some(NodeServices { cluster: place.cluster, node: place.node, images, broker, controller, kafka, quorum })
}

fn announce(config: &NodeConfig, place: &Membership, admin: SocketAddr, peer: SocketAddr, kafka: &str) {
    info!(
        event = "node.started",
        node = %place.node,
        cluster = %place.cluster.id,
        data_dir = %config.data_dir.display(),
        kafka,
        peer = %peer,
        others_dial = %place.peer_address,
        admin = %admin,
        "the node is up"
    );
}

fn lock_data_directory(world: &World, path: &Path) -> Result<Box<dyn Lock>, StartError> {
    let locked = world.disk.create_folder(path).and_then(|()| world.disk.lock(&path.join(LOCK_FILE)));
    locked.map_err(|cause| match cause.kind() {
        io::ErrorKind::WouldBlock => StartError::InUse { path: path.to_owned() },
        _ => StartError::DataDirectory { path: path.to_owned(), cause },
    })
}
