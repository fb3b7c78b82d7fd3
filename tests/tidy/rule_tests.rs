//! Tests each tidy rule by planting a violation in a small project and checking that exactly that line is reported.
//!
//! Lines that violate a rule end with `//~`. The same file must pass all checks once those lines are removed.

use super::rules::{Exemption, MAX_FILE_LINES, MAX_LINE_COLUMNS, Rules};
use super::{Tree, check};

/// Asserts that exactly the lines marked with `//~` are reported, and that removing them makes the file pass.
fn assert_marked_lines(path: &str, body: &str) {
    let text = format!("//! A file.{body}");
    let marked: Vec<usize> =
        text.lines().enumerate().filter(|(_, line)| line.ends_with("//~")).map(|(index, _)| index + 1).collect();
    assert!(!marked.is_empty(), "no line of {path} is marked as a violation");
    assert_eq!(reported_lines(path, &text), marked, "the reported lines of {path} differ from the marked lines");

    let unmarked: String = text.lines().filter(|line| !line.ends_with("//~")).map(|line| format!("{line}\n")).collect();
    assert_tidy(path, &unmarked);
}

fn assert_tidy(path: &str, text: &str) {
    assert_eq!(
        report(&project(path, text), &Rules::for_project()),
        [] as [String; 0],
        "{path} should have no violations"
    );
}

/// Runs the convention checks on a sample project that contains the given file, and returns the lines with violations.
fn reported_lines(path: &str, text: &str) -> Vec<usize> {
    let violations = check(&project(path, text), &Rules::for_project());
    assert!(
        violations.iter().all(|violation| violation.path == path),
        "only {path} should have violations: {violations:?}"
    );
    let mut lines: Vec<usize> = violations.iter().map(|violation| violation.line).collect();
    lines.dedup();
    lines
}

fn report(tree: &Tree, rules: &Rules) -> Vec<String> {
    check(tree, rules).iter().map(ToString::to_string).collect()
}

/// Builds an in-memory sample project that contains the given file. All of its other files pass the convention checks.
fn project(path: &str, text: &str) -> Tree {
    let mut tree = Tree::default();
    let mut add = |path: &str, text: &str| tree.0.insert(path.to_owned(), text.as_bytes().to_vec());
    let parts: Vec<&str> = path.split('/').collect();
    match parts.as_slice() {
        ["src", module, .., _] => {
            add("src/lib.rs", &format!("//! The map.\nmod {module};\n"));
            for (depth, inner) in parts.iter().enumerate().skip(2) {
                let dir = parts[..depth].join("/");
                let module = format!("//! A module.\nmod {};\n", inner.trim_end_matches(".rs"));
                add(&format!("{dir}/mod.rs"), &module);
            }
        }
        ["tests", "it", file] => {
            add("Cargo.toml", "[[test]]\npath = \"tests/it/main.rs\"\n");
            add("tests/it/main.rs", &format!("//! Tests.\nmod {};\n", file.trim_end_matches(".rs")));
        }
        _ => {}
    }
    add(path, text);
    tree
}

#[test]
fn reports_forbidden_imports() {
    assert_marked_lines(
        "src/log/index.rs",
        "
        use super::reader::Reader;
        use crate::{base::ids::{Offset, Epoch}, log};
        use crate::base::{self, ids};
        use crate::{base::ids::Uuid, replication_rules::Leader}; //~
        pub use crate::kafka_wire; //~
        use super::super::base::World; //~
        use crate::*; //~
        pub(in crate::log) fn a() {}
        pub(in crate::broker) fn b() {} //~
        fn c() -> crate::record::Batch { dohle::record::read() }
        fn d() -> crate::peer_transport::Link { self::e() } //~
        fn f() { crate::nowhere::g() } //~
        // use crate::kafka_wire; \"
        const TEXT: &str = \"crate::kafka_wire::Frame\";
        const RAW: &str = r#\"\" crate::kafka_wire::Frame // \"#;
        const SIGNS: [char; 2] = ['\"', '\\''];
        /* /* crate::kafka_wire */ crate::kafka_wire */
        /// A doc comment may mention `crate::kafka_wire` without importing it.
        fn h<'a>(x: &'a str) -> crate::kafka_wire::Frame<'a> {} //~
        #[cfg(test)]
        mod tests {
            use super::*;
            use crate::broker::Broker; //~
        }
        ",
    );
}

#[test]
fn super_in_mod_rs_refers_to_the_crate_root() {
    let text = "//! A module.\nuse super::base::World;\nuse super::kafka_wire::Frame;\n";
    assert_eq!(reported_lines("src/log/mod.rs", text), [3]);
}

#[test]
fn reports_modules_missing_from_the_layer_table() {
    assert_eq!(reported_lines("src/cellar/mod.rs", "//! A file.\n"), [1]);
}

#[test]
fn only_the_listed_modules_may_import_host_and_client() {
    assert_marked_lines("src/node/roles.rs", "\nuse crate::host::World; //~\nuse crate::server::Door;\n");
    assert_marked_lines("src/broker/door.rs", "\nuse crate::client::Client; //~\nuse crate::log::Log;\n");
    assert_tidy("src/cli/serve.rs", "//! A file.\nuse crate::host::World;\n");
}

#[test]
fn reports_impure_code_in_pure_modules() {
    assert_marked_lines(
        "src/controller/topics.rs",
        "
        use std::collections::{BTreeMap, HashMap}; //~
        use std::net::{IpAddr, SocketAddr};
        use std::time::{Duration, Instant};
        fn a(now: Instant) -> Duration { now - Instant::now() } //~
        async fn b() {} //~
        fn c() { d.await } //~
        use tokio::sync::watch; //~
        fn e() { tracing::debug!(\"\") } //~
        fn f() { rand::random() } //~
        fn g() { use std::net; net::lookup() } //~
        // tokio::spawn(async {}) into a HashMap
        #[cfg(test)]
        mod tests { fn script() { std::fs::read(); } }
        ",
    );
    assert_marked_lines(
        "src/kafka_wire/frame.rs",
        "\nuse std::collections::HashMap;\nuse std::io::Read;\nuse std::fs::File; //~\n",
    );
}

#[test]
fn reports_io_outside_host() {
    assert_marked_lines(
        "src/broker/table.rs",
        "
        use std::net::SocketAddr;
        use std::{collections::HashMap, fs, thread}; //~
        use tokio::{sync::watch, task::{JoinHandle, spawn_blocking}}; //~
        use tokio::task::{self as jobs};
        use tokio::time::{Instant, sleep};
        async fn a() { sleep(Instant::now() - b).await }
        fn c() { jobs::spawn(d); } //~
        fn e() { std::time::SystemTime::now() } //~
        fn f() { rocksdb::DB::open() } //~
        use tokio::net::*; //~
        use tokio::*; //~
        fn g() { ::getrandom::fill() } //~
        ",
    );
    assert_tidy(
        "src/host/disk.rs",
        "//! A file.\nuse std::fs;\nuse std::thread;\nfn a() { rustix::fs::fallocate() }\n",
    );
}

#[test]
fn reports_missing_file_headers() {
    assert_eq!(reported_lines("src/kafka_wire/frame.rs", "use crate::base;\n//! Late.\n"), [1]);
    assert_eq!(reported_lines("src/kafka_wire/frame.rs", "//! \n"), [1]);
    assert_eq!(reported_lines("proto/raft.proto", "syntax = \"proto3\";\n"), [1]);
    assert_eq!(reported_lines("proto/kafka/fetch.wire", "api 1 Fetch\n"), [1]);
    assert_eq!(reported_lines("deploy/up.sh", "#!/bin/sh\nset -e\n"), [2]);
    assert_tidy("proto/raft.proto", "// Raft.\nsyntax = \"proto3\";\n");
    assert_tidy("proto/kafka/fetch.wire", "# Fetch.\napi 1 Fetch\n");
    assert_tidy("deploy/up.sh", "#!/bin/sh\n# Starts three nodes.\nset -e\n");
}

#[test]
fn reports_long_files_and_lines() {
    let file = |lines: usize| format!("//! A file.\n{}", "\n".repeat(lines - 1));
    assert_tidy("src/kafka_wire/frame.rs", &file(MAX_FILE_LINES));
    assert_eq!(reported_lines("src/kafka_wire/frame.rs", &file(MAX_FILE_LINES + 1)), [1]);

    let line = |columns: usize| format!("//! A file.\n//{}\n", "ü".repeat(columns - 2));
    assert_tidy("src/kafka_wire/frame.rs", &line(MAX_LINE_COLUMNS));
    assert_eq!(reported_lines("src/kafka_wire/frame.rs", &line(MAX_LINE_COLUMNS + 1)), [2]);
}

#[test]
fn reports_unfinished_work_markers() {
    assert_marked_lines(
        "src/log/index.rs",
        "
        // FIXME //~
        // XXXL is a size
        #[cfg(test)]
        mod tests { fn a() {} } // FIXME
        fn b() {} // XXX //~
        ",
    );
}

#[test]
fn reports_unbounded_queues() {
    assert_marked_lines(
        "src/log/index.rs",
        "
        use std::ops::Bound::Unbounded;
        use tokio::sync::mpsc::unbounded_channel; //~
        use std::sync::mpsc;
        fn a() { mpsc::channel() } //~
        fn b() { mpsc::sync_channel(1) } // nothing is unbounded here
        ",
    );
    assert_marked_lines("tests/it/topics.rs", "\nuse futures::channel::mpsc::unbounded; //~\nfn a() {}\n");
}

#[test]
fn reports_ignore_should_panic_and_sleep_in_tests() {
    assert_marked_lines(
        "tests/it/topics.rs",
        "
        #[ignore = \"slow\"] //~
        #[should_panic] //~
        fn a() { std::thread::sleep(b) } //~
        async fn c() { tokio::time::sleep(d).await } //~
        ",
    );
    assert_tidy("src/log/index.rs", "//! A file.\nasync fn a() { tokio::time::sleep(b).await }\n");
}

#[test]
fn exemption_applies_only_to_its_path() {
    const EXEMPTIONS: &[Exemption] =
        &[Exemption { path: "tests/it/", word: "sleep(", reason: "tests the exemption mechanism" }];
    let rules = Rules { exemptions: EXEMPTIONS, ..Rules::for_project() };
    let text = "//! A file.\nfn a() { sleep(b) }\n";
    assert_eq!(report(&project("tests/it/topics.rs", text), &rules), [] as [&str; 0]);
    let elsewhere = "//! A file.\n#[cfg(test)]\nfn a() { sleep(b) }\n";
    assert_eq!(report(&project("src/log/index.rs", elsewhere), &rules).len(), 1);
}

#[test]
fn reports_files_that_are_not_compiled() {
    let mut tree =
        project("src/log/index.rs", "//! A file.\nmod inner { mod deep; }\n#[path = \"odd.rs\"]\nmod even;\n");
    for path in ["src/log/index/inner/deep.rs", "src/log/odd.rs", "src/log/lost.rs", "tests/lost.rs"] {
        tree.0.insert(path.to_owned(), b"//! A file.\n".to_vec());
    }
    let fix = "this file is not compiled; declare it with `mod`, or add its target to Cargo.toml";
    let expected = [format!("src/log/lost.rs:1: {fix}"), format!("tests/lost.rs:1: {fix}")];
    assert_eq!(report(&tree, &Rules::for_project()), expected);
}

#[test]
fn reports_unused_scripts() {
    let mut tree = project("tests/it/topics.rs", "//! A file.\nconst FOLDER: &str = \"tests/scripts/replica\";\n");
    for path in ["tests/scripts/replica/lead.txt", "tests/scripts/share/take.txt"] {
        tree.0.insert(path.to_owned(), b"lead\n".to_vec());
    }
    let expected = "tests/scripts/share/take.txt:1: no test reads this script; read `scripts/share` in a test, or \
         remove the script";
    assert_eq!(report(&tree, &Rules::for_project()), [expected]);
}

#[test]
fn reports_unknown_top_level_entries() {
    assert_eq!(reported_lines("scripts/up", ""), [1]);
    assert_eq!(reported_lines("notes.txt", ""), [1]);
    assert_tidy(".github/workflows/test.yml", "# Runs the tests.\n");
    assert_tidy("deploy/grafana.json", "{}");
    assert_tidy("docs/install.md", "# Install\n");
}

#[test]
fn reports_dependencies_without_a_reason() {
    let manifest = "[package]\nname = \"dohle\"\n\n[dependencies]\nbytes = \"1\" # buffers\ntoml = \"1\"\n\
                    openraft = { version = \"=0.10\" } # Raft\nopenraft-rt = \"0.10\" # Raft's runtime\n\n\
                    [dev-dependencies]\ntempfile = \"3\" #\n[dependencies.http]\nversion = \"1\" # the URI type\n\n\
                    [profile.dev]\nlto = true\n";
    assert_eq!(reported_lines("Cargo.toml", manifest), [6, 8, 11, 12]);
}

#[test]
fn reports_log_lines_without_an_event_id() {
    assert_marked_lines(
        "src/broker/table.rs",
        "
        fn a() { tracing::info!(event = \"partition.led\", %partition, \"leads\") }
        fn b() { warn!(%partition, event = \"log_dir.failed\", \"failed (see below)\") }
        fn c() { info!(\"event = no\") } //~
        fn d() { error!(event = \"Failed\", \"failed\") } //~
        fn e() { warn!(event = NAME, \"failed\") } //~
        fn f() { debug!(\"of no interest\") }
        ",
    );
}

#[test]
fn reports_missing_and_duplicate_titles() {
    assert_eq!(reported_lines("README.md", "# Dohle\n## Start\n# Again\n"), [3]);
    assert_eq!(reported_lines("README.md", "Dohle\n"), [1]);
    assert_tidy("README.md", "# Dohle\n```sh\n# a comment\n```\n## Start\n");
}

#[test]
fn reports_large_files() {
    assert_eq!(reported_lines("deploy/grafana.json", &" ".repeat(256 * 1024 + 1)), [1]);
    assert_tidy("deploy/grafana.json", &" ".repeat(256 * 1024));
}

#[test]
fn reports_machine_specific_paths() {
    for home in ["root", "home/anna", "work"] {
        assert_eq!(reported_lines("deploy/kafka.conf", &format!("a = target/{home}/x\nb = /{home}/x\n")), [2]);
    }
}

#[test]
fn reports_unbiased_select() {
    assert_marked_lines(
        "src/broker/table.rs",
        "
        async fn a() { tokio::select! { biased; _ = b => {} } }
        async fn c() { select! { _ = d => {} } } //~
        ",
    );
}

#[test]
fn reports_handlers_that_bypass_the_authorized_view() {
    let handler = "\nfn handle(context: &Context) {\n    context.view();\n    context.broker.image(); //~\n}\n";
    assert_marked_lines("src/server/kafka/api/metadata.rs", handler);
    assert_tidy("src/server/kafka/listener.rs", &format!("//! A file.{}", handler.replace(" //~", "")));
}

#[test]
fn reports_handlers_that_join_any_number_of_futures() {
    let handler = "\nfn handle() {\n    run_each(keys);\n    join_all(keys); //~\n}\n";
    assert_marked_lines("src/server/kafka/api/metadata.rs", handler);
    assert_tidy("src/server/kafka/listener.rs", &format!("//! A file.{}", handler.replace(" //~", "")));
}

#[test]
fn reports_a_hint_that_points_to_the_help() {
    assert_marked_lines(
        "src/broker/table.rs",
        r#"
        fn a() { error.with_hint("run `dohle topic --help`") } //~
        fn b() { error.with_hint("run `dohle status`") }
        // The output of `--help`.
        "#,
    );
}

#[test]
fn reports_string_as_an_error_type() {
    assert_marked_lines(
        "src/broker/table.rs",
        "
        fn a() -> Result<(), String> {} //~
        fn b() -> Result<BTreeMap<String, String>, String> {} //~
        fn c() -> Result<Result<u8, String>, E> {} //~
        fn d() -> Result<Box<dyn Fn() -> u8>, String> {} //~
        fn e() { all.collect::<Result<_, String>>() } //~
        fn f() { Result::<u8, String>::Ok(1) } //~
        fn g() -> Result<BTreeMap<String, String>, E> {}
        fn h() -> Result<(String, String), E> {}
        fn i() -> io::Result<String> {}
        fn j() -> io::Result<BTreeMap<u8, String>> {}
        fn k() -> BTreeMap<Result<u8, E>, String> {}
        // Result<(), String>
        #[cfg(test)]
        mod tests { fn l() -> Result<(), String> {} }
        ",
    );
    let split = "//! A file.\nfn a() -> Result<\n    u8,\n    String,\n> {}\n";
    assert_eq!(reported_lines("src/broker/table.rs", split), [2]);
    assert_tidy("tests/it/topics.rs", split);
}

#[test]
fn reports_large_dependency_cycles() {
    /// Builds a module from pairs of a file name and that file's imports.
    fn module(files: &[(&str, &str)]) -> Tree {
        let mut tree = project("src/log/mod.rs", "//! A module.\nmod a;\nmod b;\nmod c;\nmod d;\npub use d::D;\n");
        for (name, used) in files {
            let text = format!("//! A file.\n{used}\npub struct {};\n", name.to_uppercase());
            tree.0.insert(format!("src/log/{name}.rs"), text.into_bytes());
        }
        tree
    }
    let cyclic =
        [("a", "use super::b::B;"), ("b", "use super::c::C;"), ("c", "use super::D;"), ("d", "use super::a::A;")];
    let files = "src/log/a.rs, src/log/b.rs, src/log/c.rs, src/log/d.rs";
    let expected = format!(
        "src/log/a.rs:1: dependency cycle of 4 files: {files}; move the shared items into a separate file (a cycle may \
         have at most 3 files)"
    );
    assert_eq!(report(&module(&cyclic), &Rules::for_project()), [expected]);

    let mut acyclic = cyclic;
    acyclic[3].1 = "#[cfg(test)]\nmod tests {\n    use crate::log::a::A;\n}";
    assert_eq!(report(&module(&acyclic), &Rules::for_project()), [] as [String; 0]);
}

#[test]
fn reports_references_to_missing_files() {
    let text = "\n// `index.rs` and `log/index.rs`, but `a.rs` and `x/index.rs` //~\n\
                // `dex.rs` //~\nconst A: &str = \"`b.rs`\";\n";
    assert_marked_lines("src/log/index.rs", text);
    assert_eq!(reported_lines("README.md", "# Dohle\n`deploy/gone.sh`\n"), [2]);
}
