//! Finds a segment list in the store that the metadata has lost, for example in a disaster recovery.
//!
//! Nothing shows whether such a list was ever committed, and that does not matter. It names only records that were
//! committed in the partition (T3), and its objects were written before it (T1).
//!
//! The exception is a list of another copy of the cluster. It is passed over if its records disagree with this
//! cluster's (T6), or if a takeover rejects it (T8). The search fails, and so waits for an operator, if the list would
//! delete records, or if two copies have run and nothing shows which one wrote it.

use std::ops::Range;
use std::sync::Arc;

use tokio::time::timeout;
use tracing::warn;

use super::agreement::{Agreement, DISK_TIMEOUT, LocalBatches, compare_lists, compare_with_log};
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
    /// The store no longer has the list that the metadata names. The records now begin at `start`.
    Deleted {
        start: Offset,
    },
}

/// Returns the saved start, if it deletes records that a recovered partition would serve. Takes the partition lock.
pub(crate) fn find_missed_deletion(partition: &Partition) -> Option<Offset> {
    let history = LogHistory::of(partition);
    let remote = history.remote.filter(|remote| remote.is_recovered())?;

    // A placeholder is dropped in favour of the local log, unless the store has a list.
    let current_start = if remote.is_placeholder() { history.start } else { remote.start };
    let mut start = history.known_start(&[]);

    // Records that an operator has given up stay readable until their removal, but outdated ones must not.
    if remote.skips_store() && remote.version.is_some_and(|version| history.saved_start.outdates(version)) {
        start = start.max(history.local_start_as_leader(remote));
    }
    (start > current_start).then_some(start)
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
    let known_start = history.known_start(newer.as_ref().map_or(&[][..], |(list, _)| &list.epochs));

    // `served` is the remote log whose records clients could read once the recovery has ended.
    let (found, served) = match (newer, history.start_without_list().filter(|_| listed_end.is_none())) {
        (None, Some(start)) => (RecoveredList::Deleted { start }, None),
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
             gone for good"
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
    let saved_start = history.limit_saved_start(&list.epochs);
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

/// Runs `read` on a worker, because a hung write can hold the partition lock.
async fn read_replica<T: Send + 'static>(
    partition: &Arc<Partition>,
    read: impl FnOnce(&Partition) -> T + Send + 'static,
) -> Result<T, RemoteError> {
    let replica = Arc::clone(partition);
    let worker = partition.export_worker();
    let result = timeout(DISK_TIMEOUT, worker.call(move || read(&replica))).await;
    result.map_err(|_| RemoteError::Unavailable("the partition's disk does not respond".to_owned()))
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
        if verdict == ListVerdict::Rejected || !history.accepts(&list, segments.end, must_continue) {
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

    let Some(best) = best else { return Ok(None) };
    check_harmless(key, &best, history)?;
    Ok(Some((best.list, best.segments)))
}

/// Fails if adopting a list could do harm, in case another copy of the cluster has written it (T6).
fn check_harmless(key: PartitionKey, candidate: &Candidate, history: &LogHistory) -> Result<(), RemoteError> {
    let Candidate { list, segments, local, verdict } = candidate;
    let start = history.known_start(&[]);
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

    /// Returns the offset before which this cluster is known to have deleted all records of the local log, and of a
    /// segment list with these epochs.
    fn known_start(&self, list_epochs: &[EpochStart]) -> Offset {
        let Some(remote) = self.remote else { return self.start };

        // Metadata that has later records is more recent than the saved start.
        if remote.segments.is_some_and(|segments| segments.last_epoch > self.saved_start.leader_epoch) {
            return remote.start;
        }
        self.limit_saved_start(list_epochs).max(remote.firm_start())
    }

    /// Lowers the saved start to the first record of a later epoch, because that was written after the deletion.
    fn limit_saved_start(&self, list_epochs: &[EpochStart]) -> Offset {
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

    /// Returns where the log will start once it leads. If it ends before the remote end, it is restarted there (T6).
    fn local_start_as_leader(&self, remote: RemoteLog) -> Offset {
        if self.end < remote.end() { remote.end() } else { self.start }
    }

    /// Returns the start that the partition has if it gives up the segment list that the metadata names.
    fn start_without_list(&self) -> Option<Offset> {
        let remote = self.remote.filter(|remote| remote.segments.is_some())?;

        // Switching tiering off keeps the local records.
        Some(self.local_start_as_leader(remote).clamp(remote.start, remote.end()))
    }

    /// Returns whether `list`, whose segments end at `end`, can become the remote log of this log.
    fn accepts(&self, list: &SegmentList, end: Offset, must_continue: bool) -> bool {
        // The remote end never falls, but the start may have passed it since the list was written.
        let committed_end = self.remote.and_then(|remote| remote.segments).map(|segments| segments.end);
        if Some(end) < committed_end || (must_continue && !(self.start..=self.end).contains(&end)) {
            return false;
        }

        // Only a deletion moves the local start past the remote end (T4). Such a list has no record that would be worth
        // switching tiering on.
        if !self.is_enabled && end < self.start {
            return false;
        }

        // Two logs that have the same epoch at an offset match up to there, so the last common offset decides.
        let last = end.min(self.end).plus(-1);
        let ours = self.epochs.iter().rfind(|entry| entry.start <= last).filter(|_| last >= self.start);
        let matches = ours.zip(list.epoch_at(last)).is_none_or(|(ours, theirs)| ours.epoch == theirs);

        // Where they differ, the later leader is right. A log that has missed the list's writer must give way (T6).
        let is_outdated = self.epochs.last().is_some_and(|entry| entry.epoch < list.leader_epoch);
        matches || (is_outdated && !must_continue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{MetadataIndex, NodeId, PartitionIndex, TopicId, Uuid};
    use crate::base::object_store::tests::MemoryStore;
    use crate::metadata::remote::{Checksum, LogRecovery, RemoteRecord, RemoteStore};
    use crate::metadata::saved_start::TieringPhase;
    use crate::metadata::{Image, MetadataRecord};
    use crate::record::{Batch, BatchBuilder, BatchHeader};
    use crate::remote::{GENERATION_SIZE, RemoteSegment, SegmentWriter, claim_key, fork_key};

    impl LocalBatches for Vec<Batch> {
        fn read_header(&self, offset: Offset) -> impl Future<Output = Result<Option<BatchHeader>, RemoteError>> + Send {
            let header = self.iter().map(|batch| *batch.header()).find(|header| header.next_offset() > offset);
            std::future::ready(Ok(header))
        }
    }

    /// Returns a batch of one record in epoch 3 for each character, from offset 0 on.
    fn batches(values: &str) -> Vec<Batch> {
        let build = |(value, offset): (u8, i64)| {
            let mut batch = BatchBuilder::new().record(WallMillis(0), None, Some(&[value][..]), &[]).build();
            batch.assign(Offset(offset), LeaderEpoch(3));
            batch
        };
        values.bytes().zip(0..).map(build).collect()
    }

    /// Uploads these records as one segment, and writes a list of it.
    async fn upload(bucket: &Bucket, index: u64, values: &str) {
        let version = UploadId { index: MetadataIndex(index), nonce: 1 };
        let mut writer = SegmentWriter::new(bucket, KEY, version, Offset(0));
        let bytes: Vec<u8> = batches(values).iter().flat_map(Batch::parts).flat_map(|part| part.to_vec()).collect();
        writer.write(bytes.into()).await.unwrap();
        let segment = writer.finish(Offset(values.len() as i64), WallMillis(0), Vec::new(), &[]).await.unwrap();
        let written =
            SegmentList::next(None, version, LeaderEpoch(3), Offset(0), Some((segment, &epochs(&[(3, 0)])[..])));
        bucket.write_list(KEY, &written).await.unwrap();
    }

    #[tokio::test]
    async fn a_list_is_adopted_only_if_its_records_agree() {
        // The original has written the list with index 7, and a clone all later ones.
        for (case, cloned, (start, values), is_committed, expected) in [
            ("the log contradicts the clone", "abXYZ", (0, "abc"), false, Ok(Some(7))),
            ("the log contradicts both", "abXYZ", (0, "abQ"), false, Ok(None)),
            ("the log continues the original", "abX", (3, "abcde"), false, Ok(Some(7))),
            ("the metadata contradicts the clone", "abXYZ", (4, "abcd"), true, Ok(None)),
            ("the log ends before the conflict", "abXYZ", (0, "ab"), false, Err(true)),
            ("the log is empty", "abXYZ", (0, ""), false, Err(true)),
            ("the records are the same", "abcde", (0, "abc"), false, Ok(Some(29))),
        ] {
            let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
            upload(&bucket, 7, "abcd").await;
            for index in 20..30 {
                upload(&bucket, index, cloned).await;
            }

            let version = Some(UploadId { index: MetadataIndex(7), nonce: 1 });
            let remote = is_committed.then(|| RemoteLog { version, ..RemoteLog::default() });
            let log = LogHistory { remote, ..history(start, values.len() as i64, &[(3, start)]) };
            let objects = bucket.list_partition(KEY).await.unwrap();
            let chosen = choose_list(&bucket, KEY, objects, Takeovers::default(), &log, &batches(values), false).await;
            let adopted = chosen.map(|found| found.map(|(list, _)| list.version.index.0));
            let adopted = adopted.map_err(|error| error.to_string().contains("two copies of the cluster"));
            assert_eq!(adopted, expected, "{case}");
        }
    }

    fn epochs(entries: &[(i32, i64)]) -> Vec<EpochStart> {
        entries.iter().map(|(epoch, start)| EpochStart { epoch: LeaderEpoch(*epoch), start: Offset(*start) }).collect()
    }

    /// Returns a list from offset 20 to 100, in which epoch 3 follows epoch 1 at offset 60.
    fn list() -> SegmentList {
        let id = UploadId { index: MetadataIndex(7), nonce: 1 };
        let segment = RemoteSegment {
            id,
            base: Offset(20),
            end: Offset(100),
            bytes: 1,
            data_objects: 1,
            max_timestamp: None,
            retention_timestamp: WallMillis(0),
            summary: Checksum::default(),
            snapshot: Checksum::default(),
        };
        let epochs = epochs(&[(1, 20), (3, 60)]);
        SegmentList {
            version: id,
            leader_epoch: LeaderEpoch(3),
            claim: 1,
            start: Offset(20),
            epochs,
            segments: vec![segment],
        }
    }

    fn history(start: i64, end: i64, entries: &[(i32, i64)]) -> LogHistory {
        let epochs = epochs(entries);
        let saved_start = SavedStart::default();
        LogHistory { start: Offset(start), end: Offset(end), epochs, remote: None, saved_start, is_enabled: true }
    }

    #[tokio::test]
    async fn a_corrupt_list_is_passed_over_only_for_a_later_one() {
        let key = (TopicId(Uuid([1; 16])), PartitionIndex(0));
        for (index, is_passed_over) in [(6, true), (7, false), (8, false)] {
            let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
            bucket.write_list(key, &list()).await.unwrap();
            let name = object_key(key, UploadId { index: MetadataIndex(index), nonce: 0 }, ObjectKind::List);
            bucket.put(&name, bytes::Bytes::from_static(b"no segment list")).await.unwrap();

            let objects = bucket.list_partition(key).await.unwrap();
            let chosen =
                choose_list(&bucket, key, objects, Takeovers::default(), &history(20, 20, &[]), &batches(""), false)
                    .await;
            let adopted = chosen.ok().map(|found| found.map(|(list, _)| list));
            assert_eq!(adopted, is_passed_over.then(|| Some(list())), "index {index}");
        }
    }

    const KEY: PartitionKey = (TopicId(Uuid([1; 16])), PartitionIndex(0));

    /// Writes a list with this index under this claim, and returns a remote log that names it.
    async fn write_list(bucket: &Bucket, index: u64, claim: u64) -> RemoteLog {
        let version = UploadId { index: MetadataIndex(index), nonce: 1 };
        let written = SegmentList { version, claim, ..list() };
        let segments = Some(bucket.write_list(KEY, &written).await.unwrap());
        RemoteLog { version: Some(version), segments, ..RemoteLog::default() }
    }

    async fn write_takeover(bucket: &Bucket, number: u64, log: RemoteLog) {
        let mut image = Image::default();
        let partition =
            crate::metadata::partitions::Partition { replicas: [NodeId(1)].into(), state: Default::default() };
        for record in [
            MetadataRecord::TopicCreated { topic: KEY.0, name: "orders".to_owned() },
            MetadataRecord::PartitionsCreated { topic: KEY.0, first: KEY.1, partitions: vec![partition] },
            MetadataRecord::Remote(RemoteRecord::LogsChanged { topic: KEY.0, logs: vec![(KEY.1, Some(log))] }),
        ] {
            image.apply(MetadataIndex(1), &record);
        }
        bucket.write_takeover(number, 1, &image).await.unwrap();
    }

    async fn write_claim(bucket: &Bucket, number: u64) {
        bucket.put(&claim_key(number, 1), bytes::Bytes::from_static(b"claim")).await.unwrap();
    }

    /// Returns the index of the list that a leader without any metadata adopts.
    async fn adopt(bucket: &Bucket) -> Result<Option<u64>, RemoteError> {
        let objects = bucket.list_partition(KEY).await?;
        let takeovers = Takeovers::of(&bucket.read_owner().await?, None);
        let chosen = choose_list(bucket, KEY, objects, takeovers, &history(20, 20, &[]), &batches(""), false).await?;
        Ok(chosen.map(|(list, _)| list.version.index.0))
    }

    #[tokio::test]
    async fn a_list_that_a_takeover_has_given_up_is_not_adopted() {
        let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
        let original = write_list(&bucket, 7, 1).await;
        let cloned = write_list(&bucket, 50, 1).await;
        write_takeover(&bucket, 100, original).await;
        assert_eq!(adopt(&bucket).await, Ok(Some(50)), "the claim has not been written");
        write_claim(&bucket, 100).await;
        assert_eq!(adopt(&bucket).await, Ok(Some(7)));

        write_list(&bucket, 60, 2).await;
        assert_eq!(adopt(&bucket).await, Ok(Some(7)), "a frozen clone has written a list");
        write_list(&bucket, 8, 100).await;
        assert_eq!(adopt(&bucket).await, Ok(Some(8)), "the original has uploaded again");

        write_takeover(&bucket, 200, RemoteLog::UNKNOWN).await;
        write_claim(&bucket, 200).await;
        assert_eq!(adopt(&bucket).await, Ok(Some(8)), "a recovered cluster has claimed before its search");
        let recovery = Some(LogRecovery { skips_store: true, ..LogRecovery::default() });
        write_takeover(&bucket, 250, RemoteLog { recovery, ..RemoteLog::default() }).await;
        write_claim(&bucket, 250).await;
        assert_eq!(adopt(&bucket).await, Ok(None), "the operator has given up the remote records");
        write_takeover(&bucket, 300, cloned).await;
        write_claim(&bucket, 300).await;
        assert_eq!(adopt(&bucket).await, Ok(Some(50)), "the operator has chosen the clone after all");

        let damaged = "owner/takeover-00000000000000000400-0000000000000001";
        bucket.put(damaged, bytes::Bytes::from_static(b"no takeover")).await.unwrap();
        write_claim(&bucket, 400).await;
        assert!(matches!(adopt(&bucket).await, Err(RemoteError::Corrupt { .. })));
    }

    #[tokio::test]
    async fn a_disputed_list_is_not_adopted_until_an_operator_decides() {
        let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
        let fork = fork_key(2, 1);
        let text = bytes::Bytes::from_static(b"fork");
        let log = write_list(&bucket, 7, 3).await;
        bucket.put(&fork, text.clone()).await.unwrap();
        assert!(adopt(&bucket).await.unwrap_err().to_string().contains(&fork));
        bucket.delete(std::slice::from_ref(&fork)).await.unwrap();
        assert_eq!(adopt(&bucket).await, Ok(Some(7)), "the operator has deleted the marker");

        bucket.put(&fork, text).await.unwrap();
        write_takeover(&bucket, GENERATION_SIZE, RemoteLog::UNKNOWN).await;
        write_claim(&bucket, GENERATION_SIZE).await;
        assert!(adopt(&bucket).await.unwrap_err().to_string().contains(&fork), "a claim of a waiting cluster");
        write_takeover(&bucket, 2 * GENERATION_SIZE, log).await;
        write_claim(&bucket, 2 * GENERATION_SIZE).await;
        assert_eq!(adopt(&bucket).await, Ok(Some(7)), "a takeover has kept the list");
        write_list(&bucket, 8, 2 * GENERATION_SIZE).await;
        assert_eq!(adopt(&bucket).await, Ok(Some(8)), "the chosen copy has uploaded again");
    }

    #[tokio::test]
    async fn a_list_that_deletes_records_is_adopted_only_if_an_operator_has_accepted_it() {
        // The list starts at offset 20, and has claim 3. The store has no fork marker.
        let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
        write_list(&bucket, 7, 3).await;
        let store = RemoteStore::created(NodeId(1), "cluster", 1, MetadataIndex(1));
        let accepting = |accepted_before| RemoteStore { accepted_before, ..store.clone() };
        for (case, start, store, is_adopted) in [
            ("the metadata has the same start", 20, accepting(0), true),
            ("the metadata has an earlier start", 19, accepting(0), false),
            ("the operator has accepted the list", 0, accepting(4), true),
            ("the list is newer than the acceptance", 0, accepting(3), false),
            ("another recovery has followed", 0, accepting(4).surrendered(), false),
        ] {
            // Local retention may have moved the local start, so that proves no deletion.
            let remote = Some(RemoteLog { start: Offset(start), ..RemoteLog::default() }.recovered());
            let log = LogHistory { remote, ..history(100, 100, &[]) };
            let objects = bucket.list_partition(KEY).await.unwrap();
            let takeovers = Takeovers::of(&bucket.read_owner().await.unwrap(), Some(&store));
            match choose_list(&bucket, KEY, objects, takeovers, &log, &batches(""), false).await {
                Ok(chosen) => assert!(is_adopted && chosen.is_some(), "{case}"),
                Err(error) => assert!(!is_adopted && error.to_string().contains("--adopt-uploads"), "{case}: {error}"),
            }
        }
    }

    #[test]
    fn visible_records_from_before_a_compaction_need_an_operators_decision() {
        // The list has the index 7.
        let segments = Some(RemoteSegments { end: Offset(100), ..RemoteSegments::default() });
        for (case, outdated_before, start, is_accepted, must_wait) in [
            ("the topic was never compacted", 0, 0, false, false),
            ("the list is newer", 6, 0, false, false),
            ("the list is older", 8, 0, false, true),
            ("its records are deleted", 8, 100, false, false),
            ("the operator has accepted it", 8, 0, true, false),
        ] {
            let log = RemoteLog { start: Offset(start), version: Some(list().version), segments, ..RemoteLog::UNKNOWN };
            let saved_start = SavedStart::NONE.outdating(MetadataIndex(outdated_before));
            assert_eq!(describe_outdated(KEY, log, saved_start, is_accepted).is_some(), must_wait, "{case}");
        }
    }

    #[test]
    fn deleted_segments_are_given_up_but_no_local_record_is() {
        let version = list().version;
        let segments = Some(RemoteSegments { end: Offset(100), ..RemoteSegments::default() });
        let remote = Some(RemoteLog { start: Offset(20), version: Some(version), segments, ..RemoteLog::default() });
        for (case, (start, end), expected) in [
            ("the log has some of the records", (60, 120), 60),
            ("the log has deleted records", (0, 120), 20),
            ("the log starts later", (110, 120), 100),
            ("the log is too short", (60, 90), 100),
        ] {
            let log = LogHistory { remote, ..history(start, end, &[]) };
            assert_eq!(log.start_without_list(), Some(Offset(expected)), "{case}");
        }

        // The segments are of no use without their list.
        let log = LogHistory { remote, ..history(60, 120, &[]) };
        for (kind, expected) in [(ObjectKind::List, Some(Offset(100))), (ObjectKind::Summary, None)] {
            let objects = [RemoteObject { key: String::new(), size: 1, name: Some((version, kind)) }];
            assert_eq!(log.find_listed_end(&objects), expected);
        }
    }

    #[test]
    fn records_are_missing_unless_the_store_or_the_log_has_them_or_they_are_known_as_deleted() {
        let segments = Some(RemoteSegments { end: Offset(100), ..RemoteSegments::default() });
        let listed = RemoteLog { start: Offset(20), segments, ..RemoteLog::default() }.recovered();
        let unlisted = RemoteLog { segments: None, ..listed };
        let tiered = |offset| SavedStart { offset: Offset(offset), tiering: TieringPhase::Active, ..SavedStart::NONE };
        let untiered = SavedStart::after_tiering(LeaderEpoch(0), Offset(10));
        for (case, remote, saved_start, local, stored_end, expected) in [
            ("the store has the list", listed, tiered(20), 60..600, Some(100), None),
            ("the list is gone", listed, tiered(20), 60..600, None, Some(20..60)),
            ("the log has its records", listed, tiered(20), 20..600, None, None),
            ("the log is lost too", listed, SavedStart::default(), 0..0, None, Some(20..100)),
            ("the disk knows that they were deleted", listed, tiered(150), 150..600, None, None),
            ("later uploads are gone too", listed, tiered(150), 500..600, None, Some(150..500)),
            ("only later uploads are gone", listed, tiered(20), 500..600, Some(100), Some(100..500)),
            ("the metadata has no list", unlisted, SavedStart::default(), 500..600, None, Some(20..500)),
            ("only the disk knows of tiering", RemoteLog::UNKNOWN, tiered(10), 500..600, None, Some(10..500)),
            ("the topic may not be tiered", RemoteLog::UNKNOWN, untiered, 500..600, None, None),
        ] {
            let log = LogHistory { remote: Some(remote), saved_start, ..history(local.start, local.end, &[]) };
            let missing = log.find_missing_records(log.known_start(&[]), stored_end.map(Offset));
            assert_eq!(missing.map(|range| range.start.0..range.end.0), expected, "{case}");
        }
    }

    #[test]
    fn a_saved_start_deletes_no_record_of_a_later_epoch() {
        let saved_start =
            SavedStart { tiering: TieringPhase::Active, ..SavedStart::after_tiering(LeaderEpoch(3), Offset(50)) };
        let listed = |epoch| {
            let segments = Some(RemoteSegments { last_epoch: LeaderEpoch(epoch), ..RemoteSegments::default() });
            RemoteLog { start: Offset(10), segments, ..RemoteLog::default() }.recovered()
        };
        let applied = RemoteLog { start: Offset(50), ..RemoteLog::UNKNOWN };
        for (case, remote, local, list, expected) in [
            ("the later records follow the deleted ones", listed(3), history(0, 90, &[(1, 0), (8, 60)]), 60, 50),
            ("the log has reused offsets", RemoteLog::UNKNOWN, history(0, 90, &[(1, 0), (8, 40)]), 60, 40),
            ("only the list has them", RemoteLog::UNKNOWN, history(80, 90, &[(8, 80)]), 40, 40),
            ("the start was applied before the search", applied, history(0, 45, &[(1, 0)]), 40, 40),
            ("the metadata is more recent", listed(8), history(80, 90, &[(8, 80)]), 60, 10),
        ] {
            let log = LogHistory { remote: Some(remote), saved_start, ..local };
            assert_eq!(log.known_start(&epochs(&[(1, 0), (8, list)])), Offset(expected), "{case}");
        }
    }

    #[test]
    fn a_list_is_adopted_unless_a_later_leader_has_contradicted_it() {
        let committed = RemoteSegments { end: Offset(110), ..RemoteSegments::default() };
        let remote = Some(RemoteLog { segments: Some(committed), ..RemoteLog::default() });
        let untiered = |start: i64| LogHistory { is_enabled: false, ..history(start, 120, &[(4, start)]) };
        for (case, log, expected) in [
            ("contains it", history(0, 120, &[(1, 0), (3, 60), (4, 100)]), [true, true]),
            ("starts at its end", history(100, 120, &[(4, 100)]), [true, true]),
            ("is a prefix", history(0, 50, &[(1, 0)]), [true, false]),
            ("is empty", history(0, 0, &[]), [true, false]),
            ("ends before it", history(0, 10, &[(0, 0)]), [true, false]),
            ("starts after it", history(110, 120, &[(4, 110)]), [true, false]),
            ("is not tiered and starts at its end", untiered(100), [true, true]),
            ("is not tiered and starts after it", untiered(110), [false, false]),
            ("has missed a leader", history(0, 120, &[(1, 0), (2, 60)]), [true, false]),
            ("is shorter and has missed a leader", history(0, 70, &[(1, 0)]), [true, false]),
            ("has replaced its records", history(0, 120, &[(1, 0), (4, 60)]), [false, false]),
            ("has won an election since", history(0, 120, &[(1, 0), (4, 120)]), [false, false]),
            ("has a longer remote log", LogHistory { remote, ..history(100, 120, &[(4, 100)]) }, [false, false]),
        ] {
            let accepted = [false, true].map(|must_continue| log.accepts(&list(), Offset(100), must_continue));
            assert_eq!(accepted, expected, "the log {case}");
        }
    }
}
