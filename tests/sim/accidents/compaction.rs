//! Scenarios in which the cleaner works on a topic while one of its replicas is away, slow or outdated, or while it is
//! deleted.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{Consumer, Producer, ProducerOptions, TopicPartition};
use dohle::controller::{
    AlterReassignments, Command, ConfigTarget, CreateTopics, DeleteTopics, ElectLeaders, ElectionKind, NewTopic,
    Reassignment, TopicNameOrId,
};
use dohle::kafka_wire::Text;
use dohle::metadata::Image;

use super::start_and_fill;
use super::test_cluster::{DATA_DIR, Outcome, TIMEOUT, TestCluster, VOTERS};
use crate::hosts::node_at;

const USERS: &str = "users";
const PARTITION: PartitionIndex = PartitionIndex(0);
const DELETED_KEY: &str = "the-deleted-key";
const DIRTY_RATIO: &str = "0.01";
const DELETE_RETENTION: Duration = Duration::from_secs(5);

/// Longer than the cleaner sleeps between two runs, and shorter than `DELETE_RETENTION`.
const CLEANER_INTERVAL: Duration = Duration::from_secs(2);

/// Longer than a throttled cleaner pauses between two steps.
const THROTTLE_PAUSE_SECONDS: u32 = 70;

/// A replica has a key, and is down when the key is deleted. It must still find the tombstone when it returns, because
/// it would otherwise serve the key for ever. A consumer that reads the value from it must find the tombstone too,
/// although the replica compacts its log in between.
pub fn key_is_deleted_while_a_replica_is_away(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.extra_flags = "--set log.cleaner.backoff.ms=200".into();
    start_and_fill(cluster, 3)?;
    let absent = cluster.random_below(VOTERS);
    create_compacted_topic(cluster, absent, VOTERS, ("segment.ms", "1000"))?;
    let first = write(cluster, DELETED_KEY, Some("value"))?;
    cluster.hosts.advance(Duration::from_secs(1))?;
    kill_and_await_fencing(cluster, absent)?;

    write(cluster, DELETED_KEY, None)?;
    let last = compact_past_delete_retention(cluster)?;

    // No log exceeds this ratio, so the replica keeps the value until the consumer has read it.
    set_dirty_ratio(cluster, "1")?;
    cluster.start(absent);
    cluster.wait_until_healthy()?;
    elect_preferred_leader(cluster, absent)?;
    if read_deleted_key(cluster, first..=first)?.is_empty() {
        return Err("the replica has compacted its log before the consumer began".to_owned());
    }

    // The consumer pauses for less than `delete.retention.ms`.
    set_dirty_ratio(cluster, DIRTY_RATIO)?;
    cluster.hosts.advance(CLEANER_INTERVAL)?;
    if !read_deleted_key(cluster, first..=first)?.is_empty() {
        return Err("a replica serves a key that was deleted while it was away".to_owned());
    }
    expect_tombstone(cluster, first.plus(1)..=last)
}

/// A replica is restored from a copy that has a key, after that key's tombstone has expired on all replicas. It must
/// not serve the key again, even if the topic is no longer compacted, and the other replicas have been replaced, have
/// crashed and have lost their checkpoints since.
pub fn old_copy_of_a_compacted_log_returns(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.extra_flags = "--set log.cleaner.backoff.ms=200".into();
    start_and_fill(cluster, 3)?;
    let restored = cluster.random_below(VOTERS);
    create_compacted_topic(cluster, restored, VOTERS, ("segment.ms", "1000"))?;
    let first = write(cluster, DELETED_KEY, Some("value"))?;
    let copy = cluster.copy(restored, &["log"]);
    write(cluster, DELETED_KEY, None)?;
    expect_removal_everywhere(cluster)?;

    if cluster.rng.chance(60) {
        cluster.set_config(ConfigTarget::Topic(USERS.to_owned()), "cleanup.policy", "delete")?;
    }

    // A new replica lacks the tombstone too, although its own cleaner may never run.
    let others = || (0..VOTERS).filter(move |node| *node != restored);
    if cluster.rng.chance(50) {
        reassign(cluster, [restored])?;
        reassign(cluster, [restored].into_iter().chain(others()))?;
    }

    kill_and_await_fencing(cluster, restored)?;
    cluster.kill_all();
    cluster.restore(&copy)?;
    if cluster.rng.chance(70) {
        others().for_each(|node| cluster.delete(node, &["log/checkpoint"]));
    }
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;

    elect_preferred_leader(cluster, restored)?;
    if !read_deleted_key(cluster, first..=first)?.is_empty() {
        return Err("a restored replica serves a key whose tombstone has expired".to_owned());
    }

    // Without checkpoints, the election counts as unclean. A backup for each restarted copy could then fill the disk.
    match cluster.count_events("partition.records_saved") {
        0 => Ok(()),
        _ => Err("a replica has saved an outdated log, although its leader has the same records".to_owned()),
    }
}

/// A consumer reads a deleted value from a leader whose cleaner is slow, and continues on a replica that compacted its
/// log long ago. That replica must still have the tombstone.
pub fn consumer_leaves_a_replica_that_compacts_slowly(cluster: &mut TestCluster<'_>) -> Outcome {
    let (slow, offsets) = read_deleted_value_from_slow_leader(cluster)?;
    cluster.hosts.kill(slow);
    expect_tombstone(cluster, offsets.start().plus(1)..=*offsets.end())?;

    set_cleaner_rate(cluster, slow, "1e9")?;
    cluster.start(slow);
    cluster.wait_until_healthy()?;
    expect_removal_everywhere(cluster)
}

/// A pass takes longer than `delete.retention.ms`, and the next ones follow at once. A consumer that has read a value
/// just before the slow pass removed it must still find the tombstone.
pub fn compaction_outlasts_the_delete_retention(cluster: &mut TestCluster<'_>) -> Outcome {
    let (slow, offsets) = read_deleted_value_from_slow_leader(cluster)?;
    let first = *offsets.start();
    set_cleaner_rate(cluster, slow, "1e9")?;
    for _ in 0..THROTTLE_PAUSE_SECONDS {
        cluster.hosts.advance(Duration::from_secs(1))?;
        if read_deleted_key(cluster, first..=first)?.is_empty() {
            let last = write(cluster, "other", Some("value"))?;
            cluster.hosts.advance(CLEANER_INTERVAL)?;
            expect_tombstone(cluster, first.plus(1)..=last)?;
            return expect_removal_everywhere(cluster);
        }
    }
    Err("the slow pass did not finish".to_owned())
}

fn reassign(cluster: &mut TestCluster<'_>, nodes: impl IntoIterator<Item = usize>) -> Outcome {
    let replicas = Some(nodes.into_iter().map(node_at).collect());
    let partitions = vec![Reassignment { topic: USERS.to_owned(), partition: PARTITION, replicas }];
    let reassignments = AlterReassignments { partitions, keeps_replication_factor: false, throttle: None };
    cluster.submit(Command::AlterReassignments(reassignments))?;
    cluster.hosts.advance(CLEANER_INTERVAL)?;
    cluster.wait_until_healthy()
}

fn kill_and_await_fencing(cluster: &mut TestCluster<'_>, node: usize) -> Outcome {
    cluster.hosts.kill(node);
    cluster.wait_for("the replica is fenced", |image| !image.nodes().is_active(node_at(node)))
}

/// Deletes a key, and lets every replica but the leader compact its log. Returns the leader and the written offsets.
fn read_deleted_value_from_slow_leader(cluster: &mut TestCluster<'_>) -> Outcome<(usize, RangeInclusive<Offset>)> {
    cluster.extra_flags = "--set log.cleaner.backoff.ms=200".into();
    start_and_fill(cluster, 3)?;
    let slow = cluster.random_below(VOTERS);
    set_cleaner_rate(cluster, slow, "1")?;
    create_compacted_topic(cluster, slow, VOTERS, ("segment.ms", "1000"))?;
    let first = write(cluster, DELETED_KEY, Some("value"))?;
    write(cluster, DELETED_KEY, None)?;
    let last = compact_past_delete_retention(cluster)?;
    if read_deleted_key(cluster, first..=first)?.is_empty() {
        return Err("the slow replica has compacted its log before the consumer began".to_owned());
    }
    Ok((slow, first..=last))
}

/// Gives the cleaners enough passes and time to remove a tombstone. Returns the offset of the last record.
fn compact_past_delete_retention(cluster: &mut TestCluster<'_>) -> Outcome<Offset> {
    let mut last = Offset(0);
    for _ in 0..4 {
        // Each record closes a segment, which starts a pass.
        cluster.hosts.advance(DELETE_RETENTION + CLEANER_INTERVAL)?;
        last = write(cluster, "other", Some("value"))?;
    }
    Ok(last)
}

fn expect_tombstone(cluster: &mut TestCluster<'_>, offsets: RangeInclusive<Offset>) -> Outcome {
    match read_deleted_key(cluster, offsets)?[..] {
        [None] => Ok(()),
        _ => Err("a consumer has read a value, but not the tombstone that deletes it".to_owned()),
    }
}

/// Checks that the leader and its followers remove the tombstone, now that they all compact their logs.
fn expect_removal_everywhere(cluster: &mut TestCluster<'_>) -> Outcome {
    compact_past_delete_retention(cluster)?;
    match cluster.is_on_disk(DELETED_KEY.as_bytes()) {
        true => Err("a tombstone remains although every replica has compacted its log".to_owned()),
        false => Ok(()),
    }
}

/// A topic is deleted and created again between two steps of a compaction pass. The pass must not write its output to
/// the new topic's directory, which has the same path, because the new topic's own pass uses the same file names.
pub fn topic_is_created_again_during_a_compaction(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.extra_flags = "--set log.cleaner.backoff.ms=500 --set log.cleaner.io.max.bytes.per.second=500000".into();
    start_and_fill(cluster, 3)?;
    let node = cluster.random_below(VOTERS);
    let segment_limit = ("segment.bytes", "6000000");
    create_compacted_topic(cluster, node, 1, segment_limit)?;

    // The last record closes a segment that is too large for one step. The output of a smaller one would be written
    // and deleted again within a step, where nothing can observe it.
    let old_value = "old".repeat(300_000);
    for key in 0..7 {
        write(cluster, &key.to_string(), Some(&old_value))?;
    }

    // The cleaner is throttled for nine seconds after its first step.
    cluster.hosts.advance(Duration::from_secs(3))?;
    cluster.submit(Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Name(USERS.to_owned())] }))?;
    cluster.wait_for("the topic is deleted", |image| image.topics().named(USERS).is_none())?;
    create_compacted_topic(cluster, node, 1, segment_limit)?;
    write(cluster, "key", Some("value"))?;

    let dir = Path::new(DATA_DIR).join("log").join(format!("{USERS}-{PARTITION}"));
    for _ in 0..20 {
        cluster.hosts.advance(Duration::from_secs(1))?;
        let mut sizes = Vec::new();
        cluster.hosts.all[node]
            .machine
            .disk
            .visit_files(&dir, |path, bytes| sizes.push((bytes.len(), path.to_owned())));
        let (size, path) = sizes.into_iter().max().ok_or("the new topic has no files")?;
        if size >= old_value.len() {
            return Err(format!("the deleted topic's log has written {size} bytes to {}", path.display()));
        }
    }
    Ok(())
}

/// Creates the topic, with the node `preferred` as its preferred leader. The setting `segment_limit` closes segments.
fn create_compacted_topic(
    cluster: &mut TestCluster<'_>,
    preferred: usize,
    replication_factor: usize,
    segment_limit: (&str, &str),
) -> Outcome {
    let replicas = (0..replication_factor).map(|step| node_at((preferred + step) % VOTERS)).collect();
    let delete_retention_ms = DELETE_RETENTION.as_millis().to_string();
    let configs = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", &delete_retention_ms),
        ("min.cleanable.dirty.ratio", DIRTY_RATIO),
        segment_limit,
    ];
    let topic = NewTopic {
        name: USERS.to_owned(),
        partitions: -1,
        replication_factor: -1,
        assignments: vec![(PARTITION, replicas)],
        configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
    };
    cluster.submit(Command::CreateTopics(CreateTopics { topics: vec![topic] }))?;
    cluster.wait_for("the topic exists", |image| image.topics().named(USERS).is_some())
}

fn elect_preferred_leader(cluster: &mut TestCluster<'_>, preferred: usize) -> Outcome {
    cluster.submit(Command::ElectLeaders(ElectLeaders { kind: ElectionKind::Preferred, partitions: None }))?;
    let leader = |image: &Image| image.topics().named(USERS)?.partition(PARTITION)?.state.leader;
    cluster.wait_for("the preferred replica leads", |image| leader(image) == Some(node_at(preferred)))
}

fn set_dirty_ratio(cluster: &mut TestCluster<'_>, ratio: &str) -> Outcome {
    cluster.set_config(ConfigTarget::Topic(USERS.to_owned()), "min.cleanable.dirty.ratio", ratio)
}

fn set_cleaner_rate(cluster: &mut TestCluster<'_>, node: usize, bytes_per_second: &str) -> Outcome {
    cluster.set_config(ConfigTarget::Node(node_at(node)), "log.cleaner.io.max.bytes.per.second", bytes_per_second)
}

fn write(cluster: &mut TestCluster<'_>, key: &str, value: Option<&str>) -> Outcome<Offset> {
    let key = Bytes::from(key.to_owned());
    let value = value.map(|value| Bytes::from(value.to_owned()));
    cluster.run_client("write a key", async move |client| {
        let options = ProducerOptions { delivery_timeout: TIMEOUT, request_timeout: TIMEOUT / 6, batch_bytes: 2_000 };
        let producer = Producer::new(&client, options);
        producer.send(&Text::from_static(USERS), PARTITION, Some(key), value).await
    })
}

/// Returns the values that a consumer gets for the deleted key at `offsets`. A tombstone has no value.
fn read_deleted_key(cluster: &mut TestCluster<'_>, offsets: RangeInclusive<Offset>) -> Outcome<Vec<Option<Bytes>>> {
    cluster.run_client("read the compacted topic", async move |client| {
        let partition = TopicPartition::new(&Text::from_static(USERS), PARTITION);
        let mut consumer = Consumer::assign(&client, [(partition, *offsets.start())]);
        let mut values = Vec::new();
        loop {
            let fetched = consumer.next().await?;
            for record in fetched.records {
                if offsets.contains(&record.offset) && record.key.as_deref() == Some(DELETED_KEY.as_bytes()) {
                    values.push(record.value);
                }
            }
            if fetched.next > *offsets.end() {
                return Ok(values);
            }
        }
    })
}
