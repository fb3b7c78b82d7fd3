//! The storage of one broker, without its tasks or a controller.
//!
//! [`Node`] makes the calls of `broker/handle.rs` and `broker/storage/disk_tasks.rs` in the same order, but on the
//! test's thread. Starting another node on the same directories without `LogDirs::close_all` is a process crash.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dohle::base::World;
use dohle::base::clock::WallMillis;
use dohle::base::ids::{
    BrokerEpoch, ClusterIdentity, DirectoryId, LeaderEpoch, MetadataIndex, NodeId, PartitionEpoch, PartitionIndex,
    TopicId, Uuid,
};
use dohle::broker::{LogDirs, LogDirsOwner, Partitions, PreviousRun};
use dohle::config::{ResolvedConfig, Roles};
use dohle::log::{DirMeta, LogError};
use dohle::metadata::partitions::{Partition as Assigned, PartitionState, ReplicaSet};
use dohle::metadata::record::PartitionChange;
use dohle::metadata::{Delta, Image, MetadataRecord};
use dohle::partition::{BrokerContext, Partition, TargetRole};
use dohle::replication_rules::isr::{BrokerStatus, ReplicaInfo};
use dohle::replication_rules::leader::{Acks, LeaderAssignment};

use super::cluster::batch;
use crate::controller::registration;
use crate::world::Machine;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

pub const ME: NodeId = NodeId(1);
pub const OTHER: NodeId = NodeId(2);
pub const NAME: &str = "orders";
pub const TOPIC: TopicId = TopicId(Uuid([7; 16]));
pub const PARTITION: PartitionIndex = PartitionIndex(0);
const DIRECTORY: DirectoryId = DirectoryId(Uuid([1; 16]));
/// A batch can queue more work, but only a few times. More rounds than this mean that the queues are in a loop.
const MAX_ROUNDS: usize = 20;

/// The directories of a node, and the cluster that it belongs to.
pub struct Setup {
    pub data_dir: PathBuf,
    pub log_dirs: Vec<PathBuf>,
    pub cluster: ClusterIdentity,
}

/// A started node. The test supplies its metadata.
pub struct Node {
    pub context: Arc<BrokerContext>,
    pub log_dirs: Arc<LogDirs>,
    pub partitions: Partitions,
    pub image: Image,
    disk_count: usize,
}

impl Setup {
    /// Puts the data directory, and a log directory for each of `names`, under `root`.
    pub fn new(root: impl AsRef<Path>, names: &[&str]) -> Self {
        let root = root.as_ref();
        let log_dirs = names.iter().map(|name| root.join(name)).collect();
        Self { data_dir: root.join("data"), log_dirs, cluster: ClusterIdentity::default() }
    }

    /// Opens the log directories, as a node does before it registers.
    pub fn open(&self, world: &World) -> Result<LogDirs, LogError> {
        world.disk.create_dir(&self.data_dir).unwrap();
        world.disk.sync_dir(self.data_dir.parent().unwrap()).unwrap();
        let meta = DirMeta { cluster: "lab".into(), node: ME, directory: DIRECTORY, bootstrap: self.cluster.bootstrap };
        let previous_run = PreviousRun::read(&*world.disk, &self.data_dir).unwrap();
        let data_dir = self.data_dir.clone();
        let owner = LogDirsOwner { meta, cluster: self.cluster, data_dir, previous_run, has_remote_store: false };
        LogDirs::open(world, &self.log_dirs, owner)
    }

    /// Registers the node in a copy of `image`, and loads its logs. Unlike a controller, this leaves the ISRs alone.
    pub fn start(&self, world: World, image: &Image) -> Node {
        let log_dirs = Arc::new(self.open(&world).unwrap());
        let previous_epoch = PreviousRun::read(&*world.disk, &self.data_dir).unwrap().epoch;
        let image = register(image, previous_epoch);
        let context = Arc::new(BrokerContext::new(ME, world));
        let partitions = Partitions::new(Arc::clone(&context), Arc::clone(&log_dirs), ResolvedConfig::default());
        let node = Node { context, log_dirs, partitions, image, disk_count: self.log_dirs.len() };

        node.log_dirs.begin_run(&node.image, node.image.nodes().get(ME).unwrap());
        node.partitions.settle_all(&node.image, |disk, cause| node.fail_disk(disk, cause));
        node.reconcile(&Image::default());
        node.partitions.finish_loading(&node.image);
        node.run_queues();
        node
    }
}

impl Node {
    /// Applies metadata records, and does the work that they queue.
    pub fn apply(&mut self, records: &[MetadataRecord]) {
        self.apply_without_queues(records);
        self.run_queues();
    }

    pub fn apply_without_queues(&mut self, records: &[MetadataRecord]) {
        let new = with_records(&self.image, records);
        let old = std::mem::replace(&mut self.image, new);
        self.reconcile(&old);
    }

    fn reconcile(&self, old: &Image) {
        let delta = Delta::between(old, &self.image);
        let mut changed = Vec::new();
        for (id, topic) in &delta.topics {
            changed.extend(topic.partitions.iter().map(|index| (*id, *index)));
        }
        self.partitions.remove_deleted(&self.image, &delta);
        self.partitions.apply_metadata(&self.image, &changed);
    }

    /// Runs the directory queues until they are empty. Discarded files stay until `remove_discarded`.
    pub fn run_queues(&self) {
        for _ in 0..MAX_ROUNDS {
            let busy: Vec<usize> = (0..self.disk_count).filter(|it| !self.partitions.queue(*it).is_idle()).collect();
            if busy.is_empty() {
                return;
            }
            for disk in busy {
                self.run_batch(disk);
            }
        }
        panic!("the directory queues still have work after {MAX_ROUNDS} rounds");
    }

    /// Runs the next batch of a disk's directory queue.
    pub fn run_batch(&self, disk: usize) {
        let work = self.partitions.start_batch(disk, &self.image);
        let batch = self.partitions.run_batch(disk, &self.image, work, |disk, cause| self.fail_disk(disk, cause));
        self.partitions.install(&self.image, batch);
        self.partitions.queue(disk).finish_batch();
    }

    pub fn remove_discarded(&self) {
        (0..self.disk_count).for_each(|disk| self.log_dirs.remove_discarded(disk));
    }

    pub fn fail_disk(&self, disk: usize, cause: &str) {
        if self.log_dirs.fail(disk, cause) {
            self.partitions.fail_dir(disk, cause);
            self.log_dirs.write_session();
        }
    }

    /// Writes the checkpoints of all disks.
    pub fn checkpoint(&self) {
        (0..self.disk_count).for_each(|disk| self.log_dirs.checkpoint_all(disk).unwrap());
    }

    /// Returns the open replica of a topic's first partition.
    pub fn replica(&self, topic: TopicId) -> Arc<Partition> {
        let partition = self.partitions.get(topic, PARTITION);
        partition.unwrap_or_else(|| panic!("no log is open: {:?}", self.partitions.offline_reason(topic, PARTITION)))
    }

    /// Adds a leaderless partition to [`TOPIC`], whose next index must be `index`.
    pub fn add_partition(&mut self, index: i32) {
        let (first, partitions) = (PartitionIndex(index), vec![leaderless()]);
        self.apply(&[MetadataRecord::PartitionsCreated { topic: TOPIC, first, partitions }]);
    }
}

fn register(image: &Image, previous_epoch: Option<BrokerEpoch>) -> Image {
    let known_epoch = image.nodes().get(ME).map(|node| node.epoch);
    let preparation = match known_epoch {
        Some(epoch) => MetadataRecord::NodeFenced { node: ME, epoch },
        None => MetadataRecord::NodeIdAllocated { node: ME, directory: DIRECTORY },
    };
    let epoch = BrokerEpoch(known_epoch.max(previous_epoch).map_or(1, |last| last.0 + 1));
    let registration = Box::new(registration(1, DIRECTORY, Roles { controller: false, broker: true }));
    let registered = MetadataRecord::NodeRegistered { node: ME, epoch, at: WallMillis(0), registration };
    with_records(image, &[preparation, registered, MetadataRecord::NodeUnfenced { node: ME, epoch }])
}

pub fn with_records(image: &Image, records: &[MetadataRecord]) -> Image {
    let mut image = image.clone();
    records.iter().for_each(|record| image.apply(MetadataIndex(1), record));
    image
}

/// Returns the records that create a topic.
pub fn topic_records(topic: TopicId, name: &str, partitions: Vec<Assigned>) -> [MetadataRecord; 2] {
    [
        MetadataRecord::TopicCreated { topic, name: name.into() },
        MetadataRecord::PartitionsCreated { topic, first: PARTITION, partitions },
    ]
}

/// Returns metadata that has only one topic, with one partition.
pub fn image_of(topic: TopicId, name: &str, partition: Assigned) -> Image {
    with_records(&Image::default(), &topic_records(topic, name, vec![partition]))
}

/// Returns a change of the first partition to `state`. The partition epoch follows the leader epoch.
pub fn change_to(state: PartitionState) -> Vec<PartitionChange> {
    let partition_epoch = PartitionEpoch(state.leader_epoch.0);
    vec![PartitionChange { partition: PARTITION, state: PartitionState { partition_epoch, ..state } }]
}

/// Returns a partition whose first replica is the leader and the only member of the ISR.
pub fn led_by_first(replicas: &[NodeId], epoch: i32) -> Assigned {
    let (isr, leader, leader_epoch) = (ReplicaSet::first(1), Some(replicas[0]), LeaderEpoch(epoch));
    Assigned { replicas: replicas.into(), state: PartitionState { isr, leader, leader_epoch, ..Default::default() } }
}

/// Returns a partition whose replica gets no role from the metadata, and is not known to be intact. Its leader epoch
/// is above those in which tests give it a role themselves.
pub fn leaderless() -> Assigned {
    let state = PartitionState { elr: ReplicaSet::at(1), leader_epoch: LeaderEpoch(9), ..Default::default() };
    Assigned { replicas: [ME, OTHER].into(), state }
}

/// Returns the role of a leader that is the only replica.
pub fn sole_leader(epoch: i32) -> TargetRole {
    let status = BrokerStatus { broker_epoch: BrokerEpoch(1), active: true, disk_full: false };
    TargetRole::Lead(LeaderAssignment {
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: PartitionEpoch(0),
        unclean_epoch: None,
        replicas: vec![ReplicaInfo { id: ME, in_isr: true, adding: false, status }],
        awaits_flush: false,
    })
}

/// Makes a replica the leader in `epoch`, and appends `count` batches of one record.
pub fn lead_and_append(partition: &Arc<Partition>, epoch: i32, count: usize) {
    partition.apply_role(&sole_leader(epoch)).unwrap();
    (0..count).for_each(|_| drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap()));
}

pub fn new_machine(seed: u64) -> Machine {
    Machine::new("machine", &SharedRng::new(seed), &Trace::default())
}

/// Returns the contents of all files of a simulated machine, by path.
pub fn files(machine: &Machine) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    machine.disk.visit_files(Path::new("/"), |path, bytes| {
        files.insert(path.to_owned(), bytes.to_vec());
    });
    files
}

/// Returns the sorted directories that hold the files of a log. A random name under `truncated/` is shown as `*`.
pub fn copies(machine: &Machine) -> Vec<String> {
    let is_of_log = |path: &PathBuf| path.ends_with("partition.metadata") || path.extension() == Some("log".as_ref());
    let dirs: BTreeSet<PathBuf> =
        files(machine).into_keys().filter(is_of_log).map(|it| it.parent().unwrap().into()).collect();
    let describe = |dir: PathBuf| {
        let dir = dir.display().to_string();
        match dir.split_once("/truncated/") {
            Some((disk, rest)) => format!("{disk}/truncated/*/{}", rest.split_once('/').unwrap().1),
            None => dir,
        }
    };
    dirs.into_iter().map(describe).collect()
}
