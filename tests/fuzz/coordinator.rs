//! Fuzzes the group and transaction coordinators. The input is a log of records from their internal topics.
//!
//! Every record that decodes must survive a round trip. A coordinator that loads the partition must serve its members,
//! expire idle members and finish transactions with the logged outcome. After all of its writes, the next
//! coordinator must load the same state.

#![no_main]

mod common;
#[allow(dead_code, reason = "shared with the unit tests")]
#[path = "../../src/coordinator/tests/fixtures.rs"]
mod fixtures;

use std::fmt::Debug;
use std::sync::LazyLock;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::ids::{MetadataIndex, NodeId, PartitionIndex, ProducerId, TopicId, Uuid};
use dohle::base::ledger::Owner;
use dohle::base::time::Millis;
use dohle::coordinator::group::{
    self, ClientInfo, ConsumerSettings, GroupCoordinatorShard, GroupSettings, MigrationPolicy, StreamsSettings,
};
use dohle::coordinator::totals::Totals;
use dohle::coordinator::transaction::{self, TransactionFilter, TransactionSettings, TxnCoordinatorShard};
use dohle::coordinator::{self, LogRecord};
use dohle::kafka_wire::internal_topics::consumer_offsets::OffsetsRecord;
use dohle::kafka_wire::internal_topics::transaction_state::TransactionRecord;
use dohle::kafka_wire::internal_topics::transaction_state::transaction_log::{
    PartitionsSchema, TransactionLogKey, TransactionLogValue,
};
use dohle::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::kafka_wire::messages::describe_transactions::TransactionState;
use dohle::kafka_wire::messages::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, Subtopology, TopicInfo, Topology,
};
use dohle::kafka_wire::{DecodeError, EncodeError, Text, Writer};
use dohle::metadata::{Image, MetadataRecord, partitions::Partition};
use dohle::{base, record};
use libfuzzer_sys::fuzz_target;

use fixtures::{LogEntry, Origin, TestLog};

/// Marks the start of a record in the fuzz input. The next byte says whether it is a plain record, a transactional
/// record or a transaction marker. The record's key follows.
const RECORD_SEPARATOR: [u8; 4] = *b"#KEY";
/// Separates a record's key from its value in the fuzz input. A record without this separator is a tombstone.
const VALUE_SEPARATOR: [u8; 4] = *b"=VAL";

const START: WallMillis = WallMillis(1_800_000_000_000);
/// How far the fuzzer advances the coordinator's clock in one step. It exceeds `i32::MAX` ms, and therefore every
/// session, rebalance or transaction timeout.
const TICK_MS: u64 = 1 << 31;
/// The simulated time at which the coordinators first delete expired offsets and transactional ids. It is late enough
/// that all session and transaction timeouts have fired by then.
const CLEANUP_MS: u64 = 4 * TICK_MS;
/// How many ticks the work that is due may take. One tick deletes 50 to 100 groups, and an input can hold about 300.
const MAX_STEPS: usize = 8;
/// The time within which a transaction that is due must end. It is too short for the retry of a failed attempt.
const FOLLOW_UP_MS: u64 = 100;

const CLIENT: ClientInfo<'static> = ClientInfo { id: "fuzz", host: "/127.0.0.1", topic_filter: None, matches: None };
/// The id and the process of each member that joins a streams group.
const STREAMS_MEMBERS: [(&str, &str); 3] = [("a", "first"), ("b", "first"), ("c", "second")];

/// Cluster metadata with the topic that the groups in the initial fuzz inputs read, and a changelog topic.
static IMAGE: LazyLock<Image> = LazyLock::new(|| {
    let mut image = Image::default();
    for (name, id) in [("crows", 0x4a77_3816_d4de_414d_b722_61af_f2a8_66c8_u128), ("crows-changelog", 0xc4a6)] {
        let topic = TopicId(Uuid(id.to_be_bytes()));
        let first = PartitionIndex(0);
        let partitions = vec![Partition { replicas: [NodeId(1)].into(), state: Default::default() }; 3];
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: name.to_owned() });
        image.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic, first, partitions });
    }
    image
});

fuzz_target!(init: common::write_seeds(seeds), |input: &[u8]| run(input));

fn run(input: &[u8]) {
    let [topic, records @ ..] = input else { return };
    let log = parse_log(records);
    if topic % 2 == 0 {
        check_round_trips(&log, OffsetsRecord::decode, OffsetsRecord::encode);
        check_groups(log);
    } else {
        check_round_trips(&log, TransactionRecord::decode, TransactionRecord::encode);
        check_transactions(log);
    }
}

fn parse_log(input: &[u8]) -> TestLog {
    let mut log = TestLog::default();
    for entry in common::split(input, RECORD_SEPARATOR) {
        let [selector, bytes @ ..] = entry else { continue };
        let producer = ProducerId((selector >> 2).into());
        let origin = match selector & 3 {
            0 => Origin::Plain,
            1 => Origin::Transaction(producer),
            outcome => Origin::Marker(producer, outcome == 2),
        };
        let mut parts = common::split(bytes, VALUE_SEPARATOR).map(Bytes::copy_from_slice);
        let record = LogRecord { key: parts.next().unwrap(), value: parts.next() };
        log.records.push(LogEntry { offset: log.end(), origin, record });
    }
    log
}

type EncodeResult = Result<(Bytes, Option<Bytes>), EncodeError>;

/// Checks that records are unchanged by encoding and decoding. Only the first round trip may drop fields: records are
/// always written in one fixed version, which may lack fields of the input's version.
fn check_round_trips<R: PartialEq + Debug>(
    log: &TestLog,
    decode: fn(Bytes, Option<Bytes>) -> Result<Option<R>, DecodeError>,
    encode: fn(&R, &mut Writer) -> EncodeResult,
) {
    let round_trip = |record: &R| {
        let (key, value) = encode(record, &mut Writer::new()).expect("a decoded record can be encoded");
        decode(key, value).expect("an encoded record can be decoded").expect("the record type is known")
    };
    for LogEntry { record, .. } in &log.records {
        if let Ok(Some(decoded)) = decode(record.key.clone(), record.value.clone()) {
            let normalized = round_trip(&decoded);
            assert_eq!(round_trip(&normalized), normalized, "the round trip changed the record");
        }
    }
}

fn check_groups(mut log: TestLog) {
    let mut groups = load_groups(&mut log, 0);
    for listed in groups.list(&Default::default(), None).items {
        with_group_env(&mut log, 0, |env| send_heartbeats(&mut groups, env, &listed.group_id));
        with_group_env(&mut log, 0, |env| send_streams_heartbeats(&mut groups, env, &listed.group_id));
    }
    let mut successor = load_groups(&mut log, 0);
    let offsets = groups.committed_offsets(None).items;
    assert_eq!(successor.committed_offsets(None).items, offsets, "the next coordinator has other offsets");
    with_group_env(&mut log, 0, |env| {
        for listed in groups.list(&Default::default(), None).items {
            let [old, new] = [&groups, &successor]
                .map(|groups| groups.describe_consumer_group(env, &listed.group_id, &Default::default()));
            assert_eq!(new.response, old.response, "the next coordinator has another consumer group");
            let [old, new] = [&groups, &successor]
                .map(|groups| groups.describe_streams_group(env, &listed.group_id, &Default::default()));
            assert_eq!(new.response, old.response, "the next coordinator has another streams group");
        }
    });

    for now in (TICK_MS..=CLEANUP_MS).step_by(TICK_MS as usize) {
        for _ in 0..MAX_STEPS {
            with_group_env(&mut log, now, |env| groups.tick(env));
        }
        assert!(groups.next_deadline() > Some(Millis(now)), "the ticks left overdue work");
    }
    let listed = groups.list(&Default::default(), None).items;
    assert!(listed.iter().all(|group| group.group_state == "Empty"), "idle members did not expire: {listed:?}");
    successor = load_groups(&mut log, CLEANUP_MS);
    assert_eq!(successor.list(&Default::default(), None).items, listed, "the next coordinator has other groups");
    let offsets = groups.committed_offsets(None).items;
    assert_eq!(successor.committed_offsets(None).items, offsets, "the next coordinator has other offsets");
}

/// Sends a `ConsumerGroupHeartbeat` for each member of a group. If the group id starts with `c`, a new member also
/// joins, so that the fuzzer can trigger the upgrade of a classic group to the consumer protocol.
fn send_heartbeats(groups: &mut GroupCoordinatorShard, env: &mut group::Env<'_>, group_id: &Text) {
    let mut members: Vec<_> = groups.describe_consumer_group(env, group_id, &Default::default()).response.members;
    if group_id.starts_with('c') {
        members.push(Default::default());
    }
    for member in members {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: group_id.clone(),
            member_id: member.member_id,
            member_epoch: member.member_epoch,
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: (member.member_epoch == 0).then(|| vec!["crows".into()]),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        groups.consumer_heartbeat(env, CLIENT, 0, &request);
    }
}

/// Sends a `StreamsGroupHeartbeat` for each member of a group. If the group id starts with `s`, `STREAMS_MEMBERS` also
/// join or rejoin, so that the fuzzer can trigger the conversion of an empty classic group.
fn send_streams_heartbeats(groups: &mut GroupCoordinatorShard, env: &mut group::Env<'_>, group_id: &Text) {
    for member in groups.describe_streams_group(env, group_id, &Default::default()).response.members {
        let join = streams_join(group_id, &member.member_id, &member.process_id);
        let request = StreamsGroupHeartbeatRequest { member_epoch: member.member_epoch, topology: None, ..join };
        groups.streams_heartbeat(env, CLIENT, &request);
    }
    if !group_id.starts_with('s') {
        return;
    }

    // After joining, each member reports its tasks twice, so that it can give some up and receive those of the others.
    let mut requests = STREAMS_MEMBERS.map(|(member, process)| streams_join(group_id, member, process));
    for _ in 0..3 {
        for request in &mut requests {
            let response = groups.streams_heartbeat(env, CLIENT, request).response.response;
            if response.error_code.is_error() {
                continue;
            }
            request.member_epoch = response.member_epoch;
            request.topology = None;
            if response.active_tasks.is_some() {
                request.active_tasks = response.active_tasks;
                request.standby_tasks = response.standby_tasks;
            }
        }
    }
}

fn streams_join(group_id: &Text, member: &str, process: &str) -> StreamsGroupHeartbeatRequest {
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["crows".into()],
        state_changelog_topics: vec![TopicInfo { name: "crows-changelog".into(), ..Default::default() }],
        ..Default::default()
    };
    StreamsGroupHeartbeatRequest {
        group_id: group_id.clone(),
        member_id: member.into(),
        process_id: Some(process.into()),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { subtopologies: vec![subtopology], ..Default::default() }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    }
}

/// Returns the log of a streams group whose members have joined and received their tasks.
fn record_streams_group() -> TestLog {
    let mut log = TestLog::default();
    let mut groups = load_groups(&mut log, 0);
    with_group_env(&mut log, 0, |env| send_streams_heartbeats(&mut groups, env, &"streams".into()));
    assert!(!log.records.is_empty(), "no member could join the streams group");
    log
}

/// Builds an active group coordinator by replaying `__consumer_offsets` records. Skips records that cannot be decoded,
/// as the broker does.
fn load_groups(log: &mut TestLog, now: u64) -> GroupCoordinatorShard {
    let mut groups = GroupCoordinatorShard::default();
    for LogEntry { offset, origin, record } in &log.records {
        let (key, value) = (&record.key, record.value.as_deref());
        match *origin {
            Origin::Plain => drop(groups.replay(*offset, key, value)),
            Origin::Transaction(producer) => drop(groups.replay_in_transaction(*offset, producer, key, value)),
            Origin::Marker(producer, is_commit) => groups.replay_marker(*offset, producer, is_commit),
        }
    }
    with_group_env(log, now, |env| groups.activate(env));
    groups
}

fn with_group_env(log: &mut TestLog, now: u64, step: impl FnOnce(&mut group::Env<'_>)) {
    let settings = GroupSettings {
        node: NodeId(1),
        initial_rebalance_delay_ms: 200,
        min_session_timeout_ms: 6_000,
        max_session_timeout_ms: 1_800_000,
        max_size: 4,
        offsets_retention_ms: TICK_MS as i64,
        offsets_retention_check_ms: CLEANUP_MS,
        offset_metadata_max_bytes: 4096,
        share: Default::default(),
        streams: StreamsSettings { session_timeout_ms: 45_000, max_size: 4, standby_replicas: 1, ..Default::default() },
        consumer: ConsumerSettings {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: None,
            assignment_interval_ms: 0,
            max_size: 4,
            assignors: Vec::new(),
            migration: MigrationPolicy::Bidirectional,
            regex_refresh_interval_ms: 600_000,
        },
    };
    step(&mut group::Env {
        now: Millis(now),
        wall: WallMillis(START.0 + now as i64),
        image: &IMAGE,
        settings: &settings,
        totals: &Totals::unlimited(),
        owner: Owner::CLUSTER,
        log,
        new_id: &mut || Uuid([1; 16]),
        replies: &mut Vec::new(),
        events: &mut Vec::new(),
    });
}

fn check_transactions(mut log: TestLog) {
    let mut transactions = replay_transactions(&log);
    let before = describe_transactions(&transactions);
    step_transactions(&mut transactions, &mut log, 0, TxnCoordinatorShard::activate);
    run_transaction_timers(&mut transactions, &mut log, TICK_MS);
    let after = describe_transactions(&transactions);
    assert_eq!(after.len(), before.len(), "a transactional id was lost");
    for (before, after) in before.iter().zip(&after) {
        let expected = match before.transaction_state.as_str() {
            "PrepareCommit" => "CompleteCommit",
            "PrepareAbort" => "CompleteAbort",
            "Ongoing" if before.transaction_timeout_ms != i32::MAX => "CompleteAbort",
            unchanged => unchanged,
        };
        assert_eq!(after.transaction_state, expected, "the transaction has the wrong outcome: {before:?}");
    }
    assert_eq!(describe_transactions(&replay_transactions(&log)), after, "the next coordinator has another state");

    run_transaction_timers(&mut transactions, &mut log, CLEANUP_MS);
    let after = describe_transactions(&transactions);
    assert_eq!(describe_transactions(&replay_transactions(&log)), after, "the next coordinator has other ids");
}

/// Ticks at `start`, and then at each deadline that follows shortly. One tick is not enough: it aborts an expired
/// transaction, but if none of its partitions needs a marker, only the next tick completes it.
fn run_transaction_timers(transactions: &mut TxnCoordinatorShard, log: &mut TestLog, start: u64) {
    let mut now = start;
    for _ in 0..MAX_STEPS {
        step_transactions(transactions, log, now, TxnCoordinatorShard::tick);
        let Some(next) = transactions.next_deadline().filter(|next| next.0 < start + FOLLOW_UP_MS) else { return };
        now = now.max(next.0);
    }
    panic!("the ticks left overdue work");
}

fn replay_transactions(log: &TestLog) -> TxnCoordinatorShard {
    let mut transactions = TxnCoordinatorShard::default();
    for LogEntry { offset, record, .. } in &log.records {
        let _ = transactions.replay(*offset, &record.key, record.value.as_deref());
    }
    transactions
}

fn describe_transactions(transactions: &TxnCoordinatorShard) -> Vec<TransactionState> {
    let all = transactions.list(START, &TransactionFilter::new(&Default::default()), None).items;
    all.iter().map(|listed| transactions.describe(&listed.transactional_id).response).collect()
}

/// Runs `step` on the transaction coordinator, then acknowledges the transaction markers that it requested.
fn step_transactions(
    transactions: &mut TxnCoordinatorShard,
    log: &mut TestLog,
    now: u64,
    step: fn(&mut TxnCoordinatorShard, &mut transaction::Env<'_>),
) {
    let settings = TransactionSettings {
        max_timeout_ms: 900_000,
        id_expiration_ms: 1_000,
        id_expiration_check_ms: CLEANUP_MS,
        producer_expiration_ms: 1_000,
    };
    let mut env = transaction::Env {
        now: Millis(now),
        wall: WallMillis(START.0 + now as i64),
        image: &IMAGE,
        settings: &settings,
        totals: &Totals::unlimited(),
        owner: Owner::CLUSTER,
        log,
        coordinator_epoch: 1,
        new_producer_id: &mut || Some(ProducerId(1_000)),
        replies: &mut Vec::new(),
        markers: &mut Vec::new(),
        events: &mut Vec::new(),
    };
    step(transactions, &mut env);
    while let Some(pending) = env.markers.pop() {
        transactions.on_markers_sent(&mut env, &pending.transactional_id, &pending.marker, &pending.partitions, &[]);
    }
}

/// Returns the initial fuzz inputs: every prefix of a log recorded from Kafka and of the log of a streams group, and a
/// transaction in each state.
fn seeds() -> Vec<Vec<u8>> {
    let entry = |selector: u8, key: &[u8], value: Option<&[u8]>| {
        let value = value.map(|value| [&VALUE_SEPARATOR, value].concat()).unwrap_or_default();
        [&RECORD_SEPARATOR[..], &[selector], key, &value].concat()
    };
    let hex = |text: &str| -> Vec<u8> {
        (0..text.len()).step_by(2).map(|offset| u8::from_str_radix(&text[offset..offset + 2], 16).unwrap()).collect()
    };
    let (mut seeds, mut log) = (Vec::new(), vec![0]);
    for line in include_str!("../frames/records/consumer_offsets.txt").lines().filter(|line| !line.starts_with('#')) {
        let (key, value) = line.split_once(' ').unwrap();
        let (key, value) = (hex(key), (value != "-").then(|| hex(value)));
        log.extend(entry(0, &key, value.as_deref()));
        seeds.push(log.clone());
        seeds.push([vec![0], entry(1, &key, value.as_deref()), entry(2, &[], None)].concat());
    }
    let mut streams_log = vec![0];
    for LogEntry { record, .. } in record_streams_group().records {
        streams_log.extend(entry(0, &record.key, record.value.as_deref()));
        seeds.push(streams_log.clone());
    }
    for transaction_status in 0..6 {
        let partitions = PartitionsSchema { topic: "crows".into(), partition_ids: vec![0, 1], ..Default::default() };
        let value = TransactionLogValue {
            transaction_status,
            transaction_timeout_ms: 60_000,
            transaction_partitions: Some(vec![partitions]),
            previous_producer_id: 0,
            client_transaction_version: 2,
            ..Default::default()
        };
        let record = TransactionRecord::TransactionLog(TransactionLogKey { transactional_id: "t".into() }, Some(value));
        let (key, value) = record.encode(&mut Writer::new()).unwrap();
        seeds.push([vec![1], entry(0, &key, value.as_deref())].concat());
    }
    seeds
}
