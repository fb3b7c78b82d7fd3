//! Handles produce requests: appends under the partition lock, releases the lock, and waits for the high watermark. A
//! follower that may soon become the leader holds the request until the election ends (see [`ParkedAppend`]).

use std::sync::Arc;
use std::{io, slice};

use tokio::sync::oneshot;

use super::appends::QueuedAppend;
use super::transactions::batch_info;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::log::{AppendInfo, LogError};
use crate::partition::effects::{PartitionEffect, PostUnlock};
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::{AppendResult, Moment, NotLeaderReason, PartitionError};
use crate::record::Batch;
use crate::replication_rules::follower::Watermarks;
use crate::replication_rules::leader::{Acks, Leader};
use crate::replication_rules::producers::{BatchCheck, BatchInfo, ProducerStamp};

/// Bytes of batches that one partition holds while it waits for a leader. Further batches are rejected.
const MAX_PARKED_BYTES: usize = 4 * 1024 * 1024;

impl Partition {
    /// Appends validated batches in the cluster's name, or returns their original offsets if they are duplicates.
    ///
    /// The commit receiver in the result has no deadline. The API handler enforces the request timeout.
    pub fn produce(self: &Arc<Self>, mut batches: Vec<Batch>, acks: Acks) -> Result<AppendResult, PartitionError> {
        self.with_state(|state, effects| state.produce(self, &mut batches, acks, &Owner::CLUSTER, effects))
    }

    /// Like `produce`, but for several requests of `writer`. Returns one result per batch, in order.
    pub fn produce_each(
        self: &Arc<Self>,
        mut batches: Vec<Batch>,
        acks: Acks,
        writer: &Owner,
    ) -> Vec<Result<AppendResult, PartitionError>> {
        self.with_state(|state, effects| state.produce_each(self, &mut batches, acks, writer, effects))
    }

    /// Returns whether the leader may have just failed. If so, requests should wait for the election rather than fail.
    pub fn awaits_leader(&self) -> bool {
        self.leader().is_some_and(|(leader, _)| self.context.suspects.contains(leader, self.context.now()))
    }

    /// Fails with a retriable error if an earlier batch from the same producer may be missing from the log.
    pub(crate) fn check_order(&self, batch: &Batch) -> Result<(), PartitionError> {
        self.lock().check_order(batch)
    }

    /// Appends the batches now if this replica is the leader. Otherwise queues them until it becomes the leader.
    pub fn park(
        self: &Arc<Self>,
        mut batches: Vec<Batch>,
        acks: Acks,
        writer: &Owner,
    ) -> Result<ParkedAppend, PartitionError> {
        self.with_state(|state, effects| {
            let (reply, outcome) = oneshot::channel();
            state.parked.last_id += 1;
            let id = state.parked.last_id;
            if matches!(state.role, Role::Leading(_)) {
                let result = state.produce_parked(self, &mut batches, acks, writer, effects);
                effects.reply_parked(reply, result);
            } else {
                let bytes: usize = batches.iter().map(Batch::size).sum();
                if state.parked.bytes + bytes > MAX_PARKED_BYTES {
                    let leader = state.leader_hint;
                    let reason = NotLeaderReason::TooManyParked;
                    return Err(PartitionError::NotLeader { leader, reason });
                }
                state.parked.bytes += bytes;
                state.parked.queue.push_back(QueuedAppend { id, batches, acks, writer: writer.clone(), bytes, reply });
            }
            Ok(ParkedAppend { partition: Arc::clone(self), id, outcome })
        })
    }

    /// Cancels an append that is waiting for a leader election, and returns the current leader if known.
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
    pub(crate) fn produce(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        acks: Acks,
        writer: &Owner,
        effects: &mut PostUnlock,
    ) -> Result<AppendResult, PartitionError> {
        let moment = partition.context.moment();
        let (epoch, verdict) = self.validate_append(partition, batches, acks, moment.now)?;
        let (base, last) = match verdict {
            BatchCheck::Append => {
                let admitted = self.admit_producers(partition, batches, writer)?;
                let offsets = self.append(partition, batches, epoch, moment, effects)?;
                self.hold_charges(admitted);
                offsets
            }
            BatchCheck::Duplicate { base_offset, last_offset, timestamp } => {
                // The retry was stamped with the current time, but consumers see the original's.
                let mut result = self.append_result(base_offset, last_offset, batches.first(), acks);
                result.append_time = result.append_time.map(|_| WallMillis(timestamp));
                return Ok(result);
            }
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
        writer: &Owner,
        effects: &mut PostUnlock,
    ) -> Vec<Result<AppendResult, PartitionError>> {
        if batches.len() > 1 && self.append_together(partition, batches, acks, writer, effects) {
            let appended = batches.iter().map(|batch| {
                let header = batch.header();
                Ok(self.append_result(header.base_offset, header.last_offset(), Some(batch), acks))
            });
            return appended.collect();
        }
        let mut retriable = Vec::new();
        let produce = |batch: &mut Batch| {
            // A retriable error may clear at any time, so the producer's next batch must not overtake this one.
            let producer = batch.header().has_producer().then(|| batch.header().producer_id);
            if let Some((_, rejection)) = retriable.iter().find(|(id, _)| Some(*id) == producer) {
                self.check_order(batch).map_err(|_| PartitionError::clone(rejection))?;
            }
            let result = self.produce(partition, slice::from_mut(batch), acks, writer, effects);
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
        writer: &Owner,
        effects: &mut PostUnlock,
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
        let Ok(admitted) = self.admit_producers(partition, batches, writer) else { return false };
        let was_full = self.is_disk_full;
        let is_done = self.append(partition, batches, epoch, moment, effects).is_ok();
        if is_done {
            self.hold_charges(admitted);
        } else {
            self.is_disk_full = was_full; // some of the batches may still fit individually
        }
        is_done
    }

    /// Decides whether the batches may be appended in this order. Also returns the current leader epoch.
    fn validate_append(
        &mut self,
        partition: &Partition,
        batches: &[Batch],
        acks: Acks,
        now: Millis,
    ) -> Result<(LeaderEpoch, BatchCheck), PartitionError> {
        let leader = self.active_leader(partition, now)?;
        if self.has_coordinator {
            return Err(PartitionError::InternalTopic);
        }
        self.check_client_writes()?;
        leader.may_append(acks)?;
        let epoch = leader.leader_epoch();
        let infos: Vec<BatchInfo> = batches.iter().map(batch_info).collect();

        // A gap fails a group of batches, which `produce_each` then validates separately.
        let verdict = match infos.as_slice() {
            [BatchInfo { stamp: Some(stamp), .. }] if self.continues_from_other_topic(stamp) => BatchCheck::Append,
            _ => self.producers.check(&infos, leader.high_watermark()),
        };
        let may_repeat_copy = self.copied_end.is_some() && !matches!(verdict, BatchCheck::Duplicate { .. });
        for (batch, info) in batches.iter().zip(&infos).filter(|_| may_repeat_copy) {
            match self.find_copied_original(batch, info)? {
                None => {}
                Some(duplicate) if batches.len() == 1 => return Ok((epoch, duplicate)),
                // No single result fits a mix of duplicates and new batches.
                Some(_) => return Err(PartitionError::OutOfOrderSequence { expected: batch.header().base_sequence }),
            }
        }
        if verdict == BatchCheck::Append {
            self.check_transactions(&infos)?;
        }
        Ok((epoch, verdict))
    }

    /// Returns whether the sequences that a batch skips may have gone to another topic, while that had this one's name.
    ///
    /// The batch is then accepted like the first one of an unknown producer, and `check_order` guards it in the same
    /// way. No error would do: librdkafka treats even UNKNOWN_PRODUCER_ID as fatal for a batch that it has retried.
    pub(crate) fn continues_from_other_topic(&self, stamp: &ProducerStamp) -> bool {
        let Some(resumed_epoch) = self.settings.resumed_epoch else { return false };
        let epochs = self.log.epochs();
        let earlier_count = epochs.partition_point(|entry| entry.epoch < resumed_epoch);

        // The first entry's start moves with the start of the log, so it does not show where the topic was restored.
        let resumed = epochs.get(earlier_count).filter(|_| earlier_count > 0);
        resumed.is_some_and(|resumed| self.producers.skips_sequences_since(stamp, resumed.start))
    }

    /// Returns the leader state. Fails if this replica is not the leader, or is cut off and may have been replaced.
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
            log_start: self.start(),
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
        effects: &mut PostUnlock,
    ) -> Result<(Offset, Offset), PartitionError> {
        // Leave any remaining disk space for checkpoints, without which no segment can be deleted.
        if self.is_disk_full {
            return Err(PartitionError::NoSpace);
        }
        let marks = self.watermarks();
        let appended = self.log.append(batches, epoch, moment.wall);
        let appended = self.on_appended(partition, appended, batches, marks, moment, effects)?;
        partition.traffic.on_append(batches);
        self.watch_transactions(partition, effects);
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

    /// Appends the batches that were queued during the leader election, ahead of any new request.
    pub(crate) fn append_parked(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        for QueuedAppend { mut batches, acks, writer, reply: outcome, .. } in std::mem::take(&mut self.parked.queue) {
            let result = self.produce_parked(partition, &mut batches, acks, &writer, effects);
            effects.reply_parked(outcome, result);
        }
        self.parked.bytes = 0;
        self.wake_readers(effects);
    }

    fn produce_parked(
        &mut self,
        partition: &Arc<Partition>,
        batches: &mut [Batch],
        acks: Acks,
        writer: &Owner,
        effects: &mut PostUnlock,
    ) -> Result<AppendResult, PartitionError> {
        batches.first().map_or(Ok(()), |batch| self.check_order(batch))?;
        self.produce(partition, batches, acks, writer, effects)
    }

    /// Rejects a batch that could overtake earlier batches of its producer.
    ///
    /// The producer will retry earlier batches that did not fit in the parking queue or that the old leader did not
    /// replicate. If this replica does not know the producer, it would accept any sequence as the first, and then
    /// reject those retries permanently. A producer whose state has merely expired is rejected too, but its retry finds
    /// the leader.
    pub(crate) fn check_order(&self, batch: &Batch) -> Result<(), PartitionError> {
        let header = batch.header();
        let committed = self.role.as_leader(self.leader_hint)?.high_watermark();
        let verdict = self.producers.check(&[batch_info(batch)], committed);
        let is_unknown =
            header.has_producer() && header.base_sequence > 0 && !self.producers.contains(header.producer_id);
        if is_unknown || matches!(verdict, BatchCheck::OutOfOrderSequence { .. }) {
            return Err(PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::OutOfOrder });
        }
        Ok(())
    }

    /// Rejects the appends that were queued during the leader election, because this replica did not win.
    pub(crate) fn reject_parked(&mut self, effects: &mut PostUnlock) {
        let Err(error) = self.role.as_leader(self.leader_hint).map(drop) else { return };
        for QueuedAppend { reply: outcome, .. } in std::mem::take(&mut self.parked.queue) {
            effects.reply_parked(outcome, Err(error.clone()));
        }
        self.parked.bytes = 0;
        self.wake_readers(effects);
    }

    /// Updates the partition after an attempt to append `batches`. `marks` holds the high watermark and log start
    /// offset. A leader passes its own values from before the append, and a follower passes those that the leader sent.
    pub(crate) fn on_appended(
        &mut self,
        partition: &Arc<Partition>,
        appended: Result<AppendInfo, LogError>,
        batches: &[Batch],
        marks: Watermarks,
        moment: Moment,
        effects: &mut PostUnlock,
    ) -> Result<AppendInfo, PartitionError> {
        let appended = appended.inspect_err(|error| self.on_failed_append(error, partition, effects))?;
        if appended.rolled {
            self.write_snapshot_at(appended.base);
        }
        self.record_producers(batches, marks.high_watermark, moment);
        let end = self.log.log_end();
        match &mut self.role {
            Role::Leading(leader) => leader.core.on_appended(end, moment.now, &mut leader.effects),
            Role::Following(follower) => follower.core.on_appended(end, marks, &mut follower.effects),
            Role::Changing => {}
        }
        self.mark_used(partition, effects);
        if appended.snapshot_due {
            self.write_snapshot();
        }
        if appended.rolled {
            self.request_maintenance(partition, effects);
        }
        self.flush_after_append(partition, appended.rolled, moment.now, effects);
        self.notify_followers(partition, effects);
        Ok(appended)
    }

    /// Handles a failed append. An I/O error marks the log directory as failed, because the state of the data on disk
    /// is unknown. If the disk is merely full, this sets `is_disk_full` and reports the problem once.
    fn on_failed_append(&mut self, error: &LogError, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        match error {
            LogError::Io { path, source } => {
                let path = path.clone();
                let source = io::Error::new(source.kind(), source.to_string());
                effects.push(PartitionEffect::DiskFailed(Arc::clone(partition), LogError::Io { path, source }));
                self.failure_reported = true;
            }
            LogError::TooManyFiles { .. } => self.on_out_of_resources(partition),
            error if error.is_retriable() => effects.report_disk_full(partition, &mut self.is_disk_full),
            _ => {}
        }
    }
}

/// A handle to an append that is waiting for a leader election. Dropping the handle cancels the append.
///
/// After the leader's connection drops, rejecting a request would send the client to a dead broker or into a backoff
/// longer than the election. Instead, appends are queued in arrival order and run first if this replica is elected. If
/// another replica is elected, the error names the new leader.
///
/// A parked append is either appended once or rejected, and its client gets the result. An idempotent producer's
/// batches keep their order, and the queue size is bounded in bytes. The API handler enforces the timeout.
pub struct ParkedAppend {
    partition: Arc<Partition>,
    id: u64,
    outcome: oneshot::Receiver<Result<AppendResult, PartitionError>>,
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
