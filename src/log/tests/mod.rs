//! Randomized and crash tests of the log, and their fixtures.

pub(crate) mod corruption;
pub(crate) mod crashes;
pub(crate) mod model;
mod open_files;
pub(crate) mod replication;
pub(crate) mod txn_tracker;
