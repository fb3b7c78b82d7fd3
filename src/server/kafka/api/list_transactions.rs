//! ListTransactions (66), versions 0-2. Lists the transactional ids that this broker coordinates, optionally filtered
//! by state, producer id, transaction duration (v1+) or id pattern (v2+).
//!
//! Errors: INVALID_REGULAR_EXPRESSION; COORDINATOR_LOAD_IN_PROGRESS while some of the ids are still loading.

use std::rc::Rc;
use std::sync::Arc;

use crate::broker::Shard;
use crate::coordinator::Reply;
use crate::coordinator::transaction::{TransactionFilter, TxnCoordinatorShard};
use crate::kafka_wire::messages::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use crate::server::kafka::auth::{Operation, Permission, Resource, ResourceType};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::Required(Operation::Describe, ResourceType::TransactionalId);

pub(crate) async fn handle(context: Rc<RequestContext>, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let compile = move || TransactionFilter::new(&request);
    let filter = match context.listener_context().regex_worker.call(context.client.owner(), compile).await {
        Ok(filter) => Arc::new(filter),
        Err(error_code) => return ListTransactionsResponse { error_code, ..Default::default() },
    };
    let unknown_state_filters = filter.unknown_states.clone();
    let list = |shard: Arc<Shard<TxnCoordinatorShard>>| {
        let filter = Arc::clone(&filter);
        shard.submit(move |transactions, env| Reply::now(transactions.list(env.wall, &filter)))
    };
    let is_visible = |id: &str| context.access().allows(Operation::Describe, Resource::TransactionalId(id));
    let (transaction_states, error_code) = context.list_coordinators(list, |it| is_visible(&it.transactional_id)).await;
    ListTransactionsResponse { transaction_states, error_code, unknown_state_filters, ..Default::default() }
}
