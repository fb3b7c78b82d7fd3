//! Measures the source's topics. The sizes serve only estimates, so a broker that does not respond is left out.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::base::ids::{NodeId, PartitionIndex};
use crate::client::{KafkaCluster, OffsetSpec, TopicPartition};
use crate::kafka_wire::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResult};
use crate::kafka_wire::{Request, Text};

/// The brokers that are queried at once. This bounds the memory for their responses.
pub(super) const CONCURRENT_BROKERS: usize = 4;

/// How long one broker may take to accept a connection and to respond.
pub(super) const BROKER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a partition without a leader is waited for.
const LEADER_WAIT: Duration = Duration::from_secs(1);

/// The most partitions that are measured. The source chooses their number.
const MAX_MEASURED_PARTITIONS: usize = 500_000;

/// The size of a topic at the source.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct TopicSize {
    /// The sum of the partitions' ranges of offsets, which include gaps and markers.
    pub records: u64,
    /// The size of each partition's largest replica. It is `None` unless all are known. No request of Kafka's protocol
    /// returns the size of the records in tiered storage, so they are not included.
    pub bytes: Option<u64>,
}

/// The size of each partition's largest replica, once a broker has reported one.
type ReplicaSizes = BTreeMap<TopicPartition, Option<u64>>;

/// Sends a request to each broker, and passes each response to `handle`. Returns the number of brokers that sent none.
pub(crate) async fn query_each<R: Request>(
    source: &KafkaCluster,
    brokers: &[NodeId],
    request: &R,
    mut handle: impl FnMut(R::Response),
) -> usize {
    let mut responses = 0;
    for chunk in brokers.chunks(CONCURRENT_BROKERS) {
        let mut calls = Vec::new();
        for broker in chunk {
            calls.push(query(source, *broker, request));
        }
        for response in join_all(calls).await.into_iter().flatten() {
            responses += 1;
            handle(response);
        }
    }
    brokers.len() - responses
}

async fn query<R: Request>(source: &KafkaCluster, broker: NodeId, request: &R) -> Option<R::Response> {
    let deadline = Instant::now() + BROKER_TIMEOUT;
    let connection = timeout_at(deadline, source.dial(broker)).await.ok()?.ok()?;
    let response = connection.send(request, deadline).ok()?;
    response.recv().await.ok()
}

/// Measures topics, which are given as their names and partition counts.
pub(crate) async fn measure(
    source: &KafkaCluster,
    brokers: &[NodeId],
    topics: &[(Text, u32)],
) -> BTreeMap<Text, TopicSize> {
    let partitions = list_partitions(topics);
    let mut replicas: ReplicaSizes = partitions.iter().map(|partition| (partition.clone(), None)).collect();
    let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
    query_each(source, brokers, &request, |response| add_replicas(&mut replicas, &response.results)).await;

    // Reading the starts first keeps each of them at or below its end.
    let starts = source.try_offsets(&partitions, OffsetSpec::Earliest, LEADER_WAIT).await;
    let ends = source.try_offsets(&partitions, OffsetSpec::Latest, LEADER_WAIT).await;
    let mut sizes = sum_bytes(&replicas);
    for partition in &partitions {
        if let (Some(Ok(start)), Some(Ok(end))) = (starts.get(partition), ends.get(partition)) {
            let size = sizes.entry(partition.topic.clone()).or_default();
            size.records = size.records.saturating_add(u64::try_from(end.0.saturating_sub(start.0)).unwrap_or(0));
        }
    }
    sizes
}

fn list_partitions(topics: &[(Text, u32)]) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for (name, count) in topics {
        if partitions.len() + *count as usize <= MAX_MEASURED_PARTITIONS {
            partitions.extend((0..*count as i32).map(|index| TopicPartition::new(name, PartitionIndex(index))));
        }
    }
    partitions
}

fn add_replicas(replicas: &mut ReplicaSizes, directories: &[DescribeLogDirsResult]) {
    for topic in directories.iter().flat_map(|directory| &directory.topics) {
        for replica in &topic.partitions {
            let partition = TopicPartition::new(&topic.name, PartitionIndex(replica.partition_index));
            if let Some(largest) = replicas.get_mut(&partition) {
                *largest = (*largest).max(u64::try_from(replica.partition_size).ok());
            }
        }
    }
}

fn sum_bytes(replicas: &ReplicaSizes) -> BTreeMap<Text, TopicSize> {
    let mut sizes = BTreeMap::new();
    for (partition, bytes) in replicas {
        let size = sizes.entry(partition.topic.clone()).or_insert(TopicSize { records: 0, bytes: Some(0) });
        size.bytes = size.bytes.zip(*bytes).map(|(sum, bytes)| sum.saturating_add(bytes));
    }
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::messages::describe_log_dirs::{DescribeLogDirsPartition, DescribeLogDirsTopic};

    fn directory(name: &str, partition_index: i32, partition_size: i64) -> DescribeLogDirsResult {
        let partitions = vec![DescribeLogDirsPartition { partition_index, partition_size, ..Default::default() }];
        let topics = vec![DescribeLogDirsTopic { name: name.into(), partitions, ..Default::default() }];
        DescribeLogDirsResult { topics, ..Default::default() }
    }

    #[test]
    fn each_partition_counts_once_and_a_missing_one_makes_the_size_unknown() {
        let partitions = list_partitions(&[("a".into(), 2), ("b".into(), 2)]);
        let mut replicas: ReplicaSizes = partitions.into_iter().map(|partition| (partition, None)).collect();
        add_replicas(&mut replicas, &[directory("a", 0, 10), directory("a", 1, 5), directory("b", 0, 7)]);
        add_replicas(&mut replicas, &[directory("a", 0, 8), directory("other", 0, 100)]);
        let bytes: Vec<Option<u64>> = sum_bytes(&replicas).values().map(|size| size.bytes).collect();
        assert_eq!(bytes, [Some(15), None]);
    }
}
