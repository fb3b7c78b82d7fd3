//! Tests of consumer groups while their coordinators are killed or stopped in turn.
//!
//! The members must process and eventually commit every acked record. During a graceful shutdown, they may receive only
//! retriable errors. `DOHLE_KILLS` sets the number of shutdowns, for measurements.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dohle::kafka_wire::internal_topics::consumer_offsets::OffsetsRecord;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::{ClientConfig, ClientContext, TopicPartitionList};

use super::checker::Record;
use super::failover::{
    NODES, PARTITIONS, TOPIC, is_measuring, is_retriable, kill_count, leader_count, summarize, wait_for_full_isr,
};
use super::load::{ClientProgram, Load, StopFlag};
use super::tools::{client_path, install_client};
use super::{consumer, count_records, create_topic, observer, partitions, to_record};
use crate::cluster::Cluster;
use crate::kafka_api::coordinators::group_coordinator;
use crate::process::{TIMEOUT, eventually, poll_until, wait_for_count};
use crate::programs::is_missing;

const MEMBERS: usize = 3;

/// The number of offsets by which a group must advance in each partition after a node goes down.
const ADVANCE: usize = 11;

/// How many produced records must be acknowledged between two node shutdowns.
const ACKS_PER_KILL: usize = 500;

#[test]
fn group_keeps_consuming_while_every_node_is_killed() {
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    consume_through_failover(&mut cluster, Cluster::kill, |client| vec![TestGroup::librdkafka(client, "range")]);
}

/// Starts one group of Java consumers for each rebalance protocol.
fn start_java_groups(client: &ClientConfig) -> Vec<TestGroup> {
    ["classic", "consumer"].map(|protocol| TestGroup::java(client, protocol)).into()
}

/// Shuts down each node in turn while groups consume. Returns the non-retriable errors that the members received.
fn consume_through_failover(
    cluster: &mut Cluster,
    shut_down: fn(&mut Cluster, usize),
    start_groups: fn(&ClientConfig) -> Vec<TestGroup>,
) -> Vec<String> {
    let client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let observer = observer(&client);
    wait_for_full_isr(&observer);

    let groups = start_groups(&client);
    let mut gaps = vec![Vec::new(); groups.len()];
    let load = Load::librdkafka(&client);
    let active_members = || groups.iter().map(TestGroup::active_members).sum();
    wait_for_count("every member has read a record", groups.len() * MEMBERS, active_members);
    for id in (1..=NODES).cycle().take(kill_count()) {
        load.acks.wait_for(load.acks.count() + ACKS_PER_KILL);
        let (stopped_at, processed) = (Instant::now(), groups.iter().map(TestGroup::progress).collect::<Vec<_>>());
        let coordinated: Vec<_> =
            groups.iter().map(|group| group_coordinator(cluster.kafka(id), group.id) == id).collect();
        println!("shutting down node {id}, which leads {} partitions", leader_count(&observer, id));
        shut_down(cluster, id);
        for (group, processed) in groups.iter().zip(&processed) {
            wait_for_count("the group has advanced in every partition", PARTITIONS as usize * ADVANCE, || {
                let now = group.progress();
                processed.iter().map(|(partition, offset)| ADVANCE.min((now[partition] - offset) as usize)).sum()
            });
            println!("node {id} went down; {} advanced in every partition after {:?}", group.id, stopped_at.elapsed());
        }
        cluster.restart(id);
        wait_for_full_isr(&observer);
        for ((group, gaps), _) in groups.iter().zip(&mut gaps).zip(coordinated).filter(|(_, coordinated)| *coordinated)
        {
            gaps.extend(group.members.iter().map(|member| member.gap(stopped_at).as_millis()));
        }
    }
    for (group, gaps) in groups.iter().zip(gaps) {
        println!("{}: time without a commit after the coordinator went down: {}", group.id, summarize(gaps));
    }
    let (sent, acks) = load.finish();
    let (all, acked) = (count_records(&observer, TOPIC), acks.records());
    println!("{sent} records sent, {} acked", acked.len());
    let finish = |group: TestGroup| {
        wait_for_count("every record is processed", all, || group.found().len());
        let (id, found) = (group.id, group.found());
        let missing: Vec<_> = acked.iter().filter(|it| !found.contains(&(it.partition, it.number))).collect();
        assert!(missing.is_empty(), "acked, but not processed by {id}: {missing:?}");

        // A member does not repeat its last commit if the coordinator is moving, so all commits must precede that one.
        let end = i64::try_from(all).unwrap();
        poll_until("every record is committed", || committed_total(&client, id), |total| *total == end);
        let errors = group.leave();
        assert_eq!(committed_total(&client, id), end, "{id}");
        errors
    };
    groups.into_iter().flat_map(finish).collect()
}

/// What one consumer group member has observed: the records that it read, the times of its offset commits, and its
/// errors.
#[derive(Clone, Default)]
struct MemberLog {
    found: Arc<Mutex<Vec<Record>>>,
    commits: Arc<Mutex<Vec<Instant>>>,
    errors: Arc<Mutex<Vec<String>>>,
}

impl ClientContext for MemberLog {}

impl ConsumerContext for MemberLog {
    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        self.record_commit(result);
    }
}

impl MemberLog {
    fn record_commit(&self, result: KafkaResult<()>) {
        match result {
            Ok(()) => self.commits.lock().unwrap().push(Instant::now()),
            // There was nothing to commit.
            Err(KafkaError::ConsumerCommit(RDKafkaErrorCode::NoOffset)) => {}
            Err(KafkaError::ConsumerCommit(error)) if is_retriable(error) => {}
            Err(error) => self.errors.lock().unwrap().push(error.to_string()),
        }
    }

    /// Parses and records one output line of a member that runs in an external program.
    fn record_line(&self, line: &str) {
        match line.strip_prefix("found ") {
            Some(record) => self.found.lock().unwrap().push(Record::parse(record)),
            None if line == "committed" => self.record_commit(Ok(())),
            None => self.errors.lock().unwrap().push(line.to_owned()),
        }
    }

    /// Returns the longest interval between two consecutive commits, ignoring intervals that ended before `from`.
    fn gap(&self, from: Instant) -> Duration {
        let commits = self.commits.lock().unwrap();
        let gaps = commits.windows(2).filter(|pair| pair[1] > from).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or_default()
    }
}

/// A consumer group whose members commit the records that they have processed.
struct TestGroup {
    id: &'static str,
    members: Vec<MemberLog>,
    consumers: Consumers,
}

enum Consumers {
    Threads(StopFlag, Vec<JoinHandle<()>>),
    External(ClientProgram),
}

impl TestGroup {
    fn librdkafka(client: &ClientConfig, assignor: &str) -> Self {
        let id = "readers";
        let mut config = client.clone();
        config.set("group.id", id).set("partition.assignment.strategy", assignor);
        config.set("auto.offset.reset", "earliest").set("auto.commit.interval.ms", "100");
        let (members, stop) = (member_logs(), StopFlag::default());
        let threads = members.iter().map(|log| {
            let consumer: BaseConsumer<MemberLog> = config.create_with_context(log.clone()).unwrap();
            consumer.subscribe(&[TOPIC]).unwrap();
            let (log, stopped) = (log.clone(), Arc::clone(&stop.0));
            std::thread::spawn(move || read_until(&consumer, &log, &stopped))
        });
        let threads = threads.collect();
        Self { id, consumers: Consumers::Threads(stop, threads), members }
    }

    /// Starts a group of Java consumers that use the rebalance protocol `protocol`, which is also the group id.
    fn java(client: &ClientConfig, protocol: &'static str) -> Self {
        let mut command = Command::new(install_client("kafka-tools.sh"));
        command.args([&client_path("java/Readers.java"), protocol, client.get("bootstrap.servers").unwrap(), TOPIC]);
        let members = member_logs();
        let logs = members.clone();
        let program = ClientProgram::start(command.arg(MEMBERS.to_string()), move |line| {
            let (member, rest) = line.split_once(' ').unwrap();
            logs[member.parse::<usize>().unwrap()].record_line(rest);
        });
        Self { id: protocol, members, consumers: Consumers::External(program) }
    }

    /// Returns the number of members that have read a record.
    fn active_members(&self) -> usize {
        self.members.iter().filter(|member| !member.found.lock().unwrap().is_empty()).count()
    }

    /// Returns the highest offset read in each partition.
    fn progress(&self) -> BTreeMap<i32, i64> {
        let mut furthest: BTreeMap<i32, i64> = (0..PARTITIONS).map(|partition| (partition, -1)).collect();
        for record in self.members.iter().flat_map(|member| member.found.lock().unwrap().clone()) {
            let offset = furthest.entry(record.partition).or_default();
            *offset = record.offset.max(*offset);
        }
        furthest
    }

    fn found(&self) -> BTreeSet<(i32, u64)> {
        let all = self.members.iter().flat_map(|member| member.found.lock().unwrap().clone());
        all.map(|record| (record.partition, record.number)).collect()
    }

    /// Stops the members and returns the errors that they received.
    fn leave(self) -> Vec<String> {
        match self.consumers {
            Consumers::Threads(stop, threads) => {
                stop.set();
                threads.into_iter().for_each(|thread| thread.join().unwrap());
            }
            Consumers::External(program) => program.finish(),
        }
        let errors = self.members.iter().flat_map(|member| member.errors.lock().unwrap().clone());
        errors.map(|error| format!("{}: {error}", self.id)).collect()
    }
}

fn member_logs() -> Vec<MemberLog> {
    (0..MEMBERS).map(|_| MemberLog::default()).collect()
}

fn read_until(consumer: &BaseConsumer<MemberLog>, log: &MemberLog, stopped: &AtomicBool) {
    while !stopped.load(Ordering::Relaxed) {
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(message)) => log.found.lock().unwrap().push(to_record(&message)),
            Some(Err(KafkaError::MessageConsumption(error))) if is_retriable(error) => {}
            Some(Err(error)) => log.errors.lock().unwrap().push(error.to_string()),
            None => {}
        }
    }
    log.record_commit(consumer.commit_consumer_state(CommitMode::Sync));
}

/// Returns the sum of a group's committed offsets over all partitions.
pub(super) fn committed_total(client: &ClientConfig, group: &str) -> i64 {
    let mut config = client.clone();
    let observer: BaseConsumer = config.set("group.id", group).create().unwrap();
    let mut wanted = TopicPartitionList::new();
    wanted.add_partition_range(TOPIC, 0, *partitions(&observer, TOPIC).iter().max().unwrap());
    let offsets = eventually("a coordinator responds", || observer.committed_offsets(wanted.clone(), TIMEOUT));
    offsets.elements().iter().filter_map(|partition| partition.offset().to_raw()).sum()
}

/// Scans `__consumer_offsets` for commits that are lower than the group's previous commit.
fn commit_regressions(client: &ClientConfig) -> Vec<String> {
    const COMMITS: &str = "__consumer_offsets";
    let reader = consumer(client, COMMITS);
    let (mut committed, mut regressions) = (BTreeMap::new(), Vec::new());
    for _ in 0..count_records(&reader, COMMITS) {
        let message = reader.poll(TIMEOUT).expect("timed out reading __consumer_offsets").unwrap();
        let [key, value] = [message.key(), message.payload()].map(|bytes| bytes.map(Bytes::copy_from_slice));
        if let Ok(Some(OffsetsRecord::OffsetCommit(key, Some(value)))) = OffsetsRecord::decode(key.unwrap(), value) {
            let (now, name) = (value.offset, format!("{} in {}-{}", key.group, key.topic, key.partition));
            let before = committed.insert(name.clone(), now).unwrap_or_default();
            regressions.extend((now < before).then(|| format!("{name}: from {before} to {now}")));
        }
    }
    assert!(!committed.is_empty(), "__consumer_offsets contains no commits");
    regressions
}

mod java {
    use super::*;

    #[test]
    fn groups_keep_consuming_while_every_node_is_killed() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
        consume_through_failover(&mut cluster, Cluster::kill, start_java_groups);
    }

    /// Consumer group members must receive only retriable errors while nodes shut down gracefully. Run this test on an
    /// idle machine with `DOHLE_KILLS=3 cargo test --test it groups_get_only`, because some clients time out when other
    /// tests run at the same time.
    #[test]
    fn groups_get_only_retriable_errors_while_every_node_is_stopped() {
        if !is_measuring() {
            return println!("skipped: set DOHLE_KILLS to the number of nodes to stop");
        }
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
        let start_groups = |client: &ClientConfig| {
            let mut groups = vec![TestGroup::librdkafka(client, "cooperative-sticky")];
            groups.extend(start_java_groups(client));
            groups
        };
        assert_eq!(consume_through_failover(&mut cluster, Cluster::stop, start_groups), [""; 0]);
        // librdkafka may retry a commit after later ones, so that a few records are processed again.
        let (librdkafka, java): (Vec<_>, Vec<_>) =
            commit_regressions(&cluster.client()).into_iter().partition(|it| it.starts_with("readers in "));
        println!("commit regressions in the librdkafka group: {librdkafka:?}");
        assert_eq!(java, [""; 0]);
    }
}
