//! Repeatedly creates and deletes a compacted topic under one name, and checks these invariants on every replica:
//!
//! - A log holds only records of its own topic, never those of an earlier topic with the same name.
//! - The compacted part of a log holds each key at most once.
//! - While no writes are in flight, every replica that is eligible to lead has the latest value of every key, and no
//!   value of a deleted key. Tombstones expire quickly, so a replica that was away for a few seconds could miss them.
//!
//! At the end of the run, no disk may hold files of a deleted topic, unless it can still be restored.
//!
//! A recovery of the metadata ends these checks, because it can bring back a deleted topic and forget a newer one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use bytes::{Buf, Bytes};
use dohle::base::ids::{Offset, PartitionIndex, TopicId};
use dohle::client::{KafkaCluster as Client, Producer, TopicSpec};
use dohle::kafka_wire::Text;
use dohle::kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use dohle::record::Batch;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::clients::OPTIONS;
use super::monitor::Monitor;
use super::node::{NAMES, NodeHost};
use super::replicas::LOG_ROOT;
use super::{Cluster, Phase, Plan};
use crate::world::rng::SharedRng;

const NAME: &str = "again";
const TIMEOUT: Duration = Duration::from_secs(8);
/// The number of distinct record keys. Some seeds shrink the log cleaner's buffer so that not all keys fit.
const KEYS: u64 = 80;
const DELETE_RETENTION_MS: &str = "500";

/// The expected state of the topic that is repeatedly deleted and recreated.
#[derive(Default)]
pub struct RecreatedTopic {
    /// The topic id that the topic got each time it was created, keyed by the number of the creation attempt.
    topics: BTreeMap<u32, TopicId>,
    /// The expected contents of the current topic, or `None` while they are unknown.
    expected: Option<ExpectedContents>,
    pub deleted: u64,
    /// Whether the client has stopped creating and deleting topics.
    pub is_done: bool,
}

struct ExpectedContents {
    /// The topic that has acknowledged the records.
    topic: TopicId,
    generation: u32,
    end: Offset,
    /// The latest value of each key that is not deleted.
    values: BTreeMap<Bytes, Bytes>,
}

/// Repeatedly creates a compacted topic, writes records to it and deletes it, for as long as faults are injected.
pub async fn create_and_delete(cluster: &Cluster, client: &Client, rng: SharedRng) {
    let is_over = || cluster.phase() > Phase::Faults || cluster.replaced_metadata().is_some();
    for generation in 0.. {
        if is_over() {
            break;
        }
        // Creation may fail, or the old topic may still exist. Either is acceptable.
        if client.create_topic(&topic_spec(&cluster.plan), TIMEOUT).await.is_err() {
            continue;
        }
        let producer = Producer::new(client, OPTIONS);
        let mut values = BTreeMap::new();
        let mut topics = BTreeSet::new();
        let max_rounds = *rng.pick(&[6, 6, 20]);
        for _ in 0..rng.between(2, max_rounds) {
            if is_over() {
                break;
            }
            cluster.recreated().expected = None;
            let Some(end) = write(client, &producer, &rng, generation, &mut values, &mut topics).await else { break };

            // As in Kafka, a broker that has not learned of a deletion still accepts records for the deleted topic. If
            // it has taken some of these records, no single topic has all of them.
            let (Some(&topic), 1) = (topics.first(), topics.len()) else { break };
            cluster.recreated().expected = Some(ExpectedContents { topic, generation, end, values: values.clone() });
            sleep(Duration::from_millis(rng.between(300, 1_500))).await;
        }
        if !is_over() {
            cluster.recreated().on_delete();
            delete(client).await;
        }
    }
    cluster.recreated().is_done = true;
}

fn topic_spec(plan: &Plan) -> TopicSpec {
    let mut configs = plan.topic_configs();
    configs.remove("remote.storage.enable"); // a compacted topic cannot be tiered
    let others = [("cleanup.policy", "compact"), ("delete.retention.ms", DELETE_RETENTION_MS), ("segment.ms", "200")];
    configs.extend(others.map(|(name, value)| (name, value.to_owned())));
    TopicSpec { name: Text::from_static(NAME), partitions: 1, replication_factor: NAMES.len() as i16, configs }
}

/// Requests deletion of the topic. The result is ignored, because the next creation shows whether it succeeded.
async fn delete(client: &Client) {
    let topic = DeleteTopicState { name: Some(Text::from_static(NAME)), ..Default::default() };
    let request = DeleteTopicsRequest { topics: vec![topic], timeout_ms: 5_000, ..Default::default() };
    drop(client.call(&request, TIMEOUT).await);
}

/// Writes random records, applies them to `values`, and adds the ids that have acknowledged them to `topics`. Returns
/// the offset after the last record, or `None` if a send failed, which leaves the contents unknown.
async fn write(
    client: &Client,
    producer: &Producer,
    rng: &SharedRng,
    generation: u32,
    values: &mut BTreeMap<Bytes, Bytes>,
    topics: &mut BTreeSet<TopicId>,
) -> Option<Offset> {
    let deliveries = (0..rng.between(10, 100)).map(|_| {
        let key = Bytes::from([&generation.to_be_bytes()[..], &[rng.below(KEYS) as u8]].concat());
        let value = rng.chance(70).then(|| Bytes::from(vec![rng.below(256) as u8; rng.between(8, 600) as usize]));
        let delivery = producer.send(&Text::from_static(NAME), PartitionIndex(0), Some(key.clone()), value.clone());
        async move {
            // The producer accepts a response only if it has the topic id that the client has cached.
            let offset = delivery.await.ok()?;
            Some((offset, client.topic(NAME)?.id, key, value))
        }
    });
    let mut written = join_all(deliveries).await.into_iter().collect::<Option<Vec<_>>>()?;
    written.sort();
    let end = written.last()?.0.plus(1);
    for (_, topic, key, value) in written {
        topics.insert(topic);
        apply_record(values, key, value);
    }
    Some(end)
}

fn apply_record(values: &mut BTreeMap<Bytes, Bytes>, key: Bytes, value: Option<Bytes>) {
    match value {
        Some(value) => values.insert(key, value),
        None => values.remove(&key),
    };
}

impl RecreatedTopic {
    fn on_delete(&mut self) {
        self.expected = None;
        self.deleted += 1;
    }

    /// Checks the topic's log on every disk and returns the violations.
    pub fn check(&mut self, hosts: &[NodeHost], monitor: &Monitor) -> Vec<String> {
        let Some(topic) = monitor.newest().topics().named(NAME) else { return Vec::new() };
        let mut violations = Vec::new();
        for (i, host) in hosts.iter().enumerate() {
            let partition = host.node().and_then(|node| node.broker.partition(topic.id, PartitionIndex(0)).ok());
            let Some(partition) = partition.filter(|_| !monitor.has_undetected_loss(i)) else { continue };
            let [.., cleaned_to] = partition.checkpoint();
            let records = read_records(host, &partition.dir());
            let may_lead = monitor.must_be_complete(i, NAME, PartitionIndex(0));
            let result = self.check_topic_id(topic.id, &records).and_then(|()| check_compacted(&records, cleaned_to));
            let check_values = |()| if may_lead { self.check_latest_values(topic.id, &records) } else { Ok(()) };
            let result = result.and_then(check_values);
            violations.extend(result.err().map(|reason| format!("log {NAME}-0 on {}: {reason}", host.name)));
        }
        violations
    }

    fn check_topic_id(&mut self, topic: TopicId, records: &[DiskRecord]) -> Result<(), String> {
        let generations: BTreeSet<u32> = records.iter().map(|record| (&record.key[..]).get_u32()).collect();
        for generation in generations {
            let first = *self.topics.entry(generation).or_insert(topic);
            if first != topic {
                return Err(format!("the log of topic {topic} contains records of deleted topic {first}"));
            }
        }
        Ok(())
    }

    fn check_latest_values(&self, topic: TopicId, records: &[DiskRecord]) -> Result<(), String> {
        let Some(expected) = self.expected.as_ref().filter(|it| it.topic == topic) else { return Ok(()) };
        let mut values = BTreeMap::new();
        for record in records.iter().filter(|record| (&record.key[..]).get_u32() == expected.generation) {
            apply_record(&mut values, record.key.clone(), record.value.clone());
        }
        if values == expected.values {
            return Ok(());
        }
        let differs = |key: &&Bytes| values.get(*key) != expected.values.get(*key);
        let key = expected.values.keys().chain(values.keys()).find(differs).expect("unequal maps differ in some key");
        let (actual, written, end) = (values.get(key), expected.values.get(key), expected.end);
        Err(format!("key {key:?} is {actual:?} at end offset {end}, expected {written:?}"))
    }
}

fn check_compacted(records: &[DiskRecord], cleaned_to: Offset) -> Result<(), String> {
    let mut seen = BTreeMap::new();
    for record in records.iter().filter(|record| record.offset < cleaned_to) {
        if let Some(before) = seen.insert(&record.key, record.offset) {
            let (key, offset) = (&record.key, record.offset);
            return Err(format!(
                "key {key:?} is at offsets {before} and {offset}, both below compacted offset {cleaned_to}"
            ));
        }
    }
    Ok(())
}

/// A record read from a log on disk.
struct DiskRecord {
    offset: Offset,
    key: Bytes,
    value: Option<Bytes>,
}

/// Reads all records of a log directly from the disk.
fn read_records(host: &NodeHost, dir: &Path) -> Vec<DiskRecord> {
    let mut records = Vec::new();
    host.machine.disk.visit_files(dir, |path, bytes| {
        let mut bytes = Bytes::copy_from_slice(bytes);
        while path.extension().is_some_and(|kind| kind == "log")
            && let Ok(batch) = Batch::split_from(&mut bytes)
        {
            let opened = batch.decode_records(1 << 20).into_iter().flatten().filter_map(Result::ok);
            records
                .extend(opened.filter_map(|it| Some(DiskRecord { offset: it.offset, key: it.key?, value: it.value })));
        }
    });
    records
}

/// Returns a violation for each partition directory that belongs to a deleted topic. A topic that has not been purged
/// is exempt, because a clock jump can extend its grace period beyond the end of the run.
pub fn find_strays(hosts: &[&NodeHost], monitor: &Monitor) -> Vec<String> {
    let mut violations = BTreeSet::new();
    for host in hosts {
        host.machine.disk.visit_files(Path::new(LOG_ROOT), |path, _| {
            let dir = path.parent().and_then(Path::file_name).and_then(|name| name.to_str()).unwrap_or_default();
            let topic = dir.rsplit_once('-').map_or("", |(topic, _)| topic);
            let is_set_aside = path.iter().any(|part| part == "stray");
            let is_kept = monitor.newest().restorable().iter().any(|it| match is_set_aside {
                true => path.iter().any(|part| part == it.topic.id.to_string().as_str()),
                false => *it.topic.name == *topic,
            });
            let is_kept = is_kept || path.iter().any(|part| part == "truncated"); // only an operator deletes archives
            let stray_id = path.iter().skip_while(|part| *part != "stray").nth(1);
            let stray_id = stray_id.and_then(|id| id.to_str()?.parse::<TopicId>().ok());
            let is_torn = stray_id.is_some_and(|id| monitor.may_be_torn_log(host.index, id));
            if !topic.is_empty() && monitor.newest().topics().named(topic).is_none() && !is_kept && !is_torn {
                violations.insert(format!("{} still has directory {dir} of a deleted topic", host.name));
            }
        });
    }
    violations.into_iter().collect()
}
