//! Tracks other brokers and sends requests to them.

pub(crate) mod connections;
pub(crate) mod recently_fenced;
pub(crate) mod suspect_wait;
