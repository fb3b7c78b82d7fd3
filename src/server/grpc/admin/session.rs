//! The state that the `Groups` and `Transactions` services share for one request.

use std::sync::Arc;

use tonic::{Request, Status};

use super::AdminServices;
use crate::base::clock::{WallClock, WallMillis};
use crate::base::limits::{MAX_RELAYED_NAMES, MAX_SUGGESTED_ID_BYTES};
use crate::base::spelling::nearest;
use crate::client::KafkaCluster;
use crate::config::listener::Address;
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType};
use crate::server::admin_auth::Caller;
use crate::wire::Text;

/// A request's caller, with a Kafka client that acts as that caller.
pub(super) struct RelaySession {
    pub cluster: KafkaCluster,
    pub caller: Caller,
    pub image: Arc<Image>,
    clock: Arc<dyn WallClock>,
}

impl AdminServices {
    /// Runs `operation` with the request's session and message, as [`Self::run_relayed`] does.
    pub(super) async fn run_session<R: Send + 'static, T: Send + 'static, F>(
        &self,
        request: Request<R>,
        operation: impl FnOnce(RelaySession, R) -> F + Send + 'static,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>> + 'static,
    {
        let (cluster, caller) = (self.kafka(&request)?, Caller::of(&request)?);
        let session = RelaySession { cluster, caller, image: self.image()?, clock: Arc::clone(&self.state()?.clock) };
        let message = request.into_inner();
        self.run_relayed(move || operation(session, message)).await
    }
}

impl RelaySession {
    pub fn now(&self) -> WallMillis {
        self.clock.now()
    }

    /// Checks a permission on this node. The brokers check it again, but a dry run never sends them the change.
    pub fn require(&self, operation: Operation, kind: ResourceType, name: &str) -> Result<(), Status> {
        self.caller.require(&self.image, operation, kind, name)
    }

    /// Returns whether a topic exists. Looking up a coordinator creates its internal topic, which a query must not do.
    pub fn has_topic(&self, name: &str) -> bool {
        self.image.topics().named(name).is_some()
    }

    /// Returns the address of the first Kafka listener of the broker that has this peer address.
    pub fn listener_address(&self, peer_address: &str) -> String {
        let peer = Address::parse(peer_address, 0);
        let mut nodes = self.image.nodes().iter().filter(|node| node.is_broker() && !node.is_fenced());
        let node = nodes.find(|node| Address::parse(&node.registration.peer_address, 0) == peer);
        let listener = node.and_then(|node| node.registration.listeners.first());
        listener.map(|it| Address { host: it.host.clone(), port: it.port }.to_string()).unwrap_or_default()
    }
}

/// Returns a "does not exist" error for `id` that suggests the most similar name in `existing`, if any.
pub(super) fn not_found(kind: &str, id: &str, existing: &[Text]) -> Status {
    let is_short = |name: &&str| name.len().max(id.len()) <= MAX_SUGGESTED_ID_BYTES;
    let hint = nearest(id, existing.iter().map(Text::as_str).filter(is_short));
    let hint = hint.map(|hint| format!("\nhint: did you mean {}?", hint.escape_debug())).unwrap_or_default();
    Status::not_found(format!("{kind} {} does not exist{hint}", id.escape_debug()))
}

pub(super) fn check_name_count(count: usize, kind: &str) -> Result<(), Status> {
    if count > MAX_RELAYED_NAMES {
        return Err(Status::invalid_argument(format!("a request may name at most {MAX_RELAYED_NAMES} {kind}")));
    }
    Ok(())
}
