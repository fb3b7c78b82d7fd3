//! Dohle is a Kafka-compatible broker cluster in one binary.
//!
//! Controllers replicate the cluster metadata with Raft. Brokers follow that metadata, store partitions in Kafka's file
//! formats, replicate them over gRPC and serve Kafka clients. A node can have both roles.
//!
//! `docs/architecture.md` is a map of the code. Its table of layers says what each module is for and what it may
//! import. To build and test the code, read `docs/contributing.md`.

pub mod admin;
mod admin_cli;
pub mod base;
mod bench;
pub mod broker;
pub mod cli;
mod cli_core;
pub mod client;
pub mod config;
pub mod controller;
pub mod coordinator;
mod dev;
pub mod grpc;
pub mod host;
mod kafka_tools;
pub mod kafka_wire;
mod lab;
pub mod log;
pub mod metadata;
pub mod node;
pub mod partition;
pub mod peer_transport;
pub mod quorum;
pub mod record;
pub mod remote;
pub mod replication_rules;
pub mod replication_streams;
pub mod schema;
pub mod security;
pub mod server;
pub mod telemetry;
pub mod tls;
mod web_console;
