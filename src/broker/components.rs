//! Gives access to the parts of a broker, each of which has its own type and methods.
//!
//! A part that needs the rest of the broker, for example its metadata, is a handle that borrows the broker and the
//! part's state. Such a handle is only one or two references, so its methods take it by value.

use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;

use super::Broker;
use super::controller_client::ControllerAccess;
use super::coordinators::Coordinators;
use super::peers::Peers;
use super::share::ShareGroups;
use super::storage::Storage;
use super::storage::log_dirs::DiskContents;
use super::storage::relocation_state::MoveError;
use super::transactions::Transactions;
use crate::base::ids::PartitionIndex;
use crate::log::LogError;
use crate::remote::RemoteAccess;

impl Broker {
    pub(crate) fn controller(&self) -> &ControllerAccess {
        &self.0.controller
    }

    /// Returns the access to the store of tiered topics, or `None` if this broker has no `dohle.remote.url`.
    pub fn remote(&self) -> Option<&Arc<RemoteAccess>> {
        self.0.context.remote()
    }

    /// Returns the bytes in the cache of remote records, and its numbers of hits and misses.
    pub(crate) fn remote_cache_usage(&self) -> (u64, u64, u64) {
        self.0.context.cache_usage()
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.0.storage
    }

    /// Queues the move of a replica to the log directory `target`. Request handlers call this, because they may not
    /// read the whole metadata image themselves.
    pub(crate) fn move_replica(
        &self,
        topic: &str,
        index: PartitionIndex,
        target: &Path,
        throttle: Option<NonZeroU64>,
    ) -> Result<(), MoveError> {
        self.storage().move_replica(&self.image(), topic, index, target, throttle)
    }

    /// Lists the data that would be lost with the log directory `path`. Returns `None` if there is no such directory.
    pub(crate) async fn list_disk_contents(&self, path: &Path) -> Option<Result<DiskContents, LogError>> {
        let disk = self.storage().log_dirs.disk_at(path)?;
        Some(self.storage().list_contents(disk, self.image()).await)
    }

    pub(crate) fn peers(&self) -> Peers<'_> {
        Peers::new(self, &self.0.peers)
    }

    pub(crate) fn coordinators(&self) -> Coordinators<'_> {
        Coordinators::new(self, &self.0.coordinators)
    }

    pub(crate) fn transactions(&self) -> Transactions<'_> {
        Transactions::new(self)
    }

    pub(crate) fn share_groups(&self) -> ShareGroups<'_> {
        ShareGroups::new(self, &self.0.share_groups)
    }
}
