//! Computes the state and lag of consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join;
use tonic::Status;

use super::lookup::{host, require_group};
use crate::admin::coordinator_lists::{self, CoordinatorList};
use crate::admin::session::RelaySession;
use crate::base::ids::Offset;
use crate::broker::CONSUMER_OFFSETS;
use crate::client::{
    ClientError, Coordinator, GroupView, KafkaCluster, MemberView, OffsetSpec, TaskSet, TopicPartition,
};
use crate::grpc::admin::{
    DescribeGroupRequest, GroupDetails, GroupSummary, ListGroupsRequest, MemberSummary, PartitionLag, StreamsMember,
    StreamsTasks,
};
use crate::kafka_wire::Text;
use crate::metadata::acls::{Operation, ResourceType};

/// How long a request spends on each lookup for a group's lag. What it has not found by then is shown as unknown, so
/// that a dead leader does not fail the whole request.
const LAG_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The offsets of all partitions of the topics that some groups consume.
pub(super) struct LogRanges {
    /// The offsets in each partition, or `None` where they are unknown.
    partitions: BTreeMap<TopicPartition, Option<Range<Offset>>>,
    /// The number of offsets in each topic, or `None` if a part of it is unknown. With these sums, the cost of a list
    /// does not grow with the number of groups times the number of partitions.
    topics: BTreeMap<Text, Option<i64>>,
}

impl LogRanges {
    pub fn new(partitions: BTreeMap<TopicPartition, Option<Range<Offset>>>) -> Self {
        let mut topics = BTreeMap::<Text, Option<i64>>::new();
        for (partition, range) in &partitions {
            let sum = topics.entry(partition.topic.clone()).or_insert(Some(0));
            *sum = add(*sum, range.as_ref().map(count_records));
        }
        Self { partitions, topics }
    }

    fn get(&self, partition: &TopicPartition) -> Option<&Range<Offset>> {
        self.partitions.get(partition)?.as_ref()
    }
}

/// The lag in seconds of the partitions for which it is known.
pub(super) type LagSeconds = BTreeMap<TopicPartition, i64>;

pub(super) async fn list(session: RelaySession, _: ListGroupsRequest) -> Result<CoordinatorList<GroupSummary>, Status> {
    // `Describe` on the cluster lets a caller list groups that it may not describe.
    let may_describe = |id: &Text| session.caller.may(&session.image, Operation::Describe, ResourceType::Group, id);
    let describe = async |coordinator: &Coordinator| coordinator.groups_where(&may_describe).await;
    let CoordinatorList { items: groups, is_complete } =
        coordinator_lists::collect(&session, CONSUMER_OFFSETS.name, describe).await?;
    let logs = fetch_ranges(&session.cluster, &groups).await?;
    let mut summaries: Vec<GroupSummary> = groups.iter().map(|group| to_summary(group, &logs)).collect();
    summaries.sort_by(|a, b| a.group.cmp(&b.group));
    Ok(CoordinatorList { items: summaries, is_complete })
}

pub(super) async fn describe(session: RelaySession, request: DescribeGroupRequest) -> Result<GroupDetails, Status> {
    session.require(Operation::Describe, ResourceType::Group, &request.group)?;
    let mut group = require_group(&session, &request.group).await?;
    group.coordinator = session.listener_address(&group.coordinator);
    let logs = fetch_ranges(&session.cluster, std::slice::from_ref(&group)).await?;
    Ok(to_details(&group, &logs, &fetch_lag_seconds(&session, &group, &logs).await))
}

/// Returns the age of the first unconsumed record in each partition that the caller may read.
async fn fetch_lag_seconds(session: &RelaySession, group: &GroupView, logs: &LogRanges) -> LagSeconds {
    let mut seconds = LagSeconds::new();
    let mut behind = Vec::new();
    for (partition, range) in &logs.partitions {
        let (Some(range), Some(lag)) = (range, lag(group, partition, logs)) else { continue };
        if !session.caller.may(&session.image, Operation::Read, ResourceType::Topic, &partition.topic) {
            continue;
        }
        if lag == 0 {
            seconds.insert(partition.clone(), 0);
        } else {
            // Retention may have deleted the record at the committed offset.
            let next = group.committed.get(partition).map_or(range.start, |offset| range.start.max(*offset));
            behind.push((partition.clone(), next));
        }
    }
    let timestamps = session.cluster.next_timestamps(behind, LAG_LOOKUP_TIMEOUT).await;
    let now = session.now();
    for (partition, timestamp) in timestamps {
        seconds.insert(partition, timestamp.map_or(0, |timestamp| now.0.saturating_sub(timestamp.0).max(0) / 1_000));
    }
    seconds
}

/// Returns the topics in which a group has assignments or committed offsets, and the source topics of its topology.
fn topics_of(group: &GroupView) -> BTreeSet<&Text> {
    let assigned = group.members.iter().flat_map(|member| &member.assigned);
    let sources = group.topology.iter().flat_map(|topology| &topology.sources);
    group.committed.keys().chain(assigned).map(|partition| &partition.topic).chain(sources).collect()
}

/// Fetches the offsets of every existing topic of the groups.
async fn fetch_ranges(cluster: &KafkaCluster, groups: &[GroupView]) -> Result<LogRanges, ClientError> {
    let topics: BTreeSet<Text> = groups.iter().flat_map(topics_of).cloned().collect();
    let partitions = list_partitions(cluster, topics.into_iter().collect()).await?;
    let starts = Box::pin(cluster.try_offsets(&partitions, OffsetSpec::Earliest, LAG_LOOKUP_TIMEOUT));
    let ends = Box::pin(cluster.try_offsets(&partitions, OffsetSpec::Latest, LAG_LOOKUP_TIMEOUT));
    let (mut starts, ends) = join(starts, ends).await;
    let ranges = ends.into_iter().map(|(partition, end)| {
        let start = starts.remove(&partition).and_then(Result::ok);
        (partition, start.zip(end.ok()).map(|(start, end)| start..end))
    });
    Ok(LogRanges::new(ranges.collect()))
}

/// Returns all partitions of `topics`, ignoring topics that do not exist.
async fn list_partitions(cluster: &KafkaCluster, topics: Vec<Text>) -> Result<Vec<TopicPartition>, ClientError> {
    cluster.refresh(&topics).await?;
    let mut partitions = Vec::new();
    for topic in topics {
        let indexes = cluster.topic(&topic).into_iter().flat_map(|view| view.partitions.into_keys());
        partitions.extend(indexes.map(|index| TopicPartition::new(&topic, index)));
    }
    Ok(partitions)
}

/// A sum with an unknown part is unknown, because a partial sum would make a stuck group look healthy.
fn add(sum: Option<i64>, part: Option<i64>) -> Option<i64> {
    Some(sum?.saturating_add(part?))
}

/// The two offsets are fetched separately, so the start can be beyond the end.
fn count_records(range: &Range<Offset>) -> i64 {
    (range.end.0 - range.start.0).max(0)
}

fn to_summary(group: &GroupView, logs: &LogRanges) -> GroupSummary {
    // Begin as if a consumer group had read nothing, so that its partitions without a commit count too. A share group
    // has no lag in a partition until it has started there, because by default it starts at the end.
    let mut topic_lags = BTreeMap::<String, Option<i64>>::new();
    if !group.is_share_group() {
        let existing = topics_of(group).into_iter().filter_map(|topic| logs.topics.get_key_value(topic));
        topic_lags.extend(existing.map(|(topic, records)| (topic.to_string(), *records)));
    }
    for partition in group.committed.keys() {
        // A partition that no longer exists has no entry.
        let Some(range) = logs.partitions.get(partition) else { continue };
        let counted = if group.is_share_group() { 0 } else { range.as_ref().map_or(0, count_records) };
        let sum = topic_lags.entry(partition.topic.to_string()).or_insert(Some(0));
        *sum = add(*sum, lag(group, partition, logs).map(|lag| lag - counted));
    }
    GroupSummary {
        group: group.id.to_string(),
        r#type: group.group_type.to_owned(),
        state: group.state.to_string(),
        members: group.members.len() as u32,
        lag: topic_lags.values().copied().reduce(add).flatten(),
        topic_lags: topic_lags.into_iter().map(|(topic, lag)| (topic, lag.unwrap_or(-1))).collect(),
    }
}

/// Returns the number of records that the group has yet to consume in a partition, if that is known.
fn lag(group: &GroupView, partition: &TopicPartition, logs: &LogRanges) -> Option<i64> {
    if group.is_share_group() {
        return group.unfinished.get(partition).copied();
    }
    // The end offset is fetched separately and may be out of date.
    let range = logs.get(partition)?;
    let next = group.committed.get(partition).unwrap_or(&range.start);
    Some((range.end.0 - next.0).max(0))
}

pub(super) fn to_details(group: &GroupView, logs: &LogRanges, seconds: &LagSeconds) -> GroupDetails {
    let mut owners = BTreeMap::<_, Vec<_>>::new();
    for member in &group.members {
        member.assigned.iter().for_each(|partition| owners.entry(partition).or_default().push(member));
    }
    let partitions: BTreeSet<&TopicPartition> = logs.partitions.keys().chain(group.committed.keys()).collect();
    let partition = |key: &TopicPartition| {
        let committed = group.committed.get(key).copied();
        let end = logs.get(key).map(|range| range.end);
        let mut members = owners.get(key).into_iter().flatten().copied().map(to_member);
        PartitionLag {
            topic: key.topic.to_string(),
            partition: key.index.0,
            committed: committed.map(|offset| offset.0),
            end_offset: end.map(|offset| offset.0),
            lag: lag(group, key, logs),
            lag_seconds: seconds.get(key).copied(),
            member: members.next(),
            other_members: members.filter(|_| group.is_share_group()).collect(),
        }
    };
    GroupDetails {
        summary: Some(to_summary(group, logs)),
        assignor: group.assignor.to_string(),
        coordinator: group.coordinator.clone(),
        partitions: partitions.into_iter().map(partition).collect(),
        idle_members: group.members.iter().filter(|member| member.assigned.is_empty()).map(to_member).collect(),
        streams_members: group.members.iter().filter_map(to_streams_member).collect(),
    }
}

fn to_streams_member(member: &MemberView) -> Option<StreamsMember> {
    let streams = member.streams.as_ref()?;
    Some(StreamsMember {
        member: Some(to_member(member)),
        process_id: streams.process_id.to_string(),
        endpoint: streams.endpoint.clone().unwrap_or_default(),
        tasks: Some(to_tasks(&streams.current)),
        target: (streams.target != streams.current).then(|| to_tasks(&streams.target)),
    })
}

fn to_tasks(tasks: &TaskSet) -> StreamsTasks {
    StreamsTasks {
        active: tasks.active.iter().map(ToString::to_string).collect(),
        standby: tasks.standby.iter().map(ToString::to_string).collect(),
    }
}

fn to_member(member: &MemberView) -> MemberSummary {
    MemberSummary {
        member_id: member.id.to_string(),
        instance_id: member.instance_id.as_ref().map(Text::to_string),
        client_id: member.client_id.to_string(),
        host: host(member).to_owned(),
    }
}
