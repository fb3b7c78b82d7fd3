//! The Kafka protocol server: client connections, request ordering, and one handler per API.
//!
//! ```text
//! listener.rs ──► connection.rs ──request──► dispatch.rs ──► api/<name>.rs ──► Broker, Partition
//!                       ▲                                          │
//!                       └──────────────── response ────────────────┘
//! ```
//!
//! A handler is a stateless function from a request to a response, which may use the metadata image, a partition or the
//! controller. Its synchronous part runs in the order in which requests arrived on the connection, and the rest is a
//! future that the connection polls. A request therefore needs no task or channel, and holds no lock while waiting.
//! Unless `dispatch.rs` pipelines its API, a request starts only after the earlier ones have finished.
//!
//! Only appends are postponed, until no more complete requests are buffered, so that they can be batched
//! (`append.rs`). If they include a large compressed batch, the client's later requests wait until a worker has
//! validated it.
//!
//! Requests that may be costly run the same handlers on a low-priority reactor instead (`background.rs`).

mod audit;
mod auth;
mod background;
mod background_reactor;
mod client_traffic;
mod configs;
mod coordinator;
mod creation_attempts;
mod dead_letters;
mod handshake;
mod handshake_counts;
mod id_lengths;
mod limits;
pub mod listener;
mod lock_time;
mod long_lists;
pub mod metrics;
mod produce;
mod quotas;
mod request;
mod revocation;
mod sasl;
mod shared_bytes;
mod traffic_history;
mod transport;

mod listener_context;
mod peer_requests;

mod fetch;
mod share;

mod api;
mod dispatch;

pub use metrics::PortMetrics;
pub use peer_requests::PeerRequestHandler;
pub(crate) use traffic_history::sum_traffic;

#[cfg(test)]
mod tests {
    pub mod fixtures;
}
