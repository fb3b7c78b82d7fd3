//! SyncGroup (14), versions 0-5. Returns a classic group member's assignment, which the group leader supplies.
//!
//! Errors: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, and the coordinator's errors in
//! `coordinator/group/classic/sync.rs`.

use std::future::Future;
use std::rc::Rc;

use crate::coordinator::group::GroupResponse;
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use crate::server::kafka::auth::{Operation, Permission};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: SyncGroupRequest,
) -> impl Future<Output = SyncGroupResponse> {
    let group = request.group_id.clone();
    let synced = context.call_group_deferred(&group, move |groups, env, reply_to| groups.sync(env, reply_to, &request));
    async move {
        match synced.await {
            Ok(GroupResponse::SyncGroup(response)) => response,
            Ok(other) => unreachable!("unexpected response to SyncGroup: {other:?}"),
            Err(error_code) => SyncGroupResponse { error_code, ..Default::default() },
        }
    }
}
