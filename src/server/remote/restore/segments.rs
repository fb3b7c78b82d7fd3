//! Selects the segments of a partition that a restore copies.
//!
//! They are those of the backup's segment list, and before them the deleted ones that a group still needs. A restored
//! log has no holes, because a consumer would pass over them without any error. It therefore begins after the last
//! record that the store lacks. If the source had deleted all its records, it ends with the last uploaded one.

use std::ops::Range;

use crate::base::ids::Offset;
use crate::log::EpochStart;
use crate::remote::{Bucket, ObjectKind, PartitionKey, RemoteError, SegmentList, object_key};
use crate::server::remote::backup::contents::BackedUpLog;

/// Returns the start, the epochs and the segments for a copy of `log`, or `None` if it has no records. `need` is the
/// first offset that a group needs.
pub(super) async fn select_segments(
    bucket: &Bucket,
    key: PartitionKey,
    log: &BackedUpLog,
    need: Option<Offset>,
) -> Result<Option<SegmentList>, RemoteError> {
    let need = need.map_or(log.start, |need| need.min(log.start));
    let mut joined: Option<SegmentList> = None;
    if let Some(named) = log.list {
        let list = bucket.read_list(key, named.version, named.checksum).await?;
        if range_of(&list).end != log.end {
            let reason = "it does not have the offsets that the backup gives".to_owned();
            return Err(RemoteError::Corrupt { key: object_key(key, named.version, ObjectKind::List), reason });
        }
        joined = Some(list);
    }

    for named in log.earlier.iter().rev() {
        if named.until <= need || joined.as_ref().is_some_and(|list| base_of(list) <= need) {
            break;
        }
        let earlier = bucket.read_list(key, named.version, named.checksum).await?;
        joined = Some(match joined {
            None => earlier,
            Some(later) => join(&earlier, later),
        });
        if joined.as_ref().is_some_and(|list| base_of(list) > named.until) {
            break; // a hole, which no older list can fill
        }
    }

    let Some(mut list) = joined else { return Ok(None) };
    let start = need.max(base_of(&list)).min(log.start);
    list.segments.retain(|segment| segment.end > start);
    Ok(Some(SegmentList { start, ..list }))
}

/// Returns the offsets that clients see in a list.
pub(super) fn range_of(list: &SegmentList) -> Range<Offset> {
    list.start..list.segments.last().map_or(list.start, |last| last.end)
}

fn base_of(list: &SegmentList) -> Offset {
    list.segments.first().map_or(list.start, |first| first.base)
}

/// Puts the segments of `earlier` that lead up to the first one of `later` before it, if there are any.
fn join(earlier: &SegmentList, later: SegmentList) -> SegmentList {
    let base = base_of(&later);
    let Some(last) = earlier.segments.iter().position(|segment| segment.end == base) else { return later };
    let segments = [&earlier.segments[..=last], &later.segments[..]].concat();

    let mut epochs: Vec<EpochStart> = earlier.epochs.iter().filter(|entry| entry.start < base).copied().collect();
    let known = epochs.last().map(|entry| entry.epoch);
    epochs.extend(later.epochs.iter().filter(|entry| Some(entry.epoch) > known));
    SegmentList { epochs, segments, ..later }
}
