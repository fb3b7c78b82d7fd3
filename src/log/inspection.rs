//! Finds out where a log ends without opening or changing it.
//!
//! The result decides which copy of a log is used, and whether another one may be deleted. No checksum covers a batch's
//! length, base offset or leader epoch, and damage can look just like an incomplete write. The result therefore has
//! bounds as well as a likely value. Copies are ranked by the likely value, and the bounds can prevent a deletion.

use std::io;
use std::path::Path;

use super::closed_logs::list_segments;
use super::epochs::EpochStart;
use super::segment::dir::EPOCHS_FILE;
use super::segment::scan::{BatchScanner, is_misplaced};
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{LeaderEpoch, LogEnd, Offset};
use crate::record::BatchHeader;

/// The end of a log that is not open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EndEstimate {
    /// The end that the log will probably have after its recovery.
    pub likely: LogEnd,
    /// The end of the batches before the first sign of damage, and their last epoch that the epoch file confirms.
    pub at_least: LogEnd,
    /// An epoch and an offset that no record in the log's files exceeds.
    pub at_most: LogEnd,
}

impl EndEstimate {
    /// Returns the estimate for a log whose end is known, because it was open.
    pub fn exactly(end: LogEnd) -> Self {
        Self { likely: end, at_least: end, at_most: end }
    }

    pub fn if_exact(self) -> Option<LogEnd> {
        (self.at_least == self.at_most).then_some(self.likely)
    }

    pub fn is_certainly_empty(self) -> bool {
        self.at_most.offset == Offset(0)
    }
}

/// The state of a scan over the batches of a log.
struct Inspection {
    recovery_point: Offset,
    /// The entries of the epoch file. A flush syncs that file too, so it can be outdated only above the recovery point.
    epochs: Vec<EpochStart>,
    likely: LogEnd,
    at_least: LogEnd,
    /// The epoch in the last header, and the highest epoch in any header.
    last_epoch: LeaderEpoch,
    highest_epoch: LeaderEpoch,
    /// Whether the scan has met no sign of damage so far.
    is_intact: bool,
    /// Whether a batch with a valid checksum may have a wrong base offset. An incomplete write does not explain that.
    has_doubtful_offset: bool,
    /// Whether the scan has met a gap in the offsets that compaction must have made.
    is_compacted: bool,
}

/// Estimates where a log ends, and syncs it up to there. Reads all batches from the segment that holds `recovery_point`
/// onwards.
pub(super) fn inspect(disk: &dyn Disk, log: &Path, recovery_point: Offset) -> io::Result<EndEstimate> {
    let segments = list_segments(disk, log)?;
    let mut inspection = Inspection::new(recovery_point, read_epochs(disk, log)?);

    // The active segment may be empty, so the scan includes the segment that ends at the recovery point.
    let first = segments.partition_point(|(base, _)| *base < recovery_point).saturating_sub(1);
    for (position, (base, path)) in segments.iter().enumerate().skip(first) {
        // Above the recovery point, a gap means that a crash lost a segment. Recovery drops everything after it.
        let end = if position == first { *base } else { inspection.likely.offset };
        inspection.is_intact &= *base == end;
        if *base > end.max(recovery_point) {
            break;
        }
        inspection.advance_to(*base);

        let next_segment = segments.get(position + 1).map(|(base, _)| *base);
        let file = disk.open(path, OpenMode::Read)?;
        let length = file.len()?;
        file.sync_data()?;
        let mut scan = BatchScanner::new(file, 0, length);
        while let Some(Ok(header)) = scan.header()?
            && scan.verify(&header)?.is_ok()
        {
            let next_base = scan.next_header(&header)?.map(|next| next.base_offset).or(next_segment);
            let Some(end) = inspection.check_offsets(&header, next_base) else { break };
            inspection.check_epoch(header.leader_epoch, end);
            inspection.advance_to(end);
            scan.skip(&header);
        }
        if scan.position() < length {
            inspection.is_intact = false;
            break;
        }
    }
    disk.sync_dir(log)?;
    Ok(inspection.finish())
}

impl Inspection {
    fn new(recovery_point: Offset, mut epochs: Vec<EpochStart>) -> Self {
        // Otherwise one damaged entry could mislead the binary search for batches that it has nothing to do with.
        epochs.sort_by_key(|entry| entry.start);
        Self {
            recovery_point,
            epochs,
            likely: LogEnd::EMPTY,
            at_least: LogEnd::EMPTY,
            last_epoch: LogEnd::EMPTY.epoch,
            highest_epoch: LogEnd::EMPTY.epoch,
            is_intact: true,
            has_doubtful_offset: false,
            is_compacted: false,
        }
    }

    fn advance_to(&mut self, end: Offset) {
        self.likely.offset = end;
        if self.is_intact {
            self.at_least.offset = end;
        }
    }

    /// Returns the offset at which a batch probably ends, or `None` if recovery would truncate the log before it.
    fn check_offsets(&mut self, header: &BatchHeader, next_base: Option<Offset>) -> Option<Offset> {
        // A base offset that is too high could win an election. Recovery truncates the log at a batch that contradicts
        // its neighbours, unless that batch was flushed.
        let end = self.likely.offset;
        let is_shifted = next_base.is_some_and(|next_base| is_misplaced(header, end, next_base));
        let is_out_of_order = is_shifted || header.base_offset < end;
        self.has_doubtful_offset |= is_out_of_order;
        if is_out_of_order && end >= self.recovery_point {
            return None;
        }

        // The next batch or a flush can confirm a gap. Any other gap counts only if earlier ones show that the log was
        // compacted.
        let follows_gap = !is_out_of_order && header.base_offset > end;
        let fits_before_next = next_base.is_some_and(|next_base| next_base >= header.next_offset());
        let is_confirmed = fits_before_next || header.count == 0 || header.next_offset() <= self.recovery_point;
        self.is_compacted |= follows_gap && is_confirmed;
        self.has_doubtful_offset |= follows_gap && !is_confirmed;
        self.is_intact &= !self.has_doubtful_offset;

        let base_offset = if follows_gap && self.is_compacted { header.base_offset } else { end };
        Some(BatchHeader { base_offset, ..*header }.next_offset())
    }

    /// Compares the epoch of the batch that ends at `end` with the epoch file and with the batch before it.
    fn check_epoch(&mut self, epoch: LeaderEpoch, end: Offset) {
        // The file has no entry for the batches below the log start offset.
        let begun = self.epochs.partition_point(|entry| entry.start < end);
        let listed = self.epochs[..begun].last().map(|entry| entry.epoch);
        let is_contradicted = listed.is_some_and(|listed| listed != epoch);
        self.is_intact &= !is_contradicted && epoch >= self.last_epoch;
        if self.is_intact && listed.is_some() {
            self.at_least.epoch = epoch;
        }

        // The header is probably right despite the file if the file can be outdated, or if another header agrees.
        if !is_contradicted || end > self.recovery_point || epoch == self.last_epoch {
            self.likely.epoch = epoch;
        }
        self.last_epoch = epoch;
        self.highest_epoch = self.highest_epoch.max(epoch);
    }

    fn finish(self) -> EndEstimate {
        // Include epochs in which this replica led without appending, because a new leader epoch must exceed them too.
        let begun = self.epochs.iter().filter(|entry| entry.start <= self.likely.offset);
        let likely = LogEnd { epoch: begun.map(|entry| entry.epoch).fold(self.likely.epoch, Ord::max), ..self.likely };

        // Any number of records can follow a defect. Where a crash can explain it, the epoch file still limits their
        // epochs. Otherwise the disk has damaged the log, and that file proves nothing either.
        let highest_epoch = self.epochs.iter().map(|entry| entry.epoch).fold(self.highest_epoch, Ord::max);
        let at_most = if self.has_doubtful_offset || self.at_least.offset < self.recovery_point {
            LogEnd { epoch: LeaderEpoch(i32::MAX), offset: Offset(i64::MAX) }
        } else if self.is_intact {
            LogEnd { epoch: highest_epoch, offset: likely.offset }
        } else {
            LogEnd { epoch: highest_epoch, offset: Offset(i64::MAX) }
        };
        EndEstimate { likely, at_least: self.at_least, at_most }
    }
}

/// Reads the epoch file of a log that is not open. Damaged lines are skipped.
pub(super) fn read_epochs(disk: &dyn Disk, log: &Path) -> io::Result<Vec<EpochStart>> {
    let parse = |line: &str| {
        let (epoch, start) = line.split_once(' ')?;
        Some(EpochStart { epoch: LeaderEpoch(epoch.parse().ok()?), start: Offset(start.parse().ok()?) })
    };
    let bytes = disk.read(&log.join(EPOCHS_FILE))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect())
}
