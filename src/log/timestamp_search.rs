//! Finds the first record at or after a given timestamp.

use bytes::Bytes;

use super::index::{IndexLookup, TimeEntry};
use super::reader::{ReadRequest, SegmentView, Wait};
use super::segment::Segment;
use super::segment::scan::BatchScanner;
use super::{Log, LogError};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::record::check::MAX_STORED_EXPANDED_BYTES;
use crate::record::{Batch, BatchHeader, RecordError};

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
    candidates: Vec<(IndexLookup<TimeEntry>, SegmentView)>,
    /// The version of the log when the search was prepared.
    pub(crate) version: u64,
}

impl Log {
    /// Prepares a search for the first record whose timestamp is at least `target`.
    pub fn search_timestamp(&mut self, target: WallMillis) -> Result<TimestampSearch, LogError> {
        self.check_usable()?;
        let mut candidates = Vec::new();
        for index in 0..self.segments.len() {
            let segment = &mut self.segments[index];
            if segment.largest().is_none_or(|largest| largest.timestamp < target) {
                continue;
            }
            let base = segment.base();
            let times = segment.times().floor(&self.dir, |entry| entry.timestamp <= target)?;
            let from = times.resolved().flatten().map_or(base, |entry| entry.last_offset).max(self.log_start);
            candidates.push((times, self.view_at(index, &ReadRequest::all(from))?));
            if base >= self.log_start {
                break;
            }
        }
        Ok(TimestampSearch { target, log_start: self.log_start, candidates, version: self.version() })
    }

    /// Returns the largest timestamp in the log. Use `search_timestamp` to find its record.
    pub fn max_timestamp(&self) -> Option<WallMillis> {
        self.segments.iter().filter_map(Segment::largest).map(|largest| largest.timestamp).max()
    }
}

impl TimestampSearch {
    pub fn run(self) -> Result<Option<TimestampMatch>, LogError> {
        for (times, view) in &self.candidates {
            if let Some(found) = self.search(times, view)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn search(&self, times: &IndexLookup<TimeEntry>, view: &SegmentView) -> Result<Option<TimestampMatch>, LogError> {
        let time = times.find(Wait::Yes, |entry| entry.timestamp <= self.target).map_err(LogError::io(&view.path))?;
        let from = time.map_or(self.log_start, |entry| entry.last_offset.max(self.log_start));
        let Some((position, _)) = view.find_batch(from)? else {
            return Ok(None);
        };
        let mut scan = BatchScanner::new(view.file.clone(), position, view.size);
        while let Some(header) = scan.ordered_header(view.base..view.next).map_err(LogError::io(&view.path))? {
            let header = header.map_err(|defect| view.corrupt(scan.position(), defect))?;
            if header.max_timestamp >= self.target
                && header.next_offset() > self.log_start
                && let Some(found) = self.search_batch(view, &header, scan.position())?
            {
                return Ok(Some(found));
            }
            scan.skip(&header);
        }
        Ok(None)
    }

    fn search_batch(
        &self,
        view: &SegmentView,
        header: &BatchHeader,
        at: u64,
    ) -> Result<Option<TimestampMatch>, LogError> {
        let leader_epoch = header.leader_epoch;
        let mut bytes = vec![0; header.size()];
        let read = view.file.read_at(&mut bytes, at).map_err(LogError::io(&view.path))?;
        bytes.truncate(read);
        let batch = Batch::split_from(&mut Bytes::from(bytes)).map_err(|error| view.corrupt(at, error))?;
        batch.verify().map_err(|error| view.corrupt(at, error))?;
        let undecodable = |error: RecordError| {
            let reason = error.to_string();
            LogError::Undecodable { path: view.path.clone(), position: at, reason }
        };
        for record in batch.decode_records(MAX_STORED_EXPANDED_BYTES).map_err(undecodable)? {
            let record = record.map_err(undecodable)?;
            if record.timestamp >= self.target && record.offset >= self.log_start {
                return Ok(Some(TimestampMatch { offset: record.offset, timestamp: record.timestamp, leader_epoch }));
            }
        }
        Ok(None)
    }
}
