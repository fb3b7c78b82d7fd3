//! AddPartitionsToTxn (24), versions 0-5. Adds partitions to a transaction, or verifies that they belong to it.
//!
//! Producers send v0-3 for one transaction, before their first write to a partition. Brokers send v4+ for several
//! transactions. Dohle brokers do so on the peer port, with the same handling
//! (`broker/transactions/verification.rs`).
//!
//! Errors (per partition, except the last):
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE; see `coordinator/transaction/add.rs`.
//! - TOPIC_AUTHORIZATION_FAILED, in which case the other partitions get OPERATION_NOT_ATTEMPTED. As in Kafka, a
//!   producer gets this error for internal topics even without an authorizer.
//! - CLUSTER_AUTHORIZATION_FAILED for the entire request.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::rc::Rc;

use futures_util::future::{Either, ready};

use crate::base::ids::{PartitionIndex, Uuid};
use crate::base::steps::run_each;
use crate::coordinator::transaction::{TxnResponse, build_result};
use crate::kafka_wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnResult, AddPartitionsToTxnTransaction,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::coordinator::{MAX_COORDINATOR_CALLS, SKIPPED, TXN_WRITE};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;

/// The first version that can carry several transactions.
const MIN_BATCHED_VERSION: i16 = 4;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Write);
/// The permission required for v4+ requests, which only brokers send.
const BROKER_PERMISSION: Permission = Permission::cluster(Operation::ClusterAction);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: AddPartitionsToTxnRequest,
) -> impl Future<Output = AddPartitionsToTxnResponse> {
    let from_broker = context.version() >= MIN_BATCHED_VERSION;
    let denied = from_broker.then(|| context.authorize_one_with(BROKER_PERMISSION, Resource::Cluster).err()).flatten();
    let transactions = match &denied {
        Some(_) => Vec::new(),
        None if from_broker => request.transactions,
        None => vec![from_legacy(request)],
    };
    // Duplicates are dropped because each entry can rewrite the transaction's entire state record.
    let transactions = dedup(transactions, |transaction| transaction.transactional_id.clone());
    let start = {
        let context = Rc::clone(&context);
        move |txn: AddPartitionsToTxnTransaction| add(&context, txn)
    };
    let skip = |txn: AddPartitionsToTxnTransaction| build_result(&txn, |_, _| SKIPPED);
    let added = run_each(transactions, MAX_COORDINATOR_CALLS, start, skip);
    async move {
        let results_by_transaction = added.await;
        context.record_txn_response();
        if from_broker {
            let error_code = denied.map_or(ErrorCode::None, |error| error.code);
            return AddPartitionsToTxnResponse { error_code, results_by_transaction, ..Default::default() };
        }
        let results_by_topic_v3_and_below =
            results_by_transaction.into_iter().flat_map(|it| it.topic_results).collect();
        AddPartitionsToTxnResponse { results_by_topic_v3_and_below, ..Default::default() }
    }
}

/// Converts a v0-3 request to the transaction entry of a v4+ request.
fn from_legacy(request: AddPartitionsToTxnRequest) -> AddPartitionsToTxnTransaction {
    AddPartitionsToTxnTransaction {
        transactional_id: request.v3_and_below_transactional_id,
        producer_id: request.v3_and_below_producer_id,
        producer_epoch: request.v3_and_below_producer_epoch,
        verify_only: false,
        topics: request.v3_and_below_topics,
        ..Default::default()
    }
}

fn add(
    context: &Rc<RequestContext>,
    mut txn: AddPartitionsToTxnTransaction,
) -> impl Future<Output = AddPartitionsToTxnResult> + use<> {
    remove_duplicates(&mut txn);
    // Access is checked by name. The topic id and the elections are extensions that only brokers may use.
    for topic in &mut txn.topics {
        topic.topic_id = Uuid::ZERO;
        topic.unclean_elections.clear();
    }
    if let Some(result) = check_access(context, &txn) {
        return Either::Left(ready(result));
    }
    let original = txn.clone();
    let version = context.version();
    let added = context.call_txn_coordinator(&original.transactional_id, move |transactions, env, reply_to| {
        transactions.add_partitions(env, version, &txn, reply_to);
    });
    Either::Right(async move {
        match added.await {
            Ok(TxnResponse::AddPartitions(result)) => result,
            Ok(other) => unreachable!("unexpected response to AddPartitionsToTxn: {other:?}"),
            Err(code) => build_result(&original, |_, _| code),
        }
    })
}

/// Lists each topic and partition once, as Kafka's response does. The request may wait for a long time, together with
/// its result, which is several times as large.
fn remove_duplicates(txn: &mut AddPartitionsToTxnTransaction) {
    let mut positions = BTreeMap::new();
    for topic in std::mem::take(&mut txn.topics) {
        let position = *positions.entry(topic.name.clone()).or_insert(txn.topics.len());
        match txn.topics.get_mut(position) {
            Some(first) => first.partitions.extend(topic.partitions),
            None => txn.topics.push(topic),
        }
    }
    for topic in &mut txn.topics {
        topic.partitions = dedup(std::mem::take(&mut topic.partitions), |index| *index).collect();
        topic.partitions.shrink_to_fit();
    }
}

/// Checks the client's permissions. If any is missing, returns an error result, and no partition may be added.
fn check_access(context: &RequestContext, txn: &AddPartitionsToTxnTransaction) -> Option<AddPartitionsToTxnResult> {
    let id = Resource::TransactionalId(&txn.transactional_id);
    if let Err(error) = context.authorize_one_with(TXN_WRITE, id) {
        return Some(build_result(txn, |_, _| error.code));
    }
    let view = context.view();
    let is_producer = context.version() < MIN_BATCHED_VERSION;
    let is_denied = |name: &&Text| {
        (is_producer && view.is_internal_topic(name)) || context.authorize_one(Resource::Topic(name)).is_err()
    };
    let denied: BTreeSet<&Text> = txn.topics.iter().map(|topic| &topic.name).filter(is_denied).collect();
    if denied.is_empty() {
        return None;
    }
    Some(build_result(txn, |topic, index| {
        if denied.contains(topic) {
            ErrorCode::TopicAuthorizationFailed
        } else if view.topic_by_name(topic).and_then(|topic| topic.partition(PartitionIndex(index))).is_none() {
            ErrorCode::UnknownTopicOrPartition
        } else {
            ErrorCode::OperationNotAttempted
        }
    }))
}
