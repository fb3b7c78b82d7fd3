//! Tests that batch validation rejects each kind of invalid batch.

use super::*;
use crate::base::ids::{LeaderEpoch, ProducerEpoch, ProducerId};
use crate::base::rng::Rng;
use crate::base::tests::seeds;
use crate::record::compression::compress;
use crate::record::{Attributes, BatchBuilder, EndTxnMarker, HEADER_LEN, RecordErrorKind, TxnOutcome};

const NOW: WallMillis = WallMillis(1_700_000_000_000);

const RULES: BatchRules = BatchRules {
    max_bytes: 1 << 20,
    keys_required: false,
    timestamps: TimestampType::Create { before_max_ms: i64::MAX, after_max_ms: 3_600_000 },
    compression: None,
    check_compressed: true,
    schema_fields: &[],
    now: NOW,
};

const CODECS: [Codec; 4] = [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

/// Validates a batch as far as the broker would on a reactor, if it were the only batch of its request.
fn validate_inline(records: Bytes, rules: &BatchRules) -> Result<Validation, RecordError> {
    super::from_client(records, rules, &mut InlineBudget::default())
}

/// Validates a batch completely, including the part that the broker would defer to a worker thread.
fn from_client(records: Bytes, rules: &BatchRules) -> Result<Batch, RecordError> {
    match validate_inline(records, rules)? {
        Validation::Done(batch, _) => Ok(batch),
        Validation::Deferred(deferred) => deferred.validate().map(|(batch, _)| batch),
    }
}

/// Returns three valid records: one with a key and headers, one with a null value, and one with a null key.
fn valid() -> BatchBuilder {
    BatchBuilder::idempotent(ProducerId(4), ProducerEpoch(0), 0)
        .record(NOW, Some(b"k"), Some(b"one"), &[("h", Some(b"x")), ("null", None)])
        .record(WallMillis(NOW.0 + 5), Some(b"k"), None, &[])
        .record(WallMillis(NOW.0 - 5), None, Some(b"three"), &[])
}

fn bytes(batch: &Batch) -> Vec<u8> {
    batch.parts().map(|part| &part[..]).concat()
}

/// Corrupts a valid batch, fixes its length and CRC, and returns the validation error.
fn corrupt(mutate: impl FnOnce(&mut Vec<u8>)) -> RecordError {
    let mut bytes = bytes(&valid().build());
    mutate(&mut bytes);
    from_client(fix_crc(bytes), &RULES).expect_err("the corruption must be detected")
}

/// Corrupts a valid batch's records and returns the validation error. Asserts that every codec gives that error.
fn corrupt_records(mutate: impl FnOnce(&mut Vec<u8>)) -> RecordError {
    let mut bytes = bytes(&valid().build());
    mutate(&mut bytes);
    let error = from_client(fix_crc(bytes.clone()), &RULES).expect_err("the corruption must be detected");
    for codec in CODECS {
        let (header, records) = bytes.split_at(HEADER_LEN);
        let compressed = with_body(header, codec, &compress(Compression::new(codec), records));
        assert_eq!(from_client(compressed, &RULES).as_ref(), Err(&error), "{codec:?}");
    }
    error
}

/// Builds a batch from `header` and `body`, and marks it as compressed with `codec`.
fn with_body(header: &[u8], codec: Codec, body: &[u8]) -> Bytes {
    let mut bytes = [header, body].concat();
    let attributes = Attributes::default().with_codec(codec);
    bytes[21..23].copy_from_slice(&attributes.0.to_be_bytes());
    fix_crc(bytes)
}

/// Recomputes the length and CRC of an encoded batch.
fn fix_crc(mut bytes: Vec<u8>) -> Bytes {
    let length = bytes.len() as i32 - 12;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

fn put_i32(bytes: &mut [u8], at: usize, value: i32) {
    bytes[at..at + 4].copy_from_slice(&value.to_be_bytes());
}

#[test]
fn valid_batch_is_accepted_unchanged() {
    let sent = valid().build();
    let accepted = from_client(Bytes::from(bytes(&sent)), &RULES).expect("valid batch");
    assert_eq!(accepted, sent);
    assert_eq!(accepted.header().max_timestamp, WallMillis(NOW.0 + 5));
}

#[test]
fn invalid_headers_are_rejected() {
    assert_eq!(corrupt(|b| b[7] = 1), RecordError::BaseOffset(1));
    assert_eq!(corrupt(|b| put_i32(b, 57, 0)), RecordError::Count(0));
    assert_eq!(corrupt(|b| put_i32(b, 57, -1)), RecordError::Count(-1));
    assert_eq!(corrupt(|b| put_i32(b, 23, 3)), RecordError::OffsetRange { last_offset_delta: 3, count: 3 });
    assert_eq!(corrupt(|b| b[22] |= 0x20), RecordError::ControlBatch);
    assert_eq!(corrupt(|b| b[22] |= 0x05), RecordError::UnknownCodec(5));
    assert_eq!(corrupt(|b| b[22] |= 0x08), RecordError::AppendTime);
    assert_eq!(corrupt(|b| put_i32(b, 53, -1)), RecordError::Sequence(-1));
    assert_eq!(corrupt(|b| b[16] = 1), RecordError::OldFormat(1));
}

#[test]
fn malformed_records_are_rejected() {
    let malformed = |record, reason| RecordError::Malformed { record, reason };
    let first = HEADER_LEN; // a record starts with its length, attributes, timestamp delta and offset delta
    assert_eq!(corrupt_records(|b| b[first + 3] = 2), RecordError::OffsetDelta { record: 0, offset_delta: 1 });
    assert_eq!(corrupt_records(|b| b[first] += 2), malformed(0, "extra bytes follow the last field"));
    assert_eq!(corrupt_records(|b| b[first] = 0), malformed(0, "the record is empty"));
    assert_eq!(corrupt_records(|b| b[first] = 0x7e), malformed(0, "the record length is out of bounds"));
    assert_eq!(corrupt_records(|b| b[first + 4] = 0x7e), malformed(0, "the key length is out of bounds"));
    let error = corrupt_records(|b| b[first + 4] = 3);
    assert_eq!(error, malformed(0, "the key length is out of bounds"), "a length of -2");
    assert_eq!(corrupt_records(|b| b[first + 10] = 0x7e), malformed(0, "invalid header count"));
    assert_eq!(corrupt_records(|b| b[first + 10] = 1), malformed(0, "invalid header count"));
    assert_eq!(corrupt_records(|b| b[first + 11] = 0x7e), malformed(0, "a header length is out of bounds"));
    assert_eq!(corrupt_records(|b| b.push(0)), malformed(3, "extra bytes follow the last record"));
    assert_eq!(corrupt_records(|b| b.truncate(b.len() - 1)), malformed(2, "the record length is out of bounds"));
    let more = |b: &mut Vec<u8>| {
        put_i32(b, 57, i32::MAX);
        put_i32(b, 23, i32::MAX - 1);
    };
    let error = corrupt_records(more);
    assert_eq!(error, malformed(3, "the length is truncated"), "a count of two billion must fail quickly");
}

#[test]
fn crc_detects_a_flipped_bit() {
    let valid = bytes(&valid().build());
    for at in 17..valid.len() {
        let mut flipped = valid.clone();
        flipped[at] ^= 0x10;
        let error = from_client(Bytes::from(flipped), &RULES).expect_err("flipped");
        assert!(matches!(error, RecordError::Crc { .. }), "byte {at}: {error}");
        assert_eq!(error.kind(), RecordErrorKind::Corrupt);
    }
}

#[test]
fn enforces_size_batch_count_and_required_keys() {
    let one = Bytes::from(bytes(&valid().build()));
    let small = BatchRules { max_bytes: one.len() - 1, ..RULES };
    assert_eq!(from_client(one.clone(), &small).expect_err("large").kind(), RecordErrorKind::TooLarge);
    let exact = BatchRules { max_bytes: one.len(), ..RULES };
    assert_eq!(from_client(one.clone(), &exact).map(|batch| batch.size()), Ok(one.len()));

    let two = Bytes::from([&one[..], &one[..]].concat());
    assert_eq!(from_client(two, &RULES), Err(RecordError::MoreThanOneBatch(one.len())));

    let compacted = BatchRules { keys_required: true, ..RULES };
    let error = from_client(one, &compacted).expect_err("the third record has no key");
    assert_eq!((error.kind(), rejected_indexes(&error)), (RecordErrorKind::Invalid, vec![2]));
}

/// Returns a key or value in the schema registry's wire format, with an empty payload.
fn with_schema_id(id: i32) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes()].concat()
}

#[test]
fn schema_ids_are_collected_even_if_compressed_batches_are_not_validated() {
    use RecordField::{Key, Value};
    let (seven, eight) = (with_schema_id(7), with_schema_id(8));
    let batch = BatchBuilder::new()
        .record(NOW, Some(&seven), None, &[])
        .record(NOW, None, Some(&seven), &[])
        .record(NOW, Some(&seven), Some(&eight), &[])
        .build();
    let rules = BatchRules { schema_fields: &[Key, Value], check_compressed: false, ..RULES };
    let expected = SchemaIds::from([((Key, 7), 0), ((Value, 7), 1), ((Value, 8), 2)]);
    for sent in [bytes(&batch).into(), compressed(&batch, Codec::Lz4)] {
        let checked = validate_inline(sent, &rules);
        assert!(matches!(&checked, Ok(Validation::Done(_, ids)) if *ids == expected), "{checked:?}");
    }
}

#[test]
fn records_without_a_schema_id_or_with_too_many_ids_are_rejected() {
    let rejected = |values: Vec<Vec<u8>>| {
        let mut batch = BatchBuilder::new();
        for value in values {
            batch.push(NOW, Some(b"keys are not validated"), Some(&value), &[]);
        }
        let rules = BatchRules { schema_fields: &[RecordField::Value], ..RULES };
        let error = from_client(bytes(&batch.build()).into(), &rules).expect_err("some records are invalid");
        (error.kind(), rejected_indexes(&error))
    };
    let values = vec![vec![], with_schema_id(1), vec![0; 4], vec![1; 5]];
    assert_eq!(rejected(values), (RecordErrorKind::Invalid, vec![0, 2, 3]));
    let limit = MAX_BATCH_SCHEMA_IDS as i32;
    assert_eq!(rejected((0..=limit).chain([0]).map(with_schema_id).collect()), (RecordErrorKind::Invalid, vec![limit]));
}

#[test]
fn every_rejected_record_is_reported() {
    let (key, far) = (Some(&b"k"[..]), WallMillis(NOW.0 + 11));
    let batch = BatchBuilder::new()
        .record(NOW, None, None, &[])
        .record(NOW, key, None, &[])
        .record(far, key, None, &[])
        .record(far, None, None, &[])
        .build();
    let sent = Bytes::from(bytes(&batch));
    let timestamps = TimestampType::Create { before_max_ms: i64::MAX, after_max_ms: 10 };
    let validate = |rules| {
        let error = from_client(sent.clone(), &rules).expect_err("some records are invalid");
        (error.kind(), rejected_indexes(&error), error.to_string())
    };
    let (kind, records, message) = validate(BatchRules { keys_required: true, ..RULES });
    assert_eq!((kind, records), (RecordErrorKind::Invalid, vec![0, 3]));
    assert_eq!(message, "Compacted topic cannot accept message without key, and 1 more record(s) were rejected");
    let (kind, records, _) = validate(BatchRules { keys_required: true, timestamps, ..RULES });
    assert_eq!((kind, records), (RecordErrorKind::InvalidTimestamp, vec![0, 2, 3]));

    let compressed = compressed(&batch, Codec::Lz4);
    let header_only = BatchRules { timestamps, check_compressed: false, ..RULES };
    let error = from_client(compressed, &header_only).expect_err("the header timestamp is out of range");
    assert_eq!((error.kind(), rejected_indexes(&error)), (RecordErrorKind::InvalidTimestamp, vec![]));
}

fn rejected_indexes(error: &RecordError) -> Vec<i32> {
    error.record_errors("orders-0", usize::MAX).into_iter().map(|(record, _)| record).collect()
}

#[test]
fn enforces_timestamp_limits() {
    let at = |timestamp| {
        let batch = BatchBuilder::new().record(NOW, None, None, &[]).record(timestamp, None, None, &[]).build();
        Bytes::from(bytes(&batch))
    };
    let rules = BatchRules { timestamps: TimestampType::Create { before_max_ms: 1000, after_max_ms: 10 }, ..RULES };
    for time in [NOW.0 - 1000, NOW.0 + 10, NO_TIMESTAMP.0] {
        assert!(from_client(at(WallMillis(time)), &rules).is_ok(), "{time}");
    }
    for time in [NOW.0 - 1001, NOW.0 + 11, i64::MIN, i64::MAX, 0] {
        let error = from_client(at(WallMillis(time)), &rules).expect_err("out of range");
        assert_eq!((error.kind(), rejected_indexes(&error)), (RecordErrorKind::InvalidTimestamp, vec![1]), "{time}");
    }

    let append = BatchRules { timestamps: TimestampType::Append, ..RULES };
    let stamped = from_client(at(WallMillis(0)), &append).expect("any timestamp is accepted");
    assert_eq!(stamped.verify(), Ok(()));
    assert!(stamped.header().attributes.has_append_time());
    assert_eq!(stamped.header().max_timestamp, NOW);
}

#[test]
fn wrong_max_timestamp_is_corrected() {
    let mut sent = valid().build();
    sent.set_max_timestamp(WallMillis(NOW.0 + 1_000_000));
    let accepted = from_client(Bytes::from(bytes(&sent)), &RULES).expect("otherwise valid");
    assert_eq!(accepted, valid().build());
}

#[test]
fn follower_accepts_multiple_batches_and_markers() {
    let mut data = valid().build();
    data.assign(Offset(10), LeaderEpoch(2));
    let marker = EndTxnMarker { outcome: TxnOutcome::Commit, coordinator_epoch: 3 };
    let mut end = marker.batch(ProducerId(4), ProducerEpoch(0), NOW);
    end.assign(Offset(13), LeaderEpoch(2));

    let sent = Bytes::from([bytes(&data), bytes(&end)].concat());
    let accepted = from_leader(sent.clone()).expect("both batches are valid");
    assert_eq!(accepted, [data, end]);
    assert_eq!(EndTxnMarker::from_batch(&accepted[0]), None);
    assert_eq!(EndTxnMarker::from_batch(&accepted[1]), Some(marker));

    let mut damaged = sent.to_vec();
    *damaged.last_mut().expect("not empty") ^= 1;
    assert_eq!(from_leader(Bytes::from(damaged)).expect_err("damaged").kind(), RecordErrorKind::Corrupt);
}

/// To fuzz for longer, run `DOHLE_FUZZ_SECONDS=600 cargo test --lib mutated_batches_never_panic`.
#[test]
fn mutated_batches_never_panic() {
    let valid = bytes(&valid().build());
    for seed in seeds(20_000) {
        let mut rng = Rng::new(seed);
        let mut mutant = valid.clone();
        for _ in 0..=rng.below(4) {
            let at = rng.below(mutant.len());
            match rng.below(4) {
                0 => mutant[at] = rng.next_u64() as u8,
                1 => mutant.truncate(at.max(1)),
                2 => mutant.insert(at, rng.next_u64() as u8),
                _ => mutant[at] ^= 1 << rng.below(8),
            }
        }
        if mutant.len() > 21 && seed % 4 != 0 {
            let crc = crc32c::crc32c(&mutant[21..]);
            mutant[17..21].copy_from_slice(&crc.to_be_bytes());
        }
        if let Ok(batch) = from_client(Bytes::from(mutant.clone()), &RULES)
            && let Ok(records) = batch.records()
        {
            for record in records {
                let record = record.unwrap_or_else(|error| panic!("seed {seed}: {error} in an accepted batch"));
                assert!(record.headers.count() <= mutant.len(), "seed {seed}");
            }
        }
        let _ = from_leader(Bytes::from(mutant));
    }
}

fn compressed(batch: &Batch, codec: Codec) -> Bytes {
    Bytes::from(bytes(&batch.recompress(Compression::new(codec), 16 << 20).expect("valid batch")))
}

#[test]
fn batches_are_recompressed_with_the_topic_codec() {
    let sent = valid().build();
    for wanted in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let rules = BatchRules { compression: Some(Compression::new(wanted)), ..RULES };
        for codec in [Codec::None, Codec::Gzip, Codec::Zstd] {
            let accepted = from_client(compressed(&sent, codec), &rules).expect("valid batch");
            accepted.verify().expect("valid CRC");
            assert_eq!(accepted.header().attributes.codec(), Ok(wanted), "{codec:?}");
            let records = |batch: &Batch| batch.decode_records(1 << 20).expect("valid").collect::<Result<Vec<_>, _>>();
            assert_eq!(records(&accepted), records(&sent), "{codec:?} to {wanted:?}");
        }
    }
    let small = BatchRules { compression: Some(Compression::new(Codec::None)), max_bytes: 150, ..RULES };
    let text = BatchBuilder::new().record(NOW, None, Some(&[b'a'; 1_000]), &[]).build();
    let zstd = compressed(&text, Codec::Zstd);
    assert!(zstd.len() <= 150, "{} bytes", zstd.len());
    assert!(matches!(from_client(zstd, &small), Err(RecordError::TooLarge { limit: 150, .. })));
}

#[test]
fn compressed_records_are_decoded_only_if_a_rule_requires_it() {
    const NO_VALIDATION: BatchRules = BatchRules { check_compressed: false, ..RULES };
    let sent = compressed(&valid().build(), Codec::Lz4);
    from_client(sent.clone(), &NO_VALIDATION).expect("no rule requires decompression");
    let keys = BatchRules { keys_required: true, ..NO_VALIDATION };
    let rejected = RejectedRecord { record: 2, reason: RejectReason::NoKey };
    assert_eq!(from_client(sent.clone(), &keys), Err(RecordError::Rejected(vec![rejected])));
    let old = BatchRules { timestamps: TimestampType::Create { before_max_ms: 4, after_max_ms: 5 }, ..NO_VALIDATION };
    let rejected = RejectedRecord { record: 2, reason: RejectReason::Timestamp(NOW.0 - 5) };
    assert_eq!(from_client(sent.clone(), &old), Err(RecordError::Rejected(vec![rejected])));
}

#[test]
fn an_implausible_record_count_is_checked_even_if_validation_is_disabled() {
    let mut sent = compressed(&valid().build(), Codec::Zstd).to_vec();
    put_i32(&mut sent, 23, i32::MAX - 1); // the last offset delta
    put_i32(&mut sent, 57, i32::MAX); // the record count
    let result = from_client(fix_crc(sent), &BatchRules { check_compressed: false, ..RULES });
    assert_eq!(result.map_err(|error| error.kind()).err(), Some(RecordErrorKind::Invalid));
}

#[test]
fn invalid_compressed_data_is_rejected_unless_validation_is_disabled() {
    let header = &bytes(&valid().build())[..HEADER_LEN];
    for codec in CODECS {
        let garbage = with_body(header, codec, b"no codec made this");
        let error = from_client(garbage.clone(), &RULES).expect_err("consumers could not decode this batch");
        assert!(matches!(error, RecordError::Decompression(_)), "{codec:?}: {error}");
        assert_eq!(error.kind(), RecordErrorKind::Invalid);
        from_client(garbage, &BatchRules { check_compressed: false, ..RULES }).expect("not decompressed");
    }
}

/// Validates a compressed batch with records of many sizes, some of which span several decompression chunks.
#[test]
fn large_compressed_batch_is_deferred_and_validated_in_chunks() {
    let mut large = BatchBuilder::new();
    for record in 0..2_000 {
        let value = vec![record as u8; if record % 500 == 7 { 100_000 } else { record }];
        large.push(NOW, Some(b"key"), Some(&value), &[]);
    }
    let large = large.build();
    for codec in CODECS {
        let sent = compressed(&large, codec);
        assert!(matches!(validate_inline(sent.clone(), &RULES), Ok(Validation::Deferred(_))), "{codec:?}");
        assert_eq!(from_client(sent.clone(), &RULES).map(|accepted| bytes(&accepted)), Ok(sent.to_vec()), "{codec:?}");
        let small = compressed(&valid().build(), codec);
        assert!(matches!(validate_inline(small, &RULES), Ok(Validation::Done(..))), "{codec:?}");
    }
    let plain = Bytes::from(bytes(&large));
    let rules = BatchRules { max_bytes: plain.len(), ..RULES };
    assert!(matches!(validate_inline(plain.clone(), &rules), Ok(Validation::Done(..))), "no decompression needed");
    let recompress = BatchRules { compression: Some(Compression::new(Codec::Zstd)), ..rules };
    assert!(matches!(validate_inline(plain, &recompress), Ok(Validation::Deferred(_))), "compression is slow too");
}

/// Validates 1,000 copies of a batch with one budget, and returns how many of them were not deferred.
fn count_inline(sent: &Bytes, rules: &BatchRules) -> usize {
    let mut budget = InlineBudget::default();
    let results = (0..1_000).map(|_| super::from_client(sent.clone(), rules, &mut budget));
    let count = results.filter(|result| !matches!(result, Ok(Validation::Deferred(_)))).count();
    assert!(budget.spent() < 2 * INLINE_BUDGET_BYTES, "{budget:?}");
    count
}

fn with_value_bytes(size: usize) -> Batch {
    let value = vec![b'v'; size];
    BatchBuilder::new().record(NOW, None, Some(&value), &[]).build()
}

#[test]
fn batches_share_one_budget_for_inline_decompression() {
    let keys_required = BatchRules { keys_required: true, ..RULES };
    for codec in CODECS {
        let count = |size: usize, rules: &BatchRules| count_inline(&compressed(&with_value_bytes(size), codec), rules);
        assert!((36..64).contains(&count(16 << 10, &RULES)), "{codec:?}: a few dozen usual batches stay inline");
        assert!(count(1, &RULES) <= 256, "{codec:?}: setting up a decoder is work");
        assert!(count(127 << 10, &RULES) <= 8, "{codec:?}: the decompressed size counts");
        assert!(count(127 << 10, &keys_required) <= 8, "{codec:?}: rejected batches count");
        assert_eq!(count(200 << 10, &RULES), 0, "{codec:?}: attempts stop although none succeeds");
    }
    assert_eq!(count_inline(&bytes(&valid().build()).into(), &RULES), 1_000, "uncompressed batches need no budget");
}

#[test]
fn lz4_setup_cost_grows_with_the_declared_block_size() {
    let cost = |descriptor: u8| setup_cost(Codec::Lz4, &[0x04, 0x22, 0x4d, 0x18, 0x60, descriptor]);
    assert_eq!([0x40, 0x70].map(cost), [4 << 10, 64 << 10]);
}

#[test]
fn even_a_small_batch_is_not_compressed_inline_at_a_high_level() {
    let rules = BatchRules { compression: Some(Compression { codec: Codec::Zstd, level: 22 }), ..RULES };
    for codec in [Codec::None, Codec::Gzip] {
        assert_eq!(count_inline(&compressed(&valid().build(), codec), &rules), 0, "{codec:?}");
    }
}

#[test]
fn small_uncompressed_batches_are_compressed_inline_within_the_budget() {
    for codec in CODECS {
        let rules = BatchRules { compression: Some(Compression::new(codec)), ..RULES };
        let count = |size: usize| count_inline(&bytes(&with_value_bytes(size)).into(), &rules);
        assert!((16..=128).contains(&count(1)), "{codec:?}: setting up an encoder is work");
        assert!((1..=20).contains(&count(16 << 10)), "{codec:?}: compression costs more than validation");
        assert_eq!(count(MAX_INLINE_BYTES), 0, "{codec:?}: a large batch goes to a worker");
    }
}

#[test]
fn a_batch_grows_little_on_the_calling_thread() {
    let plain = with_value_bytes(1);
    for codec in CODECS {
        let rules = BatchRules { compression: Some(Compression::new(codec)), ..RULES };
        let checked = validate_inline(bytes(&plain).into(), &rules);
        let Ok(Validation::Done(batch, _)) = checked else { panic!("{codec:?}: {checked:?}") };
        assert_eq!(batch.header().attributes.codec(), Ok(codec));
        assert!(batch.size() < plain.size() + 64, "{codec:?}: {} bytes", batch.size());

        let expanding = BatchRules { compression: Some(Compression::new(Codec::None)), ..RULES };
        assert_eq!(count_inline(&compressed(&plain, codec), &expanding), 0, "{codec:?}: this could grow greatly");
    }
}
