//! The mirroring part of a broker. It has no thread and no task until the metadata first contains a mirror.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

use super::coordinator::Coordinators;
use super::leader::Context;
use super::peers::PartitionCopy;
use super::supervisor::Supervisor;
use crate::base::ids::{Offset, PartitionIndex, TopicId};
use crate::base::time::to_millis;
use crate::broker::Broker;
use crate::metadata::Image;
use crate::metadata::mirrors::MirrorId;
use crate::partition::Partition;
use crate::server::lazy_reactor::LazyReactor;

/// The least time between two passes over all mirrored partitions, so that a stream of changes shares them.
const RECONCILE_PAUSE: Duration = Duration::from_millis(20);

/// A copy that has all of the source's records has no lag, unless the source has not confirmed that for this long. It
/// is a few times as long as a long poll.
const MAX_CONFIRMATION_AGE: Duration = Duration::from_secs(1);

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

    /// Describes those of a mirror's partitions that this broker leads, apart from those on a stalled disk.
    pub fn fetch_states(&self, mirror: MirrorId) -> Vec<PartitionCopy> {
        let broker = self.broker();
        let stalled = broker.disk_statuses().into_iter().filter(|disk| disk.is_stalled);
        let stalled: BTreeSet<_> = stalled.map(|disk| disk.path).collect();
        let image = broker.image();
        let mut copies = Vec::new();
        for topic in image.mirrors().topics_of(mirror).filter_map(|(id, _)| image.topics().get(id)) {
            let led = topic.partitions().filter(|(_, partition)| partition.state.leader == Some(broker.node()));
            let replicas = led.filter_map(|(index, _)| broker.partition(topic.id, index).ok());
            let responsive = replicas.filter(|replica| !stalled.contains(&replica.log_dir()));
            copies.extend(responsive.filter_map(|replica| self.describe(&replica)));
        }
        copies
    }

    fn describe(&self, partition: &Partition) -> Option<PartitionCopy> {
        let topic = partition.topic;
        let index = partition.index;
        let position = partition.mirror_position().ok()?;

        // M6: a skip is recorded before the log moves, so metadata that is read later has every skip of `position`.
        let skipped_to = self.broker().image().mirrors().topic(topic)?.progress(index).skipped_to;

        let status = self.0.context.statuses.lock().get(&(topic, index)).cloned();
        let status = status.map(|status| status.lock().clone());
        let source_end = status.as_ref().and_then(|status| status.source_end);
        let is_complete = source_end.is_some_and(|end| end <= position.high_watermark);
        let age = status.as_ref().map(|status| status.complete_at.elapsed());
        let lag_ms = age.map(|age| if is_complete && age < MAX_CONFIRMATION_AGE { 0 } else { to_millis(age) });
        let error = status.and_then(|status| status.error);
        Some(PartitionCopy {
            topic,
            index,
            position,
            skipped_to,
            source_end,
            lag_ms,
            size_bytes: partition.size(),
            error,
        })
    }

    /// Moves the start offsets of partitions that this broker leads (M6). The next checkpoint repeats one that fails.
    pub(super) async fn move_starts(&self, starts: Vec<(TopicId, PartitionIndex, Offset)>) {
        let context = &self.0.context;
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
