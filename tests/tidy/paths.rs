//! Extracts the Rust paths that a file uses, resolving nested `use` trees, aliases, `self` and `super`.
//!
//! For example, `use std::{fs as files, thread};` yields `std::fs` and `std::thread`, and a later `files::read` yields
//! `std::fs::read`. In `src/log/mod.rs`, `super::base::ids` yields `crate::base::ids`.
//!
//! The following are not resolved: names imported by a glob (the checks examine the glob itself), imports that build on
//! another import, and paths inside strings (`#[serde(default = "…")]`).

use std::ops::Range;

use super::lexer::{Source, is_word};

/// One occurrence of a Rust path, such as `std::fs::File`, in a source file.
pub struct PathRef {
    pub token: usize,
    /// The segments of the Rust path before aliases are resolved. `use a::{b, c}` yields `a::b` and `a::c`.
    pub written: Vec<String>,
    /// The Rust path after resolving aliases, `self` and `super`.
    pub path: Vec<String>,
    pub kind: PathKind,
}

/// The syntactic context in which a path occurs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PathKind {
    Inline,
    Use,
    /// A re-export.
    PubUse,
}

/// A name that a `use` declaration brings into scope.
struct Import {
    token: usize,
    path: Vec<String>,
    name: String,
    kind: PathKind,
    scope: Range<usize>,
}

pub fn extract(source: &Source<'_>) -> Vec<PathRef> {
    let (imports, inline) = scan(source);
    let file_module = module_path(source.path);
    let modules = source.inline_modules();
    let absolute = |token: usize, path: &[String]| {
        let inner = modules.iter().filter(|(_, tokens)| tokens.contains(&token)).map(|(name, _)| name.to_string());
        to_absolute(path, file_module.iter().cloned().chain(inner).collect())
    };

    let mut path_refs = Vec::new();
    for import in &imports {
        let path = absolute(import.token, &import.path);
        path_refs.push(PathRef { token: import.token, written: import.path.clone(), path, kind: import.kind });
    }
    for (token, written) in inline {
        let is_in_scope = |import: &&Import| import.name == written[0] && import.scope.contains(&token);
        let path = match imports.iter().filter(is_in_scope).max_by_key(|import| import.scope.start) {
            Some(import) => [absolute(import.token, &import.path), written[1..].to_vec()].concat(),
            None => absolute(token, &written),
        };
        path_refs.push(PathRef { token, written, path, kind: PathKind::Inline });
    }
    path_refs
}

/// Returns a file's imports, and the Rust paths (such as `a::b`) that occur outside its `use` declarations.
fn scan(source: &Source<'_>) -> (Vec<Import>, Vec<(usize, Vec<String>)>) {
    let mut imports = Vec::new();
    let mut inline = Vec::new();
    let mut open_braces = Vec::new();
    let mut token = 0;
    while token < source.len() {
        match source.word(token) {
            "use" if source.word(token + 1) != "<" => {
                let scope = open_braces.last().map_or(0..source.len(), |open| *open..source.closing_bracket(*open));
                let is_reexport = token > 0 && matches!(source.word(token - 1), "pub" | ")");
                let kind = if is_reexport { PathKind::PubUse } else { PathKind::Use };
                token = read_use(source, token + 1, Vec::new(), (kind, &scope), &mut imports);
                continue;
            }
            "{" => open_braces.push(token),
            "}" => drop(open_braces.pop()),
            word if is_word(word) && source.word(token + 1) == "::" => {
                let path = read_path(source, token);
                let next = token + 2 * path.len() - 1;
                inline.push((token, path));
                token = next;
                continue;
            }
            _ => {}
        }
        token += 1;
    }
    (imports, inline)
}

/// Reads a path such as `a::b::c` that starts at token `first`.
fn read_path(source: &Source<'_>, first: usize) -> Vec<String> {
    let mut path = vec![source.word(first).to_owned()];
    let mut token = first + 1;
    while source.word(token) == "::" && is_word(source.word(token + 1)) {
        path.push(source.word(token + 1).to_owned());
        token += 2;
    }
    path
}

/// Reads one branch of a `use` tree, and returns the token that follows it.
fn read_use(
    source: &Source<'_>,
    mut token: usize,
    mut path: Vec<String>,
    (kind, scope): (PathKind, &Range<usize>),
    imports: &mut Vec<Import>,
) -> usize {
    let first = token;
    let mut alias = None;
    loop {
        match source.word(token) {
            "{" => {
                let close = source.closing_bracket(token);
                while token < close && matches!(source.word(token), "{" | ",") {
                    token = read_use(source, token + 1, path.clone(), (kind, scope), imports);
                }
                return close + 1;
            }
            "," | "}" | ";" | "" => break,
            "::" => token += 1,
            "as" => {
                alias = Some(source.word(token + 1).to_owned());
                token += 2;
            }
            word => {
                path.push(word.to_owned());
                token += 1;
            }
        }
    }
    if path.len() > 1 && path.last().is_some_and(|last| last == "self") {
        path.pop();
    }
    if let Some(name) = alias.or_else(|| path.last().cloned()).filter(|_| token > first) {
        imports.push(Import { token: first, path, name, kind, scope: scope.clone() });
    }
    token
}

/// Returns a file's module path: `log` for `src/log/mod.rs`, and `log::index` for `src/log/index.rs`.
pub fn module_path(path: &str) -> Vec<String> {
    let module = path.trim_start_matches("src/").trim_end_matches(".rs");
    module.split('/').filter(|part| !matches!(*part, "mod" | "lib" | "main")).map(str::to_owned).collect()
}

/// Converts a Rust path written inside `module` to an absolute one, by resolving a leading `self` or `super`.
fn to_absolute(path: &[String], mut module: Vec<String>) -> Vec<String> {
    let mut rest = path;
    match path[0].as_str() {
        "dohle" => return [vec!["crate".to_owned()], path[1..].to_vec()].concat(),
        "self" | "super" => {}
        _ => return path.to_vec(),
    }
    while let Some(step @ ("self" | "super")) = rest.first().map(String::as_str) {
        if step == "super" {
            module.pop();
        }
        rest = &rest[1..];
    }
    [vec!["crate".to_owned()], module, rest.to_vec()].concat()
}

mod tests {
    use super::*;

    fn resolved(path: &str, text: &str) -> Vec<String> {
        extract(&Source::read(path, text)).iter().map(|path_ref| path_ref.path.join("::")).collect()
    }

    #[test]
    fn expands_nested_use_trees() {
        let text = "pub use crate::{base::{self, ids::{A, B as C},}, wire::*};";
        let all = ["crate::base", "crate::base::ids::A", "crate::base::ids::B", "crate::wire::*"];
        assert_eq!(resolved("src/log/index.rs", text), all);
    }

    #[test]
    fn finds_paths_in_code() {
        let text =
            "pub(in crate::log) fn f<T: crate::base::A>(x: ::tokio::B) { $crate::wire::c::<crate::d::E>(); x.e() }";
        let all = ["crate::log", "crate::base::A", "tokio::B", "crate::wire::c", "crate::d::E"];
        assert_eq!(resolved("src/log/index.rs", text), all);
    }

    #[test]
    fn resolves_imported_names() {
        let text = "use std::fs as files; use tokio::task::{self}; fn f() { files::read(); task::spawn(); own::g() }";
        let all = ["std::fs", "tokio::task", "std::fs::read", "tokio::task::spawn", "own::g"];
        assert_eq!(resolved("src/log/index.rs", text), all);
    }

    #[test]
    fn innermost_import_wins() {
        let text = "use std::time::Instant; mod tests { use tokio::time::Instant; fn f() { Instant::now() } }
                    fn g() { Instant::now() }";
        let all =
            ["std::time::Instant", "tokio::time::Instant", "tokio::time::Instant::now", "std::time::Instant::now"];
        assert_eq!(resolved("src/log/index.rs", text), all);
    }

    #[test]
    fn makes_relative_paths_absolute() {
        assert_eq!(resolved("src/log/index.rs", "use super::reader::A; use self::b::B;"), {
            ["crate::log::reader::A", "crate::log::index::b::B"]
        });
        assert_eq!(resolved("src/log/mod.rs", "use super::wire::A;"), ["crate::wire::A"]);
        assert_eq!(resolved("src/log/mod.rs", "mod tests { use super::*; }"), ["crate::log::*"]);
        assert_eq!(resolved("src/main.rs", "use dohle::cli;"), ["crate::cli"]);
    }
}
