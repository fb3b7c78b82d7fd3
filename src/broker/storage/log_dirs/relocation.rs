//! Keeps the catalog and the checkpoints right while a replica moves to another log directory.
//!
//! `log/copy.rs` describes the steps. The move only creates the second copy. When it ends, in either way, the partition
//! is settled like any other, and the copy that is behind is garbage.

use std::path::Path;
use std::sync::Arc;

use tracing::warn;

use super::LogDirs;
use super::catalog::{CopyId, DiskIndex, Entry, SavedOffsets, User};
use crate::base::ids::LogState;
use crate::broker::storage::relocation_state::MoveError;
use crate::log::copy::MAX_LOG_MOVE_STEP_BYTES;
use crate::log::{EndEstimate, LogCopy, LogError};
use crate::partition::{Partition, PartitionError};

/// A move in progress. It must be ended with [`LogDirs::finish_move`].
pub struct Relocation {
    pub copy: LogCopy,
    partition: Arc<Partition>,
    to: DiskIndex,
    /// The entry of the copy that is not the replica's log: the target before the switch, and the source afterwards.
    spare: Option<CopyId>,
    is_switched: bool,
}

impl LogDirs {
    /// Fails unless `path` is a usable log directory that had room for `needed` bytes when it was last measured.
    pub(crate) fn check_target(&self, path: &Path, needed: u64) -> Result<DiskIndex, MoveError> {
        let disk = self.disk_at(path).ok_or(MoveError::UnknownDir)?;
        if let Some(reason) = self.dirs[disk].failure_reason() {
            return Err(MoveError::Storage(format!("{} failed: {reason}", path.display())));
        }
        let free = self.dirs[disk].spare_bytes();
        if free < needed { Err(MoveError::NoSpace { needed, free }) } else { Ok(disk) }
    }

    /// Starts moving a replica to the log directory `target`. Waits for a running flush.
    pub fn start_move(&self, partition: &Arc<Partition>, target: &Path) -> Result<Relocation, MoveError> {
        let to = self.check_target(target, 0)?;
        let name = Arc::clone(&partition.name);
        let tag = self.world.entropy.uuid();
        let copy = LogCopy::new(&self.dirs[to].files, name, partition.index, tag);
        partition.set_moving(true);
        Ok(Relocation { copy, partition: Arc::clone(partition), to, spare: None, is_switched: false })
    }

    /// Copies up to `max_bytes` of the replica, and switches it over once the copy has caught up. Returns the number of
    /// bytes copied, or `None` if the replica has moved. Blocks on disk I/O.
    pub fn move_step(&self, relocation: &mut Relocation, max_bytes: u64) -> Result<Option<u64>, MoveError> {
        let target = &self.dirs[relocation.to];
        let partition = &relocation.partition;
        self.check_not_cordoned(relocation.to)?;
        target.check_usable()?;
        target.check_present()?;
        target.measure_space();
        self.check_target(&target.path, partition.size().saturating_sub(relocation.copy.size()))?;

        // The offsets are read first, so that the copy has everything that they claim.
        let offsets = SavedOffsets::of(partition);
        let files = partition.log_files()?;
        let bytes = relocation.copy.step(&files, max_bytes)?;
        if relocation.copy.remaining(&files) != Some(0) {
            return Ok(Some(bytes));
        }

        // A restart finds the copy once it is published, so it must be recoverable by then. It must be published before
        // the switch, because a restart deletes an unpublished copy with all the records that only it has.
        relocation.copy.make_recoverable(&files)?;
        self.publish(relocation, offsets)?;
        relocation.is_switched = self.switch(relocation, offsets)?;
        Ok((!relocation.is_switched).then_some(bytes))
    }

    /// Gives the copy an entry with these offsets in the target's checkpoint, and then the log's name.
    fn publish(&self, relocation: &mut Relocation, offsets: SavedOffsets) -> Result<(), MoveError> {
        let manifest = {
            let mut catalog = self.catalog();
            let source = catalog.used_by(&relocation.partition).ok_or(MoveError::NoReplica)?.1.clone();
            let target = Entry { disk: relocation.to, user: User::Mover, offsets, ..source };
            let manifest = target.manifest;
            relocation.spare.take().into_iter().for_each(|earlier| catalog.remove(earlier));
            relocation.spare = Some(catalog.insert(target));
            manifest
        };

        // The checkpoint comes first, so that a restart never finds the directory without the offsets to recover it.
        self.write_checkpoint(relocation.to)?;
        Ok(relocation.copy.publish(&manifest)?)
    }

    /// Tries to switch the replica over to its published copy. Returns false if the log has changed too much.
    fn switch(&self, relocation: &mut Relocation, offsets: SavedOffsets) -> Result<bool, LogError> {
        let Relocation { copy, partition, spare, .. } = relocation;
        let files = partition.log_files()?;
        if copy.remaining(&files).is_none() {
            return Ok(false); // the log was truncated, so the checkpointed offsets may be too high
        }
        copy.step(&files, MAX_LOG_MOVE_STEP_BYTES)?;
        partition.switch_log(copy, (offsets.log_start, offsets.recovery_point), || {
            let end = EndEstimate::exactly(partition.end_with_epoch());
            let mut catalog = self.catalog();
            let source = catalog.used_by(partition).map(|(id, entry)| (id, entry.state));
            // Without a source, the replica has just been released. Both copies are then equal, and either will do.
            let (Some((source, state)), Some(target)) = (source, *spare) else { return };
            catalog.update(target, |entry| (entry.user, entry.state) = (User::Replica(Arc::clone(partition)), state));
            catalog.update(source, |entry| {
                (entry.user, entry.end) = (User::Mover, Some(end));
                entry.distrust(LogState::Truncated); // it will miss the records that are acknowledged from now on
            });
            *spare = Some(source);
        })
    }

    /// Ends a move. The caller must then settle the partition. `on_sync_failure` is called if the flush of a moved log
    /// fails. Blocks on disk I/O.
    pub fn finish_move(&self, mut relocation: Relocation, on_sync_failure: impl Fn(&LogError)) {
        let partition = &relocation.partition;
        let target = &self.dirs[relocation.to];

        // The switch has synced nothing, so the source may hold the only durable copy of some records until this flush.
        let result = match relocation.is_switched {
            true => partition.flush(on_sync_failure),
            false => target.check_usable().and_then(|()| relocation.copy.delete()).map_err(PartitionError::from),
        };
        partition.set_moving(false);
        if let Err(error) = &result
            && !partition.is_out_of_use()
        {
            warn!(event = "log_move.cleanup_failed", %error, "failed to clean up after a move");
        }

        // A copy that still has files keeps its entry, and `classify` decides about it. The source counts as superseded
        // only if the flush has succeeded.
        let Some(spare) = relocation.spare else { return };
        let mut catalog = self.catalog();
        let has_spare_files = relocation.is_switched || relocation.copy.is_published() && target.is_usable();
        if !has_spare_files {
            return catalog.remove(spare);
        }
        catalog.update(spare, |entry| {
            entry.user = User::None;
            entry.distrust(LogState::Truncated);
            entry.is_superseded = relocation.is_switched && result.is_ok();
        });
    }
}
