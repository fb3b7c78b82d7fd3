//! Replays the metadata history, which it fetches from the controller that has the most of it.

use std::collections::{BTreeMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, maybe_done};
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;
use tracing::warn;

use crate::admin::handle::NodeHandle;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, NodeId};
use crate::base::ledger::Charge;
use crate::grpc::controller as proto;
use crate::grpc::controller::history_store_client::HistoryStoreClient;
use crate::grpc::{join_hints, node_unavailable};
use crate::peer_transport::{Lane, Peer};
use crate::quorum::SegmentDecoder;
pub(crate) use crate::quorum::{Change, Step};
use crate::security::Principal;
use crate::server::http_auth::{Caller, Limiter};
use crate::server::lazy_reactor::LazyReactor;

/// History queries on one node. Each holds an image of its own.
const MAX_HISTORY_REPLAYS: usize = 16;

/// How long a node waits for the other controllers' lists of segments, if it has one that is up to date. A frozen
/// controller delays a query by this much.
const HISTORY_LIST_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a node waits for one call, or for a followed controller to record a change that the node has applied.
/// Without it, a frozen controller would hold a query and its permit for ever.
const HISTORY_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Results that a streamed query may produce ahead of its caller. Each can hold a copy of what one command changed.
const MAX_QUEUED_HISTORY_RESULTS: usize = 4;

/// A part of the history that starts with a snapshot, and can be replayed alone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Segment {
    id: u64,
    bytes: u64,
    /// The time at which the previous segment ends. It is after `start` only if a clock has jumped.
    previous_end: WallMillis,
    /// The time of the snapshot.
    pub start: WallMillis,
    /// The last log entry that the snapshot includes.
    pub index: MetadataIndex,
    /// Whether changes are missing between the previous segment and this one.
    pub is_gap: bool,
}

impl Segment {
    /// Returns whether this segment continues an older one whose last change has the index `last`.
    pub fn follows(&self, last: MetadataIndex) -> bool {
        !self.is_gap && self.index == last
    }
}

impl From<&proto::HistorySegment> for Segment {
    fn from(it: &proto::HistorySegment) -> Self {
        let start = WallMillis(it.start_ms);
        let previous_end = WallMillis(it.previous_end_ms);
        Self { id: it.id, bytes: it.bytes, previous_end, start, index: MetadataIndex(it.index), is_gap: it.is_gap }
    }
}

/// Runs queries on the metadata history. Clones share the thread and the limit on concurrent queries.
#[derive(Clone)]
pub(crate) struct History {
    node: NodeHandle,
    thread: Arc<LazyReactor>,
    replays: Limiter,
}

impl History {
    pub fn new(world: &World, node: NodeHandle) -> Self {
        Self {
            node,
            thread: Arc::new(LazyReactor::background(world, "admin-history")),
            replays: Limiter::new("history_queries", MAX_HISTORY_REPLAYS),
        }
    }

    /// Runs `query` on its own thread, within the limits on concurrent queries. Dropping the future cancels it.
    pub async fn run<T: Send + 'static, F: Future<Output = Result<T, Status>> + 'static>(
        &self,
        principal: &Principal,
        query: impl FnOnce(Reader) -> F + Send + 'static,
    ) -> Result<T, Status> {
        execute(self.clone(), self.acquire(principal)?, self.commit_index(), query).await
    }

    /// Like `run`, for a streamed response. An error that `query` returns is the last item of the stream.
    pub fn stream<T: Send + 'static, F: Future<Output = Result<(), Status>> + 'static>(
        &self,
        principal: &Principal,
        query: impl FnOnce(Reader, mpsc::Sender<T>) -> F + Send + 'static,
    ) -> Result<BoxStream<'static, Result<T, Status>>, Status> {
        Ok(self.stream_with(self.acquire(principal)?, self.commit_index(), query))
    }

    /// Takes one unit of the limit on concurrent queries.
    pub(super) fn acquire(&self, principal: &Principal) -> Result<Charge, Status> {
        self.replays.try_acquire(principal)
    }

    /// Gets the quorum's commit index from the active controller. The future must be polled on the admin port's
    /// thread, because it may open a connection that the broker then shares.
    pub(super) fn commit_index(&self) -> BoxFuture<'static, Option<u64>> {
        let node = self.node.clone();
        async move { (node.state().ok()?.services.quorum)().await.map(|quorum| quorum.committed) }.boxed()
    }

    /// Like `stream`, for a caller that brings its own permit and commit index.
    pub(super) fn stream_with<T: Send + 'static, F: Future<Output = Result<(), Status>> + 'static>(
        &self,
        permit: Charge,
        committed: BoxFuture<'static, Option<u64>>,
        query: impl FnOnce(Reader, mpsc::Sender<T>) -> F + Send + 'static,
    ) -> BoxStream<'static, Result<T, Status>> {
        let (sender, items) = mpsc::channel(MAX_QUEUED_HISTORY_RESULTS);
        let query = execute(self.clone(), permit, committed, move |reader| query(reader, sender)).boxed();
        let results = stream::unfold(Some((items, Box::pin(maybe_done(query)))), |state| async move {
            let (mut items, mut query) = state?;
            let item = tokio::select! {
                biased;
                item = items.recv() => item,
                () = query.as_mut() => items.recv().await,
            };
            if let Some(item) = item {
                return Some((Ok(item), Some((items, query))));
            }
            query.as_mut().await;
            Some((Err(query.as_mut().take_output()?.err()?), None))
        });
        results.boxed()
    }
}

async fn execute<T: Send + 'static, F: Future<Output = Result<T, Status>> + 'static>(
    history: History,
    permit: Charge,
    committed: BoxFuture<'static, Option<u64>>,
    query: impl FnOnce(Reader) -> F + Send + 'static,
) -> Result<T, Status> {
    let committed = committed.await;
    let node = history.node.clone();
    let task = move || async move {
        let _permit = permit;
        let reader = Reader::open(node, committed).await?;
        let result = AssertUnwindSafe(query(reader)).catch_unwind().await;
        result.unwrap_or_else(|_| Err(Status::internal("the history query failed; see the node's log")))
    };
    history.thread.call(task).await
}

/// The history of one controller.
#[derive(Clone)]
pub(crate) struct Reader {
    local: NodeHandle,
    /// The controller.
    node: NodeId,
    peer: Arc<Peer>,
    segments: Vec<Segment>,
    last_index: MetadataIndex,
    is_complete: bool,
}

impl Reader {
    /// Lists the segments of all voters. Prefers the most recent history, and then the one with the most entries.
    async fn open(local: NodeHandle, committed: Option<u64>) -> Result<Self, Status> {
        let state = local.state()?;
        let min_index = local.image()?.applied().0.max(committed.unwrap_or(0));
        let calls = state.services.voters().into_iter().map(|voter| async move {
            let peer = Peer::new(&state.world, voter.address, Lane::Control);
            let request = proto::ListHistoryRequest { cluster_id: state.services.cluster.encode(), min_index };
            let call = |channel| async move { HistoryStoreClient::new(channel).list(request).await };
            let listing = peer.call(HISTORY_READ_TIMEOUT, call).await;
            (voter.node, peer, listing)
        });
        let mut calls = calls.collect::<FuturesUnordered<_>>();
        let deadline = Instant::now() + HISTORY_LIST_TIMEOUT;
        let mut found = Vec::new();
        let mut errors = String::new();
        let mut is_current = false;
        loop {
            let next =
                if is_current { timeout_at(deadline, calls.next()).await.ok().flatten() } else { calls.next().await };
            let Some((node, peer, listing)) = next else { break };
            match listing {
                Ok(listing) if listing.segments.is_empty() => errors += &format!("; node {node} has none yet"),
                Ok(listing) => {
                    is_current |= listing.last_index >= min_index;
                    found.push((node, peer, listing));
                }
                Err(error) => errors += &format!("; node {node}: {error}"),
            }
        }
        let best = found.into_iter().max_by_key(|(node, _, listing)| {
            let last = listing.last_index.min(min_index);
            (last, count_entries(&listing.segments, last), *node == state.services.node)
        });
        let (node, peer, listing) = best.ok_or_else(|| {
            let message = format!("no controller returned the metadata history{errors}");
            Status::unavailable(join_hints(message, ["run `dohle quorum status`"]))
        })?;
        let mut segments: Vec<Segment> = listing.segments.iter().map(Segment::from).collect();
        segments[0].is_gap = false;
        let is_complete = committed.is_some() && listing.last_index >= min_index;
        let last_index = MetadataIndex(listing.last_index);
        Ok(Self { local: local.clone(), node, peer: Arc::new(peer), segments, last_index, is_complete })
    }

    /// Waits until this node's ACLs are as recent as the history, if ACLs apply to the caller.
    pub(super) async fn wait_for_acls(&self, caller: &Caller) -> Result<(), Status> {
        let mut images = self.local.state()?.services.images.clone();
        let current = images.wait_for(|image| caller.acl_version.is_none() || image.applied() >= self.last_index);
        let is_current = timeout(HISTORY_READ_TIMEOUT, current).await.is_ok_and(|image| image.is_ok());
        is_current.then_some(()).ok_or_else(|| {
            let message = "this node's metadata is older than the history";
            node_unavailable(join_hints(message, ["use another node with --admin"]))
        })
    }

    /// Returns the segments, oldest first. There is at least one.
    pub fn segments(&self) -> &[Segment] {
        &self.segments
    }

    /// Returns whether the history is known to reach the present. Without a quorum, recent changes may be missing.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Replays from the start of the segment that contains `since` (or the oldest one), and optionally follows new
    /// changes.
    pub fn replay(&self, since: Option<WallMillis>, follow: bool) -> Result<Replay, Status> {
        let now = self.local.state()?.world.clock.now();
        let first = since.map_or(0, |since| find_first(&self.segments, since, now));
        Ok(self.start(&self.segments[first..], follow))
    }

    /// Replays one segment. Callers search backwards in time with it.
    pub fn replay_segment(&self, segment: &Segment) -> Replay {
        self.start(std::slice::from_ref(segment), false)
    }

    fn start(&self, segments: &[Segment], follow: bool) -> Replay {
        let reader = self.clone();
        let segments = segments.iter().cloned().collect();
        Replay { reader, segments, position: 0, decoder: SegmentDecoder::default(), follow, last: None, behind: None }
    }

    async fn read(&self, segment: u64, position: u64) -> Result<proto::ReadHistoryReply, Status> {
        let cluster_id = self.local.state()?.services.cluster.encode();
        let request = proto::ReadHistoryRequest { cluster_id, segment, position };
        let call = |channel| async move { HistoryStoreClient::new(channel).read(request).await };
        self.peer.call(HISTORY_READ_TIMEOUT, call).await.map_err(|error| self.interrupted(&error.to_string()))
    }

    fn interrupted(&self, reason: &str) -> Status {
        let node = self.node;
        let message = format!("failed to read the history of node {node}: {reason}");
        Status::unavailable(join_hints(message, ["run the command again"]))
    }
}

/// Returns how many different log entries the segments hold. Indexes can repeat after a metadata recovery, which
/// changes the cluster identity.
fn count_entries(segments: &[proto::HistorySegment], last: u64) -> u64 {
    let ends = segments.iter().skip(1).map(|next| next.previous_index).chain([last]);
    let mut ranges: Vec<_> = segments.iter().zip(ends).collect();
    ranges.sort_by_key(|(segment, _)| segment.index);
    let mut counted_through = BTreeMap::new();
    let mut count = 0;
    for (segment, end) in ranges {
        let counted = counted_through.entry(&segment.cluster_id).or_insert(0);
        count += end.saturating_sub(segment.index.max(*counted));
        *counted = end.max(*counted);
    }
    count
}

/// Returns the position of the segment at which a replay of the changes after `since` starts.
///
/// After a clock jump, several segments can contain that time. The first one is chosen, so that no change is omitted.
/// A segment that ends in the future was written while a clock was wrong, and is chosen only if it starts closest.
fn find_first(segments: &[Segment], since: WallMillis, now: WallMillis) -> usize {
    let end = |position: usize| segments.get(position + 1).map(|next| next.previous_end);
    let candidates =
        (0..segments.len()).filter(|it| segments[*it].start < since && end(*it).is_none_or(|end| since <= end));
    let first = candidates.clone().find(|it| end(*it).is_some_and(|end| end <= now));
    first.or_else(|| candidates.max_by_key(|it| segments[*it].start)).unwrap_or(0)
}

/// A replay in progress. Its first step is a snapshot.
pub(crate) struct Replay {
    reader: Reader,
    /// The segment that is being read, and those after it.
    segments: VecDeque<Segment>,
    position: u64,
    decoder: SegmentDecoder,
    follow: bool,
    /// The log index of the last step.
    last: Option<MetadataIndex>,
    /// Since when the followed controller has lacked a change that this node has applied.
    behind: Option<Instant>,
}

impl Replay {
    /// Returns the next step, or `None` at the end. Cancelling the call loses no step.
    pub async fn next(&mut self) -> Result<Option<Step>, Status> {
        while let Some(segment) = self.segments.front().cloned() {
            tokio::task::coop::consume_budget().await;
            let step = self.decoder.next_step().map_err(|error| self.corrupt(&segment, &error.to_string()))?;
            if let Some(mut step) = step {
                let index = match &mut step {
                    Step::Snapshot { image, is_gap, .. } => {
                        *is_gap = !segment.follows(self.last.unwrap_or(segment.index));
                        image.applied()
                    }
                    Step::Change(Change { index, .. }) => *index,
                };
                self.last = Some(index);
                return Ok(Some(step));
            }
            let is_tail = self.follow && self.segments.len() == 1;
            if is_tail || self.position < segment.bytes {
                self.fetch(&segment, is_tail).await?;
            } else if self.decoder.is_at_boundary() {
                self.segments.pop_front();
                (self.position, self.decoder) = (0, SegmentDecoder::default());
            } else {
                return Err(self.corrupt(&segment, "it ends within a frame"));
            }
        }
        Ok(None)
    }

    async fn fetch(&mut self, segment: &Segment, is_tail: bool) -> Result<(), Status> {
        let applied = self.reader.local.image()?.applied();
        let proto::ReadHistoryReply { mut data, next_segment } = self.reader.read(segment.id, self.position).await?;
        if !is_tail {
            data.truncate((segment.bytes - self.position) as usize);
        }
        self.position += data.len() as u64;
        self.decoder.push(&data);
        if let Some(next) = next_segment {
            self.segments[0].bytes = self.position;
            self.segments.extend(is_tail.then(|| Segment::from(&next)));
        } else if !data.is_empty() || self.last >= Some(applied) && is_tail {
            self.behind = None;
        } else if self.behind.get_or_insert_with(Instant::now).elapsed() > HISTORY_READ_TIMEOUT {
            return Err(self.reader.interrupted("the node has stopped recording changes"));
        }
        Ok(())
    }

    fn corrupt(&self, segment: &Segment, reason: &str) -> Status {
        let node = self.reader.node;
        let id = segment.id;
        warn!(event = "history.segment_corrupt", %node, segment = id, reason, "read a corrupt history segment");
        let message = format!("a segment of the metadata history on node {node} is corrupt: {reason}");
        let hint = format!("delete history/{id:020}.history in that node's data directory");
        Status::data_loss(join_hints(message, [hint]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicated_segments_count_once() {
        let count = |segments: &[(u8, u64, u64)]| {
            let segments = segments.iter().map(|&(cluster, index, previous_index)| proto::HistorySegment {
                cluster_id: vec![cluster].into(),
                index,
                previous_index,
                ..Default::default()
            });
            count_entries(&segments.collect::<Vec<_>>(), 30)
        };
        assert_eq!(count(&[(1, 0, 0), (1, 10, 10), (1, 20, 15)]), 25, "a gap should not count");
        assert_eq!(count(&[(1, 0, 0), (1, 10, 10), (1, 0, 20), (1, 10, 10)]), 30, "copies should not count");
        assert_eq!(count(&[(1, 0, 0), (2, 10, 20)]), 40, "entries from before a recovery should count");
    }

    #[test]
    fn a_replay_starts_at_the_first_segment_that_can_have_later_changes() {
        // The clock jumped back from 300 to 250 in the second segment.
        let segments = [(100, 100), (200, 200), (250, 300), (400, 400)].map(|(start_ms, previous_end_ms)| {
            Segment::from(&proto::HistorySegment { start_ms, previous_end_ms, ..Default::default() })
        });
        let find = |since, now| find_first(&segments, WallMillis(since), WallMillis(now));
        assert_eq!([50, 150, 200, 201, 270, 301, 500].map(|since| find(since, 600)), [0, 0, 0, 1, 1, 2, 3]);
        assert_eq!(find(270, 280), 2, "a segment that ends in the future should be skipped");
    }
}
