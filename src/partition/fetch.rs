//! Reading: for consumers, from the leader, below the high watermark; for those that want only what was committed, up
//! to the first transaction that is open, and with a list of those that were given up.

use std::sync::Arc;

use super::post_unlock::PostUnlock;
use super::state::{Partition, State};
use super::watch::Watches;
use super::{PartitionError, Traffic, TrafficKind, Watch};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::mutants::Mutant;
use crate::log::{AbortedSearch, EpochEnd, Located, Log, LogError, Read, ReadRequest, Reading, Slice, TimestampSearch};
use crate::record::AbortedTransaction;

/// Where and how a consumer reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchFrom {
    pub offset: Offset,
    pub max_bytes: usize,
    /// One batch is given though it alone exceeds `max_bytes`.
    pub min_one: bool,
    /// The leader epoch that the consumer believes in.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The epoch of the record before `offset`, if the consumer wants to know whether its log diverged.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    pub isolation: Isolation,
}

/// How far a consumer may read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
}

/// What was found.
pub struct Fetched {
    pub records: Located,
    /// The transactions that were given up, for those who want only what was committed: they leave out their records.
    pub aborted: Vec<AbortedTransaction>,
    /// These are still to be looked up.
    search: AbortedSearch,
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start: Offset,
    /// The consumer's log and this one part here; then there are no records.
    pub diverging: Option<EpochEnd>,
    /// Where it is counted what of this is sent.
    pub traffic: Arc<Traffic>,
}

impl Fetched {
    /// How far a reader may read.
    pub fn readable_end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark,
            Isolation::ReadCommitted => self.last_stable_offset,
        }
    }

    /// Whether a worker must `complete` this: something has to be looked up on disk.
    pub fn is_incomplete(&self) -> bool {
        matches!(self.records, Located::Cold(_)) || !self.search.is_empty()
    }

    /// Looks up what is missing. Waits for the disk.
    pub fn complete(mut self) -> Result<Self, PartitionError> {
        if let Located::Cold(read) = self.records {
            self.records = read.locate()?;
        }
        let until = match &self.records {
            Located::Here(slice) => slice.next,
            Located::Stored(_, next) => *next,
            Located::Cold(_) => unreachable!("a worker has waited for it"),
        };
        self.aborted = std::mem::take(&mut self.search).run(until)?;
        Ok(self)
    }
}

impl Partition {
    /// Looks once. The watch, if there is one, fires when there is more, and when another replica leads.
    pub fn fetch(&self, from: &FetchFrom, watch: Option<&Arc<Watch>>) -> Result<Fetched, PartitionError> {
        self.traffic.add(TrafficKind::FetchRequests, 1);
        let located = self
            .begin_fetch(from, watch)
            .and_then(|(reading, fetched, request)| self.locate_on(reading, fetched, request, from.isolation));
        located.inspect_err(|_| self.traffic.add(TrafficKind::FailedFetchRequests, 1))
    }

    /// Finds out under the lock where the records are; they are read without it.
    fn begin_fetch(
        &self,
        from: &FetchFrom,
        watch: Option<&Arc<Watch>>,
    ) -> Result<(Reading, Fetched, ReadRequest), PartitionError> {
        let mut state = self.lock();
        let state = &mut *state;
        if let Some(watch) = watch {
            state.watch_for(from.isolation).arm(watch);
        }
        let leader = state.role.leading(state.leader_hint)?;
        check_epoch(from.leader_epoch, leader.leader_epoch())?;
        let diverging = from.last_fetched_epoch.map(|epoch| divergence(epoch, from.offset, &state.log));
        let diverging = diverging.transpose()?.flatten();
        let bound = match Mutant::ReadUncommitted.lives() {
            true => state.log.log_end(),
            false => state.bound(from.isolation),
        };
        let fetched = Fetched {
            records: Located::Here(Slice::empty(from.offset)),
            aborted: Vec::new(),
            search: AbortedSearch::default(),
            high_watermark: leader.high_watermark(),
            last_stable_offset: state.last_stable_offset(),
            log_start: state.log.log_start(),
            diverging,
            traffic: Arc::clone(&self.traffic),
        };
        let request =
            ReadRequest { from: from.offset, until: bound, bytes_max: from.max_bytes, at_least_one: from.min_one };
        // R7: between the high watermark and the log's end there is nothing to read yet, and nothing wrong.
        let is_early = from.offset > bound && from.offset <= state.log.log_end();
        if diverging.is_some() || is_early {
            return Ok((Reading::Here(Slice::empty(from.offset)), fetched, request));
        }
        state.maintenance.used = true;
        let (reading, search) = state.locate(&request, from.isolation)?;
        Ok((reading, Fetched { search, ..fetched }, request))
    }

    /// Like `read_on`, but only finds out where the records lie that are to be sent.
    fn locate_on(
        &self,
        mut reading: Reading,
        mut fetched: Fetched,
        mut request: ReadRequest,
        isolation: Isolation,
    ) -> Result<Fetched, PartitionError> {
        loop {
            match reading.located()? {
                Located::Here(slice) if slice.is_emptied(&request) => {
                    request.from = slice.next;
                    (reading, fetched.search) = self.lock().locate(&request, isolation)?;
                }
                records => {
                    if matches!(&records, Located::Here(slice) if slice.size == 0) {
                        fetched.search = AbortedSearch::default(); // nothing to read, nothing to leave out
                    }
                    return Ok(Fetched { records, ..fetched });
                }
            }
        }
    }

    /// Reads what was found, without the lock. Where compaction has left nothing in a segment, the next one is looked
    /// at.
    pub(super) fn read_on(&self, mut reading: Reading, mut request: ReadRequest) -> Result<Read, PartitionError> {
        loop {
            match reading.cached()? {
                Read::Ready(slice) if slice.is_emptied(&request) => {
                    request.from = slice.next;
                    reading = self.lock().log.read(&request)?;
                }
                read => return Ok(read),
            }
        }
    }

    /// ListOffsets(EARLIEST).
    pub fn earliest(&self) -> Result<(Offset, LeaderEpoch), PartitionError> {
        let state = self.lock();
        let leader = state.role.leading(state.leader_hint)?;
        let start = state.log.log_start();
        Ok((start, state.log.epoch_at(start).unwrap_or_else(|| leader.leader_epoch())))
    }

    /// ListOffsets(LATEST). Fails on a leader that is cut off, because the log may have grown elsewhere.
    pub fn latest(&self, isolation: Isolation) -> Result<(Offset, LeaderEpoch), PartitionError> {
        let state = self.lock();
        let leader = state.writable(self, self.context.now())?;
        let latest = leader.latest_offset()?;
        let latest = latest.min(state.bound(isolation).max(state.log.log_start()));
        Ok((latest, leader.leader_epoch()))
    }

    /// A search for the first record at or after a time, for a worker to run. It may find one that such a reader may
    /// not have yet, at or after the offset that comes with it.
    pub fn search_timestamp(
        &self,
        target: WallMillis,
        isolation: Isolation,
    ) -> Result<(TimestampSearch, Offset), PartitionError> {
        let mut state = self.lock();
        state.writable(self, self.context.now())?;
        Ok((state.log.search_timestamp(target)?, state.bound(isolation)))
    }

    /// The largest timestamp, for a search for the record that has it.
    pub fn max_timestamp(&self) -> Result<Option<WallMillis>, PartitionError> {
        let mut state = self.lock();
        let state = &mut *state;
        state.writable(self, self.context.now())?;
        Ok(state.log.max_timestamp())
    }

    /// OffsetForLeaderEpoch: the largest epoch here that is not above this one, and where it ends. Of an epoch older
    /// than all that is known here, it is known where it ended at the latest.
    pub fn epoch_end(
        &self,
        current: Option<LeaderEpoch>,
        epoch: LeaderEpoch,
    ) -> Result<Option<EpochEnd>, PartitionError> {
        let state = self.lock();
        let leader = state.role.leading(state.leader_hint)?;
        check_epoch(current, leader.leader_epoch())?;
        Ok(state.log.epoch_end(epoch))
    }

    /// How many bytes the log has, for DescribeLogDirs.
    pub fn size(&self) -> u64 {
        self.lock().log.size()
    }
}

impl State {
    /// How far a reader may read.
    fn bound(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.role.high_watermark(),
            Isolation::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// Everything below this offset is committed: tells those who have waited for it.
    pub(super) fn on_high_watermark(&mut self, committed: Offset, after: &mut PostUnlock) {
        self.writers.on_high_watermark(committed, |writer| after.answer(writer, Ok(())));
        self.watches.fire(after);
        if self.producers.on_high_watermark(committed) {
            self.held_up.fire(after);
        }
    }

    /// Tells all readers that there is something new here.
    pub(super) fn tell_readers(&mut self, after: &mut PostUnlock) {
        self.watches.fire(after);
        self.held_up.fire(after);
    }

    /// The list of watches for a reader that has come to its end.
    fn watch_for(&mut self, isolation: Isolation) -> &mut Watches {
        let is_held_up = self.bound(isolation) < self.role.high_watermark();
        if is_held_up { &mut self.held_up } else { &mut self.watches }
    }

    /// Begins to read, and to look for the transactions that such a reader must know of.
    fn locate(&mut self, request: &ReadRequest, isolation: Isolation) -> Result<(Reading, AbortedSearch), LogError> {
        let reading = self.log.locate(request)?;
        let search = match isolation {
            Isolation::ReadUncommitted => AbortedSearch::default(),
            Isolation::ReadCommitted => self.log.search_aborted(request.from, reading.end())?,
        };
        Ok((reading, search))
    }
}

fn check_epoch(theirs: Option<LeaderEpoch>, current: LeaderEpoch) -> Result<(), PartitionError> {
    match theirs {
        Some(epoch) if epoch < current => Err(PartitionError::FencedLeaderEpoch { current }),
        Some(epoch) if epoch > current => Err(PartitionError::UnknownLeaderEpoch { current }),
        _ => Ok(()),
    }
}

/// Where the log of a consumer that last read a record of this epoch, just before `offset`, diverges from this one.
/// That is unknown before this log's start, and for an epoch later than all in it.
fn divergence(epoch: LeaderEpoch, offset: Offset, log: &Log) -> Result<Option<EpochEnd>, PartitionError> {
    let end = log.epoch_end(epoch).filter(|_| offset >= log.log_start()).ok_or(PartitionError::OffsetOutOfRange)?;
    Ok((end.epoch < epoch || end.end < offset).then_some(end))
}
