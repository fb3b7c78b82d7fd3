//! Implements [`Disk`] on the real file system.

use std::fs;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::UNIX_EPOCH;

use rustix::fs::{FallocateFlags, FlockOperation, OFlags, StatVfs};
use rustix::io::{Errno, ReadWriteFlags};
use rustix::process::{Resource, getrlimit};
use tracing::info;

use crate::base::clock::WallMillis;
use crate::base::disk::{BootId, DirEntry, Disk, DiskSpace, File, FileLock, OpenMode};
use crate::base::ids::Uuid;

/// The file in which Linux exposes the id of the current boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The `statfs` magic numbers of tmpfs and ramfs (linux/magic.h).
const TMPFS: u32 = 0x0102_1994;
const RAMFS: u32 = 0x8584_58f6;

#[derive(Default)]
pub(super) struct SystemDisk {
    /// Whether the lack of `RWF_NOWAIT` support has been logged, so that it is logged only once.
    fallback_logged: Arc<AtomicBool>,
}

impl Disk for SystemDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::Write => options.write(true),
            OpenMode::Create => options.write(true).create(true).truncate(false),
            OpenMode::CreateNew => options.write(true).create_new(true),
        };
        let file = options.open(path)?;

        // Otherwise every read checks the file's access time, and the first read after an append rewrites the inode.
        // Only the file's owner may set this flag, so passing it to `open` could make the call fail.
        let _ = rustix::fs::fcntl_setfl(&file, OFlags::NOATIME);
        Ok(Arc::new(OpenFile { file, fallback: OnceLock::new(), fallback_logged: Arc::clone(&self.fallback_logged) }))
    }

    fn create_private(&self, path: &Path, template: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
        // This fails if there is no template, or if the caller may not give files away.
        drop(fs::metadata(template).and_then(|template| fchown(&file, Some(template.uid()), Some(template.gid()))));
        Ok(Arc::new(OpenFile { file, fallback: OnceLock::new(), fallback_logged: Arc::clone(&self.fallback_logged) }))
    }

    fn make_dir_private(&self, dir: &Path) -> io::Result<()> {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o700))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = fs::read_dir(dir)?
            .map(|entry| {
                let entry = entry?;
                Ok(DirEntry { name: entry.file_name().into(), is_dir: entry.file_type()?.is_dir() })
            })
            .collect::<io::Result<Vec<_>>>()?;
        entries.sort();
        Ok(entries)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        match fs::File::open(dir)?.sync_all() {
            // Some file systems, including some network file systems, do not support syncing a directory.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        let file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(LockedFile { _file: file }))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        Ok(to_disk_space(&rustix::fs::statvfs(path)?))
    }

    fn boot_id(&self) -> io::Result<BootId> {
        let text = fs::read_to_string(BOOT_ID)?;
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidData, format!("{BOOT_ID} contains an invalid boot id: {text:?}"));
        let bits = u128::from_str_radix(&text.trim().replace('-', ""), 16).map_err(|_| invalid())?;
        Ok(BootId(Uuid(bits.to_be_bytes())))
    }

    fn created_at(&self, dir: &Path) -> Option<WallMillis> {
        let created = fs::metadata(dir).and_then(|metadata| metadata.created()).ok()?;
        let millis = created.duration_since(UNIX_EPOCH).ok()?.as_millis();
        // Some file systems report 0 instead of no time.
        i64::try_from(millis).ok().filter(|millis| *millis > 0).map(WallMillis)
    }

    fn max_open_files(&self) -> Option<usize> {
        getrlimit(Resource::Nofile).current?.try_into().ok()
    }
}

/// Leaves out the free blocks that are reserved for root, as `df` does for its percentage. They would count as used.
fn to_disk_space(stats: &StatVfs) -> DiskSpace {
    if stats.f_blocks == 0 {
        // a tmpfs without a size limit reports zero blocks
        return DiskSpace { free: u64::MAX, total: u64::MAX };
    }
    let used = stats.f_blocks.saturating_sub(stats.f_bfree) * stats.f_frsize;
    let free = stats.f_bavail * stats.f_frsize;
    DiskSpace { free, total: used.saturating_add(free) }
}

/// A locked file. The operating system releases the lock when the file is closed.
struct LockedFile {
    _file: fs::File,
}

impl FileLock for LockedFile {}

struct OpenFile {
    file: fs::File,
    /// How to handle non-blocking reads without `RWF_NOWAIT`. Unset until the file system rejects that flag.
    fallback: OnceLock<ReadFallback>,
    fallback_logged: Arc<AtomicBool>,
}

/// How to handle a read that must not block, on a file system that does not support the `RWF_NOWAIT` flag.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadFallback {
    /// Do a normal read, because the file system is in memory. This can block only on swapped-out pages.
    Read,
    /// Always return `WouldBlock`, because the file system (such as overlayfs) cannot predict if a read will block.
    WouldBlock,
}

impl OpenFile {
    /// Reads from the page cache only. Fails with `EAGAIN` if the read would block.
    fn read_nowait(&self, buffer: &mut [u8], position: u64) -> Result<usize, Errno> {
        let mut filled = 0;
        while filled < buffer.len() {
            let mut slices = [IoSliceMut::new(&mut buffer[filled..])];
            match rustix::io::preadv2(&self.file, &mut slices, position + filled as u64, ReadWriteFlags::NOWAIT) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    /// Chooses the fallback for a file system that does not support `RWF_NOWAIT`.
    fn choose_fallback(&self) -> io::Result<ReadFallback> {
        let kind = rustix::fs::fstatfs(&self.file)?.f_type as u32;
        let fallback = if matches!(kind, TMPFS | RAMFS) { ReadFallback::Read } else { ReadFallback::WouldBlock };
        if fallback == ReadFallback::WouldBlock && !self.fallback_logged.swap(true, Ordering::Relaxed) {
            info!(
                event = "disk.nowait_unsupported",
                file_system = format!("{kind:#x}"),
                "detected a file system without non-blocking reads; old records will be read on worker threads, which \
                 is slower than on ext4 or XFS"
            );
        }
        Ok(fallback)
    }
}

impl File for OpenFile {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.read_at(&mut buffer[filled..], position + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn read_at_cached(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let fallback = match self.fallback.get() {
            Some(fallback) => *fallback,
            None => match self.read_nowait(buffer, position) {
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    let found = self.choose_fallback()?;
                    *self.fallback.get_or_init(|| found)
                }
                read => return Ok(read?), // `?` converts EAGAIN to `WouldBlock`
            },
        };
        match fallback {
            ReadFallback::Read => self.read_at(buffer, position),
            ReadFallback::WouldBlock => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn write_at(&self, slices: &[IoSlice<'_>], mut position: u64) -> io::Result<()> {
        let mut slices = slices.to_vec();
        let mut rest = slices.as_mut_slice();
        IoSlice::advance_slices(&mut rest, 0); // skips leading empty slices, so that an empty write succeeds
        while !rest.is_empty() {
            match rustix::io::pwritev(&self.file, rest, position) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    position += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn reserve(&self, length: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, length) {
            Err(Errno::OPNOTSUPP) => Ok(()), // without `fallocate`, space is allocated on write
            result => Ok(result?),
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_dir_succeeds_if_unsupported() {
        assert_eq!(fs::File::open("/proc").unwrap().sync_all().unwrap_err().kind(), io::ErrorKind::InvalidInput);
        SystemDisk::default().sync_dir(Path::new("/proc")).unwrap();
    }

    #[test]
    fn blocks_reserved_for_root_are_neither_free_nor_used() {
        let mut stats = rustix::fs::statvfs("/").unwrap();
        stats.f_frsize = 10;
        stats.f_blocks = 100;
        stats.f_bfree = 40;
        stats.f_bavail = 35;
        assert_eq!(to_disk_space(&stats), DiskSpace { free: 350, total: 950 });
    }

    #[test]
    fn reads_do_not_update_the_access_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = SystemDisk::default().open(&path, OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(b"data")], 0).unwrap();

        // With the usual `relatime` mount option, a read updates an access time that is this old.
        let long_ago = fs::FileTimes::new().set_accessed(UNIX_EPOCH);
        fs::File::open(&path).unwrap().set_times(long_ago).unwrap();
        file.read_at(&mut [0; 4], 0).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().atime(), 0);
    }
}
