//! Tests of a coordinator whose log may have lost committed records.

use super::hanging::verdict;
use super::harness::*;
use crate::base::ids::{PartitionIndex, TopicId, Uuid};
use crate::kafka_wire::ErrorCode;
use crate::metadata::MetadataRecord;

const FENCED: TxnResult = Err(ErrorCode::ProducerFenced);

#[test]
fn an_outdated_producer_is_fenced_and_its_transaction_is_aborted() {
    for version in [3, 5] {
        let mut shard = TestShard::new();
        let old = shard.new_producer();
        shard.send_add(version, ID, old, &[0], false);
        let kept = shard.log.records.len();
        shard.send_end(version, ID, old, false);
        shard.write_markers();
        shard.lose_records_after(kept);

        let requests = [
            shard.send_add(version, ID, old, &[1], false),
            shard.send_add(5, ID, old, &[0], true),
            shard.send_add_offsets(3, ID, old, "readers"),
            shard.send_end(version, ID, old, true),
            shard.send_init(5, ID, Some(old)),
        ];
        assert_eq!(requests.map(|request| shard.result_now(request)), [FENCED; 5]);

        shard.advance(1);
        let markers = shard.write_markers();
        assert!(!markers[0].marker.is_commit && markers[0].follows_loss);

        // Neither the new records nor an ordinary failover make the producer current again.
        shard.fail_over();
        assert_eq!(shard.add(old.bump(), &[0]), FENCED);
    }
}

#[test]
fn an_epoch_is_not_handed_out_a_second_time() {
    let mut shard = TestShard::new();
    shard.new_producer();
    let kept = shard.log.records.len();
    let forgotten = shard.new_producer();
    shard.lose_records_after(kept);

    let new = shard.new_producer();
    assert_ne!(new.id, forgotten.id);
    assert_eq!(verdict(&mut shard, forgotten, 0), "Unknown");

    shard.fail_over();
    assert_eq!(shard.add(new, &[0]), Ok(None));
    shard.end(new, true).unwrap();
    assert!(!shard.write_markers()[0].follows_loss);
    assert_eq!(shard.new_producer().id, new.id);
}

#[test]
fn a_recorded_commit_is_completed_but_only_an_epoch_bump_identifies_its_retry() {
    for version in [3, 5] {
        let mut shard = TestShard::new();
        let old = shard.new_producer();
        shard.send_add(version, ID, old, &[0], false);
        shard.send_end(version, ID, old, true);
        shard.lose_records_after(usize::MAX);

        let markers = shard.write_markers();
        assert!(markers[0].marker.is_commit && markers[0].follows_loss);
        let retry = shard.send_end(version, ID, old, true);
        assert_eq!(shard.result_now(retry), if version == 5 { Ok(Some(old.bump())) } else { FENCED });
    }
}

#[test]
fn a_forgotten_transaction_is_not_taken_for_an_aborted_one() {
    let mut shard = TestShard::new();
    let old = shard.new_producer();
    let kept = shard.log.records.len();
    shard.add(old, &[0]).unwrap();
    shard.end(old, true).unwrap();
    shard.lose_records_after(kept);
    assert_eq!(verdict(&mut shard, old, 0), "Unknown");
}

#[test]
fn a_deferred_marker_outlives_its_outdated_producer() {
    let mut shard = TestShard::new();
    let old = shard.new_producer();
    shard.send_add(3, ID, old, &[0], false);
    shard.delete(ORDERS);
    shard.send_end(3, ID, old, true);
    shard.write_markers();
    shard.lose_records_after(usize::MAX);
    shard.new_producer();
    shard.fail_over();

    shard.restore(ORDERS);
    assert_eq!(verdict(&mut shard, old, 0), "Pending");
    let markers = shard.write_markers();
    assert!(markers[0].marker.is_commit && markers[0].follows_loss);
    assert_eq!(markers[0].marker.producer, old.id);
    assert_eq!(verdict(&mut shard, old, 0), "Unknown");
}

#[test]
fn a_purged_topic_that_a_recovery_brings_back_does_not_get_the_marker_of_a_later_transaction() {
    const NEW_ORDERS: TopicId = TopicId(Uuid([3; 16]));

    let mut shard = TestShard::new();
    let backup = shard.image.clone();
    let old = shard.new_producer();
    shard.send_add(3, ID, old, &[0], false);
    shard.delete(ORDERS);
    shard.send_end(3, ID, old, true);
    shard.write_markers();
    shard.change_topics(&MetadataRecord::TopicPurged { topic: ORDERS });
    assert_eq!(shard.transactions.deferred_marker_count(), 0);

    // Both transactions have the same epoch, so a leader would take the abort of the second for that of the first.
    shard.create_orders(NEW_ORDERS);
    shard.send_add(3, ID, old, &[0], false);
    shard.image = backup;
    shard.lose_records_after(usize::MAX);
    shard.advance(1);

    assert_eq!(shard.write_markers()[0].partitions, [(NEW_ORDERS, PartitionIndex(0))]);
    assert_eq!(verdict(&mut shard, old, 0), "Unknown");
}
