//! The read path: fetches, watches and the memory of the tail cache.

pub(crate) mod fetch;
pub(crate) mod tail_memory;
pub(crate) mod watch;
