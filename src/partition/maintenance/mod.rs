//! Flushing, retention, compaction and full disks.

pub(crate) mod compaction;
pub(crate) mod flush;
pub(crate) mod full_log_dirs;
pub(crate) mod retention;
