//! DescribeGroups (15), versions 0-6. Describes classic groups, including their members and assignments.
//!
//! Errors (per group):
//! - GROUP_ID_NOT_FOUND (v6+). Older versions report an unknown group as being in the `Dead` state.
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.

use std::future::Future;
use std::rc::Rc;

use futures_util::future::join_all;

use crate::server::kafka::auth::access::{Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::duplicates::dedup;
use crate::wire::Text;
use crate::wire::messages::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup};

pub const NEEDS: Permission = Permission::group(Operation::Describe);

pub fn handle(
    context: Rc<RequestContext>,
    request: DescribeGroupsRequest,
) -> impl Future<Output = DescribeGroupsResponse> {
    let described: Vec<_> = dedup(request.groups, Text::clone).map(|group| describe(&context, group)).collect();
    async move {
        let mut groups = join_all(described).await;
        if request.include_authorized_operations {
            let view = context.view();
            let found = groups.iter_mut().filter(|group| !group.error_code.is_error());
            found.for_each(|group| {
                group.authorized_operations = view.authorized_operations(Resource::Group(&group.group_id))
            });
        }
        DescribeGroupsResponse { groups, ..Default::default() }
    }
}

fn describe(context: &Rc<RequestContext>, group_id: Text) -> impl Future<Output = DescribedGroup> + use<> {
    let (group, version) = (group_id.clone(), context.version());
    let described = context.call_group(&group_id, move |groups, _| groups.describe(&group, version));
    let on_error = |error_code| DescribedGroup { error_code, group_id, ..Default::default() };
    async move { described.await.unwrap_or_else(on_error) }
}
