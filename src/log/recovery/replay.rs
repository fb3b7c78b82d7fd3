//! Passes the batch headers of a segment to the owner of the producer state.

use std::sync::Arc;

use crate::base::ids::Offset;
use crate::log::reader::SegmentView;
use crate::log::segment::Segment;
use crate::log::segment::scan::BatchScanner;
use crate::log::{Log, LogError, ProducerVisitor, ReadRequest};
use crate::record::AbortedTransaction;

/// The replay of the rest of one segment. It needs neither the log nor its lock.
pub(crate) struct SegmentReplay {
    pub(super) view: SegmentView,
    pub(super) from: Offset,
}

/// The result of a [`SegmentReplay`].
pub(crate) struct ReplayedSegment {
    from: Offset,
    /// The offset at which the next replay begins.
    pub next: Offset,
    pub(super) bytes: u64,
    /// A marker does not record where its transaction began. Only the visitor knows that, so the entries of the
    /// transaction index come from it.
    pub(super) aborted: Vec<AbortedTransaction>,
}

impl Log {
    /// Prepares to replay the segment that holds `from`. Returns `None` at the end of the log.
    pub(crate) fn begin_replay(&mut self, from: Offset) -> Result<Option<SegmentReplay>, LogError> {
        if from >= self.log_end {
            return Ok(None);
        }
        let view = self.view(&ReadRequest::all(from))?;
        Ok(Some(SegmentReplay { view, from }))
    }

    /// Indexes the aborts that a replay has found. Its visitor must have known all earlier producers.
    ///
    /// Recovery may have rebuilt the index without those. An abort is then missing or has too high a first offset, and
    /// `read_committed` consumers would get its earlier records.
    pub(crate) fn index_aborts(&mut self, replayed: &ReplayedSegment) -> Result<(), LogError> {
        if replayed.aborted.is_empty() {
            return Ok(());
        }
        self.check_usable()?;
        let index = self.segment_index(replayed.from);
        let end = self.segments.get(index + 1).map_or(self.log_end, Segment::base);
        if self.segments[index].base() == replayed.from && end == replayed.next {
            return self.segments[index].correct_aborted(&self.dir, &replayed.aborted);
        }

        // The replay has not seen all of this segment, so the existing entries must stay.
        replayed.aborted.iter().try_for_each(|transaction| self.add_aborted(*transaction))
    }
}

impl SegmentReplay {
    /// Blocks on disk I/O.
    pub(crate) fn run(self, visitor: &mut dyn ProducerVisitor) -> Result<ReplayedSegment, LogError> {
        let view = self.view;
        let mut replayed = ReplayedSegment { from: self.from, next: view.next, bytes: 0, aborted: Vec::new() };
        let Some((position, _)) = view.find_batch(self.from)? else { return Ok(replayed) };

        let mut scan = BatchScanner::new(Arc::clone(&view.file), position, view.size);
        while let Some(header) = scan.ordered_header(view.base..view.next).map_err(LogError::io(&view.path))? {
            let header = header.map_err(|defect| view.corrupt(scan.position(), defect))?;
            let marker = scan.marker(&header).map_err(LogError::io(&view.path))?;
            let marker = marker.map_err(|defect| view.corrupt(scan.position(), defect))?;
            replayed.aborted.extend(visitor.visit_batch(&header, marker));
            replayed.bytes += header.size() as u64;
            scan.skip(&header);
        }
        Ok(replayed)
    }
}
