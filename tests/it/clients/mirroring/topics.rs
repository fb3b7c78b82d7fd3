//! Fills topics and reads their batches back, with requests that Dohle and Kafka both serve.

use std::collections::BTreeSet;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::ids::{LeaderEpoch, Uuid};
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use dohle::record::{Batch, BatchBuilder, BatchHeader};
use rdkafka::producer::Producer;

use crate::clients::create_topic;
use crate::clients::transactions::{begin_with, payload_counts, produce_and_abort, produce_numbers};
use crate::cluster::Cluster;
use crate::kafka_api::coordinators::group_coordinator;
use crate::kafka_api::wire::{batch, now, produce_request};
use crate::kafka_api::{SET, TOPIC, WireClient, alter, change, describe};
use crate::process::{TIMEOUT, eventually, poll_until};

/// A topic with two partitions, and with plain records, an aborted transaction and a committed one.
pub(super) const ORDERS: &str = "orders";
/// A compacted topic with gaps, a batch that has lost some of its records, a tombstone and an abort marker.
pub(super) const COMPACTED: &str = "balances";
/// A compacted topic with several segments, from whose ends the cleaner has removed batches.
pub(super) const SEGMENTED: &str = "profiles";
/// A topic whose records before [`TRIMMED_START`] have been deleted.
pub(super) const TRIMMED: &str = "clicks";
pub(super) const TRIMMED_START: i64 = 150;

/// The number of records that each topic gets outside of transactions.
const PLAIN_RECORDS: usize = 200;
const ONE_DAY_MS: &str = "86400000";

/// The committed batches of a partition.
#[derive(PartialEq, Debug)]
pub(super) struct PartitionLog {
    pub start: i64,
    pub end: i64,
    /// The headers, without their leader epochs. Their checksums have been verified, so they stand for the records too.
    pub batches: Vec<BatchHeader>,
}

impl PartitionLog {
    fn has_open_transaction(&self) -> bool {
        let mut open = BTreeSet::new();
        for header in &self.batches {
            if header.attributes.is_control() {
                open.remove(&header.producer_id.0);
            } else if header.attributes.is_transactional() {
                open.insert(header.producer_id.0);
            }
        }
        !open.is_empty()
    }

    fn count_records(&self) -> i64 {
        self.batches.iter().map(|header| i64::from(header.count)).sum()
    }
}

/// Creates and fills [`ORDERS`].
pub(super) fn fill_orders(cluster: &Cluster, replicas: i32) {
    let client = cluster.client();
    create_topic(&client, ORDERS, (2, replicas), &[]);
    produce_numbers(&client, ORDERS, 0..PLAIN_RECORDS);
    produce_and_abort(&client, ORDERS, 1_000..1_050);
    begin_with(&client, "billing", ORDERS, "paid").commit_transaction(TIMEOUT).unwrap();
    wait_for_markers(cluster, ORDERS);
}

/// Waits until `read_committed` consumers see exactly the committed records of [`fill_orders`], and those in `later`.
#[track_caller]
pub(super) fn wait_for_committed_orders(cluster: &Cluster, later: &[&str]) {
    let mut expected: BTreeSet<String> = (0..PLAIN_RECORDS).map(|number| number.to_string()).collect();
    expected.insert("paid".to_owned());
    expected.extend(later.iter().map(ToString::to_string));

    let read = || {
        let found = payload_counts(&cluster.client(), ORDERS, "read_committed");
        let wrong: Vec<_> = found.iter().filter(|(value, times)| **times > 1 || !expected.contains(*value)).collect();
        assert!(wrong.is_empty(), "these records were aborted or repeated: {wrong:?}");
        found.len()
    };
    poll_until("every committed record is visible", read, |count| *count == expected.len());
}

/// Creates and fills [`TRIMMED`].
pub(super) fn fill_trimmed(cluster: &Cluster, replicas: i32) {
    create_topic(&cluster.client(), TRIMMED, (1, replicas), &[]);
    produce_numbers(&cluster.client(), TRIMMED, 0..PLAIN_RECORDS);
    trim(cluster, TRIMMED, TRIMMED_START);
}

/// Creates and fills [`COMPACTED`] on a single node, and has it compacted exactly once.
///
/// A second pass in either cluster could rewrite a marker, and the two logs would then differ for a legitimate reason.
pub(super) fn fill_compacted(cluster: &Cluster) {
    const SEGMENT_MS: i64 = 600_000;
    let client = cluster.client();
    let settings = [("cleanup.policy", "compact"), ("min.compaction.lag.ms", ONE_DAY_MS)];
    create_topic(&client, COMPACTED, (1, 1), &settings);
    set_setting(cluster, COMPACTED, "segment.ms", &SEGMENT_MS.to_string());

    append_batch(cluster, COMPACTED, &keyed_batch(now(), "before the gap", Some(b"kept")));
    produce_numbers(&client, COMPACTED, 0..PLAIN_RECORDS);
    produce_and_abort(&client, COMPACTED, 1_000..1_050);
    wait_for_markers(cluster, COMPACTED);
    append_batch(cluster, COMPACTED, &keyed_batch(now(), "7", None));

    // Only closed segments are compacted. A segment is closed when its timestamps would span more than `segment.ms`.
    let later = WallMillis(now().0 + 2 * SEGMENT_MS);
    append_batch(cluster, COMPACTED, &keyed_batch(later, "in a new segment", Some(b"kept")));
    set_setting(cluster, COMPACTED, "min.compaction.lag.ms", "0");
    wait_for_logs(cluster, COMPACTED, "the topic is compacted", |logs| logs[0].count_records() < 20);
    set_setting(cluster, COMPACTED, "min.compaction.lag.ms", ONE_DAY_MS);
}

/// Creates and fills [`SEGMENTED`], and returns the offsets of the records that no compaction removes.
pub(super) fn fill_segmented(cluster: &Cluster, replicas: i32) -> Vec<i64> {
    const SEGMENTS: i64 = 5;

    // A segment holds one pair of batches. The first fills more than half of it, so no two segments are ever merged.
    let settings =
        [("cleanup.policy", "compact"), ("internal.segment.bytes", "1024"), ("min.cleanable.dirty.ratio", "0")];
    create_topic(&cluster.client(), SEGMENTED, (1, replicas), &settings);
    for segment in 0..SEGMENTS {
        append_batch(cluster, SEGMENTED, &keyed_batch(now(), &segment.to_string(), Some(&[0; 600])));
        append_batch(cluster, SEGMENTED, &keyed_batch(now(), "overwritten", Some(&[0; 100])));
    }

    // The overwritten key stays in the last closed segment and in the active one.
    wait_for_logs(cluster, SEGMENTED, "the topic is compacted", |logs| logs[0].count_records() == SEGMENTS + 2);
    (0..SEGMENTS).map(|segment| 2 * segment).collect()
}

fn keyed_batch(time: WallMillis, key: &str, value: Option<&[u8]>) -> Bytes {
    let batch = BatchBuilder::new().record(time, Some(key.as_bytes()), value, &[]).build();
    batch.parts().map(|part| &part[..]).concat().into()
}

/// Waits until every transaction in a topic has its marker, which a coordinator writes after it has replied.
#[track_caller]
pub(super) fn wait_for_markers(cluster: &Cluster, topic: &str) -> Vec<PartitionLog> {
    wait_for_logs(cluster, topic, "no transaction is open", |logs| !logs.iter().any(PartitionLog::has_open_transaction))
}

/// Waits until a topic can be read and its logs satisfy `is_done`, and returns them.
#[track_caller]
pub(super) fn wait_for_logs(
    cluster: &Cluster,
    topic: &str,
    what: &str,
    is_done: impl Fn(&[PartitionLog]) -> bool,
) -> Vec<PartitionLog> {
    let read = || try_read_logs(cluster, topic);
    poll_until(&format!("{what} in {topic}"), read, |logs| logs.as_deref().is_some_and(&is_done)).unwrap()
}

#[track_caller]
pub(super) fn read_logs(cluster: &Cluster, topic: &str) -> Vec<PartitionLog> {
    wait_for_logs(cluster, topic, "every partition has a leader", |_| true)
}

/// Waits until a topic has the same partitions, offsets and batches in both clusters.
#[track_caller]
pub(super) fn wait_for_copy(source: &Cluster, target: &Cluster, topic: &str) {
    let read = || [source, target].map(|cluster| try_read_logs(cluster, topic));
    poll_until(&format!("{topic} is copied"), read, |[original, copy]| original.is_some() && original == copy);
}

/// Returns a topic's id and the address of each partition's leader, if the first node knows all of them.
pub(super) fn find_leaders(cluster: &Cluster, topic: &str) -> Option<(Uuid, Vec<String>)> {
    let topics = Some(vec![MetadataRequestTopic { name: Some(topic.into()), ..Default::default() }]);
    let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    let mut found = WireClient::connect(cluster.kafka(1)).call(12, &request).topics.remove(0);
    found.partitions.sort_by_key(|partition| partition.partition_index);

    let mut leaders = Vec::new();
    for partition in &found.partitions {
        leaders.push(cluster.kafka(usize::try_from(partition.leader_id).ok()?).to_owned());
    }
    (!leaders.is_empty()).then_some((found.topic_id, leaders))
}

#[track_caller]
pub fn topic_id(cluster: &Cluster, topic: &str) -> Uuid {
    eventually(&format!("{topic} has leaders"), || find_leaders(cluster, topic).ok_or(())).0
}

/// Reads all partitions of a topic. Returns `None` if the topic or one of its leaders is missing.
fn try_read_logs(cluster: &Cluster, topic: &str) -> Option<Vec<PartitionLog>> {
    let (topic_id, leaders) = find_leaders(cluster, topic)?;
    let mut logs = Vec::new();
    for (index, leader) in (0..).zip(&leaders) {
        let mut wire = WireClient::try_connect(leader).ok()?;
        let start = read_start(&mut wire, topic, index)?;
        logs.push(read_batches(&mut wire, topic_id, index, start)?);
    }
    Some(logs)
}

fn read_start(wire: &mut WireClient, topic: &str, partition_index: i32) -> Option<i64> {
    const EARLIEST: i64 = -2;
    let partitions = vec![ListOffsetsPartition { partition_index, timestamp: EARLIEST, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: topic.into(), partitions, ..Default::default() }];
    let response = wire.try_call(7, &ListOffsetsRequest { replica_id: -1, topics, ..Default::default() })?;
    let found = &response.topics[0].partitions[0];
    (found.error_code == ErrorCode::None).then_some(found.offset)
}

fn read_batches(wire: &mut WireClient, topic_id: Uuid, partition: i32, start: i64) -> Option<PartitionLog> {
    let mut batches: Vec<BatchHeader> = Vec::new();
    loop {
        let fetch_offset = batches.last().map_or(start, |last| last.next_offset().0);
        let wanted = FetchPartition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
        let topics = vec![FetchTopic { topic_id, partitions: vec![wanted], ..Default::default() }];
        let response = wire.try_call(17, &FetchRequest { topics, ..Default::default() })?;
        let found = response.responses.first()?.partitions.first()?;
        if found.error_code.is_error() {
            return None;
        }
        if fetch_offset >= found.high_watermark {
            return Some(PartitionLog { start, end: found.high_watermark, batches });
        }

        let mut records = found.records.as_ref().filter(|records| !records.is_empty())?.bytes().clone();
        while let Ok(batch) = Batch::split_from(&mut records) {
            batch.verify().unwrap();
            batches.push(BatchHeader { leader_epoch: LeaderEpoch(-1), ..*batch.header() });
        }
        assert!(batches.last().is_some_and(|last| last.next_offset().0 > fetch_offset), "invalid batch: {records:?}");
    }
}

/// Sends a batch to the leader of a topic's first partition. Returns `None` if no leader is known.
fn try_append(cluster: &Cluster, topic: &str, batch: &Bytes) -> Option<ErrorCode> {
    let (topic_id, leaders) = find_leaders(cluster, topic)?;
    let response = WireClient::connect(&leaders[0]).call_latest(&produce_request(topic_id, 0, batch.clone()));
    Some(response.responses[0].partition_responses[0].error_code)
}

#[track_caller]
pub(super) fn append_batch(cluster: &Cluster, topic: &str, batch: &Bytes) {
    let send = || try_append(cluster, topic, batch);
    poll_until(&format!("{topic} accepts a record"), send, |code| *code == Some(ErrorCode::None));
}

/// Appends a batch of one record to a topic's first partition.
#[track_caller]
pub(super) fn append(cluster: &Cluster, topic: &str, value: &str) {
    append_batch(cluster, topic, &batch(value.as_bytes()));
}

/// Checks that a topic refuses producers with an error that they do not retry.
#[track_caller]
pub(super) fn assert_read_only(cluster: &Cluster, topic: &str) {
    let send = || try_append(cluster, topic, &batch(b"refused"));
    let code = poll_until("the leader responds", send, |code| code.is_some_and(|code| !code.is_retriable()));
    assert_eq!(code, Some(ErrorCode::PolicyViolation));
}

/// Deletes the records before `offset` in a topic's first partition.
#[track_caller]
pub fn trim(cluster: &Cluster, topic: &str, offset: i64) {
    let partitions = vec![DeleteRecordsPartition { offset, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: topic.into(), partitions, ..Default::default() }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 10_000, ..Default::default() };
    let send = || {
        let (_, leaders) = find_leaders(cluster, topic)?;
        Some(WireClient::connect(&leaders[0]).call_latest(&request).topics[0].partitions[0].error_code)
    };
    poll_until("the records are deleted", send, |code| *code == Some(ErrorCode::None));
}

/// Changes a topic's setting, and waits until the first node reports the new value.
#[track_caller]
pub fn set_setting(cluster: &Cluster, topic: &str, key: &str, value: &str) {
    let resource = || change(TOPIC, topic, &[(key, SET, Some(value))]);
    let send = || alter(&mut WireClient::connect(cluster.kafka(1)), vec![resource()])[0];
    poll_until("the setting is accepted", send, |code| *code == ErrorCode::None);
    wait_for_setting(cluster, topic, key, value);
}

#[track_caller]
pub fn wait_for_setting(cluster: &Cluster, topic: &str, key: &str, value: &str) {
    let read = || {
        let described = describe(&mut WireClient::connect(cluster.kafka(1)), TOPIC, topic);
        described.configs.into_iter().find(|setting| *setting.name == *key)?.value
    };
    poll_until(&format!("{topic} has {key}={value}"), read, |found| found.as_deref() == Some(value));
}

fn connect_to_coordinator(cluster: &Cluster, group: &str) -> WireClient {
    WireClient::connect(cluster.kafka(group_coordinator(cluster.kafka(1), group)))
}

/// Commits an offset in a topic's first partition, for a group without members.
#[track_caller]
pub fn commit(cluster: &Cluster, group: &str, topic: &str, committed_offset: i64) {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: topic.into(), partitions, ..Default::default() }];
    let request = OffsetCommitRequest { group_id: group.into(), topics, ..Default::default() };
    let send = || connect_to_coordinator(cluster, group).call(8, &request).topics[0].partitions[0].error_code;
    poll_until("the offset is committed", send, |code| *code == ErrorCode::None);
}

/// Returns a group's committed offset in a partition, or -1 if it has none.
#[track_caller]
pub fn read_commit(cluster: &Cluster, group: &str, topic: &str, index: i32) -> i64 {
    let wanted = OffsetFetchRequestTopic { name: topic.into(), partition_indexes: vec![index], ..Default::default() };
    let request = OffsetFetchRequest { group_id: group.into(), topics: Some(vec![wanted]), ..Default::default() };
    let send = || connect_to_coordinator(cluster, group).call(7, &request);
    let response = poll_until("the coordinator responds", send, |response| {
        !response.error_code.is_error() && !response.topics[0].partitions[0].error_code.is_error()
    });
    response.topics[0].partitions[0].committed_offset
}
