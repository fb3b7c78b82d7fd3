//! Passes requests from API handlers to the transaction coordinator on this broker.
//!
//! A request is submitted before its handler returns a future, so that an EndTxn is not lost if its connection closes.

use std::future::{Future, ready};
use std::sync::Arc;

use futures_util::TryFutureExt;

use crate::broker::Shard;
use crate::coordinator::RequestId;
use crate::coordinator::transaction::{Env, Response, TxnCoordinatorShard};
use crate::server::kafka::auth::access::{Operation, Permission, Resource, ResourceType};
use crate::server::kafka::request::context::RequestContext;
use crate::wire::ErrorCode;

/// The permission that a producer needs on its transactional id, in addition to any other that its request needs.
pub const TXN_WRITE: Permission = Permission::Required(Operation::Write, ResourceType::TransactionalId);

impl RequestContext {
    /// Runs `act` on the coordinator of a transactional id. The response may be delayed until the transaction ends.
    pub fn call_txn_coordinator<F>(
        &self,
        transactional_id: &str,
        act: F,
    ) -> impl Future<Output = Result<Response, ErrorCode>> + use<F>
    where
        F: FnOnce(&mut TxnCoordinatorShard, &mut Env<'_>, RequestId) + Send + 'static,
    {
        ready(self.txn_coordinator(transactional_id, TXN_WRITE).map(|shard| shard.submit_deferred(act))).try_flatten()
    }

    /// Returns the coordinator of a transactional id, after checking that the client has `permission` on that id.
    pub fn txn_coordinator(
        &self,
        transactional_id: &str,
        permission: Permission,
    ) -> Result<Arc<Shard<TxnCoordinatorShard>>, ErrorCode> {
        self.authorize_one_with(permission, Resource::TransactionalId(transactional_id)).map_err(|error| error.code)?;
        self.listener_context().raw_broker().coordinator(transactional_id)
    }
}
