//! A transactional producer, as the protocol sees it, in both of its styles.
//!
//! | | version 1 | version 2 (KIP-890) |
//! |---|---|---|
//! | a partition joins | the producer says so, before it writes there | with the first batch |
//! | the end | changes nothing about the producer | brings the next epoch, with sequences from 0 |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use dohle::base::clock::WallClock;
use dohle::base::ids::{Offset, PartitionIndex, ProducerEpoch, ProducerId};
use dohle::client::{ClientError, Cluster as Client, TopicPartition};
use dohle::record::BatchBuilder;
use dohle::wire::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use dohle::wire::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use dohle::wire::messages::end_txn::EndTxnRequest;
use dohle::wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use dohle::wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use dohle::wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use dohle::wire::{ErrorCode, Text};

use super::OUTPUT;
use super::calls::{Caller, Failure, Whom};
use crate::cluster::TOPIC;
use crate::world::process::SimClock;

const ACKS_ALL: i16 = -1;
/// How long a leader may wait for its followers.
const PRODUCE_MS: i32 = 1_500;

/// The last version of OffsetFetch that is about one group.
const ONE_GROUP_LAST: i16 = 7;

/// The newest version of each request that a producer of a style sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Style {
    produce: i16,
    commit_offsets: i16,
    end: i16,
    /// Whether partitions are added by name.
    adds: bool,
}

pub const VERSION_1: Style = Style { produce: 11, commit_offsets: 4, end: 4, adds: true };
pub const VERSION_2: Style = Style { produce: 12, commit_offsets: 5, end: 5, adds: false };

/// The last version of AddPartitionsToTxn that producers send.
const ADD_PARTITIONS_LAST: i16 = 3;

/// In whose name offsets are committed.
pub struct Seat {
    pub group: Text,
    pub member: Text,
    pub generation: i32,
}

impl Seat {
    /// Of somebody who is not a member of the group.
    pub fn outside(group: Text) -> Self {
        Self { group, member: Text::default(), generation: -1 }
    }
}

pub struct Transactional<'a> {
    calls: Caller<'a>,
    id: Text,
    style: Style,
    producer: ProducerId,
    epoch: ProducerEpoch,
    /// Of the next record in each partition.
    sequences: BTreeMap<PartitionIndex, i32>,
    joined: BTreeSet<PartitionIndex>,
    /// What was sent last, and to whom.
    last_batch: Option<(Whom, ProduceRequest)>,
    last_offsets: Option<(Whom, TxnOffsetCommitRequest)>,
}

impl<'a> Transactional<'a> {
    /// Takes the id away from whoever had it.
    pub async fn begin(client: &'a Client, id: Text, style: Style, timeout_ms: i32) -> Result<Self, ClientError> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.clone()),
            transaction_timeout_ms: timeout_ms,
            ..Default::default()
        };
        let mut calls = Caller::new(client);
        let coordinator = Whom::TransactionCoordinator(id.clone());
        let answer = calls.insist(&coordinator, i16::MAX, &request, |answer| answer.error_code).await?;
        Ok(Self {
            calls,
            id,
            style,
            producer: ProducerId(answer.producer_id),
            epoch: ProducerEpoch(answer.producer_epoch),
            sequences: BTreeMap::new(),
            joined: BTreeSet::new(),
            last_batch: None,
            last_offsets: None,
        })
    }

    pub fn identity(&self) -> (ProducerId, ProducerEpoch) {
        (self.producer, self.epoch)
    }

    /// How far a group is in a partition of the input, once no transaction can change that any more.
    pub async fn position(&mut self, group: &Text, index: PartitionIndex) -> Result<Offset, ClientError> {
        let topic = OffsetFetchRequestTopic {
            name: Text::from_static(TOPIC),
            partition_indexes: vec![index.0],
            ..Default::default()
        };
        let request = OffsetFetchRequest {
            group_id: group.clone(),
            topics: Some(vec![topic]),
            require_stable: true,
            ..Default::default()
        };
        let code = |answer: &<OffsetFetchRequest as dohle::wire::Request>::Response| {
            let partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
            first_error(partitions.map(|partition| partition.error_code).chain([answer.error_code]))
        };
        let answer = self.calls.insist(&Whom::GroupCoordinator(group.clone()), ONE_GROUP_LAST, &request, code).await?;
        let partition = answer.topics.first().and_then(|topic| topic.partitions.first());
        // Where nothing is committed, which is said with -1, one begins at the start.
        partition.map(|partition| Offset(partition.committed_offset.max(0))).ok_or(ClientError::Unanswered)
    }

    /// Writes records to a partition of the output, as one batch.
    pub async fn produce(&mut self, index: PartitionIndex, records: &[(Bytes, Bytes)]) -> Result<(), ClientError> {
        if self.style.adds && self.joined.insert(index) {
            self.add_partition(index).await?;
        }
        let next = self.sequences.entry(index).or_default();
        let mut batch = BatchBuilder::transactional(self.producer, self.epoch, *next);
        let now = SimClock { set_by_ms: Arc::default() }.now();
        records.iter().for_each(|(key, value)| batch.push(now, Some(key), Some(value), &[]));
        *next += batch.count();
        let records: Bytes = batch.build().parts().map(|part| part.as_ref()).concat().into();
        let data = PartitionProduceData { index: index.0, records: Some(records.into()), ..Default::default() };
        let topic =
            TopicProduceData { name: Text::from_static(OUTPUT), partition_data: vec![data], ..Default::default() };
        let request = ProduceRequest {
            transactional_id: Some(self.id.clone()),
            acks: ACKS_ALL,
            timeout_ms: PRODUCE_MS,
            topic_data: vec![topic],
            ..Default::default()
        };
        let leader = Whom::Leader(TopicPartition::new(&Text::from_static(OUTPUT), index));
        let code = |answer: &<ProduceRequest as dohle::wire::Request>::Response| {
            let partitions = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
            first_error(partitions.map(|partition| partition.error_code))
        };
        self.calls.insist(&leader, self.style.produce, &request, code).await?;
        self.last_batch = Some((leader, request));
        Ok(())
    }

    async fn add_partition(&mut self, index: PartitionIndex) -> Result<(), ClientError> {
        let topic = AddPartitionsToTxnTopic {
            name: Text::from_static(OUTPUT),
            partitions: vec![index.0],
            ..Default::default()
        };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.clone(),
            v3_and_below_producer_id: self.producer.0,
            v3_and_below_producer_epoch: self.epoch.0,
            v3_and_below_topics: vec![topic],
            ..Default::default()
        };
        let code = |answer: &<AddPartitionsToTxnRequest as dohle::wire::Request>::Response| {
            let partitions = answer.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            first_error(partitions.map(|partition| partition.partition_error_code))
        };
        self.calls.insist(&self.coordinator(), ADD_PARTITIONS_LAST, &request, code).await?;
        Ok(())
    }

    /// Has a group be there, if the transaction is committed.
    pub async fn commit_offsets(
        &mut self,
        seat: &Seat,
        positions: &[(PartitionIndex, Offset)],
    ) -> Result<(), ClientError> {
        let coordinator = Whom::GroupCoordinator(seat.group.clone());
        let (transactional_id, producer_id, producer_epoch) = (self.id.clone(), self.producer.0, self.epoch.0);
        if self.style.adds {
            let (group_id, transactional_id) = (seat.group.clone(), transactional_id.clone());
            let request = AddOffsetsToTxnRequest {
                transactional_id,
                producer_id,
                producer_epoch,
                group_id,
                ..Default::default()
            };
            self.calls.insist(&self.coordinator(), i16::MAX, &request, |answer| answer.error_code).await?;
        }
        let position = |(index, next): &(PartitionIndex, Offset)| TxnOffsetCommitRequestPartition {
            partition_index: index.0,
            committed_offset: next.0,
            ..Default::default()
        };
        let topic = TxnOffsetCommitRequestTopic {
            name: Text::from_static(TOPIC),
            partitions: positions.iter().map(position).collect(),
            ..Default::default()
        };
        let request = TxnOffsetCommitRequest {
            transactional_id,
            group_id: seat.group.clone(),
            generation_id: seat.generation,
            member_id: seat.member.clone(),
            producer_id,
            producer_epoch,
            topics: vec![topic],
            ..Default::default()
        };
        let code = |answer: &<TxnOffsetCommitRequest as dohle::wire::Request>::Response| {
            let partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
            first_error(partitions.map(|partition| partition.error_code))
        };
        self.calls.insist(&coordinator, self.style.commit_offsets, &request, code).await?;
        self.last_offsets = Some((coordinator, request));
        Ok(())
    }

    /// What was sent last comes once more, as if a copy of it had been held up on its way. Nobody wants to know what is
    /// said of it.
    pub async fn repeat(&mut self) {
        if let Some((leader, request)) = self.last_batch.take() {
            drop(self.calls.ask(&leader, self.style.produce, &request).await);
        }
        if let Some((coordinator, request)) = self.last_offsets.take() {
            drop(self.calls.ask(&coordinator, self.style.commit_offsets, &request).await);
        }
    }

    /// Commits the transaction, or aborts it.
    pub async fn end(&mut self, committed: bool) -> Result<(), Failure> {
        let request = EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.producer.0,
            producer_epoch: self.epoch.0,
            committed,
            ..Default::default()
        };
        let answer =
            self.calls.insist(&self.coordinator(), self.style.end, &request, |answer| answer.error_code).await?;
        self.joined.clear();
        if !self.style.adds {
            (self.producer, self.epoch) = (ProducerId(answer.producer_id), ProducerEpoch(answer.producer_epoch));
            self.sequences.clear();
        }
        Ok(())
    }

    fn coordinator(&self) -> Whom {
        Whom::TransactionCoordinator(self.id.clone())
    }
}

impl fmt::Display for Transactional<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}, epoch {})", self.id, self.producer, self.epoch)
    }
}

fn first_error(mut codes: impl Iterator<Item = ErrorCode>) -> ErrorCode {
    codes.find(|code| code.is_error()).unwrap_or(ErrorCode::None)
}
