//! The lowest layer: shared types, and the traits that abstract the operating system.
//!
//! Seven small traits cover the network, the disk, the metadata store, object stores, threads, the wall clock and
//! randomness. They are bundled in a [`World`], which `cli` (using `host`) or the simulator builds once and passes
//! down. Nothing else accesses the operating system, so a whole cluster can run deterministically in one thread from
//! one seed.
//!
//! Monotonic time needs no trait: the code uses `tokio::time` directly, and the simulator pauses it.

pub(crate) mod cooldown;
pub(crate) mod counts;
pub mod data_format;
pub mod error;
pub mod ids;
pub mod ledger;
pub mod limits;
pub(crate) mod proc_status;
pub mod quote;
pub mod rng;
pub mod spelling;
pub mod sync;
pub mod time;

pub mod mutants;

pub mod clock;
pub mod disk;
pub mod entropy;
pub mod executor;
pub(crate) mod fair_queue;
pub mod fair_workers;
pub mod network;
pub mod object_store;
pub(crate) mod owner_queue;
pub mod read_origin;
pub(crate) mod shared_work;
pub(crate) mod steps;
pub mod store;
pub(crate) mod time_slice;
pub(crate) mod turns;

pub mod world;

#[cfg(test)]
pub mod tests;

pub use world::World;
