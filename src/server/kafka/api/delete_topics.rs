//! DeleteTopics (20), versions 1-6. Deletes topics by name or id (v6+). Any broker forwards it to the controller.
//!
//! Errors (per topic):
//! - UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID; TOPIC_DELETION_DISABLED if `delete.topic.enable=false`.
//! - INVALID_REQUEST if a topic is listed twice, or has both a name and an id, or has neither.
//! - REQUEST_TIMED_OUT if no controller is active within `timeout_ms`.

use std::rc::Rc;

use crate::base::ids::TopicId;
use crate::config::key;
use crate::controller::{Command, DeleteTopics, DeletedTopic, Reply, TopicNameOrId};
use crate::server::kafka::auth::{Authorized, Operation, Permission, Resource};
use crate::server::kafka::request::api_error::{ApiError, error_fields, merge_results};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::find_duplicates;
use crate::wire::ErrorCode;
use crate::wire::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Delete);

pub(crate) async fn handle(context: Rc<RequestContext>, mut request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let by_name = |name| DeleteTopicState { name: Some(name), ..Default::default() };
    request.topics.extend(std::mem::take(&mut request.topic_names).into_iter().map(by_name)); // v1-5 list names only
    let key = |topic: &DeleteTopicState| (topic.name.clone(), topic.topic_id);
    let duplicates = find_duplicates(request.topics.iter().map(key));
    let validate = |topic: &DeleteTopicState| match duplicates.contains(&key(topic)) {
        true => Err(ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.")),
        false => parse_topic(topic),
    };
    let (items, authorized) = context.authorize(request.topics.iter().map(validate).collect(), to_resource);
    let topics = items.iter().flatten().cloned().collect();
    let decided = delete(&context, topics, authorized, request.timeout_ms).await;
    let outcomes = request.topics.iter().zip(merge_results(items, decided));
    let responses = outcomes.map(|(topic, decided)| to_result(topic, decided));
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

fn to_resource(topic: &TopicNameOrId) -> Resource<'_> {
    match topic {
        TopicNameOrId::Name(name) => Resource::Topic(name),
        TopicNameOrId::Id(id) => Resource::TopicId(*id),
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
    let command = Command::DeleteTopics(DeleteTopics { topics, validate_only: false });
    match context.submit(&command, authorized, timeout_ms).await? {
        Reply::DeletedTopics(deleted) => Ok(deleted),
        other => unreachable!("unexpected response to DeleteTopics: {other:?}"),
    }
}

fn to_result(topic: &DeleteTopicState, decided: Result<DeletedTopic, ApiError>) -> DeletableTopicResult {
    let (name, id, outcome) = match decided {
        Ok(DeletedTopic { name, id, outcome }) => (name, id, outcome.map_err(|rejection| ApiError::from(&rejection))),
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
