//! The task of all coordinators: it has shards replay and take over, and wakes them in time.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::alarm::locked;
use super::{Coordinators, Core, Shard};
use crate::base::executor::Worker;
use crate::base::ids::PartitionIndex;
use crate::base::limits::{COORDINATOR_LOADERS, COORDINATOR_STANDBY_MS};
use crate::broker::Broker;

/// When no shard wants to be woken: late enough to cost nothing.
const NO_ALARM: Duration = Duration::from_secs(3600);

/// Runs for ever.
pub(in crate::broker) async fn run(broker: Broker) {
    let executor = &broker.world().executor;
    let loaders: Vec<_> = (0..COORDINATOR_LOADERS).map(|_| executor.worker("coordinator-load")).collect();
    let ticker = executor.worker("coordinator-tick");
    let groups = Driver { coordinators: &*broker.0.groups, loaders: &loaders, ticker: &*ticker };
    let transactions = Driver { coordinators: &*broker.0.transactions, loaders: &loaders, ticker: &*ticker };
    tokio::join!(groups.drive(), groups.replay_standbys(), transactions.drive(), transactions.replay_standbys());
}

struct Driver<'a, C: Core> {
    coordinators: &'a Coordinators<C>,
    /// They replay; a shard is always replayed by the same one, so one thing after another.
    loaders: &'a [Arc<dyn Worker>],
    /// Does what is due in shards that are loaded: it must not wait until others are.
    ticker: &'a dyn Worker,
}

impl<C: Core> Driver<'_, C> {
    async fn drive(&self) {
        loop {
            tokio::select! {
                biased;
                () = self.coordinators.metadata_changed.notified() => self.on_metadata().await,
                () = self.coordinators.alarm.earlier.notified() => {}
                () = sleep_until(self.next_alarm()) => self.on_alarm().await,
            }
        }
    }

    /// Partitions may have come, gone, or found another leader; topics may have been deleted.
    async fn on_metadata(&self) {
        let topics = Arc::new(std::mem::take(&mut *locked(&self.coordinators.topics)));
        // Not here: a shard may be held for a while, and this thread is also that of the node's session.
        for shard in self.coordinators.all().iter().filter(|shard| !shard.is_led_here()) {
            self.tick(shard, Shard::send_on).await;
        }
        self.advance_those_behind().await;
        for shard in self.coordinators.all().iter().filter(|shard| topics.any && shard.is_led_here()) {
            let topics = Arc::clone(&topics);
            self.tick(shard, move |shard| shard.on_topics(&topics)).await;
        }
    }

    /// Cores have something to do, or a shard could not be loaded a while ago.
    async fn on_alarm(&self) {
        self.coordinators.alarm.reset();
        self.advance_those_behind().await;
        for shard in self.coordinators.all().iter().filter(|shard| shard.is_due()) {
            self.tick(shard, Shard::tick).await;
        }
    }

    async fn advance_those_behind(&self) {
        for shard in self.coordinators.all().iter().filter(|shard| shard.is_behind()) {
            self.advance(shard).await;
        }
    }

    /// Standbys replay in steps: each commit by itself would be dear, and they are no worse for being a little behind.
    async fn replay_standbys(&self) {
        loop {
            self.coordinators.news.arrive().await;
            for tag in self.coordinators.news.take() {
                if let Some(shard) = self.coordinators.get(PartitionIndex(i32::try_from(tag).unwrap_or(i32::MAX))) {
                    self.advance(&shard).await;
                }
            }
            sleep(Duration::from_millis(COORDINATOR_STANDBY_MS)).await;
        }
    }

    /// Has a shard replay and take over, away from the threads on which this node answers and is heard.
    async fn advance(&self, shard: &Arc<Shard<C>>) {
        let loader = &self.loaders[shard.partition.index.0.unsigned_abs() as usize % self.loaders.len()];
        let shard = Arc::clone(shard);
        loader.submit(Box::new(move || shard.advance())).await;
    }

    /// Has something short done there.
    async fn tick(&self, shard: &Arc<Shard<C>>, job: impl FnOnce(&Shard<C>) + Send + 'static) {
        let shard = Arc::clone(shard);
        self.ticker.submit(Box::new(move || job(&shard))).await;
    }

    fn next_alarm(&self) -> Instant {
        let next = self.coordinators.alarm.next();
        next.map_or_else(|| Instant::now() + NO_ALARM, |at| self.coordinators.context.instant_of(at))
    }
}
