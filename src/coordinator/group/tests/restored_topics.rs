//! Tests that offsets stay with their topic id while topics are deleted, replaced, restored and purged.

use super::harness::*;
use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, ProducerId, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::tests::fixtures::compact;
use crate::coordinator::totals::GROUP_OVERHEAD_BYTES;
use crate::kafka_wire::messages::offset_delete::*;
use crate::kafka_wire::messages::offset_fetch::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::MetadataRecord;
use crate::metadata::deleted::Deletion;
use crate::metadata::partitions::PartitionState;
use crate::metadata::record::PartitionChange;

const SUCCESSOR: TopicId = TopicId(Uuid([9; 16]));
const PRODUCER: ProducerId = ProducerId(1);

fn delete(shard: &mut TestShard, topic: TopicId) {
    let deletion = Deletion {
        sequence: 1,
        deleted_at: WallMillis(0),
        expires_at: WallMillis(1),
        deleter: Owner::CLUSTER,
        predates_restore: false,
    };
    shard.image.apply(MetadataIndex(1), &MetadataRecord::TopicSoftDeleted { topic, deletion });
}

fn restore(shard: &mut TestShard, topic: TopicId, name: &str) {
    let mut changes = Vec::new();
    for (partition, old) in shard.image.restorable().get(topic).unwrap().topic.partitions() {
        let (leader_epoch, partition_epoch) = (old.state.leader_epoch.next(), old.state.partition_epoch.next());
        let state = PartitionState { leader: None, leader_epoch, partition_epoch, ..old.state };
        changes.push(PartitionChange { partition, state });
    }
    shard.image.apply(MetadataIndex(1), &MetadataRecord::DeletedTopicRenamed { topic, name: name.to_owned() });
    shard.image.apply(MetadataIndex(1), &MetadataRecord::TopicRestored { topic, changes });
}

/// Runs a whole sweep, and returns the number of its further steps.
fn sweep(shard: &mut TestShard) -> usize {
    shard.with(|groups, env| groups.on_topics_deleted(env, &[]));
    let mut steps = 0;
    while shard.groups.next_deadline().is_some_and(|at| at <= Millis(shard.now)) {
        shard.with(|groups, env| groups.tick(env));
        steps += 1;
    }
    steps
}

fn commit_for(shard: &mut TestShard, topic: TopicId, partition: i32, offset: i64) {
    let request = commit_request(None, topic, partition, offset);
    let response = shard.with(|groups, env| groups.commit_offsets(env, 10, &request)).response;
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::None);
}

/// Returns all offsets that a client sees, each as `TOPIC=OFFSET`.
fn visible(shard: &mut TestShard) -> Vec<String> {
    let request = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
    let response = shard.with(|groups, env| groups.fetch_offsets(env, 9, false, &request, None)).response.0;
    let mut offsets = Vec::new();
    for topic in &response.topics {
        offsets.extend(topic.partitions.iter().map(|it| format!("{}={}", topic.name, it.committed_offset)));
    }
    offsets
}

/// Returns the topic names in the keys that a compacted log still has.
fn stored_keys(shard: &TestShard) -> Vec<String> {
    let groups = replay_log(&compact(&shard.log.records));
    let offsets = groups.by_id.values().flat_map(|group| group.offsets.iter());
    offsets.map(|(key, ..)| key.to_string()).collect()
}

#[test]
fn offsets_follow_their_topic_id_whenever_sweeps_compaction_and_failovers_happen() {
    // Each of the four pauses sweeps or not, and fails over to a compacted log or not.
    for choices in 0..256_u32 {
        let pause = |shard: &mut TestShard, number: u32| {
            if (choices >> number) & 1 == 1 {
                sweep(shard);
            }
            if (choices >> (4 + number)) & 1 == 1 {
                shard.groups = replay_log(&compact(&shard.log.records));
                shard.with(|groups, env| groups.activate(env));
            }
        };
        let mut shard = TestShard::new();
        shard.commit(None, 100);
        delete(&mut shard, ORDERS);
        pause(&mut shard, 0);
        assert_eq!((shard.committed(), visible(&mut shard).len()), (-1, 0));

        shard.create_topic(9, "orders", 1);
        assert_eq!(shard.committed(), -1);
        commit_for(&mut shard, SUCCESSOR, 0, 5);
        pause(&mut shard, 1);
        assert_eq!(visible(&mut shard), ["orders=5"]);

        delete(&mut shard, SUCCESSOR);
        restore(&mut shard, ORDERS, "orders");
        pause(&mut shard, 2);
        assert_eq!(shard.committed(), 100);

        shard.commit(None, 101);
        restore(&mut shard, SUCCESSOR, "mistake");
        pause(&mut shard, 3);
        assert_eq!(visible(&mut shard), ["mistake=5", "orders=101"], "choices {choices}");
        sweep(&mut shard);
        assert_eq!(stored_keys(&shard), ["mistake", "orders"], "choices {choices}");
    }
}

#[test]
fn a_pending_offset_of_a_deleted_topic_neither_blocks_nor_reaches_its_successor() {
    let mut shard = TestShard::new();
    shard.commit_in_transaction(PRODUCER, None, 100);
    delete(&mut shard, ORDERS);
    shard.create_topic(9, "orders", 1);
    sweep(&mut shard);
    assert_eq!(shard.stable_offset(), Ok(-1));

    shard.commit_in_transaction(ProducerId(2), None, 5);
    shard.end_transaction(PRODUCER, true).unwrap();
    shard.end_transaction(ProducerId(2), true).unwrap();
    assert_eq!(shard.stable_offset(), Ok(5));
    assert_eq!(stored_keys(&shard), ["orders".to_owned(), format!("orders:{ORDERS}")]);

    restore(&mut shard, ORDERS, "original");
    shard.fail_over();
    assert_eq!(visible(&mut shard), ["orders=5", "original=100"]);
}

#[test]
fn offsets_of_a_deleted_topic_stay_charged_and_go_only_when_it_is_purged() {
    let mut shard = TestShard::new();
    shard.owner = Owner::new("User:ada");
    shard.commit(None, 100);
    shard.owner = Owner::CLUSTER;
    delete(&mut shard, ORDERS);
    shard.create_topic(9, "orders", 1);

    let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
    let topics = vec![OffsetDeleteRequestTopic { name: "orders".into(), partitions }];
    let request = OffsetDeleteRequest { group_id: "g".into(), topics };
    shard.with(|groups, env| groups.delete_offsets(env, &request));
    shard.advance(2 * shard.settings.offsets_retention_ms as u64);
    let owners = shard.groups.by_id.values().flat_map(|group| group.offsets.iter());
    assert_eq!(owners.map(|(.., value)| value.owner.to_string()).collect::<Vec<_>>(), ["User:ada"]);
    assert_ne!(shard.totals.usage(), []);

    // The coordinator is not notified of the purge, as if it had taken over afterwards.
    shard.image.apply(MetadataIndex(1), &MetadataRecord::TopicPurged { topic: ORDERS });
    shard.advance(shard.settings.offsets_retention_check_ms);
    assert_eq!(shard.totals.usage(), []);
}

#[test]
fn a_client_cannot_reach_an_offset_through_its_qualified_key() {
    let mut shard = TestShard::new();
    shard.commit(None, 100);
    delete(&mut shard, ORDERS);
    sweep(&mut shard);
    let key = format!("orders:{ORDERS}");
    assert_eq!(stored_keys(&shard), [key.as_str()]);
    let name = Text::from(key);

    let mut request = commit_request(None, ORDERS, 0, 5);
    request.topics[0].name = name.clone();
    let response = shard.with(|groups, env| groups.commit_offsets(env, 9, &request)).response;
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::UnknownTopicOrPartition);

    let topic = OffsetFetchRequestTopics { name: name.clone(), partition_indexes: vec![0], ..Default::default() };
    let request = OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(vec![topic]), ..Default::default() };
    let response = shard.with(|groups, env| groups.fetch_offsets(env, 9, false, &request, None)).response.0;
    assert_eq!(response.topics[0].partitions[0].committed_offset, -1);

    let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
    let topics = vec![OffsetDeleteRequestTopic { name, partitions }];
    let request = OffsetDeleteRequest { group_id: "g".into(), topics };
    shard.with(|groups, env| groups.delete_offsets(env, &request));
    restore(&mut shard, ORDERS, "orders");
    assert_eq!(shard.committed(), 100);
}

#[test]
fn the_index_of_topic_ids_is_charged() {
    let mut shard = TestShard::new();
    shard.commit(None, 100);
    let first = shard.totals.groups.used();
    shard.create_topic(9, "second", 1);
    commit_for(&mut shard, SUCCESSOR, 0, 5);
    let second = shard.totals.groups.used() - first;
    assert!(second > 500, "an offset of another topic counts as only {second} bytes");

    // A B-tree node has room for eleven entries.
    let node = 11 * size_of::<(Uuid, Text, usize)>();
    assert!(first - second >= (GROUP_OVERHEAD_BYTES + node) as u64, "the first offset counts as only {first} bytes");
}

#[test]
fn offsets_are_moved_in_steps() {
    let mut shard = TestShard::with_partitions(1_000);
    (0..1_000).for_each(|partition| commit_for(&mut shard, ORDERS, partition, 1));
    delete(&mut shard, ORDERS);
    restore(&mut shard, ORDERS, "renamed");
    assert_eq!(visible(&mut shard), vec!["renamed=1"; 1_000]);
    assert!(sweep(&mut shard) >= 2);
    assert_eq!(stored_keys(&shard), vec!["renamed"; 1_000]);
}
