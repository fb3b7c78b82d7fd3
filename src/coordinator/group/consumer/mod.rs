//! Consumer groups whose coordinator assigns the partitions (KIP-848).
//!
//! ```text
//!   members, subscriptions or topics change ──► bump the group epoch
//!   group epoch > assignment epoch          ──► compute the target assignment   (`target`, `assignor`)
//!   assignment epoch > member epoch         ──► reconcile the member            (`group/reconcile`)
//! ```
//!
//! Heartbeats drive all three steps, so a group without members does no work.
//!
//! Start reading with `member`, `change` and `state`, then continue with `heartbeat`, the entry point.

mod access;
mod change;
mod codec;
mod member;
mod state;

mod group;

mod classic;
mod describe;
mod diagnosis;
mod heartbeat;
mod membership;
mod memory;
mod migration;
mod scan;
mod target;
mod topics;
mod validation;

#[cfg(test)]
mod tests;

pub use change::Change;
pub use group::ConsumerGroup;
pub(crate) use group::default_heartbeat_interval_ms;
pub(crate) use member::STATIC_LEAVE_EPOCH;
pub(crate) use scan::PatternScan;
pub(crate) use validation::{JOIN_EPOCH, LEAVE_EPOCH, check_heartbeat, check_not_blank, invalid};
