//! Tests what a node writes to its audit log, and that one user's denials do not hide another's.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use dohle::grpc::admin::acls_client::AclsClient;
use dohle::grpc::admin::partitions_client::PartitionsClient;
use dohle::grpc::admin::topics_client::TopicsClient;
use dohle::grpc::admin::{Acl, AclList, DeleteTopicRequest, ReassignRequest, Reassignment};
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use dohle::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
use dohle::kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use serde_json::Value;
use tempfile::TempDir;

use super::admin::{TestNode, basic, request};
use super::commands::shell;
use super::sasl::fetch;
use super::tls::{TlsClient, trusting};
use crate::cluster::Cluster;
use crate::kafka_api::admin::{SET, alter, change, create, topic};
use crate::kafka_api::wire::WireClient;
use crate::process::poll_until;

/// Returns the text of all segments in `dir`.
fn read_text(dir: &Path) -> String {
    let mut paths: Vec<_> = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read_to_string(path).unwrap()).collect()
}

fn read_events(dir: &Path) -> Vec<Value> {
    read_text(dir).lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Waits until the log has the event `last`, and returns all events in the same form.
pub(super) fn wait_for(dir: &Path, last: &str) -> Vec<String> {
    let summarise = |event: &Value| {
        let fields = ["principal", "port", "category", "action", "resource", "result"];
        let values = fields.map(|field| event[field].as_str().unwrap());
        values.into_iter().filter(|value| !value.is_empty()).collect::<Vec<_>>().join(" ")
    };
    let read = || read_events(dir).iter().map(summarise).collect::<Vec<_>>();
    poll_until(last, read, |events| events.iter().any(|event| event == last))
}

fn password(node: &TestNode, user: &str) -> String {
    let properties = node.read(&format!("{user}.properties"));
    properties.split("password=\"").nth(1).unwrap().split('"').next().unwrap().to_owned()
}

fn log_in_new_user(node: &TestNode, user: &str) -> TlsClient {
    node.create_user(user);
    let mut client = TlsClient::connect(&node.kafka, &trusting(&node.read("data/ca.pem")));
    assert_eq!(client.log_in(user, &password(node, user)).unwrap(), ErrorCode::None);
    client
}

#[test]
fn a_flood_of_denials_hides_no_other_users_denial_and_no_password_is_recorded() {
    let dir = TempDir::new().unwrap();
    let audit = dir.path().join("data/audit");
    let mut node = TestNode::start_with_log_level(dir, &["dohle.secure=true"], "info");
    let [mut mallory, mut eve] = ["mallory", "eve"].map(|user| log_in_new_user(&node, user));

    let junk = |index| MetadataRequestTopic { name: Some(format!("junk-{index}").into()), ..Default::default() };
    let topics = Some((0..4_200).map(junk).collect());
    mallory.call(4, &MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() }).unwrap();
    assert_eq!(eve.describe_topic("payroll").unwrap().error_code, ErrorCode::TopicAuthorizationFailed);
    assert!(node.as_operator("acl missing").contains("payroll"));
    while !node.server.wait_for_event("authorizer.denied").to_string().contains("payroll") {}

    assert_eq!(node.get("/metrics", &basic("eve", "a-wrong-secret")).0, 401);
    assert_eq!(node.get("/metrics", &basic("a-misplaced-secret", "x")).0, 401);
    assert_eq!(node.get("/metrics", &basic("eve", &password(&node, "eve"))).0, 403);
    let events = wait_for(&audit, "User:eve admin denial DESCRIBE CLUSTER:kafka-cluster denied");
    for expected in [
        "User:local-operator admin change Users/Create USER:eve ok",
        "User:eve kafka login Login ok",
        "User:eve kafka denial DESCRIBE TOPIC:payroll denied",
        "User:eve admin login Login failed",
        "admin login Login failed",
        "User:eve admin login Login ok",
    ] {
        assert!(events.iter().any(|event| event == expected), "{expected} is missing from {events:#?}");
    }
    assert!(events.len() < 200, "the flood should be summarised");
    let text = read_text(&audit);
    assert!(!text.contains("-secret") && !text.contains(&password(&node, "eve")), "{text}");
}

#[test]
fn each_change_is_recorded_once_with_its_own_result() {
    let mut cluster = Cluster::start(1, &[]);
    let audit = cluster.data_directory(1).join("audit");
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic("dry", 1, 1)], true);
    create(&mut wire, vec![topic("orders", 1, 1), topic("too-wide", 1, 9)], false);
    alter(&mut wire, vec![change(4, "1", &[("ssl.key.password", SET, Some("a-secret"))])]);
    shell(&cluster, 1, "echo a-secret | dohle topic produce orders").ok();
    shell(&cluster, 1, "dohle topic consume orders -n 1").ok();
    shell(&cluster, 1, "dohle group reset billing --topic orders --to-earliest --execute --yes").ok();

    // A consumer that assigns its own partitions commits from outside its group, again and again.
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: "orders".into(), partitions, ..Default::default() }];
    let commit = OffsetCommitRequest { group_id: "billing".into(), topics, ..Default::default() };
    for _ in 0..3 {
        assert_eq!(wire.call(8, &commit).topics[0].partitions[0].error_code, ErrorCode::None);
    }
    shell(&cluster, 1, "dohle group delete billing --yes").ok();

    // The events of the last moment are written when the node stops, and their numbers continue afterwards.
    cluster.stop(1);
    cluster.launch(1);
    cluster.wait_ready(1);
    shell(&cluster, 1, "dohle topic delete orders --yes").ok();
    let events = wait_for(&audit, "User:local-operator admin change Topics/Delete TOPIC:orders ok");
    let actions: Vec<_> = events.iter().filter_map(|event| event.split_once(' ')).map(|(_, rest)| rest).collect();
    let actions: Vec<_> = actions.into_iter().filter(|it| !it.contains("Login") && !it.contains("Start")).collect();
    let expected = [
        "kafka change CreateTopics TOPIC:orders ok",
        "kafka change CreateTopics TOPIC:too-wide failed",
        "kafka change IncrementalAlterConfigs NODE:1 ok",
        "admin read Records/Consume TOPIC:orders ok",
        "admin change Groups/Reset GROUP:billing ok",
        "kafka change OffsetCommit GROUP:billing ok",
        "admin change Groups/Delete GROUP:billing ok",
        "admin change Topics/Delete TOPIC:orders ok",
    ];
    assert_eq!(actions, expected);

    let topics = vec![AlterReplicaLogDirTopic { name: "orders".into(), partitions: vec![0], ..Default::default() }];
    let dirs = vec![AlterReplicaLogDir { path: "/nowhere".into(), topics, ..Default::default() }];
    let moves = AlterReplicaLogDirsRequest { dirs, throttle_rate: 700, ..Default::default() };
    WireClient::connect(cluster.kafka(1)).call_latest(&moves);
    let detail = "partition 0 to /nowhere (throttle 700 bytes per second)";
    poll_until(detail, || read_text(&audit), |text| text.contains(detail));

    let sequences: Vec<_> = read_events(&audit).iter().map(|event| event["sequence"].as_u64().unwrap()).collect();
    assert_eq!(sequences, Vec::from_iter(1..=sequences.len() as u64));
    assert!(!read_text(&audit).contains("a-secret"));
    for entry in fs::read_dir(&audit).unwrap() {
        assert_eq!(entry.unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn a_log_that_cannot_be_written_blocks_no_request_and_catches_up() {
    let dir = TempDir::new().unwrap();
    let audit = dir.path().join("data/audit");
    fs::create_dir(dir.path().join("data")).unwrap();
    fs::write(&audit, "a file is in the way").unwrap();
    let node = TestNode::start_with_log_level(dir, &[], "info");
    node.as_operator("topic create orders");
    let readiness = || node.get("/readyz", "None");
    poll_until("the warning", readiness, |(status, body)| *status == 200 && body.contains("audit log"));
    assert!(node.get("/metrics", "None").1.contains("dohle_audit_failing 1"));

    fs::remove_file(&audit).unwrap();
    wait_for(&audit, "User:local-operator admin change Topics/Create TOPIC:orders ok");
    poll_until("the end of the warning", readiness, |(_, body)| !body.contains("audit log"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_entry_hides_no_change_and_a_connection_hides_no_login() {
    let dir = TempDir::new().unwrap();
    let audit = dir.path().join("data/audit");
    let node = TestNode::start_with_log_level(dir, &["dohle.secure=true"], "info");
    let [mallory, eve] = ["mallory", "eve"].map(|user| {
        node.create_user(user);
        basic(user, &password(&node, user))
    });
    node.as_operator("acl grant mallory --operation alter --cluster");
    node.as_operator("topic create orders --partitions 1");
    let channel = node.channel().await;

    let acl = |name: &str, principal: &str| Acl {
        resource_type: "topic".into(),
        pattern_type: "literal".into(),
        name: name.into(),
        principal: principal.into(),
        host: "*".into(),
        operation: "read".into(),
        effect: "allow".into(),
    };
    let acls = AclList { acls: vec![acl("junk", "invalid"), acl("payroll", "User:mallory")], validate_only: false };
    AclsClient::new(channel.clone()).create(request(acls, &mallory)).await.unwrap_err();
    wait_for(&audit, "User:mallory admin change Acls/Create TOPIC:junk failed");
    wait_for(&audit, "User:mallory admin change Acls/Create TOPIC:payroll ok");

    let id = i32::try_from(read_events(&audit)[0]["node"].as_i64().unwrap()).unwrap();
    let plan = |before| Reassignment { topic: "orders".into(), partition: 0, before, replicas: vec![id] };
    let partitions = vec![plan(vec![id]), plan(vec![id + 1])];
    let twice = ReassignRequest { partitions, throttle: 700, ..Default::default() };
    PartitionsClient::new(channel.clone()).reassign(request(twice, &mallory)).await.unwrap();
    wait_for(&audit, "User:mallory admin change Partitions/Reassign TOPIC:orders ok");
    assert!(read_text(&audit).contains(&format!("partition 0 to nodes {id} (throttle 700 bytes per second)")));

    let deletion = DeleteTopicRequest { name: "orders".into(), ..Default::default() };
    TopicsClient::new(channel).delete(request(deletion, &eve)).await.unwrap_err();
    wait_for(&audit, "User:eve admin login Login ok");
}

#[test]
fn a_huge_request_loses_no_event_and_hides_no_later_change() {
    const NAMES: usize = 200_000;
    let cluster = Cluster::start(1, &[]);
    let audit = cluster.data_directory(1).join("audit");
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic("orders", 1, 1)], false);
    for group in ["a", "b"] {
        shell(&cluster, 1, &format!("dohle group reset {group} --topic orders --to-earliest --execute --yes")).ok();
    }

    // The names alternate, because consecutive parts with the same resource share an event.
    let groups_names = ["a", "b"].into_iter().cycle().take(NAMES).map(Into::into).collect();
    wire.call_latest(&DeleteGroupsRequest { groups_names, ..Default::default() });
    create(&mut wire, vec![topic("hidden", 1, 1)], false);
    poll_until("the later change", || read_text(&audit).contains("TOPIC:hidden"), |is_recorded| *is_recorded);
    assert_eq!(read_text(&audit).matches("DeleteGroups").count(), NAMES);
}

#[test]
fn a_change_behind_a_waiting_fetch_blocks_no_other_connection() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic("orders", 1, 1)], false);
    let topic_id = wire.topic_id("orders");

    let mut waiting = WireClient::connect(cluster.kafka(1));
    waiting.send(17, &fetch(topic_id, Duration::from_secs(3_600)));
    let groups_names = std::iter::repeat_n("a-group-with-a-long-name", 12_000).map(Into::into).collect();
    waiting.send(2, &DeleteGroupsRequest { groups_names, ..Default::default() });

    // No response shows when the node has read the large request, so one later change would not be enough.
    for number in 0..10 {
        let created = create(&mut wire, vec![topic(&format!("later-{number}"), 1, 1)], false);
        assert_eq!(created[0].1, ErrorCode::None);
    }
}

#[test]
fn padding_and_topic_ids_hide_nothing_and_many_partitions_make_few_events() {
    let cluster = Cluster::start(1, &["delete.topic.enable=false"]);
    let audit = cluster.data_directory(1).join("audit");
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic("orders", 1, 1)], false);
    let [policy, compression] = ["delete", "producer"].map(|value| format!("{value:900}"));
    let settings = [
        ("cleanup.policy", SET, Some(&*policy)),
        ("retention.ms", SET, Some("12345")),
        ("compression.type", SET, Some(&*compression)),
    ];
    assert_eq!(alter(&mut wire, vec![change(2, "orders", &settings)]), [ErrorCode::None]);

    shell(&cluster, 1, "dohle group reset billing --topic orders --to-earliest --execute --yes").ok();
    let partitions = vec![OffsetCommitRequestPartition { committed_offset: 7, ..Default::default() }; 1_000];
    let topics = vec![OffsetCommitRequestTopic { name: "orders".into(), partitions, ..Default::default() }];
    let commit = OffsetCommitRequest { group_id: "billing".into(), topics, ..Default::default() };
    assert_eq!(wire.call(8, &commit).topics[0].partitions[0].error_code, ErrorCode::None);

    // As after a timeout, the response to this request does not name the topic.
    let topics = vec![DeleteTopicState { name: None, topic_id: wire.topic_id("orders"), ..Default::default() }];
    wire.call(6, &DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() });
    let events = wait_for(&audit, "User:ANONYMOUS kafka change DeleteTopics TOPIC:orders failed");
    assert!(events.len() < 100, "{} events", events.len());
    let text = read_text(&audit);
    assert!(text.contains("retention.ms=12345"), "{text}");
    assert_eq!(text.matches("orders-0 to offset 7").count(), 1_000);
}
