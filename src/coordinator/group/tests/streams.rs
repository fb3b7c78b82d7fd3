//! Tests of streams groups: heartbeats, commits, endpoints, conversions and memory.

use std::collections::BTreeSet;

use super::harness::*;
use crate::base::ids::{MetadataIndex, ProducerId};
use crate::base::ledger::Owner;
use crate::coordinator::AppendError;
use crate::coordinator::group::{ClientInfo, GroupCoordinatorShard, StreamsHeartbeat, StreamsStatus};
use crate::coordinator::tests::fixtures::compact;
use crate::coordinator::totals::Totals;
use crate::kafka_wire::budget::ResponseBudget;
use crate::kafka_wire::messages::join_group::JoinGroupResponse;
use crate::kafka_wire::messages::streams_group_heartbeat::{
    Endpoint, EndpointToPartitions, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology, TaskIds,
    TopicInfo, Topology,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::MetadataRecord;

/// A simulated stream thread. It reports its tasks only after a change or a failure, as the Java client does.
pub(super) struct Thread {
    pub id: Text,
    pub process: Text,
    pub epoch: i32,
    pub active: BTreeSet<i32>,
    pub standby: BTreeSet<i32>,
    /// The changelog of the only subtopology, which reads `orders`.
    changelog: &'static str,
    has_endpoint: bool,
    endpoints: Vec<EndpointToPartitions>,
    endpoint_epoch: i32,
    must_report: bool,
}

impl Thread {
    pub fn new(id: &str, process: &str) -> Self {
        Self {
            id: id.into(),
            process: process.into(),
            epoch: 0,
            active: BTreeSet::new(),
            standby: BTreeSet::new(),
            changelog: "traces",
            has_endpoint: false,
            endpoints: Vec::new(),
            endpoint_epoch: -1,
            must_report: true,
        }
    }

    pub fn with_endpoint(self) -> Self {
        Self { has_endpoint: true, ..self }
    }

    fn request(&self) -> StreamsGroupHeartbeatRequest {
        let mut request = StreamsGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            endpoint_information_epoch: self.endpoint_epoch,
            ..Default::default()
        };
        if self.must_report || self.epoch == 0 {
            request.active_tasks = Some(to_task_ids(&self.active));
            request.standby_tasks = Some(to_task_ids(&self.standby));
            request.warmup_tasks = Some(Vec::new());
        }
        if self.epoch == 0 {
            let subtopology = Subtopology {
                subtopology_id: "0".into(),
                source_topics: vec!["orders".into()],
                state_changelog_topics: vec![TopicInfo { name: self.changelog.into(), ..Default::default() }],
                ..Default::default()
            };
            request.topology = Some(Topology { subtopologies: vec![subtopology], ..Default::default() });
            request.rebalance_timeout_ms = 30_000;
            request.process_id = Some(self.process.clone());
            let endpoint = Endpoint { host: self.process.clone(), port: 80, ..Default::default() };
            request.user_endpoint = self.has_endpoint.then_some(endpoint);
        }
        request
    }

    /// Sends a heartbeat and applies the response.
    pub fn heartbeat(&mut self, shard: &mut TestShard) -> StreamsGroupHeartbeatResponse {
        let response = send(shard, &self.request()).response;
        self.must_report = response.error_code.is_error();
        match response.error_code {
            ErrorCode::None => self.apply(&response),
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId | ErrorCode::GroupIdNotFound => self.reset(),
            _ => {}
        }
        response
    }

    fn apply(&mut self, response: &StreamsGroupHeartbeatResponse) {
        self.epoch = response.member_epoch;
        self.endpoint_epoch = response.endpoint_information_epoch;
        if let Some(endpoints) = &response.partitions_by_user_endpoint {
            self.endpoints.clone_from(endpoints);
        }
        if let (Some(active), Some(standby)) = (&response.active_tasks, &response.standby_tasks) {
            let active = to_partitions(active);
            let standby = to_partitions(standby);
            self.must_report = active != self.active || standby != self.standby;
            self.active = active;
            self.standby = standby;
        }
    }

    pub fn lose_response(&mut self, shard: &mut TestShard) {
        send(shard, &self.request());
        self.must_report = true;
    }

    pub fn leave(&mut self, shard: &mut TestShard) -> ErrorCode {
        self.epoch = -1;
        let request = self.request();
        self.reset();
        send(shard, &request).response.error_code
    }

    /// Abandons all tasks, so that the next heartbeat is a join.
    pub fn reset(&mut self) {
        self.epoch = 0;
        self.active.clear();
        self.standby.clear();
    }

    fn as_committer(&self, epoch: i32) -> JoinGroupResponse {
        JoinGroupResponse { member_id: self.id.clone(), generation_id: epoch, ..Default::default() }
    }

    fn commit(&self, shard: &mut TestShard, epoch: i32, partition: i32) -> ErrorCode {
        let request = commit_request(Some(&self.as_committer(epoch)), ORDERS, partition, 1);
        let response = shard.with(|groups, env| groups.commit_offsets(env, 10, &request)).response;
        response.topics[0].partitions[0].error_code
    }
}

fn to_task_ids(partitions: &BTreeSet<i32>) -> Vec<TaskIds> {
    let partitions: Vec<i32> = partitions.iter().copied().collect();
    if partitions.is_empty() {
        return Vec::new();
    }
    vec![TaskIds { subtopology_id: "0".into(), partitions, ..Default::default() }]
}

fn to_partitions(tasks: &[TaskIds]) -> BTreeSet<i32> {
    tasks.iter().flat_map(|tasks| &tasks.partitions).copied().collect()
}

fn send(shard: &mut TestShard, request: &StreamsGroupHeartbeatRequest) -> StreamsHeartbeat {
    let client = ClientInfo { id: "app", host: "/10.0.0.1", topic_filter: None, matches: None };
    shard.with(|groups, env| groups.streams_heartbeat(env, client, request)).response
}

/// Runs enough rounds of heartbeats for the group to converge.
pub(super) fn settle(shard: &mut TestShard, threads: &mut [Thread]) {
    for _ in 0..12 {
        shard.advance(1_000);
        for thread in &mut *threads {
            thread.heartbeat(shard);
        }
    }
}

pub(super) fn described_state(shard: &mut TestShard) -> Text {
    let reply = shard.with(|groups, env| groups.describe_streams_group(env, &"g".into(), &ResponseBudget::default()));
    reply.response.group_state
}

fn has_status(response: &StreamsGroupHeartbeatResponse, status: StreamsStatus) -> bool {
    response.status.iter().flatten().any(|it| it.status_code == status.code())
}

fn listed_type(groups: &GroupCoordinatorShard) -> Text {
    groups.list(&Default::default(), None).items.remove(0).group_type
}

#[test]
fn a_group_gets_tasks_once_its_internal_topics_exist_and_stays_stable_after_a_failover() {
    let mut shard = TestShard::new();
    let mut thread = Thread { changelog: "store", ..Thread::new("a", "p") };
    let joined = send(&mut shard, &thread.request());
    assert!(has_status(&joined.response, StreamsStatus::MissingInternalTopics));
    assert_eq!(joined.missing_topics[0].name, "store");
    assert_eq!(shard.groups.streams_topics(&"g".into()), [Text::from("orders"), Text::from("store")]);
    assert_eq!(thread.heartbeat(&mut shard).member_epoch, 2);

    shard.fail_over();
    assert_eq!(described_state(&mut shard), "NotReady");
    let not_ready = shard.groups.diagnose(&"g".into()).unwrap().response.not_ready;
    assert_eq!(
        not_ready,
        Some((StreamsStatus::MissingInternalTopics, "Internal topics are missing: store".to_owned()))
    );

    shard.create_topic(9, "store", 3);
    assert_eq!(thread.heartbeat(&mut shard).status, Some(Vec::new()));
    assert_eq!(thread.active, BTreeSet::from([0, 1, 2]));
    shard.fail_over();
    assert_eq!(described_state(&mut shard), "Stable");
    assert_eq!(thread.heartbeat(&mut shard).member_epoch, 3);

    // A topic that returns with fewer partitions must not make the member's report invalid.
    shard.delete_topic(ORDERS);
    shard.create_topic(10, "orders", 1);
    shard.delete_topic(shard.image.topics().named("store").unwrap().id);
    shard.create_topic(11, "store", 1);
    thread.must_report = true;
    assert_eq!(thread.heartbeat(&mut shard).error_code, ErrorCode::None);
    assert_eq!(thread.active, BTreeSet::from([0]));
}

#[test]
fn a_description_reuses_the_layout_until_the_topics_change() {
    let changelog_partitions = |shard: &mut TestShard| {
        let budget = ResponseBudget::default();
        let reply = shard.with(|groups, env| groups.describe_streams_group(env, &"g".into(), &budget));
        let subtopologies = reply.response.topology.unwrap().subtopologies.unwrap();
        subtopologies[0].state_changelog_topics[0].partitions
    };
    let mut shard = TestShard::new();
    settle(&mut shard, &mut [Thread::new("a", "p")]);

    // The group is not notified of this deletion, so only a new layout would show it.
    shard.image.apply(MetadataIndex(1), &MetadataRecord::TopicDeleted { topic: ORDERS });
    assert_eq!(changelog_partitions(&mut shard), 3);
    shard.create_topic(9, "other", 1);
    assert_eq!(changelog_partitions(&mut shard), 0);
}

#[test]
fn assignments_wait_for_the_initial_delay_and_for_the_interval() {
    let mut shard = TestShard::new();
    shard.settings.streams.initial_rebalance_delay_ms = 3_000;
    shard.settings.streams.assignment_interval_ms = 1_000;
    let mut first = Thread::new("a", "p");
    assert!(has_status(&first.heartbeat(&mut shard), StreamsStatus::AssignmentDelayed));
    assert_eq!(first.epoch, 1);
    assert_eq!(described_state(&mut shard), "Assigning");

    shard.advance(3_000);
    first.heartbeat(&mut shard);
    assert_eq!(first.active.len(), 3);
    let mut second = Thread::new("b", "q");
    assert!(has_status(&second.heartbeat(&mut shard), StreamsStatus::AssignmentDelayed));
    shard.advance(1_000);
    assert_eq!(second.heartbeat(&mut shard).member_epoch, 3);
}

#[test]
fn tasks_are_repeated_after_a_lost_response_but_not_just_before_a_new_assignment() {
    let mut shard = TestShard::new();
    shard.advance(1); // an assignment with timestamp 0 counts as none
    let mut first = Thread::new("a", "p");
    let mut second = Thread::new("b", "q");
    first.heartbeat(&mut shard);
    second.heartbeat(&mut shard);
    first.heartbeat(&mut shard);
    first.heartbeat(&mut shard);
    second.lose_response(&mut shard);
    second.heartbeat(&mut shard);
    assert_eq!(second.active, BTreeSet::from([2]));

    // The third member takes its task from the first, so the second only gets a new epoch.
    shard.settings.streams.assignment_interval_ms = 1_000;
    Thread::new("c", "r").heartbeat(&mut shard);
    second.active.clear();
    assert_eq!(second.heartbeat(&mut shard).active_tasks, None);

    shard.advance(1_000);
    shard.log.error = Some(AppendError::NotAvailable);
    assert!(second.heartbeat(&mut shard).active_tasks.is_some(), "the tasks wait for an assignment that has failed");
    shard.log.error = None;
    second.active.clear();
    shard.advance(1_000);
    second.heartbeat(&mut shard);
    assert_eq!(second.active, BTreeSet::from([2]));
}

#[test]
fn an_application_waits_for_its_source_topics_as_long_as_on_kafka() {
    let mut shard = TestShard::new();
    shard.delete_topic(ORDERS);
    let mut thread = Thread::new("a", "p");
    assert_eq!(thread.heartbeat(&mut shard).heartbeat_interval_ms, 5_000);
    shard.create_topic(10, "orders", 3);
    assert_eq!(thread.heartbeat(&mut shard).heartbeat_interval_ms, 200);
}

#[test]
fn a_task_moves_after_its_revocation_and_old_epochs_commit_only_for_tasks_held_since() {
    let mut shard = TestShard::new();
    shard.settings.streams.standby_replicas = 1;
    let mut first = Thread::new("a", "p");
    let mut second = Thread::new("b", "q");
    first.heartbeat(&mut shard);
    second.heartbeat(&mut shard);
    first.heartbeat(&mut shard);
    second.heartbeat(&mut shard);
    assert_eq!(second.standby, BTreeSet::from([0, 1]));
    assert!(second.active.is_empty(), "the first member has not confirmed its revocation");
    assert_eq!(first.commit(&mut shard, 2, 2), ErrorCode::None);

    first.heartbeat(&mut shard);
    second.heartbeat(&mut shard);
    assert_eq!(first.standby, BTreeSet::from([2]));
    assert_eq!(second.active, BTreeSet::from([2]));
    assert_eq!(first.commit(&mut shard, 2, 0), ErrorCode::None);
    assert_eq!(second.commit(&mut shard, 3, 2), ErrorCode::None);
    assert_eq!(second.commit(&mut shard, 2, 2), ErrorCode::StaleMemberEpoch);
    for (epoch, partition) in [(2, 2), (3, 2), (4, 0)] {
        assert_eq!(first.commit(&mut shard, epoch, partition), ErrorCode::StaleMemberEpoch);
    }
    assert_eq!(shard.commit_in_transaction(ProducerId(1), Some(&first.as_committer(2)), 5), ErrorCode::None);
    let refused = shard.commit_in_transaction(ProducerId(2), Some(&second.as_committer(2)), 5);
    assert_eq!(refused, ErrorCode::IllegalGeneration);
}

#[test]
fn a_fenced_member_rejoins_and_one_that_changes_its_process_starts_without_tasks() {
    let mut shard = TestShard::new();
    shard.settings.streams.standby_replicas = 1;
    let mut threads = [Thread::new("a", "p"), Thread::new("b", "q")];
    settle(&mut shard, &mut threads);
    let [_, second] = &mut threads;
    second.epoch += 1;
    assert_eq!(second.heartbeat(&mut shard).error_code, ErrorCode::FencedMemberEpoch);
    second.heartbeat(&mut shard);
    assert_eq!(second.active, BTreeSet::from([2]));

    let moved = StreamsGroupHeartbeatRequest { process_id: Some("p".into()), ..second.request() };
    assert_eq!(send(&mut shard, &moved).response.error_code, ErrorCode::FencedMemberEpoch);
    second.reset();
    second.process = "p".into();
    second.heartbeat(&mut shard);
    assert!(second.active.is_empty() && second.standby.is_empty(), "the other thread still holds every task");
}

#[test]
fn another_principal_cannot_make_a_stale_member_look_current() {
    let mut shard = TestShard::new();
    let mut planted = Thread { changelog: "planted", ..Thread::new("a", "p") }.request();
    planted.topology.as_mut().unwrap().epoch = 1;
    shard.owner = Owner::new("User:mallory");
    send(&mut shard, &planted);

    // A stale member does not create the group's topics. Mallory therefore joins under its id, with her topology.
    let mut victim = Thread::new("a", "p");
    shard.owner = Owner::new("User:ada");
    assert!(has_status(&victim.heartbeat(&mut shard), StreamsStatus::StaleTopology));
    shard.owner = Owner::new("User:mallory");
    send(&mut shard, &planted);

    shard.owner = Owner::new("User:ada");
    assert_eq!(victim.heartbeat(&mut shard).error_code, ErrorCode::FencedMemberEpoch);
    assert!(has_status(&victim.heartbeat(&mut shard), StreamsStatus::StaleTopology));
}

#[test]
fn invalid_requests_change_nothing() {
    let mut shard = TestShard::new();
    let mut thread = Thread::new("a", "p");
    let join = thread.request();
    shard.settings.streams.standby_replicas = 20_000;
    assert_eq!(send(&mut shard, &join).response.error_code, ErrorCode::StreamsInvalidTopology);
    assert!(shard.log.records.is_empty() && shard.groups.group_ids().is_empty());

    shard.settings.streams.standby_replicas = 0;
    thread.heartbeat(&mut shard);
    let end = shard.log.end();
    let unknown_task = Some(to_task_ids(&BTreeSet::from([3])));
    for (request, message) in [
        (StreamsGroupHeartbeatRequest { instance_id: Some("i".into()), ..join.clone() }, "Static membership"),
        (StreamsGroupHeartbeatRequest { topology: None, ..join.clone() }, "Topology must be non-null"),
        (StreamsGroupHeartbeatRequest { member_epoch: 2, ..join }, "Topology can only be provided"),
        (StreamsGroupHeartbeatRequest { active_tasks: unknown_task, ..thread.request() }, "Task 3 for subtopology 0"),
        (Thread { changelog: "other", ..Thread::new("b", "q") }.request(), "Topology updates"),
    ] {
        let response = send(&mut shard, &request).response;
        assert_eq!(response.error_code, ErrorCode::InvalidRequest);
        assert!(response.error_message.unwrap().starts_with(message), "expected {message}");
    }
    assert_eq!(shard.log.end(), end);
}

#[test]
fn a_shutdown_request_survives_a_failover_and_ends_when_the_group_is_empty() {
    let mut shard = TestShard::new();
    let mut threads = [Thread::new("a", "p"), Thread::new("b", "q")];
    settle(&mut shard, &mut threads);
    let [first, second] = &mut threads;
    send(&mut shard, &StreamsGroupHeartbeatRequest { member_epoch: -1, shutdown_application: true, ..first.request() });
    shard.fail_over();
    assert!(has_status(&second.heartbeat(&mut shard), StreamsStatus::ShutdownApplication));

    shard.advance(45_000);
    assert_eq!(described_state(&mut shard), "Empty");
    first.reset();
    assert_eq!(first.heartbeat(&mut shard).status, Some(Vec::new()));
}

#[test]
fn endpoints_are_sent_again_after_a_failover_and_after_a_member_has_left() {
    let mut shard = TestShard::new();
    let mut threads =
        [("a", "p"), ("b", "p"), ("c", "q")].map(|(id, process)| Thread::new(id, process).with_endpoint());
    settle(&mut shard, &mut threads);
    let [first, _, third] = &mut threads;
    let count = |entry: &EndpointToPartitions| entry.active_partitions[0].partitions.len();
    assert_eq!(first.endpoints.iter().map(count).collect::<Vec<_>>(), [2, 1]);
    assert_eq!(first.heartbeat(&mut shard).partitions_by_user_endpoint, None);

    shard.fail_over();
    assert!(first.heartbeat(&mut shard).partitions_by_user_endpoint.is_some());
    assert_eq!(third.leave(&mut shard), ErrorCode::None);
    first.heartbeat(&mut shard);
    assert_eq!(first.endpoints.len(), 1);
}

#[test]
fn outdated_endpoints_are_withdrawn_until_a_sender_has_room_for_the_new_list() {
    let mut shard = TestShard::new();
    let mut first = Thread::new("a", "p").with_endpoint();
    let mut second = Thread::new("b", "q").with_endpoint();
    shard.owner = Owner::new("User:ada");
    first.heartbeat(&mut shard);
    shard.owner = Owner::new("User:bob");
    second.heartbeat(&mut shard);
    assert_eq!(second.endpoints.len(), 2);
    shard.owner = Owner::new("User:ada");
    first.heartbeat(&mut shard);
    first.leave(&mut shard);

    // Ada pays for the old list, so replacing it gives Bob no room.
    shard.owner = Owner::new("User:bob");
    shard.totals = Totals::new(u64::MAX, 1, 0);
    assert_eq!(second.heartbeat(&mut shard).partitions_by_user_endpoint, Some(Vec::new()));

    // No time passes, so the rejection must not delay a sender that has room.
    shard.totals = Totals::unlimited();
    second.heartbeat(&mut shard);
    assert_eq!(second.endpoints.len(), 1);
}

#[test]
fn an_empty_classic_group_becomes_a_streams_group_and_back_with_its_offsets() {
    let mut shard = TestShard::new();
    let member = shard.stable_group(1).remove(0);
    shard.commit(Some(&member), 7);
    let mut thread = Thread::new("a", "p");
    assert_eq!(thread.heartbeat(&mut shard).error_code, ErrorCode::GroupIdNotFound);
    shard.leave(&member.member_id);
    assert_eq!(thread.heartbeat(&mut shard).error_code, ErrorCode::None);
    assert_eq!(shard.committed(), 7);

    // A replay can read the classic group's record before compaction removes it, and then miss its tombstone.
    let mut without_tombstones = shard.log.records.clone();
    without_tombstones.retain(|entry| entry.record.value.is_some());
    assert_eq!(listed_type(&replay_log(&without_tombstones)), "streams");

    let join = shard.join(&consumer());
    assert_eq!(shard.join_response(join).unwrap().error_code, ErrorCode::InconsistentGroupProtocol);
    thread.leave(&mut shard);
    assert_eq!(shard.consumer_heartbeat("c", 0).error_code, ErrorCode::GroupIdNotFound);
    shard.stable_group(1);
    assert_eq!(shard.committed(), 7);
    assert_eq!(listed_type(&replay_log(&shard.log.records)), "classic");
    assert_eq!(listed_type(&replay_log(&compact(&shard.log.records))), "classic");
}

#[test]
fn offsets_expire_only_after_the_last_member_has_left() {
    let mut shard = TestShard::new();
    shard.settings.offsets_retention_ms = 1_000_000;
    shard.settings.streams.session_timeout_ms = 10_000_000;
    let mut thread = Thread::new("a", "p");
    thread.heartbeat(&mut shard);
    thread.commit(&mut shard, 2, 0);
    shard.advance(2_000_000);
    thread.leave(&mut shard);
    shard.fail_over();
    shard.advance(900_000);
    assert_eq!(shard.committed(), 1);
    shard.advance(900_000);
    assert!(shard.groups.group_ids().is_empty());
    assert!(compact(&shard.log.records).is_empty(), "a record of the group has no tombstone");
}

#[test]
fn a_topology_is_charged_to_its_principal_until_the_group_is_deleted() {
    let mut shard = TestShard::new();
    let ada = Owner::new("User:ada");
    shard.owner = ada.clone();
    let mut thread = Thread::new("a", "p").with_endpoint();
    thread.heartbeat(&mut shard);
    thread.leave(&mut shard);
    assert_eq!(shard.totals.members.used(), 0);
    let used = shard.totals.groups.used();

    shard.owner = Owner::CLUSTER;
    shard.fail_over();
    assert!(shard.totals.usage().iter().any(|usage| usage.owner == ada && usage.used == used && used > 0));
    assert!(shard.with(|groups, env| groups.delete(env, "g")).response.is_ok());
    assert_eq!(shard.totals.groups.used(), 0);
}

#[test]
fn a_topology_and_tasks_are_admitted_before_they_are_stored() {
    let mut shard = TestShard::with_partitions(1_000);
    let mut thread = Thread::new("a", "p");
    shard.totals = Totals::new(u64::MAX, 3_000, 0);
    assert_eq!(thread.heartbeat(&mut shard).error_code, ErrorCode::CoordinatorNotAvailable);
    assert!(shard.log.records.is_empty());

    shard.totals = Totals::new(u64::MAX, 100_000, 0);
    assert!(has_status(&thread.heartbeat(&mut shard), StreamsStatus::AssignmentDelayed));
    assert!(thread.active.is_empty());

    shard.totals = Totals::unlimited();
    shard.fail_over();
    thread.heartbeat(&mut shard);
    assert_eq!(thread.active.len(), 1_000);
}
