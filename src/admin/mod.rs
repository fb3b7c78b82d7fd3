//! The admin port, which serves the gRPC admin API (`proto/admin.proto`), Prometheus metrics and health probes.
//!
//! ```text
//!   port ──► http_auth ──┬─► routes ──► one struct for each service ──► handle ──► image, broker, controller
//!                        ├─► metrics                  └──► relay ──► the Kafka handlers of the brokers
//!                        └─► probes
//! ```
//!
//! - `port.rs` opens the port. `server/http_auth/` authenticates each request and checks cluster permissions, and the
//!   handlers check those for topics and groups.
//! - `metrics.rs` serves `/metrics`. `probes.rs` serves `/livez` and `/readyz`, and `grpc_health.rs` reports the same
//!   readiness over gRPC.
//! - `routes.rs` creates the services. Each is in the module of its name, such as `Nodes` in `nodes.rs`, with the
//!   limits and threads that only it uses.
//! - Four services are for other nodes, on the peer port: `Security` in `security.rs`, `Diagnostics` in `explain.rs`,
//!   `AuditStore` in `audit/scan.rs`, and `DebugStore` in `debug_files/mod.rs`.
//!
//! The services share these parts:
//!
//! - `handle.rs` provides the node's metadata, broker and clock, and submits commands to the controller. It returns
//!   UNAVAILABLE until the node has joined its cluster. A node without the broker role serves all reads, but rejects
//!   commands with UNIMPLEMENTED and a list of brokers.
//! - `relay.rs` and `session.rs` send Kafka requests to the brokers on behalf of the caller. `registry_client.rs` does
//!   the same for the schema registry.
//! - `held_lists.rs` limits the memory of the lists that those two return, until the callers have read them.
//! - `findings/` decides what is wrong with the cluster, for `Cluster`, `Explain` and the metrics.
//! - `mirror_status/` finds out how far the mirrors are, for `Mirrors`, the findings and the metrics.
//! - `history/` replays the metadata history for `Metadata`, `Events` and `Explain`.
//! - `convert.rs` turns an image into messages, and `changes.rs` turns the difference between two images into events.
//!
//! All callers and the health probes share the port's thread, so slow work runs on a worker or on another thread.

// The port and its endpoints.
mod grpc_health;
pub mod metrics;
pub mod port;
pub mod probes;
mod routes;

// The gRPC services.
mod acls;
mod audit;
mod clients;
mod cluster;
mod configs;
mod debug_files;
mod deleted_topics;
mod events;
mod explain;
mod groups;
mod logs;
mod metadata;
mod mirrors;
mod nodes;
mod not_ready;
mod partitions;
mod quorum;
mod quotas;
mod records;
mod remote;
mod remote_restore;
mod schemas;
mod security;
mod strays;
mod topics;
mod transactions;
mod users;

// The parts that several services share.
mod changes;
mod convert;
mod coordinator_lists;
mod election_wait;
mod elections;
mod findings;
mod group_lag;
mod handle;
mod held_lists;
mod history;
pub(crate) mod limits;
mod min_isr;
mod mirror_events;
mod mirror_status;
mod registry_client;
mod rejections;
mod relay;
mod restore_access;
mod session;
mod unclean;

// The parts of one service each.
mod catch_up;
mod diagnosis;
mod disks;
mod record_decoder;
mod record_encoder;
mod record_stream;
mod search;
mod stop_check;
mod topic_readers;

#[cfg(test)]
mod tests;

pub use handle::{NodeServices, QuorumQuery};
