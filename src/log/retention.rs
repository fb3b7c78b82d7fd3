//! Decides which segments to delete under time-based and size-based retention.
//!
//! Only whole segments are deleted, oldest first. A segment that extends past the caller's bound is kept, because
//! uncommitted records must not be deleted.

use super::segment::Segment;
use super::{Log, LogError};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;

/// The `retention.ms` and `retention.bytes` limits of a topic. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Retention {
    pub ms: Option<i64>,
    pub bytes: Option<u64>,
}

/// The properties of a segment that retention needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentExtent {
    pub base: Offset,
    pub end: Offset,
    pub bytes: u64,
    /// The time from which `retention.ms` counts.
    pub newest: WallMillis,
}

impl Log {
    /// Returns the log start offset that applying the retention limits would give. Only data below `bound` expires.
    ///
    /// If the result is the log end, the active segment must be rolled and then deleted too.
    pub(crate) fn retention_start(
        &self,
        retention: &Retention,
        bound: Offset,
        now: WallMillis,
    ) -> Result<Offset, LogError> {
        self.check_usable()?;
        let mut excess = retention.bytes.map_or(0, |limit| self.size().saturating_sub(limit));
        let mut start = self.log_start;
        for (segment, end) in self.segments_with_ends() {
            let is_expired = retention.ms.is_some_and(|ms| now.0.saturating_sub(segment.newest_timestamp().0) > ms);
            let is_excess = excess > 0 && excess >= segment.size();
            // Only the active segment has no offsets. A damaged segment can be empty too, and must not block the rest.
            if segment.base() == end || end > bound || !(is_expired || is_excess) {
                break;
            }
            excess = excess.saturating_sub(segment.size());
            start = start.max(end);
        }
        Ok(start)
    }

    /// Returns when the oldest segment will exceed `retention.ms`, or `None` if it never will.
    pub(crate) fn expires_at(&self, retention: &Retention) -> Option<WallMillis> {
        let oldest = self.segments.first().filter(|segment| segment.base() < self.log_end)?;
        Some(WallMillis(oldest.newest_timestamp().0.saturating_add(retention.ms?).saturating_add(1)))
    }

    /// Returns whether any segment is entirely below the log start offset, so that `delete_segments` can delete it.
    pub(crate) fn has_deletable_segments(&self) -> bool {
        self.segments.get(1).is_some_and(|second| second.base() <= self.log_start)
    }

    /// Returns whether all of the active segment is below the log start offset, so it can be rolled and deleted.
    pub(crate) fn is_all_deleted(&self) -> bool {
        self.log_start == self.log_end && self.segments.last().is_some_and(|active| active.size() > 0)
    }

    /// Estimates since when the active segment has had records, without reading it.
    pub(crate) fn estimate_active_since(&self) -> Option<WallMillis> {
        self.segments.last().map(Segment::estimate_first_append)
    }

    /// Describes the segments, oldest first. The last one is the active segment.
    pub(crate) fn extents(&self) -> impl Iterator<Item = SegmentExtent> {
        self.segments_with_ends().map(|(segment, end)| SegmentExtent {
            base: segment.base(),
            end,
            bytes: segment.size(),
            newest: segment.newest_timestamp(),
        })
    }

    /// Iterates over the segments, each with its exclusive end offset.
    pub(super) fn segments_with_ends(&self) -> impl Iterator<Item = (&Segment, Offset)> {
        let ends = self.segments.iter().skip(1).map(Segment::base).chain([self.log_end]);
        self.segments.iter().zip(ends)
    }
}

#[cfg(test)]
mod tests;
