//! Runs the jobs that the leaders of tiered partitions plan: uploads, and changes to their remote logs.
//!
//! ```text
//!   log maintenance ─► planner ─► job ─┬─► transfers.rs: segment, list, marker ─┐
//!          ▲                           └────────────────────────────────────────┴─► proposals.rs ─► controller
//!          └──────────────── the job ends, or the metadata changes ◄────────────────────────────────────┘
//! ```
//!
//! A job exists only while its partition has something to do, and runs among the broker's other effects. It only waits
//! there: records are read on a worker of their disk, and are sent from the store's low-priority thread. The planner is
//! `partition/tiering/plan.rs`, and `remote/mod.rs` defines the rules T1 to T9.

mod job;
mod proposals;
mod runner;
mod transfers;

pub(super) use runner::TieringRunner;
