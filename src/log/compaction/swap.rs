//! The last stage of a compaction pass, which replaces the source segments with the cleaned segment.
//!
//! ```text
//!   .cleaned, durable ──stage──▶ .swap ──sync──▶ sources .deleted, indexes renamed ──▶ .log.swap becomes .log
//!                                  │
//!  crash before: delete .cleaned   │ crash after: `SegmentDir::complete_swaps` finishes the swap (idempotent)
//! ```
//!
//! Once `.log.swap` is durable, it takes precedence over its source segments until it is renamed to `.log`. A
//! truncation deletes all staged swaps before it changes any segment.

use std::sync::Arc;

use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::Offset;
use crate::log::segment::Segment;
use crate::log::segment::dir::{CLEANED, FileKind, SWAP, SegmentDir};
use crate::log::segment::scan::BatchScanner;
use crate::log::{DeletedFiles, Log, LogError};

/// A compacted segment that is ready to replace its source segments.
pub struct CleanedSegment {
    segment: Segment,
    /// The base offsets of the source segments.
    bases: Vec<Offset>,
    next: Offset,
    generation: u64,
    dir: Option<SegmentDir>,
}

impl CleanedSegment {
    pub(super) fn new(segment: Segment, bases: Vec<Offset>, next: Offset, generation: u64) -> Self {
        Self { segment, bases, next, generation, dir: None }
    }

    fn base(&self) -> Offset {
        self.segment.base()
    }

    /// Renames the segment's indexes and then its log file. So if the log file was renamed, the indexes were too.
    fn rename(&self, from: &SegmentDir, to: &SegmentDir) -> Result<(), LogError> {
        let aborted = self.segment.has_aborted().then_some(FileKind::TxnIndex);
        let indexes = [FileKind::OffsetIndex, FileKind::TimeIndex].into_iter().chain(aborted);
        indexes
            .chain([FileKind::Log])
            .try_for_each(|kind| to.rename(&from.file_path(self.base(), kind), &to.file_path(self.base(), kind)))
    }

    /// Makes the `.swap` files durable. Blocks on disk I/O, so do not call this while holding the log's mutex.
    pub fn sync(&self) -> Result<(), LogError> {
        self.dir.as_ref().map_or(Ok(()), SegmentDir::sync)
    }
}

impl Log {
    /// Renames a cleaned segment to `.swap`. Call `sync` on the segment next, and then `finish_swap`. Returns `false`
    /// if the source segments have changed.
    pub(crate) fn stage_swap(&mut self, cleaned: &mut CleanedSegment) -> Result<bool, LogError> {
        self.check_usable()?;

        // The pass ran without the log's mutex. If a truncation or retention has removed records since, this segment
        // would bring them back.
        let from = self.dir.with_suffix(CLEANED);
        if self.find_sources(cleaned).is_none() {
            FileKind::SEGMENT.into_iter().try_for_each(|kind| from.remove(cleaned.base(), kind))?;
            return Ok(false);
        }

        self.guard_write(|log| {
            // Delete earlier producer snapshots: a replay from one could miss a removed marker and leave its
            // transaction open.
            log.remove_snapshots(|at| at < cleaned.next)?;

            // Register the swap before the renames, so that a truncation deletes the files even if only some were
            // renamed.
            let to = log.dir.with_suffix(SWAP);
            log.staged.push(cleaned.base());
            cleaned.rename(&from, &to)?;
            cleaned.dir = Some(log.dir.clone());
            Ok(true)
        })
    }

    /// Replaces the source segments with the `.swap` segment, and returns the replaced files for deletion.
    /// Cancels the swap and returns `None` if the source segments have changed.
    pub(crate) fn finish_swap(&mut self, cleaned: CleanedSegment) -> Result<Option<DeletedFiles>, LogError> {
        self.check_usable()?;

        // Check again, because the mutex was released while the directory was synced.
        let Some(index) = self.find_sources(&cleaned) else {
            self.cancel_swap()?;
            return Ok(None);
        };

        // The `.log.swap` file is renamed last, because recovery finishes the swap only while it exists. The first
        // source needs no deletion, because that rename replaces it.
        self.guard_removal(|log| {
            log.swaps += 1;
            let mut replaced = DeletedFiles::new(&log.dir);
            for base in &cleaned.bases[1..] {
                for kind in FileKind::SEGMENT {
                    replaced.add(log.dir.mark_deleted(*base, kind)?);
                }
            }
            let from = log.dir.with_suffix(SWAP);
            cleaned.rename(&from, &log.dir)?;
            log.staged.retain(|base| *base != cleaned.base());

            // Evict the compacted range: it may hold aborted records that the new transaction index no longer lists.
            log.tail.evict_before(cleaned.next);
            log.segments.splice(index..index + cleaned.bases.len(), [cleaned.segment]);
            log.dir_changes += 1;
            Ok(Some(replaced))
        })
    }

    /// Deletes the pending `.swap` files, so that the next startup cannot install them over a log that has changed.
    pub(crate) fn cancel_swap(&mut self) -> Result<(), LogError> {
        self.guard_removal(Self::drop_staged)
    }

    /// Returns the index of the first source segment, or `None` if any source is missing, changed or still active.
    fn find_sources(&self, cleaned: &CleanedSegment) -> Option<usize> {
        if self.generation != cleaned.generation {
            return None;
        }
        let index = self.segments.iter().position(|segment| segment.base() == cleaned.base())?;
        let after = index + cleaned.bases.len();
        let bases = self.segments.get(index..after)?.iter().map(Segment::base);
        let next = self.segments.get(after)?.base();
        (bases.eq(cleaned.bases.iter().copied()) && next == cleaned.next).then_some(index)
    }

    /// Deletes all `.swap` files. Call this before modifying a segment that a `.swap` file would replace.
    pub(in crate::log) fn drop_staged(&mut self) -> Result<(), LogError> {
        let swaps = self.dir.with_suffix(SWAP);
        for base in std::mem::take(&mut self.staged) {
            for kind in FileKind::SEGMENT {
                swaps.remove(base, kind)?;
            }
            self.dir_changes += 1;
        }
        Ok(())
    }
}

impl SegmentDir {
    /// Completes the swaps that a crash interrupted. Deletes the swapped segments' offset and time indexes, so that
    /// recovery rebuilds them.
    pub(in crate::log) fn complete_swaps(&self, staged: &[(Offset, FileKind)]) -> Result<(), LogError> {
        let swaps = self.with_suffix(SWAP);

        // A log file is staged after its indexes, so only a `.log.swap` file shows that a swap was ready. Without one,
        // the sources are untouched or the swap is already complete.
        for (base, _) in staged.iter().copied().filter(|(_, kind)| *kind == FileKind::Log) {
            let has_aborted = staged.contains(&(base, FileKind::TxnIndex)); // false if the index was already renamed
            self.complete_swap(&swaps, base, has_aborted)?;
        }
        for &(base, kind) in staged {
            swaps.remove(base, kind)?; // delete leftover index files; the `.log.swap` files were renamed above
        }
        self.sync()
    }

    fn complete_swap(&self, swaps: &Self, base: Offset, has_aborted: bool) -> Result<(), LogError> {
        // The file's name gives only the first source. Its last batch, which compaction always keeps, shows where the
        // last source ended.
        let path = swaps.file_path(base, FileKind::Log);
        let file = self.disk.open(&path, OpenMode::Read).map_err(LogError::io(&path))?;
        let size = file.len().map_err(LogError::io(&path))?;
        let mut scan = BatchScanner::new(Arc::clone(&file), 0, size);
        let mut next = base;
        while let Some(header) = scan.header().map_err(LogError::io(&path))? {
            let header = header.map_err(|defect| {
                let path = path.clone();
                let position = scan.position();
                LogError::Corrupt { path, position, reason: defect.to_string() }
            })?;
            next = header.next_offset();
            scan.skip(&header);
        }

        // The active segment is never a source, so a segment starts where the sources end. If none does, the last
        // batch's offset is damaged, and segments that were not compacted would be deleted.
        let segments = self.list_files()?.logs;
        let replaced: Vec<Offset> = segments.iter().copied().filter(|other| *other > base && *other < next).collect();
        if !replaced.is_empty() && !segments.contains(&next) {
            return Err(LogError::corrupt(
                &path,
                size,
                &format!("no segment starts at offset {next}, where this one ends"),
            ));
        }

        // The crash may have come between the renames, so each of these indexes can belong to the old or the new
        // segment.
        for kind in [FileKind::OffsetIndex, FileKind::TimeIndex] {
            self.remove(base, kind)?;
        }

        // Rename the log file last. Until then, another crash makes the next start repeat all of these steps.
        for source in replaced {
            FileKind::SEGMENT.into_iter().try_for_each(|kind| self.remove(source, kind))?;
        }
        if has_aborted {
            self.rename(&swaps.file_path(base, FileKind::TxnIndex), &self.file_path(base, FileKind::TxnIndex))?;
        }
        self.rename(&path, &self.file_path(base, FileKind::Log))
    }
}
