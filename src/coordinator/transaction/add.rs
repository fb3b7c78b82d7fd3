//! Handles AddPartitionsToTxn and AddOffsetsToTxn, which add a partition to a transaction before the producer first
//! writes to it. In verify-only mode, AddPartitionsToTxn checks that a partition is already in the transaction.

use std::collections::BTreeSet;

use super::dispatch::build_result;
use super::env::Env;
use super::metadata::{ProducerIdAndEpoch, TXN_VERSION_2, TxnState};
use super::shard::TxnCoordinatorShard;
use crate::base::ids::{PartitionIndex, ProducerEpoch, ProducerId};
use crate::coordinator::{AppendError, partition_for};
use crate::metadata::Image;
use crate::wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use crate::wire::messages::add_partitions_to_txn::{AddPartitionsToTxnResult, AddPartitionsToTxnTransaction};
use crate::wire::{ErrorCode, Text};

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
        let topics = request.topics.iter();
        let partitions = topics.flat_map(|topic| {
            let name = topic.name.detached();
            topic.partitions.iter().map(move |index| (name.clone(), *index))
        });
        let partitions: BTreeSet<_> = partitions.collect();
        if !partitions.iter().all(|(topic, partition)| partition_exists(env.image, topic, *partition)) {
            let skipped = ErrorCode::OperationNotAttempted;
            let code_for = |found: bool| if found { skipped } else { ErrorCode::UnknownTopicOrPartition };
            return Ok(build_result(request, |topic, partition| {
                code_for(partition_exists(env.image, topic, partition))
            }));
        }
        let producer =
            ProducerIdAndEpoch { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        if request.verify_only {
            return self.verify_partitions(id, producer, request);
        }
        let client_version = if version >= MIN_BROKER_REQUEST_VERSION { TXN_VERSION_2 } else { 0 };
        self.add_to_transaction(env, id, producer, partitions, client_version)?;
        Ok(build_result(request, |_, _| ErrorCode::None))
    }

    /// Reports for each partition whether it is part of the transaction.
    fn verify_partitions(
        &self,
        id: &Text,
        producer: ProducerIdAndEpoch,
        request: &AddPartitionsToTxnTransaction,
    ) -> Result<AddPartitionsToTxnResult, ErrorCode> {
        let txn = self.get(id)?;
        txn.check_not_ending()?;
        txn.check_producer(producer)?;
        let contains = |topic: &Text, partition| txn.partitions.contains(&(topic.clone(), partition));
        let code_for = |found: bool| if found { ErrorCode::None } else { ErrorCode::TransactionAbortable };
        Ok(build_result(request, |topic, partition| code_for(contains(topic, partition))))
    }

    /// Handles AddOffsetsToTxn by adding the group's `__consumer_offsets` partition to the transaction.
    pub(super) fn handle_add_offsets(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        request: &AddOffsetsToTxnRequest,
    ) -> Result<AddOffsetsToTxnResponse, ErrorCode> {
        let topic = env.image.topics().named(OFFSETS_TOPIC).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let partition = partition_for(&request.group_id, topic.partition_count());
        let producer =
            ProducerIdAndEpoch { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let partitions = BTreeSet::from([(Text::from_static(OFFSETS_TOPIC), partition.0)]);
        self.add_to_transaction(env, id, producer, partitions, 0)?;
        Ok(AddOffsetsToTxnResponse::default())
    }

    fn add_to_transaction(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        producer: ProducerIdAndEpoch,
        partitions: BTreeSet<(Text, i32)>,
        client_version: i16,
    ) -> Result<(), ErrorCode> {
        let txn = self.get(id)?;
        txn.check_not_ending()?;
        txn.check_producer(producer)?;
        if txn.state == TxnState::Ongoing && partitions.is_subset(&txn.partitions) {
            return Ok(());
        }
        let updated = txn.add_partitions(partitions, client_version, env.wall);
        self.write(env, id, updated).map_err(AppendError::code)
    }
}

fn partition_exists(image: &Image, topic: &Text, partition: i32) -> bool {
    image.topics().named(topic).and_then(|topic| topic.partition(PartitionIndex(partition))).is_some()
}
