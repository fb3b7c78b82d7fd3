//! OffsetDelete (47), version 0. Deletes a group's committed offsets for partitions that it no longer consumes.
//!
//! Errors: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, and the request-level and
//! per-partition errors in `coordinator/group/offsets/delete.rs`, such as GROUP_SUBSCRIBED_TO_TOPIC.

use std::future::Future;
use std::rc::Rc;

use futures_util::TryFutureExt;

use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;
use crate::wire::messages::offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};

pub(crate) const NEEDS: Permission = Permission::group(Operation::Delete);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: OffsetDeleteRequest,
) -> impl Future<Output = OffsetDeleteResponse> {
    let group = request.group_id.clone();
    let allowed = context.authorize_topics(Operation::Read, request.topics.iter().map(|it| Resource::Topic(&it.name)));
    let deleted = allowed.map(|()| context.call_group(&group, move |groups, env| groups.delete_offsets(env, &request)));
    async { deleted?.await }.unwrap_or_else(|error_code| OffsetDeleteResponse { error_code, ..Default::default() })
}
