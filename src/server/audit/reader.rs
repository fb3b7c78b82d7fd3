//! Reads a page of events from the audit log's files, while the writer may be changing them. It blocks on the disk.

use std::io;
use std::path::Path;

use super::files::{SegmentName, split_lines};
use super::{AuditEvent, AuditPage};
use crate::base::disk::{Disk, File, OpenMode};

/// The size of one read. It holds several of the longest lines.
const CHUNK_BYTES: usize = 32 * 1024;

/// The most bytes of new events that one page examines, so that a search does not keep other readers waiting.
const MAX_SCANNED_BYTES: usize = 4 << 20;

pub(super) struct Query {
    pub after_sequence: u64,
    /// The highest sequence number that may be returned.
    pub last_sequence: u64,
    pub since_ms: i64,
    pub max_bytes: usize,
}

struct Scan<'a> {
    query: &'a Query,
    page: AuditPage,
    page_bytes: usize,
    scanned_bytes: usize,
}

pub(super) fn read(disk: &dyn Disk, dir: &Path, query: &Query) -> io::Result<AuditPage> {
    let page = AuditPage { events: Vec::new(), next_sequence: query.after_sequence, is_at_end: false };
    let mut scan = Scan { query, page, page_bytes: 0, scanned_bytes: 0 };
    let names = SegmentName::list(disk, dir)?;
    for (index, name) in names.iter().enumerate() {
        let starts_early = |next: &SegmentName| {
            next.first_sequence <= query.after_sequence.saturating_add(1) || next.created_ms < query.since_ms
        };
        if names.get(index + 1).is_some_and(starts_early) {
            continue;
        }
        let file = match disk.open(&name.path(dir), OpenMode::Read) {
            Ok(file) => file,
            // The writer may have merged the segment into an earlier one, where the next page will find its events.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !SegmentName::list(disk, dir)?.contains(name) => {
                return Ok(scan.page);
            }
            Err(error) => return Err(error),
        };
        if !scan.read_segment(&*file)? {
            return Ok(scan.page);
        }
    }
    Ok(AuditPage { is_at_end: true, ..scan.page })
}

impl Scan<'_> {
    /// Adds a segment's events to the page. Returns `false` if the page was full before the end of the segment.
    fn read_segment(&mut self, file: &dyn File) -> io::Result<bool> {
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut position = seek(file, self.page.next_sequence, &mut buffer)?;
        loop {
            let length = file.read_at(&mut buffer, position)?;
            let chunk = &buffer[..length];
            for line in split_lines(chunk) {
                if !self.add(line) {
                    return Ok(false);
                }
            }
            if length < CHUNK_BYTES {
                return Ok(true);
            }

            // The next chunk starts with the line that this one has cut off.
            let complete_bytes = chunk.iter().rposition(|byte| *byte == b'\n').map_or(length, |end| end + 1);
            position += complete_bytes as u64;
        }
    }

    /// Adds the event in `line` if the query selects it. Returns `false` if the page is full.
    fn add(&mut self, line: &[u8]) -> bool {
        let is_new = |it: &AuditEvent| it.sequence > self.page.next_sequence && it.sequence <= self.query.last_sequence;
        let Some(event) = AuditEvent::parse_line(line).filter(is_new) else { return true };
        let is_full = !self.page.events.is_empty() && self.page_bytes >= self.query.max_bytes;
        if is_full || self.scanned_bytes >= MAX_SCANNED_BYTES {
            return false;
        }
        self.scanned_bytes += line.len();
        self.page.next_sequence = event.sequence;
        if event.time_ms >= self.query.since_ms {
            self.page_bytes += line.len();
            self.page.events.push(event);
        }
        true
    }
}

/// Returns a position shortly before the first event after `sequence`, by binary search. It may be inside a line. The
/// rest of that line cannot pass for an event, because JSON escapes the quotes in a client's text.
fn seek(file: &dyn File, sequence: u64, buffer: &mut [u8]) -> io::Result<u64> {
    let mut low = 0;
    let mut high = file.len()?;
    while high - low > CHUNK_BYTES as u64 {
        let middle = low.midpoint(high);
        let length = file.read_at(buffer, middle)?;
        let first = split_lines(&buffer[..length]).find_map(AuditEvent::parse_line);
        if first.is_some_and(|event| event.sequence <= sequence) {
            low = middle;
        } else {
            high = middle;
        }
    }
    Ok(low)
}
