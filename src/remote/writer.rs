//! Writes one remote segment: its data objects, then its summary and its producer snapshot.
//!
//! A data object is nothing but consecutive batches, as in a local segment, so Kafka's tools can read it. Each is
//! written with one request. That needs no multipart uploads, whose leftovers a listing would not show.

use std::mem;

use bytes::Bytes;

use super::bucket::Bucket;
use super::encoding::{self, checksum_of};
use super::error::{Defect, RemoteError};
use super::keys::{ObjectKind, PartitionKey, object_key};
use super::segment_list::RemoteSegment;
use super::summary::{Block, MAX_DATA_OBJECT_BYTES, Summary};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::log::{ProducerEntry, encode_snapshot};
use crate::metadata::remote::UploadId;
use crate::record::{AbortedTransaction, Batch, NO_TIMESTAMP};

/// The size of a block. A reader waits for a whole block before it gets its first record.
const BLOCK_BYTES: usize = 1 << 20;

/// The size of a data object. Larger ones would need fewer requests, but each upload holds one in memory.
const DATA_OBJECT_BYTES: usize = 16 << 20;

/// A remote segment that is being written. Nothing refers to its objects until a segment list is committed, so it can
/// be dropped at any time. It must be dropped after an error.
pub struct SegmentWriter {
    bucket: Bucket,
    key: PartitionKey,
    id: UploadId,
    base: Offset,
    block_bytes: usize,
    object_bytes: usize,
    /// The number of the data object that is being filled, and its batches.
    object: u32,
    buffer: Vec<u8>,
    /// The blocks so far. The last one can still grow.
    blocks: Vec<Block>,
}

impl SegmentWriter {
    /// Starts a segment whose first batch begins at `base` or, after a gap in the offsets, later.
    pub fn new(bucket: &Bucket, key: PartitionKey, id: UploadId, base: Offset) -> Self {
        Self {
            bucket: bucket.clone(),
            key,
            id,
            base,
            block_bytes: BLOCK_BYTES,
            object_bytes: DATA_OBJECT_BYTES,
            object: 0,
            buffer: Vec::new(),
            blocks: Vec::new(),
        }
    }

    /// Lets a test make many blocks and data objects from a few batches.
    #[cfg(test)]
    pub(crate) fn with_sizes(self, block_bytes: usize, object_bytes: usize) -> Self {
        Self { block_bytes, object_bytes, ..self }
    }

    /// Adds whole batches. Fails if one is corrupt, or overlaps those before it.
    pub async fn write(&mut self, mut batches: Bytes) -> Result<(), RemoteError> {
        while !batches.is_empty() {
            let batch = self.split_batch(&mut batches).map_err(|defect| defect.before_writing(&self.data_key()))?;
            if !self.buffer.is_empty() && self.buffer.len() + batch.size() > self.object_bytes {
                self.put_data_object().await?;
            }
            self.push(&batch);
        }
        Ok(())
    }

    /// Writes the remaining objects. The last batch must end at `end`, and `producers` is the state at that offset.
    pub async fn finish(
        mut self,
        end: Offset,
        retention_timestamp: WallMillis,
        aborted: Vec<AbortedTransaction>,
        producers: &[ProducerEntry],
    ) -> Result<RemoteSegment, RemoteError> {
        // A segment that claimed offsets beyond its last batch would hide the loss of their records.
        if self.blocks.is_empty() || self.end() != end {
            let defect = Defect::new(format!("it has no batch that ends at offset {end}"));
            return Err(defect.before_writing(&self.data_key()));
        }

        let summary_key = object_key(self.key, self.id, ObjectKind::Summary);
        let summary = Summary { blocks: mem::take(&mut self.blocks), aborted };
        let summary_bytes = summary.encode().map_err(|defect| defect.before_writing(&summary_key))?;

        let snapshot_key = object_key(self.key, self.id, ObjectKind::Snapshot);
        let snapshot_bytes = Bytes::from(encode_snapshot(producers));
        encoding::check_size(snapshot_bytes.len() as u64).map_err(|defect| defect.before_writing(&snapshot_key))?;

        self.put_data_object().await?;
        let segment = RemoteSegment {
            id: self.id,
            base: self.base,
            end,
            bytes: summary.blocks.iter().map(|block| u64::from(block.size)).sum(),
            data_objects: self.object,
            max_timestamp: summary.blocks.iter().filter_map(|block| block.max_timestamp).max(),
            retention_timestamp,
            summary: checksum_of(&summary_bytes),
            snapshot: checksum_of(&snapshot_bytes),
        };
        self.bucket.put(&summary_key, summary_bytes).await?;
        self.bucket.put(&snapshot_key, snapshot_bytes).await?;
        Ok(segment)
    }

    /// Returns the offset after the batches so far.
    fn end(&self) -> Offset {
        self.blocks.last().map_or(self.base, |block| block.end)
    }

    fn data_key(&self) -> String {
        object_key(self.key, self.id, ObjectKind::Data(self.object))
    }

    fn split_batch(&self, batches: &mut Bytes) -> Result<Batch, Defect> {
        let batch = Batch::split_from(batches).map_err(Defect::new)?;
        batch.verify().map_err(Defect::new)?;
        let header = batch.header();
        let is_ordered = header.base_offset >= self.end() && header.last_offset_delta >= 0;
        Defect::unless(is_ordered, "its batches are out of order")?;
        Defect::unless(batch.size() as u64 <= MAX_DATA_OBJECT_BYTES, "a batch is too large")?;
        Ok(batch)
    }

    fn push(&mut self, batch: &Batch) {
        let has_room =
            |block: &Block| block.object == self.object && block.size as usize + batch.size() <= self.block_bytes;
        if !self.blocks.last().is_some_and(has_room) {
            let base = self.end();
            let position = self.buffer.len() as u32;
            let object = self.object;
            self.blocks.push(Block { base, end: base, object, position, size: 0, crc: 0, max_timestamp: None });
        }

        // A vector that only doubled could take almost twice the size of a data object.
        let needed = self.buffer.len() + batch.size();
        if needed > self.buffer.capacity() {
            let capacity = (2 * needed).min(self.object_bytes).max(needed);
            self.buffer.reserve_exact(capacity - self.buffer.len());
        }

        let block = self.blocks.last_mut().expect("a block should have been started");
        for part in batch.parts() {
            self.buffer.extend_from_slice(part);
            block.crc = crc32c::crc32c_append(block.crc, part);
        }
        let header = batch.header();
        block.size += batch.size() as u32;
        block.end = header.next_offset();

        // As in a local segment, the timestamp of a batch that compaction has emptied belongs to no record.
        if header.count > 0 && header.max_timestamp > NO_TIMESTAMP {
            block.max_timestamp = block.max_timestamp.max(Some(header.max_timestamp));
        }
    }

    async fn put_data_object(&mut self) -> Result<(), RemoteError> {
        let key = self.data_key();
        let data = Bytes::from(mem::take(&mut self.buffer));
        self.object += 1;
        self.bucket.put(&key, data).await
    }
}
