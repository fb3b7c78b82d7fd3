//! The client's cache of broker addresses and partition leaders. Performs no I/O.
//!
//! Some brokers have older metadata than others, so the cache never moves a partition back to an older leader epoch,
//! unless the topic has been recreated.

use std::collections::BTreeMap;
use std::fmt;

use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId, Uuid};
use crate::kafka_wire::messages::metadata::{MetadataResponse, MetadataResponsePartition, MetadataResponseTopic};
use crate::kafka_wire::{ErrorCode, Text};

/// The most brokers that are cached, and the longest host name that DNS allows.
const MAX_BROKERS: usize = 4_096;
const MAX_HOST_BYTES: usize = 255;

/// The estimated memory of the topics at which the cache is emptied. A mirror's source is not trusted, and could name
/// other topics and partitions in each response.
const MAX_CACHE_BYTES: usize = 256 * 1024 * 1024;
const TOPIC_BYTES: usize = 1024;
const PARTITION_BYTES: usize = 128;

/// A topic name and partition index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TopicPartition {
    pub topic: Text,
    pub index: PartitionIndex,
}

impl TopicPartition {
    pub fn new(topic: &Text, index: PartitionIndex) -> Self {
        Self { topic: topic.clone(), index }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

/// A partition's leader and leader epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderAndEpoch {
    pub node: NodeId,
    pub epoch: LeaderEpoch,
}

/// A topic, as reported in a Metadata response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicView {
    pub id: TopicId,
    pub partitions: BTreeMap<PartitionIndex, PartitionView>,
}

/// A partition, as reported in a Metadata response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionView {
    /// The leader's node id, or `None` while the partition has no leader.
    pub leader: Option<NodeId>,
    pub epoch: LeaderEpoch,
    pub replicas: Vec<NodeId>,
    pub isr: Vec<NodeId>,
}

/// The cached brokers and topics.
#[derive(Default)]
pub(super) struct MetadataCache {
    brokers: BTreeMap<NodeId, String>,
    topics: BTreeMap<Text, TopicView>,
    /// The estimated memory of `topics`.
    bytes: usize,
}

impl MetadataCache {
    pub(super) fn brokers(&self) -> &BTreeMap<NodeId, String> {
        &self.brokers
    }

    pub(super) fn topic(&self, name: &str) -> Option<&TopicView> {
        self.topics.get(name)
    }

    pub(super) fn leader(&self, partition: &TopicPartition) -> Option<LeaderAndEpoch> {
        let cached = self.topics.get(&partition.topic)?.partitions.get(&partition.index)?;
        Some(LeaderAndEpoch { node: cached.leader?, epoch: cached.epoch })
    }

    pub(super) fn update(&mut self, response: &MetadataResponse) {
        self.brokers.clear();
        for broker in &response.brokers {
            self.add_broker(NodeId(broker.node_id), &broker.host, broker.port);
        }
        for topic in &response.topics {
            let Some(name) = &topic.name else { continue };
            self.bytes -= self.weigh(name);
            match topic.error_code {
                ErrorCode::None => self.update_topic(name, topic),
                ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => {
                    self.topics.remove(name);
                }
                _ => {} // keep the cached entry after a transient error
            }
            self.bytes += self.weigh(name);
            if self.bytes > MAX_CACHE_BYTES {
                self.topics.clear();
                self.bytes = 0;
            }
        }
    }

    fn add_broker(&mut self, node: NodeId, host: &str, port: i32) {
        if self.brokers.len() < MAX_BROKERS && host.len() <= MAX_HOST_BYTES {
            self.brokers.insert(node, address(host, port));
        }
    }

    /// Returns the estimated memory of a topic, or zero if it is not cached.
    fn weigh(&self, name: &str) -> usize {
        let Some(topic) = self.topics.get(name) else { return 0 };
        let nodes: usize = topic.partitions.values().map(|view| view.replicas.len() + view.isr.len()).sum();
        TOPIC_BYTES + name.len() + topic.partitions.len() * PARTITION_BYTES + nodes * size_of::<NodeId>()
    }

    fn update_topic(&mut self, name: &Text, response: &MetadataResponseTopic) {
        let id = TopicId(response.topic_id);
        let cached =
            self.topics.entry(name.detached()).or_insert_with(|| TopicView { id, partitions: BTreeMap::new() });
        if cached.id != id {
            *cached = TopicView { id, partitions: BTreeMap::new() };
        }
        for partition in &response.partitions {
            let index = PartitionIndex(partition.partition_index);
            let newer = PartitionView::from_response(partition);
            if cached.partitions.get(&index).is_none_or(|cached| cached.epoch <= newer.epoch) {
                cached.partitions.insert(index, newer);
            }
        }
    }

    /// Caches the leader that a broker named in an error response (KIP-951), if it is newer than the cached leader.
    pub(super) fn apply_hint(
        &mut self,
        partition: &TopicPartition,
        leader: LeaderAndEpoch,
        endpoint: Option<(&str, i32)>,
    ) {
        if let Some((host, port)) = endpoint {
            self.add_broker(leader.node, host, port);
        }
        let topic = self.topics.get_mut(&partition.topic);
        let cached = topic.and_then(|topic| topic.partitions.get_mut(&partition.index));
        if let Some(cached) = cached
            && leader.epoch > cached.epoch
            && self.brokers.contains_key(&leader.node)
        {
            cached.leader = Some(leader.node);
            cached.epoch = leader.epoch;
        }
    }
}

impl PartitionView {
    fn from_response(response: &MetadataResponsePartition) -> Self {
        Self {
            leader: (response.leader_id >= 0).then_some(NodeId(response.leader_id)),
            epoch: LeaderEpoch(response.leader_epoch),
            replicas: response.replica_nodes.iter().copied().map(NodeId).collect(),
            isr: response.isr_nodes.iter().copied().map(NodeId).collect(),
        }
    }
}

/// Groups per-partition values by topic, which is how Kafka requests list them.
pub(super) fn by_topic<T>(values: impl IntoIterator<Item = (TopicPartition, T)>) -> BTreeMap<Text, Vec<(i32, T)>> {
    let mut topics: BTreeMap<Text, Vec<(i32, T)>> = BTreeMap::new();
    for (partition, value) in values {
        topics.entry(partition.topic).or_default().push((partition.index.0, value));
    }
    topics
}

pub(super) fn address(host: &str, port: i32) -> String {
    let host = if host.contains(':') { &format!("[{host}]") } else { host };
    format!("{host}:{port}")
}

/// Returns whether a response entry refers to this topic. Newer API versions use the id, older ones the name.
pub(super) fn is_same_topic(name: &Text, id: Uuid, response_name: &Text, response_id: Uuid) -> bool {
    if response_id.is_zero() { name == response_name } else { id == response_id }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::messages::metadata::MetadataResponseBroker;

    const ORDERS: Text = Text::from_static("orders");

    fn response(id: u8, leader: i32, epoch: i32) -> MetadataResponse {
        const HOST: Text = Text::from_static("::1");
        let broker = |node_id| MetadataResponseBroker { node_id, host: HOST, port: 9092, ..Default::default() };
        let partition = MetadataResponsePartition { leader_id: leader, leader_epoch: epoch, ..Default::default() };
        let topic = MetadataResponseTopic {
            name: Some(ORDERS),
            topic_id: Uuid([id; 16]),
            partitions: vec![partition],
            ..Default::default()
        };
        MetadataResponse { brokers: vec![broker(1), broker(2)], topics: vec![topic], ..Default::default() }
    }

    fn leader(cache: &MetadataCache) -> Option<(i32, i32)> {
        let leader = cache.leader(&TopicPartition::new(&ORDERS, PartitionIndex(0)))?;
        Some((leader.node.0, leader.epoch.0))
    }

    #[test]
    fn stale_metadata_does_not_restore_an_old_leader() {
        let mut cache = MetadataCache::default();
        cache.update(&response(1, 1, 5));
        cache.update(&response(1, 2, 4));
        assert_eq!(leader(&cache), Some((1, 5)));
        cache.update(&response(1, 2, 6));
        assert_eq!(leader(&cache), Some((2, 6)));
        assert_eq!(cache.brokers()[&NodeId(1)], "[::1]:9092");
    }

    #[test]
    fn recreated_topic_resets_the_leader_epoch() {
        let mut cache = MetadataCache::default();
        cache.update(&response(1, 1, 5));
        cache.update(&response(2, 2, 0));
        assert_eq!(leader(&cache), Some((2, 0)));
    }

    #[test]
    fn hint_requires_a_newer_epoch_and_a_known_address() {
        let orders = TopicPartition::new(&ORDERS, PartitionIndex(0));
        let hinted = |node, epoch| LeaderAndEpoch { node: NodeId(node), epoch: LeaderEpoch(epoch) };
        let mut cache = MetadataCache::default();
        cache.update(&response(1, 1, 5));
        cache.apply_hint(&orders, hinted(2, 5), None);
        assert_eq!(leader(&cache), Some((1, 5)), "a leader hint without a newer epoch should be ignored");
        cache.apply_hint(&orders, hinted(3, 6), None);
        assert_eq!(leader(&cache), Some((1, 5)), "a leader hint without a known address should be ignored");
        cache.apply_hint(&orders, hinted(3, 6), Some(("c", 9092)));
        assert_eq!(leader(&cache), Some((3, 6)));
    }

    #[test]
    fn negative_leader_id_means_no_leader() {
        let mut cache = MetadataCache::default();
        cache.update(&response(1, -1, 5));
        assert_eq!(leader(&cache), None);
    }

    #[test]
    fn a_cluster_cannot_fill_the_cache_without_limit() {
        let mut cache = MetadataCache::default();
        let mut listing = response(1, 1, 5);
        listing.topics[0].partitions.clear();
        for number in 0..=MAX_CACHE_BYTES / TOPIC_BYTES {
            listing.topics[0].name = Some(number.to_string().into());
            cache.update(&listing);
        }
        assert!(cache.topic("0").is_none());

        let orders = TopicPartition::new(&ORDERS, PartitionIndex(0));
        for node in 0..=MAX_BROKERS as i32 {
            cache.apply_hint(&orders, LeaderAndEpoch { node: NodeId(node), epoch: LeaderEpoch(0) }, Some(("c", 1)));
        }
        assert_eq!(cache.brokers().len(), MAX_BROKERS);
    }
}
