//! Tests how a log remembers the offset below which tombstones and transaction markers may have expired (R16).

use dohle::metadata::partitions::ReplicaSet;

use super::compacted::{compacted_image, start_with_copy, start_with_four_segments, with_compaction};
use super::*;
use crate::replication::cluster::{compact, finish_pass};

/// Writes a checkpoint, and returns the offset in it below which tombstones may have expired.
fn save_expired_to(node: &Node) -> Offset {
    node.checkpoint();
    node.log_dirs.compaction_limit(0, &node.replica(TOPIC)).unwrap().expiry
}

/// Opens a stream to a leader in whose log tombstones below `expired_to` may have expired.
fn connect(partition: &Arc<Partition>, stream: StreamId, expired_to: Offset) {
    partition.apply_role(&TargetRole::Follow(leadership(LeaderEpoch(0)))).unwrap();
    partition.open(stream, Arc::new(AckCounter::default())).expect("the follower should open a stream");
    let accepted = OpenResponse::Ok { high_watermark: Offset(20), log_start: Offset(0), expired_to };
    partition.on_opened(stream, accepted, Vec::new());
}

/// Sends the first two records of the log on `stream`, and returns the follower's log end.
fn send_first_records(partition: &Arc<Partition>, stream: StreamId) -> Offset {
    let mut copied = batch(0, 2, 10);
    copied.assign(Offset(0), LeaderEpoch(0));
    let header = DataHeader::new(stream, LeaderEpoch(0), Offset(0));
    partition.on_data(&header, Watermarks::new(Offset(20), Offset(0)), &[copied]).unwrap();
    partition.log_ends().end
}

/// Starts a node that has copied two records from a leader in whose log tombstones below offset 9 may have expired.
fn start_with_unfinished_copy(dirs: &TestDirs) -> Node {
    let node = dirs.start(1);
    let partition = node.replica(TOPIC);
    connect(&partition, StreamId(1), Offset(9));
    assert_eq!(send_first_records(&partition, StreamId(1)), Offset(0), "the checkpoint must come first");
    assert!(partition.open(StreamId(2), Arc::new(AckCounter::default())).is_none());

    let effects = node.context.effects.next().now_or_never().unwrap();
    assert!(effects.iter().any(|effect| matches!(effect, PartitionEffect::Checkpoint(_))));
    node.checkpoint();
    partition.on_checkpointed();

    connect(&partition, StreamId(3), Offset(9));
    assert_eq!(send_first_records(&partition, StreamId(3)), Offset(2));
    node
}

#[test]
fn a_copy_knows_after_a_crash_that_it_may_lack_tombstones() {
    let dirs = TestDirs::new();
    start_with_unfinished_copy(&dirs);
    assert_eq!(save_expired_to(&dirs.start(1)), Offset(9));
}

/// The log can be a backup of an unfinished copy, which another leader had sent.
#[test]
fn an_unfinished_copy_starts_again_after_a_restart() {
    let dirs = TestDirs::new();
    start_with_unfinished_copy(&dirs).checkpoint();

    let node = dirs.start(1);
    connect(&node.replica(TOPIC), StreamId(1), Offset(9));
    assert!(take_effects(&node).iter().any(|effect| matches!(effect, PartitionEffect::ResetLog(..))));
}

/// The new leader's own records take the later offsets, and a follower that lacks some of them is not outdated.
#[test]
fn an_unfinished_copy_that_is_elected_forgets_the_expiry_past_its_end() {
    let dirs = TestDirs::new();
    let node = start_with_unfinished_copy(&dirs);
    lead_and_append(&node.replica(TOPIC), 1, 10);
    assert_eq!(save_expired_to(&node), Offset(2));
}

/// The follower may have lost its checkpoint while its topic was no longer compacted.
#[test]
fn a_complete_follower_learns_the_offset_of_its_leader() {
    let dirs = TestDirs::new();
    let node = start_with_copy(&dirs, Offset(0), Offset(4));
    connect(&node.replica(TOPIC), StreamId(2), Offset(4));
    assert_eq!(save_expired_to(&node), Offset(4));
}

/// The log would otherwise not know, after a crash, that it lacks the tombstones.
#[test]
fn the_checkpoint_allows_expiry_only_after_it_has_the_offset() {
    let dirs = TestDirs::new();
    let (node, partition) = start_with_four_segments(&dirs);
    node.checkpoint();
    compact(&partition);
    assert_eq!(node.log_dirs.compaction_limit(0, &partition).unwrap().expiry, Offset(0));
    assert_eq!(save_expired_to(&node), Offset(3));
}

#[test]
fn a_pass_keeps_the_tombstones_from_its_expiry_limit_on() {
    const KEY: &str = "the-deleted-key";
    for (expiry_limit, is_kept) in [(Offset(4), true), (Offset(5), false)] {
        let dirs = TestDirs::new();
        let (_node, partition) = start_with_four_segments(&dirs);
        let tombstone = BatchBuilder::new().record(WallMillis(1), Some(KEY.as_bytes()), None, &[]).build();
        partition.produce(vec![tombstone], Acks::Leader).unwrap();

        // One pass cleans the log, the next sets the delete horizon, and the third finds that it has passed.
        for _ in 0..3 {
            partition.produce(vec![batch(0, 1, 200)], Acks::Leader).unwrap();
            flush(&partition);
            let dirty = partition.dirty_range().unwrap().unwrap();
            finish_pass(&partition, partition.begin_compaction(&dirty, expiry_limit, 1 << 20).unwrap().unwrap());
        }

        let paths = std::fs::read_dir(partition.dir()).unwrap().map(|entry| entry.unwrap().path());
        let has_key = |path: PathBuf| String::from_utf8_lossy(&std::fs::read(path).unwrap()).contains(KEY);
        assert_eq!(paths.into_iter().any(has_key), is_kept, "the limit is {expiry_limit}");
    }
}

/// Starts a node on which the topic is compacted, and returns the offset below which tombstones may have expired.
fn recover_expired_to(dirs: &TestDirs) -> Offset {
    save_expired_to(&dirs.setup.start(dohle::host::world(), &compacted_image()))
}

/// The later records may be uncommitted. A replica in the ELR can lack those, and must not be emptied.
#[test]
fn a_log_without_a_checkpoint_may_lack_tombstones_only_up_to_its_last_gap() {
    let dirs = TestDirs::new();
    let (node, partition) = start_with_four_segments(&dirs);
    for key in ["replaced", "replaced", "other"] {
        let batch = BatchBuilder::new().record(WallMillis(1), Some(key.as_bytes()), Some(&[0; 200]), &[]).build();
        partition.produce(vec![batch], Acks::Leader).unwrap();
    }
    flush(&partition);
    node.checkpoint();
    compact(&partition);
    for _ in 0..3 {
        partition.produce(vec![batch(0, 1, 200)], Acks::Leader).unwrap();
    }

    std::fs::remove_file(dirs.path("a").join("checkpoint")).unwrap();
    assert_eq!(recover_expired_to(&dirs), Offset(5));
}

/// All records of a new copy can be in its last segment. This one lacks the offsets 0 and 1.
#[test]
fn a_log_without_a_checkpoint_may_lack_tombstones_in_its_last_segment() {
    let dirs = TestDirs::new();
    start_with_copy(&dirs, Offset(4), Offset(4)).checkpoint();
    assert_eq!(recover_expired_to(&dirs), Offset(0));

    std::fs::remove_file(dirs.path("a").join("checkpoint")).unwrap();
    assert_eq!(recover_expired_to(&dirs), Offset(2));
}

/// Such a log looks new, but an operator may have rescued it from a disk that had its checkpoint.
#[test]
fn a_log_that_the_last_run_has_created_but_not_listed_may_lack_tombstones() {
    let dirs = TestDirs::new();
    let node = start_with_copy(&dirs, Offset(4), Offset(4));
    let checkpoint = std::fs::read_to_string(dirs.path("a").join("checkpoint")).unwrap();
    assert!(checkpoint.contains(" running ") && !checkpoint.contains(NAME), "{checkpoint}");

    drop(node);
    assert_eq!(recover_expired_to(&dirs), Offset(2));
}

/// If the damage counted as a gap, a follower that has those records would discard them.
#[test]
fn a_damaged_log_without_a_checkpoint_opens_only_as_the_last_copy_and_outdates_no_follower() {
    for is_last_copy in [false, true] {
        let dirs = TestDirs::new();
        let (node, partition) = start_with_four_segments(&dirs);
        node.checkpoint();
        let first_segment = partition.dir().join(format!("{:020}.log", 0));
        let size = std::fs::read(&first_segment).unwrap().len();
        std::fs::write(first_segment, vec![0; size]).unwrap();
        std::fs::remove_file(dirs.path("a").join("checkpoint")).unwrap();

        let mut assigned = leaderless();
        if is_last_copy {
            (assigned.replicas, assigned.state.elr) = ([ME].into(), ReplicaSet::at(0));
        }
        let node = dirs.setup.start(dohle::host::world(), &with_compaction(&image_of(TOPIC, NAME, assigned)));
        if is_last_copy {
            assert_eq!(save_expired_to(&node), Offset(0));
        } else {
            assert!(node.partitions.get(TOPIC, PARTITION).is_none());
        }
    }
}
