//! Tests of the signals that supervisors rely on: systemd notifications, `dohle health` and startup log lines.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::cluster::free_address;
use crate::process::{DOHLE, Server, TIMEOUT};
use crate::server::server;

/// Starts a server with `NOTIFY_SOCKET` set, and returns the socket and the server.
fn start_supervised(data: &TempDir) -> (UnixDatagram, Server) {
    let path = data.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let server = Server::start("the server", server(data).env("NOTIFY_SOCKET", &path));
    (socket, server)
}

fn receive_state(socket: &UnixDatagram) -> String {
    let mut state = [0; 256];
    let length = socket.recv(&mut state).unwrap();
    String::from_utf8(state[..length].to_vec()).unwrap()
}

#[test]
fn the_service_manager_is_notified_of_readiness_and_shutdown() {
    let data = TempDir::new().unwrap();
    let (socket, mut server) = start_supervised(&data);
    assert_eq!(receive_state(&socket), "READY=1");
    let admin = server.wait_for_event("node.started")["admin"].clone();
    assert_eq!(server.wait_for_event("console.opened")["url"], format!("http://{}/", admin.as_str().unwrap()));
    let health = || Command::new(DOHLE).args(["health", "--admin", admin.as_str().unwrap()]).output().unwrap();
    assert_eq!((health().status.code(), health().stdout), (Some(0), b"ready\n".to_vec()));
    // Libraries that start Kafka for tests wait for these log lines.
    let ready = server.wait_for_event("node.ready")["message"].clone();
    for marker in ["Transitioning from RECOVERY to RUNNING", "Kafka Server started"] {
        assert!(ready.as_str().unwrap().contains(marker), "{ready}");
    }
    server.stop(Signal::TERM);
    assert_eq!(receive_state(&socket), "STOPPING=1");
    assert_eq!(health().status.code(), Some(3));
}

#[test]
fn health_reports_why_a_node_without_a_cluster_is_not_ready() {
    let data = TempDir::new().unwrap();
    let (dead_seed, admin) = (free_address(), free_address());
    let mut command = Command::new(DOHLE);
    command.args(["server", "--log", "json", "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]);
    command.args(["--seeds", &dead_seed, "--admin-listen", &admin, "--data-dir"]).arg(data.path());
    let mut server = Server::start("the server", &mut command);
    // As in a container health check, the command reads the admin address from the server's environment variable.
    let health = || Command::new(DOHLE).arg("health").env("DOHLE_ADMIN_LISTEN", &admin).output().unwrap();
    server.wait_until("the admin port responds", || health().status.code() == Some(1));
    let stderr = String::from_utf8(health().stderr).unwrap();
    assert!(
        stderr.starts_with("error: node is not ready, because it has not formed or joined a cluster yet"),
        "{stderr}"
    );
}

#[test]
fn a_seed_that_is_a_kafka_port_is_reported_immediately() {
    let (data, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mut running = Server::start("the other", &mut server(&other));
    let kafka = running.wait_for_event("node.started")["kafka"].clone();
    let mut command = server(&data);
    let mut waiting = Server::start("the server", command.args(["--seeds", kafka.as_str().unwrap()]));
    let missing = waiting.wait_for_event("bootstrap.waiting")["missing"].clone();
    assert!(missing.as_str().unwrap().ends_with(" is a Kafka client port; a seed needs a peer port"), "{missing}");
}

#[test]
fn only_an_unoptimised_binary_warns_about_its_speed() {
    let data = TempDir::new().unwrap();
    let events = Server::start("the server", &mut server(&data)).events_until("node.ready");
    let warnings: Vec<_> = events.iter().filter(|event| event["event"] == "process.unoptimised_build").collect();
    assert_eq!(warnings.len(), usize::from(cfg!(unoptimised)), "{events:?}");
    assert!(warnings.iter().all(|event| event["level"] == "WARN" && event.to_string().contains("deploy/install.sh")));
}
