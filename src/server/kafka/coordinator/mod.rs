//! Routes requests to the group and transaction coordinators.

pub(crate) mod groups;
pub(crate) mod listing;
pub(crate) mod transactions;
