//! Tests of `dohle topic consume` with filters and unreadable partitions, and of `dohle topic replay`.

use serde_json::{Value, json};

use crate::clients::findings::wait_for_finding;
use crate::cluster::{Cluster, LONG_SESSION};
use crate::health::json_at;
use crate::process::poll_until;
use crate::security::commands::shell;

const SETTINGS: [&str; 3] = [
    "offsets.topic.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
    "group.initial.rebalance.delay.ms=0",
];

#[test]
fn an_offline_partition_is_named_and_the_others_are_read() {
    let mut cluster = Cluster::start(3, &SETTINGS);

    // The share group reads another topic first, so that its internal topics are created on three nodes. That
    // topic has never had a record, so the read must end although no lag is reported for it.
    let setup = "dohle topic create payments -p 3 -r 1; dohle topic create other -p 1
        for partition in 0 1 2; do echo paid | dohle topic produce payments -p $partition; done
        dohle config set --group workers share.auto.offset.reset=earliest
        dohle topic consume other --share-group workers";
    shell(&cluster, 1, setup).ok();
    let described = shell(&cluster, 1, "dohle topic describe payments -o json").json();
    let offline = described["partitions"].as_array().unwrap().iter().position(|it| it["leader"] == 3).unwrap();
    cluster.kill(3);

    // Node 3 may have been the active controller, so it can take an election until its partitions have moved.
    wait_for_finding(&cluster, 1, "node_down", "Node 3");

    for flags in ["", "--search paid", "--group billing", "--share-group workers"] {
        let outcome = shell(&cluster, 1, &format!("dohle topic consume payments {flags}"));
        assert_eq!(outcome.out, "paid\npaid\n", "{flags}: {outcome:?}");
        outcome.assert_fails(3, &format!("warning: cannot read payments-{offline}"));
        outcome.assert_fails(3, &format!("error: could not read payments-{offline}"));
        outcome.assert_fails(3, &format!("dohle explain partition payments-{offline}"));
    }

    // A reader that follows reports the partition, and reads it when it returns.
    shell(&cluster, 1, "timeout 120 dohle topic consume payments --follow -n 3 >out 2>err &").ok();
    let read = |cluster: &Cluster, file: &str| shell(cluster, 1, &format!("cat {file}")).out;
    poll_until("the reader warns", || read(&cluster, "err"), |err| err.contains("warning: cannot read"));
    cluster.restart(3);
    poll_until("the reader has all records", || read(&cluster, "out"), |out| out == "paid\npaid\npaid\n");
}

#[test]
fn records_are_selected_by_key_and_end_and_a_corrupt_batch_is_located() {
    let mut cluster = Cluster::start(1, &SETTINGS);
    let setup = r#"dohle topic create a -p 2 -c retention.ms=-1; echo other | dohle topic produce a -p 1
        write() { echo "{\"key\":\"$1\",\"value\":\"$2\",\"timestamp_ms\":$3}" | dohle topic produce a -p 0 -i json; }
        write al first 1000000000000; write alice second 1000000001000; write al third 1000000002000"#;
    shell(&cluster, 1, setup).ok();
    for (flags, expected) in [
        ("--key al", "first\nthird\n"),
        ("--key al --search ird -n 1", "third\n"),
        ("-p 0 --offset 1 --until 2", "second\n"),
        ("--until 2001-09-09T01:46:42", "first\nsecond\n"),
        ("--until 1h", "first\nsecond\nthird\n"),
        ("--until 0", ""),
        ("-p 0 --until now", "first\nsecond\nthird\n"),
    ] {
        assert_eq!(shell(&cluster, 1, &format!("dohle topic consume a {flags}")).ok(), expected, "{flags}");
    }
    shell(&cluster, 1, "dohle topic consume a --since 1m --until 1h").assert_fails(2, "earlier than --since");
    shell(&cluster, 1, "dohle topic consume a --offset 2 --until 1").assert_fails(2, "lower than --offset");

    cluster.stop(1);
    let segment = cluster.partition_dir(1, "a-0").join("00000000000000000000.log");
    let mut bytes = std::fs::read(&segment).unwrap();
    let position = bytes.windows(6).position(|window| window == b"second").unwrap();
    bytes[position] = b'S';
    std::fs::write(&segment, bytes).unwrap();
    cluster.restart(1);

    // A reader gives up a partition that has no leader for three seconds.
    let has_leaders = |topic: &Value| (0..2_usize).all(|index| topic["partitions"][index]["leader"] == 1);
    poll_until("both partitions have a leader", || json_at(cluster.admin(1), "topic describe a"), has_leaders);
    let outcome = shell(&cluster, 1, "dohle topic consume a");
    outcome.assert_fails(1, "could not read a-0 from offset 1: failed to decode the batch at offset 1 of a-0");
    let mut printed: Vec<_> = outcome.out.lines().collect();
    printed.sort_unstable();
    assert_eq!(printed, ["first", "other"]);
    assert_eq!(shell(&cluster, 1, "dohle topic consume a --partition 0 --offset 2").ok(), "third\n");
}

#[test]
fn rejected_records_are_replayed_once_and_forged_letters_write_nothing() {
    let cluster = Cluster::start(1, &SETTINGS);
    let sh = |script: &str| shell(&cluster, 1, script);
    let consume = |flags: &str| sh(&format!("dohle topic consume jobs --share-group workers {flags}")).ok();
    let replay = |flags: &str| sh(&format!("dohle topic replay dlq.jobs --to jobs {flags}"));
    let wait_for_letters = |count: usize| {
        poll_until("the dead letters", || sh("dohle topic consume dlq.jobs").ok().lines().count(), |it| *it == count);
    };
    let forge = |topic: &str, offset: i64| {
        let place = format!("-H __dlq.errors.partition=0 -H __dlq.errors.offset={offset}");
        sh(&format!("echo forged | dohle topic produce dlq.jobs -H __dlq.errors.topic={topic} {place}")).ok();
    };
    let jobs = |offset: i64| sh(&format!("dohle topic consume jobs --offset {offset} --print key,headers,value")).ok();

    // The group does not copy records, so its dead letters have only headers.
    sh("dohle group enable-dead-letters workers failed").assert_fails(2, "use the name dlq.failed");
    sh("dohle topic create jobs -p 1; dohle topic create payroll -p 1
        dohle group enable-dead-letters workers dlq.jobs
        dohle config set --group workers share.auto.offset.reset=earliest
        printf 'a\\nb\\n' | dohle topic produce jobs -k k -H h=1")
    .ok();
    assert_eq!(consume("--release"), "a\nb\n");
    assert_eq!(consume("--reject -n 1"), "a\n");
    assert_eq!(consume("-n 1"), "b\n");
    wait_for_letters(1);
    forge("payroll", 0);
    sh("dohle topic replay jobs --to dlq.jobs").assert_fails(5, "`dohle topic replay dlq.jobs --to jobs`");

    let dry_run = replay("--dry-run");
    assert!(dry_run.err.contains("every group that reads jobs"), "{dry_run:?}");
    assert!(dry_run.ok().starts_with("would replay 1 record(s) from dlq.jobs to jobs\n"));
    assert_eq!(jobs(2), "");
    let summary = json!({ "replayed": 1, "duplicates": 0, "missing": 0, "over_limit": 0, "unrelated": 1 });
    assert_eq!(replay("-o json").json(), summary);
    assert_eq!(jobs(2), "k\th=1,dohle.replay.count=1\ta\n");
    assert_eq!(sh("dohle topic consume payroll").ok(), "");
    for flags in ["--dry-run", ""] {
        assert_eq!(replay(&format!("{flags} -o json")).json()["replayed"], 0, "{flags}");
    }

    // A replay that stops at a forged copy has committed the letter before it, and stops there again.
    assert_eq!(consume("--reject -n 1"), "a\n");
    wait_for_letters(3);
    assert_eq!(replay("--dry-run --max-replays 1 -o json").json()["over_limit"], 1);
    forge("jobs", 1);
    for _ in 0..2 {
        replay("").assert_fails(1, "offset 1 of jobs-0 was deleted or replaced");
        assert_eq!(jobs(3), "k\th=1,dohle.replay.count=2\ta\n");
    }
    assert_eq!(replay("--skip-missing --dry-run -o json").json()["missing"], 1);

    // The caller's own ACLs decide, whatever the letters say.
    sh("dohle cluster secure --enforce-acls --force; dohle user create bob --client-properties bob
        dohle acl grant bob --consumer --topic dlq.jobs --group replay:dlq.jobs:jobs
        dohle acl grant bob --operation read --topic jobs")
    .ok();
    let as_bob = "DOHLE_DATA_DIR=elsewhere dohle topic replay dlq.jobs --to jobs --command-config bob";
    sh(&format!("{as_bob} --trust-copies --allow-compacted")).assert_fails(1, "lacks the Write permission");
    assert_eq!(jobs(4), "");
    replay("--trust-copies").ok();
    assert_eq!(jobs(4), "\tdohle.replay.count=1\tforged\n");
}

#[test]
fn another_record_at_the_offset_of_a_dead_letter_is_not_replayed() {
    // A fencing would raise the leader epochs.
    let cluster = Cluster::start(1, &[SETTINGS.as_slice(), &[LONG_SESSION]].concat());
    let setup = "dohle topic create jobs -p 1
        dohle topic create dlq.jobs -p 1
        dohle group enable-dead-letters workers dlq.jobs --copy-records
        dohle config set --group workers share.auto.offset.reset=earliest
        echo failed | dohle topic produce jobs
        dohle topic consume jobs --share-group workers --reject -n 1";
    shell(&cluster, 1, setup).ok();
    let letters = || shell(&cluster, 1, "dohle topic consume dlq.jobs --print headers").ok();
    poll_until("the dead letter", letters, |headers| headers.contains("dohle.source.leader.epoch=0"));
    assert_eq!(shell(&cluster, 1, "dohle topic consume dlq.jobs").ok(), "failed\n");
    let replay = "dohle topic replay dlq.jobs --to jobs --dry-run";
    assert!(shell(&cluster, 1, replay).ok().starts_with("would replay 1 record(s)"));

    // Only its epoch distinguishes a record that was truncated from the one that a later leader wrote at its offset.
    let copy_letter = r#"dohle topic create dlq.other -p 1
        id=$(dohle topic consume dlq.jobs --print headers | sed 's/.*dohle.source.topic.id=\([^,]*\),.*/\1/')
        place="-H __dlq.errors.topic=jobs -H __dlq.errors.partition=0 -H __dlq.errors.offset=0"
        for epoch in 0 1; do
            source="-H dohle.source.topic.id=$id -H dohle.source.leader.epoch=$epoch"
            echo failed | dohle topic produce dlq.other $place $source
        done"#;
    shell(&cluster, 1, copy_letter).ok();
    let summary = shell(&cluster, 1, "dohle topic replay dlq.other --to jobs --dry-run --skip-missing -o json").json();
    assert_eq!(summary, json!({ "replayed": 1, "duplicates": 0, "missing": 1, "over_limit": 0, "unrelated": 0 }));

    // The record of the new topic has the same offset and the same epoch.
    let recreate = "dohle topic delete jobs --yes; dohle topic create jobs -p 1; echo paid | dohle topic produce jobs";
    shell(&cluster, 1, recreate).ok();
    shell(&cluster, 1, replay).assert_fails(1, "offset 0 of jobs-0 was deleted or replaced");

    shell(&cluster, 1, "dohle config set --topic jobs cleanup.policy=compact").ok();
    shell(&cluster, 1, replay).assert_fails(5, "topic jobs is compacted");
    shell(&cluster, 1, "dohle topic create plain -p 1; echo a | dohle topic produce plain").ok();
    let replay_plain = |flags: &str| shell(&cluster, 1, &format!("dohle topic replay plain --to jobs {flags}"));
    replay_plain("--allow-other-records").assert_fails(5, "topic jobs is compacted");
    replay_plain("--allow-compacted").assert_fails(5, "are not dead letters");
    replay_plain("--allow-compacted --allow-other-records --dry-run").ok();
    shell(&cluster, 1, &format!("{replay} --allow-compacted --skip-missing")).ok();
}
