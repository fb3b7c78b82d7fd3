//! Decides where the groups continue in the restored partitions. Performs no I/O.
//!
//! The starts in a backup are newer than its offsets. An application that deletes its input, as Kafka Streams does, may
//! thus have deleted records whose output was never uploaded. As in a mirror (M6), a start moves only with the offsets:
//! a restore brings back the deleted records that a group still needs. Those that it cannot bring back are a *gap*.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::plan::{Action, Plan};
use crate::base::ids::Offset;
use crate::coordinator::group::{GroupCopy, OffsetCopy};
use crate::remote::PartitionKey;
use crate::server::remote::backup::contents::{Catalog, Offsets};

/// The offsets that the partitions of [`list_partitions`] have after the restore.
pub(super) type Ranges = BTreeMap<PartitionKey, Range<Offset>>;

/// The offsets to commit for one group.
pub(super) struct Position {
    pub group: GroupCopy,
    pub gaps: Vec<(PartitionKey, Range<Offset>)>,
}

/// Returns the partitions that have input or output for the offsets. Leaves out the topics that do not have their
/// records here, because an empty topic starts again at offset 0.
pub(super) fn list_partitions(catalog: &Catalog, plan: &Plan, offsets: &Offsets) -> BTreeSet<PartitionKey> {
    let is_restored = |(topic, index): &PartitionKey| {
        let has_records = matches!(plan.actions.get(topic), Some(Action::Restore | Action::AlreadyRestored));
        let count = catalog.topics.get(topic).filter(|_| has_records).map_or(0, |topic| topic.partitions);
        u32::try_from(index.0).is_ok_and(|index| index < count)
    };
    let inputs = offsets.groups.values().flat_map(|committed| committed.keys());
    inputs.chain(offsets.ends.keys()).copied().filter(is_restored).collect()
}

/// Returns the position of each group in the partitions of `ranges`.
pub(super) fn list_positions(catalog: &Catalog, offsets: Option<&Offsets>, ranges: &Ranges) -> Vec<Position> {
    let mut positions = Vec::new();
    let Some(offsets) = offsets else { return positions };
    for (id, committed) in &offsets.groups {
        let mut group = GroupCopy { id: id.clone(), is_share_group: false, offsets: Vec::new() };
        let mut gaps = Vec::new();
        for (key, (original, metadata)) in committed {
            let Some(range) = ranges.get(key) else { continue };

            // The offsets do not wait for a partition that is empty, or whose uploads are switched off.
            let mut offset = (*original).min(range.end);
            if offsets.is_needed(*key, *original) {
                let before = *original..range.start;
                let after = (*original).max(range.end)..find_deleted_end(catalog, offsets, *key);
                gaps.extend([before, after].into_iter().filter(|gap| !gap.is_empty()).map(|gap| (*key, gap)));

                // Below the start, `auto.offset.reset=latest` would make the group skip all restored records too.
                offset = offset.max(range.start);
            }
            group.offsets.push(OffsetCopy { topic: key.0, index: key.1, offset, metadata: metadata.clone() });
        }
        if !group.offsets.is_empty() {
            positions.push(Position { group, gaps });
        }
    }
    positions
}

/// Returns the end of the deleted records that a partition had at the reading. The offsets stop waiting for a record
/// once it is deleted, so a copy can end before them. Later records are cut off like any that were not uploaded.
fn find_deleted_end(catalog: &Catalog, offsets: &Offsets, key: PartitionKey) -> Offset {
    let start = catalog.log(key).map_or(Offset(0), |log| log.start);
    offsets.ends.get(&key).map_or(start, |end| start.min(*end))
}
