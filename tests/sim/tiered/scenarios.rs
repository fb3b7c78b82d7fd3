//! The scripted scenarios of tiered storage. `steps::finish` follows each, and reads back every acknowledged record.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::broker::Broker;
use dohle::controller::{Command, DeleteTopics, TopicNameOrId};
use dohle::grpc::admin::{RestoreClusterRequest, RestoreProgress};
use dohle::grpc::metadata::store_backup_entry::Entry;
use dohle::kafka_wire::Text;
use dohle::metadata::Image;
use dohle::metadata::record::RecordOrigin;
use dohle::metadata::remote::Ownership;
use dohle::quorum::{Backup, StoredMetadata};
use dohle::remote::{Bucket, ObjectKind, object_key, partition_prefix};
use dohle::server::remote::{check_partition, restore_cluster};
use tokio::sync::watch;

use super::steps::{
    FIRST, ORDERS, PARTITIONS, can_fetch, claim_store, commit_offset, configure, create_topic, delete_records,
    give_up_records, has_ownership, leader_host, move_start, remote_log, run_on_node, start_and_fill, topic_id,
    wait_until_ok, wait_until_swept, wait_until_tiered, write_and_tier, written_end,
};
use super::{Storage, StoreChecker, reports_damage};
use crate::accidents::test_cluster::{DATA_DIR, Outcome, TestCluster, VOTERS};
use crate::accidents::transactions::{PAYMENTS, Script, TIMEOUT_MS, read_commits, record};
use crate::cluster::transactions::{Requester, TxnProducer, VERSION_2};
use crate::hosts::{Host, NAMES, node_at};
use crate::world::remote_store::{Condition, Damage, MAX_DELAY_MS, STORE_URL};

const ALL_VOTERS: [usize; VOTERS] = [0, 1, 2];

/// A transaction stays open for several rolls, and is aborted. Then the store goes down, and a leader loses its disk.
/// Recent records must remain writable and readable, old ones must fail retriably, and the new replica must copy none.
pub fn store_goes_down(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    cluster.min_insync_replicas = 2;
    start_and_fill(cluster, &ALL_VOTERS)?;
    create_topic(cluster, PAYMENTS, 1, &ALL_VOTERS)?;
    let payments = topic_id(cluster, PAYMENTS)?;
    let script = Script::start(cluster, async move |client, pause| {
        let mut producer = TxnProducer::init(client, Text::from_static("cashier"), VERSION_2, TIMEOUT_MS).await?;
        producer.produce(PAYMENTS, FIRST, &record("aborted")).await?;
        pause.wait().await;
        producer.end(false).await?;
        producer.produce(PAYMENTS, FIRST, &record("committed")).await?;
        producer.end(true).await?;
        pause.wait().await;
        read_commits(client, payments, 1).await
    });
    script.run_until_paused(cluster)?;
    cluster.hosts.advance(Duration::from_secs(2))?;
    script.run_until_paused(cluster)?;
    wait_until_tiered(cluster, PAYMENTS)?;

    storage.store.set_condition(Condition::Down);
    let victim = leader_host(cluster)?;
    let tail = written_end(cluster, ORDERS);
    cluster.hosts.kill(victim);
    cluster.hosts.all[victim].machine.disk.wipe();
    cluster.write(ORDERS, PARTITIONS)?;
    cluster.start(victim);
    if !can_fetch(cluster, tail)? {
        return Err(format!("the local record {tail} could not be read while the store was down"));
    }
    if can_fetch(cluster, Offset(0))? {
        return Err("a fetch of a remote record returned records while the store was down".to_owned());
    }

    storage.store.set_condition(Condition::Healthy);
    cluster.wait_until_healthy()?;
    let first: &[u8] = &cluster.acknowledged[&(ORDERS, FIRST)][&Offset(0)];
    let mut is_copied = false;
    cluster.hosts.all[victim].machine.disk.visit_files(Path::new(DATA_DIR), |_, bytes| {
        is_copied |= bytes.windows(first.len()).any(|window| window == first);
    });
    if is_copied {
        return Err("the new replica has copied the first record, which only the store should have".to_owned());
    }
    script.finish(cluster)
}

/// The only replica in sync dies, and one that lacks the remote records is elected. None of them may be lost.
pub fn stale_replica_is_elected(cluster: &mut TestCluster<'_>, _storage: &Storage) -> Outcome {
    // The complete replica is on a node without a vote, so that the quorum survives.
    let complete = VOTERS;
    let stale = cluster.random_below(VOTERS);
    cluster.size += 1;
    start_and_fill(cluster, &[complete, stale])?;
    configure(cluster, ORDERS, &[("unclean.leader.election.enable", "true")])?;

    cluster.hosts.kill(stale);
    write_and_tier(cluster)?;
    cluster.hosts.kill(complete);
    cluster.start(stale);
    cluster.write(ORDERS, PARTITIONS)?;
    cluster.start(complete);
    cluster.wait_until_healthy()?;
    write_and_tier(cluster)
}

/// The frozen leader is usually the keeper too. It wakes an hour later, when its segment list has long been deleted.
pub fn leader_freezes_during_an_upload(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    start_and_fill(cluster, &ALL_VOTERS)?;
    let prefix = storage.checker.borrow().full_key(&partition_prefix((topic_id(cluster, ORDERS)?, FIRST)));
    let find_newest = || storage.store.objects(&prefix).pop_last().map(|(key, _)| key);
    let newest = find_newest();
    cluster.write(ORDERS, PARTITIONS)?;
    cluster.hosts.wait_until("an upload begins", |_| find_newest() > newest)?;

    // The pause selects how many of its objects the upload has written.
    cluster.hosts.advance(Duration::from_millis(cluster.rng.below(40)))?;
    let gate = cluster.hosts.all[leader_host(cluster)?].machine.gate.clone();
    gate.close();
    write_and_tier(cluster)?;
    delete_records(cluster)?;
    write_and_tier(cluster)?;
    wait_until_swept(cluster, storage)?;

    cluster.hosts.all.iter().for_each(|host| host.machine.shift_clock(3_600_000));
    gate.open();
    cluster.hosts.advance(Duration::from_secs(2))?;
    cluster.wait_until_healthy()?;
    write_and_tier(cluster)
}

/// Deletes records with DeleteRecords, by retention, and by switching tiering off. None of that needs the store.
pub fn records_are_given_up(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    start_and_fill(cluster, &ALL_VOTERS)?;
    storage.store.set_condition(Condition::Down);
    delete_records(cluster)?;
    storage.store.set_condition(Condition::Flaky);
    cluster.verify()?;
    wait_until_swept(cluster, storage)?;

    configure(cluster, ORDERS, &[("retention.ms", "1000")])?;
    give_up_records(cluster);
    let starts = cluster.starts.clone();
    cluster.wait_for("retention has deleted all records", |image| {
        starts.iter().all(|((name, index), start)| remote_log(image, name, *index).start == *start)
    })?;
    configure(cluster, ORDERS, &[("retention.ms", "-1")])?;
    wait_until_swept(cluster, storage)?;
    write_and_tier(cluster)?;
    cluster.verify()?;

    // The records that have not been uploaded must survive the switch.
    give_up_records(cluster);
    storage.store.set_condition(Condition::Down);
    cluster.write(ORDERS, PARTITIONS)?;
    configure(cluster, ORDERS, &[("remote.storage.enable", "false"), ("remote.log.delete.on.disable", "true")])?;
    cluster.wait_for("the remote logs are removed", |image| image.remote().logs().all(|(.., log)| log.is_removed))?;
    cluster.verify()?;

    // In half of the runs, the new uploads meet the deletion of the old ones.
    storage.store.set_condition(Condition::Flaky);
    if cluster.rng.chance(50) {
        wait_until_swept(cluster, storage)?;
    }
    cluster.write(ORDERS, PARTITIONS)?;
    configure(cluster, ORDERS, &[("remote.storage.enable", "true")])?;
    write_and_tier(cluster)
}

/// Deletes two topics. One must keep its objects and be restored, while those of the purged one are deleted.
pub fn topics_are_deleted(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    const SPARE: &str = "spare";
    start_and_fill(cluster, &ALL_VOTERS)?;
    create_topic(cluster, SPARE, 1, &ALL_VOTERS)?;
    cluster.write(SPARE, 1)?;
    wait_until_tiered(cluster, SPARE)?;

    // The deletion may interrupt the uploads of these records.
    cluster.write(SPARE, 1)?;
    cluster.write(ORDERS, PARTITIONS)?;
    cluster.hosts.advance(Duration::from_millis(cluster.rng.below(500)))?;
    let orders = topic_id(cluster, ORDERS)?;
    let spare = topic_id(cluster, SPARE)?;
    let topics = vec![TopicNameOrId::Id(orders), TopicNameOrId::Id(spare)];
    cluster.submit(Command::DeleteTopics(DeleteTopics { topics }))?;
    cluster.submit(Command::PurgeTopics { topics: vec![spare] })?;
    cluster.acknowledged.remove(&(SPARE, FIRST));
    cluster.wait_for("the topic is purged", |image| image.remote().logs_of(spare).next().is_none())?;
    wait_until_swept(cluster, storage)?;

    let accepted_losses = Vec::new();
    cluster.submit(Command::RestoreTopic {
        topic: orders,
        name: None,
        replaced: None,
        accepted_losses,
        may_promote: false,
        condition: None,
    })?;
    cluster.wait_for("the topic is restored", |image| image.topics().named(ORDERS).is_some())?;
    cluster.wait_until_healthy()?;
    write_and_tier(cluster)
}

/// Corrupts, truncates and loses objects of three segments. No fetch may return or skip their records, and both the
/// leader and `dohle remote check` must name each object.
pub fn objects_are_damaged(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    storage.store.set_condition(Condition::Healthy);
    start_and_fill(cluster, &ALL_VOTERS)?;
    write_and_tier(cluster)?;
    write_and_tier(cluster)?;

    let key = (topic_id(cluster, ORDERS)?, FIRST);
    let log = remote_log(&cluster.image(), ORDERS, FIRST);
    let list = storage.checker.borrow().read_list(key, log)?.ok_or("the partition has no segment list")?;
    let mut damaged = Vec::new();
    for (segment, damage) in list.segments.iter().zip([Damage::Corrupt, Damage::Truncate, Damage::Lose]) {
        let name = object_key(key, segment.id, *cluster.rng.pick(&[ObjectKind::Summary, ObjectKind::Data(0)]));
        storage.store.damage(&storage.checker.borrow().full_key(&name), damage);
        damaged.push((segment.base, name));
    }

    for (base, name) in &damaged {
        if can_fetch(cluster, *base)? {
            return Err(format!("a fetch from offset {base} returned records although {name} is damaged"));
        }
    }
    let errors = storage.errors.take();
    if let Some(error) = errors.iter().find(|(_, message)| !reports_damage(&storage.store, message)) {
        return Err(format!("an unexpected error was logged: {error:?}"));
    }

    let bucket = Bucket::new(Arc::new(storage.store.clone()), storage.checker.borrow().directory(), Arc::default());
    let check = async move { Box::pin(check_partition(&bucket, key, log, true)).await };
    let problems = cluster.hosts.run("check the partition", check)?.problems;
    for (_, name) in &damaged {
        let is_logged = errors.iter().any(|(_, message)| message.contains(name));
        if !is_logged || !problems.iter().any(|problem| problem.key == *name) {
            return Err(format!(
                "{name} is damaged, but the brokers logged\n{errors:?}\nand the check found {problems:?}"
            ));
        }
    }
    storage.store.repair();
    Ok(())
}

/// Restores metadata whose segment lists have been deleted since. The leaders must find the newest ones.
pub fn old_metadata_is_restored(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    start_and_fill(cluster, &ALL_VOTERS)?;
    let metadata = StoredMetadata { image: Image::clone(&cluster.image()), ..StoredMetadata::default() };
    let backup = Backup { cluster: cluster.hosts.all[0].identity().ok_or("node 1 has stopped")?, metadata };
    write_and_tier(cluster)?;
    delete_records(cluster)?;
    wait_until_swept(cluster, storage)?;

    // The end of the cluster may interrupt the upload of these records.
    cluster.write(ORDERS, PARTITIONS)?;
    cluster.hosts.advance(Duration::from_millis(cluster.rng.below(500)))?;

    // The recovery prefers this leader, which misses a deletion. That must survive too, and without an operator.
    cluster.hosts.kill(leader_host(cluster)?);
    storage.store.set_condition(Condition::Down);
    delete_records(cluster)?;
    cluster.kill_all();

    (0..VOTERS).for_each(|index| cluster.delete(index, &["metadata"]));
    cluster.recover(cluster.random_below(VOTERS), Some(&backup))?;
    cluster.hosts.is_supervised = true;
    cluster.start_all(0..VOTERS)?;
    cluster.hosts.advance(Duration::from_millis(cluster.rng.below(10_000)))?;
    storage.store.set_condition(Condition::Flaky);
    cluster.wait_until_healthy()?;

    // A recovered cluster is foreign until it is claimed, but must serve its clients all the same.
    cluster.wait_for("the directory seems foreign", |image| has_ownership(image, Ownership::Foreign))?;
    cluster.write(ORDERS, PARTITIONS)?;
    cluster.verify()?;
    claim_store(cluster)?;
    write_and_tier(cluster)
}

/// Starts a second cluster from a snapshot of the disks, in a network of its own, and purges the topic there.
pub fn copy_of_the_cluster_starts(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    const COPIES: [&str; VOTERS] = ["n7", "n8", "n9"];

    // A copy wins if the original cannot reach the store for two rounds.
    storage.store.set_condition(Condition::Healthy);
    start_and_fill(cluster, &ALL_VOTERS)?;
    cluster.write(ORDERS, PARTITIONS)?;

    let mut copies = Vec::new();
    for (index, name) in COPIES.into_iter().enumerate() {
        let flags = Some(cluster.flags(index));
        let copy = Host::add(&mut cluster.hosts.sim, name, flags, &cluster.rng, &storage.trace);
        copy.machine.disk.copy_from(&cluster.hosts.all[index].machine.disk);
        copy.machine.connect_store(&storage.store);
        copy.machine.set_aliases(NAMES.into_iter().zip(COPIES).collect());
        copies.push(copy);
    }
    cluster.hosts.wait_until("the copy starts", |_| copies.iter().all(|copy| copy.broker().is_some()))?;

    let orders = topic_id(cluster, ORDERS)?;
    let deletion = Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Id(orders)] });
    for command in [deletion, Command::PurgeTopics { topics: vec![orders] }] {
        run_on_node(cluster, &copies[0], "purge the topic in the copy", move |broker: Broker| {
            let command = command.clone();
            async move {
                let origin = RecordOrigin::default();
                let submitted = Box::pin(broker.submit(&command, &origin, Duration::from_secs(20))).await;
                submitted.map(drop).map_err(|error| error.to_string())
            }
        })?;
    }
    wait_until_ok(cluster, "each cluster has noticed the other", |all| {
        let (original, copy) = (all[0].image(), copies[0].image());
        if has_ownership(&original, Ownership::Contested) && has_ownership(&copy, Ownership::Foreign) {
            return Ok(());
        }
        Err(format!("the original has {:?}\nthe copy has {:?}", original.remote().store(), copy.remote().store()))
    })?;

    storage.store.set_condition(Condition::Flaky);
    write_and_tier(cluster)?;
    cluster.verify()?;
    COPIES.into_iter().for_each(|name| cluster.hosts.sim.crash(name));
    claim_store(cluster)
}

/// The topic to which the application of `lost_cluster_is_restored` writes, and its group.
const RESULTS: &str = "results";
const GROUP: &str = "application";

/// Loses a cluster while an application runs, which deletes its input, and whose results are uploaded later than that.
/// The restored cluster must have an offset whose results are all there, and all uploaded input from that offset on.
pub fn lost_cluster_is_restored(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    start_and_fill(cluster, &ALL_VOTERS)?;
    create_topic(cluster, RESULTS, 1, &ALL_VOTERS)?;
    configure(cluster, RESULTS, &[("dohle.remote.roll.ms", "3000")])?;
    let mut commits = BTreeMap::from([process_orders(cluster)?]);
    cluster.hosts.wait_until("a backup has the offset", |_| {
        storage.checker.borrow().read_newest_backup().iter().any(|entry| matches!(entry, Entry::Committed(_)))
    })?;

    // Deleted input must leave the store once the offsets have passed it.
    commits.extend([process_and_delete_orders(cluster, storage)?]);
    wait_until_swept(cluster, storage)?;

    // In most runs, no more results are uploaded, so the offsets stay behind the input that is deleted.
    if cluster.rng.chance(70) {
        configure(cluster, RESULTS, &[("dohle.remote.roll.ms", "86400000")])?;
        for _ in 0..3 {
            commits.extend([process_and_delete_orders(cluster, storage)?]);
        }
    }
    for _ in 0..cluster.rng.between(3, 8) {
        commits.extend([process_orders(cluster)?]);
        cluster.hosts.advance(Duration::from_millis(cluster.rng.between(200, 1_200)))?;
    }

    // The last requests of the lost cluster arrive before its directory is listed.
    cluster.kill_all();
    cluster.hosts.advance(Duration::from_millis(MAX_DELAY_MS + 10))?;
    let source = storage.checker.borrow().full_key("");
    let source_objects = storage.store.objects(&source);
    *storage.checker.borrow_mut() = StoreChecker::new(&storage.store);
    restore_on_new_node(cluster)?;

    let image = cluster.image();
    let end_of = |name: &str, index: PartitionIndex| remote_log(&image, name, index).end();
    let offset = cluster.run_client("fetch the restored offset", async move |client| {
        Requester::new(&client).fetch_offset(&Text::from_static(GROUP), ORDERS, FIRST).await
    })?;
    let (orders_end, results_end) = (end_of(ORDERS, FIRST), end_of(RESULTS, FIRST));
    if offset > orders_end || commits.get(&offset).is_none_or(|needed| *needed > results_end) {
        return Err(format!(
            "the group has offset {offset}, its input ends at {orders_end} and its results at {results_end}, but it \
             committed these offsets after these results: {commits:?}"
        ));
    }

    // `finish` reads all records from the start on.
    let start = remote_log(&image, ORDERS, FIRST).start;
    if start > offset {
        return Err(format!("the group needs the uploaded input from offset {offset} on, but that starts at {start}"));
    }
    cluster.starts.insert((ORDERS, FIRST), start);
    for ((name, index), records) in &mut cluster.acknowledged {
        let restored = remote_log(&image, name, *index);
        records.retain(|offset, _| (restored.start..restored.end()).contains(offset));
    }
    write_and_tier(cluster)?;
    if storage.store.objects(&source) != source_objects {
        return Err("the restored cluster has changed the directory of the lost one".to_owned());
    }
    Ok(())
}

/// Writes input, then its results, and then commits the input. Returns the committed offset and the end of the results.
fn process_orders(cluster: &mut TestCluster<'_>) -> Outcome<(Offset, Offset)> {
    cluster.write(ORDERS, PARTITIONS)?;
    cluster.write(RESULTS, 1)?;
    let offset = written_end(cluster, ORDERS);
    commit_offset(cluster, GROUP, offset)?;
    Ok((offset, written_end(cluster, RESULTS)))
}

/// Like `process_orders`, and then deletes all or nearly all of the input. It first waits until a backup has that
/// input, so that the restore must not find any gap.
fn process_and_delete_orders(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome<(Offset, Offset)> {
    let (offset, results_end) = process_orders(cluster)?;
    let orders = topic_id(cluster, ORDERS)?;
    let has_input = |entry: &Entry| {
        let Entry::Log(log) = entry else { return false };
        log.topic_id[..] == orders.0.0 && log.partition == FIRST.0 && log.end >= offset.0
    };
    cluster.hosts.wait_until("a backup has the input", |_| {
        storage.checker.borrow().read_newest_backup().iter().any(has_input)
    })?;

    let start = offset.plus(*cluster.rng.pick(&[0, -2]));
    move_start(cluster, start)?;
    cluster.wait_for("the start has moved", |image| remote_log(image, ORDERS, FIRST).start == start)?;
    Ok((offset, results_end))
}

/// Starts a new cluster of one node with the same store, and runs `dohle cluster restore` there.
fn restore_on_new_node(cluster: &mut TestCluster<'_>) -> Outcome {
    let (name, node) = (NAMES[VOTERS], node_at(VOTERS));
    let flags = format!(
        "--seeds {name}:9093 --node-id {node} --roles controller,broker --advertise {name}:9092 {}",
        cluster.extra_flags
    );
    cluster.hosts.start(VOTERS, &flags);
    cluster.wait_for("the new cluster serves", |image| image.nodes().is_active(node))?;

    let host = Arc::clone(&cluster.hosts.all[VOTERS]);
    run_on_node(cluster, &host, "restore the cluster", |broker: Broker| async move {
        let request = RestoreClusterRequest { url: STORE_URL.to_owned(), ..Default::default() };
        let progress = watch::Sender::new(RestoreProgress::default());
        let restored = Box::pin(restore_cluster(&broker, request, RecordOrigin::default(), progress)).await;
        restored.map(drop).map_err(|error| error.to_string())
    })?;
    cluster.wait_for("the topics exist", |image| [ORDERS, RESULTS].iter().all(|it| image.topics().named(it).is_some()))
}
