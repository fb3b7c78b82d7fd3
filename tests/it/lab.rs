//! Tests that run `dohle lab`, both interactively and with its scenarios. These inject faults and check that no
//! acknowledged record is lost.
//!
//! For a longer run with a random seed, use `dohle lab --headless chaos --seconds 600`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{self, print_log_line};
use crate::process::{DOHLE, TIMEOUT, poll_until, send_signal, with_timeout};

/// Runs a scenario to its end, and returns its report and exit code.
fn lab(arguments: &[&str]) -> (Value, Option<i32>) {
    harness::acquire_lab_permit();
    let temporary = TempDir::new().unwrap();
    let mut command = with_timeout(DOHLE);
    command.args(["lab", "-o", "json", "--headless"]).args(arguments).env("TMPDIR", temporary.path());
    let output = command.output().unwrap();
    // The lab keeps the logs of its nodes unless the verdict is `valid`.
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    for path in entries(temporary.path()).flat_map(|directory| entries(&directory)) {
        if path.extension().is_some_and(|extension| extension == "log") {
            let name = path.file_stem().unwrap().to_string_lossy();
            fs::read_to_string(&path).unwrap().lines().for_each(|line| print_log_line(&name, line));
        }
    }
    let report = serde_json::from_slice(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    (report.unwrap_or_else(|error| panic!("{arguments:?}: {error}: {errors}")), output.status.code())
}

#[track_caller]
fn assert_valid(report: &Value, exit: Option<i32>) {
    println!("{report:#}");
    let outcome = (report["verdict"].as_str(), exit);
    assert_eq!(outcome, (Some("valid"), Some(0)), "error: {}, findings: {}", report["error"], report["findings"]);
}

#[test]
fn the_chaos_scenario_loses_no_records() {
    let (report, exit) = lab(&["chaos", "--seconds", "15", "--seed", "1"]);
    assert_valid(&report, exit);
}

#[test]
fn a_cluster_grows_shrinks_and_moves_under_load() {
    let (report, exit) = lab(&["scale", "--seconds", "1", "--seed", "1"]);
    assert_valid(&report, exit);
    let timeline = report["timeline"].as_array().unwrap();
    let changes: Vec<&str> = timeline.iter().filter_map(|it| it["change"].as_str()).collect();
    assert_eq!(changes, ["join", "join", "leave", "lose_disk", "move"]);
    let voters = timeline.iter().find_map(|it| it["nodes"].as_array()).unwrap();
    assert_eq!(voters.len(), 3);
}

#[test]
fn a_scenario_without_faults_has_an_unknown_verdict() {
    let (report, exit) = lab(&["leader-kill", "--kills", "0", "--seconds", "1", "--rate", "100"]);
    assert_eq!((report["verdict"].as_str(), exit), (Some("unknown"), Some(6)), "{report:#}");
}

#[test]
fn a_lab_survives_a_rolling_restart_and_cleans_up_after_sighup() {
    let lab = InteractiveLab::start();
    let admin: Vec<&str> = lab.admin.split(',').collect();

    let restart = ["lab", "restart", "--rolling", "-o", "json", "--admin", admin[0]];
    let output = Command::new(DOHLE).args(restart).env("TMPDIR", lab.directory.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    let restarts: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let nodes: BTreeSet<i64> = restarts.iter().map(|restarted| restarted["node"].as_i64().unwrap()).collect();
    assert_eq!((restarts.len(), nodes), (3, BTreeSet::from([1, 2, 3])), "{lines}");

    let observer = admin[usize::from(restarts[2]["node"] == 1)]; // the node that the restart command queried last
    let status = ["cluster", "status", "--wait", "--timeout", "1", "-o", "json", "--admin", observer];
    let output = Command::new(DOHLE).args(status).output().unwrap();
    assert!(output.status.success(), "the cluster should be healthy: {}", String::from_utf8_lossy(&output.stderr));
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(status["partitions"]["under_replicated"], 0, "{status:#}");

    // With one node cut off and another paused, no record can be read from their partitions.
    assert_eq!((lab.act("cut", 1), lab.act("pause", 2)), (200, 200));
    let summary = lab.finish(|lab| send_signal(lab.process_ids()[0].parse().unwrap(), Signal::HUP));
    assert!(
        summary.contains("3 nodes, 2 failures, longest pause at least ") && summary.contains(" unverified."),
        "{summary}"
    );
}

#[test]
fn keys_and_http_requests_fail_nodes_and_no_record_is_lost() {
    let mut lab = InteractiveLab::start();
    lab.wait_for_states(["running"; 3]);
    let is_ready = |it: &String| it.contains("grpc-status:0");
    poll_until("an admin call is forwarded", || read_all(lab.call("Nodes/List")), is_ready);
    // The message sets `follow`, so that the stream does not end by itself.
    let mut watch = lab.send("POST /dohle.admin.v1.Events/Watch", "application/grpc-web+proto", "\0\0\0\0\x02\x08\x01");
    watch.read_exact(&mut [0]).unwrap();

    lab.press("3c2c");
    let is_stale = |it: &String| it.contains("dohle-stale");
    poll_until("the last node reports the lost quorum", || read_all(lab.call("Nodes/List")), is_stale);
    lab.press("1c");
    lab.wait_for_states(["cut_off"; 3]);
    let (ended, refused) = (read_all(watch), read_all(lab.call("Nodes/List")));
    assert!(!ended.ends_with("\r\n0\r\n\r\n"), "the stream should be aborted, not completed: {ended}");
    assert!(refused.contains("grpc-status: 14") && refused.contains("dohle-lab: true"), "{refused}");
    assert_eq!([1, 2, 3, 3].map(|node| lab.act("reconnect", node)), [200, 200, 200, 409]);

    // The offsets topic may be down to one in-sync replica now. Killing its node would take the group offline.
    let groups = |lab: &InteractiveLab| lab.run(&["group", "list"]);
    poll_until("the group is created", || groups(&lab), |list| list.contains("lab-readers"));
    let describe = || lab.run(&["topic", "describe", "__consumer_offsets", "-o", "json"]);
    poll_until("the offsets topic is in sync", describe, |topic| is_fully_replicated(topic));

    lab.press("2k");
    lab.wait_for_states(["running", "killed", "running"]);
    let acknowledged = || lab.state()["acknowledged"].as_u64().unwrap();
    let before = acknowledged();
    poll_until("writes resume", acknowledged, |count| *count > before + 200);
    poll_until("the group is still listed", || groups(&lab), |list| list.contains("lab-readers"));

    // The variable makes the killed node the default one, as node 1 is in a lab on the default ports.
    let without_address = |arguments: &[&str]| {
        let mut command = with_timeout(DOHLE);
        command.args(arguments).env("TMPDIR", lab.directory.path()).env_remove("DOHLE_ADMIN");
        let output = command.env("DOHLE_ADMIN_LISTEN", lab.admin.split(',').nth(1).unwrap()).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    poll_until("another node responds", || without_address(&["node", "list"]), |(code, _)| *code == Some(0));
    assert_eq!(without_address(&["health"]).0, Some(3), "a health check should not use another node");
    let (code, error) = without_address(&["lab", "restart", "--rolling"]);
    assert!(code == Some(5) && error.contains("node 2 is not running"), "{error}");

    // A command that is meant for the new owner of the killed node's port must not reach the lab.
    let listener = TcpListener::bind(lab.admin.split(',').nth(1).unwrap()).unwrap();
    listener.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let command = scope.spawn(|| without_address(&["node", "list"]));
        let close_connection = || {
            drop(listener.accept());
            command.is_finished()
        };
        poll_until("the command ends", close_connection, |is_finished| *is_finished);
        assert_ne!(command.join().unwrap().0, Some(0));
    });
    drop(listener);

    let summary = lab.finish(|lab| lab.press("q"));
    assert!(summary.contains("3 nodes, 4 failures, longest pause ") && summary.contains(" s, 0 of "), "{summary}");
}

#[test]
fn the_nodes_of_a_tiered_lab_share_a_store() {
    let lab = InteractiveLab::start_with("--tiered");
    let count_readers = || {
        let status: Value = serde_json::from_str(&lab.run(&["remote", "status", "-o", "json"])).unwrap_or_default();
        status["brokers"].as_array().map(|brokers| brokers.iter().filter(|it| it["sees_marker"] == true).count())
    };
    poll_until("every node sees the marker", count_readers, |count| *count == Some(3));
    lab.finish(|lab| lab.press("q"));
}

/// Returns whether every partition in a topic's JSON description has three in-sync replicas.
fn is_fully_replicated(topic: &str) -> bool {
    let topic: Value = serde_json::from_str(topic).unwrap_or_default();
    let is_in_sync = |partition: &Value| partition["isr"].as_array().is_some_and(|isr| isr.len() == 3);
    topic["partitions"].as_array().is_some_and(|partitions| partitions.iter().all(is_in_sync))
}

/// A `dohle lab` on a pseudo-terminal, which `script` provides. Dropping it closes that terminal.
struct InteractiveLab {
    script: Child,
    directory: TempDir,
    admin: String,
    console: String,
}

impl InteractiveLab {
    fn start() -> Self {
        Self::start_with("")
    }

    fn start_with(flags: &str) -> Self {
        harness::acquire_lab_permit();
        let directory = TempDir::new().unwrap();
        let line = format!("stty cols 80 rows 24; exec '{DOHLE}' lab --free-ports --rate 200 {flags}");
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env("SHELL", "/bin/sh");
        command.env("TMPDIR", directory.path()).stdin(Stdio::piped());
        let script = command.stdout(File::create(directory.path().join("screen")).unwrap()).spawn().unwrap();
        let mut lab = Self { script, directory, admin: String::new(), console: String::new() };
        let output = poll_until("the lab draws its screen", || lab.output(), |output| output.contains("Partitions"));
        let value = |label: &str| output.lines().find_map(|line| line.strip_prefix(label)).unwrap().trim().to_owned();
        (lab.admin, lab.console) = (value("admin"), value("console").replace("http://", ""));
        lab
    }

    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.path().join("screen")).unwrap()).into_owned()
    }

    /// Runs an admin command, and returns its standard output.
    fn run(&self, arguments: &[&str]) -> String {
        let output = Command::new(DOHLE).args(arguments).args(["--admin", &self.admin]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    fn press(&mut self, keys: &str) {
        self.script.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    fn send(&self, request_line: &str, content_type: &str, body: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.console).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let headers =
            format!("Host: {}\r\nContent-Type: {content_type}\r\nContent-Length: {}", self.console, body.len());
        write!(stream, "{request_line} HTTP/1.1\r\nConnection: close\r\n{headers}\r\n\r\n{body}").unwrap();
        stream
    }

    /// Starts a gRPC-Web call with an empty request message.
    fn call(&self, method: &str) -> TcpStream {
        self.send(&format!("POST /dohle.admin.v1.{method}"), "application/grpc-web+proto", "\0\0\0\0\0")
    }

    /// Requests an action, and returns the HTTP status.
    fn act(&self, action: &str, node: i32) -> u16 {
        let body = json!({ "action": action, "node_id": node }).to_string();
        read_all(self.send("POST /lab/action", "application/json", &body)).split(' ').nth(1).unwrap().parse().unwrap()
    }

    fn state(&self) -> Value {
        let response = read_all(self.send("GET /lab/state", "application/json", ""));
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    fn wait_for_states(&self, expected: [&str; 3]) {
        let matches = |state: &Value| (0..3).all(|index| state["nodes"][index]["state"] == expected[index]);
        poll_until(&format!("the nodes are {expected:?}"), || self.state(), matches);
    }

    /// Returns the process ids of the lab and of its nodes, from its manifest.
    fn process_ids(&self) -> Vec<String> {
        let mut entries = fs::read_dir(self.directory.path()).unwrap();
        let manifest = entries.find_map(|entry| fs::read(entry.unwrap().path().join("lab.json")).ok()).unwrap();
        let manifest: Value = serde_json::from_slice(&manifest).unwrap();
        [&manifest]
            .into_iter()
            .chain(manifest["nodes"].as_array().unwrap())
            .map(|it| it["process"].to_string())
            .collect()
    }

    /// Ends the lab with `stop`, and checks that it cleans up. Returns the output that follows the full-screen view.
    fn finish(mut self, stop: impl FnOnce(&mut Self)) -> String {
        let processes = self.process_ids();
        stop(&mut self);
        let status = poll_until("the lab exits", || self.script.try_wait().unwrap(), Option::is_some).unwrap();
        let output = self.output();
        let (_, summary) = output.split_once("\x1b[?1049l").expect("the lab should leave the alternate screen");
        assert!(status.success(), "{status}: {summary}");
        assert!(summary.contains(".\r\n"), "the terminal should have left raw mode: {summary:?}");
        let remaining: Vec<_> = processes.iter().filter(|id| Path::new("/proc").join(id).exists()).collect();
        assert!(remaining.is_empty(), "processes {remaining:?} outlived the lab");
        summary.to_owned()
    }
}

impl Drop for InteractiveLab {
    fn drop(&mut self) {
        drop(self.script.kill());
        drop(self.script.wait());
    }
}

fn read_all(mut stream: TcpStream) -> String {
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}
