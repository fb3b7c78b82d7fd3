//! TxnOffsetCommit (28), versions 0-5. Commits a group's offsets as part of a producer's transaction.
//!
//! The group's `__consumer_offsets` partition must be in the transaction. Up to v4 the producer adds it, and in v5+ the
//! partition's leader does (`broker/transactions/verification.rs`).
//!
//! Errors (per partition; a fenced producer gets INVALID_PRODUCER_EPOCH in every version):
//! - Errors from the group coordinator (`coordinator/group/offsets/transaction.rs`) or the transaction coordinator.
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS or COORDINATOR_NOT_AVAILABLE, for all partitions.
//! - TRANSACTIONAL_ID_AUTHORIZATION_FAILED or else GROUP_AUTHORIZATION_FAILED, for all partitions.
//! - TOPIC_AUTHORIZATION_FAILED, in which case the offsets of the other topics are still committed.

use std::rc::Rc;

use crate::base::ids::{ProducerEpoch, ProducerId};
use crate::broker::offset_commit_error;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use crate::server::kafka::auth::{Authorized, Operation, Permission, Resource, TopicRef};
use crate::server::kafka::coordinator::TXN_WRITE;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    mut request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let authorized = match authorize(&context, &request) {
        Ok(authorized) => authorized,
        Err(code) => return error_response(request.topics, code),
    };
    let denied = context.remove_denied_topics(Operation::Read, &mut request.topics, |it| TopicRef::Name(&it.name));
    let topics = request.topics.clone();
    let mut response = if topics.is_empty() && !denied.is_empty() {
        TxnOffsetCommitResponse::default()
    } else {
        commit(&context, &authorized, request).await.unwrap_or_else(|code| error_response(topics, code))
    };
    response.topics.splice(..0, denied.into_iter().map(|(topic, code)| topic_error(topic, code)));
    response
}

fn authorize(context: &RequestContext, request: &TxnOffsetCommitRequest) -> Result<Authorized, ErrorCode> {
    let id = Resource::TransactionalId(&request.transactional_id);
    let authorized = context.authorize_one_with(TXN_WRITE, id).map_err(|error| error.code)?;
    context.authorize_group(&request.group_id).map(|()| authorized)
}

async fn commit(
    context: &Rc<RequestContext>,
    authorized: &Authorized,
    request: TxnOffsetCommitRequest,
) -> Result<TxnOffsetCommitResponse, ErrorCode> {
    let version = context.version();
    let producer = ProducerId(request.producer_id);
    let epoch = ProducerEpoch(request.producer_epoch);
    let confirmed = context.confirm_producer(&request.transactional_id, producer, epoch).await;
    confirmed.map_err(|code| offset_commit_error(version, code))?;
    context.broker(authorized).transactions().verify_offsets(context.client.owner(), version, &request).await?;
    let group = request.group_id.clone();
    context
        .call_group_confirming(&group, is_rejection, move |groups, env| {
            groups.commit_txn_offsets(env, version, &request)
        })
        .await
}

fn is_rejection(response: &TxnOffsetCommitResponse) -> bool {
    response.topics.iter().flat_map(|topic| &topic.partitions).any(|it| it.error_code == ErrorCode::PolicyViolation)
}

/// Builds a response that fails every partition, for a request that the group coordinator did not process.
fn error_response(topics: Vec<TxnOffsetCommitRequestTopic>, code: ErrorCode) -> TxnOffsetCommitResponse {
    let error_code = if code == ErrorCode::ProducerFenced { ErrorCode::InvalidProducerEpoch } else { code };
    let topics = topics.into_iter().map(|topic| topic_error(topic, error_code));
    TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() }
}

fn topic_error(topic: TxnOffsetCommitRequestTopic, error_code: ErrorCode) -> TxnOffsetCommitResponseTopic {
    let partitions = topic.partitions.into_iter().map(|it| TxnOffsetCommitResponsePartition {
        partition_index: it.partition_index,
        error_code,
        ..Default::default()
    });
    TxnOffsetCommitResponseTopic { name: topic.name, partitions: partitions.collect(), ..Default::default() }
}
