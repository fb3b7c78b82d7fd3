//! Deliberately injected bugs (mutants), which prove that the simulator can detect them.
//!
//! They exist only with the `mutants` feature, and the simulator enables at most one per run. In other builds,
//! [`Mutant::is_enabled`] is the constant `false`, so the compiler removes them.
//!
//! Do not add an assertion next to a mutant to catch it. The bug must be detected through its external effects.

/// A bug that can be injected. The simulator selects it by its variant name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// Planted bug: the leader acknowledges a write before any follower has replicated it.
    AckBeforeReplication,
    /// Planted bug: the leader accepts an acknowledgement that a follower sent on a replication stream that has been
    /// replaced. See replication rule R6.
    AckOfOldStream,
    /// Planted bug: a follower joins the ISR before it has caught up to the start of the current leader epoch. See
    /// replication rule R8.
    JoinBelowEpochStart,
    /// Planted bug: after a leader change, a follower truncates its log to its lagging high watermark (KIP-101).
    TruncateToHighWatermark,
    /// Planted bug: records are committed while the ISR is smaller than `min.insync.replicas`. See replication rule R7.
    MinIsrSkipped,
    /// Planted bug: a broker that has lost unsynced data reports its logs as intact (KIP-966).
    MachineCrashUnnoticed,
    /// Planted bug: a flush reports success without syncing.
    FlushWithoutSync,
    /// Planted bug: consumers read past the high watermark.
    ReadUncommitted,
    /// Planted bug: a follower does not track producer state, so it accepts duplicate batches once it leads.
    ProducersForgotten,
    /// Planted bug: a controller does not sync its vote, and loses it in a machine crash.
    VoteNotSynced,
    /// Planted bug: with `durability=fsync`, unflushed records count as committed.
    UnflushedCounted,
    /// Planted bug: the controller adds a replica to the ISR despite a stale broker epoch (KIP-903).
    StaleBrokerEpoch,
    /// Planted bug: recovery after a machine crash skips the checksum and keeps a partially written batch.
    TornBatchAccepted,
    /// Planted bug: a snapshot is stored in two steps, not atomically, and counts as complete after the first.
    HalfSnapshotKept,
    /// Planted bug: a re-elected controller proposes metadata records from its previous term again, unchanged.
    StaleProposal,
    /// Planted bug: a controller whose disk was wiped keeps voting under its old identity.
    WipedVoterVotes,
    /// Planted bug: compaction deletes the old segments before their compacted replacements are durable.
    SwapWithoutSync,
    /// Planted bug: a broker neither reconnects nor reports an error when its metadata stream breaks.
    FeedNotResumed,
    /// Planted bug: a deleted topic's log keeps writing to its directory, which a recreated topic may now own.
    RemovedLogGoesOn,
    /// Planted bug: compaction marks records as cleaned although their keys did not fit in its key-to-offset map.
    KeysNotRemembered,
    /// Planted bug: after an unclean election, a replica keeps records that the new leader lacks. See rule R3.
    UncleanElectionForgotten,
    /// Planted bug: a broker stays subscribed to a controller that has lost the quorum.
    StaleFeedKept,
    /// Planted bug: an offset commit is acknowledged before its records are committed.
    OffsetsNotAwaited,
    /// Planted bug: a mirror stores the offsets of groups before its checkpoint is reached. See mirroring rule M6.
    OffsetsCopiedEarly,
    /// Planted bug: a new group coordinator replays its log only up to the known high watermark, not to the end.
    CoordinatorLoadsHalf,
    /// Planted bug: a re-elected group coordinator reuses the state from its previous term.
    CoordinatorStateKept,
    /// Planted bug: a group member is not removed when its session times out.
    SilentMemberKept,
    /// Planted bug: members of earlier generations may commit offsets.
    OldGenerationCommits,
    /// Planted bug: a group member is assigned a partition before the previous owner has released it (KIP-848).
    OwnerNotAwaited,
    /// Planted bug: a streams member is given a task that another thread of its process holds in another role.
    TaskSharedInProcess,
    /// Planted bug: a streams member is given an active task before another process has released it (KIP-1071).
    ActiveTaskNotAwaited,
    /// Planted bug: a streams member may commit with an old epoch for a task that it has gained since then.
    StaleTaskCommitAccepted,
    /// Planted bug: an abandoned transaction never times out.
    TransactionTimeoutIgnored,
    /// Planted bug: a failed write of a transaction marker is not retried.
    MarkersTriedOnce,
    /// Planted bug: transaction markers are written before the decision to commit or abort is itself committed.
    MarkersBeforeDecision,
    /// Planted bug: a fenced producer can still use transactions.
    ReplacedProducerGoesOn,
    /// Planted bug: a partition acknowledges a transaction marker before the marker is committed.
    MarkersNotAwaited,
    /// Planted bug: a partition accepts a batch without verifying that its transaction is still open (KIP-890).
    LateBatchTaken,
    /// Planted bug: a `read_committed` fetch omits transactions that were aborted in a later segment.
    AbortedInOneSegment,
    /// Planted bug: a request for stable offsets returns offsets that an open transaction is about to replace.
    PendingOffsetsIgnored,
    /// Planted bug: a new group coordinator loses the pending offsets of open transactions.
    PendingOffsetsForgotten,
    /// Planted bug: compaction treats an aborted record as the latest record for its key.
    AbortedRecordsCompacted,
    /// Planted bug: a replica added by a reassignment joins the ISR before it has copied anything.
    NewReplicaInSync,
    /// Planted bug: a reassignment counts the replicas it is removing among those that will stay in sync.
    LeavingReplicaCounted,
    /// Planted bug: a reassignment deletes the old replica at the start, so cancelling it loses that replica's records.
    LeavingReplicaDeleted,
    /// Planted bug: while the Raft voter set is changing (joint consensus), controllers ignore the old voter set.
    JointVotersSkipped,
    /// Planted bug: controllers treat learners as voters.
    LearnerVotes,
    /// Planted bug: a broker deletes a replica whose topic is missing from the metadata but was never deleted.
    UnknownTopicDeleted,
    /// Planted bug: only cluster ids are compared, so a new cluster formed by a wiped node passes for the old one.
    BootstrapIdOmitted,
    /// Planted bug: after a power loss, a partition's last leader is re-elected without comparing the replicas' logs.
    LastLeaderElected,
    /// Planted bug: Raft timeouts neither adapt to latency nor back off.
    FixedRaftTimeouts,
    /// Planted bug: a former leader returns OFFSET_OUT_OF_RANGE without checking whether it is still the leader.
    StaleLeaderOutOfRange,
    /// Planted bug: a broker deletes a replica because metadata restored from a backup assigns it to another broker.
    RolledBackMoveDeleted,
    /// Planted bug: access to a topic is authorized if a request names it, but not if the request uses its id.
    TopicIdNotAuthorized,
    /// Planted bug: the authorizer ignores ACLs that deny access.
    DenyIgnored,
    /// Planted bug: a client can continue another principal's fetch session.
    FetchSessionOwnerIgnored,
    /// Planted bug: a broker omits the client's principal when it forwards a command to the controller.
    PrincipalNotForwarded,
    /// Planted bug: a connection is still served after its login has expired.
    ExpiredLoginAccepted,
    /// Planted bug: a broker keeps serving a connection after the password of its user has changed.
    RevokedLoginAccepted,
    /// Planted bug: a follower of `_schemas` reports that a schema id is unknown without checking with the leader.
    FollowerDeniesSchemaId,
    /// Planted bug: a share consumer acquires records that another one has locked.
    ShareLocksIgnored,
    /// Planted bug: the locks of a connected share consumer never expire.
    ShareLocksNeverExpire,
    /// Planted bug: locked records are stored as finished, so a new leader skips them.
    ShareLocksStoredAsDone,
    /// Planted bug: a new leader delivers the finished records above the start offset again.
    ShareBatchesForgotten,
    /// Planted bug: an acknowledgement is confirmed before its state is committed.
    ShareAcknowledgedBeforeWrite,
    /// Planted bug: a new leader archives records whose dead letters have not been written.
    DeadLettersForgotten,
    /// Planted bug: consumers read past the high watermark of a follower.
    FollowerServesUncommitted,
    /// Planted bug: a replica is removed from its old log directory before its copy is durable.
    MovedLogNotSynced,
    /// Planted bug: of several copies of a log, the oldest is used, such as the obsolete one on a repaired disk.
    OldestCopyChosen,
    /// Planted bug: a broker does not report that a disk has stalled, so the replicas on it keep leading.
    StalledDiskIgnored,
    /// Planted bug: an unchanged boot id counts as proof that a log has kept its unsynced records.
    RemountUnnoticed,
    /// Planted bug: a coordinator drops the marker of a partition whose topic is absent, although it may return.
    AbsentMarkerDropped,
    /// Planted bug: compaction removes a tombstone that a replica which is out of sync has not copied yet.
    TombstoneNotAwaited,
    /// Planted bug: compaction removes a tombstone while another replica still has the value that it deletes.
    SlowCleanerIgnored,
    /// Planted bug: a follower continues an old copy of a log, although tombstones that it lacks have expired.
    OutdatedLogContinued,
    /// Planted bug: a starting node serves clients before its broker has the security stage that its controller has.
    StageAheadOfBroker,
    /// Planted bug: a leader accepts a marker from a coordinator that its metadata shows to be replaced.
    ReplacedCoordinatorAccepted,
    /// Planted bug: a coordinator that is cut off holds its responses back for as long as one with a slow disk.
    IsolatedCoordinatorWaits,
    /// Planted bug: a group coordinator returns stable offsets without proof that it has not been replaced.
    OutdatedOffsetsReturned,
    /// Planted bug: a restarted node reports that it has caught up as soon as it serves clients.
    CatchUpSkipped,
    /// Planted bug: a mirrored partition does not index the source's aborted transactions.
    CopiedAbortsIgnored,
    /// Planted bug: a promotion does not abort the transactions that the source has left open. See rule M7.
    PromotionLeavesTransactionsOpen,
    /// Planted bug: a mirror keeps copying from a source that has replaced records which were already copied (M3).
    MirrorDivergenceIgnored,
    /// Planted bug: a mirror is not marked when its cluster loses copied records, so a forced promotion succeeds (M6).
    LocalLossForgotten,
    /// Planted bug: local retention deletes records that have not been uploaded. See tiering rule T4.
    UploadNotAwaited,
    /// Planted bug: a segment is uploaded while one of its transactions is still open (T3).
    OpenTransactionUploaded,
    /// Planted bug: a replica leads although its log ends before the remote log does (T6).
    RemoteEndIgnored,
    /// Planted bug: a sweep deletes objects that are newer than its metadata, as if waiting had made them garbage (T9).
    NewerObjectsSwept,
    /// Planted bug: a fetch that the store fails gets OFFSET_OUT_OF_RANGE (T5).
    StoreFailureOutOfRange,
    /// Planted bug: a cluster that may be a clone deletes the objects that it has inherited (T9).
    InheritedObjectsSwept,
}

impl Mutant {
    pub const ALL: [Self; 90] = [
        Self::AckBeforeReplication,
        Self::AckOfOldStream,
        Self::JoinBelowEpochStart,
        Self::TruncateToHighWatermark,
        Self::MinIsrSkipped,
        Self::MachineCrashUnnoticed,
        Self::FlushWithoutSync,
        Self::ReadUncommitted,
        Self::ProducersForgotten,
        Self::VoteNotSynced,
        Self::UnflushedCounted,
        Self::StaleBrokerEpoch,
        Self::TornBatchAccepted,
        Self::HalfSnapshotKept,
        Self::StaleProposal,
        Self::WipedVoterVotes,
        Self::SwapWithoutSync,
        Self::FeedNotResumed,
        Self::RemovedLogGoesOn,
        Self::KeysNotRemembered,
        Self::UncleanElectionForgotten,
        Self::StaleFeedKept,
        Self::OffsetsNotAwaited,
        Self::OffsetsCopiedEarly,
        Self::CoordinatorLoadsHalf,
        Self::CoordinatorStateKept,
        Self::SilentMemberKept,
        Self::OldGenerationCommits,
        Self::OwnerNotAwaited,
        Self::TaskSharedInProcess,
        Self::ActiveTaskNotAwaited,
        Self::StaleTaskCommitAccepted,
        Self::TransactionTimeoutIgnored,
        Self::MarkersTriedOnce,
        Self::MarkersBeforeDecision,
        Self::ReplacedProducerGoesOn,
        Self::MarkersNotAwaited,
        Self::LateBatchTaken,
        Self::AbortedInOneSegment,
        Self::PendingOffsetsIgnored,
        Self::PendingOffsetsForgotten,
        Self::AbortedRecordsCompacted,
        Self::NewReplicaInSync,
        Self::LeavingReplicaCounted,
        Self::LeavingReplicaDeleted,
        Self::JointVotersSkipped,
        Self::LearnerVotes,
        Self::UnknownTopicDeleted,
        Self::BootstrapIdOmitted,
        Self::LastLeaderElected,
        Self::FixedRaftTimeouts,
        Self::StaleLeaderOutOfRange,
        Self::RolledBackMoveDeleted,
        Self::TopicIdNotAuthorized,
        Self::DenyIgnored,
        Self::FetchSessionOwnerIgnored,
        Self::PrincipalNotForwarded,
        Self::ExpiredLoginAccepted,
        Self::RevokedLoginAccepted,
        Self::FollowerDeniesSchemaId,
        Self::ShareLocksIgnored,
        Self::ShareLocksNeverExpire,
        Self::ShareLocksStoredAsDone,
        Self::ShareBatchesForgotten,
        Self::ShareAcknowledgedBeforeWrite,
        Self::DeadLettersForgotten,
        Self::FollowerServesUncommitted,
        Self::MovedLogNotSynced,
        Self::OldestCopyChosen,
        Self::StalledDiskIgnored,
        Self::RemountUnnoticed,
        Self::AbsentMarkerDropped,
        Self::TombstoneNotAwaited,
        Self::SlowCleanerIgnored,
        Self::OutdatedLogContinued,
        Self::StageAheadOfBroker,
        Self::ReplacedCoordinatorAccepted,
        Self::IsolatedCoordinatorWaits,
        Self::OutdatedOffsetsReturned,
        Self::CatchUpSkipped,
        Self::CopiedAbortsIgnored,
        Self::PromotionLeavesTransactionsOpen,
        Self::MirrorDivergenceIgnored,
        Self::LocalLossForgotten,
        Self::UploadNotAwaited,
        Self::OpenTransactionUploaded,
        Self::RemoteEndIgnored,
        Self::NewerObjectsSwept,
        Self::StoreFailureOutOfRange,
        Self::InheritedObjectsSwept,
    ];

    /// Returns whether this mutant is enabled.
    #[cfg(feature = "mutants")]
    pub(crate) fn is_enabled(self) -> bool {
        ENABLED.get() == Some(&self)
    }

    /// Returns `false`, because this build has no mutants.
    #[cfg(not(feature = "mutants"))]
    pub const fn is_enabled(self) -> bool {
        false
    }

    /// Enables this mutant for the lifetime of the process.
    ///
    /// # Panics
    /// Panics if a mutant is already enabled.
    #[cfg(feature = "mutants")]
    pub fn enable(self) {
        assert!(ENABLED.set(self).is_ok(), "only one mutant can be enabled at a time");
    }
}

#[cfg(feature = "mutants")]
static ENABLED: std::sync::OnceLock<Mutant> = std::sync::OnceLock::new();
