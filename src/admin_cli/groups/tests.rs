//! Tests the argument parsing and output of `dohle group`.

use super::{GroupCommand, format_deleted, lag, reset};
use crate::admin_cli::AdminCommand;
use crate::admin_cli::tests::{parse, parse_error};
use crate::base::clock::WallMillis;
use crate::grpc::admin::reset_group_request::Target;
use crate::grpc::admin::{
    DeletedGroup, GroupDetails, GroupOffset, GroupReset, GroupSummary, MemberSummary, OffsetChange, PartitionLag,
    PartitionSelector, StreamsMember, StreamsTasks,
};

fn member(number: i32) -> MemberSummary {
    MemberSummary {
        member_id: format!("till-{number}-77"),
        instance_id: None,
        client_id: format!("till-{number}"),
        host: format!("10.0.0.{number}"),
    }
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
lag          10

TOPIC   PARTITION  CURRENT-OFFSET  LOG-END-OFFSET  LAG  LAG-SECONDS  CLIENT-ID  HOST      MEMBER-ID
orders  0          90              100             10   75           till-1     10.0.0.1  till-1-77
orders  1          -               -               -    -            -          -         -
-       -          -               -               -    -            till-2     10.0.0.2  till-2-77
";
    let (group, r#type, state) = ("billing".into(), "classic".into(), "Stable".into());
    let summary = GroupSummary { group, r#type, state, members: 2, lag: Some(10), ..Default::default() };
    let unknown = PartitionLag { topic: "orders".into(), partition: 1, ..PartitionLag::default() };
    let (committed, end_offset, lag, lag_seconds) = (Some(90), Some(100), Some(10), Some(75));
    let (topic, owner) = ("orders".into(), Some(member(1)));
    let assigned = PartitionLag {
        topic,
        partition: 0,
        committed,
        end_offset,
        lag,
        lag_seconds,
        member: owner,
        other_members: vec![],
    };
    let group = GroupDetails {
        summary: Some(summary.clone()),
        assignor: "range".into(),
        coordinator: "node-2:9092".into(),
        partitions: vec![assigned, unknown],
        idle_members: vec![member(2)],
        streams_members: Vec::new(),
    };
    assert_eq!(lag::format_group(&group), expected);
    let expected = "\
GROUP    TYPE     STATE   MEMBERS  LAG
billing  classic  Stable  2        10
";
    assert_eq!(lag::format_list(&[summary]).render(), expected);
}

#[test]
fn formats_the_tasks_of_a_streams_group_with_targets_only_during_a_rebalance() {
    let tasks = |active: &[&str]| {
        let active = active.iter().map(|task| (*task).to_owned()).collect();
        Some(StreamsTasks { active, standby: vec!["0_2".into()] })
    };
    let format = |target: Option<StreamsTasks>| {
        let member = StreamsMember {
            member: Some(member(1)),
            process_id: "p1".into(),
            endpoint: "till:80".into(),
            tasks: tasks(&["0_0", "0_1"]),
            target,
        };
        lag::format_group(&GroupDetails { streams_members: vec![member], ..Default::default() })
    };
    let stable = "
CLIENT-ID  HOST      MEMBER-ID  PROCESS  ENDPOINT  ACTIVE   STANDBY
till-1     10.0.0.1  till-1-77  p1       till:80   0_0,0_1  0_2
";
    assert!(format(None).contains(stable), "{}", format(None));
    let rebalancing = "
CLIENT-ID  HOST      MEMBER-ID  PROCESS  ENDPOINT  ACTIVE   STANDBY  TARGET-ACTIVE  TARGET-STANDBY
till-1     10.0.0.1  till-1-77  p1       till:80   0_0,0_1  0_2      0_0            0_2
";
    let output = format(tasks(&["0_0"]));
    assert!(output.contains(rebalancing), "{output}");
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
    let selector = |topic: &str, partitions: &[i32]| PartitionSelector {
        topic: topic.to_owned(),
        partitions: partitions.to_vec(),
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
fn reset_flags_select_the_target() {
    let target = |flag: &str| parse_reset(&format!("--all-topics {flag}")).into_request(WallMillis(90_000)).target;
    assert_eq!(target("--to-earliest"), Some(Target::ToEarliest(true)));
    assert_eq!(target("--to-latest"), Some(Target::ToLatest(true)));
    assert_eq!(target("--to-offset 30"), Some(Target::ToOffset(30)));
    assert_eq!(target("--shift-by -5"), Some(Target::ShiftBy(-5)));
    assert_eq!(target("--by-duration 1m"), Some(Target::ToTimestampMs(30_000)));
    assert_eq!(target("--to-datetime 1970-01-02"), Some(Target::ToTimestampMs(86_400_000)));
}

#[test]
fn reset_and_delete_report_their_changes() {
    let partition = OffsetChange { topic: "orders".into(), partition: 0, before: None, after: 10, lag: 40 };
    let mut reset =
        GroupReset { group: "billing".into(), executed: false, is_new_group: false, partitions: vec![partition] };
    let table = "TOPIC   PARTITION  OLD-OFFSET  NEW-OFFSET  LAG\norders  0          -           10          40\n";
    let expected = format!("{table}\ndry run: no offsets were changed\nhint: add --execute to apply the reset\n");
    assert_eq!(reset::format_reset(&reset), expected);
    reset.executed = true;
    assert_eq!(reset::format_reset(&reset), format!("{table}\nreset the offsets of group billing\n"));

    let deleted = [DeletedGroup { group: "billing".into(), offsets: vec![GroupOffset::default(); 2] }];
    assert_eq!(format_deleted(&deleted, false), "deleted group billing and its 2 committed offset(s)\n");
    assert_eq!(format_deleted(&deleted, true), "dry run: would delete group billing and its 2 committed offset(s)\n");
}
