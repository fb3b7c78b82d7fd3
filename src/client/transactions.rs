//! Describes and aborts transactions, and looks up their start offsets on the partition leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::cluster::QUERY_TIMEOUT;
use super::coordinator::{check_code, exists};
use super::metadata::by_topic;
use super::{BrokerConnection, ClientError, Coordinator, KafkaCluster, TopicPartition};
use crate::base::ids::{NodeId, Offset, PartitionIndex, ProducerId};
use crate::kafka_wire::messages::describe_producers::{DescribeProducersRequest, ProducerState, TopicRequest};
use crate::kafka_wire::messages::describe_transactions::{DescribeTransactionsRequest, TransactionState};
use crate::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use crate::kafka_wire::messages::list_transactions::ListTransactionsRequest;
use crate::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use crate::kafka_wire::{ErrorCode, Text};

/// A leader's response to an operator who wants to end an open transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HangingCheck {
    /// The transaction hangs, and may be ended in the requested way.
    Passed,
    /// The producer can still end the transaction itself.
    Ongoing,
    /// The transaction has ended, its coordinator is ending it, or it is known to have the other outcome.
    Refused,
    /// The remote store has the other outcome for the uploaded records of the transaction.
    ContradictsStore,
    /// The transaction was adopted, and its coordinator has recorded a commit which fits it.
    UnprovenCommit,
}

/// The timeout of a coordinator request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of the request that fences a producer, which is how long a coordinator waits for a commit. Each retry
/// writes another record, so with a shorter timeout no attempt might ever succeed.
const FENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// The transaction timeout in the InitProducerId request that fences a producer. No transaction ever uses it.
const FENCE_TXN_TIMEOUT_MS: i32 = 60_000;

/// A transactional id with its producer and its current transaction, if any.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransactionView {
    pub id: Text,
    /// Kafka's name for the transaction state.
    pub state: Text,
    pub producer: ProducerId,
    pub epoch: i16,
    pub timeout_ms: i32,
    /// The start time of the transaction, in milliseconds since the Unix epoch.
    pub started: Option<i64>,
    pub partitions: Vec<TopicPartition>,
    /// The address of the transaction's coordinator.
    pub coordinator: String,
}

/// A transaction's first offset in each partition, or `None` where the transaction is not open.
pub(crate) type TxnStartOffsets = BTreeMap<TopicPartition, Result<Option<Offset>, ClientError>>;

impl Coordinator {
    /// Lists this coordinator's transactional ids.
    pub async fn transactional_ids(&self) -> Result<Vec<Text>, ClientError> {
        let response = self.0.call(&ListTransactionsRequest::default(), REQUEST_TIMEOUT).await?;
        check_code("ListTransactions", response.error_code)?;
        Ok(response.transaction_states.into_iter().map(|transaction| transaction.transactional_id).collect())
    }

    /// Describes all of this coordinator's transactions.
    pub async fn transactions(&self) -> Result<Vec<TransactionView>, ClientError> {
        self.describe_transactions(self.transactional_ids().await?).await
    }

    /// Describes the given transactional ids, omitting any that do not exist.
    pub async fn describe_transactions(&self, ids: Vec<Text>) -> Result<Vec<TransactionView>, ClientError> {
        let request = DescribeTransactionsRequest { transactional_ids: ids, ..Default::default() };
        let response = self.0.call(&request, REQUEST_TIMEOUT).await?;
        let mut transactions = Vec::new();
        for transaction in response.transaction_states {
            if exists(&transaction.transactional_id, transaction.error_code)? {
                transactions.push(TransactionView::new(transaction, self.0.address()));
            }
        }
        Ok(transactions)
    }

    /// Fences the current producer of a transactional id, which aborts its open transaction.
    ///
    /// With `if_start_time_ms`, fails with INVALID_TXN_STATE unless the ongoing transaction began at that time. The
    /// value 0 expects that none is ongoing.
    pub async fn fence(&self, id: &Text, if_start_time_ms: Option<i64>) -> Result<(), ClientError> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.clone()),
            transaction_timeout_ms: FENCE_TXN_TIMEOUT_MS,
            if_start_time_ms: if_start_time_ms.unwrap_or(-1),
            ..Default::default()
        };
        check_code(id, self.0.call(&request, FENCE_TIMEOUT).await?.error_code)
    }
}

impl TransactionView {
    fn new(state: TransactionState, coordinator: &str) -> Self {
        let partitions = state.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|index| TopicPartition::new(&topic.topic, PartitionIndex(*index)))
        });
        Self {
            partitions: partitions.collect(),
            id: state.transactional_id,
            state: state.transaction_state,
            producer: ProducerId(state.producer_id),
            epoch: state.producer_epoch,
            timeout_ms: state.transaction_timeout_ms,
            started: Some(state.transaction_start_time_ms).filter(|started| *started >= 0),
            coordinator: coordinator.to_owned(),
        }
    }
}

impl KafkaCluster {
    /// Queries the partition leaders for the first offset of a producer's open transaction.
    pub(crate) async fn txn_start_offsets(
        &self,
        producer: ProducerId,
        partitions: &[TopicPartition],
    ) -> Result<TxnStartOffsets, ClientError> {
        self.refresh(&by_topic(partitions.iter().map(|it| (it.clone(), ()))).into_keys().collect::<Vec<_>>()).await?;
        let mut offsets = TxnStartOffsets::new();
        let mut by_leader = BTreeMap::<NodeId, Vec<_>>::new();
        for partition in partitions {
            match self.leader(partition) {
                Some(leader) => by_leader.entry(leader.node).or_default().push(partition.clone()),
                None => drop(offsets.insert(partition.clone(), Err(ClientError::NoLeader(partition.to_string())))),
            }
        }
        let queries = by_leader.into_iter().map(|(leader, group)| self.describe_producers(leader, producer, group));
        offsets.extend(join_all(queries).await.into_iter().flatten());
        Ok(offsets)
    }

    /// Returns a producer's state in a partition, if it has an open transaction there. The partition's leader must be
    /// in the cached metadata.
    pub(crate) async fn open_transaction(
        &self,
        producer: ProducerId,
        partition: &TopicPartition,
    ) -> Result<Option<ProducerState>, ClientError> {
        let partition_indexes = vec![partition.index.0];
        let topic = TopicRequest { name: partition.topic.clone(), partition_indexes, ..Default::default() };
        let request = DescribeProducersRequest { topics: vec![topic], ..Default::default() };
        let topics = self.dial_leader(partition).await?.call(&request, QUERY_TIMEOUT).await?.topics;
        let described = topics.into_iter().flat_map(|topic| topic.partitions).next().ok_or(ClientError::NoResponse)?;
        check_code(partition, described.error_code)?;
        let mut open = described.active_producers.into_iter().filter(|state| state.current_txn_start_offset >= 0);
        Ok(open.find(|state| state.producer_id == producer.0))
    }

    /// Ends the transaction that [`Self::open_transaction`] has returned, if its leader confirms that it hangs.
    pub(crate) async fn end_if_hanging(
        &self,
        partition: &TopicPartition,
        open: &ProducerState,
        is_commit: bool,
        accept_loss: bool,
        validate_only: bool,
    ) -> Result<HangingCheck, ClientError> {
        let partition_indexes = vec![partition.index.0];
        let topic = WritableTxnMarkerTopic { name: partition.topic.clone(), partition_indexes, ..Default::default() };
        // With these epochs the marker fences no producer, and is rejected if a newer epoch has written in the
        // meantime.
        let marker = WritableTxnMarker {
            producer_id: open.producer_id,
            producer_epoch: i16::try_from(open.producer_epoch).unwrap_or(i16::MAX),
            coordinator_epoch: open.coordinator_epoch,
            transaction_result: is_commit,
            if_hanging: true,
            accept_loss,
            validate_only,
            topics: vec![topic],
            ..Default::default()
        };
        let request = WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() };
        let markers = self.dial_leader(partition).await?.call(&request, REQUEST_TIMEOUT).await?.markers;
        let mut results = markers.iter().flat_map(|marker| &marker.topics).flat_map(|topic| &topic.partitions);
        let result = results.next().ok_or(ClientError::NoResponse)?;
        match result.error_code {
            ErrorCode::ConcurrentTransactions => Ok(HangingCheck::Ongoing),
            ErrorCode::InvalidTxnState if result.is_contradicted => Ok(HangingCheck::ContradictsStore),
            ErrorCode::InvalidTxnState if result.has_commit => Ok(HangingCheck::UnprovenCommit),
            ErrorCode::InvalidTxnState => Ok(HangingCheck::Refused),
            code => check_code(partition, code).map(|()| HangingCheck::Passed),
        }
    }

    async fn dial_leader(&self, partition: &TopicPartition) -> Result<BrokerConnection, ClientError> {
        let leader = self.leader(partition).ok_or_else(|| ClientError::NoLeader(partition.to_string()))?;
        self.dial(leader.node).await
    }

    async fn describe_producers(
        &self,
        leader: NodeId,
        producer: ProducerId,
        partitions: Vec<TopicPartition>,
    ) -> TxnStartOffsets {
        let fail_all = |error: &ClientError| -> TxnStartOffsets {
            partitions.iter().map(|partition| (partition.clone(), Err(error.clone()))).collect()
        };
        let mut offsets = fail_all(&ClientError::NoResponse);
        let topic = |(name, indexes): (Text, Vec<(i32, ())>)| TopicRequest {
            name,
            partition_indexes: indexes.into_iter().map(|(index, ())| index).collect(),
            ..Default::default()
        };
        let topics = by_topic(partitions.iter().map(|partition| (partition.clone(), ()))).into_iter().map(topic);
        let request = DescribeProducersRequest { topics: topics.collect(), ..Default::default() };
        let query = async { self.dial(leader).await?.call(&request, QUERY_TIMEOUT).await };
        let response = match query.await {
            Ok(response) => response,
            Err(error) => return fail_all(&error),
        };
        for topic in response.topics {
            for part in topic.partitions {
                let partition = TopicPartition::new(&topic.name, PartitionIndex(part.partition_index));
                let mut producers = part.active_producers.iter().filter(|it| it.producer_id == producer.0);
                let start = producers.find_map(|it| Some(Offset(it.current_txn_start_offset)).filter(|at| at.0 >= 0));
                let is_error = part.error_code != ErrorCode::None;
                let error = is_error.then(|| ClientError::rejected(&partition, part.error_code, None));
                offsets.insert(partition, error.map_or(Ok(start), Err));
            }
        }
        offsets
    }
}
