//! The `Transactions` service, which lists, describes and ends transactions.
//!
//! It queries the coordinators and partition leaders with Kafka requests that are relayed as the caller (`relay.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::sleep;
use tonic::{Request, Response, Status};
use tracing::info;

use super::coordinator_lists::{self, CoordinatorList};
use super::held_lists::HeldLists;
use super::limits::RELAY_RETRY_TIMEOUT;
use super::relay::Relay;
use super::session::{RelaySession, log_outcome, not_found};
use super::topics::check_not_mirrored;
use crate::base::clock::WallMillis;
use crate::base::ids::ProducerId;
use crate::broker::TRANSACTION_STATE;
use crate::client::{ClientError, Coordinator, HangingCheck, TopicPartition, TransactionView, TxnStartOffsets};
use crate::grpc::ResponseStream;
use crate::grpc::admin::transactions_server::Transactions;
use crate::grpc::admin::{
    AbortTransactionRequest, DescribeTransactionRequest, ListTransactionsRequest, TransactionDetails,
    TransactionPartition, TransactionSummary, UnknownTransaction,
};
use crate::grpc::join_hints;
use crate::kafka_wire::messages::describe_producers::ProducerState;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::acls::{CLUSTER_NAME, Operation, ResourceType};
use crate::metadata::mirrors::MirrorPhase;
use crate::server::http_auth::Caller;

/// How long an abort waits for the coordinator's response before it also looks at the transaction, and how often it
/// then does so.
const ABORT_CHECK_DELAY: Duration = Duration::from_secs(3);
const ABORT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct TransactionsService {
    pub relay: Arc<Relay>,
    pub lists: HeldLists,
}

impl Transactions for TransactionsService {
    async fn list(
        &self,
        request: Request<ListTransactionsRequest>,
    ) -> Result<Response<ResponseStream<TransactionSummary>>, Status> {
        let principal = Caller::of(&request)?.principal;
        let transactions = self.relay.run_session(request, list).await?;
        let stream = self.lists.stream(&principal, transactions.items)?;
        Ok(coordinator_lists::respond(stream, transactions.is_complete))
    }

    async fn describe(
        &self,
        request: Request<DescribeTransactionRequest>,
    ) -> Result<Response<TransactionDetails>, Status> {
        self.relay.run_session(request, describe).await.map(Response::new)
    }

    async fn abort(&self, request: Request<AbortTransactionRequest>) -> Result<Response<TransactionSummary>, Status> {
        self.relay.run_session(request, abort).await.map(Response::new)
    }
}

async fn list(
    session: RelaySession,
    _: ListTransactionsRequest,
) -> Result<CoordinatorList<TransactionSummary>, Status> {
    let mut all = coordinator_lists::collect(&session, TRANSACTION_STATE.name, Coordinator::transactions).await?;
    all.items.sort_by(|a, b| a.id.cmp(&b.id));
    let now = session.now();
    let items = all.items.iter().map(|transaction| to_summary(transaction, now)).collect();
    Ok(CoordinatorList { items, is_complete: all.is_complete })
}

async fn describe(session: RelaySession, request: DescribeTransactionRequest) -> Result<TransactionDetails, Status> {
    let mut transaction = require_transaction(&session, Operation::Describe, &request.transactional_id).await?;
    transaction.coordinator = session.listener_address(&transaction.coordinator);
    let open = session.cluster.txn_start_offsets(transaction.producer, &transaction.partitions).await?;
    Ok(to_details(&transaction, &open, session.now()))
}

async fn abort(session: RelaySession, request: AbortTransactionRequest) -> Result<TransactionSummary, Status> {
    if let Some(unknown) = &request.unknown {
        if !request.transactional_id.is_empty() {
            return Err(Status::invalid_argument("give either a transactional id or a producer id, but not both"));
        }
        if request.if_start_time_ms.is_some() {
            return Err(Status::invalid_argument("a start time can be given only with a transactional id"));
        }
        return Box::pin(end_unknown(&session, unknown, request.validate_only)).await;
    }
    let before = require_transaction(&session, Operation::Write, &request.transactional_id).await?;

    // The coordinator checks this again, because only it can do so atomically with the abort.
    let if_start_time_ms = request.if_start_time_ms;
    if if_start_time_ms.is_some_and(|expected| expected != ongoing_since_ms(&before).unwrap_or(0)) {
        return Err(transaction_changed(&before.id));
    }
    if !request.validate_only {
        let fence = async |coordinator: &Coordinator| coordinator.fence(&before.id, if_start_time_ms).await;
        session.begin_change("the transaction may or may not have been aborted".to_owned());
        let log = |outcome| {
            info!(
                event = "admin.transaction_aborted",
                transactional_id = %before.id.escape_debug(),
                state = %before.state,
                producer_id = before.producer.0,
                partitions = before.partitions.len(),
                outcome,
                principal = %session.caller.principal,
                address = %session.caller.address,
                "fenced a producer, which aborts its open transaction"
            );
        };
        let describe =
            async |coordinator: &Coordinator| coordinator.describe_transactions(vec![before.id.clone()]).await;
        let check = async || {
            let described = session.cluster.with_txn_coordinator(&before.id, RELAY_RETRY_TIMEOUT, &describe).await;
            described.is_ok_and(|found| found.iter().any(|after| is_fenced(&before, after)))
        };
        let request = Box::pin(session.cluster.with_txn_coordinator(&before.id, RELAY_RETRY_TIMEOUT, fence));
        match log_outcome(Box::pin(wait_for_abort(request, check)), log).await {
            Err(error) if error.code() == Some(ErrorCode::InvalidTxnState) => {
                return Err(transaction_changed(&before.id));
            }
            result => result?,
        }
    }
    Ok(to_summary(&before, session.now()))
}

fn transaction_changed(id: &str) -> Status {
    let message = format!("a transaction of {} has ended or begun since it was shown", id.escape_debug());
    Status::failed_precondition(join_hints(message, ["run `dohle transaction list` to see its current state"]))
}

/// Waits until `request` ends or `is_done` confirms the abort.
///
/// The coordinator responds only after the decision, the markers and the new epoch have been committed in turn. With
/// slow disks, that can exceed the time of an admin request, although the first of these commits makes the abort final.
async fn wait_for_abort<E>(
    request: impl Future<Output = Result<(), E>>,
    is_done: impl AsyncFn() -> bool,
) -> Result<(), E> {
    let confirmation = async {
        sleep(ABORT_CHECK_DELAY).await;
        while !is_done().await {
            sleep(ABORT_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        result = request => result,
        () = confirmation => Ok(()),
    }
}

/// Returns whether the producer's epoch has ended without a commit. A coordinator describes only committed states.
fn is_fenced(before: &TransactionView, after: &TransactionView) -> bool {
    let has_new_epoch = after.producer != before.producer || after.epoch > before.epoch;
    has_new_epoch && matches!(after.state.as_str(), "PrepareAbort" | "CompleteAbort" | "Empty")
}

/// Commits or aborts a producer's hanging transactions in all partitions of one topic.
async fn end_unknown(
    session: &RelaySession,
    UnknownTransaction { producer_id, topic, commit, accept_loss }: &UnknownTransaction,
    validate_only: bool,
) -> Result<TransactionSummary, Status> {
    session.require(Operation::Alter, ResourceType::Cluster, CLUSTER_NAME)?;
    session.require(Operation::Read, ResourceType::Topic, topic)?;
    let (producer, commit) = (ProducerId(*producer_id), *commit);
    let image = session.image_for_write(topic).await?;
    let found = image.topics().named(topic).ok_or_else(|| not_found("topic", topic, &[]))?;

    // A topic that is being demoted still has this cluster's transactions, and waits for them to end.
    if image.mirrors().topic(found.id).is_some_and(|link| link.phase != MirrorPhase::Demoting) {
        check_not_mirrored(&image, found, "have its transactions ended here")?;
    }

    let name = Text::from(topic.as_str());
    let partitions: Vec<_> = found.partitions().map(|(index, _)| TopicPartition::new(&name, index)).collect();
    let mut open = Vec::new();
    for (partition, start) in session.cluster.txn_start_offsets(producer, &partitions).await? {
        if start?.is_some() {
            open.extend(session.cluster.open_transaction(producer, &partition).await?.map(|state| (partition, state)));
        }
    }
    if open.is_empty() {
        return Err(Status::not_found(format!("producer {producer} has no open transaction in topic {topic}")));
    }

    // A commit of only some partitions would expose a part of the transaction, and report that as a success. An ongoing
    // transaction is no such part, but the producer's next one.
    let (mut hanging, rejections) = end_each(session, open.clone(), commit, *accept_loss, true).await?;
    check_no_unproven_commit(producer, &rejections)?;
    if !commit && rejections.contains(&HangingCheck::ContradictsStore) {
        // The store proves a commit only in the partitions that have uploaded, but that outcome binds the others too.
        let (committable, _) = Box::pin(end_each(session, open, true, false, true)).await?;
        hanging = exclude_committed(&hanging, &committable);
    }
    if !rejections.is_empty() && (commit || hanging.is_empty()) {
        return Err(Status::failed_precondition(explain_rejections(producer, commit, &rejections)));
    }
    if hanging.is_empty() {
        let message =
            format!("the transaction of producer {producer} does not hang, so its coordinator decides the outcome");
        let hint = "find its transactional id with `dohle transaction list`, and abort that";
        return Err(Status::failed_precondition(join_hints(message, [hint])));
    }
    let hanging_count = hanging.len();
    let mut partitions = hanging_count;
    if !validate_only {
        session.begin_change("the transaction may have been ended in some partitions".to_owned());
        let log = move |outcome| {
            if commit {
                info!(
                    event = "admin.unknown_transaction_committed",
                    producer_id,
                    topic,
                    partitions,
                    outcome,
                    principal = %session.caller.principal,
                    address = %session.caller.address,
                    "committed a hanging transaction whose outcome was unknown"
                );
            } else {
                info!(
                    event = "admin.unknown_transaction_aborted",
                    producer_id,
                    topic,
                    partitions,
                    outcome,
                    principal = %session.caller.principal,
                    address = %session.caller.address,
                    "aborted a hanging transaction whose outcome was unknown"
                );
            }
        };
        let (ended, rejections) = log_outcome(end_each(session, hanging, commit, *accept_loss, false), log).await?;
        check_no_unproven_commit(producer, &rejections)?;
        partitions = ended.len();
        if commit && partitions < hanging_count {
            let skipped = hanging_count - partitions;
            let message = format!("the transaction no longer hangs in {skipped} of its {hanging_count} partitions");
            return Err(Status::failed_precondition(message));
        }
    }
    let state = "Unknown".to_owned();
    let partitions = partitions as u32;
    Ok(TransactionSummary { state, producer_id: producer.0, producer_epoch: -1, partitions, ..Default::default() })
}

/// Fails if a recorded commit fits the transaction in any partition, because that outcome binds the others too.
fn check_no_unproven_commit(producer: ProducerId, rejections: &[HangingCheck]) -> Result<(), Status> {
    if !rejections.contains(&HangingCheck::UnprovenCommit) {
        return Ok(());
    }
    let message = format!("the coordinator has recorded a commit which fits this transaction of producer {producer}");
    let hints = [
        "run `dohle transaction commit` with the same options",
        "if a clone of this cluster wrote the adopted log, add --accept-loss to abort the transaction",
    ];
    Err(Status::failed_precondition(join_hints(message, hints)))
}

fn explain_rejections(producer: ProducerId, is_commit: bool, rejections: &[HangingCheck]) -> String {
    let (wanted, stored, other) =
        if is_commit { ("a commit", "aborted", "abort") } else { ("an abort", "committed", "commit") };
    if !rejections.contains(&HangingCheck::ContradictsStore) {
        return format!("the transaction of producer {producer} does not hang, or its coordinator rules out {wanted}");
    }
    let message = format!("the remote store has records of this transaction of producer {producer} as {stored}");
    let hint = format!("end it in the same way, with `dohle transaction {other}`");
    join_hints(message, [hint])
}

/// The partitions in which a producer has a transaction open, each with the producer's state there.
type OpenTransactions = Vec<(TopicPartition, ProducerState)>;

/// Returns the `abortable` transactions, without those that may be a part of a committed one.
///
/// A transaction is known to be committed if only a commit can end it. Another may be a part of it if it has the same
/// producer epoch, unless only an abort can end that one.
fn exclude_committed(
    abortable: &[(TopicPartition, ProducerState)],
    committable: &[(TopicPartition, ProducerState)],
) -> OpenTransactions {
    let allows_abort: BTreeSet<&TopicPartition> = abortable.iter().map(|(partition, _)| partition).collect();
    let allows_commit: BTreeSet<&TopicPartition> = committable.iter().map(|(partition, _)| partition).collect();
    let committed = committable.iter().filter(|(partition, _)| !allows_abort.contains(partition));
    let committed_epochs: BTreeSet<i32> = committed.map(|(_, state)| state.producer_epoch).collect();

    let mut remaining = abortable.to_vec();
    remaining.retain(|(partition, state)| {
        !allows_commit.contains(partition) || !committed_epochs.contains(&state.producer_epoch)
    });
    remaining
}

/// Ends those of the open transactions that hang, and returns them with the reason of each rejection. Each leader makes
/// that check itself, because only it can do so atomically with the marker.
async fn end_each(
    session: &RelaySession,
    open: OpenTransactions,
    is_commit: bool,
    accept_loss: bool,
    validate_only: bool,
) -> Result<(OpenTransactions, Vec<HangingCheck>), ClientError> {
    let mut hanging = Vec::new();
    let mut rejections = Vec::new();
    for (partition, state) in open {
        match session.cluster.end_if_hanging(&partition, &state, is_commit, accept_loss, validate_only).await? {
            HangingCheck::Passed => hanging.push((partition, state)),
            HangingCheck::Ongoing => {}
            rejection => rejections.push(rejection),
        }
    }
    Ok((hanging, rejections))
}

/// Describes a transactional id on which the caller may perform `operation`.
async fn require_transaction(
    session: &RelaySession,
    operation: Operation,
    id: &str,
) -> Result<TransactionView, Status> {
    session.require(operation, ResourceType::TransactionalId, id)?;
    let cluster = &session.cluster;
    let id = Text::from(id);
    let describe = async |coordinator: &Coordinator| coordinator.describe_transactions(vec![id.clone()]).await;
    if session.has_topic(TRANSACTION_STATE.name)
        && let Some(transaction) = cluster.with_txn_coordinator(&id, RELAY_RETRY_TIMEOUT, describe).await?.pop()
    {
        return Ok(transaction);
    }
    let known_ids = cluster.with_all_coordinators(RELAY_RETRY_TIMEOUT, Coordinator::transactional_ids).await?;
    Err(not_found("transactional id", &id, &known_ids))
}

fn to_summary(transaction: &TransactionView, now: WallMillis) -> TransactionSummary {
    TransactionSummary {
        transactional_id: transaction.id.to_string(),
        state: transaction.state.to_string(),
        producer_id: transaction.producer.0,
        producer_epoch: transaction.epoch.into(),
        duration_ms: open_duration_ms(transaction, now),
        partitions: transaction.partitions.len() as u32,
        start_time_ms: ongoing_since_ms(transaction),
    }
}

/// Returns the start time of a transaction whose outcome is not yet decided.
fn ongoing_since_ms(transaction: &TransactionView) -> Option<i64> {
    transaction.started.filter(|_| transaction.state.as_str() == "Ongoing")
}

fn open_duration_ms(transaction: &TransactionView, now: WallMillis) -> Option<i64> {
    let is_open = matches!(transaction.state.as_str(), "Ongoing" | "PrepareCommit" | "PrepareAbort");
    transaction.started.filter(|_| is_open).map(|started| now.0.saturating_sub(started).max(0))
}

fn to_details(transaction: &TransactionView, open: &TxnStartOffsets, now: WallMillis) -> TransactionDetails {
    let partition = |key| {
        let result = open.get(key).cloned().unwrap_or(Err(ClientError::NoResponse));
        TransactionPartition {
            topic: key.topic.to_string(),
            partition: key.index.0,
            start_offset: result.as_ref().ok().and_then(|from| from.map(|offset| offset.0)),
            problem: result.err().map(|error| error.to_string()),
        }
    };
    let topic_partitions: Vec<TransactionPartition> = transaction.partitions.iter().map(partition).collect();
    let started = transaction.started.and_then(|ms| Timestamp::from_millisecond(ms).ok());
    TransactionDetails {
        summary: Some(to_summary(transaction, now)),
        start_time: started.map(|time| format!("{time:.3}")),
        timeout_ms: transaction.timeout_ms,
        coordinator: transaction.coordinator.clone(),
        waiting_for: describe_wait(transaction, &topic_partitions, now),
        topic_partitions,
    }
}

fn describe_wait(transaction: &TransactionView, partitions: &[TransactionPartition], now: WallMillis) -> String {
    let left_ms = i64::from(transaction.timeout_ms) - open_duration_ms(transaction, now).unwrap_or(0);
    match transaction.state.as_str() {
        "Ongoing" => format!("the producer to commit or abort (times out in {}s)", left_ms.max(0) / 1_000),
        "PrepareCommit" | "PrepareAbort" => {
            let open = partitions.iter().filter(|p| p.start_offset.is_some() || p.problem.is_some());
            let open: Vec<_> = open.map(|p| format!("{}-{}", p.topic, p.partition)).collect();
            format!("partition leaders to write transaction markers: {}", open.join(", "))
        }
        _ => "nothing".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::ids::{Offset, PartitionIndex};

    const NOW: WallMillis = WallMillis(100_000);

    fn payments(state: &'static str) -> TransactionView {
        let partition = |index| TopicPartition::new(&Text::from_static("orders"), PartitionIndex(index));
        TransactionView {
            id: "payments-1".into(),
            state: Text::from_static(state),
            producer: ProducerId(4000),
            epoch: 3,
            timeout_ms: 60_000,
            started: Some(88_000),
            partitions: vec![partition(0), partition(1)],
            coordinator: "node-2:9092".into(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_abort_succeeds_once_its_decision_is_committed() {
        let started = tokio::time::Instant::now();
        let before = payments("Ongoing");
        let is_done = async || {
            // Until the sixth second, the producer commits a transaction of its own, which raises the epoch too.
            let state = if started.elapsed() < Duration::from_secs(6) { "CompleteCommit" } else { "PrepareAbort" };
            is_fenced(&before, &TransactionView { epoch: 4, ..payments(state) })
        };
        assert_eq!(wait_for_abort(std::future::pending::<Result<(), ()>>(), is_done).await, Ok(()));
        assert_eq!(started.elapsed().as_secs(), 6);
        assert!(!is_fenced(&before, &payments("CompleteAbort")), "an earlier abort has not fenced the producer");
    }

    #[test]
    fn a_rejection_by_the_store_does_not_blame_the_coordinator() {
        let text = explain_rejections(ProducerId(7), false, &[HangingCheck::Refused, HangingCheck::ContradictsStore]);
        assert!(text.contains("as committed") && text.contains("`dohle transaction commit`"), "{text}");
        assert!(!text.contains("coordinator"), "{text}");
        let text = explain_rejections(ProducerId(7), true, &[HangingCheck::Refused]);
        assert!(text.ends_with("its coordinator rules out a commit"), "{text}");
    }

    #[test]
    fn an_abort_leaves_out_what_may_belong_to_a_committed_transaction() {
        let open = |index: i32, producer_epoch: i32| {
            let partition = TopicPartition::new(&Text::from_static("orders"), PartitionIndex(index));
            (partition, ProducerState { producer_epoch, ..Default::default() })
        };
        let [committed, same_epoch, other_epoch, aborted] = [open(0, 5), open(1, 5), open(2, 6), open(3, 5)];
        let abortable = [same_epoch.clone(), other_epoch.clone(), aborted];
        let remaining = exclude_committed(&abortable, &[committed, same_epoch, other_epoch]);
        assert_eq!(Vec::from_iter(remaining.iter().map(|(partition, _)| partition.index.0)), [2, 3]);
    }

    #[test]
    fn only_an_open_transaction_has_a_duration() {
        let durations = ["Ongoing", "CompleteCommit"].map(|state| to_summary(&payments(state), NOW).duration_ms);
        assert_eq!(durations, [Some(12_000), None]);
    }

    #[test]
    fn hanging_transaction_shows_the_blocking_partitions() {
        let transaction = payments("PrepareCommit");
        let no_leader = ClientError::NoLeader("orders-1".to_owned());
        let partitions = transaction.partitions.iter().cloned();
        let open: TxnStartOffsets = BTreeMap::from_iter(partitions.zip([Ok(None), Err(no_leader)]));
        let details = to_details(&transaction, &open, NOW);
        assert_eq!(details.waiting_for, "partition leaders to write transaction markers: orders-1");
        assert_eq!(details.start_time.as_deref(), Some("1970-01-01T00:01:28.000Z"));
        assert_eq!(details.topic_partitions[1].problem.as_deref(), Some("the leader of orders-1 is not known"));
    }

    #[test]
    fn open_transaction_shows_its_start_offsets() {
        let transaction = payments("Ongoing");
        let open: TxnStartOffsets =
            transaction.partitions.iter().cloned().map(|key| (key, Ok(Some(Offset(7))))).collect();
        let details = to_details(&transaction, &open, NOW);
        assert_eq!(details.waiting_for, "the producer to commit or abort (times out in 48s)");
        assert_eq!(details.topic_partitions.iter().map(|p| p.start_offset).collect::<Vec<_>>(), [Some(7), Some(7)]);
    }
}
