//! Tests of `dohle topic restore` and of the grace period after a deletion.

use std::path::PathBuf;

use rdkafka::producer::Producer;
use serde_json::{Value, json};

use super::findings::run;
use super::transactions::{begin_with, payload_counts, produce_numbers, read_committed_through};
use super::{create_topic, delete_topic};
use crate::cluster::{Cluster, LONG_SESSION};
use crate::health::{dohle, json, json_at, wait_for_output};
use crate::kafka_api::WireClient;
use crate::mounts;
use crate::process::{TIMEOUT, http_text, poll_until};

fn count(cluster: &Cluster) -> usize {
    payload_counts(&cluster.client(), "orders", "read_committed").into_values().sum()
}

/// Waits until the restored topic has `expected` records. Its leader's high watermark can lag until a follower is back.
#[track_caller]
fn wait_for_records(cluster: &Cluster, expected: usize) {
    poll_until(&format!("{expected} records are readable"), || count(cluster), |count| *count == expected);
}

/// Waits until all three replicas have the records. One that a pause has kept out of the ISR may not even exist yet.
fn wait_for_replicas(cluster: &Cluster) {
    let segment = |node: usize| cluster.partition_dir(node, "orders-0").join("00000000000000000000.log");
    let sizes = || [1, 2, 3].map(|node| std::fs::metadata(segment(node)).map_or(0, |file| file.len()));
    poll_until("the replicas are equal", sizes, |sizes| sizes[0] > 0 && *sizes == [sizes[0]; 3]);
}

/// Deletes the topic with a Kafka client. Returns the directories in which the first `nodes` nodes keep its replicas.
fn delete(cluster: &mut Cluster, nodes: usize) -> Vec<PathBuf> {
    // Kafka clients use any broker, so node 1 may learn of the creation and of the deletion later.
    let find_id =
        || json_at(cluster.admin(1), "topic describe orders")["summary"]["topic_id"].as_str().map(String::from);
    let id = poll_until("node 1 knows the topic", find_id, Option::is_some).unwrap();
    delete_topic(&cluster.client(), "orders").unwrap();
    poll_until("node 1 knows the deletion", find_id, Option::is_none);

    let kept: Vec<_> = (1..=nodes).map(|node| cluster.partition_dir(node, &format!("stray/{id}"))).collect();
    cluster.wait_until("the replicas are set aside", || kept.iter().all(|dir| dir.join("orders-0").exists()));
    kept
}

#[test]
fn restore_brings_back_records_and_settings_unless_the_name_is_in_use() {
    let mut cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), "orders", (1, 1), &[("retention.ms", "123456789")]);
    produce_numbers(&cluster.client(), "orders", 0..100);
    assert!(dohle(&cluster, 1, "topic restore orders").1.contains("exists and is not deleted"));
    assert!(dohle(&cluster, 1, "topic delete orders --dry-run").1.contains("could be restored until"));
    delete(&mut cluster, 1);
    assert!(dohle(&cluster, 1, "topic describe orders").1.contains("run `dohle topic restore orders`"));
    create_topic(&cluster.client(), "orders", (1, 1), &[]);
    let (code, text) = dohle(&cluster, 1, "topic restore orders");
    assert!(code == Some(1) && text.contains("is in use"), "{text}");
    json(&cluster, 1, "topic delete orders --purge");

    // No broker knows the readers of the purged topic. That remains so when a third topic has taken the name.
    let expect_rejection = |command: &str| {
        let (code, text) = dohle(&cluster, 1, command);
        assert!(code == Some(5) && text.contains("stop every consumer of orders"), "{text}");
        assert!(text.contains("dohle topic restore orders --id") && text.contains("--force"), "{text}");
    };
    expect_rejection("topic restore orders");
    json(&cluster, 1, "topic create orders");
    expect_rejection("topic restore orders --replace --yes");
    json(&cluster, 1, "topic delete orders --purge");
    json(&cluster, 1, "topic restore orders --force --dry-run");
    assert_eq!(json(&cluster, 1, "topic list --deleted").as_array().unwrap().len(), 1);
    assert_eq!(json(&cluster, 1, "stray list"), json!([]));

    assert_eq!(json(&cluster, 1, "topic restore orders --force")["waiting"], json!([]));
    assert_eq!(json(&cluster, 1, "topic describe orders")["configs"]["retention.ms"], "123456789");
    produce_numbers(&cluster.client(), "orders", 100..150);
    assert_eq!(count(&cluster), 150);

    let kept = delete(&mut cluster, 1);
    std::fs::remove_dir_all(&kept[0]).unwrap();
    let waiting = json(&cluster, 1, "topic restore orders")["waiting"].take();
    assert_eq!(waiting[0]["nodes_without_files"], json!([1]), "the partition must not come back empty");
}

#[test]
fn purge_expiry_and_a_zero_grace_period_delete_the_files() {
    let mut cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), "orders", (1, 1), &[]);
    let kept = delete(&mut cluster, 1);
    json(&cluster, 1, "topic purge orders");
    cluster.wait_until("the purged files are deleted", || !kept[0].exists());
    for grace_ms in [1_000, 0] {
        cluster.stop(1);
        cluster.configure(1, &[&format!("dohle.topic.delete.grace.ms={grace_ms}")]);
        cluster.restart(1);
        create_topic(&cluster.client(), "orders", (1, 1), &[]);
        produce_numbers(&cluster.client(), "orders", 0..10);
        let id = json(&cluster, 1, "topic delete orders")["topic_id"].as_str().unwrap().to_owned();
        let dirs = ["orders-0".to_owned(), format!("stray/{id}")].map(|name| cluster.partition_dir(1, &name));
        cluster.wait_until("the files are deleted", || dirs.iter().all(|dir| !dir.exists()));
        assert_eq!(dohle(&cluster, 1, "topic restore orders").0, Some(4));
    }
}

#[test]
fn records_survive_a_crash_of_all_nodes_and_the_loss_of_two_replicas() {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=3"]);
    create_topic(&cluster.client(), "orders", (1, 3), &[]);
    produce_numbers(&cluster.client(), "orders", 0..100);
    let kept = delete(&mut cluster, 3);
    cluster.kill_all();
    kept[..2].iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.wait_ready(id));
    run(&cluster, 1, "topic restore orders");
    produce_numbers(&cluster.client(), "orders", 100..150);
    wait_for_records(&cluster, 150);
}

#[test]
fn transactions_that_were_open_at_the_deletion_keep_their_outcomes() {
    let mut cluster = Cluster::start(1, &["auto.create.topics.enable=false"]);
    create_topic(&cluster.client(), "orders", (1, 1), &[]);
    let ids = ["aborted early", "committed early", "committed late"];
    let [aborted, early, late] = ids.map(|id| begin_with(&cluster.client(), id, "orders", id));
    delete(&mut cluster, 1);
    aborted.abort_transaction(TIMEOUT).unwrap();
    early.commit_transaction(TIMEOUT).unwrap();
    let deferred = |cluster: &Cluster, count| {
        let line = format!("dohle_transaction_deferred_markers {count}\n");
        poll_until(&line, || http_text(cluster.admin(1), "/metrics").unwrap().1, |text| text.contains(&line));
    };
    deferred(&cluster, 2);
    cluster.kill(1);
    cluster.restart(1);
    json(&cluster, 1, "topic restore orders");

    // A new instance has the same producer id, so its marker would also end a transaction that had stayed open.
    begin_with(&cluster.client(), ids[0], "orders", "next").commit_transaction(TIMEOUT).unwrap();
    late.commit_transaction(TIMEOUT).unwrap();
    assert_eq!(read_committed_through(&cluster.client(), "orders", "next"), [ids[1], ids[2], "next"]);
    deferred(&cluster, 0);
}

#[test]
fn trimmed_records_stay_deleted_and_a_stopped_node_keeps_its_replica_when_the_name_is_reused() {
    let mut cluster = Cluster::start(3, &[]);
    create_topic(&cluster.client(), "orders", (1, 3), &[]);
    produce_numbers(&cluster.client(), "orders", 0..100);
    wait_for_replicas(&cluster);
    json(&cluster, 1, "topic trim orders --before-offset 40 --yes");
    let id = json(&cluster, 1, "topic describe orders")["summary"]["topic_id"].as_str().unwrap().to_owned();
    cluster.stop(3);
    delete(&mut cluster, 2);
    create_topic(&cluster.client(), "orders", (1, 2), &[]);
    produce_numbers(&cluster.client(), "orders", 0..5);
    cluster.restart(3);
    let kept = cluster.partition_dir(3, &format!("stray/{id}/orders-0"));
    cluster.wait_until("the stopped node sets its replica aside", || kept.exists());
    delete(&mut cluster, 0);
    cluster.kill_all();
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.wait_ready(id));
    for _ in 0..2 {
        run(&cluster, 1, &format!("topic restore orders --id {id} --force"));
        wait_for_records(&cluster, 60);
        delete(&mut cluster, 3);
    }
}

#[test]
fn node_with_the_only_copy_of_a_deleted_topic_is_not_decommissioned() {
    let mut cluster = Cluster::start(3, &[]);
    create_topic(&cluster.client(), "orders", (3, 1), &[]);
    delete(&mut cluster, 0);
    let (code, text) = dohle(&cluster, 1, "node decommission 3 --yes");
    assert!(code == Some(5) && text.contains("the only complete copy of 1 partition"), "{text}");
    json(&cluster, 1, "topic purge orders");
    json(&cluster, 1, "node decommission 3 --dry-run");
}

#[test]
fn purge_erases_a_restored_log_that_was_rejected_as_incomplete() {
    let mut cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), "orders", (1, 1), &[]);
    produce_numbers(&cluster.client(), "orders", 0..10);
    let kept = delete(&mut cluster, 1).remove(0);
    // With a segment left, the only replica would open and keep its damage in place.
    std::fs::remove_file(kept.join("orders-0/00000000000000000000.log")).unwrap();
    assert_ne!(json(&cluster, 1, "topic restore orders")["waiting"], json!([]));
    json(&cluster, 1, "topic delete orders --purge");
    let dirs = [cluster.partition_dir(1, "orders-0"), kept.join("orders-0")];
    cluster.wait_until("the files are deleted", || dirs.iter().all(|dir| !dir.exists()));
}

#[test]
fn deleting_a_topic_frees_a_full_disk() {
    if !mounts::enter_namespace("clients::topic_restore::deleting_a_topic_frees_a_full_disk") {
        return;
    }
    let mut cluster = Cluster::start_with(1, &[], |_, dir| mounts::mount(dir, 200));
    create_topic(&cluster.client(), "orders", (1, 1), &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let (orders, value) = (wire.topic_id("orders"), vec![1; 900_000]);
    (0..60).for_each(|_| wire.produce(orders, 0, &value));
    mounts::fill(&cluster.data_directory(1).join("ballast"));
    let id = json(&cluster, 1, "topic delete orders")["topic_id"].as_str().unwrap().to_owned();
    let dirs = ["orders-0".to_owned(), format!("stray/{id}/orders-0")].map(|name| cluster.partition_dir(1, &name));
    cluster.wait_for_event(1, "topic.copies_dropped");
    cluster.wait_until("the files are deleted", || dirs.iter().all(|dir| !dir.exists()));
    assert_eq!(json(&cluster, 1, "topic list --deleted")[0]["lost_partitions"], json!([0]));

    // The topic is still there, but its only partition is never presented as complete.
    std::fs::remove_file(cluster.data_directory(1).join("ballast")).unwrap();
    let (code, text) = dohle(&cluster, 1, "topic restore orders");
    assert!(code == Some(5) && text.contains("partition 0") && text.contains("--accept-loss"), "{text}");
    let restored = json(&cluster, 1, "topic restore orders --accept-loss");
    assert_eq!(restored["topic"]["lost_partitions"], json!([0]));
    assert_eq!(restored["waiting"][0]["partition"], 0);
    let elect = || dohle(&cluster, 1, "partition elect orders-0 --unclean --yes");
    poll_until("the empty partition gets a leader", elect, |(code, _)| *code == Some(0));
}

#[test]
fn a_topic_that_was_created_again_is_replaced_and_each_topic_keeps_its_records_and_offsets() {
    // A fencing would change the leader epochs.
    let mut cluster = Cluster::start(1, &[LONG_SESSION]);
    let create = |cluster: &Cluster, records, offset: i64| {
        create_topic(&cluster.client(), "orders", (1, 1), &[]);
        produce_numbers(&cluster.client(), "orders", 0..records);
        json(cluster, 1, &format!("group reset billing --topic orders --to-offset {offset} --execute --yes"));
        json(cluster, 1, "topic describe orders")["summary"]["topic_id"].as_str().unwrap().to_owned()
    };

    // The coordinator moves the offsets only after it has seen a deletion or a restore.
    let wait_for_offsets = |cluster: &Cluster, expected: &[Value]| {
        let offsets = || {
            let described = json_at(cluster.admin(1), "group describe billing");
            let partitions = described["partitions"].as_array().into_iter().flatten();
            partitions.map(|it| json!([it["topic"], it["committed"]])).collect::<Vec<_>>()
        };
        poll_until(&format!("the offsets are {expected:?}"), offsets, |offsets| offsets.as_slice() == expected);
    };
    let original = create(&cluster, 100, 60);
    delete(&mut cluster, 1);
    assert!(dohle(&cluster, 1, "topic delete orders --purge").1.contains("run `dohle topic purge orders`"));
    let accidental = create(&cluster, 5, 2);
    wait_for_offsets(&cluster, &[json!(["orders", 2])]);

    let replace = format!("topic restore orders --id {original} --replace");
    for command in ["topic restore orders", "explain topic orders"] {
        let (_, text) = dohle(&cluster, 1, command);
        assert!(text.contains(&replace), "{text}");
    }

    // A consumer outside the group may have taken the group's offset as its position.
    wait_for_output(&cluster, 1, &format!("{replace} --dry-run"), 5, "the groups billing");
    assert_eq!(json(&cluster, 1, &format!("{replace} --force"))["replaced_topic_id"], accidental.as_str());
    let (code, text) = dohle(&cluster, 1, "topic restore orders --replace --yes");
    assert!(code == Some(5) && text.contains("has already been restored") && text.contains(&accidental), "{text}");
    assert_eq!(count(&cluster), 100);
    wait_for_offsets(&cluster, &[json!(["orders", 60])]);

    delete(&mut cluster, 1);
    let (_, text) = dohle(&cluster, 1, "topic restore orders");
    assert!(text.contains("2 deleted topics") && text.contains(&original) && text.contains(&accidental), "{text}");
    json(&cluster, 1, &format!("topic restore orders --id {accidental} --as mistake"));
    json(&cluster, 1, "topic restore orders");
    cluster.kill(1);
    cluster.restart(1);
    assert_eq!(count(&cluster), 100);
    assert_eq!(payload_counts(&cluster.client(), "mistake", "read_committed").into_values().sum::<usize>(), 5);
    wait_for_offsets(&cluster, &[json!(["mistake", 2]), json!(["orders", 60])]);

    json(&cluster, 1, "topic delete mistake");
    json(&cluster, 1, "config set dohle.topic.delete.grace.ms=0");
    let (_, text) = dohle(&cluster, 1, "topic restore mistake --as orders --replace");
    assert!(text.contains("replacing it needs --id"), "{text}");

    // Under their different names, the two topics have used the same leader epochs.
    let replace = format!("topic restore mistake --id {accidental} --as orders --replace");
    let (code, text) = dohle(&cluster, 1, &replace);
    assert!(code != Some(0) && text.contains("same leader epochs") && text.contains("--force"), "{text}");
    let (_, text) = dohle(&cluster, 1, &format!("{replace} --force"));
    assert!(text.contains("would be erased"), "{text}");
}

#[test]
fn a_full_disk_drops_only_its_own_copy() {
    if !mounts::enter_namespace("clients::topic_restore::a_full_disk_drops_only_its_own_copy") {
        return;
    }
    let mut cluster = Cluster::start_with(3, &[], |_, dir| mounts::mount(dir, 200));
    create_topic(&cluster.client(), "orders", (1, 3), &[]);
    produce_numbers(&cluster.client(), "orders", 0..100);
    wait_for_replicas(&cluster);
    let kept = delete(&mut cluster, 3);
    let ballast = cluster.data_directory(3).join("ballast");
    mounts::fill(&ballast);

    // Node 3 may be the active controller. Its request can then time out and still take effect, which logs no event.
    cluster.wait_until("the copy is deleted", || !kept[2].join("orders-0").exists());
    std::fs::remove_file(ballast).unwrap();

    let restored = run(&cluster, 1, "topic restore orders");
    assert!(restored.contains("node 3 dropped copies"), "{restored}");
    assert_eq!(restored.matches("dropped copies").count(), 1, "{restored}");
    wait_for_records(&cluster, 100);
}
