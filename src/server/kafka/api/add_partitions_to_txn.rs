//! AddPartitionsToTxn (24), versions 0-5. Partitions join a producer's transaction, or are looked up in it.
//!
//! Up to 3, producers send it for one transaction, before they write to a partition for the first time. From 4 on it is
//! for brokers, which ask about many; between ours it comes on the peer port, and is answered in the same way
//! (`broker/transactions/membership.rs`).
//!
//! Answers per partition: what the coordinator says (`coordinator/transaction/add.rs`); NOT_COORDINATOR,
//! COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE; TOPIC_AUTHORIZATION_FAILED, and then
//! OPERATION_NOT_ATTEMPTED for the others. To all of it: CLUSTER_AUTHORIZATION_FAILED.

use std::future::Future;
use std::rc::Rc;

use futures_util::future::{Either, join_all, ready};

use crate::coordinator::transaction::results;
use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::repeated::once;
use crate::server::kafka::request_context::RequestContext;
use crate::server::kafka::transactions::TO_PRODUCE;
use crate::wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnResult, AddPartitionsToTxnTransaction,
};
use crate::wire::{ErrorCode, Text};

/// The first version that names several transactions.
const MANY_FIRST: i16 = 4;

pub const NEEDS: Needs = Needs::topic(Operation::Write);
/// What it takes to ask about several transactions.
const BETWEEN_BROKERS: Needs = Needs::cluster(Operation::ClusterAction);

pub fn answer(
    context: Rc<RequestContext>,
    request: AddPartitionsToTxnRequest,
) -> impl Future<Output = AddPartitionsToTxnResponse> {
    let is_of_broker = context.version() >= MANY_FIRST;
    let declined = is_of_broker.then(|| context.authorize_one_by(BETWEEN_BROKERS, Resource::Cluster).err()).flatten();
    let transactions = match &declined {
        Some(_) => Vec::new(),
        None if is_of_broker => request.transactions,
        None => vec![only(request)],
    };
    // Each entry can rewrite the whole record of its transaction.
    let transactions = once(transactions, |transaction| transaction.transactional_id.clone());
    let added = join_all(transactions.map(|asked| add(&context, asked)).collect::<Vec<_>>());
    async move {
        let results_by_transaction = added.await;
        if is_of_broker {
            let error_code = declined.map_or(ErrorCode::None, |declined| declined.code);
            return AddPartitionsToTxnResponse { error_code, results_by_transaction, ..Default::default() };
        }
        let results_by_topic_v3_and_below =
            results_by_transaction.into_iter().flat_map(|it| it.topic_results).collect();
        AddPartitionsToTxnResponse { results_by_topic_v3_and_below, ..Default::default() }
    }
}

/// The one transaction of an old request, in the form of a new one.
fn only(request: AddPartitionsToTxnRequest) -> AddPartitionsToTxnTransaction {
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
    asked: AddPartitionsToTxnTransaction,
) -> impl Future<Output = AddPartitionsToTxnResult> + use<> {
    if let Some(result) = declined(context, &asked) {
        return Either::Left(ready(result));
    }
    let (unanswered, version) = (asked.clone(), context.version());
    let coordinator = context.coordinator_of(&asked.transactional_id, TO_PRODUCE);
    let added = coordinator.map(|shard| shard.add_partitions(version, asked));
    let added = async { added?.await };
    Either::Right(async move { added.await.unwrap_or_else(|code| results(&unanswered, |_, _| code)) })
}

/// The answer to a client that may not do all of it: then nothing is done.
fn declined(context: &RequestContext, asked: &AddPartitionsToTxnTransaction) -> Option<AddPartitionsToTxnResult> {
    let id = Resource::TransactionalId(&asked.transactional_id);
    if let Err(declined) = context.authorize_one_by(TO_PRODUCE, id) {
        return Some(results(asked, |_, _| declined.code));
    }
    let of_topic = |name: &Text| context.authorize_one(Resource::Topic(name)).err().map(|declined| declined.code);
    let is_declined = asked.topics.iter().any(|topic| of_topic(&topic.name).is_some());
    is_declined.then(|| results(asked, |topic, _| of_topic(topic).unwrap_or(ErrorCode::OperationNotAttempted)))
}
