//! Queries on the metadata history.

pub(super) mod queries;
pub(super) mod replay;

mod listing;
mod log;
mod moves;
mod past;
mod summary;
mod view;
