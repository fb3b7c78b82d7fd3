//! Configuration keys, and the loading and validation of a node's configuration. All keys use Kafka's dotted names.
//!
//! Each key is declared once in a table, with its type, default, constraint, scope and description. Parsing,
//! `DescribeConfigs`, the command line and the documentation all use that definition. Keys that Kafka does not have
//! begin with `dohle.`, except the topic keys `durability` and `compression.validation.enable`.
//! Code reads a key through `key!`, so a misspelled name does not compile (`key_name.rs`).
//!
//! ```text
//! flag > environment > file > default                             startup config, resolved in this module
//! topic > per-broker > cluster-wide > startup config > default    dynamic config, resolved from cluster metadata
//! ```
//!
//! Loading reports every problem, not only the first. A key is either:
//! - supported: its value is validated and used.
//! - ignored, with a reason (`ignore_reasons.rs`). If Kafka still has the key, it is validated and shown
//!   (`ignored_keys.rs`).
//! - rejected, if it enables a security feature that Dohle does not support yet (`unsupported_security.rs`).
//! - unknown: this is an error that suggests the closest key.
//!
//! Names are unique within a namespace (server, topic, group), every default is valid, and passwords are never shown.
//! This module does no I/O: the caller reads files and variables. The modules below are listed in reading order.

pub mod key;

mod broker;
mod group;
mod ignore_reasons;
mod ignored_keys;
mod node;
mod topic;
mod unsupported_security;

pub mod internal_topics;
pub mod table;

mod key_name;
mod units;

pub mod jaas;
mod properties;
mod toml;

pub mod load;
pub mod problem;

mod cluster_settings;
pub mod listener;
pub mod node_config;
pub mod sasl;
pub(crate) mod startup_topics;

pub mod report;

pub(crate) use self::toml::to_property_value;
pub(crate) use broker::RACK_AWARE_SELECTOR;
pub(crate) use cluster_settings::{CLUSTER_SETTING_KEYS, cluster_settings};
pub(crate) use group::OffsetReset;
pub use key::{Key, Scope, Value, ValueType};
pub(crate) use key_name::{GroupKeyName, TopicKeyName};
pub use key_name::{KeyName, KeyType, key};
pub(crate) use load::Scalar;
pub use load::{ConfigFile, RawSetting, ResolvedConfig, Setting, load};
pub(crate) use node_config::LOG_SUBDIR;
pub(crate) use node_config::schema_registry_listen;
pub use node_config::{NodeConfig, Roles, SeedConfig};
pub use problem::{Level, Origin, Problem};
pub(crate) use properties::parse_properties;
pub use table::ignore_reason;
pub(crate) use units::Quantity;
pub(crate) use unsupported_security::rejection_reason;
pub use unsupported_security::unsupported_reason;

#[cfg(test)]
mod tests;
