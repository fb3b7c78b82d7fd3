//! Producing: one append under the lock, and a wait for the high watermark outside of it.

use std::slice;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::post_unlock::PostUnlock;
use super::producers::info_of;
use super::state::{Partition, State};
use super::{Moment, NotLeaderReason, PartitionError, Produced};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::record::Batch;
use crate::replica::leader::{Acks, Leader};
use crate::replica::producers::{BatchInfo, Verdict};

impl Partition {
    /// Appends batches that were checked, or finds that they are in the log already.
    ///
    /// What comes back waits for the high watermark without a deadline: how long a client waits is for the API handler
    /// to decide.
    pub fn produce(self: &Arc<Self>, mut batches: Vec<Batch>, acks: Acks) -> Result<Produced, PartitionError> {
        self.within(|state, after| state.produce(self, &mut batches, acks, after))
    }

    /// Like `produce`, for batches of several requests that came together: each has an outcome of its own, in their
    /// order.
    pub fn produce_each(
        self: &Arc<Self>,
        mut batches: Vec<Batch>,
        acks: Acks,
    ) -> Vec<Result<Produced, PartitionError>> {
        self.within(|state, after| state.produce_each(self, &mut batches, acks, after))
    }
}

impl State {
    pub(super) fn produce(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        acks: Acks,
        after: &mut PostUnlock,
    ) -> Result<Produced, PartitionError> {
        let moment = partition.context.moment();
        let (epoch, verdict) = self.judge(partition, batches, acks, moment.now)?;
        let (base, last) = match verdict {
            Verdict::Append => self.append(partition, batches, epoch, moment, after)?,
            Verdict::Duplicate { base_offset, last_offset, .. } => (base_offset, last_offset),
            Verdict::OutOfOrderSequence { expected } => {
                return Err(PartitionError::OutOfOrderSequence { expected: expected.0 });
            }
            Verdict::InvalidProducerEpoch { .. } => return Err(PartitionError::InvalidProducerEpoch),
            Verdict::TooManyProducers => return Err(PartitionError::TooManyProducers),
        };
        Ok(self.produced(base, last, batches.first(), acks))
    }

    /// One write for all batches if all of them may be appended; otherwise each is checked and appended by itself.
    fn produce_each(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        acks: Acks,
        after: &mut PostUnlock,
    ) -> Vec<Result<Produced, PartitionError>> {
        if batches.len() > 1 && self.append_together(partition, batches, acks, after) {
            let appended = batches.iter().map(|batch| {
                let header = batch.header();
                Ok(self.produced(header.base_offset, header.last_offset(), Some(batch), acks))
            });
            return appended.collect();
        }
        let mut coming_again = Vec::new();
        let produce = |batch: &mut Batch| {
            // Why one was refused may be over a moment later, and the next of its producer must not overtake it.
            let producer = batch.header().has_producer().then(|| batch.header().producer_id);
            if let Some((_, refusal)) = coming_again.iter().find(|(of, _)| Some(*of) == producer) {
                self.check_in_turn(batch).map_err(|_| PartitionError::clone(refusal))?;
            }
            let produced = self.produce(partition, slice::from_mut(batch), acks, after);
            let refusal = produced.as_ref().err().filter(|error| error.code().is_retriable());
            coming_again.extend(producer.zip(refusal.cloned()));
            produced
        };
        batches.iter_mut().map(produce).collect()
    }

    /// Appends all batches, if they may follow each other and fit into a segment; or none. Says which.
    fn append_together(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        acks: Acks,
        after: &mut PostUnlock,
    ) -> bool {
        let moment = partition.context.moment();
        let bytes: usize = batches.iter().map(Batch::size).sum();
        let records: i64 = batches.iter().map(|batch| i64::from(batch.header().last_offset_delta) + 1).sum();
        if bytes > self.settings.log.segment_bytes as usize || records > i64::from(i32::MAX) {
            return false;
        }
        let Ok((epoch, Verdict::Append)) = self.judge(partition, batches, acks, moment.now) else { return false };
        let wanted_room = self.wants_room;
        let is_done = self.append(partition, batches, epoch, moment, after).is_ok();
        if !is_done {
            self.wants_room = wanted_room; // there may be enough for some of them
        }
        is_done
    }

    /// Whether these batches, in this order, may be appended here, and in which epoch.
    fn judge(
        &self,
        partition: &Partition,
        batches: &[Batch],
        acks: Acks,
        now: Millis,
    ) -> Result<(LeaderEpoch, Verdict), PartitionError> {
        let leader = self.writable(partition, now)?;
        leader.may_append(acks)?;
        let infos: Vec<BatchInfo> = batches.iter().map(info_of).collect();
        let verdict = self.producers.check(&infos, leader.high_watermark());
        if verdict == Verdict::Append {
            self.check_transactions(&infos)?;
        }
        Ok((leader.leader_epoch(), verdict))
    }

    /// The leader's core, if this replica leads and is not cut off for longer than its lease.
    pub(super) fn writable(&self, partition: &Partition, now: Millis) -> Result<&Leader, PartitionError> {
        let leader = self.role.leading(self.leader_hint)?;
        match leader.is_cut_off() && partition.context.lease.is_over(now) {
            true => Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::CutOff }),
            false => Ok(leader),
        }
    }

    fn produced(&mut self, base: Offset, last: Offset, first: Option<&Batch>, acks: Acks) -> Produced {
        let stamped = first.filter(|batch| batch.header().attributes.has_append_time());
        Produced {
            base,
            append_time: stamped.map(|batch| batch.header().max_timestamp),
            log_start: self.log.log_start(),
            committed: (acks == Acks::All).then(|| self.wait_for_commit(last)).flatten(),
        }
    }

    /// Appends batches that may be appended in this epoch, in which this replica leads.
    pub(super) fn append(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        epoch: LeaderEpoch,
        moment: Moment,
        after: &mut PostUnlock,
    ) -> Result<(Offset, Offset), PartitionError> {
        // What little room there may be is for checkpoints: without them nothing could be deleted.
        if self.wants_room {
            return Err(PartitionError::NoSpace);
        }
        let marks = self.marks();
        let appended = self.log.append(batches, epoch, moment.wall);
        let appended = self.on_appended(partition, appended, batches, marks, moment, after)?;
        partition.traffic.on_append(batches);
        Ok((appended.base, appended.last))
    }

    /// A receiver that is told when this offset is committed; none if it already is.
    pub(super) fn wait_for_commit(&mut self, last: Offset) -> Option<oneshot::Receiver<Result<(), PartitionError>>> {
        if self.role.high_watermark() > last || Mutant::AckBeforeReplication.lives() {
            return None;
        }
        let (done, committed) = oneshot::channel();
        self.writers.make_room(oneshot::Sender::is_closed);
        self.writers.wait(last, done);
        Some(committed)
    }
}
