//! Serves the schema registry: its HTTP port, and the handle through which other services of the node call it.
//!
//! ```text
//!   port.rs, admin services ─► SchemaRegistry ─┬─ lookup by id ─► the local replica's committed state
//!                                              └─ everything else ─► forward.rs ─ peer port ─► leader.rs ─► workers
//! ```
//!
//! The leader of `_schemas` handles every request that a local replica cannot, and checks its ACLs (`access.rs`). The
//! meaning of the requests is in `coordinator/registry`.
//!
//! Requests run on a thread of their own, so they delay neither Kafka clients nor Raft. Schemas are parsed and compared
//! on low-priority workers, at which principals take turns (`base/fair_queue.rs`). The port has a low-priority thread
//! too. The thread for requests keeps the normal priority, because produce requests wait for it to check schema ids.
//! All of these threads start on first use.

mod access;
mod audit;
mod forward;
mod held_responses;
mod leader;
mod limits;
mod media_types;
mod port;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::watch;
use tonic::Status;
use tracing::error;

use self::forward::Forwarder;
use self::leader::{Leader, Operation};
pub use self::port::RegistryPort;
use super::lazy_reactor::LazyReactor;
use super::security::NodeSecurity;
use crate::base::World;
use crate::base::error::HintedError;
use crate::base::ids::{ClusterIdentity, Offset};
use crate::base::mutants::Mutant;
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::coordinator::LogRecord;
use crate::coordinator::registry::{Registry, Request, RequestKind, Response};
use crate::grpc::peer::{RegistryReply, RegistryRequest, RestRequest};
use crate::metadata::Image;
use crate::schema::Budget;
use crate::server::http_auth::Caller;

/// The error codes that this service adds to those of the state machine.
mod codes {
    pub const UNAUTHORIZED: u32 = 40101;
    pub const ID_NOT_FOUND: u32 = 40403;
    pub const LOG_CHANGED: u32 = 40901;
    pub const NOT_PERMITTED: u32 = 42205;
    pub const SCHEMA_TOO_LARGE: u32 = 42209;
    pub const TOO_MANY_REQUESTS: u32 = 42901;
    pub const STORE_ERROR: u32 = 50001;
    pub const TIMEOUT: u32 = 50002;
    pub const FORWARDING_FAILED: u32 = 50003;
    pub const DISABLED: u32 = 50301;
    pub const UNAVAILABLE: u32 = 50302;
}

/// The name under which a request is counted if it was rejected before it was routed.
const UNROUTED: &str = "unrouted";

/// The numbers of responses, by the request's name and the first digit of the HTTP status.
pub(crate) type RequestCounts = BTreeMap<(&'static str, u16), u64>;

/// A handle to the schema registry, which works on every node. Clones share all state.
#[derive(Clone)]
pub struct SchemaRegistry(Arc<Inner>);

struct Inner {
    images: watch::Receiver<Arc<Image>>,
    /// `None` on a node without a broker.
    leader: Option<Leader>,
    forwarder: Forwarder,
    reactor: Arc<LazyReactor>,
    counts: Mutex<RequestCounts>,
}

impl SchemaRegistry {
    /// Creates a broker's handle. A broker must have only one, because it serializes the leader's writes.
    pub fn for_broker(broker: &Broker, security: NodeSecurity) -> Self {
        let leader = |reactor| Some(Leader::new(broker.clone(), security, reactor));
        Self::new(broker.world(), broker.cluster_identity(), broker.images(), leader)
    }

    /// Creates the handle of a controller-only node, which forwards all requests.
    pub fn without_broker(world: &World, cluster: ClusterIdentity, images: watch::Receiver<Arc<Image>>) -> Self {
        Self::new(world, cluster, images, |_| None)
    }

    fn new(
        world: &World,
        cluster: ClusterIdentity,
        images: watch::Receiver<Arc<Image>>,
        leader: impl FnOnce(Arc<LazyReactor>) -> Option<Leader>,
    ) -> Self {
        let reactor = Arc::new(LazyReactor::new(world, "registry"));
        let leader = leader(Arc::clone(&reactor));
        let forwarder = Forwarder::new(world.into(), cluster, images.clone());
        Self(Arc::new(Inner { images, leader, forwarder, reactor, counts: Mutex::default() }))
    }

    /// Handles a REST request. `target` is the percent-encoded path and query.
    pub(crate) async fn call(&self, method: &str, target: &str, body: Bytes, caller: &Caller) -> Response {
        let rest = RestRequest { method: method.into(), target: target.into(), body };
        self.call_rest(rest, caller.clone()).await
    }

    async fn call_rest(&self, rest: RestRequest, caller: Caller) -> Response {
        let response = self.run(move |registry| async move { registry.handle(rest, caller).await }).await;
        response.unwrap_or_else(|status| Response::error(codes::UNAVAILABLE, status.message()))
    }

    /// Returns whether this node's committed state has `id` in a live version of `subject`. It is cheap.
    pub(crate) fn has_id_locally(&self, subject: &str, id: i32) -> bool {
        self.read_committed(|registry| registry.subject_has_id(subject, id)).unwrap_or(false)
    }

    /// Returns whether a live version of `subject` has `id`, according to the leader. It checks no ACLs.
    pub(crate) async fn has_id(&self, subject: &str, id: i32) -> Result<bool, Response> {
        let operation = Operation::HasId { subject: subject.to_owned(), id };
        match self.run(move |registry| async move { registry.send_to_leader(&operation).await }).await {
            Ok(Response { status: 200, .. }) => Ok(true),
            Ok(Response { status: 404, .. }) => Ok(false),
            Ok(failure) => Err(failure),
            Err(status) => Err(Response::error(codes::UNAVAILABLE, status.message())),
        }
    }

    /// Appends records from a backup if `_schemas` still ends at `expected_end`, and returns its new end. It checks no
    /// ACLs. After an error, some of the records may have been appended.
    pub(crate) async fn append_restored(
        &self,
        expected_end: Offset,
        records: Vec<LogRecord>,
    ) -> Result<Offset, HintedError> {
        let operation = Operation::Restore { expected_end, records };
        let response = self.run(move |registry| async move { registry.send_to_leader(&operation).await }).await;
        let response = response.map_err(|status| HintedError::new(status.message()))?;
        let body = String::from_utf8_lossy(&response.body);
        match body.parse() {
            Ok(end) if response.status == 200 => Ok(Offset(end)),
            _ => Err(HintedError::new(format!("the schema registry responded with {body}"))),
        }
    }

    /// Handles a request that another node has forwarded to this broker.
    pub(crate) async fn handle_forwarded(&self, request: RegistryRequest) -> Result<RegistryReply, Status> {
        let handle = move |registry: Self| async move {
            let leader =
                registry.0.leader.as_ref().ok_or_else(|| Status::unimplemented("this node is not a broker"))?;
            forward::receive(leader, request).await
        };
        self.run(handle).await?
    }

    pub(crate) fn request_counts(&self) -> RequestCounts {
        self.0.counts.lock().clone()
    }

    /// Runs a future on the registry's thread. Dropping the returned future cancels it.
    async fn run<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        make: impl FnOnce(Self) -> F + Send + 'static,
    ) -> Result<T, Status> {
        let registry = self.clone();
        self.0.reactor.call(move || make(registry).map(Ok)).await
    }

    /// Handles and counts a REST request. It must run on the registry's thread.
    async fn handle(&self, rest: RestRequest, caller: Caller) -> Response {
        let mut name = UNROUTED;
        let response = catch_panic(async {
            let request = Request::parse(&rest.method, &rest.target, rest.body.clone())?;
            name = request.name();
            if let Some(response) = self.handle_locally(&request, &caller) {
                return Ok(response);
            }
            Ok(Box::pin(self.send_to_leader(&Operation::Rest { rest, request, caller })).await)
        });
        let (Ok(response) | Err(response)) = response.await.and_then(|response| response);
        self.count(name, &response);
        response
    }

    /// Returns the response to a request that does not need the leader.
    fn handle_locally(&self, request: &Request, caller: &Caller) -> Option<Response> {
        let image = Some(Arc::clone(&self.0.images.borrow())).filter(|image| image.has_schema_registry())?;
        let respond = |registry| access::handle(&registry, request, 0, caller, &image, Budget::default()).response;
        match request.kind() {
            RequestKind::Static => Some(respond(Registry::default())),
            RequestKind::ById { needs_worker: false } => {
                // A long search must take its turn at the leader's worker.
                let registry = self.read_committed(Registry::clone)?;
                if !access::is_quick_lookup(&registry, request, caller, &image) {
                    return None;
                }

                // This replica may lag, so only the leader can say that an id does not exist.
                let response = respond(registry);
                (response.status == 200 || Mutant::FollowerDeniesSchemaId.is_enabled()).then_some(response)
            }
            _ => None,
        }
    }

    async fn send_to_leader(&self, operation: &Operation) -> Response {
        self.0.forwarder.send(operation, self.0.leader.as_ref()).await
    }

    fn read_committed<T>(&self, read: impl FnOnce(&Registry) -> T) -> Option<T> {
        self.0.leader.as_ref()?.broker.coordinators().registry_shard()?.read_committed(read)
    }

    fn count(&self, name: &'static str, response: &Response) {
        let mut counts = self.0.counts.lock();
        *counts.entry((name, response.status / 100)).or_default() += 1;
    }
}

/// Turns a panic into an error response, so that a client cannot stop one node after another by retrying a request.
pub(crate) async fn catch_panic<T>(future: impl Future<Output = T>) -> Result<T, Response> {
    AssertUnwindSafe(future).catch_unwind().await.map_err(|_| {
        error!(event = "registry.panicked", "a schema registry request panicked; this is a bug");
        Response::error(500, "internal error; see the node's log")
    })
}

fn too_many_requests() -> Response {
    Response::error(codes::TOO_MANY_REQUESTS, "the schema registry has too many requests in progress; retry later")
}
