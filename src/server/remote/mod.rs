//! The part of tiered storage that concerns the whole cluster: its directory in the store, the claim on that directory,
//! the backups of the metadata, and the deletion of objects. `remote/mod.rs` defines the rules T7 to T9.
//!
//! Every broker with `dohle.remote.url` regularly lists the directory's claims, and reports whether it sees them. One
//! of them, the keeper, also does three things, none of which waits for another:
//!
//! ```text
//!   renews the claim ──► writes a backup ──► deletes what an image from two rounds ago no longer names
//!   (claims.rs)          (backup.rs)         (sweep.rs)
//! ```

mod backup;
mod check;
mod claims;
mod error;
mod keeper;
mod kept;
mod lost_objects;
mod restore;
mod round;
mod standstill;
#[cfg(test)]
mod store_tests;
mod sweep;
mod take_checks;

pub use backup::BackupStatus;
pub use check::{PartitionCheck, Problem, check_partition, check_with_progress, find_unknown};
pub use error::OperationError;
pub use keeper::{KeeperStatus, RemoteService};
pub(crate) use lost_objects::check_stray_objects;
pub use restore::restore_cluster;
pub(crate) use restore::{RestoreAudit, restore_audited};
pub use round::{TakeOptions, take_store, validate_take};
