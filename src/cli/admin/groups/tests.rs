//! Tests the argument parsing, output and safety checks of `dohle group`.

use std::collections::BTreeMap;

use super::lag::{self, EndOffsets, GroupDetails};
use super::lookup::ensure_inactive;
use super::reset::{self, LogRange, OffsetChange, ResetResult, TopicSelector};
use super::{CliError, DeletedGroup, GroupCommand, format_deleted};
use crate::base::ids::{Offset, PartitionIndex};
use crate::cli::Exit;
use crate::cli::admin::AdminCommand;
use crate::cli::admin::target::not_found;
use crate::cli::admin::tests::{parse, parse_error};
use crate::client::{GroupView, MemberView, TopicPartition};
use crate::wire::Text;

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
    }
}

fn ends() -> EndOffsets {
    let ends = [Some(100), Some(0), Some(7), None];
    ends.into_iter().zip(0..).map(|(end, index)| (orders(index), end.map(Offset))).collect()
}

#[test]
fn formats_group_as_table() {
    let expected = "\
group        billing
type         classic
state        Stable
assignor     range
coordinator  node-2:9092
members      2
lag          12

TOPIC   PARTITION  CURRENT-OFFSET  LOG-END-OFFSET  LAG  CLIENT-ID  HOST      MEMBER-ID
orders  0          90              100             10   till-1     10.0.0.1  till-1-77
orders  1          -               0               -    till-1     10.0.0.1  till-1-77
orders  2          5               7               2    -          -         -
orders  3          -               -               -    -          -         -
-       -          -               -               -    till-2     10.0.0.2  till-2-77
";
    let group = GroupDetails::new(&billing(), &ends());
    assert_eq!(lag::format_group(&group), expected);
    let expected = "\
GROUP    TYPE     STATE   MEMBERS  LAG
billing  classic  Stable  2        12
";
    assert_eq!(lag::format_list(&[group.summary]), expected);
}

#[test]
fn group_json_includes_each_partitions_member() {
    let group =
        serde_json::to_value(GroupDetails::new(&billing(), &ends())).expect("the group should serialize to JSON");
    let member_json = |number| {
        let (id, client) = (format!("till-{number}-77"), format!("till-{number}"));
        serde_json::json!({
            "member_id": id, "instance_id": null, "client_id": client, "host": format!("10.0.0.{number}"),
        })
    };
    let first = serde_json::json!({
        "topic": "orders", "partition": 0, "committed": 90, "end_offset": 100, "lag": 10, "member": member_json(1),
    });
    assert_eq!((&group["type"], &group["lag"]), (&"classic".into(), &12.into()));
    assert_eq!((&group["partitions"][0], &group["idle_members"]), (&first, &vec![member_json(2)].into()));
    assert_eq!(group["partitions"][2]["member"], serde_json::Value::Null);
}

#[test]
fn unknown_group_error_suggests_a_similar_name() {
    let existing = [Text::from_static("billing"), Text::from_static("audit")];
    let failure = |message: &str| CliError { exit: Exit::NotFound, message: message.to_owned() };
    let expected = failure("group biling does not exist\nhint: did you mean billing?");
    assert_eq!(not_found("group", "biling", &existing), expected);
    assert_eq!(not_found("group", "payments", &existing), failure("group payments does not exist"));
}

#[test]
fn group_with_members_cannot_be_modified() {
    let mut group = billing();
    let error = ensure_inactive(&group).expect_err("a group with members should be rejected");
    let expected = "group billing has active members: till-1 on 10.0.0.1 (till-1-77), till-2 on 10.0.0.2 \
         (till-2-77)\nhint: stop these consumers, then try again";
    assert_eq!(error, CliError { exit: Exit::Unsafe, message: expected.to_owned() });
    group.members.extend([member(3, &[]), member(4, &[]), member(5, &[])]);
    let error = ensure_inactive(&group).expect_err("a group with members should be rejected");
    let ending = "till-3 on 10.0.0.3 (till-3-77), 2 more\nhint: stop these consumers, then try again";
    assert!(error.message.ends_with(ending), "{}", error.message);
    group.members.clear();
    assert_eq!(ensure_inactive(&group), Ok(()));
}

fn parse_reset(line: &str) -> reset::ResetArgs {
    match parse(&format!("dohle group reset billing {line}")) {
        Ok(AdminCommand::Group(noun)) => match noun.command {
            GroupCommand::Reset(arguments) => arguments,
            _ => panic!("not a reset command: {line}"),
        },
        Ok(_) => panic!("not a group command: {line}"),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn reset_requires_a_scope_and_one_target() {
    let args = parse_reset("--topic orders:0,3 --topic audit --shift-by -100");
    let selector = |topic: &str, partitions: &[i32]| TopicSelector {
        topic: topic.to_owned(),
        partitions: partitions.iter().copied().map(PartitionIndex).collect(),
    };
    assert_eq!(args.scope.topic, [selector("orders", &[0, 3]), selector("audit", &[])]);
    assert_eq!((args.to.shift_by, args.execute), (Some(-100), false));
    for incomplete in ["--to-latest", "--topic orders", "--topic orders --to-latest --to-earliest"] {
        parse_error(&format!("dohle group reset billing {incomplete}"));
    }
    let error = parse_error("dohle group reset billing --topic orders:x --to-latest");
    assert!(error.contains("expected TOPIC or TOPIC:PARTITION,… such as orders:0,3"), "{error}");
}

#[test]
fn selected_partitions_must_exist() {
    let existing = [orders(0), orders(1), orders(2)];
    let select = |line: &str| parse_reset(&format!("--topic {line} --to-latest")).scope.topic[0].select(&existing);
    assert_eq!(select("orders"), Ok(existing.to_vec()));
    assert_eq!(select("orders:2,0"), Ok(vec![orders(0), orders(2)]));
    let select_message = |line: &str| select(line).map_err(|failure| failure.message);
    assert_eq!(select_message("orders:3"), Err("topic orders has no partition 3".to_owned()));
    assert_eq!(select_message("order"), Err("topic order does not exist".to_owned()));
}

#[test]
fn reset_clamps_offsets_to_the_log_range() {
    let log = LogRange { start: 10, end: 50, offset_at_time: None };
    let offset =
        |line: &str, committed, log| parse_reset(&format!("--all-topics {line}")).to.new_offset(log, committed);
    assert_eq!(offset("--to-earliest", None, log), Some(10));
    assert_eq!(offset("--to-latest", None, log), Some(50));
    assert_eq!(offset("--to-offset 30", None, log), Some(30));
    assert_eq!(offset("--to-offset 3", None, log), Some(10));
    assert_eq!(offset("--shift-by 5", Some(30), log), Some(35));
    assert_eq!(offset("--shift-by -100", Some(30), log), Some(10));
    assert_eq!(offset("--shift-by 5", None, log), None);
    assert_eq!(offset("--by-duration 1h", None, log), Some(50), "no record is newer than the requested time");
    assert_eq!(offset("--to-datetime 2024-03-01", None, LogRange { offset_at_time: Some(20), ..log }), Some(20));
}

#[test]
fn reset_and_delete_report_their_changes() {
    let partition = OffsetChange { topic: "orders".into(), partition: 0, before: None, after: 10, lag: 40 };
    let mut reset =
        ResetResult { group: "billing".into(), executed: false, is_new_group: false, partitions: vec![partition] };
    let table = "TOPIC   PARTITION  OLD-OFFSET  NEW-OFFSET  LAG\norders  0          -           10          40\n";
    let expected = format!("{table}\ndry run: no offsets were changed\nhint: add --execute to apply the reset\n");
    assert_eq!(reset::format_reset(&reset), expected);
    reset.executed = true;
    assert_eq!(reset::format_reset(&reset), format!("{table}\nreset the offsets of group billing\n"));

    let group = GroupView { members: Vec::new(), ..billing() };
    assert_eq!(format_deleted(&[DeletedGroup::new(&group)]), "deleted group billing and its 2 committed offset(s)\n");
    let empty = GroupView { committed: BTreeMap::new(), ..group };
    assert_eq!(format_deleted(&[DeletedGroup::new(&empty)]), "deleted group billing and its 0 committed offset(s)\n");
}
