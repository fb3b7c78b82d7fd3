//! Detects failed nodes.

pub(crate) mod probes;
pub(crate) mod sessions;
pub(crate) mod stats;
