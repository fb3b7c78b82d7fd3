//! The epochs of a group. A new target assignment is due while the group epoch is ahead of the assignment epoch.

use crate::base::clock::WallMillis;
use crate::kafka_wire::Text;
use crate::metadata::Image;

/// The group epoch, which is incremented by every change that requires a new target assignment.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct GroupEpoch {
    pub epoch: i32,
    /// A hash of the ids and partition counts of the subscribed topics.
    pub topics_hash: i64,
}

impl GroupEpoch {
    /// Returns the next epoch, saturating on overflow because a replayed record may contain any value.
    pub fn next(self) -> i32 {
        self.epoch.saturating_add(1)
    }
}

/// The group epoch for which the target assignment was computed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct AssignmentEpoch {
    pub epoch: i32,
    /// The time at which the target assignment was computed, or 0 if it never was.
    pub timestamp: WallMillis,
}

impl AssignmentEpoch {
    /// Returns whether `interval_ms` have passed since the assignment. A clock that was set back delays nothing.
    pub(crate) fn is_older_than(self, wall: WallMillis, interval_ms: u64) -> bool {
        wall.abs_diff(self.timestamp).as_millis() as u64 >= interval_ms
    }
}

/// Hashes topic ids and partition counts (64-bit FNV-1a) to detect created, deleted, expanded or recreated topics.
/// Kafka uses a different hash. Loading a group that Kafka wrote therefore causes one harmless group epoch bump.
pub(crate) fn hash_topics<'a>(names: impl IntoIterator<Item = &'a Text>, image: &Image) -> i64 {
    let topics = names.into_iter().filter_map(|name| image.topics().named(name));
    let bytes = topics.flat_map(|topic| topic.id.0.0.into_iter().chain((topic.partition_count() as u32).to_be_bytes()));
    let hash =
        bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    hash as i64
}
