//! The read path: fetches, change notifications for readers, and the memory budget for caching recent records.

pub(crate) mod fetch;
pub(crate) mod tail_memory;
pub(crate) mod watch;
