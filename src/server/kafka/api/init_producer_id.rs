//! InitProducerId (22), versions 0-5. An id for a new producer.
//!
//! Without a transactional id, it comes with epoch 0 from any broker. A producer that brings its id and epoch (3+,
//! KIP-360) gets a new id too, as in Kafka: no epochs are stored for it, so the broker could not tell whether one is
//! current. With a transactional id, the coordinator raises the epoch: so it fences whoever used the id before, and
//! aborts what they have left open.
//!
//! Answers: INVALID_REQUEST to an empty transactional id and to an id without epoch or the reverse;
//! COORDINATOR_LOAD_IN_PROGRESS, which clients retry, while this broker has no ids from the controller;
//! NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE; what the coordinator says (`coordinator/transaction/init.rs`).

use std::rc::Rc;

use crate::coordinator::transaction::Response;
use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::request_context::RequestContext;
use crate::server::kafka::transactions::TO_PRODUCE;
use crate::wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use crate::wire::{ErrorCode, Text};

const NONE: i64 = -1;

pub const NEEDS: Needs = Needs::cluster(Operation::IdempotentWrite);

pub async fn answer(context: Rc<RequestContext>, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let has_id = request.producer_id != NONE;
    let has_epoch = i64::from(request.producer_epoch) != NONE;
    let answered = match request.transactional_id.clone() {
        _ if has_id != has_epoch => Err(ErrorCode::InvalidRequest),
        Some(id) if id.is_empty() => Err(ErrorCode::InvalidRequest),
        Some(id) => transactional(&context, &id, request).await,
        None => idempotent(&context).await,
    };
    answered.unwrap_or_else(|error_code| InitProducerIdResponse {
        error_code,
        producer_id: NONE,
        producer_epoch: NONE as i16,
        ..Default::default()
    })
}

async fn idempotent(context: &RequestContext) -> Result<InitProducerIdResponse, ErrorCode> {
    // In Kafka, it is enough to be allowed to write to any topic (KIP-679). An authorizer here will have to say that.
    let authorized = context.authorize_one(Resource::Cluster).map_err(|declined| declined.code)?;
    let id = context.broker(&authorized).producer_id().await;
    let id = id.map_err(|_| ErrorCode::CoordinatorLoadInProgress)?;
    Ok(InitProducerIdResponse { producer_id: id.0, ..Default::default() })
}

async fn transactional(
    context: &Rc<RequestContext>,
    id: &Text,
    request: InitProducerIdRequest,
) -> Result<InitProducerIdResponse, ErrorCode> {
    let authorized = context.authorize_one_by(TO_PRODUCE, Resource::TransactionalId(id)).map_err(|it| it.code)?;
    // Without one, the coordinator says so: it needs none for an id that it knows.
    drop(context.broker(&authorized).have_producer_ids().await);
    let version = context.version();
    let asked = context.ask_transactions(id, move |transactions, env, to| {
        transactions.init_producer_id(env, version, &request, to);
    });
    match asked.await? {
        Response::InitProducerId(response) => Ok(response),
        other => unreachable!("InitProducerId is not answered by {other:?}"),
    }
}
