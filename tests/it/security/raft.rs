//! Tests that work whose cost a client chooses does not run on the main thread, which runs Raft.
//!
//! The tests compare that thread's CPU time with the whole process's, so the speed of the machine does not matter.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use dohle::grpc::admin::DeleteTopicRequest;
use dohle::grpc::admin::topics_client::TopicsClient;
use dohle::kafka_wire::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use futures_util::future::join_all;
use tempfile::TempDir;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::admin::TestNode;
use super::peers::{OPEN_CLIENTS, SECRET_FILE, Secret};
use crate::cluster::Cluster;
use crate::kafka_api::{WireClient, create, topic};

/// The CPU time that a test makes the node spend, in ticks of 10 ms.
const WORK_TICKS: u64 = 100;

/// Measures the CPU time of a node from the moment of its creation.
struct CpuMeter {
    pid: u32,
    process_start: u64,
    main_thread_start: u64,
}

impl CpuMeter {
    fn start(pid: u32) -> Self {
        Self { pid, process_start: process_ticks(pid), main_thread_start: main_thread_ticks(pid) }
    }

    fn needs_more_work(&self) -> bool {
        process_ticks(self.pid) - self.process_start < WORK_TICKS
    }

    /// The main thread still accepts peers' connections and receives commands, so its share is not zero.
    #[track_caller]
    fn assert_other_threads_did_the_work(&self) {
        let main_thread = main_thread_ticks(self.pid) - self.main_thread_start;
        let process = process_ticks(self.pid) - self.process_start;
        println!("Raft's thread used {main_thread} of {process} ticks");
        assert!(main_thread * 3 < process * 2, "Raft's thread did most of the work");
    }
}

pub(super) fn process_ticks(pid: u32) -> u64 {
    read_ticks(&format!("/proc/{pid}/stat"))
}

pub(super) fn main_thread_ticks(pid: u32) -> u64 {
    read_ticks(&format!("/proc/{pid}/task/{pid}/stat"))
}

/// Returns the sum of `utime` and `stime`.
fn read_ticks(path: &str) -> u64 {
    let stat = std::fs::read_to_string(path).unwrap();
    let (_, after_name) = stat.rsplit_once(") ").unwrap();
    after_name.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
}

async fn start_locked_node() -> (TestNode, Channel) {
    let node = TestNode::start_with_log_level(TempDir::new().unwrap(), &["dohle.secure=true"], "info");
    let channel = Endpoint::from_shared(format!("http://{}", node.admin)).unwrap().connect().await.unwrap();
    (node, channel)
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_admin_requests_do_not_run_on_rafts_thread() {
    let (node, channel) = start_locked_node().await;
    let check = async |_| {
        let mut request = Request::new(HealthCheckRequest::default());
        for _ in 0..300 {
            request.metadata_mut().append("a", "b".parse().unwrap());
        }
        // The port closes a connection that does not log in, which may fail a check.
        drop(HealthClient::new(channel.clone()).check(request).await);
    };
    let meter = CpuMeter::start(node.server.id());
    while meter.needs_more_work() {
        join_all((0..50).map(&check)).await;
    }
    meter.assert_other_threads_did_the_work();
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_admin_requests_do_not_run_on_rafts_thread() {
    let (node, channel) = start_locked_node().await;
    let authorization = node.create_user("nobody");
    let meter = CpuMeter::start(node.server.id());
    while meter.needs_more_work() {
        let mut request = Request::new(DeleteTopicRequest { name: "\u{1}".repeat(100_000), ..Default::default() });
        request.metadata_mut().insert("authorization", authorization.parse().unwrap());
        assert!(TopicsClient::new(channel.clone()).delete(request).await.is_err());
    }
    meter.assert_other_threads_did_the_work();
}

#[test]
fn misspelled_settings_are_not_validated_on_rafts_thread() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    // The shorter name is about as long as the known ones, so it is compared with many of them.
    for (name_bytes, topics) in [(24, 200), (32_000, 5)] {
        let name = "x".repeat(name_bytes);
        let setting =
            CreatableTopicConfig { name: name.as_str().into(), value: Some("x".into()), ..Default::default() };
        let misspelled = |index| CreatableTopic { configs: vec![setting.clone()], ..topic(&format!("t{index}"), 1, 1) };
        let meter = CpuMeter::start(cluster.pid(1));
        while meter.needs_more_work() {
            let outcomes = create(&mut wire, (0..topics).map(misspelled).collect(), true);
            assert!(outcomes.iter().all(|(_, code)| code.is_error()));
        }
        meter.assert_other_threads_did_the_work();
    }
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&u16::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

/// Returns a TLS 1.3 ClientHello that makes a peer port compute a shared key and a signature.
fn client_hello() -> Vec<u8> {
    let extensions: [&[u8]; 7] = [
        &[0, 43, 0, 3, 2, 3, 4],              // supported_versions: TLS 1.3
        &[0, 10, 0, 4, 0, 2, 0, 29],          // supported_groups: X25519
        &[0, 13, 0, 4, 0, 2, 8, 7],           // signature_algorithms: Ed25519
        &[0, 19, 0, 2, 1, 2],                 // client_certificate_type: raw public key
        &[0, 20, 0, 2, 1, 2],                 // server_certificate_type: raw public key
        &[0, 51, 0, 38, 0, 36, 0, 29, 0, 32], // key_share, followed by the key
        &[9; 32],
    ];
    // The version and the random bytes are followed by no session id, two cipher suites and no compression.
    let hello: [&[u8]; 4] = [&[3, 3], &[7; 32], &[0, 0, 4, 0x13, 1, 0x13, 2, 1, 0], &with_length(&extensions.concat())];
    let message = [vec![1, 0], with_length(&hello.concat())].concat();
    [vec![HANDSHAKE_RECORD, 3, 1], with_length(&message)].concat()
}

const HANDSHAKE_RECORD: u8 = 0x16;

#[test]
fn tls_handshakes_of_the_peer_port_do_not_run_on_rafts_thread() {
    let secret = Secret::create();
    let prepare = |_, data: &Path| secret.copy_to(data, "shared.secret");
    let cluster = Cluster::start_with(1, &[SECRET_FILE, OPEN_CLIENTS], prepare);
    // A fingerprint is not secret, because every node sends it in plaintext.
    let fingerprint = u64::from_str_radix(&secret.run("show"), 16).unwrap();
    let request = [vec![0xd4, 1], fingerprint.to_be_bytes().to_vec(), client_hello()].concat();
    let meter = CpuMeter::start(cluster.pid(1));
    while meter.needs_more_work() {
        let mut stream = TcpStream::connect(cluster.peer(1)).unwrap();
        stream.write_all(&request).unwrap();
        let mut response = [0; 2];
        stream.read_exact(&mut response).unwrap();
        assert_eq!(response, [0, HANDSHAKE_RECORD], "the node should select the secret, and send a ServerHello");
    }
    meter.assert_other_threads_did_the_work();
}
