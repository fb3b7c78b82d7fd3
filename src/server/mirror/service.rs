//! The mirroring part of a broker. It has no thread and no task until the metadata first contains a mirror.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::coordinator::Coordinators;
use super::leader::{Context, DiskQueue};
use super::peers::PartitionCopy;
use super::supervisor::Supervisor;
use crate::base::ids::{Offset, PartitionIndex, TopicId};
use crate::base::time::to_millis;
use crate::broker::Broker;
use crate::metadata::Image;
use crate::metadata::mirrors::{MirrorId, MirrorProgress};
use crate::partition::Partition;
use crate::server::lazy_reactor::LazyReactor;

/// The least time between two passes over all mirrored partitions, so that a stream of changes shares them.
const RECONCILE_PAUSE: Duration = Duration::from_millis(20);

/// How long a status waits for the partitions of one disk. Its callers wait 2 s for those of all disks.
const DISK_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A shared handle to this broker's part of all mirrors.
#[derive(Clone)]
pub struct MirrorService(Arc<Inner>);

struct Inner {
    context: Arc<Context>,
    coordinators: Coordinators,
    is_stopped: watch::Sender<bool>,
}

impl MirrorService {
    pub(crate) fn new(broker: &Broker) -> Self {
        let context = Arc::new(Context::new(broker.clone()));
        Self(Arc::new(Inner { context, coordinators: Coordinators::default(), is_stopped: watch::Sender::new(false) }))
    }

    pub(super) fn broker(&self) -> &Broker {
        &self.0.context.broker
    }

    pub fn coordinators(&self) -> &Coordinators {
        &self.0.coordinators
    }

    /// Ends all tasks, because the broker is stopping.
    pub(crate) fn stop(&self) {
        self.0.is_stopped.send_replace(true);
        self.0.coordinators.stop();
    }

    /// Returns the bytes that this broker has copied for a mirror since it started.
    pub fn copied_bytes(&self, mirror: MirrorId) -> u64 {
        self.0.context.totals.lock().get(&mirror).map_or(0, |totals| totals.copied_bytes.load(Ordering::Relaxed))
    }

    /// Describes those of a mirror's partitions that this broker leads, apart from those on a disk that hangs. A write
    /// to such a disk holds its partition's lock, so the caller's thread, which serves followers too, takes none.
    pub async fn fetch_states(&self, mirror: MirrorId) -> Vec<PartitionCopy> {
        let mut reads = Vec::new();
        for partitions in self.list_led(mirror).into_values() {
            let disk = self.0.context.disk_of(&partitions[0]);
            let service = self.clone();
            let describe = move || Vec::from_iter(partitions.iter().filter_map(|led| service.describe(led)));
            reads.push((disk, describe));
        }
        read_disks(reads).await
    }

    /// Returns those of a mirror's partitions that this broker leads, by disk. They include those that store the copied
    /// offsets, because a forced promotion needs their leaders too (M7).
    fn list_led(&self, mirror: MirrorId) -> BTreeMap<Arc<Path>, Vec<Arc<Partition>>> {
        let broker = self.broker();
        let image = broker.image();
        let mut by_disk: BTreeMap<Arc<Path>, Vec<Arc<Partition>>> = BTreeMap::new();
        for topic in image.mirrored_topics(mirror).map(|(topic, _)| topic).chain(image.offset_topics()) {
            let led = topic.partitions().filter(|(_, partition)| partition.state.leader == Some(broker.node()));
            for replica in led.filter_map(|(index, _)| self.find_responsive(topic.id, index)) {
                by_disk.entry(replica.log_dir()).or_default().push(replica);
            }
        }
        by_disk
    }

    /// Returns a replica unless its disk is stalled. The jobs of callers that have given up would pile up there.
    fn find_responsive(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<Partition>> {
        let replica = self.broker().partition(topic, index).ok()?;
        let stalled = self.broker().watch_stalled_disks();
        let is_stalled = stalled.borrow().contains(&*replica.log_dir());
        (!is_stalled).then_some(replica)
    }

    /// Blocks while the partition is locked.
    fn describe(&self, partition: &Partition) -> Option<PartitionCopy> {
        let topic = partition.topic;
        let index = partition.index;
        let position = partition.mirror_position().ok()?;

        // M6: a skip is recorded before the log moves, so metadata that is read later has every skip of `position`.
        let progress = self.broker().image().mirrors().topic(topic).map(|link| link.progress(index));
        let MirrorProgress { skipped_to, complete_at, .. } = progress.unwrap_or_default();
        let saved_age_ms = complete_at.map_or(0, |saved| self.broker().world().clock.now().0.saturating_sub(saved.0));
        let saved_age = Duration::from_millis(saved_age_ms.max(0).unsigned_abs());

        let status = self.0.context.statuses.lock().get(&(topic, index)).cloned();
        let status = status.map(|status| status.lock().clone());
        let source_end = status.as_ref().and_then(|status| status.source_end);
        let lag = status.as_ref().map(|status| status.lag(position.high_watermark, saved_age, Instant::now()));
        let lag_ms = lag.map(to_millis);
        let error = status.and_then(|status| status.error);
        Some(PartitionCopy {
            topic,
            index,
            position,
            skipped_to,
            source_end,
            lag_ms,
            size_bytes: partition.total_size(),
            error,
        })
    }

    /// Moves the start offsets of partitions that this broker leads (M6). The next checkpoint repeats one that fails.
    pub(super) async fn move_starts(&self, mut starts: Vec<(TopicId, PartitionIndex, Offset)>) {
        let context = &self.0.context;
        starts.retain(|(topic, index, _)| self.find_responsive(*topic, *index).is_some());
        let moves = starts.into_iter().map(|(topic, index, start)| {
            context.run_on_disk(topic, index, move |partition| partition.follow_source_start(start))
        });
        join_all(moves).await;
    }

    async fn run(self) {
        let mut is_stopped = self.0.is_stopped.subscribe();
        tokio::select! {
            biased;
            _ = is_stopped.wait_for(|is_stopped| *is_stopped) => {}
            () = self.0.context.reporter.run(self.broker()) => {}
            () = self.follow_metadata() => {}
        }
    }

    async fn follow_metadata(&self) {
        let broker = self.broker();
        broker.wait_until_caught_up().await;
        let mut supervisor = Supervisor::new(Arc::clone(&self.0.context));
        let mut image = broker.image();
        loop {
            supervisor.reconcile(&image);
            self.0.coordinators.reconcile(broker.world(), broker, &image);
            let applied = image.applied();
            drop(image);
            sleep(RECONCILE_PAUSE).await;
            image = broker.image_after(applied).await;
        }
    }
}

/// Runs each job on the status worker of its disk, and returns the results of those that finish in time.
async fn read_disks<T, F>(jobs: Vec<(Arc<DiskQueue>, F)>) -> Vec<T>
where
    T: Send + 'static,
    F: FnOnce() -> Vec<T> + Send + 'static,
{
    let mut reads = Vec::new();
    for (disk, job) in jobs {
        reads.push(async move { timeout(DISK_TIMEOUT, disk.status_worker.compute(job)).await });
    }
    join_all(reads).await.into_iter().flatten().flatten().collect()
}

/// Starts a [`MirrorService`] on a thread of its own, once it is needed. Dropping this ends the service.
pub(crate) struct MirrorStarter {
    service: MirrorService,
    reactor: LazyReactor,
    is_started: bool,
}

impl MirrorStarter {
    pub fn new(service: MirrorService) -> Self {
        let reactor = LazyReactor::new(service.broker().world(), "mirror");
        Self { service, reactor, is_started: false }
    }

    /// Starts the service if `image` is the first to need it. From then on, it follows the metadata by itself.
    pub async fn on_metadata(&mut self, image: &Image) {
        if !self.is_started && !image.mirrors().is_empty() {
            self.is_started = true;
            let service = self.service.clone();
            self.reactor.spawn(move || Box::pin(service.run())).await;
        }
    }
}

impl Drop for MirrorStarter {
    fn drop(&mut self) {
        self.service.stop();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;
    use crate::base::executor::Worker;
    use crate::base::executor::tests::QueuedJobs;

    /// Returns a disk whose writes never finish, and a job that reports the disk's number.
    fn new_read(number: i32, status: &Arc<QueuedJobs>) -> (Arc<DiskQueue>, impl FnOnce() -> Vec<i32> + Send + use<>) {
        let disk = DiskQueue::new(Arc::new(QueuedJobs::default()), Arc::clone(status) as Arc<dyn Worker>);
        (Arc::new(disk), move || vec![number])
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_hangs_hides_only_its_own_partitions() {
        let hung = Arc::new(QueuedJobs::default());
        let healthy = Arc::new(QueuedJobs::default());
        let mut read = pin!(read_disks(vec![new_read(1, &hung), new_read(2, &healthy)]));
        assert_eq!(read.as_mut().now_or_never(), None, "the caller's thread should run no job");

        let job = healthy.0.lock().pop().expect("a disk should wait neither for its writes nor for another disk");
        job();
        let callers_timeout = Duration::from_secs(2);
        assert_eq!(timeout(callers_timeout, read).await.ok(), Some(vec![2]));
    }
}
