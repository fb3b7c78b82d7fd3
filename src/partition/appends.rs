//! Appends that wait, and what comes of an append.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use super::PartitionError;
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::record::Batch;
use crate::replica::leader::Acks;

/// An append that was made, or had been made before.
#[derive(Debug)]
pub struct Produced {
    pub base: Offset,
    /// With `message.timestamp.type=LogAppendTime`.
    pub append_time: Option<WallMillis>,
    pub log_start: Offset,
    /// Tells when it is committed; nothing if there is nothing to wait for.
    pub committed: Option<oneshot::Receiver<Result<(), PartitionError>>>,
}

/// Appends that wait, the first one first.
#[derive(Default)]
pub(super) struct ParkedAppends {
    pub(super) waiting: VecDeque<Append>,
    pub(super) bytes: usize,
    pub(super) seen: u64,
}

/// An append that waits.
pub(super) struct Append {
    pub(super) number: u64,
    pub(super) batches: Vec<Batch>,
    pub(super) acks: Acks,
    pub(super) bytes: usize,
    pub(super) outcome: oneshot::Sender<Result<Produced, PartitionError>>,
}
