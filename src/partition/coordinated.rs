//! What a group or transaction coordinator needs of the partition that it keeps its records in.
//!
//! ```text
//!   load:     replay_range, then read_for_replay up to the log's end        standby:  the same up to the high
//!   change:   append_in(epoch) ──► apply ──► answer when it is committed              watermark, again whenever
//!   no change: leads_in(epoch) ──► answer                                             the watch fires
//! ```
//!
//! A coordinator has loaded its state in one leader epoch, and it writes in that epoch only: in a later one others may
//! have written what it does not know. Producers' sequences are not judged: only the coordinator writes here, and
//! offsets that are committed in a transaction carry a producer id without a running sequence. They open the
//! transaction here as any batch of it does, until its marker comes (`transactions.rs`).

use std::slice;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::state::{Partition, Role, State};
use super::{NotLeaderReason, PartitionError, Watch};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::time::Millis;
use crate::log::{Read, ReadRequest, Slice};
use crate::record::{Batch, NO_SEQUENCE, RecordError, check};

/// Between which offsets a coordinator finds its records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplayRange {
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    /// Changes whenever records were cut off the log: what was replayed before may be gone.
    pub truncations: u64,
}

/// Batches that a coordinator loads its state from.
#[derive(Debug)]
pub struct Replay {
    /// The first may begin before the offset that was asked for.
    pub batches: Vec<Batch>,
    /// Where to read on. All was read when this has reached the `until` of the call.
    pub next: Offset,
}

impl Partition {
    /// Appends a batch of the coordinator that loaded its state in this leader epoch, and says where its last record
    /// is; an error means that nothing was appended.
    ///
    /// - `NotLeader`: this replica does not lead in this epoch, or it is cut off and its lease is over;
    /// - `Record(TooLarge)`: the batch exceeds the topic's `max.message.bytes`;
    /// - `InvalidProducerEpoch`: it belongs to a transaction of a producer that was replaced since;
    /// - `NoSpace`, `Storage`: the disk is full, or failed.
    ///
    /// It is not refused for want of in-sync replicas, but then it is not committed before there are enough: the caller
    /// decides how long to wait, and how much may pile up.
    pub fn append_in(self: &Arc<Self>, epoch: LeaderEpoch, batch: Batch) -> Result<Offset, PartitionError> {
        self.append_checked(epoch, batch, State::check_size)
    }

    /// Like [`Self::append_in`], but ignores the topic's `max.message.bytes`.
    pub fn append_unlimited_in(self: &Arc<Self>, epoch: LeaderEpoch, batch: Batch) -> Result<Offset, PartitionError> {
        self.append_checked(epoch, batch, |_, _| Ok(()))
    }

    fn append_checked(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        mut batch: Batch,
        check: fn(&State, &Batch) -> Result<(), PartitionError>,
    ) -> Result<Offset, PartitionError> {
        let moment = self.context.moment();
        self.within(|state, after| {
            state.check_leads_in(self, epoch, moment.now)?;
            check(state, &batch)?;
            state.producers.check_epoch(batch.header().producer_id, batch.header().producer_epoch)?;
            if batch.header().base_sequence != NO_SEQUENCE {
                batch.number(NO_SEQUENCE); // followers and later leaders must not judge by it either
            }
            let (_, last) = state.append(self, slice::from_mut(&mut batch), epoch, moment, after)?;
            Ok(last)
        })
    }

    /// Completes when everything up to and with this offset, which was appended in this leader epoch, is committed, or
    /// with an error when this replica stops leading first; then it may still be committed by the next leader. Nothing
    /// if it is committed already.
    pub fn when_committed(
        &self,
        epoch: LeaderEpoch,
        last: Offset,
    ) -> Option<oneshot::Receiver<Result<(), PartitionError>>> {
        let mut state = self.lock();
        if matches!(&state.role, Role::Leading(leader) if leader.core.leader_epoch() == epoch) {
            return state.wait_for_commit(last);
        }
        // Another leader's record may be at that place by now.
        let (told, committed) = oneshot::channel();
        drop(told.send(Err(state.resigned())));
        Some(committed)
    }

    /// Whether this replica leads in this epoch and is not cut off: for what a coordinator answers without a write.
    pub fn leads_in(&self, epoch: LeaderEpoch) -> bool {
        let now = self.context.now();
        self.lock().check_leads_in(self, epoch, now).is_ok()
    }

    /// Between which offsets there is something to replay. The watch, if there is one, fires when the high watermark or
    /// the log's start moves and when this replica's role changes, whether it leads or follows.
    pub fn replay_range(&self, watch: Option<&Arc<Watch>>) -> ReplayRange {
        let mut state = self.lock();
        if let Some(watch) = watch {
            state.watches.arm(watch);
        }
        let (log_start, log_end) = (state.log.log_start(), state.log.log_end());
        let truncations = state.truncations;
        ReplayRange { log_start, high_watermark: state.role.high_watermark(), log_end, truncations }
    }

    /// Reads whole batches from one offset up to another, whether they are committed or not; at least one, if there is
    /// any, though it alone exceeds `bytes_max`. Waits for the disk: for a worker.
    ///
    /// A follower must not be asked for more than its high watermark: what lies behind may be truncated.
    pub fn read_for_replay(&self, from: Offset, until: Offset, bytes_max: usize) -> Result<Replay, PartitionError> {
        let request = ReadRequest { from, until, bytes_max, at_least_one: true };
        let reading = {
            let mut state = self.lock();
            state.maintenance.used = true;
            state.log.read(&request)?
        };
        let slice = match self.read_on(reading, request)? {
            Read::Ready(slice) => slice,
            Read::Cold(cold) => cold.run()?,
        };
        // Nothing was read and nothing was skipped: the next batch, if there is one, reaches `until`.
        let next = if slice.next > from { slice.next } else { until };
        Ok(Replay { batches: batches_of(slice)?, next })
    }
}

impl State {
    pub(super) fn check_leads_in(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
        now: Millis,
    ) -> Result<(), PartitionError> {
        match self.writable(partition, now)?.leader_epoch() == epoch {
            true => Ok(()),
            false => Err(PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::OtherEpoch }),
        }
    }

    fn check_size(&self, batch: &Batch) -> Result<(), PartitionError> {
        let (bytes, most) = (batch.size(), self.settings.message_bytes_max);
        if bytes > most { Err(RecordError::TooLarge { bytes, most }.into()) } else { Ok(()) }
    }
}

/// Each part of a slice holds whole batches. Damaged ones are the disk's fault, not that of whoever wrote them.
fn batches_of(slice: Slice) -> Result<Vec<Batch>, PartitionError> {
    let parts = slice.parts.into_iter().map(check::from_leader);
    let batches: Result<Vec<_>, _> = parts.collect();
    Ok(batches.map_err(|error| PartitionError::Storage(error.to_string()))?.concat())
}
