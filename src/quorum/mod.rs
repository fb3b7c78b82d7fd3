//! The controller quorum: the Raft-replicated metadata log, and the controller services that are built on it.
//!
//! - `raft` adapts openraft to our storage and network. The disk and wire formats are independent of its types.
//! - `active` decides commands on the leader with `controller::decide`, and runs periodic maintenance.
//! - `liveness` tracks broker sessions, and fences nodes that have failed.
//! - `membership` adds, removes and replaces controllers.
//! - `bootstrap` creates a cluster, or finds and joins an existing one.
//! - `image` holds the committed metadata, and `feed` streams it to subscribers. [`Controller`] is the entry point.
//!
//! Votes and entries are synced, in order, before they are acknowledged. A [`RaftId`] is tied to one disk, so a wiped
//! voter cannot vote again under its old id.
//!
//! There are no lease reads, because crash detection can start an election before a lease expires. Reads that must be
//! current are confirmed by a quorum.

mod codec;
mod freshness;
mod hard_state;
mod log;
mod machine;
mod network;
mod types;

mod crash_election;
mod handle;
mod members;
mod membership;
mod probe;
mod timeouts;
mod timers;

mod active;
mod auto_rebalance;
mod failovers;
mod feed;
mod image;
mod inquiries;
mod internal_topics;
mod presence;
mod rebalancer;
mod sessions;
mod settings;
mod voters;

mod bootstrap;
mod controller;
mod housekeeping;
mod joining;
mod recovery;
mod relocation;
mod roster;
mod seeds;
mod set_once;

pub use active::{CommittedReply, ControllerConfig, SubmitError};
pub use bootstrap::{Bootstrap, BootstrapState, Discovery, LocalNode, PersistPlan, SeedCheck};
pub use controller::{Controller, ControllerTasks};
pub use failovers::FailoverStats;
pub use handle::{LeaderTerm, ProposeError, Quorum, QuorumError, RaftTuning};
pub use hard_state::{HARD_STATE_FILE, HardState};
pub use housekeeping::spawn_maintenance;
pub use image::{ImageReceiver, ImageState};
pub use joining::{allocate_node_id, request_join};
pub use log::RaftLog;
pub use machine::{ReplicatedState, SnapshotEncoder, StateMachine};
pub use members::VoterSets;
pub use recovery::{Backup, StoredMetadata, create_store, find_recovery};
pub use relocation::follow_controllers;
pub use roster::Roster;
pub use set_once::SetOnce;
pub use types::{EncodedRecords, Member, RaftId, Types};
