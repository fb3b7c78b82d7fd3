//! StreamsGroupHeartbeat (88), version 0. A member of a streams group (KIP-1071) sends this request to join, stay
//! alive, report its tasks or leave. The response carries the member's tasks, and statuses that explain a wait.
//!
//! The handler creates the internal topics that the group lacks, as the client. A failure to do so is not an error. It
//! is added to the status, and a later heartbeat tries again (`creation_attempts.rs`).
//!
//! Only a joining member sends its topology, and the group may keep another one. The check of the request's topics
//! therefore does not cover the response, which is checked again.
//!
//! Errors (see `coordinator/group/streams` for all of the coordinator's errors, which include a message):
//! - UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH, GROUP_MAX_SIZE_REACHED, GROUP_ID_NOT_FOUND.
//! - STREAMS_INVALID_TOPOLOGY, also if a topic's name is invalid or belongs to one of the cluster's own topics.
//! - INVALID_GROUP_ID or INVALID_REQUEST if an id or a name is too long (`id_lengths.rs`).
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
//! - UNSUPPORTED_VERSION if the operator has disabled streams groups.
//! - GROUP_AUTHORIZATION_FAILED; TOPIC_AUTHORIZATION_FAILED if the client may not describe a topic that it names.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use futures_util::TryFutureExt;
use tokio::time::Instant;

use super::create_topics::{METADATA_TOPIC, create_automatically, hide_collision, new_topic};
use crate::base::quote::{excerpt, shorten};
use crate::config::key;
use crate::controller::{NewTopic, RejectionCode};
use crate::coordinator::Reply;
use crate::coordinator::group::{ClientInfo, Env, GroupCoordinatorShard, StreamsHeartbeat, StreamsStatus};
use crate::kafka_wire::messages::create_topics::CreatableTopic;
use crate::kafka_wire::messages::streams_group_heartbeat::{
    Status, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Topology,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::features::STREAMS_VERSION;
use crate::metadata::topics::check_name;
use crate::server::kafka::auth::{Authorized, Operation, Permission, Resource};
use crate::server::kafka::creation_attempts::Turn;
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;

/// How long a heartbeat waits for the controller to create topics. It is far below a session timeout, because the
/// member sends no other heartbeat in that time.
const CREATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of topics that a message names. It only counts the others.
const MAX_LISTED_TOPICS: usize = 3;

/// The length to which the reason for one topic's failure is shortened, because the broker keeps it for a while.
const MAX_REASON_BYTES: usize = 512;

/// The detail of a status about topics, for a client that may not describe all topics of the group.
const HIDDEN_DETAIL: &str = "The group uses topics that the client is not authorized to describe.";

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: StreamsGroupHeartbeatRequest,
) -> impl Future<Output = StreamsGroupHeartbeatResponse> {
    let group = request.group_id.clone();
    let pending = validate(&context, &request).map(|()| submit(&context, request));
    let responded = async move {
        let (mut heartbeat, topics) = pending?.await.map_err(to_api_error)?;
        hide_denied_topics(&context, &mut heartbeat, &topics);

        let StreamsHeartbeat { mut response, missing_topics } = heartbeat;
        if !missing_topics.is_empty()
            && may_create_topics(&context, &response)
            && let Some(problem) = Box::pin(create_missing(&context, &group, missing_topics)).await
        {
            report_creation_problem(&mut response, &problem);
        }
        Ok::<_, ApiError>(response)
    };
    responded.unwrap_or_else(|error: ApiError| StreamsGroupHeartbeatResponse {
        error_code: error.code,
        // As in Kafka, a message that would only repeat the code is left out.
        error_message: Some(error.message).filter(|message| message.as_str() != error.code.message()),
        ..Default::default()
    })
}

/// Returns whether clients may use streams groups.
pub(super) fn is_enabled(context: &RequestContext) -> bool {
    let protocols = context.listener_context().settings().list(key!("group.coordinator.rebalance.protocols"));
    protocols.iter().any(|protocol| protocol == "streams") && context.view().cluster().level_of(&STREAMS_VERSION) > 0
}

fn to_api_error(code: ErrorCode) -> ApiError {
    ApiError::new(code, code.message())
}

/// Validates the heartbeat. A regular heartbeat is rejected while the coordinator is loading, because the member will
/// soon send another. Requests to join or leave are let through, and wait for loading to finish.
fn validate(context: &RequestContext, request: &StreamsGroupHeartbeatRequest) -> Result<(), ApiError> {
    if !is_enabled(context) {
        return Err(to_api_error(ErrorCode::UnsupportedVersion));
    }
    context.authorize_group(&request.group_id).map_err(to_api_error)?;
    if let Some(topology) = &request.topology {
        check_topic_names(context, topology)?;
        context.authorize_describe(requested_topics(topology)).map_err(to_api_error)?;
    }
    context.check_member_lengths(&request.member_id, stored_names(request)).map_err(to_api_error)?;
    if request.member_epoch > 0 {
        let shard = context.group_coordinator(&request.group_id).map_err(to_api_error)?;
        shard.check_active().map_err(to_api_error)?;
    }
    Ok(())
}

fn requested_topics(topology: &Topology) -> impl Iterator<Item = &Text> {
    topology.subtopologies.iter().flat_map(|subtopology| {
        let internal = subtopology.repartition_source_topics.iter().chain(&subtopology.state_changelog_topics);
        let named = subtopology.source_topics.iter().chain(&subtopology.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    })
}

/// Returns the ids and names that a group stores for a member, apart from its id and its topics.
fn stored_names(request: &StreamsGroupHeartbeatRequest) -> impl Iterator<Item = &Text> {
    let ids = [&request.instance_id, &request.rack_id, &request.process_id].into_iter().flatten();
    let host = request.user_endpoint.iter().map(|endpoint| &endpoint.host);
    let tags = request.client_tags.iter().flatten().flat_map(|tag| [&tag.key, &tag.value]);
    let subtopologies = request.topology.iter().flat_map(|topology| &topology.subtopologies);
    ids.chain(host).chain(tags).chain(subtopologies.map(|subtopology| &subtopology.subtopology_id))
}

/// Rejects the cluster's own topics and invalid names. Kafka does this before it checks permissions.
fn check_topic_names(context: &RequestContext, topology: &Topology) -> Result<(), ApiError> {
    let view = context.view();
    let mut reserved = BTreeSet::new();
    let mut invalid = BTreeSet::new();
    for name in requested_topics(topology).map(Text::as_str) {
        if view.is_internal_topic(name) || name == METADATA_TOPIC {
            reserved.insert(name);
        } else if check_name(name).is_err() {
            invalid.insert(name);
        }
    }

    let message = if !reserved.is_empty() {
        let names = list_some(reserved.into_iter(), ",");
        format!("Use of Kafka internal topics {names} in a Kafka Streams topology is prohibited.")
    } else if !invalid.is_empty() {
        let names = list_some(invalid.into_iter().map(excerpt), ",");
        format!("Topic names {names} are not valid topic names.")
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::StreamsInvalidTopology, message))
}

/// Passes the heartbeat to the coordinator. If ACLs are enforced and a status may name topics, the result includes the
/// topics of the group's topology, from the same step.
fn submit(
    context: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> impl Future<Output = Result<(StreamsHeartbeat, Vec<Text>), ErrorCode>> + use<> {
    let group = request.group_id.clone();
    let client_id = context.header.client_id.clone().unwrap_or_default();
    let host = context.client_host();
    let is_enforced = context.access().is_enforced();
    let topic_filter = context.access().topic_filter();
    context.call_group(&group, move |groups: &mut GroupCoordinatorShard, env: &mut Env<'_>| {
        let client = ClientInfo { id: &client_id, host: &host, topic_filter: topic_filter.as_ref(), matches: None };
        let Reply { response: heartbeat, after } = groups.streams_heartbeat(env, client, &request);
        let topics = if is_enforced && heartbeat.response.status.iter().flatten().any(is_about_topics) {
            groups.streams_topics(&request.group_id)
        } else {
            Vec::new()
        };
        Reply { response: (heartbeat, topics), after }
    })
}

fn is_about_topics(status: &Status) -> bool {
    let kinds = [
        StreamsStatus::MissingSourceTopics,
        StreamsStatus::IncorrectlyPartitionedTopics,
        StreamsStatus::MissingInternalTopics,
    ];
    kinds.into_iter().any(|kind| kind.code() == status.status_code)
}

/// Removes the names of topics that the client may not describe.
fn hide_denied_topics(context: &RequestContext, heartbeat: &mut StreamsHeartbeat, topics: &[Text]) {
    if !context.access().is_enforced() {
        return;
    }
    let is_visible = |name: &Text| context.access().allows(Operation::Describe, Resource::Topic(name));
    for endpoint in heartbeat.response.partitions_by_user_endpoint.iter_mut().flatten() {
        endpoint.active_partitions.retain(|entry| is_visible(&entry.topic));
        endpoint.standby_partitions.retain(|entry| is_visible(&entry.topic));
    }

    // A detail is free text that can name any topic of the group, so the client needs permission for all of them.
    let may_describe_all = !topics.is_empty() && topics.iter().all(is_visible);
    if !may_describe_all {
        heartbeat.missing_topics.clear();
        for status in heartbeat.response.status.iter_mut().flatten().filter(|status| is_about_topics(status)) {
            status.status_detail = Text::from_static(HIDDEN_DETAIL);
        }
    }
}

/// Returns whether this heartbeat may create the group's topics. A member with a stale topology has not requested them.
/// Another principal could otherwise store a topology, and have its topics created with this member's permissions.
fn may_create_topics(context: &RequestContext, response: &StreamsGroupHeartbeatResponse) -> bool {
    let is_stale = response.status.iter().flatten().any(|it| it.status_code == StreamsStatus::StaleTopology.code());
    !is_stale && !context.listener_context().is_relayed
}

/// Creates the topics, unless the client's principal has just tried. Returns a sentence with the reason why they are
/// still missing, if that is known. As in Kafka, no topic is created unless the client may create all of them.
async fn create_missing(context: &RequestContext, group: &Text, topics: Vec<CreatableTopic>) -> Option<String> {
    context.record_acl_version();
    let names = topics.iter().map(|topic| Ok(topic.name.clone())).collect();
    let (checked, authorized) = context.authorize_creation(names, Text::as_str);
    if checked.iter().any(Result::is_err) {
        let denied = topics.iter().zip(&checked).filter(|(_, result)| result.is_err());
        let names = list_some(denied.map(|(topic, _)| &topic.name), ", ");
        return Some(format!("Unauthorized to CREATE on topics {names}."));
    }

    let attempts = &context.listener_context().creation_attempts;
    let principal = context.client.principal();
    let failure = match attempts.begin(context.client.owner(), principal, group, Instant::now()) {
        Turn::Postponed { failure } => failure,
        Turn::Granted => {
            let failure = try_to_create(context, &topics, authorized).await;
            attempts.finish(principal, group, failure.clone(), Instant::now());
            failure
        }
    };
    failure.map(|failure| format!("Creation failed: {failure}."))
}

/// Submits the topics to the controller. Returns a list of those that failed, with their reasons.
async fn try_to_create(context: &RequestContext, topics: &[CreatableTopic], authorized: Authorized) -> Option<Text> {
    let new: Result<Vec<NewTopic>, ApiError> = topics.iter().map(new_topic).collect();
    let results = match new {
        Ok(new) => create_automatically(context, new, authorized, CREATION_TIMEOUT).await,
        Err(error) => vec![Err(error); topics.len()],
    };

    let view = context.view_with(Permission::topic(Operation::Describe));
    let mut failures = Vec::new();
    for (topic, result) in topics.iter().zip(results) {
        let error = match result.map(|created| created.outcome) {
            Ok(Ok(_)) => continue,
            // Another principal, or an attempt that timed out, has created the topic first.
            Ok(Err(rejection)) if rejection.code == RejectionCode::TopicAlreadyExists => continue,
            Ok(Err(rejection)) => hide_collision(&view, &topic.name, ApiError::from(&rejection)),
            Err(error) => error,
        };
        failures.push(format!("{} ({})", topic.name, shorten(&error.message, MAX_REASON_BYTES)));
    }
    (!failures.is_empty()).then(|| Text::from(list_some(failures.iter(), ", ")))
}

/// Adds `problem` to the status about missing internal topics, which Kafka Streams writes to its log.
fn report_creation_problem(response: &mut StreamsGroupHeartbeatResponse, problem: &str) {
    let status_code = StreamsStatus::MissingInternalTopics.code();
    let statuses = response.status.get_or_insert_default();
    match statuses.iter_mut().find(|status| status.status_code == status_code) {
        Some(status) => status.status_detail = format!("{}; {problem}", status.status_detail).into(),
        None => statuses.push(Status { status_code, status_detail: problem.into(), ..Default::default() }),
    }
}

/// Lists the first few items, and counts the rest, so that a message stays short.
fn list_some(mut items: impl Iterator<Item = impl Display>, separator: &str) -> String {
    let first: Vec<String> = items.by_ref().take(MAX_LISTED_TOPICS).map(|item| item.to_string()).collect();
    let listed = first.join(separator);
    match items.count() {
        0 => listed,
        others => format!("{listed} and {others} more"),
    }
}
