//! Tests of transactions whose topic is deleted, restored, replaced or purged.

use super::harness::*;
use crate::base::ids::{PartitionIndex, TopicId, Uuid};
use crate::coordinator::AppendError;
use crate::coordinator::transaction::{MarkerRequest, ProducerIdAndEpoch};
use crate::kafka_wire::ErrorCode;
use crate::metadata::MetadataRecord;

const NEW_ORDERS: TopicId = TopicId(Uuid([3; 16]));

/// Commits a transaction in partitions 0 and 1 after their topic was deleted. Returns the producer's next epoch.
fn commit_while_deleted(shard: &mut TestShard) -> ProducerIdAndEpoch {
    let current = shard.new_producer();
    shard.add(current, &[0, 1]).unwrap();
    shard.delete(ORDERS);
    shard.end(current, true).unwrap();
    shard.write_markers();
    assert_eq!((shard.state().as_str(), shard.transactions.deferred_marker_count()), ("CompleteCommit", 2));
    current.bump()
}

/// Returns the topic, partition and outcome of each marker.
fn summarize(requests: &[MarkerRequest]) -> Vec<(TopicId, i32, bool)> {
    let mut markers = Vec::new();
    for MarkerRequest { marker, partitions, .. } in requests {
        markers.extend(partitions.iter().map(|(topic, PartitionIndex(index))| (*topic, *index, marker.is_commit)));
    }
    markers
}

#[test]
fn an_outcome_outlives_its_producer_and_coordinator_until_the_topic_returns() {
    let mut shard = TestShard::new();
    commit_while_deleted(&mut shard);
    shard.new_producer();
    shard.advance(30 * DAY);
    shard.fail_over();
    assert_eq!(shard.markers, []);

    shard.restore(ORDERS);
    shard.fail_over();
    assert_eq!(summarize(&shard.write_markers()), [(ORDERS, 0, true), (ORDERS, 1, true)]);
    shard.fail_over();
    assert_eq!((shard.markers.len(), shard.transactions.deferred_marker_count()), (0, 0));
}

#[test]
fn a_partition_joins_the_next_transaction_only_after_its_marker_was_written_and_dropped() {
    let mut shard = TestShard::new();
    let next = commit_while_deleted(&mut shard);
    shard.restore(ORDERS);
    assert_eq!(shard.add(next, &[2]), Ok(None), "another partition should not wait");
    let blocked = shard.send_add(3, ID, next, &[0], false);
    assert_eq!(shard.result(blocked), None);

    // While the log lists the marker, the next coordinator would send it again.
    shard.log.error = Some(AppendError::NotAvailable);
    shard.write_markers();
    shard.advance(1_000);
    assert_eq!(shard.result(blocked), Some(Err(ErrorCode::ConcurrentTransactions)));
    shard.advance(500);
    let retried = shard.send_add(3, ID, next, &[0], false);
    shard.log.error = None;
    shard.advance(500);
    assert_eq!((shard.result(retried), shard.markers.len()), (Some(Ok(None)), 0));
}

#[test]
fn a_marker_is_deferred_again_if_its_topic_is_deleted_again() {
    let mut shard = TestShard::new();
    commit_while_deleted(&mut shard);
    shard.restore(ORDERS);
    shard.delete(ORDERS);
    shard.write_markers();
    assert_eq!((shard.markers.len(), shard.transactions.deferred_marker_count()), (0, 2));
    shard.restore(ORDERS);
    assert_eq!(summarize(&shard.write_markers()), [(ORDERS, 0, true), (ORDERS, 1, true)]);
}

#[test]
fn a_new_topic_with_the_same_name_neither_gets_the_old_markers_nor_waits_for_them() {
    let mut shard = TestShard::new();
    let next = commit_while_deleted(&mut shard);
    shard.create_orders(NEW_ORDERS);
    assert_eq!(shard.add(next, &[0]), Ok(None));
    shard.end(next, false).unwrap();
    assert_eq!(summarize(&shard.write_markers()), [(NEW_ORDERS, 0, false)]);

    shard.change_topics(&MetadataRecord::TopicPurged { topic: ORDERS });
    assert_eq!(shard.transactions.deferred_marker_count(), 0);
}

#[test]
fn a_restored_topic_does_not_get_the_marker_of_a_later_transaction_under_its_name() {
    let mut shard = TestShard::new();
    let next = commit_while_deleted(&mut shard);
    shard.create_orders(NEW_ORDERS);
    shard.add(next, &[0]).unwrap();
    shard.delete(NEW_ORDERS);
    shard.restore(ORDERS);
    shard.end(next, false).unwrap();
    assert_eq!(summarize(&shard.write_markers()), [(ORDERS, 0, true), (ORDERS, 1, true), (NEW_ORDERS, 0, false)]);
}

#[test]
fn every_topic_that_a_transaction_wrote_to_under_one_name_gets_the_outcome() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    shard.add(current, &[0]).unwrap();
    shard.delete(ORDERS);
    shard.create_orders(NEW_ORDERS);
    let verified = shard.send_add(5, ID, current, &[0], true);
    assert_eq!(shard.result(verified), Some(Ok(None)));
    assert_eq!(shard.transactions.describe(&ID.into()).response.topics[0].partitions, [0]);
    shard.delete(NEW_ORDERS);
    shard.end(current, true).unwrap();
    shard.write_markers();

    for topic in [NEW_ORDERS, ORDERS] {
        shard.restore(topic);
        assert_eq!(summarize(&shard.write_markers()), [(topic, 0, true)]);
        shard.delete(topic);
    }
}
