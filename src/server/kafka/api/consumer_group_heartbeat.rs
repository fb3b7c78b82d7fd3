//! ConsumerGroupHeartbeat (68), versions 0-1. All that a member of a consumer group (KIP-848) says: it joins, is alive,
//! reports what it reads, and leaves. It hears what to read.
//!
//! Answers, with a sentence: what the coordinator says (`coordinator/group/consumer`), among it UNKNOWN_MEMBER_ID,
//! FENCED_MEMBER_EPOCH, UNRELEASED_INSTANCE_ID, UNSUPPORTED_ASSIGNOR; NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS,
//! COORDINATOR_NOT_AVAILABLE; UNSUPPORTED_VERSION where an operator has such groups not served.

use std::future::Future;
use std::rc::Rc;

use futures_util::TryFutureExt;
use futures_util::future::Either;

use crate::base::ids::TopicId;
use crate::coordinator::Reply;
use crate::coordinator::group::{Client, Env, Groups};
use crate::metadata::features::Feature;
use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use crate::wire::{ErrorCode, Text};

pub const NEEDS: Needs = Needs::group(Operation::Read);

pub fn answer(
    context: Rc<RequestContext>,
    request: ConsumerGroupHeartbeatRequest,
) -> impl Future<Output = ConsumerGroupHeartbeatResponse> {
    let (group, version) = (request.group_id.clone(), context.version());
    let (id, host) = (context.header.client_id.clone().unwrap_or_default(), context.client_host());
    let has_pattern = request.subscribed_topic_regex.as_ref().is_some_and(|pattern| !pattern.is_empty());
    let compiles_pattern = has_pattern && request.member_epoch >= 0;
    let heard = check(&context, &request).map(|()| {
        let act = move |groups: &mut Groups, env: &mut Env<'_>| {
            groups.consumer_heartbeat(env, Client { id: &id, host: &host }, version, &request)
        };
        if compiles_pattern {
            Either::Left(ask_on_worker(Rc::clone(&context), group, act))
        } else {
            Either::Right(context.ask_group(&group, act))
        }
    });
    let refused = |error_code| ConsumerGroupHeartbeatResponse { error_code, ..Default::default() };
    async { heard?.await }.map_ok_or_else(refused, move |response| without_hidden_topics(&context, response))
}

/// Runs the heartbeat on the regex worker, so that compiling its pattern does not block the reactor.
async fn ask_on_worker(
    context: Rc<RequestContext>,
    group: Text,
    act: impl FnOnce(&mut Groups, &mut Env<'_>) -> Reply<ConsumerGroupHeartbeatResponse> + Send + 'static,
) -> Result<ConsumerGroupHeartbeatResponse, ErrorCode> {
    let shard = context.coordinator(&group)?;
    let response = context.listener_context().regex_worker.call(move || shard.ask(act)).await;
    response.await
}

/// A pattern matches the same topics for all members; each hears only of those that it may see.
fn without_hidden_topics(
    context: &RequestContext,
    mut response: ConsumerGroupHeartbeatResponse,
) -> ConsumerGroupHeartbeatResponse {
    let may_see = |id| context.authorize_one_by(Needs::topic(Operation::Describe), Resource::TopicId(id)).is_ok();
    if let Some(assignment) = &mut response.assignment {
        assignment.topic_partitions.retain(|topic| may_see(TopicId(topic.topic_id)));
    }
    response
}

/// Who joins or leaves waits for the coordinator to load. A member does not: its next heartbeat comes soon enough.
fn check(context: &RequestContext, request: &ConsumerGroupHeartbeatRequest) -> Result<(), ErrorCode> {
    if !is_served(context) {
        return Err(ErrorCode::UnsupportedVersion);
    }
    let topics = request.subscribed_topic_names.iter().flatten().map(|name| Resource::Topic(name));
    context.authorize_topics(Operation::Describe, topics)?;
    if request.member_epoch > 0 { context.coordinator(&request.group_id)?.check_active() } else { Ok(()) }
}

fn is_served(context: &RequestContext) -> bool {
    let kinds = context.listener_context().settings().list("group.coordinator.rebalance.protocols");
    let view = context.view();
    kinds.iter().any(|kind| kind == "consumer")
        && Feature::named("group.version").is_some_and(|it| view.cluster().features.level(it) > 0)
}
