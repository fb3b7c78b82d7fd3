//! Ends transactions that have ended at their coordinator, but are still open in a partition.
//!
//! Such a transaction *hangs*, and blocks all `read_committed` consumers of the partition. The leader cannot
//! distinguish it from a slow transaction, so it checks every transaction that has been idle for a while. It knows only
//! the producer id, so it queries all coordinators (`coordinator/transaction/hanging.rs`).
//!
//! The response describes some moment after the request. The leader therefore appends the marker only if the producer
//! has appended nothing in the meantime, which could belong to its next transaction.
//!
//! A coordinator responds only with an outcome that it can prove. Any other transaction stays open until an operator
//! ends it, and the partition refuses the next batches of its producer, whose marker would end both transactions.
//!
//! An operator's marker is appended only after the producer's coordinator has recorded it, if there is one. So is any
//! other abort that the coordinator's history does not show. Neither may contradict the records in the remote store.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use tokio::task::yield_now;
use tonic::Status;
use tracing::warn;

use super::Transactions;
use crate::base::ids::{LeaderEpoch, LogEnd, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId};
use crate::base::ledger::Owner;
use crate::base::steps::{ENTRIES_PER_STEP, run_each};
use crate::base::turns::run_for;
use crate::broker::TRANSACTION_STATE;
use crate::broker::peers::connections::parse_topic_id;
use crate::coordinator::transaction::{
    OpenTransaction, OperatorMarker, ProducerIdAndEpoch, TxnCoordinatorShard, Verdict,
};
use crate::grpc::peer::{
    self as proto, CheckTransactionsReply, CheckTransactionsRequest, KnownTransaction, TransactionOutcome,
};
use crate::kafka_wire::ErrorCode;
use crate::metadata::configs::ConfigScope;
use crate::partition::{Partition, PartitionError};
use crate::record::TransactionMarker;
use crate::replication_rules::producers::UnendedTransaction;

/// The most transactions in one request. A coordinator handles a request in one step, during which its clients wait.
const MAX_TRANSACTIONS_PER_REQUEST: usize = 1_000;

/// The most transactions with an unknown outcome that one check logs. The others are logged once these have ended.
const MAX_LOGGED_UNKNOWN: usize = 10;

/// An open transaction, with the partition that it is open in.
pub(in crate::broker) type LocalTransaction = (Arc<Partition>, UnendedTransaction);

impl Transactions<'_> {
    /// Checks the old transactions that log maintenance has found, and ends those that hang.
    ///
    /// A partition does not know who wrote a transaction. Each owner of topics therefore has queries of its own, so
    /// that its transactions do not wait for all of another's.
    pub(in crate::broker) async fn check_old(self, transactions: Vec<LocalTransaction>) {
        let mut by_owner = BTreeMap::<Owner, Vec<LocalTransaction>>::new();
        for transaction in transactions {
            by_owner.entry(self.topic_owner(&transaction.0)).or_default().push(transaction);
        }
        let mut checks = Vec::new();
        for (owner, transactions) in by_owner {
            checks.push(async move {
                let check = pin!(async {
                    let unknown = self.end_hanging(transactions).await;
                    unknown.iter().take(MAX_LOGGED_UNKNOWN).for_each(|it| self.report_unknown(it));
                });
                run_for(&owner, check).await;
            });
        }
        join_all(checks).await;
    }

    fn topic_owner(self, partition: &Partition) -> Owner {
        self.broker.image().owners().of(&ConfigScope::Topic(partition.topic))
    }

    /// Queries the coordinators about these transactions, and ends those that hang. Returns those whose outcomes are
    /// unknown. After any failure, a transaction stays open, and the next maintenance run of its partition tries again.
    pub(super) async fn end_hanging(self, transactions: Vec<LocalTransaction>) -> Vec<LocalTransaction> {
        let mut unknown = Vec::new();
        for part in transactions.chunks(MAX_TRANSACTIONS_PER_REQUEST) {
            let (known, have_all_responded) = self.query_coordinators(part, false).await;
            let mut ended = Vec::new();
            for (position, (partition, open)) in (0..).zip(part) {
                match known.get(&position) {
                    Some(transaction) => {
                        partition.set_outcome_unknown(*open, false);
                        ended.extend(transaction.outcome.map(|outcome| (position, outcome)));
                    }
                    None if have_all_responded => {
                        partition.set_outcome_unknown(*open, true);
                        unknown.push((Arc::clone(partition), *open));
                    }
                    None => {}
                }
            }

            let apply = move |(position, outcome): (u32, TransactionOutcome)| {
                self.apply_outcome(&part[position as usize], outcome, true)
            };
            run_each(ended.into_iter(), MAX_TRANSACTIONS_PER_REQUEST, apply, drop).await;
        }
        unknown
    }

    /// Records that these transactions, whose outcomes are unknown, hold up later ones of their producers. A producer
    /// chooses how often it retries, so a transaction is reported again only after a pause.
    pub(super) fn refuse_producers(self, mut unknown: Vec<LocalTransaction>) {
        // A follower verifies batches too, but may just not have received the marker yet.
        unknown.retain(|(partition, open)| partition.require_leader().is_ok() && partition.begin_rejecting(*open));
        unknown.iter().take(MAX_LOGGED_UNKNOWN).for_each(|it| self.report_unknown(it));
    }

    /// Ends `open`, an earlier transaction than that of `marker`, whose outcome it would otherwise share. Returns false
    /// if it was left open because its outcome is unknown.
    pub(super) async fn end_earlier(
        self,
        partition: &Arc<Partition>,
        open: UnendedTransaction,
        marker: &TransactionMarker,
    ) -> Result<bool, PartitionError> {
        let transaction = (Arc::clone(partition), open);
        let (known, have_all_responded) = self.query_coordinators(slice::from_ref(&transaction), false).await;

        // No coordinator names the outcome of an adopted transaction. The query still lets it report a commit, which it
        // forgets once `marker` has been left out.
        if partition.is_adopted(&open) {
            return Ok(false);
        }

        let not_ended = PartitionError::Coordinator { code: ErrorCode::ConcurrentTransactions };
        let outcome = match known.get(&0).map(|transaction| transaction.outcome) {
            Some(Some(outcome)) => outcome,
            Some(None) => return Err(not_ended),
            None if !have_all_responded => {
                return Err(PartitionError::Coordinator { code: ErrorCode::CoordinatorNotAvailable });
            }
            // A log cannot lose a marker without an election, and a commit would have sent one before `marker`.
            None if partition.is_in_own_epoch(open.first_offset) => TransactionOutcome {
                is_commit: false,
                producer_epoch: open.epoch.0.into(),
                coordinator_epoch: marker.coordinator_epoch,
                transaction_version: 0,
            },
            None => return Ok(false),
        };

        self.apply_outcome(&transaction, outcome, !known.is_empty()).await;
        if partition.open_transaction(open.producer).is_some_and(|now| now.first_offset == open.first_offset) {
            return Err(not_ended);
        }
        Ok(true)
    }

    /// Appends an operator's marker, unless a coordinator is going to end the transaction or may know another outcome.
    /// Set `accept_loss` to abort an adopted transaction although a recorded commit fits it.
    pub(super) async fn end_if_hanging(
        self,
        partition: &Arc<Partition>,
        marker: TransactionMarker,
        accept_loss: bool,
        validate_only: bool,
    ) -> Result<(), PartitionError> {
        partition.require_leader()?;
        partition.check_local_marker(marker.producer)?;
        let open = partition.open_transaction(marker.producer).ok_or(PartitionError::UnknownTransaction)?;
        let (known, have_all_responded) = self.query_coordinators(&[(Arc::clone(partition), open)], true).await;
        if !marker.is_commit && !accept_loss && partition.has_unproven_commit(open) {
            return Err(PartitionError::UnprovenCommit);
        }
        let error = match known.get(&0) {
            Some(known) if known.outcome.is_some_and(|outcome| outcome.is_commit == marker.is_commit) => None,
            Some(known) if known.is_ongoing => Some(ErrorCode::ConcurrentTransactions),
            Some(_) => Some(ErrorCode::InvalidTxnState),
            None if have_all_responded => None,
            None => Some(ErrorCode::CoordinatorNotAvailable),
        };
        if let Some(code) = error {
            return Err(PartitionError::Coordinator { code });
        }
        if validate_only {
            return Box::pin(partition.check_uploaded_outcome(open, marker.is_commit)).await;
        }
        self.append_operator_marker(partition, Some(open), marker).await.map(drop)
    }

    /// Appends an operator's marker if `open` still describes its producer's transaction, and returns its end once it
    /// is committed. Fails with a retriable error if a coordinator that may know the producer has not recorded it.
    pub(super) async fn append_operator_marker(
        self,
        partition: &Arc<Partition>,
        open: Option<UnendedTransaction>,
        marker: TransactionMarker,
    ) -> Result<LogEnd, PartitionError> {
        if let Some(open) = open {
            Box::pin(partition.check_uploaded_outcome(open, marker.is_commit)).await?;

            // The record costs the coordinator its proof for earlier batches, so avoid one that no marker can follow.
            if partition.open_transaction(open.producer) != Some(open) {
                return Err(PartitionError::UnknownTransaction);
            }

            // The marker takes one offset after the transaction's last batch.
            let leader_epoch = partition.require_leader()?;
            let end = open.last_offset.plus(2);
            let announced =
                proto::OperatorMarker { is_commit: marker.is_commit, leader_epoch: leader_epoch.0, end: end.0 };
            let transaction = to_proto(&(Arc::clone(partition), open));
            let transactions = vec![proto::OpenTransaction { operator_marker: Some(announced), ..transaction }];
            let (known, have_all_responded) = self.send_checks(&self.topic_owner(partition), transactions, true).await;
            if known.is_empty() && !have_all_responded {
                return Err(PartitionError::Coordinator { code: ErrorCode::CoordinatorNotAvailable });
            }

            // The record covers only the batches that this log had when the request was sent.
            if partition.require_leader()? != leader_epoch || partition.open_transaction(open.producer) != Some(open) {
                return Err(PartitionError::Coordinator { code: ErrorCode::ConcurrentTransactions });
            }
        }
        self.append_marker_if_unchanged(partition, open, marker).await
    }

    /// Returns the transactions on which some coordinator has a verdict, by their positions. Also returns whether
    /// every coordinator has responded. Set `confirm_leadership` before acting on a transaction that none knows.
    async fn query_coordinators(
        self,
        open: &[LocalTransaction],
        confirm_leadership: bool,
    ) -> (BTreeMap<u32, KnownTransaction>, bool) {
        let transactions = open.iter().map(to_proto).collect();
        let owner = open.first().map(|(partition, _)| self.topic_owner(partition)).unwrap_or_default();
        let (mut known, have_all_responded) = self.send_checks(&owner, transactions, confirm_leadership).await;

        // An unproven commit leaves the outcome unknown. The partition remembers it, because the coordinator forgets it
        // when a marker is left out or the producer restarts.
        for (position, (partition, transaction)) in (0..).zip(open) {
            if known.get(&position).is_some_and(|it| it.has_unproven_commit) {
                known.remove(&position);
                partition.record_unproven_commit(*transaction);
            }
        }
        (known, have_all_responded)
    }

    /// Sends the transactions to all coordinators, and returns their verdicts and whether all have responded.
    async fn send_checks(
        self,
        owner: &Owner,
        transactions: Vec<proto::OpenTransaction>,
        confirm_leadership: bool,
    ) -> (BTreeMap<u32, KnownTransaction>, bool) {
        let request = CheckTransactionsRequest {
            cluster_id: self.broker.peers().cluster_id_bytes(),
            transactions,
            confirm_leadership,
            owner: owner.as_str().to_owned(),
        };
        let (leaders, coordinator_count) = self.find_txn_coordinators();
        let replies = join_all(leaders.into_iter().map(|node| self.send_check(node, request.clone()))).await;

        let mut coordinators = BTreeSet::new();
        let mut known = BTreeMap::new();
        for reply in replies.into_iter().flatten() {
            coordinators.extend(reply.coordinators);
            known.extend(reply.known.into_iter().map(|transaction| (transaction.position, transaction)));
        }
        (known, coordinators.len() == coordinator_count)
    }

    /// Returns the brokers that lead partitions of `__transaction_state`, and the number of its partitions.
    fn find_txn_coordinators(self) -> (BTreeSet<NodeId>, usize) {
        let image = self.broker.image();
        let Some(topic) = image.topics().named(TRANSACTION_STATE.name) else {
            // A stray may hold the outcome, so it counts as a partition without a leader until it is adopted or purged.
            let has_stray = image.find_internal_stray(TRANSACTION_STATE.name).is_some();
            return (BTreeSet::new(), usize::from(has_stray));
        };
        let mut leaders = BTreeSet::new();
        leaders.extend(topic.partitions().filter_map(|(_, partition)| partition.state.leader));
        (leaders, topic.partition_count())
    }

    async fn send_check(self, node: NodeId, request: CheckTransactionsRequest) -> Option<CheckTransactionsReply> {
        if node == self.broker.node() {
            return self.check_open(request).await.ok();
        }
        self.broker.peers().call(node, |mut client| async move { client.check_transactions(request).await }).await
    }

    /// Appends the marker of a hanging transaction. Set `is_verdict` if a coordinator has named the outcome.
    async fn apply_outcome(self, transaction: &LocalTransaction, outcome: TransactionOutcome, is_verdict: bool) {
        let (partition, open) = transaction;
        let Ok(epoch) = i16::try_from(outcome.producer_epoch) else { return };
        let marker = TransactionMarker {
            producer: open.producer,
            epoch: ProducerEpoch(epoch),
            coordinator_epoch: outcome.coordinator_epoch,
            is_commit: outcome.is_commit,
            version: i16::try_from(outcome.transaction_version).unwrap_or(i16::MAX),
        };

        // The coordinator has no position for the abort of a deleted batch, which another replica may still have. If a
        // marker that it does not know were lost, the producer's next commit would pass for the transaction's own.
        let is_in_history = is_verdict && (marker.is_commit || partition.end_of(open).is_some());
        let appended = if is_in_history {
            self.append_marker_if_unchanged(partition, Some(*open), marker).await
        } else {
            Box::pin(self.append_operator_marker(partition, Some(*open), marker)).await
        };
        if appended.is_err() {
            return;
        }
        warn!(
            event = "transaction.hanging_ended",
            topic = %partition.name,
            partition = %partition.index,
            producer_id = open.producer.0,
            first_offset = %open.first_offset,
            outcome = if marker.is_commit { "commit" } else { "abort" },
            "wrote the marker of a transaction that had ended but was still open in this partition"
        );
    }

    /// Handles the request of a partition's leader, with all transaction coordinators of this broker.
    pub(crate) async fn check_open(self, request: CheckTransactionsRequest) -> Result<CheckTransactionsReply, Status> {
        if request.transactions.len() > MAX_TRANSACTIONS_PER_REQUEST {
            return Err(Status::invalid_argument("the request has too many transactions"));
        }
        let open = Arc::new(request.transactions.iter().map(from_proto).collect::<Result<Vec<_>, _>>()?);
        if request.confirm_leadership && !self.broker.sync_metadata().await {
            return Err(Status::unavailable("this broker cannot confirm that it is still a coordinator"));
        }
        // A coordinator that is still loading would make the request wait, so it is left out.
        let mut shards = self.broker.coordinators().led_shards::<TxnCoordinatorShard>();
        shards.retain(|shard| shard.check_active().is_ok());
        let mut results = Vec::new();
        for shard in &shards {
            // Every coordinator looks up every transaction, so a long list would occupy this thread many times over.
            if open.len() > ENTRIES_PER_STEP {
                yield_now().await;
            }
            let open = Arc::clone(&open);
            results.push(shard.submit(move |transactions, env| transactions.check_open(env, &open)));
        }

        let mut reply = CheckTransactionsReply::default();
        for (shard, result) in shards.iter().zip(join_all(results).await) {
            let Ok(Ok(verdicts)) = result else { continue };
            reply.coordinators.push(shard.partition.index.0);
            reply.known.extend((0..).zip(verdicts).filter_map(|(position, verdict)| to_known(position, verdict)));
        }
        Ok(reply)
    }

    /// Returns how often this broker has reported a transaction that may have been committed, but hangs or was aborted.
    pub(crate) fn unknown_outcome_count(self) -> u64 {
        self.broker.unknown_outcomes().load(Ordering::Relaxed)
    }

    fn count_unknown_outcome(self) {
        self.broker.unknown_outcomes().fetch_add(1, Ordering::Relaxed);
    }

    /// Reports a transaction that was aborted by a coordinator whose log may have lost its commit.
    pub(super) fn report_abort_after_loss(self, partition: &Partition, open: &UnendedTransaction) {
        self.count_unknown_outcome();
        warn!(
            event = "transaction.aborted_after_loss",
            topic = %partition.name,
            partition = %partition.index,
            producer_id = open.producer.0,
            first_offset = %open.first_offset,
            "aborted a transaction whose coordinator may have lost the record of its commit"
        );
    }

    /// Reports a transaction that stays open until an operator ends it.
    pub(super) fn report_unknown(self, (partition, open): &LocalTransaction) {
        // The transaction may have ended in the ordinary way while the request was in flight.
        if partition.open_transaction(open.producer) != Some(*open) {
            return;
        }
        self.count_unknown_outcome();
        if partition.has_unproven_commit(*open) {
            warn!(
                event = "transaction.commit_unproven",
                topic = %partition.name,
                partition = %partition.index,
                producer_id = open.producer.0,
                first_offset = %open.first_offset,
                "found the commit of an adopted transaction; run `dohle transaction commit` unless a clone wrote it"
            );
            return;
        }
        warn!(
            event = "transaction.outcome_unknown",
            topic = %partition.name,
            partition = %partition.index,
            producer_id = open.producer.0,
            first_offset = %open.first_offset,
            "found a hanging transaction whose outcome is unknown; end it with `dohle transaction commit` or `abort`"
        );
    }
}

fn to_proto((partition, open): &LocalTransaction) -> proto::OpenTransaction {
    let (last_epoch, end) = LogEnd::to_fields(partition.end_of(open));
    proto::OpenTransaction {
        topic_id: partition.topic.0.0.to_vec().into(),
        partition: partition.index.0,
        producer_id: open.producer.0,
        producer_epoch: open.epoch.0.into(),
        last_epoch,
        end,
        is_in_doubt: partition.may_precede_unclean_election(open),
        is_adopted: partition.is_adopted(open),
        operator_marker: None,
    }
}

fn from_proto(open: &proto::OpenTransaction) -> Result<OpenTransaction, Status> {
    let epoch = i16::try_from(open.producer_epoch);
    let epoch = epoch.map_err(|_| Status::invalid_argument("a producer epoch is out of range"))?;
    let operator_marker = open.operator_marker.as_ref().map(|marker| OperatorMarker {
        is_commit: marker.is_commit,
        end: LogEnd { epoch: LeaderEpoch(marker.leader_epoch), offset: Offset(marker.end) },
    });
    Ok(OpenTransaction {
        partition: (parse_topic_id(&open.topic_id)?, PartitionIndex(open.partition)),
        producer: ProducerIdAndEpoch { id: ProducerId(open.producer_id), epoch: ProducerEpoch(epoch) },
        end: LogEnd::from_fields(open.last_epoch, open.end),
        is_in_doubt: open.is_in_doubt,
        is_adopted: open.is_adopted,
        operator_marker,
    })
}

fn to_known(position: u32, verdict: Verdict) -> Option<KnownTransaction> {
    let outcome = match verdict {
        Verdict::Unknown => return None,
        Verdict::UnprovenCommit | Verdict::Ongoing | Verdict::Pending => None,
        Verdict::Ended(marker) => Some(TransactionOutcome {
            is_commit: marker.is_commit,
            producer_epoch: marker.epoch.0.into(),
            coordinator_epoch: marker.coordinator_epoch,
            transaction_version: marker.version.into(),
        }),
    };
    let has_unproven_commit = verdict == Verdict::UnprovenCommit;
    Some(KnownTransaction { position, outcome, is_ongoing: verdict == Verdict::Ongoing, has_unproven_commit })
}
