//! Rebuilds a batch from the records that log compaction retains.
//!
//! The offsets of the batch and its records, the producer and the sequence numbers stay the same, as if no record had
//! been removed. Timestamp deltas are rewritten only when a delete horizon replaces the base timestamp.
//!
//! A rebuilt batch can be larger than the original, and than `max.message.bytes`, because the producer may have
//! compressed it better. Code that handles stored batches must therefore accept any size.

use bytes::Bytes;

use super::batch::{Batch, BatchHeader, Codec, NO_TIMESTAMP};
use super::compression::{Compression, compress_with_long_window};
use super::records::RawRecord;
use super::{BatchBuilder, RecordError, varint};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};

/// The window of zstd's default level. A longer window cannot improve the compression of fewer bytes than this.
const DEFAULT_ZSTD_WINDOW_BYTES: usize = 2 << 20;

/// A batch with its records decompressed, ready for compaction.
pub struct DecodedBatch {
    header: BatchHeader,
    body: Bytes,
}

/// The parts of a record that compaction needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordView<'a> {
    pub offset: Offset,
    pub key: Option<&'a [u8]>,
    /// False for a tombstone.
    pub has_value: bool,
}

impl DecodedBatch {
    /// Decompresses `batch` if needed. Fails if the records expand beyond `max_bytes`.
    pub fn new(batch: &Batch, max_bytes: usize) -> Result<Self, RecordError> {
        Ok(Self { header: *batch.header(), body: batch.decompress_body(max_bytes)? })
    }

    /// Returns the size of the records after decompression.
    pub(crate) fn expanded_bytes(&self) -> u64 {
        self.body.len() as u64
    }

    /// Calls `visit` for each record.
    pub fn for_each(&self, mut visit: impl FnMut(RecordView<'_>)) -> Result<(), RecordError> {
        self.for_each_raw(|record| visit(self.view(record)))
    }

    /// Builds a batch of the records that `keep` accepts, with the same codec. `horizon` sets when tombstones expire.
    pub fn retain(
        &self,
        horizon: Option<WallMillis>,
        mut keep: impl FnMut(RecordView<'_>) -> bool,
    ) -> Result<Batch, RecordError> {
        let mut header = BatchHeader { count: 0, max_timestamp: NO_TIMESTAMP, ..self.header };
        if let Some(horizon) = horizon {
            header.base_timestamp = horizon;
            header.attributes = header.attributes.with_delete_horizon();
        }
        let mut body = Vec::with_capacity(self.body.len());
        self.for_each_raw(|record| {
            if !keep(self.view(record)) {
                return;
            }
            let timestamp = WallMillis(self.header.base_timestamp.0.wrapping_add(record.timestamp_delta));
            match horizon {
                None => body.extend_from_slice(record.encoded),
                Some(horizon) => put_record(&mut body, timestamp.0.wrapping_sub(horizon.0), record.after_timestamp),
            }
            header.count += 1;
            header.max_timestamp = header.max_timestamp.max(timestamp);
        })?;
        if header.attributes.has_append_time() {
            header.max_timestamp = self.header.max_timestamp;
        }
        self.compress(header, Bytes::from(body))
    }

    /// Compresses the retained records with the codec of the original batch.
    fn compress(&self, header: BatchHeader, body: Bytes) -> Result<Batch, RecordError> {
        let codec = header.attributes.codec()?;
        let rebuilt = Batch::from_uncompressed(header, body.clone(), Compression::new(codec));

        // A producer that used a longer window can have made the batch a hundred times smaller than the default does.
        let has_doubled = rebuilt.size() / 2 > self.header.size();
        if codec != Codec::Zstd || !has_doubled || body.len() <= DEFAULT_ZSTD_WINDOW_BYTES {
            return Ok(rebuilt);
        }
        let retried = Batch::from_parts(header, Bytes::from(compress_with_long_window(&body)));
        Ok(if retried.size() < rebuilt.size() { retried } else { rebuilt })
    }

    fn for_each_raw(&self, mut visit: impl FnMut(&RawRecord<'_>)) -> Result<(), RecordError> {
        let mut rest = &self.body[..];
        for record in 0..self.header.count {
            visit(&RawRecord::parse(&mut rest).map_err(|reason| RecordError::Malformed { record, reason })?);
        }
        Ok(())
    }

    fn view<'a>(&self, record: &RawRecord<'a>) -> RecordView<'a> {
        let offset = self.header.base_offset.plus(i64::from(record.offset_delta));
        RecordView { offset, key: record.key, has_value: record.value.is_some() }
    }
}

impl Batch {
    /// Builds a batch without records that occupies `offset`, so that a log can end after a gap.
    pub(crate) fn empty_at(offset: Offset, epoch: LeaderEpoch) -> Self {
        let mut empty = BatchBuilder::new().record(NO_TIMESTAMP, None, None, &[]).build().without_records();
        empty.assign(offset, epoch);
        empty
    }

    /// Returns a copy of this batch with no records. The copy keeps only the offset range and producer state.
    pub(crate) fn without_records(&self) -> Self {
        let attributes = self.header().attributes.without_delete_horizon();
        let header = BatchHeader { count: 0, base_timestamp: NO_TIMESTAMP, attributes, ..*self.header() };
        Self::from_uncompressed(header, Bytes::new(), Compression::new(Codec::None))
    }
}

/// Appends a record with a new timestamp delta, copying the fields that follow the timestamp.
fn put_record(body: &mut Vec<u8>, timestamp_delta: i64, after_timestamp: &[u8]) {
    let length = 1 + varint::size(timestamp_delta) + after_timestamp.len();
    varint::put_i64(body, length as i64);
    body.push(0); // record attributes (unused)
    varint::put_i64(body, timestamp_delta);
    body.extend_from_slice(after_timestamp);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{ProducerEpoch, ProducerId};
    use crate::base::rng::Rng;
    use crate::record::Record;

    const LIMIT: usize = 1 << 20;

    fn batch(codec: Codec) -> Batch {
        let mut batch = BatchBuilder::idempotent(ProducerId(4), ProducerEpoch(1), 17)
            .record(WallMillis(1_000), Some(b"a"), Some(b"one"), &[("h", Some(b"x"))])
            .record(WallMillis(3_000), Some(b"b"), None, &[])
            .record(WallMillis(2_000), None, Some(b"three"), &[])
            .build()
            .recompress(Compression::new(codec), LIMIT)
            .expect("valid batch");
        batch.assign(Offset(100), LeaderEpoch(3));
        batch
    }

    fn records(batch: &Batch) -> Vec<Record> {
        batch.decode_records(LIMIT).expect("valid batch").collect::<Result<_, _>>().expect("valid records")
    }

    #[test]
    fn retained_records_are_unchanged() {
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            for horizon in [None, Some(WallMillis(90_000_000))] {
                let batch = batch(codec);
                let decoded = DecodedBatch::new(&batch, LIMIT).expect("valid batch");
                let kept = decoded.retain(horizon, |record| record.offset != Offset(101)).expect("valid records");
                kept.verify().expect("valid CRC");
                let all = records(&batch);
                assert_eq!(records(&kept), [all[0].clone(), all[2].clone()], "{codec:?}");
                let (was, is) = (batch.header(), kept.header());
                assert_eq!((is.base_offset, is.last_offset_delta, is.leader_epoch), (Offset(100), 2, LeaderEpoch(3)));
                assert_eq!((is.producer_id, is.base_sequence, is.count), (was.producer_id, 17, 2));
                assert_eq!((is.max_timestamp, is.delete_horizon()), (WallMillis(2_000), horizon), "{codec:?}");
                assert_eq!(is.attributes.codec(), Ok(codec));
            }
        }
    }

    #[test]
    fn batch_with_a_long_zstd_window_does_not_grow() {
        const MAX_BYTES: usize = 16 << 20;
        let mut rng = Rng::new(1);
        let block: Vec<u8> = (0..(3 << 20) / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let value = block.repeat(4);
        let plain = BatchBuilder::new()
            .record(WallMillis(1_000), Some(b"a"), None, &[])
            .record(WallMillis(1_000), Some(b"a"), Some(value.as_slice()), &[])
            .build();
        let header = BatchHeader { attributes: plain.header().attributes.with_codec(Codec::Zstd), ..*plain.header() };
        let original = Batch::from_parts(header, Bytes::from(compress_with_long_window(plain.parts()[1])));
        assert!(original.size() < 4 << 20);

        let decoded = DecodedBatch::new(&original, MAX_BYTES).expect("valid batch");
        let kept = decoded.retain(None, |record| record.has_value).expect("valid records");
        kept.verify().expect("valid CRC");
        assert!(kept.size() < 4 << 20, "the batch has grown to {} bytes", kept.size());
        let record = kept.decode_records(MAX_BYTES).expect("valid batch").next().expect("no record");
        assert!(record.expect("valid record").value.is_some_and(|kept| kept == value));
    }

    #[test]
    fn delete_horizon_survives_further_compaction() {
        let horizon = Some(WallMillis(90_000_000));
        let marked =
            DecodedBatch::new(&batch(Codec::Zstd), LIMIT).expect("valid").retain(horizon, |_| true).expect("valid");
        let second =
            DecodedBatch::new(&marked, LIMIT).expect("valid").retain(None, |record| record.has_value).expect("valid");
        assert_eq!(second.header().delete_horizon(), horizon);
        assert_eq!(records(&second).iter().map(|record| record.timestamp.0).collect::<Vec<_>>(), [1_000, 2_000]);
    }

    #[test]
    fn empty_batch_keeps_its_offsets_and_producer() {
        let empty = batch(Codec::Lz4).without_records();
        empty.verify().expect("valid CRC");
        let header = empty.header();
        assert_eq!((header.base_offset, header.next_offset(), header.count), (Offset(100), Offset(103), 0));
        assert_eq!((header.producer_id, header.base_sequence), (ProducerId(4), 17));
        assert_eq!((header.max_timestamp, empty.size()), (WallMillis(3_000), crate::record::HEADER_LEN));
        assert_eq!(records(&empty), []);
    }
}
