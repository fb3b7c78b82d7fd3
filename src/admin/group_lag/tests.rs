//! Tests measurements and the selection of problems, with replies of leaders that the tests supply.

use super::measurement::{CoordinatorState, MAX_POSITIONS, Measurement, ShareState};
use super::problems::{Thresholds, report};
use crate::admin::tests::healthy_image;
use crate::base::clock::WallMillis;
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::group::{GroupActivity, GroupPosition, StreamsStatus};
use crate::grpc::controller::ProblemKind;
use crate::grpc::peer::{Backlog, BacklogQuery, BacklogsReply, Blocker, RecordSearch};

const WALL: WallMillis = WallMillis(1_000_000);
const OLD: i64 = 1;
const LONG_MS: u64 = 500_000;
const IDLE_MS: u64 = 24 * 60 * 60 * 1_000;
const THRESHOLDS: Thresholds = Thresholds { stall_ms: 1_000, idle_ms: IDLE_MS, transaction_ms: 100, move_ms: 1_000 };

fn position(group: &str, partition: i32, offset: i64, unchanged_ms: u64) -> GroupPosition {
    GroupPosition {
        group: group.into(),
        topic: "orders".into(),
        partition,
        offset,
        unchanged_ms,
        owner: Owner::CLUSTER,
    }
}

/// Describes a group that subscribes to `orders`, and has committed offset 4 in its first partition.
fn billing(occupied_ms: u64, unchanged_ms: u64) -> CoordinatorState {
    let topics = Some(["orders".into()].into());
    let activity = GroupActivity {
        id: "billing".into(),
        owner: Owner::CLUSTER,
        is_share: false,
        occupied_ms: Some(occupied_ms),
        topics,
        not_ready: None,
    };
    let positions = vec![position("billing", 0, 4, unchanged_ms)];
    CoordinatorState { positions, groups: vec![activity], shares: Vec::new() }
}

/// Replies that a partition has the offsets 0 to 9. They are records if there is a timestamp, and otherwise markers.
fn backlog(query: &BacklogQuery, timestamp_ms: Option<i64>) -> Backlog {
    let search = |from: &i64| RecordSearch { offset: if timestamp_ms.is_some() { *from } else { 10 }, timestamp_ms };
    Backlog {
        topic_id: query.topic_id.clone(),
        partition: query.partition,
        end_offset: 10,
        last_stable_offset: 10,
        searches: query.offsets.iter().map(search).collect(),
        ..Default::default()
    }
}

fn measure(
    state: CoordinatorState,
    previous: Option<&Measurement>,
    now: u64,
    reply: impl Fn(&BacklogQuery) -> Option<Backlog>,
) -> Measurement {
    let (mut measurement, queries) = Measurement::plan(&healthy_image(), state, previous, Millis(now));
    let partitions = queries.values().flatten().filter_map(reply).collect();
    measurement.complete(vec![BacklogsReply { partitions }], WALL);
    measurement
}

fn old_records(query: &BacklogQuery) -> Option<Backlog> {
    Some(backlog(query, Some(OLD)))
}

fn kinds(measurement: &Measurement) -> Vec<ProblemKind> {
    report(measurement, Vec::new(), THRESHOLDS).problems.iter().map(|problem| problem.kind()).collect()
}

#[test]
fn a_group_is_stalled_only_if_its_members_its_offset_and_the_record_are_all_old() {
    let check = |state, timestamp_ms| kinds(&measure(state, None, 0, |query| Some(backlog(query, timestamp_ms))));
    assert_eq!(check(billing(LONG_MS, LONG_MS), Some(OLD)), [ProblemKind::Stalled]);
    assert!(check(billing(5, LONG_MS), Some(OLD)).is_empty(), "the members have just started");
    assert!(check(billing(LONG_MS, 5), Some(OLD)).is_empty(), "the group has just advanced");
    assert!(check(billing(LONG_MS, LONG_MS), Some(WALL.0)).is_empty(), "the record has just arrived");
    assert!(check(billing(LONG_MS, LONG_MS), None).is_empty(), "only markers are left");
    let never_commits = CoordinatorState { positions: Vec::new(), ..billing(LONG_MS, LONG_MS) };
    assert!(check(never_commits, Some(OLD)).is_empty(), "the position of such a group is unknown");
}

#[test]
fn a_streams_group_is_reported_only_after_it_has_stayed_not_ready() {
    let check = |not_ready_ms: u64| {
        let mut state = billing(LONG_MS, 0);
        state.groups[0].not_ready = Some((StreamsStatus::MissingInternalTopics, not_ready_ms));
        kinds(&measure(state, None, 0, old_records))
    };
    assert_eq!((check(5), check(LONG_MS)), (Vec::new(), vec![ProblemKind::NotReady]));
}

#[test]
fn earlier_measurements_overrule_the_timestamps_of_producers() {
    let caught_up = measure(billing(LONG_MS, LONG_MS), None, 0, |query| Some(backlog(query, None)));
    let longer = |query: &BacklogQuery| Some(Backlog { end_offset: 20, last_stable_offset: 20, ..old_records(query)? });
    assert!(kinds(&measure(billing(LONG_MS, LONG_MS), Some(&caught_up), 10, longer)).is_empty());

    let from_the_future = |query: &BacklogQuery| Some(backlog(query, Some(i64::MAX)));
    let first = measure(billing(LONG_MS, LONG_MS), None, 0, from_the_future);
    let second = measure(billing(LONG_MS, LONG_MS), Some(&first), 1_000, from_the_future);
    assert_eq!((kinds(&first), kinds(&second)), (Vec::new(), vec![ProblemKind::Stalled]));
}

#[test]
fn a_record_is_not_read_again_for_each_measurement() {
    let first = measure(billing(0, 0), None, 0, old_records);
    let count_searches = |now| {
        let (_, queries) = Measurement::plan(&healthy_image(), billing(0, 0), Some(&first), Millis(now));
        queries.values().flatten().map(|query| query.offsets.len()).sum::<usize>()
    };
    assert_eq!([count_searches(1_000), count_searches(LONG_MS)], [0, 1]);
}

#[test]
fn a_remote_record_is_not_downloaded_again_but_its_expiry_is_still_queried() {
    let remote = |query: &BacklogQuery| Some(Backlog { remote_only_end: 8, ..old_records(query)? });
    let first = measure(billing(0, 0), None, 0, remote);
    let (_, queries) = Measurement::plan(&healthy_image(), billing(0, 0), Some(&first), Millis(LONG_MS));
    let query = queries.values().flatten().find(|query| query.partition == 0).unwrap();
    assert_eq!((query.offsets.len(), query.remote_offset), (0, Some(4)));
}

#[test]
fn a_transaction_blocks_a_group_that_could_not_commit_yet() {
    let blocked = |query: &BacklogQuery| {
        Some(Backlog { last_stable_offset: 0, blocker: Some(Blocker::default()), ..old_records(query)? })
    };
    let state = CoordinatorState { positions: Vec::new(), ..billing(LONG_MS, 0) };
    assert_eq!(kinds(&measure(state, None, 0, blocked)), [ProblemKind::Blocked]);
}

#[test]
fn a_share_group_is_stalled_once_its_start_offset_has_been_seen_for_long() {
    let topic = healthy_image().topics().named("orders").unwrap().id;
    let state = || CoordinatorState {
        positions: Vec::new(),
        groups: vec![GroupActivity {
            id: "jobs".into(),
            owner: Owner::CLUSTER,
            is_share: true,
            occupied_ms: Some(LONG_MS),
            topics: None,
            not_ready: None,
        }],
        shares: vec![ShareState {
            group: "jobs".into(),
            owner: Owner::CLUSTER,
            start_offsets: vec![((topic.0, 0), 4)],
        }],
    };
    let first = measure(state(), None, 0, old_records);
    let second = measure(state(), Some(&first), 1_000, old_records);
    assert_eq!((kinds(&first), kinds(&second)), (Vec::new(), vec![ProblemKind::Stalled]));
}

#[test]
fn one_deleted_offset_may_have_been_a_marker() {
    let check = |start_offset| {
        let reply = |query: &BacklogQuery| Some(Backlog { start_offset, ..backlog(query, None) });
        kinds(&measure(billing(0, 0), None, 0, reply))
    };
    assert_eq!((check(5), check(6)), (Vec::new(), vec![ProblemKind::Deleted]));
}

#[test]
fn a_group_is_idle_only_after_it_has_had_the_warning_and_lost_records() {
    let check = |state, start_offset| {
        let reply = |query: &BacklogQuery| Some(Backlog { start_offset, expiring_by_time: 8, ..old_records(query)? });
        kinds(&measure(state, None, 0, reply))
    };
    let without_members = |unchanged_ms| CoordinatorState { groups: Vec::new(), ..billing(0, unchanged_ms) };
    assert_eq!(check(without_members(IDLE_MS), 0), [ProblemKind::ExpiringByTime]);
    assert_eq!(check(without_members(IDLE_MS), 6), [ProblemKind::Idle]);
    assert_eq!(check(without_members(IDLE_MS - 1), 6), [ProblemKind::Deleted]);
    assert_eq!(check(billing(0, IDLE_MS), 6), [ProblemKind::Deleted]);
}

#[test]
fn total_lag_includes_partitions_without_a_commit_and_needs_every_leader() {
    let total = |measurement: Measurement| measurement.total_lag(measurement.subscriptions.values().next().unwrap());
    let partitions = healthy_image().topics().named("orders").unwrap().partition_count() as i128;
    assert!(partitions > 1, "the topic should have a partition without a commit");
    assert_eq!(total(measure(billing(0, 0), None, 0, old_records)), Some(10 * partitions - 4));
    let all_but_one = |query: &BacklogQuery| old_records(query).filter(|_| query.partition != 1);
    assert_eq!(total(measure(billing(0, 0), None, 0, all_but_one)), None);
}

#[test]
fn the_limit_keeps_all_offsets_of_a_topic_or_none() {
    let mut positions = vec![position("a", 0, 0, 0)];
    positions.extend((0..MAX_POSITIONS as i32).map(|partition| position("b", partition, 0, 0)));
    let measurement = measure(CoordinatorState { positions, ..Default::default() }, None, 0, old_records);
    assert_eq!(measurement.subscriptions.len(), 1);
}

#[test]
fn a_tenant_cannot_crowd_out_the_problems_of_another() {
    let owned = |group: &str, owner: &str| GroupPosition { owner: Owner::new(owner), ..position(group, 0, 0, 0) };
    let mut positions: Vec<_> = (0..MAX_POSITIONS).map(|number| owned(&format!("a{number}"), "User:mallory")).collect();
    positions.push(owned("billing", "User:alice"));
    let trimmed = |query: &BacklogQuery| Some(Backlog { start_offset: 6, ..backlog(query, None) });
    let measurement = measure(CoordinatorState { positions, ..Default::default() }, None, 0, trimmed);
    assert_eq!(measurement.subscriptions.len(), MAX_POSITIONS);
    let problems = report(&measurement, Vec::new(), THRESHOLDS).problems;
    assert_eq!(problems.len(), 500);
    assert!(problems.iter().any(|problem| problem.group == "billing"), "alice's group should be reported");
}

#[test]
fn a_shared_position_is_searched_in_the_turn_of_the_smaller_tenant() {
    let owned =
        |group: &str, owner: &str, offset| GroupPosition { owner: Owner::new(owner), ..position(group, 0, offset, 0) };
    let positions = vec![
        owned("a", "User:eve", 3),
        owned("b", "User:eve", 4),
        owned("c", "User:zoe", 4),
        owned("d", "User:eve", 4),
    ];
    let state = CoordinatorState { positions, ..Default::default() };
    let (_, queries) = Measurement::plan(&healthy_image(), state, None, Millis(0));
    let query = queries.values().flatten().find(|query| query.partition == 0).unwrap();
    assert_eq!(query.offsets, [3, 4]);
    assert_eq!(query.owners, [1, 0]);
}
