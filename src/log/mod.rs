//! Stores partition logs on disk in Kafka's file formats, so that Kafka's own tools can read and verify them.
//!
//! ```text
//!  <log dir>/
//!    meta.properties                    the identity of this log directory
//!    checkpoint                         the offsets and the state of each copy of a log on this disk
//!    stray/<topic id>/                  copies that the metadata does not assign to this broker, or of deleted topics
//!    truncated/                         records that were replaced or truncated, kept for an operator
//!    future/<topic>-<partition>/        the unfinished copy of a log that is moving here
//!    <topic>-<partition>/
//!      partition.metadata               the manifest: topic id, partition and generation
//!      leader-epoch-checkpoint          the start offset of each leader epoch
//!      log-start-105                    an empty file that names the start offset, if that is above the first base
//!      00000000000000000100.log         a segment: record batches in wire format, named by its base offset
//!      00000000000000000100.index       (relative last offset: i32, position: i32) of a batch every 4 KiB
//!      00000000000000000100.timeindex   (largest timestamp so far: i64, relative last offset of its batch: i32)
//!      00000000000000000100.txnindex    aborted transactions whose markers are in this segment, if any
//!      00000000000000000100.snapshot    producer state before this offset, written every 64 MiB and at each roll
//! ```
//!
//! A [`Log`] has no lock of its own; the partition's mutex protects it. Only cheap work happens under that mutex: an
//! append is one write to the page cache, and a read only locates the batches. Work that may block on the disk is
//! returned as a task that a worker runs without the mutex: [`ColdRead`], [`TimestampSearch`], [`AbortedSearch`],
//! [`Flush`], [`DeletedFiles`] and [`Compaction`].
//!
//! Invariants:
//! - Data is written once, in order, and never modified. Only truncation and compaction remove it.
//! - Appends are not buffered in user space: once `append` returns, the data survives a process crash.
//! - Data below the recovery point survives a machine crash. Corruption there is reported, never truncated.
//! - No sync runs under the partition's mutex. A truncation becomes durable with the next flush.
//! - The disk's [`DiskGate`] may close any file that is not in use. A flush still notices a write error on it.
//! - A file that should have data is never created again when it is missing.
//! - After a failed write or sync, the log rejects all calls. A full disk only rolls back the append.
//! - A deleted log and its tasks never touch the files of a new partition with the same name.
//!
//! The replica handles write permission, the high watermark, producers and transactions. The broker decides when to
//! delete and flush. Files are not memory-mapped, because a page fault would block a reactor and an I/O error would
//! become a signal. Idle partitions hold no file descriptors, buffers or index entries.
//!
//! Start reading at `partition_log.rs`, then `segment.rs`, `recovery.rs` and `log_dir.rs`.

mod error;
#[cfg(test)]
mod tests;
pub use error::LogError;

mod partition_log;
pub use partition_log::{AppendInfo, Log, LogOptions};

mod reader;
pub use reader::{ColdRead, LogRead, LogSlice, ReadLocation, ReadOutcome, ReadRequest};

mod flush;
pub use flush::Flush;

mod truncation;
pub use truncation::DeletedFiles;

mod retention;
pub use retention::Retention;
pub(crate) use retention::SegmentExtent;

mod compaction;
pub use compaction::{CleanedSegment, CleanerConfig, Compaction, CompactionStep, DirtyRange};
pub(crate) use compaction::{CleanerInput, LastBatch};

mod timestamp_search;
pub use timestamp_search::{CandidateBatch, SearchStep, TimestampMatch, TimestampSearch};

mod epochs;
pub use epochs::{EpochStart, LogEpochEnd};

mod txn_index;
pub use txn_index::{AbortedSearch, TxnIndexCount};

mod fingerprint;
pub(crate) use fingerprint::Fingerprint;

mod gate;
pub use gate::{CallStats, DiskCall, DiskGate, DiskStats, SYNC_BOUNDS_SECONDS};

mod damage;
mod file_cache;
mod file_sync;
mod index;
mod roll_allowance;
mod segment;
mod tail_cache;

mod producer_visitor;
mod recovery;
pub use producer_visitor::ProducerVisitor;
pub(crate) use recovery::MAX_BASE_OFFSET;
pub(crate) use recovery::last_copy::{InvalidTail, LastCopy};
pub use recovery::{LastShutdown, RecoveredLog, RecoveryParams, TruncatedTail};

pub use recovery::snapshot::ProducerEntry;
pub(crate) use recovery::snapshot::{decode as decode_snapshot, encode as encode_snapshot};

pub(crate) mod copy;
pub use copy::LogCopy;
pub(crate) use copy::LogFiles;

mod export;
pub(crate) use export::{ExportEpochs, LogExport};

mod checkpoint;

mod manifest;
pub use manifest::{FoundManifest, Generation, Manifest};

mod log_dir;
pub(crate) use log_dir::LogDir;
pub use log_dir::{DirMeta, PartitionDirEntry};
mod closed_logs;
pub(crate) use closed_logs::Occupant;

mod import;
mod inspection;
pub(crate) use inspection::EndEstimate;
mod start_check;
