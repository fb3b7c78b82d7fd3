//! OffsetCommit (8), versions 2-10. A group notes how far it has come. Topics by name up to 9, by id from 10 on.
//!
//! Answers per partition: what the coordinator says (`coordinator/group/offsets/commit.rs`); to all of them
//! NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.

use std::future::{Future, ready};
use std::rc::Rc;

use futures_util::TryFutureExt;

use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};

pub const NEEDS: Needs = Needs::group(Operation::Read);

pub fn answer(context: Rc<RequestContext>, request: OffsetCommitRequest) -> impl Future<Output = OffsetCommitResponse> {
    let (group, version) = (request.group_id.clone(), context.version());
    let refused = refused(&request.topics);
    let topics = request.topics.iter().map(|topic| Resource::topic(&topic.name, topic.topic_id));
    let committed = context
        .authorize_topics(Operation::Read, topics)
        .map(|()| context.ask_group(&group, move |groups, env| groups.commit_offsets(env, version, &request)));
    ready(committed).try_flatten().unwrap_or_else(refused)
}

/// The answer to a request that no coordinator has judged. It is rarely needed, so only what it takes is kept.
fn refused(topics: &[OffsetCommitRequestTopic]) -> impl FnOnce(ErrorCode) -> OffsetCommitResponse + use<> {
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
