//! A controller alone, on a real store: decides, feeds, fences, and stops rather than guess.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::World;
use dohle::base::ids::{
    BootstrapId, BrokerEpoch, ClusterId, ClusterIdentity, DirectoryId, IncarnationId, MetadataIndex, NodeId,
    RecoveryId, Uuid,
};
use dohle::base::limits::COMMAND_BYTES_MAX;
use dohle::base::store::Store;
use dohle::config::{Resolved, Roles};
use dohle::controller::liveness::FailureDetectorConfig;
use dohle::controller::{Command, CreateCluster, CreateTopics, Defaults, NewTopic, Refusal, Register, Reply, Unfence};
use dohle::metadata::nodes::{Boot, Node, Registration};
use dohle::metadata::record::{FeatureLevel, Origin};
use dohle::metadata::{Image, StateHash, codec, snapshot};
use dohle::quorum::{
    Controller, ControllerConfig, ControllerTasks, HardState, LeaderTerm, Machine, Member, Metadata, ProposeError,
    Quorum, RaftLog, SubmitError, Tuning,
};
use dohle::rpc::controller as proto;
use futures_util::{Stream, StreamExt, stream};
use proto::feed_frame::Frame;
use proto::session_up::Message;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::{interval, timeout};
use tonic::Status;

use crate::process::TIMEOUT;

pub const CLUSTER: ClusterId = ClusterId(Uuid([5; 16]));
pub const IDENTITY: ClusterIdentity =
    ClusterIdentity { id: CLUSTER, bootstrap: BootstrapId(Uuid::ZERO), recovery: RecoveryId(0) };
const NODE: NodeId = NodeId(1);
const DIRECTORY: DirectoryId = DirectoryId(Uuid([1; 16]));
/// Far beyond any test: whoever is fenced within it is fenced by evidence.
const FOR_EVER: Duration = Duration::from_secs(600);

/// A quorum of one, and its controller.
pub struct Alone {
    quorum: Quorum,
    pub controller: Controller,
    _tasks: ControllerTasks,
    _folder: Arc<TempDir>,
}

/// Opens the store, once the tasks of the run before have let go of it.
async fn opened(world: &World, folder: &Path) -> Arc<dyn Store> {
    let begun = tokio::time::Instant::now();
    loop {
        match world.stores.open(folder) {
            Ok(store) => return store,
            Err(error) => assert!(begun.elapsed() < TIMEOUT, "{error}"),
        }
        tokio::task::yield_now().await;
    }
}

impl Alone {
    async fn start(folder: &Arc<TempDir>, tuning: Tuning, session_timeout: Duration) -> Self {
        let world = dohle::host::world();
        let metadata = folder.path().join("metadata");
        let store = opened(&world, &metadata).await;
        let worker = world.executor.worker("raft-log");
        let floor = HardState::open(&*world.disk, &metadata).unwrap();
        let log = RaftLog::open(Arc::clone(&store), Arc::clone(&worker), floor).unwrap();
        let (metadata, image) = Metadata::new();
        let me = Member { node: NODE, directory: DIRECTORY, address: "127.0.0.1:1".to_owned() };
        let machine = Machine::new(store, worker, metadata);
        let quorum = Quorum::start(&world, IDENTITY, me.clone(), log.clone(), machine, tuning).await.unwrap();
        let (controller, tasks) = start_controller(&world, &quorum, log, image, session_timeout);
        if quorum.is_founded().await.unwrap() {
            quorum.stand_if_alone().await;
        } else {
            quorum.found([me]).await.unwrap();
        }
        Self { quorum, controller, _tasks: tasks, _folder: Arc::clone(folder) }
    }

    pub async fn fresh() -> Self {
        Self::patient_for(FOR_EVER).await
    }

    /// One that fences whoever is silent for this long.
    async fn patient_for(session_timeout: Duration) -> Self {
        Self::start(&Arc::new(TempDir::new().unwrap()), Tuning::default(), session_timeout).await
    }

    /// Has a command done, once there is a leader.
    pub async fn must(&self, command: Command) -> (Reply, MetadataIndex) {
        let submit = async {
            loop {
                match self.controller.submit(command.clone(), Origin::default()).await {
                    Ok(answer) => return (answer.reply, answer.index),
                    Err(SubmitError::NotActive { .. }) => tokio::task::yield_now().await,
                    Err(error) => panic!("{command:?}: {error}"),
                }
            }
        };
        timeout(TIMEOUT, submit).await.unwrap()
    }

    /// A live node, at a port where nobody listens.
    pub async fn live_node(&self, number: u8) -> BrokerEpoch {
        let (node, directory) = (NodeId(number.into()), DirectoryId(Uuid([number; 16])));
        let registration = registration(number, directory, Roles { controller: true, broker: true });
        let register = Register { cluster: CLUSTER, node, previous_epoch: None, registration };
        let (Reply::Registered { epoch }, applied) = self.must(Command::Register(register)).await else { panic!() };
        let unfence = Unfence { node, epoch, applied };
        assert_eq!(self.must(Command::Unfence(unfence)).await.0, Reply::Unfenced(true));
        epoch
    }

    async fn wait_for(&self, what: impl Fn(&Image) -> bool) {
        let wait = async {
            while !what(&self.controller.image()) {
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
    image: dohle::quorum::Published,
    session_timeout: Duration,
) -> (Controller, ControllerTasks) {
    let founders = vec![(NODE, DIRECTORY)];
    let founding = CreateCluster { cluster: IDENTITY, founders, configs: Vec::new() };
    let defaults = Defaults { partitions: 1, replication_factor: 1 };
    let config = ControllerConfig { node: NODE, founding, defaults, settings: Resolved::default() };
    let patience = FailureDetectorConfig { session_timeout, ..FailureDetectorConfig::default() };
    Controller::start(world, quorum, log, image, config, patience)
}

pub fn topics(names: &[&str]) -> Command {
    let topic = |name: &&str| NewTopic {
        name: (*name).to_owned(),
        partitions: -1,
        replication_factor: -1,
        ..NewTopic::default()
    };
    Command::CreateTopics(CreateTopics { topics: names.iter().map(topic).collect(), validate_only: false })
}

/// Follows a feed until it says that there is no more; returns what kinds of frames came.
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

/// What a node registers as that is found at a port where nobody listens.
pub fn registration(incarnation: u8, directory: DirectoryId, roles: Roles) -> Registration {
    Registration {
        incarnation: IncarnationId(Uuid([incarnation; 16])),
        directories: vec![directory],
        boot: Boot::Clean,
        roles,
        listeners: Vec::new(),
        peer_address: "127.0.0.1:1".to_owned(),
        admin_address: String::new(),
        rack: None,
        version: String::new(),
        feature_level_max: FeatureLevel::MAX,
    }
}

#[tokio::test]
async fn commands_that_come_together_see_each_other_and_are_answered_at_one_place() {
    let alone = Alone::fresh().await;
    let epoch = alone.live_node(1).await;
    let (first, second, ids) = tokio::join!(
        alone.must(topics(&["a"])),
        alone.must(topics(&["a"])),
        alone.must(Command::AllocateProducerIds { node: NODE, epoch }),
    );
    let outcome = |reply: &Reply| {
        let Reply::CreatedTopics(topics) = reply else { panic!("{reply:?}") };
        topics[0].outcome.clone().map(drop).map_err(|refused| refused.refusal)
    };
    assert_eq!(outcome(&first.0), Ok(()));
    assert_eq!(outcome(&second.0), Err(Refusal::TopicAlreadyExists));
    assert!(matches!(ids.0, Reply::ProducerIds(_)));
    assert_eq!(alone.controller.image().applied(), ids.1);
}

#[tokio::test]
async fn a_refusal_of_the_whole_command_changes_nothing_and_says_why() {
    let alone = Alone::fresh().await;
    alone.live_node(1).await;
    let before = alone.controller.image();
    let stale = Command::ShutDown { node: NODE, epoch: BrokerEpoch(0) };
    let refused = alone.controller.submit(stale, Origin::default()).await;
    let Err(SubmitError::Refused { refused, index }) = refused else { panic!("{refused:?}") };
    assert_eq!((refused.refusal, index), (Refusal::StaleBrokerEpoch, before.applied()));
    assert_eq!(alone.controller.image(), before);
}

/// An entry that the other controllers could not be sent would hold up all that come after it.
#[tokio::test]
async fn a_command_that_makes_more_metadata_than_a_message_carries_is_refused() {
    let alone = Alone::fresh().await;
    alone.live_node(1).await;
    let Command::CreateTopics(mut create) = topics(&["large"]) else { panic!() };
    create.topics[0].configs.push(("retention.ms".to_owned(), format!("{}1", "0".repeat(COMMAND_BYTES_MAX))));
    let refused = alone.controller.submit(Command::CreateTopics(create), Origin::default()).await;
    let Err(SubmitError::Refused { refused, .. }) = refused else { panic!("it was done") };
    assert_eq!(refused.refusal, Refusal::PolicyViolation);
    alone.must(topics(&["small"])).await;
}

#[tokio::test]
async fn the_feed_gives_the_same_image_from_the_log_from_the_middle_and_from_a_snapshot() {
    let tuning = Tuning { snapshot_after_entries: 20, kept_entries: 0, ..Tuning::default() };
    let alone = Alone::start(&Arc::new(TempDir::new().unwrap()), tuning, FOR_EVER).await;
    alone.live_node(1).await;
    let mut early = Image::default();
    assert_eq!(follow(alone.controller.feed(MetadataIndex(0)), &mut early).await, ["batches"]);

    // Purging goes by hundreds of entries, so there must be some.
    for count in 0..600 {
        alone.must(topics(&[&format!("t{count}")])).await;
    }
    let mut late = Image::default();
    assert_eq!(follow(alone.controller.feed(MetadataIndex(1)), &mut late).await.first(), Some(&"snapshot"));
    assert_eq!(late, *alone.controller.image());

    // Who is behind by little reads on from where it is.
    let next = MetadataIndex(late.applied().0 + 1);
    alone.must(topics(&["last"])).await;
    assert_eq!(follow(alone.controller.feed(next), &mut late).await, ["batches"]);
    assert_eq!(late, *alone.controller.image());
}

#[tokio::test]
async fn a_controller_that_starts_again_knows_what_was_committed_and_begins_a_new_term() {
    let folder = Arc::new(TempDir::new().unwrap());
    let alone = Alone::start(&folder, Tuning::default(), FOR_EVER).await;
    alone.live_node(1).await;
    alone.must(topics(&["a"])).await;
    let before = alone.controller.image();
    alone.quorum.stop().await;
    drop(alone);
    let again = Alone::start(&folder, Tuning::default(), FOR_EVER).await;
    again.wait_for(|image| epoch_of(image) > epoch_of(&before)).await;
    let after = again.controller.image();
    assert_eq!(after.cluster().id, Some(CLUSTER));
    assert_eq!(after.topics(), before.topics());
    assert!(again.controller.is_current());
}

#[tokio::test]
async fn facts_of_another_term_are_not_committed() {
    let alone = Alone::fresh().await;
    alone.live_node(1).await;
    let before = alone.controller.image();
    let leader_term = alone.quorum.leader_term();
    for stale in
        [LeaderTerm { term: leader_term.term - 1, ..leader_term }, LeaderTerm { is_ours: false, ..leader_term }]
    {
        let outcome = alone.quorum.propose(stale, Bytes::from_static(b"facts")).await;
        assert!(matches!(outcome, Err(ProposeError::NotLeader { .. })), "{outcome:?}");
    }
    assert_eq!(alone.controller.image(), before);
}

#[tokio::test]
async fn an_entry_that_was_decided_on_another_state_ends_the_node_with_a_sentence() {
    let alone = Alone::fresh().await;
    alone.live_node(1).await;
    let leader_term = alone.quorum.leader_term();
    let outcome = alone.quorum.propose(leader_term, Bytes::from_static(&[0x52, 0x02, 0x7a, 0x00])).await;
    assert!(matches!(outcome, Err(ProposeError::Unknown(_))), "{outcome:?}");
    let why = timeout(TIMEOUT, alone.quorum.ended()).await.unwrap();
    assert!(why.contains("metadata has diverged before entry"), "{why}");
}

type Said = Result<proto::SessionUp, Status>;

/// The first word of `NODE`, which is found at this address.
fn hello(epoch: BrokerEpoch, address: &str) -> Said {
    let hello = proto::Hello {
        cluster_id: Bytes::copy_from_slice(&CLUSTER.0.0),
        node_id: NODE.0,
        broker_epoch: epoch.0,
        peer_address: address.to_owned(),
    };
    Ok(proto::SessionUp { message: Some(Message::Hello(hello)) })
}

fn heartbeat() -> Said {
    Ok(proto::SessionUp { message: Some(Message::Heartbeat(proto::Heartbeat { applied: 0, leaders_ready: 0 })) })
}

#[tokio::test]
async fn a_node_whose_stream_breaks_off_and_whose_port_refuses_is_fenced() {
    let alone = Alone::fresh().await;
    let epoch = alone.live_node(1).await;
    let up = stream::iter([hello(epoch, "127.0.0.1:1"), heartbeat()]);
    let answers: Vec<_> = alone.controller.session(up).collect().await;
    assert_eq!(answers.len(), 2);
    assert!(answers.iter().all(|answer| answer.as_ref().unwrap().active.is_some()));
    alone.wait_for(|image| !image.nodes().is_active(NODE)).await;
}

/// The system closes what a dead process had open one after the other. The port may be the last.
#[tokio::test]
async fn a_node_whose_port_outlives_its_stream_is_fenced_once_the_port_refuses() {
    let alone = Alone::fresh().await;
    let epoch = alone.live_node(1).await;
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let up = stream::iter([hello(epoch, &port.local_addr().unwrap().to_string())]);
    assert_eq!(alone.controller.session(up).count().await, 1);
    // It is looked for, and found; then once more.
    for _ in 0..2 {
        timeout(TIMEOUT, port.accept()).await.unwrap().unwrap();
        assert!(alone.controller.image().nodes().is_active(NODE));
    }
    drop(port);
    alone.wait_for(|image| !image.nodes().is_active(NODE)).await;
}

/// A call that its node gave up may reach the controller after the one that took its place.
#[tokio::test]
async fn a_dead_stream_that_came_later_does_not_silence_the_living_one() {
    let session_timeout = Duration::from_secs(1);
    let alone = Alone::patient_for(session_timeout).await;
    let epoch = alone.live_node(1).await;
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = port.local_addr().unwrap().to_string();
    let beats = stream::unfold(interval(session_timeout / 20), |mut ticks| async {
        ticks.tick().await;
        Some((heartbeat(), ticks))
    });
    let living = stream::iter([hello(epoch, &address)]).chain(beats.take(50));
    let mut living = Box::pin(alone.controller.session(Box::pin(living)));
    living.next().await.unwrap().unwrap();
    assert_eq!(alone.controller.session(stream::iter([hello(epoch, &address)])).count().await, 1);
    while let Some(answer) = living.next().await {
        answer.unwrap();
        assert!(alone.controller.image().nodes().is_active(NODE));
    }
}

/// That may be the fault of the controller's network, unless a quorum hears it. Alone, it is one.
#[tokio::test]
async fn nodes_that_fall_silent_together_are_fenced_by_a_controller_alone() {
    let alone = Alone::patient_for(Duration::from_millis(700)).await;
    for number in 1..=3 {
        alone.live_node(number).await;
    }
    alone.wait_for(|image| image.nodes().iter().all(Node::is_fenced)).await;
}

#[tokio::test]
async fn a_session_of_another_cluster_or_without_hello_is_sent_away() {
    let alone = Alone::fresh().await;
    let hello = Message::Hello(proto::Hello { node_id: 1, ..proto::Hello::default() });
    for first in [hello, Message::Goodbye(proto::Goodbye {})] {
        let up = stream::iter([Ok(proto::SessionUp { message: Some(first) })]);
        let answers: Vec<_> = alone.controller.session(up).collect().await;
        assert_eq!(answers.len(), 1);
        assert!(answers[0].is_err());
    }
}

/// Of the controller that is active.
fn epoch_of(image: &Image) -> Option<dohle::base::ids::ControllerEpoch> {
    image.cluster().controller.map(|active| active.epoch)
}
