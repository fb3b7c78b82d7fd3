//! Handles produce requests: appends under the partition lock, then waits for the high watermark without it.

use std::slice;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::producer_state::batch_info;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::partition::post_unlock::PostUnlock;
use crate::partition::state::{Partition, PartitionInner};
use crate::partition::{AppendResult, Moment, NotLeaderReason, PartitionError};
use crate::record::Batch;
use crate::replica::leader::{Acks, Leader};
use crate::replica::producers::{BatchCheck, BatchInfo};

impl Partition {
    /// Appends validated batches, or returns their original offsets if they are duplicates.
    ///
    /// The commit receiver in the result has no deadline. The API handler enforces the request timeout.
    pub fn produce(self: &Arc<Self>, mut batches: Vec<Batch>, acks: Acks) -> Result<AppendResult, PartitionError> {
        self.with_state(|state, after| state.produce(self, &mut batches, acks, after))
    }

    /// Like `produce`, but for batches from several requests. Returns one result per batch, in order.
    pub fn produce_each(
        self: &Arc<Self>,
        mut batches: Vec<Batch>,
        acks: Acks,
    ) -> Vec<Result<AppendResult, PartitionError>> {
        self.with_state(|state, after| state.produce_each(self, &mut batches, acks, after))
    }
}

impl PartitionInner {
    pub(crate) fn produce(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        acks: Acks,
        after: &mut PostUnlock,
    ) -> Result<AppendResult, PartitionError> {
        let moment = partition.context.moment();
        let (epoch, verdict) = self.validate_append(partition, batches, acks, moment.now)?;
        let (base, last) = match verdict {
            BatchCheck::Append => self.append(partition, batches, epoch, moment, after)?,
            BatchCheck::Duplicate { base_offset, last_offset, .. } => (base_offset, last_offset),
            BatchCheck::OutOfOrderSequence { expected } => {
                return Err(PartitionError::OutOfOrderSequence { expected: expected.0 });
            }
            BatchCheck::InvalidProducerEpoch { .. } => return Err(PartitionError::InvalidProducerEpoch),
            BatchCheck::TooManyProducers => return Err(PartitionError::TooManyProducers),
        };
        Ok(self.append_result(base, last, batches.first(), acks))
    }

    /// Appends all batches in one write if possible. Otherwise validates and appends each batch separately.
    fn produce_each(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        acks: Acks,
        after: &mut PostUnlock,
    ) -> Vec<Result<AppendResult, PartitionError>> {
        if batches.len() > 1 && self.append_together(partition, batches, acks, after) {
            let appended = batches.iter().map(|batch| {
                let header = batch.header();
                Ok(self.append_result(header.base_offset, header.last_offset(), Some(batch), acks))
            });
            return appended.collect();
        }
        let mut retriable = Vec::new();
        let produce = |batch: &mut Batch| {
            // A retriable error may clear at any time, so stop the producer's next batch from overtaking the failed
            // one.
            let producer = batch.header().has_producer().then(|| batch.header().producer_id);
            if let Some((_, rejection)) = retriable.iter().find(|(id, _)| Some(*id) == producer) {
                self.check_order(batch).map_err(|_| PartitionError::clone(rejection))?;
            }
            let result = self.produce(partition, slice::from_mut(batch), acks, after);
            let rejection = result.as_ref().err().filter(|error| error.code().is_retriable());
            retriable.extend(producer.zip(rejection.cloned()));
            result
        };
        batches.iter_mut().map(produce).collect()
    }

    /// Appends all batches in one write if they are valid in sequence and fit in a segment. Returns whether it did.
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
        let Ok((epoch, BatchCheck::Append)) = self.validate_append(partition, batches, acks, moment.now) else {
            return false;
        };
        let was_full = self.is_disk_full;
        let is_done = self.append(partition, batches, epoch, moment, after).is_ok();
        if !is_done {
            self.is_disk_full = was_full; // some of the batches may still fit individually
        }
        is_done
    }

    /// Decides whether the batches may be appended in this order. Also returns the current leader epoch.
    fn validate_append(
        &self,
        partition: &Partition,
        batches: &[Batch],
        acks: Acks,
        now: Millis,
    ) -> Result<(LeaderEpoch, BatchCheck), PartitionError> {
        let leader = self.active_leader(partition, now)?;
        leader.may_append(acks)?;
        let infos: Vec<BatchInfo> = batches.iter().map(batch_info).collect();
        let verdict = self.producers.check(&infos, leader.high_watermark());
        if verdict == BatchCheck::Append {
            self.check_transactions(&infos)?;
        }
        Ok((leader.leader_epoch(), verdict))
    }

    /// Returns the leader state machine, unless this replica is not the leader or is isolated with an expired lease.
    pub(crate) fn active_leader(&self, partition: &Partition, now: Millis) -> Result<&Leader, PartitionError> {
        let leader = self.role.as_leader(self.leader_hint)?;
        match leader.is_isolated() && partition.context.lease.is_expired(now) {
            true => Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Isolated }),
            false => Ok(leader),
        }
    }

    fn append_result(&mut self, base: Offset, last: Offset, first: Option<&Batch>, acks: Acks) -> AppendResult {
        let stamped = first.filter(|batch| batch.header().attributes.has_append_time());
        AppendResult {
            base,
            append_time: stamped.map(|batch| batch.header().max_timestamp),
            log_start: self.log.log_start(),
            committed: (acks == Acks::All).then(|| self.wait_for_commit(last)).flatten(),
        }
    }

    /// Appends validated batches as the leader of `epoch`, and returns their first and last offsets.
    pub(crate) fn append(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        epoch: LeaderEpoch,
        moment: Moment,
        after: &mut PostUnlock,
    ) -> Result<(Offset, Offset), PartitionError> {
        // Leave any remaining disk space for checkpoints, without which no segment can be deleted.
        if self.is_disk_full {
            return Err(PartitionError::NoSpace);
        }
        let marks = self.watermarks();
        let appended = self.log.append(batches, epoch, moment.wall);
        let appended = self.on_appended(partition, appended, batches, marks, moment, after)?;
        partition.traffic.on_append(batches);
        Ok((appended.base, appended.last))
    }

    /// Returns a receiver that completes when offset `last` is committed, or `None` if it already is.
    pub(crate) fn wait_for_commit(&mut self, last: Offset) -> Option<oneshot::Receiver<Result<(), PartitionError>>> {
        if self.role.high_watermark() > last || Mutant::AckBeforeReplication.is_enabled() {
            return None;
        }
        let (done, committed) = oneshot::channel();
        self.commit_waiters.purge_if_full(oneshot::Sender::is_closed);
        self.commit_waiters.wait(last, done);
        Some(committed)
    }
}
