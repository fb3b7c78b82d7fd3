//! Runs a node on a simulated host as `dohle server` would. Lets the test inspect the node and stop its process.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dohle::base::World;
use dohle::base::error::HintedError;
use dohle::base::ids::{ClusterIdentity, NodeId, PartitionIndex};
use dohle::broker::{Broker, SubmitError};
use dohle::config::problem::has_errors;
use dohle::config::{NodeConfig, RawSetting};
use dohle::controller::{
    AlterConfigs, AlterReassignments, Command, ConfigAlteration, ConfigOperation, ConfigTarget, ElectLeaders,
    ElectionKind, Reassignment, Reply,
};
use dohle::metadata::configs::QUORUM_MEMBER;
use dohle::metadata::record::RecordOrigin;
use dohle::node::RunningNode;
use dohle::partition::Partition;
use dohle::quorum::{Controller, SetOnce};
use tokio::sync::{Notify, mpsc, oneshot};

use super::recovery::{self, Recovery};
use super::{Cluster, TOPIC, queues, security, streams_member, tiering};
use crate::tiered;
use crate::world::Machine;

pub const NAMES: [&str; 3] = ["n1", "n2", "n3"];
pub const DATA_DIR: &str = "/data";
pub const KAFKA_PORT: u16 = 9092;
pub const PEER_PORT: u16 = 9093;
pub const ADMIN_PORT: u16 = 9094;
pub const REGISTRY_PORT: u16 = 8081;
/// A node starts with two log directories, so that a disk failure affects only one of them.
const LOG_DIRS: [&str; 2] = ["/data/log/a", "/data/log/b"];
/// The log directory that a fault may add.
pub const SPARE_LOG_DIR: &str = "/data/log/c";
/// The settings that limit the traffic of moves and rebuilds.
pub const THROTTLE_KEYS: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

/// A simulated machine that runs a node, with the state of its current process.
pub struct NodeHost {
    /// The position of this host in `NAMES`.
    pub index: usize,
    pub name: &'static str,
    pub machine: Machine,
    /// The value of `log.dirs` for the next process.
    log_dirs: Mutex<Vec<&'static str>>,
    process: Mutex<ProcessState>,
    /// The recovery that the operator runs before the next process starts.
    pub recovery: Mutex<Option<Recovery>>,
    /// Whether the operator has ever asked to remove this node.
    pub is_removal_requested: AtomicBool,
}

/// The state of the current process on a host.
#[derive(Default)]
pub struct ProcessState {
    /// The incarnation number, which counts the processes started on this host.
    pub incarnation: u64,
    /// The node, while it is up.
    pub node: Option<Arc<NodeHandle>>,
    /// Whether a disk fault was injected. If so, this process is allowed to log errors and exit.
    pub may_fail: bool,
    /// Whether the process has exited without being killed, or failed to start.
    pub has_exited: bool,
    /// Whether the process has exited with a request to be restarted, which a service manager would follow.
    pub wants_restart: bool,
    /// The replicas of the test topic, if the process has exited in this step. Its reactors may still append to them
    /// until the step ends.
    pub final_replicas: Vec<(PartitionIndex, Arc<Partition>)>,
    stop: Arc<Notify>,
    admin_ops: Option<mpsc::Sender<QueuedCommand>>,
}

/// A controller command, with the channel for its result.
type QueuedCommand = (Command, oneshot::Sender<Result<Reply, SubmitError>>);

/// A handle through which the simulation's invariant checks inspect a running node.
pub struct NodeHandle {
    pub incarnation: u64,
    pub identity: ClusterIdentity,
    pub broker: Broker,
    /// The node's controller, set when it starts. After a disk wipe, a node runs without a controller at first.
    pub controller: SetOnce<Controller>,
}

impl NodeHandle {
    /// Returns the open replicas of the test topic.
    fn replicas(&self) -> Vec<(PartitionIndex, Arc<Partition>)> {
        let image = self.broker.image();
        let Some(topic) = image.topics().named(TOPIC) else { return Vec::new() };
        let find = |index| Some((index, self.broker.partition(topic.id, index).ok()?));
        topic.partitions().filter_map(|(index, _)| find(index)).collect()
    }
}

/// An administrative operation, as an operator would request it.
#[derive(Clone, Debug)]
pub enum AdminOp {
    /// Sets whether a node is drained. If `draining` is true, all partition leadership moves off the node. If it is
    /// false, the node may lead again, and a preferred leader election runs.
    Drain { node: NodeId, draining: bool },
    /// Sets whether a node may be a voter in the controller quorum. If `votes` is false, the node is removed from the
    /// voters. If it is true, the node may be added again when the quorum needs another voter.
    Vote { node: NodeId, votes: bool },
    /// Removes a node from the cluster, unless it is running.
    Remove { node: NodeId },
    /// Lets a removed node that has started again take replicas and vote.
    Readmit { node: NodeId },
    /// Cordons one log directory of a node. `None` uncordons all of them.
    Cordon { node: NodeId, dir: Option<&'static str> },
    /// Sets the cluster's rates for moves and rebuilds, in bytes per second. `None` removes them.
    Throttle { rate: Option<u64> },
    /// Reassigns a partition to these replicas. `None` cancels its reassignment.
    Reassign { topic: &'static str, partition: PartitionIndex, replicas: Option<Vec<NodeId>> },
}

impl AdminOp {
    fn commands(self) -> Vec<Command> {
        match self {
            Self::Drain { node, draining: true } => vec![Command::Drain { node, draining: true }],
            Self::Drain { node, draining: false } => {
                let preferred = ElectLeaders { kind: ElectionKind::Preferred, partitions: None };
                vec![Command::Drain { node, draining: false }, Command::ElectLeaders(preferred)]
            }
            Self::Vote { node, votes } => {
                let change = if votes { ConfigOperation::Delete } else { ConfigOperation::Set("never".to_owned()) };
                let operations = vec![(QUORUM_MEMBER.to_owned(), change)];
                let resources =
                    vec![ConfigAlteration { target: ConfigTarget::Node(node), operations, replace_all: false }];
                vec![Command::AlterConfigs(AlterConfigs { resources })]
            }
            Self::Remove { node } => vec![Command::Remove { node, must_be_empty: false }],
            Self::Readmit { node } => vec![Command::Readmit { node }],
            Self::Cordon { node, dir } => {
                let change = dir.map_or(ConfigOperation::Delete, |dir| ConfigOperation::Set(dir.to_owned()));
                let operations = vec![("cordoned.log.dirs".to_owned(), change)];
                vec![Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Node(node), operations))]
            }
            Self::Throttle { rate } => {
                let change = rate.map_or(ConfigOperation::Delete, |rate| ConfigOperation::Set(rate.to_string()));
                let operations = THROTTLE_KEYS.map(|key| (key.to_owned(), change.clone())).into();
                vec![Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Cluster, operations))]
            }
            Self::Reassign { topic, partition, replicas } => {
                let change = Reassignment { topic: topic.to_owned(), partition, replicas };
                let partitions = vec![change];
                // Every other partition moves under a throttle, which is high enough for the move to finish in time.
                let throttle = std::num::NonZeroU64::new(2_000_000).filter(|_| partition.0 % 2 == 0);
                let request = AlterReassignments { partitions, keeps_replication_factor: false, throttle };
                vec![Command::AlterReassignments(request)]
            }
        }
    }
}

impl NodeHost {
    pub fn new(index: usize, machine: Machine) -> Self {
        let log_dirs = Mutex::new(LOG_DIRS.to_vec());
        Self {
            index,
            name: NAMES[index],
            machine,
            log_dirs,
            process: Mutex::default(),
            recovery: Mutex::default(),
            is_removal_requested: AtomicBool::new(false),
        }
    }

    pub fn log_dirs(&self) -> Vec<&'static str> {
        self.log_dirs.lock().expect("lock poisoned").clone()
    }

    pub fn set_log_dirs(&self, dirs: Vec<&'static str>) {
        *self.log_dirs.lock().expect("lock poisoned") = dirs;
    }

    pub fn process(&self) -> MutexGuard<'_, ProcessState> {
        self.process.lock().expect("lock poisoned")
    }

    pub fn node(&self) -> Option<Arc<NodeHandle>> {
        self.process().node.clone()
    }

    /// Drops the node handle. Call this when killing the process, so that the handle does not keep its state alive.
    pub fn drop_handle(&self) {
        self.process().node = None;
    }

    /// Queues an admin operation for this node's broker to submit to the controller.
    pub fn submit(&self, op: AdminOp) {
        // Ignore failures. There may be no active controller now, and a later operation will find one.
        op.commands().into_iter().for_each(|command| drop(self.submit_command(command)));
    }

    /// Queues a command for this node's broker to submit. The channel closes if the node is down or its queue is full.
    pub fn submit_command(&self, command: Command) -> oneshot::Receiver<Result<Reply, SubmitError>> {
        let (sender, result) = oneshot::channel();
        if let Some(admin_ops) = &self.process().admin_ops {
            // The queue is only full while the broker waits for a controller.
            drop(admin_ops.try_send((command, sender)));
        }
        result
    }

    /// Signals the process to shut down gracefully, as a supervisor would.
    pub fn stop(&self) {
        self.process().stop.notify_one();
    }
}

/// Runs one process of a node. If the process exits, the host stays idle until the simulation restarts it.
pub async fn run(cluster: Arc<Cluster>, index: usize) -> turmoil::Result {
    let host = &cluster.hosts[index];
    let stop = {
        let mut process = host.process();
        let may_fail = host.machine.disk.has_failed_dir();
        *process = ProcessState { incarnation: process.incarnation + 1, may_fail, ..ProcessState::default() };
        Arc::clone(&process.stop)
    };
    let trace = cluster.trace.with_source(host.name);
    trace.event("process started");
    let world = host.machine.boot_node_process();
    let result = Box::pin(run_node(&cluster, index, &world, &stop)).await;
    trace.event(format_args!("process exited: {result:?}"));
    let is_recovered = cluster.replaced_metadata().is_some();
    let has_error = |ending| result.as_ref().is_err_and(|reason| reason.ends_with(ending));
    // A delayed request to remove a node can arrive after that node has started again.
    let may_be_removed = host.is_removal_requested.load(Ordering::Relaxed);
    let is_removed = may_be_removed && has_error("was removed from the cluster. Restart it to rejoin");
    let wants_restart = is_removed || is_recovered && has_error("Restart this node to rejoin");
    let may_fail = {
        let mut process = host.process();
        process.final_replicas = process.node.take().map(|node| node.replicas()).unwrap_or_default();
        process.has_exited = true;
        process.wants_restart = wants_restart;
        process.may_fail || wants_restart
    };
    if let Err(reason) = result
        && !may_fail
    {
        cluster.report_violation(format!("{} exited unexpectedly: {reason}", host.name));
    }
    pending().await
}

async fn run_node(cluster: &Cluster, index: usize, world: &World, stop: &Notify) -> Result<(), String> {
    let host = &cluster.hosts[index];
    let mut flags = security::prepare_node(world, cluster.workload).map_err(|error| error.to_string())?;
    if cluster.workload.has_queues() {
        flags
            .extend(queues::node_settings(host.name).map(|it| RawSetting::from_set_arg(&it).expect("invalid setting")));
    }
    if cluster.workload.is_tiered {
        flags.extend(tiered::node_settings().map(|it| RawSetting::from_set_arg(&it).expect("invalid setting")));
    }
    if cluster.workload.has_streams {
        flags.extend(streams_member::NODE_SETTINGS.map(|it| RawSetting::from_set_arg(it).expect("invalid setting")));
    }
    Box::pin(recovery::run_pending(cluster, host, world)).await;
    let config = config(host, cluster, flags);
    let starting = RunningNode::start(world, &config);
    let node = tokio::select! {
        biased;
        started = starting => started.map_err(|error| HintedError::from(error).to_string())?,
        () = stop.notified() => return Ok(()),
    };
    let broker = node.broker().cloned().expect("every simulated node is a broker");
    let (admin_ops, receiver) = mpsc::channel(MAX_QUEUED_OPS);
    {
        let mut process = host.process();
        process.node = Some(Arc::new(NodeHandle {
            incarnation: process.incarnation,
            identity: node.membership().cluster,
            broker: broker.clone(),
            controller: node.controller().clone(),
        }));
        process.admin_ops = Some(admin_ops);
    }
    tokio::select! {
        biased;
        reason = node.failed() => Err(reason.to_string()),
        () = submit_admin_ops(&broker, receiver) => unreachable!("the admin operation loop never returns"),
        () = security::accompany(cluster, index, world, &node) => unreachable!("the security task never returns"),
        () = tiering::claim_when_needed(cluster, host, &broker) => unreachable!("the operator never returns"),
        () = stop.notified() => {
            // Keep the handle for the checks, because the node still appends and responds while it hands over
            // leadership.
            Box::pin(node.stop()).await;
            Ok(())
        }
    }
}

/// Submits the queued admin operations to the controller. Never returns.
async fn submit_admin_ops(broker: &Broker, mut admin_ops: mpsc::Receiver<QueuedCommand>) {
    while let Some((command, result)) = admin_ops.recv().await {
        drop(result.send(broker.submit(&command, &RecordOrigin::default(), ADMIN_TIMEOUT).await));
    }
    pending().await
}

const MAX_QUEUED_OPS: usize = 16;
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Builds a node's configuration from the flags that the command line would pass.
fn config(host: &NodeHost, cluster: &Cluster, workload_flags: Vec<RawSetting>) -> NodeConfig {
    let (name, plan) = (host.name, &cluster.plan);
    let seeds = NAMES.map(|name| format!("{name}:{PEER_PORT}")).join(",");
    let mut flags = vec![
        RawSetting::flag("--data-dir", DATA_DIR),
        RawSetting::flag("--seeds", &seeds),
        RawSetting::flag("--advertise", &format!("{name}:{KAFKA_PORT}")),
    ];
    flags.extend(workload_flags);
    if cluster.workload.has_schema_registry {
        flags.push(RawSetting::flag("--schema-registry-listen", &format!(":{REGISTRY_PORT}")));
    }
    // Use short intervals, so that silent followers leave the ISR, logs are compacted and hung disks are noticed within
    // a run.
    let log_dirs = format!("log.dirs={}", host.log_dirs().join(","));
    let stall_timeout = "dohle.log.dir.stall.timeout.ms=2000";
    for setting in ["replica.lag.time.max.ms=3000", "log.cleaner.backoff.ms=700", stall_timeout, log_dirs.as_str()] {
        flags.push(RawSetting::from_set_arg(setting).expect("the setting is a key=value pair"));
    }
    // Make committed offsets as durable as the workload's records, and compact their log during the run. Use short
    // session timeouts, so that silent members expire within a run.
    let durability = format!("dohle.durability={}", plan.durability());
    let grace = format!("dohle.topic.delete.grace.ms={}", plan.delete_grace_ms);
    let snapshots = format!("dohle.quorum.snapshot.entries={}", plan.snapshot_entries);
    for setting in [
        &durability,
        &snapshots,
        "min.insync.replicas=2",
        "offsets.topic.num.partitions=1",
        "transaction.state.log.num.partitions=2",
        "log.roll.ms=3000",
        &grace,
        "group.initial.rebalance.delay.ms=200",
        "group.min.session.timeout.ms=1000",
        "group.consumer.min.session.timeout.ms=1000",
        "group.consumer.session.timeout.ms=2000",
    ] {
        flags.push(RawSetting::from_set_arg(setting).expect("the setting is a key=value pair"));
    }
    if cluster.workload.requires_txn_version_2 {
        let setting = "dohle.transaction.min.version=2";
        flags.push(RawSetting::from_set_arg(setting).expect("the setting is a key=value pair"));
    }
    if !plan.is_compacted {
        // The main topic is not compacted, and the other compacted logs are small. Limit the cleaner, so that it still
        // needs several passes and is running when a topic is deleted.
        for setting in ["log.cleaner.dedupe.buffer.size=1024", "log.cleaner.io.max.bytes.per.second=100000"] {
            flags.push(RawSetting::from_set_arg(setting).expect("the setting is a key=value pair"));
        }
    }
    let (config, problems) = NodeConfig::load(None, [], &flags);
    assert!(!has_errors(&problems), "invalid simulated node configuration: {problems:?}");
    config
}
