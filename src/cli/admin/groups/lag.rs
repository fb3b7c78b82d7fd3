//! Computes and formats the state and lag of consumer groups for `dohle group list|describe`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::lookup::host;
use crate::base::ids::Offset;
use crate::cli::console::TextTable;
use crate::client::{ClientError, GroupView, KafkaCluster, MemberView, OffsetSpec, TopicPartition};
use crate::wire::Text;

/// The timeout for fetching log end offsets from leaders. Offsets that do not arrive in time are shown as unknown.
const END_OFFSETS_TIMEOUT: Duration = Duration::from_secs(3);

/// One row of `dohle group list`.
#[derive(Serialize)]
pub(super) struct GroupSummary {
    pub(super) group: String,
    pub(super) r#type: &'static str,
    pub(super) state: String,
    pub(super) members: usize,
    /// The total lag over all partitions, or `None` if the group has no committed offsets.
    pub(super) lag: Option<i64>,
}

#[derive(Serialize)]
pub(super) struct GroupDetails {
    #[serde(flatten)]
    pub(super) summary: GroupSummary,
    pub(super) assignor: String,
    /// The address of the group's coordinator.
    pub(super) coordinator: String,
    pub(super) partitions: Vec<PartitionLag>,
    /// Members with no assigned partitions.
    pub(super) idle_members: Vec<MemberSummary>,
}

#[derive(Serialize)]
pub(super) struct PartitionLag {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) committed: Option<i64>,
    /// The log end offset, or `None` while the partition has no leader.
    pub(super) end_offset: Option<i64>,
    pub(super) lag: Option<i64>,
    /// The member that the partition is assigned to.
    pub(super) member: Option<MemberSummary>,
}

#[derive(Clone, Serialize)]
pub(super) struct MemberSummary {
    pub(super) member_id: String,
    pub(super) instance_id: Option<String>,
    pub(super) client_id: String,
    pub(super) host: String,
}

/// The log end offset of each partition, or `None` where it is unknown.
pub(super) type EndOffsets = BTreeMap<TopicPartition, Option<Offset>>;

pub(super) async fn summarize(cluster: &KafkaCluster, groups: &[GroupView]) -> Result<Vec<GroupSummary>, ClientError> {
    let ends = fetch_ends(cluster, groups).await?;
    let mut summaries: Vec<GroupSummary> = groups.iter().map(|group| GroupSummary::new(group, &ends)).collect();
    summaries.sort_by(|a, b| a.group.cmp(&b.group));
    Ok(summaries)
}

pub(super) async fn describe(cluster: &KafkaCluster, group: GroupView) -> Result<GroupDetails, ClientError> {
    let ends = fetch_ends(cluster, std::slice::from_ref(&group)).await?;
    Ok(GroupDetails::new(&group, &ends))
}

/// Fetches the end offsets of every existing topic in which the groups have assignments or committed offsets.
async fn fetch_ends(cluster: &KafkaCluster, groups: &[GroupView]) -> Result<EndOffsets, ClientError> {
    let assigned = groups.iter().flat_map(|group| &group.members).flat_map(|member| &member.assigned);
    let partitions = groups.iter().flat_map(|group| group.committed.keys()).chain(assigned);
    let topics: BTreeSet<Text> = partitions.map(|partition| partition.topic.clone()).collect();
    let partitions = list_partitions(cluster, topics.into_iter().collect()).await?;
    let ends = cluster.try_offsets(&partitions, OffsetSpec::Latest, END_OFFSETS_TIMEOUT).await;
    Ok(ends.into_iter().map(|(partition, end)| (partition, end.ok())).collect())
}

/// Returns all partitions of `topics`, ignoring topics that do not exist.
pub(super) async fn list_partitions(
    cluster: &KafkaCluster,
    topics: Vec<Text>,
) -> Result<Vec<TopicPartition>, ClientError> {
    cluster.refresh(&topics).await?;
    let mut partitions = Vec::new();
    for topic in topics {
        let indexes = cluster.topic(&topic).into_iter().flat_map(|view| view.partitions.into_keys());
        partitions.extend(indexes.map(|index| TopicPartition::new(&topic, index)));
    }
    Ok(partitions)
}

impl GroupSummary {
    fn new(group: &GroupView, ends: &EndOffsets) -> Self {
        let lags = group.committed.iter().map(|(partition, offset)| lag(*offset, *ends.get(partition)?));
        Self {
            group: group.id.to_string(),
            r#type: group.group_type,
            state: group.state.to_string(),
            members: group.members.len(),
            lag: lags.flatten().reduce(|sum, lag| sum + lag),
        }
    }
}

/// Returns `end - committed`, clamped to zero because `end` is fetched separately and may be out of date.
fn lag(committed: Offset, end: Option<Offset>) -> Option<i64> {
    Some((end?.0 - committed.0).max(0))
}

impl GroupDetails {
    pub(super) fn new(group: &GroupView, ends: &EndOffsets) -> Self {
        let mut owners = BTreeMap::new();
        for member in &group.members {
            owners.extend(member.assigned.iter().map(|partition| (partition, MemberSummary::new(member))));
        }
        let partitions: BTreeSet<&TopicPartition> = ends.keys().chain(group.committed.keys()).collect();
        let partition = |key: &TopicPartition| {
            let (committed, end) = (group.committed.get(key).copied(), ends.get(key).copied().flatten());
            PartitionLag {
                topic: key.topic.to_string(),
                partition: key.index.0,
                committed: committed.map(|offset| offset.0),
                end_offset: end.map(|offset| offset.0),
                lag: committed.and_then(|committed| lag(committed, end)),
                member: owners.remove(key),
            }
        };
        Self {
            summary: GroupSummary::new(group, ends),
            assignor: group.assignor.to_string(),
            coordinator: group.coordinator.clone(),
            partitions: partitions.into_iter().map(partition).collect(),
            idle_members: group.members.iter().filter(|m| m.assigned.is_empty()).map(MemberSummary::new).collect(),
        }
    }
}

impl MemberSummary {
    fn new(member: &MemberView) -> Self {
        Self {
            member_id: member.id.to_string(),
            instance_id: member.instance_id.as_ref().map(Text::to_string),
            client_id: member.client_id.to_string(),
            host: host(member).to_owned(),
        }
    }
}

pub(super) fn format_list(groups: &[GroupSummary]) -> String {
    let mut table = TextTable::new(["GROUP", "TYPE", "STATE", "MEMBERS", "LAG"]);
    for GroupSummary { group, r#type, state, members, lag } in groups {
        table.push([group.clone(), (*r#type).into(), state.clone(), members.to_string(), number(*lag)]);
    }
    table.render()
}

/// Formats a number for a table cell. `None` becomes an empty string.
pub(super) fn number(number: Option<i64>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}

pub(super) fn format_group(group: &GroupDetails) -> String {
    let GroupDetails { summary, assignor, coordinator, partitions, idle_members } = group;
    let mut info = TextTable::default();
    info.push(["group".into(), summary.group.clone()]);
    info.push(["type".into(), summary.r#type.into()]);
    info.push(["state".into(), summary.state.clone()]);
    info.push(["assignor".into(), assignor.clone()]);
    info.push(["coordinator".into(), coordinator.clone()]);
    info.push(["members".into(), summary.members.to_string()]);
    info.push(["lag".into(), number(summary.lag)]);
    let mut table = TextTable::new([
        "TOPIC",
        "PARTITION",
        "CURRENT-OFFSET",
        "LOG-END-OFFSET",
        "LAG",
        "CLIENT-ID",
        "HOST",
        "MEMBER-ID",
    ]);
    for PartitionLag { topic, partition, committed, end_offset: end, lag, member } in partitions {
        let [client, host, member] = member_cells(member.as_ref());
        let [committed, end, lag] = [*committed, *end, *lag].map(number);
        table.push([topic.clone(), partition.to_string(), committed, end, lag, client, host, member]);
    }
    for member in idle_members {
        let [client, host, member] = member_cells(Some(member));
        let [topic, partition, committed, end, lag] = [const { String::new() }; 5];
        table.push([topic, partition, committed, end, lag, client, host, member]);
    }
    format!("{}\n{}", info.render(), table.render())
}

/// Returns the table cells for a member's client id, host and member id.
fn member_cells(member: Option<&MemberSummary>) -> [String; 3] {
    let unassigned = || ["-".to_owned(), String::new(), String::new()];
    member.cloned().map_or_else(unassigned, |member| [member.client_id, member.host, member.member_id])
}
