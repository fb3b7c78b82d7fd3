//! OffsetDelete (47), version 0. Deletes a group's committed offsets for partitions that it no longer consumes.
//!
//! Errors: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, and the request-level and
//! per-partition errors in `coordinator/group/offsets/delete.rs`, such as GROUP_SUBSCRIBED_TO_TOPIC.
//! GROUP_AUTHORIZATION_FAILED fails the request, and TOPIC_AUTHORIZATION_FAILED only that topic's partitions.

use std::future::Future;
use std::rc::Rc;

use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestTopic, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};
use crate::server::kafka::auth::{Operation, Permission, TopicRef};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Delete);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    mut request: OffsetDeleteRequest,
) -> impl Future<Output = OffsetDeleteResponse> {
    let group = request.group_id.clone();
    let submitted = context.authorize_group(&group).map(|()| {
        let denied = context.remove_denied_topics(Operation::Read, &mut request.topics, |it| TopicRef::Name(&it.name));
        (denied, context.call_group(&group, move |groups, env| groups.delete_offsets(env, &request)))
    });
    let deleted = async {
        let (denied, pending) = submitted?;
        let mut response = pending.await?;
        if !response.error_code.is_error() {
            response.topics.splice(..0, denied.into_iter().map(|(topic, code)| topic_error(topic, code)));
        }
        Ok(response)
    };
    async { deleted.await.unwrap_or_else(|error_code| OffsetDeleteResponse { error_code, ..Default::default() }) }
}

fn topic_error(topic: OffsetDeleteRequestTopic, error_code: ErrorCode) -> OffsetDeleteResponseTopic {
    let partitions = topic
        .partitions
        .into_iter()
        .map(|it| OffsetDeleteResponsePartition { partition_index: it.partition_index, error_code });
    OffsetDeleteResponseTopic { name: topic.name, partitions: partitions.collect() }
}
