//! Loads the Kafka API schemas in `proto/kafka/`.

#[allow(dead_code, reason = "only part of the schema compiler is needed")]
#[path = "../../proto/kafka/compiler/mod.rs"]
pub mod compiler;

use std::fs;

/// Parses the schemas of all APIs.
pub fn load() -> Vec<compiler::schema::Api> {
    let entries = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/kafka")).unwrap();
    let sources: Vec<_> = entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "wire"))
        .map(|path| compiler::Source { path: path.display().to_string(), text: fs::read_to_string(path).unwrap() })
        .collect();
    compiler::read(&sources).unwrap()
}
