//! Parking: what a client asks of a replica that does not lead, but may in a moment; or of one that leads, but not for
//! long.
//!
//! The leader's connection has just broken off and nobody has been elected yet. To refuse now would send the client to
//! a dead broker, or to a back-off longer than the election. So an append waits here, in the order of arrival, and is
//! made before any other once this replica leads; when somebody else does, the refusal names them. A leader that stops
//! parks appends for the next one, too (`broker/passing.rs`).
//!
//! Invariants: what is parked is appended once or refused, and its client is told which; an idempotent producer's
//! batches keep their order; the bytes are bounded.
//! Absent on purpose: a clock. How long a client is held is for the API handler to decide.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::appends::Append;
use super::effects::PartitionEffect;
use super::hand_over::HandOver;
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

    /// Whether appends that come here are passed on, because another replica leads or will in a moment.
    pub fn is_passed_on(&self) -> bool {
        let hand_over = &self.context.hand_over;
        hand_over.passes_on(|| self.context.now()) && {
            let state = self.lock();
            state.is_held(hand_over) || matches!(state.role, Role::Following(_)) && state.leader_hint.is_some()
        }
    }

    /// The leader, and what it is to append instead of this replica, in order of arrival. None ends the passing on:
    /// nothing waits, or no other replica leads.
    pub fn next_to_pass_on(&self) -> Option<((NodeId, LeaderEpoch), Vec<Append>)> {
        let mut state = self.lock();
        let leader = state.leader_hint.filter(|_| matches!(state.role, Role::Following(_)));
        let leader = leader.filter(|_| !state.parked.waiting.is_empty());
        if leader.is_none() {
            state.parked.passes_on = false;
        }
        let leader = leader?;
        state.parked.bytes = 0;
        Some((leader, std::mem::take(&mut state.parked.waiting).into()))
    }

    /// Refuses a batch, for now, unless all that its producer has sent before it is known to be in the log.
    pub fn check_in_turn(&self, batch: &Batch) -> Result<(), PartitionError> {
        self.lock().check_in_turn(self, batch)
    }

    /// Appends what was held for another leader, if this replica still leads.
    pub fn release(self: &Arc<Self>) {
        self.within(|state, after| state.append_held(self, after));
    }

    /// Has batches appended once this replica leads; at once, if it does already and is to go on. They come from a
    /// client or, passed on, from the leader before this one.
    pub fn park(self: &Arc<Self>, mut batches: Vec<Batch>, acks: Acks) -> Result<Parked, PartitionError> {
        self.within(|state, after| {
            state.append_held(self, after);
            let (answer, outcome) = oneshot::channel();
            state.parked.seen += 1;
            let number = state.parked.seen;
            if matches!(state.role, Role::Leading(_)) && !state.is_held(&self.context.hand_over) {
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
                state.pass_on(self, after);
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
    /// Whether appends are held for the next leader: not without another in-sync replica, since none could take over.
    fn is_held(&self, hand_over: &HandOver) -> bool {
        let Role::Leading(leader) = &self.role else { return false };
        hand_over.holds() && leader.core.isr().len() > 1
    }

    /// If this replica goes on leading, appends what was held for another leader, before anything that arrives now.
    pub(super) fn append_held(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        let is_to_go_on = matches!(self.role, Role::Leading(_)) && !self.is_held(&partition.context.hand_over);
        if is_to_go_on && !self.parked.waiting.is_empty() {
            self.append_parked(partition, after);
        }
    }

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
        batches.first().map_or(Ok(()), |batch| self.check_in_turn(partition, batch))?;
        self.produce(partition, batches, acks, after)
    }

    /// Refuses a batch that may come before earlier ones of its producer. Those may have found no room to wait in, or
    /// have been appended by the leader that has stopped, and not have come here: their producer will send them again.
    /// If nothing is known of a producer, any sequence would be taken for its first, and those before it refused for
    /// good. A producer that has only been forgotten sends its batch again, too, and finds the leader.
    pub(super) fn check_in_turn(&self, partition: &Partition, batch: &Batch) -> Result<(), PartitionError> {
        let (header, committed) = (batch.header(), self.role.leading(self.leader_hint)?.high_watermark());
        let verdict = self.producers.check(&[info_of(batch)], committed, partition.context.now());
        let is_unknown = header.has_producer() && header.base_sequence > 0 && !self.producers.knows(header.producer_id);
        if is_unknown || matches!(verdict, Verdict::OutOfOrderSequence { .. }) {
            return Err(PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::Overtaking });
        }
        Ok(())
    }

    /// Emits a `PartitionEffect::PassOn` if appends wait, this broker is stopping and another replica leads.
    fn pass_on(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        let context = &partition.context;
        let is_wanted = context.hand_over.passes_on(|| context.now()) && !self.parked.waiting.is_empty();
        let is_led = self.leader_hint.is_some() && matches!(self.role, Role::Following(_));
        if is_wanted && is_led && !self.parked.passes_on {
            self.parked.passes_on = true;
            after.effect(PartitionEffect::PassOn(Arc::clone(partition)));
        }
    }

    /// This replica does not lead: what waits is refused, unless it is passed on to the leader.
    pub(super) fn refuse_parked(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        self.pass_on(partition, after);
        if self.parked.passes_on {
            return self.tell_readers(after);
        }
        let Err(refusal) = self.role.leading(self.leader_hint).map(drop) else { return };
        for Append { outcome, .. } in std::mem::take(&mut self.parked.waiting) {
            after.produced(outcome, Err(refusal.clone()));
        }
        self.parked.bytes = 0;
        self.tell_readers(after);
    }
}
