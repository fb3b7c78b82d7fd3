//! The start that a replica saves in its checkpoint, so that it survives the loss of the metadata (T6).
//!
//! Any one replica may have missed a deletion, or may not have saved it yet. So after a recovery every broker reports
//! what its checkpoints have, even of partitions whose logs it no longer has, and the latest value counts.

use std::collections::BTreeMap;

use super::hash::Digest;
use super::partitions::PartitionState;
use super::remote::{RemoteLog, UploadId};
use crate::base::ids::{LeaderEpoch, MetadataIndex, Offset, PartitionIndex, TopicId};

/// The starts that one broker has saved. None of them is [`SavedStart::NONE`].
pub type SavedStarts = BTreeMap<(TopicId, PartitionIndex), SavedStart>;

/// An [`outdated_before`](SavedStart::outdated_before) that covers every list so far, until a recovery gives it the
/// index of the recovered metadata.
const UNTIL_NEXT_RECOVERY: MetadataIndex = MetadataIndex(u64::MAX);

/// States that the records before `offset` have been deleted, as far as they existed in `leader_epoch`.
///
/// Once tiering is off, an unclean election can assign those offsets again, but only in a later epoch.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SavedStart {
    pub leader_epoch: LeaderEpoch,
    pub offset: Offset,
    pub tiering: TieringPhase,
    /// The segment lists from before this index can have records that were removed without moving the start. The log
    /// was compacted after tiering had ended, another cluster has used it, or its checkpoint was lost. Otherwise the
    /// index is 0.
    pub outdated_before: MetadataIndex,
}

/// A partition's use of the store, as far as one replica knows it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum TieringPhase {
    #[default]
    Never,
    /// The partition has had a remote log. The store may still have its records, so deletions must still be saved.
    Ended,
    /// The partition has a remote log, or its first upload has begun. The store must have the records from the saved
    /// start to the local start.
    Active,
}

impl TieringPhase {
    /// Returns the word for this phase in a checkpoint.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Never => "local",
            Self::Ended => "was-tiered",
            Self::Active => "tiered",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        [Self::Never, Self::Ended, Self::Active].into_iter().find(|phase| phase.name() == name)
    }
}

impl SavedStart {
    /// The value of a replica that has never been tiered.
    pub const NONE: Self = Self {
        leader_epoch: LeaderEpoch(0),
        offset: Offset(0),
        tiering: TieringPhase::Never,
        outdated_before: MetadataIndex(0),
    };

    /// The value for a log that may have been trimmed or compacted without a record of it. It has the phase of a
    /// partition that was tiered, because only those are reported. Every start of such a partition is later.
    pub(crate) const UNKNOWN: Self =
        Self { tiering: TieringPhase::Ended, outdated_before: UNTIL_NEXT_RECOVERY, ..Self::NONE };

    /// Returns the value for a deletion that a leader has made after tiering was switched off.
    pub(crate) fn after_tiering(leader_epoch: LeaderEpoch, offset: Offset) -> Self {
        Self::NONE.moved_to(leader_epoch, offset, TieringPhase::Ended)
    }

    /// Returns the later start and the later index, which different replicas may have saved.
    pub(crate) fn merge(self, other: Self) -> Self {
        let later = std::cmp::max_by_key(self, other, |start| (start.leader_epoch, start.offset, start.tiering));
        Self { outdated_before: self.outdated_before.max(other.outdated_before), ..later }
    }

    /// Returns this start with the segment lists from before `index` outdated too.
    pub(crate) fn outdating(self, index: MetadataIndex) -> Self {
        Self { outdated_before: self.outdated_before.max(index), ..self }
    }

    /// Returns this start with a new deletion. The outdated lists stay outdated.
    pub(crate) fn moved_to(self, leader_epoch: LeaderEpoch, offset: Offset, tiering: TieringPhase) -> Self {
        Self { leader_epoch, offset, tiering, ..self }
    }

    pub(crate) fn is_tiered(self) -> bool {
        self.tiering == TieringPhase::Active
    }

    /// Returns whether the log has a past that no checkpoint records, and no recovery has taken that into account yet.
    pub(crate) fn needs_recovery(self) -> bool {
        self.outdated_before == UNTIL_NEXT_RECOVERY
    }

    /// Returns whether the segment list of this version can have records that have been removed from the log since.
    pub(crate) fn outdates(self, version: UploadId) -> bool {
        version.index < self.outdated_before
    }

    /// Returns what to save once the metadata has this `state` and this `recorded` log, which may be a removed one.
    pub(crate) fn follow(self, state: &PartitionState, recorded: Option<RemoteLog>) -> Self {
        let leader_epoch = state.leader_epoch;
        match recorded.filter(|log| !log.is_removed) {
            // Recovered metadata can lack deletions and uploads that this replica has seen.
            Some(RemoteLog { recovery: Some(recovery), .. }) => self.merge(recovery.saved_start),
            None if state.awaits_recovery => self,
            // A follower can receive a later deletion from its leader before its metadata has the end of tiering.
            Some(remote) if self.leader_epoch == leader_epoch && self.offset > remote.start => self,
            Some(remote) => self.moved_to(leader_epoch, remote.start, TieringPhase::Active),
            None if recorded.is_some() || self.is_tiered() => Self { tiering: TieringPhase::Ended, ..self },
            None => self,
        }
    }

    pub(super) fn digest(self, digest: Digest) -> Digest {
        let digest = digest.pair(self.leader_epoch.0 as u32, self.tiering as u32);
        digest.word(self.offset.0 as u64).word(self.outdated_before.0)
    }
}

#[cfg(test)]
mod tests {
    use super::TieringPhase::{Active, Ended};
    use super::*;
    use crate::metadata::remote::LogRecovery;

    fn start(leader_epoch: i32, offset: i64, tiering: TieringPhase) -> SavedStart {
        SavedStart { leader_epoch: LeaderEpoch(leader_epoch), offset: Offset(offset), tiering, ..SavedStart::NONE }
    }

    #[test]
    fn a_compaction_outlasts_every_later_start() {
        let compacted = |start: SavedStart| start.outdating(MetadataIndex(9));
        let older = compacted(start(3, 50, Ended));
        let newer = start(4, 20, Active);
        assert_eq!([older.merge(newer), newer.merge(older)], [compacted(newer); 2]);

        let led = PartitionState { leader_epoch: LeaderEpoch(4), ..PartitionState::default() };
        let tiered_again = RemoteLog { start: Offset(20), ..RemoteLog::default() };
        assert_eq!(older.follow(&led, Some(tiered_again)), compacted(newer));
    }

    #[test]
    fn only_a_current_remote_log_and_other_replicas_raise_the_saved_start() {
        let saved = start(3, 50, Active);
        let led = PartitionState { leader_epoch: LeaderEpoch(8), ..PartitionState::default() };
        let awaiting = PartitionState { awaits_recovery: true, ..led };
        let live = Some(RemoteLog { start: Offset(70), ..RemoteLog::default() });
        let removed = Some(RemoteLog { is_removed: true, ..RemoteLog::default() });
        let reported = |saved_start| {
            let recovery = Some(LogRecovery { saved_start, ..LogRecovery::default() });
            Some(RemoteLog { recovery, ..RemoteLog::default() })
        };
        for (case, before, state, recorded, expected) in [
            ("a deletion", saved, led, live, start(8, 70, Active)),
            ("recovered metadata", saved, led, Some(RemoteLog::UNKNOWN), saved),
            ("recovered metadata that knows of no store", saved, awaiting, None, saved),
            ("another replica has saved more", saved, led, reported(start(3, 60, Active)), start(3, 60, Active)),
            ("another replica has an older value", saved, led, reported(start(2, 60, Active)), saved),
            ("tiering was switched off", saved, led, removed, start(3, 50, Ended)),
            ("a recovery has dropped the log", saved, led, None, start(3, 50, Ended)),
            ("the replica is newer than the removal", SavedStart::NONE, led, removed, start(0, 0, Ended)),
            ("the partition was never tiered", SavedStart::NONE, led, None, SavedStart::NONE),
            ("the leader is ahead of the metadata", start(8, 80, Ended), led, live, start(8, 80, Ended)),
            ("tiering is on again", start(8, 70, Ended), led, live, start(8, 70, Active)),
            ("an election has reused offsets", start(7, 80, Ended), led, live, start(8, 70, Active)),
        ] {
            assert_eq!(before.follow(&state, recorded), expected, "{case}");
        }
    }
}
