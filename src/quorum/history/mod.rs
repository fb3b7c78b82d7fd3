//! The metadata history: a copy of the committed log entries, without credentials, that outlives the Raft log.
//!
//! ```text
//!  Raft log ─► Recorder ─► worker ─► segment files ─► HistoryStore ─peer port─► SegmentDecoder
//! ```
//!
//! The recorder reads the Raft log at its own pace, as the metadata feed does, so Raft never waits for its writes.
//! Its reads of old entries share the Raft log's worker. An error never stops the node: the recorder opens the files
//! again, and continues from the last entry that they hold.

mod decoder;
mod frame;
mod segments;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::entry::RaftEntry;
use openraft::{EntryPayload, RaftLogReader};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;
use tracing::warn;

use super::image::ImageReceiver;
use super::raft::handle::Quorum;
use super::raft::log::RaftLog;
use crate::base::World;
use crate::base::clock::WallClock;
use crate::base::executor::{Task, Worker};
use crate::config::{ResolvedConfig, key};
use crate::grpc::controller as proto;
use crate::quorum::limits::{HISTORY_READ_BYTES, MAX_FEED_ENTRIES};
pub use decoder::{Change, SegmentDecoder, Step};
use segments::{Segments, Settings};

/// The interval between checks of retention and free space, and between attempts after an error.
const HISTORY_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Reads that a controller serves at once. Each holds one buffer.
const MAX_HISTORY_READS: usize = 128;

/// How long a controller holds a call while it waits for new changes.
const HISTORY_WAIT: Duration = Duration::from_millis(700);

/// A cloneable handle that reads this controller's history.
#[derive(Clone)]
pub(crate) struct HistoryStore {
    settings: Settings,
    worker: Arc<dyn Worker>,
    listing: watch::Sender<proto::HistoryListing>,
    reads: Arc<Semaphore>,
    errors: Arc<AtomicU64>,
}

impl HistoryStore {
    /// Starts recording. Dropping the task stops it.
    pub(super) fn start(
        world: &World,
        (data_dir, config): (&Path, &ResolvedConfig),
        (quorum, log, image): (Quorum, RaftLog, ImageReceiver),
    ) -> (Self, Task) {
        let settings = Settings {
            disk: Arc::clone(&world.disk),
            dir: data_dir.join("history"),
            cluster: quorum.cluster.encode(),
            retention_ms: config.number(key!("dohle.metadata.history.retention.ms")),
            retention_bytes: config.number(key!("dohle.metadata.history.retention.bytes")).unsigned_abs(),
        };
        let worker = world.executor.worker("history");
        let reads = Arc::new(Semaphore::new(MAX_HISTORY_READS));
        let store = Self { settings, worker, listing: watch::Sender::default(), reads, errors: Arc::default() };
        let clock = Arc::clone(&world.clock);
        let recorder = Recorder { store: store.clone(), quorum, log, image, clock, is_failing: false };
        (store, world.executor.spawn("controller.history", Box::pin(recorder.run())))
    }

    /// Returns the size of the files, the time at which the history starts, and the number of errors so far.
    pub fn stats(&self) -> (u64, Option<i64>, u64) {
        let listing = self.listing.borrow();
        let bytes = listing.segments.iter().map(|it| it.bytes).sum();
        let oldest = listing.segments.first();
        (bytes, oldest.map(|it| it.start_ms), self.errors.load(Ordering::Relaxed))
    }

    /// Returns the segments, after waiting briefly for the history to include `min_index`.
    pub async fn list(&self, min_index: u64) -> Result<proto::HistoryListing, Status> {
        if self.settings.retention_bytes == 0 {
            return Err(Status::failed_precondition("dohle.metadata.history.retention.bytes is 0"));
        }
        self.wait_for(|listing| listing.last_index >= min_index).await;
        let listing = self.listing.borrow().clone();
        if let Some(newest) = listing.segments.last() {
            // If the disk is frozen or the files were deleted, the caller must choose another controller.
            self.read_file(newest.id, newest.bytes.saturating_sub(1), 1).await?;
        }
        Ok(listing)
    }

    /// Reads a part of a segment. At the end of the newest segment, waits briefly for more.
    pub async fn read(&self, id: u64, position: u64) -> Result<proto::ReadHistoryReply, Status> {
        // Followers spend most of their time in this wait, so it does not count against the limit on reads.
        self.wait_for(|listing| listing.segments.last().is_none_or(|it| it.id != id || it.bytes > position)).await;
        let (segment, next) = {
            let listing = self.listing.borrow();
            let mut rest = listing.segments.iter().skip_while(|it| it.id != id).cloned();
            (rest.next(), rest.next())
        };
        let segment = segment.ok_or_else(|| Status::aborted("the segment has been deleted"))?;
        let length = segment.bytes.saturating_sub(position).min(HISTORY_READ_BYTES);
        if length == 0 {
            return Ok(proto::ReadHistoryReply { next_segment: next, ..Default::default() });
        }
        Ok(proto::ReadHistoryReply { data: self.read_file(id, position, length).await?.into(), next_segment: None })
    }

    async fn read_file(&self, id: u64, position: u64, length: u64) -> Result<Vec<u8>, Status> {
        let busy = |_| Status::resource_exhausted("too many reads of the history are in progress");
        let permit = Arc::clone(&self.reads).try_acquire_owned().map_err(busy)?;
        let settings = self.settings.clone();
        // The job holds the permit, so that cancelled calls cannot fill the queue of a frozen disk.
        match self.worker.call(move || (settings.read(id, position, length), permit)).await.0 {
            Ok(data) if data.is_empty() => Err(Status::data_loss("the segment file is too short")),
            Ok(data) => Ok(data),
            Err(error) => Err(Status::data_loss(error.to_string())),
        }
    }

    async fn wait_for(&self, condition: impl FnMut(&proto::HistoryListing) -> bool) {
        let mut listing = self.listing.subscribe();
        drop(timeout(HISTORY_WAIT, listing.wait_for(condition)).await);
    }
}

/// The task that copies committed entries from the Raft log to the segment files.
struct Recorder {
    store: HistoryStore,
    quorum: Quorum,
    log: RaftLog,
    image: ImageReceiver,
    clock: Arc<dyn WallClock>,
    /// Whether an error has been logged since the last successful check.
    is_failing: bool,
}

impl Recorder {
    async fn run(mut self) {
        while self.store.settings.retention_bytes > 0 {
            let Err(error) = self.record().await;
            self.store.errors.fetch_add(1, Ordering::Relaxed);
            if !std::mem::replace(&mut self.is_failing, true) {
                warn!(event = "history.write_failed", %error, "failed to write the metadata history, retrying");
            }
            sleep(HISTORY_CHECK_INTERVAL).await;
        }
    }

    /// Opens the files, and records entries until an operation fails.
    async fn record(&mut self) -> io::Result<Infallible> {
        let settings = self.store.settings.clone();
        let mut segments = self.store.worker.call(move || Segments::open(settings)).await?;
        let mut next = segments.next_index();
        let mut checked_at = Instant::now();
        loop {
            self.store.listing.send_replace(segments.listing());
            let image = Arc::clone(&self.image.borrow_and_update());
            let now = self.clock.now();
            let applied = image.applied().0;
            let last = segments.last_index();
            let is_rolled_back = (1..last).contains(&applied) && self.log.end().0 <= last && self.quorum.is_fresh();
            if checked_at.elapsed() >= HISTORY_CHECK_INTERVAL {
                let elapsed_ms = std::mem::replace(&mut checked_at, Instant::now()).elapsed().as_millis() as i64;
                segments = update(&self.store, segments, move |it| it.maintain(&image, now, elapsed_ms)).await?;
                self.is_failing = false;
            } else if is_rolled_back {
                segments = update(&self.store, segments, move |it| it.skip_to(&image, now)).await?;
                next = segments.next_index();
            } else if next <= applied {
                // While Raft installs a snapshot, the log ends before the image and may hold uncommitted entries.
                let entries = if self.log.contains(next, applied) {
                    self.log.limited_get_log_entries(next, (applied + 1).min(next + MAX_FEED_ENTRIES)).await?
                } else {
                    Vec::new()
                };
                if entries.first().is_some_and(|first| first.index() == next) {
                    next += entries.len() as u64;
                    let batches = entries.iter().filter_map(|entry| match &entry.payload {
                        EntryPayload::Normal(it) => Some(proto::Entry { index: entry.index(), batch: it.0.clone() }),
                        _ => None,
                    });
                    let batches: Vec<proto::Entry> = batches.collect();
                    segments = update(&self.store, segments, move |it| it.append(batches, &image, now)).await?;
                } else {
                    segments = update(&self.store, segments, move |it| it.skip_to(&image, now)).await?;
                }
            } else if let Ok(Err(_)) = timeout_at(checked_at + HISTORY_CHECK_INTERVAL, self.image.changed()).await {
                return std::future::pending().await; // Raft has stopped
            }
            next = next.max(segments.next_index());
        }
    }
}

/// Runs `change` on the worker.
async fn update(
    store: &HistoryStore,
    mut segments: Segments,
    change: impl FnOnce(&mut Segments) -> io::Result<()> + Send + 'static,
) -> io::Result<Segments> {
    store.worker.call(move || change(&mut segments).map(|()| segments)).await
}
