//! Removes old events from the audit log's closed segments.
//!
//! Deleting the oldest segment of a full log would let one user erase the events of all others. Instead, the principals
//! that occupy the most space lose their oldest events, until the log fits. A principal that occupies less than an
//! equal share loses nothing before `dohle.audit.retention.ms`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::AuditEvent;
use super::files::{FileLimits, Segment, split_lines};
use crate::base::disk::Disk;
use crate::base::ledger::Owner;

/// A full log frees at least one part in this many, so that it is not rewritten for every event.
const FREED_DIVISOR: u64 = 10;

type ByOwner = BTreeMap<Owner, u64>;

/// Deletes the segments whose successor was created before the retention time.
pub(super) fn delete_expired(
    disk: &dyn Disk,
    dir: &Path,
    segments: &mut Vec<Segment>,
    limits: FileLimits,
    now_ms: i64,
) -> io::Result<()> {
    while segments.get(1).is_some_and(|next| now_ms.saturating_sub(next.name.created_ms) > limits.retention_ms) {
        disk.remove_file(&segments[0].name.path(dir))?;
        segments.remove(0);
    }
    Ok(())
}

/// Makes the closed segments leave room for a full last one. Counts the events that it removes in `removed`.
pub(super) fn enforce_size(
    disk: &dyn Disk,
    dir: &Path,
    segments: &mut Vec<Segment>,
    limits: FileLimits,
    removed: &mut ByOwner,
    on_progress: &dyn Fn(),
) -> io::Result<()> {
    let closed_count = segments.len().saturating_sub(1);
    let closed = &mut segments[..closed_count];
    let max_bytes = limits.retention_bytes - limits.segment_bytes;
    if closed.iter().map(|segment| segment.bytes).sum::<u64>() <= max_bytes {
        return Ok(());
    }

    let mut usage = ByOwner::new();
    for segment in closed.iter_mut() {
        if segment.usage.is_none() {
            segment.usage = Some(measure(&read(disk, dir, segment)?));
            on_progress();
        }
        for (owner, bytes) in segment.usage.iter().flatten() {
            *usage.entry(owner.clone()).or_default() += bytes;
        }
    }
    let share = find_share(usage.values().copied().collect(), max_bytes - max_bytes / FREED_DIVISOR);
    let mut excess: ByOwner = usage.into_iter().map(|(owner, bytes)| (owner, bytes.saturating_sub(share))).collect();

    for segment in closed {
        let has_excess = |owner: &Owner| excess.get(owner).is_some_and(|bytes| *bytes > 0);
        if segment.usage.iter().flat_map(BTreeMap::keys).any(has_excess) {
            remove_excess(disk, dir, segment, &mut excess, removed)?;
            on_progress();
        }
    }
    merge_small_segments(disk, dir, segments, limits, on_progress)
}

/// Returns the largest number of bytes that every owner can keep, so that all of them together keep at most `total`.
pub(super) fn find_share(mut usage: Vec<u64>, mut total: u64) -> u64 {
    usage.sort_unstable();
    for (position, bytes) in usage.iter().enumerate() {
        let equal_share = total / (usage.len() - position) as u64;
        if *bytes > equal_share {
            return equal_share;
        }
        total -= bytes;
    }
    u64::MAX
}

/// Rewrites a segment without the events of the owners that have an excess, and reduces their excess.
fn remove_excess(
    disk: &dyn Disk,
    dir: &Path,
    segment: &mut Segment,
    excess: &mut ByOwner,
    removed: &mut ByOwner,
) -> io::Result<()> {
    let contents = read(disk, dir, segment)?;
    let mut kept = Vec::new();
    let mut counts = ByOwner::new();
    for line in split_lines(&contents) {
        let owner = find_owner(line);
        match excess.get_mut(&owner).filter(|bytes| **bytes > 0) {
            Some(bytes) => {
                *bytes = bytes.saturating_sub(line.len() as u64);
                *counts.entry(owner).or_default() += 1;
            }
            None => kept.extend_from_slice(line),
        }
    }
    replace(disk, dir, segment, &kept)?;
    for (owner, count) in counts {
        *removed.entry(owner).or_default() += count;
    }
    Ok(())
}

/// Joins neighbouring closed segments that fit in one, so that the remains of a flood do not pile up as small files.
fn merge_small_segments(
    disk: &dyn Disk,
    dir: &Path,
    segments: &mut Vec<Segment>,
    limits: FileLimits,
    on_progress: &dyn Fn(),
) -> io::Result<()> {
    let mut index = 0;
    while index + 2 < segments.len() {
        let [first, second] = [&segments[index], &segments[index + 1]];
        if first.bytes + second.bytes > limits.segment_bytes {
            index += 1;
            continue;
        }
        let second_path = second.name.path(dir);
        if second.bytes > 0 {
            let mut contents = read(disk, dir, first)?;
            if contents.last().is_some_and(|byte| *byte != b'\n') {
                contents.push(b'\n');
            }
            contents.extend(read(disk, dir, second)?);
            replace(disk, dir, &mut segments[index], &contents)?;
        }

        // A crash at this point leaves events in both files. Readers skip a sequence number that does not rise.
        disk.remove_file(&second_path)?;
        segments.remove(index + 1);
        on_progress();
    }
    Ok(())
}

fn read(disk: &dyn Disk, dir: &Path, segment: &Segment) -> io::Result<Vec<u8>> {
    disk.read(&segment.name.path(dir))?.ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn replace(disk: &dyn Disk, dir: &Path, segment: &mut Segment, contents: &[u8]) -> io::Result<()> {
    disk.replace_private(&segment.name.path(dir), contents)?;
    segment.bytes = contents.len() as u64;
    segment.usage = None;
    Ok(())
}

fn measure(contents: &[u8]) -> ByOwner {
    let mut usage = ByOwner::new();
    for line in split_lines(contents) {
        *usage.entry(find_owner(line)).or_default() += line.len() as u64;
    }
    usage
}

/// Returns the owner of a line. A torn line belongs to the cluster.
fn find_owner(line: &[u8]) -> Owner {
    AuditEvent::parse_line(line).map_or(Owner::CLUSTER, |event| event.owner())
}
