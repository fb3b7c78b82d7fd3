//! The group coordinator's state machine, which manages the groups of one `__consumer_offsets` partition.

mod assignor;
mod charges;
mod classic;
mod consumer;
mod consumer_requests;
mod diagnosis;
mod env;
mod error;
pub(crate) mod events;
mod kind;
mod members;
mod memory;
mod migration;
mod offsets;
mod progress;
mod reconcile;
mod records;
mod shard;
mod share;
mod share_requests;
mod streams;
mod streams_requests;

#[cfg(test)]
mod tests;

pub(crate) use consumer::PatternScan;
pub(crate) use diagnosis::{AwaitedAction, Diagnosis, MemberStatus};
pub use env::{
    ClientInfo, ConsumerSettings, DelayedGroupReply, Env, GroupResponse, GroupSettings, MigrationPolicy,
    PatternMatches, ShareSettings, StreamsSettings, TopicFilter,
};
pub use events::GroupEvent;
#[cfg(test)]
pub(crate) use events::Reason;
pub(crate) use events::{Cause, GroupEventKind, MemberLabel};
pub(crate) use offsets::{CopyOutcome, CopyRequest, CopyResponse, GroupCopy, OffsetCopy, Ticket};
pub(crate) use progress::{GroupActivity, GroupPosition, MAX_MONITORED_ID_BYTES};
pub use shard::GroupCoordinatorShard;
pub use streams::StreamsHeartbeat;
pub(crate) use streams::StreamsStatus;

pub use super::RequestId;
