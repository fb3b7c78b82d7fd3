//! The types that all schema formats share, and helpers that create their errors.

use std::fmt;

/// The text of a referenced schema, and the name by which other schemas refer to it.
#[derive(Clone, Copy, Debug)]
pub struct Dependency<'a> {
    /// An Avro type name, a Protobuf import path, or the URI of a JSON Schema `$ref`.
    pub name: &'a str,
    pub text: &'a str,
}

/// The reason why a schema or a record is invalid, or exceeds a limit.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct SchemaError(pub String);

pub(super) type Result<T, E = SchemaError> = std::result::Result<T, E>;

pub(super) fn invalid(reason: impl fmt::Display) -> SchemaError {
    SchemaError(reason.to_string())
}

pub(super) fn ensure(condition: bool, reason: impl FnOnce() -> String) -> Result<()> {
    if condition { Ok(()) } else { Err(SchemaError(reason())) }
}

/// One reason why a reader's schema cannot read all data that a writer's schema allows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Incompatibility {
    /// The name of the rule, such as `READER_FIELD_MISSING_DEFAULT_VALUE`.
    pub rule: &'static str,
    /// A sentence that names the field, and calls the two schemas "the reader" and "the writer".
    pub description: String,
}

impl fmt::Display for Incompatibility {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.rule, self.description)
    }
}
