//! OffsetFetch (9), versions 1-10. Returns the committed offsets of one group (v1-7) or several (v8+). Topics are
//! identified by name up to v9 and by id in v10+. A null topic list (v2+) means all committed offsets.
//!
//! Errors: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS and COORDINATOR_NOT_AVAILABLE per group (in v1, per
//! partition), and the group and partition errors in `coordinator/group/offsets/fetch.rs`.

use std::future::Future;
use std::rc::Rc;

use futures_util::future::join_all;

use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;
use crate::wire::ErrorCode;
use crate::wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};

pub(crate) const NEEDS: Permission = Permission::group(Operation::Describe);

const NO_OFFSET: i64 = -1;

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: OffsetFetchRequest,
) -> impl Future<Output = OffsetFetchResponse> {
    let (version, require_stable) = (context.version(), request.require_stable);
    let groups = if version >= 8 { request.groups } else { vec![from_legacy(request.group_id, request.topics)] };
    let fetched: Vec<_> = dedup(groups, |group| group.group_id.clone())
        .map(|group| fetch(&context, version, require_stable, group))
        .collect();
    async move {
        let mut groups = join_all(fetched).await;
        match version {
            8.. => OffsetFetchResponse { groups, ..Default::default() },
            _ => to_legacy(version, groups.remove(0)),
        }
    }
}

fn fetch(
    context: &Rc<RequestContext>,
    version: i16,
    require_stable: bool,
    request: OffsetFetchRequestGroup,
) -> impl Future<Output = OffsetFetchResponseGroup> + use<> {
    let (group_id, topics) = (request.group_id.clone(), request.topics.clone());
    let fetched =
        context.call_group(&group_id, move |groups, env| groups.fetch_offsets(env, version, require_stable, &request));
    let context = Rc::clone(context);
    async move {
        let result = fetched.await.and_then(|group| filter_topics(&context, group, topics.is_some()));
        result.unwrap_or_else(|error_code| OffsetFetchResponseGroup {
            group_id,
            error_code,
            topics: topics.into_iter().flatten().map(empty_topic).collect(),
            ..Default::default()
        })
    }
}

/// Filters out the topics that the client may not describe. Fails instead if the request names such a topic.
fn filter_topics(
    context: &RequestContext,
    mut group: OffsetFetchResponseGroup,
    is_explicit: bool,
) -> Result<OffsetFetchResponseGroup, ErrorCode> {
    let (count, permission) = (group.topics.len(), Permission::topic(Operation::Describe));
    group.topics.retain(|it| context.authorize_one_with(permission, Resource::topic(&it.name, it.topic_id)).is_ok());
    if is_explicit && group.topics.len() < count { Err(ErrorCode::TopicAuthorizationFailed) } else { Ok(group) }
}

/// Builds a topic entry that repeats the group's error for each partition, because v1 has no group-level error.
fn empty_topic(topic: OffsetFetchRequestTopics) -> OffsetFetchResponseTopics {
    let partition = |partition_index| OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: NO_OFFSET,
        ..Default::default()
    };
    let partitions = topic.partition_indexes.into_iter().map(partition).collect();
    OffsetFetchResponseTopics { name: topic.name, topic_id: topic.topic_id, partitions, ..Default::default() }
}

fn from_legacy(group_id: crate::wire::Text, topics: Option<Vec<OffsetFetchRequestTopic>>) -> OffsetFetchRequestGroup {
    let topic = |topic: OffsetFetchRequestTopic| OffsetFetchRequestTopics {
        name: topic.name,
        partition_indexes: topic.partition_indexes,
        ..Default::default()
    };
    let topics = topics.map(|topics| topics.into_iter().map(topic).collect());
    OffsetFetchRequestGroup { group_id, topics, ..Default::default() }
}

fn to_legacy(version: i16, group: OffsetFetchResponseGroup) -> OffsetFetchResponse {
    let error_code = group.error_code;
    let partition = |it: OffsetFetchResponsePartitions| OffsetFetchResponsePartition {
        partition_index: it.partition_index,
        committed_offset: it.committed_offset,
        committed_leader_epoch: it.committed_leader_epoch,
        metadata: it.metadata,
        error_code: if version < 2 && error_code.is_error() { error_code } else { it.error_code },
        ..Default::default()
    };
    let topic = |topic: OffsetFetchResponseTopics| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(partition).collect(),
        ..Default::default()
    };
    OffsetFetchResponse { topics: group.topics.into_iter().map(topic).collect(), error_code, ..Default::default() }
}
