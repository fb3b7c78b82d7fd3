//! Recognizes an unclean election in a change of the metadata, and finds out what is known about it.
//!
//! The history, the findings, the explanations and the metrics all use these functions, so they cannot disagree.

use crate::base::ids::{LogState, NodeId, PartitionIndex, TopicId};
use crate::metadata::Image;
use crate::metadata::partitions::{LeaderRecovery, Partition};

/// Returns whether a change elected a leader whose log was not proven to have every committed record.
pub(super) fn is_unclean_election(old: &Partition, new: &Partition) -> bool {
    // A safe election that compared logs also sets `unclean_epoch`, but only an unclean one starts a leader recovery.
    let is_elected = new.state.leader.is_some() && new.state.unclean_epoch != old.state.unclean_epoch;
    is_elected && new.state.recovery == LeaderRecovery::Recovering
}

/// Returns whether a change is an unclean election that compared the logs of all replicas, including one that had
/// received every committed record. Records are then lost only if that log itself has lost them, which nothing shows:
/// a volume that was only unmounted looks like an old copy of it.
pub(super) fn has_compared_all_logs(images: [&Image; 2], key: (TopicId, PartitionIndex)) -> bool {
    let [Some(old), Some(new)] = images.map(|image| image.topics().get(key.0)?.partition(key.1)) else { return false };
    let had_complete_replica = !old.state.isr.with(old.state.elr).is_empty() && !old.state.awaits_recovery;
    if !is_unclean_election(old, new) || !had_complete_replica || !new.state.offline.is_empty() {
        return false;
    }

    let has_log = |image: &Image, id: NodeId| {
        let node = image.nodes().get(id).filter(|node| node.is_active());
        node.and_then(|node| node.log_reports.get(&key)).is_some_and(|report| {
            report.leader_epoch.next() == new.state.leader_epoch && report.state > LogState::Missing
        })
    };
    // The reports can arrive with the election, or be withdrawn with it.
    images.into_iter().any(|image| new.replicas.iter().all(|id| has_log(image, *id)))
}
