//! Tests of the total of memory for transactional IDs.

use super::harness::*;
use crate::base::ids::{LeaderEpoch, LogEnd, Offset, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::coordinator::totals::Totals;
use crate::coordinator::transaction::{MarkerPosition, ProducerIdAndEpoch};
use crate::kafka_wire::ErrorCode;

const WIDE: TopicId = TopicId(Uuid([3; 16]));
const STORED: MarkerPosition = MarkerPosition::Stored(LogEnd { epoch: LeaderEpoch(0), offset: Offset(10) });

#[test]
fn a_full_total_rejects_only_the_new_ids_of_its_user() {
    let mut shard = TestShard::new();
    shard.totals = Totals::new(0, 0, 20_000);
    let create = |shard: &mut TestShard, id: &str| {
        let request = shard.send_init(5, id, None);
        shard.result_now(request).map(drop)
    };
    shard.owner = Owner::new("User:mallory");
    shard.init(None).unwrap();
    assert!((0..20).any(|number| create(&mut shard, &format!("app-{number}")) == Err(ErrorCode::PolicyViolation)));
    let producer = shard.init(None).unwrap().unwrap();
    shard.add(producer, &[0]).unwrap();
    shard.owner = Owner::new("User:billing");
    assert_eq!(create(&mut shard, "billing"), Ok(()));

    let usage = shard.totals.usage();
    shard.owner = Owner::CLUSTER;
    shard.fail_over();
    assert_eq!(shard.totals.usage(), usage);
}

#[test]
fn a_tenant_is_charged_for_the_producer_state_of_its_markers_until_it_expires() {
    let mut shard = TestShard::new();
    // A tenant may use 1,350 bytes for markers, which is enough for two partitions.
    shard.totals.markers = Totals::new(0, 0, 750).markers;
    shard.owner = Owner::new("User:mallory");
    let mut producer = shard.new_producer();
    for index in [0, 1, 0] {
        shard.add(producer, &[index]).unwrap();
        producer = shard.end(producer, true).unwrap().unwrap();
        shard.write_markers();
    }
    assert_eq!(shard.add(producer, &[2]), Err(ErrorCode::PolicyViolation));

    shard.fail_over();
    assert_eq!(shard.add(producer, &[2]), Err(ErrorCode::PolicyViolation));

    shard.advance(2 * DAY);
    shard.add(producer, &[2]).unwrap();
}

#[test]
fn the_producer_state_of_markers_leaves_room_for_new_ids() {
    let mut shard = TestShard::new();
    // A tenant may use 2,700 bytes, which is enough for two IDs.
    shard.totals = Totals::new(0, 0, 3_000);
    shard.owner = Owner::new("User:flink");
    let producer = shard.new_producer();
    shard.add(producer, &[0, 1]).unwrap();
    shard.end(producer, true).unwrap();
    shard.write_markers();

    let request = shard.send_init(5, "checkpoint-2", None);
    assert_eq!(shard.result_now(request).map(drop), Ok(()));
}

#[test]
fn an_open_transaction_shares_the_only_charged_copy_of_its_id() {
    let mut shard = TestShard::new();
    let producer = shard.new_producer();
    shard.add(producer, &[0]).unwrap();

    let transactions = &shard.transactions;
    let (stored, _) = transactions.by_id.first_key_value().unwrap();
    let (_, in_timer) = transactions.timers.first().unwrap();
    assert_eq!(in_timer.as_bytes().as_ptr(), stored.as_bytes().as_ptr());
}

/// Adds partitions of the topic `wide` to the producer's transaction.
fn add_wide(shard: &mut TestShard, producer: ProducerIdAndEpoch, indexes: &[i32]) -> Result<(), ErrorCode> {
    let mut request = build_add_request(ID, producer, indexes, false);
    request.topics[0].name = "wide".into();
    let sent = shard.send(|transactions, env, id| transactions.add_partitions(env, 5, &request, id));
    shard.result_now(sent).map(drop)
}

/// Reports this position for each partition of the requested marker, and completes its transaction.
fn report_markers(shard: &mut TestShard, position: MarkerPosition) {
    let request = shard.markers[0].clone();
    let positions: Vec<_> = request.partitions.iter().map(|partition| (*partition, position)).collect();
    shard.transactions.on_markers_stored(&request.transactional_id, &request.marker, &positions);
    shard.write_markers();
}

#[test]
fn small_transactions_cannot_collect_more_marker_positions_than_the_total_allows() {
    let mut shard = TestShard::new();
    // A tenant's IDs may grow to 5,400 bytes, which is enough for about 20 positions.
    shard.totals.transactions = Totals::new(0, 0, 3_000).transactions;
    shard.owner = Owner::new("User:mallory");
    create_topic(&mut shard.image, WIDE, "wide", 100);

    let mut producer = shard.new_producer();
    let mut index = 0;
    while add_wide(&mut shard, producer, &[index]).is_ok() {
        producer = shard.end(producer, true).unwrap().unwrap();
        report_markers(&mut shard, STORED);
        index += 1;
    }
    assert_eq!(add_wide(&mut shard, producer, &[index]), Err(ErrorCode::PolicyViolation));
    assert_eq!(add_wide(&mut shard, producer, &[0]), Ok(()), "this partition has a position already");
}

#[test]
fn a_history_without_a_position_is_charged_only_once() {
    let mut shard = TestShard::new();
    shard.owner = Owner::new("User:billing");
    create_topic(&mut shard.image, WIDE, "wide", 8);
    let indexes: Vec<i32> = (0..8).collect();
    let first = shard.new_producer();
    add_wide(&mut shard, first, &indexes).unwrap();
    let admitted = shard.totals.transactions.used();

    let second = shard.end(first, true).unwrap().unwrap();
    report_markers(&mut shard, MarkerPosition::Unknown);
    add_wide(&mut shard, second, &indexes).unwrap();
    assert_eq!(shard.totals.transactions.used(), admitted);
}

#[test]
fn marker_positions_count_towards_the_write_rate_of_their_owner() {
    let mut shard = TestShard::new();
    let mallory = Owner::new("User:mallory");
    shard.owner = mallory.clone();
    let producer = shard.new_producer();
    shard.add(producer, &[0, 1, 2]).unwrap();
    shard.end(producer, true).unwrap();
    shard.owner = Owner::CLUSTER;
    report_markers(&mut shard, STORED);
    assert_eq!(shard.log.counted, [(mallory, 300)]);
}
