//! Looks up keys across all key tables, and suggests corrections for misspelled names.
//!
//! Kafka reuses some names, so there are three namespaces: server keys (set in files, variables, flags and dynamic
//! broker configs), topic keys and group keys.

use super::ignore_reasons::{self, IgnoreReason};
use super::key::Key;
use super::{broker, group, ignored_keys, node, topic};
use crate::base::spelling;

/// The tables of the server keys that Dohle reads.
pub(super) const SERVER: [&[Key]; 8] = [
    node::STATIC,
    node::PER_BROKER,
    node::CLUSTER_WIDE,
    broker::STATIC,
    broker::PER_BROKER,
    broker::CLUSTER_WIDE,
    group::SERVER,
    group::SERVER_DYNAMIC,
];

/// The tables of the server keys that have no effect.
pub(super) const IGNORED: [&[Key]; 3] = [ignored_keys::STATIC, ignored_keys::PER_BROKER, ignored_keys::CLUSTER_WIDE];

/// Returns all server keys.
pub fn server() -> impl Iterator<Item = &'static Key> {
    SERVER.into_iter().flatten().chain(ignored_keys())
}

/// Returns the server keys that are accepted but have no effect.
pub(super) fn ignored_keys() -> impl Iterator<Item = &'static Key> {
    IGNORED.into_iter().flatten()
}

pub fn topic() -> &'static [Key] {
    topic::KEYS
}

pub fn group() -> &'static [Key] {
    group::KEYS
}

pub fn all() -> impl Iterator<Item = &'static Key> {
    server().chain(topic()).chain(group())
}

pub(crate) fn topic_key(name: &str) -> Option<&'static Key> {
    topic().iter().find(|key| key.name == name)
}

pub(crate) fn group_key(name: &str) -> Option<&'static Key> {
    group().iter().find(|key| key.name == name)
}

/// Finds a server key by name, alias or per-listener name (`listener.name.<listener>.[<mechanism>.]<key>`).
pub fn server_key(name: &str) -> Option<&'static Key> {
    let lookup = |name: &str| server().find(|key| key.name == name || key.aliases.contains(&name));
    lookup(name).or_else(|| strip_listener_prefix(name).find_map(lookup).filter(|key| is_per_listener(key)))
}

/// Returns the reason why Dohle ignores a Kafka key, or `None` if the key is supported or unknown. A topic key that
/// inherits from an ignored server key is also ignored.
pub fn ignore_reason(name: &str) -> Option<&'static str> {
    let inherited = || server_ignore_reason(topic_key(name)?.synonyms.first()?.name);
    // The pattern for Kafka's server keys of tiered storage also matches the topic keys, which are supported.
    let own = server_ignore_reason(name).filter(|_| !name.starts_with("remote.") || topic_key(name).is_none());
    own.or_else(inherited).map(|reason| reason.text)
}

/// Finds the reason why Dohle ignores a server key. `name` may start with `listener.name.<listener>.`.
pub(super) fn server_ignore_reason(name: &str) -> Option<IgnoreReason> {
    let lookup = |name: &str| match server().find(|key| key.name == name) {
        Some(key) => key.ignored,
        None => ignore_reasons::find_for_undeclared_key(name),
    };
    lookup(name).or_else(|| strip_listener_prefix(name).find_map(lookup))
}

/// Splits an error message into the words that could be the names of keys.
pub(crate) fn split_key_names(message: &str) -> impl Iterator<Item = &str> {
    message.split(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c)).map(|word| word.trim_end_matches('.'))
}

/// Yields `name` without its `listener.name.<listener>.` prefix, and then also without a SASL mechanism prefix.
pub(super) fn strip_listener_prefix(name: &str) -> impl Iterator<Item = &str> {
    let key = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.')).map(|(_, key)| key);
    let without_mechanism = key.and_then(|rest| rest.split_once('.')).map(|(_, key)| key);
    key.into_iter().chain(without_mechanism)
}

fn is_per_listener(key: &Key) -> bool {
    const BY_LISTENER: &[&str] = &["connections.max.reauth.ms", "max.connections", "max.connection.creation.rate"];
    key.name.starts_with("sasl.") || key.name.starts_with("ssl.") || BY_LISTENER.contains(&key.name)
}

/// Returns the key name or alias that is closest to a misspelled `name`.
pub(crate) fn nearest(name: &str, keys: impl Iterator<Item = &'static Key>) -> Option<&'static str> {
    spelling::nearest(name, keys.flat_map(|key| key.aliases.iter().chain([&key.name])).copied())
}
