//! Prepares the segments of a log that was copied from Kafka, before Dohle first opens it.
//!
//! Nothing in Kafka's files shows that all of them were copied. The operator therefore lists the segments on Kafka's
//! side, in the file `segment-sizes` of each partition, and a copy that differs from its list is refused.
//!
//! The formats are the same, but Kafka's cleaner leaves two things that Dohle would take for damage:
//!
//! - It can remove the last batches of a segment. Each of Dohle's segments ends where the next one begins, so that a
//!   lost or shortened file is noticed. Such a gap is closed with an empty batch.
//! - Before the fix of KAFKA-806, an index entry could have the offset of a batch's last remaining record, and not the
//!   batch's own last offset. The indexes are deleted, and recovery builds them again.
//!
//! Every step can be repeated after a crash. Only an empty batch that a power loss has torn makes the next attempt
//! fail, because it looks like the end of a file that was copied in part.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::closed_logs::list_segments;
use super::inspection::read_epochs;
use super::log_dir::LogDir;
use super::segment::dir::{FileKind, SegmentDir, parse_name, parse_start_file};
use super::segment::scan::{BatchDefect, BatchScanner};
use super::start_check::scan_segment;
use super::{LogError, MAX_BASE_OFFSET};
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::record::{Batch, BatchHeader, HEADER_LEN};

/// The list of Kafka's segments. Each line has a name and a size in bytes, as `stat -c '%n %s' *.log` prints them.
const SIZES_FILE: &str = "segment-sizes";

/// The base offset and the path of a segment.
type SegmentFile = (Offset, PathBuf);

/// The offsets between the last batch of a segment and the start of the next segment.
struct Gap {
    offsets: Range<Offset>,
    segment: PathBuf,
    /// The position after the segment's last batch.
    position: u64,
    /// The leader epoch of the gap's last offset.
    epoch: LeaderEpoch,
}

/// The result of [`LogDir::import`].
pub(crate) struct ImportedLog {
    /// The number of gaps between the segments.
    pub closed_gaps: usize,
    /// Whether compaction has removed records, which may have included tombstones.
    pub lacks_records: bool,
}

impl LogDir {
    /// Looks for the list by its name, so that one that cannot be opened still marks the log as a copy.
    pub(crate) fn has_segment_list(&self, log: &Path) -> Result<bool, LogError> {
        let entries = self.disk.list(log).map_err(LogError::io(log))?;
        Ok(entries.iter().any(|entry| entry.name == Path::new(SIZES_FILE)))
    }

    /// Durably removes the list of an imported log, which would otherwise be taken for a new copy at the next start.
    pub(crate) fn remove_segment_list(&self, log: &Path) -> Result<(), LogError> {
        let path = log.join(SIZES_FILE);
        self.disk.remove_file(&path).map_err(LogError::io(path))?;
        SegmentDir::new(self.disk.clone(), log).sync()
    }

    /// Fails unless a closed log has the segments that Kafka had, apart from the changes of an interrupted import.
    pub(crate) fn compare_with_list(&self, log: &Path) -> Result<(), LogError> {
        let disk = &*self.disk;
        let mut unseen = read_sizes(disk, log)?;
        let first_base = unseen.keys().next().copied();
        let last_base = unseen.keys().next_back().copied();
        let refuse =
            |base: Offset, problem: &str| bad_copy_error(log, format!("the segment {:020}.log {problem}", base.0));

        for (base, path) in list_segments(disk, log).map_err(LogError::io(log))? {
            let listed = unseen.remove(&base).ok_or_else(|| refuse(base, &format!("is not in {SIZES_FILE}")))?;
            let size = disk.open(&path, OpenMode::Read).and_then(|file| file.len()).map_err(LogError::io(&path))?;

            // An earlier attempt may have closed the gap after this segment. The import verifies that batch too.
            let has_one_empty_batch = Some(base) != last_base && size.checked_sub(listed) == Some(HEADER_LEN as u64);
            if size != listed && !has_one_empty_batch {
                return Err(refuse(base, &format!("has {size} bytes, but {SIZES_FILE} lists {listed}")));
            }
        }

        // An earlier attempt may have removed the empty segments between the first and the last.
        let is_needed = |base: Offset, size: u64| size > 0 || [first_base, last_base].contains(&Some(base));
        match unseen.into_iter().find(|(base, size)| is_needed(*base, *size)) {
            Some((base, _)) => Err(refuse(base, "was not copied")),
            None => Ok(()),
        }
    }

    /// Fails unless a closed log has the segments in its list, and may begin at `start`, which was found at startup.
    pub(crate) fn check_copy(&self, log: &Path, start: Offset, is_start_unknown: bool) -> Result<(), LogError> {
        self.compare_with_list(log)?;

        // If the first segment has arrived since then, recovery would delete it for being below the start.
        let current_start = match is_start_unknown {
            true => self.segment_range(log)?.map(|(first_base, _)| first_base),
            false => self.confirm_start(log, start)?,
        };
        if current_start != Some(start) {
            return Err(bad_copy_error(log, "the files have changed since the node started, so restart it".to_owned()));
        }

        // Deleted records may become readable only if the operator has accepted that.
        let entries = self.disk.list(log).map_err(LogError::io(log))?;
        if is_start_unknown && !entries.iter().any(|entry| parse_start_file(entry) == Some(start)) {
            let reason = format!("Kafka's files do not confirm that the log starts at offset {start}");
            return Err(LogError::BadCopy { path: log.to_owned(), reason, section: "If a start offset is unknown" });
        }
        Ok(())
    }

    /// Durably prepares a closed log. Reads all of its batches.
    ///
    /// Changes nothing and fails if a batch is invalid, or if the log has a gap and `is_compacted` is not set.
    pub(crate) fn import(&self, log: &Path, log_start: Offset, is_compacted: bool) -> Result<ImportedLog, LogError> {
        let disk = &*self.disk;
        let (segments, empty_segments) = select_segments(disk, log, log_start).map_err(LogError::io(log))?;

        // Without compaction, a gap means that Kafka itself has lost records, or that a base offset is corrupt.
        let FoundGaps { gaps, before_last_batch, lacks_records } = find_gaps(disk, log, &segments)?;
        let first_gap = gaps.first().map(|gap| &gap.offsets).unwrap_or(&before_last_batch);
        if !is_compacted && !first_gap.is_empty() {
            let problem = format!("the records from offset {} up to {} are missing", first_gap.start, first_gap.end);
            return Err(bad_copy_error(log, problem));
        }

        // An empty segment must not return once the one before it has a batch with its offsets.
        let dir = SegmentDir::new(self.disk.clone(), log);
        for base in empty_segments {
            dir.remove(base, FileKind::Log)?; // recovery deletes its indexes
        }
        dir.sync()?;
        for gap in &gaps {
            close_gap(disk, gap).map_err(LogError::io(&gap.segment))?;
        }

        // Every segment is synced, because an earlier attempt may have closed its gap without a sync.
        for (base, path) in &segments {
            disk.open(path, OpenMode::Read).and_then(|file| file.sync_data()).map_err(LogError::io(path))?;
            dir.remove(*base, FileKind::OffsetIndex)?;
            dir.remove(*base, FileKind::TimeIndex)?;
        }
        dir.sync()?;
        Ok(ImportedLog { closed_gaps: gaps.len(), lacks_records })
    }

    /// Durably records that a closed log may begin at `start`, although Kafka's files do not confirm that.
    pub(crate) fn accept_start(&self, log: &Path, start: Offset) -> Result<(), LogError> {
        let dir = SegmentDir::new(self.disk.clone(), log);
        dir.create_start_file(start)?;
        dir.sync()
    }
}

/// Returns the size of each of Kafka's segments, by its base offset.
fn read_sizes(disk: &dyn Disk, log: &Path) -> Result<BTreeMap<Offset, u64>, LogError> {
    let path = log.join(SIZES_FILE);
    let bytes = disk.read(&path).map_err(LogError::io(&path))?.unwrap_or_default();

    // Each of Kafka's logs has at least one segment.
    if bytes.is_empty() {
        let problem = format!("{SIZES_FILE} is missing or empty, so nothing shows that all segments were copied");
        return Err(bad_copy_error(log, problem));
    }
    let parse = |(index, line): (usize, &str)| {
        let problem = || format!("line {} of {SIZES_FILE} is not the name and the size of a segment", index + 1);
        parse_size(line).ok_or_else(|| bad_copy_error(log, problem()))
    };
    String::from_utf8_lossy(&bytes).lines().enumerate().map(parse).collect()
}

fn parse_size(line: &str) -> Option<(Offset, u64)> {
    let (path, size) = line.rsplit_once(' ')?;
    let (base, suffix) = parse_name(Path::new(path).file_name()?.to_str()?)?;
    (suffix == "log").then_some((base, size.parse().ok()?))
}

/// Returns the segments to keep, and the base offsets of the empty ones between them. Leaves out the segments below
/// the log start, which recovery deletes.
///
/// An empty segment would become a fetch response without records, and librdkafka reports an error after ten of those.
/// The first and the last segment always stay, because they give the bounds of the log.
fn select_segments(disk: &dyn Disk, log: &Path, log_start: Offset) -> io::Result<(Vec<SegmentFile>, Vec<Offset>)> {
    let all = list_segments(disk, log)?;
    let first = all.iter().rposition(|(base, _)| *base <= log_start).unwrap_or(0);
    let mut kept = Vec::new();
    let mut empty = Vec::new();
    for (index, (base, path)) in all.iter().enumerate().skip(first) {
        let is_inner = first < index && index + 1 < all.len();
        if is_inner && disk.open(path, OpenMode::Read)?.len()? == 0 {
            empty.push(*base);
        } else {
            kept.push((*base, path.clone()));
        }
    }
    Ok((kept, empty))
}

/// The unused offsets of a log.
struct FoundGaps {
    /// The gaps between the segments.
    gaps: Vec<Gap>,
    /// The unused offsets right before the last batch. They are the only sign of a corrupt base offset in that batch,
    /// because no other batch follows it.
    before_last_batch: Range<Offset>,
    /// Whether any offset has no record, even one within a segment or a batch.
    lacks_records: bool,
}

/// Verifies every batch, and finds the unused offsets.
///
/// Kafka was stopped cleanly, so even an invalid end of the last segment shows damage. Recovery would take it for an
/// incomplete write, and truncate it.
fn find_gaps(disk: &dyn Disk, log: &Path, segments: &[SegmentFile]) -> Result<FoundGaps, LogError> {
    let epochs = read_epochs(disk, log).map_err(LogError::io(log))?;
    let mut last_batch_epoch = None;
    let mut before_last_batch = Range::default();
    let mut lacks_records = false;
    let mut gaps = Vec::new();
    for (index, (base, path)) in segments.iter().enumerate() {
        let following = segments.get(index + 1);
        let limit = following.map_or(Offset(MAX_BASE_OFFSET), |(next, _)| *next);
        let mut scan = scan_segment(disk, path).map_err(LogError::io(path))?;
        let mut end = *base;
        while let Some(header) = read_valid_header(&mut scan, end..limit).map_err(LogError::io(path))? {
            let describe = |defect| format!("the batch at byte {} is invalid: {defect}", scan.position());
            let header = header.map_err(|defect| bad_copy_error(path, describe(defect)))?;
            before_last_batch = end..header.base_offset;
            lacks_records |= end.plus(i64::from(header.count)) < header.next_offset();
            end = header.next_offset();
            last_batch_epoch = Some(header.leader_epoch);
            scan.skip(&header);
        }
        let Some((next, next_path)) = following.filter(|(next, _)| end < *next) else { continue };

        // The epoch file may begin after the gap. If no batch precedes it either, it goes to the epoch that follows.
        let listed = epochs.iter().rfind(|entry| entry.start < *next).map(|entry| entry.epoch);
        let epoch = match listed.max(last_batch_epoch) {
            Some(epoch) => epoch,
            None => read_first_epoch(disk, next_path).map_err(LogError::io(next_path))?.unwrap_or(LeaderEpoch(0)),
        };
        gaps.push(Gap { offsets: end..*next, segment: path.clone(), position: scan.position(), epoch });
    }
    lacks_records |= !gaps.is_empty();
    Ok(FoundGaps { gaps, before_last_batch, lacks_records })
}

/// Like [`BatchScanner::ordered_header`], but also verifies the batch's checksum.
fn read_valid_header(
    scan: &mut BatchScanner,
    offsets: Range<Offset>,
) -> io::Result<Option<Result<BatchHeader, BatchDefect>>> {
    match scan.ordered_header(offsets)? {
        Some(Ok(header)) => Ok(Some(scan.verify(&header)?.map(|()| header))),
        other => Ok(other),
    }
}

fn read_first_epoch(disk: &dyn Disk, path: &Path) -> io::Result<Option<LeaderEpoch>> {
    let first = scan_segment(disk, path)?.header()?;
    Ok(first.and_then(Result::ok).map(|header| header.leader_epoch))
}

fn close_gap(disk: &dyn Disk, gap: &Gap) -> io::Result<()> {
    let empty = Batch::empty_at(gap.offsets.end.plus(-1), gap.epoch);
    let file = disk.open(&gap.segment, OpenMode::Write)?;
    let written = file.write_at(&empty.parts().map(|part| IoSlice::new(part)), gap.position);

    // A full disk can take a part of the batch, for which the next attempt would refuse the log.
    written.inspect_err(|_| drop(file.set_len(gap.position)))
}

fn bad_copy_error(path: &Path, reason: String) -> LogError {
    LogError::BadCopy { path: path.to_owned(), reason, section: "If a copy lacks records" }
}
