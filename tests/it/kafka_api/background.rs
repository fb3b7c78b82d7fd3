//! Tests that costly requests run on the background reactor, and keep their place among the requests of a connection.

use std::fs::{read_dir, read_to_string};

use dohle::kafka_wire::messages::create_topics::CreateTopicsRequest;
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::list_groups::ListGroupsRequest;
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::kafka_wire::{ErrorCode, Request};

use super::admin::{create, topic};
use super::wire::{WireClient, batch, produce_request};
use crate::cluster::Cluster;
use crate::process::poll_until;

const SMALL_THREAD: &str = "kafka-admin";
const LARGE_THREAD: &str = "kafka-large";

/// Returns how often the thread with this name has stopped running, or 0 if it has not started.
fn count_context_switches(cluster: &Cluster, name: &str) -> u64 {
    let threads = read_dir(format!("/proc/{}/task", cluster.pid(1))).unwrap();
    let mut statuses = threads.filter_map(|thread| read_to_string(thread.ok()?.path().join("status")).ok());
    let first_line = format!("Name:\t{name}\n");
    let status = statuses.find(|status| status.starts_with(&first_line)).unwrap_or_default();
    let counts = status.lines().filter_map(|line| line.split_once("ctxt_switches:"));
    counts.map(|(_, count)| count.trim().parse::<u64>().unwrap()).sum()
}

/// Repeats a request, and returns whether that woke the thread with this name again and again.
fn runs_on(cluster: &Cluster, name: &str, request: &impl Request) -> bool {
    const CALLS: u64 = 30;
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let before = count_context_switches(cluster, name);
    for _ in 0..CALLS {
        wire.call_latest(request);
    }
    count_context_switches(cluster, name) - before >= CALLS / 2
}

fn runs_in_background(cluster: &Cluster, request: &impl Request) -> bool {
    runs_on(cluster, SMALL_THREAD, request) || runs_on(cluster, LARGE_THREAD, request)
}

fn metadata_request(names: &[&str]) -> MetadataRequest {
    let topics = names.iter().map(|name| MetadataRequestTopic { name: Some((*name).into()), ..Default::default() });
    MetadataRequest { topics: Some(topics.collect()), allow_auto_topic_creation: false, ..Default::default() }
}

#[test]
fn only_costly_requests_run_on_the_background_reactor() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let all_topics = MetadataRequest { topics: None, ..Default::default() };
    create(&mut wire, vec![topic("narrow", 1, 1)], false);
    let produce = produce_request(wire.topic_id("narrow"), 0, batch(&[0; 10_000]));
    assert!(!runs_in_background(&cluster, &produce));
    assert!(!runs_in_background(&cluster, &all_topics));

    let dry_run = CreateTopicsRequest { topics: vec![topic("new", 1, 1)], validate_only: true, ..Default::default() };
    assert!(runs_in_background(&cluster, &dry_run));
    assert!(runs_in_background(&cluster, &ListGroupsRequest::default()));

    // Each name takes 25 bytes, so these requests are on either side of 16 KiB.
    assert!(!runs_in_background(&cluster, &metadata_request(&["missing"; 500])));
    assert!(runs_in_background(&cluster, &metadata_request(&["missing"; 1_000])));

    create(&mut wire, vec![topic("wide", 1_001, 1)], false);
    poll_until("the broker knows the topic", || wire.call_latest(&all_topics).topics.len(), |count| *count >= 2);
    assert!(!runs_in_background(&cluster, &all_topics));
    assert!(!runs_in_background(&cluster, &metadata_request(&["wide"])));

    // A list that takes more than one step moves, however few bytes it has.
    let lookup = |count| FindCoordinatorRequest { coordinator_keys: vec!["g".into(); count], ..Default::default() };
    assert!(!runs_in_background(&cluster, &lookup(32)));
    assert!(runs_in_background(&cluster, &lookup(33)));
}

#[test]
fn large_and_small_requests_run_on_different_threads() {
    let cluster = Cluster::start(1, &[]);
    let large = metadata_request(&["missing"; 1_000]);
    assert!(runs_on(&cluster, LARGE_THREAD, &large));
    assert!(!runs_on(&cluster, SMALL_THREAD, &large));

    let small = ListGroupsRequest::default();
    assert!(runs_on(&cluster, SMALL_THREAD, &small));
    assert!(!runs_on(&cluster, LARGE_THREAD, &small));
}

#[test]
fn a_later_request_does_not_overtake_one_on_the_background_reactor() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let creation = CreateTopicsRequest { topics: vec![topic("new", 1, 1)], timeout_ms: 30_000, ..Default::default() };
    wire.send(7, &creation);
    wire.send(12, &metadata_request(&["new"]));
    assert_eq!(wire.read_response_to::<CreateTopicsRequest>(7, 1).topics[0].error_code, ErrorCode::None);
    assert_eq!(wire.read_response_to::<MetadataRequest>(12, 2).topics[0].error_code, ErrorCode::None);
}
