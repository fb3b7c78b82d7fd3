//! Heartbeat (12), versions 0-4. Keeps a classic group member alive. The response shows whether it must rejoin.
//!
//! Errors: REBALANCE_IN_PROGRESS, ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID (see
//! `coordinator/group/classic`); NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.

use std::future::Future;
use std::rc::Rc;

use crate::kafka_wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use crate::server::kafka::auth::{Operation, Permission};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: HeartbeatRequest,
) -> impl Future<Output = HeartbeatResponse> {
    let group = request.group_id.clone();
    let pending = context.call_group(&group, move |groups, env| groups.heartbeat(env, &request));
    async move { pending.await.unwrap_or_else(|error_code| HeartbeatResponse { error_code, ..Default::default() }) }
}
