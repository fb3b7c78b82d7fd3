//! A deterministic simulator that runs whole clusters on one thread, driven by a seed.
//!
//! Each run gets its own process, because runs in the same process were seen to affect each other. Two runs of a seed
//! must write byte-identical traces. A set of runs passes only if it meets its coverage requirements.
//!
//!     cargo test --test sim            Run a few seeds of each suite, and every scenario (part of `cargo test`)
//!     cargo sim --all-faults           Run enough seeds of each suite to cover every kind of fault
//!     cargo sim --seeds 1000           Run more seeds in an optimised build; the first ten run twice
//!     cargo sim --once …, --twice …    Run every seed once, or every seed twice
//!     cargo sim --from 7               Rerun one seed
//!     cargo sim --trace 7              Print the event trace of one seed
//!     cargo sim --mixed …              Combine all workloads and operator actions at random
//!     cargo sim --transactions …       Simulate clusters with transactional clients
//!     cargo sim --queues …             Add share groups, fetches from followers and moves between disks
//!     cargo sim --streams …            Simulate an exactly-once application in a streams group
//!     cargo sim --security …           Simulate locked clusters; even seeds lock an open one
//!     cargo sim --mirror …             Simulate a mirror between two clusters; even seeds force its promotion
//!     cargo sim --tiered …             Simulate tiered storage; of every 14 seeds, 11 are scripted and 3 are mixed
//!     cargo sim --quorum …             Simulate only the metadata quorum
//!     cargo sim --bootstrap …          Simulate cluster bootstrap, one scenario per seed
//!     cargo sim --accidents …          Simulate lost majorities, restores, power loss and slow hardware
//!     cargo sim --scale --seeds 4      Count the network traffic of clusters with 3 to 30 brokers
//!     cargo sim --mutants              Report which seed and check detects each bug in `src/base/mutants.rs`
//!     cargo sim --mutants --mutant X   Do the same for one mutant
//!     cargo sim --mutant X …           Enable that mutant in any of the runs or traces above
#![allow(clippy::disallowed_methods, clippy::print_stdout, clippy::print_stderr, reason = "the runner does real I/O")]

mod accidents;
mod bootstrap;
mod clock;
mod cluster;
mod failure;
mod firewall;
mod hosts;
mod mirror;
mod quorum;
mod runner;
mod scale;
mod tiered;
mod world;

use std::process::ExitCode;

/// The server's allocator. A run spends a sixth of its time in glibc's.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    runner::main(&arguments)
}
