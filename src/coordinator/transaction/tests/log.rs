//! Compares `__transaction_state` records with the bytes that Kafka's own classes produce.

use bytes::Bytes;

use super::harness::producer;
use crate::base::clock::WallMillis;
use crate::base::ids::{PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use crate::coordinator::transaction::metadata::{TxnMetadata, TxnPartition, TxnState};
use crate::coordinator::transaction::records::{TransactionRecord, from_value, to_record};
use crate::kafka_wire::Writer;
use crate::record::TxnOutcome;

const KEY: &str = "00000006636f70696572";
const START: i64 = 1_700_000_000_000;

fn hex(text: &str) -> Bytes {
    let digits = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(digits).collect()
}

fn decode(value: &str) -> TxnMetadata {
    match TransactionRecord::decode(hex(KEY), Some(hex(value))) {
        Ok(Some(TransactionRecord::TransactionLog(key, Some(value)))) if key.transactional_id == "copier" => {
            from_value(value).unwrap()
        }
        other => panic!("{other:?}"),
    }
}

fn empty() -> TxnMetadata {
    TxnMetadata::new(ProducerId(1_000), 60_000, WallMillis(START))
}

fn ongoing(version: i16) -> TxnMetadata {
    let partitions = [TxnPartition { topic: "orders".into(), index: PartitionIndex(0), topic_id: TopicId::default() }];
    let txn = empty().add_partitions(partitions.into(), version, WallMillis(START + 1));
    TxnMetadata { updated: WallMillis(START + 2), ..txn }
}

#[test]
fn transactions_are_written_as_kafka_writes_them() {
    let preparing = TxnMetadata {
        producer: producer(1_000, i16::MAX),
        next_id: Some(ProducerId(1_001)),
        state: TxnState::Prepare(TxnOutcome::Commit),
        updated: WallMillis(START + 3),
        ..ongoing(2)
    };
    let complete = preparing.complete(TxnOutcome::Commit, WallMillis(START + 4));
    for (txn, value) in [
        (empty(), "000100000000000003e800000000ea6000000000018bcfe56800ffffffffffffffff01000800000000000003e8"),
        (
            ongoing(2),
            "000100000000000003e800000000ea600102076f72646572730200000000000000018bcfe568020000018bcfe56801\
             02000800000000000003e802020002",
        ),
        (
            preparing,
            "000100000000000003e87fff0000ea600202076f72646572730200000000000000018bcfe568030000018bcfe56801\
             03000800000000000003e8010800000000000003e902020002",
        ),
        (
            complete,
            "000100000000000003e900000000ea6004010000018bcfe568040000018bcfe5680102000800000000000003e802020002",
        ),
    ] {
        let written = to_record(&"copier".into(), Some(&txn)).encode(&mut Writer::new());
        assert_eq!(written, Ok((hex(KEY), Some(hex(value)))), "{txn:?}");
        assert_eq!(decode(value), txn);
    }
}

#[test]
fn version_0_records_are_decoded() {
    let value =
        "000000000000000003e800000000ea60010000000100066f726465727300000001000000000000018bcfe568020000018bcfe56801";
    assert_eq!(decode(value), TxnMetadata { previous_id: ProducerId(-1), ..ongoing(0) });
}

/// The `last_epoch` value is stored in a tagged field that only this broker knows. Kafka skips the field.
#[test]
fn last_epoch_is_written_in_a_field_that_kafka_ignores() {
    let txn = TxnMetadata { last_epoch: Some(ProducerEpoch(i16::MAX - 1)), ..empty() };
    let value = "000100000000000003e800000000ea6000000000018bcfe56800ffffffffffffffff02000800000000000003e81f027ffe";
    let written = to_record(&"copier".into(), Some(&txn)).encode(&mut Writer::new());
    assert_eq!(written, Ok((hex(KEY), Some(hex(value)))));
    assert_eq!(decode(value), txn);
}
