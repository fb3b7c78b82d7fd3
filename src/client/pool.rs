//! The connection pool of a producer or consumer. Holds one connection per broker, opened on first use.
//!
//! At most one connection attempt per broker is in progress, and attempts back off after a failure.

use std::collections::{BTreeMap, VecDeque};

use tokio::time::Instant;

use super::{BrokerConnection, ClientError, backoff};
use crate::base::ids::NodeId;

/// A pool with one connection per broker.
#[derive(Default)]
pub(super) struct ConnectionPool(BTreeMap<NodeId, PoolEntry>);

#[derive(Default)]
struct PoolEntry {
    connection: Option<BrokerConnection>,
    /// The send time of each in-flight request, oldest first.
    sent: VecDeque<Instant>,
    is_connecting: bool,
    failures: u32,
    retry_at: Option<Instant>,
}

impl ConnectionPool {
    /// Returns the connection to a broker if it is open and has fewer than `max_in_flight` requests in flight.
    pub(super) fn ready(&self, node: NodeId, max_in_flight: usize) -> Option<BrokerConnection> {
        let entry = self.0.get(&node)?;
        let connection = entry.connection.as_ref()?;
        (connection.is_open() && entry.sent.len() < max_in_flight).then(|| connection.clone())
    }

    /// Returns whether the last attempt to connect to the broker failed.
    pub(super) fn is_failing(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|entry| entry.failures > 0)
    }

    /// Returns `true` if the caller must now connect to the broker and pass the result to `on_connected`.
    pub(super) fn should_dial(&mut self, node: NodeId, now: Instant) -> bool {
        let entry = self.0.entry(node).or_default();
        let is_open = entry.connection.as_ref().is_some_and(BrokerConnection::is_open);
        let is_due = entry.retry_at.is_none_or(|retry_at| retry_at <= now);
        // Reconnect only after the old connection's requests complete, or they would use up the new in-flight limit.
        let should_dial = !is_open && !entry.is_connecting && entry.sent.is_empty() && is_due;
        entry.is_connecting |= should_dial;
        should_dial
    }

    pub(super) fn on_connected(&mut self, node: NodeId, result: Result<BrokerConnection, ClientError>, now: Instant) {
        let entry = self.0.entry(node).or_default();
        entry.is_connecting = false;
        match result {
            Ok(connection) => {
                entry.connection = Some(connection);
                entry.failures = 0;
            }
            Err(_) => {
                entry.failures += 1;
                entry.retry_at = Some(now + backoff(entry.failures));
            }
        }
    }

    pub(super) fn on_sent(&mut self, node: NodeId, now: Instant) {
        self.0.entry(node).or_default().sent.push_back(now);
    }

    pub(super) fn on_response(&mut self, node: NodeId) {
        self.0.entry(node).or_default().sent.pop_front();
    }

    /// Returns whether any request that was sent before `cutoff` is still in flight.
    pub(super) fn has_request_before(&self, cutoff: Instant) -> bool {
        self.0.values().any(|entry| entry.sent.front().is_some_and(|sent| *sent < cutoff))
    }

    /// Closes the connection to a broker, which fails its in-flight requests.
    pub(super) fn close(&self, node: NodeId) {
        if let Some(connection) = self.0.get(&node).and_then(|entry| entry.connection.as_ref()) {
            connection.close();
        }
    }
}
