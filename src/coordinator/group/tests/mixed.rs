//! Randomized test in which consumers of both protocols join and leave while appends sometimes fail. Checks that no
//! partition has two owners, that no consumer gets a fatal error, and that every partition is eventually owned.

use std::collections::BTreeSet;

use super::harness::*;
use crate::base::rng::Rng;
use crate::coordinator::group::GroupResponse;
use crate::coordinator::tests::fixtures::for_seeds;
use crate::coordinator::{AppendError, RequestId};
use crate::kafka_wire::consumer_protocol::{ConsumerAssignment, ConsumerSubscription};
use crate::kafka_wire::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, TopicPartitions};
use crate::kafka_wire::messages::join_group::JoinGroupResponse;
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use crate::kafka_wire::{ErrorCode, Text};

const SEEDS: u64 = 100;
const STEPS: usize = 300;
const PARTITIONS: i32 = 7;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Protocol {
    /// The classic protocol with eager rebalancing: a member revokes all its partitions before it joins.
    Eager,
    /// The classic protocol with cooperative rebalancing: a member revokes only the partitions that must move.
    Cooperative,
    /// The consumer protocol, in which the coordinator computes the assignment (KIP-848).
    Consumer,
}

#[derive(Debug)]
struct TestConsumer {
    protocol: Protocol,
    member: Text,
    epoch: i32,
    owned: BTreeSet<i32>,
    phase: Phase,
}

#[derive(Clone, PartialEq, Debug)]
enum Phase {
    Unjoined,
    Joining(RequestId),
    Joined(Box<JoinGroupResponse>),
    Syncing(RequestId),
    Stable,
}

impl TestConsumer {
    fn new(protocol: Protocol, number: usize) -> Self {
        let member =
            if protocol == Protocol::Consumer { format!("new-{number}").as_str().into() } else { Text::default() };
        Self { protocol, member, epoch: 0, owned: BTreeSet::new(), phase: Phase::Unjoined }
    }

    /// Sends the consumer's next request and processes any response.
    fn poll(&mut self, shard: &mut TestShard) {
        match self.phase.clone() {
            _ if self.protocol == Protocol::Consumer => self.heartbeat(shard),
            Phase::Unjoined => {
                if self.protocol == Protocol::Eager {
                    self.owned.clear();
                }
                let owned = self.owned.iter().copied().collect();
                self.phase =
                    Phase::Joining(shard.join(&JoinParams { member: self.member.clone(), owned, ..consumer() }));
            }
            Phase::Joined(joined) => {
                let request = SyncGroupRequest {
                    group_id: "g".into(),
                    generation_id: joined.generation_id,
                    member_id: self.member.clone(),
                    assignments: assign(&joined),
                    ..Default::default()
                };
                self.phase = Phase::Syncing(shard.send_sync(&request));
            }
            Phase::Stable => {
                let (member_id, generation_id) = (self.member.clone(), self.epoch);
                let error = shard.heartbeat(&JoinGroupResponse { member_id, generation_id, ..Default::default() });
                self.handle_error(error);
            }
            Phase::Joining(_) | Phase::Syncing(_) => {}
        }
        self.read_response(shard);
    }

    fn read_response(&mut self, shard: &mut TestShard) {
        let (Phase::Joining(id) | Phase::Syncing(id)) = self.phase else { return };
        match shard.take_response(id) {
            Some(GroupResponse::JoinGroup(joined)) if joined.error_code == ErrorCode::None => {
                self.member = joined.member_id.clone();
                self.epoch = joined.generation_id;
                self.phase = Phase::Joined(Box::new(joined));
            }
            Some(GroupResponse::JoinGroup(response)) if response.error_code == ErrorCode::MemberIdRequired => {
                self.member = response.member_id;
                self.phase = Phase::Unjoined;
            }
            Some(GroupResponse::SyncGroup(synced)) if synced.error_code == ErrorCode::None => {
                let partitions = ConsumerAssignment::decode(synced.assignment).unwrap().partitions;
                let assigned = partitions.into_iter().flat_map(|(_, partitions)| partitions).collect();
                let previous = std::mem::replace(&mut self.owned, assigned);
                self.phase = if previous.is_subset(&self.owned) { Phase::Stable } else { Phase::Unjoined };
            }
            Some(GroupResponse::JoinGroup(response)) => self.handle_error(response.error_code),
            Some(GroupResponse::SyncGroup(response)) => self.handle_error(response.error_code),
            None => {}
        }
    }

    fn handle_error(&mut self, error: ErrorCode) {
        match error {
            ErrorCode::None => return,
            ErrorCode::RebalanceInProgress | ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::IllegalGeneration => self.owned.clear(),
            ErrorCode::UnknownMemberId => {
                self.owned.clear();
                self.member = Text::default();
            }
            other => panic!("fatal error {other} for {self:?}"),
        }
        self.phase = Phase::Unjoined;
    }

    fn heartbeat(&mut self, shard: &mut TestShard) {
        let partitions = self.owned.iter().copied().collect();
        let owned = TopicPartitions { topic_id: ORDERS.0, partitions, ..Default::default() };
        let response = shard.send_heartbeat(&ConsumerGroupHeartbeatRequest {
            topic_partitions: Some(if self.owned.is_empty() { Vec::new() } else { vec![owned] }),
            ..consumer_request(&self.member, self.epoch)
        });
        match response.error_code {
            ErrorCode::None => {
                self.epoch = response.member_epoch;
                self.owned = assigned_partitions(&response).into_iter().collect();
            }
            ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => {
                (self.epoch, self.owned) = (0, BTreeSet::new())
            }
            other => panic!("fatal error {other} for {self:?}"),
        }
    }

    fn leave(&mut self, shard: &mut TestShard) {
        if self.protocol == Protocol::Consumer {
            shard.consumer_heartbeat(&self.member, -1);
        } else if !self.member.is_empty() {
            shard.leave(&self.member);
        }
    }
}

/// Spreads the partitions evenly, as a group leader would, but withholds any partition that another member still owns.
/// The newest member is served first, so that partitions move whenever a member joins.
fn assign(joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
    let owned = |metadata| ConsumerSubscription::decode(metadata).unwrap().owned.into_iter().flat_map(|(_, it)| it);
    let owned: Vec<BTreeSet<i32>> = joined.members.iter().map(|it| owned(it.metadata.clone()).collect()).collect();
    let count = joined.members.len();
    let owned_by_other = |index: usize, partition: &i32| {
        owned.iter().enumerate().any(|(other, owned)| other != index && owned.contains(partition))
    };
    let assignments = joined.members.iter().enumerate().map(|(index, member)| {
        let targets = (0..PARTITIONS).filter(|partition| *partition as usize % count == count - 1 - index);
        let partitions = targets.filter(|partition| !owned_by_other(index, partition)).collect();
        let assignment = ConsumerAssignment { partitions: vec![("orders".into(), partitions)], ..Default::default() };
        let member_id = member.member_id.clone();
        SyncGroupRequestAssignment { member_id, assignment: assignment.encode(1), ..Default::default() }
    });
    assignments.collect()
}

struct World {
    shard: TestShard,
    consumers: Vec<TestConsumer>,
    classic: Protocol,
    rng: Rng,
}

impl World {
    fn new(seed: u64) -> Self {
        let classic = if seed.is_multiple_of(2) { Protocol::Eager } else { Protocol::Cooperative };
        let shard = TestShard::with_partitions(PARTITIONS as usize);
        Self { shard, consumers: Vec::new(), classic, rng: Rng::new(seed) }
    }

    fn step(&mut self, number: usize) {
        let delay_ms = 1 << self.rng.below(9);
        self.shard.advance(delay_ms);
        let event = self.rng.below(40);
        if self.consumers.is_empty() || event < 3 && self.consumers.len() < 5 {
            let protocol = if self.rng.below(3) == 0 { Protocol::Consumer } else { self.classic };
            let mut client = TestConsumer::new(protocol, number);
            client.poll(&mut self.shard);
            self.consumers.push(client);
        }
        let index = self.rng.below(self.consumers.len());
        match event {
            3 => drop(self.consumers.remove(index)), // the consumer crashes without leaving the group
            4 | 5 => self.consumers.remove(index).leave(&mut self.shard),
            6 => self.fail_over(),
            7 => {
                self.shard.log.error = Some(AppendError::NotAvailable);
                self.shard.log.fail_after = self.rng.below(4);
            }
            8..12 => self.shard.log.error = None,
            _ => self.consumers[index].poll(&mut self.shard),
        }
    }

    /// Fails over to a new coordinator. Consumers with a pending request rejoin there.
    fn fail_over(&mut self) {
        self.shard.fail_over();
        let waiting = self.consumers.iter_mut().filter(|it| matches!(it.phase, Phase::Joining(_) | Phase::Syncing(_)));
        waiting.for_each(|client| client.phase = Phase::Unjoined);
    }

    fn check(&self) {
        let owned: Vec<i32> = self.consumers.iter().flat_map(|client| client.owned.iter().copied()).collect();
        let distinct: BTreeSet<i32> = owned.iter().copied().collect();
        assert_eq!(owned.len(), distinct.len(), "a partition has two owners: {:#?}", self.consumers);
    }

    fn converge(&mut self) {
        self.shard.log.error = None;
        for _ in 0..400 {
            self.shard.advance(1_000);
            self.consumers.iter_mut().for_each(|client| client.poll(&mut self.shard));
            self.check();
        }
        let owned: usize = self.consumers.iter().map(|client| client.owned.len()).sum();
        let all = if self.consumers.is_empty() { 0 } else { PARTITIONS as usize };
        assert_eq!(owned, all, "{:#?}", self.consumers);
    }
}

#[test]
fn mixed_protocol_group_converges_under_random_faults() {
    let consumers = for_seeds("GROUP", SEEDS, |seed| {
        let mut world = World::new(seed);
        for number in 0..STEPS {
            world.step(number);
            world.check();
        }
        world.converge();
        world.consumers.len() as u64
    });
    assert!(consumers > 0, "no run ended with a live consumer");
}
