//! Where the value of a key comes from: every place where it is set, in order of precedence.
//! Absent on purpose: applying values (partitions read theirs by themselves).
//!
//! ```text
//! topic or group > this broker > all brokers > what the node was started with > default
//! ```

use std::borrow::Cow;

use crate::base::ids::{NodeId, TopicId};
use crate::config::key::{Key, Scope, Value};
use crate::config::{AGREED, Resolved, problem::Origin, table};
use crate::metadata::configs::{ConfigScope, Configs};

/// Where a value comes from; the numbers are DescribeConfigs'.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(i8)]
pub enum Source {
    Topic = 1,
    ThisBroker = 2,
    AllBrokers = 3,
    Start = 4,
    Default = 5,
    Logger = 6,
    Group = 8,
}

/// One place where a value is set.
#[derive(Clone, PartialEq, Debug)]
pub struct Set {
    /// The key's name in that place: a topic's value may be set under the server's name for it. `None` for a default
    /// that does not come from a server's key.
    pub name: Option<Cow<'static, str>>,
    pub value: Value,
    pub source: Source,
}

/// Everything that one broker looks up values in.
pub struct Values<'a> {
    pub configs: &'a Configs,
    pub settings: &'a Resolved,
    pub node: NodeId,
}

impl Values<'_> {
    /// Every place where a topic's key is set, in order of precedence; the last is its default.
    pub fn of_topic(&self, topic: Option<TopicId>, key: &'static Key) -> Vec<Set> {
        let own = topic.and_then(|topic| self.dynamic(&ConfigScope::Topic(topic), key, key.name, Source::Topic));
        self.of_servers(own, key)
    }

    /// Like `of_topic`, for a group's key.
    pub fn of_group(&self, group: &ConfigScope, key: &'static Key) -> Vec<Set> {
        self.of_servers(self.dynamic(group, key, key.name, Source::Group), key)
    }

    /// What is set for a topic or a group itself, followed by what it inherits from the server's keys.
    fn of_servers(&self, own: Option<Set>, key: &'static Key) -> Vec<Set> {
        let servers = key.synonyms.iter().filter_map(|synonym| table::server_key(synonym.name));
        let dynamic = servers.flat_map(|from| self.of_brokers(key, from.name));
        let (value, origin) = self.settings.inherited(key);
        let started =
            (*origin != Origin::Default && !key.synonyms.iter().any(|it| self.is_in_vain(it.name))).then(|| {
                let is_set = |name: &&str| self.settings.setting(name).is_some_and(|it| it.origin != Origin::Default);
                let name = key.synonyms.iter().map(|synonym| synonym.name).find(is_set).unwrap_or(key.name);
                Set { name: Some(name.into()), value, source: Source::Start }
            });
        let name = match key.synonyms.first().and_then(|synonym| table::server_key(synonym.name)) {
            Some(server) => Some(server).filter(|server| server.default() != Value::Unset).map(|server| server.name),
            None => (key.scope == Scope::Group).then_some(key.name), // Kafka names it for groups, not for topics
        };
        let name = name.map(Cow::Borrowed);
        let default = Set { name, ..default_of(key) };
        own.into_iter().chain(dynamic).chain(started).chain([default]).collect()
    }

    /// The value for a topic that does not set the key itself.
    pub fn of_new_topic(&self, key: &'static Key) -> (Value, Source) {
        let first = self.of_topic(None, key).swap_remove(0);
        (first.value, first.source)
    }

    /// Every place where a server's key is set, in order of precedence; the last is its default.
    pub fn of_server(&self, key: &'static Key) -> Vec<Set> {
        self.of_brokers(key, key.name).chain(self.started(key.name)).chain([default_of(key)]).collect()
    }

    /// Like `of_server`, for the key's name with a listener's prefix, which falls back to the key itself.
    pub fn of_listener(&self, key: &'static Key, name: &str) -> Vec<Set> {
        self.of_brokers(key, name).chain(self.started(name)).chain(self.of_server(key)).collect()
    }

    /// The value of a server's key that is set for all brokers dynamically.
    pub fn of_all_brokers(&self, key: &'static Key, name: &str) -> Vec<Set> {
        self.dynamic(&ConfigScope::Cluster, key, name, Source::AllBrokers).into_iter().collect()
    }

    fn of_brokers(&self, key: &'static Key, from: &str) -> impl Iterator<Item = Set> + use<> {
        let own = self.dynamic(&ConfigScope::Node(self.node), key, from, Source::ThisBroker);
        let common = self.dynamic(&ConfigScope::Cluster, key, from, Source::AllBrokers);
        own.into_iter().chain(common)
    }

    /// What is set dynamically in `scope` under the name `from`, parsed as a value of `key`.
    fn dynamic(&self, scope: &ConfigScope, key: &'static Key, from: &str, source: Source) -> Option<Set> {
        let value = key.parse(self.configs.value(scope, from)?).ok()?;
        Some(Set { name: Some(from.to_owned().into()), value, source })
    }

    /// Whether the default is in force whatever this node was started with (`config/agreed.rs`).
    fn is_in_vain(&self, name: &str) -> bool {
        AGREED.contains(&name) && self.configs.value(&ConfigScope::Cluster, name).is_none()
    }

    /// What the node was started with.
    fn started(&self, name: &str) -> Option<Set> {
        let setting = self
            .settings
            .setting(name)
            .filter(|setting| setting.origin != Origin::Default && !self.is_in_vain(name))?;
        Some(Set { name: Some(name.to_owned().into()), value: setting.value.clone(), source: Source::Start })
    }
}

fn default_of(key: &'static Key) -> Set {
    let value = key.default();
    Set { name: (value != Value::Unset).then_some(key.name.into()), value, source: Source::Default }
}
