//! Fetch (1), versions 4-18. Whole batches from the offset a reader asks for, of partitions led here.
//!
//! Held back until `min_bytes` are there, `max_wait_ms` are over, or something has gone wrong with a partition. The
//! first batch comes whole even if it is larger than every limit, or the reader could never get past it (KIP-74).
//! A FindCoordinator request on the same connection also ends the wait. Topics by name up to 12, by id from 13 on.
//!
//! Sessions (7+, KIP-227): epoch -1 is a request without one, 0 asks for a new one, and every further request names the
//! next epoch and only what has changed; it is answered with only what is new. Either of the first two ends the
//! session it names. Java's clients and Go's use them, librdkafka does not.
//!
//! Answers: FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH (also to two requests of one session at a time),
//! FETCH_SESSION_TOPIC_ID_ERROR to one that changes from names to ids or back; OFFSET_OUT_OF_RANGE;
//! FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH; from 12 on a diverging epoch; NOT_LEADER_OR_FOLLOWER, with the leader
//! from 12 on and its address from 16 on, and held back for a moment if that leader may just have died;
//! UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID; CLUSTER_AUTHORIZATION_FAILED to a request with a replica id: our
//! brokers do not replicate by Fetch.
//!
//! OFFSET_OUT_OF_RANGE is returned only after the controller has confirmed the leadership (`broker/metadata_sync.rs`).
//! Without that confirmation, the error is NOT_LEADER_OR_FOLLOWER.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::{Instant, sleep_until};

use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::base::limits::PARKED_MS_MAX;
use crate::log::{Located, Slice};
use crate::partition::{Fetched, Isolation, PartitionError, TrafficKind};
use crate::server::kafka::access::{Needs, Operation, View};
use crate::server::kafka::answers::Answer;
use crate::server::kafka::disconnect::DisconnectReason;
use crate::server::kafka::fetching::{Key, Look, Session, Terms, Ticket};
use crate::server::kafka::hints::Hints;
use crate::server::kafka::numbers;
use crate::server::kafka::partitions;
use crate::server::kafka::request_context::{Endpoint, RequestContext};
use crate::wire::messages::fetch::{
    AbortedTransaction, EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch,
    NodeEndpoint, PartitionData,
};
use crate::wire::{ErrorCode, Records};

/// From this version on topics are named by their ids.
const BY_ID_FROM: i16 = 13;
/// Session epochs of requests that do not continue a session: one without a session, and one that asks for a new one.
const WITHOUT: i32 = -1;
const NEW: i32 = 0;

pub const NEEDS: Needs = Needs::topic(Operation::Read);

pub fn answer(context: RequestContext, request: FetchRequest) -> Result<Answer, DisconnectReason> {
    let mut fetch = match Fetch::open(&context, &request) {
        Ok(fetch) => fetch,
        Err(error_code) => {
            return Ok(Answer::Ready(context.encode(&FetchResponse { error_code, ..Default::default() })?));
        }
    };
    let look = fetch.look(&context);
    if fetch.has_enough(&look) && !look.is_incomplete && !look.has_out_of_range {
        return Ok(Answer::Ready(context.encode(&fetch.response(&context, look))?));
    }
    Ok(Answer::Later(Box::pin(async move {
        let mut look = fetch.wait(&context, look).await;
        if look.has_out_of_range {
            drop(look);
            look = fetch.confirm_out_of_range(&context).await;
        }
        complete(&mut look, &context).await;
        context.encode(&fetch.response(&context, look))
    })))
}

/// A request with the partitions it is about.
struct Fetch {
    session: Session,
    life: Life,
    terms: Terms,
    bytes_min: usize,
    deadline: Instant,
    /// The connection's count when this request arrived.
    coordinator_lookups: u64,
}

/// What happens to a session after the answer.
enum Life {
    /// It was made for this request only.
    Once,
    /// The client asks to keep it for further requests.
    New,
    Known(Ticket),
}

impl Fetch {
    fn open(context: &RequestContext, request: &FetchRequest) -> Result<Self, ErrorCode> {
        if request.replica_id >= 0 || request.replica_state.replica_id >= 0 {
            return Err(ErrorCode::ClusterAuthorizationFailed);
        }
        let (session, life) = session(context, request)?;
        let bytes = |number: i32| usize::try_from(number).unwrap_or(0);
        let listener_context = context.listener_context();
        let now = Instant::now();
        let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
        Ok(Self {
            session,
            life,
            terms: Terms {
                isolation: numbers::isolation(request.isolation_level),
                bytes_max: bytes(request.max_bytes)
                    .min(listener_context.fetch_bytes_max)
                    .min(listener_context.memory.left_for_answers()),
                held_until: now + max_wait.min(Duration::from_millis(PARKED_MS_MAX)),
            },
            bytes_min: bytes(request.min_bytes),
            deadline: now + max_wait,
            coordinator_lookups: context.client.coordinator_lookups.get(),
        })
    }

    /// Reads the partitions once. A session watches them from its second request on; the first answer has them all.
    fn look(&mut self, context: &RequestContext) -> Look {
        let watches = matches!(self.life, Life::Known(_));
        self.session.look(context, &self.terms, watches)
    }

    fn has_enough(&self, look: &Look) -> bool {
        look.is_urgent
            || look.has_cold
            || look.bytes >= self.bytes_min
            || self.session.is_empty()
            || self.deadline <= Instant::now()
    }

    /// Reads again whenever a partition has news, until there is enough or time is up. What was found meanwhile is not
    /// kept in memory, because a client may have many requests waiting.
    async fn wait(&mut self, context: &RequestContext, look: Look) -> Look {
        if self.has_enough(&look) {
            return look;
        }
        drop(look);
        loop {
            let look = self.session.look(context, &self.terms, true);
            if self.has_enough(&look) {
                return look;
            }
            let until = if look.has_held { self.terms.held_until } else { self.deadline };
            drop(look);
            tokio::select! {
                biased;
                () = self.session.news() => {}
                () = coordinator_lookup(context, self.coordinator_lookups) => self.deadline = Instant::now(),
                () = sleep_until(until) => {} // time is up for what was held back, or for all
            }
        }
    }

    /// Reads again with current metadata. OFFSET_OUT_OF_RANGE makes a consumer reset its position, so it must not come
    /// from a leader that has been replaced without knowing it.
    async fn confirm_out_of_range(&mut self, context: &RequestContext) -> Look {
        let is_current = context.sync_metadata().await;
        let mut look = self.look(context);
        for (_, outcome) in &mut look.outcomes {
            if !is_current && matches!(outcome, Err(PartitionError::OffsetOutOfRange)) {
                *outcome = Err(PartitionError::UNCONFIRMED_LEADER);
            }
        }
        look
    }

    fn response(self, context: &RequestContext, look: Look) -> FetchResponse {
        let Self { mut session, life, terms, .. } = self;
        let view = context.view();
        let mut hints = Hints::new(context, &view);
        let mut responses: Vec<FetchableTopicResponse> = Vec::new();
        for (tag, outcome) in look.outcomes {
            let told = outcome.as_ref().ok();
            let told = told.map(|fetched| (fetched.readable_end(terms.isolation), fetched.log_start));
            let key = session.key(tag);
            let index = PartitionIndex(key.index);
            let data = outcome.map_or_else(
                |error| {
                    let topic = topic_id(&view, key);
                    let name = view.topic_of(topic).map_or("", |topic| &topic.name);
                    let error_code = partitions::refusal(context, name, key.index, &error);
                    failed(index, error_code, hints.leader(topic, index, &error))
                },
                |fetched| succeeded(index, fetched, terms.isolation),
            );
            let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
            of_topic(&mut responses, key).partitions.push(data);
            session.told(tag, told, has_records);
        }
        let session_id = match life {
            Life::Once => 0,
            Life::New => context.listener_context().sessions.admit(session, Instant::now(), || draw(context)),
            Life::Known(ticket) => {
                session.rotate();
                ticket.put_back(session, Instant::now())
            }
        };
        let node_endpoints = hints.into_endpoints().into_iter().map(node_endpoint).collect();
        FetchResponse { session_id, responses, node_endpoints, ..Default::default() }
    }
}

/// Completes when the client has sent more than `count` FindCoordinator requests on this connection.
///
/// librdkafka looks for a new coordinator on a connection on which it fetches, and its group is paused until the
/// response arrives. No waker is needed, because the connection polls this future after each request that it reads.
async fn coordinator_lookup(context: &RequestContext, count: u64) {
    poll_fn(|_| if context.client.coordinator_lookups.get() > count { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// The session that a request continues, or a new one.
fn session(context: &RequestContext, request: &FetchRequest) -> Result<(Session, Life), ErrorCode> {
    let sessions = &context.listener_context().sessions;
    let uses_ids = context.version() >= BY_ID_FROM;
    match request.session_epoch {
        WITHOUT | NEW => {
            if request.session_id != 0 {
                sessions.close(request.session_id);
            }
            let session = Session::new(&request.topics, uses_ids);
            let is_new = request.session_epoch == NEW && !session.is_empty();
            Ok((session, if is_new { Life::New } else { Life::Once }))
        }
        epoch => {
            let (mut session, ticket) = sessions.take(request.session_id, epoch, uses_ids, Instant::now())?;
            session.update(&request.topics, &request.forgotten_topics_data);
            // No partitions are left: dropping its ticket ends the session.
            Ok(if session.is_empty() { (session, Life::Once) } else { (session, Life::Known(ticket)) })
        }
    }
}

/// A random session id, which other clients cannot guess: with the id they could disturb the session.
fn draw(context: &RequestContext) -> i32 {
    let mut bytes = [0; 4];
    context.listener_context().world().entropy.fill(&mut bytes);
    i32::from_le_bytes(bytes)
}

/// The response's entry for a topic: the last one, or a new one behind it.
fn of_topic<'a>(responses: &'a mut Vec<FetchableTopicResponse>, key: &Key) -> &'a mut FetchableTopicResponse {
    let is_same = |last: &FetchableTopicResponse| last.topic_id == key.topic_id && last.topic == key.topic;
    if !responses.last().is_some_and(is_same) {
        let (topic, topic_id) = (key.topic.clone(), key.topic_id);
        responses.push(FetchableTopicResponse { topic, topic_id, ..Default::default() });
    }
    responses.last_mut().expect("there is one, if only since now")
}

/// Has a worker look up what has to be looked up on disk.
async fn complete(look: &mut Look, context: &RequestContext) {
    for (tag, outcome) in std::mem::take(&mut look.outcomes) {
        let outcome = match outcome {
            Ok(fetched) if fetched.is_incomplete() => {
                context.listener_context().cold_reads.call(move || fetched.complete()).await
            }
            outcome => outcome,
        };
        look.outcomes.push((tag, outcome));
    }
}

fn topic_id(view: &View, key: &Key) -> TopicId {
    let by_name = || view.topic_named(&key.topic).map(|topic| topic.id);
    if key.topic_id.is_zero() { by_name().unwrap_or_default() } else { TopicId(key.topic_id) }
}

fn succeeded(index: PartitionIndex, fetched: Fetched, isolation: Isolation) -> PartitionData {
    let records = match fetched.records {
        Located::Here(slice) => joined(slice),
        Located::Stored(range, _) => Records::Stored(range),
        Located::Cold(_) => unreachable!("what was cold has been read"),
    };
    fetched.traffic.add(TrafficKind::BytesOut, records.len() as u64);
    let aborted = fetched.aborted.iter().map(|transaction| AbortedTransaction {
        producer_id: transaction.producer.0,
        first_offset: transaction.first.0,
        ..Default::default()
    });
    let diverging_epoch = fetched.diverging.map_or_else(EpochEndOffset::default, |diverging| EpochEndOffset {
        epoch: diverging.epoch.0,
        end_offset: diverging.end.0,
        ..Default::default()
    });
    PartitionData {
        partition_index: index.0,
        high_watermark: fetched.high_watermark.0,
        last_stable_offset: fetched.last_stable_offset.0,
        log_start_offset: fetched.log_start.0,
        diverging_epoch,
        aborted_transactions: (isolation == Isolation::ReadCommitted).then(|| aborted.collect()),
        records: Some(records),
        ..Default::default()
    }
}

/// A partition's error. Its records are empty, not null: librdkafka takes null for a malformed response.
fn failed(index: PartitionIndex, error_code: ErrorCode, leader: Option<(NodeId, LeaderEpoch)>) -> PartitionData {
    let current_leader = leader.map_or_else(LeaderIdAndEpoch::default, |(leader, epoch)| LeaderIdAndEpoch {
        leader_id: leader.0,
        leader_epoch: epoch.0,
        ..Default::default()
    });
    PartitionData {
        partition_index: index.0,
        error_code,
        high_watermark: -1,
        current_leader,
        aborted_transactions: None,
        ..Default::default()
    }
}

fn node_endpoint(Endpoint { node, host, port, rack }: Endpoint) -> NodeEndpoint {
    NodeEndpoint { node_id: node.0, host, port, rack, ..Default::default() }
}

fn joined(slice: Slice) -> Records {
    if let [whole] = &slice.parts[..] {
        return whole.clone().into();
    }
    let mut joined = BytesMut::with_capacity(slice.size);
    slice.parts.iter().for_each(|part| joined.extend_from_slice(part));
    joined.freeze().into()
}
