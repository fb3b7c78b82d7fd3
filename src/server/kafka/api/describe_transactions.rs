//! DescribeTransactions (65), version 0. Describes transactions that this broker coordinates, with their partitions.
//!
//! Topics that the client may not describe are omitted.
//!
//! Errors (per transactional id): TRANSACTIONAL_ID_NOT_FOUND, NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS,
//! COORDINATOR_NOT_AVAILABLE.

use std::future::Future;
use std::rc::Rc;

use crate::base::steps::run_each;
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TransactionState,
};
use crate::server::kafka::auth::{Operation, Permission, Resource, ResourceType};
use crate::server::kafka::coordinator::{MAX_COORDINATOR_CALLS, SKIPPED};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::dedup;

pub(crate) const NEEDS: Permission = Permission::Required(Operation::Describe, ResourceType::TransactionalId);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let ids = dedup(request.transactional_ids, Text::clone);
    let start = |id: Text| describe(&context, id);
    let skip = |id: Text| TransactionState { error_code: SKIPPED, transactional_id: id, ..Default::default() };
    let transaction_states = run_each(ids, MAX_COORDINATOR_CALLS, start, skip).await;
    DescribeTransactionsResponse { transaction_states, ..Default::default() }
}

fn describe(context: &Rc<RequestContext>, transactional_id: Text) -> impl Future<Output = TransactionState> + use<> {
    let id = transactional_id.clone();
    let coordinator = context.txn_coordinator(&transactional_id, NEEDS);
    let timer = context.lock_timer(None);
    let described =
        coordinator.map(|shard| shard.submit(move |transactions, _| timer.measure(|| transactions.describe(&id))));
    let on_error = |error_code| TransactionState { error_code, transactional_id, ..Default::default() };
    let context = Rc::clone(context);
    async move {
        let mut state = async { described?.await }.await.unwrap_or_else(on_error);
        state.topics.retain(|it| context.access().allows(Operation::Describe, Resource::Topic(&it.topic)));
        state
    }
}
