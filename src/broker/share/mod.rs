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
mod groups;
mod reminders;
mod session;
mod state;
mod task;

pub(super) use groups::ShareGroups;
pub(super) use reminders::{ReminderQueue, send_reminders};
pub(crate) use session::{Acquisition, Confirmation, SessionGuard, ShareSession};
