//! Two mock Kafka brokers that share the log of a single partition and inject scripted failures.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf, duplex, split};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use crate::base::clock::{WallClock, WallMillis};
use crate::base::executor::{BoxFuture, Executor, FailureSignal, Reactor, Task, Worker};
use crate::base::ids::{LeaderEpoch, Offset, Uuid};
use crate::base::network::{ByteStream, Connection, DetachedStream, Listener, Network};
use crate::client::ClientRuntime;
use crate::kafka_wire::frame::next_frame;
use crate::kafka_wire::messages::api_versions::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
use crate::kafka_wire::messages::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
use crate::kafka_wire::messages::init_producer_id::InitProducerIdResponse;
use crate::kafka_wire::messages::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use crate::kafka_wire::messages::metadata::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use crate::kafka_wire::messages::produce::{
    LeaderIdAndEpoch, PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use crate::kafka_wire::{ApiKey, ErrorCode, Frame, Message, Request, RequestHeader, Text, Writer};
use crate::record::Batch;

pub(crate) const TOPIC: Text = Text::from_static("orders");
pub(crate) const TOPIC_ID: Uuid = Uuid([7; 16]);
const MAX_BYTES: usize = 1 << 20;
const MAX_PIPELINED: usize = 64;

/// What a mock broker does with a produce request. By default, it writes the batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ProduceAction {
    Write,
    /// Writes the batch, but closes the connection before responding.
    DropResponse,
    Reject(ErrorCode),
    /// Makes the given broker the leader, and rejects the request with an error that names the new leader.
    MoveLeader(i32),
    /// Neither writes the batch nor responds.
    Hang,
}

/// A received produce request: the broker id, producer epoch, base sequence and record count.
pub(super) type ReceivedProduce = (i32, i16, i32, i32);

#[derive(Clone)]
pub(crate) struct MockBrokers(Arc<MockInner>);

struct MockInner {
    state: Mutex<MockState>,
    changed: Notify,
}

/// A batch's base sequence, record count and base offset.
type CachedBatch = (i32, i32, i64);

struct MockState {
    topic_id: Uuid,
    leader: i32,
    epoch: i32,
    stopped: BTreeSet<i32>,
    unreachable: BTreeSet<i32>,
    log: Vec<Batch>,
    /// The number of partitions that the topic appears to have. All of them show the same log.
    partition_count: i32,
    /// The epoch and last five batches of the producer. The mock supports only one producer.
    producer: Option<(i16, VecDeque<CachedBatch>)>,
    script: VecDeque<ProduceAction>,
    are_responses_held: bool,
    produces: Vec<ReceivedProduce>,
    metadata_requests: usize,
}

impl MockBrokers {
    pub(crate) fn new() -> Self {
        let state = MockState {
            topic_id: TOPIC_ID,
            leader: 1,
            epoch: 0,
            stopped: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            log: Vec::new(),
            partition_count: 1,
            producer: None,
            script: VecDeque::new(),
            are_responses_held: false,
            produces: Vec::new(),
            metadata_requests: 0,
        };
        Self(Arc::new(MockInner { state: Mutex::new(state), changed: Notify::new() }))
    }

    pub(crate) fn runtime(&self) -> ClientRuntime {
        let executor = Arc::new(TestExecutor::default());
        ClientRuntime {
            network: Arc::new(self.clone()),
            executor,
            clock: Arc::new(FixedClock),
            security: Default::default(),
            response_memory: None,
        }
    }

    pub(super) fn script(&self, actions: impl IntoIterator<Item = ProduceAction>) {
        self.change(|state| state.script.extend(actions));
    }

    /// Delays produce responses until `release_responses` is called. The requests are still processed.
    pub(super) fn hold_responses(&self) {
        self.change(|state| state.are_responses_held = true);
    }

    pub(super) fn release_responses(&self) {
        self.change(|state| state.are_responses_held = false);
    }

    pub(super) fn set_leader(&self, broker: i32) {
        self.change(|state| state.set_leader(broker));
    }

    pub(crate) fn set_epoch(&self, epoch: i32) {
        self.change(|state| state.epoch = epoch);
    }

    pub(super) fn set_partition_count(&self, count: i32) {
        self.change(|state| state.partition_count = count);
    }

    /// Replaces the topic with another one that has the same name, and holds `batches` copies of the first batch.
    pub(super) fn replace_topic(&self, batches: usize) {
        self.change(|state| {
            state.topic_id = Uuid([8; 16]);
            let first = std::mem::take(&mut state.log).swap_remove(0);
            for _ in 0..batches {
                let mut batch = first.clone();
                batch.assign(Offset(state.end()), LeaderEpoch(state.epoch));
                state.log.push(batch);
            }
        });
    }

    /// Stops a broker, which closes its connections and accepts no new ones.
    pub(crate) fn stop(&self, broker: i32) {
        self.change(|state| {
            state.stopped.insert(broker);
        });
    }

    /// Makes all attempts to connect to a broker wait forever.
    pub(super) fn cut_off(&self, broker: i32) {
        self.state().unreachable.insert(broker);
    }

    /// Returns the record values in the log, in order.
    pub(super) fn log(&self) -> Vec<String> {
        let state = self.state();
        let records = state.log.iter().flat_map(|batch| batch.records().unwrap());
        records.map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap()).collect()
    }

    pub(super) fn produce_requests(&self) -> Vec<ReceivedProduce> {
        self.state().produces.clone()
    }

    pub(super) fn metadata_requests(&self) -> usize {
        self.state().metadata_requests
    }

    /// Waits until `condition` holds. Panics after 60 seconds.
    pub(super) async fn wait_until(&self, condition: impl Fn() -> bool) {
        let result = timeout(Duration::from_secs(60), self.wait_forever_until(condition)).await;
        result.expect("timed out waiting for the condition");
    }

    async fn wait_forever_until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.0.changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }

    fn state(&self) -> MutexGuard<'_, MockState> {
        self.0.state.lock().unwrap()
    }

    fn change<T>(&self, change: impl FnOnce(&mut MockState) -> T) -> T {
        let changed = change(&mut self.state());
        self.0.changed.notify_waiters();
        changed
    }

    /// Serves one connection until it breaks or the broker is stopped.
    async fn serve(self, broker: i32, stream: DuplexStream) {
        let (from, to) = split(stream);
        let (responses, receiver) = mpsc::channel(MAX_PIPELINED);
        tokio::select! {
            biased;
            () = self.wait_forever_until(|| self.state().stopped.contains(&broker)) => {}
            () = self.transmit(to, receiver) => {}
            () = self.receive(broker, from, responses) => {}
        }
    }

    /// Reads and handles requests in order.
    async fn receive(
        &self,
        broker: i32,
        mut from: impl AsyncRead + Unpin,
        responses: mpsc::Sender<Option<(ApiKey, Frame)>>,
    ) {
        let mut received = BytesMut::new();
        loop {
            while let Some(frame) = next_frame(&mut received, MAX_BYTES).unwrap() {
                if responses.send(self.handle(broker, frame).await).await.is_err() {
                    return;
                }
            }
            if matches!(from.read_buf(&mut received).await, Ok(0) | Err(_)) {
                return;
            }
        }
    }

    /// Writes responses to the client. Stops at the first response that is scripted to be dropped.
    async fn transmit(&self, mut to: impl AsyncWrite + Unpin, mut responses: mpsc::Receiver<Option<(ApiKey, Frame)>>) {
        while let Some(Some((api, response))) = responses.recv().await {
            self.wait_forever_until(|| api != ApiKey::Produce || !self.state().are_responses_held).await;
            for segment in response.segments() {
                if to.write_all(segment.bytes()).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Handles a request. Returns `None` if the connection should be closed instead.
    async fn handle(&self, broker: i32, frame: Bytes) -> Option<(ApiKey, Frame)> {
        let (header, body) = RequestHeader::decode(frame).unwrap();
        let response = match header.api {
            ApiKey::ApiVersions => encode_response::<ApiVersionsRequest>(&header, &versions()),
            ApiKey::Metadata => {
                let response = self.change(|state| {
                    state.metadata_requests += 1;
                    state.metadata()
                });
                Frame::response(&mut Writer::new(), &header, &response).ok()
            }
            ApiKey::InitProducerId => {
                let response = InitProducerIdResponse { producer_id: 1000, ..Default::default() };
                Frame::response(&mut Writer::new(), &header, &response).ok()
            }
            ApiKey::ListOffsets => {
                // Every lookup returns the end of the log, which is enough for a reader that starts there.
                let part = ListOffsetsPartitionResponse { offset: self.state().end(), ..Default::default() };
                let topic = ListOffsetsTopicResponse { name: TOPIC, partitions: vec![part], ..Default::default() };
                let response = ListOffsetsResponse { topics: vec![topic], ..Default::default() };
                Frame::response(&mut Writer::new(), &header, &response).ok()
            }
            ApiKey::Produce => {
                let request = ProduceRequest::decode(header.version, body).unwrap();
                encode_response::<ProduceRequest>(&header, &self.produce(broker, &request).await?)
            }
            ApiKey::Fetch => {
                let request = FetchRequest::decode(header.version, body).unwrap();
                encode_response::<FetchRequest>(&header, &self.fetch(broker, &request).await)
            }
            api => panic!("the mock broker does not support {api}"),
        };
        response.map(|response| (header.api, response))
    }

    async fn produce(&self, broker: i32, request: &ProduceRequest) -> Option<ProduceResponse> {
        let part = &request.topic_data[0].partition_data[0];
        let batch = Batch::split_from(&mut part.records.as_ref().unwrap().bytes().clone()).unwrap();
        batch.verify().unwrap();
        let (action, response) = self.change(|state| {
            let header = batch.header();
            state.produces.push((broker, header.producer_epoch.0, header.base_sequence, header.count));
            let action = state.script.pop_front().unwrap_or(ProduceAction::Write);
            (action, state.produce(broker, action, batch))
        });
        if action == ProduceAction::Hang {
            std::future::pending::<()>().await;
        }
        (action != ProduceAction::DropResponse).then_some(response)
    }

    /// Reads only the first partition of the request, as if its records had filled the response.
    async fn fetch(&self, broker: i32, request: &FetchRequest) -> FetchResponse {
        let requested = &request.topics[0].partitions;
        let from = Offset(requested[0].fetch_offset);
        let wait = Duration::from_millis(request.max_wait_ms as u64);
        let has_data = self.wait_forever_until(|| self.state().leader != broker || self.state().end() != from.0);
        let _ = timeout(wait, has_data).await; // respond without records on timeout

        let mut response = self.state().fetch(broker, from);
        let parts = &mut response.responses[0].partitions;
        parts[0].partition_index = requested[0].partition;
        for other in &requested[1..] {
            parts.push(PartitionData { partition_index: other.partition, ..Default::default() });
        }
        response
    }
}

impl MockState {
    fn set_leader(&mut self, broker: i32) {
        self.leader = broker;
        self.epoch += 1;
    }

    fn end(&self) -> i64 {
        self.log.last().map_or(0, |batch| batch.header().next_offset().0)
    }

    fn metadata(&self) -> MetadataResponse {
        let brokers = [1, 2].into_iter().filter(|broker| !self.stopped.contains(broker));
        let host = |node_id: i32| Text::from(format!("b{node_id}"));
        let broker =
            |node_id| MetadataResponseBroker { node_id, host: host(node_id), port: 9092, ..Default::default() };
        let leader_id = if self.stopped.contains(&self.leader) { -1 } else { self.leader };
        let partition = |partition_index| MetadataResponsePartition {
            partition_index,
            leader_id,
            leader_epoch: self.epoch,
            replica_nodes: vec![1, 2],
            ..Default::default()
        };
        let partitions = (0..self.partition_count).map(partition).collect();
        let topic =
            MetadataResponseTopic { name: Some(TOPIC), topic_id: self.topic_id, partitions, ..Default::default() };
        MetadataResponse { brokers: brokers.map(broker).collect(), topics: vec![topic], ..Default::default() }
    }

    fn produce(&mut self, broker: i32, action: ProduceAction, batch: Batch) -> ProduceResponse {
        let result = match action {
            ProduceAction::Reject(code) => Err(code),
            ProduceAction::MoveLeader(other) => {
                self.set_leader(other);
                Err(ErrorCode::NotLeaderOrFollower)
            }
            ProduceAction::Hang => Err(ErrorCode::RequestTimedOut),
            ProduceAction::Write | ProduceAction::DropResponse if self.leader != broker => {
                Err(ErrorCode::NotLeaderOrFollower)
            }
            ProduceAction::Write | ProduceAction::DropResponse => self.write(batch),
        };
        let mut part = PartitionProduceResponse::default();
        match result {
            Ok(base) => part.base_offset = base,
            Err(code) => part.error_code = code,
        }
        if result == Err(ErrorCode::NotLeaderOrFollower) {
            part.current_leader =
                LeaderIdAndEpoch { leader_id: self.leader, leader_epoch: self.epoch, ..Default::default() };
        }
        let topic =
            TopicProduceResponse { topic_id: self.topic_id, partition_responses: vec![part], ..Default::default() };
        ProduceResponse { responses: vec![topic], ..Default::default() }
    }

    /// Appends a batch, with Kafka's sequence checks: a duplicate returns its original offset, a new epoch must start
    /// at sequence 0, and an unknown producer may start at any sequence.
    fn write(&mut self, mut batch: Batch) -> Result<i64, ErrorCode> {
        const CACHED_BATCHES: usize = 5;
        let header = *batch.header();
        let base = self.end();
        let (epoch, batches) = self.producer.get_or_insert_with(|| (header.producer_epoch.0, VecDeque::new()));
        if header.producer_epoch.0 > *epoch {
            (*epoch, *batches) = (header.producer_epoch.0, VecDeque::new());
            if header.base_sequence != 0 {
                return Err(ErrorCode::OutOfOrderSequenceNumber);
            }
        }
        if header.producer_epoch.0 < *epoch {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        if let Some((.., known)) = batches.iter().find(|(first, ..)| *first == header.base_sequence) {
            return Ok(*known);
        }
        if batches.back().is_some_and(|(first, count, _)| first + count != header.base_sequence) {
            return Err(ErrorCode::OutOfOrderSequenceNumber);
        }
        batches.push_back((header.base_sequence, header.count, base));
        if batches.len() > CACHED_BATCHES {
            batches.pop_front();
        }
        batch.assign(Offset(base), LeaderEpoch(self.epoch));
        self.log.push(batch);
        Ok(base)
    }

    fn fetch(&self, broker: i32, from: Offset) -> FetchResponse {
        let mut part = PartitionData { high_watermark: self.end(), ..Default::default() };
        if self.leader != broker {
            part.error_code = ErrorCode::NotLeaderOrFollower;
        } else if from.0 > self.end() {
            part.error_code = ErrorCode::OffsetOutOfRange;
        } else {
            let batches = self.log.iter().filter(|batch| batch.header().next_offset() > from);
            let bytes: Vec<u8> = batches.flat_map(|batch| batch.parts()).flatten().copied().collect();
            part.records = Some(bytes.into());
        }
        let topic = FetchableTopicResponse { topic_id: self.topic_id, partitions: vec![part], ..Default::default() };
        FetchResponse { responses: vec![topic], ..Default::default() }
    }
}

fn encode_response<R: Request>(header: &RequestHeader, response: &R::Response) -> Option<Frame> {
    Frame::response(&mut Writer::new(), header, response).ok()
}

fn versions() -> ApiVersionsResponse {
    let entry = |api: &ApiKey| ApiVersion {
        api_key: api.number(),
        min_version: api.entry().versions.first,
        max_version: api.entry().versions.last,
        ..Default::default()
    };
    ApiVersionsResponse { api_keys: ApiKey::ALL.iter().map(entry).collect(), ..Default::default() }
}

impl Network for MockBrokers {
    fn listen<'a>(&'a self, _at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        unreachable!("the client never listens")
    }

    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        let broker: i32 = to.trim_start_matches('b').trim_end_matches(":9092").parse().unwrap();
        Box::pin(async move {
            self.wait_forever_until(|| !self.state().unreachable.contains(&broker)).await;
            if self.state().stopped.contains(&broker) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (ours, theirs) = duplex(MAX_BYTES);
            #[allow(clippy::disallowed_methods, reason = "a mock broker's task ends with its connection")]
            drop(tokio::spawn(self.clone().serve(broker, theirs)));
            Ok(Box::new(Pipe(ours)) as Connection)
        })
    }
}

#[derive(Default)]
struct TestExecutor(FailureSignal);

impl Executor for TestExecutor {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        #[allow(clippy::disallowed_methods, reason = "this is the tests' `Executor` implementation")]
        Task::new(tokio::spawn(self.0.catch_panic(name, future)))
    }

    fn worker(&self, _name: &'static str) -> Arc<dyn Worker> {
        unreachable!("the client has no blocking work")
    }

    fn cores(&self) -> usize {
        1
    }

    fn reactor(&self, _name: &'static str) -> Arc<dyn Reactor> {
        unreachable!("the client does not use reactors")
    }

    fn failure(&self) -> &FailureSignal {
        &self.0
    }
}

struct FixedClock;

impl WallClock for FixedClock {
    fn now(&self) -> WallMillis {
        WallMillis(1_000_000)
    }
}

pub(crate) struct Pipe(pub(crate) DuplexStream);

impl ByteStream for Pipe {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::LOCALHOST, 9092).into())
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.peer_addr()
    }

    fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        unreachable!("the client never moves a connection to another runtime")
    }
}

impl AsyncRead for Pipe {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
