//! Handles AddPartitionsToTxn and AddOffsetsToTxn, which add a partition to a transaction before the producer first
//! writes to it. In verify-only mode, AddPartitionsToTxn checks that a partition is already in the transaction.
//!
//! A transaction begins and grows only here, so this is also where `dohle.transaction.min.version` is enforced.

use std::collections::BTreeSet;

use super::dispatch::build_result;
use super::env::{Env, TxnEvent};
use super::metadata::{ProducerIdAndEpoch, TXN_VERSION_2, TxnPartition, TxnState};
use super::shard::TxnCoordinatorShard;
use crate::base::ids::{LogEnd, PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use crate::coordinator::{AppendError, partition_for};
use crate::kafka_wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use crate::kafka_wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnResult, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The first AddPartitionsToTxn version that is sent by brokers instead of clients (KIP-890).
const MIN_BROKER_REQUEST_VERSION: i16 = 4;

impl TxnCoordinatorShard {
    /// Handles AddPartitionsToTxn. Either all partitions are added, or none.
    pub(super) fn handle_add_partitions(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        version: i16,
        request: &AddPartitionsToTxnTransaction,
    ) -> Result<AddPartitionsToTxnResult, ErrorCode> {
        let Some(partitions) = find_partitions(env.image, request) else {
            let skipped = ErrorCode::OperationNotAttempted;
            let code_for = |found: bool| if found { skipped } else { ErrorCode::UnknownTopicOrPartition };
            return Ok(build_result(request, |topic, partition| {
                code_for(partition_exists(env.image, topic, partition))
            }));
        };

        // With older metadata than the leader's, this coordinator could send the marker to a replaced leader. After an
        // unclean election, that broker may still commit it, which would leave the transaction open at its successor.
        if !request.topics.iter().all(|topic| knows_unclean_elections(env.image, topic)) {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }

        let producer =
            ProducerIdAndEpoch { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let mut result = if request.verify_only {
            self.verify_partitions(env, id, producer, partitions, request)?
        } else {
            let client_version = if version >= MIN_BROKER_REQUEST_VERSION { TXN_VERSION_2 } else { 0 };
            self.add_to_transaction(env, id, producer, partitions, client_version)?;
            build_result(request, |_, _| ErrorCode::None)
        };

        // A leader must not let the batch join an earlier transaction whose marker it has lost. Only a leader's request
        // has topic ids, so a client gets no positions.
        for (topic, results) in request.topics.iter().zip(&mut result.topic_results) {
            for partition in &mut results.results_by_partition {
                let id = (TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
                let last_marker = self.last_markers.get(producer.id, id);
                (partition.last_marker_epoch, partition.last_marker_end) = LogEnd::to_fields(last_marker);
            }
        }
        Ok(result)
    }

    /// Reports for each partition whether it is part of the transaction.
    fn verify_partitions(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        producer: ProducerIdAndEpoch,
        mut partitions: BTreeSet<TxnPartition>,
        request: &AddPartitionsToTxnTransaction,
    ) -> Result<AddPartitionsToTxnResult, ErrorCode> {
        // A transaction that is ending still lists its partitions, but they may already have their markers. A batch
        // that passed verification now would open a transaction that never ends.
        let txn = self.get_current(id)?;
        txn.check_not_ending()?;
        txn.check_producer(producer)?;

        let code_for = |found: bool| if found { ErrorCode::None } else { ErrorCode::TransactionAbortable };
        let result = build_result(request, |topic, index| code_for(txn.includes(topic, PartitionIndex(index))));

        // A producer adds partitions by name. If the topic has been replaced since, the new one needs a marker too.
        partitions.retain(|partition| txn.includes(&partition.topic, partition.index));
        if !partitions.is_empty() {
            let version = txn.version;
            self.add_to_transaction(env, id, producer, partitions, version)?;
        }
        Ok(result)
    }

    /// Handles AddOffsetsToTxn by adding the group's `__consumer_offsets` partition to the transaction.
    pub(super) fn handle_add_offsets(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        request: &AddOffsetsToTxnRequest,
    ) -> Result<AddOffsetsToTxnResponse, ErrorCode> {
        let topic = env.image.topics().named(OFFSETS_TOPIC).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let index = partition_for(&request.group_id, topic.partition_count());
        let producer =
            ProducerIdAndEpoch { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let partition = TxnPartition { topic: Text::from_static(OFFSETS_TOPIC), index, topic_id: topic.id };
        self.add_to_transaction(env, id, producer, [partition].into(), 0)?;
        Ok(AddOffsetsToTxnResponse::default())
    }

    fn add_to_transaction(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        producer: ProducerIdAndEpoch,
        partitions: BTreeSet<TxnPartition>,
        client_version: i16,
    ) -> Result<(), ErrorCode> {
        // Check the state before the producer. A producer whose epochs ran out already uses its next ID, which becomes
        // the current one only when the transaction completes. Its request must wait, and not fail.
        let txn = self.get_current(id)?;
        txn.check_not_ending()?;
        txn.check_producer(producer)?;

        // A new batch would join the transaction that is still open in the partition, and would share its outcome.
        if partitions.iter().any(|partition| txn.has_deferred_marker(partition.id())) {
            return Err(ErrorCode::ConcurrentTransactions);
        }

        // Partitions that were already added need no new record. The response still waits until the record that added
        // them is committed.
        let was_ongoing = txn.state == TxnState::Ongoing;
        if was_ongoing && partitions.is_subset(&txn.partitions) {
            return Ok(());
        }
        if client_version < TXN_VERSION_2 && requires_version_2(env.image) {
            return self.refuse_older_protocol(env, id);
        }

        let updated = txn.add_partitions(partitions, client_version, env.wall);
        self.admit_partitions(env, id, &updated)?;
        self.write(env, id, updated).map_err(AppendError::code)?;
        if !was_ongoing {
            env.events.push(TxnEvent::Started { id: id.clone(), version: client_version });
        }
        Ok(())
    }

    /// Fails a request of the older protocol, and aborts the transaction that it would have extended.
    fn refuse_older_protocol(&mut self, env: &mut Env<'_>, id: &Text) -> Result<(), ErrorCode> {
        let txn = self.get(id)?;
        let owner = txn.owner.clone();

        // A client cannot abort after a fatal error, so consumers would wait until the transaction times out.
        if txn.state == TxnState::Ongoing {
            self.abort(env, id)?;
        }
        env.events.push(TxnEvent::Refused { id: id.clone(), owner });

        // Clients treat this error as fatal, and Kafka also uses it when a setting forbids two-phase commits. After
        // UNSUPPORTED_VERSION, librdkafka would let its application abort and try again for ever.
        Err(ErrorCode::TransactionalIdAuthorizationFailed)
    }
}

/// Returns whether the cluster is configured to refuse the older protocol.
fn requires_version_2(image: &Image) -> bool {
    image.configs().transaction_min_version().is_some_and(|version| version >= TXN_VERSION_2)
}

/// Returns the partitions of a request, or `None` if one of them does not exist.
fn find_partitions(image: &Image, request: &AddPartitionsToTxnTransaction) -> Option<BTreeSet<TxnPartition>> {
    let mut partitions = BTreeSet::new();
    for requested in &request.topics {
        let name = requested.name.detached();
        for index in requested.partitions.iter().copied().map(PartitionIndex) {
            let topic = image.topics().named(&name).filter(|topic| topic.partition(index).is_some())?;
            // A leader names the topic that it is about to write to. Its metadata can be older or newer than ours.
            let topic_id = if requested.topic_id.is_zero() { topic.id } else { TopicId(requested.topic_id) };
            partitions.insert(TxnPartition { topic: name.clone(), index, topic_id });
        }
    }
    Some(partitions)
}

/// Returns whether the metadata includes all unclean elections that a leader has listed for a topic. Leader
/// epochs only rise, so metadata that has reached an election's epoch includes that election.
fn knows_unclean_elections(image: &Image, requested: &AddPartitionsToTxnTopic) -> bool {
    requested.unclean_elections.iter().all(|election| {
        let topic = image.topics().get(TopicId(requested.topic_id));
        let partition = topic.and_then(|topic| topic.partition(PartitionIndex(election.partition_index)));
        partition.is_some_and(|partition| partition.state.leader_epoch.0 >= election.leader_epoch)
    })
}

fn partition_exists(image: &Image, topic: &Text, partition: i32) -> bool {
    image.topics().named(topic).and_then(|topic| topic.partition(PartitionIndex(partition))).is_some()
}
