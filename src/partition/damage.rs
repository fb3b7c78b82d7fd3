//! Detects that a replica is damaged, which means that its log has lost records or cannot be read.
//!
//! Every read of a log passes its errors through this file. A damaged replica stays open and serves what is readable,
//! because it may be the last copy. The broker moves leadership away and rebuilds the replica, so a false report is
//! expensive. `log/damage.rs` explains how a read that raced with a change of the log is recognised.
//!
//! A read error can pass, for example after an outage of shared storage that has hit every replica. There is then no
//! intact replica to rebuild from, so a replica that stays damaged reads its log again until all of it is readable.

use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use super::state::Damage;
use super::{Partition, PartitionEffect, PartitionError};
use crate::base::executor::Worker;
use crate::base::fair_queue::FairQueue;
use crate::base::ids::Offset;
use crate::base::ledger::Owner;
use crate::base::read_origin::{FileOwner, is_unreadable};
use crate::log::{Compaction, CompactionStep, LogError, LogSlice, ReadRequest};
use crate::record::{Batch, check};

/// The time from a read error to the next attempt. Failing disks retry for a long time, which delays their other reads.
const RECHECK_PAUSE: Duration = Duration::from_secs(5);
/// How much of a log is read again in one step. The disk's other maintenance runs between the steps.
const RECHECK_STEP_BYTES: usize = 8 << 20;

/// The result of [`Partition::recheck_damage`].
pub(crate) enum Recheck {
    /// The replica is intact, or reading it again cannot help.
    NotNeeded,
    /// The next step is due after this time.
    ContinueIn(Duration),
    /// The whole log is readable again, so the replica no longer counts as damaged.
    Passed,
}

impl Partition {
    /// Marks this replica as damaged because records are corrupt or gone, and notifies the broker.
    ///
    /// This method does not take the partition lock, so it works whether or not the caller holds it.
    pub fn report_loss(&self, reason: impl Display) {
        self.report(Damage::Lost, reason);
    }

    fn report_error(&self, error: &LogError) {
        match error {
            LogError::Io { .. } => self.report(self.unreadable(None), error),
            _ => self.report_loss(error),
        }
    }

    fn unreadable(&self, unchecked: Option<Range<Offset>>) -> Damage {
        Damage::Unreadable { unchecked, due: self.context.now() + RECHECK_PAUSE }
    }

    /// Records damage, which also restarts a check that is under way. Only the first report reaches the broker.
    fn report(&self, damage: Damage, reason: impl Display) {
        {
            let mut known = self.damage();
            if *known == Some(Damage::Lost) || known.replace(damage).is_some() {
                return;
            }
        }
        tracing::error!(
            event = "partition.damaged", topic = %self.name, partition = %self.index, %reason,
            "found that a replica's log is damaged"
        );
        self.context.effects.push([PartitionEffect::Damaged(self.to_arc())]);
    }

    fn damage(&self) -> MutexGuard<'_, Option<Damage>> {
        self.damage.lock()
    }

    /// Returns whether this replica is damaged. Does not take the partition lock.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damage().is_some()
    }

    /// Reads the next part of a log that has had a read error, if that is due. Blocks on disk I/O.
    pub(crate) fn recheck_damage(&self) -> Recheck {
        let before = self.damage().clone();
        let Some(Damage::Unreadable { unchecked, due }) = before.clone() else { return Recheck::NotNeeded };
        let now = self.context.now();
        if now < due {
            return Recheck::ContinueIn(due.since(now));
        }
        let after = match self.verify_some(unchecked.clone()) {
            Ok(rest) if rest.is_empty() => None,
            Ok(rest) => Some(Damage::Unreadable { unchecked: Some(rest), due }),
            Err(_) => Some(self.unreadable(unchecked)),
        };
        let mut damage = self.damage();
        // A report that has arrived in the meantime takes precedence.
        if *damage == before {
            *damage = after;
        }
        if damage.is_none() { Recheck::Passed } else { Recheck::ContinueIn(Duration::ZERO) }
    }

    /// Reads and verifies the first batches of `offsets`, or of the whole log. Returns the offsets that remain.
    fn verify_some(&self, offsets: Option<Range<Offset>>) -> Result<Range<Offset>, PartitionError> {
        let (read, version, until) = {
            let mut state = self.lock();
            let start = state.log.log_start();
            let end = state.log.log_end();
            let (from, until) = offsets.map_or((start, end), |it| (it.start.max(start), it.end.min(end)));
            if from >= until {
                return Ok(from..until);
            }
            let request = ReadRequest { from, until: end, max_bytes: RECHECK_STEP_BYTES, at_least_one: true };
            (state.log.read_from_disk(&request)?, state.log.version(), until)
        };
        let slice = read.run()?;
        self.verify_batches(version, &slice)?;
        Ok(slice.next..until)
    }

    /// Handles the error of a read that ran under the partition lock, and so cannot have raced with a change.
    pub(super) fn on_locked_read_failed(&self, error: LogError) -> PartitionError {
        if error.is_damage() {
            self.report_error(&error);
        }
        self.to_read_error(error)
    }

    /// Handles the error of a read that was prepared when the log had the given version. Takes the partition lock.
    pub(super) fn on_read_failed(&self, version: u64, error: LogError) -> PartitionError {
        if error.is_damage() && self.is_unchanged_since(version) {
            self.report_error(&error);
        }
        self.to_read_error(error)
    }

    fn to_read_error(&self, error: LogError) -> PartitionError {
        if matches!(error, LogError::TooManyFiles { .. }) {
            self.context.warn_out_of_resources();
        }
        error.into()
    }

    fn is_unchanged_since(&self, version: u64) -> bool {
        self.lock().log.is_unchanged_since(version)
    }

    /// Parses batches that were read at the given version of the log, and verifies their checksums. A corrupt batch is
    /// a storage error, not a client error.
    pub(super) fn verify_batches(&self, version: u64, slice: &LogSlice) -> Result<Vec<Batch>, PartitionError> {
        let parts: Result<Vec<_>, _> = slice.parts.iter().cloned().map(check::from_leader).collect();
        parts.map(|parts| parts.concat()).map_err(|error| {
            let reason = format!("a batch before offset {} is corrupt: {error}", slice.next);
            if self.is_unchanged_since(version) {
                self.report_loss(&reason);
            }
            PartitionError::Storage(reason)
        })
    }

    /// Runs one step of a compaction pass, and reports damage in the segments that it reads. Blocks on disk I/O.
    pub(crate) fn step_compaction(&self, pass: &mut Compaction) -> Result<CompactionStep, LogError> {
        let step = pass.step();
        if let Err(error) = &step {
            let is_damaged = self.lock().log.is_source_damaged(pass, error);
            if is_damaged {
                self.report_error(error);
            }
        }
        step
    }
}

impl FileOwner for Partition {
    fn loader(&self) -> Arc<dyn Worker> {
        self.reader()
    }

    fn loader_turns(&self) -> Arc<FairQueue<Owner>> {
        self.read_turns()
    }

    fn on_read_error(&self, version: u64, error: &io::Error) {
        if is_unreadable(error) && self.is_unchanged_since(version) {
            self.report(self.unreadable(None), format!("failed to read a segment: {error}"));
        }
    }
}
