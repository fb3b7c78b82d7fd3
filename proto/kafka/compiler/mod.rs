//! Compiles `.wire` schema files to Rust. Run by `build.rs`.
//!
//! Each file describes one Kafka API, or one record type that a coordinator stores in an internal topic. Indentation
//! expresses nesting. `#` starts a comment. A comment on or above a field's line becomes its documentation:
//!
//! ```text
//! # DeleteRecords: advances a partition's log start offset.
//! api 21 DeleteRecords   versions 0-2   flexible 2+   served by leader
//!
//! request
//!   topics             [Topic]
//!     name             string
//!     partitions       [Partition]
//!       partition      int32
//!       offset         int64        # -1: the high watermark
//!   timeout_ms         int32
//!
//! response
//!   ...
//! ```
//!
//! The `api` line gives the API key, Kafka's name for the API, the supported versions, the first version with compact
//! encodings and tagged fields (or `none`), and the role that handles the request. If ApiVersions reports a different
//! range, the line ends with that range, as in `advertised 0-13`.
//!
//! A field has a name and a type, followed by these optional parts, in this order:
//! - The versions that have the field: `3+`, `4-12` or `7`. The default is all versions of the enclosing struct.
//! - `nullable 7+` if the field is nullable in some versions. A `?` after the type makes it nullable in all.
//! - `tag 0` for a tagged field.
//! - `= value`, the default for versions that lack the field. If omitted, it is zero, false, empty or null.
//! - `must` (requests only) if encoding must not drop a value other than the default. See below.
//!
//! The types are `bool int8 int16 uint16 int32 int64 float64 uuid string bytes records error`, a struct name, or one of
//! these in brackets for an array. A struct's fields are indented below the first use of its name.
//!
//! Encoding drops the fields that the target version lacks, because an old client could not understand them. If
//! dropping a field would change the meaning of a request, the field is marked `must` and encoding fails instead. This
//! keeps Dohle's own client from sending a different request by accident.
//!
//! Record types are grouped in one directory per topic. Both key and value start with an int16: the record type in the
//! key, and the version in the value.
//!
//! ```text
//! # GroupMetadata: the state of a classic group after a rebalance.
//! record 2 GroupMetadata   versions 0-4   flexible 4+   written 3
//!
//! key
//!   group              string
//!
//! value
//!   protocol_type      string
//!   ...
//! ```
//!
//! The `record` line gives the record type number, Kafka's name for the type, the versions of the value, and the
//! version to write (by default the last). For a type with two numbers, such as `0-1`, the last is written. If a `must`
//! field is set, the value is written in a version that has that field. Keys are never flexible.
//!
//! `schema.rs` defines the syntax tree, `parse.rs` builds it, and `check.rs` validates it. `rust.rs` generates each
//! struct and its codec, and `apis.rs` and `record_types.rs` generate the surrounding modules and tables.
//!
//! The language has no nested arrays, maps, constants, imports or inheritance, because the protocol needs none.

pub mod schema;

mod apis;
mod check;
mod parse;
mod record_types;
mod rust;

use std::fmt;

use schema::{Api, RecordType};

/// The contents of a `.wire` file, and its path for error messages.
pub struct Source {
    pub path: String,
    pub text: String,
}

/// An error in a `.wire` file, with its location.
#[derive(Debug)]
pub struct CompileError {
    pub path: String,
    pub line: usize,
    pub message: String,
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.message)
    }
}

impl std::error::Error for CompileError {}

/// A generated Rust source file.
pub struct Output {
    pub name: String,
    pub text: String,
}

impl Source {
    fn error(&self, (line, message): (usize, String)) -> CompileError {
        CompileError { path: self.path.clone(), line, message }
    }
}

/// Parses and validates API schemas. Returns them sorted by API key.
pub fn read(sources: &[Source]) -> Result<Vec<Api>, CompileError> {
    let mut apis: Vec<Api> = Vec::new();
    for source in sources {
        let api = parse::api(&source.text).map_err(|error| source.error(error))?;
        check::api(&api, &source.path).map_err(|error| source.error(error))?;
        if let Some(existing) = apis.iter().find(|other| other.key == api.key) {
            let key = api.key;
            let owner = &existing.name;
            return Err(source.error((api.line, format!("API key {key} is already used by {owner}"))));
        }
        apis.push(api);
    }
    apis.sort_by_key(|api| api.key);
    Ok(apis)
}

/// Parses and validates the record schemas of one topic. Returns them sorted by record type number.
pub fn read_record_types(sources: &[Source]) -> Result<Vec<RecordType>, CompileError> {
    let mut types: Vec<RecordType> = Vec::new();
    for source in sources {
        let parsed = parse::record_type(&source.text).map_err(|error| source.error(error))?;
        check::record_type(&parsed, &source.path).map_err(|error| source.error(error))?;
        if let Some(existing) = types.iter().find(|other| other.keys().overlaps(parsed.keys())) {
            return Err(source.error((parsed.line, format!("this record key is already used by {}", existing.name))));
        }
        types.push(parsed);
    }
    types.sort_by_key(|parsed| parsed.keys().first);
    Ok(types)
}

/// Generates one Rust file per Kafka API, a file that declares their modules, and a table that lists all APIs.
pub fn write(apis: &[Api]) -> Vec<Output> {
    let mut outputs: Vec<Output> =
        apis.iter().map(|api| Output { name: format!("{}.rs", api.module()), text: apis::messages(api) }).collect();
    outputs.push(Output { name: "modules.rs".to_owned(), text: apis::modules(apis) });
    outputs.push(Output { name: "apis.rs".to_owned(), text: apis::table(apis) });
    outputs
}

/// Generates the code for an internal topic's record types, including an enum with one variant per type.
pub fn write_record_types(topic: &str, name: &str, types: &[RecordType]) -> Output {
    Output { name: format!("{topic}.rs"), text: record_types::topic(topic, name, types) }
}
