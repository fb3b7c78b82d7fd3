//! The simulator: whole clusters in one thread, from one seed, and the proof that a seed decides everything.
//!
//! Every run is a process of its own, because runs inside one process were seen to influence each other. Two runs of a
//! seed must write the same trace, byte by byte. A set of runs counts only if enough happened in it.
//!
//!     cargo test --test sim            two dozen clusters and a few quorums, as part of `cargo test`
//!     cargo sim --seeds 1000           more of them, in an optimised build; the first ten run twice
//!     cargo sim --once …, --twice …    run every seed once, or every seed twice
//!     cargo sim --from 7               one seed again
//!     cargo sim --trace 7              the event trace of one seed
//!     cargo sim --transactions …       the same of clusters whose clients process records in transactions
//!     cargo sim --quorum …             the same of the quorum alone
//!     cargo sim --founding …           the same of nodes that become a cluster, a story for each seed
//!     cargo sim --accidents …          the same of lost majorities, restores, power loss and slow hardware
//!     cargo sim --mutants              whether each bug of `src/base/mutants.rs` is found, by which seed and check
//!     cargo sim --mutants --mutant X   the same of one of them
//!     cargo sim --mutant X …           any run or trace above, with that bug planted
#![allow(clippy::disallowed_methods, clippy::print_stdout, clippy::print_stderr, reason = "it is the world outside")]

mod accidents;
mod clock;
mod cluster;
mod failure;
mod founding;
mod hosts;
mod quorum;
mod runner;
mod world;

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    runner::main(&arguments)
}
