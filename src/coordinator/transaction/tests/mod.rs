//! Scenario tests and randomized tests of the transaction coordinator.

mod codes;
mod harness;
mod listing;
mod log;
mod random;
mod scenarios;
