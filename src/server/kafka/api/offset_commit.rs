//! OffsetCommit (8), versions 2-10. Commits a group's offsets. Topics are identified by name, or by id in v10+.
//!
//! Errors (per partition): see `coordinator/group/offsets/commit.rs`. NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS and
//! COORDINATOR_NOT_AVAILABLE apply to all partitions, and so does GROUP_AUTHORIZATION_FAILED. After
//! TOPIC_AUTHORIZATION_FAILED, the offsets of the other topics are still committed. A single partition gets
//! POLICY_VIOLATION while a mirror holds the group in its topic (`coordinator/group/offsets/origin.rs`).

use std::future::{Future, ready};
use std::rc::Rc;

use futures_util::{FutureExt, TryFutureExt};

use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};
use crate::server::kafka::auth::{Operation, Permission, TopicRef};
use crate::server::kafka::request::context::RequestContext;

/// The first version that identifies topics by id.
const MIN_TOPIC_ID_VERSION: i16 = 10;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    mut request: OffsetCommitRequest,
) -> impl Future<Output = OffsetCommitResponse> {
    let group = request.group_id.clone();
    let version = context.version();
    let authorized = context.authorize_group(&group);
    let denied = match authorized {
        Ok(()) => context.remove_denied_topics(Operation::Read, &mut request.topics, |topic| {
            if version >= MIN_TOPIC_ID_VERSION { TopicRef::Id(topic.topic_id) } else { TopicRef::Name(&topic.name) }
        }),
        Err(_) => Vec::new(),
    };
    let on_error = error_builder(&request.topics);
    let committed = authorized.map(|()| {
        context.call_group_confirming(&group, is_rejection, move |groups, env| {
            groups.commit_offsets(env, version, &request)
        })
    });
    ready(committed).try_flatten().unwrap_or_else(on_error).map(|mut response: OffsetCommitResponse| {
        response.topics.splice(..0, denied.into_iter().flat_map(|(topic, code)| error_builder(&[topic])(code).topics));
        response
    })
}

fn is_rejection(response: &OffsetCommitResponse) -> bool {
    response.topics.iter().flat_map(|topic| &topic.partitions).any(|it| it.error_code == ErrorCode::PolicyViolation)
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
