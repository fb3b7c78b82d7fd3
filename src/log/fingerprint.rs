//! Notices when the flushed records of a log have been replaced with other valid ones.
//!
//! Checksums do not reveal that. It happens if an operator copies the segments of another log over those of a stopped
//! node, such as the later segments of the Kafka broker that the log was adopted from. The checkpoint therefore saves a
//! fingerprint of each log, which is compared after its recovery.
//!
//! The fingerprint uses only what a recovery reads in any case: the sizes of the segments, and the last flushed batch.
//! Only if the sizes differ is the end of each sealed segment read, to see whether it belongs to this log.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::recovery::last_indexed_batch;
use super::segment::Segment;
use super::segment::dir::FileKind;
use super::segment::scan::BatchScanner;
use super::{Log, LogError, MAX_BASE_OFFSET};
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::Offset;

/// A summary of the flushed part of a log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Fingerprint {
    /// The total size of the segments that are sealed and flushed.
    pub sealed_bytes: u64,
    /// The checksum of the batch with the last flushed record, if that is known and compaction cannot change it.
    pub last_checksum: Option<u32>,
}

impl Fingerprint {
    /// The fingerprint of a log that no checkpoint describes. Every log matches it.
    pub(crate) const UNKNOWN: Self = Self { sealed_bytes: u64::MAX, last_checksum: None };
}

impl Log {
    /// Returns the fingerprint to checkpoint together with this range of flushed records.
    pub(crate) fn fingerprint(&self, flushed: Range<Offset>) -> Fingerprint {
        if flushed.is_empty() {
            return Fingerprint::default();
        }
        let first = self.segment_index(flushed.start);
        let unflushed = self.segment_index(flushed.end);
        let sealed_bytes = self.segments[first..unflushed].iter().map(|segment| segment.size()).sum();

        // Compaction may rewrite every segment that ends at or before the checkpointed recovery point.
        let may_be_compacted = self.segment_index(flushed.end.plus(-1)) < unflushed;
        let last_checksum = self.flushed_checksum.filter(|_| self.recovery_point == flushed.end && !may_be_compacted);
        Fingerprint { sealed_bytes, last_checksum }
    }

    /// Returns whether a recovered log may have the `flushed` records for which `saved` was checkpointed.
    pub(crate) fn matches(&self, saved: Fingerprint, flushed: Range<Offset>) -> Result<bool, LogError> {
        let found = self.fingerprint(flushed);
        if saved.last_checksum.zip(found.last_checksum).is_some_and(|(saved, found)| saved != found) {
            return Ok(false);
        }

        // Another total proves nothing: the log may have rolled, or have been compacted, damaged or repaired.
        if saved == Fingerprint::UNKNOWN || found.sealed_bytes == saved.sealed_bytes {
            return Ok(true);
        }
        for (segment, next) in self.segments.iter().zip(&self.segments[1..]) {
            let path = self.dir.file_path(segment.base(), FileKind::Log);
            if self.ends_with_other_batch(segment, &path, next.base()).map_err(LogError::io(&path))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether a sealed segment ends with a valid batch that this log cannot have written: one that reaches
    /// into the next segment, or that has an older leader epoch than the log has at its offset.
    ///
    /// Two histories never meet again once they have diverged, so the batches from the last index entry on are enough.
    fn ends_with_other_batch(&self, segment: &Segment, path: &Path, next_base: Offset) -> io::Result<bool> {
        let file = self.dir.disk.open(path, OpenMode::Read)?;
        let indexed = segment.last_index_entry().zip(last_indexed_batch(segment, &file)?);
        let (position, mut end) = match indexed {
            Some((entry, header)) => (u64::from(entry.position), header.base_offset),
            None => (0, segment.base()),
        };

        let mut scan = BatchScanner::new(file, position, segment.size());
        while let Some(Ok(header)) = scan.header()? {
            if !(0..=MAX_BASE_OFFSET).contains(&header.base_offset.0) {
                break;
            }
            let is_older = self.epoch_at(header.base_offset) > Some(header.leader_epoch);
            let is_other = is_older || header.next_offset() > next_base;

            // No checksum covers a base offset, so only one that continues the previous batch is believed.
            if is_other && header.base_offset == end && scan.verify(&header)?.is_ok() {
                return Ok(true);
            }
            end = header.next_offset();
            scan.skip(&header);
        }
        Ok(false)
    }
}
