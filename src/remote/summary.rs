//! The summary of a remote segment, which takes the place of a local segment's three indexes.

use bytes::Bytes;

use super::encoding::{self, Magic};
use super::error::Defect;
use super::segment_list::RemoteSegment;
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, ProducerId};
use crate::base::limits::MAX_BATCH_BYTES;
use crate::grpc::remote as proto;
use crate::metadata::remote::Checksum;
use crate::record::{AbortedTransaction, BatchHeader};

const MAGIC: Magic = *b"DSM1";

/// The largest data object. Batches are never split, so a data object must be able to hold the largest one.
pub(super) const MAX_DATA_OBJECT_BYTES: u64 = MAX_BATCH_BYTES as u64;

/// The place of each batch of a remote segment, and the transactions that `read_committed` consumers must skip.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary {
    /// The blocks cover the segment's offsets and its data objects without gaps.
    pub blocks: Vec<Block>,
    /// Every aborted transaction that overlaps the segment, sorted by the offset of its marker (T3).
    pub aborted: Vec<AbortedTransaction>,
}

/// Whole batches that are read and verified together: up to 1 MiB of them, or one larger batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Block {
    /// The end of the previous block. The first batch begins later if it follows a gap in the offsets.
    pub base: Offset,
    /// The offset after the last batch. A reader of any offset in the block therefore finds a batch to advance by.
    pub end: Offset,
    /// The number of the data object that holds the block.
    pub object: u32,
    pub position: u32,
    pub size: u32,
    pub crc: u32,
    pub max_timestamp: Option<WallMillis>,
}

impl Block {
    /// Returns the position after this block in its data object.
    pub(super) fn end_position(&self) -> u64 {
        u64::from(self.position) + u64::from(self.size)
    }

    /// Checks that `bytes` are this block, and consist of whole batches that are in order and have its offsets.
    pub(super) fn verify(&self, mut bytes: &[u8]) -> Result<(), Defect> {
        encoding::verify(bytes, Checksum { size: self.size, crc: self.crc })?;

        // An attacker who can write to the store can also forge a CRC, and readers trust the lengths in the headers.
        let mut end = self.base;
        while !bytes.is_empty() {
            let header = BatchHeader::parse(bytes).map_err(Defect::new)?;
            let is_ordered = header.base_offset >= end && header.last_offset_delta >= 0;
            Defect::unless(is_ordered, "its batches are out of order")?;
            bytes = bytes.get(header.size()..).ok_or_else(|| Defect::new("it ends in the middle of a batch"))?;
            end = header.next_offset();
        }
        Defect::unless(end == self.end, "its batches do not have the offsets that the summary gives")
    }
}

impl Summary {
    pub(super) fn encode(&self) -> Result<Bytes, Defect> {
        let message = proto::Summary {
            blocks: self.blocks.iter().map(encode_block).collect(),
            aborted: self.aborted.iter().map(encode_aborted).collect(),
        };
        encoding::encode(MAGIC, &message)
    }

    pub(super) fn decode(segment: &RemoteSegment, object: &[u8]) -> Result<Self, Defect> {
        let message: proto::Summary = encoding::decode(MAGIC, object)?;
        let summary = Self {
            blocks: message.blocks.iter().map(decode_block).collect(),
            aborted: message.aborted.iter().map(decode_aborted).collect(),
        };
        summary.validate(segment)?;
        Ok(summary)
    }

    /// Checks that the blocks cover exactly the segment, so that no reader can skip a part of it.
    fn validate(&self, segment: &RemoteSegment) -> Result<(), Defect> {
        let ends = self.blocks.first().zip(self.blocks.last());
        let (first, last) = ends.ok_or_else(|| Defect::new("it has no block"))?;
        for block in &self.blocks {
            Defect::unless(block.base < block.end && block.size > 0, "a block is empty")?;
            Defect::unless(block.end_position() <= MAX_DATA_OBJECT_BYTES, "a data object is too large")?;
        }

        let is_continuous = self.blocks.is_sorted_by(|earlier, later| {
            let continues_object =
                later.object == earlier.object && u64::from(later.position) == earlier.end_position();
            let begins_object = later.object.checked_sub(1) == Some(earlier.object) && later.position == 0;
            earlier.end == later.base && (continues_object || begins_object)
        });
        Defect::unless(is_continuous, "a block does not begin where the one before it ends")?;

        let bytes: u64 = self.blocks.iter().map(|block| u64::from(block.size)).sum();
        let begins_segment = first.base == segment.base && first.object == 0 && first.position == 0;
        let ends_segment = last.end == segment.end && last.object.checked_add(1) == Some(segment.data_objects);
        Defect::unless(begins_segment && ends_segment && bytes == segment.bytes, "its blocks do not cover the segment")
    }
}

fn encode_block(block: &Block) -> proto::Block {
    proto::Block {
        base: block.base.0,
        end: block.end.0,
        object: block.object,
        position: block.position,
        size: block.size,
        crc: block.crc,
        max_timestamp: block.max_timestamp.map(|timestamp| timestamp.0),
    }
}

fn decode_block(block: &proto::Block) -> Block {
    Block {
        base: Offset(block.base),
        end: Offset(block.end),
        object: block.object,
        position: block.position,
        size: block.size,
        crc: block.crc,
        max_timestamp: block.max_timestamp.map(WallMillis),
    }
}

fn encode_aborted(transaction: &AbortedTransaction) -> proto::AbortedTransaction {
    proto::AbortedTransaction {
        producer_id: transaction.producer.0,
        first_offset: transaction.first.0,
        marker_offset: transaction.last.0,
        last_stable_offset: transaction.last_stable.0,
    }
}

fn decode_aborted(transaction: &proto::AbortedTransaction) -> AbortedTransaction {
    AbortedTransaction {
        producer: ProducerId(transaction.producer_id),
        first: Offset(transaction.first_offset),
        last: Offset(transaction.marker_offset),
        last_stable: Offset(transaction.last_stable_offset),
    }
}
