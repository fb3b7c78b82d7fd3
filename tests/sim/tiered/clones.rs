//! The scenarios with a clone of all volumes, which has the same bytes and creation times as the original.
//!
//! The clone takes the host names of the stopped original, so all steps and checks apply to it too.

use std::time::Duration;

use dohle::controller::{Command, DeleteTopics, TopicNameOrId};
use dohle::metadata::remote::Ownership;
use dohle::remote::{ObjectKind, object_key};

use super::Storage;
use super::steps::{
    FIRST, ORDERS, claim_store, configure, create_topic, give_up_records, has_ownership, remote_log, run_claim,
    start_and_fill, topic_id, wait_until_tiered, write_and_tier,
};
use crate::accidents::test_cluster::{Outcome, TestCluster, VOTERS};
use crate::world::disk::SimDisk;
use crate::world::remote_store::{Condition, MAX_DELAY_MS};

const ALL_VOTERS: [usize; VOTERS] = [0, 1, 2];

/// The topic that the clone purges.
const SPARE: &str = "spare";

/// The clone gives up all records. The original then returns, and must be able to read its own.
pub fn clone_runs_alone(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    let original_disks = replace_with_clone(cluster, storage)?;
    let acknowledged = cluster.acknowledged.clone();
    let checker = storage.checker.borrow().clone();
    give_up_everything(cluster, storage)?;

    stop(cluster)?;
    cluster.acknowledged = acknowledged;
    cluster.starts.clear();
    *storage.checker.borrow_mut() = checker;

    for (host, disk) in cluster.hosts.all.iter().zip(&original_disks) {
        host.machine.disk.swap_with(disk);
    }
    cluster.start_all(0..VOTERS)?;
    cluster.wait_until_healthy()?;
    cluster.wait_for("the original is foreign", |image| has_ownership(image, Ownership::Foreign))?;
    cluster.verify()?;
    claim_store(cluster)?;
    write_and_tier(cluster)
}

/// The operator confirms the clone, as after a full restart. `steps::finish` then finds no garbage.
pub fn clone_replaces_the_original(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    replace_with_clone(cluster, storage)?;
    give_up_everything(cluster, storage)?;
    storage.store.set_condition(Condition::Healthy);
    run_claim(cluster, false)?;
    write_and_tier(cluster)
}

/// Fills two topics, stops the cluster, and gives its hosts clones of their disks. Returns the original disks.
fn replace_with_clone(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome<Vec<SimDisk>> {
    start_and_fill(cluster, &ALL_VOTERS)?;
    create_topic(cluster, SPARE, 1, &ALL_VOTERS)?;
    cluster.write(SPARE, 1)?;
    wait_until_tiered(cluster, SPARE)?;
    stop(cluster)?;

    let mut original_disks = Vec::new();
    for host in &cluster.hosts.all[..VOTERS] {
        let disk = SimDisk::new(cluster.rng.fork(), storage.trace.with_source(host.name()));
        disk.copy_from(&host.machine.disk);
        host.machine.disk.swap_with(&disk);
        original_disks.push(disk);
    }
    Ok(original_disks)
}

/// Kills all nodes, and waits until their last requests have reached the store.
fn stop(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.kill_all();
    cluster.hosts.advance(Duration::from_millis(MAX_DELAY_MS + 10))
}

/// Starts the clone, which uploads, purges one topic, and lets all records of the other expire. It must delete its own
/// objects, and none of those that it has inherited.
fn give_up_everything(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    let list = |prefix: &str| storage.store.objects(&storage.checker.borrow().full_key(prefix));
    let inherited: Vec<String> = list("topics/").into_keys().chain(list("backups/").into_keys()).collect();
    cluster.start_all(0..VOTERS)?;
    cluster.wait_until_healthy()?;
    cluster.wait_for("the clone has found no proof", |image| {
        image.remote().store().is_some_and(|store| store.inherited_before.is_some())
    })?;
    write_and_tier(cluster)?;
    cluster.verify()?;

    let key = (topic_id(cluster, ORDERS)?, FIRST);
    let log = remote_log(&cluster.image(), ORDERS, FIRST);
    let segments = storage.checker.borrow().read_list(key, log)?.ok_or("the partition has no segment list")?.segments;
    let own = object_key(key, segments.last().ok_or("the segment list is empty")?.id, ObjectKind::Summary);

    let spare = topic_id(cluster, SPARE)?;
    cluster.submit(Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Id(spare)] }))?;
    cluster.submit(Command::PurgeTopics { topics: vec![spare] })?;
    cluster.acknowledged.remove(&(SPARE, FIRST));
    configure(cluster, ORDERS, &[("retention.ms", "1000")])?;
    give_up_records(cluster);
    let starts = cluster.starts.clone();
    cluster.wait_for("retention has deleted all records", |image| {
        starts.iter().all(|((name, index), start)| remote_log(image, name, *index).start == *start)
    })?;
    configure(cluster, ORDERS, &[("retention.ms", "-1")])?;
    cluster.hosts.wait_until("the clone has deleted its own segment", |_| {
        !list("topics/").keys().any(|name| name.ends_with(&own))
    })?;
    cluster.hosts.advance(Duration::from_secs(3))?;

    let remaining = list("");
    if let Some(lost) = inherited.iter().find(|name| !remaining.contains_key(*name)) {
        return Err(format!("the clone has deleted {lost}, which it has inherited"));
    }
    if !cluster.image().remote().is_purged(spare) {
        return Err("the clone has forgotten a purged topic whose objects it has kept".to_owned());
    }
    Ok(())
}
