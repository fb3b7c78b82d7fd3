//! The client's error type. It is cloneable, so that one failure can be reported for every affected record.

use std::time::Duration;

use super::metadata::TopicPartition;
use crate::base::error::HintedError;
use crate::base::ids::Offset;
use crate::kafka_wire::{ApiKey, ErrorCode};
use crate::record::RecordError;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientError {
    #[error("cannot connect to {address}: {cause}")]
    Unreachable { address: String, cause: String },
    #[error("failed to authenticate with {address}: {cause}")]
    Authentication { address: String, cause: String, hint: Option<&'static str> },
    #[error("lost the connection to {address}: {cause}")]
    Disconnected { address: String, cause: String },
    #[error("{address} did not respond within {} ms", .after.as_millis())]
    TimedOut { address: String, after: Duration },
    #[error("{address} sent a malformed response: {cause}")]
    Malformed { address: String, cause: String },
    #[error("{address} sent a response of {bytes} bytes, which is more than this client accepts")]
    ResponseTooLarge { address: String, bytes: i32 },
    #[error("{address} and this client have no version of {api} in common")]
    UnsupportedVersion { address: String, api: ApiKey },
    #[error("too many requests are queued for {address}")]
    Busy { address: String },
    #[error("failed to encode the request: {0}")]
    Encode(String),
    #[error("no broker address is known")]
    NoAddress,
    #[error("fewer than {count} brokers are up")]
    TooFewBrokers { count: usize },
    #[error("the leader of {0} is not known")]
    NoLeader(String),
    #[error("{resource}: {code}, {message}")]
    Rejected { resource: String, code: ErrorCode, message: String },
    #[error("timed out; last error: {last}")]
    Expired { last: Box<Self> },
    #[error("timed out waiting for a response")]
    NoResponse,
    #[error("the producer's buffer is full")]
    BufferFull,
    #[error("failed to decode the batch at offset {1} of {0}: {2}")]
    Record(Box<TopicPartition>, Offset, RecordError),
    #[error("topic {0} was replaced by another topic with the same name")]
    TopicReplaced(String),
    #[error("the client has been closed")]
    Closed,
}

impl ClientError {
    /// Creates the error for a broker's error code. Without a `message`, uses Kafka's default message for the code.
    pub(super) fn rejected(resource: impl ToString, code: ErrorCode, message: Option<&str>) -> Self {
        let message = message.unwrap_or_else(|| code.message()).to_owned();
        Self::Rejected { resource: resource.to_string(), code, message }
    }

    /// Creates the error for a batch that is corrupt or too large.
    pub(super) fn undecodable(partition: &TopicPartition, offset: Offset, error: RecordError) -> Self {
        Self::Record(Box::new(partition.clone()), offset, error)
    }

    /// Returns whether the same request may succeed later or on another broker.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Rejected { code, .. } => code.is_retriable(),
            Self::Unreachable { .. }
            | Self::Disconnected { .. }
            | Self::TimedOut { .. }
            | Self::Malformed { .. }
            | Self::ResponseTooLarge { .. }
            | Self::Busy { .. }
            | Self::NoAddress
            | Self::TooFewBrokers { .. }
            | Self::NoLeader(_) => true,
            Self::Authentication { .. }
            | Self::UnsupportedVersion { .. }
            | Self::Encode(_)
            | Self::Expired { .. }
            | Self::NoResponse
            | Self::BufferFull
            | Self::Record(..)
            | Self::TopicReplaced(_)
            | Self::Closed => false,
        }
    }

    /// Returns what the user can do about the error, if the client knows.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::Authentication { hint, .. } => *hint,
            Self::Expired { last } => last.hint(),
            _ => None,
        }
    }

    /// Returns the error code, if a broker rejected the request.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Rejected { code, .. } => Some(*code),
            _ => None,
        }
    }
}

impl From<ClientError> for HintedError {
    fn from(error: ClientError) -> Self {
        Self { message: error.to_string(), hints: Vec::from_iter(error.hint().map(str::to_owned)) }
    }
}
