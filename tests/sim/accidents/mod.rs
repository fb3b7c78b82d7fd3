//! Simulates a cluster under operator mistakes, lost disks, power loss and slow hardware, and checks that it recovers.
//!
//! A seed selects a scenario and its details: the cluster size, the victims, and the order in which nodes return.
//! Every scenario ends by reading back each acknowledged record.

mod compaction;
mod coordinators;
mod lost_replies;
mod lost_writes;
mod rolling_restart;
mod security;
pub mod test_cluster;
pub mod transactions;

use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::{NodeId, PartitionIndex, TopicId};
use dohle::client::ClientError;
use dohle::controller::{
    AdoptStrays, AlterReassignments, Command, ConfigTarget, CreatePartitions, CreateTopics, DeleteTopics, ElectLeaders,
    ElectionKind, NewPartitions, NewTopic, Reassignment, TopicNameOrId,
};
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::metadata::Image;
use dohle::metadata::configs::QUORUM_MEMBER;
use dohle::quorum::{Backup, StoredMetadata};
use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::hosts::{Host, NAMES, node_at};
use crate::runner::{Coverage, Report};
use crate::world::logs;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;
use test_cluster::{Outcome, TIMEOUT, TestCluster, VOTERS, partitions};

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 3;
/// The files that make up a node's identity and metadata.
const METADATA_FILES: [&str; 4] = ["metadata", "hard_state", "node.toml", "session.toml"];

type Scenario = fn(&mut TestCluster<'_>) -> Outcome;

const SCENARIOS: [(&str, Scenario); 32] = [
    ("a majority is wiped", majority_is_wiped),
    ("voters return after a recovery", voters_return_after_a_recovery),
    ("an old backup is restored", old_backup_is_restored),
    ("all metadata is lost", all_metadata_is_lost),
    ("the only seed is wiped", only_seed_is_wiped),
    ("all nodes lose power", all_nodes_lose_power),
    ("the hardware is slow", hardware_is_slow),
    ("a leader freezes", leader_freezes),
    ("directory operations hang", directory_operations_hang),
    ("many topics are created on a slow disk", many_topics_are_created_on_a_slow_disk),
    ("the voters are restored from old copies", voters_are_restored_from_old_copies),
    ("a broker is restored from an old copy", broker_is_restored_from_an_old_copy),
    ("a wiped voter returns over a slow link", wiped_voter_returns_over_a_slow_link),
    ("the controller dies while syncs take two seconds", controller_dies_while_syncs_take_two_seconds),
    ("a replaced controller is elected again", replaced_controller_is_elected_again),
    ("a follower loses records during a failover", lost_writes::follower_loses_records_during_a_failover),
    ("the power fails after an abort", lost_writes::power_fails_after_an_abort),
    ("a replaced coordinator sends a marker", coordinators::replaced_coordinator_sends_a_marker),
    ("a coordinator is cut off during a request", coordinators::coordinator_is_cut_off_during_a_request),
    ("a key is deleted while a replica is away", compaction::key_is_deleted_while_a_replica_is_away),
    ("a learner is cut off from the only voter", learner_is_cut_off_from_the_only_voter),
    ("a user competes with routine commands on slow disks", user_competes_with_routine_commands_on_slow_disks),
    ("a failover takes four writes to the Raft log", failover_takes_four_raft_writes),
    ("a rolling restart", rolling_restart::nodes_restart_as_soon_as_the_previous_one_has_caught_up),
    ("the controller dies before it replies", lost_replies::controller_dies_before_it_replies),
    ("a topic is created again during a compaction", compaction::topic_is_created_again_during_a_compaction),
    ("a replaced coordinator gets an OffsetFetch", coordinators::replaced_coordinator_gets_an_offset_fetch),
    ("offsets are fetched without a controller", coordinators::offsets_are_fetched_without_a_controller),
    ("the security stage rises while a broker opens its logs", security::stage_rises_while_a_broker_opens_its_logs),
    ("a consumer leaves a replica that compacts slowly", compaction::consumer_leaves_a_replica_that_compacts_slowly),
    ("a compaction outlasts the delete retention", compaction::compaction_outlasts_the_delete_retention),
    ("an old copy of a compacted log returns", compaction::old_copy_of_a_compacted_log_returns),
];

/// The number of scenarios. Consecutive seeds cycle through them.
pub const COUNT: u64 = SCENARIOS.len() as u64;
pub const COVERAGE: Coverage = Coverage { min_per_run: &[("acknowledged", 10)], required_in_set: &[] };

pub fn run(seed: u64, trace: Trace) -> Report {
    let errors = logs::capture(&trace);
    let mut cluster = TestCluster::new(SharedRng::new(seed), &trace);
    let (name, scenario) = SCENARIOS[((seed - 1) % COUNT) as usize];
    let outcome = scenario(&mut cluster).and_then(|()| cluster.verify());
    let mut violations = Vec::from_iter(outcome.err().map(|reason| format!("{name}: {reason}")));
    violations.extend(errors.take().into_iter().map(|(source, message)| format!("{source} logged: {message}")));
    Report { stats: [("acknowledged".to_owned(), cluster.written)].into(), violations }
}

fn start_and_fill(cluster: &mut TestCluster<'_>, replication_factor: i16) -> Outcome {
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;
    cluster.create_topic(TOPIC, PARTITIONS, replication_factor)
}

fn other_voters(voter: usize) -> impl Iterator<Item = usize> + Clone {
    (0..VOTERS).filter(move |index| *index != voter)
}

fn wait_for_voters(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.hosts.wait_until("three nodes are voters", |all| {
        all[..VOTERS].iter().all(|host| host.broker().is_some_and(|broker| broker.controllers().len() == VOTERS))
    })
}

fn topic_id(image: &Image, name: &str) -> Outcome<TopicId> {
    Ok(image.topics().named(name).ok_or_else(|| format!("topic {name} does not exist"))?.id)
}

/// Two of the three quorum voters lose their disks. The operator runs `quorum recover` on the third, and the two wiped
/// nodes must rejoin as voters.
fn majority_is_wiped(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.size += cluster.random_below(3);
    start_and_fill(cluster, 3)?;
    // Partitions that were never written to must also become available again.
    let idle = NewTopic { name: "idle".to_owned(), partitions: 3, replication_factor: 3, ..NewTopic::default() };
    cluster.submit(Command::CreateTopics(CreateTopics { topics: vec![idle] }))?;
    cluster.hosts.advance(Duration::from_secs(4))?;
    let (survivor, before) = (cluster.random_below(VOTERS), cluster.image());
    (0..VOTERS).for_each(|index| cluster.hosts.kill(index));
    other_voters(survivor).for_each(|index| cluster.hosts.all[index].machine.disk.wipe());
    cluster.hosts.all[survivor].machine.disk.write_back();
    cluster.recover(survivor, None)?;

    let loses_power = cluster.rng.chance(30);
    if loses_power {
        cluster.hosts.all[survivor].machine.disk.crash_machine();
    }
    cluster.hosts.is_supervised = true;
    cluster.start(survivor);
    cluster.hosts.wait_until("the survivor starts", |all| all[survivor].broker().is_some())?;
    if loses_power {
        // The survivor's logs may now be incomplete, so the operator must accept possible data loss.
        cluster.hosts.advance(Duration::from_secs(5))?;
        cluster.submit(Command::ElectLeaders(ElectLeaders { kind: ElectionKind::Unclean, partitions: None }))?;
    }
    cluster.write(TOPIC, PARTITIONS)?;
    cluster.verify()?;
    cluster.start_all(other_voters(survivor))?;
    cluster.wait_until_healthy()?;
    check_counters(&before, &cluster.image())?;
    wait_for_voters(cluster)
}

/// The operator rebuilds the quorum from a lagging voter. The other voters then return with their disks intact.
fn voters_return_after_a_recovery(cluster: &mut TestCluster<'_>) -> Outcome {
    start_and_fill(cluster, 3)?;
    let (survivor, early) = (cluster.random_below(VOTERS), cluster.acknowledged.clone());
    cluster.hosts.kill(survivor);
    cluster.write(TOPIC, PARTITIONS)?;
    let (all, before) = (std::mem::replace(&mut cluster.acknowledged, early), cluster.image());

    cluster.kill_all();
    cluster.recover(survivor, None)?;
    // Behind a network partition, the former voters form their own quorum. It must dissolve once the partition heals.
    let is_partitioned = cluster.rng.chance(50);
    if is_partitioned {
        other_voters(survivor).for_each(|index| cluster.hosts.sim.partition(NAMES[index], NAMES[survivor]));
    }
    cluster.start(survivor);
    cluster.wait_for("the survivor serves", |image| image.nodes().is_active(node_at(survivor)))?;
    cluster.write(TOPIC, PARTITIONS)?;
    let recovered = cluster.hosts.all[survivor].identity();
    cluster.start_all(other_voters(survivor))?;
    cluster
        .hosts
        .wait_until("the former voters start", |all| all[..VOTERS].iter().all(|host| host.identity().is_some()))?;
    if is_partitioned {
        cluster.hosts.is_supervised = true;
        other_voters(survivor).for_each(|index| cluster.hosts.sim.repair(NAMES[index], NAMES[survivor]));
        cluster.hosts.wait_until("the former voters rejoin", |all| {
            all[..VOTERS].iter().all(|host| host.identity() == recovered)
        })?;
    } else if cluster.hosts.all[..VOTERS].iter().any(|host| host.identity() != recovered) {
        return Err("the former voters formed a second quorum".to_owned());
    }
    cluster.wait_until_healthy()?;
    check_counters(&before, &cluster.image())?;
    match all.values().flatten().find(|(_, value)| !cluster.is_on_disk(value)) {
        Some((offset, _)) => Err(format!("the acknowledged record at offset {offset} is on no disk")),
        None => Ok(()),
    }
}

/// Restores a metadata backup after a replica has moved, leaders have changed, and partitions and a topic were added.
fn old_backup_is_restored(cluster: &mut TestCluster<'_>) -> Outcome {
    // In half of the runs, the fourth broker is missing from the backup.
    cluster.size += cluster.random_below(2);
    start_and_fill(cluster, cluster.rng.between(1, 2) as i16)?;
    let (image, identity) = (cluster.image(), cluster.hosts.all[0].identity().ok_or("node 1 has stopped")?);
    let metadata = StoredMetadata { image: Image::clone(&image), ..StoredMetadata::default() };
    let backup = Backup { cluster: identity, metadata };

    cluster.size = VOTERS + 1;
    cluster.start(VOTERS);
    cluster.wait_until_healthy()?;
    let old = partitions(&image).next().ok_or("there is no partition")?;
    let new =
        (0..cluster.size).rev().map(node_at).filter(|node| old.position(*node).is_none()).take(old.replicas.len());
    let moved = Reassignment { topic: TOPIC.to_owned(), partition: PartitionIndex(0), replicas: Some(new.collect()) };
    let reassignments = AlterReassignments { partitions: vec![moved], keeps_replication_factor: true, throttle: None };
    cluster.submit(Command::AlterReassignments(reassignments))?;
    let grown = NewPartitions { name: TOPIC.to_owned(), count: PARTITIONS + 1, assignments: None };
    cluster.submit(Command::CreatePartitions(CreatePartitions { topics: vec![grown] }))?;
    cluster.create_topic("later", 1, 2)?;
    cluster.start(cluster.random_below(cluster.size));
    cluster.write(TOPIC, PARTITIONS + 1)?;
    cluster.wait_until_healthy()?;

    let before = cluster.image();
    cluster.kill_all();
    let lost_files = &METADATA_FILES[..*cluster.rng.pick(&[1, 4])];
    (0..VOTERS).for_each(|index| cluster.delete(index, lost_files));
    cluster.recover(cluster.random_below(VOTERS), Some(&backup))?;
    cluster.hosts.is_supervised = true;
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;
    for (name, count) in [(TOPIC, PARTITIONS + 1), ("later", 1)] {
        adopt(cluster, topic_id(&before, name)?, count)?;
    }
    check_counters(&before, &cluster.image())?;
    cluster.write(TOPIC, PARTITIONS + 1)
}

fn adopt(cluster: &mut TestCluster<'_>, topic: TopicId, count: i32) -> Outcome {
    let partitions = Some(count.unsigned_abs());

    // A crash can leave a log with neither a complete manifest nor an epoch file to confirm its start offset.
    let adoption = AdoptStrays { topic, name: None, configs: Vec::new(), allow_deleted_records: true, partitions };
    cluster.submit(Command::AdoptStrays(adoption))?;
    cluster.hosts.advance(Duration::from_millis(200))?;
    cluster.wait_until_healthy()
}

/// Checks that broker epochs, leader epochs and producer ids are all higher after a metadata recovery than before it.
fn check_counters(before: &Image, after: &Image) -> Outcome {
    let broker_epochs = |image: &Image| Vec::from_iter(image.nodes().iter().map(|node| node.epoch.0));
    let leader_epochs = |image: &Image| Vec::from_iter(partitions(image).map(|it| i64::from(it.state.leader_epoch.0)));
    // Assume that brokers have allocated fewer than 100 producer id blocks (100,000 ids) since the recovery.
    let producer_ids = (before.cluster().next_producer_id.0, after.cluster().next_producer_id.0 - 100_000);
    for (name, old, new) in [
        ("broker epochs", broker_epochs(before), broker_epochs(after)),
        ("leader epochs", leader_epochs(before), leader_epochs(after)),
        ("producer ids", vec![producer_ids.0], vec![producer_ids.1]),
    ] {
        if new.iter().min() <= old.iter().max() {
            return Err(format!("the {name} were {old:?} before the recovery, and are {new:?} after it"));
        }
    }
    Ok(())
}

/// All nodes lose their metadata and form a new cluster. The operator recovers the topic from its log files.
fn all_metadata_is_lost(cluster: &mut TestCluster<'_>) -> Outcome {
    start_and_fill(cluster, cluster.rng.between(1, 3) as i16)?;
    let topic = topic_id(&cluster.image(), TOPIC)?;
    cluster.kill_all();
    (0..VOTERS).for_each(|index| cluster.delete(index, &METADATA_FILES));
    cluster.start_all(0..VOTERS)?;
    cluster.wait_until_healthy()?;
    adopt(cluster, topic, PARTITIONS)?;
    cluster.write(TOPIC, PARTITIONS)
}

/// Wipes the only node listed in `--seeds` and restarts it while its peers are down, so that it forms a second cluster
/// with the same cluster id. That cluster must stop when the peers return.
fn only_seed_is_wiped(cluster: &mut TestCluster<'_>) -> Outcome {
    // Require two in-sync replicas. If the seed node were the only one, wiping it would force an unclean election.
    (cluster.seeds, cluster.min_insync_replicas) = ("n1:9093", 2);
    start_and_fill(cluster, 3)?;
    wait_for_voters(cluster)?;
    cluster.hosts.advance(Duration::from_secs(1))?;
    cluster.kill_all();
    cluster.hosts.all[0].machine.disk.wipe();
    cluster.start(0);
    cluster.wait_for("the second cluster serves", |image| image.nodes().is_active(NodeId(1)))?;
    cluster.start_all(1..VOTERS)?;
    cluster.hosts.wait_until("the second cluster stops", |all| all[0].exit_error().is_some())?;
    cluster
        .hosts
        .wait_until("the first cluster serves", |all| all[1..VOTERS].iter().all(|host| host.broker().is_some()))?;
    cluster.write(TOPIC, PARTITIONS)
}

/// All machines lose power. Only one has flushed its page cache, so the other two may lose the tail of their logs.
fn all_nodes_lose_power(cluster: &mut TestCluster<'_>) -> Outcome {
    start_and_fill(cluster, 3)?;
    cluster.write(TOPIC, PARTITIONS)?;
    cluster.kill_all();
    let flushed = cluster.random_below(VOTERS);
    cluster.hosts.all[flushed].machine.disk.write_back();
    (0..VOTERS).for_each(|index| cluster.hosts.all[index].machine.disk.crash_machine());
    if cluster.rng.chance(70) {
        // The other two have time to fence the node with the complete logs. They must still wait for it.
        cluster.start_all(other_voters(flushed))?;
        cluster.hosts.advance(Duration::from_secs(12))?;
        cluster.start(flushed);
    } else {
        cluster.start_all(0..VOTERS)?;
    }
    cluster.wait_until_healthy()?;
    cluster.write(TOPIC, PARTITIONS)
}

/// With slow disks and links, the cluster must still form, accept writes and replace its active controller.
fn hardware_is_slow(cluster: &mut TestCluster<'_>) -> Outcome {
    let (sync_ms, link_ms) = *cluster.rng.pick(&[(500, 1), (500, 150), (75, 60), (0, 150)]);
    for index in 0..VOTERS {
        cluster.hosts.all[index].machine.set_sync_latency(sync_ms);
        cluster.hosts.sim.set_link_latency(NAMES[index], NAMES[(index + 1) % VOTERS], Duration::from_millis(link_ms));
    }
    start_and_fill(cluster, 3)?;
    let active = cluster.image().cluster().controller.ok_or("no controller is active")?.node;
    cluster.hosts.kill(active.0 as usize - 1);
    cluster.wait_for("the dead node is fenced", |image| !image.nodes().is_active(active))?;
    cluster.write(TOPIC, PARTITIONS)
}

/// A commit then takes longer than the first attempt of a command. Producers must still get their ids.
fn controller_dies_while_syncs_take_two_seconds(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;
    wait_for_voters(cluster)?;
    cluster.hosts.all[..VOTERS].iter().for_each(|host| host.machine.set_sync_latency(2_000));
    cluster.create_topic(TOPIC, PARTITIONS, 3)?;
    let active = cluster.image().cluster().controller.ok_or("no controller is active")?.node;
    cluster.hosts.kill(active.0 as usize - 1);
    cluster.wait_for("the dead node is fenced", |image| !image.nodes().is_active(active))?;
    cluster.write(TOPIC, PARTITIONS)
}

/// The active controller dies while it leads a partition. The new leaders must wait for only four writes in a row: the
/// candidate's vote, another node's vote, Raft's blank entry, and the entry that activates and fences.
fn failover_takes_four_raft_writes(cluster: &mut TestCluster<'_>) -> Outcome {
    // The simulator charges two syncs for each write to the Raft log, although only a vote always needs both.
    const WRITE_TIME: Duration = Duration::from_secs(4);
    // This is less than a write, so that a fifth one fails the scenario.
    const DETECTION_TIME: Duration = Duration::from_secs(3);

    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;
    wait_for_voters(cluster)?;
    cluster.hosts.all[..VOTERS].iter().for_each(|host| host.machine.set_sync_latency(2_000));
    cluster.create_topic(TOPIC, PARTITIONS, 3)?;

    // Recent slow writes extend the election timeout, so wait until they are forgotten.
    cluster.hosts.advance(Duration::from_secs(30))?;
    let active = cluster.image().cluster().controller.ok_or("no controller is active")?.node;
    if !partitions(&cluster.image()).any(|partition| partition.state.leader == Some(active)) {
        return Err("the active controller leads no partition".to_owned());
    }

    let killed_at = cluster.hosts.sim.elapsed();
    cluster.hosts.kill(active.0 as usize - 1);
    cluster.wait_for("other nodes lead all partitions", |image| {
        partitions(image).all(|partition| partition.state.leader.is_some_and(|leader| leader != active))
    })?;
    let failover_time = cluster.hosts.sim.elapsed() - killed_at;
    if failover_time > DETECTION_TIME + 4 * WRITE_TIME {
        return Err(format!("the failover took {failover_time:?}"));
    }
    cluster.write(TOPIC, PARTITIONS)
}

/// The active controller is cut off with an uncommitted entry, which its successor overwrites. When it leads again, it
/// must not propose that entry a second time, because the metadata has changed since.
fn replaced_controller_is_elected_again(cluster: &mut TestCluster<'_>) -> Outcome {
    let active_of = |image: &Image| image.cluster().controller.map(|controller| controller.node.0 as usize - 1);
    start_and_fill(cluster, 3)?;
    wait_for_voters(cluster)?;
    let first = active_of(&cluster.image()).ok_or("no controller is active")?;

    other_voters(first).for_each(|index| cluster.hosts.sim.partition(NAMES[index], NAMES[first]));
    let topic = NewTopic { name: "pending".to_owned(), partitions: 1, replication_factor: 3, ..NewTopic::default() };
    let command = Command::CreateTopics(CreateTopics { topics: vec![topic] });
    let submission = cluster.prepare_submission(&[NAMES[first]], command, Duration::from_millis(500))?;
    if cluster.hosts.run("submit a command without a quorum", submission)?.is_ok() {
        return Err("a controller without a quorum committed a command".to_owned());
    }
    cluster.hosts.wait_until("another controller is active", |all| {
        all.iter().any(|host| active_of(&host.image()).is_some_and(|active| active != first))
    })?;
    other_voters(first).for_each(|index| cluster.hosts.sim.repair(NAMES[index], NAMES[first]));
    cluster.wait_for("all nodes know the successor", |image| active_of(image) != Some(first))?;
    cluster.wait_until_healthy()?;

    // The third voter misses its own fencing, so only the first controller can win the next election.
    let second = active_of(&cluster.image()).ok_or("no controller is active")?;
    let third = other_voters(first).find(|index| *index != second).ok_or("there is no third voter")?;
    cluster.hosts.kill(third);
    cluster.wait_for("the third voter is fenced", |image| !image.nodes().is_active(node_at(third)))?;
    cluster.hosts.kill(second);
    cluster.start(third);
    cluster.wait_for("the first controller is active again", |image| active_of(image) == Some(first))?;
    cluster.start(second);
    cluster.wait_until_healthy()?;
    cluster.write(TOPIC, PARTITIONS)
}

/// Pauses a partition leader until it is replaced. When it resumes, a fetch beyond the end of its log must fail with
/// `NOT_LEADER_OR_FOLLOWER`.
fn leader_freezes(cluster: &mut TestCluster<'_>) -> Outcome {
    start_and_fill(cluster, 3)?;
    let image = cluster.image();
    let leader = partitions(&image).next().and_then(|it| it.state.leader).ok_or("partition 0 has no leader")?;
    let end = cluster.acknowledged[&(TOPIC, PartitionIndex(0))].len() as i64;
    let partition = FetchPartition { fetch_offset: end + 1, partition_max_bytes: 1_000, ..Default::default() };
    let topic = FetchTopic { topic_id: topic_id(&image, TOPIC)?.0, partitions: vec![partition], ..Default::default() };
    let client = cluster.client();
    let response = cluster.hosts.spawn(async move {
        client.refresh(&[]).await?;
        let connection = client.dial(leader).await?;
        sleep(Duration::from_secs(1)).await;
        let request = FetchRequest { max_bytes: 1_000, topics: vec![topic], ..Default::default() };
        let response = connection.call(&request, Duration::from_secs(300)).await?;
        Ok::<_, ClientError>(response.responses[0].partitions[0].error_code)
    });
    cluster.hosts.advance(Duration::from_millis(500))?;
    let gate = cluster.hosts.all[leader.0 as usize - 1].machine.gate.clone();
    gate.close();
    cluster.write(TOPIC, PARTITIONS)?;
    cluster.hosts.advance(Duration::from_secs(*cluster.rng.pick(&[0, 1, 60])))?;
    gate.open();
    cluster.hosts.wait_until("the fetch gets a response", |_| response.borrow().is_some())?;
    match response.take() {
        Some(Ok(ErrorCode::NotLeaderOrFollower)) => cluster.wait_until_healthy(),
        other => Err(format!("the former leader returned {other:?} for a fetch of a valid offset")),
    }
}

/// Makes the creation and deletion of partition directories hang. Leader failover must still work, and the blocked
/// operations must complete once the hang ends.
fn directory_operations_hang(cluster: &mut TestCluster<'_>) -> Outcome {
    const NAME: &str = "again";
    cluster.min_insync_replicas = 2;
    start_and_fill(cluster, 3)?;
    cluster.create_topic(NAME, PARTITIONS, 3)?;
    cluster.acknowledged.retain(|(topic, _), _| *topic != NAME);
    let gates: Vec<_> = cluster.hosts.all.iter().map(|host| host.machine.directory_gate.clone()).collect();
    for _ in 0..cluster.rng.between(1, 3) {
        gates.iter().for_each(|gate| gate.close());
        let topics = vec![TopicNameOrId::Name(NAME.to_owned())];
        cluster.submit(Command::DeleteTopics(DeleteTopics { topics }))?;
        // Unblock one node, so that it may be opening a log when the topic is deleted again.
        gates[cluster.random_below(VOTERS)].open();
        let topic =
            NewTopic { name: NAME.to_owned(), partitions: PARTITIONS, replication_factor: 3, ..Default::default() };
        cluster.submit(Command::CreateTopics(CreateTopics { topics: vec![topic] }))?;
    }
    gates.iter().for_each(|gate| gate.close());
    let victim = cluster.random_below(VOTERS);
    cluster.hosts.kill(victim);
    cluster.write(TOPIC, PARTITIONS)?;
    gates.iter().for_each(|gate| gate.open());
    cluster.start(victim);
    cluster.write(NAME, PARTITIONS)?;
    cluster.wait_until_healthy()?;
    match cluster.image().nodes().iter().find(|node| !node.strays.is_empty()) {
        Some(node) => Err(format!("node {} keeps replicas of a deleted topic", node.id)),
        None => Ok(()),
    }
}

/// A broker whose disk is slow to create directories must not fall behind the metadata log.
fn many_topics_are_created_on_a_slow_disk(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.size += 1;
    start_and_fill(cluster, 3)?;
    cluster.hosts.all[VOTERS].machine.set_sync_latency(200);
    for name in (0..40).map(|number| format!("topic-{number}")) {
        let topic = NewTopic { name, partitions: 1, replication_factor: 4, ..Default::default() };
        cluster.submit(Command::CreateTopics(CreateTopics { topics: vec![topic] }))?;
    }
    cluster.hosts.advance(Duration::from_millis(600))?;
    topic_id(&cluster.hosts.all[VOTERS].image(), "topic-39")
        .map_err(|reason| format!("on the slow broker, {reason}"))?;
    cluster.wait_until_healthy()
}

/// Creates a topic with one partition whose replicas are on `nodes`, and writes records to it.
fn fill_partition_on(cluster: &mut TestCluster<'_>, nodes: &[usize], durability: &str) -> Outcome {
    let assignments = vec![(PartitionIndex(0), nodes.iter().copied().map(node_at).collect())];
    let (name, configs) = (TOPIC.to_owned(), vec![("durability".to_owned(), durability.to_owned())]);
    let topic = NewTopic { name, partitions: -1, replication_factor: -1, assignments, configs };
    cluster.submit(Command::CreateTopics(CreateTopics { topics: vec![topic] }))?;
    cluster.wait_for("the topic exists", |image| image.topics().named(TOPIC).is_some())?;
    cluster.write(TOPIC, 1)
}

/// Rolls the voters' metadata back to copies taken before a partition reassignment. The broker that received the
/// partition must detect the rollback and stop. `quorum recover` must then repair the cluster.
fn voters_are_restored_from_old_copies(cluster: &mut TestCluster<'_>) -> Outcome {
    (cluster.size, cluster.snapshot_entries) = (VOTERS + 1, 10_000);
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;
    fill_partition_on(cluster, &[0], "replicated")?;
    let copies = Vec::from_iter((0..VOTERS).map(|index| cluster.copy(index, &METADATA_FILES)));
    let replicas = Some(vec![node_at(VOTERS)]);
    let partitions = vec![Reassignment { topic: TOPIC.to_owned(), partition: PartitionIndex(0), replicas }];
    cluster.submit(Command::AlterReassignments(AlterReassignments {
        partitions,
        keeps_replication_factor: true,
        throttle: None,
    }))?;
    cluster.hosts.advance(Duration::from_secs(6))?;
    cluster.write(TOPIC, 1)?;

    cluster.kill_all();
    copies.iter().try_for_each(|copy| cluster.restore(copy))?;
    // Hide the rollback from the voters. Their log then grows past the broker's position, and only a hash mismatch
    // reveals it.
    (0..VOTERS).for_each(|index| cluster.delete(index, &["log/checkpoint"]));
    let late = if cluster.rng.chance(50) { VOTERS } else { cluster.size };
    cluster.start_all(0..late)?;
    cluster.wait_for("the voters serve", |image| image.cluster().controller.is_some())?;
    cluster.hosts.advance(Duration::from_secs(5))?;
    cluster.start_all(late..cluster.size)?;
    let is_rollback_error = |reason: String| reason.contains("old copy");
    cluster.hosts.wait_until("the broker stops", |all| all[VOTERS].exit_error().is_some_and(is_rollback_error))?;

    cluster.kill_all();
    cluster.wait_for = vec![node_at(1), node_at(2)];
    cluster.recover(0, None)?;
    cluster.hosts.is_supervised = true;
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()
}

/// Stops both replicas of a partition, restores one from an old copy of its files, and starts that one first. No
/// acknowledged record may be lost, although the metadata still lists the restored broker as an eligible leader.
fn broker_is_restored_from_an_old_copy(cluster: &mut TestCluster<'_>) -> Outcome {
    let (restored, other) = (VOTERS, VOTERS + 1);
    (cluster.size, cluster.min_insync_replicas) = (VOTERS + 2, 2);
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;
    fill_partition_on(cluster, &[restored, other], cluster.rng.pick::<&str>(&["replicated", "fsync"]))?;
    let copy = cluster.copy(restored, cluster.rng.pick::<&[&str]>(&[&["log"], &["log", "session.toml"]]));
    cluster.hosts.kill(restored);
    cluster.wait_for("the broker is fenced", |image| !image.nodes().is_active(node_at(restored)))?;
    cluster.start(restored);
    cluster.wait_until_healthy()?;
    cluster.write(TOPIC, 1)?;

    for index in [other, restored] {
        cluster.hosts.kill(index);
        cluster.wait_for("the broker is fenced", |image| !image.nodes().is_active(node_at(index)))?;
    }
    cluster.restore(&copy)?;
    cluster.start(restored);
    cluster.wait_for("the broker serves", |image| image.nodes().is_active(node_at(restored)))?;
    cluster.start(other);
    cluster.wait_until_healthy()
}

/// A voter loses its disk, and must become a voter again although its network latency has risen to 150 ms.
fn wiped_voter_returns_over_a_slow_link(cluster: &mut TestCluster<'_>) -> Outcome {
    start_and_fill(cluster, 3)?;
    let victim = cluster.random_below(VOTERS);
    cluster.hosts.kill(victim);
    cluster.hosts.all[victim].machine.disk.wipe();
    cluster.hosts.advance(Duration::from_secs(15))?;
    for index in other_voters(victim) {
        cluster.hosts.sim.set_link_latency(NAMES[index], NAMES[victim], Duration::from_millis(150));
    }
    let other = (victim + 1) % VOTERS;
    let voters = move |all: &[Arc<Host>]| all[other].broker().map(|broker| broker.controllers());
    let before = voters(&cluster.hosts.all);
    cluster.start(victim);
    cluster.hosts.wait_until("the node with the new disk becomes a voter", |all| voters(all) != before)?;
    cluster.wait_until_healthy()
}

/// A learner hears only from the active controller. If that link fails, it must find the voters that are added later.
fn learner_is_cut_off_from_the_only_voter(cluster: &mut TestCluster<'_>) -> Outcome {
    let (voter, promoted, learner) = (0, 1, 2);
    let count_voters = |host: &Host| host.broker().map_or(0, |broker| broker.controllers().len());
    start_and_fill(cluster, 3)?;
    wait_for_voters(cluster)?;
    set_quorum_member(cluster, promoted, "never")?;
    set_quorum_member(cluster, learner, "never")?;
    cluster.hosts.wait_until("one voter is left", |all| all[..VOTERS].iter().all(|host| count_voters(host) == 1))?;

    cluster.hosts.sim.partition(NAMES[voter], NAMES[learner]);
    set_quorum_member(cluster, promoted, "always")?;
    cluster.hosts.wait_until("a second node votes", |all| count_voters(&all[voter]) == 2)?;
    let applied = cluster.image().applied();
    cluster.hosts.wait_until("the learner catches up", |all| all[learner].image().applied() >= applied)?;
    cluster.hosts.sim.repair(NAMES[voter], NAMES[learner]);
    cluster.wait_until_healthy()
}

fn set_quorum_member(cluster: &mut TestCluster<'_>, index: usize, mode: &str) -> Outcome {
    cluster.set_config(ConfigTarget::Node(node_at(index)), QUORUM_MEMBER, mode)
}

/// A commit takes seconds, and routine commands are always waiting. A cheap user's command must share the next entry
/// with them, because the admin port would give up before several more commits.
fn user_competes_with_routine_commands_on_slow_disks(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.snapshot_entries = 10_000;
    start_and_fill(cluster, 3)?;
    wait_for_voters(cluster)?;
    // Each write to the Raft log syncs twice.
    cluster.hosts.all[..VOTERS].iter().for_each(|host| host.machine.set_sync_latency(1_000));
    let image = cluster.image();
    let node = image.cluster().controller.ok_or("no controller is active")?.node;
    let epoch = image.nodes().get(node).ok_or("the active controller is not registered")?.epoch;
    // A standby redirects the caller, which then waits for the active controller instead of resending.
    let standby = [NAMES[node.0 as usize % VOTERS]];

    // Like an ISR change, each block of producer ids changes the metadata.
    let mut allocations = Vec::new();
    for number in 0..60 {
        let allocation = cluster.prepare_submission(&standby, Command::AllocateProducerIds { node, epoch }, TIMEOUT)?;
        allocations.push(async move {
            sleep(Duration::from_millis(500 * number)).await;
            allocation.await
        });
    }
    let allocated = cluster.hosts.spawn(try_join_all(allocations));
    cluster.hosts.advance(Duration::from_secs(5))?;

    let before = cluster.image().applied();
    let topic = NewTopic { name: "urgent".to_owned(), partitions: 1, replication_factor: 3, ..NewTopic::default() };
    let command = Command::CreateTopics(CreateTopics { topics: vec![topic] });
    let creation = cluster.prepare_submission(&standby, command, TIMEOUT)?;
    cluster.hosts.run("create a topic", creation)??;
    // One entry was in flight, and another may have started while the command was on its way.
    let entries = cluster.image().applied().0 - before.0;
    if entries > 3 {
        return Err(format!("the user's command took {entries} entries"));
    }

    cluster.hosts.wait_until("the routine commands are answered", |_| allocated.borrow().is_some())?;
    allocated.take().transpose()?;
    cluster.hosts.all[..VOTERS].iter().for_each(|host| host.machine.set_sync_latency(0));
    cluster.wait_until_healthy()
}
