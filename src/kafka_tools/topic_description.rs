//! `kafka-topics --describe`: prints the settings and partitions of topics, optionally only the unhealthy ones.

use std::collections::BTreeMap;

use clap::Args;

use super::configs::{DEFAULT_SOURCE, TOPIC_RESOURCE, describe_request};
use super::connection::{REQUEST_TIMEOUT, check};
use super::java_format::{DEFAULT_CAPACITY, join, sort_like_hash_map, string_hash};
use crate::cli_core::console::{Console, printable};
use crate::cli_core::error::CliError;
use crate::client::KafkaCluster;
use crate::kafka_wire::messages::describe_configs::DescribeConfigsResourceResult as Setting;
use crate::kafka_wire::messages::describe_topic_partitions::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponsePartition as Partition,
    DescribeTopicPartitionsResponseTopic as Topic, TopicRequest,
};
use crate::kafka_wire::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, OngoingPartitionReassignment as Reassignment,
};
use crate::kafka_wire::messages::metadata::MetadataResponse;
use crate::kafka_wire::{ErrorCode, Text};

/// The number of topics to describe at a time, which bounds the size of each response.
const TOPICS_PER_REQUEST: usize = 200;

#[derive(Args)]
pub(super) struct DescribeFilter {
    /// Describe only partitions that have a replica outside the ISR
    #[arg(long)]
    under_replicated_partitions: bool,
    /// Describe only partitions that have no live leader
    #[arg(long)]
    unavailable_partitions: bool,
    /// Describe only partitions whose ISR is smaller than min.insync.replicas
    #[arg(long)]
    under_min_isr_partitions: bool,
    /// Describe only partitions whose ISR has exactly min.insync.replicas members
    #[arg(long)]
    at_min_isr_partitions: bool,
    /// Describe only topics that have settings other than the defaults, without their partitions
    #[arg(long, conflicts_with_all = [
        "under_replicated_partitions", "unavailable_partitions", "under_min_isr_partitions", "at_min_isr_partitions",
    ])]
    topics_with_overrides: bool,
}

/// The state of the cluster that the description of a partition depends on.
struct ClusterState {
    live_brokers: Vec<i32>,
    reassignments: BTreeMap<(Text, i32), Reassignment>,
}

pub(super) async fn print(
    cluster: &KafkaCluster,
    metadata: &MetadataResponse,
    names: &[Text],
    filter: &DescribeFilter,
    console: &mut Console,
) -> Result<(), CliError> {
    let live_brokers = metadata.brokers.iter().map(|broker| broker.node_id).collect();
    let state = ClusterState { live_brokers, reassignments: fetch_reassignments(cluster).await? };
    let mut ordered = names.to_vec();
    sort_like_hash_map(&mut ordered, names.len(), |name| string_hash(name));
    for names in ordered.chunks(TOPICS_PER_REQUEST) {
        let topics = fetch_partitions(cluster, names).await?;
        let mut settings = BTreeMap::new();
        for result in cluster.call(&describe_request(TOPIC_RESOURCE, names), REQUEST_TIMEOUT).await?.results {
            check(result.error_code, result.error_message.as_deref())?;
            settings.insert(result.resource_name, result.configs);
        }
        for (name, topic) in names.iter().filter_map(|name| topics.get_key_value(name)) {
            console.print(&filter.format_topic(name, topic, settings.remove(name).unwrap_or_default(), &state));
        }
    }
    Ok(())
}

/// Fetches all pages of DescribeTopicPartitions.
async fn fetch_partitions(cluster: &KafkaCluster, names: &[Text]) -> Result<BTreeMap<Text, Topic>, CliError> {
    let requested = names.iter().map(|name| TopicRequest { name: name.clone(), ..Default::default() }).collect();
    let mut request = DescribeTopicPartitionsRequest { topics: requested, cursor: None, ..Default::default() };
    let mut topics: BTreeMap<Text, Topic> = BTreeMap::new();
    loop {
        let response = cluster.call(&request, REQUEST_TIMEOUT).await?;
        for mut page in response.topics {
            check(page.error_code, None)?;
            let partitions = std::mem::take(&mut page.partitions);
            topics.entry(page.name.clone().unwrap_or_default()).or_insert(page).partitions.extend(partitions);
        }
        let Some(next) = response.next_cursor else { return Ok(topics) };
        request.topics.retain(|topic| topic.name >= next.topic_name);
        let cursor = request.cursor.insert(Default::default());
        (cursor.topic_name, cursor.partition_index) = (next.topic_name, next.partition_index);
    }
}

/// Lists the ongoing reassignments. A user who may describe topics but not the cluster sees none.
async fn fetch_reassignments(cluster: &KafkaCluster) -> Result<BTreeMap<(Text, i32), Reassignment>, CliError> {
    let request = ListPartitionReassignmentsRequest { topics: None, ..Default::default() };
    let response = cluster.call(&request, REQUEST_TIMEOUT).await?;
    if response.error_code != ErrorCode::ClusterAuthorizationFailed {
        check(response.error_code, response.error_message.as_deref())?;
    }
    let mut reassignments = BTreeMap::new();
    for topic in response.topics {
        reassignments.extend(topic.partitions.into_iter().map(|it| ((topic.name.clone(), it.partition_index), it)));
    }
    Ok(reassignments)
}

impl DescribeFilter {
    fn selects_partitions(&self) -> bool {
        self.under_replicated_partitions
            || self.unavailable_partitions
            || self.under_min_isr_partitions
            || self.at_min_isr_partitions
    }

    fn format_topic(&self, name: &Text, topic: &Topic, mut settings: Vec<Setting>, state: &ClusterState) -> String {
        let reassignment = |partition: &Partition| state.reassignments.get(&(name.clone(), partition.partition_index));
        // Replicas that a reassignment is still adding do not count.
        let replication_factor = |partition: &Partition| {
            let adding = reassignment(partition).map_or(&[][..], |it| it.adding_replicas.as_slice());
            partition.replica_nodes.iter().filter(|replica| !adding.contains(replica)).count()
        };
        let min_isr = settings.iter().find(|setting| setting.name == "min.insync.replicas");
        let min_isr: usize = min_isr.and_then(|setting| setting.value.as_ref()?.parse().ok()).unwrap_or(1);
        sort_like_hash_map(&mut settings, DEFAULT_CAPACITY, |setting| string_hash(&setting.name));
        settings.retain(|setting| setting.config_source != DEFAULT_SOURCE);

        let mut text = String::new();
        if !(self.selects_partitions() || self.topics_with_overrides && settings.is_empty()) {
            let pair = |it: &Setting| format!("{}={}", it.name, printable(it.value.as_deref().unwrap_or("null")));
            text += &format!(
                "Topic: {name}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {}\tConfigs: {}\n",
                topic.topic_id,
                topic.partitions.len(),
                topic.partitions.first().map_or(0, replication_factor),
                join(settings.iter().map(pair)),
            );
        }
        for partition in topic.partitions.iter().filter(|_| !self.topics_with_overrides) {
            let isr = partition.isr_nodes.len();
            if !self.selects_partitions()
                || self.under_replicated_partitions && isr < replication_factor(partition)
                || self.unavailable_partitions && !state.live_brokers.contains(&partition.leader_id)
                || self.under_min_isr_partitions && (partition.leader_id < 0 || isr < min_isr)
                || self.at_min_isr_partitions && isr == min_isr
            {
                text += &format_partition(name, partition, reassignment(partition));
            }
        }
        text
    }
}

fn format_partition(topic: &str, partition: &Partition, reassignment: Option<&Reassignment>) -> String {
    let leader = if partition.leader_id < 0 { "none".to_owned() } else { partition.leader_id.to_string() };
    let moving = reassignment.map(|Reassignment { adding_replicas, removing_replicas, .. }| {
        format!("\tAdding Replicas: {}\tRemoving Replicas: {}", join(adding_replicas), join(removing_replicas))
    });
    format!(
        "\tTopic: {topic}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}{}\tElr: {}\tLastKnownElr: {}\n",
        partition.partition_index,
        join(&partition.replica_nodes),
        join(&partition.isr_nodes),
        moving.unwrap_or_default(),
        join(partition.eligible_leader_replicas.iter().flatten()),
        join(partition.last_known_elr.iter().flatten()),
    )
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        filter: DescribeFilter,
    }

    /// Describes a healthy partition, one with a lagging replica, one without a leader, and one that is being moved.
    fn describe(flag: &str) -> Vec<String> {
        let partition = |partition_index, leader_id, isr: &[i32]| Partition {
            partition_index,
            leader_id,
            replica_nodes: vec![1, 2],
            isr_nodes: isr.to_vec(),
            ..Default::default()
        };
        let partitions =
            vec![partition(0, 1, &[1, 2]), partition(1, 1, &[1]), partition(2, -1, &[]), partition(3, 1, &[1])];
        let name = Text::from("t");
        let moving = Reassignment { adding_replicas: vec![2], ..Default::default() };
        let state = ClusterState { live_brokers: vec![1, 2], reassignments: [((name.clone(), 3), moving)].into() };
        let topic = Topic { partitions, ..Default::default() };
        let text = Flags::parse_from(["kafka-topics", flag]).filter.format_topic(&name, &topic, Vec::new(), &state);
        text.lines().map(|line| line.split('\t').skip(2).take(2).collect::<Vec<_>>().join(" ")).collect()
    }

    #[test]
    fn filters_select_unhealthy_partitions() {
        let (lagging, offline) = ("Partition: 1 Leader: 1", "Partition: 2 Leader: none");
        assert_eq!(describe("--under-replicated-partitions"), [lagging, offline]);
        assert_eq!(describe("--unavailable-partitions"), [offline]);
        assert_eq!(describe("--under-min-isr-partitions"), [offline]);
        assert_eq!(describe("--at-min-isr-partitions"), [lagging, "Partition: 3 Leader: 1"]);
    }
}
