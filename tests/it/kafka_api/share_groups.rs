//! Tests of share groups: locks, acknowledgements, failover and changes of offsets.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use dohle::base::ids::Uuid;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use dohle::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
use dohle::kafka_wire::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use dohle::kafka_wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
};
use dohle::kafka_wire::messages::share_fetch::{FetchPartition, FetchTopic, ShareFetchRequest};
use dohle::kafka_wire::messages::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use dohle::record::BatchBuilder;

use super::admin::{SET, alter, change, create, topic, topic_on, wait_until_settled};
use super::coordinators::group_coordinator;
use super::wire::WireClient;
use crate::cluster::Cluster;
use crate::health::{dohle, json};
use crate::process::{eventually, http_text, poll_until, wait_for_count};

const GROUP: &str = "workers";
const TOPIC: &str = "jobs";
const GROUP_RESOURCE: i8 = 32;

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;

/// A member's session on one broker.
pub struct Worker {
    wire: WireClient,
    member: String,
    topic_id: Uuid,
    next_epoch: i32,
}

impl Worker {
    /// Joins the group, and connects to the topic's leader as node `via` knows it.
    pub fn join(cluster: &Cluster, via: usize, member: &str) -> Self {
        let send = || heartbeat(cluster, via, member, 0);
        poll_until("the member joins", send, |response| !response.error_code.is_error());
        Self::connect(cluster, leader(cluster, via), member)
    }

    fn connect(cluster: &Cluster, node: usize, member: &str) -> Self {
        let mut wire = WireClient::connect(cluster.kafka(node));
        Self { topic_id: wire.topic_id(TOPIC), wire, member: member.to_owned(), next_epoch: 0 }
    }

    fn take_epoch(&mut self) -> i32 {
        self.next_epoch += 1;
        self.next_epoch - 1
    }

    fn fetch_request(&mut self, max_records: i32) -> ShareFetchRequest {
        let partitions = vec![FetchPartition::default()];
        ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(self.member.as_str().into()),
            share_session_epoch: self.take_epoch(),
            max_wait_ms: 200,
            max_records,
            topics: vec![FetchTopic { topic_id: self.topic_id, partitions, ..Default::default() }],
            ..Default::default()
        }
    }

    /// Sends one fetch, and returns the error code of the whole request.
    pub fn fetch_error(&mut self) -> ErrorCode {
        let request = self.fetch_request(1);
        self.wire.call(2, &request).error_code
    }

    /// Sends one fetch, and returns the offset and delivery count of each acquired record, or `None` after an error.
    fn try_fetch(&mut self, max_records: i32) -> Option<Vec<(i64, i16)>> {
        let request = self.fetch_request(max_records);
        let response = self.wire.try_call(2, &request).filter(|response| !response.error_code.is_error())?;
        let mut records = Vec::new();
        for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
            if partition.error_code.is_error() {
                return None;
            }
            for range in &partition.acquired_records {
                records.extend((range.first_offset..=range.last_offset).map(|offset| (offset, range.delivery_count)));
            }
        }
        Some(records)
    }

    pub fn fetch(&mut self, max_records: i32) -> Vec<(i64, i16)> {
        poll_until(
            "records are acquired",
            || self.try_fetch(max_records).unwrap_or_default(),
            |records| !records.is_empty(),
        )
    }

    /// Acknowledges consecutive records, with one type for each.
    pub fn acknowledge(&mut self, first_offset: i64, types: &[i8]) -> ErrorCode {
        let (last_offset, acknowledge_types) = (first_offset + types.len() as i64 - 1, types.to_vec());
        let batch = AcknowledgementBatch { first_offset, last_offset, acknowledge_types, ..Default::default() };
        self.send_acknowledgements(vec![batch])
    }

    fn send_acknowledgements(&mut self, acknowledgement_batches: Vec<AcknowledgementBatch>) -> ErrorCode {
        let partitions = vec![AcknowledgePartition { acknowledgement_batches, ..Default::default() }];
        let request = ShareAcknowledgeRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(self.member.as_str().into()),
            share_session_epoch: self.take_epoch(),
            topics: vec![AcknowledgeTopic { topic_id: self.topic_id, partitions, ..Default::default() }],
            ..Default::default()
        };
        let response = self.wire.try_call(2, &request).filter(|response| !response.error_code.is_error());
        response.map_or(ErrorCode::NetworkException, |response| response.responses[0].partitions[0].error_code)
    }
}

pub fn leader(cluster: &Cluster, via: usize) -> usize {
    let leader = || WireClient::connect(cluster.kafka(via)).partition(TOPIC).leader_id;
    poll_until("the topic has a leader", leader, |leader| *leader > 0) as usize
}

fn coordinator(cluster: &Cluster, via: usize) -> WireClient {
    WireClient::connect(cluster.kafka(group_coordinator(cluster.kafka(via), GROUP)))
}

fn heartbeat(cluster: &Cluster, via: usize, member: &str, member_epoch: i32) -> ShareGroupHeartbeatResponse {
    coordinator(cluster, via).call_latest(&ShareGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: member.into(),
        member_epoch,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        ..Default::default()
    })
}

/// Returns a share group's start offset and lag for the first partition of a topic.
pub fn start_offset_and_lag(address: &str, group: &str, topic: &str) -> (i64, i64) {
    let topic =
        DescribeShareGroupOffsetsRequestTopic { topic_name: topic.into(), partitions: vec![0], ..Default::default() };
    let group = DescribeShareGroupOffsetsRequestGroup {
        group_id: group.into(),
        topics: Some(vec![topic]),
        ..Default::default()
    };
    let request = DescribeShareGroupOffsetsRequest { groups: vec![group], ..Default::default() };
    let describe = || WireClient::connect(address).call_latest(&request).groups.remove(0);
    let group = poll_until("the offsets are described", describe, |group| !group.error_code.is_error());
    (group.topics[0].partitions[0].start_offset, group.topics[0].partitions[0].lag)
}

/// Returns the group's start offset and lag. A response has no lag if the leader is down or slow.
fn wait_for_known_lag(address: &str) -> (i64, i64) {
    poll_until("the lag is known", || start_offset_and_lag(address, GROUP, TOPIC), |(_, lag)| *lag >= 0)
}

/// Starts a cluster with ten records in batches of their own. The group starts at the first one.
pub fn start(size: usize, settings: &[&str]) -> Cluster {
    let cluster = Cluster::start(size, &[settings, &["share.coordinator.state.topic.num.partitions=3"]].concat());
    let mut wire = WireClient::connect(cluster.kafka(1));
    let earliest = change(GROUP_RESOURCE, GROUP, &[("share.auto.offset.reset", SET, Some("earliest"))]);
    assert_eq!(alter(&mut wire, vec![earliest]), [ErrorCode::None]);
    create(&mut wire, vec![topic(TOPIC, 1, size as i16)], false);
    wait_until_settled(&cluster);
    let (topic_id, mut wire) = (wire.topic_id(TOPIC), WireClient::connect(cluster.kafka(leader(&cluster, 1))));
    let first = || wire.try_produce(TOPIC, super::wire::batch(b"job"));
    poll_until("the leader accepts records", first, |code| !code.is_error());
    (1..10).for_each(|_| wire.produce(topic_id, 0, b"job"));
    cluster
}

#[test]
fn members_share_a_partition_and_acknowledge_only_their_own_records() {
    let cluster = start(1, &["group.share.delivery.count.limit=2"]);
    let [mut first, mut second] = ["first", "second"].map(|member| Worker::join(&cluster, 1, member));
    assert_eq!(first.fetch(3), [(0, 1), (1, 1), (2, 1)]);
    assert_eq!(second.fetch(2), [(3, 1), (4, 1)]);
    assert_eq!(second.acknowledge(2, &[ACCEPT, ACCEPT]), ErrorCode::InvalidRecordState);
    assert_eq!(second.acknowledge(3, &[ACCEPT, ACCEPT]), ErrorCode::None);
    assert_eq!(first.acknowledge(0, &[ACCEPT, RELEASE, REJECT]), ErrorCode::None);
    assert_eq!(wait_for_known_lag(cluster.kafka(1)), (1, 6));
    let described = json(&cluster, 1, "group describe workers");
    assert!(described["type"] == "share" && described["partitions"][0]["committed"] == 1, "{described}");

    assert_eq!(second.fetch(1), [(1, 2)]);
    assert_eq!(second.acknowledge(1, &[RELEASE]), ErrorCode::None);
    assert_eq!(wait_for_known_lag(cluster.kafka(1)), (5, 5), "the delivery limit was reached");
    let (_, metrics) = http_text(cluster.admin(1), "/metrics").unwrap();
    for sample in ["sessions 2", "records_total{event=\"accepted\"} 3", "records_total{event=\"exhausted\"} 1"] {
        assert!(metrics.contains(&format!("dohle_share_{sample}\n")), "{sample} is missing from {metrics}");
    }
}

#[test]
fn records_are_delivered_again_after_a_disconnect_and_after_a_lock_expires() {
    let cluster =
        start(1, &["group.share.record.lock.duration.ms=1000", "group.share.min.record.lock.duration.ms=1000"]);
    let [mut first, mut second] = ["first", "second"].map(|member| Worker::join(&cluster, 1, member));
    assert_eq!(first.fetch(10).len(), 10);
    assert_eq!(second.fetch(1), [(0, 2)]);
    assert_eq!(first.acknowledge(0, &[ACCEPT]), ErrorCode::InvalidRecordState);

    let cluster =
        start(1, &["group.share.record.lock.duration.ms=3600000", "group.share.max.record.lock.duration.ms=3600000"]);
    let [mut first, mut second] = ["first", "second"].map(|member| Worker::join(&cluster, 1, member));
    assert_eq!(first.fetch(10).len(), 10);
    assert_eq!(second.try_fetch(1), Some(Vec::new()));
    drop(first);
    assert_eq!(second.fetch(1), [(0, 2)]);
}

#[test]
fn acknowledgements_survive_killing_each_node_in_turn() {
    let mut cluster = start(3, &["auto.leader.rebalance.enable=false"]);
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(10).len(), 10);
    assert_eq!(worker.acknowledge(1, &[ACCEPT, RELEASE, REJECT, ACCEPT]), ErrorCode::None);
    assert_eq!(worker.acknowledge(7, &[ACCEPT]), ErrorCode::None);
    let old_leader = leader(&cluster, 1);
    cluster.kill(old_leader);
    let new_leader = poll_until("the leader changes", || leader(&cluster, old_leader % 3 + 1), |it| *it != old_leader);
    let mut worker = Worker::connect(&cluster, new_leader, "worker");
    // As in Kafka, a delivery counts only once it has ended and that has been stored.
    assert_eq!(worker.fetch(10), [(0, 1), (2, 2), (5, 1), (6, 1), (8, 1), (9, 1)]);
    assert_eq!(worker.acknowledge(0, &[ACCEPT]), ErrorCode::None);
    cluster.restart(old_leader);
    for node in 1..=3 {
        cluster.kill(node);
        cluster.restart(node);
        assert_eq!(wait_for_known_lag(cluster.kafka(node)), (2, 5));
    }
}

/// The offsets that workers have received, and those whose acceptance was confirmed.
#[derive(Default)]
struct History {
    received: BTreeSet<i64>,
    confirmed: BTreeSet<i64>,
    /// The confirmed offsets that a later fetch returned.
    repeated: BTreeSet<i64>,
}

/// Fetches records and accepts them. Returns `None` if a request fails, for example on a broker that is not the leader.
fn work_once(worker: &mut Worker, history: &Mutex<History>) -> Option<()> {
    let confirmed = history.lock().unwrap().confirmed.clone();
    let offsets: Vec<i64> = worker.try_fetch(5)?.into_iter().map(|(offset, _)| offset).collect();
    history.lock().unwrap().received.extend(&offsets);
    history.lock().unwrap().repeated.extend(offsets.iter().filter(|offset| confirmed.contains(offset)));
    for offset in offsets {
        (worker.acknowledge(offset, &[ACCEPT]) == ErrorCode::None).then_some(())?;
        history.lock().unwrap().confirmed.insert(offset);
    }
    Some(())
}

/// Sets a flag when it is dropped, so that threads also stop after a failed assertion.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn busy_workers_get_every_record_and_no_confirmed_one_again_while_nodes_are_killed() {
    const RECORDS: usize = 3_000;
    let mut cluster = start(3, &["group.share.delivery.count.limit=10"]);
    // Produce before joining, because the member sends no heartbeats and its session could expire in the meantime.
    let mut producer = Worker::connect(&cluster, leader(&cluster, 1), "producer");
    producer.wire.produce_many(producer.topic_id, RECORDS - 10, b"job");
    let mut first = Worker::join(&cluster, 1, "first");
    assert_eq!(first.fetch(1), [(0, 1)]);
    let (topic_id, addresses) = (first.topic_id, &[1, 2, 3].map(|node| cluster.kafka(node).to_owned()));
    drop(first);
    let (history, is_done) = (&Mutex::new(History::default()), &AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = SetOnDrop(is_done);
        for member in ["a", "b", "c", "d"] {
            let connect = move |address: &String| {
                let wire = WireClient::try_connect(address).ok()?;
                let mut worker = Worker { wire, member: member.to_owned(), topic_id, next_epoch: 0 };
                work_once(&mut worker, history).map(|()| worker)
            };
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    let find_leader = || addresses.iter().find_map(connect).ok_or("no broker serves the fetch");
                    let mut worker = eventually("the worker finds the leader", find_leader);
                    while !is_done.load(Ordering::Relaxed) && work_once(&mut worker, history).is_some() {}
                }
            });
        }
        let received = || history.lock().unwrap().received.len();
        for round in 0..3 {
            wait_for_count("records are received", 100 + round * 300, received);
            let victim = if round == 1 { leader(&cluster, 1) % 3 + 1 } else { leader(&cluster, 1) };
            cluster.kill(victim);
            wait_for_count("records are received again", (received() + 100).min(RECORDS), received);
            cluster.restart(victim);
        }
        wait_for_count("all records are received", RECORDS, received);
        let describe = || start_offset_and_lag(cluster.kafka(1), GROUP, TOPIC);
        poll_until("all records are finished", describe, |it| *it == (RECORDS as i64, 0));
    });
    assert_eq!(history.lock().unwrap().repeated, BTreeSet::new());
}

const SMALL_GROUP_MEMORY: &str = "dohle.group.state.memory.bytes=1048576";

/// Appends one batch of `count` records. A fetch acquires a whole batch, however few records it requests.
fn produce_batch(cluster: &Cluster, count: usize) {
    let mut builder = BatchBuilder::new();
    for _ in 0..count {
        builder.push(super::wire::now(), None, Some(&b"job"[..]), &[]);
    }
    let bytes: Vec<u8> = builder.build().parts().map(|part| &part[..]).concat();
    assert_eq!(WireClient::connect(cluster.kafka(1)).try_produce(TOPIC, bytes.into()), ErrorCode::None);
}

/// Releases every second one of the first `count` records, and accepts the others. Then checks that deliveries slow
/// down, and that the worker can still finish exactly the remaining records.
fn fragment_and_finish(worker: &mut Worker, count: usize) {
    let types: Vec<i8> = [RELEASE, ACCEPT].into_iter().cycle().take(count).collect();
    assert_eq!(worker.acknowledge(0, &types), ErrorCode::None);

    let accept = |offset: i64| AcknowledgementBatch {
        first_offset: offset,
        last_offset: offset,
        acknowledge_types: vec![ACCEPT],
        ..Default::default()
    };
    let mut received: Vec<i64> = Vec::new();
    while received.len() < count.div_ceil(2) {
        let offsets: Vec<i64> = worker.fetch(500).into_iter().map(|(offset, _)| offset).collect();
        // The large batch begins at offset 10. A read that ends before it does not reach the limit.
        assert!(!offsets.contains(&10) || offsets.len() == 8, "only 16 offsets should be delivered: {offsets:?}");
        assert_eq!(worker.send_acknowledgements(offsets.iter().copied().map(accept).collect()), ErrorCode::None);
        received.extend(offsets.into_iter().filter(|offset| *offset < count as i64));
    }
    assert_eq!(received, (0..count as i64).step_by(2).collect::<Vec<_>>());
}

#[test]
fn a_leader_locks_only_as_many_records_as_it_has_memory_for() {
    let cluster = start(1, &[SMALL_GROUP_MEMORY]);
    produce_batch(&cluster, 20_000);
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(500).len(), 8_192);
    fragment_and_finish(&mut worker, 8_192);
}

#[test]
fn deliveries_slow_down_while_the_coordinator_has_no_memory_for_more_ranges() {
    let cluster = start(1, &[SMALL_GROUP_MEMORY, "offset.metadata.max.bytes=30000"]);
    produce_batch(&cluster, 1_990);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(500).len(), 2_000);

    // Existing offsets may grow to twice the total, which leaves less room than the ranges will need.
    let mut commit = |group: usize, metadata_bytes: usize| {
        let committed_metadata = Some("m".repeat(metadata_bytes).into());
        let partitions = vec![OffsetCommitRequestPartition { committed_metadata, ..Default::default() }];
        let request = OffsetCommitRequest {
            group_id: format!("filler-{group}").into(),
            generation_id_or_member_epoch: -1,
            topics: vec![OffsetCommitRequestTopic { name: TOPIC.into(), partitions, ..Default::default() }],
            ..Default::default()
        };
        wire.call(9, &request).topics[0].partitions[0].error_code
    };
    for group in 0..80 {
        poll_until("the offset is committed", || commit(group, 0), |code| !code.is_error());
    }
    assert!((0..80).any(|group| commit(group, 30_000) == ErrorCode::PolicyViolation));

    fragment_and_finish(&mut worker, 2_000);
}

#[test]
fn offsets_change_only_while_the_group_is_empty() {
    let cluster = start(1, &[]);
    let partitions = vec![AlterShareGroupOffsetsRequestPartition { start_offset: 1, ..Default::default() }];
    let topics =
        vec![AlterShareGroupOffsetsRequestTopic { topic_name: TOPIC.into(), partitions, ..Default::default() }];
    let reset = AlterShareGroupOffsetsRequest { group_id: GROUP.into(), topics, ..Default::default() };
    let topics = vec![DeleteShareGroupOffsetsRequestTopic { topic_name: TOPIC.into(), ..Default::default() }];
    let delete_offsets = DeleteShareGroupOffsetsRequest { group_id: GROUP.into(), topics, ..Default::default() };
    let delete = DeleteGroupsRequest { groups_names: vec![GROUP.into()], ..Default::default() };

    let (mut worker, mut admin) = (Worker::join(&cluster, 1, "worker"), coordinator(&cluster, 1));
    assert_eq!(worker.fetch(10).len(), 10);
    assert_eq!(worker.acknowledge(0, &[ACCEPT; 10]), ErrorCode::None);
    assert_eq!(admin.call_latest(&reset).error_code, ErrorCode::NonEmptyGroup);
    assert_eq!(admin.call_latest(&delete_offsets).error_code, ErrorCode::NonEmptyGroup);
    assert_eq!(admin.call_latest(&delete).results[0].error_code, ErrorCode::NonEmptyGroup);

    assert_eq!(heartbeat(&cluster, 1, "worker", -1).error_code, ErrorCode::None);
    assert_eq!(admin.call_latest(&reset).error_code, ErrorCode::None);
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(1), [(1, 1)], "the leader should discard the state that it has cached");
    heartbeat(&cluster, 1, "worker", -1);
    assert_eq!(admin.call_latest(&delete_offsets).responses[0].error_code, ErrorCode::None);
    assert_ne!(worker.acknowledge(1, &[ACCEPT]), ErrorCode::None);
    assert_eq!(start_offset_and_lag(cluster.kafka(1), GROUP, TOPIC), (-1, -1));

    let consumer = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: "consumer".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    assert_eq!(admin.call_latest(&consumer).error_code, ErrorCode::GroupIdNotFound);
    assert_eq!(admin.call_latest(&delete).results[0].error_code, ErrorCode::None);
    assert_eq!(admin.call_latest(&consumer).error_code, ErrorCode::None);
    assert_eq!(heartbeat(&cluster, 1, "worker", 0).error_code, ErrorCode::GroupIdNotFound);
}

#[test]
fn a_compacted_dead_letter_topic_accepts_records_without_keys() {
    let cluster = start(1, &[]);
    let run = |arguments| dohle(&cluster, 1, arguments).1;
    let mut worker = Worker::join(&cluster, 1, "worker");
    let warning = run("config set --group workers errors.deadletterqueue.topic.name=dlq.jobs");
    assert!(warning.contains("will drop its dead letters, because topic dlq.jobs does not exist"), "{warning}");
    assert!(run("explain group workers").contains("It drops its dead letters"));
    run("topic create dlq.jobs -c errors.deadletterqueue.group.enable=true -c cleanup.policy=compact");
    assert!(run("explain group workers").contains("Its dead letters go to topic dlq.jobs."));

    assert_eq!(worker.fetch(2).len(), 2);
    assert_eq!(worker.acknowledge(0, &[REJECT, REJECT]), ErrorCode::None);
    let finished = || start_offset_and_lag(cluster.kafka(1), GROUP, TOPIC).0;
    poll_until("the records are finished", finished, |start| *start == 2);
    assert_eq!(run("topic consume dlq.jobs --print key"), "jobs-0-0\njobs-0-1\n");
}

#[test]
fn dead_letters_are_written_after_their_members_and_their_leader_are_gone() {
    let mut cluster = start(3, &["auto.leader.rebalance.enable=false"]);
    let source = leader(&cluster, 1);
    let destination = source % 3 + 1;
    create(&mut WireClient::connect(cluster.kafka(source)), vec![topic_on("dlq.jobs", &[destination as i32])], false);
    json(&cluster, source, "config set --topic dlq.jobs errors.deadletterqueue.group.enable=true");
    json(&cluster, source, "config set --group workers errors.deadletterqueue.topic.name=dlq.jobs");
    let mut worker = Worker::join(&cluster, source, "worker");
    assert_eq!(worker.fetch(2).len(), 2);
    cluster.stop(destination);

    // The stopped node may have stored the group's state. The change that fences it also moves that state.
    let mut wire = WireClient::connect(cluster.kafka(source));
    cluster.wait_until("the stopped node is fenced", || wire.partition("dlq.jobs").leader_id == -1);
    assert_eq!(worker.acknowledge(0, &[REJECT, REJECT]), ErrorCode::None);
    let leave = || heartbeat(&cluster, source, "worker", -1).error_code;
    poll_until("the member leaves", leave, |code| !code.is_retriable());

    let request = DeleteGroupsRequest { groups_names: vec![GROUP.into()], ..Default::default() };
    let delete = |cluster: &Cluster| {
        let send = || coordinator(cluster, source).call_latest(&request).results[0].error_code;
        poll_until("the coordinator responds", send, |code| !code.is_retriable())
    };
    assert_eq!(delete(&cluster), ErrorCode::NonEmptyGroup);
    for command in ["group reset workers --to-latest --topic jobs --execute --yes", "group delete workers --yes"] {
        // While the stopped node's coordinators move, the first attempt can fail, and its outcome is then unknown.
        // The lookups before that attempt can time out too, which makes the command exit with status 3.
        let run = || dohle(&cluster, source, command);
        let is_known = |(code, output): &(Option<i32>, String)| *code != Some(3) && !output.contains("may or may not");
        let (_, output) = poll_until("the outcome is known", run, is_known);
        assert!(output.contains("was not changed, because its dead letters are still waiting"), "{output}");
    }

    cluster.kill(source);
    [source, destination].into_iter().for_each(|node| cluster.launch(node));
    [source, destination].into_iter().for_each(|node| cluster.wait_ready(node));
    let finished = || start_offset_and_lag(cluster.kafka(source), GROUP, TOPIC).0;
    poll_until("the records are finished", finished, |start| *start == 2);
    assert_eq!(dohle(&cluster, source, "topic consume dlq.jobs").1.lines().count(), 2);
    assert_eq!(delete(&cluster), ErrorCode::None);
}

#[test]
fn new_records_are_delivered_at_offsets_that_the_log_has_lost() {
    let mut cluster = start(1, &[]);
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(10).len(), 10);
    assert_eq!(worker.acknowledge(0, &[ACCEPT; 7]), ErrorCode::None);
    assert_eq!(worker.acknowledge(8, &[ACCEPT; 2]), ErrorCode::None);

    // Keep five of the ten batches. The log then grows past the old offsets before any member fetches.
    cluster.kill(1);
    let segment = cluster.partition_dir(1, "jobs-0").join("00000000000000000000.log");
    let bytes = std::fs::read(&segment).unwrap();
    let checkpoint = segment.with_file_name("leader-epoch-checkpoint");
    let first_epochs = std::fs::read(&checkpoint).unwrap();
    std::fs::write(&segment, &bytes[..bytes.len() / 2]).unwrap();
    cluster.restart(1);
    let mut worker = Worker::join(&cluster, 1, "worker");
    (5..12).for_each(|_| worker.wire.produce(worker.topic_id, 0, b"new job"));
    assert_eq!(worker.fetch(10), Vec::from_iter((5..12).map(|offset| (offset, 1))));
    assert_eq!(worker.acknowledge(5, &[ACCEPT; 3]), ErrorCode::None);

    // The next leader must not discard the state again.
    cluster.kill(1);
    cluster.restart(1);
    let mut worker = Worker::join(&cluster, 1, "worker");
    assert_eq!(worker.fetch(1), [(8, 1)]);
    assert_eq!(worker.acknowledge(8, &[RELEASE]), ErrorCode::None);

    // The first log returns, as after a second unclean election. It has another record at offset 8, which must not
    // inherit the failed delivery. That record could otherwise get a dead letter, and be replayed.
    cluster.kill(1);
    std::fs::write(&segment, &bytes).unwrap();
    std::fs::write(&checkpoint, first_epochs).unwrap();
    cluster.restart(1);
    assert_eq!(Worker::join(&cluster, 1, "worker").fetch(1), [(8, 1)]);

    // The group has passed over the returned record at offset 7, which it never accepted.
    let is_reported = |lines: &Vec<String>| lines.iter().any(|line| line.contains("share.divergence_unknown"));
    poll_until("the leader warns of skipped records", || cluster.log(1), is_reported);
}

#[test]
fn the_fetch_quota_throttles_share_consumers() {
    let cluster = start(1, &[]);
    json(&cluster, 1, "quota set --user ANONYMOUS consumer_byte_rate=1");
    let mut worker = Worker::join(&cluster, 1, "worker");
    let fetch = || {
        let request = worker.fetch_request(10);
        worker.wire.call_latest(&request).throttle_time_ms
    };
    poll_until("a fetch is throttled", fetch, |throttle_ms| *throttle_ms > 0);
}

#[test]
fn share_groups_are_refused_while_their_feature_is_off() {
    let cluster = Cluster::start(1, &[]);
    assert_eq!(WireClient::connect(cluster.kafka(1)).downgrade_feature("share.version", 0), ErrorCode::None);
    assert_eq!(heartbeat(&cluster, 1, "worker", 0).error_code, ErrorCode::UnsupportedVersion);
}

#[test]
fn invented_partitions_do_not_use_up_the_sessions_of_a_broker() {
    let cluster = start(1, &[]);
    let partitions = (0..100).map(|partition_index| FetchPartition { partition_index, ..Default::default() }).collect();
    let mut request = ShareFetchRequest {
        group_id: Some(GROUP.into()),
        member_id: Some("intruder".into()),
        max_records: 1,
        topics: vec![FetchTopic { topic_id: Uuid([7; 16]), partitions, ..Default::default() }],
        ..Default::default()
    };
    let mut wire = WireClient::connect(cluster.kafka(1));
    assert_eq!(wire.call_latest(&request).responses[0].partitions[99].error_code, ErrorCode::UnknownTopicId);
    request.share_session_epoch = 1;
    assert_eq!(wire.call_latest(&request).error_code, ErrorCode::ShareSessionNotFound);
}
