//! Test fixtures for consumer groups: an in-memory log, a manual clock and simulated consumers.

mod convergence;
mod failures;
mod heartbeats;
mod membership;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::codec::{group_by_topic, to_partitions};
use super::state::GroupState;
use super::{Change, ConsumerGroup, PatternScan, check_heartbeat};
use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::group::PatternMatches;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::{ClientInfo, ConsumerSettings, Env, GroupSettings, MigrationPolicy};
use crate::coordinator::tests::fixtures::{LogEntry, TestLog};
use crate::coordinator::totals::Totals;
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::internal_topics::consumer_offsets::OffsetsRecord;
use crate::kafka_wire::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use crate::metadata::{Image, MetadataRecord};

/// Runs all steps of a scan.
fn run_scan(mut scan: PatternScan) -> PatternMatches {
    loop {
        if let Some(matches) = scan.step() {
            return matches;
        }
    }
}

/// One consumer group with its log, clock, metadata image and settings.
pub(crate) struct World {
    pub group: ConsumerGroup,
    pub log: TestLog,
    pub now: Millis,
    pub image: Image,
    pub settings: GroupSettings,
    last_id: u8,
}

impl World {
    /// Creates a fixture with the given topics, each specified as a name and a partition count.
    pub fn with_topics(topics: &[(&str, i32)]) -> Self {
        let mut world = Self {
            group: ConsumerGroup::new("flock".into()),
            log: TestLog::default(),
            now: Millis(1_000),
            image: Image::default(),
            settings: settings(),
            last_id: 0,
        };
        for (name, partitions) in topics {
            world.create_topic(name, *partitions);
        }
        world
    }

    pub fn create_topic(&mut self, name: &str, partitions: i32) {
        let topic = topic_id(name);
        self.apply(MetadataRecord::TopicCreated { topic, name: name.into() });
        self.grow_topic(name, 0, partitions);
    }

    pub fn grow_topic(&mut self, name: &str, first: i32, count: i32) {
        let state = PartitionState { isr: ReplicaSet::first(1), leader: Some(NodeId(1)), ..PartitionState::default() };
        let partitions = vec![Partition { replicas: [NodeId(1)].into(), state }; count as usize];
        let first = PartitionIndex(first);
        self.apply(MetadataRecord::PartitionsCreated { topic: topic_id(name), first, partitions });
        self.group.on_topics_changed();
    }

    pub fn delete_topic(&mut self, name: &str) {
        self.apply(MetadataRecord::TopicDeleted { topic: topic_id(name) });
        self.group.on_topics_changed();
    }

    /// Applies `record` and advances the version of the metadata, which `Image::apply` would leave unchanged.
    fn apply(&mut self, record: MetadataRecord) {
        let next = MetadataIndex(self.image.applied().0 + 1);
        self.image.apply_without_hash(next, &[record]).unwrap();
    }

    pub fn advance(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
        let _ = self.step(ConsumerGroup::tick); // a failed write is retried on the next tick
    }

    pub fn step<T>(&mut self, step: impl FnOnce(&mut ConsumerGroup, &mut Env<'_>) -> T) -> T {
        let last_id = &mut self.last_id;
        let mut new_id = || {
            *last_id += 1;
            Uuid([*last_id; 16])
        };
        let mut env = Env {
            now: self.now,
            wall: WallMillis(1_700_000_000_000 + self.now.0 as i64),
            image: &self.image,
            settings: &self.settings,
            totals: &Totals::unlimited(),
            owner: Owner::CLUSTER,
            log: &mut self.log,
            new_id: &mut new_id,
            replies: &mut Vec::new(),
            events: &mut Vec::new(),
        };
        step(&mut self.group, &mut env)
    }

    pub fn heartbeat(&mut self, request: &ConsumerGroupHeartbeatRequest) -> Reply<ConsumerGroupHeartbeatResponse> {
        let matches = self.plan_scan(request).map(run_scan);
        self.heartbeat_with(request, matches.as_ref())
    }

    pub fn plan_scan(&mut self, request: &ConsumerGroupHeartbeatRequest) -> Option<PatternScan> {
        self.step(|group, env| PatternScan::plan(Some(&*group), env, CLIENT, request))
    }

    pub fn heartbeat_with(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
        matches: Option<&PatternMatches>,
    ) -> Reply<ConsumerGroupHeartbeatResponse> {
        let client = ClientInfo { matches, ..CLIENT };
        self.step(|group, env| match check_heartbeat(1, request, &env.settings.consumer, matches) {
            Ok(()) => group.heartbeat(env, client, request),
            Err(error) => Reply::now(error.into()),
        })
    }

    /// Returns the state produced by replaying the log, optionally after compacting it.
    pub fn replayed(&self, compacted: bool) -> GroupState {
        let mut group = ConsumerGroup::new("flock".into());
        let last: BTreeMap<&Bytes, usize> = self.log.records.iter().map(|logged| &logged.record.key).zip(0..).collect();
        for (index, LogEntry { record, .. }) in self.log.records.iter().enumerate() {
            if !compacted || last[&record.key] == index && record.value.is_some() {
                let record = OffsetsRecord::decode(record.key.clone(), record.value.clone());
                group.replay(Offset(index as i64), Change::from_record(&record.unwrap().unwrap()).unwrap().1);
            }
        }
        group.state
    }

    /// Simulates a coordinator failover by rebuilding the group from the log.
    pub fn fail_over(&mut self) {
        let state = self.replayed(false);
        self.group = ConsumerGroup { state, ..ConsumerGroup::new("flock".into()) };
        self.step(ConsumerGroup::activate);
    }
}

const CLIENT: ClientInfo<'static> = ClientInfo { id: "jay", host: "/127.0.0.1", topic_filter: None, matches: None };

fn settings() -> GroupSettings {
    GroupSettings {
        node: NodeId(1),
        initial_rebalance_delay_ms: 200,
        min_session_timeout_ms: 6_000,
        max_session_timeout_ms: 1_800_000,
        max_size: 100,
        offsets_retention_ms: 1,
        offsets_retention_check_ms: 1,
        offset_metadata_max_bytes: 4_096,
        share: Default::default(),
        streams: Default::default(),
        consumer: ConsumerSettings {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: None,
            assignment_interval_ms: 0,
            max_size: 100,
            assignors: vec!["uniform".into(), "range".into()],
            migration: MigrationPolicy::Bidirectional,
            regex_refresh_interval_ms: 600_000,
        },
    }
}

pub(crate) fn topic_id(name: &str) -> TopicId {
    let mut id = [0; 16];
    id[..name.len().min(16)].copy_from_slice(&name.as_bytes()[..name.len().min(16)]);
    TopicId(Uuid(id))
}

/// A simulated consumer. Its heartbeats omit unchanged fields, except after a failure, as in the Java client.
#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    pub id: Text,
    pub instance_id: Option<Text>,
    pub topics: Vec<Text>,
    pub pattern: Option<Text>,
    pub epoch: i32,
    pub owned: BTreeSet<TopicIdPartition>,
    /// The fields last sent to the coordinator, or `None` if the next heartbeat must send all fields.
    sent: Option<SentFields>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct SentFields {
    topics: Vec<Text>,
    pattern: Option<Text>,
    owned: BTreeSet<TopicIdPartition>,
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
            sent: None,
        };
        consumer.subscribe(topics);
        consumer
    }

    pub fn with_pattern(id: &str, pattern: &str) -> Self {
        Self { pattern: Some(pattern.into()), ..Self::new(id, &[]) }
    }

    pub fn with_instance_id(mut self, instance_id: &str) -> Self {
        self.instance_id = Some(instance_id.into());
        self
    }

    pub fn subscribe(&mut self, topics: &[&str]) {
        self.topics = topics.iter().map(|topic| Text::from(*topic)).collect();
    }

    pub fn request(&self) -> ConsumerGroupHeartbeatRequest {
        let sent = self.sent.as_ref();
        let sent_pattern = sent.and_then(|sent| sent.pattern.as_ref());
        let topic = |(topic_id, partitions)| TopicPartitions { topic_id, partitions, ..Default::default() };
        let topics = group_by_topic(self.owned.iter()).into_iter().map(topic);
        ConsumerGroupHeartbeatRequest {
            group_id: "flock".into(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance_id.clone(),
            rebalance_timeout_ms: if sent.is_none() { 60_000 } else { -1 },
            subscribed_topic_names: sent.is_none_or(|sent| sent.topics != self.topics).then(|| self.topics.clone()),
            subscribed_topic_regex: (sent_pattern != self.pattern.as_ref())
                .then(|| self.pattern.clone().unwrap_or_default()),
            topic_partitions: sent.is_none_or(|sent| sent.owned != self.owned).then(|| topics.collect()),
            ..ConsumerGroupHeartbeatRequest::default()
        }
    }

    /// Sends a heartbeat and applies the response.
    pub fn heartbeat(&mut self, world: &mut World) -> ErrorCode {
        let request = self.request();
        self.mark_sent();
        let response = world.heartbeat(&request).response;
        match response.error_code {
            ErrorCode::None => self.apply_response(&response),
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId => self.reset(),
            _ => self.sent = None,
        }
        response.error_code
    }

    /// Marks all fields as sent, so that the next heartbeat omits those that are unchanged.
    fn mark_sent(&mut self) {
        let Self { topics, pattern, owned, .. } = self.clone();
        self.sent = Some(SentFields { topics, pattern, owned });
    }

    /// Sends a heartbeat and discards the response, as if it had been lost.
    pub fn heartbeat_losing_response(&mut self, world: &mut World) {
        world.heartbeat(&self.request());
        self.sent = None;
    }

    pub fn leave(&mut self, world: &mut World, epoch: i32) -> ErrorCode {
        let request = ConsumerGroupHeartbeatRequest { member_epoch: epoch, ..self.request() };
        self.reset();
        world.heartbeat(&request).response.error_code
    }

    pub fn partitions(&self) -> Vec<(String, i32)> {
        let name = |id: &Uuid| String::from_utf8(id.0.into_iter().filter(|byte| *byte != 0).collect()).unwrap();
        self.owned.iter().map(|it| (name(&it.topic.0), it.partition.0)).collect()
    }

    fn apply_response(&mut self, response: &ConsumerGroupHeartbeatResponse) {
        self.epoch = response.member_epoch;
        if let Some(assignment) = &response.assignment {
            let topics = assignment.topic_partitions.iter();
            self.owned = topics.flat_map(|topic| to_partitions(topic.topic_id, &topic.partitions)).collect();
        }
    }

    fn reset(&mut self) {
        self.epoch = 0;
        self.owned.clear();
        self.sent = None;
    }
}

/// Runs 20 rounds of heartbeats from all consumers, which is enough for the group to converge.
pub(crate) fn settle(world: &mut World, consumers: &mut [Consumer]) {
    for _ in 0..20 {
        world.advance(200);
        for consumer in &mut *consumers {
            consumer.heartbeat(world);
        }
    }
}
