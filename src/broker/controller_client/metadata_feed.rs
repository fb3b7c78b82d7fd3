//! Follows the metadata log: applies committed entries to the broker, then publishes the new image.
//!
//! Any controller can serve the feed, as long as it is up to date. A controller that has lost its quorum keeps its feed
//! open but stale, so the broker switches to another one. The invariants are:
//!
//! - Entries are applied in order, exactly once, and an image is published only after the broker has applied it.
//! - Partitions get no roles before the image contains this process's registration. A restarted leader that resumed its
//!   old leadership would make followers truncate records that were committed without it.
//! - All chunks of a snapshot come from the same feed.
//! - The node stops if metadata cannot be decoded, or was rolled back without a recovery.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, error};

use super::link::{ControllerLink, broker_origin, client};
use crate::base::error::HintedError;
use crate::base::ids::MetadataIndex;
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::broker::Broker;
use crate::broker::limits::{COMMAND_TIMEOUT, CONTROLLER_RETRY, FEED_TIMEOUT};
use crate::controller::{AlterPartitions, Command};
use crate::grpc::controller as proto;
use crate::metadata::codec::{MetadataError, decode, decode_chunk};
use crate::metadata::{Delta, Image, MetadataRecord, StateHash, snapshot};
use crate::peer_transport::Peer;

/// How long a broker keeps reading metadata from a possibly stale controller before switching to another. Switching
/// sooner may not help, because all controllers may be stale while none is active.
const MIN_SUBSCRIPTION: Duration = Duration::from_secs(1);

/// How long ListOffsets assumes that this broker's metadata is current after the controller has confirmed it. This
/// reduces controller load. Replacing an unresponsive partition leader takes longer than this interval.
const METADATA_REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// How long ListOffsets waits for the active controller to confirm that this broker's metadata is current.
const METADATA_REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the controller may take to confirm the leaders that check a transaction marker. After that, the marker's
/// coordinator confirms the marker.
const SHARED_SYNC_TIMEOUT: Duration = Duration::from_millis(200);

/// Streams metadata from a controller for as long as the broker runs, switching controllers when a stream ends.
pub(crate) async fn follow(broker: Broker) {
    let (image, snapshot_records, tried) = Default::default();
    let unverified = broker.storage().log_dirs.metadata_position();
    let mut subscriber = MetadataSubscriber { broker, image, snapshot_records, tried, may_wait: true, unverified };
    loop {
        match subscriber.follow_next().await {
            FeedEnd::Interrupted(_) if Mutant::FeedNotResumed.is_enabled() => return pending().await,
            FeedEnd::Interrupted(reason) => {
                debug!(event = "feed.interrupted", reason, "the metadata feed ended, reconnecting")
            }
            FeedEnd::RolledBack(index) => {
                let message = format!(
                    "the controllers' metadata lacks changes that this broker has applied (up to index {index}), \
                     probably because their data directories were restored from an old copy. No log was changed"
                );
                let hint = "stop all voters, and run `dohle quorum recover` on one of them. See docs/recovery.md";
                subscriber.broker.world().executor.failure().report(HintedError::new(message).with_hint(hint));
                return pending().await;
            }
            FeedEnd::Undecodable(reason) => {
                let reason = HintedError::from(reason);
                error!(event = "feed.apply_failed", %reason, "failed to decode the metadata log; stopping");
                subscriber.broker.world().executor.failure().report(reason);
                return pending().await;
            }
        }
        sleep(CONTROLLER_RETRY).await;
    }
}

/// Sends the commands of [`Broker::sync_metadata_together`] for as long as the broker runs.
pub(crate) async fn serve_shared_syncs(broker: Broker) {
    broker.controller().shared_sync.serve(|| limit_sync(Box::pin(broker.sync_metadata()))).await;
}

/// Each command gets all of the timeout. If it only got what its first caller has left, then after one delay, a steady
/// stream of callers would each start a command and abandon it at once.
async fn limit_sync(sync: impl Future<Output = bool>) -> bool {
    timeout(SHARED_SYNC_TIMEOUT, sync).await.unwrap_or(false)
}

/// The reason that this broker stopped streaming metadata from a controller.
enum FeedEnd {
    Interrupted(String),
    /// The metadata is corrupt or from a newer version. Skipping it would make this broker's state diverge.
    Undecodable(MetadataError),
    /// The metadata was rolled back: the controllers no longer have the entry that this broker applied at this index.
    RolledBack(MetadataIndex),
}

impl From<String> for FeedEnd {
    fn from(reason: String) -> Self {
        Self::Interrupted(reason)
    }
}

impl From<HintedError> for FeedEnd {
    fn from(reason: HintedError) -> Self {
        Self::Interrupted(reason.to_string())
    }
}

impl From<MetadataError> for FeedEnd {
    fn from(reason: MetadataError) -> Self {
        Self::Undecodable(reason)
    }
}

struct MetadataSubscriber {
    broker: Broker,
    /// All metadata applied so far. The broker's published image may not include the latest change yet.
    image: Image,
    /// The metadata records of a partially received snapshot.
    snapshot_records: Vec<MetadataRecord>,
    /// The controllers that were tried since this broker last received current metadata, oldest attempt first.
    tried: Vec<String>,
    /// Whether publishing the next metadata change may wait until its new partition directories exist. False while more
    /// changes are pending, because one of them may be an urgent leader change.
    may_wait: bool,
    /// The index and hash of the metadata applied before the restart. `None` once a controller has confirmed them.
    unverified: Option<(MetadataIndex, StateHash)>,
}

impl MetadataSubscriber {
    /// Applies the metadata that one controller streams, until the stream ends or fails.
    async fn follow_next(&mut self) -> FeedEnd {
        self.snapshot_records.clear();
        let broker = self.broker.clone();
        let link = &broker.controller().link;
        while !self.tried.is_empty() && !link.has_healthy_except(&self.tried) {
            self.tried.remove(0);
        }
        let (address, peer) = link.pick_excluding(&self.tried);
        let Err(end) = self.follow_controller(link, &address, &peer).await;
        peer.disconnect(); // discard any frames of this feed that are still in transit
        self.tried.push(address);
        end
    }

    async fn follow_controller(
        &mut self,
        link: &ControllerLink,
        address: &str,
        peer: &Peer,
    ) -> Result<Infallible, FeedEnd> {
        let max_silence = FEED_TIMEOUT;
        let request =
            proto::FeedRequest { cluster_id: link.cluster().encode(), next_index: self.image.applied().0 + 1 };
        let call = |channel| async move { client(channel).feed(request).await };
        let mut frames = link.unless_suspected(address, peer.call(max_silence, call)).await?.map_err(|error| {
            link.set_active(None);
            error.to_string()
        })?;
        let started = Instant::now();
        loop {
            let next = poll_fn(|context| {
                let next = frames.poll_next_unpin(context);
                self.may_wait |= next.is_pending();
                next.map(Option::transpose)
            });
            let frame = link.unless_suspected(address, timeout(max_silence, next)).await?;
            let frame = frame.map_err(|_| format!("{address} stopped sending metadata"))?;
            match frame.map_err(|status| status.to_string())?.and_then(|frame| frame.frame) {
                Some(frame) if is_stale_feed(&frame) && started.elapsed() >= MIN_SUBSCRIPTION => {
                    link.clear_active(address);
                    return Err(format!("controller {address} has lost contact with the quorum").into());
                }
                Some(frame) => self.handle_frame(frame, peer).await?,
                None => return Err(format!("{address} ended the feed").into()),
            }
        }
    }

    async fn handle_frame(&mut self, frame: proto::feed_frame::Frame, peer: &Peer) -> Result<(), FeedEnd> {
        use proto::feed_frame::Frame;
        match frame {
            Frame::Progress(progress) => {
                if !progress.is_stale {
                    self.tried.clear();
                    self.broker.controller().link.set_active(progress.active.map(|active| active.address));
                    self.broker.set_controllers(progress.controllers);
                }
                self.broker.0.partitions.retry_delayed_opens();
                Ok(())
            }
            Frame::Batches(batches) => {
                for entry in batches.entries {
                    self.apply(MetadataIndex(entry.index), entry.batch, peer).await?;
                }
                Ok(())
            }
            Frame::Snapshot(part) => self.handle_snapshot(part, peer).await,
        }
    }

    async fn apply(&mut self, index: MetadataIndex, bytes: bytes::Bytes, peer: &Peer) -> Result<(), FeedEnd> {
        if index <= self.image.applied() {
            return Ok(());
        }
        let mut image = self.image.clone();
        let delta = image.apply_batch(index, &decode(index, bytes)?)?;
        self.advance(image, delta, peer).await
    }

    async fn handle_snapshot(&mut self, part: proto::Snapshot, peer: &Peer) -> Result<(), FeedEnd> {
        let index = MetadataIndex(part.index);
        self.snapshot_records.extend(decode_chunk(index, part.chunk)?);
        if part.is_last {
            let image =
                snapshot::rebuild(index, StateHash(part.state_hash), std::mem::take(&mut self.snapshot_records))?;
            let delta = Delta::between(&self.image, &image);
            self.advance(image, delta, peer).await?;
        }
        Ok(())
    }

    async fn advance(&mut self, image: Image, delta: Delta, peer: &Peer) -> Result<(), FeedEnd> {
        // Check for a metadata rollback first: the broker opens and deletes logs once it applies its registration.
        if let Some(((index, hash), me)) = self.unverified.zip(self.broker.registration_in(&image)) {
            // A broker epoch is the index of the registration, so it must exceed every index the previous process saw.
            if me.epoch.0 as u64 <= index.0 || self.hash_at(index, peer).await?.is_some_and(|found| found != hash) {
                return Err(FeedEnd::RolledBack(index));
            }
            self.unverified = None;
        }
        self.image = image;
        self.broker.apply_metadata(self.image.clone(), delta, &mut self.may_wait).await;
        Ok(())
    }

    /// Fetches the hash of the metadata as of `index` from log entry `index + 1`. `None` if that entry was purged.
    async fn hash_at(&self, index: MetadataIndex, peer: &Peer) -> Result<Option<StateHash>, FeedEnd> {
        let request = proto::FeedRequest {
            cluster_id: self.broker.controller().link.cluster().encode(),
            next_index: index.0 + 1,
        };
        let first_frame = |channel| async move {
            let mut frames = client(channel).feed(request).await?.into_inner();
            frames.message().await.map(tonic::Response::new)
        };
        let frame = peer.call(FEED_TIMEOUT, first_frame).await;
        match frame.map_err(|error| error.to_string())?.and_then(|frame| frame.frame) {
            Some(proto::feed_frame::Frame::Batches(proto::Batches { mut entries })) if !entries.is_empty() => {
                let next = entries.swap_remove(0);
                Ok(Some(decode(MetadataIndex(next.index), next.batch)?.header.state_hash))
            }
            Some(proto::feed_frame::Frame::Snapshot(_)) => Ok(None),
            _ => Err(format!("the controller did not send the entry after index {index}").into()),
        }
    }
}

/// Returns whether the controller reports that its metadata may be out of date.
fn is_stale_feed(frame: &proto::feed_frame::Frame) -> bool {
    let is_stale = matches!(frame, proto::feed_frame::Frame::Progress(progress) if progress.is_stale);
    is_stale && !Mutant::StaleFeedKept.is_enabled()
}

impl Broker {
    /// Waits until this broker has applied all metadata that was committed before the call. Returns false if no
    /// controller confirms that in time, or immediately if the broker has lost contact with the controllers.
    ///
    /// A leader that was frozen or cut off does not know that it has been replaced, and its log ends before that of the
    /// new leader. If it reported a valid offset as out of range, the consumer would reset its position.
    ///
    /// The lease cannot prevent that. A leader may be replaced before its lease ends, and after a freeze the lease is
    /// renewed by old messages in the socket buffer. So the broker sends a no-op command. The controller confirms its
    /// term with a quorum and returns its position in the metadata log, and the broker applies the log up to there.
    pub(crate) async fn sync_metadata(&self) -> bool {
        if Mutant::StaleLeaderOutOfRange.is_enabled() {
            return true;
        }
        let context = &self.0.context;
        !context.lease.is_expired(context.now()) && self.sync_within(COMMAND_TIMEOUT).await
    }

    /// Like [`Self::sync_metadata`], but concurrent callers share one command, which has a short timeout.
    pub(crate) async fn sync_metadata_together(&self) -> bool {
        self.controller().shared_sync.request().await
    }

    /// Tries to catch up with the controller's metadata, at most once per `METADATA_REFRESH_INTERVAL`.
    ///
    /// This is for frequent requests that must also be served without a controller.
    pub(crate) fn refresh_metadata(&self) -> impl Future<Output = ()> + use<> {
        let broker = self.clone();
        let called_at = self.0.context.now();
        async move {
            let refreshed_at = &broker.controller().metadata_refreshed_at;
            if called_at.since(Millis(refreshed_at.load(Ordering::Acquire))) >= METADATA_REFRESH_INTERVAL {
                // Record when the sync started, not ended: the process may be frozen while the reply is in flight.
                let started_at = broker.0.context.now();
                broker.sync_within(METADATA_REFRESH_TIMEOUT).await;
                refreshed_at.fetch_max(started_at.0, Ordering::Release);
            }
        }
    }

    async fn sync_within(&self, max_wait: Duration) -> bool {
        let Some(epoch) = self.epoch() else { return false };
        let no_op = Command::AlterPartitions(AlterPartitions { leader: self.node(), epoch, partitions: Vec::new() });
        let sync = async {
            let origin = broker_origin("SyncMetadata");
            let Ok((_, index)) = self.controller().link.submit(&no_op, &origin, COMMAND_TIMEOUT).await else {
                return false;
            };
            self.wait_for_index(index).await;
            true
        };
        timeout(max_wait, sync).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;
    use crate::base::shared_work::SharedWork;

    /// Returns true once the paused clock has advanced by `delay`.
    async fn confirm_after(delay: Duration) -> bool {
        timeout(delay, pending::<()>()).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_steady_stream_of_callers_shares_few_syncs_and_recovers_from_a_slow_one() {
        let shared = &SharedWork::<bool>::default();
        let started = Cell::new(0_u32);
        let sync = || {
            started.set(started.get() + 1);
            let delay = if started.get() == 1 { 5 * SHARED_SYNC_TIMEOUT } else { SHARED_SYNC_TIMEOUT / 4 };
            limit_sync(confirm_after(delay))
        };
        let call = |position: u32| async move {
            confirm_after(position * SHARED_SYNC_TIMEOUT / 40).await;
            shared.request().await
        };
        let results: Vec<bool> = tokio::select! {
            biased;
            () = shared.serve(sync) => unreachable!("the task never ends"),
            results = join_all((0..100).map(call)) => results,
        };

        assert!(!results[0], "the slow sync should time out");
        assert!(results[1..].iter().all(|is_confirmed| *is_confirmed));
        assert!(started.get() <= 10, "{} syncs were started", started.get());
    }
}
