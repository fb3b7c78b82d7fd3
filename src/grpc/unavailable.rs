//! Marks the errors for which the node that was called is itself at fault.
//!
//! A healthy node also responds with UNAVAILABLE, if a partition, a coordinator or another node is down. The command
//! line names the node that it has contacted only in an error that has the mark. A node that relays the error of
//! another node must therefore build a new status.

use tonic::Status;
use tonic::metadata::MetadataValue;

const NODE_UNAVAILABLE_HEADER: &str = "dohle-node-unavailable";

/// Builds the UNAVAILABLE status of a node that cannot serve the request for now, although another node may.
pub(crate) fn node_unavailable(message: impl Into<String>) -> Status {
    let mut status = Status::unavailable(message);
    status.metadata_mut().insert(NODE_UNAVAILABLE_HEADER, MetadataValue::from_static("true"));
    status
}

/// Returns whether the status was built by [`node_unavailable`].
pub(crate) fn is_node_unavailable(status: &Status) -> bool {
    status.metadata().contains_key(NODE_UNAVAILABLE_HEADER)
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    #[test]
    fn the_mark_reaches_the_caller_and_does_not_depend_on_the_message() {
        let is_marked_on_arrival = |status: Status| {
            let mut headers = HeaderMap::new();
            status.add_header(&mut headers).unwrap();
            is_node_unavailable(&Status::from_header_map(&headers).unwrap())
        };
        assert!(is_marked_on_arrival(node_unavailable("the metadata is not loaded")));
        assert!(!is_marked_on_arrival(Status::unavailable("this node is stopping")));
    }
}
