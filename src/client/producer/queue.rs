//! The producer's queued records and unacknowledged batches for one partition. The `sender` module does the I/O.
//!
//! ```text
//!  waiting records ──take──► outstanding batches, in sequence order ──► delivered or failed
//!                            [in flight, in flight, …]    after a failure: wait for all responses,
//!                            [to retry, to retry, …]      back off, then resend in order
//! ```
//!
//! - A batch gets its sequence number when it is first sent, and keeps it.
//! - Batches are sent in sequence order, and are in flight to only one broker at a time.
//! - No more batches are outstanding than a broker caches per producer, so the broker always detects a duplicate.
//! - The first batch of an epoch is in flight alone. A broker accepts any first sequence number from an unknown
//!   producer (KIP-360), so it could otherwise accept the second batch first.
//!
//! A batch that fails permanently may or may not have been written. No new batch is created after that, since the
//! broker would reject a sequence gap. Once all outstanding batches have completed, the queue bumps the producer epoch.
//! The broker then accepts sequence 0 and rejects any delayed batches from the old epoch.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::{Completion, NewRecord, PendingRecord};
use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::client::{ClientError, LeaderAndEpoch, backoff};
use crate::kafka_wire::ErrorCode;
use crate::record::BatchBuilder;

/// Maximum in-flight Produce requests per connection of the built-in producer. A broker remembers only this many
/// batches per producer and partition, so more requests could cause undetected duplicates.
pub(super) const MAX_IN_FLIGHT_PRODUCE_REQUESTS: usize = 5;

/// A producer id and epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ProducerIdentity {
    pub(super) id: ProducerId,
    pub(super) epoch: ProducerEpoch,
}

/// The sequence number of a batch's first record, which identifies the batch within its partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BaseSequence(pub(super) i32);

impl BaseSequence {
    /// Returns the sequence number `count` records later, wrapping around to 0.
    fn plus(self, count: i32) -> Self {
        Self((i64::from(self.0) + i64::from(count)).rem_euclid(1 << 31) as i32)
    }
}

pub(super) struct PartitionQueue {
    waiting: VecDeque<PendingRecord>,
    outstanding: VecDeque<ProducerBatch>,
    identity: Option<ProducerIdentity>,
    next_sequence: BaseSequence,
    /// Whether the broker has acknowledged a batch in the current producer epoch.
    has_acked: bool,
    /// Whether a batch has failed permanently. If so, the next new batch needs a higher producer epoch.
    needs_epoch_bump: bool,
    /// Whether a batch must be resent. Resending starts only after all in-flight batches have completed.
    is_recovering: bool,
    last_leader: Option<LeaderAndEpoch>,
    failures: u32,
    retry_at: Option<Instant>,
    last_error: Option<ClientError>,
}

struct ProducerBatch {
    sequence: BaseSequence,
    batch: Bytes,
    completions: Vec<Completion>,
    deadline: Instant,
    is_in_flight: bool,
}

impl PartitionQueue {
    pub(super) fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            outstanding: VecDeque::new(),
            identity: None,
            next_sequence: BaseSequence(0),
            has_acked: false,
            needs_epoch_bump: false,
            is_recovering: false,
            last_leader: None,
            failures: 0,
            retry_at: None,
            last_error: None,
        }
    }

    pub(super) fn push(&mut self, record: PendingRecord) {
        self.waiting.push_back(record);
    }

    /// Returns whether there are no waiting records and no outstanding batches.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.outstanding.is_empty()
    }

    pub(super) fn needs_identity(&self) -> bool {
        self.identity.is_none() && !self.waiting.is_empty()
    }

    pub(super) fn set_identity(&mut self, identity: ProducerIdentity) {
        assert!(self.outstanding.is_empty(), "the producer id must not change while batches are outstanding");
        self.start_epoch(Some(identity));
    }

    fn start_epoch(&mut self, identity: Option<ProducerIdentity>) {
        self.identity = identity;
        self.next_sequence = BaseSequence(0);
        self.has_acked = false;
        self.needs_epoch_bump = false;
    }

    /// Returns whether the queue has a batch to retry or can create a new batch.
    pub(super) fn has_sendable(&self) -> bool {
        self.has_retry() || self.can_create_batch()
    }

    /// Stores the latest error, so that it can be reported as the cause when a queued record times out.
    pub(super) fn record_error(&mut self, error: &ClientError) {
        self.last_error = Some(error.clone());
    }

    /// Returns the leader that the in-flight batches were sent to, if there are any.
    pub(super) fn in_flight_leader(&self) -> Option<LeaderAndEpoch> {
        self.last_leader.filter(|_| self.has_in_flight())
    }

    /// Returns the next batch for the leader and marks it as in flight, or returns `None` if nothing may be sent yet.
    pub(super) fn take(
        &mut self,
        leader: LeaderAndEpoch,
        batch_bytes: usize,
        now: Instant,
    ) -> Option<(BaseSequence, Bytes)> {
        if !self.can_send(leader, now) {
            return None;
        }
        if !self.has_retry() {
            self.create_batch(batch_bytes)?;
        }
        let batch = self.outstanding.iter_mut().find(|batch| !batch.is_in_flight)?;
        batch.is_in_flight = true;
        self.last_leader = Some(leader);
        Some((batch.sequence, batch.batch.clone()))
    }

    fn can_send(&self, leader: LeaderAndEpoch, now: Instant) -> bool {
        if self.has_in_flight() {
            // Batches must not be in flight to two brokers at once, or they could be reordered.
            return !self.is_recovering && self.last_leader.is_some_and(|last| last.node == leader.node);
        }
        let is_new_leader = self.last_leader.is_none_or(|last| last.epoch < leader.epoch);
        is_new_leader || self.retry_at.is_none_or(|retry_at| retry_at <= now)
    }

    /// Returns whether a batch is waiting to be resent.
    fn has_retry(&self) -> bool {
        self.outstanding.iter().any(|batch| !batch.is_in_flight)
    }

    fn has_in_flight(&self) -> bool {
        self.outstanding.iter().any(|batch| batch.is_in_flight)
    }

    fn can_create_batch(&self) -> bool {
        let max_in_flight = if self.has_acked { MAX_IN_FLIGHT_PRODUCE_REQUESTS } else { 1 };
        let has_capacity = self.outstanding.len() < max_in_flight;
        self.identity.is_some() && !self.needs_epoch_bump && has_capacity && !self.waiting.is_empty()
    }

    /// Creates a batch from the waiting records.
    fn create_batch(&mut self, batch_bytes: usize) -> Option<()> {
        if !self.can_create_batch() {
            return None;
        }
        let identity = self.identity?;
        let deadline = self.waiting.front()?.deadline;
        let mut builder = BatchBuilder::idempotent(identity.id, identity.epoch, self.next_sequence.0);
        let mut completions = Vec::new();
        while let Some(record) = self
            .waiting
            .pop_front_if(|record| completions.is_empty() || builder.size() + record.content.size() <= batch_bytes)
        {
            let NewRecord { key, value, headers, .. } = &record.content;
            let headers: Vec<_> = headers.iter().map(|(key, value)| (key.as_str(), value.as_deref())).collect();
            builder.push(record.timestamp, key.as_deref(), value.as_deref(), &headers);
            completions.push(record.completion);
        }
        let count = builder.count();
        let batch = builder.build();
        let mut bytes = BytesMut::with_capacity(batch.size());
        batch.parts().into_iter().for_each(|part| bytes.extend_from_slice(part));
        let batch = bytes.freeze();
        let sequence = self.next_sequence;
        self.outstanding.push_back(ProducerBatch { sequence, batch, completions, deadline, is_in_flight: false });
        self.next_sequence = self.next_sequence.plus(count);
        Some(())
    }

    /// Handles a batch's response or send failure. Returns whether the batch will be retried.
    pub(super) fn on_result(
        &mut self,
        sequence: BaseSequence,
        result: Result<Offset, ClientError>,
        now: Instant,
    ) -> bool {
        let Some(index) = self.outstanding.iter().position(|batch| batch.sequence == sequence) else { return false };
        let will_retry = match result {
            Ok(base) => {
                self.failures = 0;
                self.has_acked = true;
                self.finish(index, Ok(base));
                false
            }
            Err(error) if should_retry(&error, index) => {
                self.schedule_retry(index, error, now);
                true
            }
            Err(error) => {
                self.needs_epoch_bump = true;
                self.finish(index, Err(error));
                false
            }
        };
        self.finish_recovery();
        will_retry
    }

    fn schedule_retry(&mut self, index: usize, error: ClientError, now: Instant) {
        if !self.is_recovering {
            self.is_recovering = true;
            self.failures += 1;
            self.retry_at = Some(now + backoff(self.failures));
        }
        if let Some(batch) = self.outstanding.get_mut(index) {
            batch.is_in_flight = false;
        }
        self.last_error = Some(error);
    }

    /// Fails the records and batches whose deadline has passed. In-flight batches still wait for their response.
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some(index) = self.outstanding.iter().position(|batch| !batch.is_in_flight && batch.deadline <= now) {
            self.needs_epoch_bump = true;
            self.finish(index, Err(self.expiry_error()));
        }
        while let Some(record) = self.waiting.pop_front_if(|record| record.deadline <= now) {
            record.completion.complete(Err(self.expiry_error()));
        }
        self.finish_recovery();
    }

    /// Fails the records that are not in a batch yet.
    pub(super) fn fail_waiting(&mut self, error: &ClientError) {
        self.waiting.drain(..).for_each(|record| record.completion.complete(Err(error.clone())));
    }

    fn expiry_error(&self) -> ClientError {
        ClientError::Expired { last: Box::new(self.last_error.clone().unwrap_or(ClientError::NoResponse)) }
    }

    /// Removes a batch and reports the result for each of its records.
    fn finish(&mut self, index: usize, result: Result<Offset, ClientError>) {
        let Some(batch) = self.outstanding.remove(index) else { return };
        for (delta, completion) in (0..).zip(batch.completions) {
            completion.complete(result.clone().map(|base| base.plus(delta)));
        }
    }

    fn finish_recovery(&mut self) {
        if !self.has_in_flight() {
            self.is_recovering = false;
        }
        if self.needs_epoch_bump && self.outstanding.is_empty() {
            let next_epoch = |old: ProducerIdentity| {
                Some(ProducerIdentity { epoch: ProducerEpoch(old.epoch.0.checked_add(1)?), ..old })
            };
            self.start_epoch(self.identity.and_then(next_epoch)); // an epoch overflow requires a new producer id
        }
    }

    /// Returns whether leadership has moved away from the broker that the in-flight batches were sent to.
    pub(super) fn has_leader_moved(&self, leader: Option<LeaderAndEpoch>) -> bool {
        let Some(last) = self.in_flight_leader() else { return false };
        let Some(leader) = leader else { return false };
        leader.node != last.node && leader.epoch > last.epoch
    }
}

/// Returns whether to retry a failed batch. `index` is the batch's position among the outstanding batches.
fn should_retry(error: &ClientError, index: usize) -> bool {
    match error.code() {
        // This error is retriable only if an earlier batch is outstanding, which is resent first and fills the gap.
        Some(ErrorCode::OutOfOrderSequenceNumber) => index > 0,
        _ => error.is_retriable(),
    }
}
