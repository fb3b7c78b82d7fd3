//! ShareGroupHeartbeat (76), version 1. A share consumer sends this request to join its group, stay alive or leave. The
//! response carries the member's assignment.
//!
//! Errors:
//! - UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH, GROUP_MAX_SIZE_REACHED, INVALID_REQUEST.
//! - GROUP_ID_NOT_FOUND, also if the id belongs to another type of group.
//! - INVALID_GROUP_ID or INVALID_REQUEST if an id or a name is too long (`id_lengths.rs`).
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
//! - POLICY_VIOLATION while a mirror holds the group in a subscribed topic (`coordinator/group/offsets/origin.rs`).
//! - UNSUPPORTED_VERSION if share groups are disabled.
//! - GROUP_AUTHORIZATION_FAILED; TOPIC_AUTHORIZATION_FAILED if the client may not describe a topic that it names.

use std::future::Future;
use std::rc::Rc;

use futures_util::TryFutureExt;

use crate::base::ids::TopicId;
use crate::coordinator::group::ClientInfo;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use crate::server::kafka::auth::{Operation, Permission};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::share::check_member_id;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: ShareGroupHeartbeatRequest,
) -> impl Future<Output = ShareGroupHeartbeatResponse> {
    let id = context.header.client_id.clone().unwrap_or_default();
    let host = context.client_host();
    let pending = validate(&context, &request).map(|()| {
        context.call_group_confirming(&request.group_id.clone(), is_rejection, move |groups, env| {
            groups.share_heartbeat(
                env,
                ClientInfo { id: &id, host: &host, topic_filter: None, matches: None },
                &request,
            )
        })
    });
    let on_error = |error_code| ShareGroupHeartbeatResponse { error_code, ..Default::default() };
    async { pending?.await }.map_ok_or_else(on_error, move |mut response| {
        // The permission may have been revoked since the member subscribed.
        if let Some(assignment) = response.assignment.as_mut().filter(|_| context.access().is_enforced()) {
            let view = context.view_with(Permission::topic(Operation::Describe));
            assignment.topic_partitions.retain(|topic| view.topic_by_id(TopicId(topic.topic_id)).is_some());
        }
        response
    })
}

fn is_rejection(response: &ShareGroupHeartbeatResponse) -> bool {
    response.error_code == ErrorCode::PolicyViolation
}

fn validate(context: &RequestContext, request: &ShareGroupHeartbeatRequest) -> Result<(), ErrorCode> {
    context.authorize_share_group(&request.group_id)?;
    check_member_id(Some(&request.member_id))?;
    context.authorize_describe(request.subscribed_topic_names.iter().flatten())?;
    let topics = request.subscribed_topic_names.iter().flatten();
    context.check_member_lengths(&request.member_id, topics.chain(&request.rack_id))
}
