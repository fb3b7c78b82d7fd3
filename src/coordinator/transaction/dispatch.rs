//! Defines [`TxnRequest`], dispatches requests to the transaction coordinator, and delays those that arrive while a
//! transaction is ending.

use super::env::{DelayedTxnReply, Env, TxnResponse};
use super::shard::TxnCoordinatorShard;
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::RequestId;
use crate::kafka_wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use crate::kafka_wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
};
use crate::kafka_wire::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use crate::kafka_wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use crate::kafka_wire::{ErrorCode, Text};

/// How long a request may wait for the previous transaction to end before failing with CONCURRENT_TRANSACTIONS.
const MAX_WAIT_MS: u64 = 1_000;

/// The maximum number of requests per transactional ID that may wait for the previous transaction to end.
const MAX_WAITING: usize = 16;

/// A request that has not received its response yet.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub request_id: RequestId,
    /// The time at which the request stops waiting and fails.
    pub deadline: Millis,
    pub request: TxnRequest,
    /// The principal that sent the request.
    pub owner: Owner,
}

impl TxnCoordinatorShard {
    /// Handles InitProducerId, aborting any transaction that the previous producer left open.
    ///
    /// Requests without a transactional ID need no coordinator and are handled directly by any broker.
    pub(crate) fn init_producer_id(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        body: &InitProducerIdRequest,
        id: RequestId,
    ) {
        self.submit(env, id, TxnRequest::InitProducerId(version, body.clone()));
    }

    /// Handles AddPartitionsToTxn for one transaction. The caller converts older requests to the version 4 format.
    pub(crate) fn add_partitions(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        body: &AddPartitionsToTxnTransaction,
        id: RequestId,
    ) {
        self.submit(env, id, TxnRequest::AddPartitions(version, body.clone()));
    }

    /// Handles AddOffsetsToTxn. The `__consumer_offsets` topic must already exist.
    pub(crate) fn add_offsets(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        body: &AddOffsetsToTxnRequest,
        id: RequestId,
    ) {
        self.submit(env, id, TxnRequest::AddOffsets(version, body.clone()));
    }

    /// Handles EndTxn, which commits or aborts the producer's transaction.
    pub(crate) fn end_txn(&mut self, env: &mut Env<'_>, version: i16, body: &EndTxnRequest, id: RequestId) {
        self.submit(env, id, TxnRequest::EndTxn(version, body.clone()));
    }

    /// Like [`Self::end_txn`], for a request that its client is known to have sent after `sent_after`.
    ///
    /// A delayed request of an earlier transaction looks like one for the ongoing transaction, and would end it. If the
    /// time leaves a doubt, the response is [`TxnResponse::PossiblyLate`].
    pub(crate) fn end_txn_unless_late(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        body: &EndTxnRequest,
        sent_after: Millis,
        id: RequestId,
    ) {
        if self.may_be_late(version, body, sent_after) {
            env.replies.push(DelayedTxnReply { request_id: id, response: TxnResponse::PossiblyLate, after: None });
        } else {
            self.end_txn(env, version, body, id);
        }
    }

    fn submit(&mut self, env: &mut Env<'_>, request_id: RequestId, request: TxnRequest) {
        let deadline = env.now.plus(MAX_WAIT_MS);
        let owner = env.owner.clone();
        self.respond_or_wait(env, PendingRequest { request_id, deadline, request, owner });
    }

    /// Responds to a request, or queues it if the previous transaction has not completed.
    fn respond_or_wait(&mut self, env: &mut Env<'_>, pending: PendingRequest) {
        let id = pending.request.transactional_id();

        // A request that has waited runs in the context of whatever ended its wait, which has another owner.
        let outer_owner = std::mem::replace(&mut env.owner, self.find_owner(&id, &pending));
        let result = self.dispatch(env, &id, &pending.request);
        env.owner = outer_owner;

        let may_wait = matches!(result, Err(ErrorCode::ConcurrentTransactions)) && env.now < pending.deadline;
        if may_wait && let Some(entry) = self.by_id.get_mut(&id).filter(|entry| entry.waiting.len() < MAX_WAITING) {
            entry.waiting.push(pending);
        } else {
            // Even an error can depend on a record that a failover may still undo. The response therefore waits until
            // the latest record of its transactional ID is committed.
            let response = result.unwrap_or_else(|code| pending.request.error_response(code));
            env.replies.push(DelayedTxnReply { request_id: pending.request_id, response, after: self.written_at(&id) });
        }
        self.reschedule(&id, env.now);
    }

    /// Returns the principal that is charged for a request's state and records.
    fn find_owner(&self, id: &Text, pending: &PendingRequest) -> Owner {
        match (&pending.request, self.get(id)) {
            // Brokers send this request for a producer, so it does not name the producer's principal.
            (TxnRequest::AddPartitions(..), Ok(txn)) => txn.owner.clone(),
            _ => pending.owner.clone(),
        }
    }

    fn dispatch(&mut self, env: &mut Env<'_>, id: &Text, request: &TxnRequest) -> Result<TxnResponse, ErrorCode> {
        if id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        match request {
            TxnRequest::InitProducerId(_, body) => {
                self.admit_id(env, id)?;
                self.handle_init_producer_id(env, id, body).map(TxnResponse::InitProducerId)
            }
            TxnRequest::AddPartitions(version, body) => {
                self.handle_add_partitions(env, id, *version, body).map(TxnResponse::AddPartitions)
            }
            TxnRequest::AddOffsets(_, body) => self.handle_add_offsets(env, id, body).map(TxnResponse::AddOffsets),
            TxnRequest::EndTxn(version, body) => self.handle_end_txn(env, id, *version, body).map(TxnResponse::EndTxn),
        }
    }

    /// Retries the waiting requests in arrival order, after the markers that they wait for are written.
    pub(super) fn retry_waiting(&mut self, env: &mut Env<'_>, id: &Text) {
        let waiting = self.by_id.get_mut(id).map(|entry| std::mem::take(&mut entry.waiting));
        for pending in waiting.into_iter().flatten() {
            self.respond_or_wait(env, pending);
        }
    }

    /// Responds with CONCURRENT_TRANSACTIONS to each waiting request whose deadline has passed.
    pub(super) fn expire_waiting(&mut self, env: &mut Env<'_>, id: &Text) {
        let Some(entry) = self.by_id.get_mut(id) else { return };
        for expired in entry.waiting.extract_if(.., |pending| pending.deadline <= env.now) {
            let response = expired.request.error_response(ErrorCode::ConcurrentTransactions);
            env.replies.push(DelayedTxnReply { request_id: expired.request_id, response, after: None });
        }
    }
}

/// A request to the transaction coordinator, with its API version.
#[derive(Clone, Debug)]
pub(crate) enum TxnRequest {
    InitProducerId(i16, InitProducerIdRequest),
    AddPartitions(i16, AddPartitionsToTxnTransaction),
    AddOffsets(i16, AddOffsetsToTxnRequest),
    EndTxn(i16, EndTxnRequest),
}

impl TxnRequest {
    /// Returns a copy of the transactional ID that does not keep the request's buffer alive.
    pub fn transactional_id(&self) -> Text {
        match self {
            Self::InitProducerId(_, request) => {
                request.transactional_id.as_ref().map(Text::detached).unwrap_or_default()
            }
            Self::AddPartitions(_, request) => request.transactional_id.detached(),
            Self::AddOffsets(_, request) => request.transactional_id.detached(),
            Self::EndTxn(_, request) => request.transactional_id.detached(),
        }
    }

    /// Builds an error response, with a code that the request's version supports.
    pub fn error_response(&self, code: ErrorCode) -> TxnResponse {
        let error_code = self.code_for_version(code);
        match self {
            Self::InitProducerId(..) => {
                let response = InitProducerIdResponse { error_code, producer_epoch: -1, ..Default::default() };
                TxnResponse::InitProducerId(response)
            }
            Self::AddPartitions(_, request) => TxnResponse::AddPartitions(build_result(request, |_, _| error_code)),
            Self::AddOffsets(..) => {
                TxnResponse::AddOffsets(AddOffsetsToTxnResponse { error_code, ..Default::default() })
            }
            Self::EndTxn(..) => TxnResponse::EndTxn(EndTxnResponse { error_code, ..Default::default() }),
        }
    }

    /// Maps PRODUCER_FENCED to INVALID_PRODUCER_EPOCH for old clients, which do not treat PRODUCER_FENCED as fatal.
    fn code_for_version(&self, code: ErrorCode) -> ErrorCode {
        let (version, min_version) = match self {
            Self::InitProducerId(version, _) => (*version, 4),
            Self::AddPartitions(version, _) | Self::AddOffsets(version, _) | Self::EndTxn(version, _) => (*version, 2),
        };
        if code == ErrorCode::ProducerFenced && version < min_version { ErrorCode::InvalidProducerEpoch } else { code }
    }
}

/// Builds an AddPartitionsToTxn result by calling `code_for` for each requested partition.
pub(crate) fn build_result(
    request: &AddPartitionsToTxnTransaction,
    code_for: impl Fn(&Text, i32) -> ErrorCode,
) -> AddPartitionsToTxnResult {
    let topics = request.topics.iter().map(|topic| {
        let partition = |index: &i32| AddPartitionsToTxnPartitionResult {
            partition_index: *index,
            partition_error_code: code_for(&topic.name, *index),
            ..Default::default()
        };
        let results_by_partition = topic.partitions.iter().map(partition).collect();
        AddPartitionsToTxnTopicResult { name: topic.name.clone(), results_by_partition, ..Default::default() }
    });
    let transactional_id = request.transactional_id.clone();
    AddPartitionsToTxnResult { transactional_id, topic_results: topics.collect(), ..Default::default() }
}
