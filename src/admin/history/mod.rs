//! Queries on the metadata history.

pub(super) mod replay;

mod listing;
mod log;
mod past;
mod queries;
mod summary;
mod view;
