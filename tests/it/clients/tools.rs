//! Kafka's own programs and kcat, as their users run them, against one node; and Kafka's reader of files on its disk.
//!
//! What they need (java, mvn, kcat) may be missing on a laptop: then the test says so and is skipped. With `CI=true` it
//! fails, because a judge who did not come has not acquitted anybody.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use tempfile::NamedTempFile;

use super::create_topic;
use crate::cluster::Cluster;
use crate::harness::{self, print_log_line};
use crate::process::{look_until, with_timeout};

/// What a program said that did what it was asked for.
pub(super) struct Said {
    pub output: String,
    pub errors: String,
}

#[test]
fn kafkas_own_tools_do_their_work() {
    if is_missing(&["java", "mvn"]) {
        return;
    }
    let mut cluster = Cluster::start(1, &["auto.create.topics.enable=false"]);
    topics_come_and_go(&cluster);
    console_programs_pass_lines_on(&cluster);
    a_verifiable_producer_is_acked_in_order(&cluster);
    groups_read_and_are_tended(&cluster);
    cluster.stop(1);
    log_files_are_sound(&cluster);
}

fn topics_come_and_go(cluster: &Cluster) {
    let topics = |arguments: &[&str]| tool("kafka-topics", &cluster.bootstrap(), arguments, "").output;
    let shape = ["--partitions", "3", "--replication-factor", "1", "--config", "retention.ms=86400000"];
    let created = topics(&[&["--create", "--topic", "visitor"], &shape[..]].concat());
    assert!(created.contains("Created topic visitor."), "{created}");
    assert_eq!(topics(&["--list"]), "visitor\n");
    let described = topics(&["--describe", "--topic", "visitor"]);
    let words = described.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("PartitionCount: 3 ReplicationFactor: 1"), "{described}");
    assert!(words.contains("retention.ms=86400000"), "{described}");
    for partition in 0..3 {
        let line = format!("Topic: visitor Partition: {partition} Leader: 1 Replicas: 1 Isr: 1");
        assert!(words.contains(&line), "{described}");
    }
    topics(&["--delete", "--topic", "visitor"]);
    assert_eq!(topics(&["--list"]).trim(), "");
}

fn console_programs_pass_lines_on(cluster: &Cluster) {
    create_topic(&cluster.client(), "lines", (1, 1), &[]);
    let lines: String = (0..1_000).map(|number| format!("line {number}\n")).collect();
    let codec = ["--topic", "lines", "--compression-codec", "lz4"];
    tool("kafka-console-producer", &cluster.bootstrap(), &codec, &lines);
    let from = |offset, count| {
        let place = ["--topic", "lines", "--partition", "0", "--offset", offset, "--max-messages", count];
        tool("kafka-console-consumer", &cluster.bootstrap(), &place, "").output
    };
    assert_eq!(from("earliest", "1000"), lines);
    assert_eq!(from("998", "2"), "line 998\nline 999\n");
}

fn a_verifiable_producer_is_acked_in_order(cluster: &Cluster) {
    create_topic(&cluster.client(), "verified", (1, 1), &[]);
    let mut settings = NamedTempFile::new().unwrap();
    writeln!(settings, "enable.idempotence=true\nretries=2147483647\nmax.in.flight.requests.per.connection=5").unwrap();
    let settings = settings.path().to_str().unwrap();
    let arguments = ["--topic", "verified", "--max-messages", "5000", "--acks", "-1", "--command-config", settings];
    let said = tool("kafka-verifiable-producer", &cluster.bootstrap(), &arguments, "").output;
    let events: Vec<Value> = said.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let is_success = |event: &&Value| event["name"] == "producer_send_success";
    let acked: Vec<_> = events.iter().filter(is_success).map(|event| (&event["value"], &event["offset"])).collect();
    assert_eq!(acked.len(), 5_000, "{said}");
    for (number, (value, offset)) in acked.into_iter().enumerate() {
        assert_eq!((value.as_str(), offset.as_u64()), (Some(number.to_string().as_str()), Some(number as u64)));
    }
    let place = ["--topic", "verified", "--partition", "0", "--offset", "earliest", "--max-messages", "5000"];
    let found = tool("kafka-console-consumer", &cluster.bootstrap(), &place, "").output;
    assert!(found.lines().eq((0..5_000).map(|number| number.to_string())), "what was acked is what is read");
}

/// A group reads by itself, is looked at, moved and deleted; Kafka's readers understand what is kept of it.
fn groups_read_and_are_tended(cluster: &Cluster) {
    let use_tool = |name, arguments: &[&str]| tool(name, &cluster.bootstrap(), arguments, "").output;
    for protocol in ["classic", "consumer"] {
        let of_group = ["--group", protocol];
        let how = format!("group.protocol={protocol}");
        let read = ["--topic", "lines", "--from-beginning", "--max-messages", "1000", "--command-property", &how];
        let found = use_tool("kafka-console-consumer", &[&read[..], &of_group].concat());
        assert_eq!(found.lines().count(), 1_000, "{found}");
        let groups = |arguments: &[&str]| use_tool("kafka-consumer-groups", &[arguments, &of_group].concat());
        let place = || {
            let described = groups(&["--describe"]);
            let row = described.lines().find(|line| line.contains("lines")).unwrap_or_default();
            row.split_whitespace().skip(2).take(4).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(place(), "0 1000 1000 0", "partition, offset, end and lag");
        groups(&["--reset-offsets", "--to-offset", "7", "--topic", "lines", "--execute"]);
        assert_eq!(place(), "0 7 1000 993");
        let kept = ["--topic", "__consumer_offsets", "--from-beginning", "--timeout-ms", "2000", "--formatter"];
        let formatter = "org.apache.kafka.tools.consumer.OffsetsMessageFormatter";
        let commit = format!(r#""group":"{protocol}","topic":"lines","partition":0"#);
        let show = || use_tool("kafka-console-consumer", &[&kept[..], &[formatter]].concat());
        look_until("the commit is read before the tool's time is up", show, |shown| shown.contains(&commit));
        let deleted = groups(&["--delete"]);
        assert!(deleted.contains("was successful"), "{deleted}");
    }
}

#[test]
fn kafkas_tools_for_administrators_do_their_work() {
    if is_missing(&["java", "mvn"]) {
        return;
    }
    let cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), "tended", (1, 1), &[]);
    a_topic_grows_and_is_configured(&cluster);
    brokers_are_configured(&cluster);
    the_log_level_is_changed(&cluster);
    groups_are_configured(&cluster);
    the_quorum_is_described(&cluster);
    features_are_lowered_and_raised(&cluster);
    a_performance_test_is_counted(&cluster);
}

fn a_topic_grows_and_is_configured(cluster: &Cluster) {
    tool("kafka-topics", &cluster.bootstrap(), &["--alter", "--topic", "tended", "--partitions", "3"], "");
    let ends = tool("kafka-get-offsets", &cluster.bootstrap(), &["--topic", "tended"], "").output;
    assert_eq!(ends, "tended:0:0\ntended:1:0\ntended:2:0\n");
    let of_topic = ["--entity-type", "topics", "--entity-name", "tended"];
    let configs =
        |arguments: &[&str]| tool("kafka-configs", &cluster.bootstrap(), &[arguments, &of_topic].concat(), "").output;
    configs(&["--alter", "--add-config", "retention.ms=123456,cleanup.policy=[compact,delete]"]);
    let described = configs(&["--describe"]);
    assert!(described.contains("retention.ms=123456 sensitive=false"), "{described}");
    assert!(described.contains("DYNAMIC_TOPIC_CONFIG:cleanup.policy=compact,delete"), "{described}");
    configs(&["--alter", "--delete-config", "retention.ms,cleanup.policy"]);
    assert_eq!(configs(&["--describe"]).lines().count(), 1, "only the headline is left");
}

fn brokers_are_configured(cluster: &Cluster) {
    let configs = |arguments: &[&str]| {
        let brokers = [&["--entity-type", "brokers"], arguments].concat();
        tool("kafka-configs", &cluster.bootstrap(), &brokers, "").output
    };
    configs(&["--entity-default", "--alter", "--add-config", "log.retention.ms=9000000"]);
    let described = configs(&["--entity-default", "--describe"]);
    assert!(described.contains("DYNAMIC_DEFAULT_BROKER_CONFIG:log.retention.ms=9000000"), "{described}");
    let all = configs(&["--entity-name", "1", "--describe", "--all"]);
    assert!(all.contains("log.retention.ms=9000000") && all.contains("num.partitions=1"), "{all}");
    assert!(all.lines().count() > 150, "{all}");
    let at_listener = "listener.name.plaintext.max.connections";
    configs(&["--entity-name", "1", "--alter", "--add-config", &format!("{at_listener}=900,max.connections=1000")]);
    let described = configs(&["--entity-name", "1", "--describe"]);
    let places = format!("DYNAMIC_BROKER_CONFIG:{at_listener}=900, DYNAMIC_BROKER_CONFIG:max.connections=1000");
    assert!(described.contains(&places), "{described}");
    // The tool deletes only what it is told of.
    configs(&["--entity-name", "1", "--alter", "--delete-config", &format!("{at_listener},max.connections")]);
    assert!(!configs(&["--entity-name", "1", "--describe"]).contains("max.connections"));
}

fn the_log_level_is_changed(cluster: &Cluster) {
    let logger = ["--entity-type", "broker-loggers", "--entity-name", "1", "--alter", "--add-config", "root=WARN"];
    let done = tool("kafka-configs", &cluster.bootstrap(), &logger, "").output;
    assert!(done.contains("Completed updating config for broker-logger 1."), "{done}");
}

/// A group has its configuration before anybody is in it; to delete it the tool has it described first.
fn groups_are_configured(cluster: &Cluster) {
    for change in
        [["--add-config", "consumer.session.timeout.ms=50000"], ["--delete-config", "consumer.session.timeout.ms"]]
    {
        let readers = ["--entity-type", "groups", "--entity-name", "readers", "--alter"];
        let done = tool("kafka-configs", &cluster.bootstrap(), &[&readers[..], &change].concat(), "").output;
        assert!(done.contains("Completed updating config for group readers."), "{done}");
    }
}

fn the_quorum_is_described(cluster: &Cluster) {
    let described = |how| tool("kafka-metadata-quorum", &cluster.bootstrap(), &["describe", how], "").output;
    let status = described("--status");
    let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("LeaderId: 1 LeaderEpoch: ") && words.contains("MaxFollowerLag: 0 "), "{status}");
    let replication = described("--replication");
    let row: Vec<_> = replication.lines().nth(1).unwrap_or_default().split_whitespace().collect();
    assert_eq!((row.first(), row.get(3), row.last()), (Some(&"1"), Some(&"0"), Some(&"Leader")), "{replication}");
}

fn features_are_lowered_and_raised(cluster: &Cluster) {
    let features = |arguments: &[&str]| tool("kafka-features", &cluster.bootstrap(), arguments, "").output;
    let level = || {
        let described = features(&["describe"]);
        let line = described.lines().find(|line| line.contains("transaction.version")).unwrap_or_default();
        line.split("FinalizedVersionLevel: ").nth(1).and_then(|rest| rest.chars().next()).expect("it has a level")
    };
    assert_eq!(level(), '2');
    let lowered = features(&["downgrade", "--feature", "transaction.version=1"]);
    assert_eq!((lowered.trim(), level()), ("transaction.version was downgraded to 1.", '1'));
    let raised = features(&["upgrade", "--feature", "transaction.version=2"]);
    assert_eq!((raised.trim(), level()), ("transaction.version was upgraded to 2.", '2'));
}

fn a_performance_test_is_counted(cluster: &Cluster) {
    create_topic(&cluster.client(), "fast", (1, 1), &[]);
    let bootstrap = format!("bootstrap.servers={}", cluster.bootstrap());
    let size = ["--num-records", "5000", "--record-size", "100", "--throughput", "-1"];
    let arguments = [&["--topic", "fast"], &size[..], &["--command-property", &bootstrap, "acks=all"]].concat();
    let said = run(kafka_tools().arg("kafka-producer-perf-test").args(arguments), "").output;
    assert!(said.contains("5000 records sent"), "{said}");
    let ends = tool("kafka-get-offsets", &cluster.bootstrap(), &["--topic", "fast"], "").output;
    assert_eq!(ends, "fast:0:5000\n");
    let partition = ["describe-producers", "--topic", "fast", "--partition", "0"];
    let producers = tool("kafka-transactions", &cluster.bootstrap(), &partition, "").output;
    let last = producers.lines().nth(1).unwrap_or_default().split_whitespace().nth(3);
    assert_eq!(last, Some("4999"), "the last sequence: {producers}");
}

/// Kafka's reader goes through all that lies in the folders of partitions and finds fault with nothing.
fn log_files_are_sound(cluster: &Cluster) {
    for (topic, records) in [("lines", 1_000), ("verified", 5_000)] {
        let files = files(&cluster.partition_folder(1, &format!("{topic}-0")));
        let of_kind = |kind: &str| files.iter().filter(|path| path.ends_with(kind)).cloned().collect::<Vec<_>>();
        let logs = of_kind(".log");
        assert_ne!(logs.len(), 0, "{files:?}");
        let dump = dump_log(&[&["--deep-iteration", "--print-data-log"], &["--files", &logs.join(",")][..]].concat());
        assert_eq!(dump.matches("| offset: ").count(), records, "{dump}");
        assert!(dump.contains("isvalid: true") && !dump.contains("isvalid: false"), "{dump}");
        dump_log(&["--files", &[".index", ".timeindex", ".snapshot"].map(of_kind).concat().join(",")]);
    }
}

/// Runs Kafka's reader of files, which writes to standard error what it finds fault with. It takes the first offset of
/// every file but the oldest for a gap.
pub(super) fn dump_log(arguments: &[&str]) -> String {
    dump(arguments, |line| line.starts_with("  -1 is followed by "))
}

/// The same where compaction has left gaps.
pub(super) fn dump_compacted_log(arguments: &[&str]) -> String {
    dump(arguments, |line| line.contains(" is followed by "))
}

fn dump(arguments: &[&str], is_no_fault: impl Fn(&str) -> bool) -> String {
    let said = run(kafka_tools().arg("kafka-dump-log").args(arguments), "");
    let is_fault = |line: &&str| !line.starts_with("Non-consecutive offsets in ") && !is_no_fault(line);
    let faults: Vec<_> = said.errors.lines().filter(is_fault).collect();
    assert_eq!(faults, [""; 0], "{arguments:?}");
    said.output
}

pub(super) fn files(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).unwrap();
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

#[test]
fn a_generic_grpc_client_finds_what_there_is_and_calls_it() {
    if is_missing(&["go"]) {
        return;
    }
    let cluster = Cluster::start(1, &[]);
    let grpcurl =
        |arguments: &[&str]| run(with_timeout(&fetched("grpcurl.sh")).arg("-plaintext").args(arguments), "").output;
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

/// Returns whether the test must be skipped because a program is missing, or fails if `CI=true`. A test that needs
/// Java also waits here for its permit to run a JVM.
pub(super) fn is_missing(programs: &[&str]) -> bool {
    let missing: Vec<_> = programs.iter().filter(|program| !on_path(program)).collect();
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(missing.is_empty() || !is_ci, "CI needs {missing:?}; deploy/test.sh installs them");
    if !missing.is_empty() {
        println!("skipped for want of {missing:?}; deploy/test.sh installs them");
    } else if programs.contains(&"java") {
        harness::acquire_jvm_permit();
    }
    !missing.is_empty()
}

pub(super) fn on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
}

/// A program of Kafka's, told where the cluster is.
pub(super) fn tool(program: &str, bootstrap: &str, arguments: &[&str], input: &str) -> Said {
    run(kafka_tools().args([program, "--bootstrap-server", bootstrap]).args(arguments), input)
}

/// The script that runs Kafka's programs.
fn kafka_tools() -> Command {
    with_timeout(&fetched("kafka-tools.sh"))
}

/// A script that runs clients, once it has fetched what it needs.
pub(super) fn fetched(script: &str) -> String {
    let script = of_clients(script);
    harness::setup("install a client", || run(with_timeout(&script).arg("fetch"), ""));
    script
}

/// A file of the folder of clients.
pub(super) fn of_clients(name: &str) -> String {
    format!("{}/tests/clients/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Runs a program to its end, which must be a good one.
pub(super) fn run(command: &mut Command, input: &str) -> Said {
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = process.stdin.take().unwrap();
    // A program that does not want its input closes the pipe, and says why when it ends.
    drop(stdin.write_all(input.as_bytes()));
    drop(stdin);
    let Output { status, stdout, stderr } = process.wait_with_output().unwrap();
    let [output, errors] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    if !status.success() {
        output.lines().chain(errors.lines()).for_each(|line| print_log_line("the client", line));
        panic!("{command:?} ended with {status}");
    }
    Said { output, errors }
}
