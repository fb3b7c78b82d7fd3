//! DeleteTopics (20), versions 1-6. Deletes topics by name or id (v6+). Any broker forwards it to the controller.
//!
//! Results are in request order. Kafka shuffles them, because its order would reveal which hidden topics exist.
//!
//! Errors (per topic):
//! - TOPIC_AUTHORIZATION_FAILED without DELETE on the topic or the cluster.
//! - CLUSTER_AUTHORIZATION_FAILED for a topic that a mirror copies, without DELETE on the cluster.
//! - UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID; TOPIC_DELETION_DISABLED if `delete.topic.enable=false`.
//! - INVALID_REQUEST if a topic is listed twice, or has both a name and an id, or has neither.
//! - THROTTLING_QUOTA_EXCEEDED (v5+) if the client has used up its `controller_mutation_rate`.
//! - REQUEST_TIMED_OUT if no controller is active within `timeout_ms`.

use std::rc::Rc;

use crate::base::ids::TopicId;
use crate::config::key;
use crate::controller::{Command, DeleteTopics, DeletedTopic, Reply, TopicNameOrId};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};
use crate::partition::PartitionError;
use crate::server::kafka::auth::{Authorized, MetadataView, Operation, Permission, Resource, TopicRef};
use crate::server::kafka::request::api_error::{ApiError, error_fields, merge_results};
use crate::server::kafka::request::commands::client_timeout;
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::find_duplicates;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Delete);
/// The permission to learn a topic's name, or that it does not exist.
const DESCRIBE: Permission = Permission::topic(Operation::Describe);

pub(crate) async fn handle(context: Rc<RequestContext>, mut request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let by_name = |name| DeleteTopicState { name: Some(name), ..Default::default() };
    request.topics.extend(std::mem::take(&mut request.topic_names).into_iter().map(by_name)); // v1-5 list names only
    let key = |topic: &DeleteTopicState| (topic.name.clone(), topic.topic_id);
    let duplicates = find_duplicates(request.topics.iter().map(key));
    let validate = |topic: &DeleteTopicState| match duplicates.contains(&key(topic)) {
        true => Err(ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.")),
        false => parse_topic(topic),
    };
    let (mut items, authorized) = authorize(&context, request.topics.iter().map(validate).collect()).await;
    let mutations = context.admit_mutations(&mut items, |topics, topic| topic.count_mutations(topics));
    let topics = items.iter().flatten().cloned().collect();
    let decided = delete(&context, topics, authorized, request.timeout_ms).await;
    context.client.throttle.settle_mutations(mutations, decided.as_ref(), |topic| topic.outcome.is_err());
    let view = context.view_with(DESCRIBE);
    let outcomes = request.topics.iter().zip(merge_results(items, decided));
    let responses = outcomes.map(|(topic, decided)| to_result(&view, topic, decided));
    DeleteTopicsResponse { responses: responses.collect(), ..Default::default() }
}

fn parse_topic(topic: &DeleteTopicState) -> Result<TopicNameOrId, ApiError> {
    match &topic.name {
        Some(name) if topic.topic_id.is_zero() => Ok(TopicNameOrId::Name(name.to_string())),
        None if !topic.topic_id.is_zero() => Ok(TopicNameOrId::Id(TopicId(topic.topic_id))),
        Some(_) => Err(ApiError::new(ErrorCode::InvalidRequest, "You may not specify both topic name and topic id.")),
        None => Err(ApiError::new(ErrorCode::InvalidRequest, "Neither topic name nor id were specified.")),
    }
}

type Items = Vec<Result<TopicNameOrId, ApiError>>;

/// Replaces the topics that the client may not delete with errors.
async fn authorize(context: &RequestContext, items: Items) -> (Items, Authorized) {
    if context.access().is_granted(Operation::Delete, Resource::Cluster) {
        return context.authorize(items, |_| Resource::Cluster);
    }
    // The controller may know ids that this broker does not, and they must not reach it unchecked.
    let has_ids = items.iter().any(|item| matches!(item, Ok(TopicNameOrId::Id(_))));
    let is_current = !has_ids || context.sync_metadata().await;
    let view = context.view();
    let named = items.into_iter().map(|item| {
        let topic = item?;
        Ok((name_to_check(context, &view, &topic, is_current)?, topic))
    });
    let (named, authorized) = context.authorize(named.collect(), |(name, _)| Resource::Topic(name));
    let check_mirror = |item: Result<(String, TopicNameOrId), ApiError>| {
        let (name, topic) = item?;
        if view.is_mirrored(&name) && !context.access().allows(Operation::Delete, Resource::Cluster) {
            let reason = "A mirror copies this topic, so deleting it needs DELETE on the cluster.";
            return Err(ApiError::new(ErrorCode::ClusterAuthorizationFailed, reason));
        }
        Ok(topic)
    };
    (named.into_iter().map(check_mirror).collect(), authorized)
}

/// Returns the name on which the client needs DELETE, after the checks that Kafka makes before that one.
fn name_to_check(
    context: &RequestContext,
    view: &MetadataView,
    topic: &TopicNameOrId,
    is_current: bool,
) -> Result<String, ApiError> {
    let error = |code: ErrorCode| ApiError::new(code, code.message());
    match topic {
        TopicNameOrId::Name(name) => match context.view_with(DESCRIBE).topic(TopicRef::Name(&name.as_str().into())) {
            Ok(_) => Ok(name.clone()),
            // The topic may be too new for this broker, so the controller decides if the client may delete it.
            Err(PartitionError::UnknownTopicOrPartition)
                if context.access().allows(Operation::Delete, Resource::Topic(name)) =>
            {
                Ok(name.clone())
            }
            Err(reason) => Err(error(reason.code())),
        },
        TopicNameOrId::Id(id) => match view.topic(TopicRef::Id(id.0)) {
            Ok(topic) => Ok(topic.name.to_string()),
            Err(PartitionError::UnknownTopicId) if !is_current => Err(error(ErrorCode::RequestTimedOut)),
            Err(reason) => Err(error(reason.code())),
        },
    }
}

async fn delete(
    context: &RequestContext,
    topics: Vec<TopicNameOrId>,
    authorized: Authorized,
    timeout_ms: i32,
) -> Result<Vec<DeletedTopic>, ApiError> {
    if !context.listener_context().settings().boolean(key!("delete.topic.enable")) {
        return Err(ApiError::with_reason(ErrorCode::TopicDeletionDisabled, "see delete.topic.enable"));
    }
    let command = Command::DeleteTopics(DeleteTopics { topics });
    match context.submit(&command, authorized, client_timeout(timeout_ms)).await? {
        Reply::DeletedTopics(deleted) => Ok(deleted),
        other => unreachable!("unexpected response to DeleteTopics: {other:?}"),
    }
}

fn to_result(
    view: &MetadataView,
    topic: &DeleteTopicState,
    decided: Result<DeletedTopic, ApiError>,
) -> DeletableTopicResult {
    let (name, id, outcome) = match decided {
        Ok(DeletedTopic { name, id, outcome }) => (name, id, outcome.map_err(|rejection| ApiError::from(&rejection))),
        Err(error) if error.code == ErrorCode::TopicAuthorizationFailed => {
            (view.topic_by_id(TopicId(topic.topic_id)).map(|topic| topic.name.to_string()), None, Err(error))
        }
        Err(error) => (None, None, Err(error)),
    };
    let (error_code, error_message) = error_fields(outcome);
    DeletableTopicResult {
        name: name.map(Into::into).or_else(|| topic.name.clone()),
        topic_id: id.map_or(topic.topic_id, |id| id.0),
        error_code,
        error_message,
        ..Default::default()
    }
}
