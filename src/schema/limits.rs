//! The limits on the size and the nesting of schemas and decoded records, which bound the work for untrusted input.

/// Maximum size of a schema's text. It keeps a schema's record below the default `max.message.bytes`.
pub(crate) const MAX_SCHEMA_BYTES: usize = 512 * 1024;

/// Maximum total size of a schema and of all schemas that it references, directly or not.
pub(crate) const MAX_RESOLVED_SCHEMA_BYTES: usize = 4 * MAX_SCHEMA_BYTES;

/// Maximum number of schemas that a schema references, directly or not.
pub(crate) const MAX_SCHEMA_REFERENCES: usize = 256;

/// Maximum nesting of types in a schema, and of values in a record. It bounds the stack of recursive functions.
pub(super) const MAX_SCHEMA_DEPTH: usize = 100;

/// Maximum number of reasons that a failed compatibility check returns.
pub(crate) const MAX_INCOMPATIBILITIES: usize = 50;

/// Maximum size of the JSON text of one decoded record. Field names can make it much larger than the record.
pub(super) const MAX_DECODED_RECORD_BYTES: usize = 8 * 1024 * 1024;

/// Maximum length of a fully qualified Protobuf name. Every definition stores its own copy of that name.
pub(super) const MAX_PROTOBUF_NAME_BYTES: usize = 512;

/// Maximum nesting of brackets in a Protobuf schema, and of parts in a name. `protoc` allows 31 levels of messages.
pub(super) const MAX_PROTOBUF_NESTING: usize = 40;
