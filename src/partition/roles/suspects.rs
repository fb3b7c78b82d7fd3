//! Tracks brokers that may have just failed, because a connection to them dropped recently.
//!
//! A dropped connection proves nothing, so no decision is based on it. But a response that directs a client to a
//! suspected broker is likely to be stale soon, and would cost the client a retry backoff. Such responses are delayed
//! briefly, until the metadata shows whether the broker is alive.
//!
//! There is one entry per broker, and each suspicion expires after `SUSPICION_TIME`.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;

use crate::base::ids::NodeId;
use crate::base::time::Millis;

/// How long a broker is suspected to be dead after a connection to it broke, unless newer information arrives.
const SUSPICION_TIME: Duration = Duration::from_secs(1);

/// The brokers whose connection dropped, each with the time of the most recent drop.
#[derive(Default)]
pub struct Suspects(watch::Sender<BTreeMap<NodeId, Millis>>);

impl Suspects {
    /// Records that a connection to `node` dropped.
    pub(crate) fn on_disconnected(&self, node: NodeId, now: Millis) {
        self.0.send_modify(|lost| {
            lost.insert(node, now);
        });
    }

    /// Clears the suspicion of `node` after a successful connection.
    pub(crate) fn on_connected(&self, node: NodeId) {
        self.0.send_if_modified(|lost| lost.remove(&node).is_some());
    }

    /// Returns whether `node` is currently suspected of having failed.
    pub fn contains(&self, node: NodeId, now: Millis) -> bool {
        self.0.borrow().get(&node).is_some_and(|lost| now.since(*lost) < SUSPICION_TIME)
    }

    /// Returns all brokers that are currently suspected of having failed.
    pub fn all(&self, now: Millis) -> Vec<NodeId> {
        let known: Vec<NodeId> = self.0.borrow().keys().copied().collect();
        known.into_iter().filter(|node| self.contains(*node, now)).collect()
    }

    /// Returns a receiver that is notified whenever a connection to a broker drops or is restored.
    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<NodeId, Millis>> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::to_millis;

    const NODE: NodeId = NodeId(3);

    #[test]
    fn suspicion_ends_on_timeout_or_reconnect() {
        let suspects = Suspects::default();
        assert!(!suspects.contains(NODE, Millis(0)));
        suspects.on_disconnected(NODE, Millis(1_000));
        assert!(suspects.contains(NODE, Millis(1_000 + to_millis(SUSPICION_TIME) - 1)));
        assert!(!suspects.contains(NODE, Millis(1_000 + to_millis(SUSPICION_TIME))));
        suspects.on_connected(NODE);
        assert!(!suspects.contains(NODE, Millis(1_000)));
    }
}
