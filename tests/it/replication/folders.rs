//! The log dirs of a node: where partitions are made, and what becomes of them when a dir cannot be used.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dohle::base::clock::WallMillis;
use dohle::base::ids::{
    BootstrapId, BrokerEpoch, ClusterIdentity, DirectoryId, LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionEpoch,
    PartitionIndex, ProducerEpoch, ProducerId, RecoveryId, TopicId, Uuid,
};
use dohle::broker::{LogDirs, Partitions, check_for_missing_log_dirs};
use dohle::config::Resolved;
use dohle::log::{CompactionRules, DirMeta, LastShutdown, Log, LogError, Retention};
use dohle::metadata::partitions::{Partition as Assigned, PartitionState, ReplicaSet};
use dohle::metadata::{Fact, Image};
use dohle::partition::{BrokerContext, Partition, PartitionEffect, PartitionError, TargetRole};
use dohle::record::BatchBuilder;
use dohle::replica::StreamId;
use dohle::replica::effect::Opened;
use dohle::replica::epochs::EpochEnd;
use dohle::replica::follower::{Data, Leadership, Marks};
use dohle::replica::isr::{Replica, Standing};
use dohle::replica::leader::{Acks, Assignment};
use futures_util::FutureExt;
use tempfile::TempDir;

use super::cluster::{batch, settings};
use crate::mounts;
use crate::world::Machine;
use crate::world::dice::Dice;
use crate::world::disk::Call;
use crate::world::trace::Trace;

const NAME: &str = "orders";
const TOPIC: TopicId = TopicId(Uuid([7; 16]));

struct Disks {
    folder: TempDir,
    around: Arc<BrokerContext>,
}

impl Disks {
    fn new() -> Self {
        let around = Arc::new(BrokerContext::new(NodeId(1), dohle::host::world()));
        Self { folder: TempDir::new().unwrap(), around }
    }

    fn path(&self, dir: &str) -> PathBuf {
        self.folder.path().join(dir)
    }

    /// As a node does that starts.
    fn start(&self) -> Result<LogDirs, LogError> {
        let directory = DirectoryId(Uuid([1; 16]));
        let meta = DirMeta { cluster: "lab".into(), node: NodeId(1), directory, bootstrap: Default::default() };
        let dirs = [self.path("a"), self.path("b")];
        let opened = LogDirs::open(&dohle::host::world(), &dirs, &meta, LastShutdown::ProcessCrash)?;
        Ok(opened.with_ids_noted_in(self.folder.path()))
    }

    fn open(&self, folders: &LogDirs, index: i32) -> Result<Arc<Partition>, PartitionError> {
        folders.open_partition(&self.around, (TOPIC, NAME.into(), PartitionIndex(index)), settings())
    }

    /// What a partition wants done, since somebody looked last.
    fn effects_of(&self, partition: &Arc<Partition>) -> Vec<PartitionEffect> {
        let effects = self.around.effects.next().now_or_never().expect("some are waiting");
        let is_ours = |effect: &PartitionEffect| match effect {
            PartitionEffect::StartOver(of, ..)
            | PartitionEffect::Truncate(of, ..)
            | PartitionEffect::Upkeep(of)
            | PartitionEffect::Flush(of) => Arc::ptr_eq(of, partition),
            _ => false,
        };
        effects.into_iter().filter(is_ours).collect()
    }

    /// In which of the dirs a partition has a folder.
    fn homes(&self, index: i32) -> Vec<&'static str> {
        let has = |dir: &&str| self.path(dir).join(format!("{NAME}-{index}")).exists();
        ["a", "b"].into_iter().filter(has).collect()
    }

    /// As if nothing could be read there, whoever asks.
    fn break_disk(&self, dir: &str) {
        std::fs::rename(self.path(dir), self.path("away")).unwrap();
        std::fs::write(self.path(dir), "this is no folder").unwrap();
    }

    fn mend_disk(&self, dir: &str) {
        std::fs::remove_file(self.path(dir)).unwrap();
        std::fs::rename(self.path("away"), self.path(dir)).unwrap();
    }
}

#[test]
fn new_partitions_are_spread_over_the_dirs_and_found_there_again() {
    let disks = Disks::new();
    let folders = disks.start().unwrap();
    (0..6).for_each(|index| drop(disks.open(&folders, index).unwrap()));
    let homes: Vec<_> = (0..6).map(|index| disks.homes(index)).collect();
    assert_eq!(homes.iter().filter(|home| home[..] == ["a"]).count(), 3, "{homes:?}");
    let ids: Vec<_> = folders.ids().collect();
    assert!(ids.len() == 2 && ids[0] != ids[1], "each disk has an id of its own: {ids:?}");

    let again = disks.start().unwrap();
    (0..6).for_each(|index| drop(disks.open(&again, index).unwrap()));
    assert_eq!((0..6).map(|index| disks.homes(index)).collect::<Vec<_>>(), homes);
    assert_eq!(again.ids().collect::<Vec<_>>(), ids);
}

#[test]
fn a_dir_that_cannot_be_opened_is_not_gone_but_one_that_comes_back_empty_is() {
    let disks = Disks::new();
    let ids: Vec<_> = disks.start().unwrap().ids().collect();
    disks.break_disk("b");
    for _ in 0..2 {
        assert_eq!(disks.start().unwrap().ids().collect::<Vec<_>>(), ids);
    }
    disks.mend_disk("b");
    std::fs::remove_dir_all(disks.path("b")).unwrap();
    let with_another: Vec<_> = disks.start().unwrap().ids().collect();
    assert!(with_another[0] == ids[0] && with_another[1] != ids[1], "{with_another:?}");
    disks.break_disk("b");
    assert_eq!(disks.start().unwrap().ids().collect::<Vec<_>>(), with_another);
}

#[test]
fn an_unformatted_dir_is_rejected_only_while_a_known_one_is_missing() {
    let disks = Disks::new();
    let check = |dirs: &[&str], lost_ids: &[String]| {
        let paths: Vec<_> = dirs.iter().map(|dir| disks.path(dir)).collect();
        check_for_missing_log_dirs(&dohle::host::world().disk, disks.folder.path(), &paths, lost_ids)
    };
    check(&["a", "b"], &[]).expect("the first start formats everything");
    let ids: Vec<_> = disks.start().unwrap().ids().map(|id| id.to_string()).collect();
    check(&["a", "b", "c"], &[]).expect("a disk was added");
    check(&["a"], &[]).expect("a disk was removed from the configuration");
    assert!(check(&["a", "misspelt"], &[]).unwrap_err().to_string().contains(&ids[1]));

    std::fs::rename(disks.path("b"), disks.path("c")).unwrap();
    check(&["a", "b", "c"], &[]).expect("the disk has moved");
    assert!(check(&["a", "b"], &[]).is_err());
    let error = check(&["a", "b"], &ids[..1]).expect_err("the loss of another disk was confirmed");
    assert!(error.to_string().ends_with(&format!("dohle.lost.log.dir.ids={}", ids.join(","))), "{error}");
    check(&["a", "b"], &ids[1..]).expect("the loss was confirmed");

    std::fs::remove_file(disks.path("log_dirs.toml")).unwrap();
    assert!(check(&["a", "b"], &[]).is_err(), "the data directory was on the missing volume");
}

#[test]
fn a_log_dir_is_outdated_if_it_lacks_the_last_run_or_its_clean_stop() {
    let disks = Disks::new();
    let cluster = ClusterIdentity::default();
    let mut log_dirs = disks.start().unwrap();
    log_dirs.load_last_run(cluster, None);
    log_dirs.note_run(BrokerEpoch(5), None, false);
    assert!(log_dirs.checkpoint([].into_iter()).is_empty());

    for cluster in [cluster, ClusterIdentity { recovery: RecoveryId(1), ..cluster }] {
        let is_outdated = |expected| disks.start().unwrap().load_last_run(cluster, expected);
        assert!(!is_outdated(None) && !is_outdated(Some((BrokerEpoch(5), false))));
        assert!(is_outdated(Some((BrokerEpoch(5), true))) && is_outdated(Some((BrokerEpoch(6), false))));
    }
    let other = ClusterIdentity { bootstrap: BootstrapId(Uuid([9; 16])), ..cluster };
    assert!(disks.start().unwrap().load_last_run(other, Some((BrokerEpoch(1), false))), "another cluster has used it");
}

#[test]
fn what_a_crash_left_of_a_partition_goes_before_it_is_made_anew_elsewhere() {
    let disks = Disks::new();
    let folders = disks.start().unwrap();
    let left = disks.path("b").join(format!("{NAME}-0"));
    std::fs::create_dir(&left).unwrap();
    std::fs::write(left.join("partition.metadata"), [0; 40]).unwrap(); // its length came to the disk, its bytes did not
    drop(disks.open(&folders, 0).unwrap());
    assert_eq!(disks.homes(0), ["a"]);
}

/// Kafka ends this file without a line break.
#[test]
fn a_damaged_byte_does_not_cost_a_log() {
    let disks = Disks::new();
    let folders = disks.start().unwrap();
    let partition = disks.open(&folders, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(alone())).unwrap();
    (0..3).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
    partition.close().unwrap();
    assert!(folders.checkpoint([&partition].into_iter()).is_empty());
    let metadata = disks.path("a").join("orders-0/partition.metadata");
    let sound = std::fs::read(&metadata).unwrap();
    let by_kafka = sound.strip_suffix(b"\n").unwrap().to_vec();

    let damaged = (0..sound.len()).flat_map(|at| [0, b'A', 0xff].map(|byte| (at, byte))).map(|(at, byte)| {
        let mut damaged = sound.clone();
        damaged[at] = byte;
        damaged
    });
    let mut offline = 0;
    for bytes in damaged.chain([by_kafka.clone()]) {
        std::fs::write(&metadata, &bytes).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        match disks.open(&disks.start().unwrap(), 0) {
            Ok(partition) => assert_eq!(partition.log_ends().end, Offset(3), "{text:?}"),
            Err(PartitionError::Storage(why)) => {
                assert!(bytes != by_kafka && why.contains(metadata.to_str().unwrap()), "{text:?}: {why}");
                offline += 1;
            }
            Err(other) => panic!("{text:?}: {other}"),
        }
        assert!(disks.path("a").join("orders-0/00000000000000000000.log").exists(), "{text:?}: the log is gone");
    }
    assert!(offline > 100, "only {offline} kinds of damage were noticed");
}

#[test]
fn what_may_be_in_a_dir_that_cannot_be_read_is_made_nowhere_else() {
    let disks = Disks::new();
    let folders = disks.start().unwrap();
    (0..2).for_each(|index| drop(disks.open(&folders, index).unwrap()));
    assert_eq!((disks.homes(0), disks.homes(1)), (vec!["a"], vec!["b"]));
    disks.break_disk("b");

    let folders = disks.start().unwrap();
    assert!(folders.any_failed());
    assert!(disks.open(&folders, 0).is_ok());
    assert!(is_refused_for(&disks.path("b"), disks.open(&folders, 1)));
    folders.settle();
    assert!(is_refused_for(&disks.path("b"), disks.open(&folders, 1)), "it is remembered");
    assert!(disks.open(&folders, 2).is_ok(), "what was never looked for before is new");

    disks.mend_disk("b");
    let folders = disks.start().unwrap();
    assert!(!folders.any_failed());
    (0..3).for_each(|index| drop(disks.open(&folders, index).unwrap()));
    assert_eq!([0, 1, 2].map(|index| disks.homes(index)), [vec!["a"], vec!["b"], vec!["a"]]);
}

#[test]
fn the_log_that_a_failed_dir_has_kept_does_not_replace_a_newer_one() {
    let disks = Disks::new();
    let folders = disks.start().unwrap();
    folders.settle();
    disks.open(&folders, 0).unwrap();
    folders.fail(&disks.path("a"), "it has failed");
    folders.remove_partition(TOPIC, NAME, PartitionIndex(0)).unwrap();
    disks.open(&folders, 0).unwrap();
    assert_eq!(disks.homes(0), ["a", "b"]);
    assert!(is_refused_for(&disks.path("a"), disks.open(&disks.start().unwrap(), 0)));
    std::fs::remove_dir_all(disks.path("a").join(format!("{NAME}-0"))).unwrap();
    assert_eq!(disks.open(&disks.start().unwrap(), 0).unwrap().log_dir(), disks.path("b"));
}

#[test]
fn a_dir_that_fails_is_used_no_more() {
    let disks = Disks::new();
    let folders = disks.start().unwrap();
    folders.settle();
    let partition = disks.open(&folders, 0).unwrap();
    assert!(folders.fail(&disks.path("a"), "its disk is gone") && !folders.all_failed());
    assert!(!folders.fail(&disks.path("a"), "once more"), "that is known");
    assert!(folders.why_failed(&partition).is_some());
    assert!(is_refused_for(&disks.path("a"), disks.open(&folders, 0)));
    drop(disks.open(&folders, 1).unwrap());
    assert_eq!(disks.homes(1), ["b"]);
    assert!(folders.fail(&disks.path("b"), "its disk is gone, too") && folders.all_failed());
    assert!(disks.open(&folders, 2).is_err());
}

/// As a checkpoint that is written between the preparation of a truncation and the truncation itself would.
#[test]
fn a_checkpoint_does_not_vouch_for_what_is_about_to_be_cut() {
    let disks = Disks::new();
    let folders = disks.start().unwrap();
    folders.settle();
    let partition = disks.open(&folders, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(alone())).unwrap();
    (0..3).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
    let flush = partition.begin_flush().unwrap();
    flush.run().unwrap();
    partition.flushed(&flush);
    let late = partition.begin_flush().unwrap();
    let checkpoint = || {
        assert!(folders.checkpoint([&partition].into_iter()).is_empty());
        let file = std::fs::read_to_string(disks.path("a").join("recovery-point-offset-checkpoint")).unwrap();
        file.lines().last().unwrap().to_owned()
    };
    assert_eq!(checkpoint(), "orders 0 3");

    let safe = partition.prepare_truncation(Offset(1)).unwrap();
    folders.lower_recovery_point(&partition, safe).unwrap();
    assert_eq!(checkpoint(), "orders 0 1");
    partition.flushed(&late);
    assert_eq!(checkpoint(), "orders 0 1", "a flush that had begun before has nothing to say");
    fall_behind(&partition, Offset(7), LeaderEpoch(1));
    let note = || {
        folders.forget_before(&partition, Offset(7))?;
        assert_eq!(checkpoint(), "orders 0 0");
        Ok(())
    };
    partition.start_over(Offset(7), LeaderEpoch(1), note).unwrap();
    assert_eq!(partition.log_ends().end, Offset(7), "it was started over");
}

#[test]
fn the_checkpoints_of_a_log_that_is_not_started_over_after_all_stay_as_they_are() {
    let disks = Disks::new();
    let folders = disks.start().unwrap();
    let partition = disks.open(&folders, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(alone())).unwrap();
    partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap();
    fall_behind(&partition, Offset(7), LeaderEpoch(1));
    let elected = Assignment { leader_epoch: LeaderEpoch(2), ..alone() };
    partition.apply_role(&TargetRole::Lead(elected)).unwrap();
    let note = || -> Result<(), PartitionError> { panic!("a crash after this would cost the leader its log") };
    partition.start_over(Offset(7), LeaderEpoch(1), note).unwrap();
    assert_eq!(partition.log_ends().end, Offset(1));
}

/// Its log has told of them when it was opened.
#[test]
fn upkeep_comes_back_before_producers_expire() {
    let disks = Disks::new();
    let mut settings = settings();
    settings.producer_idle_ms = 5_000;
    let key = (TOPIC, NAME.into(), PartitionIndex(0));
    let partition = disks.start().unwrap().open_partition(&disks.around, key, settings).unwrap();
    partition.apply_role(&TargetRole::Lead(alone())).unwrap();
    let rarely = Duration::from_secs(300);
    assert!(partition.rest(rarely, rarely).is_some_and(|after| after < Duration::from_secs(5)));
}

#[tokio::test(start_paused = true)]
async fn retention_is_enforced_only_at_the_check_interval() {
    const INTERVAL: Duration = Duration::from_secs(300);
    for retention in [Retention { ms: Some(1_000), bytes: None }, Retention { ms: None, bytes: Some(0) }] {
        let disks = Disks::new();
        let mut settings = settings();
        settings.log.segment_bytes = 100; // every append rolls
        settings.keep.delete = Some(retention);
        let key = (TOPIC, NAME.into(), PartitionIndex(0));
        let partition = disks.start().unwrap().open_partition(&disks.around, key, settings).unwrap();
        let log_start_after_upkeep = || {
            partition.expire().unwrap();
            assert!(partition.rest(INTERVAL, INTERVAL).is_some());
            partition.log_ends().log_start
        };
        for round in 0..2 {
            for step in 0..3 {
                let leader_epoch = LeaderEpoch(3 * round + step);
                partition.apply_role(&TargetRole::Lead(Assignment { leader_epoch, ..alone() })).unwrap();
                partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap(); // with a timestamp of 1970
                assert_eq!(log_start_after_upkeep(), Offset((3 * round).into()), "{retention:?}");
                tokio::time::advance(INTERVAL / 3).await;
            }
            assert_eq!(log_start_after_upkeep(), partition.log_ends().end, "{retention:?}");
        }
    }
}

#[test]
fn a_follower_that_knows_producers_is_looked_at_even_if_nothing_comes() {
    let disks = Disks::new();
    let leadership = Leadership {
        leader: NodeId(2),
        leader_epoch: LeaderEpoch(1),
        unclean_epoch: None,
        is_being_added: false,
        is_fully_replicated: false,
    };
    let partition = disks.open(&disks.start().unwrap(), 0).unwrap();
    partition.apply_role(&TargetRole::Lead(alone())).unwrap();
    let batch = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(0), 0).record(WallMillis(1), None, None, &[]);
    partition.produce(vec![batch.build()], Acks::Leader).unwrap();

    let partition = disks.open(&disks.start().unwrap(), 0).unwrap();
    partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
    assert!(matches!(disks.effects_of(&partition)[..], [PartitionEffect::Upkeep(_)]));
}

/// Or a later cut would seem to go through committed records, and stop the replica.
#[test]
fn a_checkpoint_calls_nothing_committed_that_an_unclean_election_has_given_up() {
    let disks = Disks::new();
    let folders = disks.start().unwrap();
    let partition = disks.open(&folders, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(alone())).unwrap();
    (0..3).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
    let written = || {
        let file = std::fs::read_to_string(disks.path("a").join("replication-offset-checkpoint")).unwrap();
        file.lines().last().unwrap().to_owned()
    };
    let checkpoint = || {
        assert!(folders.checkpoint([&partition].into_iter()).is_empty());
        written()
    };
    assert_eq!(checkpoint(), "orders 0 3");

    part(&partition, Offset(2));
    let safe = partition.prepare_truncation(Offset(2)).unwrap();
    folders.lower_recovery_point(&partition, safe).unwrap();
    assert_eq!(written(), "orders 0 2");
    assert_eq!(checkpoint(), "orders 0 2", "as one does that comes before the cut");
    partition.truncate(Offset(2), LeaderEpoch(1)).unwrap();
    assert_eq!(checkpoint(), "orders 0 2");
    folders.forget_before(&partition, Offset(1)).unwrap();
    assert_eq!(written(), "orders 0 1");
}

/// Of a key that was written again behind the cut, a pass may have removed the first record: a log that is only cut
/// would lack that key for good.
#[test]
fn a_compacted_log_is_copied_anew_after_an_unclean_election_also_if_it_was_opened_since() {
    let disks = Disks::new();
    let mut settings = settings();
    settings.log.segment_bytes = 100; // one batch
    settings.keep.compact =
        Some(CompactionRules { dirty_millionths_min: 0, lag_ms_min: 0, lag_ms_max: i64::MAX, delete_retention_ms: 0 });
    let open = || {
        let key = (TOPIC, NAME.into(), PartitionIndex(0));
        disks.start().unwrap().open_partition(&disks.around, key, settings).unwrap()
    };
    let partition = open();
    partition.apply_role(&TargetRole::Lead(alone())).unwrap();
    (0..4).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));

    for (cut, is_copied_anew) in [(2, true), (3, false)] {
        let partition = open();
        part(&partition, Offset(cut));
        let effects = disks.effects_of(&partition);
        let starts_over = effects.iter().any(|effect| matches!(effect, PartitionEffect::StartOver(..)));
        let is_cut = effects.iter().any(|effect| matches!(effect, PartitionEffect::Truncate(..)));
        assert_eq!((starts_over, is_cut), (is_copied_anew, !is_copied_anew), "cut at {cut}; a pass may have come to 3");
    }
}

#[test]
fn each_new_segment_has_a_producer_snapshot_at_its_base_offset() {
    let disks = Disks::new();
    let mut settings = settings();
    settings.log.segment_bytes = 100; // one batch
    let key = (TOPIC, NAME.into(), PartitionIndex(0));
    let partition = disks.start().unwrap().open_partition(&disks.around, key, settings).unwrap();
    partition.apply_role(&TargetRole::Lead(alone())).unwrap();
    (0..3).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
    let has_snapshot = |offset: i64| partition.folder.join(format!("{offset:020}.snapshot")).exists();
    assert_eq!([1, 2, 3].map(has_snapshot), [true, true, false]);
}

#[test]
fn a_follower_flushes_while_a_reassignment_adds_it() {
    for is_being_added in [false, true] {
        let disks = Disks::new();
        let partition = disks.open(&disks.start().unwrap(), 0).unwrap();
        let (stream, leader_epoch, zero) = (StreamId(1), LeaderEpoch(1), Offset(0));
        let leadership = Leadership {
            leader: NodeId(2),
            leader_epoch,
            unclean_epoch: None,
            is_being_added,
            is_fully_replicated: false,
        };
        partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
        partition.open(stream).expect("it follows");
        partition.on_opened(stream, Opened::Ok { high_watermark: zero, log_start: zero }, Vec::new());

        let mut copied = batch(0, 1, 10);
        copied.assign(zero, leader_epoch);
        let marks = Marks { high_watermark: Offset(1), log_start: zero };
        partition.on_data(&Data { stream, leader_epoch, base_offset: zero }, marks, &[copied]).unwrap();
        let flushes = disks.effects_of(&partition).iter().any(|effect| matches!(effect, PartitionEffect::Flush(_)));
        assert_eq!(flushes, is_being_added);
    }
}

/// Has a partition follow a leader that was elected uncleanly in epoch 1, and whose log is another from here on.
fn part(partition: &Arc<Partition>, end: Offset) {
    let (leader_epoch, unclean_epoch) = (LeaderEpoch(1), Some(LeaderEpoch(1)));
    let leadership = Leadership {
        leader: NodeId(2),
        leader_epoch,
        unclean_epoch,
        is_being_added: false,
        is_fully_replicated: false,
    };
    partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
    partition.open(StreamId(1)).expect("it follows");
    partition.on_opened(StreamId(1), Opened::Diverged(EpochEnd { epoch: LeaderEpoch(0), end }), Vec::new());
}

/// Has a partition follow a leader in this epoch whose log begins only here, after all that the partition has.
fn fall_behind(partition: &Arc<Partition>, log_start: Offset, leader_epoch: LeaderEpoch) {
    let leadership = Leadership {
        leader: NodeId(2),
        leader_epoch,
        unclean_epoch: None,
        is_being_added: false,
        is_fully_replicated: false,
    };
    partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
    partition.open(StreamId(1)).expect("it follows");
    partition.on_opened(StreamId(1), Opened::OutOfRange { log_start }, Vec::new());
}

#[test]
fn without_any_dir_there_is_nothing_to_start_with() {
    let disks = Disks::new();
    ["a", "b"].iter().for_each(|dir| std::fs::write(disks.path(dir), "this is no folder").unwrap());
    assert!(matches!(disks.start(), Err(LogError::Io { path, .. }) if path == disks.path("a")));
}

/// On a simulated disk, whose room is whatever a test says.
#[test]
fn a_replica_for_which_there_is_no_room_is_made_when_there_is() {
    let machine = Machine::new("machine", &Dice::new(1), &Trace::default());
    let world = machine.boot_process();
    let around = Arc::new(BrokerContext::new(NodeId(1), world.clone()));
    let meta = DirMeta {
        cluster: "lab".into(),
        node: NodeId(1),
        directory: DirectoryId(Uuid([1; 16])),
        bootstrap: Default::default(),
    };
    let folders = LogDirs::open(&world, &["/log".into()], &meta, LastShutdown::ProcessCrash).unwrap();
    let partitions = Partitions::new(around, Arc::new(folders), Resolved::default());
    let (image, key) = (led_by_node_1(), (TOPIC, PartitionIndex(0)));

    machine.disk.limit(0);
    assert_eq!(partitions.apply_metadata(&image, &[key]), 0);
    assert_eq!(partitions.why_offline(TOPIC, key.1).as_deref(), Some(&*PartitionError::NoSpace.to_string()));
    assert_eq!((partitions.lost(), partitions.wanting_room()), (vec![], vec![key]), "others need not lead it");

    machine.disk.limit(u64::MAX);
    assert_eq!(partitions.apply_metadata(&image, &partitions.wanting_room()), 1, "it leads");
    assert_eq!((partitions.lost(), partitions.wanting_room()), (vec![], vec![]));
}

/// On a full disk every byte that becomes free is for checkpoints: without them nothing could be deleted.
#[test]
fn a_partition_that_wants_room_appends_nothing_until_it_is_told_of_some() {
    let machine = Machine::new("machine", &Dice::new(1), &Trace::default());
    let world = machine.boot_process();
    let context = Arc::new(BrokerContext::new(NodeId(1), world.clone()));
    let meta = DirMeta {
        cluster: "lab".into(),
        node: NodeId(1),
        directory: DirectoryId(Uuid([1; 16])),
        bootstrap: Default::default(),
    };
    let log_dirs = LogDirs::open(&world, &["/log".into()], &meta, LastShutdown::ProcessCrash).unwrap();
    let partitions = Partitions::new(context, Arc::new(log_dirs), Resolved::default());
    assert_eq!(partitions.apply_metadata(&led_by_node_1(), &[(TOPIC, PartitionIndex(0))]), 1);
    let partition = partitions.get(TOPIC, PartitionIndex(0)).unwrap();
    let produce = || partition.produce(vec![batch(0, 1, 10)], Acks::Leader).map(drop);

    machine.disk.limit(0);
    assert!(matches!(produce(), Err(PartitionError::NoSpace)));
    machine.disk.limit(u64::MAX);
    assert!(matches!(produce(), Err(PartitionError::NoSpace)));
    partition.on_room();
    produce().unwrap();
}

/// A process may have only so many open. That says nothing of the disk.
#[test]
fn a_disk_has_not_failed_when_too_many_files_are_open() {
    let machine = Machine::new("machine", &Dice::new(1), &Trace::default());
    let world = machine.boot_process();
    let context = Arc::new(BrokerContext::new(NodeId(1), world.clone()));
    let meta = DirMeta {
        cluster: "lab".into(),
        node: NodeId(1),
        directory: DirectoryId(Uuid([1; 16])),
        bootstrap: Default::default(),
    };
    let log_dirs = Arc::new(LogDirs::open(&world, &["/log".into()], &meta, LastShutdown::ProcessCrash).unwrap());
    let partitions = Partitions::new(context, Arc::clone(&log_dirs), Resolved::default());
    assert_eq!(partitions.apply_metadata(&led_by_node_1(), &[(TOPIC, PartitionIndex(0))]), 1);
    let partition = partitions.get(TOPIC, PartitionIndex(0)).unwrap();
    let produce = || partition.produce(vec![batch(0, 1, 10)], Acks::Leader).map(drop);
    produce().unwrap();

    machine.disk.break_next(Call::Open);
    let unwritten = log_dirs.checkpoint([&partition].into_iter());
    assert!(unwritten.len() == 1 && unwritten[0].1.is_retriable(), "{unwritten:?}");
    assert!(log_dirs.checkpoint([&partition].into_iter()).is_empty(), "the next one is written");

    let flush = partition.begin_flush().unwrap();
    machine.disk.break_next(Call::Open);
    assert!(flush.run().is_err_and(|error| error.is_retriable()), "nothing was synced in vain");
    flush.run().unwrap();
    partition.flushed(&flush);
    for _ in 0..2 {
        partition.rest(Duration::ZERO, Duration::ZERO); // the second time, it closes its files
    }
    machine.disk.break_next(Call::Open);
    assert_eq!(produce(), Err(PartitionError::NoSpace));
    partition.on_room();
    produce().unwrap();
}

/// Or nothing could be deleted from it: where a log starts has to be written down first.
#[test]
fn checkpoints_are_written_on_a_disk_that_is_full() {
    if !mounts::are_possible("replication::folders::checkpoints_are_written_on_a_disk_that_is_full") {
        return;
    }
    let disks = Disks::new();
    mounts::mount(&disks.path("a"), 8);
    let folders = disks.start().unwrap();
    let partition = disks.open(&folders, 0).unwrap();
    partition.apply_role(&TargetRole::Lead(alone())).unwrap();
    mounts::fill(&disks.path("a").join("ballast"));
    for deleted in 1..=20 {
        drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).ok());
        folders.forget_before(&partition, Offset(deleted)).unwrap();
        let checkpoint = std::fs::read_to_string(disks.path("a").join("log-start-offset-checkpoint")).unwrap();
        assert_eq!(checkpoint.lines().last(), Some(&*format!("{NAME} 0 {deleted}")));
    }
}

/// In a container, a folder that came with the image cannot be moved out of the way.
#[test]
fn a_deleted_partition_goes_also_where_folders_cannot_be_moved() {
    let machine = Machine::new("machine", &Dice::new(1), &Trace::default());
    machine.disk.set_layered(true);
    let world = machine.boot_process();
    let around = Arc::new(BrokerContext::new(NodeId(1), world.clone()));
    let meta = DirMeta {
        cluster: "lab".into(),
        node: NodeId(1),
        directory: DirectoryId(Uuid([1; 16])),
        bootstrap: Default::default(),
    };
    let folders = LogDirs::open(&world, &["/log".into()], &meta, LastShutdown::ProcessCrash).unwrap();
    let open = |topic| folders.open_partition(&around, (topic, NAME.into(), PartitionIndex(0)), settings());
    let home = Path::new("/log").join(format!("{NAME}-0"));

    drop(open(TOPIC).unwrap());
    folders.remove_partition(TOPIC, NAME, PartitionIndex(0)).unwrap();
    assert!(world.disk.list(&home).is_err(), "nothing of it is left");
    drop(open(TOPIC).unwrap());
    let later = TopicId(Uuid([8; 16]));
    drop(open(later).unwrap());
    assert_eq!(Log::topic_id(&*world.disk, &home).unwrap(), Some(later), "it makes way for a later topic's");
}

/// Leads a partition without followers.
pub fn alone() -> Assignment {
    let standing = Standing { broker_epoch: BrokerEpoch(1), active: true, full: false };
    Assignment {
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        replicas: vec![Replica { id: NodeId(1), in_isr: true, adding: false, standing }],
        awaits_flush: false,
    }
}

/// One topic with one replica, here.
fn led_by_node_1() -> Image {
    let state = PartitionState { isr: ReplicaSet::first(1), leader: Some(NodeId(1)), ..Default::default() };
    let partitions = vec![Assigned { replicas: [NodeId(1)].into(), state }];
    let mut image = Image::default();
    for fact in [
        Fact::TopicCreated { topic: TOPIC, name: NAME.into() },
        Fact::PartitionsCreated { topic: TOPIC, first: PartitionIndex(0), partitions },
    ] {
        image.apply(MetadataIndex(1), &fact);
    }
    image
}

fn is_refused_for(dir: &Path, opened: Result<Arc<Partition>, PartitionError>) -> bool {
    matches!(opened, Err(PartitionError::Storage(why)) if why.contains(&format!("it is in {}", dir.display())))
}
