//! Detects whether a log directory or the cluster metadata has been replaced with an older copy.
//!
//! Each log directory records the last broker run that used it, and how far that run had read the metadata log. The
//! directory is outdated if the node knows of a later run. The metadata is outdated if it does not continue from the
//! recorded position (`metadata_feed.rs`).

use std::sync::{MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use tracing::warn;

use super::LogDirs;
use super::dir::Dir;
use crate::base::ids::{BrokerEpoch, ClusterIdentity, MetadataIndex, RecoveryId};
use crate::log::LastShutdown;
use crate::metadata::{Image, StateHash};

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct LastRun {
    /// The cluster's identity, as text. Broker epochs from different clusters cannot be compared.
    cluster: String,
    /// Identifies the last disaster recovery of the metadata. After a newer recovery, `metadata_index` is invalid.
    recovery: u64,
    broker_epoch: i64,
    stopped_cleanly: bool,
    metadata_index: u64,
    metadata_hash: u64,
}

impl LogDirs {
    /// Reads `last-run.json` from each log directory, and returns whether any directory is outdated. `expected` holds
    /// the previous run's broker epoch and clean-shutdown flag.
    pub fn load_last_run(&mut self, cluster: ClusterIdentity, expected: Option<(BrokerEpoch, bool)>) -> bool {
        let origin = ClusterIdentity { recovery: RecoveryId::default(), ..cluster };
        let mut current = LastRun { cluster: origin.to_string(), recovery: cluster.recovery.0, ..LastRun::default() };
        let mut is_outdated = false;
        for dir in self.usable() {
            let found = read(dir).unwrap_or_else(|error| {
                let dir = dir.files.path().display();
                warn!(
                    event = "log_dir.last_run_unreadable",
                    %dir,
                    %error,
                    "ignoring last-run.json because the file could not be read"
                );
                None
            });
            let Some(mut found) = found else { continue };
            // Another cluster has used this log directory since, and may have changed or deleted its replicas.
            if found.cluster != current.cluster {
                found = LastRun::default();
            }
            if Some((BrokerEpoch(found.broker_epoch), found.stopped_cleanly)) < expected {
                let dir = dir.files.path().display();
                warn!(event = "log_dir.outdated", %dir, "a log directory is out of date and may be missing records");
                is_outdated = true;
            }
            if found.recovery == current.recovery && found.metadata_index > current.metadata_index {
                (current.metadata_index, current.metadata_hash) = (found.metadata_index, found.metadata_hash);
            }
        }
        // The directory may have been copied from a running broker, so expect partial writes, as after a power loss.
        if is_outdated && self.last_shutdown == LastShutdown::ProcessCrash {
            self.last_shutdown = LastShutdown::MachineCrash;
        }
        self.last_run = current.into();
        is_outdated
    }

    /// Returns the index and hash of the latest metadata that this broker is known to have applied.
    pub(crate) fn metadata_position(&self) -> Option<(MetadataIndex, StateHash)> {
        let run = self.last_run();
        (run.metadata_index > 0).then(|| (MetadataIndex(run.metadata_index), StateHash(run.metadata_hash)))
    }

    /// Prepares `last-run.json` for the next checkpoint. This broker must already be registered in `image`.
    pub fn record_run(&self, epoch: BrokerEpoch, image: Option<&Image>, stopped_cleanly: bool) {
        let mut current = self.last_run();
        let mut new = LastRun { broker_epoch: epoch.0, ..current.clone() };
        new.stopped_cleanly |= stopped_cleanly;
        if let Some(image) = image {
            (new.metadata_index, new.metadata_hash) = (image.applied().0, image.hash().0);
        }
        if new != *current {
            let text = serde_json::to_string(&new)
                .expect("last-run.json should serialize, as it has only strings, numbers and booleans");
            self.usable().for_each(|dir| dir.set_last_run(text.clone()));
            *current = new;
        }
    }

    fn last_run(&self) -> MutexGuard<'_, LastRun> {
        self.last_run.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read(dir: &Dir) -> Result<Option<LastRun>, Box<dyn std::error::Error>> {
    Ok(dir.files.read_last_run()?.map(|bytes| serde_json::from_slice(&bytes)).transpose()?)
}
