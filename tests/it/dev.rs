//! `dohle dev` as a process: its output, its command, its signals and its directories.
//!
//! Every test uses free ports, because other tests expect nothing to listen on the standard ones.

use std::fs;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::apply::read_example;
use crate::clients::tools::run;
use crate::harness::{self, ProcessLog};
use crate::health::json_at;
use crate::process::{DOHLE, Log, http_text, poll_until, send_signal, with_timeout};

/// Variables that are meant for another cluster. `dohle server` would refuse to start, or wait for that cluster.
const STRAY_VARIABLES: [(&str, &str); 5] = [
    ("DOHLE_SEEDS", "192.0.2.1:9093"),
    ("DOHLE_NO_SUCH_KEY", "1"),
    ("DOHLE_ADMIN", "192.0.2.1:9094"),
    ("DOHLE_COMMAND_CONFIG", "/no/such/file"),
    ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://192.0.2.1:9092"),
];

/// A `dohle dev` process with a directory of its own for temporary files. It is killed on drop.
struct Dev {
    process: Child,
    stdout: Arc<Log>,
    stderr: Arc<Log>,
    temp: TempDir,
}

impl Dev {
    fn start(arguments: &[&str]) -> Self {
        Self::start_with(arguments, &[])
    }

    fn start_with(arguments: &[&str], variables: &[(&str, &str)]) -> Self {
        harness::acquire_process_permit();
        let temp = TempDir::new().unwrap();
        // If the tests run under `nohup`, the process would otherwise ignore SIGHUP.
        let mut command = Command::new("env");
        command.args(["--default-signal=HUP", DOHLE, "dev"]).args(arguments);
        command.envs(STRAY_VARIABLES).env("TMPDIR", temp.path()).env("dohle", DOHLE).envs(variables.iter().copied());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let stdout = Log::capture("the output of dohle dev", false, process.stdout.take().unwrap());
        let stderr = Log::capture("dohle dev", true, process.stderr.take().unwrap());
        Self { process, stdout, stderr, temp }
    }

    /// Waits until standard output has at least `count` lines, and returns its lines.
    fn wait_for_output(&self, count: usize) -> Vec<String> {
        poll_until("the output is complete", || self.stdout.lines(), |lines| lines.len() >= count)
    }

    fn wait_for_addresses(&self) -> Value {
        serde_json::from_str(&self.wait_for_output(1)[0]).unwrap()
    }

    /// Waits for the process to exit with `code`, and checks that it has left no temporary files.
    #[track_caller]
    fn expect_exit(&mut self, code: i32) {
        let status = poll_until("the process exits", || self.process.try_wait().unwrap(), Option::is_some);
        assert_eq!(status.unwrap().code(), Some(code));
        assert_eq!(fs::read_dir(self.temp.path()).unwrap().count(), 0, "the temporary directory should be gone");
    }

    /// Waits until a line on standard error contains `text`.
    #[track_caller]
    fn expect_message(&self, text: &str) {
        let has_text = |lines: &Vec<String>| lines.iter().any(|line| line.contains(text));
        poll_until("the message is printed", || self.stderr.lines(), has_text);
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Runs an admin command against the cluster with these addresses, and returns its output.
fn run_admin(addresses: &Value, command: &str, input: &str) -> String {
    let admin = addresses["admin"].as_str().unwrap();
    run(with_timeout(DOHLE).env("DOHLE_ADMIN", admin).args(command.split(' ')), input).output
}

#[test]
fn a_command_gets_the_addresses_and_stdout_and_its_exit_code_is_returned() {
    // The trap shows that the cluster is still there for a command that cleans up after a signal. The loop also ends
    // if a failed test kills the parent.
    let script = r#"set -e
        trap '"$dohle" topic consume orders --group billing --limit 1; exit 7' INT
        echo tea | "$dohle" topic produce orders >&2
        echo "$KAFKA_BOOTSTRAP_SERVERS $SCHEMA_REGISTRY_URL"
        while kill -0 $PPID; do sleep 0.1; done"#;
    let mut dev = Dev::start(&["--port", "0", "--topic", "orders:3", "-o", "json", "--", "sh", "-c", script]);
    let line = dev.wait_for_output(1).remove(0);
    let (bootstrap, registry) = line.split_once(' ').unwrap();
    dev.expect_message(&format!(r#"{{"bootstrap_servers":"{bootstrap}","schema_registry_url":"{registry}","#));
    assert_eq!(fs::read_dir(dev.temp.path()).unwrap().count(), 1);

    send_signal(dev.process.id(), Signal::INT);
    assert_eq!(dev.wait_for_output(2)[1..], ["tea"]);
    dev.expect_exit(7);
}

#[test]
fn a_command_that_a_signal_ends_has_the_exit_code_of_a_shell() {
    let mut dev = Dev::start(&["--port", "0", "--", "sh", "-c", "echo started; read -r never"]);
    assert_eq!(dev.wait_for_output(1), ["started"]);
    send_signal(dev.process.id(), Signal::TERM);
    dev.expect_exit(143);
}

#[test]
fn a_node_in_a_container_is_ready_with_its_topics_and_stops_on_sighup() {
    // The advertised address cannot be reached from here, like the published port of a container.
    let flags = "--port 0 --host 0.0.0.0 --advertise 192.0.2.1:9092 --topic orders:3 --topic audit -o json";
    let arguments: Vec<&str> = flags.split(' ').chain(["--set", "num.partitions=2"]).collect();
    let mut dev = Dev::start(&arguments);
    // Without `--stop-on-eof`, the process must not care, or `dohle dev &` would stop at once in a script.
    drop(dev.process.stdin.take());
    let addresses = dev.wait_for_addresses();
    assert_eq!(addresses["bootstrap_servers"], "192.0.2.1:9092");

    let topics: Value = serde_json::from_str(&run_admin(&addresses, "topic list --internal -o json", "")).unwrap();
    for (name, partitions) in [("orders", 3), ("audit", 2), ("__consumer_offsets", 3), ("__transaction_state", 3)] {
        let topic = topics.as_array().unwrap().iter().find(|topic| topic["name"] == name);
        assert_eq!(topic.expect(name)["partitions"]["total"], partitions, "{name}");
    }
    let registry = addresses["schema_registry_url"].as_str().unwrap().strip_prefix("http://").unwrap();
    assert_eq!(http_text(registry, "/subjects").unwrap(), (200, "[]".to_owned()));
    let admin = addresses["admin"].as_str().unwrap();
    assert_eq!(addresses["console_url"], format!("http://{admin}/"));
    assert_eq!(http_text(admin, "/").unwrap().0, 200);
    assert_eq!(dev.stderr.lines(), Vec::<String>::new(), "the log should be quiet");

    send_signal(dev.process.id(), Signal::HUP);
    dev.expect_exit(0);
}

#[test]
fn a_file_and_the_listed_topics_exist_when_the_addresses_appear() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("cluster.toml");
    fs::write(&file, format!("{}[topics.payments]\nreplication_factor = 3\n", read_example())).unwrap();
    let arguments = ["--port", "0", "-o", "json", "--topic", "orders:2", "--apply", file.to_str().unwrap()];
    let variables = [("CHECKOUT_PASSWORD", "example"), ("KAFKA_CREATE_TOPICS", "listed:4:3:compact,delete,plain:2:1")];
    let mut dev = Dev::start_with(&arguments, &variables);

    let addresses = dev.wait_for_addresses();
    let state: Value = serde_json::from_str(&run_admin(&addresses, "export -o json", "")).unwrap();
    for (name, partitions) in [("orders", 6), ("payments", 1), ("listed", 4), ("plain", 2)] {
        assert_eq!(state["topics"][name]["partitions"], partitions, "{state}");
    }
    assert_eq!(state["topics"]["listed"]["config"]["cleanup.policy"], "compact,delete");
    assert_eq!(state["schemas"]["orders-value"]["compatibility"], "FULL");
    send_signal(dev.process.id(), Signal::INT);
    dev.expect_exit(0);
}

#[test]
fn three_nodes_keep_their_data_directory_and_start_again_on_other_ports() {
    let data = TempDir::new().unwrap();
    let common = ["--port", "0", "-o", "json", "--data-dir", data.path().to_str().unwrap()];
    let start = |flags: &[&str]| Dev::start(&[&common[..], flags].concat());

    let mut first = start(&["--nodes", "3", "--topic", "orders:2", "--stop-on-eof"]);
    let addresses = first.wait_for_addresses();
    assert_eq!(addresses["bootstrap_servers"].as_str().unwrap().split(',').count(), 3);
    run_admin(&addresses, "topic produce orders", "tea\n");
    drop(first.process.stdin.take());
    first.expect_exit(0);

    let mut too_few = start(&["--nodes", "1"]);
    too_few.expect_exit(2);
    too_few.expect_message("was created with --nodes 3");

    // A topic that exists is left as it is.
    let mut second = start(&["--topic", "orders:5"]);
    let addresses = second.wait_for_addresses();
    let topics: Value = serde_json::from_str(&run_admin(&addresses, "topic list -o json", "")).unwrap();
    assert_eq!(topics[0]["partitions"]["total"], 2, "{topics}");
    assert_eq!(topics[0]["replication_factor"], 3, "{topics}");
    assert_eq!(run_admin(&addresses, "topic consume orders --follow --limit 1", ""), "tea\n");
    send_signal(second.process.id(), Signal::INT);
    second.expect_exit(0);
    assert_eq!(fs::read_dir(data.path()).unwrap().count(), 3);
}

#[test]
fn a_tiered_cluster_keeps_its_store_when_it_starts_again_without_the_flag() {
    let data = TempDir::new().unwrap();
    let common = ["--port", "0", "-o", "json", "--stop-on-eof", "--data-dir", data.path().to_str().unwrap()];
    let query = |addresses: &Value, command: &str| json_at(addresses["admin"].as_str().unwrap(), command);

    let mut first = Dev::start(&[&common[..], &["--tiered"]].concat());
    let addresses = first.wait_for_addresses();
    run_admin(&addresses, "topic create clicks -p 1 -c remote.storage.enable=true -c dohle.remote.roll.ms=100", "");
    run_admin(&addresses, "topic produce clicks", "tea\n");
    let is_uploaded = |topic: &Value| topic["partitions"][0]["remote_end_offset"] == 1;
    poll_until("the record is uploaded", || query(&addresses, "topic describe clicks"), is_uploaded);
    drop(first.process.stdin.take());
    first.expect_exit(0);

    let mut second = Dev::start(&common);
    let addresses = second.wait_for_addresses();
    let is_intact =
        |report: &Value| report["partitions"] == 1 && report["problems"].as_array().is_some_and(Vec::is_empty);
    poll_until("the store has the record", || query(&addresses, "remote check --data"), is_intact);
    drop(second.process.stdin.take());
    second.expect_exit(0);
}

#[test]
fn an_error_is_explained_and_leaves_no_directory() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().port();

    // These are the directories of a real node, and those of a development cluster that has lost its first two nodes.
    let directory = TempDir::new().unwrap();
    for (name, file) in [("data", "node.toml"), ("log", "meta.properties"), ("gap/dev-node-3", "node.toml")] {
        fs::create_dir_all(directory.path().join(name)).unwrap();
        fs::write(directory.path().join(name).join(file), "").unwrap();
    }
    let root = directory.path().display();

    for (arguments, code, message) in [
        (format!("--port {taken}"), 1, "failed to listen on 127.0.0.1:"),
        ("--port 0 --set retention.msec=1".to_owned(), 2, "unknown key"),
        ("--port 0 --set dohle.seeds=kafka:9093".to_owned(), 2, "--set cannot change dohle.seeds"),
        (format!("--port 0 --set dohle.audit.dir={root}/audit"), 2, "--set cannot change dohle.audit.dir"),
        (format!("--port 0 --data-dir {root}/data"), 2, "is the data directory of a single node"),
        (format!("--port 0 --data-dir {root}/log"), 2, "is the log directory of a broker"),
        (format!("--port 0 --data-dir {root}/log/dev-1"), 2, "is the log directory of a broker"),
        (format!("--port 0 --data-dir {root}/gap --nodes 1"), 2, "was created with --nodes 3"),
        ("--port 0 --topic a:1 --topic a:2".to_owned(), 2, "names a twice"),
        ("--port 0 --nodes 3 --advertise kafka:9092".to_owned(), 2, "cannot advertise the same port"),
        ("--port 0 --apply /no/such/file".to_owned(), 2, "cannot read /no/such/file"),
        ("--port 0 --topic a/b".to_owned(), 1, "failed to prepare the topics: a/b"),
        ("--port 0 -- /no/such/program".to_owned(), 127, "failed to run /no/such/program"),
    ] {
        let mut dev = Dev::start(&arguments.split(' ').collect::<Vec<_>>());
        dev.expect_exit(code);
        dev.expect_message(message);
    }
}
