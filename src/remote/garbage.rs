//! Distinguishes a missing object that the keeper has deleted from one that the store has lost.
//!
//! A read can begin with an old remote log, and a node can wake from a long pause with old metadata. Both then look for
//! garbage, whose absence is no damage.

use super::owner::OwnerObjects;
use crate::base::ids::Offset;
use crate::metadata::remote::{RemoteLog, RemoteStore, UploadId};

/// The part of a remote log to which an object belongs.
#[derive(Clone, Copy)]
pub(super) enum Part {
    List(UploadId),
    Segment { end: Offset },
}

/// Returns whether a missing object should exist. `store` and `log` must have been read after `owner`.
pub(super) fn is_needed(part: Part, log: RemoteLog, store: &RemoteStore, owner: &OwnerObjects) -> bool {
    // The keeper deletes what a change has made garbage only after two further claims (T9).
    let newest = owner.claims.keys().next_back();
    let is_outdated = newest.is_some_and(|(number, _)| number.saturating_sub(store.claim.number) >= 2);
    let Some(segments) = log.segments.filter(|_| !is_outdated && !log.is_recovered()) else { return false };
    match part {
        Part::List(version) => log.version == Some(version),
        Part::Segment { end } => log.start < end && (segments.first_end..=segments.end).contains(&end),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{LeaderEpoch, MetadataIndex, NodeId};
    use crate::metadata::remote::RemoteSegments;

    #[test]
    fn only_what_current_metadata_names_is_needed() {
        let id = |index| UploadId { index: MetadataIndex(index), nonce: 1 };
        let segment = |end| Part::Segment { end: Offset(end) };
        let segments = Some(RemoteSegments { first_end: Offset(10), end: Offset(50), ..RemoteSegments::default() });
        let log = RemoteLog { start: Offset(20), version: Some(id(7)), segments, ..RemoteLog::default() };
        let store = RemoteStore::created(NodeId(1), "cluster", 1, MetadataIndex(1));
        for (case, part, log, later_claims, expected) in [
            ("the current list", Part::List(id(7)), log, 0, true),
            ("an older list", Part::List(id(6)), log, 0, false),
            ("a visible segment", segment(50), log, 0, true),
            ("a segment before the start", segment(20), log, 0, false),
            ("the log has no segments", segment(50), RemoteLog::default(), 0, false),
            ("the log is recovered", segment(50), log.recovered(LeaderEpoch(0)), 0, false),
            ("a round is in progress", segment(50), log, 1, true),
            ("the metadata is outdated", Part::List(id(7)), log, 2, false),
        ] {
            let newest = (store.claim.number + later_claims, 1);
            let owner = OwnerObjects { claims: [(newest, WallMillis(0))].into(), ..Default::default() };
            assert_eq!(is_needed(part, log, &store, &owner), expected, "{case}");
        }
    }
}
