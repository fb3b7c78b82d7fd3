//! Randomized and crash tests of the log, and their fixtures.

pub(crate) mod corruption;
pub(crate) mod crashes;
pub(crate) mod model;
mod open_files;
mod read_costs;
pub(crate) mod replication;
pub(crate) mod txn_tracker;
