//! AddOffsetsToTxn (25), versions 0-4. The offsets of a group join a producer's transaction: it will commit some.
//!
//! Answers: what the coordinator says (`coordinator/transaction/add.rs`); NOT_COORDINATOR,
//! COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.

use std::rc::Rc;

use crate::broker::CONSUMER_OFFSETS;
use crate::coordinator::transaction::Response;
use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

pub const NEEDS: Needs = Needs::group(Operation::Read);

pub async fn answer(context: Rc<RequestContext>, request: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
    let added = add(&context, request).await;
    added.unwrap_or_else(|error_code| AddOffsetsToTxnResponse { error_code, ..Default::default() })
}

async fn add(
    context: &Rc<RequestContext>,
    request: AddOffsetsToTxnRequest,
) -> Result<AddOffsetsToTxnResponse, ErrorCode> {
    let authorized = context.authorize_one(Resource::Group(&request.group_id)).map_err(|declined| declined.code)?;
    // This may come before anybody has looked for the group's coordinator. If it fails, the client comes again.
    drop(context.broker(&authorized).with_internal_topic(&CONSUMER_OFFSETS).await);
    let (id, version) = (request.transactional_id.clone(), context.version());
    let asked = context.ask_transactions(&id, move |transactions, env, to| {
        transactions.add_offsets(env, version, &request, to);
    });
    match asked.await? {
        Response::AddOffsets(response) => Ok(response),
        other => unreachable!("AddOffsetsToTxn is not answered by {other:?}"),
    }
}
