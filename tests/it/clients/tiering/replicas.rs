//! Tests of the replicas of a tiered partition: what they copy, and what they know when they become the leader.

use std::fs;
use std::path::PathBuf;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use dohle::kafka_wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use serde_json::Value;

use super::store::Store;
use super::topic::{
    EARLIEST_LOCAL, JOBS, LATEST_TIERED, SEGMENT_SETTINGS, TIERED, Topic, assert_consumes, decode_offsets, fetch,
};
use super::{SETTINGS, wait_for_status};
use crate::clients::mirroring::topics::topic_id;
use crate::clients::reassignments::reassign;
use crate::clients::tools::files;
use crate::cluster::Cluster;
use crate::health::{json_at, wait_for_failure_tolerance};
use crate::kafka_api::admin::wait_until_settled;
use crate::kafka_api::{WireClient, create, topic_on};
use crate::process::{eventually, poll_until};

const NODES: usize = 3;

/// Starts a node that is alone in the rack `rack-N`, and does not wait for it.
fn launch(cluster: &mut Cluster, node: usize, store: &Store) {
    cluster.configure(node, &[&format!("broker.rack=rack-{node}"), &store.url_setting()]);
    cluster.launch(node);
}

/// Starts three nodes, and creates the topic on these `replicas`.
pub(super) fn start_three_nodes(store: &Store, replicas: &[i32]) -> Cluster {
    start_three_nodes_with(store, replicas, &[])
}

pub(super) fn start_three_nodes_with(store: &Store, replicas: &[i32], settings: &[&str]) -> Cluster {
    let selector = "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector";
    let mut cluster = Cluster::new(NODES, &[&SETTINGS[..], &[selector], settings].concat());
    (1..=NODES).for_each(|node| launch(&mut cluster, node, store));
    cluster.wait_all_ready();

    let to_config = |(name, value): (&str, &str)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
        ..Default::default()
    };
    let configs = SEGMENT_SETTINGS.into_iter().chain([TIERED]).map(to_config).collect();
    let new = CreatableTopic { configs, ..topic_on(JOBS, replicas) };
    assert_eq!(create(&mut WireClient::connect(cluster.kafka(1)), vec![new], false)[0].1, ErrorCode::None);
    wait_until_settled(&cluster);
    cluster
}

/// Gives the partition these replicas, and waits until all are in sync and the first one leads.
#[track_caller]
pub(super) fn move_to<const N: usize>(cluster: &Cluster, replicas: [i32; N]) {
    let mut wire = WireClient::connect(cluster.kafka(1));
    reassign(&mut wire, JOBS, vec![replicas.to_vec()]);
    poll_until("the first node knows the replicas", || wire.partition(JOBS).replica_nodes, |found| *found == replicas);
    let find_leaders = || {
        wait_until_settled(cluster);
        [1, 2, 3].map(|node| WireClient::connect(cluster.kafka(node)).partition(JOBS).leader_id)
    };
    poll_until("every node knows the new leader", find_leaders, |leaders| *leaders == [replicas[0]; NODES]);
}

/// Waits until a node's segment files have exactly the records of the tail.
#[track_caller]
fn wait_for_tail_only(cluster: &Cluster, node: usize, topic: &Topic) {
    let directory = cluster.partition_dir(node, &format!("{JOBS}-0"));
    let read_offsets = || {
        let segments = files(&directory).into_iter().filter(|path| path.ends_with(".log"));
        segments.flat_map(|path| decode_offsets(fs::read(path).unwrap_or_default().into())).collect::<Vec<i64>>()
    };
    let tail = Vec::from_iter(topic.tail()..topic.end());
    poll_until(&format!("node {node} has only the tail"), read_offsets, |offsets| *offsets == tail);
}

/// Only the leader serves remote records, so it must not send their readers to a follower (T5).
fn check_follower_fetch(cluster: &Cluster, topic: &Topic) {
    let id = topic_id(cluster, JOBS);
    let fetch_from = |node: usize, offset: i64| {
        let fetched = fetch(&mut WireClient::connect(cluster.kafka(node)), id, offset, "rack-2");
        let has_records = fetched.records.is_some_and(|records| !records.is_empty());
        (fetched.error_code, fetched.preferred_read_replica, has_records)
    };
    let served = (ErrorCode::None, -1, true);
    poll_until(
        "the leader names the follower",
        || fetch_from(1, topic.tail()),
        |it| *it == (ErrorCode::None, 2, false),
    );
    poll_until("the follower serves the tail", || fetch_from(2, topic.tail()), |it| *it == served);
    poll_until("the leader serves remote records", || fetch_from(1, 0), |it| *it == served);

    wait_for_tail_only(cluster, 2, topic);
    assert_eq!(fetch_from(2, 0).0, ErrorCode::NotLeaderOrFollower);
    assert_consumes(&topic.consume_from(cluster.client().set("client.rack", "rack-2"), 0), 0..topic.end());
}

/// A rebalance, a drain and a new replication factor all get the sizes of their moves in the same way.
fn check_plan_counts_only_the_tail(cluster: &Cluster, topic: &Topic) {
    let tail_bytes = topic.batches.last().unwrap().len();
    let plan = || json_at(cluster.admin(1), "topic set-replication-factor jobs 3 --dry-run");
    poll_until("the plan copies only the tail", plan, |plan| plan["bytes"] == tail_bytes);
}

/// Returns the largest leader epoch up to `leader_epoch`, and the offset at which it ends.
fn find_epoch_end(topic: &Topic, leader_epoch: i32) -> (i32, i64) {
    let partitions = vec![OffsetForLeaderPartition { leader_epoch, ..Default::default() }];
    let topics = vec![OffsetForLeaderTopic { topic: JOBS.into(), partitions, ..Default::default() }];
    let request = OffsetForLeaderEpochRequest { topics, ..Default::default() };
    eventually("the leader knows where the epoch ends", || {
        let (mut wire, _) = topic.connect_to_leader().ok_or(ErrorCode::LeaderNotAvailable)?;
        let end = wire.call_latest(&request).topics[0].partitions.remove(0);
        if end.error_code.is_error() { Err(end.error_code) } else { Ok((end.leader_epoch, end.end_offset)) }
    })
}

/// Neither replica has ever had the first batch, so only the store can have given it the state of its producer (T6).
fn check_new_and_rebuilt_replicas(cluster: &mut Cluster, topic: &mut Topic) {
    let first_epoch = eventually("the tail's epoch is known", || topic.try_look_up(EARLIEST_LOCAL)).leader_epoch;
    let first_epoch_end = topic.end();
    move_to(cluster, [3, 1, 2]);
    wait_for_tail_only(cluster, 3, topic);
    topic.send(0);
    topic.append(2);
    topic.wait_until_tiered();

    wait_for_failure_tolerance(cluster, 1);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data_directory(2)).unwrap();
    cluster.restart(2);
    move_to(cluster, [2, 3, 1]);
    wait_for_tail_only(cluster, 2, topic);
    topic.send(0);
    topic.send(topic.batches.len() - 2);
    assert_eq!(find_epoch_end(topic, first_epoch), (first_epoch, first_epoch_end));
    topic.wait_for_start(0);
}

/// Leaves the store away.
fn check_leader_change_without_store(cluster: &Cluster, store: &Store, topic: &mut Topic) {
    let consumer = topic.consume_from(&cluster.client(), topic.tail());
    assert_consumes(&consumer, topic.tail()..topic.end());
    store.take_away();
    move_to(cluster, [1, 2, 3]);
    topic.append(1);
    assert_consumes(&consumer, topic.tail()..topic.end());
}

/// Restarts node 3 with a URL that leads to an empty directory, as a mount point does if nothing is mounted there.
fn check_node_local_path(cluster: &mut Cluster, store: &Store, wrong_store: &Store, topic: &mut Topic) {
    let local_start = topic.look_up(EARLIEST_LOCAL);
    wait_for_failure_tolerance(cluster, 1);
    cluster.stop(3);
    launch(cluster, 3, wrong_store);
    cluster.wait_ready(3);
    store.bring_back();

    // The leader uploads, but keeps its segment, because node 3 could not read it from the store (T4).
    topic.wait_for_offset(LATEST_TIERED, topic.tail() - 1);
    store.wait_until_settled();
    assert_eq!(topic.look_up(EARLIEST_LOCAL), local_start);
    wait_for_status(cluster, "only node 3 misses the marker", |status| {
        let brokers = status["brokers"].as_array().into_iter().flatten();
        let is_expected = |broker: &&Value| broker["sees_marker"] == (broker["node"] != 3);
        brokers.filter(is_expected).count() == NODES
    });

    move_to(cluster, [3, 1, 2]);
    topic.append(1);
    let is_failure = |line: &String| line.contains("remote.job_failed") && line.contains("has no marker");
    poll_until("node 3 refuses to upload", || cluster.log(3), |lines| lines.iter().any(is_failure));
    topic.assert_unreadable(0);
    topic.assert_readable(local_start..topic.end());
    assert_eq!(wrong_store.list(), Vec::<PathBuf>::new());

    move_to(cluster, [1, 2, 3]);
    topic.wait_for_offset(LATEST_TIERED, topic.tail() - 1);
    topic.wait_for_start(0);
}

#[test]
fn replicas_copy_only_the_local_tail_and_can_lead_with_it() {
    let [store, wrong_store] = [Store::new(), Store::new()];
    let mut cluster = start_three_nodes(&store, &[1, 2]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(3);
    topic.wait_until_tiered();

    check_follower_fetch(&cluster, &topic);
    check_plan_counts_only_the_tail(&cluster, &topic);
    check_new_and_rebuilt_replicas(&mut cluster, &mut topic);
    check_leader_change_without_store(&cluster, &store, &mut topic);
    check_node_local_path(&mut cluster, &store, &wrong_store, &mut topic);
}

/// Makes the producer snapshots of the first node unreadable.
fn damage_snapshots(cluster: &Cluster) {
    let paths = files(&cluster.partition_dir(1, &format!("{JOBS}-0")));
    for path in paths.iter().filter(|path| path.ends_with(".snapshot")) {
        fs::write(path, "damaged").unwrap();
    }
}

#[test]
fn a_retry_of_a_remote_batch_is_recognised_after_all_local_snapshots_are_lost() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let mut topic = Topic::create_tiered(&cluster, 3);

    // The next upload has no snapshot to start from, but must not forget the producers of the earlier segments.
    store.take_away();
    topic.append(1);
    damage_snapshots(&cluster);
    store.bring_back();
    topic.wait_until_tiered();

    cluster.stop(1);
    damage_snapshots(&cluster);
    cluster.restart(1);
    (0..topic.batches.len()).for_each(|index| topic.send(index));
}
