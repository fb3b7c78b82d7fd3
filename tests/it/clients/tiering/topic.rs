//! A topic with one partition, in which a test knows every segment and record without depending on a timer.
//!
//! Each batch has ten records, whose values are their offsets. Its timestamps are more than `segment.ms` after those of
//! the batch before it, so it closes that one's segment. Every batch but the last is therefore uploaded and then
//! deleted locally. The last one, the *tail*, is only on the disks.
//!
//! A test may append at most 16 batches, because a log postpones further rolls of small segments. All replicas must be
//! in sync for each, because a follower that receives two batches at once puts them in one segment.

use std::ops::Range;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::ids::{ProducerEpoch, ProducerId, Uuid};
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsTopic,
};
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::record::{Batch, BatchBuilder};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use crate::clients::failover::next_record;
use crate::clients::{create_topic, to_record};
use crate::cluster::Cluster;
use crate::kafka_api::WireClient;
use crate::kafka_api::wire::{now, produce_request};
use crate::process::{TIMEOUT, eventually, poll_until};

/// The name of the topic, which is the one that `share_groups::Worker` reads.
pub(super) const JOBS: &str = "jobs";

pub(super) const BATCH_RECORDS: i64 = 10;

/// The difference between the timestamps of two batches, and the age of the first one.
pub(super) const BATCH_INTERVAL_MS: i64 = 30 * 60_000;
const FIRST_AGE_MS: i64 = 20 * BATCH_INTERVAL_MS;

/// The special timestamps of ListOffsets.
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
pub(super) const MAX_TIMESTAMP: i64 = -3;
pub(super) const EARLIEST_LOCAL: i64 = -4;
pub(super) const LATEST_TIERED: i64 = -5;
pub(super) const EARLIEST_PENDING_UPLOAD: i64 = -6;

pub(super) const TIERED: (&str, &str) = ("remote.storage.enable", "true");

/// The settings that close a segment only for a batch's timestamp, and delete it locally as soon as that is allowed.
pub(super) const SEGMENT_SETTINGS: [(&str, &str); 4] = [
    ("segment.ms", "1200000"),
    ("dohle.remote.roll.ms", "86400000"),
    ("local.retention.ms", "1"),
    ("file.delete.delay.ms", "0"),
];

#[derive(Clone)]
pub(super) struct Topic {
    name: &'static str,
    /// The address of the cluster's first node, which must be running whenever the topic is used.
    bootstrap: String,
    first_timestamp: i64,
    /// The batches that have been appended, each by a producer of its own.
    pub batches: Vec<Bytes>,
}

impl Topic {
    /// Creates a tiered topic on a single node. Returns when all of its `batches` but the tail are only in the store.
    pub fn create_tiered(cluster: &Cluster, batches: usize) -> Self {
        create_topic(&cluster.client(), JOBS, (1, 1), &[&SEGMENT_SETTINGS[..], &[TIERED]].concat());
        let mut topic = Self::new(cluster, JOBS);
        topic.append(batches);
        topic.wait_until_tiered();
        topic
    }

    /// Returns a handle for an existing topic.
    pub fn new(cluster: &Cluster, name: &'static str) -> Self {
        let bootstrap = cluster.kafka(1).to_owned();
        Self { name, bootstrap, first_timestamp: now().0 - FIRST_AGE_MS, batches: Vec::new() }
    }

    /// Returns a handle for a copy of this topic in another cluster.
    pub fn copy_in(&self, cluster: &Cluster) -> Self {
        Self { bootstrap: cluster.kafka(1).to_owned(), ..self.clone() }
    }

    /// Makes the next batches differ from those of other copies, even if their producers get the same ids.
    pub fn diverge(&mut self) {
        self.first_timestamp += 1;
    }

    pub fn end(&self) -> i64 {
        self.batches.len() as i64 * BATCH_RECORDS
    }

    /// Returns the first offset of the tail.
    pub fn tail(&self) -> i64 {
        self.end() - BATCH_RECORDS
    }

    pub fn timestamp_of(&self, offset: i64) -> i64 {
        self.first_timestamp + offset / BATCH_RECORDS * BATCH_INTERVAL_MS + offset % BATCH_RECORDS
    }

    /// Connects to the leader that the first node knows, and returns the topic's id too.
    pub fn connect_to_leader(&self) -> Option<(WireClient, Uuid)> {
        let topics = Some(vec![MetadataRequestTopic { name: Some(self.name.into()), ..Default::default() }]);
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        let metadata = WireClient::connect(&self.bootstrap).call(12, &request);
        let leader_id = metadata.topics[0].partitions.first()?.leader_id;
        let leader = metadata.brokers.iter().find(|broker| broker.node_id == leader_id)?;
        let wire = WireClient::try_connect(&format!("{}:{}", leader.host, leader.port)).ok()?;
        Some((wire, metadata.topics[0].topic_id))
    }

    #[track_caller]
    pub fn append(&mut self, batches: usize) {
        for _ in 0..batches {
            let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
            let init = || WireClient::connect(&self.bootstrap).call(5, &request);
            let producer = poll_until("a producer gets an id", init, |response| !response.error_code.is_error());

            let id = ProducerId(producer.producer_id);
            let mut builder = BatchBuilder::idempotent(id, ProducerEpoch(producer.producer_epoch), 0);
            for offset in self.end()..self.end() + BATCH_RECORDS {
                builder.push(WallMillis(self.timestamp_of(offset)), None, Some(offset.to_string().as_bytes()), &[]);
            }
            let bytes: Vec<u8> = builder.build().parts().map(|part| &part[..]).concat();
            self.batches.push(bytes.into());
            self.send(self.batches.len() - 1);
        }
    }

    /// Sends the batch with this index, and checks that the leader acknowledges it at its proper offset. The leader
    /// must thus recognise a batch that it has got before.
    #[track_caller]
    pub fn send(&self, index: usize) {
        let attempt = || {
            let (mut wire, topic_id) = self.connect_to_leader()?;
            let response = wire.call_latest(&produce_request(topic_id, 0, self.batches[index].clone()));
            let partition = &response.responses[0].partition_responses[0];
            Some((partition.error_code, partition.base_offset))
        };
        let is_final = |outcome: &Option<(ErrorCode, i64)>| outcome.is_some_and(|(code, _)| !code.is_retriable());
        let outcome = poll_until("the leader accepts a batch", attempt, is_final);
        assert_eq!(outcome, Some((ErrorCode::None, index as i64 * BATCH_RECORDS)));
    }

    /// Sends one ListOffsets request.
    pub fn try_look_up(&self, timestamp: i64) -> Result<ListOffsetsPartitionResponse, ErrorCode> {
        let (mut wire, _) = self.connect_to_leader().ok_or(ErrorCode::LeaderNotAvailable)?;
        let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: self.name.into(), partitions, ..Default::default() }];
        let mut response = wire.call(11, &ListOffsetsRequest { replica_id: -1, topics, ..Default::default() });
        let found = response.topics[0].partitions.remove(0);
        if found.error_code.is_error() { Err(found.error_code) } else { Ok(found) }
    }

    /// Returns the offset in the first ListOffsets response that has no error.
    #[track_caller]
    pub fn look_up(&self, timestamp: i64) -> i64 {
        eventually(&format!("{timestamp} is looked up"), || self.try_look_up(timestamp)).offset
    }

    #[track_caller]
    pub fn wait_for_offset(&self, timestamp: i64, expected: i64) {
        let look_up = || self.try_look_up(timestamp).map(|found| found.offset);
        poll_until(&format!("{timestamp} leads to offset {expected}"), look_up, |found| *found == Ok(expected))
            .unwrap();
    }

    /// Waits until the leader has only the tail on its disk.
    #[track_caller]
    pub fn wait_until_tiered(&self) {
        self.wait_for_offset(LATEST_TIERED, self.tail() - 1);
        self.wait_for_offset(EARLIEST_LOCAL, self.tail());
    }

    /// Sends one fetch to the leader, and returns the offsets of the records from `offset` on.
    pub fn try_fetch(&self, offset: i64) -> Result<Vec<i64>, ErrorCode> {
        let (mut wire, topic_id) = self.connect_to_leader().ok_or(ErrorCode::LeaderNotAvailable)?;
        let fetched = fetch(&mut wire, topic_id, offset, "");
        if fetched.error_code.is_error() {
            return Err(fetched.error_code);
        }
        let mut offsets = decode_offsets(fetched.records.map(|records| records.bytes().clone()).unwrap_or_default());
        offsets.retain(|found| *found >= offset);
        Ok(offsets)
    }

    /// Checks that fetches return these records without a gap, and with no error that a consumer would not retry.
    #[track_caller]
    pub fn assert_readable(&self, offsets: Range<i64>) {
        let mut next = offsets.start;
        while next < offsets.end {
            let is_final = |result: &Result<Vec<i64>, ErrorCode>| !is_pending(result);
            let found = poll_until(&format!("offset {next} is read"), || self.try_fetch(next), is_final).unwrap();
            assert_eq!(found, Vec::from_iter(next..next + found.len() as i64));
            next += found.len() as i64;
        }
    }

    /// Checks that a fetch gets the retriable storage error, and before it neither records nor a final error (T5).
    #[track_caller]
    pub fn assert_unreadable(&self, offset: i64) {
        let is_final =
            |result: &Result<Vec<i64>, ErrorCode>| *result == Err(ErrorCode::KafkaStorageError) || !is_pending(result);
        let result = poll_until(&format!("a fetch of offset {offset} fails"), || self.try_fetch(offset), is_final);
        assert_eq!(result, Err(ErrorCode::KafkaStorageError), "offset {offset}");
    }

    /// Waits until the topic starts at this offset, and checks that exactly the records from there on can be read.
    #[track_caller]
    pub fn wait_for_start(&self, start: i64) {
        self.wait_for_offset(EARLIEST, start);
        self.assert_readable(start..self.end());
        if start > 0 {
            let result = poll_until("the leader responds", || self.try_fetch(start - 1), |result| !is_pending(result));
            assert_eq!(result, Err(ErrorCode::OffsetOutOfRange));
        }
    }

    /// Returns a librdkafka consumer that starts at `offset`, and fails if it ever has to reset its position.
    pub fn consume_from(&self, client: &ClientConfig, offset: i64) -> BaseConsumer {
        let mut config = client.clone();
        config.set("group.id", "by hand").set("enable.auto.commit", "false").set("auto.offset.reset", "error");
        let consumer: BaseConsumer = config.create().unwrap();
        let mut assigned = TopicPartitionList::new();
        assigned.add_partition_offset(self.name, 0, Offset::Offset(offset)).unwrap();
        consumer.assign(&assigned).unwrap();
        consumer
    }
}

/// Returns whether a consumer would repeat the fetch that had this result.
fn is_pending(result: &Result<Vec<i64>, ErrorCode>) -> bool {
    match result {
        Ok(offsets) => offsets.is_empty(),
        Err(code) => *code != ErrorCode::OffsetOutOfRange && code.is_retriable(),
    }
}

/// Sends one fetch for the first partition, as a consumer in `rack`.
pub(super) fn fetch(wire: &mut WireClient, topic_id: Uuid, fetch_offset: i64, rack: &str) -> PartitionData {
    let partitions = vec![FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
    let request = FetchRequest { max_wait_ms: 100, min_bytes: 1, rack_id: rack.into(), topics, ..Default::default() };
    wire.call(17, &request).responses[0].partitions.remove(0)
}

/// Returns the offsets of the records in whole batches, after it has verified their checksums and values.
pub(super) fn decode_offsets(mut bytes: Bytes) -> Vec<i64> {
    let mut offsets = Vec::new();
    while let Ok(batch) = Batch::split_from(&mut bytes) {
        batch.verify().unwrap();
        for record in batch.records().unwrap() {
            let record = record.unwrap();
            assert_eq!(record.value, Some(Bytes::from(record.offset.0.to_string())));
            offsets.push(record.offset.0);
        }
    }
    offsets
}

/// Checks that these are the next records that a consumer receives.
#[track_caller]
pub(super) fn assert_consumes(consumer: &BaseConsumer, offsets: Range<i64>) {
    for offset in offsets {
        let receive = || next_record(consumer, TIMEOUT).map(|message| to_record(&message)).ok_or("no record");
        let record = eventually(&format!("the consumer receives offset {offset}"), receive);
        assert_eq!((record.offset, record.number as i64), (offset, offset));
    }
}
