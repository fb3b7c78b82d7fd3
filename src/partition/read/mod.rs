//! The read path: fetches, change notifications for readers, and the memory budget for caching recent records.

pub(crate) mod backlog;
pub(crate) mod fetch;
mod readers;
pub(crate) mod tail_memory;
pub(crate) mod watch;
pub(crate) mod workers;
