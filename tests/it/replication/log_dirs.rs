//! Tests of a broker's log directories: partition placement, checkpoints, and failed or full disks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dohle::base::clock::WallMillis;
use dohle::base::ids::{
    BootstrapId, BrokerEpoch, ClusterIdentity, DirectoryId, LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionEpoch,
    PartitionIndex, ProducerEpoch, ProducerId, RecoveryId, TopicId, Uuid,
};
use dohle::broker::{LogDirs, Partitions, check_for_missing_log_dirs};
use dohle::config::ResolvedConfig;
use dohle::log::{CleanerConfig, DirMeta, LastShutdown, Log, LogError, Retention};
use dohle::metadata::partitions::{Partition as Assigned, PartitionState, ReplicaSet};
use dohle::metadata::{Image, MetadataRecord};
use dohle::partition::{BrokerContext, Partition, PartitionEffect, PartitionError, TargetRole};
use dohle::record::BatchBuilder;
use dohle::replica::effect::OpenResponse;
use dohle::replica::follower::{DataHeader, Leadership, Watermarks};
use dohle::replica::isr::{BrokerStatus, ReplicaInfo};
use dohle::replica::leader::{Acks, LeaderAssignment};
use dohle::replica::{EpochEnd, StreamId};
use futures_util::FutureExt;
use tempfile::TempDir;

use super::AckCounter;
use super::cluster::{batch, settings};
use crate::mounts;
use crate::world::Machine;
use crate::world::disk::DiskOp;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

const NAME: &str = "orders";
pub(super) const TOPIC: TopicId = TopicId(Uuid([7; 16]));

struct TestDirs {
    root: TempDir,
    context: Arc<BrokerContext>,
}

impl TestDirs {
    fn new() -> Self {
        let context = Arc::new(BrokerContext::new(NodeId(1), dohle::host::world()));
        Self { root: TempDir::new().unwrap(), context }
    }

    fn path(&self, dir: &str) -> PathBuf {
        self.root.path().join(dir)
    }

    /// Opens the test's two log directories, as a node does at startup.
    fn start(&self) -> Result<LogDirs, LogError> {
        let directory = DirectoryId(Uuid([1; 16]));
        let meta = DirMeta { cluster: "lab".into(), node: NodeId(1), directory, bootstrap: Default::default() };
        let paths = [self.path("a"), self.path("b")];
        let opened = LogDirs::open(&dohle::host::world(), &paths, &meta, LastShutdown::ProcessCrash)?;
        Ok(opened.with_saved_ids(self.root.path()))
    }

    fn open(&self, log_dirs: &LogDirs, index: i32) -> Result<Arc<Partition>, PartitionError> {
        log_dirs.open_partition(&self.context, (TOPIC, NAME.into(), PartitionIndex(index)), settings())
    }

    /// Returns the flushes, truncations, log resets and maintenance runs that `partition` has requested. Discards all
    /// other queued requests, including those of other partitions.
    fn take_effects(&self, partition: &Arc<Partition>) -> Vec<PartitionEffect> {
        let effects = self.context.effects.next().now_or_never().expect("no effects are queued");
        let is_ours = |effect: &PartitionEffect| match effect {
            PartitionEffect::ResetLog(of, ..)
            | PartitionEffect::Truncate(of, ..)
            | PartitionEffect::Maintenance(of)
            | PartitionEffect::Flush(of) => Arc::ptr_eq(of, partition),
            _ => false,
        };
        effects.into_iter().filter(is_ours).collect()
    }

    /// Returns the log directories that contain a directory for the partition.
    fn locations(&self, index: i32) -> Vec<&'static str> {
        let has = |dir: &&str| self.path(dir).join(format!("{NAME}-{index}")).exists();
        ["a", "b"].into_iter().filter(has).collect()
    }

    /// Replaces a log directory with a file, which makes it unreadable even for root.
    fn break_disk(&self, dir: &str) {
        std::fs::rename(self.path(dir), self.path("away")).unwrap();
        std::fs::write(self.path(dir), "not a directory").unwrap();
    }

    fn repair_disk(&self, dir: &str) {
        std::fs::remove_file(self.path(dir)).unwrap();
        std::fs::rename(self.path("away"), self.path(dir)).unwrap();
    }
}

#[test]
fn new_partitions_are_spread_over_the_dirs_and_found_after_a_restart() {
    let dirs = TestDirs::new();
    let log_dirs = dirs.start().unwrap();
    (0..6).for_each(|index| drop(dirs.open(&log_dirs, index).unwrap()));
    let locations: Vec<_> = (0..6).map(|index| dirs.locations(index)).collect();
    assert_eq!(locations.iter().filter(|location| location[..] == ["a"]).count(), 3, "{locations:?}");
    let ids: Vec<_> = log_dirs.ids().collect();
    assert!(ids.len() == 2 && ids[0] != ids[1], "each directory should have a unique id: {ids:?}");

    let again = dirs.start().unwrap();
    (0..6).for_each(|index| drop(dirs.open(&again, index).unwrap()));
    assert_eq!((0..6).map(|index| dirs.locations(index)).collect::<Vec<_>>(), locations);
    assert_eq!(again.ids().collect::<Vec<_>>(), ids);
}

#[test]
fn an_unreadable_dir_keeps_its_id_but_an_empty_one_gets_a_new_id() {
    let dirs = TestDirs::new();
    let ids: Vec<_> = dirs.start().unwrap().ids().collect();
    dirs.break_disk("b");
    for _ in 0..2 {
        assert_eq!(dirs.start().unwrap().ids().collect::<Vec<_>>(), ids);
    }
    dirs.repair_disk("b");
    std::fs::remove_dir_all(dirs.path("b")).unwrap();
    let new_ids: Vec<_> = dirs.start().unwrap().ids().collect();
    assert!(new_ids[0] == ids[0] && new_ids[1] != ids[1], "{new_ids:?}");
    dirs.break_disk("b");
    assert_eq!(dirs.start().unwrap().ids().collect::<Vec<_>>(), new_ids);
}

#[test]
fn an_unformatted_dir_is_rejected_only_while_a_known_one_is_missing() {
    let dirs = TestDirs::new();
    let check = |names: &[&str], lost_ids: &[String]| {
        let paths: Vec<_> = names.iter().map(|dir| dirs.path(dir)).collect();
        check_for_missing_log_dirs(&dohle::host::world().disk, dirs.root.path(), &paths, lost_ids)
    };
    check(&["a", "b"], &[]).expect("the first start formats everything");
    let ids: Vec<_> = dirs.start().unwrap().ids().map(|id| id.to_string()).collect();
    check(&["a", "b", "c"], &[]).expect("a disk was added");
    check(&["a"], &[]).expect("a disk was removed from the configuration");
    assert!(check(&["a", "misspelt"], &[]).unwrap_err().to_string().contains(&ids[1]));

    std::fs::rename(dirs.path("b"), dirs.path("c")).unwrap();
    check(&["a", "b", "c"], &[]).expect("the disk has moved");
    assert!(check(&["a", "b"], &[]).is_err());
    let error = check(&["a", "b"], &ids[..1]).expect_err("the loss of another disk was confirmed");
    assert!(error.to_string().ends_with(&format!("dohle.lost.log.dir.ids={}", ids.join(","))), "{error}");
    check(&["a", "b"], &ids[1..]).expect("the loss was confirmed");

    std::fs::remove_file(dirs.path("log_dirs.toml")).unwrap();
    assert!(check(&["a", "b"], &[]).is_err(), "the data directory was on the missing volume");
}

#[test]
fn a_log_dir_is_outdated_if_it_lacks_the_last_run_or_its_clean_stop() {
    let dirs = TestDirs::new();
    let cluster = ClusterIdentity::default();
    let mut log_dirs = dirs.start().unwrap();
    log_dirs.load_last_run(cluster, None);
    log_dirs.record_run(BrokerEpoch(5), None, false);
    assert!(log_dirs.checkpoint([].into_iter()).is_empty());

    for cluster in [cluster, ClusterIdentity { recovery: RecoveryId(1), ..cluster }] {
        let is_outdated = |expected| dirs.start().unwrap().load_last_run(cluster, expected);
        assert!(!is_outdated(None) && !is_outdated(Some((BrokerEpoch(5), false))));
        assert!(is_outdated(Some((BrokerEpoch(5), true))) && is_outdated(Some((BrokerEpoch(6), false))));
    }
    let other = ClusterIdentity { bootstrap: BootstrapId(Uuid([9; 16])), ..cluster };
    assert!(dirs.start().unwrap().load_last_run(other, Some((BrokerEpoch(1), false))), "another cluster has used it");
}

#[test]
fn a_partially_created_partition_is_deleted_before_it_is_created_elsewhere() {
    let dirs = TestDirs::new();
    let log_dirs = dirs.start().unwrap();
    let leftover = dirs.path("b").join(format!("{NAME}-0"));
    std::fs::create_dir(&leftover).unwrap();
    std::fs::write(leftover.join("partition.metadata"), [0; 40]).unwrap(); // a crash kept the size but not the data
    drop(dirs.open(&log_dirs, 0).unwrap());
    assert_eq!(dirs.locations(0), ["a"]);
}

/// Kafka writes `partition.metadata` without a final newline, so this test also covers that format.
#[test]
fn a_corrupt_partition_metadata_file_never_deletes_the_log() {
    let dirs = TestDirs::new();
    let log_dirs = dirs.start().unwrap();
    let partition = dirs.open(&log_dirs, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(sole_replica())).unwrap();
    (0..3).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
    partition.close().unwrap();
    assert!(log_dirs.checkpoint([&partition].into_iter()).is_empty());
    let metadata = dirs.path("a").join("orders-0/partition.metadata");
    let intact = std::fs::read(&metadata).unwrap();
    let by_kafka = intact.strip_suffix(b"\n").unwrap().to_vec();

    let damaged = (0..intact.len()).flat_map(|at| [0, b'A', 0xff].map(|byte| (at, byte))).map(|(at, byte)| {
        let mut damaged = intact.clone();
        damaged[at] = byte;
        damaged
    });
    let mut offline = 0;
    for bytes in damaged.chain([by_kafka.clone()]) {
        std::fs::write(&metadata, &bytes).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        match dirs.open(&dirs.start().unwrap(), 0) {
            Ok(partition) => assert_eq!(partition.log_ends().end, Offset(3), "{text:?}"),
            Err(PartitionError::Storage(reason)) => {
                assert!(bytes != by_kafka && reason.contains(metadata.to_str().unwrap()), "{text:?}: {reason}");
                offline += 1;
            }
            Err(other) => panic!("{text:?}: {other}"),
        }
        assert!(dirs.path("a").join("orders-0/00000000000000000000.log").exists(), "{text:?}: the log was deleted");
    }
    assert!(offline > 100, "only {offline} corruptions were detected");
}

#[test]
fn a_partition_that_may_be_in_an_unreadable_dir_is_not_recreated() {
    let dirs = TestDirs::new();
    let log_dirs = dirs.start().unwrap();
    (0..2).for_each(|index| drop(dirs.open(&log_dirs, index).unwrap()));
    assert_eq!((dirs.locations(0), dirs.locations(1)), (vec!["a"], vec!["b"]));
    dirs.break_disk("b");

    let log_dirs = dirs.start().unwrap();
    assert!(log_dirs.any_failed());
    assert!(dirs.open(&log_dirs, 0).is_ok());
    assert!(fails_because_of(&dirs.path("b"), dirs.open(&log_dirs, 1)));
    log_dirs.mark_loaded();
    assert!(fails_because_of(&dirs.path("b"), dirs.open(&log_dirs, 1)), "the partition should stay offline");
    assert!(dirs.open(&log_dirs, 2).is_ok(), "a new partition should be created");

    dirs.repair_disk("b");
    let log_dirs = dirs.start().unwrap();
    assert!(!log_dirs.any_failed());
    (0..3).for_each(|index| drop(dirs.open(&log_dirs, index).unwrap()));
    assert_eq!([0, 1, 2].map(|index| dirs.locations(index)), [vec!["a"], vec!["b"], vec!["a"]]);
}

#[test]
fn a_stale_log_in_a_failed_dir_does_not_replace_a_newer_one() {
    let dirs = TestDirs::new();
    let log_dirs = dirs.start().unwrap();
    log_dirs.mark_loaded();
    dirs.open(&log_dirs, 0).unwrap();
    log_dirs.fail(&dirs.path("a"), "injected failure");
    log_dirs.remove_partition(TOPIC, NAME, PartitionIndex(0)).unwrap();
    dirs.open(&log_dirs, 0).unwrap();
    assert_eq!(dirs.locations(0), ["a", "b"]);
    assert!(fails_because_of(&dirs.path("a"), dirs.open(&dirs.start().unwrap(), 0)));
    std::fs::remove_dir_all(dirs.path("a").join(format!("{NAME}-0"))).unwrap();
    assert_eq!(*dirs.open(&dirs.start().unwrap(), 0).unwrap().log_dir(), *dirs.path("b"));
}

#[test]
fn a_failed_dir_is_no_longer_used() {
    let dirs = TestDirs::new();
    let log_dirs = dirs.start().unwrap();
    log_dirs.mark_loaded();
    let partition = dirs.open(&log_dirs, 0).unwrap();
    assert!(log_dirs.fail(&dirs.path("a"), "injected failure") && !log_dirs.all_failed());
    assert!(!log_dirs.fail(&dirs.path("a"), "repeated failure"), "the directory has already failed");
    assert!(log_dirs.failure_reason(&partition).is_some());
    assert!(fails_because_of(&dirs.path("a"), dirs.open(&log_dirs, 0)));
    drop(dirs.open(&log_dirs, 1).unwrap());
    assert_eq!(dirs.locations(1), ["b"]);
    assert!(log_dirs.fail(&dirs.path("b"), "injected failure") && log_dirs.all_failed());
    assert!(dirs.open(&log_dirs, 2).is_err());
}

/// A checkpoint written while a truncation is pending must not count the records to be truncated as flushed.
#[test]
fn the_recovery_point_excludes_records_that_are_about_to_be_truncated() {
    let dirs = TestDirs::new();
    let log_dirs = dirs.start().unwrap();
    log_dirs.mark_loaded();
    let partition = dirs.open(&log_dirs, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(sole_replica())).unwrap();
    (0..3).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
    super::cluster::flush(&partition);
    let late = partition.begin_flush().unwrap();
    let checkpoint = || {
        assert!(log_dirs.checkpoint([&partition].into_iter()).is_empty());
        let file = std::fs::read_to_string(dirs.path("a").join("recovery-point-offset-checkpoint")).unwrap();
        file.lines().last().unwrap().to_owned()
    };
    assert_eq!(checkpoint(), "orders 0 3");

    let safe = partition.prepare_truncation(Offset(1)).unwrap();
    log_dirs.lower_recovery_point(&partition, safe).unwrap();
    assert_eq!(checkpoint(), "orders 0 1");
    partition.finish_flush(&late);
    assert_eq!(checkpoint(), "orders 0 1", "a flush that began earlier must not raise the recovery point");
    fall_behind(&partition, Offset(7), LeaderEpoch(1));
    let persist = || {
        log_dirs.reset_log_start(&partition, Offset(7))?;
        assert_eq!(checkpoint(), "orders 0 0");
        Ok(())
    };
    partition.reset_log(Offset(7), LeaderEpoch(1), persist).unwrap();
    assert_eq!(partition.log_ends().end, Offset(7), "the log should be reset");
}

#[test]
fn a_cancelled_log_reset_leaves_the_checkpoints_unchanged() {
    let dirs = TestDirs::new();
    let log_dirs = dirs.start().unwrap();
    let partition = dirs.open(&log_dirs, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(sole_replica())).unwrap();
    partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap();
    fall_behind(&partition, Offset(7), LeaderEpoch(1));
    let elected = LeaderAssignment { leader_epoch: LeaderEpoch(2), ..sole_replica() };
    partition.apply_role(&TargetRole::Lead(elected)).unwrap();
    let persist =
        || -> Result<(), PartitionError> { panic!("a crash after this checkpoint would lose the leader's log") };
    partition.reset_log(Offset(7), LeaderEpoch(1), persist).unwrap();
    assert_eq!(partition.log_ends().end, Offset(1));
}

#[test]
fn maintenance_is_scheduled_before_producers_expire() {
    let dirs = TestDirs::new();
    let mut settings = settings();
    settings.producer_idle_ms = 5_000;
    let key = (TOPIC, NAME.into(), PartitionIndex(0));
    let partition = dirs.start().unwrap().open_partition(&dirs.context, key, settings).unwrap();
    partition.apply_role(&TargetRole::Lead(sole_replica())).unwrap();
    let interval = Duration::from_secs(300);
    assert!(partition.finish_maintenance(interval, interval).is_some_and(|after| after < Duration::from_secs(5)));
}

#[tokio::test(start_paused = true)]
async fn retention_is_enforced_only_at_the_check_interval() {
    const INTERVAL: Duration = Duration::from_secs(300);
    for retention in [Retention { ms: Some(1_000), bytes: None }, Retention { ms: None, bytes: Some(0) }] {
        let dirs = TestDirs::new();
        let mut settings = settings();
        settings.log.segment_bytes = 100; // every append rolls a new segment
        settings.cleanup.delete = Some(retention);
        let key = (TOPIC, NAME.into(), PartitionIndex(0));
        let partition = dirs.start().unwrap().open_partition(&dirs.context, key, settings).unwrap();
        let run_retention = || {
            partition.enforce_retention().unwrap();
            assert!(partition.finish_maintenance(INTERVAL, INTERVAL).is_some());
            partition.log_ends().log_start
        };
        for round in 0..2 {
            for step in 0..3 {
                let leader_epoch = LeaderEpoch(3 * round + step);
                partition.apply_role(&TargetRole::Lead(LeaderAssignment { leader_epoch, ..sole_replica() })).unwrap();
                partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap(); // the record's timestamp is in 1970
                assert_eq!(run_retention(), Offset((3 * round).into()), "{retention:?}");
                tokio::time::advance(INTERVAL / 3).await;
            }
            assert_eq!(run_retention(), partition.log_ends().end, "{retention:?}");
        }
    }
}

/// A follower that recovers producer state from its log must schedule maintenance, even if it gets no appends.
#[test]
fn an_idle_follower_with_producer_state_schedules_maintenance() {
    let dirs = TestDirs::new();
    let leadership = Leadership {
        leader: NodeId(2),
        leader_epoch: LeaderEpoch(1),
        unclean_epoch: None,
        is_being_added: false,
        is_in_isr: false,
        is_fully_replicated: false,
    };
    let partition = dirs.open(&dirs.start().unwrap(), 0).unwrap();
    partition.apply_role(&TargetRole::Lead(sole_replica())).unwrap();
    let batch = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(0), 0).record(WallMillis(1), None, None, &[]);
    partition.produce(vec![batch.build()], Acks::Leader).unwrap();

    let partition = dirs.open(&dirs.start().unwrap(), 0).unwrap();
    partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
    assert!(matches!(dirs.take_effects(&partition)[..], [PartitionEffect::Maintenance(_)]));
}

/// Truncation after an unclean leader election may remove committed records. The offset saved in the checkpoint file
/// must then be lowered too.
#[test]
fn an_unclean_election_lowers_the_checkpointed_high_watermark() {
    let dirs = TestDirs::new();
    let log_dirs = dirs.start().unwrap();
    let partition = dirs.open(&log_dirs, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(sole_replica())).unwrap();
    (0..3).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
    let written = || {
        let file = std::fs::read_to_string(dirs.path("a").join("replication-offset-checkpoint")).unwrap();
        file.lines().last().unwrap().to_owned()
    };
    let checkpoint = || {
        assert!(log_dirs.checkpoint([&partition].into_iter()).is_empty());
        written()
    };
    assert_eq!(checkpoint(), "orders 0 3");

    diverge_at(&partition, Offset(2));
    let safe = partition.prepare_truncation(Offset(2)).unwrap();
    log_dirs.lower_recovery_point(&partition, safe).unwrap();
    assert_eq!(written(), "orders 0 2");
    assert_eq!(checkpoint(), "orders 0 2", "a checkpoint before the truncation must stay lowered");
    partition.truncate(Offset(2), LeaderEpoch(1)).unwrap();
    assert_eq!(checkpoint(), "orders 0 2");
    log_dirs.reset_log_start(&partition, Offset(1)).unwrap();
    assert_eq!(written(), "orders 0 1");
}

/// After an unclean election, a follower must copy a compacted log again instead of truncating it. Truncation could
/// remove a key's newest record after compaction has removed the older ones, which would lose the key.
#[test]
fn a_compacted_log_is_recopied_after_an_unclean_election_even_if_reopened() {
    let dirs = TestDirs::new();
    let mut settings = settings();
    settings.log.segment_bytes = 100; // one batch per segment
    settings.cleanup.compact =
        Some(CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 });
    let open = || {
        let key = (TOPIC, NAME.into(), PartitionIndex(0));
        dirs.start().unwrap().open_partition(&dirs.context, key, settings).unwrap()
    };
    let partition = open();
    partition.apply_role(&TargetRole::Lead(sole_replica())).unwrap();
    (0..4).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));

    for (offset, is_recopied) in [(2, true), (3, false)] {
        let partition = open();
        diverge_at(&partition, Offset(offset));
        let effects = dirs.take_effects(&partition);
        let starts_over = effects.iter().any(|effect| matches!(effect, PartitionEffect::ResetLog(..)));
        let truncates = effects.iter().any(|effect| matches!(effect, PartitionEffect::Truncate(..)));
        assert_eq!(
            (starts_over, truncates),
            (is_recopied, !is_recopied),
            "truncation to {offset}; compaction may have reached 3"
        );
    }
}

#[test]
fn each_new_segment_has_a_producer_snapshot_at_its_base_offset() {
    let dirs = TestDirs::new();
    let mut settings = settings();
    settings.log.segment_bytes = 100; // one batch per segment
    let key = (TOPIC, NAME.into(), PartitionIndex(0));
    let partition = dirs.start().unwrap().open_partition(&dirs.context, key, settings).unwrap();
    partition.apply_role(&TargetRole::Lead(sole_replica())).unwrap();
    (0..3).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
    let has_snapshot = |offset: i64| partition.dir().join(format!("{offset:020}.snapshot")).exists();
    assert_eq!([1, 2, 3].map(has_snapshot), [true, true, false]);
}

#[test]
fn a_follower_flushes_while_a_reassignment_adds_it() {
    for is_being_added in [false, true] {
        let dirs = TestDirs::new();
        let partition = dirs.open(&dirs.start().unwrap(), 0).unwrap();
        let (stream, leader_epoch, zero) = (StreamId(1), LeaderEpoch(1), Offset(0));
        let leadership = Leadership {
            leader: NodeId(2),
            leader_epoch,
            unclean_epoch: None,
            is_being_added,
            is_in_isr: false,
            is_fully_replicated: false,
        };
        partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
        partition.open(stream, Arc::new(AckCounter::default())).expect("the replica is a follower");
        partition.on_opened(stream, OpenResponse::Ok { high_watermark: zero, log_start: zero }, Vec::new());

        let mut copied = batch(0, 1, 10);
        copied.assign(zero, leader_epoch);
        let marks = Watermarks { high_watermark: Offset(1), log_start: zero };
        partition.on_data(&DataHeader { stream, leader_epoch, base_offset: zero }, marks, &[copied]).unwrap();
        let flushes = dirs.take_effects(&partition).iter().any(|effect| matches!(effect, PartitionEffect::Flush(_)));
        assert_eq!(flushes, is_being_added);
    }
}

/// Makes a partition follow a leader that was elected uncleanly in epoch 1, and whose log diverges at `end`.
fn diverge_at(partition: &Arc<Partition>, end: Offset) {
    let (leader_epoch, unclean_epoch) = (LeaderEpoch(1), Some(LeaderEpoch(1)));
    let leadership = Leadership {
        leader: NodeId(2),
        leader_epoch,
        unclean_epoch,
        is_being_added: false,
        is_in_isr: false,
        is_fully_replicated: false,
    };
    partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
    partition.open(StreamId(1), Arc::new(AckCounter::default())).expect("the replica is a follower");
    partition.on_opened(StreamId(1), OpenResponse::Diverged(EpochEnd { epoch: LeaderEpoch(0), end }), Vec::new());
}

/// Makes a partition follow a leader whose log start offset is beyond the partition's log end offset.
fn fall_behind(partition: &Arc<Partition>, log_start: Offset, leader_epoch: LeaderEpoch) {
    let leadership = Leadership {
        leader: NodeId(2),
        leader_epoch,
        unclean_epoch: None,
        is_being_added: false,
        is_in_isr: false,
        is_fully_replicated: false,
    };
    partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
    partition.open(StreamId(1), Arc::new(AckCounter::default())).expect("the replica is a follower");
    partition.on_opened(StreamId(1), OpenResponse::OutOfRange { log_start }, Vec::new());
}

#[test]
fn startup_fails_without_a_usable_dir() {
    let dirs = TestDirs::new();
    ["a", "b"].iter().for_each(|dir| std::fs::write(dirs.path(dir), "not a directory").unwrap());
    assert!(matches!(dirs.start(), Err(LogError::Io { path, .. }) if path == dirs.path("a")));
}

/// A replica that cannot be created on a full disk must be created once space is available. The test uses a simulated
/// disk, so that it can set the free space.
#[test]
fn a_replica_is_created_once_the_full_disk_has_space() {
    let machine = Machine::new("machine", &SharedRng::new(1), &Trace::default());
    let world = machine.boot_process();
    let context = Arc::new(BrokerContext::new(NodeId(1), world.clone()));
    let meta = DirMeta {
        cluster: "lab".into(),
        node: NodeId(1),
        directory: DirectoryId(Uuid([1; 16])),
        bootstrap: Default::default(),
    };
    let log_dirs = LogDirs::open(&world, &["/log".into()], &meta, LastShutdown::ProcessCrash).unwrap();
    let partitions = Partitions::new(context, Arc::new(log_dirs), ResolvedConfig::default());
    let (image, key) = (led_by_node_1(), (TOPIC, PartitionIndex(0)));

    machine.disk.set_capacity(0);
    assert_eq!(partitions.apply_metadata(&image, &[key]), 0);
    assert_eq!(partitions.offline_reason(TOPIC, key.1).as_deref(), Some(&*PartitionError::NoSpace.to_string()));
    assert_eq!(
        (partitions.failed_replicas(), partitions.no_space_replicas()),
        (vec![], vec![key]),
        "the replica is not lost"
    );

    machine.disk.set_capacity(u64::MAX);
    assert_eq!(partitions.apply_metadata(&image, &partitions.no_space_replicas()), 1, "the broker should lead");
    assert_eq!((partitions.failed_replicas(), partitions.no_space_replicas()), (vec![], vec![]));
}

/// After a disk fills up, a partition must reject appends until it is notified of free space. The broker needs any
/// freed space for its checkpoint files first.
#[test]
fn a_full_partition_rejects_appends_until_it_is_notified_of_free_space() {
    let machine = Machine::new("machine", &SharedRng::new(1), &Trace::default());
    let world = machine.boot_process();
    let context = Arc::new(BrokerContext::new(NodeId(1), world.clone()));
    let meta = DirMeta {
        cluster: "lab".into(),
        node: NodeId(1),
        directory: DirectoryId(Uuid([1; 16])),
        bootstrap: Default::default(),
    };
    let log_dirs = LogDirs::open(&world, &["/log".into()], &meta, LastShutdown::ProcessCrash).unwrap();
    let partitions = Partitions::new(context, Arc::new(log_dirs), ResolvedConfig::default());
    assert_eq!(partitions.apply_metadata(&led_by_node_1(), &[(TOPIC, PartitionIndex(0))]), 1);
    let partition = partitions.get(TOPIC, PartitionIndex(0)).unwrap();
    let produce = || partition.produce(vec![batch(0, 1, 10)], Acks::Leader).map(drop);

    machine.disk.set_capacity(0);
    assert!(matches!(produce(), Err(PartitionError::NoSpace)));
    machine.disk.set_capacity(u64::MAX);
    assert!(matches!(produce(), Err(PartitionError::NoSpace)));
    partition.on_space_freed();
    produce().unwrap();
}

/// Reaching the process's limit on open files does not indicate a disk failure.
#[test]
fn too_many_open_files_is_not_a_disk_failure() {
    let machine = Machine::new("machine", &SharedRng::new(1), &Trace::default());
    let world = machine.boot_process();
    let context = Arc::new(BrokerContext::new(NodeId(1), world.clone()));
    let meta = DirMeta {
        cluster: "lab".into(),
        node: NodeId(1),
        directory: DirectoryId(Uuid([1; 16])),
        bootstrap: Default::default(),
    };
    let log_dirs = Arc::new(LogDirs::open(&world, &["/log".into()], &meta, LastShutdown::ProcessCrash).unwrap());
    let partitions = Partitions::new(context, Arc::clone(&log_dirs), ResolvedConfig::default());
    assert_eq!(partitions.apply_metadata(&led_by_node_1(), &[(TOPIC, PartitionIndex(0))]), 1);
    let partition = partitions.get(TOPIC, PartitionIndex(0)).unwrap();
    let produce = || partition.produce(vec![batch(0, 1, 10)], Acks::Leader).map(drop);
    produce().unwrap();

    machine.disk.fail_next(DiskOp::Open);
    let unwritten = log_dirs.checkpoint([&partition].into_iter());
    assert!(unwritten.len() == 1 && unwritten[0].1.is_retriable(), "{unwritten:?}");
    assert!(log_dirs.checkpoint([&partition].into_iter()).is_empty(), "the next checkpoint should succeed");

    let flush = partition.begin_flush().unwrap();
    machine.disk.fail_next(DiskOp::Open);
    assert!(flush.run().is_err_and(|error| error.is_retriable()), "no fsync failed, so the flush can be retried");
    flush.run().unwrap();
    partition.finish_flush(&flush);
    for _ in 0..2 {
        partition.finish_maintenance(Duration::ZERO, Duration::ZERO); // the second call closes the log's files
    }
    machine.disk.fail_next(DiskOp::Open);
    assert_eq!(produce(), Err(PartitionError::NoSpace));
    partition.on_space_freed();
    produce().unwrap();
}

/// Checkpoints must work on a full disk, because segments are deleted only after the new log start is saved.
#[test]
fn checkpoints_are_written_on_a_full_disk() {
    if !mounts::enter_namespace("replication::log_dirs::checkpoints_are_written_on_a_full_disk") {
        return;
    }
    let dirs = TestDirs::new();
    mounts::mount(&dirs.path("a"), 8);
    let log_dirs = dirs.start().unwrap();
    let partition = dirs.open(&log_dirs, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(sole_replica())).unwrap();
    mounts::fill(&dirs.path("a").join("ballast"));
    for deleted in 1..=20 {
        drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).ok());
        log_dirs.reset_log_start(&partition, Offset(deleted)).unwrap();
        let checkpoint = std::fs::read_to_string(dirs.path("a").join("log-start-offset-checkpoint")).unwrap();
        assert_eq!(checkpoint.lines().last(), Some(&*format!("{NAME} 0 {deleted}")));
    }
}

/// In a container, overlayfs cannot rename a directory that came from the container image.
#[test]
fn a_partition_is_deleted_even_if_its_directory_cannot_be_renamed() {
    let machine = Machine::new("machine", &SharedRng::new(1), &Trace::default());
    machine.disk.set_overlay(true);
    let world = machine.boot_process();
    let context = Arc::new(BrokerContext::new(NodeId(1), world.clone()));
    let meta = DirMeta {
        cluster: "lab".into(),
        node: NodeId(1),
        directory: DirectoryId(Uuid([1; 16])),
        bootstrap: Default::default(),
    };
    let log_dirs = LogDirs::open(&world, &["/log".into()], &meta, LastShutdown::ProcessCrash).unwrap();
    let open = |topic| log_dirs.open_partition(&context, (topic, NAME.into(), PartitionIndex(0)), settings());
    let location = Path::new("/log").join(format!("{NAME}-0"));

    drop(open(TOPIC).unwrap());
    log_dirs.remove_partition(TOPIC, NAME, PartitionIndex(0)).unwrap();
    assert!(world.disk.list(&location).is_err(), "the partition directory should be gone");
    drop(open(TOPIC).unwrap());
    let later = TopicId(Uuid([8; 16]));
    drop(open(later).unwrap());
    assert_eq!(
        Log::topic_id(&*world.disk, &location).unwrap(),
        Some(later),
        "the newer topic should replace the old one"
    );
}

/// Returns an assignment in which node 1 is the leader and the only replica.
pub fn sole_replica() -> LeaderAssignment {
    let status = BrokerStatus { broker_epoch: BrokerEpoch(1), active: true, disk_full: false };
    LeaderAssignment {
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        replicas: vec![ReplicaInfo { id: NodeId(1), in_isr: true, adding: false, status }],
        awaits_flush: false,
    }
}

/// Returns cluster metadata with one partition, whose only replica is on node 1.
pub(super) fn led_by_node_1() -> Image {
    let state = PartitionState { isr: ReplicaSet::first(1), leader: Some(NodeId(1)), ..Default::default() };
    let partitions = vec![Assigned { replicas: [NodeId(1)].into(), state }];
    let mut image = Image::default();
    for record in [
        MetadataRecord::TopicCreated { topic: TOPIC, name: NAME.into() },
        MetadataRecord::PartitionsCreated { topic: TOPIC, first: PartitionIndex(0), partitions },
    ] {
        image.apply(MetadataIndex(1), &record);
    }
    image
}

fn fails_because_of(dir: &Path, opened: Result<Arc<Partition>, PartitionError>) -> bool {
    matches!(opened, Err(PartitionError::Storage(reason)) if reason.contains(&format!("it is in {}", dir.display())))
}
