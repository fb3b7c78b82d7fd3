//! A cluster of real server processes on loopback ports, each in a directory of its own: started, killed, restarted.
//!
//! `DOHLE_TEST_SERVER` names another program that takes the flags of `dohle server`, such as
//! `tests/clients/kafka-server.sh`: a test that Apache Kafka passes judges Dohle by what Kafka does, and not by what
//! the author of the test believed.
//!
//! Invariants: nodes are numbered from 1; a node that is restarted has the ports and the directory it had before;
//! clusters of tests that run side by side, in one process or in several, never meet.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness;
use crate::health::json_at;
use crate::process::{DOHLE, Server, http_get, look_until};

pub struct Cluster {
    /// What runs instead of the Dohle that was built with these tests.
    program: Option<PathBuf>,
    nodes: Vec<Node>,
    /// The node that the others are told of when they start, if that is only one.
    only_seed: Option<usize>,
    settings: Vec<String>,
    folder: TempDir,
}

struct Node {
    kafka: String,
    peer: String,
    admin: String,
    /// Settings besides those that all nodes have.
    settings: Vec<String>,
    /// Nothing after a kill.
    server: Option<Server>,
}

impl Node {
    fn new() -> Self {
        Self { kafka: free_address(), peer: free_address(), admin: free_address(), settings: Vec::new(), server: None }
    }
}

impl Cluster {
    /// Starts `size` nodes that form one cluster, and waits until every one of them serves clients. In a setting,
    /// `{data}` is the folder of the node.
    pub fn start(size: usize, settings: &[&str]) -> Self {
        harness::setup("start a cluster", || Self::start_in(size, settings, |_, _| {}))
    }

    /// The same, once the folder of each node was prepared.
    pub fn start_in(size: usize, settings: &[&str], prepare: impl Fn(usize, &Path)) -> Self {
        let mut cluster = Self::launched_in(size, settings, prepare);
        (1..=size).for_each(|id| cluster.until_ready(id));
        cluster
    }

    /// One node of another server that takes our flags.
    pub fn of_program(program: impl Into<PathBuf>) -> Self {
        let mut cluster = Self::planned(1, &[]);
        cluster.program = Some(program.into());
        harness::setup("start Kafka", || cluster.restart(1));
        cluster
    }

    /// Starts `size` nodes and waits for nothing.
    pub fn launched(size: usize, settings: &[&str]) -> Self {
        Self::launched_in(size, settings, |_, _| {})
    }

    fn launched_in(size: usize, settings: &[&str], prepare: impl Fn(usize, &Path)) -> Self {
        let mut cluster = Self::planned(size, settings);
        (1..=size).for_each(|id| prepare(id, &cluster.data_directory(id)));
        (1..=size).for_each(|id| cluster.launch(id));
        cluster
    }

    /// Nodes of which none runs yet.
    pub fn planned(size: usize, settings: &[&str]) -> Self {
        harness::acquire_process_permit();
        let nodes = (0..size).map(|_| Node::new()).collect();
        let settings = settings.iter().map(ToString::to_string).collect();
        Self { program: other_server(), only_seed: None, nodes, settings, folder: TempDir::new().unwrap() }
    }

    /// Gives one node settings of its own, from its next start on.
    pub fn configure(&mut self, id: usize, settings: &[&str]) {
        self.node(id).settings = settings.iter().map(ToString::to_string).collect();
    }

    /// Has one more node join, and waits until it serves clients and all who run know it; returns its number.
    pub fn join(&mut self) -> usize {
        self.launch_another(&[]);
        let id = self.nodes.len();
        self.until_ready(id);
        for node in self.nodes.iter().filter(|node| node.server.is_some()) {
            let is_listed = |nodes: &Value| nodes.as_array().into_iter().flatten().any(|it| it["node_id"] == id);
            look_until("the new node is known", || json_at(&node.admin, "node list"), is_listed);
        }
        id
    }

    /// Starts one more node with settings of its own, and does not wait for it.
    pub fn launch_another(&mut self, settings: &[&str]) {
        self.nodes.push(Node::new());
        self.configure(self.nodes.len(), settings);
        self.launch(self.nodes.len());
    }

    /// The addresses at which clients find the cluster.
    pub fn bootstrap(&self) -> String {
        self.nodes.iter().map(|node| node.kafka.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Where a node's Kafka port is.
    pub fn kafka(&self, id: usize) -> &str {
        &self.nodes[id - 1].kafka
    }

    /// Where a node's admin port is.
    pub fn admin(&self, id: usize) -> &str {
        &self.nodes[id - 1].admin
    }

    /// The node whose controller is the active one, as a node that runs says.
    pub fn active(&self) -> usize {
        let asked = self.nodes.iter().find(|node| node.server.is_some()).expect("a node runs");
        let status = || json_at(&asked.admin, "cluster status");
        let status = look_until("a controller is active", status, |status| status["controller"]["node_id"].is_u64());
        usize::try_from(status["controller"]["node_id"].as_u64().unwrap()).unwrap()
    }

    /// Settings of a client of this cluster.
    pub fn client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.bootstrap());
        config
    }

    /// `kill -9`.
    pub fn kill(&mut self, id: usize) {
        let mut server = self.node(id).server.take().expect("a node that runs is killed");
        server.kill();
    }

    /// Kills all nodes as a power loss would: they are frozen first, so that none sees another die.
    pub fn kill_all(&mut self) {
        let processes = (1..=self.nodes.len()).map(|id| self.process(id).to_string());
        assert!(Command::new("kill").arg("-STOP").args(processes).status().unwrap().success());
        (1..=self.nodes.len()).for_each(|id| self.kill(id));
    }

    /// Waits for a node to exit by itself, and returns its exit code.
    pub fn wait_for_exit(&mut self, id: usize) -> Option<i32> {
        self.node(id).server.take().expect("the node was started").wait_for_exit()
    }

    /// Starts a node that was killed or stopped, and waits until it serves clients.
    pub fn restart(&mut self, id: usize) {
        self.launch(id);
        self.until_ready(id);
    }

    /// Has a node that does not run listen for others somewhere else when it is back.
    pub fn move_peer_port(&mut self, id: usize) {
        self.node(id).peer = free_address();
    }

    /// Has nodes be told of this one alone when they start.
    pub fn know_only(&mut self, id: usize) {
        self.only_seed = Some(id);
    }

    /// Asks a node to stop, as a supervisor does, and waits until it has.
    pub fn stop(&mut self, id: usize) {
        let mut server = self.node(id).server.take().expect("a node that runs is stopped");
        let status = server.stop("-TERM");
        let code = status.code();
        // 143 is how a JVM reports that it was asked; Dohle says 0.
        assert!(code == Some(0) || other_server().is_some() && code == Some(143), "node {id} stopped with {status}");
    }

    /// Waits until `what` holds, for which a node has to run.
    pub fn until(&mut self, what: &str, holds: impl FnMut() -> bool) {
        let mut servers = self.nodes.iter_mut().filter_map(|node| node.server.as_mut());
        servers.next().expect("a node of the cluster runs").until(what, holds);
    }

    /// Reads a node's log up to an event.
    pub fn event(&mut self, id: usize, name: &str) -> Value {
        self.node(id).server.as_mut().expect("a node that is listened to runs").event(name)
    }

    /// All that comes in a node's log up to an event.
    pub fn events_until(&mut self, id: usize, name: &str) -> Vec<Value> {
        self.node(id).server.as_mut().expect("a node that is listened to runs").events_until(name)
    }

    /// The process of a node that runs.
    pub fn process(&self, id: usize) -> u32 {
        self.nodes[id - 1].server.as_ref().expect("a node that is asked about runs").id()
    }

    /// Where a node keeps a partition.
    pub fn partition_folder(&self, id: usize, partition: &str) -> PathBuf {
        self.data_directory(id).join("log").join(partition)
    }

    /// Starts a node that was killed or stopped, and does not wait for it.
    pub fn launch(&mut self, id: usize) {
        let directory = self.data_directory(id);
        std::fs::create_dir_all(&directory).unwrap();
        let is_told = |id: usize| self.only_seed.is_none_or(|seed| seed == id);
        let known = (1..).zip(&self.nodes).filter(|(id, _)| is_told(*id));
        let seeds: Vec<_> = known.map(|(_, node)| node.peer.clone()).collect();
        let node = &self.nodes[id - 1];
        let mut command = Command::new(self.program.as_deref().unwrap_or(DOHLE.as_ref()));
        // What is for a test is no setting of a node, which would refuse it as one.
        command
            .env_remove("DOHLE_KILLS")
            .env_remove("DOHLE_RECOVERY_MIB")
            .env_remove("DOHLE_SEED")
            .env_remove("DOHLE_STARTS")
            .env_remove("DOHLE_TEST_SERVER");
        command.args(["server", "--log", "json", "--listen", &node.kafka]);
        command.args(["--peer-listen", &node.peer, "--admin-listen", &node.admin]);
        command.arg("--data-dir").arg(&directory);
        if self.nodes.len() > 1 {
            command.args(["--seeds", &seeds.join(",")]);
        }
        // With the default, every test of a classic group would wait three seconds for its first rebalance.
        if !self.settings.iter().chain(&node.settings).any(|it| it.starts_with("group.initial.rebalance.delay.ms=")) {
            command.args(["--set", "group.initial.rebalance.delay.ms=200"]);
        }
        for setting in self.settings.iter().chain(&node.settings) {
            command.args(["--set", &setting.replace("{data}", directory.to_str().unwrap())]);
        }
        let name = format!("{} {id}", if self.program.is_some() { "Kafka" } else { "node" });
        self.node(id).server = Some(Server::start(&name, &mut command));
    }

    /// A node is ready when its probe says so, and when it is among the brokers that it tells clients about.
    pub fn until_ready(&mut self, id: usize) {
        let address = &self.nodes[id - 1].kafka;
        let mut config = ClientConfig::new();
        // While a node starts it refuses connections, which is no news.
        config.set("bootstrap.servers", address).set("log_level", "0").set("reconnect.backoff.max.ms", "100");
        let client: BaseConsumer = config.create().unwrap();
        let has_probe = self.program.is_none();
        let node = self.node(id);
        let admin = node.admin.clone();
        let is_ready = || {
            let probe = || http_get(&admin, "/readyz").is_ok_and(|(status, _)| status == 200);
            (!has_probe || probe())
                && client.fetch_metadata(None, Duration::from_secs(1)).is_ok_and(|metadata| {
                    let mut brokers = metadata.brokers().iter();
                    brokers.any(|broker| usize::try_from(broker.id()) == Ok(id))
                })
        };
        let server = node.server.as_mut().expect("a node that was launched runs");
        server.until(&format!("node {id} serves clients"), is_ready);
    }

    fn node(&mut self, id: usize) -> &mut Node {
        &mut self.nodes[id - 1]
    }

    /// The folder of a node.
    pub fn data_directory(&self, id: usize) -> PathBuf {
        self.folder.path().join(id.to_string())
    }
}

/// The program that stands in for `dohle`, if the caller wants one.
fn other_server() -> Option<PathBuf> {
    std::env::var_os("DOHLE_TEST_SERVER").map(PathBuf::from)
}

/// A host of this test process alone. All of 127/8 is loopback on Linux, and a process id has 22 bits.
pub fn own_host() -> String {
    let process = std::process::id();
    format!("127.{}.{}.{}", (process >> 14) & 255, (process >> 6) & 255, (process & 63) << 2 | 1)
}

/// An address that nobody listens on, and that nobody else will take while its node is down: its port lies below those
/// that the system gives to clients, one of which might otherwise hold a dead node's port.
pub fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(20_000);
    let host = own_host();
    loop {
        let address = format!("{host}:{}", NEXT.fetch_add(1, Ordering::Relaxed));
        if TcpListener::bind(&address).is_ok() {
            return address;
        }
    }
}
