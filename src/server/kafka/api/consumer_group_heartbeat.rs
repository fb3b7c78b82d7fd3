//! ConsumerGroupHeartbeat (68), versions 0-1. A consumer group member (KIP-848) sends this request to join, stay alive,
//! report its partitions or leave. The response carries the member's assignment.
//!
//! Errors (see `coordinator/group/consumer` for all of the coordinator's errors, which include a message):
//! - UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH, UNRELEASED_INSTANCE_ID, UNSUPPORTED_ASSIGNOR.
//! - INVALID_REGULAR_EXPRESSION if the pattern is invalid or too large.
//! - INVALID_GROUP_ID or INVALID_REQUEST if an id or a name is too long (`id_lengths.rs`).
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
use crate::coordinator::group::{ClientInfo, Env, GroupCoordinatorShard, PatternMatches, PatternScan, TopicFilter};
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
    let pending = validate(&context, &request).map(|()| {
        let group = request.group_id.clone();
        let heartbeat = Heartbeat {
            request,
            version: context.version(),
            client_id: context.header.client_id.clone().unwrap_or_default(),
            host: context.client_host(),
            topic_filter: context.access().topic_filter(),
        };
        context.call_group(&group, move |groups: &mut GroupCoordinatorShard, env: &mut Env<'_>| {
            if let Some(scan) = groups.plan_pattern_scan(env, heartbeat.client(None), &heartbeat.request) {
                return Reply::now(Either::Right(Box::new((heartbeat, scan))));
            }
            let Reply { response, after } = heartbeat.apply(groups, env, None);
            Reply { response: Either::Left(response), after }
        })
    });
    let responded = async move {
        let response = match pending?.await? {
            Either::Left(response) => response,
            Either::Right(deferred) => {
                let (heartbeat, scan) = *deferred;
                Box::pin(scan_and_apply(&context, heartbeat, scan)).await?
            }
        };
        Ok::<_, ErrorCode>(hide_denied_topics(&context, response))
    };
    responded.unwrap_or_else(|error_code| ConsumerGroupHeartbeatResponse { error_code, ..Default::default() })
}

/// A request, with the details of its sender that the coordinator needs.
struct Heartbeat {
    request: ConsumerGroupHeartbeatRequest,
    version: i16,
    client_id: Text,
    host: String,
    topic_filter: Option<TopicFilter>,
}

impl Heartbeat {
    fn client<'a>(&'a self, matches: Option<&'a PatternMatches>) -> ClientInfo<'a> {
        ClientInfo { id: &self.client_id, host: &self.host, topic_filter: self.topic_filter.as_ref(), matches }
    }

    fn apply(
        &self,
        groups: &mut GroupCoordinatorShard,
        env: &mut Env<'_>,
        matches: Option<&PatternMatches>,
    ) -> Reply<ConsumerGroupHeartbeatResponse> {
        groups.consumer_heartbeat(env, self.client(matches), self.version, &self.request)
    }
}

/// Matches patterns on a worker, where that blocks neither a reactor nor the coordinator. Then applies the heartbeat.
async fn scan_and_apply(
    context: &RequestContext,
    heartbeat: Heartbeat,
    scan: PatternScan,
) -> Result<ConsumerGroupHeartbeatResponse, ErrorCode> {
    let computation = context.listener_context().regex_worker.begin_computation(context.client.owner()).await;
    let matches = computation.run(scan, PatternScan::step).await;
    let group = heartbeat.request.group_id.clone();
    let act = move |groups: &mut GroupCoordinatorShard, env: &mut Env<'_>| heartbeat.apply(groups, env, Some(&matches));
    context.call_group(&group, act).await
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
    let topics = request.subscribed_topic_names.iter().flatten();
    context.check_member_lengths(&request.member_id, topics.chain(&request.instance_id).chain(&request.rack_id))?;
    if request.member_epoch > 0 { context.group_coordinator(&request.group_id)?.check_active() } else { Ok(()) }
}

fn is_enabled(context: &RequestContext) -> bool {
    let protocols = context.listener_context().settings().list(key!("group.coordinator.rebalance.protocols"));
    let view = context.view();
    protocols.iter().any(|protocol| protocol == "consumer")
        && Feature::named("group.version").is_some_and(|it| view.cluster().level_of(it) > 0)
}
