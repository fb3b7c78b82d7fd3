//! Tests that one call does a bounded amount of work however many IDs a shard has, and that charges cover the log.

use super::harness::*;
use crate::base::ids::{TopicId, Uuid};
use crate::base::time::Millis;
use crate::kafka_wire::messages::add_partitions_to_txn::AddPartitionsToTxnTopic;

/// More IDs than one step visits.
const IDS: usize = 3_000;

/// Creates a shard in which every ID has an ongoing transaction.
fn large_shard() -> TestShard {
    let mut shard = TestShard::new();
    for number in 0..IDS {
        let id = format!("app-{number}");
        let request = shard.send_init(5, &id, None);
        let producer = shard.result_now(request).unwrap().unwrap();
        let request = shard.send_add(5, &id, producer, &[0], false);
        shard.result_now(request).unwrap();
    }
    shard
}

/// Runs the ticks of the next ten seconds, and checks that none of them writes a record for each ID.
fn finish(shard: &mut TestShard) {
    let end = Millis(shard.now + 10_000);
    while let Some(due) = shard.transactions.next_deadline().filter(|due| *due <= end) {
        shard.now = shard.now.max(due.0);
        let before = shard.log.records.len();
        shard.with(|transactions, env| transactions.tick(env));
        let written = shard.log.records.len() - before;
        assert!(written < IDS, "one tick wrote {written} records");
    }
}

#[test]
fn transactions_time_out_and_ids_expire_in_steps() {
    let mut shard = large_shard();
    shard.now += TIMEOUT_MS as u64;
    shard.with(|transactions, env| transactions.tick(env));
    assert_eq!(shard.transactions.next_deadline(), Some(Millis(shard.now)), "one tick should not visit every timer");
    finish(&mut shard);
    assert_eq!(shard.write_markers().len(), IDS);

    shard.now += 8 * DAY;
    finish(&mut shard);
    assert_eq!(shard.totals.usage(), []);
}

#[test]
fn no_marker_is_requested_before_the_last_step_of_an_activation() {
    let mut shard = large_shard();
    shard.now += TIMEOUT_MS as u64;
    finish(&mut shard);
    shard.markers.clear();

    shard.transactions = replay_log(&shard.log.records);
    shard.with(|transactions, env| transactions.activate(env));
    assert!(shard.transactions.is_activating());
    while shard.transactions.is_activating() {
        assert!(shard.markers.is_empty());
        shard.with(|transactions, env| transactions.activate(env));
    }
    assert_eq!(shard.markers.len(), IDS);
}

#[test]
fn a_transaction_is_charged_for_the_topic_names_in_its_record() {
    let mut shard = TestShard::new();
    let producer = shard.new_producer();
    let mut request = build_add_request(ID, producer, &[0], false);
    for number in 10..110_u8 {
        let name = format!("{number:0249}");
        create_topic(&mut shard.image, TopicId(Uuid([number; 16])), &name, 1);
        request.topics.push(AddPartitionsToTxnTopic { name: name.into(), partitions: vec![0], ..Default::default() });
    }
    let sent = shard.send(|transactions, env, request_id| transactions.add_partitions(env, 5, &request, request_id));
    shard.result_now(sent).unwrap();

    let value = shard.log.records.last().unwrap().record.value.as_ref().unwrap();
    assert!(shard.totals.transactions.used() >= value.len() as u64);
}
