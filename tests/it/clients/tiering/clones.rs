//! Tests of a clone that has the same bytes and the same creation time as its original, and runs while that is stopped.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use super::refused_claims::assert_refused;
use super::store::{Store, file_name};
use super::topic::{EARLIEST, JOBS, LATEST, LATEST_TIERED, SEGMENT_SETTINGS, TIERED, Topic};
use super::{SETTINGS, claim, wait_for_adoption_request, wait_for_problems, wait_for_status};
use crate::clients::create_topic;
use crate::clients::findings::run;
use crate::clients::mirroring::topics::trim;
use crate::cluster::Cluster;
use crate::health::dohle;
use crate::process::poll_until;

/// Creates two directories that a node cannot distinguish by their creation times, which it reads in milliseconds.
fn create_twin_directories(first: &Path, second: &Path) {
    let create = || {
        drop(fs::remove_dir(first)); // only an earlier attempt has left them
        drop(fs::remove_dir(second));
        fs::create_dir(first).unwrap();
        fs::create_dir(second).unwrap();
        [first, second].map(read_creation_ms)
    };
    poll_until("two directories have the same creation time", create, |times| times[0] == times[1]);
}

fn read_creation_ms(path: &Path) -> Option<u128> {
    let created = fs::metadata(path).unwrap().created().ok()?;
    Some(created.duration_since(UNIX_EPOCH).ok()?.as_millis())
}

/// Returns two clusters of one node that have not started yet, and whose data directories are twins.
fn prepare_twins(store: &Store) -> (Cluster, Cluster) {
    let url = store.url_setting();
    let settings = [&SETTINGS[..], &[url.as_str()]].concat();
    let first = Cluster::new(1, &settings);
    let second = Cluster::new(1, &settings);
    create_twin_directories(&first.data_directory(1), &second.data_directory(1));
    (first, second)
}

fn copy_data(from: &Cluster, to: &Cluster) {
    let contents = from.data_directory(1).join(".");
    assert!(Command::new("cp").arg("-a").arg(contents).arg(to.data_directory(1)).status().unwrap().success());
}

/// A stopped cluster with two remote segments, and its running clone.
struct Twins {
    original: Cluster,
    clone: Cluster,
    topic: Topic,
    /// The backups and the topic's objects that the store had when the original stopped.
    inherited: Vec<PathBuf>,
}

impl Twins {
    fn start(store: &Store) -> Self {
        let (mut original, mut clone) = prepare_twins(store);
        original.restart(1);
        let topic = Topic::create_tiered(&original, 3);
        store.wait_for_segments(2);
        original.stop(1);

        let mut inherited = store.list();
        inherited.retain(|path| path.parent().is_some_and(|parent| file_name(parent) != "owner"));
        copy_data(&original, &clone);
        clone.restart(1);
        wait_for_status(&clone, "the clone owns the directory, but keeps what it has inherited", |status| {
            status["ownership"] == "sole" && status["keeps_inherited"] == true
        });
        Self { original, clone, topic, inherited }
    }
}

#[track_caller]
fn stop_and_recover(cluster: &mut Cluster) {
    cluster.stop(1);
    recover(cluster);
}

#[track_caller]
fn recover(cluster: &Cluster) {
    let command = format!("quorum recover --yes --data-dir {}", cluster.data_directory(1).display());
    let (code, output) = dohle(cluster, 1, &command);
    assert_eq!(code, Some(0), "{output}");
}

#[test]
fn a_clone_that_runs_alone_cannot_damage_the_original() {
    let store = Store::new();
    let Twins { mut original, mut clone, topic, inherited } = Twins::start(&store);
    let data = store.list_with("log");

    // The clone uploads, frees its disk, and deletes its own objects.
    let mut cloned_topic = topic.copy_in(&clone);
    cloned_topic.append(1);
    cloned_topic.wait_until_tiered();
    run(&clone, 1, "topic delete jobs --purge --yes");
    poll_until("only the original's records are left", || store.list_with("log"), |found| *found == data);
    let has_finding = |(_, text): &(Option<i32>, String)| text.contains("[remote_objects_kept]");
    poll_until("the kept records are a finding", || dohle(&clone, 1, "status"), has_finding);
    clone.stop(1);
    let lost: Vec<&PathBuf> = inherited.iter().filter(|path| !path.exists()).collect();
    assert!(lost.is_empty(), "{lost:?}");

    original.restart(1);
    wait_for_status(&original, "the original is foreign", |status| status["ownership"] == "foreign");
    topic.wait_for_start(0);

    // One claim gives the original its directory back, and confirms it after its restart.
    claim(&original, "remote claim --accept-loss --yes");
    wait_for_status(&original, "the original is confirmed", |status| {
        status["ownership"] == "sole" && status["keeps_inherited"] == false
    });
    wait_for_problems(&original, "--data", &[]);
}

#[test]
fn a_recovery_does_not_adopt_the_uploads_that_a_claim_has_given_up() {
    let store = Store::new();
    let Twins { mut original, mut clone, topic, .. } = Twins::start(&store);
    let mut cloned_topic = topic.copy_in(&clone);
    cloned_topic.append(2);
    cloned_topic.wait_until_tiered();
    clone.stop(1);

    original.restart(1);
    wait_for_status(&original, "the original is foreign", |status| status["ownership"] == "foreign");
    claim(&original, "remote claim --accept-loss --yes");
    stop_and_recover(&mut original);

    // The clone's list ends after the original's log, so adopting it would move the remote end and the local start.
    original.restart(1);
    topic.wait_until_tiered();
    topic.wait_for_start(0);
}

#[test]
fn a_recovery_before_a_claim_does_not_adopt_uploads_that_contradict_the_log() {
    let store = Store::new();
    let Twins { mut original, mut clone, mut topic, .. } = Twins::start(&store);
    let mut cloned_topic = topic.copy_in(&clone);
    cloned_topic.diverge();
    cloned_topic.append(3);
    cloned_topic.wait_until_tiered();
    clone.stop(1);

    // Both have restarted once, so they write offset 30 in the same leader epoch.
    original.restart(1);
    wait_for_status(&original, "the original is foreign", |status| status["ownership"] == "foreign");
    topic.append(1);
    stop_and_recover(&mut original);

    // The clone's list ends after the original's log, so adopting it would move the log's end.
    original.restart(1);
    topic.wait_for_start(0);
    topic.wait_for_offset(LATEST, topic.end());
}

#[test]
fn a_recovery_after_a_conflict_waits_until_the_operator_accepts_a_continuation() {
    let store = Store::new();
    let Twins { mut original, mut clone, topic, .. } = Twins::start(&store);
    let mut cloned_topic = topic.copy_in(&clone);
    cloned_topic.append(2);
    cloned_topic.wait_until_tiered();
    clone.stop(1);

    original.restart(1);
    let find = |prefix: &str| store.list().into_iter().find(|path| file_name(path).starts_with(prefix));
    poll_until("the original leaves a notice", || find("conflict-"), Option::is_some);
    stop_and_recover(&mut original);
    original.restart(1);
    poll_until("a leader is elected", || topic.connect_to_leader().is_some(), |is_elected| *is_elected);
    assert!(topic.try_fetch(0).is_err());

    // The clone has uploaded one batch more than the original has.
    claim(&original, "remote claim --adopt-uploads --yes");
    topic.wait_for_offset(LATEST, cloned_topic.tail());
}

#[test]
fn a_recovery_does_not_adopt_the_deletions_of_a_copy_that_has_left_no_fork_marker() {
    let store = Store::new();
    let Twins { mut original, mut clone, topic, inherited } = Twins::start(&store);

    // The trim passes the remote end, so the clone's list continues nothing, and has records that the original lacks.
    let mut cloned_topic = topic.copy_in(&clone);
    cloned_topic.append(1);
    trim(&clone, JOBS, cloned_topic.end());
    cloned_topic.append(2);
    cloned_topic.wait_until_tiered();
    clone.stop(1);

    // A copy that is resumed with its memory, and runs for less than a round, writes no marker.
    let markers: Vec<PathBuf> = store.list().into_iter().filter(|path| file_name(path).starts_with("fork-")).collect();
    assert!(!markers.is_empty());
    markers.iter().for_each(|marker| fs::remove_file(marker).unwrap());

    recover(&original);
    original.restart(1);
    wait_for_adoption_request(&original, "deletes the records from offset 0 to 40");
    assert!(topic.try_fetch(0).is_err());

    for list in store.list_with("list").into_iter().filter(|list| !inherited.contains(list)) {
        fs::remove_file(list).unwrap();
    }
    topic.wait_for_start(0);
}

#[test]
fn inherited_objects_are_deleted_after_a_claim() {
    let store = Store::new();
    let twins = Twins::start(&store);
    trim(&twins.clone, JOBS, 10);
    wait_for_status(&twins.clone, "unused records are kept", |status| status["kept_bytes"].as_u64() > Some(0));

    claim(&twins.clone, "remote claim --yes");
    store.wait_for_segments(1);
    wait_for_status(&twins.clone, "nothing is kept", |status| status["keeps_inherited"] == false);
    twins.topic.copy_in(&twins.clone).wait_for_start(10);
}

#[test]
fn a_full_restart_keeps_the_older_objects_until_a_claim() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let mut topic = Topic::create_tiered(&cluster, 3);
    store.wait_for_segments(2);
    let data = store.list_with("log");

    // The machine could be replaced by a snapshot with its memory at this point, and the node would see no difference.
    cluster.stop(1);
    cluster.restart(1);
    wait_for_status(&cluster, "the cluster owns the directory, but keeps what it has inherited", |status| {
        status["ownership"] == "sole" && status["keeps_inherited"] == true
    });

    // Uploads, local retention and reads need no operator.
    topic.append(1);
    topic.wait_until_tiered();
    topic.wait_for_start(0);

    trim(&cluster, JOBS, 10);
    wait_for_status(&cluster, "unused records are kept", |status| status["kept_bytes"].as_u64() > Some(0));
    assert!(data.iter().all(|path| path.exists()), "{data:?}");

    claim(&cluster, "remote claim --yes");
    store.wait_for_segments(2);
    assert!(!data[0].exists());
    topic.wait_for_start(10);
}

#[test]
fn a_suspension_keeps_the_older_objects_until_a_claim_makes_the_earlier_disks_an_old_copy() {
    let store = Store::new();
    let (mut cluster, mut copy) = prepare_twins(&store);
    cluster.restart(1);
    let topic = Topic::create_tiered(&cluster, 3);
    store.wait_for_segments(2);
    let first_segment = cluster.partition_dir(1, "jobs-0").join("00000000000000000000.log");
    poll_until("the first segment has left the disk", || first_segment.exists(), |exists| !*exists);
    let data = store.list_with("log");
    let list = store.list_with("list").remove(0);

    // This is a snapshot of the running machine, which is resumed an hour later. Only the store shows that time.
    cluster.freeze(1);
    copy_data(&cluster, &copy);
    store.age_claims(Duration::from_secs(3_600));
    cluster.resume(1);

    trim(&cluster, JOBS, 10);
    wait_for_status(&cluster, "unused records are kept", |status| status["kept_bytes"].as_u64() > Some(0));
    assert!(list.exists() && data.iter().all(|path| path.exists()), "{:?}", store.list());
    assert!(store.list().iter().any(|path| file_name(path).starts_with("fork-unproven-")));

    claim(&cluster, "remote claim --yes");
    store.wait_for_segments(1);
    assert!(!list.exists() && !data[0].exists());
    cluster.stop(1);

    // The copy still starts at offset 0, so its consumers must wait instead of skipping the deleted records.
    copy.restart(1);
    wait_for_status(&copy, "the copy is foreign", |status| status["ownership"] == "foreign");
    let copied_topic = topic.copy_in(&copy);
    copied_topic.assert_unreadable(0);
    assert_eq!(copied_topic.look_up(EARLIEST), 0);
    wait_for_problems(&copy, "", &[file_name(&list)]);
    assert_refused(&copy, "the store lacks the remote records of jobs-0");
}

#[test]
fn a_resumed_broker_writes_no_list_before_a_round_has_noticed_the_suspension() {
    // With this interval, the only round is the one that verifies the first claim.
    let store = Store::new();
    let url = store.url_setting();
    let mut settings = SETTINGS.to_vec();
    settings.retain(|setting| !setting.starts_with("dohle.remote.check.interval.ms="));
    settings.extend(["dohle.remote.check.interval.ms=3600000", url.as_str()]);
    let cluster = Cluster::start(1, &settings);
    wait_for_status(&cluster, "the only round has ended", |status| status["brokers"][0]["sees_marker"] == true);

    create_topic(&cluster.client(), JOBS, (1, 1), &[&SEGMENT_SETTINGS[..], &[TIERED]].concat());
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(3);
    topic.wait_for_offset(LATEST_TIERED, topic.tail() - 1);
    let lists = store.list_with("list");

    // The machine is resumed a day later. A recovered original could not recognize a list that it writes.
    store.age_claims(Duration::from_secs(86_400));
    trim(&cluster, JOBS, 10);
    topic.append(1);

    // Each attempt writes the clock object again. The last one shows that an earlier one has ended.
    let find_clock = || store.list().into_iter().find(|path| file_name(path).starts_with("clock-"));
    for _ in 0..3 {
        let clock = poll_until("the leader reads the store's clock", find_clock, Option::is_some).unwrap();
        assert_eq!(store.list_with("list"), lists);
        fs::remove_file(clock).unwrap();
    }

    claim(&cluster, "remote claim --yes");
    topic.wait_for_offset(LATEST_TIERED, topic.tail() - 1);
    topic.wait_for_start(10);
}
