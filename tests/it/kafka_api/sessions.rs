//! Tests of incremental fetch sessions (KIP-227), in which requests and responses list only the partitions that
//! changed.

use std::time::{Duration, Instant};

use dohle::base::ids::Uuid;
use dohle::kafka_wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic};
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::metadata::MetadataRequest;
use dohle::kafka_wire::{ApiKey, ErrorCode, Records};

use super::wire::{WireClient, framed};
use crate::cluster::Cluster;

const LATEST: i16 = ApiKey::Fetch.entry().versions.last;
/// The last Fetch version that identifies topics by name.
const BY_NAME: i16 = 12;

fn create(wire: &mut WireClient, name: &str, num_partitions: i32) -> Uuid {
    let topic = CreatableTopic { name: name.into(), num_partitions, replication_factor: 1, ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 60_000, ..Default::default() };
    let created = wire.call_latest(&request);
    assert_eq!(created.topics[0].error_code, ErrorCode::None, "{created:?}");
    created.topics[0].topic_id
}

/// Builds a Fetch request that the broker answers immediately. `session` is the fetch session's id and epoch. `wanted`
/// lists the partitions and their fetch offsets.
fn fetch(session: (i32, i32), topic_id: Uuid, wanted: &[(i32, i64)]) -> FetchRequest {
    let partition = |(partition, fetch_offset): &(i32, i64)| FetchPartition {
        partition: *partition,
        fetch_offset: *fetch_offset,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let partitions: Vec<_> = wanted.iter().map(partition).collect();
    let topics = match partitions.is_empty() {
        true => Vec::new(),
        false => vec![FetchTopic { topic_id, partitions, ..Default::default() }],
    };
    let (session_id, session_epoch) = session;
    FetchRequest { session_id, session_epoch, topics, min_bytes: 1, max_bytes: 1 << 20, ..Default::default() }
}

/// Returns (partition index, size of the records in bytes) for each partition in the response.
fn record_sizes(response: &FetchResponse) -> Vec<(i32, usize)> {
    assert_eq!(response.error_code, ErrorCode::None);
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let size = |records: &Option<Records>| records.as_ref().map_or(0, Records::len);
    partitions.map(|partition| (partition.partition_index, size(&partition.records))).collect()
}

#[test]
fn find_coordinator_does_not_wait_behind_a_fetch() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, "idle", 1);
    wire.produce(topic, 0, b"record");
    // If this Fetch waited for its full `max_wait_ms`, the client's socket read would time out first.
    let waiting = FetchRequest { max_wait_ms: 3_600_000, ..fetch((0, -1), topic, &[(0, 1)]) };
    let lookup = FindCoordinatorRequest { key: "group".into(), ..Default::default() };
    wire.send_bytes(&[framed(LATEST, 1, &waiting), framed(3, 2, &lookup)].concat()).unwrap();
    assert_eq!(record_sizes(&wire.read_response_to::<FetchRequest>(LATEST, 1)), [(0, 0)]);
    wire.read_response_to::<FindCoordinatorRequest>(3, 2);

    // librdkafka may refresh its metadata first.
    let refresh = MetadataRequest::default();
    wire.send_bytes(&[framed(LATEST, 3, &waiting), framed(12, 4, &refresh), framed(3, 5, &lookup)].concat()).unwrap();
    wire.read_response_to::<FetchRequest>(LATEST, 3);
    wire.read_response_to::<MetadataRequest>(12, 4);
    wire.read_response_to::<FindCoordinatorRequest>(3, 5);

    let started = Instant::now();
    wire.call(LATEST, &FetchRequest { max_wait_ms: 200, ..waiting });
    assert!(started.elapsed() >= Duration::from_millis(200), "a later Fetch should wait as usual");
}

#[test]
fn session_returns_only_changed_partitions() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, "many", 5);
    let all: Vec<_> = (0..5).map(|partition| (partition, 0)).collect();

    let first = wire.call(LATEST, &fetch((0, 0), topic, &all));
    let id = first.session_id;
    assert_ne!(id, 0, "epoch 0 should create a session");
    assert_eq!(
        record_sizes(&first),
        [(0, 0), (1, 0), (2, 0), (3, 0), (4, 0)],
        "the first response should list all partitions"
    );
    assert!(record_sizes(&wire.call(LATEST, &fetch((id, 1), topic, &[]))).is_empty());

    wire.produce(topic, 3, b"news");
    let third = wire.call(LATEST, &fetch((id, 2), topic, &[]));
    let [(3, size)] = record_sizes(&third)[..] else { panic!("expected only partition 3 in the response: {third:?}") };
    assert!(size > 0);
    // A client that does not advance its fetch offset receives the same records again.
    assert_eq!(record_sizes(&wire.call(LATEST, &fetch((id, 3), topic, &[]))), [(3, size)]);
    assert!(record_sizes(&wire.call(LATEST, &fetch((id, 4), topic, &[(3, 1)]))).is_empty());

    wire.produce(topic, 1, b"to whom it may concern");
    let forgotten = vec![ForgottenTopic { topic_id: topic, partitions: vec![1], ..Default::default() }];
    let request = FetchRequest { forgotten_topics_data: forgotten, ..fetch((id, 5), topic, &[]) };
    assert!(record_sizes(&wire.call(LATEST, &request)).is_empty(), "partition 1 was removed from the session");

    // The session can be continued on another connection.
    let mut other = WireClient::connect(&cluster.bootstrap());
    let again = other.call(LATEST, &fetch((id, 6), topic, &[(1, 0)]));
    assert_eq!(record_sizes(&again).len(), 1);
    assert_eq!(again.session_id, id);
}

#[test]
fn partitions_take_turns_when_only_one_fits_in_a_response() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, "backlog", 2);
    wire.produce(topic, 0, b"record");
    wire.produce(topic, 1, b"record");

    let mut id = 0;
    let mut served = Vec::new();
    for epoch in 0..6 {
        let request = FetchRequest { max_bytes: 1, ..fetch((id, epoch), topic, &[(0, 0), (1, 0)]) };
        let response = wire.call(LATEST, &request);
        id = response.session_id;
        served.extend(record_sizes(&response).into_iter().filter(|(_, size)| *size > 0).map(|(index, _)| index));
    }
    assert_eq!(served[1..], [0, 1, 0, 1, 0], "the partitions should alternate once the session exists");
}

#[test]
fn fetch_waits_until_a_partition_has_records() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, "late", 3);
    let id = wire.call(LATEST, &fetch((0, 0), topic, &[(0, 0), (1, 0), (2, 0)])).session_id;
    let mut writer = WireClient::connect(&cluster.bootstrap());
    for epoch in 1..=5 {
        // The wait is far longer than the test timeout, so only the new record can complete the fetch.
        let request = FetchRequest { max_wait_ms: 600_000, ..fetch((id, epoch), topic, &[(2, i64::from(epoch) - 1)]) };
        wire.send(LATEST, &request);
        writer.produce(topic, 2, b"now");
        let response = wire.read_response::<FetchRequest>(LATEST);
        assert_eq!(record_sizes(&response).iter().map(|(partition, _)| *partition).collect::<Vec<_>>(), [2]);
    }
    // A fetch without a session also completes when a record arrives.
    wire.send(LATEST, &FetchRequest { max_wait_ms: 600_000, ..fetch((0, -1), topic, &[(0, 0), (1, 0)]) });
    writer.produce(topic, 1, b"now");
    let response = wire.read_response::<FetchRequest>(LATEST);
    assert_eq!(response.session_id, 0);
    assert_eq!(record_sizes(&response).len(), 2, "a response without a session should list all partitions");
}

#[test]
fn invalid_session_id_or_epoch_returns_an_error() {
    let cluster = Cluster::start(1, &["max.incremental.fetch.session.cache.slots=1"]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, "order", 1);
    let mut error = |version, request: &FetchRequest| wire.call(version, request).error_code;
    assert_eq!(error(LATEST, &fetch((77, 1), topic, &[])), ErrorCode::FetchSessionIdNotFound);
    assert_eq!(error(LATEST, &fetch((0, 1), topic, &[])), ErrorCode::FetchSessionIdNotFound);

    let id = wire.call(LATEST, &fetch((0, 0), topic, &[(0, 0)])).session_id;
    let mut error = |version, request: &FetchRequest| wire.call(version, request).error_code;
    assert_eq!(error(LATEST, &fetch((id, 2), topic, &[])), ErrorCode::InvalidFetchSessionEpoch);
    assert_eq!(error(BY_NAME, &fetch((id, 1), topic, &[])), ErrorCode::FetchSessionTopicIdError);
    assert_eq!(error(LATEST, &fetch((id, 1), topic, &[])), ErrorCode::None, "the errors should not affect the session");

    let second = wire.call(LATEST, &fetch((0, 0), topic, &[(0, 0)]));
    assert_eq!((second.error_code, second.session_id), (ErrorCode::None, 0), "the cache has only one slot");

    let last = wire.call(LATEST, &fetch((id, -1), topic, &[(0, 0)]));
    assert_eq!((last.error_code, last.session_id), (ErrorCode::None, 0));
    let gone = wire.call(LATEST, &fetch((id, 2), topic, &[])).error_code;
    assert_eq!(gone, ErrorCode::FetchSessionIdNotFound, "epoch -1 should close the session");
    assert_ne!(
        wire.call(LATEST, &fetch((0, 0), topic, &[(0, 0)])).session_id,
        0,
        "closing a session should free its slot"
    );
}

#[test]
fn partition_error_is_repeated_in_every_response() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, "small", 1);
    let code = |response: &FetchResponse| response.responses[0].partitions[0].error_code;
    let first = wire.call(LATEST, &fetch((0, 0), topic, &[(0, 0), (1, 0)]));
    let id = first.session_id;
    assert_eq!(record_sizes(&first).len(), 2);
    for epoch in 1..=3 {
        let response = wire.call(LATEST, &fetch((id, epoch), topic, &[]));
        assert_eq!(record_sizes(&response), [(1, 0)], "only the missing partition 1 should be listed");
        assert_eq!(code(&response), ErrorCode::UnknownTopicOrPartition);
    }
    let past_end = wire.call(LATEST, &fetch((id, 4), topic, &[(0, 1_000)]));
    assert_eq!(past_end.responses[0].partitions.len(), 2);
    assert!(past_end.responses[0].partitions.iter().any(|one| one.error_code == ErrorCode::OffsetOutOfRange));
}

/// The cost of a fetch must depend on the partitions that changed, not on the size of the session.
#[test]
fn an_idle_session_of_many_partitions_costs_no_more_than_one_of_few() {
    const MANY: i32 = 2_000;
    const REQUESTS: i32 = 200;
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, "wide", MANY);
    // The CPU time of the node, unlike wall-clock time, does not include waiting for a busy machine.
    let cpu_time = || dohle::host::cpu_time(cluster.pid(1)).unwrap();
    let mut time = |partitions: i32| {
        let wanted: Vec<_> = (0..partitions).map(|partition| (partition, 0)).collect();
        let id = wire.call(LATEST, &fetch((0, 0), topic, &wanted)).session_id;
        assert!(record_sizes(&wire.call(LATEST, &fetch((id, 1), topic, &[]))).is_empty());
        let start = cpu_time();
        for epoch in 2..2 + REQUESTS {
            assert!(record_sizes(&wire.call(LATEST, &fetch((id, epoch), topic, &[]))).is_empty());
        }
        cpu_time() - start
    };
    // Background work on the node inflates the CPU time of some rounds, so compare the minimum times.
    let rounds = (0..5).map(|_| (time(1), time(MANY)));
    let (few, many) = rounds.reduce(|best, round| (best.0.min(round.0), best.1.min(round.1))).unwrap();
    println!("{REQUESTS} requests: {few:?} with one partition, {many:?} with {MANY}");
    assert!(many < 5 * few + Duration::from_millis(200), "{many:?} for {MANY} partitions, {few:?} for one");
}
