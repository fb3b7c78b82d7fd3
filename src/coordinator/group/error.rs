//! Defines [`GroupError`], an error code with the message that a heartbeat's response carries.

use crate::base::ledger::LimitExceeded;
use crate::base::quote::shorten;
use crate::coordinator::AppendError;
use crate::kafka_wire::ErrorCode;

/// Maximum length of an error's message, which may repeat the ids and names in a request.
const MAX_GROUP_ERROR_BYTES: usize = 2 * 1024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupError {
    pub code: ErrorCode,
    pub message: String,
}

impl GroupError {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let message: String = message.into();
        Self { code, message: shorten(&message, MAX_GROUP_ERROR_BYTES).into_owned() }
    }

    /// Creates the error for a group that has reached its maximum size.
    pub(crate) fn max_size_reached(max_size: usize) -> Self {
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

impl From<LimitExceeded> for GroupError {
    fn from(rejection: LimitExceeded) -> Self {
        Self::new(ErrorCode::CoordinatorNotAvailable, rejection.to_string())
    }
}
