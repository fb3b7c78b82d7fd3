//! Tests the wording of explanations against metadata that changes step by step.

use std::sync::Arc;

use super::Subject;
use super::inputs::Inputs;
use crate::admin::findings::{ClusterState, count, diagnose};
use crate::admin::history::replay::Change;
use crate::base::clock::WallMillis;
use crate::base::ids::{
    BrokerEpoch, ClusterId, DirectoryId, LeaderEpoch, LogEnd, LogState, MetadataIndex, NodeId, PartitionIndex, TopicId,
    Uuid,
};
use crate::grpc::admin::Finding;
use crate::grpc::peer::FollowersReply;
use crate::metadata::nodes::{LogReport, LogReports, Registration};
use crate::metadata::partitions::{LeaderRecovery, Partition, PartitionState, ReplicaSet};
use crate::metadata::record::{FeatureLevel, RecordOrigin};
use crate::metadata::{Image, MetadataRecord};

const ORDERS: TopicId = TopicId(Uuid([7; 16]));

/// Builds a cluster of two nodes, in which the nodes in `fenced` are down and `orders-0` has the given state.
fn build_image(fenced: &[i32], state: PartitionState) -> Arc<Image> {
    let mut records = vec![
        MetadataRecord::ClusterCreated { cluster: ClusterId(Uuid([9; 16])) },
        MetadataRecord::FeatureLevelSet { level: FeatureLevel::MAX },
    ];
    for id in [1, 2] {
        let (node, epoch, registration) = (NodeId(id), BrokerEpoch(1), Box::new(Registration::example(id as u8)));
        records.push(MetadataRecord::NodeIdAllocated { node, directory: DirectoryId(Uuid([id as u8; 16])) });
        records.push(MetadataRecord::NodeRegistered { node, epoch, at: WallMillis(0), registration });
        records.extend((!fenced.contains(&id)).then_some(MetadataRecord::NodeUnfenced { node, epoch }));
    }
    let partitions = vec![Partition { replicas: vec![NodeId(1), NodeId(2)].into(), state }];
    records.push(MetadataRecord::TopicCreated { topic: ORDERS, name: "orders".into() });
    records.push(MetadataRecord::PartitionsCreated { topic: ORDERS, first: PartitionIndex(0), partitions });
    let mut image = Image::default();
    records.iter().for_each(|record| image.apply(MetadataIndex(1), record));
    Arc::new(image)
}

fn led_by(leader: i32, isr: u32) -> PartitionState {
    PartitionState { leader: Some(NodeId(leader)), isr: ReplicaSet(isr), ..Default::default() }
}

fn explain(subject: &Subject, mut inputs: Inputs, change: Option<&Change>) -> String {
    let watches = subject.watches(&inputs);
    if let Some(change) = change {
        inputs.timeline.record(&watches, change, || (&change.origin).into());
    }
    inputs.quorum.leader = Some(2);
    let (image, quorum) = (Arc::clone(&inputs.image), inputs.quorum.clone());
    inputs.findings = diagnose(&ClusterState { focus: subject.topic(&image), image, quorum, ..Default::default() });
    let format = |finding: Finding| {
        let history = finding.evidence.into_iter().filter(|it| it.name == "history").map(|it| it.value + "\n");
        finding.sentence + "\n" + &history.collect::<String>()
    };
    subject.explain(&inputs).unwrap().into_iter().map(format).collect()
}

fn partition() -> Subject {
    Subject::Partition("orders".into(), PartitionIndex(0))
}

#[test]
fn a_failover_is_explained_with_its_time_cause_and_lag() {
    let change = Change {
        index: MetadataIndex(5),
        time: WallMillis(1_000),
        origin: RecordOrigin { reason: "connection refused".into(), ..Default::default() },
        records: vec![MetadataRecord::NodeFenced { node: NodeId(1), epoch: BrokerEpoch(1) }],
        before: build_image(&[], led_by(1, 0b11)),
        after: build_image(&[1], led_by(2, 0b10)),
    };
    let since = "since 1970-01-01T00:00:01.000Z";
    let cases = [
        (partition(), true, format!("led by node 2 {since}, because node 1 was fenced (connection refused).\n")),
        (partition(), true, "It is fenced, and is at least 1,200 records behind.\n".to_owned()),
        (partition(), false, format!("led by node 2 {since}, because node 1 became unavailable.\n")),
        (
            Subject::Cluster,
            true,
            format!("because node 1 is unavailable.\nnode 1 has been fenced {since} (connection refused)\n"),
        ),
        (Subject::Topic("orders".into()), false, "under-replicated, because node 1 is unavailable.".to_owned()),
        (Subject::Node(NodeId(1)), true, format!("Node 1 has been fenced {since} (connection refused).\n")),
    ];
    for (subject, sees_cluster, expected) in cases {
        let followers = Some(FollowersReply { end_offset: 1_300, epoch_start_offset: 100, ..Default::default() });
        let inputs = Inputs { image: Arc::clone(&change.after), sees_cluster, followers, ..Default::default() };
        let text = explain(&subject, inputs, Some(&change));
        assert!(text.contains(&expected), "expected {expected:?} in:\n{text}");
    }
}

/// Builds a cluster in which node 1 is down and `orders-0` has no leader. Node 2 reports the state `log`, if any.
fn build_leaderless(elr: u32, log: Option<LogState>) -> Arc<Image> {
    let state = PartitionState { elr: ReplicaSet(elr), ..Default::default() };
    let mut image = build_image(&[1], state);
    if let Some(log) = log {
        let end = (log > LogState::Missing).then_some(LogEnd::EMPTY);
        let report = LogReport { leader_epoch: state.leader_epoch, state: log, end };
        let log_reports = Arc::new(LogReports::from([((ORDERS, PartitionIndex(0)), report)]));
        let record = MetadataRecord::NodeLogReports { node: NodeId(2), log_reports };
        Arc::make_mut(&mut image).apply(MetadataIndex(2), &record);
    }
    image
}

#[test]
fn a_partition_without_a_leader_names_what_it_waits_for() {
    let cases = [
        (None, "compare the replicas' logs (waiting for node 2, which has not reported its log)."),
        (Some(LogState::Truncated), "all committed records (waiting for node 1, which is unavailable)."),
        (Some(LogState::Truncated), "It is active, and its log is truncated."),
        (Some(LogState::Unreadable), "node 1, which is unavailable, and node 2, whose log is unreadable)."),
    ];
    for (log, expected) in cases {
        let text = explain(&partition(), Inputs { image: build_leaderless(0b11, log), ..Default::default() }, None);
        assert!(text.starts_with("orders-0 is without a leader.\n") && text.contains(expected), "{text}");
    }
}

#[test]
fn a_node_that_has_returned_is_not_called_insufficient_before_it_has_reported() {
    let leaderless = PartitionState { elr: ReplicaSet(0b01), ..Default::default() };
    let change = Change {
        index: MetadataIndex(5),
        time: WallMillis(1_000),
        origin: RecordOrigin::default(),
        records: vec![MetadataRecord::NodeFenced { node: NodeId(1), epoch: BrokerEpoch(1) }],
        before: build_image(&[], led_by(1, 0b01)),
        after: build_image(&[1], leaderless),
    };
    let text =
        explain(&partition(), Inputs { image: build_image(&[], leaderless), ..Default::default() }, Some(&change));
    assert!(text.contains(" Node 1 is running again.\n"), "{text}");
}

#[test]
fn missing_logs_are_explained_with_both_remedies() {
    let mut image = build_leaderless(0b10, Some(LogState::Missing));
    let removal = MetadataRecord::NodeRemoved { node: NodeId(1) };
    Arc::make_mut(&mut image).apply(MetadataIndex(3), &removal);
    let findings = partition().explain(&Inputs { image, ..Default::default() }).unwrap();
    let blocked = findings.iter().find(|finding| finding.id == "election_blocked").unwrap();
    assert!(blocked.sentence.ends_with("(waiting for node 2, whose log is missing)."), "{blocked:?}");
    assert!(blocked.hint().contains("volumes are mounted") && blocked.hint().contains("unclean"), "{blocked:?}");
}

#[test]
fn an_unclean_election_is_qualified_only_if_it_saw_a_log_that_had_all_records() {
    let cases = [(0b10, LogState::Truncated, true), (0b10, LogState::Missing, false), (0, LogState::Intact, false)];
    for (elr, log, has_compared_all) in cases {
        let mut before = build_image(&[], PartitionState { elr: ReplicaSet(elr), ..Default::default() });
        let leader_epoch = PartitionState::default().leader_epoch;
        for (node, state) in [(NodeId(1), LogState::Truncated), (NodeId(2), log)] {
            let report = LogReport { leader_epoch, state, end: Some(LogEnd::EMPTY) };
            let log_reports = Arc::new(LogReports::from([((ORDERS, PartitionIndex(0)), report)]));
            Arc::make_mut(&mut before).apply(MetadataIndex(2), &MetadataRecord::NodeLogReports { node, log_reports });
        }
        let elected = PartitionState {
            leader_epoch: leader_epoch.next(),
            unclean_epoch: Some(leader_epoch.next()),
            recovery: LeaderRecovery::Recovering,
            ..led_by(2, 0b10)
        };
        let change = Change {
            index: MetadataIndex(5),
            time: WallMillis(1_000),
            origin: RecordOrigin::default(),
            records: Vec::new(),
            before,
            after: build_image(&[], elected),
        };
        let inputs = Inputs { image: Arc::clone(&change.after), ..Default::default() };
        let text = explain(&partition(), inputs, Some(&change));
        assert_eq!(text.contains("That election compared all logs"), has_compared_all, "{text}");
        assert_eq!(text.contains("That election was unclean"), !has_compared_all, "{text}");
    }
}

#[test]
fn an_impaired_replica_in_the_isr_makes_the_cluster_unhealthy() {
    let image = build_image(&[], PartitionState { impaired: ReplicaSet(0b01), ..led_by(2, 0b11) });
    for subject in [Subject::Cluster, Subject::Topic("orders".into()), Subject::Node(NodeId(1)), partition()] {
        let text = explain(&subject, Inputs { image: Arc::clone(&image), ..Default::default() }, None);
        assert!(text.contains("1 has a stalled disk or a damaged log") && !text.contains("is healthy"), "{text}");
    }
}

#[test]
fn an_election_that_compared_logs_is_not_called_unclean() {
    for (recovery, is_unclean) in [(LeaderRecovery::Recovered, false), (LeaderRecovery::Recovering, true)] {
        let elected = PartitionState { unclean_epoch: Some(LeaderEpoch(0)), recovery, ..led_by(2, 0b10) };
        let change = Change {
            index: MetadataIndex(5),
            time: WallMillis(1_000),
            origin: RecordOrigin::default(),
            records: Vec::new(),
            before: build_leaderless(0b11, None),
            after: build_image(&[1], elected),
        };
        let inputs = Inputs { image: Arc::clone(&change.after), ..Default::default() };
        let text = explain(&partition(), inputs, Some(&change));
        assert_eq!(text.contains("That election was unclean"), is_unclean, "{text}");
    }
}

#[test]
fn a_change_by_an_unknown_command_gets_no_cause() {
    let cases = [
        ("AlterPartition", led_by(1, 0b01), "01.000Z, because the leader reported that it had not kept up."),
        ("RebalanceLeaders", led_by(2, 0b11), "01.000Z, because the preferred leader was elected."),
        ("Unknown", led_by(2, 0b11), "led by node 2 since 1970-01-01T00:00:01.000Z.\n"),
    ];
    for (api, state, expected) in cases {
        let change = Change {
            index: MetadataIndex(5),
            time: WallMillis(1_000),
            origin: RecordOrigin { api: api.into(), ..Default::default() },
            records: Vec::new(),
            before: build_image(&[], led_by(1, 0b11)),
            after: build_image(&[], state),
        };
        let text =
            explain(&partition(), Inputs { image: Arc::clone(&change.after), ..Default::default() }, Some(&change));
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn counts_have_thousands_separators() {
    for (number, expected) in [(1, "1 record"), (999, "999 records"), (1_234_567, "1,234,567 records")] {
        assert_eq!(count(number, "record"), expected);
    }
}
