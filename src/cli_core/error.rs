//! The error with which a command fails.

use super::console::Exit;
use crate::client::ClientError;

/// A failed command's error message and exit code.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct CliError {
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        let exit = match &error {
            ClientError::Unreachable { .. } | ClientError::NoAddress | ClientError::Expired { .. } => {
                Exit::CannotConnect
            }
            _ => Exit::Failed,
        };
        let mut message = error.to_string();
        if matches!(error, ClientError::Authentication { .. }) && !message.contains("\nhint: ") {
            message += "\nhint: pass valid credentials with --command-config FILE";
        }
        Self { exit, message }
    }
}
