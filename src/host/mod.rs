//! The production implementations of the traits in `base`. Only this module calls the operating system.
//!
//! `cli` builds the [`World`] here and passes it down. No other module imports this one, so nothing can bypass those
//! traits. The simulator's implementations are in `tests/sim/`.
#![allow(clippy::disallowed_methods, reason = "this module wraps the calls that are banned elsewhere")]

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

pub use children::{Child, ChildExit, die_with_parent};
pub use executor::control_runtime;
pub use process::{
    absolute, arguments, cpu_count, cpu_time, environment, handle_sighup, hostname, id, is_interactive, is_running,
    is_terminal, raise_open_files_limit, resident_bytes, stdin_lines, temp_dir, terminate, wait_for_stop_signal,
    write_back_times,
};
pub use supervisor::notify_supervisor;

/// Returns a [`World`] backed by this machine's network, disk, threads, clock and randomness.
pub fn world() -> World {
    World {
        network: Arc::new(network::TcpNetwork),
        disk: Arc::new(disk::SystemDisk::default()),
        stores: Arc::new(store::RocksStoreFactory),
        executor: Arc::new(executor::ThreadExecutor::default()),
        clock: Arc::new(clock::SystemClock),
        entropy: Arc::new(entropy::SystemEntropy),
    }
}
