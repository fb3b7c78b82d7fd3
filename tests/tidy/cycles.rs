//! Limits the size of dependency cycles between files, because files in a cycle must be read and changed together.
//!
//! A file depends on another if it refers to an item defined there, even through a re-export. Test code is exempt.

use std::collections::{BTreeMap, BTreeSet};

use super::Report;
use super::lexer::{Source, is_word};
use super::paths::{PathKind, PathRef, module_path};
use super::rules::MAX_CYCLE_FILES;

pub fn check(files: &[(Source<'_>, Vec<PathRef>)], report: &mut Report) {
    let modules = Modules::read(files);
    let dependencies = modules.dependencies(files);
    let reached: Vec<BTreeSet<usize>> = (0..files.len()).map(|file| reachable(&dependencies, file)).collect();
    let mut seen = BTreeSet::new();
    for file in 0..files.len() {
        let cycle: Vec<usize> = reached[file].iter().copied().filter(|other| reached[*other].contains(&file)).collect();
        if cycle.len() > MAX_CYCLE_FILES && seen.insert(cycle.clone()) {
            let names: Vec<&str> = cycle.iter().map(|file| files[*file].0.path).collect();
            let problem = format!("dependency cycle of {} files: {}", cycle.len(), names.join(", "));
            let fix = format!(
                "move the shared items into a separate file (a cycle may have at most {MAX_CYCLE_FILES} files)"
            );
            report.add(names[0], 1, problem, fix);
        }
    }
}

/// Returns all files reachable from `file`. The result includes `file` itself only if it is part of a cycle.
fn reachable(dependencies: &[BTreeSet<usize>], file: usize) -> BTreeSet<usize> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![file];
    while let Some(next) = pending.pop() {
        pending.extend(dependencies[next].iter().filter(|dependency| reached.insert(**dependency)));
    }
    reached
}

/// The modules of `src/`, with the names that each defines and the paths that each imports.
struct Modules {
    files: BTreeMap<Vec<String>, usize>,
    defined: Vec<BTreeSet<String>>,
    imported: Vec<Vec<Vec<String>>>,
}

impl Modules {
    fn read(files: &[(Source<'_>, Vec<PathRef>)]) -> Self {
        let is_module = |path: &str| path.starts_with("src/") && path != "src/main.rs";
        let module_files = files.iter().enumerate().filter(|(_, (source, _))| is_module(source.path));
        let imported = |paths: &[PathRef]| {
            let imports = paths.iter().filter(|path_ref| path_ref.kind != PathKind::Inline);
            imports.map(|path_ref| path_ref.path.clone()).collect()
        };
        Self {
            files: module_files.map(|(file, (source, _))| (module_path(source.path), file)).collect(),
            defined: files.iter().map(|(source, _)| defined_names(source)).collect(),
            imported: files.iter().map(|(_, paths)| imported(paths)).collect(),
        }
    }

    /// Returns the dependencies of each file. A file depends on the files that define the items it uses.
    fn dependencies(&self, files: &[(Source<'_>, Vec<PathRef>)]) -> Vec<BTreeSet<usize>> {
        let mut dependencies = vec![BTreeSet::new(); files.len()];
        for (module, file) in &self.files {
            let (source, paths) = &files[*file];
            let is_dependency =
                |path_ref: &&PathRef| path_ref.kind != PathKind::PubUse && !source.is_test(source.line(path_ref.token));
            let targets =
                paths.iter().filter(is_dependency).filter_map(|path_ref| self.defining_file(module, &path_ref.path, 0));
            dependencies[*file] = targets.filter(|target| target != file && !files[*target].0.is_test(1)).collect();
        }
        dependencies
    }

    /// Resolves `path` from within `module`, and returns the file that defines the item.
    fn defining_file(&self, module: &[String], path: &[String], steps: usize) -> Option<usize> {
        const MAX_STEPS: usize = 12; // glob imports can form a loop
        let (mut current, mut rest) = match path.split_first()? {
            (first, rest) if first == "crate" => (Vec::new(), rest),
            (first, _) if self.files.contains_key(&[module, std::slice::from_ref(first)].concat()) => {
                (module.to_vec(), path)
            }
            _ => return None,
        };
        while let Some((name, deeper)) = rest.split_first() {
            let inner = [current.as_slice(), std::slice::from_ref(name)].concat();
            if !self.files.contains_key(&inner) {
                break;
            }
            (current, rest) = (inner, deeper);
        }
        let (name, file) = (rest.first()?, *self.files.get(&current)?);
        if name == "*" || self.defined[file].contains(name) || steps == MAX_STEPS {
            return Some(file);
        }
        let reexported = self.imported[file].iter().find_map(|imported| match imported.split_last()? {
            (last, _) if last == name => self.defining_file(&current, imported, steps + 1),
            (last, before) if last == "*" => {
                let target = self.defining_file(&current, &[before, std::slice::from_ref(name)].concat(), steps + 1)?;
                self.defined[target].contains(name).then_some(target)
            }
            _ => None,
        });
        Some(reexported.unwrap_or(file))
    }
}

/// Returns the names of the top-level items that a file defines.
fn defined_names(source: &Source<'_>) -> BTreeSet<String> {
    const KINDS: &[&str] = &["struct", "enum", "trait", "fn", "type", "const", "static", "union", "macro_rules"];
    let mut names = BTreeSet::new();
    let mut token = 0;
    while token < source.len() {
        match source.word(token) {
            "(" | "[" | "{" => token = source.closing_bracket(token),
            kind if KINDS.contains(&kind) => {
                let name = if source.word(token + 1) == "!" { token + 2 } else { token + 1 };
                if is_word(source.word(name)) {
                    names.insert(source.word(name).to_owned());
                }
            }
            _ => {}
        }
        token += 1;
    }
    names
}
