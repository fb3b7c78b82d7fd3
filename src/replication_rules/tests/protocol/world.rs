//! The simulated cluster. It picks random steps and faults, and checks the invariants after each one.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use super::broker::{Broker, Role};
use super::client::{Client, Entry, Request};
use super::controller::Controller;
use super::requests::{DecidedProposal, Reply, SentProposal};
use super::streams::MockStream;
use crate::base::ids::*;
use crate::base::rng::Rng;
use crate::base::time::Millis;
use crate::replication_rules::leader::Leader;
use crate::replication_rules::{Durability, StreamId};

const BROKERS: usize = 3;
pub(super) const CLIENTS: usize = 3;
/// The number of fault kinds. Each random seed enables only some of them, so that each kind is also tested alone.
const FAULT_KINDS: usize = 9;
const HEALING_STEPS: usize = 20_000;

/// Counts of events, such as crashes, used to check that a random test run exercised the replication protocol.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct RunStats {
    pub(super) steps: u64,
    pub(super) acked: u64,
    pub(super) duplicates: u64,
    pub(super) elections: u64,
    pub(super) truncations: u64,
    pub(super) joins: u64,
    pub(super) crashes: u64,
    pub(super) machine_crashes: u64,
    pub(super) unknown_outcomes: u64,
    pub(super) transactions: u64,
}

impl AddAssign for RunStats {
    fn add_assign(&mut self, other: Self) {
        self.steps += other.steps;
        self.acked += other.acked;
        self.duplicates += other.duplicates;
        self.elections += other.elections;
        self.truncations += other.truncations;
        self.joins += other.joins;
        self.crashes += other.crashes;
        self.machine_crashes += other.machine_crashes;
        self.unknown_outcomes += other.unknown_outcomes;
        self.transactions += other.transactions;
    }
}

pub(super) struct World {
    rng: Rng,
    /// A counter that varies how far the clock advances in a step, without consuming a random number.
    jitter: u64,
    /// The enabled fault kinds, each repeated according to its weight.
    pub(super) faults: Vec<usize>,
    pub(super) faults_per_1000: usize,
    pub(super) healed: bool,
    pub(super) now: Millis,
    pub(super) controller: Controller,
    pub(super) brokers: Vec<Broker>,
    pub(super) clients: Vec<Client>,
    pub(super) streams: BTreeMap<StreamId, MockStream>,
    pub(super) next_stream: u64,
    pub(super) proposals: Vec<SentProposal>,
    pub(super) outcomes: Vec<DecidedProposal>,
    pub(super) responses: Vec<(Request, Reply)>,
    /// Every record that any leader has committed.
    pub(super) committed: Vec<Entry>,
    /// The last committed record of each producer.
    pub(super) produced: BTreeMap<ProducerId, (ProducerEpoch, i32)>,
    pub(super) stats: RunStats,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let durability = if seed % 4 == 3 { Durability::Fsync } else { Durability::Replicated };
        let controller = Controller::new(BROKERS, durability);
        let mut brokers: Vec<_> = (0..BROKERS).map(|id| Broker::new(NodeId(id as i32))).collect();
        for broker in &mut brokers {
            broker.start(broker.epoch, 0, Millis(0));
        }
        let mut world = Self {
            rng: Rng::new(seed),
            jitter: seed,
            faults: Vec::new(),
            faults_per_1000: 0,
            healed: false,
            now: Millis(0),
            controller,
            brokers,
            // The second client's sequence numbers wrap around during the run.
            clients: vec![Client::new(1, 0, false), Client::new(2, i32::MAX - 20, true), Client::new(3, 0, true)],
            streams: BTreeMap::new(),
            next_stream: 0,
            proposals: Vec::new(),
            outcomes: Vec::new(),
            responses: Vec::new(),
            committed: Vec::new(),
            produced: BTreeMap::new(),
            stats: RunStats::default(),
        };
        world.choose_faults();
        let first = world.controller.latest().clone();
        (0..BROKERS).for_each(|id| world.apply_metadata(id, &first));
        world
    }

    fn choose_faults(&mut self) {
        self.faults_per_1000 = [2, 8, 8, 40][self.random_below(4)];
        for kind in 0..FAULT_KINDS {
            let weight = [0, 1, 1, 4][self.random_below(4)];
            self.faults.extend(std::iter::repeat_n(kind, weight));
        }
    }

    /// Runs the given number of steps with faults, then stops the faults and checks that the cluster converges.
    pub(super) fn run(mut self, steps: usize) -> RunStats {
        for _ in 0..steps {
            if self.random_below(1000) < self.faults_per_1000 {
                self.inject_fault();
            } else {
                self.progress();
            }
            self.check();
        }
        self.heal();
        self.stats
    }

    pub(super) fn random_below(&mut self, bound: usize) -> usize {
        self.jitter = self.jitter.wrapping_add(1);
        self.rng.below(bound)
    }

    pub(super) fn random_broker(&mut self) -> usize {
        self.random_below(BROKERS)
    }

    /// Performs one random step of a healthy cluster.
    fn progress(&mut self) {
        self.stats.steps += 1;
        self.now = self.now.plus(self.jitter % 4);
        let id = self.random_broker();
        match self.random_below(100) {
            0..8 => self.advance_metadata(id),
            8..13 => self.open(id),
            13..16 => self.wake(id),
            16..21 => self.flush(id),
            21..22 => self.checkpoint(id),
            22..38 => self.push_data(),
            38..72 => self.deliver(),
            72..82 => self.produce(),
            82..91 => self.deliver_response(),
            91 => self.end_transaction(),
            92..95 => self.deliver_proposal(),
            95..98 => self.deliver_outcome(),
            _ => self.check_liveness(id),
        }
    }

    /// Injects one random fault.
    fn inject_fault(&mut self) {
        self.stats.steps += 1;
        let id = self.random_broker();
        let kind = self.random_below(self.faults.len().max(1));
        match self.faults.get(kind) {
            Some(0) => self.break_stream(),
            Some(1) => self.crash(id),
            Some(2) => self.crash_machine(id),
            Some(3) => self.controller.fence(NodeId(id as i32)),
            Some(4) => self.controller.move_leader(NodeId(id as i32)),
            Some(5) => self.time_out_proposal(),
            Some(6) => self.now = self.now.plus(300), // a pause that makes every follower lag
            // Keep the settings while a broker may have lost data, because this test has no unclean election.
            Some(7) if self.brokers.iter().any(|broker| broker.lost_tail) => {}
            Some(7) => {
                let durability = [Durability::Replicated, Durability::Fsync][self.random_below(2)];
                let min_isr = 1 + self.random_below(2);
                self.controller.configure(min_isr, durability);
            }
            Some(_) => self.disrupt_client(),
            None => {}
        }
    }

    fn heal(&mut self) {
        self.healed = true;
        for stream in self.streams.values_mut() {
            stream.slowness = 1;
        }
        for client in &mut self.clients {
            client.stopping = true;
        }
        for step in 0..HEALING_STEPS {
            if step % 500 == 499 {
                (0..CLIENTS).for_each(|at| self.reconnect_client(at));
            }
            self.progress();
            self.check();
            if step % 100 == 0 && self.has_converged() {
                self.check_prefixes();
                return;
            }
        }
        let roles = self.brokers.iter().map(|broker| match &broker.role {
            Role::Down => "down".to_owned(),
            Role::Follower(follower) => format!("{follower:?}"),
            Role::Leader(leader) => format!("{leader:?}"),
        });
        panic!("failed to converge: {:?}\n{}", self.controller.latest(), roles.collect::<Vec<_>>().join("\n"));
    }

    /// Returns whether all replicas are in sync and fully committed, and all clients have finished.
    fn has_converged(&self) -> bool {
        let end = Offset(self.committed.len() as i64);
        let is_caught_up = |broker: &Broker| broker.log.end() == end && broker.high_watermark() == end;
        self.controller.latest().isr.len() == BROKERS
            && self.brokers.iter().all(is_caught_up)
            && self.clients.iter().all(Client::is_done)
    }

    // The invariants that must hold after every step.

    fn check(&mut self) {
        let metadata = self.controller.latest();
        for holder in metadata.isr.iter().chain(&metadata.elr) {
            let broker = &self.brokers[holder.0 as usize];
            let is_trusted = !broker.lost_tail || metadata.flushed.contains(holder);
            let has_all = broker.log.entries.len() >= self.committed.len();
            assert!(has_all || !is_trusted, "broker {holder} is electable but lacks committed records");
        }
        for broker in &mut self.brokers {
            if let Role::Leader(leader) = &broker.role {
                let now = (leader.leader_epoch(), leader.high_watermark());
                assert!(now >= broker.observed, "high watermark fell from {:?} to {now:?}", broker.observed);
                broker.observed = now;
            }
        }
        if self.stats.steps.is_multiple_of(64) {
            self.check_prefixes();
        }
    }

    fn check_prefixes(&self) {
        let metadata = self.controller.latest();
        for holder in metadata.isr.iter().chain(&metadata.elr) {
            let broker = &self.brokers[holder.0 as usize];
            let common = broker.log.entries.len().min(self.committed.len());
            assert_eq!(broker.log.entries[..common], self.committed[..common], "broker {holder} has diverged");
        }
        for broker in self.brokers.iter().filter(|broker| broker.is_up()) {
            let stable = broker.producers.last_stable_offset(broker.high_watermark(), Offset(0));
            assert_eq!(stable, broker.expected_lso(), "broker {} has the wrong last stable offset", broker.id);
        }
        let leaders = self.brokers.iter().filter_map(|broker| match &broker.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        });
        let mut epochs: Vec<_> = leaders.map(Leader::leader_epoch).collect();
        epochs.sort();
        assert!(epochs.is_sorted_by(|one, other| one < other), "two leaders in one epoch: {epochs:?}");
    }
}
