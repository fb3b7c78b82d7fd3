//! Scripts in which the source loses or replaces records of one partition, or sends an invalid batch. That partition
//! must stop for the right reason, and copy nothing more (I33). The scripts run without other faults, but the clients
//! keep running.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex};
use dohle::base::limits::MAX_BATCH_BYTES;
use dohle::client::Producer;
use dohle::controller::{Command, CreateTopics, DeleteTopics, NewTopic, TopicNameOrId};
use dohle::kafka_wire::Text;
use dohle::metadata::Image;
use dohle::metadata::mirrors::StopReason;
use dohle::metadata::partitions::Partition;
use dohle::record::BatchHeader;
use futures_util::FutureExt;

use super::checks::compare_batches;
use super::clients::OPTIONS;
use super::faults::SOURCE_HOSTS;
use super::observed_log::ObservedLog;
use super::suite::Run;
use super::{FRAGILE, Mirroring};
use crate::accidents::test_cluster::Outcome;
use crate::hosts::node_at;
use crate::world::network::Replacement;

const PARTITION: PartitionIndex = PartitionIndex(0);
/// The hosts of the topic's two replicas at the source.
const REPLICAS: [usize; 2] = [0, 1];
const KAFKA_PORT: u16 = 9092;
const DELETED_KEY: &str = "deleted";
/// The cleaner needs up to three runs to remove a tombstone. This allows for many more.
const MAX_CLEANING_ROUNDS: usize = 60;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Incident {
    /// An unclean election loses records that have been copied, and new ones take their offsets.
    Truncation,
    Recreation,
    /// Compaction removes a tombstone while the mirror is paused.
    MissedTombstone,
    /// The source sends a batch with the wrong checksum.
    CorruptBatch,
    /// The source sends a batch whose header announces more bytes than the mirror can store.
    OversizedBatch,
    /// The source sends a batch with the magic byte of Kafka's message format 1.
    OldFormat,
}

pub fn cause(run: &mut Run<'_>, incident: Incident) -> Outcome {
    run.wait_for("both clusters to heal", |it| it.source.is_healthy() && it.mirror.is_healthy())?;
    create_topic(run, incident)?;
    write(run, DELETED_KEY, Some("value"))?;

    let (copied, reason, counter) = match incident {
        Incident::Truncation => (truncate(run)?, StopReason::Diverged, "truncated sources"),
        Incident::Recreation => (recreate(run)?, StopReason::TopicRecreated, "recreated source topics"),
        Incident::MissedTombstone => (remove_tombstone(run)?, StopReason::MissedDeletions, "missed tombstones"),
        Incident::CorruptBatch => (damage_batch(run, corrupt)?, StopReason::CorruptBatch, "corrupt source batches"),
        Incident::OversizedBatch => {
            (damage_batch(run, enlarge)?, StopReason::OversizedBatch, "oversized source batches")
        }
        Incident::OldFormat => (damage_batch(run, downgrade)?, StopReason::OldFormat, "old-format source batches"),
    };
    run.mirroring.wants_pause.set(false);

    let find_stop = |it: &Mirroring| it.progress(FRAGILE, PARTITION)?.stop;
    let end = |it: &Mirroring| it.mirror.log(FRAGILE, PARTITION).end;
    run.wait_for("the partition to stop", |it| find_stop(it).is_some() || end(it) > copied)?;
    let stop = find_stop(&run.mirroring);
    run.advance(Duration::from_secs(1))?;
    let end = end(&run.mirroring);
    if stop.map(|stop| stop.reason) != Some(reason) || end != copied {
        return Err(format!("the copy must stop at {copied} as {reason:?}, but it ends at {end} with stop {stop:?}"));
    }
    run.mirroring.count(counter, 1);

    if matches!(incident, Incident::CorruptBatch | Incident::OversizedBatch | Incident::OldFormat) {
        repair_and_resume(run)?;
    }
    Ok(())
}

/// Makes the source alter the header of a new batch, which is between two valid ones, in all of its responses.
/// Returns the offset of that batch.
fn damage_batch(run: &mut Run<'_>, alter: fn(BatchHeader) -> Vec<u8>) -> Outcome<Offset> {
    let copied = wait_until_copied(run)?;
    pause(run)?;
    write_many(run, "new", 3)?;

    let log = run.mirroring.source.log(FRAGILE, PARTITION);
    let (offset, batch) = log.batches.range(copied..).nth(1).ok_or("the new batches were not observed")?;
    let original = batch.parts()[0].to_vec();
    set_damage(run, Some(&Replacement { port: KAFKA_PORT, original, damaged: alter(*batch.header()) }));
    Ok(*offset)
}

fn corrupt(header: BatchHeader) -> Vec<u8> {
    BatchHeader { crc: header.crc ^ 1, ..header }.encode().to_vec()
}

fn enlarge(header: BatchHeader) -> Vec<u8> {
    BatchHeader { length: MAX_BATCH_BYTES as i32, ..header }.encode().to_vec()
}

fn downgrade(header: BatchHeader) -> Vec<u8> {
    const MAGIC_POSITION: usize = 16;
    let mut bytes = header.encode().to_vec();
    bytes[MAGIC_POSITION] = 1;
    bytes
}

fn set_damage(run: &Run<'_>, replacement: Option<&Replacement>) {
    for host in &run.hosts.all[SOURCE_HOSTS] {
        host.machine.damage.set(replacement.cloned());
    }
}

/// Ends the damage, and checks that the copy continues with the batch at which it stopped.
fn repair_and_resume(run: &mut Run<'_>) -> Outcome {
    set_damage(run, None);
    // The operator resumes only a mirror that is paused.
    pause(run)?;
    run.mirroring.wants_pause.set(false);

    let end = wait_until_copied(run)?;
    let original = run.mirroring.source.log(FRAGILE, PARTITION);
    let copy = run.mirroring.mirror.log(FRAGILE, PARTITION);
    compare_batches(&original, &copy, Offset(0), end).map_err(|reason| format!("the resumed copy differs: {reason}"))
}

/// Lets the leader commit records alone, and then elects the other replica. Returns the end of the copy.
fn truncate(run: &mut Run<'_>) -> Outcome<Offset> {
    let is_led_by = |it: &Mirroring, host: usize| {
        source_partition(&it.source.image()).is_some_and(|partition| partition.isr().eq([node_at(host)]))
    };
    let [leader, follower] = REPLICAS;
    run.hosts.kill(follower);
    run.wait_for("the follower to leave the ISR", |it| is_led_by(it, leader))?;
    write_many(run, "lost", 3)?;
    let copied = wait_until_copied(run)?;

    // A running mirror sees a source that is too short, and a paused one finds that it has grown again.
    if run.rng.chance(60) {
        pause(run)?;
    }
    run.hosts.kill(leader);
    run.faults.start_node(&mut run.hosts, follower);
    run.wait_for("the unclean election", |it| is_led_by(it, follower))?;
    write_many(run, "new", copied.0 + 2)?;
    run.faults.start_node(&mut run.hosts, leader);
    Ok(copied)
}

/// Replaces the topic by a longer one with the same name. Returns the end of the copy.
fn recreate(run: &mut Run<'_>) -> Outcome<Offset> {
    let copied = wait_until_copied(run)?;
    if run.rng.chance(50) {
        pause(run)?;
    }
    let id = run.mirroring.source.topic_id(FRAGILE).ok_or("the topic does not exist")?;
    let deletion = Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Id(id)] });
    let mirroring = Rc::clone(&run.mirroring);
    let task = async move {
        mirroring.source.reconcile(|image| image.topics().get(id).map(|_| deletion.clone())).await;
    };
    run.complete("the deletion of the topic", task.boxed_local())?;
    create_topic(run, Incident::Recreation)?;
    write_many(run, "new", copied.0 + 2)?;
    Ok(copied)
}

/// Deletes a copied key during a pause, and waits until the source has no trace of it. Returns the end of the copy.
fn remove_tombstone(run: &mut Run<'_>) -> Outcome<Offset> {
    let copied = wait_until_copied(run)?;
    pause(run)?;
    write(run, DELETED_KEY, None)?;
    for round in 0..MAX_CLEANING_ROUNDS {
        // The cleaner works only on closed segments, and a segment is closed by the next write.
        run.advance(Duration::from_millis(600))?;
        write(run, &format!("filler {round}"), Some("value"))?;
        let has_key = |log: ObservedLog| {
            log.visible.values().any(|visible| visible.record.key.as_deref() == Some(DELETED_KEY.as_bytes()))
        };
        let leader = run.mirroring.source.leader(FRAGILE, PARTITION);
        if leader.is_some_and(|leader| !has_key(ObservedLog::of(&leader))) {
            return Ok(copied);
        }
    }
    Err("the source did not remove the tombstone".to_owned())
}

fn source_partition(image: &Image) -> Option<&Partition> {
    image.topics().named(FRAGILE)?.partition(PARTITION)
}

fn create_topic(run: &mut Run<'_>, incident: Incident) -> Outcome {
    let mut configs = vec![("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")];
    if incident == Incident::MissedTombstone {
        configs.extend([
            ("cleanup.policy", "compact"),
            ("delete.retention.ms", "1000"),
            ("min.cleanable.dirty.ratio", "0"),
            ("segment.ms", "500"),
        ]);
    }
    let topic = NewTopic {
        name: FRAGILE.to_owned(),
        partitions: -1,
        replication_factor: -1,
        assignments: vec![(PARTITION, REPLICAS.map(node_at).to_vec())],
        configs: configs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
    };
    let creation = Command::CreateTopics(CreateTopics { topics: vec![topic] });
    let mirroring = Rc::clone(&run.mirroring);
    let task = async move {
        mirroring.source.reconcile(|image| source_partition(image).is_none().then(|| creation.clone())).await;
    };
    run.complete("the creation of the topic", task.boxed_local())
}

fn write(run: &mut Run<'_>, key: &str, value: Option<&'static str>) -> Outcome {
    write_keys(run, vec![key.to_owned()], value)
}

fn write_many(run: &mut Run<'_>, prefix: &str, count: i64) -> Outcome {
    write_keys(run, (0..count).map(|number| format!("{prefix} {number}")).collect(), Some("value"))
}

/// Writes a record for each key to the source, each in a batch of its own.
fn write_keys(run: &mut Run<'_>, keys: Vec<String>, value: Option<&'static str>) -> Outcome {
    let mirroring = Rc::clone(&run.mirroring);
    let task = async move {
        // The records share a producer, because a new one can lose a second by connecting to a node that is down.
        let connect = || Producer::new(&mirroring.source.client(), OPTIONS);
        let mut producer = connect();
        let topic = Text::from_static(FRAGILE);
        for key in keys.into_iter().map(Bytes::from) {
            loop {
                let result = producer.send(&topic, PARTITION, Some(key.clone()), value.map(Bytes::from)).await;
                let Err(error) = result else { break };
                mirroring.trace.event(format_args!("failed to write to {FRAGILE}: {error}"));
                producer = connect();
            }
        }
    };
    run.complete("the writes to the source", task.boxed_local())
}

/// Waits until the mirror has committed all of the partition, and returns its end.
fn wait_until_copied(run: &mut Run<'_>) -> Outcome<Offset> {
    let end = |it: &Mirroring| it.mirror.log(FRAGILE, PARTITION).next;
    run.wait_for("the records to be copied", |it| it.source.ends_by(FRAGILE, PARTITION, end(it)))?;
    Ok(end(&run.mirroring))
}

fn pause(run: &mut Run<'_>) -> Outcome {
    run.mirroring.wants_pause.set(true);
    run.wait_for("the pause", |it| it.mirror.image().mirrors().iter().all(|mirror| mirror.is_paused))?;
    // The leaders need a moment to apply the pause.
    run.advance(Duration::from_secs(1))
}
