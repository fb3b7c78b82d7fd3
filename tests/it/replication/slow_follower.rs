//! Tests what a leader sends, mostly to a follower that reads slowly. The follower uses tonic's generated client.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dohle::base::ids::{LeaderEpoch, NodeId, Offset};
use dohle::base::ledger::Owner;
use dohle::grpc::replication::follower_frame::Frame as FollowerMessage;
use dohle::grpc::replication::leader_frame::Frame as LeaderMessage;
use dohle::grpc::replication::replication_client::ReplicationClient;
use dohle::grpc::{Streaming, replication as proto};
use dohle::replication_rules::StreamId;
use dohle::replication_rules::effect::OpenResponse;
use dohle::replication_rules::follower::{DataHeader, Leadership, Watermarks};
use dohle::replication_rules::leader::Acks;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::{interval, timeout};
use tonic::transport::Endpoint;

use super::cluster::{CLUSTER, Cluster, TIMEOUT, TOPIC, batch, block_on, follow};

/// The first byte of a connection for regular replication.
const LIVE_LANE: u8 = 0xd1;

/// Broker 2's end of a replication connection to broker 1.
struct TestFollower {
    sender: Sender<FollowerMessage>,
    frames: Streaming<proto::LeaderFrame>,
}

impl TestFollower {
    async fn connect(cluster: &Cluster, credit: u32) -> Self {
        let mut socket = TcpStream::connect(&cluster.registration(1).0.peer_address).await.unwrap();
        socket.write_u8(LIVE_LANE).await.unwrap();
        let mut socket = Some(TokioIo::new(socket));
        let connector = tower::service_fn(move |_| std::future::ready(socket.take().ok_or("already connected")));
        let channel = Endpoint::from_static("http://peer").connect_with_connector(connector).await.unwrap();
        let (registration, epoch) = cluster.registration(2);
        let hello = proto::Hello {
            cluster_id: CLUSTER.0.0.to_vec().into(),
            node_id: 2,
            broker_epoch: epoch.0,
            incarnation: registration.incarnation.0.0.to_vec().into(),
            credit,
            ..Default::default()
        };
        let (sender, mut receiver) = mpsc::channel(4);
        sender.try_send(FollowerMessage::Hello(hello)).unwrap();
        let outgoing = futures_util::stream::poll_fn(move |cx| {
            receiver.poll_recv(cx).map(|frame| frame.is_some().then_some(proto::FollowerFrame { frame }))
        });
        let frames = ReplicationClient::new(channel).replicate(outgoing).await.unwrap().into_inner();
        let mut follower = Self { sender, frames };
        assert!(matches!(follower.next().await, LeaderMessage::Hello(_)), "the first frame should be a HelloAck");
        follower
    }

    /// Opens a stream whose handle is the partition's index, and waits for its first records.
    async fn open(&mut self, partition: i32) {
        self.request_open(partition).await;
        while !matches!(self.next().await, LeaderMessage::Data(data) if data.handle == partition as u32) {}
    }

    /// Requests a stream whose handle is the partition's index. Returns the records that arrive before the response.
    async fn request_open(&mut self, partition: i32) -> Vec<proto::Data> {
        let (handle, topic_id) = (partition as u32, TOPIC.0.0.to_vec().into());
        let open = proto::Open { handle, topic_id, partition, ..Default::default() };
        self.sender.try_send(FollowerMessage::Open(open)).unwrap();
        let mut earlier = Vec::new();
        loop {
            match self.next().await {
                LeaderMessage::Open(_) => return earlier,
                LeaderMessage::Data(data) => earlier.push(data),
                other => panic!("unexpected frame: {other:?}"),
            }
        }
    }

    async fn next(&mut self) -> LeaderMessage {
        timeout(TIMEOUT, self.frames.message()).await.unwrap().unwrap().unwrap().frame.unwrap()
    }
}

#[test]
fn a_backlog_does_not_delay_the_high_watermark_of_another_partition() {
    const BACKLOG_BATCHES: i64 = 60;
    let (quiet, busy) = (0, 1);
    let cluster = Cluster::new(2);
    for (index, batches, bytes) in [(quiet, 1, 10), (busy, BACKLOG_BATCHES, 1_000_000)] {
        cluster.open(NodeId(1), index);
        cluster.elect_on(NodeId(1), index, 1, 0);
        (0..batches).for_each(|_| drop(cluster.broker(1).produce(index, 1, bytes, Acks::Leader)));
    }
    block_on(async {
        let mut follower = TestFollower::connect(&cluster, u32::MAX).await;
        follower.open(quiet).await;
        follower.open(busy).await;
        let acks = proto::Acks {
            handle: vec![0],
            end_offset: vec![1],
            flushed_offset: vec![0],
            log_start: vec![0],
            ..Default::default()
        };
        follower.sender.try_send(FollowerMessage::Acks(acks)).unwrap();
        let mut pace = interval(Duration::from_millis(50));
        loop {
            pace.tick().await;
            match follower.next().await {
                LeaderMessage::Watermarks(marks) => break assert_eq!(marks.high_watermark, [1]),
                LeaderMessage::Data(data) => assert!(data.base_offset < BACKLOG_BATCHES - 1, "the backlog came first"),
                other => panic!("unexpected frame: {other:?}"),
            }
        }
    });
}

/// Makes broker 1 copy four records in epoch 0, of which three are committed. All four count as compacted.
fn copy_compacted_records(cluster: &Cluster) {
    let partition = cluster.broker(1).partition(0);
    let stream = StreamId(1);
    let leader_epoch = LeaderEpoch(0);
    let high_watermark = Offset(3);

    // The leader is not registered, so the broker does not open a stream of its own.
    let leader = NodeId(9);
    let leadership = Leadership { leader, leader_epoch, unclean_epoch: None, is_being_added: false, is_in_isr: true };
    follow(&partition, leadership, stream, OpenResponse::ok(high_watermark, Offset(0)));

    let mut copied = batch(0, 4, 10);
    copied.assign(Offset(0), leader_epoch);
    let header = DataHeader { compacted_to: Offset(4), ..DataHeader::new(stream, leader_epoch, Offset(0)) };
    partition.on_data(&header, Watermarks::new(high_watermark, Offset(0)), &[copied]).unwrap();
}

/// A follower empties its log if an unclean election truncates records that count as compacted. The loss of records
/// that were never committed must not have that effect.
#[test]
fn a_leader_does_not_report_uncommitted_records_as_compacted() {
    let cluster = Cluster::new(2);
    cluster.open(NodeId(1), 0);
    copy_compacted_records(&cluster);
    cluster.elect_on(NodeId(1), 0, 1, 1);

    block_on(async {
        let mut follower = TestFollower::connect(&cluster, u32::MAX).await;
        let open = proto::Open { topic_id: TOPIC.0.0.to_vec().into(), leader_epoch: 1, ..Default::default() };
        follower.sender.try_send(FollowerMessage::Open(open)).unwrap();
        assert!(matches!(follower.next().await, LeaderMessage::Open(_)), "the leader should respond first");

        let LeaderMessage::Data(data) = follower.next().await else { panic!("the leader should send records") };
        assert_eq!(data.compacted_to, 3);
    });
}

/// An outdated follower may have the only intact copy of the damaged records, and would otherwise discard it.
#[test]
fn a_leader_notifies_its_followers_that_it_is_damaged() {
    for is_damaged in [false, true] {
        let cluster = Cluster::new(2);
        cluster.open(NodeId(1), 0);
        cluster.elect_on(NodeId(1), 0, 1, 1);
        if is_damaged {
            cluster.broker(1).parts().expects_damage.store(true, Ordering::Relaxed);
            cluster.broker(1).partition(0).report_loss("a batch is corrupt");
        }

        block_on(async {
            let mut follower = TestFollower::connect(&cluster, u32::MAX).await;
            let open = proto::Open { topic_id: TOPIC.0.0.to_vec().into(), leader_epoch: 1, ..Default::default() };
            follower.sender.try_send(FollowerMessage::Open(open)).unwrap();
            let LeaderMessage::Open(opened) = follower.next().await else { panic!("the leader should respond first") };
            let Some(proto::open_result::Result::Accepted(accepted)) = opened.result else { panic!("{opened:?}") };
            assert_eq!(accepted.is_damaged, is_damaged);
        });
    }
}

/// The least credit that a frame uses while tenants compete.
const FRAME_CREDIT: u32 = 32 * 1024;

/// The owner and the name of a topic with many busy partitions.
const BUSY: (&str, &str) = ("User:eve", "clicks");

/// The stored form of `Owner::CLUSTER`.
const NO_TENANT: &str = "";

/// Queues a tiny batch in one partition for each owner and name in `topics`, and then grants twice `FRAME_CREDIT`.
/// Returns the partitions that the leader sends.
fn list_sent_partitions(topics: &[(&str, &'static str)]) -> Vec<u32> {
    let mut cluster = Cluster::new(2);
    let count = topics.len() as i32;
    for (index, &(owner, name)) in (0..count).zip(topics) {
        cluster.topic_name = name;
        cluster.open(NodeId(1), index);
        cluster.broker(1).partition(index).set_topic_owner(&Owner::new(owner));
        cluster.elect_on(NodeId(1), index, 1, 0);
        cluster.broker(1).produce(index, 1, 10, Acks::Leader);
    }
    block_on(async {
        let mut follower = TestFollower::connect(&cluster, 0).await;
        for index in 0..count {
            follower.request_open(index).await;
        }
        follower.sender.try_send(FollowerMessage::Credit(proto::Credit { bytes: 2 * FRAME_CREDIT })).unwrap();
        let LeaderMessage::Data(first) = follower.next().await else { panic!("the leader should send records") };

        // The leader has encoded all that it may send in one poll, so the response to this request marks the end.
        let mut sent = vec![first];
        sent.extend(follower.request_open(count).await);
        sent.iter().map(|data| data.handle).collect()
    })
}

#[test]
fn owners_take_turns_and_have_few_frames_in_flight() {
    // The competition begins with the second frame. A topic that an operator has created competes like any other.
    for other in [("User:bob", "orders"), (NO_TENANT, "orders")] {
        assert_eq!(list_sent_partitions(&[BUSY, BUSY, BUSY, BUSY, other]), [0, 4, 1], "{other:?}");
    }
}

#[test]
fn a_tenant_that_shares_only_with_internal_topics_has_many_frames_in_flight() {
    let mut topics = vec![BUSY; 40];
    topics.push((NO_TENANT, "__consumer_offsets"));
    let sent = list_sent_partitions(&topics);
    assert_eq!(sent[..3], [0, 40, 1]);
    assert_eq!(sent.len(), 32, "each frame should use 2 KiB of credit");
}

#[test]
fn the_frames_of_a_single_owner_use_only_the_credit_of_their_records() {
    assert_eq!(list_sent_partitions(&[BUSY; 40]), Vec::from_iter(0..40_u32));
}
