//! Runs openraft's storage conformance suite on RocksDB and on the simulated store.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dohle::base::World;
use dohle::base::ids::MetadataIndex;
use dohle::quorum::{EncodedRecords, HardState, RaftLog, ReplicatedState, SnapshotEncoder, StateMachine, Types};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use tempfile::TempDir;

use super::machine;

/// A Raft state machine that does nothing, because openraft's storage tests write no metadata records.
struct NoopState;

impl ReplicatedState for NoopState {
    fn apply(&mut self, _: MetadataIndex, _: &EncodedRecords) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self) -> SnapshotEncoder {
        Box::new(Bytes::new)
    }

    fn restore(&mut self, _: &Bytes) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn open_storage(world: &World, dir: &Path) -> io::Result<(RaftLog, StateMachine)> {
    let store = world.stores.open(dir)?;
    let worker = world.executor.worker("raft-log");
    let hard_state = HardState::open(&*world.disk, dir)?;
    let log = RaftLog::open(Arc::clone(&store), Arc::clone(&worker), hard_state)?;
    Ok((log, StateMachine::new(store, worker, NoopState)))
}

struct OnRocksDb;

impl StoreBuilder<Types, RaftLog, StateMachine, TempDir> for OnRocksDb {
    async fn build(&self) -> Result<(TempDir, RaftLog, StateMachine), StorageError<Types>> {
        let dir = TempDir::new().unwrap();
        let (log, machine) = open_storage(&dohle::host::world(), &dir.path().join("metadata")).unwrap();
        Ok((dir, log, machine))
    }
}

struct OnSimulatedDisk;

impl StoreBuilder<Types, RaftLog, StateMachine, World> for OnSimulatedDisk {
    async fn build(&self) -> Result<(World, RaftLog, StateMachine), StorageError<Types>> {
        let world = machine(1).boot_process();
        let (log, machine) = open_storage(&world, Path::new("/raft")).unwrap();
        Ok((world, log, machine))
    }
}

#[test]
fn raft_storage_on_rocksdb_conforms() {
    Types::run(Suite::test_all(OnRocksDb)).unwrap();
}

#[test]
fn raft_storage_on_a_simulated_disk_conforms() {
    Types::run(Suite::test_all(OnSimulatedDisk)).unwrap();
}
