//! A node as whoever supervises it sees it: a service manager, a health check, a library that starts it for a test.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::cluster::free_address;
use crate::process::{DOHLE, PATIENCE, Server, look_until};
use crate::server::server;

/// What a service manager hears of a node: a socket, and the server that was told of it.
fn supervised(data: &TempDir) -> (UnixDatagram, Server) {
    let path = data.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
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

/// Whoever starts a broker for each test waits for it each time. Other work of the machine, or a slow disk, may slow a
/// start down; nothing speeds one up.
#[test]
fn a_node_is_ready_a_tenth_of_a_second_after_its_process_starts() {
    let time = || {
        let data = TempDir::new_in("/dev/shm").unwrap();
        let start = Instant::now();
        let (socket, _server) = supervised(&data);
        assert_eq!(heard(&socket), "READY=1");
        start.elapsed()
    };
    look_until("a start is quick", time, |took| *took < Duration::from_millis(100));
}
