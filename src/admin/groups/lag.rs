//! Computes the state and lag of consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tonic::Status;

use super::lookup::{host, require_group};
use crate::admin::limits::RELAY_RETRY_TIMEOUT;
use crate::admin::session::RelaySession;
use crate::base::ids::Offset;
use crate::client::{ClientError, Coordinator, GroupView, KafkaCluster, MemberView, OffsetSpec, TopicPartition};
use crate::grpc::admin::{
    DescribeGroupRequest, GroupDetails, GroupSummary, ListGroupsRequest, MemberSummary, PartitionLag,
};
use crate::kafka_wire::Text;
use crate::metadata::acls::{Operation, ResourceType};

/// How long a request spends on each lookup for a group's lag. What it has not found by then is shown as unknown, so
/// that a dead leader does not fail the whole request.
const LAG_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The log end offset of each partition, or `None` where it is unknown.
pub(super) type EndOffsets = BTreeMap<TopicPartition, Option<Offset>>;

/// The lag in seconds of the partitions for which it is known.
pub(super) type LagSeconds = BTreeMap<TopicPartition, i64>;

pub(super) async fn list(session: RelaySession, _: ListGroupsRequest) -> Result<Vec<GroupSummary>, Status> {
    // `Describe` on the cluster lets a caller list groups that it may not describe.
    let may_describe = |id: &Text| session.caller.may(&session.image, Operation::Describe, ResourceType::Group, id);
    let describe = async |coordinator: &Coordinator| coordinator.groups_where(&may_describe).await;
    let groups = session.cluster.with_all_coordinators(RELAY_RETRY_TIMEOUT, describe).await?;
    let ends = fetch_ends(&session.cluster, &groups).await?;
    let mut summaries: Vec<GroupSummary> = groups.iter().map(|group| to_summary(group, &ends)).collect();
    summaries.sort_by(|a, b| a.group.cmp(&b.group));
    Ok(summaries)
}

pub(super) async fn describe(session: RelaySession, request: DescribeGroupRequest) -> Result<GroupDetails, Status> {
    session.require(Operation::Describe, ResourceType::Group, &request.group)?;
    let mut group = require_group(&session, &request.group).await?;
    group.coordinator = session.listener_address(&group.coordinator);
    let ends = fetch_ends(&session.cluster, std::slice::from_ref(&group)).await?;
    Ok(to_details(&group, &ends, &fetch_lag_seconds(&session, &group, &ends).await))
}

/// Returns the age of the first unconsumed record in each partition that the caller may read.
async fn fetch_lag_seconds(session: &RelaySession, group: &GroupView, ends: &EndOffsets) -> LagSeconds {
    let mut seconds = LagSeconds::new();
    let mut behind = Vec::new();
    for partition in group.committed.keys() {
        if session.caller.may(&session.image, Operation::Read, ResourceType::Topic, &partition.topic) {
            match lag(group, partition, ends) {
                Some(0) => drop(seconds.insert(partition.clone(), 0)),
                Some(_) => behind.push(partition.clone()),
                None => {}
            }
        }
    }
    // Retention may have deleted the record at the committed offset.
    let starts = session.cluster.try_offsets(&behind, OffsetSpec::Earliest, LAG_LOOKUP_TIMEOUT).await;
    let offsets = starts.into_iter().filter_map(|(partition, start)| {
        let offset = start.ok()?.max(*group.committed.get(&partition)?);
        Some((partition, offset))
    });
    let timestamps = session.cluster.next_timestamps(offsets, LAG_LOOKUP_TIMEOUT).await;
    let now = session.now();
    for (partition, timestamp) in timestamps {
        seconds.insert(partition, timestamp.map_or(0, |timestamp| now.0.saturating_sub(timestamp.0).max(0) / 1_000));
    }
    seconds
}

/// Fetches the end offsets of every existing topic in which the groups have assignments or committed offsets.
async fn fetch_ends(cluster: &KafkaCluster, groups: &[GroupView]) -> Result<EndOffsets, ClientError> {
    let assigned = groups.iter().flat_map(|group| &group.members).flat_map(|member| &member.assigned);
    let partitions = groups.iter().flat_map(|group| group.committed.keys()).chain(assigned);
    let topics: BTreeSet<Text> = partitions.map(|partition| partition.topic.clone()).collect();
    let partitions = list_partitions(cluster, topics.into_iter().collect()).await?;
    let ends = cluster.try_offsets(&partitions, OffsetSpec::Latest, LAG_LOOKUP_TIMEOUT).await;
    Ok(ends.into_iter().map(|(partition, end)| (partition, end.ok())).collect())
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

fn to_summary(group: &GroupView, ends: &EndOffsets) -> GroupSummary {
    // A sum with an unknown part is unknown, because a partial sum would make a stuck group look healthy.
    let add = |a: Option<i64>, b: Option<i64>| Some(a?.saturating_add(b?));
    let mut topic_lags = BTreeMap::<String, Option<i64>>::new();
    for partition in group.committed.keys() {
        // A partition that no longer exists has no entry.
        if ends.contains_key(partition) {
            let sum = topic_lags.entry(partition.topic.to_string()).or_insert(Some(0));
            *sum = add(*sum, lag(group, partition, ends));
        }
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
fn lag(group: &GroupView, partition: &TopicPartition, ends: &EndOffsets) -> Option<i64> {
    if group.is_share_group() {
        return group.unfinished.get(partition).copied();
    }
    // The end offset is fetched separately and may be out of date.
    Some(((*ends.get(partition)?)?.0 - group.committed.get(partition)?.0).max(0))
}

pub(super) fn to_details(group: &GroupView, ends: &EndOffsets, seconds: &LagSeconds) -> GroupDetails {
    let mut owners = BTreeMap::<_, Vec<_>>::new();
    for member in &group.members {
        member.assigned.iter().for_each(|partition| owners.entry(partition).or_default().push(member));
    }
    let partitions: BTreeSet<&TopicPartition> = ends.keys().chain(group.committed.keys()).collect();
    let partition = |key: &TopicPartition| {
        let committed = group.committed.get(key).copied();
        let end = ends.get(key).copied().flatten();
        let mut members = owners.get(key).into_iter().flatten().copied().map(to_member);
        PartitionLag {
            topic: key.topic.to_string(),
            partition: key.index.0,
            committed: committed.map(|offset| offset.0),
            end_offset: end.map(|offset| offset.0),
            lag: lag(group, key, ends),
            lag_seconds: seconds.get(key).copied(),
            member: members.next(),
            other_members: members.filter(|_| group.is_share_group()).collect(),
        }
    };
    GroupDetails {
        summary: Some(to_summary(group, ends)),
        assignor: group.assignor.to_string(),
        coordinator: group.coordinator.clone(),
        partitions: partitions.into_iter().map(partition).collect(),
        idle_members: group.members.iter().filter(|member| member.assigned.is_empty()).map(to_member).collect(),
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
