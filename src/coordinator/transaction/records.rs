//! Converts transaction metadata to and from `__transaction_state` records in Apache Kafka's format.

use std::collections::BTreeSet;

use super::metadata::{ProducerIdAndEpoch, TxnMetadata, TxnState};
use crate::base::clock::WallMillis;
use crate::base::ids::{ProducerEpoch, ProducerId};
use crate::wire::Text;
use crate::wire::internal_topics::transaction_state::transaction_log::{
    PartitionsSchema, TransactionLogKey, TransactionLogValue,
};

pub use crate::wire::internal_topics::transaction_state::TransactionRecord;

/// The value that a record stores in place of a missing producer ID, epoch or timestamp.
const NONE: i8 = -1;

/// Builds the record for a transactional ID, or a tombstone if no metadata is given.
pub(crate) fn to_record(id: &Text, transaction: Option<&TxnMetadata>) -> TransactionRecord {
    TransactionRecord::TransactionLog(TransactionLogKey { transactional_id: id.clone() }, transaction.map(to_value))
}

fn to_value(txn: &TxnMetadata) -> TransactionLogValue {
    TransactionLogValue {
        producer_id: txn.producer.id.0,
        previous_producer_id: txn.previous_id.0,
        next_producer_id: txn.next_id.map_or(NONE.into(), |id| id.0),
        producer_epoch: txn.producer.epoch.0,
        last_producer_epoch: txn.last_epoch.map_or(NONE.into(), |epoch| epoch.0),
        transaction_timeout_ms: txn.timeout_ms,
        transaction_status: txn.state.id(),
        transaction_partitions: (txn.state != TxnState::Empty).then(|| group_by_topic(&txn.partitions)),
        transaction_last_update_timestamp_ms: txn.updated.0,
        transaction_start_timestamp_ms: txn.started.map_or(NONE.into(), |at| at.0),
        client_transaction_version: txn.version,
        ..Default::default()
    }
}

fn group_by_topic(partitions: &BTreeSet<(Text, i32)>) -> Vec<PartitionsSchema> {
    let mut topics: Vec<PartitionsSchema> = Vec::new();
    for (topic, partition) in partitions {
        match topics.last_mut().filter(|last| last.topic == *topic) {
            Some(last) => last.partition_ids.push(*partition),
            None => topics.push(PartitionsSchema {
                topic: topic.clone(),
                partition_ids: vec![*partition],
                ..Default::default()
            }),
        }
    }
    topics
}

/// Converts a record value to transaction metadata. Returns `None` for a state that Kafka never writes.
pub(crate) fn from_value(value: TransactionLogValue) -> Option<TxnMetadata> {
    let topics = value.transaction_partitions.into_iter().flatten();
    let partitions = topics.flat_map(|PartitionsSchema { topic, partition_ids, .. }| {
        partition_ids.into_iter().map(move |partition| (topic.clone(), partition))
    });
    Some(TxnMetadata {
        producer: ProducerIdAndEpoch { id: ProducerId(value.producer_id), epoch: ProducerEpoch(value.producer_epoch) },
        previous_id: ProducerId(value.previous_producer_id),
        next_id: Some(ProducerId(value.next_producer_id)).filter(|id| id.0 >= 0),
        last_epoch: Some(ProducerEpoch(value.last_producer_epoch)).filter(|epoch| epoch.0 >= 0),
        timeout_ms: value.transaction_timeout_ms,
        state: TxnState::from_id(value.transaction_status)?,
        partitions: partitions.collect(),
        started: Some(WallMillis(value.transaction_start_timestamp_ms)).filter(|at| at.0 >= 0),
        updated: WallMillis(value.transaction_last_update_timestamp_ms),
        version: value.client_transaction_version,
    })
}
