//! The error of the two operations that an operator runs on the store: a claim and a restore.

use crate::base::error::HintedError;

/// The reason why a claim or a restore has not succeeded. A command has its own exit status for each variant.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    /// The operation was refused, because it would lose records.
    #[error("{0}")]
    Unsafe(HintedError),
    /// The operation has failed, and may have been partly applied.
    #[error("{0}")]
    Failed(HintedError),
}

impl<E: Into<HintedError>> From<E> for OperationError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}
