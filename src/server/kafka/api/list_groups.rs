//! ListGroups (16), versions 0-5. Lists the groups that this broker coordinates, filtered by state (v4+) or type (v5+).
//!
//! A client sees the groups that it may describe, or all groups if it may describe the cluster.
//!
//! Errors: COORDINATOR_LOAD_IN_PROGRESS while some of the groups are still loading.

use std::rc::Rc;
use std::sync::Arc;

use crate::broker::Shard;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::list_groups::{ListGroupsRequest, ListGroupsResponse};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Describe);

pub(crate) async fn handle(context: Rc<RequestContext>, request: ListGroupsRequest) -> ListGroupsResponse {
    let request = Arc::new(request);
    let list = |shard: Arc<Shard<GroupCoordinatorShard>>| {
        let request = Arc::clone(&request);
        shard.read_pages(move |groups, _, first: Option<&Text>| groups.list(&request, first))
    };
    let may_describe = |resource: Resource<'_>| context.access().allows(Operation::Describe, resource);
    let sees_all = may_describe(Resource::Cluster);
    let (groups, error_code) =
        context.list_coordinators(list, |it| sees_all || may_describe(Resource::Group(&it.group_id))).await;
    ListGroupsResponse { groups, error_code, ..Default::default() }
}
