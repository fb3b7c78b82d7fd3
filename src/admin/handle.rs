//! The handle through which the admin services reach the node that they run on.
//!
//! The admin port opens before the node has joined its cluster, so the handle starts empty. All callers share the
//! port's thread, so the handle also offers a worker for anything that grows with the number of partitions.
//! Principals take turns at it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::watch;
use tonic::{Code, Status};

use super::convert;
use super::group_lag::LagMonitor;
use super::rejections::to_status;
use crate::base::World;
use crate::base::executor::BoxFuture;
use crate::base::fair_workers::FairWorkers;
use crate::base::ids::{ClusterIdentity, NodeId};
use crate::broker::limits::COMMAND_TIMEOUT;
use crate::broker::{Broker, SubmitError};
use crate::config::key;
use crate::controller::{Command, Reply};
use crate::grpc::admin as proto;
use crate::grpc::controller::QuorumState;
use crate::grpc::{join_hints, node_unavailable};
use crate::metadata::Image;
use crate::metadata::record::RecordOrigin;
use crate::peer_transport::{LivenessResult, Prober};
use crate::quorum::{Controller, Member, SetOnce};
use crate::security::Principal;
use crate::server::http_auth::current_owner;
use crate::server::kafka::PortMetrics;
use crate::server::lazy_reactor::LazyReactor;
use crate::server::registry::SchemaRegistry;
use crate::server::remote::RemoteService;
use crate::server::security::NodeSecurity;

/// Messages of a listing that a worker builds at once. The port's thread encodes them without yielding.
const LISTING_CHUNK_MESSAGES: usize = 1_024;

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
    /// The broker's part in keeping the remote store, if it has `dohle.remote.url`.
    pub remote: Option<RemoteService>,
    pub quorum: QuorumQuery,
    pub security: NodeSecurity,
    pub schema_registry: SchemaRegistry,
}

impl NodeServices {
    /// Returns the last known voters of the controller quorum.
    pub(super) fn voters(&self) -> Vec<Member> {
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

/// What the node provides once it has joined its cluster.
pub(crate) struct JoinedNode {
    pub services: NodeServices,
    /// Unlike the `World` that opened the port, this one has a network that secures connections to other nodes.
    pub world: World,
    pub worker: AdminWorker,
    pub group_lag: LagMonitor,
    /// The thread that talks to the sources of mirrors and decodes reports about them. It starts on first use.
    pub mirror_reactor: LazyReactor,
}

/// The worker of the admin services, at which principals take turns.
pub(crate) struct AdminWorker(Arc<FairWorkers>);

impl AdminWorker {
    /// Runs `job` in a turn of the principal whose call is being handled, and returns its result.
    pub async fn call<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let owner = current_owner();
        self.0.call(&owner, job).await
    }
}

/// A handle to this node. All clones become usable when the node joins its cluster.
#[derive(Clone, Default)]
pub(crate) struct NodeHandle(Arc<OnceLock<JoinedNode>>);

impl NodeHandle {
    /// Makes the node available to the services.
    ///
    /// # Panics
    /// Panics if called twice.
    pub fn attach(&self, world: &World, services: NodeServices) {
        let worker = AdminWorker(Arc::new(FairWorkers::new(vec![world.executor.background_worker("admin")])));
        let group_lag = LagMonitor::new(world);
        let mirror_reactor = LazyReactor::background(world, "admin-mirrors");
        let node = JoinedNode { services, world: world.clone(), worker, group_lag, mirror_reactor };
        let is_first = self.0.set(node).is_ok();
        assert!(is_first, "the admin services must be attached only once");
    }

    /// Fails with UNAVAILABLE until the node has joined its cluster. So do all the methods below.
    pub fn state(&self) -> Result<&JoinedNode, Status> {
        let starting = || node_unavailable(join_hints("this node is still starting", ["run `dohle health`"]));
        self.0.get().ok_or_else(starting)
    }

    pub fn image(&self) -> Result<Arc<Image>, Status> {
        Ok(Arc::clone(&self.state()?.services.images.borrow()))
    }

    /// Returns an image that has every committed change.
    pub async fn current_image(&self) -> Result<Arc<Image>, Status> {
        if !Box::pin(self.broker()?.sync_metadata()).await {
            return Err(node_unavailable("this node cannot reach the active controller"));
        }
        self.image()
    }

    /// Returns the image for a request that is refused while `topic` is mirrored. It has every promotion of that topic.
    pub async fn image_for_write(&self, topic: &str) -> Result<Arc<Image>, Status> {
        let image = self.image()?;
        if image.is_mirrored(topic) { self.current_image().await } else { Ok(image) }
    }

    pub fn security(&self) -> Result<&NodeSecurity, Status> {
        Ok(&self.state()?.services.security)
    }

    /// Fails with UNIMPLEMENTED and a list of brokers on a node without the broker role.
    pub fn broker(&self) -> Result<&Broker, Status> {
        let services = &self.state()?.services;
        services.broker.as_ref().ok_or_else(|| {
            Status::unimplemented(format!(
                "this node is not a broker; send the request to a broker: {}",
                broker_addresses(&services.images.borrow())
            ))
        })
    }

    /// Fetches the quorum's status from the active controller, since no other node has it. If no controller is active,
    /// reports which nodes are unreachable instead.
    pub async fn quorum_status(&self) -> Result<proto::QuorumStatus, Status> {
        let JoinedNode { services, world, .. } = self.state()?;
        if let Some(state) = (services.quorum)().await {
            return Ok(convert::quorum(&*self.image()?, &state));
        }
        let voters = services.voters();
        let image = self.image()?;
        let brokers = image.nodes().iter().map(|node| (node.id, node.registration.peer_address.clone()));
        let nodes: BTreeMap<_, _> = brokers.chain(voters.iter().map(|it| (it.node, it.address.clone()))).collect();
        let unreachable = probe_nodes(world, nodes).await;
        let term = services.controller.get().map_or(0, |controller| controller.leader_term().term);
        Ok(proto::QuorumStatus { term, ..convert::leaderless_quorum(&image, voters, unreachable) })
    }

    /// Calls `read` with `image` on the worker.
    pub async fn read_on_worker<T: Send + 'static>(
        &self,
        image: &Arc<Image>,
        read: impl FnOnce(&Image) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let image = Arc::clone(image);
        Ok(self.state()?.worker.call(move || read(&image)).await)
    }

    /// Streams `messages`, which the worker produces in chunks as the client reads them.
    pub fn stream_from_worker<T: Send + 'static>(
        &self,
        messages: impl Iterator<Item = T> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<T, Status>>, Status> {
        let start = (Arc::clone(&self.state()?.worker.0), current_owner(), Some(messages));
        let chunks = stream::unfold(start, |(worker, owner, rest)| async move {
            let mut rest = rest?;

            // Let tonic pass on the messages that it has buffered before this stream requests a turn. hyper may stop
            // polling after that frame, and a turn that is granted then would be lost to the principal's other calls.
            tokio::task::yield_now().await;

            let next_chunk = move || {
                let chunk: Vec<T> = rest.by_ref().take(LISTING_CHUNK_MESSAGES).collect();
                let rest = (chunk.len() == LISTING_CHUNK_MESSAGES).then_some(rest);
                (chunk, rest)
            };
            let (chunk, rest) = worker.call(&owner, next_chunk).await;
            Some((stream::iter(chunk), (worker, owner, rest)))
        });
        Ok(chunks.flatten().map(Ok).boxed())
    }

    /// Submits a command. With `validate_only`, the controller decides it and discards its records.
    pub async fn submit_or_validate(
        &self,
        command: Command,
        origin: &RecordOrigin,
        validate_only: bool,
    ) -> Result<Reply, Status> {
        self.submit(&command.dry_run_if(validate_only), origin).await
    }

    /// Submits a command, and charges it to the caller's `controller_mutation_rate` as the Kafka port does.
    pub async fn submit(&self, command: &Command, origin: &RecordOrigin) -> Result<Reply, Status> {
        let broker = self.broker()?;
        let partitions = command.count_mutations(&broker.image(), broker.settings().number(key!("num.partitions")));
        let user = Principal::name_of(&origin.principal).unwrap_or(&origin.principal);
        let port = self.state()?.services.kafka.as_ref().filter(|_| partitions > 0);
        let charged = port.map(|port| port.client_quotas.admit_admin_mutations(user, partitions));
        let charged = charged.transpose().map_err(|wait| quota_exceeded(user, wait))?;

        let result = broker.submit(command, origin, COMMAND_TIMEOUT).await;
        // After a timeout, the command may still be applied, so its charge stays.
        let is_rejected = match &result {
            Ok(reply) => reply.rejects_all_topics(),
            Err(error) => matches!(error, SubmitError::Rejected(_)),
        };
        if is_rejected && let Some(charged) = charged {
            charged.refund();
        }
        result.map_err(|error| to_submit_status(command, &error))
    }
}

/// Converts the error of a submitted command. Only a rejection proves that the command will never be committed.
pub(super) fn to_submit_status(command: &Command, error: &SubmitError) -> Status {
    let code = match error {
        SubmitError::Rejected(rejection) => return to_status(rejection),
        SubmitError::Unknown(_) => Code::Unknown,
        SubmitError::NotReady(_) => Code::Unavailable,
    };
    if matches!(command, Command::DryRun(_)) {
        return Status::new(code, error.to_string());
    }
    let message = format!("{error}; the change may have taken effect, or may still do so");
    let hint = "once `dohle status` shows a controller, check the current state before you run the command again";
    Status::new(code, join_hints(message, [hint]))
}

fn quota_exceeded(user: &str, wait: Duration) -> Status {
    let message = format!("THROTTLING_QUOTA_EXCEEDED: User:{user} has used up its controller_mutation_rate quota");
    let hint = format!("try again in {} s, or raise the quota with `dohle quota set`", wait.as_secs() + 1);
    Status::resource_exhausted(join_hints(message.as_str(), [hint]))
}

/// Lists the brokers' admin addresses, so that a controller-only node can refer callers to a broker.
fn broker_addresses(image: &Image) -> String {
    let nodes = image.nodes().iter().filter(|node| node.is_broker());
    let addresses: Vec<&str> = nodes.map(|node| node.registration.admin_address.as_str()).collect();
    if addresses.is_empty() { "none is registered".to_owned() } else { addresses.join(", ") }
}

/// Probes the peer port of each node at once, and returns the ids of those that do not respond.
pub(super) async fn probe_nodes(world: &World, addresses: BTreeMap<NodeId, String>) -> Vec<i32> {
    let count = addresses.len();
    let mut probes = Prober::new(Arc::clone(&world.network));
    for (node, address) in addresses {
        probes.start(node, address);
    }
    let mut unreachable = Vec::new();
    for _ in 0..count {
        let (node, outcome) = probes.next().await;
        if outcome != LivenessResult::Alive {
            unreachable.push(node.0);
        }
    }
    unreachable
}
