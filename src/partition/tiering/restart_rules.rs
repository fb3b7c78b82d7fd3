//! Decides whether a replica's log continues the remote log, and what must happen if it does not (T6).
//!
//! Every decision depends only on the log and the metadata. No step is remembered, so a replica that crashes in the
//! middle of a restart finds the remaining steps in the same way.

use crate::base::ids::Offset;
use crate::base::mutants::Mutant;
use crate::metadata::remote::RemoteLog;

/// The properties of a replica's log on which the decisions depend.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalLog {
    pub start: Offset,
    pub end: Offset,
    /// The offset from which the log has every batch. It can be below `start`.
    pub replay_start: Offset,
    /// Whether the log has a record that cannot be in one history with the last remote one.
    pub has_diverged: bool,
    /// Whether the producer state includes all visible records before `end`, or need not include them.
    pub knows_producers: bool,
    pub has_open_transaction: bool,
}

/// One step towards a log that continues the remote log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RestartStep {
    /// Commit the newest segment list in the store, which the recovered metadata may lack.
    Adopt,
    /// Empty the log and restart it at this offset, without any producer state.
    Reset(Offset),
    /// Give the log the producer state at this offset from the store, and also the leader epoch if it is empty.
    Restore(Offset),
}

/// Returns the next step that a replica must take before it leads, if any.
pub(super) fn plan_leading(log: LocalLog, remote: RemoteLog) -> Option<RestartStep> {
    // Even a log that starts at offset 0 must wait. It may have missed records that only the store still has.
    if remote.is_recovered() {
        return Some(RestartStep::Adopt);
    }

    // The offsets below the remote end, or below a later start, must never be assigned again.
    if log.end < remote.end() && !Mutant::RemoteEndIgnored.is_enabled() {
        return Some(RestartStep::Reset(remote.end()));
    }

    // Every transaction that began below the remote end has ended (T3), so an open one has lost its marker. If the log
    // is empty, the store's state can take the place of this one without any loss.
    let is_empty_at_remote_end = log.start == remote.end() && log.end == remote.end() && remote.has_records();
    let has_lost_marker = is_empty_at_remote_end && log.has_open_transaction;

    // A reset that moves backwards goes to offset 0 first. After a crash, recovery keeps what follows the checkpointed
    // start, so a reset to the remote end could leave diverged records that pass for the remote log's continuation.
    if log.has_diverged || has_lost_marker {
        return Some(RestartStep::Reset(Offset(0)));
    }

    lacks_state(log, remote).then_some(RestartStep::Restore(log.replay_start))
}

/// Returns whether the store has no visible offset that the log lacks.
pub(super) fn covers(log: LocalLog, remote: RemoteLog) -> bool {
    log.start <= remote.start && remote.end() <= log.end && !log.has_diverged
}

/// Returns whether the log lacks the producer state of the visible records before it. A reset leaves such a log, and so
/// does the loss of all of its snapshots.
pub(super) fn lacks_state(log: LocalLog, remote: RemoteLog) -> bool {
    !log.knows_producers && follows_remote_record(log.replay_start, remote)
}

/// Returns whether a follower may keep its log only if its leader can compare the last record.
///
/// A leader cannot compare a log that ends at its local start, because it has deleted the record before that offset.
pub(super) fn needs_comparison(log: LocalLog, remote: RemoteLog) -> bool {
    if !follows_remote_record(log.end, remote) {
        return false;
    }

    // An empty log has followed a leader's local start, so its state is that of uploaded records. The metadata can
    // vouch for one more case. An in-sync follower of an idle partition is always in one of the two.
    let ends_with_remote_log = log.end == remote.end() && !log.has_diverged;
    let has_same_history = log.start == log.end || ends_with_remote_log;

    // The leader may have restarted its own log here, and then has no marker for a transaction that is still open.
    !has_same_history || log.has_open_transaction
}

/// Returns whether the record before `offset` is visible, and in the store.
pub(super) fn follows_remote_record(offset: Offset, remote: RemoteLog) -> bool {
    remote.start < offset && offset <= remote.end()
}

#[cfg(test)]
mod tests {
    use super::RestartStep::{Adopt, Reset, Restore};
    use super::*;
    use crate::base::ids::LeaderEpoch;
    use crate::metadata::remote::RemoteSegments;

    /// Returns a remote log whose segments end at offset 100.
    fn remote(start: i64) -> RemoteLog {
        let segments = RemoteSegments { end: Offset(100), ..RemoteSegments::default() };
        RemoteLog { start: Offset(start), segments: Some(segments), ..RemoteLog::default() }
    }

    fn log(start: i64, end: i64) -> LocalLog {
        LocalLog {
            start: Offset(start),
            end: Offset(end),
            replay_start: Offset(start),
            has_diverged: false,
            knows_producers: true,
            has_open_transaction: false,
        }
    }

    fn diverged(start: i64, end: i64) -> LocalLog {
        LocalLog { has_diverged: true, ..log(start, end) }
    }

    fn reset_at(offset: i64) -> LocalLog {
        LocalLog { knows_producers: false, ..log(offset, offset) }
    }

    fn in_transaction(log: LocalLog) -> LocalLog {
        LocalLog { has_open_transaction: true, ..log }
    }

    #[test]
    fn a_replica_leads_only_with_a_log_that_continues_the_remote_log() {
        let only_start = RemoteLog { start: Offset(50), ..RemoteLog::default() };
        let without_snapshot = LocalLog { knows_producers: false, ..log(60, 120) };
        for (case, log, remote, expected) in [
            ("complete", log(0, 120), remote(0), None),
            ("ends with the remote log", log(40, 100), remote(0), None),
            ("wholly tiered", log(100, 100), remote(0), None),
            ("only the tail", in_transaction(log(100, 120)), remote(0), None),
            ("recovered", log(0, 120), remote(0).recovered(LeaderEpoch(0)), Some(Adopt)),
            ("restored", reset_at(0), remote(0), Some(Reset(Offset(100)))),
            ("one record short", log(0, 99), remote(0), Some(Reset(Offset(100)))),
            ("longer but diverged", diverged(0, 120), remote(0), Some(Reset(Offset(0)))),
            ("as long but diverged", diverged(0, 100), remote(0), Some(Reset(Offset(0)))),
            ("the tail of a replaced history", diverged(100, 120), remote(0), Some(Reset(Offset(0)))),
            ("lost marker", in_transaction(log(100, 100)), remote(0), Some(Reset(Offset(0)))),
            ("reset", reset_at(100), remote(0), Some(Restore(Offset(100)))),
            ("no snapshot", without_snapshot, remote(0), Some(Restore(Offset(60)))),
            ("below a start without segments", log(0, 20), only_start, Some(Reset(Offset(50)))),
            ("below a start beyond the segments", log(0, 120), remote(130), Some(Reset(Offset(130)))),
            ("nothing visible before it", reset_at(100), remote(100), None),
        ] {
            assert_eq!(plan_leading(log, remote), expected, "{case}");
        }
    }

    #[test]
    fn a_log_covers_the_remote_log_only_if_the_store_adds_nothing() {
        for (case, log, expected) in [
            ("complete", log(20, 100), true),
            ("starts later", log(21, 120), false),
            ("one record short", log(0, 99), false),
            ("diverged", diverged(0, 120), false),
        ] {
            assert_eq!(covers(log, remote(20)), expected, "{case}");
        }
    }

    #[test]
    fn only_a_log_after_visible_records_needs_the_state_from_the_store() {
        for (offset, expected) in [(0, false), (20, false), (21, true), (100, true), (101, false)] {
            assert_eq!(lacks_state(reset_at(offset), remote(20)), expected, "offset {offset}");
        }
        assert!(!lacks_state(log(100, 100), remote(20)));
    }

    #[test]
    fn a_follower_needs_a_comparison_unless_the_metadata_vouches_for_its_log() {
        for (case, log, expected) in [
            ("wholly tiered", log(100, 100), false),
            ("has not followed the local start yet", log(0, 100), false),
            ("restarted below the remote end", log(60, 60), false),
            ("beyond the remote end", in_transaction(log(0, 120)), false),
            ("nothing visible before it", in_transaction(diverged(0, 20)), false),
            ("diverged", diverged(0, 100), true),
            ("of unknown history", log(0, 60), true),
            ("truncated a marker", in_transaction(log(0, 100)), true),
            ("empty without a marker", in_transaction(log(100, 100)), true),
        ] {
            assert_eq!(needs_comparison(log, remote(20)), expected, "{case}");
        }
    }
}
