//! DeleteGroups (42), versions 0-2. Deletes empty groups and their committed offsets.
//!
//! Errors (per group): NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND, NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS,
//! COORDINATOR_NOT_AVAILABLE.

use std::future::Future;
use std::rc::Rc;

use futures_util::future::join_all;

use crate::server::kafka::auth::{Operation, Permission};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;
use crate::wire::Text;
use crate::wire::messages::delete_groups::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse};

pub(crate) const NEEDS: Permission = Permission::group(Operation::Delete);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: DeleteGroupsRequest,
) -> impl Future<Output = DeleteGroupsResponse> {
    let deleted: Vec<_> = dedup(request.groups_names, Text::clone).map(|group| delete(&context, group)).collect();
    async move { DeleteGroupsResponse { results: join_all(deleted).await, ..Default::default() } }
}

fn delete(context: &Rc<RequestContext>, group_id: Text) -> impl Future<Output = DeletableGroupResult> + use<> {
    let group = group_id.clone();
    let deleted = context.call_group(&group_id, move |groups, env| groups.delete(env, &group));
    async move {
        let error_code = deleted.await.unwrap_or_else(|code| code);
        DeletableGroupResult { group_id, error_code, ..Default::default() }
    }
}
