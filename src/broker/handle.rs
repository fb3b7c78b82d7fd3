//! The `Broker` handle, which API handlers use. It also applies new metadata and performs controlled shutdown.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::timeout;
use tracing::{error, info, warn};

use super::controller_client::link::{ControllerLink, SubmitError, broker_origin};
use super::controller_client::producer_ids::ProducerIds;
use super::coordinators::{ChangedTopics, Coordinators};
use super::partitions::{OfflineReplica, Partitions};
use super::peers::connections::Peers;
use super::peers::recently_fenced::RecentlyFenced;
use super::peers::suspect_wait::wait_for_suspects;
use super::share::ShareGroups;
use super::storage::directory_queue::DirectoryQueue;
use super::storage::disk_workers::DiskWorkers;
use super::storage::log_dirs::{DiskIndex, DiskStatus, LogDirReport, LogDirs};
use super::storage::relocation_state::LogMoves;
use crate::base::World;
use crate::base::executor::{BoxFuture, LocalFuture, Reactor, Worker};
use crate::base::ids::{
    BrokerEpoch, ClusterId, ClusterIdentity, MetadataIndex, NodeId, PartitionIndex, ProducerId, TopicId,
};
use crate::base::limits::LEADER_TRANSFER_TIMEOUT;
use crate::config::ResolvedConfig;
use crate::controller::{Command, ProducerIdBlock, Reply};
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::registry::Registry;
use crate::coordinator::share::ShareCoordinatorShard;
use crate::coordinator::transaction::TxnCoordinatorShard;
use crate::grpc::controller::{Member, QuorumState};
use crate::log::LogError;
use crate::metadata::nodes::{Node, Registration};
use crate::metadata::record::RecordOrigin;
use crate::metadata::topics::Topic;
use crate::metadata::{Delta, Image};
use crate::partition::{BrokerContext, NotLeaderReason, Partition, PartitionError, TrafficCounts};
use crate::replication_streams::{ReplicationFollower, ReplicationLeader};

/// How long a Metadata request waits for an unfenced broker, for example after startup. A response without brokers is
/// useless, but a long wait would keep the client from trying other nodes.
const METADATA_BROKER_WAIT: Duration = Duration::from_secs(5);

/// How long a broker waits for the directories of new partitions to be created before it publishes new metadata.
const MAX_DIRECTORY_WAIT: Duration = Duration::from_millis(250);

/// How long a broker waits for its registration, and then for a new block of producer ids.
const PRODUCER_IDS_TIMEOUT: Duration = Duration::from_secs(5);

/// Logs are opened in parallel if at least this many partitions changed. For fewer, waking threads costs too much.
const MIN_PARALLEL_OPENS: usize = 8;

/// A shared handle to this node's broker.
#[derive(Clone)]
pub struct Broker(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) context: Arc<BrokerContext>,
    pub(super) log_dirs: Arc<LogDirs>,
    pub(super) log_moves: LogMoves,
    pub(super) partitions: Arc<Partitions>,
    pub(super) leading: Arc<ReplicationLeader>,
    pub(super) following: ReplicationFollower,
    pub(super) link: ControllerLink,
    /// The latest metadata that this broker has applied and published.
    pub(super) image: watch::Sender<Arc<Image>>,
    /// The metadata last applied to the partitions. The lock is held while they switch between leader and follower.
    pub(super) applied: Mutex<Arc<Image>>,
    /// The start time of the last completed [`Broker::refresh_metadata`], on the clock of [`BrokerContext::now`].
    pub(super) metadata_refreshed_at: AtomicU64,
    pub(super) recently_fenced: RecentlyFenced,
    pub(super) peers: Peers,
    pub(super) groups: Arc<Coordinators<GroupCoordinatorShard>>,
    pub(super) transactions: Arc<Coordinators<TxnCoordinatorShard>>,
    pub(super) schemas: Arc<Coordinators<Registry>>,
    pub(super) share_states: Arc<Coordinators<ShareCoordinatorShard>>,
    pub(super) shares: ShareGroups,
    /// The broker epoch, which is `None` until this process has registered.
    pub(super) epoch: watch::Sender<Option<BrokerEpoch>>,
    pub(super) stopping: watch::Sender<bool>,
    /// This process's registration, as it is sent to the controller.
    pub(super) registration: Registration,
    pub(super) node: ResolvedConfig,
    pub(super) producer_ids: Arc<ProducerIds>,
    /// Held while an internal topic is being created, so that concurrent requests wait instead of also creating it.
    pub(super) creating_internal_topics: Mutex<()>,
    /// The workers that apply metadata to the partitions. At startup, they also open the logs.
    pub(super) openers: Vec<Arc<dyn Worker>>,
    /// The workers of each log directory.
    pub(super) disks: Vec<DiskWorkers>,
}

impl Broker {
    pub fn node(&self) -> NodeId {
        self.0.context.me
    }

    /// Returns the broker epoch, or `None` until this process has registered.
    pub fn epoch(&self) -> Option<BrokerEpoch> {
        *self.0.epoch.borrow()
    }

    pub fn cluster(&self) -> ClusterId {
        self.0.link.cluster().id
    }

    pub(crate) fn cluster_identity(&self) -> ClusterIdentity {
        self.0.link.cluster()
    }

    /// Returns the leader side of replication, which serves the gRPC calls of followers.
    pub(crate) fn leading(&self) -> Arc<ReplicationLeader> {
        Arc::clone(&self.0.leading)
    }

    /// Returns the configuration that this node was started with.
    pub fn settings(&self) -> &ResolvedConfig {
        &self.0.node
    }

    pub fn world(&self) -> &World {
        &self.0.context.world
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
    /// that can wait for a lock or a disk, because its own thread also runs Raft. Dropping the future cancels `task`.
    pub(super) async fn run_on_reactor(&self, task: BoxFuture<'static, ()>) {
        let Some(reactor) = self.reactor() else { return task.await };
        let (mut running, stopped) = oneshot::channel::<()>();
        let begin = move || -> LocalFuture {
            Box::pin(async move {
                tokio::select! {
                    biased;
                    () = running.closed() => {}
                    () = task => {}
                }
            })
        };
        reactor.run(Box::new(begin)).await;
        drop(reactor);
        let _ = stopped.await; // the sender is dropped when the task ends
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
        let is_registered =
            |image: &Arc<Image>| image.nodes().get(self.node()).is_some_and(|me| self.is_this_incarnation(me));
        // This cannot fail, because the image channel stays open while the broker exists.
        drop(self.images().wait_for(is_registered).await);
    }

    /// Waits until the image lists a broker that serves clients.
    async fn wait_for_serving_broker(&self) {
        let serves = |node: &Node| match node.id == self.node() {
            true => !node.is_fenced() && self.is_this_incarnation(node),
            false => self.is_advertised(node),
        };
        drop(self.0.image.subscribe().wait_for(|image| image.nodes().iter().any(serves)).await);
    }

    fn is_this_incarnation(&self, node: &Node) -> bool {
        node.registration.incarnation == self.0.registration.incarnation
    }

    /// Returns the registration of this process, if `image` contains it.
    pub(super) fn registration_in<'a>(&self, image: &'a Image) -> Option<&'a Node> {
        image.nodes().get(self.node()).filter(|me| self.is_this_incarnation(me))
    }

    /// Returns whether a broker is advertised to clients. Unfenced and very recently fenced brokers are advertised.
    pub(crate) fn is_advertised(&self, node: &Node) -> bool {
        self.0.recently_fenced.is_advertised(node, self.0.context.now())
    }

    /// Returns whether clients may still have a fenced or removed broker cached as their coordinator.
    pub(crate) fn may_have_stale_coordinators(&self) -> bool {
        self.0.recently_fenced.may_be_cached(self.0.context.now()) || self.image().nodes().iter().any(Node::is_fenced)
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
    pub async fn submit(
        &self,
        command: &Command,
        origin: &RecordOrigin,
        max_wait: Duration,
    ) -> Result<Reply, SubmitError> {
        let (reply, index) = self.0.link.submit(command, origin, max_wait).await?;
        // The command is committed, so it has succeeded even if this broker does not apply it in time.
        let applied = async {
            self.wait_for_index(index).await;
            // A client that has created partitions should find them ready.
            if matches!(command, Command::CreateTopics(_) | Command::CreatePartitions(_) | Command::AdoptStrays(_)) {
                self.0.partitions.wait_for_opens().await;
            }
        };
        drop(timeout(max_wait, applied).await);
        Ok(reply)
    }

    /// Returns whether this broker has recently received a heartbeat response from the active controller.
    pub(crate) fn has_controller_contact(&self) -> bool {
        self.0.context.lease.is_held(self.0.context.now())
    }

    /// Returns the quorum members as last reported by a controller. The list is empty before the first report.
    pub fn controllers(&self) -> Vec<Member> {
        self.0.link.controllers()
    }

    pub(super) fn set_controllers(&self, controllers: Vec<Member>) {
        self.0.link.set_controllers(controllers, &self.image());
    }

    /// Returns the addresses at which this broker tries to reach the controllers.
    pub(crate) fn controller_addresses(&self) -> Vec<String> {
        self.0.link.addresses()
    }

    /// Adds an address at which this broker tries to reach a controller.
    pub(crate) fn add_controller_address(&self, address: String) {
        self.0.link.add_address(address);
    }

    /// Queries the active controller for the state of the quorum.
    pub(crate) async fn describe_quorum(&self, max_wait: Duration) -> Result<QuorumState, SubmitError> {
        self.0.link.describe_quorum(max_wait).await
    }

    /// Allocates a producer id, requesting a new block from the controller if necessary.
    pub(crate) async fn producer_id(&self) -> Result<ProducerId, SubmitError> {
        loop {
            if let Some(id) = self.0.producer_ids.take() {
                return Ok(id);
            }
            self.ensure_producer_ids().await?;
        }
    }

    /// Fetches a block of producer ids if none are left, so that the transaction coordinator need not wait for one.
    pub(crate) async fn ensure_producer_ids(&self) -> Result<(), SubmitError> {
        self.0.producer_ids.refill(Box::pin(self.allocate_producer_ids())).await
    }

    async fn allocate_producer_ids(&self) -> Result<ProducerIdBlock, SubmitError> {
        let max_wait = PRODUCER_IDS_TIMEOUT;
        let mut registered = self.0.epoch.subscribe();
        let epoch = timeout(max_wait, registered.wait_for(Option::is_some)).await;
        let Some(epoch) = epoch.ok().and_then(|epoch| *epoch.ok()?) else {
            return Err(SubmitError::NotReady("this broker is not registered yet".to_owned()));
        };
        let command = Command::AllocateProducerIds { node: self.node(), epoch };
        match self.0.link.submit(&command, &broker_origin("AllocateProducerIds"), max_wait).await?.0 {
            Reply::ProducerIds(block) => Ok(block),
            other => unreachable!("unexpected reply to AllocateProducerIds: {other:?}"),
        }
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
        self.0.link.update_addresses(&new);
        self.0.recently_fenced.on_metadata(&old, &new, &delta, self.0.context.now());
        let is_registered = |image: &Image| self.registration_in(image).is_some();
        let topics = changed_topics(&old, &new, &delta);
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

    /// Publishes the `new` metadata image, if any, and updates the coordinators and replication.
    pub(super) fn publish(&self, new: Option<Arc<Image>>, topics: &ChangedTopics) {
        let image = new.clone().unwrap_or_else(|| self.image());
        self.0.groups.sync_shards(&image, &self.0.partitions, &self.0.image);
        self.0.transactions.sync_shards(&image, &self.0.partitions, &self.0.image);
        self.0.share_states.sync_shards(&image, &self.0.partitions, &self.0.image);
        self.0.schemas.sync_shards(&image, &self.0.partitions, &self.0.image);
        if let Some(new) = new {
            self.0.image.send_replace(new);
        }
        self.0.following.on_metadata();
        self.0.groups.on_metadata(topics);
        self.0.transactions.on_metadata(topics);
        self.0.share_states.on_metadata(topics);
        self.0.schemas.on_metadata(topics);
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
        self.0.log_dirs.begin_run(image, me);
        if self.0.log_dirs.all_failed() {
            self.abort("all log directories have failed");
        }
        self.0.partitions.settle_all(image, |disk, cause| self.fail_log_dir(disk, cause));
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

    /// Handles the result of writing a disk's checkpoint. Returns whether it was written.
    pub(super) fn check_checkpoint(&self, disk: DiskIndex, written: Result<(), LogError>) -> bool {
        let Err(error) = written else { return true };
        match error {
            LogError::NoSpace { .. } => self.0.context.full_log_dirs.mark_full(&self.0.log_dirs.dirs()[disk].path),
            LogError::Failed { .. } => {}
            error => {
                warn!(event = "log.checkpoint_failed", %error, "failed to write a checkpoint");
                if !error.is_retriable() {
                    self.fail_log_dir(disk, &error.to_string());
                }
            }
        }
        false
    }

    /// Returns the workers of the disk that holds a partition.
    pub(super) fn workers_of(&self, partition: &Partition) -> &DiskWorkers {
        &self.0.disks[self.0.log_dirs.disk_of(partition)]
    }

    /// Fails if the partition's log directory is full. Call this before work that must not fail halfway.
    pub(super) fn check_free_space(&self, partition: &Partition) -> Result<(), PartitionError> {
        match self.0.context.full_log_dirs.is_full(&partition.log_dir()) {
            true => Err(PartitionError::NoSpace),
            false => Ok(()),
        }
    }

    /// Checks whether a full log directory has free space again, and resumes its followers either way. A follower must
    /// learn the leader's log start offset before it can free space by deleting old records. Blocks on disk I/O.
    pub(super) fn recheck_full_dir(&self, disk: DiskIndex) {
        let full_log_dirs = &self.0.context.full_log_dirs;
        let dir = &self.0.log_dirs.dirs()[disk];
        if !full_log_dirs.is_full(&dir.path) || !dir.is_usable() {
            return;
        }
        if dir.has_free_space().unwrap_or(false) {
            full_log_dirs.mark_available(&dir.path);
        }
        self.0.log_dirs.replicas_on(disk).iter().for_each(Partition::on_space_freed);
    }

    /// Marks a log directory as failed after a write or sync error, because the kernel may have silently dropped its
    /// dirty pages. The directory is never trusted or written again, and its leaderships move to other brokers. The
    /// node stops if no other log directory is left. Blocks on disk I/O.
    pub(super) fn fail_log_dir(&self, disk: DiskIndex, cause: &str) {
        // Mark the directory as failed first. A partition that is being opened concurrently then either sees the
        // failure itself, or is in the partition table when `fail_dir` takes it offline.
        if !self.0.log_dirs.fail(disk, cause) {
            return;
        }
        let path = &self.0.log_dirs.dirs()[disk].path;
        self.0.partitions.fail_dir(disk, cause);
        self.0.context.full_log_dirs.remove(path);
        self.0.log_dirs.write_session();
        let dir = path.display();
        error!(event = "log_dir.failed", %dir, cause, "a log directory failed; repair the disk and restart");
        if self.0.log_dirs.all_failed() {
            self.abort(&format!("all log directories have failed: {cause}"));
        }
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
        self.0.log_dirs.kept_sizes().values().sum()
    }

    pub(crate) fn failed_log_dirs(&self) -> usize {
        self.0.log_dirs.failed_count()
    }

    /// Describes each log directory and its partitions.
    pub(crate) fn log_dirs(&self) -> Vec<LogDirReport> {
        self.0.log_dirs.report(&self.0.partitions.all(), &self.log_moves())
    }

    /// Returns the health of each log directory. Does no I/O and takes no partition lock.
    pub(crate) fn disk_statuses(&self) -> Vec<DiskStatus> {
        self.0.log_dirs.statuses()
    }

    pub(crate) fn watch_stalled_disks(&self) -> watch::Receiver<BTreeSet<PathBuf>> {
        self.0.log_dirs.watch_stalled()
    }

    pub(crate) fn damaged_replicas(&self) -> usize {
        self.0.partitions.damaged_count()
    }
}

/// Returns the topics that were created, deleted or given more partitions.
fn changed_topics(old: &Image, new: &Image, delta: &Delta) -> ChangedTopics {
    let count = |image: &Image, id: &TopicId| image.topics().get(*id).map(Topic::partition_count);
    let deleted = delta.topics.iter().filter(|(_, changed)| changed.deleted);
    ChangedTopics {
        any: delta.topics.keys().any(|id| count(old, id) != count(new, id)),
        deleted: deleted.filter_map(|(id, _)| Some((*id, Arc::clone(&old.topics().get(*id)?.name)))).collect(),
    }
}
