//! The code that consumer groups (KIP-848) and streams groups (KIP-1071) share. In both, the coordinator computes a
//! target assignment, and the heartbeats of each member move that member towards its part of it.
//!
//! The types are generic over the *item* that is assigned. That is a partition in a consumer group, and a task with a
//! role in a streams group.

mod builder;
mod current;
mod epochs;
mod rebalance;
mod sessions;

pub(crate) use builder::AssignmentBuilder;
pub use current::{CurrentAssignment, MemberState};
pub(crate) use epochs::hash_topics;
pub use epochs::{AssignmentEpoch, GroupEpoch};
pub(crate) use rebalance::{RebalanceTracker, assignment_state};
pub(crate) use sessions::{MemberSessions, RECORDS_PER_MEMBER};
