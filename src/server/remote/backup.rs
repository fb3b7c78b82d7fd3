//! Keeps a backup in the store, from which `restore.rs` can rebuild the cluster after all of its disks are lost.
//!
//! The keeper calls [`Backups::advance`] in each round. A backup names the segment lists that were current when it was
//! written, and the keeper deletes nothing that the newest backup names (T9).
//!
//! - `contents.rs` defines what a backup holds, `codec.rs` its format, and `files.rs` its name.
//! - `offsets.rs` decides which group offsets it may hold, and `schemas.rs` reads the schema registry's records.
//! - `earlier_lists.rs` keeps the deleted records that those offsets still need.

pub(super) mod codec;
pub(super) mod contents;
pub(super) mod earlier_lists;
pub(super) mod files;
pub(super) mod local_client;
pub(super) mod offsets;
pub(super) mod schemas;
#[cfg(test)]
pub(super) mod tests;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::debug;

use self::contents::{Backup, Catalog, Cleanup, Protection};
use self::earlier_lists::{OldestLists, SeenLogs, keep_needed, list_oldest};
use self::files::{BACKUPS_PREFIX, BackupFile};
use self::local_client::connect_locally;
use self::offsets::OffsetTracker;
use self::schemas::{Schemas, read_schemas};
use crate::base::clock::WallMillis;
use crate::base::counts::count_of;
use crate::base::error::HintedError;
use crate::broker::Broker;
use crate::metadata::Image;
use crate::metadata::remote::RemoteStore;
use crate::remote::{Bucket, RemoteError};
use crate::server::lazy_reactor::LazyReactor;

/// How long a round waits for the group offsets before it continues with those that it has.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(30);

/// The backups of a cluster, for as long as this broker is its keeper.
#[derive(Default)]
pub(super) struct Backups {
    /// The thread for the rounds, whose work grows with the metadata, and whose Kafka requests are not `Send`.
    reactor: Option<LazyReactor>,
    state: State,
}

/// How recent the newest backup is.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct BackupStatus {
    /// The last time at which a backup was written, or nothing was found to have changed since the newest.
    pub written_at: Option<WallMillis>,
    /// The time at which the groups had the offsets that are in the backup.
    pub offsets_read_at: Option<WallMillis>,
    /// The reason why the last round wrote no backup, or no newer offsets.
    pub held_back_by: Option<String>,
}

/// The state that one round leaves for the next. Clones are cheap.
#[derive(Clone, Default)]
struct State {
    /// The newest backup in the store, if it is readable and this cluster has written it.
    newest: Option<(BackupFile, Arc<Backup>)>,
    offsets: OffsetTracker,
    schemas: Schemas,
    status: BackupStatus,
}

impl Backups {
    /// Writes a backup of `image`, unless nothing has changed. After a success, the newest backup in the store names
    /// the remote logs of `image` or later ones. `seen` has the logs since the last success. The call may be
    /// cancelled.
    pub(super) async fn advance(
        &mut self,
        broker: &Broker,
        bucket: &Bucket,
        image: &Arc<Image>,
        seen: SeenLogs,
    ) -> Result<(), HintedError> {
        let reactor = self.reactor.get_or_insert_with(|| LazyReactor::background(broker.world(), "remote-backup"));
        let mut state = self.state.clone();
        let broker = broker.clone();
        let bucket = bucket.clone();
        let image = Arc::clone(image);
        let round = move || async move {
            let result = Box::pin(state.run_round(&broker, &bucket, &image, &seen)).await;
            Ok((state, result))
        };
        let (state, result) = reactor.call(round).await.map_err(|status| HintedError::new(status.message()))?;
        self.state = state;
        result.inspect_err(|error| self.state.status.held_back_by = Some(error.message.clone()))
    }

    pub(super) fn status(&self) -> BackupStatus {
        self.state.status.clone()
    }

    pub(super) fn oldest_lists(&self) -> OldestLists {
        self.state.newest.as_ref().map(|(_, newest)| list_oldest(&newest.catalog)).unwrap_or_default()
    }
}

impl State {
    async fn run_round(
        &mut self,
        broker: &Broker,
        bucket: &Bucket,
        image: &Image,
        seen: &SeenLogs,
    ) -> Result<(), HintedError> {
        let store = image.remote().store().ok_or("the cluster has no directory in the store yet")?;
        let name = BackupFile::name_prefix(store.claim.number, image.applied());
        if let Some(newest) = self.find_newest(bucket, store).await?
            && newest.name >= name
        {
            // That backup was made from this image or a later one.
            let damaged = || HintedError::new(format!("the backup {} is damaged", newest.name));
            return self.newest.as_ref().map(|_| ()).ok_or_else(damaged);
        }
        let mut catalog = Catalog::of(image, &|topic| Cleanup::resolve(broker, image, topic))?;
        catalog.protection = Protection::resolve(broker, image);

        let cluster = connect_locally(broker);
        let updated = timeout(OFFSETS_TIMEOUT, Box::pin(self.offsets.update(broker, &cluster, image))).await;
        let held_back_by = updated.unwrap_or_else(|_| Some("timed out reading the offsets of the groups".to_owned()));

        let newest = self.newest.as_ref().map(|(_, newest)| Arc::clone(newest));
        let previous = newest.as_ref().map(|newest| &newest.catalog);
        let keeping = keep_needed(&mut catalog, previous, seen, &self.offsets.needs());
        let held_back_by = held_back_by.map(|reason| explain_kept_space(reason, keeping));

        // The schemas are read after the image was taken, so they include that of every record that it names.
        let schemas = Box::pin(read_schemas(&cluster, image, &self.schemas)).await;
        self.schemas = schemas.map_err(|error| error.with_context("failed to read the schemas"))?;

        let backup = Backup {
            cluster: broker.cluster_identity().id,
            written_at: broker.world().clock.now(),
            catalog,
            schemas: Arc::clone(&self.schemas.records),
            offsets: self.offsets.published(image),
        };
        let offsets_read_at = backup.offsets.as_ref().map(|offsets| offsets.read_at);
        let status = BackupStatus { written_at: Some(backup.written_at), offsets_read_at, held_back_by };
        if newest.is_none_or(|newest| backup.differs_from(&newest)) {
            let bytes = codec::encode(&backup)?;
            let name = format!("{name}{:016x}", broker.world().entropy.next_u64());
            let file = BackupFile { name, size: bytes.len() as u64 };

            // The round may have taken longer than a claim lasts, so the check needs the latest one.
            let latest = broker.image();
            bucket.check_writable(latest.remote().store().unwrap_or(store)).await?;
            bucket.put(&file.key(BACKUPS_PREFIX), bytes).await?;
            debug!(event = "remote.backup_written", name = file.name, bytes = file.size, "wrote a backup to the store");
            self.newest = Some((file, Arc::new(backup)));
        }
        self.status = status;
        Ok(())
    }

    /// Returns the newest backup in the store, and reads it if another keeper has written it. A new keeper thus keeps
    /// the offsets of its predecessor until it has newer ones.
    ///
    /// Only a backup from a claim that this cluster has won is read. Another copy of the cluster has other records at
    /// the same offsets, and its lists can lack segments that this cluster needs.
    async fn find_newest(&mut self, bucket: &Bucket, store: &RemoteStore) -> Result<Option<BackupFile>, HintedError> {
        let mut backups = files::list(bucket, BACKUPS_PREFIX).await?;
        files::check_room(store, backups.len())?;

        let listed = backups.pop();
        if let Some(file) = listed.as_ref().filter(|file| file.is_from_later_claim(store)) {
            return Err(HintedError::new(format!("a later keeper has written the backup {}", file.name)));
        }
        let newest = listed.filter(|file| file.follows_takeover(store));
        self.newest.take_if(|(known, _)| newest.as_ref() != Some(&*known));
        if let Some(file) = newest.as_ref().filter(|_| self.newest.is_none()) {
            match file.read(bucket, BACKUPS_PREFIX).await {
                Ok(backup) => {
                    self.offsets.adopt(backup.offsets.clone());
                    self.newest = Some((file.clone(), Arc::new(backup)));
                }
                Err(RemoteError::Corrupt { .. }) => {} // the round replaces it
                Err(error) => return Err(error.into()),
            }
        }
        Ok(newest)
    }
}

/// Continues the reason why the offsets are held back, if that makes some `partitions` keep deleted records.
fn explain_kept_space(reason: String, partitions: u64) -> String {
    if partitions == 0 {
        return reason;
    }
    format!(
        "{reason}; the store keeps deleted records of {} until the offsets advance",
        count_of(partitions, "partition")
    )
}
