//! OffsetFetch (9), versions 1-10. How far groups have come, as they last committed it: one group up to 7, many from 8
//! on; topics by name up to 9, by id from 10 on; null topics (2+) ask for all that were committed.
//!
//! Answers per group and partition: what the coordinator says (`coordinator/group/offsets/fetch.rs`); per group
//! NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, in version 1 to each partition.

use std::future::Future;
use std::rc::Rc;

use futures_util::future::join_all;

use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::repeated::once;
use crate::server::kafka::request_context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};

pub const NEEDS: Needs = Needs::group(Operation::Describe);

/// What stands for «no offset».
const NONE: i64 = -1;

pub fn answer(context: Rc<RequestContext>, request: OffsetFetchRequest) -> impl Future<Output = OffsetFetchResponse> {
    let (version, require_stable) = (context.version(), request.require_stable);
    let groups = if version >= 8 { request.groups } else { vec![in_new_form(request.group_id, request.topics)] };
    let fetched: Vec<_> = once(groups, |group| group.group_id.clone())
        .map(|group| fetch(&context, version, require_stable, group))
        .collect();
    async move {
        let mut groups = join_all(fetched).await;
        match version {
            8.. => OffsetFetchResponse { groups, ..Default::default() },
            _ => in_old_form(version, groups.remove(0)),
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
        context.ask_group(&group_id, move |groups, env| groups.fetch_offsets(env, version, require_stable, &request));
    let context = Rc::clone(context);
    async move {
        let shown = fetched.await.and_then(|group| shown(&context, group, topics.is_some()));
        shown.unwrap_or_else(|error_code| OffsetFetchResponseGroup {
            group_id,
            error_code,
            topics: topics.into_iter().flatten().map(unknown).collect(),
            ..Default::default()
        })
    }
}

/// Topics that the client may not see are left out, or refused if it has named them.
fn shown(
    context: &RequestContext,
    mut group: OffsetFetchResponseGroup,
    are_named: bool,
) -> Result<OffsetFetchResponseGroup, ErrorCode> {
    let (all, needs) = (group.topics.len(), Needs::topic(Operation::Describe));
    group.topics.retain(|it| context.authorize_one_by(needs, Resource::topic(&it.name, it.topic_id)).is_ok());
    if are_named && group.topics.len() < all { Err(ErrorCode::TopicAuthorizationFailed) } else { Ok(group) }
}

/// A topic of a group that could not be asked: version 1 has no other place for the error than its partitions.
fn unknown(topic: OffsetFetchRequestTopics) -> OffsetFetchResponseTopics {
    let partition = |partition_index| OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: NONE,
        ..Default::default()
    };
    OffsetFetchResponseTopics {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic.partition_indexes.into_iter().map(partition).collect(),
        ..Default::default()
    }
}

fn in_new_form(group_id: crate::wire::Text, topics: Option<Vec<OffsetFetchRequestTopic>>) -> OffsetFetchRequestGroup {
    let topic = |topic: OffsetFetchRequestTopic| OffsetFetchRequestTopics {
        name: topic.name,
        partition_indexes: topic.partition_indexes,
        ..Default::default()
    };
    let topics = topics.map(|topics| topics.into_iter().map(topic).collect());
    OffsetFetchRequestGroup { group_id, topics, ..Default::default() }
}

fn in_old_form(version: i16, group: OffsetFetchResponseGroup) -> OffsetFetchResponse {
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
