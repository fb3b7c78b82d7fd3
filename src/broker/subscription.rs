//! Follows the metadata log: applies what is committed, has this node act on it, then publishes the image.
//!
//! Any controller will do, as long as it knows what is committed itself: one that has lost its quorum goes on talking,
//! and would leave this broker with old metadata for as long as that lasts.
//!
//! Invariants: entries are applied in order, each once; the image that others see is one this node already acts on;
//! nothing is acted on before this run's own registration (a restarted leader that took up its old leadership would
//! have others cut what was committed without it); a snapshot is the parts of one feed. What cannot be understood ends
//! the node, and so does metadata that was rolled back without a recovery.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, error};

use super::Broker;
use super::link::{ControllerLink, client};
use crate::base::ids::MetadataIndex;
use crate::base::limits::{CONTROLLER_RETRY_MS, FEED_SILENCE_MS_MAX, FEED_STAY_MS_MIN};
use crate::base::mutants::Mutant;
use crate::metadata::codec::{MetadataError, decode, decode_chunk};
use crate::metadata::{Delta, Fact, Image, StateHash, snapshot};
use crate::net::Peer;
use crate::rpc::controller as proto;

/// Follows for ever, one controller after another.
pub(super) async fn follow(broker: Broker) {
    let (image, parts, left) = Default::default();
    let unverified = broker.0.log_dirs.metadata_position();
    let mut following = MetadataSubscriber { broker, image, parts, left, may_wait: true, unverified };
    loop {
        match following.listen().await {
            End::Interrupted(_) if Mutant::FeedNotResumed.lives() => return pending().await,
            End::Interrupted(why) => debug!(event = "feed.interrupted", why, "the metadata feed is taken up elsewhere"),
            End::RolledBack(index) => {
                following.broker.end(&format!(
                    "the controllers' metadata lacks changes that this broker has applied (up to index {index}), \
                     probably because their data directories were restored from an old copy. No log was changed\n\
                     hint: stop all voters, and run `dohle quorum recover` on one of them. See docs/recovery.md"
                ));
                return pending().await;
            }
            End::Misunderstood(why) => {
                error!(event = "feed.misunderstood", %why, "this node cannot read the metadata log any further");
                following.broker.world().executor.failure().tell(why.to_string());
                return pending().await;
            }
        }
        sleep(Duration::from_millis(CONTROLLER_RETRY_MS)).await;
    }
}

/// Why a feed has ended.
enum End {
    Interrupted(String),
    /// Metadata of a later version, or damaged: going on without it would be going astray.
    Misunderstood(MetadataError),
    /// The metadata log does not contain the entry that the last run applied at this index.
    RolledBack(MetadataIndex),
}

impl From<String> for End {
    fn from(why: String) -> Self {
        Self::Interrupted(why)
    }
}

impl From<MetadataError> for End {
    fn from(why: MetadataError) -> Self {
        Self::Misunderstood(why)
    }
}

struct MetadataSubscriber {
    broker: Broker,
    /// All that was applied; what others see may be older by one step.
    image: Image,
    /// Of a snapshot that is arriving on the present feed.
    parts: Vec<Fact>,
    /// The controllers that were left since one had news, in that order: none is tried again before all others were.
    left: Vec<String>,
    /// Whether the next change may wait for partition directories. It is set only when the feed has nothing more to
    /// read, so that the waits of many changes cannot add up and delay a failover.
    may_wait: bool,
    /// The position that the last run had reached, until the metadata log is known to continue from it.
    unverified: Option<(MetadataIndex, StateHash)>,
}

impl MetadataSubscriber {
    /// Listens to one controller until it falls silent.
    async fn listen(&mut self) -> End {
        self.parts.clear();
        let broker = self.broker.clone();
        let link = &broker.0.link;
        while !self.left.is_empty() && !link.has_trusted_but(&self.left) {
            self.left.remove(0);
        }
        let (address, peer) = link.next_but(&self.left);
        let Err(end) = self.listen_to(link, &address, &peer).await;
        peer.give_up(); // it may still carry the rest of this feed
        self.left.push(address);
        end
    }

    async fn listen_to(&mut self, link: &ControllerLink, address: &str, peer: &Peer) -> Result<Infallible, End> {
        let silence = Duration::from_millis(FEED_SILENCE_MS_MAX);
        let request =
            proto::FeedRequest { cluster_id: link.cluster().encode(), next_index: self.image.applied().0 + 1 };
        let call = |channel| async move { client(channel).feed(request).await };
        let mut frames = link.unless_doubted(address, peer.call(silence, call)).await?.map_err(|error| {
            link.note_active(None);
            error.to_string()
        })?;
        let begun = Instant::now();
        loop {
            let next = poll_fn(|context| {
                let next = frames.poll_next_unpin(context);
                self.may_wait |= next.is_pending();
                next.map(Option::transpose)
            });
            let frame = link.unless_doubted(address, timeout(silence, next)).await?;
            let frame = frame.map_err(|_| format!("{address} fell silent"))?;
            match frame.map_err(|status| status.to_string())?.and_then(|frame| frame.frame) {
                Some(frame) if lacks_news(&frame) && begun.elapsed() >= Duration::from_millis(FEED_STAY_MS_MIN) => {
                    link.forget_active(address);
                    return Err(format!("{address} has lost the quorum").into());
                }
                Some(frame) => self.take(frame, peer).await?,
                None => return Err(format!("{address} ended the feed").into()),
            }
        }
    }

    async fn take(&mut self, frame: proto::feed_frame::Frame, peer: &Peer) -> Result<(), End> {
        use proto::feed_frame::Frame;
        match frame {
            Frame::Progress(progress) => {
                if !progress.is_stale {
                    self.left.clear();
                    self.broker.0.link.note_active(progress.active.map(|active| active.address));
                    self.broker.note_controllers(progress.controllers);
                }
                self.broker.open_what_wants_room();
                Ok(())
            }
            Frame::Batches(batches) => {
                for entry in batches.entries {
                    self.apply(MetadataIndex(entry.index), entry.batch, peer).await?;
                }
                Ok(())
            }
            Frame::Snapshot(part) => self.take_snapshot(part, peer).await,
        }
    }

    async fn apply(&mut self, index: MetadataIndex, bytes: bytes::Bytes, peer: &Peer) -> Result<(), End> {
        if index <= self.image.applied() {
            return Ok(());
        }
        let mut image = self.image.clone();
        let delta = image.apply_batch(index, &decode(index, bytes)?)?;
        self.advance(image, delta, peer).await
    }

    async fn take_snapshot(&mut self, part: proto::Snapshot, peer: &Peer) -> Result<(), End> {
        let index = MetadataIndex(part.index);
        self.parts.extend(decode_chunk(index, part.chunk)?);
        if part.is_last {
            let image = snapshot::rebuild(index, StateHash(part.state_hash), std::mem::take(&mut self.parts))?;
            let delta = Delta::between(&self.image, &image);
            self.advance(image, delta, peer).await?;
        }
        Ok(())
    }

    async fn advance(&mut self, image: Image, delta: Delta, peer: &Peer) -> Result<(), End> {
        // The broker opens and deletes logs as soon as it sees its registration.
        if let Some(((index, hash), me)) = self.unverified.zip(self.broker.registration_in(&image)) {
            // A broker epoch is the index of the registration, which must follow everything that the last run saw.
            if me.epoch.0 as u64 <= index.0 || self.hash_at(index, peer).await?.is_some_and(|found| found != hash) {
                return Err(End::RolledBack(index));
            }
            self.unverified = None;
        }
        self.image = image;
        self.broker.act_on(self.image.clone(), delta, &mut self.may_wait).await;
        Ok(())
    }

    /// Reads the hash of the metadata at `index` from the next entry. Returns `None` if that entry is too old.
    async fn hash_at(&self, index: MetadataIndex, peer: &Peer) -> Result<Option<StateHash>, End> {
        let request = proto::FeedRequest { cluster_id: self.broker.0.link.cluster().encode(), next_index: index.0 + 1 };
        let first_frame = |channel| async move {
            let mut frames = client(channel).feed(request).await?.into_inner();
            frames.message().await.map(tonic::Response::new)
        };
        let frame = peer.call(Duration::from_millis(FEED_SILENCE_MS_MAX), first_frame).await;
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

/// Whether the controller says that others may know more.
fn lacks_news(frame: &proto::feed_frame::Frame) -> bool {
    let is_stale = matches!(frame, proto::feed_frame::Frame::Progress(progress) if progress.is_stale);
    is_stale && !Mutant::StaleFeedKept.lives()
}
