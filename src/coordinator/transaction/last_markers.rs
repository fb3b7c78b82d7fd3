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

use std::collections::BTreeMap;

use super::env::Env;
use super::metadata::{PartitionId, TxnMetadata};
use crate::base::ids::{BootstrapId, LogEnd, Offset, ProducerId};

/// A producer, and a partition that it has written to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MarkerKey {
    pub producer: ProducerId,
    pub partition: PartitionId,
}

/// The end of a partition's log just after a producer's last marker.
#[derive(Clone, Copy)]
pub(super) struct MarkerPosition {
    /// The bootstrap of the cluster whose leader epochs `end` refers to.
    pub bootstrap: BootstrapId,
    pub end: LogEnd,
}

#[derive(Default)]
pub(super) struct LastMarkers(pub BTreeMap<MarkerKey, MarkerPosition>);

impl LastMarkers {
    pub fn get(&self, producer: ProducerId, partition: PartitionId) -> Option<LogEnd> {
        self.0.get(&MarkerKey { producer, partition }).map(|position| position.end)
    }

    /// Returns the known positions of a producer's last markers in these partitions.
    pub fn find_all(&self, producer: ProducerId, partitions: &[PartitionId]) -> BTreeMap<PartitionId, LogEnd> {
        partitions.iter().filter_map(|partition| Some((*partition, self.get(producer, *partition)?))).collect()
    }

    /// Returns the positions to write with the record of `txn`: those of the markers that it no longer asks for.
    pub fn find_settled(&self, txn: &TxnMetadata) -> Vec<(MarkerKey, MarkerPosition)> {
        let is_settled = |key: &MarkerKey| txn.decision().is_none() && !txn.has_deferred_marker(key.partition);
        self.0.iter().filter(|(key, _)| is_settled(key)).map(|(key, position)| (*key, *position)).collect()
    }

    /// Returns the replacement for a position that dates from another bootstrap of the cluster. It must be stored
    /// before the producer writes to the partition again.
    ///
    /// An adopted log may have lost the marker's leader epoch, and then uses that epoch a second time. New batches
    /// could therefore seem to precede the marker. An adoption counts as an unclean election, so the start of the last
    /// unclean epoch comes after all of the producer's old batches and before all of its new ones.
    ///
    /// The exception is a transaction that the new batches continue, as `may_continue` says. Its batches from the old
    /// bootstrap follow the old position, which therefore must not move forwards.
    pub fn translate(&self, env: &Env<'_>, key: MarkerKey, may_continue: bool) -> Option<MarkerPosition> {
        let old = self.0.get(&key).filter(|position| position.bootstrap != env.bootstrap)?;
        let (topic, index) = key.partition;
        let state = env.image.topics().get(topic)?.partition(index)?.state;
        let epoch_start = LogEnd { epoch: state.unclean_epoch.unwrap_or_default(), offset: Offset(0) };
        let end = if may_continue { old.end.min(epoch_start) } else { epoch_start };
        Some(MarkerPosition { bootstrap: env.bootstrap, end })
    }
}
