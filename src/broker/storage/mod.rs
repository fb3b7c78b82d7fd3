//! Manages the log directories and runs background work on the logs in them.
//!
//! Start with `copies.rs`, which decides what each copy of a log is. `log_dirs.rs` keeps track of the copies and acts
//! on those decisions. Each disk has its own workers and tasks (`disk_tasks.rs`), so one disk never waits for another.

pub(crate) mod compaction;
mod compaction_schedule;
pub(crate) mod copies;
pub(crate) mod directory_queue;
pub(crate) mod disk_tasks;
pub(crate) mod disk_workers;
pub(crate) mod flush_worker;
pub(crate) mod log_dirs;
pub(crate) mod log_moves;
pub(crate) mod low_space;
pub(crate) mod maintenance;
pub(crate) mod relocation_state;

use std::sync::Arc;

use tracing::{error, warn};

use super::Partitions;
use crate::log::LogError;
use crate::metadata::Image;
use crate::partition::{BrokerContext, Partition, PartitionError};
use disk_workers::DiskWorkers;
use log_dirs::{DiskContents, DiskIndex, LogDirs};
use relocation_state::LogMoves;

/// A broker's disks, with their workers and the moves of replicas between them. It handles full and failed disks.
pub(crate) struct Storage {
    context: Arc<BrokerContext>,
    pub(super) log_dirs: Arc<LogDirs>,
    partitions: Arc<Partitions>,
    moves: LogMoves,
    /// The workers of each log directory.
    disks: Vec<DiskWorkers>,
}

impl Storage {
    /// Creates the workers of each log directory.
    pub(super) fn new(context: Arc<BrokerContext>, log_dirs: Arc<LogDirs>, partitions: Arc<Partitions>) -> Self {
        let disks = log_dirs.dirs().iter().map(|dir| DiskWorkers::new(&*context.world.executor, &dir.path)).collect();
        Self { context, log_dirs, partitions, moves: LogMoves::default(), disks }
    }

    /// Handles the result of writing a disk's checkpoint. Returns whether it was written.
    pub(super) fn check_checkpoint(&self, disk: DiskIndex, written: Result<(), LogError>) -> bool {
        let Err(error) = written else { return true };
        match error {
            LogError::NoSpace { .. } => self.context.full_log_dirs.mark_full(&self.log_dirs.dirs()[disk].path),
            LogError::TooManyFiles { .. } => self.context.warn_out_of_resources(),
            LogError::Failed { .. } => {}
            _ if self.log_dirs.is_closed() => {}
            error => {
                warn!(event = "log.checkpoint_failed", %error, "failed to write a checkpoint");
                if !error.is_retriable() {
                    self.fail_log_dir(disk, &error.to_string());
                }
            }
        }
        false
    }

    /// Returns the workers of the disk that holds a partition.
    pub(super) fn workers_of(&self, partition: &Partition) -> &DiskWorkers {
        &self.disks[self.log_dirs.disk_of(partition)]
    }

    /// Lists the data that would be lost with a log directory.
    pub(super) async fn list_contents(&self, disk: DiskIndex, image: Arc<Image>) -> Result<DiskContents, LogError> {
        let log_dirs = Arc::clone(&self.log_dirs);
        self.disks[disk].inspector.call(move || log_dirs.list_contents(disk, &image)).await
    }

    /// Fails if the partition's log directory is full. Call this before work that must not fail halfway.
    pub(super) fn check_free_space(&self, partition: &Partition) -> Result<(), PartitionError> {
        match self.context.full_log_dirs.is_full(&partition.log_dir()) {
            true => Err(PartitionError::NoSpace),
            false => Ok(()),
        }
    }

    /// Checks whether a full log directory has free space again, and resumes its followers either way. A follower must
    /// learn the leader's log start offset before it can free space by deleting old records. Blocks on disk I/O.
    pub(super) fn recheck_full_dir(&self, disk: DiskIndex) {
        let full_log_dirs = &self.context.full_log_dirs;
        let dir = &self.log_dirs.dirs()[disk];
        if !full_log_dirs.is_full(&dir.path) || !dir.is_usable() {
            return;
        }
        if dir.has_free_space().unwrap_or(false) {
            full_log_dirs.mark_available(&dir.path);
        }
        self.log_dirs.replicas_on(disk).iter().for_each(Partition::on_space_freed);
    }

    /// Marks a log directory as failed after a write or sync error, because the kernel may have silently dropped its
    /// dirty pages. The directory is never trusted or written again, and its leaderships move to other brokers. The
    /// node stops if no other log directory is left. Blocks on disk I/O.
    pub(super) fn fail_log_dir(&self, disk: DiskIndex, cause: &str) {
        // Mark the directory as failed first. A partition that is being opened concurrently then either sees the
        // failure itself, or is in the partition table when `fail_dir` takes it offline.
        if !self.log_dirs.fail(disk, cause) {
            return;
        }
        let path = &self.log_dirs.dirs()[disk].path;
        self.partitions.fail_dir(disk, cause);
        self.context.full_log_dirs.remove(path);
        self.log_dirs.write_session();
        let dir = path.display();
        error!(event = "log_dir.failed", %dir, cause, "a log directory failed; repair the disk and restart");
        if self.log_dirs.all_failed() {
            self.context.world.executor.failure().report(format!("all log directories have failed: {cause}"));
        }
    }
}
