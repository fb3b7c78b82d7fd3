//! The state and the errors of replicas that move to another log directory.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;

use super::copies::PartitionKey;
use crate::base::ids::Offset;
use crate::log::LogError;
use crate::partition::Partition;

/// The requested moves, of which there is at most one per replica.
pub(crate) type LogMoves = watch::Sender<BTreeMap<PartitionKey, LogMove>>;

/// A requested move and its progress.
#[derive(Clone)]
pub(crate) struct LogMove {
    pub partition: Arc<Partition>,
    pub target: Arc<Path>,
    /// The limit that was requested with this move, in bytes per second.
    pub throttle: Option<NonZeroU64>,
    pub copied_bytes: u64,
    /// An offset below which all records are copied.
    pub copied_offset: Offset,
}

/// The reason why a replica cannot move to a log directory.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error("the directory is not in the broker's log.dirs")]
    UnknownDir,
    #[error("the broker has no replica of the partition")]
    NoReplica,
    #[error("the target is cordoned")]
    Cordoned,
    #[error("the target needs {needed} free bytes but has only {free}")]
    NoSpace { needed: u64, free: u64 },
    #[error("{0}")]
    Storage(String),
}

impl From<LogError> for MoveError {
    fn from(error: LogError) -> Self {
        Self::Storage(error.to_string())
    }
}
