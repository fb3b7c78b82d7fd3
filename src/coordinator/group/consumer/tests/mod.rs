//! A consumer group with a log, a clock and consumers of its own.

mod convergence;
mod failures;
mod heartbeats;
mod membership;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::state::State;
use super::values::{by_topic, partitions_of};
use super::{Change, ConsumerGroup, check};
use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use crate::base::time::Millis;
use crate::coordinator::group::assignor::TopicPartition;
use crate::coordinator::group::{Client, ConsumerSettings, Env, GroupSettings, MemberBudget, Migration};
use crate::coordinator::tests::fixtures::{Log, Logged};
use crate::coordinator::{AppendError, Reply};
use crate::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use crate::metadata::{Fact, Image};
use crate::wire::internal_topics::consumer_offsets::OffsetsRecord;
use crate::wire::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use crate::wire::{ErrorCode, Text};

/// The coordinator of one group, and everything around it.
pub struct World {
    pub group: ConsumerGroup,
    pub log: Log,
    pub now: Millis,
    pub image: Image,
    pub settings: GroupSettings,
    ids: u8,
}

impl World {
    /// Topics of these names have this many partitions.
    pub fn with_topics(topics: &[(&str, i32)]) -> Self {
        let mut world = Self {
            group: ConsumerGroup::new("flock".into()),
            log: Log::default(),
            now: Millis(1_000),
            image: Image::default(),
            settings: settings(),
            ids: 0,
        };
        for (name, partitions) in topics {
            world.create_topic(name, *partitions);
        }
        world
    }

    pub fn create_topic(&mut self, name: &str, partitions: i32) {
        let topic = topic_id(name);
        self.image.apply(MetadataIndex(1), &Fact::TopicCreated { topic, name: name.into() });
        self.grow_topic(name, 0, partitions);
    }

    pub fn grow_topic(&mut self, name: &str, first: i32, more: i32) {
        let state = PartitionState { isr: ReplicaSet::first(1), leader: Some(NodeId(1)), ..PartitionState::default() };
        let partitions = vec![Partition { replicas: [NodeId(1)].into(), state }; more as usize];
        let first = PartitionIndex(first);
        self.image.apply(MetadataIndex(1), &Fact::PartitionsCreated { topic: topic_id(name), first, partitions });
        self.group.topics_changed();
    }

    pub fn delete_topic(&mut self, name: &str) {
        self.image.apply(MetadataIndex(1), &Fact::TopicDeleted { topic: topic_id(name) });
        self.group.topics_changed();
    }

    pub fn pass(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
        let _ = self.step(ConsumerGroup::tick); // what cannot be written is tried again the next time
    }

    pub fn step<T>(&mut self, step: impl FnOnce(&mut ConsumerGroup, &mut Env<'_>) -> T) -> T {
        let ids = &mut self.ids;
        let mut new_id = || {
            *ids += 1;
            Uuid([*ids; 16])
        };
        let mut env = Env {
            now: self.now,
            wall: WallMillis(1_700_000_000_000 + self.now.0 as i64),
            image: &self.image,
            settings: &self.settings,
            member_budget: &MemberBudget::new(usize::MAX),
            log: &mut self.log,
            new_id: &mut new_id,
            answers: &mut Vec::new(),
        };
        step(&mut self.group, &mut env)
    }

    pub fn heartbeat(&mut self, request: &ConsumerGroupHeartbeatRequest) -> Reply<ConsumerGroupHeartbeatResponse> {
        let client = Client { id: "jay", host: "/127.0.0.1" };
        self.step(|group, env| match check(1, request, &env.settings.consumer) {
            Ok(()) => group.heartbeat(env, client, request),
            Err(refused) => Reply::now(refused.into()),
        })
    }

    /// The state of who replays the log, after it was compacted or before.
    pub fn replayed(&self, compacted: bool) -> State {
        let mut group = ConsumerGroup::new("flock".into());
        let last: BTreeMap<&Bytes, usize> = self.log.records.iter().map(|logged| &logged.record.key).zip(0..).collect();
        for (place, Logged { record, .. }) in self.log.records.iter().enumerate() {
            if !compacted || last[&record.key] == place && record.value.is_some() {
                let record = OffsetsRecord::decode(record.key.clone(), record.value.clone());
                group.replay(Offset(place as i64), Change::of_record(&record.unwrap().unwrap()).unwrap().1);
            }
        }
        group.state
    }

    /// Another node begins to lead the group.
    pub fn fail_over(&mut self) {
        let state = self.replayed(false);
        self.group = ConsumerGroup { state, ..ConsumerGroup::new("flock".into()) };
        self.step(ConsumerGroup::take_over);
    }
}

fn settings() -> GroupSettings {
    GroupSettings {
        initial_rebalance_delay_ms: 200,
        min_session_timeout_ms: 6_000,
        max_session_timeout_ms: 1_800_000,
        max_size: 100,
        offsets_retention_ms: 1,
        offsets_retention_check_ms: 1,
        offset_metadata_max_bytes: 4_096,
        consumer: ConsumerSettings {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: None,
            assignment_interval_ms: 0,
            max_size: 100,
            assignors: vec!["uniform".into(), "range".into()],
            migration: Migration::Bidirectional,
            regex_refresh_interval_ms: 600_000,
        },
    }
}

pub fn topic_id(name: &str) -> TopicId {
    let mut id = [0; 16];
    id[..name.len().min(16)].copy_from_slice(&name.as_bytes()[..name.len().min(16)]);
    TopicId(Uuid(id))
}

/// A consumer as Java's: it says only what has changed, and everything after a failure.
#[derive(Clone, Debug)]
pub struct Consumer {
    pub id: Text,
    pub instance_id: Option<Text>,
    pub topics: Vec<Text>,
    pub pattern: Option<Text>,
    pub epoch: i32,
    pub owned: BTreeSet<TopicPartition>,
    /// What the coordinator was told; nothing if it may not know.
    told: Option<Told>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Told {
    topics: Vec<Text>,
    pattern: Option<Text>,
    owned: BTreeSet<TopicPartition>,
}

impl Consumer {
    pub fn new(id: &str, topics: &[&str]) -> Self {
        let mut consumer = Self {
            id: id.into(),
            instance_id: None,
            topics: Vec::new(),
            pattern: None,
            epoch: 0,
            owned: BTreeSet::new(),
            told: None,
        };
        consumer.subscribe(topics);
        consumer
    }

    pub fn matching(id: &str, pattern: &str) -> Self {
        Self { pattern: Some(pattern.into()), ..Self::new(id, &[]) }
    }

    pub fn instance(mut self, instance_id: &str) -> Self {
        self.instance_id = Some(instance_id.into());
        self
    }

    pub fn subscribe(&mut self, topics: &[&str]) {
        self.topics = topics.iter().map(|topic| Text::from(*topic)).collect();
    }

    pub fn request(&self) -> ConsumerGroupHeartbeatRequest {
        let told = self.told.as_ref();
        let told_pattern = told.and_then(|told| told.pattern.as_ref());
        let topics = by_topic(self.owned.iter()).into_iter().map(|(topic_id, partitions)| TopicPartitions {
            topic_id,
            partitions,
            ..TopicPartitions::default()
        });
        ConsumerGroupHeartbeatRequest {
            group_id: "flock".into(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance_id.clone(),
            rebalance_timeout_ms: if told.is_none() { 60_000 } else { -1 },
            subscribed_topic_names: told.is_none_or(|told| told.topics != self.topics).then(|| self.topics.clone()),
            subscribed_topic_regex: (told_pattern != self.pattern.as_ref())
                .then(|| self.pattern.clone().unwrap_or_default()),
            topic_partitions: told.is_none_or(|told| told.owned != self.owned).then(|| topics.collect()),
            ..ConsumerGroupHeartbeatRequest::default()
        }
    }

    /// Sends a heartbeat and does what the answer says.
    pub fn beat(&mut self, world: &mut World) -> ErrorCode {
        let request = self.request();
        self.be_told();
        let response = world.heartbeat(&request).response;
        match response.error_code {
            ErrorCode::None => self.take_in(&response),
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId => self.begin_anew(),
            _ => self.told = None,
        }
        response.error_code
    }

    /// Believes that the coordinator knows everything.
    fn be_told(&mut self) {
        let Self { topics, pattern, owned, .. } = self.clone();
        self.told = Some(Told { topics, pattern, owned });
    }

    /// Sends a heartbeat whose answer gets lost.
    pub fn beat_unheard(&mut self, world: &mut World) {
        world.heartbeat(&self.request());
        self.told = None;
    }

    pub fn leave(&mut self, world: &mut World, epoch: i32) -> ErrorCode {
        let request = ConsumerGroupHeartbeatRequest { member_epoch: epoch, ..self.request() };
        self.begin_anew();
        world.heartbeat(&request).response.error_code
    }

    pub fn partitions(&self) -> Vec<(String, i32)> {
        let name = |id: &Uuid| String::from_utf8(id.0.into_iter().filter(|byte| *byte != 0).collect()).unwrap();
        self.owned.iter().map(|it| (name(&it.topic.0), it.partition.0)).collect()
    }

    fn take_in(&mut self, response: &ConsumerGroupHeartbeatResponse) {
        self.epoch = response.member_epoch;
        if let Some(assignment) = &response.assignment {
            let topics = assignment.topic_partitions.iter();
            self.owned = topics.flat_map(|topic| partitions_of(topic.topic_id, &topic.partitions)).collect();
        }
    }

    fn begin_anew(&mut self) {
        self.epoch = 0;
        self.owned.clear();
        self.told = None;
    }
}

/// Lets everybody send heartbeats until nothing changes any more.
pub fn settle(world: &mut World, consumers: &mut [Consumer]) {
    for _ in 0..20 {
        world.pass(200);
        for consumer in &mut *consumers {
            consumer.beat(world);
        }
    }
}
