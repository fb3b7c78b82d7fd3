//! Planted bugs, to prove that the simulator would find them.
//!
//! Only a build with the feature `mutants` has them, and only one lives at a time, chosen by the simulator when a run
//! begins. In every other build [`Mutant::lives`] is the constant `false`, and nothing is left of any of this.
//!
//! Absent on purpose: assertions beside a mutant that would notice it; what it breaks has to show outside.

/// A bug, and what it breaks. The names are what the simulator is told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A producer is answered before any follower has its records.
    AckBeforeReplication,
    /// An acknowledgement on a follower's older stream counts (R6).
    AckOfOldStream,
    /// A follower joins the ISR without what the leader's epoch started with (R8).
    JoinBelowEpochStart,
    /// A follower of a new leader cuts its log at its high watermark, which lags (KIP-101).
    TruncateToHighWatermark,
    /// Records are committed while the ISR is smaller than `min.insync.replicas` (R7).
    MinIsrSkipped,
    /// A broker that has lost what it had not synced stays in the ISR (KIP-966).
    MachineCrashUnnoticed,
    /// A flush says that it is done without having synced.
    FlushWithoutSync,
    /// Consumers read past the high watermark.
    ReadUncommitted,
    /// A follower remembers no producers: as a leader it takes repeated batches for new ones.
    ProducersForgotten,
    /// A controller forgets in a machine's crash for whom it voted.
    VoteNotSynced,
    /// With `durability=fsync`, what is only written counts as committed.
    UnflushedCounted,
    /// The controller takes a replica into the ISR as a run that is over (KIP-903).
    StaleBrokerEpoch,
    /// After a machine's crash, half a batch is kept: its checksum is not looked at.
    TornBatchAccepted,
    /// A snapshot is put away in two steps, and counts as whole after the first.
    HalfSnapshotKept,
    /// Facts that a controller decided before it lost the leadership are proposed again in its next term.
    StaleProposal,
    /// A controller whose disk was wiped goes on as the voter that it was.
    WipedVoterVotes,
    /// Compaction deletes the old segments before the cleaned ones are durable in their place.
    SwapWithoutSync,
    /// A broker whose metadata feed has broken off does not subscribe again, and reports no error.
    FeedNotResumed,
    /// The log of a deleted topic goes on writing to its folder, which may by then be that of a new topic of that name.
    RemovedLogGoesOn,
    /// Compaction counts records as cleaned although it had no room to remember their keys.
    KeysNotRemembered,
    /// A replica that comes back after an unclean election does not give up what the new leader lacked (R3).
    UncleanElectionForgotten,
    /// A broker goes on listening to a controller that has lost the quorum.
    StaleFeedKept,
    /// A group's client is told that its offsets are committed when they are only written.
    OffsetsNotAwaited,
    /// A group coordinator takes over when it has replayed what it knows to be committed, and not the rest of the log.
    CoordinatorLoadsHalf,
    /// A group coordinator that leads again goes on with what it knew when it led last.
    CoordinatorStateKept,
    /// A member of a group stays although nothing has been heard of it for a session.
    SilentMemberKept,
    /// Members of earlier generations may commit offsets.
    OldGenerationCommits,
    /// A member of a group gets a partition before its owner has given it up (KIP-848).
    OwnerNotAwaited,
    /// A transaction whose producer is gone stays open for ever.
    TransactionTimeoutIgnored,
    /// The marker of a transaction is not written again where it could not be written at once.
    MarkersTriedOnce,
    /// Markers are written before it is committed how a transaction ends.
    MarkersBeforeDecision,
    /// A producer that was replaced may go on with transactions.
    ReplacedProducerGoesOn,
    /// A transaction counts as ended in a partition when its marker is only written.
    MarkersNotAwaited,
    /// A partition takes a batch without asking whether its transaction is still open (KIP-890).
    LateBatchTaken,
    /// Consumers of committed records are not told of transactions that were given up in a later segment.
    AbortedInOneSegment,
    /// Whoever wants stable offsets is shown those that a transaction is about to replace.
    PendingOffsetsIgnored,
    /// A group coordinator forgets the offsets of open transactions when it takes over.
    PendingOffsetsForgotten,
    /// Compaction takes a record that was given up for the last one of its key.
    AbortedRecordsCompacted,
    /// A replica that a move brings is in the ISR before it has copied anything.
    NewReplicaInSync,
    /// Whether a move leaves enough replicas in sync is judged with those that it removes.
    LeavingReplicaCounted,
    /// A replica that is to leave is deleted when the move begins: if that is called off, its records are gone.
    LeavingReplicaDeleted,
    /// Controllers are told only of the new voters while the old ones count too, so that two change at a time.
    JointVotersSkipped,
    /// Controllers take learners for voters.
    LearnerVotes,
    /// A broker deletes replicas of topics that the metadata does not know.
    UnknownTopicDeleted,
    /// Clusters have no bootstrap id, so a wiped seed's new cluster is mistaken for the old one.
    BootstrapIdOmitted,
    /// After a power loss, the last leader is elected without comparing the logs.
    LastLeaderElected,
    /// Raft timeouts neither adapt to latency nor back off.
    FixedRaftTimeouts,
    /// A replaced leader returns OFFSET_OUT_OF_RANGE without confirming that it still leads.
    StaleLeaderOutOfRange,
    /// A restored assignment counts as evidence that a replica was moved away.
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

    /// Whether this bug is the one that was planted.
    #[cfg(feature = "mutants")]
    pub fn lives(self) -> bool {
        PLANTED.get() == Some(&self)
    }

    /// Whether this bug is the one that was planted.
    #[cfg(not(feature = "mutants"))]
    pub const fn lives(self) -> bool {
        false
    }

    /// Plants the bug in this process, for as long as it lives.
    ///
    /// # Panics
    /// When there is one already.
    #[cfg(feature = "mutants")]
    pub fn plant(self) {
        assert!(PLANTED.set(self).is_ok(), "one bug at a time, or nobody could say which was found");
    }
}

#[cfg(feature = "mutants")]
static PLANTED: std::sync::OnceLock<Mutant> = std::sync::OnceLock::new();
