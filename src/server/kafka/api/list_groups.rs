//! ListGroups (16), versions 0-5. The groups that this broker coordinates, from 4 on of some states only, from 5 on of
//! some types.
//!
//! Answers: COORDINATOR_LOAD_IN_PROGRESS while some of them are not loaded.

use std::rc::Rc;
use std::sync::Arc;

use crate::broker::Shard;
use crate::coordinator::Reply;
use crate::coordinator::group::Groups;
use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::messages::list_groups::{ListGroupsRequest, ListGroupsResponse};

pub const NEEDS: Needs = Needs::group(Operation::Describe);

pub async fn answer(context: Rc<RequestContext>, request: ListGroupsRequest) -> ListGroupsResponse {
    let request = Arc::new(request);
    let list = |shard: Arc<Shard<Groups>>| {
        let request = Arc::clone(&request);
        shard.ask(move |groups, _| Reply::now(groups.list(&request)))
    };
    let (groups, error_code) = context.list(list, |it| Resource::Group(&it.group_id)).await;
    ListGroupsResponse { groups, error_code, ..Default::default() }
}
