//! Consumers that share a topic in a group, while the nodes that coordinate them end one after the other.
//!
//! The members process every record that was acked, and in the end all of that is committed. With nodes that stop as
//! they are asked to, members get only retriable errors. `DOHLE_KILLS` sets the number of nodes that end, for
//! measurements.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dohle::wire::internal_topics::consumer_offsets::OffsetsRecord;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::{ClientConfig, ClientContext, TopicPartitionList};

use super::checker::Record;
use super::failover::{NODES, PARTITIONS, TOPIC, is_retriable, kills, led_by, spread, until_all_are_in_sync};
use super::load::{Load, Program, Stop};
use super::tools::{fetched, is_missing, of_clients};
use super::{consumer, count, create_topic, numbered, observer, partitions};
use crate::cluster::Cluster;
use crate::harness;
use crate::kafka_api::coordinators::coordinator;
use crate::process::{TIMEOUT, eventually, wait_for_count};

const MEMBERS: usize = 3;

/// The number of offsets by which a group must advance in each partition after a node has ended.
const ADVANCE: usize = 11;

/// How many records are acked between a node's end and the next.
const QUIET: usize = 500;

#[test]
fn groups_read_on_while_every_node_is_killed() {
    harness::acquire_jvm_permit();
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    read_on(&mut cluster, Cluster::kill, "range");
}

/// A command, for a machine that does nothing else: `DOHLE_KILLS=3 cargo test --test it groups_get_only`. Beside
/// other tests, some of its three kinds of clients run out of patience.
#[test]
fn groups_get_only_retriable_errors_while_every_node_is_stopped() {
    if std::env::var("DOHLE_KILLS").is_err() {
        return println!("not run: DOHLE_KILLS says how many nodes are to be stopped");
    }
    harness::acquire_jvm_permit();
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    assert_eq!(read_on(&mut cluster, Cluster::stop, "cooperative-sticky"), [""; 0]);
    // librdkafka may retry a commit after later ones, so that a few records are processed again.
    let (of_librdkafka, of_java): (Vec<_>, Vec<_>) =
        commits_that_went_back(&cluster.client()).into_iter().partition(|it| it.starts_with("readers in "));
    println!("went back in librdkafka's group: {of_librdkafka:?}");
    assert_eq!(of_java, [""; 0]);
}

/// Ends every node under groups of librdkafka and of both of Java's protocols; returns the non-retriable errors.
fn read_on(cluster: &mut Cluster, end: fn(&mut Cluster, usize), assignor: &str) -> Vec<String> {
    let client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let observer = observer(&client);
    until_all_are_in_sync(&observer);

    let mut groups = vec![Group::of_librdkafka(&client, assignor)];
    if !is_missing(&["java", "mvn"]) {
        groups.extend(["classic", "consumer"].map(|protocol| Group::of_java(&client, protocol)));
    }
    let mut gaps = vec![Vec::new(); groups.len()];
    let load = Load::of_librdkafka(&client);
    let active_members = || groups.iter().map(Group::active_members).sum();
    wait_for_count("every member has read a record", groups.len() * MEMBERS, active_members);
    for id in (1..=NODES).cycle().take(kills()) {
        load.acks.wait_for(load.acks.count() + QUIET);
        let (ended, processed) = (Instant::now(), groups.iter().map(Group::progress).collect::<Vec<_>>());
        let coordinated: Vec<_> = groups.iter().map(|group| coordinator(cluster.kafka(id), group.id) == id).collect();
        println!("node {id} ends; it leads {} partitions", led_by(&observer, id));
        end(cluster, id);
        for (group, processed) in groups.iter().zip(&processed) {
            wait_for_count("the group has advanced in every partition", PARTITIONS as usize * ADVANCE, || {
                let now = group.progress();
                processed.iter().map(|(partition, offset)| ADVANCE.min((now[partition] - offset) as usize)).sum()
            });
            println!("node {id} ended: {} had read on in every partition after {:?}", group.id, ended.elapsed());
        }
        cluster.restart(id);
        until_all_are_in_sync(&observer);
        for ((group, gaps), _) in groups.iter().zip(&mut gaps).zip(coordinated).filter(|(_, coordinated)| *coordinated)
        {
            gaps.extend(group.members.iter().map(|member| member.gap(ended).as_millis()));
        }
    }
    for (group, gaps) in groups.iter().zip(gaps) {
        println!("{}: time without a commit when the coordinator ends: {}", group.id, spread(gaps));
    }
    let (sent, acks) = load.finish();
    let (all, acked) = (count(&observer, TOPIC), acks.records());
    println!("{sent} records sent, {} acked", acked.len());
    let finish = |group: Group| {
        wait_for_count("every record is processed", all, || group.found().len());
        let (id, found) = (group.id, group.found());
        let missing: Vec<_> = acked.iter().filter(|it| !found.contains(&(it.partition, it.number))).collect();
        assert!(missing.is_empty(), "acked, but not processed by {id}: {missing:?}");
        let errors = group.leave();
        assert_eq!(committed(&client, id), i64::try_from(all).unwrap(), "{id}");
        errors
    };
    groups.into_iter().flat_map(finish).collect()
}

/// What a member has read, when it has committed, and what it was told.
#[derive(Clone, Default)]
struct Notes {
    found: Arc<Mutex<Vec<Record>>>,
    commits: Arc<Mutex<Vec<Instant>>>,
    errors: Arc<Mutex<Vec<String>>>,
}

impl ClientContext for Notes {}

impl ConsumerContext for Notes {
    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        self.note(result);
    }
}

impl Notes {
    fn note(&self, committed: KafkaResult<()>) {
        match committed {
            Ok(()) => self.commits.lock().unwrap().push(Instant::now()),
            // There was nothing to commit.
            Err(KafkaError::ConsumerCommit(RDKafkaErrorCode::NoOffset)) => {}
            Err(KafkaError::ConsumerCommit(error)) if is_retriable(error) => {}
            Err(error) => self.errors.lock().unwrap().push(error.to_string()),
        }
    }

    /// Takes down what a member says that runs elsewhere.
    fn take_down(&self, line: &str) {
        match line.strip_prefix("found ") {
            Some(record) => self.found.lock().unwrap().push(Record::said(record)),
            None if line == "committed" => self.note(Ok(())),
            None => self.errors.lock().unwrap().push(line.to_owned()),
        }
    }

    /// The longest time without a commit that reaches past an instant.
    fn gap(&self, from: Instant) -> Duration {
        let commits = self.commits.lock().unwrap();
        let gaps = commits.windows(2).filter(|pair| pair[1] > from).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or_default()
    }
}

/// The members of a group, which commit what they have processed.
struct Group {
    id: &'static str,
    members: Vec<Notes>,
    running: Running,
}

enum Running {
    Here(Stop, Vec<JoinHandle<()>>),
    Elsewhere(Program),
}

impl Group {
    fn of_librdkafka(client: &ClientConfig, assignor: &str) -> Self {
        let id = "readers";
        let mut config = client.clone();
        config.set("group.id", id).set("partition.assignment.strategy", assignor);
        config.set("auto.offset.reset", "earliest").set("auto.commit.interval.ms", "100");
        let (members, stop) = (vec_of_notes(), Stop::default());
        let threads = members.iter().map(|notes| {
            let consumer: BaseConsumer<Notes> = config.create_with_context(notes.clone()).unwrap();
            consumer.subscribe(&[TOPIC]).unwrap();
            let (notes, told) = (notes.clone(), Arc::clone(&stop.0));
            std::thread::spawn(move || read_until(&consumer, &notes, &told))
        });
        let threads = threads.collect();
        Self { id, running: Running::Here(stop, threads), members }
    }

    /// Java's client, in a group that is called like its protocol.
    fn of_java(client: &ClientConfig, protocol: &'static str) -> Self {
        let mut command = Command::new(fetched("kafka-tools.sh"));
        command.args([&of_clients("java/Readers.java"), protocol, client.get("bootstrap.servers").unwrap(), TOPIC]);
        let members = vec_of_notes();
        let notes = members.clone();
        let program = Program::start(command.arg(MEMBERS.to_string()), move |line| {
            let (member, what) = line.split_once(' ').unwrap();
            notes[member.parse::<usize>().unwrap()].take_down(what);
        });
        Self { id: protocol, members, running: Running::Elsewhere(program) }
    }

    /// Returns the number of members that have read a record.
    fn active_members(&self) -> usize {
        self.members.iter().filter(|member| !member.found.lock().unwrap().is_empty()).count()
    }

    /// How far it has read in each partition.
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

    /// Returns what the members were told.
    fn leave(self) -> Vec<String> {
        match self.running {
            Running::Here(stop, threads) => {
                stop.now();
                threads.into_iter().for_each(|thread| thread.join().unwrap());
            }
            Running::Elsewhere(program) => program.finish(),
        }
        let errors = self.members.iter().flat_map(|member| member.errors.lock().unwrap().clone());
        errors.map(|error| format!("{}: {error}", self.id)).collect()
    }
}

fn vec_of_notes() -> Vec<Notes> {
    (0..MEMBERS).map(|_| Notes::default()).collect()
}

fn read_until(consumer: &BaseConsumer<Notes>, notes: &Notes, told: &AtomicBool) {
    while !told.load(Ordering::Relaxed) {
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(message)) => notes.found.lock().unwrap().push(numbered(&message)),
            Some(Err(KafkaError::MessageConsumption(error))) if is_retriable(error) => {}
            Some(Err(error)) => notes.errors.lock().unwrap().push(error.to_string()),
            None => {}
        }
    }
    notes.note(consumer.commit_consumer_state(CommitMode::Sync));
}

/// What a group has committed, in all partitions together.
pub(super) fn committed(client: &ClientConfig, group: &str) -> i64 {
    let mut config = client.clone();
    let observer: BaseConsumer = config.set("group.id", group).create().unwrap();
    let mut wanted = TopicPartitionList::new();
    wanted.add_partition_range(TOPIC, 0, *partitions(&observer, TOPIC).iter().max().unwrap());
    let offsets = eventually("a coordinator responds", || observer.committed_offsets(wanted.clone(), TIMEOUT));
    offsets.elements().iter().filter_map(|partition| partition.offset().to_raw()).sum()
}

/// Commits of an offset that is lower than the group's one before, as the coordinators' log has them.
fn commits_that_went_back(client: &ClientConfig) -> Vec<String> {
    const COMMITS: &str = "__consumer_offsets";
    let reader = consumer(client, COMMITS);
    let (mut committed, mut faults) = (BTreeMap::new(), Vec::new());
    for _ in 0..count(&reader, COMMITS) {
        let message = reader.poll(TIMEOUT).expect("there is more").unwrap();
        let [key, value] = [message.key(), message.payload()].map(|bytes| bytes.map(Bytes::copy_from_slice));
        if let Ok(Some(OffsetsRecord::OffsetCommit(key, Some(value)))) = OffsetsRecord::decode(key.unwrap(), value) {
            let (now, who) = (value.offset, format!("{} in {}-{}", key.group, key.topic, key.partition));
            let before = committed.insert(who.clone(), now).unwrap_or_default();
            faults.extend((now < before).then(|| format!("{who}: from {before} to {now}")));
        }
    }
    assert!(!committed.is_empty(), "the log tells nothing");
    faults
}
