//! Clients that join, commit, restart and vanish at random, on a log that fails now and then. After every step, whoever
//! reads the log knows the same as the coordinator, whether the log was compacted before or not.

use std::collections::BTreeMap;

use super::shard::*;
use crate::base::ids::ProducerId;
use crate::coordinator::group::groups::Groups;
use crate::coordinator::group::kind::{Group, Kind};
use crate::coordinator::tests::fixtures::{Dice, compacted, for_seeds};
use crate::coordinator::{AppendError, RequestId};
use crate::wire::messages::join_group::JoinGroupResponse;
use crate::wire::{ErrorCode, Text};

const SEEDS: u64 = 60;
const STEPS: usize = 400;

#[test]
fn groups_are_what_their_log_says() {
    let commits = for_seeds("GROUP", SEEDS, |seed| World::new(seed).run());
    assert!(commits > 0, "no run got as far as a commit");
}

struct World {
    shard: Shard,
    clients: Vec<Client>,
    dice: Dice,
    /// The offset that counts, and at which commit that was.
    committed: (u64, i64),
    /// The same for those that wait for the end of a transaction.
    pending: BTreeMap<ProducerId, (u64, i64)>,
    commits: u64,
    /// Who was told to lead which generation since the coordinator took over.
    leaders: BTreeMap<i32, Text>,
}

struct Client {
    hello: Hello,
    waits: Option<(Phase, RequestId)>,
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
        let hellos = [consumer(), consumer(), instance("a"), instance("b"), Hello { version: 3, ..consumer() }];
        let client = |hello| Client { hello, waits: None, joined: None, has_assignment: false };
        Self {
            shard: Shard::new(),
            clients: hellos.map(client).into(),
            dice: Dice::new(seed),
            committed: (0, -1),
            pending: BTreeMap::new(),
            commits: 0,
            leaders: BTreeMap::new(),
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.dice.below(bound)
    }

    fn run(mut self) -> u64 {
        for _ in 0..STEPS {
            self.step();
            self.read_answers();
            self.check();
        }
        self.shard.log.fails = None;
        self.shard.pass(60 * 60_000);
        self.read_answers();
        assert!(self.clients.iter().all(|client| client.waits.is_none()), "a request was never answered");
        self.check();
        self.commits
    }

    fn step(&mut self) {
        let who = self.below(self.clients.len() as u64) as usize;
        match self.below(100) {
            0..3 => self.shard.log.fails = Some(AppendError::NotAvailable),
            3..10 => self.shard.log.fails = None,
            10..30 => {
                let ms = 1 << self.below(17);
                self.shard.pass(ms);
            }
            30..32 => self.fail_over(),
            32..35 => self.restart(who),
            35..38 => self.leave(who),
            38..48 => self.go_on_with_transaction(who),
            48 => self.delete_topic(),
            _ => self.go_on(who),
        }
    }

    /// Whoever waited is told to look for the new coordinator.
    fn fail_over(&mut self) {
        self.shard.fail_over();
        self.leaders.clear();
        self.clients.iter_mut().for_each(|client| client.waits = None);
    }

    /// A client that was killed knows nothing any more but its instance id.
    fn restart(&mut self, who: usize) {
        let client = &mut self.clients[who];
        client.hello.member = Text::default();
        (client.waits, client.joined, client.has_assignment) = (None, None, false);
    }

    fn leave(&mut self, who: usize) {
        let member = self.clients[who].hello.member.clone();
        if !member.is_empty() && self.shard.leave(&member) == ErrorCode::None {
            self.read_answers();
            self.restart(who);
        }
    }

    /// What a client does next when nothing is wrong.
    fn go_on(&mut self, who: usize) {
        let client = &self.clients[who];
        if client.waits.is_some() {
            return;
        }
        match client.joined.clone() {
            None => {
                let hello = client.hello.clone();
                self.clients[who].waits = Some((Phase::Join, self.shard.join(&hello)));
            }
            Some(joined) if !client.has_assignment => {
                self.clients[who].waits = Some((Phase::Sync, self.shard.sync(&joined)));
            }
            Some(joined) if self.below(2) == 0 => self.commit(&joined),
            Some(joined) => {
                let error = self.shard.heartbeat(&joined);
                self.react(who, error);
            }
        }
    }

    fn commit(&mut self, joined: &JoinGroupResponse) {
        let offset = self.below(1_000) as i64;
        if self.shard.commit(Some(joined), offset) == ErrorCode::None {
            self.commits += 1;
            self.committed = (self.commits, offset);
        }
    }

    /// A producer commits an offset in a transaction, or ends that. The later commit counts, not the later end.
    fn go_on_with_transaction(&mut self, who: usize) {
        let (producer, offset) = (ProducerId(who as i64), self.below(1_000) as i64);
        let member = self.clients[who].joined.clone().filter(|_| who.is_multiple_of(2));
        if self.below(2) == 0 {
            if self.shard.commit_in_transaction(producer, member.as_ref(), offset) == ErrorCode::None {
                self.commits += 1;
                self.pending.insert(producer, (self.commits, offset));
            }
            return;
        }
        let is_commit = self.below(3) > 0;
        if self.shard.end_transaction(producer, is_commit).is_ok()
            && let Some(ended) = self.pending.remove(&producer).filter(|_| is_commit)
        {
            self.committed = self.committed.max(ended);
        }
    }

    /// The offsets go with the topic, those of open transactions too.
    fn delete_topic(&mut self) {
        if self.shard.log.fails.is_none() {
            self.shard.with(|groups, env| groups.topics_deleted(env, &[(ORDERS, "orders")]));
            self.committed = (self.commits, -1);
            self.pending.clear();
        }
    }

    fn react(&mut self, who: usize, error: ErrorCode) {
        let client = &mut self.clients[who];
        match error {
            ErrorCode::None => return,
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration | ErrorCode::CoordinatorNotAvailable => {}
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => client.hello.member = Text::default(),
            other => panic!("{other} is not expected"),
        }
        (client.joined, client.has_assignment) = (None, false);
    }

    fn read_answers(&mut self) {
        for who in 0..self.clients.len() {
            match self.clients[who].waits {
                Some((Phase::Join, to)) => {
                    if let Some(response) = self.shard.joined(to) {
                        self.clients[who].waits = None;
                        self.take_generation(who, response);
                    }
                }
                Some((Phase::Sync, to)) => {
                    if let Some(result) = self.shard.synced(to) {
                        self.clients[who].waits = None;
                        self.clients[who].has_assignment = result.is_ok();
                        self.react(who, result.err().unwrap_or(ErrorCode::None));
                    }
                }
                None => {}
            }
        }
    }

    fn take_generation(&mut self, who: usize, response: JoinGroupResponse) {
        match response.error_code {
            ErrorCode::None => {}
            ErrorCode::MemberIdRequired => return self.clients[who].hello.member = response.member_id,
            error => return self.react(who, error),
        }
        if response.leader == response.member_id && !response.skip_assignment {
            let before = self.leaders.insert(response.generation_id, response.member_id.clone());
            assert!(before.is_none_or(|before| before == response.member_id), "a generation has two leaders");
        }
        self.clients[who].hello.member = response.member_id.clone();
        self.clients[who].joined = Some(response);
    }

    fn check(&mut self) {
        let (_, committed) = self.committed;
        assert_eq!(self.shard.committed(), committed, "a committed offset has changed by itself");
        let stable = if self.pending.is_empty() { Ok(committed) } else { Err(ErrorCode::UnstableOffsetCommit) };
        assert_eq!(self.shard.stable(), stable);
        let records = &self.shard.log.records;
        for log in [records.clone(), compacted(records)] {
            compare(&self.shard.groups, &replayed(&log));
        }
    }
}

fn compare(live: &Groups, replayed: &Groups) {
    for id in live.ids().iter().chain(&replayed.ids()) {
        let offsets = |groups: &Groups| {
            let group = groups.by_id.get(id);
            let all = group.into_iter().flat_map(|group| group.offsets.iter().chain(group.offsets.pending()));
            all.map(|(topic, partition, value)| (topic.clone(), partition, value.clone())).collect::<Vec<_>>()
        };
        assert_eq!(offsets(live), offsets(replayed), "offsets of {id}");
        let record = |group: &Group| {
            let Kind::Classic(classic) = &group.kind else { return None };
            classic.expected_record().filter(|_| group.written_at().is_some())
        };
        let expected = live.by_id.get(id).map(Box::as_ref).and_then(record);
        if expected.is_some() || !live.by_id.contains_key(id) {
            assert_eq!(expected, replayed.by_id.get(id).map(Box::as_ref).and_then(record), "record of {id}");
        }
    }
}
