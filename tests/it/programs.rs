//! Decides whether a test that needs an outside program can run.
//!
//! `deploy/test.sh` provides only kcat. A test that needs any other program must be in a module that is named after
//! one of the areas in that script, such as `java`. `deploy/test.sh --ecosystem` installs the programs of those areas
//! and runs their tests.
//!
//! A test that cannot run is skipped with a message. With `CI=true` it fails instead, so that CI cannot pass without
//! it.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::harness;

/// The environment variable with which `deploy/test.sh` says that it runs only the tests outside the areas.
const ONLY_KCAT: &str = "TEST_ONLY_KCAT";

/// Returns whether to skip the test because one of `programs` cannot be used. If the test needs Java, also waits until
/// the limit on concurrent JVM tests allows it to run.
pub fn is_missing(programs: &[&str]) -> bool {
    // Without this check, a test in the wrong module would pass on every machine that happens to have its programs.
    assert!(
        std::env::var_os(ONLY_KCAT).is_none() || programs == ["kcat"],
        "this test needs {programs:?}, so it belongs in a module for one of the areas of deploy/test.sh"
    );
    let missing: Vec<&str> = programs.iter().copied().filter(|program| !is_usable(program)).collect();
    if !missing.is_empty() {
        skip(&format!("these programs are missing, incomplete or too old: {}", missing.join(", ")));
    } else if programs.contains(&"java") {
        harness::acquire_jvm_permit();
    }
    !missing.is_empty()
}

/// Reports why the current test cannot run on this machine. Panics with `CI=true`.
pub fn skip(reason: &str) {
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(!is_ci, "CI must run this test, but {reason}");
    // The test framework hides what a passing test prints with `eprintln!`, but not what it writes to the handle.
    let message = format!("skipped {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    std::io::stderr().write_all(message.as_bytes()).unwrap();
}

fn is_usable(program: &str) -> bool {
    let check = match program {
        // Debian installs Python without the module that creates virtual environments.
        "python3" => "python3 -c 'import ensurepip'".to_owned(),
        // From 1.21 on, Go downloads the newer toolchain that a module requires. That version added this variable.
        "go" => "test -n \"$(go env GOTOOLCHAIN)\"".to_owned(),
        _ => format!("command -v {program}"),
    };
    let status = Command::new("sh").args(["-c", &check]).stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.unwrap().success()
}
