//! Decides which deleted records stay in the store for a backup's group offsets (T9). Performs no I/O.
//!
//! The offsets in a backup are older than its starts, so a group may still need records that the cluster has deleted.
//! A backup therefore also names the *earlier lists*: replaced segment lists with records that its offsets need, or
//! those that wait to enter it. A sweep spares a partition's oldest earlier list and all later objects, and
//! deletes them once the offsets have advanced.
//!
//! Only a list that the metadata has named is kept. Any other may be from a copy of the cluster, with other records.
//! For the same reason, none is taken from a backup that was written before the cluster took over a foreign directory.

use std::collections::BTreeMap;

use super::contents::{BackedUpLog, Catalog, EarlierList, Offsets};
use crate::base::ids::{MetadataIndex, NodeId, Offset};
use crate::metadata::Image;
use crate::metadata::remote::{Remote, UploadId};
use crate::remote::PartitionKey;

/// The most earlier lists in a backup, so that offsets which are held back cannot make it too large to write. Beyond
/// that, each partition gives up its oldest ones, and a restore reports the gap.
const MAX_EARLIER_LISTS: usize = 500_000;

/// The most lists that are remembered between two backups. A restore reports the gap if it needs a further one.
const MAX_SEEN_LISTS: usize = 100_000;

/// The first offset that any group needs, in each partition.
pub(crate) type Needs = BTreeMap<PartitionKey, Offset>;

pub(crate) fn list_needs<'a>(readings: impl IntoIterator<Item = &'a Offsets>) -> Needs {
    let mut needs = Needs::new();
    for reading in readings {
        for (key, (offset, _)) in reading.groups.values().flatten() {
            if reading.is_needed(*key, *offset) {
                let need = needs.entry(*key).or_insert(*offset);
                *need = (*offset).min(*need);
            }
        }
    }
    needs
}

/// States of each partition's log, oldest first.
pub(crate) type SeenLogs = BTreeMap<PartitionKey, Vec<BackedUpLog>>;

/// The segment lists that the keeper has seen since its last backup. A segment can be uploaded and deleted between two
/// backups, so that neither has it in its current list.
#[derive(Default)]
pub(crate) struct History {
    last: Remote,
    /// The index and the log with which each list was seen first.
    lists: BTreeMap<(PartitionKey, UploadId), (MetadataIndex, BackedUpLog)>,
}

impl History {
    /// Forgets everything unless `node` is the keeper, because another keeper may delete the lists.
    pub(crate) fn observe(&mut self, node: NodeId, image: &Image) {
        let remote = image.remote();
        if remote.store().is_none_or(|store| store.keeper != node) {
            *self = Self::default();
            return;
        }

        // Recovered metadata can name a list that was deleted long ago.
        let last = std::mem::replace(&mut self.last, remote.clone());
        for (key, log) in remote.logs_set_since(&last).filter(|(_, log)| !log.is_recovered()) {
            let log = BackedUpLog::from(log);
            if let Some(list) = log.list.filter(|_| self.lists.len() < MAX_SEEN_LISTS) {
                self.lists.entry((key, list.version)).or_insert((image.applied(), log));
            }
        }
    }

    pub(crate) fn list_until(&self, index: MetadataIndex) -> SeenLogs {
        let mut logs = SeenLogs::new();
        for ((key, _), (seen, log)) in &self.lists {
            if *seen <= index {
                logs.entry(*key).or_default().push(log.clone());
            }
        }
        logs
    }

    pub(crate) fn forget_until(&mut self, index: MetadataIndex) {
        self.lists.retain(|_, (seen, _)| *seen > index);
    }
}

/// Adds the earlier lists to `catalog`, and returns how many partitions have any. They come from the newest backup,
/// whose catalog is `previous`, and from the logs that were `seen` since. No sweep has deleted any of those.
pub(super) fn keep_needed(catalog: &mut Catalog, previous: Option<&Catalog>, seen: &SeenLogs, needs: &Needs) -> u64 {
    let mut passed = needs.clone();
    passed.retain(|key, need| catalog.log(*key).is_some_and(|log| *need < log.start));
    let limit = MAX_EARLIER_LISTS / passed.len().max(1);

    let mut partitions = 0;
    for ((topic, index), need) in passed {
        let Some(log) = catalog.topics.get_mut(&topic).and_then(|topic| topic.logs.get_mut(&index)) else { continue };
        let backed_up = previous.and_then(|previous| previous.log((topic, index))).cloned();
        let later = seen.get(&(topic, index)).into_iter().flatten().cloned();
        let mut earlier = select_lists(log, backed_up.into_iter().chain(later), need);
        log.earlier = earlier.split_off(earlier.len().saturating_sub(limit));
        partitions += u64::from(!log.earlier.is_empty());
    }
    partitions
}

/// Returns those lists of the `older` states of `log` that may have deleted records from `need` on, oldest first.
fn select_lists(log: &BackedUpLog, older: impl Iterator<Item = BackedUpLog>, need: Offset) -> Vec<EarlierList> {
    let mut lists = BTreeMap::new();

    // A state with a later end belongs to lost metadata, and its offsets will be assigned again.
    for old in older.filter(|old| old.end <= log.end) {
        let until = old.end.min(log.start);
        let replaced = old.list.map(|list| EarlierList { version: list.version, checksum: list.checksum, until });
        for list in old.earlier.into_iter().chain(replaced) {
            lists.entry(list.version).or_insert(list);
        }
    }
    let is_replaced = |list: &EarlierList| log.list.is_none_or(|current| list.version < current.version);
    lists.into_values().filter(|list| list.until > need && is_replaced(list)).collect()
}

/// The oldest earlier list of each partition in the newest backup.
pub(crate) type OldestLists = BTreeMap<PartitionKey, EarlierList>;

pub(super) fn list_oldest(catalog: &Catalog) -> OldestLists {
    let mut oldest = OldestLists::new();
    for (id, topic) in &catalog.topics {
        for (index, log) in &topic.logs {
            oldest.extend(log.earlier.first().map(|list| ((*id, *index), *list)));
        }
    }
    oldest
}
