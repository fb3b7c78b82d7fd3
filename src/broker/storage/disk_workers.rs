//! The workers of one disk. No job of another disk runs on them, so a hung disk blocks only its own work.
//!
//! A worker is only a queue. It borrows a thread while it has a job, so idle workers cost almost nothing.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::sync::{Notify, watch};

use super::flush_worker::FlushWorker;
use crate::base::executor::{Executor, Worker};
use crate::base::sync::Mutex;
use crate::partition::Partition;

/// The number of flushes that can run on one disk at once. With `durability=fsync`, producers wait for them, and
/// concurrent flushes share one write of the file system's journal.
const FLUSH_WORKERS: usize = 32;

pub(crate) struct DiskWorkers {
    flush: Vec<FlushWorker>,
    pub checkpoint: Arc<dyn Worker>,
    /// The number of regular checkpoints that have begun.
    pub checkpoints_begun: AtomicU64,
    /// The number of the last regular checkpoint that was written.
    pub checkpoint_written: watch::Sender<u64>,
    /// Checks that the disk responds. It shares its threads with the checkpoint worker, but not its queue.
    pub probe: Arc<dyn Worker>,
    /// Takes replicas offline. Its jobs do not wait for the disk.
    pub failures: Arc<dyn Worker>,
    /// Closes, moves and opens logs (`directory_queue.rs`).
    pub directories: Arc<dyn Worker>,
    /// Lists the directory's contents for an operator. It shares its threads with `directories`, but not its queue.
    pub inspector: Arc<dyn Worker>,
    /// Deletes the files of removed replicas, which can be slow.
    pub remover: Arc<dyn Worker>,
    /// Notified when there are new files for `remover` to delete.
    pub removal_requested: Notify,
    /// The partitions that have requested maintenance, until the disk's task schedules them.
    maintenance: Mutex<Vec<Arc<Partition>>>,
    maintenance_requested: Notify,
}

impl DiskWorkers {
    pub fn new(executor: &dyn Executor, dir: &Path) -> Self {
        Self {
            flush: (0..FLUSH_WORKERS).map(|_| FlushWorker::new(executor.disk_worker("log-flush", dir))).collect(),
            checkpoint: executor.disk_worker("log-checkpoint", dir),
            checkpoints_begun: AtomicU64::new(0),
            checkpoint_written: watch::Sender::new(0),
            probe: executor.disk_worker("log-checkpoint", dir),
            failures: executor.worker("log-checkpoint"),
            directories: executor.disk_worker("log-directories", dir),
            inspector: executor.disk_worker("log-directories", dir),
            remover: executor.background_disk_worker("log-remove", dir),
            removal_requested: Notify::new(),
            maintenance: Mutex::default(),
            maintenance_requested: Notify::new(),
        }
    }

    /// Returns the worker for a partition's flushes and truncations.
    pub fn flusher(&self, partition: &Partition) -> &FlushWorker {
        let hash = partition.topic.0.0.iter().fold(partition.index.0 as usize, |sum, byte| sum + usize::from(*byte));
        &self.flush[hash % self.flush.len()]
    }

    pub fn request_maintenance(&self, partition: Arc<Partition>) {
        self.maintenance.lock().push(partition);
        self.maintenance_requested.notify_one();
    }

    /// Waits until a partition may have requested maintenance, and returns all that have.
    pub async fn next_maintenance(&self) -> Vec<Arc<Partition>> {
        self.maintenance_requested.notified().await;
        std::mem::take(&mut self.maintenance.lock())
    }
}
