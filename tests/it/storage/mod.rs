//! Tests of the `Disk` and `Store` traits and the Raft storage, on both the real and the simulated implementations.

mod crash;
mod disk;
mod hard_state;
mod raft_log;
mod store;

use std::sync::Arc;

use dohle::base::disk::Disk;
use dohle::base::store::StoreFactory;
use tempfile::TempDir;

use crate::world::Machine;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

fn machine(seed: u64) -> Machine {
    Machine::new("machine", &SharedRng::new(seed), &Trace::default())
}

/// Runs a test three times: on the real disk, on a simulated disk, and on a simulated disk that acts like overlayfs.
fn on_each_disk(test: impl Fn(Arc<dyn Disk>, &std::path::Path)) {
    let dir = TempDir::new().unwrap();
    test(dohle::host::world().disk, dir.path());
    for is_layered in [false, true] {
        let machine = machine(1);
        machine.disk.set_overlay(is_layered);
        let simulated = machine.boot_process().disk;
        let dir = std::path::Path::new("/folder");
        simulated.create_dir(dir).unwrap();
        test(simulated, dir);
    }
}

/// Runs a test on both metadata stores: RocksDB and the simulator's implementation.
fn on_each_store(test: impl Fn(&dyn StoreFactory, &std::path::Path)) {
    let dir = TempDir::new().unwrap();
    test(&*dohle::host::world().stores, dir.path());
    test(&*machine(1).boot_process().stores, std::path::Path::new("/folder"));
}
