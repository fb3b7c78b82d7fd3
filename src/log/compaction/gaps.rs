//! Finds how far a log has been compacted from its batches, for a log whose checkpoint is lost.
//!
//! Damage does not count as a gap, or a follower would discard the only intact copy of those records. After a damaged
//! header, the search goes on where a read can, which is at the next index entry. It may miss a gap before that entry,
//! but no follower can cross such a gap, because its read stops at the damage.
//!
//! The exception is a batch whose offset range has shrunk. That looks like a gap after it, and counts as one, because
//! a missed gap could bring deleted keys back.

use std::io;

use crate::base::disk::OpenMode;
use crate::base::ids::Offset;
use crate::log::index::OffsetEntry;
use crate::log::reader::describe_gap;
use crate::log::segment::Segment;
use crate::log::segment::dir::FileKind;
use crate::log::segment::scan::{BatchDefect, BatchScanner};
use crate::log::{Log, LogError};

/// The result of [`Log::find_last_gap`].
#[derive(Default)]
pub(crate) struct LastGap {
    /// The offset after the last one that has no record, or 0 if the log has no gap.
    pub end: Offset,
    /// The first damage that the search has met.
    pub damage: Option<LogError>,
}

impl Log {
    /// Reads the segments backwards until one of them has a gap. Blocks on disk I/O.
    pub(crate) fn find_last_gap(&self) -> Result<LastGap, LogError> {
        let mut found = LastGap::default();
        let segments: Vec<_> = self.segments_with_ends().filter(|(segment, end)| segment.base() < *end).collect();
        for (segment, end) in segments.into_iter().rev() {
            if let Some(gap_end) = self.find_last_gap_in(segment, end, &mut found.damage)? {
                found.end = gap_end;
                break;
            }
        }
        Ok(found)
    }

    fn find_last_gap_in(
        &self,
        segment: &Segment,
        end: Offset,
        damage: &mut Option<LogError>,
    ) -> Result<Option<Offset>, LogError> {
        let base = segment.base();
        let path = self.dir.file_path(base, FileKind::Log);
        let file = self.dir.open(base, FileKind::Log, OpenMode::Read)?;
        let scanner = BatchScanner::new(file, 0, segment.size());
        let mut search = SegmentSearch { scanner, base, end, expected: Some(base), gap_end: None, defect: None };

        if !search.read_to_end(None).map_err(LogError::io(&path))? {
            for entry in segment.read_offset_index(&self.dir)? {
                let position = u64::from(entry.position);
                let is_ahead = search.scanner.position() < position && position < segment.size();
                if is_ahead && search.read_to_end(Some(entry)).map_err(LogError::io(&path))? {
                    break;
                }
            }
        }

        if let Some((position, defect)) = search.defect {
            damage.get_or_insert_with(|| LogError::corrupt(&path, position, &defect));
        }
        Ok(search.gap_end)
    }
}

/// A search for gaps in the segment with the offsets `base..end`.
struct SegmentSearch {
    scanner: BatchScanner,
    base: Offset,
    end: Offset,
    /// The offset at which the next batch starts unless it follows a gap. It is unknown after a damaged header.
    expected: Option<Offset>,
    gap_end: Option<Offset>,
    /// The first defect, and its position in the file.
    defect: Option<(u64, BatchDefect)>,
}

impl SegmentSearch {
    /// Reads the batches from an index entry on, or from the start. Returns false if a damaged header has stopped it.
    fn read_to_end(&mut self, mut from: Option<OffsetEntry>) -> io::Result<bool> {
        if let Some(entry) = from {
            self.scanner.seek(u64::from(entry.position));
        }
        while let Some(header) = self.scanner.ordered_header(self.base..self.end)? {
            let header = match header {
                Ok(header) => header,
                Err(defect) => {
                    self.on_defect(defect);
                    return Ok(false);
                }
            };

            // No checksum covers the base offset, and this batch has no intact predecessor to compare it with.
            if from.take().is_some_and(|entry| entry.last_offset != header.last_offset()) {
                return Ok(false);
            }
            if self.expected.is_some_and(|expected| expected < header.base_offset) {
                self.gap_end = Some(header.base_offset);
            }

            // A batch keeps its offset range when compaction removes some of its records. Damage to the count or to
            // the range looks the same, so the checksum decides.
            if i64::from(header.count) != i64::from(header.last_offset_delta) + 1 {
                match self.scanner.verify(&header)? {
                    Ok(()) => self.gap_end = Some(header.next_offset()),
                    Err(defect) => self.on_defect(defect),
                }
            }

            // A read that starts after a corrupt batch skips it, so a gap that follows such a batch must be found too.
            self.expected = Some(header.next_offset());
            self.scanner.skip(&header);
        }

        // Compaction keeps a segment's last batch, so it never leaves a gap there.
        if let Some(last_end) = self.expected.filter(|last_end| *last_end < self.end) {
            self.on_defect(BatchDefect::Corrupt(describe_gap(last_end, self.end)));
        }
        Ok(true)
    }

    fn on_defect(&mut self, defect: BatchDefect) {
        self.defect.get_or_insert((self.scanner.position(), defect));
        self.expected = None;
    }
}
