//! Records what the first leader of a partition must know after a recovery of the metadata (T6).
//!
//! Only that leader ends the recovery of a remote log, because only it can check whether the saved start applies to
//! its records.

use std::collections::BTreeMap;

use super::draft::Draft;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::metadata::Image;
use crate::metadata::remote::{LogRecovery, RemoteLog};
use crate::metadata::saved_start::SavedStart;

/// Keeps the latest start of each partition in its recovered remote log.
///
/// A replica that was tiered also begins a search where the recovered metadata expects none, as when no broker has been
/// given the store's URL again.
pub(super) fn record_saved_starts(draft: &mut Draft<'_>, starts: Vec<((TopicId, PartitionIndex), SavedStart)>) {
    let image = draft.image();
    let mut changed: BTreeMap<TopicId, BTreeMap<PartitionIndex, Option<RemoteLog>>> = BTreeMap::new();
    for ((topic, index), saved_start) in starts {
        let pending = changed.get(&topic).and_then(|logs| *logs.get(&index)?);
        let current = pending.or_else(|| image.remote().live_log(topic, index));
        let log = current.or_else(|| saved_start.is_tiered().then(|| image.placeholder(topic, index)));
        if let Some(log) = log
            && let Some(recovery) = log.recovery
            && saved_start > recovery.saved_start
        {
            let recovery = Some(LogRecovery { saved_start, ..recovery });
            changed.entry(topic).or_default().insert(index, Some(RemoteLog { recovery, ..log }));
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
