//! One of the two clusters, as the operator, the clients and the checks reach it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dohle::base::World;
use dohle::base::ids::{ClusterIdentity, Offset, PartitionIndex, TopicId};
use dohle::broker::{Broker, ControllerLink, SubmitError};
use dohle::client::{ClientRuntime, KafkaCluster};
use dohle::controller::Command;
use dohle::metadata::Image;
use dohle::metadata::record::RecordOrigin;
use dohle::partition::Partition;
use tokio::time::sleep;

use super::observed_log::ObservedLog;
use crate::hosts::Host;
use crate::world::Machine;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

/// The names of all mirrored topics start with this.
pub const TOPIC_PREFIX: &str = "m-";

const SUBMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that the brokers get to apply a command, before the metadata is inspected again.
const SUBMIT_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the running nodes of a cluster.
type NodeFinder = Box<dyn Fn() -> Vec<(ClusterIdentity, Broker)>>;

pub struct Site {
    pub name: &'static str,
    pub hosts: &'static [&'static str],
    find_nodes: NodeFinder,
    /// The environment of the clients.
    pub world: World,
    trace: Trace,
    /// The number of commands that no controller has decided in time.
    undecided_commands: Cell<usize>,
    newest: RefCell<Arc<Image>>,
    logs: RefCell<BTreeMap<(TopicId, PartitionIndex), Rc<ObservedLog>>>,
}

/// Returns the command-line flags of the node at `index` in a cluster of `hosts`.
pub fn node_flags(hosts: &[&str], index: usize, durability: &str) -> String {
    let seeds: Vec<String> = hosts.iter().map(|host| format!("{host}:9093")).collect();
    format!(
        "--seeds {} --node-id {} --roles controller,broker --advertise {}:9092 \
         --set dohle.durability={durability} --set min.insync.replicas={} --set replica.lag.time.max.ms=3000 \
         --set log.cleaner.backoff.ms=700 --set offsets.topic.num.partitions=1 \
         --set transaction.state.log.num.partitions=1",
        seeds.join(","),
        index + 1,
        hosts[index],
        hosts.len().min(2),
    )
}

impl Site {
    pub fn new(
        name: &'static str,
        hosts: &'static [&'static str],
        find_nodes: NodeFinder,
        rng: &SharedRng,
        trace: &Trace,
    ) -> Self {
        Self {
            name,
            hosts,
            find_nodes,
            world: Machine::new("client", &rng.fork(), trace).boot_process(),
            trace: trace.with_source(name),
            undecided_commands: Cell::new(0),
            newest: RefCell::default(),
            logs: RefCell::default(),
        }
    }

    /// Returns the function with which [`Self::new`] finds the nodes that run on `hosts`.
    pub fn nodes_on(hosts: &[Arc<Host>]) -> NodeFinder {
        let hosts = hosts.to_vec();
        Box::new(move || hosts.iter().filter_map(|host| Some((host.identity()?, host.broker()?))).collect())
    }

    /// Returns the running brokers. Do not keep them across an await, because their processes may be killed.
    fn brokers(&self) -> Vec<Broker> {
        (self.find_nodes)().into_iter().map(|(_, broker)| broker).collect()
    }

    /// Returns the newest identity that a running node has.
    pub fn identity(&self) -> Option<ClusterIdentity> {
        (self.find_nodes)().into_iter().map(|(identity, _)| identity).max_by_key(|identity| identity.recovery)
    }

    /// Returns the newest metadata that any broker has been seen with.
    pub fn image(&self) -> Arc<Image> {
        let mut newest = self.newest.borrow_mut();
        for image in self.brokers().iter().map(Broker::image) {
            if image.applied() > newest.applied() {
                *newest = image;
            }
        }
        Arc::clone(&newest)
    }

    /// Returns whether all nodes are active, and all replicas are in sync.
    pub fn is_healthy(&self) -> bool {
        let image = self.image();
        let active = self.brokers().into_iter().filter(|broker| image.nodes().is_active(broker.node())).count();
        let mut partitions = image.topics().iter().flat_map(|topic| topic.partitions());
        active == self.hosts.len() && partitions.all(|(_, partition)| partition.state.isr == partition.all())
    }

    pub fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.image().topics().named(name).map(|topic| topic.id)
    }

    /// Returns the open replicas of a partition, each with the id of its node.
    pub fn replicas(&self, name: &str, index: PartitionIndex) -> Vec<(i32, Arc<Partition>)> {
        let Some(topic) = self.topic_id(name) else { return Vec::new() };
        let find = |broker: &Broker| Some((broker.node().0, broker.partition(topic, index).ok()?));
        self.brokers().iter().filter_map(find).collect()
    }

    /// Returns the replica that leads a partition in its newest leader epoch.
    pub fn leader(&self, name: &str, index: PartitionIndex) -> Option<Arc<Partition>> {
        let epoch = self.image().topics().named(name)?.partition(index)?.state.leader_epoch;
        let mut replicas = self.replicas(name, index).into_iter().map(|(_, replica)| replica);
        replicas.find(|replica| replica.epoch_if_leader() == Some(epoch))
    }

    /// Returns the start offset of a partition's leader, or 0 while it has none.
    pub fn start(&self, name: &str, index: PartitionIndex) -> Offset {
        self.leader(name, index).map(|leader| leader.start()).unwrap_or_default()
    }

    /// Returns whether a partition has a leader whose log ends at or before `offset`.
    pub fn ends_by(&self, name: &str, index: PartitionIndex, offset: Offset) -> bool {
        self.leader(name, index).is_some_and(|leader| leader.log_ends().end <= offset)
    }

    /// Reads what the replicas of the mirrored topics have committed since the last call.
    pub fn observe(&self) {
        let image = self.image();
        let brokers = self.brokers();
        let mut logs = self.logs.borrow_mut();
        for topic in image.topics().iter().filter(|topic| topic.name.starts_with(TOPIC_PREFIX)) {
            for (index, _) in topic.partitions() {
                let log = Rc::make_mut(logs.entry((topic.id, index)).or_default());
                for replica in brokers.iter().filter_map(|broker| broker.partition(topic.id, index).ok()) {
                    log.read_from(&replica);
                }
            }
        }
    }

    /// Returns what has been observed of a partition so far.
    pub fn log(&self, name: &str, index: PartitionIndex) -> Rc<ObservedLog> {
        let topic = self.topic_id(name);
        topic.and_then(|topic| self.logs.borrow().get(&(topic, index)).cloned()).unwrap_or_default()
    }

    pub fn bootstrap(&self) -> Vec<String> {
        self.hosts.iter().map(|host| format!("{host}:9092")).collect()
    }

    /// Returns a new client, with connections of its own.
    pub fn client(&self) -> KafkaCluster {
        KafkaCluster::new(ClientRuntime::from(&self.world), self.bootstrap(), self.name)
    }

    /// Submits the command that `find_missing` returns for the newest metadata, until it returns none. A fault can lose
    /// a command or its reply, so only the metadata shows whether it has taken effect.
    pub async fn reconcile(&self, find_missing: impl Fn(&Image) -> Option<Command>) {
        while let Some(command) = find_missing(&self.image()) {
            Box::pin(self.submit(&command)).await;
            sleep(SUBMIT_INTERVAL).await;
        }
    }

    /// Submits a command once, and returns whether the controller is known to have accepted or rejected it.
    pub async fn submit(&self, command: &Command) -> bool {
        let Some(identity) = self.identity() else { return false };

        // A new link always tries the addresses in the same order, and one silent host takes all of its time.
        let mut addresses: Vec<_> = self.hosts.iter().map(|host| format!("{host}:9093")).collect();
        addresses.rotate_left(self.undecided_commands.get() % self.hosts.len());
        let link = ControllerLink::new(self.world.clone(), identity, addresses);
        let result = link.submit(command, &RecordOrigin::default(), SUBMIT_TIMEOUT).await;
        self.trace.event(format_args!("got {result:?} for {command:?}"));

        let is_decided = matches!(result, Ok(_) | Err(SubmitError::Rejected(_)));
        self.undecided_commands.set(self.undecided_commands.get() + usize::from(!is_decided));
        is_decided
    }
}
