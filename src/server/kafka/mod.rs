//! Kafka's protocol, served: connections, requests in order, one handler per API.
//!
//! ```text
//! listener.rs ──a reactor each──► connection.rs ──frame──► dispatch.rs ──► api/<name>.rs ──► Broker, Partition
//!                                      ▲                                        │
//!                                      └────────────── Answer ──────────────────┘
//! ```
//!
//! A handler is a function from a request to a response; it may ask the broker's image, a partition or the controller,
//! and keeps no state. What it does at once happens in the order in which requests arrived on the connection; what it
//! waits for is a future that the connection polls. So no request costs a task, a channel or a lock held while waiting.
//! Only appends are put off until no further request is complete, to be made together (`appending.rs`); if a large
//! compressed batch is among them, all later requests of the client wait until a worker has checked it.
//!
//! Reading order: how a port opens, what a connection does, which handler answers what; then the handlers.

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
pub use peer_requests::PeerAnswerer;
pub use port_figures::PortFigures;
