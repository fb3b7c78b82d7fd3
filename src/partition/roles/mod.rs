//! The leader and follower roles of a partition.

pub(crate) mod change;
pub(crate) mod lease;
pub(crate) mod send_queue;
pub(crate) mod streams;
pub(crate) mod suspects;
pub(crate) mod throttle;
pub(crate) mod truncation;
