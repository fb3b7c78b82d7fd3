//! The gRPC admin services for operators and their tools. The API is documented in `proto/admin.proto`.
//!
//! ```text
//!   image ──convert──► messages ──► Cluster, Nodes, Topics, Partitions
//!   old image, new image ──changes──► events ──► EventHistory ──► Events
//!   Topics ──Command──► broker ──► the active controller
//! ```
//!
//! One `AdminServices` implements all services, and returns UNAVAILABLE until the node has joined its cluster. A node
//! without the broker role serves all reads, but rejects commands with UNIMPLEMENTED and a list of brokers. The quorum
//! state is fetched from the active controller, since no other node has it.
//!
//! `admin_auth` authenticates each request and checks cluster permissions. The handlers check those for topics.

mod changes;
mod convert;
mod kafka;
mod relay_thread;
mod session;

mod acls;
mod cluster;
mod configs;
mod events;
mod explain;
mod groups;
mod logs;
mod partitions;
mod quorum;
mod quotas;
mod records;
mod records_state;
mod secure;
mod topics;
mod transactions;
mod users;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use axum::Router;
use axum::middleware::map_response;
use axum::response::Response;
use http::HeaderValue;
use tokio::sync::{Semaphore, watch};
use tonic::Status;
use tonic::service::Routes;

use super::health;
use crate::base::World;
use crate::base::clock::WallClock;
use crate::base::executor::{BoxFuture, Worker};
use crate::base::ids::{ClusterIdentity, NodeId};
use crate::base::limits::{
    MAX_ADMIN_LOOKUP_BYTES, MAX_ADMIN_PRODUCE_BYTES, MAX_LOG_STATS_READERS, MAX_RELAYED_REQUEST_BYTES,
};
use crate::base::network::Network;
use crate::broker::Broker;
use crate::metadata::Image;
use crate::net::{LivenessResult, Prober};
use crate::quorum::{Controller, Member, SetOnce};
use crate::rpc::controller::QuorumState;
use crate::rpc::{ADMIN_DESCRIPTORS, STALE_HEADER, admin as proto};
use crate::server::kafka::PortMetrics;
use crate::server::security::NodeSecurity;
use crate::telemetry::{Condition, Health};
pub use events::ChangeCounts;
use events::EventHistory;
use proto::acls_server::AclsServer;
use proto::cluster_server::ClusterServer;
use proto::configs_server::ConfigsServer;
use proto::events_server::EventsServer;
use proto::explain_server::ExplainServer;
use proto::groups_server::GroupsServer;
use proto::logs_server::LogsServer;
use proto::metadata_server::MetadataServer;
use proto::nodes_server::NodesServer;
use proto::partitions_server::PartitionsServer;
use proto::quorum_server::QuorumServer;
use proto::quotas_server::QuotasServer;
use proto::records_server::RecordsServer;
use proto::strays_server::StraysServer;
use proto::topics_server::TopicsServer;
use proto::transactions_server::TransactionsServer;
use proto::users_server::UsersServer;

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
    history: Arc<EventHistory>,
    changes: Arc<Mutex<ChangeCounts>>,
    world: World,
    /// One permit for each request for log sizes that may be in progress.
    log_readers: Arc<Semaphore>,
    relay: relay_thread::RelayThread,
    records: records_state::RecordsState,
    /// Set once the accesses of plaintext clients have been removed from the list of missing ACLs.
    has_forgotten_anonymous: AtomicBool,
}

impl AdminServices {
    /// Makes the admin services available. The caller must run the returned future, which records events.
    ///
    /// # Panics
    /// Panics if called twice.
    pub fn attach(&self, world: &World, services: NodeServices) -> impl Future<Output = ()> + Send + use<> {
        let (history, changes) = (Arc::new(EventHistory::new()), Arc::<Mutex<ChangeCounts>>::default());
        let recorder = events::EventRecorder {
            history: Arc::clone(&history),
            changes: Arc::clone(&changes),
            node: services.node,
            broker: services.broker.clone(),
            clock: Arc::clone(&world.clock),
        };
        let recording = recorder.run(services.images.clone());
        let (network, clock) = (Arc::clone(&world.network), Arc::clone(&world.clock));
        let worker = world.executor.worker("admin");
        let (world, has_forgotten_anonymous) = (world.clone(), AtomicBool::new(false));
        let relay = relay_thread::RelayThread::default();
        let log_readers = Arc::new(Semaphore::new(MAX_LOG_STATS_READERS));
        let state = AdminState {
            log_readers,
            relay,
            records: records_state::RecordsState::default(),
            services,
            network,
            clock,
            worker,
            history,
            changes,
            world,
            has_forgotten_anonymous,
        };
        let is_first = self.0.set(state).is_ok();
        assert!(is_first, "the admin services must be attached only once");
        recording
    }

    /// Returns the sources of the node's metrics, or `None` until the node has joined its cluster.
    pub(in crate::server) fn metric_sources(&self) -> Option<(&NodeServices, ChangeCounts)> {
        let state = self.0.get()?;
        Some((&state.services, *state.changes.lock().unwrap_or_else(PoisonError::into_inner)))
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

/// Returns the routes of the admin services, the gRPC health service and reflection.
pub(crate) fn routes(admin: &AdminServices, health: Health) -> Router {
    let services = Routes::new(ClusterServer::new(admin.clone()))
        .add_service(NodesServer::new(admin.clone()))
        .add_service(QuorumServer::new(admin.clone()))
        .add_service(TopicsServer::new(admin.clone()))
        .add_service(PartitionsServer::new(admin.clone()))
        .add_service(LogsServer::new(admin.clone()))
        .add_service(ConfigsServer::new(admin.clone()).max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES))
        .add_service(GroupsServer::new(admin.clone()).max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES))
        .add_service(TransactionsServer::new(admin.clone()).max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES))
        .add_service(RecordsServer::new(admin.clone()).max_decoding_message_size(MAX_ADMIN_PRODUCE_BYTES))
        .add_service(StraysServer::new(admin.clone()))
        .add_service(MetadataServer::new(admin.clone()))
        .add_service(EventsServer::new(admin.clone()))
        .add_service(ExplainServer::new(admin.clone()).max_decoding_message_size(MAX_RELAYED_REQUEST_BYTES))
        .add_service(UsersServer::new(admin.clone()))
        .add_service(AclsServer::new(admin.clone()))
        .add_service(QuotasServer::new(admin.clone()))
        .add_service(health::service(health.clone(), &SERVICES));
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(ADMIN_DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let message = "the built-in protobuf descriptors should be valid";
    // Older tools support only the `v1alpha` reflection API.
    let v1 = reflection().build_v1().expect(message).max_decoding_message_size(MAX_ADMIN_LOOKUP_BYTES);
    let v1alpha = reflection().build_v1alpha().expect(message).max_decoding_message_size(MAX_ADMIN_LOOKUP_BYTES);
    let services = services.add_service(v1).add_service(v1alpha);
    let mark_stale = move |mut response: Response| {
        if !health.is_met(Condition::QuorumLeader) {
            response.headers_mut().insert(STALE_HEADER, HeaderValue::from_static("true"));
        }
        std::future::ready(response)
    };
    // Unknown paths get an HTTP 404, which gRPC clients also understand.
    services.into_axum_router().layer(map_response(mark_stale)).reset_fallback()
}

/// The services that a health check can name.
const SERVICES: [&str; 17] = [
    proto::cluster_server::SERVICE_NAME,
    proto::nodes_server::SERVICE_NAME,
    proto::quorum_server::SERVICE_NAME,
    proto::topics_server::SERVICE_NAME,
    proto::partitions_server::SERVICE_NAME,
    proto::logs_server::SERVICE_NAME,
    proto::configs_server::SERVICE_NAME,
    proto::groups_server::SERVICE_NAME,
    proto::transactions_server::SERVICE_NAME,
    proto::records_server::SERVICE_NAME,
    proto::strays_server::SERVICE_NAME,
    proto::metadata_server::SERVICE_NAME,
    proto::events_server::SERVICE_NAME,
    proto::explain_server::SERVICE_NAME,
    proto::users_server::SERVICE_NAME,
    proto::acls_server::SERVICE_NAME,
    proto::quotas_server::SERVICE_NAME,
];
