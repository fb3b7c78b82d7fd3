//! Turns the bytes of one segment file into a snapshot and the changes that follow it.

use std::sync::Arc;
use std::{io, vec};

use bytes::BytesMut;

use super::frame::{self, Content};
use crate::base::clock::WallMillis;
use crate::base::ids::MetadataIndex;
use crate::grpc::controller as proto;
use crate::metadata::record::RecordOrigin;
use crate::metadata::{Image, MetadataRecord, codec};
use crate::quorum::image::{invalid_data, invalid_metadata};

/// One command's effect on the metadata.
///
/// SCRAM credentials have an empty salt and empty keys, and sensitive configuration values are replaced by a
/// placeholder. `before` and `after` may therefore be equal although a record changed such a value.
///
/// The records and the images lack the metadata of tiered storage, so a change may have no records.
pub struct Change {
    /// The log entry that contains the command. Commands that were committed together have the same index.
    pub index: MetadataIndex,
    pub time: WallMillis,
    pub origin: RecordOrigin,
    pub records: Vec<MetadataRecord>,
    pub before: Arc<Image>,
    pub after: Arc<Image>,
}

/// One item of a replay.
#[expect(clippy::large_enum_variant, reason = "nearly every step is a change")]
pub enum Step {
    /// The state at the start of a segment. `is_gap` is set if changes before it are missing from the middle of the
    /// history.
    Snapshot {
        time: WallMillis,
        image: Arc<Image>,
        is_gap: bool,
    },
    Change(Change),
}

/// The decoder of one segment.
#[derive(Default)]
pub struct SegmentDecoder {
    buffer: BytesMut,
    header: Option<proto::HistorySegment>,
    has_snapshot: bool,
    pub(super) image: Arc<Image>,
    /// The current entry's index and time, and the commands of it that have not been applied yet.
    index: MetadataIndex,
    time: WallMillis,
    origins: vec::IntoIter<RecordOrigin>,
    records: vec::IntoIter<MetadataRecord>,
}

impl SegmentDecoder {
    /// Adds the next bytes of the file.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns whether the bytes so far hold a whole snapshot, and no partial frame.
    pub fn is_at_boundary(&self) -> bool {
        self.has_snapshot && self.buffer.is_empty()
    }

    /// Returns the next step, or `None` if it needs more bytes. After an error, the decoder must be discarded.
    pub fn next_step(&mut self) -> io::Result<Option<Step>> {
        while self.records.as_slice().is_empty() {
            let Some(content) = frame::decode(&mut self.buffer)? else { return Ok(None) };
            match (content, &self.header, self.has_snapshot) {
                (Content::Header(header), None, _) => self.header = Some(header),
                (Content::Snapshot(part), Some(header), false) => {
                    let index = MetadataIndex(part.index);
                    let records = codec::decode_chunk(index, part.chunk).map_err(invalid_data)?;
                    Arc::make_mut(&mut self.image).apply_without_hash(index, &records).map_err(invalid_data)?;
                    self.has_snapshot = part.is_last;
                    if part.is_last {
                        let time = WallMillis(header.start_ms);
                        let image = Arc::clone(&self.image);
                        return Ok(Some(Step::Snapshot { time, image, is_gap: header.is_gap }));
                    }
                }
                (Content::Entry(entry), _, true) if entry.index > self.image.applied().0 => {
                    self.index = MetadataIndex(entry.index);
                    let batch = codec::decode(self.index, entry.batch).map_err(invalid_metadata)?;
                    self.time = batch.header.wall;
                    (self.origins, self.records) = (batch.header.origins.into_iter(), batch.records.into_iter());
                    // An entry whose records were all left out is still a step, so that readers see no gap.
                    break;
                }
                _ => return Err(invalid_data("a frame is out of order")),
            }
        }
        Ok(Some(Step::Change(self.apply_command()?)))
    }

    /// Applies only the next command, because an entry can have hundreds, and each one needs an image of its own.
    fn apply_command(&mut self) -> io::Result<Change> {
        let origin =
            self.origins.next().unwrap_or_else(|| RecordOrigin { record_count: u32::MAX, ..Default::default() });
        let records: Vec<_> = self.records.by_ref().take(origin.record_count as usize).collect();
        let before = Arc::clone(&self.image);
        Arc::make_mut(&mut self.image).apply_without_hash(self.index, &records).map_err(invalid_data)?;
        Ok(Change { index: self.index, time: self.time, origin, records, before, after: Arc::clone(&self.image) })
    }
}
