//! Helpers that format command output as text or JSON.

use serde::Serialize;

use crate::cli::Output;

/// Formats `value` in the requested output format, using `as_text` for tables.
pub(super) fn render<T: Serialize>(value: &T, output: Output, as_text: impl FnOnce(&T) -> String) -> String {
    match output {
        Output::Table => as_text(value),
        Output::Json => format!("{}\n", to_json(value, serde_json::to_string_pretty)),
    }
}

pub(super) fn to_json<T: Serialize>(value: &T, serialize: impl FnOnce(&T) -> serde_json::Result<String>) -> String {
    serialize(value).expect("output types have string keys, so JSON serialization cannot fail")
}

/// Formats node ids as a comma-separated list.
pub(super) fn join_ids(nodes: &[i32]) -> String {
    nodes.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}

/// Formats a node id, or returns "none" if there is no id.
pub(super) fn id_or_none(node: Option<i32>) -> String {
    node.map_or_else(|| "none".to_owned(), |node| node.to_string())
}
