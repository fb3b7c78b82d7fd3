//! Settings for the tidy checks: allowed imports, banned paths and size limits.
//!
//! To change a rule, edit it here and explain why in the commit message. To exempt a path, add an [`Exemption`] with a
//! reason.

/// The modules of `src/`, lowest layer first. A module may import only modules listed before it.
///
/// In the last column, `..5` means every module up to layer 5, and `-host` excludes `host`. The module kinds are:
/// - `async`: may await and log, but does I/O only through the traits in `base`.
/// - `pure`: no async code, I/O, clocks, randomness or logging.
/// - `core`: like `pure`, and also no hash maps, because their iteration order would affect behaviour.
/// - `world`: the only module that may open files and sockets, start threads, and use real clocks and randomness.
const MODULES: &str = "
    layer  module       nature  may import
    0      base         async
    1      telemetry    async   base
    1      config       pure    base
    1      wire         pure    base
    1      schema       core    base
    1      record       pure    base schema
    1      rpc          async   base
    2      metadata     core    base config rpc
    3      security     pure    base config wire metadata
    3      controller   core    base config rpc wire metadata
    3      replica      core    base wire record metadata
    3      coordinator  core    base config wire record schema metadata
    4      host         world   base
    4      log          async   base telemetry config record
    4      net          async   base telemetry config security
    4      web          async   base telemetry config
    5      partition    async   base config wire record metadata replica log
    5      quorum       async   base telemetry config wire rpc metadata controller net
    5      client       async   base wire record metadata security net
    6      replication  async   base wire record rpc metadata replica log net partition
    7      broker       async   ..6 -host -web -client -quorum
    8      server       async   ..7 -host
    9      node         async   ..8 -host -client
    9      cli          async   ..4 -controller -replica -coordinator client node
    10     main         async   cli
";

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
    Exemption { path: "tests/it/security/rotation.rs", word: "sleep(", reason: "paces a producer" },
    Exemption { path: "tests/it/quorum.rs", word: "sleep(", reason: "the injected fault is a stalled thread" },
    Exemption { path: "tests/it/feed.rs", word: "sleep(", reason: "the injected fault is a slow controller" },
    Exemption { path: "src/log/tests/model.rs", word: "std::env", reason: "test code; DOHLE_SEED replays one seed" },
];

/// Determines whether a module of `src/` may use async code, I/O and hash maps. [`MODULES`] describes each kind.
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
        for line in MODULES.trim().lines().skip(1) {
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

/// Parses one row of the [`MODULES`] table: a module's layer, name, kind and allowed imports. `earlier` holds the
/// modules from the preceding rows.
fn parse_module(line: &'static str, earlier: &[Module]) -> Module {
    let mut words = line.split_whitespace();
    let mut next = || words.next().unwrap_or_else(|| panic!("a MODULES row needs a layer, a name and a kind: {line}"));
    let (layer, name, kind) = (next(), next(), next());
    let mut imports = Vec::new();
    for word in words {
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
