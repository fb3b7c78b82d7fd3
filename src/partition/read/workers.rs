//! The workers that run blocking reads. Each log directory has its own, so a disk that hangs delays only its own reads.
//!
//! All clients of a disk share one worker. Its jobs therefore read a bounded amount and never decompress, because a
//! small batch can take a second to expand. That work belongs on `BrokerContext::decompression`.
//! Only a search for aborted transactions has no bound. Principals take turns at all of these jobs.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::base::executor::{Executor, Worker};
use crate::base::fair_queue::FairQueue;
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;

/// The number of reads from one disk whose batches one principal may hold while they wait to be decompressed. This
/// bounds their memory and the open files of timestamp searches, and is enough to use all decompression threads.
const DECODING_TURNS: usize = 4;

/// The number of reads for fetches that one principal may have queued on one disk. Another principal's read waits for
/// at most that many. These turns are separate, so that a fetch never waits for decompression.
const READ_TURNS: usize = 4;

/// The purpose of a read. Each has its own worker, so that consumers with a backlog delay neither commits nor failover.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReadKind {
    Client,
    Replication,
    /// The replay of a coordinator's log, on the worker with this number.
    Replay(u32),
    /// An upload to the remote store.
    Export,
}

/// The workers of one log directory.
struct DirWorkers {
    by_kind: BTreeMap<ReadKind, Arc<dyn Worker>>,
    decoding_turns: Arc<FairQueue<Owner>>,
    read_turns: Arc<FairQueue<Owner>>,
}

impl Default for DirWorkers {
    fn default() -> Self {
        let decoding_turns = Arc::new(FairQueue::without_total_limit(DECODING_TURNS));
        let read_turns = Arc::new(FairQueue::without_total_limit(READ_TURNS));
        Self { by_kind: BTreeMap::new(), decoding_turns, read_turns }
    }
}

/// The read workers of all log directories. A worker is created when it is first needed.
#[derive(Default)]
pub(crate) struct ReadWorkers(Mutex<BTreeMap<Arc<Path>, DirWorkers>>);

impl ReadWorkers {
    pub(super) fn get_or_create(&self, executor: &dyn Executor, dir: &Arc<Path>, kind: ReadKind) -> Arc<dyn Worker> {
        let name = match kind {
            ReadKind::Client => "cold-read",
            ReadKind::Replication => "replication.read",
            ReadKind::Replay(_) => "coordinator-load",
            ReadKind::Export => "remote.export",
        };
        let mut dirs = self.0.lock();
        let workers = dirs.entry(Arc::clone(dir)).or_default();
        let worker = workers.by_kind.entry(kind).or_insert_with(|| executor.disk_worker(name, dir));
        Arc::clone(worker)
    }

    pub(super) fn decoding_turns(&self, dir: &Arc<Path>) -> Arc<FairQueue<Owner>> {
        let mut dirs = self.0.lock();
        Arc::clone(&dirs.entry(Arc::clone(dir)).or_default().decoding_turns)
    }

    pub(super) fn read_turns(&self, dir: &Arc<Path>) -> Arc<FairQueue<Owner>> {
        let mut dirs = self.0.lock();
        Arc::clone(&dirs.entry(Arc::clone(dir)).or_default().read_turns)
    }
}
