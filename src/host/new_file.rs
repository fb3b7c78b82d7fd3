//! Writes a private file that appears atomically, and never replaces another file.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::{fs, process};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

/// Returns whether anything has this name, even a symbolic link without a target.
pub(crate) fn is_name_taken(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Fails if no file can be created in the directory of `path`. A command checks this before it does work whose result
/// it could not save.
pub(crate) fn check_creatable(path: &Path) -> io::Result<()> {
    let (temp_path, _) = create_temp_file(path)?;
    fs::remove_file(&temp_path)
}

/// Creates a file that only its owner can access (mode 0600). The file gets its name only once it is complete.
///
/// # Errors
///
/// Fails with [`io::ErrorKind::AlreadyExists`] if the name is taken.
pub(crate) fn write_new_private_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (temp_path, mut file) = create_temp_file(path)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_data());
    let result = written.and_then(|()| add_name(&temp_path, path));
    drop(fs::remove_file(&temp_path)); // after a rename, this name no longer exists
    result
}

/// Creates a private file next to `path`, and returns it with its own path.
fn create_temp_file(path: &Path) -> io::Result<(PathBuf, fs::File)> {
    let temp_path = path.with_added_extension(format!("{}.tmp", process::id()));
    let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temp_path)?;
    Ok((temp_path, file))
}

/// Gives the file at `temp_path` the name `path`. The kernel checks that the name is free, so there is no race.
fn add_name(temp_path: &Path, path: &Path) -> io::Result<()> {
    match renameat_with(CWD, temp_path, CWD, path, RenameFlags::NOREPLACE) {
        // Network file systems lack this flag, but have hard links.
        Err(Errno::INVAL | Errno::NOSYS) => fs::hard_link(temp_path, path),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_new_file_is_private_and_replaces_neither_a_file_nor_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        write_new_private_file(&file, b"first").unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

        let link = dir.path().join("link");
        symlink(dir.path().join("missing"), &link).unwrap();
        for taken in [&file, &link] {
            assert!(is_name_taken(taken), "{taken:?}");
            assert_eq!(write_new_private_file(taken, b"second").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        }
        assert_eq!(fs::read(&file).unwrap(), b"first");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "no other file should remain");
    }
}
