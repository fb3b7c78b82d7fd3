//! A mock idempotent producer with several requests in flight, which it retries in order until they succeed.

use std::collections::VecDeque;

use super::transactions::Decision;
use crate::base::ids::*;
use crate::record::{EndTxnMarker, TxnOutcome};
use crate::replication_rules::producers::{BatchInfo, ProducerStamp, Sequence};

/// Kafka's `max.in.flight.requests.per.connection`.
const MAX_IN_FLIGHT: usize = 5;

/// One record in the log. Every batch holds exactly one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Entry {
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) producer: ProducerId,
    pub(super) producer_epoch: ProducerEpoch,
    pub(super) sequence: Sequence,
    pub(super) is_transactional: bool,
    /// The transaction outcome, if this entry is a marker.
    pub(super) marker: Option<TxnOutcome>,
}

impl Entry {
    pub(super) fn batch(&self, base_offset: Offset) -> BatchInfo {
        let first_sequence = self.marker.is_none().then_some(self.sequence);
        let stamp = ProducerStamp { id: self.producer, epoch: self.producer_epoch, first_sequence };
        BatchInfo {
            base_offset,
            last_offset_delta: 0,
            stamp: Some(stamp),
            max_timestamp: 0,
            is_control: self.marker.is_some(),
            marker: self.marker.map(|outcome| EndTxnMarker { outcome, coordinator_epoch: 0 }),
            is_transactional: self.is_transactional,
        }
    }
}

/// The identity of a produce request. The client ignores responses from older connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Request {
    pub(super) client: usize,
    pub(super) connection: u32,
    pub(super) sequence: Sequence,
    /// The record's offset, once it has been appended.
    pub(super) offset: Offset,
}

pub(super) struct Client {
    id: ProducerId,
    epoch: ProducerEpoch,
    next_sequence: Sequence,
    /// The sequence numbers of the unacknowledged records, in order. The first `sent` of them are in flight.
    pending: VecDeque<Sequence>,
    sent: usize,
    pub(super) connection: u32,
    pub(super) broker: NodeId,
    /// Whether any record was acknowledged. Until then the client sends one at a time, so none can overtake the first.
    has_acked: bool,
    pub(super) stopping: bool,
    is_transactional: bool,
    /// Whether the client has sent a record since its last transaction ended.
    is_in_transaction: bool,
    /// Whether the transaction is ending, so that no new records are added to it.
    is_ending: bool,
    /// The transaction's decided outcome. The client sends nothing until the marker is committed.
    decision: Option<Decision>,
}

impl Client {
    pub(super) fn new(id: i64, first_sequence: i32, is_transactional: bool) -> Self {
        Self {
            id: ProducerId(id),
            epoch: ProducerEpoch(0),
            next_sequence: Sequence(first_sequence),
            pending: VecDeque::new(),
            sent: 0,
            connection: 0,
            broker: NodeId(0),
            has_acked: false,
            stopping: false,
            is_transactional,
            is_in_transaction: false,
            is_ending: false,
            decision: None,
        }
    }

    /// Returns the next record to send on this connection, if any.
    pub(super) fn next(&mut self) -> Option<Entry> {
        if self.decision.is_some() {
            return None;
        }
        let max_in_flight = if self.has_acked { MAX_IN_FLIGHT } else { 1 };
        if self.sent == self.pending.len() && !self.stopping && !self.is_ending && self.pending.len() < max_in_flight {
            self.pending.push_back(self.next_sequence);
            self.next_sequence = self.next_sequence.plus(1);
        }
        let sequence = *self.pending.get(self.sent)?;
        self.sent += 1;
        let (producer, producer_epoch, is_transactional) = (self.id, self.epoch, self.is_transactional);
        self.is_in_transaction = is_transactional;
        let leader_epoch = LeaderEpoch(-1);
        Some(Entry { leader_epoch, producer, producer_epoch, sequence, is_transactional, marker: None })
    }

    /// Switches to a new connection, on which all unacknowledged records are resent in order.
    pub(super) fn reconnect(&mut self, broker: NodeId) {
        self.connection += 1;
        self.sent = 0;
        self.broker = broker;
    }

    /// Marks the oldest unacknowledged record as acknowledged, and returns its producer ID, epoch and sequence.
    pub(super) fn on_acknowledged(&mut self, sequence: Sequence) -> (ProducerId, ProducerEpoch, Sequence) {
        assert_eq!(self.pending.pop_front(), Some(sequence), "responses must arrive in request order");
        self.sent -= 1;
        self.has_acked = true;
        (self.id, self.epoch, sequence)
    }

    /// Restarts the producer with a new epoch and abandons its pending records.
    pub(super) fn restart(&mut self) {
        self.epoch = ProducerEpoch(self.epoch.0 + 1);
        self.next_sequence = Sequence(0);
        self.pending.clear();
        self.reconnect(self.broker);
        if self.is_in_transaction {
            self.decide(TxnOutcome::Abort); // abort under the new epoch, unless the outcome is already decided
        }
    }

    /// Starts ending the transaction. Returns the decision to commit or abort once all records are acknowledged.
    pub(super) fn try_end(&mut self, outcome: TxnOutcome) -> Option<Decision> {
        self.is_ending |= self.is_in_transaction;
        if self.is_ending && self.pending.is_empty() && self.decision.is_none() {
            self.decide(outcome);
        }
        self.decision
    }

    fn decide(&mut self, outcome: TxnOutcome) {
        let outcome = self.decision.map_or(outcome, |decision| decision.outcome);
        self.decision = Some(Decision { producer: self.id, epoch: self.epoch, outcome });
    }

    /// Handles a committed marker. Returns whether it ended this client's transaction.
    pub(super) fn on_marker(&mut self, marker: &Entry) -> bool {
        let decided = |decision: Decision| (decision.producer, decision.epoch, Some(decision.outcome));
        let is_mine = self.decision.map(decided) == Some((marker.producer, marker.producer_epoch, marker.marker));
        if is_mine {
            (self.decision, self.is_in_transaction, self.is_ending) = (None, false, false);
        }
        is_mine
    }

    pub(super) fn is_done(&self) -> bool {
        self.pending.is_empty() && self.decision.is_none()
    }
}
