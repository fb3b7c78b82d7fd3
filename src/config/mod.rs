//! Configuration: Kafka's dotted keys are the vocabulary, in every source of settings and in every answer about them.
//!
//! A *key* is declared once, as a row of a table: its name, type, default, what is allowed, its scope and what it
//! means. Parsing, `DescribeConfigs`, the command line and the documentation all read that row. Keys that Kafka does
//! not have begin with `dohle.`, except the topic keys `durability` and `compression.validation.enable`.
//!
//! ```text
//! flag  >  environment  >  file  >  default          what a node is started with: resolved here
//! topic > per-broker > cluster-wide > what the node was started with > default      resolved where metadata is known
//! ```
//!
//! A key in a file has one of three outcomes: it is known and checked; it is *ignored*, and we say why (ZooKeeper, the
//! JVM, thread pools we do not have), though where Kafka still has the key its value is checked and shown; or it is
//! unknown, which is an error that names the nearest key. What would keep somebody out and is not served yet is refused
//! (`refused.rs`). All problems of all sources are reported, not only the first.
//!
//! Invariants: a name is declared once per realm (server, topic, group); every default passes its own check; a
//! password is never shown.
//! Absent on purpose: reading files and variables (the caller hands over texts and pairs), settings that change while a
//! node runs (they are metadata), printing.
//!
//! Reading order: what a key is, the tables, how settings are written down and resolved, what a start needs, and how
//! all of it is shown to people.

pub mod key;

mod broker;
mod group;
mod ignored;
mod node;
mod refused;
mod topic;
mod unread;

pub mod internal_topics;
pub mod table;

mod properties;
mod toml;

pub mod load;
pub mod problem;

mod agreed;
pub mod listener;
pub mod start;

pub mod report;

pub use agreed::{AGREED, agreed_settings};
pub use ignored::reason_to_ignore;
pub use key::{Key, Kind, Scope, Value};
pub use load::{File, Given, Resolved, Setting, load};
pub use problem::{Level, Origin, Problem};
pub use refused::{reason_to_refuse, why_unserved};
pub use start::{LOG_FOLDER, NodeConfig, Roles, Seeds};

#[cfg(test)]
mod tests;
