//! Dynamic configuration, set at runtime for the cluster, a node, a topic or a group.
//!
//! Keys and values are validated before they reach the log. A value that cannot be parsed is treated as unset. This
//! module interprets only the keys that affect replication, so that the controller and all leaders agree on them (R7).
//! Defaults and all other keys are handled in `config`.

use super::bounded::BoundedText;
use super::hash::{Digest, DigestKind};
use super::limits::{MAX_CONFIG_NAME_BYTES, MAX_STRING_BYTES};
use crate::base::ids::{NodeId, TopicId};
use crate::config::{KeyName, ResolvedConfig, Scalar};
use imbl::OrdMap;
use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;

/// The key for the minimum ISR size that is required to commit records.
pub(crate) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
/// The key that enables unclean elections, in which the new leader may lack committed records.
pub(crate) const UNCLEAN_LEADER_ELECTION: &str = "unclean.leader.election.enable";
/// The topic setting for whether records are flushed before commit. `CLUSTER_DURABILITY` is the cluster default.
pub(crate) const DURABILITY: &str = "durability";
pub(crate) const CLUSTER_DURABILITY: &str = "dohle.durability";
/// The durability value that requires records to be flushed before they are committed.
pub(crate) const FSYNC: &str = "fsync";

/// The configuration keys that affect which replicas may become leader.
pub(crate) const ELECTION_KEYS: [&str; 4] =
    [MIN_INSYNC_REPLICAS, UNCLEAN_LEADER_ELECTION, DURABILITY, CLUSTER_DURABILITY];

/// The topic setting that selects retention, compaction or both.
pub(crate) const CLEANUP_POLICY: &str = "cleanup.policy";

/// The settings of a topic whose real retention was lost with the metadata, so that nothing expires.
pub(crate) const UNLIMITED_RETENTION: [(&str, &str); 3] =
    [(CLEANUP_POLICY, "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];

/// The topic setting that switches tiered storage on. It has no cluster-wide default.
pub(crate) const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";

/// The topic setting that allows tiering to be switched off, which gives up the remote records.
pub(crate) const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";

/// The topic setting that stops the uploads of a tiered topic, and keeps its remote records readable.
pub(crate) const REMOTE_COPY_DISABLE: &str = "remote.log.copy.disable";

/// The default `segment.bytes` of a tiered topic. Only closed segments are uploaded or deleted, so small ones keep the
/// part of a log short that a new replica must copy.
pub(crate) const TIERED_SEGMENT_BYTES: i64 = 128 * 1024 * 1024;

/// Reduces a `cleanup.policy` to what applies to a tiered topic, which is never compacted. Such a topic can inherit
/// `compact` from a broker's file, which the controller cannot see.
pub(crate) fn remove_compaction(policy: &mut Vec<String>) {
    policy.retain(|item| item != "compact");
}

/// Returns whether a topic whose settings have these values does not want the records that only the store has.
pub(crate) fn gives_up_remote_records<'a>(value: impl Fn(&str) -> Option<&'a str>) -> bool {
    value(DELETE_ON_DISABLE).is_some_and(is_true) && !value(REMOTE_STORAGE_ENABLE).is_some_and(is_true)
}

/// Parses a boolean setting as the `config` module does.
pub(crate) fn is_true(value: &str) -> bool {
    value.trim().eq_ignore_ascii_case("true")
}

/// The topic setting that allows share groups to write dead letters to the topic.
pub(crate) const DEAD_LETTERS_ENABLED: &str = "errors.deadletterqueue.group.enable";

/// The group setting that names the group's dead-letter topic.
pub(crate) const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// The group setting that makes dead letters carry the keys and values of their records.
pub(crate) const DEAD_LETTER_COPIES: &str = "errors.deadletterqueue.copy.record.enable";

/// The entry in a group's configuration that records who has set `DEAD_LETTER_TOPIC`.
pub const DEAD_LETTER_WRITER: &str = "dohle.dead.letter.writer";

/// The entry in a group's configuration that records who has set `DEAD_LETTER_COPIES`. That can happen before the group
/// has a dead-letter topic, and so before there is a permission to check.
pub(crate) const DEAD_LETTER_COPIER: &str = "dohle.dead.letter.copier";

/// Returns whether an entry in a group's configuration records a client. The broker that authorizes a change adds such
/// entries. They are not declared keys, so clients can neither set nor describe them.
pub(crate) fn is_delegation_key(key: &str) -> bool {
    key == DEAD_LETTER_WRITER || key == DEAD_LETTER_COPIER
}

/// The key for how long a deleted topic can be restored.
pub(crate) const TOPIC_DELETE_GRACE: &str = "dohle.topic.delete.grace.ms";

/// The key for the size beyond which users cannot grow the metadata.
pub(crate) const METADATA_MAX_BYTES: &str = "dohle.metadata.max.bytes";

/// The key for the number of partitions that all users together may own.
pub(crate) const TENANT_MAX_PARTITIONS: &str = "dohle.tenant.max.partitions";

/// The key for the lowest version of the transaction protocol in which a transaction may begin or grow.
pub(crate) const TRANSACTION_MIN_VERSION: &str = "dohle.transaction.min.version";

/// The key for the number of voters in the controller quorum.
pub(crate) const QUORUM_VOTERS: &str = "dohle.quorum.voters";
/// The key that controls whether a node votes in the controller quorum: always, never, or only when needed.
pub const QUORUM_MEMBER: &str = "dohle.quorum.member";

/// The keys that limit how fast a node sends and receives the data of replicas that are being added or rebuilt.
pub(crate) const LEADER_THROTTLED_RATE: &str = "leader.replication.throttled.rate";
pub(crate) const FOLLOWER_THROTTLED_RATE: &str = "follower.replication.throttled.rate";

/// The name of a setting in a metadata record.
pub type ConfigName = BoundedText<MAX_CONFIG_NAME_BYTES>;

/// The value of a setting in a metadata record.
pub type ConfigValue = BoundedText<MAX_STRING_BYTES>;

/// The resource that a dynamic configuration applies to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ConfigScope {
    /// All nodes, and all topics that do not override the key.
    Cluster,
    Node(NodeId),
    Topic(TopicId),
    /// A group, by name. The group need not exist yet; the configuration applies once it is created.
    Group(Arc<str>),
}

/// The dynamic configuration of all scopes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Configs {
    scopes: OrdMap<ConfigScope, Arc<BTreeMap<String, String>>>,
}

impl Configs {
    pub fn value(&self, scope: &ConfigScope, key: &str) -> Option<&str> {
        self.scopes.get(scope)?.get(key).map(String::as_str)
    }

    /// Returns the keys and values that are set for `scope`, ordered by key.
    pub fn entries<'a>(&'a self, scope: &ConfigScope) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let values = self.scopes.get(scope).into_iter().flat_map(|values| values.iter());
        values.map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Returns the scopes that have at least one key set.
    pub(crate) fn scopes(&self) -> impl Iterator<Item = ConfigScope> {
        self.scopes.keys().cloned()
    }

    /// Returns the value that is set for the topic or the cluster. The default depends on the partition; see
    /// `Partition::effective_min_isr`.
    pub(crate) fn min_insync_replicas(&self, topic: TopicId) -> Option<usize> {
        self.topic_value(topic, MIN_INSYNC_REPLICAS, MIN_INSYNC_REPLICAS)
    }

    pub(crate) fn unclean_leader_election(&self, topic: TopicId) -> bool {
        self.topic_value(topic, UNCLEAN_LEADER_ELECTION, UNCLEAN_LEADER_ELECTION).unwrap_or(false)
    }

    /// Returns whether new records are committed only after all required replicas have flushed them. Records committed
    /// before this was enabled may be unflushed; see `PartitionState::flushed`.
    pub(crate) fn commits_are_flushed(&self, topic: TopicId) -> bool {
        self.topic_value::<String>(topic, DURABILITY, CLUSTER_DURABILITY).is_some_and(|value| value == FSYNC)
    }

    /// Returns whether an existing topic has `remote.storage.enable=true`.
    pub fn is_tiering_enabled(&self, topic: TopicId) -> bool {
        self.value(&ConfigScope::Topic(topic), REMOTE_STORAGE_ENABLE).is_some_and(is_true)
    }

    /// Returns the lowest version of the transaction protocol that producers may use, if the cluster has set one.
    pub(crate) fn transaction_min_version(&self) -> Option<i16> {
        self.value(&ConfigScope::Cluster, TRANSACTION_MIN_VERSION)?.trim().parse().ok()
    }

    /// Returns the value of a server key that is set for the node, or else for the cluster. It takes precedence over
    /// the node's startup configuration.
    pub(crate) fn node_value<T: FromStr>(&self, node: NodeId, key: &str) -> Option<T> {
        let own = self.value(&ConfigScope::Node(node), key);
        let value = own.or_else(|| self.value(&ConfigScope::Cluster, key))?;
        value.trim().to_ascii_lowercase().parse().ok()
    }

    /// Returns the value that a dynamic server key has now on a node, which was started with `at_startup`.
    pub(crate) fn current<T: Scalar>(&self, node: NodeId, at_startup: &ResolvedConfig, key: KeyName<T>) -> T {
        self.node_value(node, key.name()).unwrap_or_else(|| T::read(at_startup, key))
    }

    /// Returns the node's leader or follower throttle in bytes per second, or `None` if it is unlimited.
    pub(crate) fn throttle_rate(&self, node: NodeId, key: &str) -> Option<u64> {
        self.node_value::<u64>(node, key).filter(|rate| *rate < i64::MAX as u64)
    }

    /// Returns the topic's value for a setting, falling back to the cluster's value.
    fn topic_value<T: FromStr>(&self, topic: TopicId, topic_key: &str, cluster_key: &str) -> Option<T> {
        let own = self.value(&ConfigScope::Topic(topic), topic_key);
        let value = own.or_else(|| self.value(&ConfigScope::Cluster, cluster_key))?;
        value.trim().to_ascii_lowercase().parse().ok() // trim and lowercase, as the `config` module does
    }

    /// Sets or unsets a value, and returns the previous one.
    pub(super) fn replace(&mut self, scope: ConfigScope, key: &str, value: Option<&str>) -> Option<String> {
        let mut values = self.scopes.get(&scope).cloned().unwrap_or_default();
        let before = match value {
            Some(value) => Arc::make_mut(&mut values).insert(key.to_owned(), value.to_owned()),
            None => Arc::make_mut(&mut values).remove(key),
        };
        if values.is_empty() {
            self.scopes.remove(&scope);
        } else {
            self.scopes.insert(scope, values);
        }
        before
    }

    /// Removes and returns all values of `scope`.
    pub(super) fn remove(&mut self, scope: &ConfigScope) -> Arc<BTreeMap<String, String>> {
        self.scopes.remove(scope).unwrap_or_default()
    }
}

/// Hashes one configuration entry, for inclusion in the checksum of the metadata image.
pub(super) fn digest(scope: &ConfigScope, key: &str, value: &str) -> Digest {
    scope_digest(DigestKind::Config, scope).bytes(key.as_bytes()).bytes(value.as_bytes())
}

pub(super) fn scope_digest(kind: DigestKind, scope: &ConfigScope) -> Digest {
    let digest = Digest::new(kind);
    match scope {
        ConfigScope::Cluster => digest.word(0),
        ConfigScope::Node(node) => digest.word(1).word(node.0 as u64),
        ConfigScope::Topic(topic) => digest.word(2).bytes(&topic.0.0),
        ConfigScope::Group(group) => digest.word(3).bytes(group.as_bytes()),
    }
}
