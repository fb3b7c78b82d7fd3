//! Parking: holds appends on a follower that may become the leader in a moment.
//!
//! The leader's connection has just broken off and nobody has been elected yet. To refuse now would send the client to
//! a dead broker, or to a back-off longer than the election. So an append waits here, in the order of arrival, and is
//! made before any other once this replica leads; when somebody else does, the refusal names them.
//!
//! Invariants: what is parked is appended once or refused, and its client is told which; an idempotent producer's
//! batches keep their order; the bytes are bounded.
//! Absent on purpose: a clock. How long a client is held is for the API handler to decide.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::appends::Append;
use super::post_unlock::PostUnlock;
use super::producers::info_of;
use super::state::{Partition, Role, State};
use super::{NotLeaderReason, PartitionError, Produced};
use crate::base::ids::{LeaderEpoch, NodeId};
use crate::base::limits::PARKED_BYTES_MAX;
use crate::record::Batch;
use crate::replica::leader::Acks;
use crate::replica::producers::Verdict;

/// An append that waits for its partition to be led again. Dropping it takes it back.
pub struct Parked {
    partition: Arc<Partition>,
    number: u64,
    outcome: oneshot::Receiver<Result<Produced, PartitionError>>,
}

impl Partition {
    /// Whether a client should be held rather than refused: the leader may just have died, and nobody has taken over.
    pub fn awaits_leader(&self) -> bool {
        self.leader().is_some_and(|(leader, _)| self.context.suspects.contains(leader, self.context.now()))
    }

    /// Refuses a batch, for now, unless all that its producer has sent before it is known to be in the log.
    pub fn check_in_turn(&self, batch: &Batch) -> Result<(), PartitionError> {
        self.lock().check_in_turn(batch)
    }

    /// Appends the batches once this replica leads, or at once if it already does.
    pub fn park(self: &Arc<Self>, mut batches: Vec<Batch>, acks: Acks) -> Result<Parked, PartitionError> {
        self.within(|state, after| {
            let (answer, outcome) = oneshot::channel();
            state.parked.seen += 1;
            let number = state.parked.seen;
            if matches!(state.role, Role::Leading(_)) {
                let produced = state.produce_held(self, &mut batches, acks, after);
                after.produced(answer, produced);
            } else {
                let bytes: usize = batches.iter().map(Batch::size).sum();
                if state.parked.bytes + bytes > PARKED_BYTES_MAX {
                    let (leader, reason) = (state.leader_hint, NotLeaderReason::TooManyParked);
                    return Err(PartitionError::NotLeader { leader, reason });
                }
                state.parked.bytes += bytes;
                state.parked.waiting.push_back(Append { number, batches, acks, bytes, outcome: answer });
            }
            Ok(Parked { partition: Arc::clone(self), number, outcome })
        })
    }
}

impl Parked {
    /// Waits until the append is made or refused.
    pub async fn outcome(&mut self) -> Result<Produced, PartitionError> {
        let removed = Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Removed });
        (&mut self.outcome).await.unwrap_or(removed)
    }

    /// Waits no longer: what became of the append by now, or a refusal, after which it is never made.
    pub fn give_up(mut self) -> Result<Produced, PartitionError> {
        let leader = self.partition.take_back(self.number);
        let late = Err(PartitionError::NotLeader { leader, reason: NotLeaderReason::NotInTime });
        self.outcome.try_recv().unwrap_or(late)
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        self.partition.take_back(self.number);
    }
}

impl Partition {
    /// Takes an append back if it still waits; says who leads.
    fn take_back(&self, number: u64) -> Option<(NodeId, LeaderEpoch)> {
        let mut state = self.lock();
        if let Some(at) = state.parked.waiting.iter().position(|append| append.number == number)
            && let Some(append) = state.parked.waiting.remove(at)
        {
            state.parked.bytes -= append.bytes;
        }
        state.leader_hint
    }
}

impl State {
    /// This replica leads: what waited for it comes first.
    pub(super) fn append_parked(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        for Append { mut batches, acks, outcome, .. } in std::mem::take(&mut self.parked.waiting) {
            let produced = self.produce_held(partition, &mut batches, acks, after);
            after.produced(outcome, produced);
        }
        self.parked.bytes = 0;
        self.tell_readers(after);
    }

    fn produce_held(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        acks: Acks,
        after: &mut PostUnlock,
    ) -> Result<Produced, PartitionError> {
        batches.first().map_or(Ok(()), |batch| self.check_in_turn(batch))?;
        self.produce(partition, batches, acks, after)
    }

    /// Refuses a batch that may come before earlier ones of its producer. Those may have found no room to wait in, or
    /// have been appended by the leader that has stopped, and not have come here: their producer will send them again.
    /// If nothing is known of a producer, any sequence would be taken for its first, and those before it refused for
    /// good. A producer that has only been forgotten sends its batch again, too, and finds the leader.
    pub(super) fn check_in_turn(&self, batch: &Batch) -> Result<(), PartitionError> {
        let (header, committed) = (batch.header(), self.role.leading(self.leader_hint)?.high_watermark());
        let verdict = self.producers.check(&[info_of(batch)], committed);
        let is_unknown = header.has_producer() && header.base_sequence > 0 && !self.producers.knows(header.producer_id);
        if is_unknown || matches!(verdict, Verdict::OutOfOrderSequence { .. }) {
            return Err(PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::Overtaking });
        }
        Ok(())
    }

    /// Rejects the parked appends, because this replica has not become the leader.
    pub(super) fn refuse_parked(&mut self, after: &mut PostUnlock) {
        let Err(refusal) = self.role.leading(self.leader_hint).map(drop) else { return };
        for Append { outcome, .. } in std::mem::take(&mut self.parked.waiting) {
            after.produced(outcome, Err(refusal.clone()));
        }
        self.parked.bytes = 0;
        self.tell_readers(after);
    }
}
