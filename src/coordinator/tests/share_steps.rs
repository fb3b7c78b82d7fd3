//! Tests that one call into the share coordinator does a bounded amount of work, and that charges cover the log.

use super::fixtures::TestLog;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, MetadataIndex, Offset, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::share::{Env, PartitionKey, ShareCoordinatorShard, StartPosition, StoredState};
use crate::coordinator::totals::Totals;
use crate::kafka_wire::internal_topics::share_group_state::ARCHIVING;
use crate::kafka_wire::internal_topics::share_group_state::share_snapshot::StateBatch;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::{Image, MetadataRecord};

const TOPIC: Uuid = Uuid([1; 16]);
const ID_BYTES: usize = 32_000;
const PARTITIONS: usize = 100;

struct TestShard {
    states: ShareCoordinatorShard,
    log: TestLog,
    image: Image,
    totals: Totals,
    now: Millis,
}

impl TestShard {
    fn new() -> Self {
        Self {
            states: ShareCoordinatorShard::default(),
            log: TestLog::default(),
            image: Image::default(),
            totals: Totals::unlimited(),
            now: Millis(0),
        }
    }

    fn with<T>(&mut self, step: impl FnOnce(&mut ShareCoordinatorShard, &mut Env<'_>) -> T) -> T {
        let mut reminders = Vec::new();
        let mut env = Env {
            now: self.now,
            wall: WallMillis(0),
            image: &self.image,
            totals: &self.totals,
            log: &mut self.log,
            reminders: &mut reminders,
        };
        step(&mut self.states, &mut env)
    }

    /// Creates a group's state of the topic's first partitions.
    fn initialize(&mut self, group: &Text, count: usize) -> Vec<Result<StoredState, ErrorCode>> {
        let start = StartPosition { offset: Offset(0), epoch: LeaderEpoch(0) };
        let partitions = (0..count as i32).map(|index| ((TOPIC, index), start)).collect();
        let owner = Owner::new("User:mallory");
        self.with(|states, env| states.initialize(env, group, &owner, partitions, None)).response.unwrap()
    }
}

fn long_id(letter: char) -> Text {
    letter.to_string().repeat(ID_BYTES).into()
}

#[test]
fn a_long_group_id_is_charged_for_each_partition_and_limits_their_number() {
    let mut shard = TestShard::new();
    let results = shard.initialize(&long_id('a'), 300);
    assert_eq!(results.last(), Some(&Err(ErrorCode::PolicyViolation)));
    assert!(shard.log.records.len() > PARTITIONS);
    assert!(shard.totals.groups.used() >= (shard.log.records.len() * ID_BYTES) as u64);
}

#[test]
fn the_state_of_a_purged_topic_is_deleted_in_steps() {
    let mut shard = TestShard::new();
    shard.initialize(&long_id('a'), PARTITIONS);
    let topic = TopicId(TOPIC);
    shard.image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: "jobs".to_owned() });
    shard.image.apply(MetadataIndex(2), &MetadataRecord::TopicDeleted { topic });

    shard.with(|states, env| states.delete_purged_topics(env));
    assert!(shard.log.records.len() <= PARTITIONS + 10);
    while shard.states.next_deadline().is_some() {
        shard.with(|states, env| states.tick(env));
    }
    assert_eq!((shard.log.records.len(), shard.totals.groups.used()), (2 * PARTITIONS, 0));
}

#[test]
fn reminders_are_requested_in_steps() {
    let mut shard = TestShard::new();
    let group = long_id('a');
    let batch = StateBatch { delivery_state: ARCHIVING, ..Default::default() };
    let mut written: Vec<(PartitionKey, StoredState)> = Vec::new();
    for (index, state) in (0..).zip(shard.initialize(&group, PARTITIONS)) {
        written.push(((TOPIC, index), StoredState { state_batches: vec![batch.clone()], ..state.unwrap() }));
    }
    shard.with(|states, env| states.write(env, &group, written)).response.unwrap();

    shard.now = shard.states.next_deadline().unwrap();
    let mut total = 0;
    while shard.states.next_deadline() == Some(shard.now) {
        let requested = shard.with(|states, env| {
            states.tick(env);
            env.reminders.len()
        });
        assert!(requested <= 10, "one tick requested {requested} reminders");
        total += requested;
    }
    assert_eq!(total, PARTITIONS);
}

#[test]
fn groups_are_activated_in_steps() {
    let mut shard = TestShard::new();
    for letter in 'a'..='z' {
        shard.initialize(&long_id(letter), 1);
    }
    let usage = shard.totals.usage();
    shard.states = ShareCoordinatorShard::default();
    for entry in &shard.log.records {
        shard.states.replay(entry.offset, &entry.record.key, entry.record.value.as_deref()).unwrap();
    }

    shard.with(|states, env| states.activate(env));
    assert!(shard.states.is_activating());
    while shard.states.is_activating() {
        shard.with(|states, env| states.activate(env));
    }
    assert_eq!(shard.totals.usage(), usage);
}
