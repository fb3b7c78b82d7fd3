//! Runs the commands of the README tour and the getting-started page, as a user who pastes them into bash would.
//!
//! A command is a line of a `console` block that starts with `$ `. It continues on the next line if it ends with a
//! backslash. Installation steps are in `sh` blocks, which are not run.

use std::path::Path;

use tempfile::TempDir;

use crate::cluster::loopback_host;
use crate::harness::{self, print_log_line};
use crate::process::{DOHLE, with_timeout};
use crate::programs::is_missing;

/// Shell code that runs before the commands of a documentation page. It makes the script stop at the first failure. On
/// exit, it kills the remaining nodes and copies their logs to stderr.
///
/// The pages sleep only after they have killed a node. If that was the active controller, a busy machine can need
/// longer to fence it, so the sleep also waits for that.
const PRELUDE: &str = r#"set -eo pipefail
trap 'status=$?; set +e; trap - ERR; kill -9 $(jobs -p) 2>/dev/null; wait; cat *.log >&2 2>/dev/null; exit $status' EXIT
trap 'echo "failed command: $BASH_COMMAND" >&2' ERR
rm() { cat */*.log >&2; command rm "$@"; } # keep the logs when a page deletes its directory
function sleep { command sleep "$@"; until dohle events 2>&1 | grep fenced >/dev/null; do command sleep 0.1; done; }
"#;

#[test]
fn readme_tour_reads_all_records_after_the_kill() {
    run_page("README.md", 11, &[1000]);
}

#[test]
fn getting_started_reads_all_records_and_resumes_its_group_after_the_kill() {
    run_page("docs/getting-started.md", 12, &[1000, 1000, 1200, 200]);
}

/// Runs the shell commands of a Markdown page. The page counts consumed records with `wc -l`. Both the counts printed
/// on the page and the actual counts must equal `counts`.
///
/// `localhost:9xxx` becomes port `<port_prefix>xxx` on this process's own loopback address. These ports are free if
/// each page has a different prefix below 20, because other tests allocate ports from 20,000.
fn run_page(page: &str, port_prefix: u8, counts: &[usize]) {
    if is_missing(&["kcat"]) {
        return;
    }
    harness::acquire_process_permit();
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).unwrap();
    let (commands, documented_output) = parse_console_blocks(&text);
    assert_eq!(record_counts(&documented_output), counts, "{page} should show the expected record counts");

    let address_prefix = format!("{}:{port_prefix}", loopback_host());
    let script = format!("{PRELUDE}{}", commands.replace("localhost:9", &address_prefix));
    let dir = TempDir::new().unwrap();
    let bin_dir = Path::new(DOHLE).parent().unwrap().display();
    let output = with_timeout("bash")
        .args(["-c", &script])
        .env("PATH", format!("{bin_dir}:{}", std::env::var("PATH").unwrap()))
        // Override the default peer and admin addresses, for commands that do not set them.
        .env("DOHLE_PEER_LISTEN", format!("{address_prefix}093"))
        .env("DOHLE_ADMIN_LISTEN", format!("{address_prefix}094"))
        .env_remove("DOHLE_ADMIN")
        .current_dir(&dir)
        .output()
        .unwrap();

    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    stderr.lines().for_each(|line| print_log_line(page, line));
    let failed_command = stderr.lines().find(|line| line.starts_with("failed command: ")).unwrap_or_default();
    assert!(output.status.success(), "{page} ended with {}\n{failed_command}\n{stdout}", output.status);
    assert!(!stderr.contains(" panicked at "), "a node crashed: see the log");
    assert_eq!(record_counts(&stdout), counts, "the consumers should read every record:\n{stdout}");
}

/// Returns the commands and the output in the `console` blocks of a Markdown page.
fn parse_console_blocks(text: &str) -> (String, String) {
    let (mut commands, mut output) = (String::new(), String::new());
    for rest in text.split("```console\n").skip(1) {
        let (block, _) = rest.split_once("```").expect("the code block should be closed");
        for line in block.split_inclusive('\n') {
            match line.strip_prefix("$ ") {
                Some(command) => commands.push_str(command),
                None if commands.ends_with("\\\n") => commands.push_str(line),
                None => output.push_str(line),
            }
        }
    }
    (commands, output)
}

/// Returns the results of `wc -l`, which are the lines that contain only a number.
fn record_counts(output: &str) -> Vec<usize> {
    output.lines().filter_map(|line| line.trim().parse().ok()).collect()
}
