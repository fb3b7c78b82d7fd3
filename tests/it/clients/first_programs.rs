//! Runs the programs of `docs/first-program.md` with the page's own commands, and compares their output with the page.
//! Also runs the test suites of `docs/dev.md`, which start their own clusters.

use std::fs;
use std::path::Path;

use regex::Regex;
use serde_json::Value;
use tempfile::TempDir;

use super::tools::{client_path, run};
use crate::cluster::Cluster;
use crate::harness;
use crate::process::{DOHLE, with_timeout};
use crate::programs::is_missing;

/// Follows the page's instructions for one language. Only the address of the node differs from the page.
fn check_program(language: &str) {
    let section = read_section("first-program.md", language);
    let files = TempDir::new().unwrap();
    save_files(&section, files.path());
    let run_with_client = |command: &str| {
        let mut script = with_timeout(&client_path("first-program.sh"));
        run(script.current_dir(&files).args([code_block(&section, "sh"), command]), "")
    };
    harness::setup("install a client", || run_with_client("true"));

    // By default, a new group waits three seconds for more members.
    let cluster = Cluster::start(1, &["group.initial.rebalance.delay.ms=0"]);
    run_dohle(&cluster, code_block(&read_section("first-program.md", "Create the topic"), "sh"));

    let session = code_block(&section, "console").strip_prefix("$ ").unwrap();
    let (command, expected_output) = session.split_once('\n').unwrap();
    let result = run_with_client(&command.replace("localhost:9092", cluster.kafka(1)));
    assert_eq!(result.output, expected_output, "{}", result.errors);

    // The page says that a second run continues at offset 3.
    let group: Value = serde_json::from_str(&run_dohle(&cluster, "dohle group describe billing -o json")).unwrap();
    assert_eq!(group["partitions"][0]["committed"], 3, "{group}");
}

/// Follows the instructions for one test framework. `success` is what that framework prints if one test has passed.
fn check_test_suite(framework: &str, success: &str) {
    let section = read_section("dev.md", framework);
    let files = TempDir::new().unwrap();
    save_files(&section, files.path());
    let bin = Path::new(DOHLE).parent().unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let run_with_client = |command: &str| {
        let mut script = with_timeout(&client_path("first-program.sh"));
        // `go test` would otherwise analyse the client library, which takes longer than the test.
        script.env("PATH", &path).env("GOFLAGS", format!("{} -vet=off", std::env::var("GOFLAGS").unwrap_or_default()));
        run(script.current_dir(&files).args([code_block(&section, "sh"), command]), "")
    };
    harness::setup("install a client", || run_with_client("true"));

    harness::acquire_process_permit();
    let (_, last_step) = section.split_once("Run the test:").unwrap();
    let result = run_with_client(code_block(last_step, "sh"));
    assert!(result.output.contains(success), "{}{}", result.output, result.errors);
}

/// Returns the part of a page between this heading and the next.
fn read_section(page: &str, heading: &str) -> String {
    let page = fs::read_to_string(format!("{}/docs/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).expect("the page should have this heading");
    rest.split("\n## ").next().unwrap().to_owned()
}

/// Returns the contents of the first code block in this language.
fn code_block<'a>(section: &'a str, language: &str) -> &'a str {
    let (_, rest) = section.split_once(&format!("```{language}\n")).expect("the section should have this code block");
    rest.split("```").next().unwrap()
}

/// Writes each code block that the section tells the reader to save.
fn save_files(section: &str, directory: &Path) {
    let instruction = Regex::new(r"(?s)this file as `([^`]+)`:\n\n```[a-z]+\n(.*?)```").unwrap();
    for found in instruction.captures_iter(section) {
        let (_, [name, contents]) = found.extract();
        fs::write(directory.join(name), contents).unwrap();
    }
}

/// Runs a `dohle` command line against the cluster, and returns its output.
fn run_dohle(cluster: &Cluster, command_line: &str) -> String {
    let arguments = command_line.strip_prefix("dohle ").unwrap().split_whitespace();
    run(with_timeout(DOHLE).env("DOHLE_ADMIN", cluster.admin(1)).args(arguments), "").output
}

mod java {
    use super::*;

    #[test]
    fn first_java_program_works() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        check_program("Java");
    }

    #[test]
    fn dev_example_for_junit_passes() {
        if is_missing(&["java", "javac", "mvn"]) {
            return;
        }
        check_test_suite("JUnit", " 1 tests successful");
    }
}

mod python {
    use super::*;

    #[test]
    fn first_python_program_works() {
        if is_missing(&["python3"]) {
            return;
        }
        check_program("Python");
    }

    #[test]
    fn dev_example_for_pytest_passes() {
        if is_missing(&["python3"]) {
            return;
        }
        check_test_suite("pytest", "1 passed");
    }
}

mod go {
    use super::*;

    #[test]
    fn first_go_program_works() {
        if is_missing(&["go"]) {
            return;
        }
        check_program("Go");
    }

    #[test]
    fn dev_example_for_go_test_passes() {
        if is_missing(&["go"]) {
            return;
        }
        check_test_suite("go test", "PASS");
    }
}
