//! The workers that run blocking reads. Each log directory has its own, so a disk that hangs delays only its own reads.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::base::executor::{Executor, Worker};
use crate::base::sync::Mutex;

/// The purpose of a read. Each has its own worker, so that consumers with a backlog delay neither commits nor failover.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReadKind {
    Client,
    Replication,
    /// The replay of a coordinator's log, on the worker with this number.
    Replay(u32),
}

/// The workers of one log directory.
type DirWorkers = BTreeMap<ReadKind, Arc<dyn Worker>>;

/// The read workers of all log directories. A worker is created when it is first needed.
#[derive(Default)]
pub(crate) struct ReadWorkers(Mutex<BTreeMap<Arc<Path>, DirWorkers>>);

impl ReadWorkers {
    pub(super) fn get_or_create(&self, executor: &dyn Executor, dir: &Arc<Path>, kind: ReadKind) -> Arc<dyn Worker> {
        let name = match kind {
            ReadKind::Client => "cold-read",
            ReadKind::Replication => "replication.read",
            ReadKind::Replay(_) => "coordinator-load",
        };
        let mut dirs = self.0.lock();
        let workers = dirs.entry(Arc::clone(dir)).or_default();
        let worker = workers.entry(kind).or_insert_with(|| executor.disk_worker(name, dir));
        Arc::clone(worker)
    }
}
