//! Manages the log directories and runs background work on the logs in them.
//!
//! Start with `copies.rs`, which decides what each copy of a log is. `log_dirs.rs` keeps track of the copies and acts
//! on those decisions. Each disk has its own workers and tasks (`disk_tasks.rs`), so one disk never waits for another.

pub(crate) mod compaction;
pub(crate) mod copies;
pub(crate) mod directory_queue;
pub(crate) mod disk_tasks;
pub(crate) mod disk_workers;
pub(crate) mod log_dirs;
pub(crate) mod log_moves;
pub(crate) mod low_space;
pub(crate) mod maintenance;
pub(crate) mod relocation_state;
