//! Offsets: who may commit, what is told, and when they go.

use super::shard::*;
use crate::base::ids::{TopicId, Uuid};
use crate::coordinator::AppendError;
use crate::coordinator::group::records::{self, OffsetCommitKey, OffsetCommitValue, OffsetsRecord};
use crate::wire::messages::offset_commit::OffsetCommitRequest;
use crate::wire::messages::offset_delete::*;
use crate::wire::messages::offset_fetch::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use crate::wire::{ErrorCode, Text};

const HOUR: u64 = 60 * 60 * 1000;
const DAY: u64 = 24 * HOUR;

fn commit(shard: &mut Shard, version: i16, request: &OffsetCommitRequest) -> ErrorCode {
    let response = shard.with(|groups, env| groups.commit_offsets(env, version, request)).response;
    response.topics[0].partitions[0].error_code
}

#[test]
fn offsets_need_no_members() {
    let mut shard = Shard::new();
    assert_eq!(shard.committed(), -1);
    assert_eq!(shard.commit(None, 3), ErrorCode::None);
    assert_eq!((shard.committed(), shard.state().as_str()), (3, "Empty"));

    shard.stable_group(1);
    assert_eq!(shard.commit(None, 4), ErrorCode::UnknownMemberId);
    assert_eq!(shard.committed(), 3);
}

#[test]
fn commits_are_refused_as_their_version_knows_it() {
    let mut shard = Shard::new();
    let request = |topic: TopicId, partition: i32| commit_request(None, topic, partition, 1);
    assert_eq!(commit(&mut shard, 10, &request(TopicId(Uuid([1; 16])), 0)), ErrorCode::UnknownTopicId);
    assert_eq!(commit(&mut shard, 10, &request(ORDERS, 3)), ErrorCode::UnknownTopicOrPartition);
    assert_eq!(commit(&mut shard, 9, &request(ORDERS, 0)), ErrorCode::UnknownTopicOrPartition, "it has no name");

    let mut of_a_generation = request(ORDERS, 0);
    of_a_generation.generation_id_or_member_epoch = 1;
    assert_eq!(commit(&mut shard, 10, &of_a_generation), ErrorCode::GroupIdNotFound);
    of_a_generation.topics[0].name = "orders".into();
    assert_eq!(commit(&mut shard, 8, &of_a_generation), ErrorCode::IllegalGeneration);

    let mut wordy = request(ORDERS, 0);
    wordy.topics[0].partitions[0].committed_metadata = Some("much too long".into());
    assert_eq!(commit(&mut shard, 10, &wordy), ErrorCode::OffsetMetadataTooLarge);
    assert_eq!(shard.state(), "Dead", "nothing was written");

    for (failure, code) in [
        (AppendError::NotCoordinator, ErrorCode::NotCoordinator),
        (AppendError::NotAvailable, ErrorCode::CoordinatorNotAvailable),
        (AppendError::TooLarge, ErrorCode::InvalidCommitOffsetSize),
    ] {
        shard.log.fails = Some(failure);
        assert_eq!(shard.commit(None, 1), code);
    }
}

#[test]
fn offsets_expire_after_their_group_is_empty() {
    let mut shard = Shard::new();
    let member = shard.stable_group(1).remove(0);
    shard.commit(Some(&member), 9);
    for _ in 0..(8 * DAY / 40_000) {
        shard.pass(40_000);
        assert_eq!(shard.heartbeat(&member), ErrorCode::None);
    }
    assert_eq!(shard.committed(), 9, "its group reads the topic");
    shard.leave(&member.member_id);
    shard.pass(6 * DAY);
    assert_eq!(shard.committed(), 9);
    shard.pass(2 * DAY);
    assert_eq!((shard.committed(), shard.state().as_str()), (-1, "Dead"));
}

/// A group whose coordinator assigned, and which has lost its last member just now, long after its last commit.
fn consumer_group_that_is_left() -> Shard {
    let mut shard = Shard::new();
    shard.settings.offsets_retention_ms = HOUR as i64;
    shard.commit(None, 9);
    let epoch = shard.consumer_heartbeat("ada", 0).member_epoch;
    for _ in 0..(2 * HOUR / 40_000) {
        shard.pass(40_000);
        assert_eq!(shard.consumer_heartbeat("ada", epoch).error_code, ErrorCode::None);
    }
    assert_eq!(shard.consumer_heartbeat("ada", -1).error_code, ErrorCode::None);
    shard
}

#[test]
fn offsets_of_consumers_expire_after_their_group_is_empty() {
    let mut shard = consumer_group_that_is_left();
    shard.pass(HOUR / 2);
    assert_eq!(shard.committed(), 9);
    shard.fail_over();
    shard.pass(HOUR / 3);
    assert_eq!(shard.committed(), 9);
    shard.pass(HOUR / 2);
    assert_eq!((shard.committed(), shard.state().as_str()), (-1, "Dead"));
}

#[test]
fn empty_group_keeps_its_offsets_as_long_when_a_client_of_the_other_protocol_fails_to_join() {
    let mut shard = consumer_group_that_is_left();
    shard.pass(HOUR / 3);
    shard.join(&consumer()); // it is told its id, and never comes back
    shard.pass(HOUR / 3);
    assert_eq!(shard.committed(), 9);

    shard.log.fails_after = 1;
    shard.log.fails = Some(AppendError::NotAvailable);
    assert_eq!(shard.consumer_heartbeat("bob", 0).error_code, ErrorCode::CoordinatorNotAvailable);
    shard.log.fails = None;
    shard.pass(HOUR / 6);
    assert_eq!(shard.committed(), 9);
    shard.pass(HOUR / 2);
    assert_eq!(shard.committed(), -1);
}

#[test]
fn offsets_are_deleted_unless_they_are_in_use() {
    let mut shard = Shard::new();
    let member = shard.stable_group(1).remove(0);
    shard.commit(Some(&member), 9);
    let partitions = vec![0, 9].into_iter().map(|partition_index| OffsetDeleteRequestPartition { partition_index });
    let topics = vec![OffsetDeleteRequestTopic { name: "orders".into(), partitions: partitions.collect() }];
    let request = OffsetDeleteRequest { group_id: "g".into(), topics };
    let delete = |shard: &mut Shard| {
        let response = shard.with(|groups, env| groups.delete_offsets(env, &request)).response;
        let topic = response.topics.first();
        let beyond = topic.map(|topic| topic.partitions[1].error_code);
        assert_eq!(beyond, Some(ErrorCode::UnknownTopicOrPartition), "the topic has fewer partitions");
        topic.map_or(response.error_code, |topic| topic.partitions[0].error_code)
    };
    assert_eq!(delete(&mut shard), ErrorCode::GroupSubscribedToTopic);
    let delete_group = |shard: &mut Shard| shard.with(|groups, env| groups.delete(env, "g")).response;
    assert_eq!(delete_group(&mut shard), ErrorCode::NonEmptyGroup);

    shard.leave(&member.member_id);
    assert_eq!(delete(&mut shard), ErrorCode::None);
    assert_eq!(shard.committed(), -1);
    shard.commit(None, 10);
    assert_eq!(delete_group(&mut shard), ErrorCode::None);
    assert_eq!(delete_group(&mut shard), ErrorCode::GroupIdNotFound);
    shard.fail_over();
    assert_eq!((shard.committed(), shard.state().as_str()), (-1, "Dead"));
}

#[test]
fn offsets_go_with_their_topic() {
    let mut shard = Shard::new();
    shard.commit(None, 5);
    let other = TopicId(Uuid([1; 16]));
    shard.with(|groups, env| groups.topics_deleted(env, &[(other, "orders")]));
    assert_eq!(shard.committed(), 5, "an earlier topic had the same name");
    shard.with(|groups, env| groups.topics_deleted(env, &[(ORDERS, "orders")]));
    assert_eq!(shard.committed(), -1);
}

#[test]
fn group_with_a_long_name_and_many_offsets_is_deleted_in_parts() {
    let mut shard = Shard::new();
    let group = Text::from("g".repeat(2_000));
    for partition in 0..1_000 {
        let key = OffsetCommitKey { group: group.clone(), topic: "orders".into(), partition };
        let committed = OffsetsRecord::OffsetCommit(key, Some(OffsetCommitValue::default()));
        records::append(&mut shard.log, &[committed]).unwrap();
    }
    shard.fail_over();
    let delete = |shard: &mut Shard| shard.with(|groups, env| groups.delete(env, &group)).response;
    assert_eq!(delete(&mut shard), ErrorCode::None);
    assert_eq!(delete(&mut shard), ErrorCode::GroupIdNotFound);
}

#[test]
fn repeated_partitions_are_fetched_once() {
    let mut shard = Shard::new();
    shard.commit(None, 5);
    let topic =
        |partition_indexes| OffsetFetchRequestTopics { name: "orders".into(), partition_indexes, ..Default::default() };
    let topics = Some(vec![topic(vec![0, 0, 1, 0]), topic(vec![0, 2])]);
    let request = OffsetFetchRequestGroup { group_id: "g".into(), topics, ..Default::default() };
    let response = shard.with(|groups, env| groups.fetch_offsets(env, 9, false, &request)).response;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let fetched: Vec<_> = partitions.map(|partition| (partition.partition_index, partition.committed_offset)).collect();
    assert_eq!(fetched, [(0, 5), (1, -1), (2, -1)]);
}
