//! The data that a broker registers with, and the callbacks that persist its broker epoch.

use std::io;
use std::sync::Arc;

use crate::base::ids::{BrokerEpoch, DirectoryId};
use crate::metadata::nodes::Registration;

/// The information that a broker needs to register with the controller.
#[derive(Clone)]
pub struct JoinInfo {
    pub registration: Registration,
    /// The broker epoch of the previous process, as stored on disk.
    pub previous_epoch: Option<BrokerEpoch>,
    /// Persists the new broker epoch. Called before anything is written in that epoch.
    pub save_epoch: EpochWriter,
    /// Replaces `save_epoch` if the logs may be torn. The next start recovers them again unless this process stops
    /// cleanly.
    pub save_unrecovered: EpochWriter,
    /// Records that this process's writes are unreliable, so that the next start recovers as after a machine crash.
    pub mark_untrusted: EpochWriter,
}

impl JoinInfo {
    /// Adds directory ids to the registration. If one is missing at the next start, all of this node's replicas are
    /// suspect.
    pub(crate) fn with_directories(mut self, ids: impl Iterator<Item = DirectoryId>) -> Self {
        let known = &mut self.registration.directories;
        for id in ids {
            if !known.contains(&id) {
                known.push(id);
            }
        }
        self
    }
}

/// A callback that persists a broker epoch. It blocks on disk I/O.
pub type EpochWriter = Arc<dyn Fn(BrokerEpoch) -> io::Result<()> + Send + Sync>;
