//! Converts transaction metadata to and from `__transaction_state` records in Apache Kafka's format.

use std::collections::BTreeSet;

use super::last_markers::{MarkerKey, OutcomeHistory};
use super::metadata::{Decision, DeferredMarkers, ProducerIdAndEpoch, TxnMetadata, TxnPartition, TxnState};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, LogEnd, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use crate::base::ledger::Owner;
use crate::kafka_wire::Text;
use crate::kafka_wire::internal_topics::transaction_state::last_marker::{LastMarkerKey, LastMarkerValue};
use crate::kafka_wire::internal_topics::transaction_state::transaction_log::{
    DeferredMarkerGroup, PartitionsSchema, TransactionLogKey, TransactionLogValue,
};

pub use crate::kafka_wire::internal_topics::transaction_state::TransactionRecord;

/// The value that a record stores in place of a missing producer ID, epoch or timestamp.
const NONE: i8 = -1;

/// Builds the record for a transactional ID, or a tombstone if no metadata is given.
pub(crate) fn to_record(id: &Text, transaction: Option<&TxnMetadata>) -> TransactionRecord {
    TransactionRecord::TransactionLog(TransactionLogKey { transactional_id: id.clone() }, transaction.map(to_value))
}

/// Builds the record for the history of a producer's markers in a partition, or a tombstone if none is given.
pub(super) fn to_last_marker_record(key: MarkerKey, history: Option<OutcomeHistory>) -> TransactionRecord {
    let MarkerKey { producer, partition: (topic, index) } = key;
    let key = LastMarkerKey { producer_id: producer.0, topic_id: topic.0, partition: index.0 };
    TransactionRecord::LastMarker(key, history.map(to_history_value))
}

fn to_history_value(history: OutcomeHistory) -> LastMarkerValue {
    let no_commit = (ProducerEpoch(NONE.into()), LogEnd::EMPTY);
    let (bumped_epoch, bumped_after) = history.bumped_commit.unwrap_or(no_commit);
    let no_bumps = (ProducerEpoch(NONE.into()), ProducerEpoch(NONE.into()));
    let (first_bump, last_bump) = history.bump_epochs.unwrap_or(no_bumps);
    LastMarkerValue {
        last_epoch: history.last.epoch.0,
        last_offset: history.last.offset.0,
        commits_after_epoch: history.commits_after.epoch.0,
        commits_after_offset: history.commits_after.offset.0,
        aborts_after_epoch: history.aborts_after.epoch.0,
        aborts_after_offset: history.aborts_after.offset.0,
        bumps_after_epoch: history.bumps_after.epoch.0,
        bumps_after_offset: history.bumps_after.offset.0,
        operator_end_epoch: history.operator_end.epoch.0,
        operator_end_offset: history.operator_end.offset.0,
        has_gap: history.has_gap,
        first_bump_epoch: first_bump.0,
        last_bump_epoch: last_bump.0,
        bumped_producer_epoch: bumped_epoch.0,
        bumped_after_epoch: bumped_after.epoch.0,
        bumped_after_offset: bumped_after.offset.0,
        ..Default::default()
    }
}

/// The inverse of [`to_last_marker_record`].
pub(super) fn from_last_marker(
    key: &LastMarkerKey,
    value: Option<LastMarkerValue>,
) -> (MarkerKey, Option<OutcomeHistory>) {
    let partition = (TopicId(key.topic_id), PartitionIndex(key.partition));
    (MarkerKey { producer: ProducerId(key.producer_id), partition }, value.as_ref().map(from_history_value))
}

fn from_history_value(value: &LastMarkerValue) -> OutcomeHistory {
    let at = |epoch: i32, offset: i64| LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(offset) };
    let bumped_epoch = ProducerEpoch(value.bumped_producer_epoch);
    let bumped_after = at(value.bumped_after_epoch, value.bumped_after_offset);
    let bump_epochs = (ProducerEpoch(value.first_bump_epoch), ProducerEpoch(value.last_bump_epoch));
    OutcomeHistory {
        last: at(value.last_epoch, value.last_offset),
        commits_after: at(value.commits_after_epoch, value.commits_after_offset),
        aborts_after: at(value.aborts_after_epoch, value.aborts_after_offset),
        bumps_after: at(value.bumps_after_epoch, value.bumps_after_offset),
        bump_epochs: (value.first_bump_epoch >= 0).then_some(bump_epochs),
        operator_end: at(value.operator_end_epoch, value.operator_end_offset),
        has_gap: value.has_gap,
        bumped_commit: (bumped_epoch.0 >= 0).then_some((bumped_epoch, bumped_after)),
    }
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
        initialized_in: txn.initialized_in.0,
        deferred_markers: group_deferred(&txn.deferred),
        owner: txn.owner.as_str().into(),
        ..Default::default()
    }
}

fn group_by_topic(partitions: &BTreeSet<TxnPartition>) -> Vec<PartitionsSchema> {
    let mut topics: Vec<PartitionsSchema> = Vec::new();
    for TxnPartition { topic, index, topic_id } in partitions {
        match topics.last_mut().filter(|last| last.topic == *topic && last.topic_id == topic_id.0) {
            Some(last) => last.partition_ids.push(index.0),
            None => topics.push(PartitionsSchema {
                topic: topic.clone(),
                partition_ids: vec![index.0],
                topic_id: topic_id.0,
                ..Default::default()
            }),
        }
    }
    topics
}

/// Groups consecutive markers that differ only in their partition, because every later record repeats them.
fn group_deferred(deferred: &DeferredMarkers) -> Vec<DeferredMarkerGroup> {
    let mut groups: Vec<DeferredMarkerGroup> = Vec::new();
    for ((topic, index), decision) in deferred {
        match groups.last_mut().filter(|last| last.topic_id == topic.0 && decision_of(last) == *decision) {
            Some(last) => last.partition_ids.push(index.0),
            None => groups.push(DeferredMarkerGroup {
                producer_id: decision.producer.id.0,
                producer_epoch: decision.producer.epoch.0,
                is_commit: decision.is_commit,
                transaction_version: decision.version,
                topic_id: topic.0,
                partition_ids: vec![index.0],
                ..Default::default()
            }),
        }
    }
    groups
}

fn ungroup_deferred(groups: &[DeferredMarkerGroup]) -> DeferredMarkers {
    let mut deferred = DeferredMarkers::new();
    for group in groups {
        let partitions = group.partition_ids.iter().map(|index| (TopicId(group.topic_id), PartitionIndex(*index)));
        deferred.extend(partitions.map(|partition| (partition, decision_of(group))));
    }
    deferred
}

fn decision_of(group: &DeferredMarkerGroup) -> Decision {
    let producer = ProducerIdAndEpoch { id: ProducerId(group.producer_id), epoch: ProducerEpoch(group.producer_epoch) };
    Decision { producer, is_commit: group.is_commit, version: group.transaction_version }
}

/// Converts a record value to transaction metadata. Returns `None` for a state that Kafka never writes.
pub(crate) fn from_value(value: TransactionLogValue) -> Option<TxnMetadata> {
    let topics = value.transaction_partitions.into_iter().flatten();
    let mut partitions = BTreeSet::new();
    for PartitionsSchema { topic, partition_ids, topic_id, .. } in topics {
        let topic_id = TopicId(topic_id);
        let indexes = partition_ids.into_iter().map(PartitionIndex);
        partitions.extend(indexes.map(|index| TxnPartition { topic: topic.clone(), index, topic_id }));
    }
    Some(TxnMetadata {
        producer: ProducerIdAndEpoch { id: ProducerId(value.producer_id), epoch: ProducerEpoch(value.producer_epoch) },
        previous_id: ProducerId(value.previous_producer_id),
        next_id: Some(ProducerId(value.next_producer_id)).filter(|id| id.0 >= 0),
        last_epoch: Some(ProducerEpoch(value.last_producer_epoch)).filter(|epoch| epoch.0 >= 0),
        timeout_ms: value.transaction_timeout_ms,
        state: TxnState::from_id(value.transaction_status)?,
        partitions,
        deferred: ungroup_deferred(&value.deferred_markers),
        started: Some(WallMillis(value.transaction_start_timestamp_ms)).filter(|at| at.0 >= 0),
        updated: WallMillis(value.transaction_last_update_timestamp_ms),
        version: value.client_transaction_version,
        initialized_in: LeaderEpoch(value.initialized_in),
        owner: Owner::new(&value.owner),
    })
}
