//! Formats admin API enums for text and JSON output. For example, `NODE_STATE_ACTIVE` becomes `active`.

use serde::Serializer;

use super::admin::{Change, NodeState};

pub fn node_state(number: i32) -> String {
    let state = NodeState::try_from(number).unwrap_or_default();
    short_name(state.as_str_name(), "NODE_STATE_")
}

pub fn change(number: i32) -> String {
    let change = Change::try_from(number).unwrap_or_default();
    short_name(change.as_str_name(), "CHANGE_")
}

fn short_name(name: &str, prefix: &str) -> String {
    name.strip_prefix(prefix).unwrap_or(name).to_ascii_lowercase()
}

pub(super) fn write_node_state<S: Serializer>(number: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&node_state(*number))
}

pub(super) fn write_change<S: Serializer>(number: &i32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&change(*number))
}
