//! A broker whose metadata is missing or outdated must not return results that make clients drop or reread records.

use std::net::TcpStream;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use dohle::kafka_wire::messages::metadata::MetadataRequest;
use dohle::kafka_wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use super::admin::{create, topic, wait_until_settled};
use super::wire::{WireClient, batch};
use crate::cluster::{Cluster, SHORT_SESSION};
use crate::process::poll_until;

const TOPIC: &str = "orders";

#[test]
fn broker_without_metadata_closes_connections() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.launch_another(&["process.roles=broker"]);
    cluster.wait_ready(2);
    create(&mut WireClient::connect(cluster.kafka(2)), vec![topic(TOPIC, 1, 2)], false);
    (1..=2).for_each(|id| cluster.kill(id));

    cluster.launch(2);
    let address = cluster.kafka(2).to_owned();
    cluster.wait_until("the port is open", || TcpStream::connect(&address).is_ok());
    assert_eq!(WireClient::connect(&address).try_call(12, &MetadataRequest::default()), None);

    cluster.restart(1);
    cluster.wait_ready(2);
    WireClient::connect(&address).topic_id(TOPIC);
}

#[test]
fn leader_without_a_controller_does_not_deny_offsets_or_epochs() {
    // Until its lease expires with the session, the leader waits for the controller before each denial.
    let mut cluster = Cluster::new(2, &[SHORT_SESSION]);
    cluster.set_only_seed(1);
    cluster.configure(1, &["process.roles=controller"]);
    cluster.configure(2, &["process.roles=broker"]);
    (1..=2).for_each(|id| cluster.launch(id));
    cluster.wait_ready(2);
    let mut wire = WireClient::connect(cluster.kafka(2));
    create(&mut wire, vec![topic(TOPIC, 1, 1)], false);
    let errors = |wire: &mut WireClient| {
        let fetched = wire.call(4, &fetch(5)).responses[0].partitions[0].error_code;
        [fetched, wire.call(2, &epoch_end(5)).topics[0].partitions[0].error_code]
    };
    poll_until(
        "the leader is confirmed",
        || errors(&mut wire),
        |it| *it == [ErrorCode::OffsetOutOfRange, ErrorCode::None],
    );

    cluster.kill(1);
    assert_eq!(errors(&mut wire), [ErrorCode::NotLeaderOrFollower; 2]);
    assert_eq!(wire.call(4, &fetch(0)).responses[0].partitions[0].error_code, ErrorCode::None);
    let latest = &wire.call(1, &latest_offset()).topics[0].partitions[0];
    assert_eq!((latest.error_code, latest.offset), (ErrorCode::None, 0), "no other replica can have been elected");
}

#[test]
fn replaced_leader_returns_retriable_errors_when_it_resumes_from_a_freeze() {
    let cluster = Cluster::start(3, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic(TOPIC, 1, 3)], false);
    wait_until_settled(&cluster);
    let old = usize::try_from(wire.partition(TOPIC).leader_id).unwrap();
    let [mut fetcher, mut validator] = [(); 2].map(|()| WireClient::connect(cluster.kafka(old)));
    for wire in [&mut fetcher, &mut validator] {
        poll_until(
            "the leader serves",
            || wire.call(4, &fetch(0)).responses[0].partitions[0].error_code,
            |it| !it.is_error(),
        );
    }

    cluster.freeze(old);
    let mut other = WireClient::connect(cluster.kafka(old % 3 + 1));
    let is_new = |leader: i32| usize::try_from(leader).is_ok_and(|leader| leader != old);
    let partition = poll_until("a new leader is elected", || other.partition(TOPIC), |it| is_new(it.leader_id));
    let mut new = WireClient::connect(cluster.kafka(usize::try_from(partition.leader_id).unwrap()));
    poll_until("a record is written", || new.try_produce(TOPIC, batch(b"new")), |code| !code.is_error());
    fetcher.send(4, &fetch(1));
    validator.send(2, &epoch_end(partition.leader_epoch));
    cluster.resume(old);

    let fetched = fetcher.read_response::<FetchRequest>(4);
    assert_eq!(fetched.responses[0].partitions[0].error_code, ErrorCode::NotLeaderOrFollower);
    let validated = validator.read_response::<OffsetForLeaderEpochRequest>(2);
    assert_eq!(validated.topics[0].partitions[0].error_code, ErrorCode::NotLeaderOrFollower);
}

fn fetch(fetch_offset: i64) -> FetchRequest {
    let partitions = vec![FetchPartition { fetch_offset, partition_max_bytes: 1_000, ..Default::default() }];
    let topics = vec![FetchTopic { topic: TOPIC.into(), partitions, ..Default::default() }];
    FetchRequest { max_bytes: 1_000, topics, ..Default::default() }
}

fn epoch_end(leader_epoch: i32) -> OffsetForLeaderEpochRequest {
    let partitions = vec![OffsetForLeaderPartition { leader_epoch, ..Default::default() }];
    let topics = vec![OffsetForLeaderTopic { topic: TOPIC.into(), partitions, ..Default::default() }];
    OffsetForLeaderEpochRequest { topics, ..Default::default() }
}

fn latest_offset() -> ListOffsetsRequest {
    let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    ListOffsetsRequest { replica_id: -1, topics, ..Default::default() }
}
