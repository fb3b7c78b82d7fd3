//! ListTransactions (66), versions 0-2. The transactional ids that this broker coordinates: all of them, or those in
//! some states, of some producers, with a transaction that is open for long (1+), or whose id has a pattern (2+).
//!
//! Answers: COORDINATOR_LOAD_IN_PROGRESS while some of them are not loaded; INVALID_REGULAR_EXPRESSION.

use std::rc::Rc;
use std::sync::Arc;

use crate::broker::Shard;
use crate::coordinator::Reply;
use crate::coordinator::transaction::{TransactionFilter, Transactions};
use crate::server::kafka::access::{Needs, Operation, Resource, ResourceType};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::messages::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};

pub const NEEDS: Needs = Needs::To(Operation::Describe, ResourceType::TransactionalId);

pub async fn answer(context: Rc<RequestContext>, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let filter = match context.listener_context().regex_worker.call(move || TransactionFilter::new(&request)).await {
        Ok(filter) => Arc::new(filter),
        Err(error_code) => return ListTransactionsResponse { error_code, ..Default::default() },
    };
    let unknown_state_filters = filter.unknown_states.clone();
    let list = |shard: Arc<Shard<Transactions>>| {
        let filter = Arc::clone(&filter);
        shard.ask(move |transactions, env| Reply::now(transactions.list(env.wall, &filter)))
    };
    let (transaction_states, error_code) =
        context.list(list, |it| Resource::TransactionalId(&it.transactional_id)).await;
    ListTransactionsResponse { transaction_states, error_code, unknown_state_filters, ..Default::default() }
}
