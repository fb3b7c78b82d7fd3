//! Parses, prints and compares Avro, Protobuf and JSON schemas, and converts records between their formats and JSON.
//!
//! Schemas and records come from clients, so every function here has bounded time, memory and stack use. They can
//! still take too long for a reactor, so servers call them on a worker.

mod avro;
mod budget;
mod common;
mod json;
mod json_schema;
pub(crate) mod limits;
mod protobuf;

use serde::{Deserialize, Serialize};

use crate::record::SCHEMA_ID_MAGIC;
use crate::schema::limits::{MAX_RESOLVED_SCHEMA_BYTES, MAX_SCHEMA_BYTES, MAX_SCHEMA_REFERENCES};
use avro::AvroSchema;
use json_schema::JsonSchema;
use protobuf::ProtobufSchema;

pub use budget::Budget;
pub(crate) use budget::{JSON_BYTES_PER_STEP, MAX_OPERATION_BYTES};
pub use common::{Dependency, Incompatibility, SchemaError};

/// The length of `.proto` text whose scanning costs one step. Its tokens and definitions are charged separately.
const PROTOBUF_BYTES_PER_STEP: usize = 8;

/// The language of a schema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    #[default]
    Avro,
    Json,
    Protobuf,
}

impl SchemaType {
    /// Returns the name that the REST API uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }
}

/// A valid schema whose references are resolved.
pub struct Schema {
    format: Format,
    size: usize,
}

enum Format {
    Avro(AvroSchema),
    Json(JsonSchema),
    Protobuf(ProtobufSchema),
}

impl Schema {
    /// Parses a schema. `dependencies` lists all direct and indirect references, each after those that it needs.
    ///
    /// # Errors
    /// Fails if the schema is invalid, or if `budget` runs out.
    pub fn parse(
        schema_type: SchemaType,
        text: &str,
        dependencies: &[Dependency<'_>],
        budget: &mut Budget,
    ) -> Result<Self, SchemaError> {
        let resolved_bytes = text.len() + dependencies.iter().map(|it| it.text.len()).sum::<usize>();
        let bytes_per_step = match schema_type {
            SchemaType::Avro | SchemaType::Json => JSON_BYTES_PER_STEP,
            SchemaType::Protobuf => PROTOBUF_BYTES_PER_STEP,
        };
        // The text is charged first, so that a schema is not free even if it is rejected.
        budget.start_operation();
        budget.spend(1 + resolved_bytes.min(MAX_RESOLVED_SCHEMA_BYTES) / bytes_per_step)?;

        for (actual, limit, unit) in [
            (text.len(), MAX_SCHEMA_BYTES, "bytes"),
            (dependencies.len(), MAX_SCHEMA_REFERENCES, "references"),
            (resolved_bytes, MAX_RESOLVED_SCHEMA_BYTES, "bytes including its references"),
        ] {
            if actual > limit {
                return Err(SchemaError(format!("the schema has {actual} {unit}, and the limit is {limit}")));
            }
        }
        let format = match schema_type {
            SchemaType::Avro => Format::Avro(AvroSchema::parse(text, dependencies, budget)?),
            SchemaType::Json => Format::Json(JsonSchema::parse(text, dependencies, budget)?),
            SchemaType::Protobuf => Format::Protobuf(ProtobufSchema::parse(text, dependencies, budget)?),
        };
        budget.check_time()?;
        Ok(Self { format, size: budget.operation_bytes() })
    }

    /// Returns an estimate of the schema's memory in bytes, which can be a hundred times the length of its text.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the text that the registry stores, which does not depend on the original's white space. With
    /// `normalize`, it also does not depend on the order of properties, or on other differences without meaning.
    pub fn print(&self, normalize: bool) -> String {
        match &self.format {
            Format::Avro(schema) => schema.print(normalize),
            Format::Json(schema) => schema.print(normalize),
            Format::Protobuf(schema) => schema.print(normalize),
        }
    }

    /// Returns the file descriptor of a Protobuf schema in base64, which is the form for `format=serialized`.
    pub fn serialized(&self) -> Option<String> {
        if let Format::Protobuf(schema) = &self.format { Some(schema.serialized()) } else { None }
    }

    /// Returns the reasons why this schema cannot read all data that was written with `writer`, if there are any.
    ///
    /// # Errors
    /// Fails if the comparison exceeds `budget` or the nesting limit. The result is then unknown.
    pub fn check_reads(&self, writer: &Self, budget: &mut Budget) -> Result<Vec<Incompatibility>, SchemaError> {
        budget.start_operation();
        let result = match (&self.format, &writer.format) {
            (Format::Avro(reader), Format::Avro(writer)) => reader.check_reads(writer, budget),
            (Format::Json(reader), Format::Json(writer)) => reader.check_reads(writer, budget),
            (Format::Protobuf(reader), Format::Protobuf(writer)) => reader.check_reads(writer, budget),
            _ => Ok(vec![Incompatibility {
                rule: "SCHEMA_TYPE_CHANGED",
                description: "the reader and the writer have different schema types".to_owned(),
            }]),
        };
        // A comparison that was cut short must not pass for a verdict.
        budget.check_time().and(result)
    }

    /// Converts the bytes that follow a record's schema id to one line of JSON, as one operation of `budget`.
    pub fn decode(&self, payload: &[u8], budget: &mut Budget) -> Result<String, SchemaError> {
        budget.start_operation();
        match &self.format {
            Format::Avro(schema) => schema.decode(payload, budget),
            Format::Json(_) => {
                budget.spend_on_output(payload.len());
                JsonSchema::decode(payload)
            }
            Format::Protobuf(schema) => schema.decode(payload, budget),
        }
    }

    /// Converts JSON to a key or value that starts with the schema id `id`. `message` selects a message of a Protobuf
    /// schema, and defaults to the first. The conversion is one operation of `budget`.
    pub fn encode(
        &self,
        id: i32,
        json: &str,
        message: Option<&str>,
        budget: &mut Budget,
    ) -> Result<Vec<u8>, SchemaError> {
        budget.start_operation();
        budget.spend(1 + json.len() / JSON_BYTES_PER_STEP)?;
        let mut output = [&[SCHEMA_ID_MAGIC][..], &id.to_be_bytes()].concat();
        match &self.format {
            Format::Avro(schema) => schema.encode(json, &mut output, budget)?,
            Format::Json(schema) => schema.encode(json, &mut output, budget)?,
            Format::Protobuf(schema) => schema.encode(json, message, &mut output, budget)?,
        }
        budget.check_time()?;
        Ok(output)
    }
}
