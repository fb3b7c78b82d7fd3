//! ListTransactions (66), versions 0-2. Lists the transactional ids that this broker coordinates, optionally filtered
//! by state, producer id, transaction duration (v1+) or id pattern (v2+).
//!
//! Errors:
//! - INVALID_REGULAR_EXPRESSION if the pattern is invalid, or too expensive to match against the visible ids.
//! - COORDINATOR_LOAD_IN_PROGRESS while some of the ids are still loading.

use std::rc::Rc;
use std::sync::Arc;

use crate::base::fair_workers::Computation;
use crate::broker::Shard;
use crate::coordinator::pattern::{Pattern, Search, TooExpensive, compile};
use crate::coordinator::transaction::{TransactionFilter, TxnCoordinatorShard};
use crate::kafka_wire::messages::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::server::kafka::auth::{Operation, Permission, Resource, ResourceType};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::Required(Operation::Describe, ResourceType::TransactionalId);

pub(crate) async fn handle(context: Rc<RequestContext>, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let parse = move || {
        let pattern = request.transactional_id_pattern.as_ref().filter(|pattern| !pattern.is_empty());
        let pattern = pattern.map(|pattern| compile(pattern)).transpose();
        (Arc::new(TransactionFilter::new(&request)), pattern)
    };
    let (worker, owner) = (&context.listener_context().regex_worker, context.client.owner());
    let (filter, pattern) = worker.compute(owner, parse).await;
    let Ok(pattern) = pattern else { return reject_pattern() };

    // The turn comes before the list, so that the requests which wait for the worker do not each hold a long list.
    let matcher = match pattern {
        Some(pattern) => Some((worker.begin_computation(owner).await, pattern)),
        None => None,
    };
    let unknown_state_filters = filter.unknown_states.clone();
    let list = |shard: Arc<Shard<TxnCoordinatorShard>>| {
        let filter = Arc::clone(&filter);
        shard.read_pages(move |transactions, env, first: Option<&Text>| transactions.list(env.wall, &filter, first))
    };
    let is_visible = |id: &str| context.access().allows(Operation::Describe, Resource::TransactionalId(id));
    let (visible, error_code) = context.list_coordinators(list, |it| is_visible(&it.transactional_id)).await;

    // The pattern is matched last, so that ids which the client may not see neither cost work nor cause an error.
    let matching = match matcher {
        Some((computation, pattern)) => select_matching(computation, pattern, visible).await,
        None => Ok(visible),
    };
    let Ok(transaction_states) = matching else { return reject_pattern() };
    ListTransactionsResponse { transaction_states, error_code, unknown_state_filters, ..Default::default() }
}

/// Returns the transactions whose ids match `pattern`. The matching runs on the regex worker.
async fn select_matching(
    computation: Computation<'_>,
    pattern: Pattern,
    transactions: Vec<TransactionState>,
) -> Result<Vec<TransactionState>, TooExpensive> {
    let ids: Arc<[Text]> = transactions.iter().map(|it| it.transactional_id.clone()).collect();
    let results = computation.run(Search::new(pattern, ids)?, Search::step).await;
    let matching = transactions.into_iter().zip(results).filter(|(_, is_match)| *is_match);
    Ok(matching.map(|(transaction, _)| transaction).collect())
}

fn reject_pattern() -> ListTransactionsResponse {
    ListTransactionsResponse { error_code: ErrorCode::InvalidRegularExpression, ..Default::default() }
}
