//! A broker and controllers that say what a story has them say: what it makes of the metadata feed, and of lost
//! answers.

use std::collections::VecDeque;
use std::future::{pending, ready};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dohle::base::World;
use dohle::base::clock::WallMillis;
use dohle::base::executor::BoxFuture;
use dohle::base::ids::{
    BrokerEpoch, ControllerEpoch, DirectoryId, MetadataIndex, NodeId, PartitionIndex, TopicId, Uuid,
};
use dohle::broker::{ControllerLink, Identity, Joining, Running, SubmitError};
use dohle::config::{Resolved, Roles};
use dohle::controller::codec::{decode_command, encode_refused, encode_reply};
use dohle::controller::{
    AlterPartitions, AlteredPartition, Command, DeleteTopics, DeletedTopic, Refusal, Refused, Reply, TopicName,
};
use dohle::log::{DirMeta, LastShutdown};
use dohle::metadata::partitions::{Partition, PartitionState};
use dohle::metadata::record::{Batch, FeatureLevel, Header, Origin};
use dohle::metadata::{Fact, Image, codec};
use dohle::quorum::SetOnce;
use dohle::rpc::controller as proto;
use dohle::rpc::peer::{ForwardedFor, KafkaRequest};
use dohle::server::kafka::PeerAnswerer;
use dohle::server::peer::{PeerPort, PeerServices};
use dohle::wire::messages::add_partitions_to_txn::AddPartitionsToTxnRequest;
use dohle::wire::{ApiKey, RequestHeader, Writer};
use futures_util::{Stream, StreamExt, stream};
use proto::controller_server::{Controller, ControllerServer};
use proto::feed_frame::Frame;
use tempfile::TempDir;
use tokio::time::timeout;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use crate::controller::{Alone, CLUSTER, IDENTITY, registration, topics};
use crate::process::TIMEOUT;

/// What one feed says.
#[derive(Clone)]
struct Script {
    frames: Vec<Frame>,
    /// It breaks off after that; otherwise its last frame is said again and again.
    breaks_off: bool,
}

/// The feeds of all controllers of a story, in the order in which they are asked for.
type Scripts = Arc<Mutex<VecDeque<Script>>>;

/// What becomes of a command.
type Decide = Arc<dyn Fn(Command) -> BoxFuture<'static, Result<proto::SubmitReply, Status>> + Send + Sync>;

/// A controller that has its feed and its answers from a story. The last script is for it alone, whoever is asked next.
struct Scripted {
    scripts: Scripts,
    mine: Mutex<Option<Script>>,
    decide: Decide,
}

type Frames<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Controller for Scripted {
    type FeedStream = Frames<proto::FeedFrame>;
    type SessionStream = Frames<proto::SessionDown>;

    async fn feed(&self, _: Request<proto::FeedRequest>) -> Result<Response<Self::FeedStream>, Status> {
        let mut mine = self.mine.lock().unwrap();
        let script = match mine.clone() {
            Some(script) => script,
            None => self.scripts.lock().unwrap().pop_front().ok_or_else(|| Status::unavailable("the story is over"))?,
        };
        *mine = (!script.breaks_off).then(|| script.clone());
        let said = |frame| Ok(proto::FeedFrame { frame: Some(frame) });
        let last = script.frames.last().cloned();
        let frames = stream::iter(script.frames).map(said);
        if script.breaks_off {
            return Ok(Response::new(Box::pin(frames)));
        }
        let again = stream::unfold(tokio::time::interval(Duration::from_millis(100)), move |mut ticks| {
            let frame = last.clone().unwrap();
            async move {
                ticks.tick().await;
                Some((said(frame), ticks))
            }
        });
        Ok(Response::new(Box::pin(frames.chain(again))))
    }

    async fn submit(&self, asked: Request<proto::SubmitRequest>) -> Result<Response<proto::SubmitReply>, Status> {
        (self.decide)(decode_command(asked.into_inner().command).unwrap()).await.map(Response::new)
    }

    async fn apply(&self, _: Request<proto::ApplyRequest>) -> Result<Response<proto::ApplyReply>, Status> {
        Err(Status::unimplemented("nobody applies here"))
    }

    async fn describe(&self, _: Request<proto::DescribeRequest>) -> Result<Response<proto::DescribeReply>, Status> {
        Err(Status::unavailable("nothing is decided here"))
    }

    async fn session(&self, _: Request<Streaming<proto::SessionUp>>) -> Result<Response<Self::SessionStream>, Status> {
        Ok(Response::new(Box::pin(stream::pending())))
    }

    async fn probe(&self, _: Request<proto::ProbeRequest>) -> Result<Response<proto::ProbeReply>, Status> {
        pending().await
    }

    async fn prepare(&self, _: Request<proto::PrepareRequest>) -> Result<Response<proto::PrepareReply>, Status> {
        pending().await
    }
}

/// Has a controller listen, and says where.
async fn listen(world: &World, scripts: &Scripts, decide: &Decide) -> (PeerPort, String) {
    let listener = world.network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let controller = Scripted { scripts: Arc::clone(scripts), mine: Mutex::default(), decide: Arc::clone(decide) };
    let control = Server::builder().add_service(ControllerServer::new(controller));
    let services =
        PeerServices { control, leading: SetOnce::default(), broker: SetOnce::default(), reactors: Vec::new() };
    (PeerPort::open(world, listener, services), address)
}

/// A broker with controllers that follow a script.
struct Story {
    running: Running,
    world: World,
    _ports: Vec<PeerPort>,
    _folder: TempDir,
}

impl Story {
    async fn begin(controllers: usize, scripts: impl IntoIterator<Item = Script>) -> Self {
        let undecided = |_| -> BoxFuture<'static, _> { Box::pin(ready(Err(Status::unavailable("not decided here")))) };
        Self::begin_on(TempDir::new().unwrap(), controllers, scripts, Arc::new(undecided)).await
    }

    /// The same on a disk that has something already, with controllers that decide.
    async fn begin_on(
        folder: TempDir,
        controllers: usize,
        scripts: impl IntoIterator<Item = Script>,
        decide: Decide,
    ) -> Self {
        let world = dohle::host::world();
        let scripts = Arc::new(Mutex::new(scripts.into_iter().collect()));
        let (mut ports, mut addresses) = (Vec::new(), Vec::new());
        for _ in 0..controllers {
            let (port, address) = listen(&world, &scripts, &decide).await;
            ports.push(port);
            addresses.push(address);
        }
        let running = Running::start(&world, identity(&folder, addresses), &Resolved::default(), &[]).unwrap();
        Self { running, world, _ports: ports, _folder: folder }
    }

    async fn until_it_knows(&self, image: &Image) {
        timeout(TIMEOUT, self.running.broker.image_at(image.applied())).await.expect("the broker has read all");
        assert!(*self.running.broker.image() == *image);
    }
}

fn identity(folder: &TempDir, controllers: Vec<String>) -> Identity {
    let (node, directory) = (NodeId(1), DirectoryId(Uuid([1; 16])));
    let registration = registration(1, directory, Roles { controller: false, broker: true });
    Identity {
        node,
        cluster: IDENTITY,
        directory: DirMeta { cluster: CLUSTER.to_string(), node, directory, bootstrap: Default::default() },
        data_dir: folder.path().to_owned(),
        log_dirs: vec![folder.path().to_owned()],
        last_run: LastShutdown::ProcessCrash,
        run_in_log_dirs: None,
        controllers,
        joining: Joining {
            registration,
            previous_epoch: None,
            note: Arc::new(|_| Ok(())),
            note_unrecovered: Arc::new(|_| Ok(())),
            disown: Arc::new(|_| Ok(())),
        },
    }
}

/// Facts that are not true twice.
fn facts() -> Vec<Fact> {
    let topic = |number: u8| Fact::TopicCreated { topic: TopicId(Uuid([number; 16])), name: format!("t{number}") };
    (1..=4).map(topic).collect()
}

/// What is made of them, by one entry.
fn entry(feature_level: FeatureLevel) -> (Image, Frame) {
    let mut image = Image::default();
    let entry = next_entry(&mut image, MetadataIndex(7), feature_level, facts());
    (image, Frame::Batches(proto::Batches { entries: vec![entry] }))
}

/// An entry that changes the image in this way.
fn next_entry(image: &mut Image, index: MetadataIndex, feature_level: FeatureLevel, facts: Vec<Fact>) -> proto::Entry {
    let header = Header {
        controller_epoch: ControllerEpoch(1),
        sequence: 0,
        wall: WallMillis(0),
        state_hash: image.hash(),
        feature_level,
        origins: Vec::new(),
    };
    let batch = Batch { header, facts };
    let _ = image.apply_batch(index, &batch);
    proto::Entry { index: index.0, batch: codec::encode(&batch) }
}

/// The parts of a snapshot.
fn parts(image: &Image) -> [Frame; 2] {
    let facts = facts();
    let part = |facts: &[Fact], is_last| {
        Frame::Snapshot(proto::Snapshot {
            index: image.applied().0,
            chunk: codec::encode_chunk(facts),
            is_last,
            state_hash: image.hash().0,
        })
    };
    [part(&facts[..2], false), part(&facts[2..], true)]
}

fn progress(is_stale: bool) -> Frame {
    Frame::Progress(proto::Progress { committed: 0, is_stale, ..Default::default() })
}

#[tokio::test]
async fn a_snapshot_that_broke_off_begins_anew() {
    let (image, _) = entry(FeatureLevel::default());
    let [first, second] = parts(&image);
    let broken = Script { frames: vec![first.clone()], breaks_off: true };
    let whole = Script { frames: vec![first, second, progress(false)], breaks_off: false };
    let story = Story::begin(1, [broken, whole]).await;
    story.until_it_knows(&image).await;
}

#[tokio::test]
async fn metadata_of_a_later_version_ends_the_broker_with_a_sentence() {
    let (_, later) = entry(FeatureLevel(99));
    let story = Story::begin(1, [Script { frames: vec![later], breaks_off: false }]).await;
    let why = timeout(TIMEOUT, story.world.executor.failure().told()).await.expect("it does not try for ever");
    assert!(why.contains("entry 7") && why.contains("start a newer version"), "{why}");
}

#[tokio::test]
async fn a_controller_that_has_lost_the_leader_is_left_for_another() {
    let (image, news) = entry(FeatureLevel::default());
    let stale = Script { frames: vec![progress(true)], breaks_off: false };
    let current = Script { frames: vec![news, progress(false)], breaks_off: false };
    let story = Story::begin(2, [stale, current]).await;
    story.until_it_knows(&image).await;
}

#[tokio::test]
async fn client_request_forwarded_by_an_older_release_is_rejected() {
    let story = Story::begin(1, []).await;
    let handler = PeerAnswerer::new(story.running.broker.clone());
    let api = ApiKey::AddPartitionsToTxn;
    let header =
        RequestHeader { api, version: 5, correlation_id: 0, client_id: None, tagged_fields: Default::default() };
    let frame = dohle::wire::Frame::request(&mut Writer::new(), &header, &AddPartitionsToTxnRequest::default());
    let own =
        KafkaRequest { cluster_id: CLUSTER.0.0.to_vec().into(), frame: frame.unwrap().body(), forwarded_for: None };
    let forwarded = KafkaRequest { forwarded_for: Some(ForwardedFor {}), ..own.clone() };
    assert!(handler.answer(own).await.is_ok());
    assert_eq!(handler.answer(forwarded).await.unwrap_err().code(), tonic::Code::Unimplemented);
}

/// What it reports of its disk is refused then, for ever.
#[tokio::test]
async fn a_broker_that_was_removed_ends_although_a_replica_is_offline() {
    let (topic, node, epoch) = (TopicId(Uuid([1; 16])), NodeId(1), BrokerEpoch(7));
    let folder = TempDir::new().unwrap();
    std::fs::create_dir(folder.path().join("t-0")).unwrap();
    std::fs::write(folder.path().join("t-0/partition.metadata"), "damaged").unwrap();
    let registration = identity(&folder, Vec::new()).joining.registration;
    let joins = vec![
        Fact::NodeIdAllocated { node, directory: registration.directories[0] },
        Fact::NodeRegistered { node, epoch, at: WallMillis(0), registration: Box::new(registration) },
        Fact::TopicCreated { topic, name: "t".to_owned() },
        Fact::PartitionsCreated {
            topic,
            first: PartitionIndex(0),
            partitions: vec![Partition { replicas: [node].into(), state: PartitionState::default() }],
        },
    ];
    let mut image = Image::default();
    let entries = [(7, joins), (8, vec![Fact::NodeRemoved { node }])];
    let entries =
        entries.map(|(index, facts)| next_entry(&mut image, MetadataIndex(index), FeatureLevel::default(), facts));
    let script = Script {
        frames: vec![Frame::Batches(proto::Batches { entries: entries.into() }), progress(false)],
        breaks_off: false,
    };
    let decide = move |command| -> BoxFuture<'static, _> {
        let result = match command {
            Command::Register(_) => encode_reply(&Reply::Registered { epoch }),
            _ => proto::submit_reply::Result::Refused(encode_refused(&Refused {
                refusal: Refusal::BrokerIdNotRegistered,
                message: "it was removed".to_owned(),
            })),
        };
        Box::pin(ready(Ok(proto::SubmitReply { index: 8, result: Some(result) })))
    };
    let story = Story::begin_on(folder, 1, [script], Arc::new(decide)).await;
    let why = timeout(TIMEOUT, story.world.executor.failure().told()).await.expect("it does not try for ever");
    assert!(why.contains("removed from the cluster"), "{why}");
    assert_eq!(story.running.broker.offline().len(), 1);
}

#[tokio::test]
async fn a_stop_before_the_logs_were_opened_is_no_clean_one() {
    let registers = |_| -> BoxFuture<'static, _> {
        let result = Some(encode_reply(&Reply::Registered { epoch: BrokerEpoch(7) }));
        Box::pin(ready(Ok(proto::SubmitReply { index: 7, result })))
    };
    let silent = Script { frames: vec![progress(false)], breaks_off: false };
    let story = Story::begin_on(TempDir::new().unwrap(), 1, [silent], Arc::new(registers)).await;
    let registered = async {
        while story.running.broker.epoch().is_none() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, registered).await.expect("it is registered");
    assert_eq!(story.running.stop().await, None);
}

/// A command whose answer is lost is sent again. By then its topic is gone, and another one may have the name.
#[tokio::test]
async fn a_deletion_whose_answer_is_lost_spares_the_next_topic_of_that_name() {
    let alone = Arc::new(Alone::fresh().await);
    alone.live_node(1).await;
    alone.must(topics(&["orders"])).await;
    let named = |alone: &Alone| alone.controller.image().topics().named("orders").map(|topic| topic.id);
    let first = named(&alone);
    let controller = Arc::clone(&alone);
    let decide = move |command: Command| -> BoxFuture<'static, _> {
        let alone = Arc::clone(&controller);
        Box::pin(async move {
            let (reply, index) = alone.must(command).await;
            if named(&alone).is_none() {
                alone.must(topics(&["orders"])).await;
                return Err(Status::unavailable("the answer is lost"));
            }
            Ok(proto::SubmitReply { index: index.0, result: Some(encode_reply(&reply)) })
        })
    };
    let world = dohle::host::world();
    let (_port, address) = listen(&world, &Scripts::default(), &(Arc::new(decide) as Decide)).await;
    let link = ControllerLink::new(world, IDENTITY, vec![address]);
    let delete = DeleteTopics { topics: vec![TopicName::Name("orders".to_owned())], validate_only: false };
    let (reply, _) = link.submit(&Command::DeleteTopics(delete), &Origin::default(), TIMEOUT).await.unwrap();
    let Reply::DeletedTopics(deleted) = reply else { panic!("{reply:?}") };
    assert_eq!(deleted, [DeletedTopic { name: Some("orders".to_owned()), id: first, outcome: Ok(()) }]);
    assert!(named(&alone).is_some_and(|next| Some(next) != first));
}

#[tokio::test]
async fn isr_change_is_in_doubt_if_it_is_refused_after_an_attempt_without_an_answer() {
    let is_first = Mutex::new(true);
    let decide = move |_| -> BoxFuture<'static, _> {
        if std::mem::take(&mut *is_first.lock().unwrap()) {
            return Box::pin(ready(Err(Status::unavailable("it is held up on its way"))));
        }
        let outcome = Err(Refused { refusal: Refusal::IneligibleReplica, message: "it is fenced".to_owned() });
        let altered = AlteredPartition { topic: TopicId(Uuid([1; 16])), partition: PartitionIndex(0), outcome };
        let result = Some(encode_reply(&Reply::AlteredPartitions(vec![altered])));
        Box::pin(ready(Ok(proto::SubmitReply { index: 1, result })))
    };
    let world = dohle::host::world();
    let (_port, address) = listen(&world, &Scripts::default(), &(Arc::new(decide) as Decide)).await;
    let link = ControllerLink::new(world, IDENTITY, vec![address]);
    let command =
        Command::AlterPartitions(AlterPartitions { leader: NodeId(1), epoch: BrokerEpoch(1), partitions: Vec::new() });
    assert!(matches!(link.submit(&command, &Origin::default(), TIMEOUT).await, Err(SubmitError::Unknown(_))));
    assert!(
        link.submit(&command, &Origin::default(), TIMEOUT).await.is_ok(),
        "the rejection of the only attempt is returned"
    );
}
