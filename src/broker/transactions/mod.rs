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
//! Brokers use Kafka requests for the first two flows (`peer_requests.rs`), even to themselves. An administrator who
//! writes a marker, or a client that adds a partition, therefore takes the same code path.

mod completion;
mod hanging;
mod markers;
pub(super) mod peer_requests;
mod state_machine;
mod verification;

pub(super) use completion::{refill_producer_ids, run};
pub(super) use hanging::{IfUncertain, LocalTransaction};
pub(super) use state_machine::{CompletionQueue, TransactionContext, transaction_settings};
pub(crate) use verification::{TransactionClaim, offset_commit_error};
