//! `dohle server` as a process: starts, says that it is ready, keeps its directory to itself, stops when asked.

use std::process::Command;

use tempfile::TempDir;

use crate::process::{DOHLE, Server, http_get};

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
fn a_server_answers_probes_and_stops_cleanly_on_either_signal() {
    for signal in ["-TERM", "-INT"] {
        let data = TempDir::new().unwrap();
        let mut server = start(&data);
        let started = server.event("node.started");
        let admin = started["admin"].as_str().unwrap();
        assert_eq!(http_get(admin, "/livez").unwrap(), (200, serde_json::json!({"status": "alive"})));
        let ready = (200, serde_json::json!({"status": "ready"}));
        server.until("the node is ready", || http_get(admin, "/readyz").unwrap() == ready);
        assert_eq!(server.stop(signal).code(), Some(0), "{signal}");
        server.event("node.stopped");
    }
}

#[test]
fn sighup_is_logged_and_does_not_stop_the_server() {
    let data = TempDir::new().unwrap();
    let mut server = start(&data);
    server.event("node.started");
    for _ in 0..2 {
        assert!(Command::new("kill").args(["-HUP", &server.id().to_string()]).status().unwrap().success());
        server.event("process.sighup_ignored");
    }
    assert_eq!(server.stop("-TERM").code(), Some(0));
}

#[test]
fn a_second_server_on_the_same_directory_is_refused_and_one_after_a_kill_is_not() {
    let data = TempDir::new().unwrap();
    let mut first = start(&data);
    first.event("node.started");
    let second = server(&data).output().unwrap();
    assert_eq!(second.status.code(), Some(1));
    let said = String::from_utf8(second.stderr).unwrap();
    assert!(said.contains("belongs to a node that is running; stop it, or choose another with --data-dir"), "{said}");
    first.kill();
    start(&data).event("node.started");
}

#[test]
fn a_node_that_listens_everywhere_tells_others_its_own_entry_among_the_seeds_unless_it_was_set() {
    let own = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let set = format!("dohle.peer.advertised=127.0.0.1:{own}");
    let as_set = format!("127.0.0.1:{own}");
    for (settings, told) in [(&[][..], format!("localhost:{own}")), (&["--set", &set][..], as_set)] {
        let data = TempDir::new().unwrap();
        let mut command = Command::new(DOHLE);
        command.args(["server", "--log", "json", "--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"]);
        command.args(["--peer-listen", &format!(":{own}"), "--seeds", &format!("localhost:{own}")]);
        command.args(settings).arg("--data-dir").arg(data.path());
        let mut server = Server::start("the server", &mut command);
        assert_eq!(server.event("node.started")["others_dial"], told.as_str());
    }
}

#[test]
fn a_port_that_is_taken_is_named() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let data = TempDir::new().unwrap();
    let output = server(&data).args(["--admin-listen", &address]).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "the same flag twice is a usage error: {said}");
    let settings = data.path().join("server.properties");
    std::fs::write(&settings, format!("dohle.admin.listen={address}\nlisteners=PLAINTEXT://127.0.0.1:0\n")).unwrap();
    let output = Command::new(DOHLE)
        .args(["server", "--config"])
        .arg(&settings)
        .args(["--peer-listen", "127.0.0.1:0", "--data-dir"])
        .arg(data.path())
        .output()
        .unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains(&format!("the admin port cannot listen on {address}: Address already in use")), "{said}");
}

#[test]
fn a_port_that_is_taken_ends_the_start_before_a_cluster_is_founded() {
    let data = TempDir::new().unwrap();
    let mut first = start(&data);
    let started = first.event("node.started");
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
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && said.contains(&format!("cannot listen on {taken}: ")), "{said}");
        // Nothing is left of that: with seeds it joins their cluster.
        let mut second = Server::start("the second server", &mut node("", &["--seeds", peer]));
        assert_eq!(&second.event("node.started")["cluster"], cluster, "{port}");
    }
}

#[test]
fn checking_a_file_tells_the_three_kinds_of_trouble_apart() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("server.properties");
    std::fs::write(&path, "log.retension.hours=168\nnum.partitions=many\nzookeeper.connect=localhost:2181\n").unwrap();
    let output = Command::new(DOHLE).args(["config", "check"]).arg(&path).output().unwrap();
    let said = String::from_utf8(output.stdout).unwrap().replace(&path.display().to_string(), "FILE");
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert_eq!(
        said.lines().take(3).collect::<Vec<_>>(),
        [
            "FILE:1: unknown key \"log.retension.hours\": did you mean log.retention.hours?",
            "FILE:2: num.partitions = \"many\": expected a whole number, at least 1",
            "FILE:3: warning: zookeeper.connect is ignored: nodes find each other by dohle.seeds instead",
        ]
    );
}

#[test]
fn asking_wrongly_is_2_and_the_version_is_printed() {
    let run = |arguments: &[&str]| Command::new(DOHLE).args(arguments).output().unwrap();
    assert_eq!(run(&["server", "--no-such-flag"]).status.code(), Some(2));
    assert_eq!(run(&["server", "--node-id", "minus one"]).status.code(), Some(2));
    assert_eq!(run(&["config", "check", "/no/such/file"]).status.code(), Some(1));
    let version = run(&["--version"]);
    let suffix = if cfg!(unoptimised) { " (unoptimised)" } else { "" };
    assert_eq!(String::from_utf8(version.stdout).unwrap(), format!("dohle {}{suffix}\n", env!("CARGO_PKG_VERSION")));
}

/// A node whose settings come as a container's do: from the environment, with ports that are free.
fn contained(work: &TempDir, volume: &TempDir) -> Command {
    let mut command = Command::new(DOHLE);
    command.args(["server", "--log", "json"]).current_dir(work.path());
    command.env("KAFKA_LOG_DIRS", volume.path()).env("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:0");
    command.env("DOHLE_PEER_LISTEN", "127.0.0.1:0").env("DOHLE_ADMIN_LISTEN", "127.0.0.1:0");
    command
}

#[test]
fn a_recreated_container_is_the_node_that_its_volume_belongs_to() {
    let volume = TempDir::new().unwrap();
    let mut clusters = Vec::new();
    for _ in 0..2 {
        let work = TempDir::new().unwrap();
        let mut server = Server::start("the server", &mut contained(&work, &volume));
        clusters.push(server.event("node.started")["cluster"].clone());
        server.stop("-TERM");
        assert_eq!(std::fs::read_dir(work.path()).unwrap().count(), 0, "nothing is left where the container began");
    }
    assert_eq!(clusters[0], clusters[1]);
}

#[test]
fn a_node_that_kept_its_metadata_apart_from_its_data_goes_on() {
    let (work, volume) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mut before = Server::start("the server", contained(&work, &volume).args(["--data-dir", "./dohle-data"]));
    let cluster = before.event("node.started")["cluster"].clone();
    before.stop("-TERM");
    let mut after = Server::start("the server", &mut contained(&work, &volume));
    after.event("node.metadata_apart");
    assert_eq!(after.event("node.started")["cluster"], cluster);
}

#[test]
fn log_level_of_a_container_is_set_by_its_environment() {
    let work = TempDir::new().unwrap();
    let mut command = contained(&work, &work);
    // Variables are told of in the order of their names: a note first, then a warning.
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
fn folders_are_told_as_anybody_finds_them() {
    let work = TempDir::new().unwrap();
    let mut server = Server::start("the server", contained(&work, &work).env("KAFKA_LOG_DIRS", "./data"));
    let told = server.event("node.started")["data_dir"].clone();
    assert_eq!(told.as_str(), work.path().join("data").to_str());
}

#[test]
fn a_log_dir_of_another_node_is_refused_before_a_cluster_is_founded() {
    let (work, volume) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let meta = "version=1\ncluster.id=Mk3OEYBSD34fcwNTJENDM2Qk\nnode.id=7\ndirectory.id=AAAAAAAAAAAAAAAAAAAAAw\n";
    std::fs::write(volume.path().join("meta.properties"), meta).unwrap();
    let output = contained(&work, &volume).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("belongs to node 7 of cluster Mk3OEYBSD34fcwNTJENDM2Qk"), "{said}");
    assert!(!volume.path().join("node.toml").exists(), "it has founded a cluster");
}
