//! Drives a compaction pass through its stages, one step at a time, and reads its source segments.
//!
//! A pass holds no reference to its log except the partition directory. Its output becomes part of the log only when
//! the log swaps it in (`swap.rs`).

use std::ops::ControlFlow;
use std::sync::Arc;

use super::key_scan::KeyScan;
use super::rewrite::Rewrite;
use super::{CleanedSegment, CleanerInput, DirtyRange};
use crate::base::disk::{File, OpenMode};
use crate::base::ids::Offset;
use crate::log::index::Index;
use crate::log::reader::describe_gap;
use crate::log::segment::dir::{FileKind, SegmentDir};
use crate::log::segment::scan::BatchScanner;
use crate::log::{Log, LogError, LogOptions};
use crate::record::{AbortedTransaction, Batch, BatchHeader};

/// The number of bytes that one compaction step reads, or decompresses, before it returns to the caller. Both count,
/// because a batch of a few kilobytes can expand to hundreds of megabytes, and other logs wait for the step.
pub(super) const STEP_BYTES: u64 = 4 << 20;

/// Whether a scan continues after a batch, and if so, to how many bytes the visitor expanded the batch.
pub(super) type Visited = ControlFlow<(), u64>;

/// A compaction pass in progress.
pub struct Compaction {
    pub(super) reader: SourceReader,
    pub(super) input: CleanerInput,
    pub(super) options: LogOptions,
    pub(super) generation: u64,
    stage: CompactionStage,
}

enum CompactionStage {
    KeyScan(Box<KeyScan>),
    Rewrite(Box<Rewrite>),
    Done { cleaned_to: Offset },
}

/// The result of one step of a compaction pass.
pub enum CompactionStep {
    /// The step read and wrote `bytes` bytes, and more work remains.
    More { bytes: u64 },
    /// A cleaned segment is ready. The caller must swap it into the log, and may continue only if the swap succeeds.
    Swap(Box<CleanedSegment>),
    /// The pass has finished, and the log is compacted up to `cleaned_to`. This offset may not have advanced.
    Done { cleaned_to: Offset },
}

impl Log {
    /// Starts a compaction pass. The caller must first checkpoint the recovery point durably. Recovery takes any
    /// defect above it for a torn write, and must not truncate the log because of a segment that this pass replaces.
    ///
    /// The log must not have changed since `dirty` was chosen.
    pub(crate) fn begin_compaction(&mut self, dirty: &DirtyRange, input: CleanerInput) -> Result<Compaction, LogError> {
        self.check_usable()?;

        // The sources include the clean segments, because dirty records supersede theirs too. Segments past `until` are
        // left out, because they could be truncated during the pass.
        let sources = self.segments_with_ends().filter(|(_, next)| *next <= dirty.until);
        let sources = sources.map(|(segment, next)| SourceSegment {
            base: segment.base(),
            next,
            size: segment.size(),
            has_aborted: segment.has_aborted(),
        });
        let sources = sources.collect();
        let reader = SourceReader { dir: self.dir.clone(), sources, open_file: None };
        let keys = KeyScan::new(&reader, dirty, &input);
        let stage = CompactionStage::KeyScan(Box::new(keys));

        // Raise this before any record is removed. A pass can swap in some segments and then fail, and a truncation
        // below this offset must still know that records may be missing.
        self.cleaning_to = self.cleaning_to.max(dirty.until);
        Ok(Compaction { reader, input, options: self.options, generation: self.generation, stage })
    }

    /// Returns whether a failed step of `pass` shows that this log is damaged.
    ///
    /// A pass changes the log's version itself, so this check looks at the file instead. It must still be part of the
    /// log, which rules out the pass's own output and the segments that were deleted or moved in the meantime.
    pub(crate) fn is_source_damaged(&self, pass: &Compaction, error: &LogError) -> bool {
        let (LogError::Io { path, .. } | LogError::Corrupt { path, .. }) = error else { return false };
        let has_file = |base: Offset| FileKind::SEGMENT.into_iter().any(|kind| self.dir.file_path(base, kind) == *path);
        let is_log_file = self.segments.iter().any(|segment| has_file(segment.base()));
        let was_truncated = self.generation != pass.generation;
        error.is_damage() && is_log_file && !was_truncated && self.check_usable().is_ok()
    }
}

impl Compaction {
    /// Runs one step of the pass. Blocks on disk I/O.
    pub fn step(&mut self) -> Result<CompactionStep, LogError> {
        self.reader.dir.check()?;
        match &mut self.stage {
            CompactionStage::KeyScan(keys) => {
                let bytes = keys.step(&mut self.reader)?;
                if let Some(end) = keys.end() {
                    let stage = std::mem::replace(&mut self.stage, CompactionStage::Done { cleaned_to: end });
                    let CompactionStage::KeyScan(keys) = stage else {
                        unreachable!("the compaction pass should still be in its key scan stage")
                    };
                    if end > keys.start() {
                        self.stage = CompactionStage::Rewrite(Box::new(Rewrite::new(*keys, end)));
                    }
                }
                Ok(CompactionStep::More { bytes })
            }
            CompactionStage::Rewrite(rewrite) => {
                let step = rewrite.step(&mut self.reader, &self.input, &self.options, self.generation)?;
                if let CompactionStep::Done { cleaned_to } = step {
                    self.stage = CompactionStage::Done { cleaned_to };
                }
                Ok(step)
            }
            CompactionStage::Done { cleaned_to } => Ok(CompactionStep::Done { cleaned_to: *cleaned_to }),
        }
    }

    /// Aborts a failed pass and deletes its temporary files.
    pub fn abort(self) -> Result<(), LogError> {
        match self.stage {
            CompactionStage::Rewrite(rewrite) => rewrite.abort(&self.reader),
            CompactionStage::KeyScan(_) | CompactionStage::Done { .. } => Ok(()),
        }
    }
}

/// A segment to compact, as it was when the pass started or when the pass swapped it in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SourceSegment {
    pub base: Offset,
    pub next: Offset,
    pub size: u64,
    pub has_aborted: bool,
}

/// A reader for the source segments of a compaction pass.
pub(super) struct SourceReader {
    pub dir: SegmentDir,
    pub sources: Vec<SourceSegment>,
    open_file: Option<(Offset, Arc<dyn File>)>,
}

/// A byte position within one of the source segments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ScanCursor {
    pub source: usize,
    pub position: u64,
}

impl SourceReader {
    /// Replaces a source that has been read with the segment that the pass has swapped in for it.
    pub(super) fn replace_source(&mut self, index: usize, output: SourceSegment) {
        self.sources[index] = output;
        self.open_file = None; // it may be the replaced file with the same name
    }

    /// Starts scanning a source segment at `cursor`. Fails if the segment has been deleted since the pass started.
    pub(super) fn scan(&mut self, cursor: ScanCursor) -> Result<BatchScanner, LogError> {
        let source = self.sources[cursor.source];
        let file = match &self.open_file {
            Some((base, file)) if *base == source.base => Arc::clone(file),
            _ => {
                let file = self.dir.open(source.base, FileKind::Log, OpenMode::Read)?;
                self.open_file = Some((source.base, Arc::clone(&file)));
                file
            }
        };
        Ok(BatchScanner::new(file, cursor.position, source.size))
    }

    /// Calls `visit` for each batch until `visit` breaks, the segment ends, or the step reaches `STEP_BYTES`.
    /// Advances `cursor` past each batch after which `visit` continued, and returns the number of bytes advanced.
    pub(super) fn for_each_batch(
        &mut self,
        cursor: &mut ScanCursor,
        mut visit: impl FnMut(&Self, &mut BatchScanner, ScanCursor, &BatchHeader) -> Result<Visited, LogError>,
    ) -> Result<u64, LogError> {
        let start = cursor.position;
        let mut scan = self.scan(*cursor)?;
        let mut expanded_bytes = 0;
        while cursor.position - start < STEP_BYTES && expanded_bytes < STEP_BYTES {
            let Some(header) = self.read_header(&mut scan, *cursor)? else {
                let bytes = cursor.position - start;
                *cursor = ScanCursor { source: cursor.source + 1, position: 0 };
                return Ok(bytes);
            };
            match visit(self, &mut scan, *cursor, &header)? {
                ControlFlow::Continue(bytes) => expanded_bytes += bytes,
                ControlFlow::Break(()) => break,
            }
            scan.skip(&header);
            cursor.position = scan.position();
        }
        Ok(cursor.position - start)
    }

    /// Reads the header of the next batch, or returns `None` at the end of the segment.
    pub(super) fn read_header(
        &self,
        scan: &mut BatchScanner,
        cursor: ScanCursor,
    ) -> Result<Option<BatchHeader>, LogError> {
        let source = &self.sources[cursor.source];
        let path = self.dir.file_path(source.base, FileKind::Log);
        match scan.ordered_header(source.base..source.next).map_err(LogError::io(&path))? {
            None => {
                if source.size == 0 {
                    self.check_end(source, source.base)?;
                }
                Ok(None)
            }
            Some(Ok(header)) => {
                let is_last = scan.position() + header.size() as u64 == source.size;
                if is_last {
                    self.check_end(source, header.next_offset())?;
                }
                Ok(Some(header))
            }
            Some(Err(defect)) => Err(LogError::Corrupt { path, position: scan.position(), reason: defect.to_string() }),
        }
    }

    /// Fails if records are missing between `end`, where the batches of `source` end, and the next segment. Merging
    /// the segments would move that gap inside a segment, where readers take it for the work of compaction.
    fn check_end(&self, source: &SourceSegment, end: Offset) -> Result<(), LogError> {
        if end < source.next {
            let path = self.dir.file_path(source.base, FileKind::Log);
            return Err(LogError::corrupt(&path, source.size, &describe_gap(end, source.next)));
        }
        Ok(())
    }

    /// Reads the next batch and verifies its checksum, so that compaction never gives corrupt data a valid checksum.
    pub(super) fn read_batch(
        &self,
        scan: &mut BatchScanner,
        cursor: ScanCursor,
        header: &BatchHeader,
    ) -> Result<Batch, LogError> {
        let path = self.dir.file_path(self.sources[cursor.source].base, FileKind::Log);
        let mut bytes = scan.bytes(header).map_err(LogError::io(&path))?;
        let batch = Batch::split_from(&mut bytes).and_then(|batch| batch.verify().map(|()| batch));
        batch.map_err(|error| LogError::Corrupt { path, position: scan.position(), reason: error.to_string() })
    }

    /// Loads the transaction index of a source segment, if it has one.
    pub(super) fn load_txn_index(&self, source: &SourceSegment) -> Result<Option<Index<AbortedTransaction>>, LogError> {
        source.has_aborted.then(|| Index::load(&self.dir, source.base)).transpose()
    }

    /// Returns the error for the batch at `cursor`, whose checksum is valid but whose records cannot be decoded.
    pub(super) fn undecodable_error(&self, cursor: ScanCursor, error: &dyn std::error::Error) -> LogError {
        let path = self.dir.file_path(self.sources[cursor.source].base, FileKind::Log);
        LogError::Undecodable { path, position: cursor.position, reason: error.to_string() }
    }
}
