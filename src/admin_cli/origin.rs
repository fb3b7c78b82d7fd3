//! Prints who made a change to the metadata.

use crate::cli_core::console::printable;
use crate::grpc::admin::ChangeOrigin;

/// Formats an origin as in "User:alice from 10.0.0.7 (client adminclient-1, DeleteTopics)". Returns `None` if the
/// origin names no client request, which is the case for changes that the controller made by itself.
pub(super) fn format_origin(origin: &ChangeOrigin) -> Option<String> {
    crate::grpc::words::origin(origin).map(|text| printable(&text))
}
