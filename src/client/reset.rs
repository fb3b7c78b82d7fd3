//! Computes the offsets to which a consumer group is reset.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{ClientError, KafkaCluster, OffsetSpec, TopicPartition};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;

/// The position to which a reset moves a group.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResetTarget {
    Earliest,
    Latest,
    /// The committed offset, even if it is outside the log, or the log end offset if there is none.
    Current,
    Offset(i64),
    Shift(i64),
    /// The first record at or after this time, or the log end offset if there is none.
    Time(WallMillis),
}

/// The start and end offsets of a partition's log, as reported by the partition's leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogRange {
    pub start: i64,
    pub end: i64,
    /// The first offset at or after the requested timestamp. `None` if no time was requested or no record matches.
    pub offset_at_time: Option<i64>,
}

impl ResetTarget {
    /// Returns the new offset, or `None` for a shift without a committed offset. Every target except `Current` is
    /// clamped to the log's range.
    pub(crate) fn new_offset(self, log: LogRange, committed: Option<i64>) -> Option<i64> {
        let wanted = match self {
            Self::Current => return Some(committed.unwrap_or(log.end)),
            Self::Earliest => log.start,
            Self::Latest => log.end,
            Self::Offset(offset) => offset,
            Self::Shift(by) => committed?.saturating_add(by),
            Self::Time(_) => log.offset_at_time.unwrap_or(log.end),
        };
        Some(wanted.clamp(log.start, log.end))
    }
}

impl KafkaCluster {
    /// Looks up the offsets that a reset to `target` needs in each partition.
    pub(crate) async fn fetch_ranges(
        &self,
        partitions: &[TopicPartition],
        target: ResetTarget,
        timeout: Duration,
    ) -> Result<BTreeMap<TopicPartition, LogRange>, ClientError> {
        let offsets = async |spec| Box::pin(self.offsets(partitions, spec, timeout)).await;
        let starts = offsets(OffsetSpec::Earliest).await?;
        let mut ends = offsets(OffsetSpec::Latest).await?;
        let found = match target {
            // ListOffsets gives negative timestamps special meanings.
            ResetTarget::Time(time) => offsets(OffsetSpec::Timestamp(WallMillis(time.0.max(0)))).await?,
            _ => BTreeMap::new(),
        };
        let log = |(partition, start): (TopicPartition, Offset)| {
            let offset_at_time = found.get(&partition).map(|offset| offset.0).filter(|offset| *offset >= 0);
            let end = ends.remove(&partition).unwrap_or(start).max(start);
            (partition, LogRange { start: start.0, end: end.0, offset_at_time })
        };
        Ok(starts.into_iter().map(log).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_targets_except_the_current_offset_are_clamped() {
        let log = LogRange { start: 10, end: 50, offset_at_time: None };
        let time = ResetTarget::Time(WallMillis(7));
        for (target, committed, expected) in [
            (ResetTarget::Earliest, None, Some(10)),
            (ResetTarget::Latest, None, Some(50)),
            (ResetTarget::Offset(30), None, Some(30)),
            (ResetTarget::Offset(3), None, Some(10)),
            (ResetTarget::Shift(5), Some(30), Some(35)),
            (ResetTarget::Shift(-100), Some(30), Some(10)),
            (ResetTarget::Shift(5), None, None),
            (ResetTarget::Current, Some(3), Some(3)),
            (ResetTarget::Current, None, Some(50)),
            (time, None, Some(50)),
        ] {
            assert_eq!(target.new_offset(log, committed), expected, "{target:?} from {committed:?}");
        }
        assert_eq!(time.new_offset(LogRange { offset_at_time: Some(20), ..log }, None), Some(20));
    }
}
