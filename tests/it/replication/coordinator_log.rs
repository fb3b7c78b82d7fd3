//! Tests of the partition operations that coordinators use: appending within one leader epoch, and replaying the log.

use std::sync::Arc;

use dohle::base::clock::WallMillis;
use dohle::base::ids::{LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId};
use dohle::base::time::Millis;
use dohle::partition::{Isolation, Partition, PartitionError, ReplayRange, Watch, WatchQueue};
use dohle::record::{BatchBuilder, RecordError};
use tokio::sync::oneshot::error::TryRecvError;

use super::cluster::{Cluster, batch, wait_until};

#[test]
fn a_coordinator_appends_only_in_its_epoch_and_is_notified_of_the_commit() {
    let mut cluster = Cluster::new(2);
    cluster.settings.max_message_bytes = 1_000;
    cluster.create(0);
    cluster.elect(0, 1, 3);
    let (leader, follower) = (cluster.broker(1).partition(0), cluster.broker(2).partition(0));
    let appended = leader.append_in_epoch(LeaderEpoch(3), batch(0, 2, 10)).expect("broker 1 leads in epoch 3");
    assert_eq!(appended, Offset(1));
    if let Some(committed) = leader.commit_waiter(LeaderEpoch(3), appended) {
        cluster.broker(1).wait_for(committed);
    }

    for (partition, epoch, leads) in
        [(&leader, 3, true), (&leader, 2, false), (&leader, 4, false), (&follower, 3, false)]
    {
        assert_eq!(partition.is_leader_in(LeaderEpoch(epoch)), leads, "epoch {epoch}");
        if !leads {
            let error = partition.append_in_epoch(LeaderEpoch(epoch), batch(0, 1, 10)).err();
            assert!(matches!(error, Some(PartitionError::NotLeader { .. })), "{error:?}");
        }
    }
    let large = leader.append_in_epoch(LeaderEpoch(3), batch(0, 1, 1_000)).err();
    assert!(matches!(large, Some(PartitionError::Record(RecordError::TooLarge { limit: 1_000, .. }))), "{large:?}");
    assert_eq!(leader.log_ends().end, Offset(2), "rejected batches should not be appended");

    let late = leader.append_in_epoch(LeaderEpoch(3), batch(0, 1, 10)).unwrap();
    let committed = leader.commit_waiter(LeaderEpoch(3), late);
    cluster.elect(0, 2, 4);
    assert!(!leader.is_leader_in(LeaderEpoch(3)));
    // The append may have been committed before the leader change.
    let outcome = committed.map_or(Ok(()), |committed| cluster.broker(1).wait_for_result(committed));
    assert!(matches!(outcome, Ok(()) | Err(PartitionError::NotLeader { .. })));

    // After a leader change, the new leader may have committed another record at that offset, so the wait must fail.
    let late_wait = leader.commit_waiter(LeaderEpoch(3), appended).expect("the old epoch cannot confirm a commit");
    assert!(matches!(cluster.broker(1).wait_for_result(late_wait), Err(PartitionError::NotLeader { .. })));
}

#[test]
fn a_coordinator_append_waits_for_the_isr_unless_the_leader_is_isolated() {
    let mut cluster = Cluster::new(2);
    cluster.settings.policy.min_insync_replicas = Some(2);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    wait_until("broker 2 follows", || leader.replay_range(None).log_end == cluster.broker(2).end_offset(0));
    cluster.kill(NodeId(2));
    let appended = leader.append_in_epoch(LeaderEpoch(0), batch(0, 1, 10)).expect("the append may be committed later");
    let mut committed = leader.commit_waiter(LeaderEpoch(0), appended).expect("the other replica is dead");
    assert_eq!(committed.try_recv(), Err(TryRecvError::Empty));

    wait_until("the leader detects that it is isolated", || {
        cluster.broker(1).parts().context.lease.renew(Millis(0), 0); // makes the broker's lease expire
        !leader.is_leader_in(LeaderEpoch(0))
    });
    let error = leader.append_in_epoch(LeaderEpoch(0), batch(0, 1, 10)).err();
    assert!(matches!(error, Some(PartitionError::NotLeader { .. })), "{error:?}");
    let latest = leader.latest_offset(Isolation::ReadUncommitted);
    assert!(matches!(latest, Err(PartitionError::NotLeader { .. })), "a new leader may have appended: {latest:?}");
}

#[test]
fn transactional_offset_commits_are_not_deduplicated() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    for base in 0..7 {
        let commit = BatchBuilder::transactional(ProducerId(5), ProducerEpoch(0), 0);
        let commit = commit.record(WallMillis(1), Some(b"group"), Some(b"offset"), &[]).build();
        assert_eq!(leader.append_in_epoch(LeaderEpoch(0), commit), Ok(Offset(base)));
        assert!(leader.commit_waiter(LeaderEpoch(0), Offset(base)).is_none(), "there is no other replica to wait for");
    }
}

#[test]
fn a_standby_is_notified_of_commits_and_replays_them_in_chunks() {
    for tail_bytes in [0, 1 << 20] {
        let mut cluster = Cluster::new(2);
        cluster.settings.log.tail_bytes = tail_bytes;
        cluster.settings.log.segment_bytes = 1_000;
        cluster.create(0);
        cluster.elect(0, 1, 0);
        let (leader, standby) = (cluster.broker(1).partition(0), cluster.broker(2).partition(0));
        let updates = Arc::new(WatchQueue::default());
        let watch = Watch::new(7, &updates);
        let empty = ReplayRange { log_start: Offset(0), high_watermark: Offset(0), log_end: Offset(0), truncations: 0 };
        assert_eq!(standby.replay_range(Some(&watch)), empty);
        for _ in 0..20 {
            leader.append_in_epoch(LeaderEpoch(0), batch(0, 3, 50)).unwrap();
        }
        wait_until("the standby is notified", || updates.take() == [7]);
        wait_until("the standby has committed all records", || standby.replay_range(None).high_watermark == Offset(60));
        assert_eq!(replay_offsets(&standby, Offset(0), Offset(60)), (0..60).step_by(3).collect::<Vec<_>>());
        assert_eq!(replay_offsets(&leader, Offset(4), Offset(30)), (3..30).step_by(3).collect::<Vec<_>>());
        let rest = leader.read_for_replay(Offset(57), Offset(58), 1).unwrap();
        assert!(rest.batches.is_empty() && rest.next == Offset(58), "a batch that crosses the end offset is omitted");
    }
}

/// Reads a partition's log from `from` to `until` one batch at a time, as a coordinator does when it loads its state.
/// Returns the base offsets of the batches.
fn replay_offsets(partition: &Partition, mut from: Offset, until: Offset) -> Vec<i64> {
    let mut bases = Vec::new();
    while from < until {
        let replay = partition.read_for_replay(from, until, 1).expect("failed to read the log");
        assert!(replay.batches.len() <= 1, "a one-byte limit should return at most one batch");
        bases.extend(replay.batches.iter().map(|batch| batch.header().base_offset.0));
        from = replay.next;
    }
    bases
}
