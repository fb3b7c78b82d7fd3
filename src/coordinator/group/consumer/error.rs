//! The error type for consumer group requests: a Kafka error code with Kafka's error message.

use crate::coordinator::AppendError;
use crate::wire::ErrorCode;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupError {
    pub code: ErrorCode,
    pub message: String,
}

impl GroupError {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Creates the error for a group that has reached its maximum size.
    pub fn max_size_reached(max_size: usize) -> Self {
        let message = format!("The consumer group has reached its maximum capacity of {max_size} members.");
        Self::new(ErrorCode::GroupMaxSizeReached, message)
    }
}

impl From<GroupError> for ErrorCode {
    fn from(error: GroupError) -> Self {
        error.code
    }
}

impl From<AppendError> for GroupError {
    fn from(error: AppendError) -> Self {
        let code = error.code();
        Self::new(code, code.message())
    }
}
