//! Tests of the offsets that a mirror copies from its source.

use std::sync::Arc;

use super::harness::*;
use crate::base::ids::{LeaderEpoch, MetadataIndex, MirrorId, Offset, PartitionIndex, ProducerId, Uuid};
use crate::coordinator::AppendError;
use crate::coordinator::group::{ClientInfo, CopyOutcome, CopyRequest, CopyResponse, GroupCopy, OffsetCopy, Ticket};
use crate::kafka_wire::messages::offset_fetch::OffsetFetchRequestGroup;
use crate::kafka_wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::MetadataRecord;
use crate::metadata::mirrors::{LocalLoss, Mirror, MirrorPhase, MirrorRecord};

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
        is_recovered: false,
        is_unchecked: false,
        revision: 0,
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

fn exclude_group(shard: &mut TestShard) {
    let mut mirror = shard.image.mirrors().get(MIRROR).unwrap().clone();
    mirror.spec.groups.exclude.push("g".to_owned());
    apply(shard, MirrorRecord::Set(Arc::new(mirror)));
}

fn commit_in_second_partition(shard: &mut TestShard) -> ErrorCode {
    let request = commit_request(None, ORDERS, 1, 50);
    shard.with(|groups, env| groups.commit_offsets(env, 10, &request)).response.topics[0].partitions[0].error_code
}

fn send(shard: &mut TestShard, request: &CopyRequest) -> CopyResponse {
    shard.with(|groups, env| groups.copy_offsets(env, request)).response
}

/// Builds a request for partition 0 of `orders`, with the current ticket.
fn prepare(shard: &mut TestShard, offset: i64) -> CopyRequest {
    let offsets = vec![OffsetCopy {
        topic: ORDERS,
        index: PartitionIndex(0),
        offset: Offset(offset),
        metadata: "the time of the stream".into(),
    }];
    let groups = vec![GroupCopy { id: "g".into(), is_share_group: false, offsets }];
    let topic = shard.image.topics().named("__consumer_offsets").unwrap();
    let epoch = topic.partition(PartitionIndex(0)).unwrap().state.leader_epoch;
    let mut request = CopyRequest { mirror: MIRROR, epoch, ticket: Ticket::default(), groups };
    let response = send(shard, &request);
    assert_eq!(response.outcomes, None, "a request without a ticket should be refused");
    request.ticket = response.ticket;
    request
}

fn copy(shard: &mut TestShard, offset: i64) -> CopyOutcome {
    let request = prepare(shard, offset);
    send(shard, &request).outcomes.unwrap()[0]
}

#[test]
fn a_copied_offset_keeps_its_metadata_and_is_written_once() {
    let mut shard = mirrored_shard();
    assert_eq!(copy(&mut shard, 10), CopyOutcome::Stored);
    assert_eq!(copy(&mut shard, 10), CopyOutcome::Stored);
    assert_eq!(shard.log.records.len(), 1);

    let request = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
    let (fetched, _) = shard.with(|groups, env| groups.fetch_offsets(env, 9, true, &request, None)).response;
    let fetched = &fetched.topics[0].partitions[0];
    assert_eq!((fetched.committed_offset, fetched.committed_leader_epoch), (10, -1));
    assert_eq!(fetched.metadata.as_deref(), Some("the time of the stream"));
}

#[test]
fn a_copied_group_follows_the_source_and_cannot_commit_here() {
    let mut shard = mirrored_shard();
    assert_eq!(shard.commit(None, 50), ErrorCode::None, "the source may not have this group");
    assert_eq!((copy(&mut shard, 10), shard.committed()), (CopyOutcome::Stored, 10));
    assert_eq!((copy(&mut shard, 4), shard.committed()), (CopyOutcome::Stored, 4));

    // The source may now be lost, so no later checkpoint can correct the offset.
    shard.fail_over();
    assert_eq!(shard.commit(None, 60), ErrorCode::PolicyViolation);
    assert_eq!(shard.commit_in_transaction(ProducerId(1), None, 60), ErrorCode::PolicyViolation);
    assert_eq!(commit_in_second_partition(&mut shard), ErrorCode::PolicyViolation);

    promote(&mut shard);
    assert_eq!(shard.committed(), 4);
    assert_eq!(shard.commit(None, 5), ErrorCode::None);
}

#[test]
fn a_group_is_held_before_its_first_checkpoint_is_reached() {
    let mut shard = mirrored_shard();
    assert_eq!((copy(&mut shard, -1), shard.committed()), (CopyOutcome::Stored, -1));
    assert_eq!(shard.commit(None, 50), ErrorCode::PolicyViolation);

    copy(&mut shard, 10);
    copy(&mut shard, -1);
    assert_eq!(shard.committed(), 10);
}

#[test]
fn an_offset_from_before_the_hold_is_reported_until_it_is_replaced() {
    let mut shard = mirrored_shard();
    assert_eq!(shard.commit(None, 50), ErrorCode::None);
    for _ in 0..2 {
        assert_eq!((copy(&mut shard, -1), shard.committed()), (CopyOutcome::Ahead, 50));
    }
    assert_eq!((copy(&mut shard, 10), shard.committed()), (CopyOutcome::Stored, 10));

    // The source has no offset that could replace this one.
    let mut shard = mirrored_shard();
    assert_eq!(commit_in_second_partition(&mut shard), ErrorCode::None);
    assert_eq!(copy(&mut shard, 10), CopyOutcome::Ahead);
}

#[test]
fn a_consumer_that_runs_here_is_reported() {
    let mut shard = mirrored_shard();
    copy(&mut shard, 10);
    assert_eq!(shard.commit(None, 50), ErrorCode::PolicyViolation);
    assert_eq!(copy(&mut shard, 10), CopyOutcome::InUse);
    shard.advance(10_000);
    assert_eq!(copy(&mut shard, 10), CopyOutcome::Stored);

    shard.consumer_heartbeat("member", 0);
    assert_eq!((copy(&mut shard, 11), shard.committed()), (CopyOutcome::InUse, 11));
}

#[test]
fn an_excluded_group_can_commit_here_at_once() {
    let mut shard = mirrored_shard();
    copy(&mut shard, 10);
    assert_eq!(shard.commit(None, 11), ErrorCode::PolicyViolation);
    exclude_group(&mut shard);
    assert_eq!(shard.commit(None, 11), ErrorCode::None);

    // The mirror's coordinator may not know of the new filter yet.
    let request = prepare(&mut shard, 10);
    assert_eq!((send(&mut shard, &request).outcomes, shard.committed()), (None, 11));
}

#[test]
fn a_late_request_changes_nothing() {
    let mut shard = mirrored_shard();
    copy(&mut shard, 5);

    // The later request writes no record.
    let late = prepare(&mut shard, 10);
    copy(&mut shard, 5);
    assert_eq!(send(&mut shard, &late).outcomes, None);

    let late = prepare(&mut shard, 10);
    shard.fail_over();
    assert_eq!(send(&mut shard, &late).outcomes, None);

    let request = prepare(&mut shard, 10);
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
    let late = prepare(&mut shard, 10);
    assert_eq!(shard.commit(None, 20), ErrorCode::None);
    assert_eq!(send(&mut shard, &late).outcomes, Some(vec![CopyOutcome::JustCommitted]));
    assert_eq!(shard.committed(), 20);

    // It was not promoted, so another request follows, which the client cannot overtake.
    assert_eq!(shard.commit(None, 30), ErrorCode::PolicyViolation);
    assert_eq!((copy(&mut shard, 10), shard.committed()), (CopyOutcome::InUse, 10));
}

#[test]
fn only_a_transaction_from_before_the_ticket_is_overruled() {
    for (is_before_ticket, expected) in [(true, 10), (false, 20)] {
        let mut shard = mirrored_shard();
        let mut request = prepare(&mut shard, 10);
        assert_eq!(shard.commit_in_transaction(ProducerId(1), None, 20), ErrorCode::None);
        if is_before_ticket {
            request = prepare(&mut shard, 10);
        }
        send(&mut shard, &request);
        shard.end_transaction(ProducerId(1), true).unwrap();
        assert_eq!(shard.committed(), expected);
    }
}

#[test]
fn a_failed_append_must_be_tried_again() {
    let mut shard = mirrored_shard();
    let request = prepare(&mut shard, 10);
    shard.log.error = Some(AppendError::NotAvailable);
    assert_eq!(send(&mut shard, &request).outcomes, None);
}

#[test]
fn a_copied_offset_expires_only_long_after_the_promotion() {
    let mut shard = mirrored_shard();
    copy(&mut shard, 10);
    shard.advance(20 * DAY);
    promote(&mut shard);
    shard.advance(13 * DAY);
    assert_eq!(shard.committed(), 10);
    shard.advance(5 * DAY);
    assert_eq!(shard.committed(), -1);
}

/// Lets `days` pass, with a complete reading before each check for expired offsets. The source has `offset`, if any.
fn read_for(shard: &mut TestShard, days: u64, offset: Option<i64>) {
    for _ in 0..days * 4 {
        read_for_one_check(shard, offset);
    }
}

fn read_for_one_check(shard: &mut TestShard, offset: Option<i64>) {
    let interval_ms = DAY / 4;
    shard.settings.offsets_retention_check_ms = interval_ms;
    shard.advance(interval_ms - 1);
    if let Some(offset) = offset {
        copy(shard, offset);
    }
    shard.with(|groups, env| groups.note_complete_reading(env, MIRROR, env.wall));
    shard.advance(1);
}

/// Creates a coordinator that has copied the offset 10, and whose checks are in step with `read_for`.
fn shard_with_copy() -> TestShard {
    let mut shard = mirrored_shard();
    shard.settings.offsets_retention_check_ms = DAY / 4;
    shard.fail_over();
    copy(&mut shard, 10);
    shard
}

#[test]
fn a_copied_offset_expires_a_whole_period_after_the_source_last_had_it() {
    let mut shard = shard_with_copy();
    read_for(&mut shard, 14, Some(10));
    assert_eq!(shard.committed(), 10);
    read_for(&mut shard, 7, None);
    assert_eq!(shard.committed(), 10);
    read_for(&mut shard, 4, None);
    assert_eq!(shard.committed(), -1);
}

#[test]
fn a_copied_offset_does_not_expire_without_a_recent_reading_of_an_unmarked_mirror() {
    let mut shard = shard_with_copy();
    read_for(&mut shard, 10, None);
    shard.advance(20 * DAY);
    assert_eq!(shard.committed(), 10, "the source is lost");

    read_for(&mut shard, 6, None);
    shard.fail_over();
    shard.advance(20 * DAY);
    assert_eq!(shard.committed(), 10, "the coordinator has moved");

    apply(&mut shard, MirrorRecord::LossChanged { mirror: MIRROR, loss: Some(LocalLoss::default()) });
    read_for(&mut shard, 20, None);
    assert_eq!(shard.committed(), 10, "the mirror is marked");
}

#[test]
fn an_offset_that_the_source_lacks_survives_a_whole_period_after_the_promotion() {
    let mut shard = shard_with_copy();
    read_for(&mut shard, 10, None);
    promote(&mut shard);
    shard.fail_over();
    shard.advance(7 * DAY);
    assert_eq!(shard.committed(), 10);
    shard.advance(DAY);
    assert_eq!(shard.committed(), -1);
}

#[test]
fn a_reading_that_another_coordinator_has_stored_lets_nothing_expire() {
    let mut shard = shard_with_copy();
    read_for(&mut shard, 3, Some(10));

    // The successor has a shorter retention period, and gets only the announcement of the last reading.
    shard.settings.offsets_retention_ms = DAY as i64;
    shard.fail_over();
    read_for_one_check(&mut shard, None);
    assert_eq!(shard.committed(), 10);
}

#[test]
fn the_offset_of_an_excluded_group_expires_like_one_of_a_promoted_topic() {
    let mut shard = shard_with_copy();
    exclude_group(&mut shard);
    shard.advance(17 * DAY);
    assert_eq!(shard.committed(), 10);
    shard.advance(2 * DAY);
    assert_eq!(shard.committed(), -1);
}

#[test]
fn a_copied_share_group_is_kept_until_the_source_has_lacked_it_for_a_whole_period() {
    let id = Text::from("g");
    let is_kept = |shard: &mut TestShard| {
        shard.with(|groups, env| groups.keep_mirrored_share_group(env, &id, &[MIRROR])).response
    };
    let mut shard = mirrored_shard();
    let mut request = prepare(&mut shard, 10);
    request.groups[0].is_share_group = true;
    send(&mut shard, &request);

    shard.advance(20 * DAY);
    assert!(is_kept(&mut shard), "the source is lost");
    read_for(&mut shard, 10, None);
    assert!(is_kept(&mut shard), "the source may have had the group less than a period ago");
    read_for(&mut shard, 1, None);
    assert!(!is_kept(&mut shard), "the source lacks the group");

    let is_kept_after_promotion =
        |shard: &mut TestShard| shard.with(|groups, env| groups.keep_mirrored_share_group(env, &id, &[])).response;
    shard.advance(6 * DAY);
    assert!(is_kept_after_promotion(&mut shard), "the promotion may have been less than a period ago");
    shard.advance(DAY);
    assert!(!is_kept_after_promotion(&mut shard));
}

#[test]
fn a_share_group_is_created_once_and_never_gets_committed_offsets() {
    let mut shard = mirrored_shard();
    for _ in 0..2 {
        let mut request = prepare(&mut shard, 10);
        request.groups[0].is_share_group = true;
        assert_eq!(send(&mut shard, &request).outcomes, Some(vec![CopyOutcome::Stored]));
    }
    assert_eq!(copy(&mut shard, 10), CopyOutcome::OtherKind);
    assert_eq!(shard.log.records.len(), 1);
}

#[test]
fn a_copied_share_group_cannot_consume_here_before_the_promotion() {
    let join = |shard: &mut TestShard| {
        let request = ShareGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: "worker".into(),
            member_epoch: 0,
            subscribed_topic_names: Some(vec!["orders".into()]),
            ..Default::default()
        };
        let client = ClientInfo { id: "app", host: "/10.0.0.1", topic_filter: None, matches: None };
        shard.with(|groups, env| groups.share_heartbeat(env, client, &request)).response.error_code
    };
    let mut shard = mirrored_shard();
    shard.settings.share.max_size = 1;
    shard.settings.share.session_timeout_ms = 45_000;
    let mut request = prepare(&mut shard, -1);
    request.groups[0].is_share_group = true;
    send(&mut shard, &request);

    shard.fail_over();
    assert_eq!(join(&mut shard), ErrorCode::PolicyViolation);
    promote(&mut shard);
    assert_eq!(join(&mut shard), ErrorCode::None);
}
