//! TxnOffsetCommit (28), versions 0-5. Commits a group's offsets as part of a producer's transaction.
//!
//! The group's `__consumer_offsets` partition must be in the transaction. Up to v4 the producer adds it, and in v5+ the
//! partition's leader does (`broker/transactions/verification.rs`).
//!
//! Errors (per partition; a fenced producer gets INVALID_PRODUCER_EPOCH in every version):
//! - Errors from the group coordinator (`coordinator/group/offsets/transaction.rs`) or the transaction coordinator.
//! - NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS or COORDINATOR_NOT_AVAILABLE, for all partitions.

use std::rc::Rc;

use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::coordinator::TXN_WRITE;
use crate::server::kafka::request::context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) async fn handle(context: Rc<RequestContext>, request: TxnOffsetCommitRequest) -> TxnOffsetCommitResponse {
    let topics = request.topics.clone();
    commit(&context, request).await.unwrap_or_else(|code| error_response(topics, code))
}

async fn commit(
    context: &Rc<RequestContext>,
    request: TxnOffsetCommitRequest,
) -> Result<TxnOffsetCommitResponse, ErrorCode> {
    let id = Resource::TransactionalId(&request.transactional_id);
    let authorized = context.authorize_one_with(TXN_WRITE, id).map_err(|error| error.code)?;
    context.authorize_topics(Operation::Read, request.topics.iter().map(|topic| Resource::Topic(&topic.name)))?;
    let version = context.version();
    context.broker(&authorized).verify_txn_offsets(version, &request).await?;
    let group = request.group_id.clone();
    context.call_group(&group, move |groups, env| groups.commit_txn_offsets(env, version, &request)).await
}

/// Builds a response that fails every partition, for a request that the group coordinator did not process.
fn error_response(topics: Vec<TxnOffsetCommitRequestTopic>, code: ErrorCode) -> TxnOffsetCommitResponse {
    let error_code = if code == ErrorCode::ProducerFenced { ErrorCode::InvalidProducerEpoch } else { code };
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|it| TxnOffsetCommitResponsePartition {
            partition_index: it.partition_index,
            error_code,
            ..Default::default()
        });
        TxnOffsetCommitResponseTopic { name: topic.name, partitions: partitions.collect(), ..Default::default() }
    });
    TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() }
}
