//! Restores the leader epochs of the records that have returned to the start of a log.
//!
//! A log drops old epochs as soon as its start offset advances, but that offset becomes durable only with the next
//! checkpoint. A crash in between, or a lost checkpoint, brings the records back without their epochs. A comparison
//! with another replica would then find that the two logs diverge at their very start (R2).
//!
//! Compaction keeps the last batch of each epoch, so a gap belongs to the epoch that follows it. In a log that Kafka
//! has compacted, that is only a guess. If it is wrong, a follower, a mirror or a remote log that ends in the gap seems
//! to diverge. With the opposite guess, a follower could keep and serve records that were never committed.

use crate::base::ids::{LeaderEpoch, Offset};
use crate::log::epochs::{EpochCache, EpochStart};
use crate::log::reader::describe_gap;
use crate::log::{Log, LogError, ReadRequest};

impl Log {
    /// Finds the epochs of the batches before `first_stored`, the first epoch in the checkpoint file. Reads nothing if
    /// that epoch begins at the log start.
    ///
    /// Changes nothing if those batches are damaged. As in all flushed segments, the first read reports that.
    pub(super) fn restore_first_epochs(&mut self, first_stored: Option<LeaderEpoch>) -> Result<(), LogError> {
        // Validation may have added some earlier epochs. They are searched again, because it has trusted the start of
        // the first stored epoch, which may have moved into a gap together with the log start.
        let entries = self.epochs.entries();
        let first_known = entries.iter().find(|entry| Some(entry.epoch) == first_stored).or(entries.first());
        match self.read_epochs_before(first_known.copied()) {
            Ok(Some(earlier)) => self.epochs.replace_first(earlier),
            Err(error) if !error.is_damage() => return Err(error),
            Ok(None) | Err(_) => {}
        }
        Ok(())
    }

    /// Returns the missing epochs, followed by the first known one. Returns `None` if there are no batches without an
    /// epoch, or if their epochs are out of order.
    fn read_epochs_before(&mut self, first_known: Option<EpochStart>) -> Result<Option<EpochCache>, LogError> {
        let end = first_known.map_or(self.log_end, |first| first.start);
        let mut earlier = EpochCache::default();
        let mut start = self.log_start;
        while let Some(epoch) = self.read_epoch(start, end)? {
            // No checksum covers an epoch, so only the order can reveal a damaged one.
            let is_too_low = earlier.last().is_some_and(|last| epoch <= last.epoch);
            if is_too_low || first_known.is_some_and(|first| epoch > first.epoch) {
                return Ok(None);
            }
            earlier.begin(epoch, start);
            start = self.search_epoch_end(epoch, start, end)?;
        }

        if earlier.last().is_none() {
            return Ok(None);
        }
        if let Some(first) = first_known {
            earlier.begin(first.epoch, start);
        }
        Ok(Some(earlier))
    }

    /// Returns the offset after the last batch of `epoch`, or `end` if that is lower. The batch at or after `start` has
    /// that epoch. This is a binary search, because the records that have returned may be most of a large log.
    fn search_epoch_end(&mut self, epoch: LeaderEpoch, start: Offset, end: Offset) -> Result<Offset, LogError> {
        let mut inside = start;
        let mut beyond = end;
        while beyond.0 - inside.0 > 1 {
            let middle = inside.plus((beyond.0 - inside.0) / 2);
            if self.read_epoch(middle, end)? == Some(epoch) {
                inside = middle;
            } else {
                beyond = middle;
            }
        }
        Ok(beyond)
    }

    /// Returns the epoch of the first batch that has an offset in `from..end`.
    fn read_epoch(&mut self, from: Offset, end: Offset) -> Result<Option<LeaderEpoch>, LogError> {
        if from >= end {
            return Ok(None);
        }
        let view = self.view(&ReadRequest::all(from))?;
        let Some((_, header)) = view.find_batch(from)? else {
            return Err(view.corrupt(view.size, describe_gap(from, view.next)));
        };
        Ok((header.base_offset < end).then_some(header.leader_epoch))
    }
}
