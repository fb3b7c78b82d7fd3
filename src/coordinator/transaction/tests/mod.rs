//! Scenario tests and randomized tests of the transaction coordinator.

mod codes;
mod deferred;
mod hanging;
mod harness;
mod listing;
mod log;
mod loss;
mod memory;
mod random;
mod scenarios;
