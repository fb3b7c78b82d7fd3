//! Tests with Kafka's command-line tools and kcat against one node, and helpers for running external programs.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use tempfile::NamedTempFile;

use super::create_topic;
use crate::cluster::Cluster;
use crate::harness::{self, print_log_line};
use crate::health::join_words;
use crate::process::{poll_until, with_timeout};
use crate::programs::is_missing;

/// The output of a program that exited successfully.
pub struct ToolOutput {
    pub output: String,
    pub errors: String,
}

fn check_create_and_delete_topic(cluster: &Cluster) {
    let topics = |arguments: &[&str]| run_tool("kafka-topics", &cluster.bootstrap(), arguments, "").output;
    let shape = ["--partitions", "3", "--replication-factor", "1", "--config", "retention.ms=86400000"];
    let created = topics(&[&["--create", "--topic", "visitor"], &shape[..]].concat());
    assert!(created.contains("Created topic visitor."), "{created}");
    assert_eq!(topics(&["--list"]), "visitor\n");
    let described = topics(&["--describe", "--topic", "visitor"]);
    let words = join_words(&described);
    assert!(words.contains("PartitionCount: 3 ReplicationFactor: 1"), "{described}");
    assert!(words.contains("retention.ms=86400000"), "{described}");
    for partition in 0..3 {
        let line = format!("Topic: visitor Partition: {partition} Leader: 1 Replicas: 1 Isr: 1");
        assert!(words.contains(&line), "{described}");
    }
    topics(&["--delete", "--topic", "visitor"]);
    assert_eq!(topics(&["--list"]).trim(), "");
}

fn check_console_clients(cluster: &Cluster) {
    create_topic(&cluster.client(), "lines", (1, 1), &[]);
    let lines: String = (0..1_000).map(|number| format!("line {number}\n")).collect();
    let codec = ["--topic", "lines", "--compression-codec", "lz4"];
    run_tool("kafka-console-producer", &cluster.bootstrap(), &codec, &lines);
    let from = |offset, count| {
        let position = ["--topic", "lines", "--partition", "0", "--offset", offset, "--max-messages", count];
        run_tool("kafka-console-consumer", &cluster.bootstrap(), &position, "").output
    };
    assert_eq!(from("earliest", "1000"), lines);
    assert_eq!(from("998", "2"), "line 998\nline 999\n");
}

fn check_verifiable_producer(cluster: &Cluster) {
    create_topic(&cluster.client(), "verified", (1, 1), &[]);
    let mut settings = NamedTempFile::new().unwrap();
    writeln!(settings, "enable.idempotence=true\nretries=2147483647\nmax.in.flight.requests.per.connection=5").unwrap();
    let settings = settings.path().to_str().unwrap();
    let arguments = ["--topic", "verified", "--max-messages", "5000", "--acks", "-1", "--command-config", settings];
    let output = run_tool("kafka-verifiable-producer", &cluster.bootstrap(), &arguments, "").output;
    let events: Vec<Value> = output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let is_success = |event: &&Value| event["name"] == "producer_send_success";
    let acked: Vec<_> = events.iter().filter(is_success).map(|event| (&event["value"], &event["offset"])).collect();
    assert_eq!(acked.len(), 5_000, "{output}");
    for (number, (value, offset)) in acked.into_iter().enumerate() {
        assert_eq!((value.as_str(), offset.as_u64()), (Some(number.to_string().as_str()), Some(number as u64)));
    }
    let position = ["--topic", "verified", "--partition", "0", "--offset", "earliest", "--max-messages", "5000"];
    let found = run_tool("kafka-console-consumer", &cluster.bootstrap(), &position, "").output;
    assert!(
        found.lines().eq((0..5_000).map(|number| number.to_string())),
        "the consumer should read exactly the acked records"
    );
}

/// Consumes with a group, then describes, resets and deletes it. Also checks that Kafka can parse the stored commits.
fn check_consumer_groups(cluster: &Cluster) {
    let use_tool = |name, arguments: &[&str]| run_tool(name, &cluster.bootstrap(), arguments, "").output;
    for protocol in ["classic", "consumer"] {
        let group_args = ["--group", protocol];
        let property = format!("group.protocol={protocol}");
        let read = ["--topic", "lines", "--from-beginning", "--max-messages", "1000", "--command-property", &property];
        let found = use_tool("kafka-console-consumer", &[&read[..], &group_args].concat());
        assert_eq!(found.lines().count(), 1_000, "{found}");
        let groups = |arguments: &[&str]| use_tool("kafka-consumer-groups", &[arguments, &group_args].concat());
        let position = || {
            let described = groups(&["--describe"]);
            let row = described.lines().find(|line| line.contains("lines")).unwrap_or_default();
            row.split_whitespace().skip(2).take(4).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(position(), "0 1000 1000 0", "partition, offset, end and lag");
        groups(&["--reset-offsets", "--to-offset", "7", "--topic", "lines", "--execute"]);
        assert_eq!(position(), "0 7 1000 993");
        let offsets_args = ["--topic", "__consumer_offsets", "--from-beginning", "--timeout-ms", "2000", "--formatter"];
        let formatter = "org.apache.kafka.tools.consumer.OffsetsMessageFormatter";
        let commit = format!(r#""group":"{protocol}","topic":"lines","partition":0"#);
        let show = || use_tool("kafka-console-consumer", &[&offsets_args[..], &[formatter]].concat());
        poll_until("the tool reads the commit before its timeout", show, |shown| shown.contains(&commit));
        let deleted = groups(&["--delete"]);
        assert!(deleted.contains("was successful"), "{deleted}");
    }
}

fn check_alter_topic(cluster: &Cluster) {
    run_tool("kafka-topics", &cluster.bootstrap(), &["--alter", "--topic", "tended", "--partitions", "3"], "");
    let ends = run_tool("kafka-get-offsets", &cluster.bootstrap(), &["--topic", "tended"], "").output;
    assert_eq!(ends, "tended:0:0\ntended:1:0\ntended:2:0\n");
    let topic_args = ["--entity-type", "topics", "--entity-name", "tended"];
    let configs = |arguments: &[&str]| {
        run_tool("kafka-configs", &cluster.bootstrap(), &[arguments, &topic_args].concat(), "").output
    };
    configs(&["--alter", "--add-config", "retention.ms=123456,cleanup.policy=[compact,delete]"]);
    let described = configs(&["--describe"]);
    assert!(described.contains("retention.ms=123456 sensitive=false"), "{described}");
    assert!(described.contains("DYNAMIC_TOPIC_CONFIG:cleanup.policy=compact,delete"), "{described}");
    configs(&["--alter", "--delete-config", "retention.ms,cleanup.policy"]);
    assert_eq!(configs(&["--describe"]).lines().count(), 1, "only the heading should remain");
}

fn check_broker_configs(cluster: &Cluster) {
    let configs = |arguments: &[&str]| {
        let brokers = [&["--entity-type", "brokers"], arguments].concat();
        run_tool("kafka-configs", &cluster.bootstrap(), &brokers, "").output
    };
    configs(&["--entity-default", "--alter", "--add-config", "log.retention.ms=9000000"]);
    let described = configs(&["--entity-default", "--describe"]);
    assert!(described.contains("DYNAMIC_DEFAULT_BROKER_CONFIG:log.retention.ms=9000000"), "{described}");
    let all = configs(&["--entity-name", "1", "--describe", "--all"]);
    assert!(all.contains("log.retention.ms=9000000") && all.contains("num.partitions=1"), "{all}");
    assert!(all.lines().count() > 150, "{all}");
    let listener_key = "listener.name.plaintext.max.connections";
    configs(&["--entity-name", "1", "--alter", "--add-config", &format!("{listener_key}=900,max.connections=1000")]);
    let described = configs(&["--entity-name", "1", "--describe"]);
    let synonyms = format!("DYNAMIC_BROKER_CONFIG:{listener_key}=900, DYNAMIC_BROKER_CONFIG:max.connections=1000");
    assert!(described.contains(&synonyms), "{described}");
    // `kafka-configs` deletes only the configs that DescribeConfigs returns.
    configs(&["--entity-name", "1", "--alter", "--delete-config", &format!("{listener_key},max.connections")]);
    assert!(!configs(&["--entity-name", "1", "--describe"]).contains("max.connections"));
}

fn check_log_level(cluster: &Cluster) {
    let logger = ["--entity-type", "broker-loggers", "--entity-name", "1", "--alter", "--add-config", "root=WARN"];
    let done = run_tool("kafka-configs", &cluster.bootstrap(), &logger, "").output;
    assert!(done.contains("Completed updating config for broker-logger 1."), "{done}");
}

/// Checks that `kafka-configs` can set and delete a config key of a consumer group that has no members.
fn check_group_configs(cluster: &Cluster) {
    for change in
        [["--add-config", "consumer.session.timeout.ms=50000"], ["--delete-config", "consumer.session.timeout.ms"]]
    {
        let readers = ["--entity-type", "groups", "--entity-name", "readers", "--alter"];
        let done = run_tool("kafka-configs", &cluster.bootstrap(), &[&readers[..], &change].concat(), "").output;
        assert!(done.contains("Completed updating config for group readers."), "{done}");
    }
}

fn check_describe_quorum(cluster: &Cluster) {
    let described = |flag| run_tool("kafka-metadata-quorum", &cluster.bootstrap(), &["describe", flag], "").output;
    let status = described("--status");
    let words = join_words(&status);
    assert!(words.contains("LeaderId: 1 LeaderEpoch: ") && words.contains("MaxFollowerLag: 0 "), "{status}");
    let replication = described("--replication");
    let row: Vec<_> = replication.lines().nth(1).unwrap_or_default().split_whitespace().collect();
    assert_eq!((row.first(), row.get(3), row.last()), (Some(&"1"), Some(&"0"), Some(&"Leader")), "{replication}");
}

fn check_feature_levels(cluster: &Cluster) {
    let features = |arguments: &[&str]| run_tool("kafka-features", &cluster.bootstrap(), arguments, "").output;
    let level = || {
        let described = features(&["describe"]);
        let line = described.lines().find(|line| line.contains("transaction.version")).unwrap_or_default();
        line.split("FinalizedVersionLevel: ")
            .nth(1)
            .and_then(|rest| rest.chars().next())
            .expect("the feature should have a finalized level")
    };
    assert_eq!(level(), '2');
    let lowered = features(&["downgrade", "--feature", "transaction.version=1"]);
    assert_eq!((lowered.trim(), level()), ("transaction.version was downgraded to 1.", '1'));
    let raised = features(&["upgrade", "--feature", "transaction.version=2"]);
    assert_eq!((raised.trim(), level()), ("transaction.version was upgraded to 2.", '2'));
}

fn check_producer_perf_test(cluster: &Cluster) {
    create_topic(&cluster.client(), "fast", (1, 1), &[]);
    let bootstrap = format!("bootstrap.servers={}", cluster.bootstrap());
    let size = ["--num-records", "5000", "--record-size", "100", "--throughput", "-1"];
    let arguments = [&["--topic", "fast"], &size[..], &["--command-property", &bootstrap, "acks=all"]].concat();
    let output = run(kafka_tools().arg("kafka-producer-perf-test").args(arguments), "").output;
    assert!(output.contains("5000 records sent"), "{output}");
    let ends = run_tool("kafka-get-offsets", &cluster.bootstrap(), &["--topic", "fast"], "").output;
    assert_eq!(ends, "fast:0:5000\n");
    let partition = ["describe-producers", "--topic", "fast", "--partition", "0"];
    let producers = run_tool("kafka-transactions", &cluster.bootstrap(), &partition, "").output;
    let last = producers.lines().nth(1).unwrap_or_default().split_whitespace().nth(3);
    assert_eq!(last, Some("4999"), "wrong last sequence number: {producers}");
}

/// Asserts that `kafka-dump-log` finds no errors in any file of the test partitions.
fn check_log_files(cluster: &Cluster) {
    for (topic, records) in [("lines", 1_000), ("verified", 5_000)] {
        let files = files(&cluster.partition_dir(1, &format!("{topic}-0")));
        let with_suffix = |kind: &str| files.iter().filter(|path| path.ends_with(kind)).cloned().collect::<Vec<_>>();
        let logs = with_suffix(".log");
        assert_ne!(logs.len(), 0, "{files:?}");
        let dump = dump_log(&[&["--deep-iteration", "--print-data-log"], &["--files", &logs.join(",")][..]].concat());
        assert_eq!(dump.matches("| offset: ").count(), records, "{dump}");
        assert!(dump.contains("isvalid: true") && !dump.contains("isvalid: false"), "{dump}");
        dump_log(&["--files", &[".index", ".timeindex", ".snapshot"].map(with_suffix).concat().join(",")]);
    }
}

/// Runs `kafka-dump-log` and fails if it writes an error to stderr. One false error is ignored: the tool reports an
/// offset gap at the start of every file except the oldest.
pub(super) fn dump_log(arguments: &[&str]) -> String {
    dump(arguments, |line| line.starts_with("  -1 is followed by "))
}

/// Runs `kafka-dump-log` like `dump_log`, but allows the offset gaps that compaction leaves.
pub(super) fn dump_compacted_log(arguments: &[&str]) -> String {
    dump(arguments, |line| line.contains(" is followed by "))
}

fn dump(arguments: &[&str], is_ignored: impl Fn(&str) -> bool) -> String {
    let result = run(kafka_tools().arg("kafka-dump-log").args(arguments), "");
    let is_error = |line: &&str| !line.starts_with("Non-consecutive offsets in ") && !is_ignored(line);
    let errors: Vec<_> = result.errors.lines().filter(is_error).collect();
    assert_eq!(errors, [""; 0], "{arguments:?}");
    result.output
}

pub(super) fn files(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path().to_str().unwrap().to_owned()).collect();
    paths.sort();
    paths
}

#[test]
fn kcat_lists_produces_and_consumes() {
    if is_missing(&["kcat"]) {
        return;
    }
    let cluster = Cluster::start(1, &[]);
    let bootstrap = cluster.bootstrap();
    create_topic(&cluster.client(), "purr", (2, 1), &[]);
    let kcat = |arguments: &[&str], input: &str| {
        run(with_timeout("kcat").args(["-b", &bootstrap]).args(arguments), input).output
    };

    let listed = kcat(&["-L", "-J"], "");
    let listed: Value = serde_json::from_str(&listed).unwrap_or_else(|error| panic!("{error}: {listed}"));
    assert_eq!(listed["brokers"][0]["name"], bootstrap.as_str());
    let topics = listed["topics"].as_array().unwrap();
    let purr = topics.iter().find(|topic| topic["topic"] == "purr").unwrap();
    assert_eq!(purr["partitions"].as_array().unwrap().len(), 2, "{purr}");

    let lines: String = (0..1_000).map(|number| format!("key {number}\tvalue {number}\n")).collect();
    kcat(&["-P", "-t", "purr", "-p", "1", "-K", "\t", "-z", "snappy", "-X", "enable.idempotence=true"], &lines);
    let found = kcat(&["-C", "-t", "purr", "-p", "1", "-o", "beginning", "-e", "-q", "-K", "\t"], "");
    assert_eq!(found, lines);
    let last = kcat(&["-C", "-t", "purr", "-p", "1", "-o", "-1", "-e", "-q", "-f", "%o %k=%s\n"], "");
    assert_eq!(last, "999 key 999=value 999\n");
}

/// Runs one of Kafka's tools against the cluster at `bootstrap`.
pub(super) fn run_tool(program: &str, bootstrap: &str, arguments: &[&str], input: &str) -> ToolOutput {
    run(kafka_tools().args([program, "--bootstrap-server", bootstrap]).args(arguments), input)
}

/// Returns a command for the script that launches Kafka's tools.
fn kafka_tools() -> Command {
    with_timeout(&install_client("kafka-tools.sh"))
}

/// Downloads the dependencies of a client script and returns the script's path.
pub fn install_client(script: &str) -> String {
    let script = client_path(script);
    harness::setup("install a client", || run(with_timeout(&script).arg("fetch"), ""));
    script
}

/// Returns the path of a file in `tests/clients`.
pub(super) fn client_path(name: &str) -> String {
    format!("{}/tests/clients/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Runs a program to completion and panics if it fails.
pub fn run(command: &mut Command, input: &str) -> ToolOutput {
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = process.stdin.take().unwrap();
    // Ignore a closed pipe. A program that does not read its input reports the reason when it exits.
    drop(stdin.write_all(input.as_bytes()));
    drop(stdin);
    let Output { status, stdout, stderr } = process.wait_with_output().unwrap();
    let [output, errors] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    if !status.success() {
        output.lines().chain(errors.lines()).for_each(|line| print_log_line("the client", line));
        panic!("{command:?} exited with {status}");
    }
    ToolOutput { output, errors }
}

mod java {
    use super::*;

    #[test]
    fn kafka_tools_manage_topics_records_and_groups() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut cluster = Cluster::start(1, &["auto.create.topics.enable=false"]);
        check_create_and_delete_topic(&cluster);
        check_console_clients(&cluster);
        check_verifiable_producer(&cluster);
        check_consumer_groups(&cluster);
        cluster.stop(1);
        check_log_files(&cluster);
    }

    #[test]
    fn kafka_admin_tools_work() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let cluster = Cluster::start(1, &[]);
        create_topic(&cluster.client(), "tended", (1, 1), &[]);
        check_alter_topic(&cluster);
        check_broker_configs(&cluster);
        check_log_level(&cluster);
        check_group_configs(&cluster);
        check_describe_quorum(&cluster);
        check_feature_levels(&cluster);
        check_producer_perf_test(&cluster);
    }
}

mod go {
    use super::*;

    #[test]
    fn grpcurl_discovers_and_calls_the_admin_services() {
        if is_missing(&["go"]) {
            return;
        }
        let cluster = Cluster::start(1, &[]);
        let grpcurl = |arguments: &[&str]| {
            run(with_timeout(&install_client("grpcurl.sh")).arg("-plaintext").args(arguments), "").output
        };
        let services = grpcurl(&[cluster.admin(1), "list"]);
        assert!(services.contains("dohle.admin.v1.Topics\n"), "{services}");
        let described = grpcurl(&[cluster.admin(1), "describe", "dohle.admin.v1.Topics.Create"]);
        assert!(described.contains("rpc Create ( .dohle.admin.v1.CreateTopicRequest )"), "{described}");
        let topic = r#"{"name": "by-grpc", "partitions": 3, "replication_factor": 1}"#;
        grpcurl(&["-d", topic, cluster.admin(1), "dohle.admin.v1.Topics/Create"]);
        let found = grpcurl(&["-d", r#"{"name": "by-grpc"}"#, cluster.admin(1), "dohle.admin.v1.Topics/Describe"]);
        let found: Value = serde_json::from_str(&found).unwrap();
        assert_eq!(found["partitions"].as_array().map(Vec::len), Some(3), "{found}");
    }
}
