//! Notices when the flushed records of a log have been replaced with other valid ones.
//!
//! Checksums do not reveal that. It happens if an operator copies the segments of another log over those of a stopped
//! node, such as the later segments of the Kafka broker that the log was adopted from. The checkpoint therefore saves a
//! fingerprint of each log, which is compared after its recovery.
//!
//! The fingerprint uses only what a recovery reads in any case: the sizes of the segments, and the last flushed batch.
//! Only if the segments have grown are they read, to see whether one reaches into the next.

use std::io;
use std::ops::Range;

use super::segment::dir::FileKind;
use super::segment::scan::BatchScanner;
use super::{Log, LogError, MAX_BASE_OFFSET};
use crate::base::disk::OpenMode;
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

        // Smaller segments are compacted or damaged, and a read reports the damage. A larger total proves nothing
        // either: the log may have rolled, compaction adds bytes to tombstones, and a segment may have been repaired.
        if found.sealed_bytes <= saved.sealed_bytes {
            return Ok(true);
        }
        for (segment, next) in self.segments.iter().zip(&self.segments[1..]) {
            let path = self.dir.file_path(segment.base(), FileKind::Log);
            let file = self.dir.open(segment.base(), FileKind::Log, OpenMode::Read)?;
            let scan = BatchScanner::new(file, 0, segment.size());
            if overlaps_next(scan, segment.base()..next.base()).map_err(LogError::io(path))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns whether a segment has a valid batch beyond its `offsets`, which no log that Dohle has written does.
fn overlaps_next(mut scan: BatchScanner, offsets: Range<Offset>) -> io::Result<bool> {
    let mut end = offsets.start;
    while let Some(Ok(header)) = scan.header()? {
        if !(0..=MAX_BASE_OFFSET).contains(&header.base_offset.0) {
            break;
        }
        // No checksum covers a base offset, so only one that continues the previous batch is believed.
        if header.base_offset == end && header.next_offset() > offsets.end && scan.verify(&header)?.is_ok() {
            return Ok(true);
        }
        end = header.next_offset();
        scan.skip(&header);
    }
    Ok(false)
}
