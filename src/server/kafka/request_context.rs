//! A client, and one of its requests, as handlers see them.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::access::{Access, Authorized, Needs, Operation, Resource, View};
use super::declined::Declined;
use super::disconnect::DisconnectReason;
use super::listener_context::ListenerContext;
use super::sequence_gaps::SequenceGaps;
use super::values::Values;
use crate::base::ids::NodeId;
use crate::base::limits::KAFKA_COMMAND_PATIENCE_MS_MAX;
use crate::broker::Broker;
use crate::controller::{Command, Reply};
use crate::metadata::nodes::{Node, Nodes};
use crate::metadata::record::Origin;
use crate::wire::{ErrorCode, Frame, Message, RequestHeader, Text, Writer};

/// One client's connection, as handlers see it. It has no `KafkaPrincipal` yet: nobody is authenticated.
pub struct Client {
    pub listener_context: Arc<ListenerContext>,
    pub address: SocketAddr,
    pub sequence_gaps: RefCell<SequenceGaps>,
    /// The number of FindCoordinator requests so far. Each one ends the wait of the Fetch requests before it.
    pub coordinator_lookups: Cell<u64>,
    /// The local address that the client has connected to.
    dialled: SocketAddr,
    access: Rc<Access>,
    writer: RefCell<Writer>,
}

/// A request: the client that sent it, and its header.
pub struct RequestContext {
    pub client: Rc<Client>,
    pub header: RequestHeader,
    /// The operation of its API, and the kind of resource it is on.
    needs: Needs,
    /// How many of its partitions were logged as refused.
    pub refusals: Cell<u8>,
}

/// Where a broker is reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    pub node: NodeId,
    pub host: Text,
    pub port: i32,
    pub rack: Option<Text>,
}

impl Client {
    pub fn new(listener_context: Arc<ListenerContext>, address: SocketAddr, dialled: SocketAddr) -> Self {
        let access = Rc::new(Access::new(Arc::clone(&listener_context.authorizer), address));
        let (sequence_gaps, coordinator_lookups, writer) = Default::default();
        Self { listener_context, address, sequence_gaps, coordinator_lookups, dialled, access, writer }
    }
}

impl RequestContext {
    pub fn new(client: Rc<Client>, header: RequestHeader, needs: Needs) -> Self {
        Self { client, header, needs, refusals: Cell::default() }
    }

    pub fn listener_context(&self) -> &ListenerContext {
        &self.client.listener_context
    }

    pub fn version(&self) -> i16 {
        self.header.version
    }

    /// What the client calls itself, if it does.
    pub fn client_id(&self) -> &str {
        self.header.client_id.as_deref().unwrap_or_default()
    }

    /// The metadata that this node acts on, as the client may see it.
    pub fn view(&self) -> View {
        View::new(self.listener_context().unjudged_broker().image(), Rc::clone(&self.client.access), self.needs)
    }

    /// Like `view`, but while a broker may just have died, waits a little until that is decided.
    pub async fn settled_view(&self) -> View {
        let image = self.listener_context().unjudged_broker().settled_image().await;
        View::new(image, Rc::clone(&self.client.access), self.needs)
    }

    /// See [`Broker::sync_metadata`].
    pub async fn sync_metadata(&self) -> bool {
        self.listener_context().unjudged_broker().sync_metadata().await
    }

    /// See [`Broker::refresh_metadata`].
    pub fn refresh_metadata(&self) -> impl Future<Output = ()> + use<> {
        self.listener_context().unjudged_broker().refresh_metadata()
    }

    /// Keeps those of the things that a request wants which the client may do by the `NEEDS` of the API, and declines
    /// the rest.
    pub fn authorize<T>(
        &self,
        wanted: Vec<Result<T, Declined>>,
        resource: impl Fn(&T) -> Resource<'_>,
    ) -> (Vec<Result<T, Declined>>, Authorized) {
        self.authorize_by(self.needs, wanted, resource)
    }

    /// Like `authorize`, for what the API does besides.
    pub fn authorize_by<T>(
        &self,
        needs: Needs,
        wanted: Vec<Result<T, Declined>>,
        resource: impl Fn(&T) -> Resource<'_>,
    ) -> (Vec<Result<T, Declined>>, Authorized) {
        self.client.access.authorize(needs, wanted, resource)
    }

    /// Like `authorize`, for a request that is about one resource.
    pub fn authorize_one(&self, resource: Resource<'_>) -> Result<Authorized, Declined> {
        self.authorize_one_by(self.needs, resource)
    }

    /// Like `authorize_one`, for what the API does besides.
    pub fn authorize_one_by(&self, needs: Needs, resource: Resource<'_>) -> Result<Authorized, Declined> {
        self.client.access.authorize_one(needs, resource)
    }

    /// Whether the client may do this to all topics that a request about a group names.
    pub fn authorize_topics<'a>(
        &self,
        operation: Operation,
        mut topics: impl Iterator<Item = Resource<'a>>,
    ) -> Result<(), ErrorCode> {
        let is_allowed = topics.all(|topic| self.client.access.allows(operation, topic));
        if is_allowed { Ok(()) } else { Err(ErrorCode::TopicAuthorizationFailed) }
    }

    /// The broker, for a handler that has had its request judged.
    pub fn broker(&self, _: &Authorized) -> &Broker {
        self.listener_context().unjudged_broker()
    }

    pub fn encode<M: Message>(&self, response: &M) -> Result<Frame, DisconnectReason> {
        let mut writer = self.client.writer.borrow_mut();
        let frame = Frame::response(&mut writer, &self.header, response)?;
        self.listener_context().figures.errors.note(self.header.api, writer.take_errors());
        Ok(frame)
    }

    /// Looks up configuration as this broker has it.
    pub fn values<'a>(&'a self, view: &'a View) -> Values<'a> {
        Values {
            configs: view.configs(),
            settings: self.listener_context().settings(),
            node: self.listener_context().node(),
        }
    }

    /// Has a command decided by the active controller; waits for one at most as long as the client does.
    pub async fn submit(&self, command: &Command, _: Authorized, timeout_ms: i32) -> Result<Reply, Declined> {
        let patience = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0).min(KAFKA_COMMAND_PATIENCE_MS_MAX));
        Ok(self.listener_context().unjudged_broker().submit(command, &self.origin(), patience).await?)
    }

    /// Who asked, as the controller records it with the change.
    fn origin(&self) -> Origin {
        Origin {
            principal: "User:ANONYMOUS".to_owned(),
            api: self.header.api.name().to_owned(),
            client_id: self.client_id().to_owned(),
            facts: 0,
        }
    }

    /// The address at which this client can reach a broker.
    pub fn endpoint(&self, node: &Node) -> Option<Endpoint> {
        let is_known_better = self.listener_context().is_guessed && node.id == self.listener_context().node();
        endpoint(node, &self.listener_context().listener, is_known_better.then_some(self.client.dialled))
    }

    /// The node that clients should send controller requests to: the active controller if clients can reach it, or else
    /// this broker. Any broker forwards them.
    pub fn controller(&self, view: &View, brokers: &[Endpoint]) -> i32 {
        let active = view.cluster().controller.map(|active| active.node);
        let candidates = [active, Some(self.listener_context().node()), brokers.first().map(|broker| broker.node)];
        let is_reachable = |node: &NodeId| brokers.iter().any(|broker| broker.node == *node);
        candidates.into_iter().flatten().find(is_reachable).map_or(-1, |node| node.0)
    }

    /// The endpoints of the brokers that are active or were a moment ago, by id.
    pub fn endpoints(&self, nodes: &Nodes) -> Vec<Endpoint> {
        let open =
            nodes.iter().filter(|node| node.is_broker() && self.listener_context().unjudged_broker().tells_of(node));
        open.filter_map(|node| self.endpoint(node)).collect()
    }
}

/// A broker's endpoint: the address it has registered for the listener, or `dialled`, which is known to work.
fn endpoint(node: &Node, listener: &str, dialled: Option<SocketAddr>) -> Option<Endpoint> {
    let registered = node.listener(listener)?;
    let (host, port) = match dialled {
        Some(dialled) => (dialled.ip().to_canonical().to_string().into(), dialled.port()),
        None => (Text::from(registered.host.as_str()), registered.port),
    };
    let rack = node.registration.rack.as_deref().map(Text::from);
    Some(Endpoint { node: node.id, host, port: port.into(), rack })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::kafka::api::fixtures;

    #[test]
    fn a_broker_is_told_by_what_it_registered_unless_it_is_known_better() {
        let image = fixtures::image();
        let told = |node, listener, dialled: Option<&str>| {
            let dialled = dialled.map(|address| address.parse().unwrap());
            let endpoint = endpoint(image.nodes().get(NodeId(node))?, listener, dialled)?;
            Some(format!("{}:{}", endpoint.host, endpoint.port))
        };
        assert_eq!(told(2, "PLAINTEXT", None).as_deref(), Some("node-2:9092"));
        assert_eq!(told(1, "PLAINTEXT", Some("[::ffff:10.0.0.7]:19092")).as_deref(), Some("10.0.0.7:19092"));
        assert_eq!(told(2, "EXTERNAL", None), None);
    }
}
