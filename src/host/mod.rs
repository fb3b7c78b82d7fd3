//! The real machine: the production implementation of the traits in `base`, and the only module that touches the
//! machine.
//!
//! `cli` builds the [`World`] here and passes it down; no other module imports this one, so that nothing can bypass
//! those traits. The simulator has its own implementation of the six, under `tests/sim/`.
#![allow(clippy::disallowed_methods, reason = "what is banned elsewhere is done here")]

mod children;
mod clock;
mod disk;
mod entropy;
mod executor;
mod network;
mod process;
mod reserve;
mod store;
mod supervisor;

use std::sync::Arc;

use crate::base::World;

pub use children::{Child, Ended, die_with};
pub use executor::control_runtime;
pub use process::{
    absolute, arguments, asked_to_stop, cpu_time, environment, handle_sighup, hostname, id, is_running, is_terminal,
    is_watched, processors, raise_open_files_limit, resident_bytes, temporary_folder, terminate, typed_lines,
    write_back_times,
};
pub use supervisor::tell_supervisor;

/// The world as it is: this machine's network, disk, threads, clock and randomness.
pub fn world() -> World {
    World {
        network: Arc::new(network::Sockets),
        disk: Arc::new(disk::Files::default()),
        stores: Arc::new(store::RocksStores),
        executor: Arc::new(executor::Threads::default()),
        clock: Arc::new(clock::SystemClock),
        entropy: Arc::new(entropy::SystemEntropy),
    }
}
