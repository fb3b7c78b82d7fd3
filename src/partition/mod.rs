//! A partition replica on this broker: a log and a replication state machine, guarded by one briefly held mutex.
//!
//! Invariants:
//! - The state machine and the log agree on the log end offset whenever the lock is free.
//! - A waiting producer gets exactly one response, when its records are committed or leadership is lost.
//! - Side effects run only after the lock is released.
//! - No sync runs under the lock, so applying a role never waits for one.
//!
//! Start with `state`. Then read `roles` (leading and following), `write` (appends and transactions), `read` (fetches)
//! and `maintenance` (flushing, retention and compaction).

mod damage;
mod effects;
mod error;
mod full_log_dirs;
pub(crate) mod limits;
mod maintenance;
mod read;
mod readers;
mod relocation;
mod roles;
mod settings;
mod tiering;
mod traffic;
mod write;

mod context;
mod state;

pub use context::{BrokerContext, Moment};
pub(crate) use damage::Recheck;
pub use effects::{AckSink, Flusher, PartitionEffect, PartitionEffects};
pub use error::{NotLeaderReason, PartitionError};
pub use full_log_dirs::FullLogDirs;
pub use maintenance::DeleteResult;
pub(crate) use read::backlog::{LogBounds, NextRecord};
pub use read::fetch::{FetchResult, FetchSpec, Isolation};
pub(crate) use read::watch::Watches;
pub use read::watch::{Watch, WatchQueue};
pub use roles::change::TargetRole;
pub(crate) use roles::streams::{OutgoingData, ReadCheck};
pub use roles::suspects::Suspects;
pub use roles::throttle::ReassignmentThrottle;
pub use settings::{CleanupPolicy, FlushPolicy, TieringSettings, TopicSettings};
pub use state::Partition;
pub(crate) use state::SendQueue;
pub(crate) use tiering::adoption::{
    RecoveredList, find_adoptable_list, find_missed_deletion, find_recovered_list, find_start_of_reused_log,
};
pub use tiering::export::{ExportError, SegmentExport};
pub(crate) use tiering::lead_state::TieringOutcome;
pub use tiering::lead_state::{TieringJob, TieringJobKind, TieringStatus};
pub use tiering::plan::{MetadataChange, Transfer};
pub(crate) use tiering::restart::RestartWork;
pub(crate) use tiering::restart_rules::RestartStep;
pub(crate) use tiering::start_state::StartState;
pub(crate) use traffic::TrafficCounts;
pub use traffic::{Traffic, TrafficKind};
pub use write::appends::AppendResult;
pub use write::coordinator_log::{ReplayChunk, ReplayRange};
pub use write::mirror::MirrorPosition;
pub use write::produce::ParkedAppend;
pub use write::producer_memory::ProducerMemory;
pub use write::transactions::ProducerLoader;
