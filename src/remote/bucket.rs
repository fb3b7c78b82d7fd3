//! Reads and writes the objects in one cluster's directory of a store.
//!
//! Nothing that comes from the store is trusted. The size of an object is known and checked before it is read, and its
//! checksum comes from the metadata or from an object that has been verified in turn (T1).

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use super::encoding::{self, checksum_of};
use super::error::{Defect, RemoteError};
use super::garbage::{Part, is_needed};
use super::keys::{ObjectKind, PartitionKey, object_key, parse_object_name, partition_prefix};
use super::segment_list::{RemoteSegment, SegmentList};
use super::stats::{Operation, RemoteStats};
use super::summary::{Block, Summary};
use crate::base::ids::Offset;
use crate::base::object_store::{ObjectInfo, ObjectStore};
use crate::log::{ProducerEntry, decode_snapshot};
use crate::metadata::Image;
use crate::metadata::remote::{Checksum, RemoteSegments, UploadId};
use crate::record::BatchHeader;

/// The most objects in the listing of one partition, which is enough for about 12 TB of records.
const MAX_PARTITION_OBJECTS: usize = 1_000_000;

/// One cluster's directory in a store. All keys are relative to it.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    /// The name of the directory and a slash.
    prefix: Arc<str>,
    stats: Arc<RemoteStats>,
    /// The metadata of the cluster that owns the directory. Without it, every missing object counts as damage.
    pub(super) images: Option<watch::Receiver<Arc<Image>>>,
}

/// An object in the directory of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemoteObject {
    pub key: String,
    pub size: u64,
    /// `None` if no upload can have written the object.
    pub name: Option<(UploadId, ObjectKind)>,
}

impl Bucket {
    pub fn new(store: Arc<dyn ObjectStore>, directory: &str, stats: Arc<RemoteStats>) -> Self {
        Self { store, prefix: format!("{directory}/").into(), stats, images: None }
    }

    pub fn directory(&self) -> &str {
        self.prefix.trim_end_matches('/')
    }

    /// Reads the segment list that the metadata names.
    pub async fn read_list(
        &self,
        key: PartitionKey,
        version: UploadId,
        expected: Checksum,
    ) -> Result<SegmentList, RemoteError> {
        let object = object_key(key, version, ObjectKind::List);
        self.read_whole(&object, (key, Part::List(version)), expected, |bytes| SegmentList::decode(key, version, bytes))
            .await
    }

    /// Writes a list that has at least one segment, and returns what the metadata must record about it.
    pub async fn write_list(&self, key: PartitionKey, list: &SegmentList) -> Result<RemoteSegments, RemoteError> {
        let object = object_key(key, list.version, ObjectKind::List);
        let bytes = list.encode(key).map_err(|defect| defect.before_writing(&object))?;
        let totals = list.totals(checksum_of(&bytes)).map_err(|defect| defect.before_writing(&object))?;
        self.put(&object, bytes).await?;
        Ok(totals)
    }

    /// Lists the objects of a partition. Those of older uploads come first.
    pub async fn list_partition(&self, key: PartitionKey) -> Result<Vec<RemoteObject>, RemoteError> {
        let prefix = partition_prefix(key);
        let listed = self.list(&prefix, MAX_PARTITION_OBJECTS).await?;
        let objects = listed.into_iter().map(|info| {
            let name = info.key.strip_prefix(&prefix).and_then(parse_object_name);
            RemoteObject { key: info.key, size: info.size, name }
        });
        Ok(objects.collect())
    }

    /// Reads a segment list that the metadata does not name, and that only its own CRC protects. The keeper may delete
    /// such a list at any time, and no reader depends on it, so a failure does not count as damage.
    pub async fn read_uncommitted_list(
        &self,
        key: PartitionKey,
        object: &RemoteObject,
    ) -> Result<(SegmentList, RemoteSegments), RemoteError> {
        let corrupt = |defect: Defect| defect.in_object(&object.key);
        let Some((version, ObjectKind::List)) = object.name else {
            return Err(corrupt(Defect::new("it does not have the name of a segment list")));
        };
        encoding::check_size(object.size).map_err(corrupt)?;
        let bytes = self.get(&object.key, 0..object.size + 1).await?;
        let list = SegmentList::decode(key, version, &bytes).map_err(corrupt)?;
        let totals = list.totals(checksum_of(&bytes)).map_err(corrupt)?;
        Ok((list, totals))
    }

    /// Returns the header of the first batch that ends after `offset`, if a segment of such a list has that offset. A
    /// failure does not count as damage either.
    pub async fn read_uncommitted_header(
        &self,
        key: PartitionKey,
        list: &SegmentList,
        offset: Offset,
    ) -> Result<Option<BatchHeader>, RemoteError> {
        let Some(segment) = list.find(offset) else { return Ok(None) };
        let object = object_key(key, segment.id, ObjectKind::Summary);
        let bytes = self.get_verified(&object, segment.summary).await?;
        let summary = Summary::decode(segment, &bytes).map_err(|defect| defect.in_object(&object))?;
        let Some(block) = summary.blocks.iter().find(|block| block.end > offset) else { return Ok(None) };

        let object = object_key(key, segment.id, ObjectKind::Data(block.object));
        let bytes = self.get(&object, u64::from(block.position)..block.end_position()).await?;
        block.verify(&bytes).map_err(|defect| defect.in_object(&object))?;
        let mut rest = &bytes[..];
        while let Ok(header) = BatchHeader::parse(rest) {
            if header.next_offset() > offset {
                return Ok(Some(header));
            }
            rest = rest.get(header.size()..).unwrap_or_default();
        }
        Ok(None)
    }

    pub async fn read_summary(&self, key: PartitionKey, segment: &RemoteSegment) -> Result<Summary, RemoteError> {
        let object = object_key(key, segment.id, ObjectKind::Summary);
        self.read_whole(&object, (key, Part::Segment { end: segment.end }), segment.summary, |bytes| {
            Summary::decode(segment, bytes)
        })
        .await
    }

    /// Reads blocks of a summary with one request, and returns the batches of each. The blocks must be adjacent, and in
    /// one data object. The results share one buffer. If any block is damaged, none is returned.
    pub async fn read_blocks(
        &self,
        key: PartitionKey,
        segment: &RemoteSegment,
        blocks: &[Block],
    ) -> Result<Vec<Bytes>, RemoteError> {
        let Some((first, last)) = blocks.first().zip(blocks.last()) else { return Ok(Vec::new()) };
        let is_adjacent = blocks.is_sorted_by(|earlier, later| {
            earlier.object == later.object && earlier.end_position() == u64::from(later.position)
        });
        assert!(is_adjacent, "blocks that are read together must be adjacent, and in one data object");

        let object = object_key(key, segment.id, ObjectKind::Data(first.object));
        let start = u64::from(first.position);
        let read = self.get(&object, start..last.end_position()).await;
        if let Err(error) = &read {
            self.report_error(&object, (key, Part::Segment { end: segment.end }), start, error).await;
        }
        let mut rest = read?;

        let mut verified = Vec::with_capacity(blocks.len());
        for block in blocks {
            let bytes = rest.split_to(rest.len().min(block.size as usize));
            let result = block.verify(&bytes).map_err(|defect| {
                Defect::new(format!("in the block at byte {}, {defect}", block.position)).in_object(&object)
            });
            self.stats.report_read(&object, u64::from(block.position), result.as_ref().err());
            result?;
            verified.push(bytes);
        }
        Ok(verified)
    }

    /// Reads the producer state at the end of a segment, for a log that starts there.
    ///
    /// No transaction is open in the result. The summaries already have the outcome of every remote record (T3), and a
    /// log that lacks the marker, such as a restored one, would otherwise hold back its last stable offset for ever.
    pub async fn read_snapshot(
        &self,
        key: PartitionKey,
        segment: &RemoteSegment,
    ) -> Result<Vec<ProducerEntry>, RemoteError> {
        let object = object_key(key, segment.id, ObjectKind::Snapshot);
        let decode = |bytes: &[u8]| decode_snapshot(bytes).ok_or_else(|| Defect::new("it is no producer snapshot"));
        let producers =
            self.read_whole(&object, (key, Part::Segment { end: segment.end }), segment.snapshot, decode).await?;
        Ok(producers.into_iter().map(|producer| ProducerEntry { txn_start: None, ..producer }).collect())
    }

    /// Reads, verifies and decodes a whole object, and reports its damage.
    async fn read_whole<T>(
        &self,
        key: &str,
        place: (PartitionKey, Part),
        expected: Checksum,
        decode: impl FnOnce(&[u8]) -> Result<T, Defect>,
    ) -> Result<T, RemoteError> {
        let read = self.get_verified(key, expected).await;
        if let Err(error) = &read {
            self.report_error(key, place, 0, error).await;
        }
        let decoded = decode(&read?).map_err(|defect| defect.in_object(key));
        self.stats.report_read(key, 0, decoded.as_ref().err());
        decoded
    }

    /// Reports a failed read, unless the object may be garbage that the keeper has deleted. Readers try again, so a
    /// lost object that is passed over here is reported later.
    async fn report_error(&self, key: &str, place: (PartitionKey, Part), position: u64, error: &RemoteError) {
        if let (RemoteError::Missing(_), Some(images)) = (error, &self.images)
            && !self.stats.is_damaged(key)
        {
            let Ok(owner) = Box::pin(self.read_owner()).await else { return };
            let image = Arc::clone(&images.borrow());
            let ((topic, index), part) = place;
            let log = image.remote().log(topic, index).unwrap_or_default();
            if !image.remote().store().is_some_and(|store| is_needed(part, log, store, &owner)) {
                return;
            }
        }
        self.stats.report_read(key, position, Some(error));
    }

    async fn get_verified(&self, key: &str, expected: Checksum) -> Result<Bytes, RemoteError> {
        let size = u64::from(expected.size);
        encoding::check_size(size).map_err(|defect| defect.in_object(key))?;
        // One more byte shows whether the object has grown.
        let bytes = self.get(key, 0..size + 1).await?;
        encoding::verify(&bytes, expected).map_err(|defect| defect.in_object(key))?;
        Ok(bytes)
    }
}

/// The methods of [`ObjectStore`]. They count their requests, but verify nothing.
impl Bucket {
    pub async fn put(&self, key: &str, data: Bytes) -> Result<(), RemoteError> {
        let size = data.len();
        let full_key = self.full_key(key);
        self.stats.count_request(Operation::Put);
        let written = self.store.put(&full_key, data).await;
        written.map_err(|error| self.on_failure(Operation::Put, key, &error))?;
        self.stats.count_written(size);
        Ok(())
    }

    /// Reads at most `range` of an object.
    pub async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, RemoteError> {
        let full_key = self.full_key(key);
        self.stats.count_request(Operation::Get);
        let read = self.store.get(&full_key, range).await;
        let bytes = read.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => RemoteError::Missing(key.to_owned()),
            _ => self.on_failure(Operation::Get, key, &error),
        })?;
        self.stats.count_read(bytes.len());
        Ok(bytes)
    }

    /// Lists the objects at any depth below `prefix`, which is empty or ends with a slash. Fails beyond `limit`.
    pub async fn list(&self, prefix: &str, limit: usize) -> Result<Vec<ObjectInfo>, RemoteError> {
        let full_prefix = self.full_key(prefix);
        self.stats.count_request(Operation::List);
        let listed = self.store.list(&full_prefix, limit).await;
        let objects = listed.map_err(|error| self.on_failure(Operation::List, prefix, &error))?;
        let to_relative = |info: ObjectInfo| {
            let key = info.key.strip_prefix(&*self.prefix)?.to_owned();
            Some(ObjectInfo { key, ..info })
        };
        Ok(objects.into_iter().filter_map(to_relative).collect())
    }

    /// Returns the names of the directories directly below `prefix`. Fails beyond `limit`.
    pub async fn list_directories(&self, prefix: &str, limit: usize) -> Result<Vec<String>, RemoteError> {
        let full_prefix = self.full_key(prefix);
        self.stats.count_request(Operation::List);
        let listed = self.store.list_directories(&full_prefix, limit).await;
        listed.map_err(|error| self.on_failure(Operation::List, prefix, &error))
    }

    /// Deletes objects. A missing object is no error.
    pub async fn delete(&self, keys: &[String]) -> Result<(), RemoteError> {
        let Some(first) = keys.first() else { return Ok(()) };
        let full_keys: Vec<String> = keys.iter().map(|key| self.full_key(key)).collect();
        self.stats.count_request(Operation::Delete);
        let deleted = self.store.delete(&full_keys).await;
        deleted.map_err(|error| self.on_failure(Operation::Delete, first, &error))
    }

    fn full_key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    fn on_failure(&self, operation: Operation, key: &str, error: &io::Error) -> RemoteError {
        let message = format!("failed to {} {}{key}: {error}", operation.name(), self.prefix);
        self.stats.report_failure(operation, &message);
        RemoteError::Unavailable(message)
    }
}
