//! Decides where the restored partitions start, and where the groups continue in them. Performs no I/O.
//!
//! The starts in a backup are newer than its offsets. An application that deletes its input, as Kafka Streams does, may
//! thus have deleted records whose output was never uploaded. As in a mirror (M6), a start moves only with the offsets:
//! a restore brings back the deleted records that a group still needs. Those that the store no longer has are a *gap*.

use std::collections::BTreeMap;
use std::ops::Range;

use super::plan::{Action, Plan};
use crate::base::ids::Offset;
use crate::coordinator::group::{GroupCopy, OffsetCopy};
use crate::remote::{PartitionKey, SegmentList};
use crate::server::remote::backup::contents::{Catalog, Offsets};

/// The first offset that any group needs, in each partition that has a committed offset.
pub(super) type Needs = BTreeMap<PartitionKey, Offset>;

/// The offsets that those partitions have after the restore.
pub(super) type Ranges = BTreeMap<PartitionKey, Range<Offset>>;

/// The offsets to commit for one group.
pub(super) struct Position {
    pub group: GroupCopy,
    pub gaps: Vec<(PartitionKey, Range<Offset>)>,
}

/// Leaves out the topics that do not have their records here. An empty topic starts again at offset 0.
pub(super) fn list_needs(catalog: &Catalog, plan: &Plan, offsets: Option<&Offsets>) -> Needs {
    let mut needs = Needs::new();
    let Some(offsets) = offsets else { return needs };
    for (key, (offset, _)) in offsets.groups.values().flatten() {
        let has_records = matches!(plan.actions.get(&key.0), Some(Action::Restore | Action::AlreadyRestored));
        let count = catalog.topics.get(&key.0).filter(|_| has_records).map_or(0, |topic| topic.partitions);
        if u32::try_from(key.1.0).is_ok_and(|index| index < count) {
            let first = (*offset).max(find_earlier_start(offsets, *key));
            let need = needs.entry(*key).or_insert(first);
            *need = first.min(*need);
        }
    }
    needs
}

/// Returns the start for the copy of a log that starts at `start`, and whose segments are those of `list`.
pub(super) fn choose_start(start: Offset, need: Option<Offset>, list: &SegmentList) -> Offset {
    let lowest = list.segments.first().map_or(start, |first| first.base);
    need.map_or(start, |need| need.max(lowest).min(start))
}

/// Returns the position of each group in the partitions of `ranges`.
pub(super) fn list_positions(offsets: Option<&Offsets>, ranges: &Ranges) -> Vec<Position> {
    let mut positions = Vec::new();
    let Some(offsets) = offsets else { return positions };
    for (id, committed) in &offsets.groups {
        let mut group = GroupCopy { id: id.clone(), is_share_group: false, offsets: Vec::new() };
        let mut gaps = Vec::new();
        for (key, (offset, metadata)) in committed {
            let Some(range) = ranges.get(key) else { continue };

            // The offsets do not wait for a partition that is empty, or whose uploads are switched off.
            let mut offset = (*offset).min(range.end);
            let need = offset.max(find_earlier_start(offsets, *key));
            if need < range.start {
                gaps.push((*key, need..range.start));
                // Below the start, `auto.offset.reset=latest` would make the group skip all restored records too.
                offset = range.start;
            }
            group.offsets.push(OffsetCopy { topic: key.0, index: key.1, offset, metadata: metadata.clone() });
        }
        if !group.offsets.is_empty() {
            positions.push(Position { group, gaps });
        }
    }
    positions
}

fn find_earlier_start(offsets: &Offsets, key: PartitionKey) -> Offset {
    offsets.starts.get(&key).copied().unwrap_or_default()
}
