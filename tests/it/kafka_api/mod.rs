//! Tests of the Kafka API at the protocol level, using the raw client in `wire.rs`.
//!
//! - `golden.rs`, `sentences.rs`: responses and error messages, compared with those of Apache Kafka.
//! - `admin.rs`, `configs.rs`, `listeners.rs`, `sessions.rs`, `metrics.rs`: behaviour that no recording covers.
//! - `first.rs`, `coordinators.rs`, `bursts.rs`: requests at startup, during coordinator failover, and pipelined.
//! - `limits.rs`, `amplification.rs`, `places.rs`, `access.rs`: abusive clients, connection limits and authorization.
//! - `damage.rs`, `stale_metadata.rs`: failed disks, and brokers whose metadata is missing or outdated.

mod access;
mod admin;
mod amplification;
mod bursts;
mod configs;
pub mod coordinators;
mod damage;
mod first;
mod golden;
mod limits;
mod listeners;
mod metrics;
mod places;
mod sentences;
mod sessions;
mod stale_metadata;
mod wire;

pub use admin::{create, topic, topic_on};
pub use wire::WireClient;
