//! Tests of transactional offset commits: validation, visibility, expiry and deletion.

use super::harness::*;
use crate::base::ids::ProducerId;
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::coordinator::steps::Progress;
use crate::kafka_wire::messages::join_group::JoinGroupResponse;
use crate::kafka_wire::messages::offset_fetch::OffsetFetchRequestGroup;
use crate::kafka_wire::{ErrorCode, Text};

const DAY: u64 = 24 * 60 * 60 * 1000;
const PRODUCER_1: ProducerId = ProducerId(1);
const PRODUCER_2: ProducerId = ProducerId(2);

#[test]
fn offset_becomes_visible_when_its_transaction_commits() {
    let mut shard = TestShard::new();
    shard.commit(None, 3);
    assert_eq!(shard.commit_in_transaction(PRODUCER_1, None, 4), ErrorCode::None);
    assert_eq!((shard.committed(), shard.stable_offset()), (3, Err(ErrorCode::UnstableOffsetCommit)));
    shard.fail_over();
    assert_eq!((shard.committed(), shard.stable_offset()), (3, Err(ErrorCode::UnstableOffsetCommit)));
    shard.end_transaction(PRODUCER_1, true).unwrap();
    assert_eq!(shard.stable_offset(), Ok(4));

    shard.commit_in_transaction(PRODUCER_1, None, 5);
    shard.end_transaction(PRODUCER_2, true).unwrap();
    assert_eq!(shard.stable_offset(), Err(ErrorCode::UnstableOffsetCommit), "the marker was for another producer");
    shard.end_transaction(PRODUCER_1, false).unwrap();
    assert_eq!(shard.stable_offset(), Ok(4));
}

#[test]
fn requests_share_a_proof_of_leadership_only_if_it_is_newer_than_they_are() {
    let mut shard = TestShard::new();
    shard.commit(None, 3);
    let fetch = |shard: &mut TestShard, arrived_at: u64| {
        let request = OffsetFetchRequestGroup { group_id: "g".into(), ..Default::default() };
        shard.with(|groups, env| groups.fetch_offsets_with_proof(env, 9, Millis(arrived_at), &request))
    };
    let start = shard.now;
    shard.advance(1);
    let first = fetch(&mut shard, start).after;
    assert_eq!(first, shard.log.records.last().map(|entry| entry.offset));
    assert_eq!(fetch(&mut shard, start).after, first);
    assert!(fetch(&mut shard, start + 1).after > first, "the proof may be from earlier in the same millisecond");

    shard.log.error = Some(AppendError::NotAvailable);
    assert_eq!(fetch(&mut shard, start + 1).response.0.error_code, ErrorCode::CoordinatorNotAvailable);
    shard.log.error = None;

    shard.fail_over();
    assert_eq!(shard.stable_offset(), Ok(3));
    assert_eq!(shard.groups.by_id.len(), 1, "replaying a proof must not create a group");
}

#[test]
fn later_commit_wins_regardless_of_marker_order() {
    let mut shard = TestShard::new();
    shard.commit_in_transaction(PRODUCER_1, None, 1);
    shard.commit(None, 2);
    shard.end_transaction(PRODUCER_1, true).unwrap();
    assert_eq!(shard.stable_offset(), Ok(2));

    shard.commit_in_transaction(PRODUCER_1, None, 3);
    shard.commit_in_transaction(PRODUCER_2, None, 4);
    shard.end_transaction(PRODUCER_2, true).unwrap();
    assert_eq!((shard.committed(), shard.stable_offset()), (4, Err(ErrorCode::UnstableOffsetCommit)));
    shard.end_transaction(PRODUCER_1, true).unwrap();
    assert_eq!(shard.stable_offset(), Ok(4));
}

#[test]
fn abort_removes_a_group_that_had_only_pending_offsets() {
    let mut shard = TestShard::new();
    shard.commit_in_transaction(PRODUCER_1, None, 1);
    assert_eq!((shard.committed(), shard.state().as_str()), (-1, "Empty"));
    shard.end_transaction(PRODUCER_1, false).unwrap();
    assert_eq!(shard.state(), "Dead");
}

#[test]
fn offset_does_not_expire_while_a_transaction_may_change_it() {
    let mut shard = TestShard::new();
    shard.commit(None, 1);
    shard.commit_in_transaction(PRODUCER_1, None, 2);
    shard.advance(9 * DAY);
    assert_eq!(shard.committed(), 1);
    shard.end_transaction(PRODUCER_1, false).unwrap();
    shard.advance(DAY);
    assert_eq!((shard.committed(), shard.state().as_str()), (-1, "Dead"));
}

#[test]
fn commit_marker_does_not_restore_deleted_offsets() {
    let delete_group = |shard: &mut TestShard| {
        assert_eq!(shard.with(|groups, env| groups.delete(env, "g")).response, Ok(Progress::Done));
    };
    let delete_topic = |shard: &mut TestShard| shard.erase_offsets_of_orders();
    for (delete, has_offset) in [delete_group as fn(&mut TestShard), delete_topic].into_iter().zip([true, false]) {
        let mut shard = TestShard::new();
        if has_offset {
            shard.commit(None, 1);
        }
        shard.commit_in_transaction(PRODUCER_1, None, 2);
        delete(&mut shard);
        assert_eq!((shard.stable_offset(), shard.state().as_str()), (Ok(-1), "Dead"));
        shard.fail_over();
        shard.end_transaction(PRODUCER_1, true).unwrap();
        assert_eq!((shard.stable_offset(), shard.state().as_str()), (Ok(-1), "Dead"));
    }
}

#[test]
fn transactional_commit_from_a_stale_or_unknown_member_is_rejected() {
    let mut shard = TestShard::new();
    let member = shard.stable_group(1).remove(0);
    let stale = JoinGroupResponse { generation_id: member.generation_id - 1, ..member.clone() };
    let unknown = JoinGroupResponse { member_id: Text::from("stranger"), ..member.clone() };
    for (sender, code) in [
        (None, ErrorCode::None),
        (Some(&member), ErrorCode::None),
        (Some(&stale), ErrorCode::IllegalGeneration),
        (Some(&unknown), ErrorCode::UnknownMemberId),
    ] {
        assert_eq!(shard.commit_in_transaction(PRODUCER_1, sender, 1), code, "{sender:?}");
    }
    assert_eq!(shard.commit(None, 1), ErrorCode::UnknownMemberId, "a plain commit requires a member ID");

    let mut empty = TestShard::new();
    assert_eq!(empty.commit_in_transaction(PRODUCER_1, Some(&member), 1), ErrorCode::IllegalGeneration);
}

#[test]
fn transactional_commit_reports_append_errors() {
    let mut shard = TestShard::new();
    for (failure, code) in [
        (AppendError::NotCoordinator, ErrorCode::NotCoordinator),
        (AppendError::ProducerFenced, ErrorCode::InvalidProducerEpoch),
        (AppendError::TooLarge, ErrorCode::InvalidCommitOffsetSize),
    ] {
        shard.log.error = Some(failure);
        assert_eq!(shard.commit_in_transaction(PRODUCER_1, None, 1), code);
        assert_eq!(shard.end_transaction(PRODUCER_1, true), Err(failure));
    }
    assert_eq!(shard.stable_offset(), Ok(-1));
}
