//! A cluster of minimal brokers that only store and replicate partitions.
//!
//! Logs and sockets are real, but the test supplies the metadata. Each broker has its own runtime. Dropping it closes
//! the broker's sockets and stops its tasks, like a process crash.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dohle::base::World;
use dohle::base::clock::WallMillis;
use dohle::base::executor::Reactor;
use dohle::base::ids::{
    BrokerEpoch, ClusterId, DirectoryId, IncarnationId, LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionEpoch,
    PartitionIndex, TopicId, Uuid,
};
use dohle::base::ledger::Owner;
use dohle::config::Roles;
use dohle::log::{
    Compaction, CompactionStep, DirtyRange, LastShutdown, Log, LogOptions, Manifest, RecoveryParams, TxnIndexCount,
};
use dohle::metadata::nodes::{BootKind, Registration};
use dohle::metadata::record::FeatureLevel;
use dohle::metadata::{Image, MetadataRecord};
use dohle::partition::{
    AppendResult, BrokerContext, CleanupPolicy, FlushPolicy, ParkedAppend, Partition, PartitionEffect, PartitionError,
    ProducerLoader, TargetRole, TieringSettings, TopicSettings,
};
use dohle::quorum::{Quorum, SetOnce};
use dohle::record::check::TimestampType;
use dohle::record::{Batch, BatchBuilder};
use dohle::replication_rules::effect::OpenResponse;
use dohle::replication_rules::follower::Leadership;
use dohle::replication_rules::isr::{BrokerStatus, IsrPolicy, ProposalOutcome, ReplicaInfo};
use dohle::replication_rules::leader::{Acks, LeaderAssignment};
use dohle::replication_rules::{Durability, StreamId};
use dohle::replication_streams::{BrokerView, ReplicationFollower, ReplicationLeader};
use dohle::server::peer_port::{PeerPort, PeerServices};
use dohle::server::peer_services;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot::Receiver;
use tokio::time::{interval, timeout};
use tonic::transport::Server;

use super::AckCounter;
pub const CLUSTER: ClusterId = ClusterId(Uuid([9; 16]));
pub const TOPIC: TopicId = TopicId(Uuid([7; 16]));
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// A set of running brokers, together with the cluster metadata that a controller would normally provide.
pub struct Cluster {
    image: Image,
    epochs: i64,
    dirs: BTreeMap<NodeId, TempDir>,
    pub brokers: BTreeMap<NodeId, Broker>,
    pub settings: TopicSettings,
    pub topic_name: &'static str,
}

/// A running broker. Dropping this value kills the broker.
pub struct Broker {
    pub id: NodeId,
    runtime: Option<Runtime>,
    parts: Arc<BrokerParts>,
}

pub struct BrokerParts {
    pub context: Arc<BrokerContext>,
    /// The thread that runs all replication connections of the broker.
    pub reactor: Arc<dyn Reactor>,
    view: Arc<TestBrokerView>,
    leading: Arc<ReplicationLeader>,
    following: ReplicationFollower,
    /// The number of replication streams that failed and were scheduled to reopen after a backoff.
    pub reopened: AtomicUsize,
    pub truncated: AtomicUsize,
    /// While set, flushes are queued instead of run.
    pub is_disk_blocked: AtomicBool,
    /// Whether the test damages a replica on purpose.
    pub expects_damage: AtomicBool,
    queued_flushes: Mutex<Vec<Arc<Partition>>>,
}

#[derive(Default)]
struct TestBrokerView {
    image: Mutex<Arc<Image>>,
    partitions: Mutex<BTreeMap<PartitionIndex, Arc<Partition>>>,
}

impl BrokerView for TestBrokerView {
    fn image(&self) -> Arc<Image> {
        Arc::clone(&self.image.lock().unwrap())
    }

    fn partition(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<Partition>> {
        (topic == TOPIC).then(|| self.partitions.lock().unwrap().get(&index).cloned()).flatten()
    }
}

impl Cluster {
    /// Starts `brokers` brokers, numbered from 1.
    pub fn new(brokers: i32) -> Self {
        let mut cluster = Self {
            image: Image::default(),
            epochs: 0,
            dirs: BTreeMap::new(),
            brokers: BTreeMap::new(),
            settings: settings(),
            topic_name: "topic",
        };
        cluster.apply(&MetadataRecord::ClusterCreated { cluster: CLUSTER });
        cluster.apply(&MetadataRecord::FeatureLevelSet { level: FeatureLevel(1) });
        for id in (1..=brokers).map(NodeId) {
            cluster.dirs.insert(id, TempDir::new().unwrap());
            cluster.apply(&MetadataRecord::NodeIdAllocated { node: id, directory: directory(id) });
            cluster.start(id);
        }
        cluster
    }

    fn apply(&mut self, record: &MetadataRecord) {
        self.epochs += 1;
        self.image.apply(MetadataIndex(self.epochs as u64), record);
    }

    /// Starts and registers a broker, and publishes the new metadata to all brokers.
    pub fn start(&mut self, id: NodeId) {
        let epoch = BrokerEpoch(self.epochs + 1);
        let incarnation = IncarnationId(Uuid((epoch.0 as u128).to_be_bytes()));
        let (broker, peer_address) = Broker::start(id, incarnation);
        let registration = Registration {
            incarnation,
            directories: vec![directory(id)],
            boot: BootKind::ProcessCrash,
            roles: Roles { controller: false, broker: true },
            listeners: Vec::new(),
            peer_address,
            admin_address: String::new(),
            rack: None,
            version: "0".into(),
            max_feature_level: FeatureLevel(1),
            has_remote_store: false,
            directory_created_at: None,
            remembered_brokers: Vec::new(),
        };
        if let Some(before) = self.image.nodes().get(id).filter(|before| !before.is_fenced()).map(|before| before.epoch)
        {
            self.apply(&MetadataRecord::NodeFenced { node: id, epoch: before });
        }
        let (at, registration) = (WallMillis(0), Box::new(registration));
        self.apply(&MetadataRecord::NodeRegistered { node: id, epoch, at, registration });
        self.apply(&MetadataRecord::NodeUnfenced { node: id, epoch });
        self.brokers.insert(id, broker);
        self.publish();
        for partition in self.brokers.values().flat_map(Broker::partitions) {
            partition.on_broker_changed(id, self.broker_status(id));
        }
    }

    pub fn kill(&mut self, id: NodeId) {
        self.brokers.remove(&id).expect("the broker is not running");
    }

    fn publish(&self) {
        let image = Arc::new(self.image.clone());
        for broker in self.brokers.values() {
            *broker.parts.view.image.lock().unwrap() = Arc::clone(&image);
            broker.parts.following.on_metadata();
        }
    }

    pub fn broker(&self, id: i32) -> &Broker {
        &self.brokers[&NodeId(id)]
    }

    /// Returns the registration of a broker, and its broker epoch.
    pub fn registration(&self, id: i32) -> (&Registration, BrokerEpoch) {
        let node = self.image.nodes().get(NodeId(id)).unwrap();
        (&node.registration, node.epoch)
    }

    /// Creates an empty partition on all brokers.
    pub fn create(&self, index: i32) {
        self.brokers.keys().for_each(|id| self.open(*id, index));
    }

    /// Opens a partition on a broker, recovering its log if one exists.
    pub fn open(&self, id: NodeId, index: i32) {
        let broker = &self.brokers[&id];
        let path = self.partition_dir(id, index);
        let mut producers = ProducerLoader::new(broker.parts.context.moment());
        let (disk, options) = (Arc::clone(&broker.parts.context.world.disk), self.settings.log);
        let log = if path.exists() {
            let recovery = RecoveryParams {
                shutdown: LastShutdown::Crash,
                recovery_point: Offset(0),
                log_start: Offset(0),
                txn_indexes: TxnIndexCount::default(),
            };
            Log::open(disk, &path, options, recovery, &mut producers, WallMillis(0)).unwrap().log
        } else {
            let manifest = Manifest::unknown(TOPIC, PartitionIndex(index));
            Log::create(disk, &path, &manifest, options, WallMillis(0)).unwrap()
        };
        let key = (TOPIC, Arc::from(self.topic_name), PartitionIndex(index));
        let context = Arc::clone(&broker.parts.context);
        let partition = Partition::new(context, key, log, producers.producers, Offset(0), self.settings);
        broker.parts.view.partitions.lock().unwrap().insert(PartitionIndex(index), partition);
    }

    fn partition_dir(&self, id: NodeId, index: i32) -> PathBuf {
        self.dirs[&id].path().join(format!("topic-{index}"))
    }

    /// Deletes a partition's files on a broker that was killed.
    pub fn wipe(&self, id: NodeId, index: i32) {
        assert!(!self.brokers.contains_key(&id), "broker {id} is still running");
        std::fs::remove_dir_all(self.partition_dir(id, index)).unwrap();
    }

    /// Returns the concatenated segment files of a partition on a broker.
    pub fn bytes(&self, id: i32, index: i32) -> Vec<u8> {
        segment_bytes(&self.partition_dir(NodeId(id), index))
    }

    /// Makes `leader` the leader in `epoch` on all running brokers, with all replicas in the ISR.
    pub fn elect(&self, index: i32, leader: i32, epoch: i32) {
        self.brokers.keys().for_each(|id| self.elect_on(*id, index, leader, epoch));
    }

    /// Applies a leader change on a single broker.
    pub fn elect_on(&self, id: NodeId, index: i32, leader: i32, epoch: i32) {
        let (leader, leader_epoch) = (NodeId(leader), LeaderEpoch(epoch));
        let target_role = if id == leader {
            let replicas = self.dirs.keys().map(|id| ReplicaInfo {
                id: *id,
                in_isr: true,
                adding: false,
                status: self.broker_status(*id),
            });
            TargetRole::Lead(LeaderAssignment {
                leader_epoch,
                partition_epoch: PartitionEpoch(epoch),
                unclean_epoch: None,
                replicas: replicas.collect(),
                awaits_flush: false,
            })
        } else {
            TargetRole::Follow(Leadership {
                leader,
                leader_epoch,
                unclean_epoch: None,
                is_being_added: false,
                is_in_isr: true,
            })
        };
        self.brokers[&id].partition(index).apply_role(&target_role).unwrap();
    }

    fn broker_status(&self, id: NodeId) -> BrokerStatus {
        let node = self.image.nodes().get(id).unwrap();
        BrokerStatus { broker_epoch: node.epoch, active: self.brokers.contains_key(&id), disk_full: false }
    }

    /// Waits until every running broker's log end offset and high watermark equal the leader's log end offset, then
    /// checks that their segment files are identical.
    pub fn converge(&self, index: i32, leader: i32) {
        let end = self.broker(leader).end_offset(index);
        for broker in self.brokers.values() {
            let partition = broker.partition(index);
            wait_until(&format!("broker {} has committed partition {index} up to {end}", broker.id), || {
                partition.log_ends().end == end && partition.checkpoint()[0] == end
            });
        }
        let expected = self.bytes(leader, index);
        for id in self.brokers.keys() {
            assert!(self.bytes(id.0, index) == expected, "the log of broker {id} differs from the leader's");
        }
    }
}

impl Broker {
    fn start(id: NodeId, incarnation: IncarnationId) -> (Self, String) {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let world = dohle::host::world();
        let (parts, address) = runtime.block_on(async move { BrokerParts::start(world, id, incarnation).await });
        runtime.spawn(run_effects(Arc::clone(&parts)));
        (Self { id, runtime: Some(runtime), parts }, address)
    }

    pub fn parts(&self) -> &BrokerParts {
        &self.parts
    }

    pub fn partition(&self, index: i32) -> Arc<Partition> {
        self.parts.view.partition(TOPIC, PartitionIndex(index)).expect("the partition was not created")
    }

    fn partitions(&self) -> Vec<Arc<Partition>> {
        self.parts.view.partitions.lock().unwrap().values().cloned().collect()
    }

    pub fn end_offset(&self, index: i32) -> Offset {
        self.partition(index).log_ends().end
    }

    /// Appends one batch of `records` records of `bytes` bytes each.
    pub fn produce(&self, index: i32, records: usize, bytes: usize, acks: Acks) -> AppendResult {
        self.partition(index).produce(vec![batch(index, records, bytes)], acks).unwrap()
    }

    /// Queues a one-record batch, to be appended when this broker becomes the leader.
    pub fn park(&self, index: i32, bytes: usize) -> Result<ParkedAppend, PartitionError> {
        self.partition(index).park(vec![batch(index, 1, bytes)], Acks::Leader, &Owner::CLUSTER)
    }

    /// Appends one record with a key.
    pub fn produce_key(&self, index: i32, key: &str, value: &[u8]) {
        let batch = BatchBuilder::new().record(WallMillis(1), Some(key.as_bytes()), Some(value), &[]).build();
        self.partition(index).produce(vec![batch], Acks::Leader).unwrap();
    }

    pub fn compact(&self, index: i32) {
        compact(&self.partition(index));
    }

    /// Appends a batch, and waits until it is committed.
    pub fn produce_committed(&self, index: i32, records: usize, bytes: usize) {
        let produced = self.produce(index, records, bytes, Acks::All);
        if let Some(committed) = produced.committed {
            self.wait_for(committed);
        }
    }

    /// Waits for an asynchronous partition operation to finish. Panics if it fails or times out.
    pub fn wait_for(&self, receiver: Receiver<Result<(), PartitionError>>) {
        self.wait_for_result(receiver).unwrap();
    }

    /// Waits for an asynchronous partition operation to finish, and returns its result. Panics on a timeout.
    pub fn wait_for_result(&self, receiver: Receiver<Result<(), PartitionError>>) -> Result<(), PartitionError> {
        let waited = block_on(async { timeout(TIMEOUT, receiver).await });
        waited.expect("timed out waiting for the result").expect("the partition dropped the sender")
    }
}

/// Makes a partition follow a leader, opens `stream` to it, and delivers its response. Returns whether the partition
/// accepts records on that stream.
pub fn follow(partition: &Arc<Partition>, leadership: Leadership, stream: StreamId, response: OpenResponse) -> bool {
    partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
    partition.open(stream, Arc::new(AckCounter::default())).expect("the follower should open a stream");
    partition.on_opened(stream, response, Vec::new())
}

pub fn batch(index: i32, records: usize, bytes: usize) -> Batch {
    let mut builder = BatchBuilder::new();
    let value: Vec<u8> = (0..bytes).map(|at| (at * 31 + index as usize) as u8).collect();
    for _ in 0..records {
        builder.push(WallMillis(1), None, Some(&value), &[]);
    }
    builder.build()
}

/// Waits for the result of a batch that was queued until its broker becomes the leader. Returns the batch's base
/// offset, or the error if it was rejected.
pub fn outcome(mut parked: ParkedAppend) -> Result<Offset, PartitionError> {
    let outcome = block_on(async { timeout(TIMEOUT, parked.outcome()).await });
    outcome.expect("the batch is still parked").map(|produced| produced.base)
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Until the runtime's tasks are gone, they keep the reactor alive, and the broker continues to replicate.
        self.runtime.take().unwrap().shutdown_timeout(TIMEOUT);
    }
}

impl BrokerParts {
    async fn start(world: World, id: NodeId, incarnation: IncarnationId) -> (Arc<Self>, String) {
        let reactor = world.executor.reactor("reactor");
        let reactors = vec![Arc::clone(&reactor)];
        let context = Arc::new(BrokerContext::new(id, world.clone()).with_reactors(&reactors));
        let view = Arc::new(TestBrokerView::default());
        let leading = ReplicationLeader::new(Arc::clone(&context), Arc::clone(&view) as Arc<dyn BrokerView>);
        let following =
            ReplicationFollower::new(Arc::clone(&context), Arc::clone(&view) as Arc<dyn BrokerView>, incarnation);
        let listener = world.network.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let no_quorum: SetOnce<Quorum> = SetOnce::default();
        let control = Server::builder().add_service(peer_services::raft::service(no_quorum, |_, _| {}));
        let services = PeerServices {
            control,
            leader: SetOnce::from(Arc::clone(&leading)),
            broker: SetOnce::default(),
            mirrors: SetOnce::default(),
            reactors,
        };
        let port = PeerPort::open(&world, listener, services, Default::default());
        std::mem::forget(port); // keep the port open until the runtime shuts down
        let (reopened, truncated, is_disk_blocked, expects_damage, queued_flushes) = Default::default();
        let parts = Self {
            context,
            reactor,
            view,
            leading,
            following,
            reopened,
            truncated,
            is_disk_blocked,
            expects_damage,
            queued_flushes,
        };
        (Arc::new(parts), address)
    }

    /// Performs work that a partition requested from its broker, such as a flush, a truncation or an ISR change. ISR
    /// changes succeed at once, because these tests have no controller.
    fn run(self: &Arc<Self>, effect: PartitionEffect) {
        match effect {
            PartitionEffect::Open(partition, after_ms) => {
                self.reopened.fetch_add(usize::from(after_ms > 0), Ordering::Relaxed);
                self.following.open(&partition, after_ms);
            }
            PartitionEffect::RejectStream(stream) => self.leading.reject_stream(stream),
            PartitionEffect::Truncate(partition, to, epoch) => {
                self.truncated.fetch_add(1, Ordering::Relaxed);
                partition.truncate(to, epoch, |_| Ok(())).unwrap();
            }
            PartitionEffect::ResetLog(partition, at, epoch) => partition.reset_log(at, epoch, || Ok(())).unwrap(),
            PartitionEffect::Propose(partition, proposal) => {
                let isr = proposal.isr.iter().map(|(id, _)| *id).collect();
                let partition_epoch = proposal.partition_epoch.next();
                partition.on_proposal_outcome(&proposal, ProposalOutcome::Accepted { partition_epoch, isr });
            }
            PartitionEffect::Flush(partition) if self.is_disk_blocked.load(Ordering::Relaxed) => {
                self.queued_flushes.lock().unwrap().push(partition);
            }
            PartitionEffect::Flush(partition) => flush(&partition),
            PartitionEffect::WakeAt(partition, at) => {
                let due = self.context.to_instant(at);
                tokio::spawn(async move {
                    tokio::time::sleep_until(due).await;
                    partition.tick();
                });
            }
            PartitionEffect::SaveExpiry(partition) => partition.on_expiry_saved(),
            PartitionEffect::Maintenance(_) => {} // the tests run maintenance explicitly
            PartitionEffect::Tier(..) => {}       // these brokers have no controller and no store
            PartitionEffect::Restart(_) => panic!("the test machine has no remote store"),
            PartitionEffect::DiskFull(_) => panic!("the test machine's disk is full"),
            PartitionEffect::DiskFailed(_, cause) => panic!("the test machine's disk failed: {cause}"),
            PartitionEffect::LogFailed(_, cause) => panic!("unexpected log failure: {cause}"),
            PartitionEffect::Damaged(_) if self.expects_damage.load(Ordering::Relaxed) => {}
            PartitionEffect::Damaged(partition) => panic!("unexpected damage of partition {}", partition.index),
            PartitionEffect::Fault(_, fault) => panic!("unexpected replica fault: {fault}"),
        }
    }
}

impl BrokerParts {
    /// Ends a simulated disk stall. Waits until at least one log flush has been held back, then runs all such flushes
    /// and returns their number.
    pub fn resume_disk(&self) -> usize {
        wait_until("a flush is queued", || !self.queued_flushes.lock().unwrap().is_empty());
        self.is_disk_blocked.store(false, Ordering::Relaxed);
        let waiting = std::mem::take(&mut *self.queued_flushes.lock().unwrap());
        waiting.iter().for_each(flush);
        waiting.len()
    }
}

/// Runs one compaction pass on a partition. Panics if the partition has no records that are ready for compaction.
pub fn compact(partition: &Arc<Partition>) {
    let dirty = partition.dirty_range().unwrap().expect("the log has no dirty range");
    compact_range(partition, &dirty);
}

/// Runs one compaction pass over a range that was chosen earlier.
pub fn compact_range(partition: &Arc<Partition>, dirty: &DirtyRange) {
    finish_pass(partition, begin_pass(partition, dirty).unwrap());
}

/// Starts a compaction pass whose expiry of tombstones no checkpoint limits.
pub fn begin_pass(partition: &Partition, dirty: &DirtyRange) -> Option<Compaction> {
    partition.begin_compaction(dirty, Offset(i64::MAX), 1 << 20).unwrap()
}

/// Runs the remaining steps of a compaction pass.
pub fn finish_pass(partition: &Arc<Partition>, mut pass: Compaction) {
    loop {
        match pass.step().unwrap() {
            CompactionStep::More { .. } => {}
            CompactionStep::Swap(cleaned) => partition.swap_segments(*cleaned).unwrap().unwrap().run().unwrap(),
            CompactionStep::Done { cleaned_to } => return partition.finish_compaction(&pass, cleaned_to),
        }
    }
}

/// Flushes a partition's log to disk.
pub fn flush(partition: &Arc<Partition>) {
    partition.flush(|_| {}).unwrap();
}

async fn run_effects(parts: Arc<BrokerParts>) {
    loop {
        for effect in parts.context.effects.next().await {
            parts.run(effect);
        }
    }
}

/// Polls until `condition` returns true. Panics after [`TIMEOUT`].
pub fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let waited = block_on(async {
        let mut ticks = interval(Duration::from_millis(1));
        timeout(TIMEOUT, async {
            while !condition() {
                ticks.tick().await;
            }
        })
        .await
    });
    assert!(waited.is_ok(), "timed out after {TIMEOUT:?} waiting until {what}");
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

fn segment_bytes(dir: &Path) -> Vec<u8> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = entries.filter(|path| path.extension().is_some_and(|it| it == "log")).collect();
    segments.sort();
    segments.iter().flat_map(|segment| std::fs::read(segment).unwrap()).collect()
}

fn directory(id: NodeId) -> DirectoryId {
    DirectoryId(Uuid([id.0 as u8; 16]))
}

pub fn settings() -> TopicSettings {
    TopicSettings {
        log: LogOptions::default(),
        cleanup: CleanupPolicy::default(),
        flush: FlushPolicy::ON_ROLL,
        policy: IsrPolicy {
            min_insync_replicas: Some(1),
            durability: Durability::Replicated,
            replica_lag_time_max_ms: 60_000,
        },
        max_message_bytes: 32 << 20,
        keys_required: false,
        timestamps: TimestampType::Create { before_max_ms: i64::MAX, after_max_ms: i64::MAX },
        compression: None,
        validates_compressed: true,
        schema_fields: &[],
        producer_idle_ms: 60_000,
        resumed_epoch: None,
        tiering: TieringSettings::default(),
    }
}
