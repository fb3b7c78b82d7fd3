//! Checks the project's conventions that the compiler cannot enforce.
//!
//! The settings are tables in `tidy/rules.rs`. The checks are:
//!
//! - `layers.rs`: modules import only what their layer allows, pure modules stay pure, and only `host` does real I/O.
//! - `cycles.rs`: dependency cycles between files stay small.
//! - `patterns.rs`: there are no unfinished-work markers, unbounded queues, or tests that sleep or are ignored. Every
//!   `select!` is biased, every log line has an event id, and production code has no `String` errors.
//! - `files.rs`: files have a header and stay small, every Rust file is compiled, and every test script is used.
//! - `repository.rs`: the top level has only known entries, dependencies have a reason, Markdown pages have one title,
//!   files named in comments exist, and there are no large files or machine-specific paths.
//!
//! All violations are reported together, as `path:line: problem; fix`. Each rule has a test in `tidy/rule_tests.rs`
//! that plants a violation.
//!
//! Clippy checks function length, `unwrap()`, `todo!`, `unimplemented!` and `dbg!`; see `[lints]` in Cargo.toml.

#![allow(clippy::disallowed_methods, reason = "this test reads the repository from the real disk")]
#![allow(unreachable_pub, reason = "a test crate has no public API")]

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

#[path = "tidy/rules.rs"]
mod rules;

#[path = "tidy/lexer.rs"]
mod lexer;

#[path = "tidy/paths.rs"]
mod paths;

#[path = "tidy/layers.rs"]
mod layers;

#[path = "tidy/cycles.rs"]
mod cycles;

#[path = "tidy/patterns.rs"]
mod patterns;

#[path = "tidy/files.rs"]
mod files;

#[path = "tidy/repository.rs"]
mod repository;

#[path = "tidy/rule_tests.rs"]
mod rule_tests;

use lexer::Source;
use paths::PathRef;
use rules::Rules;

#[test]
fn project_is_tidy() {
    let root = std::env::var("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR");
    let violations = check(&Tree::read(Path::new(&root)), &Rules::for_project());
    let report: String = violations.iter().map(|violation| format!("{violation}\n")).collect();
    assert!(violations.is_empty(), "found {} tidy violations:\n{report}", violations.len());
}

/// Runs all checks on a tree and returns the violations, sorted by file and line.
fn check(tree: &Tree, rules: &Rules) -> Vec<Violation> {
    let mut report = Report::default();
    let sources: Vec<Source<'_>> =
        tree.texts().filter(|(path, _)| path.ends_with(".rs")).map(|(path, text)| Source::read(path, text)).collect();
    files::check(tree, &sources, &mut report);
    let files: Vec<(Source<'_>, Vec<PathRef>)> = sources
        .into_iter()
        .map(|source| {
            let paths = paths::extract(&source);
            (source, paths)
        })
        .collect();
    for (source, paths) in &files {
        layers::check(source, paths, rules, &mut report);
        patterns::check(source, paths, rules, &mut report);
    }
    cycles::check(&files, &mut report);
    repository::check(tree, rules, &mut report);
    report.into_sorted()
}

/// A broken rule, with its location and a suggested fix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Violation {
    path: String,
    line: usize,
    problem: String,
    fix: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}; {}", self.path, self.line, self.problem, self.fix)
    }
}

/// The violations found so far.
#[derive(Default)]
struct Report(Vec<Violation>);

impl Report {
    fn add(&mut self, path: &str, line: usize, problem: impl Into<String>, fix: impl Into<String>) {
        self.0.push(Violation { path: path.to_owned(), line, problem: problem.into(), fix: fix.into() });
    }

    fn into_sorted(mut self) -> Vec<Violation> {
        self.0.sort();
        self.0.dedup();
        self.0
    }
}

/// The contents of a repository's files, keyed by path.
#[derive(Default)]
struct Tree(BTreeMap<String, Vec<u8>>);

impl Tree {
    /// Reads the files that git tracks or would track. Without git, reads everything except build and run output.
    fn read(root: &Path) -> Self {
        let paths = tracked_files(root).unwrap_or_else(|| walk_files(root));
        let files = paths.into_iter().filter_map(|path| {
            let bytes = fs::read(root.join(&path)).ok()?; // git still lists a file that was just deleted
            Some((path, bytes))
        });
        Self(files.collect())
    }

    fn paths(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    fn files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.iter().map(|(path, bytes)| (path.as_str(), bytes.as_slice()))
    }

    fn texts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.files().filter_map(|(path, bytes)| Some((path, std::str::from_utf8(bytes).ok()?)))
    }

    fn text(&self, path: &str) -> Option<&str> {
        std::str::from_utf8(self.0.get(path)?).ok()
    }
}

fn tracked_files(root: &Path) -> Option<Vec<String>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(root);
    let listed = git.output().ok().filter(|output| output.status.success())?;
    let paths = String::from_utf8(listed.stdout).expect("file names in the repository are UTF-8");
    Some(paths.split_terminator('\0').map(str::to_owned).collect())
}

fn walk_files(root: &Path) -> Vec<String> {
    let mut files = Vec::new();
    let mut dirs = vec![PathBuf::new()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(root.join(&dir)).expect("failed to list a repository directory") {
            let entry = entry.expect("failed to read a directory entry");
            let path = dir.join(entry.file_name());
            let is_generated = ["target", "dohle-data", ".git"].iter().any(|name| path.as_path() == Path::new(name));
            match entry.file_type() {
                _ if is_generated => {}
                Ok(kind) if kind.is_dir() => dirs.push(path),
                _ => files.push(path.to_str().expect("file names in the repository are UTF-8").to_owned()),
            }
        }
    }
    files
}
