//! One partition of this node: its replica's core (a state machine of `replica`) and its log behind one short mutex.
//!
//! Invariants: core and log agree on where the log ends whenever the lock is free; a waiting producer is answered once,
//! when its record is committed or the leadership is lost; effects of the core on the outside are handed over after the
//! lock was released.
//!
//! Reading order: `state` (what a partition is), `role` (how it begins to lead or follow), `produce`, `fetch`, `park`
//! (what waits for it to lead), `transactions` (how they begin and end in it), `coordinated` (what a coordinator keeps
//! in it), `lead` (what followers ask of it), `follow` (what it asks of its leader), `upkeep` and `compact` (what
//! goes).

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

pub use appends::Produced;
pub use context::BrokerContext;
pub use coordinated::{Replay, ReplayRange};
pub use copy_throttle::CopyThrottle;
pub use effects::{PartitionEffect, PartitionEffects};
pub use error::{NotLeaderReason, PartitionError};
pub use fetch::{FetchFrom, Fetched, Isolation};
pub use full_log_dirs::FullLogDirs;
pub use lead::Pulled;
pub use moment::Moment;
pub use park::Parked;
pub use producers::ProducersFound;
pub use role::TargetRole;
pub use settings::{FlushAfter, Keep, TopicSettings};
pub use state::{LaneQueue, Partition};
pub use suspects::Suspects;
pub use traffic::{Traffic, TrafficCounts, TrafficKind};
pub use upkeep::Deleted;
pub use watch::{News, Watch};
