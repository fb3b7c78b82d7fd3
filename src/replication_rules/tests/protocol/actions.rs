//! The actions of mock brokers: applying metadata, opening streams, executing effects, crashing and restarting.

use std::collections::VecDeque;

use super::broker::Role;
use super::controller::Metadata;
use super::requests::{Reply, SentProposal};
use super::streams::{MockStream, ToFollower, ToLeader};
use super::world::World;
use crate::base::ids::*;
use crate::replication_rules::effect::*;
use crate::replication_rules::follower::Leadership;
use crate::replication_rules::{Durability, StreamId};

impl World {
    pub(super) fn advance_metadata(&mut self, id: usize) {
        let skips = self.random_below(8) == 0;
        let broker = &mut self.brokers[id];
        if !broker.is_up() || broker.applied + 1 >= self.controller.history.len() {
            return;
        }
        // Apply the next metadata version, or skip to the latest like a broker that receives a full image.
        broker.applied = if skips { self.controller.history.len() - 1 } else { broker.applied + 1 };
        let metadata = self.controller.history[broker.applied].clone();
        self.apply_metadata(id, &metadata);
    }

    pub(super) fn apply_metadata(&mut self, id: usize, metadata: &Metadata) {
        let me = NodeId(id as i32);
        let policy = metadata.policy();
        let mut effects = Vec::new();
        if let Role::Leader(leader) = &mut self.brokers[id].role
            && metadata.leader_epoch == leader.leader_epoch()
        {
            leader.on_partition_changed(&metadata.assignment(), policy, self.now, &mut effects);
            for (other, status) in metadata.statuses.iter().enumerate() {
                leader.on_broker_changed(NodeId(other as i32), *status, self.now, &mut effects);
            }
            return self.run_leader_effects(id, effects);
        }
        self.resign(id);
        self.brokers[id].leader = metadata.leader;
        if metadata.leader == Some(me) {
            self.lead(id, metadata);
        } else {
            self.follow(id, metadata);
        }
    }

    pub(super) fn resign(&mut self, id: usize) {
        let broker = &mut self.brokers[id];
        match std::mem::replace(&mut broker.role, Role::Down) {
            Role::Leader(leader) => broker.role = Role::Follower(leader.resign()),
            other => broker.role = other,
        }
        let responses = &mut self.responses;
        broker.waiters.drain(|request| responses.push((request, Reply::Retry)));
    }

    pub(super) fn lead(&mut self, id: usize, metadata: &Metadata) {
        let policy = metadata.policy();
        let broker = &mut self.brokers[id];
        let Role::Follower(follower) = std::mem::replace(&mut broker.role, Role::Down) else {
            return;
        };
        broker.log.epochs.push((metadata.leader_epoch, broker.log.end()));
        (broker.stream, broker.open_at, broker.wake_at) = (None, None, None);
        broker.observed = (metadata.leader_epoch, follower.high_watermark());
        let mut effects = Vec::new();
        let me = NodeId(id as i32);
        broker.role = Role::Leader(follower.lead(me, &metadata.assignment(), policy, self.now, &mut effects));
        self.stats.elections += 1;
        self.run_leader_effects(id, effects);
    }

    pub(super) fn follow(&mut self, id: usize, metadata: &Metadata) {
        let mut effects = Vec::new();
        if let Role::Follower(follower) = &mut self.brokers[id].role {
            match metadata.leader {
                Some(leader) => {
                    let (leader_epoch, unclean_epoch) = (metadata.leader_epoch, None);
                    let leadership =
                        Leadership { leader, leader_epoch, unclean_epoch, is_being_added: false, is_in_isr: false };
                    follower.follow(leadership, &mut effects);
                }
                None => follower.detach(),
            }
        }
        self.run_follower_effects(id, effects);
    }

    pub(super) fn open(&mut self, id: usize) {
        let slowness = if self.healed { 1 } else { [1, 1, 1, 4, 60][self.random_below(5)] };
        let broker = &mut self.brokers[id];
        if broker.open_at.is_none_or(|at| at > self.now) {
            return;
        }
        let (Role::Follower(follower), Some(leader)) = (&mut broker.role, broker.leader) else {
            return;
        };
        self.next_stream += 1;
        let stream = StreamId(self.next_stream);
        let Some(open) = follower.open(stream, &broker.log) else {
            return;
        };
        broker.open_at = None;
        let previous = broker.stream.replace(stream);
        let follower = FollowerId { id: broker.id, broker_epoch: broker.epoch };
        let to_leader = VecDeque::from([ToLeader::Open(open)]);
        let opened = MockStream { follower, leader, to_leader, to_follower: VecDeque::new(), sending: None, slowness };
        self.streams.insert(stream, opened);
        // The abandoned stream still delivers the messages that were already written to it.
        if let Some(previous) = previous.and_then(|previous| self.streams.get_mut(&previous)) {
            previous.to_leader.push_back(ToLeader::Closed);
        }
    }

    pub(super) fn wake(&mut self, id: usize) {
        let broker = &mut self.brokers[id];
        if broker.wake_at.is_none_or(|at| at > self.now) {
            return;
        }
        broker.wake_at = None;
        let mut effects = Vec::new();
        if let Role::Leader(leader) = &mut broker.role {
            leader.tick(self.now, &mut effects);
        }
        self.run_leader_effects(id, effects);
    }

    pub(super) fn flush(&mut self, id: usize) {
        let broker = &mut self.brokers[id];
        let flushed_end = broker.log.end();
        if !broker.is_up() || broker.log.flushed == broker.log.entries.len() {
            return;
        }
        broker.log.flushed = broker.log.entries.len();
        let (mut leader_effects, mut follower_effects) = (Vec::new(), Vec::new());
        match &mut broker.role {
            Role::Leader(leader) => leader.on_flushed(flushed_end, self.now, &mut leader_effects),
            Role::Follower(follower) => follower.on_flushed(flushed_end, &mut follower_effects),
            Role::Down => {}
        }
        self.run_leader_effects(id, leader_effects);
        self.run_follower_effects(id, follower_effects);
    }

    pub(super) fn checkpoint(&mut self, id: usize) {
        let broker = &mut self.brokers[id];
        if broker.is_up() {
            broker.log.high_watermark_checkpoint = broker.high_watermark();
            broker.log.take_snapshot(&broker.producers);
        }
    }

    pub(super) fn run_leader_effects(&mut self, id: usize, effects: Vec<LeaderEffect>) {
        for effect in effects {
            match effect {
                LeaderEffect::HighWatermark(offset) => self.on_high_watermark(id, offset),
                LeaderEffect::AllCleanedTo(_) => unreachable!("these logs are never compacted"),
                LeaderEffect::WakeAt(at) => {
                    let wake_at = self.brokers[id].wake_at.map_or(at, |known| known.min(at));
                    self.brokers[id].wake_at = Some(wake_at);
                }
                LeaderEffect::RejectStream(stream) => {
                    if let Some(stream) = self.streams.get_mut(&stream) {
                        stream.sending = None;
                        stream.to_follower.push_back(ToFollower::Closed);
                    }
                }
                LeaderEffect::ProposeIsr(proposal) => {
                    let (from, broker_epoch) = (NodeId(id as i32), self.brokers[id].epoch);
                    self.proposals.push(SentProposal { from, broker_epoch, proposal, timed_out: false });
                }
            }
        }
    }

    pub(super) fn on_high_watermark(&mut self, id: usize, offset: Offset) {
        let broker = &mut self.brokers[id];
        broker.producers.on_high_watermark(offset);
        let (responses, waiters) = (&mut self.responses, &mut broker.waiters);
        waiters.on_high_watermark(offset, |request| responses.push((request, Reply::Acked)));
        let known = self.committed.len().min(offset.0 as usize);
        let from = (broker.observed.1.0 as usize).min(known);
        assert_eq!(broker.log.entries[from..known], self.committed[from..known], "conflicting records were committed");
        let newly_committed: Vec<_> = broker.log.entries[known..offset.0 as usize].into();
        for entry in newly_committed {
            self.committed.push(entry);
            if entry.marker.is_some() {
                self.on_marker(&entry);
                continue;
            }
            let last = self.produced.insert(entry.producer, (entry.producer_epoch, entry.sequence.0));
            let is_in_order = match last {
                Some((epoch, sequence)) if epoch == entry.producer_epoch => {
                    entry.sequence.0 == sequence.wrapping_add(1) & i32::MAX
                }
                Some((epoch, _)) => epoch < entry.producer_epoch && entry.sequence.0 == 0,
                None => true,
            };
            assert!(is_in_order, "producer {} has {:?} after {last:?}", entry.producer, entry.sequence);
        }
    }

    pub(super) fn run_follower_effects(&mut self, id: usize, effects: Vec<FollowerEffect>) {
        for effect in effects {
            match effect {
                FollowerEffect::OpenAfter { ms } => self.brokers[id].open_at = Some(self.now.plus(ms)),
                FollowerEffect::Truncate { to } => self.truncate(id, to),
                FollowerEffect::HighWatermark(offset) => {
                    self.brokers[id].producers.on_high_watermark(offset);
                    let end = offset.0 as usize;
                    let from = end.saturating_sub(8);
                    let own = &self.brokers[id].log.entries[from..end];
                    assert_eq!(own, &self.committed[from..end], "a follower committed the wrong records");
                }
                FollowerEffect::Ack(ack) => {
                    let reorder = self.random_below(8) == 0; // real threads can reorder acks
                    if let Some(stream) = self.streams.get_mut(&ack.stream) {
                        let last = stream.to_leader.len().saturating_sub(usize::from(reorder));
                        let is_ack = matches!(stream.to_leader.get(last), Some(ToLeader::Ack(_)));
                        let index = if is_ack { last } else { stream.to_leader.len() };
                        stream.to_leader.insert(index, ToLeader::Ack(ack));
                    }
                }
                FollowerEffect::RestartAt { .. } | FollowerEffect::LogStart(_) | FollowerEffect::SaveStart(_) => {
                    panic!("unexpected log start")
                }
                FollowerEffect::AllCleanedTo(_)
                | FollowerEffect::WarnOutdated { .. }
                | FollowerEffect::WarnOutdatedLogKept
                | FollowerEffect::SaveExpiry(_) => {
                    unreachable!("these logs are never compacted")
                }
                FollowerEffect::WarnCommittedTruncated { .. } => panic!("broker {id} truncated committed records"),
                FollowerEffect::Fault(fault) => panic!("broker {id}: {fault}"),
            }
        }
    }

    pub(super) fn truncate(&mut self, id: usize, to: Offset) {
        self.stats.truncations += 1;
        let broker = &mut self.brokers[id];
        assert!(to >= broker.high_watermark(), "broker {id} truncated to {to}, below its high watermark");
        broker.truncate(to, self.now);
        let mut effects = Vec::new();
        if let Role::Follower(follower) = &mut broker.role {
            follower.on_truncated(to, &mut effects);
        }
        self.run_follower_effects(id, effects);
    }

    /// Unfences a running broker. Restarts a crashed broker, or, on a coin flip, fences it if it is still unfenced.
    pub(super) fn check_liveness(&mut self, id: usize) {
        let node = NodeId(id as i32);
        let active = self.controller.latest().statuses[id].active;
        match (self.brokers[id].is_up(), active) {
            (false, true) if self.random_below(2) == 0 => self.controller.fence(node),
            (false, _) => self.restart(id),
            (true, false) => self.controller.unfence(node),
            (true, true) => {}
        }
    }

    pub(super) fn restart(&mut self, id: usize) {
        // A replica that had flushed every committed record stays electable after a machine crash.
        let unclean = self.brokers[id].lost_tail && !self.controller.latest().flushed.contains(&NodeId(id as i32));
        let broker_epoch = self.controller.register(NodeId(id as i32), unclean);
        // Skip metadata from before the registration, which may still name this broker as the leader.
        let applied = self.controller.history.len() - 1;
        self.brokers[id].start(broker_epoch, applied, self.now);
        let metadata = self.controller.latest().clone();
        self.apply_metadata(id, &metadata);
    }

    pub(super) fn crash(&mut self, id: usize) {
        if !self.brokers[id].is_up() {
            return;
        }
        self.stats.crashes += 1;
        self.brokers[id].crash();
        let node = NodeId(id as i32);
        for stream in self.streams.values_mut() {
            if stream.leader == node {
                stream.sending = None;
                stream.to_follower.push_back(ToFollower::Closed);
            }
            if stream.follower.id == node {
                stream.to_leader.push_back(ToLeader::Closed);
                stream.slowness = stream.slowness.max(20); // its last messages may arrive after the restart
            }
        }
        for client in self.clients.iter_mut().filter(|client| client.broker == node) {
            client.reconnect(node);
        }
    }

    /// Crashes a machine, losing its unflushed records. Skipped if that could lose the last copy of a committed record.
    pub(super) fn crash_machine(&mut self, id: usize) {
        let metadata = self.controller.latest();
        let mut holders = metadata.isr.iter().chain(&metadata.elr);
        let has_other_copy = holders.any(|holder| holder.0 as usize != id);
        // While durability is `fsync`, metadata keeps a crashed broker marked as flushed until it returns.
        let flushes = metadata.durability == Durability::Fsync;
        let is_flushed = |id: &NodeId| flushes && metadata.flushed.contains(id);
        let lost = self.brokers.iter().any(|broker| broker.lost_tail && !is_flushed(&broker.id));
        // With a min ISR of 1, replicas that leave the ISR do not stay electable, so another copy may not be usable.
        if !is_flushed(&NodeId(id as i32)) && (lost || !has_other_copy || metadata.min_isr == 1) {
            return;
        }
        self.crash(id);
        self.stats.machine_crashes += 1;
        let broker = &mut self.brokers[id];
        broker.lost_tail = true;
        let flushed_end = Offset(broker.log.flushed as i64);
        broker.log.truncate(flushed_end);
    }
}
