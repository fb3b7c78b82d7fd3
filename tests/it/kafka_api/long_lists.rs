//! Requests with thousands of distinct entries must use little memory, and still get a result for each entry.

use dohle::kafka_wire::messages::create_topics::CreateTopicsRequest;
use dohle::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use dohle::kafka_wire::{ErrorCode, Text};

use super::limits::memory;
use super::{WireClient, create, topic};
use crate::cluster::Cluster;
use crate::process::poll_until;

const MIB: usize = 1024 * 1024;

fn distinct_names(count: usize) -> Vec<Text> {
    (0..count).map(|number| Text::from(format!("name-{number}"))).collect()
}

/// Connects to a node, and waits until it can name the coordinator of a group.
fn connect_to_coordinator(cluster: &Cluster) -> WireClient {
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let request = FindCoordinatorRequest { key: "billing".into(), ..Default::default() };
    poll_until("there is a coordinator", || wire.call(3, &request).error_code, |code| !code.is_error());
    wire
}

/// One of these requests would exceed the bound with a future for each key. All together would exceed it with only
/// their keys and results, if they did not take turns.
#[test]
fn concurrent_lookups_of_many_coordinators_use_little_memory() {
    const CONNECTIONS: usize = 40;
    const KEYS: usize = 8_000;
    let cluster = Cluster::start(1, &["offsets.topic.num.partitions=2"]);
    let request = FindCoordinatorRequest { coordinator_keys: distinct_names(KEYS), ..Default::default() };
    let mut wires: Vec<_> = (0..CONNECTIONS).map(|_| connect_to_coordinator(&cluster)).collect();

    // Writing to this file lowers the peak to the current value.
    std::fs::write(format!("/proc/{}/clear_refs", cluster.pid(1)), "5").unwrap();
    let before = memory(cluster.pid(1), "VmHWM:");
    for wire in &mut wires {
        wire.send(4, &request);
    }
    for wire in &mut wires {
        let coordinators = wire.read_response::<FindCoordinatorRequest>(4).coordinators;
        assert!(coordinators.iter().map(|found| &found.key).eq(&request.coordinator_keys));
        assert!(coordinators.iter().all(|found| found.node_id == 1));
    }
    let peak = memory(cluster.pid(1), "VmHWM:").saturating_sub(before) / MIB;
    println!("{CONNECTIONS} lookups of {KEYS} keys cost {peak} MiB");
    assert!(peak <= 48, "{peak} MiB");
}

#[test]
fn each_group_of_a_long_list_gets_its_result_in_order() {
    let cluster = Cluster::start(1, &["offsets.topic.num.partitions=2"]);
    let mut wire = connect_to_coordinator(&cluster);
    let request = DeleteGroupsRequest { groups_names: distinct_names(1_000), ..Default::default() };
    let count_missing = || {
        let results = wire.call_latest(&request).results;
        assert!(results.iter().map(|result| &result.group_id).eq(&request.groups_names));
        results.iter().filter(|result| result.error_code == ErrorCode::GroupIdNotFound).count()
    };
    poll_until("the coordinators have looked for every group", count_missing, |count| *count == 1_000);
}

#[test]
fn the_results_of_many_markers_are_grouped_as_in_the_request() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("orders", 1, 1)], false);
    let listed = |name: &str, count: i32| WritableTxnMarkerTopic {
        name: name.into(),
        partition_indexes: (0..count).collect(),
        ..Default::default()
    };
    let marker = |producer_id, topics| WritableTxnMarker { producer_id, topics, ..Default::default() };
    let markers = vec![
        marker(7, vec![listed("missing", 1_500), listed("orders", 2)]),
        marker(8, Vec::new()),
        marker(9, vec![listed("orders", 1)]),
    ];
    let request = WriteTxnMarkersRequest { markers, ..Default::default() };

    // Each row has a producer, and the numbers of a topic's results and of its markers that were written.
    let summarize = || {
        let mut rows = Vec::new();
        for marker in wire.call_latest(&request).markers {
            for topic in &marker.topics {
                let written = topic.partitions.iter().filter(|result| !result.error_code.is_error()).count();
                rows.push((marker.producer_id, topic.partitions.len(), written));
            }
        }
        rows
    };
    let expected: Vec<(i64, usize, usize)> = vec![(7, 1_500, 0), (7, 2, 1), (9, 1, 1)];
    poll_until("only the existing partition gets markers", summarize, |rows| *rows == expected);
}

#[test]
fn settings_are_listed_only_for_the_first_topics_of_a_request() {
    const LISTED: usize = 10_000;
    let cluster = Cluster::start(1, &[]);

    // Repeated names are rejected at once and share one result, which keeps the test fast.
    let mut topics = vec![topic("repeated", 1, 1); LISTED - 1];
    topics.extend([topic("listed", 1, 1), topic("unlisted", 1, 1)]);
    let request = CreateTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
    let results = WireClient::connect(&cluster.bootstrap()).call_latest(&request).topics;
    let [_, listed, unlisted] = &results[..] else { panic!("there are {} results", results.len()) };
    assert_eq!([listed.error_code, unlisted.error_code], [ErrorCode::None; 2]);
    assert!(listed.configs.as_ref().is_some_and(|configs| !configs.is_empty()));
    assert_eq!(unlisted.topic_config_error_code, ErrorCode::MessageTooLarge);
}
