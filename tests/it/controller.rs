//! Tests of a single controller: commands, streaming metadata to brokers, fencing, and detecting diverged metadata.

use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use bytes::Bytes;
use dohle::base::World;
use dohle::base::entropy::Entropy;
use dohle::base::executor::{BoxFuture, Executor, FailureSignal, Reactor, Task, Worker};
use dohle::base::ids::{
    BootstrapId, BrokerEpoch, ClusterId, ClusterIdentity, DirectoryId, IncarnationId, MetadataIndex, NodeId,
    RecoveryId, Uuid,
};
use dohle::base::store::Store;
use dohle::config::{ResolvedConfig, Roles};
use dohle::controller::liveness::FailureDetectorConfig;
use dohle::controller::{
    Command, CreateAcls, CreateCluster, CreateTopics, Defaults, Fence, NewTopic, Register, RejectionCode, Reply,
    Unfence,
};
use dohle::grpc::controller as proto;
use dohle::metadata::acls::{Acl, Effect, Operation, PatternType, ResourceType};
use dohle::metadata::nodes::{BootKind, Node, Registration};
use dohle::metadata::record::{FeatureLevel, RecordOrigin};
use dohle::metadata::{Image, StateHash, codec, snapshot};
use dohle::quorum::limits::MAX_COMMAND_BYTES;
use dohle::quorum::{
    Controller, ControllerConfig, ControllerTasks, DecisionError, HardState, ImageState, LeaderTerm, Member,
    ProposeError, Quorum, RaftLog, RaftTuning, RecentCommands, StateMachine,
};
use futures_util::{Stream, StreamExt, stream};
use proto::feed_frame::Frame;
use proto::session_request::Message;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::time::{interval, timeout};
use tonic::Status;

use crate::process::TIMEOUT;

pub const CLUSTER: ClusterId = ClusterId(Uuid([5; 16]));
pub const IDENTITY: ClusterIdentity =
    ClusterIdentity { id: CLUSTER, bootstrap: BootstrapId(Uuid::ZERO), recovery: RecoveryId(0) };
const NODE: NodeId = NodeId(1);
const DIRECTORY: DirectoryId = DirectoryId(Uuid([1; 16]));
/// A session timeout that never expires during a test, so missed heartbeats cannot fence a node.
const LONG_TIMEOUT: Duration = Duration::from_secs(600);

/// A controller with a single-voter quorum.
pub struct TestController {
    quorum: Quorum,
    log: RaftLog,
    pub controller: Controller,
    _tasks: ControllerTasks,
    _dir: Arc<TempDir>,
}

/// Opens the store, retrying until the tasks of the previous controller have released it.
async fn open_store(world: &World, dir: &Path) -> Arc<dyn Store> {
    let start = tokio::time::Instant::now();
    loop {
        match world.stores.open(dir) {
            Ok(store) => return store,
            Err(error) => assert!(start.elapsed() < TIMEOUT, "{error}"),
        }
        tokio::task::yield_now().await;
    }
}

impl TestController {
    async fn start(dir: &Arc<TempDir>, tuning: RaftTuning, session_timeout: Duration) -> Self {
        Self::start_in(dohle::host::world(), dir, tuning, session_timeout).await
    }

    async fn start_in(world: World, dir: &Arc<TempDir>, tuning: RaftTuning, session_timeout: Duration) -> Self {
        let metadata = dir.path().join("metadata");
        let store = open_store(&world, &metadata).await;
        let worker = world.executor.worker("raft-log");
        let hard_state = HardState::open(&*world.disk, &metadata).unwrap();
        let log = RaftLog::open(Arc::clone(&store), Arc::clone(&worker), hard_state).unwrap();
        let (metadata, image) = ImageState::new();
        let recent = metadata.recent_commands();
        let me = Member { node: NODE, directory: DIRECTORY, address: "127.0.0.1:1".to_owned() };
        let machine = StateMachine::new(store, worker, metadata);
        let quorum = Quorum::start(&world, IDENTITY, me.clone(), log.clone(), machine, tuning).await.unwrap();
        let (controller, tasks) = start_controller(&world, &quorum, log.clone(), image, recent, session_timeout);
        if quorum.is_initialized().await.unwrap() {
            quorum.campaign_if_alone().await;
        } else {
            quorum.initialize([me]).await.unwrap();
        }
        Self { quorum, log, controller, _tasks: tasks, _dir: Arc::clone(dir) }
    }

    pub async fn new() -> Self {
        Self::with_session_timeout(LONG_TIMEOUT).await
    }

    /// Starts a new controller that fences brokers after `session_timeout` without a heartbeat.
    async fn with_session_timeout(session_timeout: Duration) -> Self {
        Self::start(&Arc::new(TempDir::new().unwrap()), RaftTuning::default(), session_timeout).await
    }

    /// Submits a command, retrying until the controller is active. Panics on any other error.
    pub async fn submit(&self, command: Command) -> (Reply, MetadataIndex) {
        let submit = async {
            loop {
                match self.controller.submit(command.clone(), RecordOrigin::default()).await {
                    Ok(response) => return (response.reply, response.index),
                    Err(DecisionError::NotActive { .. }) => tokio::task::yield_now().await,
                    Err(error) => panic!("{command:?}: {error}"),
                }
            }
        };
        timeout(TIMEOUT, submit).await.unwrap()
    }

    /// Registers and unfences a node whose peer address refuses connections.
    pub async fn add_node(&self, number: u8) -> BrokerEpoch {
        let (node, directory) = (NodeId(number.into()), DirectoryId(Uuid([number; 16])));
        let registration = registration(number, directory, Roles { controller: true, broker: true });
        let register = Register { cluster: CLUSTER, node, previous_epoch: None, registration };
        let (Reply::Registered { epoch }, applied) = self.submit(Command::Register(register)).await else { panic!() };
        let unfence = Unfence { node, epoch, applied };
        assert_eq!(self.submit(Command::Unfence(unfence)).await.0, Reply::Unfenced(true));
        epoch
    }

    async fn wait_for(&self, condition: impl Fn(&Image) -> bool) {
        let wait = async {
            while !condition(&self.controller.image()) {
                assert!(self.controller.changed((self.controller.image().applied(), self.quorum.leader_term())).await);
            }
        };
        timeout(TIMEOUT, wait).await.unwrap();
    }
}

fn start_controller(
    world: &World,
    quorum: &Quorum,
    log: RaftLog,
    image: dohle::quorum::ImageReceiver,
    recent: RecentCommands,
    session_timeout: Duration,
) -> (Controller, ControllerTasks) {
    let initial_voters = vec![(NODE, DIRECTORY)];
    let create_cluster = CreateCluster { cluster: IDENTITY, initial_voters, configs: Vec::new(), security: None };
    let defaults = Defaults {
        partitions: 1,
        internal_partitions: [1; 4],
        replication_factor: 1,
        is_factor_capped: false,
        delete_grace_ms: 0,
        max_metadata_bytes: usize::MAX,
        max_tenant_partitions: u64::MAX,
    };
    let config = ControllerConfig { node: NODE, create_cluster, defaults, settings: ResolvedConfig::default() };
    let detector = FailureDetectorConfig { session_timeout, ..FailureDetectorConfig::default() };
    Controller::start(world, quorum, log, image, recent, config, detector)
}

pub fn create_topics(names: &[&str]) -> Command {
    let topic = |name: &&str| NewTopic {
        name: (*name).to_owned(),
        partitions: -1,
        replication_factor: -1,
        ..NewTopic::default()
    };
    Command::CreateTopics(CreateTopics { topics: names.iter().map(topic).collect() })
}

/// Applies the controller's metadata stream to `image` until the controller reports its commit index in a `Progress`
/// frame. Returns "batches" or "snapshot" for each update that was applied.
async fn follow(feed: impl Stream<Item = std::io::Result<proto::FeedFrame>>, image: &mut Image) -> Vec<&'static str> {
    let mut kinds = Vec::new();
    let mut parts = Vec::new();
    let mut feed = std::pin::pin!(feed);
    loop {
        let frame = timeout(TIMEOUT, feed.next()).await.unwrap().unwrap().unwrap().frame.unwrap();
        match frame {
            Frame::Batches(batches) => {
                for entry in batches.entries {
                    let at = MetadataIndex(entry.index);
                    image.apply_batch(at, &codec::decode(at, entry.batch).unwrap()).unwrap();
                }
                kinds.push("batches");
            }
            Frame::Snapshot(part) => {
                let at = MetadataIndex(part.index);
                parts.extend(codec::decode_chunk(at, part.chunk).unwrap());
                if part.is_last {
                    *image = snapshot::rebuild(at, StateHash(part.state_hash), std::mem::take(&mut parts)).unwrap();
                    kinds.push("snapshot");
                }
            }
            Frame::Progress(progress) => {
                assert_eq!(progress.committed, image.applied().0);
                return kinds;
            }
        }
    }
}

/// Returns a node registration for the controller. The node's peer address refuses connections.
pub fn registration(incarnation: u8, directory: DirectoryId, roles: Roles) -> Registration {
    Registration {
        incarnation: IncarnationId(Uuid([incarnation; 16])),
        directories: vec![directory],
        boot: BootKind::Clean,
        roles,
        listeners: Vec::new(),
        peer_address: "127.0.0.1:1".to_owned(),
        admin_address: String::new(),
        rack: None,
        version: String::new(),
        max_feature_level: FeatureLevel::MAX,
        has_remote_store: false,
        directory_created_at: None,
        remembered_brokers: Vec::new(),
    }
}

#[tokio::test]
async fn concurrent_commands_see_each_others_changes() {
    let fixture = TestController::new().await;
    let epoch = fixture.add_node(1).await;
    let (first, second, ids) = tokio::join!(
        fixture.submit(create_topics(&["a"])),
        fixture.submit(create_topics(&["a"])),
        fixture.submit(Command::AllocateProducerIds { node: NODE, epoch }),
    );
    let outcome = |reply: &Reply| {
        let Reply::CreatedTopics(topics) = reply else { panic!("{reply:?}") };
        topics[0].outcome.clone().map(drop).map_err(|rejection| rejection.code)
    };
    assert_eq!(outcome(&first.0), Ok(()));
    assert_eq!(outcome(&second.0), Err(RejectionCode::TopicAlreadyExists));
    assert!(matches!(ids.0, Reply::ProducerIds(_)));
    assert_eq!(fixture.controller.image().applied(), second.1);
    assert!(ids.1 <= first.1, "the cluster's own command should share the users' entry, or go first");
}

/// A source of randomness that can hold up one decision, because each decision begins by drawing a seed.
struct PausingEntropy {
    inner: Arc<dyn Entropy>,
    /// Reports that the next decision has begun, and lets it continue.
    pause: Mutex<Option<(oneshot::Sender<()>, mpsc::Receiver<()>)>>,
}

impl Entropy for PausingEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        let is_seed = bytes.len() == 16;
        let pause = self.pause.lock().unwrap().take_if(|_| is_seed);
        if let Some((begun, resumed)) = pause {
            begun.send(()).unwrap();
            resumed.recv_timeout(TIMEOUT).unwrap();
        }
        self.inner.fill(bytes);
    }
}

#[tokio::test]
async fn fencing_overtakes_a_users_command_which_is_then_decided_again() {
    let world = dohle::host::world();
    let entropy = Arc::new(PausingEntropy { inner: Arc::clone(&world.entropy), pause: Mutex::default() });
    let world = World { entropy: Arc::<PausingEntropy>::clone(&entropy), ..world };
    let dir = Arc::new(TempDir::new().unwrap());
    let fixture = TestController::start_in(world, &dir, RaftTuning::default(), LONG_TIMEOUT).await;
    fixture.add_node(1).await;
    let epoch = fixture.add_node(2).await;

    let (begun, has_begun) = oneshot::channel();
    let (resume, resumed) = mpsc::sync_channel(1);
    *entropy.pause.lock().unwrap() = Some((begun, resumed));
    let fence = async {
        has_begun.await.unwrap();
        let (_, index) = fixture.submit(Command::Fence(Fence { node: NodeId(2), epoch })).await;
        resume.send(()).unwrap();
        index
    };
    let topic = NewTopic { name: "orders".to_owned(), partitions: 4, replication_factor: 1, ..NewTopic::default() };
    let create = fixture.submit(Command::CreateTopics(CreateTopics { topics: vec![topic] }));
    let ((_, created_at), fenced_at) = tokio::join!(create, fence);

    assert!(fenced_at < created_at);
    let image = fixture.controller.image();
    let leaders: Vec<_> = image.topics().named("orders").unwrap().partitions().map(|(_, it)| it.state.leader).collect();
    assert_eq!(leaders, [Some(NODE); 4], "the fenced node should lead nothing");
}

#[tokio::test]
async fn a_rejected_command_returns_its_code_and_changes_nothing() {
    let fixture = TestController::new().await;
    fixture.add_node(1).await;
    let before = fixture.controller.image();
    let stale = Command::ShutDown { node: NODE, epoch: BrokerEpoch(0) };
    let rejection = fixture.controller.submit(stale, RecordOrigin::default()).await;
    let Err(DecisionError::Rejected { rejection, index }) = rejection else { panic!("{rejection:?}") };
    assert_eq!((rejection.code, index), (RejectionCode::StaleBrokerEpoch, before.applied()));
    assert_eq!(fixture.controller.image(), before);
}

#[tokio::test]
async fn a_command_that_was_authorized_with_outdated_acls_is_rejected() {
    let fixture = TestController::new().await;
    fixture.add_node(1).await;
    let origin = || RecordOrigin { acl_version: Some(fixture.controller.image().acl_version()), ..Default::default() };
    let outdated = origin();
    let acl = Acl {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        name: "a".into(),
        principal: "User:ada".into(),
        host: "*".into(),
        operation: Operation::Create,
        effect: Effect::Deny,
    };
    // The change is not committed yet when the second command is validated.
    let (_, rejected) = tokio::join!(
        biased;
        fixture.submit(Command::CreateAcls(CreateAcls { acls: vec![acl] })),
        fixture.controller.submit(create_topics(&["a"]), outdated),
    );
    let Err(DecisionError::Rejected { rejection, .. }) = rejected else { panic!("{rejected:?}") };
    assert_eq!(rejection.code, RejectionCode::StaleAcls);
    assert!(fixture.controller.image().topics().named("a").is_none());
    fixture.controller.submit(create_topics(&["a"]), origin()).await.unwrap();
    assert!(fixture.controller.image().topics().named("a").is_some());
}

/// If the controller accepted a log entry that is too large to replicate, that entry would block all later entries.
#[tokio::test]
async fn a_command_whose_records_exceed_the_size_limit_is_rejected() {
    let fixture = TestController::new().await;
    fixture.add_node(1).await;
    let value = format!("{}1", "0".repeat(32_000));
    let names: Vec<String> = (0..=MAX_COMMAND_BYTES / value.len()).map(|number| format!("large-{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let Command::CreateTopics(mut create) = create_topics(&names) else { panic!() };
    create.topics.iter_mut().for_each(|topic| topic.configs.push(("retention.ms".to_owned(), value.clone())));
    let rejection = fixture.controller.submit(Command::CreateTopics(create), RecordOrigin::default()).await;
    let Err(DecisionError::Rejected { rejection, .. }) = rejection else { panic!("the command was not rejected") };
    assert_eq!(rejection.code, RejectionCode::PolicyViolation);
    fixture.submit(create_topics(&["small"])).await;
}

#[tokio::test]
async fn the_feed_gives_the_same_image_from_the_log_from_the_middle_and_from_a_snapshot() {
    let tuning = RaftTuning { snapshot_after_entries: 20, kept_entries: 0, ..RaftTuning::default() };
    let fixture = TestController::start(&Arc::new(TempDir::new().unwrap()), tuning, LONG_TIMEOUT).await;
    fixture.add_node(1).await;
    let mut early = Image::default();
    assert_eq!(follow(fixture.controller.feed(MetadataIndex(0)), &mut early).await, ["batches"]);

    // The log is purged hundreds of entries at a time, so write enough to trigger a purge.
    for count in 0..600 {
        fixture.submit(create_topics(&[&format!("t{count}")])).await;
    }
    let mut late = Image::default();
    assert_eq!(follow(fixture.controller.feed(MetadataIndex(1)), &mut late).await.first(), Some(&"snapshot"));
    assert_eq!(late, *fixture.controller.image());

    // A subscriber that is only slightly behind continues from the log.
    let next = MetadataIndex(late.applied().0 + 1);
    fixture.submit(create_topics(&["last"])).await;
    assert_eq!(follow(fixture.controller.feed(next), &mut late).await, ["batches"]);
    assert_eq!(late, *fixture.controller.image());
}

#[tokio::test]
async fn the_feed_sends_no_entries_from_a_log_that_a_snapshot_is_replacing() {
    let fixture = TestController::new().await;
    fixture.add_node(1).await;
    // While Raft installs a snapshot, the image is ahead of the log, which still has its old entries.
    let current = fixture.controller.image();
    let index = MetadataIndex(current.applied().0 + 10);
    let installed = snapshot::rebuild(index, current.hash(), snapshot::records(&current)).unwrap();
    let (_sender, image) = watch::channel(Arc::new(installed));
    let (controller, _) = start_controller(
        &dohle::host::world(),
        &fixture.quorum,
        fixture.log,
        image,
        RecentCommands::default(),
        LONG_TIMEOUT,
    );
    assert_eq!(follow(controller.feed(MetadataIndex(0)), &mut Image::default()).await, ["snapshot"]);
}

/// An executor whose workers are all the same one, so that a test can keep it busy.
struct SharedWorkerExecutor {
    inner: Arc<dyn Executor>,
    worker: Arc<dyn Worker>,
}

impl Executor for SharedWorkerExecutor {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        self.inner.spawn(name, future)
    }

    fn worker(&self, _: &'static str) -> Arc<dyn Worker> {
        Arc::clone(&self.worker)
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

#[tokio::test]
async fn the_feed_stays_alive_while_its_snapshot_waits_for_the_worker() {
    let fixture = TestController::new().await;
    fixture.add_node(1).await;
    // An image that is ahead of the log can only be sent as a snapshot.
    let current = fixture.controller.image();
    let index = MetadataIndex(current.applied().0 + 10);
    let installed = Arc::new(snapshot::rebuild(index, current.hash(), snapshot::records(&current)).unwrap());
    let (_sender, image) = watch::channel(Arc::clone(&installed));
    let world = dohle::host::world();
    let worker = world.executor.worker("shared");
    let executor = SharedWorkerExecutor { inner: Arc::clone(&world.executor), worker: Arc::clone(&worker) };
    let world = World { executor: Arc::new(executor), ..world };
    let (controller, _) =
        start_controller(&world, &fixture.quorum, fixture.log, image, RecentCommands::default(), LONG_TIMEOUT);

    let (resume, resumed) = mpsc::sync_channel::<()>(0);
    worker.submit(Box::new(move || resumed.recv().unwrap_or_default())).await;
    let mut feed = std::pin::pin!(controller.feed(MetadataIndex(0)));
    let keepalive = timeout(TIMEOUT, feed.next()).await.expect("the feed should not be silent").unwrap();
    drop(resume);

    let mut loaded = Image::default();
    assert_eq!(follow(stream::iter([keepalive]).chain(feed), &mut loaded).await, ["snapshot"]);
    assert_eq!(loaded, *installed);
}

#[tokio::test]
async fn a_restarted_controller_keeps_committed_metadata_and_starts_a_new_epoch() {
    let dir = Arc::new(TempDir::new().unwrap());
    let fixture = TestController::start(&dir, RaftTuning::default(), LONG_TIMEOUT).await;
    fixture.add_node(1).await;
    fixture.submit(create_topics(&["a"])).await;
    let before = fixture.controller.image();
    fixture.quorum.stop().await;
    drop(fixture);
    let restarted = TestController::start(&dir, RaftTuning::default(), LONG_TIMEOUT).await;
    restarted.wait_for(|image| epoch_of(image) > epoch_of(&before)).await;
    let after = restarted.controller.image();
    assert_eq!(after.cluster().id, Some(CLUSTER));
    assert_eq!(after.topics(), before.topics());
    assert!(restarted.controller.is_current());
}

#[tokio::test]
async fn a_proposal_for_another_term_is_not_committed() {
    let fixture = TestController::new().await;
    fixture.add_node(1).await;
    let before = fixture.controller.image();
    let leader_term = fixture.quorum.leader_term();
    for stale in
        [LeaderTerm { term: leader_term.term - 1, ..leader_term }, LeaderTerm { is_leader: false, ..leader_term }]
    {
        let outcome = fixture.quorum.propose(stale, Bytes::from_static(b"facts")).await;
        assert!(matches!(outcome, Err(ProposeError::NotLeader { .. })), "{outcome:?}");
    }
    assert_eq!(fixture.controller.image(), before);
}

#[tokio::test]
async fn an_entry_with_the_wrong_state_hash_stops_the_node_with_an_error() {
    let fixture = TestController::new().await;
    fixture.add_node(1).await;
    let leader_term = fixture.quorum.leader_term();
    let outcome = fixture.quorum.propose(leader_term, Bytes::from_static(&[0x52, 0x02, 0x7a, 0x00])).await;
    assert!(matches!(outcome, Err(ProposeError::Unknown(_))), "{outcome:?}");
    let reason = timeout(TIMEOUT, fixture.quorum.stopped()).await.unwrap();
    assert!(reason.message.contains("metadata has diverged before entry"), "{reason}");
    assert!(!reason.message.contains("hint:"), "{reason}");
    assert!(matches!(&reason.hints[..], [hint] if hint.starts_with("keep the data directory")), "{reason}");
}

type SessionMessage = Result<proto::SessionRequest, Status>;

/// Returns the `Hello` message with which broker `NODE` opens its heartbeat session with the controller.
fn hello(epoch: BrokerEpoch, address: &str) -> SessionMessage {
    let hello = proto::Hello {
        cluster_id: IDENTITY.encode(),
        node_id: NODE.0,
        broker_epoch: epoch.0,
        peer_address: address.to_owned(),
    };
    Ok(proto::SessionRequest { message: Some(Message::Hello(hello)) })
}

fn heartbeat() -> SessionMessage {
    Ok(proto::SessionRequest {
        message: Some(Message::Heartbeat(proto::Heartbeat { applied_index: 0, leaders_ready: 0 })),
    })
}

#[tokio::test]
async fn a_node_is_fenced_when_its_stream_ends_and_its_port_is_closed() {
    let fixture = TestController::new().await;
    let epoch = fixture.add_node(1).await;
    let requests = stream::iter([hello(epoch, "127.0.0.1:1"), heartbeat()]);
    let responses: Vec<_> = fixture.controller.session(requests).collect().await;
    assert_eq!(responses.len(), 2);
    assert!(responses.iter().all(|response| response.as_ref().unwrap().active.is_some()));
    fixture.wait_for(|image| !image.nodes().is_active(NODE)).await;
}

/// When a broker dies, its heartbeat stream may close while its peer port still accepts connections. The controller
/// must keep probing that port to detect that the broker is gone.
#[tokio::test]
async fn a_node_whose_port_outlives_its_stream_is_fenced_once_the_port_closes() {
    let fixture = TestController::new().await;
    let epoch = fixture.add_node(1).await;
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let requests = stream::iter([hello(epoch, &port.local_addr().unwrap().to_string())]);
    assert_eq!(fixture.controller.session(requests).count().await, 1);
    // Accept two probes from the controller. The node must stay unfenced.
    for _ in 0..2 {
        timeout(TIMEOUT, port.accept()).await.unwrap().unwrap();
        assert!(fixture.controller.image().nodes().is_active(NODE));
    }
    drop(port);
    fixture.wait_for(|image| !image.nodes().is_active(NODE)).await;
}

/// A broker may time out opening its heartbeat stream and retry. The first request can arrive after the retry.
#[tokio::test]
async fn a_late_abandoned_stream_does_not_replace_the_live_session() {
    let session_timeout = Duration::from_secs(1);
    let fixture = TestController::with_session_timeout(session_timeout).await;
    let epoch = fixture.add_node(1).await;
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = port.local_addr().unwrap().to_string();
    let heartbeats = stream::unfold(interval(session_timeout / 20), |mut ticks| async {
        ticks.tick().await;
        Some((heartbeat(), ticks))
    });
    let live = stream::iter([hello(epoch, &address)]).chain(heartbeats.take(50));
    let mut live = Box::pin(fixture.controller.session(Box::pin(live)));
    live.next().await.unwrap().unwrap();
    assert_eq!(fixture.controller.session(stream::iter([hello(epoch, &address)])).count().await, 1);
    while let Some(response) = live.next().await {
        response.unwrap();
        assert!(fixture.controller.image().nodes().is_active(NODE));
    }
}

/// If all nodes miss their heartbeats, the controller itself may be cut off, so it fences them only if it can reach a
/// majority of the voters. A single controller is its own majority, so it must fence them.
#[tokio::test]
async fn a_single_controller_fences_nodes_that_all_time_out_together() {
    let fixture = TestController::with_session_timeout(Duration::from_millis(700)).await;
    for number in 1..=3 {
        fixture.add_node(number).await;
    }
    fixture.wait_for(|image| image.nodes().iter().all(Node::is_fenced)).await;
}

#[tokio::test]
async fn a_session_from_another_cluster_or_without_hello_is_rejected() {
    let fixture = TestController::new().await;
    let hello = Message::Hello(proto::Hello { node_id: 1, ..proto::Hello::default() });
    for first in [hello, Message::Goodbye(proto::Goodbye {})] {
        let requests = stream::iter([Ok(proto::SessionRequest { message: Some(first) })]);
        let responses: Vec<_> = fixture.controller.session(requests).collect().await;
        assert_eq!(responses.len(), 1);
        assert!(responses[0].is_err());
    }
}

/// Returns the epoch of the active controller.
fn epoch_of(image: &Image) -> Option<dohle::base::ids::ControllerEpoch> {
    image.cluster().controller.map(|active| active.epoch)
}
