//! Records what the first leader of a partition must know after a recovery of the metadata (T6).
//!
//! Only that leader ends the recovery of a remote log, because only it can check whether the saved start applies to
//! its records.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Rejection;
use super::draft::Draft;
use crate::base::ids::{BrokerEpoch, NodeId, PartitionIndex, TopicId};
use crate::metadata::remote::{LogRecovery, RemoteLog};
use crate::metadata::saved_start::{SavedStart, SavedStarts};
use crate::metadata::{Image, MetadataRecord};

pub(super) fn report_saved_starts(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    saved_starts: &Arc<SavedStarts>,
) -> Result<(), Rejection> {
    if draft.node(node, epoch)?.saved_starts != *saved_starts {
        draft.record(MetadataRecord::NodeSavedStarts { node, saved_starts: Arc::clone(saved_starts) });
        record_awaited_starts(draft);
    }
    Ok(())
}

/// Returns the latest start that any node has reported for a partition.
pub(super) fn find_saved_start(image: &Image, topic: TopicId, index: PartitionIndex) -> Option<SavedStart> {
    image.nodes().iter().filter_map(|node| node.saved_starts.get(&(topic, index))).copied().max()
}

/// Records the reported starts of the partitions that await a recovery. A later report does not count, because the
/// leader may have finished its search.
pub(super) fn record_awaited_starts(draft: &mut Draft<'_>) {
    record_saved_starts(draft, |image, topic, index| {
        let partition = image.topics().get(topic).and_then(|found| found.partition(index));
        partition.is_some_and(|partition| partition.state.awaits_recovery)
    });
}

/// Keeps the latest reported start of each partition that `is_selected` in its recovered remote log.
pub(super) fn record_saved_starts(
    draft: &mut Draft<'_>,
    is_selected: impl Fn(&Image, TopicId, PartitionIndex) -> bool,
) {
    let image = draft.image();
    let mut changed: BTreeMap<TopicId, BTreeMap<PartitionIndex, Option<RemoteLog>>> = BTreeMap::new();
    for (&(topic, index), &saved_start) in image.nodes().iter().flat_map(|node| node.saved_starts.iter()) {
        if !is_selected(image, topic, index) {
            continue;
        }
        let pending = changed.get(&topic).and_then(|logs| *logs.get(&index)?);
        let current = pending.or_else(|| image.remote().log(topic, index));
        let log = match current.filter(|log| !log.is_removed) {
            Some(live) => live,
            // This begins a search where the recovered metadata expects none, as when no broker has the store's URL.
            None if saved_start.is_tiered() => image.placeholder(topic, index),
            // Tiering had ended, and no leader will search. The lists that remain must not be adopted later either.
            None => current.unwrap_or(RemoteLog::removed(None)),
        };
        let raise = |it: LogRecovery| LogRecovery { saved_start: saved_start.max(it.saved_start), ..it };
        let next = Some(RemoteLog { recovery: log.recovery.map(raise), ..log });
        if next != current {
            changed.entry(topic).or_default().insert(index, next);
        }
    }
    for (topic, logs) in changed {
        draft.record_remote_logs(topic, logs);
    }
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
}
