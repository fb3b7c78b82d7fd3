//! The metadata of tiered storage: the cluster's directory in the store, and each partition's remote log.
//!
//! The list of a partition's remote segments is itself an object in the store. The metadata holds only its name, its
//! checksum and a few totals, so it does not grow with the number of segments. `remote/mod.rs` defines the rules T1 to
//! T9, and `controller/remote.rs` and `controller/remote_store.rs` make the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use super::hash::{Digest, DigestKind};
use super::saved_start::SavedStart;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId};

/// Identifies one attempt to change a remote log, and is part of the name of each object that the attempt writes (T1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct UploadId {
    /// The index of the leader's metadata image when the attempt began.
    pub index: MetadataIndex,
    pub nonce: u64,
}

impl UploadId {
    /// Accepts only the exact text that `Display` writes, so that no two object names have the same id.
    pub fn parse(text: &str) -> Option<Self> {
        let (index, nonce) = text.split_once('.')?;
        let id = Self { index: MetadataIndex(index.parse().ok()?), nonce: u64::from_str_radix(nonce, 16).ok()? };
        (id.to_string() == text).then_some(id)
    }
}

/// The numbers are padded, so that names sort like ids.
/// This text is part of the names of objects, so it must not change.
impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}.{:016x}", self.index.0, self.nonce)
    }
}

/// The size and the CRC of a whole object.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Checksum {
    pub size: u32,
    pub crc: u32,
}

/// The part of a partition that is in the store, and the offset at which the partition starts for clients (T2, T4).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RemoteLog {
    /// The start may be at or above the end of `segments`, which then hold nothing that is visible.
    pub start: Offset,
    /// The id of the last committed attempt, which names the segment list.
    pub version: Option<UploadId>,
    /// `None` if there is no segment list.
    pub segments: Option<RemoteSegments>,
    /// Whether the remote records were given up, or a recovery has found none. The record then remains to order the
    /// deletion of the objects before its version (T9), and to make replicas save deletions (T6). Its start is 0, so
    /// that it does not bind a revived log.
    pub is_removed: bool,
    /// Present from a recovery of the metadata until a leader has made up for what the lost metadata knew (T6).
    pub recovery: Option<LogRecovery>,
}

/// The state of a remote log for which lost metadata may have committed a newer segment list, or a later start.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LogRecovery {
    /// The start in the recovered metadata. An adopted list can lower the start to this offset, because the list may
    /// have records of a later epoch, to which the saved start does not apply.
    pub recovered_start: Offset,
    /// The partition's leader epoch in the recovered metadata, which neither deletes nor replaces any later record.
    pub recovered_epoch: LeaderEpoch,
    /// The latest start that a replica has reported since the recovery.
    pub saved_start: SavedStart,
    /// Whether an operator has given up the remote records. The leader then only applies the saved start.
    pub skips_store: bool,
}

impl RemoteLog {
    /// Stands in for a remote log that only lost metadata may have known. It is dropped if the store has none.
    pub(crate) const UNKNOWN: Self = Self {
        start: Offset(0),
        version: None,
        segments: None,
        is_removed: false,
        recovery: Some(LogRecovery {
            recovered_start: Offset(0),
            recovered_epoch: LeaderEpoch(0),
            saved_start: SavedStart::NONE,
            skips_store: false,
        }),
    };

    pub(crate) fn removed(version: Option<UploadId>) -> Self {
        Self { version, is_removed: true, ..Self::default() }
    }

    /// Returns whether this log began as [`Self::UNKNOWN`], and has got neither a start nor a segment list since. It
    /// may have the version of a removed log that it has replaced.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.is_recovered() && !self.is_removed && self.start == Offset(0) && self.segments.is_none()
    }

    /// Returns whether a leader has yet to check this log since a recovery.
    pub fn is_recovered(&self) -> bool {
        self.recovery.is_some()
    }

    /// Returns whether an operator has ordered the leader of this recovered log not to search the store.
    pub(crate) fn skips_store(&self) -> bool {
        self.recovery.is_some_and(|recovery| recovery.skips_store)
    }

    /// Returns the leader epoch in the recovered metadata, and the end of what that had uploaded or deleted.
    pub(crate) fn recovered_end(&self) -> Option<(LeaderEpoch, Offset)> {
        let recovery = self.recovery?;
        Some((recovery.recovered_epoch, Self { start: recovery.recovered_start, ..*self }.end()))
    }

    /// Returns whether `saved` may remove records that neither this log nor the reports for its leader have removed.
    pub(crate) fn lacks_deletion(&self, saved: SavedStart) -> bool {
        let reported = self.recovery.unwrap_or_default().saved_start;
        let may_have_records = self.has_records() || self.is_recovered();
        let may_be_outdated = may_have_records && saved.outdated_before > reported.outdated_before;
        may_be_outdated || saved.offset > self.start.max(reported.offset)
    }

    /// Returns this log as it is after a recovery of metadata in which its partition has `leader_epoch`.
    pub(crate) fn recovered(self, leader_epoch: LeaderEpoch) -> Self {
        let recovery = match self.recovery {
            // The log is still that of an earlier recovery. An order to skip the store may be out of date.
            Some(earlier) => LogRecovery { skips_store: false, ..earlier },
            None => LogRecovery { recovered_start: self.start, recovered_epoch: leader_epoch, ..Default::default() },
        };
        Self { recovery: Some(recovery), ..self }
    }

    /// Returns this log as it is once no leader has to look for a newer one.
    pub(crate) fn confirmed(self) -> Self {
        Self { recovery: None, ..self }
    }

    /// Returns the offset from which the next upload continues.
    pub fn end(&self) -> Offset {
        self.segments.map_or(self.start, |segments| segments.end.max(self.start))
    }

    /// Returns whether the store holds records that clients can read.
    pub fn has_records(&self) -> bool {
        self.end() > self.start
    }

    /// Returns the size of the remote segments, including any that the start has passed but the list still names.
    pub fn bytes(&self) -> u64 {
        self.segments.map_or(0, |segments| segments.bytes)
    }

    /// Returns whether the fields agree with each other.
    pub(crate) fn is_valid(&self) -> bool {
        let may_have_segments = self.version.is_some() && !self.is_removed;
        let is_list_valid = |it: RemoteSegments| may_have_segments && it.count > 0 && it.first_end <= it.end;
        self.start >= Offset(0) && self.segments.is_none_or(is_list_valid)
    }

    pub(super) fn digest(&self, topic: TopicId, index: PartitionIndex) -> Digest {
        let flags =
            u32::from(self.skips_store()) << 2 | u32::from(self.is_removed) << 1 | u32::from(self.is_recovered());
        let digest = Digest::new(DigestKind::RemoteLog).bytes(&topic.0.0).pair(index.0 as u32, flags);
        let digest = digest.word(self.start.0 as u64);
        let digest = self.recovery.map_or(digest, |recovery| {
            let digest = digest.word(recovery.recovered_start.0 as u64).word(recovery.recovered_epoch.0 as u64);
            recovery.saved_start.digest(digest)
        });
        let digest = self.version.map_or(digest, |id| digest.word(id.index.0).word(id.nonce));
        let Some(segments) = self.segments else { return digest };

        let digest = digest.pair(segments.list.size, segments.list.crc);
        let digest = digest.word(segments.first_end.0 as u64).word(segments.end.0 as u64);
        let digest = digest.pair(segments.last_epoch.0 as u32, segments.count).word(segments.bytes);
        digest.word(segments.first_timestamp.0 as u64).word(segments.newest_timestamp.0 as u64)
    }
}

/// The checksum of a segment list, and the totals from which a leader decides whether to load it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RemoteSegments {
    pub list: Checksum,
    /// The end of the oldest segment.
    pub first_end: Offset,
    pub end: Offset,
    /// The leader epoch of the last batch.
    pub last_epoch: LeaderEpoch,
    pub bytes: u64,
    pub count: u32,
    /// The newest timestamp in the oldest segment.
    pub first_timestamp: WallMillis,
    pub newest_timestamp: WallMillis,
}

/// The cluster's directory in the store, and the evidence that no other cluster uses it (T7, T8).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemoteStore {
    pub directory: Arc<str>,
    pub claim: Claim,
    /// The last verified claim before `claim`. `None` for the first claim, and for one that an operator has made.
    pub previous_claim: Option<Claim>,
    /// The broker that made `claim`.
    pub keeper: NodeId,
    /// Whether the round of `claim` has ended. That is also the case once the directory was found to be foreign.
    pub is_claim_verified: bool,
    /// The index of the claim before the last verified one. A copy from before it has had a round to show itself.
    pub verified_index: MetadataIndex,
    pub ownership: Ownership,
    /// The brokers that can read the directory, because they have seen its marker since they last registered.
    pub readers: BTreeSet<NodeId>,
    /// The brokers whose registered processes are known to belong to this cluster. A clone has the same set, so only a
    /// command from a member proves anything.
    pub known_brokers: BTreeSet<NodeId>,
    /// The last claim that an unknown broker has made, unless an operator has claimed the directory since. This
    /// cluster may be a clone, so it keeps every object that it has not written since that claim (T9).
    pub inherited_before: Option<Claim>,
    /// The number of the last claim that came with a takeover, or 0. A backup from before that claim may have been
    /// written by another copy of the cluster.
    pub taken_over_at: u64,
    /// The number of the last claim with which an operator has accepted the earlier segment lists, or 0. Leaders that
    /// search after a recovery adopt those, even if they delete records or are disputed (T6).
    pub accepted_before: u64,
    /// Whether the directory is foreign because this cluster has lost a round or has started from copied files. A
    /// recovery alone also makes it foreign, but does not show that a second copy has run.
    pub is_forked: bool,
}

impl RemoteStore {
    pub(super) fn digest(&self) -> Digest {
        let flags = u32::from(self.is_forked) << 5
            | (self.ownership as u32) << 3
            | u32::from(self.inherited_before.is_some()) << 2
            | u32::from(self.previous_claim.is_some()) << 1
            | u32::from(self.is_claim_verified);
        let digest = Digest::new(DigestKind::RemoteStore).bytes(self.directory.as_bytes());
        let digest = digest.pair(self.keeper.0 as u32, flags).word(self.verified_index.0);
        let claims = std::iter::once(self.claim).chain(self.previous_claim).chain(self.inherited_before);
        let digest = claims.fold(digest, |digest, it| digest.word(it.number).word(it.token).word(it.index.0));
        let digest = digest.word(self.taken_over_at).word(self.accepted_before).word(self.readers.len() as u64);
        self.readers.iter().chain(&self.known_brokers).fold(digest, |digest, node| digest.word(node.0 as u64))
    }
}

/// One round of the proof that a cluster is the only user of its directory (T8).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim {
    pub number: u64,
    pub token: u64,
    /// The index at which the controller recorded the claim.
    pub index: MetadataIndex,
}

/// The cluster's rights to its directory. A greater value allows less.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Ownership {
    Sole,
    /// Another cluster has left a conflict notice, so no object is deleted.
    Contested,
    /// Another cluster has claimed the directory, or this one may be a copy. Nothing is uploaded either, and local
    /// retention has stopped.
    Foreign,
}

impl Ownership {
    pub fn name(self) -> &'static str {
        match self {
            Self::Sole => "sole",
            Self::Contested => "contested",
            Self::Foreign => "foreign",
        }
    }
}

/// A change to what the metadata knows about tiered storage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RemoteRecord {
    StoreSet(Arc<RemoteStore>),
    /// `None` drops a partition's remote log.
    LogsChanged {
        topic: TopicId,
        logs: Vec<(PartitionIndex, Option<RemoteLog>)>,
    },
    /// Orders the deletion of the objects of topics that are gone. Deleting a tiered topic implies this record.
    TopicsPurged {
        topics: Vec<TopicId>,
    },
    /// Notes that the objects of purged topics have been deleted.
    TopicsForgotten {
        topics: Vec<TopicId>,
    },
}

/// All metadata of tiered storage.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Remote(pub(super) Arc<RemoteState>);

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct RemoteState {
    pub(super) store: Option<Arc<RemoteStore>>,
    pub(super) logs: OrdMap<(TopicId, PartitionIndex), RemoteLog>,
    pub(super) purged: OrdSet<TopicId>,
}

impl Remote {
    /// Returns `None` until a broker with `dohle.remote.url` has chosen the cluster's directory.
    pub fn store(&self) -> Option<&RemoteStore> {
        self.0.store.as_deref()
    }

    /// Returns true only if nothing differs. It compares pointers, so equal values from a snapshot count as different.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns a partition's remote log, even if it is removed or its topic is deleted but can be restored.
    pub fn log(&self, topic: TopicId, index: PartitionIndex) -> Option<RemoteLog> {
        self.0.logs.get(&(topic, index)).copied()
    }

    /// Returns a partition's remote log unless it is removed.
    pub fn live_log(&self, topic: TopicId, index: PartitionIndex) -> Option<RemoteLog> {
        self.log(topic, index).filter(|log| !log.is_removed)
    }

    /// Returns all logs that [`Self::log`] finds, ordered by topic id and partition.
    pub fn logs(&self) -> impl Iterator<Item = (TopicId, PartitionIndex, RemoteLog)> {
        self.0.logs.iter().map(|((topic, index), log)| (*topic, *index, *log))
    }

    /// Returns the logs of one topic in partition order, including the removed ones.
    pub fn logs_of(&self, topic: TopicId) -> impl Iterator<Item = (PartitionIndex, RemoteLog)> {
        let keys = (topic, PartitionIndex(0))..=(topic, PartitionIndex(i32::MAX));
        self.0.logs.range(keys).map(|((_, index), log)| (*index, *log))
    }

    /// Returns the topics that are gone, and whose objects have yet to be deleted.
    pub fn purged_topics(&self) -> impl Iterator<Item = TopicId> {
        self.0.purged.iter().copied()
    }

    pub fn is_purged(&self, topic: TopicId) -> bool {
        self.0.purged.contains(&topic)
    }

    /// Returns the logs that are new or have changed since `old`. It skips what the two share, so it is cheap.
    pub(crate) fn logs_set_since<'a>(
        &'a self,
        old: &'a Self,
    ) -> impl Iterator<Item = ((TopicId, PartitionIndex), RemoteLog)> {
        old.0.logs.diff(&self.0.logs).filter_map(|item| match item {
            DiffItem::Add(key, log) | DiffItem::Update { new: (key, log), .. } => Some((*key, *log)),
            DiffItem::Remove(..) => None,
        })
    }

    /// Returns the partitions whose logs differ from those in `old`, by topic.
    pub(super) fn changed_logs(&self, old: &Self) -> BTreeMap<TopicId, Vec<PartitionIndex>> {
        let mut changed: BTreeMap<TopicId, Vec<PartitionIndex>> = BTreeMap::new();
        if self.is_same(old) {
            return changed;
        }
        let differing = self.logs().filter(|(topic, index, log)| old.log(*topic, *index) != Some(*log));
        let dropped = old.logs().filter(|(topic, index, _)| self.log(*topic, *index).is_none());
        for (topic, index, _) in differing.chain(dropped) {
            changed.entry(topic).or_default().push(index);
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_id_has_exactly_one_text() {
        let id = UploadId { index: MetadataIndex(42), nonce: 0xab };
        assert_eq!(id.to_string(), "00000000000000000042.00000000000000ab");
        assert_eq!(UploadId::parse(&id.to_string()), Some(id));
        for text in ["", "42.ab", "00000000000000000042.00000000000000AB", "+0000000000000000042.00000000000000ab"] {
            assert_eq!(UploadId::parse(text), None, "{text}");
        }
    }
}
