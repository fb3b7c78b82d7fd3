//! CreateTopics (19), versions 2-7. Any broker takes it; the active controller decides.
//!
//! Answers only when this broker has applied the new topics, so that the client finds them with its next request. From
//! 5 on with the partition count, replication factor and configuration that a topic got (or, with `validate_only`,
//! would get), from 7 on with its id.
//!
//! Answers per topic: what the controller says (`controller/topics.rs`), with a sentence; INVALID_CONFIG to a
//! configuration without a value; INVALID_REQUEST to the name of Kafka's own metadata log; REQUEST_TIMED_OUT when no
//! controller is active within `timeout_ms`.

use std::collections::BTreeSet;
use std::rc::Rc;

use crate::base::ids::{NodeId, PartitionIndex};
use crate::config::key::Key;
use crate::config::table;
use crate::controller::{Command, CreateTopics, NewTopic, Reply, TopicShape};
use crate::server::kafka::access::{Needs, Operation, Resource, View};
use crate::server::kafka::declined::{Declined, outcomes};
use crate::server::kafka::request_context::RequestContext;
use crate::server::kafka::values::Source;
use crate::wire::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use crate::wire::{ErrorCode, Text};

/// The name of Kafka's log of metadata, which looks like a topic to some of its tools.
const KAFKAS_METADATA: &str = "__cluster_metadata";

/// Keys of topics that Kafka does not have.
const NOT_KAFKAS: [&str; 2] = ["compression.validation.enable", "durability"];

pub const NEEDS: Needs = Needs::topic(Operation::Create);

pub async fn answer(context: Rc<RequestContext>, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let wanted = request.topics.iter().map(new_topic).collect();
    let (wanted, authorized) = context.authorize(wanted, |topic: &NewTopic| Resource::Topic(&topic.name));
    let topics = wanted.iter().flatten().cloned().collect();
    let command = Command::CreateTopics(CreateTopics { topics, validate_only: request.validate_only });
    let decided = match context.submit(&command, authorized, request.timeout_ms).await {
        Ok(Reply::CreatedTopics(decided)) => Ok(decided),
        Ok(other) => unreachable!("CreateTopics is not answered by {other:?}"),
        Err(declined) => Err(declined),
    };
    let view = context.view();
    let topics = request.topics.iter().zip(outcomes(wanted, decided)).map(|(topic, created)| {
        let outcome = created.and_then(|created| created.outcome.map_err(|refused| Declined::from(&refused)));
        result(&context, &view, topic, outcome)
    });
    let mut topics: Vec<_> = topics.collect();
    let mut told = BTreeSet::new();
    topics.retain(|topic| told.insert(topic.name.clone())); // a topic that is named twice gets one refusal
    CreateTopicsResponse { topics, ..Default::default() }
}

/// Converts a topic of the request to the controller's command.
fn new_topic(topic: &CreatableTopic) -> Result<NewTopic, Declined> {
    if *topic.name == *KAFKAS_METADATA {
        let why = format!("{KAFKAS_METADATA} is what Kafka calls its own metadata: no client can create it");
        return Err(Declined::new(ErrorCode::InvalidRequest, why));
    }
    let config = |(name, value): (&str, Option<&str>)| match value {
        Some(value) => Ok((name.to_owned(), value.to_owned())),
        None => {
            Err(Declined::new(ErrorCode::InvalidConfig, format!("Null value not supported for topic configs: {name}")))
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

fn result(
    context: &RequestContext,
    view: &View,
    topic: &CreatableTopic,
    outcome: Result<TopicShape, Declined>,
) -> CreatableTopicResult {
    let name = topic.name.clone();
    match outcome {
        Ok(shape) => CreatableTopicResult {
            name,
            topic_id: shape.id.0,
            num_partitions: i32::try_from(shape.partitions).unwrap_or(i32::MAX),
            replication_factor: i16::try_from(shape.replication_factor).unwrap_or(i16::MAX),
            configs: Some(configs(context, view, topic)),
            ..Default::default()
        },
        Err(Declined { code, message }) => CreatableTopicResult {
            name,
            error_code: code,
            error_message: Some(message),
            configs: Some(Vec::new()),
            ..Default::default()
        },
    }
}

/// Every key of the topic configuration, with the value from the request or else the default for new topics.
fn configs(context: &RequestContext, view: &View, topic: &CreatableTopic) -> Vec<CreatableTopicConfigs> {
    let values = context.values(view);
    let mut keys: Vec<_> = table::topic().iter().collect();
    keys.sort_by_key(|key| key.name);
    let config = |key: &'static Key| {
        let own = topic.configs.iter().find(|config| config.name == key.name);
        let own = own.and_then(|config| key.parse(config.value.as_deref()?).ok());
        let (value, source) = own.map_or_else(|| values.of_new_topic(key), |value| (value, Source::Topic));
        CreatableTopicConfigs {
            name: Text::from_static(key.name),
            value: Some(value.to_string().into()),
            config_source: source as i8,
            ..Default::default()
        }
    };
    // Some of Kafka's programs look each of them up in its own table.
    let is_told =
        |it: &CreatableTopicConfigs| it.config_source != Source::Default as i8 || !NOT_KAFKAS.contains(&&*it.name);
    keys.into_iter().map(config).filter(is_told).collect()
}
