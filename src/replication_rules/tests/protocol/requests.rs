//! Requests from clients to the mock brokers, and from the brokers to the mock controller.

use super::broker::Role;
use super::client::{Entry, Request};
use super::world::{CLIENTS, World};
use crate::base::ids::*;
use crate::replication_rules::isr::{IsrProposal, ProposalOutcome};
use crate::replication_rules::leader::Acks;
use crate::replication_rules::producers::BatchCheck;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reply {
    Acked,
    Retry,
}

/// A proposed ISR change on its way to the controller. It may arrive after its sender has timed out.
#[derive(Clone)]
pub(super) struct SentProposal {
    pub(super) from: NodeId,
    pub(super) broker_epoch: BrokerEpoch,
    pub(super) proposal: IsrProposal,
    pub(super) timed_out: bool,
}

/// The controller's answer to a proposed ISR change, with the length of its metadata history at that time.
pub(super) struct DecidedProposal {
    sent: SentProposal,
    outcome: ProposalOutcome,
    history_len: usize,
}

impl World {
    pub(super) fn produce(&mut self) {
        let client_id = self.random_below(CLIENTS);
        let client = &mut self.clients[client_id];
        let Some(entry) = client.next() else { return };
        let sequence = entry.sequence;
        let mut request = Request { client: client_id, connection: client.connection, sequence, offset: Offset(-1) };
        let id = client.broker.0 as usize;
        let broker = &mut self.brokers[id];
        let Role::Leader(leader) = &mut broker.role else {
            return self.responses.push((request, Reply::Retry));
        };
        if leader.may_append(Acks::All).is_err() {
            return self.responses.push((request, Reply::Retry));
        }
        let mut effects = Vec::new();
        let base_offset = broker.log.end();
        let batch = entry.batch(base_offset);
        match broker.producers.check(&[batch], leader.high_watermark()) {
            BatchCheck::Append => {
                let leader_epoch = leader.leader_epoch();
                broker.log.append(Entry { leader_epoch, ..entry });
                broker.producers.record(&batch, leader.high_watermark(), self.now);
                request.offset = base_offset;
                broker.waiters.wait(base_offset, request);
                leader.on_appended(broker.log.end(), self.now, &mut effects);
            }
            BatchCheck::Duplicate { base_offset, last_offset, .. } => {
                self.stats.duplicates += 1;
                request.offset = base_offset;
                broker.waiters.wait(last_offset, request);
                let responses = &mut self.responses;
                let high_watermark = leader.high_watermark();
                broker.waiters.on_high_watermark(high_watermark, |request| responses.push((request, Reply::Acked)));
            }
            _ => self.responses.push((request, Reply::Retry)),
        }
        self.run_leader_effects(id, effects);
    }

    /// Delivers the oldest pending response of a random client.
    pub(super) fn deliver_response(&mut self) {
        let client_id = self.random_below(CLIENTS);
        let Some(index) = self.responses.iter().position(|(request, _)| request.client == client_id) else {
            return;
        };
        let (request, response) = self.responses.remove(index);
        if request.connection != self.clients[client_id].connection {
            return;
        }
        match response {
            Reply::Retry => self.reconnect_client(client_id),
            Reply::Acked => {
                let (producer, epoch, sequence) = self.clients[client_id].on_acknowledged(request.sequence);
                let stored = self.committed.get(request.offset.0 as usize);
                let same = |entry: &&Entry| {
                    (entry.producer, entry.producer_epoch, entry.sequence) == (producer, epoch, sequence)
                };
                assert!(stored.filter(same).is_some(), "acked offset {} is not committed", request.offset);
                self.stats.acked += 1;
            }
        }
    }

    pub(super) fn disrupt_client(&mut self) {
        let client_id = self.random_below(CLIENTS);
        match self.random_below(8) {
            0 => self.clients[client_id].restart(),
            _ => self.reconnect_client(client_id),
        }
    }

    /// Connects a client to a broker, usually the current leader.
    pub(super) fn reconnect_client(&mut self, client_id: usize) {
        let random_broker = NodeId(self.random_broker() as i32);
        let leader = if self.random_below(4) == 0 { None } else { self.controller.latest().leader };
        self.clients[client_id].reconnect(leader.unwrap_or(random_broker));
    }

    pub(super) fn deliver_proposal(&mut self) {
        if self.proposals.is_empty() {
            return;
        }
        let index = self.random_below(self.proposals.len());
        let is_late = self.proposals[index].timed_out && !self.healed;
        if is_late && self.random_below(20) != 0 {
            return;
        }
        let sent = self.proposals.swap_remove(index);
        let before = self.controller.latest().isr.len();
        let outcome = self.controller.alter_partition(sent.from, &sent.proposal);
        self.stats.joins += u64::from(self.controller.latest().isr.len() > before);
        let lost = self.random_below(8) == 0;
        let reported = if lost && !sent.timed_out { ProposalOutcome::Unknown } else { outcome };
        self.stats.unknown_outcomes += u64::from(reported == ProposalOutcome::Unknown);
        self.outcomes.push(DecidedProposal { sent, outcome: reported, history_len: self.controller.history.len() });
    }

    /// Makes a leader stop waiting for a proposed ISR change. The proposal may still reach the controller.
    pub(super) fn time_out_proposal(&mut self) {
        if let Some(sent) = self.proposals.iter_mut().find(|sent| !sent.timed_out) {
            sent.timed_out = true;
            self.stats.unknown_outcomes += 1;
            let sent = sent.clone();
            self.outcomes.push(DecidedProposal { sent, outcome: ProposalOutcome::Unknown, history_len: 0 });
        }
    }

    pub(super) fn deliver_outcome(&mut self) {
        if self.outcomes.is_empty() {
            return;
        }
        let index = self.random_below(self.outcomes.len());
        let DecidedProposal { sent, history_len, .. } = &self.outcomes[index];
        let id = sent.from.0 as usize;
        let broker = &mut self.brokers[id];
        let is_same_process = broker.epoch == sent.broker_epoch && broker.is_up();
        if is_same_process && broker.applied + 1 < *history_len {
            return; // hold the outcome until the broker has applied the metadata in which it was decided
        }
        let DecidedProposal { sent, outcome, .. } = self.outcomes.swap_remove(index);
        let mut effects = Vec::new();
        if let Role::Leader(leader) = &mut broker.role
            && is_same_process
        {
            leader.on_proposal_outcome(&sent.proposal, outcome, self.now, &mut effects);
        }
        self.run_leader_effects(id, effects);
    }
}
