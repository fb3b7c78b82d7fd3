//! Finds the mirrors that hold a group. `origin.rs` explains the rule.

use super::origin::Holders;
use crate::base::time::Millis;
use crate::coordinator::group::kind::{Group, GroupKind};
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::kafka_wire::Text;
use crate::metadata::Image;

impl GroupCoordinatorShard {
    pub(crate) fn find_holders(&mut self, image: &Image, id: &Text) -> Holders {
        let mut holders = Holders::default();
        if image.mirrors().is_empty() || !self.by_id.get(id).is_some_and(|group| is_copied(group)) {
            return holders;
        }
        for mirror in image.mirrors().iter().filter(|mirror| !mirror.is_promoted) {
            if self.group_filters.selects(image, mirror, id) {
                holders.0.push(mirror.id);
            }
        }
        holders
    }

    /// Notes that a held group has tried to commit. That is the only sign of a consumer that assigns its partitions.
    pub(super) fn record_rejection(&mut self, now: Millis, id: &Text) {
        if let Some(group) = self.by_id.get_mut(id) {
            group.offsets.refused_at = Some(now);
        }
    }
}

/// Returns whether a mirror has found the group at its source.
fn is_copied(group: &Group) -> bool {
    match &group.kind {
        GroupKind::Share(share) => share.is_copied(),
        _ => group.offsets.mirrored_count > 0,
    }
}
