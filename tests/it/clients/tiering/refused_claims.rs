//! Tests that `dohle remote claim` refuses a foreign directory whose objects disagree with the metadata.
//!
//! The tests write the objects of the other cluster themselves, so they do not depend on which of two clusters wins.

use std::fs;

use dohle::base::ids::MetadataIndex;
use dohle::metadata::remote::UploadId;
use dohle::remote::{MARKER_KEY, claim_key};

use super::store::{Store, file_name};
use super::topic::Topic;
use super::wait_for_status;
use crate::cluster::Cluster;
use crate::health::{dohle, json_at, wait_for_output};
use crate::process::poll_until;

/// A claim number and a metadata index that the cluster does not reach during a test.
const FAR_AHEAD: u64 = 1_000_000;

/// Starts a node with two remote segments, and lets it lose its directory to a later claim.
fn start_foreign_node(store: &Store) -> (Cluster, Topic) {
    let cluster = store.start_node(&[]);
    let topic = Topic::create_tiered(&cluster, 3);
    store.wait_for_segments(2);

    write_later_claim(store);
    wait_for_status(&cluster, "the directory is foreign", |status| status["ownership"] == "foreign");
    (cluster, topic)
}

fn write_later_claim(store: &Store) {
    let marker = store.list().into_iter().find(|path| path.ends_with(MARKER_KEY)).unwrap();
    let directory = marker.parent().unwrap().parent().unwrap();
    fs::write(directory.join(claim_key(FAR_AHEAD, 1)), "").unwrap();
}

/// Checks that a claim and its dry run fail with `reason`, and that the directory stays foreign.
#[track_caller]
pub(super) fn assert_refused(cluster: &Cluster, reason: &str) {
    for command in ["remote claim --dry-run", "remote claim --yes"] {
        let is_decided = |(code, output): &(Option<i32>, String)| *code == Some(0) || output.contains(reason);
        let (code, output) = poll_until("the claim is decided", || dohle(cluster, 1, command), is_decided);
        assert!(code == Some(5) && output.contains("add --accept-loss"), "{command}: {output}");
    }
    let read_ownership = || json_at(cluster.admin(1), "remote status")["ownership"].clone();
    assert_eq!(poll_until("the status is shown", read_ownership, |ownership| ownership.is_string()), "foreign");
}

#[track_caller]
fn claim(cluster: &Cluster, command: &str) {
    wait_for_output(cluster, 1, command, 0, "claimed the directory");
    wait_for_status(cluster, "the cluster is the sole owner", |status| status["ownership"] == "sole");
}

#[test]
fn a_claim_gives_up_unknown_uploads_only_if_the_loss_is_accepted() {
    let store = Store::new();
    let (cluster, topic) = start_foreign_node(&store);
    let list = store.list_with("list").remove(0);
    let later_id = UploadId { index: MetadataIndex(FAR_AHEAD), nonce: 1 };
    let later_list = list.with_file_name(format!("{later_id}.list"));
    fs::copy(&list, &later_list).unwrap();

    assert_refused(&cluster, "the store has uploads of jobs-0 that this cluster lacks");
    assert!(later_list.exists());

    claim(&cluster, "remote claim --yes --accept-loss");
    topic.wait_for_start(0);
}

#[test]
fn a_claim_is_refused_until_a_missing_segment_list_is_back() {
    let store = Store::new();
    let (cluster, topic) = start_foreign_node(&store);
    let list = store.list_with("list").remove(0);
    let contents = fs::read(&list).unwrap();
    fs::remove_file(&list).unwrap();

    assert_refused(&cluster, "the store lacks the remote records of jobs-0");
    wait_for_output(&cluster, 1, "remote claim --dry-run --accept-loss", 0, "would claim the directory");

    fs::write(&list, contents).unwrap();
    claim(&cluster, "remote claim --yes");
    topic.wait_for_start(0);
}

#[test]
fn a_claim_first_wins_the_number_for_which_a_clone_would_compete() {
    let store = Store::new();
    let cluster = Cluster::start(1, &[store.url_setting().as_str(), "dohle.remote.check.interval.ms=3600000"]);
    wait_for_status(&cluster, "the only round has ended", |status| status["brokers"][0]["sees_marker"] == true);

    claim(&cluster, "remote claim --yes");
    let objects = store.list();
    let is_second_claim = |name: &str| name.starts_with("claim-00000000000000000002-");
    assert!(objects.iter().any(|path| is_second_claim(file_name(path))), "{objects:?}");
}

#[test]
fn a_claim_first_records_a_loss_that_no_round_has_noticed() {
    let store = Store::new();
    let cluster = Cluster::start(1, &[store.url_setting().as_str(), "dohle.remote.check.interval.ms=3600000"]);
    wait_for_status(&cluster, "the only round has ended", |status| status["brokers"][0]["sees_marker"] == true);
    write_later_claim(&store);

    // Only a cluster that has recorded the directory as foreign writes a conflict notice.
    claim(&cluster, "remote claim --yes");
    let objects = store.list();
    assert!(objects.iter().any(|path| file_name(path).starts_with("conflict-")), "{objects:?}");
}
