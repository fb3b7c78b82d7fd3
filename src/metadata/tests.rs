//! Tests for applying, encoding and decoding metadata records, and for rejecting invalid ones.

use super::acls::{Acl, Effect, Operation, PatternType, ResourceType};
use super::codec::{self, MalformedRecord, MetadataError};
use super::configs::{ConfigName, ConfigScope, ConfigValue};
use super::features::TEST_FEATURE;
use super::nodes::{BootKind, LogReport, LogReports, Registration};
use super::partitions::{LeaderRecovery, Partition, PartitionState, ReplicaSet};
use super::quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaValue};
use super::record::{Activation, FeatureLevel, MetadataHeader, PartitionChange, Receipt, RecordOrigin};
use super::saved_start::{SavedStart, SavedStarts, TieringPhase};
use super::security::{AclVersion, SecurityStage};
use super::users::{ScramCredential, ScramMechanism};
use super::{Delta, Image, MetadataBatch, MetadataRecord, StateHash, snapshot};
use crate::base::clock::WallMillis;
use crate::base::ids::{
    BrokerEpoch, ClusterId, CommandId, ControllerEpoch, DirectoryId, LeaderEpoch, LogEnd, LogState, MetadataIndex,
    NodeId, Offset, PartitionEpoch, PartitionIndex, ProducerId, TopicId, Uuid,
};
use crate::base::ledger::Owner;
use crate::grpc::metadata as proto;
use prost::Message;
use std::sync::Arc;

const ORDERS: TopicId = TopicId(Uuid([7; 16]));
const TRACES: TopicId = TopicId(Uuid([8; 16]));

fn registration(number: u8) -> Box<Registration> {
    let rack = (number == 2).then(|| "cellar".into());
    Box::new(Registration { boot: BootKind::ProcessCrash, rack, ..Registration::example(number) })
}

fn partition(replicas: &[i32], leader: i32) -> Partition {
    let (isr, leader) = (ReplicaSet::first(replicas.len()), Some(NodeId(leader)));
    let state = PartitionState { isr, leader, ..PartitionState::default() };
    Partition { replicas: replicas.iter().map(|node| NodeId(*node)).collect(), state }
}

fn one_change(partition: i32, state: PartitionState) -> MetadataRecord {
    let changes = vec![PartitionChange { partition: PartitionIndex(partition), state }];
    MetadataRecord::PartitionsChanged { topic: ORDERS, changes }
}

fn config_set(scope: ConfigScope, key: &str, value: &str) -> MetadataRecord {
    MetadataRecord::ConfigSet { scope, key: ConfigName::new(key).unwrap(), value: ConfigValue::new(value).unwrap() }
}

#[test]
fn a_snapshot_is_split_by_bytes() {
    let small = config_set(ConfigScope::Cluster, "small", "1");
    let large = config_set(ConfigScope::Cluster, "large", &"1".repeat(6_000));
    let records = [vec![small; 100], vec![large; 5]].concat();
    let chunks: Vec<_> = codec::encode_chunks(records.iter().cloned(), 10_000).collect();
    let last_flags: Vec<bool> = chunks.iter().map(|(_, is_last)| *is_last).collect();
    assert_eq!(last_flags, [false, false, true]);
    let decoded = chunks.into_iter().flat_map(|(chunk, _)| codec::decode_chunk(MetadataIndex(1), chunk).unwrap());
    assert_eq!(decoded.collect::<Vec<_>>(), records);
}

fn partitions_created(topic: TopicId, first: i32, partitions: Vec<Partition>) -> MetadataRecord {
    MetadataRecord::PartitionsCreated { topic, first: PartitionIndex(first), partitions }
}

/// Returns a short sequence of valid records of many types.
fn history() -> Vec<MetadataRecord> {
    [cluster_history(), security_history(), topic_history()].concat()
}

fn node(number: i32) -> (NodeId, BrokerEpoch) {
    (NodeId(number), BrokerEpoch(i64::from(number) * 10))
}

fn cluster_history() -> Vec<MetadataRecord> {
    let mut records = vec![
        MetadataRecord::ClusterCreated { cluster: ClusterId(Uuid([9; 16])) },
        MetadataRecord::FeatureLevelSet { level: FeatureLevel::MAX },
        MetadataRecord::ControllerActivated { node: NodeId(1), epoch: ControllerEpoch(2), activation: Activation(1) },
        MetadataRecord::FeatureSet { feature: "transaction.version", level: 1 },
        MetadataRecord::FeatureSet { feature: "group.version", level: 0 },
        MetadataRecord::FeatureSet { feature: "group.version", level: 1 },
        MetadataRecord::ConfigSet { scope: ConfigScope::Cluster, key: "min.insync.replicas".into(), value: "2".into() },
    ];
    for number in 1..=4 {
        let (node, epoch) = node(number);
        let directory = DirectoryId(Uuid([number as u8; 16]));
        records.push(MetadataRecord::NodeIdAllocated { node, directory });
        let (at, registration) = (WallMillis(number.into()), registration(number as u8));
        records.push(MetadataRecord::NodeRegistered { node, epoch, at, registration });
        records.push(MetadataRecord::NodeUnfenced { node, epoch });
    }
    let ((leaving, leaving_epoch), (removed, removed_epoch)) = (node(3), node(4));
    records.extend([
        MetadataRecord::NodeFenced { node: removed, epoch: removed_epoch },
        MetadataRecord::NodeReadmission { node: removed, is_awaited: true },
        MetadataRecord::NodeRemoved { node: removed },
        MetadataRecord::NodeDraining { node: NodeId(2), draining: true },
        MetadataRecord::NodeDiskSize { node: leaving, bytes: 1 << 40 },
        MetadataRecord::NodeCordoned { node: leaving, is_cordoned: true },
        MetadataRecord::NodeSchemaRegistry { node: leaving, is_enabled: true },
        MetadataRecord::NodeSchemaRegistry { node: NodeId(2), is_enabled: true },
        MetadataRecord::NodeLogReports { node: NodeId(2), log_reports: Arc::new(log_reports()) },
        MetadataRecord::NodeSavedStarts { node: NodeId(2), saved_starts: Arc::new(saved_starts()) },
        MetadataRecord::TopicTombstones { topics: vec![TopicId(Uuid([0xee; 16]))] },
        MetadataRecord::NodeLogDirs {
            node: leaving,
            epoch: leaving_epoch,
            full: vec!["/a".into()],
            failed: vec!["/b".into()],
        },
        config_set(ConfigScope::Node(NodeId(1)), "log.cleaner.threads", "2"),
        MetadataRecord::ConfigUnset { scope: ConfigScope::Node(NodeId(1)), key: "log.cleaner.threads".into() },
        config_set(ConfigScope::Group("g".into()), "share.renew.acknowledge.enable", "false"),
        MetadataRecord::ProducerIdsAllocated { node: leaving, epoch: leaving_epoch, next: ProducerId(1000) },
        MetadataRecord::SchemaIdsSkipped { token: 7 },
        MetadataRecord::NodeShuttingDown { node: leaving, epoch: leaving_epoch },
    ]);
    records
}

/// Returns a report of each log state, with and without an end.
fn log_reports() -> LogReports {
    let end = LogEnd { epoch: LeaderEpoch(1), offset: Offset(40) };
    let reports = LogState::ALL.into_iter().flat_map(|state| {
        [None, Some(LogEnd::EMPTY), Some(end)].map(|end| LogReport { leader_epoch: LeaderEpoch(2), state, end })
    });
    (0..).map(|index| (ORDERS, PartitionIndex(index))).zip(reports).collect()
}

fn saved_starts() -> SavedStarts {
    let outdated_before = MetadataIndex(5);
    let start = |tiering| SavedStart { leader_epoch: LeaderEpoch(1), offset: Offset(7), tiering, outdated_before };
    let starts = [TieringPhase::Active, TieringPhase::Ended].map(start);
    (0..).map(|index| (ORDERS, PartitionIndex(index))).zip(starts).collect()
}

fn acl(name: &str) -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Prefixed,
        name: name.into(),
        principal: "User:ada".into(),
        host: "*".into(),
        operation: Operation::Read,
        effect: Effect::Deny,
    }
}

fn credential_changed(mechanism: ScramMechanism, salt: Option<u8>) -> MetadataRecord {
    let new = |salt| ScramCredential { salt: vec![salt], iterations: 4096, stored_key: vec![1], server_key: vec![2] };
    MetadataRecord::CredentialChanged { user: "ada".into(), mechanism, credential: salt.map(new) }
}

fn quota_changed(client_id: Option<QuotaName>, value: Option<f64>) -> MetadataRecord {
    let entity = QuotaEntity { user: Some(QuotaName::Named("ada".into())), client_id, ip: None };
    MetadataRecord::QuotaChanged { entity, kind: QuotaKind::RequestPercentage, value: value.map(QuotaValue) }
}

fn security_history() -> Vec<MetadataRecord> {
    vec![
        MetadataRecord::AclCreated { acl: acl("a") },
        MetadataRecord::AclCreated { acl: acl("b") },
        MetadataRecord::AclDeleted { acl: acl("a") },
        credential_changed(ScramMechanism::Sha512, Some(1)),
        credential_changed(ScramMechanism::Sha256, Some(2)),
        credential_changed(ScramMechanism::Sha512, Some(3)),
        credential_changed(ScramMechanism::Sha256, None),
        quota_changed(None, Some(1.0)),
        quota_changed(Some(QuotaName::Default), Some(2.0)),
        quota_changed(Some(QuotaName::Default), Some(2.5)),
        quota_changed(None, None),
        MetadataRecord::SecurityStageSet { stage: SecurityStage::Audit },
    ]
}

fn topic_history() -> Vec<MetadataRecord> {
    let shrunk = PartitionState {
        isr: ReplicaSet(0b10),
        elr: ReplicaSet(0b001),
        offline: ReplicaSet(0b100),
        impaired: ReplicaSet(0b010),
        leader: Some(NodeId(2)),
        leader_epoch: LeaderEpoch(1),
        partition_epoch: PartitionEpoch(1),
        recovery: LeaderRecovery::Recovering,
        unclean_epoch: Some(LeaderEpoch(1)),
        flushed: ReplicaSet(0b001),
        ..PartitionState::default()
    };
    let leaderless = PartitionState {
        elr: ReplicaSet(0b111),
        leader_epoch: LeaderEpoch(2),
        partition_epoch: PartitionEpoch(2),
        unclean_epoch: Some(LeaderEpoch(1)),
        last_known_leader: Some(NodeId(2)),
        awaits_recovery: true,
        adopted_end: Some(LogEnd { epoch: LeaderEpoch(0), offset: Offset(12) }),
        ..PartitionState::default()
    };
    let mut moving = partition(&[3, 1, 2], 1);
    moving.state.partition_epoch = PartitionEpoch(1);
    moving.state.throttle = std::num::NonZeroU64::new(50_000_000);
    (moving.state.adding, moving.state.removing) = (ReplicaSet(0b001), ReplicaSet(0b100));
    let three = |count| (0..count).map(|index| partition(&[1, 2, 3], index % 3 + 1)).collect();
    vec![
        MetadataRecord::TopicCreated { topic: ORDERS, name: "orders.eu".into() },
        partitions_created(ORDERS, 0, three(130)),
        partitions_created(ORDERS, 130, vec![partition(&[1], 1)]),
        one_change(0, shrunk),
        one_change(0, leaderless),
        MetadataRecord::PartitionsReassigned { topic: ORDERS, partitions: vec![(PartitionIndex(130), moving)] },
        MetadataRecord::TopicCreated { topic: TRACES, name: "traces".into() },
        MetadataRecord::ForeignEpochsSet {
            topic: TRACES,
            epochs: super::foreign_epochs::ForeignEpochs::default().with(LeaderEpoch(0)..LeaderEpoch(3)),
        },
        config_set(ConfigScope::Topic(TRACES), "retention.ms", "1000"),
        MetadataRecord::TopicDeleted { topic: TRACES },
        config_set(ConfigScope::Topic(ORDERS), "durability", "fsync"),
    ]
}

fn batch(image: &Image, records: Vec<MetadataRecord>) -> MetadataBatch {
    let origin = RecordOrigin {
        principal: "User:ada".into(),
        owner: Owner::new("User:ada"),
        api: "CreateTopics".into(),
        client_id: "cli".into(),
        address: "10.0.0.7".into(),
        reason: "a test".into(),
        record_count: 3,
        acl_version: Some(AclVersion(0)),
        detection_ms: Some(0),
        election_ms: Some(12),
        receipt: Some(Box::new(Receipt { command: CommandId(Uuid([9; 16])), reply: Some("a reply".into()) })),
    };
    let header = MetadataHeader {
        controller_epoch: ControllerEpoch(2),
        sequence: 5,
        wall: WallMillis(1_700_000_000_000),
        state_hash: image.hash(),
        feature_level: FeatureLevel(1),
        origins: vec![origin],
    };
    MetadataBatch { header, records }
}

fn image() -> Image {
    let mut image = Image::default();
    image.apply_batch(MetadataIndex(7), &batch(&image, history())).expect("the batch should apply");
    image
}

#[test]
fn records_round_trip_through_the_codec() {
    let batch = batch(&Image::default(), history());
    assert_eq!(codec::decode(MetadataIndex(7), codec::encode(&batch)), Ok(batch.clone()));
    let chunk = codec::encode_chunk(&batch.records);
    assert_eq!(codec::decode_chunk(MetadataIndex(7), chunk), Ok(batch.records));
}

#[test]
fn image_round_trips_through_a_snapshot() {
    let image = image();
    let rebuilt = snapshot::rebuild(image.applied(), image.hash(), snapshot::records(&image)).unwrap();
    assert_eq!(rebuilt, image);
    assert_eq!(rebuilt.nodes().next_id(), NodeId(5), "a removed node's id must not be reused");
    assert_eq!(Delta::between(&image, &rebuilt), Delta::default());
}

#[test]
fn corrupt_snapshot_is_rejected() {
    let (image, at) = (image(), MetadataIndex(9));
    let rebuild = |records| snapshot::rebuild(at, image.hash(), records);
    let records: Vec<MetadataRecord> = snapshot::records(&image).collect();
    let found = Image::default().hash();
    let error = MetadataError::DamagedSnapshot { at, expected: image.hash(), found };
    assert_eq!(rebuild(Vec::new()), Err(error));
    let twice = rebuild([&records[..1], &records].concat());
    let is_rejected = matches!(twice, Err(MetadataError::InvalidRecord { reason: "the cluster already exists", .. }));
    assert!(is_rejected, "{twice:?}");
}

#[test]
fn hash_does_not_depend_on_history() {
    let before = image();
    let mut after = before.clone();
    let epoch = before.nodes().get(NodeId(1)).expect("node 1 should be registered").epoch;
    let full = |dirs: &[&str]| {
        let full = dirs.iter().map(|dir| (*dir).to_owned()).collect();
        MetadataRecord::NodeLogDirs { node: NodeId(1), epoch, full, failed: Vec::new() }
    };
    for record in [
        MetadataRecord::TopicCreated { topic: TRACES, name: "traces".into() },
        partitions_created(TRACES, 0, vec![partition(&[1, 2], 1)]),
        config_set(ConfigScope::Topic(TRACES), "retention.ms", "1"),
        MetadataRecord::NodeDraining { node: NodeId(1), draining: true },
        full(&["/a"]),
        full(&["/a", "/b"]),
    ] {
        let hash = after.hash();
        after.apply(MetadataIndex(8), &record);
        assert_ne!(after.hash(), hash, "{record:?} did not change the hash");
    }
    after.apply(MetadataIndex(8), &MetadataRecord::TopicDeleted { topic: TRACES });
    after.apply(MetadataIndex(8), &MetadataRecord::NodeDraining { node: NodeId(1), draining: false });
    after.apply(MetadataIndex(8), &full(&[]));
    assert_eq!(after.past_names().last_holder("traces"), Some(TRACES));
    assert_eq!(Image { past_names: before.past_names().clone(), ..after }, before);
}

#[test]
fn security_record_changes_the_hash_and_replaces_only_its_own_part() {
    let before = image();
    for (record, expected) in [
        (MetadataRecord::AclCreated { acl: acl("c") }, [true, false, false]),
        (MetadataRecord::AclDeleted { acl: acl("b") }, [true, false, false]),
        (credential_changed(ScramMechanism::Sha512, Some(4)), [false, true, false]),
        (quota_changed(Some(QuotaName::Default), Some(3.0)), [false, false, true]),
        (MetadataRecord::SecurityStageSet { stage: SecurityStage::Locked }, [false; 3]),
    ] {
        let mut after = before.clone();
        let delta = after.apply_batch(MetadataIndex(8), &batch(&before, vec![record.clone()])).unwrap();
        assert_ne!(after.hash(), before.hash(), "{record:?}");
        assert_eq!(delta, Delta::between(&before, &after), "{record:?}");
        assert_eq!([delta.acls, delta.users, delta.quotas], expected, "{record:?}");
        let is_shared = [
            Arc::ptr_eq(before.acls(), after.acls()),
            Arc::ptr_eq(before.users(), after.users()),
            Arc::ptr_eq(before.quotas(), after.quotas()),
        ];
        assert_eq!(is_shared.map(|is_shared| !is_shared), expected, "{record:?}");
    }
}

#[test]
fn invalid_security_records_are_rejected() {
    for (record, reason) in [
        (MetadataRecord::AclCreated { acl: acl("b") }, "the ACL already exists"),
        (MetadataRecord::AclDeleted { acl: acl("a") }, "no such ACL"),
        (credential_changed(ScramMechanism::Sha256, None), "no such credential"),
        (quota_changed(None, None), "no such quota"),
        (quota_changed(None, Some(f64::NAN)), "the quota is not a positive number"),
        (MetadataRecord::SecurityStageSet { stage: SecurityStage::Open }, "the security stage did not increase"),
    ] {
        assert_eq!(image().try_apply(&record), Err(reason));
    }
}

#[test]
fn a_record_is_rejected_below_its_feature_level() {
    let record = MetadataRecord::FeatureSet { feature: TEST_FEATURE.name, level: 0 };
    let mut image = image();
    assert_eq!(image.try_apply(&record), Err("the record requires a higher feature level than the cluster has"));
    assert_eq!(image.try_apply(&MetadataRecord::FeatureLevelSet { level: FeatureLevel::TEST }), Ok(()));
    assert_eq!(image.try_apply(&record), Ok(()));
}

#[test]
fn batch_with_wrong_state_hash_is_rejected() {
    let mut image = image();
    let mut batch = batch(&image, vec![]);
    batch.header.state_hash = StateHash(1);
    let found = image.hash();
    let error = MetadataError::Diverged { at: MetadataIndex(8), expected: StateHash(1), found };
    assert_eq!(image.apply_batch(MetadataIndex(8), &batch), Err(error));
}

#[test]
fn entry_from_newer_version_is_rejected_with_its_position() {
    let mut message = proto::Batch { feature_level: 99, ..proto::Batch::default() };
    let error = codec::decode(MetadataIndex(8), message.encode_to_vec().into());
    assert_eq!(error, Err(MetadataError::TooNew { at: MetadataIndex(8), level: FeatureLevel(99) }));

    message.feature_level = 1;
    let known = proto::metadata_record::MetadataRecord::NodeRemoved(proto::NodeRemoved { node_id: 1 });
    message.records = vec![proto::MetadataRecord { metadata_record: Some(known) }];
    let mut bytes = message.encode_to_vec();
    bytes.extend([0x52, 0x03, 0xfa, 0x3e, 0x00]); // appends a record of unknown type: field 1007, an empty message
    let error = codec::decode(MetadataIndex(8), bytes.into());
    let reason = MalformedRecord::UnknownKind;
    assert_eq!(error, Err(MetadataError::Malformed { at: MetadataIndex(8), position: 1, reason }));
}

#[test]
fn decoding_corrupt_bytes_does_not_panic() {
    let bytes = codec::encode(&batch(&Image::default(), history()));
    for end in 0..bytes.len() {
        let _ = codec::decode(MetadataIndex(8), bytes.slice(..end));
    }
    for index in 0..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[index] ^= 0x15;
        let _ = codec::decode(MetadataIndex(8), damaged.into());
    }
}

#[test]
fn columns_of_unequal_length_are_rejected() {
    let states = proto::PartitionStates { isr: vec![1], ..proto::PartitionStates::default() };
    let topic_id = ORDERS.0.0.to_vec().into();
    let changed = proto::PartitionsChanged { topic_id, partitions: vec![0, 1], states: Some(states) };
    let record = proto::MetadataRecord {
        metadata_record: Some(proto::metadata_record::MetadataRecord::PartitionsChanged(changed)),
    };
    let chunk = proto::ImageChunk { records: vec![record] }.encode_to_vec();
    let reason = MalformedRecord::Column("states.isr");
    let error = MetadataError::Malformed { at: MetadataIndex(8), position: 0, reason };
    assert_eq!(codec::decode_chunk(MetadataIndex(8), chunk.into()), Err(error));
}

#[test]
fn ten_thousand_leader_changes_fit_in_100_kb() {
    let changes = (0..10_000).map(|index| PartitionChange {
        partition: PartitionIndex(index),
        state: PartitionState {
            isr: ReplicaSet(0b110),
            leader: Some(NodeId(2)),
            leader_epoch: LeaderEpoch(200),
            partition_epoch: PartitionEpoch(300),
            ..PartitionState::default()
        },
    });
    let record = MetadataRecord::PartitionsChanged { topic: ORDERS, changes: changes.collect() };
    let bytes = codec::encode_chunk(&[record]).len();
    assert!(bytes < 100_000, "{bytes} bytes");
}

#[test]
fn invalid_records_are_rejected() {
    let image = image();
    let changed = |change: fn(&mut PartitionState)| {
        let mut state = partition(&[1, 2, 3], 2).state;
        state.partition_epoch = PartitionEpoch(1);
        change(&mut state);
        one_change(1, state)
    };
    assert_eq!(image.clone().try_apply(&changed(|_| ())), Ok(()));
    let (node, epoch) = (NodeId(1), BrokerEpoch(10));
    for (record, reason) in [
        (changed(|it| it.partition_epoch = PartitionEpoch(2)), "the partition epoch did not increase by one"),
        (changed(|it| it.leader_epoch = LeaderEpoch(1)), "unexpected leader epoch"),
        (changed(|it| it.leader = Some(NodeId(3))), "unexpected leader epoch"),
        (changed(|it| it.isr = ReplicaSet(0b101)), "the leader is not in the ISR"),
        (changed(|it| it.isr = ReplicaSet(0b1111)), "an ISR or ELR member is not a replica"),
        (changed(|it| it.elr = ReplicaSet(0b001)), "a replica is both in the ISR and in the ELR"),
        (changed(|it| it.offline = ReplicaSet(0b001)), "an offline replica is in the ISR"),
        (changed(|it| it.impaired = ReplicaSet(0b1000)), "invalid set of impaired replicas"),
        (changed(|it| it.awaits_recovery = true), "a partition that awaits a recovery has a leader"),
        (MetadataRecord::ClusterCreated { cluster: ClusterId::default() }, "the cluster already exists"),
        (MetadataRecord::NodeUnfenced { node, epoch }, "invalid node state transition"),
        (MetadataRecord::NodeFenced { node, epoch: BrokerEpoch(9) }, "the broker epoch does not match"),
        (
            MetadataRecord::NodeRegistered { node, epoch, at: WallMillis(0), registration: registration(1) },
            "the node has a newer registration",
        ),
        (MetadataRecord::NodeRemoved { node }, "cannot remove an unfenced node"),
        (MetadataRecord::TopicDeleted { topic: TRACES }, "no such topic"),
        (MetadataRecord::TopicCreated { topic: TRACES, name: "orders_eu".into() }, "the topic name is already in use"),
    ] {
        assert_eq!(image.clone().try_apply(&record), Err(reason), "{record:?}");
    }
}

#[test]
fn topics_are_indexed_by_id_name_and_node() {
    let image = image();
    let topics = image.topics();
    assert_eq!(topics.named("orders.eu").map(|topic| topic.id), Some(ORDERS));
    assert_eq!(topics.named("orders_eu"), None);
    assert_eq!(topics.find_colliding("orders_eu").map(|topic| topic.id), Some(ORDERS));
    assert_eq!(topics.hosted_by(NodeId(1)).count(), 131);
    assert_eq!(topics.hosted_by(NodeId(3)).count(), 131, "partition 130 was reassigned to node 3");
    assert_eq!(topics.get(ORDERS).map(|topic| topic.partition_count()), Some(131));
    assert_eq!(image.configs().min_insync_replicas(ORDERS), Some(2));
    assert!(image.configs().commits_are_flushed(ORDERS));
}

#[test]
fn delta_contains_only_the_changes() {
    let old = image();
    let mut new = old.clone();
    let state = PartitionState { partition_epoch: PartitionEpoch(1), ..partition(&[1, 2, 3], 2).state };
    let records = vec![
        one_change(1, state),
        MetadataRecord::NodeDraining { node: NodeId(1), draining: true },
        MetadataRecord::ConfigUnset { scope: ConfigScope::Topic(ORDERS), key: "durability".into() },
        MetadataRecord::TopicCreated { topic: TRACES, name: "traces".into() },
        partitions_created(TRACES, 0, vec![partition(&[1], 1)]),
    ];
    let delta = new.apply_batch(MetadataIndex(8), &batch(&old, records)).expect("the batch should apply");
    assert_eq!(delta, Delta::between(&old, &new));
    assert_eq!(delta.nodes.into_iter().collect::<Vec<_>>(), [NodeId(1)]);
    assert_eq!(delta.topics.keys().collect::<Vec<_>>(), [&ORDERS, &TRACES]);
    assert_eq!(delta.topics[&ORDERS].partitions.iter().collect::<Vec<_>>(), [&PartitionIndex(1)]);
    assert_eq!(Delta::between(&new, &old).topics[&TRACES].partitions.len(), 0);
    assert!(Delta::between(&new, &old).topics[&TRACES].deleted);
}
