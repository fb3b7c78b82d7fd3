//! `kafka-consumer-groups --describe`: prints the offsets and lag, the members or the state of groups.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use super::groups::{GroupClient, rejection};
use super::java_format::{join, or_dash, table};
use crate::base::ids::PartitionIndex;
use crate::cli_core::console::{Console, printable};
use crate::cli_core::error::CliError;
use crate::client::{ClientError, Coordinator, GroupView, MemberView, OffsetSpec, TopicPartition};
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::consumer_group_describe::{ConsumerGroupDescribeRequest, DescribedGroup};
use crate::kafka_wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};

/// The last version of OffsetFetch that identifies topics by name.
const MAX_OFFSET_FETCH_VERSION: i16 = 9;

#[derive(Clone, Copy)]
pub(super) enum View {
    Offsets,
    Members,
    State,
}

/// The parts of a description that only `--verbose` shows.
#[derive(Default)]
struct Details {
    /// The leader epoch of each committed offset that has one.
    leader_epochs: BTreeMap<TopicPartition, i32>,
    /// The epochs and target assignments, which only a KIP-848 group has.
    consumer_group: Option<DescribedGroup>,
}

pub(super) async fn print(
    client: &GroupClient,
    ids: BTreeSet<Text>,
    view: View,
    is_verbose: bool,
    console: &mut Console,
) -> Result<(), CliError> {
    for id in ids {
        let name = printable(&id);
        let Some(group) = client.find(&id).await? else {
            console.print(&format_not_found(&name, "not found"));
            let message = format!("group {name} does not exist");
            return Err(CliError::failed(message).with_hint("run `kafka-consumer-groups --list`"));
        };
        if !matches!(group.group_type, "classic" | "consumer") {
            console.print(&format_not_found(&name, "is not a consumer group"));
            let message = format!("group {name} is a {} group", group.group_type);
            return Err(CliError::failed(message).with_hint("describe it with `dohle group describe`"));
        }
        match group.state.as_str() {
            "Stable" => {}
            "Empty" => console.eprintln(&format!("\nConsumer group '{name}' has no active members.")),
            _ => console.eprintln(&format!("\nWarning: Consumer group '{name}' is rebalancing.")),
        }
        let details = if is_verbose { Some(Box::pin(fetch_details(client, &group)).await?) } else { None };
        let table = match view {
            View::Offsets => Box::pin(format_offsets(client, &group, details.as_ref())).await?,
            View::Members => format_members(&group, details.as_ref()),
            View::State => format_state(client, &group, details.as_ref()),
        };
        console.print(&format!("\n{table}"));
    }
    Ok(())
}

fn format_not_found(name: &str, reason: &str) -> String {
    format!(
        "\nError: Executing consumer group command failed due to \
         org.apache.kafka.common.errors.GroupIdNotFoundException: Group {name} {reason}.\n"
    )
}

async fn fetch_details(client: &GroupClient, group: &GroupView) -> Result<Details, CliError> {
    let groups = vec![OffsetFetchRequestGroup { group_id: group.id.clone(), topics: None, ..Default::default() }];
    let offsets = OffsetFetchRequest { groups, ..Default::default() };
    let describe = ConsumerGroupDescribeRequest { group_ids: vec![group.id.clone()], ..Default::default() };
    let fetch = async |coordinator: &Coordinator| -> Result<Details, ClientError> {
        let connection = coordinator.connection();
        let mut details = Details::default();
        let sent = connection.send_up_to(MAX_OFFSET_FETCH_VERSION, &offsets, Instant::now() + client.timeout)?;
        let fetched = sent.recv().await?.groups.pop().ok_or(ClientError::NoResponse)?;
        rejection(fetched.error_code)?;
        for topic in fetched.topics {
            for offset in topic.partitions.iter().filter(|offset| offset.committed_leader_epoch >= 0) {
                let partition = TopicPartition::new(&topic.name, PartitionIndex(offset.partition_index));
                details.leader_epochs.insert(partition, offset.committed_leader_epoch);
            }
        }
        if group.group_type == "consumer" {
            let found = connection.call(&describe, client.timeout).await?.groups.pop();
            let found = found.ok_or(ClientError::NoResponse)?;
            rejection(found.error_code)?;
            details.consumer_group = Some(found);
        }
        Ok(details)
    };
    Ok(client.cluster.with_coordinator(&group.id, client.timeout, fetch).await?)
}

/// Lists the partitions of each member, starting with the member that has the most, and then the unassigned ones.
fn partitions_by_owner(group: &GroupView) -> Vec<(TopicPartition, Option<&MemberView>)> {
    let mut members: Vec<&MemberView> = group.members.iter().collect();
    members.sort_by_key(|member| Reverse(member.assigned.len()));
    let mut unassigned: BTreeSet<&TopicPartition> = group.committed.keys().collect();
    let mut partitions = Vec::new();
    for member in members {
        for partition in member.assigned.iter().collect::<BTreeSet<_>>() {
            unassigned.remove(partition);
            partitions.push((partition.clone(), Some(member)));
        }
    }
    partitions.extend(unassigned.into_iter().map(|partition| (partition.clone(), None)));
    partitions
}

async fn format_offsets(
    client: &GroupClient,
    group: &GroupView,
    details: Option<&Details>,
) -> Result<String, CliError> {
    let owners = partitions_by_owner(group);
    let topics: BTreeSet<Text> = owners.iter().map(|(partition, _)| partition.topic.clone()).collect();
    client.cluster.refresh(&topics.into_iter().collect::<Vec<_>>()).await?;
    // A partition without a leader is shown without its end offset and lag.
    let partitions = owners.iter().map(|(partition, _)| partition.clone());
    let online: Vec<_> = partitions.filter(|partition| client.cluster.leader(partition).is_some()).collect();
    let ends = client.cluster.offsets(&online, OffsetSpec::Latest, client.timeout).await?;
    let row = |(partition, member): &(TopicPartition, Option<&MemberView>)| {
        let committed = group.committed.get(partition).map(|offset| offset.0);
        let end = ends.get(partition).map(|offset| offset.0);
        [
            group.id.to_string(),
            partition.topic.to_string(),
            partition.index.to_string(),
            or_dash(details.and_then(|details| details.leader_epochs.get(partition))),
            or_dash(committed),
            or_dash(end),
            or_dash(end.zip(committed).map(|(end, committed)| end - committed)),
            or_dash(member.map(|member| &member.id)),
            or_dash(member.map(|member| &member.host)),
            or_dash(member.map(|member| &member.client_id)),
        ]
    };
    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("LEADER-EPOCH", 15),
        ("CURRENT-OFFSET", 15),
        ("LOG-END-OFFSET", 15),
        ("LAG", 15),
        ("CONSUMER-ID", 15),
        ("HOST", 15),
        ("CLIENT-ID", 0),
    ];
    let hidden: &[&str] = if details.is_some() { &[] } else { &["LEADER-EPOCH"] };
    Ok(table(columns, &owners.iter().map(row).collect::<Vec<_>>(), hidden))
}

fn format_members(group: &GroupView, details: Option<&Details>) -> String {
    let described = details.and_then(|details| details.consumer_group.as_ref());
    let row = |member: &MemberView| {
        let detail = described.and_then(|group| group.members.iter().find(|it| it.member_id == member.id));
        let target = detail.into_iter().flat_map(|detail| &detail.target_assignment.topic_partitions);
        [
            group.id.to_string(),
            member.id.to_string(),
            member.instance_id.clone().unwrap_or_default().to_string(),
            member.host.to_string(),
            member.client_id.to_string(),
            member.assigned.len().to_string(),
            or_dash(detail.map(|detail| detail.member_epoch)),
            format_assignment(member.assigned.iter().map(|partition| (&partition.topic, partition.index.0))),
            or_dash(described.map(|group| group.assignment_epoch)),
            format_assignment(target.flat_map(|it| it.partitions.iter().map(move |index| (&it.topic_name, *index)))),
            String::new(),
        ]
    };
    let columns = [
        ("GROUP", 15),
        ("CONSUMER-ID", 15),
        ("GROUP-INSTANCE-ID", 17),
        ("HOST", 15),
        ("CLIENT-ID", 15),
        ("#PARTITIONS", 15),
        ("CURRENT-EPOCH", 15),
        ("CURRENT-ASSIGNMENT", 20),
        ("TARGET-EPOCH", 15),
        ("TARGET-ASSIGNMENT", 20),
        // Without `--verbose`, Kafka ends each line with a space.
        ("", 0),
    ];
    let mut hidden = match details {
        Some(_) => vec![""],
        None => vec!["CURRENT-EPOCH", "CURRENT-ASSIGNMENT", "TARGET-EPOCH", "TARGET-ASSIGNMENT"],
    };
    if group.members.iter().all(|member| member.instance_id.is_none()) {
        hidden.push("GROUP-INSTANCE-ID");
    }
    table(columns, &group.members.iter().map(row).collect::<Vec<_>>(), &hidden)
}

/// Formats partitions as `orders:0,1;payments:0`.
fn format_assignment<'a>(partitions: impl Iterator<Item = (&'a Text, i32)>) -> String {
    let mut topics: BTreeMap<&Text, BTreeSet<i32>> = BTreeMap::new();
    for (topic, index) in partitions {
        topics.entry(topic).or_default().insert(index);
    }
    let topics: Vec<String> = topics.into_iter().map(|(topic, indexes)| format!("{topic}:{}", join(indexes))).collect();
    or_dash(Some(topics.join(";")).filter(|text| !text.is_empty()))
}

fn format_state(client: &GroupClient, group: &GroupView, details: Option<&Details>) -> String {
    let described = details.and_then(|details| details.consumer_group.as_ref());
    let coordinator = client.cluster.brokers().into_iter().find(|(_, address)| *address == group.coordinator);
    let row = [
        group.id.to_string(),
        format!("{}  ({})", group.coordinator, or_dash(coordinator.map(|(id, _)| id))),
        or_dash(Some(&group.assignor).filter(|assignor| !assignor.is_empty())),
        group.state.to_string(),
        or_dash(described.map(|group| group.group_epoch)),
        or_dash(described.map(|group| group.assignment_epoch)),
        group.members.len().to_string(),
    ];
    let columns = [
        ("GROUP", 15),
        ("COORDINATOR (ID)", 25),
        ("ASSIGNMENT-STRATEGY", 20),
        ("STATE", 20),
        ("GROUP-EPOCH", 15),
        ("TARGET-ASSIGNMENT-EPOCH", 25),
        ("#MEMBERS", 0),
    ];
    let hidden: &[&str] = if details.is_some() { &[] } else { &["GROUP-EPOCH", "TARGET-ASSIGNMENT-EPOCH"] };
    table(columns, &[row], hidden)
}
