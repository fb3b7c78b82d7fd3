//! Log compaction, which keeps the latest record of each key and removes the records that it superseded.
//!
//! ```text
//!    log start            cleaned to              until          bound   log end
//!        │ clean              │ dirty               │ too recent   │         │
//!   ├────┴──────┬─────────────┼──────────┬──────────┼──────────────┼─────────┤
//!   │  segment  │   segment   │ segment  │ segment  │   segment    │ active  │
//!   └───────────┴─────────────┴──────────┴──────────┴──────────────┴─────────┘
//!        keys are collected from the dirty range; both the clean and the dirty range are rewritten
//! ```
//!
//! A pass has three stages. Each runs in small steps, so that a worker can be throttled and is never busy for long.
//!
//! 1. `key_scan.rs` finds the latest offset of every key in the dirty range, in bounded memory. If the map fills up,
//!    the pass covers a shorter range and another pass follows.
//! 2. `rewrite.rs` merges the retained records of small segments into one `.cleaned` file, with its indexes. A
//!    segment that keeps no record is merged with the next one of the pass, even if that is full.
//! 3. `swap.rs` replaces the source segments with that file, through a `.swap` file that recovery can complete after a
//!    crash. If the source segments have changed, the pass ends and records no progress.
//!
//! Aborted records are removed, and offsets never change. Like Kafka, compaction retains:
//! - the latest record of each key;
//! - a tombstone until its delete horizon, which compaction writes into the batch;
//! - the last batch of every producer, as an empty batch if necessary;
//! - a transaction marker while any record of the transaction remains, and then until its delete horizon.
//!
//! The last batch of a cleaned segment is also retained, so that the file itself shows its end offset. Unlike in Kafka,
//! so is the last batch of each leader epoch.
//!
//! Kafka sets a delete horizon in the first pass over a batch. Here, the delete retention starts only after all
//! replicas have finished that pass. Until then, a consumer can still read a deleted record from one of them, and it
//! must get the tombstone from whichever replica serves it next.
//!
//! Compaction never touches uncommitted or unflushed records, or the active segment. It holds the log's mutex only for
//! renames, and readers notice nothing except the removed records. It uses no memory maps and at most one thread per
//! log. The broker decides when to compact.

mod gaps;
mod key_scan;
mod offset_map;
mod pass;
mod rewrite;
mod swap;

use std::collections::BTreeMap;

pub use pass::{Compaction, CompactionStep};
pub use swap::CleanedSegment;

use super::segment::Segment;
use super::{Log, LogError};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, ProducerEpoch, ProducerId};

/// The compaction settings of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CleanerConfig {
    /// `min.cleanable.dirty.ratio`, in parts per million.
    pub min_dirty_ppm: u32,
    /// `min.compaction.lag.ms`
    pub min_lag_ms: i64,
    /// `max.compaction.lag.ms`
    pub max_lag_ms: i64,
    /// `delete.retention.ms`
    pub delete_retention_ms: i64,
}

/// The offset range of a log that is eligible for compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DirtyRange {
    pub from: Offset,
    pub until: Offset,
    pub clean_bytes: u64,
    pub dirty_bytes: u64,
    /// Whether dirty records have waited longer than `max.compaction.lag.ms`.
    pub is_overdue: bool,
    /// The log's generation when the range was chosen.
    pub(crate) generation: u64,
}

impl DirtyRange {
    /// Returns the ratio of dirty bytes to all bytes that a compaction pass would read, in parts per million.
    pub(crate) fn dirty_ppm(&self) -> u32 {
        let total = u128::from(self.clean_bytes + self.dirty_bytes).max(1);
        (u128::from(self.dirty_bytes) * 1_000_000 / total) as u32
    }

    /// Returns whether the log is dirty enough to compact, or is overdue for compaction.
    pub(crate) fn should_compact(&self, config: &CleanerConfig) -> bool {
        self.dirty_bytes > 0 && (self.is_overdue || self.dirty_ppm() > config.min_dirty_ppm)
    }
}

/// Identifies a producer's last batch, which compaction retains to preserve the producer's sequence number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LastBatch {
    pub epoch: ProducerEpoch,
    /// The batch's last offset, or `None` if only a transaction marker is known for the producer.
    pub last_offset: Option<Offset>,
}

/// The settings and producer state that the log's owner supplies to a compaction pass.
#[derive(Clone, Debug)]
pub(crate) struct CleanerInput {
    pub now: WallMillis,
    /// The memory limit of the offset map (Kafka's `log.cleaner.dedupe.buffer.size`).
    pub max_map_bytes: usize,
    /// The key of the offset map's hash function. Clients must not be able to predict it.
    pub map_secret: [u64; 2],
    pub config: CleanerConfig,
    pub producers: BTreeMap<ProducerId, LastBatch>,
    /// The offset up to which every replica has compacted its log. Later tombstones and transaction markers must be
    /// kept. A replica or a consumer that missed a tombstone would keep the deleted value, and one that missed a marker
    /// would apply the producer's next marker to the wrong transaction.
    pub all_cleaned_to: Offset,
    /// A time at which every replica had reached `all_cleaned_to`.
    pub all_cleaned_at: WallMillis,
}

impl Log {
    /// Returns the range to compact. `bound` must not exceed the high watermark or the last stable offset.
    pub(crate) fn dirty_range(
        &mut self,
        config: &CleanerConfig,
        bound: Offset,
        now: WallMillis,
    ) -> Result<DirtyRange, LogError> {
        self.check_usable()?;

        // A power loss can still remove an unflushed record. If it had already superseded an older one, the key would
        // be left without any value.
        let bound = bound.min(self.recovery_point);
        let from = self.first_dirty_offset();
        let generation = self.generation;
        let mut dirty = DirtyRange { from, until: from, clean_bytes: 0, dirty_bytes: 0, is_overdue: false, generation };

        // Progress is saved as a single offset, so the range ends at the first segment that is not eligible, even if
        // later ones are.
        let closed = self.segments.len() - 1;
        let ends: Vec<Offset> = self.segments.iter().skip(1).map(Segment::base).collect();
        for (segment, end) in self.segments[..closed].iter_mut().zip(ends) {
            let is_recent =
                config.min_lag_ms > 0 && now.0.saturating_sub(segment.newest_timestamp().0) < config.min_lag_ms;
            if end <= from {
                dirty.clean_bytes += segment.size();
                continue;
            }
            if end > bound || is_recent {
                break;
            }
            if dirty.dirty_bytes == 0 && segment.size() > 0 {
                let waited = now.0.saturating_sub(segment.first_timestamp(&self.dir)?.0);
                dirty.is_overdue = waited > config.max_lag_ms;
            }

            // A pass can stop inside a segment and merge it with all the clean ones. If that segment counted as dirty,
            // the log would always be the dirtiest, and no other would get its turn.
            let clean_bytes = if segment.base() < from { segment.estimate_bytes_before(&self.dir, from)? } else { 0 };
            dirty.clean_bytes += clean_bytes;
            dirty.dirty_bytes += segment.size() - clean_bytes;
            dirty.until = end;
        }
        Ok(dirty)
    }

    fn first_dirty_offset(&self) -> Offset {
        let first = self.segments.first().map_or(self.log_start, Segment::base);
        self.cleaned_to.clamp(first, self.log_end)
    }

    /// Returns the offset up to which the log has been compacted.
    pub(crate) fn cleaned_to(&self) -> Offset {
        self.cleaned_to
    }

    /// Returns the offset below which compaction may have removed records, here or on the leader that sent them. If an
    /// unclean election truncates a follower below this offset, the follower must copy the whole log again.
    pub(crate) fn compacted_to(&self) -> Offset {
        self.cleaned_to.max(self.cleaning_to)
    }

    /// Restores the compacted offset from the log directory's checkpoint.
    pub(crate) fn set_cleaned_to(&mut self, offset: Offset) {
        self.cleaned_to = offset.min(self.log_end);
        self.cleaning_to = self.cleaned_to;
    }

    /// Makes the next pass scan the keys from `offset` again. Those records still count as possibly compacted.
    pub(crate) fn mark_dirty_from(&mut self, offset: Offset) {
        self.cleaned_to = self.cleaned_to.min(offset);
    }

    /// Notes that records may have been removed because of newer ones below `offset`, before this log was opened or on
    /// the leader from which it was copied.
    pub(crate) fn assume_compacted_to(&mut self, offset: Offset) {
        self.cleaning_to = self.cleaning_to.max(offset.min(self.log_end));
    }

    /// Returns the offset below which tombstones and transaction markers may have expired, here or on the leader that
    /// sent the records. It is only an upper bound, and does not show that any record has been removed.
    pub(crate) fn expired_to(&self) -> Offset {
        self.expired_to
    }

    /// Notes that tombstones and transaction markers below `offset` may be missing.
    pub(crate) fn allow_expiry_to(&mut self, offset: Offset) {
        self.expired_to = self.expired_to.max(offset);
    }

    /// Notes that the next records come from a leader in whose log tombstones below `leader_expired_to` may be missing.
    pub(crate) fn inherit_expiry(&mut self, leader_expired_to: Offset) {
        self.forget_expiry_past_end();
        self.allow_expiry_to(leader_expired_to);
    }

    /// Forgets what an earlier leader had compacted past the end of an unfinished copy. After an unclean election,
    /// other records take those offsets.
    pub(crate) fn forget_expiry_past_end(&mut self) {
        self.expired_to = self.expired_to.min(self.log_end);
    }

    /// Records how far the log is compacted after a finished pass, and returns whether that offset advanced. Does
    /// nothing if the log was truncated during the pass, because the scanned offsets may now hold different records.
    pub(crate) fn finish_compaction(&mut self, pass: &Compaction, cleaned_to: Offset) -> bool {
        let has_advanced = self.generation == pass.generation && cleaned_to > self.cleaned_to;
        if has_advanced {
            self.cleaned_to = cleaned_to;
        }
        has_advanced
    }
}

#[cfg(test)]
mod tests;
