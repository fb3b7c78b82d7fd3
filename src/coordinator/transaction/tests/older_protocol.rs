//! Tests of the rules for clients that keep their epoch from one transaction to the next.

use super::harness::*;
use crate::base::ids::MetadataIndex;
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::transaction::TxnEvent;
use crate::coordinator::transaction::metadata::ProducerIdAndEpoch;
use crate::kafka_wire::ErrorCode;
use crate::metadata::MetadataRecord;
use crate::metadata::configs::{ConfigScope, TRANSACTION_MIN_VERSION};

const REFUSED: Result<(), ErrorCode> = Err(ErrorCode::TransactionalIdAuthorizationFailed);

fn set_min_version(shard: &mut TestShard, version: &'static str) {
    let key = TRANSACTION_MIN_VERSION.into();
    let record = MetadataRecord::ConfigSet { scope: ConfigScope::Cluster, key, value: version.into() };
    shard.image.apply(MetadataIndex(2), &record);
}

/// Adds a partition of `orders` in the older protocol.
fn add(shard: &mut TestShard, sender: ProducerIdAndEpoch, index: i32) -> Result<(), ErrorCode> {
    let request = shard.send_add(3, ID, sender, &[index], false);
    shard.result_now(request).map(drop)
}

/// Commits in the older protocol, with a request that is known to have been sent after `sent_after`.
fn commit(shard: &mut TestShard, sender: ProducerIdAndEpoch, sent_after: u64) -> Result<(), ErrorCode> {
    let body = build_end_request(ID, sender, true);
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

#[test]
fn the_minimum_version_refuses_only_the_older_protocol() {
    let mut shard = TestShard::new();
    shard.owner = Owner::new("User:billing");
    set_min_version(&mut shard, "2");
    let first = shard.new_producer();
    assert_eq!(add(&mut shard, first, 0), REFUSED);
    let request = shard.send_add_offsets(3, ID, first, "readers");
    assert_eq!(shard.result_now(request).map(drop), REFUSED);
    assert_eq!(shard.state(), "Empty");

    shard.add(first, &[0]).unwrap();
    shard.add(first, &[1]).unwrap();
    let second = shard.end(first, true).unwrap().unwrap();
    shard.write_markers();

    set_min_version(&mut shard, "1");
    assert_eq!(add(&mut shard, second, 0), Ok(()));

    let refused = TxnEvent::Refused { id: ID.into(), owner: Owner::new("User:billing") };
    let started = |version: i16| TxnEvent::Started { id: ID.into(), version };
    assert_eq!(shard.events, [refused.clone(), refused, started(2), started(0)]);
}

#[test]
fn a_transaction_that_was_open_before_the_minimum_version_rose_can_write_and_end() {
    for (is_commit, completed) in [(true, "CompleteCommit"), (false, "CompleteAbort")] {
        let mut shard = TestShard::new();
        let current = shard.new_producer();
        add(&mut shard, current, 0).unwrap();
        set_min_version(&mut shard, "2");

        assert_eq!(add(&mut shard, current, 0), Ok(()), "a retry adds nothing");
        let verified = shard.send_add(5, ID, current, &[0], true);
        assert_eq!(shard.result_now(verified), Ok(None));
        let ended = shard.send_end(4, ID, current, is_commit);
        assert_eq!(shard.result_now(ended).map(drop), Ok(()));
        shard.write_markers();

        assert_eq!(add(&mut shard, current, 0), REFUSED);
        assert_eq!(shard.state(), completed);
    }
}

#[test]
fn a_transaction_that_may_not_grow_is_aborted_at_once() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    add(&mut shard, current, 0).unwrap();
    set_min_version(&mut shard, "2");
    assert_eq!(add(&mut shard, current, 1), REFUSED);

    let [written] = &shard.write_markers()[..] else { panic!("expected one marker request") };
    assert_eq!((written.marker.is_commit, written.partitions.len()), (false, 1));
    assert_eq!(commit(&mut shard, current, 0), Err(ErrorCode::ProducerFenced));
}
