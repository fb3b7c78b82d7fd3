//! A partition replica on this broker: a `replica` state machine and a log behind one briefly held mutex.
//!
//! Invariants:
//! - The state machine and the log agree on the log end offset whenever the lock is free.
//! - A waiting producer gets exactly one response, when its records are committed or leadership is lost.
//! - Side effects run only after the lock is released.
//!
//! Start with `state` and `role`. Then read `write` (appends and transactions), `read` (fetches), `replication` (the
//! leader and follower roles) and `maintenance` (flushing, retention and compaction).

mod copy_throttle;
mod effects;
mod error;
mod full_log_dirs;
mod lease;
mod moment;
mod offers;
mod settings;
mod suspects;
mod tail_memory;
mod traffic;

mod appended;
mod appends;
mod context;
mod post_unlock;
mod state;
mod watch;

mod compact;
mod coordinated;
mod fetch;
mod flush;
mod follow;
mod lead;
mod park;
mod produce;
mod producers;
mod role;
mod transactions;
mod upkeep;

pub use appends::AppendResult;
pub use context::BrokerContext;
pub use coordinated::{ReplayChunk, ReplayRange};
pub use copy_throttle::ReassignmentThrottle;
pub use effects::{PartitionEffect, PartitionEffects};
pub use error::{NotLeaderReason, PartitionError};
pub use fetch::{FetchResult, FetchSpec, Isolation};
pub use full_log_dirs::FullLogDirs;
pub use lead::OutgoingData;
pub use moment::Moment;
pub use park::ParkedAppend;
pub use producers::ProducerLoader;
pub use role::TargetRole;
pub use settings::{CleanupPolicy, FlushPolicy, TopicSettings};
pub use state::{Partition, SendQueue};
pub use suspects::Suspects;
pub use traffic::{Traffic, TrafficCounts, TrafficKind};
pub use upkeep::DeleteResult;
pub use watch::{Watch, WatchQueue};
