//! How handlers reach the coordinator of a transactional id, which is here if the client has found it.
//!
//! As with groups, a request acts before its handler returns a future: an EndTxn must not be lost with its connection.

use std::future::{Future, ready};
use std::sync::Arc;

use futures_util::TryFutureExt;

use super::access::{Needs, Operation, Resource, ResourceType};
use super::request_context::RequestContext;
use crate::broker::Shard;
use crate::coordinator::RequestId;
use crate::coordinator::transaction::{Env, Response, Transactions};
use crate::wire::ErrorCode;

/// What producers need for their transactional id, whatever else a request is about.
pub const TO_PRODUCE: Needs = Needs::To(Operation::Write, ResourceType::TransactionalId);

impl RequestContext {
    /// Has the coordinator of a producer's transactional id answer; that may take as long as the end of its
    /// transaction.
    pub fn ask_transactions<F>(
        &self,
        transactional_id: &str,
        act: F,
    ) -> impl Future<Output = Result<Response, ErrorCode>> + use<F>
    where
        F: FnOnce(&mut Transactions, &mut Env<'_>, RequestId) + Send + 'static,
    {
        ready(self.coordinator_of(transactional_id, TO_PRODUCE).map(|shard| shard.ask_and_wait(act))).try_flatten()
    }

    /// The coordinator of a transactional id, for whoever may do what is needed with that.
    pub fn coordinator_of(&self, transactional_id: &str, needs: Needs) -> Result<Arc<Shard<Transactions>>, ErrorCode> {
        self.authorize_one_by(needs, Resource::TransactionalId(transactional_id)).map_err(|declined| declined.code)?;
        self.listener_context().unjudged_broker().coordinator(transactional_id)
    }
}
