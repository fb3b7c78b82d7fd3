//! Avro schemas and records, with the behaviour of Java Avro 1.12.
//!
//! Clients compare the text that the registry returns, and expect the verdicts of Confluent's registry, so printing and
//! compatibility must match Java exactly. The `apache-avro` crate differs in both, and it does not bound the work of
//! decoding a record, so this module does not use it.
//!
//! A schema is a table of types that refer to each other by index, so a recursive type needs no special handling.

mod compatibility;
mod decode;
mod encode;
mod logical;
mod parse;
mod print;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::json::Json;
use super::{Budget, SchemaError};
use crate::schema::limits::MAX_SCHEMA_DEPTH;
use logical::LogicalType;

/// An index into [`AvroSchema::types`].
type TypeId = usize;

/// An index into [`AvroSchema::namespaces`].
type NamespaceId = usize;

/// The id of the empty namespace.
const NO_NAMESPACE: NamespaceId = 0;

/// The members of a JSON object that do not affect the binary encoding, such as `logicalType`.
type Properties = Vec<(String, Json)>;

/// A valid Avro schema, including the types of the schemas that it references.
pub(super) struct AvroSchema {
    types: Vec<Type>,
    /// Each namespace is stored once, because thousands of types can inherit the same long namespace.
    namespaces: Vec<String>,
    root: TypeId,
    /// The types before this one belong to referenced schemas.
    first_own_type: TypeId,
}

#[derive(Default)]
struct Type {
    kind: Kind,
    /// The name of a record, an enum or a fixed type.
    name: Option<Name>,
    aliases: Vec<Name>,
    doc: Option<String>,
    properties: Properties,
    logical: Option<LogicalType>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    namespace: NamespaceId,
    simple: String,
}

#[derive(PartialEq, Default)]
enum Kind {
    #[default]
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Fixed(usize),
    Enum(Enum),
    Record(Record),
}

#[derive(PartialEq)]
struct Enum {
    symbols: Vec<String>,
    positions: BTreeMap<String, usize>,
    default: Option<String>,
}

#[derive(PartialEq)]
struct Record {
    fields: Vec<Field>,
    positions: BTreeMap<String, usize>,
    /// Whether the schema says `error` instead of `record`, which only affects its text.
    is_error: bool,
}

#[derive(PartialEq)]
struct Field {
    name: String,
    type_id: TypeId,
    doc: Option<String>,
    default: Option<Json>,
    /// The sort order, unless it is `ascending`.
    order: Option<String>,
    aliases: Vec<String>,
    properties: Properties,
}

impl Kind {
    fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Fixed(_) => "fixed",
            Self::Enum(_) => "enum",
            Self::Record(_) => "record",
        }
    }

    fn primitive(keyword: &str) -> Option<Self> {
        [Self::Null, Self::Boolean, Self::Int, Self::Long, Self::Float, Self::Double, Self::Bytes, Self::String]
            .into_iter()
            .find(|kind| kind.keyword() == keyword)
    }
}

impl AvroSchema {
    /// Returns the parts whose concatenation is the full name.
    fn name_parts<'a>(&'a self, name: &'a Name) -> [&'a str; 3] {
        [&self.namespaces[name.namespace], if name.namespace == NO_NAMESPACE { "" } else { "." }, &name.simple]
    }

    /// Returns the parts of the name that identifies a type in a union: its full name, or else its keyword.
    fn label_parts(&self, id: TypeId) -> [&str; 3] {
        let Type { name, kind, .. } = &self.types[id];
        name.as_ref().map_or(["", "", kind.keyword()], |name| self.name_parts(name))
    }

    /// Returns the label of a type for a message.
    fn describe(&self, id: TypeId) -> String {
        self.label_parts(id).map(abbreviate).concat()
    }
}

/// Shortens a client's text, so that it cannot make a message huge.
fn abbreviate(text: &str) -> &str {
    text.char_indices().nth(100).map_or(text, |(end, _)| &text[..end])
}

/// Describes the place that a sequence of field names leads to.
fn describe_path(path: &[&str]) -> String {
    if path.is_empty() {
        return "the top level".to_owned();
    }
    format!("field '{}'", path.iter().map(|name| abbreviate(name)).collect::<Vec<_>>().join("."))
}

/// Charges for comparing or copying `text`.
fn spend_on_text(budget: &mut Budget, text: &str) -> Result<(), SchemaError> {
    budget.spend(1 + text.len() / 64)
}

/// Returns the depth of the types or values inside one at `depth`.
fn descend(depth: usize) -> Result<usize, SchemaError> {
    if depth >= MAX_SCHEMA_DEPTH {
        return Err(SchemaError(format!("the nesting exceeds the limit of {MAX_SCHEMA_DEPTH} levels")));
    }
    Ok(depth + 1)
}
