//! The interface through which replication accesses the broker's metadata and partitions.

use std::sync::Arc;

use crate::base::ids::{PartitionIndex, TopicId};
use crate::metadata::Image;
use crate::partition::Partition;

/// Read access to the broker's metadata and local replicas.
pub trait BrokerView: Send + Sync + 'static {
    /// Returns the broker's current metadata image.
    fn image(&self) -> Arc<Image>;

    /// Returns this broker's replica of the partition, if it hosts one.
    fn partition(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<Partition>>;
}
