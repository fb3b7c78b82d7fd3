//! The rules of this project as data: who may import whom, which words are banned where, how large things may grow.
//!
//! To change the law, change a line here and say why in the commit. To be excused from it, add an [`Excuse`] with its
//! reason.

/// The modules of `src/`, from the lowest layer up. A module imports only modules that stand above it in this table.
///
/// - `..5` stands for every module up to layer 5, `-host` takes one out of it.
/// - `async`: may await and log; touches the world outside only through the seams of `base`.
/// - `pure`: besides, no async, no IO, no clock, no randomness, no logging.
/// - `core`: besides, no hash maps: the order in which they are walked would become behaviour.
/// - `world`: the outside itself; the only module that opens files and sockets, starts threads, reads clocks and dice.
const MODULES: &str = "
    layer  module       nature  may import
    0      base         async
    1      telemetry    async   base
    1      config       pure    base
    1      wire         pure    base
    1      record       pure    base
    1      rpc          async   base
    2      metadata     core    base config rpc
    3      controller   core    base config rpc wire metadata
    3      replica      core    base wire record metadata
    3      coordinator  core    base config wire record metadata
    4      host         world   base
    4      log          async   base telemetry config record
    4      net          async   base telemetry config
    5      partition    async   base config wire record metadata replica log
    5      quorum       async   base telemetry config wire rpc metadata controller net
    5      client       async   base wire record net
    6      replication  async   base wire record rpc metadata replica log net partition
    7      broker       async   ..6 -host -client -quorum
    8      server       async   ..7 -host -client
    9      node         async   ..8 -host -client
    9      cli          async   base telemetry config wire record rpc host log net client node
    10     main         async   cli
";

/// The outside world. A path that begins like one of these is for `host` alone.
pub const OUTSIDE: &[&str] = &[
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

/// What of it is only a value, and fine everywhere.
pub const VALUES: &[&str] = &[
    "std::net::AddrParseError",
    "std::net::IpAddr",
    "std::net::Ipv4Addr",
    "std::net::Ipv6Addr",
    "std::net::SocketAddr",
    "std::net::SocketAddrV4",
    "std::net::SocketAddrV6",
];

/// What a pure module may not name either.
pub const IMPURE: &[&str] = &["openraft", "tokio", "tonic", "tracing"];

/// What a file begins with, by the end of its name; a line `#!` may come before it.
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

/// Where lines have a limit.
pub const NARROW: &[&str] = &[".rs", ".proto", ".wire", ".sh"];

pub const FILE_LINES_MAX: usize = 800;
pub const LINE_COLUMNS_MAX: usize = 120;
/// How many files may need one another.
pub const CIRCLE_FILES_MAX: usize = 3;
pub const FILE_BYTES_MAX: usize = 256 * 1024;

/// What may stand at the top of the repository, besides dotfiles.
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

/// Permission to use one banned word under one path, and why.
pub struct Excuse {
    /// A file, or a folder with a slash at its end.
    pub path: &'static str,
    /// The word as the report names it.
    pub word: &'static str,
    #[expect(dead_code, reason = "it is for the reader")]
    pub why: &'static str,
}

const EXCUSES: &[Excuse] = &[
    Excuse { path: "tests/sim/", word: "sleep(", why: "simulated time: the clock is paused, and moves by events" },
    Excuse { path: "tests/it/process.rs", word: "sleep(", why: "the pause between two looks at a condition" },
    Excuse { path: "tests/it/clients/load.rs", word: "sleep(", why: "a producer's pace; librdkafka's poll would spin" },
    Excuse { path: "tests/it/quorum.rs", word: "sleep(", why: "the fault itself: a thread that stands still" },
    Excuse { path: "src/log/model.rs", word: "std::env", why: "a test: DOHLE_SEED replays one seed" },
];

/// What a module may touch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Nature {
    Async,
    Pure,
    Core,
    World,
}

/// A folder of `src/`.
pub struct Module {
    pub name: &'static str,
    pub layer: usize,
    pub nature: Nature,
    pub imports: Vec<&'static str>,
}

/// All that can be changed about the rules without changing their code.
pub struct Law {
    pub modules: Vec<Module>,
    pub excuses: &'static [Excuse],
}

impl Law {
    pub fn of_the_project() -> Self {
        let mut modules: Vec<Module> = Vec::new();
        for line in MODULES.trim().lines().skip(1) {
            modules.push(module(line, &modules));
        }
        Self { modules, excuses: EXCUSES }
    }

    pub fn module(&self, name: &str) -> Option<&Module> {
        self.modules.iter().find(|module| module.name == name)
    }

    pub fn excuses(&self, path: &str, word: &str) -> bool {
        let is_meant = |excuse: &Excuse| {
            excuse.word == word && (excuse.path == path || excuse.path.ends_with('/') && path.starts_with(excuse.path))
        };
        self.excuses.iter().any(is_meant)
    }
}

/// Reads a line of the table; `above` is what stands over it.
fn module(line: &'static str, above: &[Module]) -> Module {
    let mut words = line.split_whitespace();
    let mut next = || words.next().unwrap_or_else(|| panic!("a module needs a layer, a name and a nature: {line}"));
    let (layer, name, nature) = (next(), next(), next());
    let mut imports = Vec::new();
    for word in words {
        if let Some(top) = word.strip_prefix("..") {
            let top: usize = top.parse().expect("`..` is followed by a layer");
            imports.extend(above.iter().filter(|module| module.layer <= top).map(|module| module.name));
        } else if let Some(not) = word.strip_prefix('-') {
            imports.retain(|name| *name != not);
        } else {
            imports.push(word);
        }
    }
    for import in &imports {
        assert!(
            above.iter().any(|module| module.name == *import),
            "{name} may only import modules above it, not {import}"
        );
    }
    Module { name, layer: layer.parse().expect("a layer is a number"), nature: nature_of(nature), imports }
}

fn nature_of(word: &str) -> Nature {
    match word {
        "async" => Nature::Async,
        "pure" => Nature::Pure,
        "core" => Nature::Core,
        "world" => Nature::World,
        _ => panic!("{word} is no nature of a module"),
    }
}
