//! Incremental fetch sessions (KIP-227), and the reading of partitions for Fetch requests.
//!
//! A session remembers a consumer's partitions, so that requests and responses contain only those that changed. It also
//! makes idle consumers cheap: a partition with no new data is watched, and is not read again until it changes. The
//! cost of a request therefore depends on the number of changes, not on the number of partitions.
//!
//! ```text
//!   requested ─► due ──read──► new data ─► returned; still due
//!                 ▲       └──► no change ─► watched ──┐
//!                 └─── requested again, or changed ◄──┘
//! ```
//!
//! A request checks its session out of the cache, uses it on its connection's reactor without locking, and then returns
//! it. A request without a session creates a temporary one.

mod cache;
mod disk_wait;
mod pass;
mod session;

pub use cache::SessionCache;
pub(crate) use cache::SessionLease;
pub(crate) use disk_wait::DiskWait;
pub(crate) use pass::{FetchParams, FetchPass, ReplicaChoice};
pub use session::{FetchSession, PartitionKey};
