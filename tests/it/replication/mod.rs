//! Tests of replication between brokers in one process: followers must converge on the leader's log despite failures.
//!
//! The submodules test coordinator appends, log directories, partition removal, grouped appends and transactions.

mod cluster;
mod coordinator_log;
mod costs;
mod exports;
mod flush_failures;
mod grouped_appends;
pub mod kafka_dirs;
mod log_dirs;
mod log_moves;
mod lost_checkpoint;
mod mirrors;
mod node;
mod removal;
mod restarts;
mod slow_follower;
mod small_frames;
mod tiered_leader;
mod timestamp_search;
mod transactions;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dohle::base::clock::WallMillis;
use dohle::base::ids::{LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId};
use dohle::base::ledger::Owner;
use dohle::base::limits::MAX_BATCH_BYTES;
use dohle::base::time::Millis;
use dohle::log::{CleanerConfig, Retention};
use dohle::partition::{
    AckSink, FetchSpec, FlushPolicy, Isolation, NotLeaderReason, PartitionError, Watch, WatchQueue,
};
use dohle::record::BatchBuilder;
use dohle::replication_rules::Durability;
use dohle::replication_rules::effect::Ack;
use dohle::replication_rules::leader::Acks;

use cluster::{Cluster, begin_pass, flush, outcome, wait_until};

/// Counts the acknowledgements of a follower that has no connection to a leader.
#[derive(Default)]
struct AckCounter(AtomicUsize);

impl AckCounter {
    fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl AckSink for AckCounter {
    fn acknowledge(&self, _: &Ack) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn followers_replicate_the_leader_and_acks_all_waits_for_them() {
    let cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    for records in 1..=50 {
        cluster.broker(1).produce_committed(0, records, 100);
    }
    cluster.converge(0, 1);
}

#[test]
fn a_restarted_follower_catches_up() {
    let mut cluster = Cluster::new(2);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 10, 100);
    cluster.kill(NodeId(2));
    for _ in 0..100 {
        cluster.broker(1).produce(0, 10, 1000, Acks::Leader);
    }
    cluster.start(NodeId(2));
    cluster.open(NodeId(2), 0);
    cluster.elect_on(NodeId(2), 0, 1, 0);
    cluster.broker(1).produce_committed(0, 1, 10);
    cluster.converge(0, 1);
}

#[test]
fn with_fsync_recovered_records_are_committed_again_after_a_restart() {
    let mut cluster = Cluster::new(2);
    cluster.settings.policy.durability = Durability::Fsync;
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 10, 100);
    for id in [1, 2].map(NodeId) {
        cluster.kill(id);
        cluster.start(id);
        cluster.open(id, 0); // as after a crash, the flushed offset is unknown
    }
    cluster.elect(0, 1, 1);
    cluster.converge(0, 1); // the replicas must converge without any new appends
}

#[test]
fn a_former_leader_truncates_its_unreplicated_records() {
    let cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 10, 100);
    // Broker 1 appends ten more batches after both followers have stopped following it.
    cluster.elect_on(NodeId(2), 0, 3, 1);
    cluster.elect_on(NodeId(3), 0, 2, 1);
    for _ in 0..10 {
        cluster.broker(1).produce(0, 5, 100, Acks::Leader);
    }
    let old_end = cluster.broker(1).end_offset(0);
    cluster.elect(0, 2, 2);
    cluster.broker(2).produce_committed(0, 1, 50);
    cluster.converge(0, 2);
    assert!(cluster.broker(2).end_offset(0) < old_end, "broker 2 should not have the ten batches");
    assert_eq!(cluster.broker(1).parts().truncated.load(Ordering::Relaxed), 1, "broker 1 should truncate once");
}

#[test]
fn a_backlog_beyond_the_credit_is_replicated_without_blocking_other_partitions() {
    let cluster = Cluster::new(2);
    for index in 0..3 {
        cluster.create(index);
        cluster.elect(index, 1, 0);
    }
    for _ in 0..64 {
        cluster.broker(1).produce(0, 1, 1 << 20, Acks::Leader);
        cluster.broker(1).produce(1, 1, 10, Acks::Leader);
    }
    cluster.broker(1).produce_committed(1, 1, 10);
    // This batch exceeds both the flow control credit and the largest batch that clients can send.
    cluster.broker(1).produce_committed(2, 1, MAX_BATCH_BYTES + 1);
    (0..3).for_each(|index| cluster.converge(index, 1));
}

#[test]
fn followers_detect_a_dead_leader_and_reconnect_to_its_new_address() {
    let mut cluster = Cluster::new(3);
    for index in 0..20 {
        cluster.create(index);
        cluster.elect(index, 1, 0);
        cluster.broker(1).produce_committed(index, 1, 100);
    }
    cluster.kill(NodeId(1));
    for follower in [2, 3] {
        let parts = cluster.broker(follower).parts();
        wait_until("all streams from the dead leader have failed", || parts.reopened.load(Ordering::Relaxed) >= 20);
    }
    cluster.start(NodeId(1)); // restarts on a new port and registers again
    for index in 0..20 {
        cluster.open(NodeId(1), index);
        cluster.elect_on(NodeId(1), index, 1, 0);
        cluster.broker(1).produce_committed(index, 1, 100);
        cluster.converge(index, 1);
    }
}

#[test]
fn replicas_converge_while_leadership_rotates() {
    let cluster = Cluster::new(3);
    cluster.create(0);
    for epoch in 0..12 {
        let leader = epoch % 3 + 1;
        cluster.elect(0, leader, epoch);
        cluster.broker(leader).produce_committed(0, 3, 200);
        for _ in 0..5 {
            cluster.broker(leader).produce(0, 2, 100, Acks::Leader);
        }
        // Wait for all replicas, or the next leader could truncate records that may be committed.
        cluster.converge(0, leader);
    }
}

/// Kills broker 1, and waits until broker 2 has detected that.
fn kill_leader_and_wait_for_detection(cluster: &mut Cluster) {
    let context = Arc::clone(&cluster.broker(2).parts().context);
    let killed_at = context.now();
    cluster.kill(NodeId(1));

    // A suspicion lasts only a second, but a lookup with an earlier time still finds it after that.
    wait_until("broker 2 detects the leader's failure", || context.suspects.contains(NodeId(1), killed_at));
    let awaits_leader = cluster.broker(2).partition(0).awaits_leader();
    assert!(awaits_leader || !context.suspects.contains(NodeId(1), context.now()), "the leader is suspected");
}

#[test]
fn parked_batches_are_appended_in_order_after_the_election() {
    let mut cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 1, 100);
    cluster.converge(0, 1);
    assert!(!cluster.broker(2).partition(0).awaits_leader(), "the leader is still alive");
    kill_leader_and_wait_for_detection(&mut cluster);

    let [first, abandoned, last] = [0; 3].map(|_| cluster.broker(2).park(0, 100).unwrap());
    drop(abandoned); // as if the client had stopped waiting for this batch
    assert_eq!(cluster.broker(2).end_offset(0), Offset(1), "nothing should be appended without a leader");
    cluster.elect(0, 2, 1);
    assert_eq!((outcome(first), outcome(last)), (Ok(Offset(1)), Ok(Offset(2))));
    assert_eq!(outcome(cluster.broker(2).park(0, 100).unwrap()), Ok(Offset(3)), "a leader should append at once");
    wait_until("broker 3 has replicated all batches", || cluster.broker(3).end_offset(0) == Offset(4));
}

#[test]
fn a_fetch_without_a_leader_is_notified_of_the_election() {
    let mut cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 1, 100);
    kill_leader_and_wait_for_detection(&mut cluster);
    let updates = Arc::new(WatchQueue::default());
    let from = FetchSpec {
        offset: Offset(1),
        max_bytes: 1,
        at_least_one: true,
        leader_epoch: None,
        last_fetched_epoch: None,
        isolation: Isolation::ReadUncommitted,
    };
    let result = cluster.broker(2).partition(0).fetch(&from, Some(&Watch::new(7, &updates))).map(drop);
    assert!(matches!(result, Err(PartitionError::NotLeader { .. })), "{result:?}");
    assert!(updates.take().is_empty(), "no notification is expected before the election");
    cluster.elect(0, 3, 1);
    assert_eq!(updates.take(), [7]);
}

#[test]
fn parked_batches_fail_with_the_new_leader_if_another_broker_is_elected() {
    let mut cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.kill(NodeId(1));
    let parked = cluster.broker(3).park(0, 100).unwrap();
    let too_much = cluster.broker(3).park(0, 5 * 1024 * 1024).map(drop);
    assert!(matches!(too_much, Err(PartitionError::NotLeader { .. })), "{too_much:?}");
    cluster.elect(0, 2, 1);
    assert_eq!(outcome(parked), Err(led_by_broker_2(NotLeaderReason::Follower)));
    let late = cluster.broker(3).park(0, 100).unwrap().cancel().map(|_| ());
    assert_eq!(late, Err(led_by_broker_2(NotLeaderReason::TimedOut)));
}

#[test]
fn parked_batch_does_not_overtake_one_that_exceeded_the_parking_limit() {
    let mut cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.kill(NodeId(1));
    let partition = cluster.broker(2).partition(0);
    let batch = |sequence, bytes| {
        let builder = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(0), sequence);
        vec![builder.record(WallMillis(1), None, Some(&vec![0; bytes]), &[]).build()]
    };
    assert!(
        partition.park(batch(0, 5 << 20), Acks::Leader, &Owner::CLUSTER).is_err(),
        "the batch exceeds the parking limit"
    );
    let parked = partition.park(batch(1, 100), Acks::Leader, &Owner::CLUSTER).unwrap();
    cluster.elect(0, 2, 1);
    let result = outcome(parked);
    assert!(matches!(result, Err(PartitionError::NotLeader { .. })), "sequence 0 must come first: {result:?}");
    let retried =
        [(0, 5 << 20), (1, 100)].map(|(sequence, bytes)| partition.produce(batch(sequence, bytes), Acks::Leader));
    assert_eq!(retried.map(|produced| produced.unwrap().base), [Offset(0), Offset(1)]);
}

/// Returns a `NotLeader` error that names broker 2 as the leader in epoch 1.
fn led_by_broker_2(reason: NotLeaderReason) -> PartitionError {
    PartitionError::NotLeader { leader: Some((NodeId(2), LeaderEpoch(1))), reason }
}

/// Returns a cluster whose topic is `__consumer_offsets`. Broker 1 acts as if its controller session never expires.
fn offsets_cluster(brokers: i32) -> Cluster {
    let mut cluster = Cluster::new(brokers);
    cluster.topic_name = "__consumer_offsets";
    cluster.broker(1).parts().context.lease.renew(Millis(0), u32::MAX);
    cluster
}

#[test]
fn offset_commit_on_a_former_leader_succeeds_once_the_next_leader_commits_it() {
    let mut cluster = offsets_cluster(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 1, 100);
    cluster.converge(0, 1);
    cluster.kill(NodeId(3));
    let appended = cluster.broker(1).produce(0, 1, 100, Acks::All).committed.expect("broker 3 is in the ISR but dead");
    wait_until("broker 2 has replicated the batch", || cluster.broker(2).end_offset(0) == Offset(2));
    cluster.elect(0, 2, 1);
    cluster.start(NodeId(3));
    cluster.open(NodeId(3), 0);
    cluster.elect(0, 2, 1);
    cluster.broker(1).wait_for(appended);
}

#[test]
fn offset_commit_on_a_former_leader_fails_if_the_next_leader_lacks_it() {
    let cluster = offsets_cluster(2);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 1, 100);
    cluster.converge(0, 1);
    cluster.elect_on(NodeId(2), 0, 2, 1);
    let leader = cluster.broker(1);
    let appended = leader.produce(0, 1, 100, Acks::All).committed.expect("broker 2 no longer follows");
    cluster.elect(0, 2, 1);
    assert_eq!(leader.wait_for_result(appended), Err(led_by_broker_2(NotLeaderReason::Truncated)));
    assert_eq!(leader.end_offset(0), Offset(1), "the log should be truncated");
}

#[test]
fn parked_batch_does_not_overtake_earlier_sequences() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let partition = cluster.broker(1).partition(0);
    let park = |sequence| {
        let builder = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(0), sequence);
        let batch = builder.record(WallMillis(1), None, Some(b"value"), &[]).build();
        outcome(partition.park(vec![batch], Acks::Leader, &Owner::CLUSTER).unwrap())
    };
    let result = park(2);
    assert!(matches!(result, Err(PartitionError::NotLeader { .. })), "sequences 0 and 1 must come first: {result:?}");
    assert_eq!([0, 1, 2].map(park), [0, 1, 2].map(|offset| Ok(Offset(offset))));
}

#[test]
fn epoch_end_offsets_match_kafka() {
    let mut cluster = Cluster::new(1);
    cluster.settings.cleanup.delete = Some(Retention::default());
    cluster.create(0);
    for epoch in [2, 4, 6] {
        cluster.elect(0, 1, epoch);
        cluster.broker(1).produce_committed(0, 10, 100);
    }
    let partition = cluster.broker(1).partition(0);
    let end = |epoch| {
        let end = partition.epoch_end(None, LeaderEpoch(epoch)).expect("broker 1 is the leader");
        end.map(|end| (end.epoch.0, end.end.0))
    };
    let ends = [0, 2, 3, 4, 5, 6, 7].map(end);
    let kafka = [Some((0, 0)), Some((2, 10)), Some((2, 10)), Some((4, 20)), Some((4, 20)), Some((6, 30)), None];
    assert_eq!(ends, kafka, "an epoch before the first known epoch ends where that epoch starts");

    partition.delete_before(Some(Offset(15))).expect("the offset is committed");
    assert_eq!([2, 4].map(end), [Some((2, 15)), Some((4, 20))], "the records of epoch 2 were deleted");
    let fetch = |offset, epoch| {
        let last_fetched_epoch = Some(LeaderEpoch(epoch));
        let (offset, isolation) = (Offset(offset), Isolation::ReadUncommitted);
        let from =
            FetchSpec { offset, max_bytes: 1, at_least_one: true, leader_epoch: None, last_fetched_epoch, isolation };
        partition.fetch(&from, None).map(|fetched| fetched.diverging.map(|end| (end.epoch.0, end.end.0)))
    };
    assert_eq!(fetch(18, 4), Ok(None));
    assert_eq!(fetch(18, 2), Ok(Some((2, 15))), "the fetch offset is past the end of epoch 2");
    assert_eq!(fetch(10, 3), Err(PartitionError::OffsetOutOfRange), "the diverging offset was deleted");
    assert_eq!(fetch(20, 7), Err(PartitionError::OffsetOutOfRange), "epoch 7 does not exist");
}

#[test]
fn deleted_records_are_removed_from_all_replicas() {
    let mut cluster = Cluster::new(3);
    cluster.settings.log.segment_bytes = 6_000; // a segment holds five batches of ten records
    cluster.settings.cleanup.delete = Some(Retention::default());
    cluster.create(0);
    cluster.elect(0, 1, 0);
    for _ in 0..20 {
        cluster.broker(1).produce_committed(0, 10, 100);
    }
    cluster.converge(0, 1);
    let leader = cluster.broker(1).partition(0);
    assert_eq!(leader.delete_before(Some(Offset(201))).err(), Some(PartitionError::OffsetOutOfRange));
    assert!(matches!(cluster.broker(2).partition(0).delete_before(None), Err(PartitionError::NotLeader { .. })));

    let deleted = leader.delete_before(Some(Offset(155))).expect("the offset is committed");
    assert_eq!(deleted.log_start, Offset(155));
    cluster.broker(1).wait_for(deleted.replicated.expect("the deletion should wait for the followers"));
    assert_eq!(leader.low_watermark(), Ok(Offset(155)));
    assert!(leader.delete_before(Some(Offset(3))).expect("the records are already deleted").replicated.is_none());

    let before = leader.size();
    for broker in cluster.brokers.values() {
        let partition = broker.partition(0);
        assert_eq!(partition.log_ends().log_start, Offset(155));
        assert!(partition.enforce_retention().expect("the log is healthy"), "entire segments are below the log start");
        assert!(
            partition.remove_segments(Offset(0)).expect("the log is healthy").0.is_empty(),
            "the start is not checkpointed"
        );
        partition
            .remove_segments(partition.log_ends().log_start)
            .expect("the log is healthy")
            .0
            .run()
            .expect("the files exist");
        assert!(partition.size() < before / 2, "{} of {before} bytes are left", partition.size());

        // After a crash, an epoch that begins before the first segment would pass for Kafka's tiered storage.
        let epochs = std::fs::read_to_string(partition.dir().join("leader-epoch-checkpoint")).unwrap();
        assert!(epochs.lines().nth(2).is_some_and(|first| first.ends_with(" 155")), "{epochs}");
    }
    cluster.broker(1).produce_committed(0, 1, 100);

    // An empty replica starts at the leader's log start offset. That is inside a batch, so it copies the entire batch.
    cluster.kill(NodeId(3));
    cluster.wipe(NodeId(3), 0);
    cluster.start(NodeId(3));
    cluster.open(NodeId(3), 0);
    cluster.elect_on(NodeId(3), 0, 1, 0);
    cluster.converge(0, 1);
    assert_eq!(cluster.broker(3).partition(0).log_ends().log_start, Offset(155));
}

#[test]
fn with_fsync_nothing_is_committed_before_every_disk_has_it() {
    let mut cluster = Cluster::new(3);
    cluster.settings.policy.durability = Durability::Fsync;
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 1, 100);
    for slow in [2, 1] {
        cluster.broker(slow).parts().is_disk_blocked.store(true, Ordering::Relaxed);
        let before = cluster.broker(1).partition(0).checkpoint()[0];
        let mut waiting: Vec<_> =
            (0..10).filter_map(|_| cluster.broker(1).produce(0, 1, 100, Acks::All).committed).collect();
        assert_eq!(waiting.len(), 10);
        let end = cluster.broker(1).end_offset(0);
        wait_until("all brokers have the records, and all but one have flushed", || {
            let ends = cluster.brokers.values().map(|broker| (broker.id.0, broker.partition(0).log_ends()));
            ends.into_iter().all(|(id, ends)| ends.end == end && (id == slow || ends.flushed_end == end))
        });
        assert_eq!(cluster.broker(1).partition(0).checkpoint()[0], before, "broker {slow} has not flushed yet");
        assert!(waiting.iter_mut().all(|committed| committed.try_recv().is_err()));
        let flushes = cluster.broker(slow).parts().resume_disk();
        assert_eq!(flushes, 1, "one flush should cover all ten batches");
        waiting.into_iter().for_each(|committed| cluster.broker(1).wait_for(committed));
    }
}

#[test]
fn a_new_follower_copies_a_compacted_log_with_its_gaps() {
    let mut cluster = Cluster::new(2);
    cluster.settings.log.segment_bytes = 5_000;
    cluster.settings.log.tail_bytes = 0; // otherwise, compacted records could be served from memory
    cluster.settings.cleanup.compact =
        Some(CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 });
    cluster.create(0);
    cluster.elect(0, 1, 0);
    for number in 0..200 {
        cluster.broker(1).produce_key(0, &format!("key {}", number % 7), &[0; 100]);
    }
    cluster.broker(1).produce_committed(0, 1, 10);
    let (leader, full) = (cluster.broker(1).partition(0), cluster.bytes(1, 0).len());
    wait_until("the closed segments are flushed and committed", || {
        leader.dirty_range().unwrap().is_some_and(|dirty| dirty.until > Offset(150))
    });
    cluster.broker(1).compact(0);
    assert!(leader.size() < full as u64 / 3, "{} of {full} bytes are left", leader.size());

    cluster.kill(NodeId(2));
    cluster.wipe(NodeId(2), 0);
    cluster.start(NodeId(2));
    cluster.open(NodeId(2), 0);
    cluster.elect_on(NodeId(2), 0, 1, 0);
    cluster.broker(1).produce_committed(0, 1, 10);
    cluster.converge(0, 1);
    assert_eq!(cluster.broker(2).end_offset(0), Offset(202));

    // The follower has not compacted anything itself, but it must know how far the leader had.
    let follower = cluster.broker(2).partition(0);
    let compacted_to = leader.log_ends().cleaned_to;
    cluster.kill(NodeId(1));
    log_dirs::diverge_at(&follower, compacted_to.plus(-1));
    wait_until("the follower has emptied or truncated its log", || follower.log_ends().end < compacted_to);
    assert_eq!(follower.log_ends().end, Offset(0));
}

/// A compaction pass can make no progress, for example when it reaches a transaction that ends in the active segment.
#[test]
fn a_compaction_without_progress_is_not_retried_until_a_segment_rolls() {
    let mut cluster = Cluster::new(1);
    cluster.settings.log.segment_bytes = 5_000;
    cluster.settings.cleanup.compact =
        Some(CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 });
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let fill = || (0..60).for_each(|number| cluster.broker(1).produce_key(0, &format!("key {number}"), &[0; 100]));
    fill();
    let partition = cluster.broker(1).partition(0);
    wait_until("the closed segments are flushed", || partition.dirty_range().unwrap().is_some());
    let dirty = partition.dirty_range().unwrap().unwrap();
    let pass = begin_pass(&partition, &dirty).unwrap();
    partition.finish_compaction(&pass, dirty.from);
    assert_eq!(partition.dirty_range().unwrap(), None);
    fill();
    wait_until("another segment is closed and flushed", || partition.dirty_range().unwrap().is_some());
}

#[test]
fn an_idle_partition_keeps_no_file_open() {
    let cluster = Cluster::new(1);
    for index in 0..2 {
        cluster.create(index);
        cluster.elect(index, 1, 0);
    }
    cluster.broker(1).produce_committed(1, 1, 100); // partition 0 stays empty
    for index in 0..2 {
        let partition = cluster.broker(1).partition(index);
        let rest = || partition.finish_maintenance(Duration::ZERO, Duration::ZERO);
        let flush_idle = || partition.is_idle_and_unflushed().then(|| flush(&partition));
        wait_until("no more maintenance is scheduled", || {
            flush_idle();
            rest().is_none()
        });
        assert_eq!(open_files(&partition.dir()), 0, "partition {index}");
    }
}

#[test]
fn a_briefly_idle_partition_is_not_flushed() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 1, 100);
    let partition = cluster.broker(1).partition(0);
    let flushes = [(); 5].map(|()| {
        let is_due = partition.is_idle_and_unflushed();
        partition.finish_maintenance(Duration::ZERO, Duration::ZERO);
        is_due
    });
    assert_eq!(flushes, [false, false, false, true, false]);
}

#[test]
fn idle_replicas_expire_their_producer_state() {
    let mut cluster = Cluster::new(2);
    cluster.settings.producer_idle_ms = 500;
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let batch = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(0), 0).record(WallMillis(1), None, None, &[]);
    cluster.broker(1).partition(0).produce(vec![batch.build()], Acks::Leader).unwrap();
    cluster.converge(0, 1);
    for broker in cluster.brokers.values() {
        let partition = broker.partition(0);
        assert_eq!(partition.active_producers().len(), 1);
        wait_until("no more maintenance is scheduled", || {
            partition.is_idle_and_unflushed().then(|| flush(&partition));
            partition.finish_maintenance(Duration::ZERO, Duration::ZERO).is_none()
        });
        assert!(partition.active_producers().is_empty(), "broker {} did not expire the producer", broker.id);
    }
}

/// Returns the number of files under `dir` that this process has open.
fn open_files(dir: &Path) -> usize {
    let links =
        std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| std::fs::read_link(entry.unwrap().path()).ok());
    links.filter(|path| path.starts_with(dir)).count()
}

#[test]
fn replicas_flush_at_the_time_limit_or_the_record_limit() {
    for flush in [FlushPolicy { ms: Some(20), records: i64::MAX }, FlushPolicy { ms: None, records: 10 }] {
        let mut cluster = Cluster::new(2);
        cluster.settings.flush = flush;
        cluster.create(0);
        cluster.elect(0, 1, 0);
        cluster.broker(1).produce_committed(0, 9, 100);
        if flush.ms.is_none() {
            assert_eq!(
                cluster.broker(1).partition(0).log_ends().flushed_end,
                Offset(0),
                "9 records are below the limit"
            );
            cluster.broker(1).produce_committed(0, 1, 100);
        }
        for broker in cluster.brokers.values() {
            let ends = || broker.partition(0).log_ends();
            wait_until("all records are flushed", || ends().flushed_end == ends().end && ends().end > Offset(8));
        }
    }
}

/// The broker keeps only the earliest timer of a partition, so it must learn of the later ones when that fires.
#[test]
fn a_tick_returns_the_earliest_deadline_that_is_still_ahead() {
    const FLUSH_MS: u64 = 3_600_000;
    let mut cluster = Cluster::new(2);
    cluster.settings.flush = FlushPolicy { ms: Some(FLUSH_MS), records: i64::MAX };
    cluster.create(0);
    let flush_at = cluster.broker(1).parts().context.now().plus(FLUSH_MS);

    // The follower does not replicate yet, so the leader has a deadline for its lag.
    cluster.elect_on(NodeId(1), 0, 1, 0);
    cluster.broker(1).produce(0, 1, 100, Acks::Leader);
    let partition = cluster.broker(1).partition(0);
    assert!(partition.tick().is_some_and(|at| at < flush_at), "the deadline for the lag should come first");

    cluster.elect_on(NodeId(1), 0, 2, 1);
    assert!(partition.tick().is_some_and(|at| at >= flush_at), "a follower should wait only for its flush");
    flush(&partition);
    assert_eq!(partition.tick(), None);
}

#[test]
fn every_replica_frees_an_active_segment_whose_records_were_all_deleted() {
    let cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    cluster.broker(1).produce_committed(0, 10, 100);
    cluster.converge(0, 1);
    let deleted = cluster.broker(1).partition(0).delete_before(None).expect("the records are committed");
    cluster.broker(1).wait_for(deleted.replicated.expect("the deletion should wait for the followers"));
    for partition in cluster.brokers.values().map(|broker| broker.partition(0)) {
        assert!(partition.enforce_retention().expect("the log is healthy"));
        partition.remove_segments(Offset(10)).expect("the log is healthy").0.run().expect("the segment exists");
        assert_eq!(partition.size(), 0);
    }
}
