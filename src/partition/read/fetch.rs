//! Serves consumer fetches on the leader and its followers (KIP-392), and offset lookups on the leader.
//!
//! Consumers read up to the high watermark. `read_committed` consumers read up to the last stable offset and also get a
//! list of aborted transactions. Offsets below the local start are left to `partition/tiering/read.rs`.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::watch::Watches;
use crate::base::clock::WallMillis;
use crate::base::disk::{File, truncated_error};
use crate::base::executor::Worker;
use crate::base::fair_queue::Turn;
use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::base::read_origin::FileOwner;
use crate::log::{
    AbortedSearch, LogEpochEnd, LogError, LogRead, LogSlice, ReadLocation, ReadOutcome, ReadRequest, SearchStep,
    TimestampMatch, TimestampSearch,
};
use crate::partition::effects::PostUnlock;
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::tiering::cache::{RemoteRange, Requester};
use crate::partition::tiering::lookup::EpochSearch;
use crate::partition::{PartitionError, TrafficKind, Watch};
use crate::record::AbortedTransaction;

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

/// The part of a fetch that needs the store, which runs after the partition's lock is released.
#[derive(Clone, Copy)]
pub(crate) struct RemoteRead {
    pub range: RemoteRange,
    /// The consumer's last fetched epoch, if only the segment list can show whether its log has diverged.
    pub epoch_in_list: Option<LeaderEpoch>,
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
    /// The start that clients see, which may be in the store.
    pub log_start: Offset,
    /// The point where the consumer's log diverges from this log. If set, no records are returned.
    pub diverging: Option<LogEpochEnd>,
    /// The follower from which the consumer should read instead. If set, no records are returned.
    pub preferred_replica: Option<NodeId>,
    pub is_from_follower: bool,
    /// Whether the fetch has needed a segment or a transaction index, which it may have had to open.
    pub(crate) has_used_files: bool,
    /// Set if the fetch needs the store. Only the leader can then serve it, and no records do not mean that none exist.
    pub(crate) remote: Option<Box<RemoteRead>>,
    pub(crate) partition: Arc<Partition>,
    /// The version of the log when the fetch started.
    pub(crate) version: u64,
    /// The parameters of the fetch. Once the size of the records is known, `max_bytes` is that size.
    pub(crate) spec: FetchSpec,
    /// Set if the records and the search were dropped, so that `complete` must read the partition again.
    is_postponed: bool,
}

impl FetchResult {
    /// Returns the offset up to which a consumer with this isolation level may read.
    pub(crate) fn readable_end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark,
            Isolation::ReadCommitted => self.last_stable_offset,
        }
    }

    /// Returns whether a reader that has got no records need not read again until its watch is woken. The cache of
    /// remote records wakes only a limited number of readers, so one that needs the store cannot rely on that.
    pub(crate) fn can_rely_on_watch(&self) -> bool {
        self.spec.offset >= self.readable_end(self.spec.isolation) && self.remote.is_none()
    }

    /// Returns whether a disk lookup is pending, in which case a worker must call `complete`.
    pub(crate) fn is_incomplete(&self) -> bool {
        matches!(self.records, ReadLocation::Cold(_)) || !self.search.is_empty() || self.is_postponed
    }

    /// Drops the records and their files, and leaves the whole read to `complete`. Any number of reads can wait for a
    /// disk, so they must hold nothing while they wait.
    pub(crate) fn postpone(&mut self) {
        self.clear_records(self.spec.offset);
        self.is_postponed = true;
    }

    /// Starts a postponed read again. The replica's role is checked again too, because its log may have changed.
    fn resume(mut self) -> Result<Self, PartitionError> {
        if !std::mem::take(&mut self.is_postponed) {
            return Ok(self);
        }
        match self.partition.begin_fetch(&self.spec, None, self.is_from_follower) {
            Ok((LogRead::Memory(slice), fetched)) => Ok(Self { records: ReadLocation::Memory(slice), ..fetched }),
            Ok((LogRead::File(read), fetched)) => Ok(Self { records: ReadLocation::Cold(read), ..fetched }),
            // Callers confirm this error before they report it, so it is left to the next fetch.
            Err(PartitionError::OffsetOutOfRange) => Ok(self),
            Err(error) => Err(error),
        }
    }

    /// Prepares records that were only measured for sending. If that needs disk I/O, the result becomes incomplete.
    pub(crate) fn select_records(&mut self) {
        let placeholder = ReadLocation::Memory(LogSlice::empty(self.log_start));
        self.records = match std::mem::replace(&mut self.records, placeholder) {
            ReadLocation::Measured(read, _) => read.try_select(),
            records => records,
        };
    }

    /// Locates uncached records and looks up aborted transactions. Blocks on disk I/O.
    pub fn complete(mut self) -> Result<Self, PartitionError> {
        self = self.resume()?;
        if let ReadLocation::Measured(read, _) | ReadLocation::Cold(read) = self.records {
            self.records = read.locate().map_err(|error| self.partition.on_read_failed(self.version, error))?;
        }
        let until = match &self.records {
            ReadLocation::Memory(slice) => slice.next,
            ReadLocation::File(_, next) => *next,
            ReadLocation::Measured(..) | ReadLocation::Cold(_) => {
                unreachable!("`locate` should have resolved the read to a position in a file")
            }
        };
        if self.search.is_empty() {
            return Ok(self);
        }
        let search = std::mem::take(&mut self.search);
        let aborted = search.run(until);

        // Compaction may have removed an aborted transaction from its index after its records were read, and retention
        // may have deleted an index. The records are then withheld, and the next fetch reads the changed log.
        let is_outdated = {
            let state = self.partition.lock();
            let may_have_raced = aborted.is_err() && !state.log.is_unchanged_since(self.version);
            may_have_raced || !state.log.is_search_current(&search)
        };
        if is_outdated {
            self.clear_records(self.spec.offset);
            return Ok(self);
        }
        self.aborted = aborted.map_err(|error| self.partition.on_read_failed(self.version, error))?;
        Ok(self)
    }

    /// Runs `read`, such as [`Self::complete`], on the worker of the partition's disk, on behalf of `owner`. The result
    /// holds no records or files while it waits, so `read` must complete it.
    ///
    /// Principals take turns, so that one with many connections cannot queue ahead of all others on a slow disk.
    pub async fn run_on_reader(
        mut self,
        owner: &Owner,
        read: impl FnOnce(Self) -> Result<Self, PartitionError> + Send + 'static,
    ) -> Result<Self, PartitionError> {
        let reader = self.partition.reader();
        self.postpone();
        let turns = self.partition.read_turns();
        let _turn = turns.wait_for_turn(owner).await;
        // A cancelled caller releases its turn, so its job must not run either.
        reader.compute(move || read(self)).await
    }

    /// Replaces the records with the advice to fetch `offset` from `follower`.
    pub(crate) fn redirect(&mut self, offset: Offset, follower: NodeId) {
        self.clear_records(offset);
        self.preferred_replica = Some(follower);
    }

    /// Drops the records that were found at `offset`, and releases their files.
    pub(crate) fn clear_records(&mut self, offset: Offset) {
        self.records = ReadLocation::Memory(LogSlice::empty(offset));
        self.search = AbortedSearch::default();
        self.is_postponed = false;
    }

    /// Reads the records into memory if that needs no disk I/O, and returns whether it did.
    pub(crate) fn try_load(&mut self) -> bool {
        self.select_records();
        self.read_range(<dyn File>::read_at_cached).is_ok() && !self.is_incomplete()
    }

    /// Reads the records into memory. Blocks on disk I/O.
    pub(crate) fn load(self) -> Result<Self, PartitionError> {
        let mut fetched = self.complete()?;
        if let Err(error) = fetched.read_range(<dyn File>::read_at) {
            fetched.partition.on_read_error(fetched.version, &error);
            return Err(PartitionError::Storage(error.to_string()));
        }
        Ok(fetched)
    }

    fn read_range(&mut self, read: fn(&dyn File, &mut [u8], u64) -> io::Result<usize>) -> io::Result<()> {
        let ReadLocation::File(range, next) = &self.records else { return Ok(()) };
        let mut buffer = vec![0; range.length];
        let size = range.length;
        if read(&*range.file, &mut buffer, range.position)? < size {
            return Err(truncated_error());
        }
        self.records = ReadLocation::Memory(LogSlice { size, parts: vec![buffer.into()], next: *next });
        Ok(())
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
        self.fetch_from_replica(spec, watch, false, &Owner::CLUSTER)
    }

    /// Like [`Self::fetch`], but a follower serves the fetch too if `allows_follower` is set. Reads from the store
    /// take the turns of `owner`.
    pub(crate) fn fetch_from_replica(
        &self,
        spec: &FetchSpec,
        watch: Option<&Arc<Watch>>,
        allows_follower: bool,
        owner: &Owner,
    ) -> Result<FetchResult, PartitionError> {
        self.traffic.add(TrafficKind::FetchRequests, 1);
        let located = self
            .begin_fetch(spec, watch, allows_follower)
            .and_then(|(reading, fetched)| self.finish_locate(reading, fetched))
            .and_then(|fetched| self.finish_remote_read(fetched, spec, Requester { owner, watch }));
        located.inspect_err(|_| self.traffic.add(TrafficKind::FailedFetchRequests, 1))
    }

    /// Validates a fetch and locates its records under the lock. The records are read after the lock is released.
    pub(super) fn begin_fetch(
        &self,
        spec: &FetchSpec,
        watch: Option<&Arc<Watch>>,
        allows_follower: bool,
    ) -> Result<(LogRead, FetchResult), PartitionError> {
        let mut state = self.lock();
        let state = &mut *state;
        if let Some(watch) = watch {
            state.watch_list(spec.isolation).arm(watch);
        }
        let follower_epoch = allows_follower.then(|| state.follower_epoch_for(spec)).flatten();
        let is_from_follower = follower_epoch.is_some();
        state.has_follower_readers |= is_from_follower;
        let leader_epoch = || Ok::<_, PartitionError>(state.role.as_leader(state.leader_hint)?.leader_epoch());
        let leader_epoch = follower_epoch.map_or_else(leader_epoch, Ok)?;
        check_epoch(spec.leader_epoch, leader_epoch)?;

        // The local start follows the start with a delay, so the log may still have records that were deleted.
        let start = state.start();
        if spec.offset < start {
            return Err(PartitionError::OffsetOutOfRange);
        }

        let mut diverging = None;
        let mut epoch_in_list = None;
        if let Some(epoch) = spec.last_fetched_epoch {
            match state.find_epoch_end(epoch) {
                EpochSearch::Done(Some(end)) => diverging = check_divergence(epoch, spec.offset, end),
                EpochSearch::Done(None) => return Err(PartitionError::OffsetOutOfRange),
                EpochSearch::NeedsSegmentList => epoch_in_list = Some(epoch),
            }
        }
        let needs_store = epoch_in_list.is_some() || (diverging.is_none() && spec.offset < state.log.log_start());
        let range = if needs_store { state.remote_range(self, leader_epoch) } else { None };

        let bug = if is_from_follower { Mutant::FollowerServesUncommitted } else { Mutant::ReadUncommitted };
        let limit = match bug.is_enabled() {
            true => state.log.log_end(),
            false => state.read_limit(spec.isolation),
        };
        let fetched = FetchResult {
            records: ReadLocation::Memory(LogSlice::empty(spec.offset)),
            aborted: Vec::new(),
            search: AbortedSearch::default(),
            high_watermark: state.role.high_watermark(),
            last_stable_offset: state.last_stable_offset(),
            log_start: start,
            diverging,
            preferred_replica: None,
            is_from_follower,
            has_used_files: false,
            remote: range.map(|range| Box::new(RemoteRead { range, epoch_in_list })),
            partition: self.to_arc(),
            version: state.log.version(),
            spec: *spec,
            is_postponed: false,
        };
        // R7: an offset between the high watermark and the log end is valid, but has nothing to read yet.
        let is_early = spec.offset > limit && spec.offset <= state.log.log_end();
        let is_left_to_store = range.is_some_and(|it| !(it.local_start..=state.log.log_end()).contains(&spec.offset));
        if diverging.is_some() || is_early || is_left_to_store {
            return Ok((LogRead::Memory(LogSlice::empty(spec.offset)), fetched));
        }
        state.maintenance.used = true;
        let request =
            ReadRequest { from: spec.offset, until: limit, max_bytes: spec.max_bytes, at_least_one: spec.at_least_one };
        let located = state.locate(&request, spec.isolation);
        let (reading, search) = located.map_err(|error| self.on_locked_read_failed(error))?;
        let has_used_files = matches!(reading, LogRead::File(_)) || !search.is_empty();
        Ok((reading, FetchResult { search, has_used_files, ..fetched }))
    }

    /// Finds where the requested records are stored in the log, without reading them.
    pub(super) fn finish_locate(
        &self,
        reading: LogRead,
        mut fetched: FetchResult,
    ) -> Result<FetchResult, PartitionError> {
        let records = reading.try_locate().map_err(|error| self.on_read_failed(fetched.version, error))?;
        if matches!(&records, ReadLocation::Memory(slice) if slice.size == 0) {
            fetched.search = AbortedSearch::default(); // no records, so nothing to filter
        }
        if !matches!(records, ReadLocation::Cold(_)) {
            fetched.spec.max_bytes = records.size();
        }
        Ok(FetchResult { records, ..fetched })
    }

    /// Reads records from the log without holding the partition lock. `version` is the version of the log when
    /// `reading` was prepared.
    pub(crate) fn finish_read(&self, reading: LogRead, version: u64) -> Result<ReadOutcome, PartitionError> {
        reading.try_read().map_err(|error| self.on_read_failed(version, error))
    }

    /// Returns a follower that matches `filter` and can serve `offset`, if this replica is the leader.
    pub(crate) fn find_follower(&self, offset: Offset, filter: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        self.lock().role.as_leader(None).ok()?.followers_with(offset).find(|node| filter(*node))
    }

    /// Returns the leader epoch, or an error if this replica is not the leader.
    pub(crate) fn require_leader(&self) -> Result<LeaderEpoch, PartitionError> {
        let state = self.lock();
        Ok(state.role.as_leader(state.leader_hint)?.leader_epoch())
    }

    /// Returns the start and its leader epoch, for ListOffsets(EARLIEST). The epoch of a remote record may be unknown.
    pub(crate) fn earliest_offset(&self) -> Result<(Offset, LeaderEpoch), PartitionError> {
        let state = self.lock();
        let leader_epoch = state.role.as_leader(state.leader_hint)?.leader_epoch();
        let start = state.start();
        let local_epoch = state.log.epoch_at(start).unwrap_or(leader_epoch);
        let range = state.remote_range(self, leader_epoch);
        drop(state);
        Ok((start, range.map_or(local_epoch, |range| self.find_start_epoch(&range))))
    }

    /// Returns the offset for ListOffsets(LATEST). Fails if this leader is cut off and may have been replaced.
    pub fn latest_offset(&self, isolation: Isolation) -> Result<(Offset, LeaderEpoch), PartitionError> {
        let state = self.lock();
        let leader = state.active_leader(self, self.context.now())?;
        let latest = leader.latest_offset()?;
        let latest = latest.min(state.read_limit(isolation).max(state.start()));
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
        let start = state.start();
        let search = state.log.search_timestamp_from(start, target);
        let search = search.map_err(|error| self.on_locked_read_failed(error))?;
        Ok((search, state.read_limit(isolation)))
    }

    /// Finds the first record that a consumer may read and whose timestamp is at least `target`, on behalf of `owner`.
    ///
    /// A search keeps files open, and any number of searches can wait. It therefore opens them only once it has a turn,
    /// and keeps that turn until it ends.
    pub async fn find_timestamp(
        &self,
        target: WallMillis,
        isolation: Isolation,
        owner: &Owner,
    ) -> Result<Option<TimestampMatch>, PartitionError> {
        loop {
            // This fails on a follower, so a client learns of a new leader even if this disk hangs and grants no turns.
            let range = self.remote_range()?;
            if let Some(range) = &range
                && let Some(found) = Box::pin(self.search_remote(range, target, owner)).await?
            {
                return Ok(Some(found));
            }

            let log_dir = self.log_dir();
            let reader = self.reader();
            let turns = self.decoding_turns();
            let turn = turns.wait_for_turn(owner).await;
            let (search, end) = self.search_timestamp(target, isolation)?;

            // If the local start has advanced since the store was searched, neither search covers the offsets between.
            if self.remote_range()?.map(|it| it.local_start) > range.map(|it| it.local_start) {
                continue;
            }

            // The log may have moved during the wait. The turn and the worker must belong to the disk with the files,
            // or a disk that hangs could use up those of a healthy one.
            if self.log_dir() == log_dir {
                let found = self.run_search(search, reader, turn, owner).await?;
                return Ok(found.filter(|found| found.offset < end));
            }
        }
    }

    /// Runs a search in short jobs, so that other clients' jobs run in between. It stops when the future is dropped.
    async fn run_search(
        &self,
        search: TimestampSearch,
        reader: Arc<dyn Worker>,
        turn: Turn,
        owner: &Owner,
    ) -> Result<Option<TimestampMatch>, PartitionError> {
        let version = search.version;
        // The turn travels with the files, because a queued job keeps them open even if its caller has been cancelled.
        let mut held = (search, turn);
        loop {
            let partition = self.to_arc();
            let read = move || match held.0.step() {
                Ok(step) => Ok((held, step)),
                Err(error) => Err(partition.on_read_failed(version, error)),
            };
            let (rest, step) = reader.compute(read).await?;
            held = rest;

            match step {
                SearchStep::Done(found) => return Ok(found),
                SearchStep::More => {}
                SearchStep::Compressed(batch) => {
                    let found = self.context.decompression().compute(owner, move || batch.search()).await;
                    if let Some(found) = found.map_err(|error| self.on_read_failed(version, error))? {
                        return Ok(Some(found));
                    }
                }
            }
        }
    }

    /// Returns the largest record timestamp in the local log.
    pub fn max_timestamp(&self) -> Result<Option<WallMillis>, PartitionError> {
        let mut state = self.lock();
        let state = &mut *state;
        state.active_leader(self, self.context.now())?;
        Ok(state.log.max_timestamp())
    }

    /// Answers OffsetForLeaderEpoch with the largest epoch at or below `epoch` and that epoch's end offset. If `epoch`
    /// is older than all epochs in the log, the returned offset is only an upper bound on where `epoch` ended.
    ///
    /// Fails with `RemotePending` while it loads the segment list, which only an old epoch needs.
    pub fn epoch_end(
        &self,
        current: Option<LeaderEpoch>,
        epoch: LeaderEpoch,
    ) -> Result<Option<LogEpochEnd>, PartitionError> {
        let state = self.lock();
        let leader_epoch = state.role.as_leader(state.leader_hint)?.leader_epoch();
        check_epoch(current, leader_epoch)?;
        let found = state.find_epoch_end(epoch);
        let range = state.remote_range(self, leader_epoch);
        drop(state);

        match found {
            EpochSearch::Done(end) => Ok(end),
            EpochSearch::NeedsSegmentList => {
                let range = range.ok_or(PartitionError::RemoteUnavailable)?;
                self.find_remote_epoch_end(&range, epoch, Requester { owner: &Owner::CLUSTER, watch: None }).map(Some)
            }
        }
    }

    /// Handles OffsetForLeaderEpoch for an epoch of another topic, whose records differ from the start of the log on.
    /// The result has this log's first epoch, because the consumer stores it in its new position.
    pub(crate) fn foreign_epoch_end(&self, current: Option<LeaderEpoch>) -> Result<LogEpochEnd, PartitionError> {
        let state = self.lock();
        let leader_epoch = state.role.as_leader(state.leader_hint)?.leader_epoch();
        check_epoch(current, leader_epoch)?;
        let epoch = state.log.epochs().first().map_or(leader_epoch, |first| first.epoch);
        Ok(LogEpochEnd { epoch, end: state.start() })
    }

    /// Returns the log end, the start of the leader epoch and the followers' log ends, or `None` on a follower.
    pub(crate) fn replication_progress(&self) -> Option<(Offset, Offset, FollowerEnds)> {
        let state = self.lock();
        Some(state.role.as_leader(state.leader_hint).ok()?.progress())
    }

    /// Like `replication_progress`, but also returns `None` while the partition is locked, as by a hung write.
    pub(crate) fn try_replication_progress(&self) -> Option<(Offset, Offset, FollowerEnds)> {
        let state = self.state.try_lock().ok()?;
        Some(state.role.as_leader(state.leader_hint).ok()?.progress())
    }

    /// Returns the log size in bytes, for DescribeLogDirs.
    pub fn size(&self) -> u64 {
        self.lock().log.size()
    }

    /// Like `size`, but returns `None` while the partition is locked, as by a hung write.
    pub(crate) fn try_size(&self) -> Option<u64> {
        Some(self.state.try_lock().ok()?.log.size())
    }
}

impl PartitionInner {
    /// Returns the leader epoch if this replica is a follower that may serve the fetch. See replication rule R13.
    ///
    /// A follower never reports that an offset is out of range or has diverged. A consumer would then reset its
    /// position, although the follower may only be behind. The consumer is sent back to the leader instead.
    fn follower_epoch_for(&self, spec: &FetchSpec) -> Option<LeaderEpoch> {
        let Role::Following(follower) = &self.role else { return None };
        let is_in_log = (self.log.log_start().max(self.start())..=self.log.log_end()).contains(&spec.offset);
        let matches = |epoch| match self.find_epoch_end(epoch) {
            EpochSearch::Done(Some(end)) => check_divergence(epoch, spec.offset, end).is_none(),
            EpochSearch::Done(None) | EpochSearch::NeedsSegmentList => false,
        };
        follower.core.readable_epoch().filter(|_| is_in_log && spec.last_fetched_epoch.is_none_or(matches))
    }

    /// Wakes the consumers that wait on this follower, because it may no longer be allowed to serve them.
    pub(crate) fn wake_follower_readers(&mut self, effects: &mut PostUnlock) {
        if std::mem::take(&mut self.has_follower_readers) {
            self.wake_readers(effects);
        }
    }

    /// Returns the offset up to which a consumer with this isolation level may read.
    fn read_limit(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.role.high_watermark(),
            Isolation::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// Completes the produce requests and wakes the fetches that were waiting for the high watermark to advance.
    pub(crate) fn on_high_watermark(&mut self, committed: Offset, effects: &mut PostUnlock) {
        self.commit_waiters.on_high_watermark(committed, |writer| effects.reply(writer, Ok(())));
        self.watches.fire(effects);
        if self.producers.on_high_watermark(committed) {
            self.txn_watches.fire(effects);
        }
    }

    /// Wakes all fetches that are waiting for new records in this partition.
    pub(crate) fn wake_readers(&mut self, effects: &mut PostUnlock) {
        self.watches.fire(effects);
        self.txn_watches.fire(effects);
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
        let is_empty = matches!(&reading, LogRead::Memory(slice) if slice.size == 0);
        let search = match isolation {
            Isolation::ReadCommitted if !is_empty => self.log.search_aborted(request.from, reading.end())?,
            _ => AbortedSearch::default(),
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

/// Returns `end`, which is where `epoch` ends in our log, if a consumer that has read up to `offset` has diverged.
pub(crate) fn check_divergence(epoch: LeaderEpoch, offset: Offset, end: LogEpochEnd) -> Option<LogEpochEnd> {
    (end.epoch < epoch || end.end < offset).then_some(end)
}
