//! Formats admin API enums for text and JSON output. For example, `NODE_STATE_ACTIVE` becomes `active`.

use serde::Serializer;

use super::admin::ChangeOrigin;
use super::admin::{Change, NodeState};

pub fn node_state(number: i32) -> String {
    let state = NodeState::try_from(number).unwrap_or_default();
    short_name(state.as_str_name(), "NODE_STATE_")
}

pub fn change(number: i32) -> String {
    let change = Change::try_from(number).unwrap_or_default();
    short_name(change.as_str_name(), "CHANGE_")
}

/// Names the client that made a change, or returns `None` if the controller made it by itself.
pub fn origin(origin: &ChangeOrigin) -> Option<String> {
    let ChangeOrigin { principal, api, client_id, address, is_hidden, .. } = origin;
    if principal.is_empty() && !is_hidden {
        return None;
    }
    let mut text = if *is_hidden { "another user".to_owned() } else { principal.clone() };
    if !address.is_empty() {
        text += &format!(" from {address}");
    }
    match (client_id.as_str(), api.as_str()) {
        (_, "") => {}
        ("", api) => text += &format!(" ({api})"),
        (client_id, api) => text += &format!(" (client {client_id}, {api})"),
    }
    Some(text)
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
