//! A simulated cluster that offers operator actions and tracks every acknowledged record.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::World;
use dohle::base::disk::Disk;
use dohle::base::error::HintedError;
use dohle::base::ids::{NodeId, Offset, PartitionIndex};
use dohle::broker::ControllerLink;
use dohle::client::{
    ClientError, ClientRuntime, Consumer, KafkaCluster, Producer, ProducerOptions, TopicPartition, TopicSpec,
};
use dohle::controller::{AlterConfigs, Command, ConfigAlteration, ConfigOperation, ConfigTarget};
use dohle::kafka_wire::Text;
use dohle::metadata::Image;
use dohle::metadata::partitions::Partition;
use dohle::metadata::record::RecordOrigin;
use dohle::metadata::topics::Topic;
use dohle::node::recovery::PreparedRecovery;
use dohle::quorum::Backup;
use futures_util::future::try_join_all;

use crate::hosts::{Hosts, NAMES, are_serving};
use crate::world::Machine;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

pub const VOTERS: usize = 3;
pub const DATA_DIR: &str = "/data";
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub type Outcome<T = ()> = Result<T, String>;

/// Acknowledged records by topic, partition and offset.
pub type Records = BTreeMap<(&'static str, PartitionIndex), BTreeMap<Offset, Bytes>>;

/// A backup of selected files from a node's data directory.
pub struct FileCopy {
    index: usize,
    names: &'static [&'static str],
    files: Vec<(PathBuf, Vec<u8>)>,
}

pub struct TestCluster<'a> {
    pub hosts: Hosts<'a>,
    pub rng: SharedRng,
    /// The number of nodes. The first three are voters, and the rest are broker-only nodes.
    pub size: usize,
    pub seeds: &'static str,
    pub min_insync_replicas: u8,
    /// More command-line flags for every node.
    pub extra_flags: String,
    pub acknowledged: Records,
    /// The offsets from which [`Self::verify`] reads the partitions whose first records were deleted.
    pub starts: BTreeMap<(&'static str, PartitionIndex), Offset>,
    pub written: u64,
    /// The ids of the voters that the `quorum recover` command waits for, besides the node on which it runs.
    pub wait_for: Vec<NodeId>,
    pub snapshot_entries: u64,
    trace: Trace,
}

impl TestCluster<'_> {
    pub fn new(rng: SharedRng, trace: &Trace) -> Self {
        let mut hosts = Hosts::new(&rng, trace);
        hosts.timeout = TIMEOUT + Duration::from_secs(1);
        let (seeds, snapshot_entries) = ("n1:9093,n2:9093,n3:9093", *rng.pick(&[1, 5, 10_000]));
        let (acknowledged, trace) = (Records::new(), trace.clone());
        Self {
            hosts,
            rng,
            size: VOTERS,
            seeds,
            min_insync_replicas: 1,
            extra_flags: String::new(),
            acknowledged,
            starts: BTreeMap::new(),
            written: 0,
            wait_for: Vec::new(),
            snapshot_entries,
            trace,
        }
    }

    pub fn start(&mut self, index: usize) {
        let flags = self.flags(index);
        self.hosts.start(index, &flags);
    }

    /// Returns the flags of a node. They fix the cluster id, as most Docker Compose files do.
    pub fn flags(&self, index: usize) -> String {
        let (roles, name) = (if index < VOTERS { "controller,broker" } else { "broker" }, self.hosts.all[index].name());
        format!(
            "--seeds {} --node-id {} --roles {roles} --advertise {name}:9092 \
             --set dohle.cluster.id=4L6g3nShT-eMCtK--X86sw --set dohle.quorum.snapshot.entries={} \
             --set replica.lag.time.max.ms=10000 --set min.insync.replicas={} {}",
            self.seeds,
            index + 1,
            self.snapshot_entries,
            self.min_insync_replicas,
            self.extra_flags,
        )
    }

    /// Starts the nodes with the given indexes in random order, with a random pause after each.
    pub fn start_all(&mut self, nodes: impl IntoIterator<Item = usize>) -> Outcome {
        let mut nodes = Vec::from_iter(nodes);
        while !nodes.is_empty() {
            self.start(nodes.swap_remove(self.random_below(nodes.len())));
            self.hosts.advance(Duration::from_millis(*self.rng.pick(&[0, 0, 50, 1_500])))?;
        }
        Ok(())
    }

    pub fn random_below(&self, end: usize) -> usize {
        self.rng.below(end as u64) as usize
    }

    pub fn kill_all(&mut self) {
        (0..self.size).for_each(|index| self.hosts.kill(index));
    }

    /// Deletes files and directories from the data directory of a stopped node.
    pub fn delete(&self, index: usize, names: &[&str]) {
        let disk = self.hosts.all[index].machine.disk.new_process_handle();
        for path in names.iter().map(|name| Path::new(DATA_DIR).join(name)) {
            drop(disk.remove_file(&path).or_else(|_| disk.remove_dir(&path)));
        }
    }

    /// Copies the named files and directories from a node's data directory, so that they can be restored later.
    pub fn copy(&self, index: usize, names: &'static [&'static str]) -> FileCopy {
        let mut files = Vec::new();
        for path in names.iter().map(|name| Path::new(DATA_DIR).join(name)) {
            self.hosts.all[index]
                .machine
                .disk
                .visit_files(&path, |path, bytes| files.push((path.to_owned(), bytes.to_vec())));
        }
        FileCopy { index, names, files }
    }

    /// Restores previously copied files to a stopped node, replacing its current files.
    pub fn restore(&self, copy: &FileCopy) -> Outcome {
        self.delete(copy.index, copy.names);
        let disk: &dyn Disk = &self.hosts.all[copy.index].machine.disk.new_process_handle();
        let write = |(path, bytes): &(PathBuf, Vec<u8>)| {
            disk.create_dir(path.parent().unwrap_or(path)).and_then(|()| disk.replace(path, bytes))
        };
        copy.files.iter().try_for_each(write).map_err(|error| format!("failed to restore a copy: {error}"))
    }

    /// Returns the newest metadata of any running node.
    pub fn image(&self) -> Arc<Image> {
        self.hosts.all.iter().map(|host| host.image()).max_by_key(|image| image.applied()).unwrap_or_default()
    }

    /// Waits until the metadata of every running node satisfies `condition`.
    pub fn wait_for(&mut self, description: &str, condition: impl Fn(&Image) -> bool) -> Outcome {
        self.hosts.wait_until(description, |all| {
            let mut brokers = all.iter().filter_map(|host| host.broker()).peekable();
            brokers.peek().is_some() && brokers.all(|broker| condition(&broker.image()))
        })
    }

    /// Waits until every node is running and active in the cluster, and every replica is in sync.
    pub fn wait_until_healthy(&mut self) -> Outcome {
        let nodes: Vec<_> = (0..self.size).zip(1..).collect();
        self.hosts.wait_until("all nodes serve", |all| are_serving(all, &nodes))?;
        let is_in_sync = |it: &Partition| it.state.isr == it.all() && !it.is_reassigning();
        self.wait_for("all replicas are in sync", |image| partitions(image).all(is_in_sync))
    }

    pub fn new_world(&self) -> World {
        Machine::new("client", &self.rng.fork(), &self.trace).boot_process()
    }

    pub fn client(&self) -> KafkaCluster {
        let running = NAMES.iter().zip(&self.hosts.all).filter(|(_, host)| host.broker().is_some());
        KafkaCluster::new(
            ClientRuntime::from(&self.new_world()),
            running.map(|(name, _)| format!("{name}:9092")).collect(),
            "test",
        )
    }

    /// Returns a client that has only one node as its bootstrap server.
    pub fn client_of(&self, index: usize) -> KafkaCluster {
        KafkaCluster::new(ClientRuntime::from(&self.new_world()), vec![format!("{}:9092", NAMES[index])], "test")
    }

    pub fn run_client<T: 'static>(
        &mut self,
        description: &str,
        task: impl AsyncFnOnce(KafkaCluster) -> Result<T, ClientError> + 'static,
    ) -> Outcome<T> {
        let client = self.client();
        self.hosts
            .run(description, async move { task(client).await })?
            .map_err(|error| format!("failed to {description}: {error}"))
    }

    /// Sends a command to the active controller.
    pub fn submit(&mut self, command: Command) -> Outcome {
        let submission = self.prepare_submission(&NAMES[..VOTERS], command, TIMEOUT)?;
        self.hosts.run("submit a command", submission)?
    }

    pub fn set_config(&mut self, target: ConfigTarget, key: &str, value: &str) -> Outcome {
        let operations = vec![(key.to_owned(), ConfigOperation::Set(value.to_owned()))];
        let change = ConfigAlteration { target, operations, replace_all: false };
        self.submit(Command::AlterConfigs(AlterConfigs { resources: vec![change] }))
    }

    /// Returns a task that sends a command to the controllers on the hosts `names`.
    pub fn prepare_submission(
        &self,
        names: &[&str],
        command: Command,
        timeout: Duration,
    ) -> Outcome<impl Future<Output = Outcome> + use<>> {
        let identity = self.hosts.all.iter().filter_map(|host| host.identity()).max_by_key(|it| it.recovery);
        let (world, identity) = (self.new_world(), identity.ok_or("no node is running")?);
        let addresses = names.iter().map(|name| format!("{name}:9093")).collect();
        let applied = self.image().applied();
        Ok(async move {
            let link = ControllerLink::new(world, identity, addresses);
            let result = link.submit_after(applied, &command, &RecordOrigin::default(), timeout).await;
            result.map(drop).map_err(|error| error.to_string())
        })
    }

    /// Creates a topic and writes to all its partitions.
    pub fn create_topic(&mut self, name: &'static str, partitions: i32, replication_factor: i16) -> Outcome {
        let topic = TopicSpec { name: Text::from_static(name), partitions, replication_factor, configs: [].into() };
        self.run_client("create a topic", async move |client| client.create_topic(&topic, TIMEOUT).await)?;
        self.wait_until_healthy()?;
        self.write(name, partitions)
    }

    /// Writes records to each partition with a new producer. Every record must be acknowledged at a new offset.
    pub fn write(&mut self, topic: &'static str, partitions: i32) -> Outcome {
        let count = u64::from(partitions.unsigned_abs()) * self.rng.between(5, 30);
        self.write_exactly(count, topic, partitions)
    }

    /// Like [`Self::write`], but with `count` records in total.
    pub fn write_exactly(&mut self, count: u64, topic: &'static str, partitions: i32) -> Outcome {
        let numbers = self.written..self.written + count;
        self.written += count;
        let delivered = self.run_client("write", async move |client| {
            let options =
                ProducerOptions { delivery_timeout: TIMEOUT, request_timeout: TIMEOUT / 6, batch_bytes: 2_000 };
            let producer = Producer::new(&client, options);
            let deliveries = numbers.zip((0..partitions).map(PartitionIndex).cycle()).map(|(number, index)| {
                let value = Bytes::from(format!("{:<300}", format!("record {number:08}")));
                let delivery = producer.send(&Text::from_static(topic), index, None, Some(value.clone()));
                async move { Ok((index, delivery.await?, value)) }
            });
            try_join_all(deliveries).await
        })?;
        for (index, offset, value) in delivered {
            if self.acknowledged.entry((topic, index)).or_default().insert(offset, value).is_some() {
                return Err(format!("two records were acknowledged at offset {offset} of {topic}-{index}"));
            }
        }
        Ok(())
    }

    /// Checks that every acknowledged record can be read at its offset.
    pub fn verify(&mut self) -> Outcome {
        for ((topic, index), mut unread) in self.acknowledged.clone() {
            let description = format!("read the acknowledged records of {topic}-{index}");
            let start = self.starts.get(&(topic, index)).copied().unwrap_or_default();
            let changed = self.run_client(&description, async move |client| {
                let partition = TopicPartition::new(&Text::from_static(topic), index);
                let mut consumer = Consumer::assign(&client, [(partition, start)]);
                while !unread.is_empty() {
                    for record in consumer.next().await?.records {
                        if unread.remove(&record.offset).is_some_and(|value| Some(value) != record.value) {
                            return Ok(Some(record.offset));
                        }
                    }
                }
                Ok(None)
            })?;
            if let Some(offset) = changed {
                return Err(format!("the acknowledged record at offset {offset} of {topic}-{index} was replaced"));
            }
        }
        Ok(())
    }

    /// Returns whether any file on any node's disk contains `value`.
    pub fn is_on_disk(&self, value: &[u8]) -> bool {
        let mut is_found = false;
        for host in &self.hosts.all {
            let contains = |bytes: &[u8]| bytes.windows(value.len()).any(|window| window == value);
            host.machine.disk.visit_files(Path::new(DATA_DIR), |_, bytes| is_found |= contains(bytes));
        }
        is_found
    }

    /// Returns how often the nodes have logged the event with this id.
    pub fn count_events(&self, id: &str) -> usize {
        self.trace.text().matches(&format!(" event={id} ")).count()
    }

    /// Runs `metadata restore` on a stopped node if `backup` is given, and `quorum recover` otherwise. Half of the
    /// time, the command is killed at a random point and then run again.
    pub fn recover(&mut self, index: usize, backup: Option<&Backup>) -> Outcome {
        if self.rng.chance(50) {
            drop(self.run_recovery(index, backup.cloned(), self.rng.between(1, 40))?);
        }
        self.run_recovery(index, backup.cloned(), u64::MAX)?
    }

    fn run_recovery(&mut self, index: usize, backup: Option<Backup>, disk_calls: u64) -> Outcome<Outcome> {
        let machine = &self.hosts.all[index].machine;
        let (world, data_dir, wait_for) = (machine.boot_process(), Path::new(DATA_DIR), self.wait_for.clone());
        machine.disk.die_after(disk_calls);
        let recover = async move {
            let recovery = match &backup {
                Some(backup) => PreparedRecovery::from_backup(&world, data_dir, backup, None).await,
                None => PreparedRecovery::from_survivor(&world, data_dir, &wait_for).await,
            };
            recovery?.commit(&world)
        };
        Ok(self
            .hosts
            .run("recover", recover)?
            .map_err(|error| format!("the recovery failed: {}", HintedError::from(error))))
    }
}

pub fn partitions(image: &Image) -> impl Iterator<Item = &Partition> {
    image.topics().iter().flat_map(Topic::partitions).map(|(_, partition)| partition)
}
