//! Scenario tests and randomized tests of the transaction coordinator.

mod codes;
mod deferred;
mod hanging;
mod harness;
mod listing;
mod log;
mod loss;
mod memory;
mod older_protocol;
mod random;
mod scenarios;
mod steps;
mod turns;
