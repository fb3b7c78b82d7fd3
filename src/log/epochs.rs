//! The leader epoch cache, which stores the start offset of each epoch. Replicas use it to find where their logs
//! diverge (KIP-101, KIP-279).
//!
//! Epochs strictly increase and start offsets never decrease. An epoch without records may have an entry.
//!
//! Elections compare logs by their last epoch, even if it has no records. Such an entry shows that the log has every
//! record that the epoch's leader started with, which that leader can commit without writing any (Raft's "figure 8").

use std::collections::VecDeque;
use std::sync::Arc;

use super::segment::dir::SegmentDir;
use super::{LogError, checkpoint};
use crate::base::disk::{Disk, File, KeptFile};
use crate::base::ids::{LeaderEpoch, Offset};

/// A leader epoch and its start offset. The epoch may have no records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochStart {
    pub epoch: LeaderEpoch,
    pub start: Offset,
}

/// The result of an epoch lookup: the largest known epoch not above the requested epoch, and its end offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogEpochEnd {
    pub epoch: LeaderEpoch,
    pub end: Offset,
}

#[derive(Default)]
pub(super) struct EpochCache {
    entries: Vec<EpochStart>,
    /// The epochs and start offsets that the leader sent for records that this follower has yet to replicate.
    expected: Vec<EpochStart>,
    /// Whether the entries have changed since the checkpoint file was written.
    dirty: bool,
    file: FileState,
}

/// The state of the checkpoint file, which decides how a flush makes it durable.
#[derive(Default)]
enum FileState {
    #[default]
    Synced,
    /// The previous process may not have synced the file. Until `store` is called, nothing relies on it being durable.
    Inherited,
    /// An inherited file must become durable. The flush writes it again, because an earlier write error may be lost.
    RewriteDue,
    /// The file has been written but not yet synced.
    Written(KeptFile),
}

impl EpochCache {
    pub(super) fn entries(&self) -> &[EpochStart] {
        &self.entries
    }

    pub(super) fn last(&self) -> Option<EpochStart> {
        self.entries.last().copied()
    }

    /// Records the start offset of `epoch`. Does nothing unless `epoch` is newer than every recorded epoch.
    pub(super) fn begin(&mut self, epoch: LeaderEpoch, start: Offset) {
        if self.last().is_none_or(|last| epoch > last.epoch) {
            self.entries.push(EpochStart { epoch, start });
            self.dirty = true;
        }
    }

    /// Returns the epoch that contains `offset` and all later epochs.
    pub(super) fn entries_from(&self, offset: Offset) -> &[EpochStart] {
        let first = self.entries.partition_point(|entry| entry.start < offset);
        let starts_at_offset = self.entries.get(first).is_some_and(|entry| entry.start == offset);
        &self.entries[if starts_at_offset { first } else { first.saturating_sub(1) }..]
    }

    pub(super) fn set_expected(&mut self, epochs: Vec<EpochStart>) {
        self.expected = epochs;
    }

    /// Records the leader epoch of the next batch. First records any earlier epochs that the partition leader reported
    /// and this log lacks. Such an epoch has no batches: it never had records, or compaction removed them.
    pub(super) fn advance_to_batch(&mut self, epoch: LeaderEpoch, base: Offset) {
        let last = self.last();
        let is_known = |entry: &&EpochStart| last.is_some_and(|last| entry.epoch <= last.epoch);
        let in_gap = |entry: &&EpochStart| entry.start <= base && entry.epoch <= epoch;
        let skipped: Vec<_> = self.expected.iter().skip_while(is_known).take_while(in_gap).copied().collect();
        for entry in skipped {
            self.begin(entry.epoch, last.map_or(entry.start, |last| last.start.max(entry.start)));
        }
        self.begin(epoch, base);
    }

    /// Records the epochs that, according to the partition leader, start at `log_end`.
    pub(super) fn advance_to_end(&mut self, log_end: Offset) {
        let first = self.expected.partition_point(|entry| entry.start < log_end);
        for index in first..self.expected.partition_point(|entry| entry.start <= log_end) {
            self.begin(self.expected[index].epoch, log_end);
        }
    }

    /// Returns the largest known epoch <= the requested epoch, and its end offset. See [`super::Log::epoch_end`].
    pub(super) fn end_of(&self, epoch: LeaderEpoch, log_end: Offset) -> Option<LogEpochEnd> {
        let later = self.entries.partition_point(|entry| entry.epoch <= epoch);
        let end = match self.entries.get(later) {
            Some(next) => next.start,
            None if self.last()?.epoch == epoch => log_end,
            None => return None,
        };
        // An epoch older than every entry has had its records deleted. It ended no later than the first entry's start.
        let floor = later.checked_sub(1).and_then(|index| self.entries.get(index));
        Some(LogEpochEnd { epoch: floor.map_or(epoch, |floor| floor.epoch), end })
    }

    /// Returns the epoch of the record at `offset`.
    pub(super) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|entry| entry.start <= offset);
        Some(self.entries.get(after.checked_sub(1)?)?.epoch)
    }

    /// Removes the epochs that start at or after `end`. An epoch that starts exactly at `end` has no records, and
    /// keeping it would make a follower repeatedly ask its leader for that epoch's end offset.
    pub(super) fn truncate_end(&mut self, end: Offset) {
        let kept = self.entries.partition_point(|entry| entry.start < end);
        self.dirty |= kept < self.entries.len();
        self.entries.truncate(kept);
    }

    /// Removes the epochs that end at or before `start`, and moves the first remaining epoch's start up to `start`.
    pub(super) fn truncate_start(&mut self, start: Offset) {
        let removed = self.entries.partition_point(|entry| entry.start <= start).saturating_sub(1);
        self.entries.drain(..removed);
        self.dirty |= removed > 0;
        if let Some(first) = self.entries.first_mut()
            && first.start < start
        {
            first.start = start;
            self.dirty = true;
        }
    }

    /// Replaces all entries up to the last epoch of `earlier`, which must not begin after any of the later entries.
    pub(super) fn replace_first(&mut self, earlier: Self) {
        for entry in std::mem::replace(&mut self.entries, earlier.entries) {
            self.begin(entry.epoch, entry.start);
        }
        self.dirty = true;
    }

    pub(super) fn clear(&mut self) {
        self.dirty |= !self.entries.is_empty();
        self.entries.clear();
    }

    /// Writes the checkpoint file if the entries changed. Call this before writing the first batch of an epoch, or a
    /// process crash could leave batches whose epoch has no recorded start offset.
    pub(super) fn store(&mut self, dir: &SegmentDir) -> Result<(), LogError> {
        if self.dirty {
            self.write(dir)?;
        } else if matches!(self.file, FileState::Inherited) {
            // The file already has these entries, and only a flush can make it durable. Replacing it here would block a
            // reactor once for every partition that catches up after a crash.
            self.file = FileState::RewriteDue;
        }
        Ok(())
    }

    fn write(&mut self, dir: &SegmentDir) -> Result<Arc<dyn File>, LogError> {
        let text = checkpoint::encode_epochs(&self.entries);
        let file = dir.replace(&dir.epochs_path(), text.as_bytes())?;
        self.file = FileState::Written(dir.disk.keep_open(&file));
        self.dirty = false;
        Ok(file)
    }

    /// Returns whether the entries differ from the checkpoint file.
    pub(super) fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Forces the next `store` to write the checkpoint file.
    pub(super) fn mark_dirty(&mut self) {
        self.dirty = true;
    }

    /// Makes the next flush rewrite and sync the checkpoint file, along with its directory. This is needed because the
    /// previous broker process may have exited without syncing them.
    pub(super) fn mark_inherited(&mut self) {
        if matches!(self.file, FileState::Synced) {
            self.file = FileState::Inherited;
        }
    }

    pub(super) fn is_unsynced(&self) -> bool {
        matches!(self.file, FileState::RewriteDue | FileState::Written(_))
    }

    /// Returns the checkpoint file if it needs a sync. A file that has been closed is written again, because a write
    /// error on it may never be reported.
    pub(super) fn file_to_sync(&mut self, dir: &SegmentDir) -> Result<Option<Arc<dyn File>>, LogError> {
        if !self.is_unsynced() {
            return Ok(None);
        }
        match self.written_file() {
            Some(file) => Ok(Some(file)),
            None => self.write(dir).map(Some),
        }
    }

    /// Records that `file` is durable, unless a newer checkpoint file has been written since.
    pub(super) fn mark_synced(&mut self, file: &Arc<dyn File>) {
        if self.written_file().is_some_and(|last| Arc::ptr_eq(&last, file)) {
            self.file = FileState::Synced;
        }
    }

    /// Returns the unsynced checkpoint file, if this process has written it and the disk has kept it open.
    fn written_file(&self) -> Option<Arc<dyn File>> {
        let FileState::Written(kept) = &self.file else { return None };
        kept.get()
    }
}

/// Rebuilds the epoch cache during recovery from the checkpoint file and the batches. In a conflict, the batches win.
pub(super) struct EpochRebuilder {
    stored: Vec<EpochStart>,
    rebuilt: EpochCache,
    /// The checkpoint entries that no batch has confirmed or contradicted yet.
    pending: VecDeque<EpochStart>,
    /// The end offset of the last scanned batch.
    end: Offset,
    /// The base offset of the segment that is being scanned.
    segment_base: Offset,
    /// Whether a batch has had an older epoch than the checkpoint gives for its offset.
    has_older_batch: bool,
}

impl EpochRebuilder {
    pub(super) fn new(stored: Vec<EpochStart>) -> Self {
        let pending = stored.clone().into();
        let rebuilt = EpochCache::default();
        Self { pending, stored, rebuilt, end: Offset(0), segment_base: Offset(0), has_older_batch: false }
    }

    pub(super) fn enter_segment(&mut self, base: Offset) {
        self.segment_base = base;
    }

    pub(super) fn first_stored(&self) -> Option<LeaderEpoch> {
        self.stored.first().map(|first| first.epoch)
    }

    /// Notes that recovery scans batches from `offset`. Checkpoint entries up to that offset are accepted unverified.
    pub(super) fn start_scan(&mut self, offset: Offset) {
        while let Some(entry) = self.pending.pop_front_if(|entry| entry.start <= offset) {
            self.rebuilt.begin(entry.epoch, entry.start);
        }
        self.end = offset;
    }

    pub(super) fn last(&self) -> Option<LeaderEpoch> {
        self.rebuilt.last().map(|last| last.epoch)
    }

    pub(super) fn has_older_batch(&self) -> bool {
        self.has_older_batch
    }

    pub(super) fn add_batch(&mut self, epoch: LeaderEpoch, base: Offset, next: Offset) {
        while let Some(entry) = self.pending.pop_front_if(|entry| entry.start <= base) {
            // Drop a checkpoint entry that starts inside a batch or has a newer epoch than the next batch. Keep one
            // that starts in an offset gap, because compaction may have removed its records.
            if entry.start >= self.end && entry.epoch <= epoch {
                self.rebuilt.begin(entry.epoch, entry.start);
            }
            self.has_older_batch |= entry.epoch > epoch;
        }

        // Compaction keeps the last batch of each epoch, so a gap before a batch belongs to that batch's epoch. A gap
        // between two segments is damage. Unless the checkpoint has an entry in it, it stays with the earlier epoch, so
        // that a follower's read reveals it.
        let gap_start = self.end.max(self.segment_base);
        let start = self.rebuilt.last().map_or(gap_start, |last| last.start.max(gap_start));
        self.rebuilt.begin(epoch, start);
        self.end = next;
    }

    /// Returns the rebuilt epoch cache for a log that ends at `end`.
    pub(super) fn finish(mut self, end: Offset) -> EpochCache {
        // A gap between the last batch and an empty last segment keeps its entries, like any other gap. Its offsets
        // would otherwise go to an earlier epoch, and a follower that has those records would seem to diverge.
        let last_gap = self.end..self.segment_base;

        // No batch has confirmed the remaining entries. One that starts exactly at the log end is an epoch without
        // records, which elections need. One that starts later would claim records that this log has lost.
        for entry in self.pending {
            if entry.start == end || (entry.start < end && last_gap.contains(&entry.start)) {
                self.rebuilt.begin(entry.epoch, entry.start);
            }
        }
        self.rebuilt.entries.retain(|entry| entry.start <= end);

        self.rebuilt.dirty = self.rebuilt.entries != self.stored;
        self.rebuilt
    }
}

#[cfg(test)]
mod tests;
