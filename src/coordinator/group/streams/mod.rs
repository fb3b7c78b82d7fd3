//! Streams groups (KIP-1071), whose coordinator assigns the tasks of a Kafka Streams application.
//!
//! A *task* is a subtopology with a partition number. A member holds it in one of two roles: it processes an *active*
//! task, and keeps a copy of the state of a *standby* task. Each member is one thread of a *process*.
//!
//! ```text
//!   members, topics or settings change ──► bump the group epoch
//!   group epoch > assignment epoch     ──► compute the target assignment   (`topology`, `assignor`, `target`)
//!   assignment epoch > member epoch    ──► reconcile the member            (`group/reconcile`)
//! ```
//!
//! Rules:
//! 1. An active task has at most one owner.
//! 2. A process never holds a task twice, in any roles, because its threads share a state directory.
//! 3. A member with an old epoch commits only for active tasks that it has held since then. No member commits for a
//!    task that is active on another.
//! 4. A replay gives the same group with or without compaction.
//! 5. A topology's size and its number of tasks are bounded, and both are charged to principals.
//!
//! Start reading with `task` and `state`, then continue with `heartbeat`, the entry point.

mod assignor;
mod codec;
mod describe;
mod endpoints;
mod group;
mod heartbeat;
mod memory;
mod state;
mod status;
mod target;
mod task;
mod topology;
mod validation;

#[cfg(test)]
mod tests;

pub(crate) use group::StreamsGroup;
pub use heartbeat::StreamsHeartbeat;
pub(crate) use state::{Change, StreamsMember, StreamsState};
pub(crate) use status::StreamsStatus;
#[cfg(test)]
pub(crate) use task::Role;
pub(crate) use validation::{check_heartbeat, read_topology};
