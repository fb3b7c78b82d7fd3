//! The state and the errors of replicas that move to another log directory, or are rebuilt there.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;

use super::directory_queue::PartitionKey;
use crate::base::ids::{Offset, PartitionIndex};
use crate::log::LogError;
use crate::partition::Partition;

/// The requested moves, of which there is at most one per replica.
pub(crate) type LogMoves = watch::Sender<BTreeMap<PartitionKey, LogMove>>;

/// A requested move and its progress.
#[derive(Clone)]
pub(crate) struct LogMove {
    pub partition: Arc<Partition>,
    pub target: Arc<Path>,
    pub copied_bytes: u64,
    /// An offset below which all records are copied.
    pub copied_offset: Offset,
}

/// The plan for each replica of a failed directory that another directory has room for.
pub(super) type Rebuilds = BTreeMap<(String, PartitionIndex), Rebuild>;

#[derive(Clone, Copy)]
pub(super) struct Rebuild {
    /// The positions of the failed directory and of the target in `log.dirs`.
    pub from: usize,
    pub to: usize,
    /// Whether the marker is written, so that the new log may be created.
    pub is_started: bool,
}

/// The reason why a replica cannot move to a log directory.
#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error("the directory is not in the broker's log.dirs")]
    UnknownDir,
    #[error("the broker has no replica of the partition")]
    NoReplica,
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
