//! Finds how far a log has been compacted from its batches, for a log whose checkpoint is lost.

use crate::base::disk::OpenMode;
use crate::base::ids::Offset;
use crate::log::segment::Segment;
use crate::log::segment::dir::FileKind;
use crate::log::segment::scan::BatchScanner;
use crate::log::{Log, LogError};

impl Log {
    /// Returns the offset after the last one that has no record, or 0 if the log has no gap. Reads the segments
    /// backwards until it finds a gap, so it blocks on disk I/O.
    pub(crate) fn find_last_gap_end(&self) -> Result<Offset, LogError> {
        let segments: Vec<_> = self.segments_with_ends().collect();
        for (segment, end) in segments.into_iter().rev() {
            if let Some(gap_end) = self.find_last_gap_end_in(segment, end)? {
                return Ok(gap_end);
            }
        }
        Ok(Offset(0))
    }

    fn find_last_gap_end_in(&self, segment: &Segment, end: Offset) -> Result<Option<Offset>, LogError> {
        let base = segment.base();
        if base == end {
            return Ok(None);
        }
        let path = self.dir.file_path(base, FileKind::Log);
        let file = self.dir.open(base, FileKind::Log, OpenMode::Read)?;
        let mut scan = BatchScanner::new(file, 0, segment.size());
        let mut expected = base;
        let mut gap_end = None;
        while let Some(header) = scan.ordered_header(base..end).map_err(LogError::io(&path))? {
            let header = header.map_err(|defect| LogError::corrupt(&path, scan.position(), &defect))?;

            // A batch keeps its offset range when compaction removes some of its records.
            let lacks_records = header.count <= header.last_offset_delta;
            if lacks_records {
                gap_end = Some(header.next_offset());
            } else if expected < header.base_offset {
                gap_end = Some(header.base_offset);
            }
            expected = header.next_offset();
            scan.skip(&header);
        }
        Ok(if expected < end { Some(end) } else { gap_end })
    }
}
