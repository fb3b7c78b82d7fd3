//! Checks that source files start with a comment and stay within the size limits, and that no Rust file or test script
//! is unused.

use std::collections::BTreeSet;

use super::lexer::Source;
use super::rules::{HEADERS, MAX_FILE_LINES, MAX_LINE_COLUMNS, WIDTH_LIMITED};
use super::{Report, Tree};

pub fn check(tree: &Tree, sources: &[Source<'_>], report: &mut Report) {
    for (path, text) in tree.texts() {
        check_header(path, text, report);
        check_columns(path, text, report);
    }
    for source in sources {
        check_length(source, report);
    }
    check_modules(tree, sources, report);
    check_scripts(tree, sources, report);
}

fn check_header(path: &str, text: &str, report: &mut Report) {
    let Some((_, prefix)) = HEADERS.iter().find(|(suffix, _)| path.ends_with(suffix)) else { return };
    let is_shebang = |line: &&str| line.starts_with("#!") && !line.starts_with("#![");
    let skipped = text.lines().take_while(is_shebang).count();
    let header = text.lines().nth(skipped).unwrap_or("");
    if header.strip_prefix(prefix).is_none_or(|sentence| sentence.trim().is_empty()) {
        let fix = format!("start it with `{prefix}` and a sentence that describes the file");
        report.add(path, skipped + 1, "the file has no header comment", fix);
    }
}

fn check_columns(path: &str, text: &str, report: &mut Report) {
    if !WIDTH_LIMITED.iter().any(|suffix| path.ends_with(suffix)) {
        return;
    }
    for (index, line) in text.lines().enumerate() {
        let columns = line.chars().count();
        if columns > MAX_LINE_COLUMNS {
            report.add(
                path,
                index + 1,
                format!("the line has {columns} columns"),
                format!("wrap it at {MAX_LINE_COLUMNS}"),
            );
        }
    }
}

fn check_length(source: &Source<'_>, report: &mut Report) {
    let lines = source.text.lines().count();
    if lines > MAX_FILE_LINES {
        let fix = format!("split it into files of at most {MAX_FILE_LINES} lines");
        report.add(source.path, 1, format!("the file has {lines} lines"), fix);
    }
}

/// Reports Rust files that no `mod` declaration reaches, because they are never compiled.
fn check_modules(tree: &Tree, sources: &[Source<'_>], report: &mut Report) {
    let roots = crate_roots(tree);
    let mut reached = BTreeSet::new();
    let mut pending = roots.clone();
    while let Some(path) = pending.pop() {
        if let Some(source) = sources.iter().find(|source| source.path == path)
            && reached.insert(source.path)
        {
            pending.extend(child_files(source, roots.contains(&path)));
        }
    }
    for source in sources {
        let is_checked = source.path.starts_with("src/") || source.path.starts_with("tests/");
        if is_checked && !reached.contains(source.path) {
            let fix = "declare it with `mod`, or add its target to Cargo.toml";
            report.add(source.path, 1, "this file is not compiled", fix);
        }
    }
}

/// Returns the crate roots: each `path` in a Cargo.toml, and the files that Cargo finds by convention.
fn crate_roots(tree: &Tree) -> Vec<String> {
    let mut crate_roots = Vec::new();
    for package in ["", "tests/fuzz/"] {
        let manifest = tree.text(&format!("{package}Cargo.toml")).unwrap_or_default();
        let declared = manifest.lines().filter_map(|line| line.strip_prefix("path = \"")?.strip_suffix('"'));
        crate_roots
            .extend(declared.chain(["src/lib.rs", "src/main.rs", "build.rs"]).map(|path| format!("{package}{path}")));
    }
    crate_roots
}

/// Returns the candidate file paths for each `mod` declaration in a file.
fn child_files(source: &Source<'_>, is_root: bool) -> Vec<String> {
    let dir = source.path.rsplit_once('/').map_or("", |(dir, _)| dir);
    let owns_dir = is_root || source.path.ends_with("/mod.rs");
    let module_dir = if owns_dir { dir } else { source.path.trim_end_matches(".rs") };
    let modules = source.inline_modules();
    let mut files = Vec::new();
    for token in source.find("mod").into_iter().filter(|token| source.word(token + 2) == ";") {
        let outer = modules.iter().filter(|(_, tokens)| tokens.contains(&token));
        let inline_path: String = outer.map(|(name, _)| format!("{name}/")).collect();
        let name = source.word(token + 1);
        files.push(format!("{module_dir}/{inline_path}{name}.rs"));
        files.push(format!("{module_dir}/{inline_path}{name}/mod.rs"));
    }
    for token in source.find("# [ path =") {
        files.extend(source.string(token + 4).map(|file| format!("{dir}/{file}")));
    }
    files
}

/// Reports test scripts that no test reads.
fn check_scripts(tree: &Tree, sources: &[Source<'_>], report: &mut Report) {
    let scripts = tree.paths().filter(|path| path.starts_with("tests/scripts/") && path.ends_with(".txt"));
    for path in scripts {
        let (dir, name) = path.rsplit_once('/').expect("a script path contains a directory");
        let dir = dir.trim_start_matches("tests/");
        if !sources.iter().any(|source| source.text.contains(dir) || source.text.contains(name)) {
            report.add(path, 1, "no test reads this script", format!("read `{dir}` in a test, or remove the script"));
        }
    }
}
