//! Tests the admin API's messages and events against the metadata of a three-node cluster with one topic.

use std::sync::Arc;

use super::handle::to_submit_status;
use super::{changes, convert, rejections, topics};
use crate::base::clock::WallMillis;
use crate::base::ids::{
    BrokerEpoch, ClusterId, ControllerEpoch, DirectoryId, LeaderEpoch, MetadataIndex, NodeId, PartitionEpoch,
    PartitionIndex, TopicId, Uuid,
};
use crate::broker::SubmitError;
use crate::controller::{
    Command, CreateTopics, CreatedTopic, DeletedTopic, NewTopic, Rejection, RejectionCode, Reply, TopicSummary,
};
use crate::grpc::admin as proto;
use crate::grpc::controller::{Member, MemberState, QuorumState};
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::Registration;
use crate::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use crate::metadata::record::{Activation, FeatureLevel, PartitionChange};
use crate::metadata::{Delta, Image, MetadataRecord};
use crate::server::http_auth::Caller;
use proto::event::Kind;
use tonic::Code;

const CLUSTER: ClusterId = ClusterId(Uuid([9; 16]));
pub(super) const ORDERS: TopicId = TopicId(Uuid([7; 16]));

fn registration(number: i32) -> Box<Registration> {
    let rack = (number == 2).then(|| "cellar".into());
    Box::new(Registration { rack, ..Registration::example(number as u8) })
}

fn directory(number: i32) -> DirectoryId {
    DirectoryId(Uuid([number as u8; 16]))
}

fn join_records(number: i32) -> [MetadataRecord; 3] {
    let (node, epoch) = (NodeId(number), BrokerEpoch(i64::from(number) * 10));
    [
        MetadataRecord::NodeIdAllocated { node, directory: directory(number) },
        MetadataRecord::NodeRegistered { node, epoch, at: WallMillis(0), registration: registration(number) },
        MetadataRecord::NodeUnfenced { node, epoch },
    ]
}

fn led_by(leader: i32) -> Partition {
    let replicas: Vec<NodeId> = [1, 2, 3].map(NodeId).into();
    let state = PartitionState { isr: ReplicaSet::first(3), leader: Some(NodeId(leader)), ..Default::default() };
    Partition { replicas: replicas.into(), state }
}

/// Returns the metadata of the cluster with all nodes up.
pub(super) fn healthy_image() -> Image {
    let mut records = vec![
        MetadataRecord::ClusterCreated { cluster: CLUSTER },
        MetadataRecord::FeatureLevelSet { level: FeatureLevel(1) },
        MetadataRecord::ControllerActivated { node: NodeId(1), epoch: ControllerEpoch(2), activation: Activation(1) },
        MetadataRecord::ConfigSet { scope: ConfigScope::Cluster, key: "min.insync.replicas".into(), value: "2".into() },
    ];
    records.extend([1, 2, 3].into_iter().flat_map(join_records));
    let partitions = vec![led_by(1), led_by(2), led_by(3)];
    let scope = ConfigScope::Topic(ORDERS);
    records.extend([
        MetadataRecord::TopicCreated { topic: ORDERS, name: "orders".into() },
        MetadataRecord::PartitionsCreated { topic: ORDERS, first: PartitionIndex(0), partitions },
        MetadataRecord::ConfigSet { scope, key: "retention.ms".into(), value: "1000".into() },
    ]);
    apply_records(Image::default(), records)
}

/// Returns the metadata after failures: node 3 is fenced, partition 1 has lost two ISR members, and 2 is leaderless.
fn degraded_image() -> Image {
    let state = |isr, elr, leader: Option<i32>, leader_epoch| PartitionState {
        isr: ReplicaSet(isr),
        elr: ReplicaSet(elr),
        offline: ReplicaSet(if isr == 0b10 { 0b100 } else { 0 }),
        leader: leader.map(NodeId),
        leader_epoch: LeaderEpoch(leader_epoch),
        partition_epoch: PartitionEpoch(1),
        ..Default::default()
    };
    let changes = [state(0b11, 0, Some(1), 0), state(0b10, 0b01, Some(2), 0), state(0, 0b111, None, 1)];
    let changes = (0..).map(PartitionIndex).zip(changes);
    let changes = changes.map(|(partition, state)| PartitionChange { partition, state }).collect();
    let fenced = MetadataRecord::NodeFenced { node: NodeId(3), epoch: BrokerEpoch(30) };
    apply_records(healthy_image(), vec![fenced, MetadataRecord::PartitionsChanged { topic: ORDERS, changes }])
}

pub(super) fn apply_records(mut image: Image, records: Vec<MetadataRecord>) -> Image {
    records.iter().for_each(|record| image.apply(MetadataIndex(50), record));
    image
}

fn events(old: &Image, new: &Image) -> Vec<Kind> {
    changes::between(old, new, &Delta::between(old, new)).collect()
}

#[test]
fn cluster_status_counts_partitions_by_health() {
    let quorum = proto::QuorumStatus { leader: Some(1), ..Default::default() };
    let status = convert::cluster(&degraded_image(), quorum.clone(), Some(NodeId(2)), Vec::new());
    assert_eq!(status.quorum, Some(quorum));
    assert_eq!(status.cluster_id, CLUSTER.to_string());
    assert_eq!((status.responder_id, status.feature_level, status.topics), (Some(2), 1, 1));
    assert_eq!(status.controller, Some(proto::Controller { node_id: 1, epoch: 2 }));
    let counts = proto::PartitionCounts { total: 3, under_replicated: 3, under_min_isr: 2, offline: 1 };
    assert_eq!(status.partitions, Some(counts));
    let nodes: Vec<_> =
        status.nodes.iter().map(|node| (node.node_id, node.state(), node.replicas, node.leaders)).collect();
    let (active, fenced) = (proto::NodeState::Active, proto::NodeState::Fenced);
    assert_eq!(nodes, [(1, active, 3, 1), (2, active, 3, 1), (3, fenced, 3, 0)]);

    let leaderless = convert::cluster(&degraded_image(), proto::QuorumStatus::default(), Some(NodeId(2)), Vec::new());
    assert_eq!(leaderless.controller, None, "the last controller should not be reported as active");
}

#[test]
fn removal_impact_counts_the_partitions_on_the_node() {
    let removed = proto::RemovedNode { node_id: 3, replicas: 3, under_min_isr: 2, offline: 1 };
    assert_eq!(convert::removal_impact(&degraded_image(), NodeId(3)), removed);
    let unaffected = proto::RemovedNode { node_id: 4, ..Default::default() };
    assert_eq!(convert::removal_impact(&degraded_image(), NodeId(4)), unaffected);
}

#[test]
fn node_includes_its_registration() {
    let image = healthy_image();
    let node = convert::node(&image, image.nodes().get(NodeId(2)).expect("node 2 should be registered"));
    let expected = proto::Node {
        node_id: 2,
        broker_epoch: 20,
        state: proto::NodeState::Active.into(),
        draining: false,
        is_controller: false,
        is_broker: true,
        listeners: vec![proto::Listener {
            name: "PLAINTEXT".into(),
            host: "node-2".into(),
            port: 9092,
            security_protocol: "PLAINTEXT".into(),
        }],
        peer_address: "node-2:9093".into(),
        admin_address: "node-2:9094".into(),
        rack: Some("cellar".into()),
        version: "0.1.0".into(),
        replicas: 3,
        leaders: 1,
        full_log_dirs: vec![],
        ..Default::default()
    };
    assert_eq!(node, expected);
}

#[test]
fn topic_includes_its_partitions_and_config_overrides() {
    let image = degraded_image();
    let topic = convert::topic(&image, image.topics().named("orders").expect("the topic should exist"));
    assert_eq!(topic.configs.into_iter().collect::<Vec<_>>(), [("retention.ms".to_owned(), "1000".to_owned())]);
    let summary = topic.summary.expect("the topic should have a summary");
    assert_eq!((summary.replication_factor, summary.is_internal), (3, false));
    let expected = proto::Partition {
        topic: "orders".into(),
        partition: 1,
        leader: Some(2),
        leader_epoch: 0,
        partition_epoch: 1,
        replicas: vec![1, 2, 3],
        isr: vec![2],
        elr: vec![1],
        offline: vec![3],
        impaired: vec![],
        adding: vec![],
        removing: vec![],
    };
    assert_eq!(topic.partitions[1], expected);
    assert_eq!(topic.partitions[2].leader, None);
    let missing = topics::find_topic(&image, &Caller::local_operator(), "orderz");
    assert_eq!(missing.expect_err("the topic should not exist").code(), Code::NotFound);
}

#[test]
fn partitions_are_filtered_by_condition() {
    let image = Arc::new(degraded_image());
    let indexes = |condition| -> Vec<i32> {
        convert::iterate_partitions(Arc::clone(&image), ORDERS, condition)
            .map(|partition| partition.partition)
            .collect()
    };
    assert_eq!(indexes(proto::Condition::Any), [0, 1, 2]);
    assert_eq!(indexes(proto::Condition::UnderReplicated), [0, 1, 2]);
    assert_eq!(indexes(proto::Condition::UnderMinIsr), [1, 2]);
    assert_eq!(indexes(proto::Condition::Offline), [2]);
}

/// Builds a quorum state. Each voter is `(node id, milliseconds since last contact, directory number, address)`.
fn quorum_state(voters: &[(i32, Option<u64>, i32, &str)]) -> QuorumState {
    let voter = |&(node_id, last_contact_ms_ago, disk, address): &(i32, Option<u64>, i32, &str)| {
        let directory_id = directory(disk).0.0.to_vec().into();
        let member = Some(Member { node_id, directory_id, address: address.to_owned() });
        MemberState { max_feature_level: None, member, last_index: Some(50), last_contact_ms_ago }
    };
    let voters = voters.iter().map(voter).collect();
    QuorumState { leader: 1, term: 7, committed: 50, voters, ..Default::default() }
}

#[test]
fn quorum_status_has_sorted_voters_and_failure_tolerance() {
    let all = [(3, Some(20), 3, "node-3:9093"), (1, Some(0), 1, "node-1:9093"), (2, Some(1_000), 2, "node-2:9093")];
    let status = convert::quorum(&healthy_image(), &quorum_state(&all));
    let voter = |node| proto::Voter {
        node_id: node,
        directory_id: directory(node).to_string(),
        peer_address: format!("node-{node}:9093"),
        problem: None,
    };
    let voters = [1, 2, 3].map(voter).to_vec();
    let expected = proto::QuorumStatus { leader: Some(1), term: 7, voters, failure_tolerance: 1, ..Default::default() };
    assert_eq!(status, expected);
    let changing = convert::quorum(&healthy_image(), &QuorumState { is_reconfiguring: true, ..quorum_state(&all) });
    let impact = convert::stop_impact(&healthy_image(), NodeId(4), &changing);
    assert_eq!((changing.failure_tolerance, impact.keeps_quorum), (0, false));
}

#[test]
fn fenced_voter_in_contact_does_not_count_toward_the_failure_tolerance() {
    // Node 3 is fenced but still in contact, as when its disk hangs.
    let image = degraded_image();
    let state = quorum_state(&[(1, Some(0), 1, ""), (2, Some(0), 2, ""), (3, Some(0), 3, "")]);
    let status = convert::quorum(&image, &state);
    assert_eq!(status.failure_tolerance, 0);
    assert!(!convert::stop_impact(&image, NodeId(2), &status).keeps_quorum);
    assert!(convert::stop_impact(&image, NodeId(3), &status).keeps_quorum);
}

#[test]
fn stopping_is_unsafe_while_another_node_only_seems_to_be_running() {
    let state = quorum_state(&[(1, Some(0), 1, ""), (2, Some(0), 2, ""), (3, Some(20), 3, "")]);
    let check = |image: &Image, node, unreachable: &[i32]| {
        let quorum = proto::QuorumStatus { unreachable: unreachable.to_vec(), ..convert::quorum(image, &state) };
        let impact = convert::stop_impact(image, NodeId(node), &quorum);
        (impact.keeps_quorum, impact.under_min_isr, impact.offline)
    };
    assert_eq!(check(&healthy_image(), 2, &[]), (true, 0, 0));

    // Node 3 has just died, so it is still in every ISR and has had recent contact with the controller.
    assert_eq!(check(&healthy_image(), 2, &[3]), (false, 3, 0));
    assert_eq!(check(&healthy_image(), 2, &[1, 3]), (false, 3, 3));
    assert_eq!(check(&healthy_image(), 3, &[3]), (true, 0, 0));

    // Node 3 has been fenced, and its new process responds to probes before it runs Raft.
    assert_eq!(check(&degraded_image(), 2, &[]), (false, 1, 1));
}

#[test]
fn waiting_to_stop_is_worthwhile_only_if_a_healthy_cluster_would_suffer_less() {
    let voters = [(1, Some(0), 1, ""), (2, Some(0), 2, ""), (3, Some(0), 3, "")];
    let check = |image: &Image, voter_count: usize, unreachable: &[i32]| {
        let state = quorum_state(&voters[..voter_count]);
        let quorum = proto::QuorumStatus { unreachable: unreachable.to_vec(), ..convert::quorum(image, &state) };
        let impact = convert::stop_impact(image, NodeId(1), &quorum);
        (impact.keeps_quorum, impact.under_min_isr, impact.is_worth_waiting)
    };
    assert_eq!(check(&healthy_image(), 3, &[]), (true, 0, false));
    assert_eq!(check(&healthy_image(), 2, &[]), (false, 0, false));
    assert_eq!(check(&healthy_image(), 2, &[3]), (false, 3, true));

    // These partitions need all of their replicas, but that does not hide another reason to wait.
    let scope = ConfigScope::Topic(ORDERS);
    let strict = MetadataRecord::ConfigSet { scope, key: "min.insync.replicas".into(), value: "3".into() };
    let strict = apply_records(healthy_image(), vec![strict]);
    assert_eq!(check(&strict, 3, &[]), (true, 3, false));
    assert_eq!(check(&strict, 3, &[3]), (false, 3, true));
}

#[test]
fn old_disk_of_a_voter_is_not_listed_as_a_learner() {
    let mut state = quorum_state(&[(1, Some(0), 1, ""), (2, Some(0), 2, ""), (3, Some(0), 3, ""), (3, None, 9, "")]);
    state.learners.extend(state.voters.pop());
    assert_eq!(convert::quorum(&healthy_image(), &state).learners, []);
    state.voters.pop();
    assert_eq!(convert::quorum(&healthy_image(), &state).learners.len(), 1);
}

#[test]
fn unavailable_voter_is_reported_with_a_reason() {
    let problem = |image: &Image, voter| {
        let status = convert::quorum(image, &quorum_state(&[(1, Some(0), 1, ""), (2, Some(0), 2, ""), voter]));
        assert_eq!(status.failure_tolerance, 0);
        status.voters[2].problem.clone().expect("the voter should have a problem")
    };
    let address = "node-3:9093";
    let replaced = problem(&healthy_image(), (3, None, 9, address));
    assert!(replaced.starts_with("the voter's disk was replaced; a node"), "{replaced}");
    let in_contact = problem(&healthy_image(), (3, Some(300), 9, address));
    assert_eq!(in_contact, replaced, "recent contact should not hide a replaced disk");
    assert_eq!(problem(&degraded_image(), (3, Some(60_000), 3, address)), "the node is down");
    let silent = problem(&healthy_image(), (3, Some(60_000), 3, address));
    assert_eq!(silent, "the active controller has no contact with the node");
}

#[test]
fn change_that_the_controller_did_not_confirm_may_take_effect() {
    let rejection = Rejection { code: RejectionCode::UnknownTopicOrPartition, message: "it failed".to_owned() };
    let rows = [
        (SubmitError::NotReady("it failed".to_owned()), false, Code::Unavailable, true),
        (SubmitError::Unknown("it failed".to_owned()), false, Code::Unknown, true),
        (SubmitError::NotReady("it failed".to_owned()), true, Code::Unavailable, false),
        (SubmitError::Rejected(rejection), false, Code::NotFound, false),
    ];
    for (error, validate_only, code, is_in_doubt) in rows {
        let command = Command::Readmit { node: NodeId(1) }.dry_run_if(validate_only);
        let status = to_submit_status(&command, &error);
        assert_eq!(status.code(), code);
        assert_eq!(status.message().contains("may have taken effect"), is_in_doubt, "{status}");
    }
}

#[test]
fn node_failure_emits_node_isr_and_leader_events() {
    let isr = |partition, before: &[i32], after: &[i32], elr: &[i32]| {
        Kind::IsrChanged(proto::IsrChanged {
            topic: "orders".into(),
            partition,
            before: before.into(),
            after: after.into(),
            elr: elr.into(),
            partition_epoch: 1,
        })
    };
    let expected = [
        Kind::NodeChanged(proto::NodeChanged {
            node_id: 3,
            before: proto::NodeState::Active.into(),
            after: proto::NodeState::Fenced.into(),
            broker_epoch: 30,
            draining: false,
            full_log_dirs: vec![],
        }),
        isr(0, &[1, 2, 3], &[1, 2], &[]),
        isr(1, &[1, 2, 3], &[2], &[1]),
        Kind::PropertyChanged(proto::PropertyChanged {
            topic: Some("orders".into()),
            partition: Some(1),
            name: "offline_replicas".into(),
            before: "[]".into(),
            after: "[3]".into(),
            ..Default::default()
        }),
        Kind::LeaderChanged(proto::LeaderChanged {
            topic: "orders".into(),
            partition: 2,
            before: Some(3),
            after: None,
            leader_epoch: 1,
            is_unclean: false,
            has_compared_all_logs: false,
        }),
        isr(2, &[1, 2, 3], &[], &[1, 2, 3]),
    ];
    assert_eq!(events(&healthy_image(), &degraded_image()), expected);
    assert_eq!(events(&degraded_image(), &degraded_image()), []);
}

#[test]
fn creating_expanding_or_deleting_a_topic_emits_one_event() {
    let event = |change: proto::Change, partitions| {
        let (topic, topic_id) = ("orders".into(), ORDERS.to_string());
        let change = change.into();
        vec![Kind::TopicChanged(proto::TopicChanged { topic, topic_id, change, partitions, restorable_until_ms: None })]
    };
    let more = vec![led_by(1), led_by(2)];
    let added = MetadataRecord::PartitionsCreated { topic: ORDERS, first: PartitionIndex(3), partitions: more };
    let grown = apply_records(healthy_image(), vec![added]);
    let deleted = apply_records(healthy_image(), vec![MetadataRecord::TopicDeleted { topic: ORDERS }]);
    assert_eq!(events(&healthy_image(), &grown), event(proto::Change::Grown, 5));
    assert_eq!(events(&healthy_image(), &deleted), event(proto::Change::Deleted, 3));
    assert_eq!(events(&deleted, &healthy_image())[..1], event(proto::Change::Created, 3));
}

#[test]
fn new_controller_and_new_node_emit_events() {
    let activated =
        MetadataRecord::ControllerActivated { node: NodeId(2), epoch: ControllerEpoch(60), activation: Activation(2) };
    let [allocated, registered, _] = join_records(4);
    let new = apply_records(healthy_image(), vec![activated, allocated, registered]);
    let expected = [
        Kind::ControllerChanged(proto::ControllerChanged { before: Some(1), after: 2, epoch: 60 }),
        Kind::NodeChanged(proto::NodeChanged {
            node_id: 4,
            before: proto::NodeState::Unspecified.into(),
            after: proto::NodeState::Fenced.into(),
            broker_epoch: 40,
            draining: false,
            full_log_dirs: vec![],
        }),
    ];
    assert_eq!(events(&healthy_image(), &new), expected);
}

#[test]
fn omitted_topic_settings_use_the_cluster_defaults() {
    let request = proto::CreateTopicRequest { name: "orders".into(), ..Default::default() };
    let topic = NewTopic { name: "orders".into(), partitions: -1, replication_factor: -1, ..Default::default() };
    let expected = Command::CreateTopics(CreateTopics { topics: vec![topic] });
    assert_eq!(topics::create_command(request).expect("the request should be valid"), expected);
    let too_large = proto::CreateTopicRequest { replication_factor: Some(1 << 20), ..Default::default() };
    let status = topics::create_command(too_large).expect_err("the value should not fit in an i16");
    assert_eq!(status.code(), Code::InvalidArgument);
}

#[test]
fn rejections_keep_the_kafka_error_name_and_map_to_grpc_codes() {
    let rejection = |code| Rejection { code, message: "because".into() };
    let created =
        |outcome| topics::to_created_topic(Reply::CreatedTopics(vec![CreatedTopic { name: "orders".into(), outcome }]));
    let shape = TopicSummary { id: ORDERS, partitions: 6, replication_factor: 3 };
    let topic_id = ORDERS.to_string();
    let expected = proto::CreatedTopic {
        name: "orders".into(),
        topic_id,
        partitions: 6,
        replication_factor: 3,
        min_insync_replicas: None,
    };
    assert_eq!(created(Ok(shape)).expect("the topic should be created"), expected);
    for (error, code) in [
        (RejectionCode::TopicAlreadyExists, Code::AlreadyExists),
        (RejectionCode::InvalidTopic, Code::InvalidArgument),
        (RejectionCode::PolicyViolation, Code::FailedPrecondition),
    ] {
        let status = created(Err(rejection(error))).expect_err("the creation should be rejected");
        assert_eq!((status.code(), status.message()), (code, format!("{error}: because").as_str()));
    }
    let deleted =
        |outcome| topics::to_deleted_topic(Reply::DeletedTopics(vec![DeletedTopic { name: None, id: None, outcome }]));
    for (error, code) in [
        (RejectionCode::UnknownTopicOrPartition, Code::NotFound),
        (RejectionCode::InvalidTopic, Code::FailedPrecondition),
    ] {
        assert_eq!(deleted(Err(rejection(error))).expect_err("the deletion should be rejected").code(), code);
    }
    assert_eq!(topics::to_created_topic(Reply::Done).expect_err("the reply should not match").code(), Code::Internal);
}

#[test]
fn a_change_that_was_authorized_with_outdated_acls_asks_the_caller_to_retry() {
    let status = rejections::to_status(&Rejection { code: RejectionCode::StaleAcls, message: String::new() });
    assert_eq!(status.code(), Code::Aborted);
    assert!(status.message().ends_with("ACLs changed after it was authorized\nhint: try again"), "{status}");
}

#[test]
fn a_collision_error_names_only_the_topic_whose_acls_were_checked() {
    let created = MetadataRecord::TopicCreated { topic: TopicId(Uuid([8; 16])), name: "a.b_c".into() };
    let image = apply_records(healthy_image(), vec![created]);
    let message = |other: &str| {
        let rejection = Rejection { code: RejectionCode::InvalidTopic, message: format!("collides with: {other}") };
        let mut reply = Reply::CreatedTopics(vec![CreatedTopic { name: "a_b_c".into(), outcome: Err(rejection) }]);
        topics::hide_collisions(&mut reply, &image, &Caller::local_operator());
        topics::to_created_topic(reply).expect_err("the topic should collide").message().to_owned()
    };
    assert!(message("a.b_c").contains("a.b_c"), "a topic that the caller may describe should be named");
    assert!(!message("a_b.c").contains("a_b.c"), "a topic that this node does not know should not be named");
}
