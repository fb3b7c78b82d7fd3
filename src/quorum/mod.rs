//! The controller quorum: Raft keeps one log of facts on every controller; these are the services around it.
//!
//! openraft decides; we give it a log on the metadata store (`log`), a way to its peers (`network`) and a state that
//! the committed facts are applied to (`machine`). Its types never leave this module, and neither the disk nor the wire
//! knows them (`codec`).
//!
//! On top of it a [`Controller`]: its state is the metadata image (`image`); on the leader, `active` judges commands by
//! `controller::decide` and proposes the facts; `feed` hands committed entries to subscribers; `sessions` hears who is
//! alive, `inquiries` looks for those it does not hear; `crash_election` sees a leader die; `voters` has nodes become
//! controllers and cease to be. `bootstrap` is how a node without a cluster comes to one, `joining` how it asks for a
//! place among the controllers; `relocation` finds controllers that have all moved.
//!
//! Invariants: a vote or an entry is acknowledged only after it has been synced, in the order they were made; a Raft id
//! belongs to one disk ([`RaftId`]), so that a wiped voter cannot vote again under its old name.
//!
//! Absent on purpose: reading by lease. Elections are hurried by evidence, so a lease proves nothing; reads that must
//! be current ask the quorum.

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

pub use active::{Answer, ControllerConfig, SubmitError};
pub use bootstrap::{Bootstrap, Confirmed, Discovery, Keep, Newcomer, Standing};
pub use controller::{Controller, ControllerTasks};
pub use failovers::Failovers;
pub use handle::{LeaderTerm, ProposeError, Quorum, QuorumError, Tuning};
pub use hard_state::{HARD_STATE_FILE, HardState};
pub use housekeeping::housekeeping;
pub use image::{Metadata, Published};
pub use joining::{allocate_node_id, ask_for_place};
pub use log::RaftLog;
pub use machine::{Encode, Machine, State};
pub use members::VoterSets;
pub use recovery::{Backup, StoredMetadata, create_store, find_recovery};
pub use relocation::follow_controllers;
pub use roster::Roster;
pub use set_once::SetOnce;
pub use types::{Facts, Member, RaftId, Types};
