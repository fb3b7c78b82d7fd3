//! The write path: appends, producer state and transactions.

pub(crate) mod appends;
pub(crate) mod coordinator_log;
mod copied_retries;
pub(crate) mod mirror;
mod new_producers;
pub(crate) mod produce;
pub(crate) mod producer_memory;
pub(crate) mod transactions;
