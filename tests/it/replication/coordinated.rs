//! What a coordinator keeps in its partition: appended in one leader epoch only, and replayed by whoever takes over.

use std::sync::Arc;

use dohle::base::clock::WallMillis;
use dohle::base::ids::{LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId};
use dohle::base::time::Millis;
use dohle::partition::{Isolation, News, Partition, PartitionError, ReplayRange, Watch};
use dohle::record::{BatchBuilder, RecordError};
use tokio::sync::oneshot::error::TryRecvError;

use super::cluster::{Cluster, batch, until};

#[test]
fn a_coordinator_appends_in_its_own_epoch_only_and_hears_of_the_commit() {
    let mut cluster = Cluster::of(2);
    cluster.settings.message_bytes_max = 1_000;
    cluster.create(0);
    cluster.elect(0, 1, 3);
    let (leader, follower) = (cluster.broker(1).partition(0), cluster.broker(2).partition(0));
    let appended = leader.append_in(LeaderEpoch(3), batch(0, 2, 10)).expect("it leads in this epoch");
    assert_eq!(appended, Offset(1));
    if let Some(committed) = leader.when_committed(LeaderEpoch(3), appended) {
        cluster.broker(1).wait_for(committed);
    }

    for (partition, epoch, leads) in
        [(&leader, 3, true), (&leader, 2, false), (&leader, 4, false), (&follower, 3, false)]
    {
        assert_eq!(partition.leads_in(LeaderEpoch(epoch)), leads, "epoch {epoch}");
        if !leads {
            let refused = partition.append_in(LeaderEpoch(epoch), batch(0, 1, 10)).err();
            assert!(matches!(refused, Some(PartitionError::NotLeader { .. })), "{refused:?}");
        }
    }
    let large = leader.append_in(LeaderEpoch(3), batch(0, 1, 1_000)).err();
    assert!(matches!(large, Some(PartitionError::Record(RecordError::TooLarge { most: 1_000, .. }))), "{large:?}");
    assert_eq!(leader.log_ends().end, Offset(2), "what was refused was not appended");

    let late = leader.append_in(LeaderEpoch(3), batch(0, 1, 10)).unwrap();
    let committed = leader.when_committed(LeaderEpoch(3), late);
    cluster.elect(0, 2, 4);
    assert!(!leader.leads_in(LeaderEpoch(3)));
    // The next leader may have it already.
    let outcome = committed.map_or(Ok(()), |committed| cluster.broker(1).told(committed));
    assert!(matches!(outcome, Ok(()) | Err(PartitionError::NotLeader { .. })));

    // By now another leader's record may be at that place, and be committed.
    let asked_late = leader.when_committed(LeaderEpoch(3), appended).expect("it cannot be told any more");
    assert!(matches!(cluster.broker(1).told(asked_late), Err(PartitionError::NotLeader { .. })));
}

#[test]
fn a_coordinators_append_waits_for_in_sync_replicas_unless_its_leader_is_cut_off() {
    let mut cluster = Cluster::of(2);
    cluster.settings.policy.min_insync_replicas = 2;
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    until("broker 2 follows", || leader.replay_range(None).log_end == cluster.broker(2).end(0));
    cluster.kill(NodeId(2));
    let appended = leader.append_in(LeaderEpoch(0), batch(0, 1, 10)).expect("it may be committed later");
    let mut committed = leader.when_committed(LeaderEpoch(0), appended).expect("the other replica is dead");
    assert_eq!(committed.try_recv(), Err(TryRecvError::Empty));

    until("the leader misses its follower", || {
        cluster.broker(1).parts().around.lease.renew(Millis(0), 0); // it has been over for long
        !leader.leads_in(LeaderEpoch(0))
    });
    let refused = leader.append_in(LeaderEpoch(0), batch(0, 1, 10)).err();
    assert!(matches!(refused, Some(PartitionError::NotLeader { .. })), "{refused:?}");
    let latest = leader.latest(Isolation::ReadUncommitted);
    assert!(matches!(latest, Err(PartitionError::NotLeader { .. })), "the log may have grown elsewhere: {latest:?}");
}

#[test]
fn offset_commits_of_one_transactional_producer_are_no_duplicates_of_each_other() {
    let cluster = Cluster::of(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    for base in 0..7 {
        let commit = BatchBuilder::transactional(ProducerId(5), ProducerEpoch(0), 0);
        let commit = commit.record(WallMillis(1), Some(b"group"), Some(b"offset"), &[]).build();
        assert_eq!(leader.append_in(LeaderEpoch(0), commit), Ok(Offset(base)));
        assert!(leader.when_committed(LeaderEpoch(0), Offset(base)).is_none(), "there is no other replica to wait for");
    }
}

#[test]
fn a_standby_is_woken_by_what_is_committed_and_replays_it_in_pieces() {
    for tail_bytes in [0, 1 << 20] {
        let mut cluster = Cluster::of(2);
        cluster.settings.log.tail_bytes = tail_bytes;
        cluster.settings.log.segment_bytes = 1_000;
        cluster.create(0);
        cluster.elect(0, 1, 0);
        let (leader, standby) = (cluster.broker(1).partition(0), cluster.broker(2).partition(0));
        let news = Arc::new(News::default());
        let watch = Watch::new(7, &news);
        let nothing =
            ReplayRange { log_start: Offset(0), high_watermark: Offset(0), log_end: Offset(0), truncations: 0 };
        assert_eq!(standby.replay_range(Some(&watch)), nothing);
        for _ in 0..20 {
            leader.append_in(LeaderEpoch(0), batch(0, 3, 50)).unwrap();
        }
        until("the standby has news", || news.take() == [7]);
        until("all of it is committed there", || standby.replay_range(None).high_watermark == Offset(60));
        assert_eq!(replayed(&standby, Offset(0), Offset(60)), (0..60).step_by(3).collect::<Vec<_>>());
        assert_eq!(replayed(&leader, Offset(4), Offset(30)), (3..30).step_by(3).collect::<Vec<_>>());
        let rest = leader.read_for_replay(Offset(57), Offset(58), 1).unwrap();
        assert!(rest.batches.is_empty() && rest.next == Offset(58), "a batch that reaches the bound is left out");
    }
}

/// The base offsets of the batches in a range, read one by one.
fn replayed(partition: &Partition, mut from: Offset, until: Offset) -> Vec<i64> {
    let mut bases = Vec::new();
    while from < until {
        let replay = partition.read_for_replay(from, until, 1).expect("the log is sound");
        assert!(replay.batches.len() <= 1, "one is more than one byte");
        bases.extend(replay.batches.iter().map(|batch| batch.header().base_offset.0));
        from = replay.next;
    }
    bases
}
