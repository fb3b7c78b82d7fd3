//! Identifies a mounted file system, so that a restarted broker can prove that it is not on a clone (T8).
//!
//! A clone has the same contents, inodes and UUID as its original, and gets the same device number if it is mounted
//! after that was unmounted. This includes the anonymous numbers of file systems without a device. A disk's sequence
//! number is not enough either, because it stays when a partition is replaced or the device mapper loads another table.
//!
//! The evidence is therefore a value that the kernel chooses when it mounts the file system, and keeps only in memory.
//! The id of a mount does not qualify, because it differs in each mount namespace, and so at each start of a service.
//!
//! | File system | Evidence |
//! |---|---|
//! | ext4, XFS | The inode of its directory in `/sys/fs`, and the sequence number of its disk |
//! | Btrfs | The inodes of the directories in `/sys/fs/btrfs`, and the id of the subvolume |
//! | tmpfs | Its random id |
//!
//! All others have none. ZFS reads its id from the pool, and overlayfs from its upper directory, so a clone of the disk
//! has the same one.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};

/// The `statfs` magic numbers of file systems (linux/magic.h).
const EXT4: u32 = 0xef53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683e;
pub(super) const TMPFS: u32 = 0x0102_1994;

/// A directory's file system, as `stat` and `statfs` report it.
struct FileSystem {
    magic: u32,
    id: u64,
    device: u64,
}

/// Returns a number that stays the same only while the file system of `dir` stays mounted, or `None` if Linux offers no
/// evidence of that. It is unique within one boot.
pub(super) fn identify(dir: &Path, device: u64) -> Option<u64> {
    let magic = rustix::fs::statfs(dir).ok()?.f_type as u32;
    let id = rustix::fs::statvfs(dir).ok()?.f_fsid;
    let evidence = read_evidence(Path::new("/sys"), &FileSystem { magic, id, device })?;

    // The result is compared across upgrades, so the standard library's hash function, which may change, is unfit.
    let bytes: Vec<u8> = evidence.into_iter().flat_map(u64::to_be_bytes).collect();
    let hash = digest(&SHA256, &bytes);
    hash.as_ref().first_chunk::<8>().copied().map(u64::from_be_bytes)
}

fn read_evidence(sys: &Path, file_system: &FileSystem) -> Option<Vec<u64>> {
    match file_system.magic {
        EXT4 => read_block_evidence(sys, "fs/ext4", file_system.device),
        XFS => read_block_evidence(sys, "fs/xfs", file_system.device),
        BTRFS => read_btrfs_evidence(sys, file_system.id),
        // Before Linux 5.13, every tmpfs has the id 0.
        TMPFS if file_system.id != 0 => Some(vec![file_system.id]),
        _ => None,
    }
}

/// The driver creates a directory with the device's name when it mounts the file system, and removes it when the last
/// mount ends. Old kernels reuse the inodes of such directories, but none that has sequence numbers does.
fn read_block_evidence(sys: &Path, driver: &str, device: u64) -> Option<Vec<u64>> {
    let link = sys.join(format!("dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)));
    let sequence = read_disk_sequence(&link)?;
    let target = fs::read_link(&link).ok()?;
    let mounted = fs::metadata(sys.join(driver).join(target.file_name()?)).ok()?;
    Some(vec![sequence, mounted.ino()])
}

/// Btrfs names its directories after UUIDs, which `statfs` does not report, so the inodes of all of them count. A
/// snapshot is within the same file system, but has another `subvolume_id`.
fn read_btrfs_evidence(sys: &Path, subvolume_id: u64) -> Option<Vec<u64>> {
    let mut evidence = Vec::new();
    let mut has_unique_inodes = false;
    for entry in fs::read_dir(sys.join("fs/btrfs")).ok()? {
        let path = entry.ok()?.path();
        evidence.push(fs::metadata(&path).ok()?.ino());

        // Only a kernel that has sequence numbers is known not to reuse these inodes.
        let mut devices = fs::read_dir(path.join("devices")).into_iter().flatten().flatten();
        has_unique_inodes |= devices.any(|device| read_disk_sequence(&device.path()).is_some());
    }
    evidence.sort_unstable();
    evidence.push(subvolume_id);
    has_unique_inodes.then_some(evidence)
}

/// Returns the number that Linux 5.15 and later gives a disk when it is attached, and never reuses until a reboot.
fn read_disk_sequence(device: &Path) -> Option<u64> {
    // The directory of a partition is inside that of its disk.
    let text = fs::read_to_string(device.join("diskseq")).or_else(|_| fs::read_to_string(device.join("../diskseq")));
    text.ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    /// Imitates `/sys` with a disk 8:0 and its partition 8:1, on which nothing is mounted.
    fn create_sys() -> TempDir {
        let dir = TempDir::new().unwrap();
        let sys = dir.path();
        fs::create_dir_all(sys.join("devices/sda/sda1")).unwrap();
        fs::create_dir_all(sys.join("dev/block")).unwrap();
        fs::write(sys.join("devices/sda/diskseq"), "27\n").unwrap();
        symlink("../../devices/sda", sys.join("dev/block/8:0")).unwrap();
        symlink("../../devices/sda/sda1", sys.join("dev/block/8:1")).unwrap();
        dir
    }

    /// Gives a directory a new inode, as a new mount does. The old one stays in use, so that it is not chosen again.
    fn mount_again(sys: &Path, mounted: &Path) {
        fs::rename(mounted, sys.join("unmounted")).unwrap();
        fs::create_dir(mounted).unwrap();
    }

    #[test]
    fn ext4_and_xfs_are_identified_only_while_they_stay_mounted_on_a_numbered_disk() {
        for (magic, minor, mounted) in [(EXT4, 0, "fs/ext4/sda"), (XFS, 1, "fs/xfs/sda1")] {
            let dir = create_sys();
            let sys = dir.path();
            let file_system = FileSystem { magic, id: 5, device: rustix::fs::makedev(8, minor) };
            let read = || read_evidence(sys, &file_system);
            assert_eq!(read(), None);

            fs::create_dir_all(sys.join(mounted)).unwrap();
            let original = read().unwrap();
            assert_eq!(read().unwrap(), original);
            mount_again(sys, &sys.join(mounted));
            assert_ne!(read().unwrap(), original);

            fs::remove_file(sys.join("devices/sda/diskseq")).unwrap();
            assert_eq!(read(), None);
        }
    }

    #[test]
    fn btrfs_differs_from_its_snapshots_and_from_a_later_mount() {
        let dir = create_sys();
        let sys = dir.path();
        let mounted = sys.join("fs/btrfs/uuid");
        let add_device = || {
            fs::create_dir_all(mounted.join("devices")).unwrap();
            symlink(sys.join("devices/sda/sda1"), mounted.join("devices/sda1")).unwrap();
        };
        let read = |id: u64| read_evidence(sys, &FileSystem { magic: BTRFS, id, device: 45 });
        add_device();
        let original = read(5).unwrap();
        assert_eq!(read(5).unwrap(), original);
        assert_ne!(read(6).unwrap(), original);

        mount_again(sys, &mounted);
        add_device();
        assert_ne!(read(5).unwrap(), original);

        fs::remove_file(sys.join("devices/sda/diskseq")).unwrap();
        assert_eq!(read(5), None);
    }

    #[test]
    fn without_sysfs_only_a_tmpfs_with_an_id_is_identified() {
        const OVERLAY: u32 = 0x794c_7630;
        const ZFS: u32 = 0x2fc1_2fc1;
        const NFS: u32 = 0x6969;
        let empty = TempDir::new().unwrap();
        let read = |magic: u32, id: u64| read_evidence(empty.path(), &FileSystem { magic, id, device: 45 });
        assert_eq!(read(TMPFS, 5), Some(vec![5]));
        assert_eq!(read(TMPFS, 0), None);
        for magic in [EXT4, XFS, BTRFS, OVERLAY, ZFS, NFS] {
            assert_eq!(read(magic, 5), None, "{magic:#x}");
        }
    }
}
