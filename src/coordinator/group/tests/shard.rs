//! The groups of a partition with a log, a clock and clients that exist only in a test.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid};
use crate::base::time::Millis;
use crate::coordinator::group::*;
use crate::coordinator::tests::fixtures::{Log, Logged, Origin};
use crate::coordinator::{AppendError, RequestId};
use crate::metadata::partitions::Partition;
use crate::metadata::{Fact, Image};
use crate::record::TransactionMarker;
use crate::wire::messages::{
    consumer_group_heartbeat::*, heartbeat::*, join_group::*, leave_group::*, offset_commit::*, offset_fetch::*,
    sync_group::*, txn_offset_commit::*,
};
use crate::wire::{ErrorCode, Text};

pub const ORDERS: TopicId = TopicId(Uuid([7; 16]));
pub const TRACES: TopicId = TopicId(Uuid([8; 16]));
const MINUTE: u64 = 60_000;

pub struct Shard {
    pub groups: Groups,
    pub log: Log,
    pub now: u64,
    pub settings: GroupSettings,
    pub member_budget: MemberBudget,
    image: Image,
    ids: u8,
    requests: u64,
    answers: BTreeMap<RequestId, Answer>,
}

/// What a client says when it joins.
#[derive(Clone, Debug)]
pub struct Hello {
    pub member: Text,
    pub instance: Option<Text>,
    pub protocols: Vec<&'static str>,
    /// The partitions of `orders` that it still reads.
    pub owned: Vec<i32>,
    pub version: i16,
}

/// A consumer that has not joined before.
pub fn consumer() -> Hello {
    Hello { member: Text::default(), instance: None, protocols: vec!["range"], owned: Vec::new(), version: 9 }
}

/// A static consumer that has just started.
pub fn instance(name: &str) -> Hello {
    Hello { instance: Some(name.into()), ..consumer() }
}

impl Shard {
    /// Each topic has three partitions.
    pub fn new() -> Self {
        Self::with_partitions(3)
    }

    pub fn with_partitions(count: usize) -> Self {
        let mut shard = Self {
            groups: Groups::default(),
            log: Log::default(),
            now: 0,
            settings: settings(),
            member_budget: MemberBudget::new(usize::MAX),
            image: image(count),
            ids: 0,
            requests: 0,
            answers: BTreeMap::new(),
        };
        shard.with(|groups, env| groups.take_over(env));
        shard
    }

    /// Another node takes over what is in the log.
    pub fn fail_over(&mut self) {
        self.groups = replayed(&self.log.records);
        self.answers.clear();
        self.with(|groups, env| groups.take_over(env));
    }

    pub fn with<T>(&mut self, step: impl FnOnce(&mut Groups, &mut Env<'_>) -> T) -> T {
        let (ids, mut answers) = (&mut self.ids, Vec::new());
        let mut new_id = || {
            *ids = ids.wrapping_add(1);
            Uuid([*ids; 16])
        };
        let result = step(
            &mut self.groups,
            &mut Env {
                now: Millis(self.now),
                wall: WallMillis(self.now as i64),
                image: &self.image,
                settings: &self.settings,
                member_budget: &self.member_budget,
                log: &mut self.log,
                new_id: &mut new_id,
                answers: &mut answers,
            },
        );
        for answer in answers {
            let before = self.answers.insert(answer.to, answer);
            assert_eq!(before, None, "a request was answered twice");
        }
        result
    }

    /// Lets time pass, with everything that is due on the way.
    pub fn pass(&mut self, ms: u64) {
        let end = self.now + ms;
        while let Some(due) = self.groups.next_deadline().filter(|due| due.0 <= end) {
            self.now = self.now.max(due.0);
            self.with(|groups, env| groups.tick(env));
            assert!(self.groups.next_deadline() > Some(Millis(self.now)), "a tick left something undone");
        }
        self.now = end;
    }

    fn request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    pub fn join(&mut self, hello: &Hello) -> RequestId {
        let protocol = |name: &&str| JoinGroupRequestProtocol {
            name: (*name).into(),
            metadata: subscription("orders", &hello.owned),
            ..Default::default()
        };
        let request = JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: 45_000,
            rebalance_timeout_ms: 5 * MINUTE as i32,
            member_id: hello.member.clone(),
            group_instance_id: hello.instance.clone(),
            protocol_type: "consumer".into(),
            protocols: hello.protocols.iter().map(protocol).collect(),
            ..Default::default()
        };
        let (to, client) = (self.request(), Client { id: "app", host: "/10.0.0.1" });
        self.with(|groups, env| groups.join(env, to, client, hello.version, &request));
        to
    }

    /// The answer to a request, if there is one.
    pub fn answered(&mut self, to: RequestId) -> Option<Response> {
        Some(self.answers.remove(&to)?.response)
    }

    /// The answer to a join, if there is one.
    pub fn joined(&mut self, to: RequestId) -> Option<JoinGroupResponse> {
        match self.answered(to)? {
            Response::JoinGroup(response) => Some(response),
            Response::SyncGroup(response) => panic!("a join was answered with {response:?}"),
        }
    }

    /// Joins with the id that the group gives out first.
    pub fn join_with_id(&mut self, hello: &Hello) -> (Text, RequestId) {
        let first = self.join(hello);
        let refusal = self.joined(first).expect("an id is given out at once");
        assert_eq!(refusal.error_code, ErrorCode::MemberIdRequired);
        let member = refusal.member_id;
        let to = self.join(&Hello { member: member.clone(), ..hello.clone() });
        (member, to)
    }

    /// The leader gives every member its own name as assignment.
    pub fn sync(&mut self, joined: &JoinGroupResponse) -> RequestId {
        let given = joined.members.iter().map(|member| SyncGroupRequestAssignment {
            member_id: member.member_id.clone(),
            assignment: Bytes::copy_from_slice(member.member_id.as_bytes()),
            ..Default::default()
        });
        let request = SyncGroupRequest {
            group_id: "g".into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            assignments: given.collect(),
            ..Default::default()
        };
        self.begin_sync(&request)
    }

    pub fn begin_sync(&mut self, request: &SyncGroupRequest) -> RequestId {
        let to = self.request();
        self.with(|groups, env| groups.sync(env, to, request));
        to
    }

    /// The answer to a sync that need not wait.
    pub fn ask_to_sync(&mut self, request: &SyncGroupRequest) -> Answer {
        let to = self.begin_sync(request);
        self.answers.remove(&to).expect("it is answered at once")
    }

    pub fn synced(&mut self, to: RequestId) -> Option<Result<Text, ErrorCode>> {
        match self.answered(to)? {
            Response::SyncGroup(SyncGroupResponse { error_code: ErrorCode::None, assignment, .. }) => {
                Some(Ok(assignment.try_into().expect("an assignment is a member id here")))
            }
            Response::SyncGroup(response) => Some(Err(response.error_code)),
            Response::JoinGroup(response) => panic!("a sync was answered with {response:?}"),
        }
    }

    /// A group of this many members that have all got their assignments, the leader first.
    pub fn stable_group(&mut self, size: usize) -> Vec<JoinGroupResponse> {
        let joins: Vec<_> = (0..size).map(|_| self.join_with_id(&consumer()).1).collect();
        self.pass(3_000);
        let mut members: Vec<_> = joins.into_iter().map(|to| self.joined(to).expect("the delay is over")).collect();
        members.sort_by_key(|member| member.members.is_empty());
        for member in &members {
            let to = self.sync(member);
            assert_eq!(self.synced(to), Some(Ok(member.member_id.clone())));
        }
        members
    }

    pub fn heartbeat(&mut self, member: &JoinGroupResponse) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: "g".into(),
            generation_id: member.generation_id,
            member_id: member.member_id.clone(),
            ..Default::default()
        };
        self.with(|groups, env| groups.heartbeat(env, &request)).response.error_code
    }

    /// What a consumer says whose coordinator assigns (KIP-848), with everything in it.
    pub fn consumer_heartbeat(&mut self, member: &str, epoch: i32) -> ConsumerGroupHeartbeatResponse {
        self.ask_as_consumer(&consumer_request(member, epoch))
    }

    pub fn ask_as_consumer(&mut self, request: &ConsumerGroupHeartbeatRequest) -> ConsumerGroupHeartbeatResponse {
        let client = Client { id: "app", host: "/10.0.0.1" };
        self.with(|groups, env| groups.consumer_heartbeat(env, client, 1, request)).response
    }

    pub fn leave(&mut self, member: &Text) -> ErrorCode {
        let members = vec![MemberIdentity { member_id: member.clone(), ..Default::default() }];
        let request = LeaveGroupRequest { group_id: "g".into(), members, ..Default::default() };
        let response = self.with(|groups, env| groups.leave(env, 5, &request)).response;
        response.members.first().map_or(response.error_code, |member| member.error_code)
    }

    /// Commits an offset of the first partition of `orders`.
    pub fn commit(&mut self, member: Option<&JoinGroupResponse>, offset: i64) -> ErrorCode {
        let request = commit_request(member, ORDERS, 0, offset);
        let response = self.with(|groups, env| groups.commit_offsets(env, 10, &request)).response;
        response.topics[0].partitions[0].error_code
    }

    pub fn committed(&mut self) -> i64 {
        self.fetch(false).committed_offset
    }

    /// The offset that is told to who requires a stable one.
    pub fn stable(&mut self) -> Result<i64, ErrorCode> {
        let told = self.fetch(true);
        if told.error_code.is_error() { Err(told.error_code) } else { Ok(told.committed_offset) }
    }

    fn fetch(&mut self, require_stable: bool) -> OffsetFetchResponsePartitions {
        let topics =
            vec![OffsetFetchRequestTopics { name: "orders".into(), partition_indexes: vec![0], ..Default::default() }];
        let request = OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(topics), ..Default::default() };
        let reply = self.with(|groups, env| groups.fetch_offsets(env, 9, require_stable, &request));
        reply.response.topics[0].partitions[0].clone()
    }

    /// Commits an offset of the first partition of `orders`, in the transaction of a producer.
    pub fn commit_in_transaction(
        &mut self,
        producer: ProducerId,
        member: Option<&JoinGroupResponse>,
        offset: i64,
    ) -> ErrorCode {
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: "t".into(),
            group_id: "g".into(),
            producer_id: producer.0,
            generation_id: member.map_or(-1, |member| member.generation_id),
            member_id: member.map(|member| member.member_id.clone()).unwrap_or_default(),
            topics: vec![TxnOffsetCommitRequestTopic { name: "orders".into(), partitions, ..Default::default() }],
            ..Default::default()
        };
        let response = self.with(|groups, env| groups.commit_offsets_in_transaction(env, 5, &request)).response;
        response.topics[0].partitions[0].error_code
    }

    pub fn end_transaction(&mut self, producer: ProducerId, is_commit: bool) -> Result<Offset, AppendError> {
        let epoch = ProducerEpoch(1);
        let marker = TransactionMarker { producer, epoch, coordinator_epoch: 0, is_commit, version: 2 };
        self.with(|groups, env| groups.end_transaction(env, &marker))
    }

    pub fn state(&mut self) -> String {
        self.groups.describe(&"g".into(), 6).response.group_state.to_string()
    }
}

pub fn consumer_request(member: &str, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: member.into(),
        member_epoch: epoch,
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["orders".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    }
}

/// The partitions that a consumer is told to read.
pub fn share(answer: &ConsumerGroupHeartbeatResponse) -> Vec<i32> {
    let topics = answer.assignment.iter().flat_map(|assignment| &assignment.topic_partitions);
    topics.flat_map(|topic| topic.partitions.clone()).collect()
}

pub fn commit_request(
    member: Option<&JoinGroupResponse>,
    topic: TopicId,
    partition: i32,
    offset: i64,
) -> OffsetCommitRequest {
    let partitions = vec![OffsetCommitRequestPartition {
        partition_index: partition,
        committed_offset: offset,
        committed_metadata: Some("note".into()),
        ..Default::default()
    }];
    OffsetCommitRequest {
        group_id: "g".into(),
        generation_id_or_member_epoch: member.map_or(-1, |member| member.generation_id),
        member_id: member.map(|member| member.member_id.clone()).unwrap_or_default(),
        topics: vec![OffsetCommitRequestTopic { topic_id: topic.0, partitions, ..Default::default() }],
        ..Default::default()
    }
}

/// What a node knows that reads a log from its start.
pub fn replayed(records: &[Logged]) -> Groups {
    let mut groups = Groups::default();
    for Logged { at, origin, record } in records {
        let value = record.value.as_deref();
        match *origin {
            Origin::Plain => groups.replay(*at, &record.key, value).expect("we wrote it"),
            Origin::Transaction(producer) => {
                groups.replay_in_transaction(*at, producer, &record.key, value).expect("we wrote it");
            }
            Origin::Marker(producer, is_commit) => groups.replay_marker(*at, producer, is_commit),
        }
    }
    groups
}

/// A consumer's metadata: version 1, one topic, no user data, the partitions of it that the consumer still has.
fn subscription(topic: &str, owned: &[i32]) -> Bytes {
    let name = [&[0, topic.len() as u8], topic.as_bytes()].concat();
    let mut bytes = [&[0, 1, 0, 0, 0, 1], name.as_slice(), &[0xff; 4], &[0, 0, 0, 1], &name].concat();
    bytes.extend((owned.len() as i32).to_be_bytes());
    bytes.extend(owned.iter().flat_map(|partition| partition.to_be_bytes()));
    bytes.into()
}

fn settings() -> GroupSettings {
    GroupSettings {
        initial_rebalance_delay_ms: 200,
        min_session_timeout_ms: 6_000,
        max_session_timeout_ms: 30 * MINUTE as i32,
        max_size: 100,
        offsets_retention_ms: 7 * 24 * 60 * MINUTE as i64,
        offsets_retention_check_ms: 10 * MINUTE,
        offset_metadata_max_bytes: 10,
        consumer: ConsumerSettings {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: None,
            assignment_interval_ms: 0,
            max_size: 100,
            assignors: Vec::new(),
            migration: Migration::Bidirectional,
            regex_refresh_interval_ms: 10 * MINUTE,
        },
    }
}

fn image(partition_count: usize) -> Image {
    let mut image = Image::default();
    for (topic, name) in [(ORDERS, "orders"), (TRACES, "traces")] {
        let partition = Partition { replicas: [NodeId(1)].into(), state: Default::default() };
        let partitions = vec![partition; partition_count];
        for fact in [
            Fact::TopicCreated { topic, name: name.to_owned() },
            Fact::PartitionsCreated { topic, first: PartitionIndex(0), partitions },
        ] {
            image.apply(MetadataIndex(1), &fact);
        }
    }
    image
}
