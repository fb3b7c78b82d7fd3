//! Finds the first record at or after a given timestamp.
//!
//! A search may have to decode every batch of a segment, because a header's largest timestamp is not always validated.
//! It therefore runs in steps of bounded size, and leaves each compressed batch to the caller.

use std::collections::VecDeque;
use std::path::PathBuf;

use bytes::Bytes;

use super::index::{IndexLookup, TimeEntry};
use super::reader::{ReadRequest, SegmentView, Wait};
use super::segment::Segment;
use super::segment::scan::BatchScanner;
use super::{Log, LogError};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::record::check::MAX_STORED_EXPANDED_BYTES;
use crate::record::{Batch, BatchHeader, Codec, RecordError};

/// The number of bytes after which a step starts no further batch. Most searches end within one index interval.
const MAX_STEP_BYTES: u64 = if cfg!(test) { 512 } else { 1 << 20 };

/// The record that a timestamp search found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimestampMatch {
    pub offset: Offset,
    pub timestamp: WallMillis,
    pub leader_epoch: LeaderEpoch,
}

/// A timestamp search, which a worker runs without holding the partition mutex.
pub struct TimestampSearch {
    target: WallMillis,
    /// The log start offset. Earlier records are deleted and never match.
    log_start: Offset,
    /// The segments to search, oldest first. Usually this is only the first segment that reaches the target timestamp.
    /// If part of that segment is below the log start offset, the next segment that reaches the target is added.
    candidates: VecDeque<(IndexLookup<TimeEntry>, SegmentView)>,
    /// The position in the first candidate at which the next step continues, if an earlier step has begun there.
    position: Option<u64>,
    /// The version of the log when the search was prepared.
    pub(crate) version: u64,
}

/// The result of one step of a search.
pub enum SearchStep {
    Done(Option<TimestampMatch>),
    /// The search needs another step.
    More,
    /// The caller must search this batch. If it has no match, the search needs another step.
    Compressed(Box<CandidateBatch>),
}

/// A batch whose header indicates that it may contain the record. Its checksum has been verified.
pub struct CandidateBatch {
    batch: Batch,
    target: WallMillis,
    log_start: Offset,
    path: PathBuf,
    position: u64,
}

impl Log {
    /// Prepares a search for the first record whose timestamp is at least `target`.
    pub fn search_timestamp(&mut self, target: WallMillis) -> Result<TimestampSearch, LogError> {
        self.search_timestamp_from(self.log_start, target)
    }

    /// Like [`Self::search_timestamp`], but also treats the records before `start` as deleted.
    pub(crate) fn search_timestamp_from(
        &mut self,
        start: Offset,
        target: WallMillis,
    ) -> Result<TimestampSearch, LogError> {
        self.check_usable()?;
        let log_start = self.log_start.max(start.min(self.log_end));
        let mut candidates = VecDeque::new();
        for index in 0..self.segments.len() {
            let segment = &mut self.segments[index];
            if segment.largest().is_none_or(|largest| largest.timestamp < target) {
                continue;
            }
            let base = segment.base();
            let times = segment.times().floor(&self.dir, |entry| entry.timestamp <= target)?;
            let from = times.resolved().flatten().map_or(base, |entry| entry.last_offset).max(log_start);
            candidates.push_back((times, self.view_at(index, &ReadRequest::all(from))?));
            if base >= log_start {
                break;
            }
        }
        Ok(TimestampSearch { target, log_start, candidates, position: None, version: self.version() })
    }

    /// Returns the largest timestamp in the log. Use `search_timestamp` to find its record.
    pub fn max_timestamp(&self) -> Option<WallMillis> {
        self.segments.iter().filter_map(Segment::largest).map(|largest| largest.timestamp).max()
    }
}

impl TimestampSearch {
    /// Runs the whole search on this thread, however long it takes. A broker uses `Partition::find_timestamp`.
    pub fn run(mut self) -> Result<Option<TimestampMatch>, LogError> {
        loop {
            match self.step()? {
                SearchStep::Done(found) => return Ok(found),
                SearchStep::More => {}
                SearchStep::Compressed(batch) => {
                    if let Some(found) = batch.search()? {
                        return Ok(Some(found));
                    }
                }
            }
        }
    }

    /// Continues the search for about `MAX_STEP_BYTES`. Blocks on disk I/O, but never decompresses.
    pub(crate) fn step(&mut self) -> Result<SearchStep, LogError> {
        let Some((times, view)) = self.candidates.front() else { return Ok(SearchStep::Done(None)) };
        let start = match self.position {
            Some(position) => position,
            None => self.find_start(times, view)?,
        };

        let mut scan = BatchScanner::new(view.file.clone(), start, view.size);
        while let Some(header) = scan.ordered_header(view.base..view.next).map_err(LogError::io(&view.path))? {
            let position = scan.position();
            let header = header.map_err(|defect| view.corrupt(position, defect))?;
            scan.skip(&header);
            self.position = Some(scan.position());

            if header.max_timestamp >= self.target && header.next_offset() > self.log_start {
                let batch = self.read_batch(view, &header, position)?;
                if !matches!(header.attributes.codec(), Ok(Codec::None)) {
                    return Ok(SearchStep::Compressed(Box::new(batch)));
                }
                if let Some(found) = batch.search()? {
                    return Ok(SearchStep::Done(Some(found)));
                }
            }
            if scan.position() - start >= MAX_STEP_BYTES {
                return Ok(SearchStep::More);
            }
        }

        self.candidates.pop_front();
        self.position = None;
        Ok(if self.candidates.is_empty() { SearchStep::Done(None) } else { SearchStep::More })
    }

    /// Returns the position of the first batch to look at in a segment, or the segment's end if there is none.
    fn find_start(&self, times: &IndexLookup<TimeEntry>, view: &SegmentView) -> Result<u64, LogError> {
        let time = times.find(Wait::Yes, |entry| entry.timestamp <= self.target).map_err(LogError::io(&view.path))?;
        let from = time.map_or(self.log_start, |entry| entry.last_offset.max(self.log_start));
        Ok(view.find_batch(from)?.map_or(view.size, |(position, _)| position))
    }

    fn read_batch(&self, view: &SegmentView, header: &BatchHeader, position: u64) -> Result<CandidateBatch, LogError> {
        let mut bytes = vec![0; header.size()];
        let read = view.file.read_at(&mut bytes, position).map_err(LogError::io(&view.path))?;
        bytes.truncate(read);
        let batch = Batch::split_from(&mut Bytes::from(bytes)).map_err(|error| view.corrupt(position, error))?;
        batch.verify().map_err(|error| view.corrupt(position, error))?;
        Ok(CandidateBatch { batch, target: self.target, log_start: self.log_start, path: view.path.clone(), position })
    }
}

impl CandidateBatch {
    /// Returns the first matching record. Decompresses the batch if needed, but does no I/O.
    pub(crate) fn search(&self) -> Result<Option<TimestampMatch>, LogError> {
        let leader_epoch = self.batch.header().leader_epoch;
        let undecodable = |error: RecordError| {
            let reason = error.to_string();
            LogError::Undecodable { path: self.path.clone(), position: self.position, reason }
        };
        for record in self.batch.decode_records(MAX_STORED_EXPANDED_BYTES).map_err(undecodable)? {
            let record = record.map_err(undecodable)?;
            if record.timestamp >= self.target && record.offset >= self.log_start {
                return Ok(Some(TimestampMatch { offset: record.offset, timestamp: record.timestamp, leader_epoch }));
            }
        }
        Ok(None)
    }
}
