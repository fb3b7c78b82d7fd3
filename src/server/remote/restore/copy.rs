//! Copies remote segments from the source's directory to this cluster's.
//!
//! Every block is verified as it is read. The copies get upload ids of this cluster, because the keeper compares ids
//! with indexes of its own metadata (T9). It deletes nothing of a topic that does not exist yet.
//!
//! A segment list is written from time to time, although nothing commits it. The next attempt finds in it the segments
//! that it need not copy again.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use tokio::sync::watch;
use tokio::time::sleep;

use super::segments::select_segments;
use super::source::{Source, explain_damage};
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, MetadataIndex, Offset, TopicId};
use crate::grpc::admin::RestoreProgress;
use crate::log::EpochStart;
use crate::metadata::remote::{RemoteLog, UploadId};
use crate::remote::{
    Bucket, ObjectKind, PartitionKey, RemoteError, RemoteObject, RemoteSegment, SegmentList, SegmentWriter,
};
use crate::server::remote::backup::contents::BackedUpLog;
use crate::server::remote::backup::earlier_lists::Needs;

/// The partitions that are copied at once. Each holds two data objects in memory.
const MAX_CONCURRENT_COPIES: usize = 8;

/// The bytes after which a partition's progress is saved.
const SAVE_INTERVAL_BYTES: u64 = 256 << 20;

/// The attempts in a row that may fail without any progress. The pause between them starts at a second, and doubles.
const MAX_FAILURES: u32 = 6;

/// The remote log of each partition that has been copied.
pub(super) type CopiedLogs = BTreeMap<PartitionKey, RemoteLog>;

pub(super) struct Copier<'a> {
    pub source: &'a Source,
    pub target: &'a Bucket,
    /// An index that this cluster's metadata had reached when the attempt began.
    pub index: MetadataIndex,
    pub needs: &'a Needs,
    /// Whether deleted records that a group needs may be left out if they are damaged.
    pub accepts_loss: bool,
    pub progress: &'a watch::Sender<RestoreProgress>,
}

/// The state of one partition's copy.
struct PartitionCopy {
    key: PartitionKey,
    /// The id that was used last. It is `None` until the objects of earlier attempts have been listed.
    last_id: Option<UploadId>,
    random: u64,
    /// The segments that this cluster's directory has, by their base offsets.
    copied: BTreeMap<Offset, RemoteSegment>,
    /// The number of segments that this attempt has copied.
    written: usize,
}

impl Copier<'_> {
    /// Copies every partition of these topics of the first backup.
    pub(super) async fn copy_topics(&self, topics: &[TopicId], random: u64) -> Result<CopiedLogs, HintedError> {
        let catalog = &self.source.first.backup.catalog;
        let lists = topics.iter().flat_map(|id| catalog.topics[id].lists());
        let total_bytes = lists.fold(0_u64, |total, list| total.saturating_add(list.bytes));
        self.progress.send_modify(|progress| progress.total_bytes = total_bytes);

        let mut keys: Vec<PartitionKey> = Vec::new();
        for id in topics {
            keys.extend(catalog.topics[id].logs.keys().map(|index| (*id, *index)));
        }
        let copy = |key: PartitionKey| Box::pin(async move { (key, self.copy_partition(key, random).await) });
        let mut copies = stream::iter(keys).map(copy).buffer_unordered(MAX_CONCURRENT_COPIES);
        let mut logs = CopiedLogs::new();
        while let Some((key, result)) = copies.next().await {
            let name = &catalog.topics[&key.0].name;
            logs.insert(key, result.map_err(|error| error.with_context(format!("failed to copy {name}-{}", key.1)))?);
        }
        Ok(logs)
    }

    async fn copy_partition(&self, key: PartitionKey, random: u64) -> Result<RemoteLog, HintedError> {
        let mut copy = PartitionCopy { key, last_id: None, random, copied: BTreeMap::new(), written: 0 };
        let mut need = self.needs.get(&key).copied();
        let mut failures = 0;
        loop {
            let log = self.find_log(key)?;
            let written = copy.written;
            let mut error = match Box::pin(self.copy_log(&mut copy, &log, need)).await {
                Ok(copied) => return Ok(copied),
                Err(error) => error,
            };
            failures = if copy.written > written { 1 } else { failures + 1 };

            if matches!(error, RemoteError::Missing(_)) {
                let refreshed = Box::pin(self.source.refresh()).await;
                if failures < MAX_FAILURES && self.find_log(key)? != log {
                    continue;
                }
                error = refreshed.err().unwrap_or(error);
            }
            if !matches!(error, RemoteError::Unavailable(_)) {
                let has_deleted_records = need.take().is_some_and(|need| need < log.start);
                if has_deleted_records && self.accepts_loss {
                    continue;
                }
                let name = &self.source.first.backup.catalog.topics[&key.0].name;
                return Err(explain_damage(error, name, has_deleted_records));
            }
            if failures >= MAX_FAILURES {
                return Err(HintedError::from(error).with_hint("run the command again to continue"));
            }
            sleep(Duration::from_secs(1 << (failures - 1))).await;
        }
    }

    /// Returns a partition's log in the newest backup that has been read. It ends no earlier than in the first one,
    /// which the offsets rely on.
    fn find_log(&self, (topic, index): PartitionKey) -> Result<BackedUpLog, HintedError> {
        let first_end = self.source.first.backup.catalog.topics[&topic].logs[&index].end;
        let latest = self.source.latest();
        let log = latest.backup.catalog.log((topic, index)).cloned();
        log.filter(|log| log.end >= first_end).ok_or_else(|| {
            HintedError::new("the source has just given up these records").with_hint("run the command again")
        })
    }

    async fn copy_log(
        &self,
        copy: &mut PartitionCopy,
        log: &BackedUpLog,
        need: Option<Offset>,
    ) -> Result<RemoteLog, RemoteError> {
        let selected = Box::pin(select_segments(&self.source.bucket, copy.key, log, need)).await?;
        let Some(list) = selected else { return Ok(RemoteLog { start: log.start, ..RemoteLog::default() }) };
        if copy.last_id.is_none() {
            Box::pin(self.resume(copy)).await?;
        }

        let start = list.start;
        let mut segments = Vec::new();
        let mut unsaved_bytes = 0;
        for original in &list.segments {
            if let Some(copied) = copy.copied.get(&original.base).filter(|copied| is_copy_of(copied, original)) {
                segments.push(*copied);
                continue;
            }
            if unsaved_bytes >= SAVE_INTERVAL_BYTES {
                let saved = build_list(copy.next_id(), start, &list.epochs, segments.clone());
                self.target.write_list(copy.key, &saved).await?;
                unsaved_bytes = 0;
            }
            let id = copy.next_id();
            let copied = Box::pin(self.copy_segment(copy.key, original, id)).await?;
            copy.copied.insert(copied.base, copied);
            copy.written += 1;
            segments.push(copied);
            unsaved_bytes += copied.bytes;
            self.count(copied.bytes);
        }

        let list = build_list(copy.next_id(), start, &list.epochs, segments);
        let segments = Some(self.target.write_list(copy.key, &list).await?);
        Ok(RemoteLog { start, version: Some(list.version), segments, ..RemoteLog::default() })
    }

    /// Finds the segments that earlier attempts have copied, and chooses ids above theirs.
    async fn resume(&self, copy: &mut PartitionCopy) -> Result<(), RemoteError> {
        let mut objects = self.target.list_partition(copy.key).await?;
        objects.retain(|object| object.name.is_some_and(|(id, _)| id.index <= self.index));

        let is_list = |object: &&RemoteObject| matches!(object.name, Some((_, ObjectKind::List)));
        if let Some(newest) = objects.iter().rfind(is_list) {
            match self.target.read_uncommitted_list(copy.key, newest).await {
                Ok((list, _)) => {
                    let sizes = BTreeMap::from_iter(objects.iter().filter_map(|it| Some((it.name?, it.size))));
                    for segment in list.segments.into_iter().filter(|segment| is_complete(segment, &sizes)) {
                        self.count(segment.bytes);
                        copy.copied.insert(segment.base, segment);
                    }
                }
                Err(error @ RemoteError::Unavailable(_)) => return Err(error),
                Err(_) => {} // everything is copied again
            }
        }

        // The committed list must be the newest, because a leader adopts the newest after a recovery of the metadata.
        // The random step keeps the names apart from those of a request that has yet to arrive (T1).
        let ids = objects.iter().filter_map(|object| object.name).map(|(id, _)| id);
        let nonce = match ids.filter(|id| id.index == self.index).max() {
            Some(newest) => newest.nonce.saturating_add(copy.random >> 24),
            None => copy.random >> 2,
        };
        copy.last_id = Some(UploadId { index: self.index, nonce });
        Ok(())
    }

    async fn copy_segment(
        &self,
        key: PartitionKey,
        original: &RemoteSegment,
        id: UploadId,
    ) -> Result<RemoteSegment, RemoteError> {
        let summary = self.source.bucket.read_summary(key, original).await?;
        let mut writer = SegmentWriter::new(self.target, key, id, original.base);
        for blocks in summary.blocks.chunk_by(|earlier, later| earlier.object == later.object) {
            for batches in self.source.bucket.read_blocks(key, original, blocks).await? {
                writer.write(batches).await?;
            }
        }
        // The source's producers are gone. Their state could only make this cluster mistake a new one for them.
        writer.finish(original.end, original.retention_timestamp, summary.aborted, &[]).await
    }

    fn count(&self, bytes: u64) {
        self.progress.send_modify(|progress| progress.copied_bytes = progress.copied_bytes.saturating_add(bytes));
    }
}

impl PartitionCopy {
    fn next_id(&mut self) -> UploadId {
        let id = self.last_id.as_mut().expect("the earlier attempts should have been listed");
        id.nonce = id.nonce.wrapping_add(1);
        *id
    }
}

/// A summary has the CRC of every block, so equal summaries stand for equal records.
fn is_copy_of(copy: &RemoteSegment, original: &RemoteSegment) -> bool {
    RemoteSegment { id: original.id, snapshot: original.snapshot, ..*copy } == *original
}

/// Returns whether a listing has all objects of a segment. An operator may have deleted them as unknown ones.
fn is_complete(segment: &RemoteSegment, sizes: &BTreeMap<(UploadId, ObjectKind), u64>) -> bool {
    let size_of = |kind: ObjectKind| sizes.get(&(segment.id, kind)).copied();
    let data_bytes: Option<u64> = (0..segment.data_objects).map(|number| size_of(ObjectKind::Data(number))).sum();
    data_bytes == Some(segment.bytes)
        && size_of(ObjectKind::Summary) == Some(u64::from(segment.summary.size))
        && size_of(ObjectKind::Snapshot) == Some(u64::from(segment.snapshot.size))
}

/// Builds the list of `segments`, which may end before the source's list does.
fn build_list(version: UploadId, start: Offset, epochs: &[EpochStart], segments: Vec<RemoteSegment>) -> SegmentList {
    let end = segments.last().map_or(start, |last| last.end);
    let epochs: Vec<EpochStart> = epochs.iter().filter(|entry| entry.start < end).copied().collect();

    // The epoch of the source's leader could be above those in which this cluster will write its own lists.
    let leader_epoch = epochs.last().map_or(LeaderEpoch(0), |entry| entry.epoch);
    SegmentList { version, leader_epoch, claim: 0, start, epochs, segments }
}
