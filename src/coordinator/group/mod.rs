//! The group coordinator's core: the groups of one partition of `__consumer_offsets`.

mod assignor;
mod classic;
mod consumer;
mod env;
mod groups;
mod kind;
mod listing;
mod members;
mod memory;
mod migration;
mod offsets;
mod records;

#[cfg(test)]
mod tests;

pub use env::{Answer, Client, ConsumerSettings, Env, GroupSettings, Migration, Response};
pub use groups::Groups;
pub use memory::MemberBudget;

pub use super::{RequestId, partition_of};
