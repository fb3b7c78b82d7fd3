//! OffsetCommit (8), versions 2-10. Commits a group's offsets. Topics are identified by name, or by id in v10+.
//!
//! Errors (per partition): see `coordinator/group/offsets/commit.rs`. NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS and
//! COORDINATOR_NOT_AVAILABLE apply to all partitions.

use std::future::{Future, ready};
use std::rc::Rc;

use futures_util::TryFutureExt;

use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: OffsetCommitRequest,
) -> impl Future<Output = OffsetCommitResponse> {
    let (group, version) = (request.group_id.clone(), context.version());
    let on_error = error_builder(&request.topics);
    let topics = request.topics.iter().map(|topic| Resource::topic(&topic.name, topic.topic_id));
    let committed = context
        .authorize_topics(Operation::Read, topics)
        .map(|()| context.call_group(&group, move |groups, env| groups.commit_offsets(env, version, &request)));
    ready(committed).try_flatten().unwrap_or_else(on_error)
}

/// Returns a closure that builds a response in which every requested partition has the given error code.
fn error_builder(topics: &[OffsetCommitRequestTopic]) -> impl FnOnce(ErrorCode) -> OffsetCommitResponse + use<> {
    let partitions = |topic: &OffsetCommitRequestTopic| topic.partitions.iter().map(|it| it.partition_index).collect();
    let topics: Vec<(_, _, Vec<i32>)> =
        topics.iter().map(|topic| (topic.name.clone(), topic.topic_id, partitions(topic))).collect();
    move |error_code| {
        let partition =
            |partition_index| OffsetCommitResponsePartition { partition_index, error_code, ..Default::default() };
        let topics = topics.into_iter().map(|(name, topic_id, partitions)| OffsetCommitResponseTopic {
            name,
            topic_id,
            partitions: partitions.into_iter().map(partition).collect(),
            ..Default::default()
        });
        OffsetCommitResponse { topics: topics.collect(), ..Default::default() }
    }
}
