//! Tests that commands and replies survive encoding and decoding, and that malformed messages are rejected.

use super::*;
use crate::base::clock::WallMillis;
use crate::base::ids::{IncarnationId, LogEnd, LogState, Offset};
use crate::config::Roles;
use crate::config::listener::Protocol;
use crate::controller::tests::security::{acl, credential};
use crate::controller::{
    AlterQuotas, AlterUsers, CreateAcls, CreateCluster, DeleteAcls, Fence, QuotaAlteration, SetSecurityStage,
    UserAlteration,
};
use crate::metadata::acls::{AclFilter, PatternFilter};
use crate::metadata::nodes::{BootKind, BrokerEndpoint, LogReport, LogReports, Registration};
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaValue};
use crate::metadata::record::FeatureLevel;
use crate::metadata::saved_start::{SavedStart, SavedStarts};
use crate::metadata::security::SecurityStage;
use crate::metadata::users::ScramMechanism::{Sha256, Sha512};

const TOPIC: TopicId = TopicId(Uuid([7; 16]));

fn registration() -> Registration {
    let listener =
        |name: &str, protocol| BrokerEndpoint { name: name.to_owned(), host: "h".to_owned(), port: 9092, protocol };
    Registration {
        incarnation: IncarnationId(Uuid([1; 16])),
        directories: vec![DirectoryId(Uuid([2; 16])), DirectoryId(Uuid([3; 16]))],
        boot: BootKind::ProcessCrash,
        roles: Roles { controller: true, broker: true },
        listeners: vec![listener("PLAINTEXT", Protocol::Plaintext), listener("TLS", Protocol::SaslSsl)],
        peer_address: "h:9093".to_owned(),
        admin_address: "h:9094".to_owned(),
        rack: Some("r".to_owned()),
        version: "1".to_owned(),
        max_feature_level: FeatureLevel(1),
        has_remote_store: true,
        directory_created_at: Some(WallMillis(5)),
        remembered_brokers: vec![NodeId(4)],
    }
}

fn reassignments() -> Command {
    let reassigned = |replicas| Reassignment { topic: "a".to_owned(), partition: PartitionIndex(1), replicas };
    let partitions = vec![reassigned(None), reassigned(Some(vec![NodeId(1), NodeId(3)]))];
    let throttle = NonZeroU64::new(50_000_000);
    Command::AlterReassignments(AlterReassignments { partitions, keeps_replication_factor: true, throttle })
}

fn new_topic() -> NewTopic {
    NewTopic {
        name: "a".to_owned(),
        partitions: -1,
        replication_factor: -1,
        assignments: vec![(PartitionIndex(0), vec![NodeId(1), NodeId(2)])],
        configs: vec![("cleanup.policy".to_owned(), "compact".to_owned())],
    }
}

fn commands() -> Vec<Command> {
    let (node, epoch) = (NodeId(3), BrokerEpoch(17));
    let operations = [
        ConfigOperation::Set("1".to_owned()),
        ConfigOperation::Delete,
        ConfigOperation::Append("x".to_owned()),
        ConfigOperation::Subtract("y".to_owned()),
    ];
    let operations: Vec<_> = operations.into_iter().map(|operation| ("key".to_owned(), operation)).collect();
    let [topic, group] = [ConfigTarget::Topic("a".to_owned()), ConfigTarget::Group("g".to_owned())];
    let targets = [ConfigTarget::Cluster, ConfigTarget::Node(node), topic, group];
    let resources =
        targets.map(|target| ConfigAlteration { target, operations: operations.clone(), replace_all: true });
    let expand = |assignments| NewPartitions { name: "a".to_owned(), count: 5, assignments };
    let all = vec![(String::from("a"), PartitionIndex(2))];
    let deleted = vec![TopicNameOrId::Name("a".to_owned()), TopicNameOrId::Id(TOPIC)];
    let expanded = vec![expand(None), expand(Some(Vec::new())), expand(Some(vec![vec![NodeId(1)], Vec::new()]))];
    let updates = vec![FeatureUpdate { feature: "group.version".to_owned(), level: -1, is_downgrade: true }];
    vec![
        Command::AllocateNodeId { directory: DirectoryId(Uuid([9; 16])) },
        Command::Register(Register {
            cluster: ClusterId(Uuid([4; 16])),
            node,
            previous_epoch: Some(BrokerEpoch(0)),
            registration: registration(),
        }),
        Command::Unfence(Unfence { node, epoch, applied: MetadataIndex(18) }),
        Command::ShutDown { node, epoch },
        Command::Drain { node, draining: true },
        Command::RestoreTopic {
            topic: TopicId(Uuid([1; 16])),
            name: Some("orders".to_owned()),
            replaced: Some(TopicId(Uuid([2; 16]))),
            accepted_losses: vec![PartitionIndex(3)],
            may_promote: true,
            condition: Some(RestoreCondition::StillUnread { partitions: 4 }),
        },
        Command::CancelReplacement { topic: TopicId(Uuid([2; 16])) },
        Command::DropDeletedCopies { node, topics: vec![(TopicId(Uuid([1; 16])), vec![PartitionIndex(3)])] },
        Command::ReportDiskSize { node, epoch, bytes: 1 << 40 },
        Command::ReportCordoned { node, epoch, is_cordoned: true },
        Command::ReportSchemaRegistry { node, epoch, is_enabled: true },
        Command::ReportLogDirs(ReportLogDirs {
            node,
            epoch,
            full: vec!["/a".to_owned()],
            failed: vec!["/b".to_owned()],
        }),
        Command::Remove { node, must_be_empty: true },
        Command::Retire { node },
        Command::Readmit { node },
        Command::DryRun(Box::new(Command::Remove { node, must_be_empty: false })),
        Command::CreateTopics(CreateTopics { topics: vec![new_topic(), NewTopic::default()] }).dry_run_if(true),
        Command::DeleteTopics(DeleteTopics { topics: deleted }).dry_run_if(true),
        Command::CreatePartitions(CreatePartitions { topics: expanded }),
        Command::AlterPartitions(AlterPartitions {
            leader: node,
            epoch,
            partitions: vec![AlterPartition {
                topic: TOPIC,
                partition: PartitionIndex(1),
                leader_epoch: LeaderEpoch(5),
                partition_epoch: PartitionEpoch(6),
                isr: vec![IsrMember { node, epoch }],
                recovery: LeaderRecovery::Recovering,
                flushed: true,
            }],
        }),
        Command::ElectLeaders(ElectLeaders { kind: ElectionKind::Preferred, partitions: None }),
        Command::ElectLeaders(ElectLeaders { kind: ElectionKind::Unclean, partitions: Some(all) }),
        reassignments(),
        Command::AlterConfigs(AlterConfigs { resources: resources.into() }).dry_run_if(true),
        Command::UpdateFeatures(UpdateFeatures { updates }).dry_run_if(true),
        Command::AllocateProducerIds { node, epoch },
    ]
}

fn replica_reports() -> Vec<Command> {
    let (node, epoch) = (NodeId(3), BrokerEpoch(17));
    let other = TopicId(Uuid([8; 16]));
    let replicas = [(TOPIC, 0), (TOPIC, 2), (other, 1)].map(|(topic, index)| (topic, PartitionIndex(index)));
    let report_health = |health| Command::ReportHealth(ReportHealth { node, epoch, health, replicas: replicas.into() });
    let health_reports = [ReplicaHealth::Online, ReplicaHealth::Impaired, ReplicaHealth::Offline].map(report_health);

    let ends = [None, Some(LogEnd::EMPTY), Some(LogEnd { epoch: LeaderEpoch(1), offset: Offset(40) })];
    let report_logs = |state| {
        let reports = ends.map(|end| LogReport { leader_epoch: LeaderEpoch(2), state, end });
        let log_reports: LogReports = replicas.into_iter().zip(reports).collect();
        Command::ReportLogs { node, epoch, log_reports: log_reports.into() }
    };

    let saved_start = SavedStart::after_tiering(LeaderEpoch(1), Offset(7));
    let saved_starts = SavedStarts::from(replicas.map(|key| (key, saved_start))).into();
    let report_starts = Command::ReportSavedStarts { node, epoch, saved_starts };
    health_reports.into_iter().chain(LogState::ALL.map(report_logs)).chain([report_starts]).collect()
}

const ACL: &str = "DENY,User:ada,10.0.0.7,WRITE,GROUP,PREFIXED,orders";

fn security_commands() -> Vec<Command> {
    let matching = AclFilter { pattern: PatternFilter::Match, name: Some(String::new()), ..AclFilter::default() };
    let credentials = vec![(Sha256, None), (Sha512, Some(credential(Sha512, "salt", 4096)))];
    let entity = QuotaEntity {
        user: Some(QuotaName::Default),
        client_id: Some(QuotaName::Named("app".into())),
        ip: Some(QuotaName::Default),
    };
    let values = vec![(QuotaKind::RequestPercentage, Some(QuotaValue(0.5))), (QuotaKind::ProducerByteRate, None)];
    let admin_credentials = vec![(Sha256, credential(Sha256, "salt", 8192))];
    vec![
        Command::CreateAcls(CreateAcls { acls: vec![acl(ACL)] }),
        Command::DeleteAcls(DeleteAcls { filters: vec![AclFilter::default(), matching, AclFilter::from(&acl(ACL))] }),
        Command::AlterUsers(AlterUsers { users: vec![UserAlteration { name: "ada".to_owned(), credentials }] }),
        Command::AlterQuotas(AlterQuotas { entities: vec![QuotaAlteration { entity, values }] }).dry_run_if(true),
        Command::SetSecurityStage(SetSecurityStage { stage: SecurityStage::Audit, admin_credentials }),
    ]
}

fn replies() -> Vec<Result<Reply, Rejection>> {
    let error = Rejection { code: RejectionCode::PolicyViolation, message: "no".to_owned() };
    let outcomes: [Result<(), Rejection>; 2] = [Ok(()), Err(error.clone())];
    let shape = TopicSummary { id: TOPIC, partitions: 3, replication_factor: 2 };
    let state = PartitionState {
        isr: ReplicaSet(0b101),
        elr: ReplicaSet::EMPTY,
        offline: ReplicaSet(0b010),
        impaired: ReplicaSet(0b100),
        leader: Some(NodeId(0)),
        last_known_leader: Some(NodeId(2)),
        leader_epoch: LeaderEpoch(4),
        partition_epoch: PartitionEpoch(9),
        recovery: LeaderRecovery::Recovering,
        unclean_epoch: Some(LeaderEpoch(4)),
        adopted_end: None,
        awaits_recovery: false,
        flushed: ReplicaSet(0b100),
        adding: ReplicaSet(0b001),
        removing: ReplicaSet(0b010),
        throttle: None,
    };
    let partition = Partition { replicas: [NodeId(0), NodeId(1), NodeId(2)].into(), state };
    let altered = |outcome| AlteredPartition { topic: TOPIC, partition: PartitionIndex(1), outcome };
    let grown = |outcome| ExpandedTopic { name: "a".to_owned(), outcome };
    let elected = |outcome| PartitionOutcome { topic: "a".to_owned(), partition: PartitionIndex(1), outcome };
    let configured = |outcome| AlteredConfig { target: ConfigTarget::Topic("a".to_owned()), outcome };
    vec![
        Ok(Reply::Done),
        Ok(Reply::NodeId(NodeId(0))),
        Ok(Reply::Registered { epoch: BrokerEpoch(8) }),
        Ok(Reply::Unfenced(false)),
        Ok(Reply::ShuttingDown { still_leads: 3 }),
        Ok(Reply::CreatedTopics(vec![
            CreatedTopic { name: "a".to_owned(), outcome: Ok(shape) },
            CreatedTopic { name: "b".to_owned(), outcome: Err(error.clone()) },
        ])),
        Ok(Reply::DeletedTopics(vec![
            DeletedTopic { name: Some("a".to_owned()), id: Some(TOPIC), outcome: Ok(()) },
            DeletedTopic { name: None, id: None, outcome: Err(error.clone()) },
        ])),
        Ok(Reply::ExpandedTopics(outcomes.clone().map(grown).into())),
        Ok(Reply::AlteredPartitions(vec![altered(Ok(partition)), altered(Err(error.clone()))])),
        Ok(Reply::PartitionOutcomes(outcomes.clone().map(elected).into())),
        Ok(Reply::Outcomes(outcomes.to_vec())),
        Ok(Reply::DeletedAcls(vec![Ok(vec![acl(ACL)]), Ok(Vec::new()), Err(error.clone())])),
        Ok(Reply::AlteredConfigs(outcomes.map(configured).into())),
        Ok(Reply::ProducerIds(ProducerIdBlock { first: ProducerId(1000), len: 1000 })),
        Err(error),
    ]
}

#[test]
fn broker_commands_round_trip() {
    for command in [commands(), replica_reports(), security_commands()].concat() {
        let sent = encode_command(&command);
        assert!(sent.is_some(), "failed to encode {command:?}");
        assert_eq!(decode_command(sent), Ok(command));
    }
}

#[test]
fn debug_output_hides_credentials() {
    for command in security_commands() {
        let printed = format!("{command:?} {:?}", encode_command(&command));
        assert!(!printed.contains("salt") && !printed.contains("_key"), "{printed}");
    }
}

#[test]
fn internal_commands_have_no_encoding() {
    let (node, epoch) = (NodeId(1), BrokerEpoch(2));
    let create =
        CreateCluster { cluster: Default::default(), initial_voters: Vec::new(), configs: Vec::new(), security: None };
    for command in [Command::CreateCluster(create), Command::Activate { node }, Command::Fence(Fence { node, epoch })] {
        assert_eq!(encode_command(&command), None, "{command:?}");
    }
}

#[test]
fn replies_round_trip() {
    for reply in replies() {
        let sent = reply.as_ref().map_or_else(|error| Kind::Rejection(encode_rejection(error)), encode_reply);
        assert_eq!(decode_reply(Some(sent)), Ok(reply));
    }
}

#[test]
fn decoding_errors_name_the_invalid_field() {
    assert_eq!(decode_command(None), Err(MalformedRecord::UnknownKind));
    assert_eq!(decode_reply(None), Err(MalformedRecord::UnknownKind));
    let short = proto::AllocateNodeId { directory_id: Bytes::from_static(b"short") };
    assert_eq!(decode_command(Some(Request::AllocateNodeId(short))), Err(MalformedRecord::InvalidId("directory_id")));
    let unknown = proto::Rejection { code: 30_000, message: String::new() };
    assert_eq!(decode_reply(Some(Kind::Rejection(unknown))), Err(MalformedRecord::UnknownValue("refused.code")));
}

#[test]
fn a_restore_that_replaces_nothing_keeps_its_condition() {
    let condition = RestoreCondition::NoOtherHolder;
    assert_eq!(decode_restore_condition(encode_restore_condition(condition)), condition);
}
