//! The work of the active controller: turning commands into metadata records, and periodic maintenance.

mod backlog;
pub(crate) mod decision_loop;
pub(crate) mod dynamic_config;
pub(crate) mod internal_topics;
pub(crate) mod maintenance;
mod min_isr;
mod turns;
