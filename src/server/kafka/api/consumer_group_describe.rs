//! ConsumerGroupDescribe (69), versions 0-1. Describes KIP-848 groups with their current and target assignments.
//!
//! Errors (per group):
//! - GROUP_ID_NOT_FOUND if the group does not exist or is a classic group.
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.

use std::future::Future;
use std::rc::Rc;

use futures_util::future::join_all;

use crate::server::kafka::auth::access::{Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::duplicates::dedup;
use crate::wire::Text;
use crate::wire::messages::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedGroup,
};

pub const NEEDS: Permission = Permission::group(Operation::Describe);

pub fn handle(
    context: Rc<RequestContext>,
    request: ConsumerGroupDescribeRequest,
) -> impl Future<Output = ConsumerGroupDescribeResponse> {
    let described: Vec<_> = dedup(request.group_ids, Text::clone).map(|group| describe(&context, group)).collect();
    async move {
        let mut groups = join_all(described).await;
        if request.include_authorized_operations {
            let view = context.view();
            let found = groups.iter_mut().filter(|group| !group.error_code.is_error());
            found.for_each(|group| {
                group.authorized_operations = view.authorized_operations(Resource::Group(&group.group_id))
            });
        }
        ConsumerGroupDescribeResponse { groups, ..Default::default() }
    }
}

fn describe(context: &Rc<RequestContext>, group_id: Text) -> impl Future<Output = DescribedGroup> + use<> {
    let group = group_id.clone();
    let described = context.call_group(&group_id, move |groups, env| groups.describe_consumer_group(env, &group));
    let on_error = |error_code| DescribedGroup { error_code, group_id, ..Default::default() };
    let context = Rc::clone(context);
    let authorize = move |group: DescribedGroup| {
        let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
        let topics = assignments.flat_map(|it| &it.topic_partitions).map(|it| Resource::Topic(&it.topic_name));
        context.authorize_topics(Operation::Describe, topics).map(|()| group)
    };
    async move { described.await.and_then(authorize).unwrap_or_else(on_error) }
}
