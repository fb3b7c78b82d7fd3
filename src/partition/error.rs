//! Errors of partition operations, and their mapping to Kafka error codes.

use std::sync::Arc;

use tracing::debug;

use super::limits::{MAX_LOGGED_NAME_CHARS, MAX_PRODUCERS_PER_PARTITION};
use crate::base::ids::{LeaderEpoch, NodeId, Offset, ProducerId};
use crate::kafka_wire::{ApiKey, ErrorCode};
use crate::log::LogError;
use crate::record::{RecordError, RecordErrorKind};
use crate::replication_rules::leader::{NotEnoughReplicas, OffsetNotAvailable};
use crate::replication_rules::producers::FencedError;

/// The reason a partition rejected a request. Each variant maps to a Kafka error code.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PartitionError {
    /// This broker cannot act as the partition leader. `leader` is the current leader, if known.
    #[error("{reason}")]
    NotLeader { leader: Option<(NodeId, LeaderEpoch)>, reason: NotLeaderReason },
    #[error("the client's leader epoch is older than the current epoch {current}")]
    FencedLeaderEpoch { current: LeaderEpoch },
    #[error("the client's leader epoch is newer than this broker's epoch {current}")]
    UnknownLeaderEpoch { current: LeaderEpoch },
    #[error("unknown topic or partition")]
    UnknownTopicOrPartition,
    #[error("unknown topic id")]
    UnknownTopicId,
    #[error("the client is not authorized for this operation on the topic")]
    TopicUnauthorized,
    /// A client tried to write to an internal topic. This is forbidden, as it could corrupt a coordinator's state.
    #[error("clients may not write to an internal topic")]
    InternalTopic,
    #[error("the topic is read-only while it belongs to mirror {mirror}; run `dohle mirror promote {mirror}` to write")]
    Mirrored { mirror: Arc<str> },
    #[error("the topic is a mirror's copy, and is being promoted; try again later")]
    BeingPromoted,
    #[error("the topic was a mirror's copy, and no controller has confirmed that it still is; try again later")]
    UnconfirmedWriter,
    #[error("the requested offset is out of range")]
    OffsetOutOfRange,
    #[error(transparent)]
    OffsetNotAvailable(#[from] OffsetNotAvailable),
    #[error(transparent)]
    NotEnoughReplicas(#[from] NotEnoughReplicas),
    #[error("the records were appended, but the in-sync replicas did not acknowledge them in time")]
    RequestTimedOut,
    #[error("out-of-order sequence number, expected {expected}")]
    OutOfOrderSequence { expected: i32 },
    #[error(
        "the batch may repeat the one at offset {offset}, which is from before this topic was promoted or adopted, and \
         the two cannot be compared, so its records may already be stored"
    )]
    PossibleRetry { offset: Offset },
    #[error("the producer was fenced by a newer producer epoch")]
    InvalidProducerEpoch,
    /// The transaction coordinator must verify the transaction before its first append (`transactions.rs`).
    #[error("the batch's transaction is not open in this partition and has not been verified by its coordinator")]
    UnknownTransaction,
    #[error("the producer sent a non-transactional batch while it has an open transaction in this partition")]
    OutsideTransaction,
    #[error(
        "an earlier transaction of this producer hangs in this partition, and its outcome is unknown; an operator must \
         run `dohle transaction commit` or `dohle transaction abort` with `--topic` and `--producer-id {producer}`"
    )]
    UnknownOutcome { producer: ProducerId },
    #[error("the transaction coordinator was fenced by the newer coordinator epoch {current}")]
    CoordinatorFenced { current: i32 },
    #[error(
        "this partition already has {MAX_PRODUCERS_PER_PARTITION} producers with an open transaction or an \
         uncommitted batch; try again later"
    )]
    TooManyProducers,
    #[error(
        "this user or this topic's owner has used up its part of dohle.producer.state.memory.bytes on this broker, so \
         a new producer must wait until others expire"
    )]
    ProducerMemoryFull,
    #[error("the batch's schema ids could not be looked up in the schema registry; try again later")]
    SchemaRegistryUnavailable,
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("the disk of this partition is full")]
    NoSpace,
    /// The process ran out of file descriptors or memory. The disk and the log are intact.
    #[error("this broker has too many open files or too little memory; try again later")]
    OutOfResources,
    /// The store has yet to respond. A fetch returns no records instead of this error.
    #[error("these records are being read from remote storage; try again")]
    RemotePending,
    /// The cause is logged as `remote.read_failed`. It names objects, which are no concern of a client.
    #[error("these records cannot be read from remote storage; run `dohle remote status`")]
    RemoteUnavailable,
    #[error("the remote store has the other outcome for the uploaded records of this transaction")]
    ContradictsStore,
    #[error(
        "the coordinator has recorded a commit which fits this adopted transaction; run `dohle transaction commit` \
         unless a clone wrote the log"
    )]
    UnprovenCommit,
    /// An error from the coordinator that stores its state in this partition.
    #[error("the coordinator that owns this partition rejected the request")]
    Coordinator { code: ErrorCode },
    #[error("the log of this partition failed: {0}")]
    Storage(String),
}

/// The reason a broker could not act as a partition's leader.
///
/// Clients only see NOT_LEADER_OR_FOLLOWER, or NOT_COORDINATOR for coordinator requests. `PartitionError::Coordinator`
/// may carry that code too. The `partition.request_rejected` event logs the reason at `--log-level debug`; see
/// `server/kafka/configs/loggers.rs` for how to change the level at run time.
///
/// A Fetch can only get `Follower` or `NoLeader` (from `Role::as_leader`), `NoReplica` (from `Broker::partition`),
/// `Unconfirmed` or `Reserved`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotLeaderReason {
    #[error("another replica leads the partition")]
    Follower,
    #[error("the partition currently has no leader")]
    NoLeader,
    #[error("this broker has no replica of the partition")]
    NoReplica,
    #[error("the partition's leadership changed after the coordinator loaded its state")]
    EpochMismatch,
    #[error("this leader cannot reach a controller or an in-sync replica, and may have been replaced")]
    Isolated,
    #[error("no controller has confirmed that this broker still leads the partition")]
    Unconfirmed,
    #[error("a restore has reserved the topic to replace it, and the controller has not cancelled that yet")]
    Reserved,
    #[error("this replica lost leadership before the in-sync replicas acknowledged the request")]
    Resigned,
    #[error("the records were truncated because the new leader does not have them")]
    Truncated,
    #[error("too many appends are already waiting for a leader election")]
    TooManyParked,
    #[error("the append timed out waiting for a leader election")]
    TimedOut,
    #[error("the partition was removed from this broker while the request waited")]
    Removed,
    #[error("the batch is out of order: the producer must first retry an earlier batch")]
    OutOfOrder,
    #[error("the batch's transaction has not been verified in the current leader epoch")]
    OutdatedVerification,
    #[error("a newer leader has stored the producer's previous transaction marker")]
    Superseded,
    #[error("the partition has another writer now, for example because its mirror was promoted")]
    WriterChanged,
}

impl From<LogError> for PartitionError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::OffsetOutOfRange { .. } => Self::OffsetOutOfRange,
            LogError::NoSpace { .. } => Self::NoSpace,
            LogError::TooManyFiles { .. } => Self::OutOfResources,
            LogError::Removed { .. } => Self::UnknownTopicOrPartition,
            other => Self::Storage(other.to_string()),
        }
    }
}

impl From<FencedError> for PartitionError {
    fn from(fenced: FencedError) -> Self {
        match fenced {
            FencedError::ByProducer { .. } => Self::InvalidProducerEpoch,
            FencedError::ByCoordinator { current } => Self::CoordinatorFenced { current },
        }
    }
}

impl PartitionError {
    /// The error for a request that only the leader may answer, when this broker cannot confirm its leadership.
    pub(crate) const UNCONFIRMED_LEADER: Self = Self::NotLeader { leader: None, reason: NotLeaderReason::Unconfirmed };

    /// Returns the Kafka error code. Also logs the error at debug level, because several errors share a code.
    pub(crate) fn logged_code(&self, api: ApiKey, client: &str, topic: &str, partition: i32) -> ErrorCode {
        let code = self.code();
        let error = self;
        let hint = if let Self::NotLeader { leader, .. } = self { *leader } else { None };
        let (leader, epoch) = hint.map(|(leader, epoch)| (leader.0, epoch.0)).unzip();
        debug!(
            event = "partition.request_rejected",
            client = %format_args!("{client:.MAX_LOGGED_NAME_CHARS$}"),
            topic = %format_args!("{topic:.MAX_LOGGED_NAME_CHARS$}"),
            %api, partition, %code, %error, leader, epoch,
            "returned a partition error to a client"
        );
        code
    }

    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader { .. } => ErrorCode::NotLeaderOrFollower,
            Self::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            Self::UnknownLeaderEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
            Self::InternalTopic => ErrorCode::InvalidTopicException,
            Self::Mirrored { .. } => ErrorCode::PolicyViolation,
            Self::UnknownTopicOrPartition => ErrorCode::UnknownTopicOrPartition,
            Self::UnknownTopicId => ErrorCode::UnknownTopicId,
            Self::TopicUnauthorized => ErrorCode::TopicAuthorizationFailed,
            Self::OffsetOutOfRange => ErrorCode::OffsetOutOfRange,
            Self::OffsetNotAvailable(_) => ErrorCode::OffsetNotAvailable,
            Self::NotEnoughReplicas(_) => ErrorCode::NotEnoughReplicas,
            Self::RequestTimedOut | Self::PossibleRetry { .. } => ErrorCode::RequestTimedOut,
            Self::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
            Self::InvalidProducerEpoch => ErrorCode::InvalidProducerEpoch,
            Self::UnknownTransaction | Self::OutsideTransaction | Self::ContradictsStore | Self::UnprovenCommit => {
                ErrorCode::InvalidTxnState
            }
            Self::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
            // The condition is temporary, but librdkafka treats THROTTLING_QUOTA_EXCEEDED as fatal when producing.
            // Every client retries NOT_ENOUGH_REPLICAS and knows that nothing was written.
            Self::TooManyProducers
            | Self::ProducerMemoryFull
            | Self::SchemaRegistryUnavailable
            | Self::BeingPromoted
            | Self::UnconfirmedWriter
            | Self::UnknownOutcome { .. } => ErrorCode::NotEnoughReplicas,
            Self::Record(error) => record_code(error),
            Self::RemotePending | Self::RemoteUnavailable => ErrorCode::KafkaStorageError,
            Self::Coordinator { code } => *code,
            Self::NoSpace | Self::OutOfResources | Self::Storage(_) => ErrorCode::KafkaStorageError,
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
