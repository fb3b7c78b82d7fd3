//! TxnOffsetCommit (28), versions 0-5. How far a group has come, once the producer's transaction commits.
//!
//! The partition of `__consumer_offsets` has to be in the transaction. Up to 4, the producer has added it; from 5 on,
//! its leader does (`broker/transactions/confirming.rs`).
//!
//! Answers per partition: what the group's coordinator says (`coordinator/group/offsets/transaction.rs`), and what the
//! transaction's one says of the transaction; to all of them NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS,
//! COORDINATOR_NOT_AVAILABLE. A fenced producer hears INVALID_PRODUCER_EPOCH in each version.

use std::rc::Rc;

use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::request_context::RequestContext;
use crate::server::kafka::transactions::TO_PRODUCE;
use crate::wire::ErrorCode;
use crate::wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};

pub const NEEDS: Needs = Needs::group(Operation::Read);

pub async fn answer(context: Rc<RequestContext>, request: TxnOffsetCommitRequest) -> TxnOffsetCommitResponse {
    let topics = request.topics.clone();
    commit(&context, request).await.unwrap_or_else(|code| refused(topics, code))
}

async fn commit(
    context: &Rc<RequestContext>,
    request: TxnOffsetCommitRequest,
) -> Result<TxnOffsetCommitResponse, ErrorCode> {
    let id = Resource::TransactionalId(&request.transactional_id);
    let authorized = context.authorize_one_by(TO_PRODUCE, id).map_err(|declined| declined.code)?;
    context.authorize_topics(Operation::Read, request.topics.iter().map(|topic| Resource::Topic(&topic.name)))?;
    let version = context.version();
    context.broker(&authorized).confirm_offsets(version, &request).await?;
    let group = request.group_id.clone();
    context.ask_group(&group, move |groups, env| groups.commit_offsets_in_transaction(env, version, &request)).await
}

/// The answer to a request that no coordinator of groups has judged.
fn refused(topics: Vec<TxnOffsetCommitRequestTopic>, code: ErrorCode) -> TxnOffsetCommitResponse {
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
