//! The errors of the store and of the objects in it.

use crate::base::error::HintedError;

/// The reason why an object could not be read or written. A key is relative to the cluster's directory.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RemoteError {
    /// The store cannot be used at the moment. Its objects may well be intact.
    #[error("the remote store is unavailable: {0}")]
    Unavailable(String),
    #[error("the remote object {0} is missing")]
    Missing(String),
    #[error("the remote object {key} is corrupt: {reason}")]
    Corrupt { key: String, reason: String },
    /// A search for lost segment lists needs an operator's decision (T6).
    #[error("{0}")]
    Undecided(String),
}

impl From<RemoteError> for HintedError {
    fn from(error: RemoteError) -> Self {
        Self::new(error.to_string())
    }
}

/// The reason why the contents of an object are invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Defect(String);

impl Defect {
    pub(super) fn new(reason: impl ToString) -> Self {
        Self(reason.to_string())
    }

    /// Fails with `reason` unless `is_valid` is set.
    pub(super) fn unless(is_valid: bool, reason: &str) -> Result<(), Self> {
        if is_valid { Ok(()) } else { Err(Self::new(reason)) }
    }

    pub(super) fn in_object(self, key: &str) -> RemoteError {
        RemoteError::Corrupt { key: key.to_owned(), reason: self.0 }
    }

    /// Returns the error for an object that was not written, because no reader would have accepted it.
    pub(super) fn before_writing(self, key: &str) -> RemoteError {
        RemoteError::Corrupt { key: key.to_owned(), reason: format!("{self}, so it was not written") }
    }
}
