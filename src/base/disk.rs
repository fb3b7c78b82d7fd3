//! The file system interface, implemented by the real disk and by a simulated one that can lose unsynced data.
//!
//! Calls block by design: an append is one `pwritev` into the page cache (3 µs), which is cheaper than a handoff to
//! another thread (18 µs). Calls that may wait for the device (`sync_data`, cold reads) belong on a `Worker`.
//!
//! Every implementation provides these guarantees:
//! - A completed write survives a process crash. It survives a machine crash only after `sync_data`.
//! - A create, rename or remove survives a machine crash only after `sync_dir` on the parent directory.
//! - After a failed `sync_data`, the contents on disk are unknown. The caller must abandon the file, not retry.

use std::fmt;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use super::clock::WallMillis;
use super::ids::Uuid;

pub trait Disk: Send + Sync + 'static {
    /// Opens or creates a file, depending on the mode.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;

    /// Keeps a file of this disk open until the handle is dropped. A disk that limits its open files may close it
    /// earlier, even if it has unsynced data.
    fn keep_open(&self, file: &Arc<dyn File>) -> KeptFile {
        KeptFile::new(file, Arc::clone(file))
    }

    /// Creates a file that only its owner can access, and fails if it exists. If possible, the file gets the owner of
    /// `template`, so that a service can still read a file that an administrator has replaced.
    fn create_private(&self, path: &Path, _template: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path, OpenMode::CreateNew)
    }

    /// Makes a directory accessible only to its owner.
    fn make_dir_private(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns the entries of a directory, sorted by name.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;

    /// Creates a directory and any missing parents. Succeeds if the directory already exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Atomically renames a file or directory, replacing any existing file. Fails with `CrossesDevices` if the file
    /// system cannot move the directory, such as one that is part of a container image.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and all its contents.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes the creations, renames and removals in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Takes an exclusive file lock until the guard is dropped or the process dies. Fails with `WouldBlock` if another
    /// process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>>;

    /// Returns the free and total space of the file system at `path`. An unlimited file system reports huge values.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;

    /// Returns an id that changes when the machine reboots. Unsynced writes survive as long as the id is unchanged.
    fn boot_id(&self) -> io::Result<BootId>;

    /// Returns when a directory was created, if its file system records that. Programs that copy files cannot set it.
    fn created_at(&self, _dir: &Path) -> Option<WallMillis> {
        None
    }

    /// Returns how many files and sockets the process may have open, or `None` if there is no limit.
    fn max_open_files(&self) -> Option<usize> {
        None
    }
}

/// A handle to a file that its disk keeps open. See [`Disk::keep_open`].
pub struct KeptFile {
    file: Weak<dyn File>,
    _owner: Box<dyn Send + Sync>,
}

impl KeptFile {
    /// Creates a handle. `owner` is the value that keeps the file open, and is dropped with the handle.
    pub fn new(file: &Arc<dyn File>, owner: impl Send + Sync + 'static) -> Self {
        Self { file: Arc::downgrade(file), _owner: Box::new(owner) }
    }

    /// Returns the file, or `None` if the disk has closed it.
    pub fn get(&self) -> Option<Arc<dyn File>> {
        self.file.upgrade()
    }
}

/// A guard that releases a file lock when dropped.
pub trait FileLock: Send + Sync {}

/// How a file is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Opens a file for reading and writing, and creates it if it is missing.
    Create,
    /// Creates a file for reading and writing, and fails if it exists.
    CreateNew,
}

/// An open file. Every read and write takes a position, so there is no shared cursor.
pub trait File: Send + Sync + 'static {
    /// Reads up to `buffer.len()` bytes; fewer only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize>;

    /// Reads like `read_at`, but only from the page cache. Returns `WouldBlock` if the data is not cached or the file
    /// system does not support such reads. The caller should then run `read_at` on a worker instead of retrying.
    fn read_at_cached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize>;

    /// Writes all slices in order. After an error, some of the data may have been written.
    fn write_at(&self, slices: &[IoSlice<'_>], position: u64) -> io::Result<()>;

    /// Makes everything written so far, and the file's length, durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Truncates the file to `length`, or extends it with zeros.
    fn set_len(&self, length: u64) -> io::Result<()>;

    /// Preallocates `length` bytes without changing the file's length.
    fn reserve(&self, length: u64) -> io::Result<()>;

    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Returns the file descriptor for use with `sendfile`, or `None` if the file is simulated.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

/// A byte range of an open file. The range stays readable after the file is deleted.
#[derive(Clone)]
pub struct FileRange {
    pub file: Arc<dyn File>,
    pub position: u64,
    pub length: usize,
}

/// The distance in bytes between samples when checking whether a file range is in the page cache. The kernel loads and
/// evicts file data in chunks of about this size.
const SAMPLE_STRIDE: usize = 128 * 1024;

impl FileRange {
    /// Returns the first `length` bytes of the range, or the whole range if it is shorter.
    pub fn prefix(&self, length: usize) -> Self {
        Self { length: self.length.min(length), ..self.clone() }
    }

    /// Moves the start of the range forward.
    pub(crate) fn advance(&mut self, by: usize) {
        assert!(by <= self.length, "cannot advance past the end of a file range");
        self.position += by as u64;
        self.length -= by;
    }

    /// Returns whether the range appears to be in the page cache. Only some pages are sampled, including the first and
    /// the last, so a read may still block briefly.
    pub fn is_cached(&self) -> io::Result<bool> {
        let offsets = (0..self.length).step_by(SAMPLE_STRIDE).chain(self.length.checked_sub(1));
        for offset in offsets {
            match self.file.read_at_cached(&mut [0], self.position + offset as u64) {
                Ok(1) => {}
                Ok(_) => return Ok(false), // end of file: a blocking read will report the error
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Reads the range into the page cache, blocking until done. Fails if the file ends before the range does.
    pub fn load(&self) -> io::Result<()> {
        let mut buffer = vec![0; self.length.min(SAMPLE_STRIDE)];
        let mut rest = self.clone();
        while rest.length > 0 {
            let wanted = rest.length.min(buffer.len());
            if self.file.read_at(&mut buffer[..wanted], rest.position)? < wanted {
                return Err(truncated_error());
            }
            rest.advance(wanted);
        }
        Ok(())
    }
}

/// Returns the error for a range whose file has been truncated.
pub(crate) fn truncated_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the file was truncated while it was being sent")
}

/// Two ranges are equal if they cover the same bytes of the same open file.
impl PartialEq for FileRange {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.file, &other.file) && (self.position, self.length) == (other.position, other.length)
    }
}

impl Eq for FileRange {}

impl fmt::Debug for FileRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "file range of {length} bytes starting at byte {start}", length = self.length, start = self.position)
    }
}

/// Returns whether the process or the machine ran out of file descriptors, which is not a disk failure.
pub(crate) fn is_out_of_files(error: &io::Error) -> bool {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

/// Returns whether a call ran out of file descriptors or memory, neither of which is a disk failure.
pub(crate) fn is_out_of_resources(error: &io::Error) -> bool {
    is_out_of_files(error) || error.kind() == io::ErrorKind::OutOfMemory
}

/// A file or subdirectory in a directory listing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DirEntry {
    pub name: PathBuf,
    pub is_dir: bool,
}

/// The free and total space of a file system, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSpace {
    pub free: u64,
    /// The used and the free space together, without what is reserved for root. It grows if root uses that reserve.
    pub total: u64,
}

/// Identifies one boot of a machine. A changed id means that unsynced writes in the page cache may be lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BootId(pub Uuid);

impl dyn Disk {
    /// Reads a whole file. Returns `None` if it does not exist.
    pub fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let file = match self.open(path, OpenMode::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        let read = file.read_at(&mut bytes, 0)?;
        bytes.truncate(read);
        Ok(Some(bytes))
    }

    /// Atomically replaces a small file: after a crash, it holds either the old or the new contents.
    pub fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let temp_path = path.with_extension("tmp");
        let file = self.open(&temp_path, OpenMode::Create)?;
        file.set_len(0)?;
        self.write_and_rename(&*file, bytes, &temp_path, path)
    }

    /// Replaces a file like `replace`. Only the owner can read the new contents (mode 0600).
    pub fn replace_private(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let temp_path = path.with_added_extension("tmp");
        // A leftover file is not reused, because someone else may have it open.
        drop(self.remove_file(&temp_path));
        self.write_and_rename(&*self.create_private(&temp_path, path)?, bytes, &temp_path, path)
    }

    fn write_and_rename(&self, file: &dyn File, bytes: &[u8], temp_path: &Path, path: &Path) -> io::Result<()> {
        let dir = path.parent().expect("the path of a file to replace should have a parent directory");
        file.write_at(&[IoSlice::new(bytes)], 0)?;
        file.sync_data()?;
        self.rename(temp_path, path)?;
        self.sync_dir(dir)
    }
}
