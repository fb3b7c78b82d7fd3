//! Parsers for arguments that several commands accept.

use crate::base::error::HintedError;

/// Splits a `KEY=VALUE` argument, and removes the spaces around the key.
pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), HintedError> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim().to_owned(), value.to_owned())),
        _ => Err(HintedError::new("expected KEY=VALUE, such as retention.ms=7d")),
    }
}
