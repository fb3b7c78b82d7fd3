//! Simulated hosts that a scripted scenario starts, kills and inspects one by one.

use std::cell::RefCell;
use std::future::pending;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dohle::base::World;
use dohle::base::ids::{ClusterId, ClusterIdentity, NodeId};
use dohle::broker::Broker;
use dohle::config::problem::has_errors;
use dohle::config::{Given, NodeConfig};
use dohle::controller::{Command, CreateTopics, NewTopic};
use dohle::metadata::Image;
use dohle::metadata::record::Origin;
use dohle::node::Node;
use turmoil::Sim;

use crate::world::Machine;
use crate::world::dice::Dice;
use crate::world::trace::Trace;

pub const NAMES: [&str; 6] = ["n1", "n2", "n3", "n4", "n5", "n6"];

/// Returns whether each host runs the given node, and all those nodes are active in the same cluster.
pub fn serve(all: &[Arc<Host>], nodes: &[(usize, i32)]) -> bool {
    let cluster = all[nodes[0].0].cluster();
    nodes.iter().all(|(at, node)| {
        let image = all[*at].image();
        let is_it = all[*at].broker().is_some_and(|broker| broker.node() == NodeId(*node));
        is_it && all[*at].cluster() == cluster && nodes.iter().all(|(_, other)| image.nodes().is_active(NodeId(*other)))
    })
}

/// A machine, and the process that runs on it.
pub struct Host {
    pub machine: Machine,
    /// How the next process is started; none before the first.
    flags: Mutex<Option<String>>,
    run: Mutex<Run>,
}

#[derive(Default)]
struct Run {
    broker: Option<Broker>,
    identity: Option<ClusterIdentity>,
    /// Why the process has ended by itself.
    ended: Option<String>,
}

impl Host {
    fn run(&self) -> MutexGuard<'_, Run> {
        self.run.lock().expect("no check panics")
    }

    pub fn broker(&self) -> Option<Broker> {
        self.run().broker.clone()
    }

    pub fn ended(&self) -> Option<String> {
        self.run().ended.clone()
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.broker().map(|broker| broker.cluster())
    }

    pub fn identity(&self) -> Option<ClusterIdentity> {
        self.run().identity
    }

    pub fn image(&self) -> Arc<Image> {
        self.broker().map(|broker| broker.image()).unwrap_or_default()
    }

    /// Returns the state that the node has recorded in its `node.toml`.
    pub fn stage(&self) -> Option<String> {
        let mut stage = None;
        self.machine.disk.look(Path::new("/data/node.toml"), |_, bytes| {
            let text = String::from_utf8_lossy(bytes);
            stage = text.lines().find_map(|line| Some(line.strip_prefix("state = ")?.trim_matches('"').to_owned()));
        });
        stage
    }

    async fn process(self: Arc<Self>) -> turmoil::Result {
        *self.run() = Run::default();
        let flags = self.flags.lock().expect("no check panics").clone();
        if let Some(flags) = flags {
            let world = self.machine.boot_process();
            let ended = self.live(&world, &flags).await;
            *self.run() = Run { ended: Some(ended), ..Run::default() };
        }
        pending().await
    }

    /// Runs a node until it fails, and returns the error.
    async fn live(&self, world: &World, flags: &str) -> String {
        let (config, topic) = config(flags);
        let node = match Node::start(world, &config).await {
            Ok(node) => node,
            Err(error) => return error.to_string(),
        };
        *self.run() = Run { broker: node.broker().cloned(), identity: Some(node.place().cluster), ended: None };
        if let (Some(topic), Some(broker)) = (topic, node.broker()) {
            create(broker, &topic).await;
        }
        node.failed().await
    }
}

/// Creates a topic of two partitions with two replicas each, once there are two nodes for that.
async fn create(broker: &Broker, topic: &str) {
    let topic = NewTopic { name: topic.to_owned(), partitions: 2, replication_factor: 2, ..NewTopic::default() };
    let command = Command::CreateTopics(CreateTopics { topics: vec![topic], validate_only: false });
    while broker.image().topics().iter_by_name().next().is_none() {
        drop(broker.submit(&command, &Origin::default(), Duration::from_secs(1)).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Parses `flags` like the command line does. The extra flag `--topic` names a topic to create.
fn config(flags: &str) -> (NodeConfig, Option<String>) {
    let mut given = vec![Given::flag("--data-dir", "/data")];
    given.push(Given::set("replica.lag.time.max.ms=1000").expect("it has a key and a value"));
    let (mut topic, mut words) = (None, flags.split_whitespace());
    while let (Some(flag), Some(value)) = (words.next(), words.next()) {
        match flag {
            "--topic" => topic = Some(value.to_owned()),
            "--set" => given.push(Given::set(value).expect("it has a key and a value")),
            flag => given.push(Given::flag(flag, value)),
        }
    }
    let (config, problems) = NodeConfig::load(None, [], &given);
    assert!(!has_errors(&problems), "the simulator configures its nodes rightly: {problems:?}");
    (config, topic)
}

/// The simulated machines, none of which runs anything at first.
pub struct Hosts<'a> {
    pub sim: Sim<'a>,
    pub all: Vec<Arc<Host>>,
    /// Whether a process that has ended by itself is started again, as systemd would do.
    pub is_supervised: bool,
    /// How long [`Self::until`] and [`Self::run`] wait.
    pub timeout: Duration,
    tasks: usize,
}

impl Hosts<'_> {
    pub fn new(dice: &Dice, trace: &Trace) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(dice.number())
            .simulation_duration(Duration::from_secs(600))
            .tick_duration(Duration::from_millis(1))
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(5))
            .tcp_capacity(1 << 16)
            .build();
        let mut all = Vec::new();
        for name in NAMES {
            let machine = Machine::new(name, &dice.fork(), trace).paced();
            let host = Arc::new(Host { machine, flags: Mutex::default(), run: Mutex::default() });
            let on_it = Arc::clone(&host);
            sim.host(name, move || Arc::clone(&on_it).process());
            all.push(host);
        }
        Self { sim, all, is_supervised: false, timeout: Duration::from_secs(30), tasks: 0 }
    }

    /// Starts a process on a machine; what ran there before is killed.
    pub fn start(&mut self, at: usize, flags: &str) {
        self.kill(at);
        *self.all[at].flags.lock().expect("no check panics") = Some(flags.to_owned());
        self.sim.bounce(NAMES[at]);
    }

    pub fn kill(&mut self, at: usize) {
        *self.all[at].run() = Run::default();
        if self.sim.is_host_running(NAMES[at]) {
            self.sim.crash(NAMES[at]);
        }
    }

    pub fn address(&self, at: usize) -> String {
        self.sim.lookup(NAMES[at]).to_string()
    }

    fn step(&mut self) -> Result<(), String> {
        self.sim.step().map_err(|error| format!("the simulation broke: {error}"))?;
        for (host, name) in self.all.iter().zip(NAMES) {
            // What a process that has ended leaves behind is a port that refuses.
            if host.ended().is_some() && self.sim.is_host_running(name) {
                self.sim.crash(name);
            }
            if host.ended().is_some() && self.is_supervised && self.sim.elapsed().as_millis().is_multiple_of(300) {
                self.sim.bounce(name);
            }
        }
        Ok(())
    }

    /// Runs `task` on a new simulated host, and returns its result.
    pub fn run<T: 'static>(&mut self, what: &str, task: impl Future<Output = T> + 'static) -> Result<T, String> {
        let result = self.spawn(task);
        self.until(what, |_| result.borrow().is_some())?;
        Ok(result.take().expect("the task has finished"))
    }

    /// Starts `task` on a new simulated host. The returned cell receives its result.
    pub fn spawn<T: 'static>(&mut self, task: impl Future<Output = T> + 'static) -> Rc<RefCell<Option<T>>> {
        let result = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&result);
        self.tasks += 1;
        self.sim.client(format!("task{}", self.tasks), async move {
            slot.replace(Some(task.await));
            Ok(())
        });
        result
    }

    pub fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            self.step()?;
        }
        Ok(())
    }

    pub fn until(&mut self, what: &str, holds: impl Fn(&[Arc<Host>]) -> bool) -> Result<(), String> {
        let end = self.sim.elapsed() + self.timeout;
        while !holds(&self.all) {
            if self.sim.elapsed() >= end {
                let ended: Vec<_> = self.all.iter().filter_map(|host| host.ended()).collect();
                return Err(format!("in vain: {what}; ended: {ended:?}"));
            }
            self.step()?;
        }
        Ok(())
    }
}
