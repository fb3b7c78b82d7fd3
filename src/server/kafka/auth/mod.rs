//! Authorizes requests.

pub(crate) mod access;
pub(crate) mod operations;
