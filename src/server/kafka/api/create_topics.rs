//! CreateTopics (19), versions 2-7. Creates topics. Any broker forwards the request to the active controller.
//!
//! The broker responds only after applying the new metadata, so the client's next request finds the topics. v5+ returns
//! each topic's partition count, replication factor and configuration (also with `validate_only`), and v7+ its id.
//!
//! Errors (per topic; see `controller/topics.rs` for the controller's errors, which include a message):
//! - INVALID_CONFIG for a key without a value; INVALID_REQUEST for the name of Kafka's metadata log.
//! - TOPIC_AUTHORIZATION_FAILED without CREATE on the topic or the cluster. Without DESCRIBE_CONFIGS on the topic, it
//!   is created, but its settings are replaced by this error.
//! - MESSAGE_TOO_LARGE replaces the settings in the same way, for the topics after the first 10,000.
//! - THROTTLING_QUOTA_EXCEEDED (v6+) if the client has used up its `controller_mutation_rate`.
//! - REQUEST_TIMED_OUT if no controller is active within `timeout_ms`.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use crate::base::ids::{NodeId, PartitionIndex};
use crate::config::key::Key;
use crate::config::{key, table};
use crate::controller::{Command, CreateTopics, CreatedTopic, NewTopic, Reply, TopicSummary};
use crate::kafka_wire::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::configs::{REMOTE_STORAGE_ENABLE, is_true};
use crate::metadata::topics::{Topics, check_name};
use crate::server::kafka::audit::AutoCreation;
use crate::server::kafka::auth::{Authorized, MetadataView, Operation, Permission, Resource};
use crate::server::kafka::configs::lookup::ConfigSource;
use crate::server::kafka::request::api_error::{ApiError, merge_results};
use crate::server::kafka::request::commands::client_timeout;
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::find_duplicates;

/// The name of Kafka's metadata log, which some Kafka tools treat as a topic.
pub(super) const METADATA_TOPIC: &str = "__cluster_metadata";

/// The topic configuration keys that Kafka 4.3 does not have, or lists only if they are set.
const UNLISTED_KEYS: [&str; 7] = [
    "compression.validation.enable",
    "dohle.key.schema.validation",
    "dohle.remote.roll.ms",
    "dohle.value.schema.validation",
    "durability",
    "errors.deadletterqueue.group.enable",
    "internal.segment.bytes",
];

/// The number of a request's topics whose settings are listed, which takes kilobytes for each. Kafka rejects a request
/// that creates more partitions than this.
const MAX_TOPICS_WITH_CONFIGS: usize = 10_000;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Create);

pub(crate) async fn handle(context: Rc<RequestContext>, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let duplicates = find_duplicates(request.topics.iter().map(|topic| &topic.name));
    let items = request.topics.iter().map(|topic| check_name_is_usable(topic, &duplicates).map(|()| topic)).collect();
    let (items, authorized) = context.authorize_creation(items, |topic| topic.name.as_str());
    let mut items: Vec<_> = items.into_iter().map(|topic| topic.and_then(new_topic)).collect();
    let mutations = context.admit_mutations(&mut items, |topics, topic| {
        if request.validate_only { 0 } else { partitions_to_create(&context, topics, topic) }
    });
    let topics = items.iter().flatten().cloned().collect();
    let command = Command::CreateTopics(CreateTopics { topics }).dry_run_if(request.validate_only);
    let decided = match context.submit(&command, authorized, client_timeout(request.timeout_ms)).await {
        Ok(Reply::CreatedTopics(decided)) => Ok(decided),
        Ok(other) => unreachable!("unexpected response to CreateTopics: {other:?}"),
        Err(error) => Err(error),
    };
    context.client.throttle.settle_mutations(mutations, decided.as_ref(), |topic| topic.outcome.is_err());
    let view = context.view_with(Permission::topic(Operation::Describe));
    let results = request.topics.iter().zip(merge_results(items, decided));
    let topics = results.enumerate().map(|(position, (topic, created))| {
        let outcome = created.and_then(|created| created.outcome.map_err(|rejection| ApiError::from(&rejection)));
        let outcome = outcome.map_err(|error| hide_collision(&view, &topic.name, error));
        let lists_configs = position < MAX_TOPICS_WITH_CONFIGS;
        to_result(&context, &view, topic, outcome, lists_configs)
    });
    let mut topics: Vec<_> = topics.collect();
    let mut names = BTreeSet::new();
    topics.retain(|topic| names.insert(topic.name.clone())); // a duplicate topic gets only one error entry
    CreateTopicsResponse { topics, ..Default::default() }
}

/// Creates topics that a client needs, although it has sent no CreateTopics request. The client owns them, pays for
/// them from its mutation quota, and appears in the audit log.
///
/// Returns one result for each topic. It is an error if the controller has not decided on that topic.
pub(super) async fn create_automatically(
    context: &RequestContext,
    topics: Vec<NewTopic>,
    authorized: Authorized,
    timeout: Duration,
) -> Vec<Result<CreatedTopic, ApiError>> {
    let Some(admission) = AutoCreation::admit(context, &topics) else {
        let error = ApiError::new(ErrorCode::RequestTimedOut, "The audit log has no room for the change yet.");
        return vec![Err(error); topics.len()];
    };
    let mut items: Vec<Result<NewTopic, ApiError>> = topics.into_iter().map(Ok).collect();
    let mutations = context.admit_mutations(&mut items, |topics, topic| partitions_to_create(context, topics, topic));
    let admitted: Vec<NewTopic> = items.iter().flatten().cloned().collect();

    let audit = AutoCreation::begin(context, &admitted, admission);
    let command = Command::CreateTopics(CreateTopics { topics: admitted });
    let decided = match context.submit(&command, authorized, timeout).await {
        Ok(Reply::CreatedTopics(decided)) => Ok(decided),
        Ok(other) => unreachable!("unexpected response to CreateTopics: {other:?}"),
        Err(error) => Err(error),
    };
    match &decided {
        Ok(created) => audit.finish(created),
        Err(error) => audit.fail(error.code),
    }
    context.client.throttle.settle_mutations(mutations, decided.as_ref(), |topic| topic.outcome.is_err());
    merge_results(items, decided).collect()
}

/// Returns the number of partitions that creating `topic` is expected to add.
fn partitions_to_create(context: &RequestContext, topics: &Topics, topic: &NewTopic) -> usize {
    topic.count_mutations(topics, context.listener_context().settings().number(key!("num.partitions")))
}

/// Rejects a name that is repeated or reserved. Kafka does this before it checks permissions.
fn check_name_is_usable(topic: &CreatableTopic, duplicates: &BTreeSet<&Text>) -> Result<(), ApiError> {
    if duplicates.contains(&topic.name) {
        return Err(ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name."));
    }
    if *topic.name == *METADATA_TOPIC {
        let reason = format!("topic name {METADATA_TOPIC} is reserved for Kafka's metadata log");
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }
    Ok(())
}

/// Removes the other topic's name from a collision error, unless the client may describe that topic.
pub(super) fn hide_collision(view: &MetadataView, name: &str, error: ApiError) -> ApiError {
    let is_collision = error.code == ErrorCode::InvalidTopicException && check_name(name).is_ok();
    // The controller may have seen another colliding topic than the one in `view`.
    let is_visible = || view.colliding_topic(name).is_some_and(|other| error.message.ends_with(&*other.name));
    if is_collision && view.access.is_enforced() && !is_visible() {
        ApiError::new(error.code, format!("Topic '{name}' collides with an existing topic."))
    } else {
        error
    }
}

/// Converts a topic in the request to its entry in the controller command.
pub(super) fn new_topic(topic: &CreatableTopic) -> Result<NewTopic, ApiError> {
    let config = |(name, value): (&str, Option<&str>)| match value {
        Some(value) => Ok((name.to_owned(), value.to_owned())),
        None => {
            Err(ApiError::new(ErrorCode::InvalidConfig, format!("Null value not supported for topic configs: {name}")))
        }
    };
    let pairs = topic.configs.iter().map(|it| (it.name.as_str(), it.value.as_deref()));
    let assignments = topic.assignments.iter().map(|it| {
        let nodes = it.broker_ids.iter().copied().map(NodeId).collect();
        (PartitionIndex(it.partition_index), nodes)
    });
    Ok(NewTopic {
        name: topic.name.to_string(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: assignments.collect(),
        configs: pairs.map(config).collect::<Result<_, _>>()?,
    })
}

fn to_result(
    context: &RequestContext,
    view: &MetadataView,
    topic: &CreatableTopic,
    outcome: Result<TopicSummary, ApiError>,
    lists_configs: bool,
) -> CreatableTopicResult {
    let name = topic.name.clone();
    match outcome {
        Ok(shape) if !context.access().allows(Operation::DescribeConfigs, Resource::Topic(&name)) => {
            CreatableTopicResult {
                name,
                topic_id: shape.id.0,
                topic_config_error_code: ErrorCode::TopicAuthorizationFailed,
                ..Default::default()
            }
        }
        Ok(shape) if !lists_configs => CreatableTopicResult {
            name,
            topic_id: shape.id.0,
            topic_config_error_code: ErrorCode::MessageTooLarge,
            ..Default::default()
        },
        Ok(shape) => CreatableTopicResult {
            name,
            topic_id: shape.id.0,
            num_partitions: i32::try_from(shape.partitions).unwrap_or(i32::MAX),
            replication_factor: i16::try_from(shape.replication_factor).unwrap_or(i16::MAX),
            configs: Some(list_configs(context, view, topic, shape.replication_factor)),
            ..Default::default()
        },
        Err(ApiError { code, message }) => CreatableTopicResult {
            name,
            error_code: code,
            error_message: Some(message),
            configs: Some(Vec::new()),
            ..Default::default()
        },
    }
}

/// Returns every topic configuration key, with the value that the new topic gets.
fn list_configs(
    context: &RequestContext,
    view: &MetadataView,
    topic: &CreatableTopic,
    replicas: usize,
) -> Vec<CreatableTopicConfigs> {
    let values = context.config_lookup(view);
    let internal = view.internal_topic_configs(&topic.name);
    // The last value of a repeated key counts.
    let tiering = topic.configs.iter().rfind(|config| config.name == REMOTE_STORAGE_ENABLE);
    let is_tiered = tiering.and_then(|config| config.value.as_deref()).is_some_and(is_true);
    let mut keys: Vec<_> = table::topic().iter().collect();
    keys.sort_by_key(|key| key.name);
    let config = |key: &'static Key| {
        let requested = topic.configs.iter().find(|config| config.name == key.name);
        let requested = requested.and_then(|config| config.value.as_deref());
        let needed = internal.iter().find(|(name, _)| *name == key.name).map(|(_, value)| *value);
        let explicit = requested.or(needed).and_then(|value| key.parse(value).ok());
        let (value, source) = explicit
            .map_or_else(|| values.topic_default(replicas, is_tiered, key), |value| (value, ConfigSource::Topic));
        let name = Text::from_static(key.name);
        let value = Some(value.to_string().into());
        CreatableTopicConfigs { name, value, config_source: source as i8, ..Default::default() }
    };
    // Omit unlisted keys that have their default, because some Kafka tools look up every key in their own table.
    let is_listed = |it: &CreatableTopicConfigs| {
        it.config_source != ConfigSource::Default as i8 || !UNLISTED_KEYS.contains(&&*it.name)
    };
    // Filtering afterwards avoids the spare capacity of a vector that has grown, which a response has for each topic.
    let mut configs: Vec<_> = keys.into_iter().map(config).collect();
    configs.retain(is_listed);
    configs
}
