//! A node as whoever supervises it sees it: a service manager, a health check, a library that starts it for a test.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use tempfile::TempDir;

use crate::cluster::free_address;
use crate::process::{DOHLE, Server, TIMEOUT};
use crate::server::server;

/// What a service manager hears of a node: a socket, and the server that was told of it.
fn supervised(data: &TempDir) -> (UnixDatagram, Server) {
    let path = data.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let server = Server::start("the server", server(data).env("NOTIFY_SOCKET", &path));
    (socket, server)
}

fn heard(socket: &UnixDatagram) -> String {
    let mut state = [0; 256];
    let length = socket.recv(&mut state).unwrap();
    String::from_utf8(state[..length].to_vec()).unwrap()
}

#[test]
fn a_service_manager_hears_when_the_node_is_ready_and_when_it_stops() {
    let data = TempDir::new().unwrap();
    let (socket, mut server) = supervised(&data);
    assert_eq!(heard(&socket), "READY=1");
    let admin = server.event("node.started")["admin"].clone();
    let health = || Command::new(DOHLE).args(["health", "--admin", admin.as_str().unwrap()]).output().unwrap();
    assert_eq!((health().status.code(), health().stdout), (Some(0), b"ready\n".to_vec()));
    // What libraries wait for that start Kafka for a test.
    let ready = server.event("node.ready")["message"].clone();
    for sentence in ["Transitioning from RECOVERY to RUNNING", "Kafka Server started"] {
        assert!(ready.as_str().unwrap().contains(sentence), "{ready}");
    }
    server.stop("-TERM");
    assert_eq!(heard(&socket), "STOPPING=1");
    assert_eq!(health().status.code(), Some(3));
}

#[test]
fn a_node_that_waits_for_its_cluster_is_not_healthy_and_says_why() {
    let data = TempDir::new().unwrap();
    let (nobody, admin) = (free_address(), free_address());
    let mut command = Command::new(DOHLE);
    command.args(["server", "--log", "json", "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]);
    command.args(["--seeds", &nobody, "--admin-listen", &admin, "--data-dir"]).arg(data.path());
    let mut server = Server::start("the server", &mut command);
    // Like a health check in a container, it finds the port in the environment that started the node.
    let health = || Command::new(DOHLE).arg("health").env("DOHLE_ADMIN_LISTEN", &admin).output().unwrap();
    server.until("the admin port answers", || health().status.code() == Some(1));
    let said = String::from_utf8(health().stderr).unwrap();
    assert!(said.starts_with("dohle: the node is not ready: it waits for «cluster found», «"), "{said}");
}

#[test]
fn a_node_whose_seed_is_a_port_for_kafka_clients_says_so_at_once() {
    let (data, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mut running = Server::start("the other", &mut server(&other));
    let kafka = running.event("node.started")["kafka"].clone();
    let mut command = server(&data);
    let mut waiting = Server::start("the server", command.args(["--seeds", kafka.as_str().unwrap()]));
    let missing = waiting.event("bootstrap.waiting")["missing"].clone();
    assert!(missing.as_str().unwrap().ends_with(" is a port for Kafka clients: seeds are peer ports"), "{missing}");
}

#[test]
fn only_an_unoptimised_binary_warns_about_its_speed() {
    let data = TempDir::new().unwrap();
    let events = Server::start("the server", &mut server(&data)).events_until("node.ready");
    let warnings: Vec<_> = events.iter().filter(|event| event["event"] == "process.unoptimised_build").collect();
    assert_eq!(warnings.len(), usize::from(cfg!(unoptimised)), "{events:?}");
    assert!(warnings.iter().all(|event| event["level"] == "WARN" && event.to_string().contains("deploy/install.sh")));
}
