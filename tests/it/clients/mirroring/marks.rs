//! Tests the mark that a mirror gets when a topic joins it, and the groups and topics that keep a mark.

use rdkafka::producer::Producer;
use serde_json::json;

use super::topics::{ORDERS, append, assert_read_only, commit, read_commit, wait_for_copy};
use super::{SETTINGS, assert_promotion_is_refused, promote, run, run_mirror, wait_for_status, wait_until_caught_up};
use crate::clients::create_topic;
use crate::clients::transactions::begin_with;
use crate::cluster::Cluster;
use crate::process::{TIMEOUT, poll_until};

const GROUP: &str = "billing";
/// A topic that the mirror finds after it has stored group offsets.
const INVOICES: &str = "invoices";
const REFUSED: i32 = 5;

#[test]
fn a_topic_that_has_joined_holds_up_a_forced_promotion_and_a_planned_one_waits_for_it() {
    let source = Cluster::start(1, &SETTINGS);
    let target = Cluster::start(1, &SETTINGS);
    create_topic(&source.client(), ORDERS, (1, 1), &[]);
    append(&source, ORDERS, "first");
    commit(&source, GROUP, ORDERS, 1);
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();
    wait_until_caught_up(&target);

    // The topic has records when the mirror first sees it, like one that was hidden. They keep it from catching up.
    run_mirror(&target, "pause", "").ok();
    create_topic(&source.client(), INVOICES, (1, 1), &[]);
    let producer = begin_with(&source.client(), "billing", INVOICES, "first");
    run_mirror(&target, "resume", "").ok();
    wait_for_status(&target, 1, "the mirror is marked", |status| status["local_loss"]["topics"] == json!([]));
    run_mirror(&target, "promote", "--force --yes").assert_fails(REFUSED, "has joined the mirror");
    let status = run_mirror(&target, "status", "").ok();
    assert!(status.contains("Until it has, a forced") && !status.contains("skip input"), "{status}");

    producer.commit_transaction(TIMEOUT).unwrap();
    promote(&target, 1);
    wait_for_copy(&source, &target, INVOICES);
}

#[test]
fn a_group_or_a_topic_that_cannot_be_copied_keeps_the_mark_until_it_is_excluded() {
    let settings = [SETTINGS.as_slice(), &["share.coordinator.state.topic.num.partitions=1"]].concat();
    let mut source = Cluster::start(1, &settings);
    let mut target = Cluster::start(1, &settings);
    create_topic(&source.client(), ORDERS, (1, 1), &[]);
    append(&source, ORDERS, "first");
    commit(&source, GROUP, ORDERS, 1);

    // A share group here has the id of the source's consumer group.
    create_topic(&target.client(), "jobs", (1, 1), &[]);
    append(&target, "jobs", "first");
    run(&target, &format!("config set --group {GROUP} share.auto.offset.reset=earliest")).ok();
    run(&target, &format!("topic consume jobs --share-group {GROUP} --follow --limit 1")).ok();
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();
    wait_until_caught_up(&target);

    // The offsets of other groups are still copied.
    create_topic(&source.client(), INVOICES, (1, 1), &[]);
    commit(&source, "auditors", ORDERS, 1);
    poll_until("the other offset is copied", || read_commit(&target, "auditors", ORDERS, 0), |offset| *offset == 1);

    let reason = "cannot store the offsets of group billing";
    let waited = run_mirror(&target, "status", &format!("--wait --timeout {}", TIMEOUT.as_secs()));
    waited.assert_fails(1, reason);
    waited.assert_fails(1, "is marked");
    poll_until("the status names the group", || run_mirror(&target, "status", ""), |it| it.out.contains(reason));
    poll_until("the mark is a finding", || run(&target, "status"), |it| it.out.contains("[mirror_local_loss]"));
    assert_promotion_is_refused(&target, reason);
    let attempt = || run_mirror(&target, "promote", "--force --yes");
    let outcome = poll_until("the promotion is checked", attempt, |it| it.code == Some(0) || it.err.contains(reason));
    outcome.assert_fails(REFUSED, reason);
    assert_read_only(&target, ORDERS);

    run_mirror(&target, "alter", &format!("--exclude-groups {GROUP}")).ok();
    wait_until_caught_up(&target);
    run_mirror(&target, "promote", "--force --dry-run").ok();

    check_taken_name_is_marked(&mut source, &mut target);
}

/// Gives the source a topic with the name of the target's own `jobs`. The copied offsets may stand for its records.
fn check_taken_name_is_marked(source: &mut Cluster, target: &mut Cluster) {
    let reason = "topic jobs has no copy here";
    create_topic(&source.client(), "jobs", (1, 1), &[]);
    wait_for_status(target, 1, "the mark names the topic", |status| status["local_loss"]["missing"] == reason);
    let status = run_mirror(target, "status", "").ok();
    assert!(status.contains(reason) && !status.contains("has joined the mirror"), "{status}");

    // The offsets of any topic may stand for those records.
    let cause = "topic jobs is not copied: this cluster has another topic of that name";
    let attempt = || run_mirror(target, "promote", &format!("{ORDERS} --dry-run"));
    let outcome = poll_until("the promotion is checked", attempt, |it| it.code == Some(0) || it.err.contains(cause));
    outcome.assert_fails(REFUSED, cause);

    run_mirror(target, "alter", "--exclude-topics jobs").ok();
    wait_for_status(target, 1, "the mark ends", |status| status["local_loss"].is_null());
    run_mirror(target, "alter", "--exclude-topics nothing").ok();
    wait_for_status(target, 1, "the mark returns", |status| status["local_loss"]["missing"] == reason);

    // Only the mark is left to show that the source had the topic.
    source.kill(1);
    target.stop(1);
    target.restart(1);
    let attempt = || run_mirror(target, "promote", "--force --yes");
    let outcome = poll_until("the promotion is checked", attempt, |it| it.code == Some(0) || it.err.contains(reason));
    outcome.assert_fails(REFUSED, reason);
}
