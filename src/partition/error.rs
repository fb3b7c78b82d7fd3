//! Why a partition does not do what a client asks.

use tracing::debug;

use crate::base::ids::{LeaderEpoch, NodeId};
use crate::base::limits::{NAME_LOGGED_CHARS_MAX, PRODUCERS_PER_PARTITION_MAX};
use crate::log::LogError;
use crate::record::{RecordError, RecordErrorKind};
use crate::replica::leader::{NotEnoughReplicas, OffsetNotAvailable};
use crate::replica::producers::Fenced;
use crate::wire::{ApiKey, ErrorCode};

/// A refusal of one partition; each is one of Kafka's error codes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PartitionError {
    /// `leader` is who leads instead, if that is known.
    #[error("{reason}")]
    NotLeader { leader: Option<(NodeId, LeaderEpoch)>, reason: NotLeaderReason },
    #[error("the client's leader epoch is older than {current}")]
    FencedLeaderEpoch { current: LeaderEpoch },
    #[error("the client's leader epoch is later than {current}, the last one known here")]
    UnknownLeaderEpoch { current: LeaderEpoch },
    #[error("there is no such partition")]
    UnknownTopicOrPartition,
    #[error("there is no topic of this id")]
    UnknownTopicId,
    #[error("the client may not do this to the topic")]
    TopicUnauthorized,
    /// What a client wrote there, a coordinator would be unable to load.
    #[error("only coordinators write to an internal topic")]
    InternalTopic,
    #[error("the offset is not in the log")]
    OffsetOutOfRange,
    #[error(transparent)]
    OffsetNotAvailable(#[from] OffsetNotAvailable),
    #[error(transparent)]
    NotEnoughReplicas(#[from] NotEnoughReplicas),
    #[error("written, but not by enough in-sync replicas in time")]
    RequestTimedOut,
    #[error("the sequence number does not follow the last one, {expected} was expected")]
    OutOfOrderSequence { expected: i32 },
    #[error("a later incarnation of the producer has written here")]
    InvalidProducerEpoch,
    /// Its coordinator must confirm it first (`transactions.rs`).
    #[error("the batch belongs to a transaction that has not begun here and that no coordinator has confirmed")]
    UnknownTransaction,
    #[error("the producer has a transaction open here, to which this batch does not belong")]
    OutsideTransaction,
    #[error("a later transaction coordinator of this producer, of epoch {current}, has written here")]
    CoordinatorFenced { current: i32 },
    #[error(
        "this partition already has {PRODUCERS_PER_PARTITION_MAX} producers with an open transaction or an \
         uncommitted batch; try again later"
    )]
    TooManyProducers,
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("the disk of this partition is full, or this broker has too many files open")]
    NoSpace,
    /// From the coordinator whose state the partition holds.
    #[error("the coordinator that keeps its state in this partition has refused")]
    ByCoordinator { code: ErrorCode },
    #[error("the log's leader epoch is above that of the metadata, which was rolled back; see docs/recovery.md")]
    NewerThanMetadata,
    #[error("the log of this partition failed: {0}")]
    Storage(String),
}

/// Why a broker did not do what only a partition's leader does. Clients get NOT_LEADER_OR_FOLLOWER for each; those who
/// ask a coordinator, whose state the partition holds, get NOT_COORDINATOR. `ByCoordinator` may have this code, too.
///
/// A Fetch gets `Unconfirmed` or one of the first three: `Role::leading` (`role.rs`) gives two of them to all that only
/// a leader does, `Broker::partition` the third. `NotLeaderReason::` shows where the others come from.
///
/// Clients are not told which it was. The event `partition.refused` says it, at `--log-level debug`; on a node that
/// runs, `server/kafka/loggers.rs` has the command for that.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotLeaderReason {
    #[error("another replica leads the partition")]
    Follows,
    #[error("no replica leads the partition at present")]
    NoLeader,
    #[error("this broker has no replica of the partition")]
    NoReplica,
    #[error("this replica does not lead in the leader epoch that the coordinator has loaded its state in")]
    OtherEpoch,
    #[error("this replica leads, but reaches neither a controller nor an in-sync replica: another may lead by now")]
    CutOff,
    #[error("this replica leads, but no controller has confirmed that: another may lead by now")]
    Unconfirmed,
    #[error("this replica stopped leading before the in-sync replicas had confirmed it")]
    Resigned,
    #[error("the next leader does not have these records, so they were truncated here")]
    Truncated,
    #[error("no more appends may wait here until there is a leader")]
    TooManyParked,
    #[error("no leader has taken the append in time")]
    NotInTime,
    #[error("the partition was removed from this broker while the request waited")]
    Removed,
    #[error("the batch would overtake one of the same producer that was refused or had to wait, and comes again")]
    Overtaking,
}

impl From<LogError> for PartitionError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::OffsetOutOfRange { .. } => Self::OffsetOutOfRange,
            LogError::NoSpace { .. } | LogError::TooManyFiles { .. } => Self::NoSpace,
            LogError::Removed { .. } => Self::UnknownTopicOrPartition,
            other => Self::Storage(other.to_string()),
        }
    }
}

impl From<Fenced> for PartitionError {
    fn from(fenced: Fenced) -> Self {
        match fenced {
            Fenced::ByProducer { .. } => Self::InvalidProducerEpoch,
            Fenced::ByCoordinator { current } => Self::CoordinatorFenced { current },
        }
    }
}

impl PartitionError {
    /// Replaces a result that only the current leader may return, if the leadership could not be confirmed.
    pub const UNCONFIRMED_LEADER: Self = Self::NotLeader { leader: None, reason: NotLeaderReason::Unconfirmed };

    /// The error code that a client gets for a partition. Several causes may have the same: the log says which it was.
    pub fn logged_code(&self, api: ApiKey, client: &str, topic: &str, partition: i32) -> ErrorCode {
        let (code, error) = (self.code(), self);
        let known = if let Self::NotLeader { leader, .. } = self { *leader } else { None };
        let (leader, epoch) = known.map(|(leader, epoch)| (leader.0, epoch.0)).unzip();
        debug!(
            event = "partition.refused",
            client = %format_args!("{client:.NAME_LOGGED_CHARS_MAX$}"),
            topic = %format_args!("{topic:.NAME_LOGGED_CHARS_MAX$}"),
            %api, partition, %code, %error, leader, epoch,
            "a client gets an error"
        );
        code
    }

    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader { .. } => ErrorCode::NotLeaderOrFollower,
            Self::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            Self::UnknownLeaderEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
            Self::InternalTopic => ErrorCode::InvalidTopicException,
            Self::UnknownTopicOrPartition => ErrorCode::UnknownTopicOrPartition,
            Self::UnknownTopicId => ErrorCode::UnknownTopicId,
            Self::TopicUnauthorized => ErrorCode::TopicAuthorizationFailed,
            Self::OffsetOutOfRange => ErrorCode::OffsetOutOfRange,
            Self::OffsetNotAvailable(_) => ErrorCode::OffsetNotAvailable,
            Self::NotEnoughReplicas(_) => ErrorCode::NotEnoughReplicas,
            Self::RequestTimedOut => ErrorCode::RequestTimedOut,
            Self::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
            Self::InvalidProducerEpoch => ErrorCode::InvalidProducerEpoch,
            Self::UnknownTransaction | Self::OutsideTransaction => ErrorCode::InvalidTxnState,
            Self::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
            // It passes by itself. Of the codes that say so, librdkafka takes THROTTLING_QUOTA_EXCEEDED for a final one
            // when it produces; every client knows that after this one nothing was written, and tries again.
            Self::TooManyProducers => ErrorCode::NotEnoughReplicas,
            Self::Record(error) => record_code(error),
            Self::ByCoordinator { code } => *code,
            Self::NoSpace | Self::NewerThanMetadata | Self::Storage(_) => ErrorCode::KafkaStorageError,
        }
    }
}

fn record_code(error: &RecordError) -> ErrorCode {
    match error.kind() {
        RecordErrorKind::Corrupt => ErrorCode::CorruptMessage,
        RecordErrorKind::Invalid => ErrorCode::InvalidRecord,
        RecordErrorKind::InvalidTimestamp => ErrorCode::InvalidTimestamp,
        RecordErrorKind::TooLarge => ErrorCode::MessageTooLarge,
        RecordErrorKind::UnsupportedFormat => ErrorCode::UnsupportedForMessageFormat,
        RecordErrorKind::UnsupportedCompression => ErrorCode::UnsupportedCompressionType,
    }
}
