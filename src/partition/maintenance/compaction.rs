//! The partition's side of log compaction: starts a compaction pass and swaps in the cleaned segments.
//!
//! Each replica compacts independently, below its high watermark and before the first open transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::ids::{Offset, ProducerId};
use crate::log::{CleanedSegment, CleanerInput, Compaction, DeletedFiles, DirtyRange, LastBatch};
use crate::partition::PartitionError;
use crate::partition::state::{Partition, Role};
use crate::replica::producers::ProducerRow;

impl Partition {
    /// Returns the dirty range of the log, if the topic is compacted and the range is worth compacting.
    pub fn dirty_range(&self) -> Result<Option<DirtyRange>, PartitionError> {
        let wall = self.context.wall();
        let mut state = self.lock();
        let Some(rules) = state.settings.cleanup.compact else { return Ok(None) };
        if state.maintenance.compaction_stalled_at == Some(state.log.active_base()) {
            return Ok(None);
        }
        let bound = state.last_stable_offset();
        let dirty = state.log.dirty_range(&rules, bound, wall)?;
        Ok(dirty.should_compact(&rules).then_some(dirty))
    }

    /// Starts a compaction pass over the dirty range, or returns `None` if the topic is no longer compacted. The
    /// recovery point checkpoint must be made durable between `dirty_range` and this call.
    pub fn begin_compaction(
        &self,
        dirty: &DirtyRange,
        max_key_bytes: usize,
    ) -> Result<Option<Compaction>, PartitionError> {
        let now = self.context.wall();
        let mut state = self.lock();
        let Some(rules) = state.settings.cleanup.compact else { return Ok(None) };
        let producers = last_batches(&state.producers.export());
        let is_fully_replicated = match &state.role {
            Role::Leading(leader) => leader.core.is_fully_replicated(),
            Role::Following(follower) => follower.core.is_fully_replicated(),
            Role::Changing => false,
        };
        let input = CleanerInput { now, max_map_bytes: max_key_bytes, config: rules, producers, is_fully_replicated };
        Ok(Some(state.log.begin_compaction(dirty, input)?))
    }

    /// Replaces the source segments with a cleaned segment and returns them for deletion. Returns `None` if the log has
    /// changed, which ends the pass. Blocks on disk I/O, but not while holding the lock.
    pub fn swap_segments(&self, mut cleaned: CleanedSegment) -> Result<Option<DeletedFiles>, PartitionError> {
        if !self.lock().log.stage_swap(&mut cleaned)? {
            return Ok(None);
        }
        if let Err(error) = cleaned.sync() {
            self.lock().log.cancel_swap()?;
            return Err(error.into());
        }
        Ok(self.lock().log.finish_swap(cleaned)?)
    }

    /// Suspends compaction until a new segment is rolled, because an immediate retry would hit the same error.
    pub fn on_compaction_failed(self: &Arc<Self>) {
        self.with_state(|state, _| state.maintenance.compaction_stalled_at = Some(state.log.active_base()));
    }

    /// Records the end of a compaction pass and schedules maintenance, since more may be left to compact. If the pass
    /// made no progress (a transaction ends only in the active segment), suspends compaction until the next roll.
    pub fn finish_compaction(self: &Arc<Self>, pass: &Compaction, cleaned_to: Offset) {
        self.with_state(|state, after| {
            if state.log.finish_compaction(pass, cleaned_to) {
                state.request_maintenance(self, after);
            } else {
                state.maintenance.compaction_stalled_at = Some(state.log.active_base());
            }
        });
    }
}

fn last_batches(rows: &[ProducerRow]) -> BTreeMap<ProducerId, LastBatch> {
    // A producer's rows are in ascending order, so the map keeps its last row.
    let last = |row: &ProducerRow| LastBatch {
        epoch: row.producer_epoch,
        last_offset: (row.last_offset.0 >= 0).then_some(row.last_offset),
    };
    rows.iter().map(|row| (row.producer_id, last(row))).collect()
}
