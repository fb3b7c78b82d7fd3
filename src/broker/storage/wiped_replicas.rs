//! Detects partitions that would come back empty because the last replica with all their records has lost its files.
//!
//! Leader election for such partitions follows rule 4 in `controller/elections.rs`.

use tracing::warn;

use super::log_dirs::LogDirs;
use crate::base::ids::{NodeId, PartitionIndex};
use crate::base::limits::MAX_LOGGED_PARTITIONS;
use crate::metadata::Image;
use crate::metadata::partitions::{LeaderRecovery, Partition};
use crate::metadata::topics::Topic;
use crate::partition::PartitionError;

/// Warns about partitions whose only replica is gone. Runs at startup, before any log is opened. Blocks on disk I/O.
pub(crate) fn warn_about_wiped(image: &Image, me: NodeId, log_dirs: &LogDirs) {
    let unverified = image.topics().hosted_by(me).filter(|(_, _, partition)| is_unverified(partition));
    let missing = unverified.filter(|(topic, index, _)| !log_dirs.may_contain(&topic.name, *index));
    let missing: Vec<_> = missing.map(|(topic, index, _)| (&*topic.name, index)).collect();
    if !missing.is_empty() {
        warn!(
            event = "broker.replicas_lost",
            partitions = format_partitions(&missing),
            "the only replica of these partitions is gone, so they restart from offset 0. If a volume is not mounted, \
             stop this node now and see docs/recovery.md"
        );
    }
}

/// Fails if a replica's directory is gone but the replica may still be elected leader. If the replica were recreated
/// empty and then elected, the followers would truncate all their records. Blocks on disk I/O.
pub(crate) fn check_not_wiped(
    topic: &Topic,
    index: PartitionIndex,
    me: NodeId,
    log_dirs: &LogDirs,
) -> Result<(), PartitionError> {
    let Some(partition) = topic.partition(index) else { return Ok(()) };
    if partition.original_replicas().any(|node| node == me)
        && let Some(stray) = log_dirs.find_stray_instead_of_log((topic.id, &topic.name, index))?
    {
        return Err(PartitionError::Storage(format!(
            "the records of this replica were moved to {}, so the broker will not create an empty log. \
             See \"A replica is offline because it was set aside\" in docs/recovery.md",
            stray.display()
        )));
    }
    if !may_lead(partition, me) || !log_dirs.has_lost(topic.id, &topic.name, index) {
        return Ok(());
    }
    let reason = "its directory is gone, and other replicas may lack its records. Restore the directory, or wait for \
         another replica to become leader (if none does, run kafka-leader-election --election-type unclean), then \
         restart";
    Err(PartitionError::Storage(reason.to_owned()))
}

/// Returns whether the partition has several replicas and this broker's replica is eligible to become leader.
fn may_lead(partition: &Partition, me: NodeId) -> bool {
    let state = &partition.state;
    let is_eligible = partition.only(me).is_subset_of(state.isr.with(state.elr));
    partition.replicas.len() > 1 && (is_eligible || state.leader.is_none() && state.last_known_leader == Some(me))
}

/// Returns whether the partition has only one replica, and that replica may lack committed records.
fn is_unverified(partition: &Partition) -> bool {
    let state = &partition.state;
    let is_complete = !state.isr.with(state.elr).is_empty() && state.recovery == LeaderRecovery::Recovered;
    partition.replicas.len() == 1 && !is_complete && !partition.awaits_recovery()
}

/// Formats the first few partition names for a log line, followed by the number of omitted ones.
fn format_partitions(partitions: &[(&str, PartitionIndex)]) -> String {
    let names = partitions.iter().take(MAX_LOGGED_PARTITIONS).map(|(topic, index)| format!("{topic}-{index}"));
    let names = names.collect::<Vec<_>>().join(", ");
    match partitions.len().saturating_sub(MAX_LOGGED_PARTITIONS) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_partition_list_is_truncated_with_a_count() {
        let partitions: Vec<_> = (0..12).map(|index| ("t", PartitionIndex(index))).collect();
        assert_eq!(format_partitions(&partitions[..2]), "t-0, t-1");
        assert_eq!(format_partitions(&partitions), "t-0, t-1, t-2, t-3, t-4, t-5, t-6, t-7, t-8, t-9 and 2 more");
    }
}
