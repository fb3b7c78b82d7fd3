//! Starts, registers and stops the broker.

pub(crate) mod cluster_settings;
pub(crate) mod registration;
pub(crate) mod tasks;
