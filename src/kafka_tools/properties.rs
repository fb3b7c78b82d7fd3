//! The `KEY=VALUE` properties on the command lines of the tools. A property that a tool does not use is an error.

use std::collections::BTreeMap;
use std::path::Path;

use super::connection::read_properties;
use crate::base::World;
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::error::CliError;

/// Properties that a tool has not used yet.
#[derive(Default)]
pub(super) struct Properties(BTreeMap<String, String>);

impl Properties {
    /// Merges the properties of an optional file with those of the command line, which take precedence.
    pub(super) fn load(file: Option<&Path>, flags: &[(String, String)], world: &World) -> Result<Self, CliError> {
        let mut properties = file.map(|path| read_properties(path, world)).transpose()?.unwrap_or_default();
        properties.extend(flags.iter().cloned());
        Ok(Self(properties))
    }

    /// Sets a property from the flag that stands for it, if the flag is present.
    pub(super) fn set(&mut self, key: &str, value: Option<&String>) {
        self.0.extend(value.map(|value| (key.to_owned(), value.clone())));
    }

    pub(super) fn take_text(&mut self, key: &str) -> Option<String> {
        self.0.remove(key)
    }

    /// Removes a property and parses its value. `parse` returns `None` for a value that is not supported.
    pub(super) fn take<T>(&mut self, key: &str, parse: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, CliError> {
        let Some(value) = self.0.remove(key) else { return Ok(None) };
        parse(value.trim()).map(Some).ok_or_else(|| CliError::usage(format!("unsupported value {value:?} for {key}")))
    }

    pub(super) fn take_bool(&mut self, key: &str, default: bool) -> Result<bool, CliError> {
        Ok(self.take(key, |value| value.to_ascii_lowercase().parse().ok())?.unwrap_or(default))
    }

    /// Fails if any property is left.
    pub(super) fn finish(self) -> Result<(), CliError> {
        self.0.keys().next().map_or(Ok(()), |key| Err(CliError::usage(format!("unsupported property {key:?}"))))
    }

    /// Returns the properties that configure the connection. Fails if any other property is left.
    pub(super) fn into_connection(mut self) -> Result<BTreeMap<String, String>, CliError> {
        self.0.remove("bootstrap.servers"); // the required flag takes precedence, as it does in Kafka's tools
        let is_for_connection = |key: &str| {
            ["client.id", "security.protocol"].contains(&key) || key.starts_with("ssl.") || key.starts_with("sasl.")
        };
        let (connection, rest) = self.0.into_iter().partition(|(key, _)| is_for_connection(key));
        Self(rest).finish().map(|()| connection)
    }
}

/// Parses `a=1,b=[2,3]`. A comma in brackets is part of the value.
pub(super) fn parse_settings(text: &str) -> Result<BTreeMap<String, String>, CliError> {
    let mut is_in_brackets = false;
    let is_separator = |character: char| {
        is_in_brackets = character == '[' || is_in_brackets && character != ']';
        character == ',' && !is_in_brackets
    };
    let parse = |pair: &str| {
        let hint = "put a list in brackets, as in cleanup.policy=[compact,delete]";
        let invalid = |_| CliError::usage("--add-config takes KEY=VALUE pairs").with_hint(hint);
        let (key, value) = parse_key_value(pair).map_err(invalid)?;
        let value = value.trim();
        let list = value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        Ok((key, list.unwrap_or(value).trim().to_owned()))
    };
    text.split(is_separator).filter(|pair| !pair.is_empty()).map(parse).collect()
}
