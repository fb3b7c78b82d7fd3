//! Runs the group, transaction and share coordinators and the schema registry, with one shard for each local replica of
//! their internal topics.
//!
//! ```text
//!            elected leader            log fully replayed           leadership lost
//!   STANDBY ───────────────► LOADING ────────────────────► ACTIVE ─────────────────► STANDBY
//!   replays committed        replays the rest,             handles                   replays from
//!   records                  queues requests               requests                  the start
//! ```
//!
//! A standby has already replayed most of the log, so a failed coordinator is replaced as quickly as its partition's
//! leader. An active shard may hold uncommitted state, so it discards all state when it loses leadership.
//!
//! Requests run on the reactor that received them, under the shard's lock. Only replay and timers use a task.
//!
//! Start with `state_machine.rs` (the state machine trait), then read `shard.rs` (a state machine and its partition),
//! `requests.rs` (request handling), `tables.rs` (all shards of a broker), `driver.rs` (loading and timers) and
//! `internal_topics.rs` (coordinator lookup).

mod alarm;
mod backlog;
mod driver;
mod group_events;
mod group_report;
pub(crate) mod internal_topics;
mod memory;
mod registry;
mod requests;
mod shard;
mod state_machine;
mod tables;
mod usage;
mod write_rates;

use super::Broker;

pub use crate::config::internal_topics::{CONSUMER_OFFSETS, InternalTopic, TRANSACTION_STATE};
pub(super) use driver::run;
pub(crate) use group_report::GroupReport;
pub(super) use memory::{configure_totals, log_rejections};
pub(crate) use registry::{RegistryAppendError, RegistrySnapshot, check_schemas_topic};
pub use shard::Shard;
pub use state_machine::{ChangedTopics, GroupContext, ShardStateMachine, StepContext};
pub use tables::HostedCoordinator;
pub(super) use tables::{CoordinatorSet, ShardTable};

/// Finds the coordinators of a cluster, and gives access to the local ones. [`Broker::coordinators`] returns this
/// handle.
#[derive(Clone, Copy)]
pub(crate) struct Coordinators<'a> {
    broker: &'a Broker,
    set: &'a CoordinatorSet,
}

impl<'a> Coordinators<'a> {
    pub(super) fn new(broker: &'a Broker, set: &'a CoordinatorSet) -> Self {
        Self { broker, set }
    }
}
