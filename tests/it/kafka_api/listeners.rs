//! Tests of brokers with several listeners. A client must receive the addresses for the listener that it uses.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use dohle::kafka_wire::messages::metadata::MetadataRequest;
use tempfile::TempDir;

use super::wire::WireClient;
use crate::cluster::free_address;
use crate::process::{DOHLE, Server, http_get};

#[test]
fn metadata_advertises_the_listener_that_the_client_used() {
    let data = TempDir::new().unwrap();
    let inside: SocketAddr = free_address().parse().unwrap();
    let outside = TcpListener::bind("[::1]:0").unwrap().local_addr().unwrap();
    let mut command = Command::new(DOHLE);
    command.args(["server", "--log", "json", "--peer-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"]);
    command.args(["--listen", &format!("INSIDE://{inside},OUTSIDE://{outside}")]);
    command.args(["--set", "listener.security.protocol.map=INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT"]);
    let mut server = Server::start("the server", command.arg("--data-dir").arg(data.path()));
    let started = server.wait_for_event("node.started");
    let admin = started["admin"].as_str().unwrap();
    server.wait_until("the node is ready", || http_get(admin, "/readyz").is_ok_and(|(status, _)| status == 200));
    for address in [inside, outside] {
        let metadata = WireClient::connect(&address.to_string()).call_latest(&MetadataRequest::default());
        let advertised: Vec<_> = metadata.brokers.iter().map(|broker| (broker.host.as_str(), broker.port)).collect();
        assert_eq!(advertised, [(address.ip().to_string().as_str(), i32::from(address.port()))]);
    }
}
