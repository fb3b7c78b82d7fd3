//! The Kafka API, seen from the wire: what is answered, byte by byte, and what it costs to be asked.
//!
//! `wire.rs` is a client that says exactly what a test wants it to say. `golden.rs` compares with what Apache Kafka
//! answered, `sentences.rs` with how it words its errors; `admin.rs`, `configs.rs`, `listeners.rs`, `places.rs` and
//! `sessions.rs` tell what no recording holds, `metrics.rs` reads what a node counts, `first.rs` is about the first
//! requests after a start, `coordinators.rs` about the last ones before a stop, `bursts.rs` about those that come
//! together, `limits.rs` about clients that mean no good, `access.rs` about one that may do nothing, `damage.rs` about
//! a disk that went bad, `stale_metadata.rs` about brokers whose metadata is missing or outdated.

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
pub use wire::Wire;
