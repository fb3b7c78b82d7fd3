//! Tests that no command silently hands out group offsets whose output the mirror's cluster has lost.

use std::fs;

use serde_json::{Value, json};

use super::link::Link;
use super::topics::{ORDERS, append, assert_read_only, commit, read_commit, read_logs, topic_id, wait_for_copy};
use super::{SETTINGS, promote_with, run, run_mirror, wait_for_status, wait_until_caught_up};
use crate::clients::create_topic;
use crate::cluster::Cluster;
use crate::process::poll_until;

const GROUP: &str = "billing";
/// The topic in which the group has written its results for `ORDERS`.
const INVOICES: &str = "invoices";
const OFFSETS: &str = "__consumer_offsets";
const REFUSED: i32 = 5;

#[test]
fn a_forced_promotion_is_refused_until_a_deleted_copy_has_caught_up_again() {
    let source = Cluster::start(1, &SETTINGS);
    let target = Cluster::start(1, &SETTINGS);
    for topic in [ORDERS, INVOICES] {
        create_topic(&source.client(), topic, (1, 1), &[]);
        append(&source, topic, "first");
    }
    commit(&source, GROUP, ORDERS, 1);
    let link = Link::start(source.kafka(1));
    run_mirror(&target, "create", &format!("--from {}", link.address())).ok();
    wait_until_caught_up(&target);
    assert_eq!(read_commit(&target, GROUP, ORDERS, 0), 1);

    link.cut();
    for option in ["--dry-run", "--yes"] {
        let deletion = run(&target, &format!("topic delete {INVOICES} {option}"));
        assert!(deletion.code == Some(0) && deletion.err.contains("a failover is refused"), "{deletion:?}");
    }
    run_mirror(&target, "promote", "--force --dry-run").assert_fails(REFUSED, "dohle topic restore");
    for options in ["--force --dry-run", "--force --yes", "orders --force --yes"] {
        run_mirror(&target, "promote", options).assert_fails(REFUSED, "lost copied records of topic invoices");
    }
    assert_read_only(&target, ORDERS);
    let names_topic = |status: &Value| status["local_loss"]["topics"] == json!([INVOICES]);
    wait_for_status(&target, 1, "the status has the loss", names_topic);
    let status = run_mirror(&target, "status", "").ok();
    assert!(status.contains("lost copied records of topic invoices"), "{status}");
    poll_until("the loss is a finding", || run(&target, "status"), |it| it.out.contains("[mirror_local_loss]"));

    link.restore();
    wait_until_caught_up(&target);
    run_mirror(&target, "promote", "--force --dry-run").ok();
    wait_for_copy(&source, &target, INVOICES);

    // The input would come back with the group's offset, but without the output.
    run_mirror(&target, "delete", "--delete-topics --yes").ok();
    run(&target, &format!("topic restore {ORDERS}")).assert_fails(REFUSED, "cannot return to its mirror");
    run(&target, &format!("topic restore {ORDERS} --accept-loss --dry-run")).ok();
}

#[test]
fn a_forced_promotion_waits_for_the_leaders_and_needs_no_consent_once_killed_nodes_have_caught_up() {
    let mut source = Cluster::start(1, &SETTINGS);
    create_topic(&source.client(), ORDERS, (4, 1), &[]);
    append(&source, ORDERS, "first");

    // The second node has the only replica of some partitions, and the controller does not depend on it.
    let mut target = Cluster::new(2, &[&SETTINGS[..], &["default.replication.factor=1"]].concat());
    target.set_only_seed(1);
    target.configure(2, &["process.roles=broker"]);
    target.launch(1);
    target.launch(2);
    target.wait_all_ready();
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();
    wait_until_caught_up(&target);

    // Only the election after its return will show whether the node has lost records.
    target.kill(2);
    let reason = "has no leader that responds";
    let attempt = || run_mirror(&target, "promote", "--force --timeout 1 --yes");
    let outcome = poll_until("the promotion is checked", attempt, |it| it.code == Some(0) || it.err.contains(reason));
    outcome.assert_fails(REFUSED, reason);

    target.kill(1);
    target.launch(1);
    target.launch(2);
    target.wait_all_ready();

    // The elections mark the mirror, so the wait for the end of the mark must begin after them.
    for topic in [ORDERS, OFFSETS] {
        topic_id(&target, topic);
    }
    wait_until_caught_up(&target);
    source.kill(1);
    promote_with(&target, 2, "--force --yes");
}

#[test]
fn a_forced_promotion_is_refused_after_a_volume_has_lost_its_cache_without_a_reboot() {
    let mut source = Cluster::start(1, &SETTINGS);
    let mut target = Cluster::start(1, &SETTINGS);
    for topic in [ORDERS, INVOICES] {
        create_topic(&source.client(), topic, (1, 1), &[]);
        append(&source, topic, "first");
    }
    commit(&source, GROUP, ORDERS, 1);
    run_mirror(&target, "create", &format!("--from {}", source.bootstrap())).ok();
    wait_until_caught_up(&target);

    // The broker saves its high watermarks every few seconds, and a later one would reveal the loss. The checkpoint
    // file therefore goes back too, as if the broker had been killed before it wrote the next one.
    let directory = target.partition_dir(1, &format!("{INVOICES}-0"));
    let paths = [directory.join("00000000000000000000.log"), directory.with_file_name("checkpoint")];
    let older_contents = paths.each_ref().map(|path| fs::read(path).unwrap());
    for topic in [ORDERS, INVOICES] {
        append(&source, topic, "second");
    }
    commit(&source, GROUP, ORDERS, 2);
    poll_until("the new offset is copied", || read_commit(&target, GROUP, ORDERS, 0), |offset| *offset == 2);

    target.kill(1);
    for (path, content) in paths.iter().zip(older_contents) {
        fs::write(path, content).unwrap();
    }
    source.kill(1);
    target.restart(1);
    assert_eq!(read_logs(&target, INVOICES)[0].end, 1, "the second invoice should be lost");
    assert_eq!(read_commit(&target, GROUP, ORDERS, 0), 2, "the offset should stand for the lost invoice");

    let reason = "may have lost copied records of topic";
    let attempt = || run_mirror(&target, "promote", "--force --yes");
    let outcome = poll_until("the promotion is checked", attempt, |it| it.code == Some(0) || it.err.contains(reason));
    outcome.assert_fails(REFUSED, reason);
    assert_read_only(&target, ORDERS);

    // Any crash of a single node leads here, so the node must count as ready in spite of the mark.
    target.wait_ready(1);
    promote_with(&target, 1, "--force --accept-loss --yes");
}

#[test]
fn a_forced_promotion_is_refused_until_lost_offsets_have_been_copied_again() {
    let source = Cluster::start(1, &SETTINGS);
    let mut target = Cluster::start(1, &SETTINGS);
    for topic in [ORDERS, INVOICES] {
        create_topic(&source.client(), topic, (1, 1), &[]);
        append(&source, topic, "first");
    }
    commit(&source, GROUP, INVOICES, 1);
    let link = Link::start(source.kafka(1));
    run_mirror(&target, "create", &format!("--from {}", link.address())).ok();
    wait_until_caught_up(&target);

    // The first offset has made sure that the group's partition has a segment.
    let directories = [0, 1, 2].map(|index| target.partition_dir(1, &format!("{OFFSETS}-{index}")));
    let segments = directories.iter().map(|directory| directory.join("00000000000000000000.log"));
    let paths = segments.filter(|path| path.exists()).chain([directories[0].with_file_name("checkpoint")]);
    let older_files: Vec<_> = paths.map(|path| (fs::read(&path).unwrap(), path)).collect();
    commit(&source, GROUP, ORDERS, 1);
    poll_until("the offset is copied", || read_commit(&target, GROUP, ORDERS, 0), |offset| *offset == 1);

    target.kill(1);
    for (content, path) in older_files {
        fs::write(path, content).unwrap();
    }
    link.cut();
    target.restart(1);
    assert_eq!(read_commit(&target, GROUP, ORDERS, 0), -1, "the offset should be lost");

    let reason = format!("of topics {OFFSETS}");
    let attempt = || run_mirror(&target, "promote", "--force --yes");
    let outcome = poll_until("the promotion is checked", attempt, |it| it.code == Some(0) || it.err.contains(&reason));
    outcome.assert_fails(REFUSED, &reason);

    link.restore();
    promote_with(&target, 1, "--force --yes");
    assert_eq!(read_commit(&target, GROUP, ORDERS, 0), 1);
}

#[test]
fn a_mirror_that_was_paused_reports_only_the_records_that_a_restored_copy_lacks() {
    let source = Cluster::start(1, &SETTINGS);
    let target = Cluster::start(1, &SETTINGS);
    for topic in [ORDERS, INVOICES] {
        create_topic(&source.client(), topic, (1, 1), &[]);
        append(&source, topic, "first");
    }
    let link = Link::start(source.kafka(1));
    run_mirror(&target, "create", &format!("--from {}", link.address())).ok();
    wait_until_caught_up(&target);

    run_mirror(&target, "pause", "").ok();
    run(&target, &format!("topic delete {INVOICES} --yes")).ok();
    run_mirror(&target, "promote", "--force --accept-loss --yes").ok();
    append(&source, INVOICES, "late");
    wait_for_status(&target, 1, "all records of the deleted copy are late", |status| status["late_records"] == 2);

    run(&target, &format!("topic restore {INVOICES} --accept-loss")).ok();
    wait_for_status(&target, 1, "only the record that was not copied is late", |status| status["late_records"] == 1);
}
