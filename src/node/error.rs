//! Why a node does not start: what, where, and what to do about it.

use std::io;
use std::path::PathBuf;

use super::identity::IdentityError;
use crate::base::ids::{ClusterId, ClusterIdentity, NodeId, RecoveryId};
use crate::broker::MissingLogDir;
use crate::metadata::record::FeatureLevel;
use crate::quorum::QuorumError;

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the data directory {} cannot be used: {cause}", .path.display())]
    DataDirectory { path: PathBuf, cause: io::Error },
    #[error(
        "the data directory {} belongs to a node that is running; stop it, or choose another with --data-dir",
        .path.display()
    )]
    InUse { path: PathBuf },
    #[error("{what} cannot listen on {address}: {cause}")]
    Listen { what: &'static str, address: String, cause: io::Error },
    #[error("the log directories cannot be opened: {cause}")]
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
        "{} belongs to node {node} of cluster {cluster}, and nothing says that this node is that one: name the folder \
         with its node.toml by --data-dir, or choose an empty log.dirs for a new cluster",
        .path.display()
    )]
    ForeignLogDir { path: PathBuf, node: NodeId, cluster: String },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("this node has no cluster yet and no way to one: name the peer address of a node of it with --seeds")]
    NoSeeds,
    #[error("the metadata in {} cannot be opened: {cause}", .path.display())]
    Metadata { path: PathBuf, cause: io::Error },
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    #[error("the controller ended: {why}")]
    Ended { why: String },
    #[error("{why}")]
    Failed { why: String },
    #[error(
        "this directory belongs to cluster {ours}, its metadata to {found}: was a folder copied from another node?"
    )]
    OtherCluster { ours: ClusterId, found: ClusterId },
    #[error(
        "{} belongs to cluster {ours}, but the seed {seed} to cluster {theirs}: to join that one, start with an empty \
         directory (--data-dir); to go on in cluster {ours}, name nodes of it with --seeds",
        .path.display()
    )]
    SeedsOfOthers { path: PathBuf, ours: ClusterIdentity, seed: String, theirs: Box<ClusterIdentity> },
    #[error(
        "{} is a copy: node {node} runs at {address} with the same directory. Start another node with an empty \
         directory (--data-dir)",
        .path.display()
    )]
    Copied { path: PathBuf, node: NodeId, address: String },
    #[error(
        "the metadata was recovered twice independently: this node has recovery {ours}, but node {node} has recovery \
         {theirs}. Stop all controllers, run `dohle quorum recover` on the one whose metadata you want to keep, and \
         start that node first. See docs/recovery.md"
    )]
    ConflictingRecovery { ours: RecoveryId, theirs: RecoveryId, node: NodeId },
    #[error("the cluster is at feature level {in_force}, which cannot be taken back: unset dohle.feature.level.max")]
    HeldBelow { in_force: FeatureLevel },
    #[error("this directory holds a controller of its cluster: --roles has to name controller")]
    IsController,
}
