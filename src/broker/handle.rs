//! `Broker`: what the APIs ask of this node's broker, how it acts on new metadata, and how it hands over.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;
use tracing::{error, info, warn};

use super::coordinators::{ChangedTopics, Coordinators};
use super::emptied::warn_of_emptied;
use super::joining::Joining;
use super::link::{ControllerLink, SubmitError, itself};
use super::log_dirs::{DirReport, LogDirs};
use super::partitions::{Offline, Partitions};
use super::peers::Peers;
use super::producer_ids::ProducerIds;
use super::recently_fenced::RecentlyFenced;
use super::settled::settled;
use crate::base::World;
use crate::base::executor::{Reactor, Worker};
use crate::base::ids::{BrokerEpoch, ClusterId, MetadataIndex, NodeId, PartitionIndex, ProducerId, TopicId};
use crate::base::limits::{
    DIRECTORY_WAIT_MS_MAX, HAND_OVER_MS_MAX, METADATA_UNSERVED_MS_MAX, PRODUCER_IDS_PATIENCE_MS,
};
use crate::config::Resolved;
use crate::controller::{Command, ProducerIdBlock, Reply};
use crate::coordinator::group::Groups;
use crate::coordinator::transaction::Transactions;
use crate::log::LogError;
use crate::metadata::nodes::Node;
use crate::metadata::record::Origin;
use crate::metadata::topics::Topic;
use crate::metadata::{Delta, Image};
use crate::partition::{BrokerContext, NotLeaderReason, Partition, PartitionError, TrafficCounts};
use crate::replication::{Following, Leading};
use crate::rpc::controller::{Member, QuorumState};

/// From this many changed partitions on, all `openers` share the work; fewer are not worth waking their threads.
const OPENED_AT_ONCE: usize = 8;

/// This node's broker. Clones are the same one.
#[derive(Clone)]
pub struct Broker(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) context: Arc<BrokerContext>,
    pub(super) log_dirs: Arc<LogDirs>,
    pub(super) partitions: Arc<Partitions>,
    pub(super) leading: Arc<Leading>,
    pub(super) following: Following,
    pub(super) link: ControllerLink,
    /// What this node has applied and acts on.
    pub(super) image: watch::Sender<Arc<Image>>,
    /// The image from which the partitions have their roles. It is locked while roles change, and published afterwards.
    pub(super) applied: Mutex<Arc<Image>>,
    /// When the last completed [`Broker::refresh_metadata`] started, by [`BrokerContext::now`].
    pub(super) metadata_refreshed_at: AtomicU64,
    pub(super) recently_fenced: RecentlyFenced,
    pub(super) peers: Peers,
    pub(super) groups: Arc<Coordinators<Groups>>,
    pub(super) transactions: Arc<Coordinators<Transactions>>,
    /// This run's registration, once it has one.
    pub(super) epoch: watch::Sender<Option<BrokerEpoch>>,
    pub(super) stopping: watch::Sender<bool>,
    pub(super) joining: Joining,
    pub(super) node: Resolved,
    pub(super) producer_ids: Arc<ProducerIds>,
    /// Held by whoever creates an internal topic, so that others wait for it instead of trying too.
    pub(super) creating_internal_topics: Mutex<()>,
    /// Open and remove logs, in the order in which metadata says so.
    pub(super) openers: Vec<Arc<dyn Worker>>,
    /// Removes the files of partitions that are gone, which may take long.
    pub(super) remover: Arc<dyn Worker>,
}

impl Broker {
    pub fn node(&self) -> NodeId {
        self.0.context.me
    }

    /// This run's registration, once there is one.
    pub fn epoch(&self) -> Option<BrokerEpoch> {
        *self.0.epoch.borrow()
    }

    pub fn cluster(&self) -> ClusterId {
        self.0.link.cluster().id
    }

    /// The leader's side of replication, for the gRPC API that followers call.
    pub fn leading(&self) -> Arc<Leading> {
        Arc::clone(&self.0.leading)
    }

    /// The settings this node was started with.
    pub fn settings(&self) -> &Resolved {
        &self.0.node
    }

    pub fn world(&self) -> &World {
        &self.0.context.world
    }

    /// One of the threads that clients are served on, in turn.
    pub fn reactor(&self) -> Option<Arc<dyn Reactor>> {
        self.0.context.reactor()
    }

    /// The metadata that this node has applied and acts on.
    pub fn image(&self) -> Arc<Image> {
        Arc::clone(&self.0.image.borrow())
    }

    /// Like `image`, but notified of every newer one.
    pub fn images(&self) -> watch::Receiver<Arc<Image>> {
        self.0.image.subscribe()
    }

    /// Like `image`, but waits a little: until it has a broker that serves clients, and then until no broker in it is
    /// active that may just have died.
    pub async fn settled_image(&self) -> Arc<Image> {
        drop(timeout(Duration::from_millis(METADATA_UNSERVED_MS_MAX), self.served()).await);
        let context = &self.0.context;
        settled(self.0.image.subscribe(), &context.suspects, || context.now()).await;
        self.image()
    }

    /// Waits until the image contains this run's registration, and therefore everything that was committed before the
    /// broker started. Until then, topics that exist may be missing from it.
    pub async fn caught_up(&self) {
        let is_registered = |image: &Arc<Image>| image.nodes().get(self.node()).is_some_and(|me| self.is_this_run(me));
        // The sender lives as long as the broker.
        drop(self.images().wait_for(is_registered).await);
    }

    /// Waits until this node knows a broker that serves clients.
    async fn served(&self) {
        let serves = |node: &Node| match node.id == self.node() {
            true => !node.is_fenced() && self.is_this_run(node),
            false => self.tells_of(node),
        };
        drop(self.0.image.subscribe().wait_for(|image| image.nodes().iter().any(serves)).await);
    }

    fn is_this_run(&self, node: &Node) -> bool {
        node.registration.incarnation == self.0.joining.registration.incarnation
    }

    /// Returns the registration of this run, if `image` contains it.
    pub(super) fn registration_in<'a>(&self, image: &'a Image) -> Option<&'a Node> {
        image.nodes().get(self.node()).filter(|me| self.is_this_run(me))
    }

    /// Whether clients are told of a broker: it serves, or did a moment ago.
    pub fn tells_of(&self, node: &Node) -> bool {
        self.0.recently_fenced.tells_of(node, self.0.context.now())
    }

    /// Whether clients may still take a broker for a coordinator that has gone since.
    pub fn has_lost_a_broker(&self) -> bool {
        self.0.recently_fenced.is_any_remembered(self.0.context.now())
            || self.image().nodes().iter().any(Node::is_fenced)
    }

    /// Waits until this node acts on everything up to here.
    pub async fn image_at(&self, index: MetadataIndex) {
        let mut images = self.0.image.subscribe();
        // The sender lives in this very broker.
        drop(images.wait_for(|image| image.applied() >= index).await);
    }

    /// The next image after the one that reached up to here.
    pub async fn image_after(&self, index: MetadataIndex) -> Arc<Image> {
        let mut images = self.0.image.subscribe();
        let newer = images.wait_for(|image| image.applied() > index).await.map(|image| Arc::clone(&image));
        newer.expect("the sender lives in this very broker")
    }

    /// Has a command decided by the active controller; returns when this node acts on the outcome, or `patience` ends.
    pub async fn submit(&self, command: &Command, origin: &Origin, patience: Duration) -> Result<Reply, SubmitError> {
        let (reply, index) = self.0.link.submit(command, origin, patience).await?;
        // The command is committed: it has succeeded even if this node does not act on it in time.
        let applied = async {
            self.image_at(index).await;
            // A client that has created partitions should find them ready.
            if matches!(command, Command::CreateTopics(_) | Command::CreatePartitions(_) | Command::AdoptStrays(_)) {
                self.0.partitions.directories.wait_until_idle().await;
            }
        };
        drop(timeout(patience, applied).await);
        Ok(reply)
    }

    /// Whether the active controller was heard a moment ago.
    pub fn hears_controller(&self) -> bool {
        self.0.context.lease.is_held(self.0.context.now())
    }

    /// The controllers as one of them has told last; none before that.
    pub fn controllers(&self) -> Vec<Member> {
        self.0.link.controllers()
    }

    pub(super) fn note_controllers(&self, controllers: Vec<Member>) {
        self.0.link.note_controllers(controllers, &self.image());
    }

    /// Where this broker looks for controllers.
    pub fn controller_addresses(&self) -> Vec<String> {
        self.0.link.addresses()
    }

    /// Has this broker look for a controller at this address, too.
    pub fn look_for_controller_at(&self, address: String) {
        self.0.link.add(address);
    }

    /// How the quorum of controllers stands.
    pub async fn describe_quorum(&self, patience: Duration) -> Result<QuorumState, SubmitError> {
        self.0.link.describe_quorum(patience).await
    }

    /// An id for a new producer, from a block that the controller gave this broker.
    pub async fn producer_id(&self) -> Result<ProducerId, SubmitError> {
        loop {
            if let Some(id) = self.0.producer_ids.take() {
                return Ok(id);
            }
            self.have_producer_ids().await?;
        }
    }

    /// Has ids for new producers at hand, for a coordinator: it cannot wait for one.
    pub async fn have_producer_ids(&self) -> Result<(), SubmitError> {
        self.0.producer_ids.fill(Box::pin(self.allocate_producer_ids())).await
    }

    async fn allocate_producer_ids(&self) -> Result<ProducerIdBlock, SubmitError> {
        let patience = Duration::from_millis(PRODUCER_IDS_PATIENCE_MS);
        let mut registered = self.0.epoch.subscribe();
        let epoch = timeout(patience, registered.wait_for(Option::is_some)).await;
        let Some(epoch) = epoch.ok().and_then(|epoch| *epoch.ok()?) else {
            return Err(SubmitError::NotReady("this broker is not registered yet".to_owned()));
        };
        let command = Command::AllocateProducerIds { node: self.node(), epoch };
        match self.0.link.submit(&command, &itself("AllocateProducerIds"), patience).await?.0 {
            Reply::ProducerIds(block) => Ok(block),
            other => unreachable!("AllocateProducerIds is not answered by {other:?}"),
        }
    }

    /// The partition, if this node has a replica of it; otherwise why not.
    pub fn partition(&self, topic: TopicId, index: PartitionIndex) -> Result<Arc<Partition>, PartitionError> {
        if let Some(partition) = self.0.partitions.get(topic, index) {
            return Ok(partition);
        }
        if let Some(why) = self.0.partitions.why_offline(topic, index) {
            return Err(PartitionError::Storage(why.to_string()));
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
    pub(super) async fn act_on(&self, image: Image, delta: Delta, may_wait: &mut bool) {
        let old = self.image();
        let new = Arc::new(image);
        self.0.link.locate(&new);
        self.0.recently_fenced.on_metadata(&old, &new, &delta, self.0.context.now());
        let is_ours = |image: &Image| self.registration_in(image).is_some();
        let topics = changed_topics(&old, &new, &delta);
        if is_ours(&new) {
            // What came before this run was registered has not been acted on yet: now all of it is.
            let (before, delta) = match is_ours(&old) {
                true => (Arc::clone(&old), delta),
                false => (Arc::default(), Delta::between(&Image::default(), &new)),
            };
            let directories = &self.0.partitions.directories;
            let was_idle = directories.is_idle();
            {
                let mut applied = self.0.applied.lock().await;
                *applied = Arc::clone(&new);
                self.reconcile(before, Arc::clone(&new), delta).await;
            }
            directories.enable();
            if topics.any && was_idle && std::mem::take(may_wait) {
                drop(timeout(Duration::from_millis(DIRECTORY_WAIT_MS_MAX), directories.wait_until_idle()).await);
            }
        }
        self.publish(Some(new), &topics);
    }

    /// Makes the open partitions and the `new` image, if there is one, visible to coordinators and replication.
    fn publish(&self, new: Option<Arc<Image>>, topics: &ChangedTopics) {
        let image = new.clone().unwrap_or_else(|| self.image());
        self.0.groups.renew(&image, &self.0.partitions, &self.0.image);
        self.0.transactions.renew(&image, &self.0.partitions, &self.0.image);
        if let Some(new) = new {
            self.0.image.send_replace(new);
        }
        self.0.following.on_metadata();
        self.0.groups.on_metadata(topics);
        self.0.transactions.on_metadata(topics);
    }

    /// Tries again to open the partitions that found no room on the disk.
    pub(super) fn open_what_wants_room(&self) {
        for key in self.0.partitions.wanting_room() {
            self.0.partitions.directories.push_open(key);
        }
    }

    /// Brings the partitions in line with an image. Logs are opened, and after a crash recovered, on several threads:
    /// each partition serves as soon as its own log is open.
    async fn reconcile(&self, old: Arc<Image>, new: Arc<Image>, delta: Delta) {
        let changed = delta.topics.iter();
        let changed = changed.flat_map(|(id, changed)| changed.partitions.iter().map(move |index| (*id, *index)));
        let changed: Vec<_> = changed.collect();
        let is_start = old.applied() == MetadataIndex::default(); // after a crash, each may take long
        let openers = if is_start || changed.len() >= OPENED_AT_ONCE { self.0.openers.len() } else { 1 };
        let openers = &self.0.openers[..openers];
        let (broker, delta) = (self.clone(), Arc::new(delta));
        let (image, changes) = (Arc::clone(&new), Arc::clone(&delta));
        let prepare = move || {
            if is_start {
                warn_of_emptied(&image, broker.node(), &broker.0.log_dirs);
            }
            broker.0.partitions.remove_deleted(&changes);
            broker.0.partitions.configure(&image, &changes);
        };
        openers[0].call(prepare).await;
        let part = changed.len().div_ceil(openers.len()).max(1);
        let taken_over = join_all(openers.iter().zip(changed.chunks(part)).map(|(opener, part)| {
            let (broker, image, part) = (self.clone(), Arc::clone(&new), part.to_vec());
            opener.call(move || broker.0.partitions.apply_metadata(&image, &part))
        }))
        .await
        .into_iter()
        .sum::<usize>();
        if taken_over > 0 {
            info!(event = "broker.took_over", partitions = taken_over, "this broker leads more partitions");
        }
        let (broker, image) = (self.clone(), Arc::clone(&new));
        let settle = move || {
            broker.0.partitions.settle(&old, &new, &delta);
            if is_start {
                broker.0.partitions.remove_strays(&new, broker.0.link.cluster().recovery);
            }
        };
        openers[0].call(settle).await;
        self.0.log_dirs.settle();
        self.clean_log_dirs(image).await;
    }

    /// Deletes the files of removed partitions and reviews the stray replicas, both in the background.
    async fn clean_log_dirs(&self, image: Arc<Image>) {
        if self.0.log_dirs.take_stray_review(&image) {
            let log_dirs = Arc::clone(&self.0.log_dirs);
            self.0.remover.submit(Box::new(move || log_dirs.review_strays(&image))).await;
        }
        if self.0.log_dirs.has_discarded() {
            let log_dirs = Arc::clone(&self.0.log_dirs);
            self.0.remover.submit(Box::new(move || log_dirs.remove_discarded())).await;
        }
    }

    /// Controlled shutdown: has others lead what this broker leads. Returns when this broker acts on that, or when no
    /// controller has decided it in time. True if others lead anything now that this broker led before.
    pub async fn hand_over(&self) -> bool {
        let led_before = self.led();
        let Some(epoch) = self.epoch() else { return false };
        let command = Command::ShutDown { node: self.node(), epoch };
        let (origin, patience) = (itself("ControlledShutdown"), Duration::from_millis(HAND_OVER_MS_MAX));
        info!(event = "broker.hands_over", partitions = led_before, "others are to lead what this broker leads");
        if let Err(error) = self.submit(&command, &origin, patience).await {
            warn!(event = "broker.leads_still", %error, "this broker stops while it leads");
        }
        let still_led = self.led();
        info!(event = "broker.handed_over", still_led, "what others can lead, others lead");
        still_led < led_before
    }

    /// How many partitions it leads.
    fn led(&self) -> usize {
        self.0.partitions.all().iter().filter(|partition| partition.led_epoch().is_some()).count()
    }

    /// Records this run in every log dir. Waits for the disk.
    pub(super) fn record_run(&self, epoch: BrokerEpoch, stopped_cleanly: bool) {
        self.0.log_dirs.note_run(epoch, None, stopped_cleanly);
        self.write_checkpoints_of(std::iter::empty());
    }

    pub(super) fn write_checkpoints(&self) {
        let image = self.image();
        if let Some(me) = self.registration_in(&image) {
            self.0.log_dirs.note_run(me.epoch, Some(&image), false);
        }
        self.write_checkpoints_of(self.0.partitions.all().iter());
    }

    /// Writes the checkpoints of these partitions, and says in which log dirs that did not succeed.
    pub(super) fn write_checkpoints_of<'a>(&self, partitions: impl Iterator<Item = &'a Arc<Partition>>) -> Vec<&Path> {
        let unwritten = self.0.log_dirs.checkpoint(partitions);
        for (dir, error) in &unwritten {
            if let LogError::NoSpace { .. } = error {
                self.0.context.full_log_dirs.on_full(dir);
                continue;
            }
            warn!(event = "log.checkpoint_failed", %error, "a restart will read more of the logs than it had to");
            if !error.is_retriable() {
                self.give_up_log_dir(dir, error);
            }
        }
        unwritten.into_iter().map(|(dir, _)| dir).collect()
    }

    /// Refuses work that must not stop halfway, such as a truncation, while the partition's log dir is full.
    pub(super) fn check_room(&self, partition: &Partition) -> Result<(), PartitionError> {
        match self.0.context.full_log_dirs.is_full(partition.log_dir()) {
            true => Err(PartitionError::NoSpace),
            false => Ok(()),
        }
    }

    /// Resumes the replicas in log dirs that were full; also where there is no room yet, because a follower learns only
    /// from its leader what it may delete to make some. Waits for the disk.
    pub(super) fn look_for_room(&self) {
        let full_log_dirs = &self.0.context.full_log_dirs;
        for dir in &full_log_dirs.full() {
            if self.0.log_dirs.has_room(dir) {
                full_log_dirs.on_room(dir);
            }
            let partitions = self.0.partitions.all();
            partitions.iter().filter(|partition| partition.log_dir() == dir).for_each(Partition::on_room);
        }
    }

    /// A write or sync failed: what the kernel still had for this disk may be gone without another word. So nothing in
    /// the log dir is trusted or written any more: others lead what this broker led there. It goes on with its other
    /// log dirs; without any it ends this run. Waits for the disk.
    pub(super) fn give_up_log_dir(&self, dir: &Path, cause: &LogError) {
        // Mark the dir first: a partition that is just being opened in it then either finds the mark, or is in the
        // table in time for `give_up_dir`.
        if !self.0.log_dirs.fail(dir, &cause.to_string()) {
            return;
        }
        self.0.partitions.give_up_dir(dir, cause);
        self.0.context.full_log_dirs.forget(dir);
        self.disown();
        let dir = dir.display();
        error!(event = "log_dir.failed", %dir, %cause, "its replicas are offline; mend the disk, then restart");
        if self.0.log_dirs.all_failed() {
            self.end(&format!("the last log dir failed: {cause}"));
        }
    }

    /// Has this run end, because it cannot go on.
    pub(super) fn end(&self, why: &str) {
        self.world().executor.failure().tell(why.to_owned());
    }

    /// Notes on the disk that the next start cannot trust what this run has written, because a log dir has failed.
    /// Waits for the disk.
    pub(super) fn disown(&self) {
        if let Some(Err(error)) = self.epoch().map(|epoch| (self.0.joining.disown)(epoch)) {
            error!(event = "log.not_disowned", %error, "the next start will trust what this disk has lost");
        }
    }

    /// Whether this very partition is still one of this node's.
    pub(super) fn has(&self, partition: &Arc<Partition>) -> bool {
        self.0.partitions.has(partition)
    }

    /// The replicas that it should have and cannot use.
    pub fn offline(&self) -> Vec<Offline> {
        self.0.partitions.all_offline()
    }

    /// The partitions that this node has a replica of, and can use.
    pub fn partitions(&self) -> Vec<Arc<Partition>> {
        self.0.partitions.all()
    }

    /// What clients wrote to partitions that are no more, and read from them, since this node started.
    pub fn traffic_of_deleted(&self) -> TrafficCounts {
        self.0.partitions.traffic_of_deleted()
    }

    pub fn failed_log_dirs(&self) -> usize {
        self.0.log_dirs.failed_count()
    }

    /// The log dirs, with what lies in them. Waits for the disk.
    pub fn log_dirs(&self) -> Vec<DirReport> {
        self.0.log_dirs.report(&self.0.partitions.all())
    }

    pub(super) fn close_logs(&self) -> Option<BrokerEpoch> {
        // Logs that this run has not come to open are as the run before has left them, which may have crashed.
        let all_opened = self.0.log_dirs.is_settled() && self.0.partitions.directories.is_idle();
        let partitions = self.0.partitions.all();
        let all_closed = partitions.iter().all(|partition| match partition.close() {
            Ok(()) => true,
            Err(error) => {
                let (topic, index) = (&partition.name, partition.index);
                warn!(event = "log.close_failed", topic = %topic, partition = %index, %error, "to be recovered");
                false
            }
        });
        self.write_checkpoints();
        // Offline replicas were not closed: while there are any, the next start must recover the logs.
        let is_whole = !self.0.log_dirs.any_failed() && self.offline().is_empty();
        let epoch = self.epoch().filter(|_| all_opened && all_closed && is_whole)?;
        self.record_run(epoch, true);
        self.0.log_dirs.mark_clean_stop(epoch);
        Some(epoch)
    }
}

/// Processes the directory queue for as long as the broker runs.
pub(super) async fn process_directory_queue(broker: Broker) {
    let (queue, worker) = (&broker.0.partitions.directories, broker.world().executor.worker("log-directories"));
    loop {
        queue.wait_for_work().await;
        let (image, (removals, opens)) = {
            let applied = broker.0.applied.lock().await;
            (Arc::clone(&applied), queue.start_batch())
        };
        let partitions = Arc::clone(&broker.0.partitions);
        let opened = worker.call(move || {
            removals.iter().for_each(|(key, name)| partitions.remove_files(*key, name));
            Vec::from_iter(opens.into_iter().filter_map(|key| partitions.open_queued(&image, key)))
        });
        let opened = opened.await;
        {
            let applied = broker.0.applied.lock().await;
            let (partitions, image) = (Arc::clone(&broker.0.partitions), Arc::clone(&applied));
            broker.0.openers[0].call(move || partitions.install(&image, opened)).await;
        }
        broker.publish(None, &ChangedTopics::default());
        queue.finish_batch();
        broker.clean_log_dirs(broker.image()).await;
    }
}

/// Which topics were created or deleted, or have more partitions now.
fn changed_topics(old: &Image, new: &Image, delta: &Delta) -> ChangedTopics {
    let count = |image: &Image, id: &TopicId| image.topics().get(*id).map(Topic::partition_count);
    let deleted = delta.topics.iter().filter(|(_, changed)| changed.deleted);
    ChangedTopics {
        any: delta.topics.keys().any(|id| count(old, id) != count(new, id)),
        deleted: deleted.filter_map(|(id, _)| Some((*id, Arc::clone(&old.topics().get(*id)?.name)))).collect(),
    }
}
