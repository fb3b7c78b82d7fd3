//! The state of one request that the admin port relays to the brokers.

use std::sync::Arc;

use tokio::sync::watch;
use tonic::{Request, Status};

use super::handle::NodeHandle;
use super::relay::Relay;
use crate::base::clock::{WallClock, WallMillis};
use crate::base::quote::excerpt;
use crate::base::spelling::nearest;
use crate::client::KafkaCluster;
use crate::config::listener::Address;
use crate::grpc::{join_hints, split_hints};
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType};
use crate::server::http_auth::Caller;

/// The groups or topics that one relayed request may name. Each causes further requests to the brokers.
const MAX_RELAYED_NAMES: usize = 1_000;

/// The length of an id for which an error suggests a similar one. Comparing two ids takes quadratic time.
const MAX_SUGGESTED_ID_BYTES: usize = 256;

/// The groups or partitions that an error message or a log event about a relayed request lists. The rest are counted,
/// because an error must fit in an HTTP header.
const MAX_LISTED_CHANGES: usize = 20;

/// A request's caller, with a Kafka client that acts as that caller.
pub(super) struct RelaySession {
    pub cluster: KafkaCluster,
    pub caller: Caller,
    pub image: Arc<Image>,
    node: NodeHandle,
    clock: Arc<dyn WallClock>,
    /// A description of the changes that the request may have made so far. Any error includes it, even a timeout.
    change: watch::Sender<Option<String>>,
}

impl Relay {
    /// Runs `operation` with the request's session and message, as [`Self::run_relayed`] does.
    pub(super) async fn run_session<R: Send + 'static, T: Send + 'static, F>(
        &self,
        request: Request<R>,
        operation: impl FnOnce(RelaySession, R) -> F + Send + 'static,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>> + 'static,
    {
        let cluster = self.kafka(&request)?;
        let caller = Caller::of(&request)?;
        let principal = caller.principal.clone();
        let results = caller.results.clone();
        let (change, last_change) = watch::channel(None);
        let image = self.node.image()?;
        let clock = Arc::clone(&self.node.state()?.world.clock);
        let session = RelaySession { cluster, caller, image, node: self.node.clone(), clock, change };
        let message = request.into_inner();
        let result = self.run_relayed(&principal, move || operation(session, message)).await;
        result.map_err(|status| match &*last_change.borrow() {
            Some(change) => {
                results.set_in_doubt();
                mention_change(&status, change)
            }
            None => status,
        })
    }
}

/// Adds a description of a possible change to an error, before the error's hint.
fn mention_change(status: &Status, change: &str) -> Status {
    let error = split_hints(status.message()).or_hint("check the current state before you run the command again");
    let message = join_hints(format!("{}; {change}", error.message), error.hints);
    Status::with_metadata(status.code(), message, status.metadata().clone())
}

impl RelaySession {
    /// Records that a change is about to be sent. If the request fails from now on, its error includes `description`.
    pub fn begin_change(&self, description: String) {
        self.change.send_replace(Some(description));
    }

    /// Records that the result of the change is known.
    pub fn end_change(&self) {
        self.change.send_replace(None);
    }

    /// Returns this node's current metadata. `image` stays as it was when the request began.
    pub fn latest_image(&self) -> Arc<Image> {
        self.node.image().unwrap_or_else(|_| Arc::clone(&self.image))
    }

    /// See [`NodeHandle::image_for_write`].
    pub async fn image_for_write(&self, topic: &str) -> Result<Arc<Image>, Status> {
        self.node.image_for_write(topic).await
    }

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

/// Runs `change`, and then calls `log` once with the outcome `done` or `unknown`. It also does so if the future is
/// dropped, so that a caller cannot hide a change by disconnecting.
pub(super) async fn log_outcome<T, E>(
    change: impl Future<Output = Result<T, E>>,
    log: impl Fn(&'static str),
) -> Result<T, E> {
    struct LogOnDrop<F: Fn(&'static str)> {
        log: F,
        outcome: &'static str,
    }
    impl<F: Fn(&'static str)> Drop for LogOnDrop<F> {
        fn drop(&mut self) {
            (self.log)(self.outcome);
        }
    }
    let mut guard = LogOnDrop { log, outcome: "unknown" };
    let value = change.await?;
    guard.outcome = "done";
    drop(guard);
    Ok(value)
}

/// Joins the first `MAX_LISTED_CHANGES` items with commas, and counts the others.
pub(super) fn list_changes(items: impl ExactSizeIterator<Item = String>) -> String {
    let more = items.len().saturating_sub(MAX_LISTED_CHANGES);
    let rest = (more > 0).then(|| format!("and {more} more"));
    items.take(MAX_LISTED_CHANGES).chain(rest).collect::<Vec<_>>().join(", ")
}

/// Returns a "does not exist" error for `id` that suggests the most similar name in `existing`, if any.
pub(super) fn not_found(kind: &str, id: &str, existing: &[Text]) -> Status {
    let is_short = |name: &&str| name.len().max(id.len()) <= MAX_SUGGESTED_ID_BYTES;
    let hint = nearest(id, existing.iter().map(Text::as_str).filter(is_short));
    let hint = hint.map(|hint| format!("did you mean {}?", hint.escape_debug()));
    Status::not_found(join_hints(format!("{kind} {} does not exist", excerpt(id)), hint))
}

pub(super) fn check_name_count(count: usize, kind: &str) -> Result<(), Status> {
    if count > MAX_RELAYED_NAMES {
        return Err(Status::invalid_argument(format!("a request may name at most {MAX_RELAYED_NAMES} {kind}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::{pending, ready};

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_change_is_logged_once_even_if_it_fails_or_is_cancelled() {
        let logged = RefCell::new(Vec::new());
        let log = |outcome| logged.borrow_mut().push(outcome);
        assert_eq!(log_outcome(ready(Ok::<_, ()>(1)), log).now_or_never(), Some(Ok(1)));
        assert_eq!(log_outcome(ready(Err::<(), _>(2)), log).now_or_never(), Some(Err(2)));
        assert_eq!(log_outcome(pending::<Result<(), ()>>(), log).now_or_never(), None);
        assert_eq!(logged.into_inner(), ["done", "unknown", "unknown"]);
    }

    #[test]
    fn a_long_list_of_changes_is_cut_off() {
        assert!(list_changes((0..25).map(|it| it.to_string())).ends_with("18, 19, and 5 more"), "20 should be listed");
    }
}
