//! JSON Schema, in drafts 4, 6, 7, 2019-09 and 2020-12.
//!
//! The module uses no validator crate. Those add over 30 crates and have no limit on their work, and the
//! compatibility rules need the same compiled model as the validator. `compile` translates every draft into that
//! model, `validate` checks a document against it, and `compatibility` compares two models.

mod compatibility;
mod compile;
mod model;
mod pattern;
#[cfg(test)]
mod tests;
mod validate;
mod value;

use serde::de::IgnoredAny;

use super::json::Json;
use super::{Budget, Dependency, Incompatibility, SchemaError};
use crate::schema::limits::MAX_DECODED_RECORD_BYTES;
use model::Model;
use validate::Validator;

/// A valid JSON schema.
pub(super) struct JsonSchema {
    /// The compact text, with the keys in their original order.
    text: String,
    /// The compact text, with sorted keys.
    sorted_text: String,
    model: Model,
}

impl JsonSchema {
    pub(super) fn parse(text: &str, dependencies: &[Dependency<'_>], budget: &mut Budget) -> Result<Self, SchemaError> {
        let root = Json::parse(text)?;
        let text = root.to_string();
        let mut documents = vec![("", root)];
        for dependency in dependencies {
            documents.push((dependency.name, Json::parse(dependency.text)?));
        }
        documents.iter_mut().for_each(|(_, document)| document.sort_keys());
        Ok(Self { text, sorted_text: documents[0].1.to_string(), model: compile::compile(&documents, budget)? })
    }

    pub(super) fn print(&self, normalize: bool) -> String {
        if normalize { self.sorted_text.clone() } else { self.text.clone() }
    }

    pub(super) fn check_reads(&self, writer: &Self, budget: &mut Budget) -> Result<Vec<Incompatibility>, SchemaError> {
        compatibility::check(&self.model, &writer.model, budget)
    }

    /// Removes the white space between the tokens of a JSON document. Numbers and strings keep their exact text.
    pub(super) fn decode(payload: &[u8]) -> Result<String, SchemaError> {
        if payload.len() > MAX_DECODED_RECORD_BYTES {
            return Err(SchemaError(format!("the record exceeds the limit of {MAX_DECODED_RECORD_BYTES} bytes")));
        }
        let text = str::from_utf8(payload).map_err(|error| SchemaError(format!("the record is not UTF-8: {error}")))?;
        serde_json::from_str::<IgnoredAny>(text)
            .map_err(|error| SchemaError(format!("the record is not valid JSON: {error}")))?;
        let mut in_string = false;
        let mut is_escaped = false;
        let mut line = text.to_owned();
        line.retain(|character| {
            in_string ^= character == '"' && !is_escaped;
            is_escaped = character == '\\' && !is_escaped;
            in_string || !character.is_ascii_whitespace()
        });
        Ok(line)
    }

    /// Validates a document, and appends it to `output`.
    pub(super) fn encode(&self, json: &str, output: &mut Vec<u8>, budget: &mut Budget) -> Result<(), SchemaError> {
        if self.model.dynamic_source.is_some() {
            return Err(SchemaError("validation does not support dynamic references with several targets".to_owned()));
        }
        let line = Self::decode(json.as_bytes())?;
        Validator::new(budget).validate(self.model.root(), &Json::parse(json)?)?;
        output.extend_from_slice(line.as_bytes());
        Ok(())
    }
}
