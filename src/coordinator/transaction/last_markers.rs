//! Remembers where each partition has stored a producer's last marker, so that a leader can notice its loss.
//!
//! A partition that has lost committed records may still have a transaction open that has long ended. Its producer's
//! next marker would end that transaction too, and could expose aborted records. With transaction version 2, the
//! producer epoch shows that these are two transactions. Older clients keep their epoch, so the position of the last
//! marker is the only evidence: a transaction whose batches all lie before it has ended.
//!
//! Each position is a record of its own, because a producer may have written to far more partitions than its current
//! transaction includes. It is written atomically with the record after which the marker is never sent again. A marker
//! that is repeated after a failover is therefore never compared with its own position.
//!
//! Leader epochs can repeat after the metadata was lost. That loss also fences every producer, so no new batch is ever
//! compared with a position from before it.

use std::collections::BTreeMap;

use super::metadata::{PartitionId, TxnMetadata};
use crate::base::ids::{LogEnd, PartitionIndex, ProducerId, TopicId};

/// A producer, and a partition that it has written to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MarkerKey {
    pub producer: ProducerId,
    pub partition: PartitionId,
}

/// The end of each partition's log just after a producer's last marker.
#[derive(Default)]
pub(super) struct LastMarkers(pub BTreeMap<MarkerKey, LogEnd>);

impl LastMarkers {
    pub fn get(&self, producer: ProducerId, partition: PartitionId) -> Option<LogEnd> {
        self.0.get(&MarkerKey { producer, partition }).copied()
    }

    /// Returns the number of partitions in which the position of a producer's last marker is known.
    pub fn count(&self, producer: ProducerId) -> usize {
        let first = MarkerKey { producer, partition: (TopicId::default(), PartitionIndex(0)) };
        self.0.range(first..).take_while(|(key, _)| key.producer == producer).count()
    }

    /// Returns the known positions of a producer's last markers in these partitions.
    pub fn find_all(&self, producer: ProducerId, partitions: &[PartitionId]) -> BTreeMap<PartitionId, LogEnd> {
        partitions.iter().filter_map(|partition| Some((*partition, self.get(producer, *partition)?))).collect()
    }

    /// Returns the positions to write with the record of `txn`: those of the markers that it no longer asks for.
    pub fn find_settled(&self, txn: &TxnMetadata) -> Vec<(MarkerKey, LogEnd)> {
        let is_settled = |key: &MarkerKey| txn.decision().is_none() && !txn.has_deferred_marker(key.partition);
        self.0.iter().filter(|(key, _)| is_settled(key)).map(|(key, position)| (*key, *position)).collect()
    }
}
