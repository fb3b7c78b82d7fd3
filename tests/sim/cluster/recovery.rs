//! Runs `dohle quorum recover` or `dohle metadata restore` on a stopped node, as an operator would after a disaster.
//!
//! All nodes return with their disks, so no acknowledged record may be lost, even if the metadata is rolled back.

use std::path::Path;
use std::sync::Arc;

use dohle::base::World;
use dohle::base::error::HintedError;
use dohle::base::ids::NodeId;
use dohle::metadata::Image;
use dohle::node::recovery::{PreparedRecovery, RecoveryError};
use dohle::quorum::Backup;

use super::Cluster;
use super::node::{DATA_DIR, NAMES, NodeHost};
use crate::hosts::node_at;

/// A recovery that has yet to run.
#[derive(Clone)]
pub struct Recovery {
    /// The backup to restore, or `None` to use the node's own metadata.
    pub backup: Option<Backup>,
    /// The newest metadata before the recovery.
    pub replaced: Arc<Image>,
}

/// Runs the host's recovery, if it has one.
pub async fn run_pending(cluster: &Cluster, host: &NodeHost, world: &World) {
    let Some(Recovery { backup, replaced }) = host.recovery.lock().expect("lock poisoned").take() else { return };
    let prepared = match &backup {
        Some(backup) => PreparedRecovery::from_backup(world, Path::new(DATA_DIR), backup, None).await,
        None => prepare_from_survivor(host, world).await,
    };
    match prepared.and_then(|recovery| recovery.commit(world)) {
        Ok(()) => cluster.on_recovery(replaced),
        Err(error) => {
            let error = HintedError::from(error);
            cluster.report_violation(format!("the recovery on {} failed: {error}", host.name));
        }
    }
}

/// Prepares a recovery that waits for the other voters instead of giving them up.
async fn prepare_from_survivor(host: &NodeHost, world: &World) -> Result<PreparedRecovery, RecoveryError> {
    let others = (0..NAMES.len()).filter(|index| *index != host.index);
    let mut wait_for: Vec<NodeId> = others.map(node_at).collect();
    loop {
        match PreparedRecovery::from_survivor(world, Path::new(DATA_DIR), &wait_for).await {
            // The node's log can end with a change of the voters. Other brokers are waited for anyway.
            Err(RecoveryError::NotAVoter(node)) => wait_for.retain(|other| *other != node),
            prepared => return prepared,
        }
    }
}
