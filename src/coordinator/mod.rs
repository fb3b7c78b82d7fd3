//! The group, transaction and share coordinators and the schema registry, as state machines whose log is a partition of
//! an internal topic. `share_window.rs` has no log: it holds a share group's record locks on a partition's leader.
//!
//! ```text
//! request ─► validate ─► append to the log ─► update the state ─► respond once the append is committed
//! ```
//!
//! Rules:
//! - An append succeeds or fails within one call. The state is updated afterwards, so it never needs a rollback.
//! - The next leader has only the log. State that is only in memory, such as pending joins and session deadlines, must
//!   be something that clients restore by themselves.
//! - Replaying the log up to any offset gives the same state, with or without compaction.
//! - The work of one call does not grow with the state of the shard. Longer work continues in steps (`steps.rs`).
//!
//! The service in `broker/coordinators` runs one state machine for each local replica of those topics. It passes in the
//! time, the metadata, the log and random IDs, so this module never reads a clock, draws a random number or blocks.

pub mod group;
pub(crate) mod name_matcher;
pub(crate) mod pattern;
pub mod registry;
pub mod share;
pub mod share_window;
pub mod steps;
pub mod totals;
pub mod transaction;

mod log;

#[cfg(test)]
mod tests;

use crate::base::ids::{Offset, PartitionIndex};

pub use log::{AppendError, CoordinatorLog, LogRecord};

/// A response that must be held back until the log record at offset `after` is committed.
#[derive(Clone, PartialEq, Debug)]
pub struct Reply<T> {
    pub response: T,
    /// The log offset to wait for, or `None` if the response depends only on committed state.
    pub after: Option<Offset>,
}

impl<T> Reply<T> {
    /// Creates a reply that can be sent immediately.
    pub fn now(response: T) -> Self {
        Self { response, after: None }
    }
}

/// Matches a delayed response to its request. The ID is valid for the lifetime of the coordinator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u64);

/// The response to a request that may have been delayed.
#[derive(Clone, PartialEq, Debug)]
pub struct DelayedReply<T> {
    pub request_id: RequestId,
    pub response: T,
    /// The log offset that must be committed before the response is sent.
    pub after: Option<Offset>,
}

/// Maps a group or transactional ID to a partition: the absolute value of its Java `hashCode`, modulo the partition
/// count. Kafka does the same, so offsets and transactions copied from Kafka are found in the same partitions.
pub(crate) fn partition_for(id: &str, partitions: usize) -> PartitionIndex {
    let hash = id.encode_utf16().fold(0_i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    let positive = hash.checked_abs().unwrap_or(0);
    PartitionIndex(positive % i32::try_from(partitions.max(1)).unwrap_or(i32::MAX))
}
