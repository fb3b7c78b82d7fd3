//! The leader epoch history that `Leader` and `Follower` use to compare logs. The log maintains it.
//!
//! ```text
//!   epoch      1           2     4
//!   offset     0 ········· 10 ·· 15 ········ 21 = log end
//!   epoch 1 ends at 10, epochs 2 and 3 end at 15, and epoch 4 ends at 21
//! ```

use crate::base::ids::{LeaderEpoch, Offset};

/// Read access to a log's leader epochs. Truncating the log must drop every epoch that starts at or after the new end.
pub trait EpochLookup {
    /// Returns the largest known epoch at or below `epoch`, if any. Its end is the next epoch's start or the log end.
    ///
    /// Epochs without records must be included, or a follower that has such an epoch could get the wrong end offset.
    fn end_offset_for(&self, epoch: LeaderEpoch) -> Option<EpochEnd>;

    /// Returns the epoch of the log's last record, or `None` if the log is empty.
    ///
    /// Epochs without records must be skipped. Otherwise a follower that truncated to the start of its last epoch would
    /// repeat the same divergence exchange with its leader forever.
    fn last_epoch(&self) -> Option<LeaderEpoch>;

    /// Returns the offset below which compaction may have removed superseded records.
    fn compacted_to(&self) -> Offset;
}

/// A leader epoch and the first offset after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochEnd {
    pub epoch: LeaderEpoch,
    pub end: Offset,
}
