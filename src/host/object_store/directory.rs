//! An object store in a directory, which is usually a network file system that every broker has mounted.
//!
//! 1. The root directory is never created. While it is missing, every call fails, and none with `NotFound`, so that an
//!    absent mount does not look like an empty store or like lost objects.
//! 2. All file operations run on workers, and each holds a permit until it has really ended. A hung mount therefore
//!    blocks no reactor, and holds a limited number of threads.
//! 3. An object is written to a hidden file in the root, synced, and then renamed.
//! 4. As in S3, a directory disappears with its last object.
//!
//! The `object_store` crate has such a store too. It is not used, because it recreates a missing root, and leaves files
//! out of a listing when their metadata cannot be read.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::OFlags;
use tokio::sync::Semaphore;

use crate::base::executor::{BoxFuture, Executor};
use crate::base::object_store::{ObjectInfo, ObjectStore, push_listed};

/// The start of the name of a file that is still being written.
const PARTIAL_PREFIX: &str = ".dohle-partial-";

/// The age at which a partial file counts as left over from a crash. Removing one too early only makes its write fail.
const MAX_PARTIAL_AGE: Duration = Duration::from_secs(3600);

/// How often a write creates its directories, which a concurrent deletion can remove again while they are empty.
const MAX_RENAME_ATTEMPTS: usize = 5;

pub(super) struct DirectoryStore {
    root: PathBuf,
    permits: Arc<Semaphore>,
    executor: Arc<dyn Executor>,
    has_written: AtomicBool,
}

impl DirectoryStore {
    pub(super) fn new(root: PathBuf, permits: Arc<Semaphore>, executor: Arc<dyn Executor>) -> Self {
        Self { root, permits, executor, has_written: AtomicBool::new(false) }
    }

    /// Runs a blocking operation, which gets the root and `key`, on a worker.
    async fn run<T: Send + 'static>(
        &self,
        key: &str,
        operation: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let permit = Arc::clone(&self.permits).acquire_owned().await.expect("the semaphore should never be closed");
        let root = self.root.clone();
        let key = key.to_owned();
        let job = move || -> io::Result<T> {
            let _permit = permit;
            let result = operation(&root, &key);
            // This comes last, because the root may also disappear during the operation.
            check_root(&root)?;
            result.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", root.join(&key).display())))
        };
        // A worker runs one job at a time, so each call has its own. They share their threads.
        let worker = self.executor.background_worker("remote-files");
        worker.call(job).await
    }
}

impl ObjectStore for DirectoryStore {
    fn put<'a>(&'a self, key: &'a str, data: Bytes) -> BoxFuture<'a, io::Result<()>> {
        let is_first = !self.has_written.swap(true, Ordering::Relaxed);
        Box::pin(self.run(key, move |root, key| {
            if is_first {
                remove_old_partial_files(root);
            }
            write_object(root, key, &data)
        }))
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(self.run(key, move |root, key| read_object(&root.join(key), range)))
    }

    fn list<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<ObjectInfo>>> {
        Box::pin(self.run(prefix, move |root, prefix| {
            let mut objects = Vec::new();
            collect_objects(root, prefix, limit, &mut objects)?;
            Ok(objects)
        }))
    }

    fn list_directories<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(self.run(prefix, move |root, prefix| {
            let mut names = Vec::new();
            visit_entries(&root.join(prefix), &mut |name, metadata| {
                if metadata.is_dir() { push_listed(&mut names, name, limit) } else { Ok(()) }
            })?;
            Ok(names)
        }))
    }

    fn delete<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, io::Result<()>> {
        let keys = keys.to_vec();
        Box::pin(self.run("", move |root, _| keys.iter().try_for_each(|key| delete_object(root, key))))
    }
}

fn check_root(root: &Path) -> io::Result<()> {
    let problem = match fs::metadata(root) {
        Ok(metadata) if metadata.is_dir() => return Ok(()),
        Ok(_) => "is not a directory".to_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => "does not exist; create or mount it".to_owned(),
        Err(error) => format!("is not accessible: {error}"),
    };
    Err(io::Error::other(format!("{} {problem}", root.display())))
}

fn write_object(root: &Path, key: &str, data: &[u8]) -> io::Result<()> {
    let random = getrandom::u64().expect("failed to get random bytes from the operating system");
    let partial = root.join(format!("{PARTIAL_PREFIX}{random:016x}"));
    let mut file = File::create_new(&partial)?;
    let written = file.write_all(data).and_then(|()| file.sync_all());
    drop(file);

    let directories = directories_of(root, key);
    if let Err(error) = written.and_then(|()| move_into_place(&partial, &directories, &root.join(key))) {
        let _ = fs::remove_file(&partial); // a later process removes it otherwise
        return Err(error);
    }

    // Even a directory that already existed may have been created by a concurrent write that has not synced it yet.
    for directory in directories.iter().rev() {
        sync_directory(directory)?;
    }
    sync_directory(root)
}

/// Returns the directories between the root and an object, outermost first.
fn directories_of(root: &Path, key: &str) -> Vec<PathBuf> {
    key.match_indices('/').map(|(end, _)| root.join(&key[..end])).collect()
}

fn move_into_place(partial: &Path, directories: &[PathBuf], target: &Path) -> io::Result<()> {
    let mut attempt = 1;
    loop {
        // `create_dir_all` would also create the root.
        let created = directories.iter().try_for_each(|directory| match fs::create_dir(directory) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            result => result,
        });
        match created.and_then(|()| fs::rename(partial, target)) {
            Err(error) if error.kind() == ErrorKind::NotFound && attempt < MAX_RENAME_ATTEMPTS => attempt += 1,
            result => return result,
        }
    }
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        // Some network file systems cannot sync a directory, because their server does so before it responds.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        result => result,
    }
}

/// Removes what crashed writers have left behind. A failure only wastes space, so it is ignored.
fn remove_old_partial_files(root: &Path) {
    for entry in fs::read_dir(root).into_iter().flatten().map_while(Result::ok) {
        if !entry.file_name().to_string_lossy().starts_with(PARTIAL_PREFIX) {
            continue;
        }
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > MAX_PARTIAL_AGE)) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn read_object(path: &Path, range: Range<u64>) -> io::Result<Bytes> {
    // Opening a FIFO would otherwise keep its permit for ever, even after the object has been put back, and a few
    // retries would take all permits. The flag has no effect on the reads of a regular file.
    let opened = File::options().read(true).custom_flags(OFlags::NONBLOCK.bits() as i32).open(path);
    let mut file = unless_missing(opened)?.ok_or(ErrorKind::NotFound)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(ErrorKind::NotFound.into());
    }

    let end = range.end.min(metadata.len());
    let start = range.start.min(end);
    let mut data = Vec::with_capacity((end - start) as usize);
    file.seek(SeekFrom::Start(start))?;
    file.take(end - start).read_to_end(&mut data)?;
    Ok(data.into())
}

fn collect_objects(root: &Path, prefix: &str, limit: usize, objects: &mut Vec<ObjectInfo>) -> io::Result<()> {
    visit_entries(&root.join(prefix), &mut |name, metadata| {
        if metadata.is_dir() {
            collect_objects(root, &format!("{prefix}{name}/"), limit, objects)
        } else {
            push_listed(objects, ObjectInfo { key: format!("{prefix}{name}"), size: metadata.len() }, limit)
        }
    })
}

/// Calls `visit` for each entry of a directory, which need not exist.
fn visit_entries(directory: &Path, visit: &mut dyn FnMut(String, Metadata) -> io::Result<()>) -> io::Result<()> {
    for entry in unless_missing(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // These are partial files, or belong to the file system, like `.snapshot` and the `.nfs` files.
        if name.starts_with('.') || name == "lost+found" {
            continue;
        }
        if let Some(metadata) = unless_missing(fs::metadata(entry.path()))? {
            visit(name, metadata)?;
        }
    }
    Ok(())
}

fn delete_object(root: &Path, key: &str) -> io::Result<()> {
    unless_missing(fs::remove_file(root.join(key)))?;
    for directory in directories_of(root, key).into_iter().rev() {
        if fs::remove_dir(directory).is_err() {
            break; // it still has entries
        }
    }
    Ok(())
}

/// Converts the errors which mean that a path does not exist to `None`.
fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}
