//! Tests that brokers can serve and replicate records that are stored on tmpfs or overlayfs. Many machines use tmpfs
//! for `/tmp`, and containers without a volume use overlayfs.

use super::failover::{NODES, PARTITIONS, Reader, TOPIC, verify_load, wait_for_full_isr};
use super::load::Load;
use super::{consumer, create_topic, observer};
use crate::cluster::Cluster;
use crate::mounts;

const TESTS: &[&str] = &[
    "clients::file_systems::uncached_records_are_replicated_and_survive_failover",
    "storage::disk::a_cached_read_returns_the_bytes_or_would_block",
    "storage::disk::set_len_truncates_and_extends_with_zeros",
    "storage::disk::directories_are_listed_in_order_and_renamed_atomically",
    "storage::disk::replacing_a_file_leaves_no_temporary_file",
    "storage::disk::the_disk_reports_free_space_and_the_boot_id",
    "storage::disk::a_range_can_be_loaded_even_if_its_cache_state_is_unknown",
];

#[test]
fn disk_tests_pass_on_tmpfs() {
    mounts::rerun_on("tmpfs", TESTS);
}

#[test]
fn disk_tests_pass_on_overlayfs() {
    mounts::rerun_on("overlay", TESTS);
}

#[test]
fn uncached_records_are_replicated_and_survive_failover() {
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    let client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let observer = observer(&client);
    wait_for_full_isr(&observer);
    let load = Load::librdkafka(&client);
    load.acks.wait_for(200);

    // Restart nodes 1 and 2 to empty their caches, so that node 3 has to catch up from their files.
    cluster.kill(3);
    load.acks.wait_for_every_partition_past(load.sent());
    for id in [1, 2] {
        cluster.kill(id);
        cluster.restart(id);
    }
    cluster.restart(3);
    wait_for_full_isr(&observer);

    let reader = Reader::start(consumer(&client, TOPIC));
    cluster.kill(1);
    load.acks.wait_for_every_partition_past(load.sent());
    verify_load(load, reader, &client);
}
