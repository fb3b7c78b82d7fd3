//! Tests the lag, the reset plans and the safety checks of the `Groups` service.

use std::collections::BTreeMap;
use std::ops::Range;

use tonic::{Code, Status};

use super::lag::{LagSeconds, LogRanges, to_details};
use super::lookup::ensure_inactive;
use super::reset::select;
use crate::admin::session::not_found;
use crate::base::ids::{Offset, PartitionIndex};
use crate::client::{GroupView, MemberView, StreamsMemberView, TaskId, TaskSet, TopicPartition, TopologyView};
use crate::grpc::admin::PartitionSelector;
use crate::kafka_wire::Text;

fn orders(index: i32) -> TopicPartition {
    TopicPartition::new(&Text::from_static("orders"), PartitionIndex(index))
}

fn member(number: i32, assigned: &[i32]) -> MemberView {
    MemberView {
        id: format!("till-{number}-77").into(),
        instance_id: None,
        client_id: format!("till-{number}").into(),
        host: format!("/10.0.0.{number}").into(),
        assigned: assigned.iter().copied().map(orders).collect(),
        has_unread_assignment: false,
        subscribed: Vec::new(),
        has_pattern: false,
        streams: None,
    }
}

/// Builds a group with two members, one owning partitions 0 and 1. Partitions 0 and 2 have committed offsets.
fn billing() -> GroupView {
    let committed = [(0, 90), (2, 5)].map(|(index, offset)| (orders(index), Offset(offset)));
    GroupView {
        id: "billing".into(),
        group_type: "classic",
        state: "Stable".into(),
        assignor: "range".into(),
        coordinator: "node-2:9092".into(),
        members: vec![member(1, &[0, 1]), member(2, &[])],
        committed: committed.into(),
        unfinished: [].into(),
        topology: None,
    }
}

fn ranges() -> BTreeMap<TopicPartition, Option<Range<Offset>>> {
    let ranges = [(0, 100), (30, 50), (0, 7), (0, 1)].into_iter().zip(0..);
    ranges.map(|((start, end), index)| (orders(index), Some(Offset(start)..Offset(end)))).collect()
}

#[test]
fn group_json_includes_each_partitions_member() {
    let group =
        serde_json::to_value(to_details(&billing(), &LogRanges::new(ranges()), &LagSeconds::from([(orders(0), 60)])))
            .expect("the group should serialize to JSON");
    let member_json = |number| {
        let (id, client) = (format!("till-{number}-77"), format!("till-{number}"));
        serde_json::json!({
            "member_id": id, "instance_id": null, "client_id": client, "host": format!("10.0.0.{number}"),
        })
    };
    let first = serde_json::json!({
        "topic": "orders", "partition": 0, "committed": 90, "end_offset": 100, "lag": 10, "lag_seconds": 60,
        "member": member_json(1),
    });
    assert_eq!((&group["type"], &group["lag"]), (&"classic".into(), &33.into()));
    assert_eq!((&group["partitions"][0], &group["idle_members"]), (&first, &vec![member_json(2)].into()));
    let lags: Vec<_> = (0..4).map(|index| group["partitions"][index]["lag"].as_i64()).collect();
    assert_eq!(lags, [Some(10), Some(20), Some(2), Some(1)], "partitions without a commit should count");
    assert_eq!(group["partitions"][2]["member"], serde_json::Value::Null);
}

#[test]
fn streams_group_json_has_the_tasks_and_the_lag_of_unread_source_topics() {
    let tasks = TaskSet { active: [TaskId { subtopology: "0".into(), partition: 3 }].into(), ..Default::default() };
    let mut group = GroupView { group_type: "streams", committed: BTreeMap::new(), ..billing() };
    group.topology = Some(TopologyView { sources: ["orders".into()].into(), ..Default::default() });
    group.members[0].assigned.clear();
    group.members[0].streams = Some(StreamsMemberView { target: tasks, ..Default::default() });
    group.members[1].streams = Some(StreamsMemberView::default());

    let details = to_details(&group, &LogRanges::new(ranges()), &LagSeconds::new());
    let json = serde_json::to_value(details).expect("the group should serialize to JSON");
    let members = &json["streams_members"];
    assert_eq!(json["lag"], 128);
    assert_eq!(members[0]["client_id"], "till-1");
    assert_eq!(members[0]["target"], serde_json::json!({ "active": ["0_3"], "standby": [] }));
    assert!(members[1]["target"].is_null(), "a target that the member has reached should be left out");
}

#[test]
fn lag_is_added_up_for_each_topic_with_known_end_offsets() {
    let (mut group, mut ranges) = (billing(), ranges());
    let first = |topic| TopicPartition::new(&Text::from_static(topic), PartitionIndex(0));
    group.committed.extend([(first("audit"), Offset(1)), (first("unknown"), Offset(1))]);
    ranges.insert(first("audit"), Some(Offset(0)..Offset(4)));
    let logs = LogRanges::new(ranges);
    let summary = to_details(&group, &logs, &LagSeconds::new()).summary.expect("the group should have a summary");
    assert_eq!(summary.lag, Some(36));
    assert_eq!(Vec::from_iter(summary.topic_lags), [("audit".to_owned(), 3), ("orders".to_owned(), 33)]);
}

#[test]
fn lag_is_unknown_while_a_leader_is_unavailable() {
    let mut ranges = ranges();
    ranges.insert(orders(3), None);
    let logs = LogRanges::new(ranges);
    let summary = to_details(&billing(), &logs, &LagSeconds::new()).summary.expect("the group should have a summary");
    assert_eq!((summary.lag, summary.topic_lags["orders"]), (None, -1));
}

#[test]
fn unknown_group_error_suggests_a_similar_name() {
    let existing = [Text::from_static("billing"), Text::from_static("audit")];
    let expected = "group biling does not exist\nhint: did you mean billing?";
    assert_eq!(not_found("group", "biling", &existing).message(), expected);
    assert_eq!(not_found("group", "payments", &existing).message(), "group payments does not exist");
}

#[test]
fn group_with_members_cannot_be_modified() {
    let mut group = billing();
    let error = ensure_inactive(&group).expect_err("a group with members should be rejected");
    let expected = "group billing has active members: till-1 on 10.0.0.1 (till-1-77), till-2 on 10.0.0.2 \
         (till-2-77)\nhint: stop these consumers, then try again";
    assert_eq!((error.code(), error.message()), (Code::FailedPrecondition, expected));
    group.members.extend([member(3, &[]), member(4, &[]), member(5, &[])]);
    let error = ensure_inactive(&group).expect_err("a group with members should be rejected");
    let ending = "till-3 on 10.0.0.3 (till-3-77), 2 more\nhint: stop these consumers, then try again";
    assert!(error.message().ends_with(ending), "{error}");
    group.members.clear();
    ensure_inactive(&group).expect("an empty group should be accepted");
}

#[test]
fn selected_partitions_must_exist() {
    let select = |partitions: &[i32], count| {
        let selector = PartitionSelector { topic: "orders".into(), partitions: partitions.to_vec() };
        select(&selector, count).map_err(|status: Status| status.message().to_owned())
    };
    assert_eq!(select(&[], Some(3)), Ok(vec![orders(0), orders(1), orders(2)]));
    assert_eq!(select(&[2, 0], Some(3)), Ok(vec![orders(0), orders(2)]));
    assert_eq!(select(&[3], Some(3)), Err("topic orders has no partition 3".to_owned()));
    assert_eq!(select(&[], None), Err("topic orders does not exist".to_owned()));
}
