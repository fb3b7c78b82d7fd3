//! Writes records for the console commands, and chooses their partitions as Java's default partitioner does.
//!
//! A record with a key goes to the partition that the key's murmur2 hash selects. Records without a key stay on one
//! partition until they fill a batch, and then move to the next one (KIP-794).

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::cluster::QUERY_TIMEOUT;
use super::{ClientError, KafkaCluster, NewRecord, Producer, ProducerOptions, TopicView, WriteSettings};
use crate::base::ids::{Offset, PartitionIndex};
use crate::base::sync::Mutex;
use crate::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use crate::kafka_wire::{ErrorCode, Text};

/// The default `batch.size` of Java's producer.
pub(crate) const JAVA_BATCH_BYTES: usize = 16 * 1024;

/// A producer with a partitioner.
pub(crate) struct RecordWriter {
    producer: Producer,
    partitioner: Mutex<Partitioner>,
}

impl RecordWriter {
    /// Creates a writer. `seed` selects the first partition for records without a key.
    pub(crate) fn new(cluster: &KafkaCluster, options: ProducerOptions, settings: WriteSettings, seed: u64) -> Self {
        let partitioner = Partitioner { sticky: seed as u32, remaining_bytes: 0, batch_bytes: options.batch_bytes };
        Self { producer: Producer::with_settings(cluster, options, settings), partitioner: Mutex::new(partitioner) }
    }

    /// Chooses the partition of a record.
    pub(crate) fn choose_partition(&self, topic: &TopicView, record: &NewRecord) -> PartitionIndex {
        self.partitioner.lock().choose(topic, record)
    }

    /// Writes the records, and returns the offset or the error of each.
    pub(crate) async fn write(
        &self,
        topic: &Text,
        records: impl IntoIterator<Item = (PartitionIndex, NewRecord)>,
    ) -> Vec<Result<Offset, ClientError>> {
        let send = |(partition, record)| self.producer.send_record(topic, partition, record);
        join_all(records.into_iter().map(send)).await
    }
}

struct Partitioner {
    /// The partition for records without a key, modulo the number of partitions.
    sticky: u32,
    /// How many more bytes that partition receives.
    remaining_bytes: usize,
    batch_bytes: usize,
}

impl Partitioner {
    fn choose(&mut self, topic: &TopicView, record: &NewRecord) -> PartitionIndex {
        let count = topic.partitions.len().max(1) as u32;
        if let Some(key) = &record.key {
            return PartitionIndex(((murmur2(key) & 0x7fff_ffff) % count) as i32);
        }
        if self.remaining_bytes == 0 {
            let next = PartitionIndex((self.sticky.wrapping_add(1) % count) as i32);
            let mut candidates = topic.partitions.range(next..).chain(topic.partitions.range(..next));
            let available = candidates.find(|(_, partition)| partition.leader.is_some());
            self.sticky = available.map_or(next, |(index, _)| *index).0 as u32;
            self.remaining_bytes = self.batch_bytes;
        }
        self.remaining_bytes = self.remaining_bytes.saturating_sub(record.size().max(1));
        PartitionIndex((self.sticky % count) as i32)
    }
}

/// Computes the 32-bit MurmurHash2 of `data`, with the seed that Kafka's clients use.
fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const MULTIPLIER: u32 = 0x5bd1_e995;
    let (words, tail) = data.as_chunks::<4>();
    let mut hash = SEED ^ data.len() as u32;
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        hash = hash.wrapping_mul(MULTIPLIER) ^ (word ^ (word >> 24)).wrapping_mul(MULTIPLIER);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| (word << 8) | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(MULTIPLIER);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(MULTIPLIER);
    hash ^ (hash >> 15)
}

impl KafkaCluster {
    /// Returns the current metadata of a topic, and waits for the topic if the broker does not know it yet. With
    /// `auto_create`, the broker creates a missing topic if its settings allow that.
    pub(crate) async fn wait_for_topic(
        &self,
        name: &Text,
        auto_create: bool,
        timeout: Duration,
    ) -> Result<TopicView, ClientError> {
        let topics = Some(vec![MetadataRequestTopic { name: Some(name.clone()), ..Default::default() }]);
        let request = MetadataRequest { topics, allow_auto_topic_creation: auto_create, ..Default::default() };
        let attempt = || async {
            self.refresh(std::slice::from_ref(name)).await?;
            if let Some(topic) = self.topic(name) {
                return Ok(topic);
            }
            // The cache does not keep the reason why a topic is missing.
            let response = self.call(&request, QUERY_TIMEOUT).await?;
            let code = response.topics.iter().map(|topic| topic.error_code).find(|code| code.is_error());
            Err(ClientError::rejected(name, code.unwrap_or(ErrorCode::LeaderNotAvailable), None))
        };
        self.retry_until(Instant::now() + timeout, attempt).await
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::base::ids::{LeaderEpoch, NodeId, TopicId, Uuid};
    use crate::client::PartitionView;

    fn topic(count: i32, offline: i32) -> TopicView {
        let partition = |index| {
            let leader = (index != offline).then_some(NodeId(1));
            (PartitionIndex(index), PartitionView { leader, epoch: LeaderEpoch(0), replicas: vec![], isr: vec![] })
        };
        TopicView { id: TopicId(Uuid::ZERO), partitions: (0..count).map(partition).collect() }
    }

    #[test]
    fn keys_go_to_the_partitions_that_murmur2_random_chooses() {
        // kcat wrote these keys to a topic of 97 partitions with `-X topic.partitioner=murmur2_random`.
        let expected =
            [("a", 49), ("ab", 36), ("abc", 77), ("foobar", 13), ("größe", 25), ("a-little-bit-long-string", 56)];
        let mut partitioner = Partitioner { sticky: 0, remaining_bytes: 0, batch_bytes: 1 };
        for (key, partition) in expected {
            let record = NewRecord { key: Some(Bytes::from(key)), ..Default::default() };
            assert_eq!(partitioner.choose(&topic(97, 49), &record), PartitionIndex(partition), "{key}");
        }
    }

    #[test]
    fn records_without_a_key_fill_a_batch_and_skip_offline_partitions() {
        let mut partitioner = Partitioner { sticky: 0, remaining_bytes: 0, batch_bytes: 8 };
        let record = NewRecord { value: Some(Bytes::from("four")), ..Default::default() };
        let chosen: Vec<i32> = (0..6).map(|_| partitioner.choose(&topic(3, 2), &record).0).collect();
        assert_eq!(chosen, [1, 1, 0, 0, 1, 1]);
    }
}
