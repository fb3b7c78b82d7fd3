//! The format of a segment file, and the removal of credentials and uploads from what is written to it.
//!
//! A file is a sequence of frames: a header, the chunks of a snapshot, and then log entries. A frame is a length and a
//! CRC-32C of four bytes each, followed by a `HistoryFrame` message.

use std::io;

use bytes::{Buf, BytesMut};
use prost::Message;

use crate::base::ids::MetadataIndex;
use crate::config::{ValueType, table};
use crate::grpc::controller as proto;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::metadata::configs::{ConfigScope, is_delegation_key};
use crate::metadata::{Image, MetadataBatch, MetadataRecord, StateHash, codec, snapshot};
use crate::quorum::image::{invalid_data, invalid_metadata};
use crate::quorum::limits::SNAPSHOT_FRAME_BYTES;
pub(super) use proto::history_frame::Content;

const PREFIX_BYTES: usize = 8;

/// Appends a frame to `out`.
pub(super) fn encode(content: Content, out: &mut Vec<u8>) {
    let body = proto::HistoryFrame { content: Some(content) }.encode_to_vec();
    out.extend((body.len() as u32).to_be_bytes());
    out.extend(crc32c::crc32c(&body).to_be_bytes());
    out.extend(body);
}

/// Removes the first frame from `buffer`. Returns `None` if the buffer does not hold all of it yet.
pub(super) fn decode(buffer: &mut BytesMut) -> io::Result<Option<Content>> {
    let Some(mut prefix) = buffer.get(..PREFIX_BYTES) else { return Ok(None) };
    let length = prefix.get_u32() as usize;
    let checksum = prefix.get_u32();
    if length > MAX_PEER_MESSAGE_BYTES {
        return Err(invalid_data("a frame is too long"));
    }
    if buffer.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    let body = buffer.split_to(PREFIX_BYTES + length).split_off(PREFIX_BYTES).freeze();
    if crc32c::crc32c(&body) != checksum {
        return Err(invalid_data("a frame has the wrong checksum"));
    }
    let frame = proto::HistoryFrame::decode(body).map_err(invalid_data)?;
    frame.content.map(Some).ok_or_else(|| invalid_data("a frame is empty"))
}

/// Appends the frames of a snapshot without credentials to `out`.
pub(super) fn encode_snapshot(image: &Image, out: &mut Vec<u8>) {
    let index = image.applied().0;
    let records = snapshot::records(image).filter(is_kept).map(|mut record| {
        redact(&mut record);
        record
    });
    for (chunk, is_last) in codec::encode_chunks(records, SNAPSHOT_FRAME_BYTES) {
        encode(Content::Snapshot(proto::Snapshot { index, chunk, is_last, state_hash: 0 }), out);
    }
}

/// Removes the credentials from a log entry. The state hash goes too, because it could confirm a guessed password.
pub(super) fn redact_entry(entry: proto::Entry) -> io::Result<proto::HistoryEntry> {
    let mut batch = codec::decode(MetadataIndex(entry.index), entry.batch).map_err(invalid_metadata)?;
    batch.header.state_hash = StateHash(0);
    // Receipts serve only the controllers, and a reply may quote a value that was rejected.
    batch.header.origins.iter_mut().for_each(|origin| origin.receipt = None);
    remove_remote_records(&mut batch);
    batch.records.iter_mut().for_each(redact);
    Ok(proto::HistoryEntry { index: entry.index, time_ms: batch.header.wall.0, batch: codec::encode(&batch) })
}

/// Returns false for the records of tiered storage. Every upload and every claim writes one, so they would soon push
/// the changes that operators look for out of the history. No other record depends on them.
fn is_kept(record: &MetadataRecord) -> bool {
    !matches!(record, MetadataRecord::Remote(_))
}

/// Also removes the origins that have no records left. The entry itself stays, because readers go by its index.
fn remove_remote_records(batch: &mut MetadataBatch) {
    let mut records = batch.records.iter();
    batch.header.origins.retain_mut(|origin| {
        let own = records.by_ref().take(origin.record_count as usize);
        origin.record_count = own.filter(|record| is_kept(record)).count() as u32;
        origin.record_count > 0
    });
    batch.records.retain(is_kept);
}

fn redact(record: &mut MetadataRecord) {
    match record {
        MetadataRecord::CredentialChanged { credential: Some(it), .. } => {
            (it.salt, it.stored_key, it.server_key) = (Vec::new(), Vec::new(), Vec::new());
        }
        MetadataRecord::Mirror(it) => it.remove_credentials(),
        MetadataRecord::ConfigSet { scope, key, value } if !is_delegation_key(key.as_str()) => {
            let key = match scope {
                ConfigScope::Topic(_) => table::topic_key(key),
                ConfigScope::Group(_) => table::group_key(key),
                ConfigScope::Cluster | ConfigScope::Node(_) => table::server_key(key),
            };
            // An unknown key comes from a newer release, in which it may be a password.
            if key.is_none_or(|key| key.kind == ValueType::Password) {
                *value = "[hidden]".into();
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{CommandId, ControllerEpoch, TopicId};
    use crate::metadata::mirrors::{Mirror, MirrorRecord};
    use crate::metadata::record::{FeatureLevel, MetadataHeader, Receipt, RecordOrigin};

    #[test]
    fn the_history_has_no_receipts() {
        let receipt = Some(Box::new(Receipt { command: CommandId::default(), reply: Some("a reply".into()) }));
        let origin = |record_count, receipt| RecordOrigin { record_count, receipt, ..RecordOrigin::default() };
        let header = MetadataHeader {
            controller_epoch: ControllerEpoch(1),
            sequence: 0,
            wall: WallMillis(0),
            state_hash: StateHash(0),
            feature_level: FeatureLevel::MAX,
            origins: vec![origin(0, receipt.clone()), origin(1, receipt)],
        };
        let records = vec![MetadataRecord::TopicDeleted { topic: TopicId::default() }];
        let entry = proto::Entry { index: 1, batch: codec::encode(&MetadataBatch { header, records }) };
        let kept = codec::decode(MetadataIndex(1), redact_entry(entry).unwrap().batch).unwrap();
        assert_eq!(kept.header.origins, [origin(1, None)]);
    }

    #[test]
    fn the_history_has_no_credentials_for_the_source_of_a_mirror() {
        let mut image = Image::default();
        image.apply(MetadataIndex(1), &MetadataRecord::Mirror(MirrorRecord::Set(Mirror::example().into())));
        let mut bytes = Vec::new();
        encode_snapshot(&image, &mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        assert!(text.contains("kafka:9092") && !text.contains(Mirror::EXAMPLE_PASSWORD), "{text}");
    }
}
