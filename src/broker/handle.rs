//! The `Broker` handle, which API handlers use. It also applies new metadata and performs controlled shutdown.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;
use tracing::{info, warn};

use super::controller_client::ControllerAccess;
use super::controller_client::link::{SubmitError, broker_origin};
use super::coordinators::{ChangedTopics, CoordinatorSet};
use super::partitions::{OfflineReplica, Partitions};
use super::peers::state::PeerState;
use super::peers::suspect_wait::wait_for_suspects;
use super::share::ShareGroupSet;
use super::storage::Storage;
use super::storage::directory_queue::DirectoryQueue;
use super::storage::log_dirs::{DiskCondition, DiskStatus, LogDirReport};
use super::store_waits::StoreWaits;
use super::task_thread::TaskThread;
use crate::base::World;
use crate::base::executor::{BoxFuture, Reactor, Worker};
use crate::base::fair_workers::FairWorkers;
use crate::base::ids::{
    BrokerEpoch, ClusterId, ClusterIdentity, IncarnationId, MetadataIndex, NodeId, PartitionIndex, TopicId,
};
use crate::base::ledger::Usage;
use crate::base::limits::LEADER_TRANSFER_TIMEOUT;
use crate::base::time::Millis;
use crate::config::{KeyName, ResolvedConfig, Scalar};
use crate::controller::{Command, Reply};
use crate::grpc::controller::{Member, QuorumState};
use crate::metadata::nodes::Node;
use crate::metadata::record::RecordOrigin;
use crate::metadata::{Delta, Image};
use crate::partition::{BrokerContext, NotLeaderReason, Partition, PartitionError, TrafficCounts};
use crate::replication_streams::{ReplicationFollower, ReplicationLeader};

/// How long a Metadata request waits for an unfenced broker, for example after startup. A response without brokers is
/// useless, but a long wait would keep the client from trying other nodes.
const METADATA_BROKER_WAIT: Duration = Duration::from_secs(5);

/// How long a broker waits for the directories of new partitions to be created before it publishes new metadata.
const MAX_DIRECTORY_WAIT: Duration = Duration::from_millis(250);

/// Logs are opened in parallel if at least this many partitions changed. For fewer, waking threads costs too much.
const MIN_PARALLEL_OPENS: usize = 8;

/// A shared handle to this node's broker. `components.rs` has the methods that return its larger parts.
#[derive(Clone)]
pub struct Broker(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) context: Arc<BrokerContext>,
    pub(super) partitions: Arc<Partitions>,
    pub(super) leading: Arc<ReplicationLeader>,
    pub(super) following: ReplicationFollower,
    pub(super) controller: ControllerAccess,
    /// The latest metadata that this broker has applied and published.
    pub(super) image: watch::Sender<Arc<Image>>,
    /// The metadata last applied to the partitions. The lock is held while they switch between leader and follower.
    pub(super) applied: Mutex<Arc<Image>>,
    pub(super) peers: PeerState,
    pub(super) coordinators: CoordinatorSet,
    pub(super) share_groups: ShareGroupSet,
    pub(super) store_waits: StoreWaits,
    pub(super) stopping: watch::Sender<bool>,
    /// The configuration that this node was started with.
    pub(super) settings: ResolvedConfig,
    /// The workers that apply metadata to the partitions. At startup, they also open the logs.
    pub(super) openers: Vec<Arc<dyn Worker>>,
    pub(super) storage: Storage,
    pub(super) task_thread: TaskThread,
}

impl Broker {
    pub fn node(&self) -> NodeId {
        self.0.context.me
    }

    /// Returns the broker epoch, or `None` until this process has registered.
    pub fn epoch(&self) -> Option<BrokerEpoch> {
        self.0.controller.epoch()
    }

    pub fn cluster(&self) -> ClusterId {
        self.0.controller.link.cluster().id
    }

    pub(crate) fn cluster_identity(&self) -> ClusterIdentity {
        self.0.controller.link.cluster()
    }

    /// Returns the leader side of replication, which serves the gRPC calls of followers.
    pub(crate) fn leading(&self) -> Arc<ReplicationLeader> {
        Arc::clone(&self.0.leading)
    }

    /// Returns the configuration that this node was started with. For a key that can change at runtime, use
    /// `current_setting`.
    pub fn settings(&self) -> &ResolvedConfig {
        &self.0.settings
    }

    /// Returns the value that a dynamic key has now on this broker.
    pub(crate) fn current_setting<T: Scalar>(&self, key: KeyName<T>) -> T {
        self.image().configs().current(self.node(), self.settings(), key)
    }

    pub fn world(&self) -> &World {
        &self.0.context.world
    }

    /// Returns the number of reports of transactions that may have been committed, but are open or were aborted.
    pub(crate) fn unknown_outcomes(&self) -> &AtomicU64 {
        &self.0.context.unknown_outcomes
    }

    /// Lists who uses the memory for producer state on this broker.
    pub(crate) fn producer_usage(&self) -> Vec<Usage> {
        self.0.context.producer_memory.usage()
    }

    /// Returns the workers that decompress batches for clients.
    pub(crate) fn decompression(&self) -> &Arc<FairWorkers> {
        self.0.context.decompression()
    }

    /// Returns the monotonic time.
    pub(crate) fn now(&self) -> Millis {
        self.0.context.now()
    }

    /// Returns all threads that serve clients.
    pub(crate) fn reactors(&self) -> Vec<Arc<dyn Reactor>> {
        self.0.context.reactors()
    }

    /// Returns one of the threads that serve clients, chosen round-robin.
    pub(crate) fn reactor(&self) -> Option<Arc<dyn Reactor>> {
        self.0.context.next_reactor()
    }

    /// Runs `task` on one of the threads that serve clients, if there are any. A background task uses this for work
    /// that can wait for a lock or a disk, because other tasks share its thread. Dropping the future cancels `task`.
    pub(super) async fn run_on_reactor(&self, task: BoxFuture<'static, ()>) {
        let Some(reactor) = self.reactor() else { return task.await };
        let finished = reactor.start_cancellable(move || task).await;

        // A reactor stops only when its last handle is dropped, and `task` may never end.
        drop(reactor);
        let _ = finished.await; // this fails if the reactor has stopped, or the task has panicked
    }

    /// Returns the latest metadata that this broker has applied.
    pub fn image(&self) -> Arc<Image> {
        Arc::clone(&self.0.image.borrow())
    }

    /// Subscribes to the metadata images that this broker publishes.
    pub(crate) fn images(&self) -> watch::Receiver<Arc<Image>> {
        self.0.image.subscribe()
    }

    /// Returns the latest metadata. First waits briefly if it lists no usable broker, or lists one that seems dead.
    pub(crate) async fn stable_image(&self) -> Arc<Image> {
        drop(timeout(METADATA_BROKER_WAIT, self.wait_for_serving_broker()).await);
        let context = &self.0.context;
        wait_for_suspects(self.0.image.subscribe(), &context.suspects, || context.now()).await;
        self.image()
    }

    /// Waits until this broker's metadata contains this process's registration. The metadata then includes everything
    /// committed before the broker started. Until then, it may lack existing topics.
    pub(crate) async fn wait_until_caught_up(&self) {
        let is_registered = |image: &Arc<Image>| self.registration_in(image).is_some();
        // This cannot fail, because the image channel stays open while the broker exists.
        drop(self.images().wait_for(is_registered).await);
    }

    /// Waits until the image lists a broker that serves clients.
    async fn wait_for_serving_broker(&self) {
        let serves = |node: &Node| match node.id == self.node() {
            true => !node.is_fenced() && self.0.controller.is_this_incarnation(node),
            false => self.peers().is_advertised(node),
        };
        drop(self.0.image.subscribe().wait_for(|image| image.nodes().iter().any(serves)).await);
    }

    /// Returns the id with which this process registers. Each start of a node has a new one.
    pub(crate) fn incarnation(&self) -> IncarnationId {
        self.0.controller.incarnation()
    }

    /// Returns the registration of this process, if `image` contains it.
    pub(super) fn registration_in<'a>(&self, image: &'a Image) -> Option<&'a Node> {
        image.nodes().get(self.node()).filter(|me| self.0.controller.is_this_incarnation(me))
    }

    /// Waits until this broker has applied the metadata log through `index`.
    pub async fn wait_for_index(&self, index: MetadataIndex) {
        let mut images = self.0.image.subscribe();
        // This cannot fail, because the image channel stays open while the broker exists.
        drop(images.wait_for(|image| image.applied() >= index).await);
    }

    /// Waits for an image that is newer than `index`, and returns it.
    pub(crate) async fn image_after(&self, index: MetadataIndex) -> Arc<Image> {
        let mut images = self.0.image.subscribe();
        let newer = images.wait_for(|image| image.applied() > index).await.map(|image| Arc::clone(&image));
        newer.expect("the metadata image channel should stay open while the broker exists")
    }

    /// Submits a command to the active controller, then waits up to `max_wait` for this broker to apply the result.
    /// The commands of users come through here from all ports, so this is where their size is checked, and where they
    /// wait for their principal's earlier commands.
    pub async fn submit(
        &self,
        command: &Command,
        origin: &RecordOrigin,
        max_wait: Duration,
    ) -> Result<Reply, SubmitError> {
        command.check_size()?;
        let (turn, remaining) = self.0.controller.in_flight.admit(command, origin, max_wait).await?;
        let known = self.image().applied();
        let (reply, index) = self.0.controller.link.submit_after(known, command, origin, remaining).await?;
        drop(turn);

        // The command is committed, so it has succeeded even if this broker does not apply it in time.
        let applied = async {
            self.wait_for_index(index).await;
            // A client that has created partitions should find them ready.
            let topics = topics_with_new_partitions(command, &self.image());
            self.0.partitions.wait_for_opens(&topics).await;
        };
        drop(timeout(max_wait, applied).await);
        Ok(reply)
    }

    /// Returns whether this broker has recently received a heartbeat response from the active controller.
    pub(crate) fn has_controller_contact(&self) -> bool {
        self.0.context.lease.is_held(self.now())
    }

    /// Returns the quorum members as last reported by a controller. The list is empty before the first report.
    pub fn controllers(&self) -> Vec<Member> {
        self.0.controller.link.controllers()
    }

    pub(super) fn set_controllers(&self, controllers: Vec<Member>) {
        self.0.controller.link.set_controllers(controllers, &self.image());
    }

    /// Returns the addresses at which this broker tries to reach the controllers.
    pub(crate) fn controller_addresses(&self) -> Vec<String> {
        self.0.controller.link.addresses()
    }

    /// Adds an address at which this broker tries to reach a controller.
    pub(crate) fn add_controller_address(&self, address: String) {
        self.0.controller.link.add_address(address);
    }

    /// Queries the active controller for the state of the quorum.
    pub(crate) async fn describe_quorum(&self, max_wait: Duration) -> Result<QuorumState, SubmitError> {
        self.0.controller.link.describe_quorum(max_wait).await
    }

    /// Returns this broker's replica of a partition, or an error that explains why it has no usable one.
    pub fn partition(&self, topic: TopicId, index: PartitionIndex) -> Result<Arc<Partition>, PartitionError> {
        if let Some(partition) = self.0.partitions.get(topic, index) {
            return Ok(partition);
        }
        if let Some(reason) = self.0.partitions.offline_reason(topic, index) {
            return Err(PartitionError::Storage(reason.to_string()));
        }
        let image = self.image();
        let Some(known) = image.topics().get(topic) else { return Err(PartitionError::UnknownTopicId) };
        let Some(assigned) = known.partition(index) else { return Err(PartitionError::UnknownTopicOrPartition) };
        let leader = assigned.state.leader.map(|leader| (leader, assigned.state.leader_epoch));
        Err(PartitionError::NotLeader { leader, reason: NotLeaderReason::NoReplica })
    }

    /// Applies new metadata to this node's partitions, then publishes the image.
    ///
    /// If `may_wait` is set, a change that creates or deletes partitions waits briefly for their directories, so that
    /// new partitions are normally ready when clients learn of them. Waiting clears the flag.
    pub(super) async fn apply_metadata(&self, image: Image, delta: Delta, may_wait: &mut bool) {
        let old = self.image();
        let new = Arc::new(image);
        self.0.controller.link.update_addresses(&new);
        self.0.peers.recently_fenced.on_metadata(&old, &new, &delta, self.now());
        self.log_readmission(&old, &new);
        let is_registered = |image: &Image| self.registration_in(image).is_some();
        let topics = ChangedTopics::between(&old, &new, &delta);
        if is_registered(&new) {
            // Partitions ignore metadata until this process has registered, so at that point apply the whole image.
            let (before, delta) = match is_registered(&old) {
                true => (Arc::clone(&old), delta),
                false => (Arc::default(), Delta::between(&Image::default(), &new)),
            };
            let idle_queues: Vec<_> = self.0.partitions.responsive_queues().filter(|it| it.is_idle()).collect();
            {
                let mut applied = self.0.applied.lock().await;
                *applied = Arc::clone(&new);
                self.reconcile(before, Arc::clone(&new), delta).await;
            }
            if topics.any && is_registered(&old) && !idle_queues.is_empty() && std::mem::take(may_wait) {
                let settled = join_all(idle_queues.into_iter().map(DirectoryQueue::wait_until_idle));
                drop(timeout(MAX_DIRECTORY_WAIT, settled).await);
            }
        }
        self.publish(Some(new), &topics);
    }

    /// Logs why this broker is idle if it was removed and has started again, and logs when that ends.
    fn log_readmission(&self, old: &Image, new: &Image) {
        let is_awaited = |image: &Image| self.registration_in(image).is_some_and(|me| me.awaits_readmission);
        let node = self.node();
        if is_awaited(new) && !is_awaited(old) {
            warn!(
                event = "broker.awaiting_readmission",
                %node,
                "this node was removed from the cluster, so it takes no new replicas and does not become a voter. \
                 Stop it, or run `dohle node readmit`"
            );
        } else if is_awaited(old) && !is_awaited(new) && self.registration_in(new).is_some() {
            info!(event = "broker.readmitted", %node, "an operator readmitted this node");
        }
    }

    /// Publishes the `new` metadata image, if any, and updates the coordinators and replication. Only the task thread
    /// may call this, so that the coordinators are never updated from an image that is out of date.
    pub(super) fn publish(&self, new: Option<Arc<Image>>, topics: &ChangedTopics) {
        let image = new.clone().unwrap_or_else(|| self.image());
        self.0.coordinators.sync_shards(&image, &self.0.partitions, &self.0.image);
        if let Some(new) = new {
            self.0.image.send_replace(new);
        }
        self.0.following.on_metadata();
        self.0.coordinators.on_metadata(topics);
    }

    /// Updates the partitions to match a new image. Logs are opened and recovered on several threads, and each
    /// partition starts serving as soon as its own log is open.
    async fn reconcile(&self, old: Arc<Image>, new: Arc<Image>, delta: Delta) {
        let changed = delta.topics.iter();
        let changed = changed.flat_map(|(id, changed)| changed.partitions.iter().map(move |index| (*id, *index)));
        let changed: Vec<_> = changed.collect();
        let is_start = old.applied() == MetadataIndex::default(); // crash recovery of each log can be slow
        let openers = if is_start || changed.len() >= MIN_PARALLEL_OPENS { self.0.openers.len() } else { 1 };
        let openers = &self.0.openers[..openers];
        let broker = self.clone();
        let delta = Arc::new(delta);
        let image = Arc::clone(&new);
        let changes = Arc::clone(&delta);
        let prepare = move || {
            if is_start {
                broker.begin_run(&image);
            }
            broker.0.partitions.remove_deleted(&image, &changes);
            broker.0.partitions.configure(&image, &changes);
        };
        openers[0].call(prepare).await;
        let part = changed.len().div_ceil(openers.len()).max(1);
        let acquired = join_all(openers.iter().zip(changed.chunks(part)).map(|(opener, part)| {
            let broker = self.clone();
            let image = Arc::clone(&new);
            let part = part.to_vec();
            opener.call(move || broker.0.partitions.apply_metadata(&image, &part))
        }))
        .await
        .into_iter()
        .sum::<usize>();
        if acquired > 0 {
            info!(event = "broker.leadership_acquired", partitions = acquired, "this broker became a partition leader");
        }
        let broker = self.clone();
        let finish = move || {
            broker.0.partitions.apply_node_changes(&old, &new, &delta);
            if is_start {
                broker.0.partitions.finish_loading(&new);
            }
        };
        openers[0].call(finish).await;
    }

    /// Prepares the disks for opening the logs, once `image` has this process's registration. Blocks on disk I/O.
    fn begin_run(&self, image: &Image) {
        let Some(me) = self.registration_in(image) else { return };
        self.storage().log_dirs.begin_run(image, me);
        if self.storage().log_dirs.all_failed() {
            self.abort("all log directories have failed");
        }
        self.0.partitions.settle_all(image, |disk, cause| self.0.storage.fail_log_dir(disk, cause));
    }

    /// Performs a controlled shutdown, in which the controller moves this broker's leaderships to other brokers. Waits
    /// until the result is applied or the request times out. Returns whether any leadership moved.
    pub(crate) async fn controlled_shutdown(&self) -> bool {
        let led_before = self.leader_count();
        let Some(epoch) = self.epoch() else { return false };
        let command = Command::ShutDown { node: self.node(), epoch };
        let origin = broker_origin("ControlledShutdown");
        let max_wait = LEADER_TRANSFER_TIMEOUT;
        info!(event = "broker.handover_started", partitions = led_before, "started a controlled shutdown");
        if let Err(error) = self.submit(&command, &origin, max_wait).await {
            warn!(
                event = "broker.handover_incomplete",
                %error,
                "controlled shutdown failed; the broker is stopping without handing over its partition leaderships"
            );
        }
        let still_led = self.leader_count();
        info!(event = "broker.handover_completed", still_led, "finished the controlled shutdown");
        still_led < led_before
    }

    /// Returns the number of partitions that this broker leads.
    fn leader_count(&self) -> usize {
        self.0.partitions.all().iter().filter(|partition| partition.epoch_if_leader().is_some()).count()
    }

    /// Stops the node because of a fatal error.
    pub(super) fn abort(&self, reason: &str) {
        self.world().executor.failure().report(reason.to_owned());
    }

    /// Returns whether this `Partition` instance is still in the broker's partition table.
    pub(super) fn has_partition(&self, partition: &Arc<Partition>) -> bool {
        self.0.partitions.contains(partition)
    }

    /// Returns the replicas that are assigned to this broker but cannot be used.
    pub fn offline_replicas(&self) -> Vec<OfflineReplica> {
        self.0.partitions.all_offline()
    }

    /// Returns the number of offline replicas, and at most `limit` of them.
    pub(crate) fn sample_offline_replicas(&self, limit: usize) -> (usize, Vec<OfflineReplica>) {
        self.0.partitions.sample_offline(limit)
    }

    /// Returns the partitions for which this broker has a usable replica.
    pub fn partitions(&self) -> Vec<Arc<Partition>> {
        self.0.partitions.all()
    }

    /// Returns the total client traffic of all partitions removed from this broker since startup.
    pub(crate) fn traffic_of_deleted(&self) -> TrafficCounts {
        self.0.partitions.traffic_of_deleted()
    }

    /// Returns the size of this broker's replicas of deleted topics that can still be restored.
    pub(crate) fn deleted_topic_bytes(&self) -> u64 {
        self.storage().log_dirs.kept_sizes().values().sum()
    }

    pub(crate) fn failed_log_dirs(&self) -> usize {
        self.storage().log_dirs.failed_count()
    }

    /// Describes each log directory and its partitions.
    pub(crate) fn log_dirs(&self) -> Vec<LogDirReport> {
        self.storage().log_dirs.report(&self.0.partitions.all(), &self.0.storage.log_moves())
    }

    /// Returns the health of each log directory. Does no I/O and takes no partition lock.
    pub(crate) fn disk_statuses(&self) -> Vec<DiskStatus> {
        self.storage().log_dirs.statuses()
    }

    /// Returns the failure and the space of each log directory. Does no I/O and takes no partition lock.
    pub(crate) fn disk_conditions(&self) -> Vec<DiskCondition> {
        self.storage().log_dirs.conditions()
    }

    pub(crate) fn watch_stalled_disks(&self) -> watch::Receiver<BTreeSet<PathBuf>> {
        self.storage().log_dirs.watch_stalled()
    }

    pub(crate) fn damaged_replicas(&self) -> usize {
        self.0.partitions.damaged_count()
    }

    pub(crate) fn count_opening_logs(&self) -> usize {
        self.0.partitions.count_opening_logs()
    }
}

/// Returns the topics in which `command` creates partitions. `image` must include the command's result.
///
/// A topic that already existed counts too, because the client that loses a race to create it is about to use it.
fn topics_with_new_partitions(command: &Command, image: &Image) -> Vec<TopicId> {
    let id_of = |name: &str| image.topics().named(name).map(|topic| topic.id);
    match command {
        Command::CreateTopics(request) => request.topics.iter().filter_map(|topic| id_of(&topic.name)).collect(),
        Command::CreatePartitions(request) => request.topics.iter().filter_map(|topic| id_of(&topic.name)).collect(),
        Command::AdoptStrays(request) => vec![request.topic],
        _ => Vec::new(),
    }
}
