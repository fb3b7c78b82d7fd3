//! Tests that one call does a bounded amount of work however large the shard is, and that charges cover the log.

use super::harness::*;
use crate::base::ids::{MetadataIndex, ProducerId, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::coordinator::group::records::{self, OffsetCommitKey, OffsetCommitValue, OffsetsRecord};
use crate::coordinator::steps::Progress;
use crate::coordinator::tests::fixtures::LogEntry;
use crate::coordinator::totals::Totals;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::kafka_wire::messages::list_groups::ListGroupsRequest;
use crate::kafka_wire::messages::offset_commit::OffsetCommitRequest;
use crate::kafka_wire::messages::offset_delete::*;
use crate::kafka_wire::messages::offset_fetch::OffsetFetchRequestGroup;
use crate::kafka_wire::messages::txn_offset_commit::*;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::MetadataRecord;

/// More than one step may write, and far less than the state of each test.
const MAX_STEP_BYTES: usize = 300_000;

/// More offsets or groups than one step visits.
const MANY: i32 = 5_000;

fn long_id() -> Text {
    "a".repeat(32_000).into()
}

/// Appends offsets of a topic's first partitions to the log. The next failover loads them.
fn store(shard: &mut TestShard, group: &Text, topic: &str, partitions: i32) {
    let topic = Text::from(topic);
    for partition in 0..partitions {
        let key = OffsetCommitKey { group: group.clone(), topic: topic.clone(), partition };
        let value = OffsetCommitValue { offset: 1, ..Default::default() };
        records::append(&mut shard.log, &Owner::CLUSTER, &[OffsetsRecord::OffsetCommit(key, Some(value))]).unwrap();
    }
}

/// Creates a shard with offsets of the topic `orders`, in a group with a long id and then in the group `g`.
fn large_shard() -> TestShard {
    let mut shard = TestShard::new();
    store(&mut shard, &long_id(), "orders", 100);
    store(&mut shard, &"g".into(), "orders", MANY);
    shard.fail_over();
    shard
}

fn count_bytes(entries: &[LogEntry]) -> usize {
    let value_bytes = |entry: &LogEntry| entry.record.value.as_ref().map_or(0, |value| value.len());
    entries.iter().map(|entry| entry.record.key.len() + value_bytes(entry)).sum()
}

/// Runs one call, and checks how much it writes.
fn step<T>(shard: &mut TestShard, call: impl FnOnce(&mut TestShard) -> T) -> T {
    let before = shard.log.records.len();
    let result = call(shard);
    let written = count_bytes(&shard.log.records[before..]);
    assert!(written <= MAX_STEP_BYTES, "one call wrote {written} bytes");
    result
}

/// Ticks until no work is due, and returns the number of ticks.
fn finish(shard: &mut TestShard) -> usize {
    let mut ticks = 0;
    while shard.groups.next_deadline().is_some_and(|at| at <= Millis(shard.now)) {
        step(shard, |shard| shard.with(|groups, env| groups.tick(env)));
        ticks += 1;
    }
    ticks
}

fn delete_orders(shard: &mut TestShard) {
    step(shard, |shard| shard.with(|groups, env| groups.on_topics_deleted(env, &["orders"])));
}

fn count_offsets(shard: &TestShard) -> usize {
    shard.groups.by_id.values().map(|group| group.offsets.iter().count()).sum()
}

#[test]
fn offsets_of_a_deleted_topic_are_hidden_at_once_and_deleted_in_steps() {
    let mut shard = large_shard();
    delete_orders(&mut shard);
    assert!(count_offsets(&shard) > MANY as usize, "the sweep should not have reached the second group");
    assert_eq!(shard.committed(), -1);

    finish(&mut shard);
    assert_eq!(shard.totals.usage(), []);
    shard.fail_over();
    assert_eq!(count_offsets(&shard), 0);
}

#[test]
fn deleting_unrelated_topics_visits_the_offsets_in_steps() {
    let mut shard = large_shard();
    shard.with(|groups, env| groups.on_topics_deleted(env, &["traces"]));
    assert!(finish(&mut shard) >= 2);
    assert_eq!(count_offsets(&shard), 100 + MANY as usize);
}

#[test]
fn offsets_that_follow_a_topic_deletion_survive_its_sweep() {
    let mut shard = large_shard();
    delete_orders(&mut shard);
    shard.commit(None, 7);
    finish(&mut shard);
    assert_eq!((shard.committed(), count_offsets(&shard)), (7, 1));

    let mut shard = large_shard();
    delete_orders(&mut shard);
    shard.commit_in_transaction(ProducerId(1), None, 8);
    finish(&mut shard);
    shard.end_transaction(ProducerId(1), true).unwrap();
    assert_eq!(shard.committed(), 8);
}

#[test]
fn a_sweep_survives_failed_appends_and_is_repeated_for_a_later_deletion() {
    let mut shard = large_shard();
    store(&mut shard, &"a".into(), "traces", 1); // the first step passes this group
    shard.fail_over();
    shard.log.error = Some(AppendError::NotAvailable);
    delete_orders(&mut shard);
    shard.with(|groups, env| groups.on_topics_deleted(env, &["traces"]));
    assert_eq!(finish(&mut shard), 0);

    shard.log.error = None;
    shard.now += records::RETRY_BACKOFF_MS;
    finish(&mut shard);
    assert_eq!(count_offsets(&shard), 0);
}

#[test]
fn an_offset_with_a_retention_time_is_not_returned_for_a_later_topic_of_the_same_name() {
    let mut shard = TestShard::new();
    let request = OffsetCommitRequest { retention_time_ms: 60_000, ..commit_request(None, ORDERS, 0, 7) };
    shard.with(|groups, env| groups.commit_offsets(env, 10, &request));
    shard.fail_over();
    assert_eq!(shard.committed(), 7);

    // The coordinator is not notified of the deletion, as if it had taken over during the sweep.
    let successor = MetadataRecord::TopicCreated { topic: TopicId(Uuid([9; 16])), name: "orders".to_owned() };
    shard.image.apply(MetadataIndex(2), &MetadataRecord::TopicDeleted { topic: ORDERS });
    shard.image.apply(MetadataIndex(3), &successor);
    assert_eq!(shard.committed(), -1);
}

#[test]
fn offsets_expire_in_steps() {
    let mut shard = large_shard();
    shard.now += shard.settings.offsets_retention_ms as u64;
    finish(&mut shard);
    assert!(shard.groups.by_id.is_empty());
}

#[test]
fn a_group_is_closed_between_the_steps_of_its_deletion() {
    let mut shard = large_shard();
    let delete = |shard: &mut TestShard| shard.with(|groups, env| groups.delete(env, "g"));
    assert_eq!(delete(&mut shard).response, Ok(Progress::Unfinished));

    let closed = ErrorCode::CoordinatorNotAvailable;
    assert_eq!(shard.commit(None, 2), closed);
    assert_eq!(shard.commit_in_transaction(ProducerId(1), None, 2), closed);
    assert_eq!(shard.consumer_heartbeat("ada", 0).error_code, closed);
    let join = shard.join(&consumer());
    assert_eq!(shard.join_response(join).unwrap().error_code, closed);

    shard.advance(10_000);
    assert_eq!(shard.commit(None, 2), ErrorCode::None, "an abandoned deletion should not close the group forever");

    let mut reply = delete(&mut shard);
    while reply.response == Ok(Progress::Unfinished) {
        reply = step(&mut shard, delete);
    }
    assert_eq!(reply.response, Ok(Progress::Done));
    assert_eq!(reply.after, shard.log.records.last().map(|entry| entry.offset));
    assert_eq!(shard.state(), "Dead");
}

#[test]
fn a_request_to_delete_too_many_offsets_succeeds_when_it_is_retried() {
    let mut shard = TestShard::with_partitions(600);
    store(&mut shard, &long_id(), "orders", 600);
    shard.fail_over();
    let partitions = (0..600).map(|partition_index| OffsetDeleteRequestPartition { partition_index }).collect();
    let topics = vec![OffsetDeleteRequestTopic { name: "orders".into(), partitions }];
    let request = OffsetDeleteRequest { group_id: long_id(), topics };
    for expected in [ErrorCode::CoordinatorNotAvailable, ErrorCode::None] {
        let reply = shard.with(|groups, env| groups.delete_offsets(env, &request));
        assert_eq!(reply.response.error_code, expected);
    }
    assert_eq!(count_offsets(&shard), 0);
}

#[test]
fn groups_are_activated_listed_and_timed_out_in_steps() {
    let mut shard = TestShard::new();
    for number in 0..MANY {
        let group_id = format!("group-{number}").into();
        shard.send_heartbeat(&ConsumerGroupHeartbeatRequest { group_id, ..consumer_request("ada", 0) });
    }
    let usage = shard.totals.usage();
    shard.groups = replay_log(&shard.log.records);
    shard.with(|groups, env| groups.activate(env));
    assert!(shard.groups.is_activating());
    shard.fail_over();
    assert_eq!(shard.totals.usage(), usage);

    let mut page = shard.groups.list(&ListGroupsRequest::default(), None);
    let mut listed = page.items.len();
    assert!(listed < MANY as usize);
    while let Some(first) = page.next {
        page = shard.groups.list(&ListGroupsRequest::default(), Some(&first));
        listed += page.items.len();
    }
    assert_eq!(listed, MANY as usize);

    shard.with(|groups, env| groups.on_topics_changed(env.now));
    assert!(finish(&mut shard) >= 2);

    shard.now += shard.settings.consumer.session_timeout_ms;
    finish(&mut shard);
    assert_eq!(shard.totals.members.used(), 0);
}

#[test]
fn the_offsets_of_a_huge_group_are_read_in_parts() {
    const PARTITIONS: i32 = 15_000;
    let mut shard = TestShard::new();
    for number in 0..4 {
        store(&mut shard, &"g".into(), &format!("{number:0249}"), PARTITIONS);
    }
    shard.fail_over();

    let request = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
    let (first, next) = shard.with(|groups, env| groups.fetch_offsets(env, 9, false, &request, None)).response;
    let (second, end) = shard.with(|groups, env| groups.fetch_offsets(env, 9, false, &request, next.as_ref())).response;
    assert_eq!((first.topics.len(), second.topics.len(), end), (3, 1, None));

    let mut page = shard.groups.committed_offsets(None);
    let mut listed = page.items.len();
    assert!(listed < MANY as usize);
    while let Some(position) = page.next {
        page = shard.groups.committed_offsets(Some(&position));
        listed += page.items.len();
    }
    assert_eq!(listed, 4 * PARTITIONS as usize);
}

#[test]
fn the_offsets_of_one_transaction_are_limited() {
    let mut shard = TestShard::with_partitions(600);
    let commit = |shard: &mut TestShard, producer_id: i64, partition_index: i32| {
        let partitions = vec![TxnOffsetCommitRequestPartition { partition_index, ..Default::default() }];
        let topics = vec![TxnOffsetCommitRequestTopic { name: "orders".into(), partitions, ..Default::default() }];
        let request = TxnOffsetCommitRequest {
            group_id: long_id(),
            producer_id,
            generation_id: -1,
            topics,
            ..Default::default()
        };
        let reply = shard.with(|groups, env| groups.commit_txn_offsets(env, 5, &request));
        reply.response.topics[0].partitions[0].error_code
    };
    let accepted = (0..600).take_while(|partition| commit(&mut shard, 1, *partition) == ErrorCode::None).count();
    shard.fail_over();
    assert_eq!(commit(&mut shard, 1, 599), ErrorCode::InvalidCommitOffsetSize);
    assert_eq!(commit(&mut shard, 1, 0), ErrorCode::None, "an offset that replaces another should need no room");
    assert_eq!(commit(&mut shard, 2, 599), ErrorCode::None);

    shard.end_transaction(ProducerId(1), true).unwrap();
    assert_eq!(count_offsets(&shard), accepted);
    assert_eq!(commit(&mut shard, 1, 599), ErrorCode::None);
}

#[test]
fn the_records_of_a_principals_offsets_fit_in_its_share() {
    const TOTAL_BYTES: usize = 1_000_000;
    let mut shard = TestShard::with_partitions(100);
    shard.totals = Totals::new(0, TOTAL_BYTES as u64, 0);
    shard.owner = Owner::new("User:mallory");
    for partition in 0..100 {
        let request = OffsetCommitRequest { group_id: long_id(), ..commit_request(None, ORDERS, partition, 7) };
        shard.with(|groups, env| groups.commit_offsets(env, 10, &request));
    }
    assert!((TOTAL_BYTES / 2..TOTAL_BYTES).contains(&count_bytes(&shard.log.records)));
}

fn join_long_group(shard: &mut TestShard, number: usize) -> ErrorCode {
    let request = consumer_request(&format!("member-{number}"), 0);
    shard.send_heartbeat(&ConsumerGroupHeartbeatRequest { group_id: long_id(), ..request }).error_code
}

#[test]
fn members_are_charged_for_the_group_id_that_their_records_repeat() {
    let mut shard = TestShard::new();
    shard.totals = Totals::new(u64::MAX, 500_000, 0);
    shard.owner = Owner::new("User:mallory");
    let joined = (0..50).take_while(|number| join_long_group(&mut shard, *number) == ErrorCode::None).count();
    assert!((1..=10).contains(&joined), "{joined} members have joined");
    assert!(shard.totals.groups.used() >= joined as u64 * 3 * 32_000);
}

#[test]
fn members_cannot_exceed_their_share_by_adopting_a_shared_subscription() {
    const TOTAL_BYTES: u64 = 500_000;
    let mut shard = TestShard::new();
    shard.totals = Totals::new(u64::MAX, TOTAL_BYTES, 0);
    shard.owner = Owner::new("User:mallory");
    let members: Vec<String> = (0..30).map(|number| format!("member-{number}")).collect();
    for member in &members {
        assert_eq!(shard.consumer_heartbeat(member, 0).error_code, ErrorCode::None);
    }

    // Each record of this subscription takes 100 kB.
    let names: Vec<Text> = (0..2_000).map(|number| format!("{number:050}").into()).collect();
    let mut results = Vec::new();
    for member in &members {
        let subscribed_topic_names = Some(names.clone());
        let request = ConsumerGroupHeartbeatRequest { subscribed_topic_names, ..consumer_request(member, 0) };
        results.push(shard.send_heartbeat(&request).error_code);
    }
    assert_eq!(results[..5], [ErrorCode::None; 5]);
    assert_eq!(results.last(), Some(&ErrorCode::CoordinatorNotAvailable));
    assert!(shard.totals.groups.used() <= 2 * TOTAL_BYTES);
}

#[test]
fn a_long_id_limits_the_size_of_a_consumer_group() {
    let mut shard = TestShard::new();
    shard.settings.consumer.max_size = usize::MAX;
    let rejection = (0..300).map(|number| join_long_group(&mut shard, number)).find(|code| code.is_error());
    assert_eq!(rejection, Some(ErrorCode::GroupMaxSizeReached));
}
