//! File systems of a test's own, which need no privileges: the tests that want them run once more, in a process that
//! sees mounts which nobody else does. They end with it.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::harness;

/// Set for a process that may mount. Nodes take what begins with `DOHLE_` for a setting.
const MAY_MOUNT: &str = "TEST_MAY_MOUNT";

/// How to become such a process: as root, or as somebody who is root among their own.
const WAYS: [&[&str]; 2] = [&["--mount"], &["--mount", "--user", "--map-root-user"]];

/// Mounts what temporary files are put on, and goes on with the test.
const PREPARE: &str = r#"set -e
mount -t tmpfs tmpfs "$TMPDIR"
if [ "$0" = overlay ]; then
    mkdir "$TMPDIR/lower" "$TMPDIR/upper" "$TMPDIR/work"
    options="userxattr,lowerdir=$TMPDIR/lower,upperdir=$TMPDIR/upper,workdir=$TMPDIR/work"
    mount -t overlay -o "$options" overlay "$TMPDIR"
fi
exec "$@""#;

/// Runs these tests of this program again, with `tmpfs` or `overlay` under their temporary files.
pub fn run_again_on(file_system: &str, tests: &[&str]) {
    let Some(way) = WAYS.into_iter().find(|way| can_mount(way)) else {
        let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
        assert!(!is_ci, "CI needs `unshare --mount`, as root or with user namespaces allowed");
        return println!("skipped: nothing can be mounted here, neither as root nor in a user namespace");
    };
    harness::acquire_process_permit();
    let folder = TempDir::new().unwrap();
    let mut command = Command::new("unshare");
    command.args(way).args(["sh", "-c", PREPARE, file_system]).arg(std::env::current_exe().unwrap());
    command.arg("--exact").args(tests).env("TMPDIR", folder.path()).env(MAY_MOUNT, "1");
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        eprintln!("the tests on {file_system} ended with {}", output.status);
        text.lines().for_each(|line| eprintln!("  {line}"));
        // A second panic message would keep the runner from recognising a setup failure of the inner test.
        std::panic::resume_unwind(Box::new(()));
    }
    assert!(text.contains(&format!("{} passed", tests.len())), "these are not the names of all of {tests:?}: {text}");
}

fn can_mount(way: &[&str]) -> bool {
    let probe = Command::new("unshare").args(way).arg("true").stderr(Stdio::null()).status();
    probe.is_ok_and(|status| status.success())
}

/// Whether this process may mount. If not, the test is run again by one that may, and there is nothing left to do here.
pub fn are_possible(test: &str) -> bool {
    let may_mount = std::env::var_os(MAY_MOUNT).is_some();
    if !may_mount {
        run_again_on("tmpfs", &[test]);
    }
    may_mount
}

/// Puts an empty file system of this size there, in memory.
pub fn mount(folder: &Path, mebibytes: usize) {
    std::fs::create_dir_all(folder).unwrap();
    let size = format!("size={mebibytes}m");
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(folder).status();
    assert!(mounted.unwrap().success(), "{} is not mounted", folder.display());
}

/// Writes to a file until there is no room left.
pub fn fill(path: &Path) {
    let mut file = std::fs::File::create(path).unwrap();
    for bytes in [1 << 20, 4096, 1] {
        while file.write_all(&vec![1; bytes]).is_ok() {}
    }
}
