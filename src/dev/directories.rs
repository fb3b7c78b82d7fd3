//! Chooses the data directories of the nodes. They are in a temporary directory, or in the one that `--data-dir` names.

use std::io;
use std::path::{Path, PathBuf};

use super::arguments::MAX_NODES;
use crate::base::World;
use crate::cli_core::error::CliError;
use crate::cli_core::temp_dir::TempDir;
use crate::host;

const TEMP_DIR_PREFIX: &str = "dohle-dev-";

/// The name of a node's directory, without the node's id. It is unusual, so that the directory of a real node is never
/// taken for one. That node would contact its cluster.
const NODE_DIR_PREFIX: &str = "dev-node-";

/// The name of the directory that is the nodes' object store.
const STORE_DIR: &str = "dev-remote";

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

        let root = host::absolute(named);
        check_not_owned_by_node(world, &root)?;

        // With fewer nodes than before, the cluster would lack replicas or wait for its quorum forever.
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

    /// Returns the directory of the object store, and creates it if `is_wanted`. An existing one is always used,
    /// because it may hold the only copy of some records.
    pub(super) fn open_store(&self, world: &World, is_wanted: bool) -> Result<Option<PathBuf>, CliError> {
        let dir = self.root.join(STORE_DIR);
        if is_wanted {
            let created = world.disk.create_dir(&dir);
            created.map_err(|cause| CliError::failed(format!("failed to create {}: {cause}", dir.display())))?;
        }
        Ok(world.disk.list(&dir).is_ok().then_some(dir))
    }
}

/// Fails if `root` is a directory that a node of Dohle or Kafka uses.
fn check_not_owned_by_node(world: &World, root: &Path) -> Result<(), CliError> {
    let has_file = |dir: &Path, name: &str| matches!(world.disk.read(&dir.join(name)), Ok(Some(_)));
    if has_file(root, "node.toml") {
        let error = CliError::usage(format!("{} is the data directory of a single node", root.display()));
        return Err(error.with_hint("pass it to `dohle server`, or pass another --data-dir"));
    }

    // A name such as `dev-node-1` is also that of a partition, and the broker owns the space on that disk.
    if let Some(log_dir) = root.ancestors().find(|dir| has_file(dir, "meta.properties")) {
        let error = CliError::usage(format!("{} is the log directory of a broker", log_dir.display()));
        return Err(error.with_hint("pass a --data-dir that is outside it"));
    }
    Ok(())
}

/// Returns the size of the cluster in `root`, or 0 if there is none.
///
/// The size is the highest id that has a directory. A node that has lost its directory then rejoins the others, instead
/// of starting a new cluster next to them.
fn count_nodes(world: &World, root: &Path) -> Result<usize, CliError> {
    let entries = match world.disk.list(root) {
        Ok(entries) => entries,
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(cause) => return Err(CliError::failed(format!("failed to read {}: {cause}", root.display()))),
    };
    let has_entry = |name: &str| entries.iter().any(|entry| entry.name == Path::new(name));
    let highest = (1..=MAX_NODES).rfind(|id| has_entry(&format!("{NODE_DIR_PREFIX}{id}")));
    Ok(highest.map_or(0, usize::from))
}
