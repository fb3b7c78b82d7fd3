//! DescribeShareGroupOffsets (90), versions 0-1. Returns a share group's start offset and lag for each partition.
//!
//! The start offset is that of the oldest record that is neither acknowledged nor archived, and the lag is the number
//! of such records. Both are -1 for a partition that the group has not consumed from, or that has never had a record.
//!
//! Errors: COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS, GROUP_AUTHORIZATION_FAILED and UNSUPPORTED_VERSION
//! for a group, and TOPIC_AUTHORIZATION_FAILED for a partition.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::base::steps::run_each;
use crate::broker::Broker;
use crate::coordinator::share::{PartitionKey, StoredState};
use crate::kafka_wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup as RequestGroup,
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as ResponseGroup,
    DescribeShareGroupOffsetsResponsePartition as ResponsePartition,
    DescribeShareGroupOffsetsResponseTopic as ResponseTopic,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::partition::PartitionError;
use crate::server::kafka::auth::{MetadataView, Operation, Permission, TopicRef};
use crate::server::kafka::coordinator::SKIPPED;
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;

/// The number of groups that are described at once. It is small because each one can call every broker.
const MAX_GROUPS_IN_FLIGHT: usize = 4;

/// The number of leaders that are queried at once for the end offsets of one group.
const MAX_LEADERS_IN_FLIGHT: usize = 64;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Describe);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let groups = dedup(request.groups, |group| group.group_id.clone());
    let start = |group: RequestGroup| describe_group(&context, group);
    let skip =
        |group: RequestGroup| ResponseGroup { group_id: group.group_id, error_code: SKIPPED, ..Default::default() };
    let groups = run_each(groups, MAX_GROUPS_IN_FLIGHT, start, skip).await;
    DescribeShareGroupOffsetsResponse { groups, ..Default::default() }
}

async fn describe_group(context: &RequestContext, group: RequestGroup) -> ResponseGroup {
    let group_id = group.group_id.clone();
    match describe(context, group).await {
        Ok(topics) => ResponseGroup { group_id, topics, ..Default::default() },
        Err(error_code) => ResponseGroup { group_id, error_code, ..Default::default() },
    }
}

async fn describe(context: &RequestContext, group: RequestGroup) -> Result<Vec<ResponseTopic>, ErrorCode> {
    let broker = context.broker(&context.authorize_share_group(&group.group_id)?);
    let summary = broker.share_groups().summarize_state(&group.group_id, context.client.owner()).await;
    let (states, _) = summary.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let view = context.view_with(Permission::topic(Operation::Describe));
    let states: BTreeMap<_, _> =
        states.into_iter().filter(|(key, _)| view.topic_by_id(TopicId(key.0)).is_some()).collect();
    let ends = fetch_ends(broker, &view, states.keys()).await;
    let selected: Vec<(Text, Vec<i32>)> = match group.topics {
        Some(topics) => topics.into_iter().map(|topic| (topic.topic_name, topic.partitions)).collect(),
        None => by_topic(&view, states.keys()),
    };
    let topics = selected.into_iter().map(|(topic_name, indexes)| {
        let topic = view.topic(TopicRef::Name(&topic_name));
        let topic_id = topic.as_ref().map(|topic| topic.id.0).unwrap_or_default();
        let partitions = indexes.into_iter().map(|partition_index| {
            let mut entry = ResponsePartition { partition_index, start_offset: -1, ..Default::default() };
            let end = ends.get(&(topic_name.clone(), partition_index)).copied();
            if matches!(topic, Err(PartitionError::TopicUnauthorized)) {
                entry.error_code = ErrorCode::TopicAuthorizationFailed;
            } else if let Some(state) = states.get(&(topic_id, partition_index)).filter(|_| end != Some(0)) {
                let StoredState { start_offset, leader_epoch, delivery_complete_count: complete, .. } = *state;
                (entry.start_offset, entry.leader_epoch) = (start_offset, leader_epoch);
                entry.lag = end.map_or(-1, |end| (end - start_offset).saturating_sub(complete.into()).max(0));
            }
            entry
        });
        ResponseTopic { partitions: partitions.collect(), topic_name, topic_id, ..Default::default() }
    });
    Ok(topics.collect())
}

/// Groups partitions by the name of their topic.
fn by_topic<'a>(view: &MetadataView, keys: impl IntoIterator<Item = &'a PartitionKey>) -> Vec<(Text, Vec<i32>)> {
    let mut topics = BTreeMap::<&str, Vec<i32>>::new();
    for (topic, index) in keys.into_iter().filter_map(|(id, index)| Some((view.topic_by_id(TopicId(*id))?, *index))) {
        topics.entry(&topic.name).or_default().push(index);
    }
    topics.into_iter().map(|(name, indexes)| (name.into(), indexes)).collect()
}

/// Returns the high watermarks of those partitions whose leaders respond in time.
async fn fetch_ends(
    broker: &Broker,
    view: &MetadataView,
    keys: impl Iterator<Item = &PartitionKey>,
) -> BTreeMap<(Text, i32), i64> {
    let mut by_leader = BTreeMap::<NodeId, Vec<&PartitionKey>>::new();
    for key in keys {
        let partition = view.topic_by_id(TopicId(key.0)).and_then(|topic| topic.partition(PartitionIndex(key.1)));
        if let Some(leader) = partition.and_then(|partition| partition.state.leader) {
            by_leader.entry(leader).or_default().push(key);
        }
    }
    let responses = run_each(
        by_leader.into_iter(),
        MAX_LEADERS_IN_FLIGHT,
        |(leader, keys)| broker.peers().fetch_end_offsets(leader, by_topic(view, keys)),
        |_| None,
    );
    let mut ends = BTreeMap::new();
    for topic in responses.await.into_iter().flatten().flat_map(|response| response.topics) {
        let known = topic.partitions.iter().filter(|partition| !partition.error_code.is_error());
        ends.extend(known.map(|partition| ((topic.name.clone(), partition.partition_index), partition.offset)));
    }
    ends
}
