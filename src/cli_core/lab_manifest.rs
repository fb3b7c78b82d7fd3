//! The manifest of a running lab, which lets other commands on this machine find the lab's node processes.
//!
//! The lab rewrites `lab.json` in its directory whenever it starts a node. It also supervises the nodes, so a node that
//! exits after SIGTERM is started again.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::base::World;
use crate::base::disk::OpenMode;
use crate::base::error::HintedError;
use crate::host;

/// The name prefix of lab directories. A random number follows it.
pub(crate) const LAB_DIR_PREFIX: &str = "dohle-lab-";

const MANIFEST_FILE: &str = "lab.json";

/// The contents of a running lab's `lab.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LabManifest {
    #[serde(skip)]
    dir: PathBuf,
    /// The process id of the lab itself.
    process: u32,
    pub(crate) nodes: Vec<ManifestNode>,
}

/// The node id, process id and admin address of one lab node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ManifestNode {
    pub(crate) node: i32,
    /// The process that the lab last started for the node, unless it knew that process to have ended.
    pub(crate) process: Option<u32>,
    pub(crate) admin: String,
}

impl ManifestNode {
    pub(crate) fn running_process(&self) -> Option<u32> {
        self.process.filter(|process| host::is_running(*process))
    }
}

impl LabManifest {
    /// Creates the manifest for the lab that runs in this process.
    pub(crate) fn new(dir: &Path, nodes: Vec<ManifestNode>) -> Self {
        Self { dir: dir.to_owned(), process: host::id(), nodes }
    }

    /// Replaces `lab.json` atomically. Skips fsync, which would stall the lab, as the file need not survive a reboot.
    pub(crate) fn write(&self, world: &World) -> io::Result<()> {
        let text = serde_json::to_vec(self).map_err(io::Error::other)?;
        let temp_path = self.dir.join("lab.tmp");
        let file = world.disk.open(&temp_path, OpenMode::Create)?;
        file.set_len(0)?;
        file.write_at(&[IoSlice::new(&text)], 0)?;
        world.disk.rename(&temp_path, &self.dir.join(MANIFEST_FILE))
    }

    /// Finds the running lab that has a node in the address list `admin`, or the only running lab if that is `None`.
    pub(crate) fn find(world: &World, admin: Option<&str>) -> Result<Self, HintedError> {
        let temp_dir = host::temp_dir();
        let entries = world.disk.list(&temp_dir).map_err(|error| format!("{}: {error}", temp_dir.display()))?;
        let is_lab = |name: &Path| name.to_string_lossy().starts_with(LAB_DIR_PREFIX);
        let dirs = entries.into_iter().filter(|entry| is_lab(&entry.name)).map(|entry| temp_dir.join(entry.name));
        // Every user can write to the temporary directory, and a manifest decides where requests and signals go.
        let dirs = dirs.filter(|dir| host::is_owned_by_user(dir));
        let labs = dirs.filter_map(|dir| Self::read(world, &dir).ok());
        let labs = labs.filter(|lab| host::is_running(lab.process));
        let is_listed =
            |node: &ManifestNode| admin.is_some_and(|list| list.split(',').any(|it| it.trim() == node.admin));
        let is_match = |lab: &Self| admin.is_none() || lab.nodes.iter().any(is_listed);
        let mut labs: Vec<Self> = labs.filter(is_match).collect();
        match (labs.pop(), labs.first()) {
            (Some(lab), None) => Ok(lab),
            (Some(_), Some(_)) => {
                let hint = "select one by passing a node's address to --admin";
                Err(HintedError::new("multiple labs are running on this machine").with_hint(hint))
            }
            (None, _) => {
                let hint = "start one with `dohle lab`";
                Err(HintedError::new("no matching lab is running on this machine").with_hint(hint))
            }
        }
    }

    /// Reads the current version of this manifest from disk.
    pub(crate) fn reload(&self, world: &World) -> Result<Self, HintedError> {
        Self::read(world, &self.dir)
    }

    fn read(world: &World, dir: &Path) -> Result<Self, HintedError> {
        let not_running = || format!("the lab in {} is no longer running", dir.display());
        let bytes =
            world.disk.read(&dir.join(MANIFEST_FILE)).map_err(|error| error.to_string())?.ok_or_else(not_running)?;
        let lab: Self = serde_json::from_slice(&bytes).map_err(|error| error.to_string())?;
        Ok(Self { dir: dir.to_owned(), ..lab })
    }
}
