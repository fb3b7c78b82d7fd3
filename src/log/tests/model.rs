//! Runs random appends, reads, truncations and crashes against the log, and compares it with a simple model: a list of
//! batches. The batches include committed and aborted transactions.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::txn_tracker::TxnTracker;
use crate::base::clock::WallMillis;
use crate::base::disk::Disk;
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid};
use crate::base::rng::Rng;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::{
    LastShutdown, Log, LogEpochEnd, LogError, LogOptions, LogRead, LogSlice, Manifest, ProducerEntry, ProducerVisitor,
    ReadLocation, ReadOutcome, ReadRequest, RecoveredLog, RecoveryParams, TimestampSearch, TruncatedTail,
    TxnIndexCount,
};
use crate::record::{AbortedTransaction, Batch, BatchBuilder, BatchHeader, EndTxnMarker, TxnOutcome};

const DIR: &str = "/log/topic-0";

/// Limits small enough that a few hundred batches roll segments, add index entries and overflow the tail cache.
const OPTIONS: LogOptions = LogOptions {
    segment_bytes: 3000,
    internal_segment_bytes: u32::MAX,
    segment_ms: 1_000_000,
    segment_jitter_ms: 0,
    index_interval_bytes: 200,
    max_index_bytes: 1 << 20,
    tail_bytes: 700,
    is_tiered: false,
};

/// Records the producer snapshot offset and the batches that log recovery replays.
#[derive(Default)]
struct RecordingVisitor {
    from: Offset,
    batches: Vec<(Offset, Offset)>,
    txns: TxnTracker,
}

impl ProducerVisitor for RecordingVisitor {
    fn visit_snapshot(&mut self, at: Offset, producers: Vec<ProducerEntry>) {
        self.from = at;
        self.batches.clear();
        self.txns.visit_snapshot(at, producers);
    }

    fn visit_batch(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>) -> Option<AbortedTransaction> {
        self.batches.push((header.base_offset, header.next_offset()));
        self.txns.visit_batch(header, marker)
    }
}

struct Model {
    disk: MemoryDisk,
    rng: Rng,
    log: Log,
    /// The batches that are expected on disk, by base offset.
    batches: BTreeMap<i64, Batch>,
    /// Every transactional batch that was appended and not truncated, with the outcome (commit or abort) for markers.
    history: BTreeMap<i64, (BatchHeader, Option<TxnOutcome>)>,
    txns: TxnTracker,
    start: Offset,
    end: Offset,
    epoch: LeaderEpoch,
    now: i64,
    /// The offsets stored in the log directory's checkpoints.
    recovery_point: Offset,
    log_start: Offset,
    coverage: BTreeMap<&'static str, usize>,
}

fn batch_bytes(batch: &Batch) -> Vec<u8> {
    batch.parts().map(|part| &part[..]).concat()
}

impl Model {
    fn new(seed: u64) -> Self {
        let disk = MemoryDisk::default();
        let log = Log::create(Arc::new(disk.clone()), Path::new(DIR), &manifest(), OPTIONS, WallMillis(0));
        let log = log.expect("the log is created");
        log.dir.sync_creation().expect("disk I/O succeeds"); // so that the directory survives a crash
        Self {
            disk,
            rng: Rng::new(seed),
            log,
            batches: BTreeMap::new(),
            history: BTreeMap::new(),
            txns: TxnTracker::default(),
            start: Offset(0),
            end: Offset(0),
            epoch: LeaderEpoch(0),
            now: 1_700_000_000_000,
            recovery_point: Offset(0),
            log_start: Offset(0),
            coverage: BTreeMap::new(),
        }
    }

    fn random_batch(&mut self) -> Batch {
        let producer = ProducerId(self.rng.below(4) as i64);
        if self.rng.one_in(8) {
            let outcome = [TxnOutcome::Commit, TxnOutcome::Abort][self.rng.below(2)];
            let marker = EndTxnMarker { outcome, coordinator_epoch: 0 };
            return marker.batch(producer, ProducerEpoch(0), WallMillis(self.now));
        }
        let mut builder = match self.rng.one_in(3) {
            true => BatchBuilder::transactional(producer, ProducerEpoch(0), 0),
            false => BatchBuilder::new(),
        };
        for _ in 0..=self.rng.below(4) {
            self.now += self.rng.below(2000) as i64;
            let timestamp = WallMillis(self.now - self.rng.below(5000) as i64);
            let value = vec![self.rng.below(256) as u8; self.rng.below(200)];
            builder.push(timestamp, None, Some(&value), &[]);
        }
        builder.build()
    }

    fn append(&mut self) {
        let mut batches: Vec<Batch> = (0..=self.rng.below(3)).map(|_| self.random_batch()).collect();
        if self.rng.one_in(8) {
            self.epoch = LeaderEpoch(self.epoch.0 + 1 + self.rng.below(2) as i32);
            self.log.begin_epoch(self.epoch).expect("the epoch is newer");
        }
        let now = WallMillis(self.now);
        let appended = if self.rng.one_in(2) {
            self.log.append(&mut batches, self.epoch, now)
        } else {
            let mut next = self.end;
            if self.log.size() == 0 && self.start == self.end {
                // The leader's log start offset may be in the middle of a batch.
                let before = self.rng.below(batches[0].header().last_offset_delta as usize + 1) as i64;
                next = Offset(next.0.saturating_sub(before).max(0));
                *self.coverage.entry("inside").or_default() += usize::from(next < self.end);
            }
            for batch in &mut batches {
                if self.rng.one_in(8) {
                    self.epoch = self.epoch.next();
                }
                if self.rng.one_in(6) {
                    next = next.plus(1 + self.rng.below(5) as i64); // a gap from compaction on the leader
                }
                batch.assign(next, self.epoch);
                next = batch.header().next_offset();
            }
            self.log.append_as_follower(&batches, now)
        };
        let appended = appended.expect("the disk has space");
        assert_eq!(appended.base, self.end);
        *self.coverage.entry("roll").or_default() += usize::from(appended.rolled);
        self.record_append(batches);
        assert_eq!(appended.last.plus(1), self.end);
    }

    /// Updates the transaction tracker and the model after a successful append.
    fn record_append(&mut self, batches: Vec<Batch>) {
        self.txns.on_appended(&mut self.log, &batches).expect("the log is intact");
        self.add_batches(batches);
    }

    fn add_batches(&mut self, batches: Vec<Batch>) {
        for batch in batches {
            self.end = batch.header().next_offset();
            if batch.header().attributes.is_transactional() {
                let outcome = EndTxnMarker::from_batch(&batch).map(|marker| marker.outcome);
                self.history.insert(batch.header().base_offset.0, (*batch.header(), outcome));
            }
            self.batches.insert(batch.header().base_offset.0, batch);
        }
    }

    fn random_offset(&mut self) -> Offset {
        self.start.plus(self.rng.below((self.end.0 - self.start.0) as usize + 1) as i64)
    }

    fn truncate(&mut self) {
        let offset = self.random_offset();
        let safe = self.log.prepare_truncation(offset).expect("offset is in range");
        self.recovery_point = self.recovery_point.min(safe);
        self.log.truncate_to(offset).expect("offset is in range");
        self.log.flush_all().expect("disk I/O succeeds");
        let is_split = |batch: &Batch| batch.header().base_offset < offset && offset < batch.header().next_offset();
        let end =
            self.batches.values().find(|batch| is_split(batch)).map_or(offset, |batch| batch.header().base_offset);
        assert_eq!(self.log.log_end(), end);
        assert!(safe <= end, "the recovery point {safe} is past the log end");
        self.batches.retain(|_, batch| batch.header().next_offset() <= offset);
        self.truncate_history(end);
        let mut visitor = RecordingVisitor::default();
        self.log.visit_producers(&mut visitor).expect("disk I/O succeeds");
        self.txns = visitor.txns;
        (self.start, self.end) = (self.start.min(end), end);
        self.add_gap_batch();
        self.log_start = self.log_start.min(end);
    }

    /// Models the empty batch that marks the log end after a truncation to an offset that compaction removed.
    fn add_gap_batch(&mut self) {
        let last = self.batches.values().last().map(|batch| batch.header().next_offset());
        let first = self.log.segments().next().expect("a segment exists").0;
        if last.unwrap_or(first) == self.end {
            return;
        }
        let mut empty = BatchBuilder::new().record(WallMillis(-1), None, None, &[]).build().without_records();
        let at = self.end.plus(-1);
        let before = self.batches.values().last().map_or(LeaderEpoch(0), |batch| batch.header().leader_epoch);
        empty.assign(at, self.log.epoch_at(at).unwrap_or(before));
        self.batches.insert(at.0, empty);
        *self.coverage.entry("gap").or_default() += 1;
    }

    fn reset(&mut self) {
        let at = Offset(self.end.0 + self.rng.below(100) as i64);
        (self.recovery_point, self.log_start) = (Offset(0), at);
        self.log.truncate_fully_and_start_at(at, WallMillis(self.now)).expect("disk I/O succeeds");
        self.log.flush_all().expect("disk I/O succeeds");
        self.batches.clear();
        self.truncate_history(Offset(0));
        self.txns = TxnTracker::default();
        (self.start, self.end) = (at, at);
    }

    fn advance_start(&mut self) {
        let to = self.random_offset();
        self.log.advance_log_start(to).expect("offset is in range");
        self.start = to;
        self.log_start = to;
        let before = self.log.segments().count();
        self.log.delete_segments(to).expect("disk I/O succeeds").run().expect("the files exist");
        *self.coverage.entry("retire").or_default() += before - self.log.segments().count();
        let first = self.log.segments().next().expect("a segment exists").0;
        assert!(first <= to);
        self.batches.retain(|base, _| *base >= first.0);
    }

    fn flush(&mut self) {
        let flush = self.log.begin_flush().expect("disk I/O succeeds");
        flush.run().expect("disk I/O succeeds");
        if self.rng.one_in(3) {
            self.append(); // this append is not covered by the flush
        }
        self.log.finish_flush(&flush);
        assert_eq!(self.log.recovery_point(), flush.end());
        if self.rng.one_in(2) {
            self.recovery_point = self.log.recovery_point();
        }
    }

    fn read(&mut self) {
        let from = self.random_offset();
        let until = Offset(from.0 + self.rng.below((self.end.0 - from.0) as usize + 1) as i64);
        let request = ReadRequest { from, until, max_bytes: self.rng.below(1500), at_least_one: self.rng.one_in(2) };
        self.disk.set_cold(self.rng.one_in(2));
        let (kind, slice) = match self.log.read(&request).and_then(LogRead::try_read).expect("offset is in range") {
            ReadOutcome::Ready(slice) => ("ready", slice),
            ReadOutcome::Cold(cold) => ("cold", cold.run().expect("disk I/O succeeds")),
        };
        let (location, located) = self.locate(&request);
        self.disk.set_cold(false);
        *self.coverage.entry(kind).or_default() += 1;
        *self.coverage.entry(location).or_default() += 1;

        // The model expects complete batches, starting with the one that contains `from`, up to the size limit.
        let mut expected = LogSlice { parts: Vec::new(), size: 0, next: from };
        let (mut all, mut ends) = (Vec::new(), vec![0]);
        for batch in self.batches.values().filter(|batch| batch.header().next_offset() > from) {
            let fits =
                expected.size + batch.size() <= request.max_bytes || (expected.size == 0 && request.at_least_one);
            if batch.header().next_offset() > request.until || !fits {
                break;
            }
            all.extend(batch_bytes(batch));
            ends.push(all.len());
            expected.size += batch.size();
            expected.next = batch.header().next_offset();
        }
        let returned = slice.parts.concat();
        assert_eq!(returned[..], all[..slice.size], "the read returned different batches than were appended");
        // A read may stop at a segment end or at the tail cache, but must return data if there is any.
        assert!(slice.next <= expected.next && (slice.size > 0) == (expected.size > 0), "{slice:?} for {request:?}");
        if slice.size == expected.size {
            assert_eq!(slice.next, expected.next);
        }
        let is_aligned = all.starts_with(&located) && ends.contains(&located.len());
        assert!(is_aligned, "the located range is not batch-aligned for {request:?}");
        let expect_empty = expected.size == 0;
        assert_eq!(located.is_empty(), expect_empty, "the located range is wrongly empty or non-empty for {request:?}");
    }

    /// Reads with `Log::locate`. Returns whether it gave a copy or a file range, as a label, and the batch bytes.
    fn locate(&mut self, request: &ReadRequest) -> (&'static str, Vec<u8>) {
        let mut located = self.log.locate(request).and_then(LogRead::try_locate).expect("offset is in range");
        if let ReadLocation::Measured(read, _) = located {
            located = read.try_select();
        }
        if let ReadLocation::Cold(cold) = located {
            located = cold.locate().expect("disk I/O succeeds");
        }
        match located {
            ReadLocation::Memory(slice) => ("copied", slice.parts.concat()),
            ReadLocation::File(range, _) => {
                let mut bytes = vec![0; range.length];
                assert_eq!(range.file.read_at(&mut bytes, range.position).expect("disk I/O succeeds"), range.length);
                ("in place", bytes)
            }
            ReadLocation::Measured(..) | ReadLocation::Cold(_) => {
                unreachable!("a blocking lookup never returns a cold read")
            }
        }
    }

    fn search(&mut self) {
        let target = WallMillis(self.now - self.rng.below(300_000) as i64);
        let found = self.log.search_timestamp(target).and_then(TimestampSearch::run).expect("disk I/O succeeds");
        let mut records = self.batches.values().flat_map(|batch| batch.records().expect("the batch is uncompressed"));
        let expected = records.find_map(|record| {
            let record = record.expect("the record is valid");
            (record.timestamp >= target && record.offset >= self.start).then_some((record.offset, record.timestamp))
        });
        let actual = found.map(|found| (found.offset, found.timestamp));
        assert_eq!(actual, expected, "wrong result for timestamp {target:?}");
        if let Some(found) = found {
            assert_eq!(Some(found.leader_epoch), self.log.epoch_at(found.offset));
        }
    }

    fn truncate_history(&mut self, end: Offset) {
        self.history.retain(|base, _| *base < end.0);
    }

    /// Checks that a consumer receives every aborted transaction in the range that it reads, and no committed one.
    fn find_aborted(&mut self) {
        let from = self.random_offset();
        let until = Offset(from.0 + self.rng.below((self.end.0 - from.0) as usize + 1) as i64);
        let found =
            self.log.search_aborted(from, until).and_then(|search| search.run(until)).expect("disk I/O succeeds");
        let covers = |txn: &AbortedTransaction, header: &BatchHeader| {
            txn.producer == header.producer_id && (txn.first..txn.last).contains(&header.base_offset)
        };
        for (at, (header, _)) in self.history.range(from.0..until.0).filter(|(_, (_, outcome))| outcome.is_none()) {
            let ends = self.history.range(at..).map(|(_, mark)| mark);
            let end = ends.filter(|(end, _)| end.producer_id == header.producer_id).find_map(|(_, outcome)| *outcome);
            let is_reported = found.iter().any(|txn| covers(txn, header));
            assert_eq!(is_reported, end == Some(TxnOutcome::Abort), "{header:?} from {from} to {until}: {found:?}");
            *self.coverage.entry("aborted").or_default() += usize::from(is_reported);
        }
        for txn in &found {
            let marker = self.history.get(&txn.last.0).and_then(|(_, outcome)| *outcome);
            assert_eq!(marker, Some(TxnOutcome::Abort), "{txn:?} does not end at an abort marker");
        }
    }

    fn snapshot(&mut self) {
        self.log.write_snapshot(&self.txns.entries()).expect("disk I/O succeeds");
    }

    fn reopen(&mut self, shutdown: LastShutdown) -> Option<TruncatedTail> {
        let params = RecoveryParams {
            shutdown,
            recovery_point: self.recovery_point,
            log_start: self.log_start,
            txn_indexes: TxnIndexCount::default(),
        };
        let mut visitor = RecordingVisitor::default();
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let RecoveredLog { log, truncated, .. } =
            Log::open(disk, Path::new(DIR), OPTIONS, params, &mut visitor, WallMillis(self.now))
                .expect("the log is intact");
        self.log = log;
        self.txns = visitor.txns;
        self.truncate_history(self.log.log_end());
        let first = self.log.segments().next().expect("a segment exists").0;
        assert!(first <= self.start, "recovery lost readable records");
        self.batches.retain(|base, _| *base >= first.0);
        let is_ordered = visitor.batches.windows(2).all(|pair| pair[0].1 <= pair[1].0);
        assert!(is_ordered, "the visitor must receive every batch in order: {:?}", visitor.batches);
        assert!(visitor.batches.first().is_none_or(|first| first.1 > visitor.from));
        let visited_to = visitor.batches.last().map_or(self.log.log_end().min(visitor.from), |last| last.1);
        assert_eq!(visited_to, self.log.log_end());
        truncated
    }

    fn stop(&mut self) {
        let replacement = Log::empty(self.log.dir.clone(), OPTIONS, Offset(0), WallMillis(0));
        let flush = std::mem::replace(&mut self.log, replacement).close().expect("disk I/O succeeds");
        flush.run().expect("disk I/O succeeds");
        self.recovery_point = self.end;
        if self.rng.one_in(2) {
            self.disk.lose_power(&mut self.rng); // a cleanly closed log survives a power loss
        }
        assert_eq!(self.reopen(LastShutdown::CleanStop), None);
    }

    /// Simulates a process crash, possibly during a write. All acknowledged batches must survive.
    fn kill(&mut self) {
        if self.rng.one_in(2) {
            let mut batches = vec![self.random_batch(), self.random_batch()];
            self.disk.crash_after_bytes(Some(self.rng.below(300)));
            match self.log.append(&mut batches, self.epoch, WallMillis(self.now)) {
                Ok(_) => {
                    self.disk.crash_after_bytes(None);
                    self.record_append(batches);
                }
                Err(LogError::Failed { .. }) => panic!("the log had failed before the append"),
                Err(_) => {
                    let retry = self.log.append(&mut batches, self.epoch, WallMillis(self.now));
                    assert!(matches!(retry, Err(LogError::Failed { .. })), "a failed log must reject further calls");
                    *self.coverage.entry("torn").or_default() += 1;
                    self.disk.crash_after_bytes(None);
                    self.recover_torn_append(&batches);
                }
            }
            self.disk.crash_after_bytes(None);
        }
        self.reopen(LastShutdown::Crash);
    }

    /// Reopens the log after a crash during an append. Unacknowledged batches that survived are added to the model.
    fn recover_torn_append(&mut self, batches: &[Batch]) {
        self.reopen(LastShutdown::Crash);
        let end = self.log.log_end();
        self.add_batches(batches.iter().filter(|batch| batch.header().next_offset() <= end).cloned().collect());
    }

    fn lose_power(&mut self) {
        self.disk.lose_power(&mut self.rng);
        let truncated = self.reopen(LastShutdown::Crash);
        *self.coverage.entry("cut").or_default() += usize::from(truncated.is_some());
        let end = self.log.log_end();
        assert!(end >= self.recovery_point, "recovery lost durable records");
        let unflushed = self.end.0 - end.0;
        *self.coverage.entry("lost").or_default() += usize::from(unflushed > 0);
        if end < self.end {
            self.batches.retain(|_, batch| batch.header().next_offset() <= end);
            (self.end, self.start) = (end, self.start.min(end));
        }
        self.epoch = self.log.epochs().last().map_or(self.epoch, |last| self.epoch.max(last.epoch));
    }

    fn fill_disk(&mut self) {
        let mut batches = vec![self.random_batch(), self.random_batch()];
        self.disk.set_free_bytes(Some(self.rng.below(200)));
        let (epochs, size) = (self.log.epochs().to_vec(), self.log.size());
        match self.log.append(&mut batches, self.epoch, WallMillis(self.now)) {
            Ok(_) => self.record_append(batches),
            Err(error) => {
                assert!(error.is_retriable(), "{error}");
                assert_eq!((self.log.log_end(), self.log.size()), (self.end, size));
                assert!(self.log.epochs().starts_with(&epochs));
                *self.coverage.entry("full").or_default() += 1;
            }
        }
        self.disk.set_free_bytes(None);
    }

    fn check(&mut self) {
        assert_eq!((self.log.log_start(), self.log.log_end()), (self.start, self.end));
        for batch in self.batches.values() {
            let header = batch.header();
            if header.base_offset >= self.start {
                let logged_epoch = self.log.epoch_at(header.base_offset);
                assert_eq!(logged_epoch, Some(header.leader_epoch), "at {}", header.base_offset);
            }
        }
        let last = self.batches.values().last().map(|batch| batch.header().leader_epoch);
        if let Some(epoch) = last.filter(|epoch| self.log.epochs().last().is_some_and(|last| last.epoch == *epoch)) {
            assert_eq!(self.log.epoch_end(epoch), Some(LogEpochEnd { epoch, end: self.end }));
        }
        for pair in self.log.epochs().windows(2) {
            assert!(pair[0].epoch < pair[1].epoch && pair[0].start <= pair[1].start, "{pair:?}");
        }
        if self.batches.is_empty() {
            return; // a deleted segment may have reappeared, without any readable records
        }
        let with_records = self.batches.values().map(Batch::header).filter(|header| header.count > 0);
        let largest = with_records.map(|header| header.max_timestamp).max();
        assert_eq!(self.log.max_timestamp(), largest, "the time index lost the largest timestamp");
    }

    fn step(&mut self) {
        let (name, step): (_, fn(&mut Self)) = match self.rng.below(100) {
            0..40 => ("append", Self::append),
            40..60 => ("read", Self::read),
            60..63 => ("search", Self::search),
            63..66 => ("find aborted", Self::find_aborted),
            66..72 => ("flush", Self::flush),
            72..76 => ("truncate", Self::truncate),
            76..77 => ("start over", Self::reset),
            77..80 => ("advance start", Self::advance_start),
            80..83 => ("snapshot", Self::snapshot),
            83..86 => ("release", |model| model.log.release().expect("disk I/O succeeds")),
            86..88 => ("roll", |model| model.log.roll(WallMillis(model.now)).expect("disk I/O succeeds")),
            88..91 => ("stop", Self::stop),
            91..94 => ("kill", Self::kill),
            94..97 => ("lose power", Self::lose_power),
            _ => ("fill disk", Self::fill_disk),
        };
        if std::env::var_os("DOHLE_SEED").is_some() {
            eprintln!("{}..{}, durable to {}: {name}", self.start, self.end, self.recovery_point);
        }
        step(self);
        self.check();
    }
}

fn manifest() -> Manifest {
    Manifest::unknown(TopicId(Uuid([7; 16])), PartitionIndex(0))
}

#[test]
fn log_matches_list_model() {
    let seeds: Vec<u64> = match std::env::var("DOHLE_SEED") {
        Ok(seed) => vec![seed.parse().expect("DOHLE_SEED is a number")],
        Err(_) => (1..=300).collect(),
    };
    let mut coverage = BTreeMap::new();
    for seed in seeds {
        let run = std::panic::AssertUnwindSafe(|| {
            let mut model = Model::new(seed);
            for _ in 0..300 {
                model.step();
            }
            model.coverage
        });
        match std::panic::catch_unwind(run) {
            Ok(counts) => counts.into_iter().for_each(|(name, count)| *coverage.entry(name).or_default() += count),
            Err(panic) => {
                eprintln!("DOHLE_SEED={seed}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    for name in [
        "ready", "cold", "copied", "in place", "inside", "aborted", "roll", "retire", "gap", "torn", "cut", "lost",
        "full",
    ] {
        let is_covered = coverage.get(name).is_some_and(|count: &usize| *count > 0);
        assert!(is_covered, "no seed covered the case {name}: {coverage:?}");
    }
}
