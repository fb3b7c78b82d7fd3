//! A minimal transactional producer that supports both versions of the transaction protocol.
//!
//! | | Version 1 | Version 2 (KIP-890) |
//! |---|---|---|
//! | Adding a partition | explicit request before the first write | implicit in the first batch |
//! | Ending a transaction | keeps the epoch and sequences | bumps the epoch and resets sequences to 0 |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use dohle::base::clock::WallClock;
use dohle::base::ids::{Offset, PartitionIndex, ProducerEpoch, ProducerId};
use dohle::client::{ClientError, KafkaCluster as Client, TopicPartition};
use dohle::kafka_wire::Text;
use dohle::kafka_wire::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use dohle::kafka_wire::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use dohle::kafka_wire::messages::end_txn::EndTxnRequest;
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use dohle::kafka_wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use dohle::record::BatchBuilder;

use super::requests::{RequestError, Requester, Target, first_error};
use crate::cluster::TOPIC;
use crate::world::process::SimClock;

const ACKS_ALL: i16 = -1;
/// The time that a leader may wait for its followers to replicate a batch.
const PRODUCE_TIMEOUT_MS: i32 = 1_500;

/// The maximum API versions that a producer uses. They depend on the version of the transaction protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TxnVersions {
    produce: i16,
    commit_offsets: i16,
    end: i16,
    /// Whether the producer must add partitions to the transaction explicitly.
    adds_explicitly: bool,
}

pub const VERSION_1: TxnVersions = TxnVersions { produce: 11, commit_offsets: 4, end: 4, adds_explicitly: true };
pub const VERSION_2: TxnVersions = TxnVersions { produce: 12, commit_offsets: 5, end: 5, adds_explicitly: false };

/// The last version of AddPartitionsToTxn that producers send.
const ADD_PARTITIONS_VERSION: i16 = 3;

/// The group member on whose behalf offsets are committed.
pub struct GroupIdentity {
    pub group: Text,
    pub member: Text,
    pub generation: i32,
}

impl GroupIdentity {
    /// Returns the identity for committing offsets without being a member of the group.
    pub fn non_member(group: Text) -> Self {
        Self { group, member: Text::default(), generation: -1 }
    }
}

pub struct TxnProducer<'a> {
    requester: Requester<'a>,
    id: Text,
    /// The topic whose group offsets the producer fetches and commits.
    input: &'static str,
    versions: TxnVersions,
    producer: ProducerId,
    epoch: ProducerEpoch,
    /// The sequence number of the next record in each partition.
    sequences: BTreeMap<PartitionIndex, i32>,
    added: BTreeSet<PartitionIndex>,
    /// The latest Produce and TxnOffsetCommit requests and their destinations, kept so that they can be resent.
    last_batch: Option<(Target, ProduceRequest)>,
    last_offsets: Option<(Target, TxnOffsetCommitRequest)>,
}

impl<'a> TxnProducer<'a> {
    /// Sends InitProducerId, which fences any earlier producer with this transactional id.
    pub async fn init(
        client: &'a Client,
        id: Text,
        versions: TxnVersions,
        timeout_ms: i32,
    ) -> Result<Self, ClientError> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.clone()),
            transaction_timeout_ms: timeout_ms,
            ..Default::default()
        };
        let mut requester = Requester::new(client);
        let coordinator = Target::TransactionCoordinator(id.clone());
        let response =
            requester.send_with_retry(&coordinator, i16::MAX, &request, |response| response.error_code).await?;
        Ok(Self {
            requester,
            id,
            input: TOPIC,
            versions,
            producer: ProducerId(response.producer_id),
            epoch: ProducerEpoch(response.producer_epoch),
            sequences: BTreeMap::new(),
            added: BTreeSet::new(),
            last_batch: None,
            last_offsets: None,
        })
    }

    pub fn with_input(self, input: &'static str) -> Self {
        Self { input, ..self }
    }

    pub fn identity(&self) -> (ProducerId, ProducerEpoch) {
        (self.producer, self.epoch)
    }

    /// Fetches a group's committed offset for an input partition, after any pending transactional commit has ended.
    pub async fn fetch_offset(&mut self, group: &Text, index: PartitionIndex) -> Result<Offset, ClientError> {
        self.requester.fetch_offset(group, self.input, index).await
    }

    /// Writes the records to a partition as one batch. A producer must always name the same topic.
    pub async fn produce(
        &mut self,
        topic: &'static str,
        index: PartitionIndex,
        records: &[(Bytes, Bytes)],
    ) -> Result<(), ClientError> {
        let name = Text::from_static(topic);
        self.add_partition(topic, index).await?;
        let next = self.sequences.entry(index).or_default();
        let mut batch = BatchBuilder::transactional(self.producer, self.epoch, *next);
        let now = SimClock { offset_ms: Arc::default() }.now();
        records.iter().for_each(|(key, value)| batch.push(now, Some(key), Some(value), &[]));
        *next += batch.count();
        let records: Bytes = batch.build().parts().map(|part| part.as_ref()).concat().into();
        let data = PartitionProduceData { index: index.0, records: Some(records.into()), ..Default::default() };
        let topic = TopicProduceData { name: name.clone(), partition_data: vec![data], ..Default::default() };
        let request = ProduceRequest {
            transactional_id: Some(self.id.clone()),
            acks: ACKS_ALL,
            timeout_ms: PRODUCE_TIMEOUT_MS,
            topic_data: vec![topic],
            ..Default::default()
        };
        let leader = Target::Leader(TopicPartition::new(&name, index));
        let code = |response: &<ProduceRequest as dohle::kafka_wire::Request>::Response| {
            let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
            first_error(partitions.map(|partition| partition.error_code))
        };
        self.requester.send_with_retry(&leader, self.versions.produce, &request, code).await?;
        self.last_batch = Some((leader, request));
        Ok(())
    }

    /// Adds a partition to the transaction, unless it has been added or the protocol adds it with the first batch.
    pub async fn add_partition(&mut self, topic: &'static str, index: PartitionIndex) -> Result<(), ClientError> {
        if !self.versions.adds_explicitly || !self.added.insert(index) {
            return Ok(());
        }
        let name = Text::from_static(topic);
        let topic = AddPartitionsToTxnTopic { name, partitions: vec![index.0], ..Default::default() };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.clone(),
            v3_and_below_producer_id: self.producer.0,
            v3_and_below_producer_epoch: self.epoch.0,
            v3_and_below_topics: vec![topic],
            ..Default::default()
        };
        let code = |response: &<AddPartitionsToTxnRequest as dohle::kafka_wire::Request>::Response| {
            let partitions =
                response.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            first_error(partitions.map(|partition| partition.partition_error_code))
        };
        self.requester.send_with_retry(&self.coordinator(), ADD_PARTITIONS_VERSION, &request, code).await?;
        Ok(())
    }

    /// Adds a group's offsets to the transaction. They take effect only if the transaction commits.
    pub async fn commit_offsets(
        &mut self,
        identity: &GroupIdentity,
        positions: &[(PartitionIndex, Offset)],
    ) -> Result<(), ClientError> {
        let coordinator = Target::GroupCoordinator(identity.group.clone());
        let (transactional_id, producer_id, producer_epoch) = (self.id.clone(), self.producer.0, self.epoch.0);
        if self.versions.adds_explicitly {
            let (group_id, transactional_id) = (identity.group.clone(), transactional_id.clone());
            let request = AddOffsetsToTxnRequest {
                transactional_id,
                producer_id,
                producer_epoch,
                group_id,
                ..Default::default()
            };
            self.requester
                .send_with_retry(&self.coordinator(), i16::MAX, &request, |response| response.error_code)
                .await?;
        }
        let position = |(index, next): &(PartitionIndex, Offset)| TxnOffsetCommitRequestPartition {
            partition_index: index.0,
            committed_offset: next.0,
            ..Default::default()
        };
        let topic = TxnOffsetCommitRequestTopic {
            name: Text::from_static(self.input),
            partitions: positions.iter().map(position).collect(),
            ..Default::default()
        };
        let request = TxnOffsetCommitRequest {
            transactional_id,
            group_id: identity.group.clone(),
            generation_id: identity.generation,
            member_id: identity.member.clone(),
            producer_id,
            producer_epoch,
            topics: vec![topic],
            ..Default::default()
        };
        let code = |response: &<TxnOffsetCommitRequest as dohle::kafka_wire::Request>::Response| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            first_error(partitions.map(|partition| partition.error_code))
        };
        self.requester.send_with_retry(&coordinator, self.versions.commit_offsets, &request, code).await?;
        self.last_offsets = Some((coordinator, request));
        Ok(())
    }

    /// Resends the last Produce and TxnOffsetCommit requests, to simulate delayed duplicates. Ignores the responses.
    pub async fn send_duplicates(&mut self) {
        if let Some((leader, request)) = self.last_batch.take() {
            drop(self.requester.send_once(&leader, self.versions.produce, &request).await);
        }
        if let Some((coordinator, request)) = self.last_offsets.take() {
            drop(self.requester.send_once(&coordinator, self.versions.commit_offsets, &request).await);
        }
    }

    /// Commits the transaction, or aborts it.
    pub async fn end(&mut self, committed: bool) -> Result<(), RequestError> {
        let request = EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.producer.0,
            producer_epoch: self.epoch.0,
            committed,
            ..Default::default()
        };
        let response = self
            .requester
            .send_with_retry(&self.coordinator(), self.versions.end, &request, |response| response.error_code)
            .await?;
        self.added.clear();
        if !self.versions.adds_explicitly {
            (self.producer, self.epoch) = (ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch));
            self.sequences.clear();
        }
        Ok(())
    }

    fn coordinator(&self) -> Target {
        Target::TransactionCoordinator(self.id.clone())
    }
}

impl fmt::Display for TxnProducer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}, epoch {})", self.id, self.producer, self.epoch)
    }
}
