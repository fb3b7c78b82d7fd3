//! Resolves the data directory, which holds the node's identity and the cluster metadata.
//!
//! The default is the first log directory, so that preserving `log.dirs` preserves the whole node. A node that was
//! created with the former, separate default keeps using that directory.

use std::path::{Path, PathBuf};

use tracing::warn;

use super::error::StartError;
use super::identity::NodeIdentity;
use crate::base::World;
use crate::config::{NodeConfig, Seeds};
use crate::log::LogDir;

/// Returns the configuration with the effective data directory and node id.
pub(super) fn resolve(world: &World, config: &NodeConfig) -> Result<NodeConfig, StartError> {
    let has_identity = |data_dir: &Path| {
        let failed = |cause| StartError::DataDirectory { path: data_dir.to_owned(), cause };
        NodeIdentity::exists(&*world.disk, data_dir).map_err(failed)
    };
    if has_identity(&config.data_dir)? {
        return Ok(config.clone());
    }
    if let Some(former) = &config.legacy_data_dir
        && has_identity(former)?
    {
        warn!(
            event = "node.legacy_data_dir_used",
            data_dir = %former.display(),
            log_dir = %config.data_dir.display(),
            "the node's identity and metadata are stored outside its log directory. Keep both directories and set \
             --data-dir, or stop the node and move node.toml, session.toml, log_dirs.toml, hard_state and metadata to \
             the log directory"
        );
        return Ok(config.with_data_dir(former));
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

/// Fails if a node without seeds, which would bootstrap a new cluster, has an already formatted log directory. Checking
/// only when the logs are opened would be too late, because the cluster would exist by then.
fn reject_foreign_log_dirs(world: &World, config: &NodeConfig) -> Result<(), StartError> {
    if config.seeds != Seeds::Alone {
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
