//! The production implementations of the traits in `base`. Only this module calls the operating system.
//!
//! `cli` builds the [`World`] here and passes it down. Only the modules of the command line import this one, so a
//! node cannot bypass those traits. The simulator's implementations are in `tests/sim/`.
#![allow(clippy::disallowed_methods, reason = "only this module is allowed to call the operating system directly")]

mod allocator;
mod children;
mod disk;
mod executor;
pub mod limits;
mod links;
mod network;
mod new_file;
mod object_store;
mod priority;
mod process;
mod queue;
mod reserve;
mod screen;
mod signals;
mod stdin;
mod store;
mod terminal;
mod text_file;
mod workers;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::World;
use crate::base::clock::{WallClock, WallMillis};
use crate::base::entropy::Entropy;
use crate::base::executor::Executor;

pub(crate) use children::{Child, ChildExit, die_with_parent};
pub(crate) use executor::control_runtime;
pub(crate) use links::link_executable;
pub(crate) use new_file::{check_creatable, is_name_taken, write_new_private_file};
pub(crate) use process::{
    absolute, arguments, cpu_count, environment, exit, handle_sighup, hostname, is_interactive, is_owned_by_user,
    is_running, notify_supervisor, raise_open_files_limit, resident_bytes, temp_dir, terminate, wait_for_sighup,
    wait_for_stop_signal, write_back_times,
};
pub use process::{cpu_time, id};
pub(crate) use screen::{FullScreen, ScreenWriter, read_keys};
pub(crate) use signals::StopSignals;
pub(crate) use stdin::{for_each_stdin_line, read_stdin_line, stdin_line_batches};
pub(crate) use terminal::{is_stdin_terminal, stderr_has_colour, stdout_has_colour};
pub(crate) use text_file::read_text_file;

/// Returns a [`World`] backed by this machine's network, disk, threads, clock and randomness.
pub fn world() -> World {
    let executor: Arc<dyn Executor> = Arc::new(executor::ThreadExecutor::default());
    World {
        network: Arc::new(network::TcpNetwork),
        disk: Arc::new(disk::SystemDisk::default()),
        stores: Arc::new(store::RocksStoreFactory),
        object_stores: Arc::new(object_store::SystemObjectStores::new(Arc::clone(&executor))),
        executor,
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy),
    }
}

struct SystemClock;

impl WallClock for SystemClock {
    fn now(&self) -> WallMillis {
        // A clock set before 1970 is reported as 0. This is harmless, because safety does not depend on wall time.
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        WallMillis(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
    }
}

struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("failed to get random bytes from the operating system");
    }
}
