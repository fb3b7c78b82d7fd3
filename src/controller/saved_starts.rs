//! Collects the starts that replicas have saved from lost metadata, so that the first leader knows the latest (T6).

use std::collections::BTreeMap;

use super::draft::Draft;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::metadata::MetadataRecord;
use crate::metadata::remote::{RemoteLog, RemoteRecord};
use crate::metadata::saved_start::SavedStart;

/// Keeps the latest start of each partition in its recovered remote log.
///
/// A replica that was tiered also begins a search where the recovered metadata expects none, as when no broker has been
/// given the store's URL again.
pub(super) fn record(draft: &mut Draft<'_>, starts: Vec<((TopicId, PartitionIndex), SavedStart)>) {
    let image = draft.image();
    let mut changed: BTreeMap<TopicId, BTreeMap<PartitionIndex, RemoteLog>> = BTreeMap::new();
    for ((topic, index), saved_start) in starts {
        let pending = changed.get(&topic).and_then(|logs| logs.get(&index)).copied();
        let current = pending.or_else(|| image.remote().live_log(topic, index));
        let log = current.or_else(|| saved_start.is_tiered.then(|| image.placeholder(topic, index)));
        if let Some(log) = log.filter(|log| log.is_recovered && saved_start > log.saved_start) {
            changed.entry(topic).or_default().insert(index, RemoteLog { saved_start, ..log });
        }
    }

    for (topic, logs) in changed {
        let logs = logs.into_iter().map(|(index, log)| (index, Some(log))).collect();
        draft.record(MetadataRecord::Remote(RemoteRecord::LogsChanged { topic, logs }));
    }
}
