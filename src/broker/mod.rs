//! This node's broker: its registration, the metadata it follows, its log dirs, and the partitions in them.
//!
//! ```text
//!   metadata feed ─► subscription ─► partitions: open, lead, follow, remove ─► image, published to readers
//!   APIs ──────────► Partition: one short lock around core and log ─► effects ─► runner, replication
//!   other brokers ─► replication ─┘
//! ```
//!
//! A `Partition` is a value behind a short mutex: the core that decides (`replica`) and the log that stores (`log`).
//! Every call does its work at once, on the reactor that makes it; nothing awaits under the lock, and no lock is taken
//! under it. What takes time or talks to others is handed out as a `PartitionEffect`.
//!
//! A broker talks to controllers only by `rpc`, also to the one in its own process.
//!
//! Absent on purpose: tasks, timers and descriptors of idle partitions; decisions about the cluster (the controller's).

mod directory_queue;
mod log_dirs;
mod partitions;
mod recently_fenced;

mod agreed;
mod link;
mod session;
mod settled;
mod subscription;
mod witness;

mod calls;
mod compaction;
mod coordinators;
mod emptied;
mod handle;
mod internal_topics;
mod joining;
mod metadata_sync;
mod peers;
mod producer_ids;
mod proposals;
mod runner;
mod running;
mod transactions;
mod upkeep;
mod view;

pub use coordinators::{CONSUMER_OFFSETS, Hosted, InternalTopic, Shard, TRANSACTION_STATE};
pub use handle::Broker;
pub use joining::{Joining, Note};
pub use link::{ControllerLink, SubmitError};
pub use log_dirs::{DirReport, LogDirs, MissingLogDir, check_for_missing_log_dirs};
pub use partitions::{Offline, Partitions};
pub use running::{Identity, Running};
pub use transactions::Claim;
