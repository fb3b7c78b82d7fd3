//! Tests that one user cannot fill a broker's memory with the state of invented producers.

use dohle::base::ids::{ProducerEpoch, ProducerId};
use dohle::kafka_wire::ErrorCode;
use dohle::record::BatchBuilder;

use super::commands::shell;
use super::owners::ANONYMOUS_TENANT;
use super::sasl::{ALL_PASSWORD_MECHANISMS, Node};
use crate::cluster::Cluster;
use crate::kafka_api::wire::{WireClient, batch, now};
use crate::kafka_api::{create, topic};
use crate::process::poll_until;

const ROOM_FOR_100_PRODUCERS: &str = "dohle.producer.state.memory.bytes=51200";

fn write(wire: &mut WireClient, topic: &str, producer: i64, sequence: i32) -> ErrorCode {
    let builder = BatchBuilder::idempotent(ProducerId(producer), ProducerEpoch(0), sequence);
    let built = builder.record(now(), None, None, &[]).build();
    wire.try_produce(topic, built.parts().map(|part| &part[..]).concat().into())
}

/// Waits until the topic can be written. Then writes with 120 new producers, and returns how many were admitted.
fn flood(wire: &mut WireClient, topic: &str, first: i64) -> usize {
    poll_until("the topic has a leader", || wire.try_produce(topic, batch(b"plain")), |code| !code.is_error());
    let codes: Vec<ErrorCode> = (first..first + 120).map(|producer| write(wire, topic, producer, 0)).collect();
    assert!(codes.iter().all(|code| matches!(code, ErrorCode::None | ErrorCode::NotEnoughReplicas)), "{codes:?}");
    codes.iter().filter(|code| !code.is_error()).count()
}

#[test]
fn one_user_cannot_take_all_memory_for_producers() {
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS, ROOM_FOR_100_PRODUCERS]);
    node.create_topic();
    let [mut alice, mut bob] = ["alice", "bob"].map(|user| node.log_in(user));
    assert_eq!(flood(&mut alice, "t", 0), 90);
    assert_eq!(flood(&mut bob, "t", 1_000), 9);
    assert_eq!(write(&mut alice, "t", 0, 1), ErrorCode::None, "a known producer should continue");
    assert!(write(&mut alice, "t", 100, 1).is_error(), "a batch should not overtake one that was refused");
}

#[test]
fn producers_count_after_a_restart_and_until_their_topic_is_deleted() {
    let mut cluster = Cluster::start(1, &[ANONYMOUS_TENANT[0], ANONYMOUS_TENANT[1], ROOM_FOR_100_PRODUCERS]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let created = create(&mut wire, vec![topic("first", 1, 1), topic("second", 1, 1)], false);
    assert!(created.iter().all(|(_, code)| !code.is_error()), "{created:?}");
    assert_eq!(flood(&mut wire, "first", 0), 90);

    cluster.stop(1);
    cluster.restart(1);
    let mut wire = WireClient::connect(cluster.kafka(1));
    assert_eq!(flood(&mut wire, "second", 1_000), 10);

    shell(&cluster, 1, "dohle topic delete first --purge --yes").ok();
    poll_until("a new producer is admitted", || write(&mut wire, "second", 2_000, 0), |code| !code.is_error());
}

#[test]
fn an_open_cluster_admits_every_producer() {
    let cluster = Cluster::start(1, &[ROOM_FOR_100_PRODUCERS]);
    shell(&cluster, 1, "dohle topic create orders").ok();
    assert_eq!(flood(&mut WireClient::connect(cluster.kafka(1)), "orders", 0), 120);
}
