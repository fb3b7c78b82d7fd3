//! Tests of deleted and unassigned partitions. A stale handle must not affect a new partition with the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dohle::base::clock::WallMillis;
use dohle::base::disk::Disk;
use dohle::base::ids::{
    BootstrapId, DirectoryId, LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionIndex, RecoveryId, TopicId, Uuid,
};
use dohle::broker::{LogDirs, Partitions};
use dohle::config::ResolvedConfig;
use dohle::log::{CleanerConfig, Compaction, CompactionStep, DirMeta, EpochStart, LastShutdown, LogOptions};
use dohle::metadata::configs::ConfigScope;
use dohle::metadata::deleted::Deletion;
use dohle::metadata::partitions::{Partition as Assigned, PartitionState, ReplicaSet};
use dohle::metadata::{Delta, Image, MetadataRecord};
use dohle::partition::{BrokerContext, CleanupPolicy, Partition, PartitionEffect, TargetRole, TopicSettings};
use dohle::record::BatchBuilder;
use dohle::replica::StreamId;
use dohle::replica::effect::OpenResponse;
use dohle::replica::leader::Acks;
use futures_util::FutureExt;

use super::AckCounter;
use super::cluster::settings;
use super::log_dirs::sole_replica;
use crate::world::Machine;
use crate::world::disk::DiskOp;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

const NAME: &str = "orders";
const OLD: TopicId = TopicId(Uuid([1; 16]));
const NEW: TopicId = TopicId(Uuid([2; 16]));
const KEPT: TopicId = TopicId(Uuid([3; 16]));
const PARTITION: PartitionIndex = PartitionIndex(0);
const RULES: CleanerConfig =
    CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 };

/// A broker with one log directory on a simulated disk. The test supplies its metadata.
struct Node {
    machine: Machine,
    context: Arc<BrokerContext>,
    log_dirs: Arc<LogDirs>,
    partitions: Partitions,
    image: Image,
}

impl Node {
    fn new() -> Self {
        Self::start(Machine::new("machine", &SharedRng::new(1), &Trace::default()), Image::default())
    }

    fn start(machine: Machine, image: Image) -> Self {
        Self::start_in(BootstrapId::default(), machine, image)
    }

    fn start_in(bootstrap: BootstrapId, machine: Machine, image: Image) -> Self {
        let world = machine.boot_process();
        let meta = DirMeta { cluster: "lab".into(), node: NodeId(1), directory: DirectoryId(Uuid([1; 16])), bootstrap };
        let log_dirs = Arc::new(LogDirs::open(&world, &["/log".into()], &meta, LastShutdown::ProcessCrash).unwrap());
        let context = Arc::new(BrokerContext::new(NodeId(1), world));
        let partitions = Partitions::new(Arc::clone(&context), Arc::clone(&log_dirs), ResolvedConfig::default());
        Self { machine, context, log_dirs, partitions, image }
    }

    /// Creates a compacted topic with one partition that this broker leads, and fills several segments.
    fn create(&mut self, topic: TopicId, name: &str) -> Arc<Partition> {
        let state = PartitionState { isr: ReplicaSet::first(1), leader: Some(NodeId(1)), ..Default::default() };
        let partitions = vec![Assigned { replicas: [NodeId(1)].into(), state }];
        self.apply(&[
            MetadataRecord::TopicCreated { topic, name: name.into() },
            MetadataRecord::PartitionsCreated { topic, first: PARTITION, partitions },
        ]);
        assert_eq!(self.partitions.apply_metadata(&self.image, &[(topic, PARTITION)]), 1, "the broker should lead");
        let partition = self.partitions.get(topic, PARTITION).unwrap();
        let log = LogOptions { segment_bytes: 2_000, ..LogOptions::default() };
        let settings = TopicSettings {
            log,
            cleanup: CleanupPolicy { compact: Some(RULES), ..CleanupPolicy::default() },
            ..settings()
        };
        partition.configure(settings, &TargetRole::Lead(sole_replica())).unwrap();
        for number in 0..60 {
            let (key, value) = (format!("key {}", number % 7), format!("{topic} {number}"));
            let batch = BatchBuilder::new().record(WallMillis(1), Some(key.as_bytes()), Some(value.as_bytes()), &[]);
            partition.produce(vec![batch.build()], Acks::Leader).unwrap();
        }
        super::cluster::flush(&partition);
        assert!(self.log_dirs.checkpoint([&partition].into_iter()).is_empty());
        partition
    }

    fn delete(&mut self, topic: TopicId) {
        let before = self.image.clone();
        self.apply(&[MetadataRecord::TopicDeleted { topic }]);
        self.partitions.remove_deleted(&self.image, &Delta::between(&before, &self.image));
    }

    fn apply(&mut self, records: &[MetadataRecord]) {
        let index = MetadataIndex(self.image.applied().0 + 1);
        records.iter().for_each(|record| self.image.apply(index, record));
    }

    /// Returns the contents of all files in the log directory, by path.
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = BTreeMap::new();
        self.machine.disk.visit_files(Path::new("/log"), |path, bytes| {
            files.insert(path.to_owned(), bytes.to_vec());
        });
        files
    }
}

/// Returns the subdirectories of the log directory that contain files.
fn subdirs(node: &Node) -> BTreeSet<String> {
    let parent_dir = |path: PathBuf| path.strip_prefix("/log").unwrap().parent().unwrap().display().to_string();
    node.files().into_keys().map(parent_dir).filter(|dir| !dir.is_empty()).collect()
}

/// Runs up to `steps` steps of a compaction pass. Returns whether the pass is still unfinished.
fn run_steps(partition: &Partition, pass: &mut Compaction, steps: usize) -> bool {
    for _ in 0..steps {
        match pass.step() {
            Ok(CompactionStep::More { .. }) => {}
            Ok(CompactionStep::Swap(cleaned)) => drop(partition.swap_segments(*cleaned)),
            Ok(CompactionStep::Done { .. }) | Err(_) => return false,
        }
    }
    true
}

#[test]
fn compaction_of_a_deleted_topic_does_not_affect_a_recreated_topic() {
    let mut steps = 0;
    loop {
        let mut node = Node::new();
        let old = node.create(OLD, NAME);
        let dirty = old.dirty_range().unwrap().expect("some segments are closed");
        let mut pass = old.begin_compaction(&dirty, 1 << 20).unwrap().expect("the topic is compacted");
        if !run_steps(&old, &mut pass, steps) {
            break;
        }
        node.delete(OLD);
        drop(node.create(NEW, NAME));
        let before = node.files();
        run_steps(&old, &mut pass, usize::MAX);
        drop(pass.abort());
        assert!(node.files() == before, "a pass that resumed after {steps} steps changed the new topic's files");
        steps += 1;
    }
    assert!(steps > 5, "a pass of {steps} steps is too short for this test");
}

#[test]
fn late_checkpoints_of_a_deleted_partition_do_not_affect_a_recreated_topic() {
    let mut node = Node::new();
    let old = node.create(OLD, NAME);
    node.delete(OLD);
    drop(node.create(NEW, NAME));
    let before = node.files();
    assert!(node.log_dirs.checkpoint([&old].into_iter()).is_empty());
    drop(node.log_dirs.lower_recovery_point(&old, Offset(3)));
    drop(node.log_dirs.reset_log_start(&old, Offset(99)));
    assert!(node.files() == before, "the deleted partition changed the checkpoints of the new one");
}

#[test]
fn a_pending_flush_succeeds_after_its_partition_is_deleted() {
    let mut node = Node::new();
    let old = node.create(OLD, NAME);
    let batch = BatchBuilder::new().record(WallMillis(1), Some(b"key"), Some(&[0; 3_000]), &[]).build();
    old.produce(vec![batch], Acks::Leader).unwrap();
    let flush = old.begin_flush().unwrap();
    node.delete(OLD);
    flush.run().expect("flushing a deleted partition should succeed");
}

#[test]
fn replicas_return_when_an_accidental_bootstrap_is_undone() {
    let mut node = Node::new();
    drop(node.create(OLD, NAME));
    let image = node.image.clone();
    let mut node = Node::start_in(BootstrapId(Uuid([9; 16])), node.machine, Image::default());
    drop(node.create(NEW, NAME));

    let node = Node::start(node.machine, image);
    assert_eq!(node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]), 1);
    let partition = node.partitions.get(OLD, PARTITION).unwrap();
    assert_eq!((partition.log_ends().end, partition.checkpoint()[0]), (Offset(60), Offset(60)));
    assert_eq!(subdirs(&node), ["orders-0".to_owned(), format!("stray/{NEW}/orders-0")].into());
}

#[test]
fn an_empty_log_does_not_lead_in_place_of_a_stray() {
    let mut node = Node::new();
    drop(node.create(OLD, NAME));
    let image = node.image.clone();
    let node = Node::start_in(BootstrapId(Uuid([9; 16])), node.machine, image);
    assert_eq!(node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]), 0);
    assert_eq!(subdirs(&node), [format!("stray/{OLD}/orders-0")].into());
}

#[test]
fn a_follower_does_not_create_an_empty_log_next_to_its_stray() {
    let mut node = Node::new();
    drop(node.create(OLD, NAME));
    let mut node = Node::start_in(BootstrapId(Uuid([9; 16])), node.machine, Image::default());
    let state = PartitionState { isr: ReplicaSet::first(1), leader: Some(NodeId(2)), ..Default::default() };
    let partitions = vec![Assigned { replicas: [NodeId(2), NodeId(1)].into(), state }];
    node.apply(&[
        MetadataRecord::TopicCreated { topic: OLD, name: NAME.into() },
        MetadataRecord::PartitionsCreated { topic: OLD, first: PARTITION, partitions },
    ]);
    node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]);
    assert_eq!(subdirs(&node), [format!("stray/{OLD}/orders-0")].into());
}

#[test]
fn an_earlier_stray_is_kept_when_the_same_partition_is_set_aside_again() {
    let mut node = Node::new();
    drop(node.create(OLD, NAME));
    let node = Node::start_in(BootstrapId(Uuid([8; 16])), node.machine, Image::default());
    drop(node.log_dirs.open_partition(&node.context, (OLD, NAME.into(), PARTITION), settings()).unwrap());
    let node = Node::start_in(BootstrapId(Uuid([9; 16])), node.machine, Image::default());
    assert_eq!(subdirs(&node), [format!("stray/{OLD}/orders-0"), "truncated/stray-1/orders-0".to_owned()].into());
}

#[test]
fn a_moved_replica_is_kept_if_it_missed_an_unclean_election() {
    for unclean_epoch in [None, Some(LeaderEpoch(1))] {
        let mut node = Node::new();
        drop(node.create(OLD, NAME));
        let (leader, isr, leader_epoch) = (Some(NodeId(2)), ReplicaSet::first(1), LeaderEpoch(2));
        let state = PartitionState { leader, isr, leader_epoch, unclean_epoch, ..Default::default() };
        let mut node = Node::start(node.machine, Image::default());
        let partitions = vec![Assigned { replicas: [NodeId(2)].into(), state }];
        node.apply(&[
            MetadataRecord::TopicCreated { topic: OLD, name: NAME.into() },
            MetadataRecord::PartitionsCreated { topic: OLD, first: PARTITION, partitions },
        ]);
        node.partitions.remove_strays(&node.image, RecoveryId::default());
        node.log_dirs.remove_discarded();
        let expected = unclean_epoch.map(|_| format!("stray/{OLD}/orders-0"));
        assert_eq!(subdirs(&node), expected.into_iter().collect());
    }
}

#[test]
fn topics_deleted_while_a_node_was_down_are_removed_after_its_restart() {
    let mut node = Node::new();
    for (topic, name) in [(OLD, NAME), (NEW, "deleted"), (KEPT, "kept")] {
        node.create(topic, name);
    }
    node.delete(OLD);
    assert_eq!(subdirs(&node).len(), 3, "the deleted topic's files should still exist");

    let old_image = node.image.clone();
    node.apply(&[MetadataRecord::TopicDeleted { topic: NEW }]);
    let image = node.image.clone();
    let node = Node::start(node.machine, image);
    node.partitions.apply_metadata(&node.image, &[(KEPT, PARTITION)]);
    node.partitions.remove_strays(&old_image, RecoveryId::default());
    assert!(subdirs(&node).contains("deleted-0"), "the old image does not delete the topic");
    node.partitions.remove_strays(&node.image, RecoveryId::default());
    assert!(node.log_dirs.has_discarded());
    node.log_dirs.remove_discarded();
    assert_eq!(subdirs(&node), ["kept-0".to_owned()].into());
}

#[test]
fn a_replica_of_an_unknown_topic_is_set_aside_until_its_id_has_a_tombstone() {
    let mut node = Node::new();
    let empty = node.image.clone();
    node.create(OLD, NAME);
    node.create(KEPT, "kept");

    // The cluster metadata is lost, and a new topic reuses the name of one of the two old topics.
    let mut node = Node::start(node.machine, empty);
    node.create(NEW, NAME);
    node.partitions.remove_strays(&node.image, RecoveryId::default());
    node.log_dirs.remove_discarded();
    let stray_end_offsets = |node: &Node| {
        node.log_dirs.review_strays(&node.image);
        let strays = node.log_dirs.watch_strays().borrow().clone().unwrap();
        strays.iter().map(|(id, topic)| (*id, topic.partitions[&PARTITION].offset)).collect::<Vec<_>>()
    };
    assert_eq!(stray_end_offsets(&node), [(OLD, Offset(60)), (KEPT, Offset(60))]);

    node.apply(&[MetadataRecord::TopicTombstones { topics: vec![OLD] }]);
    assert_eq!(stray_end_offsets(&node), [(KEPT, Offset(60))]);
}

#[test]
fn a_purge_during_a_scan_of_the_log_directory_erases_the_log() {
    let mut node = Node::new();
    node.create(OLD, NAME);
    let deletion = Deletion { sequence: 1, deleted_at: WallMillis(0), expires_at: WallMillis(1) };
    node.apply(&[MetadataRecord::TopicSoftDeleted { topic: OLD, deletion }]);
    let mut node = Node::start(node.machine, node.image);
    node.partitions.remove_strays(&node.image, RecoveryId::default());
    let has_log = |node: &Node| node.files().keys().any(|path| path.ends_with("00000000000000000000.log"));

    // The first scan starts before the purge, and finishes after the broker has applied the purge.
    let before_purge = node.image.clone();
    assert!(node.log_dirs.take_stray_review(&before_purge));
    node.apply(&[MetadataRecord::TopicPurged { topic: OLD }]);
    assert!(node.log_dirs.take_stray_review(&node.image), "the purge should cause a second scan");
    node.log_dirs.review_strays(&before_purge);
    assert!(has_log(&node));
    node.log_dirs.review_strays(&node.image);
    assert!(!has_log(&node));
}

#[test]
fn the_checkpoint_of_a_deleted_topic_does_not_make_a_recreated_topic_look_lost() {
    for (topic, is_lost) in [(OLD, true), (NEW, false)] {
        let mut node = Node::new();
        let mut image = node.image.clone();
        let partition = node.create(OLD, NAME);
        assert!(node.log_dirs.checkpoint([&partition].into_iter()).is_empty());
        // Simulate a partition whose files were deleted, but which a full disk kept from being removed from the
        // checkpoint.
        node.machine.disk.new_process_handle().remove_dir(&partition.dir()).unwrap();

        let state = PartitionState { isr: ReplicaSet::first(2), leader: Some(NodeId(2)), ..Default::default() };
        let partitions = vec![Assigned { replicas: [NodeId(1), NodeId(2)].into(), state }];
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: NAME.into() });
        image.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic, first: PARTITION, partitions });
        let node = Node::start(node.machine, image);
        node.partitions.apply_metadata(&node.image, &[(topic, PARTITION)]);
        assert_eq!(node.partitions.offline_reason(topic, PARTITION).is_some(), is_lost);
    }
}

#[test]
fn a_log_that_is_newer_than_the_metadata_stays_offline() {
    let mut node = Node::new();
    let mut older = node.image.clone();
    node.image = adopted_by(NodeId(1), older.clone());
    assert_eq!(node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]), 1);
    let batch = BatchBuilder::new().record(WallMillis(1), Some(b"key"), None, &[]).build();
    node.partitions.get(OLD, PARTITION).unwrap().append_in_epoch(LeaderEpoch(1), batch).unwrap();

    let state = PartitionState { isr: ReplicaSet::at(1), leader: Some(NodeId(2)), ..Default::default() };
    let partitions = vec![Assigned { replicas: [NodeId(1), NodeId(2)].into(), state }];
    older.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic: OLD, name: "adopted".into() });
    older.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic: OLD, first: PARTITION, partitions });
    let mut node = Node::start(node.machine, older);
    node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]);
    assert!(node.partitions.offline_reason(OLD, PARTITION).unwrap().contains("rolled back"));

    let files = node.files();
    node.delete(OLD);
    assert!(node.files() == files, "older metadata must not delete a newer log");
}

#[test]
fn a_compacted_log_is_copied_again_if_its_replica_was_reassigned_away_and_back() {
    let (me, none) = (ReplicaSet::at(0), ReplicaSet::EMPTY);
    for (adding, is_copied_again) in [(me, true), (none, false)] {
        let mut node = Node::new();
        let image = node.image.clone();
        node.create(OLD, NAME);

        let mut node = Node::start(node.machine, image);
        let (isr, leader, leader_epoch) = (ReplicaSet::at(1), Some(NodeId(2)), LeaderEpoch(1));
        let state = PartitionState { isr, leader, leader_epoch, adding, ..Default::default() };
        let partitions = vec![Assigned { replicas: [NodeId(1), NodeId(2)].into(), state }];
        node.apply(&[
            MetadataRecord::TopicCreated { topic: OLD, name: NAME.into() },
            MetadataRecord::ConfigSet {
                scope: ConfigScope::Topic(OLD),
                key: "cleanup.policy".into(),
                value: "compact".into(),
            },
            MetadataRecord::PartitionsCreated { topic: OLD, first: PARTITION, partitions },
        ]);
        node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]);
        let partition = node.partitions.get(OLD, PARTITION).unwrap();
        assert_eq!(partition.log_ends().end, Offset(60), "the leader may be dead, so this may be the only copy");

        let acks = Arc::new(AckCounter::default());
        partition.open(StreamId(1), acks.clone()).unwrap();
        partition.on_opened(
            StreamId(1),
            OpenResponse::Ok { high_watermark: Offset(60), log_start: Offset(0) },
            Vec::new(),
        );
        let effects = node.context.effects.next().now_or_never().unwrap_or_default();
        let resets = effects.iter().any(|it| matches!(it, PartitionEffect::ResetLog(_, Offset(0), _)));
        assert_eq!(resets, is_copied_again);
        assert_eq!(acks.count() > 0, !is_copied_again);
    }
}

/// Replicas must persist a new leader epoch even if no record is written in it. Otherwise, after a crash, a replica
/// that lacks records committed during that epoch could look more up to date than the replicas that have them.
#[test]
fn an_epoch_that_commits_older_records_survives_a_crash() {
    for leader in [NodeId(1), NodeId(2)] {
        let mut node = Node::new();
        let image = node.image.clone();
        let assign = |leader, leader_epoch| {
            let (isr, leader_epoch) = (ReplicaSet::first(2), LeaderEpoch(leader_epoch));
            let state = PartitionState { isr, leader, leader_epoch, ..Default::default() };
            let partitions = vec![Assigned { replicas: [NodeId(1), NodeId(2)].into(), state }];
            let mut image = image.clone();
            image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic: OLD, name: NAME.into() });
            image.apply(
                MetadataIndex(1),
                &MetadataRecord::PartitionsCreated { topic: OLD, first: PARTITION, partitions },
            );
            image
        };
        node.partitions.apply_metadata(&assign(Some(NodeId(1)), 0), &[(OLD, PARTITION)]);
        let partition = node.partitions.get(OLD, PARTITION).unwrap();
        let batch = BatchBuilder::new().record(WallMillis(1), Some(b"key"), None, &[]).build();
        partition.append_in_epoch(LeaderEpoch(0), batch).unwrap();

        node.partitions.apply_metadata(&assign(Some(leader), 4), &[(OLD, PARTITION)]);
        if partition.open(StreamId(1), Arc::new(AckCounter::default())).is_some() {
            let epochs = vec![EpochStart { epoch: LeaderEpoch(4), start: Offset(1) }];
            partition.on_opened(
                StreamId(1),
                OpenResponse::Ok { high_watermark: Offset(1), log_start: Offset(0) },
                epochs,
            );
        }

        node = Node::start(node.machine, assign(None, 5));
        node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]);
        let end = node.partitions.get(OLD, PARTITION).unwrap().end_with_epoch();
        assert_eq!((end.epoch, end.offset), (LeaderEpoch(4), Offset(1)), "node {leader} was the leader");
    }
}

/// Adds a single-partition topic to the cluster metadata `image`, and returns the result. `node` is the partition's
/// only replica, and its leader in epoch 1.
fn adopted_by(node: NodeId, mut image: Image) -> Image {
    let (isr, leader_epoch) = (ReplicaSet::first(1), LeaderEpoch(1));
    let state = PartitionState { isr, leader: Some(node), leader_epoch, ..Default::default() };
    let partitions = vec![Assigned { replicas: [node].into(), state }];
    image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic: OLD, name: "adopted".into() });
    image.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic: OLD, first: PARTITION, partitions });
    image
}

#[test]
fn an_adopted_log_keeps_its_start_offset_and_all_later_records() {
    let mut node = Node::new();
    let image = adopted_by(NodeId(1), node.image.clone());
    let partition = node.create(OLD, NAME);
    let start = partition.delete_before(Some(Offset(50))).unwrap().log_start;
    assert!(node.log_dirs.checkpoint([&partition].into_iter()).is_empty());
    partition.remove_segments(start).unwrap().0.run().unwrap();
    assert!(!node.files().keys().any(|path| path.ends_with("00000000000000000000.log")));

    let node = Node::start_in(BootstrapId(Uuid([9; 16])), node.machine, image);
    assert_eq!(node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]), 1);
    let ends = node.partitions.get(OLD, PARTITION).unwrap().log_ends();
    assert_eq!((ends.log_start, ends.end), (Offset(50), Offset(60)));
}

#[test]
fn a_broker_that_joins_after_an_adoption_keeps_its_replica() {
    let mut node = Node::new();
    let image = adopted_by(NodeId(2), node.image.clone());
    node.create(OLD, NAME);

    let node = Node::start_in(BootstrapId(Uuid([9; 16])), node.machine, image);
    node.partitions.remove_strays(&node.image, RecoveryId::default());
    node.log_dirs.remove_discarded();
    node.log_dirs.review_strays(&node.image);
    let strays = node.log_dirs.watch_strays().borrow().clone().unwrap();
    assert_eq!(strays[&OLD].partitions[&PARTITION].offset, Offset(60));
}

#[test]
fn a_failed_log_stays_offline_until_a_restart_without_affecting_others() {
    let mut node = Node::new();
    let (failing, healthy) = (node.create(OLD, NAME), node.create(KEPT, "kept"));
    let run_maintenance = || failing.finish_maintenance(Duration::ZERO, Duration::ZERO);
    run_maintenance(); // the log was used recently, so the first call releases nothing
    node.machine.disk.fail_next(DiskOp::Write);
    run_maintenance();
    let effects = node.context.effects.next().now_or_never().expect("no effects are queued");
    let failed = effects.into_iter().find_map(|effect| match effect {
        PartitionEffect::LogFailed(partition, cause) => Some((partition, cause)),
        _ => None,
    });
    let (partition, cause) = failed.expect("the partition should report the failure");
    node.partitions.fail_partition(&partition, &cause);

    assert_eq!(node.partitions.failed_replicas(), [(OLD, PARTITION)], "the replica should be reported as lost");
    assert_eq!(node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]), 0);
    assert!(node.partitions.get(OLD, PARTITION).is_none(), "the failed log must not be reopened");
    assert!(!node.log_dirs.any_failed());
    healthy
        .append_in_epoch(LeaderEpoch(0), BatchBuilder::new().record(WallMillis(1), Some(b"key"), None, &[]).build())
        .unwrap();

    let node = Node::start(node.machine, node.image);
    assert_eq!(node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]), 1, "the broker should lead again");
    assert_eq!(node.partitions.get(OLD, PARTITION).unwrap().log_ends().end, Offset(60));
}
