//! The per-connection and per-request state that is passed to API handlers.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::api_error::ApiError;
use crate::base::ids::NodeId;
use crate::base::limits::MAX_COMMAND_TIMEOUT;
use crate::broker::Broker;
use crate::controller::{Command, Reply};
use crate::metadata::nodes::{Node, Nodes};
use crate::metadata::record::RecordOrigin;
use crate::server::kafka::auth::{Authorized, ClientAccess, MetadataView, Operation, Permission, Resource};
use crate::server::kafka::configs::lookup::ConfigLookup;
use crate::server::kafka::listener_context::ListenerContext;
use crate::server::kafka::produce::sequence_gaps::SequenceGaps;
use crate::server::kafka::transport::disconnect::DisconnectReason;
use crate::wire::{ErrorCode, Frame, Message, RequestHeader, Text, Writer};

/// The state of one client connection. It has no `KafkaPrincipal` because authentication is not supported yet.
pub struct Client {
    pub listener_context: Arc<ListenerContext>,
    pub address: SocketAddr,
    pub sequence_gaps: RefCell<SequenceGaps>,
    /// The number of FindCoordinator requests received. Each one ends any waiting Fetch that would delay its response.
    pub coordinator_lookups: Cell<u64>,
    /// The local address that the client has connected to.
    local_addr: SocketAddr,
    access: Rc<ClientAccess>,
    writer: RefCell<Writer>,
}

/// The context of one request: its client and its header.
pub struct RequestContext {
    pub client: Rc<Client>,
    pub header: RequestHeader,
    /// The permission that the request's API requires.
    permission: Permission,
    /// The number of partition errors logged for this request.
    pub logged_errors: Cell<u8>,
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
    pub fn new(listener_context: Arc<ListenerContext>, address: SocketAddr, local_addr: SocketAddr) -> Self {
        let access = Rc::new(ClientAccess::new(Arc::clone(&listener_context.authorizer), address));
        let (sequence_gaps, coordinator_lookups, writer) = Default::default();
        Self { listener_context, address, sequence_gaps, coordinator_lookups, local_addr, access, writer }
    }
}

impl RequestContext {
    pub fn new(client: Rc<Client>, header: RequestHeader, permission: Permission) -> Self {
        Self { client, header, permission, logged_errors: Cell::default() }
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
        MetadataView::new(self.listener_context().raw_broker().image(), Rc::clone(&self.client.access), self.permission)
    }

    /// Returns the metadata that the client may see. If a broker may have failed, first waits briefly to find out.
    pub(crate) async fn settled_view(&self) -> MetadataView {
        let image = self.listener_context().raw_broker().stable_image().await;
        MetadataView::new(image, Rc::clone(&self.client.access), self.permission)
    }

    /// See [`Broker::sync_metadata`].
    pub(crate) async fn sync_metadata(&self) -> bool {
        self.listener_context().raw_broker().sync_metadata().await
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

    /// Checks that the client may perform `operation` on every topic in a group request.
    pub(crate) fn authorize_topics<'a>(
        &self,
        operation: Operation,
        mut topics: impl Iterator<Item = Resource<'a>>,
    ) -> Result<(), ErrorCode> {
        let is_allowed = topics.all(|topic| self.client.access.allows(operation, topic));
        if is_allowed { Ok(()) } else { Err(ErrorCode::TopicAuthorizationFailed) }
    }

    /// Gives access to the broker. The `Authorized` argument proves that the handler has checked permissions.
    pub(crate) fn broker(&self, _: &Authorized) -> &Broker {
        self.listener_context().raw_broker()
    }

    pub fn encode<M: Message>(&self, response: &M) -> Result<Frame, DisconnectReason> {
        let mut writer = self.client.writer.borrow_mut();
        let frame = Frame::response(&mut writer, &self.header, response)?;
        self.listener_context().metrics.errors.record(self.header.api, writer.take_errors());
        Ok(frame)
    }

    /// Returns a `ConfigLookup` that resolves the configuration values in effect on this broker.
    pub(crate) fn config_lookup<'a>(&'a self, view: &'a MetadataView) -> ConfigLookup<'a> {
        let listener = self.listener_context();
        ConfigLookup { configs: view.configs(), settings: listener.settings(), node: listener.node() }
    }

    /// Submits a command to the active controller. If none is active, waits up to the client's timeout for one.
    pub(crate) async fn submit(&self, command: &Command, _: Authorized, timeout_ms: i32) -> Result<Reply, ApiError> {
        let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(MAX_COMMAND_TIMEOUT);
        Ok(self.listener_context().raw_broker().submit(command, &self.origin(), timeout).await?)
    }

    /// Returns the requester's identity, which the controller records with the change.
    fn origin(&self) -> RecordOrigin {
        RecordOrigin {
            principal: "User:ANONYMOUS".to_owned(),
            api: self.header.api.name().to_owned(),
            client_id: self.client_id().to_owned(),
            record_count: 0,
        }
    }

    /// Returns the address at which this client can reach a broker.
    pub(crate) fn endpoint(&self, node: &Node) -> Option<Endpoint> {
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
        let brokers =
            nodes.iter().filter(|node| node.is_broker() && self.listener_context().raw_broker().is_advertised(node));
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
