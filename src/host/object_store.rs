//! Implements [`ObjectStore`] for S3 (`s3.rs`) and for directories (`directory.rs`).
//!
//! This file has what both share: it validates keys, sets the deadline of each call, and sorts listings.

mod aws_profile;
mod bounded_http;
mod directory;
mod s3;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::process::environment;
use crate::base::executor::{BoxFuture, Executor};
use crate::base::object_store::{ObjectInfo, ObjectStore, ObjectStoreFactory, StoreUrl, is_valid_key};
use crate::base::sync::Mutex;
use directory::DirectoryStore;
use s3::S3Store;

/// The deadline of a small call. A larger call gets more time, so that a slow link does not make it fail forever.
const MIN_DEADLINE: Duration = Duration::from_secs(20);
const MAX_DEADLINE: Duration = Duration::from_secs(300);

/// The lowest speeds that the deadlines allow.
const MIN_BYTES_PER_SECOND: u64 = 256 * 1024;
const MIN_LISTED_PER_SECOND: u64 = 2_000;
const MIN_DELETED_PER_SECOND: u64 = 20;

/// The most keys that S3 deletes in one request.
const MAX_KEYS_PER_DELETE: usize = 1_000;

/// The most calls that use one directory at once, and so the most threads that a hung mount can hold.
const MAX_DIRECTORY_CALLS: usize = 8;

pub(super) struct SystemObjectStores {
    executor: Arc<dyn Executor>,
    /// The permits for the calls of each directory. They outlive a store whose calls hang, so opening the directory
    /// again does not add threads.
    permits: Mutex<BTreeMap<PathBuf, Weak<Semaphore>>>,
}

impl SystemObjectStores {
    pub(super) fn new(executor: Arc<dyn Executor>) -> Self {
        Self { executor, permits: Mutex::default() }
    }

    fn permits_for(&self, root: &Path) -> Arc<Semaphore> {
        let mut by_root = self.permits.lock();
        by_root.retain(|_, permits| permits.strong_count() > 0);
        let existing = by_root.get(root).and_then(Weak::upgrade);
        let permits = existing.unwrap_or_else(|| Arc::new(Semaphore::new(MAX_DIRECTORY_CALLS)));
        by_root.insert(root.to_owned(), Arc::downgrade(&permits));
        permits
    }
}

impl ObjectStoreFactory for SystemObjectStores {
    fn open(&self, url: &str) -> io::Result<Arc<dyn ObjectStore>> {
        let url = StoreUrl::parse(url).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
        let store: Box<dyn ObjectStore> = match url {
            StoreUrl::S3 { bucket, prefix } => Box::new(S3Store::open(&bucket, prefix, environment())?),
            StoreUrl::Directory(root) => {
                let permits = self.permits_for(&root);
                Box::new(DirectoryStore::new(root, permits, Arc::clone(&self.executor)))
            }
        };
        Ok(Arc::new(GuardedStore(store)))
    }
}

/// Adds the guarantees of [`ObjectStore`] that do not depend on the kind of store.
struct GuardedStore(Box<dyn ObjectStore>);

impl ObjectStore for GuardedStore {
    fn put<'a>(&'a self, key: &'a str, data: Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            check_key(key)?;
            let extra_seconds = data.len() as u64 / MIN_BYTES_PER_SECOND;
            with_deadline(extra_seconds, self.0.put(key, data)).await
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(async move {
            check_key(key)?;
            let extra_seconds = range.end.saturating_sub(range.start) / MIN_BYTES_PER_SECOND;
            with_deadline(extra_seconds, self.0.get(key, range)).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<ObjectInfo>>> {
        Box::pin(async move {
            check_prefix(prefix)?;
            let mut objects = with_deadline(limit as u64 / MIN_LISTED_PER_SECOND, self.0.list(prefix, limit)).await?;
            objects.sort_unstable_by(|left, right| left.key.cmp(&right.key));
            Ok(objects)
        })
    }

    fn list_directories<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move {
            check_prefix(prefix)?;
            let extra_seconds = limit as u64 / MIN_LISTED_PER_SECOND;
            let mut names = with_deadline(extra_seconds, self.0.list_directories(prefix, limit)).await?;
            names.sort_unstable();
            names.dedup();
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            for key in keys {
                check_key(key)?;
            }
            for batch in keys.chunks(MAX_KEYS_PER_DELETE) {
                with_deadline(batch.len() as u64 / MIN_DELETED_PER_SECOND, self.0.delete(batch)).await?;
            }
            Ok(())
        })
    }
}

async fn with_deadline<T>(extra_seconds: u64, call: BoxFuture<'_, io::Result<T>>) -> io::Result<T> {
    let deadline = MIN_DEADLINE.saturating_add(Duration::from_secs(extra_seconds)).min(MAX_DEADLINE);
    timeout(deadline, call).await.unwrap_or_else(|_| {
        let message = format!("the store did not respond within {} s", deadline.as_secs());
        Err(io::Error::new(ErrorKind::TimedOut, message))
    })
}

fn check_key(key: &str) -> io::Result<()> {
    if is_valid_key(key) { Ok(()) } else { Err(invalid_key(key)) }
}

fn check_prefix(prefix: &str) -> io::Result<()> {
    let is_valid = prefix.is_empty() || prefix.strip_suffix('/').is_some_and(is_valid_key);
    if is_valid { Ok(()) } else { Err(invalid_key(prefix)) }
}

fn invalid_key(key: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, format!("{key:?} is not a valid path in the store"))
}

#[cfg(test)]
mod tests;
