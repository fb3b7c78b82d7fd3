//! CreateTopics (19), versions 2-7. Creates topics. Any broker forwards the request to the active controller.
//!
//! The broker responds only after applying the new metadata, so the client's next request finds the topics. v5+ returns
//! each topic's partition count, replication factor and configuration (also with `validate_only`), and v7+ its id.
//!
//! Errors (per topic; see `controller/topics.rs` for the controller's errors, which include a message):
//! - INVALID_CONFIG for a key without a value; INVALID_REQUEST for the name of Kafka's metadata log.
//! - REQUEST_TIMED_OUT if no controller is active within `timeout_ms`.

use std::collections::BTreeSet;
use std::rc::Rc;

use crate::base::ids::{NodeId, PartitionIndex};
use crate::config::key::Key;
use crate::config::table;
use crate::controller::{Command, CreateTopics, NewTopic, Reply, TopicSummary};
use crate::server::kafka::auth::{MetadataView, Operation, Permission, Resource};
use crate::server::kafka::configs::lookup::ConfigSource;
use crate::server::kafka::request::api_error::{ApiError, merge_results};
use crate::server::kafka::request::context::RequestContext;
use crate::wire::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use crate::wire::{ErrorCode, Text};

/// The name of Kafka's metadata log, which some Kafka tools treat as a topic.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The topic configuration keys that exist in Dohle but not in Kafka.
const DOHLE_ONLY_KEYS: [&str; 2] = ["compression.validation.enable", "durability"];

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Create);

pub(crate) async fn handle(context: Rc<RequestContext>, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let items = request.topics.iter().map(new_topic).collect();
    let (items, authorized) = context.authorize(items, |topic: &NewTopic| Resource::Topic(&topic.name));
    let topics = items.iter().flatten().cloned().collect();
    let command = Command::CreateTopics(CreateTopics { topics, validate_only: request.validate_only });
    let decided = match context.submit(&command, authorized, request.timeout_ms).await {
        Ok(Reply::CreatedTopics(decided)) => Ok(decided),
        Ok(other) => unreachable!("unexpected response to CreateTopics: {other:?}"),
        Err(error) => Err(error),
    };
    let view = context.view();
    let topics = request.topics.iter().zip(merge_results(items, decided)).map(|(topic, created)| {
        let outcome = created.and_then(|created| created.outcome.map_err(|rejection| ApiError::from(&rejection)));
        to_result(&context, &view, topic, outcome)
    });
    let mut topics: Vec<_> = topics.collect();
    let mut names = BTreeSet::new();
    topics.retain(|topic| names.insert(topic.name.clone())); // a duplicate topic gets only one error entry
    CreateTopicsResponse { topics, ..Default::default() }
}

/// Converts a topic in the request to its entry in the controller command.
fn new_topic(topic: &CreatableTopic) -> Result<NewTopic, ApiError> {
    if *topic.name == *METADATA_TOPIC {
        let reason = format!("topic name {METADATA_TOPIC} is reserved for Kafka's metadata log");
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }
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
) -> CreatableTopicResult {
    let name = topic.name.clone();
    match outcome {
        Ok(shape) => CreatableTopicResult {
            name,
            topic_id: shape.id.0,
            num_partitions: i32::try_from(shape.partitions).unwrap_or(i32::MAX),
            replication_factor: i16::try_from(shape.replication_factor).unwrap_or(i16::MAX),
            configs: Some(list_configs(context, view, topic)),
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

/// Returns every topic configuration key, with the value from the request or else the default for new topics.
fn list_configs(context: &RequestContext, view: &MetadataView, topic: &CreatableTopic) -> Vec<CreatableTopicConfigs> {
    let values = context.config_lookup(view);
    let mut keys: Vec<_> = table::topic().iter().collect();
    keys.sort_by_key(|key| key.name);
    let config = |key: &'static Key| {
        let explicit = topic.configs.iter().find(|config| config.name == key.name);
        let explicit = explicit.and_then(|config| key.parse(config.value.as_deref()?).ok());
        let (value, source) = explicit.map_or_else(|| values.topic_default(key), |value| (value, ConfigSource::Topic));
        let (name, value) = (Text::from_static(key.name), Some(value.to_string().into()));
        CreatableTopicConfigs { name, value, config_source: source as i8, ..Default::default() }
    };
    // Omit Dohle-only keys that have their default, because some Kafka tools look up every key in their own table.
    let is_listed = |it: &CreatableTopicConfigs| {
        it.config_source != ConfigSource::Default as i8 || !DOHLE_ONLY_KEYS.contains(&&*it.name)
    };
    keys.into_iter().map(config).filter(is_listed).collect()
}
