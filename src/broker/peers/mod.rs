//! Tracks other brokers and sends requests to them.

pub(crate) mod connections;
mod end_offsets;
pub(crate) mod recently_fenced;
pub(crate) mod suspect_wait;
