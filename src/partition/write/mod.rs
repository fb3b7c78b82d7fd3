//! The write path: appends, producer state and transactions.

pub(crate) mod appends;
pub(crate) mod coordinator_log;
pub(crate) mod parking;
pub(crate) mod post_append;
pub(crate) mod produce;
pub(crate) mod producer_state;
pub(crate) mod transactions;
