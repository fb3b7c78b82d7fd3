//! Reads a closed segment in steps, so that it can be copied to remote storage.
//!
//! An export can take minutes, and holds neither the partition's mutex nor a file in between. The log may therefore be
//! truncated, compacted, moved or deleted during it. A step counts only if [`Log::is_export_current`] holds both before
//! and after it.

use std::collections::VecDeque;

use super::recovery::snapshot::decode;
use super::segment::dir::{FileKind, SegmentDir};
use super::{ColdRead, EpochStart, Log, LogError, ProducerEntry, ReadRequest};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::record::BatchHeader;

/// How much one step reads, unless its first batch is larger.
const STEP_BYTES: usize = if cfg!(test) { 200 } else { 1 << 20 };

/// The part of one closed segment that is being exported.
#[derive(Clone)]
pub(crate) struct LogExport {
    /// The first offset. It may be in the middle of a batch, or in a gap between two.
    pub from: Offset,
    pub end: Offset,
    /// The time from which the retention of the segment counts.
    pub retention_timestamp: WallMillis,
    /// The log's leader epochs from `from` on, including those after `end`.
    epochs: Vec<EpochStart>,
    /// The result of `Log::count_rewrites` when the export began.
    rewrites: u64,
}

/// Collects the leader epochs of the exported batches, and compares them with the log's. A batch's checksum covers
/// neither its epoch nor its base offset, and reads check only the offsets.
pub(crate) struct ExportEpochs {
    from: Offset,
    /// The log's epochs that begin after the batches so far.
    later: VecDeque<EpochStart>,
    /// Whether the batches have reached the log's first epoch. That epoch begins above the log start if damage kept
    /// recovery from restoring the earlier ones, and only the batches then know them.
    has_reached_first: bool,
    found: Vec<EpochStart>,
}

/// A search for the producer snapshot from which to replay, which a worker runs without holding the log's mutex.
pub(crate) struct SnapshotSearch {
    dir: SegmentDir,
    /// The offsets of the snapshots to try, in ascending order.
    candidates: Vec<Offset>,
    log_start: Offset,
}

impl Log {
    /// Begins to export the rest of the segment that holds `from`. Returns `None` unless that segment is closed, and
    /// ends at or below `bound`.
    pub(crate) fn begin_export(&self, from: Offset, bound: Offset) -> Result<Option<LogExport>, LogError> {
        self.check_usable()?;
        if from < self.log_start {
            return Err(self.out_of_range(from));
        }

        let index = self.segment_index(from);
        let Some(end) = self.segments.get(index + 1).map(|next| next.base()).filter(|end| *end <= bound) else {
            return Ok(None);
        };
        let epochs = self.epochs_from(from);
        let retention_timestamp = self.segments[index].newest_timestamp();
        Ok(Some(LogExport { from, end, retention_timestamp, epochs, rewrites: self.count_rewrites() }))
    }

    /// Describes the rest of the segment that holds `from`, which may be the active one, so that `export` can look
    /// beyond its end. The result is empty at the log end.
    pub(crate) fn continue_export(&self, export: &LogExport, from: Offset) -> LogExport {
        let end = self.segments.get(self.segment_index(from) + 1).map_or(self.log_end, |next| next.base());
        LogExport { from, end, epochs: self.epochs_from(from), ..*export }
    }

    /// Returns whether the log still has the batches that it had when `export` began, from `position` onwards. Appends
    /// and rolls do not matter, so the export of a busy log can finish.
    pub(crate) fn is_export_current(&self, export: &LogExport, position: Offset) -> bool {
        // A read of a deleted offset would silently begin in the oldest segment that remains.
        let has_position = self.segments.first().is_some_and(|first| first.base() <= position);
        has_position && export.rewrites == self.count_rewrites() && self.check_usable().is_ok()
    }

    /// Prepares the read of the batch that holds or follows `position`, and of some after it. The position may be below
    /// the export's first offset and even below the log start, in order to replay the producer state.
    pub(crate) fn read_for_export(&mut self, export: &LogExport, position: Offset) -> Result<ColdRead, LogError> {
        let request = ReadRequest { from: position, until: export.end, max_bytes: STEP_BYTES, at_least_one: true };
        self.read_from_disk(&request)
    }

    /// Prepares a search for the newest intact producer snapshot at or before the end of `export`.
    pub(crate) fn search_snapshot(&self, export: &LogExport) -> SnapshotSearch {
        let candidates = self.snapshots.iter().copied().filter(|at| *at <= export.end).collect();
        SnapshotSearch { dir: self.dir.clone(), candidates, log_start: self.log_start.min(export.from) }
    }
}

impl LogExport {
    /// Begins one pass over the batches.
    pub(crate) fn begin_epochs(&self) -> ExportEpochs {
        ExportEpochs { from: self.from, later: self.epochs.clone().into(), has_reached_first: false, found: Vec::new() }
    }
}

impl ExportEpochs {
    /// Takes the next batch, and returns whether its epoch is the right one. Ignores a batch that is not exported.
    pub(crate) fn add_batch(&mut self, header: &BatchHeader) -> bool {
        if header.next_offset() <= self.from {
            return true;
        }
        while let Some(entry) = self.later.pop_front_if(|entry| entry.start < header.next_offset()) {
            // The log moves the start of its first epoch up to the log start, even into the middle of a batch.
            self.begin(entry.epoch, entry.start.max(self.from).min(header.base_offset));
            self.has_reached_first = true;
        }
        if !self.has_reached_first && self.later.front().is_none_or(|first| header.leader_epoch <= first.epoch) {
            self.begin(header.leader_epoch, header.base_offset);
        }
        self.found.last().is_some_and(|last| last.epoch == header.leader_epoch)
    }

    fn begin(&mut self, epoch: LeaderEpoch, start: Offset) {
        if self.found.last().is_none_or(|last| epoch > last.epoch) {
            self.found.push(EpochStart { epoch, start });
        }
    }

    pub(crate) fn finish(self) -> Vec<EpochStart> {
        self.found
    }
}

impl SnapshotSearch {
    /// Returns the offset from which to replay, and the producer state there. Without a snapshot, the replay begins at
    /// the log start, as in recovery. Blocks on disk I/O.
    pub(crate) fn run(self) -> Result<(Offset, Option<Vec<ProducerEntry>>), LogError> {
        for &at in self.candidates.iter().rev() {
            let path = self.dir.file_path(at, FileKind::Snapshot);
            if let Some(producers) = self.dir.read(&path)?.as_deref().and_then(decode) {
                return Ok((at, Some(producers)));
            }
        }
        Ok((self.log_start, None))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::base::ids::{PartitionIndex, ProducerId, TopicId, Uuid};
    use crate::base::tests::memory_disk::MemoryDisk;
    use crate::log::{LogOptions, Manifest};
    use crate::record::{AbortedTransaction, Batch, BatchBuilder, check};

    const NOW: WallMillis = WallMillis(1_000);
    const NO_BOUND: Offset = Offset(i64::MAX);

    fn batch(base: i64, epoch: i32) -> Batch {
        let record = |builder: BatchBuilder| builder.record(NOW, None, Some(b"value"), &[]);
        let mut batch = record(record(BatchBuilder::new())).build();
        batch.assign(Offset(base), LeaderEpoch(epoch));
        batch
    }

    /// Creates a log whose segments begin at 0, 21 and 25. The first has gaps, and ends with an empty batch. Each
    /// segment but the first has a snapshot.
    fn create_log() -> (MemoryDisk, Log) {
        let disk = MemoryDisk::default();
        let manifest = Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0));
        let dir = Path::new("/log/orders-0");
        let mut log = Log::create(Arc::new(disk.clone()), dir, &manifest, LogOptions::default(), NOW).unwrap();
        let first = vec![batch(0, 1), batch(2, 1), batch(10, 2), Batch::empty_at(Offset(20), LeaderEpoch(2))];
        for batches in [first, vec![batch(21, 3), batch(23, 3)]] {
            log.append_as_follower(&batches, NOW).unwrap();
            log.roll(NOW).unwrap();
            log.write_snapshot(&[]).unwrap();
        }
        (disk, log)
    }

    fn begin(log: &Log, from: i64) -> LogExport {
        log.begin_export(Offset(from), NO_BOUND).unwrap().expect("the segment should be ready")
    }

    /// Returns the base offsets of the exported batches.
    fn read_all(log: &mut Log, export: &LogExport) -> Vec<i64> {
        let mut bases = Vec::new();
        let mut position = export.from;
        while position < export.end {
            let slice = log.read_for_export(export, position).unwrap().run().unwrap();
            assert!(slice.next > position, "a read at {position} did not advance");
            let batches = slice.parts.into_iter().flat_map(|part| check::from_leader(part).unwrap());
            bases.extend(batches.map(|batch| batch.header().base_offset.0));
            position = slice.next;
        }
        bases
    }

    #[test]
    fn only_a_closed_segment_within_the_bound_is_exported() {
        let (_, mut log) = create_log();
        let cases = [(0, 20, None), (0, 21, Some(21)), (20, 99, Some(21)), (21, 99, Some(25)), (25, 99, None)];
        for (from, bound, end) in cases {
            let export = log.begin_export(Offset(from), Offset(bound)).unwrap();
            assert_eq!(export.map(|export| export.end.0), end, "from {from} up to {bound}");
        }
        log.advance_log_start(Offset(1)).unwrap();
        assert!(log.begin_export(Offset(0), NO_BOUND).is_err());
    }

    #[test]
    fn an_export_may_begin_in_a_batch_or_in_a_gap() {
        let (_, mut log) = create_log();
        for (from, bases) in [(0, vec![0, 2, 10, 20]), (3, vec![2, 10, 20]), (5, vec![10, 20]), (15, vec![20])] {
            let export = begin(&log, from);
            assert_eq!(read_all(&mut log, &export), bases, "from {from}");
        }
    }

    #[test]
    fn the_epochs_of_the_batches_must_agree_with_those_of_the_log() {
        // The columns are the export's first offset, the start of the log's first epoch, the epochs in the batches at
        // the offsets 0, 2 and 10, and the result.
        let cases = [
            (0, 0, [1, 1, 2], Some(vec![(1, 0), (2, 10)])),
            (3, 3, [9, 1, 2], Some(vec![(1, 2), (2, 10)])),
            (5, 0, [1, 1, 2], Some(vec![(1, 5), (2, 10)])),
            (0, 0, [1, 2, 2], None),
            (0, 0, [1, 1, 1], None),
            (0, 3, [1, 1, 2], Some(vec![(1, 0), (2, 10)])),
            (0, 21, [1, 1, 2], Some(vec![(1, 0), (2, 10)])),
            (0, 21, [2, 1, 2], None),
            (0, 21, [1, 1, 4], None),
        ];
        for (from, first_start, in_batches, expected) in cases {
            let (_, mut log) = create_log();
            log.epochs.truncate_start(Offset(first_start));
            let mut epochs = begin(&log, from).begin_epochs();
            let mut batches = [0, 2, 10].into_iter().zip(in_batches).map(|(base, epoch)| batch(base, epoch));
            let is_intact = batches.all(|batch| epochs.add_batch(batch.header()));
            let found: Vec<_> = epochs.finish().iter().map(|entry| (entry.epoch.0, entry.start.0)).collect();
            assert_eq!(is_intact.then_some(found), expected, "{in_batches:?} from {from}, known from {first_start}");
        }
    }

    #[test]
    fn a_limited_search_ends_after_a_marker_and_has_every_transaction_that_began_before() {
        let (_, mut log) = create_log();
        for (producer, offsets) in [(1, [0, 2, 1]), (2, [1, 11, 12]), (3, [12, 20, 21])] {
            let [first, last, last_stable] = offsets.map(Offset);
            log.add_aborted(AbortedTransaction { producer: ProducerId(producer), first, last, last_stable }).unwrap();
        }
        let search = log.search_aborted(Offset(0), Offset(21)).unwrap();
        for (limit, count, end) in [(1, 2, 3), (2, 2, 12), (3, 3, 21), (4, 3, 21)] {
            let (found, until) = search.run_limited(Offset(21), limit).unwrap();
            assert_eq!((found.len(), until.0), (count, end), "limit {limit}");
        }
    }

    #[test]
    fn only_a_change_to_the_exported_batches_ends_an_export() {
        let is_current_after = |change: fn(&mut Log)| {
            let (_, mut log) = create_log();
            let export = begin(&log, 21);
            change(&mut log);
            log.is_export_current(&export, export.from)
        };
        assert!(is_current_after(|log| {
            log.append_as_follower(&[batch(25, 3)], NOW).unwrap();
            log.roll(NOW).unwrap();
        }));
        assert!(is_current_after(|log| log.delete_segments(Offset(21)).unwrap().run().unwrap()));
        assert!(!is_current_after(|log| log.delete_segments(Offset(25)).unwrap().run().unwrap()));
        assert!(!is_current_after(|log| log.truncate_to(Offset(23)).unwrap()));
        assert!(!is_current_after(|log| log.truncate_fully_and_start_at(Offset(0), NOW).unwrap()));
        assert!(!is_current_after(|log| log.mark_removed()));
    }

    #[test]
    fn a_corrupt_snapshot_is_skipped_for_an_older_one() {
        let (disk, log) = create_log();
        let search = |from| log.search_snapshot(&begin(&log, from)).run().unwrap();
        assert_eq!(search(0), (Offset(21), Some(Vec::new())));
        assert_eq!(search(21), (Offset(25), Some(Vec::new())));
        disk.corrupt_byte(&log.dir.file_path(Offset(25), FileKind::Snapshot), 3);
        assert_eq!(search(21), (Offset(21), Some(Vec::new())));
        disk.corrupt_byte(&log.dir.file_path(Offset(21), FileKind::Snapshot), 3);
        assert_eq!(search(21), (Offset(0), None));
    }
}
