//! AddPartitionsToTxn and AddOffsetsToTxn: partitions join a transaction before its first record in them, or are looked
//! up in it.

use std::collections::BTreeSet;

use super::env::Env;
use super::lifecycle::EPOCH_PER_TRANSACTION;
use super::producer::Producer;
use super::request::results;
use super::state::State;
use super::transactions::Transactions;
use crate::base::ids::{PartitionIndex, ProducerEpoch, ProducerId};
use crate::coordinator::{AppendError, partition_of};
use crate::metadata::Image;
use crate::wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use crate::wire::messages::add_partitions_to_txn::{AddPartitionsToTxnResult, AddPartitionsToTxnTransaction};
use crate::wire::{ErrorCode, Text};

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// From here on it is a broker that asks, for a client that knows transaction version 2 if partitions are to be added.
const FROM_BROKERS_FIRST: i16 = 4;

impl Transactions {
    /// All of the partitions join, or none of them.
    pub(super) fn judge_partitions(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        version: i16,
        asked: &AddPartitionsToTxnTransaction,
    ) -> Result<AddPartitionsToTxnResult, ErrorCode> {
        let topics = asked.topics.iter();
        let partitions = topics.flat_map(|topic| {
            let name = topic.name.detached();
            topic.partitions.iter().map(move |index| (name.clone(), *index))
        });
        let partitions: BTreeSet<_> = partitions.collect();
        if !partitions.iter().all(|(topic, partition)| exists(env.image, topic, *partition)) {
            let known = ErrorCode::OperationNotAttempted;
            let judge = |it: bool| if it { known } else { ErrorCode::UnknownTopicOrPartition };
            return Ok(results(asked, |topic, partition| judge(exists(env.image, topic, partition))));
        }
        let producer = Producer { id: ProducerId(asked.producer_id), epoch: ProducerEpoch(asked.producer_epoch) };
        if asked.verify_only {
            return self.look_up(id, producer, asked);
        }
        let client_version = if version >= FROM_BROKERS_FIRST { EPOCH_PER_TRANSACTION } else { 0 };
        self.join(env, id, producer, partitions, client_version)?;
        Ok(results(asked, |_, _| ErrorCode::None))
    }

    /// Says for each partition whether the transaction has it.
    fn look_up(
        &self,
        id: &Text,
        producer: Producer,
        asked: &AddPartitionsToTxnTransaction,
    ) -> Result<AddPartitionsToTxnResult, ErrorCode> {
        let known = self.known(id)?;
        known.check_decided()?;
        known.check(producer)?;
        let has = |topic: &Text, partition| known.partitions.contains(&(topic.clone(), partition));
        let judge = |it: bool| if it { ErrorCode::None } else { ErrorCode::TransactionAbortable };
        Ok(results(asked, |topic, partition| judge(has(topic, partition))))
    }

    /// The partition with the offsets of a group joins.
    pub(super) fn judge_offsets(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        asked: &AddOffsetsToTxnRequest,
    ) -> Result<AddOffsetsToTxnResponse, ErrorCode> {
        let topic = env.image.topics().named(OFFSETS_TOPIC).ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let partition = partition_of(&asked.group_id, topic.partition_count());
        let producer = Producer { id: ProducerId(asked.producer_id), epoch: ProducerEpoch(asked.producer_epoch) };
        self.join(env, id, producer, BTreeSet::from([(Text::from_static(OFFSETS_TOPIC), partition.0)]), 0)?;
        Ok(AddOffsetsToTxnResponse::default())
    }

    fn join(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        producer: Producer,
        partitions: BTreeSet<(Text, i32)>,
        client_version: i16,
    ) -> Result<(), ErrorCode> {
        let known = self.known(id)?;
        known.check_decided()?;
        known.check(producer)?;
        if known.state == State::Ongoing && partitions.is_subset(&known.partitions) {
            return Ok(());
        }
        let joined = known.joined_by(partitions, client_version, env.wall);
        self.write(env, id, joined).map_err(AppendError::code)
    }
}

fn exists(image: &Image, topic: &Text, partition: i32) -> bool {
    image.topics().named(topic).and_then(|topic| topic.partition(PartitionIndex(partition))).is_some()
}
