//! Keeps the latest log lines of the process in memory, as JSON, for `dohle debug bundle`.
//!
//! A node cannot read back what it wrote to standard error, so it keeps a copy. Debug lines have a ring of their own.
//! Otherwise raising the log level would displace the warnings that led the operator to raise it.
//!
//! A logging thread holds a ring's lock only to copy one line. Full blocks are shared with readers, so a reader holds
//! it only to copy the open block.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::mem;
use std::sync::Arc;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::base::quote::shorten;
use crate::base::sync::Mutex;

/// The size of a block of whole lines. A ring discards its oldest lines one block at a time.
const BLOCK_BYTES: usize = 32 * 1024;

/// The full blocks in a ring. Their 1 MiB holds about 5,000 lines.
const MAX_FULL_BLOCKS: usize = 32;

/// The size above which a line is shortened, so that a few long lines cannot displace all others.
const MAX_LINE_BYTES: usize = 4 * 1024;

/// The lines at the level `info` and above.
pub(crate) static RECENT_LOG: LogRing = LogRing::new();

/// The lines at the levels `debug` and `trace`.
pub(crate) static RECENT_DEBUG_LOG: LogRing = LogRing::new();

/// A bounded buffer of log lines.
pub(crate) struct LogRing(Mutex<Blocks>);

struct Blocks {
    /// The oldest block is first.
    full: VecDeque<Arc<String>>,
    open: String,
}

impl LogRing {
    const fn new() -> Self {
        Self(Mutex::new(Blocks { full: VecDeque::new(), open: String::new() }))
    }

    /// Returns the lines, oldest first.
    pub fn read(&self) -> String {
        let blocks = self.0.lock();
        let full = blocks.full.clone();
        let open = blocks.open.clone();
        drop(blocks);
        full.iter().map(|block| block.as_str()).chain([open.as_str()]).collect()
    }

    fn push(&self, line: &str) {
        let mut blocks = self.0.lock();
        if blocks.open.len() + line.len() > BLOCK_BYTES {
            let full = mem::replace(&mut blocks.open, String::with_capacity(BLOCK_BYTES));
            blocks.full.push_back(Arc::new(full));
            if blocks.full.len() > MAX_FULL_BLOCKS {
                blocks.full.pop_front();
            }
        }
        blocks.open.push_str(line);
    }
}

/// `tracing` passes each event as one whole line, in one call.
impl Write for &LogRing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = String::from_utf8_lossy(bytes);
        if line.len() <= MAX_LINE_BYTES {
            self.push(&line);
        } else {
            // The rest of the line is not valid JSON, so it becomes a string.
            let shortened = serde_json::json!({ "shortened_line": shorten(line.trim_end(), MAX_LINE_BYTES) });
            self.push(&format!("{shortened}\n"));
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Selects the ring for each event.
pub(super) struct RingSelector;

impl<'a> MakeWriter<'a> for RingSelector {
    type Writer = &'static LogRing;

    fn make_writer(&'a self) -> Self::Writer {
        &RECENT_LOG
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        // In `tracing`, a more detailed level is greater.
        if *event.level() > Level::INFO { &RECENT_DEBUG_LOG } else { &RECENT_LOG }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(mut ring: &LogRing, line: &str) {
        ring.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    #[test]
    fn a_full_ring_keeps_its_latest_lines_whole_and_in_order() {
        let ring = LogRing::new();
        for number in 0..30_000 {
            append(&ring, &format!("{number:099}"));
        }
        let text = ring.read();
        let capacity = MAX_FULL_BLOCKS * BLOCK_BYTES;
        assert!(text.len().abs_diff(capacity) <= BLOCK_BYTES, "the ring holds {} bytes", text.len());

        let numbers: Vec<usize> = text.lines().map(|line| line.parse().unwrap()).collect();
        assert_eq!(numbers, Vec::from_iter(30_000 - numbers.len()..30_000));
    }

    #[test]
    fn a_long_line_is_shortened_and_stays_valid_json() {
        let ring = LogRing::new();
        append(&ring, &format!(r#"{{"message":"{}","event":"test.ended"}}"#, "ü".repeat(100_000)));
        let line: serde_json::Value = serde_json::from_str(&ring.read()).unwrap();
        let kept = line["shortened_line"].as_str().unwrap();
        assert!(kept.len() <= MAX_LINE_BYTES && kept.ends_with(r#""event":"test.ended"}"#), "{kept}");
    }
}
