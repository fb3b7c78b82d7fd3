//! Tests of a broker's log directories: partition placement, checkpoints, and failed or full disks.

mod compacted;
mod expiry;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dohle::base::clock::WallMillis;
use dohle::base::ids::{
    BootstrapId, ClusterIdentity, LeaderEpoch, LogState, Offset, PartitionIndex, ProducerEpoch, ProducerId, RecoveryId,
    TopicId, Uuid,
};
use dohle::broker::check_for_missing_log_dirs;
use dohle::log::{CleanerConfig, FoundManifest, LogError, Manifest, Retention};
use dohle::metadata::configs::ConfigScope;
use dohle::metadata::{Image, MetadataRecord};
use dohle::partition::{Partition, PartitionEffect, PartitionError, TargetRole, TopicSettings};
use dohle::record::BatchBuilder;
use dohle::replication_rules::effect::OpenResponse;
use dohle::replication_rules::follower::{DataHeader, Leadership, Watermarks};
use dohle::replication_rules::leader::Acks;
use dohle::replication_rules::{EpochEnd, StreamId};
use futures_util::FutureExt;
use tempfile::TempDir;

use self::compacted::compacted_settings;
use super::AckCounter;
use super::cluster::{batch, flush, follow, settings};
use super::node::{
    ME, NAME, Node, OTHER, PARTITION, Setup, TOPIC, copies, image_of, lead_and_append, leaderless, led_by_first,
    new_machine, sole_leader, topic_records, with_records,
};
use crate::mounts;
use crate::world::Machine;
use crate::world::disk::DiskOp;

/// Two real log directories, `a` and `b`.
struct TestDirs {
    root: TempDir,
    setup: Setup,
}

/// The offsets in a log's line of the checkpoint.
struct SavedOffsets {
    log_start: i64,
    recovery_point: i64,
    high_watermark: i64,
}

impl TestDirs {
    fn new() -> Self {
        let root = TempDir::new().unwrap();
        Self { setup: Setup::new(root.path(), &["a", "b"]), root }
    }

    fn path(&self, dir: &str) -> PathBuf {
        self.root.path().join(dir)
    }

    /// Starts a node whose metadata has one topic, with `count` partitions that have no leader.
    fn start(&self, count: usize) -> Node {
        let image = with_records(&Image::default(), &topic_records(TOPIC, NAME, vec![leaderless(); count]));
        self.setup.start(dohle::host::world(), &image)
    }

    /// Starts a node with one partition, and returns its replica with these settings.
    fn open_with(&self, settings: TopicSettings) -> Arc<Partition> {
        let partition = self.start(1).replica(TOPIC);
        partition.configure(settings, &TargetRole::Wait).unwrap();
        partition
    }

    /// Reads the offsets of the first partition from the checkpoint of `a`.
    fn saved(&self) -> SavedOffsets {
        let checkpoint = std::fs::read_to_string(self.path("a").join("checkpoint")).unwrap();
        let line = checkpoint.lines().find(|line| line.starts_with("orders 0 ")).expect("the log has no line");
        let field = |position: usize| line.split(' ').nth(position).unwrap().parse::<i64>().unwrap();
        SavedOffsets { log_start: field(6), recovery_point: field(7), high_watermark: field(8) }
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

/// Returns the flushes, truncations, log resets and maintenance runs that a node's partitions have requested. Discards
/// all other queued requests.
fn take_effects(node: &Node) -> Vec<PartitionEffect> {
    use PartitionEffect::{Flush, Maintenance, ResetLog, Truncate};
    let effects = node.context.effects.next().now_or_never().expect("no effects are queued");
    effects.into_iter().filter(|it| matches!(it, ResetLog(..) | Truncate(..) | Maintenance(_) | Flush(_))).collect()
}

#[test]
fn new_partitions_are_spread_over_the_dirs_and_found_after_a_restart() {
    let dirs = TestDirs::new();
    let mut node = dirs.start(3);
    (3..6).for_each(|index| node.add_partition(index));
    let locations: Vec<_> = (0..6).map(|index| dirs.locations(index)).collect();
    assert_eq!(locations.iter().filter(|location| location[..] == ["a"]).count(), 3, "{locations:?}");
    let ids: Vec<_> = node.log_dirs.ids().collect();
    assert!(ids.len() == 2 && ids[0] != ids[1], "each directory should have a unique id: {ids:?}");

    let again = dirs.start(6);
    assert_eq!(again.partitions.all().len(), 6);
    assert_eq!((0..6).map(|index| dirs.locations(index)).collect::<Vec<_>>(), locations);
    assert_eq!(again.log_dirs.ids().collect::<Vec<_>>(), ids);
}

#[test]
fn an_unreadable_dir_keeps_its_id_but_an_empty_one_gets_a_new_id() {
    let dirs = TestDirs::new();
    let ids: Vec<_> = dirs.start(1).log_dirs.ids().collect();
    dirs.break_disk("b");
    for _ in 0..2 {
        assert_eq!(dirs.start(1).log_dirs.ids().collect::<Vec<_>>(), ids);
    }
    dirs.repair_disk("b");
    std::fs::remove_dir_all(dirs.path("b")).unwrap();
    let new_ids: Vec<_> = dirs.start(1).log_dirs.ids().collect();
    assert!(new_ids[0] == ids[0] && new_ids[1] != ids[1], "{new_ids:?}");
    dirs.break_disk("b");
    assert_eq!(dirs.start(1).log_dirs.ids().collect::<Vec<_>>(), new_ids);
}

#[test]
fn an_unformatted_dir_is_rejected_only_while_a_known_one_is_missing() {
    let dirs = TestDirs::new();
    let check = |names: &[&str], lost_ids: &[String]| {
        let paths: Vec<_> = names.iter().map(|dir| dirs.path(dir)).collect();
        check_for_missing_log_dirs(&dohle::host::world().disk, &dirs.setup.data_dir, &paths, lost_ids)
    };
    check(&["a", "b"], &[]).expect("the first start formats everything");
    let ids: Vec<_> = dirs.start(1).log_dirs.ids().map(|id| id.to_string()).collect();
    check(&["a", "b", "c"], &[]).expect("a disk was added");
    check(&["a"], &[]).expect("a disk was removed from the configuration");
    assert!(check(&["a", "misspelt"], &[]).unwrap_err().hint().contains(&ids[1]));

    std::fs::rename(dirs.path("b"), dirs.path("c")).unwrap();
    check(&["a", "b", "c"], &[]).expect("the disk has moved");
    assert!(check(&["a", "b"], &[]).is_err());
    let error = check(&["a", "b"], &ids[..1]).expect_err("the loss of another disk was confirmed");
    assert!(error.hint().ends_with(&format!("dohle.lost.log.dir.ids={}", ids.join(","))), "{error}");
    check(&["a", "b"], &ids[1..]).expect("the loss was confirmed");

    std::fs::remove_file(dirs.path("data/log_dirs.toml")).unwrap();
    assert!(check(&["a", "b"], &[]).is_err(), "the data directory was on the missing volume");
}

#[test]
fn a_log_dir_is_outdated_if_it_lacks_the_last_run_or_its_clean_stop() {
    let same = ClusterIdentity::default();
    let recovered = ClusterIdentity { recovery: RecoveryId(1), ..same };
    let other = ClusterIdentity { bootstrap: BootstrapId(Uuid([9; 16])), ..same };
    for cluster in [same, recovered, other] {
        for age in 0..3 {
            let mut dirs = TestDirs::new();
            let path = dirs.path("a").join("checkpoint");
            dirs.start(1).log_dirs.close_all();
            let of_earlier_run = std::fs::read(&path).unwrap();
            let node = dirs.start(1);
            let before_stop = std::fs::read(&path).unwrap();
            node.log_dirs.close_all();
            let current = std::fs::read(&path).unwrap();

            std::fs::write(&path, &[current, before_stop, of_earlier_run][age]).unwrap();
            dirs.setup.cluster = cluster;
            let node = dirs.start(1);
            let expected = if age == 0 && cluster != other { LogState::Intact } else { LogState::Truncated };
            assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), expected, "checkpoint {age} in {cluster:?}");
        }
    }
}

#[test]
fn a_partially_created_partition_is_deleted_before_it_is_created_elsewhere() {
    let dirs = TestDirs::new();
    drop(dirs.setup.open(&dohle::host::world()).unwrap());
    let leftover = dirs.path("b").join(format!("{NAME}-0"));
    std::fs::create_dir(&leftover).unwrap();
    std::fs::write(leftover.join("partition.metadata"), [0; 40]).unwrap(); // a crash kept the size but not the data
    drop(dirs.start(1).replica(TOPIC));
    assert_eq!(dirs.locations(0), ["a"]);
}

#[test]
fn a_damaged_manifest_is_repaired_from_the_checkpoint() {
    let dirs = TestDirs::new();
    let node = dirs.start(1);
    lead_and_append(&node.replica(TOPIC), 0, 3);
    node.log_dirs.close_all();
    let log = dirs.path("a").join("orders-0");
    let read_identity = || match Manifest::read(&*node.context.world.disk, &log).unwrap() {
        FoundManifest::Valid(manifest) => Some((manifest.topic, manifest.partition, manifest.generation)),
        FoundManifest::TopicOnly(_) | FoundManifest::Unreadable => None,
    };
    let identity = read_identity().expect("the new manifest should be valid");
    let intact = std::fs::read(log.join("partition.metadata")).unwrap();
    let first_two_lines = intact.split_inclusive(|byte| *byte == b'\n').take(2).flatten().copied().collect();

    // Each start syncs several files, so this takes a sample. The manifest's unit test changes every byte.
    let damaged = (0..intact.len()).step_by(5).zip([0, b'A', 0xff].into_iter().cycle()).map(|(at, byte)| {
        let mut damaged = intact.clone();
        damaged[at] = byte;
        damaged
    });
    for bytes in damaged.chain([first_two_lines, Vec::new()]) {
        std::fs::write(log.join("partition.metadata"), &bytes).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        assert_eq!(dirs.start(1).replica(TOPIC).log_ends().end, Offset(3), "{text:?}");
        assert_eq!(read_identity(), Some(identity), "{text:?}");
    }
}

#[test]
fn a_partition_that_may_be_in_an_unreadable_dir_is_not_recreated() {
    let dirs = TestDirs::new();
    drop(dirs.start(2));
    assert_eq!((dirs.locations(0), dirs.locations(1)), (vec!["a"], vec!["b"]));
    dirs.break_disk("b");

    let mut node = dirs.start(2);
    let is_open = |node: &Node, index: i32| node.partitions.get(TOPIC, PartitionIndex(index)).is_some();
    assert_eq!(node.log_dirs.failed_count(), 1);
    let reason = node.partitions.offline_reason(TOPIC, PartitionIndex(1)).expect("the replica should be offline");
    assert!(reason.contains(&format!("it is in {}", dirs.path("b").display())), "{reason}");
    node.partitions.revisit((TOPIC, PartitionIndex(1)));
    node.add_partition(2);
    assert_eq!([0, 1, 2].map(|index| is_open(&node, index)), [true, false, true]);

    dirs.repair_disk("b");
    let node = dirs.start(3);
    assert_eq!((node.log_dirs.failed_count(), node.partitions.all().len()), (0, 3));
    assert_eq!([0, 1, 2].map(|index| dirs.locations(index)), [vec!["a"], vec!["b"], vec!["a"]]);
}

#[test]
fn a_failed_dir_is_no_longer_used() {
    let dirs = TestDirs::new();
    let mut node = dirs.start(1);
    let partition = node.replica(TOPIC);
    node.fail_disk(0, "injected failure");
    assert!(!node.log_dirs.fail(0, "repeated failure"), "the directory has already failed");
    assert!(node.log_dirs.failure_reason(&partition).is_some() && !node.log_dirs.all_failed());

    node.add_partition(1);
    assert_eq!(node.partitions.offline_reason(TOPIC, PARTITION).as_deref(), Some("injected failure"));
    assert_eq!((dirs.locations(0), dirs.locations(1)), (vec!["a"], vec!["b"]));

    node.fail_disk(1, "injected failure");
    node.add_partition(2);
    assert!(node.log_dirs.all_failed() && node.partitions.all().is_empty() && dirs.locations(2).is_empty());
}

/// Each compaction pass needs its log's recovery point in the checkpoint, whose size grows with the number of logs.
#[test]
fn one_checkpoint_serves_the_compaction_of_all_flushed_logs() {
    let root = TempDir::new().unwrap();
    let image = with_records(&Image::default(), &topic_records(TOPIC, NAME, vec![leaderless(); 20]));
    let node = Setup::new(root.path(), &["a"]).start(dohle::host::world(), &image);
    let partitions = node.partitions.all();
    for partition in &partitions {
        partition.configure(compacted_settings(), &TargetRole::Wait).unwrap();
        lead_and_append(partition, 0, 4);
        flush(partition);
    }

    // The file is removed after each write, so that the next write is noticed.
    let file = root.path().join("a").join("checkpoint");
    std::fs::remove_file(&file).unwrap();
    let mut writes = 0;
    for partition in &partitions {
        lead_and_append(partition, 1, 1);
        flush(partition);
        node.log_dirs.checkpoint_through(0, partition, Offset(3)).unwrap();
        assert!(node.log_dirs.compaction_limit(0, partition).unwrap().until >= Offset(3));
        writes += usize::from(std::fs::remove_file(&file).is_ok());
    }
    assert_eq!((partitions.len(), writes), (20, 1));
}

#[test]
fn a_recovery_point_counts_for_compaction_only_once_it_is_written() {
    let machine = new_machine(1);
    let node = start_simulated(&machine, &image_of(TOPIC, NAME, leaderless()));
    let partition = node.replica(TOPIC);
    partition.configure(compacted_settings(), &TargetRole::Wait).unwrap();
    lead_and_append(&partition, 0, 4);
    flush(&partition);
    let saved = || node.log_dirs.compaction_limit(0, &partition).map(|limit| limit.until);

    machine.disk.fail_next(DiskOp::Open);
    assert!(node.log_dirs.checkpoint_through(0, &partition, Offset(3)).is_err());
    assert_eq!(saved(), None);
    node.log_dirs.checkpoint_through(0, &partition, Offset(3)).unwrap();
    assert_eq!(saved(), Some(Offset(3)));
    node.log_dirs.lower_recovery_point(&partition, Offset(1)).unwrap();
    assert_eq!(saved(), Some(Offset(1)));
}

/// A checkpoint written while a truncation is pending must not count the records to be truncated as flushed.
#[test]
fn the_recovery_point_excludes_records_that_are_about_to_be_truncated() {
    let dirs = TestDirs::new();
    let node = dirs.start(1);
    let partition = node.replica(TOPIC);
    lead_and_append(&partition, 0, 3);
    flush(&partition);
    let late = partition.begin_flush().unwrap();
    let checkpoint = || {
        node.checkpoint();
        dirs.saved().recovery_point
    };
    assert_eq!(checkpoint(), 3);

    diverge_at(&partition, Offset(1));
    let lower = |safe: Offset| -> Result<(), PartitionError> {
        node.log_dirs.lower_recovery_point(&partition, safe)?;
        assert_eq!(checkpoint(), 1);
        partition.finish_flush(&late);
        assert_eq!(checkpoint(), 1, "a flush that began earlier must not raise the recovery point");
        Ok(())
    };
    partition.truncate(Offset(1), LeaderEpoch(1), lower).unwrap();
    assert_eq!(partition.log_ends().end, Offset(1), "the log should be truncated");

    fall_behind(&partition, Offset(7), LeaderEpoch(2));
    let persist = || -> Result<(), PartitionError> {
        node.log_dirs.reset_log_start(&partition, Offset(7))?;
        assert_eq!((checkpoint(), dirs.saved().log_start), (0, 7));
        Ok(())
    };
    partition.reset_log(Offset(7), LeaderEpoch(2), persist).unwrap();
    assert_eq!(partition.log_ends().end, Offset(7), "the log should be reset");
}

#[test]
fn a_cancelled_log_reset_leaves_the_checkpoints_unchanged() {
    let dirs = TestDirs::new();
    let partition = dirs.open_with(settings());
    lead_and_append(&partition, 0, 1);
    fall_behind(&partition, Offset(7), LeaderEpoch(1));
    partition.apply_role(&sole_leader(2)).unwrap();
    let persist =
        || -> Result<(), PartitionError> { panic!("a crash after this checkpoint would lose the leader's log") };
    partition.reset_log(Offset(7), LeaderEpoch(1), persist).unwrap();
    assert_eq!(partition.log_ends().end, Offset(1));
}

#[test]
fn a_follower_opens_no_stream_until_its_truncation_is_durable() {
    let machine = new_machine(1);
    let node = start_simulated(&machine, &image_of(TOPIC, NAME, leaderless()));
    let partition = node.replica(TOPIC);
    lead_and_append(&partition, 0, 3);
    diverge_at(&partition, Offset(0));
    let open = |stream| partition.open(StreamId(stream), Arc::new(AckCounter::default()));

    machine.disk.set_capacity(0);
    assert_eq!(partition.truncate(Offset(0), LeaderEpoch(1), |_| Ok(())), Err(PartitionError::NoSpace));
    assert_eq!(partition.log_ends().end, Offset(0), "only the flush should have failed");
    machine.disk.set_capacity(u64::MAX);
    partition.on_space_freed();
    assert!(open(2).is_none());
    assert!(take_effects(&node).iter().any(|effect| matches!(effect, PartitionEffect::Flush(_))));

    flush(&partition);
    let effects = node.context.effects.next().now_or_never().expect("no effects are queued");
    assert!(effects.into_iter().any(|effect| matches!(effect, PartitionEffect::Open(..))));
    assert!(open(3).is_some());
}

#[test]
fn an_election_during_the_checkpoint_of_a_truncation_cancels_it() {
    let dirs = TestDirs::new();
    let node = dirs.start(1);
    let partition = node.replica(TOPIC);
    lead_and_append(&partition, 0, 3);
    diverge_at(&partition, Offset(1));
    let lower = |safe: Offset| -> Result<(), PartitionError> {
        node.log_dirs.lower_recovery_point(&partition, safe)?;
        lead_and_append(&partition, 2, 1);
        Ok(())
    };
    partition.truncate(Offset(1), LeaderEpoch(1), lower).unwrap();
    assert_eq!((partition.epoch_if_leader(), partition.log_ends().end), (Some(LeaderEpoch(2)), Offset(4)));
    assert_eq!(dirs.start(1).replica(TOPIC).log_ends().end, Offset(4), "the lowered checkpoint should lose nothing");
}

#[test]
fn a_replica_that_is_elected_during_a_reset_leads_once_its_log_is_empty() {
    let dirs = TestDirs::new();
    let node = dirs.start(1);
    let partition = node.replica(TOPIC);
    lead_and_append(&partition, 0, 3);
    fall_behind(&partition, Offset(7), LeaderEpoch(1));
    let persist = || -> Result<(), PartitionError> {
        node.log_dirs.reset_log_start(&partition, Offset(7))?;
        partition.apply_role(&sole_leader(2))?;
        assert!(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).is_err(), "the reset would discard the record");
        Ok(())
    };
    partition.reset_log(Offset(7), LeaderEpoch(1), persist).unwrap();
    assert_eq!(partition.epoch_if_leader(), Some(LeaderEpoch(2)));
    assert_eq!(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap().base, Offset(7));

    let ends = dirs.start(1).replica(TOPIC).log_ends();
    assert_eq!((ends.log_start, ends.end), (Offset(7), Offset(8)));
}

#[test]
fn a_leadership_that_ends_during_a_reset_is_never_taken_up() {
    let dirs = TestDirs::new();
    let node = dirs.start(1);
    let partition = node.replica(TOPIC);
    lead_and_append(&partition, 0, 3);
    fall_behind(&partition, Offset(7), LeaderEpoch(1));
    let persist = || -> Result<(), PartitionError> {
        node.log_dirs.reset_log_start(&partition, Offset(7))?;
        partition.apply_role(&sole_leader(2))?;
        partition.apply_role(&TargetRole::Follow(leadership(LeaderEpoch(3))))?;
        assert!(partition.open(StreamId(2), Arc::new(AckCounter::default())).is_none(), "the log is not reset yet");
        Ok(())
    };
    partition.reset_log(Offset(7), LeaderEpoch(1), persist).unwrap();
    assert_eq!((partition.epoch_if_leader(), partition.log_ends().end), (None, Offset(7)));
    assert!(partition.open(StreamId(3), Arc::new(AckCounter::default())).is_some(), "the replica should follow");
}

#[test]
fn maintenance_is_scheduled_before_producers_expire() {
    let dirs = TestDirs::new();
    let mut settings = settings();
    settings.producer_idle_ms = 5_000;
    let partition = dirs.open_with(settings);
    partition.apply_role(&sole_leader(0)).unwrap();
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
        let partition = dirs.open_with(settings);
        let run_retention = || {
            partition.enforce_retention().unwrap();
            assert!(partition.finish_maintenance(INTERVAL, INTERVAL).is_some());
            partition.log_ends().log_start
        };
        for round in 0..2 {
            for step in 0..3 {
                lead_and_append(&partition, 3 * round + step, 1); // the record's timestamp is in 1970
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
    let partition = dirs.open_with(settings());
    partition.apply_role(&sole_leader(0)).unwrap();
    let batch = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(0), 0).record(WallMillis(1), None, None, &[]);
    partition.produce(vec![batch.build()], Acks::Leader).unwrap();

    let node = dirs.start(1);
    node.replica(TOPIC).apply_role(&TargetRole::Follow(leadership(LeaderEpoch(1)))).unwrap();
    assert!(matches!(take_effects(&node)[..], [PartitionEffect::Maintenance(_)]));
}

/// Truncation after an unclean leader election may remove committed records. The offset saved in the checkpoint file
/// must then be lowered too.
#[test]
fn an_unclean_election_lowers_the_checkpointed_high_watermark() {
    let dirs = TestDirs::new();
    let node = dirs.start(1);
    let partition = node.replica(TOPIC);
    lead_and_append(&partition, 0, 3);
    let checkpoint = || {
        node.checkpoint();
        dirs.saved().high_watermark
    };
    assert_eq!(checkpoint(), 3);

    diverge_at(&partition, Offset(2));
    let lower = |safe: Offset| -> Result<(), PartitionError> {
        node.log_dirs.lower_recovery_point(&partition, safe)?;
        assert_eq!(dirs.saved().high_watermark, 2);
        assert_eq!(checkpoint(), 2, "a checkpoint before the truncation must stay lowered");
        Ok(())
    };
    partition.truncate(Offset(2), LeaderEpoch(1), lower).unwrap();
    assert_eq!((partition.log_ends().end, checkpoint()), (Offset(2), 2));
    node.log_dirs.reset_log_start(&partition, Offset(1)).unwrap();
    assert_eq!(dirs.saved().high_watermark, 1);
}

#[test]
fn each_new_segment_has_a_producer_snapshot_at_its_base_offset() {
    let dirs = TestDirs::new();
    let mut settings = settings();
    settings.log.segment_bytes = 100; // one batch per segment
    let partition = dirs.open_with(settings);
    partition.apply_role(&sole_leader(0)).unwrap();
    (0..3).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
    let has_snapshot = |offset: i64| partition.dir().join(format!("{offset:020}.snapshot")).exists();
    assert_eq!([1, 2, 3].map(has_snapshot), [true, true, false]);
}

#[test]
fn a_follower_flushes_while_a_reassignment_adds_it() {
    for is_being_added in [false, true] {
        let dirs = TestDirs::new();
        let node = dirs.start(1);
        let partition = node.replica(TOPIC);
        let (stream, leader_epoch, zero) = (StreamId(1), LeaderEpoch(1), Offset(0));
        let leadership = Leadership { is_being_added, ..leadership(leader_epoch) };
        follow(&partition, leadership, stream, OpenResponse::ok(zero, zero));

        let mut copied = batch(0, 1, 10);
        copied.assign(zero, leader_epoch);
        let marks = Watermarks::new(Offset(1), zero);
        partition.on_data(&DataHeader::new(stream, leader_epoch, zero), marks, &[copied]).unwrap();
        let flushes = take_effects(&node).iter().any(|effect| matches!(effect, PartitionEffect::Flush(_)));
        assert_eq!(flushes, is_being_added);
    }
}

/// Returns the leadership of another node, whose ISR does not include this replica.
fn leadership(leader_epoch: LeaderEpoch) -> Leadership {
    Leadership { leader: OTHER, leader_epoch, unclean_epoch: None, is_being_added: false, is_in_isr: false }
}

/// Makes a partition follow a leader that was elected uncleanly in epoch 1, and whose log diverges at `end`.
pub(super) fn diverge_at(partition: &Arc<Partition>, end: Offset) {
    let leadership = Leadership { unclean_epoch: Some(LeaderEpoch(1)), ..leadership(LeaderEpoch(1)) };
    follow(partition, leadership, StreamId(1), OpenResponse::Diverged(EpochEnd { epoch: LeaderEpoch(0), end }));
}

/// Makes a partition follow a leader whose log start offset is beyond the partition's log end offset.
fn fall_behind(partition: &Arc<Partition>, log_start: Offset, leader_epoch: LeaderEpoch) {
    follow(partition, leadership(leader_epoch), StreamId(1), OpenResponse::OutOfRange { log_start });
}

#[test]
fn startup_fails_without_a_usable_dir() {
    let dirs = TestDirs::new();
    ["a", "b"].iter().for_each(|dir| std::fs::write(dirs.path(dir), "not a directory").unwrap());
    let opened = dirs.setup.open(&dohle::host::world());
    assert!(matches!(opened, Err(LogError::Io { path, .. }) if path == dirs.path("a")));
}

/// A replica that cannot be created on a full disk must be created once space is available. The test uses a simulated
/// disk, so that it can set the free space.
#[test]
fn a_replica_is_created_once_the_full_disk_has_space() {
    let machine = new_machine(1);
    let mut node = start_simulated(&machine, &Image::default());

    machine.disk.set_capacity(0);
    node.apply(&topic_records(TOPIC, NAME, vec![led_by_first(&[ME], 0)]));
    assert!(node.partitions.offline_reason(TOPIC, PARTITION).is_some(), "the log cannot be created");
    assert!(node.partitions.health_changes(&node.image).is_empty(), "the replica is not lost");

    machine.disk.set_capacity(u64::MAX);
    node.partitions.retry_delayed_opens();
    node.run_queues();
    assert!(node.replica(TOPIC).epoch_if_leader().is_some(), "the broker should lead");
    assert_eq!(node.partitions.offline_reason(TOPIC, PARTITION), None);
}

/// After a disk fills up, a partition must reject appends until it is notified of free space. The broker needs any
/// freed space for its checkpoint files first.
#[test]
fn a_full_partition_rejects_appends_until_it_is_notified_of_free_space() {
    let machine = new_machine(1);
    let node = start_simulated(&machine, &image_of(TOPIC, NAME, led_by_first(&[ME], 0)));
    let partition = node.replica(TOPIC);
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
    let machine = new_machine(1);
    let node = start_simulated(&machine, &image_of(TOPIC, NAME, led_by_first(&[ME], 0)));
    let partition = node.replica(TOPIC);
    let produce = || partition.produce(vec![batch(0, 1, 10)], Acks::Leader).map(drop);
    produce().unwrap();

    machine.disk.fail_next(DiskOp::Open);
    let unwritten = node.log_dirs.checkpoint_all(0);
    assert!(unwritten.as_ref().is_err_and(|error| error.is_retriable()), "{unwritten:?}");
    node.log_dirs.checkpoint_all(0).expect("the next checkpoint should succeed");

    let flush = partition.begin_flush().unwrap();
    machine.disk.fail_next(DiskOp::Open);
    assert!(flush.run().is_err_and(|error| error.is_retriable()), "no fsync failed, so the flush can be retried");
    flush.run().unwrap();
    partition.finish_flush(&flush);
    for _ in 0..2 {
        partition.finish_maintenance(Duration::ZERO, Duration::ZERO); // the second call closes the log's files
    }
    machine.disk.fail_next(DiskOp::Open);
    assert_eq!(produce(), Err(PartitionError::OutOfResources));
    produce().expect("only one append should fail");
    let effects = node.context.effects.next().now_or_never().unwrap_or_default();
    assert!(!effects.iter().any(|effect| matches!(effect, PartitionEffect::DiskFull(_))));
}

#[test]
fn a_log_that_finds_no_file_descriptor_opens_later_and_its_disk_is_not_full() {
    let machine = new_machine(1);
    let mut node = start_simulated(&machine, &Image::default());

    machine.disk.fail_next(DiskOp::Open);
    node.apply(&topic_records(TOPIC, NAME, vec![led_by_first(&[ME], 0)]));
    assert!(node.context.full_log_dirs.full().is_empty(), "a full disk would have deleted topics purged");

    node.partitions.retry_delayed_opens();
    node.run_queues();
    assert!(node.replica(TOPIC).epoch_if_leader().is_some(), "the broker should lead");
}

#[test]
fn a_flush_that_finds_no_file_descriptor_schedules_another() {
    let machine = new_machine(1);
    let node = start_simulated(&machine, &image_of(TOPIC, NAME, led_by_first(&[ME], 0)));
    let partition = node.replica(TOPIC);
    partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap();
    take_effects(&node);

    machine.disk.fail_next(DiskOp::Open);
    assert_eq!(partition.flush(|error| panic!("no sync has failed: {error}")), Err(PartitionError::OutOfResources));
    let effects = Vec::from(node.context.effects.next().now_or_never().expect("no effects are queued"));
    assert!(matches!(effects[..], [PartitionEffect::WakeAt(..)]), "the flush should be retried, but not at once");
}

#[test]
fn a_follower_that_finds_no_file_descriptor_pauses_and_then_reopens_its_stream() {
    let machine = new_machine(1);
    let node = start_simulated(&machine, &image_of(TOPIC, NAME, leaderless()));
    let partition = node.replica(TOPIC);
    let leader_epoch = LeaderEpoch(1);
    fall_behind(&partition, Offset(7), leader_epoch);
    partition.reset_log(Offset(7), leader_epoch, || Ok(())).unwrap();

    let stream = StreamId(2);
    let open = |stream| partition.open(stream, Arc::new(AckCounter::default()));
    open(stream).expect("the replica is a follower");
    let marks = Watermarks::new(Offset(7), Offset(7));
    partition.on_opened(stream, OpenResponse::ok(Offset(7), Offset(7)), Vec::new());
    let mut sent = batch(0, 1, 10);
    sent.assign(Offset(7), leader_epoch);
    take_effects(&node);

    machine.disk.fail_next(DiskOp::Open);
    let appended = partition.on_data(&DataHeader::new(stream, leader_epoch, Offset(7)), marks, &[sent]);
    assert_eq!(appended, Err(PartitionError::OutOfResources));
    assert!(open(StreamId(3)).is_none());
    let effects = Vec::from(node.context.effects.next().now_or_never().expect("no effects are queued"));
    assert!(matches!(effects[..], [PartitionEffect::Open(_, 1..)]), "the stream should reopen after a pause");
}

/// Checkpoints must work on a full disk, because segments are deleted only after the new log start is saved.
#[test]
fn checkpoints_are_written_on_a_full_disk() {
    if !mounts::enter_namespace("replication::log_dirs::checkpoints_are_written_on_a_full_disk") {
        return;
    }
    let dirs = TestDirs::new();
    mounts::mount(&dirs.path("a"), 8);
    let node = dirs.start(1);
    let partition = node.replica(TOPIC);
    partition.apply_role(&sole_leader(0)).unwrap();
    mounts::fill(&dirs.path("a").join("ballast"));
    for deleted in 1..=20 {
        drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).ok());
        node.log_dirs.reset_log_start(&partition, Offset(deleted)).unwrap();
        assert_eq!(dirs.saved().log_start, deleted);
    }
}

/// In a container, overlayfs cannot rename a directory that came from the container image.
#[test]
fn a_partition_is_deleted_even_if_its_directory_cannot_be_renamed() {
    let machine = new_machine(1);
    machine.disk.set_overlay(true);
    let mut node = start_simulated(&machine, &image_of(TOPIC, NAME, leaderless()));
    node.apply(&[MetadataRecord::TopicDeleted { topic: TOPIC }]);
    let location = Path::new("/log/orders-0");
    assert!(node.context.world.disk.list(location).is_err(), "the partition directory should be gone");
    node.remove_discarded();

    // A topic that the metadata does not know must make way for a newer one with the same name.
    let (unknown, later) = (TopicId(Uuid([8; 16])), TopicId(Uuid([9; 16])));
    node.apply(&topic_records(unknown, NAME, vec![leaderless()]));
    let node = start_simulated(&machine, &image_of(later, NAME, leaderless()));
    let manifest = Manifest::read(&*node.context.world.disk, location).unwrap();
    assert!(matches!(manifest, FoundManifest::Valid(it) if it.topic == later), "{manifest:?}");
    assert_eq!(copies(&machine), ["/log/orders-0".to_owned(), format!("/log/stray/{unknown}/orders-0")]);
}

fn start_simulated(machine: &Machine, image: &Image) -> Node {
    Setup::new("/", &["log"]).start(machine.boot_process(), image)
}
