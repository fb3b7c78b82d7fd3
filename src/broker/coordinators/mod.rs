//! Runs the group and transaction coordinators and the schema registry, with one shard for each local replica of their
//! internal topics.
//!
//! ```text
//!            elected leader            log fully replayed           leadership lost
//!   STANDBY ───────────────► LOADING ────────────────────► ACTIVE ─────────────────► STANDBY
//!   replays committed        replays the rest,             handles                   replays from
//!   records                  queues requests               requests                  the start
//! ```
//!
//! A standby has already replayed most of the log, so a failed coordinator is replaced as quickly as its partition's
//! leader. An active shard may hold uncommitted state, so it discards all state when it loses leadership.
//!
//! Requests run on the reactor that received them, under the shard's lock. Only replay and timers use a task.
//!
//! Start with `state_machine.rs` (the state machine trait), then read `shard.rs` (a state machine and its partition),
//! `requests.rs` (request handling), `driver.rs` (loading and timers) and `internal_topics.rs` (coordinator lookup).

mod alarm;
mod driver;
mod group_events;
mod group_report;
pub(crate) mod internal_topics;
mod registry;
mod requests;
mod shard;
mod state_machine;

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use tokio::sync::{Notify, watch};

use super::Partitions;
use crate::base::ids::PartitionIndex;
use crate::base::sync::Mutex;
use crate::metadata::Image;
use crate::partition::{BrokerContext, Partition, Watch, WatchQueue};
use alarm::Alarm;

pub use crate::config::internal_topics::{CONSUMER_OFFSETS, InternalTopic, TRANSACTION_STATE};
pub(super) use alarm::ChangedTopics;
pub(super) use driver::run;
pub(crate) use group_report::GroupReport;
pub use internal_topics::HostedCoordinator;
pub(crate) use registry::{RegistryAppendError, RegistrySnapshot, check_schemas_topic};
pub use shard::Shard;
pub use state_machine::{GroupContext, ShardStateMachine, StepContext};

/// This broker's group coordinators or transaction coordinators: one (a shard) per replica of the internal topic.
pub struct Coordinators<C: ShardStateMachine> {
    context: Arc<BrokerContext>,
    /// The resources that all coordinators of this kind share.
    shared: Arc<C::Context>,
    /// Reports which coordinators on follower replicas have new records to replay.
    updates: Arc<WatchQueue>,
    shards: Mutex<Shards<C>>,
    /// The topic changes that the coordinators have not been notified of yet.
    topics: Mutex<ChangedTopics>,
    metadata_changed: Notify,
    alarm: Arc<Alarm>,
}

type Shards<C> = BTreeMap<PartitionIndex, Arc<Shard<C>>>;

impl<C: ShardStateMachine> Coordinators<C> {
    pub(super) fn new(context: Arc<BrokerContext>, shared: C::Context) -> Self {
        let (updates, shards, topics, metadata_changed, alarm) = Default::default();
        Self { context, shared: Arc::new(shared), updates, shards, topics, metadata_changed, alarm }
    }

    /// Keeps one coordinator for each local replica of the internal topic. Must run before `image` is published.
    pub(super) fn sync_shards(&self, image: &Image, partitions: &Partitions, images: &watch::Sender<Arc<Image>>) {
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
        old_shards.values().for_each(|shard| shard.close());
    }

    fn new_shard(&self, partition: Arc<Partition>, image: watch::Receiver<Arc<Image>>) -> Arc<Shard<C>> {
        partition.set_has_coordinator(true);
        let watch = Watch::new(partition.index.0.unsigned_abs(), &self.updates);
        let context = self.context.clone();
        let shared = self.shared.clone();
        let alarm = self.alarm.clone();
        Arc::new(Shard::new(partition, context, shared, image, watch, alarm))
    }

    pub(super) fn get(&self, index: PartitionIndex) -> Option<Arc<Shard<C>>> {
        self.shards().get(&index).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Shard<C>>> {
        self.shards().values().cloned().collect()
    }

    /// Records which topics a metadata update changed, and wakes the coordinators' background task.
    pub(super) fn on_metadata(&self, topics: &ChangedTopics) {
        let mut pending = self.topics.lock();
        pending.any |= topics.any;
        pending.deleted.extend_from_slice(&topics.deleted);
        drop(pending);
        self.metadata_changed.notify_one();
    }

    fn shards(&self) -> MutexGuard<'_, Shards<C>> {
        self.shards.lock()
    }
}
