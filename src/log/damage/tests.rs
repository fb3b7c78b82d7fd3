//! Tests that lost records are noticed, and that harmless failures are not mistaken for damage.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::clock::WallMillis;
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{LeaderEpoch, LogEnd, Offset, PartitionIndex, TopicId, Uuid};
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::{
    CleanerConfig, CleanerInput, ColdRead, Compaction, CompactionStep, Log, LogDir, LogError, LogOptions, LogRead,
    Manifest, ReadLocation, ReadOutcome, ReadRequest,
};
use crate::record::{BatchBuilder, BatchHeader};

const DIR: &str = "/log/orders-0";
const NOW: WallMillis = WallMillis(1_000);
const CONFIG: CleanerConfig =
    CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 };

/// Creates a flushed log with the offsets 0 to 3, each in a segment of its own.
fn create_log() -> (MemoryDisk, Log) {
    let disk = MemoryDisk::default();
    let options = LogOptions { segment_bytes: 1, tail_bytes: 0, ..LogOptions::default() };
    let manifest = Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0));
    let mut log = Log::create(Arc::new(disk.clone()), Path::new(DIR), &manifest, options, NOW).unwrap();
    for key in 0..4_u8 {
        let batch = BatchBuilder::new().record(NOW, Some(&[key]), Some(b"value"), &[]).build();
        log.append(&mut [batch], LeaderEpoch(0), NOW).unwrap();
    }
    let flush = log.begin_flush().unwrap();
    flush.run().unwrap();
    log.finish_flush(&flush);
    (disk, log)
}

/// Creates a log that was opened without the segment of offset 1.
fn create_log_with_gap() -> Log {
    let (_, mut log) = create_log();
    log.segments.remove(1);
    log
}

fn segment_path(base: i64) -> PathBuf {
    Path::new(DIR).join(format!("{base:020}.log"))
}

fn begin_read(log: &mut Log, from: i64) -> ColdRead {
    match log.read(&ReadRequest::all(Offset(from))).unwrap() {
        LogRead::File(read) => read,
        LogRead::Memory(_) => panic!("the log should cache no batches"),
    }
}

fn begin_compaction(log: &mut Log) -> Compaction {
    let dirty = log.dirty_range(&CONFIG, log.log_end(), NOW).unwrap();
    let producers = BTreeMap::new();
    let input = CleanerInput {
        now: NOW,
        max_map_bytes: 1 << 12,
        map_secret: [1, 2],
        config: CONFIG,
        producers,
        all_cleaned_to: Offset(i64::MAX),
        all_cleaned_at: WallMillis(0),
    };
    log.begin_compaction(&dirty, input).unwrap()
}

fn run_until_error(pass: &mut Compaction) -> LogError {
    loop {
        match pass.step() {
            Ok(CompactionStep::Done { .. }) => panic!("the pass should fail"),
            Ok(_) => {}
            Err(error) => return error,
        }
    }
}

#[test]
fn missing_segment_is_damage() {
    let mut log = create_log_with_gap();
    assert!(begin_read(&mut log, 1).run().is_err_and(|error| error.is_damage()));
    assert!(begin_read(&mut log, 1).locate().is_err_and(|error| error.is_damage()));
    assert!(LogRead::File(begin_read(&mut log, 1)).try_read().is_err_and(|error| error.is_damage()));
    assert!(LogRead::File(begin_read(&mut log, 1)).try_locate().is_err_and(|error| error.is_damage()));
    for intact in [0, 2] {
        assert_eq!(begin_read(&mut log, intact).run().unwrap().next, Offset(intact + 1));
    }
}

#[test]
fn missing_segment_in_the_compacted_range_is_damage() {
    let mut log = create_log_with_gap();
    log.set_cleaned_to(Offset(2));
    assert!(begin_read(&mut log, 1).run().is_err_and(|error| error.is_damage()));

    let mut pass = begin_compaction(&mut log);
    let error = run_until_error(&mut pass);
    assert!(log.is_source_damaged(&pass, &error), "{error}");
}

#[test]
fn failed_compaction_leaves_a_missing_segment_visible() {
    let mut log = create_log_with_gap();
    run_until_error(&mut begin_compaction(&mut log));
    assert!(begin_read(&mut log, 1).run().is_err_and(|error| error.is_damage()));
}

#[test]
fn truncation_does_not_hide_a_missing_segment() {
    let (_, mut log) = create_log();
    log.segments.drain(1..3);
    assert!(log.prepare_truncation(Offset(2)).is_err_and(|error| error.is_damage()));
}

#[test]
fn compaction_does_not_hide_a_missing_segment() {
    let mut log = create_log_with_gap();
    let mut pass = begin_compaction(&mut log);
    let error = run_until_error(&mut pass);
    assert!(log.is_source_damaged(&pass, &error), "{error}");
}

#[test]
fn shortened_segment_is_damage() {
    let (disk, mut log) = create_log();
    let version = log.version();
    disk.open(&segment_path(1), OpenMode::Write).unwrap().set_len(10).unwrap();
    assert!(begin_read(&mut log, 1).run().is_err_and(|error| error.is_damage()));
    assert!(log.is_unchanged_since(version));
}

#[test]
fn batch_with_a_damaged_base_offset_is_not_read() {
    let (disk, mut log) = create_log();
    log.set_options(LogOptions { tail_bytes: 0, ..LogOptions::default() });
    let batch = BatchBuilder::new().record(NOW, Some(b"k"), Some(b"value"), &[]).build();
    log.append(&mut vec![batch.clone(); 5], LeaderEpoch(0), NOW).unwrap();
    // The segment holds the offsets 3 to 8, and its second batch now claims to be the fourth.
    let file = disk.open(&segment_path(3), OpenMode::Write).unwrap();
    file.write_at(&[IoSlice::new(&6_i64.to_be_bytes())], batch.header().size() as u64).unwrap();

    assert_eq!(begin_read(&mut log, 3).run().unwrap().next, Offset(4));
    for max_bytes in [1, usize::MAX] {
        let read = log.read_from_disk(&ReadRequest { max_bytes, ..ReadRequest::all(Offset(4)) }).unwrap();
        assert!(read.run().is_err_and(|error| error.is_damage()), "a read of {max_bytes} bytes");
    }

    let truncation = log.prepare_truncation(Offset(5));
    assert!(truncation.is_err_and(|error| error.is_damage()), "the truncation would remove offset 4");

    // The page cache now ends just before the header that reveals the damage.
    disk.set_cached_bytes(2 * batch.header().size() as u64);
    let outcome = LogRead::File(begin_read(&mut log, 3)).try_read().unwrap();
    assert!(matches!(outcome, ReadOutcome::Cold(_)), "a batch that could not be checked was returned");
}

/// Reads a log as a consumer would, and returns the base offsets of the batches that it receives before any error.
fn consume(log: &mut Log, from: i64, max_bytes: usize) -> Vec<i64> {
    let mut request = ReadRequest { max_bytes, ..ReadRequest::all(Offset(from)) };
    let mut received = Vec::new();
    while request.from < log.log_end() {
        let mut location = log.locate(&request).and_then(LogRead::try_locate);
        if let Ok(ReadLocation::Measured(read, _)) = location {
            location = Ok(read.try_select());
        }
        if let Ok(ReadLocation::Cold(read)) = location {
            location = read.locate();
        }
        let bytes = match location {
            Ok(ReadLocation::Memory(slice)) => slice.parts.concat(),
            Ok(ReadLocation::File(range, _)) => {
                let mut bytes = vec![0; range.length];
                range.file.read_at(&mut bytes, range.position).unwrap();
                bytes
            }
            Ok(_) => panic!("a blocking read should locate the batches"),
            Err(error) => {
                assert!(error.is_damage(), "{error}");
                break;
            }
        };
        assert!(!bytes.is_empty(), "the consumer would wait for ever at offset {}", request.from);
        let mut position = 0;
        while position < bytes.len() {
            let header = BatchHeader::parse(&bytes[position..]).unwrap();
            received.push(header.base_offset.0);
            request.from = header.next_offset();
            position += header.size();
        }
    }
    received
}

#[test]
fn consumer_receives_every_batch_before_a_damaged_base_offset_and_skips_none() {
    const END: i64 = 16;
    for (value_bytes, is_cold) in [(5, false), (5, true), (300, false)] {
        let (disk, mut log) = create_log();
        log.set_options(LogOptions { tail_bytes: 0, index_interval_bytes: 200, ..LogOptions::default() });
        log.truncate_fully_and_start_at(Offset(4), NOW).unwrap();
        let batch = BatchBuilder::new().record(NOW, None, Some(&vec![0; value_bytes]), &[]).build();
        log.append(&mut vec![batch.clone(); 12], LeaderEpoch(0), NOW).unwrap();
        let file = disk.open(&segment_path(4), OpenMode::Write).unwrap();
        let set_base = |offset: i64, base: i64| {
            file.write_at(&[IoSlice::new(&base.to_be_bytes())], (offset - 4) as u64 * batch.size() as u64).unwrap();
        };
        disk.set_cold(is_cold);

        for (damaged, shift) in (4..END).flat_map(|offset| [-3, -1, 1, 3, 1 << 40].map(|shift| (offset, shift))) {
            set_base(damaged, damaged + shift);
            for (from, max_bytes) in [(4, usize::MAX), (4, 1), (4, 5 * batch.size()), (damaged, usize::MAX)] {
                let expected: Vec<i64> = (from..damaged).collect();
                assert_eq!(consume(&mut log, from, max_bytes), expected, "offset {damaged} was moved by {shift}");
            }
            set_base(damaged, damaged);
        }
        assert_eq!(consume(&mut log, 4, usize::MAX), (4..END).collect::<Vec<_>>());
    }
}

#[test]
fn compaction_and_timestamp_searches_do_not_believe_a_damaged_base_offset() {
    for damaged_base in [2_i64, 4, 6, 466] {
        // The segment of offset 3 also gets the offsets 4 to 7, of which 5 is the first with a later timestamp.
        let (disk, mut log) = create_log();
        log.set_options(LogOptions { tail_bytes: 0, ..LogOptions::default() });
        let later = WallMillis(NOW.0 + 1);
        let batch = |time| BatchBuilder::new().record(time, Some(b"k"), Some(b"value"), &[]).build();
        log.append(&mut [NOW, later, later, later].map(batch), LeaderEpoch(0), NOW).unwrap();
        log.set_options(LogOptions { segment_bytes: 1, tail_bytes: 0, ..LogOptions::default() });
        log.append(&mut [batch(later)], LeaderEpoch(0), NOW).unwrap();
        let flush = log.begin_flush().unwrap();
        flush.run().unwrap();
        log.finish_flush(&flush);
        let file = disk.open(&segment_path(3), OpenMode::Write).unwrap();
        file.write_at(&[IoSlice::new(&damaged_base.to_be_bytes())], 2 * batch(NOW).size() as u64).unwrap();

        let found = log.search_timestamp(later).unwrap().run();
        assert!(found.is_err_and(|error| error.is_damage()), "a search believed offset {damaged_base}");
        let mut pass = begin_compaction(&mut log);
        let error = run_until_error(&mut pass);
        assert!(log.is_source_damaged(&pass, &error), "{error}");
    }
}

#[test]
fn batch_that_claims_offsets_beyond_its_segment_is_not_read() {
    let (disk, mut log) = create_log();
    log.set_options(LogOptions { tail_bytes: 0, ..LogOptions::default() });
    let batch = BatchBuilder::new().record(NOW, Some(b"k"), Some(b"value"), &[]).build();
    log.append(&mut [batch.clone()], LeaderEpoch(0), NOW).unwrap();
    // The damaged batch is the segment's last, so no header follows it.
    let file = disk.open(&segment_path(3), OpenMode::Write).unwrap();
    file.write_at(&[IoSlice::new(&9_i64.to_be_bytes())], batch.header().size() as u64).unwrap();

    assert_eq!(begin_read(&mut log, 3).run().unwrap().next, Offset(4));
    assert!(begin_read(&mut log, 4).run().is_err_and(|error| error.is_damage()));
}

#[test]
fn batch_that_is_longer_than_its_segment_is_damage() {
    const LENGTH_POSITION: u64 = 8;
    let (disk, mut log) = create_log();
    log.set_options(LogOptions { tail_bytes: 0, ..LogOptions::default() });
    // The segment must be large enough for a zero-copy send.
    let batch = BatchBuilder::new().record(NOW, Some(b"k"), Some(&[0; 1_000]), &[]).build();
    log.append(&mut [batch], LeaderEpoch(0), NOW).unwrap();
    let file = disk.open(&segment_path(3), OpenMode::Write).unwrap();
    file.write_at(&[IoSlice::new(&1_000_000_i32.to_be_bytes())], LENGTH_POSITION).unwrap();

    assert!(begin_read(&mut log, 3).locate().is_err_and(|error| error.is_damage()));
    assert!(begin_read(&mut log, 3).run().is_err_and(|error| error.is_damage()));
}

#[test]
fn read_that_raced_with_a_change_is_not_trusted() {
    let changes: [fn(&mut Log); 5] = [
        |log| log.truncate_to(Offset(1)).unwrap(),
        |log| log.truncate_fully_and_start_at(Offset(9), NOW).unwrap(),
        |log| log.delete_segments(Offset(2)).unwrap().run().unwrap(),
        |log| log.mark_removed(),
        |log| log.fail(&LogError::NoSpace { path: DIR.into() }),
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let (_, mut log) = create_log();
        let version = log.version();
        change(&mut log);
        assert!(!log.is_unchanged_since(version), "change {index}");
    }
}

#[test]
fn source_that_retention_deleted_is_not_damage() {
    let (_, mut log) = create_log();
    let mut pass = begin_compaction(&mut log);
    log.delete_segments(Offset(2)).unwrap().run().unwrap();
    let error = run_until_error(&mut pass);
    assert!(!log.is_source_damaged(&pass, &error), "{error}");
}

#[test]
fn failed_write_of_a_cleaned_segment_is_not_damage() {
    let (_, mut log) = create_log();
    let pass = begin_compaction(&mut log);
    let error = LogError::io(segment_path(0).with_added_extension("cleaned"))(io::Error::other("a bad sector"));
    assert!(!log.is_source_damaged(&pass, &error));
}

#[test]
fn lack_of_resources_is_not_damage() {
    const EIO: i32 = 5;
    const ENOMEM: i32 = 12;
    const EMFILE: i32 = 24;
    const ENOSPC: i32 = 28;
    let is_damage = |code| LogError::io(DIR)(io::Error::from_raw_os_error(code)).is_damage();
    assert_eq!([EIO, ENOMEM, EMFILE, ENOSPC].map(is_damage), [true, false, false, false]);
}

/// Writes a closed log of three batches with these base offsets. Returns its log directory and the size of a batch.
fn write_closed_log(base_offsets: [i64; 3]) -> (LogDir, u64) {
    let batch = BatchBuilder::new().record(NOW, None, Some(b"value"), &[]).build();
    let bytes = batch.parts().map(|part| &part[..]).concat();
    let batches = base_offsets.map(|offset| [&offset.to_be_bytes()[..], &bytes[8..]].concat());

    let disk = MemoryDisk::default();
    disk.create_dir(Path::new("/log")).unwrap();
    disk.create_dir(Path::new(DIR)).unwrap();
    disk.open(&segment_path(0), OpenMode::Create).unwrap().write_at(&[IoSlice::new(&batches.concat())], 0).unwrap();
    (LogDir::new(Arc::new(disk), Path::new("/log")), bytes.len() as u64)
}

#[test]
fn a_damaged_base_offset_makes_the_end_of_a_closed_log_uncertain() {
    let inspect = |base_offsets, recovery_point| {
        let (dir, _) = write_closed_log(base_offsets);
        let found = dir.inspect(Path::new(DIR), Offset(recovery_point)).unwrap();
        (found.likely.offset.0, found.at_most.epoch == LeaderEpoch(i32::MAX))
    };
    assert_eq!(inspect([0, 1, 2], 0), (3, false));
    assert_eq!(inspect([0, 1, 2], 4), (3, true), "a flushed batch is missing");
    assert_eq!(inspect([0, 1, 1026], 0), (3, true));
    assert_eq!(inspect([0, 1, i64::MAX], 0), (3, true));
    assert_eq!(inspect([0, 1025, 2], 0), (1, true));
    assert_eq!(inspect([1024, 1, 2], 3), (3, true));

    // Compaction leaves gaps too. Only a later batch or a flush confirms one.
    assert_eq!(inspect([0, 10, 11], 0), (12, false));
    assert_eq!(inspect([0, 1, 100], 101), (101, false));
    assert_eq!(inspect([0, 10, 100], 0), (101, true));
    assert_eq!(inspect([0, 1025, 5], 0), (3, true));
}

#[test]
fn a_wrong_checksum_in_a_closed_log_is_damage_only_below_the_recovery_point() {
    let (dir, batch_bytes) = write_closed_log([0, 1, 2]);
    let segment = dir.disk.open(&segment_path(0), OpenMode::Write).unwrap();
    segment.write_at(&[IoSlice::new(&[0xff])], 2 * batch_bytes - 1).unwrap();
    for (recovery_point, is_damage) in [(1, false), (2, true)] {
        let found = dir.inspect(Path::new(DIR), Offset(recovery_point)).unwrap();
        assert_eq!((found.likely.offset, found.at_most.offset), (Offset(1), Offset(i64::MAX)));
        assert_eq!(found.at_most.epoch == LeaderEpoch(i32::MAX), is_damage, "damage leaves the epoch unbounded");
    }
}

#[test]
fn no_damaged_bit_puts_the_true_end_of_a_closed_log_outside_its_bounds() {
    let (disk, last_batch) = write_log_with_two_epochs();
    let dir = LogDir::new(Arc::new(disk.clone()), Path::new("/log"));
    let disk: &dyn Disk = &disk;
    let true_end = LogEnd { epoch: LeaderEpoch(4), offset: Offset(3) };
    let inspect = |recovery_point| dir.inspect(Path::new(DIR), recovery_point).unwrap();
    assert_eq!(inspect(Offset(0)).if_exact(), Some(true_end));

    for path in [segment_path(0), Path::new(DIR).join("leader-epoch-checkpoint")] {
        let original = disk.read(&path).unwrap().unwrap();
        for bit in 0..8 * original.len() {
            let mut damaged = original.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            disk.replace(&path, &damaged).unwrap();
            for found in [Offset(0), true_end.offset].map(inspect) {
                let has_epoch = (found.at_least.epoch..=found.at_most.epoch).contains(&true_end.epoch);
                let has_offset = (found.at_least.offset..=found.at_most.offset).contains(&true_end.offset);
                assert!(has_epoch && has_offset, "bit {bit} of {path:?} gave {found:?}");
            }

            // A flushed batch with a wrong epoch must not make its log look more complete than an intact copy.
            if (last_batch + 12..last_batch + 16).contains(&(bit / 8)) {
                assert_eq!(inspect(true_end.offset).likely, true_end, "bit {bit}");
            }
        }
        disk.replace(&path, &original).unwrap();
    }
}

/// Writes one segment with two batches of epoch 2 and one of epoch 4. Also returns the position of the last batch.
fn write_log_with_two_epochs() -> (MemoryDisk, usize) {
    let disk = MemoryDisk::default();
    let manifest = Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0));
    let mut log = Log::create(Arc::new(disk.clone()), Path::new(DIR), &manifest, LogOptions::default(), NOW).unwrap();
    let batch = BatchBuilder::new().record(NOW, None, Some(b"value"), &[]).build();
    for epoch in [2, 2, 4] {
        log.append(&mut [batch.clone()], LeaderEpoch(epoch), NOW).unwrap();
    }
    (disk, 2 * batch.header().size())
}

#[test]
fn a_damaged_base_offset_does_not_keep_records_from_being_saved() {
    let saved_batches = |base_offsets| {
        let (dir, batch_bytes) = write_closed_log(base_offsets);
        let saved = dir.save_records("orders", PartitionIndex(0), Offset(2), Uuid([1; 16])).unwrap();
        dir.size_of(&saved).unwrap() / batch_bytes
    };
    assert_eq!(saved_batches([0, 1, 2]), 1);
    assert_eq!(saved_batches([0, 1, 0]), 2, "either of two batches that overlap may be the damaged one");
}

#[test]
fn a_damaged_base_offset_in_an_interrupted_compaction_deletes_no_segment() {
    let (disk, log) = create_log();
    let disk: &dyn Disk = &disk;
    let mut batch = disk.read(&segment_path(0)).unwrap().unwrap();
    batch[..8].copy_from_slice(&1024_i64.to_be_bytes());
    let swap = disk.open(&segment_path(0).with_extension("log.swap"), OpenMode::Create).unwrap();
    swap.write_at(&[IoSlice::new(&batch)], 0).unwrap();

    let staged = log.dir.list_files().unwrap().swaps;
    assert!(matches!(log.dir.complete_swaps(&staged), Err(LogError::Corrupt { .. })));
    assert_eq!(log.dir.list_files().unwrap().logs, [0, 1, 2, 3].map(Offset));
}
