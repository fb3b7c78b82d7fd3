//! The start that a replica saves in its checkpoint, so that it survives the loss of the metadata (T6).
//!
//! Any one replica may have missed a deletion, or may not have saved it yet. So after a recovery they all report what
//! they have saved, and the greatest value counts.

use super::hash::Digest;
use super::partitions::Partition;
use super::remote::RemoteLog;
use crate::base::ids::{LeaderEpoch, NodeId, Offset};

/// The default is that of a replica that has never been tiered, or has lost its checkpoint.
///
/// The order of the fields makes the later of two values the greater one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct SavedStart {
    /// The epoch of the last unclean election. Only such an election can assign a deleted offset again.
    pub unclean_epoch: LeaderEpoch,
    /// The records before this offset have been deleted.
    pub offset: Offset,
    /// Whether the partition had a remote log. The store must then have the records from `offset` to the local start.
    pub is_tiered: bool,
}

impl SavedStart {
    pub const NONE: Self = Self { unclean_epoch: LeaderEpoch(0), offset: Offset(0), is_tiered: false };

    /// Returns what the replica on node `me` saves once the metadata has this `partition` and this `remote` log.
    pub(crate) fn follow(
        self,
        me: NodeId,
        partition: &Partition,
        remote: Option<RemoteLog>,
        local_start: Offset,
    ) -> Self {
        let state = &partition.state;
        let unclean_epoch = self.unclean_epoch.max(state.unclean_epoch.unwrap_or_default());
        match remote {
            // Recovered metadata can lack deletions and uploads that this replica has seen.
            Some(remote) if remote.is_recovered => self.max(remote.saved_start),
            None if state.awaits_recovery => self,
            Some(remote) => Self { unclean_epoch, offset: remote.start, is_tiered: true },
            None => Self {
                // Without a remote log, an unclean leader may have assigned the deleted offsets again. Only the start
                // of a log that is in sync with it shows whether it has.
                unclean_epoch: if partition.is_in(me, state.isr) { unclean_epoch } else { self.unclean_epoch },
                // The store may still have the deleted records. A higher local start proves no further deletion,
                // because local retention may have moved it.
                offset: self.offset.min(local_start),
                is_tiered: false,
            },
        }
    }

    pub(super) fn digest(self, digest: Digest) -> Digest {
        digest.pair(self.unclean_epoch.0 as u32, self.is_tiered.into()).word(self.offset.0 as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::partitions::{PartitionState, ReplicaSet};

    fn start(unclean_epoch: i32, offset: i64, is_tiered: bool) -> SavedStart {
        SavedStart { unclean_epoch: LeaderEpoch(unclean_epoch), offset: Offset(offset), is_tiered }
    }

    #[test]
    fn only_current_metadata_and_other_replicas_change_the_saved_start() {
        let saved = start(3, 50, true);
        let same = PartitionState { unclean_epoch: Some(LeaderEpoch(3)), ..PartitionState::default() };
        let unclean = PartitionState { unclean_epoch: Some(LeaderEpoch(8)), ..same };
        let in_sync = PartitionState { isr: ReplicaSet::at(0), ..unclean };
        let awaiting = PartitionState { awaits_recovery: true, ..unclean };
        let live = RemoteLog { start: Offset(70), ..RemoteLog::default() };
        let reported = |saved_start| Some(RemoteLog { saved_start, ..RemoteLog::UNKNOWN });
        for (case, state, remote, local_start, expected) in [
            ("a deletion", same, Some(live), 90, start(3, 70, true)),
            ("an unclean election while tiered", unclean, Some(live), 90, start(8, 70, true)),
            ("recovered metadata", unclean, Some(RemoteLog::UNKNOWN), 90, saved),
            ("recovered metadata that knows of no store", awaiting, None, 90, saved),
            ("another replica has saved more", unclean, reported(start(3, 60, true)), 90, start(3, 60, true)),
            ("another replica has missed an election", unclean, reported(start(2, 60, true)), 90, saved),
            ("tiering was switched off", same, None, 90, start(3, 50, false)),
            ("the log has yet to follow an unclean leader", unclean, None, 90, start(3, 50, false)),
            ("that leader knows the deletion", in_sync, None, 90, start(8, 50, false)),
            ("that leader has assigned the offsets again", in_sync, None, 40, start(8, 40, false)),
        ] {
            let partition = Partition { replicas: [NodeId(1)].into_iter().collect(), state };
            assert_eq!(saved.follow(NodeId(1), &partition, remote, Offset(local_start)), expected, "{case}");
        }
    }
}
