//! Finds the start offset of a log that was copied from elsewhere, or that the checkpoint does not list.
//!
//! Segments do not show which of their records were deleted. Kafka saves that in two places, and each can mislead:
//!
//! - `log-start-offset-checkpoint` is outside the partition's directory, so it can be missing, older than the copy, or
//!   describe another topic with the same name. It omits a log that starts with its first segment.
//! - The first entry of `leader-epoch-checkpoint` moves up with the start offset, in a background write that follows
//!   at once. But if that file is ever deleted, Kafka begins a new one at the log end, above records that still exist.
//!
//! A start offset is therefore believed only if both agree. They may differ by offsets that have no records, because
//! a follower of a compacted log begins its first epoch at the first batch that it receives.
//!
//! With Kafka's tiered storage, the first epoch begins before the first segment. The records in between are not in the
//! copy, so no start offset is confirmed.
//!
//! In a log that Dohle has created, a lost epoch file is rebuilt from all batches. But that file has no checksum, so
//! its first epoch hides records only if a *start file* names the same offset. That is an empty file such as
//! `log-start-105`, which the log creates when it writes the epoch file. It has no contents to sync, and becomes
//! durable with the sync of the directory that the epoch file needs in any case.
//!
//! In a copy from Kafka, a start file records that the operator has accepted a start that could not be confirmed.

use std::io;
use std::path::{Path, PathBuf};

use super::LogError;
use super::checkpoint::parse_epochs;
use super::closed_logs::list_segments;
use super::epochs::EpochStart;
use super::log_dir::LogDir;
use super::segment::dir::{EPOCHS_FILE, parse_start_file};
use super::segment::scan::BatchScanner;
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::Offset;
use crate::record::BatchHeader;

const NO_RECORD: Offset = Offset(i64::MAX);

impl LogDir {
    /// Returns the start offset of a closed log if its own files agree with `claimed`, and `None` if they do not.
    pub(crate) fn confirm_start(&self, log: &Path, claimed: Offset) -> Result<Option<Offset>, LogError> {
        confirm_start(&*self.disk, log, claimed).map_err(LogError::io(log))
    }

    /// Returns the start offset of a closed log that Dohle has created, or `None` if its files do not show it.
    pub(crate) fn recall_start(&self, log: &Path) -> Result<Option<Offset>, LogError> {
        recall_start(&*self.disk, log).map_err(LogError::io(log))
    }
}

fn recall_start(disk: &dyn Disk, log: &Path) -> io::Result<Option<Offset>> {
    let segments = list_segments(disk, log)?;
    let first_base = segments.first().map_or(Offset(0), |(base, _)| *base);
    let Some(first_epoch) = read_epochs(disk, log)?.and_then(|epochs| epochs.first().copied()) else { return Ok(None) };
    if find_first_batch(disk, &segments, first_base, |_| true)? >= first_epoch.start {
        return Ok(Some(first_base));
    }
    if !disk.list(log)?.iter().any(|entry| parse_start_file(entry) == Some(first_epoch.start)) {
        return Ok(None);
    }

    // A power loss can bring back both files from before a truncation, which may have lowered the start offset. The
    // log then ends before the first epoch, or has batches of a newer epoch below it.
    for (_, path) in &segments {
        let mut scan = scan_segment(disk, path)?;
        while let Some(header) = scan.header()? {
            let Ok(header) = header else { return Ok(None) };
            if header.base_offset < first_epoch.start && header.leader_epoch > first_epoch.epoch {
                return Ok(None);
            }
            if header.next_offset() >= first_epoch.start {
                return Ok(Some(first_epoch.start));
            }
            scan.skip(&header);
        }
    }
    Ok(None)
}

/// Returns `None` if the epoch file is missing or malformed.
fn read_epochs(disk: &dyn Disk, log: &Path) -> io::Result<Option<Vec<EpochStart>>> {
    let path = log.join(EPOCHS_FILE);
    Ok(disk.read(&path)?.and_then(|bytes| parse_epochs(&path, &bytes).ok()))
}

pub(super) fn scan_segment(disk: &dyn Disk, path: &Path) -> io::Result<BatchScanner> {
    let file = disk.open(path, OpenMode::Read)?;
    let length = file.len()?;
    Ok(BatchScanner::new(file, 0, length))
}

fn confirm_start(disk: &dyn Disk, log: &Path, claimed: Offset) -> io::Result<Option<Offset>> {
    let segments = list_segments(disk, log)?;
    let first_base = segments.first().map_or(Offset(0), |(base, _)| *base);
    let start = claimed.max(first_base);

    let (low, high) = match read_epochs(disk, log)? {
        Some(epochs) => {
            // Kafka drops an epoch that starts at the log end, so a log whose records are all deleted may have none.
            let first_epoch = epochs.first().map_or(NO_RECORD, |entry| entry.start);
            if first_epoch < first_base {
                return Ok(None);
            }
            (start.min(first_epoch), start.max(first_epoch))
        }
        None => (first_base, NO_RECORD),
    };

    // Empty batches do not count, because an interrupted import may have closed a gap between the two offsets.
    let is_confirmed = low == high || find_first_batch(disk, &segments, low, |header| header.count > 0)? >= high;
    Ok(is_confirmed.then_some(start))
}

/// Returns the lowest offset, from `from` onwards, that may be in a batch that `matches`. After a defect, any may be.
fn find_first_batch(
    disk: &dyn Disk,
    segments: &[(Offset, PathBuf)],
    from: Offset,
    matches: fn(&BatchHeader) -> bool,
) -> io::Result<Offset> {
    let first = segments.iter().rposition(|(base, _)| *base <= from).unwrap_or(0);
    for (_, path) in &segments[first..] {
        let mut scan = scan_segment(disk, path)?;
        while let Some(header) = scan.header()? {
            let Ok(header) = header else { return Ok(from) };
            if header.next_offset() > from && matches(&header) {
                return Ok(header.base_offset.max(from));
            }
            scan.skip(&header);
        }
    }
    Ok(NO_RECORD)
}
