//! Tests of ListTransactions and DescribeTransactions.

use super::harness::*;
use crate::coordinator::transaction::TransactionFilter;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::list_transactions::ListTransactionsRequest;

/// Creates three transactional IDs: `idle` has no transaction, `old` started one 41 s ago, and `new` 1 s ago.
fn shard_with_three_ids() -> TestShard {
    let mut shard = TestShard::new();
    for id in ["idle", "old", "new"] {
        let request = shard.send_init(5, id, None);
        let producer = shard.result(request).unwrap().unwrap().unwrap();
        if id != "idle" {
            let request = shard.send_add(5, id, producer, &[1, 0], false);
            shard.result(request).unwrap().unwrap();
        }
        shard.advance(if id == "old" { 40_000 } else { 0 });
    }
    shard.advance(1_000);
    shard
}

#[test]
fn transactions_are_listed_by_filters() {
    let shard = shard_with_three_ids();
    let listed = |request: ListTransactionsRequest| {
        let filter = TransactionFilter::new(&request);
        let listed = shard.transactions.list(shard.wall(), &filter, None).items;
        let ids: Vec<String> = listed.iter().map(|it| it.transactional_id.to_string()).collect();
        (ids.join(" "), filter.unknown_states.len())
    };
    let any = || ListTransactionsRequest { duration_filter: -1, ..Default::default() };
    let states = |names: &[&'static str]| {
        let state_filters = names.iter().map(|name| (*name).into()).collect();
        ListTransactionsRequest { state_filters, ..any() }
    };
    for (request, ids, unknown) in [
        (any(), "idle new old", 0),
        (states(&["Ongoing"]), "new old", 0),
        (states(&["Empty", "Dead"]), "idle", 0),
        (states(&["Gone"]), "", 1),
        (ListTransactionsRequest { producer_id_filters: vec![1_001], ..any() }, "old", 0),
        (ListTransactionsRequest { duration_filter: 30_000, ..any() }, "idle old", 0),
    ] {
        assert_eq!(listed(request.clone()), (ids.to_owned(), unknown), "{request:?}");
    }
}

#[test]
fn transaction_is_described_with_its_partitions() {
    let shard = shard_with_three_ids();
    let described = shard.transactions.describe(&"old".into()).response;
    assert_eq!((described.producer_id, &*described.transaction_state), (1_001, "Ongoing"));
    assert_eq!((described.topics.len(), &described.topics[0].partitions[..]), (1, &[0, 1][..]));
    assert_eq!(described.transaction_start_time_ms, shard.wall().0 - 41_000);
    assert_eq!(shard.transactions.describe(&"".into()).response.error_code, ErrorCode::InvalidRequest);
}
