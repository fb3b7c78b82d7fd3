//! Parks produce requests on a follower that may be about to become the leader.
//!
//! After the leader's connection drops, rejecting a request would send the client to a dead broker or into a backoff
//! longer than the election. Instead, appends are queued in arrival order and run first if this replica is elected. If
//! another replica is elected, the error names the new leader.
//!
//! A parked append is either appended once or rejected, and its client gets the result. An idempotent producer's
//! batches keep their order, and the queue size is bounded in bytes. The API handler enforces the timeout.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::appends::QueuedAppend;
use super::producer_state::batch_info;
use crate::base::ids::{LeaderEpoch, NodeId};
use crate::base::limits::MAX_PARKED_BYTES;
use crate::partition::post_unlock::PostUnlock;
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::{AppendResult, NotLeaderReason, PartitionError};
use crate::record::Batch;
use crate::replica::leader::Acks;
use crate::replica::producers::BatchCheck;

/// A handle to an append that is waiting for a leader election. Dropping the handle cancels the append.
pub struct ParkedAppend {
    partition: Arc<Partition>,
    id: u64,
    outcome: oneshot::Receiver<Result<AppendResult, PartitionError>>,
}

impl Partition {
    /// Returns whether the leader may have just failed, in which case requests should be parked instead of rejected.
    pub fn awaits_leader(&self) -> bool {
        self.leader().is_some_and(|(leader, _)| self.context.suspects.contains(leader, self.context.now()))
    }

    /// Rejects a batch with a retriable error unless all earlier batches of its producer are known to be in the log.
    pub fn check_order(&self, batch: &Batch) -> Result<(), PartitionError> {
        self.lock().check_order(batch)
    }

    /// Appends the batches once this replica leads, or at once if it already does.
    pub fn park(self: &Arc<Self>, mut batches: Vec<Batch>, acks: Acks) -> Result<ParkedAppend, PartitionError> {
        self.with_state(|state, after| {
            let (reply, outcome) = oneshot::channel();
            state.parked.last_id += 1;
            let id = state.parked.last_id;
            if matches!(state.role, Role::Leading(_)) {
                let result = state.produce_parked(self, &mut batches, acks, after);
                after.reply_parked(reply, result);
            } else {
                let bytes: usize = batches.iter().map(Batch::size).sum();
                if state.parked.bytes + bytes > MAX_PARKED_BYTES {
                    let (leader, reason) = (state.leader_hint, NotLeaderReason::TooManyParked);
                    return Err(PartitionError::NotLeader { leader, reason });
                }
                state.parked.bytes += bytes;
                state.parked.queue.push_back(QueuedAppend { id, batches, acks, bytes, reply: reply });
            }
            Ok(ParkedAppend { partition: Arc::clone(self), id, outcome })
        })
    }
}

impl ParkedAppend {
    /// Waits until the append completes or is rejected.
    pub async fn outcome(&mut self) -> Result<AppendResult, PartitionError> {
        let removed = Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Removed });
        (&mut self.outcome).await.unwrap_or(removed)
    }

    /// Stops waiting. Returns the result if the append has finished; otherwise cancels it and returns an error.
    pub fn cancel(mut self) -> Result<AppendResult, PartitionError> {
        let leader = self.partition.cancel_parked(self.id);
        let timed_out = Err(PartitionError::NotLeader { leader, reason: NotLeaderReason::TimedOut });
        self.outcome.try_recv().unwrap_or(timed_out)
    }
}

impl Drop for ParkedAppend {
    fn drop(&mut self) {
        self.partition.cancel_parked(self.id);
    }
}

impl Partition {
    /// Removes a parked append if it is still queued, and returns the current leader if known.
    fn cancel_parked(&self, id: u64) -> Option<(NodeId, LeaderEpoch)> {
        let mut state = self.lock();
        if let Some(at) = state.parked.queue.iter().position(|append| append.id == id)
            && let Some(append) = state.parked.queue.remove(at)
        {
            state.parked.bytes -= append.bytes;
        }
        state.leader_hint
    }
}

impl PartitionInner {
    /// Appends the parked batches after this replica becomes the leader, ahead of any new request.
    pub(crate) fn append_parked(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        for QueuedAppend { mut batches, acks, reply: outcome, .. } in std::mem::take(&mut self.parked.queue) {
            let result = self.produce_parked(partition, &mut batches, acks, after);
            after.reply_parked(outcome, result);
        }
        self.parked.bytes = 0;
        self.wake_readers(after);
    }

    fn produce_parked(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        acks: Acks,
        after: &mut PostUnlock,
    ) -> Result<AppendResult, PartitionError> {
        batches.first().map_or(Ok(()), |batch| self.check_order(batch))?;
        self.produce(partition, batches, acks, after)
    }

    /// Rejects a batch that could overtake earlier batches of its producer.
    ///
    /// Earlier batches may not have fit in the parking queue, or the old leader may not have replicated them, so the
    /// producer will retry them. For an unknown producer, any sequence would be accepted as the first, and the earlier
    /// batches would then be rejected permanently. A producer whose state has merely expired also retries, and then
    /// finds the leader.
    pub(crate) fn check_order(&self, batch: &Batch) -> Result<(), PartitionError> {
        let (header, committed) = (batch.header(), self.role.as_leader(self.leader_hint)?.high_watermark());
        let verdict = self.producers.check(&[batch_info(batch)], committed);
        let is_unknown =
            header.has_producer() && header.base_sequence > 0 && !self.producers.contains(header.producer_id);
        if is_unknown || matches!(verdict, BatchCheck::OutOfOrderSequence { .. }) {
            return Err(PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::OutOfOrder });
        }
        Ok(())
    }

    /// Rejects the parked appends, because this replica has not become the leader.
    pub(crate) fn reject_parked(&mut self, after: &mut PostUnlock) {
        let Err(error) = self.role.as_leader(self.leader_hint).map(drop) else { return };
        for QueuedAppend { reply: outcome, .. } in std::mem::take(&mut self.parked.queue) {
            after.reply_parked(outcome, Err(error.clone()));
        }
        self.parked.bytes = 0;
        self.wake_readers(after);
    }
}
