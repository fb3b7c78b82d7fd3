//! Forms a streams group, and checks what `dohle group`, `dohle explain group` and `kafka-consumer-groups` show of it.

use std::os::unix::process::CommandExt;
use std::process::Command;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::streams_group_heartbeat::{
    Endpoint, StreamsGroupHeartbeatRequest, Subtopology, TopicInfo, Topology,
};
use serde_json::Value;

use super::admin::{create, topic};
use super::coordinators::group_coordinator;
use super::wire::{WireClient, batch};
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at, wait_for_output};
use crate::process::{DOHLE, http_text, poll_until};

const GROUP: &str = "wordcount";

const SETTINGS: [&str; 5] = [
    "dohle.findings.group.stall.ms=1",
    "offsets.topic.num.partitions=1",
    "group.streams.initial.rebalance.delay.ms=0",
    "group.streams.max.session.timeout.ms=600000",
    "group.streams.session.timeout.ms=600000",
];

fn heartbeat(member_epoch: i32) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: "thread-1".into(),
        member_epoch,
        ..Default::default()
    }
}

/// Joins with a topology that reads `words` and has one state store, and returns the member's epoch.
fn join(wire: &mut WireClient) -> i32 {
    let changelog = TopicInfo { name: "wordcount-changelog".into(), replication_factor: 1, ..Default::default() };
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["words".into()],
        state_changelog_topics: vec![changelog],
        ..Default::default()
    };
    let request = StreamsGroupHeartbeatRequest {
        rebalance_timeout_ms: 600_000,
        topology: Some(Topology { subtopologies: vec![subtopology], ..Default::default() }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some("process-1".into()),
        user_endpoint: Some(Endpoint { host: "app-1".into(), port: 8080, ..Default::default() }),
        ..heartbeat(0)
    };
    poll_until("the member joins", || wire.call(0, &request), |it| it.error_code == ErrorCode::None).member_epoch
}

fn run_consumer_groups(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = Command::new(DOHLE);
    command.arg0("kafka-consumer-groups").args(["--bootstrap-server", cluster.kafka(1)]).args(arguments);
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

#[test]
fn commands_show_why_a_streams_group_is_not_ready_and_then_its_tasks() {
    let cluster = Cluster::start(1, &SETTINGS);
    let mut wire = WireClient::connect(cluster.kafka(group_coordinator(cluster.kafka(1), GROUP)));
    let mut epoch = join(&mut wire);
    check_not_ready(&cluster);

    create(&mut wire, vec![topic("words", 2, 1)], false);
    let describe = || json_at(cluster.admin(1), "group describe wordcount");
    let reconcile = || {
        let response = wire.call(0, &heartbeat(epoch));
        assert_eq!(response.error_code, ErrorCode::None, "{response:?}");
        epoch = response.member_epoch;
        describe()
    };
    let has_tasks = |group: &Value| group["streams_members"][0]["tasks"]["active"] == serde_json::json!(["0_0", "0_1"]);
    poll_until("the member has its tasks", reconcile, |group| group["state"] == "Stable" && has_tasks(group));

    poll_until("a record is written", || wire.try_produce("words", batch(b"crow")), |code| !code.is_error());
    let group = poll_until("the lag is known", describe, |group| group["lag"] == 1);
    assert_eq!(group["partitions"][1]["member"]["member_id"], "thread-1");
    let (_, text) = dohle(&cluster, 1, "group describe wordcount");
    assert!(text.contains("thread-1   process-1  app-1:8080  0_0,0_1  -\n"), "{text}");
    assert!(json(&cluster, 1, "explain group wordcount")["not_ready"].is_null());
    let sample = r#"group_count{protocol="streams",state="Stable"} 1"#;
    poll_until("the group is counted", || http_text(cluster.admin(1), "/metrics").unwrap().1, |it| it.contains(sample));

    assert_eq!(run_consumer_groups(&cluster, &["--list"]), "");
    let text = run_consumer_groups(&cluster, &["--describe", "--group", GROUP]);
    assert!(text.contains("GroupIdNotFoundException: Group wordcount is not a consumer group."), "{text}");

    let reset = "group reset wordcount --topic words --to-latest --execute --yes";
    for command in [reset, "group delete wordcount --yes"] {
        let (code, text) = dohle(&cluster, 1, command);
        assert!(code != Some(0) && text.contains("has active members"), "{text}");
    }
    assert_eq!(wire.call(0, &heartbeat(-1)).error_code, ErrorCode::None);
    let (code, text) = dohle(&cluster, 1, reset);
    assert_eq!(code, Some(0), "{text}");
    let group = poll_until("the offsets are reset", describe, |group| group["partitions"][0]["committed"] == 1);
    assert_eq!([&group["type"], &group["state"]], ["streams", "Empty"]);
    let (_, text) = dohle(&cluster, 1, "group delete wordcount --yes");
    assert!(text.contains("deleted group wordcount and its 2 committed offset(s)"), "{text}");
}

fn check_not_ready(cluster: &Cluster) {
    let listed = poll_until("the group is listed", || json_at(cluster.admin(1), "group list"), |it| it[0].is_object());
    assert_eq!([&listed[0]["type"], &listed[0]["state"]], ["streams", "NotReady"]);
    let (_, text) = dohle(cluster, 1, "group describe wordcount");
    assert!(text.contains("note: the group is not ready; `dohle explain group wordcount` shows why"), "{text}");

    let text = wait_for_output(cluster, 1, "explain group wordcount", 0, "has members, but has not been ready for ");
    let expected = "wordcount is not ready, because a source topic does not exist.\n  \
                    detail: Source topics words are missing.\n  hint: create the missing topics";
    assert!(text.contains(expected), "{text}");
}
