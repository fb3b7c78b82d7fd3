//! The admin services: what people and tools ask a node. They are documented in `proto/admin.proto`.
//!
//! ```text
//!   image ──show──► messages ──► Cluster, Nodes, Topics, Partitions
//!   image, image ──changes──► events ──► History ──► Events
//!   Topics ──Command──► broker ──► the active controller
//! ```
//!
//! One [`AdminServices`] serves them all, from the moment the port opens: before the node has found its cluster it
//! answers UNAVAILABLE. A node that is no broker shows everything and refuses commands with UNIMPLEMENTED and the
//! addresses of nodes that take them. The state of the quorum is asked of the active controller, because only it knows.
//!
//! Absent on purpose: authorization (the port is for operators; it is not to be opened to clients).

mod change_counts;
mod changes;
mod show;

mod cluster;
mod events;
mod metadata;
mod nodes;
mod partitions;
mod quorum;
mod strays;
mod topics;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use axum::Router;
use axum::middleware::map_response;
use axum::response::Response;
use http::HeaderValue;
use tokio::sync::watch;
use tonic::Status;
use tonic::service::Routes;

use super::health;
use crate::base::World;
use crate::base::clock::WallClock;
use crate::base::executor::{BoxFuture, Worker};
use crate::base::ids::{ClusterIdentity, NodeId};
use crate::base::network::Network;
use crate::broker::Broker;
use crate::metadata::Image;
use crate::net::{Inquiring, Inquiry};
use crate::quorum::{Controller, Member, SetOnce};
use crate::rpc::admin as proto;
use crate::rpc::controller::QuorumState;
use crate::rpc::{ADMIN_DESCRIPTORS, STALE_HEADER};
use crate::server::kafka::PortFigures;
use crate::telemetry::{Condition, Health};
pub use change_counts::ChangeCounts;
use events::History;
use proto::cluster_server::ClusterServer;
use proto::events_server::EventsServer;
use proto::metadata_server::MetadataServer;
use proto::nodes_server::NodesServer;
use proto::partitions_server::PartitionsServer;
use proto::quorum_server::QuorumServer;
use proto::strays_server::StraysServer;
use proto::topics_server::TopicsServer;

/// The services of the node that the admin services ask, available once it has found its cluster.
pub struct NodeServices {
    pub cluster: ClusterIdentity,
    pub node: NodeId,
    /// The metadata that this node acts on; on a node that is a controller only, what the controller has applied.
    pub images: watch::Receiver<Arc<Image>>,
    /// Absent on a node that is a controller only.
    pub broker: Option<Broker>,
    /// Absent on a node that is a broker only.
    pub controller: SetOnce<Controller>,
    /// What the Kafka port counts, where there is one.
    pub kafka: Option<PortFigures>,
    pub quorum: AskQuorum,
}

impl NodeServices {
    /// Returns the voters as this node last knew them.
    fn voters(&self) -> Vec<Member> {
        match self.controller.get() {
            Ok(controller) => controller.voters(),
            Err(_) => self.broker.iter().flat_map(Broker::controllers).filter_map(|it| Member::read(&it)).collect(),
        }
    }
}

/// Asks the active controller for the state of the quorum; `None` if there is no active controller.
pub type AskQuorum = Box<dyn Fn() -> BoxFuture<'static, Option<QuorumState>> + Send + Sync>;

/// All admin services of a node; empty until it has found its cluster. Clones share their state.
#[derive(Clone, Default)]
pub struct AdminServices(Arc<OnceLock<Behind>>);

/// What the admin services work with once the node has found its cluster.
struct Behind {
    services: NodeServices,
    network: Arc<dyn Network>,
    clock: Arc<dyn WallClock>,
    worker: Arc<dyn Worker>,
    history: Arc<History>,
    changes: Arc<Mutex<ChangeCounts>>,
}

impl AdminServices {
    /// Lets the services answer from `services`. The caller has to run the returned future, which records events.
    ///
    /// # Panics
    /// When called a second time.
    pub fn open_to(&self, world: &World, services: NodeServices) -> impl Future<Output = ()> + Send + use<> {
        let (history, changes) = (Arc::new(History::new()), Arc::<Mutex<ChangeCounts>>::default());
        let recorder = events::Recorder {
            history: Arc::clone(&history),
            changes: Arc::clone(&changes),
            node: services.node,
            broker: services.broker.clone(),
            clock: Arc::clone(&world.clock),
        };
        let recording = recorder.record(services.images.clone());
        let (network, clock) = (Arc::clone(&world.network), Arc::clone(&world.clock));
        let worker = world.executor.worker("admin");
        let is_first = self.0.set(Behind { services, network, clock, worker, history, changes }).is_ok();
        assert!(is_first, "a node finds its cluster once");
        recording
    }

    /// What metrics are gathered from, once the node has found its cluster.
    pub(in crate::server) fn figures(&self) -> Option<(&NodeServices, ChangeCounts)> {
        let behind = self.0.get()?;
        Some((&behind.services, *behind.changes.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    fn behind(&self) -> Result<&Behind, Status> {
        let starting = || Status::unavailable("this node is still starting; GET /readyz says what it waits for");
        self.0.get().ok_or_else(starting)
    }

    fn image(&self) -> Result<Arc<Image>, Status> {
        Ok(Arc::clone(&self.behind()?.services.images.borrow()))
    }

    fn broker(&self) -> Result<&Broker, Status> {
        let services = &self.behind()?.services;
        services.broker.as_ref().ok_or_else(|| {
            Status::unimplemented(format!("this node is no broker; ask one: {}", brokers(&services.images.borrow())))
        })
    }

    async fn quorum(&self) -> Result<proto::QuorumStatus, Status> {
        let Behind { services, network, .. } = self.behind()?;
        if let Some(state) = (services.quorum)().await {
            return Ok(show::quorum(&*self.image()?, &state));
        }
        let voters = services.voters();
        let image = self.image()?;
        let brokers = image.nodes().iter().map(|node| (node.id, node.registration.peer_address.clone()));
        let nodes: BTreeMap<_, _> = brokers.chain(voters.iter().map(|it| (it.node, it.address.clone()))).collect();
        let mut probes = Inquiring::new(Arc::clone(network));
        nodes.iter().for_each(|(node, address)| probes.begin(*node, address.clone()));
        let mut unreachable = Vec::new();
        for _ in 0..nodes.len() {
            let (node, outcome) = probes.next().await;
            unreachable.extend((outcome != Inquiry::Answered).then_some(node.0));
        }
        Ok(show::lost_quorum(&image, voters, unreachable))
    }
}

/// The addresses of the brokers, for the message to a client that asked a node which is none.
fn brokers(image: &Image) -> String {
    let nodes = image.nodes().iter().filter(|node| node.is_broker());
    let addresses: Vec<&str> = nodes.map(|node| node.registration.admin_address.as_str()).collect();
    if addresses.is_empty() { "none is registered".to_owned() } else { addresses.join(", ") }
}

/// The services as routes, with health and reflection.
pub fn routes(admin: &AdminServices, health: Health) -> Router {
    let services = Routes::new(ClusterServer::new(admin.clone()))
        .add_service(NodesServer::new(admin.clone()))
        .add_service(QuorumServer::new(admin.clone()))
        .add_service(TopicsServer::new(admin.clone()))
        .add_service(PartitionsServer::new(admin.clone()))
        .add_service(StraysServer::new(admin.clone()))
        .add_service(MetadataServer::new(admin.clone()))
        .add_service(EventsServer::new(admin.clone()))
        .add_service(health::service(health.clone(), &SERVICES));
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(ADMIN_DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let readable = "descriptors that this program was built with can be read";
    // Older tools know reflection only as `v1alpha`.
    let services = services.add_service(reflection().build_v1().expect(readable));
    let services = services.add_service(reflection().build_v1alpha().expect(readable));
    let mark_stale = move |mut response: Response| {
        if !health.is_met(Condition::QuorumLeader) {
            response.headers_mut().insert(STALE_HEADER, HeaderValue::from_static("true"));
        }
        std::future::ready(response)
    };
    // An unknown path is answered with HTTP's 404, which gRPC clients understand too.
    services.into_axum_router().layer(map_response(mark_stale)).reset_fallback()
}

/// The services that a health check can name.
const SERVICES: [&str; 8] = [
    proto::cluster_server::SERVICE_NAME,
    proto::nodes_server::SERVICE_NAME,
    proto::quorum_server::SERVICE_NAME,
    proto::topics_server::SERVICE_NAME,
    proto::partitions_server::SERVICE_NAME,
    proto::strays_server::SERVICE_NAME,
    proto::metadata_server::SERVICE_NAME,
    proto::events_server::SERVICE_NAME,
];
