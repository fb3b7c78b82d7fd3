//! Starts and stops a node's data plane: the broker and its Kafka listeners.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use super::error::StartError;
use super::health::{watch_controllers, watch_disks};
use super::membership::Membership;
use super::ports::Port;
use super::startup_topics::PendingTopics;
use crate::base::World;
use crate::base::executor::{Reactor, Task};
use crate::base::ids::IncarnationId;
use crate::base::object_store::ObjectStore;
use crate::broker::{Broker, BrokerIdentity, RunningBroker};
use crate::config::listener::ListenerConfig;
use crate::config::{NodeConfig, key};
use crate::log::DirMeta;
use crate::metadata::nodes::{BrokerEndpoint as AdvertisedListener, Registration};
use crate::metadata::record::FeatureLevel;
use crate::server::authorizer::NodeAuthorizer;
use crate::server::kafka::listener::{BoundListener, KafkaPort};
use crate::server::kafka::{PeerRequestHandler, PortMetrics};
use crate::server::mirror::{MirrorService, MirrorStarter};
use crate::server::registry::SchemaRegistry;
use crate::server::remote::RemoteService;
use crate::server::security::NodeSecurity;
use crate::telemetry::{Condition, Health};

/// How long a stopping broker keeps redirecting clients to the new leaders. If it only closed their connections, the
/// clients would have to discover the new leaders themselves.
const SHUTDOWN_LINGER: Duration = Duration::from_millis(300);

/// The node's health state, which the data plane updates.
pub(super) struct NodeHealth<'a> {
    pub health: &'a Health,
    /// Whether the node runs a controller. If not, the broker has to report the health of the controller quorum.
    pub is_controller: bool,
}

/// The running data plane. The field order ensures that the Kafka port is dropped before the broker.
pub(super) struct DataPlane {
    port: KafkaPort,
    remote: Option<(RemoteService, Task)>,
    running: RunningBroker,
    mirrors: MirrorService,
    addresses: String,
    _health: (Task, Task, Option<Task>),
    _authorizer_check: Task,
}

impl DataPlane {
    /// Starts the broker, which registers with the cluster, and opens the Kafka listeners.
    pub(super) fn start(
        world: &World,
        config: &NodeConfig,
        membership: &Membership,
        admin_address: &str,
        NodeHealth { health, is_controller }: NodeHealth<'_>,
        (reactors, ports, security): (&[Arc<dyn Reactor>], Vec<Port>, NodeSecurity),
    ) -> Result<Self, StartError> {
        let mut bound = Vec::new();
        let mut listeners = Vec::new();
        let mut addresses = Vec::new();
        for (listener, Port { listener: socket, address, tls }) in config.listeners.iter().zip(ports) {
            listeners.push(advertised_listener(listener, address.port(), config.hostname.as_deref()));
            addresses.push(address.to_string());
            let name = listener.name.clone();
            let is_address_guessed = is_guessed(listener);
            let protocol = listener.protocol;
            bound.push(BoundListener { name, is_address_guessed, protocol, tls, listener: socket });
        }
        let identity = broker_identity(world, config, membership, listeners, admin_address, open_store(world, config)?);
        let running = RunningBroker::start(world, identity, &config.settings, reactors)
            .map_err(|cause| StartError::LogDirs { cause: cause.into() })?;
        let check = check_authorizer(running.broker.clone(), security.authorizer.clone());
        let _authorizer_check = world.executor.spawn("authorizer.check", Box::pin(check));
        let port = KafkaPort::open(&running.broker, reactors, bound, security);
        let mirrors = MirrorService::new(&running.broker);
        let starter = MirrorStarter::new(mirrors.clone());
        let watcher = watch_broker_state(running.broker.clone(), membership.incarnation, health.clone(), starter);
        let watcher = world.executor.spawn_essential("broker.health", Box::pin(watcher));
        let disks = watch_disks(running.broker.clone(), health.clone());
        let disks = world.executor.spawn_essential("node.disks", Box::pin(disks));
        let controllers = (!is_controller).then(|| {
            let watcher = watch_controllers(running.broker.clone(), health.clone());
            world.executor.spawn_essential("node.health", Box::pin(watcher))
        });
        Ok(Self {
            port,
            remote: RemoteService::start(&running.broker),
            running,
            mirrors,
            addresses: addresses.join(","),
            _health: (watcher, disks, controllers),
            _authorizer_check,
        })
    }

    pub(super) fn broker(&self) -> &Broker {
        &self.running.broker
    }

    /// Returns the handler for Kafka protocol requests from other brokers.
    pub(super) fn peer_handler(&self) -> &PeerRequestHandler {
        self.port.peer_handler()
    }

    pub(super) fn schema_registry(&self) -> &SchemaRegistry {
        self.port.schema_registry()
    }

    pub(super) fn mirrors(&self) -> &MirrorService {
        &self.mirrors
    }

    /// Returns `None` unless the broker has `dohle.remote.url`.
    pub(super) fn remote(&self) -> Option<&RemoteService> {
        self.remote.as_ref().map(|(service, _)| service)
    }

    /// Returns the metrics of the Kafka listeners.
    pub(super) fn metrics(&self) -> &PortMetrics {
        self.port.metrics()
    }

    /// Returns the bound addresses of the Kafka listeners, separated by commas.
    pub(super) fn addresses(&self) -> &str {
        &self.addresses
    }

    /// Transfers leadership to other brokers, then keeps serving briefly so that clients learn the new leaders.
    pub(super) async fn transfer_leadership(&self) {
        let is_enabled = self.running.broker.settings().boolean(key!("controlled.shutdown.enable"));
        if is_enabled && self.running.broker.controlled_shutdown().await {
            sleep(SHUTDOWN_LINGER).await;
        }
    }

    /// Closes the Kafka listeners, and stops the broker and its logs.
    pub(super) async fn stop(self) {
        self.mirrors.stop();
        drop(self.remote);
        self.port.close().await;
        self.running.stop().await;
    }
}

/// Warns about questionable authorizer settings once the broker has the cluster's ACLs.
async fn check_authorizer(broker: Broker, authorizer: NodeAuthorizer) {
    broker.wait_until_caught_up().await;
    authorizer.warn_about_policy(&broker.image());
}

/// Updates the node's health when the broker is fenced or unfenced, and creates the topics of `dohle.create.topics`.
/// This task also starts mirroring when that is first needed, so that no other task has to wait for a mirror.
async fn watch_broker_state(broker: Broker, incarnation: IncarnationId, health: Health, mut mirrors: MirrorStarter) {
    let mut topics = PendingTopics::new(&broker);
    let mut image = broker.image();
    loop {
        mirrors.on_metadata(&image).await;
        let me = image.nodes().get(broker.node());
        let is_unfenced = me.is_some_and(|me| me.is_active() && me.registration.incarnation == incarnation);
        if is_unfenced {
            // The topics come first, so that a client which waits until the node is ready finds them.
            Box::pin(topics.create_missing(&broker, &image)).await;
        }
        health.set(Condition::Broker, is_unfenced);
        image = broker.image_after(image.applied()).await;
    }
}

/// Creates the reactors, which are the event loop threads that run Kafka connections and replication.
pub(super) fn create_reactors(world: &World) -> Vec<Arc<dyn Reactor>> {
    REACTORS.iter().take(world.executor.cores()).map(|name| world.executor.reactor(name)).collect()
}

/// The names of the event loop threads. A node runs one thread per core, up to the length of this list.
const REACTORS: [&str; 16] = [
    "reactor-0",
    "reactor-1",
    "reactor-2",
    "reactor-3",
    "reactor-4",
    "reactor-5",
    "reactor-6",
    "reactor-7",
    "reactor-8",
    "reactor-9",
    "reactor-10",
    "reactor-11",
    "reactor-12",
    "reactor-13",
    "reactor-14",
    "reactor-15",
];

fn broker_identity(
    world: &World,
    config: &NodeConfig,
    membership: &Membership,
    listeners: Vec<AdvertisedListener>,
    admin_address: &str,
    remote_store: Option<RemoteStoreAtUrl>,
) -> BrokerIdentity {
    let registration = Registration {
        incarnation: membership.incarnation,
        directories: vec![membership.directory],
        boot: membership.previous_run.boot(),
        roles: config.roles,
        listeners,
        peer_address: membership.peer_address.clone(),
        admin_address: admin_address.to_owned(),
        rack: config.settings.optional_text(key!("broker.rack")).map(str::to_owned),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        max_feature_level: FeatureLevel::max_supported(&config.settings),
        has_remote_store: config.remote_url().is_some(),
        directory_created_at: config.remote_url().and_then(|_| world.disk.created_at(&config.data_dir)),
        remembered_brokers: Vec::new(),
    };
    BrokerIdentity {
        node: membership.node,
        cluster: membership.cluster,
        directory: DirMeta {
            cluster: membership.cluster.id.to_string(),
            node: membership.node,
            directory: membership.directory,
            bootstrap: membership.cluster.bootstrap,
        },
        data_dir: config.data_dir.clone(),
        log_dirs: config.log_dirs.clone(),
        previous_run: membership.previous_run.clone(),
        controllers: membership.controllers.iter().map(|member| member.address.clone()).collect(),
        registration,
        remote_store,
    }
}

type RemoteStoreAtUrl = (String, Arc<dyn ObjectStore>);

/// Opens the store of tiered topics, if the broker has one. This sends no request, so an outage does not stop a start.
fn open_store(world: &World, config: &NodeConfig) -> Result<Option<RemoteStoreAtUrl>, StartError> {
    let Some(url) = config.remote_url() else { return Ok(None) };
    let store = world.object_stores.open(url).map_err(|cause| StartError::RemoteStore { cause })?;
    Ok(Some((url.to_owned(), store)))
}

/// Returns a listener's advertised address: the configured one, else the bind address, else the hostname.
fn advertised_listener(listener: &ListenerConfig, port: u16, hostname: Option<&str>) -> AdvertisedListener {
    let host = match &listener.advertised {
        Some(configured) => &configured.host,
        None if is_guessed(listener) => hostname.unwrap_or(LOCALHOST),
        None => &listener.bind.host,
    };
    let configured_port = listener.advertised.as_ref().map_or(0, |configured| configured.port);
    if is_guessed(listener) {
        warn!(
            event = "kafka.advertised_host_guessed",
            listener = %listener.name,
            host,
            "no advertised address is configured, so other brokers will direct clients to this host. Set \
             advertised.listeners or --advertise"
        );
    }
    let port = if configured_port == 0 { port } else { configured_port };
    AdvertisedListener { name: listener.name.clone(), host: host.to_owned(), port, protocol: listener.protocol }
}

/// Returns whether the listener binds a wildcard address and has no advertised address configured.
fn is_guessed(listener: &ListenerConfig) -> bool {
    listener.advertised.is_none() && listener.bind.is_wildcard()
}

const LOCALHOST: &str = "localhost";
