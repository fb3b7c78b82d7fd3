//! The marker that a transaction coordinator sends to every partition of a transaction to commit or abort it.

use crate::base::ids::{ProducerEpoch, ProducerId};

/// A commit or abort marker to be written to a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransactionMarker {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// The leader epoch of the coordinator's partition. Markers from an older epoch are rejected.
    pub coordinator_epoch: i32,
    pub is_commit: bool,
    /// The `transaction.version`. From version 2, the producer epoch is bumped at the end of every transaction.
    pub version: i16,
}
