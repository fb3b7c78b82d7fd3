//! Tests of appends, reads, truncation and recovery on a single log.

mod first_epochs;
mod wide_gaps;
mod work_limits;

use std::path::Path;
use std::slice;

use super::*;
use crate::base::disk::{File, OpenMode};
use crate::base::ids::{PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid};
use crate::base::rng::Rng;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::segment::Segment;
use crate::log::{
    FoundManifest, LastShutdown, LogRead, LogSlice, ProducerEntry, ProducerVisitor, ReadOutcome, ReadRequest,
    RecoveredLog, RecoveryParams, Retention, SearchStep, TimestampSearch, TruncatedTail, TxnIndexCount,
};
use crate::record::compression::Compression;
use crate::record::{AbortedTransaction, BatchBuilder, BatchHeader, Codec, EndTxnMarker, HEADER_LEN, TxnOutcome};

const DIR: &str = "/log/orders-0";
const EPOCH: LeaderEpoch = LeaderEpoch(0);
const NOW: WallMillis = WallMillis(1_700_000_000_000);

#[derive(Default)]
struct RecordingVisitor {
    producers: Vec<ProducerEntry>,
    batches: Vec<Offset>,
    markers: Vec<EndTxnMarker>,
}

impl ProducerVisitor for RecordingVisitor {
    fn visit_snapshot(&mut self, _at: Offset, producers: Vec<ProducerEntry>) {
        self.producers = producers;
    }

    fn visit_batch(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>) -> Option<AbortedTransaction> {
        self.batches.push(header.base_offset);
        self.markers.extend(marker);
        None
    }
}

fn manifest(topic: u8) -> Manifest {
    Manifest::unknown(TopicId(Uuid([topic; 16])), PartitionIndex(0))
}

fn read_manifest(disk: &MemoryDisk) -> FoundManifest {
    Manifest::read(disk, Path::new(DIR)).expect("disk I/O succeeds")
}

fn create(disk: &MemoryDisk, options: LogOptions) -> Log {
    let log = Log::create(Arc::new(disk.clone()), Path::new(DIR), &manifest(7), options, NOW);
    disk.sync_dir(Path::new("/log")).expect("disk I/O succeeds");
    log.expect("the log is created")
}

fn create_on_new_disk(options: LogOptions) -> (MemoryDisk, Log) {
    let disk = MemoryDisk::default();
    let log = create(&disk, options);
    (disk, log)
}

fn open(
    disk: &MemoryDisk,
    shutdown: LastShutdown,
    recovery_point: i64,
) -> Result<(Log, Option<TruncatedTail>, RecordingVisitor), LogError> {
    let params = RecoveryParams {
        shutdown,
        recovery_point: Offset(recovery_point),
        log_start: Offset(0),
        txn_indexes: TxnIndexCount::default(),
    };
    let mut visitor = RecordingVisitor::default();
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let opened = Log::open(disk, Path::new(DIR), LogOptions::default(), params, &mut visitor, NOW);
    opened.map(|RecoveredLog { log, truncated, .. }| (log, truncated, visitor))
}

/// Builds a single-record batch whose total size is `size` bytes.
fn batch(size: usize) -> Batch {
    batch_at(NOW, size)
}

fn batch_at(timestamp: WallMillis, size: usize) -> Batch {
    let with = |len| BatchBuilder::new().record(timestamp, None, Some(&vec![b'v'; len]), &[]).build();
    let mut lens = (0..size - HEADER_LEN).rev().take(16);
    lens.find_map(|len| Some(with(len)).filter(|batch| batch.size() == size)).expect("the size is possible")
}

fn assigned_batch(base: i64, epoch: i32) -> Batch {
    let mut batch = batch(100);
    batch.assign(Offset(base), LeaderEpoch(epoch));
    batch
}

fn append(log: &mut Log, batch: Batch) -> AppendInfo {
    log.append(&mut [batch], EPOCH, NOW).expect("disk I/O succeeds")
}

fn read(log: &mut Log, from: i64, max_bytes: usize, at_least_one: bool) -> LogSlice {
    let request = ReadRequest { from: Offset(from), until: log.log_end(), max_bytes, at_least_one };
    match log.read(&request).and_then(LogRead::try_read).expect("offset is in range") {
        ReadOutcome::Ready(slice) => slice,
        ReadOutcome::Cold(cold) => cold.run().expect("disk I/O succeeds"),
    }
}

fn file(disk: &MemoryDisk, name: &str) -> Arc<dyn File> {
    disk.open(&Path::new(DIR).join(name), OpenMode::Write).expect("the file exists")
}

fn contents(disk: &MemoryDisk, name: &str) -> Option<Vec<u8>> {
    let disk: &dyn Disk = disk;
    disk.read(&Path::new(DIR).join(name)).expect("disk I/O succeeds")
}

#[test]
fn files_match_kafka_format() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    for at in 0..4 {
        append(&mut log, batch_at(WallMillis(1000 + at), 3000));
    }
    let end = log.size();
    log.close().expect("disk I/O succeeds").run().expect("disk I/O succeeds");

    let segment = contents(&disk, "00000000000000000000.log").expect("the file exists");
    assert_eq!(segment.len() as u64, end);
    let third = (end / 2) as u32;
    // The first two batches take 6000 bytes, more than the 4096-byte interval, so the third gets an index entry.
    let index = [&2_i32.to_be_bytes()[..], &third.to_be_bytes()].concat();
    assert_eq!(contents(&disk, "00000000000000000000.index"), Some(index));
    // The time index has a matching entry, and a final one that was written when the log was closed.
    let times = [&1002_i64.to_be_bytes()[..], &2_i32.to_be_bytes(), &1003_i64.to_be_bytes(), &3_i32.to_be_bytes()];
    assert_eq!(contents(&disk, "00000000000000000000.timeindex"), Some(times.concat()));
    assert_eq!(contents(&disk, "leader-epoch-checkpoint").as_deref(), Some(&b"0\n1\n0 0\n"[..]));
    let metadata = b"version:  0\ntopic_id: BwcHBwcHBwcHBwcHBwcHBw\n";
    assert!(contents(&disk, "partition.metadata").is_some_and(|bytes| bytes.starts_with(metadata)));
    assert_eq!(read_manifest(&disk), FoundManifest::Valid(manifest(7)));
}

/// Offsets that compaction removed must not be reused, or a consumer already past them would miss the new records.
#[test]
fn truncation_in_a_compaction_gap_does_not_reuse_offsets() {
    for (target, bytes_left) in [(13, 200), (12, 161), (6, 161), (5, 100), (4, 61), (1, 61)] {
        for shutdown in [LastShutdown::CleanStop, LastShutdown::Crash] {
            let (disk, mut log) = create_on_new_disk(LogOptions::default());
            for base in [4, 12] {
                log.append_as_follower(&[assigned_batch(base, EPOCH.0)], NOW).expect("the log is intact");
            }
            log.truncate_to(Offset(target)).expect("offset is in range");
            let shape = |log: &Log| (log.log_start(), log.log_end(), log.size());
            let expected = (Offset(0), Offset(target), bytes_left);
            assert_eq!(shape(&log), expected);
            let (mut log, truncated, _) = open(&disk, shutdown, target).expect("the log is intact");
            assert_eq!((shape(&log), truncated), (expected, None), "{shutdown:?}");
            assert_eq!(append(&mut log, batch(100)).base, Offset(target));
            let all = read(&mut log, 0, 1 << 20, true);
            assert_eq!((all.size as u64, all.next), (bytes_left + 100, Offset(target + 1)));
        }
    }
}

#[test]
fn read_returns_complete_batches_and_honors_at_least_one() {
    let disk = MemoryDisk::default();
    for tail_bytes in [0, 1 << 20] {
        let mut log = create(&disk, LogOptions { tail_bytes, ..LogOptions::default() });
        let size =
            (0..4).map(|_| append(&mut log, batch(200)).bytes as usize).max().expect("four batches were appended");
        assert_eq!(read(&mut log, 0, 2 * size + size / 2, false).size, 2 * size);
        assert_eq!(read(&mut log, 1, 2 * size, false).next, Offset(3));
        assert_eq!(read(&mut log, 0, size - 1, false), LogSlice { parts: vec![], size: 0, next: Offset(0) });
        assert_eq!(read(&mut log, 0, size - 1, true).size, size);
        assert_eq!(read(&mut log, 4, size, true).size, 0, "a read at the log end must be empty");

        let up_to_two = ReadRequest { from: Offset(0), until: Offset(2), max_bytes: 9999, at_least_one: true };
        let outcome = log.read(&up_to_two).and_then(LogRead::try_read);
        assert!(matches!(outcome, Ok(ReadOutcome::Ready(slice)) if slice.next == Offset(2)));
        let beyond = ReadRequest { from: Offset(5), until: Offset(9), max_bytes: 9999, at_least_one: true };
        assert!(matches!(log.read(&beyond), Err(LogError::OffsetOutOfRange { .. })));
    }
}

#[test]
fn cold_read_runs_without_the_log() {
    let (disk, mut log) = create_on_new_disk(LogOptions { tail_bytes: 0, ..LogOptions::default() });
    let sent = append(&mut log, batch(500));
    disk.set_cold(true);
    let request = ReadRequest { from: Offset(0), until: Offset(1), max_bytes: 9999, at_least_one: true };
    let outcome = log.read(&request).and_then(LogRead::try_read);
    let Ok(ReadOutcome::Cold(cold)) = outcome else { panic!("expected a cold read") };
    drop(log);
    assert_eq!(cold.run().expect("disk I/O succeeds").size as u64, sent.bytes);
}

#[test]
fn new_partition_becomes_durable_with_its_first_non_empty_flush() {
    let disk = MemoryDisk::default();
    let path = Path::new(DIR);
    let mut log = Log::create(Arc::new(disk.clone()), path, &manifest(7), LogOptions::default(), NOW)
        .expect("the log is created");
    log.begin_epoch(LeaderEpoch(0)).expect("the log has no newer epoch");
    assert!(log.begin_flush().expect("disk I/O succeeds").is_empty());
    assert_eq!(read_manifest(&disk), FoundManifest::Valid(manifest(7)));
    assert_eq!(contents(&disk, "leader-epoch-checkpoint"), None);

    append(&mut log, batch(500));
    disk.lose_power(&mut Rng::new(1)); // with this seed both files survive, but the manifest is incomplete
    assert_eq!(read_manifest(&disk), FoundManifest::Unreadable, "the manifest was not synced");
    let log = Log::create(Arc::new(disk.clone()), path, &manifest(8), LogOptions::default(), NOW);
    let mut log = log.expect("leftover files are deleted");
    assert_eq!(contents(&disk, "00000000000000000000.log"), None, "unsynced data must not reappear");

    append(&mut log, batch(500));
    let flush = log.begin_flush().expect("disk I/O succeeds");
    flush.run().expect("disk I/O succeeds");
    log.finish_flush(&flush);
    disk.lose_power(&mut Rng::new(2));
    assert_eq!(read_manifest(&disk), FoundManifest::Valid(manifest(8)));
}

#[test]
fn follower_append_rejects_old_offsets_and_epochs() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    log.append_as_follower(&[assigned_batch(0, 3), assigned_batch(1, 3), assigned_batch(2, 5)], NOW)
        .expect("the batches are in order");
    let duplicate = log.append_as_follower(&[assigned_batch(2, 5)], NOW);
    assert!(matches!(duplicate, Err(LogError::OffsetOverlap { .. })), "a duplicate batch must be rejected");
    assert!(matches!(log.append_as_follower(&[assigned_batch(3, 4)], NOW), Err(LogError::EpochRegression { .. })));
    assert!(matches!(log.append(&mut [batch(100)], LeaderEpoch(4), NOW), Err(LogError::EpochRegression { .. })));
    assert_eq!(log.log_end(), Offset(3), "rejected batches must not be stored");
    log.append_as_follower(&[assigned_batch(7, 5), assigned_batch(9, 5)], NOW).expect("compaction gaps are allowed");
    assert_eq!(log.log_end(), Offset(10));
    let (log, truncated, _) = open(&disk, LastShutdown::Crash, 0).expect("a gap is not corruption");
    assert_eq!((log.log_end(), truncated), (Offset(10), None));
    assert_eq!(log.epochs().iter().map(|e| (e.epoch.0, e.start.0)).collect::<Vec<_>>(), [(3, 0), (5, 2)]);
}

/// Crashes at each disk call while a follower appends a batch that begins below its log start offset.
#[test]
fn empty_log_can_start_inside_a_batch() {
    let mut ten = BatchBuilder::new();
    (0..10).for_each(|_| ten.push(NOW, None, Some(b"value"), &[]));
    let mut ten = ten.build();
    ten.assign(Offset(150), EPOCH);
    let shutdown = LastShutdown::Crash;
    for (call, loses_power) in (0..12).flat_map(|call| [(call, false), (call, true)]) {
        let (disk, mut log) = create_on_new_disk(LogOptions::default());
        log.truncate_fully_and_start_at(Offset(155), NOW).expect("disk I/O succeeds");
        log.flush_all().expect("disk I/O succeeds");
        disk.crash_at(Some(call), false);
        let appended = log.append_as_follower(slice::from_ref(&ten), NOW);
        assert!(call < 11 || appended.is_ok(), "{appended:?}");
        disk.crash_at(None, false);
        if loses_power {
            disk.lose_power(&mut Rng::new(call as u64));
        }
        let params = RecoveryParams {
            shutdown,
            recovery_point: Offset(0),
            log_start: Offset(155),
            txn_indexes: TxnIndexCount::default(),
        };
        let (disk, mut visitor) = (Arc::new(disk), RecordingVisitor::default());
        let opened = Log::open(disk, Path::new(DIR), LogOptions::default(), params, &mut visitor, NOW);
        let mut log = opened.expect("a crash can only lose the log tail").log;
        if log.log_end() < Offset(160) {
            log.append_as_follower(slice::from_ref(&ten), NOW).expect("the log starts inside the batch");
        }
        assert_eq!((log.log_start(), log.log_end(), log.active_base()), (Offset(155), Offset(160), Offset(150)));
        assert_eq!(read(&mut log, 155, 1, true).size, ten.size(), "call {call}, power loss {loses_power}");
    }
}

#[test]
fn segment_rolls_by_size_and_time() {
    let options = LogOptions { segment_bytes: 1000, segment_ms: 60_000, ..LogOptions::default() };
    let (_, mut log) = create_on_new_disk(options);
    let later = |ms| WallMillis(NOW.0 + ms);
    assert!(!append(&mut log, batch_at(later(0), 400)).rolled);
    assert!(!append(&mut log, batch_at(later(60_000), 400)).rolled);
    assert!(append(&mut log, batch_at(later(60_000), 400)).rolled, "1200 bytes exceed the segment size");
    assert!(append(&mut log, batch_at(later(120_001), 100)).rolled, "the segment would span more than a minute");
    assert!(append(&mut log, batch_at(NOW, 5000)).rolled);
    let bases: Vec<_> = log.segments().map(|(base, ..)| base.0).collect();
    assert_eq!(bases, [0, 2, 3, 4], "a batch larger than a segment must be stored");
}

#[test]
fn snapshots_bound_producer_state_replay() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    let due = |log: &mut Log| append(log, batch(500)).snapshot_due;
    assert_eq!([(); 4].map(|()| due(&mut log)), [false, false, false, true]);
    log.write_snapshot(&[]).expect("the log is intact");
    assert_eq!([(); 3].map(|()| due(&mut log)), [false; 3]);
    let (mut log, _, visitor) = open(&disk, LastShutdown::Crash, 0).expect("the log is intact");
    assert_eq!(visitor.batches, [4, 5, 6].map(Offset), "batches before the snapshot must not be replayed");
    assert!(due(&mut log), "replayed bytes must count towards the next snapshot");
}

#[test]
fn full_disk_rolls_back_the_append_without_failing_the_log() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    append(&mut log, batch(500));
    disk.set_free_bytes(Some(700));
    let error = log.append(&mut [batch(500), batch(500)], EPOCH, NOW).expect_err("both batches cannot fit");
    assert!(error.is_retriable(), "{error}");
    assert_eq!(log.size(), file(&disk, "00000000000000000000.log").len().expect("disk I/O succeeds"));

    disk.set_free_bytes(None);
    assert_eq!(append(&mut log, batch(500)).base, Offset(1), "appends must resume once there is space");
}

#[test]
fn a_log_on_a_full_disk_can_be_opened_and_read() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    // Append enough to create index entries, which stay buffered in memory.
    for _ in 0..20 {
        append(&mut log, batch(1000));
    }
    drop(log);
    disk.set_free_bytes(Some(0));
    let (mut log, truncated, _) = open(&disk, LastShutdown::Crash, 0).expect("opening needs no free space");
    assert_eq!((log.log_end(), truncated.is_none()), (Offset(20), true));
    assert_eq!(read(&mut log, 15, 1, true).size, 1000);

    disk.set_free_bytes(None);
    assert_eq!(append(&mut log, batch(500)).base, Offset(20), "appends must resume once there is space");
}

#[test]
fn log_rejects_calls_after_a_failed_write() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    append(&mut log, batch(500));
    disk.crash_after_bytes(Some(100));
    assert!(matches!(log.append(&mut [batch(500)], EPOCH, NOW), Err(LogError::Io { .. })));
    disk.crash_after_bytes(None);

    let request = ReadRequest { from: Offset(0), until: Offset(1), max_bytes: 1, at_least_one: true };
    assert!(matches!(log.append(&mut [batch(500)], EPOCH, NOW), Err(LogError::Failed { .. })));
    assert!(matches!(log.read(&request), Err(LogError::Failed { .. })));
    assert!(matches!(log.begin_flush(), Err(LogError::Failed { .. })));
    assert!(matches!(log.truncate_to(Offset(0)), Err(LogError::Failed { .. })));

    let (log, truncated, _) = open(&disk, LastShutdown::Crash, 0).expect("a torn write is recoverable");
    assert_eq!((log.log_end(), truncated.map(|truncated| truncated.bytes)), (Offset(1), Some(100)));
}

#[test]
fn corruption_not_caused_by_a_crash_is_reported_and_not_truncated() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    let first = append(&mut log, batch(500)).bytes;
    append(&mut log, batch(500));
    let flush = log.begin_flush().expect("disk I/O succeeds");
    flush.run().expect("disk I/O succeeds");
    log.finish_flush(&flush);
    append(&mut log, batch(500));
    drop(log);
    let path = Path::new(DIR).join("00000000000000000000.log");

    disk.corrupt_byte(&path, 2 * first as usize + 300);
    let reopened = open(&disk, LastShutdown::CleanStop, 2);
    let error = reopened.err().expect("corruption after a clean stop must be reported");
    assert!(matches!(error, LogError::Corrupt { position, .. } if position == 2 * first), "{error}");
    let reopened = open(&disk, LastShutdown::Crash, 2);
    let (_, truncated, _) = reopened.expect("a crash can corrupt unsynced data");
    assert_eq!(truncated.map(|truncated| (truncated.end, truncated.position)), Some((Offset(2), 2 * first)));

    disk.corrupt_byte(&path, first as usize + 300);
    let error = open(&disk, LastShutdown::Crash, 2).err().expect("a durable batch is corrupt");
    assert!(matches!(error, LogError::Corrupt { position, .. } if position == first), "{error}");
    let remaining = contents(&disk, "00000000000000000000.log").expect("the file exists");
    assert_eq!(remaining.len() as u64, 2 * first, "data below the recovery point must not be truncated");

    file(&disk, "00000000000000000000.log").set_len(first).expect("disk I/O succeeds");
    let error = open(&disk, LastShutdown::Crash, 2).err().expect("a durable batch is missing");
    assert!(error.to_string().contains("ends at offset 1, but was flushed up to 2"), "{error}");
}

#[test]
fn missing_segment_below_the_recovery_point_is_reported() {
    let (disk, mut log) = create_on_new_disk(LogOptions { segment_bytes: 300, ..LogOptions::default() });
    for _ in 0..4 {
        log.append(&mut [batch(100), batch(100)], EPOCH, NOW).expect("disk I/O succeeds");
    }
    log.close().expect("disk I/O succeeds").run().expect("disk I/O succeeds");
    disk.remove_file(&Path::new(DIR).join("00000000000000000002.log")).expect("the file exists");
    let error = open(&disk, LastShutdown::Crash, 3).err().expect("a durable batch is missing");
    assert!(matches!(error, LogError::Corrupt { .. }), "{error}");
    let (log, truncated, _) = open(&disk, LastShutdown::Crash, 2).expect("the lost data was not durable");
    assert_eq!((log.log_end(), truncated.map(|truncated| truncated.bytes)), (Offset(2), Some(400)));
}

#[test]
fn recovery_truncates_a_batch_with_an_older_epoch() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    let first = log.append(&mut [batch(100)], LeaderEpoch(3), NOW).expect("disk I/O succeeds").bytes;
    let stale = assigned_batch(1, 2);
    let slices = stale.parts().map(|part| std::io::IoSlice::new(part));
    file(&disk, "00000000000000000000.log").write_at(&slices, first).expect("disk I/O succeeds");
    let (log, truncated, _) = open(&disk, LastShutdown::Crash, 0).expect("the batch was not durable");
    assert_eq!((log.log_end(), truncated.map(|truncated| truncated.position)), (Offset(1), Some(first)));
}

#[test]
fn reads_skip_no_batch_after_a_gap_that_overflows_the_offset_index() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    // The last batch is due for an index entry. Its relative offset, truncated to 32 bits, would be 0.
    let batches = [0, 1, 1 << 32].map(|offset| {
        let mut batch = batch(3000);
        batch.assign(Offset(offset), EPOCH);
        batch
    });
    log.append_as_follower(&batches, NOW).expect("gaps are allowed");
    log.close().expect("disk I/O succeeds").run().expect("disk I/O succeeds");

    let (mut log, ..) = open(&disk, LastShutdown::Crash, 0).expect("the log is intact");
    for batch in &batches {
        let header = batch.header();
        assert_eq!(read(&mut log, header.base_offset.0, 1, true).next, header.next_offset());
    }
}

#[test]
fn recovery_truncates_a_batch_whose_base_offset_would_overflow() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    let position = append(&mut log, batch(100)).bytes;
    append(&mut log, batch(100));
    let damage = i64::MAX.to_be_bytes();
    let segment = file(&disk, "00000000000000000000.log");
    segment.write_at(&[std::io::IoSlice::new(&damage)], position).expect("disk I/O succeeds");

    let (mut log, truncated, _) = open(&disk, LastShutdown::Crash, 0).expect("the batch was not durable");
    assert_eq!(truncated.map(|truncated| truncated.position), Some(position));
    assert_eq!(append(&mut log, batch(100)).base, Offset(1));
}

#[test]
fn first_append_creates_empty_indexes_that_recovery_rebuilds() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    let sizes = || ["index", "timeindex"].map(|kind| contents(&disk, &format!("{:020}.{kind}", 0)).map(|it| it.len()));
    assert_eq!(sizes(), [None, None], "a log without records should have no index files");
    for _ in 0..4 {
        append(&mut log, batch(3000));
    }
    assert_eq!(sizes(), [Some(0), Some(0)]);
    let (recovered, ..) = open(&disk, LastShutdown::Crash, 0).expect("the log is intact");
    assert_eq!(recovered.log_end(), Offset(4));
    assert!(recovered.segments().eq(log.segments()), "recovery should find the same size and timestamp");
    assert_eq!(sizes(), [Some(8), Some(12)]);
}

#[test]
fn recovery_rebuilds_invalid_indexes() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    for _ in 0..4 {
        append(&mut log, batch(3000));
    }
    log.close().expect("disk I/O succeeds").run().expect("disk I/O succeeds");
    let original = contents(&disk, "00000000000000000000.index");
    for zeros in [8, 13, 8000] {
        // A killed Kafka broker leaves its index files padded with zeros.
        file(&disk, "00000000000000000000.index").set_len(0).expect("disk I/O succeeds");
        file(&disk, "00000000000000000000.index").set_len(zeros).expect("disk I/O succeeds");
        let (mut log, ..) = open(&disk, LastShutdown::CleanStop, 4).expect("only an index is corrupt");
        log.close().expect("disk I/O succeeds").run().expect("disk I/O succeeds");
        assert_eq!(contents(&disk, "00000000000000000000.index"), original);
    }

    disk.remove_file(&Path::new(DIR).join("00000000000000000000.log")).expect("the file exists");
    open(&disk, LastShutdown::Crash, 0).expect("the lost data was not durable");
    assert_eq!(contents(&disk, "00000000000000000000.index"), None, "an orphaned index must be deleted");
}

#[test]
fn flush_started_before_a_truncation_does_not_advance_the_recovery_point() {
    let (_, mut log) = create_on_new_disk(LogOptions::default());
    append(&mut log, batch(100));
    append(&mut log, batch(100));
    let flush = log.begin_flush().expect("disk I/O succeeds");
    flush.run().expect("disk I/O succeeds");
    log.truncate_to(Offset(1)).expect("disk I/O succeeds");
    append(&mut log, batch(100));
    log.finish_flush(&flush);
    assert_eq!(log.recovery_point(), Offset(0));
}

#[test]
fn open_replays_producer_state() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    let producer = ProducerEntry {
        id: ProducerId(5),
        epoch: ProducerEpoch(1),
        last_sequence: 9,
        last_offset: Offset(1),
        offset_delta: 0,
        timestamp: NOW,
        coordinator_epoch: 2,
        txn_start: Some(Offset(1)),
    };
    append(&mut log, batch(100));
    append(&mut log, batch(100));
    log.write_snapshot(&[producer]).expect("disk I/O succeeds");
    let marker = EndTxnMarker { outcome: TxnOutcome::Abort, coordinator_epoch: 2 };
    append(&mut log, batch(100));
    append(&mut log, marker.batch(ProducerId(5), ProducerEpoch(1), NOW));
    drop(log);

    let (_, _, visitor) = open(&disk, LastShutdown::Crash, 0).expect("the log is intact");
    assert_eq!((&visitor.producers[..], &visitor.batches[..]), (&[producer][..], &[Offset(2), Offset(3)][..]));
    assert_eq!(visitor.markers, [marker]);

    disk.corrupt_byte(&Path::new(DIR).join("00000000000000000002.snapshot"), 20);
    let (_, _, visitor) = open(&disk, LastShutdown::Crash, 0).expect("a corrupt snapshot is skipped");
    assert_eq!((visitor.producers.len(), visitor.batches.len()), (0, 4));
}

#[test]
fn first_snapshot_of_each_segment_is_kept_for_truncation() {
    let (_, mut log) = create_on_new_disk(LogOptions { segment_bytes: 900, ..LogOptions::default() });
    for _ in 0..16 {
        append(&mut log, batch(200));
        log.write_snapshot(&[]).expect("disk I/O succeeds");
    }
    let snapshots: Vec<i64> = log.snapshots.iter().map(|at| at.0).collect();
    assert_eq!(snapshots, [1, 4, 8, 12, 15, 16], "expected the first of each segment and the last two");
}

#[test]
fn deleted_segments_leave_no_files_after_a_crash() {
    let (disk, mut log) = create_on_new_disk(LogOptions { segment_bytes: 300, ..LogOptions::default() });
    for _ in 0..6 {
        append(&mut log, batch(200));
        log.write_snapshot(&[]).expect("disk I/O succeeds");
    }
    let deleted = log.delete_segments(Offset(3)).expect("disk I/O succeeds");
    assert_eq!((log.log_start(), log.segments().count()), (Offset(3), 3));
    drop(deleted); // simulate a crash before the files are deleted
    let params = RecoveryParams {
        shutdown: LastShutdown::Crash,
        recovery_point: Offset(0),
        log_start: Offset(3),
        txn_indexes: TxnIndexCount::default(),
    };
    let mut visitor = RecordingVisitor::default();
    let opened = Log::open(Arc::new(disk.clone()), Path::new(DIR), LogOptions::default(), params, &mut visitor, NOW);
    let log = opened.expect("the log is intact").log;
    assert_eq!((log.log_start(), log.log_end()), (Offset(3), Offset(6)));
    for entry in disk.list(Path::new(DIR)).expect("disk I/O succeeds") {
        let name = entry.name.to_str().expect("the file name is UTF-8").to_string();
        let old = ["0000.", "0001.", "0002.", ".deleted"].iter().any(|part| name.contains(part));
        assert!(!old, "{name} was not deleted");
    }
}

#[test]
fn timestamp_search_finds_records_in_compressed_batches() {
    let (_, mut log) = create_on_new_disk(LogOptions::default());
    let two = BatchBuilder::new().record(WallMillis(10), None, None, &[]).record(WallMillis(20), None, None, &[]);
    append(&mut log, two.build());
    let gzip = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frames/batches/librdkafka-gzip.batch"));
    let gzip = Batch::split_from(&mut bytes::Bytes::from_static(gzip)).expect("the fixture is valid");
    let times: Vec<i64> =
        gzip.decode_records(1 << 20).expect("valid batch").map(|it| it.expect("valid batch").timestamp.0).collect();
    append(&mut log, gzip);
    let mut offset = |time| {
        let found = log.search_timestamp(WallMillis(time)).and_then(TimestampSearch::run).expect("the log is intact");
        found.map(|found| found.offset.0)
    };
    assert_eq!([offset(0), offset(10), offset(11), offset(20)], [Some(0), Some(0), Some(1), Some(1)]);
    assert_eq!([offset(21), offset(i64::MAX)], [Some(2), None]);
    for time in &times {
        let first = times.iter().position(|other| other >= time).expect("the timestamp is in the list");
        assert_eq!(offset(*time), Some(2 + first as i64));
    }
}

#[test]
fn timestamp_search_takes_bounded_steps_past_headers_that_overstate_their_timestamp() {
    const BATCHES: usize = 20;
    for codec in [Codec::None, Codec::Zstd] {
        let (_, mut log) = create_on_new_disk(LogOptions::default());
        let build = |time| {
            let plain = BatchBuilder::new().record(WallMillis(time), None, Some(&[0; 600][..]), &[]).build();
            plain.recompress(Compression::new(codec), 1 << 20).expect("valid batch")
        };
        for _ in 0..BATCHES {
            let mut batch = build(10);
            batch.set_max_timestamp(WallMillis(30));
            append(&mut log, batch);
        }
        append(&mut log, build(30));

        // A compressed batch ends a step, and so does an uncompressed batch of this size.
        let mut search = log.search_timestamp(WallMillis(20)).expect("the log is intact");
        for _ in 0..BATCHES {
            match search.step().expect("the log is intact") {
                SearchStep::Done(found) => panic!("{codec:?}: the search ended early with {found:?}"),
                SearchStep::More => assert_eq!(codec, Codec::None),
                SearchStep::Compressed(batch) => assert_eq!(batch.search().expect("valid batch"), None),
            }
        }
        let found = search.run().expect("the log is intact");
        assert_eq!(found.map(|found| found.offset), Some(Offset(BATCHES as i64)), "{codec:?}");
    }
}

#[test]
fn tail_cache_does_not_retain_request_buffers() {
    struct Frame(Arc<Vec<u8>>);
    impl AsRef<[u8]> for Frame {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    let (_, mut log) = create_on_new_disk(LogOptions::default());
    for size in [100, 5_000, 500_000] {
        let memory = Arc::new([&batch(size).parts().map(|part| &part[..]).concat()[..], &[0; 10_000]].concat());
        let frame = bytes::Bytes::from_owner(Frame(Arc::clone(&memory)));
        append(&mut log, Batch::split_from(&mut frame.slice(..)).expect("the batch is complete"));
        drop(frame);
        assert_eq!(Arc::strong_count(&memory), 1, "a cached batch of {size} bytes retains its request buffer");
    }
    assert_eq!(log.tail_bytes(), 505_100);
}

#[test]
fn tail_cache_evicts_only_committed_batches_and_only_beyond_the_limit() {
    let (_, mut log) = create_on_new_disk(LogOptions::default());
    for _ in 0..10 {
        append(&mut log, batch(1000));
    }
    log.evict_committed_tail(Offset(4), 2500);
    assert_eq!(log.tail_bytes(), 7000, "the newest committed batch stays too");
    log.evict_committed_tail(Offset(10), 2500);
    assert_eq!(log.tail_bytes(), 2000);
}

#[test]
fn idle_partition_releases_memory_and_files() {
    let (_, mut log) = create_on_new_disk(LogOptions::default());
    for _ in 0..1000 {
        append(&mut log, batch(3000));
    }
    let flush = log.begin_flush().expect("disk I/O succeeds");
    flush.run().expect("disk I/O succeeds");
    log.finish_flush(&flush);
    log.release().expect("disk I/O succeeds");
    assert_eq!((log.tail_bytes(), log.segments.iter().map(Segment::retained_bytes).sum::<usize>()), (0, 0));
    assert!(size_of::<Log>() + size_of::<Segment>() < 1024);
    assert_eq!(read(&mut log, 500, 9000, true).next, Offset(503), "a released log must still be readable");
}

#[test]
fn reopened_log_may_be_compacted_past_its_checkpoint() {
    let (disk, mut log) = create_on_new_disk(LogOptions { segment_bytes: 100, ..LogOptions::default() });
    for _ in 0..3 {
        append(&mut log, batch(100));
    }
    drop(log);
    let (mut log, ..) = open(&disk, LastShutdown::Crash, 0).expect("the log is intact");
    log.set_cleaned_to(Offset(1));
    assert_eq!(log.compacted_to(), Offset(1), "otherwise any truncation would force a full copy");
    log.assume_compacted_to(log.active_base());
    let progress = (log.cleaned_to(), log.compacted_to());
    assert_eq!(progress, (Offset(1), Offset(2)), "compaction must resume at the checkpoint");
}

#[test]
fn recovery_after_a_failed_sync_makes_the_cached_records_durable() {
    // The first case shows that an ordinary recovery and a flush are not enough.
    for (shutdown, surviving) in [(LastShutdown::Crash, 1), (LastShutdown::MissedSync, 2)] {
        let flush = |log: &mut Log| log.begin_flush().and_then(|flush| flush.run()).expect("disk I/O succeeds");
        let (disk, mut log) = create_on_new_disk(LogOptions::default());
        append(&mut log, batch(100));
        flush(&mut log);
        append(&mut log, batch(100));
        disk.fail_sync(&Path::new(DIR).join("00000000000000000000.log"));
        flush(&mut open(&disk, shutdown, 1).expect("the cached log is intact").0);
        disk.lose_power(&mut Rng::new(0));
        let (log, ..) = open(&disk, LastShutdown::Crash, 1).expect("the first record is intact");
        assert_eq!(log.log_end(), Offset(surviving), "{shutdown:?}");
    }
}

fn salvage(disk: &MemoryDisk, shutdown: LastShutdown, recovery_point: i64) -> Result<Log, LogError> {
    let params = RecoveryParams {
        shutdown,
        recovery_point: Offset(recovery_point),
        log_start: Offset(0),
        txn_indexes: TxnIndexCount::default(),
    };
    let (disk, mut visitor) = (Arc::new(disk.clone()), RecordingVisitor::default());
    let last_copy = crate::log::LastCopy { save_tail: &|_| Ok(()), may_have_gaps: false };
    Ok(Log::salvage(disk, Path::new(DIR), LogOptions::default(), params, last_copy, &mut visitor, NOW)?.log)
}

/// Creates a closed log with three batches of 500 bytes.
fn create_closed() -> MemoryDisk {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    for _ in 0..3 {
        append(&mut log, batch(500));
    }
    log.write_snapshot_at(Offset(3), &[]).expect("disk I/O succeeds");
    log.close().expect("disk I/O succeeds").run().expect("disk I/O succeeds");
    disk
}

#[test]
fn salvage_keeps_a_durable_batch_with_a_wrong_checksum_but_not_a_torn_one() {
    let disk = create_closed();
    let path = Path::new(DIR).join("00000000000000000000.log");
    disk.corrupt_byte(&path, 300);
    disk.corrupt_byte(&path, 1_300);
    let end = |shutdown, recovery_point| salvage(&disk, shutdown, recovery_point).expect("the log opens").log_end();
    assert_eq!(end(LastShutdown::CleanStop, 3), Offset(3));
    assert_eq!(end(LastShutdown::Crash, 2), Offset(2));
}

#[test]
fn salvage_does_not_truncate_behind_a_batch_whose_length_is_wrong() {
    let disk = create_closed();
    // The length field of the second batch now leads into the middle of the third, which was never flushed.
    let length = 600_i32.to_be_bytes();
    let segment = file(&disk, "00000000000000000000.log");
    segment.write_at(&[std::io::IoSlice::new(&length)], 508).expect("disk I/O succeeds");
    assert!(salvage(&disk, LastShutdown::Crash, 2).is_err(), "the end of the log is unknown");
    assert_eq!(segment.len().expect("disk I/O succeeds"), 1_500);
}

#[test]
fn salvage_fails_if_a_leader_epoch_is_wrong() {
    let disk = create_closed();
    let epoch = 9_i32.to_be_bytes();
    let segment = file(&disk, "00000000000000000000.log");
    segment.write_at(&[std::io::IoSlice::new(&epoch)], 512).expect("disk I/O succeeds");
    assert!(salvage(&disk, LastShutdown::CleanStop, 3).is_err(), "the log would keep the wrong epoch");
}

#[test]
fn salvage_continues_behind_a_shortened_segment_only_if_its_end_is_known() {
    for length in [0, 500, 700] {
        let disk = create_closed();
        file(&disk, "00000000000000000000.log").set_len(length).expect("disk I/O succeeds");
        assert!(salvage(&disk, LastShutdown::Crash, 3).is_err(), "more records may have followed");

        let mut log = salvage(&disk, LastShutdown::CleanStop, 3).expect("the log was closed at offset 3");
        assert_eq!(append(&mut log, batch(100)).base, Offset(3));
        drop(log);
        let mut log = salvage(&disk, LastShutdown::Crash, 3).expect("the next segment marks the end of the damage");
        assert_eq!((log.log_end(), log.epoch_at(Offset(2))), (Offset(4), Some(EPOCH)));
        assert_eq!(read(&mut log, 3, 1_000, true).next, Offset(4));
        let LogRead::File(lost) = log.read(&ReadRequest::all(Offset(2))).expect("the file exists") else { panic!() };
        assert!(lost.run().is_err_and(|error| error.is_damage()), "a lost record must not be skipped");
        assert_eq!(contents(&disk, "00000000000000000000.log").expect("the file exists").len() as u64, length);

        let retention = Retention { ms: Some(0), bytes: None };
        let start = log.retention_start(&retention, Offset(3), WallMillis(NOW.0 + 1));
        assert_eq!(start.expect("the log is usable"), Offset(3), "the damage must not block retention");
    }
}
