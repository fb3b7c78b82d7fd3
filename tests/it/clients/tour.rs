//! Runs the quick-start commands from README.md as one shell script, as a user who pastes them would.

use tempfile::TempDir;

use super::tools::is_missing;
use crate::cluster::loopback_host;
use crate::harness::{self, print_log_line};
use crate::process::{DOHLE, with_timeout};

#[test]
fn readme_tour_runs_as_one_script() {
    if is_missing(&["kcat", "bash"]) {
        return;
    }
    harness::acquire_process_permit();
    let readme = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md")).unwrap();
    let (_, section) = readme.split_once("By hand, on one machine:").expect("README.md should contain the tour");
    let (tour, _) = section
        .split_once("```sh\n")
        .and_then(|(_, rest)| rest.split_once("```"))
        .expect("the tour should be a code block");
    // Use a dedicated host address, so that the tour's fixed ports are free.
    let script = format!(
        "set -eo pipefail; trap 'kill -9 $(jobs -p) || true' EXIT\n{}",
        tour.replace("localhost", &loopback_host())
    );
    let dir = TempDir::new().unwrap();
    let bin_dir = std::path::Path::new(DOHLE).parent().unwrap().display();
    let path = format!("{bin_dir}:{}", std::env::var("PATH").unwrap());
    let output = with_timeout("bash").args(["-c", &script]).env("PATH", path).current_dir(&dir).output().unwrap();
    let (stdout, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    errors.lines().for_each(|line| print_log_line("the tour", line));
    assert!(output.status.success(), "the tour exited with {}:\n{stdout}", output.status);
    assert!(!errors.contains(" panicked at "), "a node crashed: see the log");
    assert!(stdout.lines().any(|line| line.trim() == "1000"), "not all records were read:\n{stdout}");
}
