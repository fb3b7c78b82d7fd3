//! Tests of the offsets that a restore takes from a backup.

use super::harness::*;
use crate::base::ids::{Offset, PartitionIndex, ProducerId, TopicId, Uuid};
use crate::coordinator::group::{CopyOutcome, GroupCopy, OffsetCopy};
use crate::kafka_wire::ErrorCode;

fn restore(shard: &mut TestShard, topic: TopicId, offset: i64) -> Option<CopyOutcome> {
    let offsets = vec![OffsetCopy { topic, index: PartitionIndex(0), offset: Offset(offset), metadata: "note".into() }];
    let copy = GroupCopy { id: "g".into(), is_share_group: false, offsets };
    shard.with(|groups, env| groups.restore_offsets(env, &copy)).response
}

#[test]
fn a_restore_stores_a_missing_offset_and_never_replaces_one() {
    let mut shard = TestShard::new();
    assert_eq!(restore(&mut shard, TopicId(Uuid([99; 16])), 10), None, "the metadata lacks the topic");
    assert_eq!((restore(&mut shard, ORDERS, 10), shard.committed()), (Some(CopyOutcome::Stored), 10));

    assert_eq!(shard.commit(None, 4), ErrorCode::None);
    assert_eq!((restore(&mut shard, ORDERS, 10), shard.committed()), (Some(CopyOutcome::Stored), 4));
    assert_eq!(shard.commit(None, 50), ErrorCode::None);
    assert_eq!((restore(&mut shard, ORDERS, 10), shard.committed()), (Some(CopyOutcome::Ahead), 50));
}

#[test]
fn a_restore_leaves_a_group_with_members_or_an_open_transaction_alone() {
    let mut shard = TestShard::new();
    shard.stable_group(1);
    assert_eq!((restore(&mut shard, ORDERS, 10), shard.committed()), (Some(CopyOutcome::InUse), -1));

    let mut shard = TestShard::new();
    assert_eq!(shard.commit_in_transaction(ProducerId(1), None, 60), ErrorCode::None);
    assert_eq!(restore(&mut shard, ORDERS, 10), Some(CopyOutcome::InUse));
    shard.end_transaction(ProducerId(1), true).unwrap();
    assert_eq!(shard.committed(), 60);
}
