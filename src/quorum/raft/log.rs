//! Raft log storage on top of the metadata store.
//!
//! All changes are added to one pending batch, which a worker job writes and syncs. The next batch accumulates during
//! that sync, which gives group commit without a timer.
//!
//! - Entries are readable from memory as soon as `append` returns, and are acknowledged once synced.
//! - Changes reach the store in the order in which they were made, so a vote never overtakes an entry.
//! - A vote is synced before it is acknowledged. The mark that its candidate has won is saved with the next write.
//! - Acknowledged state is also recorded in `HardState`, to detect a store that has lost data.
//! - After a failed write or sync, nothing more is acknowledged, because the state of the disk is unknown.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use prost::Message;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::codec;
use super::hard_state::{AckedState, HardState};
use super::timeouts::MAX_LATENCY;
use super::types::Types;
use crate::base::executor::Worker;
use crate::base::ids::MetadataIndex;
use crate::base::mutants::Mutant;
use crate::base::store::{Store, StoreBatch, Table};
use crate::base::sync::Mutex;
use crate::grpc::raft as proto;

/// Bytes of recent Raft entries cached in memory, so that replication does not read them from disk.
const MAX_RAFT_TAIL_BYTES: usize = 16 * 1024 * 1024;

/// Maximum number of entries that one read of the Raft log fetches from the store.
const MAX_RAFT_READ_ENTRIES: usize = 1024;

/// Maximum bytes of entries per Raft append or per metadata frame sent to a broker, unless one entry is larger. This is
/// small enough to cross a slow link in time, and large enough to keep a fast link busy.
const MAX_RAFT_APPEND_BYTES: usize = 256 * 1024;

pub(crate) const VOTE_KEY: &[u8] = b"vote";
const COMMITTED_KEY: &[u8] = b"committed";
pub(crate) const PURGED_KEY: &[u8] = b"purged";

/// A cloneable handle to this node's Raft log.
#[derive(Clone)]
pub struct RaftLog {
    store: Arc<dyn Store>,
    worker: Arc<dyn Worker>,
    inner: Arc<Mutex<LogInner>>,
    /// The file with a second copy of the vote and last log id. Only jobs that run on `worker` access it.
    hard_state: Arc<Mutex<HardState>>,
    /// The number of writes that have ended, whether or not they succeeded.
    ended_writes: watch::Sender<u64>,
}

/// The in-memory state of the log, including changes that have not been written to the store.
#[derive(Default)]
struct LogInner {
    vote: Option<VoteOf<Types>>,
    /// The last vote that this process has synced to both the store and the hard state. A vote that was loaded at
    /// startup does not count, because the previous process may have died between those two syncs.
    synced_vote: Option<VoteOf<Types>>,
    committed: Option<LogIdOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    last: Option<LogIdOf<Types>>,
    tail: LogTail,
    pending: StoreBatch,
    waiters: Vec<SyncWaiter>,
    /// The id of the last entry to keep, if the pending write batch truncates the log.
    truncation: Option<Option<LogIdOf<Types>>>,
    /// Whether a job that will write the pending batch has been scheduled.
    flush_scheduled: bool,
    /// The number of writes that have started. The scheduled one is not included.
    started_writes: u64,
    failure: Option<String>,
    /// How long the last write took, including its syncs.
    sync_latency: Duration,
    /// When the current write was queued, if there is one.
    writing_since: Option<Instant>,
}

/// A caller that is waiting to be notified after the next sync to disk.
enum SyncWaiter {
    Append(IOFlushed<Types>),
    Caller(oneshot::Sender<io::Result<()>>),
}

impl RaftLog {
    /// Loads the log and checks it against `hard_state`. Blocks, so call it only at startup.
    pub fn open(store: Arc<dyn Store>, worker: Arc<dyn Worker>, hard_state: HardState) -> io::Result<Self> {
        let purged = read_message::<proto::LogId>(&*store, PURGED_KEY)?.map(codec::decode_log_id);
        let last = match store.last(Table::Log)? {
            Some((_, value)) => Some(parse_entry(&value)?.log_id),
            None => purged,
        };
        let inner = LogInner {
            vote: read_message::<proto::Vote>(&*store, VOTE_KEY)?.map(codec::decode_vote),
            committed: read_message::<proto::LogId>(&*store, COMMITTED_KEY)?.map(codec::decode_log_id),
            purged,
            last,
            tail: LogTail::after(last),
            ..LogInner::default()
        };
        hard_state.check(inner.acked_state())?;
        let inner = Arc::new(Mutex::new(inner));
        let hard_state = Arc::new(Mutex::new(hard_state));
        Ok(Self { store, worker, inner, hard_state, ended_writes: watch::Sender::default() })
    }

    /// Returns the index after the last log entry, which is where the next entry will be appended.
    pub(crate) fn end(&self) -> MetadataIndex {
        MetadataIndex(self.lock().last.map_or(0, |last| last.index() + 1))
    }

    /// Returns whether the log has all entries from `first` to `last`.
    pub(crate) fn contains(&self, first: u64, last: u64) -> bool {
        let inner = self.lock();
        inner.purged.is_none_or(|it| it.index() < first) && inner.last.is_some_and(|it| it.index() >= last)
    }

    /// Returns the current vote and the id of the last entry. These values might not be durable yet.
    pub(crate) fn vote_and_last_id(&self) -> (Option<VoteOf<Types>>, Option<LogIdOf<Types>>) {
        let inner = self.lock();
        (inner.vote, inner.last)
    }

    /// Returns how long the last write took, including its wait for the worker and its syncs.
    pub(crate) fn sync_latency(&self) -> Duration {
        self.lock().sync_latency.min(MAX_LATENCY)
    }

    /// Returns how long the current write has taken so far, if there is one.
    pub(crate) fn pending_write(&self) -> Option<Duration> {
        self.lock().writing_since.map(|since| since.elapsed())
    }

    /// Waits until the writes that are running or scheduled now have ended. Causes no write of its own.
    pub(crate) async fn wait_for_writes(&self) {
        let last_write = {
            let inner = self.lock();
            inner.started_writes + u64::from(inner.flush_scheduled)
        };
        // This cannot fail, because `self` holds the sender.
        let _ = self.ended_writes.subscribe().wait_for(|ended| *ended >= last_write).await;
    }

    fn lock(&self) -> MutexGuard<'_, LogInner> {
        self.inner.lock()
    }

    /// Applies `change` and schedules a flush. `change` runs under the lock, so changes keep their order.
    async fn change(&self, change: impl FnOnce(&mut LogInner)) -> io::Result<()> {
        let was_scheduled = {
            let mut inner = self.lock();
            if let Some(failure) = &inner.failure {
                return Err(io::Error::other(failure.clone()));
            }
            change(&mut inner);
            inner.writing_since.get_or_insert_with(Instant::now);
            std::mem::replace(&mut inner.flush_scheduled, true)
        };
        if !was_scheduled {
            let log = self.clone();
            self.worker.submit(Box::new(move || log.flush())).await;
        }
        Ok(())
    }

    /// Applies `change` and waits until it is durable.
    async fn change_and_sync(&self, change: impl FnOnce(&mut LogInner)) -> io::Result<()> {
        let (synced, result) = oneshot::channel();
        self.change(|inner| {
            change(inner);
            inner.waiters.push(SyncWaiter::Caller(synced));
        })
        .await?;
        result.await.map_err(|_| io::Error::other("the node stopped before its vote was synced"))?
    }

    /// Writes the pending changes to the store and syncs them. Runs as a background job on `worker`.
    fn flush(&self) {
        let (batch, waiters, acked, truncation, written_end) = {
            let mut inner = self.lock();
            inner.flush_scheduled = false;
            inner.started_writes += 1;
            let batch = std::mem::take(&mut inner.pending);
            let waiters = std::mem::take(&mut inner.waiters);
            (batch, waiters, inner.acked_state(), inner.truncation.take(), inner.tail.end)
        };
        let result = self.write(batch, acked, truncation);
        let failure = {
            let mut inner = self.lock();
            inner.sync_latency = inner.writing_since.map_or(Duration::ZERO, |since| since.elapsed());
            inner.writing_since = inner.flush_scheduled.then(Instant::now);
            match &result {
                Ok(()) => inner.tail.mark_written(written_end),
                Err(error) => inner.failure = Some(format!("the metadata store failed permanently: {error}")),
            }
            inner.failure.clone()
        };
        for waiter in waiters {
            let outcome = failure.clone().map_or(Ok(()), |failure| Err(io::Error::other(failure)));
            match waiter {
                SyncWaiter::Append(flushed) => flushed.io_completed(outcome),
                // The caller may have stopped waiting because the node is shutting down.
                SyncWaiter::Caller(synced) => drop(synced.send(outcome)),
            }
        }
        self.ended_writes.send_modify(|ended| *ended += 1);
    }

    /// Writes and syncs `batch`, then updates `hard_state`. If `batch` truncates the log, rewinds `hard_state` first.
    fn write(
        &self,
        batch: StoreBatch,
        acked: AckedState,
        truncation: Option<Option<LogIdOf<Types>>>,
    ) -> io::Result<()> {
        let mut hard_state = self.hard_state.lock();
        if let Some(last) = truncation {
            hard_state.rewind(last)?;
        }
        self.store.write(batch)?;
        self.store.sync()?;
        hard_state.advance(acked)
    }

    /// Reads as many stored entries as fit in one AppendEntries request. The first entry may exceed the size limit.
    async fn read_store_limited(&self, from: u64, until: u64) -> io::Result<Vec<EntryOf<Types>>> {
        let store = Arc::clone(&self.store);
        self.worker
            .call(move || {
                let mut entries = Vec::new();
                let mut bytes = 0;
                for index in from..until {
                    let Some(value) = store.read(Table::Log, &index.to_be_bytes())? else { break };
                    bytes += value.len();
                    if bytes > MAX_RAFT_APPEND_BYTES && !entries.is_empty() {
                        break;
                    }
                    entries.push(parse_entry(&value)?);
                }
                Ok(entries)
            })
            .await
    }

    /// Reads all entries in `from..until` from the store.
    async fn read_store(&self, from: u64, until: u64) -> io::Result<Vec<EntryOf<Types>>> {
        let store = Arc::clone(&self.store);
        self.worker
            .call(move || {
                let mut entries = Vec::new();
                let mut next = from;
                while next < until {
                    let first = next.to_be_bytes();
                    let last = (until - 1).to_be_bytes();
                    let rows = store.scan(Table::Log, &first..=&last, MAX_RAFT_READ_ENTRIES)?;
                    if rows.is_empty() {
                        break;
                    }
                    for (_, value) in rows {
                        let entry = parse_entry(&value)?;
                        next = entry.log_id.index() + 1;
                        entries.push(entry);
                    }
                }
                Ok(entries)
            })
            .await
    }
}

impl LogInner {
    /// Returns the vote and log end that will be durable once the pending batch is synced.
    fn acked_state(&self) -> AckedState {
        AckedState { vote: self.vote, last: self.last }
    }

    /// Adds `vote` to the pending batch.
    fn set_vote(&mut self, vote: &VoteOf<Types>) {
        self.vote = Some(*vote);
        self.pending.put(Table::HardState, VOTE_KEY, codec::encode_vote(vote).encode_to_vec());
    }

    /// Returns whether the term and the candidate of `vote` are durable already, and the store has not failed since.
    fn has_synced_candidate(&self, vote: &VoteOf<Types>) -> bool {
        self.failure.is_none() && self.synced_vote.is_some_and(|synced| synced.leader_id == vote.leader_id)
    }
}

fn read_message<M: Message + Default>(store: &dyn Store, key: &[u8]) -> io::Result<Option<M>> {
    let Some(value) = store.read(Table::HardState, key)? else { return Ok(None) };
    M::decode(value.as_slice()).map(Some).map_err(io::Error::from)
}

pub(crate) fn parse_entry(value: &[u8]) -> io::Result<EntryOf<Types>> {
    codec::decode_entry(proto::Entry::decode(value)?)
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<EntryOf<Types>>, io::Error> {
        let from = match range.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let until = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let (tail_start, recent) = {
            let inner = self.lock();
            (inner.tail.start(), inner.tail.range(from, until))
        };
        if from >= tail_start {
            return Ok(recent);
        }
        let mut entries = self.read_store(from, until.min(tail_start)).await?;
        entries.extend(recent);
        Ok(entries)
    }

    /// Returns as many entries as fit in one append request. A single entry may exceed the limit.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<EntryOf<Types>>, io::Error> {
        let (tail_start, recent) = {
            let inner = self.lock();
            (inner.tail.start(), inner.tail.limited_range(start, end))
        };
        if start >= tail_start { Ok(recent) } else { self.read_store_limited(start, end.min(tail_start)).await }
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        Ok(self.lock().vote)
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let inner = self.lock();
        Ok(LogState { last_purged_log_id: inner.purged, last_log_id: inner.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        // openraft saves a vote a second time when its candidate has won, to mark it as committed. Waiting for that
        // write would delay the first entry of the term by one sync on the leader, and then by one on each follower.
        //
        // The mark can wait for the next write, because Raft requires only the term and the candidate to be durable
        // (figure 2 of the Raft paper). If a power loss drops the mark:
        // - The node still rejects every earlier term and candidate, because openraft compares those before the mark.
        //   The only request that it no longer rejects is the winner's own vote request, which it may safely grant.
        // - A leader restarts as it does with the mark, because `enable_leader_restore` is off. It must win a later
        //   term, so it cannot write two different entries with the same id.
        // - No acknowledged entry is lost, because each append waits for its own sync, which includes the mark.
        // - The hard state is not ahead of the store, because `flush` writes the mark to the store first.
        let is_only_a_mark = self.lock().has_synced_candidate(vote);
        if is_only_a_mark || Mutant::VoteNotSynced.is_enabled() {
            self.lock().set_vote(vote);
            return Ok(());
        }

        self.change_and_sync(|inner| inner.set_vote(vote)).await?;
        self.lock().synced_vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        // Save the commit index with the next write. If a crash loses it, some entries are just applied later.
        let mut inner = self.lock();
        inner.committed = committed;
        if let Some(id) = &committed {
            inner.pending.put(Table::HardState, COMMITTED_KEY, codec::encode_log_id(id).encode_to_vec());
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<Types>>, io::Error> {
        Ok(self.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.change(|inner| {
            for entry in entries {
                let value = codec::encode_entry(entry.clone()).encode_to_vec();
                inner.last = Some(entry.log_id());
                inner.tail.push(entry, value.len());
                inner.pending.put(Table::Log, inner.tail.last_key(), value);
            }
            inner.waiters.push(SyncWaiter::Append(flushed));
        })
        .await
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        // No separate sync is needed, because later appends are synced after the truncation, in order.
        self.change(|inner| {
            let end = last.map_or(0, |id| id.index() + 1);
            inner.last = inner.last.min(last); // the log may already be shorter
            inner.truncation = Some(inner.truncation.map_or(inner.last, |truncation| truncation.min(inner.last)));
            inner.tail.truncate(end);
            inner.pending.delete_range(Table::Log, end.to_be_bytes(), u64::MAX.to_be_bytes());
        })
        .await
    }

    async fn purge(&mut self, up_to: LogIdOf<Types>) -> Result<(), io::Error> {
        self.change(|inner| {
            let start = up_to.index() + 1;
            inner.purged = Some(up_to);
            inner.last = inner.last.max(Some(up_to));
            inner.tail.purge(start);
            inner.pending.put(Table::HardState, PURGED_KEY, codec::encode_log_id(&up_to).encode_to_vec());
            inner.pending.delete_range(Table::Log, 0_u64.to_be_bytes(), start.to_be_bytes());
        })
        .await
    }
}

/// A cache of the newest log entries: all unwritten ones, plus older ones up to a size limit.
#[derive(Default)]
struct LogTail {
    entries: VecDeque<(EntryOf<Types>, usize)>,
    /// The index after the last entry.
    end: u64,
    /// Entries before this index are in the store.
    written_end: u64,
    bytes: usize,
}

impl LogTail {
    /// Creates an empty cache that starts after `last`, the last entry in the store.
    fn after(last: Option<LogIdOf<Types>>) -> Self {
        let end = last.map_or(0, |id| id.index() + 1);
        Self { end, written_end: end, ..Self::default() }
    }

    fn start(&self) -> u64 {
        self.end - self.entries.len() as u64
    }

    fn last_key(&self) -> [u8; 8] {
        (self.end - 1).to_be_bytes()
    }

    fn push(&mut self, entry: EntryOf<Types>, bytes: usize) {
        if self.entries.is_empty() {
            self.end = entry.index();
        }
        assert_eq!(entry.index(), self.end, "a new entry should directly follow the end of the Raft log");
        self.entries.push_back((entry, bytes));
        self.end += 1;
        self.bytes += bytes;
    }

    fn range(&self, from: u64, until: u64) -> Vec<EntryOf<Types>> {
        self.between(from, until).map(|(entry, _)| entry.clone()).collect()
    }

    /// Returns the first entries in `from..until`, up to the size limit of an append request.
    fn limited_range(&self, from: u64, until: u64) -> Vec<EntryOf<Types>> {
        let mut bytes = 0;
        let fits = |(position, (_, size)): &(usize, &(_, usize))| {
            bytes += size;
            *position == 0 || bytes <= MAX_RAFT_APPEND_BYTES
        };
        self.between(from, until).enumerate().take_while(fits).map(|(_, (entry, _))| entry.clone()).collect()
    }

    fn between(&self, from: u64, until: u64) -> impl Iterator<Item = &(EntryOf<Types>, usize)> {
        let start = self.start();
        let offset = |index: u64| usize::try_from(index.clamp(start, self.end) - start).unwrap_or(usize::MAX);
        let from = offset(from);
        let until = offset(until);
        self.entries.range(from..until.max(from))
    }

    /// Marks the entries before `end` as written, then evicts written entries until the cache fits its size limit.
    fn mark_written(&mut self, end: u64) {
        self.written_end = end.min(self.end);
        while self.bytes > MAX_RAFT_TAIL_BYTES && self.start() < self.written_end {
            self.evict_first();
        }
    }

    fn truncate(&mut self, end: u64) {
        while self.end > end && !self.entries.is_empty() {
            self.end -= 1;
            self.bytes -= self.entries.pop_back().map_or(0, |(_, bytes)| bytes);
        }
        self.end = self.end.min(end);
        self.written_end = self.written_end.min(end);
    }

    fn purge(&mut self, start: u64) {
        while self.start() < start && !self.entries.is_empty() {
            self.evict_first();
        }
        self.end = self.end.max(start);
    }

    fn evict_first(&mut self) {
        self.bytes -= self.entries.pop_front().map_or(0, |(_, bytes)| bytes);
    }
}
