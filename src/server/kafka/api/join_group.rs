//! JoinGroup (11), versions 0-9. Adds a member to a classic group and responds when the next generation starts.
//!
//! Errors (see also `coordinator/group/classic/join.rs`):
//! - MEMBER_ID_REQUIRED (v4+), which gives a new member its id.
//! - INVALID_GROUP_ID or INVALID_REQUEST if an id or a name is too long (`id_lengths.rs`).
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.

use std::future::{Future, ready};
use std::rc::Rc;

use futures_util::TryFutureExt;

use crate::coordinator::group::{ClientInfo, GroupResponse};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupResponse};
use crate::server::kafka::auth::{Operation, Permission};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: JoinGroupRequest,
) -> impl Future<Output = JoinGroupResponse> {
    let group = request.group_id.clone();
    let member_id = request.member_id.clone();
    let version = context.version();
    let id = context.header.client_id.clone().unwrap_or_default();
    let host = context.client_host();
    let topic_filter = context.access().topic_filter();
    let joined = validate(&context, &request).map(|()| {
        context.call_group_deferred(&group, move |groups, env, reply_to| {
            let client = ClientInfo { id: &id, host: &host, topic_filter: topic_filter.as_ref(), matches: None };
            groups.join(env, reply_to, client, version, &request);
        })
    });
    async move {
        match ready(joined).try_flatten().await {
            Ok(GroupResponse::JoinGroup(response)) => response,
            Ok(other) => unreachable!("unexpected response to JoinGroup: {other:?}"),
            Err(error_code) => JoinGroupResponse { error_code, member_id, protocol_name: None, ..Default::default() },
        }
    }
}

fn validate(context: &RequestContext, request: &JoinGroupRequest) -> Result<(), ErrorCode> {
    context.authorize_group(&request.group_id)?;
    let protocols = request.protocols.iter().map(|protocol| &protocol.name);
    let names = protocols.chain([&request.protocol_type]).chain(&request.group_instance_id);
    context.check_member_lengths(&request.member_id, names)
}
