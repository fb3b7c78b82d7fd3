//! Tests of `dohle topic restore` and of the grace period after a deletion.

use std::path::PathBuf;

use serde_json::json;

use super::transactions::{payload_counts, produce_numbers};
use super::{create_topic, delete_topic};
use crate::cluster::Cluster;
use crate::health::{dohle, json};

fn count(cluster: &Cluster) -> usize {
    payload_counts(&cluster.client(), "orders", "read_committed").into_values().sum()
}

/// Deletes the topic with a Kafka client. Returns the directories in which the first `nodes` nodes keep its replicas.
fn delete(cluster: &mut Cluster, nodes: usize) -> Vec<PathBuf> {
    let id = json(cluster, 1, "topic describe orders")["summary"]["topic_id"].as_str().unwrap().to_owned();
    delete_topic(&cluster.client(), "orders").unwrap();
    let kept: Vec<_> = (1..=nodes).map(|node| cluster.partition_dir(node, &format!("stray/{id}"))).collect();
    cluster.wait_until("the replicas are set aside", || kept.iter().all(|dir| dir.join("orders-0").exists()));
    kept
}

#[test]
fn restore_brings_back_records_and_settings_unless_the_name_is_in_use() {
    let mut cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), "orders", (1, 1), &[("retention.ms", "123456789")]);
    produce_numbers(&cluster.client(), "orders", 0..100);
    delete(&mut cluster, 1);
    create_topic(&cluster.client(), "orders", (1, 1), &[]);
    let (code, text) = dohle(&cluster, 1, "topic restore orders");
    assert!(code == Some(1) && text.contains("is in use"), "{text}");
    json(&cluster, 1, "topic delete orders --purge");
    json(&cluster, 1, "topic restore orders --dry-run");
    assert_eq!(json(&cluster, 1, "topic list --deleted").as_array().unwrap().len(), 1);
    assert_eq!(json(&cluster, 1, "stray list"), json!([]));

    assert_eq!(json(&cluster, 1, "topic restore orders")["waiting"], json!([]));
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
    json(&cluster, 1, "topic restore orders");
    produce_numbers(&cluster.client(), "orders", 100..150);
    assert_eq!(count(&cluster), 150);
}
