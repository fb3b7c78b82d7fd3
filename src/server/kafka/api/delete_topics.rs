//! DeleteTopics (20), versions 1-6. By name, from 6 on also by id. Any broker takes it; the active controller decides.
//!
//! Answers per topic: UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID; TOPIC_DELETION_DISABLED with
//! `delete.topic.enable=false`; INVALID_REQUEST to one that is named in neither way, in both, or again;
//! REQUEST_TIMED_OUT when no controller is active within `timeout_ms`.

use std::rc::Rc;

use crate::base::ids::TopicId;
use crate::controller::{Command, DeleteTopics, DeletedTopic, Reply, TopicName};
use crate::server::kafka::access::{Authorized, Needs, Operation, Resource};
use crate::server::kafka::declined::{Declined, outcomes, told};
use crate::server::kafka::repeated::repeated;
use crate::server::kafka::request_context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};

pub const NEEDS: Needs = Needs::topic(Operation::Delete);

pub async fn answer(context: Rc<RequestContext>, mut request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let by_name = |name| DeleteTopicState { name: Some(name), ..Default::default() };
    request.topics.extend(std::mem::take(&mut request.topic_names).into_iter().map(by_name)); // up to 5
    let name = |topic: &DeleteTopicState| (topic.name.clone(), topic.topic_id);
    let again = repeated(request.topics.iter().map(name));
    let named = |topic: &DeleteTopicState| match again.contains(&name(topic)) {
        true => Err(Declined::new(ErrorCode::InvalidRequest, "Duplicate topic name.")),
        false => named(topic),
    };
    let (wanted, authorized) = context.authorize(request.topics.iter().map(named).collect(), resource);
    let topics = wanted.iter().flatten().cloned().collect();
    let decided = delete(&context, topics, authorized, request.timeout_ms).await;
    let outcomes = request.topics.iter().zip(outcomes(wanted, decided));
    let responses = outcomes.map(|(topic, decided)| result(topic, decided));
    DeleteTopicsResponse { responses: responses.collect(), ..Default::default() }
}

fn named(topic: &DeleteTopicState) -> Result<TopicName, Declined> {
    match &topic.name {
        Some(name) if topic.topic_id.is_zero() => Ok(TopicName::Name(name.to_string())),
        None if !topic.topic_id.is_zero() => Ok(TopicName::Id(TopicId(topic.topic_id))),
        Some(_) => Err(Declined::new(ErrorCode::InvalidRequest, "You may not specify both topic name and topic id.")),
        None => Err(Declined::new(ErrorCode::InvalidRequest, "Neither topic name nor id were specified.")),
    }
}

fn resource(topic: &TopicName) -> Resource<'_> {
    match topic {
        TopicName::Name(name) => Resource::Topic(name),
        TopicName::Id(id) => Resource::TopicId(*id),
    }
}

async fn delete(
    context: &RequestContext,
    topics: Vec<TopicName>,
    authorized: Authorized,
    timeout_ms: i32,
) -> Result<Vec<DeletedTopic>, Declined> {
    if !context.listener_context().settings().boolean("delete.topic.enable") {
        return Err(Declined::explained(ErrorCode::TopicDeletionDisabled, "see delete.topic.enable"));
    }
    let command = Command::DeleteTopics(DeleteTopics { topics, validate_only: false });
    match context.submit(&command, authorized, timeout_ms).await? {
        Reply::DeletedTopics(deleted) => Ok(deleted),
        other => unreachable!("DeleteTopics is not answered by {other:?}"),
    }
}

fn result(topic: &DeleteTopicState, decided: Result<DeletedTopic, Declined>) -> DeletableTopicResult {
    let (name, id, outcome) = match decided {
        Ok(DeletedTopic { name, id, outcome }) => (name, id, outcome.map_err(|refused| Declined::from(&refused))),
        Err(declined) => (None, None, Err(declined)),
    };
    let (error_code, error_message) = told(outcome);
    DeletableTopicResult {
        name: name.map(Into::into).or_else(|| topic.name.clone()),
        topic_id: id.map_or(topic.topic_id, |id| id.0),
        error_code,
        error_message,
        ..Default::default()
    }
}
