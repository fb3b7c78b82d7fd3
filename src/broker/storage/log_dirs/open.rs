//! Opens the live copy of a replica's log, or creates a new copy.
//!
//! A new copy that replaces a lost, damaged or unreadable one starts as `Missing`. No election then takes it for the
//! old log, until it has caught up with a leader and rejoined the ISR.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use tracing::{error, info, warn};

use super::LogDirs;
use super::catalog::{Catalog, CopyId, DiskIndex, Entry, Place, User};
use super::expiry::recover_expiry;
use crate::base::ids::{LogState, Offset, PartitionIndex};
use crate::broker::storage::copies::{Access, Assignment, Disposition};
use crate::log::{
    Fingerprint, Generation, InvalidTail, LastCopy, LastShutdown, Log, LogError, Manifest, Occupant, RecoveredLog,
    RecoveryParams,
};
use crate::metadata::partitions::Partition as Assigned;
use crate::metadata::topics::Topic;
use crate::partition::{BrokerContext, FullLogDirs, Partition, ProducerLoader, TopicSettings};

/// The replica to open.
pub struct OpenRequest<'a> {
    pub context: &'a Arc<BrokerContext>,
    pub topic: &'a Topic,
    pub index: PartitionIndex,
    pub assigned: &'a Assigned,
    pub settings: TopicSettings,
    /// The only disk that the caller may wait for, or `None` for any disk.
    pub disk: Option<DiskIndex>,
    /// Whether a damaged or unreadable log may be replaced by an empty one. That is safe only while the metadata shows
    /// the replica as offline, and another replica leads.
    pub may_rebuild: bool,
}

/// The result of [`LogDirs::open_log`].
pub enum OpenOutcome {
    Opened(Arc<Partition>),
    /// The log is gone. A new one is created once the partition has a leader, so that the old one can still return.
    Missing,
    /// The log is, or will be, on this other disk.
    OnDisk(DiskIndex),
    /// A copy is in use. The partition is settled again when that ends.
    InUse,
}

/// The reason why a replica has no open log.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// Opening may succeed later, for example once the disk has free space.
    #[error("{0}")]
    Delayed(String),
    #[error("{0}")]
    Unusable(String),
}

impl LogDirs {
    /// Opens or creates a replica's log. The partition must have been settled. Blocks on disk I/O.
    pub fn open_log(&self, request: &OpenRequest<'_>) -> Result<OpenOutcome, OpenError> {
        let key = (request.topic.id, request.index);
        let is_being_added = request.assigned.is_copying_to(self.me);

        // Choose the copy and claim it under one lock, so that nothing moves, deletes or opens it in between. The lock
        // is released before any disk call.
        let mut catalog = self.catalog();
        if catalog.of(key).any(|(_, entry)| !entry.is_free()) {
            return Ok(OpenOutcome::InUse);
        }
        let dispositions =
            self.classify(&mut catalog, key, Assignment::Here { partition: request.assigned, is_being_added });
        let live = dispositions.into_iter().find(|(_, disposition)| matches!(disposition, Disposition::Live { .. }));
        let Some((id, entry)) = live.and_then(|(id, _)| Some((id, catalog.get(id)?.clone()))) else {
            return self.create(catalog, request);
        };
        if request.disk.is_some_and(|disk| disk != entry.disk) {
            return Ok(OpenOutcome::OnDisk(entry.disk));
        }
        if !entry.is_ready_as(&request.topic.name) {
            return Err(OpenError::Delayed("the log could not be moved back into its log directory yet".to_owned()));
        }
        catalog.update(id, |entry| entry.user = User::Opener);
        drop(catalog);

        // A damaged log is archived instead of deleted, because it may hold records that no other replica has. Its
        // entry stays as evidence of the loss, so the second call creates a log that starts as `Missing`.
        if request.may_rebuild && self.can_replace(&entry) {
            let archived = self.archive(&entry);
            self.catalog().update(id, |entry| {
                entry.user = User::None;
                if archived.is_ok() {
                    (entry.place, entry.state) = (Place::Gone, LogState::Missing);
                }
            });
            archived.map_err(|error| self.describe(&entry, request, &error))?;
            return self.open_log(request);
        }

        self.open_existing(id, &entry, request).map(OpenOutcome::Opened)
    }

    /// Returns whether a copy is damaged and there is room to rebuild it. A copy that is itself an unfinished rebuild
    /// is not replaced, because a bad disk would otherwise fill up with attempts.
    ///
    /// A refused copy from Kafka stays too. Its leader may be about to refuse its own copy for the same reason, and an
    /// unclean election would then choose the empty replacement.
    fn can_replace(&self, entry: &Entry) -> bool {
        let needed = entry.bytes.unwrap_or(u64::MAX);
        let has_room = self.usable().any(|(disk, dir)| self.takes_new_logs(disk) && dir.spare_bytes() > needed);
        entry.is_damaged && entry.state != LogState::Missing && !entry.manifest.is_import_pending && has_room
    }

    /// Returns whether an open replica is damaged and can be rebuilt.
    pub(crate) fn can_rebuild(&self, partition: &Partition) -> bool {
        self.catalog().used_by(partition).is_some_and(|(_, entry)| self.can_replace(entry))
    }

    /// Returns whether an open replica's log replaces a lost one, and has not been in the ISR yet.
    pub(crate) fn is_rebuilding(&self, partition: &Partition) -> bool {
        self.catalog().used_by(partition).is_some_and(|(_, entry)| entry.state == LogState::Missing)
    }

    fn open_existing(&self, id: CopyId, entry: &Entry, request: &OpenRequest<'_>) -> Result<Arc<Partition>, OpenError> {
        let open = || {
            self.check_room_for_tail(entry)?;
            let manifest = self.finish_import(id, entry, request)?;
            self.recover(id, &Entry { manifest, ..entry.clone() }, request)
        };
        let partition = open().map_err(|error| {
            let bytes = self.dirs[entry.disk].files.size_of(&self.locate(entry).path).ok();
            self.catalog().update(id, |entry| {
                (entry.user, entry.bytes) = (User::None, bytes.or(Some(0)));
                entry.is_damaged = !error.is_retriable();
                entry.unsaved_tail_bytes = error.unsaved_tail_bytes();

                // A closed log goes back to that state in the checkpoint. After a crash, the next start would otherwise
                // take whatever follows its flushed records for new writes.
                if entry.is_damaged && entry.shutdown == LastShutdown::CleanStop {
                    entry.may_be_open = false;
                    self.dirs[entry.disk].checkpoint_due.notify_one();
                }
            });
            self.describe(entry, request, &error)
        })?;

        // The log is written to from now on, so it needs a crash recovery unless it is closed again. If it ends below
        // its saved high watermark, it has lost committed records, and an election must know that.
        let ends = partition.log_ends();
        self.catalog().update(id, |entry| {
            (entry.user, entry.shutdown) = (User::Replica(Arc::clone(&partition)), LastShutdown::Crash);
            (entry.is_damaged, entry.is_superseded) = (false, false);
            entry.is_undeletable = false;
            entry.is_start_unknown = false; // clients can now see the start offset, so it is final
            (entry.end, entry.bytes, entry.unsaved_tail_bytes) = (None, None, None);
            if ends.end < entry.offsets.high_watermark {
                entry.distrust(LogState::Truncated);
            }
        });

        // Replication would truncate such a log, or reuse its leader epochs.
        if partition.end_with_epoch().epoch > request.assigned.state.leader_epoch {
            self.release(&partition);
            let reason = "the metadata was rolled back to a leader epoch older than the log's; see docs/recovery.md";
            return Err(OpenError::Unusable(reason.to_owned()));
        }
        Ok(partition)
    }

    /// Fails if the last recovery had no room to save the log's tail, and there is still none. Opening is retried
    /// often, and each recovery would read the log again.
    fn check_room_for_tail(&self, entry: &Entry) -> Result<(), LogError> {
        let dir = &self.dirs[entry.disk];
        match entry.unsaved_tail_bytes.filter(|bytes| !dir.can_make_room_for_tail(*bytes)) {
            Some(bytes) => Err(dir.tail_error(bytes)),
            None => Ok(()),
        }
    }

    /// Prepares a log that was copied from Kafka. That closes the gaps between its segments, so it must happen only
    /// once, or a segment that is lost later would go unnoticed. Returns the manifest that the log has afterwards.
    fn finish_import(&self, id: CopyId, entry: &Entry, request: &OpenRequest<'_>) -> Result<Manifest, LogError> {
        if !entry.manifest.is_import_pending {
            return Ok(entry.manifest);
        }
        let dir = &self.dirs[entry.disk];
        let path = self.locate(entry).path;
        let start = entry.offsets.log_start;
        dir.files.check_copy(&path, start, entry.is_start_unknown)?;
        let is_compacted = request.settings.cleanup.compact.is_some();
        let imported = dir.retry_with_spare(|| dir.files.import(&path, start, is_compacted))?;

        let manifest =
            Manifest { may_lack_tombstones: imported.lacks_records, is_import_pending: false, ..entry.manifest };
        dir.retry_with_spare(|| manifest.write(&*dir.gate, &path))?;
        dir.files.remove_segment_list(&path)?;
        self.catalog().update(id, |entry| entry.manifest = manifest);
        let path = path.display();
        let closed_gaps = imported.closed_gaps;
        info!(event = "partition.imported", %path, closed_gaps, "took over a log from Kafka");
        Ok(manifest)
    }

    /// Opens a log. A damaged one is opened only if it is the last copy. Any other is better copied from a leader,
    /// because it could win an election and then have gaps that its followers cannot get past.
    fn recover(&self, id: CopyId, entry: &Entry, request: &OpenRequest<'_>) -> Result<Arc<Partition>, LogError> {
        let path = self.locate(entry).path;
        let offsets = entry.offsets;
        let params = RecoveryParams {
            shutdown: entry.shutdown,
            recovery_point: offsets.recovery_point,
            log_start: offsets.log_start,
            txn_indexes: offsets.txn_indexes,
        };
        let disk = self.dirs[entry.disk].disk();
        let now = self.world.clock.now();
        let mut found = ProducerLoader::new(request.context.moment());

        // Only the last copy saves the tail that recovery truncates. Any other replica gets those records from its
        // leader.
        let is_last_copy = request.assigned.is_only_copy(self.me);
        let mut opened = if is_last_copy {
            let save_tail = |tail| self.save_tail(entry, tail);
            let last_copy = LastCopy { save_tail: &save_tail, may_have_gaps: may_have_gaps(entry, &request.settings) };
            Log::salvage(disk, &path, request.settings.log, params, last_copy, &mut found, now)?
        } else {
            Log::open(disk, &path, request.settings.log, params, &mut found, now)?
        };

        let is_replaced = has_other_records(&opened, entry, is_last_copy)?;
        if is_replaced {
            self.reject_other_records(id, entry, is_last_copy)?;
        }
        if let Some(reason) = find_inconsistency(&opened, entry, &request.settings) {
            let error = LogError::Corrupt { path: path.clone(), position: 0, reason };
            if !is_last_copy {
                return Err(error);
            }
            opened.damage.get_or_insert(error);
        }

        // Compaction covers only records below the checkpointed recovery point. A truncation or a reset lowers that
        // point first, and other records may have taken the offsets above it since.
        opened.log.set_cleaned_to(offsets.cleaned_to);
        opened.log.mark_dirty_from(offsets.recovery_point);

        // The cleaned offset holds only for the segments that were checkpointed with it. An older version of a segment
        // has values that compaction had removed, and they would outlive their tombstones.
        let flushed = offsets.log_start..offsets.recovery_point;
        if is_replaced || opened.log.fingerprint(flushed).sealed_bytes != offsets.fingerprint.sealed_bytes {
            opened.log.mark_dirty_from(Offset(0));
        }

        // Passes may have removed records beyond the cleaned offset, even if compaction has been switched off since. A
        // compacted topic does not rely on the checkpoint for that, because it may have been lost.
        //
        // The last segment can have compacted records only from a leader, and those were committed.
        let limit = opened.log.active_base().max(offsets.high_watermark);
        opened.log.assume_compacted_to(offsets.compacted_to.min(limit));
        if request.settings.cleanup.compact.is_some() {
            opened.log.assume_compacted_to(opened.log.active_base());
        }

        match recover_expiry(&mut opened, entry, request.settings.cleanup.compact.is_some()) {
            Ok(()) => {}
            Err(error) if is_last_copy && error.is_damage() => opened.damage = opened.damage.or(Some(error)),
            Err(error) => return Err(error),
        }

        if let Some(cut) = &opened.truncated {
            let end = cut.end;
            let bytes = cut.bytes;
            let reason = &cut.reason;
            let partition = path.display();
            info!(event = "log.tail_truncated", %partition, %end, bytes, reason, "truncated an incomplete log tail");
            self.dirs[entry.disk].reserve_spare(); // the saved tail may have taken its place
        }

        let partition = request.host(opened.log, found, offsets.high_watermark);
        partition.recall_start(offsets.start);
        if let Some(error) = opened.damage {
            partition.report_loss(error);
        }
        Ok(partition)
    }

    /// Keeps a log whose segments were replaced from serving them. Fails unless it is the last copy, which counts as
    /// missing instead, so that an operator can accept its records with an unclean election.
    fn reject_other_records(&self, id: CopyId, entry: &Entry, is_last_copy: bool) -> Result<(), LogError> {
        error!(
            event = "partition.segments_replaced",
            topic = &*entry.name,
            partition = %entry.manifest.partition,
            "found other records in a log than this node has written to it. See docs/disks.md"
        );
        if !is_last_copy {
            let reason = "the segments do not hold the records that this node has written to them. See \"If a log's \
                          segments were replaced\" in docs/disks.md";
            return Err(LogError::Corrupt { path: self.locate(entry).path, position: 0, reason: reason.to_owned() });
        }
        self.catalog().update(id, |entry| entry.distrust(LogState::Missing));
        self.dirs[entry.disk].checkpoint_due.notify_one();
        Ok(())
    }

    /// Copies the invalid end of a partition's last copy, before recovery truncates it. If there is no room for that,
    /// the log stays closed and unchanged.
    fn save_tail(&self, entry: &Entry, tail: InvalidTail) -> Result<(), LogError> {
        let dir = &self.dirs[entry.disk];
        let topic = &*entry.name;
        let partition = entry.manifest.partition;
        let bytes = tail.bytes;
        let save = || match dir.has_room_for_tail(bytes) {
            true => dir.files.save_tail(topic, partition, tail, self.world.entropy.uuid()),
            false => Err(LogError::NoSpace { path: dir.path.to_path_buf() }),
        };

        // Only an open log can free space, so a full disk must not keep a log closed for one incomplete batch.
        let path = dir.retry_with_spare(save).map_err(|error| match error {
            LogError::NoSpace { .. } => dir.tail_error(bytes),
            error => error,
        })?;
        warn!(
            event = "log.tail_saved",
            topic,
            %partition,
            bytes,
            path = %path.display(),
            "backed up the invalid end of a partition's only log, because it may hold acknowledged records"
        );
        Ok(())
    }

    /// Creates an empty log for a replica that has no live copy, if that is safe.
    fn create(
        &self,
        mut catalog: MutexGuard<'_, Catalog>,
        request: &OpenRequest<'_>,
    ) -> Result<OpenOutcome, OpenError> {
        let key = (request.topic.id, request.index);
        let Some((state, needed)) = self.check_creation(&catalog, request)? else { return Ok(OpenOutcome::Missing) };
        let full = &request.context.full_log_dirs;
        let is_suitable = |disk: &DiskIndex| self.has_room(*disk, needed) && !full.is_full(&self.dirs[*disk].path);
        let Some(disk) = request.disk.filter(is_suitable).or_else(|| self.choose_in(&catalog, full, needed, |_| 0))
        else {
            return Err(OpenError::Delayed("no log directory has room to rebuild the replica".to_owned()));
        };
        if request.disk.is_some_and(|allowed| allowed != disk) {
            return Ok(OpenOutcome::OnDisk(disk));
        }

        // The generation ranks this log above the replica's earlier copies, so one on a disk that returns later cannot
        // pass for the current one. The entry is added under the lock, so that no second log is created concurrently.
        let sequence = self.created.fetch_add(1, Ordering::Relaxed) + 1;
        let manifest = Manifest {
            topic: key.0,
            partition: key.1,
            generation: Generation { run: self.stamp().epoch, sequence },
            node: self.me,
            leader_epoch: request.assigned.state.leader_epoch,
            state,
            last_user: Some(self.bootstrap),
            may_lack_tombstones: false,
            is_import_pending: false,
        };
        let entry =
            Entry { user: User::Opener, ..Entry::new(manifest, Arc::clone(&request.topic.name), disk, Place::Top) };
        let id = catalog.insert(entry.clone());
        drop(catalog);

        let partition = self.create_files(&entry, request).inspect_err(|_| self.catalog().remove(id))?;
        self.catalog().update(id, |entry| entry.user = User::Replica(Arc::clone(&partition)));
        if state == LogState::Missing {
            self.dirs[disk].promised_bytes.fetch_add(needed, Ordering::Relaxed);
            info!(event = "partition.rebuilding", topic = &*entry.name, partition = %key.1, "rebuilding a replica");
        }
        Ok(OpenOutcome::Opened(partition))
    }

    /// Returns the state of a new log and the space that it will need, or `None` if it must not be created yet.
    fn check_creation(
        &self,
        catalog: &Catalog,
        request: &OpenRequest<'_>,
    ) -> Result<Option<(LogState, u64)>, OpenError> {
        let assigned = request.assigned;

        // An empty log must not hide records that still exist. Any other copy therefore blocks the creation, unless it
        // is lost, may be rebuilt, has no records, or the replica is new and will copy everything from its leader.
        let mut replaced_bytes = None;
        let mut may_have_had_records = assigned.is_in(self.me, assigned.state.elr);
        for (_, entry) in catalog.of((request.topic.id, request.index)) {
            let dir = &self.dirs[entry.disk];
            let is_empty = entry.end.is_some_and(|end| end.is_certainly_empty());
            match self.access_of(entry) {
                // The size of a log on a disk that failed before this start is unknown, so it might fill another disk.
                Access::Unreadable if !request.may_rebuild || entry.bytes.is_none() => {
                    let path = dir.path.display();
                    let reason = dir.failure_reason().map_or("", |it| it);
                    return Err(OpenError::Unusable(format!(
                        "the replica is unavailable because it is in {path}, a log directory that has failed: {reason}"
                    )));
                }
                Access::Unreadable | Access::Gone => replaced_bytes = replaced_bytes.max(entry.bytes.or(Some(0))),
                _ if assigned.is_in(self.me, assigned.state.adding) => {}
                _ if is_empty => may_have_had_records |= entry.manifest.other_user(self.bootstrap).is_some(),
                Access::Open | Access::Closed => {
                    return Err(OpenError::Unusable(format!(
                        "the records of this replica were moved to {}, so the broker will not create an empty log. \
                         See \"A replica is offline because it was set aside\" in docs/recovery.md",
                        self.locate(entry).path.display()
                    )));
                }
            }
        }

        Ok(match replaced_bytes {
            // A replacement needs a leader to copy from. Until there is one, the old log can still return.
            Some(bytes) => assigned.state.leader.map(|_| (LogState::Missing, bytes)),
            // Metadata that the recovery lost may have moved or deleted the replica.
            None if assigned.state.awaits_recovery => None,
            // There may be no committed records, or a crash or another cluster has taken all that the replica had.
            None if may_have_had_records => Some((LogState::Truncated, 0)),
            None => Some((LogState::Intact, 0)),
        })
    }

    fn create_files(&self, entry: &Entry, request: &OpenRequest<'_>) -> Result<Arc<Partition>, OpenError> {
        let dir = &self.dirs[entry.disk];
        let path = self.locate(entry).path;
        // The watchdog is about to fail a directory that has vanished, unless it is the last one.
        dir.check_present().map_err(|error| match self.usable().nth(1) {
            Some(_) => OpenError::Delayed(error.to_string()),
            None => OpenError::Unusable(error.to_string()),
        })?;

        // `Log::create` deletes whatever is at this path, which may be the log of an earlier topic with the same name.
        match dir.files.occupant(&path).map_err(|error| self.describe(entry, request, &error))? {
            Occupant::None => {}
            Occupant::Log => return Err(OpenError::Delayed(format!("{} still holds another log", path.display()))),
            Occupant::OtherFiles => {
                return Err(OpenError::Delayed(format!("{} holds other files; move them elsewhere", path.display())));
            }
        }

        match Log::create(dir.disk(), &path, &entry.manifest, request.settings.log, self.world.clock.now()) {
            Ok(log) => Ok(request.host(log, ProducerLoader::new(request.context.moment()), Offset(0))),
            Err(error) => {
                drop(dir.files.remove_all(&path)); // the next attempt or start removes what is left
                Err(self.describe(entry, request, &error))
            }
        }
    }

    fn describe(&self, entry: &Entry, request: &OpenRequest<'_>, error: &LogError) -> OpenError {
        if !error.is_retriable() {
            return OpenError::Unusable(error.to_string());
        }
        match error {
            LogError::NoSpace { .. } => request.context.full_log_dirs.mark_full(&self.dirs[entry.disk].path),
            LogError::TooManyFiles { .. } => request.context.warn_out_of_resources(),
            // A disk that has no room for a long tail may have enough for everything else.
            _ => {}
        }
        OpenError::Delayed(error.to_string())
    }

    /// Chooses the disk for a new log. `queued` returns the number of logs that a disk is about to get.
    pub(crate) fn choose_disk(&self, full: &FullLogDirs, queued: impl Fn(DiskIndex) -> usize) -> Option<DiskIndex> {
        self.choose_in(&self.catalog(), full, 0, queued)
    }

    /// Chooses the disk with the fewest logs, among those that respond, are not cordoned and have room for `needed`
    /// bytes.
    fn choose_in(
        &self,
        catalog: &Catalog,
        full: &FullLogDirs,
        needed: u64,
        queued: impl Fn(DiskIndex) -> usize,
    ) -> Option<DiskIndex> {
        let rank = |disk: &DiskIndex| {
            let dir = &self.dirs[*disk];
            let is_slow = dir.is_slow.load(Ordering::Relaxed);
            (self.is_stalled(*disk), full.is_full(&dir.path), is_slow, catalog.count(*disk) + queued(*disk))
        };
        (0..self.dirs.len()).filter(|disk| self.has_room(*disk, needed)).min_by_key(rank)
    }

    fn has_room(&self, disk: DiskIndex, needed: u64) -> bool {
        let dir = &self.dirs[disk];
        dir.is_usable() && self.takes_new_logs(disk) && (needed == 0 || dir.spare_bytes() > needed)
    }
}

/// Returns whether a log's segments were replaced with others since its checkpoint was written.
fn has_other_records(opened: &RecoveredLog, entry: &Entry, is_last_copy: bool) -> Result<bool, LogError> {
    let log = &opened.log;
    let saved = entry.offsets;

    // Only a follower goes back to an older epoch, after a truncation, and its leader compares the epochs in any case.
    // The last copy may instead have a damaged epoch file, or one from its time as a follower. That costs no records,
    // because an operator can accept them.
    if is_last_copy && opened.has_older_batch && saved.fingerprint != Fingerprint::UNKNOWN {
        return Ok(true);
    }

    // Closing a log flushes all of it. The exception is one that was being emptied, which has no recovery point.
    let is_end_known = entry.shutdown == LastShutdown::CleanStop && saved.recovery_point > Offset(0);
    let has_grown = is_end_known && log.log_end() > saved.recovery_point;
    Ok(has_grown || !log.matches(saved.fingerprint, saved.log_start..saved.recovery_point)?)
}

/// Returns the damage that a log's own files do not reveal, but its checkpoint or its settings do.
fn find_inconsistency(opened: &RecoveredLog, entry: &Entry, settings: &TopicSettings) -> Option<String> {
    // The log start offset is checkpointed before any segment is deleted.
    if opened.log.log_start() > entry.offsets.log_start {
        return Some(format!("the segments below offset {} are missing", opened.log.log_start()));
    }
    let has_wrong_end = opened.ends_after_gap && !may_have_gaps(entry, settings);
    has_wrong_end.then(|| "the last batch follows a gap in the offsets, but the topic is not compacted".to_owned())
}

/// Returns whether a gap before a log's last batch may be the work of compaction.
///
/// A topic may also have been compacted in the past. That at worst causes a needless rebuild, or moves the last copy's
/// unflushed last batch to `truncated/`. An unfinished rebuild is exempt, because it would not be replaced again.
fn may_have_gaps(entry: &Entry, settings: &TopicSettings) -> bool {
    settings.cleanup.compact.is_some() || entry.state == LogState::Missing
}

impl OpenRequest<'_> {
    fn host(&self, log: Log, found: ProducerLoader, high_watermark: Offset) -> Arc<Partition> {
        let identity = (self.topic.id, Arc::clone(&self.topic.name), self.index);
        Partition::new(Arc::clone(self.context), identity, log, found.producers, high_watermark, self.settings)
    }
}
