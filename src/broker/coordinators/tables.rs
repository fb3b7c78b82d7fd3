//! Holds a broker's coordinators, with one table of shards for each kind, and keeps them in line with the metadata.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use tokio::sync::{Notify, watch};

use super::alarm::Alarm;
use super::shard::Shard;
use super::state_machine::{ChangedTopics, ShardStateMachine};
use super::write_rates::WriteRates;
use crate::base::ids::PartitionIndex;
use crate::base::shared_work::SharedWork;
use crate::base::sync::Mutex;
use crate::broker::Partitions;
use crate::broker::controller_client::link::SubmitError;
use crate::config::{ResolvedConfig, key};
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::registry::Registry;
use crate::coordinator::share::ShareCoordinatorShard;
use crate::coordinator::transaction::TxnCoordinatorShard;
use crate::metadata::Image;
use crate::partition::{BrokerContext, Partition, Watch, WatchQueue};

/// All coordinators of a broker.
pub struct CoordinatorSet {
    pub(in crate::broker) groups: ShardTable<GroupCoordinatorShard>,
    pub(in crate::broker) transactions: ShardTable<TxnCoordinatorShard>,
    pub(in crate::broker) schemas: ShardTable<Registry>,
    pub(in crate::broker) share_states: ShardTable<ShareCoordinatorShard>,
    /// The creation of each internal topic, by name. Concurrent requests share one attempt.
    pub(in crate::broker) topic_creations: BTreeMap<&'static str, SharedWork<Result<(), SubmitError>>>,
}

impl CoordinatorSet {
    /// Keeps one coordinator for each local replica of an internal topic. Must run before `image` is published.
    pub(in crate::broker) fn sync_shards(
        &self,
        image: &Image,
        partitions: &Partitions,
        images: &watch::Sender<Arc<Image>>,
    ) {
        self.groups.sync_shards(image, partitions, images);
        self.transactions.sync_shards(image, partitions, images);
        self.share_states.sync_shards(image, partitions, images);
        self.schemas.sync_shards(image, partitions, images);
    }

    /// Notifies the coordinators that new metadata has been published.
    pub(in crate::broker) fn on_metadata(&self, topics: &ChangedTopics) {
        self.groups.on_metadata(topics);
        self.transactions.on_metadata(topics);
        self.share_states.on_metadata(topics);
        self.schemas.on_metadata(topics);
    }
}

/// A kind of coordinator that every broker hosts.
pub trait HostedCoordinator: ShardStateMachine {
    /// Returns the table that holds the coordinators of this kind.
    fn table(set: &CoordinatorSet) -> &ShardTable<Self>;
}

impl HostedCoordinator for GroupCoordinatorShard {
    fn table(set: &CoordinatorSet) -> &ShardTable<Self> {
        &set.groups
    }
}

impl HostedCoordinator for TxnCoordinatorShard {
    fn table(set: &CoordinatorSet) -> &ShardTable<Self> {
        &set.transactions
    }
}

impl HostedCoordinator for ShareCoordinatorShard {
    fn table(set: &CoordinatorSet) -> &ShardTable<Self> {
        &set.share_states
    }
}

/// This broker's coordinators of one kind: one (a shard) per replica of the internal topic.
pub struct ShardTable<C: ShardStateMachine> {
    pub(super) context: Arc<BrokerContext>,
    /// The resources that all coordinators of this kind share.
    pub(super) shared: Arc<C::Context>,
    /// Reports which coordinators on follower replicas have new records to replay.
    pub(super) updates: Arc<WatchQueue>,
    shards: Mutex<Shards<C>>,
    /// The topic changes that the coordinators have not been notified of yet.
    pub(super) topics: Mutex<ChangedTopics>,
    pub(super) metadata_changed: Notify,
    pub(super) alarm: Arc<Alarm>,
    write_rates: Arc<WriteRates>,
}

type Shards<C> = BTreeMap<PartitionIndex, Arc<Shard<C>>>;

impl<C: ShardStateMachine> ShardTable<C> {
    pub(in crate::broker) fn new(context: Arc<BrokerContext>, shared: C::Context, node: &ResolvedConfig) -> Self {
        let (updates, shards, topics, metadata_changed, alarm) = Default::default();
        let write_rates = Arc::new(WriteRates::new(node.number(key!("dohle.coordinator.min.byte.rate")) as f64));
        Self { context, shared: Arc::new(shared), updates, shards, topics, metadata_changed, alarm, write_rates }
    }

    fn sync_shards(&self, image: &Image, partitions: &Partitions, images: &watch::Sender<Arc<Image>>) {
        let topic = image.topics().named(C::TOPIC.name).filter(|_| C::is_enabled(image));
        let all = topic.into_iter().flat_map(|topic| topic.partitions().map(|(index, _)| (topic.id, index)));
        let local = all.filter_map(|(topic, index)| partitions.get(topic, index));
        let mut shards = self.shards();
        let mut old_shards = std::mem::take(&mut *shards);
        let reuse_or_create = |partition: Arc<Partition>| {
            let shard = old_shards.remove(&partition.index).filter(|shard| Arc::ptr_eq(&shard.partition, &partition));
            (partition.index, shard.unwrap_or_else(|| self.new_shard(partition, images.subscribe())))
        };
        *shards = local.map(reuse_or_create).collect();

        // Every request needs the table's lock, and closing a shard frees all of its state.
        drop(shards);
        old_shards.values().for_each(|shard| shard.close());
    }

    fn new_shard(&self, partition: Arc<Partition>, image: watch::Receiver<Arc<Image>>) -> Arc<Shard<C>> {
        partition.set_has_coordinator(true);
        let watch = Watch::new(partition.index.0.unsigned_abs(), &self.updates);
        let context = self.context.clone();
        let shared = self.shared.clone();
        let alarm = self.alarm.clone();
        Arc::new(Shard::new(partition, context, shared, image, watch, alarm, Arc::clone(&self.write_rates)))
    }

    pub(super) fn get(&self, index: PartitionIndex) -> Option<Arc<Shard<C>>> {
        self.shards().get(&index).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Shard<C>>> {
        self.shards().values().cloned().collect()
    }

    /// Records which topics a metadata update changed, and wakes the coordinators' background task.
    fn on_metadata(&self, topics: &ChangedTopics) {
        let mut pending = self.topics.lock();
        pending.any |= topics.any;
        pending.has_ended_grace_period |= topics.has_ended_grace_period;
        pending.deleted.extend_from_slice(&topics.deleted);
        drop(pending);
        self.metadata_changed.notify_one();
    }

    fn shards(&self) -> MutexGuard<'_, Shards<C>> {
        self.shards.lock()
    }
}
