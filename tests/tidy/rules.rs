//! Settings for the tidy checks: banned paths and size limits. The allowed imports are in `docs/architecture.md`.
//!
//! To change a rule, edit it here and explain why in the commit message. To exempt a path, add an [`Exemption`] with a
//! reason.

/// The guide whose table of layers lists the modules of `src/` and their allowed imports.
const ARCHITECTURE: &str = include_str!("../../docs/architecture.md");

/// Prefixes of Rust paths that access the operating system. Only the `host` module may use them.
pub const HOST_ONLY_PATHS: &[&str] = &[
    "std::env",
    "std::fs",
    "std::net",
    "std::process::Command",
    "std::thread",
    "std::time::Instant::now",
    "std::time::SystemTime::now",
    "tokio::fs",
    "tokio::net",
    "tokio::process",
    "tokio::spawn",
    "tokio::task::block_in_place",
    "tokio::task::spawn",
    "tokio::task::spawn_blocking",
    "tokio::task::spawn_local",
    "getrandom",
    "rand",
    "reqwest",
    "rocksdb",
    "rustix",
];

/// Types that do no I/O and that every module may use, although they are under a restricted path such as `std::net`.
pub const ALLOWED_VALUE_TYPES: &[&str] = &[
    "std::net::AddrParseError",
    "std::net::IpAddr",
    "std::net::Ipv4Addr",
    "std::net::Ipv6Addr",
    "std::net::SocketAddr",
    "std::net::SocketAddrV4",
    "std::net::SocketAddrV6",
];

/// Async and logging crates, which modules of synchronous, I/O-free logic must not use.
pub const IMPURE_CRATES: &[&str] = &["openraft", "tokio", "tonic", "tracing"];

/// The comment prefix that a file must start with, for each file name suffix. A `#!` line may come first.
pub const HEADERS: &[(&str, &str)] = &[
    (".rs", "//! "),
    (".proto", "// "),
    (".wire", "# "),
    (".sh", "# "),
    (".service", "# "),
    (".yml", "# "),
    (".yaml", "# "),
    ("Dockerfile", "# "),
];

/// The file name suffixes to which the line width limit applies.
pub const WIDTH_LIMITED: &[&str] = &[".rs", ".proto", ".wire", ".sh"];

pub const MAX_FILE_LINES: usize = 800;
pub const MAX_LINE_COLUMNS: usize = 120;
/// The maximum number of files in a dependency cycle.
pub const MAX_CYCLE_FILES: usize = 3;
pub const MAX_FILE_BYTES: usize = 256 * 1024;

/// The entries allowed at the top level of the repository, in addition to dotfiles.
pub const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "LICENSE",
    "README.md",
    "build.rs",
    "rust-toolchain.toml",
    "benches",
    "deploy",
    "docs",
    "proto",
    "src",
    "tests",
];

/// An exemption that allows one banned word in one file or directory.
pub struct Exemption {
    /// A file, or a directory with a trailing slash.
    pub path: &'static str,
    /// The banned word, spelled as in the violation message.
    pub word: &'static str,
    #[expect(dead_code, reason = "the field only documents the exemption")]
    pub reason: &'static str,
}

const EXEMPTIONS: &[Exemption] = &[
    Exemption { path: "tests/sim/", word: "sleep(", reason: "the clock is simulated, so sleeping takes no real time" },
    Exemption { path: "tests/it/process.rs", word: "sleep(", reason: "the interval between polls of a condition" },
    Exemption {
        path: "tests/it/clients/load.rs",
        word: "sleep(",
        reason: "paces a producer; librdkafka's poll would spin",
    },
    Exemption {
        path: "tests/it/clients/mirroring/link.rs",
        word: "sleep(",
        reason: "the injected fault is a slow link",
    },
    Exemption {
        path: "tests/it/clients/mirroring/from_kafka.rs",
        word: "#[ignore",
        reason: "`.ci/nightly mirror` runs these tests",
    },
    Exemption {
        path: "tests/it/clients/mirroring/secured_kafka.rs",
        word: "#[ignore",
        reason: "`.ci/nightly mirror` runs this test",
    },
    Exemption {
        path: "tests/it/clients/streams_application.rs",
        word: "#[ignore",
        reason: "`.ci/nightly streams` runs this test",
    },
    Exemption { path: "tests/it/security/rotation.rs", word: "sleep(", reason: "paces a producer" },
    Exemption { path: "tests/it/quorum.rs", word: "sleep(", reason: "the injected fault is a stalled thread" },
    Exemption { path: "tests/it/feed.rs", word: "sleep(", reason: "the injected fault is a slow controller" },
    Exemption { path: "src/kafka_tools/configs.rs", word: "--help", reason: "one help page names a second one" },
    Exemption { path: "src/log/tests/model.rs", word: "std::env", reason: "test code; DOHLE_SEED replays one seed" },
];

/// Determines whether a module of `src/` may use async code, I/O and hash maps. The guide describes each kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModuleKind {
    Async,
    Pure,
    Core,
    World,
}

/// A top-level module of `src/`.
pub struct Module {
    pub name: &'static str,
    pub layer: usize,
    pub kind: ModuleKind,
    pub imports: Vec<&'static str>,
}

/// The configurable part of the tidy checks.
pub struct Rules {
    pub modules: Vec<Module>,
    pub exemptions: &'static [Exemption],
}

impl Rules {
    pub fn for_project() -> Self {
        let mut modules: Vec<Module> = Vec::new();
        let table = ARCHITECTURE.lines().skip_while(|line| !line.starts_with("| Layer | Module |"));
        for line in table.skip(2).take_while(|line| line.starts_with('|')) {
            modules.push(parse_module(line, &modules));
        }
        Self { modules, exemptions: EXEMPTIONS }
    }

    pub fn module(&self, name: &str) -> Option<&Module> {
        self.modules.iter().find(|module| module.name == name)
    }

    pub fn is_exempt(&self, path: &str, word: &str) -> bool {
        let applies = |exemption: &Exemption| {
            exemption.word == word
                && (exemption.path == path || exemption.path.ends_with('/') && path.starts_with(exemption.path))
        };
        self.exemptions.iter().any(applies)
    }
}

/// Parses one row of the table of layers. `earlier` holds the modules from the preceding rows.
fn parse_module(line: &'static str, earlier: &[Module]) -> Module {
    let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
    let [layer, name, _purpose, kind, allowed] = cells[..] else { panic!("a row of layers needs five cells: {line}") };
    let name = name.trim_matches('`');

    let mut imports = Vec::new();
    for word in allowed.split_whitespace() {
        if let Some(top) = word.strip_prefix("..") {
            let top: usize = top.parse().expect("`..` must be followed by a layer number");
            imports.extend(earlier.iter().filter(|module| module.layer <= top).map(|module| module.name));
        } else if let Some(excluded) = word.strip_prefix('-') {
            imports.retain(|name| *name != excluded);
        } else {
            imports.push(word);
        }
    }
    for import in &imports {
        assert!(
            earlier.iter().any(|module| module.name == *import),
            "{name} may import only modules listed before it, not {import}"
        );
    }
    Module { name, layer: layer.parse().expect("the layer must be a number"), kind: parse_kind(kind), imports }
}

fn parse_kind(word: &str) -> ModuleKind {
    match word {
        "async" => ModuleKind::Async,
        "pure" => ModuleKind::Pure,
        "core" => ModuleKind::Core,
        "world" => ModuleKind::World,
        _ => panic!("unknown module kind {word}"),
    }
}
