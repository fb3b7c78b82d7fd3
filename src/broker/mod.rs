//! The broker role of a node: it registers with the controller, follows the metadata log and hosts partitions.
//!
//! ```text
//!   metadata feed ─► partitions: open, lead, follow, remove ─► image, published to readers
//!   API handlers ──► Partition: one lock around state machine and log ─► effects ─► effect runner, replication
//!   other brokers ─► replication ─┘
//! ```
//!
//! A `Partition` holds a state machine (`replica`) and a log (`log`) behind one briefly held mutex. Each call runs
//! synchronously on the caller's reactor, and never awaits or takes another lock while holding the mutex. Slow or
//! remote work is emitted as a `PartitionEffect`. An idle partition has no task, timer or file descriptor.
//!
//! The controller makes all cluster-wide decisions. The broker reaches it only through `rpc`, even in the same process.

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

pub use coordinators::{CONSUMER_OFFSETS, HostedCoordinator, InternalTopic, Shard, TRANSACTION_STATE};
pub use handle::Broker;
pub use joining::{EpochWriter, JoinInfo};
pub use link::{ControllerLink, SubmitError};
pub use log_dirs::{LogDirReport, LogDirs, MissingLogDir, check_for_missing_log_dirs};
pub use partitions::{OfflineReplica, Partitions};
pub use running::{BrokerIdentity, RunningBroker};
pub use transactions::TransactionClaim;
