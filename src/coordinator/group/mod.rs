//! The group coordinator's state machine, which manages the groups of one `__consumer_offsets` partition.

mod assignor;
mod classic;
mod consumer;
mod env;
mod kind;
mod members;
mod memory;
mod migration;
mod offsets;
mod records;
mod shard;

#[cfg(test)]
mod tests;

pub use env::{
    ClientInfo, ConsumerSettings, DelayedGroupReply, Env, GroupResponse, GroupSettings, MigrationPolicy, TopicFilter,
};
pub use memory::MemberBudget;
pub use shard::GroupCoordinatorShard;

pub use super::RequestId;
