//! Finds a segment list in the store that the metadata has lost, for example in a disaster recovery.
//!
//! Nothing shows whether such a list was ever committed, and that does not matter. It names only records that were
//! committed in the partition (T3), and its objects were written before it (T1).
//!
//! The exception is a list of another copy of the cluster. It is passed over if its records disagree with this
//! cluster's (T6), or if a takeover rejects it (T8). The search fails, and so waits for an operator, if the list would
//! delete records, or if two copies have run and nothing shows which one wrote it. It also fails if the records in the
//! store would replace later ones in the leader's log.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use tracing::warn;

use super::agreement::{Agreement, LocalBatches, compare_lists, compare_with_log, read_replica};
use super::epoch_history::EpochHistory;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::log::EpochStart;
use crate::metadata::remote::{RemoteLog, RemoteSegments, UploadId};
use crate::metadata::saved_start::SavedStart;
use crate::partition::state::Partition;
use crate::remote::{
    Bucket, ListVerdict, ObjectKind, PartitionKey, RemoteAccess, RemoteError, RemoteObject, SegmentList, Takeovers,
    object_key,
};

/// A copy of what a replica knows about its log and the remote log.
struct LogHistory {
    start: Offset,
    end: Offset,
    epochs: Vec<EpochStart>,
    remote: Option<RemoteLog>,
    saved_start: SavedStart,
    /// Whether the topic has `remote.storage.enable=true`.
    is_enabled: bool,
}

/// The result of comparing a recovered remote log with the store.
pub(crate) enum RecoveredList {
    /// The records of this list begin at `start`, which includes the deletions that the list lacks.
    Newer {
        version: UploadId,
        segments: RemoteSegments,
        start: Offset,
    },
    Unchanged,
    /// The topic is compacted, and its log has all offsets of the newer list.
    Ignored,
    /// The newer list is from this leader epoch, which the metadata has not reached.
    LaterEpoch(LeaderEpoch),
    /// Nothing of the recovered log is left in the store, or is of any use. The local records from `start` on remain.
    GivenUp {
        start: Offset,
    },
}

/// Returns the saved start, if it deletes records that a recovered partition would serve. Takes the partition lock.
pub(crate) fn find_missed_deletion(partition: &Partition) -> Option<Offset> {
    let history = LogHistory::of(partition);
    let remote = history.remote.filter(|remote| remote.is_recovered())?;

    // A placeholder is dropped in favour of the local log, unless the store has a list.
    let current_start = if remote.is_placeholder() { history.start } else { remote.start };
    let mut start = history.known_start(None);

    // Records that an operator has given up stay readable until their removal, but outdated ones must not.
    if remote.skips_store() && remote.version.is_some_and(|version| history.saved_start.outdates(version)) {
        start = start.max(history.local_start_as_leader(remote));
    }
    (start > current_start).then_some(start)
}

/// Returns the start that a recovered partition must get without a search, because an operator has given up the remote
/// records, and its log has replaced them. Takes the partition lock.
pub(crate) fn find_start_of_reused_log(partition: &Partition) -> Option<Offset> {
    let history = LogHistory::of(partition);
    history.find_recovered_conflict().and(history.start_without_list())
}

/// Returns the reason to wait if a list conflicts with the acknowledged records at these offsets of the leader's log
/// (T6). No claim ends this wait, because a claim applies to all partitions, and may have been meant for another one.
fn describe_conflict(key: PartitionKey, version: UploadId, Range { start, end }: Range<Offset>) -> RemoteError {
    let list = object_key(key, version, ObjectKind::List);
    RemoteError::Undecided(format!(
        "the leader's records from offset {start} to {end} conflict with those in {list}, and only one of the two can \
         stay, so first copy that list's directory; to keep the leader's, move the list out of the store, which can \
         give up all remote records, even earlier ones; to keep the list's, stop the broker, move the replica out of \
         its log directory, and force the election of another leader"
    ))
}

/// Returns the reason to wait if `log` would serve records that may have been removed since, unless an operator has
/// accepted that (T6). Dropping them needs a decision too, because a wrong backup may have caused their removal.
fn describe_outdated(key: PartitionKey, log: RemoteLog, saved_start: SavedStart, is_accepted: bool) -> Option<String> {
    let version = log.version.filter(|version| log.has_records() && saved_start.outdates(*version))?;
    let list = object_key(key, version, ObjectKind::List);

    // An acceptance applies to all partitions, so the operator may have meant another one.
    if is_accepted {
        warn!(
            event = "remote.outdated_list_accepted",
            list,
            "accepted remote records from before a compaction, another cluster's use of the topic or the loss of a \
             checkpoint, so deleted records and keys can be readable again"
        );
        return None;
    }
    Some(format!(
        "the topic was compacted, another cluster has had its disks, or a broker has lost its checkpoint after {list} \
         was written, so the list can have deleted records and values whose tombstones are gone; to give them up, move \
         the topic's .list objects from before then out of the store; then, or to keep them, run \
         `dohle remote claim --adopt-uploads`"
    ))
}

/// Compares a recovered remote log with the store. Fails and locks like [`find_adoptable_list`].
pub(crate) async fn find_recovered_list(
    access: &RemoteAccess,
    partition: &Arc<Partition>,
    leader_epoch: LeaderEpoch,
) -> Result<RecoveredList, RemoteError> {
    let bucket = access.bucket()?;
    let (objects, takeovers, history) = survey(access, &bucket, partition).await?;
    let listed_end = history.find_listed_end(&objects);
    let is_accepted = takeovers.has_acceptance();
    let key = (partition.topic, partition.index);
    let newer = Box::pin(choose_list(&bucket, key, objects, takeovers, &history, partition, false)).await?;
    let stored_end = newer.as_ref().map(|(_, segments)| segments.end).or(listed_end);
    let known_start = history.known_start(newer.as_ref().map(|(list, _)| list));

    // A recovered log without records has only its start, which must not hide the records of a later leader.
    let conflict = history.find_recovered_conflict().filter(|_| newer.is_none());
    let has_records = history.remote.is_some_and(|remote| remote.has_records());
    let is_useless = listed_end.is_none() || (conflict.is_some() && !has_records);
    let start_without_list = history.start_without_list().filter(|_| is_useless);
    if let Some(first) = conflict.filter(|_| !is_useless)
        && let Some(version) = history.remote.and_then(|remote| remote.version)
    {
        return Err(describe_conflict(key, version, first..history.end));
    }

    // `served` is the remote log whose records clients could read once the recovery has ended.
    let (found, served) = match (newer, start_without_list) {
        (None, Some(start)) => (RecoveredList::GivenUp { start }, None),
        (None, None) => (RecoveredList::Unchanged, history.remote),
        // This leader's records would follow ones of a later epoch.
        (Some((list, _)), _) if list.leader_epoch >= leader_epoch => {
            (RecoveredList::LaterEpoch(list.leader_epoch), None)
        }
        (Some((list, segments)), _) => {
            let version = list.version;
            let start = list.start.max(known_start);
            let uploaded = RemoteLog { start, version: Some(version), segments: Some(segments), ..Default::default() };
            if read_replica(partition, move |replica| replica.is_compacted_copy_of(uploaded)).await? {
                (RecoveredList::Ignored, None)
            } else {
                (RecoveredList::Newer { version, segments, start }, Some(uploaded))
            }
        }
    };
    let outdated = served.and_then(|log| describe_outdated(key, log, history.saved_start, is_accepted));

    // A bucket that is still being copied looks the same as one whose objects were deleted (T6).
    let missing = history.find_missing_records(known_start, stored_end).filter(|_| !is_accepted);
    let missing = missing.map(|Range { start, end }| {
        format!(
            "no .list object in the store has the records from offset {start} to {end}, and nothing shows that this \
             cluster has deleted them; put the objects back, or run `dohle remote claim --adopt-uploads` if they are \
             gone for good, after which consumers of any earlier records stop there until you trim the partition"
        )
    });

    // One command ends both waits, so the operator must see both reasons before running it.
    let reasons: Vec<String> = outdated.into_iter().chain(missing).collect();
    if reasons.is_empty() { Ok(found) } else { Err(RemoteError::Undecided(reasons.join("; also, "))) }
}

/// Returns the newest segment list in the store that is newer than the partition's remote log, and whose records no
/// later leader has replaced. The local log must also continue the list. Also returns the offset before which this
/// replica knows the list's records as deleted.
///
/// Fails if the newest list is corrupt, because passing over it could give up its records. Also fails if two lists
/// disagree and nothing shows which is this cluster's. Takes the partition lock only on a worker, so it may run on the
/// store's reactor.
pub(crate) async fn find_adoptable_list(
    access: &RemoteAccess,
    partition: &Arc<Partition>,
) -> Result<Option<(SegmentList, Offset)>, RemoteError> {
    let bucket = access.bucket()?;
    let (objects, takeovers, history) = survey(access, &bucket, partition).await?;
    let key = (partition.topic, partition.index);
    let found = Box::pin(choose_list(&bucket, key, objects, takeovers, &history, partition, true)).await?;

    // The topic has been in use without that list's records, and they may have lost their tombstones.
    let found = found.filter(|(list, _)| !history.saved_start.outdates(list.version));
    let Some((list, _)) = found else { return Ok(None) };
    let saved_start = history.limit_saved_start(Some(&list));
    Ok(Some((list, saved_start)))
}

/// Returns what the store and the replica have of a partition.
async fn survey(
    access: &RemoteAccess,
    bucket: &Bucket,
    partition: &Arc<Partition>,
) -> Result<(Vec<RemoteObject>, Takeovers, LogHistory), RemoteError> {
    let objects = bucket.list_partition((partition.topic, partition.index)).await?;
    let owner = bucket.read_mounted_owner().await?;
    let history = read_replica(partition, LogHistory::of).await?;
    Ok((objects, Takeovers::of(&owner, access.store_state().as_ref()), history))
}

/// A list that nothing has contradicted.
struct Candidate {
    list: SegmentList,
    segments: RemoteSegments,
    /// The result of its comparison with the local log.
    local: Agreement,
    verdict: ListVerdict,
}

/// Reads every newer list, because any number of another copy's lists may come before this cluster's.
async fn choose_list(
    bucket: &Bucket,
    key: PartitionKey,
    mut objects: Vec<RemoteObject>,
    mut takeovers: Takeovers,
    history: &LogHistory,
    batches: &impl LocalBatches,
    must_continue: bool,
) -> Result<Option<(SegmentList, RemoteSegments)>, RemoteError> {
    let current = history.remote.and_then(|remote| remote.version);
    objects.retain(|object| list_version(object).is_some() && list_version(object) >= current);
    objects.sort_by_key(list_version);
    let committed = read_committed_list(bucket, key, &objects, current).await?;
    objects.retain(|object| list_version(object) > current);

    let mut best: Option<Candidate> = None;
    // The latest outdated list that the local log has replaced, and the first local offset of that conflict.
    let mut replaced = None;
    for object in objects.iter().rev() {
        // An attempt builds on every list that was committed before it began.
        let index = list_version(object).map(|version| version.index);
        let is_superseded = best.as_ref().is_some_and(|best| Some(best.list.version.index) > index);
        let (list, segments) = match bucket.read_uncommitted_list(key, object).await {
            Err(RemoteError::Missing(_) | RemoteError::Corrupt { .. }) if is_superseded => continue,
            Err(RemoteError::Corrupt { key, reason }) => {
                let reason = format!("{reason}; restore it, or remove it to give up the records that only it names");
                return Err(RemoteError::Corrupt { key, reason });
            }
            // A keeper deletes a list only after a newer one was committed, so the listing is out of date.
            Err(RemoteError::Missing(missing)) => {
                return Err(RemoteError::Unavailable(format!("{missing} was deleted after it had been listed")));
            }
            read => read?,
        };
        let verdict = takeovers.check(bucket, key, &list).await?;
        if verdict == ListVerdict::Rejected {
            continue;
        }

        if let Some(offset) = history.local().find_conflict(EpochHistory::of_list(&list)) {
            batches.confirm_epoch(offset).await?;
        }
        if let Some(first) = history.find_replacement_of(&list) {
            if !must_continue && history.may_want(&list, segments.end) {
                replaced = replaced.max(Some((list.leader_epoch, list.version, first)));
            }
            continue;
        }
        if !history.accepts(&list, must_continue) {
            continue;
        }
        if let Some(committed) = &committed
            && let Agreement::DifferentAt(_) = compare_lists(bucket, key, committed, &list).await?
        {
            continue;
        }

        let mut conflict = None;
        if let Some(best) = &best {
            match compare_lists(bucket, key, &best.list, &list).await? {
                Agreement::DifferentAt(offset) => conflict = Some(offset),
                _ if rank(&list, segments.end) < rank(&best.list, best.segments.end) => continue,
                _ => {}
            }
        }

        let offsets = history.start..history.end;
        let local = match compare_with_log(bucket, key, &list, batches, offsets, &history.epochs).await {
            Ok(Agreement::DifferentAt(_)) => continue,
            Err(RemoteError::Missing(_)) if is_superseded => continue,
            Err(error @ (RemoteError::Missing(_) | RemoteError::Corrupt { .. })) => {
                let hint = format!("restore it, or remove {} to give up the records that only it names", object.key);
                return Err(RemoteError::Unavailable(format!("{error}; {hint}")));
            }
            compared => compared?,
        };

        // The local log may begin after the conflict. It then decides only if it has a later batch of one of the lists.
        if let (Some(offset), Some(best)) = (conflict, &best) {
            match (best.local.confirms(offset), local.confirms(offset)) {
                (true, false) => continue,
                (false, true) => {}
                _ => return Err(describe_tie(key, &best.list, &list, offset)),
            }
        }
        best = Some(Candidate { list, segments, local, verdict });
    }

    // A later leader that has uploaded in its place has already decided against that list.
    let best_epoch = best.as_ref().map(|best| best.list.leader_epoch);
    if let Some((_, version, first)) = replaced.filter(|(epoch, ..)| Some(*epoch) >= best_epoch) {
        return Err(describe_conflict(key, version, first..history.end));
    }

    let Some(best) = best else { return Ok(None) };
    check_harmless(key, &best, history)?;
    Ok(Some((best.list, best.segments)))
}

/// Fails if adopting a list could do harm, in case another copy of the cluster has written it (T6).
fn check_harmless(key: PartitionKey, candidate: &Candidate, history: &LogHistory) -> Result<(), RemoteError> {
    let Candidate { list, segments, local, verdict } = candidate;
    let start = history.known_start(None);
    let harm = match verdict {
        ListVerdict::Accepted => return Ok(()),
        // A copy that has run for less than a round leaves no fork marker, so this applies to every list.
        _ if list.start > start => format!("deletes the records from offset {start} to {}", list.start),
        // Both copies use the same epochs, so only a local log with the same records shows that they are this one's.
        ListVerdict::Disputed(fork) if !local.confirms(segments.end.plus(-1)) => {
            format!("has records that the leader's log lacks, while {fork} shows that a copy may have run")
        }
        _ => return Ok(()),
    };
    let list = object_key(key, list.version, ObjectKind::List);
    Err(RemoteError::Undecided(format!(
        "nothing shows that this cluster has written {list}, which {harm}; if a copy of the cluster has run, stop it \
         and move its .list objects of all partitions out of the store; if the remaining ones are this cluster's, run \
         `dohle remote claim --adopt-uploads`"
    )))
}

/// Returns the list that the metadata names, if it is intact and the sorted `objects` have a newer one.
async fn read_committed_list(
    bucket: &Bucket,
    key: PartitionKey,
    objects: &[RemoteObject],
    current: Option<UploadId>,
) -> Result<Option<SegmentList>, RemoteError> {
    let Some(object) = objects.first().filter(|first| objects.len() > 1 && list_version(first) == current) else {
        return Ok(None);
    };
    match bucket.read_uncommitted_list(key, object).await {
        Err(RemoteError::Missing(_) | RemoteError::Corrupt { .. }) => Ok(None),
        read => read.map(|(list, _)| Some(list)),
    }
}

fn describe_tie(key: PartitionKey, first: &SegmentList, second: &SegmentList, offset: Offset) -> RemoteError {
    let [first, second] = [first, second].map(|list| object_key(key, list.version, ObjectKind::List));
    RemoteError::Undecided(format!(
        "{first} and {second} have different records at offset {offset}, so two copies of the cluster have written \
         them; stop the copy that you do not want, and move the .list objects that it has written out of the store"
    ))
}

fn list_version(object: &RemoteObject) -> Option<UploadId> {
    match object.name {
        Some((version, ObjectKind::List)) => Some(version),
        _ => None,
    }
}

/// Compares the writers' epochs before the ends. A longer list from an earlier leader was never committed, and an
/// unclean election may have replaced its last records.
fn rank(list: &SegmentList, end: Offset) -> (LeaderEpoch, Offset, UploadId) {
    (list.leader_epoch, end, list.version)
}

impl LogHistory {
    fn of(partition: &Partition) -> Self {
        let state = partition.lock();
        let log = &state.log;
        Self {
            start: log.log_start(),
            end: log.log_end(),
            epochs: log.epochs().to_vec(),
            remote: state.remote,
            saved_start: state.saved_start,
            is_enabled: state.settings.tiering.is_enabled,
        }
    }

    fn local(&self) -> EpochHistory<'_> {
        EpochHistory { start: self.start, end: self.end, epochs: &self.epochs }
    }

    /// Returns the offset before which this cluster is known to have deleted all records of the log and of `list`.
    fn known_start(&self, list: Option<&SegmentList>) -> Offset {
        let Some(remote) = self.remote else { return self.start };
        let reused_in_log = self.find_reused_offset(self.local());
        let reused_in_list = list.and_then(|list| self.find_reused_offset(EpochHistory::of_list(list)));
        let limit = |start: Offset| reused_in_log.into_iter().chain(reused_in_list).fold(start, Offset::min);

        // Metadata that has later records is more recent than the saved start.
        if remote.segments.is_some_and(|segments| segments.last_epoch > self.saved_start.leader_epoch) {
            return limit(remote.start);
        }

        // A leader may have applied the saved start since the recovery, before it knew the list.
        let recovered_start = remote.recovery.map_or(remote.start, |recovery| recovery.recovered_start);
        self.limit_saved_start(list).max(limit(recovered_start))
    }

    /// Returns the offset of the first of the `records` that is newer than the recovered metadata, if that metadata has
    /// already uploaded or deleted a record there.
    ///
    /// The leaders of a tiered partition never assign such an offset again. Another cluster that has adopted the log
    /// does, and so can an unclean election once tiering is off. Both records may then have been acknowledged.
    fn find_reused_offset(&self, records: EpochHistory<'_>) -> Option<Offset> {
        let (epoch, end) = self.remote?.recovered_end()?;
        records.find_later_record(epoch, end)
    }

    /// Applies [`Self::find_replacement`] to the remote log of the recovered metadata.
    fn find_recovered_conflict(&self) -> Option<Offset> {
        let remote = self.remote?;
        let (epoch, end) = remote.recovered_end()?;
        self.find_replacement(epoch, end, self.local().find_remote_conflict(remote))
    }

    /// Applies [`Self::find_replacement`] to a segment list.
    fn find_replacement_of(&self, list: &SegmentList) -> Option<Offset> {
        let listed = EpochHistory::of_list(list);
        self.find_replacement(list.leader_epoch, listed.end, self.local().find_conflict(listed))
    }

    /// Returns the offset from which the log has replaced the records that the leader of `epoch` had up to `end`.
    ///
    /// In a `conflict`, the later leader is right. A log that has missed that leader has replaced nothing, and is
    /// restarted once the list is committed (T6).
    fn find_replacement(&self, epoch: LeaderEpoch, end: Offset, conflict: Option<Offset>) -> Option<Offset> {
        let local = self.local();

        // A later leader may also have continued older records that conflict. Those can begin anywhere in the log.
        let has_continued = conflict.is_some() && local.has_reached(epoch);
        local.find_later_record(epoch, end).or(has_continued.then_some(self.start))
    }

    /// Returns whether an operator may prefer `list`, whose segments end at `end`, to the local records that have
    /// replaced it. In one cluster, only an unclean election replaces a list's records, and that has given them up.
    fn may_want(&self, list: &SegmentList, end: Offset) -> bool {
        let saved = self.saved_start;
        let is_deleted = saved.leader_epoch >= list.leader_epoch && saved.offset >= end;
        saved.outdates(list.version) && !is_deleted
    }

    /// Lowers the saved start to the beginning of a later epoch, whose records are written after the deletion.
    fn limit_saved_start(&self, list: Option<&SegmentList>) -> Offset {
        let list_epochs = list.into_iter().flat_map(|list| &list.epochs);
        let later = self.epochs.iter().chain(list_epochs).filter(|entry| entry.epoch > self.saved_start.leader_epoch);
        later.map(|entry| entry.start).fold(self.saved_start.offset, Offset::min)
    }

    /// Returns the end of the segment list that the metadata names, if that list is among the `objects`.
    fn find_listed_end(&self, objects: &[RemoteObject]) -> Option<Offset> {
        let remote = self.remote?;
        let is_present = objects.iter().any(|object| list_version(object) == remote.version);
        remote.segments.filter(|_| is_present).map(|segments| segments.end)
    }

    /// Returns the offsets that should be in the store, but are after the end of its best list.
    fn find_missing_records(&self, known_start: Offset, stored_end: Option<Offset>) -> Option<Range<Offset>> {
        // The local start of a partition that may never have been tiered is simply its start.
        let remote = self.remote.filter(|remote| !remote.is_placeholder() || self.saved_start.is_tiered())?;
        let start = known_start.max(stored_end.unwrap_or_default());
        let end = self.local_start_as_leader(remote);
        (start < end).then_some(start..end)
    }

    /// Returns where the log will start once it leads. If it ends before the remote end, it is restarted there, unless
    /// it has replaced the remote records (T6).
    fn local_start_as_leader(&self, remote: RemoteLog) -> Offset {
        let is_restarted = self.end < remote.end() && self.find_recovered_conflict().is_none();
        if is_restarted { remote.end() } else { self.start }
    }

    /// Returns the start that the partition has if it gives up its recovered remote log. Returns `None` if that would
    /// change nothing.
    fn start_without_list(&self) -> Option<Offset> {
        if self.find_recovered_conflict().is_some() {
            return Some(self.start.max(self.known_start(None)));
        }
        let remote = self.remote.filter(|remote| remote.segments.is_some())?;

        // Switching tiering off keeps the local records.
        Some(self.local_start_as_leader(remote).clamp(remote.start, remote.end()))
    }

    /// Returns whether a list that this log has not replaced can become its remote log.
    fn accepts(&self, list: &SegmentList, must_continue: bool) -> bool {
        let listed = EpochHistory::of_list(list);

        // Within one history, the remote end never falls. The start may have passed it since, however.
        let committed_end = self.remote.and_then(|remote| remote.segments).map(|segments| segments.end);
        if Some(listed.end) < committed_end && !self.replaces_recovered_log(list) {
            return false;
        }

        // Only a deletion moves the local start past the remote end (T4). Such a list has no record that would be worth
        // switching tiering on.
        if !self.is_enabled && listed.end < self.start {
            return false;
        }

        let continues = (self.start..=self.end).contains(&listed.end) && self.local().find_conflict(listed).is_none();
        continues || !must_continue
    }

    /// Returns whether a later leader has written `list` for another history than that of the recovered metadata.
    fn replaces_recovered_log(&self, list: &SegmentList) -> bool {
        let Some((recovered_epoch, _)) = self.remote.and_then(|remote| remote.recovered_end()) else { return false };

        // The list may end before the first record that shows the difference, which is then only in the log.
        let has_reused_offsets = self.find_reused_offset(EpochHistory::of_list(list)).is_some();
        list.leader_epoch > recovered_epoch && (has_reused_offsets || self.find_recovered_conflict().is_some())
    }
}
