//! Simulated hosts that a scripted scenario starts, kills and inspects one by one.

use std::cell::RefCell;
use std::future::pending;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dohle::base::World;
use dohle::base::error::HintedError;
use dohle::base::ids::{ClusterId, ClusterIdentity, NodeId};
use dohle::broker::Broker;
use dohle::config::problem::has_errors;
use dohle::config::{NodeConfig, RawSetting};
use dohle::controller::{Command, CreateTopics, NewTopic};
use dohle::metadata::Image;
use dohle::metadata::record::RecordOrigin;
use dohle::node::RunningNode;
use turmoil::Sim;

use crate::firewall::hide_ports;
use crate::world::Machine;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

pub const NAMES: [&str; 6] = ["n1", "n2", "n3", "n4", "n5", "n6"];

/// Returns the id of the node on the host at `index` in `NAMES`.
pub fn node_at(index: usize) -> NodeId {
    NodeId(index as i32 + 1)
}

/// Returns whether the given nodes are all running and active in the same cluster. Each element of `nodes` is an index
/// into `all` and the node id expected on that host.
pub fn are_serving(all: &[Arc<Host>], nodes: &[(usize, i32)]) -> bool {
    let cluster = all[nodes[0].0].cluster();
    nodes.iter().all(|(index, node)| {
        let image = all[*index].image();
        let is_expected_node = all[*index].broker().is_some_and(|broker| broker.node() == NodeId(*node));
        is_expected_node
            && all[*index].cluster() == cluster
            && nodes.iter().all(|(_, other)| image.nodes().is_active(NodeId(*other)))
    })
}

/// A simulated machine and the node process that runs on it.
pub struct Host {
    pub machine: Machine,
    /// The command-line flags with which the node starts on this host, or `None` if it has never been started.
    flags: Mutex<Option<String>>,
    state: Mutex<ProcessState>,
}

#[derive(Default)]
struct ProcessState {
    broker: Option<Broker>,
    identity: Option<ClusterIdentity>,
    /// The error that the process exited with, if any.
    exit_error: Option<String>,
}

impl Host {
    /// Adds a host to the simulation. It starts a node at once if `flags` are given.
    pub fn add(sim: &mut Sim<'_>, name: &str, flags: Option<String>, rng: &SharedRng, trace: &Trace) -> Arc<Self> {
        let machine = Machine::new(name, &rng.fork(), trace).with_disk_stalls();
        let host = Arc::new(Self { machine, flags: Mutex::new(flags), state: Mutex::default() });
        let shared = Arc::clone(&host);
        sim.host(name, move || Arc::clone(&shared).run_process());
        host
    }

    fn state(&self) -> MutexGuard<'_, ProcessState> {
        self.state.lock().expect("lock poisoned")
    }

    pub fn name(&self) -> &str {
        &self.machine.name
    }

    pub fn broker(&self) -> Option<Broker> {
        self.state().broker.clone()
    }

    pub fn exit_error(&self) -> Option<String> {
        self.state().exit_error.clone()
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.broker().map(|broker| broker.cluster())
    }

    pub fn identity(&self) -> Option<ClusterIdentity> {
        self.state().identity
    }

    pub fn image(&self) -> Arc<Image> {
        self.broker().map(|broker| broker.image()).unwrap_or_default()
    }

    /// Returns the node's bootstrap stage, such as `empty` or `formatted`, as recorded in its `node.toml`.
    pub fn stage(&self) -> Option<String> {
        let mut stage = None;
        self.machine.disk.visit_files(Path::new("/data/node.toml"), |_, bytes| {
            let text = String::from_utf8_lossy(bytes);
            stage = text.lines().find_map(|line| Some(line.strip_prefix("state = ")?.trim_matches('"').to_owned()));
        });
        stage
    }

    async fn run_process(self: Arc<Self>) -> turmoil::Result {
        *self.state() = ProcessState::default();
        let flags = self.flags.lock().expect("lock poisoned").clone();
        if let Some(flags) = flags {
            let mut world = self.machine.boot_node_process();
            if flags.contains("authorizer.class.name") {
                world = hide_ports(&world);
            }
            let exit_error = self.run_node(&world, &flags).await;
            *self.state() = ProcessState { exit_error: Some(exit_error), ..ProcessState::default() };
        }
        pending().await
    }

    /// Runs a node until it fails, and returns the error.
    async fn run_node(&self, world: &World, flags: &str) -> String {
        let (config, topic) = parse_flags(flags);
        let node = match RunningNode::start(world, &config).await {
            Ok(node) => node,
            Err(error) => return HintedError::from(error).to_string(),
        };
        *self.state() = ProcessState {
            broker: node.broker().cloned(),
            identity: Some(node.membership().cluster),
            exit_error: None,
        };
        if let (Some(topic), Some(broker)) = (topic, node.broker()) {
            create_topic(broker, &topic).await;
        }
        node.failed().await.to_string()
    }
}

/// Creates a topic with two partitions and two replicas each, retrying until two nodes are available.
async fn create_topic(broker: &Broker, topic: &str) {
    let topic = NewTopic { name: topic.to_owned(), partitions: 2, replication_factor: 2, ..NewTopic::default() };
    let command = Command::CreateTopics(CreateTopics { topics: vec![topic] });
    while broker.image().topics().iter_by_name().next().is_none() {
        drop(broker.submit(&command, &RecordOrigin::default(), Duration::from_secs(1)).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Parses `flags` like the command line does. The extra flag `--topic` names a topic to create.
fn parse_flags(flags: &str) -> (NodeConfig, Option<String>) {
    let mut settings = vec![RawSetting::flag("--data-dir", "/data")];
    settings
        .push(RawSetting::from_set_arg("replica.lag.time.max.ms=1000").expect("the setting has the form key=value"));
    let (mut topic, mut words) = (None, flags.split_whitespace());
    while let (Some(flag), Some(value)) = (words.next(), words.next()) {
        match flag {
            "--topic" => topic = Some(value.to_owned()),
            "--set" => settings.push(RawSetting::from_set_arg(value).expect("the setting has the form key=value")),
            flag => settings.push(RawSetting::flag(flag, value)),
        }
    }
    let (config, problems) = NodeConfig::load(None, [], &settings);
    assert!(!has_errors(&problems), "invalid node configuration in the simulator: {problems:?}");
    (config, topic)
}

/// A check that gets the simulated time and all hosts.
type StepCheck = Box<dyn FnMut(Duration, &[Arc<Host>]) -> Result<(), String>>;

/// The set of simulated hosts. Initially, no host runs a process.
pub struct Hosts<'a> {
    pub sim: Sim<'a>,
    pub all: Vec<Arc<Host>>,
    /// Whether a process that exits is restarted automatically, as under systemd.
    pub is_supervised: bool,
    /// How long [`Self::wait_until`] and [`Self::run`] wait.
    pub timeout: Duration,
    /// A check that runs after every step, and whose error ends the current wait.
    pub after_step: Option<StepCheck>,
    task_count: usize,
}

impl Hosts<'_> {
    pub fn new(rng: &SharedRng, trace: &Trace) -> Self {
        Self::with_count(NAMES.len(), rng, trace)
    }

    /// Creates the hosts `n1`, `n2` and so on.
    pub fn with_count(count: usize, rng: &SharedRng, trace: &Trace) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(rng.next_u64())
            .simulation_duration(Duration::from_secs(600))
            .tick_duration(Duration::from_millis(1))
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(5))
            .tcp_capacity(1 << 16)
            .build();
        let all = (1..=count).map(|number| Host::add(&mut sim, &format!("n{number}"), None, rng, trace)).collect();
        Self { sim, all, is_supervised: false, timeout: Duration::from_secs(30), after_step: None, task_count: 0 }
    }

    /// Starts a process on a host, killing the previous process if there is one.
    pub fn start(&mut self, index: usize, flags: &str) {
        self.kill(index);
        *self.all[index].flags.lock().expect("lock poisoned") = Some(flags.to_owned());
        self.sim.bounce(self.all[index].name());
    }

    pub fn kill(&mut self, index: usize) {
        *self.all[index].state() = ProcessState::default();
        if self.sim.is_host_running(self.all[index].name()) {
            self.sim.crash(self.all[index].name());
        }
    }

    pub fn address(&self, index: usize) -> String {
        self.sim.lookup(self.all[index].name()).to_string()
    }

    fn step(&mut self) -> Result<(), String> {
        self.sim.step().map_err(|error| format!("the simulation failed: {error}"))?;
        for host in &self.all {
            let name = host.name();
            // Crash the host after its process exits, so that its ports reject connections.
            if host.exit_error().is_some() && self.sim.is_host_running(name) {
                self.sim.crash(name);
            }
            if host.exit_error().is_some() && self.is_supervised && self.sim.elapsed().as_millis().is_multiple_of(300) {
                self.sim.bounce(name);
            }
        }
        match &mut self.after_step {
            Some(check) => check(self.sim.elapsed(), &self.all),
            None => Ok(()),
        }
    }

    /// Runs `task` on a new simulated host, and returns its result.
    pub fn run<T: 'static>(&mut self, description: &str, task: impl Future<Output = T> + 'static) -> Result<T, String> {
        let result = self.spawn(task);
        self.wait_until(description, |_| result.borrow().is_some())?;
        Ok(result.take().expect("the task has finished"))
    }

    /// Starts `task` on a new simulated host. The returned cell receives its result.
    pub fn spawn<T: 'static>(&mut self, task: impl Future<Output = T> + 'static) -> Rc<RefCell<Option<T>>> {
        let result = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&result);
        self.task_count += 1;
        self.sim.client(format!("task{}", self.task_count), async move {
            slot.replace(Some(task.await));
            Ok(())
        });
        result
    }

    pub fn advance(&mut self, duration: Duration) -> Result<(), String> {
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            self.step()?;
        }
        Ok(())
    }

    pub fn wait_until(&mut self, description: &str, condition: impl Fn(&[Arc<Host>]) -> bool) -> Result<(), String> {
        let end = self.sim.elapsed() + self.timeout;
        while !condition(&self.all) {
            if self.sim.elapsed() >= end {
                let exit_errors: Vec<_> = self.all.iter().filter_map(|host| host.exit_error()).collect();
                return Err(format!("timed out waiting for \"{description}\"; node exit errors: {exit_errors:?}"));
            }
            self.step()?;
        }
        Ok(())
    }
}
