//! Names the source's topics that a mirror never copies.

use crate::metadata::topics::INTERNAL_TOPICS;

/// The topic in which Kafka records its tiered segments. Kafka does not mark it as internal.
const REMOTE_LOG_METADATA: &str = "__remote_log_metadata";

/// Returns whether a topic holds the state of the source's own brokers, which means nothing in another cluster.
pub(crate) fn is_kafka_internal(name: &str) -> bool {
    INTERNAL_TOPICS.contains(&name) || name == REMOTE_LOG_METADATA
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_schemas_are_not_internal() {
        let names = ["__consumer_offsets", "__transaction_state", "__remote_log_metadata", "_schemas"];
        assert_eq!(names.map(is_kafka_internal), [true, true, true, false]);
    }
}
