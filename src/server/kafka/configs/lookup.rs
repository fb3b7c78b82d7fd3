//! Defines the resource types that have a configuration, and looks up a key in every source that sets it.
//!
//! ```text
//! topic or group > this broker > all brokers > static configuration > default
//! ```
//! This module does not apply the values; partitions read their own configuration.

use std::borrow::Cow;

use crate::base::ids::{NodeId, TopicId};
use crate::config::key::{Key, Scope, Value};
use crate::config::problem::Origin;
use crate::config::{CLUSTER_SETTING_KEYS, ResolvedConfig, table};
use crate::metadata::configs::{
    CLEANUP_POLICY, ConfigScope, Configs, MIN_INSYNC_REPLICAS, TIERED_SEGMENT_BYTES, remove_compaction,
};
use crate::metadata::partitions::effective_min_isr;

/// The source of a configuration value. The discriminants are the codes used by DescribeConfigs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(i8)]
pub(crate) enum ConfigSource {
    Topic = 1,
    ThisBroker = 2,
    AllBrokers = 3,
    Static = 4,
    Default = 5,
    Logger = 6,
    Group = 8,
}

/// A configuration value together with the source that sets it.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct SourcedValue {
    /// The key under which the value was set. This differs from the requested key if a topic inherits a broker setting.
    /// `None` for a default that has no corresponding broker setting.
    pub name: Option<Cow<'static, str>>,
    pub value: Value,
    pub source: ConfigSource,
}

/// The sources in which one broker looks up configuration values.
pub(crate) struct ConfigLookup<'a> {
    pub configs: &'a Configs,
    pub settings: &'a ResolvedConfig,
    pub node: NodeId,
}

impl ConfigLookup<'_> {
    /// Returns a topic setting's value from each source that sets it, in order of precedence. The default is last.
    ///
    /// `replicas` is the topic's replication factor, on which the default of `min.insync.replicas` depends.
    pub fn for_topic(&self, topic: Option<TopicId>, replicas: usize, key: &'static Key) -> Vec<SourcedValue> {
        let own = topic.and_then(|topic| self.dynamic(&ConfigScope::Topic(topic), key, key.name, ConfigSource::Topic));
        let is_tiered = topic.is_some_and(|topic| self.configs.is_tiering_enabled(topic));
        self.with_topic_default(own, replicas, is_tiered, key)
    }

    /// Like `with_inherited`, with the defaults that depend on the topic.
    fn with_topic_default(
        &self,
        own: Option<SourcedValue>,
        replicas: usize,
        is_tiered: bool,
        key: &'static Key,
    ) -> Vec<SourcedValue> {
        let mut values = self.with_inherited(own, key);
        if key.name == MIN_INSYNC_REPLICAS
            && let Some(default) = values.last_mut()
        {
            default.value = Value::Integer(effective_min_isr(None, replicas) as i64);
        }
        if key.name == "segment.bytes"
            && is_tiered
            && let Some(default) = values.last_mut()
        {
            default.value = Value::Integer(TIERED_SEGMENT_BYTES);
        }

        // A mirror of this topic would otherwise compact its copy.
        if key.name == CLEANUP_POLICY
            && is_tiered
            && let Some(SourcedValue { value: Value::List(policy), .. }) = values.first_mut()
        {
            remove_compaction(policy);
        }
        values
    }

    /// Returns a group setting's value from each source that sets it, in order of precedence.
    pub fn for_group(&self, group: &ConfigScope, key: &'static Key) -> Vec<SourcedValue> {
        self.with_inherited(self.dynamic(group, key, key.name, ConfigSource::Group), key)
    }

    /// Returns the value set on a topic or group itself, followed by the values that it inherits from broker settings.
    fn with_inherited(&self, own: Option<SourcedValue>, key: &'static Key) -> Vec<SourcedValue> {
        let servers = key.synonyms.iter().filter_map(|synonym| table::server_key(synonym.name));
        let dynamic = servers.flat_map(|from| self.broker_entries(key, from.name));
        let (value, origin) = self.settings.inherited(key);
        let static_entry = (*origin != Origin::Default && !key.synonyms.iter().any(|it| self.ignores_static(it.name)))
            .then(|| {
                let is_set = |name: &&str| self.settings.setting(name).is_some_and(|it| it.origin != Origin::Default);
                let name = key.synonyms.iter().map(|synonym| synonym.name).find(is_set).unwrap_or(key.name);
                SourcedValue { name: Some(name.into()), value, source: ConfigSource::Static }
            });
        let name = match key.synonyms.first().and_then(|synonym| table::server_key(synonym.name)) {
            Some(server) => Some(server).filter(|server| server.default() != Value::Unset).map(|server| server.name),
            None => (key.scope == Scope::Group).then_some(key.name), // Kafka reports this name for group keys only
        };
        let name = name.map(Cow::Borrowed);
        let default = SourcedValue { name, ..default_entry(key) };
        own.into_iter().chain(dynamic).chain(static_entry).chain([default]).collect()
    }

    /// Returns the effective value and its source for a topic with `replicas` replicas that does not set the key.
    pub fn topic_default(&self, replicas: usize, is_tiered: bool, key: &'static Key) -> (Value, ConfigSource) {
        let first = self.with_topic_default(None, replicas, is_tiered, key).swap_remove(0);
        (first.value, first.source)
    }

    /// Returns a broker setting's value from each source that sets it, in order of precedence. The default is last.
    pub fn for_server(&self, key: &'static Key) -> Vec<SourcedValue> {
        self.broker_entries(key, key.name).chain(self.static_entry(key.name)).chain([default_entry(key)]).collect()
    }

    /// Returns the values of the listener-specific setting `name`, followed by those of the general broker setting.
    pub fn for_listener(&self, key: &'static Key, name: &str) -> Vec<SourcedValue> {
        self.broker_entries(key, name).chain(self.static_entry(name)).chain(self.for_server(key)).collect()
    }

    /// Returns the dynamic cluster-wide value of a broker setting, if there is one.
    pub fn for_all_brokers(&self, key: &'static Key, name: &str) -> Vec<SourcedValue> {
        self.dynamic(&ConfigScope::Cluster, key, name, ConfigSource::AllBrokers).into_iter().collect()
    }

    fn broker_entries(&self, key: &'static Key, from: &str) -> impl Iterator<Item = SourcedValue> + use<> {
        let own = self.dynamic(&ConfigScope::Node(self.node), key, from, ConfigSource::ThisBroker);
        let common = self.dynamic(&ConfigScope::Cluster, key, from, ConfigSource::AllBrokers);
        own.into_iter().chain(common)
    }

    /// Looks up the dynamic setting named `from` in `scope`, and parses it as a value of `key`.
    fn dynamic(
        &self,
        scope: &ConfigScope,
        key: &'static Key,
        from: &str,
        source: ConfigSource,
    ) -> Option<SourcedValue> {
        let value = key.parse(self.configs.value(scope, from)?).ok()?;
        Some(SourcedValue { name: Some(from.to_owned().into()), value, source })
    }

    /// Returns whether this node's static value for `name` must be ignored. Some settings apply to the whole cluster
    /// (`config/cluster_settings.rs`), and use their default unless the cluster metadata sets them.
    fn ignores_static(&self, name: &str) -> bool {
        CLUSTER_SETTING_KEYS.contains(&name) && self.configs.value(&ConfigScope::Cluster, name).is_none()
    }

    /// Returns the entry from the node's static configuration, if it is in effect.
    fn static_entry(&self, name: &str) -> Option<SourcedValue> {
        let setting = self.settings.setting(name);
        let value = setting.filter(|it| it.origin != Origin::Default && !self.ignores_static(name))?.value.clone();
        Some(SourcedValue { name: Some(name.to_owned().into()), value, source: ConfigSource::Static })
    }
}

fn default_entry(key: &'static Key) -> SourcedValue {
    let value = key.default();
    SourcedValue { name: (value != Value::Unset).then_some(key.name.into()), value, source: ConfigSource::Default }
}

pub(crate) const TOPIC: i8 = 2;
pub(crate) const BROKER: i8 = 4;
pub(crate) const BROKER_LOGGER: i8 = 8;
pub(crate) const CLIENT_METRICS: i8 = 16;
pub(crate) const GROUP: i8 = 32;

/// Returns the name of a resource type, for use in messages.
pub(crate) fn type_name(resource_type: i8) -> String {
    match resource_type {
        TOPIC => "topic".to_owned(),
        BROKER => "broker".to_owned(),
        BROKER_LOGGER => "broker logger".to_owned(),
        CLIENT_METRICS => "client metrics".to_owned(),
        GROUP => "group".to_owned(),
        other => format!("unknown type {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{RawSetting, load};

    #[test]
    fn a_new_tiered_topic_is_reported_with_its_smaller_segments() {
        let (settings, _) = load(None, [], &[]);
        let lookup = ConfigLookup { configs: &Configs::default(), settings: &settings, node: NodeId(1) };
        let key = table::topic_key("segment.bytes").unwrap();
        let values = [false, true].map(|is_tiered| lookup.topic_default(1, is_tiered, key).0);
        assert_eq!(values, [Value::Integer(1 << 30), Value::Integer(128 << 20)]);
    }

    #[test]
    fn a_tiered_topic_is_reported_without_the_compaction_that_it_inherits() {
        let (settings, _) = load(None, [], &[RawSetting::from_set_arg("log.cleanup.policy=compact,delete").unwrap()]);
        let lookup = ConfigLookup { configs: &Configs::default(), settings: &settings, node: NodeId(1) };
        let key = table::topic_key(CLEANUP_POLICY).unwrap();
        let values = [false, true].map(|is_tiered| lookup.topic_default(1, is_tiered, key).0.to_string());
        assert_eq!(values, ["compact,delete", "delete"]);
    }
}
