//! AddOffsetsToTxn (25), versions 0-4. Adds a group to a transaction so that the producer can commit its offsets.
//!
//! Errors: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, and the coordinator's errors in
//! `coordinator/transaction/add.rs`.

use std::rc::Rc;

use crate::broker::CONSUMER_OFFSETS;
use crate::coordinator::transaction::TxnResponse;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::coordinator::TXN_WRITE;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) async fn handle(context: Rc<RequestContext>, request: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
    let added = add(&context, request).await;
    context.record_txn_response();
    added.unwrap_or_else(|error_code| AddOffsetsToTxnResponse { error_code, ..Default::default() })
}

async fn add(
    context: &Rc<RequestContext>,
    request: AddOffsetsToTxnRequest,
) -> Result<AddOffsetsToTxnResponse, ErrorCode> {
    context
        .authorize_one_with(TXN_WRITE, Resource::TransactionalId(&request.transactional_id))
        .map_err(|it| it.code)?;
    let authorized = context.authorize_one(Resource::Group(&request.group_id)).map_err(|error| error.code)?;
    // Create the offsets topic in case no FindCoordinator request has yet. If this fails, the client retries.
    drop(context.broker(&authorized).coordinators().ensure_internal_topic(&CONSUMER_OFFSETS).await);
    let id = request.transactional_id.clone();
    let version = context.version();
    let pending = context.call_txn_coordinator(&id, move |transactions, env, reply_to| {
        transactions.add_offsets(env, version, &request, reply_to);
    });
    match pending.await? {
        TxnResponse::AddOffsets(response) => Ok(response),
        other => unreachable!("unexpected response to AddOffsetsToTxn: {other:?}"),
    }
}
