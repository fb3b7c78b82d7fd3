//! Tests that the file with Raft's persistent state (`hard_state`) reveals a lost or rolled-back metadata store.

use std::io::IoSlice;
use std::path::Path;

use dohle::base::World;
use dohle::base::disk::OpenMode;
use dohle::quorum::{RaftId, RaftLog, Types};
use openraft::alias::VoteOf;
use openraft::storage::RaftLogStorage;
use openraft::storage::RaftLogStorageExt;
use openraft::testing::{blank_ent, log_id};
use openraft::type_config::TypeConfigExt;
use openraft::{RaftLogReader, Vote};

use super::machine;
use super::raft_log::open_storage;

const STORE_DIR: &str = "/data/metadata";
const HARD_STATE: &str = "/data/hard_state";
const SLOT_BYTES: u64 = 4096;

fn open(world: &World) -> std::io::Result<RaftLog> {
    open_storage(world, Path::new(STORE_DIR)).map(|(log, _)| log)
}

/// Opens a metadata store that has lost data, and returns the error message. Panics if the store opens.
fn open_error(world: &World) -> String {
    open(world).err().expect("the data loss should be detected").to_string()
}

async fn vote(log: &mut RaftLog, term: u64) {
    log.save_vote(&Vote::new(term, RaftId(1))).await.unwrap();
}

/// Deletes the metadata store's directory.
fn delete_store(world: &World) {
    world.disk.remove_dir(Path::new(STORE_DIR)).unwrap();
}

#[test]
fn a_node_that_lost_its_vote_does_not_start() {
    Types::run(async {
        let world = machine(1).boot_process();
        let mut log = open(&world).unwrap();
        vote(&mut log, 3).await;
        drop(log);
        drop(open(&world).expect("the store is intact"));
        delete_store(&world);
        let error = open_error(&world);
        assert!(error.contains("it has no vote, no entry, but this node has acknowledged"), "{error}");
    });
}

/// Saves `votes` and then appends `entries` entries. Returns the vote that the node has after a power loss.
async fn vote_after_power_loss(votes: &[VoteOf<Types>], entries: u64) -> Option<VoteOf<Types>> {
    let machine = machine(1);
    let mut log = open(&machine.boot_process()).unwrap();
    for vote in votes {
        log.save_vote(vote).await.unwrap();
    }
    for index in 0..entries {
        log.blocking_append([blank_ent::<Types>(3, RaftId(1), index)]).await.unwrap();
    }
    drop(log);
    machine.disk.crash_machine();
    let mut log = open(&machine.boot_process()).expect("the hard state should not be ahead of the store");
    log.read_vote().await.unwrap()
}

#[test]
fn the_result_of_an_election_is_saved_with_the_next_entry() {
    Types::run(async {
        let granted = Vote::new(3, RaftId(1));
        let won = Vote::new_committed(3, RaftId(1));
        assert_eq!(vote_after_power_loss(&[granted, won], 0).await, Some(granted));
        assert_eq!(vote_after_power_loss(&[granted, won], 1).await, Some(won));
    });
}

#[test]
fn a_leader_that_the_node_did_not_vote_for_is_saved_at_once() {
    Types::run(async {
        let granted = Vote::new(3, RaftId(1));
        for leader in [Vote::new_committed(3, RaftId(2)), Vote::new_committed(4, RaftId(1))] {
            assert_eq!(vote_after_power_loss(&[granted, leader], 0).await, Some(leader));
        }
    });
}

#[test]
fn a_node_that_lost_entries_does_not_start() {
    Types::run(async {
        let world = machine(1).boot_process();
        let mut log = open(&world).unwrap();
        log.blocking_append([blank_ent::<Types>(1, RaftId(1), 0)]).await.unwrap();
        drop(log);
        delete_store(&world);
        assert!(open_error(&world).contains("the store has lost data"));
    });
}

#[test]
fn truncation_for_a_new_leader_is_not_data_loss() {
    Types::run(async {
        let world = machine(1).boot_process();
        let mut log = open(&world).unwrap();
        log.blocking_append((0..5).map(|index| blank_ent::<Types>(1, RaftId(1), index))).await.unwrap();
        vote(&mut log, 2).await; // also records the last log id in the hard state
        log.truncate_after(Some(log_id::<Types>(1, RaftId(1), 1))).await.unwrap(); // the power fails after this
        drop(log);
        drop(open(&world).expect("the hard state should be lowered before the truncation"));
    });
}

#[test]
fn a_torn_slot_falls_back_to_the_other_slot() {
    Types::run(async {
        let world = machine(1).boot_process();
        let mut log = open(&world).unwrap();
        vote(&mut log, 1).await;
        vote(&mut log, 2).await;
        drop(log);
        let file = world.disk.open(Path::new(HARD_STATE), OpenMode::Write).unwrap();
        file.write_at(&[IoSlice::new(b"torn")], SLOT_BYTES + 100).unwrap();
        drop(open(&world).expect("the store is ahead of the older slot"));
        delete_store(&world);
        assert!(open_error(&world).contains("the store has lost data"), "the older slot should still apply");
    });
}
