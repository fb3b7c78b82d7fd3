//! DescribeConfigs (32), versions 1-4. What topics, brokers and groups are configured with, and where it comes from.
//!
//! A topic has every key of the topics' table; a broker every key of the servers' table, for itself only (a client asks
//! each broker about itself); the empty broker name means the cluster-wide default, of which only what is set is shown.
//! A group has every key of the groups' table, whether or not the group exists. Passwords have no value. Synonyms are
//! all places where a value is set, the one that takes precedence first. A broker's logger: `loggers.rs`.
//!
//! Answers per resource: UNKNOWN_TOPIC_OR_PARTITION, INVALID_TOPIC_EXCEPTION; INVALID_REQUEST for another broker, for
//! an empty name where one is needed, for an unknown resource type, and for groups beyond the limit of one request.
//! A repeated resource is described once.
//! Absent on purpose: client metrics, which have no keys.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeSet;

use crate::base::ids::TopicId;
use crate::base::limits::KAFKA_DESCRIBED_GROUP_CONFIGS_MAX;
use crate::config::key::{Key, Kind, Value};
use crate::config::{reason_to_ignore, table, why_unserved};
use crate::metadata::configs::ConfigScope;
use crate::metadata::topics::check_name;
use crate::server::kafka::access::{Needs, Operation, Resource, View};
use crate::server::kafka::declined::Declined;
use crate::server::kafka::loggers;
use crate::server::kafka::repeated::once;
use crate::server::kafka::request_context::RequestContext;
use crate::server::kafka::resources::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC, word};
use crate::server::kafka::values::{Set, Source};
use crate::wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult, DescribeConfigsSynonym,
};
use crate::wire::{ErrorCode, Text};

/// The prefix of settings for one listener.
const AT_LISTENER: &str = "listener.name.";
/// This key has a value even if it was not set.
const NODE_ID: &str = "node.id";

/// Or the same on a group, or on the cluster for brokers.
pub const NEEDS: Needs = Needs::topic(Operation::DescribeConfigs);

pub fn answer(context: &RequestContext, mut request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    let resources = once(std::mem::take(&mut request.resources), |it| (it.resource_type, it.resource_name.clone()));
    let describing = Describing { context, view: context.view(), request: &request, groups: Cell::new(0) };
    let results = resources.map(|resource| describing.resource(&resource)).collect();
    DescribeConfigsResponse { results, ..Default::default() }
}

/// A key by its name, which may have a listener's prefix, and every place where it is set.
struct Described {
    name: Cow<'static, str>,
    key: &'static Key,
    sets: Vec<Set>,
}

struct Describing<'a> {
    context: &'a RequestContext,
    view: View,
    request: &'a DescribeConfigsRequest,
    /// How many groups have been described.
    groups: Cell<usize>,
}

impl Describing<'_> {
    fn resource(&self, resource: &DescribeConfigsResource) -> DescribeConfigsResult {
        let result = DescribeConfigsResult {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            error_message: Some(Text::default()), // as in Kafka: empty, not null
            ..Default::default()
        };
        let keys: Option<BTreeSet<&str>> =
            resource.configuration_keys.as_ref().map(|keys| keys.iter().map(Text::as_str).collect());
        let is_wanted = |key: &str| keys.as_ref().is_none_or(|keys| keys.contains(key));
        match self.described(resource) {
            Ok(_) if resource.resource_type == BROKER_LOGGER => {
                let wanted = loggers::describe().filter(|logger| is_wanted(&logger.name));
                DescribeConfigsResult { configs: wanted.into_iter().collect(), ..result }
            }
            Ok(described) => {
                let wanted = described.iter().filter(|described| is_wanted(&described.name));
                DescribeConfigsResult { configs: wanted.map(|described| self.shown(described)).collect(), ..result }
            }
            Err(Declined { code, message }) => {
                DescribeConfigsResult { error_code: code, error_message: Some(message), ..result }
            }
        }
    }

    fn described(&self, resource: &DescribeConfigsResource) -> Result<Vec<Described>, Declined> {
        let name = &resource.resource_name;
        self.context.authorize_one(match resource.resource_type {
            TOPIC => Resource::Topic(name),
            GROUP => Resource::Group(name),
            _ => Resource::Cluster,
        })?;
        match resource.resource_type {
            TOPIC => self.topic(name),
            BROKER if name.is_empty() => Ok(self.all_brokers()),
            BROKER => self.broker(name),
            GROUP | BROKER_LOGGER | CLIENT_METRICS if name.is_empty() => {
                let what = match resource.resource_type {
                    GROUP => "Group name",
                    BROKER_LOGGER => "Broker id",
                    _ => "Client metrics subscription name",
                };
                Err(Declined::new(ErrorCode::InvalidRequest, format!("{what} must not be empty")))
            }
            GROUP if self.groups.get() == KAFKA_DESCRIBED_GROUP_CONFIGS_MAX => {
                let why = format!("A request can describe at most {KAFKA_DESCRIBED_GROUP_CONFIGS_MAX} groups");
                Err(Declined::new(ErrorCode::InvalidRequest, why))
            }
            GROUP => {
                self.groups.update(|count| count + 1);
                let group = ConfigScope::Group((**name).into());
                Ok(self.keys(table::group(), |key| self.context.values(&self.view).of_group(&group, key)))
            }
            BROKER_LOGGER => self.broker(name).map(|_| Vec::new()),
            CLIENT_METRICS => Ok(Vec::new()),
            other => {
                Err(Declined::new(ErrorCode::InvalidRequest, format!("{} {name:?} has no configuration", word(other))))
            }
        }
    }

    fn topic(&self, name: &Text) -> Result<Vec<Described>, Declined> {
        let topic = self.view.topic_named(name).ok_or_else(|| {
            let unknown =
                || Declined::explained(ErrorCode::UnknownTopicOrPartition, format!("there is no topic {name}"));
            check_name(name).map_or_else(|why| Declined::new(ErrorCode::InvalidTopicException, why), |()| unknown())
        })?;
        let id: TopicId = topic.id;
        Ok(self.keys(table::topic(), |key| self.context.values(&self.view).of_topic(Some(id), key)))
    }

    fn broker(&self, name: &Text) -> Result<Vec<Described>, Declined> {
        let here = self.context.listener_context().node();
        if **name != *here.to_string() {
            let why = match name.parse::<i32>() {
                Ok(_) => format!("Unexpected broker id, expected {here} or empty string, but received {name}"),
                Err(_) => format!("Broker id must be an integer, but it is: {name}"),
            };
            return Err(Declined::new(ErrorCode::InvalidRequest, why));
        }
        let values = self.context.values(&self.view);
        let mut described = Vec::new();
        for key in table::server() {
            let sets = match key.name {
                NODE_ID => {
                    vec![Set { name: Some(NODE_ID.into()), value: Value::Whole(here.0.into()), source: Source::Start }]
                }
                _ => values.of_server(key),
            };
            // As in Kafka, a value is listed under every name of its key.
            let names = key.aliases.iter().chain([&key.name]);
            described.extend(names.map(|name| Described { name: (*name).into(), key, sets: sets.clone() }));
        }
        described.extend(self.at_listeners());
        Ok(described)
    }

    /// What is set for single listeners, for this broker or for all.
    fn at_listeners(&self) -> Vec<Described> {
        let values = self.context.values(&self.view);
        let started = values.settings.iter().map(|(name, _)| name);
        let scopes = [ConfigScope::Node(values.node), ConfigScope::Cluster];
        let dynamic = scopes.into_iter().flat_map(|scope| self.view.configs().of(&scope)).map(|(name, _)| name);
        let names: BTreeSet<&str> = started.chain(dynamic).filter(|name| name.starts_with(AT_LISTENER)).collect();
        let described = names.into_iter().filter_map(|name| {
            let key = table::server_key(name)?;
            Some(Described { name: name.to_owned().into(), key, sets: values.of_listener(key, name) })
        });
        described.collect()
    }

    /// What is set for all brokers while the cluster runs.
    fn all_brokers(&self) -> Vec<Described> {
        let values = self.context.values(&self.view);
        let described = self.view.configs().of(&ConfigScope::Cluster).filter_map(|(name, _)| {
            let key = table::server_key(name)?;
            Some(Described { name: name.to_owned().into(), key, sets: values.of_all_brokers(key, name) })
        });
        described.filter(|described| !described.sets.is_empty()).collect()
    }

    fn keys(
        &self,
        keys: impl IntoIterator<Item = &'static Key>,
        sets: impl Fn(&'static Key) -> Vec<Set>,
    ) -> Vec<Described> {
        keys.into_iter().map(|key| Described { name: key.name.into(), key, sets: sets(key) }).collect()
    }

    fn shown(&self, Described { name, key, sets }: &Described) -> DescribeConfigsResourceResult {
        let counts = sets.first().expect("a key that is described is set somewhere, if only by default");
        let synonyms = if self.request.include_synonyms { &sets[..] } else { &[] };
        let is_about_topic = table::topic_key(key.name).is_some_and(|topic| std::ptr::eq(topic, *key));
        DescribeConfigsResourceResult {
            name: Text::from(&**name),
            value: value(key, &counts.value),
            read_only: !is_about_topic && !key.is_dynamic(),
            config_source: counts.source as i8,
            is_sensitive: key.kind == Kind::Password,
            synonyms: synonyms.iter().filter_map(|set| synonym(key, set)).collect(),
            config_type: config_type(key.kind),
            documentation: self.request.include_documentation.then(|| documentation(key)),
            ..Default::default()
        }
    }
}

fn synonym(key: &Key, set: &Set) -> Option<DescribeConfigsSynonym> {
    Some(DescribeConfigsSynonym {
        name: Text::from(&**set.name.as_ref()?),
        value: value(key, &set.value),
        source: set.source as i8,
        ..Default::default()
    })
}

/// The documentation of a key, or why it has no effect here.
fn documentation(key: &Key) -> Text {
    match reason_to_ignore(key.name).or_else(|| why_unserved(key)) {
        Some(reason) => format!("{} It has no effect: {reason}.", key.doc).into(),
        None => Text::from_static(key.doc),
    }
}

/// A value as the response shows it; passwords are hidden.
fn value(key: &Key, value: &Value) -> Option<Text> {
    let is_shown = key.kind != Kind::Password && *value != Value::Unset;
    is_shown.then(|| value.to_string().into())
}

/// The numbers of Kafka's types.
fn config_type(kind: Kind) -> i8 {
    match kind {
        Kind::Boolean => 1,
        Kind::Text => 2,
        Kind::Int => 3,
        Kind::Short => 4,
        Kind::Long => 5,
        Kind::Double => 6,
        Kind::List => 7,
        Kind::Class => 8,
        Kind::Password => 9,
    }
}
