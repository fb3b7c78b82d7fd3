//! Implements `BrokerView`, which gives replication access to this broker's metadata and partitions.

use std::sync::Arc;

use tokio::sync::watch;

use super::Partitions;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::metadata::Image;
use crate::partition::Partition;
use crate::replication::BrokerView;

/// A view of a broker that does not keep it alive.
pub(super) struct ReplicationView {
    pub(super) image: watch::Receiver<Arc<Image>>,
    pub(super) partitions: Arc<Partitions>,
}

impl BrokerView for ReplicationView {
    fn image(&self) -> Arc<Image> {
        Arc::clone(&self.image.borrow())
    }

    fn partition(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<Partition>> {
        self.partitions.get(topic, index)
    }
}
