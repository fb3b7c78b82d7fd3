//! Private file system mounts for tests, without root privileges.
//!
//! A test that needs mounts is run again in a child process with its own mount namespace, which ends with that process.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::harness;
use crate::programs::skip;

/// The environment variable that tells a child test process that it may mount file systems.
const MAY_MOUNT: &str = "TEST_MAY_MOUNT";

/// The `unshare` flags to try, in order. The first set requires root, and the second creates a user namespace.
const UNSHARE_FLAGS: [&[&str]; 2] = [&["--mount"], &["--mount", "--user", "--map-root-user"]];

/// A shell script that mounts a file system on `$TMPDIR` and then runs the tests.
const MOUNT_SCRIPT: &str = r#"set -e
mount -t tmpfs tmpfs "$TMPDIR"
if [ "$0" = overlay ]; then
    mkdir "$TMPDIR/lower" "$TMPDIR/upper" "$TMPDIR/work"
    options="userxattr,lowerdir=$TMPDIR/lower,upperdir=$TMPDIR/upper,workdir=$TMPDIR/work"
    mount -t overlay -o "$options" overlay "$TMPDIR"
fi
exec "$@""#;

/// Runs the named tests in a child process whose temporary directory is on `tmpfs` or `overlay`.
pub fn rerun_on(file_system: &str, tests: &[&str]) {
    let Some(flags) = UNSHARE_FLAGS.into_iter().find(|flags| can_mount(flags)) else {
        return skip("`unshare` cannot mount file systems, either as root or in a user namespace");
    };
    harness::acquire_process_permit();
    let dir = TempDir::new().unwrap();
    let mut command = Command::new("unshare");
    command.args(flags).args(["sh", "-c", MOUNT_SCRIPT, file_system]).arg(std::env::current_exe().unwrap());
    command.arg("--exact").args(tests).env("TMPDIR", dir.path()).env(MAY_MOUNT, "1");
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        eprintln!("the tests on {file_system} failed with {}", output.status);
        text.lines().for_each(|line| eprintln!("  {line}"));
        // A second panic message would keep the runner from recognising a setup failure of the inner test.
        std::panic::resume_unwind(Box::new(()));
    }
    assert!(text.contains(&format!("{} passed", tests.len())), "some of the tests {tests:?} do not exist: {text}");
}

fn can_mount(flags: &[&str]) -> bool {
    let probe = Command::new("unshare").args(flags).arg("true").stderr(Stdio::null()).status();
    probe.is_ok_and(|status| status.success())
}

/// Returns true if this process may mount file systems. Otherwise runs `test` in a child that may, and returns false.
pub fn enter_namespace(test: &str) -> bool {
    let may_mount = std::env::var_os(MAY_MOUNT).is_some();
    if !may_mount {
        rerun_on("tmpfs", &[test]);
    }
    may_mount
}

/// Mounts an empty tmpfs of the given size at `dir`.
pub fn mount(dir: &Path, mebibytes: usize) {
    std::fs::create_dir_all(dir).unwrap();
    let size = format!("size={mebibytes}m");
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir).status();
    assert!(mounted.unwrap().success(), "failed to mount {}", dir.display());
}

/// Writes to a file until its file system is full.
pub fn fill(path: &Path) {
    let mut file = std::fs::File::create(path).unwrap();
    for bytes in [1 << 20, 4096, 1] {
        while file.write_all(&vec![1; bytes]).is_ok() {}
    }
}
