//! Which folder holds the node's identity and the cluster's metadata, where no setting names it.
//!
//! Both lie in the first log dir, so that a node is kept by keeping its `log.dirs`. Nodes that began when they lay
//! apart from it go on where they are.

use std::path::{Path, PathBuf};

use tracing::warn;

use super::error::StartError;
use super::identity::Identity;
use crate::base::World;
use crate::config::{NodeConfig, Seeds};
use crate::log::LogDir;

/// The configuration with the data directory that counts.
pub(super) fn settle(world: &World, config: &NodeConfig) -> Result<NodeConfig, StartError> {
    let has_identity = |data_dir: &Path| {
        let failed = |cause| StartError::DataDirectory { path: data_dir.to_owned(), cause };
        Identity::exists(&*world.disk, data_dir).map_err(failed)
    };
    if has_identity(&config.data_dir)? {
        return Ok(config.clone());
    }
    if let Some(former) = &config.former_data_dir
        && has_identity(former)?
    {
        warn!(
            event = "node.metadata_apart",
            data_dir = %former.display(),
            log_dir = %config.data_dir.display(),
            "this node's identity and metadata lie apart from its data: keep both folders, and name the first by \
             --data-dir; or stop the node and move node.toml, session.toml, log_dirs.toml, hard_state and metadata to \
             the log dir"
        );
        return Ok(config.with_data_dir(former));
    }
    // The default data directory is the first log dir, so it changes when a disk is added at the front of `log.dirs`.
    if let Some(found) = config.log_dirs.iter().find(|path| has_identity(path).unwrap_or(false)) {
        return Err(StartError::DataDirectoryElsewhere { configured: config.data_dir.clone(), found: found.clone() });
    }
    refuse_foreign_log_dirs(world, config)?;
    // A node that has lost `node.toml` can use its log dirs only under its former id.
    let former_id = |path: &PathBuf| Some(LogDir::at(world.disk.clone(), path).meta().ok()??.node);
    Ok(NodeConfig { node_id: config.node_id.or_else(|| config.log_dirs.iter().find_map(former_id)), ..config.clone() })
}

/// A node that founds a cluster can own no partitions yet. To find that out when it opens its log dirs is too late: the
/// cluster would be there.
fn refuse_foreign_log_dirs(world: &World, config: &NodeConfig) -> Result<(), StartError> {
    if config.seeds != Seeds::Alone {
        return Ok(());
    }
    for path in &config.log_dirs {
        // What cannot be read is reported by those who open it.
        if let Ok(Some(meta)) = LogDir::at(world.disk.clone(), path).meta() {
            return Err(StartError::ForeignLogDir { path: path.clone(), node: meta.node, cluster: meta.cluster });
        }
    }
    Ok(())
}
