//! Replication between brokers. A follower subscribes to each partition once, and the leader then pushes records.
//!
//! ```text
//!   Partition (leader) ─► leader ──frames──► follower ─► Partition (follower)
//!                           ▲                   │
//!                           └── acks, credit ───┘
//! ```
//!
//! Read `frames` first, then `leader`, then `follower`. `codec` writes and reads the frames' bytes.

mod codec;
mod follower;
pub mod frames;
mod leader;
mod limits;

use std::sync::Arc;

use crate::base::ids::{PartitionIndex, TopicId};
use crate::metadata::Image;
use crate::partition::Partition;

pub(crate) use codec::REPLICATE_PATH;
pub use follower::ReplicationFollower;
pub use leader::ReplicationLeader;

/// Read access to the broker's metadata and local replicas.
pub trait BrokerView: Send + Sync + 'static {
    /// Returns the broker's current metadata image.
    fn image(&self) -> Arc<Image>;

    /// Returns this broker's replica of the partition, if it hosts one.
    fn partition(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<Partition>>;
}
