//! Startup errors, with advice for the operator.

use std::io;
use std::path::PathBuf;

use super::identity::IdentityError;
use crate::base::data_format::FormatMismatch;
use crate::base::error::HintedError;
use crate::base::ids::{ClusterId, ClusterIdentity, NodeId, RecoveryId};
use crate::broker::MissingLogDir;
use crate::controller::Rejection;
use crate::metadata::record::FeatureLevel;
use crate::quorum::QuorumError;
use crate::tls::TlsError;

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("failed to access the data directory {}: {cause}", .path.display())]
    DataDirectory { path: PathBuf, cause: io::Error },
    #[error("the data directory {} is in use by a running node", .path.display())]
    InUse { path: PathBuf },
    #[error("failed to bind {port_name} to {address}: {cause}")]
    Listen { port_name: &'static str, flag: &'static str, key: &'static str, address: String, cause: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("failed to open the log directories: {}", .cause.message)]
    LogDirs { cause: HintedError },
    #[error("failed to open the store in dohle.remote.url: {cause}")]
    RemoteStore { cause: io::Error },
    #[error(
        "the data directory {} has no node.toml, but the log dir {found} has one",
        .configured.display(),
        found = .found.display()
    )]
    DataDirectoryElsewhere { configured: PathBuf, found: PathBuf },
    #[error(transparent)]
    MissingLogDir(#[from] MissingLogDir),
    #[error(
        "the log directory {} belongs to node {node} of cluster {cluster}, but no node.toml was found",
        .path.display()
    )]
    ForeignLogDir { path: PathBuf, node: NodeId, cluster: String },
    #[error(transparent)]
    Format(#[from] FormatMismatch),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("this node has not joined a cluster, and cannot bootstrap one without the controller role")]
    NoSeeds,
    #[error("failed to open the metadata store in {}: {}", .path.display(), .cause.message)]
    Metadata { path: PathBuf, cause: HintedError },
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    #[error("the controller stopped: {}", .cause.message)]
    ControllerStopped { cause: HintedError },
    #[error("{reason}")]
    Failed { reason: HintedError },
    #[error("node.toml belongs to cluster {ours}, but the metadata store belongs to cluster {found}")]
    ClusterMismatch { ours: ClusterId, found: ClusterId },
    #[error(
        "the data directory {} belongs to cluster {ours}, but the seed {seed} belongs to cluster {theirs}",
        .path.display()
    )]
    ForeignSeed { path: PathBuf, ours: ClusterIdentity, seed: String, theirs: Box<ClusterIdentity> },
    #[error(
        "the data directory {} is a copy: node {node} runs at {address} with the same directory id",
        .path.display()
    )]
    CopiedDirectory { path: PathBuf, node: NodeId, address: String },
    #[error(
        "the metadata was recovered twice independently: this node has recovery {ours}, but node {node} has recovery \
         {theirs}"
    )]
    ConflictingRecovery { ours: RecoveryId, theirs: RecoveryId, node: NodeId },
    #[error("the cluster's feature level {level} is above this node's maximum, and cannot be lowered")]
    FeatureLevelTooHigh { level: FeatureLevel },
    #[error("the data directory belongs to a controller, but this node lacks the controller role")]
    MissingControllerRole,
    #[error(transparent)]
    Security(#[from] SecurityError),
}

impl StartError {
    /// Returns what the operator can do about the error, unless its cause has the hints.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::DataDirectory { .. } => "check its permissions, or set another --data-dir".to_owned(),
            Self::InUse { .. } => "stop that node, or set another --data-dir".to_owned(),
            Self::Listen { flag, key, .. } => format!("set another address with {flag} or the setting {key}"),
            Self::DataDirectoryElsewhere { found, .. } => format!("start the node with --data-dir {}", found.display()),
            Self::ForeignLogDir { .. } => {
                "set --data-dir to the directory with that node's node.toml, or use empty log.dirs for a new cluster"
                    .to_owned()
            }
            Self::RemoteStore { .. } => "run `dohle config check` with the same settings".to_owned(),
            Self::NoSeeds => "set --seeds to the peer address of a node in the cluster".to_owned(),
            Self::ClusterMismatch { .. } => "check whether a directory was copied from another node".to_owned(),
            Self::ForeignSeed { ours, .. } => format!(
                "to join the seed's cluster, use an empty --data-dir. To stay in cluster {ours}, set --seeds to its \
                 nodes"
            ),
            Self::CopiedDirectory { .. } => "use an empty --data-dir for each new node".to_owned(),
            Self::ConflictingRecovery { .. } => {
                "stop all controllers, run `dohle quorum recover` on the one whose metadata you want to keep, and \
                 start that node first. See docs/recovery.md"
                    .to_owned()
            }
            Self::FeatureLevelTooHigh { level } => format!("start the node with {}", what_supports(*level)),
            Self::MissingControllerRole => "add controller to --roles".to_owned(),
            Self::Tls(error) => error.hint.clone(),
            Self::MissingLogDir(error) => error.hint(),
            Self::Format(error) => error.hint().to_owned(),
            Self::Identity(error) => error.hint()?.to_owned(),
            Self::Security(error) => error.hint().to_owned(),
            Self::LogDirs { .. }
            | Self::Metadata { .. }
            | Self::Quorum(_)
            | Self::ControllerStopped { .. }
            | Self::Failed { .. } => return None,
        };
        Some(hint)
    }
}

impl From<StartError> for HintedError {
    fn from(error: StartError) -> Self {
        let message = error.to_string();
        match error {
            StartError::Failed { reason } => reason,
            StartError::LogDirs { cause }
            | StartError::Metadata { cause, .. }
            | StartError::Quorum(QuorumError::Start { cause } | QuorumError::Bootstrap { cause })
            | StartError::ControllerStopped { cause } => Self { message, hints: cause.hints },
            _ => Self { message, hints: Vec::from_iter(error.hint()) },
        }
    }
}

/// The reason why a node cannot run as securely as its settings or its cluster require.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error("this node needs the cluster's secret, but {} does not exist", .path.display())]
    MissingSecret { path: PathBuf },
    #[error("failed to load the secret file {}: {cause}", .path.display())]
    InvalidSecret { path: PathBuf, cause: io::Error },
    #[error(
        "this node belongs to an open cluster, and locking it now would shut out the other nodes and their clients"
    )]
    OpenCluster,
    #[error("this node has users or ACLs, which anyone could have created while it was open{listing}")]
    UnverifiedAccess { listing: String },
    #[error("an authorizer is configured, but anyone on the network could bypass it through {ports}")]
    ExposedPorts { ports: String },
    #[error("failed to lock the cluster: {0}")]
    Rejected(Rejection),
}

impl SecurityError {
    /// Returns what the operator can do about the error.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::MissingSecret { .. } => {
                "copy the secret file from another node, and name it with --secret-file. If no copy is left, run \
                 `dohle secret create` and give that file to all nodes; clients must then trust its new CA"
            }
            Self::InvalidSecret { .. } => "check its permissions, or copy it again from another node",
            Self::OpenCluster => "start the node without --secure and --secret-file, then run `dohle cluster secure`",
            Self::UnverifiedAccess { .. } => {
                "start the node without --secure and --secret-file, then delete them or run `dohle cluster secure`"
            }
            Self::ExposedPorts { .. } => {
                "create a secret with `dohle secret create FILE` and start every node with --secret-file FILE, or \
                 bind these ports to 127.0.0.1 with --admin-listen and --peer-listen"
            }
            Self::Rejected(_) => "start the node without --secure and --secret-file",
        }
    }
}

fn what_supports(level: FeatureLevel) -> &'static str {
    if level == FeatureLevel::TEST {
        "dohle.test.feature.level.enable=true"
    } else {
        "a release that supports that level"
    }
}
