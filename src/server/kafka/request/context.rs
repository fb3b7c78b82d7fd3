//! The per-connection and per-request state that is passed to API handlers.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::api_error::ApiError;
use crate::base::ids::{NodeId, ProducerId};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::broker::{Broker, SessionGuard};
use crate::config::listener::Address;
use crate::kafka_wire::{ErrorCode, Frame, Message, Request, RequestHeader, Text, Writer};
use crate::metadata::nodes::{Node, Nodes};
use crate::metadata::security::AclVersion;
use crate::metadata::topics::Topics;
use crate::partition::PartitionError;
use crate::security::Principal;
use crate::security::delegation::Delegation;
use crate::server::kafka::auth::{Authorized, ClientAccess, MetadataView, Operation, Permission, Resource, TopicRef};
use crate::server::kafka::configs::lookup::ConfigLookup;
use crate::server::kafka::listener_context::ListenerContext;
use crate::server::kafka::produce::sequence_gaps::SequenceGaps;
use crate::server::kafka::quotas::{Mutations, Throttle, ThrottleState};
use crate::server::kafka::revocation::WatchedLogin;
use crate::server::kafka::sasl::session::SaslSession;
use crate::server::kafka::transport::disconnect::DisconnectReason;
use crate::server::kafka::transport::memory::{MemoryBudget, PendingCharge};
use crate::server::kafka::transport::memory_meter::MemoryMeter;

/// The state of one client connection.
pub struct Client {
    pub listener_context: Arc<ListenerContext>,
    pub address: SocketAddr,
    pub sequence_gaps: RefCell<SequenceGaps>,
    /// The number of FindCoordinator requests received on this connection. Responses are sent in request order, so a
    /// Fetch that is waiting for records returns early when this number rises, to let FindCoordinator be answered.
    pub coordinator_lookups: Cell<u64>,
    pub(crate) throttle: Throttle,
    /// The share of the memory for requests and responses that the client's principal has.
    pub(crate) memory: MemoryBudget,
    /// The client's SASL session, if it has logged in with SASL.
    pub(crate) sasl: Option<SaslSession>,
    /// The client's login, if it has logged in with SASL or a certificate.
    pub(crate) login: Option<WatchedLogin>,
    /// The local address that the client has connected to.
    local_addr: SocketAddr,
    access: Rc<ClientAccess>,
    owner: Owner,
    /// The last producer id that a coordinator has confirmed for this client, with its transactional id.
    pub(crate) confirmed_producer: RefCell<Option<(ProducerId, Text)>>,
    /// When this connection was opened, or last got a response to a request that adds to a transaction. A producer
    /// waits for that response before it commits.
    pub(crate) txn_response_at: Cell<Millis>,
    /// Whether an EndTxn request was refused because it may have been delayed. The connection must then be closed.
    pub(crate) has_late_request: Cell<bool>,
    /// The share sessions that were opened on this connection, and that end with it.
    pub(crate) share_sessions: RefCell<Vec<SessionGuard>>,
    /// The last group whose offsets this client has committed from outside, as the audit log has recorded.
    pub(crate) audited_group: RefCell<Option<Text>>,
    /// Whether a change has yet to be admitted by the audit log. No later request may overtake it.
    pub(crate) has_unstarted_request: Cell<bool>,
    /// Whether a request for the background reactor is in flight. No later request may start until it has ended.
    pub(crate) has_background_request: Cell<bool>,
    writer: RefCell<Writer>,
}

/// The parts of a [`Client`] that another thread needs to handle one of its requests.
pub(crate) struct DetachedClient {
    listener_context: Arc<ListenerContext>,
    address: SocketAddr,
    local_addr: SocketAddr,
    principal: Principal,
    login: Option<WatchedLogin>,
    throttle: Option<ThrottleState>,
}

impl DetachedClient {
    /// Builds a client on the current thread. It has none of the connection's sessions or producer state.
    pub(crate) fn attach(self) -> Client {
        let mut client = Client::new(self.listener_context, self.address, self.local_addr, self.principal);
        client.login = self.login;
        if let Some(state) = self.throttle {
            client.throttle.restore(state);
        }
        client
    }
}

/// The context of one request: its client and its header.
pub struct RequestContext {
    pub client: Rc<Client>,
    pub header: RequestHeader,
    /// The permission that the request's API requires.
    permission: Permission,
    /// The number of partition errors logged for this request.
    pub logged_errors: Cell<u8>,
    pub(super) acl_check: Cell<AclCheck>,
    /// Counts the request's entries towards its principal's limit until the request ends, or a meter takes over.
    decoded: PendingCharge,
}

/// Tracks whether the ACLs changed between the start of a request's handler and the controller's check of its command.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum AclCheck {
    #[default]
    NotStarted,
    /// The handler started with these ACLs.
    Started(AclVersion),
    /// The controller rejected the handler's command, because the ACLs had changed.
    Stale,
}

/// A broker's address and rack, as returned to clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Endpoint {
    pub node: NodeId,
    pub host: Text,
    pub port: i32,
    pub rack: Option<Text>,
}

impl Client {
    pub fn new(
        listener_context: Arc<ListenerContext>,
        address: SocketAddr,
        local_addr: SocketAddr,
        principal: Principal,
    ) -> Self {
        let authorizer = listener_context.security.authorizer.clone();
        let images = listener_context.raw_broker().images();
        let owner = authorizer.owner(&principal);
        let memory = listener_context.metrics.memory.for_owner(&owner);
        let access = Rc::new(ClientAccess::new(authorizer, images, principal, address.ip()));
        let confirmed_producer = RefCell::default();
        let txn_response_at = Cell::new(listener_context.raw_broker().now());
        let (sequence_gaps, coordinator_lookups, writer) = Default::default();
        let throttle = Throttle::new(listener_context.metrics.client_quotas.clone());
        Self {
            listener_context,
            address,
            sequence_gaps,
            coordinator_lookups,
            throttle,
            memory,
            sasl: None,
            login: None,
            local_addr,
            access,
            owner,
            confirmed_producer,
            txn_response_at,
            has_late_request: Cell::new(false),
            share_sessions: RefCell::default(),
            audited_group: RefCell::default(),
            has_unstarted_request: Cell::new(false),
            has_background_request: Cell::new(false),
            writer,
        }
    }

    /// Returns a copy of the client's identity and throttling that can be sent to another thread.
    pub(crate) fn detach(&self) -> DetachedClient {
        DetachedClient {
            listener_context: Arc::clone(&self.listener_context),
            address: self.address,
            local_addr: self.local_addr,
            principal: self.principal().clone(),
            login: self.login.clone(),
            throttle: self.throttle.state(),
        }
    }

    pub fn principal(&self) -> &Principal {
        self.access.principal()
    }

    /// Returns the owner to which the client is charged for its use of shared totals.
    pub(crate) fn owner(&self) -> &Owner {
        &self.owner
    }

    /// Fails if the client has logged in, and that login is no longer valid.
    pub(crate) fn check_login(&self) -> Result<(), DisconnectReason> {
        self.login.as_ref().map_or(Ok(()), WatchedLogin::check)
    }

    /// Returns the record with which the broker can act for this client later, on behalf of `group`.
    pub(crate) fn encode_delegation(&self, group: &str) -> String {
        let security = &self.listener_context.security;
        let delegation = Delegation {
            stage: security.applied_stage(),
            authority: security.authorizer.authority(self.principal()),
            address: self.address.ip().to_canonical(),
            principal: self.principal().clone(),
        };
        delegation.encode(group, security.delegation_secret().as_deref())
    }
}

impl RequestContext {
    pub fn new(client: Rc<Client>, header: RequestHeader, permission: Permission) -> Self {
        client.access.refresh();
        let decoded = PendingCharge::default();
        Self { client, header, permission, logged_errors: Cell::default(), acl_check: Cell::default(), decoded }
    }

    /// Decodes a request that may have to wait. Its entries can take many times the memory of its bytes, so they are
    /// charged to the client's principal for as long as this context exists.
    pub(crate) fn decode<R: Request>(&mut self, body: Bytes) -> Result<R, DisconnectReason> {
        let (request, cost) = R::decode_with_cost(self.version(), body)?;
        self.decoded = self.client.memory.charge_pending(cost).ok_or(DisconnectReason::TooManyHeldRequests)?;
        Ok(request)
    }

    /// Returns a meter for the request's memory, which takes over the charge that `decode` has made.
    pub(crate) fn start_meter(&mut self) -> MemoryMeter {
        MemoryMeter::new(std::mem::take(&mut self.decoded))
    }

    /// Reads the allocation counter of the current thread.
    pub(crate) fn allocated_bytes(&self) -> i64 {
        self.listener_context().world().executor.allocated_bytes()
    }

    pub(crate) fn listener_context(&self) -> &ListenerContext {
        &self.client.listener_context
    }

    pub fn version(&self) -> i16 {
        self.header.version
    }

    /// Returns the request's client id, or an empty string if it has none.
    pub fn client_id(&self) -> &str {
        self.header.client_id.as_deref().unwrap_or_default()
    }

    /// Returns this node's current metadata, restricted to what the client may see.
    pub(crate) fn view(&self) -> MetadataView {
        self.view_with(self.permission)
    }

    /// Like `view`, but shows the topics on which the client has the given permission instead of the API's own.
    pub(crate) fn view_with(&self, permission: Permission) -> MetadataView {
        self.client.access.refresh(); // a waiting fetch can outlast the stage in which it arrived
        MetadataView::new(self.listener_context().raw_broker().image(), Rc::clone(&self.client.access), permission)
    }

    /// Returns the client's permissions, for checks that do not fail the request.
    pub(crate) fn access(&self) -> &ClientAccess {
        &self.client.access
    }

    /// Returns the metadata that the client may see. If a broker is suspected to be down, first waits briefly for the
    /// suspicion to be confirmed or cleared.
    pub(crate) async fn settled_view(&self) -> MetadataView {
        let image = self.listener_context().raw_broker().stable_image().await;
        MetadataView::new(image, Rc::clone(&self.client.access), self.permission)
    }

    /// See [`Broker::now`].
    pub(crate) fn now(&self) -> Millis {
        self.listener_context().raw_broker().now()
    }

    /// See [`Broker::sync_metadata`].
    pub(crate) async fn sync_metadata(&self) -> bool {
        self.listener_context().raw_broker().sync_metadata().await
    }

    /// See [`Broker::sync_metadata_together`].
    pub(crate) async fn sync_metadata_together(&self) -> bool {
        self.listener_context().raw_broker().sync_metadata_together().await
    }

    /// See [`Broker::refresh_metadata`].
    pub(crate) fn refresh_metadata(&self) -> impl Future<Output = ()> + use<> {
        self.listener_context().raw_broker().refresh_metadata()
    }

    /// Checks the API's permission for each item, and replaces the forbidden items with authorization errors.
    pub(crate) fn authorize<T>(
        &self,
        items: Vec<Result<T, ApiError>>,
        resource: impl Fn(&T) -> Resource<'_>,
    ) -> (Vec<Result<T, ApiError>>, Authorized) {
        self.authorize_with(self.permission, items, resource)
    }

    /// Like `authorize`, but checks the given permission instead of the API's own.
    pub(crate) fn authorize_with<T>(
        &self,
        permission: Permission,
        items: Vec<Result<T, ApiError>>,
        resource: impl Fn(&T) -> Resource<'_>,
    ) -> (Vec<Result<T, ApiError>>, Authorized) {
        self.client.access.authorize(permission, items, resource)
    }

    /// Checks the API's permission on a single resource.
    pub(crate) fn authorize_one(&self, resource: Resource<'_>) -> Result<Authorized, ApiError> {
        self.authorize_one_with(self.permission, resource)
    }

    /// Like `authorize_one`, but checks the given permission instead of the API's own.
    pub(crate) fn authorize_one_with(
        &self,
        permission: Permission,
        resource: Resource<'_>,
    ) -> Result<Authorized, ApiError> {
        self.client.access.authorize_one(permission, resource)
    }

    /// Like `authorize_one`, but also rejects the request during an audit. Changes to users, ACLs, quotas and broker
    /// settings need this check, or any client could give itself access that outlasts the audit.
    pub(crate) fn authorize_strictly(&self, resource: Resource<'_>) -> Result<Authorized, ApiError> {
        self.client.access.authorize_strictly(self.permission, resource)
    }

    /// Authorizes the creation of topics, which needs CREATE on the cluster or on each topic.
    pub(crate) fn authorize_creation<T>(
        &self,
        items: Vec<Result<T, ApiError>>,
        name: impl Fn(&T) -> &str,
    ) -> (Vec<Result<T, ApiError>>, Authorized) {
        let on_cluster = self.access().is_granted(Operation::Create, Resource::Cluster);
        self.authorize_with(Permission::topic(Operation::Create), items, |item| {
            if on_cluster { Resource::Cluster } else { Resource::Topic(name(item)) }
        })
    }

    /// Checks that the client may describe every one of `topics`.
    pub(crate) fn authorize_describe<'a>(&self, mut topics: impl Iterator<Item = &'a Text>) -> Result<(), ErrorCode> {
        let check =
            |name: &Text| self.authorize_one_with(Permission::topic(Operation::Describe), Resource::Topic(name));
        topics.try_for_each(|name| check(name).map(drop).map_err(|error| error.code))
    }

    /// Removes the topics of a group request on which the client may not perform `operation`, and returns them with
    /// their errors. This includes ids that the broker does not know, because their names cannot be checked.
    pub(crate) fn remove_denied_topics<T>(
        &self,
        operation: Operation,
        topics: &mut Vec<T>,
        topic_ref: impl Fn(&T) -> TopicRef<'_>,
    ) -> Vec<(T, ErrorCode)> {
        let mut denied = Vec::new();
        if self.access().is_enabled() {
            let view = self.view_with(Permission::topic(operation));
            for topic in std::mem::take(topics) {
                match view.topic(topic_ref(&topic)) {
                    Ok(_) | Err(PartitionError::UnknownTopicOrPartition) => topics.push(topic),
                    Err(error) => denied.push((topic, error.code())),
                }
            }
        }
        denied
    }

    /// Gives access to the broker. The `Authorized` argument proves that the handler has checked permissions.
    pub(crate) fn broker(&self, _: &Authorized) -> &Broker {
        self.listener_context().raw_broker()
    }

    pub fn encode<M: Message>(&self, response: &M) -> Result<Frame, DisconnectReason> {
        let mut writer = self.client.writer.borrow_mut();
        writer.set_throttle_time(self.client.throttle.throttle_time_ms());
        let frame = Frame::response(&mut writer, &self.header, response)?;
        self.listener_context().metrics.errors.record(self.header.api, writer.take_errors());
        Ok(frame)
    }

    /// Charges authorized items to the client's `controller_mutation_rate`; see [`Throttle::admit_mutations`].
    /// `partitions` gets all topics, because a client may be allowed to change a topic that it cannot describe.
    pub(crate) fn admit_mutations<T>(
        &self,
        items: &mut [Result<T, ApiError>],
        partitions: impl Fn(&Topics, &T) -> usize,
    ) -> Mutations {
        let image = self.listener_context().raw_broker().image();
        self.client.throttle.admit_mutations(&self.header, items, |item| partitions(image.topics(), item))
    }

    /// Returns a `ConfigLookup` that resolves the configuration values in effect on this broker.
    pub(crate) fn config_lookup<'a>(&'a self, view: &'a MetadataView) -> ConfigLookup<'a> {
        let listener = self.listener_context();
        ConfigLookup { configs: view.configs(), settings: listener.settings(), node: listener.node() }
    }

    /// Returns the address at which this client can reach a broker.
    pub(crate) fn endpoint(&self, node: &Node) -> Option<Endpoint> {
        if self.listener_context().is_relayed {
            return peer_endpoint(node);
        }
        let use_local_addr = self.listener_context().is_address_guessed && node.id == self.listener_context().node();
        endpoint(node, &self.listener_context().listener, use_local_addr.then_some(self.client.local_addr))
    }

    /// Returns the controller id to report to clients: the active controller if they can reach it, or else this broker.
    /// This works because every broker forwards admin requests to the controller.
    pub(crate) fn controller_id(&self, view: &MetadataView, brokers: &[Endpoint]) -> i32 {
        let active = view.cluster().controller.map(|active| active.node);
        let candidates = [active, Some(self.listener_context().node()), brokers.first().map(|broker| broker.node)];
        let is_reachable = |node: &NodeId| brokers.iter().any(|broker| broker.node == *node);
        candidates.into_iter().flatten().find(is_reachable).map_or(-1, |node| node.0)
    }

    /// Returns the endpoints of the brokers that are active or were active a moment ago, sorted by broker id.
    pub(crate) fn endpoints(&self, nodes: &Nodes) -> Vec<Endpoint> {
        let peers = self.listener_context().raw_broker().peers();
        let brokers = nodes.iter().filter(|node| node.is_broker() && peers.is_advertised(node));
        brokers.filter_map(|node| self.endpoint(node)).collect()
    }
}

/// Returns a broker's endpoint. If `local_addr` is given, it replaces the address that the broker registered.
fn endpoint(node: &Node, listener: &str, local_addr: Option<SocketAddr>) -> Option<Endpoint> {
    let registered = node.listener(listener)?;
    let (host, port) = match local_addr {
        Some(local_addr) => (local_addr.ip().to_canonical().to_string().into(), local_addr.port()),
        None => (Text::from(registered.host.as_str()), registered.port),
    };
    let rack = node.registration.rack.as_deref().map(Text::from);
    Some(Endpoint { node: node.id, host, port: port.into(), rack })
}

/// Returns the endpoint of a broker's peer port, through which relayed connections reach it.
fn peer_endpoint(node: &Node) -> Option<Endpoint> {
    let Address { host, port } = Address::parse(&node.registration.peer_address, 0)?;
    let rack = node.registration.rack.as_deref().map(Text::from);
    Some(Endpoint { node: node.id, host: host.into(), port: port.into(), rack })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::kafka::tests::fixtures;

    #[test]
    fn advertises_the_registered_address_unless_a_local_one_is_given() {
        let image = fixtures::image();
        let advertised = |node, listener, local_addr: Option<&str>| {
            let local_addr = local_addr.map(|address| address.parse().unwrap());
            let endpoint = endpoint(image.nodes().get(NodeId(node))?, listener, local_addr)?;
            Some(format!("{}:{}", endpoint.host, endpoint.port))
        };
        assert_eq!(advertised(2, "PLAINTEXT", None).as_deref(), Some("node-2:9092"));
        assert_eq!(advertised(1, "PLAINTEXT", Some("[::ffff:10.0.0.7]:19092")).as_deref(), Some("10.0.0.7:19092"));
        assert_eq!(advertised(2, "EXTERNAL", None), None);
    }
}
