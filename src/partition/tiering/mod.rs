//! A partition's side of tiered storage. `remote/mod.rs` defines the rules T1 to T9.
//!
//! ```text
//!   start            local start     remote end        log end
//!     ├───────────────────┼───────────────┤                │      in the store
//!                         ├───────────────┴────────────────┤      on this broker's disk
//! ```
//!
//! The *start* is what clients see. The *local start* is `Log::log_start`. They are the same unless the partition has a
//! remote log.

mod abort_check;
pub(super) mod adoption;
mod agreement;
pub(crate) mod cache;
mod chunk;
mod chunk_table;
mod epoch_history;
pub(crate) mod export;
mod lead;
pub(super) mod lead_state;
pub(super) mod lookup;
mod outcome;
pub(super) mod plan;
mod read;
pub(super) mod restart;
pub(super) mod restart_rules;
pub(super) mod start_state;

use std::sync::Arc;

use super::state::{Partition, PartitionInner};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::mutants::Mutant;
use crate::metadata::Image;
use crate::metadata::remote::RemoteLog;
use crate::metadata::saved_start::{SavedStart, TieringPhase};

impl PartitionInner {
    /// Returns the first offset that clients can read (T4). It can be above the local start, which follows it later.
    pub(super) fn start(&self) -> Offset {
        self.remote.map_or_else(|| self.log.log_start(), |remote| remote.start)
    }

    /// Returns the offset up to which records may be uploaded (T3).
    fn upload_limit(&self) -> Offset {
        if Mutant::OpenTransactionUploaded.is_enabled() {
            return self.role.high_watermark();
        }
        self.last_stable_offset()
    }

    /// Returns whether the start moves only through the metadata (T4).
    pub(super) fn is_tiered(&self) -> bool {
        self.settings.tiering.is_enabled || self.remote.is_some()
    }

    /// Returns whether the start no longer moves through the metadata, although the store may still have records.
    pub(super) fn has_left_tiering(&self) -> bool {
        self.saved_start.tiering != TieringPhase::Never && !self.is_tiered()
    }
}

impl Partition {
    /// Returns the first offset that clients can read, which may be in the store.
    pub fn start(&self) -> Offset {
        self.lock().start()
    }

    /// Returns the remote log as of the last metadata image that this replica has applied, unless it is removed.
    pub fn remote_log(&self) -> Option<RemoteLog> {
        self.lock().remote
    }

    pub(crate) fn saved_start(&self) -> SavedStart {
        self.lock().saved_start
    }

    /// Gives a replica that has just been opened the start from its checkpoint.
    pub(crate) fn recall_start(&self, start: SavedStart) {
        self.lock().saved_start = start;
    }

    /// Notes that the segment lists from before the end of tiering are about to be outdated by a compaction pass (T6).
    /// The pass may begin once the checkpoint has the saved start.
    pub(crate) fn note_compaction(&self) {
        let mut state = self.lock();
        state.saved_start = state.saved_start.outdating(state.untiered_at);
    }

    /// Notes that a leader is about to write a segment list that begins at `start`. Such a list can outlast metadata
    /// that has never committed it, so it may be written only once the checkpoint has the saved start (T6). Returns
    /// false if tiering has been switched off in the meantime.
    pub(crate) fn note_first_upload(&self, leader_epoch: LeaderEpoch, start: Offset) -> bool {
        let mut state = self.lock();
        if !state.is_tiered() {
            return false;
        }
        let tiered = SavedStart::NONE.moved_to(leader_epoch, start, TieringPhase::Active);
        state.saved_start = state.saved_start.merge(tiered);
        true
    }

    /// Takes the remote log from the metadata. Call this before applying a role from the same image, so that a new
    /// leader knows every upload that its predecessors have committed (T6).
    pub fn update_remote_log(self: &Arc<Self>, image: &Image) {
        let recorded = image.remote().log(self.topic, self.index);
        let remote = image.remote().live_log(self.topic, self.index);
        let assigned = image.topics().get(self.topic).and_then(|topic| topic.partition(self.index));
        {
            let mut state = self.lock();
            if let Some(assigned) = assigned {
                state.saved_start = state.saved_start.follow(&assigned.state, recorded);

                // Until its first election, recovered metadata can lack a later period of tiering.
                let has_ended = state.saved_start.tiering == TieringPhase::Ended && !assigned.state.awaits_recovery;
                if has_ended && remote.is_none() && !image.configs().is_tiering_enabled(self.topic) {
                    state.untiered_at = image.applied();
                }
            }
            if state.remote == remote {
                return;
            }
        }
        self.with_state(|state, effects| {
            state.remote = remote;

            // Once the metadata no longer has the start, it must survive the loss of the checkpoint, as after a trim.
            state.maintenance.was_trimmed |= remote.is_none();

            // A new start or a new upload may let local segments go.
            state.request_maintenance(self, effects);
            state.notify_followers(self, effects);
        });
    }
}
