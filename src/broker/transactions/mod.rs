//! Writes transaction markers and verifies transactional writes. The coordinator runs in the `coordinators` module.
//!
//! ```text
//!   coordinator decides ─► send markers to the leaders ─► each leader appends its marker ─► marker committed
//!        ▲                           ▲ retry on failure                                          │
//!        └── all markers written ────┴───────────────────────────────────────────────────────────┘
//!
//!   leader receives a transaction's first batch ─► verification ─► AddPartitionsToTxn at the coordinator
//!
//!   leader has an old open transaction ─► the coordinators check it ─► if it has ended, append a marker
//! ```
//!
//! Brokers use Kafka requests for the first two flows (`peers/requests.rs`), even to themselves. An administrator who
//! writes a marker, or a client that adds a partition, therefore takes the same code path.

mod completion;
mod hanging;
mod marker_queues;
mod markers;
mod state_machine;
mod verification;
mod versions;

use super::Broker;

pub(super) use completion::run;
pub(super) use hanging::LocalTransaction;
pub(super) use state_machine::{CompletionQueue, TransactionContext, transaction_settings};
pub(crate) use verification::{TransactionClaim, offset_commit_error};
pub(crate) use versions::VersionCounts;

/// Verifies and ends the transactions in the partitions that a broker leads. [`Broker::transactions`] returns this
/// handle. It has no state, because the partitions and the coordinators record every transaction.
#[derive(Clone, Copy)]
pub(crate) struct Transactions<'a> {
    broker: &'a Broker,
}

impl<'a> Transactions<'a> {
    pub(super) fn new(broker: &'a Broker) -> Self {
        Self { broker }
    }
}
