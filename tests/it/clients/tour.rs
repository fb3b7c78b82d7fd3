//! The tour of README.md, pasted into a shell as one block, as people do.

use tempfile::TempDir;

use super::tools::is_missing;
use crate::cluster::own_host;
use crate::harness::{self, print_log_line};
use crate::process::{DOHLE, with_timeout};

#[test]
fn the_tour_of_the_readme_can_be_pasted_as_one_block() {
    if is_missing(&["kcat", "bash"]) {
        return;
    }
    harness::acquire_process_permit();
    let readme = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md")).unwrap();
    let (_, by_hand) = readme.split_once("By hand, on one machine:").expect("the tour is there");
    let (tour, _) = by_hand.split_once("```sh\n").and_then(|(_, rest)| rest.split_once("```")).expect("it is a block");
    // On a host of our own its ports are free.
    let script =
        format!("set -eo pipefail; trap 'kill -9 $(jobs -p) || true' EXIT\n{}", tour.replace("localhost", &own_host()));
    let folder = TempDir::new().unwrap();
    let programs = std::path::Path::new(DOHLE).parent().unwrap().display();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
    let output = with_timeout("bash").args(["-c", &script]).env("PATH", path).current_dir(&folder).output().unwrap();
    let (stdout, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    errors.lines().for_each(|line| print_log_line("the tour", line));
    assert!(output.status.success(), "the tour ended with {}:\n{stdout}", output.status);
    assert!(!errors.contains(" panicked at "), "a node crashed: see the log");
    assert!(stdout.lines().any(|line| line.trim() == "1000"), "not all records were read:\n{stdout}");
}
