//! Finds the abort markers that a transaction index may lack after a crash, or because its file was lost.
//!
//! The producer replay adds their entries again. Without them, `read_committed` consumers would see aborted records.

use std::io;

use super::{LastShutdown, Recovery, RecoveryParams};
use crate::base::ids::Offset;
use crate::log::segment::Segment;
use crate::log::segment::dir::{FileKind, SegmentDir};
use crate::log::segment::scan::BatchScanner;
use crate::log::{LogError, TxnIndexCount};
use crate::record::{BatchHeader, TxnOutcome};

impl Recovery<'_> {
    /// Looks for a flushed segment that has lost its transaction index, or the end of it.
    ///
    /// Only a segment's batches show which entries its index needs, and scanning all segments would be slow. They are
    /// scanned only if there are fewer entries than the checkpoint counted.
    pub(super) fn find_unindexed_abort(&mut self) -> Result<(), LogError> {
        let RecoveryParams { shutdown, recovery_point, log_start, txn_indexes: saved } = self.params;
        let found = TxnIndexCount::of(&self.segments, log_start..recovery_point);
        let is_last_complete = shutdown != LastShutdown::CleanStop || found.in_last >= saved.in_last;
        if is_last_complete && found.sealed >= saved.sealed {
            return Ok(());
        }
        let flushed = self.segments.iter_mut().filter(|segment| segment.base() < recovery_point);
        let mut markers = flushed.map(|segment| find_abort(segment, self.dir));
        self.unindexed_abort = markers.find_map(Result::transpose).transpose()?;
        Ok(())
    }

    /// Remembers a transaction marker that may be missing from the transaction index of the segment at `index`.
    pub(super) fn note_marker(
        &mut self,
        index: usize,
        scan: &mut BatchScanner,
        header: &BatchHeader,
    ) -> io::Result<()> {
        let offset = header.base_offset;
        if offset >= self.params.recovery_point {
            self.first_marker.get_or_insert(offset);
            return Ok(());
        }
        // After a crash, the checkpoint's count does not cover the segment that was still growing.
        let is_uncounted = self.params.shutdown.may_have_lost_writes();
        if is_uncounted && may_be_unindexed_abort(&self.segments[index], scan, header)? {
            self.unindexed_abort = Some(self.unindexed_abort.map_or(offset, |earlier| earlier.min(offset)));
        }
        Ok(())
    }
}

/// Returns the offset of the first abort marker after a segment's transaction index ends. Stops at an invalid batch,
/// which validation reports.
fn find_abort(segment: &mut Segment, dir: &SegmentDir) -> Result<Option<Offset>, LogError> {
    let path = dir.file_path(segment.base(), FileKind::Log);
    let mut scan = BatchScanner::new(segment.open(dir)?, 0, segment.size());
    segment.release(true);
    while let Some(Ok(header)) = scan.header().map_err(LogError::io(&path))? {
        if may_be_unindexed_abort(segment, &mut scan, &header).map_err(LogError::io(&path))? {
            return Ok(Some(header.base_offset));
        }
        scan.skip(&header);
    }
    Ok(None)
}

fn may_be_unindexed_abort(segment: &Segment, scan: &mut BatchScanner, header: &BatchHeader) -> io::Result<bool> {
    if segment.has_aborted_from(header.base_offset) {
        return Ok(false);
    }
    Ok(match scan.marker(header)? {
        Ok(marker) => marker.is_some_and(|marker| marker.outcome == TxnOutcome::Abort),
        Err(_) => true,
    })
}
