//! Before a transaction's first batch is appended, asks the coordinator whether the transaction includes the partition.
//!
//! Otherwise a delayed batch could reopen a transaction that has already ended, leaving it hanging (KIP-890). Older
//! clients add the partition to the transaction themselves. For newer clients, the verification request adds it.
//!
//! A coordinator accepts a new transaction only after it has written all markers of the previous one. If the partition
//! then still has an open transaction of an older producer epoch, or from before the producer's last marker, that
//! transaction hangs. It is ended first (`hanging.rs`), because it would otherwise share the outcome of the new one.
//! If its outcome is unknown, the batch is refused with a retriable error until an operator has ended it.

use std::collections::BTreeMap;
use std::future::Future;
use std::slice;
use std::sync::Arc;

use super::Transactions;
use crate::base::ids::{LeaderEpoch, LogEnd, ProducerEpoch, ProducerId, TopicId};
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::base::steps::run_each;
use crate::broker::peers::requests::PeerRequest;
use crate::broker::{Broker, Shard, TRANSACTION_STATE};
use crate::config::key;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::transaction::{TxnCoordinatorShard, TxnResponse, build_result};
use crate::kafka_wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction, UncleanElection,
};
use crate::kafka_wire::messages::txn_offset_commit::TxnOffsetCommitRequest;
use crate::kafka_wire::{ErrorCode, Text};
use crate::partition::Partition;
use crate::replication_rules::markers::MarkerEvidence;

/// Maximum number of attempts to verify that a batch belongs to an open transaction. If the marker of the previous
/// transaction arrives during an attempt, verification starts over. That can happen only once. Another attempt may be
/// needed to learn that the previous transaction hangs.
const MAX_ATTEMPTS: usize = 3;

/// The number of transactions of another broker's request that are handled at once. Brokers send only one.
const MAX_TRANSACTIONS_IN_FLIGHT: usize = 64;

/// The first version of TxnOffsetCommit that supports TRANSACTION_ABORTABLE.
const MIN_ABORTABLE_VERSION: i16 = 4;

/// The first version of TxnOffsetCommit in which the broker adds the offsets partition to the transaction.
const MIN_IMPLICIT_ADD_VERSION: i16 = 5;

/// Some partitions of one topic by their indexes, each with the leader epoch of its latest unclean election.
type UncleanEpochs = BTreeMap<i32, Option<LeaderEpoch>>;

/// The transaction that a batch belongs to, according to its producer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TransactionClaim {
    pub transactional_id: Text,
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// Whether to add partitions that are not in the transaction yet, instead of only verifying them.
    pub add_partitions: bool,
    /// The principal that sent the batch.
    pub owner: Owner,
}

impl Transactions<'_> {
    /// Verifies that the partitions are in the producer's transaction. Returns one error code per partition, in order.
    pub(crate) async fn verify_partitions(
        self,
        claim: &TransactionClaim,
        partitions: &[Arc<Partition>],
    ) -> Vec<ErrorCode> {
        let mut codes = vec![ErrorCode::None; partitions.len()];
        let must_verify = claim.add_partitions
            || self.broker.current_setting::<bool>(key!("transaction.partition.verification.enable"));
        let must_verify = must_verify && (claim.add_partitions || !Mutant::LateBatchTaken.is_enabled());
        for attempt in 0..=MAX_ATTEMPTS {
            for (partition, code) in partitions.iter().zip(&mut codes) {
                if !code.is_error() && partition.is_rejecting(claim.producer) {
                    *code = ErrorCode::NotEnoughReplicas;
                }
            }
            let unverified = partitions.iter().zip(&mut codes).filter(|(_, code)| !code.is_error());
            let unverified = unverified.filter_map(|(partition, code)| {
                Some((partition, partition.begin_verification(claim.producer, claim.epoch, None)?, code))
            });
            let unverified: Vec<_> = unverified.collect();
            if attempt == MAX_ATTEMPTS {
                // Too many transactions are starting on these partitions, or an earlier one has yet to end. Both are
                // transient, so the error is retriable.
                unverified.into_iter().for_each(|(.., code)| *code = ErrorCode::CoordinatorNotAvailable);
                break;
            }
            if unverified.is_empty() {
                break;
            }
            // An open transaction of an earlier leader may have ended since. A batch must never join it unchecked.
            // After an adoption or a recovery, the producer may also be outdated, which only its coordinator knows.
            let is_at_risk = |partition: &Partition| {
                partition.open_transaction(claim.producer).is_some() || partition.unclean_epoch().is_some()
            };
            let must_verify = must_verify || unverified.iter().any(|(partition, ..)| is_at_risk(partition));
            let request = claim.to_request(unverified.iter().map(|(partition, ..)| partition));
            let result = if must_verify { self.query_coordinator(&claim.owner, request).await } else { None };
            let mut hanging = Vec::new();
            for (partition, guard, code) in unverified {
                let found = find_result(partition, result.as_ref());
                let no_result = if must_verify { ErrorCode::CoordinatorNotAvailable } else { ErrorCode::None };
                *code = found.map_or(no_result, |found| found.partition_error_code);
                if code.is_error() {
                    continue;
                }
                let last_marker = found.and_then(|it| LogEnd::from_fields(it.last_marker_epoch, it.last_marker_end));
                let evidence = MarkerEvidence { previous: last_marker, ..MarkerEvidence::default() };
                if partition.epoch_if_leader().is_some_and(|epoch| evidence.shows_newer_leader(epoch)) {
                    *code = ErrorCode::NotLeaderOrFollower;
                    continue;
                }

                // The coordinator confirms no outdated producer, so an adopted transaction is not this one's.
                let open = partition.open_transaction(claim.producer);
                let ended = open.filter(|it| partition.has_lost_marker(it, last_marker) || partition.is_adopted(it));
                let ended = ended.or_else(|| partition.mark_verified(guard));
                hanging.extend(ended.map(|open| (Arc::clone(partition), open)));
            }
            if !hanging.is_empty() {
                let unknown = Box::pin(self.end_hanging(hanging)).await;
                self.refuse_producers(unknown);
            }
        }

        // A client would retry a coordinator's error at this broker, although the leader may be able to verify it.
        for (partition, code) in partitions.iter().zip(&mut codes) {
            if code.is_retriable() && partition.require_leader().is_err() {
                *code = ErrorCode::NotLeaderOrFollower;
            }
        }
        codes
    }

    /// Verifies that the producer's transaction includes the group's `__consumer_offsets` partition, before offsets are
    /// committed. This broker must be the group's coordinator.
    pub(crate) async fn verify_offsets(
        self,
        owner: &Owner,
        version: i16,
        request: &TxnOffsetCommitRequest,
    ) -> Result<(), ErrorCode> {
        let shard = self.broker.coordinators().shard::<GroupCoordinatorShard>(&request.group_id)?;
        let claim = TransactionClaim {
            transactional_id: request.transactional_id.clone(),
            producer: ProducerId(request.producer_id),
            epoch: ProducerEpoch(request.producer_epoch),
            add_partitions: version >= MIN_IMPLICIT_ADD_VERSION,
            owner: owner.clone(),
        };
        let codes = self.verify_partitions(&claim, slice::from_ref(&shard.partition)).await;
        let error = codes.into_iter().find(|code| code.is_error());
        error.map_or(Ok(()), |code| Err(offset_commit_error(version, code)))
    }

    /// Verifies that `producer` and `epoch` are the current ones of the transactional id.
    pub(crate) async fn verify_producer(
        self,
        owner: &Owner,
        transactional_id: &Text,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<(), ErrorCode> {
        // The coordinator checks the producer before it looks for the partition, so any partition that exists will do.
        let topic =
            AddPartitionsToTxnTopic { name: TRANSACTION_STATE.name.into(), partitions: vec![0], ..Default::default() };
        let request = AddPartitionsToTxnTransaction {
            transactional_id: transactional_id.clone(),
            producer_id: producer.0,
            producer_epoch: epoch.0,
            verify_only: true,
            topics: vec![topic],
            ..Default::default()
        };
        let topics = self.query_coordinator(owner, request).await.into_iter().flat_map(|result| result.topic_results);
        match topics.flat_map(|topic| topic.results_by_partition).next().map(|it| it.partition_error_code) {
            Some(ErrorCode::None | ErrorCode::TransactionAbortable) => Ok(()),
            code => Err(code.unwrap_or(ErrorCode::CoordinatorNotAvailable)),
        }
    }

    /// Sends AddPartitionsToTxn to the transaction's coordinator. Returns `None` if the coordinator is unreachable.
    async fn query_coordinator(
        self,
        owner: &Owner,
        transaction: AddPartitionsToTxnTransaction,
    ) -> Option<AddPartitionsToTxnResult> {
        let coordinator = self.broker.coordinators().find::<TxnCoordinatorShard>(&transaction.transactional_id).await?;
        let request = AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() };
        self.broker.peers().send(coordinator, owner, request).await?.results_by_transaction.pop()
    }
}

impl TransactionClaim {
    fn to_request<'a>(
        &self,
        partitions: impl Iterator<Item = &'a &'a Arc<Partition>>,
    ) -> AddPartitionsToTxnTransaction {
        let mut topics: BTreeMap<(&str, TopicId), UncleanEpochs> = BTreeMap::new();
        for partition in partitions {
            let topic = topics.entry((&partition.name, partition.topic)).or_default();
            topic.insert(partition.index.0, partition.unclean_epoch());
        }
        let to_election = |(index, epoch): (i32, Option<LeaderEpoch>)| {
            Some(UncleanElection { partition_index: index, leader_epoch: epoch?.0, ..Default::default() })
        };
        let topic = |((name, id), partitions): ((&str, TopicId), UncleanEpochs)| AddPartitionsToTxnTopic {
            name: name.into(),
            partitions: partitions.keys().copied().collect(),
            unclean_elections: partitions.into_iter().filter_map(to_election).collect(),
            topic_id: id.0,
            ..Default::default()
        };
        AddPartitionsToTxnTransaction {
            transactional_id: self.transactional_id.clone(),
            producer_id: self.producer.0,
            producer_epoch: self.epoch.0,
            verify_only: !self.add_partitions,
            topics: topics.into_iter().map(topic).collect(),
            ..Default::default()
        }
    }
}

/// Returns the coordinator's result for a partition.
fn find_result<'a>(
    partition: &Partition,
    result: Option<&'a AddPartitionsToTxnResult>,
) -> Option<&'a AddPartitionsToTxnPartitionResult> {
    let topics = result.into_iter().flat_map(|result| &result.topic_results);
    let mut partitions = topics.filter(|topic| *topic.name == *partition.name).flat_map(|it| &it.results_by_partition);
    partitions.find(|it| it.partition_index == partition.index.0)
}

/// Maps a verification error to a TxnOffsetCommit error. Retriable errors become COORDINATOR_LOAD_IN_PROGRESS, so that
/// the client retries without looking for a new group coordinator.
pub(crate) fn offset_commit_error(version: i16, code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::InvalidTxnState | ErrorCode::TransactionAbortable if version >= MIN_ABORTABLE_VERSION => {
            ErrorCode::TransactionAbortable
        }
        ErrorCode::TransactionAbortable => ErrorCode::InvalidTxnState,
        ErrorCode::OperationNotAttempted => ErrorCode::CoordinatorLoadInProgress,
        code if code.is_retriable() => ErrorCode::CoordinatorLoadInProgress,
        code => code,
    }
}

impl PeerRequest for AddPartitionsToTxnRequest {
    const VERSION: i16 = 5;

    async fn handle(self, version: i16, _owner: &Owner, broker: &Broker) -> AddPartitionsToTxnResponse {
        let start = move |request: AddPartitionsToTxnTransaction| add_at_coordinator(broker, version, request);
        let skip = |request: AddPartitionsToTxnTransaction| {
            build_result(&request, |_, _| ErrorCode::CoordinatorLoadInProgress)
        };
        let results = run_each(self.transactions.into_iter(), MAX_TRANSACTIONS_IN_FLIGHT, start, skip);
        AddPartitionsToTxnResponse { results_by_transaction: results.await, ..Default::default() }
    }
}

/// Passes one transaction of another broker's request to the local coordinator.
async fn add_at_coordinator(
    broker: &Broker,
    version: i16,
    request: AddPartitionsToTxnTransaction,
) -> AddPartitionsToTxnResult {
    let added = async {
        let shard = broker.coordinators().shard::<TxnCoordinatorShard>(&request.transactional_id)?;
        shard.add_partitions(version, request.clone()).await
    };
    added.await.unwrap_or_else(|code| build_result(&request, |_, _| code))
}

impl Shard<TxnCoordinatorShard> {
    /// Adds partitions to a transaction, or verifies that the transaction includes them. Unless the coordinator shard
    /// is loading, it processes the request during this call, before the returned future is polled.
    pub(crate) fn add_partitions(
        self: &Arc<Self>,
        version: i16,
        request: AddPartitionsToTxnTransaction,
    ) -> impl Future<Output = Result<AddPartitionsToTxnResult, ErrorCode>> + use<> {
        let response = self.submit_deferred(move |transactions, env, to| {
            transactions.add_partitions(env, version, &request, to);
        });
        async move {
            match response.await? {
                TxnResponse::AddPartitions(result) => Ok(result),
                other => unreachable!("unexpected response to AddPartitionsToTxn: {other:?}"),
            }
        }
    }
}
