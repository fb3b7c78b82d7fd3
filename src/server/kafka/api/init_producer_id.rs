//! InitProducerId (22), versions 0-5. Assigns a producer id and epoch.
//!
//! Without a transactional id, any broker returns a new id with epoch 0. As in Kafka, this holds even if the producer
//! sends its current id and epoch (v3+, KIP-360), because no epoch is stored to validate them against. With a
//! transactional id, the coordinator bumps the epoch to fence the old producer and aborts its open transaction.
//!
//! Errors (see also `coordinator/transaction/init.rs`):
//! - INVALID_REQUEST if the transactional id is empty or too long, or if only one of the producer id and epoch is set.
//! - COORDINATOR_LOAD_IN_PROGRESS (retriable) while this broker has no producer ids from the controller.
//! - INVALID_TXN_STATE if the tag that `dohle transaction abort` sends does not name the ongoing transaction.
//! - POLICY_VIOLATION if the user has no room for a new transactional id.
//! - NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE.
//! - TRANSACTIONAL_ID_AUTHORIZATION_FAILED. Without a transactional id, CLUSTER_AUTHORIZATION_FAILED unless the client
//!   has IDEMPOTENT_WRITE on the cluster or WRITE on any topic (KIP-679).

use std::rc::Rc;

use crate::coordinator::transaction::TxnResponse;
use crate::kafka_wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use crate::kafka_wire::{ErrorCode, Text};
use crate::server::kafka::auth::{Authorized, Operation, Permission, Resource};
use crate::server::kafka::coordinator::TXN_WRITE;
use crate::server::kafka::request::context::RequestContext;

const NONE: i64 = -1;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::IdempotentWrite);

pub(crate) async fn handle(context: Rc<RequestContext>, request: InitProducerIdRequest) -> InitProducerIdResponse {
    init(&context, request).await.unwrap_or_else(|error_code| InitProducerIdResponse {
        error_code,
        producer_id: NONE,
        producer_epoch: NONE as i16,
        ..Default::default()
    })
}

async fn init(
    context: &Rc<RequestContext>,
    request: InitProducerIdRequest,
) -> Result<InitProducerIdResponse, ErrorCode> {
    let authorized = match &request.transactional_id {
        Some(id) => context.authorize_one_with(TXN_WRITE, Resource::TransactionalId(id)),
        None => context.access().authorize_idempotent_write(),
    };
    let authorized = authorized.map_err(|error| error.code)?;
    let has_id = request.producer_id != NONE;
    let has_epoch = i64::from(request.producer_epoch) != NONE;
    match request.transactional_id.clone() {
        _ if has_id != has_epoch => Err(ErrorCode::InvalidRequest),
        Some(id) if id.is_empty() => Err(ErrorCode::InvalidRequest),
        Some(id) => init_transactional(context, authorized, &id, request).await,
        None => init_idempotent(context, authorized).await,
    }
}

async fn init_idempotent(
    context: &RequestContext,
    authorized: Authorized,
) -> Result<InitProducerIdResponse, ErrorCode> {
    let id = context.broker(&authorized).controller().producer_id().await;
    let id = id.ok_or(ErrorCode::CoordinatorLoadInProgress)?;
    Ok(InitProducerIdResponse { producer_id: id.0, ..Default::default() })
}

async fn init_transactional(
    context: &Rc<RequestContext>,
    authorized: Authorized,
    id: &Text,
    request: InitProducerIdRequest,
) -> Result<InitProducerIdResponse, ErrorCode> {
    // A failure to get producer ids can be ignored: the coordinator reports an error only if it needs a new one.
    context.broker(&authorized).controller().ensure_producer_ids().await;
    let version = context.version();
    let pending = context.call_txn_coordinator(id, move |transactions, env, reply_to| {
        transactions.init_producer_id(env, version, &request, reply_to);
    });
    match pending.await? {
        TxnResponse::InitProducerId(response) => Ok(response),
        other => unreachable!("unexpected response to InitProducerId: {other:?}"),
    }
}
