//! Serves consumer fetches and offset lookups on the leader.
//!
//! Consumers read up to the high watermark. `read_committed` consumers read up to the last stable offset and also get a
//! list of aborted transactions.

use std::sync::Arc;

use bytes::Bytes;

use super::watch::Watches;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::mutants::Mutant;
use crate::log::{
    AbortedSearch, Log, LogEpochEnd, LogError, LogRead, LogSlice, ReadLocation, ReadOutcome, ReadRequest,
    TimestampSearch,
};
use crate::partition::effects::PostUnlock;
use crate::partition::state::{Partition, PartitionInner};
use crate::partition::{PartitionError, Traffic, TrafficKind, Watch};
use crate::record::AbortedTransaction;
use crate::wire::ErrorCode;

/// The log end offset of each follower of a partition.
type FollowerEnds = Vec<(NodeId, Offset)>;

/// The parameters of a consumer's fetch from one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchSpec {
    pub offset: Offset,
    pub max_bytes: usize,
    /// Whether to return the first batch even if it exceeds `max_bytes`.
    pub at_least_one: bool,
    /// The current leader epoch according to the consumer.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The epoch of the record before `offset`, if the consumer wants log divergence to be detected.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    pub isolation: Isolation,
}

/// A consumer's `isolation.level`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
}

/// The result of a fetch from one partition.
pub struct FetchResult {
    pub records: ReadLocation,
    /// The aborted transactions whose records a `read_committed` consumer must skip.
    pub aborted: Vec<AbortedTransaction>,
    /// A lookup of aborted transactions that needs disk I/O and is deferred until `complete` is called.
    search: AbortedSearch,
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start: Offset,
    /// The point where the consumer's log diverges from this log. If set, no records are returned.
    pub diverging: Option<LogEpochEnd>,
    /// The partition's counters, to which the caller adds the bytes that it sends.
    pub traffic: Arc<Traffic>,
}

impl FetchResult {
    /// Returns the offset up to which a consumer with this isolation level may read.
    pub(crate) fn readable_end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark,
            Isolation::ReadCommitted => self.last_stable_offset,
        }
    }

    /// Returns whether a disk lookup is pending, in which case a worker must call `complete`.
    pub(crate) fn is_incomplete(&self) -> bool {
        matches!(self.records, ReadLocation::Cold(_)) || !self.search.is_empty()
    }

    /// Locates uncached records and looks up aborted transactions. Blocks on disk I/O.
    pub fn complete(mut self) -> Result<Self, PartitionError> {
        if let ReadLocation::Cold(read) = self.records {
            self.records = read.locate()?;
        }
        let until = match &self.records {
            ReadLocation::Memory(slice) => slice.next,
            ReadLocation::File(_, next) => *next,
            ReadLocation::Cold(_) => unreachable!("`locate` should have resolved the read to a position in a file"),
        };
        self.aborted = std::mem::take(&mut self.search).run(until)?;
        Ok(self)
    }

    /// Reads the records into memory if that needs no disk I/O, and returns whether it did.
    pub(crate) fn try_load(&mut self) -> bool {
        let ReadLocation::File(range, next) = &self.records else { return !self.is_incomplete() };
        let mut buffer = vec![0; range.length];
        if range.file.read_at_cached(&mut buffer, range.position).is_ok_and(|size| size == range.length) {
            self.records =
                ReadLocation::Memory(LogSlice { size: range.length, parts: vec![buffer.into()], next: *next });
        }
        matches!(self.records, ReadLocation::Memory(_)) && !self.is_incomplete()
    }

    /// Reads the records into memory. Blocks on disk I/O.
    pub(crate) fn load(self) -> Result<Self, PartitionError> {
        let mut fetched = self.complete()?;
        if let ReadLocation::File(range, next) = &fetched.records {
            let mut buffer = vec![0; range.length];
            let size = range.length;
            if !range.file.read_at(&mut buffer, range.position).is_ok_and(|read| read == size) {
                return Err(PartitionError::Coordinator { code: ErrorCode::KafkaStorageError });
            }
            fetched.records = ReadLocation::Memory(LogSlice { size, parts: vec![buffer.into()], next: *next });
        }
        Ok(fetched)
    }

    /// Returns the batches and the next offset to read. The records must have been loaded.
    pub(crate) fn loaded(&self) -> (&[Bytes], Offset) {
        let ReadLocation::Memory(slice) = &self.records else { unreachable!("the records should have been loaded") };
        (&slice.parts, slice.next)
    }
}

impl Partition {
    /// Returns the records available now. `watch` is notified when more can be read or the leader changes.
    pub fn fetch(&self, spec: &FetchSpec, watch: Option<&Arc<Watch>>) -> Result<FetchResult, PartitionError> {
        self.traffic.add(TrafficKind::FetchRequests, 1);
        let located = self
            .begin_fetch(spec, watch)
            .and_then(|(reading, fetched, request)| self.finish_locate(reading, fetched, request, spec.isolation));
        located.inspect_err(|_| self.traffic.add(TrafficKind::FailedFetchRequests, 1))
    }

    /// Validates a fetch and locates its records under the lock. The records are read after the lock is released.
    fn begin_fetch(
        &self,
        spec: &FetchSpec,
        watch: Option<&Arc<Watch>>,
    ) -> Result<(LogRead, FetchResult, ReadRequest), PartitionError> {
        let mut state = self.lock();
        let state = &mut *state;
        if let Some(watch) = watch {
            state.watch_list(spec.isolation).arm(watch);
        }
        let leader = state.role.as_leader(state.leader_hint)?;
        check_epoch(spec.leader_epoch, leader.leader_epoch())?;
        let diverging = spec.last_fetched_epoch.map(|epoch| find_divergence(epoch, spec.offset, &state.log));
        let diverging = diverging.transpose()?.flatten();
        let limit = match Mutant::ReadUncommitted.is_enabled() {
            true => state.log.log_end(),
            false => state.read_limit(spec.isolation),
        };
        let fetched = FetchResult {
            records: ReadLocation::Memory(LogSlice::empty(spec.offset)),
            aborted: Vec::new(),
            search: AbortedSearch::default(),
            high_watermark: leader.high_watermark(),
            last_stable_offset: state.last_stable_offset(),
            log_start: state.log.log_start(),
            diverging,
            traffic: Arc::clone(&self.traffic),
        };
        let request =
            ReadRequest { from: spec.offset, until: limit, max_bytes: spec.max_bytes, at_least_one: spec.at_least_one };
        // R7: an offset between the high watermark and the log end is valid, but has nothing to read yet.
        let is_early = spec.offset > limit && spec.offset <= state.log.log_end();
        if diverging.is_some() || is_early {
            return Ok((LogRead::Memory(LogSlice::empty(spec.offset)), fetched, request));
        }
        state.maintenance.used = true;
        let (reading, search) = state.locate(&request, spec.isolation)?;
        Ok((reading, FetchResult { search, ..fetched }, request))
    }

    /// Finds where the requested records are stored in the log, without reading them.
    fn finish_locate(
        &self,
        mut reading: LogRead,
        mut fetched: FetchResult,
        mut request: ReadRequest,
        isolation: Isolation,
    ) -> Result<FetchResult, PartitionError> {
        loop {
            match reading.try_locate()? {
                ReadLocation::Memory(slice) if slice.is_compaction_gap(&request) => {
                    request.from = slice.next;
                    (reading, fetched.search) = self.lock().locate(&request, isolation)?;
                }
                records => {
                    if matches!(&records, ReadLocation::Memory(slice) if slice.size == 0) {
                        fetched.search = AbortedSearch::default(); // no records, so nothing to filter
                    }
                    return Ok(FetchResult { records, ..fetched });
                }
            }
        }
    }

    /// Reads records from the log without holding the partition lock. Skips segments that compaction has emptied.
    pub(crate) fn finish_read(
        &self,
        mut reading: LogRead,
        mut request: ReadRequest,
    ) -> Result<ReadOutcome, PartitionError> {
        loop {
            match reading.try_read()? {
                ReadOutcome::Ready(slice) if slice.is_compaction_gap(&request) => {
                    request.from = slice.next;
                    reading = self.lock().log.read(&request)?;
                }
                read => return Ok(read),
            }
        }
    }

    /// Returns the leader epoch, or an error if this replica is not the leader.
    pub(crate) fn require_leader(&self) -> Result<LeaderEpoch, PartitionError> {
        let state = self.lock();
        Ok(state.role.as_leader(state.leader_hint)?.leader_epoch())
    }

    /// Returns the log start offset and its leader epoch, for ListOffsets(EARLIEST).
    pub(crate) fn earliest_offset(&self) -> Result<(Offset, LeaderEpoch), PartitionError> {
        let state = self.lock();
        let leader = state.role.as_leader(state.leader_hint)?;
        let start = state.log.log_start();
        Ok((start, state.log.epoch_at(start).unwrap_or_else(|| leader.leader_epoch())))
    }

    /// Returns the offset for ListOffsets(LATEST). Fails if this leader is cut off and may have been replaced.
    pub fn latest_offset(&self, isolation: Isolation) -> Result<(Offset, LeaderEpoch), PartitionError> {
        let state = self.lock();
        let leader = state.active_leader(self, self.context.now())?;
        let latest = leader.latest_offset()?;
        let latest = latest.min(state.read_limit(isolation).max(state.log.log_start()));
        Ok((latest, leader.leader_epoch()))
    }

    /// Prepares a search, to run on a worker, for the first record with a timestamp of at least `target`. Also returns
    /// the offset up to which the consumer may read. The caller must ignore matches beyond that offset.
    pub fn search_timestamp(
        &self,
        target: WallMillis,
        isolation: Isolation,
    ) -> Result<(TimestampSearch, Offset), PartitionError> {
        let mut state = self.lock();
        state.active_leader(self, self.context.now())?;
        Ok((state.log.search_timestamp(target)?, state.read_limit(isolation)))
    }

    /// Returns the largest record timestamp in the log, for ListOffsets(MAX_TIMESTAMP).
    pub fn max_timestamp(&self) -> Result<Option<WallMillis>, PartitionError> {
        let mut state = self.lock();
        let state = &mut *state;
        state.active_leader(self, self.context.now())?;
        Ok(state.log.max_timestamp())
    }

    /// Answers OffsetForLeaderEpoch with the largest epoch at or below `epoch` and that epoch's end offset. If `epoch`
    /// is older than all epochs in the log, the returned offset is only an upper bound on where `epoch` ended.
    pub fn epoch_end(
        &self,
        current: Option<LeaderEpoch>,
        epoch: LeaderEpoch,
    ) -> Result<Option<LogEpochEnd>, PartitionError> {
        let state = self.lock();
        let leader = state.role.as_leader(state.leader_hint)?;
        check_epoch(current, leader.leader_epoch())?;
        Ok(state.log.epoch_end(epoch))
    }

    /// Returns the log end, the start of the leader epoch and the followers' log ends, or `None` on a follower.
    pub(crate) fn replication_progress(&self) -> Option<(Offset, Offset, FollowerEnds)> {
        let state = self.lock();
        Some(state.role.as_leader(state.leader_hint).ok()?.progress())
    }

    /// Returns the log size in bytes, for DescribeLogDirs.
    pub fn size(&self) -> u64 {
        self.lock().log.size()
    }
}

impl PartitionInner {
    /// Returns the offset up to which a consumer with this isolation level may read.
    fn read_limit(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.role.high_watermark(),
            Isolation::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// Completes the produce requests and wakes the fetches that were waiting for the high watermark to advance.
    pub(crate) fn on_high_watermark(&mut self, committed: Offset, after: &mut PostUnlock) {
        self.commit_waiters.on_high_watermark(committed, |writer| after.reply(writer, Ok(())));
        self.watches.fire(after);
        if self.producers.on_high_watermark(committed) {
            self.txn_watches.fire(after);
        }
    }

    /// Wakes all fetches that are waiting for new records in this partition.
    pub(crate) fn wake_readers(&mut self, after: &mut PostUnlock) {
        self.watches.fire(after);
        self.txn_watches.fire(after);
    }

    /// Returns the list in which a fetch waits for new records. Fetches blocked by an open transaction have a separate
    /// list, so that they are not woken every time the high watermark advances.
    fn watch_list(&mut self, isolation: Isolation) -> &mut Watches {
        let is_blocked = self.read_limit(isolation) < self.role.high_watermark();
        if is_blocked { &mut self.txn_watches } else { &mut self.watches }
    }

    /// Starts reading the requested records. For `read_committed`, also starts looking up aborted transactions.
    fn locate(&mut self, request: &ReadRequest, isolation: Isolation) -> Result<(LogRead, AbortedSearch), LogError> {
        let reading = self.log.locate(request)?;
        let search = match isolation {
            Isolation::ReadUncommitted => AbortedSearch::default(),
            Isolation::ReadCommitted => self.log.search_aborted(request.from, reading.end())?,
        };
        Ok((reading, search))
    }
}

fn check_epoch(requested: Option<LeaderEpoch>, current: LeaderEpoch) -> Result<(), PartitionError> {
    match requested {
        Some(epoch) if epoch < current => Err(PartitionError::FencedLeaderEpoch { current }),
        Some(epoch) if epoch > current => Err(PartitionError::UnknownLeaderEpoch { current }),
        _ => Ok(()),
    }
}

/// Returns where a consumer's log diverges from `log`, given the epoch of its last record before `offset`. Fails with
/// `OffsetOutOfRange` if `offset` is below the log start or `epoch` is newer than all epochs in the log.
fn find_divergence(epoch: LeaderEpoch, offset: Offset, log: &Log) -> Result<Option<LogEpochEnd>, PartitionError> {
    let end = log.epoch_end(epoch).filter(|_| offset >= log.log_start()).ok_or(PartitionError::OffsetOutOfRange)?;
    Ok((end.epoch < epoch || end.end < offset).then_some(end))
}
