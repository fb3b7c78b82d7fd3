//! Transactions of the mock clients. A mock coordinator retries each marker until it is committed, and only then may
//! the client begin its next transaction.

use std::collections::BTreeMap;

use super::broker::{Broker, Role};
use super::client::Entry;
use super::world::{CLIENTS, World};
use crate::base::ids::*;
use crate::record::{TransactionMarker, TxnOutcome};
use crate::replication_rules::leader::Acks;
use crate::replication_rules::producers::Sequence;

/// The decision to commit or abort a producer's transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Decision {
    pub(super) producer: ProducerId,
    pub(super) epoch: ProducerEpoch,
    pub(super) outcome: TxnOutcome,
}

impl Decision {
    fn entry(&self, leader_epoch: LeaderEpoch) -> Entry {
        let Self { producer, epoch, outcome } = *self;
        let (sequence, marker) = (Sequence(-1), Some(outcome));
        Entry { leader_epoch, producer, producer_epoch: epoch, sequence, is_transactional: true, marker }
    }
}

impl World {
    /// Writes the marker for a random client's transaction, if that transaction is ready to end.
    pub(super) fn end_transaction(&mut self) {
        let at = self.random_below(CLIENTS);
        let outcome = [TxnOutcome::Commit, TxnOutcome::Abort][self.random_below(2)];
        let (Some(decision), Some(leader)) = (self.clients[at].try_end(outcome), self.controller.latest().leader)
        else {
            return;
        };
        let id = leader.0 as usize;
        let broker = &mut self.brokers[id];
        let Role::Leader(leader) = &mut broker.role else { return };
        if leader.may_append(Acks::All).is_err() {
            return;
        }
        let (producer, epoch, is_commit) = (decision.producer, decision.epoch, outcome == TxnOutcome::Commit);
        let marker = TransactionMarker { producer, epoch, coordinator_epoch: 0, is_commit, version: 1 };
        broker.producers.check_marker(&marker).expect("neither the producer nor the coordinator was fenced");
        let entry = decision.entry(leader.leader_epoch());
        let batch = entry.batch(broker.log.end());
        broker.log.append(entry);
        broker.producers.record(&batch, leader.high_watermark(), self.now);
        let mut effects = Vec::new();
        leader.on_appended(broker.log.end(), self.now, &mut effects);
        self.run_leader_effects(id, effects);
    }

    /// Notifies the clients of a committed marker, so that its producer can continue.
    pub(super) fn on_marker(&mut self, entry: &Entry) {
        for client in &mut self.clients {
            self.stats.transactions += u64::from(client.on_marker(entry));
        }
    }
}

impl Broker {
    /// Computes the expected last stable offset from the log alone. Transaction markers before the producer snapshot's
    /// offset are treated as committed, because the snapshot does not record whether they were.
    pub(super) fn expected_lso(&self) -> Offset {
        let high_watermark = self.high_watermark();
        let settled = high_watermark.max(self.log.rebuilt_from());
        let mut open = BTreeMap::new();
        for (at, entry) in (0..).map(Offset).zip(&self.log.entries) {
            if entry.marker.is_none() && entry.is_transactional {
                open.entry(entry.producer).or_insert(at);
            } else if entry.marker.is_some() && at < settled {
                open.remove(&entry.producer);
            }
        }
        open.into_values().fold(high_watermark, Offset::min)
    }
}
