//! The interface of an object store, which holds the records of tiered topics: a bucket of S3 or of a compatible
//! server, or a directory that every broker has mounted.
//!
//! Every implementation provides these guarantees:
//! - An object appears whole or not at all. Once `put` has succeeded, it is durable, and `get` and `list` find it.
//! - Every call has a deadline, and retries only briefly, because its caller retries.
//! - A call that has failed or was cancelled may still take effect, even much later.
//! - No error contains credentials.
//!
//! A key is relative to the store's URL. It consists of names that are separated by single slashes.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::clock::WallMillis;
use super::executor::BoxFuture;

/// A factory that opens object stores.
pub trait ObjectStoreFactory: Send + Sync + 'static {
    /// Opens the store at a [`StoreUrl`]. This sends no request, so it succeeds even if the store is down.
    fn open(&self, url: &str) -> io::Result<Arc<dyn ObjectStore>>;
}

/// An open object store.
pub trait ObjectStore: Send + Sync + 'static {
    /// Writes an object atomically and durably.
    fn put<'a>(&'a self, key: &'a str, data: Bytes) -> BoxFuture<'a, io::Result<()>>;

    /// Reads at most `range` of an object. The result is shorter, or empty, if the object ends earlier. Fails with
    /// [`io::ErrorKind::NotFound`] if the object is missing.
    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>>;

    /// Returns the objects at any depth below the directory `prefix`, which is empty or ends with a slash, sorted by
    /// their whole keys. A directory that does not exist is empty. Fails with [`io::ErrorKind::FileTooLarge`] if there
    /// are more than `limit` objects.
    fn list<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<ObjectInfo>>>;

    /// Like `list`, but returns the names of the directories directly below `prefix`, without the prefix or a slash.
    fn list_directories<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<String>>>;

    /// Deletes objects, in any order. A missing object is no error.
    fn delete<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, io::Result<()>>;
}

/// An entry of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectInfo {
    /// The whole key, including the prefix that was listed.
    pub key: String,
    pub size: u64,
    /// When the object was written, by the clock of the store. It may be rounded to seconds.
    pub modified: WallMillis,
}

/// The location of an object store: `s3://BUCKET[/PREFIX]` or `file:///DIRECTORY`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoreUrl {
    /// The prefix is empty or ends with a slash.
    S3 { bucket: String, prefix: String },
    /// The path is absolute.
    Directory(PathBuf),
}

/// Why a text is not a [`StoreUrl`]. The message never repeats the text, which might contain a password.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidStoreUrl {
    #[error("expected s3://BUCKET/PREFIX or file:///DIRECTORY")]
    Scheme,
    #[error("the URL must not contain credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead")]
    Credentials,
    #[error("the URL must not contain a port or options; set AWS_ENDPOINT_URL and AWS_REGION instead")]
    Options,
    #[error("the bucket and the names in the prefix may contain only letters, digits, '.', '_', '=' and '-'")]
    Name,
    #[error("the directory must be an absolute path, as in file:///mnt/dohle")]
    RelativePath,
}

impl StoreUrl {
    /// Parses a URL. The path of a directory is taken literally, without decoding `%`.
    pub fn parse(url: &str) -> Result<Self, InvalidStoreUrl> {
        if let Some(path) = url.strip_prefix("file://") {
            let is_absolute = path.starts_with('/');
            return is_absolute.then(|| Self::Directory(path.into())).ok_or(InvalidStoreUrl::RelativePath);
        }

        let path = url.strip_prefix("s3://").ok_or(InvalidStoreUrl::Scheme)?;
        // A secret key can contain slashes, so the `@` that follows it can be anywhere.
        if path.contains('@') {
            return Err(InvalidStoreUrl::Credentials);
        }
        if path.contains([':', '?']) {
            return Err(InvalidStoreUrl::Options);
        }
        // These characters need no escaping, so every program for S3 shows the prefix as it was written.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._=-".contains(&byte);
        let path = path.strip_suffix('/').unwrap_or(path);
        if !is_valid_key(path) || !path.bytes().all(is_plain) {
            return Err(InvalidStoreUrl::Name);
        }
        Ok(match path.split_once('/') {
            Some((bucket, prefix)) => Self::S3 { bucket: bucket.to_owned(), prefix: format!("{prefix}/") },
            None => Self::S3 { bucket: path.to_owned(), prefix: String::new() },
        })
    }
}

/// Returns whether a key names something inside the store. Parts of a key can come from the store itself or from a
/// user, so a key must not be able to leave the store's directory.
pub(crate) fn is_valid_key(key: &str) -> bool {
    key.split('/').all(|name| !matches!(name, "" | "." | ".."))
}

/// Adds an entry to a listing, and fails as [`ObjectStore::list`] must if the listing would exceed `limit`.
pub(crate) fn push_listed<T>(listing: &mut Vec<T>, entry: T, limit: usize) -> io::Result<()> {
    if listing.len() >= limit {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("the listing has more than {limit} entries")));
    }
    listing.push(entry);
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests;
