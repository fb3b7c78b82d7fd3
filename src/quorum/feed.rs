//! The metadata feed, which streams committed entries to a subscriber from any index.
//!
//! Entries are read from the Raft log on demand: recent ones from memory and older ones from the store. A slow
//! subscriber therefore holds no buffers. If its entries have been purged, it receives a snapshot instead.
//!
//! Entries are sent in order, and only after they have been applied locally. Only Raft's internal entries are skipped.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use openraft::entry::RaftEntry;
use openraft::{EntryPayload, RaftLogReader};
use tokio::time::timeout;

use super::image::ImageReceiver;
use super::limits::{MAX_FEED_ENTRIES, SNAPSHOT_FRAME_BYTES};
use super::raft::handle::Quorum;
use super::raft::log::RaftLog;
use super::raft::types::Member;
use crate::base::executor::{BoxFuture, Worker};
use crate::base::ids::MetadataIndex;
use crate::grpc::controller as proto;
use crate::metadata::{Image, codec, snapshot};
use proto::feed_frame::Frame;

/// How long a controller's metadata stream to a broker may be idle before the controller sends a keepalive.
const FEED_KEEPALIVE: Duration = Duration::from_secs(1);

/// A broker that lags by more entries than this receives a metadata snapshot instead of the log.
const MAX_FEED_REPLAY_ENTRIES: u64 = 10_000;

/// The state of one metadata feed stream.
pub(super) struct FeedSubscriber {
    quorum: Quorum,
    log: RaftLog,
    image: ImageReceiver,
    /// Encodes snapshots, which would take too long on Raft's thread.
    worker: Arc<dyn Worker>,
    /// The index of the next entry to send.
    next: MetadataIndex,
    ready: VecDeque<Frame>,
    snapshot: Option<PendingSnapshot>,
    /// Whether the subscriber has been sent the current leader and committed index.
    progress_sent: bool,
    /// The list of controllers that was last sent to the subscriber.
    controllers: Vec<Member>,
}

/// A snapshot that the worker has yet to encode. All subscribers share the worker, so this can take long.
struct PendingSnapshot {
    frames: BoxFuture<'static, VecDeque<Frame>>,
    /// A part of the snapshot without records. Without it, the subscriber would reconnect and lose its place.
    keepalive: proto::Snapshot,
}

impl PendingSnapshot {
    fn new(worker: Arc<dyn Worker>, image: Image) -> Self {
        let index = image.applied().0;
        let state_hash = image.hash().0;
        let keepalive = proto::Snapshot { index, chunk: Bytes::new(), is_last: false, state_hash };
        let frames = Box::pin(async move { worker.compute(move || snapshot_frames(&image)).await });
        Self { frames, keepalive }
    }
}

impl FeedSubscriber {
    pub fn new(
        quorum: Quorum,
        log: RaftLog,
        image: ImageReceiver,
        worker: Arc<dyn Worker>,
        next: MetadataIndex,
    ) -> Self {
        Self {
            quorum,
            log,
            image,
            worker,
            next,
            ready: VecDeque::new(),
            snapshot: None,
            progress_sent: false,
            controllers: Vec::new(),
        }
    }

    /// Returns the stream of messages for the subscriber. They are built on demand, until the controller stops.
    pub fn frames(self) -> impl Stream<Item = io::Result<proto::FeedFrame>> {
        stream::try_unfold(self, |mut subscriber| async move {
            let frame = subscriber.next_frame().await?;
            Ok(frame.map(|frame| (proto::FeedFrame { frame: Some(frame) }, subscriber)))
        })
    }

    async fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.ready.pop_front() {
                return Ok(Some(frame));
            }
            if let Some(snapshot) = &mut self.snapshot {
                let Ok(frames) = timeout(FEED_KEEPALIVE, &mut snapshot.frames).await else {
                    return Ok(Some(Frame::Snapshot(snapshot.keepalive.clone())));
                };
                self.ready = frames;
                self.snapshot = None;
                continue;
            }
            let image = Arc::clone(&self.image.borrow_and_update());
            if self.next <= image.applied() {
                self.read(&image).await?;
            } else if !std::mem::replace(&mut self.progress_sent, true) {
                return Ok(Some(self.progress(&image)));
            } else if !self.wait().await {
                return Ok(None);
            }
        }
    }

    /// Queues the next entries, or a snapshot if those entries are purged or the subscriber is too far behind.
    async fn read(&mut self, image: &Image) -> io::Result<()> {
        let from = self.next.0;
        let applied = image.applied().0;
        let until = (applied + 1).min(from + MAX_FEED_ENTRIES);
        let is_far_behind = applied - from > MAX_FEED_REPLAY_ENTRIES;
        // While Raft installs a snapshot, the log ends before the image and may hold entries that were never committed.
        let can_replay = !is_far_behind && self.log.contains(from, applied);
        let entries = if can_replay { self.log.limited_get_log_entries(from, until).await? } else { Vec::new() };
        self.progress_sent = false;
        if entries.first().is_none_or(|first| first.index() != from) {
            self.snapshot = Some(PendingSnapshot::new(Arc::clone(&self.worker), image.clone()));
            self.next = MetadataIndex(applied + 1);
            return Ok(());
        }
        self.next = MetadataIndex(entries.last().map_or(until, |last| last.index() + 1));
        let batches = entries.iter().filter_map(|entry| match &entry.payload {
            EntryPayload::Normal(records) => Some(proto::Entry { index: entry.index(), batch: records.0.clone() }),
            _ => None, // skip Raft's internal entries
        });
        let frame = proto::Batches { entries: batches.collect() };
        if !frame.entries.is_empty() {
            self.ready.push_back(Frame::Batches(frame));
        }
        Ok(())
    }

    /// Waits for a new image, leader or voter list, or until a keep-alive is due. Returns `false` on shutdown.
    async fn wait(&mut self) -> bool {
        let leader_term = self.quorum.leader_term();
        let voters = self.quorum.other_voters();
        let keep_alive = FEED_KEEPALIVE;
        tokio::select! {
            biased;
            changed = self.image.changed() => changed.is_ok(),
            is_running = self.quorum.other_voters_changed(&voters) => {
                self.progress_sent = false;
                is_running
            }
            waited = timeout(keep_alive, self.quorum.leader_term_changed(leader_term)) => {
                self.progress_sent = false;
                waited != Ok(false)
            }
        }
    }

    fn progress(&mut self, image: &Image) -> Frame {
        let active = self.quorum.leader();
        let active = active.map(|member| proto::ControllerAddress { node_id: member.node.0, address: member.address });
        let is_stale = !self.quorum.is_fresh();
        let controllers = self.quorum.voters();
        let changed = if is_stale || controllers == self.controllers { &[] } else { controllers.as_slice() };
        let changed = changed.iter().map(Member::to_message).collect();
        let progress = proto::Progress { committed: image.applied().0, active, is_stale, controllers: changed };
        if !is_stale {
            self.controllers = controllers;
        }
        Frame::Progress(progress)
    }
}

/// Splits a snapshot of the metadata into messages for the subscriber.
fn snapshot_frames(image: &Image) -> VecDeque<Frame> {
    let index = image.applied().0;
    let state_hash = image.hash().0;
    let chunks = codec::encode_chunks(snapshot::records(image), SNAPSHOT_FRAME_BYTES);
    // Before the cluster is created, there is nothing to send.
    let chunks = chunks.filter(|(chunk, _)| !chunk.is_empty());
    chunks.map(|(chunk, is_last)| Frame::Snapshot(proto::Snapshot { index, chunk, is_last, state_hash })).collect()
}
