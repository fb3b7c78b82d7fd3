//! Tests a broker against mock controllers: how it applies streamed metadata and handles lost command responses.

mod heartbeats;
mod lost_replies;

use std::collections::VecDeque;
use std::future::{pending, ready};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::ThreadId;
use std::time::Duration;

use dohle::base::World;
use dohle::base::clock::WallMillis;
use dohle::base::executor::{BoxFuture, Executor, FailureSignal, Job, Reactor, Task, Worker};
use dohle::base::ids::{
    BrokerEpoch, ControllerEpoch, DirectoryId, MetadataIndex, NodeId, PartitionIndex, TopicId, Uuid,
};
use dohle::broker::{BrokerIdentity, ControllerLink, PreviousRun, RunningBroker, SubmitError};
use dohle::config::{ResolvedConfig, Roles};
use dohle::controller::codec::{decode_command, encode_rejection, encode_reply};
use dohle::controller::{
    AlterPartitions, AlteredPartition, Command, DeleteTopics, DeletedTopic, Rejection, RejectionCode, Reply,
    TopicNameOrId,
};
use dohle::grpc::peer::KafkaRequest;
use dohle::grpc::{ResponseStream, Streaming, controller as proto};
use dohle::kafka_wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use dohle::kafka_wire::{ApiKey, RequestHeader, Writer};
use dohle::log::DirMeta;
use dohle::metadata::partitions::{Partition, PartitionState};
use dohle::metadata::record::{FeatureLevel, MetadataBatch, MetadataHeader, RecordOrigin};
use dohle::metadata::{Image, MetadataRecord, codec};
use dohle::quorum::SetOnce;
use dohle::server::kafka::PeerRequestHandler;
use dohle::server::peer_port::{PeerPort, PeerServices};
use futures_util::{StreamExt, stream};
use proto::controller_server::{Controller, ControllerServer};
use proto::feed_frame::Frame;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Server;
use tonic::{Code, Request, Response, Status};

use crate::controller::{CLUSTER, IDENTITY, TestController, create_topics, registration};
use crate::process::TIMEOUT;

/// The frames that a mock controller sends on one metadata stream.
#[derive(Clone)]
struct Script {
    frames: Vec<Frame>,
    /// Whether the stream ends after `frames`. Otherwise, the last frame repeats forever.
    disconnects: bool,
}

/// A queue that the mock controllers share. Each element lists the frames to send on one metadata stream. A controller
/// takes the next element when the broker opens a stream.
type Scripts = Arc<Mutex<VecDeque<Script>>>;

/// A function that produces a mock controller's reply to a command.
type CommandHandler = Arc<dyn Fn(Command) -> BoxFuture<'static, Result<proto::SubmitReply, Status>> + Send + Sync>;

/// Like [`CommandHandler`], for tests that need the command's id.
type RequestHandler =
    Arc<dyn Fn(proto::SubmitRequest) -> BoxFuture<'static, Result<proto::SubmitReply, Status>> + Send + Sync>;

fn by_command(on_command: CommandHandler) -> RequestHandler {
    Arc::new(move |request: proto::SubmitRequest| on_command(decode_command(request.command).unwrap()))
}

/// A mock controller that sends predefined frames on each metadata stream that a broker opens. Once a list of frames
/// leaves its stream open, all later streams get that same list.
struct MockController {
    scripts: Scripts,
    current: Mutex<Option<Script>>,
    on_request: RequestHandler,
    /// Notified of each heartbeat.
    heartbeats: watch::Sender<()>,
}

impl Controller for MockController {
    async fn feed(&self, _: Request<proto::FeedRequest>) -> Result<Response<ResponseStream<proto::FeedFrame>>, Status> {
        let mut current = self.current.lock().unwrap();
        let script = match current.clone() {
            Some(script) => script,
            None => {
                self.scripts.lock().unwrap().pop_front().ok_or_else(|| Status::unavailable("no scripts are left"))?
            }
        };
        *current = (!script.disconnects).then(|| script.clone());
        let to_item = |frame| Ok(proto::FeedFrame { frame: Some(frame) });
        let last = script.frames.last().cloned();
        let frames = stream::iter(script.frames).map(to_item);
        if script.disconnects {
            return Ok(Response::new(Box::pin(frames)));
        }
        let repeated = stream::unfold(tokio::time::interval(Duration::from_millis(100)), move |mut ticks| {
            let frame = last.clone().unwrap();
            async move {
                ticks.tick().await;
                Some((to_item(frame), ticks))
            }
        });
        Ok(Response::new(Box::pin(frames.chain(repeated))))
    }

    async fn submit(&self, request: Request<proto::SubmitRequest>) -> Result<Response<proto::SubmitReply>, Status> {
        (self.on_request)(request.into_inner()).await.map(Response::new)
    }

    async fn apply(&self, _: Request<proto::JoinQuorumRequest>) -> Result<Response<proto::JoinQuorumReply>, Status> {
        Err(Status::unimplemented("not supported by the mock controller"))
    }

    async fn describe(&self, _: Request<proto::DescribeRequest>) -> Result<Response<proto::DescribeReply>, Status> {
        Err(Status::unavailable("not supported by the mock controller"))
    }

    async fn session(
        &self,
        request: Request<Streaming<proto::SessionRequest>>,
    ) -> Result<Response<ResponseStream<proto::SessionReply>>, Status> {
        let heartbeats = self.heartbeats.clone();
        let replies = request.into_inner().map(move |received| {
            if matches!(received?.message, Some(proto::session_request::Message::Heartbeat(_))) {
                heartbeats.send_replace(());
            }
            Ok::<_, Status>(proto::SessionReply::default())
        });
        Ok(Response::new(Box::pin(replies)))
    }

    async fn probe(&self, _: Request<proto::ProbeRequest>) -> Result<Response<proto::ProbeReply>, Status> {
        pending().await
    }

    async fn prepare(&self, _: Request<proto::PrepareRequest>) -> Result<Response<proto::PrepareReply>, Status> {
        pending().await
    }
}

/// Starts a mock controller, and returns its peer port and address.
async fn listen(world: &World, scripts: &Scripts, on_command: &CommandHandler) -> (PeerPort, String) {
    listen_for_requests(world, scripts, by_command(Arc::clone(on_command))).await
}

async fn listen_for_requests(world: &World, scripts: &Scripts, on_request: RequestHandler) -> (PeerPort, String) {
    let controller = MockController {
        scripts: Arc::clone(scripts),
        current: Mutex::default(),
        on_request,
        heartbeats: watch::Sender::new(()),
    };
    serve(world, controller).await
}

async fn serve(world: &World, controller: MockController) -> (PeerPort, String) {
    let listener = world.network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let control = Server::builder().add_service(ControllerServer::new(controller));
    let services = PeerServices {
        control,
        leader: SetOnce::default(),
        broker: SetOnce::default(),
        mirrors: SetOnce::default(),
        reactors: Vec::new(),
    };
    (PeerPort::open(world, listener, services, Default::default()), address)
}

/// A running broker that is connected to mock controllers.
struct TestBroker {
    running: RunningBroker,
    world: World,
    _ports: Vec<PeerPort>,
    dir: TempDir,
}

impl TestBroker {
    async fn start(controllers: usize, scripts: impl IntoIterator<Item = Script>) -> Self {
        let unavailable = |_| -> BoxFuture<'static, _> {
            Box::pin(ready(Err(Status::unavailable("the mock controller accepts no commands"))))
        };
        Self::start_with(TempDir::new().unwrap(), controllers, scripts, Arc::new(unavailable)).await
    }

    /// Starts a broker on an existing data directory. The mock controllers pass commands to `on_command`.
    async fn start_with(
        dir: TempDir,
        controllers: usize,
        scripts: impl IntoIterator<Item = Script>,
        on_command: CommandHandler,
    ) -> Self {
        let world = dohle::host::world();
        let scripts = Arc::new(Mutex::new(scripts.into_iter().collect()));
        let (mut ports, mut addresses) = (Vec::new(), Vec::new());
        for _ in 0..controllers {
            let (port, address) = listen(&world, &scripts, &on_command).await;
            ports.push(port);
            addresses.push(address);
        }
        let running = RunningBroker::start(&world, identity(&dir, addresses), &ResolvedConfig::default(), &[]).unwrap();
        Self { running, world, _ports: ports, dir }
    }

    async fn wait_for_image(&self, image: &Image) {
        timeout(TIMEOUT, self.running.broker.wait_for_index(image.applied()))
            .await
            .expect("the broker did not apply the metadata in time");
        assert!(*self.running.broker.image() == *image);
    }
}

fn identity(dir: &TempDir, controllers: Vec<String>) -> BrokerIdentity {
    let (node, directory) = (NodeId(1), DirectoryId(Uuid([1; 16])));
    let registration = registration(1, directory, Roles { controller: false, broker: true });
    BrokerIdentity {
        node,
        cluster: IDENTITY,
        directory: DirMeta { cluster: CLUSTER.to_string(), node, directory, bootstrap: Default::default() },
        data_dir: dir.path().to_owned(),
        log_dirs: vec![dir.path().to_owned()],
        previous_run: PreviousRun::default(),
        controllers,
        registration,
        remote_store: None,
    }
}

/// Returns four topic creation records. They are not idempotent, so the broker must not apply them twice.
fn records() -> Vec<MetadataRecord> {
    let topic =
        |number: u8| MetadataRecord::TopicCreated { topic: TopicId(Uuid([number; 16])), name: format!("t{number}") };
    (1..=4).map(topic).collect()
}

/// Builds a metadata log entry that creates four topics. Returns the resulting cluster metadata, and the stream frame
/// that delivers the entry to a broker.
fn entry(feature_level: FeatureLevel) -> (Image, Frame) {
    let mut image = Image::default();
    let entry = next_entry(&mut image, MetadataIndex(7), feature_level, records());
    (image, Frame::Batches(proto::Batches { entries: vec![entry] }))
}

/// Applies metadata records to `image`, and returns them as an encoded log entry.
fn next_entry(
    image: &mut Image,
    index: MetadataIndex,
    feature_level: FeatureLevel,
    records: Vec<MetadataRecord>,
) -> proto::Entry {
    let header = MetadataHeader {
        controller_epoch: ControllerEpoch(1),
        sequence: 0,
        wall: WallMillis(0),
        state_hash: image.hash(),
        feature_level,
        origins: Vec::new(),
    };
    let batch = MetadataBatch { header, records };
    let _ = image.apply_batch(index, &batch);
    proto::Entry { index: index.0, batch: codec::encode(&batch) }
}

/// Returns a metadata snapshot that contains four topics, split into two stream frames.
fn snapshot_frames(image: &Image) -> [Frame; 2] {
    let records = records();
    let part = |records: &[MetadataRecord], is_last| {
        Frame::Snapshot(proto::Snapshot {
            index: image.applied().0,
            chunk: codec::encode_chunk(records),
            is_last,
            state_hash: image.hash().0,
        })
    };
    [part(&records[..2], false), part(&records[2..], true)]
}

fn progress(is_stale: bool) -> Frame {
    Frame::Progress(proto::Progress { committed: 0, is_stale, ..Default::default() })
}

#[tokio::test]
async fn an_interrupted_snapshot_is_restarted() {
    let (image, _) = entry(FeatureLevel::default());
    let [first, second] = snapshot_frames(&image);
    let broken = Script { frames: vec![first.clone()], disconnects: true };
    let complete = Script { frames: vec![first, second, progress(false)], disconnects: false };
    let fixture = TestBroker::start(1, [broken, complete]).await;
    fixture.wait_for_image(&image).await;
}

#[tokio::test]
async fn an_unsupported_feature_level_stops_the_broker_with_an_error() {
    let (_, later) = entry(FeatureLevel(99));
    let fixture = TestBroker::start(1, [Script { frames: vec![later], disconnects: false }]).await;
    let reason = timeout(TIMEOUT, fixture.world.executor.failure().wait())
        .await
        .expect("the broker should stop instead of retrying")
        .to_string();
    assert!(reason.contains("entry 7") && reason.contains("start a newer version"), "{reason}");
}

#[tokio::test]
async fn a_broker_switches_away_from_a_stale_controller() {
    let (image, update) = entry(FeatureLevel::default());
    let stale = Script { frames: vec![progress(true)], disconnects: false };
    let current = Script { frames: vec![update, progress(false)], disconnects: false };
    let fixture = TestBroker::start(2, [stale, current]).await;
    fixture.wait_for_image(&image).await;
}

#[tokio::test]
async fn a_peer_request_is_accepted_only_from_the_same_cluster() {
    let fixture = TestBroker::start(1, []).await;
    let handler = PeerRequestHandler::new(fixture.running.broker.clone());
    let api = ApiKey::AddPartitionsToTxn;
    let header =
        RequestHeader { api, version: 5, correlation_id: 0, client_id: None, tagged_fields: Default::default() };
    let frame = dohle::kafka_wire::Frame::request(&mut Writer::new(), &header, &AddPartitionsToTxnRequest::default());
    let ours =
        KafkaRequest { cluster_id: CLUSTER.0.0.to_vec().into(), frame: frame.unwrap().body(), owner: String::new() };
    let foreign = KafkaRequest { cluster_id: vec![0; 16].into(), ..ours.clone() };
    assert!(handler.handle(ours).await.is_ok());
    assert!(handler.handle(foreign).await.is_err());
}

#[tokio::test]
async fn a_peer_request_overtakes_the_backlog_of_another_principal() {
    const BACKLOG: usize = 100;
    let fixture = TestBroker::start(1, []).await;
    let handler = PeerRequestHandler::new(fixture.running.broker.clone());
    let api = ApiKey::AddPartitionsToTxn;
    let header =
        RequestHeader { api, version: 5, correlation_id: 0, client_id: None, tagged_fields: Default::default() };

    // There is no coordinator, so a request takes a single poll, in which it builds an error for each partition.
    let topics = vec![AddPartitionsToTxnTopic { partitions: (0..10_000).collect(), ..Default::default() }];
    let transactions = vec![AddPartitionsToTxnTransaction { topics, ..Default::default() }];
    let costly = AddPartitionsToTxnRequest { transactions, ..Default::default() };
    let frame = dohle::kafka_wire::Frame::request(&mut Writer::new(), &header, &costly).unwrap().body();

    let mut requests = JoinSet::new();
    for owner in std::iter::repeat_n("User:eve", BACKLOG).chain(["User:bob"]) {
        let cluster_id = CLUSTER.0.0.to_vec().into();
        let request = KafkaRequest { cluster_id, frame: frame.clone(), owner: owner.to_owned() };
        let handler = handler.clone();
        requests.spawn(async move {
            handler.handle(request).await.unwrap();
            owner
        });
    }
    let finished = requests.join_all().await;
    let position = finished.iter().position(|owner| *owner == "User:bob").unwrap();
    assert!(position < BACKLOG / 2, "the request waited for {position} others");
}

/// The uses of workers, such as `submit log-open`, and the thread of each use.
type WorkerUses = watch::Sender<Vec<(String, ThreadId)>>;

fn record_use(uses: &WorkerUses, action: &str, worker: &str) {
    uses.send_modify(|uses| uses.push((format!("{action} {worker}"), std::thread::current().id())));
}

/// An executor that records which threads create workers and submit jobs to them.
struct RecordingExecutor {
    inner: Arc<dyn Executor>,
    uses: WorkerUses,
}

impl Executor for RecordingExecutor {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        self.inner.spawn(name, future)
    }

    fn worker(&self, name: &'static str) -> Arc<dyn Worker> {
        record_use(&self.uses, "create", name);
        Arc::new(RecordingWorker { name, inner: self.inner.worker(name), uses: self.uses.clone() })
    }

    fn cores(&self) -> usize {
        self.inner.cores()
    }

    fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        self.inner.reactor(name)
    }

    fn failure(&self) -> &FailureSignal {
        self.inner.failure()
    }
}

struct RecordingWorker {
    name: &'static str,
    inner: Arc<dyn Worker>,
    uses: WorkerUses,
}

impl Worker for RecordingWorker {
    fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
        record_use(&self.uses, "submit", self.name);
        self.inner.submit(job)
    }
}

/// A node starts its broker on Raft's thread. Here, that is the test's thread.
#[tokio::test]
async fn tasks_whose_cost_a_tenant_chooses_do_not_run_on_rafts_thread() {
    let node = NodeId(1);
    let dir = TempDir::new().unwrap();
    let registration = Box::new(identity(&dir, Vec::new()).registration);
    let joins = vec![
        MetadataRecord::NodeIdAllocated { node, directory: registration.directories[0] },
        MetadataRecord::NodeRegistered { node, epoch: BrokerEpoch(7), at: WallMillis(0), registration },
    ];
    let entry = next_entry(&mut Image::default(), MetadataIndex(7), FeatureLevel::default(), joins);
    let frames = vec![Frame::Batches(proto::Batches { entries: vec![entry] }), progress(false)];
    let scripts: Scripts = Arc::new(Mutex::new([Script { frames, disconnects: false }].into_iter().collect()));
    let on_command: CommandHandler = Arc::new(|_: Command| -> BoxFuture<'static, _> { Box::pin(pending()) });
    let world = dohle::host::world();
    let (_port, address) = listen(&world, &scripts, &on_command).await;

    let (uses, mut recorded) = watch::channel(Vec::new());
    let executor = Arc::new(RecordingExecutor { inner: Arc::clone(&world.executor), uses });
    let world = World { executor, ..world };
    let _running =
        RunningBroker::start(&world, identity(&dir, vec![address]), &ResolvedConfig::default(), &[]).unwrap();

    // These steps belong to the metadata feed, a disk's tasks, its log maintenance and the coordinators' timers.
    for step in ["submit log-open", "submit log-remove", "create log-compaction", "create coordinator-tick"] {
        let has_happened = recorded.wait_for(|uses| uses.iter().any(|(name, _)| name == step));
        let uses = timeout(TIMEOUT, has_happened).await.expect("the broker should start its tasks").unwrap().clone();
        let on_this_thread = (step.to_owned(), std::thread::current().id());
        assert!(!uses.contains(&on_this_thread), "`{step}` ran on Raft's thread");
    }
}

/// A broker that was removed from the cluster must shut down, not keep trying to report an offline replica.
#[tokio::test]
async fn a_removed_broker_stops_even_if_a_replica_is_offline() {
    let (topic, node, epoch) = (TopicId(Uuid([1; 16])), NodeId(1), BrokerEpoch(7));
    let dir = TempDir::new().unwrap();
    std::fs::write(dir.path().join("t-0"), "a file in the place of the log's directory").unwrap();
    let registration = identity(&dir, Vec::new()).registration;
    let joins = vec![
        MetadataRecord::NodeIdAllocated { node, directory: registration.directories[0] },
        MetadataRecord::NodeRegistered { node, epoch, at: WallMillis(0), registration: Box::new(registration) },
        MetadataRecord::TopicCreated { topic, name: "t".to_owned() },
        MetadataRecord::PartitionsCreated {
            topic,
            first: PartitionIndex(0),
            partitions: vec![Partition { replicas: [node].into(), state: PartitionState::default() }],
        },
    ];
    let mut image = Image::default();
    let entries = [(7, joins), (8, vec![MetadataRecord::NodeRemoved { node }])];
    let entries =
        entries.map(|(index, records)| next_entry(&mut image, MetadataIndex(index), FeatureLevel::default(), records));
    let script = Script {
        frames: vec![Frame::Batches(proto::Batches { entries: entries.into() }), progress(false)],
        disconnects: false,
    };
    let on_command = move |command| -> BoxFuture<'static, _> {
        let result = match command {
            Command::Register(_) => encode_reply(&Reply::Registered { epoch }),
            _ => proto::submit_reply::Result::Rejection(encode_rejection(&Rejection {
                code: RejectionCode::BrokerIdNotRegistered,
                message: "the node was removed".to_owned(),
            })),
        };
        Box::pin(ready(Ok(proto::SubmitReply { index: 8, result: Some(result) })))
    };
    let fixture = TestBroker::start_with(dir, 1, [script], Arc::new(on_command)).await;
    let reason = timeout(TIMEOUT, fixture.world.executor.failure().wait())
        .await
        .expect("the broker should stop instead of retrying")
        .to_string();
    assert!(reason.contains("removed from the cluster"), "{reason}");
    assert_eq!(fixture.running.broker.offline_replicas().len(), 1);
}

#[tokio::test]
async fn a_shutdown_before_the_logs_were_opened_is_not_clean() {
    let registers = |_| -> BoxFuture<'static, _> {
        let result = Some(encode_reply(&Reply::Registered { epoch: BrokerEpoch(7) }));
        Box::pin(ready(Ok(proto::SubmitReply { index: 7, result })))
    };
    let silent = Script { frames: vec![progress(false)], disconnects: false };
    let fixture = TestBroker::start_with(TempDir::new().unwrap(), 1, [silent], Arc::new(registers)).await;
    let registered = async {
        while fixture.running.broker.epoch().is_none() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, registered).await.expect("the broker did not register in time");
    fixture.running.stop().await;
    let session = fixture.dir.path().join("session.toml");
    assert!(!session.exists(), "a run that has not begun must not replace the last one");
}

/// A broker resends a topic deletion to the controller if the response is lost. The retry must not delete a new topic
/// that has the same name.
#[tokio::test]
async fn a_retried_deletion_does_not_delete_a_recreated_topic() {
    let fixture = Arc::new(TestController::new().await);
    fixture.add_node(1).await;
    fixture.submit(create_topics(&["orders"])).await;
    let named = |fixture: &TestController| fixture.controller.image().topics().named("orders").map(|topic| topic.id);
    let first = named(&fixture);
    let controller = Arc::clone(&fixture);
    let on_request = move |request: proto::SubmitRequest| -> BoxFuture<'static, _> {
        let fixture = Arc::clone(&controller);
        Box::pin(async move {
            let reply = lost_replies::forward(&fixture, request).await;
            if named(&fixture).is_none() {
                fixture.submit(create_topics(&["orders"])).await;
                return Err(Status::unavailable("the response was lost"));
            }
            Ok(reply)
        })
    };
    let world = dohle::host::world();
    let (_port, address) = listen_for_requests(&world, &Scripts::default(), Arc::new(on_request)).await;
    let link = ControllerLink::new(world, IDENTITY, vec![address]);
    let delete = DeleteTopics { topics: vec![TopicNameOrId::Name("orders".to_owned())] };
    let (reply, _) = link.submit(&Command::DeleteTopics(delete), &RecordOrigin::default(), TIMEOUT).await.unwrap();
    let Reply::DeletedTopics(deleted) = reply else { panic!("{reply:?}") };
    assert_eq!(deleted, [DeletedTopic { name: Some("orders".to_owned()), id: first, outcome: Ok(()) }]);
    assert!(named(&fixture).is_some_and(|next| Some(next) != first));
}

#[tokio::test]
async fn a_command_that_the_controller_cannot_decode_is_rejected() {
    let on_command =
        |_| -> BoxFuture<'static, _> { Box::pin(ready(Err(Status::invalid_argument("unknown record type")))) };
    let world = dohle::host::world();
    let (_port, address) = listen(&world, &Scripts::default(), &(Arc::new(on_command) as CommandHandler)).await;
    let link = ControllerLink::new(world, IDENTITY, vec![address]);
    match link.submit(&create_topics(&["orders"]), &RecordOrigin::default(), TIMEOUT).await {
        Err(SubmitError::Rejected(rejection)) => assert_eq!(rejection.code, RejectionCode::InvalidRequest),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_users_command_is_not_resent_after_an_error_that_would_recur() {
    // Tonic reports a reply that is too large as OUT_OF_RANGE, and a message that it cannot parse as INTERNAL.
    for code in [Code::OutOfRange, Code::Internal, Code::ResourceExhausted, Code::Unimplemented] {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&calls);
        let on_command = move |_| -> BoxFuture<'static, _> {
            counted.fetch_add(1, Ordering::Relaxed);
            Box::pin(ready(Err(Status::new(code, "failed"))))
        };
        let world = dohle::host::world();
        let (_port, address) = listen(&world, &Scripts::default(), &(Arc::new(on_command) as CommandHandler)).await;
        let link = ControllerLink::new(world, IDENTITY, vec![address]);
        let result = link.submit(&create_topics(&["orders"]), &RecordOrigin::default(), TIMEOUT).await;
        assert!(matches!(result, Err(SubmitError::Unknown(_))), "{code:?}: {result:?}");
        assert_eq!(calls.load(Ordering::Relaxed), 1, "{code:?}");
    }
}

#[tokio::test]
async fn a_users_command_that_is_never_answered_is_sent_only_three_times() {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let on_command = move |_| -> BoxFuture<'static, _> {
        // Redirects and errors are responses, so they do not count.
        match counted.fetch_add(1, Ordering::Relaxed) {
            0..3 => Box::pin(ready(Ok(redirect_to(String::new())))),
            3..6 => Box::pin(ready(Err(Status::unavailable("the controller is starting")))),
            _ => Box::pin(pending()),
        }
    };
    let world = dohle::host::world();
    let (_port, address) = listen(&world, &Scripts::default(), &(Arc::new(on_command) as CommandHandler)).await;
    let link = ControllerLink::new(world, IDENTITY, vec![address]);
    let result = link.submit(&create_topics(&["orders"]), &RecordOrigin::default(), TIMEOUT).await;
    assert!(matches!(result, Err(SubmitError::Unknown(_))), "{result:?}");
    assert_eq!(calls.load(Ordering::Relaxed), 6 + 3);
}

#[tokio::test]
async fn an_isr_change_has_an_unknown_outcome_if_only_its_retry_is_rejected() {
    let is_first = Mutex::new(true);
    let on_command = move |_| -> BoxFuture<'static, _> {
        if std::mem::take(&mut *is_first.lock().unwrap()) {
            return Box::pin(ready(Err(Status::unavailable("the request was delayed"))));
        }
        let outcome =
            Err(Rejection { code: RejectionCode::IneligibleReplica, message: "the replica is fenced".to_owned() });
        let altered = AlteredPartition { topic: TopicId(Uuid([1; 16])), partition: PartitionIndex(0), outcome };
        let result = Some(encode_reply(&Reply::AlteredPartitions(vec![altered])));
        Box::pin(ready(Ok(proto::SubmitReply { index: 1, result })))
    };
    let world = dohle::host::world();
    let (_port, address) = listen(&world, &Scripts::default(), &(Arc::new(on_command) as CommandHandler)).await;
    let link = ControllerLink::new(world, IDENTITY, vec![address]);
    let command =
        Command::AlterPartitions(AlterPartitions { leader: NodeId(1), epoch: BrokerEpoch(1), partitions: Vec::new() });
    assert!(matches!(link.submit(&command, &RecordOrigin::default(), TIMEOUT).await, Err(SubmitError::Unknown(_))));
    assert!(
        link.submit(&command, &RecordOrigin::default(), TIMEOUT).await.is_ok(),
        "a rejection of the first attempt should be returned as it is"
    );
}

fn redirect_to(leader_address: String) -> proto::SubmitReply {
    proto::SubmitReply {
        index: 0,
        result: Some(proto::submit_reply::Result::NotActive(proto::NotActive { leader_address })),
    }
}

fn success() -> proto::SubmitReply {
    proto::SubmitReply { index: 1, result: Some(encode_reply(&Reply::Registered { epoch: BrokerEpoch(1) })) }
}

/// Submits a command to a controller that redirects it to `active` once, and answers any retry itself. Returns the
/// number of retries.
async fn submit_through_a_redirect(world: World, active: String) -> usize {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let on_command = move |_| -> BoxFuture<'static, _> {
        let is_first = counted.fetch_add(1, Ordering::Relaxed) == 0;
        Box::pin(ready(Ok(if is_first { redirect_to(active.clone()) } else { success() })))
    };
    let (_port, address) = listen(&world, &Scripts::default(), &(Arc::new(on_command) as CommandHandler)).await;
    let link = ControllerLink::new(world, IDENTITY, vec![address]);
    link.submit(&create_topics(&["orders"]), &RecordOrigin::default(), TIMEOUT).await.unwrap();
    calls.load(Ordering::Relaxed) - 1
}

#[tokio::test]
async fn a_command_is_not_retried_while_the_active_controller_is_only_slow() {
    let on_command = |_| -> BoxFuture<'static, _> {
        Box::pin(async {
            sleep(Duration::from_secs(5)).await;
            Ok(success())
        })
    };
    let world = dohle::host::world();
    let (_port, slow) = listen(&world, &Scripts::default(), &(Arc::new(on_command) as CommandHandler)).await;
    assert_eq!(submit_through_a_redirect(world, slow).await, 0);
}

#[tokio::test]
async fn a_users_timeout_does_not_make_the_link_forget_the_active_controller() {
    let world = dohle::host::world();
    let is_busy = Arc::new(AtomicBool::new(false));
    let busy = Arc::clone(&is_busy);
    let respond = move |_| -> BoxFuture<'static, _> {
        if busy.load(Ordering::Relaxed) { Box::pin(pending()) } else { Box::pin(ready(Ok(success()))) }
    };
    let (_active_port, active) = listen(&world, &Scripts::default(), &(Arc::new(respond) as CommandHandler)).await;
    let redirects = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&redirects);
    let redirect = move |_| -> BoxFuture<'static, _> {
        counted.fetch_add(1, Ordering::Relaxed);
        Box::pin(ready(Ok(redirect_to(active.clone()))))
    };
    let (_standby_port, standby) = listen(&world, &Scripts::default(), &(Arc::new(redirect) as CommandHandler)).await;
    let link = ControllerLink::new(world, IDENTITY, vec![standby]);
    let command = create_topics(&["orders"]);
    let origin = RecordOrigin::default();
    link.submit(&command, &origin, TIMEOUT).await.unwrap();

    is_busy.store(true, Ordering::Relaxed);
    assert!(link.submit(&command, &origin, Duration::from_millis(10)).await.is_err());
    is_busy.store(false, Ordering::Relaxed);

    link.submit(&command, &origin, TIMEOUT).await.unwrap();
    assert_eq!(redirects.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_command_is_retried_if_its_connection_to_the_active_controller_is_dead() {
    // The kernel accepts the connection, but nothing ever reads from it.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    assert_eq!(submit_through_a_redirect(dohle::host::world(), address).await, 1);
}
