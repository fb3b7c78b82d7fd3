//! Tests of streams groups (KIP-1071): internal topics, assignments, commits and invalid topologies.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::streams_group_describe::{DescribedGroup, StreamsGroupDescribeRequest};
use dohle::kafka_wire::messages::streams_group_heartbeat::{
    Endpoint, KeyValue, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology, TaskIds, TopicInfo,
    Topology,
};

use super::admin::{TOPIC, create, describe, topic, value};
use super::coordinators::group_coordinator;
use super::golden::set_for_all_brokers;
use super::wire::WireClient;
use crate::cluster::Cluster;
use crate::process::poll_until;

const INPUT: &str = "words";

const MISSING_SOURCE_TOPICS: i8 = 1;
pub const MISSING_INTERNAL_TOPICS: i8 = 3;
const ASSIGNMENT_DELAYED: i8 = 5;

/// The settings with which a group gets its tasks at once.
pub const SETTINGS: &[&str] = &[
    "offsets.topic.num.partitions=1",
    "group.streams.initial.rebalance.delay.ms=0",
    "group.streams.assignment.interval.ms=0",
];

/// A member that accepts every assignment.
pub struct Member {
    /// The next heartbeat.
    pub request: StreamsGroupHeartbeatRequest,
}

impl Member {
    pub fn new(group: &str, subtopologies: Vec<Subtopology>) -> Self {
        let request = StreamsGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: "member".into(),
            rebalance_timeout_ms: 60_000,
            topology: Some(Topology { subtopologies, ..Default::default() }),
            active_tasks: Some(Vec::new()),
            standby_tasks: Some(Vec::new()),
            warmup_tasks: Some(Vec::new()),
            process_id: Some("process".into()),
            user_endpoint: Some(Endpoint { host: "localhost".into(), port: 8080, ..Default::default() }),
            ..Default::default()
        };
        Self { request }
    }

    pub fn heartbeat(&mut self, wire: &mut WireClient) -> StreamsGroupHeartbeatResponse {
        let response = wire.call(0, &self.request);
        if !response.error_code.is_error() {
            self.request.topology = None;
            self.request.member_epoch = response.member_epoch;
            if let Some(tasks) = &response.active_tasks {
                self.request.active_tasks = Some(tasks.clone());
            }
        }
        response
    }

    /// Sends a heartbeat, and returns the detail of its status with the given code, or an empty string.
    pub fn status(&mut self, wire: &mut WireClient, code: i8) -> String {
        let response = self.heartbeat(wire);
        assert_eq!(response.error_code, ErrorCode::None, "{response:?}");
        let status = response.status.iter().flatten().find(|status| status.status_code == code);
        status.map(|status| status.status_detail.to_string()).unwrap_or_default()
    }

    /// Sends heartbeats until the member has `count` active tasks.
    pub fn wait_for_tasks(&mut self, wire: &mut WireClient, count: usize) {
        let poll = || {
            let response = self.heartbeat(wire);
            let tasks: &[TaskIds] = self.request.active_tasks.as_deref().unwrap_or_default();
            (tasks.iter().map(|ids| ids.partitions.len()).sum::<usize>(), response)
        };
        poll_until("the member has its tasks", poll, |(tasks, _)| *tasks == count);
    }
}

fn internal_topic(name: &str) -> TopicInfo {
    TopicInfo { name: name.into(), ..Default::default() }
}

/// Returns a subtopology that reads `source`, and keeps its state in `changelog`.
pub fn stateful(source: &str, changelog: &str) -> Subtopology {
    Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![source.into()],
        state_changelog_topics: vec![internal_topic(changelog)],
        ..Default::default()
    }
}

pub fn describe_group(wire: &mut WireClient, group: &str) -> DescribedGroup {
    let request = StreamsGroupDescribeRequest { group_ids: vec![group.into()], ..Default::default() };
    wire.call(0, &request).groups.remove(0)
}

fn start() -> (Cluster, WireClient) {
    let cluster = Cluster::start(1, SETTINGS);
    group_coordinator(cluster.kafka(1), "any");
    let wire = WireClient::connect(cluster.kafka(1));
    (cluster, wire)
}

fn create_input(wire: &mut WireClient) {
    assert_eq!(create(wire, vec![topic(INPUT, 2, 1)], false), [(INPUT.to_owned(), ErrorCode::None)]);
}

/// Returns a topology that repartitions the input, and then counts it in a store.
fn word_count() -> Vec<Subtopology> {
    let compact = KeyValue { key: "cleanup.policy".into(), value: "compact".into(), ..Default::default() };
    let split = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![INPUT.into()],
        repartition_sink_topics: vec!["app-repartition".into()],
        ..Default::default()
    };
    let count = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![TopicInfo { partitions: 3, ..internal_topic("app-repartition") }],
        state_changelog_topics: vec![TopicInfo { topic_configs: vec![compact], ..internal_topic("app-changelog") }],
        ..Default::default()
    };
    vec![split, count]
}

fn commit(wire: &mut WireClient, member_id: &str, epoch: i32) -> ErrorCode {
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let request = OffsetCommitRequest {
        group_id: "app".into(),
        member_id: member_id.into(),
        generation_id_or_member_epoch: epoch,
        topics: vec![OffsetCommitRequestTopic { name: INPUT.into(), partitions, ..Default::default() }],
        ..Default::default()
    };
    wire.call(9, &request).topics[0].partitions[0].error_code
}

#[test]
fn a_group_creates_its_internal_topics_becomes_stable_and_commits() {
    let (_cluster, mut wire) = start();
    let mut member = Member::new("app", word_count());
    assert!(member.status(&mut wire, MISSING_SOURCE_TOPICS).contains(INPUT));
    assert_eq!(describe_group(&mut wire, "app").group_state, "NotReady");

    create_input(&mut wire);
    member.wait_for_tasks(&mut wire, 2 + 3);
    assert_eq!(value(&describe(&mut wire, TOPIC, "app-changelog"), "cleanup.policy").0, Some("compact"));
    assert_eq!(value(&describe(&mut wire, TOPIC, "app-repartition"), "cleanup.policy").0, Some("delete"));

    let poll = || {
        member.heartbeat(&mut wire);
        describe_group(&mut wire, "app")
    };
    let group = poll_until("the group is stable", poll, |group| group.group_state == "Stable");
    assert_eq!(group.members.len(), 1);
    assert_eq!(group.members[0].process_id, "process");
    assert_eq!(group.members[0].assignment, group.members[0].target_assignment);
    let subtopologies = group.topology.unwrap().subtopologies.unwrap();
    assert_eq!(subtopologies[1].state_changelog_topics[0].partitions, 3);

    let epoch = member.request.member_epoch;
    assert_eq!(commit(&mut wire, "member", epoch), ErrorCode::None);
    assert_eq!(commit(&mut wire, "unknown", epoch), ErrorCode::UnknownMemberId);

    assert_eq!(wire.downgrade_feature("streams.version", 0), ErrorCode::None);
    poll_until(
        "streams groups are switched off",
        || member.heartbeat(&mut wire).error_code,
        |code| *code == ErrorCode::UnsupportedVersion,
    );
    assert_eq!(member.heartbeat(&mut wire).error_message, None);
    assert_eq!(describe_group(&mut wire, "app").error_code, ErrorCode::UnsupportedVersion);
}

#[test]
fn a_new_assignment_interval_applies_without_a_restart() {
    let settings = [
        "offsets.topic.num.partitions=1",
        "group.streams.initial.rebalance.delay.ms=0",
        "group.streams.max.assignment.interval.ms=3600000",
        "group.streams.assignment.interval.ms=3600000",
    ];
    let cluster = Cluster::start(1, &settings);
    group_coordinator(cluster.kafka(1), "app");
    let mut wire = WireClient::connect(cluster.kafka(1));
    assert_eq!(Member::new("app", word_count()).status(&mut wire, ASSIGNMENT_DELAYED), "");
    let mut second = Member::new("app", word_count());
    second.request.member_id = "second".into();
    assert!(second.status(&mut wire, ASSIGNMENT_DELAYED).contains("assignment interval"));

    set_for_all_brokers(&mut wire, "group.streams.assignment.interval.ms", "0");
    poll_until("the assignment is computed", || second.status(&mut wire, ASSIGNMENT_DELAYED), String::is_empty);
}

#[test]
fn a_topology_that_cannot_run_is_rejected_or_explained() {
    let (_cluster, mut wire) = start();
    create_input(&mut wire);

    // A foreign-key join has a cycle too, but a source topic determines its partitions.
    let mut cyclic = word_count();
    cyclic[0].source_topics.clear();
    cyclic[0].repartition_source_topics = vec![internal_topic("app-feedback")];
    cyclic[1].repartition_source_topics = vec![internal_topic("app-repartition")];
    cyclic[1].repartition_sink_topics = vec!["app-feedback".into()];
    let reader = |index: usize| Subtopology {
        subtopology_id: format!("{index:0200}").into(),
        source_topics: vec![format!("input-{index}").into()],
        ..Default::default()
    };
    let oversized: Vec<Subtopology> = (0..20_000).map(reader).collect();
    for (case, subtopologies) in [
        ("a cycle", cyclic),
        ("too large", oversized),
        ("an internal topic", vec![stateful(INPUT, "__consumer_offsets")]),
        ("an invalid name", vec![stateful("no such name", "app-changelog")]),
    ] {
        let response = Member::new("app", subtopologies).heartbeat(&mut wire);
        assert_eq!(response.error_code, ErrorCode::StreamsInvalidTopology, "{case}: {response:?}");
        assert!(response.error_message.is_some_and(|message| message.len() < 1_000), "{case}");
    }

    let mut member = Member::new("app", word_count());
    member.request.process_id = Some("p".repeat(2_000).into());
    assert_eq!(member.heartbeat(&mut wire).error_code, ErrorCode::InvalidRequest);
    assert_eq!(describe_group(&mut wire, "app").error_code, ErrorCode::GroupIdNotFound);

    // One node cannot hold three replicas.
    let mut replicated = stateful(INPUT, "app-changelog");
    replicated.state_changelog_topics[0].replication_factor = 3;
    let mut member = Member::new("app", vec![replicated]);
    let is_explained =
        |detail: &String| detail.contains("Creation failed: app-changelog (") && detail.contains("replication factor");
    poll_until("the failure is reported", || member.status(&mut wire, MISSING_INTERNAL_TOPICS), is_explained);
    assert_eq!(describe_group(&mut wire, "app").group_state, "NotReady");
}
