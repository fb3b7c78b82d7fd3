//! Checks the repository's contents: top-level entries, dependencies, file sizes, titles, and references to paths.

use super::rules::{MAX_FILE_BYTES, Rules, TOP_LEVEL};
use super::{Report, Tree};

pub fn check(tree: &Tree, rules: &Rules, report: &mut Report) {
    check_top_level(tree, report);
    check_dependencies(tree, report);
    for (path, text) in tree.texts() {
        check_titles(path, text, report);
        check_machine_paths(path, text, rules, report);
        check_mentions(tree, path, text, report);
    }
    for (path, bytes) in tree.files() {
        if bytes.len() > MAX_FILE_BYTES && !rules.is_exempt(path, "bytes") {
            let fix = format!("reduce it to {MAX_FILE_BYTES} bytes, or generate it on demand instead of committing it");
            report.add(path, 1, format!("the file has {} bytes", bytes.len()), fix);
        }
    }
}

fn check_top_level(tree: &Tree, report: &mut Report) {
    let mut last = "";
    for path in tree.paths() {
        let entry = path.split('/').next().unwrap_or(path);
        if entry != last && !entry.starts_with('.') && !TOP_LEVEL.contains(&entry) {
            report.add(
                path,
                1,
                format!("`{entry}` is not allowed at the top level"),
                "move it into an existing directory",
            );
        }
        last = entry;
    }
}

/// Checks that each dependency has a comment that explains why it is needed, and that openraft is pinned.
fn check_dependencies(tree: &Tree, report: &mut Report) {
    let manifest = tree.text("Cargo.toml").unwrap_or_default();
    let mut section = "";
    for (index, line) in manifest.lines().enumerate() {
        if line.starts_with('[') {
            section = line;
            if line.contains("dependencies.") {
                let fix = "declare the dependency on one line, with a comment that gives the reason";
                report.add("Cargo.toml", index + 1, "the dependency is declared as a table", fix);
            }
        }
        if !section.ends_with("dependencies]") || line.is_empty() || line.starts_with(['[', '#']) {
            continue;
        }
        let (value, reason) = line.rsplit_once(" # ").unwrap_or((line, ""));
        if reason.trim().is_empty() {
            report.add(
                "Cargo.toml",
                index + 1,
                "the dependency has no stated reason",
                "append a `# reason` comment to its line",
            );
        }
        if value.starts_with("openraft") && !value.contains("\"=") {
            let fix = "pin it with `=`, because even patch releases change its behaviour";
            report.add("Cargo.toml", index + 1, "the openraft version is not pinned", fix);
        }
    }
}

fn check_titles(path: &str, text: &str, report: &mut Report) {
    if !path.ends_with(".md") {
        return;
    }
    let mut in_code = false;
    let mut titles = Vec::new();
    for (index, line) in text.lines().enumerate() {
        in_code ^= line.trim_start().starts_with("```");
        if !in_code && line.starts_with("# ") {
            titles.push(index + 1);
        }
    }
    match titles.as_slice() {
        [] => report.add(path, 1, "the page has no title", "start it with a `# Title` line"),
        [_, more @ ..] => {
            for line in more {
                report.add(
                    path,
                    *line,
                    "the page has more than one title",
                    "use `# ` once per page, and `## ` for sections",
                );
            }
        }
    }
}

/// Reports absolute paths that exist only on a developer's machine.
fn check_machine_paths(path: &str, text: &str, rules: &Rules, report: &mut Report) {
    const HOMES: &[&str] = &[concat!("/", "root/"), concat!("/", "home/"), concat!("/", "work/")];
    for (index, line) in text.lines().enumerate() {
        for home in HOMES.iter().filter(|home| !rules.is_exempt(path, home)) {
            let is_absolute = |at: usize| {
                let before = line[..at].chars().next_back();
                !before.is_some_and(|ch| ch.is_alphanumeric() || "_-.~/}$*<>".contains(ch))
            };
            if line.match_indices(home).any(|(at, _)| is_absolute(at)) {
                report.add(path, index + 1, format!("`{home}` is a machine-specific path"), "use a relative path");
            }
        }
    }
}

/// Reports comments and Markdown pages that refer to a file that does not exist, such as one that has moved.
fn check_mentions(tree: &Tree, path: &str, text: &str, report: &mut Report) {
    const EXTENSIONS: &[&str] = &[".rs", ".proto", ".wire", ".sh"];
    let is_page = path.ends_with(".md");
    if path.starts_with("tests/tidy") || !(is_page || EXTENSIONS.iter().any(|extension| path.ends_with(extension))) {
        return; // the tidy tests deliberately refer to missing files
    }
    for (index, line) in text.lines().enumerate() {
        let comment = if is_page { line } else { line.find("//").map_or("", |at| &line[at..]) };
        for name in comment.split('`').skip(1).step_by(2) {
            let is_file = EXTENSIONS.iter().any(|extension| name.len() > extension.len() && name.ends_with(extension))
                && name.chars().all(|ch| ch.is_ascii_alphanumeric() || "_-./".contains(ch));
            let is_match =
                |known: &str| known.strip_suffix(name).is_some_and(|before| !before.ends_with(|ch| ch != '/'));
            if is_file && !tree.paths().any(is_match) {
                report.add(
                    path,
                    index + 1,
                    format!("the referenced file `{name}` does not exist"),
                    "update the reference",
                );
            }
        }
    }
}
