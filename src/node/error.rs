//! Startup errors, with advice for the operator.

use std::io;
use std::path::PathBuf;

use super::identity::IdentityError;
use crate::base::data_format::FormatMismatch;
use crate::base::ids::{ClusterId, ClusterIdentity, NodeId, RecoveryId};
use crate::broker::MissingLogDir;
use crate::controller::Rejection;
use crate::metadata::record::FeatureLevel;
use crate::quorum::QuorumError;
use crate::tls::TlsError;

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "failed to access the data directory {}: {cause}\nhint: check its permissions, or set another --data-dir",
        .path.display()
    )]
    DataDirectory { path: PathBuf, cause: io::Error },
    #[error(
        "the data directory {} is in use by a running node\nhint: stop that node, or set another --data-dir",
        .path.display()
    )]
    InUse { path: PathBuf },
    #[error("failed to bind {port_name} to {address}: {cause}\nhint: set another address with {flag}")]
    Listen { port_name: &'static str, flag: &'static str, address: String, cause: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("failed to open the log directories: {cause}")]
    LogDirs { cause: String },
    #[error(
        "the data directory {} has no node.toml, but the log dir {found} has one\n\
         hint: start the node with --data-dir {found}",
        .configured.display(),
        found = .found.display()
    )]
    DataDirectoryElsewhere { configured: PathBuf, found: PathBuf },
    #[error(transparent)]
    MissingLogDir(#[from] MissingLogDir),
    #[error(
        "the log directory {} belongs to node {node} of cluster {cluster}, but no node.toml was found\nhint: set \
         --data-dir to the directory with that node's node.toml, or use empty log.dirs for a new cluster",
        .path.display()
    )]
    ForeignLogDir { path: PathBuf, node: NodeId, cluster: String },
    #[error(transparent)]
    Format(#[from] FormatMismatch),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(
        "this node has not joined a cluster, and cannot bootstrap one without the controller role\nhint: set --seeds \
         to the peer address of a node in the cluster"
    )]
    NoSeeds,
    #[error("failed to open the metadata store in {}: {cause}", .path.display())]
    Metadata { path: PathBuf, cause: io::Error },
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    #[error("the controller stopped: {reason}")]
    ControllerStopped { reason: String },
    #[error("{reason}")]
    Failed { reason: String },
    #[error(
        "node.toml belongs to cluster {ours}, but the metadata store belongs to cluster {found}\nhint: check whether a \
         directory was copied from another node"
    )]
    ClusterMismatch { ours: ClusterId, found: ClusterId },
    #[error(
        "the data directory {} belongs to cluster {ours}, but the seed {seed} belongs to cluster {theirs}\nhint: to \
         join the seed's cluster, use an empty --data-dir. To stay in cluster {ours}, set --seeds to its nodes",
        .path.display()
    )]
    ForeignSeed { path: PathBuf, ours: ClusterIdentity, seed: String, theirs: Box<ClusterIdentity> },
    #[error(
        "the data directory {} is a copy: node {node} runs at {address} with the same directory id\nhint: use an empty \
         --data-dir for each new node",
        .path.display()
    )]
    CopiedDirectory { path: PathBuf, node: NodeId, address: String },
    #[error(
        "the metadata was recovered twice independently: this node has recovery {ours}, but node {node} has recovery \
         {theirs}\nhint: stop all controllers, run `dohle quorum recover` on the one whose metadata you want to keep, \
         and start that node first. See docs/recovery.md"
    )]
    ConflictingRecovery { ours: RecoveryId, theirs: RecoveryId, node: NodeId },
    #[error(
        "the cluster's feature level {level} is above this node's maximum, and cannot be lowered\nhint: start the \
         node with {}",
        what_supports(*.level)
    )]
    FeatureLevelTooHigh { level: FeatureLevel },
    #[error(
        "the data directory belongs to a controller, but this node lacks the controller role\nhint: add controller to \
         --roles"
    )]
    MissingControllerRole,
    #[error(transparent)]
    Security(#[from] SecurityError),
}

/// The reason why a node cannot run as securely as its settings or its cluster require.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error(
        "this node needs the cluster's secret, but {} does not exist\nhint: copy the secret file from another node, \
         and name it with --secret-file. If no copy is left, run `dohle secret create` and give that file to all \
         nodes; clients must then trust its new CA",
        .path.display()
    )]
    MissingSecret { path: PathBuf },
    #[error(
        "failed to load the secret file {}: {cause}\nhint: check its permissions, or copy it again from another node",
        .path.display()
    )]
    InvalidSecret { path: PathBuf, cause: io::Error },
    #[error(
        "this node belongs to an open cluster, and locking it now would shut out the other nodes and their \
         clients\nhint: start the node without --secure and --secret-file, then run `dohle cluster secure`"
    )]
    OpenCluster,
    #[error(
        "this node has users or ACLs, which anyone could have created while it was open\nhint: start the node without \
         --secure and --secret-file, then run `dohle cluster secure`, which lists them"
    )]
    UnverifiedAccess,
    #[error(
        "an authorizer is configured, but anyone on the network could bypass it through {ports}\nhint: create a secret \
         with `dohle secret create FILE` and start every node with --secret-file FILE, or bind these ports to \
         127.0.0.1 with --admin-listen and --peer-listen"
    )]
    ExposedPorts { ports: String },
    #[error("failed to lock the cluster: {0}\nhint: start the node without --secure and --secret-file")]
    Rejected(Rejection),
}

fn what_supports(level: FeatureLevel) -> &'static str {
    if level == FeatureLevel::TEST {
        "dohle.test.feature.level.enable=true"
    } else {
        "a release that supports that level"
    }
}
