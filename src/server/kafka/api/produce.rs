//! Produce (0), versions 3-13. Appends one batch to each partition in the request that is led here.
//!
//! Appends happen in the order of arrival; those of requests that arrived together are made together (`appending.rs`),
//! after workers have opened the large ones among their batches, and coordinators have confirmed the transactions that
//! their partitions do not know (`verifying.rs`).
//! With acks=all the answer waits until they are committed, at most `timeout_ms`: then REQUEST_TIMED_OUT, although they
//! may still be committed later. With acks=0 there is no answer at all, and an error closes the connection, because
//! there is no other way to report it; requests that arrived together with the failed one are appended all the same.
//! Topics by name up to 12, by id from 13 on.
//!
//! Answers: INVALID_REQUIRED_ACKS; UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID; INVALID_TOPIC_EXCEPTION to internal
//! topics; NOT_LEADER_OR_FOLLOWER for a `NotLeaderReason`, from 10 on with the leader, and held for a moment where that
//! one may just have died (`partition/park.rs`); what `record/check.rs` finds wrong with a batch, from 8 on with the
//! records to blame; what the partition says (sequences, NOT_ENOUGH_REPLICAS); what the coordinator says of a
//! transaction, as this version of clients knows it; TRANSACTIONAL_ID_AUTHORIZATION_FAILED to transactional batches in
//! a request without a transactional id. Absent on purpose: versions 0-2, which are advertised for the sake of old
//! clients that look for them, but close the connection when used, as in Kafka.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::base::limits::KAFKA_RECORD_ERRORS_MAX;
use crate::metadata::topics::Topic;
use crate::partition::{Partition, PartitionError, Produced, TrafficKind};
use crate::record::check::{self, Checked};
use crate::record::{BatchHeader, RecordError};
use crate::replica::leader::Acks;
use crate::server::kafka::access::{Named, Needs, Operation, Resource, View};
use crate::server::kafka::answers::{Answer, Answers};
use crate::server::kafka::appending::{Appended, Appends, Deadlines, Failure, Wait, append_all};
use crate::server::kafka::disconnect::DisconnectReason;
use crate::server::kafka::hints::Hints;
use crate::server::kafka::partitions;
use crate::server::kafka::request_context::{Endpoint, RequestContext};
use crate::server::kafka::transactions::TO_PRODUCE;
use crate::server::kafka::verifying::{self, Unverified};
use crate::wire::messages::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, TopicProduceData, TopicProduceResponse,
};
use crate::wire::{ErrorCode, Text};

pub const NEEDS: Needs = Needs::topic(Operation::Write);

/// Requests that arrived together, and what they append.
pub struct Together {
    requests: Vec<Producing>,
    appends: Appends,
    unverified: Unverified,
    view: View,
}

impl Together {
    /// Checks the requests, but for large compressed batches and unknown transactions; none if there are no requests.
    pub fn check(requests: Vec<(RequestContext, ProduceRequest)>) -> Option<Self> {
        let (context, _) = requests.first()?;
        let (view, now) = (context.view(), context.listener_context().world().clock.now());
        let (mut appends, mut unverified) = (Appends::with_capacity(requests.len()), Unverified::default());
        let begin =
            |(context, request)| Producing::begin(context, request, &view, now, (&mut appends, &mut unverified));
        let requests = requests.into_iter().map(begin).collect();
        Some(Self { requests, appends, unverified, view })
    }

    /// Whether `prepare` must come before `append`.
    pub fn is_unprepared(&self) -> bool {
        self.appends.has_unopened() || !self.unverified.is_empty()
    }

    /// Has workers check the large compressed batches, and coordinators confirm the unknown transactions.
    pub async fn prepare(mut self) -> Self {
        let Some(request) = self.requests.first() else { return self };
        let listener = request.context.listener_context();
        let verify = std::mem::take(&mut self.unverified).verify(listener);
        let ((), refused) = tokio::join!(self.appends.open(&listener.batch_openers), verify);
        refused.into_iter().for_each(|(place, code)| self.appends.refuse(place, code));
        self
    }

    /// Appends and answers, in the order of the requests.
    pub fn append(self, answers: &mut Answers) -> Result<(), DisconnectReason> {
        let Some(first) = self.requests.first() else { return Ok(()) };
        let mut outcomes = append_all(self.appends, &mut first.context.client.sequence_gaps.borrow_mut());
        self.requests.into_iter().try_for_each(|request| {
            answers.push(request.finish(&self.view, &mut outcomes)?);
            Ok(())
        })
    }
}

/// A request that is being answered.
struct Producing {
    context: RequestContext,
    acks: i16,
    timeout_ms: i32,
    response: ProduceResponse,
    /// The places in the response for the outcomes of its appends, in the order of the appends.
    appends: Vec<Place>,
    /// The partitions for which nothing is appended, and why.
    refused: Vec<(Place, Failure)>,
}

/// A partition's place in a response.
#[derive(Clone, Copy)]
struct Place {
    topic_at: usize,
    partition_at: usize,
    topic: TopicId,
}

impl Producing {
    /// Checks a request and adds its valid batches to `appends`, and to `unverified` those of unknown transactions.
    fn begin(
        context: RequestContext,
        request: ProduceRequest,
        view: &View,
        now: WallMillis,
        (appends, unverified): (&mut Appends, &mut Unverified),
    ) -> Self {
        let (acks, id) = (acks(&request), request.transactional_id.as_ref());
        let (mut places, mut refused) = (Vec::new(), Vec::new());
        let mut responses = Vec::with_capacity(request.topic_data.len());
        for (topic_at, data) in request.topic_data.into_iter().enumerate() {
            let TopicProduceData { name, topic_id, partition_data, .. } = data;
            let named = if context.version() >= 13 { Named::Id(topic_id) } else { Named::Name(&name) };
            let found = view.topic(named);
            let topic = found.as_ref().map_or(TopicId::default(), |topic| topic.id);
            let mut partition_responses = Vec::with_capacity(partition_data.len());
            for (partition_at, data) in partition_data.into_iter().enumerate() {
                let place = Place { topic_at, partition_at, topic };
                partition_responses.push(PartitionProduceResponse { index: data.index, ..Default::default() });
                let found = found.as_ref().map_err(|error| Failure::Partition(error.clone()));
                match found.and_then(|topic| checked(&context, topic, &data, acks, now)) {
                    Ok((_, batch, _)) if is_refused(&context, &batch, id) => {
                        refused.push((place, Failure::Code(ErrorCode::TransactionalIdAuthorizationFailed)));
                    }
                    Ok((partition, batch, acks)) => {
                        if let Some(id) = id.filter(|_| batch.header().attributes.is_transactional()) {
                            unverified.add(appends.next_place(), &partition, batch.header(), (id, context.version()));
                        }
                        appends.push(partition, batch, acks);
                        places.push(place);
                    }
                    Err(failure) => {
                        note_gap(&context, named, &data, &failure);
                        refused.push((place, failure));
                    }
                }
            }
            responses.push(TopicProduceResponse { name, topic_id, partition_responses, ..Default::default() });
        }
        let response = ProduceResponse { responses, ..Default::default() };
        let (acks, timeout_ms) = (request.acks, request.timeout_ms);
        Self { context, acks, timeout_ms, response, appends: places, refused }
    }

    /// Makes the answer from the outcomes of the appends.
    fn finish(
        self,
        view: &View,
        outcomes: &mut impl Iterator<Item = Result<Appended, Failure>>,
    ) -> Result<Answer, DisconnectReason> {
        let Self { context, acks, timeout_ms, mut response, appends, refused } = self;
        let mut waits = Vec::new();
        let refused = refused.into_iter().map(|(place, failure)| (place, Err(failure)));
        let appended = appends.into_iter().zip(outcomes).filter_map(|(place, outcome)| match outcome {
            Ok(Appended::Done(produced)) => Some((place, Ok(produced))),
            Ok(Appended::Waits(wait)) => {
                waits.push((place, wait));
                None
            }
            Err(failure) => Some((place, Err(failure))),
        });
        tell(&context, view, &mut response, refused.chain(appended));
        if acks == 0 {
            return unacknowledged(&response);
        }
        if waits.is_empty() {
            return Ok(Answer::Ready(context.encode(&response)?));
        }
        let deadlines = Deadlines::of(timeout_ms);
        Ok(Answer::Later(Box::pin(async move { context.encode(&settled(&context, response, waits, deadlines).await) })))
    }
}

fn checked(
    context: &RequestContext,
    topic: &Topic,
    data: &PartitionProduceData,
    acks: Result<Acks, ErrorCode>,
    now: WallMillis,
) -> Result<(Arc<Partition>, Checked, Acks), Failure> {
    let partition = partitions::partition(context, topic, data.index);
    if let Ok(partition) = &partition {
        partition.traffic.add(TrafficKind::ProduceRequests, 1);
    }
    let acks = acks.map_err(Failure::Code)?;
    if topic.is_internal() {
        return Err(PartitionError::InternalTopic.into());
    }
    let partition = partition?;
    let rules = partition.settings().rules(now);
    let batch = check::from_client(records(data), &rules).map_err(PartitionError::Record)?;
    Ok((partition, batch, acks))
}

fn records(data: &PartitionProduceData) -> Bytes {
    data.records.as_ref().map(|records| records.bytes().clone()).unwrap_or_default()
}

/// A batch has not even come to its partition: the next one must not overtake it.
fn note_gap(context: &RequestContext, topic: Named<'_>, data: &PartitionProduceData, failure: &Failure) {
    if failure.is_retriable()
        && let Ok(header) = BatchHeader::parse(&records(data))
    {
        context.client.sequence_gaps.borrow_mut().note(topic, PartitionIndex(data.index), &header);
    }
}

/// Whether a batch is part of a transaction that its request does not name, or that the client has no access to.
fn is_refused(context: &RequestContext, batch: &Checked, transactional_id: Option<&Text>) -> bool {
    let is_allowed = |id: &Text| context.authorize_one_by(TO_PRODUCE, Resource::TransactionalId(id)).is_ok();
    batch.header().attributes.is_transactional() && !transactional_id.is_some_and(is_allowed)
}

/// The `acks` of a request, or the error code for all of its partitions.
fn acks(request: &ProduceRequest) -> Result<Acks, ErrorCode> {
    match request.acks {
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        -1 => Ok(Acks::All),
        _ => Err(ErrorCode::InvalidRequiredAcks),
    }
}

/// The result for acks=0: no answer, or, after an error, the reason to close the connection.
fn unacknowledged(response: &ProduceResponse) -> Result<Answer, DisconnectReason> {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    match partitions.find(|partition| partition.error_code.is_error()) {
        None => Ok(Answer::Nothing),
        Some(failed) => Err(DisconnectReason::UnacknowledgedFailure { why: failed.error_code.to_string() }),
    }
}

fn succeeded(index: PartitionIndex, produced: &Produced) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index: index.0,
        base_offset: produced.base.0,
        log_append_time_ms: produced.append_time.map_or(-1, |time| time.0),
        log_start_offset: produced.log_start.0,
        ..Default::default()
    }
}

fn failed(
    context: &RequestContext,
    (topic, name, index): (TopicId, &str, PartitionIndex),
    failure: Failure,
    hints: &mut Hints<'_>,
) -> PartitionProduceResponse {
    let response = PartitionProduceResponse { index: index.0, base_offset: -1, ..Default::default() };
    let error = match failure {
        Failure::Code(error_code) => return PartitionProduceResponse { error_code, ..response },
        Failure::Partition(error) => error,
    };
    let leader = hints.leader(topic, index, &error);
    let record_errors = record_errors(&error, &format!("{name}-{index}"));
    let error_code = match partitions::refusal(context, name, index.0, &error) {
        _ if error == PartitionError::UnknownTransaction => verifying::unknown_transaction(context.version()),
        code => code,
    };
    PartitionProduceResponse {
        error_code,
        error_message: Some(message(&error, &record_errors).into()),
        record_errors,
        current_leader: named(leader),
        ..response
    }
}

fn count_failure(context: &RequestContext, topic: &Topic, response: &PartitionProduceResponse) {
    if response.error_code != ErrorCode::NotLeaderOrFollower
        && let Ok(partition) = partitions::partition(context, topic, response.index)
    {
        partition.traffic.add(TrafficKind::FailedProduceRequests, 1);
    }
}

fn named(leader: Option<(NodeId, LeaderEpoch)>) -> LeaderIdAndEpoch {
    leader.map_or_else(Default::default, |(leader, epoch)| LeaderIdAndEpoch {
        leader_id: leader.0,
        leader_epoch: epoch.0,
        ..Default::default()
    })
}

/// Kafka's message for the error, and the details that are known here.
fn message(error: &PartitionError, records: &[BatchIndexAndErrorMessage]) -> String {
    /// Kafka names as many.
    const NAMED_MAX: usize = 3;
    let code = error.code();
    match error {
        PartitionError::NotLeader { .. }
        | PartitionError::UnknownTopicOrPartition
        | PartitionError::UnknownTopicId
        | PartitionError::TopicUnauthorized => code.message().to_owned(),
        PartitionError::Record(RecordError::Rejected(_)) => {
            let named = records.iter().take(NAMED_MAX).map(|record| {
                let why = record.batch_index_error_message.as_ref().map_or("", Text::as_str);
                format!("RecordError(batchIndex={}, message='{why}')", record.batch_index)
            });
            format!(
                "One or more records have been rejected due to {} record errors in total, and only showing the first \
                 three errors at most: [{}]",
                records.len(),
                named.collect::<Vec<_>>().join(", ")
            )
        }
        error => code.explained(error),
    }
}

/// Which records made the batch fail.
fn record_errors(error: &PartitionError, partition: &str) -> Vec<BatchIndexAndErrorMessage> {
    let PartitionError::Record(why) = error else { return Vec::new() };
    let told = |(batch_index, why): (i32, String)| BatchIndexAndErrorMessage {
        batch_index,
        batch_index_error_message: Some(why.into()),
        ..Default::default()
    };
    why.blamed(partition).into_iter().map(told).collect()
}

fn node_endpoint(Endpoint { node, host, port, rack }: Endpoint) -> NodeEndpoint {
    NodeEndpoint { node_id: node.0, host, port, rack, ..Default::default() }
}

/// The response, once every append is committed or has failed, or time is up.
async fn settled(
    context: &RequestContext,
    mut response: ProduceResponse,
    waits: Vec<(Place, Wait)>,
    deadlines: Deadlines,
) -> ProduceResponse {
    let mut known = Vec::with_capacity(waits.len());
    for (place, wait) in waits {
        known.push((place, wait.outcome(deadlines).await.map_err(Failure::Partition)));
    }
    tell(context, &context.view(), &mut response, known);
    response
}

/// Writes outcomes to their places in the response.
fn tell(
    context: &RequestContext,
    view: &View,
    response: &mut ProduceResponse,
    outcomes: impl IntoIterator<Item = (Place, Result<Produced, Failure>)>,
) {
    let mut hints = Hints::new(context, view);
    let mut record_errors_left = KAFKA_RECORD_ERRORS_MAX;
    for (Place { topic_at, partition_at, topic }, outcome) in outcomes {
        let partition = &mut response.responses[topic_at].partition_responses[partition_at];
        let index = PartitionIndex(partition.index);
        *partition = match outcome {
            Ok(produced) => succeeded(index, &produced),
            Err(failure) => {
                let found = view.topic_of(topic);
                let name = found.map_or("", |topic| &topic.name);
                let mut response = failed(context, (topic, name, index), failure, &mut hints);
                response.record_errors.truncate(record_errors_left);
                response.record_errors.shrink_to_fit();
                record_errors_left -= response.record_errors.len();
                found.inspect(|topic| count_failure(context, topic, &response));
                response
            }
        };
    }
    let known = |endpoint: &Endpoint| response.node_endpoints.iter().any(|known| known.node_id == endpoint.node.0);
    let new: Vec<_> = hints.into_endpoints().into_iter().filter(|endpoint| !known(endpoint)).collect();
    response.node_endpoints.extend(new.into_iter().map(node_endpoint));
}
