//! Stops a node that has bootstrapped a second cluster next to its former one.
//!
//! This happens when a controller loses its data directory and has no other seed. Clients cannot distinguish the two
//! clusters, so the node must not accept writes. A marker file keeps the node stopped across restarts.

use std::path::{Path, PathBuf};

use tracing::error;

use super::error::StartError;
use crate::base::World;
use crate::quorum::Bootstrap;

const MARKER_FILE: &str = "second-cluster.txt";

/// Fails if an earlier run has stopped because it detected the former cluster.
pub(super) fn check_marker(world: &World, data_dir: &Path) -> Result<(), StartError> {
    match world.disk.read(&data_dir.join(MARKER_FILE)) {
        Ok(None) => Ok(()),
        Ok(Some(text)) => Err(StartError::Failed { reason: String::from_utf8_lossy(&text).trim().to_owned() }),
        Err(cause) => Err(StartError::DataDirectory { path: data_dir.to_owned(), cause }),
    }
}

/// Waits for a call from the former cluster, then writes the marker and stops the node.
pub(super) async fn watch(world: World, bootstrap: Bootstrap, data_dir: PathBuf) {
    let caller = bootstrap.wait_for_older_cluster().await;
    let seed = if caller.is_empty() { "a controller of the former cluster" } else { &caller };
    let marker = data_dir.join(MARKER_FILE);
    let message = format!(
        "this node bootstrapped a new cluster, but nodes of an older cluster still expect their controller at its \
         address. It has probably lost its data directory. To rejoin, move {} away and start the node with --seeds set \
         to {seed}. If it was the only voter, restore its directory and run `dohle quorum recover` on it instead. To \
         keep the new cluster, stop the older nodes and delete {}. See docs/recovery.md",
        data_dir.display(),
        marker.display(),
    );
    if let Err(error) = world.disk.replace(&marker, format!("{message}\n").as_bytes()) {
        error!(event = "bootstrap.marker_failed", %error, "failed to record that this node must stay stopped");
    }
    world.executor.failure().report(message);
    std::future::pending().await
}
