//! The gRPC admin services for operators and their tools. The API is documented in `proto/admin.proto`.
//!
//! ```text
//!   image ──convert──► messages ──► Cluster, Nodes, Topics, Partitions
//!   old image, new image ──changes──► events ──history──► Metadata, Events
//!   Topics ──Command──► broker ──► the active controller
//! ```
//!
//! One `AdminServices` implements all services, and returns UNAVAILABLE until the node has joined its cluster. A node
//! without the broker role serves all reads, but rejects commands with UNIMPLEMENTED and a list of brokers. The quorum
//! state is fetched from the active controller, since no other node has it.
//!
//! `admin_auth` authenticates each request and checks cluster permissions. The handlers check those for topics.

mod grpc_health;
pub(crate) mod limits;
pub mod metrics;
pub mod port;
pub mod probes;
mod routes;

mod change_counts;
mod changes;
mod convert;
mod diagnosis;
mod disks;
mod kafka;
mod min_isr;
mod offload;
mod record_decoder;
mod registry_client;
mod session;

mod acls;
mod clients;
mod cluster;
mod configs;
mod deleted_topics;
mod election_wait;
mod events;
mod explain;
mod groups;
mod history;
mod logs;
mod partitions;
mod quorum;
mod quotas;
mod records;
mod records_state;
mod schemas;
mod search;
mod secure;
mod topics;
mod traffic;
mod transactions;
mod users;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use tokio::sync::watch;
use tonic::Status;

use crate::base::World;
use crate::base::clock::WallClock;
use crate::base::executor::{BoxFuture, Worker};
use crate::base::ids::{ClusterIdentity, NodeId};
use crate::base::network::Network;
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::grpc::admin as proto;
use crate::grpc::controller::QuorumState;
use crate::metadata::Image;
use crate::peer_transport::{LivenessResult, Prober};
use crate::quorum::{Controller, Member, SetOnce};
use crate::server::http_auth::Limiter;
use crate::server::kafka::PortMetrics;
use crate::server::lazy_reactor::LazyReactor;
use crate::server::registry::SchemaRegistry;
use crate::server::security::NodeSecurity;
pub use change_counts::ChangeCounts;

/// Followers on one node that read the history, in total and for one user. Each holds an image of its own. Further
/// followers get changes without their origins.
const MAX_HISTORY_FOLLOWERS: usize = 16;
const MAX_HISTORY_FOLLOWERS_PER_USER: usize = 4;

/// One user's share of `MAX_EVENT_READERS`.
const MAX_EVENT_READERS_PER_USER: usize = 16;

/// Maximum number of clients that watch a node's events at the same time.
const MAX_EVENT_READERS: usize = 64;

/// Requests for log sizes that an admin port serves at once. Each holds about 200 bytes for each partition.
const MAX_LOG_STATS_READERS: usize = 16;
const MAX_LOG_STATS_READERS_PER_USER: usize = 4;

/// Measurements that an admin port runs at once, in total and for one user. Each holds a connection to every broker,
/// and about 50 bytes there for each client.
const MAX_CLIENT_MEASUREMENTS: usize = 16;
const MAX_CLIENT_MEASUREMENTS_PER_USER: usize = 4;

/// Requests for traffic counters that an admin port serves at once. Each holds a connection to every broker.
const MAX_TRAFFIC_READERS: usize = 16;
const MAX_TRAFFIC_READERS_PER_USER: usize = 8;

/// Explanations that an admin port computes at once, in total and for one user. Each may visit every partition.
const MAX_EXPLANATIONS: usize = 8;
const MAX_EXPLANATIONS_PER_USER: usize = 4;

/// Queries on one node, in total and for one user. Each holds an image of its own.
const MAX_HISTORY_REPLAYS: usize = 16;
const MAX_HISTORY_REPLAYS_PER_USER: usize = 4;

/// The node components that the admin services use. Available once the node has joined its cluster.
pub struct NodeServices {
    pub cluster: ClusterIdentity,
    pub node: NodeId,
    /// The node's current metadata. A node without a broker gets it from its controller.
    pub images: watch::Receiver<Arc<Image>>,
    /// This node's broker, or `None` on a controller-only node.
    pub broker: Option<Broker>,
    /// This node's controller. Never set on a broker-only node.
    pub controller: SetOnce<Controller>,
    /// The Kafka port's metrics, if the node has that port.
    pub kafka: Option<PortMetrics>,
    pub quorum: QuorumQuery,
    pub security: NodeSecurity,
    pub schema_registry: SchemaRegistry,
}

impl NodeServices {
    /// Returns the last known voters of the controller quorum.
    fn voters(&self) -> Vec<Member> {
        match self.controller.get() {
            Ok(controller) => controller.voters(),
            Err(_) => {
                self.broker.iter().flat_map(Broker::controllers).filter_map(|it| Member::from_message(&it)).collect()
            }
        }
    }
}

/// A function that fetches the quorum state from the active controller, or returns `None` if no controller is active.
pub type QuorumQuery = Box<dyn Fn() -> BoxFuture<'static, Option<QuorumState>> + Send + Sync>;

/// Implements all admin services. Its state is set when the node joins its cluster, and is shared by all clones.
#[derive(Clone, Default)]
pub(crate) struct AdminServices(Arc<OnceLock<AdminState>>);

/// The state of the admin services once the node has joined its cluster.
struct AdminState {
    services: NodeServices,
    network: Arc<dyn Network>,
    clock: Arc<dyn WallClock>,
    worker: Arc<dyn Worker>,
    /// The thread that describes metadata changes, and the limit on its listings.
    listing_thread: LazyReactor,
    listings: Limiter,
    /// The thread for listings of only new changes. It has a normal priority, so that a failover is visible at once.
    live_thread: LazyReactor,
    changes: Arc<Mutex<ChangeCounts>>,
    world: World,
    /// One permit for each request for log sizes that may be in progress.
    log_readers: Limiter,
    client_measurements: Limiter,
    traffic_readers: Limiter,
    explanations: Limiter,
    relay: kafka::RelayState,
    /// The thread that replays the metadata history, and the limit on its queries.
    replay_thread: LazyReactor,
    replays: Limiter,
    /// The replays of followers. They never end, so they must not count against the limit on queries.
    followers: Limiter,
    records: records_state::RecordsState,
    /// The thread that parses schemas and decodes records. It starts with the first request that needs it.
    schema_worker: OnceLock<Arc<dyn Worker>>,
    /// Set once the accesses of plaintext clients have been removed from the list of missing ACLs.
    has_forgotten_anonymous: AtomicBool,
}

impl AdminServices {
    /// Makes the admin services available. The caller must run the returned future, which counts changes.
    ///
    /// # Panics
    /// Panics if called twice.
    pub fn attach(&self, world: &World, services: NodeServices) -> impl Future<Output = ()> + Send + use<> {
        let changes = Arc::<Mutex<ChangeCounts>>::default();
        let recorder = change_counts::ChangeCounter {
            changes: Arc::clone(&changes),
            node: services.node,
            broker: services.broker.clone(),
        };
        let recording = recorder.run(services.images.clone());
        let network = Arc::clone(&world.network);
        let clock = Arc::clone(&world.clock);
        let worker = world.executor.worker("admin");
        let world = world.clone();
        let has_forgotten_anonymous = AtomicBool::new(false);
        let relay = kafka::RelayState::new(&world);
        let records = records_state::RecordsState::new(&world);
        let log_readers = Limiter::new("requests for log sizes", MAX_LOG_STATS_READERS, MAX_LOG_STATS_READERS_PER_USER);
        let state = AdminState {
            replay_thread: LazyReactor::background(&world, "admin-history"),
            replays: Limiter::new("history queries", MAX_HISTORY_REPLAYS, MAX_HISTORY_REPLAYS_PER_USER),
            followers: Limiter::new("history followers", MAX_HISTORY_FOLLOWERS, MAX_HISTORY_FOLLOWERS_PER_USER),
            explanations: Limiter::new("explanations", MAX_EXPLANATIONS, MAX_EXPLANATIONS_PER_USER),
            log_readers,
            client_measurements: Limiter::new(
                "client measurements",
                MAX_CLIENT_MEASUREMENTS,
                MAX_CLIENT_MEASUREMENTS_PER_USER,
            ),
            traffic_readers: Limiter::new("requests for traffic", MAX_TRAFFIC_READERS, MAX_TRAFFIC_READERS_PER_USER),
            relay,
            records,
            schema_worker: OnceLock::new(),
            services,
            network,
            clock,
            worker,
            listing_thread: LazyReactor::background(&world, "admin-events"),
            live_thread: LazyReactor::new(&world, "admin-live"),
            listings: Limiter::new("event readers", MAX_EVENT_READERS, MAX_EVENT_READERS_PER_USER),
            changes,
            world,
            has_forgotten_anonymous,
        };
        let is_first = self.0.set(state).is_ok();
        assert!(is_first, "the admin services must be attached only once");
        recording
    }

    /// Returns the sources of the node's metrics, or `None` until the node has joined its cluster.
    pub(crate) fn metric_sources(&self) -> Option<(&NodeServices, ChangeCounts)> {
        let state = self.0.get()?;
        Some((&state.services, *state.changes.lock()))
    }

    fn state(&self) -> Result<&AdminState, Status> {
        let starting = || Status::unavailable("this node is still starting; see GET /readyz for details");
        self.0.get().ok_or_else(starting)
    }

    fn image(&self) -> Result<Arc<Image>, Status> {
        Ok(Arc::clone(&self.state()?.services.images.borrow()))
    }

    fn security(&self) -> Result<&NodeSecurity, Status> {
        Ok(&self.state()?.services.security)
    }

    fn schema_registry(&self) -> Result<&SchemaRegistry, Status> {
        Ok(&self.state()?.services.schema_registry)
    }

    fn broker(&self) -> Result<&Broker, Status> {
        let services = &self.state()?.services;
        services.broker.as_ref().ok_or_else(|| {
            Status::unimplemented(format!(
                "this node is not a broker; send the request to a broker: {}",
                broker_addresses(&services.images.borrow())
            ))
        })
    }

    async fn quorum_status(&self) -> Result<proto::QuorumStatus, Status> {
        let AdminState { services, network, .. } = self.state()?;
        if let Some(state) = (services.quorum)().await {
            return Ok(convert::quorum(&*self.image()?, &state));
        }
        let voters = services.voters();
        let image = self.image()?;
        let brokers = image.nodes().iter().map(|node| (node.id, node.registration.peer_address.clone()));
        let nodes: BTreeMap<_, _> = brokers.chain(voters.iter().map(|it| (it.node, it.address.clone()))).collect();
        let mut probes = Prober::new(Arc::clone(network));
        nodes.iter().for_each(|(node, address)| probes.start(*node, address.clone()));
        let mut unreachable = Vec::new();
        for _ in 0..nodes.len() {
            let (node, outcome) = probes.next().await;
            unreachable.extend((outcome != LivenessResult::Alive).then_some(node.0));
        }
        Ok(convert::leaderless_quorum(&image, voters, unreachable))
    }
}

/// Lists the brokers' admin addresses, so that a controller-only node can refer callers to a broker.
fn broker_addresses(image: &Image) -> String {
    let nodes = image.nodes().iter().filter(|node| node.is_broker());
    let addresses: Vec<&str> = nodes.map(|node| node.registration.admin_address.as_str()).collect();
    if addresses.is_empty() { "none is registered".to_owned() } else { addresses.join(", ") }
}
