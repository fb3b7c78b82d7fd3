//! Lets a coordinator append to and replay the partition that stores its records.
//!
//! ```text
//!   load:     replay_range ──► read_for_replay up to the log end
//!   standby:  the same up to the high watermark, repeated whenever the watch fires
//!   write:    append_in_epoch ──► apply ──► respond once committed
//!   read:     is_leader_in ──► respond
//! ```
//!
//! A coordinator writes only in the leader epoch in which it loaded its state, because in a later epoch the log may
//! hold records from other coordinators. Producer sequence numbers are not validated: only the coordinator writes here,
//! and transactional offset commits carry a producer id but no sequence. Like any transactional batch, they open the
//! transaction in this partition until its marker is written (`transactions.rs`).

use std::slice;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::time::Millis;
use crate::log::{ReadOutcome, ReadRequest};
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::{NotLeaderReason, PartitionError, Watch};
use crate::record::{Batch, NO_SEQUENCE, RecordError};

/// The offsets that bound a coordinator's replay of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplayRange {
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    /// The number of log truncations. If it changes, records that were already replayed may no longer exist.
    pub truncations: u64,
}

/// A chunk of the log from which a coordinator loads its state.
#[derive(Debug)]
pub struct ReplayChunk {
    /// The batches read. The first batch may start before the requested offset.
    pub batches: Vec<Batch>,
    /// The offset to read next. The caller has read everything once this reaches the end of the requested range.
    pub next: Offset,
}

impl Partition {
    /// Sets whether the partition rejects the batches of clients. A produce request may have been validated before its
    /// topic became internal, and an active coordinator would never replay a batch that is appended later.
    pub(crate) fn set_has_coordinator(&self, has_coordinator: bool) {
        self.lock().has_coordinator = has_coordinator;
    }

    /// Appends a coordinator's batch and returns its last offset. Fails unless this replica still leads in `epoch`.
    ///
    /// Succeeds even with too few in-sync replicas, but the batch is then not committed until there are enough. The
    /// caller must limit how long it waits and how much uncommitted data accumulates.
    ///
    /// # Errors
    /// Nothing is appended on error.
    /// - `NotLeader`: this replica is not the leader in `epoch`, or is isolated and its lease has expired.
    /// - `Mirrored`, `BeingPromoted`: the topic belongs to a mirror.
    /// - `Record(TooLarge)`: the batch exceeds the topic's `max.message.bytes`.
    /// - `InvalidProducerEpoch`: the batch belongs to a transaction of a fenced producer.
    /// - `NoSpace`, `Storage`: the disk is full or has failed.
    /// - `OutOfResources`: the process has run out of file descriptors or memory.
    pub fn append_in_epoch(self: &Arc<Self>, epoch: LeaderEpoch, batch: Batch) -> Result<Offset, PartitionError> {
        self.append_checked(epoch, batch, PartitionInner::check_size)
    }

    /// Returns the size of the largest batch that [`Self::append_in_epoch`] accepts.
    pub(crate) fn max_message_bytes(&self) -> usize {
        self.lock().settings.max_message_bytes
    }

    /// Like [`Self::append_in_epoch`], but ignores the topic's `max.message.bytes`.
    pub(crate) fn append_any_size(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        batch: Batch,
    ) -> Result<Offset, PartitionError> {
        self.append_checked(epoch, batch, |_, _| Ok(()))
    }

    fn append_checked(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        mut batch: Batch,
        check: fn(&PartitionInner, &Batch) -> Result<(), PartitionError>,
    ) -> Result<Offset, PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, effects| {
            state.check_leader_in(self, epoch, moment.now)?;
            state.check_client_writes()?;
            check(state, &batch)?;
            state.producers.check_epoch(batch.header().producer_id, batch.header().producer_epoch)?;
            if batch.header().base_sequence != NO_SEQUENCE {
                batch.set_base_sequence(NO_SEQUENCE); // so followers and later leaders skip sequence validation too
            }
            let (_, last) = state.append(self, slice::from_mut(&mut batch), epoch, moment, effects)?;
            Ok(last)
        })
    }

    /// Returns a receiver that completes when offset `last`, appended in `epoch`, is committed, or `None` if it already
    /// is. The receiver may get an error if this replica loses leadership first. That error does not mean that the
    /// record is lost, because the next leader may still commit it.
    pub fn commit_waiter(
        &self,
        epoch: LeaderEpoch,
        last: Offset,
    ) -> Option<oneshot::Receiver<Result<(), PartitionError>>> {
        let mut state = self.lock();
        if matches!(&state.role, Role::Leading(leader) if leader.core.leader_epoch() == epoch) {
            return state.wait_for_commit(last);
        }
        // The epoch has ended, so another leader's record may now be at that offset.
        let (sender, committed) = oneshot::channel();
        drop(sender.send(Err(state.resigned_error())));
        Some(committed)
    }

    /// Returns whether this replica still leads in `epoch` and is not cut off, so a coordinator may serve reads.
    pub fn is_leader_in(&self, epoch: LeaderEpoch) -> bool {
        let now = self.context.now();
        self.lock().check_leader_in(self, epoch, now).is_ok()
    }

    /// Returns the offsets available for replay. `watch` fires when the high watermark or the replica's role changes.
    /// On a leader, it also fires when the log start offset advances.
    pub fn replay_range(&self, watch: Option<&Arc<Watch>>) -> ReplayRange {
        let mut state = self.lock();
        if let Some(watch) = watch {
            state.watches.arm(watch);
        }
        let log_start = state.log.log_start();
        let log_end = state.log.log_end();
        let truncations = state.truncations;
        ReplayRange { log_start, high_watermark: state.role.high_watermark(), log_end, truncations }
    }

    /// Reads whole batches between `from` and `until`, committed or not. Returns the first batch even if it exceeds
    /// `max_bytes`. Blocks on disk I/O, so call it on a worker.
    ///
    /// On a follower, `until` must not exceed the high watermark, because later records may be truncated.
    pub fn read_for_replay(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
    ) -> Result<ReplayChunk, PartitionError> {
        let request = ReadRequest { from, until, max_bytes, at_least_one: true };
        let (reading, version) = {
            let mut state = self.lock();
            state.maintenance.used = true;
            let reading = state.log.read(&request).map_err(|error| self.on_locked_read_failed(error))?;
            (reading, state.log.version())
        };
        let slice = match self.finish_read(reading, version)? {
            ReadOutcome::Ready(slice) => slice,
            ReadOutcome::Cold(cold) => cold.run().map_err(|error| self.on_read_failed(version, error))?,
        };
        // An empty read means that no whole batch is left before `until`, so the replay is complete.
        let next = if slice.next > from { slice.next } else { until };
        Ok(ReplayChunk { batches: self.verify_batches(version, &slice)?, next })
    }
}

impl PartitionInner {
    pub(crate) fn check_leader_in(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
        now: Millis,
    ) -> Result<(), PartitionError> {
        match self.active_leader(partition, now)?.leader_epoch() == epoch {
            true => Ok(()),
            false => {
                Err(PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::EpochMismatch })
            }
        }
    }

    fn check_size(&self, batch: &Batch) -> Result<(), PartitionError> {
        let bytes = batch.size();
        let max = self.settings.max_message_bytes;
        if bytes > max { Err(RecordError::TooLarge { bytes, limit: max }.into()) } else { Ok(()) }
    }
}
