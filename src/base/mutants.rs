//! Deliberately injected bugs (mutants), which prove that the simulator can detect them.
//!
//! They exist only with the `mutants` feature, and the simulator enables at most one per run. In other builds,
//! [`Mutant::is_enabled`] is the constant `false`, so the compiler removes them.
//!
//! Do not add an assertion next to a mutant to catch it. The bug must be detected through its external effects.

/// A bug that can be injected. The simulator selects it by its variant name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// The leader acknowledges a write before any follower has replicated it.
    AckBeforeReplication,
    /// The leader accepts an acknowledgement from a follower's outdated stream. Breaks replication rule R6.
    AckOfOldStream,
    /// A follower joins the ISR before it reaches the leader epoch's start offset. Breaks replication rule R8.
    JoinBelowEpochStart,
    /// After a leader change, a follower truncates its log to its lagging high watermark (KIP-101).
    TruncateToHighWatermark,
    /// Records are committed while the ISR is smaller than `min.insync.replicas`. Breaks replication rule R7.
    MinIsrSkipped,
    /// A broker that has lost unsynced data stays in the ISR (KIP-966).
    MachineCrashUnnoticed,
    /// A flush reports success without syncing.
    FlushWithoutSync,
    /// Consumers read past the high watermark.
    ReadUncommitted,
    /// A follower does not track producer state, so it accepts duplicate batches once it becomes the leader.
    ProducersForgotten,
    /// A controller does not sync its vote, and loses it in a machine crash.
    VoteNotSynced,
    /// With `durability=fsync`, unflushed records count as committed.
    UnflushedCounted,
    /// The controller adds a replica to the ISR despite a stale broker epoch (KIP-903).
    StaleBrokerEpoch,
    /// Recovery after a machine crash skips the checksum and keeps a partially written batch.
    TornBatchAccepted,
    /// A snapshot is stored in two steps instead of atomically, and counts as complete after the first step.
    HalfSnapshotKept,
    /// A controller that is deposed while proposing records proposes the same stale records once re-elected.
    StaleProposal,
    /// A controller whose disk was wiped keeps voting under its old identity.
    WipedVoterVotes,
    /// Compaction deletes the old segments before their compacted replacements are durable.
    SwapWithoutSync,
    /// A broker whose metadata stream from the controller breaks does not reconnect, and reports no error.
    FeedNotResumed,
    /// A deleted topic's log keeps writing to its directory, which may now belong to a new topic of the same name.
    RemovedLogGoesOn,
    /// Compaction marks records as cleaned although their keys did not fit in the key map.
    KeysNotRemembered,
    /// After an unclean election, a replica keeps records that the new leader lacks. Breaks replication rule R3.
    UncleanElectionForgotten,
    /// A broker stays subscribed to a controller that has lost the quorum.
    StaleFeedKept,
    /// An offset commit is acknowledged before its records are committed.
    OffsetsNotAwaited,
    /// A new group coordinator replays its log only up to the known high watermark instead of to the end.
    CoordinatorLoadsHalf,
    /// A re-elected group coordinator reuses the state from its previous term.
    CoordinatorStateKept,
    /// A group member is not removed when its session times out.
    SilentMemberKept,
    /// Members of earlier generations may commit offsets.
    OldGenerationCommits,
    /// A group member is assigned a partition before the previous owner has released it (KIP-848).
    OwnerNotAwaited,
    /// An abandoned transaction never times out.
    TransactionTimeoutIgnored,
    /// A failed write of a transaction marker is not retried.
    MarkersTriedOnce,
    /// Transaction markers are written before the decision to commit or abort is itself committed.
    MarkersBeforeDecision,
    /// A fenced producer can still use transactions.
    ReplacedProducerGoesOn,
    /// A partition acknowledges a transaction marker before the marker is committed.
    MarkersNotAwaited,
    /// A partition accepts a batch without verifying that its transaction is still open (KIP-890).
    LateBatchTaken,
    /// A `read_committed` fetch omits transactions that were aborted in a later segment.
    AbortedInOneSegment,
    /// A request for stable offsets returns offsets that an open transaction is about to replace.
    PendingOffsetsIgnored,
    /// A new group coordinator loses the pending offsets of open transactions.
    PendingOffsetsForgotten,
    /// Compaction treats an aborted record as the latest record for its key.
    AbortedRecordsCompacted,
    /// A replica added by a reassignment joins the ISR before it has copied anything.
    NewReplicaInSync,
    /// When a reassignment checks that enough replicas will stay in sync, it also counts those it is removing.
    LeavingReplicaCounted,
    /// A replica is deleted when its reassignment starts, so its records are lost if the reassignment is cancelled.
    LeavingReplicaDeleted,
    /// While the Raft voter set is changing (joint consensus), controllers ignore the old voter set.
    JointVotersSkipped,
    /// Controllers treat learners as voters.
    LearnerVotes,
    /// A broker deletes a replica whose topic is missing from the metadata, although the topic was never deleted.
    UnknownTopicDeleted,
    /// Clusters get no unique bootstrap id, so a wiped node can form a new cluster that passes for the original.
    BootstrapIdOmitted,
    /// After a power loss, a partition's previous leader is re-elected without comparing the replicas' logs.
    LastLeaderElected,
    /// Raft timeouts neither adapt to latency nor back off.
    FixedRaftTimeouts,
    /// A former leader returns OFFSET_OUT_OF_RANGE without checking whether it is still the leader.
    StaleLeaderOutOfRange,
    /// A broker deletes a replica because metadata restored from a backup assigns the replica to another broker.
    RolledBackMoveDeleted,
}

impl Mutant {
    pub const ALL: [Self; 49] = [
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
        Self::CoordinatorLoadsHalf,
        Self::CoordinatorStateKept,
        Self::SilentMemberKept,
        Self::OldGenerationCommits,
        Self::OwnerNotAwaited,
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
