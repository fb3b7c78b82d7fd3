//! Manages the log directories and runs background work on the logs in them.

pub(crate) mod compaction;
pub(crate) mod directory_queue;
pub(crate) mod log_dirs;
pub(crate) mod log_moves;
pub(crate) mod low_space;
pub(crate) mod maintenance;
pub(crate) mod relocation_state;
pub(crate) mod wiped_replicas;
