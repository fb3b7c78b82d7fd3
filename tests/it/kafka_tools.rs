//! Tests of the adapters that run under the names of Kafka's tools.
//!
//! `kafka_tools.txt` has the commands of common Kafka tutorials, and what the Java tools print for them.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use dohle::client::{ClientRuntime, KafkaCluster};
use dohle::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::kafka_wire::{ErrorCode, Text};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::cluster::{free_address, loopback_host};
use crate::harness;
use crate::process::{DOHLE, Server, TIMEOUT, eventually, with_timeout};
use crate::programs::{is_missing, skip};

/// A working directory with the links in `bin`, and a host on which port 9092 is free.
struct Tutorial {
    dir: TempDir,
    host: String,
}

impl Tutorial {
    fn new() -> Self {
        // Other tests use `loopback_host`, whose last number is one more than a multiple of four.
        let shared_host = loopback_host();
        let (network, last) = shared_host.rsplit_once('.').unwrap();
        let host = format!("{network}.{}", last.parse::<u8>().unwrap() + 1);
        let tutorial = Self { dir: TempDir::new().unwrap(), host };
        assert!(install(&tutorial.dir.path().join("bin")).status.success());
        tutorial
    }

    /// Builds a command from words separated by spaces, with this test's host in place of `localhost`.
    fn command(&self, line: &str) -> Command {
        let line = line.replace("localhost", &self.host);
        let (program, arguments) = line.split_once(' ').unwrap_or((&line, ""));
        let mut command = Command::new(self.dir.path().join("bin").join(program));
        command.args(arguments.split_whitespace()).current_dir(self.dir.path()).env_clear();
        command
    }

    /// Runs a command, and returns its exit code, stdout and stderr.
    fn run(&self, line: &str) -> (i32, String, String) {
        let Output { status, stdout, stderr } = self.command(line).output().unwrap();
        (status.code().unwrap(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
    }

    /// Runs a command, and formats its result like an entry of `kafka_tools.txt`.
    fn transcript(&self, line: &str) -> String {
        let (code, stdout, stderr) = self.run(line);
        let coordinator = |host: &str| format!("{:<25}", format!("{host}:9092  (1)"));
        let mut text = String::new();
        for line in stdout.replace(&coordinator(&self.host), &coordinator("localhost")).lines() {
            let fields =
                line.split('\t').map(|field| if field.starts_with("TopicId: ") { "TopicId: ID" } else { field });
            text += &(fields.collect::<Vec<_>>().join("\t") + "\n");
        }
        text.extend(stderr.lines().filter(|line| line.starts_with("Consumer group")).map(|line| format!("! {line}\n")));
        if code == 0 { text } else { format!("{text}[exit {code}]\n") }
    }

    /// Runs a command and checks its transcript. Queries are repeated, because a change may take a moment to show.
    fn expect(&self, line: &str, expected: &str) {
        if line.contains("--describe") || line.contains("--list") {
            eventually(&format!("`{line}` prints\n{expected}"), || {
                let actual = self.transcript(line);
                if actual == expected { Ok(()) } else { Err(actual) }
            });
        } else {
            assert_eq!(self.transcript(line), expected, "{line}");
        }
    }

    fn start_server(&self) -> Server {
        harness::acquire_process_permit();
        let (host, peer, admin) = (&self.host, free_address(), free_address());
        let properties = format!(
            "broker.id=0\nlisteners=PLAINTEXT://{host}:9092\nlog.dirs=kafka-logs\nzookeeper.connect=localhost:2181\n\
             dohle.peer.listen={peer}\ndohle.admin.listen={admin}\n"
        );
        fs::create_dir(self.dir.path().join("config")).unwrap();
        fs::write(self.dir.path().join("config/server.properties"), properties).unwrap();
        let mut command = self.command("kafka-server-start.sh config/server.properties --override broker.id=1");
        let server = Server::start("kafka-server-start", &mut command);
        eventually("the node is ready", || {
            let log = server.log();
            if log.iter().any(|line| line.contains("Kafka Server started")) { Ok(()) } else { Err(log) }
        });
        server
    }

    fn produce_five_records(&self, topic: &str) {
        let mut config = ClientConfig::new();
        let producer: BaseProducer = config.set("bootstrap.servers", format!("{}:9092", self.host)).create().unwrap();
        for _ in 0..5 {
            producer.send(BaseRecord::<(), str>::to(topic).payload("record")).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();
    }

    /// Sends a heartbeat for the only member of the group `modern`, and returns its new epoch. Epoch 0 joins the group.
    fn heartbeat(&self, member_epoch: i32) -> i32 {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: Text::from("modern"),
            member_id: Text::from("y_jwHB0pTKKo64m4MTZ2zA"),
            member_epoch,
            rebalance_timeout_ms: 300_000,
            subscribed_topic_names: Some(vec![Text::from("test")]),
            topic_partitions: (member_epoch == 0).then(Vec::new),
            ..Default::default()
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let response = runtime.block_on(Box::pin(async {
            let runtime = ClientRuntime::from(&dohle::host::world());
            KafkaCluster::new(runtime, vec![format!("{}:9092", self.host)], "reader").call(&request, TIMEOUT).await
        }));
        let response = response.unwrap();
        assert_eq!(response.error_code, ErrorCode::None);
        response.member_epoch
    }
}

/// Runs `course-notes.sh` with a network of its own, in which all default ports are free.
fn run_course_notes(part: &str) {
    let flags = ["--user", "--map-root-user", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"];
    if !Command::new("unshare").args(flags).arg("true").status().is_ok_and(|status| status.success()) {
        return skip("`unshare` cannot create user and network namespaces");
    }
    harness::acquire_process_permit();
    let dir = TempDir::new().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/course-notes.sh");
    let mut command = with_timeout("unshare");
    let output = command.args(flags).args([script, DOHLE, part]).current_dir(dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

fn install(directory: &Path) -> Output {
    Command::new(DOHLE).args(["kafka-tools", "install"]).arg(directory).output().unwrap()
}

#[test]
fn tutorial_commands_print_what_the_java_tools_print() {
    let tutorial = Tutorial::new();
    // No other test uses this host, but a developer's broker may listen on port 9092 of every address.
    if let Err(error) = std::net::TcpListener::bind((tutorial.host.as_str(), 9092)) {
        return skip(&format!("port 9092 is in use: {error}"));
    }
    let (code, notice, _) = tutorial.run("zookeeper-server-start.sh config/zookeeper.properties");
    assert!(code == 0 && notice.starts_with("Dohle does not need ZooKeeper"), "{notice}");
    let mut server = tutorial.start_server();
    let identity = fs::read_to_string(tutorial.dir.path().join("kafka-logs/meta.properties")).unwrap();
    assert!(["version=1\n", "cluster.id=", "node.id=1\n"].iter().all(|line| identity.contains(line)), "{identity}");
    fs::write(tutorial.dir.path().join("plan.csv"), "test,0,3\n").unwrap();
    fs::write(tutorial.dir.path().join("topic.properties"), "retention.bytes=1000000\n").unwrap();

    let mut member_epoch = None;
    for entry in include_str!("kafka_tools.txt").split("$ ").skip(1) {
        let (line, expected) = entry.split_once('\n').unwrap();
        match line {
            "produce test" => tutorial.produce_five_records("test"),
            "join modern consumer test" => member_epoch = Some(0),
            _ => tutorial.expect(line, expected),
        }
        member_epoch = member_epoch.map(|epoch| tutorial.heartbeat(epoch));
    }
    run_commands_of_older_releases(&tutorial);
    assert!(server.stop(Signal::TERM).success());
}

/// Runs commands that Kafka 4 rejects, so that their output could not be recorded.
fn run_commands_of_older_releases(tutorial: &Tutorial) {
    let topics = |flags: &str| format!("kafka-topics --zookeeper localhost:2181 {flags}");
    let create = topics("--create --if-not-exists --replication-factor 1 --partitions 1 --topic old");
    let note = format!("note: Dohle has no ZooKeeper; using --bootstrap-server {}:9092\n", tutorial.host);
    assert_eq!(tutorial.run(&create), (0, "Created topic old.\n".to_owned(), note));
    tutorial.expect(&topics("--list --topic old"), "old\n");

    let configs = "Kafka-configs --zookeeper localhost:2181 --entity-type topics --entity-name old";
    fs::rename(tutorial.dir.path().join("bin/kafka-configs"), tutorial.dir.path().join("bin/Kafka-configs")).unwrap();
    let updated = "Completed updating config for topic old.\n";
    tutorial.expect(&format!("{configs} --add-config min.insync.replicas = 2 --alter"), updated);
    let summary = "Topic: old\tTopicId: ID\tPartitionCount: 1\tReplicationFactor: 1\tConfigs: min.insync.replicas=2\n";
    tutorial.expect(&topics("--describe --topic old --topics-with-overrides"), summary);
    tutorial.expect(&topics("--delete --topic old"), "");
    tutorial.expect(&topics("--list --topic old"), "\n");
}

#[test]
fn unsupported_and_misplaced_flags_are_errors() {
    let tutorial = Tutorial::new();
    // No broker listens on this port, so a command that accepted its flags would exit with 1.
    for (tool, flags, mention) in [
        ("kafka-topics.sh", "--create", "--topic"),
        ("kafka-topics", "--list --topic-id x", "--topic-id"),
        ("kafka-topics", "--list --partitions 3", "--partitions"),
        ("kafka-topics", "--alter --topic t --partitions 3 --config a=b", "--config"),
        ("kafka-topics", "--delete --topic t --unavailable-partitions", "--unavailable-partitions"),
        ("kafka-configs", "--describe --entity-type client-metrics", "users, clients or ips"),
        ("kafka-configs", "--alter --entity-type users --add-config producer_byte_rate=1", "--entity-name"),
        ("kafka-configs", "--describe --topic t --add-config a=b", "--add-config"),
        ("kafka-configs", "--alter --topic t", "--add-config"),
        ("kafka-configs", "--alter --entity-type topics --add-config a=b", "--entity-name"),
        ("kafka-configs", "--alter --topic t --add-config cleanup.policy=compact,delete", "brackets"),
        ("kafka-consumer-groups", "--describe", "--group"),
        ("kafka-consumer-groups", "--delete --group g --dry-run", "--dry-run"),
        ("kafka-consumer-groups", "--delete --group g --topic t", "--topic"),
        ("kafka-consumer-groups", "--reset-offsets --group g --topic t --to-latest --to-earliest", "--to-latest"),
        ("kafka-server-start", "-daemon server.properties", "-daemon"),
    ] {
        let (code, stdout, stderr) = tutorial.run(&format!("{tool} --bootstrap-server localhost:1 {flags}"));
        assert_eq!((code, stdout.as_str()), (2, ""), "{tool} {flags}: {stderr}");
        assert!(stderr.contains(mention) && !stderr.contains("--help"), "{tool} {flags}: {stderr}");
    }
    assert_eq!(tutorial.run("kafka-topics --bootstrap-server localhost:1 --list").0, 1);
}

#[test]
fn installing_the_links_never_replaces_another_file() {
    let dir = TempDir::new().unwrap();
    let script = dir.path().join("kafka-topics.sh");
    fs::write(&script, "Kafka's script").unwrap();
    assert_eq!(install(dir.path()).status.code(), Some(1));
    assert_eq!(fs::read_to_string(&script).unwrap(), "Kafka's script");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "a failed installation should create no links");

    fs::remove_file(&script).unwrap();
    assert!(install(dir.path()).status.success());
    assert!(install(dir.path()).status.success(), "a second installation should keep the links");
    assert_eq!(script.canonicalize().unwrap(), Path::new(DOHLE).canonicalize().unwrap());
}

mod utilities {
    use super::*;

    #[test]
    fn course_notes_run_without_a_jvm() {
        if !is_missing(&["ip", "kcat"]) {
            run_course_notes("native");
        }
    }
}

mod java {
    use super::*;

    #[test]
    fn course_notes_run_with_the_java_programs() {
        if !is_missing(&["ip", "curl", "java", "mvn"]) {
            crate::clients::tools::install_client("kafka-tools.sh");
            run_course_notes("java");
        }
    }
}
