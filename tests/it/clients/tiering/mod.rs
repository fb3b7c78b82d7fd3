//! Tests of tiered storage with real nodes, whose store is a directory.
//!
//! - `readers.rs`: every kind of reader on records that only the store has.
//! - `lifecycle.rs`: retention, DeleteRecords, switching tiering on and off, and deleting a topic.
//! - `replicas.rs`: followers, new and rebuilt replicas, leader changes, and a node with the wrong directory.
//! - `faults.rs`: a store that is away or damaged, and a copy of the cluster's disks.
//! - `clones.rs`: a clone with the same bytes and creation time, which runs while the original is stopped, and a
//!   restart or a suspension of all brokers, which looks the same.
//! - `restore.rs`: `dohle cluster restore`.
//! - `lost_metadata.rs`: old backups, which do not know that a topic was tiered.
//! - `new_cluster.rs`: a new bootstrap on the same disks, and the return to the first one.
//! - `refused_claims.rs`: the cases in which `dohle remote claim` would lose records.
//! - `transactions.rs`: a transaction that has lost its markers after some of its records were uploaded.
//! - `store.rs`, `topic.rs`: the store's files, and a topic whose segments and records are known.
//!
//! The test with an S3 server is a Python program, which `.ci/nightly tiering` runs for longer.

mod clones;
mod corrupt_epochs;
mod faults;
mod lifecycle;
mod lost_metadata;
mod new_cluster;
mod readers;
mod refused_claims;
mod replicas;
mod restore;
mod reused_offsets;
mod store;
mod topic;
mod transactions;

use std::collections::BTreeSet;

use serde_json::Value;

use crate::cluster::{Cluster, LONG_SESSION};
use crate::health::{dohle, join_words, json_at};
use crate::process::poll_until;
use crate::security::commands::shell;

/// The settings of every cluster, apart from the URL of its store.
const SETTINGS: [&str; 7] = [
    // A local segment is deleted only two or three of the keeper's rounds after its upload.
    "dohle.remote.check.interval.ms=300",
    "log.retention.check.interval.ms=100",
    "auto.create.topics.enable=false",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
    // A fencing would move the leaders that the tests have chosen.
    LONG_SESSION,
];

/// Waits until the output of `dohle remote status` on the first node satisfies `is_done`.
#[track_caller]
fn wait_for_status(cluster: &Cluster, what: &str, is_done: impl Fn(&Value) -> bool) {
    poll_until(what, || json_at(cluster.admin(1), "remote status"), is_done);
}

/// Repeats a `dohle remote claim` on the first node until it succeeds. After all brokers have been stopped, a test must
/// do so before it checks which of the older objects are deleted, because the cluster would keep all of them (T9).
#[track_caller]
fn claim(cluster: &Cluster, command: &str) {
    poll_until("the claim succeeds", || dohle(cluster, 1, command), |(code, _)| *code == Some(0));
}

/// Waits until a leader requests `dohle remote claim --adopt-uploads`, and gives this reason.
#[track_caller]
fn wait_for_adoption_request(cluster: &Cluster, reason: &str) {
    let is_requested = |(_, text): &(Option<i32>, String)| {
        let words = join_words(text);
        words.contains(reason) && words.contains("--adopt-uploads")
    };
    poll_until("a leader waits for the operator", || dohle(cluster, 1, "status"), is_requested);
}

/// Waits until `dohle remote check` reports problems with exactly these files, and returns its report.
#[track_caller]
fn wait_for_problems(cluster: &Cluster, options: &str, file_names: &[&str]) -> Value {
    let check = || {
        let outcome = shell(cluster, 1, &format!("dohle remote check {options} -o json"));
        (outcome.code, serde_json::from_str::<Value>(&outcome.out).unwrap_or_default())
    };
    let expected: BTreeSet<&str> = file_names.iter().copied().collect();
    let is_expected = |(code, report): &(Option<i32>, Value)| {
        let Some(problems) = report["problems"].as_array() else { return false };
        let found: BTreeSet<&str> = problems.iter().filter_map(|it| it["key"].as_str()?.rsplit('/').next()).collect();
        *code == Some(i32::from(!expected.is_empty())) && found == expected
    };
    poll_until(&format!("the check finds problems with {file_names:?}"), check, is_expected).1
}
