//! Names, lists and reads the backups in a directory of the store.

use super::codec::{self, MAX_BACKUP_BYTES};
use super::contents::Backup;
use crate::base::error::HintedError;
use crate::base::ids::MetadataIndex;
use crate::metadata::remote::RemoteStore;
use crate::remote::{Bucket, RemoteError};

pub(crate) const BACKUPS_PREFIX: &str = "backups/";

/// The most objects in a listing. Old backups accumulate only while the keeper may not delete them.
const MAX_LISTED_BACKUPS: usize = 100_000;

/// The most backups of a cluster that keeps its inherited ones, of which each full restart adds about two. The listing
/// must still succeed then, because both a restore and the deletion after an operator's claim need it.
pub(super) const MAX_INHERITED_BACKUPS: usize = MAX_LISTED_BACKUPS - 1_000;

/// The object of one backup. Its name is `<claim number>-<metadata index>-<random number>`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BackupFile {
    pub name: String,
    pub size: u64,
}

impl BackupFile {
    /// Returns the start of the name for a backup of an image. A later image has a greater one. The claim comes first,
    /// because the index can fall when metadata is lost, whereas a claim always outbids those in the store (T8).
    pub(crate) fn name_prefix(claim: u64, index: MetadataIndex) -> String {
        format!("{claim:020}-{:020}-", index.0)
    }

    /// Returns whether the backup was written since the cluster last took the directory over from another copy.
    pub(crate) fn follows_takeover(&self, store: &RemoteStore) -> bool {
        self.name >= Self::name_prefix(store.taken_over_at, MetadataIndex(0))
    }

    /// Returns whether the backup was written after the claim of `store` was replaced, perhaps by another copy's.
    pub(crate) fn is_from_later_claim(&self, store: &RemoteStore) -> bool {
        self.name >= Self::name_prefix(store.claim.number.saturating_add(1), MetadataIndex(0))
    }

    pub(crate) fn key(&self, prefix: &str) -> String {
        format!("{prefix}{}", self.name)
    }

    pub(crate) async fn read(&self, bucket: &Bucket, prefix: &str) -> Result<Backup, RemoteError> {
        let key = self.key(prefix);
        if self.size > MAX_BACKUP_BYTES as u64 {
            return Err(RemoteError::Corrupt { key, reason: "it is too large".to_owned() });
        }
        let bytes = bucket.get(&key, 0..self.size + 1).await?;
        codec::decode(bytes).map_err(|error| RemoteError::Corrupt { key, reason: error.message })
    }
}

/// Lists the backups below `prefix`, oldest first.
pub(crate) async fn list(bucket: &Bucket, prefix: &str) -> Result<Vec<BackupFile>, RemoteError> {
    let mut files = Vec::new();
    for object in bucket.list(prefix, MAX_LISTED_BACKUPS).await? {
        if let Some(name) = object.key.strip_prefix(prefix).filter(|name| is_backup_name(name)) {
            files.push(BackupFile { name: name.to_owned(), size: object.size });
        }
    }
    Ok(files)
}

/// Fails if a directory with `count` backups must not get another until an operator lets the keeper delete old ones.
pub(super) fn check_room(store: &RemoteStore, count: usize) -> Result<(), HintedError> {
    if store.inherited_before.is_none() || count < MAX_INHERITED_BACKUPS {
        return Ok(());
    }
    Err("the store has too many backups from before restarts of all brokers; run `dohle remote claim`".into())
}

fn is_backup_name(name: &str) -> bool {
    let is_decimal = |part: &str| part.len() == 20 && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_hexadecimal = |part: &str| part.len() == 16 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parts: Vec<&str> = name.splitn(3, '-').collect();
    matches!(parts[..], [claim, index, nonce] if is_decimal(claim) && is_decimal(index) && is_hexadecimal(nonce))
}
