//! The error with which a command fails.
//!
//! Each constructor stands for one exit code, and says what the user should do about such an error.

use super::console::Exit;
use crate::base::error::HintedError;
use crate::client::ClientError;

/// A failed command's exit code, error message and hints.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct CliError {
    pub(crate) exit: Exit,
    pub(crate) message: String,
    /// The next steps for the user. The list is empty if nothing would help more than the message does.
    pub(crate) hints: Vec<String>,
}

impl CliError {
    /// Creates an error whose exit code is only known at run time.
    pub(crate) fn new(exit: Exit, error: impl Into<HintedError>) -> Self {
        let HintedError { message, hints } = error.into();
        Self { exit, message, hints }
    }

    /// The operation failed, and may have been partly applied. The user should check the current state before retrying.
    pub(crate) fn failed(error: impl Into<HintedError>) -> Self {
        Self::new(Exit::Failed, error)
    }

    /// The arguments or the input are invalid. The user must correct them, because a retry would fail again.
    pub(crate) fn usage(error: impl Into<HintedError>) -> Self {
        Self::new(Exit::Usage, error)
    }

    /// The cluster did not answer. The user should check the address and the nodes, or try again later.
    pub(crate) fn cannot_connect(error: impl Into<HintedError>) -> Self {
        Self::new(Exit::CannotConnect, error)
    }

    /// Something that the command names does not exist. The user should check the name, or create it first.
    pub(crate) fn not_found(error: impl Into<HintedError>) -> Self {
        Self::new(Exit::NotFound, error)
    }

    /// The command refused to risk data or availability. The user must remove the risk, or accept it with a flag.
    pub(crate) fn refused(error: impl Into<HintedError>) -> Self {
        Self::new(Exit::Unsafe, error)
    }

    /// Adds a hint after the existing ones.
    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }

    /// Adds a hint only if the error has none.
    pub(crate) fn or_hint(self, hint: impl Into<String>) -> Self {
        if self.hints.is_empty() { self.with_hint(hint) } else { self }
    }

    /// Points to the diagnosis of the cluster if the error is an outage without a hint.
    pub(crate) fn or_outage_hint(self) -> Self {
        if self.exit == Exit::CannotConnect { self.or_hint("run `dohle status`") } else { self }
    }
}

impl From<CliError> for HintedError {
    fn from(error: CliError) -> Self {
        Self { message: error.message, hints: error.hints }
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Unreachable { .. } | ClientError::NoAddress | ClientError::Expired { .. } => {
                Self::cannot_connect(error)
            }
            ClientError::Authentication { .. } => {
                Self::failed(error).or_hint("pass valid credentials with --command-config FILE")
            }
            _ => Self::failed(error),
        }
    }
}
