//! Fuzzes record batch validation and decompression. The input is two bytes of topic settings and a batch.
//!
//! Validation must use bounded memory and reach the same result with and without compression. An accepted batch must
//! be readable by consumers and followers, and compaction must preserve its records.

#![no_main]

#[path = "../it/allocations.rs"]
mod allocations;
mod common;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use dohle::record::check::{self, BatchRules, InlineBudget, TimestampType, Validation};
use dohle::record::compression::Compression;
use dohle::record::{
    Batch, BatchBuilder, Codec, DecodedBatch, EndTxnMarker, HEADER_LEN, NO_TIMESTAMP, Record, RecordError, TxnOutcome,
};
use libfuzzer_sys::fuzz_target;

use allocations::allocated_by;

const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
const NOW: WallMillis = WallMillis(1_700_000_000_000);

/// The largest decompressed batch size for which the fuzzer runs all of its checks. Larger batches would be too slow.
const MAX_EXPANDED_BYTES: usize = 256 << 10;

/// The most memory that validating a client's batch may allocate. The LZ4 decoder alone can reserve 8 MiB.
const MAX_ALLOCATED_BYTES: usize = 12 << 20;

fuzz_target!(init: common::write_seeds(seeds), |input: &[u8]| run(input));

fn run(input: &[u8]) {
    let [flags, codec, bytes @ ..] = input else { return };
    let rules = BatchRules {
        max_bytes: usize::MAX,
        keys_required: flags & 1 != 0,
        timestamps: match flags >> 1 & 3 {
            0 => TimestampType::Append,
            1 => TimestampType::Create { before_max_ms: 1_000, after_max_ms: 1_000 },
            _ => TimestampType::Create { before_max_ms: i64::MAX, after_max_ms: i64::MAX },
        },
        compression: CODECS.get(usize::from(*codec)).copied().map(Compression::new),
        check_compressed: true,
        schema_fields: &[],
        now: NOW,
    };
    let mut bytes = bytes.to_vec();
    if flags & 8 == 0 && bytes.len() >= HEADER_LEN {
        let length = bytes.len() as u32 - 12;
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        common::repair_crc(&mut bytes, common::BATCH_CRC_POSITION);
    }
    let bytes = Bytes::from(bytes);

    let (checked, allocated) = allocated_by(|| check::from_client(bytes.clone(), &rules, &mut InlineBudget::default()));
    assert!(allocated <= MAX_ALLOCATED_BYTES, "validating {} bytes allocated {allocated} bytes", bytes.len());
    let replicated = check::from_leader(bytes);
    let Ok([batch]) = replicated.as_deref() else {
        return assert!(checked.is_err(), "the leader accepted a batch that followers reject");
    };
    let plain = match batch.recompress(Compression::new(Codec::None), MAX_EXPANDED_BYTES) {
        Ok(plain) => plain,
        Err(RecordError::Expansion { .. }) => return,
        Err(error) => return assert!(finish(checked).is_err(), "accepted a batch that cannot be opened: {error}"),
    };
    if let Some(marker) = EndTxnMarker::from_batch(&plain) {
        let encoded = marker.batch(ProducerId(1), ProducerEpoch(0), NOW);
        assert_eq!(EndTxnMarker::from_batch(&encoded), Some(marker), "the round trip changed the marker");
    }

    let result = finish(checked);
    let plain_rules = BatchRules { compression: None, ..rules };
    let expected = finish(check::from_client(serialize(&plain).into(), &plain_rules, &mut InlineBudget::default()));
    assert_eq!(result.as_ref().err(), expected.as_ref().err(), "compression changed the result of validation");
    if let (Ok(accepted), Ok(expected)) = (result, expected) {
        assert_eq!(records(&accepted), records(&expected), "compression changed the records");
        check_accepted(accepted, &rules);
    }
}

/// Returns the validated batch. If the broker would defer part of the validation to a worker thread, runs that part
/// now.
fn finish(checked: Result<Validation, RecordError>) -> Result<Batch, RecordError> {
    match checked? {
        Validation::Done(batch, _) => Ok(batch),
        Validation::Deferred(deferred) => deferred.validate().map(|(batch, _)| batch),
    }
}

fn check_accepted(mut batch: Batch, rules: &BatchRules) {
    batch.assign(Offset(100), LeaderEpoch(1));
    assert_eq!(check::from_leader(serialize(&batch).into()), Ok(vec![batch.clone()]), "followers see another batch");

    let (header, mut all) = (batch.header(), records(&batch));
    assert!(all.iter().map(|record| record.offset.0).eq(100..header.next_offset().0), "offsets are not consecutive");
    let max_timestamp = all.iter().map(|record| record.timestamp).fold(NO_TIMESTAMP, Ord::max);
    assert_eq!(header.max_timestamp, max_timestamp, "the header has the wrong maximum timestamp");
    for record in &all {
        assert!(record.key.is_some() || !rules.keys_required, "accepted a record without a key");
        record.headers.clone().for_each(drop);
    }

    let decoded = DecodedBatch::new(&batch, MAX_EXPANDED_BYTES).expect("compaction can open an accepted batch");
    let compacted = decoded.retain(Some(NOW), |record| record.has_value).expect("an accepted batch can be compacted");
    compacted.verify().expect("a compacted batch has a valid checksum");
    all.retain(|record| record.value.is_some());
    assert_eq!(records(&compacted), all, "compaction changed the records that it kept");
}

fn records(batch: &Batch) -> Vec<Record> {
    let records = batch.decode_records(check::MAX_STORED_EXPANDED_BYTES).and_then(Iterator::collect);
    records.expect("consumers can read an accepted batch")
}

fn serialize(batch: &Batch) -> Vec<u8> {
    batch.parts().map(|part| &part[..]).concat()
}

/// Returns the initial fuzz inputs: batches recorded from real clients, a transaction marker, and generated batches in
/// every compression codec.
fn seeds() -> Vec<Vec<u8>> {
    let mut batches = common::read_fixtures("frames/batches", "batch");
    let marker = EndTxnMarker { outcome: TxnOutcome::Commit, coordinator_epoch: 1 };
    batches.push(serialize(&marker.batch(ProducerId(1), ProducerEpoch(0), NOW)));
    // The larger batch is decompressed in several pieces, on a worker thread.
    for value_bytes in [10, 70_000] {
        let value = vec![b'v'; value_bytes];
        let batch = BatchBuilder::idempotent(ProducerId(1), ProducerEpoch(0), 0)
            .record(NOW, Some(b"a"), Some(&value), &[("header", Some(b"value")), ("null", None)])
            .record(WallMillis(NOW.0 + 5), Some(b"b"), None, &[])
            .record(WallMillis(NOW.0 - 5), None, Some(&value), &[])
            .build();
        let compress = |codec| serialize(&batch.recompress(Compression::new(codec), MAX_EXPANDED_BYTES).unwrap());
        batches.extend(CODECS.map(compress));
    }
    batches.iter().map(|batch| [&[4, u8::MAX], &batch[..]].concat()).collect()
}
