//! OffsetFetch (9), versions 1-10. Returns the committed offsets of one group (v1-7) or several (v8+). Topics are
//! identified by name up to v9 and by id in v10+. A null topic list (v2+) means all committed offsets.
//!
//! A coordinator can be replaced without knowing it, and an exactly-once application that started from its outdated
//! offsets would process records twice. A request with `require_stable` therefore needs proof that this broker was
//! still the coordinator after the request had arrived. The controller gives it, or else a committed record does.
//!
//! Errors: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS and COORDINATOR_NOT_AVAILABLE per group (in v1, per
//! partition), and the group and partition errors in `coordinator/group/offsets/fetch.rs`.
//! GROUP_AUTHORIZATION_FAILED per group; TOPIC_AUTHORIZATION_FAILED per partition of a topic that the request names.

use std::future::Future;
use std::rc::Rc;

use tokio::task::yield_now;

use crate::base::ids::TopicId;
use crate::base::mutants::Mutant;
use crate::base::steps::run_each;
use crate::base::time::Millis;
use crate::kafka_wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::server::kafka::auth::{Operation, Permission, Resource, TopicRef};
use crate::server::kafka::coordinator::{MAX_COORDINATOR_CALLS, SKIPPED};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Describe);

const NO_OFFSET: i64 = -1;
/// The first version that identifies topics by id.
const MIN_TOPIC_ID_VERSION: i16 = 10;

pub(crate) async fn handle(context: Rc<RequestContext>, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let version = context.version();
    let require_stable = request.require_stable;
    let groups = if version >= 8 { request.groups } else { vec![from_legacy(request.group_id, request.topics)] };
    let groups = dedup(groups, |group| group.group_id.clone());

    // With current metadata, a broker that has been replaced returns NOT_COORDINATOR.
    let arrived_at = context.now();
    let needs_proof = require_stable
        && !Mutant::OutdatedOffsetsReturned.is_enabled()
        && !Box::pin(context.sync_metadata_together()).await;
    let proof_after = needs_proof.then_some(arrived_at);
    let start = |group: OffsetFetchRequestGroup| fetch(&context, require_stable, proof_after, group);
    let skip = |group: OffsetFetchRequestGroup| OffsetFetchResponseGroup {
        group_id: group.group_id,
        error_code: SKIPPED,
        ..Default::default()
    };
    let mut groups = run_each(groups, MAX_COORDINATOR_CALLS, start, skip).await;
    match version {
        8.. => OffsetFetchResponse { groups, ..Default::default() },
        _ => to_legacy(version, groups.remove(0)),
    }
}

/// Fetches the offsets of one group. With `proof_after`, the coordinator must commit a record that is newer than that.
fn fetch(
    context: &Rc<RequestContext>,
    require_stable: bool,
    proof_after: Option<Millis>,
    mut request: OffsetFetchRequestGroup,
) -> impl Future<Output = OffsetFetchResponseGroup> + use<> {
    let version = context.version();
    let group_id = request.group_id.clone();
    let topics = request.topics.clone();
    let submitted = context.authorize_group(&group_id).map(|()| {
        let denied = request.topics.as_mut().map(|topics| {
            context.remove_denied_topics(Operation::Describe, topics, |topic| {
                if version >= MIN_TOPIC_ID_VERSION { TopicRef::Id(topic.topic_id) } else { TopicRef::Name(&topic.name) }
            })
        });
        let fetched = context.query_group(&group_id, move |groups, env| match proof_after {
            Some(arrived_at) => groups.fetch_offsets_with_proof(env, version, arrived_at, &request),
            None => groups.fetch_offsets(env, version, require_stable, &request, None),
        });
        (denied, fetched)
    });
    let context = Rc::clone(context);
    let fetched = async move {
        let (denied, pending) = submitted?;
        let (mut group, next_topic) = pending.await?;
        if next_topic.is_some() {
            // The box keeps the futures of all other groups small.
            Box::pin(fetch_remaining(&context, require_stable, &mut group, next_topic)).await?;
        }
        match denied {
            None => hide_denied_topics(&context, &mut group.topics),
            Some(_) if group.error_code.is_error() => {}
            Some(denied) => group.topics.extend(denied.into_iter().map(|(topic, code)| empty_topic(topic, code))),
        }
        Ok(group)
    };
    async move {
        fetched.await.unwrap_or_else(|error_code| {
            // Only v1 lacks a group-level error, and needs the partitions to report that the group is not authorized.
            let topics = topics.filter(|_| version < 2 || error_code != ErrorCode::GroupAuthorizationFailed);
            let topics = topics.into_iter().flatten().map(|topic| empty_topic(topic, ErrorCode::None)).collect();
            OffsetFetchResponseGroup { group_id, error_code, topics, ..Default::default() }
        })
    }
}

/// Adds the offsets from `next_topic` on to `group`, if they were too many for one call into the coordinator.
async fn fetch_remaining(
    context: &RequestContext,
    require_stable: bool,
    group: &mut OffsetFetchResponseGroup,
    mut next_topic: Option<Text>,
) -> Result<(), ErrorCode> {
    let version = context.version();
    while let Some(first_topic) = next_topic {
        yield_now().await;

        // The first call has checked the member, so this request names none and cannot fail that check.
        let request = OffsetFetchRequestGroup {
            group_id: group.group_id.clone(),
            topics: None,
            member_id: None,
            ..Default::default()
        };
        let fetched = context.query_group(&group.group_id, move |groups, env| {
            groups.fetch_offsets(env, version, require_stable, &request, Some(&first_topic))
        });
        let (part, next) = fetched.await?;
        group.topics.extend(part.topics);
        next_topic = next;
    }
    Ok(())
}

/// Removes the topics that the client may not describe from the list of all committed offsets.
fn hide_denied_topics(context: &RequestContext, topics: &mut Vec<OffsetFetchResponseTopics>) {
    if context.access().is_enabled() {
        let view = context.view_with(Permission::topic(Operation::Describe));
        topics.retain(|topic| match context.version() {
            MIN_TOPIC_ID_VERSION.. => view.topic_by_id(TopicId(topic.topic_id)).is_some(),
            _ => context.access().allows(Operation::Describe, Resource::Topic(&topic.name)),
        });
    }
}

/// Builds a topic entry without offsets, in which every requested partition has the given error code.
fn empty_topic(topic: OffsetFetchRequestTopics, error_code: ErrorCode) -> OffsetFetchResponseTopics {
    let partition = |partition_index| OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: NO_OFFSET,
        error_code,
        ..Default::default()
    };
    let partitions = topic.partition_indexes.into_iter().map(partition).collect();
    OffsetFetchResponseTopics { name: topic.name, topic_id: topic.topic_id, partitions, ..Default::default() }
}

fn from_legacy(group_id: Text, topics: Option<Vec<OffsetFetchRequestTopic>>) -> OffsetFetchRequestGroup {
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
