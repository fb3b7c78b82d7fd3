//! Randomized test in which clients join, commit, restart and crash while appends sometimes fail. After every step,
//! replaying the log must reproduce the coordinator's state, with or without compaction.

use std::collections::BTreeMap;

use super::harness::*;
use crate::base::ids::ProducerId;
use crate::base::rng::Rng;
use crate::coordinator::group::kind::{Group, GroupKind};
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::coordinator::tests::fixtures::{compact, for_seeds};
use crate::coordinator::{AppendError, RequestId};
use crate::kafka_wire::messages::join_group::JoinGroupResponse;
use crate::kafka_wire::{ErrorCode, Text};

const SEEDS: u64 = 60;
const STEPS: usize = 400;

#[test]
fn replayed_log_matches_the_coordinator_state() {
    let commits = for_seeds("GROUP", SEEDS, |seed| World::new(seed).run());
    assert!(commits > 0, "no run committed an offset");
}

struct World {
    shard: TestShard,
    clients: Vec<TestClient>,
    rng: Rng,
    /// The offset commit that the coordinator should return, as (commit number, offset). Commits are numbered from 1.
    committed: (u64, i64),
    /// The offset commit in each producer's open transaction, as (commit number, offset). Commits are numbered from 1.
    pending: BTreeMap<ProducerId, (u64, i64)>,
    commits: u64,
    /// The leader of each generation since the last failover.
    leaders: BTreeMap<i32, Text>,
}

struct TestClient {
    params: JoinParams,
    in_flight: Option<(Phase, RequestId)>,
    joined: Option<JoinGroupResponse>,
    has_assignment: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Join,
    Sync,
}

impl World {
    fn new(seed: u64) -> Self {
        let all_params =
            [consumer(), consumer(), static_member("a"), static_member("b"), JoinParams { version: 3, ..consumer() }];
        let client = |params| TestClient { params, in_flight: None, joined: None, has_assignment: false };
        Self {
            shard: TestShard::new(),
            clients: all_params.map(client).into(),
            rng: Rng::new(seed),
            committed: (0, -1),
            pending: BTreeMap::new(),
            commits: 0,
            leaders: BTreeMap::new(),
        }
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        self.rng.below(bound as usize) as u64
    }

    fn run(mut self) -> u64 {
        for _ in 0..STEPS {
            self.step();
            self.read_responses();
            self.check();
        }
        self.shard.log.error = None;
        self.shard.advance(60 * 60_000);
        self.read_responses();
        assert!(self.clients.iter().all(|client| client.in_flight.is_none()), "a request never got a response");
        self.check();
        self.commits
    }

    fn step(&mut self) {
        let index = self.random_below(self.clients.len() as u64) as usize;
        match self.random_below(100) {
            0..3 => self.shard.log.error = Some(AppendError::NotAvailable),
            3..10 => self.shard.log.error = None,
            10..30 => {
                let ms = 1 << self.random_below(17);
                self.shard.advance(ms);
            }
            30..32 => self.fail_over(),
            32..35 => self.restart(index),
            35..38 => self.leave(index),
            38..48 => self.step_transaction(index),
            48 => self.delete_topic(),
            _ => self.poll(index),
        }
    }

    /// Fails over to a new coordinator. Clients abandon their pending requests.
    fn fail_over(&mut self) {
        self.shard.fail_over();
        self.leaders.clear();
        self.clients.iter_mut().for_each(|client| client.in_flight = None);
    }

    /// Restarts a client, which loses all state except its group instance ID.
    fn restart(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.params.member = Text::default();
        (client.in_flight, client.joined, client.has_assignment) = (None, None, false);
    }

    fn leave(&mut self, index: usize) {
        let member = self.clients[index].params.member.clone();
        if !member.is_empty() && self.shard.leave(&member) == ErrorCode::None {
            self.read_responses();
            self.restart(index);
        }
    }

    /// Sends the client's next request, unless one is already in flight.
    fn poll(&mut self, index: usize) {
        let client = &self.clients[index];
        if client.in_flight.is_some() {
            return;
        }
        match client.joined.clone() {
            None => {
                let params = client.params.clone();
                self.clients[index].in_flight = Some((Phase::Join, self.shard.join(&params)));
            }
            Some(joined) if !client.has_assignment => {
                self.clients[index].in_flight = Some((Phase::Sync, self.shard.sync(&joined)));
            }
            Some(joined) if self.random_below(2) == 0 => self.commit(&joined),
            Some(joined) => {
                let error = self.shard.heartbeat(&joined);
                self.handle_error(index, error);
            }
        }
    }

    fn commit(&mut self, joined: &JoinGroupResponse) {
        let offset = self.random_below(1_000) as i64;
        if self.shard.commit(Some(joined), offset) == ErrorCode::None {
            self.commits += 1;
            self.committed = (self.commits, offset);
        }
    }

    /// Randomly either sends a transactional offset commit for client `index`, or ends that client's transaction.
    fn step_transaction(&mut self, index: usize) {
        let (producer, offset) = (ProducerId(index as i64), self.random_below(1_000) as i64);
        let member = self.clients[index].joined.clone().filter(|_| index.is_multiple_of(2));
        if self.random_below(2) == 0 {
            if self.shard.commit_in_transaction(producer, member.as_ref(), offset) == ErrorCode::None {
                self.commits += 1;
                self.pending.insert(producer, (self.commits, offset));
            }
            return;
        }
        let is_commit = self.random_below(3) > 0;
        if self.shard.end_transaction(producer, is_commit).is_ok()
            && let Some(ended) = self.pending.remove(&producer).filter(|_| is_commit)
        {
            self.committed = self.committed.max(ended);
        }
    }

    /// Deletes the topic, which deletes its committed and pending offsets.
    fn delete_topic(&mut self) {
        if self.shard.log.error.is_none() {
            self.shard.erase_offsets_of_orders();
            self.committed = (self.commits, -1);
            self.pending.clear();
        }
    }

    fn handle_error(&mut self, index: usize, error: ErrorCode) {
        let client = &mut self.clients[index];
        match error {
            ErrorCode::None => return,
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration | ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => client.params.member = Text::default(),
            other => panic!("unexpected error {other}"),
        }
        (client.joined, client.has_assignment) = (None, false);
    }

    fn read_responses(&mut self) {
        for index in 0..self.clients.len() {
            match self.clients[index].in_flight {
                Some((Phase::Join, id)) => {
                    if let Some(response) = self.shard.join_response(id) {
                        self.clients[index].in_flight = None;
                        self.on_join_response(index, response);
                    }
                }
                Some((Phase::Sync, id)) => {
                    if let Some(result) = self.shard.sync_result(id) {
                        self.clients[index].in_flight = None;
                        self.clients[index].has_assignment = result.is_ok();
                        self.handle_error(index, result.err().unwrap_or(ErrorCode::None));
                    }
                }
                None => {}
            }
        }
    }

    fn on_join_response(&mut self, index: usize, response: JoinGroupResponse) {
        match response.error_code {
            ErrorCode::None => {}
            ErrorCode::MemberIdRequired => return self.clients[index].params.member = response.member_id,
            error => return self.handle_error(index, error),
        }
        if response.leader == response.member_id && !response.skip_assignment {
            let previous = self.leaders.insert(response.generation_id, response.member_id.clone());
            assert!(previous.is_none_or(|previous| previous == response.member_id), "a generation has two leaders");
        }
        self.clients[index].params.member = response.member_id.clone();
        self.clients[index].joined = Some(response);
    }

    fn check(&mut self) {
        let (_, committed) = self.committed;
        assert_eq!(self.shard.committed(), committed, "the committed offset changed unexpectedly");
        let stable = if self.pending.is_empty() { Ok(committed) } else { Err(ErrorCode::UnstableOffsetCommit) };
        assert_eq!(self.shard.stable_offset(), stable);
        let records = &self.shard.log.records;
        for log in [records.clone(), compact(records)] {
            assert_same_state(&self.shard.groups, &replay_log(&log));
        }
    }
}

fn assert_same_state(live: &GroupCoordinatorShard, replayed: &GroupCoordinatorShard) {
    for id in live.group_ids().iter().chain(&replayed.group_ids()) {
        let offsets = |groups: &GroupCoordinatorShard| {
            let group = groups.by_id.get(id);
            let all = group.into_iter().flat_map(|group| group.offsets.iter().chain(group.offsets.pending()));
            all.map(|(topic, partition, value)| (topic.clone(), partition, value.clone())).collect::<Vec<_>>()
        };
        assert_eq!(offsets(live), offsets(replayed), "offsets of {id}");
        let record = |group: &Group| {
            let GroupKind::Classic(classic) = &group.kind else { return None };
            classic.expected_record().filter(|_| group.written_at().is_some())
        };
        let expected = live.by_id.get(id).map(Box::as_ref).and_then(record);
        if expected.is_some() || !live.by_id.contains_key(id) {
            assert_eq!(expected, replayed.by_id.get(id).map(Box::as_ref).and_then(record), "record of {id}");
        }
    }
}
