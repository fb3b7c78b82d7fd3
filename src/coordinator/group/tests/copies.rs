//! Tests of the offsets that a mirror copies from its source.

use std::sync::Arc;

use super::harness::*;
use crate::base::ids::{LeaderEpoch, MetadataIndex, MirrorId, Offset, PartitionIndex, ProducerId, Uuid};
use crate::coordinator::AppendError;
use crate::coordinator::group::{CopyOutcome, CopyRequest, CopyResponse, GroupCopy, OffsetCopy, Ticket};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::offset_fetch::OffsetFetchRequestGroup;
use crate::metadata::MetadataRecord;
use crate::metadata::mirrors::{Mirror, MirrorPhase, MirrorRecord};

const MIRROR: MirrorId = MirrorId(Uuid([3; 16]));
const DAY: u64 = 24 * 60 * 60 * 1000;

/// Creates a coordinator in a cluster that copies the topic `orders`.
fn mirrored_shard() -> TestShard {
    let mut shard = TestShard::new();
    shard.create_topic(9, "__consumer_offsets", 1);
    let mirror = Mirror {
        id: MIRROR,
        name: "old".into(),
        source_cluster: "source".to_owned(),
        spec: Default::default(),
        is_paused: false,
        is_promoted: false,
    };
    apply(&mut shard, MirrorRecord::Set(Arc::new(mirror)));
    let link = MirrorRecord::TopicLinked {
        topic: ORDERS,
        mirror: MIRROR,
        source_name: "orders".into(),
        source_id: TRACES,
        phase: MirrorPhase::Copying,
    };
    apply(&mut shard, link);
    shard
}

fn apply(shard: &mut TestShard, record: MirrorRecord) {
    shard.image.apply(MetadataIndex(1), &MetadataRecord::Mirror(record));
}

fn promote(shard: &mut TestShard) {
    apply(shard, MirrorRecord::PhaseChanged { topics: vec![ORDERS], phase: MirrorPhase::Promoting });
}

fn send(shard: &mut TestShard, request: &CopyRequest) -> CopyResponse {
    shard.with(|groups, env| groups.copy_offsets(env, request)).response
}

/// Builds a request for partition 0 of `orders`, with the current ticket.
fn prepare(shard: &mut TestShard, offset: i64, has_members: bool) -> CopyRequest {
    let offsets = vec![OffsetCopy {
        topic: ORDERS,
        index: PartitionIndex(0),
        offset: Offset(offset),
        metadata: "the time of the stream".into(),
    }];
    let groups = vec![GroupCopy { id: "g".into(), is_share_group: false, has_members, offsets }];
    let topic = shard.image.topics().named("__consumer_offsets").unwrap();
    let epoch = topic.partition(PartitionIndex(0)).unwrap().state.leader_epoch;
    let mut request = CopyRequest { mirror: MIRROR, epoch, ticket: Ticket::default(), groups };
    let response = send(shard, &request);
    assert_eq!(response.outcomes, None, "a request without a ticket should be refused");
    request.ticket = response.ticket;
    request
}

fn copy(shard: &mut TestShard, offset: i64, has_members: bool) -> CopyOutcome {
    let request = prepare(shard, offset, has_members);
    send(shard, &request).outcomes.unwrap()[0]
}

#[test]
fn a_copied_offset_keeps_its_metadata_and_is_written_once() {
    let mut shard = mirrored_shard();
    assert_eq!(copy(&mut shard, 10, false), CopyOutcome::Stored);
    assert_eq!(copy(&mut shard, 10, false), CopyOutcome::Stored);
    assert_eq!(shard.log.records.len(), 1);

    let request = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
    let (fetched, _) = shard.with(|groups, env| groups.fetch_offsets(env, 9, true, &request, None)).response;
    let fetched = &fetched.topics[0].partitions[0];
    assert_eq!((fetched.committed_offset, fetched.committed_leader_epoch), (10, -1));
    assert_eq!(fetched.metadata.as_deref(), Some("the time of the stream"));
}

#[test]
fn a_reset_at_the_source_is_copied_unless_a_client_has_committed_here() {
    let mut shard = mirrored_shard();
    copy(&mut shard, 10, false);
    shard.fail_over();
    assert_eq!((copy(&mut shard, 4, false), shard.committed()), (CopyOutcome::Stored, 4));

    assert_eq!(shard.commit(None, 20), ErrorCode::None);
    assert_eq!((copy(&mut shard, 10, false), shard.committed()), (CopyOutcome::Ahead, 20));
}

#[test]
fn a_consumer_that_is_tried_here_cannot_get_ahead_of_the_source() {
    let mut shard = mirrored_shard();
    let member = shard.stable_group(1).remove(0);
    assert_eq!(shard.commit(Some(&member), 50), ErrorCode::None);
    assert_eq!((copy(&mut shard, 10, true), shard.committed()), (CopyOutcome::Contested, 10));

    // The source may now be lost, so no later checkpoint can correct the offset.
    shard.fail_over();
    assert_eq!(shard.commit(Some(&member), 60), ErrorCode::CoordinatorLoadInProgress);
    assert_eq!(shard.commit_in_transaction(ProducerId(1), Some(&member), 60), ErrorCode::CoordinatorLoadInProgress);

    promote(&mut shard);
    assert_eq!(shard.committed(), 10);
    assert_eq!(shard.commit(Some(&member), 11), ErrorCode::None);
}

#[test]
fn a_group_that_has_left_the_source_can_commit_here() {
    let mut shard = mirrored_shard();
    copy(&mut shard, 10, true);
    let member = shard.stable_group(1).remove(0);
    assert_eq!((copy(&mut shard, 12, false), shard.committed()), (CopyOutcome::Stored, 12));
    assert_eq!(shard.commit(Some(&member), 11), ErrorCode::None);
    assert_eq!((copy(&mut shard, 12, false), shard.committed()), (CopyOutcome::InUse, 11));
}

#[test]
fn a_late_request_changes_nothing() {
    let mut shard = mirrored_shard();
    copy(&mut shard, 5, false);

    // The later request writes no record.
    let late = prepare(&mut shard, 10, false);
    copy(&mut shard, 5, false);
    assert_eq!(send(&mut shard, &late).outcomes, None);

    let late = prepare(&mut shard, 10, false);
    shard.fail_over();
    assert_eq!(send(&mut shard, &late).outcomes, None);

    let request = prepare(&mut shard, 10, false);
    let replaced = CopyRequest { epoch: LeaderEpoch(request.epoch.0 - 1), ..request.clone() };
    assert_eq!(send(&mut shard, &replaced), CopyResponse::default());

    promote(&mut shard);
    assert_eq!(send(&mut shard, &request), CopyResponse::default());
    assert_eq!(shard.committed(), 5);
}

#[test]
fn a_commit_that_is_newer_than_the_ticket_is_kept() {
    // The topic may have been promoted without this coordinator knowing it.
    let mut shard = mirrored_shard();
    let late = prepare(&mut shard, 10, true);
    assert_eq!(shard.commit(None, 20), ErrorCode::None);
    assert_eq!(send(&mut shard, &late).outcomes, Some(vec![CopyOutcome::JustCommitted]));
    assert_eq!(shard.committed(), 20);

    // It was not promoted, so another request follows, which the client cannot overtake.
    assert_eq!(shard.commit(None, 30), ErrorCode::CoordinatorLoadInProgress);
    assert_eq!((copy(&mut shard, 10, true), shard.committed()), (CopyOutcome::Stored, 10));
}

#[test]
fn only_a_transaction_from_before_the_ticket_is_overruled() {
    for (is_before_ticket, expected) in [(true, 10), (false, 20)] {
        let mut shard = mirrored_shard();
        let mut request = prepare(&mut shard, 10, true);
        assert_eq!(shard.commit_in_transaction(ProducerId(1), None, 20), ErrorCode::None);
        if is_before_ticket {
            request = prepare(&mut shard, 10, true);
        }
        send(&mut shard, &request);
        shard.end_transaction(ProducerId(1), true).unwrap();
        assert_eq!(shard.committed(), expected);
    }
}

#[test]
fn a_failed_append_must_be_tried_again() {
    let mut shard = mirrored_shard();
    let request = prepare(&mut shard, 10, false);
    shard.log.error = Some(AppendError::NotAvailable);
    assert_eq!(send(&mut shard, &request).outcomes, None);
}

#[test]
fn a_copied_offset_expires_only_long_after_the_promotion() {
    let mut shard = mirrored_shard();
    copy(&mut shard, 10, false);
    shard.advance(20 * DAY);
    promote(&mut shard);
    shard.advance(3 * DAY);
    assert_eq!(shard.committed(), 10);
    shard.advance(5 * DAY);
    assert_eq!(shard.committed(), -1);
}

#[test]
fn a_share_group_is_created_once_and_never_gets_committed_offsets() {
    let mut shard = mirrored_shard();
    for _ in 0..2 {
        let mut request = prepare(&mut shard, 10, false);
        request.groups[0].is_share_group = true;
        assert_eq!(send(&mut shard, &request).outcomes, Some(vec![CopyOutcome::Stored]));
    }
    assert_eq!(copy(&mut shard, 10, false), CopyOutcome::OtherKind);
    assert_eq!(shard.log.records.len(), 1);
}
