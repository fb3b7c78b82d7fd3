//! Appends to the audit log's files, and rotates them. Every function here blocks on the disk.
//!
//! The log is a series of segments, each with one JSON object per line. A segment is named `SEQUENCE-TIME.jsonl`. Its
//! events have at least that sequence number, and those of all earlier segments were written before that time. A reader
//! can therefore choose segments by their names. The last segment is never deleted, so the numbers never start again.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{AuditEvent, retention};
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::NodeId;
use crate::base::ledger::Owner;
use crate::base::limits::MIN_FREE_BYTES;

const EXTENSION: &str = ".jsonl";

/// The age at which a segment is closed, so that the events of a quiet node expire too.
const MAX_SEGMENT_AGE_MS: i64 = 24 * 60 * 60 * 1_000;

/// The log has at least this many segments when it is full, because only closed segments can lose events.
const MIN_SEGMENTS: u64 = 8;

/// The log stops growing when its disk has less free space than this, and less than a tenth of its size. It usually
/// shares the disk with partitions and metadata, and any client can cause events.
const LOW_FREE_BYTES: u64 = 4 * MIN_FREE_BYTES;

#[derive(Clone, Copy)]
pub(super) struct FileLimits {
    pub segment_bytes: u64,
    pub retention_bytes: u64,
    pub retention_ms: i64,
}

impl FileLimits {
    pub fn new(segment_bytes: u64, retention_bytes: u64, retention_ms: i64) -> Self {
        Self { segment_bytes: segment_bytes.min(retention_bytes / MIN_SEGMENTS), retention_bytes, retention_ms }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentName {
    pub first_sequence: u64,
    pub created_ms: i64,
}

impl SegmentName {
    pub fn path(self, dir: &Path) -> PathBuf {
        dir.join(format!("{:020}-{}{EXTENSION}", self.first_sequence, self.created_ms))
    }

    fn parse(name: &Path) -> Option<Self> {
        let (sequence, time) = name.to_str()?.strip_suffix(EXTENSION)?.split_once('-')?;
        let parsed = Self { first_sequence: sequence.parse().ok()?, created_ms: time.parse().ok()? };
        // An operator's `2027-01.jsonl` also gets this far, but the log could never open it by the parsed name.
        (parsed.path(Path::new("")) == name).then_some(parsed)
    }

    /// Lists the segments in `dir` in order. A directory that does not exist has none.
    pub fn list(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<Self>> {
        match disk.list(dir) {
            Ok(entries) => Ok(entries.iter().filter_map(|entry| Self::parse(&entry.name)).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

pub(super) struct Segment {
    pub name: SegmentName,
    pub bytes: u64,
    /// The bytes of each owner's events. They are counted when the log is full, and only in closed segments.
    pub usage: Option<BTreeMap<Owner, u64>>,
}

/// The writer's view of the files.
pub(super) struct AuditFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    node: NodeId,
    limits: FileLimits,
    segments: Vec<Segment>,
    /// Whether `segments` matches the directory. After any error, the directory is read again.
    is_loaded: bool,
    /// Whether the last segment must get no more events, because its end is torn or a write to it has failed.
    is_tail_suspect: bool,
    last_sequence: u64,
    /// The size of the log when its disk became low on space, for as long as that lasts.
    bytes_at_low_space: Option<u64>,
    /// Set after the work on each segment, so that much work can be distinguished from a disk that hangs.
    pub has_progressed: Arc<AtomicBool>,
}

impl AuditFiles {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, node: NodeId, limits: FileLimits) -> Self {
        Self {
            disk,
            dir,
            node,
            limits,
            segments: Vec::new(),
            is_loaded: false,
            is_tail_suspect: false,
            last_sequence: 0,
            bytes_at_low_space: None,
            has_progressed: Arc::default(),
        }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn last_sequence(&self) -> u64 {
        self.last_sequence
    }

    /// Writes and syncs as many of `events` as fit in one segment, and returns their number. This is at least one.
    pub fn append(&mut self, events: &mut dyn Iterator<Item = &AuditEvent>, now_ms: i64) -> io::Result<usize> {
        let result = self.try_append(events, now_ms);
        self.has_progressed.store(true, Ordering::Relaxed);
        self.is_loaded &= result.is_ok();
        result
    }

    /// Deletes the events that are too old or exceed the size limit, and records whose events the size limit took.
    pub fn apply_retention(&mut self, now_ms: i64) -> io::Result<()> {
        let result = self.try_apply_retention(now_ms);
        self.is_loaded &= result.is_ok();
        result
    }

    fn try_apply_retention(&mut self, now_ms: i64) -> io::Result<()> {
        self.prepare_segment(now_ms)?;
        retention::delete_expired(&*self.disk, &self.dir, &mut self.segments, self.limits, now_ms)?;

        // The events that were removed before a failure must be reported too.
        let mut removed = BTreeMap::new();
        let limits = FileLimits { retention_bytes: self.find_size_limit()?, ..self.limits };
        let on_progress = || self.has_progressed.store(true, Ordering::Relaxed);
        let result =
            retention::enforce_size(&*self.disk, &self.dir, &mut self.segments, limits, &mut removed, &on_progress);
        let detail = if limits.retention_bytes < self.limits.retention_bytes {
            "the oldest events of this principal were removed, because the disk is nearly full"
        } else {
            "the oldest events of this principal were removed, because of dohle.audit.retention.bytes"
        };
        let to_event = |(owner, count): (Owner, u64)| AuditEvent {
            time_ms: now_ms,
            ..AuditEvent::gap("RemoveEvents", &owner, count, detail)
        };
        self.append_all(&removed.into_iter().map(to_event).collect::<Vec<_>>(), now_ms)?;
        result
    }

    /// Returns the size that the log may have at present. It does not shrink with the free space, so a client that
    /// fills the disk erases no events.
    fn find_size_limit(&mut self) -> io::Result<u64> {
        let FileLimits { segment_bytes, retention_bytes, .. } = self.limits;
        let space = self.disk.space(&self.dir)?;
        if space.free >= LOW_FREE_BYTES.min(space.total / 10) {
            self.bytes_at_low_space = None;
            return Ok(retention_bytes);
        }
        let bytes: u64 = self.segments.iter().map(|segment| segment.bytes).sum();
        let bytes = *self.bytes_at_low_space.get_or_insert(bytes);

        // Even an empty log needs room for a closed segment and the last one.
        Ok(retention_bytes.min(bytes + 2 * segment_bytes))
    }

    pub fn append_all(&mut self, mut events: &[AuditEvent], now_ms: i64) -> io::Result<()> {
        while !events.is_empty() {
            let written = self.append(&mut events.iter(), now_ms)?;
            events = &events[written..];
        }
        Ok(())
    }

    fn try_append(&mut self, events: &mut dyn Iterator<Item = &AuditEvent>, now_ms: i64) -> io::Result<usize> {
        self.prepare_segment(now_ms)?;
        let segment = self.segments.last_mut().expect("a segment should have been prepared");

        // The file is opened for each write, so that events never go to a file that an operator has deleted.
        let file = self.disk.open(&segment.name.path(&self.dir), OpenMode::Write)?;
        let position = file.len()?;
        let mut lines = Vec::new();
        let mut count = 0;
        for event in events {
            count += 1;
            let sequence = self.last_sequence + count as u64;
            AuditEvent { sequence, node: self.node.0, ..event.clone() }.write_line(&mut lines);
            if position + lines.len() as u64 >= self.limits.segment_bytes {
                break;
            }
        }

        if let Err(error) = file.write_at(&[IoSlice::new(&lines)], position).and_then(|()| file.sync_data()) {
            // The events will be written again. If this fails too, some of them appear twice, which is the lesser harm.
            drop(file.set_len(position));
            self.is_tail_suspect = true;
            return Err(error);
        }
        segment.bytes = position + lines.len() as u64;
        self.last_sequence += count as u64;
        self.is_tail_suspect = false;
        Ok(count)
    }

    /// Ensures that the last segment can take an event.
    fn prepare_segment(&mut self, now_ms: i64) -> io::Result<()> {
        if !self.is_loaded {
            self.load()?;
        }
        let is_usable = |segment: &Segment| {
            let is_young = now_ms.saturating_sub(segment.name.created_ms) < MAX_SEGMENT_AGE_MS;
            segment.bytes == 0 || (is_young && segment.bytes < self.limits.segment_bytes && !self.is_tail_suspect)
        };
        if self.segments.last().is_some_and(is_usable) {
            return Ok(());
        }

        if self.segments.is_empty() {
            self.disk.create_dir(&self.dir)?;
            if let Some(parent) = self.dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
                self.disk.sync_dir(parent)?;
            }
        }
        let name = SegmentName { first_sequence: self.last_sequence + 1, created_ms: now_ms };
        self.disk.create_private(&name.path(&self.dir), &self.dir)?;
        self.disk.sync_dir(&self.dir)?;
        self.segments.push(Segment { name, bytes: 0, usage: None });
        self.is_tail_suspect = false;
        Ok(())
    }

    /// Finds the segments, and the last sequence number that has been used.
    fn load(&mut self) -> io::Result<()> {
        self.segments.clear();
        for name in SegmentName::list(&*self.disk, &self.dir)? {
            let bytes = self.disk.open(&name.path(&self.dir), OpenMode::Read)?.len()?;
            self.segments.push(Segment { name, bytes, usage: None });
        }
        if let Some(Segment { name, .. }) = self.segments.last() {
            let contents = self.disk.read(&name.path(&self.dir))?.unwrap_or_default();
            let last_event = split_lines(&contents).rev().find_map(AuditEvent::parse_line);

            // A segment with only a torn line has used its first number, so that the next one gets a higher name.
            let by_name = name.first_sequence.saturating_sub(u64::from(contents.is_empty()));
            self.last_sequence = self.last_sequence.max(last_event.map_or(by_name, |event| event.sequence));
            self.is_tail_suspect |= contents.last().is_some_and(|byte| *byte != b'\n');
        }
        self.is_loaded = true;
        Ok(())
    }
}

/// Returns the lines of a segment, with their line breaks.
pub(super) fn split_lines(contents: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    contents.split_inclusive(|byte| *byte == b'\n')
}
