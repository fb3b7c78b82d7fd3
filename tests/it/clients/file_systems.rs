//! What nodes keep in files is served, and copied, from whatever file system people start them on: that of a disk, one
//! in memory (`/tmp` on many machines), or that of a container without a volume.

use super::failover::{NODES, PARTITIONS, Reader, TOPIC, judge, until_all_are_in_sync};
use super::load::Load;
use super::{consumer, create_topic, observer};
use crate::cluster::Cluster;
use crate::mounts;

const STORIES: &[&str] = &[
    "clients::file_systems::what_is_only_in_files_is_copied_and_read_and_survives_a_leader",
    "seams::disk::a_cached_read_gives_the_bytes_or_says_that_it_would_wait",
    "seams::disk::a_file_is_cut_and_extended_by_zeros",
    "seams::disk::folders_list_their_names_in_order_and_move_with_what_is_in_them_or_not_at_all",
    "seams::disk::replacing_a_file_leaves_the_new_bytes_and_nothing_beside_them",
    "seams::disk::the_machine_says_its_room_and_which_boot_this_is",
    "seams::disk::what_cannot_be_told_to_be_in_memory_can_be_brought_there",
];

#[test]
fn in_memory_all_is_as_on_a_disk() {
    mounts::run_again_on("tmpfs", STORIES);
}

#[test]
fn in_a_container_all_is_as_on_a_disk() {
    mounts::run_again_on("overlay", STORIES);
}

#[test]
fn what_is_only_in_files_is_copied_and_read_and_survives_a_leader() {
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    let client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let observer = observer(&client);
    until_all_are_in_sync(&observer);
    let load = Load::of_librdkafka(&client);
    load.acks.wait_for(200);

    // What node 3 missed, the others have to give it from files: they have forgotten it themselves.
    cluster.kill(3);
    load.acks.wait_for_every_partition_past(load.sent());
    for id in [1, 2] {
        cluster.kill(id);
        cluster.restart(id);
    }
    cluster.restart(3);
    until_all_are_in_sync(&observer);

    let reader = Reader::start(consumer(&client, TOPIC));
    cluster.kill(1);
    load.acks.wait_for_every_partition_past(load.sent());
    judge(load, reader, &client);
}
