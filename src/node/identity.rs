//! Who a node is: `<data-dir>/node.toml` says to which node and cluster the directory belongs.
//!
//! ```text
//!   empty      EMPTY      belongs to no cluster, but its seeds may know its id already; so does one without the file
//!   founding   FOUNDING   has promised to follow a plan; the cluster may not exist yet
//!   formatted  FORMATTED  belongs to its cluster for good
//! ```
//!
//! Invariants: the file is replaced whole; a directory never changes its cluster or its node, nor its own id while
//! other nodes may count on it.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::base::disk::Disk;
use crate::base::ids::{BootstrapId, ClusterId, ClusterIdentity, DirectoryId, NodeId, RecoveryId};
use crate::quorum::{HARD_STATE_FILE, Member, Roster};

const FILE: &str = "node.toml";
/// The folder of the metadata store, beside it.
const METADATA_FOLDER: &str = "metadata";
/// The prefix of the directory that holds the metadata store and the hard state after a recovery.
const RECOVERY_PREFIX: &str = "recovery.";
const FORMAT_VERSION: u32 = 1;

/// Where in its life a directory is, once it has one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    Founding,
    Formatted,
}

/// What `node.toml` says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub stage: Stage,
    pub node: NodeId,
    pub directory: DirectoryId,
    /// The cluster, and its controllers as this node last knew them.
    pub roster: Roster,
}

/// What `node.toml` says in an empty directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Blank {
    format_version: u32,
    state: Unused,
    directory_id: String,
    /// Who may have been told the id. Other seeds are told another one: in two clusters, it would be one voter.
    seeds: Vec<String>,
}

/// The one state that it may be in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Unused {
    Empty,
}

/// Why `node.toml` is not valid.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{} cannot be read or written: {cause}", .path.display())]
    Disk { path: PathBuf, cause: io::Error },
    #[error(
        "{} does not say who this node is: {why}; restore it from a copy, or start with an empty directory",
        .path.display()
    )]
    Garbled { path: PathBuf, why: String },
    #[error(
        "{} belongs to node {stored} of cluster {cluster}, not to node {asked}: leave out --node-id, or choose another \
         --data-dir",
        .path.display()
    )]
    OtherNode { path: PathBuf, stored: NodeId, asked: NodeId, cluster: ClusterId },
    #[error(
        "{} is gone, but other files of its node are still beside it: restore it from a copy, or start with an empty \
         directory",
        .path.display()
    )]
    Lost { path: PathBuf },
}

/// The file's form.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Passport {
    format_version: u32,
    state: Stage,
    cluster_id: String,
    /// Absent in clusters that were bootstrapped below feature level 3, so that older releases can read the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bootstrap_id: Option<String>,
    /// Absent unless the metadata has been recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recovery_id: Option<u64>,
    node_id: i32,
    directory_id: String,
    #[serde(default)]
    controllers: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    node_id: i32,
    directory_id: String,
    address: String,
}

/// The id of a directory that belongs to no cluster, durable before any other node is told it: a founder counts on a
/// directory by its id, also when its node dies and comes back meanwhile.
pub fn of_empty_directory(
    disk: &dyn Disk,
    data_dir: &Path,
    seeds: &[String],
    draw: impl FnOnce() -> DirectoryId,
) -> io::Result<DirectoryId> {
    let path = data_dir.join(FILE);
    let known = disk.read(&path)?.and_then(|bytes| Blank::parse(&bytes)).filter(|blank| blank.seeds == seeds);
    if let Some(directory) = known.and_then(|blank| blank.directory_id.parse().ok()) {
        return Ok(directory);
    }
    let (directory, seeds) = (draw(), seeds.to_vec());
    let directory_id = directory.to_string();
    let blank = Blank { format_version: FORMAT_VERSION, state: Unused::Empty, directory_id, seeds };
    disk.replace(&path, toml::to_string(&blank).map_err(io::Error::other)?.as_bytes())?;
    Ok(directory)
}

impl Blank {
    fn parse(bytes: &[u8]) -> Option<Self> {
        toml::from_str(std::str::from_utf8(bytes).ok()?).ok()
    }
}

impl Identity {
    /// Whether a data directory has a `node.toml`, whatever it says.
    pub fn exists(disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
        Ok(disk.read(&data_dir.join(FILE))?.is_some())
    }

    /// Reads the `node.toml` of a data directory; none in an empty one. `asked`: who the node is told to be.
    pub fn read(disk: &dyn Disk, data_dir: &Path, asked: Option<NodeId>) -> Result<Option<Self>, IdentityError> {
        let path = data_dir.join(FILE);
        let failed = |cause| IdentityError::Disk { path: path.clone(), cause };
        let written = disk.read(&path).map_err(failed)?;
        let Some(bytes) = written.filter(|bytes| Blank::parse(bytes).is_none()) else {
            let entries = disk.list(data_dir).map_err(failed)?;
            let is_of_node =
                |name: &str| [METADATA_FOLDER, HARD_STATE_FILE].contains(&name) || name.starts_with(RECOVERY_PREFIX);
            let orphaned = entries.iter().filter_map(|entry| entry.name.to_str()).any(is_of_node);
            return if orphaned { Err(IdentityError::Lost { path }) } else { Ok(None) };
        };
        let identity = Self::parse(&bytes).map_err(|why| IdentityError::Garbled { path: path.clone(), why })?;
        match asked.filter(|asked| *asked != identity.node) {
            Some(asked) => Err(IdentityError::OtherNode {
                path,
                stored: identity.node,
                asked,
                cluster: identity.roster.cluster.id,
            }),
            None => Ok(Some(identity)),
        }
    }

    /// Replaces `node.toml`, whatever it said before.
    pub fn write(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        disk.replace(&data_dir.join(FILE), self.text()?.as_bytes())
    }

    /// Returns the directory of the metadata store. Each recovery has its own, so replacing `node.toml` switches
    /// stores atomically and leaves the former one intact.
    pub fn store_path(&self, data_dir: &Path) -> PathBuf {
        match self.roster.cluster.recovery {
            id if id.has_happened() => data_dir.join(format!("{RECOVERY_PREFIX}{id}")).join(METADATA_FOLDER),
            _ => data_dir.join(METADATA_FOLDER),
        }
    }

    /// Returns whether the metadata store exists.
    pub fn has_store(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
        match disk.list(&self.store_path(data_dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            listed => listed.map(|_| true),
        }
    }

    /// Creates the directory of the metadata store durably, and returns it.
    pub fn create_store_directory(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<PathBuf> {
        let path = self.store_path(data_dir);
        if self.roster.cluster.recovery.has_happened() {
            disk.create_folder(&path)?;
            path.ancestors().skip(1).take(2).try_for_each(|parent| disk.sync_folder(parent))?;
        }
        Ok(path)
    }

    /// Whether this directory holds a voter of the quorum.
    pub fn is_controller(&self) -> bool {
        self.roster.in_directory(self.directory).is_some()
    }

    /// Whether this node has a vote in the quorum, but on another disk.
    pub fn has_lost_its_vote(&self) -> bool {
        !self.is_controller() && self.roster.controllers.iter().any(|member| member.node == self.node)
    }

    fn text(&self) -> io::Result<String> {
        let entry = |member: &Member| Entry {
            node_id: member.node.0,
            directory_id: member.directory.to_string(),
            address: member.address.clone(),
        };
        let ClusterIdentity { id, bootstrap, recovery } = self.roster.cluster;
        let passport = Passport {
            format_version: FORMAT_VERSION,
            state: self.stage,
            cluster_id: id.to_string(),
            bootstrap_id: (!bootstrap.0.is_zero()).then(|| bootstrap.to_string()),
            recovery_id: recovery.has_happened().then_some(recovery.0),
            node_id: self.node.0,
            directory_id: self.directory.to_string(),
            controllers: self.roster.controllers.iter().map(entry).collect(),
        };
        let text = toml::to_string(&passport).map_err(io::Error::other)?;
        Ok(format!(
            "# Written by dohle. Without this file the directory belongs to nobody: keep it with the data.\n{text}"
        ))
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
        let passport: Passport = toml::from_str(text).map_err(|error| error.to_string())?;
        if passport.format_version != FORMAT_VERSION {
            return Err(format!(
                "its format {} is not the one this program knows, {FORMAT_VERSION}",
                passport.format_version
            ));
        }
        let directory = |text: &str| text.parse::<DirectoryId>().map_err(|error| error.to_string());
        let member = |entry: Entry| {
            let directory = directory(&entry.directory_id)?;
            Ok(Member { node: NodeId(entry.node_id), directory, address: entry.address })
        };
        let id = passport.cluster_id.parse::<ClusterId>().map_err(|error| error.to_string())?;
        let bootstrap = passport.bootstrap_id.map(|text| text.parse::<BootstrapId>()).transpose();
        let bootstrap = bootstrap.map_err(|error| error.to_string())?.unwrap_or_default();
        let roster = Roster {
            cluster: ClusterIdentity { id, bootstrap, recovery: RecoveryId(passport.recovery_id.unwrap_or(0)) },
            controllers: passport.controllers.into_iter().map(member).collect::<Result<_, String>>()?,
        };
        let directory = directory(&passport.directory_id)?;
        Ok(Self { stage: passport.state, node: NodeId(passport.node_id), directory, roster })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    fn identity() -> Identity {
        let member = |node, byte| Member {
            node: NodeId(node),
            directory: DirectoryId(Uuid([byte; 16])),
            address: format!("n{node}:9093"),
        };
        Identity {
            stage: Stage::Founding,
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
    fn a_passport_is_read_as_it_was_written() {
        let text = identity().text().unwrap();
        assert_eq!(Identity::parse(text.as_bytes()), Ok(identity()));
        assert!(identity().is_controller());
    }

    #[test]
    fn a_passport_of_another_time_or_hand_is_refused() {
        let text = identity().text().unwrap();
        let later = text.replace("format_version = 1", "format_version = 2");
        assert!(Identity::parse(later.as_bytes()).unwrap_err().contains("format 2"));
        for damaged in [text.replace("founding", "lost"), text.replace("cluster_id", "cluster"), String::new()] {
            assert!(Identity::parse(damaged.as_bytes()).is_err(), "{damaged}");
        }
    }
}
