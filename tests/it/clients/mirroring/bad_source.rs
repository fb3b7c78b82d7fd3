//! Tests that a partition stops, and skips nothing, when its source sends something that it must not copy.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;

use super::link::{FAULTY_OFFSET, Fault, Link};
use super::topics::{append, commit, read_commit, read_logs, topic_id, wait_for_copy};
use super::{SETTINGS, assert_promotion_is_refused, run, run_mirror, wait_for_status, wait_until_caught_up};
use crate::clients::{create_topic, delete_topic};
use crate::cluster::Cluster;
use crate::health::dohle;
use crate::process::poll_until;

const GROUP: &str = "readers";
const HEALTHY: &str = "healthy";

// Each of the other topics is named after the reason for which it must stop.
const DIVERGED: &str = "diverged";
const RECREATED: &str = "topic_recreated";
const FAULTS: [(&str, Fault); 3] =
    [("corrupt_batch", Fault::Corrupt), ("oversized_batch", Fault::Oversized), ("old_format", Fault::OldFormat)];

/// Waits until exactly these topics have stopped, each for the reason that is its name. Returns each stop's offset.
#[track_caller]
fn wait_for_stops(target: &Cluster, topics: &[&str]) -> BTreeMap<String, i64> {
    let has_stops = |status: &Value| status["stopped"].as_array().is_some_and(|stops| stops.len() == topics.len());
    let status = wait_for_status(target, 1, "the partitions have stopped", has_stops);
    let mut offsets = BTreeMap::new();
    for stop in status["stopped"].as_array().unwrap() {
        let topic = stop["topic"].as_str().unwrap();
        assert!(topics.contains(&topic) && stop["reason"] == topic, "{stop}");
        offsets.insert(topic.to_owned(), stop["offset"].as_i64().unwrap());
    }
    offsets
}

fn check_pause(source: &Cluster, target: &Cluster, link: &Link) {
    run_mirror(target, "pause", "").ok();
    poll_until("the mirror has stopped fetching", || link.count_fetchers(), |count| *count == 0);
    append(source, HEALTHY, "during the pause");
    assert_promotion_is_refused(target, "is paused");
    assert_eq!(read_logs(target, HEALTHY)[0].end, 1);

    run_mirror(target, "resume", "").ok();
    wait_for_copy(source, target, HEALTHY);
}

/// Makes the source lose a record that has been copied, as a power loss could, and then write others in its place.
fn replace_copied_record(source: &mut Cluster, target: &Cluster, link: &Link) {
    let segment = source.partition_dir(1, &format!("{DIVERGED}-0")).join("00000000000000000000.log");
    let shorter = fs::read(&segment).unwrap();
    append(source, DIVERGED, "lost");
    wait_for_copy(source, target, DIVERGED);

    // The mirror returns to a log that is longer than its own, so only the leader epochs reveal the loss.
    link.cut();
    source.kill(1);
    fs::write(segment, shorter).unwrap();
    source.restart(1);
    append(source, DIVERGED, "in its place");
    append(source, DIVERGED, "after it");
    link.restore();
}

fn recreate_topic(source: &Cluster) {
    let old_id = topic_id(source, RECREATED);
    delete_topic(&source.client(), RECREATED).unwrap();
    create_topic(&source.client(), RECREATED, (1, 1), &[]);
    // Kafka's controller replies before its broker knows of the change, so a record could still reach the old topic.
    poll_until("the broker has the new topic", || topic_id(source, RECREATED), |id| *id != old_id);
}

#[test]
fn a_partition_stops_at_an_invalid_batch_a_truncated_log_and_a_recreated_topic() {
    check_stops(Cluster::start(1, &SETTINGS));
}

/// Makes a source of one node, which runs Dohle or Kafka, misbehave in each way, and checks how its mirror stops.
pub(super) fn check_stops(mut source: Cluster) {
    let target = Cluster::start(1, &SETTINGS);
    let link = Link::start(source.kafka(1));
    let faulty = FAULTS.map(|(topic, _)| topic);
    let stopping = [&faulty[..], &[DIVERGED, RECREATED]].concat();
    for topic in stopping.iter().chain(&[HEALTHY]) {
        create_topic(&source.client(), topic, (1, 1), &[]);
        append(&source, topic, "first");
    }
    run_mirror(&target, "create", &format!("--from {}", link.address())).ok();
    wait_until_caught_up(&target);
    check_pause(&source, &target, &link);

    replace_copied_record(&mut source, &target, &link);
    recreate_topic(&source);
    for (topic, fault) in FAULTS {
        link.add_fault(topic_id(&source, topic), fault);
    }
    for topic in faulty.iter().chain(&[RECREATED]) {
        append(&source, topic, "second");
        append(&source, topic, "third");
    }
    let offsets = wait_for_stops(&target, &stopping);
    assert_eq!(faulty.map(|topic| offsets[topic]), [FAULTY_OFFSET; 3]);

    // The other partitions continue, but no group offset may be copied while records are missing.
    commit(&source, GROUP, HEALTHY, 1);
    append(&source, HEALTHY, "after the stops");
    wait_for_copy(&source, &target, HEALTHY);
    assert_promotion_is_refused(&target, "created again at the source");
    run_mirror(&target, "status", "--wait").assert_fails(1, "has stopped 5 partitions");
    poll_until("the stop is a finding", || dohle(&target, 1, "status").1, |status| status.contains("[mirror_stopped]"));
    assert_eq!(read_commit(&target, GROUP, HEALTHY, 0), -1);
    for topic in &stopping {
        let expected = if *topic == DIVERGED { 2 } else { FAULTY_OFFSET };
        assert_eq!(read_logs(&target, topic)[0].end, expected, "{topic}");
    }

    // After a repair, copying continues with the batch at which it stopped. A stop that still holds is found again.
    link.remove_faults();
    run_mirror(&target, "resume", "").ok();
    for topic in faulty {
        wait_for_copy(&source, &target, topic);
    }
    wait_for_stops(&target, &[DIVERGED, RECREATED]);
    for topic in [DIVERGED, RECREATED] {
        run(&target, &format!("topic delete {topic} --yes")).ok();
        wait_for_copy(&source, &target, topic);
    }
    poll_until("the offset is copied", || read_commit(&target, GROUP, HEALTHY, 0), |offset| *offset == 1);
}
