//! Tests the wording of explanations against metadata that changes step by step.

use std::sync::Arc;

use super::Subject;
use super::inputs::{Inputs, count};
use crate::base::clock::WallMillis;
use crate::base::ids::{BrokerEpoch, ClusterId, DirectoryId, MetadataIndex, NodeId, PartitionIndex, TopicId, Uuid};
use crate::metadata::nodes::Registration;
use crate::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use crate::metadata::record::{FeatureLevel, RecordOrigin};
use crate::metadata::{Image, MetadataRecord};
use crate::rpc::peer::FollowersReply;
use crate::server::grpc::admin::history::replay::Change;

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
    subject.explain(&inputs).unwrap().into_iter().map(|finding| finding.sentence + "\n").collect()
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
            format!("under-replicated, because node 1 has been fenced {since} (connection refused)."),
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

#[test]
fn a_partition_without_a_leader_names_what_it_waits_for() {
    let cases = [
        (0b01, Some(NodeId(1)), "all committed records is available (waiting for node 1)."),
        (0, Some(NodeId(2)), "must be compared (waiting for node 1)."),
        (0, None, "an unclean election is needed."),
    ];
    for (elr, last_known_leader, expected) in cases {
        let state = PartitionState { elr: ReplicaSet(elr), last_known_leader, ..Default::default() };
        let text = explain(&partition(), Inputs { image: build_image(&[1], state), ..Default::default() }, None);
        assert!(text.starts_with("orders-0 is without a leader.\n") && text.contains(expected), "{text}");
    }
}

#[test]
fn a_restored_partition_waits_for_the_logs_of_its_complete_replicas() {
    let cases = [
        (0b11, Some(NodeId(1)), "must first report their logs (waiting for node 2)."),
        (0b01, Some(NodeId(1)), "no available replica is known to have all its records (waiting for node 1)."),
        (0, None, "an unclean election is needed."),
    ];
    for (elr, last_known_leader, expected) in cases {
        let mut state = PartitionState { elr: ReplicaSet(elr), last_known_leader, ..Default::default() };
        state.restored_epoch = Some(state.leader_epoch);
        let text = explain(&partition(), Inputs { image: build_image(&[1], state), ..Default::default() }, None);
        assert!(text.contains(expected), "{text}");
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
