//! Reads the topics, the leaders and the ends of logs from the source's brokers.
//!
//! One broker can have old metadata, and can even believe that it still leads a partition. Every broker is therefore
//! queried, and each request to a leader names the highest leader epoch that any of them knows. The leader that
//! accepted a record knows its own epoch, so an end that is read after the record was acknowledged always covers it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::reading::{Layout, Leader, ListedTopic, Prefix};
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use crate::base::quote::excerpt;
use crate::client::{BrokerConnection, KafkaCluster, TopicPartition};
use crate::kafka_wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use crate::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use crate::kafka_wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use crate::kafka_wire::{ErrorCode, Request, Text};

/// How long the source may take for one round of requests.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The requests whose responses may be in memory at once.
const MAX_IN_FLIGHT: usize = 8;

/// The most brokers that a source may name, because each gets a connection.
const MAX_BROKERS: usize = 1_000;

/// The memory for one listing. Each topic and each partition counts as `ENTRY_BYTES`, besides the names.
const MAX_LAYOUT_BYTES: usize = 64 * 1024 * 1024;
const ENTRY_BYTES: usize = 64;

/// One of the two ends of a log. The numbers are the timestamps by which ListOffsets selects them.
#[derive(Clone, Copy)]
pub(super) enum Boundary {
    Start = -2,
    /// The high watermark. A new leader refuses to report it until it covers all committed records (KIP-207).
    End = -1,
}

/// A connection to each of the source's brokers. They are kept, because a login takes longer than a checkpoint.
#[derive(Default)]
pub(super) struct SourceBrokers(BTreeMap<NodeId, BrokerConnection>);

/// The entries of one request for each leader, by topic.
type ByLeader<T> = BTreeMap<NodeId, BTreeMap<Text, Vec<T>>>;

impl SourceBrokers {
    /// Connects to the brokers that the source has now. Fails if one cannot be reached, because it may know the most.
    pub(super) async fn connect(&mut self, source: &KafkaCluster) -> Result<(), HintedError> {
        source.refresh(&[]).await?;
        let addresses = source.brokers();
        if !(1..=MAX_BROKERS).contains(&addresses.len()) {
            return Err(HintedError::new(format!("the source claims to have {} brokers", addresses.len())));
        }
        self.0.retain(|node, open| open.is_open() && addresses.get(node).is_some_and(|it| it == open.address()));
        let missing: Vec<NodeId> = addresses.into_keys().filter(|node| !self.0.contains_key(node)).collect();
        let mut attempts = Vec::new();
        for node in &missing {
            attempts.push(source.dial(*node));
        }
        let mut result = Ok(());
        for (node, attempt) in missing.into_iter().zip(join_all(attempts).await) {
            match attempt {
                Ok(connection) => drop(self.0.insert(node, connection)),
                Err(error) => result = Err(HintedError::from(error)),
            }
        }
        result
    }

    /// Like [`Self::connect`], but sends no request while all connections are open.
    pub(super) async fn reconnect(&mut self, source: &KafkaCluster) -> Result<(), HintedError> {
        if self.0.values().all(BrokerConnection::is_open) {
            return Ok(());
        }
        self.connect(source).await
    }

    /// Returns a copy of `request` for each broker.
    pub(super) fn for_each<R: Clone>(&self, request: &R) -> Vec<(NodeId, R)> {
        self.0.keys().map(|node| (*node, request.clone())).collect()
    }

    pub(super) fn connections(&self) -> &BTreeMap<NodeId, BrokerConnection> {
        &self.0
    }

    pub(super) fn connection(&self, node: NodeId) -> Result<&BrokerConnection, HintedError> {
        self.0.get(&node).ok_or_else(|| HintedError::new(format!("the source's brokers disagree about broker {node}")))
    }

    /// Sends each request to its broker, and passes the responses to `receive`.
    pub(super) async fn send_all<R: Request>(
        &self,
        requests: Vec<(NodeId, R)>,
        max_version: i16,
        receive: &mut dyn FnMut(NodeId, R::Response) -> Result<(), HintedError>,
    ) -> Result<(), HintedError> {
        for batch in requests.chunks(MAX_IN_FLIGHT) {
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let mut responses = Vec::new();
            for (node, request) in batch {
                responses.push((*node, self.connection(*node)?.send_up_to(max_version, request, deadline)?));
            }
            for (node, response) in responses {
                receive(node, response.recv().await?)?;
            }
        }
        Ok(())
    }

    /// Lists the named topics. Fails if a broker has another cluster id than `cluster`.
    pub(super) async fn list_named(
        &self,
        cluster: Option<&str>,
        names: &BTreeSet<Text>,
    ) -> Result<Layout, HintedError> {
        let topics = names.iter().map(|name| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() });
        self.list(cluster, Some(topics.collect()), &|name: &str| names.contains(name)).await
    }

    /// Lists the wanted ones among all topics that the mirror's user may describe.
    pub(super) async fn list_all(
        &self,
        cluster: Option<&str>,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Result<Layout, HintedError> {
        self.list(cluster, None, is_wanted).await
    }

    async fn list(
        &self,
        cluster: Option<&str>,
        topics: Option<Vec<MetadataRequestTopic>>,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Result<Layout, HintedError> {
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        let mut layout = Layout::default();
        let mut receive = |node: NodeId, response: MetadataResponse| -> Result<(), HintedError> {
            check_code("its metadata", response.error_code)?;
            if cluster.is_some_and(|cluster| response.cluster_id.as_deref() != Some(cluster)) {
                return Err(HintedError::new(format!("the source's broker {node} belongs to another cluster")));
            }
            for broker in &response.brokers {
                self.connection(NodeId(broker.node_id))?;
            }
            merge(&mut layout, &response, is_wanted)
        };
        self.send_all(self.for_each(&request), i16::MAX, &mut receive).await?;
        Ok(layout)
    }

    /// Reads the start or the end of each partition that the named topics have in `layout`.
    pub(super) async fn read_boundaries(
        &self,
        layout: &Layout,
        names: &BTreeSet<Text>,
        boundary: Boundary,
    ) -> Result<BTreeMap<TopicPartition, Offset>, HintedError> {
        let mut by_leader: ByLeader<ListOffsetsPartition> = BTreeMap::new();
        let mut awaited = BTreeSet::new();
        for (name, indexes) in layout.partitions_of(names) {
            for partition_index in indexes {
                let partition = TopicPartition::new(&name, PartitionIndex(partition_index));
                let (node, epoch) = find_leader(layout, &partition)?;
                let timestamp = boundary as i64;
                let query = ListOffsetsPartition {
                    partition_index,
                    current_leader_epoch: epoch.0,
                    timestamp,
                    ..Default::default()
                };
                by_leader.entry(node).or_default().entry(name.clone()).or_default().push(query);
                awaited.insert(partition);
            }
        }
        let mut requests = Vec::new();
        for (node, topics) in by_leader {
            let topics = topics.into_iter().map(|(name, partitions)| ListOffsetsTopic {
                name,
                partitions,
                ..Default::default()
            });
            requests
                .push((node, ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() }));
        }

        let mut offsets = BTreeMap::new();
        let mut receive = |_: NodeId, response: ListOffsetsResponse| -> Result<(), HintedError> {
            for topic in &response.topics {
                for entry in &topic.partitions {
                    let key = TopicPartition::new(&topic.name, PartitionIndex(entry.partition_index));
                    let Some(partition) = awaited.take(&key) else { continue };
                    check_code(&partition, entry.error_code)?;
                    if entry.offset < 0 {
                        return Err(no_offset(&partition));
                    }
                    offsets.insert(partition, Offset(entry.offset));
                }
            }
            Ok(())
        };
        self.send_all(requests, i16::MAX, &mut receive).await?;
        awaited.first().map_or(Ok(offsets), |partition| Err(no_offset(partition)))
    }

    /// Returns a partition whose current leader in `layout` cannot confirm one of the prefixes (KIP-320).
    pub(super) async fn find_lost_prefix(
        &self,
        layout: &Layout,
        prefixes: Vec<Prefix>,
    ) -> Result<Option<TopicPartition>, HintedError> {
        let mut by_leader: ByLeader<OffsetForLeaderPartition> = BTreeMap::new();
        let mut unconfirmed: BTreeMap<TopicPartition, (LeaderEpoch, Offset)> = BTreeMap::new();
        for Prefix { partition, epoch, end } in prefixes {
            // A leader never truncates its log.
            let (node, current) = find_leader(layout, &partition)?;
            if current == epoch {
                continue;
            }
            if unconfirmed.insert(partition.clone(), (epoch, end)).is_some_and(|other| other.0 != epoch) {
                return Ok(Some(partition)); // two copies of one topic are in different epochs
            }
            let query = OffsetForLeaderPartition {
                partition: partition.index.0,
                current_leader_epoch: current.0,
                leader_epoch: epoch.0,
                ..Default::default()
            };
            by_leader.entry(node).or_default().entry(partition.topic).or_default().push(query);
        }
        let mut requests = Vec::new();
        for (node, topics) in by_leader {
            let topics = topics.into_iter().map(|(topic, partitions)| OffsetForLeaderTopic {
                topic,
                partitions,
                ..Default::default()
            });
            let topics = topics.collect();
            requests.push((node, OffsetForLeaderEpochRequest { replica_id: -1, topics, ..Default::default() }));
        }

        let mut receive = |_: NodeId, response: OffsetForLeaderEpochResponse| -> Result<(), HintedError> {
            for topic in &response.topics {
                for entry in &topic.partitions {
                    let partition = TopicPartition::new(&topic.topic, PartitionIndex(entry.partition));
                    let Some((epoch, end)) = unconfirmed.get(&partition).copied() else { continue };
                    check_code(&partition, entry.error_code)?;

                    // A leader that returns an earlier epoch may have other records below the same offset.
                    if entry.leader_epoch == epoch.0 && entry.end_offset >= end.0 {
                        unconfirmed.remove(&partition);
                    }
                }
            }
            Ok(())
        };
        self.send_all(requests, i16::MAX, &mut receive).await?;
        Ok(unconfirmed.into_keys().next())
    }
}

/// Adds what one broker knows to a listing. A topic is absent only if no broker has it.
pub(super) fn merge(
    layout: &mut Layout,
    response: &MetadataResponse,
    is_wanted: &dyn Fn(&str) -> bool,
) -> Result<(), HintedError> {
    let weigh = |name: &Text, topic: &ListedTopic| name.len() + (1 + topic.leaders.len()) * ENTRY_BYTES;
    let mut bytes: usize = layout.topics.iter().map(|(name, topic)| weigh(name, topic)).sum();
    bytes += layout.hidden.iter().map(|name| name.len() + ENTRY_BYTES).sum::<usize>();
    for topic in &response.topics {
        let Some(name) = topic.name.as_ref().filter(|name| is_wanted(name)) else { continue };
        match topic.error_code {
            ErrorCode::UnknownTopicOrPartition => {}
            ErrorCode::TopicAuthorizationFailed => {
                layout.hidden.insert(name.detached());
                bytes += name.len() + ENTRY_BYTES;
            }
            code => {
                check_code(format_args!("topic {}", excerpt(name)), code)?;
                let id = TopicId(topic.topic_id);
                bytes -= layout.topics.get(name).map_or(0, |known| weigh(name, known));
                let known =
                    layout.topics.entry(name.detached()).or_insert(ListedTopic { id, leaders: BTreeMap::new() });
                if known.id != id {
                    return Err(HintedError::new(format!(
                        "the source's brokers disagree about topic {}",
                        excerpt(name)
                    )));
                }
                for partition in topic.partitions.iter().filter(|partition| partition.partition_index >= 0) {
                    let node = (partition.leader_id >= 0).then_some(NodeId(partition.leader_id));
                    let leader = Leader { epoch: LeaderEpoch(partition.leader_epoch), node };
                    let newest = known.leaders.entry(PartitionIndex(partition.partition_index)).or_insert(leader);
                    *newest = leader.max(*newest);
                }
                bytes += weigh(name, known);
            }
        }
        if bytes > MAX_LAYOUT_BYTES {
            let error = HintedError::new("the source has too many matching topics and partitions");
            return Err(error.with_hint("choose fewer with `dohle mirror alter --topics`"));
        }
    }
    Ok(())
}

fn find_leader(layout: &Layout, partition: &TopicPartition) -> Result<(NodeId, LeaderEpoch), HintedError> {
    let leader = layout.leader_of(partition).and_then(|leader| Some((leader.node?, leader.epoch)));
    leader.ok_or_else(|| HintedError::new(format!("partition {partition} has no leader at the source")))
}

/// Fails if the source has returned an error for `subject`.
pub(super) fn check_code(subject: impl std::fmt::Display, code: ErrorCode) -> Result<(), HintedError> {
    if code.is_error() {
        return Err(HintedError::new(format!("the source failed to describe {subject}: {code}")));
    }
    Ok(())
}

fn no_offset(partition: &TopicPartition) -> HintedError {
    HintedError::new(format!("the source reported no offset for {partition}"))
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;

    use super::*;
    use crate::client::tests::broker::MockBrokers;
    use crate::client::tests::cluster;

    #[tokio::test(start_paused = true)]
    async fn a_reading_goes_on_after_a_timeout_has_closed_a_connection() {
        let source = cluster(&MockBrokers::new());
        let mut brokers = SourceBrokers::default();
        brokers.connect(&source).await.unwrap();

        // A request that times out does the same.
        let closed = brokers.connection(NodeId(1)).unwrap().clone();
        closed.close();
        while closed.is_open() {
            yield_now().await;
        }
        let request = MetadataRequest::default();
        assert!(closed.call(&request, REQUEST_TIMEOUT).await.is_err());

        brokers.reconnect(&source).await.unwrap();
        brokers.connection(NodeId(1)).unwrap().call(&request, REQUEST_TIMEOUT).await.unwrap();
    }
}
