//! LeaveGroup (13), versions 0-5. Removes members from a classic group without waiting for their sessions to expire.
//! v0-2 removes the sender, and v3+ removes the listed members.
//!
//! Errors: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, and the request-level and
//! per-member errors in `coordinator/group/classic/rebalance.rs`.

use std::future::Future;
use std::rc::Rc;

use crate::kafka_wire::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse};
use crate::server::kafka::auth::{Operation, Permission};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: LeaveGroupRequest,
) -> impl Future<Output = LeaveGroupResponse> {
    let group = request.group_id.clone();
    let version = context.version();
    let result = context.call_group(&group, move |groups, env| groups.leave(env, version, &request));
    async move { result.await.unwrap_or_else(|error_code| LeaveGroupResponse { error_code, ..Default::default() }) }
}
