//! Checks that modules import only lower layers, that synchronous modules avoid async code, and that only the `host`
//! module does real I/O.

use super::Report;
use super::lexer::Source;
use super::paths::PathRef;
use super::rules::{ALLOWED_VALUE_TYPES, HOST_ONLY_PATHS, IMPURE_CRATES, Module, ModuleKind, Rules};

pub fn check(source: &Source<'_>, paths: &[PathRef], rules: &Rules, report: &mut Report) {
    check_super(source, paths, report);
    let Some(name) = module_name(source.path) else { return };
    let Some(module) = rules.module(name) else {
        report.add(
            source.path,
            1,
            format!("module `{name}` is missing from the layer table"),
            "add it to the layers in docs/architecture.md",
        );
        return;
    };
    for path_ref in paths {
        check_import(source, path_ref, module, rules, report);
        check_host_only(source, path_ref, module, rules, report);
    }
    check_words(source, module, rules, report);
}

/// Returns the top-level module of a file, such as `log` for `src/log/index.rs`. The crate root belongs to none.
fn module_name(path: &str) -> Option<&str> {
    let inside = path.strip_prefix("src/")?;
    let first = inside.split('/').next()?;
    Some(first.trim_end_matches(".rs")).filter(|name| *name != "lib")
}

fn check_super(source: &Source<'_>, paths: &[PathRef], report: &mut Report) {
    for path_ref in paths.iter().filter(|path_ref| path_ref.written.windows(2).any(|pair| pair == ["super", "super"])) {
        let line = source.line(path_ref.token);
        report.add(source.path, line, "`super::super` obscures which module is imported", "write `crate::<module>::…`");
    }
}

fn check_import(source: &Source<'_>, path_ref: &PathRef, module: &Module, rules: &Rules, report: &mut Report) {
    if path_ref.path[0] != "crate" {
        return;
    }
    let line = source.line(path_ref.token);
    let imported = path_ref.path.get(1).map_or("", String::as_str);
    if rules.module(imported).is_none() {
        let problem = format!("`crate::{imported}` is not a module in the layer table");
        report.add(source.path, line, problem, "import through a listed module: `crate::<module>::…`");
    } else if imported != module.name && !module.imports.contains(&imported) {
        let problem = format!("{} may not import {imported}", module.name);
        let fix = match module.imports.is_empty() {
            true => "this module may not import any other module".to_owned(),
            false => {
                format!("the allowed imports are {}; see the layers in docs/architecture.md", module.imports.join(", "))
            }
        };
        report.add(source.path, line, problem, fix);
    }
}

/// Reports real I/O outside the `host` module, and async or logging crates in modules that must be synchronous and free
/// of I/O. Test code is exempt.
fn check_host_only(source: &Source<'_>, path_ref: &PathRef, module: &Module, rules: &Rules, report: &mut Report) {
    let line = source.line(path_ref.token);
    if module.kind == ModuleKind::World
        || source.is_test(line)
        || ALLOWED_VALUE_TYPES.iter().any(|value| has_prefix(&path_ref.path, value))
    {
        return;
    }
    let is_pure = module.kind != ModuleKind::Async;
    let impure = IMPURE_CRATES.iter().filter(|_| is_pure);
    let is_banned = |banned: &&&str| has_prefix(&path_ref.path, banned) && !rules.is_exempt(source.path, banned);
    match HOST_ONLY_PATHS.iter().chain(impure).find(is_banned) {
        Some(banned) if is_pure => report.add(source.path, line, format!("`{banned}` in a pure module"), PURE_FIX),
        Some(banned) => report.add(source.path, line, format!("`{banned}` is used outside of `host`"), IO_FIX),
        None => {}
    }
}

const PURE_FIX: &str = "do this in the caller and pass in the result";
const ORDER_FIX: &str = "use a BTreeMap or BTreeSet, whose iteration order is deterministic";
const IO_FIX: &str = "use one of the traits in `crate::base`";

/// Reports `async` and `.await` in modules that must be synchronous, and hash maps where order must be stable.
fn check_words(source: &Source<'_>, module: &Module, rules: &Rules, report: &mut Report) {
    const ASYNC: &[(&str, &str)] = &[("async", PURE_FIX), (". await", PURE_FIX)];
    const UNORDERED: &[(&str, &str)] = &[("HashMap", ORDER_FIX), ("HashSet", ORDER_FIX)];
    let (words, maps): (&[_], &[_]) = match module.kind {
        ModuleKind::Async | ModuleKind::World => (&[], &[]),
        ModuleKind::Pure => (ASYNC, &[]),
        ModuleKind::Core => (ASYNC, UNORDERED),
    };
    for (pattern, fix) in words.iter().chain(maps) {
        let word = pattern.replace(' ', "");
        for line in source.find(pattern).into_iter().map(|token| source.line(token)) {
            if !source.is_test(line) && !rules.is_exempt(source.path, &word) {
                report.add(source.path, line, format!("`{word}` in a pure module"), *fix);
            }
        }
    }
}

/// Returns whether the Rust path `path` starts with `banned`. A `*` in `path` matches all remaining segments.
fn has_prefix(path: &[String], banned: &str) -> bool {
    let mut path = path.iter();
    for part in banned.split("::") {
        match path.next().map(String::as_str) {
            Some("*") => return true,
            Some(found) if found == part => {}
            _ => return false,
        }
    }
    true
}
