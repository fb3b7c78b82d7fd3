//! The format of a log directory's `checkpoint`, which holds all that the broker saves about the logs on that disk.
//!
//! ```text
//! cluster <identity>
//! run <broker epoch> <running|stopped> <recovery> <metadata index> <metadata hash> [<broker id>...]
//! <topic> <partition> <topic id> <generation> <state> <closed|open|failed> <log start> <recovery point>
//!     <high watermark> <cleaned to>[/<compacted to>][:<expired to>]
//!     <start> <its epoch> <phase>[@<origin of the start>]
//!     <aborts in sealed segments> <aborts in the last segment> <bytes in sealed segments>[/<last checksum>]
//!     <origin> <end epoch>/<end offset>/<bytes> [start-unknown] [import-pending]
//! <topic id> <partition> <start> <its epoch> <phase>@<origin of the start>
//! crc <checksum>
//! ```
//!
//! Each copy of a log has one line. Its origin and its end are `-` while the log is open. The file is replaced as a
//! whole, so the offsets and states in it always belong together.
//!
//! The offset below which compaction may have removed records is left out if it equals the cleaned offset. The one
//! below which tombstones and transaction markers may have expired is left out if it is 0.
//!
//! The phase is `local`, `tiered` or `was-tiered`. If the segment lists from before a metadata index are outdated, a
//! colon and that index follow.
//!
//! The short lines keep the starts that the metadata may have lost, if no copy has them any more.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use super::catalog::{DiskIndex, Entry, Place, RecalledStarts, SavedOffsets};
use crate::base::ids::{
    BootstrapId, BrokerEpoch, LeaderEpoch, LogEnd, LogState, MetadataIndex, NodeId, Offset, PartitionIndex,
};
use crate::broker::storage::copies::PartitionKey;
use crate::log::{EndEstimate, Fingerprint, LastShutdown, LogError, Manifest, TxnIndexCount};
use crate::metadata::saved_start::{SavedStart, TieringPhase};

/// The word that a checkpoint stores for each kind of shutdown. The words are part of the file format.
const SHUTDOWNS: [(LastShutdown, &str); 3] =
    [(LastShutdown::CleanStop, "closed"), (LastShutdown::Crash, "open"), (LastShutdown::MissedSync, "failed")];

/// The optional last fields of a line, each with its separator.
const START_UNKNOWN: &str = " start-unknown";
const IMPORT_PENDING: &str = " import-pending";

/// The run of the broker that wrote a checkpoint.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct RunStamp {
    /// The cluster's identity without its recovery, as text. Epochs from different clusters cannot be compared.
    pub cluster: String,
    pub epoch: BrokerEpoch,
    pub has_stopped: bool,
    /// Identifies the last recovery of the metadata. After a newer recovery, `metadata_index` is invalid.
    pub recovery: u64,
    /// The latest metadata that the broker had applied. The metadata is outdated if it does not continue from there.
    pub metadata_index: u64,
    pub metadata_hash: u64,
    /// The cluster's brokers. After a recovery from older metadata, elections must wait for them too.
    pub brokers: BTreeSet<NodeId>,
}

/// The contents of a checkpoint.
pub(super) struct Checkpoint {
    pub run: RunStamp,
    pub entries: Vec<Entry>,
    pub starts_without_copy: RecalledStarts,
}

pub(super) fn encode<'a>(
    run: &RunStamp,
    entries: impl Iterator<Item = &'a Entry>,
    starts_without_copy: &RecalledStarts,
) -> String {
    let RunStamp { cluster, epoch, has_stopped, recovery, metadata_index, metadata_hash, brokers } = run;
    let status = if *has_stopped { "stopped" } else { "running" };
    let mut text = format!("cluster {cluster}\nrun {epoch} {status} {recovery} {metadata_index} {metadata_hash}");
    text.extend(brokers.iter().map(|node| format!(" {node}")));
    text.push('\n');
    for entry in entries {
        encode_entry(&mut text, entry).expect("writing to a String cannot fail");
    }
    for (((topic, index), origin), start) in starts_without_copy {
        text += &format!("{topic} {index}");
        encode_start(&mut text, *start, Some(*origin)).expect("writing to a String cannot fail");
        text.push('\n');
    }
    let crc = crc32c::crc32c(text.as_bytes());
    text + &format!("crc {crc:08x}\n")
}

fn encode_entry(text: &mut String, entry: &Entry) -> std::fmt::Result {
    let Manifest { topic, partition, generation, .. } = entry.manifest;
    let is_reopened = entry.may_be_open && entry.shutdown == LastShutdown::CleanStop;
    let shutdown = if is_reopened { LastShutdown::Crash } else { entry.shutdown };
    let shutdown = SHUTDOWNS.iter().find(|(kind, _)| *kind == shutdown).map_or("", |(_, name)| name);
    // Only a directory that an operator has named can contain white space, and its name is read from the disk again.
    let name = if entry.name.contains(char::is_whitespace) { "?" } else { &entry.name };
    write!(text, "{name} {partition} {topic} {generation} {} {shutdown}", entry.state.name())?;

    let SavedOffsets {
        log_start,
        recovery_point,
        high_watermark,
        cleaned_to,
        compacted_to,
        expired_to,
        start,
        txn_indexes,
        fingerprint,
    } = entry.offsets;
    write!(text, " {log_start} {recovery_point} {high_watermark} {cleaned_to}")?;
    if compacted_to != cleaned_to {
        write!(text, "/{compacted_to}")?;
    }
    if expired_to > Offset(0) {
        write!(text, ":{expired_to}")?;
    }
    encode_start(text, start, entry.start_origin)?;
    write!(text, " {} {} {}", txn_indexes.sealed, txn_indexes.in_last, fingerprint.sealed_bytes)?;
    if let Some(checksum) = fingerprint.last_checksum {
        write!(text, "/{checksum:08x}")?;
    }
    match entry.origin {
        Some(origin) => write!(text, " {origin}")?,
        None => text.push_str(" -"),
    }
    // The end of a log that was not closed can change in a crash. An inexact end is read again after a restart.
    let is_final = entry.shutdown == LastShutdown::CleanStop && !entry.may_be_open;
    match entry.end.and_then(EndEstimate::if_exact).zip(entry.bytes).filter(|_| is_final) {
        Some((end, bytes)) => write!(text, " {}/{}/{bytes}", end.epoch, end.offset)?,
        None => text.push_str(" -"),
    }
    if entry.is_start_unknown {
        text.push_str(START_UNKNOWN);
    }
    if entry.manifest.is_import_pending {
        text.push_str(IMPORT_PENDING);
    }
    writeln!(text)
}

fn encode_start(text: &mut String, start: SavedStart, origin: Option<BootstrapId>) -> std::fmt::Result {
    write!(text, " {} {} {}", start.offset, start.leader_epoch, start.tiering.name())?;
    if start.outdated_before != MetadataIndex(0) {
        write!(text, ":{}", start.outdated_before.0)?;
    }
    origin.map_or(Ok(()), |origin| write!(text, "@{origin}"))
}

/// Parses a checkpoint. Every entry is `Gone` until the scan finds its directory.
pub(super) fn parse(path: &Path, bytes: &[u8], disk: DiskIndex) -> Result<Checkpoint, LogError> {
    let malformed = |line| {
        let reason = "the checkpoint is damaged. Delete it to recover the logs on this disk from their segments. If \
                      the metadata was lost too and topics are tiered, read docs/troubleshoot.md first";
        LogError::Malformed { path: path.into(), line, reason }
    };
    let text = String::from_utf8_lossy(bytes);
    let last_line = text.lines().count().max(1);
    let (body, crc) = text.rsplit_once("crc ").ok_or_else(|| malformed(last_line))?;
    if crc != format!("{:08x}\n", crc32c::crc32c(body.as_bytes())) {
        return Err(malformed(last_line));
    }
    let mut lines = body.lines();
    let run = parse_run(&mut lines).ok_or_else(|| malformed(1))?;
    let mut checkpoint = Checkpoint { run, entries: Vec::new(), starts_without_copy: RecalledStarts::new() };
    for (number, line) in (3..).zip(lines) {
        if let Some(entry) = parse_entry(line, disk) {
            checkpoint.entries.push(entry);
        } else {
            let (key, start) = parse_start_without_copy(line).ok_or_else(|| malformed(number))?;
            checkpoint.starts_without_copy.insert(key, start);
        }
    }
    Ok(checkpoint)
}

fn parse_start_without_copy(line: &str) -> Option<((PartitionKey, BootstrapId), SavedStart)> {
    let [topic, index, offset, leader_epoch, tiering] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
    let key = (topic.parse().ok()?, PartitionIndex(index.parse().ok()?));
    let (start, origin) = parse_start(parse_offset(offset)?, leader_epoch, tiering)?;
    Some(((key, origin?), start))
}

fn parse_start(offset: Offset, leader_epoch: &str, tiering: &str) -> Option<(SavedStart, Option<BootstrapId>)> {
    let (tiering, origin) = match tiering.split_once('@') {
        Some((tiering, origin)) => (tiering, Some(origin.parse().ok()?)),
        None => (tiering, None),
    };
    let (phase, outdated_before) = tiering.split_once(':').unwrap_or((tiering, "0"));
    let start = SavedStart {
        leader_epoch: LeaderEpoch(leader_epoch.parse().ok()?),
        offset,
        tiering: TieringPhase::named(phase)?,
        outdated_before: MetadataIndex(outdated_before.parse().ok()?),
    };
    Some((start, origin))
}

fn parse_run<'a>(lines: &mut impl Iterator<Item = &'a str>) -> Option<RunStamp> {
    let cluster = lines.next()?.strip_prefix("cluster ")?.to_owned();
    let mut fields = lines.next()?.strip_prefix("run ")?.split(' ');
    Some(RunStamp {
        cluster,
        epoch: BrokerEpoch(fields.next()?.parse().ok()?),
        has_stopped: fields.next()? == "stopped",
        recovery: fields.next()?.parse().ok()?,
        metadata_index: fields.next()?.parse().ok()?,
        metadata_hash: fields.next()?.parse().ok()?,
        brokers: fields.map(|node| node.parse().ok().map(NodeId)).collect::<Option<_>>()?,
    })
}

fn parse_entry(line: &str, disk: DiskIndex) -> Option<Entry> {
    let (line, is_import_pending) = strip_flag(line, IMPORT_PENDING);
    let (line, is_start_unknown) = strip_flag(line, START_UNKNOWN);
    let fields: Vec<&str> = line.split(' ').collect();
    let [name, partition, topic, generation, state, shutdown, rest @ ..] = &fields[..] else { return None };
    let [offsets @ .., leader_epoch, tier, sealed, in_last, fingerprint, origin, end] = rest else { return None };
    let manifest = Manifest::unknown(topic.parse().ok()?, PartitionIndex(partition.parse().ok()?));
    let manifest = Manifest { generation: generation.parse().ok()?, is_import_pending, ..manifest };
    let mut entry = Entry::new(manifest, (*name).into(), disk, Place::Gone);
    entry.is_start_unknown = is_start_unknown;
    entry.is_known_copy = is_import_pending;
    entry.state = LogState::named(state)?;
    entry.shutdown = SHUTDOWNS.iter().find(|(_, name)| name == shutdown)?.0;

    let [log_start, recovery_point, high_watermark, compaction, start] = *offsets else { return None };
    let (compaction, expired_to) = compaction.split_once(':').unwrap_or((compaction, "0"));
    let (cleaned_to, compacted_to) = compaction.split_once('/').unwrap_or((compaction, compaction));
    let (start, start_origin) = parse_start(parse_offset(start)?, leader_epoch, tier)?;
    entry.start_origin = start_origin;
    let txn_indexes = TxnIndexCount { sealed: sealed.parse().ok()?, in_last: in_last.parse().ok()? };
    entry.offsets = SavedOffsets {
        log_start: parse_offset(log_start)?,
        recovery_point: parse_offset(recovery_point)?,
        high_watermark: parse_offset(high_watermark)?,
        cleaned_to: parse_offset(cleaned_to)?,
        compacted_to: parse_offset(compacted_to)?,
        expired_to: parse_offset(expired_to)?,
        start,
        txn_indexes,
        fingerprint: parse_fingerprint(fingerprint)?,
    };
    if *origin != "-" {
        entry.origin = Some(origin.parse().ok()?);
    }
    if let [epoch, offset, bytes] = end.split('/').collect::<Vec<_>>()[..] {
        let end = LogEnd { epoch: LeaderEpoch(epoch.parse().ok()?), offset: parse_offset(offset)? };
        entry.end = Some(EndEstimate::exactly(end));
        entry.bytes = Some(bytes.parse().ok()?);
    }
    Some(entry)
}

fn parse_offset(text: &str) -> Option<Offset> {
    text.parse().ok().map(Offset)
}

fn parse_fingerprint(text: &str) -> Option<Fingerprint> {
    let (sealed_bytes, last_checksum) = match text.split_once('/') {
        Some((bytes, checksum)) => (bytes, Some(u32::from_str_radix(checksum, 16).ok()?)),
        None => (text, None),
    };
    Some(Fingerprint { sealed_bytes: sealed_bytes.parse().ok()?, last_checksum })
}

/// Returns `line` without `flag` at its end, and whether the flag was there.
fn strip_flag<'a>(line: &'a str, flag: &str) -> (&'a str, bool) {
    line.strip_suffix(flag).map_or((line, false), |rest| (rest, true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{TopicId, Uuid};

    #[test]
    fn checkpoint_round_trips_and_detects_any_damage() {
        let run = RunStamp { cluster: "lab".into(), epoch: BrokerEpoch(9), metadata_index: 12, ..RunStamp::default() };
        let run = RunStamp { brokers: [NodeId(1), NodeId(4)].into(), ..run };
        let manifest = Manifest::unknown(TopicId(Uuid([7; 16])), PartitionIndex(3));
        let open = Entry::new(manifest, "crc".into(), 0, Place::Top);
        let offsets = SavedOffsets { recovery_point: Offset(8), high_watermark: Offset(7), ..SavedOffsets::default() };
        let deletion = SavedStart::after_tiering(LeaderEpoch(2), Offset(3));
        let start = deletion.outdating(MetadataIndex(5));
        let fingerprint = Fingerprint { sealed_bytes: 90, last_checksum: Some(0xbeef) };
        let compacted =
            SavedOffsets { cleaned_to: Offset(2), compacted_to: Offset(6), expired_to: Offset(1), ..offsets };
        let kept = Entry {
            offsets: SavedOffsets { start, fingerprint, ..compacted },
            manifest: Manifest { is_import_pending: true, ..manifest },
            is_start_unknown: true,
            shutdown: LastShutdown::CleanStop,
            origin: Some(BootstrapId(Uuid([1; 16]))),
            start_origin: Some(BootstrapId(Uuid([2; 16]))),
            end: Some(EndEstimate::exactly(LogEnd { epoch: LeaderEpoch(-1), offset: Offset(8) })),
            bytes: Some(100),
            ..open.clone()
        };
        let starts = RecalledStarts::from([(((manifest.topic, PartitionIndex(4)), BootstrapId(Uuid([3; 16]))), start)]);
        let text = encode(&run, [&open, &kept].into_iter(), &starts);
        let parsed = parse(Path::new("f"), text.as_bytes(), 0).unwrap();
        assert_eq!(encode(&parsed.run, parsed.entries.iter(), &parsed.starts_without_copy), text);
        assert_eq!((parsed.entries[1].offsets, parsed.entries[1].end), (kept.offsets, kept.end));
        assert_eq!(parsed.entries[1].start_origin, kept.start_origin);
        assert_eq!(parsed.starts_without_copy, starts);

        let inexact = Entry { end: kept.end.map(|end| EndEstimate { at_least: LogEnd::EMPTY, ..end }), ..kept };
        let parsed = parse(Path::new("f"), encode(&run, [&inexact].into_iter(), &starts).as_bytes(), 0).unwrap();
        assert_eq!(parsed.entries[0].end, None, "a restart must not make an end exact");

        for position in 0..text.len() {
            let mut flipped = text.clone().into_bytes();
            flipped[position] ^= 1;
            assert!(parse(Path::new("f"), &flipped, 0).is_err(), "byte {position} was changed");
            assert!(parse(Path::new("f"), &text.as_bytes()[..position], 0).is_err(), "the file ends at {position}");
        }
    }
}
