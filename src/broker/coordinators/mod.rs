//! Runs coordinators: one shard beside each partition of their internal topics that this node has a replica of.
//!
//! ```text
//!            follows                          leads                             leads no more
//!   STANDBY ─────────► replays what is    LOADING ─► replays the rest ─► ACTIVE ─────────────► STANDBY, from the start
//!                      committed             │                             │
//!                                            └── requests wait ────────────┴── requests are answered
//! ```
//!
//! A standby has read nearly all when it takes over, so a coordinator that dies is replaced as fast as its partition's
//! leader. What an active shard knows may not be committed, so it forgets everything when it loses the leadership.
//!
//! Requests are judged on the reactor they came to, under the shard's lock; only replaying and timers have a task.
//!
//! What a shard coordinates is up to its core (`cores`): the groups of a partition of `__consumer_offsets`.
//!
//! Reading order: `cores`, `shard` (a core and its partition), `asking` (how handlers reach it), `driver` (what makes
//! it load and tick), `finding` (which broker it is).

mod alarm;
mod asking;
mod cores;
mod driver;
mod finding;
mod settings;
mod shard;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::{Notify, watch};

use super::Partitions;
use crate::base::ids::PartitionIndex;
use crate::metadata::Image;
use crate::partition::{BrokerContext, News, Partition, Watch};
use alarm::{Alarm, locked};

pub use crate::config::internal_topics::{CONSUMER_OFFSETS, InternalTopic, TRANSACTION_STATE};
pub(super) use alarm::ChangedTopics;
pub use cores::{Core, GroupContext, Step};
pub(super) use driver::run;
pub use finding::Hosted;
pub use shard::Shard;

/// The shards of this node that run the same core.
pub struct Coordinators<C: Core> {
    context: Arc<BrokerContext>,
    /// What the core needs.
    of_core: Arc<C::Context>,
    /// Which standbys have something to replay.
    news: Arc<News>,
    shards: Mutex<Shards<C>>,
    /// What has become of topics since the driver last looked.
    topics: Mutex<ChangedTopics>,
    metadata_changed: Notify,
    alarm: Arc<Alarm>,
}

type Shards<C> = BTreeMap<PartitionIndex, Arc<Shard<C>>>;

impl<C: Core> Coordinators<C> {
    pub(super) fn new(context: Arc<BrokerContext>, of_core: C::Context) -> Self {
        let (news, shards, topics, metadata_changed, alarm) = Default::default();
        Self { context, of_core: Arc::new(of_core), news, shards, topics, metadata_changed, alarm }
    }

    /// Makes and drops shards, so that there is one for each partition, before anybody can ask for it.
    pub(super) fn renew(&self, image: &Image, partitions: &Partitions, images: &watch::Sender<Arc<Image>>) {
        let topic = image.topics().named(C::TOPIC.name);
        let all = topic.into_iter().flat_map(|topic| topic.partitions().map(|(index, _)| (topic.id, index)));
        let ours = all.filter_map(|(topic, index)| partitions.get(topic, index));
        let mut shards = self.shards();
        let mut known = std::mem::take(&mut *shards);
        let kept = |partition: Arc<Partition>| {
            let shard = known.remove(&partition.index).filter(|shard| Arc::ptr_eq(&shard.partition, &partition));
            (partition.index, shard.unwrap_or_else(|| self.new_shard(partition, images.subscribe())))
        };
        *shards = ours.map(kept).collect();
        known.values().for_each(|gone| gone.close());
    }

    fn new_shard(&self, partition: Arc<Partition>, image: watch::Receiver<Arc<Image>>) -> Arc<Shard<C>> {
        let watch = Watch::new(partition.index.0.unsigned_abs(), &self.news);
        let (context, of_core, alarm) = (self.context.clone(), self.of_core.clone(), self.alarm.clone());
        Arc::new(Shard::new(partition, context, of_core, image, watch, alarm))
    }

    pub(super) fn get(&self, index: PartitionIndex) -> Option<Arc<Shard<C>>> {
        self.shards().get(&index).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Shard<C>>> {
        self.shards().values().cloned().collect()
    }

    /// This node acts on new metadata.
    pub(super) fn on_metadata(&self, topics: &ChangedTopics) {
        let mut news = locked(&self.topics);
        news.any |= topics.any;
        news.deleted.extend_from_slice(&topics.deleted);
        drop(news);
        self.metadata_changed.notify_one();
    }

    fn shards(&self) -> MutexGuard<'_, Shards<C>> {
        locked(&self.shards)
    }
}
