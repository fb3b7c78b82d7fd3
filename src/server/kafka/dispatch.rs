//! Routes each request to the handler of its API, like Kafka's `KafkaApis`. `ApiVersions` advertises exactly the APIs
//! listed here. See `api/mod.rs` for how to add one.
//!
//! Produce requests that arrive together are executed as a group before any later request of the connection, even if
//! they must wait for decompression or transaction verification, or need several turns. A client's appends thus happen
//! in request order.

use std::cell::Cell;
use std::future::Future;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use super::api;
use super::api::produce::ProduceGroup;
use super::audit::{Audited, is_recorded, run_recorded};
use super::background::{self, Placement};
use super::client_traffic::TrafficMeter;
use super::lock_time::ConnectionPause;
use super::long_lists::SteppedList;
use super::metrics::ReactorTimes;
use super::request::context::{Client, RequestContext};
use super::sasl::session::SaslSession;
use super::transport::connection::{RequestHandler, read_api_key};
use super::transport::disconnect::DisconnectReason;
use super::transport::response_queue::{ApiResponse, CompletedRequest, ResponseQueue};
use crate::kafka_wire::header::HeaderError;
use crate::kafka_wire::messages::produce::ProduceRequest;
use crate::kafka_wire::{ApiKey, Request, RequestHeader};
use crate::record::check::{INLINE_BUDGET_BYTES, InlineBudget};
use crate::server::plaintext::PlaintextConnection;

/// Declares the handlers. An `immediate` handler returns its response, a `deferred` one returns a future, and a
/// `custom` one chooses between the two. A `change` handler is a deferred one that the audit log records. A `command`
/// handler is one of those that changes metadata, and may be run more than once.
///
/// The next column is the API's [`Placement`], which chooses the thread that runs the handler. A [`SteppedList`]
/// follows if the handler works through a list in steps. If that list is long, the request always runs on the
/// background reactor.
///
/// Produce requests that arrive together are `grouped`, see [`Dispatcher`].
macro_rules! apis {
    (Produce => grouped; $($api:ident => $how:ident $module:ident, $placement:ident $(, $list:expr)?;)*) => {
        /// The supported APIs, ordered by API key.
        pub const SERVED: &[ApiKey] = &[ApiKey::Produce, $(ApiKey::$api,)*];

        #[cfg(test)]
        const HANDLER_KINDS: &[(&str, &str, Placement)] =
            &[$((stringify!($api), stringify!($how), Placement::$placement),)*];

        fn find_placement(api: ApiKey) -> Placement {
            match api {
                $(ApiKey::$api => Placement::$placement,)*
                _ => Placement::Connection,
            }
        }

        /// Returns the list that an API handles in steps, or `None` if its requests need no turn.
        pub(super) fn find_stepped_list(api: ApiKey) -> Option<SteppedList> {
            match api {
                $($(ApiKey::$api => Some($list),)?)*
                _ => None,
            }
        }

        /// Routes any request other than Produce to its handler.
        pub(super) fn route(
            client: Rc<Client>,
            header: RequestHeader,
            body: Bytes,
        ) -> Result<ApiResponse, DisconnectReason> {
            match header.api {
                $(ApiKey::$api => {
                    $how(RequestContext::new(client, header, api::$module::NEEDS), body, api::$module::handle)
                })*
                api => Err(DisconnectReason::UnsupportedApi { api }),
            }
        }
    };
}

apis! {
    Produce => grouped;
    Fetch => custom fetch, Connection;
    ListOffsets => deferred list_offsets, BySize;
    Metadata => deferred metadata, BySize;
    OffsetCommit => change offset_commit, Connection;
    OffsetFetch => deferred offset_fetch, BySize, SteppedList::since(8);
    FindCoordinator => deferred find_coordinator, BySize, SteppedList::since(4).after_bytes(1); // the key type
    JoinGroup => deferred join_group, Connection;
    Heartbeat => deferred heartbeat, Connection;
    LeaveGroup => change leave_group, Connection;
    SyncGroup => deferred sync_group, Connection;
    DescribeGroups => deferred describe_groups, Background, SteppedList::since(0);
    ListGroups => deferred list_groups, Background;
    SaslHandshake => deferred sasl_handshake, Connection;
    ApiVersions => immediate api_versions, Connection;
    CreateTopics => command create_topics, Background;
    DeleteTopics => command delete_topics, Background;
    DeleteRecords => change delete_records, BySize;
    InitProducerId => deferred init_producer_id, Connection;
    OffsetForLeaderEpoch => deferred offset_for_leader_epoch, BySize;
    AddPartitionsToTxn => deferred add_partitions_to_txn, Connection, SteppedList::since(4);
    AddOffsetsToTxn => deferred add_offsets_to_txn, Connection;
    EndTxn => deferred end_txn, Connection;
    WriteTxnMarkers => change write_txn_markers, Connection;
    TxnOffsetCommit => deferred txn_offset_commit, Connection;
    DescribeAcls => immediate describe_acls, Background;
    CreateAcls => command create_acls, Background;
    DeleteAcls => command delete_acls, Background;
    DescribeConfigs => deferred describe_configs, Background, SteppedList::since(0);
    AlterConfigs => command alter_configs, Background;
    AlterReplicaLogDirs => change alter_replica_log_dirs, BySize;
    DescribeLogDirs => deferred describe_log_dirs, Background;
    SaslAuthenticate => deferred sasl_authenticate, Connection;
    CreatePartitions => command create_partitions, Background;
    DeleteGroups => change delete_groups, BySize, SteppedList::since(0);
    ElectLeaders => command elect_leaders, Background;
    IncrementalAlterConfigs => command incremental_alter_configs, Background;
    AlterPartitionReassignments => command alter_partition_reassignments, Background;
    ListPartitionReassignments => immediate list_partition_reassignments, Background;
    OffsetDelete => change offset_delete, BySize;
    DescribeClientQuotas => immediate describe_client_quotas, Background;
    AlterClientQuotas => command alter_client_quotas, Background;
    DescribeUserScramCredentials => immediate describe_user_scram_credentials, Background;
    AlterUserScramCredentials => command alter_user_scram_credentials, Background;
    DescribeQuorum => deferred describe_quorum, Background;
    UpdateFeatures => command update_features, Background;
    DescribeCluster => immediate describe_cluster, Background;
    DescribeProducers => immediate describe_producers, Background;
    UnregisterBroker => command unregister_broker, Background;
    DescribeTransactions => deferred describe_transactions, Background, SteppedList::since(0);
    ListTransactions => deferred list_transactions, Background;
    ConsumerGroupHeartbeat => deferred consumer_group_heartbeat, Connection;
    ConsumerGroupDescribe => deferred consumer_group_describe, Background, SteppedList::since(0);
    ListConfigResources => immediate list_config_resources, Background;
    DescribeTopicPartitions => immediate describe_topic_partitions, Background;
    ShareGroupHeartbeat => deferred share_group_heartbeat, Connection;
    ShareGroupDescribe => deferred share_group_describe, Background, SteppedList::since(0);
    ShareFetch => deferred share_fetch, Connection;
    ShareAcknowledge => deferred share_acknowledge, Connection;
    AddRaftVoter => command add_raft_voter, Background;
    RemoveRaftVoter => command remove_raft_voter, Background;
    StreamsGroupHeartbeat => deferred streams_group_heartbeat, Connection;
    StreamsGroupDescribe => deferred streams_group_describe, Background, SteppedList::since(0);
    DescribeShareGroupOffsets => deferred describe_share_group_offsets, Background, SteppedList::since(0);
    AlterShareGroupOffsets => change alter_share_group_offsets, BySize;
    DeleteShareGroupOffsets => change delete_share_group_offsets, BySize;
}

/// The APIs whose requests may start while earlier ones of their connection are unfinished. Kafka never allows that.
///
/// The client chooses how long such a request waits behind the others. An API may therefore be listed only if, until
/// its first poll, it holds no more than a few numbers for each entry of the request. In particular, it must hold no
/// metadata image, no records and no state of a group, because it would keep them alive after they were replaced.
const PIPELINED: &[ApiKey] = &[
    // The writes of one connection share their wait for replication.
    ApiKey::Produce,
    ApiKey::OffsetCommit,
    ApiKey::AddPartitionsToTxn,
    ApiKey::EndTxn,
    // A member must be able to stay in its group or leave it, even while its JoinGroup or a commit waits.
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    // FindCoordinator ends a waiting fetch (`api/fetch.rs`), so the lookups that precede it must not hold it back.
    ApiKey::FindCoordinator,
    ApiKey::Metadata,
    ApiKey::ListOffsets,
    ApiKey::OffsetForLeaderEpoch,
];

/// The request handler of one client connection.
pub(crate) struct Dispatcher {
    client: Rc<Client>,
    /// The produce requests collected for execution as one group.
    produces: Vec<(RequestContext, ProduceRequest)>,
    /// The task that decompresses and verifies produce requests, or that waits for their next turn. Until it ends,
    /// the following request waits in `next`.
    preparing: Option<LocalBoxFuture<'static, ProduceGroup>>,
    next: Option<DecodedRequest>,
    /// The decompression work that this connection has done on the reactor since its task last woke up.
    inline_work: Cell<usize>,
    times: ReactorTimes,
    traffic: TrafficMeter,
    stalled: StallDetector,
    pause: ConnectionPause,
    /// Signals that the Kafka port has started to close.
    closing: watch::Receiver<()>,
    /// Set if the client uses a `PLAINTEXT` listener without TLS.
    pub plaintext: Option<PlaintextConnection>,
}

/// A decoding result: either the header and body of a non-Produce request, or the reason to disconnect.
type DecodedRequest = Result<(RequestHeader, Bytes), DisconnectReason>;

impl Dispatcher {
    pub fn new(client: Rc<Client>, times: ReactorTimes, closing: watch::Receiver<()>) -> Self {
        Self {
            traffic: client.listener_context.metrics.clients.meter(client.address.ip()),
            client,
            produces: Vec::new(),
            preparing: None,
            next: None,
            inline_work: Cell::new(0),
            times,
            stalled: StallDetector::Idle,
            pause: ConnectionPause::default(),
            closing,
            plaintext: None,
        }
    }

    /// Executes the collected produce requests, or starts preparing them if they need decompression or verification.
    fn flush_produces(&mut self, responses: &mut ResponseQueue) -> Result<(), DisconnectReason> {
        let mut budget = InlineBudget::default();
        let Some(group) = ProduceGroup::validate(std::mem::take(&mut self.produces), &mut budget) else {
            return Ok(());
        };
        self.inline_work.set(self.inline_work.get() + budget.spent());

        // Each group has its own budget, and a client can pipeline any number of groups. The reactor's other
        // connections therefore get a turn once the groups together have done the work of one budget.
        if self.inline_work.get() >= INLINE_BUDGET_BYTES {
            self.preparing = Some(Box::pin(async move {
                yield_now().await;
                group.prepare().await
            }));
        } else if group.needs_prepare() {
            self.preparing = Some(Box::pin(group.prepare()));
        } else {
            self.append(group, responses)?;
        }
        Ok(())
    }

    /// Appends the batches of a group and queues its responses. If that takes more than a time slice, the rest waits
    /// in `preparing` until the reactor has run its other tasks.
    fn append(&mut self, mut group: ProduceGroup, responses: &mut ResponseQueue) -> Result<(), DisconnectReason> {
        if group.append_for_slice() {
            return group.respond(responses);
        }
        self.preparing = Some(Box::pin(async move {
            yield_now().await;
            group
        }));
        Ok(())
    }

    /// Fails once an EndTxn request was refused as possibly late. See `api/end_txn.rs`.
    fn check_no_late_request(&self) -> Result<(), DisconnectReason> {
        if self.client.has_late_request.get() { Err(DisconnectReason::LateEndTxn) } else { Ok(()) }
    }

    fn dispatch(&self, decoded: DecodedRequest) -> Result<ApiResponse, DisconnectReason> {
        self.check_no_late_request()?;
        match decoded {
            Ok((header, body)) => {
                self.client
                    .coordinator_lookups
                    .update(|count| count + u64::from(header.api == ApiKey::FindCoordinator));
                let has_long_list = find_stepped_list(header.api).is_some_and(|list| list.is_long(&header, &body));
                if has_long_list || find_placement(header.api).is_background(body.len()) {
                    Ok(background::defer(self.client.clone(), header, body, has_long_list))
                } else {
                    route(self.client.clone(), header, body)
                }
            }
            Err(DisconnectReason::Header(HeaderError::UnsupportedVersion {
                api: ApiKey::ApiVersions,
                correlation_id,
                ..
            })) => {
                let (header, response) = api::api_versions::unsupported_version(correlation_id);
                let client = self.client.clone();
                let needs = api::api_versions::NEEDS;
                Ok(ApiResponse::Ready(RequestContext::new(client, header, needs).encode(&response)?))
            }
            Err(error) => Err(error),
        }
    }
}

impl RequestHandler for Dispatcher {
    /// Collects a produce request for batching. Any other request runs after the collected produce requests.
    fn handle(&mut self, frame: Bytes, responses: &mut ResponseQueue) -> Result<(), DisconnectReason> {
        self.client.check_login()?;
        if let Some(session) = &self.client.sasl {
            session.check(&self.client.listener_context, responses)?;
        }
        self.traffic.on_request(self.client.principal(), &frame);
        if let Some(plaintext) = &mut self.plaintext {
            plaintext.on_request(&frame);
        }
        let decoded = match RequestHeader::decode(frame) {
            Ok((header, body)) if header.api == ApiKey::Produce => {
                let mut context = RequestContext::new(self.client.clone(), header, api::produce::NEEDS);
                match context.decode::<ProduceRequest>(body) {
                    Ok(request) => {
                        self.produces.push((context, request));
                        return Ok(());
                    }
                    Err(reason) => Err(reason),
                }
            }
            other => other.inspect(|(header, _)| self.stalled.on_request(header)).map_err(DisconnectReason::from),
        };
        self.flush_produces(responses)?; // earlier produce requests must run even if this request is invalid
        if self.is_busy() {
            self.next = Some(decoded);
        } else {
            responses.push(self.dispatch(decoded)?);
        }
        Ok(())
    }

    fn flush(&mut self, responses: &mut ResponseQueue, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        // A client that changes its own password must still learn the result. It cannot start another change, because
        // `handle` and `RequestContext::submit` check the login too.
        if let Err(reason) = self.client.check_login()
            && !responses.apis().eq([ApiKey::AlterUserScramCredentials.number()])
        {
            return Err(reason);
        }
        if let Some(session) = &self.client.sasl {
            session.poll_check(&self.client.listener_context, responses, cx)?;
        }
        self.flush_produces(responses)?;
        if self.preparing.is_none() {
            return Ok(());
        }

        // A group that needs another turn returns to `preparing`. Only a poll of that future schedules the turn.
        while let Some(preparing) = &mut self.preparing {
            let Poll::Ready(group) = preparing.as_mut().poll(cx) else { return Ok(()) };
            self.preparing = None;
            self.append(group, responses)?;
        }
        if let Some(decoded) = self.next.take() {
            responses.push(self.dispatch(decoded)?);
        }
        Ok(())
    }

    fn is_busy(&self) -> bool {
        self.preparing.is_some()
            || self.client.has_unstarted_request.get()
            || self.client.sasl.as_ref().is_some_and(SaslSession::has_failed)
    }

    fn has_exclusive_request(&self) -> bool {
        self.client.has_background_request.get()
    }

    fn is_pipelined(&self, api: i16) -> bool {
        PIPELINED.iter().any(|pipelined| pipelined.number() == api)
    }

    fn admit(&mut self, frame: &Bytes) -> Result<bool, DisconnectReason> {
        // The pause comes first, because the throttle charges a request when it admits it.
        let lock_time = &self.client.listener_context.lock_time;
        if let Some(end) = lock_time.find_frame_pause_end(self.client.owner(), read_api_key(frame), frame) {
            self.pause.start(end);
            return Ok(false);
        }
        self.client.throttle.admit(self.client.principal(), frame)
    }

    fn is_muted(&self) -> bool {
        self.pause.is_active() || self.client.throttle.is_muted()
    }

    fn on_resume(&self) {
        self.inline_work.set(0);
        self.client.throttle.resume();
    }

    fn on_suspend(&self, cx: &mut Context<'_>) {
        self.pause.poll(cx);
        self.client.throttle.suspend(cx);
        self.traffic.set_throttled(self.client.throttle.is_muted());
    }

    fn is_closing(&self) -> bool {
        self.closing.has_changed().is_ok_and(|has_changed| has_changed)
    }

    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        self.check_no_late_request()?;
        let is_stalled =
            self.stalled.poll(cx) && self.client.listener_context.raw_broker().peers().may_have_stale_coordinators();
        if is_stalled { Err(DisconnectReason::StalledProducer) } else { Ok(()) }
    }

    fn on_responses(&mut self, requests: impl Iterator<Item = CompletedRequest>, bytes: usize, now: Instant) {
        self.traffic.on_response(bytes);
        self.times.record_completed(requests, now);
    }
}

fn immediate<R: Request>(
    context: RequestContext,
    body: Bytes,
    handle: impl FnOnce(&RequestContext, R) -> R::Response,
) -> Result<ApiResponse, DisconnectReason> {
    let request = R::decode(context.version(), body)?;
    Ok(ApiResponse::Ready(context.encode(&handle(&context, request))?))
}

/// Starts a handler that may wait, and charges the memory that it holds until it ends (`transport/memory_meter.rs`).
fn deferred<R: Request, F: Future<Output = R::Response> + 'static>(
    mut context: RequestContext,
    body: Bytes,
    handle: impl FnOnce(Rc<RequestContext>, R) -> F,
) -> Result<ApiResponse, DisconnectReason> {
    let before = context.allocated_bytes();
    let request = context.decode::<R>(body)?;
    let mut meter = context.start_meter();
    let context = Rc::new(context);
    let handler = handle(context.clone(), request);

    // The first poll comes only when all earlier requests of the connection have ended, which the client can delay.
    meter.add(&context.client.memory, context.allocated_bytes() - before)?;
    Ok(ApiResponse::Deferred(Box::pin(async move {
        let handler = pin!(handler);
        let response = meter.run(&context.client.memory, || context.allocated_bytes(), handler).await?;
        context.encode(&response)
    })))
}

fn change<R: Audited, F: Future<Output = R::Response> + 'static>(
    context: RequestContext,
    body: Bytes,
    handle: impl FnOnce(Rc<RequestContext>, R) -> F + 'static,
) -> Result<ApiResponse, DisconnectReason> {
    let request_bytes = body.len() as u64;
    deferred(context, body, |context, request: R| {
        if is_recorded(&context, &request) {
            run_recorded(context, request, request_bytes, handle).left_future()
        } else {
            handle(context, request).right_future()
        }
    })
}

fn command<R: Audited, F: Future<Output = R::Response> + 'static>(
    context: RequestContext,
    body: Bytes,
    handle: impl Fn(Rc<RequestContext>, R) -> F + 'static,
) -> Result<ApiResponse, DisconnectReason> {
    change(
        context,
        body,
        move |context, request: R| async move { context.run_with_current_acls(request, handle).await },
    )
}

fn custom<R: Request>(
    context: RequestContext,
    body: Bytes,
    handle: impl FnOnce(RequestContext, R) -> Result<ApiResponse, DisconnectReason>,
) -> Result<ApiResponse, DisconnectReason> {
    let request = R::decode(context.version(), body)?;
    handle(context, request)
}

/// How long a producer may take to commit offsets before it counts as stalled. A normal commit is far quicker.
const STALL_TIMEOUT: Duration = Duration::from_millis(400);

/// Detects a librdkafka producer that hangs while it commits offsets in a transaction.
///
/// After AddOffsetsToTxn, the producer sends its offsets to its cached group coordinator. If that broker is down, the
/// producer looks up the new one only when a connection attempt fails or any of its connections opens or closes. Once
/// it stops reconnecting, it hangs (seen in librdkafka 2.12 and 2.16). To trigger a lookup, the transaction
/// coordinator's broker closes the producer's connection, which every client must tolerate. It does so only if no
/// request is in flight and a broker was lost recently.
pub(crate) enum StallDetector {
    Idle,
    /// The producer has sent AddOffsetsToTxn.
    AddingOffsets,
    /// The producer has received the AddOffsetsToTxn response, but has not ended the transaction yet.
    CommittingOffsets(Pin<Box<Sleep>>),
}

impl StallDetector {
    pub fn on_request(&mut self, header: &RequestHeader) {
        match header.api {
            // Only librdkafka sends AddOffsetsToTxn v0, so this ignores all other clients.
            ApiKey::AddOffsetsToTxn if header.version == 0 => *self = Self::AddingOffsets,
            ApiKey::EndTxn | ApiKey::InitProducerId => *self = Self::Idle,
            _ => {}
        }
    }

    /// Returns `true` once when the producer's offset commit has taken too long. Call only with no request in flight.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        if matches!(self, Self::AddingOffsets) {
            *self = Self::CommittingOffsets(Box::pin(sleep(STALL_TIMEOUT)));
        }
        let Self::CommittingOffsets(timer) = self else { return false };
        let is_expired = timer.as_mut().poll(cx).is_ready();
        if is_expired {
            *self = Self::Idle;
        }
        is_expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The APIs that applications use to log in, produce, consume and coordinate. The audit log leaves them out.
    const ORDINARY: &str = "Fetch Metadata OffsetFetch FindCoordinator JoinGroup Heartbeat SyncGroup SaslHandshake \
        ApiVersions InitProducerId OffsetForLeaderEpoch AddPartitionsToTxn AddOffsetsToTxn EndTxn TxnOffsetCommit \
        SaslAuthenticate ConsumerGroupHeartbeat ShareGroupHeartbeat ShareFetch ShareAcknowledge StreamsGroupHeartbeat";

    #[test]
    fn every_api_is_audited_or_known_to_make_no_administrative_change() {
        for (api, kind, _) in HANDLER_KINDS {
            let only_describes = api.starts_with("List") || api.contains("Describe");
            let is_exempt = only_describes || ORDINARY.split(' ').any(|name| name == *api);
            assert_eq!(["change", "command"].contains(kind), !is_exempt, "{api} has a handler of the kind {kind}");
        }
    }

    /// The APIs that use the state of their connection, or on whose speed applications depend.
    const NEVER_MOVED: &str = "Fetch OffsetCommit JoinGroup Heartbeat LeaveGroup SyncGroup SaslHandshake ApiVersions \
        InitProducerId AddPartitionsToTxn AddOffsetsToTxn EndTxn WriteTxnMarkers TxnOffsetCommit SaslAuthenticate \
        ConsumerGroupHeartbeat ShareGroupHeartbeat ShareFetch ShareAcknowledge StreamsGroupHeartbeat";

    /// The APIs whose cost is usually small, and that do not use the state of their connection.
    const MOVED_IF_LARGE: &str = "ListOffsets Metadata OffsetFetch FindCoordinator DeleteRecords OffsetForLeaderEpoch \
        AlterReplicaLogDirs DeleteGroups OffsetDelete AlterShareGroupOffsets DeleteShareGroupOffsets";

    #[test]
    fn every_api_runs_in_the_background_or_is_known_to_need_a_data_reactor() {
        for (api, kind, placement) in HANDLER_KINDS {
            let is_in = |names: &str| names.split(' ').any(|name| name == *api);
            let expected = if is_in(NEVER_MOVED) {
                Placement::Connection
            } else if is_in(MOVED_IF_LARGE) {
                Placement::BySize
            } else {
                let is_for_tools = *kind == "command" || api.starts_with("List") || api.contains("Describe");
                assert!(is_for_tools, "{api} has not been classified");
                Placement::Background
            };
            assert_eq!(*placement, expected, "{api}");
        }
    }
}
