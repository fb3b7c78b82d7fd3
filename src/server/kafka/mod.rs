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
//!
//! Only appends are postponed, until no more complete requests are buffered, so that they can be batched
//! (`appending.rs`). If they include a large compressed batch, the client's later requests wait until a worker has
//! validated it.

pub mod listener;

mod answers;
mod connection;
mod connection_quotas;
mod disconnect;
mod memory;
mod outgoing;
mod received;
pub mod request_times;
mod timeouts;

mod access;
mod alterations;
mod appending;
mod batch_openers;
mod declined;
mod groups;
mod hints;
mod listener_context;
mod listing;
mod loggers;
mod numbers;
mod operations;
mod partitions;
mod peer_requests;
mod port_figures;
mod raft_voters;
mod repeated;
mod request_context;
mod request_errors;
mod resources;
mod sequence_gaps;
mod stalled_producer;
mod transactions;
mod values;
mod verifying;

mod fetching;

mod api;
mod dispatch;

pub use access::{AllowAll, Authorizer, Operation, Resource};
pub use peer_requests::PeerRequestHandler;
pub use port_figures::PortMetrics;
