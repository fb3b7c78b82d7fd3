//! Decides what a partition's leader fetches from the source, and what it does with each response. Performs no I/O.
//!
//! A batch's checksum does not cover its base offset, so a gap between offsets may be the work of compaction, or a
//! damaged header. A topic's settings do not show whether it was compacted in the past. A gap is therefore checked by
//! what follows it: a base offset that is too high overlaps the next batch, or passes the high watermark. A gap that
//! passes this check is taken for the work of compaction, whatever the settings are, and so falls under rule M5.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset, ProducerId};
use crate::base::limits::MAX_BATCH_BYTES;
use crate::base::mutants::Mutant;
use crate::metadata::mirrors::{MirrorProgress, MirrorStop, StopReason};
use crate::partition::MirrorPosition;
use crate::record::{Batch, BatchHeader, EndTxnMarker, RecordError};

/// The number of producer ids, from the next one on, that this cluster is expected ever to allocate (M8). The first id
/// leaves room for them (`controller/bootstrap.rs`).
const FUTURE_PRODUCER_IDS: i64 = 1 << 32;

/// Kafka's default `delete.retention.ms`. A topic that is not compacted saves `complete_at` as if it had this value,
/// because it may be compacted later.
const DEFAULT_DELETE_RETENTION_MS: u64 = 24 * 60 * 60 * 1_000;

/// A source always sends the first batch of a response whole (KIP-74). If it fails to do so this many times in a row,
/// the batch's length is corrupt.
const MAX_CUT_RESPONSES: u8 = 5;

/// A leader's knowledge of the copy of one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    pub position: MirrorPosition,
    /// The progress as the metadata has it.
    pub progress: MirrorProgress,
    /// The `complete_at` of rule M5, if this leader knows a later one than the metadata.
    pub complete_at: Option<WallMillis>,
    /// The header of the log's last batch, if it is known.
    last: Option<BatchHeader>,
    comparison: Comparison,
    /// Whether the source has shown that it was compacted, whatever the topic's settings are now.
    has_seen_compaction: bool,
    cut_responses: u8,
}

/// Whether the log's last batch is compared with the source's (M3).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Comparison {
    NotNeeded,
    Due,
    Done,
}

/// The part of a Fetch response that concerns one partition.
pub(super) struct Fetched {
    /// The offset that was requested.
    pub from: Offset,
    pub records: Bytes,
    pub high_watermark: Offset,
    /// The current epoch of the source's leader.
    pub leader_epoch: LeaderEpoch,
    /// Whether these are the first records in the response.
    pub is_first: bool,
}

/// The state of this cluster that a decision depends on.
pub(super) struct Surroundings<'a> {
    pub next_producer_id: ProducerId,
    /// Returns whether a producer has an open transaction in the log.
    pub is_open: &'a dyn Fn(ProducerId) -> bool,
}

/// The actions for fetched records, in the order of the fields.
#[derive(Default, Debug)]
pub(super) struct Decision {
    /// The end of a range that the source has deleted. The open transactions are aborted before it (M4). If there are
    /// no batches, the log's end is then moved there.
    pub gap_end: Option<Offset>,
    pub batches: Vec<Batch>,
    pub stop: Option<MirrorStop>,
    /// The index of the first batch before or in which the source has removed offsets, if that can concern records in
    /// the log. The decision must then pass [`Cursor::check_removal`] before it is carried out (M5).
    pub first_removal: Option<usize>,
}

/// The reaction to OFFSET_OUT_OF_RANGE.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RangeDecision {
    /// The source has deleted the records before this offset (M4).
    SkipTo(Offset),
    Stop(MirrorStop),
    FetchAgain,
    /// The source's leader has not confirmed the error, for example because its high watermark still lags.
    Wait,
}

impl Cursor {
    /// Creates the cursor of a leader that starts to copy. `last` is the header of the log's last batch.
    pub fn new(position: MirrorPosition, progress: MirrorProgress, last: Option<BatchHeader>) -> Self {
        let comparison = Comparison::Due;
        Self { position, progress, complete_at: None, last, comparison, has_seen_compaction: false, cut_responses: 0 }
    }

    /// Returns the first offset that has been neither copied nor skipped.
    pub fn next_offset(&self) -> Offset {
        self.position.end.max(self.progress.skipped_to)
    }

    pub fn fetch_offset(&self) -> Offset {
        let is_comparing = self.comparison == Comparison::Due && self.comparable_batch().is_some();
        if is_comparing { self.position.end.plus(-1) } else { self.next_offset() }
    }

    pub fn last_fetched_epoch(&self) -> Option<LeaderEpoch> {
        self.progress.source_epoch.filter(|_| self.checks_divergence())
    }

    /// Returns whether the log ends where a batch of the source ends, even if retention has deleted it here (M3).
    fn checks_divergence(&self) -> bool {
        let ends_with_copy = self.position.end > self.progress.skipped_to;
        ends_with_copy && !Mutant::MirrorDivergenceIgnored.is_enabled()
    }

    fn comparable_batch(&self) -> Option<BatchHeader> {
        let is_comparable = self.checks_divergence() && !self.position.is_compacted;
        self.last.filter(|last| is_comparable && last.next_offset() == self.position.end)
    }

    /// Compares the last batch again. A source that returns from a backup can reuse epochs for other records.
    pub fn repeat_comparison(&mut self) {
        self.comparison = Comparison::Due;
    }

    /// Gives up the comparison of the last batch, because the source cannot send it. Returns whether one was due.
    pub fn cancel_comparison(&mut self) -> bool {
        let was_due = self.fetch_offset() < self.position.end;
        self.comparison = Comparison::Done;
        was_due
    }

    pub fn on_appended(&mut self, position: MirrorPosition, last: Option<BatchHeader>) {
        self.position = position;
        self.last = last;
        self.comparison = Comparison::NotNeeded;
    }

    /// Returns a stop at the first offset that has not been copied.
    pub fn stop(&self, reason: StopReason) -> MirrorStop {
        MirrorStop { reason, offset: self.next_offset() }
    }

    /// Returns the topic's `delete.retention.ms` in this cluster, if it is compacted here.
    fn local_retention_ms(&self) -> Option<u64> {
        self.position.is_compacted.then_some(self.position.delete_retention_ms)
    }

    /// Ends a decision before its first removed offsets, if they may have been needed to delete or abort a record that
    /// is here (M5). It needs the source's current `delete.retention.ms`, because the settings here are older. They do
    /// not show that the source began to compact, or lowered that setting, while the mirror was paused or cut off.
    pub fn check_removal(&self, decision: &mut Decision, source_retention_ms: u64, now: WallMillis) {
        let retention_ms = source_retention_ms.min(self.local_retention_ms().unwrap_or(u64::MAX));
        let complete_at = self.complete_at.max(self.progress.complete_at);
        if let Some(index) = decision.first_removal
            && is_older(complete_at, now, retention_ms / 2)
        {
            decision.batches.truncate(index);
            decision.gap_end = decision.gap_end.filter(|_| index > 0);
            self.stop_after(decision, StopReason::MissedDeletions);
        }
    }

    fn stop_after(&self, decision: &mut Decision, reason: StopReason) {
        let offset = decision.batches.last().map_or(self.next_offset(), |last| last.header().next_offset());
        decision.stop = Some(MirrorStop { reason, offset });
    }

    /// Returns the `complete_at` to save, if the saved one has become too old (M5).
    pub fn complete_at_to_save(&self, now: WallMillis) -> Option<WallMillis> {
        let saved = self.progress.complete_at;
        let max_age_ms = self.local_retention_ms().unwrap_or(DEFAULT_DELETE_RETENTION_MS) / 10;
        self.complete_at.filter(|known| Some(*known) > saved && is_older(saved, now, max_age_ms))
    }

    /// Returns the progress that the metadata must have before `batches` are appended (M3, M5).
    pub fn required_progress(&self, batches: &[Batch], now: WallMillis) -> MirrorProgress {
        // Batches from before Kafka had leader epochs have the epoch -1.
        let epochs = batches.iter().map(|batch| batch.header().leader_epoch).filter(|epoch| epoch.0 >= 0);
        let source_epoch = epochs.max().max(self.progress.source_epoch);
        let began_at = self.complete_at_to_save(now).filter(|_| self.position.is_empty);
        MirrorProgress { source_epoch, complete_at: began_at.or(self.progress.complete_at), ..self.progress }
    }

    /// Decides about OFFSET_OUT_OF_RANGE, given the offsets that the same leader has listed afterwards.
    pub fn decide_out_of_range(&mut self, start: Offset, end: Option<Offset>) -> RangeDecision {
        let next = self.next_offset();
        if start > next {
            RangeDecision::SkipTo(start)
        } else if end.is_some_and(|end| end < next) && !Mutant::MirrorDivergenceIgnored.is_enabled() {
            RangeDecision::Stop(self.stop(StopReason::Diverged))
        } else if self.cancel_comparison() {
            RangeDecision::FetchAgain
        } else {
            RangeDecision::Wait
        }
    }

    /// Decides about a response without an error. Reads every byte of the batches, to verify their checksums.
    pub fn decide(&mut self, fetched: &Fetched, surroundings: &Surroundings<'_>) -> Decision {
        let stopped = |stop| Decision { stop: Some(stop), ..Decision::default() };
        if fetched.records.is_empty() {
            return self.decide_without_records(fetched);
        }

        let mut rest = fetched.records.clone();
        let is_cut = fetched.is_first && matches!(split_batch(&mut rest.clone()), Ok(None));
        self.cut_responses = if is_cut { self.cut_responses.saturating_add(1) } else { 0 };
        if self.cut_responses >= MAX_CUT_RESPONSES {
            return stopped(self.stop(StopReason::CorruptBatch));
        }

        if fetched.from < self.position.end {
            match self.compare_last_batch(&mut rest) {
                Ok(true) => {}
                Ok(false) => return Decision::default(),
                Err(stop) => return stopped(stop),
            }
        }

        let mut decision = Decision::default();
        if let Err(reason) = self.accept_batches(rest, fetched, surroundings, &mut decision) {
            self.stop_after(&mut decision, reason);
        }
        decision
    }

    fn decide_without_records(&mut self, fetched: &Fetched) -> Decision {
        // The response may merely have been full, so only the high watermark shows that the source has no batch.
        if fetched.high_watermark < self.position.end {
            self.cancel_comparison();
        }
        let skipped_to = self.progress.skipped_to;
        let ends_at_start = self.position.end < skipped_to && fetched.high_watermark == skipped_to;
        Decision { gap_end: ends_at_start.then_some(skipped_to), ..Decision::default() }
    }

    /// Takes the source's version of the log's last batch from `records`, and returns whether it is known to be equal.
    fn compare_last_batch(&mut self, records: &mut Bytes) -> Result<bool, MirrorStop> {
        let (ours, theirs) = match (self.comparable_batch(), split_batch(records)) {
            (Some(ours), Ok(Some(theirs))) => (ours, *theirs.header()),
            (Some(_), Ok(None)) => return Ok(false),
            // Damage to the source's version of a batch that is already here need not stop the copy.
            (None, _) | (_, Err(_)) => {
                self.comparison = Comparison::Done;
                return Ok(false);
            }
        };
        self.comparison = Comparison::Done;
        if theirs == (BatchHeader { leader_epoch: theirs.leader_epoch, ..ours }) {
            return Ok(true);
        }

        // The topic may have been compacted until recently. The next fetch still has its epoch checked.
        let is_removed = theirs.base_offset >= ours.next_offset();
        let has_same_range = theirs.base_offset == ours.base_offset && theirs.next_offset() == ours.next_offset();
        let is_rewritten = has_same_range && (is_compacted(&theirs) || is_compacted(&ours));
        if is_removed || is_rewritten {
            return Ok(false);
        }
        Err(MirrorStop { reason: StopReason::Diverged, offset: ours.base_offset })
    }

    /// Adds the batches of `rest` to `decision`, up to the first that is incomplete or must not be appended.
    fn accept_batches(
        &mut self,
        mut rest: Bytes,
        fetched: &Fetched,
        surroundings: &Surroundings<'_>,
        decision: &mut Decision,
    ) -> Result<(), StopReason> {
        let mut next = self.next_offset();
        let mut is_open_by_producer = BTreeMap::new();
        while let Some(batch) = split_batch(&mut rest)? {
            let header = *batch.header();
            let is_first = decision.batches.is_empty();
            check_batch(&batch, surroundings.next_producer_id)?;

            // The checksum does not cover the epoch either. Once recorded, one that is too high would fail every fetch.
            if header.leader_epoch > fetched.leader_epoch {
                return Err(StopReason::CorruptBatch);
            }

            // The source's start can be inside a batch, so the first one may begin before the offset that was fetched.
            if header.next_offset() <= next || !is_first && header.base_offset < next {
                return Err(StopReason::CorruptBatch);
            }
            if header.base_offset < self.position.end {
                if Mutant::MirrorDivergenceIgnored.is_enabled() {
                    continue;
                }
                return Err(StopReason::Diverged);
            }
            let has_gap = header.base_offset > next;
            if has_gap && !self.accept_gap(&header, &rest, fetched, is_first)? {
                break;
            }

            // M4: the transactions that are open here may have ended in the range that the source has deleted.
            let first_base = decision.batches.first().map_or(header.base_offset, |first| first.header().base_offset);
            let gap_end = Some(first_base.min(self.progress.skipped_to)).filter(|end| *end > self.position.end);

            // M5: what compaction has removed may have been needed to delete or abort a record that is here.
            if (has_gap || lacks_records(&header)) && !self.position.is_empty {
                decision.first_removal.get_or_insert(decision.batches.len());
            }
            let producer = header.producer_id;
            if header.attributes.is_control() && header.count == 0 {
                let is_open_in_log = || gap_end.is_none() && (surroundings.is_open)(producer);
                if is_open_by_producer.get(&producer).copied().unwrap_or_else(is_open_in_log) {
                    return Err(StopReason::MissedDeletions);
                }
            } else if header.attributes.is_transactional() {
                is_open_by_producer.insert(producer, !header.attributes.is_control());
            }

            self.has_seen_compaction |= has_gap || is_compacted(&header);
            next = header.next_offset();
            decision.gap_end = gap_end;
            decision.batches.push(batch);
        }
        Ok(())
    }

    /// Checks the gap before a batch, which is followed by `rest`. Returns `false` if another fetch is needed.
    fn accept_gap(
        &mut self,
        header: &BatchHeader,
        rest: &Bytes,
        fetched: &Fetched,
        is_first: bool,
    ) -> Result<bool, StopReason> {
        let high_watermark = fetched.high_watermark;
        let following = BatchHeader::parse(rest).ok();
        let overlaps = following.is_some_and(|following| following.base_offset < header.next_offset());
        if overlaps || header.next_offset() > high_watermark {
            return Err(StopReason::CorruptBatch);
        }

        // A source passes over a batch whose base offset is too low. A fetch from the batch before it brings it along.
        let is_expected = self.position.is_compacted || self.has_seen_compaction;
        if is_first && !is_expected && self.comparison == Comparison::NotNeeded && self.comparable_batch().is_some() {
            self.comparison = Comparison::Due;
            return Ok(false);
        }

        if following.is_some() || header.next_offset() == high_watermark {
            Ok(true)
        } else if !is_first {
            Ok(false) // the next response begins with this batch, and so has room for the one that follows
        } else if is_expected || is_compacted(header) {
            Ok(true)
        } else if !fetched.is_first {
            Ok(false) // other partitions have taken the room for the batch that follows
        } else {
            Err(StopReason::CorruptBatch)
        }
    }
}

/// Splits off the next batch. Returns `None` if it is incomplete, which is normal at the end of a response.
fn split_batch(records: &mut Bytes) -> Result<Option<Batch>, StopReason> {
    if BatchHeader::parse(records).is_ok_and(|header| header.size() > MAX_BATCH_BYTES) {
        return Err(StopReason::OversizedBatch);
    }
    match Batch::split_from(records) {
        Ok(batch) => Ok(Some(batch)),
        Err(RecordError::Truncated { .. }) => Ok(None),
        Err(RecordError::OldFormat(_)) => Err(StopReason::OldFormat),
        Err(_) => Err(StopReason::CorruptBatch),
    }
}

/// Checks all that can be checked without decompressing a batch, and without looking at its neighbours.
fn check_batch(batch: &Batch, next_producer_id: ProducerId) -> Result<(), StopReason> {
    let header = batch.header();
    let offsets = i64::from(header.last_offset_delta) + 1;
    let has_valid_counts = offsets > 0 && (0..=offsets).contains(&i64::from(header.count));
    let is_marker = header.attributes.is_control() && header.count > 0;
    let is_readable = header.attributes.codec().is_ok() && (!is_marker || EndTxnMarker::from_batch(batch).is_some());
    if batch.verify().is_err() || !has_valid_counts || !is_readable {
        return Err(StopReason::CorruptBatch);
    }

    // M8: ids below the next one are allowed, because this cluster's own batches come back when it becomes the standby.
    // Leaders ignore their producer state after the promotion, in case they are another cluster's after all.
    let without_kind = |id: ProducerId| id.with_transactional_bit(false).0;
    let distance = without_kind(header.producer_id).saturating_sub(without_kind(next_producer_id));
    if header.has_producer() && (0..FUTURE_PRODUCER_IDS).contains(&distance) {
        return Err(StopReason::ProducerIdCollision);
    }
    Ok(())
}

/// Returns whether `time` was more than `age_ms` ago. A missing time is old.
fn is_older(time: Option<WallMillis>, now: WallMillis, age_ms: u64) -> bool {
    time.is_none_or(|time| u64::try_from(now.0.saturating_sub(time.0)).is_ok_and(|age| age > age_ms))
}

fn lacks_records(header: &BatchHeader) -> bool {
    header.count <= header.last_offset_delta
}

/// Returns whether compaction has rewritten a batch.
fn is_compacted(header: &BatchHeader) -> bool {
    lacks_records(header) || header.delete_horizon().is_some()
}

#[cfg(test)]
mod tests;
