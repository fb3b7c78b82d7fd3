//! Detects failed nodes.

pub(crate) mod failover_stats;
pub(crate) mod last_contact;
pub(crate) mod port_probe;
pub(crate) mod sessions;
pub(crate) mod suspects;
