//! Deletes the objects that no version of a remote log can name any more (T9).
//!
//! An attempt can be committed only on top of the version that it started from, and its id is greater than that
//! version. So once a version is committed, no attempt with a lower id ever will be. An object with such an id that the
//! version's segment list does not name is therefore garbage for good, and may be deleted after any delay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_util::future::join_all;

use super::backup::contents::EarlierList;
use super::backup::earlier_lists::OldestLists;
use super::backup::files::{self, BACKUPS_PREFIX, BackupFile};
use super::claims::{holds_directory, may_delete};
use crate::base::ids::{MetadataIndex, PartitionIndex, TopicId};
use crate::base::mutants::Mutant;
use crate::metadata::remote::{Checksum, Claim, Ownership, Remote, RemoteLog, RemoteStore, UploadId};
use crate::remote::{Bucket, ObjectKind, OwnerObjects, PartitionKey, RemoteError, RemoteObject, topic_prefix};

/// How many partitions are listed at once. Their listings are all that a sweep holds in memory, apart from one batch.
const CONCURRENT_PARTITIONS: usize = 4;

/// How many objects are deleted after one look at the claims. S3 accepts this many in one request.
const BATCH_SIZE: usize = 1_000;

/// How often the claims are listed before a sweep stops. A listing that overlaps a round can look wrong once.
const OWNER_ATTEMPTS: usize = 3;

/// A changed partition waits one pass for each this many segments, whose objects fill about one page of a listing. A
/// long partition thus costs no more requests per pass than a short one.
const SEGMENTS_PER_PASS: u32 = 100;
const MAX_SKIPPED_PASSES: u32 = 60;

/// The most directories that are listed for one topic, or for all topics.
pub(super) const MAX_DIRECTORIES: usize = 1_000_000;

const KEPT_BACKUPS: usize = 2;

/// The most images that wait for their sweep. One is added in each round, and normally waits for two.
const MAX_BACKLOG: usize = 4;

/// The metadata of the backups that this process has written, oldest first, each with its index.
#[derive(Default)]
pub(super) struct Backlog(VecDeque<(MetadataIndex, Remote)>);

impl Backlog {
    pub fn push(&mut self, index: MetadataIndex, remote: Remote) {
        if self.0.len() < MAX_BACKLOG {
            self.0.push_back((index, remote));
        }
    }

    /// Removes the entries from before `verified_index`, and returns the newest if objects may be deleted. Such an
    /// entry is either shared with every copy of the cluster, or belongs to the copy that has won the directory.
    pub fn take_verified(&mut self, store: &RemoteStore) -> Option<(MetadataIndex, Remote)> {
        let count = self.0.partition_point(|(index, _)| *index < store.verified_index);
        self.0.drain(..count).next_back().filter(|_| store.ownership == Ownership::Sole)
    }
}

/// An order to delete those objects of a partition that are older than `version`, and not in its segment list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Job {
    key: PartitionKey,
    version: UploadId,
    /// `None` if the version has no segment list.
    list: Option<Checksum>,
    /// An older list that the newest backup names. It only ever spares further objects, so the segments of `version`
    /// are safe even if it is not one of that version's predecessors.
    earlier: Option<EarlierList>,
}

impl Job {
    /// Returns the id from which on all objects are spared.
    fn oldest_version(&self) -> UploadId {
        self.earlier.map_or(self.version, |list| list.version)
    }
}

/// Remembers which version of each partition was swept last.
#[derive(Default)]
pub(super) struct Planner {
    partitions: BTreeMap<PartitionKey, Swept>,
}

#[derive(Clone, Copy)]
struct Swept {
    version: UploadId,
    skipped_passes: u32,
}

impl Planner {
    /// Returns the jobs of one pass over `logs`. A new planner returns one for every partition.
    pub fn plan(
        &mut self,
        logs: impl Iterator<Item = (TopicId, PartitionIndex, RemoteLog)>,
        oldest: &OldestLists,
    ) -> Vec<Job> {
        let known = std::mem::take(&mut self.partitions);
        let mut jobs = Vec::new();
        for (topic, index, log) in logs {
            // After a recovery, the leader has yet to choose among the segment lists in the store.
            let Some(version) = log.version.filter(|_| !log.is_recovered()) else { continue };
            let key = (topic, index);
            let earlier = oldest.get(&key).copied().filter(|list| list.version < version);
            let job = Job { key, version, list: log.segments.map(|segments| segments.list), earlier };
            let Some(mut swept) = known.get(&key).copied() else {
                jobs.push(job);
                continue;
            };

            let delay = log.segments.map_or(0, |segments| segments.count / SEGMENTS_PER_PASS).min(MAX_SKIPPED_PASSES);
            let has_changed = swept.version != job.oldest_version();
            if has_changed && swept.skipped_passes >= delay {
                jobs.push(job);
            } else if has_changed {
                swept.skipped_passes += 1;
            }
            self.partitions.insert(key, swept);
        }
        jobs
    }

    pub fn finish(&mut self, jobs: &[Job]) {
        for job in jobs {
            self.partitions.insert(job.key, Swept { version: job.oldest_version(), skipped_passes: 0 });
        }
    }
}

/// Returns whether an object is garbage, given a committed version and the ids of the segments in its list.
fn is_garbage(object: &RemoteObject, version: UploadId, segments: &BTreeSet<UploadId>) -> bool {
    if Mutant::NewerObjectsSwept.is_enabled() && object.name.is_some_and(|(id, _)| id > version) {
        return true;
    }

    // The attempt that wrote a segment also wrote a segment list, which later versions do not need.
    object.name.is_some_and(|(id, kind)| id < version && (matches!(kind, ObjectKind::List) || !segments.contains(&id)))
}

/// A rule that decides from a fresh listing of the claims whether objects may be deleted.
type DeletionRule = fn(&RemoteStore, &OwnerObjects) -> bool;

/// One pass of deletions.
pub(super) struct Sweep<'a> {
    bucket: &'a Bucket,
    /// Returns the latest metadata of the store, or `None` if this node is no longer the keeper or no longer known.
    latest: &'a (dyn Fn() -> Option<RemoteStore> + Sync),
    /// Whether the pass has ended early, because the store is down or this node may no longer delete.
    is_stopped: bool,
    pub deleted_objects: u64,
    /// The claim before which all objects are inherited, and so are kept. The pass ends early if it changes.
    pub inherited_before: Option<Claim>,
    /// The partitions in which the pass has kept inherited garbage, each with the size of the records in it.
    pub kept: BTreeMap<PartitionKey, u64>,
    /// The first failure. A later pass repeats the work that failed.
    pub error: Option<RemoteError>,
}

impl<'a> Sweep<'a> {
    pub fn new(bucket: &'a Bucket, latest: &'a (dyn Fn() -> Option<RemoteStore> + Sync)) -> Self {
        let inherited_before = latest().and_then(|store| store.inherited_before);
        Self {
            bucket,
            latest,
            is_stopped: false,
            deleted_objects: 0,
            inherited_before,
            kept: BTreeMap::new(),
            error: None,
        }
    }

    /// Returns the jobs that are complete. A partition that fails does not hold up the others.
    pub async fn run(&mut self, jobs: &[Job]) -> Vec<Job> {
        let mut complete = Vec::new();
        let mut listed = Vec::new();
        let mut garbage = Vec::new();
        for chunk in jobs.chunks(CONCURRENT_PARTITIONS) {
            if self.is_stopped {
                break;
            }
            let mut searches = Vec::new();
            for job in chunk {
                searches.push(find_garbage(self.bucket, *job));
            }
            let results = join_all(searches).await;
            let failures = results.iter().filter(|result| matches!(result, Err(RemoteError::Unavailable(_)))).count();
            self.is_stopped = failures == CONCURRENT_PARTITIONS;
            for (job, result) in chunk.iter().zip(results) {
                if let Some(objects) = self.note(result) {
                    garbage.extend(self.keep_inherited(job.key, objects));
                    listed.push(*job);
                }
            }

            if garbage.len() >= BATCH_SIZE {
                let batch = std::mem::take(&mut listed);
                if self.delete(&garbage, may_delete).await {
                    complete.extend(batch);
                }
                garbage.clear();
            }
        }
        if !listed.is_empty() && self.delete(&garbage, may_delete).await {
            complete.append(&mut listed);
        }
        complete
    }

    /// Notes the inherited objects among a partition's garbage, and returns the keys of the others.
    fn keep_inherited(&mut self, partition: PartitionKey, garbage: Vec<RemoteObject>) -> Vec<String> {
        let inherited_before = self.inherited_before.filter(|_| !Mutant::InheritedObjectsSwept.is_enabled());
        let mut keys = Vec::new();
        for object in garbage {
            match inherited_before.zip(object.name) {
                Some((claim, (id, kind))) if !claim.has_marked(id) => {
                    let record_bytes = if matches!(kind, ObjectKind::Data(_)) { object.size } else { 0 };
                    let kept = self.kept.entry(partition).or_default();
                    *kept = kept.saturating_add(record_bytes);
                }
                _ => keys.push(object.key),
            }
        }
        keys
    }

    /// Deletes the objects of a topic that was purged at or before the index `purged`. Returns whether all are gone,
    /// apart from inherited ones.
    pub async fn purge(&mut self, topic: TopicId, purged: MetadataIndex) -> bool {
        if self.is_stopped {
            return false;
        }
        let listing = self.bucket.list_directories(&topic_prefix(topic), MAX_DIRECTORIES).await;
        let Some(names) = self.note(listing) else {
            self.is_stopped = true;
            return false;
        };

        // Every attempt began with an image in which the topic still existed.
        let version = UploadId { index: purged, nonce: 0 };
        let indexes = names.iter().filter_map(|name| name.parse().ok()).map(PartitionIndex);
        let jobs: Vec<Job> =
            indexes.map(|index| Job { key: (topic, index), version, list: None, earlier: None }).collect();
        match jobs.is_empty() {
            true => self.delete(&[], may_delete).await,
            false => self.run(&jobs).await.len() == jobs.len(),
        }
    }

    pub async fn delete_old_backups(&mut self) {
        let listing = files::list(self.bucket, BACKUPS_PREFIX).await;
        let Some(mut backups) = self.note(listing) else { return };
        backups.truncate(backups.len().saturating_sub(KEPT_BACKUPS));
        if let Some(claim) = self.inherited_before {
            let first_own = BackupFile::name_prefix(claim.number, MetadataIndex(0));
            backups.retain(|backup| backup.name >= first_own);
        }
        let old: Vec<String> = backups.iter().map(|backup| backup.key(BACKUPS_PREFIX)).collect();
        if !old.is_empty() {
            self.delete(&old, holds_directory).await;
        }
    }

    /// Deletes objects that have just been listed, and returns whether it did. It looks at the claims even if there are
    /// none, because a directory that is not mounted seems to have no garbage.
    async fn delete(&mut self, keys: &[String], rule: DeletionRule) -> bool {
        let mut rest = keys;
        loop {
            if self.is_stopped || !self.is_allowed(rule).await {
                self.is_stopped = true;
                return false;
            }
            let (batch, later) = rest.split_at(rest.len().min(BATCH_SIZE));
            if !batch.is_empty() {
                let deleted = self.bucket.delete(batch).await;
                if self.note(deleted).is_none() {
                    return false;
                }
                self.deleted_objects += batch.len() as u64;
            }
            if later.is_empty() {
                return true;
            }
            rest = later;
        }
    }

    async fn is_allowed(&mut self, rule: DeletionRule) -> bool {
        for _ in 0..OWNER_ATTEMPTS {
            let listing = self.bucket.read_owner().await;
            let Some(owner) = self.note(listing) else { return false };
            let Some(store) = (self.latest)() else { return false };
            if rule(&store, &owner) && store.inherited_before == self.inherited_before {
                return true;
            }
        }
        false
    }

    fn note<T>(&mut self, result: Result<T, RemoteError>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                self.error.get_or_insert(error);
                None
            }
        }
    }
}

/// Returns a partition's garbage. It fails if a segment list is damaged, so that older lists remain.
async fn find_garbage(bucket: &Bucket, job: Job) -> Result<Vec<RemoteObject>, RemoteError> {
    let current = job.list.map(|checksum| (job.version, checksum));
    let earlier = job.earlier.map(|list| (list.version, list.checksum));
    let mut segments = BTreeSet::new();
    for (version, checksum) in current.into_iter().chain(earlier) {
        let list = bucket.read_list(job.key, version, checksum).await?;
        segments.extend(list.segments.iter().map(|segment| segment.id));
    }
    let objects = bucket.list_partition(job.key).await?;
    let garbage = objects.into_iter().filter(|object| is_garbage(object, job.oldest_version(), &segments));
    Ok(garbage.collect())
}
