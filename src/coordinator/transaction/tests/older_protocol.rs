//! Tests of the rules for clients that keep their epoch from one transaction to the next.

use super::harness::*;
use crate::base::time::Millis;
use crate::coordinator::transaction::metadata::ProducerIdAndEpoch;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::end_txn::EndTxnRequest;

/// Adds a partition of `orders` in the older protocol.
fn add(shard: &mut TestShard, sender: ProducerIdAndEpoch, index: i32) -> Result<(), ErrorCode> {
    let request = shard.send_add(3, ID, sender, &[index], false);
    shard.result_now(request).map(drop)
}

/// Commits in the older protocol, with a request that is known to have been sent after `sent_after`.
fn commit(shard: &mut TestShard, sender: ProducerIdAndEpoch, sent_after: u64) -> Result<(), ErrorCode> {
    let body = EndTxnRequest {
        transactional_id: ID.into(),
        producer_id: sender.id.0,
        producer_epoch: sender.epoch.0,
        committed: true,
        ..Default::default()
    };
    let request = shard.send(|transactions, env, request| {
        transactions.end_txn_unless_late(env, 4, &body, Millis(sent_after), request)
    });
    shard.result_now(request).map(drop)
}

#[test]
fn a_commit_that_may_precede_the_transaction_is_refused_unless_it_fails_anyway() {
    let mut shard = TestShard::new();
    let fenced = shard.new_producer();
    let current = shard.new_producer();
    shard.advance(10);
    add(&mut shard, current, 0).unwrap();

    assert_eq!(commit(&mut shard, fenced, 9), Err(ErrorCode::ProducerFenced));
    assert_eq!(commit(&mut shard, current, 9), Err(ErrorCode::CoordinatorLoadInProgress));
    assert_eq!(shard.state(), "Ongoing");

    // A new coordinator does not know when the transaction began.
    shard.advance(10);
    shard.fail_over();
    assert_eq!(commit(&mut shard, current, 19), Err(ErrorCode::CoordinatorLoadInProgress));
    assert_eq!(commit(&mut shard, current, 20), Ok(()));
    assert_eq!(shard.state(), "PrepareCommit");
}
