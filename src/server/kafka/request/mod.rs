//! The request context, and helpers that many handlers share.

pub(crate) mod api_error;
pub(crate) mod commands;
pub(crate) mod context;
pub(crate) mod fields;
pub(crate) mod partitions;
pub(crate) mod raft_voters;
pub(crate) mod security;
