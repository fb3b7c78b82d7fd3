//! Tests of a Dohle cluster that mirrors another one, and of each kind of promotion.

use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{ProducerEpoch, ProducerId};
use dohle::record::BatchBuilder;
use rdkafka::producer::Producer;
use rustix::process::Signal;
use serde_json::json;

use super::topics::{
    COMPACTED, ORDERS, TRIMMED, TRIMMED_START, append, append_batch, assert_read_only, commit, fill_compacted,
    fill_orders, fill_trimmed, find_leaders, read_commit, read_logs, set_setting, topic_id, trim,
    wait_for_committed_orders, wait_for_copy, wait_for_logs, wait_for_markers, wait_for_setting,
};
use super::{
    MIRROR, SETTINGS, assert_promotion_is_refused, promote, promote_with, run, run_mirror, wait_for_status,
    wait_until_caught_up,
};
use crate::clients::transactions::{begin_with, read_committed_through};
use crate::cluster::Cluster;
use crate::health::{json_at, wait_for_output};
use crate::kafka_api::wire::now;
use crate::process::{DOHLE, Server, TIMEOUT, eventually, poll_until};
use crate::security::commands::{Outcome, shell};

const GROUP: &str = "readers";
const TARGET_NODES: usize = 3;

/// A topic that the mirror excludes.
const PRIVATE: &str = "private";
/// A topic that the source gets after the mirror has started.
const REFUNDS: &str = "refunds";

fn register_schema(cluster: &Cluster, subject: &str, avro_type: &str) -> Outcome {
    shell(cluster, 1, &format!(r#"echo '"{avro_type}"' | dohle schema register {subject} --type avro"#))
}

/// Registers a schema in a registry that may still be starting, and returns the command's output.
#[track_caller]
fn register_when_ready(cluster: &Cluster, subject: &str, avro_type: &str) -> String {
    let register = || register_schema(cluster, subject, avro_type);
    poll_until("the registry accepts a schema", register, |outcome| outcome.code == Some(0)).out
}

/// Creates the mirror, and checks what it copies from a source that already has records.
fn check_first_copy(source: &Cluster, target: &Cluster) {
    // The kernel accepts the connections to this listener, but nothing responds on them.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let outcome = run_mirror(target, "create", &format!("--from {} --dry-run", frozen.local_addr().unwrap()));
    outcome.assert_fails(3, "cannot reach the source");

    let options = format!("--from {} --exclude-topics {PRIVATE}", source.bootstrap());
    let plan = run_mirror(target, "create", &format!("{options} --dry-run")).ok();
    assert!(plan.contains(ORDERS) && !plan.contains(PRIVATE), "{plan}");
    assert_eq!(run(target, "mirror list -o json").json(), json!([]));

    run_mirror(target, "create", &options).ok();
    wait_until_caught_up(target);
    assert_eq!(read_commit(target, GROUP, ORDERS, 0), 7);
    for topic in [ORDERS, COMPACTED, TRIMMED] {
        wait_for_copy(source, target, topic);
    }
    assert_eq!(read_logs(target, TRIMMED)[0].start, TRIMMED_START);
    assert_eq!(find_leaders(target, PRIVATE), None);
    wait_for_committed_orders(target, &[]);
    wait_for_setting(target, COMPACTED, "cleanup.policy", "compact");
    wait_for_output(target, 1, "schema get 1", 0, "string");
}

fn check_changes_are_refused(target: &Cluster) {
    assert_read_only(target, ORDERS);
    for command in [
        format!("topic add-partitions {ORDERS} --count 1"),
        format!("config set --topic {ORDERS} retention.ms=1000"),
        format!("topic trim {ORDERS} --all --yes"),
        format!("mirror delete {MIRROR} --yes"),
    ] {
        // While a leader or the controller is moving, an attempt fails for another reason.
        let is_decided = |outcome: &Outcome| outcome.code == Some(0) || outcome.err.contains("mirror promote");
        let outcome = poll_until(&format!("`{command}` is refused"), || run(target, &command), is_decided);
        assert_ne!(outcome.code, Some(0), "{command}: {outcome:?}");
    }
    assert_ne!(register_schema(target, "refunds-value", "int").code, Some(0));

    // Durability is a matter of each cluster.
    run(target, &format!("config set --topic {ORDERS} durability=fsync")).ok();
}

/// Changes the source while the mirror is paused, and checks that every change arrives once it has resumed.
fn check_changes_follow(source: &Cluster, target: &Cluster) {
    run_mirror(target, "pause", "").ok();
    wait_for_status(target, 1, "the mirror is paused", |status| status["state"] == "paused");
    run(source, &format!("topic create {REFUNDS}")).ok();
    append(source, REFUNDS, "first");
    run(source, &format!("topic add-partitions {ORDERS} --total 3")).ok();
    set_setting(source, ORDERS, "retention.ms", "123456789");
    append(source, TRIMMED, "later");
    trim(source, TRIMMED, TRIMMED_START + 10);
    commit(source, GROUP, ORDERS, 9);
    register_when_ready(source, "payments-value", "long");
    assert_promotion_is_refused(target, "is paused");
    assert_eq!(find_leaders(target, REFUNDS), None);

    run_mirror(target, "resume", "").ok();
    for topic in [REFUNDS, ORDERS, TRIMMED] {
        wait_for_copy(source, target, topic);
    }
    wait_for_setting(target, ORDERS, "retention.ms", "123456789");
    poll_until("the new offset is copied", || read_commit(target, GROUP, ORDERS, 0), |offset| *offset == 9);
    wait_for_output(target, 1, "schema get 2", 0, "long");
}

fn check_deletions_are_not_copied(source: &Cluster, target: &Cluster) {
    let refunds = read_logs(target, REFUNDS);
    run(source, &format!("topic delete {REFUNDS} --yes")).ok();
    run(source, &format!("group delete {GROUP} --yes")).ok();

    // Once this change has arrived, the mirror has compared the clusters after the deletions.
    set_setting(source, ORDERS, "retention.ms", "987654321");
    wait_for_setting(target, ORDERS, "retention.ms", "987654321");
    commit(source, "auditors", ORDERS, 1);
    poll_until("a later offset is copied", || read_commit(target, "auditors", ORDERS, 0), |offset| *offset == 1);
    wait_for_logs(target, REFUNDS, "the records are still there", |logs| logs == refunds.as_slice());
    assert_eq!(read_commit(target, GROUP, ORDERS, 0), 9);
}

fn check_planned_promotion(source: &Cluster, target: &Cluster) {
    let producer = begin_with(&source.client(), "billing", ORDERS, "paid last");
    assert_promotion_is_refused(target, "a transaction is open");
    assert_read_only(target, ORDERS);

    producer.commit_transaction(TIMEOUT).unwrap();
    let orders = wait_for_markers(source, ORDERS);
    promote(target, TARGET_NODES);
    wait_for_logs(target, ORDERS, "nothing is missing or added", |logs| logs == orders.as_slice());
    append(target, ORDERS, "plain");

    // This producer starts at sequence 0, so its batch would be dropped if it were mistaken for a copied producer.
    begin_with(&target.client(), "billing", ORDERS, "paid here").commit_transaction(TIMEOUT).unwrap();
    wait_for_committed_orders(target, &["paid last", "plain", "paid here"]);
    let registered = register_when_ready(target, "refunds-value", "int");
    assert!(registered.contains("schema 3 "), "{registered}");

    run_mirror(target, "delete", "--yes").ok();
    append(target, REFUNDS, "second");
}

#[test]
fn a_standby_follows_its_source_until_a_planned_promotion() {
    let settings = [&SETTINGS[..], &["dohle.schema.registry.listen=127.0.0.1:0"]].concat();
    let source = Cluster::start(1, &settings);
    let target = Cluster::start(TARGET_NODES, &settings);
    fill_orders(&source, 1);
    fill_compacted(&source);
    fill_trimmed(&source, 1);
    run(&source, &format!("topic create {PRIVATE}")).ok();
    commit(&source, GROUP, ORDERS, 7);
    register_when_ready(&source, "orders-value", "string");

    check_first_copy(&source, &target);
    check_changes_are_refused(&target);
    check_changes_follow(&source, &target);
    check_deletions_are_not_copied(&source, &target);
    check_planned_promotion(&source, &target);
}

#[test]
fn a_slow_producer_prevents_a_planned_promotion() {
    let source = Cluster::start(1, &SETTINGS);
    let target = Cluster::start(1, &SETTINGS);
    run(&source, &format!("topic create {ORDERS}")).ok();
    append(&source, ORDERS, "first");
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();
    wait_until_caught_up(&target);

    let outcome = thread::scope(|scope| {
        let (_running, stopped) = sync_channel::<()>(1); // dropping the sender stops the producer
        let source = &source;
        scope.spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(300)) == Err(RecvTimeoutError::Timeout) {
                append(source, ORDERS, "more");
            }
        });
        run_mirror(&target, "promote", "--timeout 5 --yes")
    });
    outcome.assert_fails(5, "was not promoted");
    promote(&target, 1);
    wait_for_copy(&source, &target, ORDERS);
}

#[test]
fn a_producer_with_the_id_of_a_copied_one_loses_no_record() {
    let first_batch = |value: &[u8]| -> Bytes {
        let builder = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(0), 0);
        let batch = builder.record(now(), None, Some(value), &[]).build();
        batch.parts().map(|part| &part[..]).concat().into()
    };
    let source = Cluster::start(1, &SETTINGS);
    let target = Cluster::start(1, &SETTINGS);
    run(&source, &format!("topic create {ORDERS} --partitions 1")).ok();
    append_batch(&source, ORDERS, &first_batch(b"copied"));
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();
    wait_for_copy(&source, &target, ORDERS);
    promote(&target, 1);

    // The batch has the id, the epoch and the sequence of the copied one. Only its own retry is a duplicate.
    let local = first_batch(b"written here");
    append_batch(&target, ORDERS, &local);
    append_batch(&target, ORDERS, &local);
    assert_eq!(read_logs(&target, ORDERS)[0].end, 2);
}

/// Starts a swap that an open transaction holds up, and interrupts it. Returns its exit code and its error output.
fn interrupt_swap(standby: &Cluster, options: &str) -> (Option<i32>, String) {
    // The command runs through `env`, so that its output is not taken for the log of a node.
    let mut command = Command::new("env");
    command.args([DOHLE, "mirror", "promote", MIRROR, "--admin", standby.admin(1)]).args(options.split(' '));
    let mut swap = Server::start("the swap", &mut command);
    eventually("the swap waits for the transaction", || {
        let log = swap.log();
        if swap.exit_status().is_some() {
            swap = Server::start("the swap", &mut command);
        } else if log.iter().any(|line| line.ends_with("partitions are demoted")) {
            return Ok(());
        }
        Err(log)
    });
    (swap.stop(Signal::INT).code(), swap.log().join("\n"))
}

#[test]
fn two_clusters_swap_their_roles_and_a_forced_promotion_aborts_what_is_open() {
    let east = Cluster::start(1, &SETTINGS);
    let mut west = Cluster::start(1, &SETTINGS);
    run(&east, &format!("topic create {ORDERS}")).ok();
    append(&east, ORDERS, "1 east");
    commit(&east, GROUP, ORDERS, 1);
    run(&east, &format!("topic create {REFUNDS}")).ok();
    let original_id = topic_id(&east, ORDERS);
    let error = run_mirror(&west, "create", &format!("--from {} --topics '*'", east.bootstrap()));
    error.assert_fails(2, "`*` is not a valid regular expression: repetition operator missing expression\n");
    run_mirror(&west, "create", &format!("--from {}", east.bootstrap())).ok();
    wait_until_caught_up(&west);

    let kafka_port = format!("--reverse --source-admin {} --advertise {} --yes", east.bootstrap(), west.bootstrap());
    run_mirror(&west, "promote", &kafka_port).assert_fails(3, "check that --source-admin is the admin port");

    let reverse = format!("--reverse --source-admin {} --advertise {} --yes", east.admin(1), west.bootstrap());
    let producer = begin_with(&east.client(), "refunds", REFUNDS, "holds up the swap");
    let (code, error) = interrupt_swap(&west, &reverse);
    assert!(code == Some(1) && error.contains("run this command again to continue"), "{code:?}: {error}");
    producer.commit_transaction(TIMEOUT).unwrap();
    poll_until("the roles are swapped", || run_mirror(&west, "promote", &reverse), |outcome| outcome.code == Some(0));
    wait_for_status(&east, 1, "the old primary is the standby", |status| status["state"] == "copying");
    assert_read_only(&east, ORDERS);
    assert_eq!(read_commit(&west, GROUP, ORDERS, 0), 1);
    append(&west, ORDERS, "2 west");
    commit(&west, GROUP, ORDERS, 2);
    wait_until_caught_up(&east);
    wait_for_copy(&west, &east, ORDERS);
    assert_eq!(read_commit(&east, GROUP, ORDERS, 0), 2);
    assert_eq!(topic_id(&east, ORDERS), original_id, "the topic should be kept, and not be copied again");

    append(&west, REFUNDS, "first");
    wait_for_copy(&west, &east, REFUNDS);

    let _producer = begin_with(&west.client(), "billing", ORDERS, "3 never committed");
    wait_for_logs(&east, ORDERS, "the open transaction is copied", |logs| logs[0].end == 3);
    west.kill(1);
    assert_promotion_is_refused(&east, "was not promoted");
    assert_read_only(&east, ORDERS);

    // The group's offset may stand for output in this copy, of which the purge leaves no trace.
    let deletion_warning = "lost copied records of topic refunds";
    assert!(!run_mirror(&east, "promote", "--force --dry-run").err.contains(deletion_warning));
    run(&east, &format!("topic delete {REFUNDS} --yes")).ok();
    let purge = || run(&east, &format!("topic purge {REFUNDS} --yes"));
    poll_until("the copy is purged", purge, |outcome| outcome.code == Some(0));

    run_mirror(&east, "promote", "--force --yes").assert_fails(5, deletion_warning);
    let forced = run_mirror(&east, "promote", "--force --accept-loss --yes");
    assert!(forced.err.contains(deletion_warning), "{forced:?}");
    assert!(forced.code == Some(0) && forced.err.contains("Open transactions are aborted"), "{forced:?}");
    append(&east, ORDERS, "4 east");
    assert_eq!(read_committed_through(&east.client(), ORDERS, "4 east"), ["1 east", "2 west", "4 east"]);
    assert_eq!(read_commit(&east, GROUP, ORDERS, 0), 2);
}

#[test]
fn a_repeated_promotion_does_not_abort_a_commit_that_no_coordinator_remembers() {
    let source = Cluster::start(1, &SETTINGS);
    let mut target = Cluster::start(1, &SETTINGS);
    run(&source, &format!("topic create {ORDERS} --partitions 1")).ok();
    append(&source, ORDERS, "copied");
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();
    wait_until_caught_up(&target);
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    run(&target, &format!("metadata backup {}", backup.display())).ok();
    promote_with(&target, 1, "--force --yes");

    let producer = begin_with(&target.client(), "billing", ORDERS, "paid");
    let logs = wait_for_logs(&target, ORDERS, "the batch is written", |logs| logs[0].end == 2);
    let producer_id = logs[0].batches[1].producer_id.0;
    let segment = target.partition_dir(1, &format!("{ORDERS}-0")).join("00000000000000000000.log");
    let without_marker = fs::read(&segment).unwrap();
    producer.commit_transaction(TIMEOUT).unwrap();
    drop(producer);

    // The disaster loses the marker, the promotion and the coordinator's topic, which the operator then purges.
    target.kill(1);
    fs::write(&segment, without_marker).unwrap();
    let data = target.data_directory(1);
    fs::remove_dir_all(data.join("metadata")).unwrap();
    run(&target, &format!("metadata restore {} --data-dir {}", backup.display(), data.display())).ok();
    target.restart(1);
    let list_strays = || json_at(target.admin(1), "stray list");
    let strays = poll_until("the stray is reported", list_strays, |strays| strays[0]["name"] == "__transaction_state");
    let purge = format!("stray purge {} --yes", strays[0]["topic_id"].as_str().unwrap());
    poll_until("the stray is purged", || run(&target, &purge), |outcome| outcome.code == Some(0));

    promote_with(&target, 1, "--force --accept-loss --yes");
    assert_eq!(read_logs(&target, ORDERS)[0].end, 2, "the promotion should not have written a marker");

    // An attempt that has timed out may still have written the marker.
    let commit_by_hand = format!("transaction commit --producer-id {producer_id} --topic {ORDERS} --yes");
    let has_ended = |outcome: &Outcome| outcome.code == Some(0) || outcome.err.contains("has no open transaction");
    poll_until("the operator commits the transaction", || run(&target, &commit_by_hand), has_ended);
    assert_eq!(read_committed_through(&target.client(), ORDERS, "paid"), ["copied", "paid"]);
}

#[test]
fn a_forced_promotion_does_not_reuse_the_id_of_a_schema_that_was_not_copied() {
    let settings = [&SETTINGS[..], &["dohle.schema.registry.listen=127.0.0.1:0"]].concat();
    let source = Cluster::start(1, &settings);
    let target = Cluster::start(1, &settings);
    register_when_ready(&source, "orders-value", "string");
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();
    wait_for_output(&target, 1, "schema get 1", 0, "string");
    let dry_run = run_mirror(&target, "promote", "--force --dry-run");
    promote_with(&target, 1, "--force --yes");

    // To the target, this schema is the same as one that was registered just before the promotion, and not copied.
    let uncopied = register_when_ready(&source, "refunds-value", "int");
    assert!(uncopied.contains("schema 2 "), "{uncopied}");
    let local = register_when_ready(&target, "payments-value", "long");
    assert!(!local.contains("schema 2 "), "{local}");
    assert!(dry_run.err.contains("skips millions of ids"), "{dry_run:?}");
}

#[test]
fn a_standby_refuses_schemas_before_its_source_has_any() {
    let settings = [&SETTINGS[..], &["dohle.schema.registry.listen=127.0.0.1:0"]].concat();
    let source = Cluster::start(1, &settings);
    let target = Cluster::start(1, &settings);
    run(&source, &format!("topic create {ORDERS}")).ok();
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();

    // The registry may still be starting.
    let register = || register_schema(&target, "payments-value", "long");
    let is_decided = |outcome: &Outcome| outcome.code == Some(0) || outcome.err.contains("selects the topic _schemas");
    let outcome = poll_until("the registry accepts or refuses the schema", register, is_decided);
    assert_ne!(outcome.code, Some(0), "{outcome:?}");

    // The usual checks come first, so that a caller without permission does not learn of the mirror.
    let invalid = register_schema(&target, "payments-value", "undefined");
    assert!(invalid.code != Some(0) && !invalid.err.contains("selects the topic"), "{invalid:?}");

    register_when_ready(&source, "orders-value", "string");
    wait_for_output(&target, 1, "schema get 1", 0, "string");
}
