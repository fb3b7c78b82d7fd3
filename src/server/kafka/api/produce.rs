//! Produce (0), versions 3-13. Appends one batch to each requested partition that this broker leads.
//!
//! Batches are appended in arrival order, and requests that arrive together are appended as a group (`append.rs`).
//! Before that, workers decompress large batches, coordinators verify transactions that are new to a partition
//! (`verification.rs`), and schema ids are looked up (`schema_validation.rs`). Topics are identified by name up to v12
//! and by id in v13+. As in Kafka, v0-2 are advertised because old clients check for them, but using them closes the
//! connection.
//!
//! With acks=all the response waits until the batches are committed. With acks=0 there is no response, so an error
//! closes the connection instead. The other requests in the same group are still appended.
//!
//! Errors:
//! - INVALID_REQUIRED_ACKS, UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID; INVALID_TOPIC_EXCEPTION for internal topics.
//! - POLICY_VIOLATION for a mirrored topic; NOT_ENOUGH_REPLICAS while it is being promoted, or if no controller
//!   confirms that it is still mirrored.
//! - REQUEST_TIMED_OUT if a batch is not committed within `timeout_ms`. It may still be committed later.
//! - NOT_LEADER_OR_FOLLOWER for a `NotLeaderReason`, with the current leader (v10+). The response is briefly delayed if
//!   that leader may have just died (`partition/write/produce.rs`).
//! - Validation errors (`record/check.rs`), with the invalid records (v8+); sequence errors; NOT_ENOUGH_REPLICAS.
//! - INVALID_RECORD if schema validation fails; NOT_ENOUGH_REPLICAS if it needs a registry that is unavailable.
//! - NOT_ENOUGH_REPLICAS if a batch that grows gets no memory within `timeout_ms`, or within 30 s (`growth.rs`).
//! - The transaction coordinator's errors, mapped to codes that the request version supports.
//! - TRANSACTIONAL_ID_AUTHORIZATION_FAILED for a transactional batch whose transactional id is missing or not
//!   authorized. With an authorizer, this fails all partitions of the request. An authorizer also returns this error
//!   for a non-transactional batch that has a transactional producer's id.
//! - TOPIC_AUTHORIZATION_FAILED.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::kafka_wire::messages::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, TopicProduceData, TopicProduceResponse,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::topics::Topic;
use crate::partition::{AppendResult, Partition, PartitionError, TrafficKind};
use crate::record::check::{self, InlineBudget, Validation};
use crate::record::{BatchHeader, RecordError};
use crate::replication_rules::leader::Acks;
use crate::server::kafka::auth::{MetadataView, Operation, Permission, Resource, TopicRef};
use crate::server::kafka::coordinator::TXN_WRITE;
use crate::server::kafka::produce::append::{AppendOutcome, Appends, PendingAppend, ProduceDeadlines, ProduceError};
use crate::server::kafka::produce::verification;
use crate::server::kafka::produce::verification::UnverifiedAppends;
use crate::server::kafka::request::context::{Endpoint, RequestContext};
use crate::server::kafka::request::partitions;
use crate::server::kafka::request::partitions::LeaderHints;
use crate::server::kafka::transport::disconnect::DisconnectReason;
use crate::server::kafka::transport::response_queue::{ApiResponse, ResponseQueue};

/// Maximum number of per-record errors in a Produce response. A compressed record may take only a byte or two, but its
/// error takes hundreds.
const MAX_KAFKA_RECORD_ERRORS: usize = 50_000;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Write);

/// Produce requests that arrived together on one connection, and the batches that they append.
pub(crate) struct ProduceGroup {
    requests: Vec<PendingProduce>,
    appends: Appends,
    unverified: UnverifiedAppends,
    /// The indexes of the appends that a mirror would refuse.
    read_only: Vec<usize>,
    view: MetadataView,
}

impl ProduceGroup {
    /// Validates the requests, or returns `None` if there are none. Codec work that does not fit `budget`,
    /// unverified transactions and schema ids are left for `prepare`.
    pub fn validate(requests: Vec<(RequestContext, ProduceRequest)>, budget: &mut InlineBudget) -> Option<Self> {
        let (context, _) = requests.first()?;
        context.client.sequence_gaps.borrow_mut().sweep();
        let view = context.view();
        let now = context.listener_context().world().clock.now();
        let mut appends = Appends::with_capacity(requests.len());
        let mut unverified = UnverifiedAppends::default();
        let mut read_only = Vec::new();
        let start = |(context, request)| {
            PendingProduce::new(context, request, &view, now, budget, (&mut appends, &mut unverified, &mut read_only))
        };
        let requests = requests.into_iter().map(start).collect();
        Some(Self { requests, appends, unverified, read_only, view })
    }

    /// Returns whether `prepare` must be called before `append_for_slice`.
    pub fn needs_prepare(&self) -> bool {
        self.appends.needs_validation() || !self.unverified.is_empty() || !self.read_only.is_empty()
    }

    /// Validates the deferred batches on workers, verifies new transactions, and looks up schema ids. If a batch has
    /// to wait for memory, this also appends the batches before it.
    pub async fn prepare(mut self) -> Self {
        let Some(request) = self.requests.first() else { return self };
        let listener = request.context.listener_context();

        // Producers start right after a promotion, and a mirror's rejection is final, so it needs current metadata.
        if !self.read_only.is_empty() && !Box::pin(request.context.sync_metadata_together()).await {
            for index in &self.read_only {
                self.appends.reject(*index, ErrorCode::NotEnoughReplicas);
            }
        }

        let verify = std::mem::take(&mut self.unverified).verify(&request.context);
        let client = &request.context.client;
        let decompress = self.appends.decompress(&listener.decompression, client.owner());
        let ((), rejected) = tokio::join!(decompress, verify);
        rejected.into_iter().for_each(|(slot, code)| self.appends.reject(slot, code));
        self.appends.validate_schemas(listener).await;

        // Batches remain only if there was no memory for one of them. Each round validates or fails at least one,
        // or finds the next that lacks memory.
        while self.appends.needs_validation() {
            self.appends.append_validated(client.owner(), &client.sequence_gaps).await;
            self.appends.decompress(&listener.decompression, client.owner()).await;
            self.appends.validate_schemas(listener).await;
        }
        client.sequence_gaps.borrow_mut().postpone_expiry(self.appends.waited());
        self
    }

    /// Appends batches until a time slice is spent, and returns whether all are done.
    pub fn append_for_slice(&mut self) -> bool {
        let first = self.requests.first().expect("a group should have a request");
        let client = &first.context.client;
        self.appends.append_for_slice(client.owner(), &client.sequence_gaps)
    }

    /// Queues the responses in request order, once `append_for_slice` is done.
    pub fn respond(self, responses: &mut ResponseQueue) -> Result<(), DisconnectReason> {
        let mut outcomes = self.appends.into_outcomes();
        self.requests.into_iter().try_for_each(|request| {
            responses.push(request.finish(&self.view, &mut outcomes)?);
            Ok(())
        })
    }
}

/// A validated produce request whose response is not complete yet.
struct PendingProduce {
    context: RequestContext,
    acks: i16,
    timeout_ms: i32,
    response: ProduceResponse,
    /// For each appended batch, in order, the position of its result in the response.
    appends: Vec<ResponseSlot>,
    /// The response slots of the partitions that were rejected before the append, with their errors.
    rejected: Vec<(ResponseSlot, ProduceError)>,
}

/// The position of a partition's entry in a produce response.
#[derive(Clone, Copy)]
struct ResponseSlot {
    topic_pos: usize,
    partition_pos: usize,
    topic: TopicId,
}

impl PendingProduce {
    /// Validates a request and adds its batches to `appends`. Batches of unverified transactions also go in
    /// `unverified`, and those that a mirror would refuse in `read_only`.
    fn new(
        context: RequestContext,
        request: ProduceRequest,
        view: &MetadataView,
        now: WallMillis,
        budget: &mut InlineBudget,
        (appends, unverified, read_only): (&mut Appends, &mut UnverifiedAppends, &mut Vec<usize>),
    ) -> Self {
        let acks = parse_acks(&request);
        let id = request.transactional_id.as_ref();
        let is_denied = context.access().is_enforced() && is_request_denied(&context, &request);
        let mut slots = Vec::new();
        let mut rejected = Vec::new();
        let mut responses = Vec::with_capacity(request.topic_data.len());
        for (topic_pos, data) in request.topic_data.into_iter().enumerate() {
            let TopicProduceData { name, topic_id, partition_data, .. } = data;
            let topic_ref = if context.version() >= 13 { TopicRef::Id(topic_id) } else { TopicRef::Name(&name) };
            let found = view.topic(topic_ref);
            let topic = found.as_ref().map_or(TopicId::default(), |topic| topic.id);
            let mut partition_responses = Vec::with_capacity(partition_data.len());
            for (partition_pos, data) in partition_data.into_iter().enumerate() {
                let slot = ResponseSlot { topic_pos, partition_pos, topic };
                partition_responses.push(PartitionProduceResponse { index: data.index, ..Default::default() });
                if is_denied {
                    rejected.push((slot, ProduceError::Code(ErrorCode::TransactionalIdAuthorizationFailed)));
                    continue;
                }
                let found = found.as_ref().map_err(|error| ProduceError::Partition(error.clone()));
                match found.and_then(|topic| validate_batch(&context, view, topic, &data, acks, now, budget)) {
                    Ok((_, batch, _)) if is_txn_denied(&context, batch.header(), id) => {
                        rejected.push((slot, ProduceError::Code(ErrorCode::TransactionalIdAuthorizationFailed)));
                    }
                    Ok((partition, batch, acks)) => {
                        if let Some(id) = id.filter(|_| batch.header().attributes.is_transactional()) {
                            unverified.add(&context, appends.next_index(), &partition, batch.header(), id);
                        }
                        if view.has_mirrors()
                            && matches!(partition.check_client_writes(), Err(PartitionError::Mirrored { .. }))
                        {
                            read_only.push(appends.next_index());
                        }
                        appends.push(partition, batch, acks, request.timeout_ms);
                        slots.push(slot);
                    }
                    Err(failure) => {
                        record_gap(&context, topic_ref, &data, &failure);
                        rejected.push((slot, failure));
                    }
                }
            }
            responses.push(TopicProduceResponse { name, topic_id, partition_responses, ..Default::default() });
        }
        let response = ProduceResponse { responses, ..Default::default() };
        let acks = request.acks;
        let timeout_ms = request.timeout_ms;
        Self { context, acks, timeout_ms, response, appends: slots, rejected }
    }

    /// Builds the response from the append outcomes, deferring it if any append is still pending.
    fn finish(
        self,
        view: &MetadataView,
        outcomes: &mut impl Iterator<Item = Result<AppendOutcome, ProduceError>>,
    ) -> Result<ApiResponse, DisconnectReason> {
        let Self { context, acks, timeout_ms, mut response, appends, rejected } = self;
        let mut waits = Vec::new();
        let rejected = rejected.into_iter().map(|(slot, failure)| (slot, Err(failure)));
        let appended = appends.into_iter().zip(outcomes).filter_map(|(slot, outcome)| match outcome {
            Ok(AppendOutcome::Done(produced)) => Some((slot, Ok(produced))),
            Ok(AppendOutcome::Pending(wait)) => {
                waits.push((slot, wait));
                None
            }
            Err(failure) => Some((slot, Err(failure))),
        });
        write_outcomes(&context, view, &mut response, rejected.chain(appended));
        if acks == 0 {
            return finish_without_acks(&response);
        }
        if waits.is_empty() {
            return Ok(ApiResponse::Ready(context.encode(&response)?));
        }
        let deadlines = ProduceDeadlines::new(timeout_ms);
        Ok(ApiResponse::Deferred(Box::pin(async move {
            context.encode(&await_appends(&context, response, waits, deadlines).await)
        })))
    }
}

fn validate_batch(
    context: &RequestContext,
    view: &MetadataView,
    topic: &Topic,
    data: &PartitionProduceData,
    acks: Result<Acks, ErrorCode>,
    now: WallMillis,
    budget: &mut InlineBudget,
) -> Result<(Arc<Partition>, Validation, Acks), ProduceError> {
    let partition = partitions::partition(context, topic, data.index);
    if let Ok(partition) = &partition {
        partition.traffic.add(TrafficKind::ProduceRequests, 1);
    }
    let acks = acks.map_err(ProduceError::Code)?;
    if view.is_internal_topic(&topic.name) {
        return Err(PartitionError::InternalTopic.into());
    }
    let partition = partition?;
    let rules = partition.settings().rules(now);
    let batch = check::from_client(batch_bytes(data), &rules, budget).map_err(PartitionError::Record)?;
    Ok((partition, batch, acks))
}

fn batch_bytes(data: &PartitionProduceData) -> Bytes {
    data.records.as_ref().map(|records| records.bytes().clone()).unwrap_or_default()
}

/// Remembers a batch that failed with a retriable error, so that later batches are not appended before its retry.
fn record_gap(context: &RequestContext, topic: TopicRef<'_>, data: &PartitionProduceData, failure: &ProduceError) {
    if failure.is_retriable()
        && let Ok(header) = BatchHeader::parse(&batch_bytes(data))
    {
        context.client.sequence_gaps.borrow_mut().record(topic, PartitionIndex(data.index), &header);
    }
}

/// Returns whether the request has a transactional batch that the client may not send.
fn is_request_denied(context: &RequestContext, request: &ProduceRequest) -> bool {
    let batches = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    let mut headers = batches.filter_map(|data| BatchHeader::parse(data.records.as_ref()?.bytes()).ok());
    let transactional = headers.find(|header| header.attributes.is_transactional());
    transactional.is_some_and(|header| is_txn_denied(context, &header, request.transactional_id.as_ref()))
}

/// Returns whether the batch would affect a transactional producer that the client may not act as.
fn is_txn_denied(context: &RequestContext, batch: &BatchHeader, transactional_id: Option<&Text>) -> bool {
    if !batch.attributes.is_transactional() {
        // No coordinator verifies this batch, so a forged one could fence the producer or use up its sequence numbers.
        return context.access().is_enforced() && batch.producer_id.is_transactional();
    }
    let is_allowed = |id: &Text| context.authorize_one_with(TXN_WRITE, Resource::TransactionalId(id)).is_ok();
    !transactional_id.is_some_and(is_allowed)
}

/// Parses the request's `acks`. An invalid value fails all of the request's partitions.
fn parse_acks(request: &ProduceRequest) -> Result<Acks, ErrorCode> {
    match request.acks {
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        -1 => Ok(Acks::All),
        _ => Err(ErrorCode::InvalidRequiredAcks),
    }
}

/// Completes an acks=0 request: sends no response, but closes the connection if any partition failed.
fn finish_without_acks(response: &ProduceResponse) -> Result<ApiResponse, DisconnectReason> {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    match partitions.find(|partition| partition.error_code.is_error()) {
        None => Ok(ApiResponse::Omitted),
        Some(partition) => Err(DisconnectReason::UnacknowledgedFailure { reason: partition.error_code.to_string() }),
    }
}

fn success_entry(index: PartitionIndex, produced: &AppendResult) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index: index.0,
        base_offset: produced.base.0,
        log_append_time_ms: produced.append_time.map_or(-1, |time| time.0),
        log_start_offset: produced.log_start.0,
        ..Default::default()
    }
}

fn error_entry(
    context: &RequestContext,
    (topic, name, index): (TopicId, &str, PartitionIndex),
    failure: ProduceError,
    hints: &mut LeaderHints<'_>,
    max_record_errors: usize,
) -> PartitionProduceResponse {
    let response = PartitionProduceResponse { index: index.0, base_offset: -1, ..Default::default() };
    let error = match failure {
        ProduceError::Code(error_code) => return PartitionProduceResponse { error_code, ..response },
        ProduceError::Partition(error) => error,
    };
    if matches!(&error, PartitionError::Record(error) if error.has_schema_violation()) {
        context.listener_context().metrics.schema_rejections.fetch_add(1, Ordering::Relaxed);
    }
    let leader = hints.leader(topic, index, &error);
    let partition = format!("{name}-{index}");
    let record_errors = list_record_errors(&error, &partition, max_record_errors);
    let error_code = match partitions::report_error(context, name, index.0, &error) {
        _ if error == PartitionError::UnknownTransaction => verification::unknown_transaction(context.version()),
        code => code,
    };
    let error_message = Some(error_message(&error, &partition).into());
    let current_leader = to_leader_hint(leader);
    PartitionProduceResponse { error_code, error_message, record_errors, current_leader, ..response }
}

fn count_failure(context: &RequestContext, topic: &Topic, response: &PartitionProduceResponse) {
    if response.error_code != ErrorCode::NotLeaderOrFollower
        && let Ok(partition) = partitions::partition(context, topic, response.index)
    {
        partition.traffic.add(TrafficKind::FailedProduceRequests, 1);
    }
}

fn to_leader_hint(leader: Option<(NodeId, LeaderEpoch)>) -> LeaderIdAndEpoch {
    let Some((leader, epoch)) = leader else { return LeaderIdAndEpoch::default() };
    LeaderIdAndEpoch { leader_id: leader.0, leader_epoch: epoch.0, ..Default::default() }
}

/// Returns Kafka's message for the error, with any available details.
fn error_message(error: &PartitionError, partition: &str) -> String {
    /// The number of record errors that Kafka lists in the message.
    const MAX_LISTED_ERRORS: usize = 3;
    let code = error.code();
    match error {
        PartitionError::NotLeader { .. }
        | PartitionError::UnknownTopicOrPartition
        | PartitionError::UnknownTopicId
        | PartitionError::TopicUnauthorized => code.message().to_owned(),
        PartitionError::Record(rejection @ RecordError::Rejected(records)) => {
            let first = rejection.record_errors(partition, MAX_LISTED_ERRORS);
            let listed =
                first.iter().map(|(index, reason)| format!("RecordError(batchIndex={index}, message='{reason}')"));
            format!(
                "One or more records have been rejected due to {} record errors in total, and only showing the first \
                 three errors at most: [{}]",
                records.len(),
                listed.collect::<Vec<_>>().join(", ")
            )
        }
        error => code.explained(error),
    }
}

/// Returns an error entry for each of the first `limit` records that caused the batch to be rejected.
fn list_record_errors(error: &PartitionError, partition: &str, limit: usize) -> Vec<BatchIndexAndErrorMessage> {
    let PartitionError::Record(reason) = error else { return Vec::new() };
    let to_entry = |(batch_index, reason): (i32, String)| BatchIndexAndErrorMessage {
        batch_index,
        batch_index_error_message: Some(reason.into()),
        ..Default::default()
    };
    reason.record_errors(partition, limit).into_iter().map(to_entry).collect()
}

fn node_endpoint(Endpoint { node, host, port, rack }: Endpoint) -> NodeEndpoint {
    NodeEndpoint { node_id: node.0, host, port, rack, ..Default::default() }
}

/// Waits until every append has committed, failed or timed out, and returns the completed response.
async fn await_appends(
    context: &RequestContext,
    mut response: ProduceResponse,
    waits: Vec<(ResponseSlot, PendingAppend)>,
    deadlines: ProduceDeadlines,
) -> ProduceResponse {
    let mut outcomes = Vec::with_capacity(waits.len());
    for (slot, wait) in waits {
        outcomes.push((slot, wait.wait(deadlines).await.map_err(ProduceError::Partition)));
    }
    write_outcomes(context, &context.view(), &mut response, outcomes);
    response
}

/// Writes the outcome of each append to its partition's entry in the response.
fn write_outcomes(
    context: &RequestContext,
    view: &MetadataView,
    response: &mut ProduceResponse,
    outcomes: impl IntoIterator<Item = (ResponseSlot, Result<AppendResult, ProduceError>)>,
) {
    let mut hints = LeaderHints::new(context, view);
    let mut record_errors_left = MAX_KAFKA_RECORD_ERRORS;
    for (ResponseSlot { topic_pos, partition_pos, topic }, outcome) in outcomes {
        let partition = &mut response.responses[topic_pos].partition_responses[partition_pos];
        let index = PartitionIndex(partition.index);
        *partition = match outcome {
            Ok(produced) => success_entry(index, &produced),
            Err(failure) => {
                let found = view.topic_by_id(topic);
                let name = found.map_or("", |topic| &topic.name);
                let response = error_entry(context, (topic, name, index), failure, &mut hints, record_errors_left);
                record_errors_left -= response.record_errors.len();
                found.inspect(|topic| count_failure(context, topic, &response));
                response
            }
        };
    }
    let is_listed =
        |endpoint: &Endpoint| response.node_endpoints.iter().any(|is_listed| is_listed.node_id == endpoint.node.0);
    let new: Vec<_> = hints.into_endpoints().into_iter().filter(|endpoint| !is_listed(endpoint)).collect();
    response.node_endpoints.extend(new.into_iter().map(node_endpoint));
}

#[cfg(test)]
mod tests {
    use super::{PartitionError, RecordError, error_message, list_record_errors};
    use crate::record::{RejectReason, RejectedRecord};

    #[test]
    fn record_errors_stop_at_the_limit_but_the_message_counts_all() {
        let records = (0..10).map(|record| RejectedRecord { record, reason: RejectReason::NoKey });
        let error = PartitionError::Record(RecordError::Rejected(records.collect()));
        for limit in [0, 2, 10] {
            assert_eq!(list_record_errors(&error, "orders-0", limit).len(), limit);
        }
        let message = error_message(&error, "orders-0");
        assert!(message.contains("10 record errors in total"), "{message}");
        assert_eq!(message.matches("RecordError(").count(), 3);
    }
}
