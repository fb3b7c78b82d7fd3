//! DescribeConfigs (32), versions 1-4. Returns topic, broker and group settings, with each value's source.
//!
//! Topics, groups and brokers list every key in their configuration table, except that a topic omits keys without a
//! value. A group need not exist. A broker describes only itself. The empty broker name means the cluster-wide default
//! and lists only keys that are set.
//! Passwords are hidden. Synonyms list every source of a value, highest precedence first. Client metrics have no keys,
//! and broker loggers are handled in `loggers.rs`. A duplicate resource is described once.
//!
//! A topic takes a few bytes in the request and kilobytes in the response. The response is therefore built in steps,
//! from one snapshot of the metadata, and has a budget. `long_lists.rs` limits how many are built at once.
//!
//! Errors (per resource):
//! - UNKNOWN_TOPIC_OR_PARTITION, INVALID_TOPIC_EXCEPTION.
//! - INVALID_REQUEST for another broker, a missing name, an unknown resource type, or too many groups in one request.
//! - MESSAGE_TOO_LARGE for the first resource that does not fit in the budget, and for all later ones.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use crate::base::ids::TopicId;
use crate::base::steps::Steps;
use crate::config::key::{Key, Value, ValueType};
use crate::config::{ignore_reason, table, unsupported_reason};
use crate::kafka_wire::budget::{ResponseBudget, ResponseTooLarge, total_length};
use crate::kafka_wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult, DescribeConfigsSynonym,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::configs::ConfigScope;
use crate::metadata::topics::check_name;
use crate::server::kafka::auth::{MetadataView, Operation, Permission, Resource};
use crate::server::kafka::configs::loggers;
use crate::server::kafka::configs::lookup::{
    BROKER, BROKER_LOGGER, CLIENT_METRICS, ConfigSource, GROUP, SourcedValue, TOPIC, type_name,
};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;
use crate::server::limits::MAX_DESCRIBED_GROUP_CONFIGS;

/// The prefix of per-listener settings.
const LISTENER_PREFIX: &str = "listener.name.";
/// The key of the node id, which has a value even if the operator did not set one.
const NODE_ID: &str = "node.id";
const DEFAULT_REPLICATION_FACTOR: &str = "default.replication.factor";

/// The memory of a response before it is encoded. It fits about 40,000 topics without synonyms and documentation,
/// because `kafka-topics --describe` names all topics in one request.
const MAX_DESCRIBED_CONFIG_BYTES: usize = 256 * 1024 * 1024;

/// An upper bound on the encoded size of the numbers and length prefixes of a resource, a key or a synonym.
const ENCODED_FIELD_BYTES: usize = 20;

/// This message is short because a response can repeat it for most of its resources.
const TOO_LARGE_MESSAGE: &str = "The response is too large. Describe fewer resources at once.";

/// The permission needed to describe a topic's settings. Describing group or broker settings requires the
/// DescribeConfigs permission on the group or the cluster instead.
pub(crate) const NEEDS: Permission = Permission::topic(Operation::DescribeConfigs);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    mut request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let resources = dedup(std::mem::take(&mut request.resources), |it| (it.resource_type, it.resource_name.clone()));
    let view = context.view();
    let describer = ConfigDescriber { context: &context, view, request: &request, group_count: Cell::new(0) };
    let results = describe_in_steps(resources, |resource| describer.resource(resource)).await;
    DescribeConfigsResponse { results, ..Default::default() }
}

/// Describes resources until the response is full, and lets other requests run between the steps.
async fn describe_in_steps(
    resources: impl Iterator<Item = DescribeConfigsResource>,
    describe: impl Fn(&DescribeConfigsResource) -> DescribeConfigsResult,
) -> Vec<DescribeConfigsResult> {
    // The two sizes have separate budgets, because a key takes several times its encoded size in memory.
    let memory = ResponseBudget::new(MAX_DESCRIBED_CONFIG_BYTES);
    let encoded = ResponseBudget::default();
    let fits = |result: &DescribeConfigsResult| {
        let size = ResultSize::measure(result);
        memory.reserve(size.memory_bytes).is_ok() && encoded.reserve(size.encoded_bytes).is_ok()
    };

    let mut results = Vec::new();
    let mut is_full = false;
    let mut steps = Steps::default();
    for resource in resources {
        steps.advance().await;

        // The size of a result is known only once it is built, so no more are built after one did not fit.
        let described = if is_full { None } else { Some(describe(&resource)) };
        match described {
            Some(result) if fits(&result) => results.push(result),
            _ => {
                is_full = true;
                results.push(reject_as_too_large(resource));
            }
        }
    }
    results
}

fn reject_as_too_large(resource: DescribeConfigsResource) -> DescribeConfigsResult {
    DescribeConfigsResult {
        error_code: ResponseTooLarge::CODE,
        error_message: Some(Text::from_static(TOO_LARGE_MESSAGE)),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        ..Default::default()
    }
}

/// The size of one resource's result. Static strings count as memory too, which covers the rounding of allocations.
struct ResultSize {
    memory_bytes: usize,
    encoded_bytes: usize,
}

impl ResultSize {
    fn measure(result: &DescribeConfigsResult) -> Self {
        let mut elements = 1 + result.configs.len();
        let mut text_bytes = result.resource_name.as_bytes().len() + total_length(&result.error_message);
        let mut struct_bytes = size_of::<DescribeConfigsResult>();
        struct_bytes += result.configs.capacity() * size_of::<DescribeConfigsResourceResult>();
        for config in &result.configs {
            elements += config.synonyms.len();
            struct_bytes += config.synonyms.capacity() * size_of::<DescribeConfigsSynonym>();
            text_bytes += config.name.as_bytes().len();
            text_bytes += total_length(&config.value) + total_length(&config.documentation);
            for synonym in &config.synonyms {
                text_bytes += synonym.name.as_bytes().len() + total_length(&synonym.value);
            }
        }
        Self { memory_bytes: struct_bytes + text_bytes, encoded_bytes: elements * ENCODED_FIELD_BYTES + text_bytes }
    }
}

/// A configuration key with its values from all sources. `name` may include a listener prefix.
struct ConfigEntry {
    name: Cow<'static, str>,
    key: &'static Key,
    sources: Vec<SourcedValue>,
}

struct ConfigDescriber<'a> {
    context: &'a RequestContext,
    view: MetadataView,
    request: &'a DescribeConfigsRequest,
    /// The number of groups described so far in this request.
    group_count: Cell<usize>,
}

impl ConfigDescriber<'_> {
    fn resource(&self, resource: &DescribeConfigsResource) -> DescribeConfigsResult {
        let result = DescribeConfigsResult {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            error_message: Some(Text::default()), // Kafka sends an empty message on success, not null
            ..Default::default()
        };
        let keys: Option<BTreeSet<&str>> =
            resource.configuration_keys.as_ref().map(|keys| keys.iter().map(Text::as_str).collect());
        let is_requested = |key: &str| keys.as_ref().is_none_or(|keys| keys.contains(key));
        match self.collect_entries(resource, &is_requested) {
            Ok(_) if resource.resource_type == BROKER_LOGGER => {
                let matching = loggers::describe().filter(|logger| is_requested(&logger.name));
                DescribeConfigsResult { configs: matching.into_iter().collect(), ..result }
            }
            Ok(mut entries) => {
                // Filtering first gives the result an exact capacity, which counts towards the budget.
                entries.retain(|entry| is_requested(&entry.name));
                DescribeConfigsResult { configs: entries.iter().map(|entry| self.to_result(entry)).collect(), ..result }
            }
            Err(ApiError { code, message }) => {
                DescribeConfigsResult { error_code: code, error_message: Some(message), ..result }
            }
        }
    }

    /// Returns a resource's keys. Only topics skip those that are not requested, because only they can be numerous.
    fn collect_entries(
        &self,
        resource: &DescribeConfigsResource,
        is_requested: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<ConfigEntry>, ApiError> {
        let name = &resource.resource_name;
        self.context.authorize_one(match resource.resource_type {
            TOPIC => Resource::Topic(name),
            GROUP => Resource::Group(name),
            _ => Resource::Cluster,
        })?;
        match resource.resource_type {
            TOPIC => self.topic_entries(name, is_requested),
            BROKER if name.is_empty() => Ok(self.cluster_entries()),
            BROKER => self.broker_entries(name),
            GROUP | BROKER_LOGGER | CLIENT_METRICS if name.is_empty() => {
                let subject = match resource.resource_type {
                    GROUP => "Group name",
                    BROKER_LOGGER => "Broker id",
                    _ => "Client metrics subscription name",
                };
                Err(ApiError::new(ErrorCode::InvalidRequest, format!("{subject} must not be empty")))
            }
            GROUP if self.group_count.get() == MAX_DESCRIBED_GROUP_CONFIGS => {
                let reason = format!("A request can describe at most {MAX_DESCRIBED_GROUP_CONFIGS} groups");
                Err(ApiError::new(ErrorCode::InvalidRequest, reason))
            }
            GROUP => {
                self.group_count.update(|count| count + 1);
                let group = ConfigScope::Group((**name).into());
                Ok(self
                    .build_entries(table::group(), |key| self.context.config_lookup(&self.view).for_group(&group, key)))
            }
            BROKER_LOGGER => self.broker_entries(name).map(|_| Vec::new()),
            CLIENT_METRICS => Ok(Vec::new()),
            other => Err(ApiError::new(
                ErrorCode::InvalidRequest,
                format!("the {kind} resource {name:?} has no configuration", kind = type_name(other)),
            )),
        }
    }

    fn topic_entries(&self, name: &Text, is_requested: &dyn Fn(&str) -> bool) -> Result<Vec<ConfigEntry>, ApiError> {
        let topic = self.view.topic_by_name(name).ok_or_else(|| {
            let unknown =
                || ApiError::with_reason(ErrorCode::UnknownTopicOrPartition, format!("there is no topic {name}"));
            check_name(name)
                .map_or_else(|reason| ApiError::new(ErrorCode::InvalidTopicException, reason.message), |()| unknown())
        })?;
        let id: TopicId = topic.id;
        // Replicas that a reassignment is adding do not count towards the default of `min.insync.replicas`.
        let replicas = topic.partitions().next().map_or(0, |(_, partition)| partition.original_replicas().count());
        let values = self.context.config_lookup(&self.view);
        let keys = table::topic().iter().filter(|key| is_requested(key.name));
        let mut entries = self.build_entries(keys, |key| values.for_topic(Some(id), replicas, key));
        // Only Kafka's internal topic keys have no default, and Kafka lists those only if they are set.
        entries.retain(|entry| entry.sources.iter().any(|source| source.value != Value::Unset));
        Ok(entries)
    }

    fn broker_entries(&self, name: &Text) -> Result<Vec<ConfigEntry>, ApiError> {
        let node_id = self.context.listener_context().node();
        if **name != *node_id.to_string() {
            let reason = match name.parse::<i32>() {
                Ok(_) => format!("Unexpected broker id, expected {node_id} or empty string, but received {name}"),
                Err(_) => format!("Broker id must be an integer, but it is: {name}"),
            };
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        let values = self.context.config_lookup(&self.view);
        let mut entries = Vec::new();
        for key in table::server() {
            let sources = match key.name {
                NODE_ID => {
                    let value = Value::Integer(node_id.0.into());
                    vec![SourcedValue { name: Some(NODE_ID.into()), value, source: ConfigSource::Static }]
                }
                DEFAULT_REPLICATION_FACTOR => self.cap_default_factor(values.for_server(key)),
                _ => values.for_server(key),
            };
            // As in Kafka, the value is listed under the key's name and under each alias.
            let names = key.aliases.iter().chain([&key.name]);
            entries.extend(names.map(|name| ConfigEntry { name: (*name).into(), key, sources: sources.clone() }));
        }
        entries.extend(self.listener_entries());
        Ok(entries)
    }

    /// Lowers the built-in default of `default.replication.factor` as the controller does. Some tools read this key and
    /// create topics with its value, which must therefore be achievable.
    fn cap_default_factor(&self, mut sources: Vec<SourcedValue>) -> Vec<SourcedValue> {
        if let Some(SourcedValue { value: Value::Integer(factor), .. }) = sources.last_mut() {
            *factor = self.view.nodes().cap_replication_factor(*factor as usize) as i64;
        }
        sources
    }

    /// Returns the per-listener settings that are set for this broker or for the entire cluster.
    fn listener_entries(&self) -> Vec<ConfigEntry> {
        let values = self.context.config_lookup(&self.view);
        let static_names = values.settings.iter().map(|(name, _)| name);
        let scopes = [ConfigScope::Node(values.node), ConfigScope::Cluster];
        let dynamic = scopes.into_iter().flat_map(|scope| self.view.configs().entries(&scope)).map(|(name, _)| name);
        let names: BTreeSet<&str> =
            static_names.chain(dynamic).filter(|name| name.starts_with(LISTENER_PREFIX)).collect();
        let entries = names.into_iter().filter_map(|name| {
            let key = table::server_key(name)?;
            Some(ConfigEntry { name: name.to_owned().into(), key, sources: values.for_listener(key, name) })
        });
        entries.collect()
    }

    /// Returns the dynamic cluster-wide broker defaults.
    fn cluster_entries(&self) -> Vec<ConfigEntry> {
        let values = self.context.config_lookup(&self.view);
        let entries = self.view.configs().entries(&ConfigScope::Cluster).filter_map(|(name, _)| {
            let key = table::server_key(name)?;
            Some(ConfigEntry { name: name.to_owned().into(), key, sources: values.for_all_brokers(key, name) })
        });
        entries.filter(|entry| !entry.sources.is_empty()).collect()
    }

    fn build_entries(
        &self,
        keys: impl IntoIterator<Item = &'static Key>,
        sources: impl Fn(&'static Key) -> Vec<SourcedValue>,
    ) -> Vec<ConfigEntry> {
        keys.into_iter().map(|key| ConfigEntry { name: key.name.into(), key, sources: sources(key) }).collect()
    }

    fn to_result(&self, ConfigEntry { name, key, sources }: &ConfigEntry) -> DescribeConfigsResourceResult {
        let effective = sources.first().expect("every described key should have at least a default value");
        let synonyms = if self.request.include_synonyms { &sources[..] } else { &[] };
        let is_topic_key = table::topic_key(key.name).is_some_and(|topic| std::ptr::eq(topic, *key));
        let name = match name {
            Cow::Borrowed(name) => Text::from_static(name),
            Cow::Owned(name) => Text::from(name.as_str()),
        };
        DescribeConfigsResourceResult {
            name,
            value: value(key, &effective.value),
            read_only: !is_topic_key && !key.is_dynamic(),
            config_source: effective.source as i8,
            is_sensitive: key.kind == ValueType::Password,
            synonyms: synonyms.iter().filter_map(|entry| to_synonym(key, entry)).collect(),
            config_type: config_type(key.kind),
            documentation: self.request.include_documentation.then(|| documentation(key)),
            ..Default::default()
        }
    }
}

fn to_synonym(key: &Key, entry: &SourcedValue) -> Option<DescribeConfigsSynonym> {
    let name = Text::from(&**entry.name.as_ref()?);
    let value = value(key, &entry.value);
    Some(DescribeConfigsSynonym { name, value, source: entry.source as i8, ..Default::default() })
}

/// Returns the key's documentation. If the key has no effect in Dohle, appends a sentence that explains why.
fn documentation(key: &Key) -> Text {
    match ignore_reason(key.name).or_else(|| unsupported_reason(key)) {
        Some(reason) => format!("{} This setting has no effect in Dohle: {reason}.", key.doc).into(),
        None => Text::from_static(key.doc),
    }
}

/// Formats a value for the response. Returns `None` for passwords and unset values.
fn value(key: &Key, value: &Value) -> Option<Text> {
    let is_visible = key.kind != ValueType::Password && *value != Value::Unset;
    // The copy has no spare capacity, which the budget would not count.
    is_visible.then(|| Text::from(value.to_string().as_str()))
}

/// Returns Kafka's numeric code for a configuration type.
fn config_type(kind: ValueType) -> i8 {
    match kind {
        ValueType::Boolean => 1,
        ValueType::Text => 2,
        ValueType::Int => 3,
        ValueType::Short => 4,
        ValueType::Long => 5,
        ValueType::Double => 6,
        ValueType::List => 7,
        ValueType::Class => 8,
        ValueType::Password => 9,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::base::steps::ENTRIES_PER_STEP;
    use crate::metadata::topics::MAX_NAME_LEN;

    fn resources(count: usize) -> impl Iterator<Item = DescribeConfigsResource> {
        std::iter::repeat_n(DescribeConfigsResource::default(), count)
    }

    #[tokio::test]
    async fn one_poll_describes_only_one_step() {
        let calls = Cell::new(0_usize);
        let response = describe_in_steps(resources(1_000), |_| {
            calls.set(calls.get() + 1);
            DescribeConfigsResult::default()
        });
        assert!(response.now_or_never().is_none());
        assert_eq!(calls.get(), ENTRIES_PER_STEP);
    }

    #[tokio::test]
    async fn resources_beyond_the_budget_fail_without_being_described() {
        let large_value = Text::from("x".repeat(1024 * 1024));
        let calls = Cell::new(0_usize);
        let response = describe_in_steps(resources(300), |_| {
            calls.set(calls.get() + 1);
            let config = DescribeConfigsResourceResult { value: Some(large_value.clone()), ..Default::default() };
            DescribeConfigsResult { configs: vec![config], ..Default::default() }
        });
        let results = response.await;
        assert_eq!(results.len(), 300);

        // An encoded response has at most 100 MiB.
        let described = results.iter().take_while(|result| !result.error_code.is_error()).count();
        assert!((1..100).contains(&described), "{described} resources were described");
        assert!(results[described..].iter().all(|result| result.error_code == ResponseTooLarge::CODE));
        assert_eq!(calls.get(), described + 1);
    }

    #[test]
    fn thirty_thousand_topics_fit_without_synonyms_and_documentation() {
        let listed: Vec<_> = table::topic().iter().filter(|key| key.default() != Value::Unset).collect();
        let configs = listed.iter().map(|key| DescribeConfigsResourceResult {
            name: Text::from_static(key.name),
            value: value(key, &key.default()),
            ..Default::default()
        });
        let resource_name = Text::from("t".repeat(MAX_NAME_LEN));
        let result = DescribeConfigsResult { resource_name, configs: configs.collect(), ..Default::default() };
        let size = ResultSize::measure(&result);
        assert!(30_000 * size.memory_bytes <= MAX_DESCRIBED_CONFIG_BYTES);
        assert_eq!(ResponseBudget::default().reserve(30_000 * size.encoded_bytes), Ok(()));
    }
}
