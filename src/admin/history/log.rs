//! Lists the history, and follows new changes.
//!
//! A follower reads the history, which knows who made each change, but also watches this node's own metadata. If the
//! history is late or unavailable, the follower sends the difference between two states instead, without an origin.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::listing::Listing;
use super::past::before_start;
use super::replay::{History, Reader, Step};
use crate::base::clock::{WallClock, WallMillis};
use crate::base::ids::MetadataIndex;
use crate::grpc::admin::{HistoryGap, HistoryRange, MetadataLogReply, MetadataLogRequest};
use crate::grpc::limits::MAX_LOG_FOLLOW_DELAY;
use crate::grpc::node_unavailable;
use crate::metadata::Image;
use crate::server::http_auth::Limiter;

/// How long a follower holds back an ISR expansion or the end of a reassignment, in case more follows. It is short,
/// because the caller is watching.
const EXPANSION_MERGE_DELAY: Duration = Duration::from_secs(1);

/// A follower's pause after it has lost the history. It is short, because another controller usually has the history.
const LOG_FOLLOW_RECONNECT: Duration = Duration::from_millis(100);

/// The pause after repeated failures. It is longer, because each attempt asks every voter and replays a segment.
const LOG_FOLLOW_RETRY: Duration = Duration::from_secs(5);

/// One item of a replay that runs on the history's thread.
enum Item {
    Start(HistoryRange),
    Step(Step),
    End,
}

type Items = BoxStream<'static, Result<Item, Status>>;

pub(super) fn range(reader: &Reader) -> HistoryRange {
    let start_ms = reader.segments().first().map_or(0, |segment| segment.start.0);
    HistoryRange { start_ms, is_complete: reader.is_complete(), unavailable_reason: None }
}

/// One `Metadata/Log` request in progress.
pub(super) struct LogQuery {
    pub listing: Listing,
    pub request: MetadataLogRequest,
    pub history: History,
    pub followers: Limiter,
    /// The quorum's commit index when the request arrived, if the active controller reported it.
    pub committed: Option<u64>,
    pub clock: Arc<dyn WallClock>,
    /// The state after the last change that was listed, and its index.
    pub base: Arc<Image>,
    pub position: MetadataIndex,
    /// Whether `base` comes from the history, and therefore lacks secrets.
    pub is_redacted: bool,
}

impl LogQuery {
    pub async fn run(mut self) -> Result<(), Status> {
        let listed = if self.request.only_new { Ok(()) } else { self.list().await };
        self.listing.flush().await?;
        if !self.request.follow {
            return listed;
        }
        if let Err(status) = &listed {
            let reason = status.message().lines().next().unwrap_or_default().to_owned();
            let range = Some(HistoryRange { unavailable_reason: Some(reason), ..Default::default() });
            self.listing.send(MetadataLogReply { range, ..Default::default() }).await?;
        }
        self.follow(listed.is_ok()).await
    }

    /// Starts a replay that includes all changes from the time `since` on, or else all changes after the index `after`.
    fn open(&self, since: Option<i64>, after: Option<u64>, follow: bool) -> Items {
        let caller = self.listing.view.caller.clone();
        let query = move |reader: Reader, sender: mpsc::Sender<Item>| async move {
            if !follow {
                reader.wait_for_acls(&caller).await?;
            }
            let segment = after.and_then(|after| reader.segments().iter().rfind(|segment| segment.index.0 <= after));
            // The previous segment can have changes of the millisecond in which a segment starts.
            let since = since.or(segment.map(|it| it.start.0)).map(|time| WallMillis(time.saturating_sub(1)));
            let closed = |_| Status::cancelled("the caller closed the stream");
            sender.send(Item::Start(range(&reader))).await.map_err(closed)?;
            let mut replay = reader.replay(since, follow)?;
            while let Some(step) = replay.next().await? {
                if !matches!(&step, Step::Change(change) if follow && Some(change.index.0) <= after) {
                    sender.send(Item::Step(step)).await.map_err(closed)?;
                }
            }
            sender.send(Item::End).await.map_err(closed)?;
            sender.closed().await; // the query counts against the limit for as long as its images are in use
            Ok::<(), Status>(())
        };
        let principal = &self.listing.view.caller.principal;
        match if follow { self.followers.try_acquire(principal) } else { self.history.acquire(principal) } {
            Ok(permit) => self.history.stream_with(permit, Box::pin(ready(self.committed)), query),
            Err(status) => stream::iter([Err(status)]).boxed(),
        }
    }

    async fn list(&mut self) -> Result<(), Status> {
        let MetadataLogRequest { since_ms, until_ms, first_index, last_index, .. } = self.request;
        let mut items = self.open(since_ms, first_index.map(|index| index.saturating_sub(1)), false);
        let since = since_ms.unwrap_or(i64::MIN);
        let until = until_ms.unwrap_or(i64::MAX);
        let first = first_index.unwrap_or(0);
        let last = last_index.unwrap_or(u64::MAX);
        let mut known_until = None;
        loop {
            match items.next().await.ok_or_else(stopping)?? {
                Item::Start(range) if until < range.start_ms => return Err(before_start(WallMillis(range.start_ms))),
                Item::Start(range) => {
                    self.listing.send(MetadataLogReply { range: Some(range), ..Default::default() }).await?;
                }
                Item::Step(Step::Snapshot { time, image, is_gap }) => {
                    if let Some(from_ms) = known_until.replace(time.0).filter(|_| is_gap && time.0 >= since) {
                        self.report_gap(from_ms, time.0).await?;
                    }
                    (self.position, self.base, self.is_redacted) = (image.applied(), image, true);
                }
                Item::Step(Step::Change(change)) if change.time.0 > until || change.index.0 > last => return Ok(()),
                Item::Step(Step::Change(change)) => {
                    if change.time.0 >= since && change.index.0 >= first {
                        self.listing.add_change(&change).await?;
                    }
                    (self.position, self.base, known_until) = (change.index, change.after, Some(change.time.0));
                }
                Item::End => return Ok(()),
            }
        }
    }

    async fn report_gap(&mut self, from_ms: i64, to_ms: i64) -> Result<(), Status> {
        self.listing.flush().await?;
        self.listing.send(MetadataLogReply { gap: Some(HistoryGap { from_ms, to_ms }), ..Default::default() }).await
    }

    async fn follow(&mut self, mut expects_history: bool) -> Result<(), Status> {
        let max_delay = Duration::from_millis(self.request.max_delay_ms.into()).min(MAX_LOG_FOLLOW_DELAY);
        let mut images = self.listing.view.images.clone();
        let mut items: Items = stream::pending().boxed();
        let mut connect_at = (!max_delay.is_zero()).then(Instant::now);
        let mut compare_at = None;
        let mut flush_at = None;
        let mut skip_through = self.position;
        let mut has_started = false;
        let mut last_failure: Option<Instant> = None;
        loop {
            let local = Arc::clone(&images.borrow_and_update());
            let now = Instant::now();
            let delay = if expects_history { max_delay } else { Duration::ZERO };
            compare_at = (local.applied() > self.position).then(|| compare_at.unwrap_or(now + delay));
            flush_at = self.listing.has_pending().then(|| flush_at.unwrap_or(now + EXPANSION_MERGE_DELAY));
            tokio::select! {
                biased;
                item = items.next() => match item {
                    Some(Ok(Item::Start(_))) => (has_started, expects_history) = (true, true),
                    Some(Ok(Item::Step(step))) => {
                        let before = self.position;
                        self.add_step(step, skip_through).await?;
                        compare_at = compare_at.filter(|_| self.position == before);
                    }
                    _ => {
                        // A replay that fails again and again, as on a corrupt segment, must not hold back changes.
                        let failed_at = Instant::now();
                        let interval = last_failure.replace(failed_at).map(|previous| failed_at - previous);
                        expects_history = has_started && interval.is_none_or(|it| it > LOG_FOLLOW_RETRY * 2);
                        let pause = if expects_history { LOG_FOLLOW_RECONNECT } else { LOG_FOLLOW_RETRY };
                        (items, connect_at) = (stream::pending().boxed(), Some(failed_at + pause));
                        compare_at = compare_at.filter(|_| expects_history);
                    }
                },
                () = wait_until(compare_at) => {
                    self.add_state(local, false).await?;
                    (skip_through, compare_at) = (self.position, None);
                }
                () = wait_until(flush_at) => self.listing.flush().await?,
                () = wait_until(connect_at) => {
                    items = self.open(None, Some(self.position.0), true);
                    (connect_at, skip_through, has_started) = (None, self.position, false);
                }
                changed = images.changed() => changed.map_err(|_| stopping())?,
            }
        }
    }

    async fn add_step(&mut self, step: Step, skip_through: MetadataIndex) -> Result<(), Status> {
        match step {
            Step::Change(change) if change.index > skip_through => {
                self.catch_up(change.index).await?;
                self.listing.add_change(&change).await?;
                (self.position, self.base, self.is_redacted) = (change.index, change.after, true);
            }
            Step::Snapshot { image, .. } if image.applied() > self.position => {
                self.catch_up(image.applied()).await?;
                self.add_state(image, true).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Waits until this node has applied `index`, so that permissions that were revoked before it are not used.
    async fn catch_up(&mut self, index: MetadataIndex) -> Result<(), Status> {
        self.listing.view.images.wait_for(|image| image.applied() >= index).await.map(drop).map_err(|_| stopping())
    }

    async fn add_state(&mut self, image: Arc<Image>, is_redacted: bool) -> Result<(), Status> {
        let can_compare_secrets = is_redacted == self.is_redacted;
        self.listing.add_difference(&self.base, &image, self.clock.now().0, can_compare_secrets).await?;
        (self.position, self.base, self.is_redacted) = (image.applied(), image, is_redacted);
        Ok(())
    }
}

fn stopping() -> Status {
    node_unavailable("this node is stopping")
}

async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) if deadline <= Instant::now() => {} // a timer would round up to the next millisecond
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}
