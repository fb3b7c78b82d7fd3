//! Manages the lab's nodes: server processes on the loopback interface, with their data in a temporary directory.
//!
//! No process outlives the lab (see `host/children.rs`). The directory is deleted on exit, unless `keep_dir` was
//! called.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::node::{CUT_OFF, RECONNECT};
use crate::admin_cli::Operator;
use crate::base::World;
use crate::base::disk::OpenMode;
use crate::base::error::HintedError;
use crate::base::ids::NodeId;
use crate::cli_core::error::CliError;
use crate::cli_core::lab_manifest::{LAB_DIR_PREFIX, LabManifest, ManifestNode};
use crate::cli_core::temp_dir::TempDir;
use crate::client::ClientError;
use crate::grpc::split_hints;
use crate::host::{self, Child, ChildExit};

/// Maximum number of bytes that the lab reads from a node's log at a time, so that debug logging cannot stall it.
const MAX_LAB_LOG_READ_BYTES: u64 = 256 * 1024;

/// The initial number of nodes.
const INITIAL_NODES: i32 = 3;

/// The interval between readiness probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The timeout for one readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for the cluster to accept an admin operation or become healthy. The timeout is long because an
/// overloaded machine can cause many controller elections in a row.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of log lines shown when a node exits unexpectedly or does not become ready.
const LOG_TAIL_LINES: usize = 12;

/// The Kafka port of node 1, and the distance to that of the next node. The peer and admin ports follow each of them.
const DEFAULT_PORT: u16 = 9092;
const DEFAULT_PORT_STEP: u16 = 100;

/// The options that apply to all nodes of a lab.
#[derive(Clone, Copy, Default)]
pub(super) struct NodeOptions {
    /// Whether a new node uses its default ports if they are free.
    pub(super) prefers_default_ports: bool,
    /// The `key=value` settings of each node.
    pub(super) settings: &'static [&'static str],
    /// Whether the nodes share an object store in the lab's directory.
    pub(super) has_store: bool,
}

pub(super) struct LabNodes {
    world: World,
    options: NodeOptions,
    nodes: BTreeMap<NodeId, NodeProcess>,
    // Declared after `nodes`, so that the processes are killed before the directory is deleted.
    dir: TempDir,
}

struct NodeProcess {
    kafka: String,
    peer: String,
    admin: String,
    child: Option<Child>,
}

impl NodeProcess {
    fn new(addresses: &[String]) -> Self {
        match addresses {
            [kafka, peer, admin] => {
                Self { kafka: kafka.clone(), peer: peer.clone(), admin: admin.clone(), child: None }
            }
            _ => unreachable!("each node has exactly three addresses"),
        }
    }

    fn listens_on(&self, address: &String) -> bool {
        [&self.kafka, &self.peer, &self.admin].contains(&address)
    }
}

impl LabNodes {
    /// Starts the initial nodes without waiting for them to become ready.
    pub(super) async fn start(world: &World, options: NodeOptions) -> Result<Self, LabError> {
        let dir = TempDir::create(world, LAB_DIR_PREFIX).map_err(io_error("create a temporary directory"))?;
        let mut nodes = Self { world: world.clone(), options, nodes: BTreeMap::new(), dir };
        if options.has_store {
            world.disk.create_dir(&nodes.store_dir()).map_err(io_error("create the directory of the object store"))?;
        }
        for node in (1..=INITIAL_NODES).map(NodeId) {
            nodes.assign_addresses(node).await?;
        }
        for node in nodes.ids() {
            nodes.spawn(node)?;
        }
        Ok(nodes)
    }

    pub(super) fn ids(&self) -> BTreeSet<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the id for the next node to add.
    pub(super) fn next_id(&self) -> NodeId {
        NodeId(self.nodes.keys().last().map_or(1, |last| last.0 + 1))
    }

    /// Starts a new node, which joins the existing cluster.
    pub(super) async fn add(&mut self, node: NodeId) -> Result<(), LabError> {
        self.assign_addresses(node).await?;
        self.spawn(node)
    }

    async fn assign_addresses(&mut self, node: NodeId) -> Result<(), LabError> {
        let first = u16::try_from(i32::from(DEFAULT_PORT) + i32::from(DEFAULT_PORT_STEP) * (node.0 - 1));
        if let Ok(first) = first
            && self.options.prefers_default_ports
            && first < PORTS.start
            && let Ok(addresses) = try_bind(&self.world, first..first + 3).await
        {
            self.nodes.insert(node, NodeProcess::new(&addresses));
            return Ok(());
        }
        self.relocate(node).await
    }

    /// Assigns new addresses to a node that is not running.
    pub(super) async fn relocate(&mut self, node: NodeId) -> Result<(), LabError> {
        // Avoid the ports of killed nodes, which need them again when they restart.
        let is_taken =
            |addresses: &[String]| addresses.iter().any(|addr| self.nodes.values().any(|node| node.listens_on(addr)));
        let mut addresses = Vec::new();
        while addresses.is_empty() || is_taken(&addresses) {
            addresses = find_free_addresses(&self.world, 3).await.map_err(io_error("find free ports"))?;
        }
        self.nodes.insert(node, NodeProcess::new(&addresses));
        Ok(())
    }

    /// Deletes a stopped node's data directory on a worker thread, so that the lab's clients are not blocked.
    pub(super) fn wipe(&self, node: NodeId) -> impl Future<Output = Result<(), LabError>> + use<> {
        let disk = Arc::clone(&self.world.disk);
        let dir = self.data_dir(node);
        let worker = self.world.executor.worker("lab.wipe");
        async move {
            match worker.call(move || disk.remove_dir(&dir)).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()), // already wiped
                wiped => wiped.map_err(io_error("wipe a node's data directory")),
            }
        }
    }

    /// Removes a permanently stopped node from the lab.
    pub(super) fn forget(&mut self, node: NodeId) -> Result<(), LabError> {
        self.nodes.remove(&node);
        self.write_manifest()
    }

    pub(super) fn is_running(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.child.is_some())
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the Kafka addresses of all nodes.
    pub(super) fn bootstrap(&self) -> Vec<String> {
        self.nodes.values().map(|node| node.kafka.clone()).collect()
    }

    /// Returns the Kafka addresses of all nodes except `node`.
    pub(super) fn bootstrap_without(&self, node: NodeId) -> Vec<String> {
        self.nodes.iter().filter(|(id, _)| **id != node).map(|(_, node)| node.kafka.clone()).collect()
    }

    /// Returns the admin addresses of all nodes.
    pub(super) fn admin(&self) -> Vec<String> {
        self.nodes.values().map(|node| node.admin.clone()).collect()
    }

    /// Returns an admin client for a running node, preferably one other than `node`.
    pub(super) fn operator_avoiding(&self, node: NodeId) -> Operator {
        let target = self.nodes.iter().min_by_key(|(id, target)| (target.child.is_none(), **id == node));
        self.operator(target.map(|(_, target)| target.admin.clone()).unwrap_or_default())
    }

    /// Returns an admin client for a comma-separated list of admin addresses.
    pub(super) fn operator(&self, addresses: String) -> Operator {
        Operator::new(addresses, &self.world, ADMIN_TIMEOUT)
    }

    /// Returns the Kafka address and the admin address of a node.
    pub(super) fn addresses(&self, node: NodeId) -> Option<(String, String)> {
        self.nodes.get(&node).map(|node| (node.kafka.clone(), node.admin.clone()))
    }

    /// Kills a node with SIGKILL.
    pub(super) fn kill(&mut self, node: NodeId) -> impl Future<Output = Result<(), LabError>> + use<> {
        let child = self.nodes.get_mut(&node).and_then(|node| node.child.take());
        async move {
            match child {
                Some(mut child) => child.kill().await.map_err(io_error("kill a node")),
                None => Ok(()),
            }
        }
    }

    /// Stops a node gracefully with SIGTERM and waits for it to exit.
    pub(super) async fn stop(&mut self, node: NodeId) -> Result<(), LabError> {
        let child = self.nodes.get_mut(&node).and_then(|node| node.child.take());
        match child {
            Some(mut child) => child.stop().await.map_err(io_error("stop a node")),
            None => Ok(()),
        }
    }

    /// Pauses a node with SIGSTOP, or resumes it with SIGCONT.
    pub(super) fn pause(&self, node: NodeId, is_paused: bool) -> Result<(), LabError> {
        let Some(child) = self.nodes.get(&node).and_then(|node| node.child.as_ref()) else { return Ok(()) };
        let result = if is_paused { child.pause() } else { child.resume() };
        result.map_err(io_error("pause or resume a node"))
    }

    /// Cuts a node off from the network, or reconnects it.
    pub(super) async fn cut_off(&mut self, node: NodeId, is_cut_off: bool) -> Result<(), LabError> {
        let Some(child) = self.nodes.get_mut(&node).and_then(|node| node.child.as_mut()) else { return Ok(()) };
        let line = if is_cut_off { CUT_OFF } else { RECONNECT };
        child.write_line(line).await.map_err(io_error("cut off or reconnect a node"))
    }

    /// Returns the complete lines that follow `position` in a node's log, and advances the position.
    pub(super) fn read_new_log_lines(&self, node: NodeId, position: &mut u64) -> io::Result<String> {
        let file = self.world.disk.open(&self.log_path(node), OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.saturating_sub(*position).min(MAX_LAB_LOG_READ_BYTES) as usize];
        let read = file.read_at(&mut bytes, *position)?;
        bytes.truncate(bytes[..read].iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
        *position += bytes.len() as u64;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns the logs of all nodes, including removed nodes. Stops at the first node id that has no log file.
    pub(super) fn read_logs(&self) -> Vec<String> {
        let logs = (1..).map_while(|id| self.world.disk.read(&self.log_path(NodeId(id))).ok().flatten());
        logs.map(|log| String::from_utf8_lossy(&log).into_owned()).collect()
    }

    /// Starts a node on its existing data directory, unless it is already running.
    pub(super) fn spawn(&mut self, node: NodeId) -> Result<(), LabError> {
        let arguments = self.arguments(node);
        let log = self.log_path(node);
        if let Some(node) = self.nodes.get_mut(&node).filter(|node| node.child.is_none()) {
            node.child = Some(Child::start(&arguments, &log).map_err(io_error("start a node"))?);
        }
        self.write_manifest()
    }

    fn write_manifest(&self) -> Result<(), LabError> {
        self.manifest().write(&self.world).map_err(io_error("write the process ids of the nodes to lab.json"))
    }

    /// Returns the process id and admin address of each node, for other `dohle` commands to read.
    fn manifest(&self) -> LabManifest {
        let entry = |(id, node): (&NodeId, &NodeProcess)| ManifestNode {
            node: id.0,
            process: node.child.as_ref().and_then(Child::id),
            admin: node.admin.clone(),
        };
        LabManifest::new(self.dir.path(), self.nodes.iter().map(entry).collect())
    }

    /// Restarts one node that exited cleanly although the lab did not stop it. Returns its id, or `None` if none did.
    pub(super) fn supervise(&mut self) -> Result<Option<NodeId>, LabError> {
        for node in self.ids() {
            if self.has_stopped(node)? {
                self.spawn(node)?;
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    /// Returns whether a node has exited gracefully. Fails if it has exited in any other way.
    fn has_stopped(&mut self, node: NodeId) -> Result<bool, LabError> {
        let Some(child) = self.nodes.get_mut(&node).and_then(|node| node.child.as_mut()) else { return Ok(false) };
        match child.try_wait().map_err(io_error("check the status of a node's process"))? {
            Some(ChildExit { success: true, .. }) => {
                drop(self.nodes.get_mut(&node).and_then(|node| node.child.take()));
                Ok(true)
            }
            Some(ChildExit { description: status, .. }) => {
                Err(LabError::NodeExited { node, status, log: self.log_tail(node) })
            }
            None => Ok(false),
        }
    }

    /// Waits until every running node reports that it is ready.
    pub(super) async fn wait_ready(&mut self, max_wait: Duration) -> Result<(), LabError> {
        let deadline = Instant::now() + max_wait;
        for node in self.ids().into_iter().filter(|node| self.is_running(*node)).collect::<Vec<_>>() {
            loop {
                self.check_alive(node)?;
                let Some(reason) = unready_reason(&self.world, &self.nodes[&node].admin).await else { break };
                if Instant::now() >= deadline {
                    return Err(LabError::NotReady { node, timeout: max_wait, reason, log: self.log_tail(node) });
                }
                sleep(PROBE_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Fails if a node has exited unexpectedly.
    pub(super) fn check_alive(&mut self, node: NodeId) -> Result<(), LabError> {
        let Some(child) = self.nodes.get_mut(&node).and_then(|node| node.child.as_mut()) else { return Ok(()) };
        match child.try_wait().map_err(io_error("check the status of a node's process"))? {
            Some(ChildExit { description: status, .. }) => {
                Err(LabError::NodeExited { node, status, log: self.log_tail(node) })
            }
            None => Ok(()),
        }
    }

    /// Keeps the temporary directory when the lab exits.
    pub(super) fn keep_dir(&mut self) {
        self.dir.keep();
    }

    fn arguments(&self, id: NodeId) -> Vec<String> {
        let Some(node) = self.nodes.get(&id) else { return Vec::new() };
        let seeds: Vec<&str> = self.nodes.values().map(|node| node.peer.as_str()).collect();
        let flags = [
            ("--node-id", id.to_string()),
            ("--seeds", seeds.join(",")),
            ("--data-dir", self.data_dir(id).display().to_string()),
            ("--listen", node.kafka.clone()),
            ("--peer-listen", node.peer.clone()),
            ("--admin-listen", node.admin.clone()),
            ("--die-with", host::id().to_string()),
        ];
        let mut settings: Vec<String> = self.options.settings.iter().map(|setting| (*setting).to_owned()).collect();
        if self.options.has_store {
            settings.push(format!("dohle.remote.url=file://{}", self.store_dir().display()));
            // Local retention waits for these checks, and a person should not wait for minutes.
            settings.push("dohle.remote.check.interval.ms=2000".to_owned());
        }
        let settings = settings.into_iter().map(|setting| ("--set", setting));
        let flags = flags.into_iter().chain(settings).flat_map(|(flag, value)| [flag.to_owned(), value]);
        std::iter::once("lab-node".to_owned()).chain(flags).collect()
    }

    fn data_dir(&self, node: NodeId) -> PathBuf {
        self.dir.path().join(format!("n{node}"))
    }

    fn store_dir(&self) -> PathBuf {
        host::absolute(&self.dir.path().join("remote"))
    }

    fn log_path(&self, node: NodeId) -> PathBuf {
        self.dir.path().join(format!("n{node}.log"))
    }

    /// Returns the last lines of a node's log. A node that has failed ends its log with an error, which may have hints.
    fn log_tail(&self, node: NodeId) -> HintedError {
        let bytes = self.world.disk.read(&self.log_path(node)).ok().flatten().unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        split_hints(&tail)
    }
}

/// Returns the reason why the node with this admin address is not ready, or `None` if it is ready.
pub(super) async fn unready_reason(world: &World, admin: &str) -> Option<String> {
    match timeout(PROBE_TIMEOUT, probe(world, admin)).await {
        Ok(Ok(response)) if response.starts_with("HTTP/1.1 200") => None,
        Ok(Ok(response)) => Some(response.lines().last().unwrap_or_default().to_owned()),
        Ok(Err(error)) => Some(format!("{admin}: {error}")),
        Err(_) => Some(format!("the readiness probe to {admin} timed out")),
    }
}

/// Requests `/readyz` from an admin address and returns the raw HTTP response.
async fn probe(world: &World, admin: &str) -> io::Result<String> {
    let mut connection = world.network.connect(admin).await?;
    let request = format!("GET /readyz HTTP/1.1\r\nhost: {admin}\r\nconnection: close\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    connection.read_to_string(&mut response).await?;
    Ok(response)
}

/// Finds `count` consecutive free ports. Avoids the OS's ephemeral range, where an outgoing connection could take a
/// port before the node binds it, or could connect to itself while the node is down.
async fn find_free_addresses(world: &World, count: u16) -> io::Result<Vec<String>> {
    let mut last_error = io::Error::other("no ports were tried");
    for _ in 0..MAX_PORT_ATTEMPTS {
        let span = u64::from(PORTS.end - PORTS.start - count);
        let first = PORTS.start + (world.entropy.next_u64() % span) as u16;
        match try_bind(world, first..first + count).await {
            Ok(addresses) => return Ok(addresses),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// A port range below Linux's default ephemeral range.
const PORTS: Range<u16> = 20_000..32_000;

/// The maximum number of attempts to find consecutive free ports.
const MAX_PORT_ATTEMPTS: usize = 50;

/// Checks that the ports are free by binding them all at once. Releases them and returns their addresses.
async fn try_bind(world: &World, ports: Range<u16>) -> io::Result<Vec<String>> {
    let mut listeners = Vec::new();
    for port in ports {
        listeners.push(world.network.listen(&format!("127.0.0.1:{port}")).await?);
    }
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

pub(super) fn io_error(action: &'static str) -> impl Fn(io::Error) -> LabError {
    move |cause| LabError::Io { action, cause }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LabError {
    #[error("failed to {action}: {cause}")]
    Io { action: &'static str, cause: io::Error },
    #[error("node {node} exited unexpectedly ({status}); its last log lines were:\n{}", .log.message)]
    NodeExited { node: NodeId, status: String, log: HintedError },
    #[error(
        "node {node} was not ready after {} s: {reason}\nits last log lines were:\n{}",
        .timeout.as_secs(),
        .log.message
    )]
    NotReady { node: NodeId, timeout: Duration, reason: String, log: HintedError },
    #[error("a request to the cluster failed: {0}")]
    Client(#[from] ClientError),
    #[error("{0}")]
    Admin(HintedError),
    /// An action is not possible in the current state of the lab.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Panicked(HintedError),
}

impl LabError {
    /// Returns the error without its hints and log lines, for which the screen has no room.
    pub(super) fn first_line(&self) -> String {
        self.to_string().lines().next().unwrap_or_default().to_owned()
    }
}

impl From<LabError> for HintedError {
    fn from(error: LabError) -> Self {
        let message = error.to_string();
        match error {
            LabError::Admin(error) | LabError::Panicked(error) => error,
            // The hints of a node that has failed apply to the lab too.
            LabError::NodeExited { log, .. } | LabError::NotReady { log, .. } => Self { message, hints: log.hints },
            LabError::Io { .. } | LabError::Client(_) | LabError::Refused(_) => Self::new(message),
        }
    }
}

impl From<CliError> for LabError {
    fn from(failure: CliError) -> Self {
        Self::Admin(failure.into())
    }
}
