//! The broker's part in transactions: writing markers and verifying partitions. `coordinators` runs the coordinator.
//!
//! ```text
//!   coordinator decides ─► send markers to the leaders ─► each leader appends its marker ─► marker committed
//!        ▲                           ▲ retry on failure                                          │
//!        └── all markers written ────┴───────────────────────────────────────────────────────────┘
//!
//!   leader receives a transaction's first batch ─► verification ─► AddPartitionsToTxn at the coordinator
//! ```
//!
//! Brokers use Kafka requests for both flows (`asking.rs`), even to themselves. An administrator who writes a marker,
//! or a client that adds a partition, therefore takes the same code path.

mod asking;
mod completing;
mod confirming;
mod core;
mod endings;
mod markers;
mod membership;

pub(super) use self::core::{TransactionContext, transaction_settings};
pub(super) use completing::{refill_producer_ids, run};
pub use confirming::TransactionClaim;
pub(super) use endings::CompletionQueue;
