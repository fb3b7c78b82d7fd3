//! Partitions that come back empty: their last whole replica was on a disk or in a folder that is gone.
//!
//! Absent on purpose: what that means for their leadership (`controller/elections.rs`, number 4 of its table).

use tracing::warn;

use super::log_dirs::LogDirs;
use crate::base::ids::{NodeId, PartitionIndex};
use crate::base::limits::PARTITIONS_NAMED_MAX;
use crate::metadata::Image;
use crate::metadata::partitions::{Partition, Recovery};
use crate::metadata::topics::Topic;
use crate::partition::PartitionError;

/// Warns of them, at a start and before any log is opened. Waits for the disk.
pub(super) fn warn_of_emptied(image: &Image, me: NodeId, log_dirs: &LogDirs) {
    let alone = image.topics().hosted_by(me).filter(|(_, _, partition)| is_doubtful(partition));
    let gone = alone.filter(|(topic, index, _)| !log_dirs.may_have(&topic.name, *index));
    let gone: Vec<_> = gone.map(|(topic, index, _)| (&*topic.name, index)).collect();
    if !gone.is_empty() {
        warn!(
            event = "broker.emptied",
            partitions = named(&gone),
            "the only replica of these partitions is gone, so they start again from offset 0. If a volume is not \
             mounted, stop this node now and see docs/recovery.md"
        );
    }
}

/// Refuses to make a log anew whose folder was removed while the controller counts on this replica: it might lead,
/// and the others would cut off all that they have. Waits for the disk.
pub(super) fn check_not_emptied(
    topic: &Topic,
    index: PartitionIndex,
    me: NodeId,
    log_dirs: &LogDirs,
) -> Result<(), PartitionError> {
    let Some(partition) = topic.partition(index) else { return Ok(()) };
    if partition.settled().any(|node| node == me)
        && let Some(stray) = log_dirs.find_stray_instead_of_log((topic.id, &topic.name, index))?
    {
        return Err(PartitionError::Storage(format!(
            "its records are in {}, so an empty log is not created. See \"A replica is offline because it was set \
             aside\" in docs/recovery.md",
            stray.display()
        )));
    }
    if !may_lead(partition, me) || !log_dirs.has_lost(topic.id, &topic.name, index) {
        return Ok(());
    }
    let why = "its folder is gone, with records that others may lack: put it back, or wait until another replica leads \
               (if none does: kafka-leader-election --election-type unclean); then restart";
    Err(PartitionError::Storage(why.to_owned()))
}

/// Whether a partition has several replicas, and this node's may be elected as it is.
fn may_lead(partition: &Partition, me: NodeId) -> bool {
    let state = &partition.state;
    let is_eligible = partition.only(me).is_subset_of(state.isr.with(state.elr));
    partition.replicas.len() > 1 && (is_eligible || state.leader.is_none() && state.last_known_leader == Some(me))
}

/// Whether a partition has one replica, of which the controller does not know that it has every committed record.
fn is_doubtful(partition: &Partition) -> bool {
    let state = &partition.state;
    let is_vouched_for = !state.isr.with(state.elr).is_empty() && state.recovery == Recovery::Recovered;
    partition.replicas.len() == 1 && !is_vouched_for && !partition.awaits_recovery()
}

/// As many as a line can hold, and how many there are besides.
fn named(partitions: &[(&str, PartitionIndex)]) -> String {
    let names = partitions.iter().take(PARTITIONS_NAMED_MAX).map(|(topic, index)| format!("{topic}-{index}"));
    let names = names.collect::<Vec<_>>().join(", ");
    match partitions.len().saturating_sub(PARTITIONS_NAMED_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_of_partitions_is_cut_and_counted() {
        let partitions: Vec<_> = (0..12).map(|index| ("t", PartitionIndex(index))).collect();
        assert_eq!(named(&partitions[..2]), "t-0, t-1");
        assert_eq!(named(&partitions), "t-0, t-1, t-2, t-3, t-4, t-5, t-6, t-7, t-8, t-9 and 2 more");
    }
}
