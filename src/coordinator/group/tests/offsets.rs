//! Tests of committing, fetching, expiring and deleting offsets.

use super::harness::*;
use crate::base::ids::{TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::coordinator::AppendError;
use crate::coordinator::group::records::{self, OffsetCommitKey, OffsetCommitValue, OffsetsRecord};
use crate::coordinator::steps::Progress;
use crate::kafka_wire::messages::offset_commit::OffsetCommitRequest;
use crate::kafka_wire::messages::offset_delete::*;
use crate::kafka_wire::messages::offset_fetch::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use crate::kafka_wire::{ErrorCode, Text};

const HOUR: u64 = 60 * 60 * 1000;
const DAY: u64 = 24 * HOUR;

fn commit(shard: &mut TestShard, version: i16, request: &OffsetCommitRequest) -> ErrorCode {
    let response = shard.with(|groups, env| groups.commit_offsets(env, version, request)).response;
    response.topics[0].partitions[0].error_code
}

#[test]
fn offsets_can_be_committed_without_joining() {
    let mut shard = TestShard::new();
    assert_eq!(shard.committed(), -1);
    assert_eq!(shard.commit(None, 3), ErrorCode::None);
    assert_eq!((shard.committed(), shard.state().as_str()), (3, "Empty"));

    shard.stable_group(1);
    assert_eq!(shard.commit(None, 4), ErrorCode::UnknownMemberId);
    assert_eq!(shard.committed(), 3);
}

#[test]
fn commit_errors_depend_on_the_request_version() {
    let mut shard = TestShard::new();
    let request = |topic: TopicId, partition: i32| commit_request(None, topic, partition, 1);
    assert_eq!(commit(&mut shard, 10, &request(TopicId(Uuid([1; 16])), 0)), ErrorCode::UnknownTopicId);
    assert_eq!(commit(&mut shard, 10, &request(ORDERS, 3)), ErrorCode::UnknownTopicOrPartition);
    assert_eq!(commit(&mut shard, 9, &request(ORDERS, 0)), ErrorCode::UnknownTopicOrPartition, "v9 needs a topic name");

    let mut with_generation = request(ORDERS, 0);
    with_generation.generation_id_or_member_epoch = 1;
    assert_eq!(commit(&mut shard, 10, &with_generation), ErrorCode::GroupIdNotFound);
    with_generation.topics[0].name = "orders".into();
    assert_eq!(commit(&mut shard, 8, &with_generation), ErrorCode::IllegalGeneration);

    let mut oversized = request(ORDERS, 0);
    oversized.topics[0].partitions[0].committed_metadata = Some("much too long".into());
    assert_eq!(commit(&mut shard, 10, &oversized), ErrorCode::OffsetMetadataTooLarge);
    assert_eq!(shard.state(), "Dead", "rejected commits should not create the group");

    for (failure, code) in [
        (AppendError::NotCoordinator, ErrorCode::NotCoordinator),
        (AppendError::NotAvailable, ErrorCode::CoordinatorNotAvailable),
        (AppendError::TooLarge, ErrorCode::InvalidCommitOffsetSize),
    ] {
        shard.log.error = Some(failure);
        assert_eq!(shard.commit(None, 1), code);
    }
}

#[test]
fn offsets_expire_after_their_group_is_empty() {
    let mut shard = TestShard::new();
    let member = shard.stable_group(1).remove(0);
    shard.commit(Some(&member), 9);
    for _ in 0..(8 * DAY / 40_000) {
        shard.advance(40_000);
        assert_eq!(shard.heartbeat(&member), ErrorCode::None);
    }
    assert_eq!(shard.committed(), 9, "offsets of a subscribed topic should not expire");
    shard.leave(&member.member_id);
    shard.advance(6 * DAY);
    assert_eq!(shard.committed(), 9);
    shard.advance(2 * DAY);
    assert_eq!((shard.committed(), shard.state().as_str()), (-1, "Dead"));
}

/// Creates a consumer group (KIP-848) that has just become empty. Its last offset commit was two hours ago.
fn emptied_consumer_group() -> TestShard {
    let mut shard = TestShard::new();
    shard.settings.offsets_retention_ms = HOUR as i64;
    shard.commit(None, 9);
    let epoch = shard.consumer_heartbeat("ada", 0).member_epoch;
    for _ in 0..(2 * HOUR / 40_000) {
        shard.advance(40_000);
        assert_eq!(shard.consumer_heartbeat("ada", epoch).error_code, ErrorCode::None);
    }
    assert_eq!(shard.consumer_heartbeat("ada", -1).error_code, ErrorCode::None);
    shard
}

#[test]
fn consumer_group_offsets_expire_after_the_group_is_empty() {
    let mut shard = emptied_consumer_group();
    shard.advance(HOUR / 2);
    assert_eq!(shard.committed(), 9);
    shard.fail_over();
    shard.advance(HOUR / 3);
    assert_eq!(shard.committed(), 9);
    shard.advance(HOUR / 2);
    assert_eq!((shard.committed(), shard.state().as_str()), (-1, "Dead"));
}

#[test]
fn failed_join_with_the_other_protocol_does_not_change_offset_expiry() {
    let mut shard = emptied_consumer_group();
    shard.advance(HOUR / 3);
    shard.join(&consumer()); // the client gets a member ID but never rejoins
    shard.advance(HOUR / 3);
    assert_eq!(shard.committed(), 9);

    shard.log.fail_after = 1;
    shard.log.error = Some(AppendError::NotAvailable);
    assert_eq!(shard.consumer_heartbeat("bob", 0).error_code, ErrorCode::CoordinatorNotAvailable);
    shard.log.error = None;
    shard.advance(HOUR / 6);
    assert_eq!(shard.committed(), 9);
    shard.advance(HOUR / 2);
    assert_eq!(shard.committed(), -1);
}

#[test]
fn offsets_are_deleted_unless_they_are_in_use() {
    let mut shard = TestShard::new();
    let member = shard.stable_group(1).remove(0);
    shard.commit(Some(&member), 9);
    let partitions = vec![0, 9].into_iter().map(|partition_index| OffsetDeleteRequestPartition { partition_index });
    let topics = vec![OffsetDeleteRequestTopic { name: "orders".into(), partitions: partitions.collect() }];
    let request = OffsetDeleteRequest { group_id: "g".into(), topics };
    let delete = |shard: &mut TestShard| {
        let response = shard.with(|groups, env| groups.delete_offsets(env, &request)).response;
        let topic = response.topics.first();
        let out_of_range = topic.map(|topic| topic.partitions[1].error_code);
        assert_eq!(out_of_range, Some(ErrorCode::UnknownTopicOrPartition), "partition 9 does not exist");
        topic.map_or(response.error_code, |topic| topic.partitions[0].error_code)
    };
    assert_eq!(delete(&mut shard), ErrorCode::GroupSubscribedToTopic);
    let delete_group = |shard: &mut TestShard| shard.with(|groups, env| groups.delete(env, "g")).response;
    assert_eq!(delete_group(&mut shard), Err(ErrorCode::NonEmptyGroup));

    shard.leave(&member.member_id);
    assert_eq!(delete(&mut shard), ErrorCode::None);
    assert_eq!(shard.committed(), -1);
    shard.commit(None, 10);
    assert_eq!(delete_group(&mut shard), Ok(Progress::Done));
    assert_eq!(delete_group(&mut shard), Err(ErrorCode::GroupIdNotFound));
    shard.fail_over();
    assert_eq!((shard.committed(), shard.state().as_str()), (-1, "Dead"));
}

#[test]
fn offsets_are_deleted_with_their_topic() {
    let mut shard = TestShard::new();
    shard.commit(None, 5);
    shard.with(|groups, env| groups.on_topics_deleted(env, &["orders"]));
    assert_eq!(shard.committed(), 5, "the deleted topic had the same name but a different ID");
    shard.erase_offsets_of_orders();
    assert_eq!(shard.committed(), -1);
}

#[test]
fn group_with_a_long_name_and_many_offsets_is_deleted_in_chunks() {
    let mut shard = TestShard::new();
    let group = Text::from("g".repeat(2_000));
    for partition in 0..1_000 {
        let key = OffsetCommitKey { group: group.clone(), topic: "orders".into(), partition };
        let committed = OffsetsRecord::OffsetCommit(key, Some(OffsetCommitValue::default()));
        records::append(&mut shard.log, &Owner::CLUSTER, &[committed]).unwrap();
    }
    shard.fail_over();
    let delete = |shard: &mut TestShard| shard.with(|groups, env| groups.delete(env, &group)).response;
    shard.log.max_batch_bytes = 50_000; // less than one step
    let result = std::iter::repeat_with(|| delete(&mut shard)).find(|result| *result != Ok(Progress::Unfinished));
    assert_eq!(result, Some(Ok(Progress::Done)));
    assert_eq!(delete(&mut shard), Err(ErrorCode::GroupIdNotFound));
}

#[test]
fn repeated_partitions_are_fetched_once() {
    let mut shard = TestShard::new();
    shard.commit(None, 5);
    let topic =
        |partition_indexes| OffsetFetchRequestTopics { name: "orders".into(), partition_indexes, ..Default::default() };
    let topics = Some(vec![topic(vec![0, 0, 1, 0]), topic(vec![0, 2])]);
    let request = OffsetFetchRequestGroup { group_id: "g".into(), topics, ..Default::default() };
    let response = shard.with(|groups, env| groups.fetch_offsets(env, 9, false, &request, None)).response.0;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let fetched: Vec<_> = partitions.map(|partition| (partition.partition_index, partition.committed_offset)).collect();
    assert_eq!(fetched, [(0, 5), (1, -1), (2, -1)]);
}
