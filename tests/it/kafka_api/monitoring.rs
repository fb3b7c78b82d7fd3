//! Tests of the kafka_exporter metrics, and of the dashboard and the alert rules in a real Prometheus.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use dohle::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use regex::Regex;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::admin::{create, topic, wait_until_settled};
use super::coordinators::group_coordinator;
use super::wire::{WireClient, batch, produce_request};
use crate::clients::findings::IGNORE_FREE_SPACE;
use crate::cluster::{Cluster, free_address};
use crate::process::{Server, TIMEOUT, eventually, http_text, poll_until};
use crate::programs::is_missing;

const RULES_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/monitoring/alerts.yml");
const DASHBOARD_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/monitoring/dashboard.json");

/// Starts three nodes with the topic `orders`, of which node N stores only partition N - 1, with N + 1 records. The
/// group `billing` has committed offset 1 in each partition, so its lag on node N is N. Also returns the coordinator.
fn start_cluster_with_lag(more_settings: &[&str]) -> (Cluster, usize) {
    let settings = ["offsets.topic.num.partitions=1", "group.initial.rebalance.delay.ms=0", IGNORE_FREE_SPACE];
    let cluster = Cluster::start(3, &[&settings[..], more_settings].concat());
    let mut wire = WireClient::connect(cluster.kafka(1));
    let assign = |partition_index: i32| CreatableReplicaAssignment {
        partition_index,
        broker_ids: vec![partition_index + 1],
        ..Default::default()
    };
    let orders = CreatableTopic { assignments: (0..3).map(assign).collect(), ..topic("orders", -1, -1) };
    assert_eq!(create(&mut wire, vec![orders], false)[0].1, ErrorCode::None);
    let topic_id = wire.topic_id("orders");
    for node in 1..=3 {
        let mut leader = WireClient::connect(cluster.kafka(node));
        let request = produce_request(topic_id, node as i32 - 1, batch(b"order"));
        for _ in 0..=node {
            let produce = || leader.call_latest(&request).responses[0].partition_responses[0].error_code;
            poll_until("the leader accepts a record", produce, |code| *code == ErrorCode::None);
        }
    }
    let find_coordinator = || group_coordinator(cluster.kafka(1), "billing");
    let offset =
        |partition_index| OffsetCommitRequestPartition { partition_index, committed_offset: 1, ..Default::default() };
    let partitions = (0..3).map(offset).collect();
    let topics = vec![OffsetCommitRequestTopic { name: "orders".into(), partitions, ..Default::default() }];
    let commit = OffsetCommitRequest { group_id: "billing".into(), topics, ..Default::default() };
    poll_until(
        "the offsets are committed",
        || WireClient::connect(cluster.kafka(find_coordinator())).call(8, &commit),
        |response| response.topics[0].partitions.iter().all(|it| !it.error_code.is_error()),
    );
    wait_until_settled(&cluster);
    let coordinator = find_coordinator();
    (cluster, coordinator)
}

fn scrape(cluster: &Cluster, node: usize) -> String {
    let (status, text) = http_text(cluster.admin(node), "/metrics").unwrap();
    assert_eq!(status, 200, "a scrape of node {node} failed: {text}");
    text
}

/// Waits until the samples of `nodes` that match `pattern` are exactly `expected`, so that no series exists twice.
#[track_caller]
fn expect_samples(cluster: &Cluster, nodes: &[usize], pattern: &str, mut expected: Vec<String>) {
    let pattern = Regex::new(&format!("(?m)^(?:{pattern}).*$")).unwrap();
    expected.sort();
    let collect = || {
        let text: String = nodes.iter().map(|node| scrape(cluster, *node)).collect();
        let mut samples: Vec<_> = pattern.find_iter(&text).map(|it| it.as_str().to_owned()).collect();
        samples.sort();
        samples
    };
    poll_until(&format!("the samples are {expected:#?}"), collect, |samples| *samples == expected);
}

/// Returns the expected samples of the partition on `node`. Its offsets and lag are unknown if the node is down.
fn partition_samples(node: usize, is_up: bool) -> Vec<String> {
    let (labels, up) = (format!(r#"topic="orders",partition="{}""#, node - 1), usize::from(is_up));
    let mut samples = vec![
        format!(r#"kafka_consumergroup_current_offset{{consumergroup="billing",{labels}}} 1"#),
        format!("kafka_topic_partition_leader{{{labels}}} {}", if is_up { node as i32 } else { -1 }),
        format!("kafka_topic_partition_leader_is_preferred{{{labels}}} {up}"),
        format!("kafka_topic_partition_replicas{{{labels}}} 1"),
        format!("kafka_topic_partition_in_sync_replica{{{labels}}} {up}"),
        format!("kafka_topic_partition_under_replicated_partition{{{labels}}} {}", 1 - up),
    ];
    if is_up {
        samples.extend([
            format!(r#"kafka_consumergroup_lag{{consumergroup="billing",{labels}}} {node}"#),
            format!(r#"kafka_consumergroup_uncommitted_offsets{{consumergroup="billing",{labels}}} {node}"#),
            format!("kafka_topic_partition_current_offset{{{labels}}} {}", node + 1),
            format!("kafka_topic_partition_oldest_offset{{{labels}}} 0"),
        ]);
    }
    samples
}

#[test]
fn each_exporter_series_exists_once_and_unknown_lag_is_omitted() {
    const EXPORTER: &str = r#"kafka_broker|kafka_consumergroup_|kafka_topic_[a-z_]+\{topic="orders""#;
    let (mut cluster, _) = start_cluster_with_lag(&[]);
    let expected = |cluster: &Cluster, up: &[usize], members: usize| {
        let mut samples: Vec<_> = (1..=3).flat_map(|node| partition_samples(node, up.contains(&node))).collect();
        let info = |node: &usize| format!(r#"kafka_broker_info{{id="{node}",address="{}"}} 1"#, cluster.kafka(*node));
        samples.extend(up.iter().map(info));
        samples.extend([
            format!("kafka_brokers {}", up.len()),
            format!(r#"kafka_consumergroup_members{{consumergroup="billing"}} {members}"#),
            r#"kafka_topic_partitions{topic="orders"} 3"#.to_owned(),
            r#"kafka_consumergroup_current_offset_sum{consumergroup="billing",topic="orders"} 3"#.to_owned(),
        ]);
        if up.len() == 3 {
            samples.push(r#"kafka_consumergroup_lag_sum{consumergroup="billing",topic="orders"} 6"#.to_owned());
        }
        samples
    };
    expect_samples(&cluster, &[1, 2, 3], EXPORTER, expected(&cluster, &[1, 2, 3], 0));

    let join = JoinGroupRequest {
        group_id: "billing".into(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: "test".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "test".into(), ..Default::default() }],
        ..Default::default()
    };
    let coordinator = group_coordinator(cluster.kafka(1), "billing");
    assert_eq!(WireClient::connect(cluster.kafka(coordinator)).call(3, &join).error_code, ErrorCode::None);
    // A frozen broker keeps its connections open, and does not respond.
    let frozen = coordinator % 3 + 1;
    cluster.freeze(frozen);
    let up: Vec<_> = (1..=3).filter(|node| *node != frozen).collect();
    expect_samples(&cluster, &up, EXPORTER, expected(&cluster, &up, 1));
    cluster.kill(frozen);
}

/// A Prometheus server that scrapes a cluster, and evaluates the alert rules without their delays.
struct Prometheus {
    address: String,
    _server: Server,
    _dir: TempDir,
}

impl Prometheus {
    fn start(cluster: &Cluster, rules: &str) -> Self {
        let (dir, address) = (TempDir::new().unwrap(), free_address());
        let rules = Regex::new(r"(?m)^ *for: .*\n").unwrap().replace_all(rules, "");
        std::fs::write(dir.path().join("alerts.yml"), &*rules).unwrap();
        let targets = [1, 2, 3].map(|node| cluster.admin(node));
        let config = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{ "job_name": "dohle", "static_configs": [{ "targets": targets }] }],
        });
        std::fs::write(dir.path().join("prometheus.yml"), config.to_string()).unwrap();
        let mut command = Command::new("prometheus");
        command.current_dir(dir.path()).args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        let server = Server::start("prometheus", command.arg(format!("--web.listen-address={address}")));
        Self { address, _server: server, _dir: dir }
    }

    /// Returns the series that an expression selects, or an error if there are none.
    fn query(&self, expression: &str) -> Result<Vec<Value>, String> {
        let mut path = "/api/v1/query?query=".to_owned();
        expression.bytes().for_each(|byte| write!(path, "%{byte:02X}").unwrap());
        let response = self.get(&path)?;
        assert_ne!(response["errorType"], "bad_data", "{expression} is invalid: {response}");
        let series = response["data"]["result"].as_array().filter(|series| !series.is_empty());
        series.cloned().ok_or_else(|| response.to_string())
    }

    /// Uses HTTP/1.0, to which Prometheus responds without chunks.
    fn get(&self, path: &str) -> Result<Value, String> {
        let get = || -> std::io::Result<Value> {
            let mut stream = TcpStream::connect(&self.address)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
            let response = std::io::read_to_string(stream)?;
            Ok(serde_json::from_str(response.split_once("\r\n\r\n").unwrap_or_default().1)?)
        };
        get().map_err(|error| error.to_string())
    }

    /// Waits until every rule has been evaluated without an error, and exactly the `expected` alerts fire.
    #[track_caller]
    fn expect_alerts(&self, expected: &[&str]) {
        eventually(&format!("exactly {expected:?} fire"), || {
            let response = self.get("/api/v1/rules")?;
            let rules = response["data"]["groups"][0]["rules"].as_array().ok_or_else(|| response.to_string())?;
            if let Some(rule) = rules.iter().find(|rule| rule["health"] != "ok") {
                return Err(rule.to_string());
            }
            let firing = rules.iter().filter(|rule| rule["state"] == "firing").filter_map(|it| it["name"].as_str());
            let firing: BTreeSet<&str> = firing.collect();
            if firing == expected.iter().copied().collect() { Ok(()) } else { Err(format!("{firing:?}")) }
        });
    }
}

mod prometheus {
    use super::*;

    #[test]
    fn prometheus_answers_the_dashboard_and_alerts_when_a_node_is_killed() {
        if is_missing(&["prometheus", "promtool"]) {
            return;
        }
        let checked = Command::new("promtool").args(["check", "rules", RULES_PATH]).output().unwrap();
        assert!(checked.status.success(), "the alert rules are invalid: {checked:?}");
        let store = TempDir::new().unwrap();
        let url = format!("dohle.remote.url=file://{}", store.path().display());
        let (mut cluster, coordinator) = start_cluster_with_lag(&[&url, "dohle.remote.check.interval.ms=1000"]);
        crate::health::json(&cluster, 1, "topic create archive --partitions 1 --config remote.storage.enable=true");
        let rules = std::fs::read_to_string(RULES_PATH).unwrap();
        let prometheus = Prometheus::start(&cluster, &rules);

        // Prometheus accepts a rule with a misspelled metric, which then never fires.
        let exported: String = (1..=3).map(|node| scrape(&cluster, node)).collect();
        for name in Regex::new(r"(kafka|dohle)_[a-z_]+").unwrap().find_iter(&rules).map(|it| it.as_str()) {
            assert!(exported.contains(&format!("# TYPE {name} ")), "a rule uses the unknown metric {name}");
        }

        let dashboard: Value = serde_json::from_str(&std::fs::read_to_string(DASHBOARD_PATH).unwrap()).unwrap();
        let outer = dashboard["panels"].as_array().unwrap();
        let collapsed = outer.iter().filter_map(|row| row["panels"].as_array()).flatten();
        for panel in outer.iter().chain(collapsed).filter(|panel| panel["type"] != "row") {
            for target in panel["targets"].as_array().unwrap() {
                let query = target["expr"].as_str().unwrap().replace("$job", "dohle").replace("$__rate_interval", "1m");
                eventually(&format!("{query} returns data"), || prometheus.query(&query));
            }
        }
        eventually("the lag is complete", || prometheus.query("sum(kafka_consumergroup_lag) == 6"));
        prometheus.expect_alerts(&[]);

        let killed = coordinator % 3 + 1;
        cluster.kill(killed);
        prometheus.expect_alerts(&["DohleCriticalFinding", "DohleNodeDown", "DohleWarningFinding"]);
        for id in ["no_leader", "node_down", "under_replicated"] {
            eventually(&format!("{id} is an alert"), || prometheus.query(&format!(r#"ALERTS{{id="{id}"}}"#)));
        }
        let down = eventually("the alert is recorded", || prometheus.query(r#"ALERTS{alertname="DohleNodeDown"}"#));
        assert!(down.iter().any(|it| it["metric"]["instance"] == cluster.admin(killed)), "{down:?}");
    }
}
