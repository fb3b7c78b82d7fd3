//! Runs random sequences of commands and checks that the controller's invariants hold.

use super::script::Args;
use super::security;
use super::world::{CLUSTER, World, registration, text_id};
use crate::base::ids::{
    BrokerEpoch, DirectoryId, IncarnationId, LeaderEpoch, LogState, NodeId, PartitionEpoch, PartitionIndex, TopicId,
};
use crate::base::ledger::{Ledger, Owner};
use crate::base::rng::Rng;
use crate::controller::*;
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::{BootKind, LogReport};
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;
use std::sync::Arc;

const NODES: i32 = 6;
const STEPS: usize = 1_500;

#[test]
fn invariants_hold_for_random_commands() {
    let (mut elections, mut unclean, mut reassigned, mut isr_changes, mut rejected) = (0, 0, 0, 0, 0);
    let (mut restored, mut purged, mut from_elr) = (0, 0, 0);
    for seed in 0..36 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut world = World::with_nodes(NODES);
        world.step_ms = 3_000; // short enough that some leader candidates count as recently registered

        // Only every second seed tests restores. That needs frequent deletions, which cut most reassignments short.
        let has_grace_period = seed % 2 == 1;
        world.defaults.delete_grace_ms = if has_grace_period { 30 * world.step_ms } else { 0 };
        let mut restarts = 0;
        for step in 0..STEPS {
            world.caller = Owner::new(["", "User:ada", "User:bob"][step % 3]);

            // A node that is fenced while others have lost their sessions may take them into the ELR with it.
            world.disconnected = (1..=NODES).map(NodeId).filter(|_| rng.one_in(12)).collect();
            let command = command(&mut rng, &world, &mut restarts);
            let (_, reply) = world.run(&command);
            assert_eq!(*world.image.owners().ledger(), recount(&world.image), "after {command:?}");
            send_due_reports(&mut rng, &mut world);
            rejected += usize::from(reply.is_err());
            isr_changes += usize::from(matches!(command, Command::AlterPartitions(_)) && reply.is_ok());
        }
        elections += world.invariants.elections;
        from_elr += world.invariants.intact_elr_elections;
        unclean += world.invariants.unclean_elections;
        reassigned += world.invariants.reassignments;
        restored += world.invariants.elections_after_restore;
        purged += world.invariants.purges;
    }
    println!("{elections} elections ({unclean} unclean), {isr_changes} ISR changes, {rejected} commands rejected");
    println!("{reassigned} reassignments completed, {restored} elections after a restore, {purged} topics purged");
    let has_coverage = elections > 2_000 && unclean > 20 && isr_changes > 1_000 && reassigned > 50;
    assert!(has_coverage, "too few elections, ISR changes or reassignments were tested");
    assert!(from_elr > 50, "only {from_elr} intact ELR members were elected");
    assert!(restored > 30 && purged > 50, "too few restores or purges were tested");
}

/// Computes the ledger of the metadata's size from the image's contents. The image must have no ACLs, users or quotas.
fn recount(image: &Image) -> Ledger {
    let mut ledger = Ledger::new("metadata_bytes");
    let deleted = image.restorable().iter().map(|it| it.topic.id);
    for scope in image.topics().iter().map(|topic| topic.id).chain(deleted).map(ConfigScope::Topic) {
        let owner = image.owners().of(&scope);
        ledger.add(&owner, (image.size_of(&scope).unwrap() + owner.as_str().len()) as u64);
    }
    for (key, value) in image.configs().entries(&ConfigScope::Cluster) {
        ledger.add(&Owner::CLUSTER, (128 + key.len() + value.len()) as u64);
    }
    ledger
}

/// The test world checks after each command that a snapshot reproduces the image and its hash.
#[test]
fn snapshots_match_after_random_security_commands() {
    let mut rng = Rng::new(1);
    let mut world = World::with_nodes(1);
    let mut records = 0;
    for _ in 0..STEPS {
        let (name, number) = (name(&mut rng), rng.below(3));
        let line = match rng.below(7) {
            0 | 1 => format!("acls ALLOW,User:{number},*,READ,TOPIC,{},{name}", rng.choose(&["LITERAL", "PREFIXED"])),
            2 => format!("delete-acls TOPIC,{},{name},User:{number}", rng.choose(&["LITERAL", "MATCH", "-"])),
            3 | 4 => format!("user {name} {}={}", rng.choose(&[256, 512]), rng.choose(&["a/4096", "b/4096", "-"])),
            _ => format!("quota user={name} producer_byte_rate={}", rng.choose(&["1", "2", "-"])),
        };
        let words: Vec<&str> = line.split(' ').collect();
        records += world.run(&security::command(words[0], &Args::parse(&words[1..])).unwrap()).0.len();
    }
    assert!(records > STEPS / 3, "only {records} records were written");
}

fn command(rng: &mut Rng, world: &World, restarts: &mut usize) -> Command {
    let node = NodeId(1 + rng.below(NODES as usize) as i32);
    let epoch = world.epoch(node);
    let awaits_readmission = world.image.nodes().get(node).is_some_and(|it| it.awaits_readmission);
    match rng.below(105) {
        0..14 => Command::Fence(Fence { node, epoch }),
        14..28 => register(rng, world, node, restarts),
        28..44 => Command::Unfence(Unfence { node, epoch, applied: world.index }),
        44..48 => Command::ShutDown { node, epoch },
        48..51 if awaits_readmission => Command::Readmit { node },
        50 if node == NodeId(1) => Command::Retire { node },
        48..51 => Command::Drain { node, draining: rng.one_in(2) },
        51..52 => Command::Remove { node, must_be_empty: false },
        71..74 => {
            let full = vec!["/log".to_owned(); rng.below(2)];
            Command::ReportLogDirs(ReportLogDirs { node, epoch, full, failed: Vec::new() })
        }
        52..56 => create(rng),
        56..57 => delete(rng),
        57..58 => grow(rng),
        58..60 => elect(rng),
        60..64 => configure(rng),
        64..65 => Command::AllocateProducerIds { node, epoch },
        65..66 => Command::AllocateNodeId { directory: DirectoryId(text_id(&format!("disk-{}", rng.below(20)))) },
        66..67 => Command::Activate { node },
        67..71 => report_health(rng, world, node),
        74..80 => reassign(rng, world),
        80..85 => report_logs(rng, world, node),
        // Without a grace period there is nothing to restore or purge, so these steps advance reassignments instead.
        85..88 if world.defaults.delete_grace_ms == 0 => reassign(rng, world),
        88..92 if world.defaults.delete_grace_ms == 0 => alter(rng, world),
        85..88 => restore(rng, world).dry_run_if(rng.one_in(8)),
        88..89 => Command::PurgeTopics { topics: (0..=rng.below(2)).map(|_| deleted_topic(rng, world)).collect() },
        89..90 => Command::PurgeExpiredTopics,
        90..92 => delete(rng),
        92..93 => Command::CancelReplacement { topic: deleted_topic(rng, world) },
        _ => alter(rng, world),
    }
}

/// Returns the id of a topic that can be restored, or sometimes that of an existing or unknown topic.
fn deleted_topic(rng: &mut Rng, world: &World) -> TopicId {
    let deleted: Vec<_> = world.image.restorable().iter().map(|it| it.topic.id).collect();
    if !deleted.is_empty() && !rng.one_in(5) {
        return rng.choose(&deleted);
    }
    world.image.topics().named(&name(rng)).map_or(TopicId(text_id("no-such-topic")), |topic| topic.id)
}

/// Restores a topic, also if the removal of a node has taken the last complete copy of a partition.
fn restore(rng: &mut Rng, world: &World) -> Command {
    let topic = deleted_topic(rng, world);
    let lost = world.image.restorable().get(topic).map(|it| it.lost_partitions(world.image.nodes()));
    let accepted_losses = lost.unwrap_or_default();
    Command::RestoreTopic { topic, name: None, replaced: None, accepted_losses, may_promote: false, condition: None }
}

/// Lets some of the nodes report whose reports an election is waiting for. The others stay silent a little longer, so
/// that other commands arrive in between.
fn send_due_reports(rng: &mut Rng, world: &mut World) {
    for node in (1..=NODES).map(NodeId) {
        if owes_report(world, node) && rng.one_in(2) {
            let command = report_logs(rng, world, node);
            world.run_ok(command);
        }
    }
}

fn owes_report(world: &World, id: NodeId) -> bool {
    let Some(node) = world.image.nodes().get(id) else { return false };
    world.image.topics().hosted_by(id).any(|(topic, index, partition)| {
        let reported_epoch = node.log_reports.get(&(topic.id, index)).map(|report| report.leader_epoch);
        partition.state.leader.is_none() && reported_epoch != Some(partition.state.leader_epoch)
    })
}

/// Generates a truthful report from the model of the node's logs.
fn report_logs(rng: &mut Rng, world: &World, node: NodeId) -> Command {
    let leaderless = world.image.topics().hosted_by(node).filter(|(_, _, partition)| partition.state.leader.is_none());
    let log_reports = leaderless.map(|(topic, index, partition)| {
        let key = (topic.id, index);
        let leader_epoch = partition.state.leader_epoch;
        let log = world.invariants.log(key, node);
        let is_healthy = ReplicaHealth::recorded(partition, node) == ReplicaHealth::Online;
        if is_healthy || rng.one_in(2) {
            (key, LogReport { leader_epoch, state: log.state, end: log.end })
        } else {
            (key, LogReport { leader_epoch, state: LogState::Unreadable, end: None })
        }
    });
    Command::ReportLogs { node, epoch: world.epoch(node), log_reports: Arc::new(log_reports.collect()) }
}

/// Generates a registration for a restarted node, occasionally with a new disk.
fn register(rng: &mut Rng, world: &World, node: NodeId, restarts: &mut usize) -> Command {
    *restarts += 1;
    let mut registration = registration(node.0);
    registration.incarnation = IncarnationId(text_id(&format!("run-{restarts}")));
    registration.boot = rng.choose(&[BootKind::Clean, BootKind::ProcessCrash, BootKind::MachineCrash]);
    if rng.one_in(12) {
        registration.directories = vec![DirectoryId(text_id(&format!("new-{restarts}")))];
    }
    let stale = rng.one_in(20);
    let previous_epoch = Some(if stale { BrokerEpoch(0) } else { world.epoch(node) });
    Command::Register(Register { cluster: CLUSTER, node, previous_epoch, registration })
}

/// Generates a command that changes the health of some of a node's replicas. It also names an unknown replica.
fn report_health(rng: &mut Rng, world: &World, node: NodeId) -> Command {
    let hosted = world.image.topics().hosted_by(node).map(|(topic, index, _)| (topic.id, index));
    let mut replicas: Vec<_> = hosted.filter(|_| rng.one_in(2)).collect();
    replicas.push((TopicId(text_id("no-such-topic")), PartitionIndex(0)));
    let health = rng.choose(&[ReplicaHealth::Online, ReplicaHealth::Impaired, ReplicaHealth::Offline]);
    Command::ReportHealth(ReportHealth { node, epoch: world.epoch(node), health, replicas })
}

fn name(rng: &mut Rng) -> String {
    ["orders", "payments", "clicks", "logs"][rng.below(4)].to_owned()
}

fn create(rng: &mut Rng) -> Command {
    let configs = match rng.below(3) {
        0 => vec![("min.insync.replicas".to_owned(), "2".to_owned())],
        1 => vec![("durability".to_owned(), "fsync".to_owned())],
        _ => vec![],
    };
    let (name, partitions) = (name(rng), 1 + rng.below(4) as i32);
    let topic =
        NewTopic { name, partitions, replication_factor: 1 + rng.below(4) as i16, assignments: vec![], configs };
    Command::CreateTopics(CreateTopics { topics: vec![topic] })
}

fn delete(rng: &mut Rng) -> Command {
    Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Name(name(rng))] }).dry_run_if(rng.one_in(4))
}

fn grow(rng: &mut Rng) -> Command {
    let topic = NewPartitions { name: name(rng), count: 2 + rng.below(5) as i32, assignments: None };
    Command::CreatePartitions(CreatePartitions { topics: vec![topic] })
}

/// Generates a request that replaces one replica, moves a partition to random nodes, or cancels a reassignment.
fn reassign(rng: &mut Rng, world: &World) -> Command {
    let Some((topic, partition, it)) = any_partition(rng, world) else { return create(rng) };
    let mut nodes: Vec<NodeId> = match rng.below(4) {
        0 => (1..=NODES).map(NodeId).filter(|_| rng.one_in(2)).collect(),
        _ => it.original_replicas().collect(),
    };
    // Prefer an active node, because a replica on a fenced one cannot catch up.
    let candidates = [(); 3].map(|()| NodeId(1 + rng.below(NODES as usize) as i32));
    let active = candidates.into_iter().find(|node| world.image.nodes().is_active(*node) && !nodes.contains(node));
    let other = active.unwrap_or(candidates[0]);
    if !nodes.is_empty() && !nodes.contains(&other) {
        let slot = rng.below(nodes.len());
        nodes[slot] = other;
    }
    let topic = world.image.topics().get(topic).map_or_else(String::new, |topic| topic.name.to_string());
    let change = Reassignment { topic, partition, replicas: (!rng.one_in(5)).then_some(nodes) };
    let throttle = std::num::NonZeroU64::new(other.0 as u64 % 3);
    let partitions = vec![change];
    Command::AlterReassignments(AlterReassignments { partitions, keeps_replication_factor: false, throttle })
}

fn any_partition<'a>(rng: &mut Rng, world: &'a World) -> Option<(TopicId, PartitionIndex, &'a Partition)> {
    let of_topic = |topic: &'a Topic| topic.partitions().map(|(index, partition)| (topic.id, index, partition));
    let partitions: Vec<_> = world.image.topics().iter().flat_map(of_topic).collect();
    (!partitions.is_empty()).then(|| rng.choose(&partitions))
}

fn elect(rng: &mut Rng) -> Command {
    let kind = if rng.one_in(3) { ElectionKind::Unclean } else { ElectionKind::Preferred };
    Command::ElectLeaders(ElectLeaders { kind, partitions: None })
}

fn configure(rng: &mut Rng) -> Command {
    let target = if rng.one_in(3) { ConfigTarget::Cluster } else { ConfigTarget::Topic(name(rng)) };
    let (key, values) = match rng.below(6) {
        0 => ("unclean.leader.election.enable", ["true", "false", "false", "false"]),
        1 | 2 => ("durability", ["fsync", "replicated", "fsync", "interval"]),
        _ => ("min.insync.replicas", ["1", "2", "3", "4"]),
    };
    let operation =
        if rng.one_in(4) { ConfigOperation::Delete } else { ConfigOperation::Set(rng.choose(&values).to_owned()) };
    let resource = ConfigAlteration { target, operations: vec![(key.to_owned(), operation)], replace_all: false };
    Command::AlterConfigs(AlterConfigs { resources: vec![resource] })
}

/// Generates an ISR change, sometimes with stale epochs or inactive members.
fn alter(rng: &mut Rng, world: &World) -> Command {
    let Some((topic, partition, it)) = any_partition(rng, world) else { return create(rng) };
    let leader = it.state.leader.unwrap_or(it.replicas[0]);
    let mut is_included = |node| world.image.nodes().is_active(node) && !rng.one_in(3) || rng.one_in(20);
    let members = it.replicas.iter().filter(|node| **node == leader || is_included(**node));
    let isr = members.map(|node| IsrMember { node: *node, epoch: world.epoch(*node) });
    let isr: Vec<IsrMember> = isr.collect();
    let lag = i32::from(rng.one_in(10));
    let recovery = if rng.one_in(4) { it.state.recovery } else { Default::default() };
    let change = AlterPartition {
        topic,
        partition,
        leader_epoch: LeaderEpoch(it.state.leader_epoch.0 - i32::from(rng.one_in(20))),
        partition_epoch: PartitionEpoch(it.state.partition_epoch.0 - lag),
        isr,
        recovery,
        flushed: rng.one_in(2),
    };
    Command::AlterPartitions(AlterPartitions { leader, epoch: world.epoch(leader), partitions: vec![change] })
}

#[test]
fn the_same_input_gives_the_same_decisions() {
    let run = |seed| {
        let (mut rng, mut world, mut restarts) = (Rng::new(seed), World::with_nodes(NODES), 0);
        for _ in 0..300 {
            let command = command(&mut rng, &world, &mut restarts);
            let _outcome = world.run(&command);
        }
        (world.index, world.image.hash())
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).1, run(8).1);
}
