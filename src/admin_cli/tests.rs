//! Tests the argument parsing and output of the admin commands.

use clap::Parser;

use super::{AdminCommand, cluster, nodes, quorum, topic_views, topics};
use crate::cli_core::console::Output;
use crate::cli_core::console::tests::capture;
use crate::grpc::admin as proto;
use proto::event::Kind;

#[derive(Parser)]
#[command(name = "dohle")]
struct Cli {
    #[command(subcommand)]
    command: AdminCommand,
}

/// Parses a command line into an admin command, or returns clap's error message.
pub(super) fn parse(line: &str) -> Result<AdminCommand, String> {
    let arguments = Cli::try_parse_from(line.split(' ')).map_err(|error| error.to_string())?;
    Ok(arguments.command)
}

pub(super) fn parse_error(line: &str) -> String {
    parse(line).err().unwrap_or_else(|| panic!("expected a parse error for: {line}"))
}

fn parse_create(line: &str) -> topics::CreateArgs {
    match parse(line) {
        Ok(AdminCommand::Topic(noun)) => match noun.command {
            topics::TopicCommand::Create(args) => args,
            _ => panic!("not a create command: {line}"),
        },
        Ok(_) => panic!("not a topic command: {line}"),
        Err(error) => panic!("{error}"),
    }
}

fn node(number: i32) -> proto::Node {
    proto::Node {
        node_id: number,
        broker_epoch: 10,
        state: proto::NodeState::Active.into(),
        is_controller: true,
        is_broker: true,
        listeners: vec![proto::Listener {
            name: "PLAINTEXT".into(),
            host: format!("node-{number}"),
            port: 9092,
            security_protocol: "PLAINTEXT".into(),
        }],
        peer_address: format!("node-{number}:9093"),
        admin_address: format!("node-{number}:9094"),
        replicas: 12,
        leaders: 4,
        ..Default::default()
    }
}

fn orders() -> proto::Topic {
    let partition = |partition, leader, isr: &[i32], elr: &[i32]| proto::Partition {
        topic: "orders".into(),
        partition,
        leader,
        leader_epoch: 5,
        partition_epoch: 9,
        replicas: vec![1, 2, 3],
        isr: isr.into(),
        elr: elr.into(),
        offline: if partition == 0 { vec![] } else { vec![3] },
        impaired: vec![],
        adding: vec![],
        removing: vec![],
    };
    proto::Topic {
        summary: Some(proto::TopicSummary {
            name: "orders".into(),
            topic_id: "BwcHBwcHBwcHBwcHBwcHBw".into(),
            replication_factor: 3,
            is_internal: false,
            mirror: None,
            partitions: Some(proto::PartitionCounts { total: 2, under_replicated: 1, under_min_isr: 1, offline: 1 }),
        }),
        partitions: vec![partition(0, Some(1), &[1, 2, 3], &[]), partition(1, None, &[], &[2])],
        owner: None,
        configs: [("retention.ms".to_owned(), "1000".to_owned())].into(),
    }
}

#[test]
fn help_includes_examples_and_shared_flags() {
    for line in ["cluster status", "quorum status", "node list", "node remove", "topic create", "topic list"]
        .into_iter()
        .chain(["topic describe", "topic delete", "group list", "group describe", "group reset", "group delete"])
        .chain(["events", "audit", "health", "quorum recover", "metadata backup", "metadata restore", "debug bundle"])
    {
        let help = parse_error(&format!("dohle {line} --help"));
        assert!(help.contains(&format!("dohle {line}")) && help.contains("Examples:"), "{help}");
        assert!(help.contains("--admin <HOST:PORT>") && help.contains("--output <OUTPUT>"), "{help}");
    }
}

#[test]
fn shared_flags_work_before_and_after_the_subcommand() {
    for line in ["dohle cluster --admin a:1 -o json status", "dohle cluster status --admin a:1 -o json"] {
        let command = parse(line).expect("the command line should parse");
        assert_eq!(command.target().address(std::iter::empty()).address, "a:1");
        assert_eq!(command.target().output, Output::Json);
    }
}

#[test]
fn parses_topic_create_flags() {
    let minimal = parse_create("dohle topic create orders");
    assert_eq!((minimal.partitions, minimal.replication_factor, minimal.if_not_exists), (None, None, false));
    let full = parse_create(
        "dohle topic create orders --partitions 6 --replication-factor 3 --config retention.ms=1 --config a=b=c \
         --if-not-exists",
    );
    let configs = [("retention.ms", "1"), ("a", "b=c")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let expected = topics::CreateArgs {
        topic: "orders".into(),
        partitions: Some(6),
        replication_factor: Some(3),
        config: configs.into(),
        if_not_exists: true,
        dry_run: false,
    };
    assert_eq!(full, expected);
}

#[test]
fn rejects_invalid_arguments_before_connecting() {
    let no_value = parse_error("dohle topic create orders --config retention.ms");
    assert!(no_value.contains("expected KEY=VALUE, such as retention.ms=7d"), "{no_value}");
    let zero_partitions = parse_error("dohle topic create orders --partitions 0");
    assert!(zero_partitions.contains("0 is not in 1.."), "{zero_partitions}");
    for line in [
        "status --wait --timeout 18446744073709551615",
        "top -n 0",
        "topic create orders --partitions 10001",
        "topic delete a/b",
        "stray purge orders",
        "transaction abort ",
    ] {
        let error = parse_error(&format!("dohle {line}"));
        assert!(error.contains("invalid value") || error.contains("a value is required"), "{line}: {error}");
    }
    let no_topic = parse_error("dohle topic describe");
    assert!(no_topic.contains("<TOPIC>"), "{no_topic}");
}

#[test]
fn formats_cluster_status() {
    let mut second = node(2);
    second.state = proto::NodeState::Fenced.into();
    second.draining = true;
    second.full_log_dirs = vec!["/data".into()];
    second.rack = Some("cellar".into());
    second.is_controller = false;
    let offline = proto::OfflineReplica { topic: "orders".into(), partition: 4, reason: "corrupt log".into() };
    let voters = vec![proto::Voter { node_id: 3, problem: Some("unreachable".into()), ..Default::default() }];
    let full = proto::Finding {
        severity: "critical".into(),
        id: "disk_full".into(),
        sentence: "Node 2 is out of disk space.".into(),
        evidence: vec![proto::Evidence { name: "directory".into(), value: "/data\n".into() }],
        hint: Some("enlarge the disk".into()),
        command: Some("dohle topic list --sort size".into()),
        ..Default::default()
    };
    let status = proto::ClusterStatus {
        cluster_id: "TWtVM09FVkJOVGN3TlRKRQ".into(),
        strays: Vec::new(),
        partitions_awaiting_recovery: 0,
        opening_logs: 0,
        reported_index: None,
        awaited_brokers: Vec::new(),
        displaced_leaders: 0,
        leaders_awaiting_moves: 0,
        findings: vec![full],
        security: Some(proto::SecuritySummary { stage: "locked".into(), unconfirmed: vec![2], ..Default::default() }),
        responder_id: Some(1),
        applied_index: 1234,
        feature_level: 1,
        controller: Some(proto::Controller { node_id: 1, epoch: 42 }),
        nodes: vec![node(1), second],
        topics: 3,
        partitions: Some(proto::PartitionCounts { total: 12, under_replicated: 4, under_min_isr: 1, offline: 0 }),
        offline_replicas: vec![offline],
        quorum: Some(proto::QuorumStatus { leader: Some(1), voters, ..Default::default() }),
    };
    let expected = "\
cluster id           TWtVM09FVkJOVGN3TlRKRQ
controller           1 (epoch 42)
  failure tolerance  none (one more controller failure would lose the quorum)
metadata             applied index 1234, feature level 1
security             unconfirmed by nodes 2 (run `dohle cluster secure --status`)
topics               3
partitions           12
  under-replicated   4
  under min ISR      1
  offline            0

NODE  STATE                 ROLES              KAFKA        PEER         ADMIN        RACK    REPLICAS  LEADERS
1     active                controller,broker  node-1:9092  node-1:9093  node-1:9094  -       12        4
2     fenced,draining,full  broker             node-2:9092  node-2:9093  node-2:9094  cellar  12        4

critical: Node 2 is out of disk space. [disk_full]
  directory: /data\\n
  hint: enlarge the disk
  run: dohle topic list --sort size
";
    assert_eq!(cluster::format_status(&status), expected);
}

#[test]
fn formats_quorum_status() {
    let voter = |node_id, directory: &str, problem: Option<&str>| proto::Voter {
        node_id,
        directory_id: directory.into(),
        peer_address: format!("node-{node_id}:9093"),
        problem: problem.map(str::to_owned),
    };
    let status = proto::QuorumStatus {
        unreachable: Vec::new(),
        wiped: Vec::new(),
        election_micros: Default::default(),
        is_reconfiguring: false,
        leader: Some(2),
        term: 7,
        voters: vec![
            voter(1, "AQEBAQEBAQEBAQEBAQEBAQ", None),
            voter(2, "AgICAgICAgICAgICAgICAg", None),
            voter(3, "AwMDAwMDAwMDAwMDAwMDAw", Some("unreachable")),
        ],
        applied_index: 1234,
        failure_tolerance: 1,
        learners: vec![voter(4, "BAQEBAQEBAQEBAQEBAQEBA", None)],
    };
    let expected = "\
leader             2
term               7
applied index      1234
failure tolerance  1 controller

NODE  ROLE         PEER         DIRECTORY-ID            PROBLEM
1     follower     node-1:9093  AQEBAQEBAQEBAQEBAQEBAQ  -
2     leader       node-2:9093  AgICAgICAgICAgICAgICAg  -
3     unavailable  node-3:9093  AwMDAwMDAwMDAwMDAwMDAw  unreachable
4     learner      node-4:9093  BAQEBAQEBAQEBAQEBAQEBA  -
";
    assert_eq!(quorum::format_quorum(&status), expected);
}

#[test]
fn node_removal_reports_its_impact() {
    let mut removed = proto::RemovedNode { node_id: 3, ..Default::default() };
    assert_eq!(nodes::format_removed(&removed), "removed node 3\n");
    (removed.replicas, removed.under_min_isr, removed.offline) = (12, 4, 1);
    let expected =
        "removed node 3, leaving 12 partition(s) under-replicated (4 below min.insync.replicas, 1 without a leader)\n";
    assert_eq!(nodes::format_removed(&removed), expected);
}

#[test]
fn formats_topics() {
    let expected = "\
topic               orders
id                  BwcHBwcHBwcHBwcHBwcHBw
partitions          2
replication factor  3
size                ?
config              retention.ms=1000

PARTITION  LEADER  EPOCH  REPLICAS  ISR    ELR  OFFLINE  START  END  SIZE
0          1       5      1,2,3     1,2,3  -    -        5      30   2.0KiB
1          none    5      1,2,3     -      2    3        ?      ?    ?
";
    let latest = super::usage::tests::sample("BwcHBwcHBwcHBwcHBwcHBw", tokio::time::Instant::now(), &[(0, 5, 2048)]);
    let measurement = super::usage::Measurement { earlier: None, latest };
    let text = capture(|console| topic_views::print_topic(orders(), &measurement, Output::Table, console).finish());
    assert_eq!(text, expected);
}

#[test]
fn json_uses_proto_field_names_and_enum_strings() {
    let json = |value: serde_json::Result<serde_json::Value>| value.expect("the message should serialize to JSON");
    let node = json(serde_json::to_value(node(1)));
    assert_eq!((&node["node_id"], &node["state"], &node["rack"]), (&1.into(), &"active".into(), &().into()));
    let kind =
        Kind::LeaderChanged(proto::LeaderChanged { topic: "orders".into(), after: Some(1), ..Default::default() });
    let event = json(serde_json::to_value(proto::Event {
        sequence: 4,
        timestamp_ms: 5,
        applied_index: 6,
        sentence: "text".into(),
        kind: Some(kind),
    }));
    let expected = serde_json::json!({
        "sequence": 4, "timestamp_ms": 5, "applied_index": 6, "sentence": "text",
        "leader_changed": {
            "topic": "orders", "partition": 0, "before": null, "after": 1, "leader_epoch": 0, "is_unclean": false,
            "has_compared_all_logs": false,
        },
    });
    assert_eq!(event, expected);
    let topic = json(serde_json::to_value(orders()));
    assert_eq!(topic["configs"], serde_json::json!({"retention.ms": "1000"}));
    assert_eq!(nodes::format_nodes(&[]).lines().count(), 1, "an empty node table should have only a header");
}
