//! Kafka's record batch format v2, which is used unchanged on the network and on disk.
//!
//! A batch is a 61-byte header followed by its records, which may be compressed together:
//!
//! ```text
//! pos  bytes
//!   0   8   base offset            set by the leader
//!   8   4   length of the rest, from byte 12 on
//!  12   4   leader epoch           set by the leader
//!  16   1   magic, 2
//!  17   4   CRC-32C of everything from byte 21 on
//!  21   2   attributes             bits 0-2 codec, 3 append time, 4 transactional, 5 control, 6 delete horizon
//!  23   4   last offset delta      records - 1 when a client sends it; compaction may leave fewer records
//!  27   8   base timestamp
//!  35   8   max timestamp
//!  43   8   producer id            -1: none
//!  51   2   producer epoch
//!  53   4   base sequence
//!  57   4   number of records
//!  61       records: zigzag varints of length, timestamp delta, offset delta; then key, value, headers
//! ```
//!
//! The CRC does not cover the fields that the leader sets. A batch is therefore validated once, when it enters the
//! cluster, and the same bytes are then written to disk and sent to followers and consumers.
//!
//! Compressed records are stored as the producer sent them, unless the topic requires another codec. A topic setting
//! also controls whether they are validated first.
//!
//! Message formats v0 and v1 are rejected with an error that names the format.

mod batch;
pub(crate) use batch::NO_SEQUENCE;
pub use batch::{Attributes, Batch, BatchHeader, Codec, HEADER_LEN, NO_TIMESTAMP};

pub(crate) mod error;
pub use error::RecordError;
pub(crate) use error::{RecordErrorKind, RejectReason, RejectedRecord, SchemaViolation};

pub mod check;
pub(crate) use check::SCHEMA_ID_MAGIC;
pub use check::split_schema_id;

mod records;
pub use records::{Header, Headers, Record, RecordIter};

pub mod compression;

mod rebuild;
pub use rebuild::{DecodedBatch, RecordView};

mod builder;
pub use builder::BatchBuilder;

mod control;
pub use control::{AbortedTransaction, EndTxnMarker, TransactionMarker, TxnOutcome};

mod varint;
