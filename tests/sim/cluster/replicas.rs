//! Reads the partition logs directly from the simulated disks and checks these invariants:
//!
//! - Within a log, offsets are contiguous and leader epochs never decrease (I6).
//! - Below its high watermark, every replica has exactly the batches committed at those offsets (I6, I10).
//! - Every ISR or ELR member has all committed batches (I7), unless the monitor excuses it. With `durability=fsync`
//!   they must be synced, so that they would survive a power failure on all machines. This also applies while the node
//!   is down. It does not apply to the batches that are in a committed remote segment (I37).
//! - At the end of the run, all replicas hold the same bytes (I10). Those of a tiered topic may begin at other offsets.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dohle::base::ids::{Offset, PartitionIndex};

use super::monitor::Monitor;
use super::node::{NAMES, NodeHost};
use super::{Cluster, PARTITIONS, TOPIC, UNCLEAN};
use crate::world::disk::SimDisk;

pub const LOG_ROOT: &str = "/data/log";
/// The file suffix of a compacted segment that is about to replace its source segments.
const SWAP_SUFFIX: &str = ".log.swap";
/// The length of a batch header, up to and including `lastOffsetDelta`.
const HEADER_LEN: usize = 27;
/// The position of the compacted offset in a line of a log directory's `checkpoint`.
const CLEANED_TO_FIELD: usize = 9;

/// The header fields that uniquely identify a batch. The CRC covers the rest of the batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchId {
    base: i64,
    next: i64,
    epoch: i32,
    crc: u32,
}

/// All batches known to be committed, by partition and base offset.
#[derive(Default)]
pub struct LogChecker {
    batches: BTreeMap<PartitionIndex, BTreeMap<i64, BatchId>>,
}

impl LogChecker {
    /// Reads all logs and returns the violations.
    pub fn check(&mut self, cluster: &Cluster, monitor: &Monitor) -> Vec<String> {
        let mut violations = Vec::new();
        for (i, host) in cluster.hosts.iter().enumerate() {
            if host.node().is_some() {
                violations.extend(self.record_committed(i, host, monitor));
            }
        }
        for (i, host) in cluster.hosts.iter().enumerate() {
            if host.node().is_some() && !monitor.has_undetected_loss(i) {
                violations.extend(self.find_missing(monitor, i, "has lost", logs_on(&host.machine.disk)));
            }
            if cluster.plan.is_fsync && !monitor.has_undetected_wipe(i) {
                violations.extend(self.find_missing(monitor, i, "has not synced", durable_logs_on(&host.machine.disk)));
            }
        }
        violations
    }

    /// Records the batches below one host's high watermarks as committed, and returns any conflicts or corrupt logs.
    fn record_committed(&mut self, i: usize, host: &NodeHost, monitor: &Monitor) -> Vec<String> {
        let mut violations = Vec::new();
        let logs = current(logs_on(&host.machine.disk), i, monitor);
        for (index, _) in monitor.partitions() {
            let Some(replica) = monitor.replica(i, index) else { continue };
            let (batches, error) = batches_of(&logs, index, replica.local_start);
            violations.extend(error.map(|error| format!("log of partition {index} on {}: {error}", host.name)));
            let committed = batches.iter().filter(|batch| batch.next <= replica.high_watermark.0);
            let error = merge_committed(self.batches.entry(index).or_default(), committed);
            violations.extend(error.map(|error| format!("partition {index} on {}: {error}", host.name)));
        }
        violations
    }

    /// Reports each partition for which this host must have all committed batches, and has no copy with all of them.
    ///
    /// Any copy will do, because the batches of a log that has just moved may be durable only in its old directory.
    fn find_missing(&self, monitor: &Monitor, i: usize, problem: &str, logs: Logs) -> Vec<String> {
        let copies = split_by_log_dir(logs);
        let mut violations = Vec::new();
        for (index, known) in self.batches.iter().filter(|(index, _)| monitor.must_be_complete(i, TOPIC, **index)) {
            let remote_end = monitor.remote_end(*index);
            let first_missing = |logs: &Logs| {
                let (batches, _) = batches_of(logs, *index, remote_end);
                let present: BTreeMap<i64, BatchId> = batches.iter().map(|batch| (batch.base, *batch)).collect();
                let mut needed = known.values().filter(|batch| batch.next > remote_end.0);
                needed.find(|batch| present.get(&batch.base) != Some(*batch)).copied()
            };
            // The empty copy stands in for a host that has no files at all.
            let no_files = Logs::new();
            let gaps: Option<Vec<BatchId>> = copies.values().chain([&no_files]).map(first_missing).collect();
            if let Some(lost) = gaps.and_then(|gaps| gaps.into_iter().max_by_key(|batch| batch.base)) {
                violations.push(format!(
                    "{} is eligible to lead partition {index} but {problem} committed {lost:?}",
                    NAMES[i]
                ));
            }
        }
        violations
    }
}

/// Adds one replica's committed batches to `known`. Describes the first batch that conflicts with `known`.
fn merge_committed<'a>(
    known: &mut BTreeMap<i64, BatchId>,
    committed: impl Iterator<Item = &'a BatchId>,
) -> Option<String> {
    for batch in committed {
        let existing = *known.entry(batch.base).or_insert(*batch);
        if existing != *batch {
            return Some(format!("{batch:?} is below the high watermark but differs from committed {existing:?}"));
        }
        let previous = known.range(..batch.base).next_back().map(|(_, previous)| previous.next);
        if previous.is_some_and(|previous| previous > batch.base) {
            return Some(format!("{batch:?} is below the high watermark but starts inside a committed batch"));
        }
    }
    None
}

/// Checks that all replicas of a partition hold the same bytes. Call this only after all followers have caught up.
pub fn check_identical(hosts: &[&NodeHost], is_tiered: bool) -> Result<(), String> {
    for (topic, partitions) in [(TOPIC, PARTITIONS), (UNCLEAN, 1)] {
        let logs: Vec<_> = hosts.iter().map(|host| logs_of(topic, &host.machine.disk)).collect();
        for index in (0..partitions).map(PartitionIndex) {
            for (i, log) in logs.iter().enumerate().skip(1) {
                let (bytes, first) = (bytes_of(log, index), bytes_of(&logs[0], index));
                let has_same_tail = bytes.ends_with(&first) || first.ends_with(&bytes);
                let is_same = if is_tiered { has_same_tail } else { bytes == first };
                if !is_same {
                    let (one, other) = (hosts[0].name, hosts[i].name);
                    return Err(format!("the logs of {topic}-{index} on {one} and {other} differ"));
                }
            }
        }
    }
    Ok(())
}

/// Counts the segments on all disks, other than the first segment of each log.
pub fn count_rolls(hosts: &[NodeHost]) -> usize {
    let mut rolls = 0;
    for host in hosts {
        host.machine.disk.visit_files(Path::new(LOG_ROOT), |path, _| {
            let is_later = path.file_stem().is_some_and(|stem| stem != "00000000000000000000");
            rolls += usize::from(path.extension().is_some_and(|kind| kind == "log") && is_later);
        });
    }
    rolls
}

/// Counts the logs that are at least partly compacted.
pub fn count_compacted(hosts: &[NodeHost], topic: &str) -> usize {
    let mut compacted = 0;
    for host in hosts {
        host.machine.disk.visit_files(Path::new(LOG_ROOT), |path, bytes| {
            if path.ends_with("checkpoint") {
                for row in std::str::from_utf8(bytes).unwrap_or_default().lines() {
                    let fields: Vec<&str> = row.split(' ').collect();
                    let cleaned_to = fields.get(CLEANED_TO_FIELD).and_then(|field| field.split('/').next());
                    let is_compacted = cleaned_to.is_some_and(|offset| offset != "0");
                    compacted += usize::from(fields[0] == topic && is_compacted);
                }
            }
        });
    }
    compacted
}

/// The contents of each partition's segment files, by path. During compaction this includes the swap file, which
/// repeats the batches of the segments that it will replace, and sorts directly after the first of them.
type Logs = BTreeMap<PartitionIndex, BTreeMap<PathBuf, Vec<u8>>>;

/// Keeps only the copy of each log that the broker last had open. A move or a rebuild leaves another one for a while.
fn current(mut logs: Logs, host: usize, monitor: &Monitor) -> Logs {
    for (index, segments) in &mut logs {
        let dir = monitor.log_dir(host, *index);
        segments.retain(|path, _| dir.is_some_and(|dir| path.starts_with(dir)));
    }
    logs
}

/// Separates the copies in different log directories.
fn split_by_log_dir(logs: Logs) -> BTreeMap<PathBuf, Logs> {
    let mut copies: BTreeMap<PathBuf, Logs> = BTreeMap::new();
    for (index, segments) in logs {
        for (path, bytes) in segments {
            let dir = path.ancestors().nth(2).expect("a segment is in a partition's directory").to_owned();
            copies.entry(dir).or_default().entry(index).or_default().insert(path, bytes);
        }
    }
    copies
}

fn logs_on(disk: &SimDisk) -> Logs {
    logs_of(TOPIC, disk)
}

fn logs_of(topic: &str, disk: &SimDisk) -> Logs {
    let mut logs = Logs::new();
    disk.visit_files(Path::new(LOG_ROOT), |path, bytes| collect_segment(&mut logs, topic, path, bytes));
    logs
}

fn durable_logs_on(disk: &SimDisk) -> Logs {
    let mut logs = Logs::new();
    disk.visit_durable_files(Path::new(LOG_ROOT), |path, bytes| collect_segment(&mut logs, TOPIC, path, bytes));
    logs
}

fn collect_segment(logs: &mut Logs, topic: &str, path: &Path, bytes: &[u8]) {
    let dir = path.parent().and_then(Path::file_name).and_then(|name| name.to_str()).unwrap_or_default();
    let index = dir.strip_prefix(topic).and_then(|rest| rest.strip_prefix('-')?.parse().ok());
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_in_use = !path.iter().any(|part| part == "future" || part == "truncated" || part == "stray");
    if let Some(index) = index.filter(|_| is_in_use && (name.ends_with(".log") || name.ends_with(SWAP_SUFFIX))) {
        logs.entry(PartitionIndex(index)).or_default().insert(path.to_owned(), bytes.to_vec());
    }
}

/// Concatenates the segments of a log that is not being compacted.
fn bytes_of(logs: &Logs, index: PartitionIndex) -> Vec<u8> {
    let segments: Vec<_> = logs.get(&index).into_iter().flat_map(BTreeMap::values).map(Vec::as_slice).collect();
    segments.concat()
}

/// Returns the base offset that the name of a segment file starts with.
fn base_of(path: &Path) -> Option<Offset> {
    let (base, _) = path.file_name()?.to_str()?.split_once('.')?;
    base.parse().ok().map(Offset)
}

/// Returns the batches of a log, and a description of the first corruption in it, if any. Skips the segments before the
/// one that holds `from`, because a gap may follow those that a tiered log has yet to delete.
fn batches_of(logs: &Logs, index: PartitionIndex, from: Offset) -> (Vec<BatchId>, Option<String>) {
    let Some(segments) = logs.get(&index) else { return (Vec::new(), None) };
    if !segments.keys().any(|path| path.to_string_lossy().ends_with(SWAP_SUFFIX)) {
        let first = segments.keys().filter_map(|path| base_of(path)).filter(|base| *base <= from).max();
        let kept = segments.iter().filter(|(path, _)| base_of(path) >= first);
        let kept: Vec<&[u8]> = kept.map(|(_, bytes)| bytes.as_slice()).collect();
        return parse_batches(&kept.concat());
    }
    let (mut all, mut violations) = (BTreeMap::new(), None);
    for (batches, error) in segments.values().map(|bytes| parse_batches(bytes)) {
        all.extend(batches.into_iter().map(|batch| (batch.base, batch)));
        violations = violations.or(error);
    }
    (all.into_values().collect(), violations)
}

/// Parses batch headers up to the first invalid or non-contiguous batch. Returns the batches and the error, if any.
fn parse_batches(mut bytes: &[u8]) -> (Vec<BatchId>, Option<String>) {
    let mut batches = Vec::new();
    while !bytes.is_empty() {
        match parse_batch(bytes, batches.last()) {
            Ok((batch, size)) => {
                batches.push(batch);
                bytes = &bytes[size..];
            }
            Err(error) => return (batches, Some(error)),
        }
    }
    (batches, None)
}

/// Parses the first batch in `bytes` and its size. Fails if it cannot follow the previous batch, `before`.
fn parse_batch(bytes: &[u8], before: Option<&BatchId>) -> Result<(BatchId, usize), String> {
    let header = bytes.first_chunk::<HEADER_LEN>().ok_or("the log ends in the middle of a batch")?;
    let int = |pos: usize| i32::from_be_bytes([header[pos], header[pos + 1], header[pos + 2], header[pos + 3]]);
    let base = i64::from(int(0)) << 32 | i64::from(int(4) as u32);
    let (length, epoch, crc, last) = (int(8), int(12), int(17) as u32, int(23));
    let batch = BatchId { base, next: base + i64::from(last) + 1, epoch, crc };
    if let Some(before) = before.filter(|before| before.next != batch.base || before.epoch > batch.epoch) {
        return Err(format!("{batch:?} cannot follow {before:?}"));
    }
    let size = 12 + usize::try_from(length).map_err(|_| format!("{batch:?} has a negative length"))?;
    // A lost page reads as zeros, which would otherwise pass for a batch at offset 0.
    if size < HEADER_LEN {
        return Err(format!("{batch:?} is shorter than its header"));
    }
    if size > bytes.len() { Err("the log ends in the middle of a batch".to_owned()) } else { Ok((batch, size)) }
}
