//! The types that all schema formats share, and helpers that create their errors.

use std::fmt;

/// Maximum number of steps that one request may spend comparing schemas, or one record being converted or validated.
const MAX_SCHEMA_STEPS: usize = 2_000_000;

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

/// The work that a request or a record may still cause. Recursive schemas can otherwise take exponential time.
#[derive(Debug)]
pub struct Budget(pub(super) usize);

impl Default for Budget {
    fn default() -> Self {
        Self(MAX_SCHEMA_STEPS)
    }
}

impl Budget {
    /// Charges for `steps` small units of work, and fails once the budget is used up.
    pub fn spend(&mut self, steps: usize) -> Result<(), SchemaError> {
        self.0 = self.0.saturating_sub(steps);
        if self.0 == 0 {
            return Err(SchemaError(format!("the work exceeds the limit of {MAX_SCHEMA_STEPS} steps")));
        }
        Ok(())
    }
}
