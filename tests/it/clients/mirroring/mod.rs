//! Tests of mirrors between real clusters, and the commands that those tests share.
//!
//! - `standby.rs`: a Dohle source, with planned, reversed and forced promotions.
//! - `bad_source.rs`: a source that sends invalid batches, truncates a log or recreates a topic.
//! - `dead_letters.rs`: a share group whose dead letters wait for a promotion.
//! - `local_loss.rs`: a copy that is deleted, and nodes that are killed, before a forced promotion.
//! - `marks.rs`: a topic that joins a mirror, a group whose offsets cannot be stored, and a name that is taken.
//! - `rate_limit.rs`: the size, the progress and the lag of a first copy that is held back.
//! - `stale_metadata.rs`: a broker that cannot know whether its mirror has been promoted.
//! - `from_kafka.rs`: Apache Kafka as the source, and the offline route through `dohle stray adopt`.
//! - `secured_kafka.rs`: Apache Kafka with TLS, logins and ACLs as the source.
//! - `topics.rs`: fills and reads topics through Kafka's protocol, so that it works with both programs.
//! - `link.rs`: a proxy in front of the source, which can be cut or slow, and can alter or withhold batches.
//!
//! The test of a Dohle source with TLS, logins and ACLs is in `security/mirroring.rs`.

mod bad_source;
mod dead_letters;
mod from_kafka;
mod link;
mod local_loss;
mod marks;
mod rate_limit;
mod secured_kafka;
mod stale_metadata;
mod standby;
pub(super) mod topics;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::health::json_at;
use crate::process::{TIMEOUT, poll_until};
use crate::security::commands::{Outcome, shell};

/// The name of the mirror in every test.
const MIRROR: &str = "old";

/// The settings of every cluster, whether it runs Dohle or Kafka.
const SETTINGS: [&str; 5] = [
    // A client that requests a topic before the mirror has created it must not take its name.
    "auto.create.topics.enable=false",
    "offsets.topic.num.partitions=3",
    "transaction.state.log.num.partitions=1",
    "transaction.state.log.min.isr=1",
    "log.cleaner.backoff.ms=100",
];

/// Runs `dohle` with these arguments against a cluster's first node.
fn run(cluster: &Cluster, arguments: &str) -> Outcome {
    shell(cluster, 1, &format!("dohle {arguments}"))
}

/// Runs a `dohle mirror` subcommand on the test's mirror.
fn run_mirror(cluster: &Cluster, subcommand: &str, options: &str) -> Outcome {
    run(cluster, &format!("mirror {subcommand} {MIRROR} {options}"))
}

/// Waits until a node reports a status that satisfies `is_done`, and returns that status.
#[track_caller]
fn wait_for_status(cluster: &Cluster, node: usize, what: &str, is_done: impl Fn(&Value) -> bool) -> Value {
    poll_until(what, || json_at(cluster.admin(node), &format!("mirror status {MIRROR}")), is_done)
}

/// Waits until the mirror has copied the records, group offsets and start offsets that the source has now.
#[track_caller]
fn wait_until_caught_up(cluster: &Cluster) {
    run_mirror(cluster, "status", &format!("--wait --timeout {}", TIMEOUT.as_secs())).ok();
}

/// Repeats a planned promotion until it succeeds, and waits until all `nodes` know that it has finished.
///
/// A promotion is refused for as long as the source still counts a client that has stopped, or a leader is moving.
#[track_caller]
fn promote(cluster: &Cluster, nodes: usize) {
    promote_with(cluster, nodes, "--yes");
}

#[track_caller]
fn promote_with(cluster: &Cluster, nodes: usize, options: &str) {
    let attempt = || run_mirror(cluster, "promote", options);
    poll_until("the promotion succeeds", attempt, |outcome| outcome.code == Some(0));
    for node in 1..=nodes {
        wait_for_status(cluster, node, "the mirror is promoted", |status| status["state"] == "promoted");
    }
}

/// Checks that a planned promotion is refused for `reason`. An attempt may first time out, but none may succeed.
#[track_caller]
fn assert_promotion_is_refused(cluster: &Cluster, reason: &str) {
    const REFUSED: i32 = 5;
    let attempt = || run_mirror(cluster, "promote", "--timeout 2 --yes");
    let is_decided = |outcome: &Outcome| outcome.code == Some(0) || outcome.err.contains(reason);
    poll_until("the promotion is checked", attempt, is_decided).assert_fails(REFUSED, reason);
}
