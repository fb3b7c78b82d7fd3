//! Errors that abort `dohle lab`.

use std::io;
use std::time::Duration;

use crate::base::ids::NodeId;
use crate::cli::admin::CliError;
use crate::client::ClientError;

#[derive(Debug, thiserror::Error)]
pub(super) enum LabError {
    #[error("failed to {action}: {cause}")]
    Io { action: &'static str, cause: io::Error },
    #[error("node {node} exited unexpectedly ({status}); its last log lines were:\n{log}")]
    NodeExited { node: NodeId, status: String, log: String },
    #[error("node {node} was not ready after {} s: {reason}\nits last log lines were:\n{log}", .timeout.as_secs())]
    NotReady { node: NodeId, timeout: Duration, reason: String, log: String },
    #[error("a request to the cluster failed: {0}")]
    Client(#[from] ClientError),
    #[error("{0}")]
    Admin(String),
}

impl From<CliError> for LabError {
    fn from(failure: CliError) -> Self {
        Self::Admin(failure.message)
    }
}
