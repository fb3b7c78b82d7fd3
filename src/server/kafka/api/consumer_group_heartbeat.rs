//! ConsumerGroupHeartbeat (68), versions 0-1. A consumer group member (KIP-848) sends this request to join, stay alive,
//! report its partitions or leave. The response carries the member's assignment.
//!
//! Errors (see `coordinator/group/consumer` for all of the coordinator's errors, which include a message):
//! - UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH, UNRELEASED_INSTANCE_ID, UNSUPPORTED_ASSIGNOR.
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
//! - UNSUPPORTED_VERSION if the operator has disabled the consumer group protocol.
//! - GROUP_AUTHORIZATION_FAILED; TOPIC_AUTHORIZATION_FAILED if the client may not describe a topic that it names.

use std::future::Future;
use std::rc::Rc;

use futures_util::TryFutureExt;
use futures_util::future::Either;

use crate::base::ids::TopicId;
use crate::config::key;
use crate::coordinator::Reply;
use crate::coordinator::group::{ClientInfo, Env, GroupCoordinatorShard};
use crate::kafka_wire::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::features::Feature;
use crate::server::kafka::auth::{Operation, Permission};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: ConsumerGroupHeartbeatRequest,
) -> impl Future<Output = ConsumerGroupHeartbeatResponse> {
    let group = request.group_id.clone();
    let version = context.version();
    let id = context.header.client_id.clone().unwrap_or_default();
    let host = context.client_host();
    let has_pattern = request.subscribed_topic_regex.as_ref().is_some_and(|pattern| !pattern.is_empty());
    let compiles_pattern = has_pattern && request.member_epoch >= 0;
    let topic_filter = context.access().topic_filter();
    let pending = validate(&context, &request).map(|()| {
        let act = move |groups: &mut GroupCoordinatorShard, env: &mut Env<'_>| {
            let client = ClientInfo { id: &id, host: &host, topic_filter: topic_filter.as_ref() };
            groups.consumer_heartbeat(env, client, version, &request)
        };
        if compiles_pattern {
            Either::Left(run_on_worker(Rc::clone(&context), group, act))
        } else {
            Either::Right(context.call_group(&group, act))
        }
    });
    let on_error = |error_code| ConsumerGroupHeartbeatResponse { error_code, ..Default::default() };
    async { pending?.await }.map_ok_or_else(on_error, move |response| hide_denied_topics(&context, response))
}

/// Handles the heartbeat on a worker thread, so that compiling a subscription regex does not block the reactor.
async fn run_on_worker<F>(
    context: Rc<RequestContext>,
    group: Text,
    act: F,
) -> Result<ConsumerGroupHeartbeatResponse, ErrorCode>
where
    F: FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>) -> Reply<ConsumerGroupHeartbeatResponse> + Send + 'static,
{
    let shard = context.group_coordinator(&group)?;
    let act = context.charge_client(act);
    let response =
        context.listener_context().regex_worker.call(context.client.owner(), move || shard.submit(act)).await;
    response.await
}

/// Hides assigned topics that the client may not describe. A pattern may have been matched with the permissions of
/// another member, or before a permission was revoked.
fn hide_denied_topics(
    context: &RequestContext,
    mut response: ConsumerGroupHeartbeatResponse,
) -> ConsumerGroupHeartbeatResponse {
    if let Some(assignment) = response.assignment.as_mut().filter(|_| context.access().is_enforced()) {
        let view = context.view_with(Permission::topic(Operation::Describe));
        assignment.topic_partitions.retain(|topic| view.topic_by_id(TopicId(topic.topic_id)).is_some());
    }
    response
}

/// Validates the heartbeat. A regular heartbeat is rejected while the coordinator is loading, because the member will
/// soon send another. Requests to join or leave are let through, and wait for loading to finish.
fn validate(context: &RequestContext, request: &ConsumerGroupHeartbeatRequest) -> Result<(), ErrorCode> {
    if !is_enabled(context) {
        return Err(ErrorCode::UnsupportedVersion);
    }
    context.authorize_group(&request.group_id)?;
    context.authorize_describe(request.subscribed_topic_names.iter().flatten())?;
    if request.member_epoch > 0 { context.group_coordinator(&request.group_id)?.check_active() } else { Ok(()) }
}

fn is_enabled(context: &RequestContext) -> bool {
    let protocols = context.listener_context().settings().list(key!("group.coordinator.rebalance.protocols"));
    let view = context.view();
    protocols.iter().any(|protocol| protocol == "consumer")
        && Feature::named("group.version").is_some_and(|it| view.cluster().level_of(it) > 0)
}
