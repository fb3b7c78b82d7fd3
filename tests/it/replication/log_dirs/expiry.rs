//! Tests how a log remembers the offset below which tombstones and transaction markers may have expired (R16).

use super::compacted::{start_with_copy, start_with_four_segments};
use super::*;
use crate::replication::cluster::{compact, finish_pass};

/// Writes a checkpoint, and returns the offset in it below which tombstones may have expired.
fn save_expired_to(node: &Node) -> Offset {
    node.checkpoint();
    node.log_dirs.compaction_limit(0, &node.replica(TOPIC)).unwrap().expiry
}

/// Opens a stream to a leader in whose log tombstones below `expired_to` may have expired.
fn connect(partition: &Arc<Partition>, stream: StreamId, expired_to: Offset) {
    let accepted = OpenResponse::Ok { high_watermark: Offset(20), log_start: Offset(0), expired_to, is_damaged: false };
    follow(partition, leadership(LeaderEpoch(0)), stream, accepted);
}

/// Changes the manifest, as a broker does before its log first lacks a tombstone.
fn allow_missing_tombstones(node: &Node) {
    assert!(node.log_dirs.allow_missing_tombstones(&node.replica(TOPIC)).unwrap());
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
    assert!(effects.iter().any(|effect| matches!(effect, PartitionEffect::SaveExpiry(_))));
    allow_missing_tombstones(&node);
    node.checkpoint();
    partition.on_expiry_saved();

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

#[test]
fn a_follower_whose_checkpoint_has_preceded_its_manifest_copies_nothing_after_a_crash() {
    let dirs = TestDirs::new();
    let node = dirs.start(1);
    connect(&node.replica(TOPIC), StreamId(1), Offset(9));
    assert_eq!(save_expired_to(&node), Offset(9));

    let partition = dirs.start(1).replica(TOPIC);
    connect(&partition, StreamId(1), Offset(9));
    assert_eq!(send_first_records(&partition, StreamId(1)), Offset(0));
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

#[test]
fn an_outdated_log_is_kept_and_refuses_the_stream_of_a_damaged_leader() {
    let dirs = TestDirs::new();
    start_with_unfinished_copy(&dirs).checkpoint();

    let node = dirs.start(1);
    let expired_to = Offset(9);
    let accepted = OpenResponse::Ok { high_watermark: Offset(20), log_start: Offset(0), expired_to, is_damaged: true };
    assert!(!follow(&node.replica(TOPIC), leadership(LeaderEpoch(0)), StreamId(1), accepted));
    assert!(!take_effects(&node).iter().any(|effect| matches!(effect, PartitionEffect::ResetLog(..))));
}

/// The new leader's own records take the later offsets, and a follower that lacks some of them is not outdated.
#[test]
fn an_unfinished_copy_that_is_elected_forgets_the_expiry_past_its_end() {
    let dirs = TestDirs::new();
    let node = start_with_unfinished_copy(&dirs);
    lead_and_append(&node.replica(TOPIC), 1, 10);
    assert_eq!(save_expired_to(&node), Offset(2));
}

/// The follower may be elected, and must then recognise the same logs as outdated.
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

/// Starts a node on which the topic is not compacted, and returns the offset below which tombstones may have expired.
fn recover_expired_to(dirs: &TestDirs) -> Offset {
    save_expired_to(&dirs.start(1))
}

fn delete_checkpoint(dirs: &TestDirs) {
    std::fs::remove_file(dirs.path("a").join("checkpoint")).unwrap();
}

/// Like [`start_with_copy`], but the missing offsets 0 and 1 may have had tombstones.
fn start_with_missing_tombstones(dirs: &TestDirs) -> Node {
    let node = start_with_copy(dirs, Offset(4), Offset(4));
    allow_missing_tombstones(&node);
    node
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
    allow_missing_tombstones(&node);
    compact(&partition);
    for _ in 0..3 {
        partition.produce(vec![batch(0, 1, 200)], Acks::Leader).unwrap();
    }

    delete_checkpoint(&dirs);
    assert_eq!(recover_expired_to(&dirs), Offset(5));
}

/// All records of a new copy can be in its last segment. This one lacks the offsets 0 and 1.
#[test]
fn a_log_without_a_checkpoint_may_lack_tombstones_in_its_last_segment() {
    let dirs = TestDirs::new();
    start_with_missing_tombstones(&dirs).checkpoint();
    assert_eq!(recover_expired_to(&dirs), Offset(0));

    delete_checkpoint(&dirs);
    assert_eq!(recover_expired_to(&dirs), Offset(2));
}

/// A search reads all of a log that has no gap, so it must be limited to the logs that need it.
#[test]
fn a_log_without_a_checkpoint_is_not_searched_if_its_manifest_rules_out_missing_tombstones() {
    for (is_manifest_lost, expected) in [(false, Offset(0)), (true, Offset(2))] {
        let dirs = TestDirs::new();
        let node = start_with_copy(&dirs, Offset(4), Offset(4));
        node.checkpoint();
        if is_manifest_lost {
            std::fs::remove_file(node.replica(TOPIC).dir().join("partition.metadata")).unwrap();
            dirs.start(1).checkpoint(); // this start writes a new one
        }
        delete_checkpoint(&dirs);
        assert_eq!(recover_expired_to(&dirs), expected);
    }
}

#[test]
fn a_manifest_does_not_change_during_a_move_and_moves_with_its_log() {
    let dirs = TestDirs::new();
    let node = start_with_copy(&dirs, Offset(4), Offset(4));
    let partition = node.replica(TOPIC);
    let move_to = |dir: &str, during_move: &dyn Fn()| {
        let mut relocation = node.log_dirs.start_move(&partition, &dirs.path(dir)).unwrap();
        during_move();
        while node.log_dirs.move_step(&mut relocation, 1 << 20).unwrap().is_some() {}
        node.log_dirs.finish_move(relocation, |error| panic!("{error}"));
    };
    let may_lack_tombstones = || {
        let manifest = std::fs::read_to_string(partition.dir().join("partition.metadata")).unwrap();
        manifest.contains("tombstones: may be missing\n")
    };

    move_to("b", &|| assert!(!node.log_dirs.allow_missing_tombstones(&partition).unwrap()));
    assert!(!may_lack_tombstones());

    std::fs::remove_dir_all(dirs.path("a").join(format!("{NAME}-0"))).unwrap();
    allow_missing_tombstones(&node);
    move_to("a", &|| {});
    assert!(partition.dir().starts_with(dirs.path("a")) && may_lack_tombstones());
}

/// Such a log looks new, but an operator may have rescued it from a disk that had its checkpoint.
#[test]
fn a_log_that_the_last_run_has_created_but_not_listed_may_lack_tombstones() {
    let dirs = TestDirs::new();
    let node = start_with_missing_tombstones(&dirs);
    let checkpoint = std::fs::read_to_string(dirs.path("a").join("checkpoint")).unwrap();
    assert!(checkpoint.contains(" running ") && !checkpoint.contains(NAME), "{checkpoint}");

    drop(node);
    assert_eq!(recover_expired_to(&dirs), Offset(2));
}

/// If the damage counted as a gap, a follower that has those records would discard them.
#[test]
fn a_damaged_log_without_a_checkpoint_is_reported_and_outdates_no_follower() {
    let dirs = TestDirs::new();
    let (node, partition) = start_with_four_segments(&dirs);
    allow_missing_tombstones(&node);
    node.checkpoint();
    let first_segment = partition.dir().join(format!("{:020}.log", 0));
    let size = std::fs::read(&first_segment).unwrap().len();
    std::fs::write(first_segment, vec![0; size]).unwrap();

    assert_eq!(recover_damaged_log(&dirs), Offset(0));
}

/// A follower whose log ends after the damage can continue from there, and would miss a tombstone in a later gap.
#[test]
fn a_log_without_a_checkpoint_finds_its_last_gap_whichever_header_is_damaged() {
    const BASE_OFFSET_BYTE: usize = 7;
    const MAGIC_BYTE: usize = 16;
    const COUNT_BYTE: usize = 60;
    const OFFSETS: [i64; 8] = [0, 2, 4, 9, 11, 13, 15, 17];
    let records = || batch(0, 2, 2_500); // larger than the index interval, so that each batch has an index entry
    let position_of = |index: usize, byte: usize| index * records().size() + byte;

    let damages = [
        ("a header before the gap", position_of(1, MAGIC_BYTE), 0),
        ("a header after the gap", position_of(5, MAGIC_BYTE), 0),
        ("a base offset that is too low", position_of(5, BASE_OFFSET_BYTE), 11),
        ("a base offset that is too high", position_of(5, BASE_OFFSET_BYTE), 15),
        ("a record count after the gap", position_of(5, COUNT_BYTE), 0),
        ("a record count right before the gap", position_of(2, COUNT_BYTE), 0),
        ("a record count that seems to fill the gap", position_of(2, COUNT_BYTE), 5),
    ];
    for (what, position, value) in damages {
        let dirs = TestDirs::new();
        let node = dirs.start(1);
        let partition = node.replica(TOPIC);
        let mut one_segment = settings();
        one_segment.log.segment_bytes = position_of(OFFSETS.len(), 0).try_into().unwrap();
        partition.configure(one_segment, &TargetRole::Wait).unwrap();
        connect(&partition, StreamId(1), Offset(0));
        allow_missing_tombstones(&node);

        // Recovery checks the last two segments by itself, so two more follow the one that is damaged.
        for offset in OFFSETS.into_iter().chain((19..37).step_by(2)) {
            let mut copied = records();
            copied.assign(Offset(offset), LeaderEpoch(0));
            let header = DataHeader::new(StreamId(1), LeaderEpoch(0), partition.log_ends().end);
            partition.on_data(&header, Watermarks::new(Offset(40), Offset(0)), &[copied]).unwrap();
        }
        node.log_dirs.close_all();

        let segment = partition.dir().join(format!("{:020}.log", 0));
        let mut bytes = std::fs::read(&segment).unwrap();
        assert_eq!(bytes.len(), position_of(OFFSETS.len(), 0));
        bytes[position] = value;
        std::fs::write(segment, bytes).unwrap();
        assert_eq!(recover_damaged_log(&dirs), Offset(9), "{what}");
    }
}

/// Like [`recover_expired_to`], but deletes the checkpoint first, and checks that the log opens as a damaged one.
fn recover_damaged_log(dirs: &TestDirs) -> Offset {
    delete_checkpoint(dirs);
    let node = dirs.start(1);
    assert_eq!(node.partitions.offline_reason(TOPIC, PARTITION), None);
    let effects = node.context.effects.next().now_or_never().unwrap();
    assert!(effects.iter().any(|effect| matches!(effect, PartitionEffect::Damaged(_))));
    save_expired_to(&node)
}
