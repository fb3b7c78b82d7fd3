//! Fuzzes log recovery. The input describes the last shutdown and the files in a partition directory.
//!
//! Recovery may refuse a damaged log, but must never truncate below the recovery point, and a second recovery must
//! change nothing. After a power failure with no recovery point every batch is verified, so the log must then open,
//! serve exactly the batches in its segment files, and keep a new batch across a restart.

#![no_main]

mod common;
#[allow(dead_code, reason = "shared with the unit tests")]
#[path = "../../src/base/tests/memory_disk.rs"]
mod memory_disk;

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dohle::base::disk::{Disk, OpenMode};
use dohle::base::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid};
use dohle::base::{self, clock::WallMillis, time::Millis};
use dohle::log::{
    LastShutdown, Log, LogError, LogOptions, Manifest, ProducerEntry, ReadOutcome, ReadRequest, RecoveredLog,
    RecoveryParams, TxnIndexCount,
};
use dohle::partition::{Moment, ProducerLoader};
use dohle::record::{Batch, BatchBuilder, BatchHeader, EndTxnMarker, TxnOutcome, check};
use libfuzzer_sys::fuzz_target;

use memory_disk::MemoryDisk;

const DIRECTORY: &str = "/log/topic-0";
const NOW: WallMillis = WallMillis(1_700_000_000_000);
const SHUTDOWNS: [LastShutdown; 3] = [LastShutdown::Crash, LastShutdown::MissedSync, LastShutdown::CleanStop];

/// Marks the start of a log file in the fuzz input. It is followed by one byte for the file type, one byte for the
/// segment's base offset, and the file's contents.
const FILE_SEPARATOR: [u8; 4] = *b"FILE";
const EPOCHS_FILE: &str = "leader-epoch-checkpoint";
const FILE_TYPES: [&str; 8] =
    ["log", "index", "timeindex", "txnindex", "snapshot", "log.swap", "txnindex.swap", EPOCHS_FILE];

/// Log options with tiny segments, so that a few batches span several segments. No batches are cached in memory.
const OPTIONS: LogOptions = LogOptions {
    segment_bytes: 400,
    internal_segment_bytes: u32::MAX,
    segment_ms: i64::MAX,
    segment_jitter_ms: 0,
    index_interval_bytes: 50,
    max_index_bytes: 1024,
    tail_bytes: 0,
    is_tiered: false,
};

fuzz_target!(init: common::write_seeds(seeds), |input: &[u8]| run(input));

fn run(input: &[u8]) {
    let [shutdown, recovery_point, log_start, files @ ..] = input else { return };
    let params = RecoveryParams {
        shutdown: SHUTDOWNS[usize::from(*shutdown) % SHUTDOWNS.len()],
        recovery_point: Offset((*recovery_point).into()),
        log_start: Offset((*log_start).into()),
        txn_indexes: TxnIndexCount { sealed: usize::from(*shutdown) / 128, in_last: 0 },
    };
    let is_fully_verified = params.shutdown != LastShutdown::CleanStop && params.recovery_point == Offset(0);
    let disk = create_disk(files);
    let mut log = match open(&disk, params) {
        Ok(opened) => opened.log,
        // Swap files are synced before they get their name, so a power failure does not explain damage to them.
        Err(LogError::Corrupt { path, .. }) if path.extension().is_some_and(|extension| extension == "swap") => return,
        Err(error) => return assert!(!is_fully_verified, "recovery failed instead of truncating: {error}"),
    };
    assert!(params.log_start <= log.log_start() && log.log_start() <= log.log_end(), "the log has invalid bounds");
    assert!(log.log_end() >= params.recovery_point, "recovery dropped durable records");
    let batches = read_all(&mut log);
    // The searches may report damage, but must not panic or hang.
    let _ = log.search_timestamp(NOW).and_then(|search| search.run());
    let _ = log.search_aborted(log.log_start(), log.log_end()).and_then(|search| search.run(log.log_end()));

    let RecoveredLog { log: mut reopened, truncated, .. } =
        open(&disk, params).expect("a recovered log can be opened again");
    assert_eq!(truncated, None, "the second recovery truncated the log");
    assert_eq!(
        (reopened.log_start(), reopened.log_end(), reopened.size(), reopened.epochs()),
        (log.log_start(), log.log_end(), log.size(), log.epochs()),
        "the second recovery changed the log"
    );
    if is_fully_verified {
        let batches = batches.expect("a verified log is readable");
        check_contents(&disk, &mut reopened, &batches);
        check_append(&disk, reopened, batches);
    }
}

/// Checks that `batches`, read sequentially, agree with the segment files, the offset index and the leader epochs.
fn check_contents(disk: &Arc<dyn Disk>, log: &mut Log, batches: &[Batch]) {
    let files = log.segments().flat_map(|(base, ..)| disk.read(&file_path("log", base)).unwrap().unwrap_or_default());
    let mut stored = check::from_leader(files.collect()).expect("the segment files contain only valid batches");
    stored.retain(|batch| batch.header().last_offset() >= log.log_start());
    assert_eq!(batches, stored, "reads disagree with the segment files");
    for batch in batches {
        let offset = batch.header().last_offset();
        assert_eq!(read(log, offset).unwrap().0.first(), Some(batch), "the lookup of offset {offset} is wrong");
        assert_eq!(log.epoch_at(offset), Some(batch.header().leader_epoch), "the epoch of offset {offset} is wrong");
    }
}

/// Appends a batch, shuts down cleanly, and checks that the log reopens with all of its batches.
fn check_append(disk: &Arc<dyn Disk>, mut log: Log, mut batches: Vec<Batch>) {
    let epoch = log.epochs().last().map_or(LeaderEpoch(0), |last| last.epoch);
    let mut new = [BatchBuilder::new().record(NOW, None, Some(b"new"), &[]).build()];
    log.append(&mut new, epoch, NOW).expect("a recovered log accepts writes");
    batches.extend(new);
    log.close().unwrap().run().unwrap();
    let params = RecoveryParams {
        shutdown: LastShutdown::CleanStop,
        recovery_point: log.log_end(),
        log_start: log.log_start(),
        txn_indexes: TxnIndexCount::default(),
    };
    let mut log = open(disk, params).expect("a closed log can be opened").log;
    assert_eq!(read_all(&mut log).expect("a closed log is readable"), batches, "the restart changed the log");
}

fn open(disk: &Arc<dyn Disk>, params: RecoveryParams) -> Result<RecoveredLog, LogError> {
    let mut producers = ProducerLoader::new(Moment { now: Millis(0), wall: NOW });
    Log::open(Arc::clone(disk), Path::new(DIRECTORY), OPTIONS, params, &mut producers, NOW)
}

fn read_all(log: &mut Log) -> Result<Vec<Batch>, LogError> {
    let (mut all, mut offset) = (Vec::new(), log.log_start());
    while offset < log.log_end() {
        let (batches, next) = read(log, offset)?;
        assert!(next > offset, "a consumer is stuck at offset {offset}");
        all.extend(batches);
        offset = next;
    }
    Ok(all)
}

/// Reads a few batches, and returns them with the offset to continue from.
fn read(log: &mut Log, from: Offset) -> Result<(Vec<Batch>, Offset), LogError> {
    let request = ReadRequest { from, until: log.log_end(), max_bytes: 200, at_least_one: true };
    let slice = match log.read(&request)?.try_read()? {
        ReadOutcome::Ready(slice) => slice,
        ReadOutcome::Cold(cold) => cold.run()?,
    };
    let (mut bytes, mut batches) = (bytes::Bytes::from(slice.parts.concat()), Vec::new());
    while !bytes.is_empty() {
        batches.push(Batch::split_from(&mut bytes).expect("a read returns whole batches"));
    }
    Ok((batches, slice.next))
}

fn file_path(file_type: &str, base: Offset) -> PathBuf {
    Path::new(DIRECTORY).join(if file_type == EPOCHS_FILE {
        EPOCHS_FILE.into()
    } else {
        format!("{:020}.{file_type}", base.0)
    })
}

/// Creates an in-memory disk with the partition files that the fuzz input describes. Corrects each file's checksums,
/// unless the input disables that by setting the top bit of the byte that selects the file type.
fn create_disk(files: &[u8]) -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
    let manifest = Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0));
    Log::create(Arc::clone(&disk), Path::new(DIRECTORY), &manifest, OPTIONS, NOW).unwrap();
    for file in common::split(files, FILE_SEPARATOR) {
        let [type_byte, base, contents @ ..] = file else { continue };
        let (file_type, mut contents) = (FILE_TYPES[usize::from(*type_byte) % FILE_TYPES.len()], contents.to_vec());
        match file_type {
            _ if type_byte & 0x80 != 0 => {}
            "log" | "log.swap" => repair_batches(&mut contents),
            "snapshot" => common::repair_crc(&mut contents, 2),
            _ => {}
        }
        if let Ok(file) = disk.open(&file_path(file_type, Offset((*base).into())), OpenMode::CreateNew) {
            file.write_at(&[IoSlice::new(&contents)], 0).unwrap();
        }
    }
    disk
}

fn repair_batches(mut bytes: &mut [u8]) {
    while let Ok(header) = BatchHeader::parse(bytes)
        && let Some(batch) = bytes.split_off_mut(..header.size())
    {
        common::repair_crc(batch, common::BATCH_CRC_POSITION);
    }
}

/// Returns the initial fuzz inputs: snapshots of a growing log with several epochs, segments and transactions.
fn seeds() -> Vec<Vec<u8>> {
    let disk = create_disk(&[]);
    let params = RecoveryParams {
        shutdown: LastShutdown::Crash,
        recovery_point: Offset(0),
        log_start: Offset(0),
        txn_indexes: TxnIndexCount::default(),
    };
    let mut seeds = Vec::new();
    for round in 0..4 {
        let mut log = open(&disk, params).unwrap().log;
        let (id, epoch, timestamp) = (ProducerId(1), ProducerEpoch(0), WallMillis(NOW.0 + i64::from(round)));
        let outcome = if round % 2 == 0 { TxnOutcome::Abort } else { TxnOutcome::Commit };
        let mut batches = [
            BatchBuilder::transactional(id, epoch, round).record(timestamp, Some(b"k"), Some(b"v"), &[]).build(),
            EndTxnMarker { outcome, coordinator_epoch: 0 }.batch(id, epoch, timestamp),
        ];
        let appended = log.append(&mut batches, LeaderEpoch(round), NOW).unwrap();
        if round == 2 {
            let producer = ProducerEntry {
                id,
                epoch,
                last_sequence: round,
                last_offset: appended.base,
                offset_delta: 0,
                timestamp,
                coordinator_epoch: 0,
                txn_start: None,
            };
            log.write_snapshot(&[producer]).unwrap();
        }
        log.close().unwrap().run().unwrap();
        let (files, end) = (serialize_files(&*disk), log.log_end().0 as u8);
        seeds.extend([[0, 0, 0], [0, end / 2, 1], [1, 0, 0], [2, end, 0]].map(|params| [&params, &files[..]].concat()));
    }
    seeds
}

/// Encodes the files of a partition directory as a fuzz input. This is the inverse of `create_disk`.
fn serialize_files(disk: &dyn Disk) -> Vec<u8> {
    let mut files = Vec::new();
    for entry in disk.list(Path::new(DIRECTORY)).unwrap() {
        let name = entry.name.to_str().unwrap();
        let (base, file_type) = name.split_once('.').unwrap_or(("0", name));
        let Some(type_index) = FILE_TYPES.iter().position(|params| *params == file_type) else { continue };
        files.extend(FILE_SEPARATOR);
        files.extend([type_index as u8, base.parse().unwrap()]);
        files.extend(disk.read(&Path::new(DIRECTORY).join(name)).unwrap().unwrap());
    }
    files
}
