//! Finds the directory and the newest backup of the cluster that is restored. Nothing here writes to that directory.
//!
//! The source may still be running. Its keeper deletes the objects that its newest backup no longer names, so a missing
//! object is damage only if that backup still names it.

use std::ops::Range;
use std::sync::Arc;

use super::plan::skip_hint;
use super::segments::{range_of, select_segments};
use crate::base::error::HintedError;
use crate::base::ids::Offset;
use crate::base::object_store::{ObjectStore, ObjectStoreFactory, StoreUrl};
use crate::base::quote::excerpt;
use crate::base::sync::Mutex;
use crate::remote::{Bucket, PartitionKey, RemoteError};
use crate::server::remote::backup::codec;
use crate::server::remote::backup::contents::{Backup, Offsets};
use crate::server::remote::backup::files::{self, BACKUPS_PREFIX, BackupFile};

/// The most directories below a URL among which the source is looked for, and the most that an error names.
const MAX_DIRECTORIES: usize = 1_000;
const MAX_NAMED_DIRECTORIES: usize = 10;

/// How often the backups are listed again because the newest was deleted before it could be read.
const MAX_LISTINGS: usize = 5;

/// How often a prediction is tried while the store is unavailable.
const MAX_PREDICTIONS: usize = 3;

/// The directory of the new cluster in which each attempt saves its offsets.
const RESTORES_PREFIX: &str = "restores/";

const CONFLICT_WARNING: &str = "the source's directory has a conflict notice, so two copies of the cluster may have \
                                used it. The backup is from the one that won the claim";

pub(super) struct Source {
    pub bucket: Bucket,
    /// The backup that was the newest when this attempt began. It decides what is restored.
    pub first: LoadedBackup,
    latest: Mutex<LoadedBackup>,
    /// Held while a newer backup is being read, so that the partitions share one reading.
    refresh_turn: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
pub(super) struct LoadedBackup {
    file: BackupFile,
    pub backup: Arc<Backup>,
    /// Set if a newer backup is damaged.
    pub warning: Option<String>,
}

impl Source {
    /// Opens the directory at `url`, or the only one below it that has a backup and is not `own_directory`.
    pub(super) async fn open(
        stores: &dyn ObjectStoreFactory,
        url: &str,
        own_directory: &str,
    ) -> Result<Self, HintedError> {
        // A URL that fails this check may contain a password, and must not appear in any message.
        StoreUrl::parse(url).map_err(|error| HintedError::new(format!("invalid URL: {error}")))?;
        let open = |url: &str| stores.open(url).map_err(|error| unreadable(&error));
        let store = open(url)?;
        let directories = store.list_directories("", MAX_DIRECTORIES).await.map_err(|error| unreadable(&error))?;

        let is_cluster_directory = ["backups", "owner"].iter().all(|name| directories.iter().any(|it| it == name));
        let split = url.trim_end_matches('/').rsplit_once('/').filter(|(parent, _)| *parent != "s3:/");
        if is_cluster_directory && let Some((parent, directory)) = split {
            if directory == own_directory {
                let error = HintedError::new("that is this cluster's own directory");
                return Err(error.with_hint("send the command to the new cluster, with --admin or DOHLE_ADMIN"));
            }
            let bucket = Bucket::new(open(&format!("{parent}/"))?, directory, Arc::default());
            return Self::of(bucket).await;
        }
        Self::of(find_directory(store, directories, own_directory).await?).await
    }

    pub(super) async fn of(bucket: Bucket) -> Result<Self, HintedError> {
        let first = load_newest(&bucket, None).await?;
        Ok(Self { bucket, latest: Mutex::new(first.clone()), first, refresh_turn: tokio::sync::Mutex::new(()) })
    }

    pub(super) fn directory(&self) -> &str {
        self.bucket.directory()
    }

    /// Returns a warning for each sign that the first backup may be that of an unwanted copy of the cluster.
    pub(super) async fn list_signs_of_copies(&self) -> Result<Vec<String>, RemoteError> {
        let mut warnings = Vec::new();
        if !self.bucket.read_owner().await?.conflicts.is_empty() {
            warnings.push(CONFLICT_WARNING.to_owned());
        }
        if let Some(claim) = self.first.backup.catalog.inherited_before {
            warnings.push(format!(
                "the backup may be that of a clone, because all brokers of its cluster had been stopped at the same \
                 time. If no clone has run, ignore this. To restore the state from before that stop, move the objects \
                 from {BACKUPS_PREFIX}{claim:020} on out of the source's directory, and restore into a new cluster"
            ));
        }
        Ok(warnings)
    }

    /// Returns the newest backup that this attempt has read.
    pub(super) fn latest(&self) -> LoadedBackup {
        self.latest.lock().clone()
    }

    /// Looks for a newer backup.
    pub(super) async fn refresh(&self) -> Result<(), RemoteError> {
        let _turn = self.refresh_turn.lock().await;
        let known = self.latest();
        let newest = load_newest(&self.bucket, Some(&known)).await?;
        *self.latest.lock() = newest;
        Ok(())
    }

    /// Returns the offsets that a copy of a partition would have, if a group needs its records from `need` on.
    pub(super) async fn predict_range(
        &self,
        key: PartitionKey,
        need: Option<Offset>,
        accepts_loss: bool,
    ) -> Result<Range<Offset>, HintedError> {
        let catalog = &self.first.backup.catalog;
        let Some(log) = catalog.log(key) else { return Ok(Offset(0)..Offset(0)) };
        let visible = log.start..log.end;
        if need.is_none_or(|need| need >= log.start) {
            return Ok(visible);
        }
        let mut attempts = 1;
        loop {
            match Box::pin(select_segments(&self.bucket, key, log, need)).await {
                Ok(selected) => return Ok(selected.as_ref().map_or(visible, range_of)),
                Err(RemoteError::Unavailable(_)) if attempts < MAX_PREDICTIONS => attempts += 1,
                Err(error @ RemoteError::Unavailable(_)) => return Err(error.into()),
                Err(_) if accepts_loss => return Ok(visible),
                Err(error) => return Err(explain_damage(error, &catalog.topics[&key.0].name, true)),
            }
        }
    }

    /// Returns the offsets that no restored topic is behind.
    ///
    /// A repeated restore keeps the topics of an earlier attempt, while a running source moves its offsets on. Each
    /// attempt therefore saves its offsets in `target` before it creates a topic, and the oldest ones apply. If topics
    /// exist although nothing was saved, they came from elsewhere, and no offsets are known to be safe.
    pub(super) async fn choose_offsets(
        &self,
        target: &Bucket,
        has_topics: bool,
        may_write: bool,
    ) -> Result<Option<Arc<Offsets>>, HintedError> {
        let prefix = format!("{RESTORES_PREFIX}{}/", self.directory());
        let LoadedBackup { file, backup, .. } = &self.first;
        match files::list(target, &prefix).await?.first() {
            Some(oldest) if oldest.name <= file.name => return Ok(oldest.read(target, &prefix).await?.offsets),
            None if has_topics => return Ok(None),
            _ => {}
        }
        if may_write {
            let saved = Backup { offsets: backup.offsets.clone(), ..Backup::default() };
            target.put(&file.key(&prefix), codec::encode(&saved)?).await?;
        }
        Ok(backup.offsets.clone())
    }
}

/// Explains how a restore can continue although an object of `topic` is missing or corrupt.
pub(super) fn explain_damage(error: RemoteError, topic: &str, has_deleted_records: bool) -> HintedError {
    let error = HintedError::from(error).with_hint(skip_hint(topic));
    if !has_deleted_records {
        return error;
    }
    error
        .with_hint("if the source is running, it may have just deleted the object; run the command again")
        .with_hint("to restore the topic without the deleted records that groups still need, add --accept-loss")
}

fn unreadable(error: &std::io::Error) -> HintedError {
    let error = HintedError::new(format!("cannot read the source's store: {error}"));
    error.with_hint("the broker reads the URL with its own credentials, and a directory must be mounted on its machine")
}

async fn find_directory(
    store: Arc<dyn ObjectStore>,
    directories: Vec<String>,
    own_directory: &str,
) -> Result<Bucket, HintedError> {
    let mut found = Vec::new();
    for directory in directories.iter().filter(|directory| *directory != own_directory) {
        let bucket = Bucket::new(Arc::clone(&store), directory, Arc::default());
        if !files::list(&bucket, BACKUPS_PREFIX).await?.is_empty() {
            found.push(bucket);
        }
    }
    if found.len() > 1 {
        let names = found.iter().take(MAX_NAMED_DIRECTORIES).map(|bucket| excerpt(bucket.directory()).to_string());
        let names = names.collect::<Vec<_>>().join(", ");
        let error = HintedError::new(format!("{} clusters have a backup at that URL: {names}", found.len()));
        return Err(error.with_hint("add the directory to the URL; its name starts with the cluster's id"));
    }
    let none = || HintedError::new("no other cluster has a backup at that URL");
    found.pop().ok_or_else(|| none().with_hint("pass the value that dohle.remote.url had in the lost cluster"))
}

/// Reads the newest backup that is intact. Returns `known` unless there is a newer one.
async fn load_newest(bucket: &Bucket, known: Option<&LoadedBackup>) -> Result<LoadedBackup, RemoteError> {
    let mut failure = RemoteError::Missing(BACKUPS_PREFIX.to_owned());
    'listing: for _ in 0..MAX_LISTINGS {
        let mut damage: Option<RemoteError> = None;
        for file in files::list(bucket, BACKUPS_PREFIX).await?.into_iter().rev() {
            if known.is_some_and(|known| file.name <= known.file.name) {
                break;
            }
            let read = file.read(bucket, BACKUPS_PREFIX).await;
            match read {
                Ok(backup) => {
                    let warning = damage.map(|error| format!("an older backup was used, because {error}"));
                    return Ok(LoadedBackup { file, backup: Arc::new(backup), warning });
                }
                Err(error @ RemoteError::Corrupt { .. }) => damage = damage.or(Some(error)),
                Err(error @ RemoteError::Missing(_)) => {
                    failure = error;
                    continue 'listing;
                }
                Err(error) => return Err(error),
            }
        }
        return known.cloned().ok_or(damage.unwrap_or(failure));
    }
    Err(failure)
}
