//! Detects that a replica is damaged, which means that its log has lost records or cannot be read.
//!
//! Every read of a log passes its errors through this file. A damaged replica stays open and serves what is readable,
//! because it may be the last copy. The broker moves leadership away and rebuilds the replica, so a false report is
//! expensive. `log/damage.rs` explains how a read that raced with a change of the log is recognised.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use super::{Partition, PartitionEffect, PartitionError};
use crate::base::executor::Worker;
use crate::base::read_origin::{FileOwner, is_unreadable};
use crate::log::{Compaction, CompactionStep, LogError, LogSlice};
use crate::record::{Batch, check};

impl Partition {
    /// Marks this replica as damaged and notifies the broker. Only the first call has an effect.
    ///
    /// This method does not take the partition lock, so it works whether or not the caller holds it.
    pub(crate) fn report_damage(&self, reason: impl Display) {
        let reason: Arc<str> = reason.to_string().into();
        if self.damage.set(Arc::clone(&reason)).is_err() {
            return;
        }
        tracing::error!(
            event = "partition.damaged", topic = %self.name, partition = %self.index, %reason,
            "found that a replica's log is damaged"
        );
        self.context.effects.push([PartitionEffect::Damaged(self.to_arc())]);
    }

    /// Returns the reason why this replica is damaged, if it is. Takes no lock.
    pub(crate) fn damage(&self) -> Option<&Arc<str>> {
        self.damage.get()
    }

    /// Handles the error of a read that ran under the partition lock, and so cannot have raced with a change.
    pub(super) fn on_locked_read_failed(&self, error: LogError) -> PartitionError {
        if error.is_damage() {
            self.report_damage(&error);
        }
        error.into()
    }

    /// Handles the error of a read that was prepared when the log had the given version. Takes the partition lock.
    pub(super) fn on_read_failed(&self, version: u64, error: LogError) -> PartitionError {
        if error.is_damage() {
            self.report_damage_if_unchanged(version, &error);
        }
        error.into()
    }

    fn report_damage_if_unchanged(&self, version: u64, reason: impl Display) {
        let is_unchanged = self.lock().log.is_unchanged_since(version);
        if is_unchanged {
            self.report_damage(reason);
        }
    }

    /// Parses batches that were read at the given version of the log, and verifies their checksums. A corrupt batch is
    /// a storage error, not a client error.
    pub(super) fn verify_batches(&self, version: u64, slice: &LogSlice) -> Result<Vec<Batch>, PartitionError> {
        let parts: Result<Vec<_>, _> = slice.parts.iter().cloned().map(check::from_leader).collect();
        parts.map(|parts| parts.concat()).map_err(|error| {
            let reason = format!("a batch before offset {} is corrupt: {error}", slice.next);
            self.report_damage_if_unchanged(version, &reason);
            PartitionError::Storage(reason)
        })
    }

    /// Runs one step of a compaction pass, and reports damage in the segments that it reads. Blocks on disk I/O.
    pub(crate) fn step_compaction(&self, pass: &mut Compaction) -> Result<CompactionStep, LogError> {
        let step = pass.step();
        if let Err(error) = &step {
            let is_damaged = self.lock().log.is_source_damaged(pass, error);
            if is_damaged {
                self.report_damage(error);
            }
        }
        step
    }
}

impl FileOwner for Partition {
    fn loader(&self) -> Arc<dyn Worker> {
        self.reader()
    }

    fn on_read_error(&self, version: u64, error: &io::Error) {
        if is_unreadable(error) {
            self.report_damage_if_unchanged(version, format!("failed to read a segment: {error}"));
        }
    }
}
