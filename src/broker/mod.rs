//! The broker role of a node: it registers with the controller, follows the metadata log and hosts partitions.
//!
//! ```text
//!   metadata feed ─► partitions: open, lead, follow, remove ─► image, published to readers
//!   API handlers ──► Partition: one lock around state machine and log ─► effects ─► effect runner, replication
//!   other brokers ─► replication ─┘
//! ```
//!
//! A `Partition` holds a state machine (`replication_rules`) and a log (`log`) behind one briefly held mutex. Each call
//! runs synchronously on the caller's reactor, and never awaits or takes another lock while holding the mutex. Slow or
//! remote work is emitted as a `PartitionEffect`. An idle partition has no task, timer or file descriptor.
//!
//! The controller makes all cluster-wide decisions. The broker reaches it only over gRPC, even in the same process.
//!
//! Start with `handle.rs`. `components.rs` leads to the parts that have their own types, such as the storage.

mod controller_client;
mod lifecycle;
pub(crate) mod limits;
mod partitions;
mod peers;
mod storage;

mod components;
mod coordinators;
mod effects;
mod handle;
mod restarts;
mod share;
mod store_waits;
mod task_thread;
mod tiering;
mod timers;
mod transactions;

#[cfg(test)]
mod election_check;

pub use controller_client::link::{ControllerLink, SubmitError};
pub use coordinators::{CONSUMER_OFFSETS, HostedCoordinator, InternalTopic, Shard, TRANSACTION_STATE};
pub(crate) use coordinators::{GroupReport, RegistryAppendError, RegistrySnapshot, check_schemas_topic};
pub use handle::Broker;
pub use lifecycle::{BrokerIdentity, RunningBroker};
pub use partitions::{OfflineReplica, Partitions};
pub(crate) use share::{Acquisition, Confirmation, DeadLetterPolicy, PendingCreation, SessionGuard, ShareSession};
pub use storage::directory_queue::DirectoryWork;
pub(crate) use storage::disk_tasks::PendingCheckpoint;
pub(crate) use storage::log_dirs::{DiskCondition, LogDirReport};
pub use storage::log_dirs::{
    LogDirs, LogDirsOwner, MissingLogDir, PreviousRun, Relocation, check_for_missing_log_dirs,
};
pub(crate) use storage::relocation_state::LogMove;
pub use storage::relocation_state::MoveError;
pub use store_waits::StoreWait;
pub(crate) use transactions::{TransactionClaim, VersionCounts, offset_commit_error};
