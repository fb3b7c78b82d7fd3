//! The background task that loads and activates this broker's coordinators and runs timers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::{Shard, ShardStateMachine, ShardTable};
use crate::base::executor::Worker;
use crate::base::ids::PartitionIndex;
use crate::broker::Broker;

/// How often a follower of a coordinator's partition replays new records, to be ready to take over.
const STANDBY_REPLAY_INTERVAL: Duration = Duration::from_millis(50);

/// How long the coordinators' background task sleeps when no timer is pending.
const IDLE_SLEEP: Duration = Duration::from_secs(3600);

/// Drives all coordinators for as long as the broker runs.
pub(in crate::broker) async fn run(broker: Broker) {
    let executor = &broker.world().executor;
    let ticker = executor.worker("coordinator-tick");
    let set = broker.coordinators().set;
    let groups = Driver::new(&set.groups, &*ticker);
    let transactions = Driver::new(&set.transactions, &*ticker);
    let schemas = Driver::new(&set.schemas, &*ticker);
    let share_states = Driver::new(&set.share_states, &*ticker);
    tokio::join!(groups.run(), transactions.run(), schemas.run(), share_states.run());
}

struct Driver<'a, C: ShardStateMachine> {
    coordinators: &'a ShardTable<C>,
    /// The worker that runs coordinator timers. It is separate so that log replays cannot delay the timers.
    ticker: &'a dyn Worker,
}

impl<'a, C: ShardStateMachine> Driver<'a, C> {
    fn new(coordinators: &'a ShardTable<C>, ticker: &'a dyn Worker) -> Self {
        Self { coordinators, ticker }
    }

    async fn run(&self) {
        tokio::join!(self.drive(), self.replay_standbys());
    }

    async fn drive(&self) {
        loop {
            tokio::select! {
                biased;
                () = self.coordinators.metadata_changed.notified() => self.on_metadata().await,
                () = self.coordinators.alarm.rescheduled.notified() => {}
                () = sleep_until(self.next_alarm()) => self.on_alarm().await,
            }
        }
    }

    /// Updates the coordinators after a metadata change, such as a new partition leader or a deleted topic.
    async fn on_metadata(&self) {
        let topics = Arc::new(std::mem::take(&mut *self.coordinators.topics.lock()));
        // Use a worker, because a shard may stay locked for a while and this thread also applies the metadata.
        for shard in self.coordinators.all().iter().filter(|shard| !shard.is_leader()) {
            self.run_job(shard, Shard::fail_waiting_requests).await;
        }
        self.advance_lagging().await;
        for shard in self.coordinators.all().iter().filter(|shard| topics.any && shard.is_leader()) {
            let topics = Arc::clone(&topics);
            self.run_job(shard, move |shard| shard.on_topics_changed(&topics)).await;
        }
    }

    /// Runs the coordinator timers that are due, and retries loading the coordinators that failed to load.
    async fn on_alarm(&self) {
        self.coordinators.alarm.reset();
        self.advance_lagging().await;
        for shard in self.coordinators.all().iter().filter(|shard| shard.is_due()) {
            self.queue_tick(shard).await;
        }
    }

    /// Queues at most one tick of a shard. Shards that stay due, because they work off a backlog in portions, would
    /// otherwise fill the worker's queue ahead of the timers of all others.
    async fn queue_tick(&self, shard: &Arc<Shard<C>>) {
        if shard.is_tick_queued.swap(true, Ordering::SeqCst) {
            return;
        }
        let tick = |shard: &Shard<C>| {
            shard.is_tick_queued.store(false, Ordering::SeqCst);
            shard.tick();
        };
        self.run_job(shard, tick).await;
    }

    async fn advance_lagging(&self) {
        for shard in self.coordinators.all().iter().filter(|shard| shard.is_behind()) {
            self.advance(shard).await;
        }
    }

    /// Periodically replays new records on follower (standby) coordinators. Doing so on every commit costs too much.
    async fn replay_standbys(&self) {
        loop {
            self.coordinators.updates.wait().await;
            for tag in self.coordinators.updates.take() {
                if let Some(shard) = self.coordinators.get(PartitionIndex(i32::try_from(tag).unwrap_or(i32::MAX))) {
                    self.advance(&shard).await;
                }
            }
            sleep(STANDBY_REPLAY_INTERVAL).await;
        }
    }

    /// Loads and activates a coordinator on a worker thread, so that requests and heartbeats are not blocked.
    async fn advance(&self, shard: &Arc<Shard<C>>) {
        // One queued job is enough. More would fill the queue of a disk that hangs, and then this task would wait too.
        if shard.is_advance_queued.swap(true, Ordering::SeqCst) {
            return;
        }
        let loader = shard.partition.replay_reader();
        let shard = Arc::clone(shard);
        let job = move || {
            shard.is_advance_queued.store(false, Ordering::SeqCst);
            shard.advance();
        };
        loader.submit(Box::new(job)).await;
    }

    /// Runs a short job for one coordinator on the worker thread that handles coordinator timers.
    async fn run_job(&self, shard: &Arc<Shard<C>>, job: impl FnOnce(&Shard<C>) + Send + 'static) {
        let shard = Arc::clone(shard);
        self.ticker.submit(Box::new(move || job(&shard))).await;
    }

    fn next_alarm(&self) -> Instant {
        let next = self.coordinators.alarm.next();
        next.map_or_else(|| Instant::now() + IDLE_SLEEP, |at| self.coordinators.context.to_instant(at))
    }
}
