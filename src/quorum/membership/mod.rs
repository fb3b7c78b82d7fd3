//! Decides which controllers vote, and applies changes to the voter set.

pub(crate) mod raft_members;
pub(crate) mod reconciler;
pub(crate) mod voter_policy;
