//! Tests that a log keeps its durability guarantees when it crashes at any disk call.
//!
//! A workload is a seeded sequence of random operations: plain and transactional appends, flushes, truncations,
//! deletions, compactions and restarts. It runs once to count its disk calls, and then again for each crash point:
//!
//! - *clean*: the process crashes between two calls;
//! - *torn*: the process crashes halfway through a write;
//! - *power*: the machine loses power, and any unsynced data may be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use super::txn_tracker::TxnTracker;
use crate::base::clock::WallMillis;
use crate::base::disk::Disk;
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid};
use crate::base::rng::Rng;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::{
    CleanerConfig, CleanerInput, CompactionStep, DeletedFiles, FoundManifest, LastShutdown, Log, LogError, LogOptions,
    Manifest, ReadRequest, RecoveredLog, RecoveryParams, TxnIndexCount,
};
use crate::log::{Fingerprint, LogRead, ReadOutcome};
use crate::record::{Batch, BatchBuilder, EndTxnMarker, TxnOutcome};

const TOPIC: TopicId = TopicId(Uuid([1; 16]));
const DIR: &str = "/log/topic-0";
const STEPS: usize = 30;
const SEEDS: u64 = 24;
/// The maximum number of disk calls at which to simulate a crash, for each random sequence of log operations.
const MAX_CRASH_POINTS: usize = 200;

const OPTIONS: LogOptions = LogOptions {
    segment_bytes: 900,
    internal_segment_bytes: u32::MAX,
    segment_ms: i64::MAX,
    segment_jitter_ms: 0,
    index_interval_bytes: 150,
    max_index_bytes: 1 << 20,
    tail_bytes: 300,
    is_tiered: false,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CrashKind {
    Clean,
    Torn,
    Power,
}

/// The key and value of a record.
type KeyValue = (u8, Option<u32>);

pub(crate) struct Workload {
    pub disk: MemoryDisk,
    rng: Rng,
    pub log: Log,
    owner: TxnTracker,
    /// The latest record appended at each offset, including appends that are not yet acknowledged.
    history: BTreeMap<i64, KeyValue>,
    /// The end offset of each batch, by base offset.
    ends: BTreeMap<i64, Offset>,
    /// Maps the base offset of each transactional batch to its producer and, for a marker, the transaction outcome.
    transactions: BTreeMap<i64, (ProducerId, Option<TxnOutcome>)>,
    /// The expected log end. While an operation is in progress, the log may end anywhere in `end..=end_max`.
    end: Offset,
    max_end: Offset,
    /// The checkpointed offsets to use when the log is reopened.
    checkpoint: RecoveryParams,
    fingerprint: Fingerprint,
    cleaned_to: Offset,
    epoch: i32,
    value: u32,
}

impl Workload {
    pub fn new(seed: u64) -> Self {
        let disk = MemoryDisk::default();
        let manifest = Manifest::unknown(TOPIC, PartitionIndex(0));
        let log = Log::create(Arc::new(disk.clone()), Path::new(DIR), &manifest, OPTIONS, WallMillis(0))
            .expect("create failed");
        let checkpoint = RecoveryParams {
            shutdown: LastShutdown::Crash,
            recovery_point: Offset(0),
            log_start: Offset(0),
            txn_indexes: TxnIndexCount::default(),
        };
        let (rng, owner, history) = (Rng::new(seed), TxnTracker::default(), BTreeMap::new());
        let (ends, transactions) = (BTreeMap::new(), BTreeMap::new());
        let (end, max_end, cleaned_to) = (Offset(0), Offset(0), Offset(0));
        let (epoch, value) = (0, 0);
        let fingerprint = Fingerprint::default();
        Self {
            disk,
            rng,
            log,
            owner,
            history,
            ends,
            transactions,
            end,
            max_end,
            checkpoint,
            fingerprint,
            cleaned_to,
            epoch,
            value,
        }
    }

    /// Performs one random operation on the log. Fails only if the disk fails.
    pub fn step(&mut self) -> Result<(), LogError> {
        match self.rng.below(100) {
            0..50 => self.append(),
            50..64 => self.flush(),
            64..72 => self.compact(),
            72..78 => self.truncate(),
            78..84 => self.delete(),
            84..86 => self.log.write_snapshot(&self.owner.entries()),
            86..88 => self.reset(),
            88..92 => self.log.release(),
            92..95 => self.log.roll(WallMillis(0)),
            95..98 => self.restart(),
            _ => {
                self.epoch += 1;
                self.log.begin_epoch(LeaderEpoch(self.epoch))
            }
        }
    }

    fn append(&mut self) -> Result<(), LogError> {
        // A follower of a compacted log receives batches with offset gaps.
        let as_follower = self.rng.one_in(3);
        let mut batches = Vec::new();
        for _ in 0..=self.rng.below(3) {
            if as_follower && self.rng.one_in(3) {
                self.max_end = self.max_end.plus(1 + self.rng.below(4) as i64);
            }
            let base = self.max_end;
            let mut batch = self.next_batch();
            batch.assign(base, LeaderEpoch(self.epoch));
            self.ends.insert(base.0, self.max_end);
            batches.push(batch);
        }
        match as_follower {
            true => self.log.append_as_follower(&batches, WallMillis(0))?,
            false => self.log.append(&mut batches, LeaderEpoch(self.epoch), WallMillis(0))?,
        };
        self.end = self.max_end;
        self.owner.on_appended(&mut self.log, &batches)
    }

    /// Builds the next batch: plain records, transactional records, or a transaction marker.
    fn next_batch(&mut self) -> Batch {
        let (base, producer) = (self.max_end.0, ProducerId(self.rng.below(2) as i64));
        if self.rng.one_in(6) {
            let outcome = [TxnOutcome::Commit, TxnOutcome::Abort][self.rng.below(2)];
            self.transactions.insert(base, (producer, Some(outcome)));
            self.max_end = self.max_end.plus(1);
            let marker = EndTxnMarker { outcome, coordinator_epoch: 0 };
            return marker.batch(producer, ProducerEpoch(0), WallMillis(1_000));
        }
        let mut builder = BatchBuilder::new();
        if self.rng.one_in(3) {
            self.transactions.insert(base, (producer, None));
            builder = BatchBuilder::transactional(producer, ProducerEpoch(0), 0);
        }
        for _ in 0..=self.rng.below(2) {
            self.value += 1;
            let entry = (self.rng.below(12) as u8, (!self.rng.one_in(8)).then_some(self.value));
            let value = entry.1.map(u32::to_be_bytes);
            builder.push(WallMillis(1_000), Some(&[entry.0]), value.as_ref().map(|value| &value[..]), &[]);
            self.history.insert(self.max_end.0, entry);
            self.max_end = self.max_end.plus(1);
        }
        builder.build()
    }

    fn flush(&mut self) -> Result<(), LogError> {
        let flush = self.log.begin_flush()?;
        flush.run()?;
        self.log.finish_flush(&flush);
        self.save_recovery_point();
        Ok(())
    }

    fn save_recovery_point(&mut self) {
        self.checkpoint.recovery_point = self.log.recovery_point();
        self.fingerprint = self.take_fingerprint();
    }

    fn take_fingerprint(&self) -> Fingerprint {
        self.log.fingerprint(self.checkpoint.log_start..self.checkpoint.recovery_point)
    }

    fn compact(&mut self) -> Result<(), LogError> {
        let config = CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 };
        self.save_recovery_point();
        let stable_end = self.owner.first_open().unwrap_or(self.end);
        let (now, producers) = (WallMillis(2_000), BTreeMap::new());
        let dirty = self.log.dirty_range(&config, stable_end, now)?;
        let input = CleanerInput {
            now,
            max_map_bytes: 1 << 12,
            map_secret: [1, 2],
            config,
            producers,
            all_cleaned_to: Offset(i64::MAX),
            all_cleaned_at: WallMillis(0),
        };
        // Only committed records are compacted, so the workload must never truncate below this offset.
        self.cleaned_to = self.cleaned_to.max(dirty.until);
        let mut pass = self.log.begin_compaction(&dirty, input)?;
        loop {
            match pass.step()? {
                CompactionStep::More { .. } => {}
                CompactionStep::Swap(mut cleaned) => {
                    if self.log.stage_swap(&mut cleaned)? {
                        cleaned.sync()?;
                        self.log.finish_swap(*cleaned)?.map_or(Ok(()), DeletedFiles::run)?;
                    }
                }
                CompactionStep::Done { cleaned_to } => {
                    self.log.set_cleaned_to(cleaned_to);
                    return Ok(());
                }
            }
        }
    }

    fn truncate(&mut self) -> Result<(), LogError> {
        let low = self.cleaned_to.max(self.log.log_start());
        let offset = low.plus(self.rng.below((self.end.0 - low.0) as usize + 1) as i64);
        // Truncating inside a batch removes the whole batch.
        let split_batch = self.ends.range(..offset.0).next_back().filter(|(_, end)| **end > offset);
        let end = split_batch.map_or(offset, |(base, _)| Offset(*base));
        if end < low {
            return Ok(());
        }
        let safe = self.log.prepare_truncation(offset)?;
        if safe < self.checkpoint.recovery_point {
            self.checkpoint.recovery_point = safe;
            self.fingerprint = Fingerprint::UNKNOWN;
        }
        self.checkpoint.log_start = self.log.log_start();
        self.end = safe; // a crash during the truncation may leave the log ending here
        self.log.truncate_to(offset)?;
        self.log.flush_all()?;
        self.forget_from(end);
        self.log.visit_producers(&mut self.owner)
    }

    /// Empties the log and restarts it at a later offset, as a follower does when it is behind the leader's log start.
    fn reset(&mut self) -> Result<(), LogError> {
        let at = self.end.plus(self.rng.below(5) as i64);
        (self.checkpoint.recovery_point, self.checkpoint.log_start) = (Offset(0), at);
        (self.end, self.max_end) = (at, at); // the log must end at `at` even if the reset crashes
        self.cleaned_to = at;
        self.transactions.clear();
        self.owner = TxnTracker::default();
        self.log.truncate_fully_and_start_at(at, WallMillis(0))?;
        self.log.flush_all()
    }

    fn forget_from(&mut self, end: Offset) {
        (self.end, self.max_end) = (end, end);
        self.history.split_off(&end.0);
        self.ends.split_off(&end.0);
        self.transactions.split_off(&end.0);
        // If the batch that contains the log start offset is lost, the log restarts in the middle of that batch.
        self.ends.values_mut().for_each(|batch_end| *batch_end = end.min(*batch_end));
    }

    fn delete(&mut self) -> Result<(), LogError> {
        let start = self.log.log_start();
        let to = start.plus(self.rng.below((self.end.0 - start.0) as usize + 1) as i64);
        self.log.advance_log_start(to)?;
        if self.rng.one_in(2) {
            return Ok(()); // the log is used again before the checkpoint is written
        }
        self.checkpoint.log_start = to;
        self.log.delete_segments(to)?.run()
    }

    fn restart(&mut self) -> Result<(), LogError> {
        self.log.close()?.run()?;
        self.checkpoint.recovery_point = self.end;
        self.checkpoint.log_start = self.log.log_start();
        self.fingerprint = self.take_fingerprint();
        self.open(LastShutdown::CleanStop).map(drop)
    }

    /// Reopens the log and returns whether recovery truncated it.
    pub fn open(&mut self, shutdown: LastShutdown) -> Result<bool, LogError> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        if Manifest::read(&*disk, Path::new(DIR))? == FoundManifest::Unreadable {
            // The crash happened before the manifest was durable, so a broker would recreate the partition.
            let manifest = Manifest::unknown(TOPIC, PartitionIndex(0));
            self.log = Log::create(disk, Path::new(DIR), &manifest, OPTIONS, WallMillis(0))?;
            (self.checkpoint.log_start, self.cleaned_to, self.owner) = (Offset(0), Offset(0), TxnTracker::default());
            return Ok(false);
        }
        let checkpoint = RecoveryParams { shutdown, ..self.checkpoint };
        let owner = &mut self.owner;
        let RecoveredLog { log, truncated, .. } =
            Log::open(disk, Path::new(DIR), OPTIONS, checkpoint, owner, WallMillis(0))?;
        self.log = log;
        let flushed = self.checkpoint.log_start..self.checkpoint.recovery_point;
        assert!(self.log.matches(self.fingerprint, flushed)?, "the log should match {:?}", self.fingerprint);
        self.epoch = self.epoch.max(self.log.epochs().last().map_or(0, |last| last.epoch.0));
        Ok(truncated.is_some())
    }

    /// Returns the records that a `read_committed` consumer would see. Like that consumer, skips a producer's
    /// transactional batches from the start of an aborted transaction until its abort marker.
    fn records(&mut self) -> BTreeMap<i64, KeyValue> {
        let mut records = BTreeMap::new();
        let mut from = self.log.log_start();
        while from < self.log.log_end() {
            let request = ReadRequest { from, until: self.log.log_end(), max_bytes: 1 << 20, at_least_one: true };
            let read = self.log.read(&request).and_then(LogRead::try_read).expect("read failed");
            let ReadOutcome::Ready(slice) = read else { panic!("unexpected cold read") };
            assert!(slice.next > from, "the read made no progress at offset {from}");
            let aborted = self.log.search_aborted(from, slice.next).and_then(|search| search.run(slice.next));
            let (mut aborted, mut skipped) = (aborted.expect("search failed"), BTreeSet::new());
            aborted.sort_by_key(|txn| std::cmp::Reverse(txn.first));
            let mut bytes = bytes::Bytes::from(slice.parts.concat());
            while !bytes.is_empty() {
                let batch = Batch::split_from(&mut bytes).expect("incomplete batch");
                batch.verify().expect("corrupt batch");
                let (last, producer) = (batch.header().last_offset(), batch.header().producer_id);
                assert_eq!(self.log.epoch_at(last), Some(batch.header().leader_epoch), "the epoch of offset {last}");
                while let Some(txn) = aborted.pop_if(|txn| txn.first <= last) {
                    skipped.insert(txn.producer);
                }
                if batch.header().attributes.is_control() {
                    if EndTxnMarker::from_batch(&batch).is_some_and(|marker| marker.outcome == TxnOutcome::Abort) {
                        skipped.remove(&producer);
                    }
                    continue;
                }
                if batch.header().attributes.is_transactional() && skipped.contains(&producer) {
                    continue;
                }
                for record in batch.records().expect("compressed batch") {
                    let record = record.expect("corrupt record");
                    let value =
                        record.value.map(|value| u32::from_be_bytes(value[..].try_into().expect("invalid value")));
                    records.insert(record.offset.0, (record.key.expect("missing key")[0], value));
                }
            }
            from = slice.next;
        }
        records.retain(|offset, _| *offset >= self.log.log_start().0);
        records
    }

    /// Returns the offsets of the records in transactions that were aborted before `end`.
    fn aborted_before(&self, end: Offset) -> BTreeSet<i64> {
        let (mut open, mut aborted) = (BTreeMap::<ProducerId, Vec<i64>>::new(), BTreeSet::new());
        for (base, (producer, outcome)) in self.transactions.range(..end.0) {
            match outcome {
                None => open.entry(*producer).or_default().extend(*base..self.ends[base].0),
                Some(TxnOutcome::Commit) => drop(open.remove(producer)),
                Some(TxnOutcome::Abort) => aborted.extend(open.remove(producer).unwrap_or_default()),
            }
        }
        aborted
    }

    /// Checks the log's contents against the records that the test appended. The log must not end before `min_end`.
    fn check(&mut self, min_end: Offset) -> Result<(), String> {
        let (start, end) = (self.log.log_start(), self.log.log_end());
        if end < min_end || end > self.max_end {
            return Err(format!("the log ends at {end}, not between {min_end} and {}", self.max_end));
        }
        if start < self.checkpoint.log_start.min(end) {
            return Err(format!("the log starts at {start}, before {}", self.checkpoint.log_start));
        }
        let records = self.records();
        if let Some((offset, entry)) = records.iter().find(|(offset, entry)| self.history.get(offset) != Some(entry)) {
            return Err(format!("the record at offset {offset} is {entry:?}, expected {:?}", self.history.get(offset)));
        }
        let aborted = self.aborted_before(end);
        let kept = self.history.range(start.0..end.0.max(start.0)).filter(|(offset, _)| !aborted.contains(offset));
        let expected = latest_values(kept);
        let found = latest_values(records.range(..));
        if found != expected {
            return Err(format!("offsets {start}..{end} contain {found:?}, expected {expected:?}"));
        }
        Ok(())
    }
}

/// Returns the latest value of each key, as a consumer of these records would see it.
fn latest_values<'a>(records: impl Iterator<Item = (&'a i64, &'a KeyValue)>) -> BTreeMap<u8, u32> {
    let mut values = BTreeMap::new();
    for (_, (key, value)) in records {
        match value {
            Some(value) => values.insert(*key, *value),
            None => values.remove(key),
        };
    }
    values
}

/// Runs the random log operations for `seed` without a crash, and returns the number of disk calls made.
fn count_disk_calls(seed: u64) -> usize {
    let mut run = Workload::new(seed);
    let before = run.disk.calls();
    for _ in 0..STEPS {
        run.step().expect("step failed");
        let end = run.end;
        run.check(end).unwrap_or_else(|error| panic!("seed {seed}, without a crash: {error}"));
    }
    run.disk.calls() - before
}

/// Runs random log operations, crashes at disk call `call` and checks recovery. Returns whether it truncated the log.
fn run_with_crash(seed: u64, call: usize, crash: CrashKind) -> Result<bool, String> {
    let mut run = Workload::new(seed);
    run.disk.crash_at(Some(call), crash == CrashKind::Torn);
    let has_crashed = (0..STEPS).any(|_| run.step().is_err());
    run.disk.crash_at(None, false);
    let min_end = match crash {
        CrashKind::Clean | CrashKind::Torn => run.end,
        CrashKind::Power => {
            run.disk.lose_power(&mut Rng::new(seed ^ (call as u64) << 20));
            // A log that was just reset has no durable records, so any end offset is valid.
            let durable = Some(run.checkpoint.recovery_point).filter(|point| *point > run.checkpoint.log_start);
            durable.unwrap_or_default().min(run.end)
        }
    };
    let truncated = run.open(LastShutdown::Crash).map_err(|error| format!("failed to reopen the log: {error}"))?;
    run.check(min_end)?;
    // The recovered log must support further operations.
    run.forget_from(run.log.log_end());
    run.save_recovery_point();
    for _ in 0..5 {
        run.step().map_err(|error| format!("after the crash: {error}"))?;
        run.check(run.end).map_err(|error| format!("after the crash: {error}"))?;
    }
    Ok(has_crashed && truncated)
}

#[test]
fn durability_guarantees_hold_after_a_crash_at_any_disk_call() {
    let (mut points, mut truncations) = (0, 0);
    for seed in 1..=SEEDS {
        let calls = count_disk_calls(seed);
        let stride = calls.div_ceil(MAX_CRASH_POINTS).max(1);
        for call in (0..calls).step_by(stride) {
            for crash in [CrashKind::Clean, CrashKind::Torn, CrashKind::Power] {
                let outcome = run_with_crash(seed, call, crash);
                let truncated = outcome.unwrap_or_else(|error| panic!("seed {seed}, call {call}, {crash:?}: {error}"));
                truncations += usize::from(truncated);
            }
            points += 1;
        }
    }
    assert!(points >= 2_000 && truncations > 50, "only {points} crash points and {truncations} truncations");
}
