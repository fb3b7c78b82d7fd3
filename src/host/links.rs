//! Creates symbolic links to the running executable.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::{env, fs, io};

/// Links each of `names` in `directory` to the running executable. Keeps links that already point to it.
///
/// # Errors
///
/// Fails with [`io::ErrorKind::AlreadyExists`], before it creates any link, if another file has one of the names.
pub(crate) fn link_executable(directory: &Path, names: &[String]) -> io::Result<()> {
    let executable = env::current_exe()?.canonicalize()?;
    let mut missing = Vec::new();
    for path in names.iter().map(|name| directory.join(name)) {
        if path.symlink_metadata().is_err() {
            missing.push(path);
        } else if !path.canonicalize().is_ok_and(|target| target == executable) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{} already exists", path.display())));
        }
    }
    fs::create_dir_all(directory)?;
    missing.iter().try_for_each(|path| symlink(&executable, path))
}
