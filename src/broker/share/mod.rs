//! Delivers the records of the partitions that this broker leads to share groups (KIP-932).
//!
//! ```text
//!   ShareFetch, ShareAcknowledge ─► session ─► window of each partition ─► the group's task ─► share coordinator
//!                 ▲                                                                                   │
//!                 └────────────────────── respond once the state is committed ◄───────────────────────┘
//! ```
//!
//! Requests change the windows (`coordinator/share_window.rs`) at once, under one lock for each group. A task for each
//! group writes the changed windows, with one write in flight, so the requests of all members share a write.
//!
//! A fetch also waits for a write before it returns records. That write fails if another leader has loaded the
//! partition, so a deposed leader cannot deliver a record that has been accepted elsewhere.
//!
//! Start with `groups.rs`, and then read `session.rs`, `task.rs`, `state.rs`, `dead_letters.rs` and
//! `reminders.rs`.

mod config;
mod dead_letters;
mod expiry;
mod groups;
mod memory;
mod policy;
mod reminders;
mod session;
mod state;
mod task;

use super::Broker;
use crate::base::fair_workers::FairWorkers;
use crate::base::ledger::Usage;
use groups::ShareStats;

pub(super) use expiry::expire_groups;
pub(super) use groups::ShareGroupSet;
pub(crate) use policy::{DeadLetterPolicy, PendingCreation};
pub(super) use reminders::{ReminderQueue, send_reminders};
pub(crate) use session::{Acquisition, Confirmation, SessionGuard, ShareSession};
pub(super) use state::ShareCoordinatorContext;

/// The share groups of one broker. [`Broker::share_groups`] returns this handle.
#[derive(Clone, Copy)]
pub(crate) struct ShareGroups<'a> {
    broker: &'a Broker,
    set: &'a ShareGroupSet,
}

impl<'a> ShareGroups<'a> {
    pub(super) fn new(broker: &'a Broker, set: &'a ShareGroupSet) -> Self {
        Self { broker, set }
    }

    pub(crate) fn stats(self) -> ShareStats {
        self.set.stats()
    }

    /// Returns what each owner uses of this broker's share sessions, and of the groups and partitions that they load.
    pub(crate) fn usage(self) -> Vec<Usage> {
        self.set.usage()
    }

    fn worker(self) -> &'a FairWorkers {
        self.set.worker.get_or_init(|| FairWorkers::new(vec![self.broker.world().executor.worker("share")]))
    }
}
