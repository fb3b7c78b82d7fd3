//! Reads and writes `<data-dir>/node.toml`, which records the node and cluster that own the data directory.
//!
//! ```text
//!   empty      in no cluster yet (as without the file), but the seeds may already know the directory id
//!   founding   committed to a bootstrap plan; the cluster may not exist yet
//!   formatted  permanently part of its cluster
//! ```
//!
//! The file is replaced atomically. A directory never changes its cluster or node id, and keeps its directory id while
//! other nodes may depend on it.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::error::StartError;
use crate::base::World;
use crate::base::data_format::{DATA_FORMAT, FormatMismatch, check_format};
use crate::base::disk::Disk;
use crate::base::error::HintedError;
use crate::base::ids::{BootstrapId, ClusterId, ClusterIdentity, DirectoryId, NodeId, RecoveryId};
use crate::config::{NodeConfig, SeedConfig};
use crate::log::{LogDir, LogError};
use crate::quorum::{HARD_STATE_FILE, Member, Roster};

const FILE: &str = "node.toml";
/// The subdirectory of the data directory that holds the metadata store.
const METADATA_DIR: &str = "metadata";
/// The name prefix of the directories that disaster recovery creates to hold the rebuilt metadata and Raft state.
const RECOVERY_PREFIX: &str = "recovery.";

/// The lifecycle stage of a data directory that has been assigned to a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DirectoryStage {
    Founding,
    Formatted,
}

/// The identity of a node, as stored in `node.toml`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeIdentity {
    pub stage: DirectoryStage,
    pub node: NodeId,
    pub directory: DirectoryId,
    /// The cluster, and its controllers as this node last knew them.
    pub roster: Roster,
}

/// The format of `node.toml` in a data directory that has not joined a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EmptyNodeFile {
    format_version: u32,
    state: EmptyState,
    directory_id: String,
    /// The seed nodes that were configured when `directory_id` was generated. They may have registered that id as a
    /// voter. If the seeds change, a new id is generated, so that two clusters never list the same voter.
    seeds: Vec<String>,
}

/// The value of the `state` field in `node.toml` until the node joins a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum EmptyState {
    Empty,
}

/// An error from reading or validating `node.toml`.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("failed to read or write {}: {cause}", .path.display())]
    Disk { path: PathBuf, cause: io::Error },
    #[error("failed to parse {}: {reason}", .path.display())]
    Corrupt { path: PathBuf, reason: String },
    #[error("{} belongs to node {stored} of cluster {cluster}, not to node {requested}", .path.display())]
    NodeIdMismatch { path: PathBuf, stored: NodeId, requested: NodeId, cluster: ClusterId },
    #[error("{} is missing, but the data directory still contains metadata", .path.display())]
    Missing { path: PathBuf },
}

impl IdentityError {
    /// Returns what the operator can do about the error.
    pub fn hint(&self) -> Option<&'static str> {
        let hint = match self {
            Self::Corrupt { .. } => "restore the file from a copy, or start with an empty data directory",
            Self::NodeIdMismatch { .. } => "omit --node-id, or choose another --data-dir",
            Self::Missing { .. } => "restore the file from a copy, or start with an empty data directory",
            Self::Disk { .. } => return None,
        };
        Some(hint)
    }
}

/// The format of `node.toml` in a data directory that belongs to a cluster.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeFile {
    format_version: u32,
    state: DirectoryStage,
    cluster_id: String,
    bootstrap_id: String,
    /// This field is present only after a disaster recovery of the metadata.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recovery_id: Option<u64>,
    node_id: i32,
    directory_id: String,
    #[serde(default)]
    controllers: Vec<ControllerEntry>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ControllerEntry {
    node_id: i32,
    directory_id: String,
    address: String,
}

/// The only field of `node.toml` that every data format has.
#[derive(Deserialize)]
struct FormatField {
    format_version: u32,
}

/// Fails if one of `directories` holds a node's identity or its logs in another data format. This only reads, so call
/// it before anything is locked or written.
///
/// Each directory is checked for both, because the data directory may be a log directory too. An unreadable or damaged
/// file passes here, and is reported by the code that needs its content.
pub(super) fn check_data_formats<'a>(
    world: &World,
    directories: impl IntoIterator<Item = &'a Path>,
) -> Result<(), FormatMismatch> {
    for path in directories {
        if let Ok(Some(bytes)) = world.disk.read(&path.join(FILE))
            && let Ok(FormatField { format_version }) = toml::from_slice(&bytes)
        {
            check_format(format_args!("the data directory {}", path.display()), format_version)?;
        }
        if let Err(LogError::Format(mismatch)) = LogDir::new(world.disk.clone(), path).read_meta() {
            return Err(mismatch);
        }
    }
    Ok(())
}

/// Returns the id of an unformatted data directory, generating and persisting one if needed. The id must survive a
/// restart, because other initial voters refer to the directory by it.
pub(crate) fn load_or_create_directory_id(
    disk: &dyn Disk,
    data_dir: &Path,
    seeds: &[String],
    generate_id: impl FnOnce() -> DirectoryId,
) -> io::Result<DirectoryId> {
    let path = data_dir.join(FILE);
    let known = disk.read(&path)?.and_then(|bytes| EmptyNodeFile::parse(&bytes)).filter(|file| file.seeds == seeds);
    if let Some(directory) = known.and_then(|file| file.directory_id.parse().ok()) {
        return Ok(directory);
    }
    let directory = generate_id();
    let seeds = seeds.to_vec();
    let directory_id = directory.to_string();
    let file = EmptyNodeFile { format_version: DATA_FORMAT, state: EmptyState::Empty, directory_id, seeds };
    disk.replace(&path, toml::to_string(&file).map_err(io::Error::other)?.as_bytes())?;
    Ok(directory)
}

impl EmptyNodeFile {
    fn parse(bytes: &[u8]) -> Option<Self> {
        toml::from_str(std::str::from_utf8(bytes).ok()?).ok()
    }
}

impl NodeIdentity {
    /// Returns whether `data_dir` contains a `node.toml`, without validating it.
    pub(crate) fn exists(disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
        Ok(disk.read(&data_dir.join(FILE))?.is_some())
    }

    /// Reads `node.toml`, or returns `None` if the node has not joined a cluster. The node id must match `requested`.
    pub fn read(disk: &dyn Disk, data_dir: &Path, requested: Option<NodeId>) -> Result<Option<Self>, IdentityError> {
        let path = data_dir.join(FILE);
        let failed = |cause| IdentityError::Disk { path: path.clone(), cause };
        let written = disk.read(&path).map_err(failed)?;
        let Some(bytes) = written.filter(|bytes| EmptyNodeFile::parse(bytes).is_none()) else {
            // A directory without an identity is new only if it has no Raft state either. Otherwise the node would join
            // or bootstrap a cluster with the votes and metadata of its former one.
            let entries = disk.list(data_dir).map_err(failed)?;
            let is_node_file =
                |name: &str| [METADATA_DIR, HARD_STATE_FILE].contains(&name) || name.starts_with(RECOVERY_PREFIX);
            let orphaned = entries.iter().filter_map(|entry| entry.name.to_str()).any(is_node_file);
            return if orphaned { Err(IdentityError::Missing { path }) } else { Ok(None) };
        };

        // The cluster knows this directory's replicas and votes under the stored id, so the configuration cannot change
        // that id.
        let corrupt = |error: HintedError| IdentityError::Corrupt { path: path.clone(), reason: error.message };
        let identity = Self::parse(&bytes).map_err(corrupt)?;
        match requested.filter(|requested| *requested != identity.node) {
            Some(requested) => Err(IdentityError::NodeIdMismatch {
                path,
                stored: identity.node,
                requested,
                cluster: identity.roster.cluster.id,
            }),
            None => Ok(Some(identity)),
        }
    }

    /// Atomically replaces `node.toml` with this identity.
    pub fn write(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        disk.replace(&data_dir.join(FILE), self.to_toml()?.as_bytes())
    }

    /// Returns the directory of the metadata store. Each disaster recovery creates a new directory, so replacing
    /// `node.toml` switches stores atomically and leaves the old store intact.
    pub(crate) fn store_path(&self, data_dir: &Path) -> PathBuf {
        match self.roster.cluster.recovery {
            id if id.has_happened() => data_dir.join(format!("{RECOVERY_PREFIX}{id}")).join(METADATA_DIR),
            _ => data_dir.join(METADATA_DIR),
        }
    }

    /// Returns whether the metadata store exists.
    pub(crate) fn has_store(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
        match disk.list(&self.store_path(data_dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            listed => listed.map(|_| true),
        }
    }

    /// Creates the directory of the metadata store durably, and returns it.
    pub(crate) fn create_store_directory(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<PathBuf> {
        let path = self.store_path(data_dir);
        if self.roster.cluster.recovery.has_happened() {
            // Both the store's directory and its parent are new, so sync the entry of each. Otherwise `node.toml` could
            // name a store that a power loss has removed.
            disk.create_dir(&path)?;
            path.ancestors().skip(1).take(2).try_for_each(|parent| disk.sync_dir(parent))?;
        }
        Ok(path)
    }

    /// Returns whether this data directory belongs to a voter in the quorum.
    pub(crate) fn is_controller(&self) -> bool {
        self.roster.by_directory(self.directory).is_some()
    }

    /// Returns whether the quorum lists a voter with this node's id but a different data directory.
    pub(crate) fn has_lost_vote(&self) -> bool {
        !self.is_controller() && self.roster.controllers.iter().any(|member| member.node == self.node)
    }

    fn to_toml(&self) -> io::Result<String> {
        let entry = |member: &Member| ControllerEntry {
            node_id: member.node.0,
            directory_id: member.directory.to_string(),
            address: member.address.clone(),
        };
        let ClusterIdentity { id, bootstrap, recovery } = self.roster.cluster;
        let file = NodeFile {
            format_version: DATA_FORMAT,
            state: self.stage,
            cluster_id: id.to_string(),
            bootstrap_id: bootstrap.to_string(),
            recovery_id: recovery.has_happened().then_some(recovery.0),
            node_id: self.node.0,
            directory_id: self.directory.to_string(),
            controllers: self.roster.controllers.iter().map(entry).collect(),
        };
        let text = toml::to_string(&file).map_err(io::Error::other)?;
        Ok(format!("# Written by dohle. This file holds the node's identity, so keep it with the data.\n{text}"))
    }

    fn parse(bytes: &[u8]) -> Result<Self, HintedError> {
        let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
        let file: NodeFile = toml::from_str(text).map_err(|error| error.to_string())?;
        if file.format_version != DATA_FORMAT {
            let found = file.format_version;
            return Err(HintedError::new(format!("format version {found} is unsupported, expected {DATA_FORMAT}")));
        }
        let directory = |text: &str| text.parse::<DirectoryId>().map_err(|error| error.to_string());
        let member = |entry: ControllerEntry| {
            let directory = directory(&entry.directory_id)?;
            Ok(Member { node: NodeId(entry.node_id), directory, address: entry.address })
        };
        let id = file.cluster_id.parse::<ClusterId>().map_err(|error| error.to_string())?;
        let bootstrap = file.bootstrap_id.parse::<BootstrapId>().map_err(|error| error.to_string())?;
        let roster = Roster {
            cluster: ClusterIdentity { id, bootstrap, recovery: RecoveryId(file.recovery_id.unwrap_or(0)) },
            controllers: file.controllers.into_iter().map(member).collect::<Result<_, HintedError>>()?,
        };
        let directory = directory(&file.directory_id)?;
        Ok(Self { stage: file.state, node: NodeId(file.node_id), directory, roster })
    }
}

/// Returns a copy of `config` with the node id that the node will actually use. Fails if the data directory has no
/// identity although the log directories show that the node had one.
pub(super) fn resolve_node_id(world: &World, config: &NodeConfig) -> Result<NodeConfig, StartError> {
    let has_identity = |data_dir: &Path| {
        let failed = |cause| StartError::DataDirectory { path: data_dir.to_owned(), cause };
        NodeIdentity::exists(&*world.disk, data_dir).map_err(failed)
    };
    if has_identity(&config.data_dir)? {
        return Ok(config.clone());
    }
    // The default data directory is the first log dir, so it changes when a disk is added at the front of `log.dirs`.
    if let Some(found) = config.log_dirs.iter().find(|path| has_identity(path).unwrap_or(false)) {
        return Err(StartError::DataDirectoryElsewhere { configured: config.data_dir.clone(), found: found.clone() });
    }
    reject_foreign_log_dirs(world, config)?;
    // A node that has lost `node.toml` can use its log dirs only under its former id.
    let former_id = |path: &PathBuf| Some(LogDir::new(world.disk.clone(), path).read_meta().ok()??.node);
    Ok(NodeConfig { node_id: config.node_id.or_else(|| config.log_dirs.iter().find_map(former_id)), ..config.clone() })
}

/// Fails if no seed nodes are configured but a log directory already belongs to a cluster. Call this early: without
/// seeds, the node would create a new cluster before it opened its logs and noticed the conflict.
fn reject_foreign_log_dirs(world: &World, config: &NodeConfig) -> Result<(), StartError> {
    if config.seeds != SeedConfig::Alone {
        return Ok(());
    }
    for path in &config.log_dirs {
        // Read errors are reported later, when the broker opens the log directory.
        if let Ok(Some(meta)) = LogDir::new(world.disk.clone(), path).read_meta() {
            return Err(StartError::ForeignLogDir { path: path.clone(), node: meta.node, cluster: meta.cluster });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    fn identity() -> NodeIdentity {
        let member = |node, byte| Member {
            node: NodeId(node),
            directory: DirectoryId(Uuid([byte; 16])),
            address: format!("n{node}:9093"),
        };
        NodeIdentity {
            stage: DirectoryStage::Founding,
            node: NodeId(2),
            directory: DirectoryId(Uuid([2; 16])),
            roster: Roster {
                cluster: ClusterIdentity {
                    id: ClusterId(Uuid([7; 16])),
                    bootstrap: BootstrapId(Uuid([8; 16])),
                    recovery: RecoveryId(9 << 32),
                },
                controllers: vec![member(1, 1), member(2, 2)],
            },
        }
    }

    #[test]
    fn node_file_round_trips() {
        let text = identity().to_toml().unwrap();
        assert_eq!(NodeIdentity::parse(text.as_bytes()), Ok(identity()));
        assert!(identity().is_controller());
    }

    #[test]
    fn newer_or_corrupt_node_file_is_rejected() {
        let text = identity().to_toml().unwrap();
        let later = text.replace(&format!("format_version = {DATA_FORMAT}"), "format_version = 99");
        assert!(NodeIdentity::parse(later.as_bytes()).unwrap_err().message.contains("format version 99"));
        for damaged in [text.replace("founding", "lost"), text.replace("cluster_id", "cluster"), String::new()] {
            assert!(NodeIdentity::parse(damaged.as_bytes()).is_err(), "{damaged}");
        }
    }
}
