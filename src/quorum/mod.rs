//! The controller quorum: the Raft-replicated metadata log, and the controller services that are built on it.
//!
//! - `raft` adapts openraft to our storage and network. The disk and wire formats are independent of its types.
//! - `active` decides commands on the leader with `controller::decide`, and runs periodic maintenance.
//! - `liveness` tracks broker sessions, and fences nodes that have failed.
//! - `membership` adds, removes and replaces controllers.
//! - `bootstrap` creates a cluster, or finds and joins an existing one.
//! - `history` keeps a copy of the committed entries after Raft has purged them.
//! - `recent_commands` remembers replies, so that a command that is sent again is not decided again.
//! - `image` holds the committed metadata, and `feed` streams it to subscribers. [`Controller`] is the entry point.
//!
//! Votes and entries are synced, in order, before they are acknowledged. A [`RaftId`] is tied to one disk, so a wiped
//! voter cannot vote again under its old id.
//!
//! There are no lease reads, because crash detection can start an election before a lease expires. Reads that must be
//! current are confirmed by a quorum.

mod active;
mod bootstrap;
mod feed;
mod history;
mod image;
pub mod limits;
mod liveness;
mod membership;
mod raft;
mod recent_commands;

mod controller;
mod set_once;

pub use active::decision_loop::{CommittedReply, ControllerConfig, DecisionError};
pub(crate) use active::maintenance::spawn_maintenance;
pub use bootstrap::controller_roster::Roster;
pub(crate) use bootstrap::discovery::{Bootstrap, Discovery, SeedCheck};
pub use bootstrap::discovery::{BootstrapState, LocalNode, PersistPlan};
pub(crate) use bootstrap::join::{allocate_node_id, follow_controllers, request_join};
pub use bootstrap::recovery::{Backup, StoredMetadata};
pub(crate) use bootstrap::recovery::{create_store, find_recovery};
pub use controller::{Controller, ControllerTasks};
pub(crate) use history::HistoryStore;
pub use history::{Change, SegmentDecoder, Step};
pub use image::{ImageReceiver, ImageState};
pub use membership::raft_members::VoterSets;
pub(crate) use raft::counters::RaftCounts;
pub use raft::handle::{LeaderTerm, ProposeError, Quorum, QuorumError, RaftTuning};
pub(crate) use raft::hard_state::HARD_STATE_FILE;
pub use raft::hard_state::HardState;
pub use raft::log::RaftLog;
pub use raft::state_machine::{ReplicatedState, SnapshotEncoder, StateMachine};
pub use raft::types::{EncodedRecords, Member, RaftId, Types};
pub use recent_commands::{CommandAttempt, RecentCommands};
pub use set_once::SetOnce;
