//! Encodes and parses Kafka's `leader-epoch-checkpoint`: a version, an entry count, and one line per epoch.
//!
//! ```text
//! 0
//! 2
//! 0 0
//! 3 120
//! ```
//!
//! Also parses Kafka's `log-start-offset-checkpoint`, whose lines have a topic, a partition and an offset.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use super::LogError;
use super::epochs::EpochStart;
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex};

/// Log start offsets, by topic name and partition.
pub(super) type StartOffsets = BTreeMap<(String, PartitionIndex), Offset>;

pub(super) fn encode_epochs(epochs: &[EpochStart]) -> String {
    let mut text = encode_header(epochs.len());
    for entry in epochs {
        writeln!(text, "{} {}", entry.epoch, entry.start).expect("writing to a String cannot fail");
    }
    text
}

pub(super) fn parse_epochs(path: &Path, bytes: &[u8]) -> Result<Vec<EpochStart>, LogError> {
    let mut epochs = Vec::new();
    parse(path, bytes, |fields| {
        let [epoch, start] = fields else { return None };
        epochs.push(EpochStart { epoch: LeaderEpoch(epoch.parse().ok()?), start: Offset(start.parse().ok()?) });
        Some(())
    })?;
    Ok(epochs)
}

pub(super) fn parse_start_offsets(path: &Path, bytes: &[u8]) -> Result<StartOffsets, LogError> {
    let mut starts = StartOffsets::new();
    // Kafka creates the file empty.
    if bytes.is_empty() {
        return Ok(starts);
    }
    parse(path, bytes, |fields| {
        let [topic, partition, start] = fields else { return None };
        starts.insert(((*topic).to_owned(), PartitionIndex(partition.parse().ok()?)), Offset(start.parse().ok()?));
        Some(())
    })?;
    Ok(starts)
}

fn encode_header(count: usize) -> String {
    format!("0\n{count}\n")
}

/// Parses every entry. Rejects a truncated file, because a lost entry could make a partition's log appear empty.
fn parse(path: &Path, bytes: &[u8], mut parse_entry: impl FnMut(&[&str]) -> Option<()>) -> Result<(), LogError> {
    let malformed = |line, reason| LogError::Malformed { path: path.into(), line, reason };
    let text = std::str::from_utf8(bytes).map_err(|_| malformed(1, "the file is not valid UTF-8"))?;
    let mut lines = text.lines();
    if lines.next() != Some("0") {
        return Err(malformed(1, "expected version 0"));
    }
    let count: usize =
        lines.next().and_then(|line| line.parse().ok()).ok_or_else(|| malformed(2, "expected an entry count"))?;
    let mut parsed = 0;
    for line in lines {
        parsed += 1;
        let fields: Vec<&str> = line.split_whitespace().collect();
        parse_entry(&fields).ok_or_else(|| malformed(parsed + 2, "invalid checkpoint entry"))?;
    }
    if parsed != count || !text.ends_with('\n') {
        return Err(malformed(parsed + 2, "the file is truncated or its entry count is wrong"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_checkpoint_is_rejected_with_line_number() {
        for (text, line) in [
            ("", 1),
            ("1\n0\n", 1),
            ("0\nx\n", 2),
            ("0\n2\n1 5\n", 3),
            ("0\n1\n1 5", 3),
            ("0\n1\n1 5\n2 6\n", 4),
            ("0\n1\n1 five\n", 3),
            ("0\n1\n1\n", 3),
        ] {
            match parse_epochs(Path::new("f"), text.as_bytes()) {
                Err(LogError::Malformed { line: at, .. }) => assert_eq!(at, line, "{text:?}"),
                other => panic!("{text:?}: {other:?}"),
            }
        }
    }
}
