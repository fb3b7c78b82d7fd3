//! Tests the pure function with a table that breaks a healthy cluster in one way at a time.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ids::{Id, Severity};
use super::state::{ClusterState, NodeResponse};
use super::{Finding, MAX_EXPLAINED_CAUSES, Resource, balance, diagnose, to_messages};
use crate::base::clock::WallMillis;
use crate::base::ids::{
    BrokerEpoch, ClusterId, DirectoryId, LogEnd, LogState, MetadataIndex, NodeId, PartitionIndex, TopicId, Uuid,
};
use crate::controller;
use crate::grpc::admin::{OfflineReplica, QuorumStatus, Voter};
use crate::grpc::controller::{
    CertificateReport, DamagedRemoteObject, DelayedPartitions, DiskReport, HangingTransaction, NodeReport,
    RemoteReport, UncleanElection,
};
use crate::metadata::acls::ResourceType;
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::{LogReport, LogReports, Registration, StrayTopic, Strays};
use crate::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use crate::metadata::record::FeatureLevel;
use crate::metadata::remote::{Ownership, RemoteRecord, RemoteStore};
use crate::metadata::{Image, MetadataRecord};

const EPOCH: BrokerEpoch = BrokerEpoch(1);
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;
const GIB: u64 = 1 << 30;
const MINUTE_MS: u64 = 60_000;

/// A change that makes the cluster less than healthy.
type Fault = fn(&mut ClusterState);

fn apply(state: &mut ClusterState, record: &MetadataRecord) {
    Arc::make_mut(&mut state.image).apply(MetadataIndex(1), record);
}

fn add_node(state: &mut ClusterState, id: u8) {
    let node = NodeId(id.into());
    let registration = Box::new(Registration::example(id));
    apply(state, &MetadataRecord::NodeIdAllocated { node, directory: DirectoryId(Uuid([id; 16])) });
    apply(state, &MetadataRecord::NodeRegistered { node, epoch: EPOCH, at: WallMillis(0), registration });
    apply(state, &MetadataRecord::NodeUnfenced { node, epoch: EPOCH });
    let disk = DiskReport { path: "/a".into(), free_bytes: 50 * GIB, total_bytes: 100 * GIB, ..Default::default() };
    let report = NodeReport {
        directory_id: format!("directory-{id}"),
        data_dir: "/var/my data".into(),
        is_voter: true,
        min_free_percent: 10,
        disks: vec![disk],
        certificates: vec![CertificateReport { listener: "SSL".into(), expiry_ms: 14 * DAY_MS }],
        ..Default::default()
    };
    state.responses.insert(node, NodeResponse::Report(Arc::new(report)));
}

/// Returns a partition whose replicas are all in sync, and whose first replica leads.
fn on(replicas: &[i32]) -> Partition {
    let leader = Some(NodeId(replicas[0]));
    let state = PartitionState { leader, isr: ReplicaSet::first(replicas.len()), ..Default::default() };
    Partition { replicas: replicas.iter().copied().map(NodeId).collect(), state }
}

fn add_topic(state: &mut ClusterState, name: &str, partitions: Vec<Partition>) {
    let topic = TopicId(Uuid([state.image.topics().count() as u8 + 1; 16]));
    apply(state, &MetadataRecord::TopicCreated { topic, name: name.into() });
    apply(state, &MetadataRecord::PartitionsCreated { topic, first: PartitionIndex(0), partitions });
}

/// Adds the topic `sick`, whose only partition is on nodes 1, 2 and 3 and has the changed state.
fn add_sick(state: &mut ClusterState, change: impl FnOnce(&mut PartitionState)) {
    let mut partition = on(&[1, 2, 3]);
    change(&mut partition.state);
    add_topic(state, "sick", vec![partition]);
}

fn with_nodes(count: u8) -> ClusterState {
    let voter = |id: u8| Voter { node_id: id.into(), directory_id: format!("directory-{id}"), ..Default::default() };
    let quorum = QuorumStatus { leader: Some(1), voters: (1..=count).map(voter).collect(), ..Default::default() };
    let mut state = ClusterState { image: Arc::new(Image::default()), quorum, ..Default::default() };
    apply(&mut state, &MetadataRecord::ClusterCreated { cluster: ClusterId(Uuid([9; 16])) });
    apply(&mut state, &MetadataRecord::FeatureLevelSet { level: FeatureLevel::MAX });
    (1..=count).for_each(|id| add_node(&mut state, id));
    state
}

fn report(state: &mut ClusterState, id: i32) -> &mut NodeReport {
    match state.responses.get_mut(&NodeId(id)) {
        Some(NodeResponse::Report(report)) => Arc::make_mut(report),
        _ => panic!("node {id} has no report"),
    }
}

fn disk(state: &mut ClusterState) -> &mut DiskReport {
    &mut report(state, 3).disks[0]
}

fn silence(state: &mut ClusterState) {
    state.responses.insert(NodeId(3), NodeResponse::Silence("timed out".into()));
}

fn fence(state: &mut ClusterState) {
    apply(state, &MetadataRecord::NodeFenced { node: NodeId(3), epoch: EPOCH });
}

fn set_log_dirs(state: &mut ClusterState, full: Vec<String>, failed: Vec<String>) {
    apply(state, &MetadataRecord::NodeLogDirs { node: NodeId(3), epoch: EPOCH, full, failed });
}

fn wipe(state: &mut ClusterState, nodes: &[i32]) {
    state.quorum.leader = None;
    for id in nodes {
        let report = report(state, *id);
        report.directory_id = format!("new-{id}");
        report.is_voter = false;
    }
}

fn start_move(state: &mut ClusterState) {
    add_sick(state, |it| (it.isr, it.adding) = (ReplicaSet(0b011), ReplicaSet(0b100)));
}

/// Gives node 3 a second disk that is 90 % free.
fn add_roomy_disk(state: &mut ClusterState, is_cordoned: bool) {
    let second = DiskReport { path: "/b".into(), free_bytes: 90 * GIB, is_cordoned, ..disk(state).clone() };
    report(state, 3).disks.push(second);
}

/// Uses 95 GiB of the disk of node 3, of which replicas take `gibibytes`.
fn fill_with_replicas(state: &mut ClusterState, gibibytes: u64) {
    disk(state).free_bytes = 5 * GIB;
    disk(state).replica_bytes = Some(gibibytes * GIB);
}

/// Leaves `free_bytes` on the disk of the data directory of node 3, which is as large as that of its log directory.
fn fill_data_dir(state: &mut ClusterState, free_bytes: u64) {
    report(state, 3).data_free_bytes = free_bytes;
    report(state, 3).data_total_bytes = 100 * GIB;
}

fn fill_quickly(state: &mut ClusterState) {
    disk(state).free_bytes = 20 * GIB;
    disk(state).growth_bytes_per_second = 20 * GIB / (3 * 3_600);
}

/// Gives the cluster a store, and returns the report of node 3, which is its keeper.
fn use_store(state: &mut ClusterState, ownership: Ownership) -> &mut RemoteReport {
    let store = RemoteStore { ownership, ..RemoteStore::created(NodeId(3), "directory", 1, MetadataIndex(1)) };
    apply(state, &MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(store))));
    report(state, 3).remote.get_or_insert_default()
}

fn keeper(state: &mut ClusterState) -> &mut RemoteReport {
    use_store(state, Ownership::Sole)
}

/// Like `keeper`, for a cluster that could not prove its continuity.
fn keeper_of_clone(state: &mut ClusterState) -> &mut RemoteReport {
    let mut store = RemoteStore::created(NodeId(3), "directory", 1, MetadataIndex(1));
    store.inherited_before = Some(store.claim);
    apply(state, &MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(store))));
    report(state, 3).remote.get_or_insert_default()
}

fn delayed(minutes: u64, reason: Option<&str>) -> Vec<DelayedPartitions> {
    let reason = reason.map(str::to_owned);
    vec![DelayedPartitions { topic: "orders".into(), partitions: 1, example: 2, delay_ms: minutes * MINUTE_MS, reason }]
}

fn fail_requests(state: &mut ClusterState, age_ms: u64) {
    keeper(state).request_error = Some("denied".into());
    keeper(state).request_error_age_ms = age_ms;
}

fn block_uploads_by_outage(state: &mut ClusterState) {
    fail_requests(state, 0);
    keeper(state).uploads = delayed(20, Some("cannot reach the bucket"));
    keeper(state).backup_age_ms = Some(20 * MINUTE_MS);
}

fn configure_orders(state: &mut ClusterState, key: &'static str, value: &'static str) {
    let scope = ConfigScope::Topic(state.image.topics().named("orders").unwrap().id);
    apply(state, &MetadataRecord::ConfigSet { scope, key: key.into(), value: value.into() });
}

/// Gives every node the URL of the store, and switches tiering on for `orders`.
fn tier_orders(state: &mut ClusterState) {
    let epoch = BrokerEpoch(2);
    for id in 1..=3_u8 {
        let node = NodeId(id.into());
        let registration = Box::new(Registration { has_remote_store: true, ..Registration::example(id) });
        apply(state, &MetadataRecord::NodeFenced { node, epoch: EPOCH });
        apply(state, &MetadataRecord::NodeRegistered { node, epoch, at: WallMillis(0), registration });
        apply(state, &MetadataRecord::NodeUnfenced { node, epoch });
    }
    configure_orders(state, "remote.storage.enable", "true");
}

fn damage_object_of_orders(state: &mut ClusterState) {
    let key = format!("topics/{}/0/object", state.image.topics().named("orders").unwrap().id);
    keeper(state).damaged.push(DamagedRemoteObject { key, error: "missing".into() });
}

fn hold_back_offsets(state: &mut ClusterState) {
    keeper(state).offsets_age_ms = Some(61 * MINUTE_MS);
    keeper(state).offsets_held_back_by = Some("a partition".into());
}

/// Returns the findings of a healthy cluster of three nodes after `fault`.
fn diagnose_after(fault: Fault) -> Vec<Finding> {
    let mut state = with_nodes(3);
    add_topic(&mut state, "orders", vec![on(&[1, 2, 3]), on(&[2, 3, 1]), on(&[3, 1, 2])]);
    fault(&mut state);
    if balance::needs_plan(&state.image) {
        state.plan = Arc::new(controller::plan(&state.image, &BTreeSet::new()));
    }
    diagnose(&state)
}

/// Each fault with all findings that it must cause, and the command of the last one.
const CASES: &[(Fault, &[Id], &str)] = &[
    (|_| {}, &[], ""),
    // The quorum.
    (|it| it.seed_obstacle = Some("node-3:9093 cannot be reached".into()), &[Id::SeedMissing], "status --wait"),
    (|it| it.quorum.leader = None, &[Id::NoController], "quorum status"),
    (|it| wipe(it, &[3]), &[Id::NoController], "quorum status"),
    (|it| wipe(it, &[2, 3]), &[Id::MajorityWiped], "quorum status"),
    (|it| wipe(it, &[1, 2, 3]), &[Id::MajorityWiped], "quorum status"),
    (
        // This node's list of voters is outdated: node 2 has been added again with its new directory.
        |it| {
            wipe(it, &[2, 3]);
            report(it, 2).is_voter = true;
        },
        &[Id::NoController],
        "quorum status",
    ),
    (|it| it.quorum.voters[2].problem = Some("the node is down".into()), &[Id::VoterUnavailable], "quorum status"),
    // Nodes.
    (silence, &[Id::NodeUnresponsive], "explain node 3"),
    (|it| report(it, 3).is_starting = true, &[Id::NodeUnresponsive], "explain node 3"),
    (
        |it| {
            fence(it);
            silence(it);
        },
        &[Id::NodeDown],
        "explain node 3",
    ),
    (|it| report(it, 3).stalled_before_index = Some(9), &[Id::MetadataBehind], "status --wait"),
    (
        |it| {
            report(it, 3).stalled_before_index = Some(9);
            report(it, 3).stalled_ms = 10_000;
        },
        &[Id::MetadataStalled],
        "node can-stop 3",
    ),
    (
        |it| report(it, 3).certificates[0].expiry_ms -= 1,
        &[Id::CertificateExpiring],
        "config explain ssl.keystore.location --node 3",
    ),
    (
        |it| report(it, 3).certificates[0].expiry_ms = 0,
        &[Id::CertificateExpired],
        "config explain ssl.keystore.location --node 3",
    ),
    (
        |it| {
            let partitions = [(PartitionIndex(0), LogEnd::EMPTY)].into();
            let topic = StrayTopic { name: "old".into(), bytes: 1, partitions, ..StrayTopic::default() };
            let strays = Arc::new(Strays::from([(TopicId(Uuid([99; 16])), topic)]));
            apply(it, &MetadataRecord::NodeStrays { node: NodeId(3), strays });
        },
        &[Id::StrayReplicas],
        "stray list",
    ),
    // Disks.
    (|it| disk(it).failure = Some("I/O error".into()), &[Id::DiskFailed], "node disks 3"),
    (
        |it| {
            set_log_dirs(it, Vec::new(), vec!["/a".into()]);
            silence(it);
        },
        &[Id::DiskFailed, Id::NodeUnresponsive],
        "explain node 3",
    ),
    (|it| disk(it).is_stalled = true, &[Id::DiskStalled], "node can-stop 3"),
    (|it| set_log_dirs(it, vec!["/a".into()], Vec::new()), &[Id::DiskFull], "topic list --sort size"),
    (|it| disk(it).free_bytes = 10 * GIB, &[], ""),
    (|it| disk(it).free_bytes = 10 * GIB - 1, &[Id::DiskNearlyFull], "topic list --sort size"),
    (|it| fill_with_replicas(it, 47), &[Id::DiskNearlyFull], "node disks 3"),
    (|it| fill_with_replicas(it, 48), &[Id::DiskNearlyFull], "topic list --sort size"),
    (|it| disk(it).growth_bytes_per_second = GIB, &[], ""),
    (fill_quickly, &[Id::DiskNearlyFull], "topic list --sort size"),
    (
        |it| {
            add_roomy_disk(it, false);
            fill_quickly(it);
        },
        &[Id::DiskNearlyFull],
        "node balance-disks 3",
    ),
    (
        |it| {
            add_roomy_disk(it, true);
            fill_quickly(it);
        },
        &[Id::DiskNearlyFull],
        "topic list --sort size",
    ),
    (|it| fill_data_dir(it, 10 * GIB), &[], ""),
    (|it| fill_data_dir(it, 10 * GIB - 1), &[Id::DiskNearlyFull], "node can-stop 3"),
    (
        // A disk that has both kinds of directory is one finding.
        |it| {
            fill_data_dir(it, 5 * GIB);
            disk(it).free_bytes = 5 * GIB;
        },
        &[Id::DiskNearlyFull],
        "topic list --sort size",
    ),
    (|it| add_roomy_disk(it, false), &[Id::DisksSkewed], "node balance-disks 3"),
    (|it| add_roomy_disk(it, true), &[], ""),
    // Partitions.
    (|it| add_sick(it, |state| state.leader = None), &[Id::NoLeader], "explain partition sick-0"),
    (|it| add_sick(it, |state| state.isr = ReplicaSet(0b011)), &[Id::UnderReplicated], "explain partition sick-0"),
    (|it| add_sick(it, |state| state.isr = ReplicaSet(0b001)), &[Id::UnderMinIsr; 2], "explain partition sick-0"),
    (|it| add_sick(it, |state| state.impaired = ReplicaSet(0b100)), &[Id::ReplicaImpaired], "explain partition sick-0"),
    (
        |it| {
            let replica = OfflineReplica { topic: "orders".into(), partition: 2, reason: "corrupt log".into() };
            report(it, 3).offline_examples.push(replica);
        },
        &[Id::ReplicaOffline],
        "explain partition orders-2",
    ),
    (
        |it| {
            let election = UncleanElection { topic: "orders".into(), partition: 1, ..Default::default() };
            (1..=3).for_each(|id| report(it, id).unclean_elections.push(election.clone()));
        },
        &[Id::UncleanElection],
        "explain partition orders-1",
    ),
    (
        // Only the report of node 2 counts, because that node leads the partition.
        |it| {
            let hanging = HangingTransaction { topic: "orders".into(), partition: 1, producer_id: 7, first_offset: 40 };
            (1..=3).for_each(|id| report(it, id).hanging_transactions.push(hanging.clone()));
        },
        &[Id::TransactionHanging],
        "topic consume --partition 1 --offset 40 --limit 10 orders",
    ),
    (start_move, &[Id::MoveRunning], "explain partition sick-0"),
    (
        |it| {
            start_move(it);
            fence(it);
        },
        &[Id::NodeDown, Id::MoveStuck],
        "rebalance cancel",
    ),
    (
        |it| {
            start_move(it);
            report(it, 1).stuck_move_targets = vec![3];
        },
        &[Id::MoveStuck],
        "rebalance cancel",
    ),
    // Advice.
    (|it| add_topic(it, "solo", vec![on(&[1])]), &[Id::OneReplica], "topic set-replication-factor solo 3"),
    (|it| add_topic(it, "--yes", vec![on(&[1])]), &[Id::OneReplica], "topic set-replication-factor -- --yes 3"),
    (|it| add_topic(it, "hot", vec![on(&[1, 2, 3]); 6]), &[Id::LeadersSkewed], "rebalance apply"),
    (
        |it| {
            let mut partitions = vec![on(&[1, 2, 3]), on(&[2, 3, 1]), on(&[3, 1, 2])];
            partitions[2].state.leader = Some(NodeId(1));
            add_topic(it, "hot", partitions);
        },
        &[Id::LeadersSkewed],
        "partition elect --all",
    ),
    (|it| add_node(it, 4), &[Id::NodeEmpty], "rebalance apply"),
    (
        |it| apply(it, &MetadataRecord::NodeReadmission { node: NodeId(3), is_awaited: true }),
        &[Id::NodeAwaitingReadmission],
        "node readmit 3",
    ),
];

/// The same for tiered storage.
const REMOTE_CASES: &[(Fault, &[Id], &str)] = &[
    (|it| keeper(it).sees_marker = true, &[], ""),
    (|it| use_store(it, Ownership::Contested).sees_marker = true, &[Id::RemoteStoreContested], "remote status"),
    (|it| use_store(it, Ownership::Foreign).misses_marker = true, &[Id::RemoteStoreForeign], "remote status"),
    (|it| keeper_of_clone(it).kept_bytes = 0, &[], ""),
    (|it| keeper_of_clone(it).kept_bytes = 1, &[Id::RemoteObjectsKept], "remote status"),
    // The report is from before an operator's claim.
    (|it| keeper(it).kept_bytes = 1, &[], ""),
    (|it| keeper(it).misses_marker = true, &[Id::RemoteMarkerMissing], "remote status"),
    (
        // None of the nodes has registered with the URL.
        |it| {
            keeper(it).sees_marker = true;
            configure_orders(it, "remote.storage.enable", "true");
        },
        &[Id::RemoteMarkerMissing; 3],
        "remote status",
    ),
    (|it| fail_requests(it, MINUTE_MS), &[], ""),
    (block_uploads_by_outage, &[Id::RemoteStoreFailing], "remote status"),
    (
        |it| {
            tier_orders(it);
            damage_object_of_orders(it);
        },
        &[Id::RemoteObjectDamaged],
        "remote check --data orders",
    ),
    // A broker still remembers the damage after tiering has been switched off.
    (damage_object_of_orders, &[], ""),
    (|it| keeper(it).waiting_leaders = delayed(1, Some("why")), &[Id::RemoteLeaderWaiting], "remote status"),
    (|it| keeper(it).waiting_followers = delayed(1, Some("why")), &[Id::RemoteFollowerWaiting], "remote status"),
    (|it| keeper(it).uploads = delayed(4, Some("why")), &[], ""),
    (|it| keeper(it).uploads = delayed(5, Some("why")), &[Id::RemoteUploadBlocked], "remote status"),
    (|it| keeper(it).uploads = delayed(14, None), &[], ""),
    (|it| keeper(it).uploads = delayed(15, None), &[Id::RemoteUploadLagging], "remote status"),
    (|it| keeper(it).backup_age_ms = Some(15 * MINUTE_MS), &[], ""),
    (|it| keeper(it).backup_age_ms = Some(16 * MINUTE_MS), &[Id::RemoteBackupOld], "remote status"),
    (|it| keeper(it).backup_error = Some("too large".into()), &[Id::RemoteBackupOld], "remote status"),
    (hold_back_offsets, &[Id::RemoteBackupOld], "remote status"),
    (
        // Offsets are normally this old if the rounds are that rare.
        |it| {
            hold_back_offsets(it);
            keeper(it).check_interval_ms = 15 * MINUTE_MS;
        },
        &[],
        "",
    ),
];

#[test]
fn a_tenant_sees_that_its_uploads_are_blocked_but_not_the_error() {
    let findings = diagnose_after(|state| {
        block_uploads_by_outage(state);
        state.focus = state.image.topics().named("orders").map(|topic| topic.id);
    });
    assert!(format!("{findings:?}").contains("bucket"), "{findings:?}");
    let visible: Vec<Finding> =
        findings.into_iter().filter_map(|finding| finding.restrict(&|kind, _| kind == ResourceType::Topic)).collect();
    assert_eq!(visible.iter().map(|finding| finding.id).collect::<Vec<_>>(), [Id::RemoteUploadBlocked]);
    assert!(!format!("{visible:?}").contains("bucket"), "{visible:?}");
}

#[test]
fn a_waiting_leader_has_a_way_out_without_the_store() {
    let hint = diagnose_after(|it| keeper(it).waiting_leaders = delayed(1, Some("why"))).remove(0).hint.unwrap();
    assert!(hint.contains("tiering off") && hint.contains("dohle remote claim --accept-loss"), "{hint}");
}

#[test]
fn each_fault_causes_exactly_its_findings() {
    for (number, (fault, ids, command)) in CASES.iter().chain(REMOTE_CASES).enumerate() {
        let findings = diagnose_after(*fault);
        let found: Vec<Id> = findings.iter().map(|finding| finding.id).collect();
        assert_eq!(found, *ids, "case {number}: {findings:#?}");
        let Some(last) = findings.last() else { continue };
        assert_eq!(last.command, Some(format!("dohle {command}")), "case {number}");
    }
}

#[test]
fn nearly_full_metadata_gets_twice_the_limit() {
    let mut state = with_nodes(1);
    add_topic(&mut state, "solo", vec![on(&[1])]);
    let size = state.image.size() as u64;
    report(&mut state, 1).max_metadata_bytes = Some(2 * size);
    assert_eq!(diagnose(&state), []);
    report(&mut state, 1).max_metadata_bytes = Some(size + 1);
    let command = format!("dohle config set dohle.metadata.max.bytes={}", 2 * (size + 1));
    assert_eq!(diagnose(&state).pop().map(|it| (it.id, it.command)), Some((Id::MetadataNearlyFull, Some(command))));
}

#[test]
fn a_recovery_waits_for_the_other_survivors() {
    let mut state = with_nodes(5);
    wipe(&mut state, &[3, 4, 5]);
    report(&mut state, 1).applied_index = 9;
    let hint = diagnose(&state).remove(0).hint.unwrap();
    assert!(hint.contains("run `dohle quorum recover --data-dir '/var/my data' --wait-for 2` on node 1"), "{hint}");
    assert!(hint.contains("restart all others, including nodes 3, 4, 5"), "{hint}");
}

#[test]
fn the_suggested_replication_factor_removes_no_replica() {
    let mut state = with_nodes(4);
    add_topic(&mut state, "mixed", vec![on(&[1]), on(&[2, 1, 3, 4])]);
    assert_eq!(diagnose(&state)[0].command.as_deref(), Some("dohle topic set-replication-factor mixed 4"));
}

#[test]
fn every_effect_of_an_absent_node_names_the_repair() {
    let mut state = with_nodes(3);
    add_sick(&mut state, |it| it.isr = ReplicaSet(0b011));
    let mut offline = on(&[3]);
    offline.state.leader = None;
    add_topic(&mut state, "solo", vec![offline]);
    fence(&mut state);
    state.quorum.voters[2].problem = Some("the node is down".into());
    let first_hint = |state: &ClusterState| diagnose(state).remove(0).hint;
    assert_eq!(first_hint(&state).unwrap(), "read the log of node 3. This finding follows from node_down");

    silence(&mut state);
    let findings = diagnose(&state);
    let ids: Vec<Id> = findings.iter().map(|finding| finding.id).collect();
    assert_eq!(ids, [Id::NoLeader, Id::VoterUnavailable, Id::NodeDown, Id::UnderReplicated]);
    for effect in findings.iter().filter(|finding| finding.id != Id::NodeDown) {
        assert_eq!(effect.hint.as_deref(), Some("start node 3. This finding follows from node_down"));
    }

    apply(&mut state, &MetadataRecord::NodeRemoved { node: NodeId(3) });
    assert_eq!(first_hint(&state).unwrap(), "start or restart node 3. This finding follows from node_missing");
    assert_eq!(diagnose(&state).iter().filter(|finding| finding.id == Id::NodeMissing).count(), 1);

    state.focus = state.image.topics().named("solo").map(|topic| topic.id);
    assert_eq!(first_hint(&state), None, "a tenant should not learn the state of a node");
}

#[test]
fn advice_about_the_layout_waits_for_repairs() {
    let faults: [Fault; 4] = [fence, silence, |it| it.quorum.leader = None, start_move];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut state = with_nodes(3);
        add_topic(&mut state, "solo", vec![on(&[1])]);
        fault(&mut state);
        assert!(diagnose(&state).iter().all(|finding| finding.id != Id::OneReplica), "fault {number}");
    }
}

#[test]
fn the_minimum_share_of_free_space_is_a_setting() {
    let is_found = |state: &ClusterState| diagnose(state).iter().any(|finding| finding.id == Id::DiskNearlyFull);
    let cases: [(u64, u64, u64, bool); 6] = [
        (2, 2, 0, false),
        (2, 1, 0, true),
        (2, 5, GIB, false),
        (2, 4, GIB, true),
        (60, 50, 0, true),
        (0, 0, GIB, false),
    ];
    for (minimum, free, growth, expected) in cases {
        let mut state = with_nodes(3);
        report(&mut state, 3).min_free_percent = minimum;
        fill_data_dir(&mut state, free * GIB);
        disk(&mut state).free_bytes = free * GIB;
        disk(&mut state).growth_bytes_per_second = growth;
        assert_eq!(is_found(&state), expected, "{free}% free with a minimum of {minimum}%");
    }

    // The cluster's value replaces the startup value, and the node's own value replaces both.
    let mut state = with_nodes(3);
    disk(&mut state).free_bytes = 5 * GIB;
    for (scope, value, expected) in [(ConfigScope::Cluster, "0", false), (ConfigScope::Node(NodeId(3)), "6", true)] {
        let key = "dohle.findings.disk.min.free.percent".into();
        apply(&mut state, &MetadataRecord::ConfigSet { scope, key, value: value.into() });
        assert_eq!(is_found(&state), expected, "{value}");
    }
}

#[test]
fn a_filling_disk_states_when_it_is_full() {
    let sentence = "The disk of /a on node 3 has 20% of its space left. At the recent rate, it is full in 3 hours.";
    assert_eq!(diagnose_after(fill_quickly)[0].sentence, sentence);

    let findings = diagnose_after(|it| {
        disk(it).free_bytes = 1;
        disk(it).growth_bytes_per_second = GIB;
    });
    assert!(findings[0].sentence.ends_with("it is full in less than a minute."), "{findings:?}");
}

#[test]
fn an_unclean_election_states_when_its_finding_ends() {
    let findings = diagnose_after(|it| {
        let election = UncleanElection { topic: "orders".into(), time_ms: 60_000, ..Default::default() };
        report(it, 1).unclean_elections.push(election);
    });
    assert!(findings[0].hint.as_ref().unwrap().contains("ends by itself at 1970-01-01T00:16:00"), "{findings:?}");
}

#[test]
fn an_election_has_compared_all_logs_if_one_node_has_seen_that() {
    let warns_of_loss = |topic_id: &str, leader_epoch| {
        let mut state = with_nodes(3);
        add_topic(&mut state, "solo", vec![on(&[3])]);
        let missed = UncleanElection { topic: "solo".into(), topic_id: "a".into(), ..Default::default() };
        let seen =
            UncleanElection { has_compared_all: true, topic_id: topic_id.into(), leader_epoch, ..missed.clone() };
        report(&mut state, 1).unclean_elections.push(missed);
        report(&mut state, 2).unclean_elections.push(seen);
        let finding = diagnose(&state).into_iter().find(|finding| finding.id == Id::UncleanElection).unwrap();
        finding.sentence.contains("may have lost committed records")
    };
    assert!(!warns_of_loss("a", 0), "both nodes report the same election");
    assert!(warns_of_loss("a", 1) && warns_of_loss("b", 0), "another election should prove nothing");
}

#[test]
fn a_node_that_started_without_the_only_log_is_named_with_its_directories() {
    let mut state = with_nodes(3);
    let mut solo = on(&[3]);
    solo.state = PartitionState { elr: ReplicaSet(0b1), ..Default::default() };
    let missing = LogReport { leader_epoch: solo.state.leader_epoch, state: LogState::Missing, end: None };
    add_topic(&mut state, "solo", vec![solo]);
    let topic = state.image.topics().named("solo").unwrap().id;
    let log_reports = Arc::new(LogReports::from([((topic, PartitionIndex(0)), missing)]));
    apply(&mut state, &MetadataRecord::NodeLogReports { node: NodeId(3), log_reports });

    let finding = diagnose(&state).remove(0);
    let directory = ("log directory", "/a on node 3".to_owned());
    assert!(finding.sentence.ends_with("The log was not there when node 3 started."), "{finding:?}");
    assert!(finding.evidence.contains(&directory), "{finding:?}");
    let hint = finding.hint.unwrap();
    assert!(hint.starts_with("first check that all of the node's volumes are mounted"), "{hint}");
    assert!(hint.contains("`dohle node can-stop 3`. Then stop the node, move the contents"), "{hint}");

    state.focus = Some(topic);
    assert!(!diagnose(&state)[0].evidence.contains(&directory), "a tenant should not learn the paths of a node");
}

#[test]
fn a_removed_node_does_not_hide_the_advice_about_missing_logs() {
    let mut state = with_nodes(3);
    let mut pair = on(&[2, 3]);
    pair.state = PartitionState { elr: ReplicaSet(0b11), ..Default::default() };
    let missing = LogReport { leader_epoch: pair.state.leader_epoch, state: LogState::Missing, end: None };
    add_topic(&mut state, "pair", vec![pair]);
    let topic = state.image.topics().named("pair").unwrap().id;
    let log_reports = Arc::new(LogReports::from([((topic, PartitionIndex(0)), missing)]));
    apply(&mut state, &MetadataRecord::NodeLogReports { node: NodeId(2), log_reports });
    fence(&mut state);
    apply(&mut state, &MetadataRecord::NodeRemoved { node: NodeId(3) });

    let hint = diagnose(&state).remove(0).hint.unwrap();
    assert!(hint.starts_with("start or restart node 3. This finding follows from node_missing. If that"), "{hint}");
    assert!(hint.contains("volumes are mounted") && hint.contains("dohle partition elect --unclean"), "{hint}");

    // Without a running replica, an unclean election would fail.
    apply(&mut state, &MetadataRecord::NodeFenced { node: NodeId(2), epoch: EPOCH });
    apply(&mut state, &MetadataRecord::NodeRemoved { node: NodeId(2) });
    let hint = diagnose(&state).remove(0).hint.unwrap();
    assert_eq!(hint, "start or restart nodes 2, 3. This finding follows from node_missing");
}

#[test]
fn advice_is_given_only_if_its_command_would_help() {
    let mut single = with_nodes(1);
    add_topic(&mut single, "solo", vec![on(&[1]); 4]);
    assert_eq!(diagnose(&single), []);

    // A cordoned broker cannot take the second replica.
    add_node(&mut single, 2);
    apply(&mut single, &MetadataRecord::NodeCordoned { node: NodeId(2), is_cordoned: true });
    assert!(diagnose(&single).iter().all(|finding| finding.id != Id::OneReplica));

    // The plan is empty here, as it is if the racks allow no better spread.
    let mut skewed = with_nodes(3);
    add_topic(&mut skewed, "hot", vec![on(&[1, 2, 3]); 6]);
    assert_eq!(diagnose(&skewed), []);
}

#[test]
fn a_focus_hides_the_partitions_of_other_topics() {
    let mut state = with_nodes(3);
    let mut behind = on(&[1, 2, 3]);
    behind.state.isr = ReplicaSet(0b011);
    add_topic(&mut state, "hidden", vec![behind.clone()]);
    add_topic(&mut state, "mine", vec![behind]);
    state.focus = state.image.topics().named("mine").map(|topic| topic.id);
    let findings = diagnose(&state);
    assert_eq!((findings.len(), findings[0].count), (1, Some(1)));
    assert_eq!(findings[0].resource, Resource::Topic("mine".into()));
    assert!(!format!("{findings:?}").contains("hidden"), "{findings:?}");
}

#[test]
fn a_list_has_a_limit_for_each_id() {
    let mut state = with_nodes(2);
    (0..MAX_EXPLAINED_CAUSES + 5).for_each(|number| add_topic(&mut state, &format!("t{number}"), vec![on(&[1])]));
    let messages = to_messages(&diagnose(&state));
    assert_eq!(messages.len(), MAX_EXPLAINED_CAUSES + 1);
    assert_eq!(messages[MAX_EXPLAINED_CAUSES].sentence, "This list omits 5 more of this kind.");
}

#[test]
fn a_name_cannot_inject_anything_into_a_command() {
    let command = |name: &str| {
        let finding = Finding::new(Id::NodeDown, Resource::Group(name.to_owned()), String::new());
        finding.with_named_command(&["explain"], &[name]).command
    };
    assert_eq!(command("a'; $(b)").as_deref(), Some(r"dohle explain 'a'\''; $(b)'"));
    for name in ["", "a\nb", "a\\", "a`b", "\u{1b}[2J", "a\u{202e}b"] {
        assert_eq!(command(name), None, "{name:?}");
    }
}

#[test]
fn every_id_is_documented_and_advice_blocks_nothing() {
    let page = include_str!("../../../docs/findings.md");
    for id in Id::ALL {
        let blocks = if id.blocks_wait() { "Yes" } else { "No" };
        let row = format!("| `{}` | {} | {blocks} |", id.name(), id.severity().name());
        assert!(page.contains(&row), "docs/findings.md lacks the row {row}");
        assert!(!id.blocks_wait() || id.severity() != Severity::Advice, "{id:?} is only advice");
    }
}

#[test]
fn a_replica_that_is_behind_names_the_throttle_of_another_partitions_move() {
    let findings = diagnose_after(|state| {
        add_sick(state, |it| it.isr = ReplicaSet(0b011));
        let mut moving = on(&[1, 2, 3]);
        moving.state.isr = ReplicaSet(0b011);
        moving.state.adding = ReplicaSet(0b100);
        moving.state.throttle = std::num::NonZeroU64::new(700);
        add_topic(state, "moving", vec![moving]);
    });
    let behind = findings.iter().find(|finding| finding.id == Id::UnderReplicated).unwrap();
    let expected = ("throttle of rebuilds", "700 bytes per second".to_owned());
    assert!(behind.evidence.contains(&expected), "{:?}", behind.evidence);
    let source = ("throttle set by", "the move of moving-0".to_owned());
    assert!(behind.evidence.contains(&source), "{:?}", behind.evidence);
}

#[test]
fn a_stuck_move_names_the_throttle_that_it_keeps_in_force() {
    let findings = diagnose_after(|state| {
        let mut moving = on(&[1, 2, 3]);
        moving.state.isr = ReplicaSet(0b011);
        moving.state.adding = ReplicaSet(0b100);
        moving.state.offline = ReplicaSet(0b100);
        moving.state.throttle = std::num::NonZeroU64::new(700);
        add_topic(state, "moving", vec![moving]);
    });
    let stuck = findings.iter().find(|finding| finding.id == Id::MoveStuck).unwrap();
    let expected = ("throttle of rebuilds", "700 bytes per second".to_owned());
    assert!(stuck.evidence.contains(&expected), "{:?}", stuck.evidence);
}
