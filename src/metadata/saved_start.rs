//! The start that a replica saves in its checkpoint, so that it survives the loss of the metadata (T6).
//!
//! Any one replica may have missed a deletion, or may not have saved it yet. So after a recovery they all report what
//! they have saved, and the greatest value counts.

use super::hash::Digest;
use super::partitions::PartitionState;
use super::remote::RemoteLog;
use crate::base::ids::{LeaderEpoch, Offset};

/// States that the records before `offset` have been deleted, as far as they existed in `leader_epoch`.
///
/// Once tiering is off, an unclean election can assign those offsets again, but only in a later epoch. The order of the
/// fields makes the later of two values the greater one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct SavedStart {
    pub leader_epoch: LeaderEpoch,
    pub offset: Offset,
    /// Whether the partition had a remote log. The store must then have the records from `offset` to the local start.
    pub is_tiered: bool,
}

impl SavedStart {
    /// The value of a replica that has never been tiered, or has lost its checkpoint.
    pub const NONE: Self = Self { leader_epoch: LeaderEpoch(0), offset: Offset(0), is_tiered: false };

    /// Returns what to save once the metadata has this `state` and this `remote` log.
    pub(crate) fn follow(self, state: &PartitionState, remote: Option<RemoteLog>) -> Self {
        match remote {
            // Recovered metadata can lack deletions and uploads that this replica has seen.
            Some(remote) if remote.is_recovered => self.max(remote.saved_start),
            None if state.awaits_recovery => self,
            Some(remote) => Self { leader_epoch: state.leader_epoch, offset: remote.start, is_tiered: true },
            // The store may still have the deleted records.
            None => Self { is_tiered: false, ..self },
        }
    }

    pub(super) fn digest(self, digest: Digest) -> Digest {
        digest.pair(self.leader_epoch.0 as u32, self.is_tiered.into()).word(self.offset.0 as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(leader_epoch: i32, offset: i64, is_tiered: bool) -> SavedStart {
        SavedStart { leader_epoch: LeaderEpoch(leader_epoch), offset: Offset(offset), is_tiered }
    }

    #[test]
    fn only_a_current_remote_log_and_other_replicas_raise_the_saved_start() {
        let saved = start(3, 50, true);
        let led = PartitionState { leader_epoch: LeaderEpoch(8), ..PartitionState::default() };
        let awaiting = PartitionState { awaits_recovery: true, ..led };
        let live = RemoteLog { start: Offset(70), ..RemoteLog::default() };
        let reported = |saved_start| Some(RemoteLog { saved_start, ..RemoteLog::UNKNOWN });
        for (case, state, remote, expected) in [
            ("a deletion", led, Some(live), start(8, 70, true)),
            ("recovered metadata", led, Some(RemoteLog::UNKNOWN), saved),
            ("recovered metadata that knows of no store", awaiting, None, saved),
            ("another replica has saved more", led, reported(start(3, 60, true)), start(3, 60, true)),
            ("another replica has an older value", led, reported(start(2, 60, true)), saved),
            ("tiering was switched off", led, None, start(3, 50, false)),
        ] {
            assert_eq!(saved.follow(&state, remote), expected, "{case}");
        }
    }
}
