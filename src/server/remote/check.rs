//! Compares the store with the metadata, for `dohle remote check`. Nothing here writes or deletes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use super::sweep::MAX_DIRECTORIES;
use crate::base::ids::{Offset, TopicId};
use crate::metadata::Image;
use crate::metadata::remote::RemoteLog;
use crate::remote::{
    Bucket, ObjectKind, PartitionKey, RemoteError, RemoteSegment, Summary, TOPICS_PREFIX, object_key, partition_prefix,
};

/// The most problems, and the most unknown objects, that are reported for one partition.
const MAX_REPORTS: usize = 100;

/// The most directories of unknown topics that are reported.
const MAX_UNKNOWN_TOPICS: usize = 1_000;

/// How many blocks one request reads.
const BLOCKS_PER_READ: usize = 8;

/// The result of checking one partition.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PartitionCheck {
    /// The number of objects that the remote log needs and that exist, and their total size.
    pub objects: u64,
    pub bytes: u64,
    pub problems: Vec<Problem>,
    /// The keys in the partition's directory that no upload can have written.
    pub unknown: Vec<String>,
}

/// An object that is missing or corrupt, or that could not be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    pub key: String,
    pub problem: String,
    /// The end of the records that need the object. `None` if the store was unavailable.
    pub end: Option<Offset>,
}

/// Checks that the objects that a remote log needs exist and have the right sizes. With `reads_data`, also verifies
/// every byte.
///
/// The keeper deletes objects that a later version has dropped. So if there are problems and the remote log has changed
/// in the meantime, the caller should check the new one.
pub async fn check_partition(bucket: &Bucket, key: PartitionKey, log: RemoteLog, reads_data: bool) -> PartitionCheck {
    check_with_progress(bucket, key, log, reads_data, &AtomicU64::new(0)).await
}

/// Like [`check_partition`], and adds the size of the records to `read_bytes` as it verifies them.
pub async fn check_with_progress(
    bucket: &Bucket,
    key: PartitionKey,
    log: RemoteLog,
    reads_data: bool,
    read_bytes: &AtomicU64,
) -> PartitionCheck {
    let end = log.segments.map(|segments| segments.end);
    let check = PartitionCheck::default();
    let mut checker = Checker { bucket, key, read_bytes, sizes: BTreeMap::new(), end, check };
    if let Err(error) = Box::pin(checker.check_log(log, reads_data)).await {
        checker.end = None;
        checker.report(partition_prefix(key), error.to_string());
    }
    checker.check
}

/// Its methods fail only if the store is unavailable, which ends the check.
struct Checker<'a> {
    bucket: &'a Bucket,
    key: PartitionKey,
    read_bytes: &'a AtomicU64,
    /// The size of each object in the listing, by key.
    sizes: BTreeMap<String, u64>,
    /// The end of the list or the segment that is being checked.
    end: Option<Offset>,
    check: PartitionCheck,
}

impl Checker<'_> {
    async fn check_log(&mut self, log: RemoteLog, reads_data: bool) -> Result<(), RemoteError> {
        let objects = self.bucket.list_partition(self.key).await?;
        for object in objects {
            if object.name.is_some() {
                self.sizes.insert(object.key, object.size);
            } else if self.check.unknown.len() < MAX_REPORTS {
                self.check.unknown.push(object.key);
            }
        }

        let Some((version, segments)) = log.version.zip(log.segments) else { return Ok(()) };
        if !self.has_size(object_key(self.key, version, ObjectKind::List), segments.list.size.into()) {
            return Ok(());
        }
        let list = self.bucket.read_list(self.key, version, segments.list).await;
        let Some(list) = self.note(list)? else { return Ok(()) };

        // T8: a list keeps deleted segments until a later claim, but a trim gives up their damaged objects at once.
        for segment in list.segments.iter().filter(|segment| segment.end > log.start) {
            if self.check.problems.len() >= MAX_REPORTS {
                break;
            }
            self.end = Some(segment.end);
            self.check_segment(segment, reads_data).await?;
        }
        Ok(())
    }

    async fn check_segment(&mut self, segment: &RemoteSegment, reads_data: bool) -> Result<(), RemoteError> {
        let key = self.key;
        let name = |kind| object_key(key, segment.id, kind);
        if self.has_size(name(ObjectKind::Snapshot), segment.snapshot.size.into()) && reads_data {
            let snapshot = self.bucket.read_snapshot(key, segment).await;
            self.note(snapshot)?;
        }

        let has_summary = self.has_size(name(ObjectKind::Summary), segment.summary.size.into());
        let data = (0..segment.data_objects).map(|number| self.find(name(ObjectKind::Data(number))).unwrap_or(0));
        let bytes = data.fold(0, u64::saturating_add);

        // The list has only the total size of the data objects, so only the summary shows which one is wrong.
        if has_summary && (reads_data || bytes != segment.bytes) {
            let summary = self.bucket.read_summary(key, segment).await;
            if let Some(summary) = self.note(summary)? {
                self.check_data(segment, &summary, reads_data).await?;
            }
        }
        Ok(())
    }

    async fn check_data(
        &mut self,
        segment: &RemoteSegment,
        summary: &Summary,
        reads_data: bool,
    ) -> Result<(), RemoteError> {
        let objects: Vec<_> = summary.blocks.chunk_by(|earlier, later| earlier.object == later.object).collect();
        for blocks in objects {
            let object = object_key(self.key, segment.id, ObjectKind::Data(blocks[0].object));
            let expected: u64 = blocks.iter().map(|block| u64::from(block.size)).sum();
            let Some(size) = self.sizes.get(&object).copied() else { continue }; // already reported
            if !self.compare_sizes(object, size, expected) || !reads_data {
                continue;
            }
            for chunk in blocks.chunks(BLOCKS_PER_READ) {
                let read = self.bucket.read_blocks(self.key, segment, chunk).await;
                if self.note(read)?.is_none() {
                    break;
                }
                self.read_bytes.fetch_add(chunk.iter().map(|block| u64::from(block.size)).sum(), Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Counts an object and returns its size, or reports that it is missing.
    fn find(&mut self, object: String) -> Option<u64> {
        let Some(size) = self.sizes.get(&object).copied() else {
            self.report(object, "missing".to_owned());
            return None;
        };
        self.check.objects += 1;
        self.check.bytes = self.check.bytes.saturating_add(size);
        Some(size)
    }

    fn has_size(&mut self, object: String, expected: u64) -> bool {
        self.find(object.clone()).is_some_and(|size| self.compare_sizes(object, size, expected))
    }

    fn compare_sizes(&mut self, object: String, size: u64, expected: u64) -> bool {
        if size != expected {
            self.report(object, format!("corrupt: it has {size} bytes instead of {expected}"));
        }
        size == expected
    }

    /// Reports a damaged object, and returns `None` for it.
    fn note<T>(&mut self, result: Result<T, RemoteError>) -> Result<Option<T>, RemoteError> {
        match result {
            Ok(value) => return Ok(Some(value)),
            Err(RemoteError::Missing(key)) => self.report(key, "missing".to_owned()),
            Err(RemoteError::Corrupt { key, reason }) => self.report(key, format!("corrupt: {reason}")),
            Err(error @ (RemoteError::Unavailable(_) | RemoteError::Undecided(_))) => return Err(error),
        }
        Ok(None)
    }

    fn report(&mut self, key: String, problem: String) {
        if self.check.problems.len() < MAX_REPORTS {
            self.check.problems.push(Problem { key, problem, end: self.end });
        }
    }
}

/// Returns whether a topic exists, can still be restored, or has objects that the keeper has yet to delete.
pub(super) fn is_known_topic(image: &Image, id: TopicId) -> bool {
    image.topics().get(id).is_some() || image.restorable().get(id).is_some() || image.remote().is_purged(id)
}

/// Returns the directories of topics that `image` does not know, which are never deleted (T9). They remain after a loss
/// of metadata, or if an upload arrives after its topic was purged. A topic that is newer than `image` is among them.
pub async fn find_unknown(bucket: &Bucket, image: &Image) -> Result<Vec<String>, RemoteError> {
    let mut names = bucket.list_directories(TOPICS_PREFIX, MAX_DIRECTORIES).await?;
    names.retain(|name| !name.parse().is_ok_and(|id| is_known_topic(image, id)));

    let mut unknown = Vec::new();
    for name in names {
        // A mounted store can keep the directories of deleted objects. A listing with the limit 1 fails if it has more.
        let directory = format!("{TOPICS_PREFIX}{name}/");
        if !bucket.list(&directory, 1).await.is_ok_and(|objects| objects.is_empty()) {
            unknown.push(directory);
        }
        if unknown.len() == MAX_UNKNOWN_TOPICS {
            break;
        }
    }
    Ok(unknown)
}
