//! Tests for parsing, encoding and updating batch headers.

use super::*;
use crate::record::{RecordErrorKind, check};

macro_rules! recorded {
    ($name:literal) => {
        include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/frames/batches/", $name, ".batch"))
    };
}

/// Batches captured from real clients and from Apache Kafka, as (name, bytes, codec, record count).
const RECORDED: [(&str, &[u8], Codec, i32); 11] = [
    ("aiokafka", recorded!("aiokafka-none"), Codec::None, 1),
    ("java", recorded!("java-none"), Codec::None, 50),
    ("java, snappy", recorded!("java-snappy"), Codec::Snappy, 50),
    ("kafka-python", recorded!("kafka-python-none"), Codec::None, 30),
    ("kafkajs", recorded!("kafkajs-none"), Codec::None, 15),
    ("librdkafka", recorded!("librdkafka-none"), Codec::None, 26),
    ("librdkafka, gzip", recorded!("librdkafka-gzip"), Codec::Gzip, 26),
    ("librdkafka, transactional", recorded!("librdkafka-transactional"), Codec::None, 1),
    ("stored by Kafka, lz4", recorded!("stored-lz4"), Codec::Lz4, 26),
    ("stored by Kafka, none", recorded!("stored-none"), Codec::None, 1),
    ("stored by Kafka, zstd", recorded!("stored-zstd"), Codec::Zstd, 26),
];

fn parse(bytes: &'static [u8]) -> Batch {
    let mut rest = Bytes::from_static(bytes);
    let batch = Batch::split_from(&mut rest).expect("a recorded batch");
    assert!(rest.is_empty());
    batch
}

#[test]
fn recorded_batches_round_trip() {
    for (name, bytes, codec, count) in RECORDED {
        let batch = parse(bytes);
        assert_eq!(batch.verify(), Ok(()), "{name}");
        assert_eq!(batch.header().attributes.codec(), Ok(codec), "{name}");
        assert_eq!(batch.header().count, count, "{name}");
        assert_eq!(batch.size(), bytes.len(), "{name}");
        assert_eq!(batch.parts().map(|part| &part[..]).concat(), bytes, "{name}");
        assert_eq!(batch.header().encode(), bytes[..HEADER_LEN], "{name}");
    }
}

#[test]
fn recorded_batches_contain_the_produced_records() {
    let values = |bytes| {
        let records = parse(bytes).records().expect("not compressed");
        records.map(|record| record.expect("valid record").value.expect("a value")).collect::<Vec<_>>()
    };
    assert_eq!(values(recorded!("aiokafka-none")), ["0"]);
    assert_eq!(values(recorded!("stored-none")), ["7"]);
    assert_eq!(values(recorded!("java-none")), (1..=50).map(|n| n.to_string()).collect::<Vec<_>>());
    assert_eq!(values(recorded!("kafka-python-none")), (0..30).map(|n| format!("x{n}")).collect::<Vec<_>>());

    let mut records = parse(recorded!("kafkajs-none")).records().expect("not compressed");
    let second = records.nth(1).expect("15 records").expect("valid record");
    assert_eq!((second.key.as_deref(), second.value.as_deref()), (Some(&b"2"[..]), Some(&b"v2"[..])));
    assert_eq!(second.offset, Offset(1));
    assert_eq!(records.count(), 13);
}

#[test]
fn records_fails_on_a_compressed_batch() {
    let batch = parse(recorded!("stored-zstd"));
    assert_eq!(batch.records().expect_err("compressed").kind(), RecordErrorKind::UnsupportedCompression);
}

#[test]
fn assigning_offset_and_epoch_keeps_the_crc_valid() {
    let sent = parse(recorded!("java-none"));
    let mut stored = sent.clone();
    stored.assign(Offset(1 << 40), LeaderEpoch(7));

    assert_eq!(stored.verify(), Ok(()));
    assert_eq!(stored.header().last_offset(), Offset((1 << 40) + 49));
    assert_eq!(stored.header().leader_epoch, LeaderEpoch(7));
    let (sent, stored) = (sent.parts().map(|p| &p[..]).concat(), stored.parts().map(|p| &p[..]).concat());
    assert_eq!(sent[CRC_DATA_START..], stored[CRC_DATA_START..]);
}

#[test]
fn append_time_overrides_all_record_timestamps() {
    let mut batch = parse(recorded!("kafka-python-none"));
    batch.set_append_time(WallMillis(1_700_000_000_000));
    assert_eq!(batch.verify(), Ok(()), "the CRC must be recomputed");
    for record in batch.records().expect("not compressed") {
        assert_eq!(record.expect("valid record").timestamp, WallMillis(1_700_000_000_000));
    }
}

#[test]
fn splits_batches_and_rejects_a_truncated_one() {
    let mut bytes = Bytes::from([recorded!("aiokafka-none").as_slice(), recorded!("java-none")].concat());
    let truncated = bytes.slice(..bytes.len() - 1);
    assert_eq!(Batch::split_from(&mut bytes).map(|batch| batch.size()), Ok(69));
    assert_eq!(Batch::split_from(&mut bytes).map(|batch| batch.size()), Ok(502));
    assert!(bytes.is_empty());
    assert_eq!(check::from_leader(truncated), Err(RecordError::Truncated { needed: 502, available: 501 }));
}

#[test]
fn invalid_headers_are_rejected() {
    let java = recorded!("java-none");
    let with = |at: usize, byte: u8| {
        let mut bytes = java.to_vec();
        bytes[at] = byte;
        BatchHeader::parse(&bytes)
    };
    assert_eq!(with(MAGIC_POSITION, 0), Err(RecordError::OldFormat(0)));
    assert_eq!(with(MAGIC_POSITION, 1), Err(RecordError::OldFormat(1)));
    assert_eq!(with(MAGIC_POSITION, 3), Err(RecordError::UnknownFormat(3)));
    assert_eq!(with(8, 0x80).expect_err("a negative length").kind(), RecordErrorKind::Corrupt);
    assert_eq!(BatchHeader::parse(&java[..60]), Err(RecordError::Truncated { needed: 61, available: 60 }));
    assert_eq!(BatchHeader::parse(&[]), Err(RecordError::Truncated { needed: 61, available: 0 }));
}
