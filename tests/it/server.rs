//! Tests of the `dohle server` process: startup, configuration, directory locking and shutdown.

use std::process::Command;

use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::process::{DOHLE, Server, TIMEOUT, http_get, poll_until, send_signal};

/// The most threads that an idle node may keep, apart from those whose number depends on the cores.
const MAX_IDLE_THREADS: usize = 26;

pub fn server(data: &TempDir) -> Command {
    let mut command = Command::new(DOHLE);
    command.args(["server", "--log", "json", "--data-dir"]).arg(data.path());
    for flag in ["--listen", "--peer-listen", "--admin-listen"] {
        command.args([flag, "127.0.0.1:0"]);
    }
    command
}

fn start(data: &TempDir) -> Server {
    Server::start("the server", &mut server(data))
}

#[test]
fn a_server_serves_probes_and_stops_cleanly_on_sigterm_and_sigint() {
    for signal in [Signal::TERM, Signal::INT] {
        let data = TempDir::new().unwrap();
        let mut server = start(&data);
        let started = server.wait_for_event("node.started");
        let admin = started["admin"].as_str().unwrap();
        assert_eq!(http_get(admin, "/livez").unwrap(), (200, serde_json::json!({"status": "alive"})));
        let ready = (200, serde_json::json!({"status": "ready"}));
        server.wait_until("the node is ready", || http_get(admin, "/readyz").unwrap() == ready);
        assert_eq!(server.stop(signal).code(), Some(0), "{signal:?}");
        server.wait_for_event("node.stopped");
    }
}

#[test]
fn an_idle_node_has_few_threads() {
    let data = TempDir::new().unwrap();
    let mut server = start(&data);
    server.wait_for_event("node.ready");

    let process = server.id();
    let list_threads = || {
        let threads = std::fs::read_dir(format!("/proc/{process}/task")).unwrap();
        // A thread may exit between the listing and the read.
        let names = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("comm")).ok());
        // The numbers of reactors and of the allocator's threads depend on the machine's cores.
        let names = names.filter(|name| !name.starts_with("reactor-") && !name.starts_with("jemalloc"));
        names.collect::<Vec<_>>()
    };
    poll_until("the node has few threads", list_threads, |names| names.len() <= MAX_IDLE_THREADS);

    // These threads must not wait for their first requests, because no thread may be available by then.
    poll_until("kafka-admin has started", list_threads, |names| names.iter().any(|name| name == "kafka-admin\n"));
    poll_until("kafka-large has started", list_threads, |names| names.iter().any(|name| name == "kafka-large\n"));
}

#[test]
fn sighup_is_logged_and_does_not_stop_the_server() {
    let data = TempDir::new().unwrap();
    let mut server = start(&data);
    server.wait_for_event("node.started");
    for _ in 0..2 {
        send_signal(server.id(), Signal::HUP);
        server.wait_for_event("process.sighup_ignored");
    }
    assert_eq!(server.stop(Signal::TERM).code(), Some(0));
}

#[test]
fn the_data_directory_is_locked_until_the_server_exits() {
    let data = TempDir::new().unwrap();
    let mut first = start(&data);
    first.wait_for_event("node.started");
    let second = server(&data).output().unwrap();
    assert_eq!(second.status.code(), Some(1));
    let text = String::from_utf8(second.stderr).unwrap();
    assert!(text.contains("is in use by a running node\nhint: stop that node, or set another --data-dir"), "{text}");
    first.kill();
    start(&data).wait_for_event("node.started");
}

#[test]
fn a_server_waits_for_a_data_directory_that_is_about_to_be_released() {
    // This lock stands for that of a killed node, which is released too soon to be met reliably.
    let data = TempDir::new().unwrap();
    let lock = std::fs::File::create(data.path().join(".lock")).unwrap();
    flock(&lock, FlockOperation::LockExclusive).unwrap();

    let mut server = start(&data);
    server.wait_for_event("node.waiting_for_lock");
    flock(&lock, FlockOperation::Unlock).unwrap();
    server.wait_for_event("node.started");
}

#[test]
fn a_server_that_stops_holds_the_lock_until_its_process_exits() {
    let data = TempDir::new().unwrap();
    let mut server = start(&data);
    server.wait_for_event("node.ready");
    let lock = std::fs::File::open(data.path().join(".lock")).unwrap();
    let process = server.id();
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || {
        flock(&lock, FlockOperation::LockExclusive).unwrap();
        sender.send(std::fs::read_to_string(format!("/proc/{process}/cmdline")))
    });
    send_signal(process, Signal::TERM);

    // An exiting process loses its memory, which holds its command line, before its files are closed.
    let command_line = receiver.recv_timeout(TIMEOUT).expect("the lock was not released").unwrap();
    assert_eq!(command_line, "", "the lock was released while the process could still write");
    assert_eq!(server.stop(Signal::TERM).code(), Some(0));
}

#[test]
fn a_wildcard_listener_advertises_its_seed_entry_unless_configured() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let set = format!("dohle.peer.advertised=127.0.0.1:{port}");
    let configured = format!("127.0.0.1:{port}");
    for (settings, expected) in [(&[][..], format!("localhost:{port}")), (&["--set", &set][..], configured)] {
        let data = TempDir::new().unwrap();
        let mut command = Command::new(DOHLE);
        command.args(["server", "--log", "json", "--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"]);
        command.args(["--peer-listen", &format!(":{port}"), "--seeds", &format!("localhost:{port}")]);
        command.args(settings).arg("--data-dir").arg(data.path());
        let mut server = Server::start("the server", &mut command);
        assert_eq!(server.wait_for_event("node.started")["advertised_peer"], expected.as_str());
    }
}

#[test]
fn a_bind_error_includes_the_port_and_address() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let data = TempDir::new().unwrap();
    let output = server(&data).args(["--admin-listen", &address]).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "a repeated flag should be a usage error: {text}");
    let settings = data.path().join("server.properties");
    std::fs::write(&settings, format!("dohle.admin.listen={address}\nlisteners=PLAINTEXT://127.0.0.1:0\n")).unwrap();
    let output = Command::new(DOHLE)
        .args(["server", "--config"])
        .arg(&settings)
        .args(["--peer-listen", "127.0.0.1:0", "--data-dir"])
        .arg(data.path())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains(&format!("failed to bind the admin port to {address}: Address already in use")), "{text}");
}

#[test]
fn a_bind_error_stops_startup_before_the_bootstrap() {
    let data = TempDir::new().unwrap();
    let mut first = start(&data);
    let started = first.wait_for_event("node.started");
    let (peer, cluster) = (started["peer"].as_str().unwrap(), &started["cluster"]);
    let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = holder.local_addr().unwrap().to_string();
    for port in ["--listen", "--peer-listen", "--admin-listen"] {
        let data = TempDir::new().unwrap();
        let node = |port: &str, seeds: &[&str]| {
            let mut command = Command::new(DOHLE);
            command.args(["server", "--log", "json", "--data-dir"]).arg(data.path()).args(seeds);
            for flag in ["--listen", "--peer-listen", "--admin-listen"] {
                command.args([flag, if flag == port { &taken } else { "127.0.0.1:0" }]);
            }
            command
        };
        let output = node(port, &[]).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && text.contains(&format!(" to {taken}: ")), "{text}");
        assert!(text.contains(&format!("\nhint: set another address with {port} or the setting ")), "{text}");
        // The failed start left no state behind, so the node can still join the seed's cluster.
        let mut second = Server::start("the second server", &mut node("", &["--seeds", peer]));
        assert_eq!(&second.wait_for_event("node.started")["cluster"], cluster, "{port}");
    }
}

#[test]
fn config_check_reports_unknown_invalid_and_ignored_keys() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("server.properties");
    std::fs::write(&path, "log.retension.hours=168\nnum.partitions=many\nzookeeper.connect=localhost:2181\n").unwrap();
    let output = Command::new(DOHLE).args(["config", "check"]).arg(&path).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap().replace(&path.display().to_string(), "FILE");
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert_eq!(
        text.lines().take(3).collect::<Vec<_>>(),
        [
            "FILE:1: unknown key \"log.retension.hours\": did you mean log.retention.hours?",
            "FILE:2: num.partitions = \"many\": expected a whole number, at least 1",
            "FILE:3: warning: zookeeper.connect is ignored: nodes discover each other through dohle.seeds",
        ]
    );
}

#[test]
fn config_check_tries_the_object_store_and_leaves_nothing_in_it() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("server.properties");
    let store = dir.path().join("store");
    std::fs::write(&path, format!("dohle.remote.url=file://{}\n", store.display())).unwrap();
    let check = |code: i32, expected: &str| {
        let output = Command::new(DOHLE).args(["config", "check"]).arg(&path).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{text}");
    };

    check(1, "store does not exist; create or mount it");
    std::fs::create_dir(&store).unwrap();
    check(0, ":1: note: a test object was written, read, listed and deleted in file://");
    assert_eq!(std::fs::read_dir(&store).unwrap().count(), 0);
}

#[test]
fn usage_errors_exit_with_status_2_and_the_version_is_printed() {
    let run = |arguments: &[&str]| Command::new(DOHLE).args(arguments).output().unwrap();
    assert_eq!(run(&["server", "--no-such-flag"]).status.code(), Some(2));
    assert_eq!(run(&["server", "--node-id", "minus one"]).status.code(), Some(2));
    assert_eq!(run(&["config", "check", "/no/such/file"]).status.code(), Some(1));
    let version = run(&["--version"]);
    let suffix = if cfg!(unoptimised) { " (unoptimised)" } else { "" };
    assert_eq!(String::from_utf8(version.stdout).unwrap(), format!("dohle {}{suffix}\n", env!("CARGO_PKG_VERSION")));
}

/// Returns a server command that is configured through environment variables, as in a container, and uses free ports.
fn container_server(work: &TempDir, volume: &TempDir) -> Command {
    let mut command = Command::new(DOHLE);
    command.args(["server", "--log", "json"]).current_dir(work.path());
    command.env("KAFKA_LOG_DIRS", volume.path()).env("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:0");
    command.env("DOHLE_PEER_LISTEN", "127.0.0.1:0").env("DOHLE_ADMIN_LISTEN", "127.0.0.1:0");
    command
}

#[test]
fn a_recreated_container_takes_its_identity_from_the_volume() {
    let volume = TempDir::new().unwrap();
    let mut clusters = Vec::new();
    for _ in 0..2 {
        let work = TempDir::new().unwrap();
        let mut server = Server::start("the server", &mut container_server(&work, &volume));
        clusters.push(server.wait_for_event("node.started")["cluster"].clone());
        server.stop(Signal::TERM);
        assert_eq!(std::fs::read_dir(work.path()).unwrap().count(), 0, "the working directory should stay empty");
    }
    assert_eq!(clusters[0], clusters[1]);
}

#[test]
fn log_level_of_a_container_is_set_by_its_environment() {
    let work = TempDir::new().unwrap();
    let mut command = container_server(&work, &work);
    // Variables are reported in name order, so any message about `KAFKA_HEAP_OPTS` precedes the one awaited below.
    command.env("DOHLE_LOG_LEVEL", "WARN").env("KAFKA_HEAP_OPTS", "-Xmx1G").env("KAFKA_UNHEARD_OF", "1");
    let mut server = Server::start("the server", &mut command);
    let is_last = |event: &serde_json::Value| event["message"].as_str().unwrap().contains("KAFKA_UNHEARD_OF");
    let mut events = server.events_until("config.warning");
    while !events.iter().any(is_last) {
        events.extend(server.events_until("config.warning"));
    }
    assert!(events.iter().all(|event| event["level"] == "WARN"), "{events:?}");
}

#[test]
fn the_data_directory_is_logged_as_an_absolute_path() {
    let work = TempDir::new().unwrap();
    let mut server = Server::start("the server", container_server(&work, &work).env("KAFKA_LOG_DIRS", "./data"));
    let logged = server.wait_for_event("node.started")["data_dir"].clone();
    assert_eq!(logged.as_str(), work.path().join("data").to_str());
}

#[test]
fn another_nodes_log_dir_is_rejected_before_the_bootstrap() {
    let (work, volume) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let meta = format!(
        "version=1\ncluster.id=Mk3OEYBSD34fcwNTJENDM2Qk\nnode.id=7\ndirectory.id=AAAAAAAAAAAAAAAAAAAAAw\n\
         dohle.format.version={}\ndohle.bootstrap.id=AAAAAAAAAAAAAAAAAAAABA\n",
        dohle::base::data_format::DATA_FORMAT
    );
    std::fs::write(volume.path().join("meta.properties"), meta).unwrap();
    let output = container_server(&work, &volume).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("belongs to node 7 of cluster Mk3OEYBSD34fcwNTJENDM2Qk"), "{text}");
    assert!(!volume.path().join("node.toml").exists(), "the node should not bootstrap a cluster");
}

#[test]
fn the_hint_for_an_invalid_setting_names_its_key() {
    let output = Command::new(DOHLE).args(["server", "--set", "num.partitions=many"]).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.contains("hint: run `dohle config explain num.partitions`"), "{text}");
}

#[test]
fn an_error_has_a_useful_hint_or_none() {
    for (args, code, hint) in [
        ("topic creat", 2, Some("did you mean `dohle topic create`?")),
        ("topic list --zzzz", 2, Some("--admin")),
        ("topic -o json create", 2, None),
        ("server --config /no/such/file", 2, None),
        ("config check /no/such/file", 1, None),
        ("config explain no.such.key", 2, None),
        ("metadata restore /no/such/file --data-dir /no/such/dir", 4, None),
    ] {
        let output = Command::new(DOHLE).args(args.split(' ')).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{args}: {text}");
        assert!(text.starts_with("error: "), "{args}: {text}");
        let printed = text.split_once("\nhint: ").map(|(_, hints)| hints);
        assert_eq!(printed.is_some(), hint.is_some(), "{args}: {text}");
        assert!(printed.unwrap_or("").contains(hint.unwrap_or("")) && !text.contains("--help"), "{args}: {text}");
    }
}

/// They would destroy RocksDB's global objects while a worker may still use them, which aborts the process.
#[test]
#[cfg(target_env = "gnu")]
fn the_process_runs_no_exit_handlers() {
    // The dynamic linker logs its own handler, which finalises the shared libraries.
    let output = Command::new(DOHLE).arg("--version").env("LD_DEBUG", "libs").output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && output.stdout.starts_with(b"dohle "), "{output:?}");
    assert!(log.contains("calling init") && !log.contains("calling fini"), "{log}");
}
