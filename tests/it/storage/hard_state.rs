//! Tests that the file with Raft's persistent state (`hard_state`) reveals a lost or rolled-back metadata store.

use std::io::IoSlice;
use std::path::Path;

use dohle::base::World;
use dohle::base::disk::OpenMode;
use dohle::quorum::{RaftId, RaftLog, Types};
use openraft::Vote;
use openraft::storage::RaftLogStorage;
use openraft::storage::RaftLogStorageExt;
use openraft::testing::{blank_ent, log_id};
use openraft::type_config::TypeConfigExt;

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
