//! Scenario tests and randomized tests of the transaction coordinator.

mod codes;
mod log;
mod random;
mod shard;
mod stories;
mod tools;
