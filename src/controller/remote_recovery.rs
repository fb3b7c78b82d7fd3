//! Records what the first leader of a partition must know after a recovery of the metadata (T6).
//!
//! Only that leader ends the recovery of a remote log, because only it can check whether the saved start applies to
//! its records.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Rejection;
use super::draft::Draft;
use crate::base::ids::{BrokerEpoch, NodeId, PartitionIndex, TopicId};
use crate::metadata::partitions::Partition;
use crate::metadata::remote::{LogRecovery, RemoteLog};
use crate::metadata::saved_start::{SavedStart, SavedStarts};
use crate::metadata::{Image, MetadataRecord};

/// Adds to the starts that a node has reported, or clears them if there are no `saved_starts`.
pub(super) fn report_saved_starts(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    saved_starts: &Arc<SavedStarts>,
) -> Result<(), Rejection> {
    let known = &draft.node(node, epoch)?.saved_starts;
    let is_known = saved_starts.iter().all(|(key, start)| known.get(key) == Some(start));
    if !is_known || saved_starts.is_empty() != known.is_empty() {
        draft.record(MetadataRecord::NodeSavedStarts { node, saved_starts: Arc::clone(saved_starts) });

        // The starts of earlier reports have been recorded already.
        record_saved_starts(draft, |image, topic, index| {
            saved_starts.contains_key(&(topic, index)) && awaits_recovery(image, topic, index)
        });
    }
    Ok(())
}

/// Raises the initial leader epochs of the new partitions from `first` on above those of their reported starts. Such a
/// start is from lost metadata, and must not delete the records that are written from now on.
pub(super) fn skip_saved_epochs(image: &Image, topic: TopicId, first: PartitionIndex, partitions: &mut [Partition]) {
    for (index, partition) in (first.0..).map(PartitionIndex).zip(partitions) {
        let reported = image.nodes().iter().filter_map(|node| node.saved_starts.get(&(topic, index)));
        let latest = reported.map(|start| start.leader_epoch).max();
        if let Some(latest) = latest.filter(|epoch| *epoch >= partition.state.leader_epoch) {
            partition.state.leader_epoch = latest.next();
            partition.state.unclean_epoch = Some(partition.state.leader_epoch);
        }
    }
}

/// Records the reported starts of the partitions that await a recovery. A later report does not count, because the
/// leader may have finished its search.
pub(super) fn record_awaited_starts(draft: &mut Draft<'_>) {
    record_saved_starts(draft, awaits_recovery);
}

fn awaits_recovery(image: &Image, topic: TopicId, index: PartitionIndex) -> bool {
    let partition = image.topics().get(topic).and_then(|found| found.partition(index));
    partition.is_some_and(|partition| partition.state.awaits_recovery)
}

/// Keeps the latest reported start of each partition that `is_selected` in its recovered remote log.
pub(super) fn record_saved_starts(
    draft: &mut Draft<'_>,
    is_selected: impl Fn(&Image, TopicId, PartitionIndex) -> bool,
) {
    let image = draft.image();
    let mut reports: BTreeMap<(TopicId, PartitionIndex), Vec<SavedStart>> = BTreeMap::new();
    for (&(topic, index), &start) in image.nodes().iter().flat_map(|node| node.saved_starts.iter()) {
        if is_selected(image, topic, index) {
            reports.entry((topic, index)).or_default().push(start);
        }
    }

    let mut changed: BTreeMap<TopicId, Vec<(PartitionIndex, Option<RemoteLog>)>> = BTreeMap::new();
    for ((topic, index), starts) in reports {
        let current = image.remote().log(topic, index);
        let mut log = match current.filter(|log| !log.is_removed) {
            Some(live) => live,
            // This begins a search where the recovered metadata expects none, as when no broker has the store's URL.
            None if starts.iter().any(|start| start.is_tiered()) => image.placeholder(topic, index),
            // Tiering had ended, and no leader will search. The lists that remain must not be adopted later either.
            None => current.unwrap_or(RemoteLog::removed(None)),
        };
        if let Some(recovery) = &mut log.recovery {
            recovery.saved_start = starts.into_iter().fold(recovery.saved_start, SavedStart::merge);
        }
        if Some(log) != current {
            changed.entry(topic).or_default().push((index, Some(log)));
        }
    }
    for (topic, logs) in changed {
        draft.record_remote_logs(topic, logs);
    }
}

/// Gives up the remote records of a topic that was adopted without them. The topic may be trimmed or compacted from now
/// on, so no later upload may adopt one of its earlier lists.
pub(super) fn give_up_lost_logs(draft: &mut Draft<'_>, topic: TopicId) {
    let image = draft.image();
    let Some(adopted) = image.topics().get(topic).filter(|found| Image::can_be_tiered(&found.name)) else { return };
    let is_reported = |index| image.nodes().iter().any(|node| node.saved_starts.contains_key(&(topic, index)));
    let may_have_lists = |index: &PartitionIndex| image.remote().store().is_some() || is_reported(*index);
    let indexes: Vec<PartitionIndex> = adopted.partitions().map(|(index, _)| index).filter(may_have_lists).collect();
    draft.record_remote_logs(topic, indexes.into_iter().map(|index| (index, Some(RemoteLog::removed(None)))));
}

/// Lets the leaders of a topic go on without the store, because an operator has given up its remote records.
pub(super) fn skip_store(draft: &mut Draft<'_>, topic: TopicId) {
    let image = draft.image();
    let Some(found) = image.topics().get(topic).filter(|found| Image::can_be_tiered(&found.name)) else { return };
    let mut changed = Vec::new();
    for (index, partition) in found.partitions() {
        // Until the first election, a replica's report can still begin a search.
        let placeholder = || partition.state.awaits_recovery.then(|| image.placeholder(topic, index));
        if let Some(log) = image.remote().live_log(topic, index).or_else(placeholder)
            && let Some(recovery) = log.recovery
        {
            let recovery = Some(LogRecovery { skips_store: true, ..recovery });
            changed.push((index, Some(RemoteLog { recovery, ..log })));
        }
    }
    draft.record_remote_logs(topic, changed);
    record_awaited_starts(draft);
}
