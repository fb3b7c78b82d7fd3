//! A test cluster of real server processes on loopback ports, each with its own data directory.
//!
//! Nodes are numbered from 1, and keep their ports and directory across restarts. Clusters of concurrent tests never
//! share an address, even across test processes.
//!
//! Set `DOHLE_TEST_SERVER` to run another program that accepts the flags of `dohle server`, such as
//! `tests/clients/kafka-server.sh`. Running a test against Apache Kafka verifies that it expects Kafka's real
//! behaviour.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use dohle::kafka_wire::messages::metadata::MetadataRequest;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::harness;
use crate::health::json_at;
use crate::kafka_api::WireClient;
use crate::process::{DOHLE, Server, freeze, http_get, poll_until, send_signal};

/// The setting that keeps a frozen node from being fenced for a minute, or for 12 s if two other nodes confirm its
/// silence. A node that stops or dies is still fenced at once.
pub const LONG_SESSION: &str = "broker.session.timeout.ms=60000";

/// Dohle's default session timeout, for a test that has to wait until a session expires.
pub const SHORT_SESSION: &str = "broker.session.timeout.ms=3000";

/// The settings of every node whose test does not choose another value.
const TEST_DEFAULTS: [(&str, &str); 2] = [
    // With Dohle's default, every test of a classic group would wait three seconds for its first rebalance.
    ("group.initial.rebalance.delay.ms", "200"),
    // With Dohle's default, a node is fenced if the other tests keep it off the CPU for 600 ms. This allows it 3 s.
    ("broker.session.timeout.ms", "15000"),
];

pub struct Cluster {
    /// The server program to run, if it is not the `dohle` binary under test.
    program: Option<PathBuf>,
    nodes: Vec<Node>,
    /// The only node to list in `--seeds`. By default, all nodes are listed.
    only_seed: Option<usize>,
    settings: Vec<String>,
    dir: TempDir,
}

struct Node {
    kafka: String,
    peer: String,
    admin: String,
    /// Settings for this node only, in addition to the cluster-wide settings.
    settings: Vec<String>,
    /// The server process, or `None` while the node is down.
    server: Option<Server>,
}

impl Node {
    fn new() -> Self {
        Self { kafka: free_address(), peer: free_address(), admin: free_address(), settings: Vec::new(), server: None }
    }
}

impl Cluster {
    /// Starts a cluster of `size` nodes, and waits until all of them serve clients and list each other. `{data}` in a
    /// setting is replaced by the node's data directory, and `{kafka}` and `{peer}` by its addresses.
    pub fn start(size: usize, settings: &[&str]) -> Self {
        harness::setup("start a cluster", || Self::start_with(size, settings, |_, _| {}))
    }

    /// Starts a cluster like [`Self::start`], after calling `prepare` with each node's id and data directory.
    pub fn start_with(size: usize, settings: &[&str], prepare: impl Fn(usize, &Path)) -> Self {
        let mut cluster = Self::spawn_with(size, settings, prepare);
        cluster.wait_all_ready();
        cluster
    }

    /// Starts a single node of another server program that accepts the flags of `dohle server`.
    pub fn start_program(program: impl Into<PathBuf>) -> Self {
        Self::start_program_with(program, 1, &[])
    }

    /// Starts `size` nodes of another server program, and waits until they list each other.
    pub fn start_program_with(program: impl Into<PathBuf>, size: usize, settings: &[&str]) -> Self {
        let mut cluster = Self::new(size, settings);
        cluster.program = Some(program.into());
        harness::setup("start Kafka", || {
            (1..=size).for_each(|id| cluster.launch(id));
            cluster.wait_all_ready();
        });
        cluster
    }

    /// Starts `size` nodes without waiting for them.
    pub fn spawn(size: usize, settings: &[&str]) -> Self {
        Self::spawn_with(size, settings, |_, _| {})
    }

    fn spawn_with(size: usize, settings: &[&str], prepare: impl Fn(usize, &Path)) -> Self {
        let mut cluster = Self::new(size, settings);
        (1..=size).for_each(|id| prepare(id, &cluster.data_directory(id)));
        (1..=size).for_each(|id| cluster.launch(id));
        cluster
    }

    /// Creates a cluster without starting its nodes.
    pub fn new(size: usize, settings: &[&str]) -> Self {
        harness::acquire_process_permit();
        let nodes = (0..size).map(|_| Node::new()).collect();
        let settings = settings.iter().map(ToString::to_string).collect();
        Self { program: server_override(), only_seed: None, nodes, settings, dir: TempDir::new().unwrap() }
    }

    /// Replaces the node-specific settings of a node. They take effect at its next start.
    pub fn configure(&mut self, id: usize, settings: &[&str]) {
        self.node(id).settings = settings.iter().map(ToString::to_string).collect();
    }

    /// Adds a node, waits until it serves clients and every running node lists it, and returns its id.
    pub fn join(&mut self) -> usize {
        self.launch_another(&[]);
        let id = self.nodes.len();
        self.wait_ready(id);
        for node in self.nodes.iter().filter(|node| node.server.is_some()) {
            let is_listed = |nodes: &Value| nodes.as_array().into_iter().flatten().any(|it| it["node_id"] == id);
            poll_until("the new node is listed", || json_at(&node.admin, "node list"), is_listed);
        }
        id
    }

    /// Starts an additional node with the given settings, without waiting for it.
    pub fn launch_another(&mut self, settings: &[&str]) {
        self.nodes.push(Node::new());
        self.configure(self.nodes.len(), settings);
        self.launch(self.nodes.len());
    }

    /// Returns the value for a client's `bootstrap.servers`.
    pub fn bootstrap(&self) -> String {
        self.nodes.iter().map(|node| node.kafka.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Returns the address of a node's Kafka listener.
    pub fn kafka(&self, id: usize) -> &str {
        &self.nodes[id - 1].kafka
    }

    /// Returns the address of a node's peer port.
    pub fn peer(&self, id: usize) -> &str {
        &self.nodes[id - 1].peer
    }

    /// Returns the address of a node's admin port.
    pub fn admin(&self, id: usize) -> &str {
        &self.nodes[id - 1].admin
    }

    /// Waits until the first running node reports an active controller, and returns that controller's node id.
    pub fn active_controller(&self) -> usize {
        let running = self.nodes.iter().find(|node| node.server.is_some()).expect("no node is running");
        let status = || json_at(&running.admin, "cluster status");
        let status = poll_until("a controller is active", status, |status| status["controller"]["node_id"].is_u64());
        usize::try_from(status["controller"]["node_id"].as_u64().unwrap()).unwrap()
    }

    /// Returns a librdkafka configuration for this cluster.
    pub fn client(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.bootstrap());
        config
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, id: usize) {
        let mut server = self.node(id).server.take().expect("the node is not running");
        server.kill();
    }

    /// Suspends a node with SIGSTOP. Its ports still accept connections, but it does not respond.
    pub fn freeze(&self, id: usize) {
        harness::record_fault();
        freeze(self.pid(id));
    }

    /// Lets a frozen node continue.
    pub fn resume(&self, id: usize) {
        send_signal(self.pid(id), Signal::CONT);
    }

    /// Kills all nodes as in a power loss. Sends SIGSTOP to all of them first, so that no node sees another fail.
    pub fn kill_all(&mut self) {
        (1..=self.nodes.len()).for_each(|id| self.freeze(id));
        (1..=self.nodes.len()).for_each(|id| self.kill(id));
    }

    /// Waits for a node to exit by itself, and returns its exit code.
    pub fn wait_for_exit(&mut self, id: usize) -> Option<i32> {
        self.node(id).server.take().expect("the node was not started").wait_for_exit()
    }

    /// Starts a node that was killed or stopped, and waits until it serves clients.
    pub fn restart(&mut self, id: usize) {
        self.launch(id);
        self.wait_ready(id);
    }

    /// Assigns a new peer address to a stopped node.
    pub fn move_peer_port(&mut self, id: usize) {
        self.node(id).peer = free_address();
    }

    /// Makes node `id` the only seed for nodes that start from now on.
    pub fn set_only_seed(&mut self, id: usize) {
        self.only_seed = Some(id);
    }

    /// Stops a node with SIGTERM, and waits until it has exited cleanly.
    pub fn stop(&mut self, id: usize) {
        let mut server = self.node(id).server.take().expect("the node is not running");
        let status = server.stop(Signal::TERM);
        let code = status.code();
        // A JVM exits with status 143 after SIGTERM. Dohle exits with 0.
        assert!(code == Some(0) || self.program.is_some() && code == Some(143), "node {id} stopped with {status}");
    }

    /// Waits until `condition` returns true. Fails if the first running node exits in the meantime.
    pub fn wait_until(&mut self, what: &str, condition: impl FnMut() -> bool) {
        let mut servers = self.nodes.iter_mut().filter_map(|node| node.server.as_mut());
        servers.next().expect("no node is running").wait_until(what, condition);
    }

    /// Waits for the next event called `name` in a node's log, and returns it.
    pub fn wait_for_event(&mut self, id: usize, name: &str) -> Value {
        self.node(id).server.as_mut().expect("the node is not running").wait_for_event(name)
    }

    /// Returns a node's unread log events, up to and including the next one called `name`.
    pub fn events_until(&mut self, id: usize, name: &str) -> Vec<Value> {
        self.node(id).server.as_mut().expect("the node is not running").events_until(name)
    }

    /// Returns all lines that a running node has logged.
    pub fn log(&self, id: usize) -> Vec<String> {
        self.nodes[id - 1].server.as_ref().expect("the node is not running").log()
    }

    /// Returns whether a running node has logged that it fences a node. A pause of a few seconds can cause that.
    pub fn has_fenced_node(&self) -> bool {
        let servers = self.nodes.iter().filter_map(|node| node.server.as_ref());
        servers.flat_map(Server::log).any(|line| line.contains(r#""node.fencing""#))
    }

    /// Returns the process id of a running node.
    pub fn pid(&self, id: usize) -> u32 {
        self.nodes[id - 1].server.as_ref().expect("the node is not running").id()
    }

    /// Returns the directory of a partition's replica on a node.
    pub fn partition_dir(&self, id: usize, partition: &str) -> PathBuf {
        self.data_directory(id).join("log").join(partition)
    }

    /// Starts a node that was killed or stopped, and does not wait for it.
    pub fn launch(&mut self, id: usize) {
        let directory = self.data_directory(id);
        std::fs::create_dir_all(&directory).unwrap();
        let is_seed = |id: usize| self.only_seed.is_none_or(|seed| seed == id);
        let seed_nodes = (1..).zip(&self.nodes).filter(|(id, _)| is_seed(*id));
        let seeds: Vec<_> = seed_nodes.map(|(_, node)| node.peer.clone()).collect();
        let node = &self.nodes[id - 1];
        let mut command = Command::new(self.program.as_deref().unwrap_or(DOHLE.as_ref()));
        // These variables control the tests. A node would reject them as unknown settings.
        command
            .env_remove("DOHLE_KILLS")
            .env_remove("DOHLE_RECOVERY_MIB")
            .env_remove("DOHLE_SEED")
            .env_remove("DOHLE_STARTS")
            .env_remove("DOHLE_TEST_SERVER");
        command.args(["server", "--log", "json", "--listen", &node.kafka]);
        command.args(["--peer-listen", &node.peer, "--admin-listen", &node.admin]);
        command.arg("--data-dir").arg(&directory);
        if self.nodes.len() > 1 || self.only_seed.is_some() {
            command.args(["--seeds", &seeds.join(",")]);
        }
        for (key, value) in TEST_DEFAULTS {
            let prefix = format!("{key}=");
            if !self.settings.iter().chain(&node.settings).any(|setting| setting.starts_with(&prefix)) {
                command.args(["--set", &format!("{prefix}{value}")]);
            }
        }
        for setting in self.settings.iter().chain(&node.settings) {
            let setting = setting.replace("{kafka}", &node.kafka).replace("{peer}", &node.peer);
            command.args(["--set", &setting.replace("{data}", directory.to_str().unwrap())]);
        }
        let name = format!("{} {id}", if self.program.is_some() { "Kafka" } else { "node" });
        self.node(id).server = Some(Server::start(&name, &mut command));
    }

    /// Waits until a node's `/readyz` succeeds and its Metadata response lists the node as a broker.
    pub fn wait_ready(&mut self, id: usize) {
        let address = &self.nodes[id - 1].kafka;
        let mut config = ClientConfig::new();
        // Silence librdkafka, because refused connections are expected while the node starts.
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
        let server = node.server.as_mut().expect("the node was not started");
        server.wait_until(&format!("node {id} serves clients"), is_ready);
    }

    /// Waits until every node serves clients and lists all nodes as brokers.
    pub fn wait_all_ready(&mut self) {
        let size = self.nodes.len();
        (1..=size).for_each(|id| self.wait_ready(id));

        // A node that was ready early may not have applied the unfencing of a later one yet.
        if size > 1 {
            for node in &self.nodes {
                poll_until("the node lists all brokers", || count_brokers(&node.kafka), |count| *count == Some(size));
            }
        }
    }

    fn node(&mut self, id: usize) -> &mut Node {
        &mut self.nodes[id - 1]
    }

    pub fn data_directory(&self, id: usize) -> PathBuf {
        self.dir.path().join(id.to_string())
    }
}

/// Returns the number of brokers that the node at `address` lists, or `None` if it does not respond.
fn count_brokers(address: &str) -> Option<usize> {
    let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
    let mut wire = WireClient::try_connect(address).ok()?;
    Some(wire.try_call(12, &request)?.brokers.len())
}

/// Returns the program that `DOHLE_TEST_SERVER` selects instead of `dohle`, if any.
pub fn server_override() -> Option<PathBuf> {
    std::env::var_os("DOHLE_TEST_SERVER").map(PathBuf::from)
}

/// Returns a loopback address unique to this process, by encoding the 22-bit Linux pid in the 127.0.0.0/8 range.
pub fn loopback_host() -> String {
    let pid = std::process::id();
    format!("127.{}.{}.{}", (pid >> 14) & 255, (pid >> 6) & 255, (pid & 63) << 2 | 1)
}

/// Returns an unused address that stays free while its node is down. The port is below the ephemeral range, so a client
/// socket cannot take it.
pub fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(20_000);
    let host = loopback_host();
    loop {
        let address = format!("{host}:{}", NEXT.fetch_add(1, Ordering::Relaxed));

        // A process that another test is starting inherits this socket until its `exec`. The socket must not listen,
        // because it would then keep the node from binding the address.
        let probe = TcpSocket::new_v4().unwrap();
        probe.set_reuseaddr(true).unwrap();
        if probe.bind(address.parse().unwrap()).is_ok() {
            return address;
        }
    }
}
