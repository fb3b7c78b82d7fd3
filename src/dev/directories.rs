//! Chooses the data directories of the nodes. They are in a temporary directory, or in the one that `--data-dir` names.

use std::io;
use std::path::{Path, PathBuf};

use crate::base::World;
use crate::cli_core::error::CliError;
use crate::cli_core::temp_dir::TempDir;
use crate::host;

const TEMP_DIR_PREFIX: &str = "dohle-dev-";

/// The name of a node's directory, without the node's id. It is unusual, so that the directory of a real node is never
/// taken for one. That node would contact its cluster.
const NODE_DIR_PREFIX: &str = "dev-node-";

/// The directory that contains those of all nodes. Dropping it deletes it, if it is temporary.
pub(super) struct DataDirs {
    pub(super) root: PathBuf,
    pub(super) node_count: usize,
    _temporary: Option<TempDir>,
}

impl DataDirs {
    /// Takes the values of `--data-dir` and `--nodes`. The nodes create their own directories when they start.
    pub(super) fn open(world: &World, named: Option<&Path>, nodes: Option<u16>) -> Result<Self, CliError> {
        let requested = nodes.map(usize::from);
        let Some(named) = named else {
            let temporary = TempDir::create(world, TEMP_DIR_PREFIX).map_err(|cause| {
                let error = CliError::failed(format!("failed to create a temporary directory: {cause}"));
                error.with_hint("set TMPDIR to a writable directory, or pass --data-dir")
            })?;
            let root = host::absolute(temporary.path());
            return Ok(Self { root, node_count: requested.unwrap_or(1), _temporary: Some(temporary) });
        };

        // With fewer nodes than before, the cluster would lack replicas or wait for its quorum forever.
        let root = host::absolute(named);
        let existing = count_nodes(world, &root)?;
        let node_count = requested.unwrap_or(existing.max(1));
        if existing > 0 && node_count != existing {
            let message = format!("the cluster in {} was created with --nodes {existing}", root.display());
            return Err(CliError::usage(message).with_hint("leave out --nodes, or pass another --data-dir"));
        }
        Ok(Self { root, node_count, _temporary: None })
    }

    pub(super) fn of_node(&self, id: usize) -> PathBuf {
        self.root.join(format!("{NODE_DIR_PREFIX}{id}"))
    }
}

/// Returns how many nodes have a directory in `root`.
fn count_nodes(world: &World, root: &Path) -> Result<usize, CliError> {
    let entries = match world.disk.list(root) {
        Ok(entries) => entries,
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(cause) => return Err(CliError::failed(format!("failed to read {}: {cause}", root.display()))),
    };
    let has_entry = |name: &str| entries.iter().any(|entry| entry.name == Path::new(name));
    if has_entry("node.toml") {
        let error = CliError::usage(format!("{} is the data directory of a single node", root.display()));
        return Err(error.with_hint("pass it to `dohle server`, or pass another --data-dir"));
    }
    let mut count = 0;
    while has_entry(&format!("{NODE_DIR_PREFIX}{}", count + 1)) {
        count += 1;
    }
    Ok(count)
}
