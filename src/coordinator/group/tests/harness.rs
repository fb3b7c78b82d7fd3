//! A test harness that runs the group coordinator with an in-memory log, a manual clock and simulated clients.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::group::*;
use crate::coordinator::tests::fixtures::{LogEntry, Origin, TestLog};
use crate::coordinator::totals::Totals;
use crate::coordinator::{AppendError, RequestId};
use crate::kafka_wire::budget::ResponseBudget;
use crate::kafka_wire::messages::consumer_group_heartbeat::*;
use crate::kafka_wire::messages::heartbeat::*;
use crate::kafka_wire::messages::join_group::*;
use crate::kafka_wire::messages::leave_group::*;
use crate::kafka_wire::messages::offset_commit::*;
use crate::kafka_wire::messages::offset_fetch::*;
use crate::kafka_wire::messages::sync_group::*;
use crate::kafka_wire::messages::txn_offset_commit::*;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::partitions::Partition;
use crate::metadata::{Image, MetadataRecord};
use crate::record::TransactionMarker;

pub(crate) const ORDERS: TopicId = TopicId(Uuid([7; 16]));
pub(crate) const TRACES: TopicId = TopicId(Uuid([8; 16]));
const MINUTE: u64 = 60_000;

pub(crate) struct TestShard {
    pub groups: GroupCoordinatorShard,
    pub log: TestLog,
    pub now: u64,
    pub settings: GroupSettings,
    pub totals: Totals,
    /// The principal that sends the requests.
    pub owner: Owner,
    /// The topics that this principal may describe. `None` allows all topics.
    pub topic_filter: Option<TopicFilter>,
    pub events: Vec<GroupEvent>,
    pub image: Image,
    last_id: u8,
    last_request: u64,
    replies: BTreeMap<RequestId, DelayedGroupReply>,
}

/// The parameters of a test client's JoinGroup request.
#[derive(Clone, Debug)]
pub struct JoinParams {
    pub member: Text,
    pub instance_id: Option<Text>,
    pub protocols: Vec<&'static str>,
    /// The partitions of the test topic `orders` that the member still owns.
    pub owned: Vec<i32>,
    pub version: i16,
}

/// Returns the join parameters of a new dynamic member.
pub fn consumer() -> JoinParams {
    JoinParams { member: Text::default(), instance_id: None, protocols: vec!["range"], owned: Vec::new(), version: 9 }
}

/// Returns the join parameters of a newly started static member.
pub(crate) fn static_member(name: &str) -> JoinParams {
    JoinParams { instance_id: Some(name.into()), ..consumer() }
}

impl TestShard {
    /// Creates a group coordinator for tests. Each of its topics has three partitions.
    pub fn new() -> Self {
        Self::with_partitions(3)
    }

    pub fn with_partitions(count: usize) -> Self {
        let mut shard = Self {
            groups: GroupCoordinatorShard::default(),
            log: TestLog::default(),
            now: 0,
            settings: settings(),
            totals: Totals::unlimited(),
            owner: Owner::CLUSTER,
            topic_filter: None,
            events: Vec::new(),
            image: image(count),
            last_id: 0,
            last_request: 0,
            replies: BTreeMap::new(),
        };
        shard.with(|groups, env| groups.activate(env));
        shard
    }

    /// Creates a topic whose ID consists of the byte `id`, and notifies the groups.
    pub fn create_topic(&mut self, id: u8, name: &str, count: usize) {
        let topic = TopicId(Uuid([id; 16]));
        let partitions = vec![Partition { replicas: [NodeId(1)].into(), state: Default::default() }; count];
        for record in [
            MetadataRecord::TopicCreated { topic, name: name.to_owned() },
            MetadataRecord::PartitionsCreated { topic, first: PartitionIndex(0), partitions },
        ] {
            self.image.apply(MetadataIndex(1), &record);
        }
        self.groups.on_topics_changed(Millis(self.now));
    }

    pub fn delete_topic(&mut self, topic: TopicId) {
        self.image.apply(MetadataIndex(1), &MetadataRecord::TopicDeleted { topic });
        self.groups.on_topics_changed(Millis(self.now));
    }

    /// Lets the coordinator see a purge of the topic `orders`, and then resets the metadata so that a test can go on.
    pub fn erase_offsets_of_orders(&mut self) {
        let image = self.image.clone();
        self.image.apply(MetadataIndex(1), &MetadataRecord::TopicDeleted { topic: ORDERS });
        self.with(|groups, env| groups.on_topics_deleted(env, &["orders"]));
        self.image = image;
    }

    /// Replaces the coordinator with a new one that has replayed the log.
    pub fn fail_over(&mut self) {
        self.groups = replay_log(&self.log.records);
        self.replies.clear();
        self.with(|groups, env| groups.activate(env));
        while self.groups.is_activating() {
            self.with(|groups, env| groups.activate(env));
        }
    }

    pub fn with<T>(&mut self, step: impl FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>) -> T) -> T {
        let (last_id, mut replies) = (&mut self.last_id, Vec::new());
        let mut new_id = || {
            *last_id = last_id.wrapping_add(1);
            Uuid([*last_id; 16])
        };
        let result = step(
            &mut self.groups,
            &mut Env {
                now: Millis(self.now),
                wall: WallMillis(self.now as i64),
                image: &self.image,
                settings: &self.settings,
                totals: &self.totals,
                owner: self.owner.clone(),
                log: &mut self.log,
                new_id: &mut new_id,
                replies: &mut replies,
                events: &mut self.events,
            },
        );
        for reply in replies {
            let previous = self.replies.insert(reply.request_id, reply);
            assert_eq!(previous, None, "a request got two responses");
        }
        result
    }

    /// Advances the clock by `ms`, running every timer that expires on the way.
    pub fn advance(&mut self, ms: u64) {
        let end = self.now + ms;
        while let Some(due) = self.groups.next_deadline().filter(|due| due.0 <= end) {
            self.now = self.now.max(due.0);
            self.with(|groups, env| groups.tick(env));
            assert!(self.groups.next_deadline() > Some(Millis(self.now)), "a tick left an expired deadline behind");
        }
        self.now = end;
    }

    fn next_request_id(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId(self.last_request)
    }

    pub fn join(&mut self, params: &JoinParams) -> RequestId {
        let protocol = |name: &&str| JoinGroupRequestProtocol {
            name: (*name).into(),
            metadata: subscription("orders", &params.owned),
            ..Default::default()
        };
        let request = JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: 45_000,
            rebalance_timeout_ms: 5 * MINUTE as i32,
            member_id: params.member.clone(),
            group_instance_id: params.instance_id.clone(),
            protocol_type: "consumer".into(),
            protocols: params.protocols.iter().map(protocol).collect(),
            ..Default::default()
        };
        self.send_join(params.version, &request)
    }

    pub fn send_join(&mut self, version: i16, request: &JoinGroupRequest) -> RequestId {
        let id = self.next_request_id();
        let filter = self.topic_filter.clone();
        let client = ClientInfo { id: "app", host: "/10.0.0.1", topic_filter: filter.as_ref(), matches: None };
        self.with(|groups, env| groups.join(env, id, client, version, request));
        id
    }

    /// Takes the response to a request, if it has arrived.
    pub fn take_response(&mut self, id: RequestId) -> Option<GroupResponse> {
        Some(self.replies.remove(&id)?.response)
    }

    /// Takes the response to a JoinGroup request, if it has arrived.
    pub fn join_response(&mut self, id: RequestId) -> Option<JoinGroupResponse> {
        match self.take_response(id)? {
            GroupResponse::JoinGroup(response) => Some(response),
            GroupResponse::SyncGroup(response) => panic!("expected a JoinGroup response, got {response:?}"),
        }
    }

    /// Obtains a member ID with a first JoinGroup request, and then joins with that ID.
    pub fn join_with_id(&mut self, params: &JoinParams) -> (Text, RequestId) {
        let first = self.join(params);
        let response = self.join_response(first).expect("a member ID should be returned immediately");
        assert_eq!(response.error_code, ErrorCode::MemberIdRequired);
        let member = response.member_id;
        let id = self.join(&JoinParams { member: member.clone(), ..params.clone() });
        (member, id)
    }

    /// Sends SyncGroup. The leader's request uses each member's ID as that member's dummy assignment.
    pub fn sync(&mut self, joined: &JoinGroupResponse) -> RequestId {
        let assignments = joined.members.iter().map(|member| SyncGroupRequestAssignment {
            member_id: member.member_id.clone(),
            assignment: Bytes::copy_from_slice(member.member_id.as_bytes()),
            ..Default::default()
        });
        let request = SyncGroupRequest {
            group_id: "g".into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            assignments: assignments.collect(),
            ..Default::default()
        };
        self.send_sync(&request)
    }

    pub fn send_sync(&mut self, request: &SyncGroupRequest) -> RequestId {
        let id = self.next_request_id();
        self.with(|groups, env| groups.sync(env, id, request));
        id
    }

    /// Sends a SyncGroup request that must complete immediately, and returns the reply.
    pub fn sync_now(&mut self, request: &SyncGroupRequest) -> DelayedGroupReply {
        let id = self.send_sync(request);
        self.replies.remove(&id).expect("SyncGroup should complete immediately")
    }

    pub fn sync_result(&mut self, id: RequestId) -> Option<Result<Text, ErrorCode>> {
        match self.take_response(id)? {
            GroupResponse::SyncGroup(SyncGroupResponse { error_code: ErrorCode::None, assignment, .. }) => {
                Some(Ok(assignment.try_into().expect("test assignments are member IDs")))
            }
            GroupResponse::SyncGroup(response) => Some(Err(response.error_code)),
            GroupResponse::JoinGroup(response) => panic!("expected a SyncGroup response, got {response:?}"),
        }
    }

    /// Creates a stable group of `size` members and returns their join responses, the leader's first.
    pub fn stable_group(&mut self, size: usize) -> Vec<JoinGroupResponse> {
        let joins: Vec<_> = (0..size).map(|_| self.join_with_id(&consumer()).1).collect();
        self.advance(3_000);
        let mut members: Vec<_> =
            joins.into_iter().map(|id| self.join_response(id).expect("the delay has elapsed")).collect();
        members.sort_by_key(|member| member.members.is_empty());
        for member in &members {
            let id = self.sync(member);
            assert_eq!(self.sync_result(id), Some(Ok(member.member_id.clone())));
        }
        members
    }

    pub fn heartbeat(&mut self, member: &JoinGroupResponse) -> ErrorCode {
        let (generation_id, member_id) = (member.generation_id, member.member_id.clone());
        let request = HeartbeatRequest { group_id: "g".into(), generation_id, member_id, ..Default::default() };
        self.with(|groups, env| groups.heartbeat(env, &request)).response.error_code
    }

    /// Sends a full ConsumerGroupHeartbeat request (KIP-848) that subscribes to `orders`.
    pub fn consumer_heartbeat(&mut self, member: &str, epoch: i32) -> ConsumerGroupHeartbeatResponse {
        self.send_heartbeat(&consumer_request(member, epoch))
    }

    pub fn send_heartbeat(&mut self, request: &ConsumerGroupHeartbeatRequest) -> ConsumerGroupHeartbeatResponse {
        let filter = self.topic_filter.clone();
        let client = ClientInfo { id: "app", host: "/10.0.0.1", topic_filter: filter.as_ref(), matches: None };
        self.with(|groups, env| groups.consumer_heartbeat(env, client, 1, request)).response
    }

    pub fn leave(&mut self, member: &Text) -> ErrorCode {
        let members = vec![MemberIdentity { member_id: member.clone(), ..Default::default() }];
        let request = LeaveGroupRequest { group_id: "g".into(), members, ..Default::default() };
        let response = self.with(|groups, env| groups.leave(env, 5, &request)).response;
        response.members.first().map_or(response.error_code, |member| member.error_code)
    }

    /// Commits an offset for partition 0 of the test topic `orders`.
    pub fn commit(&mut self, member: Option<&JoinGroupResponse>, offset: i64) -> ErrorCode {
        let request = commit_request(member, ORDERS, 0, offset);
        let response = self.with(|groups, env| groups.commit_offsets(env, 10, &request)).response;
        response.topics[0].partitions[0].error_code
    }

    pub fn committed(&mut self) -> i64 {
        self.fetch(false).committed_offset
    }

    /// Fetches the committed offset with `require_stable` set.
    pub fn stable_offset(&mut self) -> Result<i64, ErrorCode> {
        let fetched = self.fetch(true);
        if fetched.error_code.is_error() { Err(fetched.error_code) } else { Ok(fetched.committed_offset) }
    }

    fn fetch(&mut self, require_stable: bool) -> OffsetFetchResponsePartitions {
        let topics =
            vec![OffsetFetchRequestTopics { name: "orders".into(), partition_indexes: vec![0], ..Default::default() }];
        let request = OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(topics), ..Default::default() };
        let reply = self.with(|groups, env| groups.fetch_offsets(env, 9, require_stable, &request, None));
        reply.response.0.topics[0].partitions[0].clone()
    }

    /// Commits an offset for partition 0 of the test topic `orders`, as part of a producer's transaction.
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
        let response = self.with(|groups, env| groups.commit_txn_offsets(env, 5, &request)).response;
        response.topics[0].partitions[0].error_code
    }

    pub fn end_transaction(&mut self, producer: ProducerId, is_commit: bool) -> Result<Offset, AppendError> {
        let epoch = ProducerEpoch(1);
        let marker = TransactionMarker { producer, epoch, coordinator_epoch: 0, is_commit, version: 2 };
        self.with(|groups, env| groups.end_transaction(env, &marker))
    }

    pub fn state(&mut self) -> String {
        self.groups.describe(&"g".into(), 6, &ResponseBudget::default()).response.group_state.to_string()
    }
}

pub(crate) fn consumer_request(member: &str, epoch: i32) -> ConsumerGroupHeartbeatRequest {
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

/// Returns the partitions that a heartbeat response assigns to the consumer.
pub(crate) fn assigned_partitions(response: &ConsumerGroupHeartbeatResponse) -> Vec<i32> {
    let topics = response.assignment.iter().flat_map(|assignment| &assignment.topic_partitions);
    topics.flat_map(|topic| topic.partitions.clone()).collect()
}

pub(crate) fn commit_request(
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

/// Builds a coordinator shard by replaying a log from the start.
pub(crate) fn replay_log(records: &[LogEntry]) -> GroupCoordinatorShard {
    let mut groups = GroupCoordinatorShard::default();
    for LogEntry { offset, origin, record } in records {
        let value = record.value.as_deref();
        match *origin {
            Origin::Plain => groups.replay(*offset, &record.key, value).expect("valid record"),
            Origin::Transaction(producer) => {
                groups.replay_in_transaction(*offset, producer, &record.key, value).expect("valid record");
            }
            Origin::Marker(producer, is_commit) => groups.replay_marker(*offset, producer, is_commit),
        }
    }
    groups
}

/// Encodes a version 1 consumer subscription with one topic, the owned partitions and no user data.
fn subscription(topic: &str, owned: &[i32]) -> Bytes {
    let name = [&[0, topic.len() as u8], topic.as_bytes()].concat();
    let mut bytes = [&[0, 1, 0, 0, 0, 1], name.as_slice(), &[0xff; 4], &[0, 0, 0, 1], &name].concat();
    bytes.extend((owned.len() as i32).to_be_bytes());
    bytes.extend(owned.iter().flat_map(|partition| partition.to_be_bytes()));
    bytes.into()
}

fn settings() -> GroupSettings {
    GroupSettings {
        node: NodeId(1),
        initial_rebalance_delay_ms: 200,
        min_session_timeout_ms: 6_000,
        max_session_timeout_ms: 30 * MINUTE as i32,
        max_size: 100,
        offsets_retention_ms: 7 * 24 * 60 * MINUTE as i64,
        offsets_retention_check_ms: 10 * MINUTE,
        offset_metadata_max_bytes: 10,
        share: Default::default(),
        streams: StreamsSettings { session_timeout_ms: 45_000, max_size: 100, ..StreamsSettings::default() },
        consumer: ConsumerSettings {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: None,
            assignment_interval_ms: 0,
            max_size: 100,
            assignors: Vec::new(),
            migration: MigrationPolicy::Bidirectional,
            regex_refresh_interval_ms: 10 * MINUTE,
        },
    }
}

fn image(partition_count: usize) -> Image {
    let mut image = Image::default();
    for (topic, name) in [(ORDERS, "orders"), (TRACES, "traces")] {
        let partition = Partition { replicas: [NodeId(1)].into(), state: Default::default() };
        let partitions = vec![partition; partition_count];
        for record in [
            MetadataRecord::TopicCreated { topic, name: name.to_owned() },
            MetadataRecord::PartitionsCreated { topic, first: PartitionIndex(0), partitions },
        ] {
            image.apply(MetadataIndex(1), &record);
        }
    }
    image
}
