//! Tests of the total of memory for transactional IDs.

use super::harness::*;
use crate::base::ledger::Owner;
use crate::coordinator::totals::Totals;
use crate::kafka_wire::ErrorCode;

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
