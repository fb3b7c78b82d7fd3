//! Fetch (1), versions 4-18. Reads record batches from the partitions that this broker leads.
//!
//! The response is delayed until `min_bytes` are available, `max_wait_ms` has passed, a partition has an error, or a
//! FindCoordinator request arrives on the same connection. The first batch is returned in full even if it exceeds every
//! limit, so that the consumer can make progress (KIP-74). Topics are identified by name up to v12 and by id in v13+.
//!
//! Fetch sessions (v7+, KIP-227) are used by Java and Go clients, but not by librdkafka. Session epoch -1 means no
//! session and epoch 0 creates one. Either epoch first closes any session that the request names. Later requests carry
//! the next epoch, and they and their responses list only the partitions that changed.
//!
//! A consumer that names its rack (v11+, KIP-392) may also read from this broker's followers, if the broker is in that
//! rack. With the rack-aware selector, a leader in another rack sends it there, and a follower in another rack sends it
//! to the leader.
//!
//! Errors:
//! - FETCH_SESSION_ID_NOT_FOUND, also for the session of another principal.
//! - INVALID_FETCH_SESSION_EPOCH, also for two concurrent requests in one session.
//! - FETCH_SESSION_TOPIC_ID_ERROR if a session switches between topic names and topic ids.
//! - OFFSET_OUT_OF_RANGE, but only after the controller has confirmed the leadership
//!   (`broker/controller_client/metadata_feed.rs`). Without that confirmation, the error is NOT_LEADER_OR_FOLLOWER.
//! - NOT_LEADER_OR_FOLLOWER, with the leader (v12+) and its address (v16+). Briefly delayed if that leader may be dead.
//! - KAFKA_STORAGE_ERROR, briefly delayed, if the records are only in remote storage and reading them has failed. While
//!   they are loading, the partition returns no records, and does not delay the others.
//! - FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH, a diverging epoch (v12+), UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID.
//! - CLUSTER_AUTHORIZATION_FAILED if the request has a replica id, because Dohle does not replicate with Fetch. As in
//!   Kafka, a client that lacks CLUSTER_ACTION gets TOPIC_AUTHORIZATION_FAILED instead.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::{Instant, sleep_until};

use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::base::read_origin::ReadOrigin;
use crate::kafka_wire::messages::fetch::{
    AbortedTransaction, EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch,
    NodeEndpoint, PartitionData,
};
use crate::kafka_wire::{ErrorCode, Frame, Records};
use crate::log::{LogSlice, ReadLocation};
use crate::partition::{FetchResult, Isolation, PartitionError, TrafficKind};
use crate::server::kafka::auth::{MetadataView, Operation, Permission, Resource};
use crate::server::kafka::fetch::{
    DiskWait, FetchParams, FetchPass, FetchSession, PartitionKey, ReplicaChoice, SessionLease,
};
use crate::server::kafka::limits::MAX_PARKED;
use crate::server::kafka::request::context::{Endpoint, RequestContext};
use crate::server::kafka::request::partitions::LeaderHints;
use crate::server::kafka::request::{fields, partitions};
use crate::server::kafka::transport::disconnect::DisconnectReason;
use crate::server::kafka::transport::response_queue::ApiResponse;

/// The first version that identifies topics by id.
const MIN_TOPIC_ID_VERSION: i16 = 13;
/// The session epoch of a request that uses no session.
const FINAL_EPOCH: i32 = -1;
/// The session epoch of a request that creates a session.
const INITIAL_EPOCH: i32 = 0;
/// The memory of a waiting fetch without its partitions, in partitions.
const FETCH_WEIGHT: usize = 4;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Read);

pub(crate) fn handle(context: RequestContext, request: FetchRequest) -> Result<ApiResponse, DisconnectReason> {
    if request.replica_id >= 0 || request.replica_state.replica_id >= 0 {
        return Ok(ApiResponse::Ready(context.encode(&reject_replica(&context, request))?));
    }
    let mut fetch = match PendingFetch::open(&context, &request) {
        Ok(fetch) => fetch,
        Err(error_code) => {
            return Ok(ApiResponse::Ready(context.encode(&FetchResponse { error_code, ..Default::default() })?));
        }
    };
    let weight = FETCH_WEIGHT + fetch.session.weight();
    if !context.client.memory.can_wait(weight) {
        fetch.deadline = Instant::now();
    }
    let mut pass = fetch.read(&context);

    // Every other connection may run before the future is first polled, so it gets the pass only with a charge.
    let mut disk_wait = None;
    if fetch.has_enough(&pass) && !pass.has_out_of_range {
        pass.select_records();
        if !pass.is_incomplete {
            return Ok(ApiResponse::Ready(fetch.respond(&context, pass)?));
        }
        disk_wait = Some(DiskWait::start(&context, pass)?);
    }
    let waiting = context.client.memory.start_waiting(weight).ok_or(DisconnectReason::TooManyHeldRequests)?;
    Ok(ApiResponse::Deferred(Box::pin(async move {
        let pass = match disk_wait {
            Some(disk_wait) => disk_wait.finish(&context).await?,
            None => fetch.wait_for_records(&context).await?,
        };
        drop(waiting);
        fetch.respond(&context, pass)
    })))
}

/// Fails a follower's request. Each partition gets an error, because versions before 7 have no top-level error.
fn reject_replica(context: &RequestContext, request: FetchRequest) -> FetchResponse {
    let permission = Permission::cluster(Operation::ClusterAction);
    let (error_code, partition_error) = match context.authorize_one_with(permission, Resource::Cluster) {
        Ok(_) => (ErrorCode::ClusterAuthorizationFailed, ErrorCode::ClusterAuthorizationFailed),
        Err(_) => (ErrorCode::None, ErrorCode::TopicAuthorizationFailed),
    };
    let reject = |index| error_entry(PartitionIndex(index), partition_error, None);
    let responses = request.topics.into_iter().map(|topic| FetchableTopicResponse {
        partitions: topic.partitions.iter().map(|partition| reject(partition.partition)).collect(),
        topic: topic.topic,
        topic_id: topic.topic_id,
        ..Default::default()
    });
    FetchResponse { error_code, responses: responses.collect(), ..Default::default() }
}

/// A fetch request in progress, with the session that holds its partitions.
struct PendingFetch {
    session: FetchSession,
    mode: SessionMode,
    params: FetchParams,
    min_bytes: usize,
    deadline: Instant,
    /// The connection's FindCoordinator request count when this fetch arrived. The fetch stops waiting if it grows.
    coordinator_lookups: u64,
}

/// Whether a request uses no fetch session (KIP-227), creates one, or continues a cached one.
enum SessionMode {
    /// The client asked for no session, so nothing is cached after this request.
    Transient,
    /// The session is new, and the client wants it cached for later requests.
    New,
    Cached(SessionLease),
}

impl PendingFetch {
    fn open(context: &RequestContext, request: &FetchRequest) -> Result<Self, ErrorCode> {
        let (session, mode) = open_session(context, request)?;
        let bytes = |number: i32| usize::try_from(number).unwrap_or(0);
        let listener_context = context.listener_context();
        let now = Instant::now();
        let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
        Ok(Self {
            session,
            mode,
            params: FetchParams {
                replicas: ReplicaChoice::for_rack(context, &request.rack_id),
                isolation: fields::parse_isolation(request.isolation_level),
                max_bytes: bytes(request.max_bytes)
                    .min(listener_context.max_fetch_bytes)
                    .min(context.client.throttle.max_fetch_bytes())
                    .min(context.client.memory.response_bytes_left()),
                hold_errors_until: now + max_wait.min(MAX_PARKED),
            },
            min_bytes: bytes(request.min_bytes),
            deadline: now + max_wait,
            coordinator_lookups: context.client.coordinator_lookups.get(),
        })
    }

    /// Reads the partitions once, without waiting. A cached fetch session also subscribes to their later changes.
    fn read(&mut self, context: &RequestContext) -> FetchPass {
        let watches = matches!(self.mode, SessionMode::Cached(_));
        self.session.read_due(context, &self.params, watches)
    }

    fn has_enough(&self, pass: &FetchPass) -> bool {
        pass.is_urgent
            || pass.has_cold
            || pass.bytes >= self.min_bytes
            || self.session.is_empty()
            || self.deadline <= Instant::now()
    }

    /// Waits until it is time to respond, and returns a pass whose records are ready to be sent.
    async fn wait_for_records(&mut self, context: &RequestContext) -> Result<FetchPass, DisconnectReason> {
        let mut pass = self.wait(context).await;
        if pass.has_out_of_range {
            drop(pass);
            pass = self.confirm_out_of_range(context).await;
        }
        pass.select_records();
        if pass.is_incomplete { DiskWait::start(context, pass)?.finish(context).await } else { Ok(pass) }
    }

    /// Rereads partitions as they change, until there is enough data or the deadline passes. Results that are too small
    /// are not kept while waiting, because a client with many pending requests would use too much memory.
    async fn wait(&mut self, context: &RequestContext) -> FetchPass {
        loop {
            let pass = self.session.read_due(context, &self.params, true);
            if self.has_enough(&pass) {
                return pass;
            }
            let until = if pass.has_held_errors { self.params.hold_errors_until } else { self.deadline };
            drop(pass);
            tokio::select! {
                biased;
                () = self.session.changed() => {}
                () = wait_for_lookup(context, self.coordinator_lookups) => self.deadline = Instant::now(),
                () = sleep_until(until) => {} // the delay for not-leader errors, or the request's deadline, has expired
            }
            // One append can wake many fetches, which may all have to copy their records.
            self.params.max_bytes = self.params.max_bytes.min(context.client.memory.response_bytes_left());
        }
    }

    /// Updates this broker's metadata and reads again, to confirm an OFFSET_OUT_OF_RANGE error. This error makes the
    /// consumer reset its position, so a broker that has lost leadership must never return it.
    async fn confirm_out_of_range(&mut self, context: &RequestContext) -> FetchPass {
        let is_current = context.sync_metadata().await;
        let mut pass = self.read(context);
        for (_, outcome) in &mut pass.outcomes {
            if !is_current && matches!(outcome, Err(PartitionError::OffsetOutOfRange)) {
                *outcome = Err(PartitionError::UNCONFIRMED_LEADER);
            }
        }
        pass
    }

    /// Encodes the response and charges it to the client's quota. If the quota is exceeded, omits all partitions.
    fn respond(mut self, context: &RequestContext, pass: FetchPass) -> Result<Frame, DisconnectReason> {
        if context.client.throttle.throttle_fetch() {
            if matches!(self.mode, SessionMode::New) {
                self.mode = SessionMode::Transient; // a session must start with a response that lists every partition
            }
            return context.encode(&self.into_response(context, FetchPass::default()));
        }
        let frame = context.encode(&self.into_response(context, pass))?;
        context.client.throttle.charge_fetch(frame.size());
        Ok(frame)
    }

    fn into_response(self, context: &RequestContext, pass: FetchPass) -> FetchResponse {
        let Self { mut session, mode, params, .. } = self;
        let view = context.view();
        let mut hints = LeaderHints::new(context, &view);
        let mut responses: Vec<FetchableTopicResponse> = Vec::new();
        for (tag, outcome) in pass.outcomes {
            let offsets = outcome.as_ref().ok();
            let offsets = offsets.map(|fetched| (fetched.readable_end(params.isolation), fetched.log_start));
            let key = session.key(tag);
            let index = PartitionIndex(key.index);
            let data = outcome.map_or_else(
                |error| {
                    let topic = topic_id(&view, key);
                    let name = view.topic_by_id(topic).map_or("", |topic| &topic.name);
                    let error_code = partitions::report_error(context, name, key.index, &error);
                    let leader = hints.leader(topic, index, &error);
                    let preferred_read_replica = find_redirect(&params, session.leader_epoch(tag), leader);
                    PartitionData { preferred_read_replica, ..error_entry(index, error_code, leader) }
                },
                |fetched| success_entry(context, index, fetched, params.isolation),
            );
            let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
            topic_entry(&mut responses, key).partitions.push(data);
            session.sent(tag, offsets, has_records);
        }
        let session_id = match mode {
            SessionMode::Transient => 0,
            SessionMode::New => {
                let sessions = &context.listener_context().sessions;
                let client = &context.client;
                sessions
                    .insert(client.principal(), client.owner(), session, Instant::now(), || random_session_id(context))
            }
            SessionMode::Cached(lease) => {
                session.rotate();
                lease.check_in(session, Instant::now())
            }
        };
        let node_endpoints = hints.into_endpoints().into_iter().map(node_endpoint).collect();
        FetchResponse { session_id, responses, node_endpoints, ..Default::default() }
    }
}

/// Returns the `preferred_read_replica` of an error that names the partition's leader, or -1.
///
/// A consumer in another rack that knows the current leader epoch, and still comes here, takes it for its
/// preferred replica. librdkafka gets into that state by a race when its follower becomes the leader. An error then
/// only makes it refresh its metadata, which has not changed, so it would retry here for ever.
fn find_redirect(params: &FetchParams, known: Option<LeaderEpoch>, leader: Option<(NodeId, LeaderEpoch)>) -> i32 {
    match (&params.replicas, leader) {
        (ReplicaChoice::Remote(_), Some((leader, epoch))) if known == Some(epoch) => leader.0,
        _ => -1,
    }
}

/// Completes when the client has sent more than `count` FindCoordinator requests on this connection.
///
/// librdkafka sends FindCoordinator behind a waiting fetch, and its group is paused until the response arrives, so the
/// fetch must end early. No waker is needed: the connection polls this future after each request that it reads.
async fn wait_for_lookup(context: &RequestContext, count: u64) {
    poll_fn(|_| if context.client.coordinator_lookups.get() > count { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Returns the session that the request continues, or creates a new one.
fn open_session(context: &RequestContext, request: &FetchRequest) -> Result<(FetchSession, SessionMode), ErrorCode> {
    let sessions = &context.listener_context().sessions;
    let owner = context.client.principal();
    let uses_ids = context.version() >= MIN_TOPIC_ID_VERSION;
    match request.session_epoch {
        FINAL_EPOCH | INITIAL_EPOCH => {
            if request.session_id != 0 {
                sessions.close(owner, request.session_id);
            }
            let session = FetchSession::new(&request.topics, uses_ids);
            let is_new = request.session_epoch == INITIAL_EPOCH && !session.is_empty();
            Ok((session, if is_new { SessionMode::New } else { SessionMode::Transient }))
        }
        epoch => {
            let (mut session, lease) =
                sessions.check_out(owner, request.session_id, epoch, uses_ids, Instant::now())?;
            session.update(&request.topics, &request.forgotten_topics_data);
            // If the session has no partitions left, dropping its lease closes it.
            Ok(if session.is_empty() {
                (session, SessionMode::Transient)
            } else {
                (session, SessionMode::Cached(lease))
            })
        }
    }
}

/// Generates a random session id, so that other clients cannot guess it and interfere with the session.
fn random_session_id(context: &RequestContext) -> i32 {
    let mut bytes = [0; 4];
    context.listener_context().world().entropy.fill(&mut bytes);
    i32::from_le_bytes(bytes)
}

/// Returns the last entry in `responses` if it is for the topic of `key`, and otherwise appends a new entry.
fn topic_entry<'a>(
    responses: &'a mut Vec<FetchableTopicResponse>,
    key: &PartitionKey,
) -> &'a mut FetchableTopicResponse {
    let is_same = |last: &FetchableTopicResponse| last.topic_id == key.topic_id && last.topic == key.topic;
    if !responses.last().is_some_and(is_same) {
        let topic = key.topic.clone();
        let topic_id = key.topic_id;
        responses.push(FetchableTopicResponse { topic, topic_id, ..Default::default() });
    }
    responses.last_mut().expect("the response should have an entry for the topic")
}

fn topic_id(view: &MetadataView, key: &PartitionKey) -> TopicId {
    let by_name = || view.topic_by_name(&key.topic).map(|topic| topic.id);
    if key.topic_id.is_zero() { by_name().unwrap_or_default() } else { TopicId(key.topic_id) }
}

fn success_entry(
    context: &RequestContext,
    index: PartitionIndex,
    fetched: FetchResult,
    isolation: Isolation,
) -> PartitionData {
    let records = match fetched.records {
        ReadLocation::Memory(slice) => join_parts(slice),
        ReadLocation::File(range, _) => {
            let principal = context.client.owner().clone();
            let origin = ReadOrigin { owner: fetched.partition.clone(), version: fetched.version, principal };
            Records::Stored(range, origin)
        }
        ReadLocation::Measured(..) | ReadLocation::Cold(_) => {
            unreachable!("disk reads should be completed before the response is built")
        }
    };
    fetched.partition.traffic.add(TrafficKind::BytesOut, records.len() as u64);
    let counts = &context.listener_context().metrics.follower_fetches;
    if fetched.is_from_follower {
        counts.bytes.fetch_add(records.len() as u64, Ordering::Relaxed);
    } else if fetched.preferred_replica.is_some() {
        counts.redirects.fetch_add(1, Ordering::Relaxed);
    }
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
        preferred_read_replica: fetched.preferred_replica.map_or(-1, |node| node.0),
        aborted_transactions: (isolation == Isolation::ReadCommitted).then(|| aborted.collect()),
        records: Some(records),
        ..Default::default()
    }
}

/// Builds a partition's error entry. `records` is empty rather than null, because librdkafka rejects null.
fn error_entry(index: PartitionIndex, error_code: ErrorCode, leader: Option<(NodeId, LeaderEpoch)>) -> PartitionData {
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

fn join_parts(slice: LogSlice) -> Records {
    if let [part] = &slice.parts[..] {
        return part.clone().into();
    }
    let mut joined = BytesMut::with_capacity(slice.size);
    slice.parts.iter().for_each(|part| joined.extend_from_slice(part));
    joined.freeze().into()
}
