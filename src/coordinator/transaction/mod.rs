//! The transaction coordinator's state machine, which manages one `__transaction_state` partition.
//!
//! ```text
//!             AddPartitionsToTxn          EndTxn, timeout,             all partitions
//!             AddOffsetsToTxn             InitProducerId               have their marker
//!   Empty ───────────────────► Ongoing ───────────────────► Prepare… ───────────────────► Complete…
//!     ▲                           ▲                                                         │   │
//!     │                           └─────────────────── AddPartitionsToTxn ──────────────────┘   │
//!     └────────────────────────────────── InitProducerId ───────────────────────────────────────┘
//! ```
//!
//! Invariants:
//! - The Prepare record decides a transaction's outcome, which never changes. Once that record is committed, the
//!   current leader writes markers until every partition of the transaction has one. The marker for a partition that
//!   is absent from the metadata is kept until the partition returns or its topic is purged (`deferred.rs`).
//! - A transactional ID has one producer ID and epoch. A request with any other is fenced.
//! - A producer that was initialized before the log's last unclean election is *outdated*, because its later records
//!   may be lost. It is fenced, its ongoing transaction is aborted, and its successor gets a new producer ID. Its
//!   recorded outcomes are still sent, but leaders require proof of which transaction such a marker belongs to.
//! - Only requests that find the transaction in a Prepare state, or that name a partition with a deferred marker, have
//!   to wait. They wait here for up to one second, whereas Kafka makes the client retry.
//!
//! Transaction version 2 (KIP-890) bumps the epoch after each transaction, so that late requests cannot affect the next
//! one. The request version shows whether a client supports this. A coordinator's abort always bumps the epoch.

mod add;
mod deferred;
mod dispatch;
mod end;
mod env;
mod hanging;
mod init;
mod last_markers;
mod listing;
mod marked_partitions;
mod memory;
mod metadata;
mod records;
mod shard;

#[cfg(test)]
mod tests;

pub(crate) use dispatch::build_result;
pub use env::{DelayedTxnReply, Env, MarkerRequest, TransactionSettings, TxnEvent, TxnResponse};
pub use hanging::{OpenTransaction, OperatorMarker, Verdict};
pub use last_markers::MarkerPosition;
pub(crate) use listing::LongTransaction;
pub use listing::TransactionFilter;
pub(crate) use metadata::TXN_VERSION_2;
pub use metadata::{PartitionId, ProducerIdAndEpoch};
pub use shard::TxnCoordinatorShard;
