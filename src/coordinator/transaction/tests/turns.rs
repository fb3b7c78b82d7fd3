//! Tests that the work of ending transactions is attributed to their owners, and is shared between them.

use super::harness::*;
use crate::base::ledger::Owner;

/// Begins a transaction in one partition. Later calls into the coordinator are the cluster's again.
fn begin(shard: &mut TestShard, owner: &str, id: &str) {
    shard.owner = Owner::new(owner);
    let init = shard.send_init(5, id, None);
    let producer = shard.result_now(init).unwrap().unwrap();
    let add = shard.send_add(5, id, producer, &[0], false);
    shard.result_now(add).unwrap();
    shard.owner = Owner::CLUSTER;
}

fn count_requests(shard: &TestShard, owner: &str) -> usize {
    shard.markers.iter().filter(|request| request.owner.as_str() == owner).count()
}

#[test]
fn transactions_that_time_out_together_are_aborted_in_portions_for_each_owner() {
    const FLOOD: usize = 500;
    let mut shard = TestShard::new();
    for number in 0..FLOOD {
        begin(&mut shard, "User:mallory", &format!("app-{number}"));
    }
    // This ID sorts last, so its timer runs last.
    begin(&mut shard, "User:billing", "billing");

    shard.advance(TIMEOUT_MS.unsigned_abs().into());
    assert_eq!(count_requests(&shard, "User:billing"), 1);
    let aborted = count_requests(&shard, "User:mallory");
    assert!((1..100).contains(&aborted), "one tick aborted {aborted} transactions");

    shard.advance(100);
    assert_eq!(count_requests(&shard, "User:mallory"), FLOOD);
}

#[test]
fn markers_keep_their_owner_after_a_failover_and_when_they_are_deferred() {
    let mut shard = TestShard::new();
    begin(&mut shard, "User:mallory", ID);
    shard.advance(TIMEOUT_MS.unsigned_abs().into());
    shard.fail_over();
    assert_eq!(count_requests(&shard, "User:mallory"), 1);

    shard.delete(ORDERS);
    shard.write_markers();
    shard.restore(ORDERS);
    assert_eq!(count_requests(&shard, "User:mallory"), 1);
}
