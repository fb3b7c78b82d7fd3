//! A broker's cache of remote records, and the tasks that fill it.
//!
//! ```text
//!   lookup ──► miss ──► demand ──► segment list ──► summary ──► room ──► blocks ──► wake the reader's watch
//! ```
//!
//! A lookup never waits. A miss returns `RemotePending` and starts a *demand*, which is a task on the reactor of the
//! store. The task outlives the request, so a reader with a short `fetch.max.wait.ms` finds the result when it returns.
//! After a failure, the demand keeps trying, and its readers get `RemoteUnavailable` until it succeeds (T5).
//!
//! Principals take turns at the store and at the cache's memory. `chunk_table.rs` has the rules for that memory.
//! Nothing here takes a partition's lock, so a disk that hangs cannot stop the reads of other partitions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::chunk::Chunk;
use super::chunk_table::{ChunkKey, ChunkTable, GRACE, Purpose, Reservation, Source};
use crate::base::cooldown::Cooldown;
use crate::base::fair_queue::{FairQueue, Turn};
use crate::base::ids::Offset;
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::base::time::{Millis, to_millis};
use crate::metadata::remote::{RemoteLog, UploadId};
use crate::partition::{PartitionError, Watch, WatchQueue};
use crate::record::AbortedTransaction;
use crate::remote::{
    Block, ObjectKind, PartitionKey, RemoteAccess, RemoteError, RemoteSegment, SegmentList, Summary, object_key,
};

/// How long a lookup by time or by epoch waits for the store. Its loads continue, so a retry gets further.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// The number of requests that readers send to the store at once, in total and for one principal.
const MAX_REQUESTS: usize = 64;
const MAX_REQUESTS_PER_OWNER: usize = 32;

/// The number of one principal's tasks. A miss beyond that starts none, and is left to the reader's next request.
const MAX_TASKS_PER_OWNER: usize = 1_024;

/// The number of readers that one demand wakes. The others find the records with their next request.
const MAX_WATCHES: usize = 256;

/// The number of one principal's searches by time that run at once. Each may hold a copy of one batch.
const MAX_SEARCHES_PER_OWNER: usize = 32;

/// The number of later segments that reading ahead looks at, because each costs a request for its summary.
const MAX_SEGMENTS_AHEAD: usize = 16;

/// Summaries get one part in this many of the cache, and as much again while they are loading.
const SUMMARY_SHARE: u64 = 32;

/// An estimate of the memory that a summary needs while it is decoded, for each byte of its object.
const SUMMARY_EXPANSION: usize = 8;

/// The memory of a block and of a summary beyond their contents, which also bounds their numbers.
const CHUNK_OVERHEAD_BYTES: usize = 16 * 1024;
const SUMMARY_OVERHEAD_BYTES: usize = 512;

/// The pauses between the attempts of a demand, which double.
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(250);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// How often a wait checks for changes that send no notification, such as the end of a chunk's grace.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const WARNING_PAUSE: Duration = Duration::from_secs(10);

/// The offsets of a partition that only the store has, from its start up to its local start.
#[derive(Clone, Copy)]
pub(crate) struct RemoteRange {
    pub(super) source: Source,
    pub(super) log: RemoteLog,
    pub local_start: Offset,
}

/// The party for which a lookup runs.
#[derive(Clone, Copy)]
pub(crate) struct Requester<'a> {
    pub owner: &'a Owner,
    /// The watch to wake when a miss is worth another lookup.
    pub watch: Option<&'a Arc<Watch>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Wanted {
    List,
    /// The summary of the segment that has this offset.
    Summary(Offset),
    Records(Offset),
}

/// The owner is part of the key, so that no reader waits in the queue of another principal.
type DemandKey = (Source, Wanted, Owner);

type SummaryKey = (PartitionKey, UploadId);

struct Demand {
    /// The range as of the last lookup. An older one may name a segment list that has been deleted.
    range: RemoteRange,
    watches: VecDeque<Weak<Watch>>,
    /// Whether a reader has repeated its lookup since the last check for abandonment.
    is_wanted: bool,
    has_failed: bool,
}

#[derive(Default)]
struct Tasks {
    demands: BTreeMap<DemandKey, Demand>,
    count_by_owner: BTreeMap<Owner, usize>,
}

#[derive(Default)]
struct Summaries {
    by_key: BTreeMap<SummaryKey, Arc<Summary>>,
    /// The keys with their sizes, oldest first.
    order: VecDeque<(SummaryKey, u64)>,
    bytes: u64,
}

/// Adjacent blocks that one request reads.
struct Transfer {
    segment: RemoteSegment,
    blocks: Vec<Block>,
    reservation: Reservation,
}

pub(crate) struct RemoteCache {
    access: Arc<RemoteAccess>,
    started: Instant,
    chunks: Mutex<ChunkTable>,
    /// Notified when a load has ended or a reader has taken records, either of which can make room.
    chunks_changed: Notify,
    summaries: Mutex<Summaries>,
    summary_capacity: u64,
    /// Lets one task at a time load a summary, so that the others find it in the cache.
    summary_locks: FairQueue<SummaryKey>,
    /// Bounds the memory of the summaries that are loading. A turn's weight is its size in KiB.
    summary_memory: FairQueue<()>,
    tasks: Mutex<Tasks>,
    requests: FairQueue<Owner>,
    /// A demand waits for its principal's share in the first queue, and only then for room in the second.
    share_queue: FairQueue<Owner>,
    room_queue: FairQueue<()>,
    searches: FairQueue<Owner>,
    hits: AtomicU64,
    misses: AtomicU64,
    warning: Mutex<Cooldown<Millis>>,
}

impl RemoteCache {
    pub fn new(access: Arc<RemoteAccess>, capacity: u64) -> Self {
        let summary_capacity = capacity / SUMMARY_SHARE;
        let summary_kibibytes = (summary_capacity / 1024).clamp(1, 1 << 20) as usize;
        Self {
            access,
            started: Instant::now(),
            chunks: Mutex::new(ChunkTable::new(capacity - 2 * summary_capacity)),
            chunks_changed: Notify::new(),
            summaries: Mutex::default(),
            summary_capacity,
            summary_locks: FairQueue::without_total_limit(1),
            summary_memory: FairQueue::new(summary_kibibytes),
            tasks: Mutex::default(),
            requests: FairQueue::with_share(MAX_REQUESTS, MAX_REQUESTS_PER_OWNER),
            share_queue: FairQueue::without_total_limit(1),
            room_queue: FairQueue::new(1),
            searches: FairQueue::without_total_limit(MAX_SEARCHES_PER_OWNER),
            hits: AtomicU64::default(),
            misses: AtomicU64::default(),
            warning: Mutex::default(),
        }
    }

    /// Returns the bytes in use, the lookups that have found records, and those that have had to load them.
    pub fn usage(&self) -> (u64, u64, u64) {
        let chunk_bytes = self.chunks.lock().used_bytes();
        let bytes = chunk_bytes + self.summaries.lock().bytes;
        (bytes, self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }

    /// Returns the segment list if it is in memory, and starts no load.
    pub(super) fn peek_list(&self, range: &RemoteRange) -> Option<Arc<SegmentList>> {
        self.access.cached_list(range.source.0, &range.log)
    }

    pub(super) fn find_list(
        self: &Arc<Self>,
        range: &RemoteRange,
        requester: Requester<'_>,
    ) -> Result<Arc<SegmentList>, PartitionError> {
        // Without segments there is no list to load, and the range is a gap (T5).
        range.log.segments.ok_or(PartitionError::RemoteUnavailable)?;
        self.peek_list(range).ok_or_else(|| self.demand(range, Wanted::List, requester))
    }

    pub(super) fn find_summary(
        self: &Arc<Self>,
        range: &RemoteRange,
        segment: &RemoteSegment,
        requester: Requester<'_>,
    ) -> Result<Arc<Summary>, PartitionError> {
        let found = self.peek_summary((range.source.0, segment.id));
        found.ok_or_else(|| self.demand(range, Wanted::Summary(segment.base), requester))
    }

    /// Returns the chunk that has `offset`. The caller must not keep it while it waits, and must call [`Self::on_read`]
    /// if it takes records from it.
    pub(super) fn find_chunk(
        self: &Arc<Self>,
        range: &RemoteRange,
        offset: Offset,
        requester: Requester<'_>,
    ) -> Result<(ChunkKey, Arc<Chunk>), PartitionError> {
        let found = self.chunks.lock().find(range.source, offset);
        found.ok_or_else(|| self.demand(range, Wanted::Records(offset), requester))
    }

    /// Records that a reader has taken records from a chunk, and returns how far to read ahead of a sequential reader.
    pub(super) fn on_read(&self, key: ChunkKey, is_finished: bool) -> u64 {
        self.hits.fetch_add(1, Ordering::Relaxed);
        let window = self.chunks.lock().on_read(key, is_finished, self.now());
        self.chunks_changed.notify_waiters();
        window
    }

    /// Starts to load the `window` bytes from the block that starts at `from`, as far as there is room.
    pub(super) fn read_ahead(self: &Arc<Self>, range: &RemoteRange, from: Offset, window: u64, owner: &Owner) {
        if window == 0 || from >= range.local_start || !self.tasks.lock().try_add(owner) {
            return;
        }
        let cache = Arc::clone(self);
        let range = *range;
        let owner = owner.clone();
        self.access.spawn(async move {
            // The reader learns of an error only if it gets that far, and its own demand fails too.
            let _ = Box::pin(cache.fill_window(&range, from, window, &owner)).await;
            cache.tasks.lock().remove(&owner);
        });
    }

    pub(super) async fn wait_for_search_turn(&self, owner: &Owner) -> Turn {
        self.searches.wait_for_turn(owner).await
    }

    fn now(&self) -> Millis {
        Millis(to_millis(self.started.elapsed()))
    }

    fn peek_summary(&self, key: SummaryKey) -> Option<Arc<Summary>> {
        self.summaries.lock().by_key.get(&key).cloned()
    }

    /// Starts or joins a demand, and returns the error for the lookup that has missed.
    ///
    /// If a load has ended since that lookup, the new demand finds its result, and wakes the reader at once.
    fn demand(self: &Arc<Self>, range: &RemoteRange, wanted: Wanted, requester: Requester<'_>) -> PartitionError {
        let key = (range.source, wanted, requester.owner.clone());
        let mut tasks = self.tasks.lock();
        let is_new = !tasks.demands.contains_key(&key);
        if is_new && !tasks.try_add(requester.owner) {
            return PartitionError::RemotePending;
        }

        let new = || Demand { range: *range, watches: VecDeque::new(), is_wanted: true, has_failed: false };
        let demand = tasks.demands.entry(key.clone()).or_insert_with(new);
        demand.range = *range;
        demand.is_wanted = true;
        if let Some(watch) = requester.watch {
            demand.add_watch(watch);
        }
        let has_failed = demand.has_failed;
        drop(tasks);

        if is_new {
            self.misses.fetch_add(u64::from(matches!(wanted, Wanted::Records(_))), Ordering::Relaxed);
            self.access.spawn(Arc::clone(self).run_demand(key));
        }
        if has_failed { PartitionError::RemoteUnavailable } else { PartitionError::RemotePending }
    }

    async fn run_demand(self: Arc<Self>, key: DemandKey) {
        tokio::select! {
            biased;
            () = Box::pin(self.load_until_done(&key)) => {}
            () = self.wait_until_abandoned(&key) => {}
        }
        let mut tasks = self.tasks.lock();
        tasks.remove(&key.2);
        if let Some(mut demand) = tasks.demands.remove(&key) {
            demand.wake();
        }
    }

    /// Returns once the lookups have stopped, so that readers which have left do not delay the others.
    async fn wait_until_abandoned(&self, key: &DemandKey) {
        loop {
            sleep(GRACE).await;
            let was_wanted = self.change_demand(key, |demand| {
                // A reader that is still waiting repeats its lookup when it is woken.
                demand.wake();
                std::mem::take(&mut demand.is_wanted)
            });
            if !was_wanted {
                return;
            }
        }
    }

    fn change_demand<T>(&self, key: &DemandKey, change: impl FnOnce(&mut Demand) -> T) -> T {
        change(self.tasks.lock().demands.get_mut(key).expect("only its own task should remove a demand"))
    }

    async fn load_until_done(self: &Arc<Self>, key: &DemandKey) {
        let (((topic, partition), _), wanted, owner) = key;
        let mut pause = FIRST_RETRY_PAUSE;
        loop {
            let range = self.change_demand(key, |demand| demand.range);
            let result = match *wanted {
                Wanted::List => self.load_list(&range, owner).await.map(drop),
                Wanted::Summary(offset) => self.load_segment(&range, offset, owner).await.map(drop),
                Wanted::Records(offset) => self.load_records(&range, offset, owner).await,
            };
            let Err(error) = result else { return };

            self.change_demand(key, |demand| {
                demand.has_failed = true;
                demand.wake();
            });
            let is_due = self.warning.lock().try_start(self.now(), WARNING_PAUSE);
            if is_due {
                warn!(
                    event = "remote.read_failed", topic_id = %topic, %partition, %error,
                    "failed to read from the store; readers of older records get a retriable error"
                );
            }
            sleep(pause).await;
            pause = MAX_RETRY_PAUSE.min(2 * pause);
        }
    }

    async fn load_list(&self, range: &RemoteRange, owner: &Owner) -> Result<Arc<SegmentList>, RemoteError> {
        if let Some(list) = self.peek_list(range) {
            return Ok(list);
        }
        let _turn = self.requests.wait_for_turn(owner).await;
        Box::pin(self.access.list(range.source.0, &range.log)).await
    }

    /// Returns the segment that has `offset`, with its summary.
    async fn load_segment(
        &self,
        range: &RemoteRange,
        offset: Offset,
        owner: &Owner,
    ) -> Result<(RemoteSegment, Arc<Summary>), RemoteError> {
        let segment = self.load_list(range, owner).await?.find(offset).copied();
        let segment = segment.ok_or_else(|| describe_gap(offset))?;
        Ok((segment, self.load_summary(range.source.0, &segment, owner).await?))
    }

    /// Returns a segment's summary. The caller must not keep it while it waits, because it counts only in the cache.
    async fn load_summary(
        &self,
        partition: PartitionKey,
        segment: &RemoteSegment,
        owner: &Owner,
    ) -> Result<Arc<Summary>, RemoteError> {
        let key = (partition, segment.id);
        if let Some(summary) = self.peek_summary(key) {
            return Ok(summary);
        }
        // The turn comes first, so that no task holds the lock while it waits behind its own principal's backlog.
        let _turn = self.requests.wait_for_turn(owner).await;
        let _lock = self.summary_locks.wait_for_turn(&key).await;
        if let Some(summary) = self.peek_summary(key) {
            return Ok(summary);
        }

        let kibibytes = (segment.summary.size as usize * SUMMARY_EXPANSION).div_ceil(1024);
        let _memory = self.summary_memory.wait_for_weighted_turn(&(), kibibytes).await;
        let bucket = self.access.bucket()?;
        let summary = Arc::new(Box::pin(bucket.read_summary(partition, segment)).await?);
        self.summaries.lock().insert(key, Arc::clone(&summary), self.summary_capacity);
        Ok(summary)
    }

    /// Returns once a loaded chunk has `offset`. It reads a single block, so that the first record arrives early.
    async fn load_records(
        self: &Arc<Self>,
        range: &RemoteRange,
        offset: Offset,
        owner: &Owner,
    ) -> Result<(), RemoteError> {
        let source = range.source;
        loop {
            let is_loaded = self.wait_for_chunks(|chunks, _| match chunks.find(source, offset) {
                Some(_) => Some(true),
                None => (!chunks.covers(source, offset)).then_some(false),
            });
            if is_loaded.await {
                return Ok(());
            }

            let transfer = {
                let (segment, summary) = self.load_segment(range, offset, owner).await?;
                let block = summary.blocks.iter().find(|block| (block.base..block.end).contains(&offset));
                let block = *block.ok_or_else(|| describe_gap(offset))?;
                Transfer::new(source, segment, &summary, vec![block], owner, Purpose::Reader)
            };
            if self.wait_for_room(&transfer.reservation).await {
                let stopped = || RemoteError::Unavailable("the broker is stopping".to_owned());
                return self.start_transfer(transfer).await.unwrap_or_else(|_| Err(stopped()));
            }
        }
    }

    /// Reserves room for a block. Returns false instead if another task has begun to load it.
    async fn wait_for_room(&self, reservation: &Reservation) -> bool {
        let _own_turn = self.share_queue.wait_for_turn(&reservation.owner).await;
        self.wait_for_chunks(|chunks, now| chunks.is_within_share(reservation, now).then_some(())).await;

        // Only the first in this queue may reserve, so that small blocks cannot keep a large one out.
        let _turn = self.room_queue.wait_for_turn(&()).await;
        let (source, base) = reservation.key;
        let is_reserved = self.wait_for_chunks(|chunks, now| match chunks.covers(source, base) {
            true => Some(false),
            false => chunks.try_reserve(reservation, now).then_some(true),
        });
        is_reserved.await
    }

    async fn wait_for_chunks<T>(&self, mut check: impl FnMut(&mut ChunkTable, Millis) -> Option<T>) -> T {
        loop {
            let changed = self.chunks_changed.notified();
            let outcome = check(&mut self.chunks.lock(), self.now());
            if let Some(outcome) = outcome {
                return outcome;
            }
            let _ = timeout(POLL_INTERVAL, changed).await; // either way, the check is repeated
        }
    }

    /// Reads blocks whose room has been reserved. This has its own task, so that it always ends the reservation.
    fn start_transfer(self: &Arc<Self>, transfer: Transfer) -> oneshot::Receiver<Result<(), RemoteError>> {
        let (done, outcome) = oneshot::channel();
        let cache = Arc::clone(self);
        self.access.spawn(async move {
            let (chunk, result) = match Box::pin(cache.read_chunk(&transfer)).await {
                Ok(chunk) => (Some(chunk), Ok(())),
                Err(error) => (None, Err(error)),
            };
            cache.chunks.lock().on_loaded(transfer.reservation.key, chunk, cache.now());
            cache.chunks_changed.notify_waiters();
            let _ = done.send(result); // no demand waits for a chunk that is read ahead
        });
        outcome
    }

    async fn read_chunk(&self, transfer: &Transfer) -> Result<Chunk, RemoteError> {
        let Transfer { segment, blocks, reservation } = transfer;
        let ((partition, _), base) = reservation.key;
        let aborted: Vec<AbortedTransaction> = {
            let summary = self.load_summary(partition, segment, &reservation.owner).await?;
            list_aborted(&summary, base, reservation.end).copied().collect()
        };

        let _turn = self.requests.wait_for_turn(&reservation.owner).await;
        let size: u64 = blocks.iter().map(|block| u64::from(block.size)).sum();
        self.access.fetch_rate.acquire(size).await;
        let bucket = self.access.bucket()?;
        let contents = bucket.read_blocks(partition, segment, blocks).await?;
        Chunk::new(contents, reservation.end, aborted).ok_or_else(|| RemoteError::Corrupt {
            key: object_key(partition, segment.id, ObjectKind::Data(blocks[0].object)),
            reason: format!("the batches from offset {base} on do not match the summary"),
        })
    }

    async fn fill_window(
        self: &Arc<Self>,
        range: &RemoteRange,
        from: Offset,
        window: u64,
        owner: &Owner,
    ) -> Result<(), RemoteError> {
        let segments: Vec<RemoteSegment> = {
            let list = self.load_list(range, owner).await?;
            let rest = &list.segments[list.segments.partition_point(|segment| segment.end <= from)..];
            let remote_only = rest.iter().take_while(|segment| segment.base < range.local_start);
            remote_only.take(1 + MAX_SEGMENTS_AHEAD).copied().collect()
        };
        let Some((first, later)) = segments.split_first() else { return Ok(()) };
        let mut distance = self.fill_segment(range, first, from, (0, window), owner).await?;

        // The later summaries load together, or small segments would be read at the rate of one for each request.
        let mut fills = Vec::new();
        for segment in later {
            if distance < window {
                fills.push(self.fill_segment(range, segment, from, (distance, window), owner));
            }
            distance = distance.saturating_add(segment.bytes);
        }
        join_all(fills).await;
        Ok(())
    }

    /// Starts to read those blocks of a segment from `from` on that are within the window, and returns the size of all
    /// of its blocks from there. The first of them is `distance` bytes ahead of the reader.
    async fn fill_segment(
        self: &Arc<Self>,
        range: &RemoteRange,
        segment: &RemoteSegment,
        from: Offset,
        (distance, window): (u64, u64),
        owner: &Owner,
    ) -> Result<u64, RemoteError> {
        let summary = self.load_summary(range.source.0, segment, owner).await?;
        let blocks = &summary.blocks[summary.blocks.partition_point(|block| block.end <= from)..];

        let mut transfers = Vec::new();
        let mut chunks = self.chunks.lock();
        for request in chunks.plan_requests(range.source, blocks, distance, window) {
            let purpose = Purpose::ReadAhead { window };
            let transfer = Transfer::new(range.source, *segment, &summary, blocks[request].to_vec(), owner, purpose);
            if !chunks.try_reserve(&transfer.reservation, self.now()) {
                break;
            }
            transfers.push(transfer);
        }
        drop(chunks);

        for transfer in transfers {
            drop(self.start_transfer(transfer));
        }
        Ok(blocks.iter().map(|block| u64::from(block.size)).sum())
    }
}

impl Demand {
    fn add_watch(&mut self, watch: &Arc<Watch>) {
        let watch = Arc::downgrade(watch);
        self.watches.retain(|known| known.strong_count() > 0 && !known.ptr_eq(&watch));
        if self.watches.len() == MAX_WATCHES {
            self.watches.pop_front();
        }
        self.watches.push_back(watch);
    }

    fn wake(&mut self) {
        for watch in self.watches.drain(..).filter_map(|watch| watch.upgrade()) {
            watch.wake();
        }
    }
}

impl Tasks {
    fn try_add(&mut self, owner: &Owner) -> bool {
        let count = self.count_by_owner.entry(owner.clone()).or_default();
        let has_room = *count < MAX_TASKS_PER_OWNER;
        *count += usize::from(has_room);
        has_room
    }

    fn remove(&mut self, owner: &Owner) {
        if let Some(count) = self.count_by_owner.remove(owner).filter(|count| *count > 1) {
            self.count_by_owner.insert(owner.clone(), count - 1);
        }
    }
}

impl Summaries {
    /// Adds a summary that is not cached, and evicts the oldest ones. One that exceeds the capacity is held alone.
    fn insert(&mut self, key: SummaryKey, summary: Arc<Summary>, capacity: u64) {
        let bytes = (size_of_val(&*summary.blocks) + size_of_val(&*summary.aborted) + SUMMARY_OVERHEAD_BYTES) as u64;
        while self.bytes + bytes > capacity
            && let Some((oldest, oldest_bytes)) = self.order.pop_front()
        {
            self.by_key.remove(&oldest);
            self.bytes -= oldest_bytes;
        }
        self.by_key.insert(key, summary);
        self.order.push_back((key, bytes));
        self.bytes += bytes;
    }
}

impl Transfer {
    /// Describes the request for `blocks`, which must not be empty.
    fn new(
        source: Source,
        segment: RemoteSegment,
        summary: &Summary,
        blocks: Vec<Block>,
        owner: &Owner,
        purpose: Purpose,
    ) -> Self {
        let base = blocks[0].base;
        let end = blocks[blocks.len() - 1].end;
        let batch_bytes: u64 = blocks.iter().map(|block| u64::from(block.size)).sum();
        let aborted_bytes = list_aborted(summary, base, end).count() * size_of::<AbortedTransaction>();
        let bytes = batch_bytes + (aborted_bytes + blocks.len() * CHUNK_OVERHEAD_BYTES) as u64;
        let reservation = Reservation { key: (source, base), end, bytes, owner: owner.clone(), purpose };
        Self { segment, blocks, reservation }
    }
}

/// Iterates over a segment's aborted transactions that overlap the offsets `from..until`.
fn list_aborted(summary: &Summary, from: Offset, until: Offset) -> impl Iterator<Item = &AbortedTransaction> {
    summary.aborted.iter().filter(move |transaction| transaction.last >= from && transaction.first < until)
}

fn describe_gap(offset: Offset) -> RemoteError {
    RemoteError::Unavailable(format!("offset {offset} is neither in a remote segment nor in the local log"))
}

/// Repeats a lookup until it no longer fails with `RemotePending`, for at most [`LOOKUP_TIMEOUT`]. The lookup must pass
/// the watch to the cache.
pub(super) async fn wait_for_lookup<T>(
    mut lookup: impl FnMut(&Arc<Watch>) -> Result<T, PartitionError>,
) -> Result<T, PartitionError> {
    let changes = Arc::new(WatchQueue::default());
    let watch = Watch::new(0, &changes);
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    loop {
        match lookup(&watch) {
            Err(PartitionError::RemotePending) if Instant::now() < deadline => {}
            result => return result,
        }
        let _ = timeout(POLL_INTERVAL, changes.wait()).await; // either way, the lookup is repeated
        changes.take();
    }
}

#[cfg(test)]
mod tests;
