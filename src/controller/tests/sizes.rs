//! Tests of the limits on the size of a command and on the size of all metadata.

use std::sync::Arc;

use super::security::{acl, credential};
use super::world::{World, registration};
use crate::base::ids::{LeaderEpoch, LogEnd, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::controller::*;
use crate::metadata::acls::AclFilter;
use crate::metadata::limits::MAX_STRING_BYTES;
use crate::metadata::nodes::{StrayTopic, Strays};
use crate::metadata::users::{ScramCredential, ScramMechanism};

fn create_topic(name: &str) -> Command {
    let topic = NewTopic { name: name.to_owned(), partitions: 3, replication_factor: 2, ..NewTopic::default() };
    Command::CreateTopics(CreateTopics { topics: vec![topic] })
}

fn set_config(target: ConfigTarget, key: &str, value: &str) -> Command {
    Command::AlterConfigs(AlterConfigs::new(target, vec![(key.to_owned(), ConfigOperation::Set(value.to_owned()))]))
}

fn set_password(user: &str, password: &str) -> Command {
    let mechanism = ScramMechanism::VALUES[0];
    let salt = password.as_bytes().to_vec();
    let credentials = vec![(mechanism, Some(ScramCredential { salt, ..credential(mechanism, password, 4096) }))];
    Command::AlterUsers(AlterUsers { users: vec![UserAlteration { name: user.to_owned(), credentials }] })
}

fn create_acl(effect: &str) -> Command {
    Command::CreateAcls(CreateAcls { acls: vec![acl(&format!("{effect},User:ada,*,READ,TOPIC,LITERAL,orders"))] })
}

fn orders() -> ConfigTarget {
    ConfigTarget::Topic("orders".to_owned())
}

fn delete_orders(world: &mut World) -> TopicId {
    let id = world.image.topics().named("orders").unwrap().id;
    world.run_ok(Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Id(id)] }));
    id
}

#[test]
fn a_command_with_a_long_string_or_too_many_bytes_is_rejected() {
    let code = |command: Command| command.check_size().err().map(|rejection| rejection.code);
    let longest = "1".repeat(MAX_STRING_BYTES);
    let too_long = "1".repeat(MAX_STRING_BYTES + 1);
    assert_eq!(code(set_config(orders(), "retention.ms", &longest)), None);
    assert_eq!(code(set_config(orders(), "retention.ms", &too_long)), Some(RejectionCode::InvalidConfig));
    assert_eq!(code(create_topic(&too_long).dry_run_if(true)), Some(RejectionCode::InvalidRequest));
    let topics = vec![TopicNameOrId::Name(longest); 400];
    assert_eq!(code(Command::DeleteTopics(DeleteTopics { topics })), Some(RejectionCode::PolicyViolation));
}

fn create_topics(name: &str, count: usize) -> Command {
    let topic = NewTopic { name: name.to_owned(), ..NewTopic::default() };
    Command::CreateTopics(CreateTopics { topics: vec![topic; count] })
}

fn elect_leaders(topic: &str, count: i32) -> Command {
    let partitions = (0..count).map(|index| (topic.to_owned(), PartitionIndex(index))).collect();
    Command::ElectLeaders(ElectLeaders { kind: ElectionKind::Preferred, partitions: Some(partitions) })
}

#[test]
fn a_command_whose_reply_might_not_fit_in_a_message_is_rejected() {
    let code = |command: Command| command.check_size().err().map(|rejection| rejection.code);
    assert_eq!(code(create_topics(&"?".repeat(40), 200_000)), Some(RejectionCode::PolicyViolation));
    assert_eq!(code(elect_leaders("t", 1_000_000)), Some(RejectionCode::PolicyViolation));
    // The error for a principal without a colon quotes it with escapes.
    let mut escaped = acl("ALLOW,User:ada,*,READ,TOPIC,LITERAL,orders");
    escaped.principal = "\u{1}".repeat(1_000).into();
    let acls = vec![escaped; 10_000];
    assert_eq!(code(Command::CreateAcls(CreateAcls { acls })), Some(RejectionCode::PolicyViolation));
}

#[test]
fn large_requests_of_administrators_pass() {
    let name = "t".repeat(64);
    let acls = vec![acl(&format!("ALLOW,User:{name},*,READ,TOPIC,LITERAL,{name}")); 10_000];
    let replicas = Some(vec![NodeId(1), NodeId(2), NodeId(3)]);
    let partitions = vec![Reassignment { topic: name.clone(), partition: PartitionIndex(0), replicas }; 100_000];
    let commands = [
        create_topics(&"t".repeat(249), 10_000),
        Command::CreateAcls(CreateAcls { acls }),
        elect_leaders(&name, 100_000),
        Command::AlterReassignments(AlterReassignments { partitions, keeps_replication_factor: true, throttle: None }),
    ];
    for command in commands {
        assert_eq!(command.check_size(), Ok(()));
    }
}

#[test]
fn full_metadata_does_not_refuse_to_adopt_strays() {
    let mut world = World::with_nodes(1);
    world.defaults.max_metadata_bytes = 1;
    let node = NodeId(1);
    let topic = TopicId(Uuid([7; 16]));
    let end = LogEnd { epoch: LeaderEpoch(1), offset: Offset(5) };
    let partitions = [(PartitionIndex(0), end)].into();
    let stray = StrayTopic { name: "orders".to_owned(), bytes: 1, partitions, ..StrayTopic::default() };
    let strays = Arc::new(Strays::from([(topic, stray)]));
    let epoch = world.epoch(node);
    world.run_ok(Command::ReportStrays { node, epoch, strays });
    let adoption =
        AdoptStrays { topic, name: None, configs: Vec::new(), allow_deleted_records: false, partitions: Some(1) };
    world.run_ok(Command::AdoptStrays(adoption));
    assert!(world.image.topics().get(topic).is_some());
}

#[test]
fn the_size_returns_to_zero_when_everything_is_removed() {
    let mut world = World::with_nodes(2);
    world.defaults.delete_grace_ms = 3_600_000;
    world.run_ok(create_topic("orders"));
    world.run_ok(set_config(orders(), "retention.ms", "1000"));
    world.run_ok(set_config(orders(), "retention.ms", "5"));
    let size = world.image.size();
    let topic = delete_orders(&mut world);
    assert_eq!(world.image.size(), size, "a topic that can be restored still counts");
    world.run_ok(Command::PurgeTopics { topics: vec![topic] });
    world.run_ok(create_acl("ALLOW"));
    world.run_ok(Command::DeleteAcls(DeleteAcls { filters: vec![AclFilter::default()] }));
    assert_eq!(world.image.size(), 0);
}

#[test]
fn full_metadata_refuses_growth_but_not_failovers_revocations_or_deletions() {
    let mut world = World::with_nodes(2);
    world.defaults.delete_grace_ms = 3_600_000;
    world.run_ok(create_topic("orders"));
    world.run_ok(set_password("ada", "a"));
    world.defaults.max_metadata_bytes = 1;

    let growing = [
        create_topic("more"),
        create_topic("more").dry_run_if(true),
        set_config(orders(), "retention.ms", "1000"),
        set_config(orders(), "durability", &format!("fsync{}", " ".repeat(100))),
        set_password("bob", "b"),
        create_acl("ALLOW"),
    ];
    for command in growing {
        let (records, reply) = world.run(&command);
        assert_eq!(reply.unwrap_err().code, RejectionCode::PolicyViolation, "{command:?}");
        assert!(records.is_empty());
    }

    let essential = [
        create_topic("__consumer_offsets"),
        create_acl("DENY"),
        set_password("ada", "a longer password"),
        set_config(orders(), "unclean.leader.election.enable", "true"),
        Command::Drain { node: NodeId(2), draining: true },
    ];
    for command in essential {
        let (records, reply) = world.run(&command);
        assert!(reply.is_ok() && !records.is_empty(), "{command:?}: {reply:?}");
    }
    world.join(registration(3), None);
    world.fence(1);
    let topic = delete_orders(&mut world);
    world.run_ok(Command::RestoreTopic {
        topic,
        name: None,
        replaced: None,
        accepted_losses: Vec::new(),
        may_promote: false,
        condition: None,
    });
}

#[test]
fn deletions_purge_only_what_the_same_principal_has_deleted() {
    let mut world = World::with_nodes(2);
    world.defaults.delete_grace_ms = 3_600_000;
    world.caller = Owner::new("User:ada");
    world.run_ok(create_topic("orders"));
    let orders = delete_orders(&mut world);

    world.caller = Owner::new("User:mallory");
    for count in [1, 1_000] {
        let names = (0..count).map(|number| format!("t{number}"));
        let topics =
            names.clone().map(|name| NewTopic { name, partitions: 1, replication_factor: 1, ..NewTopic::default() });
        world.run_ok(Command::CreateTopics(CreateTopics { topics: topics.collect() }));
        world.run_ok(Command::DeleteTopics(DeleteTopics { topics: names.map(TopicNameOrId::Name).collect() }));
    }
    assert_eq!(world.image.restorable().iter().count(), 1_001);
    assert!(world.image.restorable().get(orders).is_some());

    // A recovery drops the deleted topics, and their charges with them.
    world.recover(&[]);
    assert_eq!(metadata_usage(&world.image, usize::MAX), []);
}
