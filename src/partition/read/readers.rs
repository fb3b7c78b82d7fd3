//! Chooses the worker for each kind of blocking read of a partition.

use std::sync::Arc;

use super::workers::ReadKind;
use crate::base::executor::Worker;
use crate::base::fair_queue::FairQueue;
use crate::base::ledger::Owner;
use crate::partition::Partition;

/// The number of coordinators that can replay their logs from one disk at the same time. A second worker keeps one long
/// log from delaying all others after a failover. More would only compete for the disk and the CPU.
const REPLAY_WORKERS: u32 = 2;

impl Partition {
    /// Returns the worker that runs blocking reads of this partition for clients.
    pub(crate) fn reader(&self) -> Arc<dyn Worker> {
        self.read_worker(ReadKind::Client)
    }

    /// Returns the disk's queue for reading batches in order to decompress them. Hold a turn as long as the batches.
    pub(crate) fn decoding_turns(&self) -> Arc<FairQueue<Owner>> {
        self.context.read_workers.decoding_turns(&self.log_dir())
    }

    /// Returns the disk's queue for the reads of fetches, including their searches for aborted transactions.
    pub(crate) fn read_turns(&self) -> Arc<FairQueue<Owner>> {
        self.context.read_workers.read_turns(&self.log_dir())
    }

    /// Returns the worker that runs blocking reads of this partition for its followers.
    pub(crate) fn replication_reader(&self) -> Arc<dyn Worker> {
        self.read_worker(ReadKind::Replication)
    }

    /// Returns the worker on which a coordinator replays this partition. It changes only if the log moves.
    pub(crate) fn replay_reader(&self) -> Arc<dyn Worker> {
        self.read_worker(ReadKind::Replay(self.index.0.unsigned_abs() % REPLAY_WORKERS))
    }

    /// Returns the worker that reads this partition for uploads to the remote store.
    pub(crate) fn export_worker(&self) -> Arc<dyn Worker> {
        self.read_worker(ReadKind::Export)
    }

    fn read_worker(&self, kind: ReadKind) -> Arc<dyn Worker> {
        self.context.read_workers.get_or_create(&*self.context.world.executor, &self.log_dir(), kind)
    }
}
