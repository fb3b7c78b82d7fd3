//! Tests which records compaction retains, and that a crash during compaction loses none of them.

mod merging;
mod truncation;

use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::base::disk::Disk;
use crate::base::ids::{LeaderEpoch, PartitionIndex, TopicId, Uuid};
use crate::base::rng::Rng;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::compaction::offset_map::SLOT_BYTES;
use crate::log::tests::txn_tracker::TxnTracker;
use crate::log::{
    LastShutdown, LogOptions, LogRead, Manifest, ReadOutcome, ReadRequest, RecoveredLog, RecoveryParams, TxnIndexCount,
};
use crate::record::compression::Compression;
use crate::record::{Batch, BatchBuilder, Codec, DecodedBatch, EndTxnMarker, TxnOutcome};

const DIR: &str = "/log/topic-0";
const OPTIONS: LogOptions = LogOptions {
    segment_bytes: 700,
    internal_segment_bytes: u32::MAX,
    segment_ms: i64::MAX,
    segment_jitter_ms: 0,
    index_interval_bytes: 200,
    max_index_bytes: 1 << 20,
    tail_bytes: 0,
    is_tiered: false,
};
const CONFIG: CleanerConfig =
    CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 1_000 };

/// A log on an in-memory disk, with a manual clock and compaction settings.
struct TestLog {
    disk: MemoryDisk,
    log: Log,
    owner: TxnTracker,
    now: WallMillis,
    max_map_bytes: usize,
    producers: BTreeMap<ProducerId, LastBatch>,
    /// The offset up to which the other replicas have compacted their logs.
    others_cleaned_to: Offset,
    all_cleaned_at: WallMillis,
}

/// A record read back from the log, as (offset, key, value).
type Entry = (i64, String, Option<String>);

impl TestLog {
    fn new() -> Self {
        let disk = MemoryDisk::default();
        let manifest = Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0));
        let log = Log::create(Arc::new(disk.clone()), Path::new(DIR), &manifest, OPTIONS, WallMillis(0))
            .expect("create failed");
        let (owner, now, producers) = (TxnTracker::default(), WallMillis(1_000_000), BTreeMap::new());
        Self {
            disk,
            log,
            owner,
            now,
            max_map_bytes: 1 << 20,
            producers,
            others_cleaned_to: Offset(i64::MAX),
            all_cleaned_at: now,
        }
    }

    fn append(&mut self, batch: Batch) -> Offset {
        let mut batches = [batch];
        let epoch = self.log.epochs().last().map_or(LeaderEpoch(0), |last| last.epoch);
        let appended = self.log.append(&mut batches, epoch, self.now).expect("append failed");
        self.owner.on_appended(&mut self.log, &batches).expect("indexing failed");
        appended.base
    }

    fn put(&mut self, key: &str, value: Option<&str>) -> Offset {
        self.append(self.record(BatchBuilder::new(), key, value).build())
    }

    /// Appends the values `0..count`, each under the key that `key_of` gives it.
    fn put_numbers(&mut self, count: u32, key_of: impl Fn(u32) -> String) {
        for number in 0..count {
            self.put(&key_of(number), Some(&number.to_string()));
        }
    }

    /// Appends a record to the open transaction of producer 1.
    fn put_transactional(&mut self, key: &str, value: &str) {
        let builder = BatchBuilder::transactional(ProducerId(1), ProducerEpoch(0), 0);
        self.append(self.record(builder, key, Some(value)).build());
    }

    fn end_transaction(&mut self, outcome: TxnOutcome) {
        let marker = EndTxnMarker { outcome, coordinator_epoch: 0 };
        self.append(marker.batch(ProducerId(1), ProducerEpoch(0), self.now));
    }

    /// Runs enough compaction passes to remove both obsolete records and their transaction markers.
    fn compact_past_delete_retention(&mut self) {
        for _ in 0..3 {
            self.put("filler", Some("value"));
            self.close_segment();
            self.compact().expect("compaction failed");
            self.now = WallMillis(self.now.0 + CONFIG.delete_retention_ms);
        }
    }

    fn record(&self, builder: BatchBuilder, key: &str, value: Option<&str>) -> BatchBuilder {
        builder.record(self.now, Some(key.as_bytes()), value.map(str::as_bytes), &[])
    }

    /// Rolls the active segment and flushes the log.
    fn close_segment(&mut self) {
        self.log.roll(self.now).expect("roll failed");
        self.log.flush_all().expect("flush failed");
    }

    fn input(&self) -> CleanerInput {
        let Self { now, max_map_bytes, all_cleaned_at, .. } = *self;
        CleanerInput {
            now,
            max_map_bytes,
            map_secret: [1, 2],
            config: CONFIG,
            producers: self.producers.clone(),
            all_cleaned_to: self.log.cleaned_to().min(self.others_cleaned_to),
            all_cleaned_at,
        }
    }

    fn compact(&mut self) -> Result<(), LogError> {
        self.compact_below(self.log.log_end())
    }

    fn compact_below(&mut self, bound: Offset) -> Result<(), LogError> {
        let dirty = self.log.dirty_range(&CONFIG, bound, self.now)?;
        let mut compaction = self.log.begin_compaction(&dirty, self.input())?;
        loop {
            match compaction.step()? {
                CompactionStep::More { .. } => {}
                CompactionStep::Swap(cleaned) => {
                    if !swap(&mut self.log, cleaned)? {
                        return Ok(());
                    }
                }
                CompactionStep::Done { cleaned_to } => {
                    self.log.finish_compaction(&compaction, cleaned_to);
                    self.all_cleaned_at = self.now;
                    return Ok(());
                }
            }
        }
    }

    fn batches(&mut self) -> Vec<Batch> {
        let mut batches = Vec::new();
        let mut from = self.log.log_start();
        while from < self.log.log_end() {
            let request = ReadRequest { from, until: self.log.log_end(), max_bytes: 1 << 20, at_least_one: true };
            let outcome = self.log.read(&request).and_then(LogRead::try_read).expect("read failed");
            let ReadOutcome::Ready(slice) = outcome else { panic!("unexpected cold read") };
            assert!(slice.next > from, "the read made no progress at offset {from}");
            from = slice.next;
            let mut bytes = bytes::Bytes::from(slice.parts.concat());
            while !bytes.is_empty() {
                let batch = Batch::split_from(&mut bytes).expect("incomplete batch");
                batch.verify().expect("corrupt batch");
                batches.push(batch);
            }
        }
        assert!(batches.is_sorted_by(|a, b| a.header().next_offset() <= b.header().base_offset), "offsets must ascend");
        batches
    }

    /// Returns all records in the log, except transaction markers.
    fn records(&mut self) -> Vec<Entry> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let batches = self.batches();
        let data = batches.iter().filter(|batch| !batch.header().attributes.is_control());
        data.flat_map(|batch| batch.decode_records(1 << 20).expect("corrupt batch"))
            .map(|record| record.expect("corrupt record"))
            .map(|record| {
                (record.offset.0, text(&record.key.expect("missing key")), record.value.map(|value| text(&value)))
            })
            .collect()
    }

    /// Returns the latest value of each key, as a consumer of the whole log would see it.
    fn latest_values(&mut self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();
        for (_, key, value) in self.records() {
            match value {
                Some(value) => values.insert(key, value),
                None => values.remove(&key),
            };
        }
        values
    }

    /// Returns the first and last offset of every aborted transaction that is reported to consumers.
    fn aborted(&mut self) -> Vec<(i64, i64)> {
        let (start, end) = (self.log.log_start(), self.log.log_end());
        let found = self.log.search_aborted(start, end).and_then(|search| search.run(end)).expect("search failed");
        found.iter().map(|txn| (txn.first.0, txn.last.0)).collect()
    }

    fn reopen(&mut self, shutdown: LastShutdown) {
        let known = RecoveryParams {
            shutdown,
            recovery_point: self.log.recovery_point(),
            log_start: self.log.log_start(),
            txn_indexes: TxnIndexCount::default(),
        };
        let disk = Arc::new(self.disk.clone());
        let opened = Log::open(disk, Path::new(DIR), OPTIONS, known, &mut self.owner, self.now);
        let RecoveredLog { log, truncated, .. } = opened.unwrap_or_else(|error| panic!("{shutdown:?}: {error}"));
        assert_eq!(truncated, None);
        let (end, cleaned_to) = (self.log.log_end(), self.log.cleaned_to());
        self.log = log;
        self.log.set_cleaned_to(cleaned_to);
        assert_eq!(self.log.log_end(), end);
    }
}

/// Replaces log segments with their compacted copy. Returns `false` if the originals have changed since compaction.
fn swap(log: &mut Log, mut cleaned: Box<CleanedSegment>) -> Result<bool, LogError> {
    if !log.stage_swap(&mut cleaned)? {
        return Ok(false);
    }
    cleaned.sync()?;
    let replaced = log.finish_swap(*cleaned)?;
    replaced.map_or(Ok(false), |replaced| replaced.run().map(|()| true))
}

fn entry(offset: i64, key: &str, value: Option<&str>) -> Entry {
    (offset, key.to_owned(), value.map(str::to_owned))
}

#[test]
fn latest_record_of_each_key_keeps_its_offset() {
    let mut test = TestLog::new();
    test.put_numbers(100, |number| format!("k{}", number % 10));
    test.close_segment();
    let before = test.log.size();
    test.compact().expect("compaction failed");
    let expected: Vec<Entry> = (90..100).map(|n| entry(n, &format!("k{}", n % 10), Some(&n.to_string()))).collect();
    assert_eq!(test.records(), expected);
    assert!(test.log.size() < before / 3 + before / 6, "{} of {before} bytes remain", test.log.size());
    assert_eq!((test.log.log_start(), test.log.log_end()), (Offset(0), Offset(100)));
    for shutdown in [LastShutdown::CleanStop, LastShutdown::Crash] {
        test.reopen(shutdown);
        assert_eq!(test.records(), expected, "{shutdown:?}");
    }
    let dirty = test.log.dirty_range(&CONFIG, Offset(100), test.now).expect("dirty_range failed");
    assert_eq!((dirty.dirty_bytes, dirty.should_compact(&CONFIG)), (0, false), "nothing is left to compact");
}

#[test]
fn a_compacted_log_shows_where_its_epochs_began_without_the_epoch_file() {
    let mut test = TestLog::new();
    for epoch in [2, 2, 2, 5, 5, 5, 5, 8, 8, 8] {
        test.log.begin_epoch(LeaderEpoch(epoch)).expect("begin_epoch failed");
        test.put("key", Some("value"));
    }
    test.compact_past_delete_retention();
    assert_eq!(test.records().len(), 2, "only the latest value of each key should remain");

    let epochs = test.log.epochs().to_vec();
    test.disk.remove_file(&Path::new(DIR).join("leader-epoch-checkpoint")).expect("remove failed");
    test.reopen(LastShutdown::Crash);
    assert_eq!(test.log.epochs(), epochs);
}

#[test]
fn active_recent_uncommitted_and_unflushed_segments_are_skipped() {
    let mut test = TestLog::new();
    test.put_numbers(20, |_| "k".into());
    let dirty_end = |test: &mut TestLog, config: &CleanerConfig, bound| {
        test.log.dirty_range(config, Offset(bound), test.now).expect("dirty_range failed").until.0
    };
    assert_eq!(dirty_end(&mut test, &CONFIG, 20), 0, "the segments are not flushed yet");
    test.close_segment();
    for _ in 20..30 {
        test.put("k", Some("x"));
    }
    let bases: Vec<i64> = test.log.segments().map(|(base, ..)| base.0).collect();
    assert_eq!(dirty_end(&mut test, &CONFIG, 30), 20, "records from offset 20 on are not flushed: {bases:?}");
    assert_eq!(dirty_end(&mut test, &CONFIG, bases[2]), bases[2]);
    assert_eq!(dirty_end(&mut test, &CONFIG, bases[2] - 1), bases[1], "only whole segments are compacted");
    let delayed = CleanerConfig { min_lag_ms: 50, ..CONFIG };
    assert_eq!(dirty_end(&mut test, &delayed, 30), 0);
    test.now = WallMillis(test.now.0 + 50);
    assert_eq!(dirty_end(&mut test, &delayed, 30), 20);
}

#[test]
fn dirty_ratio_or_max_lag_triggers_compaction() {
    let mut test = TestLog::new();
    for number in 0..40 {
        test.put(&format!("{number}"), Some("x"));
    }
    test.close_segment();
    test.compact().expect("compaction failed");
    for _ in 0..10 {
        test.put("k", Some("x"));
    }
    test.close_segment();
    let strict = CleanerConfig { min_dirty_ppm: 500_000, max_lag_ms: 1_000, ..CONFIG };
    let dirty = test.log.dirty_range(&strict, test.log.log_end(), test.now).expect("dirty_range failed");
    assert!((150_000..250_000).contains(&dirty.dirty_ppm()), "10 of 50 records are dirty: {dirty:?}");
    assert!(!dirty.should_compact(&strict) && dirty.should_compact(&CONFIG));
    test.now = WallMillis(test.now.0 + 1_001);
    let dirty = test.log.dirty_range(&strict, test.log.log_end(), test.now).expect("dirty_range failed");
    assert!(dirty.should_compact(&strict));
}

#[test]
fn partly_uncommitted_segment_is_not_compacted() {
    let mut test = TestLog::new();
    test.put("k", Some("replaced"));
    test.put("k", Some("the last one below the bound"));
    let bound = test.log.log_end();
    test.log.set_cleaned_to(bound); // as the broker does after a restart
    test.put("k", Some("not committed"));
    test.close_segment();
    test.put("end", Some("active"));
    let before = test.records();
    let dirty = test.log.dirty_range(&CONFIG, bound, test.now).expect("dirty_range failed");
    assert_eq!((dirty.from, dirty.until, dirty.dirty_bytes), (bound, bound, 0));
    test.compact_below(bound).expect("compaction failed");
    assert_eq!((test.records(), test.log.cleaned_to()), (before, bound));
    test.log.truncate_to(bound).expect("truncation failed");
    for shutdown in [LastShutdown::CleanStop, LastShutdown::Crash] {
        test.reopen(shutdown);
    }
}

#[test]
fn tombstone_is_removed_after_its_delete_horizon() {
    let mut test = TestLog::new();
    test.put("a", Some("1"));
    test.put("b", Some("1"));
    test.put("a", None);
    test.put("end", Some("1"));
    test.close_segment();
    test.compact().expect("compaction failed");
    let with_tombstone = [entry(1, "b", Some("1")), entry(2, "a", None), entry(3, "end", Some("1"))];
    assert_eq!(test.records(), with_tombstone);
    let horizons = |test: &mut TestLog| {
        let batches = test.batches();
        batches.iter().filter_map(|batch| batch.header().delete_horizon()).collect::<Vec<_>>()
    };
    assert_eq!(horizons(&mut test), [], "the first pass cannot know when it will end");

    test.now = WallMillis(1_000_999);
    let recompact = |test: &mut TestLog| {
        test.put("end", Some("2"));
        test.close_segment();
        test.compact().expect("compaction failed");
        test.records().into_iter().filter(|(_, key, _)| key != "end").collect::<Vec<_>>()
    };
    assert_eq!(recompact(&mut test), with_tombstone[..2], "the delete horizon has not passed yet");
    assert_eq!(horizons(&mut test), [WallMillis(1_001_000)], "the retention starts at the end of the first pass");
    test.now = WallMillis(1_001_000);
    assert_eq!(recompact(&mut test), with_tombstone[..1]);
}

#[test]
fn a_copied_delete_horizon_starts_again_when_this_log_removes_the_earlier_records() {
    let mut test = TestLog::new();
    let expire = |batch: Batch| DecodedBatch::new(&batch, 1 << 20).unwrap().retain(Some(WallMillis(1)), |_| true);
    test.put("deleted", Some("1"));
    test.put_transactional("replaced", "1");
    let tombstone = test.record(BatchBuilder::new(), "deleted", None).build();
    let tombstone = test.append(expire(tombstone).unwrap());
    let commit = EndTxnMarker { outcome: TxnOutcome::Commit, coordinator_epoch: 0 };
    let marker = commit.batch(ProducerId(1), ProducerEpoch(0), test.now);
    let marker = test.append(expire(marker).unwrap());

    let mut compact_after = |elapsed_ms: i64, key: &str| {
        test.now = WallMillis(test.now.0 + elapsed_ms);
        test.put(key, Some("2"));
        test.close_segment();
        test.compact().expect("compaction failed");
        let batches = test.batches();
        [tombstone, marker].map(|offset| batches.iter().any(|batch| batch.header().base_offset == offset))
    };
    assert_eq!(compact_after(0, "other"), [true, true]);
    assert_eq!(compact_after(999, "other"), [true, true]);
    assert_eq!(compact_after(1, "replaced"), [false, true], "this pass removes the transaction's record");
    assert_eq!(compact_after(1_000, "other"), [false, true], "this pass finds the marker alone");
    assert_eq!(compact_after(999, "other"), [false, true]);
    assert_eq!(compact_after(1, "other"), [false, false]);
}

#[test]
fn last_batch_of_a_producer_is_retained_as_an_empty_batch() {
    let mut test = TestLog::new();
    let batch_of = |test: &TestLog, producer, sequence| {
        let builder = BatchBuilder::idempotent(ProducerId(producer), ProducerEpoch(0), sequence);
        test.record(builder, "a", Some("old")).build()
    };
    let now = std::mem::replace(&mut test.now, WallMillis(2_000_000));
    for (producer, sequence) in [(7, 0), (7, 1), (8, 0)] {
        test.append(batch_of(&test, producer, sequence));
    }
    test.now = now;
    test.put("a", Some("new"));
    test.close_segment();
    // Producer 8 is not listed because its state has expired.
    test.producers.insert(ProducerId(7), LastBatch { epoch: ProducerEpoch(0), last_offset: Some(Offset(1)) });
    test.compact().expect("compaction failed");
    assert_eq!(test.records(), [entry(3, "a", Some("new"))]);
    let emptied: Vec<_> = test.batches().iter().map(|batch| *batch.header()).filter(|it| it.has_producer()).collect();
    let [empty] = &emptied[..] else { panic!("{emptied:?}") };
    assert_eq!((empty.base_offset, empty.count, empty.base_sequence), (Offset(1), 0, 1));
    let newest = test.log.segments().next().and_then(|(.., newest)| newest);
    assert_eq!(newest, Some(now), "empty batches have no timestamp");

    test.producers.insert(ProducerId(7), LastBatch { epoch: ProducerEpoch(0), last_offset: Some(Offset(4)) });
    test.append(batch_of(&test, 7, 2));
    test.put("a", Some("newest"));
    test.close_segment();
    test.compact().expect("compaction failed");
    let emptied = test.batches().iter().filter(|batch| batch.header().has_producer()).count();
    assert_eq!((emptied, test.records()), (1, vec![entry(5, "a", Some("newest"))]));
}

#[test]
fn aborted_records_are_removed_and_supersede_nothing() {
    let mut test = TestLog::new();
    let txn_batch = |test: &TestLog, producer, key, value| {
        let builder = BatchBuilder::transactional(ProducerId(producer), ProducerEpoch(0), 0);
        test.record(builder, key, Some(value)).build()
    };
    let marker_of = |producer, outcome| {
        let marker = EndTxnMarker { outcome, coordinator_epoch: 0 };
        marker.batch(ProducerId(producer), ProducerEpoch(0), WallMillis(1_000_000))
    };
    test.put("a", Some("kept"));
    test.put("b", Some("replaced"));
    test.append(txn_batch(&test, 1, "a", "aborted"));
    test.append(txn_batch(&test, 2, "b", "committed"));
    test.append(marker_of(1, TxnOutcome::Abort));
    test.append(marker_of(2, TxnOutcome::Commit));
    test.append(txn_batch(&test, 1, "a", "aborted, too"));
    test.append(marker_of(1, TxnOutcome::Abort));
    let expected = [entry(0, "a", Some("kept")), entry(3, "b", Some("committed"))];
    let (mut markers, mut reported) = (Vec::new(), Vec::new());
    for round in 0..4 {
        test.put("end", Some(&round.to_string()));
        test.close_segment();
        test.compact().expect("compaction failed");
        let records: Vec<_> = test.records().into_iter().filter(|(_, key, _)| key != "end").collect();
        assert_eq!(records, expected, "round {round}");
        let is_marker = |batch: &&Batch| batch.header().attributes.is_control();
        let batches = test.batches();
        let horizons = batches.iter().filter(is_marker).map(|batch| batch.header().delete_horizon().map(|at| at.0));
        markers.push(horizons.collect::<Vec<_>>());
        test.reopen(LastShutdown::Crash);
        reported.push(test.aborted());
        test.now = WallMillis(test.now.0 + 500);
    }
    // An abort marker survives the pass that removes its records, gets a delete horizon in the next pass (at
    // 1,000,500), and is removed after that horizon. The commit marker stays because its record remains.
    let horizon = Some(1_001_500);
    assert_eq!(markers, [vec![None; 3], vec![horizon, None, horizon], vec![horizon, None, horizon], vec![None]]);
    // Once its marker is removed, an aborted transaction must not be listed, or consumers would skip later records.
    let both = vec![(2, 4), (6, 7)];
    assert_eq!(reported, [both.clone(), both.clone(), both, vec![]]);
}

#[test]
fn the_tail_cache_does_not_serve_records_that_compaction_removed() {
    let mut test = TestLog::new();
    test.log.set_options(LogOptions { tail_bytes: 1 << 20, ..OPTIONS });
    test.put_transactional("key", "aborted");
    test.end_transaction(TxnOutcome::Abort);
    test.compact_past_delete_retention();
    assert_eq!(test.aborted(), []);
    assert_eq!(test.latest_values().get("key"), None);
}

#[test]
fn a_truncation_does_not_reopen_a_transaction_whose_marker_was_compacted() {
    let mut test = TestLog::new();
    test.put_transactional("filler", "committed");
    test.log.write_snapshot(&test.owner.entries()).expect("snapshot failed");
    test.end_transaction(TxnOutcome::Commit);
    test.compact_past_delete_retention();
    let unreplicated = test.put("key", Some("unreplicated"));
    test.log.write_snapshot(&test.owner.entries()).expect("snapshot failed");

    test.log.truncate_to(unreplicated).expect("truncation failed");
    test.log.visit_producers(&mut test.owner).expect("replay failed");
    assert_eq!(test.owner.first_open(), None);
}

#[test]
fn a_marker_stays_until_every_replica_has_compacted_it() {
    let mut test = TestLog::new();
    test.put_transactional("key", "aborted");
    test.end_transaction(TxnOutcome::Abort);
    for (others_cleaned_to, expected) in [(1, 1), (2, 0)] {
        test.others_cleaned_to = Offset(others_cleaned_to);
        test.compact_past_delete_retention();
        assert_eq!(test.batches().iter().filter_map(EndTxnMarker::from_batch).count(), expected);
        assert_eq!(test.latest_values().get("key"), None, "the aborted record is removed either way");
    }
}

#[test]
fn a_tombstone_stays_until_every_replica_has_compacted_it() {
    let mut test = TestLog::new();
    test.put("key", Some("deleted"));
    test.put("key", None);
    for (others_cleaned_to, expected) in [(1, vec![None]), (2, vec![])] {
        test.others_cleaned_to = Offset(others_cleaned_to);
        test.compact_past_delete_retention();
        let values = test.records().into_iter().filter(|(_, key, _)| key == "key").map(|(.., value)| value);
        assert_eq!(values.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn small_offset_map_needs_several_passes() {
    let mut test = TestLog::new();
    test.put_numbers(200, |number| format!("k{}", number % 50));
    test.close_segment();
    let expected = test.latest_values();
    test.max_map_bytes = 22 * SLOT_BYTES;
    let mut passes = 0;
    while test.log.cleaned_to() < Offset(200) {
        let before = test.log.cleaned_to();
        test.compact().expect("compaction failed");
        assert!(test.log.cleaned_to() > before, "the pass made no progress from offset {before}");
        assert_eq!(test.latest_values(), expected);
        passes += 1;
    }
    assert!(passes >= 10, "{passes} passes");
    assert_eq!(test.records().len(), 50);
}

#[test]
fn batch_larger_than_the_offset_map_needs_several_passes() {
    let mut test = TestLog::new();
    for round in 0..3 {
        let mut builder = BatchBuilder::new();
        for number in 0..50 {
            let value = (round + number) % 3 > 0; // each round deletes some keys and restores others
            builder = test.record(builder, &format!("k{number}"), value.then_some(&round.to_string()));
        }
        test.append(builder.build());
    }
    test.close_segment();
    let expected = test.latest_values();
    test.max_map_bytes = 22 * SLOT_BYTES;
    while test.log.cleaned_to() < Offset(150) {
        let before = test.log.cleaned_to();
        test.compact().expect("compaction failed");
        assert!(test.log.cleaned_to() > before, "the pass made no progress from offset {before}");
        assert_eq!(test.latest_values(), expected);
        test.now = WallMillis(test.now.0 + CONFIG.delete_retention_ms);
    }
    assert_eq!(test.records().len(), 50);
}

/// Tests compaction of a range that contains all records of a transaction, but not its commit or abort marker.
#[test]
fn transaction_outcome_applies_when_its_marker_is_past_the_dirty_range() {
    for outcome in [TxnOutcome::Commit, TxnOutcome::Abort] {
        let mut test = TestLog::new();
        test.put("a", Some("old"));
        test.put("b", Some("old"));
        let builder = BatchBuilder::transactional(ProducerId(1), ProducerEpoch(0), 0);
        let batch = test.record(test.record(builder, "a", None), "b", Some("new")).build();
        test.append(batch);
        test.close_segment();
        test.end_transaction(outcome);
        for round in 0..5 {
            test.compact().expect("compaction failed");
            test.now = WallMillis(test.now.0 + CONFIG.delete_retention_ms);
            test.put("end", Some(&round.to_string()));
            test.close_segment();
        }
        let kept = test.records().into_iter().filter(|(_, key, _)| key != "end").collect::<Vec<_>>();
        match outcome {
            TxnOutcome::Commit => assert_eq!(kept, [entry(3, "b", Some("new"))]),
            TxnOutcome::Abort => assert_eq!(kept, [entry(0, "a", Some("old")), entry(1, "b", Some("old"))]),
        }
    }
}

#[test]
fn batches_keep_their_compression_codec() {
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let mut test = TestLog::new();
        for _ in 0..3 {
            let mut builder = BatchBuilder::new();
            for number in 0..20 {
                builder = test.record(builder, &format!("k{number}"), Some(&"text ".repeat(20)));
            }
            test.append(builder.build().recompress(Compression::new(codec), 1 << 20).expect("compression failed"));
        }
        test.put("k3", None);
        test.close_segment();
        test.compact().expect("compaction failed");
        assert_eq!(test.records().len(), 20, "{codec:?}");
        let batches = test.batches();
        let full: Vec<_> = batches.iter().map(Batch::header).filter(|header| header.count > 1).collect();
        assert_eq!(full.len(), 1);
        assert_eq!((full[0].attributes.codec(), full[0].count), (Ok(codec), 19));
    }
}

#[test]
fn corrupt_batch_fails_compaction() {
    let mut test = TestLog::new();
    test.put_numbers(20, |_| "k".into());
    test.close_segment();
    let path = Path::new(DIR).join("00000000000000000000.log");
    test.disk.corrupt_byte(&path, 65);
    assert!(matches!(test.compact(), Err(LogError::Corrupt { .. })));
    assert!(test.log.check_usable().is_ok(), "the log must remain usable");
}

#[test]
fn staged_swap_is_dropped_if_cancelled_or_the_log_changes() {
    let filled = || {
        let mut test = TestLog::new();
        test.put_numbers(30, |_| "k".into());
        test.close_segment();
        test
    };
    let staged = |test: &mut TestLog| {
        let dirty = test.log.dirty_range(&CONFIG, Offset(30), test.now).expect("dirty_range failed");
        let mut compaction = test.log.begin_compaction(&dirty, test.input()).expect("compaction failed");
        let mut cleaned = loop {
            if let CompactionStep::Swap(cleaned) = compaction.step().expect("step failed") {
                break cleaned;
            }
        };
        assert!(test.log.stage_swap(&mut cleaned).expect("staging failed"));
        cleaned
    };
    // Retention deletes source segments while the swap is staged.
    let mut test = filled();
    let cleaned = staged(&mut test);
    test.log.advance_log_start(Offset(10)).expect("offset out of range");
    test.log.delete_segments(Offset(10)).expect("delete failed").run().expect("delete failed");
    let kept = test.records();
    assert!(test.log.finish_swap(*cleaned).expect("swap failed").is_none());
    assert_eq!(test.records(), kept);
    test.reopen(LastShutdown::Crash);
    assert_eq!(test.records(), kept);

    // The staged swap fails to sync and is cancelled.
    let mut test = filled();
    let all = test.records();
    drop(staged(&mut test));
    test.log.cancel_swap().expect("cancel failed");
    test.reopen(LastShutdown::Crash);
    assert_eq!(test.records(), all);

    // An unclean election truncates the log, and the process crashes before the staged swap is finished.
    let mut test = filled();
    let cleaned = staged(&mut test);
    test.log.truncate_to(Offset(2)).expect("truncation failed");
    drop(cleaned);
    test.reopen(LastShutdown::Crash);
    assert_eq!(test.records(), [entry(0, "k", Some("0")), entry(1, "k", Some("1"))]);
}

/// Simulates a crash at each disk call of a compaction pass, with and without torn writes and power loss.
#[test]
fn crash_at_any_point_loses_no_retained_record() {
    let prepared = || {
        let mut test = TestLog::new();
        test.put_numbers(40, |number| format!("k{}", number % 4));
        test.put("k1", None);
        test.close_segment();
        test.put("k2", Some("young"));
        test
    };
    let mut baseline = prepared();
    let (all, values, before) = (baseline.records(), baseline.latest_values(), baseline.disk.calls());
    baseline.compact().expect("compaction failed");
    let (calls, expected) = (baseline.disk.calls() - before, baseline.records());
    assert!(calls > 20 && expected.len() == 5, "{calls} calls, {expected:?}");
    for call in 0..calls {
        for (torn, power_loss) in [(false, false), (true, false), (false, true), (true, true)] {
            for seed in 0..if power_loss { 10 } else { 1 } {
                let mut test = prepared();
                test.disk.crash_at(Some(call), torn);
                test.compact().expect_err("compaction must fail at the crash");
                test.disk.crash_at(None, false);
                if power_loss {
                    test.disk.lose_power(&mut Rng::new(seed * 1_000 + call as u64));
                    // The last record was never flushed, so losing it is allowed.
                    let shutdown = LastShutdown::Crash;
                    let known = RecoveryParams {
                        shutdown,
                        recovery_point: Offset(41),
                        log_start: Offset(0),
                        txn_indexes: TxnIndexCount::default(),
                    };
                    let disk = Arc::new(test.disk.clone());
                    let opened = Log::open(disk, Path::new(DIR), OPTIONS, known, &mut TxnTracker::default(), test.now);
                    test.log = opened.unwrap_or_else(|error| panic!("call {call}, seed {seed}: {error}")).log;
                    assert!(test.log.log_end() >= Offset(41));
                    if test.log.log_end() == Offset(41) {
                        test.put("k2", Some("young"));
                    }
                } else {
                    test.reopen(LastShutdown::Crash);
                }
                let context = format!("call {call} of {calls}, torn {torn}, power loss {power_loss}, seed {seed}");
                assert_eq!(test.latest_values(), values, "{context}");
                assert!(test.records().iter().all(|record| all.contains(record)), "{context}");
                if test.log.recovery_point() < Offset(41) {
                    test.log.flush_all().expect("flush failed");
                }
                test.log.set_cleaned_to(Offset(0));
                test.compact().unwrap_or_else(|error| panic!("{context}: {error}"));
                assert_eq!(test.records(), expected, "{context}");
            }
        }
    }
}

#[test]
fn a_step_ends_after_a_batch_that_expands_to_its_limit() {
    const BATCHES: usize = 4;
    let mut test = TestLog::new();
    test.log.options.segment_bytes = 1 << 20;
    let value = "0".repeat(pass::STEP_BYTES as usize);
    let plain = test.record(BatchBuilder::new(), "key", Some(&value)).build();
    let compressed = plain.recompress(Compression::new(Codec::Zstd), 2 * value.len()).expect("compression failed");
    for _ in 0..BATCHES {
        test.append(compressed.clone());
    }
    test.put("key", Some("latest"));
    test.close_segment();

    let dirty = test.log.dirty_range(&CONFIG, test.log.log_end(), test.now).expect("no dirty range");
    let mut compaction = test.log.begin_compaction(&dirty, test.input()).expect("begin failed");
    let mut steps_with_one_batch = 0;
    loop {
        match compaction.step().expect("step failed") {
            CompactionStep::More { bytes } => steps_with_one_batch += usize::from(bytes == compressed.size() as u64),
            CompactionStep::Swap(cleaned) => assert!(swap(&mut test.log, cleaned).expect("swap failed")),
            CompactionStep::Done { .. } => break,
        }
    }
    assert_eq!(steps_with_one_batch, 2 * BATCHES, "both the key scan and the rewrite should stop after each batch");
    assert_eq!(test.records(), [(BATCHES as i64, "key".to_owned(), Some("latest".to_owned()))]);
}
