//! Tests of the Kafka API at the protocol level, using the raw client in `wire.rs`.
//!
//! - `golden.rs`, `error_messages.rs`: responses and error messages, compared with those of Apache Kafka.
//! - `admin.rs`, `configs.rs`, `listeners.rs`, `sessions.rs`, `metrics.rs`: behaviour that no recording covers.
//! - `monitoring.rs`: the metrics of kafka_exporter, and the dashboard and alert rules in a real Prometheus.
//! - `startup.rs`, `coordinators.rs`, `pipelining.rs`: requests at startup, during coordinator failover, and pipelined.
//! - `limits.rs`, `amplification.rs`, `connection_limits.rs`, `access.rs`: abusive clients, connection limits and
//!   authorization.
//! - `background.rs`: which requests leave the data reactors, and their order.
//! - `long_lists.rs`: the memory and the results of requests with thousands of distinct entries.
//! - `wide_requests.rs`: requests with many partitions, which must share their reactor.
//! - `share_groups.rs`: locks, acknowledgements and failover of share groups.
//! - `streams_groups.rs`: internal topics, tasks and invalid topologies of streams groups.
//! - `explain.rs`: group events, and the diagnosis of a group that is stuck.
//! - `streams_commands.rs`: what the commands show of a streams group.
//! - `disk_failures.rs`, `stale_metadata.rs`: failed disks, and brokers whose metadata is missing or outdated.

mod access;
pub mod admin;
mod amplification;
mod background;
mod configs;
mod connection_limits;
pub mod coordinators;
mod disk_failures;
mod error_messages;
mod explain;
mod golden;
pub mod limits;
mod listeners;
mod long_lists;
mod metrics;
mod monitoring;
mod pipelining;
mod sessions;
pub mod share_groups;
mod stale_metadata;
mod startup;
mod streams_commands;
pub mod streams_groups;
mod wide_requests;
pub mod wire;

pub use admin::{APPEND, SET, TOPIC, alter, change, create, describe, topic, topic_on, value};
pub use share_groups::start_offset_and_lag;
pub use wire::WireClient;
