//! An object store in a directory, which is usually a network file system that every broker has mounted.
//!
//! 1. The root directory is never created. While it is missing, every call fails, and none with `NotFound`, so that an
//!    absent mount does not look like an empty store or like lost objects.
//! 2. All file operations run on workers, and each holds a permit until it has really ended. A hung mount therefore
//!    blocks no reactor, and holds a limited number of threads.
//! 3. An object is written to a hidden file in the root, synced, and then renamed.
//! 4. As in S3, a directory disappears with its last object.
//! 5. No symbolic link below the root is followed, because write access to the store would otherwise give access to the
//!    broker's other files. Each name is opened relative to its open directory, so a link cannot appear between a check
//!    and a use. A path through a link is an error, and never looks like a missing object.
//!
//! The `object_store` crate has such a store too. It is not used, because it recreates a missing root, and leaves files
//! out of a listing when their metadata cannot be read.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, mkdirat, openat, renameat, statat, unlinkat};
use rustix::io::Errno;
use tokio::sync::Semaphore;

use crate::base::clock::WallMillis;
use crate::base::executor::{BoxFuture, Executor};
use crate::base::object_store::{ObjectInfo, ObjectStore, push_listed};

/// The start of the name of a file that is still being written.
const PARTIAL_PREFIX: &str = ".dohle-partial-";

/// The age at which a partial file counts as left over from a crash. Removing one too early only makes its write fail.
const MAX_PARTIAL_AGE: Duration = Duration::from_secs(3600);

/// How often a write creates its directories, which a concurrent deletion can remove again while they are empty.
const MAX_RENAME_ATTEMPTS: usize = 5;

/// How many directories deep a listing goes. Each level holds a stack frame and open files, and objects need only four.
const MAX_DEPTH: usize = 16;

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
            write_object(root, key, &data, &File::sync_all)
        }))
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(self.run(key, move |root, key| read_object(root, key, range)))
    }

    fn list<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<ObjectInfo>>> {
        Box::pin(self.run(prefix, move |root, prefix| {
            let mut objects = Vec::new();
            if let Some(directory) = unless_missing(open_parent(root, prefix))? {
                collect_objects(&directory, prefix, limit, &mut objects)?;
            }
            Ok(objects)
        }))
    }

    fn list_directories<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(self.run(prefix, move |root, prefix| {
            let mut names = Vec::new();
            if let Some(directory) = unless_missing(open_parent(root, prefix))? {
                visit_entries(&directory, &mut |name, status| {
                    if is_directory(status) { push_listed(&mut names, name, limit) } else { Ok(()) }
                })?;
            }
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

/// `sync` is a parameter because a test has no other way to see the syncs.
pub(super) fn write_object(
    root: &Path,
    key: &str,
    data: &[u8],
    sync: &dyn Fn(&File) -> io::Result<()>,
) -> io::Result<()> {
    let random = getrandom::u64().expect("failed to get random bytes from the operating system");
    let partial = root.join(format!("{PARTIAL_PREFIX}{random:016x}"));
    let mut file = File::create_new(&partial)?;
    let written = file.write_all(data).and_then(|()| sync(&file));
    drop(file);

    let directories = written.and_then(|()| move_into_place(&partial, root, key)).inspect_err(|_| {
        let _ = fs::remove_file(&partial); // a later process removes it otherwise
    })?;

    // Even a directory that already existed may have been created by a concurrent write that has not synced it yet.
    directories.iter().rev().try_for_each(|directory| match sync(directory) {
        // Some network file systems cannot sync a directory, because their server does so before it responds.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        result => result,
    })
}

/// Returns the names of the directories in a key or a prefix, outermost first, and the name that follows them.
fn split_key(key: &str) -> (Vec<&str>, &str) {
    match key.rsplit_once('/') {
        Some((directories, name)) => (directories.split('/').collect(), name),
        None => (Vec::new(), key),
    }
}

/// Opens the root, and then each directory of a key or a prefix with `open`. Returns all of them, outermost first.
fn open_directories(root: &Path, key: &str, open: fn(&File, &str) -> io::Result<File>) -> io::Result<Vec<File>> {
    let root = openat(CWD, root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).map_err(io::Error::other)?;
    let mut directories = vec![File::from(root)];
    let (names, _) = split_key(key);
    for (depth, name) in names.into_iter().enumerate() {
        let directory = open(&directories[depth], name)?;
        directories.push(directory);
    }
    Ok(directories)
}

/// Opens the directory that holds a key, or that a prefix names.
fn open_parent(root: &Path, key: &str) -> io::Result<File> {
    let mut directories = open_directories(root, key, open_directory)?;
    Ok(directories.pop().expect("the directories should include the root"))
}

fn open_directory(parent: &File, name: &str) -> io::Result<File> {
    open_entry(parent, name, OFlags::DIRECTORY)
}

fn create_directory(parent: &File, name: &str) -> io::Result<File> {
    match mkdirat(parent, name, Mode::RWXU | Mode::RWXG | Mode::RWXO) {
        Ok(()) | Err(Errno::EXIST) => open_directory(parent, name),
        Err(error) => Err(error.into()),
    }
}

/// Opens an entry of a directory for reading, unless it is a symbolic link.
fn open_entry(parent: &File, name: &str, flags: OFlags) -> io::Result<File> {
    let is_link = || {
        let status = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW);
        status.is_ok_and(|status| FileType::from_raw_mode(status.st_mode) == FileType::Symlink)
    };
    match openat(parent, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
        Ok(descriptor) => Ok(File::from(descriptor)),
        // If a directory was requested, Linux reports a link like any other file.
        Err(Errno::LOOP | Errno::NOTDIR) if is_link() => {
            Err(io::Error::other(format!("{name} is a symbolic link, which a store must not contain")))
        }
        Err(error) => Err(error.into()),
    }
}

/// Renames a partial file to `key`, and returns the root and the directories of the key.
fn move_into_place(partial: &Path, root: &Path, key: &str) -> io::Result<Vec<File>> {
    let (names, name) = split_key(key);
    let try_move = || -> io::Result<Vec<File>> {
        let directories = open_directories(root, key, create_directory)?;
        renameat(CWD, partial, &directories[names.len()], name)?;
        Ok(directories)
    };

    // NFS reports an open directory that another broker has removed as stale.
    let is_removed =
        |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle);
    let mut attempt = 1;
    loop {
        match try_move() {
            Err(error) if is_removed(&error) && attempt < MAX_RENAME_ATTEMPTS => attempt += 1,
            result => return result,
        }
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

fn read_object(root: &Path, key: &str, range: Range<u64>) -> io::Result<Bytes> {
    // Opening a FIFO would otherwise keep its permit for ever, even after the object has been put back, and a few
    // retries would take all permits. The flag has no effect on the reads of a regular file.
    let (_, name) = split_key(key);
    let opened = open_parent(root, key).and_then(|parent| open_entry(&parent, name, OFlags::NONBLOCK));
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

fn collect_objects(directory: &File, prefix: &str, limit: usize, objects: &mut Vec<ObjectInfo>) -> io::Result<()> {
    if prefix.matches('/').count() > MAX_DEPTH {
        return Err(io::Error::other(format!("the directory {prefix} is nested too deeply")));
    }
    visit_entries(directory, &mut |name, status| {
        if !is_directory(status) {
            let modified = WallMillis(status.st_mtime.saturating_mul(1_000));
            let object = ObjectInfo { key: format!("{prefix}{name}"), size: status.st_size as u64, modified };
            return push_listed(objects, object, limit);
        }
        match unless_missing(open_directory(directory, &name))? {
            Some(inner) => collect_objects(&inner, &format!("{prefix}{name}/"), limit, objects),
            None => Ok(()),
        }
    })
}

/// Calls `visit` for each entry of a directory. The status of a link is that of the link itself.
fn visit_entries(directory: &File, visit: &mut dyn FnMut(String, &Stat) -> io::Result<()>) -> io::Result<()> {
    for entry in Dir::new(directory.try_clone()?)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // These are partial files, or belong to the file system, like `..`, `.snapshot` and the `.nfs` files.
        if name.starts_with('.') || name == "lost+found" {
            continue;
        }
        let status = statat(directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW);
        if let Some(status) = unless_missing(status.map_err(io::Error::from))? {
            visit(name, &status)?;
        }
    }
    Ok(())
}

fn is_directory(status: &Stat) -> bool {
    FileType::from_raw_mode(status.st_mode) == FileType::Directory
}

fn delete_object(root: &Path, key: &str) -> io::Result<()> {
    let Some(directories) = unless_missing(open_directories(root, key, open_directory))? else { return Ok(()) };
    let (names, name) = split_key(key);
    unless_missing(unlinkat(&directories[names.len()], name, AtFlags::empty()).map_err(io::Error::from))?;
    for (parent, name) in directories.iter().zip(names).rev() {
        if unlinkat(parent, name, AtFlags::REMOVEDIR).is_err() {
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
