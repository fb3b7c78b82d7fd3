//! The segment list, which names the remote segments of one partition and the leader epochs of their records.
//!
//! A list is never changed. Each upload derives the next one, and writes it under a new name (T1).

use bytes::Bytes;

use super::encoding::{self, Magic};
use super::error::Defect;
use super::keys::PartitionKey;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, LogEnd, MetadataIndex, Offset};
use crate::grpc::remote as proto;
use crate::log::{EpochStart, LogEpochEnd};
use crate::metadata::remote::{Checksum, RemoteSegments, UploadId};

const MAGIC: Magic = *b"DLS1";

/// Limits that no local segment comes near. They keep a forged list from causing an overflow or an endless loop.
const MAX_SEGMENT_BYTES: u64 = 1 << 40;
const MAX_DATA_OBJECTS: u32 = 100_000;

/// One version of the remote part of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentList {
    pub version: UploadId,
    /// The epoch of the leader that wrote this list.
    pub leader_epoch: LeaderEpoch,
    /// The number of the writer's claim, which shows whether the list is older than a takeover (T8). It is 0 for a list
    /// that a restore has written.
    pub claim: u64,
    /// The partition's start when this list was written. The metadata may have a later one.
    pub start: Offset,
    /// The leader epochs of the segments' records, oldest first.
    pub epochs: Vec<EpochStart>,
    /// The segments, oldest first. Each begins where the one before it ends.
    pub segments: Vec<RemoteSegment>,
}

/// The records that one upload wrote. Like those of a local segment, their offsets may have gaps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteSegment {
    pub id: UploadId,
    pub base: Offset,
    /// The offset after the last batch.
    pub end: Offset,
    /// The total size of the data objects.
    pub bytes: u64,
    pub data_objects: u32,
    pub max_timestamp: Option<WallMillis>,
    /// The time from which `retention.ms` counts. It is set even if no record has a timestamp.
    pub retention_timestamp: WallMillis,
    pub summary: Checksum,
    pub snapshot: Checksum,
}

impl SegmentList {
    /// Returns the list that follows `previous`, with an `added` segment and the epochs of its records, if any.
    ///
    /// The start never falls. Every segment that ends at or before it is dropped, so the result may have none.
    /// The caller sets the claim.
    pub fn next(
        previous: Option<&Self>,
        version: UploadId,
        leader_epoch: LeaderEpoch,
        start: Offset,
        added: Option<(RemoteSegment, &[EpochStart])>,
    ) -> Self {
        let start = previous.map_or(start, |previous| previous.start.max(start));
        let mut list = Self { version, leader_epoch, claim: 0, start, epochs: Vec::new(), segments: Vec::new() };

        if let Some(previous) = previous {
            list.segments.extend(previous.segments.iter().filter(|segment| segment.end > start));
            if let Some(first) = list.segments.first() {
                let started = previous.epochs.partition_point(|entry| entry.start <= first.base);
                list.epochs.extend_from_slice(&previous.epochs[started.saturating_sub(1)..]);
            }
        }

        if let Some((segment, epochs)) = added.filter(|(segment, _)| segment.end > start) {
            list.segments.push(segment);
            // The segment's first epoch has usually begun in an earlier segment, so the list already has it.
            let known = list.epochs.last().map(|last| last.epoch);
            list.epochs.extend(epochs.iter().filter(|entry| Some(entry.epoch) > known && entry.start < segment.end));
        }
        list
    }

    /// Returns the segment whose range contains `offset`, even if that is below the start.
    pub fn find(&self, offset: Offset) -> Option<&RemoteSegment> {
        let index = self.segments.partition_point(|segment| segment.end <= offset);
        self.segments.get(index).filter(|segment| segment.base <= offset)
    }

    /// Returns the leader epoch of `offset`, if a segment contains it.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.find(offset)?;
        let started = self.epochs.partition_point(|entry| entry.start <= offset);
        Some(self.epochs.get(started.checked_sub(1)?)?.epoch)
    }

    /// Returns the largest known epoch that is not above `epoch`, and its end. Returns `None` for the list's last epoch
    /// and for later ones, because only the local log knows where they end.
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Option<LogEpochEnd> {
        let later = self.epochs.partition_point(|entry| entry.epoch <= epoch);
        let end = self.epochs.get(later)?.start;
        // An epoch that is older than every entry has had its records deleted. It ended no later than the first entry.
        let epoch = later.checked_sub(1).map_or(epoch, |index| self.epochs[index].epoch);
        Some(LogEpochEnd { epoch, end })
    }

    /// Returns what the metadata records about this list, given the checksum of its object.
    pub(super) fn totals(&self, list: Checksum) -> Result<RemoteSegments, Defect> {
        let ends = self.segments.first().zip(self.segments.last());
        let (first, last) = ends.ok_or_else(|| Defect::new("it has no segment"))?;
        let timestamps =
            self.segments.iter().filter_map(|segment| segment.max_timestamp.max(Some(segment.retention_timestamp)));
        Ok(RemoteSegments {
            list,
            first_end: first.end,
            end: last.end,
            last_epoch: self.epochs.last().map_or(LogEnd::EMPTY.epoch, |entry| entry.epoch),
            bytes: self.segments.iter().map(|segment| segment.bytes).sum(),
            count: self.segments.len() as u32,
            first_timestamp: first.retention_timestamp,
            newest_timestamp: timestamps.fold(first.retention_timestamp, Ord::max),
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&self.segments[..]) + size_of_val(&self.epochs[..])
    }

    pub(super) fn encode(&self, key: PartitionKey) -> Result<Bytes, Defect> {
        self.validate()?;
        let encode_epoch = |entry: &EpochStart| proto::EpochStart { epoch: entry.epoch.0, start: entry.start.0 };
        let message = proto::SegmentList {
            name: Some(encode_name(key, self.version)),
            leader_epoch: self.leader_epoch.0,
            claim: self.claim,
            start: self.start.0,
            epochs: self.epochs.iter().map(encode_epoch).collect(),
            segments: self.segments.iter().map(encode_segment).collect(),
        };
        encoding::encode(MAGIC, &message)
    }

    pub(super) fn decode(key: PartitionKey, version: UploadId, object: &[u8]) -> Result<Self, Defect> {
        let message: proto::SegmentList = encoding::decode(MAGIC, object)?;
        Defect::unless(message.name == Some(encode_name(key, version)), "it was written under another name")?;

        let decode_epoch =
            |entry: &proto::EpochStart| EpochStart { epoch: LeaderEpoch(entry.epoch), start: Offset(entry.start) };
        let list = Self {
            version,
            leader_epoch: LeaderEpoch(message.leader_epoch),
            claim: message.claim,
            start: Offset(message.start),
            epochs: message.epochs.iter().map(decode_epoch).collect(),
            segments: message.segments.iter().map(decode_segment).collect(),
        };
        list.validate()?;
        Ok(list)
    }

    /// Checks what the searches in a list rely on.
    fn validate(&self) -> Result<(), Defect> {
        let last = self.segments.last().ok_or_else(|| Defect::new("it has no segment"))?;
        Defect::unless(self.start.0 >= 0, "its start is negative")?;
        for segment in &self.segments {
            Defect::unless(segment.base.0 >= 0 && segment.base < segment.end, "a segment has invalid offsets")?;
            let is_plausible = segment.bytes <= MAX_SEGMENT_BYTES && segment.data_objects <= MAX_DATA_OBJECTS;
            Defect::unless(is_plausible, "a segment is too large")?;
        }
        let is_continuous = self.segments.is_sorted_by(|earlier, later| earlier.end == later.base);
        Defect::unless(is_continuous, "a segment does not begin where the one before it ends")?;

        let is_ordered =
            self.epochs.is_sorted_by(|earlier, later| earlier.epoch < later.epoch && earlier.start <= later.start);
        Defect::unless(is_ordered, "its leader epochs are out of order")?;
        let is_in_range = self.epochs.iter().all(|entry| (0..last.end.0).contains(&entry.start.0));
        Defect::unless(is_in_range, "a leader epoch begins outside the segments")
    }
}

pub(super) fn encode_name((topic, index): PartitionKey, version: UploadId) -> proto::ObjectName {
    proto::ObjectName {
        topic_id: Bytes::copy_from_slice(&topic.0.0),
        partition: index.0,
        upload_index: version.index.0,
        upload_nonce: version.nonce,
    }
}

fn encode_segment(segment: &RemoteSegment) -> proto::RemoteSegment {
    proto::RemoteSegment {
        upload_index: segment.id.index.0,
        upload_nonce: segment.id.nonce,
        base: segment.base.0,
        end: segment.end.0,
        bytes: segment.bytes,
        data_objects: segment.data_objects,
        max_timestamp: segment.max_timestamp.map(|timestamp| timestamp.0),
        retention_timestamp: segment.retention_timestamp.0,
        summary_size: segment.summary.size,
        summary_crc: segment.summary.crc,
        snapshot_size: segment.snapshot.size,
        snapshot_crc: segment.snapshot.crc,
    }
}

fn decode_segment(segment: &proto::RemoteSegment) -> RemoteSegment {
    RemoteSegment {
        id: UploadId { index: MetadataIndex(segment.upload_index), nonce: segment.upload_nonce },
        base: Offset(segment.base),
        end: Offset(segment.end),
        bytes: segment.bytes,
        data_objects: segment.data_objects,
        max_timestamp: segment.max_timestamp.map(WallMillis),
        retention_timestamp: WallMillis(segment.retention_timestamp),
        summary: Checksum { size: segment.summary_size, crc: segment.summary_crc },
        snapshot: Checksum { size: segment.snapshot_size, crc: segment.snapshot_crc },
    }
}
